//! Leaves that are due: their device was revoked, erased or replaced, or their person has left. The service shuts them out, but only a
//! commit takes their keys out of a group.

use concordat_proto::{convert::DUE, gateway::v1::ListGoneMembersRequest};
use group_log::GroupId;

use super::{
    Client,
    drive::{Flow, Run},
    lock,
};
use crate::{
    draft::Built,
    error::Error,
    group::{self, Draft, DueLeaf},
    intents::{Goal, Log, RevokedMembers},
    limits::GONE_WAIT,
    runtime::timeout,
    transport::CallError,
};

/// What this process knows about the revoked members of one group.
#[derive(Debug, Clone, Copy)]
pub(super) struct Knowledge {
    members: RevokedMembers,
    /// Counts news, so that an answer does not overwrite what has arrived after its question.
    version: u64,
}

impl Default for Knowledge {
    fn default() -> Self {
        Knowledge { members: RevokedMembers::Unknown, version: 0 }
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
    /// Removes the members of a group that were revoked or erased, whatever the roles say. A client does this by itself before its first
    /// message to a group, and a running one as soon as it hears of one.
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
            let version = lock(&shared.revoked).version + 1;
            *lock(&shared.revoked) = Knowledge { members: RevokedMembers::Present, version };
            self.publish(group, Vec::new());
        }
    }

    /// News of this group, or of all, may have been missed.
    pub(super) fn doubt_revoked(&self, group: Option<&GroupId>) {
        match group {
            Some(group) => lock(&self.shared(group).revoked).doubt(),
            None => lock(&self.inner.groups).values().for_each(|shared| lock(&shared.revoked).doubt()),
        }
    }

    /// The step that asks for revoked members, and builds their removal.
    pub(super) async fn remove_revoked(&self, group: &GroupId, run: &mut Run) -> Result<Flow, Error> {
        let shared = self.shared(group);
        let before = *lock(&shared.revoked);
        let learn = |members| {
            let mut known = lock(&shared.revoked);
            if known.version == before.version || members == RevokedMembers::Present {
                known.members = members;
            }
        };
        let Some(revoked) = self.list_revoked(group, run).await? else {
            // The question is asked again when the quorum is back.
            run.is_revocation_unanswered = true;
            if before.members == RevokedMembers::Unknown {
                learn(RevokedMembers::Absent);
            }
            return Ok(Flow::Next);
        };
        if revoked.is_empty() {
            learn(RevokedMembers::Absent);
            return Ok(Flow::Next);
        }
        learn(RevokedMembers::Present);
        if run.log != Log::Fresh {
            // They may have come in, or gone, by entries that this client has not read.
            run.log = Log::Stale;
            return Ok(Flow::Next);
        }
        let built = self.with(group, |work| {
            if work.record.pending.is_some() {
                return Ok(None);
            }
            let (due, own) = work.look(|mls| (group::due_leaves(mls, &revoked), mls.own_leaf_index()))?;
            if due.contains(&own) {
                return Err(Error::NotMember("this device is about to be removed from the group".into()));
            }
            work.commit_draft(&Draft { due, ..Draft::default() }, &self.committer(run)).map(Some)
        })?;
        if built == Some(Built::Settled) {
            learn(RevokedMembers::Absent);
        }
        Ok(Flow::Next)
    }

    /// `None` if a DeMLS group has to go on without an answer.
    async fn list_revoked(&self, group: &GroupId, run: &Run) -> Result<Option<Vec<DueLeaf>>, Error> {
        let record = self.record(group)?;
        let state_id = record
            .stands_in()
            .filter(|_| record.may_branch())
            .map(|state| state.to_bytes())
            .unwrap_or_default();
        let ask = self
            .transport()
            .list_gone_members(ListGoneMembersRequest { group_id: group.to_bytes(), state_id });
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
            Err(_) => return Ok(Some(Vec::new())),
        };
        if listed.due_leaves.is_empty() {
            let others = listed.client_ids.into_iter().filter(|id| id != self.id().as_bytes());
            return Ok(Some(others.map(|id| DueLeaf { client: id.into(), place: None }).collect()));
        }
        let leaves = listed.due_leaves.into_iter();
        Ok(Some(
            leaves
                .map(|due| DueLeaf {
                    client: due.client_id.into(),
                    place: Some((due.leaf_index, due.signature_key.into())),
                })
                .collect(),
        ))
    }
}

/// Whether a message was refused because it is encrypted for a leaf that is due.
pub(super) fn is_for_due_leaf(error: &CallError) -> bool {
    error.facts.contains_key(DUE)
}
