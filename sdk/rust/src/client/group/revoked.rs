//! Leaves that are due for removal: their device was revoked, erased or replaced, or their person has left.
//! The service denies them access, but only a commit removes their keys from a group.

use std::time::Duration;

use bytes::Bytes;
use concordat_proto::{convert::DUE, gateway::v1::ListGoneMembersRequest};
use group_log::{GroupId, StateId};

use super::{
    GroupDriver,
    drive::{Flow, Run},
};
use crate::{
    client::{Client, lock},
    error::Error,
    groups::common::{self, Draft, DueLeaf, draft::Built, work::Work},
    intents::{Goal, Log, RevokedMembers},
    limits::{GONE_WAIT, LISTED_LOST_ADDITIONS, NEW_DEVICES_PAUSE},
    model::{CallError, MemberId},
    runtime::{Instant, timeout},
};

/// This process's knowledge of the revoked members of one group.
#[derive(Debug, Clone, Copy)]
pub(super) struct Knowledge {
    members: RevokedMembers,
    /// Counts changes, so that a response does not overwrite news that arrived after its request.
    version: u64,
    /// Until then this client adds no new devices of others.
    paused_until: Option<Instant>,
}

impl Default for Knowledge {
    fn default() -> Self {
        Knowledge { members: RevokedMembers::Unknown, version: 0, paused_until: None }
    }
}

impl Knowledge {
    pub(super) fn doubt(&mut self) {
        self.version += 1;
        if self.members == RevokedMembers::Absent {
            self.members = RevokedMembers::Unknown;
        }
    }
}

impl Client {
    /// Removes the members of a group that were revoked or erased, regardless of roles. A client does this
    /// automatically before its first message to a group, and a running client does it as soon as it learns
    /// of such a member.
    pub async fn remove_gone(&self, group: &GroupId) -> Result<(), Error> {
        self.driver(group).note_revoked();
        self.driver(group).drive(Goal::NoRevoked).await
    }
}

