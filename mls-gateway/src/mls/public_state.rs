//! The public state of one group, as far as public handshakes show it: mls-rs' `ExternalGroup` and what has to be remembered with it.
//!
//! What it can and cannot see. It has no secrets, so it checks signatures, proposals, the tree, the length of the path and the
//! transcript, but neither the membership tag nor the confirmation tag nor the encrypted path secrets. A commit that is wrong
//! only there is accepted, and its confirmation tag then goes into the transcript hash that the next commit is signed over. If the
//! tag was tampered with on the way, this state is poisoned: honest later commits fail against it. Whoever holds such a state must
//! therefore rebuild it from the newest GroupInfo before it refuses anything (`validation` does).
//!
//! Lifetimes are for whoever adds a member to check (RFC 9420 section 7.3). A leaf that has outlived its own is a member all the same, and
//! what was accepted once is valid for ever, so none of them is looked at here.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use concordat_proto::log::v1::Reason;
use group_log::{
    ClientId,
    group_info::with_tree,
    limits::MAX_COMMIT_BYTES,
    membership::{self, Act, Effect, Evidence, Extensions, Leaf, Origin, Proposer},
    roles::Roles,
};
use mls_rs::{
    MlsMessage,
    error::MlsError,
    external_client::{
        ExternalClient, ExternalGroup, ExternalReceivedMessage as Received,
        builder::{ExternalBaseConfig, WithCryptoProvider, WithIdentityProvider},
    },
    group::{
        CommitEffect, CommitMessageDescription, ExportedTree, ProposalMessageDescription, ProposalSender,
        Sender, proposal::Proposal,
    },
    mls_rs_codec::MlsSize,
    mls_rules::{ProposalInfo, ProposalSource},
};

use super::{
    credential::{Credentials, client_in},
    crypto::StrictCrypto,
    effect::{self, TreeView, leaf, new_leaf, roles_in},
    evidence::{Proposed, compare},
    footprint::state_bytes,
    key_package::reference_of,
    outline::Outline,
    parse::{GroupInfoIn, MessageKind, ParseError, Problem, message},
};
use crate::limits::PATH_BYTES_PER_MEMBER;

/// What a proposal of the epoch counts for in the cache beside twice its length, in bytes.
const PROPOSAL_BYTES: usize = 1024;

type Config = WithIdentityProvider<Credentials, WithCryptoProvider<StrictCrypto, ExternalBaseConfig>>;

/// Whoever looks at groups from outside.
pub(super) fn observer() -> ExternalClient<Config> {
    ExternalClient::builder().crypto_provider(StrictCrypto::default()).identity_provider(Credentials).build()
}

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
    group: ExternalGroup<Config>,
    /// What it holds in memory.
    bytes: usize,
    proposed: Proposed,
    /// A private proposal, or one of an unknown type, was accepted in this epoch: a commit may refer to what nobody here can read.
    pub hidden_proposals: bool,
    /// Every accepted proposal of this epoch up to the known position is in.
    pub has_all_proposals: bool,
    /// The last commit had a ReInit proposal: nothing follows, and the cluster says so.
    pub has_ended: bool,
}

/// What a commit does to the membership, in leaf indices of the state it was made in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The leaf that made it; absent for an external commit.
    pub author: Option<u32>,
    /// Leaves that it removes.
    pub removes: BTreeSet<u32>,
    /// How many it adds, an external joiner included.
    pub adds: usize,
}

/// A commit that was validated and not accepted yet. Several can be staged on one state side by side.
pub struct Staged {
    /// The group after it.
    next: ExternalGroup<Config>,
    commit: Applied,
    /// If its GroupInfo came without the ratchet tree.
    pub group_infos: Option<GroupInfos>,
}

/// What is needed of mls-rs' description of a commit, without the copy of the state before it.
struct Applied {
    committer: u32,
    is_external: bool,
    proposals: Vec<ProposalInfo<Proposal>>,
    /// The group id in its ReInit proposal.
    successor: Option<Vec<u8>>,
}

