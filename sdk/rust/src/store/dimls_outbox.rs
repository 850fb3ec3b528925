//! The outbox of a DiMLS group. Its rows are those of any other group, and its session changes them in its
//! own transactions.

use std::slice;

use bytes::Bytes;
use group_log::dimls::DgroupId;
use rusqlite::{Connection, params};
use zeroize::Zeroizing;

use super::{
    OutboxItem,
    dimls::{StreamMessage, add_to_timeline},
    outbox, timeline,
};
use crate::model::{AnyGroupId, StoreError, timeline::Unsent};

const RESTORED: &str = "it was encrypted by a state that was restored from a copy; send it again";

/// A change to the outbox that belongs to an operation of the session.
pub(crate) enum OutboxChange {
    Added(OutboxItem),
    /// A queued message now has its ciphertext.
    Encrypted(OutboxItem),
    /// A gateway has this ciphertext as item `seq` of this client's stream.
    Confirmed {
        message: Bytes,
        seq: u64,
    },
    /// A resync has dropped this ciphertext.
    Discarded(Bytes),
    /// This client was removed. Messages that are already encrypted may have been read before that, and stay.
    Removed,
    /// The members know another device under this client's name.
    OtherDevice,
}

pub(crate) fn apply(db: &Connection, dgroup: &DgroupId, change: &OutboxChange) -> Result<(), StoreError> {
    let group = AnyGroupId::Dimls(*dgroup);
    let fail_all =
        |items: Vec<OutboxItem>, why| items.iter().try_for_each(|item| outbox::fail(db, &group, item, &why));
    let with_message = |message: &Bytes| select(db, dgroup, 0, 1, |item| item.message == *message);
    match change {
        OutboxChange::Added(item) | OutboxChange::Encrypted(item) => {
            outbox::write(db, &group, &[], slice::from_ref(item))
        }
        OutboxChange::Confirmed { message, seq } => {
            // `Session::protect`, and older versions, add a message to the timeline when they encrypt it.
            let Some(item) = with_message(message)?.pop() else { return Ok(()) };
            outbox::write(db, &group, slice::from_ref(&item), &[])?;
            let (sender, flags) = (&timeline::own_id(db)?, item.flags());
            add_to_timeline(
                db,
                dgroup,
                &StreamMessage {
                    number: 0,
                    sender,
                    seq: *seq,
                    epoch: item.epoch,
                    body: &item.body,
                    flags,
                    item: Some(item.id),
                },
            )
        }
        OutboxChange::Discarded(message) => {
            fail_all(with_message(message)?, Unsent::Refused(RESTORED.into()))
        }
        OutboxChange::Removed => fail_all(queued(db, dgroup, 0, usize::MAX)?, Unsent::NotMember),
        OutboxChange::OtherDevice => fail_all(outbox::read(db, &group)?, Unsent::NotMember),
    }
}

/// The oldest messages that are not encrypted yet, and have not expired.
pub(crate) fn queued(
    db: &Connection,
    dgroup: &DgroupId,
    now_ms: u64,
    most: usize,
) -> Result<Vec<OutboxItem>, StoreError> {
    select(db, dgroup, now_ms, most, |item| item.message.is_empty())
}

/// The number of messages in the outbox, encrypted or not.
pub(crate) fn count(db: &Connection, dgroup: &DgroupId) -> Result<usize, StoreError> {
    let mut query =
        db.prepare_cached("SELECT count(*) FROM outbox WHERE group_id = ?1 AND failure IS NULL")?;
    Ok(query.query_row([AnyGroupId::Dimls(*dgroup).key()], |row| row.get::<_, u32>(0))? as usize)
}

/// Deletes a message unless it is encrypted. Returns whether it did.
pub(crate) fn cancel(db: &Connection, dgroup: &DgroupId, id: u64) -> Result<bool, StoreError> {
    let found = select(db, dgroup, 0, 1, |item| item.id == id && item.message.is_empty())?;
    outbox::write(db, &AnyGroupId::Dimls(*dgroup), &found, &[])?;
    Ok(!found.is_empty())
}

/// Marks the queued messages that name this file as failed: a post, and its edits.
pub(crate) fn fail_with_file(
    db: &Connection,
    dgroup: &DgroupId,
    hash: &str,
    why: &Unsent,
) -> Result<(), StoreError> {
    let group = AnyGroupId::Dimls(*dgroup);
    for item in queued(db, dgroup, 0, usize::MAX)? {
        if item.files().iter().any(|file| hex::encode(&file.hash) == hash) {
            outbox::fail(db, &group, &item, why)?;
        }
    }
    Ok(())
}

/// Decodes rows only until it has `most`. The wanted one is usually the first, so a long outbox is sent in
/// linear time.
fn select(
    db: &Connection,
    dgroup: &DgroupId,
    now_ms: u64,
    most: usize,
    is_wanted: impl Fn(&OutboxItem) -> bool,
) -> Result<Vec<OutboxItem>, StoreError> {
    let mut query = db.prepare_cached(
        "SELECT item FROM outbox WHERE group_id = ?1 AND failure IS NULL AND coalesce(expires_ms NOT BETWEEN 1 AND ?2, 1) ORDER BY id",
    )?;
    let (mut rows, mut found) =
        (query.query(params![AnyGroupId::Dimls(*dgroup).key(), timeline::clamp(now_ms)])?, Vec::new());
    while found.len() < most
        && let Some(row) = rows.next()?
    {
        let item = serde_json::from_slice(&Zeroizing::new(row.get::<_, Vec<u8>>(0)?));
        found.extend(Some(item.map_err(|e| StoreError::damaged("outbox", e))?).filter(&is_wanted));
    }
    Ok(found)
}
