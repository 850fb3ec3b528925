//! DiMLS groups in the state file of an open client: [`Session`](crate::groups::dimls::Session) takes a [`Client`] as its records.

use group_log::dimls::DgroupId;

use super::{Client, Scope};
use crate::{
    error::Error,
    groups::{
        common::identity::Identity,
        dimls::records::{Change, FORGOTTEN, KeyValue, Part, Records, RecordsError, TimelineMessage},
    },
    model::AnyGroupId,
};

impl Client {
    /// Returns this client's identity, for use in a separate DiMLS session.
    pub fn identity(&self) -> Result<Identity, Error> {
        self.with_store(|store| Identity::load(store))?.ok_or(Error::NoIdentity)
    }

    /// Deletes a DiMLS group and its messages locally. The group must have no open session. Other members are
    /// not notified.
    pub fn forget_dgroup(&self, dgroup: &DgroupId) -> Result<(), Error> {
        self.with_store(|store| store.forget_dgroup(dgroup).inspect(|()| store.checkpoint_or_warn()))?;
        self.announce(AnyGroupId::Dimls(*dgroup), Scope::State);
        Ok(())
    }

    /// Returns whether this client has deleted a DiMLS group locally.
    pub fn has_forgotten(&self, dgroup: &DgroupId) -> Result<bool, RecordsError> {
        Ok(!self.read(dgroup, FORGOTTEN, None, 1)?.is_empty())
    }
}

impl Records for Client {
    fn read(
        &self,
        dgroup: &DgroupId,
        part: Part,
        after: Option<&[u8]>,
        most: usize,
    ) -> Result<Vec<KeyValue>, RecordsError> {
        self.with_store(|store| store.read(dgroup, part, after, most))
    }

    fn apply(&mut self, dgroup: &DgroupId, changes: &[Change]) -> Result<(), RecordsError> {
        self.with_store(|store| store.apply(dgroup, changes))
    }

    fn apply_with_messages(
        &mut self,
        dgroup: &DgroupId,
        changes: &[Change],
        messages: &[TimelineMessage],
    ) -> Result<(), RecordsError> {
        if messages.is_empty() {
            return self.apply(dgroup, changes);
        }
        self.with_store(|store| {
            store.apply_with_messages(dgroup, changes, messages).inspect(|()| self.note_next_expiry(store))
        })?;
        self.announce(AnyGroupId::Dimls(*dgroup), Scope::Timeline);
        Ok(())
    }

    fn apply_deferred(&mut self, dgroup: &DgroupId, changes: &[Change]) -> Result<(), RecordsError> {
        self.with_store(|store| store.apply_deferred(dgroup, changes))
    }

    fn dgroups(&self) -> Result<Vec<DgroupId>, RecordsError> {
        self.with_store(|store| store.dgroups())
    }
}
