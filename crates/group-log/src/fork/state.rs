//! The replicated fork state of a DeMLS group, and the records of its branch entries.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    content::{Content, EntryKind},
    fork::facts::{CommitFacts, GatewayId, LeafId, content_size},
    hash::entry_id,
    ids::{ClientId, EntryId, StateId},
    limits::BRANCH_ENTRY_OVERHEAD_BYTES,
};

/// The fork state of a group. It is small and is rewritten on every change; growing data is stored in
/// separate rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForkState {
    /// The stable position. Only an evicted gateway can still report an entry created before the state after
    /// this entry.
    pub stable: u64,
    /// The epoch after the entry `stable`.
    pub stable_epoch: u64,
    /// Registered gateways: those that `Stable` waits for.
    pub gateways: BTreeMap<GatewayId, Registration>,
    /// Registrations that have ended so far, by release or eviction.
    pub departures: u64,
    /// Members that must be removed before the group accepts anything else.
    pub owed: BTreeSet<LeafId>,
    /// Known members at the head.
    pub members: u64,
    /// Present while reports are being collected.
    pub collecting: Option<Collecting>,
    /// Collections opened so far.
    pub collections: u64,
    /// Numbers of Side and Late entries above `stable`.
    pub pending_marks: BTreeSet<u64>,
}

/// A gateway that is registered for a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Registration {
    /// The value of [`ForkState::departures`] when the registration began. It differs between registrations
    /// of one gateway, so a delayed command from an earlier registration has no effect.
    pub number: u64,
    /// The position that the gateway has acknowledged. Initially, the stable position.
    pub acknowledged: u64,
}

/// A collection of reports, from the first candidate to the close.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Collecting {
    /// The collection's number within the group, from 1. It ensures that a close ends the intended
    /// collection.
    pub number: u64,
    /// Gateways that have reported since it began.
    pub reported: BTreeSet<GatewayId>,
    /// Candidates so far.
    pub candidates: u32,
}

impl ForkState {
    /// Returns `true` if a collection is open and every registered gateway in `live` has reported. The leader
    /// may then close it before the deadline.
    pub fn ready_to_close<'a>(&self, mut live: impl Iterator<Item = &'a GatewayId>) -> bool {
        self.collecting.as_ref().is_some_and(|collecting| {
            live.all(|gateway| !self.gateways.contains_key(gateway) || collecting.reported.contains(gateway))
        })
    }

    /// The least position that a registered gateway has acknowledged.
    pub fn least_acknowledged(&self) -> Option<u64> {
        self.gateways.values().map(|registration| registration.acknowledged).min()
    }

    /// A commit or a side branch lies above this position, after which the epoch was `epoch_after`: whoever has acknowledged no more
    /// keeps it from becoming stable.
    pub(super) fn is_held_back(&self, acknowledged: u64, epoch_after: u64, head_epoch: u64) -> bool {
        epoch_after < head_epoch
            || self.pending_marks.range(acknowledged.saturating_add(1)..).next().is_some()
    }

    /// Returns the registered gateways whose missing acknowledgement keeps the stable position from
    /// advancing. `head_epoch` is the group's epoch, and `epoch_after` returns the epoch after an entry.
    pub fn holding_back<E>(
        &self,
        head_epoch: u64,
        mut epoch_after: impl FnMut(u64) -> Result<u64, E>,
    ) -> Result<Vec<GatewayId>, E> {
        let mut found = Vec::new();
        for (gateway, Registration { acknowledged, .. }) in &self.gateways {
            if self.is_held_back(*acknowledged, epoch_after(*acknowledged)?, head_epoch) {
                found.push(*gateway);
            }
        }
        Ok(found)
    }
}

/// An entry that gateways accepted without a quorum. Its id is always computed by the receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BranchEntry {
    /// The state in which it was created.
    pub parent: StateId,
    /// The authenticated submitter.
    pub author: ClientId,
    /// A commit, a proposal or an application message.
    pub content: Content,
    /// The membership changes of a commit.
    pub facts: CommitFacts,
}

impl BranchEntry {
    /// Returns the entry's id. For a commit, it is also the id of the resulting state.
    pub fn id(&self) -> EntryId {
        entry_id(&self.parent, &self.content)
    }

    /// Returns the entry's size as counted against [`MAX_REPORT_BYTES`](crate::limits::MAX_REPORT_BYTES), in
    /// bytes.
    pub fn size(&self) -> usize {
        content_size(&self.content) + self.facts.size() + BRANCH_ENTRY_OVERHEAD_BYTES
    }

    /// Returns `true` if the entry is a commit.
    pub fn is_commit(&self) -> bool {
        self.content.kind() == EntryKind::Commit
    }
}

/// A reported entry that is waiting for the collection to close. Its payload is stored separately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// Its id.
    pub id: EntryId,
    /// The candidate's index in this collection, from 0, in log order.
    pub ordinal: u32,
    /// Commit, proposal or application message.
    pub kind: EntryKind,
    /// The state in which it was created.
    pub parent: StateId,
    /// The epoch in which it was created.
    pub epoch: u64,
    /// The authenticated submitter.
    pub author: ClientId,
    /// The membership changes of a commit.
    pub facts: CommitFacts,
}

/// The log's record of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recorded {
    /// The entry is in the canonical chain. The state of the create has such a record too.
    Canonical {
        /// Sequence number of its entry.
        seq: u64,
        /// For a commit, the resulting epoch. For other entries, the epoch in which they were created.
        epoch: u64,
        /// True if the id is also a state id, as for a commit or the create.
        is_state: bool,
    },
    /// The entry is on a branch that lost, or was reported too late.
    Dead(Dead),
}

/// An entry that can never become canonical. Neither can its descendants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dead {
    /// Sequence number of the mark that lists the entry.
    pub seq: u64,
    /// True if the entry was reported too late.
    pub late: bool,
    /// The least `seq` of itself and of its dead ancestors.
    pub oldest: u64,
    /// Epoch of its nearest canonical ancestor.
    pub anchor_epoch: u64,
    /// For a commit, the resulting epoch. For other entries, the epoch in which they were created.
    pub epoch: u64,
    /// True for a commit, whose id is also a state id.
    pub is_state: bool,
}
