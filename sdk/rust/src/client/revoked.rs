//! Members that were revoked or erased. The service shuts them out, but only a commit takes their keys out of a group.

use concordat_proto::gateway::v1::ListGoneMembersRequest;
use group_log::GroupId;

use super::{
    Client,
    drive::{Flow, Run},
    lock,
};
use crate::{
    draft::Built,
    error::Error,
    group::{Draft, MemberId},
    intents::{Goal, Log, RevokedMembers},
    limits::{GONE_WAIT, MAX_INTENT_MEMBERS},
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
        let Some(revoked) = self.list_revoked(group).await? else {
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
        let draft = Draft { revoked: revoked.clone(), ..Draft::removing(revoked) };
        let built = self.with(group, |work| match work.record.pending {
            Some(_) => Ok(None),
            None => work.commit_draft(&draft, &self.committer(run)).map(Some),
        })?;
        match built {
            Some(Built::Settled) if run.log == Log::Fresh => learn(RevokedMembers::Absent),
            // They may have come in by entries that this client has not read.
            Some(Built::Settled) => run.log = Log::Stale,
            _ => {}
        }
        Ok(Flow::Next)
    }

    /// As many as one commit removes. `None` if a DeMLS group has to go on without an answer.
    async fn list_revoked(&self, group: &GroupId) -> Result<Option<Vec<MemberId>>, Error> {
        let ask = self
            .transport()
            .list_gone_members(ListGoneMembersRequest { group_id: group.to_bytes(), ..Default::default() });
        let answer = match self.record(group)?.may_branch() {
            true => match timeout(GONE_WAIT, ask).await {
                Ok(answer) if !answer.as_ref().is_err_and(CallError::is_temporary) => answer,
                _ => return Ok(None),
            },
            false => ask.await,
        };
        let listed = match answer {
            Ok(listed) => listed.client_ids,
            Err(error) if error.is_temporary() || error.code == tonic::Code::Unauthenticated => {
                return Err(error.into());
            }
            // A service that knows no revocations; or one that refuses this client, and says so again at its next call.
            Err(_) => Vec::new(),
        };
        let others = listed.into_iter().filter(|id| id != self.id().as_bytes());
        Ok(Some(others.take(MAX_INTENT_MEMBERS).map(|id| MemberId(id.into())).collect()))
    }
}
