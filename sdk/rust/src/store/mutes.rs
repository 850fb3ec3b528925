//! This device's copy of the account's muted groups, and its own changes that the service does not have yet.

use concordat_proto::log::v1::MutedGroups;
use prost::Message;
use rusqlite::{Connection, params};

use super::{conversations, timeline::clamp};
use crate::model::{AnyGroupId, StoreError, muting::Subject};

/// A conversation, and until when the user has muted it. 0 unmutes.
pub(crate) type Change = (AnyGroupId, u64);

pub(crate) fn subject(db: &Connection, group: &AnyGroupId) -> Result<Subject, StoreError> {
    let peer = conversations::read(db, group)?.peer.map(|(peer, _)| peer);
    Ok(Subject::new(&conversations::parts(db, group)?, peer.as_deref()))
}

pub(crate) fn change(db: &Connection, (group, until_ms): &Change) -> Result<(), StoreError> {
    db.execute(
        "INSERT OR REPLACE INTO mute_changes VALUES (?1, ?2)",
        params![group.key(), clamp(*until_ms)],
    )?;
    Ok(())
}

/// The oldest comes first.
pub(crate) fn changes(db: &Connection) -> Result<Vec<Change>, StoreError> {
    let mut query = db.prepare_cached("SELECT group_id, until_ms FROM mute_changes ORDER BY rowid")?;
    Ok(query
        .query_map([], |row| Ok((row.get(0)?, row.get::<_, i64>(1)?.unsigned_abs())))?
        .collect::<Result<_, _>>()?)
}

/// Applies this device's changes to a list, and returns them.
pub(crate) fn apply(db: &Connection, list: &mut MutedGroups, now_ms: u64) -> Result<Vec<Change>, StoreError> {
    let changes = changes(db)?;
    for (group, until_ms) in &changes {
        subject(db, group)?.set(list, *until_ms, now_ms);
    }
    Ok(changes)
}

/// The list as the service had it last.
pub(crate) fn shared(db: &Connection) -> Result<MutedGroups, StoreError> {
    let list: Vec<u8> = db.prepare_cached("SELECT list FROM mutes")?.query_row([], |row| row.get(0))?;
    MutedGroups::decode(&list[..]).map_err(|error| StoreError::damaged("the muted groups", error))
}

/// The list as the user expects it.
pub(crate) fn current(db: &Connection, now_ms: u64) -> Result<MutedGroups, StoreError> {
    let mut list = shared(db)?;
    apply(db, &mut list, now_ms).map(|_| list)
}

/// The service has this list, with these changes.
pub(crate) fn set_shared(db: &Connection, list: &MutedGroups, changes: &[Change]) -> Result<(), StoreError> {
    db.execute("UPDATE mutes SET list = ?1", [list.encode_to_vec()])?;
    for (group, until_ms) in changes {
        db.execute(
            "DELETE FROM mute_changes WHERE (group_id, until_ms) = (?1, ?2)",
            params![group.key(), clamp(*until_ms)],
        )?;
    }
    Ok(())
}