impl From<CommitMessageDescription> for Applied {
    fn from(commit: CommitMessageDescription) -> Self {
        let (proposals, successor) = match commit.effect {
            CommitEffect::NewEpoch(new) | CommitEffect::Removed { new_epoch: new, .. } => {
                (new.applied_proposals, None)
            }
            CommitEffect::ReInit(of) => (Vec::new(), Some(of.proposal.group_id().to_vec())),
        };
        Applied { committer: commit.committer, is_external: commit.is_external, proposals, successor }
    }
}

/// The GroupInfo of a lean commit as it came, and as it was signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupInfos {
    pub without_tree: Bytes,
    pub whole: Bytes,
}

/// What became of checking a handshake against a state.
pub enum Checked {
    /// The commit can be processed.
    Commit(Box<Staged>),
    /// The proposal can be processed.
    Proposal(Box<ProposalMessageDescription>),
}

impl PublicState {
    /// Builds the state that a GroupInfo describes: nothing if it carries no ratchet tree or a cipher suite that is not known here,
    /// an error if tree or signature are wrong (RFC 9420 section 12.4.3.1).
    pub fn build(info: GroupInfoIn) -> Result<Option<Self>, ParseError> {
        if info.members.is_none() {
            return Ok(None);
        }
        let tree = info.tree_apart.map(|tree| ExportedTree::from_bytes(&tree)).transpose();
        let tree = tree.map_err(|error| invalid("group_info", error))?;
        let group = match observer().observe_group(info.message, tree, None) {
            Err(MlsError::UnsupportedCipherSuite(_)) => return Ok(None),
            group => group.map_err(|error| invalid("group_info", error))?,
        };
        Ok(Some(Self {
            bytes: bytes_of(&group),
            group,
            proposed: Proposed::default(),
            hidden_proposals: false,
            has_all_proposals: false,
            has_ended: false,
        }))
    }

    /// The epoch that it describes.
    pub fn epoch(&self) -> u64 {
        self.group.group_context().epoch
    }

    /// The ratchet tree, as the content of its extension.
    pub(crate) fn tree(&self) -> Option<Vec<u8>> {
        self.group.export_tree().ok()
    }

