//! Invitations that wait for the user's answer, and people whom the user does not want to hear from.

use group_log::{ClientId, GroupId};

use super::Client;
use crate::{error::Error, intents::Action, store::Status};

/// A group that somebody has added this client to, and that its user has neither accepted nor declined.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Invitation {
    /// The group.
    pub group: GroupId,
    /// The member that has signed the Welcome. Empty if this client came in without one.
    pub inviter: Vec<u8>,
}

impl Client {
    /// The invitations that wait for [`confirm_group`](Client::confirm_group) or [`decline`](Client::decline). Meanwhile this client is a
    /// member, and keeps what is said.
    pub fn invitations(&self) -> Result<Vec<Invitation>, Error> {
        let mut waiting = Vec::new();
        for group in self.group_ids()? {
            let record = self.record(&group)?;
            if record.unconfirmed && record.status == Status::Active && !self.group(&group)?.leaving {
                waiting
                    .push(Invitation { group, inviter: record.inviter.map(|id| id.0).unwrap_or_default() });
            }
        }
        Ok(waiting)
    }

    /// The member that has signed the Welcome by which this client came in.
    pub fn inviter(&self, group: &GroupId) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.record(group)?.inviter.map(|id| id.0))
    }

    /// Whether the user has chosen this group: created it, spoken in it, or accepted it by [`confirm_group`](Client::confirm_group).
    /// Anybody can add this client to a group of their own.
    pub fn is_confirmed(&self, group: &GroupId) -> Result<bool, Error> {
        Ok(!self.record(group)?.unconfirmed)
    }

    /// Notes that the user has accepted the invitation to a group.
    pub fn confirm_group(&self, group: &GroupId) -> Result<(), Error> {
        self.with_record(group, |record| record.unconfirmed = false)
    }

    /// Declines an invitation: [leaves](Client::leave) the group with all devices, and deletes what was said there.
    pub async fn decline(&self, group: &GroupId) -> Result<(), Error> {
        // Before, because the caller may not wait for the end; and after, for what has arrived meanwhile.
        self.forget_messages(group, u64::MAX)?;
        self.leave(group).await?;
        self.forget_messages(group, u64::MAX)
    }

    /// From now on this person can neither invite any of this one's devices nor claim their KeyPackages, and is not told why. Groups that
    /// both are in go on.
    pub async fn block(&self, person: &ClientId) -> Result<(), Error> {
        self.set_blocked(person, true).await
    }

    /// Ends a [`block`](Client::block).
    pub async fn unblock(&self, person: &ClientId) -> Result<(), Error> {
        self.set_blocked(person, false).await
    }

    /// Whom this person has blocked, from any of its devices.
    pub async fn blocked(&self) -> Result<Vec<ClientId>, Error> {
        Ok(self.account().await?.blocked.into_iter().map(ClientId::new).collect::<Result<_, _>>()?)
    }

    async fn set_blocked(&self, person: &ClientId, is_blocked: bool) -> Result<(), Error> {
        self.call_account(Action::Block { person: (&person.person()).into(), is_blocked }).await
    }
}
