//! The public states of one group, wherever a commit may follow: at the head, and at the ends of branches. They tell whether members
//! could process a public handshake, and what a commit does to the membership.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroUsize,
    sync::Arc,
};

use bytes::Bytes;
use group_log::{
    ClientId, Content, EntryId, EntryKind, Record, StateId, View,
    fork::{BranchEntry, CommitFacts, ForkView, Recorded},
    group_info::{lacks_tree, with_tree},
    membership::{Evidence, Published},
    merge::SignedStatement,
    roster::{Handshakes, Sender},
};
use lru::LruCache;

use super::roster::RosterCache;
use crate::{
    access::sets_roles,
    attachments::Basis,
    limits::{
        MEMBER_BYTES, MEMBERS_PER_GROUP_MAX, PROPOSAL_SEARCH_ENTRIES_MAX, REPLAY_COMMITS_MAX,
        STATES_PER_GROUP_MAX,
    },
    mls::{
        self, Checked, CommitInvalid, GroupInfoIn, GroupInfos, MessageIn, MessageKind, Outline, ParseError,
        Problem, PublicState, SignatureCheck, Step, TreeView, admit_demls_commit, stored_group_info,
        without_state,
    },
    store::{GroupRows, Leaves, StoreError},
    wire,
};

/// What a handshake is, as far as it can be seen.
#[derive(Clone, Debug)]
pub struct Looked {
    /// For a commit, what it does to the membership; empty where that is not known.
    pub facts: CommitFacts,
    /// For a commit, the leaves after it.
    pub leaves: Option<Leaves>,
    pub kind: MessageKind,
    pub sender: Sender,
    /// What is known of a handshake; nothing for an application message.
    pub evidence: Option<Evidence>,
    /// Whether commits are verified in the state that it was made in. Looked up only for a handshake that is not verified itself, or sets roles.
    pub handshakes: Handshakes,
    /// What its GroupInfo offers.
    pub published: Published,
    /// For a lean commit: its GroupInfo, and the basis of the state that it was made in.
    pub group_infos: Option<GroupInfos>,
    pub basis: Option<Basis>,
    /// Whether a client may submit or upload it. An entry that another gateway has accepted is kept regardless.
    pub admission: Result<(), LookError>,
}

