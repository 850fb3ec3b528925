//! What the file remembers of a DeMLS group beside what it remembers of every group.

use std::{collections::BTreeSet, ops::Range};

use group_log::{EntryId, StateId};
use serde::{Deserialize, Serialize};

use crate::{
    intents::{Action, Origin, StoredIntent},
    limits::{MAX_BRANCH_ADDITIONS, MAX_NAMED_PROPOSALS_TO_LEAVE, MAX_SEEN_DECISIONS},
    model::{LeftReason, MemberId, MemberKey, hexed},
};

/// A client's position and pending repairs in a group that can have branches.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForkRecord {
    /// The state that this client acts in; empty if it stands nowhere.
    #[serde(with = "hexed")]
    current: Vec<u8>,
    /// The sequence number up to which the log is marked `Stable`.
    pub stable: u64,
    /// Members that must be removed before any other change.
    pub owed: Vec<OwedRemoval>,
    /// The changes that were made on losing branches, and that this client will repeat. This is a view that is
    /// filled in by [`Store::group_record`](super::Store::group_record).
    #[serde(skip)]
    pub again: Again,
    /// Removals that branch commits made, as this client read them itself. Forgotten with the commit.
    pub(crate) removals: Vec<Removal>,
    /// How the current state differs from the roster. It is stored so that a quiet group need not be loaded.
    #[serde(default, skip_serializing_if = "Repairs::is_empty")]
    pub(crate) repairs: Repairs,
    /// Why the roster has this device out, while the log still has its leaf.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) exclusion: Option<LeftReason>,
    /// Removals that were not repaired when this client got a new leaf, or was upgraded. Its next roster starts with them.
    #[serde(default, rename = "late_removals", skip_serializing_if = "Vec::is_empty")]
    pub(crate) inherited_removals: Vec<InheritedRemoval>,
    /// This client has resynced, and the log has had nothing but resyncs since. So a removal may be owed for a branch that it has not read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) may_owe_unseen: bool,
    /// The sequence number of the last entry with a name.
    #[serde(default)]
    pub(crate) named_at: u64,
    /// Number of the next message.
    pub(crate) next_message: u64,
    /// Arrival number of the newest undecided entry.
    #[serde(default)]
    pub(crate) arrivals: u64,
    /// The last branch entry that a subscription has delivered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) delivered: Option<Delivered>,
    /// Which undecided entries a gateway is known to have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) uploaded: Option<Uploaded>,
    /// The gateway that has last named itself.
    #[serde(default, with = "hexed", skip_serializing_if = "Vec::is_empty")]
    pub(crate) gateway: Vec<u8>,
    /// Another gateway may have accepted the own entries up to this arrival number, and may report them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) moved_up_to: Option<u64>,
    /// The next message waits for a commit that lists the undecided messages up to this arrival number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) list_up_to: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_sent: Option<LastSent>,
    /// The last Welcome from a branch that this client has used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) welcome: Option<BranchWelcome>,
    /// Clients that commits outside the log have added, as this client read them itself. Forgotten with the commit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) additions: Vec<Addition>,
    /// Additions that were not repaired when this client was upgraded from a version without a roster.
    #[serde(default, rename = "lost_additions", skip_serializing_if = "Vec::is_empty")]
    pub(crate) inherited_additions: Vec<Addition>,
    /// Undecided decisions that this client's roster lacks, although its own have seen them: those of an evicted gateway, the
    /// restrictions that the member who added it on a branch had seen, and removals that it cannot verify.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    seen: Vec<SeenDecision>,
    /// Members whom a decision removes that is too old for this client's roster.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) too_old_removals: BTreeSet<MemberId>,
    /// The person whom this device is promoting only because it signs out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) heir: Option<MemberId>,
    /// The encoded roles of the last state in which this client was a member on a branch only. The log may have nobody else who can verify them.
    #[serde(default, with = "hexed", skip_serializing_if = "Vec::is_empty")]
    pub(crate) branch_roles: Vec<u8>,
    /// Own removals that the log has recorded, and that this client's roster cannot judge. A gateway knows whether they count.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) unjudged: Vec<UnjudgedRemoval>,
    /// The first proposals of this client's current request to leave. Each epoch needs another.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    proposals_to_leave: Vec<SeenDecision>,
    /// For each author, the last late message that this client could not decrypt, until they have sent it again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) awaited_resends: Vec<AwaitedResend>,
    /// Whom this client's messages on branches were written without, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) left_out: Vec<LeftOut>,
    /// Only a branch has added this device, and its last gateway lacks that branch.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_unknown_to_gateway: bool,
}

/// Consecutive own messages, and the people who were removed or banned by then.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeftOut {
    /// The number of the first message.
    pub(crate) first: u64,
    /// That of the next own message for other readers, once there is one.
    pub(crate) end: Option<u64>,
    pub(crate) people: BTreeSet<MemberId>,
}