impl GroupDriver<'_> {
    pub(super) fn revoked_members(&self) -> RevokedMembers {
        lock(&self.state().revoked).members
    }

    pub(crate) fn note_revoked(&self) {
        if self.follows() {
            let state = self.state();
            {
                let mut known = lock(&state.revoked);
                (known.members, known.version) = (RevokedMembers::Present, known.version + 1);
            }
            self.wake();
        }
    }

    /// News of revoked members may have been missed.
    pub(super) fn doubt_revoked(&self) {
        lock(&self.state().revoked).doubt();
    }

    /// Returns false if adding the new devices of others was paused already.
    pub(super) fn pause_new_devices(&self) -> bool {
        let was_adding = self.adds_new_devices();
        lock(&self.state().revoked).paused_until = Some(Instant::now() + NEW_DEVICES_PAUSE);
        was_adding
    }

    pub(super) fn adds_new_devices(&self) -> bool {
        lock(&self.state().revoked).paused_until.is_none_or(|until| until <= Instant::now())
    }

    /// The step that asks for revoked members and new devices, and builds the commit that removes and adds
    /// them.
    pub(super) async fn remove_revoked(&self, run: &mut Run) -> Result<Flow, Error> {
        let state = self.state();
        let before = *lock(&state.revoked);
        let learn = |members| {
            let mut known = lock(&state.revoked);
            if known.version == before.version || members == RevokedMembers::Present {
                known.members = members;
            }
        };
        run.revocation_requests += 1;
        let asked_in = self.record()?.stands_in();
        let Some(Listed { revoked, new_devices, .. }) =
            self.list_revoked_in(asked_in, run, &[], GONE_WAIT).await?
        else {
            // The request is repeated when the quorum is back.
            run.is_revocation_unanswered = true;
            if before.members == RevokedMembers::Unknown {
                learn(RevokedMembers::Absent);
            }
            return Ok(Flow::Next);
        };
        let has_commit = !revoked.is_empty() || !new_devices.is_empty();
        learn(if has_commit { RevokedMembers::Present } else { RevokedMembers::Absent });
        if !has_commit {
            return Ok(Flow::Next);
        }
        if run.log != Log::Fresh {
            // Entries that this client has not read may have added or removed them.
            run.log = Log::Stale;
            return Ok(Flow::Next);
        }
        let devices = self.claim_new_devices(new_devices, GONE_WAIT).await?.unwrap_or_default();
        let mut is_due = false;
        let built = self.with(|work| {
            // Another member's commit may have given a listed device a new leaf, with the same index and key.
            if work.record.pending.is_some() || work.record.stands_in() != asked_in {
                return Ok(None);
            }
            let (due, own) = work.look(|mls| (common::due_leaves(mls, &revoked), mls.own_leaf_index()))?;
            let repeated =
                work.look(|mls| common::due_leaves(mls, revoked.iter().filter(|leaf| leaf.was_removed)))?;
            if due.contains(&own) {
                if let Work::Branching(work) = work
                    && repeated.contains(&own)
                {
                    work.note_listed_as_removed(self.client_id())?;
                }
                is_due = true;
                return Ok(None);
            }
            let draft = self.with_devices(work, Draft { due, repeated, ..Draft::default() }, devices)?;
            work.commit_draft(&draft, &self.committer(run)).map(Some)
        })?;
        if is_due {
            return Err(Error::NotMember("this device is about to be removed from the group".into()));
        }
        if built == Some(Built::Settled) {
            learn(RevokedMembers::Absent);
        }
        Ok(Flow::Next)
    }

    /// `None` if a DeMLS group has to continue without a response.
    pub(super) async fn list_revoked(
        &self,
        run: &Run,
        lost: &[MemberId],
        wait: Duration,
    ) -> Result<Option<Listed>, Error> {
        self.list_revoked_in(self.record()?.stands_in(), run, lost, wait).await
    }

    pub(super) async fn list_revoked_in(
        &self,
        state: Option<StateId>,
        run: &Run,
        lost: &[MemberId],
        wait: Duration,
    ) -> Result<Option<Listed>, Error> {
        let lost_invitees = lost.iter().map(|id| id.0.clone().into()).collect();
        let record = self.record()?;
        let state_id =
            state.filter(|_| record.may_branch()).map(|state| state.to_bytes()).unwrap_or_default();
        let ask = self.transport().list_gone_members(ListGoneMembersRequest {
            group_id: self.group.to_bytes(),
            state_id,
            lost_invitees,
            ..Default::default()
        });
        // A gateway that has refused a message for a due leaf can name it without a quorum.
        let answer = match record.may_branch() && !run.was_refused_for_due {
            true => match timeout(wait, ask).await {
                Ok(answer) if !answer.as_ref().is_err_and(CallError::is_temporary) => answer,
                _ => return Ok(None),
            },
            false => ask.await,
        };
        let listed = match answer {
            Ok(listed) => listed,
            Err(error) if error.is_temporary() || error.code == tonic::Code::Unauthenticated => {
                return Err(error.into());
            }
            // The service does not support revocations, or refuses this client. The next call reports such a
            // refusal.
            Err(_) => return Ok(Some(Listed { repeatable: lost.to_vec(), ..Listed::default() })),
        };
        let revoked = if listed.due_leaves.is_empty() {
            let others = listed.client_ids.into_iter().filter(|id| id != self.client_id().as_bytes());
            others.map(|id| DueLeaf { client: id.into(), place: None, was_removed: false }).collect()
        } else {
            let leaves = listed.due_leaves.into_iter();
            leaves
                .map(|due| DueLeaf {
                    client: due.client_id.into(),
                    place: Some((due.leaf_index, due.signature_key.into())),
                    was_removed: due.was_removed,
                })
                .collect()
        };
        let ids = |ids: Vec<Bytes>| {
            ids.into_iter().take(LISTED_LOST_ADDITIONS).map(|id| MemberId(id.into())).collect()
        };
        let new_devices =
            if record.may_branch() && self.adds_new_devices() { ids(listed.new_devices) } else { Vec::new() };
        Ok(Some(Listed { revoked, new_devices, repeatable: ids(listed.repeatable) }))
    }
}

/// The changes that a gateway asks for in a group.
#[derive(Default)]
pub(super) struct Listed {
    pub(super) revoked: Vec<DueLeaf>,
    pub(super) new_devices: Vec<MemberId>,
    /// The devices of the request that should get a leaf.
    pub(super) repeatable: Vec<MemberId>,
}

/// Whether a message was refused because it is encrypted for a leaf that is due.
pub(super) fn is_for_due_leaf(error: &CallError) -> bool {
    error.facts.contains_key(DUE)
}
