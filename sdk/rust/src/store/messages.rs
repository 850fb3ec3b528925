//! Decrypted application messages.

use std::ops::Range;

use group_log::{EntryId, GroupId, flags::Flags};
use rusqlite::{Connection, OptionalExtension, Params, params};

use super::{
    OutboxItem, OutboxKind, Rank, Store, backlogs, bounds,
    budget::Budget,
    history,
    outbox::Special,
    rows, tasks,
    timeline::{self, NewRow},
    uint::{Uint, signed},
};
use crate::model::{
    AnyGroupId, MessageId, Place, StoreError,
    timeline::{Header, Kind},
};

/// An application message of a group, in the clear.
#[derive(Clone, PartialEq, Eq)]
pub struct StoredMessage {
    /// Its number among this client's messages of the group. In a group that cannot fork it is the number of its entry.
    pub seq: u64,
    /// Where it is.
    pub place: Place,
    /// The epoch it was sent in.
    pub epoch: u64,
    /// The member who sent it: the identity in its credential.
    pub sender: Vec<u8>,
    /// For a message of this client: the number that it had in the outbox.
    pub item: Option<u64>,
    /// What was said.
    pub body: Vec<u8>,
}

/// A message to be stored.
pub(crate) struct NewMessage {
    pub(crate) message: StoredMessage,
    /// The id that is derived from its entry.
    pub(crate) id: MessageId,
    pub(crate) header: Header,
    /// The log had removed its sender before it.
    pub(crate) is_void: bool,
    pub(crate) rank: Rank,
    pub(crate) flags: Flags,
    /// For an own message that may have to be sent again: the entry that it was first encrypted as.
    pub(crate) first_entry: Option<EntryId>,
    /// When the log accepted it, if that is known already.
    pub(crate) accepted_ms: Option<u64>,
}

impl Place {
    /// As three columns.
    pub(super) fn columns(&self) -> (u8, Option<u64>, Option<&[u8]>) {
        match self {
            Place::Canonical { seq } => (0, Some(*seq), None),
            Place::Branch { entry } => (1, None, Some(entry.as_bytes())),
            Place::Side { entry, seq } => (2, Some(*seq), Some(entry.as_bytes())),
        }
    }

    fn read(kind: u8, seq: Option<u64>, entry: Option<Vec<u8>>, number: u64) -> Result<Place, StoreError> {
        let damaged = || StoreError::damaged("place of a message", kind);
        let entry = || {
            let bytes = entry.as_deref().ok_or_else(damaged)?;
            EntryId::from_slice(bytes).map_err(|e| StoreError::damaged("place of a message", e))
        };
        match (kind, seq) {
            // Written before there were branches, the number is that of the entry.
            (0, seq) => Ok(Place::Canonical { seq: seq.unwrap_or(number) }),
            (1, _) => Ok(Place::Branch { entry: entry()? }),
            (2, Some(seq)) => Ok(Place::Side { entry: entry()?, seq }),
            _ => Err(damaged()),
        }
    }
}

impl std::fmt::Debug for StoredMessage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "StoredMessage(seq {}, epoch {}, {} bytes)", self.seq, self.epoch, self.body.len())
    }
}

impl Store {
    /// Messages of a group after the one with the number `after_seq`, in order, at most `max`.
    pub fn messages(
        &self,
        group: &GroupId,
        after_seq: u64,
        max: usize,
    ) -> Result<Vec<StoredMessage>, StoreError> {
        self.messages_up_to_kind(group, after_seq, max, Kind::Ignored)
    }

    /// Up to [`Kind::Post`], edited messages are included, without their bodies.
    pub(crate) fn messages_up_to_kind(
        &self,
        group: &GroupId,
        after_seq: u64,
        max: usize,
        kind: Kind,
    ) -> Result<Vec<StoredMessage>, StoreError> {
        let (after, max) =
            (i64::try_from(after_seq).unwrap_or(i64::MAX), i64::try_from(max).unwrap_or(i64::MAX));
        self.select_messages(
            group,
            "WHERE group_id = ?1 AND seq > ?2 AND (erased = 0 OR (erased = 3 AND ?4 = 1)) AND kind <= ?4 ORDER BY seq LIMIT ?3",
            params![group.as_bytes(), after, max, kind as u8],
        )
    }

