//! The migration to version 12: applies the timeline's rules to the messages that an older version has stored.

use group_log::GroupId;
use rusqlite::{Connection, OptionalExtension, params, types::Value};

use super::{
    GroupRecord, bounds,
    budget::Budget,
    conversations, effects, groups,
    migration::{MOVED, Moved},
    outbox,
    rows::{self, Rows},
    timeline::{self, clamp},
};
use crate::model::{
    AnyGroupId, StoreError,
    timeline::{Header, Kind, Unsent},
};

/// What applying an edit, a deletion or a reaction costs.
const ACTION_BYTES: usize = 2048;

/// `None` for a damaged group too, which must not keep the others from opening.
fn group_with_record(db: &Connection, id: &[u8]) -> Option<(AnyGroupId, GroupRecord)> {
    let group = GroupId::new(id.to_vec()).ok()?;
    let record = groups::read_record(db, &group).ok()??;
    Some((AnyGroupId::Logged(group), record))
}

/// Gives each group its row in `conversations`.
pub(super) fn list_groups(db: &Connection) -> Result<(), StoreError> {
    let mut query = db.prepare("SELECT group_id FROM groups")?;
    for id in query.query_map([], |row| row.get::<_, Vec<u8>>(0))?.collect::<Result<Vec<_>, _>>()? {
        if let Some((group, record)) = group_with_record(db, &id) {
            conversations::note_record(db, &group, &record)?;
        }
    }
    Ok(())
}

/// Does to some messages what the scripts of versions 11 and 12 do. Returns how many actions it has queued for [`apply_actions`].
pub(super) fn upgrade_messages(db: &Connection, from: i32, moved: Moved<'_>) -> Result<usize, StoreError> {
    note_stay(db, moved)?;
    if from < 11 {
        let update =
            format!("UPDATE messages SET item_id = randomblob(32) WHERE {MOVED} AND message_id IS NULL");
        db.prepare_cached(&update)?.execute(moved)?;
        return Ok(0);
    }
    // A replay keeps no body. Its first copy may be in an earlier batch or in a later one.
    db.prepare_cached(&format!(
        "UPDATE messages SET kind = 5, target = item_id, item_id = NULL, body = x'', erased = 4, thread = NULL, expires_ms = NULL,
             is_unread = 0, resend = 0
         WHERE group_id = ?1 AND seq IN (SELECT seq FROM (
             SELECT seq, message_id, row_number() OVER (PARTITION BY item_id ORDER BY position, seq) AS copy
             FROM messages INDEXED BY messages_by_item
             WHERE group_id = ?1 AND item_id IS NOT NULL AND item_id IN (SELECT item_id FROM messages WHERE {MOVED})
         ) WHERE copy > 1 AND message_id IS NOT NULL)"
    ))?
    .execute(moved)?;
    if matches!(moved.0, Value::Text(_)) {
        let by_time = "coalesce(accepted_ms, stored_ms) * 1024 - (1 << 60)";
        db.prepare_cached(&format!("UPDATE messages SET position = {by_time} WHERE {MOVED} AND +seq < 0"))?
            .execute(moved)?;
    }
    let mut queue = db.prepare_cached(&format!(
        "INSERT INTO old_actions SELECT group_id, position, seq FROM messages WHERE {MOVED} AND kind IN (2, 3, 4) AND erased = 0
         RETURNING group_id, seq"
    ))?;
    let actions =
        queue.query_map(moved, |row| <(AnyGroupId, i64)>::try_from(row))?.collect::<Result<Vec<_>, _>>()?;
    // All versions are needed before any edit is compared with another.
    let mut update = db.prepare_cached(
        "UPDATE messages SET version = ?3, expires_ms = coalesce(expires_ms, ?4) WHERE group_id = ?1 AND seq = ?2",
    )?;
    for (group, seq) in &actions {
        let Some(action) = rows::numbered(db, group, *seq)? else { continue };
        let header = Header::of(group, &action.sender, &action.body);
        update.execute(params![group.key(), seq, header.version, header.expires.map(timeline::expiry)])?;
    }
    Ok(actions.len())
}

/// The messages of the present stay begin behind the end of the last one.
fn note_stay(db: &Connection, (id, first, last): Moved<'_>) -> Result<(), StoreError> {
    let Value::Blob(bytes) = id else { return Ok(()) };
    let Some((_, record)) = group_with_record(db, bytes) else { return Ok(()) };
    db.prepare_cached(&format!(
        "UPDATE conversations SET stay_seq = max(stay_seq, earlier.seq), stay_position = max(stay_position, earlier.position)
         FROM (SELECT max(seq) AS seq, max(position) AS position FROM messages WHERE {MOVED} AND coalesce(log_seq, seq) <= ?4) AS earlier
         WHERE conversations.group_id = ?1 AND earlier.seq IS NOT NULL"
    ))?
    .execute(params![id, first.max(1), last, clamp(record.last_stay_end)])?;
    Ok(())
}

/// Applies queued actions in the order of the log. Returns how many.
pub(super) fn apply_actions(db: &Connection, budget: &mut Budget) -> Result<i64, StoreError> {
    let mut first = db.prepare(
        "SELECT group_id, position, seq FROM old_actions ORDER BY group_id, position, seq LIMIT 1",
    )?;
    let mut delete =
        db.prepare("DELETE FROM old_actions WHERE group_id = ?1 AND position = ?2 AND seq = ?3")?;
    let mut is_attached =
        db.prepare("SELECT 1 FROM messages WHERE group_id = ?1 AND seq = ?2 AND is_attached")?;
    let mut count = 0;
    while !budget.is_spent()
        && let Some((group, position, seq)) =
            first.query_row([], |row| <(AnyGroupId, i64, i64)>::try_from(row)).optional()?
    {
        budget.take(ACTION_BYTES);
        delete.execute(params![group.key(), position, seq])?;
        count += 1;
        let Some(action) = rows::numbered(db, &group, seq)?.filter(|action| action.erased.is_none()) else {
            continue;
        };
        match action.header.target_id() {
            // The first reaction to a message has attached them all. Looking at all of them again for each would be quadratic.
            Some(target)
                if action.header.kind == Kind::Reaction
                    && is_attached.exists(params![group.key(), seq])? =>
            {
                effects::limit_actions(db, &action, &target)?
            }
            _ => effects::apply(&Rows::of(db, &group)?, &action)?,
        }
    }
    Ok(count)
}

/// To be called when all messages are in place.
pub(super) fn finish_group(db: &Connection, id: &[u8]) -> Result<(), StoreError> {
    let Some((group, record)) = group_with_record(db, id) else { return Ok(()) };
    db.prepare_cached("UPDATE conversations SET stay_bytes = ?2 WHERE group_id = ?1")?
        .execute(params![id, clamp(bounds::bytes(db, &group)?)])?;
    if record.has_ended() {
        for item in outbox::read(db, &group).unwrap_or_default().iter().filter(|item| item.is_said()) {
            outbox::fail(db, &group, item, &Unsent::NotMember)?;
        }
    }
    Ok(())
}
