//! The order of a group's messages. It follows from the log, so all members agree on it; undecided messages come last.

use std::collections::BTreeSet;

use group_log::{GroupId, limits::MAX_MARK_IDS};
use rusqlite::{Connection, OptionalExtension, params};

use super::{
    Store, StoredMessage, timeline,
    uint::{Uint, signed},
};
use crate::model::{MessageId, Place, StoreError, timeline::Kind};

/// Ranks for one entry of the log: those of a mark's ids, those that the next entry reserves, and an estimate.
const SLOTS: i64 = 2048;
const _: () = assert!(2 * MAX_MARK_IDS <= SLOTS as usize);

/// An SQL condition: the row of `messages` stands at a reserved position, so the log may have recorded it after those that follow.
pub(super) fn is_reserved() -> String {
    format!("(position % {SLOTS} BETWEEN {MAX_MARK_IDS} AND {SLOTS} - 2)")
}

/// Where a message stands in the history. Messages of equal rank are ordered by their numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank(pub(super) i64);

impl Rank {
    pub(crate) const UNDECIDED: Rank = Rank(i64::MAX);

    /// At `index` in the log entry that has this [number](super::GroupRecord::message_number).
    pub(crate) fn at(number: u64, index: usize) -> Rank {
        Rank(Rank::after(number).0 - (SLOTS - 1) + index.min(SLOTS as usize - 2) as i64)
    }

    /// Between that entry and the previous one. Messages beyond the last slot share it.
    pub(super) fn before(number: u64, index: usize) -> Rank {
        Rank::at(number.saturating_sub(1), MAX_MARK_IDS.saturating_add(index))
    }

    /// Behind all messages of that entry: an estimate, for a message whose exact place is unknown.
    pub(crate) fn after(number: u64) -> Rank {
        Rank(number.min((i64::MAX / SLOTS - 1) as u64) as i64 * SLOTS + SLOTS - 1)
    }

    pub(super) fn is_estimate(self) -> bool {
        self.0 % SLOTS == SLOTS - 1
    }
}

/// A message's rank and number.
type Key = (Rank, u64);

impl Store {
    /// The last `max` messages of a group's history before the one with the number `before_seq`, in order, of the kinds up to `kind`.
    pub(crate) fn page(
        &self,
        group: &GroupId,
        before_seq: u64,
        max: usize,
        kind: Kind,
    ) -> Result<Vec<StoredMessage>, StoreError> {
        // That message may have been deleted; the next one stands in for it.
        let mut query = self.db().prepare_cached(
            "SELECT position, seq FROM messages WHERE group_id = ?1 AND seq >= ?2 ORDER BY seq LIMIT 1",
        )?;
        let before = params![group.as_bytes(), i64::try_from(before_seq).unwrap_or(i64::MAX)];
        let end = query.query_row(before, |row| Ok((row.get(0)?, row.get(1)?))).optional()?;
        let (position, seq): (i64, i64) = end.unwrap_or((i64::MAX, i64::MAX));
        let mut page = self.select_messages(
            group,
            "INDEXED BY messages_by_position WHERE group_id = ?1 AND (position, seq) < (?2, ?3) AND seq > 0 AND (erased = 0 OR (erased = 3 AND ?5 = 1)) AND kind <= ?5
             ORDER BY position DESC, seq DESC LIMIT ?4",
            params![group.as_bytes(), position, seq, i64::try_from(max).unwrap_or(i64::MAX), kind as u8],
        )?;
        page.reverse();
        Ok(page)
    }
}

/// The rank and number of the message with this id, if it is stored and not imported.
pub(crate) fn find(db: &Connection, group: &GroupId, id: &MessageId) -> Result<Option<Key>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT position, seq FROM messages INDEXED BY messages_by_id WHERE group_id = ?1 AND message_id = ?2 AND seq > 0",
    )?;
    Ok(query.query_row(params![group.as_bytes(), id.0], key).optional()?)
}

/// The message that follows this place in the history.
pub(crate) fn next(db: &Connection, group: &GroupId, (rank, seq): Key) -> Result<Option<Key>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT position, seq FROM messages INDEXED BY messages_by_position
         WHERE group_id = ?1 AND (position, seq) > (?2, ?3) AND seq > 0 ORDER BY position, seq LIMIT 1",
    )?;
    Ok(query.query_row(params![group.as_bytes(), rank.0, signed(seq)?], key).optional()?)
}

