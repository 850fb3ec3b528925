//! A DeMLS group in one state: an OpenMLS `MlsGroup` that runs on the DeMLS key schedule.

mod commit;
mod join;
#[cfg(test)]
mod tests;

use openmls::prelude::{
    Credential, CredentialWithKey, Extension, GroupId, KeyPackage, LeafNodeIndex, LeafNodeParameters, Member,
    MlsGroup, MlsGroupCreateConfig, MlsGroupJoinConfig, MlsMessageOut, PastEpochDeletionPolicy,
    QueuedProposal, Sender, UnknownExtension, group_info::VerifiableGroupInfo,
};
use openmls_traits::signatures::Signer;

pub use self::{
    commit::{Merged, OwnCommit, Processed, StagedDemlsCommit},
    join::ExternalJoin,
};
use super::{
    crypto::{Backend, Outcome, Role},
    epoch_keys::EpochKeys,
    error::DemlsError,
    key_schedule::DemlsEpoch,
    kv::KvStorage,
    limits::EPOCH_EXTENSION,
    message::DemlsMessage,
    provider::DemlsProvider,
    state::EpochState,
};

/// A group in one state. It lives in memory; use [`super::BranchStates`] to persist it.
pub struct DemlsGroup {
    mls: MlsGroup,
    state: EpochState,
    /// The values from before a commit was staged, until it is merged or something else is done.
    before_staging: Option<KvStorage>,
    /// Counts stagings, so that a merge knows whether its commit was the last one staged.
    stagings: u64,
    welcomes_lack_tree: bool,
    welcomed_by: Option<Credential>,
}

impl DemlsGroup {
    /// Creates a group with the caller as its only member.
    pub fn create<B: Backend>(
        backend: &B,
        signer: &impl Signer,
        config: &MlsGroupCreateConfig,
        group_id: GroupId,
        credential: CredentialWithKey,
    ) -> Result<Self, DemlsError> {
        let values = KvStorage::default();
        let provider = DemlsProvider::new(backend, Role::Author, None, &values);
        let created = MlsGroup::new_with_group_id(&provider, signer, config, group_id, credential);
        let mut outcome = provider.into_outcome();
        let mls = checked("the group cannot be created", created, &mut outcome)?;
        Self::start(backend, mls, values, outcome)
    }

    /// Opens a stored state.
    pub fn open(state: EpochState) -> Result<Self, DemlsError> {
        let mls = MlsGroup::load(&state.values, &state.group_id)?.ok_or(DemlsError::KeysMismatch)?;
        let belongs =
            state.keys.as_ref().is_none_or(|keys| keys.authenticator == mls.epoch_authenticator().as_slice());
        if !belongs {
            return Err(DemlsError::KeysMismatch);
        }
        Ok(DemlsGroup {
            mls,
            state,
            before_staging: None,
            stagings: 0,
            welcomes_lack_tree: false,
            welcomed_by: None,
        })
    }

    /// The first state of a member: one epoch came into being, and old message secrets are left to the states they belong to.
    fn start<B: Backend>(
        backend: &B,
        mut mls: MlsGroup,
        values: KvStorage,
        mut outcome: Outcome,
    ) -> Result<Self, DemlsError> {
        let keys = take_epoch(&mut outcome, mls.epoch_authenticator().as_slice())?;
        let provider = DemlsProvider::new(backend, Role::Receiver, None, &values);
        let policy = PastEpochDeletionPolicy::MaxEpochs(0);
        checked(
            "the retention of past epochs cannot be set",
            mls.set_past_epoch_deletion_policy(&provider, policy),
            &mut Outcome::default(),
        )?;
        let state = EpochState { group_id: mls.group_id().clone(), values, keys: Some(keys) };
        Ok(DemlsGroup {
            mls,
            state,
            before_staging: None,
            stagings: 0,
            welcomes_lack_tree: false,
            welcomed_by: None,
        })
    }

    /// Returns the underlying OpenMLS group for inspection.
    pub fn mls(&self) -> &MlsGroup {
        &self.mls
    }

