//! The storage interface: key-value pairs in numbered parts, written in atomic batches.

use std::collections::BTreeMap;

use group_log::{dimls::DgroupId, flags::Flags};
use rusqlite::{Connection, params};
use zeroize::Zeroizing;

use super::{DgroupMessage, Event};
use crate::{
    model::{AnyGroupId, StoreError},
    store::{
        Durability, OutboxItem, Store, conversations,
        dimls::{StreamMessage, add_removal, add_to_timeline, has_table},
        dimls_outbox::{self, OutboxChange},
        timeline,
    },
};

/// Identifies a part of a session's storage.
pub type Part = u32;

/// The session's own records.
pub const STATE: Part = 0;
/// Items that no gateway has confirmed yet, by sequence number.
pub const OUTBOX: Part = 1;
/// PSKs, by owner and epoch.
pub const PSKS: Part = 2;
/// Received messages, by number.
pub const MESSAGES: Part = crate::store::dimls::MESSAGES;
/// The private keys of KeyPackages.
pub const KEY_PACKAGES: Part = 4;
/// If this part is not empty, the client has deleted the DGroup locally and does not rejoin it automatically.
pub const FORGOTTEN: Part = 5;
/// OpenMLS's values for the Send Group of member 0. The other members' parts follow consecutively.
pub const SEND_GROUPS: Part = 16;

/// A key and its value.
pub type KeyValue = (Vec<u8>, Zeroizing<Vec<u8>>);

/// The storage failed.
#[derive(Debug, thiserror::Error)]
#[error("the storage of the DiMLS session failed: {0}")]
pub struct RecordsError(Box<dyn std::error::Error + Send + Sync>);

impl RecordsError {
    /// Wraps an error from the underlying storage.
    pub fn new(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        RecordsError(error.into())
    }

    /// Whether SQLite has failed on an intact state, as on a full disk or during a pause.
    pub(crate) fn is_unwritable(&self) -> bool {
        matches!(self.0.downcast_ref(), Some(error @ crate::model::StoreError::Sqlite(_)) if !error.is_lost())
    }
}

/// One change in a batch.
#[derive(Debug)]
pub struct Change {
    /// The part to change.
    pub part: Part,
    /// The key to change.
    pub key: Vec<u8>,
    /// The new value, or `None` to delete the key.
    pub value: Option<Zeroizing<Vec<u8>>>,
}

/// A message that was sent or received.
#[non_exhaustive]
pub struct TimelineMessage {
    /// An own message has the number 0.
    pub message: DgroupMessage,
    /// What its sender says about it.
    pub flags: Flags,
}

/// All results of one operation of a session. Only the library's own records use more than the changes and the messages.
#[doc(hidden)]
#[derive(Clone, Copy, Default)]
pub struct Batch<'a> {
    pub(crate) changes: &'a [Change],
    pub(crate) messages: &'a [TimelineMessage],
    pub(crate) outbox: &'a [OutboxChange],
    pub(crate) events: &'a [Event],
    pub(crate) has_own_commit: bool,
    pub(crate) is_deferred: bool,
}

/// Durable storage for sessions.
pub trait Records {
    /// Returns up to `most` key-value pairs of a part in key order, starting after the key `after`.
    fn read(
        &self,
        dgroup: &DgroupId,
        part: Part,
        after: Option<&[u8]>,
        most: usize,
    ) -> Result<Vec<KeyValue>, RecordsError>;

    /// Stores all changes durably and atomically.
    fn apply(&mut self, dgroup: &DgroupId, changes: &[Change]) -> Result<(), RecordsError>;

    /// [`apply`](Records::apply) for a batch that has sent or received messages. A storage with a timeline adds them in the same transaction.
    fn apply_with_messages(
        &mut self,
        dgroup: &DgroupId,
        changes: &[Change],
        _: &[TimelineMessage],
    ) -> Result<(), RecordsError> {
        self.apply(dgroup, changes)
    }

    /// Stores all changes atomically. The session can recover from their loss, so they need not be durable before the next
    /// [`apply`](Records::apply).
    fn apply_deferred(&mut self, dgroup: &DgroupId, changes: &[Change]) -> Result<(), RecordsError> {
        self.apply(dgroup, changes)
    }

    /// Stores a batch in one transaction.
    #[doc(hidden)]
    fn apply_batch(&mut self, dgroup: &DgroupId, batch: Batch<'_>) -> Result<(), RecordsError> {
        match batch {
            Batch { changes: [], .. } => Ok(()),
            Batch { changes, is_deferred: true, .. } => self.apply_deferred(dgroup, changes),
            Batch { changes, messages, .. } => self.apply_with_messages(dgroup, changes, messages),
        }
    }

