//! Changes of the state that are not written yet, over the rows that are. Commands of one batch see one another's changes.

use std::{
    cell::{OnceCell, RefCell},
    collections::{BTreeMap, BTreeSet},
};

use bytes::Bytes;
use foldhash::{HashMap, HashMapExt};
use group_log::{Head, account::digest};

use super::{
    changes::{Change, Changes},
    heads,
    keys::RowKey,
    rows::decode_number,
    shard::{Advanced, Known, Rows, ShardState},
};
use crate::storage::{error::StorageError, wire::DecodeError};

/// What most entries change: a record with its key, and a part of a head.
const ENTRY_BYTES: usize = 192;

/// One batch of changes of a shard's state.
pub(crate) struct Batch<'a> {
    pub(crate) state: &'a ShardState,
    pub(crate) rows: Rows<'a>,
    changes: Changes,
    /// The keys of `changes`, as far as they were there when a range was last asked for.
    ordered: RefCell<BTreeSet<Vec<u8>>>,
    groups: HashMap<Bytes, Known>,
    /// Groups that this batch deletes: what is cached of them no longer holds.
    pub(super) deleted: BTreeSet<Bytes>,
    /// Read once.
    rules: OnceCell<u32>,
    inboxes: BTreeMap<Bytes, u64>,
    /// What else the observer is told.
    news: Vec<Advanced>,
    /// Welcomes dropped because an inbox was full.
    pub(crate) dropped: u64,
    /// The log index of the last submission that became an entry of its group.
    pub(super) appended: Option<u64>,
}

impl<'a> Batch<'a> {
    pub(crate) fn new(state: &'a ShardState) -> Result<Self, StorageError> {
        let rows = state.rows()?;
        let (changes, ordered, groups, deleted, inboxes) = Default::default();
        Ok(Batch {
            state,
            rows,
            changes,
            ordered,
            groups,
            deleted,
            rules: OnceCell::new(),
            inboxes,
            news: Vec::new(),
            dropped: 0,
            appended: None,
        })
    }

    /// An empty batch with room for what so many entries change.
    pub(crate) fn for_entries(state: &'a ShardState, entries: usize) -> Result<Self, StorageError> {
        let changes = Changes::with_capacity(entries + entries / 4 + 1, ENTRY_BYTES);
        Ok(Batch { changes, groups: HashMap::with_capacity(entries), ..Batch::new(state)? })
    }

    /// The value of a row.
    pub(crate) fn get(&self, key: &RowKey<'_>) -> Result<Option<Bytes>, StorageError> {
        let key = key.encode();
        match self.changes.get(&key) {
            Some((_, value)) => Ok(value.map(Bytes::copy_from_slice)),
            None => self.rows.get(&key),
        }
    }

    /// The value of a row, decoded.
    pub(crate) fn get_as<T>(
        &self,
        key: &RowKey<'_>,
        what: &str,
        decode: impl Fn(Bytes) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, StorageError> {
        let row = self.get(key)?;
        row.map(|row| decode(row).map_err(|error| self.rows.bad_row(what, error))).transpose()
    }

    /// The value of a row that is a number.
    pub(crate) fn get_number(&self, key: &RowKey<'_>, what: &str) -> Result<Option<u64>, StorageError> {
        self.get_as(key, what, decode_number)
    }

    /// The rules that hold (`concordat.ordering.v1.UseRules`).
    pub(crate) fn rules(&self) -> Result<u32, StorageError> {
        if let Some(rules) = self.rules.get() {
            return Ok(*rules);
        }
        let rules = self.get_number(&RowKey::Rules, "the rules")?.unwrap_or_default();
        Ok(*self.rules.get_or_init(|| u32::try_from(rules).unwrap_or(u32::MAX)))
    }

    /// Other rules hold from here on.
    pub(crate) fn set_rules(&mut self, rules: u32) {
        self.put_number(&RowKey::Rules, rules.into());
        self.rules = rules.into();
    }

    pub(crate) fn put(&mut self, key: &RowKey<'_>, value: impl AsRef<[u8]>) {
        self.put_with(key, |out| out.extend_from_slice(value.as_ref()));
    }

    /// Puts a row whose value is what `value` appends to a buffer.
    pub(crate) fn put_with(&mut self, key: &RowKey<'_>, value: impl FnOnce(&mut Vec<u8>)) {
        self.changes.put(|out| key.put(out), value);
    }

    pub(crate) fn put_number(&mut self, key: &RowKey<'_>, number: u64) {
        self.put(key, number.to_be_bytes());
    }

    pub(crate) fn delete(&mut self, key: &RowKey<'_>) {
        self.changes.delete(|out| key.put(out));
    }

    /// Puts the row with these bytes as its key.
    pub(crate) fn put_key(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.changes.put(|out| out.extend(key), |out| out.extend(value));
    }

    /// Deletes the row with these bytes as its key.
    pub(crate) fn delete_key(&mut self, key: Vec<u8>) {
        self.changes.delete(|out| out.extend(key));
    }

    /// Changes of the rows from `start` to before `end`, in order.
    fn changed(&self, start: &[u8], end: &[u8]) -> Vec<Change<'_>> {
        let mut ordered = self.ordered.borrow_mut();
        let known = ordered.len();
        ordered.extend(self.changes.keys_after(known).map(<[u8]>::to_vec));
        ordered.range(start.to_vec()..end.to_vec()).filter_map(|key| self.changes.get(key)).collect()
    }

