//! The public state of one group, and what the gateway remembers about the proposals of its epoch.
//!
//! The state has no secrets, so it cannot check the membership tag, the confirmation tag or the encrypted path secrets. A commit that is
//! wrong only there is accepted, and its confirmation tag goes into the transcript. If the tag was altered in transit, the state is
//! poisoned: valid later commits fail against it. A caller must therefore rebuild the state from the newest GroupInfo before it rejects
//! anything.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use concordat_proto::log::v1::Reason;
use group_log::{
    ClientId,
    membership::{self, Act, Effect, Evidence, Extensions, Leaf, Origin, Proposer},
    roles::Roles,
};
use public_group::{
    CommittedProposal, Epoch, Invalid, PublicGroup, Suite, VerifiedProposal,
    wire::{Content, Message, Proposal, PublicMessage, Sender},
};

use super::{
    Outline,
    credential::client_of,
    effect::{self, TreeView, leaf, new_leaf, roles_in},
    evidence::{Proposed, compare},
    group_info::{GroupInfoIn, Parsed, WHAT},
    parse::{MessageKind, ParseError, invalid},
    staged::{SignatureCheck, Staged},
};

/// The memory of a cached state beside its tree and its proposals, in bytes.
const STATE_BYTES: usize = 1024;

/// No member could process this handshake.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("no member could process this {}: {detail}; catch up with the group's log and create it again", kind.name())]
pub struct CommitInvalid {
    /// A commit or a proposal.
    pub kind: MessageKind,
    /// Which check failed.
    pub detail: String,
    /// Its signature holds, and it refers to a proposal that is not known here.
    pub lacks_proposal: bool,
}

impl CommitInvalid {
    pub(crate) fn new(kind: MessageKind, detail: impl ToString) -> Self {
        Self { kind, detail: detail.to_string(), lacks_proposal: false }
    }

    /// The machine-readable reason.
    pub fn reason(&self) -> Reason {
        match self.kind {
            MessageKind::Commit => Reason::InvalidCommit,
            MessageKind::Proposal | MessageKind::Application => Reason::Malformed,
        }
    }
}

/// The public state of a group in one epoch.
pub struct PublicState {
    pub(super) group: PublicGroup,
    proposed: Proposed,
    /// A private proposal, or one of an unknown type, was accepted in this epoch: a commit may refer to what nobody here can read.
    pub hidden_proposals: bool,
    /// Every accepted proposal of this epoch up to the known position is in.
    pub has_all_proposals: bool,
    /// The last commit had a ReInit proposal: nothing follows, and the cluster says so.
    pub has_ended: bool,
}

/// A verified handshake.
pub enum Checked {
    /// The commit can be processed.
    Commit(Box<Staged>),
    /// The proposal can be processed.
    Proposal(VerifiedProposal),
}

impl PublicState {
    pub(super) fn new(epoch: Epoch) -> Self {
        Self {
            group: epoch.into(),
            proposed: Proposed::default(),
            hidden_proposals: false,
            has_all_proposals: false,
            has_ended: false,
        }
    }

    /// Builds the state that a submitted GroupInfo describes. Returns `None` if it has no ratchet tree or an unsupported cipher suite.
    ///
    /// # Errors
    /// Fails if the tree or the signature is invalid (RFC 9420 section 12.4.3.1).
    pub fn build(info: &GroupInfoIn) -> Result<Option<Self>, ParseError> {
        let parsed @ Parsed { info, .. } = info.parsed();
        let Some(tree) = parsed.whole_tree() else { return Ok(None) };
        let verified = Epoch::load(&info, tree).and_then(|epoch| {
            epoch.authenticate(&info)?;
            epoch.check_conformance().map(|()| epoch)
        });
        match verified {
            Ok(epoch) => Ok(Some(Self::new(epoch))),
            Err(Invalid::UnsupportedSuite(_)) => Ok(None),
            Err(error) => Err(invalid(WHAT, error)),
        }
    }

    pub(super) fn current(&self) -> &Epoch {
        self.group.epoch()
    }

    /// The epoch that it describes.
    pub fn epoch(&self) -> u64 {
        self.current().context().epoch
    }

    /// The ratchet tree, as the content of its extension.
    pub(crate) fn tree(&self) -> Vec<u8> {
        self.current().tree().encode()
    }

    /// The state as a GroupInfo without a signature.
    pub(crate) fn unsigned_group_info(&self) -> Option<Bytes> {
        let (context, tag) = (self.current().context().encode(), self.current().confirmation_tag());
        group_log::group_info::unsigned((&context, tag), &self.tree()).map(Bytes::from)
    }