impl LeftOut {
    pub(crate) fn numbers(&self) -> Range<u64> {
        self.first..self.end.unwrap_or(u64::MAX)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AwaitedResend {
    pub(crate) author: MemberId,
    /// The entry that it was first encrypted as.
    #[serde(with = "hexed")]
    pub(crate) entry: [u8; 32],
    /// The sequence number of the `Late` mark.
    pub(crate) seq: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UnjudgedRemoval {
    #[serde(with = "hexed")]
    pub(crate) commit: [u8; 32],
    pub(crate) call: u64,
    pub(crate) action: Action,
}

/// The id of a handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct SeenDecision(#[serde(with = "hexed")] [u8; 32]);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Repairs {
    /// The first of the devices that await a leaf.
    pub(crate) add: Vec<MemberId>,
    /// The first of the devices whose leaves have to go before the next message.
    pub(crate) remove: Vec<MemberId>,
    pub(crate) roles: bool,
    /// The log justifies some of it. The rest follows from handshakes that the log has not decided yet.
    pub(crate) is_decided: bool,
}

impl Repairs {
    pub(crate) fn is_empty(&self) -> bool {
        self.add.is_empty() && self.remove.is_empty() && !self.roles
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InheritedRemoval {
    pub(crate) member: MemberId,
}

/// A site offers the Welcome of a branch again and again. Using it twice would use this client's message keys twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BranchWelcome {
    #[serde(with = "hexed")]
    pub(crate) state: [u8; 32],
    /// Number of the log's entry after which the branch departs.
    pub(crate) fork_seq: u64,
    /// This client has held no state of the log since.
    pub(crate) is_only_way_in: bool,
}

/// A leaf that a commit has added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Addition {
    #[serde(with = "hexed")]
    pub(crate) commit: [u8; 32],
    pub(crate) by: MemberKey,
    pub(crate) invitee: MemberKey,
    /// The invitee's person was in the group before.
    pub(crate) is_new_device: bool,
}

/// Where a gateway resumes delivering its branches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Delivered {
    #[serde(with = "hexed")]
    pub(crate) gateway: [u8; 16],
    #[serde(with = "hexed")]
    pub(crate) entry: [u8; 32],
}

/// A gateway has all undecided entries up to an arrival number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Uploaded {
    #[serde(with = "hexed")]
    pub(crate) gateway: [u8; 16],
    pub(crate) arrival: u64,
}

/// This client's messages in the state that it last sent in. Readers need all of them before the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastSent {
    #[serde(with = "hexed")]
    pub(crate) state: [u8; 32],
    /// The newest one.
    #[serde(with = "hexed")]
    pub(crate) entry: [u8; 32],
    /// Number of the log's entry with the newest decided one; 0 if there is none.
    pub(crate) seq: u64,
}

/// A removal that a commit made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Removal {
    #[serde(with = "hexed")]
    pub(crate) commit: [u8; 32],
    pub(crate) by: MemberId,
    pub(crate) member: MemberId,
    /// The member has proposed it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_leave: bool,
}

/// A member that must be removed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OwedRemoval {
    /// The member's leaf index at the head.
    pub leaf: u32,
    /// The member's client id.
    pub member: MemberId,
}

/// Changes that were made on a losing branch, and have to be repeated.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Again {
    /// Clients to add, with fresh KeyPackages.
    pub add: Vec<MemberId>,
    /// Members to remove.
    pub remove: Vec<MemberId>,
    /// Whether to rotate this client's keys.
    pub update: bool,
}

impl Again {
    /// Returns whether there is nothing to repeat.
    pub fn is_empty(&self) -> bool {
        self.add.is_empty() && self.remove.is_empty() && !self.update
    }

    pub(crate) fn of(intents: &[StoredIntent]) -> Self {
        let mut again = Again::default();
        for intent in intents.iter().filter(|intent| intent.is_open()) {
            match &intent.action {
                Action::Invite(invite) if intent.is_repeat => {
                    again.add.push(invite.target.id().clone());
                    again.remove.extend(invite.replaces.then(|| invite.target.id().clone()));
                }
                Action::Remove(target) if intent.is_repeat => again.remove.push(target.id().clone()),
                Action::Roles(_) => again.update |= intent.is_repeat,
                Action::Update => again.update |= intent.origin == Origin::Upkeep,
                _ => {}
            }
        }
        again
    }
}

impl ForkRecord {
    /// Of a client that begins with a group, or begins anew. The numbers of `old` are not used again.
    pub(crate) fn new(old: Option<&ForkRecord>) -> Self {
        let (next_message, arrivals) = old.map_or((1, 0), |old| (old.next_message, old.arrivals));
        let welcome = old.and_then(|old| old.welcome).map(|of| BranchWelcome { is_only_way_in: false, ..of });
        let (seen, unjudged) = old.map(|old| (old.seen.clone(), old.unjudged.clone())).unwrap_or_default();
        let branch_roles = old.map(|old| old.branch_roles.clone()).unwrap_or_default();
        let awaited_resends = old.map(|old| old.awaited_resends.clone()).unwrap_or_default();
        ForkRecord {
            next_message,
            arrivals,
            welcome,
            seen,
            unjudged,
            branch_roles,
            awaited_resends,
            left_out: old.map(|old| old.left_out.clone()).unwrap_or_default(),
            ..ForkRecord::default()
        }
    }

