//! The stored invitations of a member that is about to skip entries of the log.
//!
//! Invariant: none of them brings back somebody who was added and removed in those entries. The two states around them do not show that, so
//! the gateway is asked. Its word can only make an invitation fail, which is reported.

use bytes::Bytes;
use concordat_proto::gateway::v1::ListGoneMembersRequest;

use super::GroupDriver;
use crate::{
    error::Error,
    groups::common::work::Work,
    intents::{Action, Key, Origin},
    limits::ASKED_INVITEES,
    store::GroupRecord,
};

/// The invitations that no caller waits for, of people and devices that are not in this client's last state.
fn stored_invitations(work: &Work<'_>) -> Result<Vec<(Key, Bytes)>, Error> {
    let Some(held) = work.last_held()? else { return Ok(Vec::new()) };
    let members = held.members.ids();
    let stored = work
        .intents
        .open()
        .filter(|row| row.origin == Origin::User && !row.is_repeat && !work.intents.is_attended(row));
    let invitations = stored.filter_map(|row| match &row.action {
        Action::Invite(invite) if !members.iter().any(|id| invite.target.covers(id)) => {
            Some((row.key(), invite.target.id().0.clone().into()))
        }
        _ => None,
    });
    Ok(invitations.collect())
}

impl GroupDriver<'_> {
    /// Must be called before this client moves to the entry `seq` in `epoch` without reading up to there.
    pub(super) async fn fail_outdated_invitations(&self, seq: u64, epoch: u64) -> Result<(), Error> {
        // An addition and a removal take a commit each, or one mark.
        let may_skip =
            |of: GroupRecord| epoch >= of.epoch.saturating_add(2) || (of.may_branch() && seq > of.seq);
        if !self.record().is_ok_and(may_skip) {
            return Ok(());
        }
        for page in self.with(|work| stored_invitations(work))?.chunks(ASKED_INVITEES) {
            let invitees = page.iter().map(|(_, invitee)| invitee.clone()).collect();
            let request =
                ListGoneMembersRequest { group_id: self.group.to_bytes(), invitees, ..Default::default() };
            let former = match self.retry(|| self.transport().list_gone_members(request.clone())).await {
                Ok(listed) => listed.former_members,
                Err(error) if error.is_temporary() && error.branch_lost().is_none() => {
                    return Err(error.into());
                }
                Err(_) => return Ok(()),
            };
            let keys = Vec::from_iter(page.iter().filter(|(_, id)| former.contains(id)).map(|(key, _)| *key));
            let why = "the invitee has been a member, and may have been removed while this device was away: \
                       invite them again if that is still wanted";
            self.with(|work| {
                work.intents.fail(&keys, Error::Invalid(why.into()));
                Ok(())
            })?;
        }
        Ok(())
    }
}
