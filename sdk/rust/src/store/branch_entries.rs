//! Entries of a DeMLS group that matter until the log says `Stable`: which there are, what became of them, and what they carry as long
//! as only branches have them.

use std::collections::BTreeMap;

use bytes::Bytes;
use concordat_proto::log::v1 as pb;
use group_log::{EntryId, GroupId, StateId};
use prost::Message;
use rusqlite::{Connection, OptionalExtension, Row, params};

use super::uint::{Uint, signed};
use crate::model::StoreError;

/// The log's decision on a branch entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verdict {
    /// The sequence number of the log entry that records the decision. For a canonical entry, this is its own
    /// sequence number.
    pub seq: u64,
    /// Whether the entry's branch lost or was reported too late.
    pub dead: bool,
}

/// An entry as far as it is known. For a commit its id is the state that it leads to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KnownEntry {
    pub(crate) id: EntryId,
    /// The state it was made in.
    pub(crate) parent: StateId,
    /// The epoch it was made in; for a commit, the one that it leads to.
    pub(crate) epoch: u64,
    pub(crate) is_commit: bool,
    /// This client made it.
    pub(crate) is_own: bool,
    /// It was taken in, and never needs to be again.
    pub(crate) processed: bool,
    /// Nothing while only branches have it.
    pub(crate) verdict: Option<Verdict>,
}

const COLUMNS: &str = "id, parent, epoch, is_commit, is_own, processed, seq, dead";

fn node(row: &Row<'_>) -> rusqlite::Result<Result<KnownEntry, StoreError>> {
    let (id, parent): (Vec<u8>, Vec<u8>) = (row.get(0)?, row.get(1)?);
    let seq: Option<Uint> = row.get(6)?;
    let verdict =
        seq.map(|Uint(seq)| Ok::<_, rusqlite::Error>(Verdict { seq, dead: row.get(7)? })).transpose()?;
    let ids = EntryId::from_slice(&id).and_then(|id| Ok((id, StateId::from_slice(&parent)?)));
    let (epoch, is_commit, is_own, processed) =
        (row.get::<_, Uint>(2)?.0, row.get(3)?, row.get(4)?, row.get(5)?);
    Ok(ids.map_err(|e| StoreError::damaged("id of a branch entry", e)).map(|(id, parent)| KnownEntry {
        id,
        parent,
        epoch,
        is_commit,
        is_own,
        processed,
        verdict,
    }))
}

/// Every commit that is known.
pub(crate) fn commits(db: &Connection, group: &GroupId) -> Result<BTreeMap<StateId, KnownEntry>, StoreError> {
    let sql = format!(
        "SELECT {COLUMNS} FROM branch_entries INDEXED BY known_commits WHERE group_id = ?1 AND is_commit"
    );
    let mut query = db.prepare_cached(&sql)?;
    let rows = query.query_map([group.as_bytes()], node)?;
    rows.map(|row| row?.map(|node| (node.id.as_state(), node))).collect()
}

/// One entry.
pub(crate) fn find(db: &Connection, group: &GroupId, id: &EntryId) -> Result<Option<KnownEntry>, StoreError> {
    let sql = format!("SELECT {COLUMNS} FROM branch_entries WHERE group_id = ?1 AND id = ?2");
    let mut query = db.prepare_cached(&sql)?;
    query.query_row(params![group.as_bytes(), id.as_bytes()], node).optional()?.transpose()
}

/// This client's messages and proposals in a state. It reads all entries of the group.
pub(crate) fn own_messages_in(
    db: &Connection,
    group: &GroupId,
    state: &StateId,
) -> Result<Vec<EntryId>, StoreError> {
    let sql = format!(
        "SELECT {COLUMNS} FROM branch_entries WHERE group_id = ?1 AND parent = ?2 AND is_own AND NOT is_commit"
    );
    let mut query = db.prepare_cached(&sql)?;
    let rows = query.query_map(params![group.as_bytes(), state.as_bytes()], node)?;
    rows.map(|row| row?.map(|node| node.id)).collect()
}

/// Stores what is known of an entry; what it carries stays as it is.
pub(crate) fn put(db: &Connection, group: &GroupId, node: &KnownEntry) -> Result<(), StoreError> {
    let mut put = db.prepare_cached(
        "INSERT INTO branch_entries (group_id, id, parent, epoch, is_commit, is_own, processed, seq, dead)
         VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9)
         ON CONFLICT (group_id, id) DO UPDATE SET epoch = max(epoch, excluded.epoch),
             parent = excluded.parent, processed = excluded.processed, is_own = excluded.is_own, seq = excluded.seq, dead = excluded.dead",
    )?;
    put.execute(params![
        group.as_bytes(),
        node.id.as_bytes(),
        node.parent.as_bytes(),
        signed(node.epoch)?,
        node.is_commit,
        node.is_own,
        node.processed,
        node.verdict.map(|verdict| signed(verdict.seq)).transpose()?,
        node.verdict.is_some_and(|verdict| verdict.dead),
    ])?;
    Ok(())
}

/// Keeps what an entry carries. Its first arrival number stays.
pub(crate) fn keep_body(
    db: &Connection,
    group: &GroupId,
    id: &EntryId,
    body: &[u8],
    arrival: u64,
) -> Result<(), StoreError> {
    let mut update = db.prepare_cached(
        "UPDATE branch_entries SET body = ?3, arrival = coalesce(arrival, ?4) WHERE group_id = ?1 AND id = ?2",
    )?;
    update.execute(params![group.as_bytes(), id.as_bytes(), body, signed(arrival)?])?;
    Ok(())
}

