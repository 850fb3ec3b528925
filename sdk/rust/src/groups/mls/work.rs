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

use super::message_provider::MessageProvider;
use crate::{
    error::Error,
    groups::common::{
        join_config,
        provider::Provider,
        work::{Base, Saved, lost, mls_group_id},
    },
    model::StoreError,
    store::{GroupRecord, GroupUpdate, Status, StoredGroup, epoch_secrets::EpochSecrets, groups},
};

/// One group, loaded: what an operation may look at and change.
pub(crate) struct GroupWork {
    pub(super) base: Base,
    pub(crate) provider: Provider,
    /// OpenMLS' view of the state that is held; absent if none is.
    pub(crate) mls: Option<MlsGroup>,
    /// The secrets of the current epoch, if they have changed and the provider has no newer ones.
    secrets: Option<EpochSecrets>,
    /// Another message of this epoch follows in this transaction. Serializing the secrets costs more than decrypting, so it is left to that one.
    pub(crate) defers_secrets: bool,
    /// `mls` has used keys that `secrets` still contains. Such a group cannot be saved.
    has_stale_secrets: bool,
    old: Option<StoredGroup>,
}

/// What is kept in memory of such a group between operations.
pub(crate) struct OpenState {
    stored: StoredGroup,
    provider: Provider,
    pub(crate) mls: MlsGroup,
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
        let whole = Provider::new(Arc::clone(crypto), stored.secrets.join(&stored.values));
        let mls = if stored.values.is_empty() {
            None
        } else {
            MlsGroup::load(whole.storage(), &mls_group_id(group))
                .map_err(|e| StoreError::damaged("state of a group", e))?
        };
        if mls.is_none() && stored.record.held_state().is_some() {
            return Err(lost());
        }
        let provider = whole.replace(stored.values.clone());
        provider.take_touched();
        Ok(Some(Self::of(group, stored, provider, mls)))
    }

    /// Goes on where the last operation ended, with the record as it is stored now.
    pub(crate) fn resume(group: &GroupId, record: GroupRecord, open: OpenState) -> Self {
        let OpenState { mut stored, provider, mls } = open;
        stored.record = record;
        Self::of(group, stored, provider, Some(mls))
    }

    fn of(group: &GroupId, stored: StoredGroup, provider: Provider, mls: Option<MlsGroup>) -> Self {
        let base = Base::new(group.clone(), stored.record.clone(), stored.outbox.clone());
        GroupWork {
            base,
            provider,
            mls,
            secrets: None,
            defers_secrets: false,
            has_stale_secrets: false,
            old: Some(stored),
        }
    }

    /// Begins with a new state of a group. `old` is what the store holds of the group; it is replaced, except for what waits to be
    /// sent.
    pub(crate) fn begin(
        group: GroupId,
        record: GroupRecord,
        provider: Provider,
        mls: MlsGroup,
        old: Option<GroupWork>,
    ) -> Self {
        let base = Base::begin(group, record, old.as_deref());
        GroupWork {
            base,
            provider,
            mls: Some(mls),
            secrets: None,
            defers_secrets: false,
            has_stale_secrets: false,
            old: old.and_then(|work| work.old),
        }
    }

    /// Writes what has changed. Also returns what the next operation can go on with.
    pub(crate) fn save(mut self, db: &Connection) -> Result<(Saved, Option<OpenState>), Error> {
        if self.has_stale_secrets {
            return Err(Error::Protocol("the last message of a batch cannot be decrypted".into()));
        }
        self.record.proposals_pending = self.mls.as_ref().is_some_and(MlsGroup::has_pending_proposals);
        let GroupWork { base, provider, mls, mut secrets, old, .. } = self;
        let values = provider.take_touched().then(|| {
            secrets = provider.take_epoch_secrets().or(secrets.take());
            provider.take_touched();
            provider.values()
        });
        let Base { record, outbox, messages, .. } = &base;
        let update = GroupUpdate { old, record, values, secrets, outbox, messages };
        let changed = !update.is_empty();
        let stored = if changed { Some(groups::write(db, &base.group, update)?) } else { update.old };
        // A commit that could not be merged may have left half of itself in memory.
        let open = mls.zip(stored).filter(|_| record.status == Status::Active);
        let open = open.map(|(mls, stored)| OpenState { stored, provider, mls });
        Ok((base.into_saved(db, changed)?, open))
    }

    /// Encrypts or decrypts an application message of the current epoch. Nothing if no state is held.
    pub(super) fn with_message<T>(
        &mut self,
        work: impl FnOnce(&mut MlsGroup, &MessageProvider<'_>) -> T,
    ) -> Option<T> {
        self.secrets = self.provider.take_epoch_secrets().or(self.secrets.take());
        let before = self.secrets.as_ref().or(self.old.as_ref().map(|old| &old.secrets))?;
        let provider = MessageProvider::new(&self.provider.crypto().0, before, self.defers_secrets);
        let result = work(self.mls.as_mut()?, &provider);
        let written = provider.into_written();
        self.has_stale_secrets = written.is_none() && (self.has_stale_secrets || self.defers_secrets);
        self.secrets = written.or(self.secrets.take());
        Some(result)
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
        let config = join_config(self.record.policy(), false);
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