    /// The id of the message with this number, if it has one.
    pub(crate) fn message_id(&self, group: &GroupId, seq: u64) -> Result<Option<MessageId>, StoreError> {
        if self.is_forgotten(group)? {
            return Ok(None);
        }
        let mut query = self.db().prepare_cached(
            "SELECT iif(message_id IS NULL AND kind = 0, NULL, coalesce(item_id, message_id)) FROM messages WHERE group_id = ?1 AND seq = ?2",
        )?;
        let id = query.query_row(params![group.as_bytes(), signed(seq)?], |row| row.get::<_, Option<_>>(0));
        Ok(id.optional()?.flatten().map(MessageId))
    }

    /// The message with this id.
    pub(crate) fn find_message(
        &self,
        group: &GroupId,
        id: &MessageId,
    ) -> Result<Option<StoredMessage>, StoreError> {
        let which = format!("WHERE {} AND seq > 0 AND erased = 0 LIMIT 1", rows::WITH_ID);
        Ok(self.select_messages(group, &which, params![group.as_bytes(), id.0])?.pop())
    }

    /// When the log accepted the message with this number, if that is known.
    pub(crate) fn accepted_ms(&self, group: &GroupId, seq: u64) -> Result<Option<u64>, StoreError> {
        if self.is_forgotten(group)? {
            return Ok(None);
        }
        let mut query =
            self.db().prepare_cached("SELECT accepted_ms FROM messages WHERE group_id = ?1 AND seq = ?2")?;
        let at =
            query.query_row(params![group.as_bytes(), signed(seq)?], |row| row.get::<_, Option<Uint>>(0));
        Ok(at.optional()?.flatten().map(u64::from))
    }

    fn is_forgotten(&self, group: &GroupId) -> Result<bool, StoreError> {
        tasks::is_forgotten(self.db(), &group.into())
    }

    pub(super) fn select_messages(
        &self,
        group: &GroupId,
        which: &str,
        params: impl Params,
    ) -> Result<Vec<StoredMessage>, StoreError> {
        if self.is_forgotten(group)? {
            return Ok(Vec::new());
        }
        let mut query = self.db().prepare_cached(&format!(
            "SELECT seq, epoch, sender, item, body, place, log_seq, entry_id FROM messages {which}",
        ))?;
        let rows = query.query_map(params, |row| {
            let (Uint(seq), kind, log_seq, entry) =
                (row.get(0)?, row.get(5)?, row.get::<_, Option<Uint>>(6)?, row.get(7)?);
            let (Uint(epoch), sender, item, body) =
                (row.get(1)?, row.get(2)?, row.get::<_, Option<Uint>>(3)?.map(u64::from), row.get(4)?);
            let place = Place::read(kind, log_seq.map(u64::from), entry, seq);
            Ok(place.map(|place| StoredMessage { seq, place, epoch, sender, item, body }))
        })?;
        rows.map(|row| row?).collect()
    }

    /// Where the message is that had this number in the outbox: its entry and epoch.
    pub fn sent_message(&self, group: &GroupId, item: u64) -> Result<Option<(u64, u64)>, StoreError> {
        if self.is_forgotten(group)? {
            return Ok(None);
        }
        let mut query = self.db().prepare_cached(
            "SELECT seq, epoch FROM messages WHERE group_id = ?1 AND item = ?2 ORDER BY seq DESC LIMIT 1",
        )?;
        Ok(query
            .query_row(params![group.as_bytes(), signed(item)?], |row| {
                Ok((row.get::<_, Uint>(0)?.0, row.get::<_, Uint>(1)?.0))
            })
            .optional()?)
    }