/// Forgets what an entry carries, once the log has it.
pub(crate) fn forget_body(db: &Connection, group: &GroupId, id: &EntryId) -> Result<(), StoreError> {
    let mut update = db.prepare_cached(
        "UPDATE branch_entries SET body = NULL, arrival = NULL WHERE group_id = ?1 AND id = ?2 AND body IS NOT NULL",
    )?;
    update.execute(params![group.as_bytes(), id.as_bytes()])?;
    Ok(())
}

/// What an entry carries, if that is kept.
pub(crate) fn body(
    db: &Connection,
    group: &GroupId,
    id: &EntryId,
) -> Result<Option<pb::BranchEntry>, StoreError> {
    let mut query = db.prepare_cached("SELECT body FROM branch_entries WHERE group_id = ?1 AND id = ?2")?;
    let body =
        query.query_row(params![group.as_bytes(), id.as_bytes()], |row| row.get::<_, Option<Vec<u8>>>(0));
    let decoded = body.optional()?.flatten().map(|body| pb::BranchEntry::decode(Bytes::from(body)));
    decoded.transpose().map_err(|e| StoreError::damaged("a branch entry", format!("{id}: {e}")))
}

/// An entry that was read on a branch, and that the log does not have yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Undecided {
    pub(crate) id: EntryId,
    pub(crate) arrival: u64,
    /// As [`KnownEntry::epoch`].
    pub(crate) epoch: u64,
    pub(crate) is_commit: bool,
    pub(crate) is_own: bool,
    /// False for a message in a state that this client lacks.
    pub(crate) processed: bool,
}

/// The first `max` undecided entries that arrived after the number `after`, in order.
pub(crate) fn undecided(
    db: &Connection,
    group: &GroupId,
    after: u64,
    max: usize,
) -> Result<Vec<Undecided>, StoreError> {
    select_undecided(db, group, after, max, "ORDER BY arrival")
}

/// The last `max` undecided entries, newest first.
pub(crate) fn newest_undecided(
    db: &Connection,
    group: &GroupId,
    max: usize,
) -> Result<Vec<Undecided>, StoreError> {
    select_undecided(db, group, 0, max, "ORDER BY arrival DESC")
}

/// The last `max` undecided messages in states that this client lacks, newest first.
pub(crate) fn newest_unreadable(
    db: &Connection,
    group: &GroupId,
    max: usize,
) -> Result<Vec<Undecided>, StoreError> {
    select_undecided(db, group, 0, max, "AND NOT processed AND NOT is_commit ORDER BY arrival DESC")
}

/// The first `max` undecided entries of this client, in order.
pub(crate) fn own_undecided(
    db: &Connection,
    group: &GroupId,
    max: usize,
) -> Result<Vec<Undecided>, StoreError> {
    select_undecided(db, group, 0, max, "AND is_own ORDER BY arrival")
}

/// The undecided message or proposal that arrived last.
pub(crate) fn newest_message(db: &Connection, group: &GroupId) -> Result<Option<EntryId>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT id FROM branch_entries INDEXED BY undecided_entries
         WHERE group_id = ?1 AND seq IS NULL AND arrival > 0 AND NOT is_commit ORDER BY arrival DESC LIMIT 1",
    )?;
    Ok(query.query_row([group.as_bytes()], |row| row.get(0)).optional()?.map(EntryId))
}

fn select_undecided(
    db: &Connection,
    group: &GroupId,
    after: u64,
    max: usize,
    clause: &'static str,
) -> Result<Vec<Undecided>, StoreError> {
    let mut query = db.prepare_cached(&format!(
        "SELECT id, arrival, epoch, is_commit, processed, is_own FROM branch_entries INDEXED BY undecided_entries
         WHERE group_id = ?1 AND seq IS NULL AND arrival > ?2 {clause} LIMIT ?3",
    ))?;
    let rows = query.query_map(params![group.as_bytes(), signed(after)?, signed(max as u64)?], |row| {
        let (Uint(arrival), Uint(epoch)) = (row.get(1)?, row.get(2)?);
        Ok(Undecided {
            id: EntryId(row.get(0)?),
            arrival,
            epoch,
            is_commit: row.get(3)?,
            processed: row.get(4)?,
            is_own: row.get(5)?,
        })
    })?;
    Ok(rows.collect::<Result<_, _>>()?)
}

/// Forgets everything that the log decided up to entry `seq`, except for the state `head`.
pub(crate) fn forget_decided(
    db: &Connection,
    group: &GroupId,
    seq: u64,
    head: &StateId,
) -> Result<(), StoreError> {
    db.execute(
        "DELETE FROM branch_entries INDEXED BY decided_entries WHERE group_id = ?1 AND seq <= ?2 AND id <> ?3",
        params![group.as_bytes(), signed(seq)?, head.as_bytes()],
    )?;
    Ok(())
}

/// Forgets one entry.
pub(crate) fn forget(db: &Connection, group: &GroupId, id: &EntryId) -> Result<(), StoreError> {
    db.execute(
        "DELETE FROM branch_entries WHERE group_id = ?1 AND id = ?2",
        params![group.as_bytes(), id.as_bytes()],
    )?;
    Ok(())
}

/// Forgets all entries of a group.
pub(crate) fn forget_all(db: &Connection, group: &GroupId) -> Result<(), StoreError> {
    db.execute("DELETE FROM branch_entries WHERE group_id = ?1", [group.as_bytes()])?;
    Ok(())
}
