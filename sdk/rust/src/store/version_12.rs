//! The migration to version 12: applies the timeline's rules to the messages that an older version has stored.

use group_log::GroupId;
use rusqlite::{Connection, params};

use super::{
    conversations, effects, groups, outbox,
    rows::{self, Rows},
    timeline,
};
use crate::model::{
    AnyGroupId, StoreError,
    timeline::{Header, Unsent},
};

pub(super) fn migrate(db: &Connection) -> Result<(), StoreError> {
    let mut query = db.prepare("SELECT group_id, seq FROM messages WHERE kind IN (2, 3, 4) AND erased = 0 ORDER BY group_id, position, seq")?;
    let actions = query
        .query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?
        .collect::<Result<Vec<(AnyGroupId, i64)>, _>>()?;
    // All versions are needed before any edit is compared with another.
    for (group, seq) in &actions {
        let Some(action) = rows::numbered(db, group, *seq)? else { continue };
        let header = Header::of(group, &action.sender, &action.body);
        db.execute(
            "UPDATE messages SET version = ?3, expires_ms = coalesce(expires_ms, ?4) WHERE group_id = ?1 AND seq = ?2",
            params![group.key(), seq, header.version, header.expires.map(timeline::expiry)],
        )?;
    }
    for (group, seq) in &actions {
        if let Some(action) = rows::numbered(db, group, *seq)?.filter(|action| action.erased.is_none()) {
            effects::apply(&Rows::of(db, group)?, &action)?;
        }
    }
    let mut query = db.prepare("SELECT group_id FROM groups")?;
    for group in query.query_map([], |row| row.get::<_, Vec<u8>>(0))?.collect::<Result<Vec<_>, _>>()? {
        // A damaged group must not keep the others from opening.
        let Ok(group) = GroupId::new(group) else { continue };
        let Ok(Some(record)) = groups::read_record(db, &group) else { continue };
        let key = AnyGroupId::from(&group);
        conversations::begin_stay(db, &key)?;
        conversations::note_record(db, &key, &record)?;
        // The messages of the present stay begin behind the end of the last one.
        db.execute(
            "UPDATE conversations SET (stay_seq, stay_position) = (SELECT coalesce(max(seq), 0), coalesce(max(position), 0) FROM messages
                 WHERE group_id = ?1 AND seq > 0 AND coalesce(log_seq, seq) <= ?2) WHERE group_id = ?1",
            params![key.key(), timeline::clamp(record.last_stay_end)],
        )?;
        if record.has_ended() {
            for item in outbox::read(db, &key).unwrap_or_default().iter().filter(|item| item.is_said()) {
                outbox::fail(db, &key, item, &Unsent::NotMember)?;
            }
        }
    }
    Ok(())
}
