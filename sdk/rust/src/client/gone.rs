//! Members that were revoked or erased. The service shuts them out, but only a commit takes their keys out of a group.

use concordat_proto::gateway::v1::ListGoneMembersRequest;
use group_log::GroupId;

use super::{Change, Client, lock};
use crate::{
    error::Error,
    group::{Intent, MemberId},
    limits::{GONE_WAIT, MAX_INTENT_MEMBERS},
    runtime::timeout,
    store::Status,
    transport::CallError,
};

/// What a client knows of a group's gone members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Gone {
    /// It has asked, and would have heard of one since.
    None,
    /// The gateway has said that there is one.
    Some,
}

impl Client {
    /// Removes the members of a group that were revoked or erased, whatever the roles say. A client does this by itself before its first
    /// message to a group, and a running one as soon as it hears of one.
    pub async fn remove_gone(&self, group: &GroupId) -> Result<(), Error> {
        let locks = self.locks(group);
        let _guard = locks.send.lock().await;
        match self.remove_gone_locked(group).await? {
            true => Ok(()),
            false => Err(CallError::lost("it does not say in time who was revoked").into()),
        }
    }

    /// The caller holds the send lock, so that nothing is encrypted meanwhile. Returns false if a DeMLS group has to go on without an answer.
    pub(super) async fn remove_gone_locked(&self, group: &GroupId) -> Result<bool, Error> {
        // Before asking, so that what is heard meanwhile is not lost.
        let before = lock(&self.inner.gone).insert(group.clone(), Gone::None);
        let removed = self.ask_and_remove(group).await;
        if before == Some(Gone::Some) && !matches!(removed, Ok(true)) {
            lock(&self.inner.gone).insert(group.clone(), Gone::Some);
        } else if removed.is_err() {
            self.doubt_gone(Some(group));
        }
        removed
    }

    pub(super) fn gone(&self, group: &GroupId) -> Option<Gone> {
        lock(&self.inner.gone).get(group).copied()
    }

    pub(super) fn hear_of_gone(&self, group: &GroupId) {
        if self.follows(group) {
            lock(&self.inner.gone).insert(group.clone(), Gone::Some);
            self.publish(group, Vec::new());
        }
    }

    /// News of this group, or of all, may have been missed.
    pub(super) fn doubt_gone(&self, group: Option<&GroupId>) {
        let mut gone = lock(&self.inner.gone);
        match group {
            Some(group) if gone.get(group) == Some(&Gone::None) => drop(gone.remove(group)),
            Some(_) => {}
            None => gone.retain(|_, gone| *gone == Gone::Some),
        }
    }

    async fn ask_and_remove(&self, group: &GroupId) -> Result<bool, Error> {
        let record = self.record(group)?;
        if record.status != Status::Active || record.leaving {
            return Ok(true);
        }
        let request = ListGoneMembersRequest { group_id: group.to_bytes(), ..Default::default() };
        let ask = || self.transport().list_gone_members(request.clone());
        let listed = match record.may_branch() {
            // It is asked again when the quorum is back.
            true => match timeout(GONE_WAIT, ask()).await {
                Ok(answer) if !answer.as_ref().is_err_and(CallError::is_temporary) => answer.ok(),
                _ => return Ok(false),
            },
            false => match self.retry(ask).await {
                Err(error) if error.is_temporary() => return Err(error.into()),
                // A service that knows no revocations; or one that refuses this client, and says so again at its next call.
                answer => answer.ok(),
            },
        };
        let others =
            listed.into_iter().flat_map(|listed| listed.client_ids).filter(|id| id != self.id().as_bytes());
        let gone: Vec<_> = others.map(|id| MemberId(id.into())).collect();
        for part in gone.chunks(MAX_INTENT_MEMBERS) {
            self.with_record(group, |record| record.gone = part.to_vec())?;
            self.commit_exactly(group, Intent { remove: part.to_vec(), ..Change::new().0 }).await?;
            self.with_record(group, |record| record.gone.clear())?;
        }
        Ok(true)
    }
}