    /// Returns the members in this state.
    pub fn members(&self) -> impl Iterator<Item = Member> + '_ {
        self.mls.members()
    }

    /// Returns the state's `dmls_epoch`, its identifier on the wire. Fails if this member was removed.
    pub fn epoch(&self) -> Result<&DemlsEpoch, DemlsError> {
        self.state.epoch()
    }

    /// Returns `true` if this member is still in the group in this state.
    pub fn is_active(&self) -> bool {
        self.mls.is_active()
    }

    /// Returns the state to persist. It does not reflect a commit that was staged but not merged.
    pub fn state(&mut self) -> Result<&EpochState, DemlsError> {
        self.ready()?;
        Ok(&self.state)
    }

    /// Returns the state mutably, so that [`EpochState::settle`] can be called for own commits.
    pub fn state_mut(&mut self) -> Result<&mut EpochState, DemlsError> {
        self.ready()?;
        Ok(&mut self.state)
    }

    /// Consumes the group and returns the state to persist.
    pub fn into_state(mut self) -> Result<EpochState, DemlsError> {
        self.ready()?;
        Ok(self.state)
    }

    /// Changes the configuration, such as the wire format, for this state and its successors. The
    /// configuration must not keep past epochs, because their keys belong to their own states.
    pub fn set_configuration(&mut self, config: &MlsGroupJoinConfig) -> Result<(), DemlsError> {
        self.ready()?;
        Ok(self.mls.set_configuration(&self.state.values, config)?)
    }

    /// Omits the ratchet tree from the Welcome and GroupInfo of commits created from this instance. New
    /// members must pass the tree to [`DemlsGroup::join`].
    pub fn leave_tree_out_of_welcomes(&mut self) {
        self.welcomes_lack_tree = true;
    }

    /// Sets the `authenticated_data` of the next message or commit created from this instance.
    pub fn set_authenticated_data(&mut self, data: Vec<u8>) -> Result<(), DemlsError> {
        self.ready()?;
        self.mls.set_aad(data);
        Ok(())
    }

    /// Returns the credential of the Welcome's signer, if this instance came from [`DemlsGroup::join`].
    pub fn welcomed_by(&self) -> Option<&Credential> {
        self.welcomed_by.as_ref()
    }

    /// Encrypts an application message in this state and returns it as a DMLSMessage.
    pub fn send<B: Backend>(
        &mut self,
        backend: &B,
        signer: &impl Signer,
        content: &[u8],
    ) -> Result<Vec<u8>, DemlsError> {
        self.outgoing(backend, "the message cannot be sent", |mls, provider| {
            mls.create_message(provider, signer, content)
        })
    }

    /// Proposes adding the owner of a KeyPackage. The proposal is also queued locally.
    pub fn propose_add<B: Backend>(
        &mut self,
        backend: &B,
        signer: &impl Signer,
        key_package: &KeyPackage,
    ) -> Result<Vec<u8>, DemlsError> {
        self.outgoing(backend, "the add cannot be proposed", |mls, provider| {
            mls.propose_add_member(provider, signer, key_package).map(|(message, _)| message)
        })
    }

    /// Proposes removing a member. The proposal is also queued locally.
    pub fn propose_remove<B: Backend>(
        &mut self,
        backend: &B,
        signer: &impl Signer,
        member: LeafNodeIndex,
    ) -> Result<Vec<u8>, DemlsError> {
        self.outgoing(backend, "the removal cannot be proposed", |mls, provider| {
            mls.propose_remove_member(provider, signer, member).map(|(message, _)| message)
        })
    }

    /// Proposes this member's own removal, for another member to commit. An earlier own proposal would
    /// conflict with it and is dropped.
    pub fn propose_leave<B: Backend>(
        &mut self,
        backend: &B,
        signer: &impl Signer,
    ) -> Result<Vec<u8>, DemlsError> {
        self.ready()?;
        let own = Sender::Member(self.mls.own_leaf_index());
        self.drop_proposals(|queued| *queued.sender() == own)?;
        self.outgoing(backend, "leaving cannot be proposed", |mls, provider| {
            mls.leave_group(provider, signer)
        })
    }

    /// Proposes an update of this member's leaf, which another member may commit. The proposal is also queued
    /// locally.
    pub fn propose_update<B: Backend, S: Signer>(
        &mut self,
        backend: &B,
        signer: &S,
        leaf: LeafNodeParameters,
    ) -> Result<Vec<u8>, DemlsError> {
        self.outgoing(backend, "the update cannot be proposed", |mls, provider| {
            mls.propose_self_update(provider, signer, leaf).map(|(message, _)| message)
        })
    }

    /// Queues a received proposal that the application has approved.
    pub fn accept_proposal(&mut self, proposal: QueuedProposal) -> Result<(), DemlsError> {
        self.ready()?;
        Ok(self.mls.store_pending_proposal(&self.state.values, proposal)?)
    }

    fn drop_proposals(&mut self, which: impl Fn(&QueuedProposal) -> bool) -> Result<(), DemlsError> {
        let dropped: Vec<_> = self
            .mls
            .pending_proposals()
            .filter(|queued| which(queued))
            .map(|queued| queued.proposal_reference_ref().clone())
            .collect();
        for reference in dropped {
            let removed = self.mls.remove_pending_proposal(&self.state.values, &reference);
            checked("the proposal cannot be dropped", removed, &mut Outcome::default())?;
        }
        Ok(())
    }

    /// Returns this state's GroupInfo for external commits. It identifies the state (see [`epoch_in`]). Fails
    /// with [`DemlsError::NoExternalCommits`] once the state is retained only.
    pub fn group_info<B: Backend>(
        &mut self,
        backend: &B,
        signer: &impl Signer,
        with_tree: bool,
    ) -> Result<MlsMessageOut, DemlsError> {
        self.ready()?;
        let provider = self.provider(backend, Role::Author)?;
        let named = Extension::Unknown(EPOCH_EXTENSION, UnknownExtension(self.epoch()?.as_slice().to_vec()));
        let crypto = provider_crypto(&provider);
        let exported =
            self.mls.export_group_info_with_additional_extensions(crypto, signer, with_tree, [named]);
        checked("the GroupInfo cannot be exported", exported, &mut provider.into_outcome())
    }

    /// Exports a secret (RFC 9420 section 8.5). The export bypasses the crypto decorator, so the application
    /// may use any label.
    pub fn export_secret<B: Backend>(
        &self,
        backend: &B,
        label: &str,
        context: &[u8],
        length: usize,
    ) -> Result<Vec<u8>, DemlsError> {
        let exported = self.mls.export_secret(backend, label, context, length);
        checked("the secret cannot be exported", exported, &mut Outcome::default())
    }

    /// Undoes a staging that was not followed by its merge.
    fn ready(&mut self) -> Result<(), DemlsError> {
        if let Some(before) = self.before_staging.take() {
            self.restore(before)?;
        }
        Ok(())
    }

    fn restore(&mut self, values: KvStorage) -> Result<(), DemlsError> {
        self.mls = MlsGroup::load(&values, &self.state.group_id)?.ok_or(DemlsError::KeysMismatch)?;
        self.state.values = values;
        Ok(())
    }

    fn provider<'a, B: Backend>(
        &'a self,
        backend: &'a B,
        role: Role,
    ) -> Result<DemlsProvider<'a, B>, DemlsError> {
        Ok(DemlsProvider::new(backend, role, Some(self.state.keys()?), &self.state.values))
    }

    fn outgoing<B: Backend, E: std::error::Error + Send + Sync + 'static>(
        &mut self,
        backend: &B,
        operation: &'static str,
        create: impl FnOnce(&mut MlsGroup, &DemlsProvider<'_, B>) -> Result<MlsMessageOut, E>,
    ) -> Result<Vec<u8>, DemlsError> {
        self.ready()?;
        let keys = self.state.keys.as_ref().ok_or(DemlsError::Removed)?;
        let provider = DemlsProvider::new(backend, Role::Author, Some(keys), &self.state.values);
        let created = create(&mut self.mls, &provider);
        let message = checked(operation, created, &mut provider.into_outcome())?;
        DemlsMessage::encode(&message, &keys.epoch)
    }
}

