//! What this device has read of its account, and the groups that its user has forgotten.

use group_log::GroupId;
use rusqlite::{Connection, OptionalExtension, params};

use super::{
    imports, timeline,
    uint::{Uint, signed},
};
use crate::{limits::MAX_FORGOTTEN_GROUPS, model::StoreError};

/// The version that the gateway had announced before the account was last read. 0 is none that it announces.
pub(crate) fn version(db: &Connection) -> Result<Option<u64>, StoreError> {
    let stored =
        db.query_row("SELECT account_version FROM identity", [], |row| row.get::<_, Option<[u8; 8]>>(0))?;
    Ok(stored.map(u64::from_be_bytes))
}

pub(crate) fn set_version(db: &Connection, version: u64) -> Result<(), StoreError> {
    db.execute("UPDATE identity SET account_version = ?1", [version.to_be_bytes()])?;
    Ok(())
}

/// Like [`version`], for the read positions.
pub(crate) fn positions_version(db: &Connection) -> Result<Option<u64>, StoreError> {
    let stored: Option<[u8; 8]> =
        db.query_row("SELECT positions_version FROM identity", [], |row| row.get(0))?;
    Ok(stored.map(u64::from_be_bytes))
}

pub(crate) fn set_positions_version(db: &Connection, version: u64) -> Result<(), StoreError> {
    db.execute(
        "UPDATE identity SET positions_version = ?1 WHERE positions_version IS NOT ?1",
        [version.to_be_bytes()],
    )?;
    Ok(())
}

/// Makes the next start read the account.
pub(crate) fn forget_versions(db: &Connection) -> Result<(), StoreError> {
    db.execute("UPDATE identity SET account_version = zeroblob(8), positions_version = NULL", [])?;
    Ok(())
}

/// Whether a gateway has refused this device as revoked.
pub(crate) fn is_revoked(db: &Connection) -> Result<bool, StoreError> {
    Ok(db.prepare_cached("SELECT 1 FROM identity WHERE is_revoked")?.exists([])?)
}

pub(crate) fn set_revoked(db: &Connection, is_revoked: bool) -> Result<(), StoreError> {
    db.execute("UPDATE identity SET is_revoked = ?1", [is_revoked])?;
    Ok(())
}

pub(crate) fn is_blocked(db: &Connection, person: &[u8]) -> Result<bool, StoreError> {
    Ok(db.prepare_cached("SELECT 1 FROM blocked WHERE person = ?1")?.exists([person])?)
}

pub(crate) fn blocked(db: &Connection) -> Result<Vec<Vec<u8>>, StoreError> {
    let mut query = db.prepare_cached("SELECT person FROM blocked")?;
    Ok(query.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?)
}

pub(crate) fn set_blocked(db: &Connection, person: &[u8], is_blocked: bool) -> Result<(), StoreError> {
    let sql = match is_blocked {
        true => "INSERT OR IGNORE INTO blocked (person) VALUES (?1)",
        false => "DELETE FROM blocked WHERE person = ?1",
    };
    db.prepare_cached(sql)?.execute([person])?;
    Ok(())
}

/// Replaces the list of blocked people.
pub(crate) fn replace_blocked<'a>(
    db: &Connection,
    people: impl IntoIterator<Item = &'a [u8]>,
) -> Result<(), StoreError> {
    db.execute("DELETE FROM blocked", [])?;
    people.into_iter().try_for_each(|person| set_blocked(db, person, true))
}

/// Keeps this device from joining a group again by itself, unless its person comes in anew after entry `seq`.
pub(crate) fn note_forgotten(db: &Connection, group: &GroupId, seq: u64) -> Result<(), StoreError> {
    let insert = "INSERT OR REPLACE INTO forgotten_groups (group_id, seq) VALUES (?1, ?2)";
    db.execute(insert, params![group.as_bytes(), signed(seq)?])?;
    let trim = "DELETE FROM forgotten_groups WHERE number <= ?1 - ?2";
    db.execute(trim, params![db.last_insert_rowid(), MAX_FORGOTTEN_GROUPS])?;
    Ok(())
}

/// The last entry that was read of a forgotten group.
pub(crate) fn forgotten_at(db: &Connection, group: &GroupId) -> Result<Option<u64>, StoreError> {
    let mut query = db.prepare_cached("SELECT seq FROM forgotten_groups WHERE group_id = ?1")?;
    Ok(query.query_row([group.as_bytes()], |row| row.get::<_, Uint>(0)).optional()?.map(u64::from))
}

/// Deletes all that is about the account and other people.
pub(crate) fn forget_all(db: &Connection) -> Result<(), StoreError> {
    imports::cancel_all(db)?;
    let mut query = db.prepare("SELECT group_id FROM conversations UNION SELECT group_id FROM usage")?;
    let groups = query.query_map([], |row| row.get(0))?.collect::<Result<Vec<_>, _>>()?;
    groups.iter().try_for_each(|group| timeline::forget(db, group))?;
    Ok(db.execute_batch(
        "DELETE FROM blocked; DELETE FROM forgotten_groups; DELETE FROM known_keys;
         DELETE FROM mute_changes; UPDATE mutes SET list = x'';
         UPDATE identity SET account_version = NULL, erasures = erasures + 1;",
    )?)
}
