//! The messages that the log expects behind their sender's removal, because the removal has [listed](Backlogs) them.

use std::collections::BTreeMap;

use group_log::{EntryId, GroupId, StateId, limits::MAX_CLIENT_ID_BYTES};
use rusqlite::{Connection, OptionalExtension, params};

use super::{Rank, timeline::clamp};
use crate::{
    limits::{MAX_BACKLOG_MESSAGES, MAX_BACKLOGS, MAX_PROVISIONAL_NAMES},
    model::{
        StoreError,
        backlog::{Backlogs, ID_BYTES},
    },
};

/// An SQL condition: the row `m` of `messages` is listed, or is later than its sender's removal on a lost branch.
pub(super) fn is_listed() -> String {
    format!(
        "EXISTS (SELECT 1 FROM backlogs WHERE group_id = m.group_id AND member = m.sender AND (instr(ids, substr(m.entry_id, 1, {ID_BYTES}))
         OR m.epoch >= (SELECT epoch FROM branch_entries WHERE group_id = m.group_id AND id = lost_commit)))"
    )
}

/// An entry with its sender.
type Listed = (Vec<u8>, EntryId);

/// Lists all `names`, such messages that this device has and that the log has not placed yet, and the `unreadable` ones. The filter gets the
/// sender, and whether the message is a deletion.
pub(crate) fn undecided(
    db: &Connection,
    group: &GroupId,
    (names, unreadable): (Vec<Listed>, Vec<Listed>),
    is_meant: impl Fn(&[u8], bool) -> bool,
) -> Result<Backlogs, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT sender, entry_id, kind IS 4 FROM messages INDEXED BY messages_by_position
         WHERE group_id = ?1 AND position = ?2 AND entry_id IS NOT NULL ORDER BY seq DESC",
    )?;
    let rows = query.query_map(params![group.as_bytes(), Rank::UNDECIDED.0], |row| {
        let (sender, entry) = (row.get::<_, Vec<u8>>(0)?, EntryId(row.get(1)?));
        Ok(is_meant(&sender, row.get(2)?).then_some((sender, entry)))
    })?;
    let meant = names
        .into_iter()
        .map(Ok)
        .chain(rows.filter_map(Result::transpose))
        .chain(unreadable.into_iter().map(Ok));
    Ok(Backlogs::new(meant.take(MAX_BACKLOG_MESSAGES).collect::<Result<Vec<_>, _>>()?))
}

/// Replaces a device's list by that of the entry `seq`.
pub(crate) fn write(
    db: &Connection,
    group: &GroupId,
    seq: u64,
    member: &[u8],
    is_admin: bool,
    ids: &[u8],
) -> Result<(), StoreError> {
    db.execute(
        "INSERT OR REPLACE INTO backlogs VALUES (?1, ?2, ?3, ?4, NULL, 0, ?5)",
        params![group.as_bytes(), member, clamp(seq), is_admin, ids],
    )?;
    trim(db, group)
}

/// A list of messages that count although their sender has lost the permission. Later lists add to it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kept {
    /// Deletions that count as an admin's.
    Deletions = 0,
    /// Any messages of a device that the roster no longer has.
    Messages = 1,
    /// The names of all senders. They are at the front of a handshake's list.
    Names,
}

impl Kept {
    /// No device has an empty id, or so long a one.
    fn key(self, sender: &[u8]) -> Vec<u8> {
        if self == Kept::Names { Vec::new() } else { [&[self as u8; MAX_CLIENT_ID_BYTES], sender].concat() }
    }
}

pub(crate) fn add(
    db: &Connection,
    group: &GroupId,
    seq: u64,
    kept: Kept,
    sender: &[u8],
    ids: &[u8],
) -> Result<(), StoreError> {
    if kept == Kept::Deletions {
        let update = format!(
            "UPDATE messages INDEXED BY undecided_deletions SET by_admin = 1
             WHERE group_id = ?1 AND kind = 4 AND by_admin IS NULL AND position = ?2 AND sender = ?3 AND instr(?4, substr(entry_id, 1, {ID_BYTES}))"
        );
        db.execute(&update, params![group.as_bytes(), Rank::UNDECIDED.0, sender, ids])?;
    }
    let (key, most) =
        (kept.key(sender), if kept == Kept::Names { MAX_PROVISIONAL_NAMES } else { MAX_BACKLOG_MESSAGES });
    let mut query = db.prepare_cached("SELECT ids FROM backlogs WHERE group_id = ?1 AND member = ?2")?;
    let older: Option<Vec<u8>> =
        query.query_row(params![group.as_bytes(), key], |row| row.get(0)).optional()?;
    let all = ids.iter().copied().take(most * ID_BYTES).chain(older.unwrap_or_default());
    write(db, group, seq, &key, false, &Vec::from_iter(all.take(MAX_BACKLOG_MESSAGES * ID_BYTES)))
}

