//! Creating commits, and staging and merging the commits of other members.

use openmls::prelude::{
    CommitBuilder, CreateCommitError, Credential, Initial, MlsGroup, MlsMessageOut, ProcessMessageError,
    ProcessedMessageContent, Proposal, QueuedProposal, Sender, StageCommitError, StagedCommit,
    group_info::GroupInfo,
};
use openmls_traits::{OpenMlsProvider as _, signatures::Signer};

use super::{DemlsGroup, checked, join::boxed, take_epoch};
use crate::{
    crypto::{Backend, Role},
    epoch_keys::EpochKeys,
    error::DemlsError,
    kv::{Kind, KvStorage},
    message::DemlsMessage,
    pprf::Copath,
    provider::DemlsProvider,
    public_keys::has_valid_keys,
    secret::Secret,
    state::EpochState,
};

/// A commit created by this member. It has no effect yet: store `next` as pending alongside its parent state,
/// and call [`EpochState::settle`] once the commit is accepted. A member cannot process its own commit, so
/// `next` is the only way to reach the new state.
pub struct OwnCommit {
    /// The commit, as a DMLSMessage.
    pub message: Vec<u8>,
    /// The Welcome for the added members.
    pub welcome: Option<MlsMessageOut>,
    /// The GroupInfo of the new state.
    pub group_info: Option<GroupInfo>,
    /// The state after the commit.
    pub next: DemlsGroup,
}

/// The result of processing a received message.
#[allow(clippy::large_enum_variant)]
pub enum Processed {
    /// An application message.
    Application {
        /// The sender.
        sender: Sender,
        /// The sender's credential.
        credential: Credential,
        /// The decrypted content.
        content: Vec<u8>,
        /// The message's authenticated data.
        authenticated_data: Vec<u8>,
    },
    /// A proposal. Check it, then queue it with [`DemlsGroup::accept_proposal`].
    Proposal(Box<QueuedProposal>),
    /// A valid commit. Check it, then merge it.
    Commit(StagedDemlsCommit),
}

/// A valid commit that has not been merged. Dropping it leaves the group unchanged.
pub struct StagedDemlsCommit {
    commit: StagedCommit,
    sender: Sender,
    next_keys: Option<EpochKeys>,
    parent_input: Option<Secret>,
    copath: Option<Copath>,
    staging: u64,
}

impl StagedDemlsCommit {
    /// Returns the changes that the commit would make.
    pub fn commit(&self) -> &StagedCommit {
        &self.commit
    }

    /// Returns the committer.
    pub fn sender(&self) -> &Sender {
        &self.sender
    }
}

/// The two states that result from a merge. They must be stored atomically.
pub struct Merged {
    /// The state in which the commit was created. It is now punctured and retained only.
    pub parent: EpochState,
    /// The state after the commit.
    pub next: DemlsGroup,
}

