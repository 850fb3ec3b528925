//! The stamps of an `mls` group's leaves: gateways decide (`group_log::membership`), this stores what they say with the entry.

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::{
    convert,
    log::v1::{LeafStamp, MembershipChange},
};
use group_log::{
    ClientId, Head,
    membership::{Change, Stamped, Stamps},
    roles::MAX_ASSIGNED,
};
use prost::Message;

use super::{
    batch::Batch,
    keys::{RowKey, trailing_number},
    reader::get_as,
    shard::Rows,
};
use crate::storage::error::StorageError;

fn all(group: &[u8]) -> [RowKey<'_>; 2] {
    [0, u32::MAX].map(|index| RowKey::Stamp { group, index })
}

fn put(batch: &mut Batch<'_>, group: &[u8], index: u32, stamped: Option<&Stamped>) {
    let key = RowKey::Stamp { group, index };
    match stamped {
        Some(stamped) => batch.put(&key, stamped.encode()),
        None => batch.delete(&key),
    }
}

fn decode(rows: &Rows<'_>, row: &[u8]) -> Result<Stamped, StorageError> {
    Stamped::decode(row).map_err(|error| rows.bad_row("a stamp", error))
}

/// Applies the change of an entry that leads to `epoch`.
pub(super) fn apply(batch: &mut Batch<'_>, group: &[u8], change: &Change, epoch: u64) {
    change.writes().for_each(|(index, stamped)| put(batch, group, index, stamped));
    if !change.removed.is_empty() {
        batch.put_number(&RowKey::RemovalEpoch { group }, epoch);
    }
    if change.sets_roles {
        batch.delete(&RowKey::HeldBans { group });
    }
}

/// Deletes the stamps of clients whose leaves have changed unseen. Returns whether there were any.
pub(super) fn forget(
    batch: &mut Batch<'_>,
    group: &[u8],
    is_stale: impl Fn(&ClientId) -> bool,
) -> Result<bool, StorageError> {
    let ([first, last], mut has_forgotten) = (all(group), false);
    for (key, row) in batch.range(&first, &last)? {
        if is_stale(&decode(&batch.rows, &row)?.client) {
            batch.delete_key(key);
            has_forgotten = true;
        }
    }
    Ok(has_forgotten)
}

/// Takes back the changes of voided entries, which are given in the order of the log.
pub(super) fn undo(batch: &mut Batch<'_>, group: &[u8], changes: &[Change]) -> Result<(), StorageError> {
    let ([first, last], mut stamps) = (all(group), Stamps::default());
    for (key, row) in batch.range(&first, &last)? {
        let index = trailing_number(&key).map_err(|error| batch.rows.bad_row("a stamp", error))?;
        stamps.put(index as u32, Some(decode(&batch.rows, &row)?));
        batch.delete_key(key);
    }
    stamps.void(changes);
    stamps.0.iter().for_each(|(index, stamped)| put(batch, group, *index, Some(stamped)));
    let banned: BTreeSet<Bytes> =
        changes.iter().flat_map(|change| &change.banned).map(ClientId::to_bytes).collect();
    if !banned.is_empty() {
        let banned = banned.into_iter().take(MAX_ASSIGNED).collect();
        batch.put(
            &RowKey::HeldBans { group },
            MembershipChange { banned, ..Default::default() }.encode_to_vec(),
        );
    }
    Ok(())
}

/// Whether a message of this epoch was encrypted for a leaf that has been removed since.
pub(super) fn is_before_removal(
    batch: &Batch<'_>,
    group: &[u8],
    head: &Head,
    epoch: u64,
) -> Result<bool, StorageError> {
    let removal = || batch.get_number(&RowKey::RemovalEpoch { group }, "the epoch of a removal");
    Ok(epoch < head.epoch && removal()?.is_some_and(|removal| epoch < removal))
}

/// The stamps and the held bans, for a gateway.
pub(super) fn for_wire(rows: &Rows<'_>, group: &[u8]) -> Result<(Vec<LeafStamp>, Vec<Bytes>), StorageError> {
    let ([first, last], mut stamps) = (all(group), Vec::new());
    rows.scan(&first.encode(), last.encode(), usize::MAX, |key, row| {
        let index = trailing_number(key).map_err(|error| rows.bad_row("a stamp", error))?;
        stamps.push(convert::stamp_out(index as u32, Some(&decode(rows, row)?)));
        Ok(true)
    })?;
    let held = get_as(rows, &RowKey::HeldBans { group }, MembershipChange::decode)?;
    Ok((stamps, held.unwrap_or_default().banned))
}