    /// Returns the oldest messages in a client's outbox that wait for their encryption.
    #[doc(hidden)]
    fn queued(&self, _dgroup: &DgroupId, _most: usize) -> Result<Vec<OutboxItem>, RecordsError> {
        Ok(Vec::new())
    }

    /// Returns the number of messages in a client's outbox.
    #[doc(hidden)]
    fn count_waiting(&self, _dgroup: &DgroupId) -> Result<usize, RecordsError> {
        Ok(0)
    }

    /// Whether a queued message has a file that is not uploaded yet.
    #[doc(hidden)]
    fn waits_for_upload(&self, _dgroup: &DgroupId, _item: u64) -> Result<bool, RecordsError> {
        Ok(false)
    }

    /// Returns the DGroups that have a stored session.
    fn dgroups(&self) -> Result<Vec<DgroupId>, RecordsError>;
}

/// In-memory records for tests and simulations. A clone is a snapshot.
#[derive(Clone, Debug, Default)]
pub struct MemoryRecords(BTreeMap<(DgroupId, Part, Vec<u8>), Zeroizing<Vec<u8>>>);

impl MemoryRecords {
    /// Returns the total size of the stored values in bytes, excluding keys.
    pub fn bytes(&self) -> usize {
        self.0.values().map(|value| value.len()).sum()
    }
}

impl Records for MemoryRecords {
    fn read(
        &self,
        dgroup: &DgroupId,
        part: Part,
        after: Option<&[u8]>,
        most: usize,
    ) -> Result<Vec<KeyValue>, RecordsError> {
        let from = (*dgroup, part, after.unwrap_or_default().to_vec());
        let wanted = self
            .0
            .range(from..)
            .take_while(|((id, p, _), _)| id == dgroup && *p == part)
            .filter(|((_, _, key), _)| after.is_none_or(|after| key.as_slice() > after));
        Ok(wanted.take(most).map(|((_, _, key), value)| (key.clone(), value.clone())).collect())
    }

    fn apply(&mut self, dgroup: &DgroupId, changes: &[Change]) -> Result<(), RecordsError> {
        for Change { part, key, value } in changes {
            let key = (*dgroup, *part, key.clone());
            match value {
                Some(value) => self.0.insert(key, value.clone()),
                None => self.0.remove(&key),
            };
        }
        Ok(())
    }

    fn dgroups(&self) -> Result<Vec<DgroupId>, RecordsError> {
        let mut ids: Vec<DgroupId> =
            self.0.keys().filter(|(_, part, _)| *part == STATE).map(|(id, _, _)| *id).collect();
        ids.dedup();
        Ok(ids)
    }
}

/// Records in a client's state file, in a table of their own that is made with the first session.
impl Records for Store {
    fn read(
        &self,
        dgroup: &DgroupId,
        part: Part,
        after: Option<&[u8]>,
        most: usize,
    ) -> Result<Vec<KeyValue>, RecordsError> {
        if !has_table(self.db()).map_err(RecordsError::new)? {
            return Ok(Vec::new());
        }
        let read = || -> Result<Vec<KeyValue>, rusqlite::Error> {
            let mut query = self.db().prepare_cached(
                "SELECT key, value FROM dimls_records WHERE dgroup = ?1 AND part = ?2 AND key >= coalesce(?3, x'') AND key IS NOT ?3
                 ORDER BY key LIMIT ?4",
            )?;
            let most = i64::try_from(most).unwrap_or(i64::MAX);
            let rows = query.query_map(params![dgroup.0, part, after, most], |row| {
                Ok((row.get(0)?, Zeroizing::new(row.get(1)?)))
            })?;
            rows.collect()
        };
        read().map_err(RecordsError::new)
    }

    fn apply(&mut self, dgroup: &DgroupId, changes: &[Change]) -> Result<(), RecordsError> {
        self.apply_batch(dgroup, Batch { changes, ..Batch::default() })
    }

    fn apply_with_messages(
        &mut self,
        dgroup: &DgroupId,
        changes: &[Change],
        messages: &[TimelineMessage],
    ) -> Result<(), RecordsError> {
        self.apply_batch(dgroup, Batch { changes, messages, ..Batch::default() })
    }

    fn apply_deferred(&mut self, dgroup: &DgroupId, changes: &[Change]) -> Result<(), RecordsError> {
        self.apply_batch(dgroup, Batch { changes, is_deferred: true, ..Batch::default() })
    }