    /// The leaves that are not empty.
    pub(crate) fn occupied(&self) -> impl Iterator<Item = u32> + '_ {
        self.group.roster().members_iter().map(|member| member.index)
    }

    /// The clients in the tree. A leaf that names no client belongs to nobody here.
    pub fn members(&self) -> BTreeSet<ClientId> {
        let roster = self.group.roster();
        roster
            .member_identities_iter()
            .filter_map(client_in)
            .filter_map(|id| ClientId::new(id).ok())
            .collect()
    }

    /// The leaves that are not blank, by index.
    pub(crate) fn leaves(&self) -> BTreeMap<u32, Leaf> {
        self.group
            .roster()
            .members_iter()
            .map(|member| (member.index, leaf(&member.signing_identity)))
            .collect()
    }

    /// Its roles, if it has any.
    pub(crate) fn roles(&self) -> Option<Roles> {
        roles_in(&self.group.group_context().extensions)
    }

    /// What the membership rules need. With `only`, no other leaf than that one.
    pub(crate) fn view(&self, only: Option<u32>) -> TreeView {
        let leaves =
            only.map_or_else(|| self.leaves(), |index| [(index, leaf_at(&self.group, index))].into());
        TreeView { epoch: self.epoch(), leaves, roles: self.roles() }
    }

    /// Its extensions, as those of a new group.
    pub(crate) fn extensions(&self) -> Extensions {
        let all = &self.group.group_context().extensions;
        effect::extensions(all, all)
    }

    /// What a handshake does that was checked here.
    pub(crate) fn effect(&self, checked: &Checked) -> Effect {
        let old = &self.group.group_context().extensions;
        let staged = match checked {
            Checked::Commit(staged) => staged,
            Checked::Proposal(of) => {
                let proposer = if let ProposalSender::Member(leaf) = of.sender { Some(leaf) } else { None };
                let act = effect::act(&of.proposal, proposer, old);
                let origin = match (proposer, &of.sender, &act) {
                    (Some(index), ..) => Origin::Leaf(index),
                    (_, ProposalSender::NewMember, Some(Act::Add(new))) => Origin::Newcomer(new.clone()),
                    _ => Origin::External,
                };
                let proposals = act.map(|act| membership::Proposal { by: Proposer::Signer, act });
                return Effect { origin, proposals: proposals.into_iter().collect() };
            }
        };
        let proposal = |of: &ProposalInfo<Proposal>| {
            let proposer = if let Sender::Member(leaf) = of.sender { Some(leaf) } else { None };
            let by = match of.source {
                ProposalSource::ByReference(_) => proposer.map_or(Proposer::Outsider, Proposer::Leaf),
                _ => Proposer::Signer,
            };
            Some(membership::Proposal { by, act: effect::act(&of.proposal, proposer, old)? })
        };
        let mut proposals: Vec<_> = staged.proposals().iter().filter_map(proposal).collect();
        proposals.extend(
            staged.successor().map(|_| membership::Proposal { by: Proposer::Signer, act: Act::ReInit }),
        );
        if proposals.iter().any(|of| matches!(of.act, Act::Add(_))) {
            // No two leaves have the same signature key.
            let members = staged.next.roster().members_iter();
            let places: BTreeMap<Vec<u8>, u32> =
                members.map(|of| (of.signing_identity.signature_key.to_vec(), of.index)).collect();
            for of in &mut proposals {
                if let Act::Add(new) = &mut of.act {
                    new.index = places.get(&new.key[..]).copied();
                }
            }
        }
        let index = staged.commit.committer;
        let origin = match staged.commit.is_external {
            true => Origin::Newcomer(new_leaf(leaf_at(&staged.next, index), Some(index))),
            false => Origin::Leaf(index),
        };
        Effect { origin, proposals }
    }

    /// What can be told of a handshake that was made in this state and cannot be verified.
    pub(crate) fn examine(&self, kind: MessageKind, message: &[u8], info: Option<&GroupInfoIn>) -> Evidence {
        let claim = || info.and_then(|info| info.members.clone());
        let Some(outline) = Outline::of(message) else { return Evidence::Private(claim()) };
        let after = info.and_then(|info| Self::build(info.clone()).ok().flatten());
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

    /// What it counts for in the cache, in bytes.
    pub(crate) fn estimated_bytes(&self) -> usize {
        self.bytes
    }

    /// Checks a handshake that was made in exactly this state.
    pub fn check(&self, kind: MessageKind, message: MlsMessage) -> Result<Checked, CommitInvalid> {
        let mut next = self.group.clone();
        match next.process_incoming_message(message) {
            Ok(Received::Commit(commit)) => {
                Ok(Checked::Commit(Box::new(Staged { next, commit: commit.into(), group_infos: None })))
            }
            Ok(Received::Proposal(proposal)) => Ok(Checked::Proposal(Box::new(proposal))),
            Ok(_) => Err(CommitInvalid::new(kind, "it is neither a commit nor a proposal")),
            Err(error) => {
                let lacks_proposal = matches!(error, MlsError::ProposalNotFound);
                Err(CommitInvalid { lacks_proposal, ..CommitInvalid::new(kind, error) })
            }
        }
    }

    /// Checks a handshake that was made in exactly this state, and the GroupInfo and the KeyPackageRefs of the Welcome that came with it.
    pub(crate) fn verify<E: From<CommitInvalid> + From<ParseError>>(
        &self,
        kind: MessageKind,
        message: MlsMessage,
        info: Option<&GroupInfoIn>,
        welcome_refs: Option<&[Vec<u8>]>,
    ) -> Result<Checked, E> {
        let mut checked = self.check(kind, message)?;
        if let Checked::Commit(staged) = &mut checked {
            info.map_or(Ok(()), |info| staged.check_group_info(info))?;
            welcome_refs.map_or(Ok(()), |refs| staged.check_welcome(refs))?;
        }
        Ok(checked)
    }

    /// Takes in an accepted proposal.
    pub fn add_proposal(&mut self, proposal: ProposalMessageDescription) {
        match &proposal.proposal {
            Proposal::Add(add) => self.proposed.add(leaf(add.signing_identity())),
            Proposal::Update(update) => self.proposed.add(leaf(update.signing_identity())),
            Proposal::Remove(remove) => _ = self.proposed.removals.insert(remove.to_remove()),
            _ => {}
        }
        self.bytes += PROPOSAL_BYTES + 2 * proposal.proposal.mls_encoded_len();
        self.group.insert_proposal(proposal.cached_proposal());
    }

    /// Goes on to the state after an accepted commit, which must have been staged on this very state.
    pub fn merge(&mut self, staged: Staged) {
        self.group = staged.next;
        self.begin_epoch(&staged.commit);
    }

    fn begin_epoch(&mut self, commit: &Applied) {
        self.has_ended = commit.successor.is_some();
        self.bytes = bytes_of(&self.group);
        self.proposed = Proposed::default();
        self.hidden_proposals = false;
        self.has_all_proposals = true;
    }

    /// Takes in an accepted proposal as it stands in the log.
    pub(crate) fn take_in_proposal(&mut self, bytes: &Bytes) {
        match message(bytes).map(|read| read.public) {
            Ok(Some(public)) => {
                // One that does not validate was accepted by a gateway that could not see the group; members ignore it.
                if let Ok(Checked::Proposal(proposal)) = self.check(MessageKind::Proposal, *public) {
                    self.add_proposal(*proposal);
                }
            }
            Ok(None) | Err(_) => {
                self.proposed.removals.extend(Outline::of(bytes).into_iter().flat_map(|seen| seen.removes));
                self.hidden_proposals = true;
            }
        }
    }

    /// The state after an accepted commit, unless it cannot be seen from outside.
    pub(crate) fn after_commit(mut self, bytes: &Bytes) -> Option<Self> {
        let public = message(bytes).ok()?.public?;
        let Ok(Received::Commit(commit)) = self.group.process_incoming_message(*public) else { return None };
        self.begin_epoch(&commit.into());
        Some(self)
    }
}

