//! OpenMLS' commits in the terms of [`group_log::membership`], whose one function plans this client's commits and audits those of others.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use group_log::{
    ClientId,
    membership::{
        self, Act, Decision, Denial, Effect, Event, Evidence, Handshake, Leaf, NewLeaf, NoAccounts, Origin,
        Proposer, Route, State,
    },
    merge::Replica,
    roles::{Denied, Roles},
    roster,
};
use openmls::prelude::{
    Extension, ExtensionType, Extensions, GroupContext, LeafNode, LeafNodeIndex, MlsGroup, Proposal,
    QueuedProposal, Sender, StagedCommit,
};

use super::{
    identity::{ROLES, client_id_of},
    leaves::devices,
    roles::{of, roles_in},
};
use crate::store::OwedRemoval;

fn client_of(leaf: &LeafNode) -> Option<ClientId> {
    ClientId::new(client_id_of(leaf.credential()).to_vec()).ok()
}

fn new_leaf(leaf: &LeafNode) -> NewLeaf {
    NewLeaf::new(client_of(leaf), Bytes::copy_from_slice(leaf.signature_key().as_slice()))
}

/// A commit in the state that it is made in.
#[derive(Clone)]
pub(super) struct Commit<'a> {
    mls: &'a MlsGroup,
    leaves: BTreeMap<u32, Leaf>,
    effect: Effect,
    /// The roster that the commit may repair towards.
    roster: Option<Arc<Replica>>,
}

impl<'a> Commit<'a> {
    /// A commit of this leaf that does nothing yet.
    pub(super) fn by(mls: &'a MlsGroup, committer: LeafNodeIndex, owed: &[OwedRemoval]) -> Self {
        let leaf = |(index, node): (LeafNodeIndex, &LeafNode)| {
            let NewLeaf { client, key, .. } = new_leaf(node);
            let mut leaf = Leaf::new(client, key);
            leaf.is_owed = owed
                .iter()
                .any(|owed| owed.leaf == index.u32() && owed.member.0 == client_id_of(node.credential()));
            (index.u32(), leaf)
        };
        let leaves = mls.treesync().full_leaves().map(leaf).collect();
        Commit {
            mls,
            leaves,
            roster: None,
            effect: Effect { origin: Origin::Leaf(committer.u32()), proposals: Vec::new() },
        }
    }

    /// Another member's commit. `None` for a sender that cannot commit.
    pub(super) fn staged(
        mls: &'a MlsGroup,
        sender: &Sender,
        staged: &StagedCommit,
        owed: &[OwedRemoval],
    ) -> Option<Self> {
        let mut commit = Commit::by(mls, mls.own_leaf_index(), owed);
        commit.effect.origin = match sender {
            Sender::Member(leaf) => Origin::Leaf(leaf.u32()),
            _ => Origin::Newcomer(new_leaf(staged.update_path_leaf_node()?)),
        };
        staged.queued_proposals().for_each(|queued| commit.push(queued));
        Some(commit)
    }

    pub(super) fn author(&self) -> Option<&ClientId> {
        match &self.effect.origin {
            Origin::Leaf(index) => self.leaves.get(index)?.client.as_ref(),
            Origin::Newcomer(leaf) => leaf.client.as_ref(),
            Origin::External => None,
        }
    }

    fn act(&mut self, by: Proposer, act: Act) {
        self.effect.proposals.push(membership::Proposal { by, act });
    }