pub(crate) fn has(
    db: &Connection,
    group: &GroupId,
    kept: Kept,
    sender: &[u8],
    entry: &EntryId,
) -> Result<bool, StoreError> {
    Ok(find(db, group, &kept.key(sender), entry)?.is_some())
}

/// The entry `seq` has recorded a lost commit whose removal of a device is owed.
pub(crate) fn note_owed(
    db: &Connection,
    group: &GroupId,
    seq: u64,
    member: &[u8],
    commit: &EntryId,
) -> Result<(), StoreError> {
    db.execute(
        "INSERT INTO backlogs VALUES (?1, ?2, ?3, 0, ?4, 1, x'') ON CONFLICT DO UPDATE SET seq = ?3, lost_commit = ?4, is_owed = 1",
        params![group.as_bytes(), member, clamp(seq), commit.0],
    )?;
    trim(db, group)
}

pub(crate) fn note_repeated(db: &Connection, group: &GroupId, member: &[u8]) -> Result<(), StoreError> {
    db.execute(
        "UPDATE backlogs SET is_owed = 0 WHERE group_id = ?1 AND member = ?2",
        params![group.as_bytes(), member],
    )?;
    Ok(())
}

/// Deletes the lists beyond the bound: empty ones first, and then the oldest.
fn trim(db: &Connection, group: &GroupId) -> Result<(), StoreError> {
    let mut delete = db.prepare_cached(
        "DELETE FROM backlogs WHERE rowid IN
         (SELECT rowid FROM backlogs WHERE group_id = ?1 ORDER BY length(ids) = 0, seq DESC, member LIMIT -1 OFFSET ?2)",
    )?;
    delete.execute(params![group.as_bytes(), MAX_BACKLOGS as u32])?;
    Ok(())
}

/// The lost commit whose removal of this device the log has repeated, or owes.
pub(crate) fn lost_commit(
    db: &Connection,
    group: &GroupId,
    member: &[u8],
) -> Result<Option<StateId>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT lost_commit FROM backlogs WHERE group_id = ?1 AND member = ?2 AND lost_commit IS NOT NULL",
    )?;
    Ok(query.query_row(params![group.as_bytes(), member], |row| row.get(0)).optional()?.map(StateId))
}

/// If an entry of this device is listed: whether the device was an admin then.
pub(crate) fn find(
    db: &Connection,
    group: &GroupId,
    member: &[u8],
    entry: &EntryId,
) -> Result<Option<bool>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT is_admin FROM backlogs WHERE group_id = ?1 AND member = ?2 AND instr(ids, ?3)",
    )?;
    Ok(query
        .query_row(params![group.as_bytes(), member, &entry.0[..ID_BYTES]], |row| row.get(0))
        .optional()?)
}

/// Lets the message with this number count as an admin's, if it is a deletion.
pub(crate) fn note_admin(db: &Connection, group: &GroupId, number: u64) -> Result<(), StoreError> {
    let mut update = db.prepare_cached(
        "UPDATE messages SET by_admin = 1 WHERE group_id = ?1 AND seq = ?2 AND kind = 4 AND by_admin IS NULL",
    )?;
    update.execute(params![group.as_bytes(), clamp(number)])?;
    Ok(())
}

/// The devices that have a list, and whether the removal of each is owed.
pub(crate) fn members(db: &Connection, group: &GroupId) -> Result<BTreeMap<Vec<u8>, bool>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT member, is_owed FROM backlogs WHERE group_id = ?1 AND length(member) BETWEEN 1 AND ?2",
    )?;
    Ok(query
        .query_map(params![group.as_bytes(), MAX_CLIENT_ID_BYTES as u32], |row| {
            Ok((row.get(0)?, row.get(1)?))
        })?
        .collect::<Result<_, _>>()?)
}

/// Empties a device's list and replaces its [`lost_commit`]. A removal that is owed stays so.
pub(crate) fn clear(
    db: &Connection,
    group: &GroupId,
    member: &[u8],
    lost_commit: Option<EntryId>,
) -> Result<(), StoreError> {
    db.execute(
        "UPDATE backlogs SET ids = x'', lost_commit = ?3 WHERE group_id = ?1 AND member = ?2",
        params![group.as_bytes(), member, lost_commit.map(|commit| commit.0)],
    )?;
    Ok(())
}

pub(crate) fn forget(db: &Connection, group: &GroupId, member: &[u8]) -> Result<(), StoreError> {
    db.execute(
        "DELETE FROM backlogs WHERE group_id = ?1 AND member = ?2",
        params![group.as_bytes(), member],
    )?;
    Ok(())
}

/// Deletes the lists of the entries up to `seq`.
pub(crate) fn forget_up_to(db: &Connection, group: &GroupId, seq: u64) -> Result<(), StoreError> {
    let mut delete = db.prepare_cached("DELETE FROM backlogs WHERE group_id = ?1 AND seq <= ?2")?;
    delete.execute(params![group.as_bytes(), clamp(seq)])?;
    Ok(())
}