    /// Keys from `start` to `last`, in order, at most `max` of them.
    pub(crate) fn keys(
        &self,
        start: &RowKey<'_>,
        last: &RowKey<'_>,
        max: usize,
    ) -> Result<Vec<Vec<u8>>, StorageError> {
        let (start, mut end) = (start.encode(), last.encode());
        end.push(0);
        self.keys_between(&start, end, max)
    }

    /// Keys from `start` to before `end`, in order, at most `max` of them.
    pub(crate) fn keys_between(
        &self,
        start: &[u8],
        end: Vec<u8>,
        max: usize,
    ) -> Result<Vec<Vec<u8>>, StorageError> {
        let mut changed = self.changed(start, &end).into_iter().peekable();
        let present = |(key, value): Change<'_>| value.map(|_| key.to_vec());
        let mut keys = Vec::new();
        self.rows.scan(start, end, usize::MAX, |key, _| {
            while let Some(before) = changed.next_if(|(changed, _)| *changed < key) {
                keys.extend(present(before));
            }
            if changed.peek().is_none_or(|(changed, _)| *changed != key) {
                keys.push(key.to_vec());
            }
            Ok(keys.len() < max)
        })?;
        keys.extend(changed.filter_map(present));
        keys.truncate(max);
        Ok(keys)
    }

    /// Rows from `start` to `last`, in order. All of them: for what is bounded.
    pub(crate) fn range(
        &self,
        start: &RowKey<'_>,
        last: &RowKey<'_>,
    ) -> Result<BTreeMap<Vec<u8>, Bytes>, StorageError> {
        let (start, mut end) = (start.encode(), last.encode());
        end.push(0);
        let mut found = BTreeMap::new();
        self.rows.scan(&start, end.clone(), usize::MAX, |key, value| {
            found.insert(key.to_vec(), Bytes::copy_from_slice(value));
            Ok(true)
        })?;
        for (key, value) in self.changed(&start, &end) {
            match value {
                Some(value) => found.insert(key.to_vec(), Bytes::copy_from_slice(value)),
                None => found.remove(key),
            };
        }
        Ok(found)
    }

    pub(crate) fn head(&self, group: &[u8]) -> Result<Option<Head>, StorageError> {
        if self.deleted.contains(group) {
            return Ok(None);
        }
        let changed = self.groups.get(group).map(|known| known.head);
        if let Some(head) = changed.or_else(|| self.state.cached_head(group)) {
            return Ok(Some(head));
        }
        heads::head(&self.rows, group)
    }

    /// All that is remembered of a group that changed lately.
    pub(crate) fn known(&self, group: &[u8]) -> Option<Known> {
        if self.deleted.contains(group) {
            return None;
        }
        self.groups.get(group).cloned().or_else(|| self.state.known(group))
    }

    /// The group has no head from now on.
    pub(crate) fn delete_head(&mut self, group: &Bytes) {
        self.delete(&RowKey::Head { group });
        self.groups.remove(group);
        self.deleted.insert(group.clone());
    }

    /// What is remembered of a group from now on.
    pub(crate) fn remember(&mut self, group: &Bytes, known: Known) {
        self.groups.insert(group.clone(), known);
    }

    /// A Welcome has come into a client's inbox.
    pub(crate) fn inbox_advanced(&mut self, client: Bytes, position: u64) {
        self.inboxes.insert(client, position);
    }

    /// An account's restriction, or the catalogue, has changed.
    pub(crate) fn restricted(&mut self) {
        self.news.push(Advanced::Restrictions);
    }

    /// Something of a person's has changed with the log entry `index`. `None` if its account is erased.
    pub(crate) fn account_changed(&mut self, person: &[u8], index: Option<u64>) {
        let key = RowKey::AccountVersion { person: &digest(person) };
        match index {
            Some(index) => self.put_number(&key, index),
            None => self.delete(&key),
        }
        self.news.push(Advanced::Account { person: Bytes::copy_from_slice(person) });
    }

    /// A client that came into a group is gone.
    pub(crate) fn member_gone(&mut self, group_id: Bytes, departure: u64) {
        self.news.push(Advanced::MemberGone { group_id, departure });
    }

    /// No row refers to this log entry.
    pub(crate) fn unreferenced(&mut self, index: u64) {
        self.put(&RowKey::Unreferenced { index }, Bytes::new());
    }

    /// From the command at `command` on, no row refers to this log entry any more.
    pub(crate) fn dropped_after(&mut self, index: u64, command: u64) {
        self.put_number(&RowKey::Dropped { index }, command);
    }

    /// Everything for one write, and what has moved on.
    pub(crate) fn finish(self) -> (Changes, HashMap<Bytes, Known>, Vec<Advanced>) {
        let mut advanced = Vec::with_capacity(self.groups.len() + self.inboxes.len());
        for (group, known) in &self.groups {
            advanced.push(Advanced::Group { group_id: group.clone(), seq: known.head.seq });
        }
        advanced.extend(self.deleted.into_iter().map(|group_id| Advanced::Group { group_id, seq: 0 }));
        let inboxes = self.inboxes.into_iter();
        advanced.extend(inboxes.map(|(client_id, position)| Advanced::Inbox { client_id, position }));
        advanced.extend(self.news);
        (self.changes, self.groups, advanced)
    }
}