    /// Deletes one step of a group's messages beyond the newest `kept`, but no own ones that may have to be sent again. Returns how many, and
    /// whether there may be more.
    pub(crate) fn trim_messages(
        &mut self,
        group: &AnyGroupId,
        kept: u64,
    ) -> Result<(usize, bool), StoreError> {
        let mut budget = Budget::ERASE;
        let deleted = self.transaction(|tx| bounds::trim(tx, group, kept, &mut budget))?;
        Ok((deleted, deleted > 0 && budget.is_spent()))
    }

    /// Deletes the messages of a group up to and including entry `up_to_seq`, oldest first. If it is interrupted, another call deletes the rest.
    pub fn forget_messages(&mut self, group: &GroupId, up_to_seq: u64) -> Result<(), StoreError> {
        while self.forget_oldest(&group.into(), timeline::clamp(up_to_seq))?.1 {}
        Ok(())
    }

    /// One step of [`forget_messages`](Self::forget_messages). Returns how many it has deleted, and whether there may be more.
    pub(crate) fn forget_oldest(
        &mut self,
        group: &AnyGroupId,
        up_to: i64,
    ) -> Result<(usize, bool), StoreError> {
        let mut budget = Budget::ERASE;
        self.transaction(|tx| {
            let deleted = delete_oldest(tx, group, up_to, &mut budget)?;
            timeline::count_erasure(tx).map(|()| (deleted, budget.is_spent()))
        })
    }
}

/// Deletes the messages with numbers up to `up_to`, as far as the budget goes. Returns how many.
pub(super) fn delete_oldest(
    db: &Connection,
    group: &AnyGroupId,
    up_to: i64,
    budget: &mut Budget,
) -> Result<usize, StoreError> {
    let oldest = "SELECT seq, length(body) FROM messages WHERE group_id = ?1 AND seq <= ?2 ORDER BY seq";
    let numbers: Vec<i64> = budget.take_rows(db, oldest, params![group.key(), up_to])?;
    if let Some(last) = numbers.last() {
        let mut delete = db.prepare_cached("DELETE FROM messages WHERE group_id = ?1 AND seq <= ?2")?;
        delete.execute(params![group.key(), last])?;
    }
    Ok(numbers.len())
}

/// Gives the messages that the entry `seq` carries or decides about the time at which it was accepted.
pub(crate) fn date(db: &Connection, group: &GroupId, seq: u64, accepted_ms: u64) -> Result<(), StoreError> {
    let mut update = db.prepare_cached(
        "UPDATE messages INDEXED BY undated_messages SET accepted_ms = ?3 WHERE group_id = ?1 AND log_seq = ?2 AND accepted_ms IS NULL",
    )?;
    update.execute(params![group.as_bytes(), signed(seq)?, i64::try_from(accepted_ms).ok()])?;
    Ok(())
}

/// Marks an own message as one to be sent again.
pub(crate) fn mark_for_resend(db: &Connection, group: &GroupId, id: &MessageId) -> Result<(), StoreError> {
    let mut update = db.prepare_cached(
        "UPDATE messages INDEXED BY messages_by_id SET resend = 1, is_unconfirmed = 1
         WHERE group_id = ?1 AND message_id = ?2 AND first_entry IS NOT NULL AND erased = 0 AND NOT is_void",
    )?;
    update.execute(params![group.as_bytes(), id.0])?;
    Ok(())
}

/// The log has a copy of an own message that is not late.
pub(crate) fn confirm(db: &Connection, group: &GroupId, number: u64) -> Result<(), StoreError> {
    let mut update = db.prepare_cached(
        "UPDATE messages SET is_unconfirmed = 0 WHERE group_id = ?1 AND seq = ?2 AND is_unconfirmed",
    )?;
    update.execute(params![group.as_bytes(), signed(number)?])?;
    Ok(())
}

