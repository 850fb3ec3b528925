//! Who writes to and reads a DeMLS group, judged by the states that this gateway has, so also on a branch and without the cluster.
//!
//! Somebody is a member where the state's tree has a leaf of its. A group whose trees are not published has no members here.

use std::{collections::BTreeSet, sync::Arc};

use group_log::{
    ClientId, EntryId, EntryKind, StateId, View,
    fork::{BranchEntry, ForkView, LeafId, Recorded},
    merge::{Replica, SignedStatement},
};

use super::{
    group::{Core, Group},
    states::{Members, States},
};
use crate::store::StoreError;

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

    /// The same for a branch without leaf ids. One that begins before the stable state has none, because those of its first state are deleted.
    pub(crate) async fn is_branch_verified(self: &Arc<Self>, state: StateId) -> Result<bool, StoreError> {
        let Some(head) = self.rows.head()? else { return Ok(false) };
        Ok(self.has_verified_leaves(&head.state_id)?
            && self.with_states(move |states| states.is_branch_verified(&state)).await?)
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

    /// Whether a client is shown an entry of a branch: one that was made in a state that it was in, or that leads to one. A member of the
    /// log is also shown the handshakes from while a branch had it out. It would otherwise carry out removals that have been undone.
    /// Everybody is shown their own removals and invitations, also from another branch than theirs.
    pub(crate) async fn shows(
        self: &Arc<Self>,
        client: &ClientId,
        entry: &BranchEntry,
    ) -> Result<bool, StoreError> {
        if self.is_in(client, &[entry.parent]).await? || SignedStatement::concerns(&entry.content, client) {
            return Ok(true);
        }
        let state = if entry.is_commit() { entry.id().as_state() } else { entry.parent };
        if self.is_member_after(client, &state).await? {
            return Ok(true);
        }
        if entry.content.kind() == EntryKind::Application {
            return Ok(false);
        }
        // Somebody who has joined since the fork cannot judge the branch.
        let Some((fork, _)) = self.position(&*self.core.lock().await, entry.parent)? else {
            return Ok(false);
        };
        let is_member =
            |roster: Arc<Replica>| roster.tree().device_of(client).is_some_and(|of| !roster.excludes(of));
        Ok(self.is_in(client, &[fork]).await? && self.roster().await?.is_some_and(is_member))
    }
}
