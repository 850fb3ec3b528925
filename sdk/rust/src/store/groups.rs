//! Groups: loading one whole, and writing it back whole.
//!
//! What this client calls its groups. Nobody else sees these names.

use group_log::{GroupId, StateId};
use rusqlite::{Connection, OptionalExtension, params};

use super::{
    Again, NamespaceId, Store,
    epoch_secrets::{self, EpochSecrets},
    messages::{self, NewMessage},
    namespace,
    outbox::{self, OutboxItem},
    records::{self, GroupRecord},
    tasks,
};
use crate::model::{HistoryTask, StoreError, Values};

/// The stored data of a group that an operation can change.
#[derive(Debug, Clone)]
pub struct StoredGroup {
    /// Cursor, head, status and pending commit.
    pub record: GroupRecord,
    /// OpenMLS's key-value pairs for the stored state. Empty if there is no state.
    pub values: Values,
    /// The items that are not in the log yet.
    pub outbox: Vec<OutboxItem>,
    /// What belongs to `values` and is not in them.
    pub(crate) secrets: EpochSecrets,
    /// Where `values` came from.
    namespace: Option<NamespaceId>,
}

/// What is written in one transaction.
pub(crate) struct GroupUpdate<'a> {
    /// The group as it was loaded, if it was there.
    pub(crate) old: Option<StoredGroup>,
    /// The record from now on.
    pub(crate) record: &'a GroupRecord,
    /// The values from now on, of the state that the record names as held. Nothing if they stay.
    pub(crate) values: Option<Values>,
    /// The secrets of that state's epoch from now on. Nothing if they stay.
    pub(crate) secrets: Option<EpochSecrets>,
    /// The outbox from now on.
    pub(crate) outbox: &'a [OutboxItem],
    /// Messages that were decrypted.
    pub(crate) messages: &'a [NewMessage],
}

impl GroupUpdate<'_> {
    /// Whether nothing has changed.
    pub(crate) fn is_empty(&self) -> bool {
        let same = |old: &StoredGroup| {
            old.record == *self.record
                && old.outbox == self.outbox
                && self.values.as_ref().is_none_or(|values| *values == old.values)
                && self.secrets.as_ref().is_none_or(|secrets| *secrets == old.secrets)
        };
        self.old.as_ref().is_some_and(same) && self.messages.is_empty()
    }
}

impl Store {
    /// Returns the ids of all groups.
    pub fn group_ids(&self) -> Result<Vec<GroupId>, StoreError> {
        let mut query = self.db().prepare_cached("SELECT group_id FROM groups ORDER BY group_id")?;
        let rows = query.query_map([], |row| row.get::<_, Vec<u8>>(0))?;
        rows.map(|row| GroupId::new(row?).map_err(|e| StoreError::damaged("group id", e))).collect()
    }

    /// Returns a group's record.
    pub fn group_record(&self, group: &GroupId) -> Result<Option<GroupRecord>, StoreError> {
        let mut record = read_record(self.db(), group)?;
        if let Some(fork) = record.as_mut().and_then(|record| record.fork.as_mut()) {
            fork.again = Again::of(&super::intents::read(self.db(), Some(group))?);
            fork.again.add.extend(fork.repairs.add.iter().cloned());
            fork.again.remove.extend(fork.repairs.remove.iter().cloned());
            fork.again.update |= fork.repairs.roles;
        }
        Ok(record)
    }

    /// Loads a group with its MLS state.
    pub fn load_group(&self, group: &GroupId) -> Result<Option<StoredGroup>, StoreError> {
        let whole =
            |stored: StoredGroup| StoredGroup { values: stored.secrets.join(&stored.values), ..stored };
        Ok(load(self.db(), group)?.map(whole))
    }

    /// Deletes a group and all of its data.
    pub fn delete_group(&mut self, group: &GroupId) -> Result<(), StoreError> {
        self.transaction(|tx| delete(tx, group))?;
        while tasks::next(self.db(), &[HistoryTask::Forget], &[])?.is_some() {
            self.transaction(|tx| tasks::step(tx, HistoryTask::Forget, &[]))?;
        }
        Ok(())
    }
}

/// Forgets a group with everything that belongs to it. Its messages are hidden at once, and erased by a [task](tasks).
pub(crate) fn delete(db: &Connection, group: &GroupId) -> Result<(), StoreError> {
    delete_state(db, group)?;
    super::timeline::forget(db, &group.into())
}

/// Deletes all of a group but its timeline, without decoding anything.
pub(crate) fn delete_state(db: &Connection, group: &GroupId) -> Result<(), StoreError> {
    let mut query = db.prepare("SELECT id FROM namespaces WHERE group_id = ?1")?;
    let ids: Vec<i64> = query.query_map([group.as_bytes()], |row| row.get(0))?.collect::<Result<_, _>>()?;
    ids.into_iter().try_for_each(|id| namespace::delete(db, NamespaceId(id)))?;
    for table in [
        "groups",
        "outlines",
        "rosters",
        "intents",
        "demls_records",
        "branch_entries",
        "late_messages",
        "reservations",
        "group_names",
        "notices",
    ] {
        db.execute(&format!("DELETE FROM {table} WHERE group_id = ?1"), [group.as_bytes()])?;
    }
    super::known_keys::forget_group(db, group)
}