pub(crate) fn has_resends(db: &Connection, group: &GroupId) -> Result<bool, StoreError> {
    let query = "SELECT 1 FROM messages INDEXED BY messages_to_resend WHERE group_id = ?1 AND resend";
    Ok(db.prepare_cached(query)?.exists([group.as_bytes()])?)
}

/// Whether an own message with one of these numbers has only late copies, or is undecided for a client that has read the log up to `seq`.
pub(crate) fn may_resend_any(
    db: &Connection,
    group: &GroupId,
    numbers: Range<u64>,
    seq: u64,
) -> Result<bool, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT 1 FROM messages WHERE group_id = ?1 AND seq >= ?2 AND seq < ?3 AND item IS NOT NULL AND NOT is_void
         AND (is_unconfirmed OR resend OR place = 1 OR log_seq > ?4)",
    )?;
    let [first, end, seq] = [numbers.start, numbers.end, seq].map(timeline::clamp);
    Ok(query.exists(params![group.as_bytes(), first, end, seq])?)
}

/// The number that an own message had in the outbox.
pub(crate) fn item_of(db: &Connection, group: &GroupId, number: u64) -> Result<Option<u64>, StoreError> {
    let mut query = db.prepare_cached("SELECT item FROM messages WHERE group_id = ?1 AND seq = ?2")?;
    let item =
        query.query_row(params![group.as_bytes(), signed(number)?], |row| row.get::<_, Option<Uint>>(0));
    Ok(item.optional()?.flatten().map(u64::from))
}

/// Unmarks the oldest message that is to be sent again. Returns the outbox item that repeats it.
pub(crate) fn take_resend(db: &Connection, group: &GroupId) -> Result<Option<OutboxItem>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT seq, first_entry, body, kind != 0, is_quiet FROM messages INDEXED BY messages_to_resend WHERE group_id = ?1 AND resend ORDER BY seq LIMIT 1",
    )?;
    let oldest = query.query_row([group.as_bytes()], |row| {
        let item = OutboxItem::resend(
            row.get::<_, Option<_>>(1)?.map(EntryId),
            row.get(2)?,
            Special::of(row.get(3)?, row.get(4)?),
        );
        Ok((row.get::<_, i64>(0)?, item))
    });
    let Some((seq, item)) = oldest.optional()? else { return Ok(None) };
    let mut update = db.prepare_cached("UPDATE messages SET resend = 0 WHERE group_id = ?1 AND seq = ?2")?;
    update.execute(params![group.as_bytes(), seq])?;
    // If it was edited meanwhile, its text was kept only for this.
    timeline::decided(db, &group.into(), seq, false)?;
    Ok(Some(item))
}

/// Adds messages, and deletes the oldest beyond the bounds.
pub(crate) fn write(db: &Connection, group: &GroupId, messages: &[NewMessage]) -> Result<(), StoreError> {
    for NewMessage { message: m, id, header, is_void, rank, flags, first_entry, accepted_ms } in messages {
        let row = NewRow {
            number: signed(m.seq)?,
            epoch: signed(m.epoch)?,
            is_quiet: flags.has(Flags::QUIET),
            is_void: *is_void,
            message_id: Some(*id),
            place: m.place,
            item: m.item.map(signed).transpose()?,
            first_entry: first_entry.map(|first| first.0),
            accepted_ms: accepted_ms.map(signed).transpose()?,
            ..NewRow::at(header.clone(), rank.0, &m.sender, &m.body)
        };
        timeline::insert(db, &group.into(), &row)?;
    }
    Ok(())
}

/// An SQL condition: the row `m` is a post, and its sender's removal has spared those.
const IS_SPARED: &str = "(m.kind <= 1 AND EXISTS (SELECT 1 FROM departures WHERE group_id = m.group_id AND member = m.sender AND spares_posts))";