    pub(crate) fn seen(&self) -> impl DoubleEndedIterator<Item = EntryId> + '_ {
        self.seen.iter().map(|seen| EntryId(seen.0))
    }

    /// Keeps the newest of these ids.
    pub(crate) fn note_seen(&mut self, ids: impl IntoIterator<Item = EntryId>) {
        for id in ids {
            self.note_recorded_decision(&id);
            self.seen.push(SeenDecision(id.0));
            self.seen.drain(..self.seen.len().saturating_sub(MAX_SEEN_DECISIONS));
        }
    }

    /// A position in the log covers the handshake from now on.
    pub(crate) fn note_recorded_decision(&mut self, id: &EntryId) {
        self.seen.retain(|seen| seen.0 != id.0);
    }

    pub(crate) fn proposals_to_leave(&self) -> impl Iterator<Item = EntryId> + '_ {
        self.proposals_to_leave.iter().map(|proposal| EntryId(proposal.0))
    }

    pub(crate) fn note_proposal_to_leave(&mut self, id: EntryId) {
        self.proposals_to_leave.push(SeenDecision(id.0));
        self.proposals_to_leave.truncate(MAX_NAMED_PROPOSALS_TO_LEAVE);
    }

    /// The request to leave has ended. Another one is a new decision.
    pub(crate) fn forget_proposals_to_leave(&mut self) {
        self.proposals_to_leave.clear();
    }

    /// A gateway has answered with this id. If it is a new one, other members may have brought it this client's entries.
    pub(crate) fn note_gateway(&mut self, id: [u8; 16]) {
        let before = std::mem::replace(&mut self.gateway, id.into());
        if !before.is_empty() && before != id {
            self.moved_up_to = Some(self.arrivals);
        }
    }

    /// The Welcome that has let this client in, while that has happened on a branch only.
    pub(crate) fn only_way_in(&self) -> Option<BranchWelcome> {
        self.welcome.filter(|welcome| welcome.is_only_way_in)
    }

    /// This client holds a state of the log.
    pub(crate) fn note_in_log(&mut self) {
        self.welcome.iter_mut().for_each(|welcome| welcome.is_only_way_in = false);
    }

    /// The log has removed this client, whom a branch has added again.
    pub(crate) fn note_out_of_log(&mut self) {
        self.welcome.iter_mut().for_each(|welcome| welcome.is_only_way_in = true);
    }

    /// Returns the state that this client currently operates in.
    pub fn current(&self) -> Option<StateId> {
        StateId::from_slice(&self.current).ok()
    }

    pub(crate) fn last_sent(&self) -> Option<LastSent> {
        self.last_sent
    }

    pub(crate) fn last_sent_in(&self, state: &StateId) -> Option<LastSent> {
        self.last_sent.filter(|last| last.state == state.0)
    }

    /// A gateway has accepted an own message.
    pub(crate) fn note_sent(&mut self, state: StateId, entry: EntryId) {
        let seq = self.last_sent_in(&state).map_or(0, |last| last.seq);
        self.last_sent = Some(LastSent { state: state.0, entry: entry.0, seq });
        self.list_up_to = None;
    }

    /// The log has an own message as entry `seq`.
    pub(crate) fn note_recorded(&mut self, state: StateId, seq: u64) {
        if let Some(last) = self.last_sent.as_mut().filter(|last| last.state == state.0) {
            last.seq = last.seq.max(seq);
        }
    }

    pub(crate) fn note_removal(&mut self, commit: EntryId, by: &[u8], member: Vec<u8>, is_leave: bool) {
        self.removals.push(Removal {
            commit: commit.0,
            by: MemberId(by.to_vec()),
            member: MemberId(member),
            is_leave,
        });
    }

    /// Keeps the newest ones.
    pub(crate) fn note_additions(&mut self, additions: impl IntoIterator<Item = Addition>) {
        self.additions.extend(additions);
        self.additions.drain(..self.additions.len().saturating_sub(MAX_BRANCH_ADDITIONS));
    }

    /// Whether one of these commits removed such a member, as far as they were read.
    pub(crate) fn has_removal(&self, commits: &BTreeSet<EntryId>, is_meant: impl Fn(&[u8]) -> bool) -> bool {
        self.removals.iter().any(|r| is_meant(&r.member.0) && commits.contains(&EntryId(r.commit)))
    }

    /// Forgets the removals and additions of commits that are not known any more.
    pub(crate) fn forget_commits(&mut self, known: impl Fn(&EntryId) -> bool) {
        self.removals.retain(|removal| known(&EntryId(removal.commit)));
        self.additions.retain(|addition| known(&EntryId(addition.commit)));
    }

    pub(crate) fn set_current(&mut self, state: Option<StateId>) {
        self.current = state.map(|state| state.0.to_vec()).unwrap_or_default();
    }
}
