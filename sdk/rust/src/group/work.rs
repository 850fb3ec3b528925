//! A group that has one state at a time, as an operation sees it.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
};

use group_log::GroupId;
use openmls::prelude::MlsGroup;
use openmls_rust_crypto::RustCrypto;
use openmls_traits::OpenMlsProvider;
use rusqlite::Connection;

use crate::{
    error::Error,
    provider::Provider,
    store::{GroupRecord, GroupUpdate, Status, StoreError, StoredGroup, groups},
    work::{Base, Saved, lost, mls_group_id},
};

/// One group, loaded: what an operation may look at and change.
pub(crate) struct GroupWork {
    pub(super) base: Base,
    pub(crate) provider: Provider,
    /// OpenMLS' view of the state that is held; absent if none is.
    pub(crate) mls: Option<MlsGroup>,
    old: Option<StoredGroup>,
}

impl Deref for GroupWork {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.base
    }
}

impl DerefMut for GroupWork {
    fn deref_mut(&mut self) -> &mut Base {
        &mut self.base
    }
}

impl GroupWork {
    /// Takes up a group from the store.
    pub(crate) fn load(
        db: &Connection,
        crypto: &Arc<RustCrypto>,
        group: &GroupId,
    ) -> Result<Option<Self>, Error> {
        let Some(stored) = groups::load(db, group)? else { return Ok(None) };
        let provider = Provider::new(Arc::clone(crypto), stored.values.clone());
        let mls = if stored.values.is_empty() {
            None
        } else {
            MlsGroup::load(provider.storage(), &mls_group_id(group))
                .map_err(|e| StoreError::damaged("state of a group", e))?
        };
        if mls.is_none() && stored.record.held_state().is_some() {
            return Err(lost());
        }
        let base = Base::new(group.clone(), stored.record.clone(), stored.outbox.clone());
        Ok(Some(GroupWork { base, provider, mls, old: Some(stored) }))
    }

    /// Begins with a new state of a group. `old` is what the store holds of the group; it is replaced, except for what waits to be
    /// sent.
    pub(crate) fn begin(
        group: GroupId,
        mut record: GroupRecord,
        provider: Provider,
        mls: MlsGroup,
        old: Option<GroupWork>,
    ) -> Self {
        if let Some(old) = &old {
            record.number_after(&old.record);
        }
        let base = Base::begin(group, record, old.as_deref());
        GroupWork { base, provider, mls: Some(mls), old: old.and_then(|work| work.old) }
    }

    /// Writes what has changed.
    pub(crate) fn save(mut self, db: &Connection) -> Result<Saved, Error> {
        self.record.proposals_pending = self.mls.as_ref().is_some_and(MlsGroup::has_pending_proposals);
        let values = self.provider.values();
        let update = GroupUpdate {
            old: self.old.as_ref(),
            record: &self.record,
            values: &values,
            outbox: &self.outbox,
            messages: &self.messages,
        };
        let changed = !update.is_empty();
        if changed {
            groups::write(db, &self.group, &update)?;
        }
        Ok((self.base.into_events(db)?, changed))
    }

    /// The group of an active member; a typed error for everybody else.
    pub(crate) fn active(&self) -> Result<&MlsGroup, Error> {
        self.check_active()?;
        self.mls.as_ref().ok_or_else(lost)
    }

    /// The commit that was built is not to be.
    pub(crate) fn drop_pending_commit(&mut self) -> Result<(), Error> {
        let Some(mls) = &mut self.mls else { return Ok(()) };
        mls.clear_pending_commit(self.provider.storage()).map_err(|e| Error::mls("dropping a commit", e))
    }

    pub(crate) fn use_public_handshakes(&mut self) -> Result<(), Error> {
        let config = super::join_config(self.record.policy(), false);
        let mls = self.mls.as_mut().ok_or_else(lost)?;
        mls.set_configuration(self.provider.storage(), &config)
            .map_err(|e| Error::mls("configuring a group", e))
    }

    /// Membership is over: the secrets go.
    pub(crate) fn forget_state(&mut self, status: Status) {
        self.end(status);
        self.mls = None;
        self.provider.clear();
    }
}
