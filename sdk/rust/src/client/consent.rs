//! Invitations that wait for the user's answer, and people whom the user does not want to hear from.

use group_log::{ClientId, GroupId, dimls::Setup, person::person_of};

use super::{Client, Scope};
use crate::{
    error::Error,
    intents::{Action, StoredIntent},
    limits::BLOCK_LIST_WAIT,
    runtime::timeout,
    store::{Status, account, intents, timeline},
};

/// A group that this client was added to, and that the user has neither accepted nor declined.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Invitation {
    /// The group.
    pub group: GroupId,
    /// The client that submitted the commit which added this one, as the gateway authenticated it. Empty if it is not known.
    pub inviter: Vec<u8>,
}

impl Client {
    /// Returns the invitations that await [`confirm_group`](Client::confirm_group) or
    /// [`decline`](Client::decline). While an invitation is pending, this client is already a member and
    /// stores the group's messages.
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

    /// Returns the client that submitted the commit which added this one, as the gateway authenticated it.
    pub fn inviter(&self, group: &GroupId) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.record(group)?.inviter.map(|id| id.0))
    }

    /// Returns whether the user has consented to this group by creating it, sending a message to it, or
    /// calling [`confirm_group`](Client::confirm_group). Membership alone does not imply consent, because
    /// anyone can add this client to their own group.
    pub fn is_confirmed(&self, group: &GroupId) -> Result<bool, Error> {
        Ok(!self.record(group)?.unconfirmed)
    }

    /// Records that the user has accepted the invitation to a group. A running client or
    /// [`resume_account`](Client::resume_account) syncs this to the person's other devices.
    pub fn confirm_group(&self, group: &GroupId) -> Result<(), Error> {
        let record = self.record(group)?;
        if record.unconfirmed {
            self.share_consent(group, record.seq)?;
            self.with_record(group, |record| record.unconfirmed = false)?;
        }
        Ok(())
    }

    pub(super) fn share_consent(&self, group: &GroupId, seq: u64) -> Result<(), Error> {
        // A client that was added on a branch has no number to name yet. It finds the invitation when it reads the account.
        if seq == 0 {
            Ok(())
        } else {
            self.store_for_account(Action::Accept { group: group.as_bytes().to_vec(), seq })
        }
    }

    /// Declines an invitation: [leaves](Client::leave) the group with all devices and deletes the messages that have come with it.
    /// Those of an earlier membership stay.
    pub async fn decline(&self, group: &GroupId) -> Result<(), Error> {
        // Before, because the caller may not wait for the end; and after, for what has arrived meanwhile.
        let forget = || {
            self.write_timeline(|db| timeline::forget_stay(db, &group.into()))
                .map(|()| self.announce(group, Scope::Timeline))
        };
        forget()?;
        self.leave(group).await?;
        Ok(forget()?)
    }

    /// Blocks a person. They can no longer invite any of this user's devices or claim their KeyPackages, and
    /// the errors do not reveal the block. Existing shared groups are not affected.
    pub async fn block(&self, person: &ClientId) -> Result<(), Error> {
        self.set_blocked(person, true).await
    }

    /// Removes a [`block`](Client::block).
    pub async fn unblock(&self, person: &ClientId) -> Result<(), Error> {
        self.set_blocked(person, false).await
    }

    /// Returns the people that this user has blocked from any of their devices.
    pub async fn blocked(&self) -> Result<Vec<ClientId>, Error> {
        Ok(self.account().await?.blocked.into_iter().map(ClientId::new).collect::<Result<_, _>>()?)
    }

    /// Filters out the DiMLS groups that include a blocked person. Gateways serve these groups without a
    /// quorum, so they cannot enforce blocks. If the account cannot be read, the most recently read block
    /// list is used.
    pub async fn without_blocked(&self, mut setups: Vec<Setup>) -> Result<Vec<Setup>, Error> {
        if !setups.is_empty() {
            _ = timeout(BLOCK_LIST_WAIT, self.without_retries().account()).await;
        }
        let waiting = self.with_store(|store| intents::read(store.db(), None))?;
        setups.retain(|setup| {
            !setup.members().iter().any(|member| self.is_blocked(&waiting, member.as_bytes()))
        });
        Ok(setups)
    }

    /// Whether the stored block list names the inviter. A disconnected site may not know of the block.
    pub(super) fn has_blocked(&self, inviter: &[u8]) -> Result<bool, Error> {
        Ok(self.is_blocked(&self.with_store(|store| intents::read(store.db(), None))?, inviter))
    }

    /// `waiting` are the changes of the account that have not been sent yet.
    fn is_blocked(&self, waiting: &[StoredIntent], client: &[u8]) -> bool {
        let stored = |intent: &StoredIntent| match &intent.action {
            Action::Block { person, is_blocked } if person.0 == person_of(client) => Some(*is_blocked),
            _ => None,
        };
        // If the list cannot be read, nobody gets in.
        let listed =
            || self.with_store(|store| account::is_blocked(store.db(), person_of(client))).unwrap_or(true);
        waiting.iter().rev().find_map(stored).unwrap_or_else(listed)
    }

    async fn set_blocked(&self, person: &ClientId, is_blocked: bool) -> Result<(), Error> {
        self.call_account(Action::Block { person: (&person.person()).into(), is_blocked }).await
    }
}