impl Staged {
    /// The id of the group that follows this one, if the commit has a ReInit proposal (RFC 9420 section 11.2).
    pub fn successor(&self) -> Option<&[u8]> {
        self.commit.successor.as_deref()
    }

    fn proposals(&self) -> &[ProposalInfo<Proposal>] {
        &self.commit.proposals
    }

    /// What it does to the membership.
    pub fn membership(&self) -> Membership {
        let removes = self.proposals().iter().filter_map(|of| match (&of.proposal, of.sender) {
            (Proposal::Remove(remove), _) => Some(remove.to_remove()),
            (Proposal::SelfRemove(_), Sender::Member(leaf)) => Some(leaf),
            _ => None,
        });
        let adds = self.proposals().iter().filter(|of| matches!(of.proposal, Proposal::Add(_))).count();
        let is_external = self.commit.is_external;
        Membership {
            author: (!is_external).then_some(self.commit.committer),
            removes: removes.collect(),
            adds: adds + usize::from(is_external),
        }
    }

    /// It adds or removes members, or brings in the one who made it, and does nothing else. The new keys of the committer's path
    /// (RFC 9420 section 12.4) do not count.
    pub fn changes_members_only(&self) -> bool {
        let any = !self.proposals().is_empty() || self.commit.is_external;
        any && self.proposals().iter().all(|of| {
            matches!(
                of.proposal,
                Proposal::Add(_) | Proposal::Remove(_) | Proposal::SelfRemove(_) | Proposal::ExternalInit(_)
            )
        })
    }

