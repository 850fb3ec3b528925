//! Sending at a gateway that lacks this client's state and cannot get it: the gateway is cut off, or cannot verify the client's branch.
//!
//! Messages are then encrypted in the gateway's newest state, the fallback state. The client stays in its own state, which is what the app
//! shows and what all changes are made in.

use std::collections::BTreeSet;

use concordat_proto::{convert::CUT_OFF, log::v1::Reason};
use group_log::{ClientId, EntryId, StateId, merge::Device, roles::Role};
use openmls::prelude::MlsGroup;
use tonic::Code;

use super::{
    readers::{Knowledge, Obstacle},
    roster::tree_of,
    work::BranchWork,
};
use crate::{
    error::Error,
    groups::common::{Draft, DueLeaf, due_leaves, leaving_clients, members, roles},
    limits::GATEWAY_BEHIND_PAUSE,
    model::{CallError, MemberId, MemberKey, Roster},
    store::branch_entries::{self, KnownEntry},
    text,
};

/// The state in which a gateway that is behind takes this client's messages.
pub(crate) struct Fallback {
    pub(crate) state: StateId,
    /// The gateway lacks earlier messages of this client in that state. Its readers would keep only a few of the skipped keys.
    pub(crate) skips_keys: bool,
    /// The leaves of that state which anybody may remove, as the gateway says.
    pub(crate) due: Vec<DueLeaf>,
}

/// The error for work that has to wait until the gateway has this client's state.
pub(crate) fn gateway_is_behind(consequence: impl std::fmt::Display) -> Error {
    let message = format!(
        "the gateway lacks this client's latest commit, and {consequence}; use another gateway, or try again when \
         the partition has ended"
    );
    // The work stays stored, and no caller waits for a partition to end.
    let (retry_after, facts) = (Some(GATEWAY_BEHIND_PAUSE), [(CUT_OFF.to_owned(), true.to_string())].into());
    CallError {
        retry_after,
        facts,
        ..CallError::refused(Code::FailedPrecondition, Reason::BranchGap, message)
    }
    .into()
}