/// A group with the state that it holds, the secrets of its epoch apart.
pub(crate) fn load(db: &Connection, group: &GroupId) -> Result<Option<StoredGroup>, StoreError> {
    let Some(record) = read_record(db, group)? else { return Ok(None) };
    let held = record.held_state();
    let namespace = held.map(|state| namespace::find(db, group, &state)).transpose()?.flatten();
    let values = namespace.map(|id| namespace::values(db, id)).transpose()?.unwrap_or_default();
    let secrets = namespace.map(|id| epoch_secrets::read(db, id)).transpose()?.unwrap_or_default();
    Ok(Some(StoredGroup { record, values, outbox: outbox::read(db, &group.into())?, secrets, namespace }))
}

/// A group's record.
pub(crate) fn read_record(db: &Connection, group: &GroupId) -> Result<Option<GroupRecord>, StoreError> {
    let mut query = db.prepare_cached("SELECT record FROM groups WHERE group_id = ?1")?;
    let bytes: Option<Vec<u8>> = query.query_row([group.as_bytes()], |row| row.get(0)).optional()?;
    bytes.map(|bytes| records::decode(group, &bytes)).transpose()
}

/// Like [`read_record`], for work that goes on without a group whose record cannot be decoded.
pub(crate) fn read_intact_record(
    db: &Connection,
    group: &GroupId,
) -> Result<Option<GroupRecord>, StoreError> {
    match read_record(db, group) {
        Err(StoreError::Damaged { .. }) => Ok(None),
        read => read,
    }
}

/// Writes a group's record.
pub(crate) fn write_record(db: &Connection, group: &GroupId, record: &GroupRecord) -> Result<(), StoreError> {
    let bytes = serde_json::to_vec(record).map_err(|e| StoreError::damaged("record of a group", e))?;
    let mut put = db.prepare_cached(
        "INSERT INTO groups (group_id, record) VALUES (?1, ?2)
         ON CONFLICT (group_id) DO UPDATE SET record = excluded.record",
    )?;
    put.execute(params![group.as_bytes(), bytes])?;
    // A forgotten group keeps its record only to send its request to leave, and has no timeline.
    if record.is_forgotten { Ok(()) } else { super::conversations::note_record(db, &group.into(), record) }
}

/// Writes a group back. Returns what is stored of it then.
pub(crate) fn write(
    db: &Connection,
    group: &GroupId,
    update: GroupUpdate<'_>,
) -> Result<StoredGroup, StoreError> {
    let GroupUpdate { old, record, values, secrets, outbox, messages } = update;
    write_record(db, group, record)?;
    outbox::write(db, &group.into(), old.as_ref().map_or(&[], |old| &old.outbox), outbox)?;
    messages::write(db, group, if record.is_forgotten { &[] } else { messages })?;
    let namespace = follow_state(db, group, old.as_ref().and_then(|old| old.namespace), record.held_state())?;
    let (mut stored_values, mut stored_secrets) =
        old.filter(|old| old.namespace == namespace).map(|old| (old.values, old.secrets)).unwrap_or_default();
    if let (Some(id), Some(values)) = (namespace, values) {
        namespace::write(db, id, &stored_values, &values)?;
        stored_values = values;
    }
    if let (Some(id), Some(secrets)) = (namespace, secrets) {
        epoch_secrets::write(db, id, &stored_secrets, &secrets)?;
        stored_secrets = secrets;
    }
    let (record, outbox) = (record.clone(), outbox.to_vec());
    Ok(StoredGroup { record, values: stored_values, outbox, secrets: stored_secrets, namespace })
}

/// The namespace follows the state that is held: renamed while the state moves on, made when one is joined, deleted when none is held
/// any more.
fn follow_state(
    db: &Connection,
    group: &GroupId,
    before: Option<NamespaceId>,
    held: Option<StateId>,
) -> Result<Option<NamespaceId>, StoreError> {
    match (before, held) {
        (Some(id), Some(state)) => {
            if namespace::find(db, group, &state)? != Some(id) {
                namespace::rename(db, id, &state)?;
            }
            Ok(Some(id))
        }
        (None, Some(state)) => namespace::obtain(db, group, &state).map(Some),
        (Some(id), None) => namespace::delete(db, id).map(|()| None),
        (None, None) => Ok(None),
    }
}

impl Store {
    /// Returns a group's local name.
    pub fn group_name(&self, group: &GroupId) -> Result<Option<String>, StoreError> {
        let mut query = self.db().prepare_cached("SELECT name FROM group_names WHERE group_id = ?1")?;
        Ok(query.query_row([group.as_bytes()], |row| row.get(0)).optional()?)
    }

    /// Sets a group's local name, or clears it if `name` is `None`.
    pub fn name_group(&mut self, group: &GroupId, name: Option<&str>) -> Result<(), StoreError> {
        self.transaction(|tx| {
            match name {
                Some(name) => tx.execute(
                    "INSERT INTO group_names (group_id, name) VALUES (?1, ?2)
                     ON CONFLICT (group_id) DO UPDATE SET name = excluded.name",
                    params![group.as_bytes(), name],
                )?,
                None => tx.execute("DELETE FROM group_names WHERE group_id = ?1", [group.as_bytes()])?,
            };
            Ok(())
        })
    }
}
