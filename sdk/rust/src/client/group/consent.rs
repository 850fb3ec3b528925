//! Invitations that wait for the user's answer, on this device or on another.

use concordat_proto::log::v1::{OwnGroup, Participation};
use group_log::GroupId;

use super::GroupDriver;
use crate::{
    client::{Client, Scope},
    error::Error,
    intents::Action,
    model::LeftReason,
    store::{Status, account, timeline},
};

/// A group that this client was added to, and that the user has neither accepted nor declined.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Invitation {
    /// The group.
    pub group: GroupId,
    /// The client that submitted the commit which added this one, as the gateway authenticated it. Empty if
    /// it is not known.
    pub inviter: Vec<u8>,
}

impl Client {
    /// Returns the invitations that await [`confirm_group`](Client::confirm_group) or
    /// [`decline`](Client::decline). While an invitation is pending, this client is already a member and
    /// stores the group's messages.
    pub fn invitations(&self) -> Result<Vec<Invitation>, Error> {
        let mut waiting = Vec::new();
        for group in self.group_ids()? {
            let record = self.driver(&group).record()?;
            if record.unconfirmed && record.status == Status::Active && !self.group(&group)?.leaving {
                waiting
                    .push(Invitation { group, inviter: record.inviter.map(|id| id.0).unwrap_or_default() });
            }
        }
        Ok(waiting)
    }

    /// Returns the client that submitted the commit which added this one, as the gateway authenticated it.
    pub fn inviter(&self, group: &GroupId) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.driver(group).record()?.inviter.map(|id| id.0))
    }

    /// Returns whether the user has consented to this group by creating it, sending a message to it, or
    /// calling [`confirm_group`](Client::confirm_group). Membership alone does not imply consent, because
    /// anyone can add this client to their own group.
    pub fn is_confirmed(&self, group: &GroupId) -> Result<bool, Error> {
        Ok(!self.driver(group).record()?.unconfirmed)
    }

    /// Records that the user has accepted the invitation to a group. A running client or
    /// [`resume_account`](Client::resume_account) syncs this to the person's other devices.
    pub fn confirm_group(&self, group: &GroupId) -> Result<(), Error> {
        self.driver(group).confirm_group()
    }

    /// Declines an invitation: [leaves](Client::leave) the group with all devices and deletes the messages
    /// that have come with it. Those of an earlier membership stay.
    pub async fn decline(&self, group: &GroupId) -> Result<(), Error> {
        self.driver(group).decline().await
    }
}

impl GroupDriver<'_> {
    fn confirm_group(&self) -> Result<(), Error> {
        let record = self.record()?;
        if record.unconfirmed {
            self.share_consent(record.seq)?;
            self.with_record(|record| record.unconfirmed = false)?;
        }
        Ok(())
    }

    pub(super) fn share_consent(&self, seq: u64) -> Result<(), Error> {
        // A client that was added on a branch has no entry to name yet. It finds the invitation when it reads
        // the account.
        if seq == 0 {
            Ok(())
        } else {
            self.account().store_intent(Action::Accept { group: self.group.as_bytes().to_vec(), seq })
        }
    }

    async fn decline(&self) -> Result<(), Error> {
        // Before leaving, because the caller may not wait for the end, and again for messages that arrive
        // meanwhile.
        self.forget_stay()?;
        self.leave().await?;
        self.forget_stay()
    }

    /// Deletes the messages that have come with the last invitation.
    fn forget_stay(&self) -> Result<(), Error> {
        if self.client.write_timeline(|db| timeline::forget_stay(db, &self.group.into()))? {
            self.client.announce(self.group, Scope::Timeline);
        }
        Ok(())
    }

    /// Applies the person's answer to an invitation. The list may be older than this device's log, so it
    /// counts only for the current membership.
    pub(crate) async fn follow_answer(&self, own: &OwnGroup) -> Result<(), Error> {
        let Some(record) = self.record().ok().filter(|record| own.since_seq > record.last_stay_end) else {
            return Ok(());
        };
        match (own.participation(), own.unanswered_inviter.is_empty()) {
            (Participation::Member, true) if record.unconfirmed && record.takes_part() => {
                self.with_record(|record| record.unconfirmed = false)?;
            }
            // This device accepted the invitation, and the service does not know yet.
            (Participation::Member, false)
                if !record.unconfirmed && record.status == Status::Active && own.since_seq <= record.seq =>
            {
                self.share_consent(record.seq)?;
            }
            (Participation::Left, false) if record.unconfirmed => {
                if record.takes_part()
                    && !record.leaving
                    && let Err(error) = self.catch_up(0).await
                {
                    tracing::debug!(%error, "a declined group is not read to its end");
                }
                if matches!(self.record()?.status, Status::Left(_)) {
                    self.forget_stay()?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether this device should join a group of its person. After it was removed or has forgotten the
    /// group, it stays out until the person is added again.
    pub(crate) fn is_missing(&self, own: &OwnGroup) -> bool {
        let known_until = match self.record() {
            Ok(record) if record.status == Status::Left(LeftReason::NeverJoined) => None,
            Ok(record) if matches!(record.status, Status::Left(_)) => Some(record.seq),
            Err(Error::UnknownGroup) => {
                match self.with_store(|store| account::forgotten_at(store.db(), self.group)) {
                    Ok(seq) => seq,
                    Err(_) => return false,
                }
            }
            _ => return false,
        };
        own.participation() == Participation::Member && known_until.is_none_or(|seq| own.since_seq > seq)
    }
}
