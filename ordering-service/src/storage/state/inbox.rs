//! Welcomes that wait for clients that are offline. Bounded for each client: those of whoever sent the most give way, the oldest
//! first, and are counted. So nobody pushes out what others have sent.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
};

use bytes::Bytes;
use concordat_proto::{
    log::v1::Refused,
    ordering::v1::{AckWelcomes, WelcomesAcked, outcome::Outcome},
};
use group_log::{ClientId, GroupKind, person::person_of};

use super::{
    batch::Batch,
    keys::{RowKey, trailing_number},
    reader::{ShardReader, get_as},
    rows::{InboxRow, WelcomeRow},
};
use crate::{
    feature_level::{INBOX_START, ROSTERS},
    storage::{error::StorageError, limits::INBOX_WELCOMES_PER_CLIENT, wire::DecodeError},
};

/// Welcomes that a full inbox drops at once, so that it is not read through for each one that comes.
const DROPPED_AT_ONCE: usize = INBOX_WELCOMES_PER_CLIENT as usize / 8;

/// Puts a Welcome into a client's inbox. `position` is the log index that brought its commit into the log.
pub(super) fn deliver(
    batch: &mut Batch<'_>,
    client: Bytes,
    position: u64,
    row: &WelcomeRow,
    inviter: Option<&ClientId>,
) -> Result<(), StorageError> {
    let mut inbox = inbox(batch, &client)?;
    let key = RowKey::Welcome { client: &client, position };
    // The close of a collection can make several commits canonical that welcome one client.
    if let Some(before) = batch.get(&key)? {
        let mut rows = before.to_vec();
        row.put(&mut rows);
        batch.put(&key, rows);
        return Ok(());
    }
    if batch.rules()? >= ROSTERS {
        if inbox.waiting >= INBOX_WELCOMES_PER_CLIENT {
            let oldest = make_room(batch, &client, inbox.after)?;
            inbox = self::inbox(batch, &client)?;
            // Or each search would step over all rows that were ever dropped, until RocksDB has compacted them.
            if let Some(oldest) = oldest
                && batch.rules()? >= INBOX_START
            {
                inbox.after = oldest - 1;
            }
        }
        // Its person: one token can name any number of devices.
        let inviter = person_of(inviter.map_or(&[][..], ClientId::as_bytes));
        batch.put(&RowKey::Inviter { client: &client, position }, inviter);
    } else if inbox.waiting >= INBOX_WELCOMES_PER_CLIENT
        && let Some(oldest) = remove(batch, &client, inbox.after, u64::MAX, 1)?.first()
    {
        inbox.after = *oldest;
        inbox.waiting -= 1;
        inbox.dropped += 1;
        batch.dropped += 1;
    }
    inbox.waiting += 1;
    let mut rows = Vec::new();
    row.put(&mut rows);
    batch.put(&RowKey::Welcome { client: &client, position }, rows);
    batch.put(&RowKey::Inbox { client: &client }, inbox.encode());
    batch.inbox_advanced(client, position);
    Ok(())
}

/// Drops Welcomes that wait after a position, each time the oldest of the inviter that has the most. Returns the position of the oldest that is left.
fn make_room(batch: &mut Batch<'_>, client: &Bytes, after: u64) -> Result<Option<u64>, StorageError> {
    let [first, last] =
        [after.saturating_add(1), u64::MAX].map(|position| RowKey::Welcome { client, position });
    // Who sent a Welcome is not kept at lower feature levels: each of those stands alone.
    let mut by_inviter: BTreeMap<Result<Bytes, u64>, VecDeque<u64>> = BTreeMap::new();
    for key in batch.keys(&first, &last, usize::MAX)? {
        let position =
            trailing_number(&key).map_err(|error| batch.rows.bad_row("a waiting Welcome", error))?;
        let inviter = batch.get(&RowKey::Inviter { client, position })?.ok_or(position);
        by_inviter.entry(inviter).or_default().push_back(position);
    }
    for dropped in 0..DROPPED_AT_ONCE {
        let most = by_inviter.values_mut().max_by_key(|sent| (sent.len(), Reverse(sent.front().copied())));
        // An inviter's only Welcome goes for lack of room alone.
        let Some(oldest) = most.filter(|sent| dropped == 0 || sent.len() > 1).and_then(VecDeque::pop_front)
        else {
            break;
        };
        withdraw(batch, client, oldest)?;
    }
    Ok(by_inviter.values().filter_map(VecDeque::front).min().copied())
}

