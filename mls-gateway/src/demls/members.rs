//! Who writes to and reads a DeMLS group, judged by the states that this gateway has, so also on a branch and without the cluster.
//!
//! Somebody is a member where the state's tree has a leaf of its. A group whose trees are not published has no members here.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use group_log::{
    ClientId, EntryId, StateId, View,
    fork::{BranchEntry, CommitFacts, ForkView, LeafId, Recorded},
};

use super::{
    group::{Core, Group},
    states::{Members, States},
    store::StoreError,
};
use crate::{limits::LEAF_INDEX_MAX, mls::Membership};

impl Group {
    /// Who is in a state; nothing if its tree is not seen.
    pub async fn members(self: &Arc<Self>, state: &StateId) -> Result<Option<Members>, StoreError> {
        if let Some(known) = self.states.lock().known_members(state) {
            return Ok(Some(known));
        }
        let state = *state;
        self.with_states(move |states| states.members(&state)).await
    }

    /// Works with the public states, which may have to be rebuilt, on a thread that may block.
    pub(super) async fn with_states<T: Send + 'static, E: From<StoreError> + Send + 'static>(
        &self,
        work: impl FnOnce(&mut States) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        let (id, states, budget) = (self.id.clone(), Arc::clone(&self.states), Arc::clone(&self.budget));
        let done = tokio::task::spawn_blocking(move || {
            let mut locked = states.lock();
            let (result, bytes) = (work(&mut locked), locked.bytes());
            drop(locked);
            budget.account(&id, &states, bytes);
            result
        });
        done.await.unwrap_or_else(|error| Err(StoreError::Database(error.to_string()).into()))
    }