    /// The indices of the leaves that are not blank.
    pub(crate) fn occupied(&self) -> impl Iterator<Item = u32> + '_ {
        self.current().tree().leaves().map(|(index, _)| index)
    }

    /// The clients in the tree. A leaf whose credential names no client is skipped.
    pub fn members(&self) -> BTreeSet<ClientId> {
        self.current()
            .tree()
            .leaves()
            .filter_map(|(_, node)| ClientId::new(client_of(node.credential)?).ok())
            .collect()
    }

    /// The leaves that are not blank, by index.
    pub(crate) fn leaves(&self) -> BTreeMap<u32, Leaf> {
        self.current().tree().leaves().map(|(index, node)| (index, leaf(&node))).collect()
    }

    /// Whether a client's leftmost leaf has signed `content`.
    pub(crate) fn has_signed(&self, client: &ClientId, content: &[u8], signature: &[u8]) -> bool {
        let mut leaves = self.current().tree().leaves().map(|(_, node)| leaf(&node));
        let signer = leaves.find(|leaf| leaf.client.as_ref() == Some(client));
        let suite = Suite::try_from(self.current().context().cipher_suite).ok();
        signer.zip(suite).is_some_and(|(signer, suite)| suite.has_signed(&signer.key, content, signature))
    }

    /// Its roles, if it has any.
    pub(crate) fn roles(&self) -> Option<Roles> {
        roles_in(self.current().context().extensions)
    }

    /// What the membership rules need. With `only`, no other leaf than that one.
    pub(crate) fn view(&self, only: Option<u32>) -> TreeView {
        let leaves =
            only.map_or_else(|| self.leaves(), |index| [(index, leaf_at(self.current(), index))].into());
        TreeView { epoch: self.epoch(), leaves, roles: self.roles() }
    }

    /// Its extensions, as those of a new group.
    pub(crate) fn extensions(&self) -> Extensions {
        let all = self.current().context().extensions;
        effect::extensions(all, all)
    }

    /// What a handshake does that was checked here.
    pub(crate) fn effect(&self, checked: &Checked) -> Effect {
        let old = self.current().context().extensions;
        let commit = match checked {
            Checked::Commit(staged) => &staged.commit,
            Checked::Proposal(verified) => {
                let act = effect::act(&verified.proposal(), None, old);
                let origin = match (verified.sender(), &act) {
                    (Sender::Member(index), _) => Origin::Leaf(index),
                    (Sender::NewMemberProposal, Some(Act::Add(new))) => Origin::Newcomer(new.clone()),
                    _ => Origin::External,
                };
                let proposals = act.map(|act| membership::Proposal { by: Proposer::Signer, act });
                return Effect { origin, proposals: proposals.into_iter().collect() };
            }
        };
        let proposal = |committed: &CommittedProposal| {
            let mut act = effect::act(&committed.proposal(), committed.added_leaf, old)?;
            if let Act::Add(new) = &mut act {
                new.is_requested = committed.sender == Sender::NewMemberProposal;
            }
            // A ReInit needs the permission of the committer, even if another member proposed it.
            let by = match committed.is_by_reference && act != Act::ReInit {
                true => committed.sender.leaf().map_or(Proposer::Outsider, Proposer::Leaf),
                false => Proposer::Signer,
            };
            Some(membership::Proposal { by, act })
        };
        let origin = match commit.is_external {
            true => {
                Origin::Newcomer(new_leaf(leaf_at(&commit.next, commit.committer), Some(commit.committer)))
            }
            false => Origin::Leaf(commit.committer),
        };
        Effect { origin, proposals: commit.proposals.iter().filter_map(proposal).collect() }
    }

    /// What can be told of a handshake that was made in this state and cannot be verified.
    pub(crate) fn examine(&self, kind: MessageKind, message: &[u8], info: Option<&GroupInfoIn>) -> Evidence {
        let claim = || info.and_then(|info| info.members.clone());
        let Some(outline) = Outline::of(message) else { return Evidence::Private(claim()) };
        let after = info.and_then(|info| Self::build(info).ok().flatten());
        let own = |acts: Vec<Act>| Effect {
            origin: outline.sender.map_or(Origin::External, Origin::Leaf),
            proposals: acts
                .into_iter()
                .map(|act| membership::Proposal { by: Proposer::Signer, act })
                .collect(),
        };
        let effect = match kind {
            _ if self.roles().is_some() || after.as_ref().is_some_and(|after| after.roles().is_some()) => {
                Some(own(vec![Act::Unknown]))
            }
            MessageKind::Commit => {
                after.and_then(|after| compare(&self.leaves(), after.leaves(), &outline, &self.proposed))
            }
            _ => Some(own(outline.removes.iter().copied().map(Act::Remove).collect())),
        };
        effect.map_or_else(|| Evidence::Unexplained(claim()), Evidence::Plausible)
    }

    /// An upper estimate of its memory, in bytes.
    pub fn estimated_bytes(&self) -> usize {
        STATE_BYTES + self.group.memory_bytes()
    }

    /// Verifies a handshake that was made in exactly this state.
    pub fn check(&self, kind: MessageKind, message: &[u8]) -> Result<Checked, CommitInvalid> {
        let checked = public(message).and_then(|message| match message.content {
            Content::Commit(_) => {
                let commit =
                    self.group.verify_commit(&message, |old, new| client_of(old) == client_of(new))?;
                Ok(Checked::Commit(Box::new(Staged { commit, group_infos: None })))
            }
            _ => {
                let verified = self.group.verify_proposal(&message)?;
                if let (Proposal::Update(node), Some(index)) = (verified.proposal(), verified.sender().leaf())
                    && leaf(&node).client != leaf_at(self.current(), index).client
                {
                    return Err(Invalid::OtherClient);
                }
                Ok(Checked::Proposal(verified))
            }
        });
        checked.map_err(|error| CommitInvalid {
            lacks_proposal: error == Invalid::UnknownProposal,
            ..CommitInvalid::new(kind, error)
        })
    }

    /// Verifies a handshake that was made in exactly this state, with its GroupInfo and the KeyPackageRefs of its Welcome.
    pub(crate) fn verify<E: From<CommitInvalid> + From<ParseError>>(
        &self,
        kind: MessageKind,
        message: &[u8],
        (info, when): (Option<&GroupInfoIn>, SignatureCheck),
        welcome_refs: Option<&[Vec<u8>]>,
    ) -> Result<Checked, E> {
        let mut checked = self.check(kind, message)?;
        if let Checked::Commit(staged) = &mut checked {
            info.map_or(Ok(()), |info| staged.check_group_info(info, self.current(), when))?;
            welcome_refs.map_or(Ok(()), |refs| staged.check_welcome(refs))?;
        }
        Ok(checked)
    }

    /// Records an accepted proposal.
    pub fn add_proposal(&mut self, verified: VerifiedProposal) {
        match verified.proposal() {
            Proposal::Add(package) => {
                self.proposed.add(leaf(&package.leaf_node), verified.sender() == Sender::NewMemberProposal)
            }
            Proposal::Update(node) => {
                self.proposed.updates.extend(verified.sender().leaf().map(|index| (index, leaf(&node).key)))
            }
            Proposal::Remove(index) => _ = self.proposed.removals.insert(index),
            _ => {}
        }
        self.group.add_proposal(verified);
    }

    /// Advances to the state after an accepted commit, which must have been staged on this very state.
    pub fn merge(&mut self, staged: Staged) {
        self.has_ended = staged.successor().is_some();
        self.group.merge(staged.commit);
        self.proposed = Proposed::default();
        self.hidden_proposals = false;
        self.has_all_proposals = true;
    }

    /// Records a proposal from the log.
    pub(crate) fn take_in_proposal(&mut self, bytes: &[u8]) {
        match public(bytes).ok().filter(PublicMessage::is_standard_handshake) {
            // An invalid one was accepted by a gateway that could not see the group. Members ignore it.
            Some(message) => {
                self.group.verify_proposal(&message).map_or((), |verified| self.add_proposal(verified))
            }
            None => {
                self.proposed.removals.extend(Outline::of(bytes).into_iter().flat_map(|seen| seen.removes));
                self.hidden_proposals = true;
            }
        }
    }

    /// The state after a commit from the log, or `None` if the commit cannot be verified.
    pub(super) fn after_commit(mut self, bytes: &[u8]) -> Option<Self> {
        let Ok(Checked::Commit(staged)) = self.check(MessageKind::Commit, bytes) else { return None };
        self.merge(*staged);
        Some(self)
    }

    /// The state after a commit, without verifying it. The caller has to compare the result with a verified GroupContext.
    pub(super) fn after_unchecked_commit(mut self, bytes: &[u8]) -> Option<Self> {
        let commit = self.group.replay_commit(&public(bytes).ok()?).ok()?;
        self.merge(Staged { commit, group_infos: None });
        Some(self)
    }
}

/// The PublicMessage at the start of an MLSMessage or a DMLSMessage.
pub(super) fn public(bytes: &[u8]) -> Result<PublicMessage<'_>, Invalid> {
    match Message::read(bytes)? {
        (Message::Public(message), _) => Ok(message),
        _ => Err(Invalid::UnsupportedContent),
    }
}

/// The leaf with this index. A blank one belongs to no client.
fn leaf_at(epoch: &Epoch, index: u32) -> Leaf {
    epoch.tree().leaf(index).map_or(Leaf::new(None, Bytes::new()), |node| leaf(&node))
}