    /// Checks that a GroupInfo describes exactly the state after this commit and was signed by the committer, so that nobody joins
    /// or rebuilds from anything else.
    fn check_group_info(&mut self, info: &GroupInfoIn) -> Result<(), ParseError> {
        const WHAT: &str = "group_info";
        let signer = info.message.as_group_info().map(|info| info.sender());
        if signer != Some(self.commit.committer) {
            let got = signer.map_or("none".into(), |signer| signer.to_string());
            return Err(ParseError::mismatch(WHAT, "signer", self.commit.committer, got));
        }
        if info.tree_apart.as_ref().is_some_and(|tree| !self.next.export_tree().is_ok_and(|own| *tree == own))
        {
            return Err(invalid(WHAT, "the ratchet tree that follows it is not the one after the commit"));
        }
        let message = match &info.without_tree {
            Some(without_tree) => self.put_tree_back(without_tree)?,
            None => info.message.clone(),
        };
        self.next.process_incoming_message(message).map(drop).map_err(|error| invalid(WHAT, error))
    }

    fn put_tree_back(&mut self, without_tree: &Bytes) -> Result<MlsMessage, ParseError> {
        const WHAT: &str = "group_info";
        let tree = self.next.export_tree().map_err(|error| invalid(WHAT, error))?;
        let whole =
            with_tree(without_tree, &tree).ok_or_else(|| invalid(WHAT, "it has no place for a tree"))?;
        // Or no commit could be a checkpoint any more, not even one that removes members.
        let room = MAX_COMMIT_BYTES.saturating_sub(whole.len()) / PATH_BYTES_PER_MEMBER;
        let Membership { adds, removes, .. } = self.membership();
        if (adds > 0 && self.next.roster().member_identities_iter().count() > room)
            || (room == 0 && removes.is_empty())
        {
            let problem =
                Problem::TooMany { parts: "members beside a ratchet tree of this size", limit: room };
            return Err(ParseError::new("the group", problem));
        }
        let message = MlsMessage::from_bytes(&whole).map_err(|error| invalid(WHAT, error))?;
        self.group_infos = Some(GroupInfos { without_tree: without_tree.clone(), whole: whole.into() });
        Ok(message)
    }

    /// Checks that a Welcome is for exactly the members that this commit adds.
    fn check_welcome(&self, welcome_refs: &[Vec<u8>]) -> Result<(), ParseError> {
        const WHAT: &str = "welcome";
        let mut added = BTreeSet::new();
        for of in self.proposals() {
            if let Proposal::Add(add) = &of.proposal {
                added.insert(reference_of(add.key_package()).map_err(|error| invalid(WHAT, error))?);
            }
        }
        let welcomed: BTreeSet<Vec<u8>> = welcome_refs.iter().cloned().collect();
        if added == welcomed {
            return Ok(());
        }
        let both = added.intersection(&welcomed).count();
        Err(ParseError::mismatch(
            WHAT,
            "the members that the commit adds:",
            format_args!("{} KeyPackageRefs", added.len()),
            format_args!("{} KeyPackageRefs, {both} of them added", welcomed.len()),
        ))
    }
}

/// Blank nodes and large leaves count, too: whoever creates a group chooses both.
fn bytes_of(group: &ExternalGroup<Config>) -> usize {
    let (tree, members) = (group.exported_tree(), group.roster().member_identities_iter().count());
    state_bytes(tree.nodes().len(), members, tree.byte_size() + group.group_context().mls_encoded_len())
}

/// The leaf with this index. One that is blank belongs to nobody.
fn leaf_at(group: &ExternalGroup<Config>, index: u32) -> Leaf {
    let member = group.roster().member_with_index(index);
    member.map_or(Leaf::new(None, Bytes::new()), |member| leaf(&member.signing_identity))
}

fn invalid(what: &'static str, error: impl ToString) -> ParseError {
    ParseError::new(what, Problem::Invalid { detail: error.to_string() })
}