/// Returns the `dmls_epoch` in a GroupInfo created by [`DemlsGroup::group_info`].
pub fn epoch_in(group_info: &VerifiableGroupInfo) -> Option<DemlsEpoch> {
    let found = group_info.extensions().iter().find_map(|extension| match extension {
        Extension::Unknown(EPOCH_EXTENSION, UnknownExtension(bytes)) => Some(bytes),
        _ => None,
    });
    DemlsEpoch::from_slice(found?).ok()
}

fn provider_crypto<'p, 'a, B: Backend>(
    provider: &'p DemlsProvider<'a, B>,
) -> &'p super::crypto::DemlsCrypto<'a, B> {
    openmls_traits::OpenMlsProvider::crypto(provider)
}

/// The result of OpenMLS, or the real reason of its failure.
fn checked<T, E: std::error::Error + Send + Sync + 'static>(
    operation: &'static str,
    result: Result<T, E>,
    outcome: &mut Outcome,
) -> Result<T, DemlsError> {
    result.map_err(|error| match outcome.error.take() {
        Some(reason) => reason,
        None => DemlsError::mls(operation)(error.into()),
    })
}

/// The keys of the epoch that OpenMLS names by its authenticator.
fn take_epoch(outcome: &mut Outcome, authenticator: &[u8]) -> Result<EpochKeys, DemlsError> {
    let index = outcome
        .epochs
        .iter()
        .position(|epoch| epoch.authenticator == authenticator)
        .ok_or(DemlsError::KeysMismatch)?;
    Ok(outcome.epochs.swap_remove(index))
}

// The former spelling, which programs may still use.
#[doc(hidden)]
pub use self::{DemlsGroup as DmlsGroup, StagedDemlsCommit as StagedDmlsCommit};
