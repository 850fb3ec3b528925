//! The snapshot of a group that apps see.

use group_log::{GroupId, GroupKind, Policy, StateId};
use openmls::prelude::MlsGroup;

use super::{Base, Work, authenticator};
use crate::{error::Error, groups::common::members, store::Status};

/// A snapshot of a group, for display to a user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupView {
    /// The group.
    pub group: GroupId,
    /// The kind of group.
    pub kind: GroupKind,
    /// The group's policy.
    pub policy: Policy,
    /// This client's membership status.
    pub status: Status,
    /// The sequence number of the last applied entry.
    pub seq: u64,
    /// The MLS epoch after that entry.
    pub epoch: u64,
    /// The id of the state after that entry.
    pub state_id: StateId,
    /// The epoch authenticator (RFC 9420 section 8.7), which is equal for all members in the same state.
    /// Empty if this client is not a member.
    pub epoch_authenticator: Vec<u8>,
    /// The identities of all members, sorted. Empty if this client is not a member.
    pub members: Vec<Vec<u8>>,
    /// The epoch in which this client joined.
    pub joined_epoch: u64,
    /// Whether this client has a commit whose outcome is not known yet.
    pub commit_pending: bool,
    /// Whether a proposal is waiting to be committed.
    pub proposals_pending: bool,
    /// Whether this client has asked to be removed.
    pub leaving: bool,
    /// The number of messages in the outbox.
    pub outbox: usize,
    /// Whether the state is on a branch, so that the log has yet to decide its outcome. DeMLS groups only.
    pub provisional: bool,
    /// The number of group states that this client stores. It exceeds one only in DeMLS groups, until the log
    /// is marked `Stable`.
    pub retained_states: usize,
    /// Whether changes from a losing branch still have to be repeated. DeMLS groups only.
    pub repairing: bool,
}

impl Work<'_> {
    /// The group as a user sees it.
    pub(crate) fn view(&self) -> Result<GroupView, Error> {
        match self {
            Work::Single(work) => Ok(work.view(work.mls.as_ref())),
            Work::Branching(work) => work.view(),
        }
    }
}

impl Base {
    /// The group as a user sees it, with the state that this client acts in.
    pub(crate) fn view(&self, mls: Option<&MlsGroup>) -> GroupView {
        let mls = mls.filter(|_| self.record.status != Status::Joining);
        let mut member_ids: Vec<_> = mls.map(members).unwrap_or_default().into_iter().map(|m| m.1).collect();
        member_ids.sort();
        GroupView {
            group: self.group.clone(),
            kind: self.record.kind(),
            policy: self.record.policy(),
            status: self.record.shown_status(),
            seq: self.record.seq,
            epoch: self.record.epoch,
            state_id: self.record.state_id(),
            epoch_authenticator: mls.map(authenticator).unwrap_or_default(),
            members: member_ids,
            joined_epoch: self.record.joined_epoch,
            commit_pending: self.record.pending.is_some(),
            proposals_pending: self.record.proposals_pending,
            leaving: self.is_leaving(),
            outbox: self.outbox.len(),
            provisional: false,
            retained_states: usize::from(mls.is_some()),
            repairing: false,
        }
    }
}