/// Removes what a client has taken in.
pub(super) fn acknowledge(batch: &mut Batch<'_>, ack: AckWelcomes) -> Result<Outcome, StorageError> {
    if let Err(error) = concordat_proto::convert::client_id("client_id", ack.client_id.clone()) {
        return Ok(Outcome::Refused(Refused::from(&error)));
    }
    let client = ack.client_id;
    let mut inbox = inbox(batch, &client)?;
    if ack.position > inbox.after && inbox.waiting > 0 {
        let removed = remove(batch, &client, inbox.after, ack.position, INBOX_WELCOMES_PER_CLIENT as usize)?;
        inbox.waiting = inbox.waiting.saturating_sub(removed.len() as u64);
        inbox.after = removed.last().copied().unwrap_or(inbox.after);
        batch.put(&RowKey::Inbox { client: &client }, inbox.encode());
    }
    let left = u32::try_from(inbox.waiting).unwrap_or(u32::MAX);
    Ok(Outcome::WelcomesAcked(WelcomesAcked { left }))
}

/// Removes a Welcome, if it still waits. Counted as dropped.
pub(super) fn withdraw(batch: &mut Batch<'_>, client: &Bytes, position: u64) -> Result<(), StorageError> {
    let key = RowKey::Welcome { client, position };
    if batch.get(&key)?.is_some() {
        batch.delete(&key);
        batch.delete(&RowKey::Inviter { client, position });
        batch.dropped += 1;
        let mut inbox = inbox(batch, client)?;
        inbox.waiting = inbox.waiting.saturating_sub(1);
        inbox.dropped += 1;
        batch.put(&RowKey::Inbox { client }, inbox.encode());
    }
    Ok(())
}

/// Removes the oldest Welcomes after a position. Returns their positions.
fn remove(
    batch: &mut Batch<'_>,
    client: &Bytes,
    after: u64,
    upto: u64,
    max: usize,
) -> Result<Vec<u64>, StorageError> {
    let first = RowKey::Welcome { client, position: after.saturating_add(1) };
    let last = RowKey::Welcome { client, position: upto };
    let mut removed = Vec::new();
    for key in batch.keys(&first, &last, max)? {
        let position =
            trailing_number(&key).map_err(|error| batch.rows.bad_row("a waiting Welcome", error))?;
        batch.delete(&RowKey::Welcome { client, position });
        batch.delete(&RowKey::Inviter { client, position });
        removed.push(position);
    }
    Ok(removed)
}

fn inbox(batch: &Batch<'_>, client: &[u8]) -> Result<InboxRow, StorageError> {
    Ok(batch.get_as(&RowKey::Inbox { client }, "an inbox", InboxRow::decode)?.unwrap_or_default())
}

impl ShardReader {
    /// The positions of the Welcomes to DeMLS groups that wait for a client, each with the inviting person if that is known. Reads no
    /// payload.
    pub(crate) fn demls_inviters(&self, client: &[u8]) -> Result<Vec<(u64, Bytes)>, StorageError> {
        self.read(|rows| {
            let mut found = Vec::new();
            let inbox = get_as(rows, &RowKey::Inbox { client }, InboxRow::decode)?;
            let Some(inbox) = inbox.filter(|inbox| inbox.waiting > 0) else { return Ok(found) };
            let [start, end] = [inbox.after.saturating_add(1), u64::MAX]
                .map(|position| RowKey::Welcome { client, position }.encode());
            rows.scan(&start, end, INBOX_WELCOMES_PER_CLIENT as usize, |key, value| {
                let bad = |error: DecodeError| rows.bad_row("a waiting Welcome", error);
                let position = trailing_number(key).map_err(bad)?;
                let welcomes = WelcomeRow::decode_all(Bytes::copy_from_slice(value)).map_err(bad)?;
                if welcomes.iter().any(|welcome| welcome.kind == GroupKind::Demls) {
                    let inviter = rows.get(&RowKey::Inviter { client, position }.encode())?;
                    found.push((position, inviter.map_or(Bytes::new(), |row| Bytes::copy_from_slice(&row))));
                }
                Ok(true)
            })?;
            Ok(found)
        })
    }
}