/// The place of the message with this number, and the epoch that it was sent in.
pub(super) fn origin(
    db: &Connection,
    group: &GroupId,
    number: u64,
) -> Result<Option<(Place, u64)>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT place, log_seq, entry_id, epoch FROM messages WHERE group_id = ?1 AND seq = ?2",
    )?;
    let row = query.query_row(params![group.as_bytes(), timeline::clamp(number)], |row| {
        let (seq, Uint(epoch)) = (row.get::<_, Option<Uint>>(1)?.map(u64::from), row.get(3)?);
        Ok(Place::read(row.get(0)?, seq, row.get(2)?, number).map(|place| (place, epoch)))
    });
    row.optional()?.transpose()
}

pub(crate) fn kind(db: &Connection, group: &GroupId, number: u64) -> Result<Kind, StoreError> {
    let mut query = db.prepare_cached("SELECT kind FROM messages WHERE group_id = ?1 AND seq = ?2")?;
    Ok(Kind::from_number(
        query.query_row(params![group.as_bytes(), timeline::clamp(number)], |row| row.get(0))?,
    ))
}

/// The outbox item that would send the message with this position and number again, if it is this device's and still counts, unless a
/// removal has listed it.
pub(crate) fn own_at(
    db: &Connection,
    group: &GroupId,
    (rank, number): (Rank, u64),
) -> Result<Vec<OutboxItem>, StoreError> {
    Ok(own_where(db, group, rank, &format!("seq = {number}"))?.1)
}

fn own_where(
    db: &Connection,
    group: &GroupId,
    rank: Rank,
    condition: &str,
) -> Result<(Vec<i64>, Vec<OutboxItem>), StoreError> {
    let mut query = db.prepare_cached(&format!(
        "SELECT seq, item, body, kind != 0, is_quiet FROM messages AS m INDEXED BY messages_by_position
         WHERE group_id = ?1 AND position = ?2 AND item IS NOT NULL AND erased = 0 AND NOT is_void AND NOT {} AND {condition}",
        backlogs::is_listed()
    ))?;
    let own = query.query_map(params![group.as_bytes(), rank.0], |row| {
        let mut item = OutboxItem::new(row.get::<_, Uint>(1)?.0, OutboxKind::Message, row.get(2)?);
        item.special = Special::of(row.get(3)?, row.get(4)?);
        Ok((row.get::<_, i64>(0)?, item))
    })?;
    Ok(own.collect::<Result<_, _>>()?)
}

/// This device's membership has ended, so the log never decides about the provisional messages here. Those of others stay where they are,
/// behind entry `log_seq`. Own ones would come behind the removal, and are returned as failed. Those of a device that the log has removed
/// since their epoch are void. Messages that a removal has listed or spared count in both cases.
pub(crate) fn end_provisional(
    db: &Connection,
    group: &GroupId,
    log_seq: u64,
    rank: Rank,
) -> Result<Vec<OutboxItem>, StoreError> {
    let (numbers, items) = own_where(db, group, Rank::UNDECIDED, &format!("NOT {IS_SPARED}"))?;
    numbers.into_iter().try_for_each(|seq| timeline::decided(db, &group.into(), seq, true))?;
    let mut query = db.prepare_cached(&format!(
        "SELECT seq FROM messages AS m INDEXED BY messages_by_position WHERE group_id = ?1 AND position = ?2 AND NOT is_void
         AND EXISTS (SELECT 1 FROM departures WHERE group_id = ?1 AND member = m.sender AND epoch > m.epoch) AND NOT {} AND NOT {IS_SPARED}",
        backlogs::is_listed()
    ))?;
    let void = query.query_map(params![group.as_bytes(), Rank::UNDECIDED.0], |row| row.get(0))?;
    for seq in void.collect::<Result<Vec<i64>, _>>()? {
        timeline::decided(db, &group.into(), seq, true)?;
    }
    history::settle_unseen(db, group, log_seq, rank, false)?;
    backlogs::forget_up_to(db, group, u64::MAX)?;
    Ok(items)
}