    fn apply_batch(&mut self, dgroup: &DgroupId, batch: Batch<'_>) -> Result<(), RecordsError> {
        if batch.changes.is_empty() && batch.messages.is_empty() {
            return Ok(());
        }
        if !batch.is_deferred {
            self.start_log().map_err(RecordsError::new)?;
        }
        let durability = if batch.is_deferred { Durability::Deferred } else { Durability::Synced };
        self.transaction_with(durability, |tx| write(tx, dgroup, batch)).map_err(RecordsError::new)
    }

    fn dgroups(&self) -> Result<Vec<DgroupId>, RecordsError> {
        if !has_table(self.db()).map_err(RecordsError::new)? {
            return Ok(Vec::new());
        }
        let read = || -> Result<Vec<Vec<u8>>, rusqlite::Error> {
            let mut query = self
                .db()
                .prepare("SELECT DISTINCT dgroup FROM dimls_records WHERE part = 0 ORDER BY dgroup")?;
            query.query_map([], |row| row.get(0))?.collect()
        };
        let ids = read().map_err(RecordsError::new)?;
        Ok(ids.iter().filter_map(|id| DgroupId::from_slice(id)).collect())
    }
}

impl Store {
    /// Forgets a DGroup with everything that belongs to it, except that it was forgotten: a second session under the same name would make
    /// items that others have already.
    pub(crate) fn forget_dgroup(&mut self, dgroup: &DgroupId) -> Result<(), StoreError> {
        if !has_table(self.db())? {
            return Ok(());
        }
        self.transaction(|tx| {
            delete_session(tx, dgroup)?;
            tx.execute("DELETE FROM group_names WHERE group_id = ?1", [dgroup.0])?;
            timeline::forget(tx, &AnyGroupId::Dimls(*dgroup))
        })
    }

    /// Like [`forget_dgroup`](Self::forget_dgroup), but keeps the messages.
    pub(crate) fn leave_dgroup(&mut self, dgroup: &DgroupId) -> Result<(), StoreError> {
        self.transaction(|tx| {
            delete_session(tx, dgroup)?;
            crate::store::conversations::set_left(
                tx,
                &AnyGroupId::Dimls(*dgroup),
                group_log::GroupKind::Dimls.tag(),
            )
        })?;
        self.checkpoint_or_warn();
        Ok(())
    }
}

fn delete_session(tx: &Connection, dgroup: &DgroupId) -> Result<(), StoreError> {
    // The copies of its messages are erased with its timeline.
    for others in ["part < ?2", "part > ?2"] {
        tx.execute(
            &format!("DELETE FROM dimls_records WHERE dgroup = ?1 AND {others}"),
            params![dgroup.0, MESSAGES],
        )?;
    }
    let mark = "INSERT INTO dimls_records (dgroup, part, key, value) VALUES (?1, ?2, x'', x'')";
    tx.execute(mark, params![dgroup.0, FORGOTTEN])?;
    Ok(())
}

fn write(
    tx: &Connection,
    dgroup: &DgroupId,
    Batch { changes, messages, outbox, events, .. }: Batch<'_>,
) -> Result<(), StoreError> {
    tx.execute_batch(
        "CREATE TABLE IF NOT EXISTS dimls_records (
             dgroup BLOB NOT NULL,
             part INTEGER NOT NULL,
             key BLOB NOT NULL,
             value BLOB NOT NULL,
             PRIMARY KEY (dgroup, part, key)
         ) WITHOUT ROWID",
    )?;
    let mut put = tx.prepare_cached(
        "INSERT INTO dimls_records (dgroup, part, key, value) VALUES (?1, ?2, ?3, ?4)
         ON CONFLICT (dgroup, part, key) DO UPDATE SET value = excluded.value",
    )?;
    let mut delete =
        tx.prepare_cached("DELETE FROM dimls_records WHERE dgroup = ?1 AND part = ?2 AND key = ?3")?;
    for Change { part, key, value } in changes {
        match value {
            Some(value) => put.execute(params![dgroup.0, part, key, value.as_slice()])?,
            None => delete.execute(params![dgroup.0, part, key])?,
        };
    }
    for TimelineMessage { message, flags } in messages {
        let DgroupMessage { number, sender, seq, epoch, body } = message;
        let sender = sender.as_bytes();
        add_to_timeline(
            tx,
            dgroup,
            &StreamMessage {
                number: *number,
                sender,
                seq: *seq,
                epoch: *epoch,
                body,
                flags: *flags,
                item: None,
            },
        )?;
    }
    for event in events {
        if let Event::Removed { member, by } = event {
            add_removal(tx, dgroup, member.as_bytes(), by.as_bytes())?;
        }
    }
    outbox.iter().try_for_each(|change| dimls_outbox::apply(tx, dgroup, change))?;
    conversations::catch_up(tx, &AnyGroupId::Dimls(*dgroup))
}