    /// One of the states that the group can go on from and that a client is in. Those of branches come first.
    pub(crate) async fn end_with(self: &Arc<Self>, client: &ClientId) -> Result<Option<StateId>, StoreError> {
        let ends = self.ends(&*self.core.lock().await)?;
        for end in ends {
            if self.is_in(client, &[end]).await? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    async fn is_in(self: &Arc<Self>, client: &ClientId, states: &[StateId]) -> Result<bool, StoreError> {
        for state in states {
            if self.members(state).await?.is_some_and(|members| members.contains(client)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// A client is in one of the states that the group can go on from here.
    pub async fn is_member(self: &Arc<Self>, client: &ClientId) -> Result<bool, StoreError> {
        Ok(self.end_with(client).await?.is_some())
    }

    /// Everybody who is in one of the states that the group can go on from here.
    pub async fn everybody(self: &Arc<Self>) -> Result<BTreeSet<ClientId>, StoreError> {
        let ends = self.ends(&*self.core.lock().await)?;
        let mut everybody = BTreeSet::new();
        for end in &ends {
            everybody.extend(self.members(end).await?.iter().flat_map(|members| members.iter().cloned()));
        }
        Ok(everybody)
    }

    /// A client is in one of the states that come after this one; if none does, in one that the group can go on from.
    pub(crate) async fn is_member_after(
        self: &Arc<Self>,
        client: &ClientId,
        state: &StateId,
    ) -> Result<bool, StoreError> {
        let core = self.core.lock().await;
        let ends = self.ends(&core)?;
        let mut after = Vec::new();
        for end in &ends {
            if self.comes_after(&core, state, end)? {
                after.push(*end);
            }
        }
        drop(core);
        self.is_in(client, if after.is_empty() { &ends } else { &after }).await
    }

    /// The states that the group can go on from: where the log ends, unless a branch goes on from there, and the ends of branches.
    fn ends(&self, core: &Core) -> Result<Vec<StateId>, StoreError> {
        let commits: Vec<_> = core.unrecorded_commits().collect();
        let continued: BTreeSet<StateId> = commits.iter().map(|(_, entry)| entry.parent).collect();
        let head = self.rows.head()?.map(|head| head.state_id);
        let ends = commits.iter().map(|(id, _)| id.as_state()).chain(head);
        Ok(ends.filter(|state| !continued.contains(state)).collect())
    }

    /// `end` is `state`, or was reached from it.
    fn comes_after(&self, core: &Core, state: &StateId, end: &StateId) -> Result<bool, StoreError> {
        let epoch = |at: &StateId| -> Result<Option<u64>, StoreError> {
            Ok(match self.rows.recorded(&EntryId::from(*at))? {
                Some(Recorded::Canonical { epoch, is_state: true, .. }) => Some(epoch),
                _ => None,
            })
        };
        let mut at = *end;
        loop {
            if at == *state {
                return Ok(true);
            }
            if let Some(reached) = epoch(&at)? {
                // Of canonical states there is one for each epoch.
                return Ok(epoch(state)?.is_some_and(|from| from <= reached));
            }
            let Some(entry) = core.tree.get(&at.into()) else { return Ok(false) };
            at = entry.parent;
        }
    }

    /// A client was in the state that the log had reached with the entry `seq`.
    pub(crate) async fn was_member_at(
        self: &Arc<Self>,
        client: &ClientId,
        seq: u64,
    ) -> Result<bool, StoreError> {
        match self.rows.record(seq)? {
            Some(record) => self.is_in(client, &[record.state_after]).await,
            None => Ok(false),
        }
    }

    /// Whether the gateways could verify every commit that leads to a state. The leaf ids are derived from verified commits only, and
    /// stay unknown after any other.
    pub(crate) fn has_verified_leaves(&self, state: &StateId) -> Result<bool, StoreError> {
        // Those of old states in the log are deleted, but the head follows from them.
        let head = match self.rows.recorded(&(*state).into())? {
            Some(Recorded::Canonical { .. }) => self.rows.head()?.map(|head| head.state_id),
            _ => None,
        };
        Ok(self.rows.leaves(state)?.is_some()
            || head.map(|head| self.rows.leaves(&head)).transpose()?.flatten().is_some())
    }

    /// The group owes the removal of one of these leaves, or another client has removed it on a branch that is not decided yet.
    pub(crate) async fn is_being_removed(
        &self,
        client: &ClientId,
        leaves: &[LeafId],
    ) -> Result<bool, StoreError> {
        let owed = self.rows.fork()?.owed;
        let core = self.core.lock().await;
        let counts =
            |entry: &&BranchEntry| entry.author != *client && entry.facts.author != Some(LeafId::NOBODY);
        let of_others = core.unrecorded_commits().map(|(_, entry)| entry).filter(counts);
        Ok(of_others.flat_map(|entry| &entry.facts.removes).chain(&owed).any(|leaf| leaves.contains(leaf)))
    }

    /// Whether a client is shown an entry of a branch: one that was made in a state that it was in, or that leads to one.
    pub(crate) async fn shows(
        self: &Arc<Self>,
        client: &ClientId,
        entry: &BranchEntry,
    ) -> Result<bool, StoreError> {
        if self.is_in(client, &[entry.parent]).await? {
            return Ok(true);
        }
        let state = if entry.is_commit() { entry.id().as_state() } else { entry.parent };
        self.is_member_after(client, &state).await
    }
}

/// The occupied leaves of a state's tree.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leaves(BTreeMap<u32, LeafId>);

impl Leaves {
    /// The first members of a group that begins in `state`.
    pub fn first(state: &StateId, indices: impl IntoIterator<Item = u32>) -> Self {
        Self(indices.into_iter().map(|index| (index, LeafId::new(state, index))).collect())
    }

    /// What a commit that leads to `state` does, in the words of the rules; nothing if it names a leaf that is not there.
    pub fn facts(&self, commit: &Membership, state: &StateId) -> Option<CommitFacts> {
        let author = match commit.author {
            Some(index) => Some(*self.0.get(&index)?),
            None => None,
        };
        let removes = commit.removes.iter().map(|index| self.0.get(index).copied()).collect::<Option<_>>()?;
        // RFC 9420 section 7.7: a new member takes the leftmost empty leaf; removals of the same commit come first.
        let is_free = |index: &u32| !self.0.contains_key(index) || commit.removes.contains(index);
        let adds = (0..LEAF_INDEX_MAX).filter(is_free).take(commit.adds);
        Some(CommitFacts { author, removes, adds: adds.map(|index| LeafId::new(state, index)).collect() })
    }

    /// The leaves after a commit that leads to `state`; nothing if its facts do not fit. For a create, what comes before is empty.
    pub fn after(mut self, facts: &CommitFacts, state: &StateId) -> Option<Self> {
        let is_known = facts.author.is_some() || !facts.adds.is_empty();
        let removes: BTreeSet<_> = facts.removes.iter().collect();
        let before = self.0.len();
        self.0.retain(|_, leaf| !removes.contains(leaf));
        if !is_known || self.0.len() + removes.len() != before {
            return None;
        }
        let mut wanted: BTreeSet<_> = facts.adds.iter().copied().collect();
        for index in 0..LEAF_INDEX_MAX {
            if wanted.is_empty() {
                break;
            }
            let leaf = LeafId::new(state, index);
            if wanted.remove(&leaf) && self.0.insert(index, leaf).is_some() {
                return None;
            }
        }
        wanted.is_empty().then_some(self)
    }

    /// The membership at an index.
    pub(crate) fn get(&self, index: u32) -> Option<LeafId> {
        self.0.get(&index).copied()
    }

    /// Every membership.
    pub fn all(&self) -> Vec<LeafId> {
        self.0.values().copied().collect()
    }

    /// Where memberships sit; those that are not members here are left out.
    pub fn indices<'l>(&self, leaves: impl IntoIterator<Item = &'l LeafId>) -> Vec<u32> {
        let wanted: BTreeSet<_> = leaves.into_iter().collect();
        self.0.iter().filter(|(_, leaf)| wanted.contains(leaf)).map(|(index, _)| *index).collect()
    }

    /// For storage: 36 bytes for each.
    pub fn encode(&self) -> Vec<u8> {
        self.0.iter().flat_map(|(index, leaf)| index.to_be_bytes().into_iter().chain(leaf.0)).collect()
    }

    /// Reads [`Leaves::encode`].
    pub fn decode(row: &[u8]) -> Result<Self, StoreError> {
        let (rows, rest) = row.as_chunks::<36>();
        if !rest.is_empty() {
            return Err(StoreError::damaged("the leaves", "a row is truncated"));
        }
        let leaves = rows.iter().map(|row| {
            let ([a, b, c, d], leaf) = (row.first_chunk::<4>().copied().unwrap_or_default(), &row[4..]);
            let leaf = LeafId(leaf.try_into().unwrap_or_default());
            (u32::from_be_bytes([a, b, c, d]), leaf)
        });
        Ok(Self(leaves.collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: StateId = StateId([1; 32]);
    const B: StateId = StateId([2; 32]);
    const C: StateId = StateId([3; 32]);

    #[test]
    fn a_new_member_takes_the_leftmost_leaf_that_is_empty_after_the_removals() {
        let leaves = Leaves::first(&A, [0, 1, 3]);
        let commit = Membership { author: Some(0), removes: [1].into(), adds: 3 };
        let facts = leaves.facts(&commit, &B).unwrap();
        assert_eq!(facts.author, Some(LeafId::new(&A, 0)));
        assert_eq!(facts.removes, [LeafId::new(&A, 1)]);
        assert_eq!(facts.adds, [1, 2, 4].map(|index| LeafId::new(&B, index)));
        let after = leaves.clone().after(&facts, &B).unwrap();
        let expected = [(0, A), (1, B), (2, B), (3, A), (4, B)];
        assert_eq!(after, Leaves(expected.map(|(index, state)| (index, LeafId::new(&state, index))).into()));
        assert_eq!(Leaves::decode(&after.encode()).unwrap(), after);
        assert_eq!(after.indices(&[LeafId::new(&B, 4), LeafId::new(&A, 1), LeafId::new(&A, 3)]), [3, 4]);
    }

    #[test]
    fn a_leaf_is_a_membership_and_not_a_place() {
        let leaves = Leaves::first(&A, [0, 1]);
        let remove = Membership { author: Some(0), removes: [1].into(), adds: 0 };
        let gone = leaves.clone().after(&leaves.facts(&remove, &B).unwrap(), &B).unwrap();
        let add = Membership { author: Some(0), removes: BTreeSet::new(), adds: 1 };
        let back = gone.clone().after(&gone.facts(&add, &C).unwrap(), &C).unwrap();
        assert_eq!(back.0[&1], LeafId::new(&C, 1));
        assert_ne!(back, leaves);
    }

    #[test]
    fn facts_that_do_not_fit_leave_nothing_known() {
        let leaves = Leaves::first(&A, [0, 1]);
        assert_eq!(leaves.facts(&Membership { author: Some(7), ..Membership::default() }, &B), None);
        assert_eq!(leaves.clone().after(&CommitFacts::default(), &B), None, "a private commit");
        let author = Some(LeafId::new(&A, 0));
        let stranger = CommitFacts { author, removes: vec![LeafId([9; 32])], adds: Vec::new() };
        assert_eq!(leaves.clone().after(&stranger, &B), None);
        let taken = CommitFacts { author, removes: Vec::new(), adds: vec![LeafId::new(&B, 1)] };
        assert_eq!(leaves.after(&taken, &B), None, "the leaf is not empty");
    }
}