    /// The committer removes these leaves, and adds these clients.
    pub(super) fn propose<'b>(
        &mut self,
        remove: impl IntoIterator<Item = LeafNodeIndex>,
        add: impl IntoIterator<Item = &'b [u8]>,
    ) {
        remove.into_iter().for_each(|leaf| self.act(Proposer::Signer, Act::Remove(leaf.u32())));
        for client in add {
            self.act(
                Proposer::Signer,
                Act::Add(NewLeaf::new(ClientId::new(client.to_vec()).ok(), Bytes::new())),
            );
        }
    }

    /// The service has said that these leaves must go.
    pub(super) fn mark_due(&mut self, due: impl IntoIterator<Item = LeafNodeIndex>) {
        for index in due {
            self.leaves.get_mut(&index.u32()).into_iter().for_each(|leaf| leaf.is_listed_as_due = true);
        }
    }

    /// Any member may move the tree towards this roster.
    pub(super) fn repair_towards(&mut self, roster: Arc<Replica>) {
        // The committer's gateway may not have known that the committer is out.
        let excluded = devices(self.mls).filter(|(_, device)| roster.excludes(device)).map(|(leaf, _)| leaf);
        let others: Vec<_> = excluded.filter(|leaf| self.effect.origin != Origin::Leaf(leaf.u32())).collect();
        self.mark_due(others);
        self.roster = Some(roster);
    }

    /// The roles that the roster gives the clients after it.
    pub(super) fn repaired_roles(&self) -> Option<Roles> {
        self.roster.as_ref()?.roles_for(of(self.mls).as_ref(), &self.members_after())
    }

    pub(super) fn push(&mut self, queued: &QueuedProposal) {
        let (by, sender) = match queued.sender() {
            Sender::Member(leaf) if self.effect.origin == Origin::Leaf(leaf.u32()) => {
                (Proposer::Signer, Some(leaf.u32()))
            }
            Sender::Member(leaf) => (Proposer::Leaf(leaf.u32()), Some(leaf.u32())),
            Sender::NewMemberCommit => (Proposer::Signer, None),
            _ => (Proposer::Outsider, None),
        };
        let act = match queued.proposal() {
            Proposal::Add(add) => Act::Add(new_leaf(add.key_package().leaf_node())),
            Proposal::Remove(remove) => Act::Remove(remove.removed().u32()),
            Proposal::SelfRemove => sender.map_or(Act::Unknown, Act::Remove),
            Proposal::GroupContextExtensions(new) => Act::SetExtensions(self.extensions(new.extensions())),
            Proposal::ReInit(_) => Act::ReInit,
            Proposal::Update(_) | Proposal::PreSharedKey(_) | Proposal::ExternalInit(_) => return,
            _ if of(self.mls).is_none() => return,
            _ => Act::Unknown,
        };
        self.act(by, act);
    }

    fn extensions(&self, new: &Extensions<GroupContext>) -> membership::Extensions {
        let others = |all: &Extensions<GroupContext>| {
            let is_other = |of: &&Extension| {
                ![ROLES, ExtensionType::RequiredCapabilities].contains(&of.extension_type())
            };
            let extensions: BTreeMap<_, _> =
                all.iter().filter(is_other).map(|of| (u16::from(of.extension_type()), of.clone())).collect();
            let required = all.required_capabilities().cloned().unwrap_or_default();
            let types: BTreeSet<_> = required
                .extension_types()
                .iter()
                .filter(|of| **of != ROLES)
                .map(|of| u16::from(*of))
                .collect();
            (extensions, types, required.proposal_types().to_vec(), required.credential_types().to_vec())
        };
        membership::Extensions {
            roles: roles_in(new),
            requires_roles: new
                .required_capabilities()
                .is_some_and(|of| of.extension_types().contains(&ROLES)),
            changes_others: others(new) != others(self.mls.extensions()),
        }
    }

    /// The leaves that it removes although their person has not asked for that, each with its client.
    pub(super) fn removals_of_others(&self) -> Vec<(LeafNodeIndex, Vec<u8>)> {
        let client = |index: &u32| self.leaves.get(index)?.client.as_ref();
        let removal = |proposal: &membership::Proposal| {
            let Act::Remove(index) = &proposal.act else { return None };
            let by = if let Proposer::Leaf(by) = &proposal.by { client(by) } else { self.author() };
            let member = client(index).filter(|member| by.is_none_or(|by| by.person() != member.person()))?;
            Some((LeafNodeIndex::new(*index), member.as_bytes().to_vec()))
        };
        self.effect.proposals.iter().filter_map(removal).collect()
    }

    /// The clients after it: first those who stay, from left to right.
    fn members_after(&self) -> Vec<Bytes> {
        let removed: BTreeSet<_> = self
            .effect
            .proposals
            .iter()
            .filter_map(|of| if let Act::Remove(index) = of.act { Some(index) } else { None })
            .collect();
        let kept =
            self.leaves.iter().filter(|(index, _)| !removed.contains(index)).map(|(_, leaf)| &leaf.client);
        let added = self
            .effect
            .proposals
            .iter()
            .filter_map(|of| if let Act::Add(leaf) = &of.act { Some(&leaf.client) } else { None });
        kept.chain(added).map(|client| client.as_ref().map(ClientId::to_bytes).unwrap_or_default()).collect()
    }

    /// Completes an own commit, and decides about it. Returns the roles that it has to set: the `wanted` ones, or those with an heir and
    /// without admins who go.
    pub(super) fn finish(mut self, wanted: Option<&Roles>) -> Result<Option<Roles>, Denial> {
        let is_set = self.effect.proposals.iter().any(|of| matches!(of.act, Act::SetExtensions(_)));
        let held = of(self.mls);
        let next =
            wanted.or(held.as_ref().filter(|_| !is_set)).map(|roles| roles.among(&self.members_after()));
        let next = next.filter(|next| Some(next) != held.as_ref());
        if next.is_some() {
            let extensions =
                membership::Extensions { roles: next.clone(), requires_roles: true, changes_others: false };
            self.act(Proposer::Signer, Act::SetExtensions(extensions));
        }
        self.decide().map(|()| next)
    }

    /// The rule that another member's commit breaks. Whether a client may have a second leaf depends on what only the service knows.
    pub(super) fn audit(self) -> Option<Denial> {
        self.decide().err().filter(|denial| *denial != Denial::SecondLeaf)
    }

    fn decide(self) -> Result<(), Denial> {
        let author = self.author().cloned().ok_or(Denial::NotOwn)?;
        let is_member = matches!(self.effect.origin, Origin::Leaf(_));
        let sender = if is_member { roster::Sender::Member } else { roster::Sender::NewMemberCommit };
        let mut state = State::with_leaves(self.mls.epoch().as_u64(), self.leaves, of(self.mls));
        state.merged = self.roster;
        let handshake = Handshake::new(author, Route::Audited, true, sender, Evidence::Verified(self.effect));
        match membership::decide(&state, &NoAccounts, &Event::Handshake(handshake)) {
            Decision::Allow(_) => Ok(()),
            Decision::Deny(denial) => Err(denial),
            Decision::Unknown(_) => Err(Denied::Unverifiable.into()),
        }
    }
}
