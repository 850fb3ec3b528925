//! The table of intents, and the failures that no caller has been given yet. The account's rows have an empty group id.

use group_log::GroupId;
use rusqlite::{Connection, params};
use serde::{Deserialize, Serialize};

use super::uint::{Uint, signed};
use crate::{
    intents::{Ended, StoredIntent},
    limits::MAX_FAILED_CHANGES,
    model::StoreError,
};

/// An intent that has failed.
#[derive(Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) intent: StoredIntent,
    pub(crate) reason: String,
}

fn owner(group: Option<&GroupId>) -> &[u8] {
    group.map_or(&[], GroupId::as_bytes)
}

fn damaged(error: serde_json::Error) -> StoreError {
    StoreError::damaged("an intent", error)
}

/// The intents of a group, or of the account, in order.
pub(crate) fn read(db: &Connection, group: Option<&GroupId>) -> Result<Vec<StoredIntent>, StoreError> {
    let mut query = db.prepare_cached("SELECT intent FROM intents WHERE group_id = ?1 ORDER BY id, part")?;
    let rows = query.query_map([owner(group)], |row| row.get::<_, Vec<u8>>(0))?;
    rows.map(|row| serde_json::from_slice(&row?).map_err(damaged)).collect()
}

/// Writes what differs between `old` and `new`. Returns whether anything does.
pub(crate) fn write(
    db: &Connection,
    group: Option<&GroupId>,
    old: &[StoredIntent],
    new: &[StoredIntent],
) -> Result<bool, StoreError> {
    if old == new {
        return Ok(false);
    }
    let find =
        |rows: &[StoredIntent], row: &StoredIntent| rows.binary_search_by_key(&row.key(), StoredIntent::key);
    let mut delete =
        db.prepare_cached("DELETE FROM intents WHERE group_id = ?1 AND id = ?2 AND part = ?3")?;
    for gone in old.iter().filter(|row| find(new, row).is_err()) {
        delete.execute(params![owner(group), signed(gone.id)?, gone.part])?;
    }
    let mut put = db.prepare_cached(
        "INSERT OR REPLACE INTO intents (group_id, id, part, intent) VALUES (?1, ?2, ?3, ?4)",
    )?;
    for row in new.iter().filter(|row| !find(old, row).is_ok_and(|at| old[at] == **row)) {
        put.execute(params![
            owner(group),
            signed(row.id)?,
            row.part,
            serde_json::to_vec(row).map_err(damaged)?
        ])?;
    }
    Ok(true)
}

/// The id of the account's next call.
pub(crate) fn next_account_id(db: &Connection) -> Result<u64, StoreError> {
    let next = "UPDATE identity SET last_intent = last_intent + 1 RETURNING last_intent";
    Ok(db.query_row(next, [], |row| row.get::<_, Uint>(0))?.0)
}

/// Keeps the failures of the user's intents, and deletes the oldest beyond the bound. Returns whether there were any.
pub(crate) fn keep_failures(
    db: &Connection,
    group: Option<&GroupId>,
    ended: &[Ended],
) -> Result<bool, StoreError> {
    let mut has_any = false;
    for Ended { intent, outcome } in ended.iter().filter(|ended| ended.intent.is_by_user()) {
        let Err(error) = outcome else { continue };
        let failure = Failure { intent: intent.clone(), reason: error.to_string() };
        db.prepare_cached("INSERT INTO failed_intents (group_id, id, failure) VALUES (?1, ?2, ?3)")?
            .execute(params![
                owner(group),
                signed(intent.id)?,
                serde_json::to_vec(&failure).map_err(damaged)?
            ])?;
        db.prepare_cached("DELETE FROM failed_intents WHERE number <= ?1 - ?2")?
            .execute(params![db.last_insert_rowid(), MAX_FAILED_CHANGES])?;
        has_any = true;
    }
    Ok(has_any)
}

/// All failures, oldest first.
pub(crate) fn failures(db: &Connection) -> Result<Vec<(Option<GroupId>, Failure)>, StoreError> {
    let mut query = db.prepare_cached("SELECT group_id, failure FROM failed_intents ORDER BY number")?;
    let rows = query.query_map([], |row| Ok((row.get::<_, Vec<u8>>(0)?, row.get::<_, Vec<u8>>(1)?)))?;
    // One that cannot be decoded must not hide those of other groups.
    let decode = |(group, failure): (Vec<u8>, Vec<u8>)| {
        Some((GroupId::new(group).ok(), serde_json::from_slice(&failure).ok()?))
    };
    Ok(rows.filter_map(|row| row.map(decode).transpose()).collect::<Result<_, _>>()?)
}

/// Deletes the failures of one call.
pub(crate) fn forget_failures(db: &Connection, group: Option<&GroupId>, id: u64) -> Result<(), StoreError> {
    db.prepare_cached("DELETE FROM failed_intents WHERE group_id = ?1 AND id = ?2")?
        .execute(params![owner(group), signed(id)?])?;
    Ok(())
}

/// Deletes all intents and failures.
pub(crate) fn forget_all(db: &Connection) -> Result<(), StoreError> {
    Ok(db.execute_batch("DELETE FROM intents; DELETE FROM failed_intents;")?)
}
