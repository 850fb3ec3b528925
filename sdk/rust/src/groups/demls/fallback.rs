//! Sending at a gateway that lacks this client's state and cannot get it: the gateway is cut off, or cannot verify the client's branch.
//!
//! Messages are then encrypted in the gateway's newest state, the fallback state. The client stays in its own state, which is what the app
//! shows and what all changes are made in.

use std::collections::BTreeSet;

use concordat_proto::{convert::CUT_OFF, log::v1::Reason};
use group_log::{ClientId, EntryId, StateId, roles::Role};
use openmls::prelude::MlsGroup;
use tonic::Code;

use super::{
    readers::{Knowledge, Obstacle},
    work::BranchWork,
};
use crate::{
    error::Error,
    groups::common::{Draft, leaving_clients, members, roles},
    limits::GATEWAY_BEHIND_PAUSE,
    model::{CallError, MemberId, Roster},
    store::{
        Removal,
        branch_entries::{self, KnownEntry},
    },
    text,
};

/// The state in which a gateway that is behind takes this client's messages.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fallback {
    pub(crate) state: StateId,
    /// The gateway lacks earlier messages of this client in that state. Its readers would keep only a few of the skipped keys.
    pub(crate) skips_keys: bool,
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
        Fallback { state, skips_keys }: Fallback,
        me: &ClientId,
    ) -> Result<Option<Draft>, Error> {
        // Former states count as dead, and nothing is sent in them.
        if !self.states.contains(&state) || self.is_dead(&state) {
            return Err(gateway_is_behind(Obstacle::NoCommonState));
        }
        if !self.fork.owed.is_empty() {
            return Err(gateway_is_behind("a removal has to build on it"));
        }
        let (known, me) = (self.knowledge(&state)?, me.as_bytes());
        self.look_at(&state, |mls| {
            let surplus = known.surplus(&Roster::of(mls), me).map_err(gateway_is_behind)?;
            if surplus.is_empty() && !skips_keys && !mls.has_pending_proposals() {
                return Ok(None);
            }
            let removed: BTreeSet<_> = surplus.into_iter().map(|leaf| leaf.member).collect();
            let leaves = members(mls).into_iter().filter(|(_, id)| removed.contains(id));
            let repeated = leaves.map(|(leaf, _)| leaf).collect();
            let mut draft = Draft { repeated, skips_proposed_adds: true, ..Draft::of_proposals(true) };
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

    /// The removals of undecided commits that this client has read, and that do not precede `state`. They lapse with their states when their
    /// gateway is evicted, because it may never report them.
    fn undecided_removals(&self, state: &StateId) -> impl Iterator<Item = &Removal> {
        let line: BTreeSet<_> = self.line(state).collect();
        self.fork.removals.iter().filter(move |removal| {
            let commit = StateId(removal.commit);
            !(removal.is_undone || line.contains(&commit))
                && self.nodes.get(&commit).is_some_and(|node| node.processed && node.verdict.is_none())
                && self.states.contains(&commit)
                && self.additions_after(removal).next().is_none()
        })
    }

    /// The removals on the branch of this client's last message that its own state lacks.
    pub(crate) fn removals_behind_last_message(&self) -> Result<Vec<Removal>, Error> {
        let (Some(last), Some(current)) = (self.fork.last_sent(), self.fork.current()) else {
            return Ok(Vec::new());
        };
        let (sent_in, mut removals) = (StateId(last.state), Vec::new());
        // The branches of a state in the log may only compete with the client's own.
        let has_left = sent_in != current && (self.is_in_log(&current) || !self.is_in_log(&sent_in));
        for removal in self.undecided_removals(&current).filter(|_| has_left) {
            let commit = StateId(removal.commit);
            if (self.descends(&sent_in, &commit) || self.descends(&commit, &sent_in))
                && !self.descends(&commit, &current)
                && !self.was_removed_since(&removal.member.0, &commit)?
            {
                removals.push(removal.clone());
            }
        }
        Ok(removals)
    }

    /// Whether one of those holds back messages in this client's own state. It does not repeat them, because that would withdraw an
    /// invitation that may have followed on their branch.
    pub(super) fn awaits_removal(&self) -> Result<bool, Error> {
        let removals = self.removals_behind_last_message()?;
        Ok(!removals.is_empty()
            && self.look(|mls| removals.iter().any(|of| self.is_due(mls, &of.by, &of.member)))?)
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
        // Another member's repetition may be all that this client knows of a removal in the log.
        let is_news = |removal: &&Removal| !(removal.was_owed && removed.contains(&removal.member.0));
        let undecided = self.undecided_removals(fallback).filter(is_news).chain(&self.fork.late_removals);
        let undecided = undecided.map(|removal| removal.member.0.clone()).collect();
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