impl BranchWork<'_> {
    pub(crate) fn known_commits(&self) -> Vec<EntryId> {
        self.nodes.values().map(|node| node.id).collect()
    }

    /// The end of the longest branch that continues the log of a gateway, which has these `commits`. `None` if this client cannot send there.
    pub(crate) fn fallback_state(&self, commits: &BTreeSet<EntryId>, log_seq: u64) -> Option<StateId> {
        let head = self.head_at(log_seq)?;
        let continues = |node: &&KnownEntry| {
            let state = node.id.as_state();
            commits.contains(&node.id)
                && !self.states.is_pending(&state)
                && self.descends(&state, &head)
                && self.lost_by(&state).all(|seq| seq > log_seq)
        };
        let end = self.nodes.values().filter(continues).max_by_key(|node| node.epoch);
        Some(end.map_or(head, |node| node.id.as_state()))
    }

    /// Whether this client's last message may have gone to a gateway that is behind, or the next one may have been refused there.
    pub(crate) fn may_have_fallen_back(&self) -> Result<bool, Error> {
        let was_refused =
            self.outbox.iter().any(|item| item.message.is_empty() && (item.is_submitted() || item.is_name()));
        let elsewhere = self.fork.last_sent().filter(|last| self.fork.current() != Some(StateId(last.state)));
        let node = elsewhere.map(|last| self.node(&EntryId(last.entry))).transpose()?.flatten();
        Ok(was_refused
            || (elsewhere.is_some() && self.is_on_branch())
            || node.is_some_and(|node| node.verdict.is_none()))
    }

    /// Entries that a gateway has only if it has all of this client's messages in `state`.
    pub(crate) fn own_messages_in(&self, state: &StateId) -> Result<Vec<EntryId>, Error> {
        match self.fork.last_sent_in(state) {
            Some(last) => Ok(vec![EntryId(last.entry)]),
            None => Ok(branch_entries::own_messages_in(self.db, &self.group, state)?),
        }
    }

    /// The commit that has to precede a message in the fallback state, if any.
    pub(crate) fn commit_before_message(
        &self,
        Fallback { state, skips_keys, due }: Fallback,
        me: &ClientId,
    ) -> Result<Option<Draft>, Error> {
        // The gateway may not know yet that its branch has lost, but nothing is sent in a former state.
        let fork = self.line(&state).find(|at| self.is_in_log(at));
        let is_former =
            self.is_dead(&state) && fork.is_none_or(|at| self.epoch_of(&at) < self.record.joined_epoch);
        if !self.states.contains(&state) || is_former {
            return Err(gateway_is_behind(Obstacle::NoCommonState));
        }
        if !self.fork.owed.is_empty() {
            return Err(gateway_is_behind("a removal has to build on it"));
        }
        let (mut known, me) = (self.knowledge(&state)?, me.as_bytes());
        let has_list = !self.list_predecessors(&state)?.is_empty();
        self.look_at(&state, |mls| {
            let was_removed = due_leaves(mls, due.iter().filter(|leaf| leaf.was_removed));
            let (mut due, mut tree) = (due_leaves(mls, &due), Roster::of(mls));
            due.remove(&mls.own_leaf_index());
            for (_, leaf) in mls.treesync().full_leaves().filter(|(index, _)| due.contains(index)) {
                tree.0.remove(&MemberKey::of(leaf));
                known.members.0.remove(&MemberKey::of(leaf));
            }
            let surplus = known.surplus(&tree, me).map_err(gateway_is_behind)?;
            if surplus.is_empty()
                && due.is_empty()
                && !skips_keys
                && !has_list
                && !mls.has_pending_proposals()
            {
                return Ok(None);
            }
            let removed: BTreeSet<_> = surplus.into_iter().map(|leaf| leaf.member).collect();
            let leaves = members(mls).into_iter().filter(|(_, id)| removed.contains(id));
            let repeated =
                leaves.map(|(leaf, _)| leaf).chain(due.intersection(&was_removed).copied()).collect();
            let mut draft = Draft { due, repeated, skips_proposed_adds: true, ..Draft::of_proposals(true) };
            draft.intent.remove = removed.iter().cloned().map(MemberId).collect();
            match (roles::check(mls, &self.record, &draft.intent, me), removed.first()) {
                (Err(_), Some(first)) => Err(gateway_is_behind(format_args!(
                    "an admin who uses that gateway has to remove {} there too",
                    text::name(first)
                ))),
                _ => Ok(Some(draft)),
            }
        })?
    }

    /// The devices in `fallback` that have to go, although no commit of the log has removed them yet.
    fn unrepaired_in(&self, fallback: &StateId, current: &StateId) -> Result<BTreeSet<Vec<u8>>, Error> {
        let Some((outlook, log)) = self.outlook()?.zip(self.decided_roster()) else {
            return Ok(BTreeSet::new());
        };
        let own = self.look_at(current, staying)?;
        let (own, unread) = (own.ids(), self.removed_by_unread_decisions(|_| true));
        let is_unrepaired = |device: &Device| {
            let id = device.client().as_bytes();
            match self.must_remove(&outlook, device) {
                true => own.contains(id) || !log.excludes(device),
                false => {
                    own.contains(id)
                        && unread.contains(id)
                        && (!outlook.awaited().contains(device) || self.is_left_out_of_invitation(device))
                }
            }
        };
        let unrepaired = self.look_at(fallback, tree_of)?.devices.into_iter().filter(is_unrepaired);
        Ok(unrepaired.map(|device| device.client().as_bytes().to_vec()).collect())
    }

    fn knowledge(&self, fallback: &StateId) -> Result<Knowledge, Error> {
        let current = self.active()?;
        let own: BTreeSet<_> = self.line(&current).collect();
        let common = self.line(fallback).find(|state| own.contains(state));
        let shared: BTreeSet<_> = common.iter().flat_map(|state| self.line(state)).collect();
        let common = self.roster(common)?.ok_or_else(|| gateway_is_behind(Obstacle::NoCommonState))?;

        let is_newer = |commit: &StateId| own.contains(commit) && !shared.contains(commit);
        let removals = self.fork.removals.iter().filter(|removal| is_newer(&StateId(removal.commit)));
        let removed: BTreeSet<_> = removals.map(|removal| removal.member.0.clone()).collect();
        let older: BTreeSet<_> = self.line(fallback).take_while(|state| !own.contains(state)).collect();
        let additions = self.fork.additions.iter().filter(|added| older.contains(&StateId(added.commit)));
        let undecided = self.unrepaired_in(fallback, &current)?;
        let (members, banned) = self.look_at(&current, |mls| (staying(mls), banned(mls)))?;
        Ok(Knowledge {
            members,
            common,
            removed,
            is_final: self.is_in_log(&current),
            undecided,
            banned,
            additions: additions.map(|added| (added.by.clone(), added.invitee.clone())).collect(),
        })
    }
}

fn staying(mls: &MlsGroup) -> Roster {
    let (mut roster, leaving) = (Roster::of(mls), leaving_clients(mls));
    roster.0.retain(|leaf| !leaving.contains(&leaf.member));
    roster
}

fn banned(mls: &MlsGroup) -> BTreeSet<Vec<u8>> {
    roles::of(mls).iter().flat_map(|roles| roles.holders(Role::Banned)).map(<[u8]>::to_vec).collect()
}
