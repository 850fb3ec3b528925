//! Blocked people.

use group_log::{ClientId, dimls::Setup, person::person_of};

use super::Account;
use crate::{
    client::{Client, Retries},
    error::Error,
    intents::{Action, StoredIntent},
    limits::BLOCK_LIST_WAIT,
    runtime::timeout,
    store::{account, intents},
};

impl Client {
    /// Blocks a person. They can no longer invite any of this user's devices or claim their KeyPackages, and
    /// the errors do not reveal the block. Existing shared groups are not affected.
    pub async fn block(&self, person: &ClientId) -> Result<(), Error> {
        self.account().set_blocked(person, true).await
    }

    /// Removes a [`block`](Client::block).
    pub async fn unblock(&self, person: &ClientId) -> Result<(), Error> {
        self.account().set_blocked(person, false).await
    }

    /// Returns the people that this user has blocked from any of their devices.
    pub async fn blocked(&self) -> Result<Vec<ClientId>, Error> {
        Ok(self.account().fetch().await?.blocked.into_iter().map(ClientId::new).collect::<Result<_, _>>()?)
    }

    /// Filters out the DiMLS groups that include a blocked person. Gateways serve these groups without a
    /// quorum, so they cannot enforce blocks. If the account cannot be read, the most recently read block
    /// list is used.
    pub async fn without_blocked(&self, setups: Vec<Setup>) -> Result<Vec<Setup>, Error> {
        self.account().without_blocked(setups).await
    }
}

impl Account<'_> {
    async fn without_blocked(&self, mut setups: Vec<Setup>) -> Result<Vec<Setup>, Error> {
        if !setups.is_empty() {
            _ = timeout(BLOCK_LIST_WAIT, self.client.context(Retries::Never).account().fetch()).await;
        }
        let waiting = self.with_store(|store| intents::read(store.db(), None))?;
        setups.retain(|setup| {
            !setup.members().iter().any(|member| self.is_blocked(&waiting, member.as_bytes()))
        });
        Ok(setups)
    }

    /// Whether the stored block list names the inviter. A disconnected site may not know of the block.
    pub(crate) fn has_blocked(&self, inviter: &[u8]) -> Result<bool, Error> {
        Ok(self.is_blocked(&self.with_store(|store| intents::read(store.db(), None))?, inviter))
    }

    /// `waiting` are the changes of the account that have not been sent yet.
    fn is_blocked(&self, waiting: &[StoredIntent], client: &[u8]) -> bool {
        let stored = |intent: &StoredIntent| match &intent.action {
            Action::Block { person, is_blocked } if person.0 == person_of(client) => Some(*is_blocked),
            _ => None,
        };
        // If the list cannot be read, everybody counts as blocked.
        let listed =
            || self.with_store(|store| account::is_blocked(store.db(), person_of(client))).unwrap_or(true);
        waiting.iter().rev().find_map(stored).unwrap_or_else(listed)
    }

    async fn set_blocked(&self, person: &ClientId, is_blocked: bool) -> Result<(), Error> {
        self.call(Action::Block { person: (&person.person()).into(), is_blocked }).await
    }
}