impl DemlsGroup {
    /// Creates a commit, always with an update path. It includes the queued proposals and anything that
    /// `configure` adds.
    pub fn commit<B: Backend>(
        &mut self,
        backend: &B,
        signer: &impl Signer,
        configure: impl FnOnce(CommitBuilder<'_, Initial>) -> CommitBuilder<'_, Initial>,
    ) -> Result<OwnCommit, DemlsError> {
        self.commit_those(backend, signer, |_| true, configure)
    }

    /// Creates a commit with only those queued proposals for which `takes` returns `true`. Pre-shared keys
    /// are not stored, so proposals that need one are dropped. Queued proposals with an invalid public key are left out, and adding a
    /// KeyPackage with one fails.
    pub fn commit_those<B: Backend>(
        &mut self,
        backend: &B,
        signer: &impl Signer,
        takes: impl FnMut(&QueuedProposal) -> bool,
        configure: impl FnOnce(CommitBuilder<'_, Initial>) -> CommitBuilder<'_, Initial>,
    ) -> Result<OwnCommit, DemlsError> {
        self.try_commit_those(backend, signer, takes, |builder| Ok(configure(builder)))
    }

    /// Like [`commit_those`](Self::commit_those), but `configure` can fail, for example when it proposes
    /// extensions.
    pub fn try_commit_those<B: Backend>(
        &mut self,
        backend: &B,
        signer: &impl Signer,
        takes: impl FnMut(&QueuedProposal) -> bool,
        configure: impl FnOnce(
            CommitBuilder<'_, Initial>,
        ) -> Result<CommitBuilder<'_, Initial>, CreateCommitError>,
    ) -> Result<OwnCommit, DemlsError> {
        self.ready()?;
        let before = self.state.values.clone();
        self.drop_proposals(|queued| matches!(queued.proposal(), Proposal::PreSharedKey(_)))?;
        let made = self.commit_in_place(backend, signer, takes, configure);
        if made.is_err() {
            self.restore(before)?;
        }
        made
    }

    fn commit_in_place<B: Backend>(
        &mut self,
        backend: &B,
        signer: &impl Signer,
        mut takes: impl FnMut(&QueuedProposal) -> bool,
        configure: impl FnOnce(
            CommitBuilder<'_, Initial>,
        ) -> Result<CommitBuilder<'_, Initial>, CreateCommitError>,
    ) -> Result<OwnCommit, DemlsError> {
        let suite = self.mls.ciphersuite();
        let is_valid = |queued: &QueuedProposal| has_valid_keys(suite, queued.proposal());
        // OpenMLS also passes the proposals that `configure` adds through the filter.
        let stored: Vec<_> =
            self.mls.pending_proposals().filter(|queued| !is_valid(queued)).cloned().collect();
        let takes = |queued: &QueuedProposal| !stored.contains(queued) && takes(queued);
        let keys = self.state.keys.as_ref().ok_or(DemlsError::Removed)?;
        let provider = DemlsProvider::new(backend, Role::Author, Some(keys), &self.state.values);
        let built = configure(self.mls.commit_builder())
            .and_then(|builder| builder.force_self_update(true).load_psks(provider.storage()))
            .map_err(boxed)
            .and_then(|builder| {
                let builder =
                    if self.welcomes_lack_tree { builder.use_ratchet_tree_extension(false) } else { builder };
                builder
                    .create_group_info(true)
                    .build(provider.rand(), provider.crypto(), signer, takes)
                    .map_err(boxed)
            })
            .and_then(|builder| builder.stage_commit(&provider).map_err(boxed));
        let mut outcome = provider.into_outcome();
        let bundle = built.map_err(|error| match outcome.error.take() {
            Some(reason) => reason,
            None => DemlsError::mls("the commit cannot be made")(error),
        })?;
        if self.mls.pending_commit().is_some_and(|commit| !commit.queued_proposals().all(is_valid)) {
            let reason = "a KeyPackage has an invalid public key: ask its client for a new one";
            return Err(DemlsError::mls("the commit cannot be made")(reason.into()));
        }
        // Without an evaluation this would be a commit that nobody else can process.
        let parent_input = outcome.parent_input.take().ok_or(DemlsError::KeysMismatch)?;
        let pending = self.mls.pending_commit().and_then(StagedCommit::epoch_authenticator);
        let authenticator = pending.ok_or(DemlsError::KeysMismatch)?.as_slice().to_vec();
        let mut next_keys = take_epoch(&mut outcome, &authenticator)?;
        next_keys.parent_input = Some(parent_input);

        let message = DemlsMessage::encode(bundle.commit(), &keys.epoch)?;
        let welcome = bundle.to_welcome_msg();
        let group_info = bundle.into_group_info();
        let next = self.merged_copy(backend, next_keys)?;
        // The pending commit holds secrets of the next epoch, which have no business in this one. What stays is that the
        // handshake ratchet has moved on: its key must not be used twice.
        self.mls.clear_pending_commit(&self.state.values)?;
        Ok(OwnCommit { message, welcome, group_info, next })
    }

    /// The state that the pending commit leads to, as a state of its own.
    fn merged_copy<B: Backend>(&self, backend: &B, next_keys: EpochKeys) -> Result<DemlsGroup, DemlsError> {
        let values = self.state.values.clone();
        let mut mls = MlsGroup::load(&values, &self.state.group_id)?.ok_or(DemlsError::KeysMismatch)?;
        let provider = DemlsProvider::new(backend, Role::Author, None, &values);
        let merged = mls.merge_pending_commit(&provider);
        checked("the own commit cannot be merged", merged, &mut provider.into_outcome())?;
        Ok(self.next(mls, values, Some(next_keys)))
    }

    /// Processes a message of this state. A message that names another state is rejected before decryption,
    /// unless its sender is external: that one can only copy the name from a GroupInfo, which may be wrong.
    pub fn process<B: Backend>(
        &mut self,
        backend: &B,
        message: DemlsMessage,
    ) -> Result<Processed, DemlsError> {
        self.ready()?;
        let keys = self.state.keys.as_ref().ok_or(DemlsError::Removed)?;
        if *message.epoch() != keys.epoch && !message.message().is_external() {
            return Err(DemlsError::WrongEpoch {
                expected: keys.epoch.clone(),
                got: message.epoch().clone(),
            });
        }
        let before = self.state.values.clone();
        let provider = DemlsProvider::new(backend, Role::Receiver, Some(keys), &self.state.values);
        let processed = self.mls.process_message(&provider, message.into_message());
        let mut outcome = provider.into_outcome();
        if let Err(ProcessMessageError::InvalidCommit(StageCommitError::OwnCommitMismatch)) = processed {
            return Err(DemlsError::OwnMessage);
        }
        let processed = checked("the message cannot be processed", processed, &mut outcome)?;
        let sender = processed.sender().clone();
        let credential = processed.credential().clone();
        let authenticated_data = processed.aad().to_vec();
        match processed.into_content() {
            ProcessedMessageContent::ApplicationMessage(message) => Ok(Processed::Application {
                sender,
                credential,
                content: message.into_bytes(),
                authenticated_data,
            }),
            ProcessedMessageContent::ProposalMessage(proposal)
            | ProcessedMessageContent::ExternalJoinProposalMessage(proposal) => {
                Ok(Processed::Proposal(proposal))
            }
            ProcessedMessageContent::OwnPendingCommit | ProcessedMessageContent::OwnPrivateMessage => {
                Err(DemlsError::OwnMessage)
            }
            ProcessedMessageContent::StagedCommitMessage(commit) => {
                self.before_staging = Some(before);
                self.stagings += 1;
                let next_keys = match commit.epoch_authenticator() {
                    Some(authenticator) => Some(take_epoch(&mut outcome, authenticator.as_slice())?),
                    // This member is removed by the commit and cannot derive the next epoch.
                    None => None,
                };
                let parent_input = outcome.parent_input.take();
                let by_member = matches!(sender, Sender::Member(_));
                if next_keys.is_some() && by_member && parent_input.is_none() {
                    return Err(DemlsError::KeysMismatch);
                }
                let staging = self.stagings;
                Ok(Processed::Commit(StagedDemlsCommit {
                    commit: *commit,
                    sender,
                    next_keys,
                    parent_input,
                    copath: outcome.copath.take(),
                    staging,
                }))
            }
        }
    }

    /// Merges a staged commit, and punctures the parent state so that the commit's secrets cannot be derived
    /// from it again. On failure, reopen the stored state, which is unchanged.
    pub fn merge<B: Backend>(self, backend: &B, staged: StagedDemlsCommit) -> Result<Merged, DemlsError> {
        let mut merged = self.merge_provisionally(backend, staged)?;
        merged.parent.refuse_external_commits();
        Ok(merged)
    }

    /// Merges a commit on a branch. The parent state keeps its external secret, because a different commit,
    /// possibly an external one, may still win.
    pub fn merge_provisionally<B: Backend>(
        mut self,
        backend: &B,
        staged: StagedDemlsCommit,
    ) -> Result<Merged, DemlsError> {
        if staged.staging != self.stagings {
            self.ready()?;
        }
        self.before_staging = None;
        let values = self.state.values.clone();
        self.state.puncture(backend, staged.parent_input.as_ref(), staged.copath)?;
        let parent = self.state.clone();
        let provider = DemlsProvider::new(backend, Role::Receiver, None, &values);
        let merged = self.mls.merge_staged_commit(&provider, staged.commit);
        checked("the commit cannot be merged", merged, &mut provider.into_outcome())?;
        let DemlsGroup { mls, state, .. } = self;
        let next = next(mls, state.group_id, values, staged.next_keys);
        Ok(Merged { parent, next })
    }

    fn next(&self, mls: MlsGroup, values: KvStorage, keys: Option<EpochKeys>) -> DemlsGroup {
        next(mls, self.state.group_id.clone(), values, keys)
    }
}

/// The state after a merge. Key pairs of own update proposals that were not committed are of no use in it.
fn next(
    mls: MlsGroup,
    group_id: openmls::prelude::GroupId,
    values: KvStorage,
    keys: Option<EpochKeys>,
) -> DemlsGroup {
    values.delete_kind(Kind::EncryptionKeyPair);
    DemlsGroup {
        mls,
        state: EpochState { group_id, values, keys },
        before_staging: None,
        stagings: 0,
        welcomes_lack_tree: false,
        welcomed_by: None,
    }
}
