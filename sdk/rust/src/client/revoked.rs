//! Leaves that are due: their device was revoked, erased or replaced, or their person has left. The service shuts them out, but only a
//! commit takes their keys out of a group.

use bytes::Bytes;
use concordat_proto::{convert::DUE, gateway::v1::ListGoneMembersRequest};
use group_log::GroupId;

use super::{
    Client,
    drive::{Flow, Run},
    lock,
};
use crate::{
    error::Error,
    groups::common::{self, Draft, DueLeaf, draft::Built, work::Work},
    intents::{Goal, Log, RevokedMembers},
    limits::{GONE_WAIT, LISTED_LOST_ADDITIONS, NEW_DEVICES_PAUSE},
    model::{CallError, MemberId},
    runtime::{Instant, timeout},
};

/// What this process knows about the revoked members of one group.
#[derive(Debug, Clone, Copy)]
pub(super) struct Knowledge {
    members: RevokedMembers,
    /// Counts news, so that an answer does not overwrite what has arrived after its question.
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
    fn doubt(&mut self) {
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
        self.hear_of_revoked(group);
        self.drive(group, Goal::NoRevoked).await
    }

    pub(super) fn revoked_members(&self, group: &GroupId) -> RevokedMembers {
        lock(&self.shared(group).revoked).members
    }

    pub(super) fn hear_of_revoked(&self, group: &GroupId) {
        if self.follows(group) {
            let shared = self.shared(group);
            {
                let mut known = lock(&shared.revoked);
                (known.members, known.version) = (RevokedMembers::Present, known.version + 1);
            }
            self.wake(group);
        }
    }

    /// News of this group, or of all, may have been missed.
    pub(super) fn doubt_revoked(&self, group: Option<&GroupId>) {
        match group {
            Some(group) => lock(&self.shared(group).revoked).doubt(),
            None => lock(&self.inner.groups).values().for_each(|shared| lock(&shared.revoked).doubt()),
        }
    }

    /// Returns false if adding the new devices of others was paused already.
    pub(super) fn pause_new_devices(&self, group: &GroupId) -> bool {
        let was_adding = self.adds_new_devices(group);
        lock(&self.shared(group).revoked).paused_until = Some(Instant::now() + NEW_DEVICES_PAUSE);
        was_adding
    }

    pub(super) fn adds_new_devices(&self, group: &GroupId) -> bool {
        lock(&self.shared(group).revoked).paused_until.is_none_or(|until| until <= Instant::now())
    }

    /// The step that asks for revoked members and new devices, and builds the commit that removes and adds them. When there are none, it
    /// repeats the additions of lost branches.
    pub(super) async fn remove_revoked(&self, group: &GroupId, run: &mut Run) -> Result<Flow, Error> {
        let shared = self.shared(group);
        let before = *lock(&shared.revoked);
        let learn = |members| {
            let mut known = lock(&shared.revoked);
            if known.version == before.version || members == RevokedMembers::Present {
                known.members = members;
            }
        };
        let lost = self.lost_invitees(group, run)?;
        let Some(Listed { revoked, new_devices, repeatable }) = self.list_revoked(group, run, &lost).await?
        else {
            // The question is asked again when the quorum is back.
            run.is_revocation_unanswered = true;
            if before.members == RevokedMembers::Unknown {
                learn(RevokedMembers::Absent);
            }
            return Ok(Flow::Next);
        };
        let has_commit = !revoked.is_empty() || !new_devices.is_empty();
        learn(if has_commit { RevokedMembers::Present } else { RevokedMembers::Absent });
        if !has_commit && lost.is_empty() {
            return Ok(Flow::Next);
        }
        if run.log != Log::Fresh {
            // They may have come in, or gone, by entries that this client has not read.
            run.log = Log::Stale;
            return Ok(Flow::Next);
        }
        let devices = self.claim_new_devices(group, new_devices).await?;
        let built = self.with(group, |work| {
            if work.record.pending.is_some() {
                return Ok(None);
            }
            let (due, own) = work.look(|mls| (common::due_leaves(mls, &revoked), mls.own_leaf_index()))?;
            if due.contains(&own) {
                return Err(Error::NotMember("this device is about to be removed from the group".into()));
            }
            let draft =
                work.look(|mls| self.with_devices(mls, Draft { due, ..Draft::default() }, devices))?;
            let built =
                if has_commit { work.commit_draft(&draft, &self.committer(run))? } else { Built::Settled };
            if let (Built::Settled, Work::Branching(work)) = (built, work)
                && !lost.is_empty()
            {
                work.repeat_additions(&lost, &repeatable)?;
            }
            Ok(Some(built))
        })?;
        if built == Some(Built::Settled) {
            learn(RevokedMembers::Absent);
        }
        Ok(Flow::Next)
    }

    /// `None` if a DeMLS group has to go on without an answer.
    pub(super) async fn list_revoked(
        &self,
        group: &GroupId,
        run: &Run,
        lost: &[MemberId],
    ) -> Result<Option<Listed>, Error> {
        let lost_invitees = lost.iter().map(|id| id.0.clone().into()).collect();
        let record = self.record(group)?;
        let state_id = record
            .stands_in()
            .filter(|_| record.may_branch())
            .map(|state| state.to_bytes())
            .unwrap_or_default();
        let ask = self.transport().list_gone_members(ListGoneMembersRequest {
            group_id: group.to_bytes(),
            state_id,
            lost_invitees,
        });
        // A gateway that has refused a message for a due leaf can name it without a quorum.
        let answer = match record.may_branch() && !run.was_refused_for_due {
            true => match timeout(GONE_WAIT, ask).await {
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
            // A service that knows no revocations; or one that refuses this client, and says so again at its next call.
            Err(_) => return Ok(Some(Listed::default())),
        };
        let revoked = if listed.due_leaves.is_empty() {
            let others = listed.client_ids.into_iter().filter(|id| id != self.id().as_bytes());
            others.map(|id| DueLeaf { client: id.into(), place: None }).collect()
        } else {
            let leaves = listed.due_leaves.into_iter();
            leaves
                .map(|due| DueLeaf {
                    client: due.client_id.into(),
                    place: Some((due.leaf_index, due.signature_key.into())),
                })
                .collect()
        };
        let ids = |ids: Vec<Bytes>| {
            ids.into_iter().take(LISTED_LOST_ADDITIONS).map(|id| MemberId(id.into())).collect()
        };
        let new_devices = if record.may_branch() && self.adds_new_devices(group) {
            ids(listed.new_devices)
        } else {
            Vec::new()
        };
        Ok(Some(Listed { revoked, new_devices, repeatable: ids(listed.repeatable) }))
    }
}

/// What a gateway says should change in a group.
#[derive(Default)]
pub(super) struct Listed {
    revoked: Vec<DueLeaf>,
    pub(super) new_devices: Vec<MemberId>,
    /// Of the lost additions that it was asked about.
    pub(super) repeatable: Vec<MemberId>,
}

/// Whether a message was refused because it is encrypted for a leaf that is due.
pub(super) fn is_for_due_leaf(error: &CallError) -> bool {
    error.facts.contains_key(DUE)
}