fn key(row: &rusqlite::Row<'_>) -> rusqlite::Result<Key> {
    Ok((Rank(row.get(0)?), row.get::<_, Uint>(1)?.0))
}

/// The log has recorded a copy of a message. The earliest copy decides its place; only the original corrects an estimate, because a
/// resend may come long after it. Returns whether the message has passed another one.
pub(crate) fn settle(
    db: &Connection,
    group: &GroupId,
    id: &MessageId,
    place: Place,
    rank: Rank,
    is_original: bool,
) -> Result<bool, StoreError> {
    let Some((old, seq)) = find(db, group, id)? else { return Ok(false) };
    if rank >= old && !(is_original && old.is_estimate()) {
        return Ok(false);
    }
    let (from, to) = ((old.min(rank), seq), (old.max(rank), seq));
    let has_passed = next(db, group, from)?.is_some_and(|next| next < to);
    let (kind, log_seq, entry) = place.columns();
    let mut update = db.prepare_cached(
        "UPDATE messages SET position = ?3, place = ?4, log_seq = ?5, entry_id = ?6, accepted_ms = NULL WHERE group_id = ?1 AND seq = ?2",
    )?;
    update.execute(params![
        group.as_bytes(),
        signed(seq)?,
        rank.0,
        kind,
        log_seq.map(signed).transpose()?,
        entry
    ])?;
    Ok(has_passed)
}

/// A resync skips the entries that may decide about the undecided messages. They stay where they are, behind entry `log_seq`. With
/// `resend`, own ones are sent again, since they may have come late. Returns their numbers.
pub(crate) fn settle_unseen(
    db: &Connection,
    group: &GroupId,
    log_seq: u64,
    rank: Rank,
    resend: bool,
) -> Result<Vec<u64>, StoreError> {
    let mut update = db.prepare(
        "UPDATE messages SET position = ?3, place = 2, log_seq = ?4, is_unconfirmed = first_entry IS NOT NULL,
             resend = ?5 AND first_entry IS NOT NULL AND erased = 0
         WHERE group_id = ?1 AND position = ?2 RETURNING seq",
    )?;
    let values = params![group.as_bytes(), Rank::UNDECIDED.0, rank.0, signed(log_seq)?, resend];
    let mut numbers: Vec<_> =
        update.query_map(values, |row| Ok(row.get::<_, Uint>(0)?.0))?.collect::<Result<_, _>>()?;
    numbers.sort_unstable();
    numbers.iter().try_for_each(|number| timeline::decided(db, &group.into(), signed(*number)?, false))?;
    Ok(numbers)
}

/// Marks the own messages that the log has recorded as lost entries after `rank` as unconfirmed.
pub(crate) fn doubt_own(db: &Connection, group: &GroupId, rank: Rank) -> Result<(), StoreError> {
    let mut update = db.prepare(
        "UPDATE messages SET is_unconfirmed = 1
         WHERE group_id = ?1 AND position > ?2 AND place = 2 AND first_entry IS NOT NULL AND NOT is_void RETURNING seq",
    )?;
    let numbers: Vec<i64> =
        update.query_map(params![group.as_bytes(), rank.0], |row| row.get(0))?.collect::<Result<_, _>>()?;
    numbers.into_iter().try_for_each(|number| timeline::decided(db, &group.into(), number, false))
}

/// The senders and epochs of the messages that the log has recorded after its entry `log_seq`, which ends at `rank`.
pub(crate) fn senders_after(
    db: &Connection,
    group: &GroupId,
    log_seq: u64,
    rank: Rank,
) -> Result<BTreeSet<(Vec<u8>, u64)>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT sender, epoch FROM messages INDEXED BY messages_by_position
         WHERE group_id = ?1 AND position > ?2 AND position < ?3 AND seq > 0
         UNION SELECT sender, epoch FROM messages INDEXED BY messages_by_position
         WHERE group_id = ?1 AND position IN (SELECT position FROM reservations WHERE group_id = ?1) AND log_seq > ?4 AND seq > 0",
    )?;
    let range = params![group.as_bytes(), rank.0, Rank::UNDECIDED.0, timeline::clamp(log_seq)];
    let rows = query.query_map(range, |row| Ok((row.get(0)?, row.get::<_, Uint>(1)?.0)))?;
    Ok(rows.collect::<Result<_, _>>()?)
}