/// Why a handshake is refused.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LookError {
    /// No member could process it.
    #[error(transparent)]
    Invalid(#[from] CommitInvalid),
    /// What came with it does not fit.
    #[error(transparent)]
    Parse(#[from] ParseError),
    /// The storage failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// A handshake and what came with it.
pub(crate) struct Handshake<'a> {
    /// The state it was made in.
    pub parent: StateId,
    pub id: EntryId,
    pub message: &'a MessageIn,
    pub bytes: &'a Bytes,
    /// With a commit: the GroupInfo after it.
    pub group_info: Option<&'a GroupInfoIn>,
    /// With a commit: the KeyPackageRefs of its Welcome.
    pub welcome: Option<&'a [Vec<u8>]>,
}

/// The public states that are kept, and what is needed to make others.
pub(crate) struct States {
    pub(super) rows: GroupRows,
    pub(super) roster: RosterCache,
    kept: LruCache<StateId, PublicState>,
    /// Who is in states.
    members: LruCache<StateId, Members>,
    /// States of branches that [`States::is_branch_verified`] has confirmed.
    verified: LruCache<StateId, ()>,
    /// Proposals on branches, by the state they were made in.
    proposals: BTreeMap<StateId, BTreeSet<EntryId>>,
    branch: BTreeMap<EntryId, BranchEntry>,
}

/// The clients in a state.
pub(crate) type Members = Arc<BTreeSet<ClientId>>;

/// Where a state comes from.
struct Source {
    group_info: Bytes,
    /// The GroupInfo is among the attachments of a log entry, so a gateway has verified it and the commit.
    is_attached: bool,
    /// The commit that leads to it, and the state before; absent for the first state.
    commit: Option<(Bytes, StateId)>,
    /// Number of its entry, if it is canonical.
    seq: Option<u64>,
    basis: Option<Basis>,
}

impl States {
    pub(crate) fn new(rows: GroupRows) -> Self {
        let most = const { NonZeroUsize::new(STATES_PER_GROUP_MAX).expect("the bound is not zero") };
        let (proposals, branch) = (BTreeMap::new(), BTreeMap::new());
        let remembered = const { NonZeroUsize::new(MEMBERS_PER_GROUP_MAX).expect("the bound is not zero") };
        let (kept, members, verified) =
            (LruCache::new(most), LruCache::new(remembered), LruCache::new(remembered));
        Self { rows, roster: RosterCache::default(), kept, members, verified, proposals, branch }
    }

    /// Who is in a state, if that was asked for before.
    pub(crate) fn known_members(&mut self, at: &StateId) -> Option<Members> {
        self.members.get(at).cloned()
    }

    /// Who is in a state, if its tree can be seen. The names in a tree that is not authentic count too: its author could have published
    /// an authentic one with the same names, and without members nobody could repair the group.
    pub(crate) fn members(&mut self, at: &StateId) -> Result<Option<Members>, StoreError> {
        if let Some(known) = self.known_members(at) {
            return Ok(Some(known));
        }
        self.keep_state(at)?;
        let members = match self.kept.get(at).map(PublicState::members) {
            None if self.handshakes(at)? == Handshakes::Opaque => {
                self.source(at)?.and_then(|source| stored_group_info(&source.group_info).ok()?.members)
            }
            members => members,
        };
        let Some(members) = members.map(Arc::new) else { return Ok(None) };
        self.members.put(*at, Arc::clone(&members));
        Ok(Some(members))
    }

    /// What the membership rules need of a state, if its tree can be seen. With `only`, no other leaf than that one.
    pub(crate) fn view(&mut self, at: &StateId, only: Option<u32>) -> Result<Option<TreeView>, StoreError> {
        self.keep_state(at)?;
        Ok(self.kept.get(at).map(|state| state.view(only)))
    }

    /// Whether the author of an entry has signed its statement, with the key that it has in the state `at`.
    pub(super) fn verifies_statement(
        &mut self,
        at: &StateId,
        entry: &BranchEntry,
        signed: &SignedStatement,
    ) -> Result<bool, StoreError> {
        self.keep_state(at)?;
        let content = signed.statement.to_be_signed(self.rows.id(), &entry.parent, &entry.author);
        Ok(self
            .kept
            .get(at)
            .is_some_and(|state| state.has_signed(&entry.author, &content, &signed.signature)))
    }

    /// The memory that it holds of what can be rebuilt, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let members: usize = self.members.iter().map(|(_, members)| members.len()).sum();
        MEMBER_BYTES * (1 + members)
            + self.roster.bytes()
            + self.kept.iter().map(|(_, state)| state.estimated_bytes()).sum::<usize>()
    }

    /// Drops what can be rebuilt.
    pub(super) fn clear(&mut self) {
        self.kept.clear();
        self.members.clear();
        self.roster = RosterCache::default();
    }

    /// The whole GroupInfo of a state, if one came with the entry that leads to it.
    pub(crate) fn group_info(&mut self, at: &StateId) -> Result<Option<Bytes>, StoreError> {
        let Some(Source { group_info, .. }) = self.source(at)? else { return Ok(None) };
        if !lacks_tree(&group_info) {
            return Ok(Some(group_info).filter(|info| !info.is_empty()));
        }
        self.keep_state(at)?;
        let tree = self.kept.get(at).map(PublicState::tree);
        Ok(tree.and_then(|tree| with_tree(&group_info, &tree)).map(Bytes::from))
    }

    /// A state as an unsigned GroupInfo if commits are verified against it, and whether its handshakes are opaque.
    pub(crate) fn verified_state(&mut self, at: &StateId) -> Result<(Option<Bytes>, bool), StoreError> {
        if self.handshakes(at)? == Handshakes::Opaque {
            return Ok((None, true));
        }
        self.keep_state(at)?;
        Ok((self.kept.get(at).and_then(PublicState::unsigned_group_info), false))
    }

    /// Holds a message against the state that it was made in.
    pub(crate) fn look(&mut self, handshake: &Handshake<'_>) -> Result<Looked, LookError> {
        let MessageIn { kind, sender, .. } = *handshake.message;
        let mut looked = Looked {
            facts: CommitFacts::default(),
            leaves: None,
            kind,
            sender,
            evidence: None,
            handshakes: Handshakes::Undecided,
            published: Published::default(),
            group_infos: None,
            basis: None,
            admission: Ok(()),
        };
        if kind == MessageKind::Application {
            return Ok(looked);
        }
        let (evidence, checked) = match self.examine(handshake) {
            // The state is only the last committer's claim, and must not keep a member from resyncing.
            Err(LookError::Invalid(_))
                if sender == Sender::NewMemberCommit
                    && handshake.group_info.is_some()
                    && self.handshakes(&handshake.parent)? == Handshakes::Opaque =>
            {
                (without_state(handshake.bytes, handshake.group_info), None)
            }
            examined => examined?,
        };
        looked.admission = self.admit(handshake, checked.is_some());
        if sets_roles(&evidence) {
            looked.handshakes = self.handshakes(&handshake.parent)?;
        }
        if let Some(info) = handshake.group_info {
            let has_roles = sets_roles(&evidence)
                || self.kept.peek(&handshake.parent).is_some_and(|state| state.roles().is_some());
            looked.published = info.published(has_roles, true);
        }
        looked.evidence = Some(evidence);
        let after = handshake.id.as_state();
        match checked {
            None => {
                handshake.group_info.map_or(Ok(()), GroupInfoIn::require_whole)?;
                looked.handshakes = self.handshakes(&handshake.parent)?;
            }
            Some(Checked::Proposal(_)) => {}
            Some(Checked::Commit(staged)) if staged.successor().is_some() => {
                let problem = Problem::Unexpected(
                    "a DeMLS group does not support ReInit: close it and create another group",
                );
                return Err(ParseError::new("message", problem).into());
            }
            Some(Checked::Commit(staged)) => {
                if let Some(infos) = &staged.group_infos {
                    looked.group_infos = Some(infos.clone());
                    looked.basis = self.source(&handshake.parent)?.and_then(|source| source.basis);
                }
                if let Some(before) = self.rows.leaves(&handshake.parent)?
                    && let Some(facts) = before.facts(&staged.membership(), &after)
                {
                    (looked.leaves, looked.facts) = (before.after(&facts, &after), facts);
                }
            }
        }
        Ok(looked)
    }

    fn admit(&self, handshake: &Handshake<'_>, is_verified: bool) -> Result<(), LookError> {
        let Handshake { message, bytes, group_info, .. } = *handshake;
        let parent = self.kept.peek(&handshake.parent);
        let unverified = group_info.filter(|_| !is_verified);
        parent.map_or(Ok(()), |state| state.admit(message.kind, bytes, unverified))?;
        unverified.map_or(Ok(()), GroupInfoIn::admit_unverified)?;
        match message.kind {
            MessageKind::Commit => admit_demls_commit(parent, bytes, group_info),
            _ => Ok(()),
        }
    }

    /// Verifies a handshake as far as that can be done.
    fn examine(&mut self, handshake: &Handshake<'_>) -> Result<(Evidence, Option<Checked>), LookError> {
        let Handshake { message, bytes, group_info, welcome, .. } = *handshake;
        let without_state = || Ok((without_state(bytes, group_info), None));
        if message.public.is_none() && Outline::of(bytes).is_none() {
            return without_state();
        }
        // A state that has followed others may be poisoned; one that was just made from the nearest GroupInfo is not.
        let mut fresh = false;
        loop {
            let Some(is_new) = self.keep_state(&handshake.parent)? else { return without_state() };
            let Some(state) = self.kept.get(&handshake.parent) else { return without_state() };
            fresh |= is_new;
            if state.epoch() != message.epoch {
                let detail =
                    format!("it is for epoch {}, but its state is in epoch {}", message.epoch, state.epoch());
                return Err(CommitInvalid::new(message.kind, detail).into());
            }
            let unverified = || Ok((state.examine(message.kind, bytes, group_info), None));
            let Some(public) = message.public.as_deref() else { return unverified() };
            // A branch stores each commit with its whole GroupInfo.
            match state.verify(message.kind, public, (group_info, SignatureCheck::Now), welcome) {
                Ok(checked) => return Ok((Evidence::Verified(state.effect(&checked)), Some(checked))),
                Err(LookError::Invalid(error)) if error.lacks_proposal && state.hidden_proposals => {
                    return unverified();
                }
                Err(error) if fresh => return Err(error),
                Err(_) => {
                    self.kept.clear();
                    fresh = true;
                }
            }
        }
    }

    /// Whether commits are verified in a state: they are after a member's public commit. Where none is found any more, nothing is let pass
    /// for that.
    fn handshakes(&self, state: &StateId) -> Result<Handshakes, StoreError> {
        let mut at = *state;
        for _ in 0..REPLAY_COMMITS_MAX {
            let Some(source) = self.source(&at)? else { break };
            let Some((commit, parent)) = source.commit else { return Ok(Handshakes::Undecided) };
            match Outline::of(&commit) {
                None => return Ok(Handshakes::Opaque),
                Some(Outline { sender: Some(_), .. }) => break,
                // External commits are public in every group.
                Some(_) => at = parent,
            }
        }
        Ok(Handshakes::Verified)
    }

    /// Verifies the commits that lead from a state of the log to `state`.
    pub(super) fn is_branch_verified(&mut self, state: &StateId) -> Result<bool, StoreError> {
        let (mut at, mut commits) = (*state, Vec::new());
        while self.verified.get(&at).is_none() {
            match self.source(&at)? {
                Some(Source { seq: Some(_), .. }) => break,
                Some(Source { commit: Some((bytes, parent)), group_info, .. })
                    if commits.len() < REPLAY_COMMITS_MAX =>
                {
                    commits.push((parent, bytes, group_info, at));
                    at = parent;
                }
                _ => return Ok(false),
            }
        }
        for (parent, bytes, info, after) in commits.into_iter().rev() {
            let info = (!info.is_empty()).then(|| mls::group_info(&info)).transpose();
            let (Ok(message), Ok(info)) = (mls::message(&bytes), info) else { return Ok(false) };
            let (id, group_info) = (after.into(), info.as_ref());
            match self.examine(&Handshake {
                parent,
                id,
                message: &message,
                bytes: &bytes,
                group_info,
                welcome: None,
            }) {
                Ok((_, Some(Checked::Commit(_)))) => self.verified.put(after, ()),
                Err(LookError::Store(error)) => return Err(error),
                _ => return Ok(false),
            };
        }
        Ok(true)
    }

    /// Takes in an entry of a branch.
    pub(crate) fn took_branch(&mut self, entry: &BranchEntry) {
        let id = entry.id();
        if let Content::Proposal { message } = &entry.content {
            self.proposals.entry(entry.parent).or_default().insert(id);
            self.took_proposal(&entry.parent, message);
        }
        if entry.content.kind() != EntryKind::Application {
            self.branch.insert(id, entry.clone());
        }
    }

    /// Forgets entries of branches.
    pub(crate) fn dropped(&mut self, ids: &[EntryId]) {
        for id in ids {
            if let Some(entry) = self.branch.remove(id)
                && let Some(proposals) = self.proposals.get_mut(&entry.parent)
            {
                proposals.remove(id);
                if proposals.is_empty() {
                    self.proposals.remove(&entry.parent);
                }
            }
        }
    }

    /// Takes in a proposal of the log.
    pub(crate) fn took_proposal(&mut self, state: &StateId, message: &Bytes) {
        if let Some(state) = self.kept.peek_mut(state) {
            state.take_in_proposal(message);
        }
    }

    /// Sees to it that a state is kept, if it can be seen. Returns whether it was made afresh from its GroupInfo.
    fn keep_state(&mut self, at: &StateId) -> Result<Option<bool>, StoreError> {
        if self.kept.contains(at) {
            return Ok(Some(false));
        }
        let Some((state, is_new)) = self.make(at)? else { return Ok(None) };
        self.kept.put(*at, state);
        Ok(Some(is_new))
    }

    /// Goes back to the nearest state that is kept or whose GroupInfo shows the tree, and forward from there.
    fn make(&mut self, wanted: &StateId) -> Result<Option<(PublicState, bool)>, StoreError> {
        // The steps of each epoch, the newest epoch first.
        let (mut at, mut way) = (*wanted, Vec::new());
        let (state, is_new) = loop {
            let Some(source) = self.source(&at)? else { return Ok(None) };
            if let Some(kept) = self.kept.pop(&at) {
                break (kept, false);
            }
            let proposals = self.proposals(&at, source.seq)?;
            if let Some(built) = PublicState::load(&source.group_info, source.is_attached) {
                way.push(proposals);
                break (built, at == *wanted);
            }
            let Some((commit, parent)) = source.commit.filter(|_| way.len() < REPLAY_COMMITS_MAX) else {
                return Ok(None);
            };
            let attached_info = source.is_attached.then_some(source.group_info);
            way.push([vec![Step::Commit { message: commit, attached_info }], proposals].concat());
            at = parent;
        };
        Ok(state.replay(way.into_iter().rev().flatten()).map(|state| (state, is_new)))
    }

    /// The entry that the states from this one on are built from, if they can be seen: what comes before it is not needed for them.
    pub(super) fn base(&self, state: &StateId) -> Result<Option<u64>, StoreError> {
        let mut at = *state;
        for _ in 0..=REPLAY_COMMITS_MAX {
            let Some(source) = self.source(&at)? else { return Ok(None) };
            if PublicState::load(&source.group_info, source.is_attached).is_some() {
                return Ok(source.seq);
            }
            let Some((_, parent)) = source.commit else { return Ok(None) };
            at = parent;
        }
        Ok(None)
    }

    fn source(&self, state: &StateId) -> Result<Option<Source>, StoreError> {
        let id = EntryId::from(*state);
        if let Some(Recorded::Canonical { seq, is_state: true, .. }) = self.rows.recorded(&id)? {
            let Some(stored) = self.rows.entry(seq)? else { return Ok(None) };
            let group_info = wire::group_info(&stored.entry).cloned().unwrap_or_default();
            let (basis, is_attached) = (Basis::after(&stored.entry), stored.entry.attachments.is_some());
            let content = stored.entry.content.map(Content::try_from);
            let before = |record: Record| record.state_after;
            return Ok(match content {
                Some(Ok(Content::Create(_))) => {
                    Some(Source { group_info, is_attached, commit: None, seq: Some(seq), basis })
                }
                Some(Ok(Content::Commit(commit))) => {
                    self.rows.record(seq.saturating_sub(1))?.map(|record| Source {
                        group_info,
                        is_attached,
                        commit: Some((commit.message, before(record))),
                        seq: Some(seq),
                        basis,
                    })
                }
                _ => None,
            });
        }
        let entry = match self.branch.get(&id) {
            Some(entry) => Some(entry.clone()),
            None => self.rows.dead_bodies(&id)?.remove(&id),
        };
        Ok(entry.and_then(|BranchEntry { parent, content, .. }| match content {
            Content::Commit(commit) => Some(Source {
                group_info: commit.group_info,
                is_attached: false,
                commit: Some((commit.message, parent)),
                seq: None,
                basis: None,
            }),
            _ => None,
        }))
    }

    /// The proposals that were made in a state: a commit may refer to them. `seq` is the entry that leads to it, if that is canonical.
    fn proposals(&self, at: &StateId, seq: Option<u64>) -> Result<Vec<Step>, StoreError> {
        let mut steps = Vec::new();
        if let Some((seq, begun)) = seq.zip(seq.map(|seq| self.rows.record(seq)).transpose()?.flatten()) {
            let ends = self.rows.commit_ending(begun.epoch_after)?.map(|commit| commit.seq);
            let end = ends.unwrap_or(self.rows.head()?.map_or(0, |head| head.seq));
            steps.extend((end.saturating_sub(seq) > PROPOSAL_SEARCH_ENTRIES_MAX).then_some(Step::Unread));
            for number in (seq + 1..=end).take(PROPOSAL_SEARCH_ENTRIES_MAX as usize) {
                let Some(record) = self.rows.record(number)? else { break };
                if record.kind == EntryKind::Proposal && record.state_id == *at {
                    steps.extend(self.rows.entry(number)?.and_then(|stored| Step::of(&stored.entry)));
                }
            }
        }
        for id in self.proposals.get(at).into_iter().flatten() {
            if let Some(Content::Proposal { message }) = self.branch.get(id).map(|entry| &entry.content) {
                steps.push(Step::Proposal(message.clone()));
            }
        }
        Ok(steps)
    }
}

/// The membership of the state `id`, which a new group begins in.
pub(crate) fn first_facts(state: &PublicState, id: &StateId) -> CommitFacts {
    CommitFacts { author: None, removes: Vec::new(), adds: Leaves::first(id, state.occupied()).all() }
}
