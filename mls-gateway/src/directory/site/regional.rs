//! Revocations that an operator makes at an ordinary gateway, while its region cannot write to the directory.
//!
//! They are the pending changes of a site: stored, enforced at once, shared with linked gateways, and reported later. Such a gateway keeps
//! no copy of the directory. It reads the account from a node's copy, and forgets it once the directory's restriction has arrived.

use bytes::Bytes;
use concordat_proto::ordering::v1::DirectoryEntry;
use group_log::{
    ClientId,
    account::{Denied, Offline, OfflineChange, Presented},
};
use tokio::time::timeout;

use super::{Person, Request, SiteDirectory};
use crate::{error::GatewayError, limits::READ_DEADLINE};

impl SiteDirectory {
    /// Revokes a device of this encoded account, durably. Returns false if the account does not list it.
    pub(crate) async fn revoke_in(&self, account: Bytes, device: &ClientId) -> Result<bool, GatewayError> {
        let person = device.person();
        let entry = DirectoryEntry { person: person.to_bytes(), account, ..Default::default() };
        self.accept_on(Some(entry), &person, None, Request::Revoke(device.clone())).await
    }

    /// Whether an ordinary gateway takes this from a linked one: only revocations, and only while the directory lacks one of them.
    /// Otherwise two gateways could keep handing each other what both have reported.
    pub(super) fn is_news_of_operator(&self, person: &Person) -> bool {
        let is_known = |(_, Offline { change, by, .. }): &(_, Offline)| match (change, by) {
            (OfflineChange::Revoke { client, key }, None) => {
                let device = Presented { client: client.clone(), key: *key, signed_in_at: u64::MAX };
                let verdict =
                    self.restrictions.of_directory(client.as_bytes(), |account| account.admits(&device));
                Some(verdict == Some(Err(Denied::Revoked)))
            }
            _ => None,
        };
        person.changes().map(is_known).collect::<Option<Vec<_>>>().is_some_and(|known| known.contains(&false))
    }

    /// Forgets a reported person once the directory's restriction with this number is on the disk. Returns false if that takes too long.
    pub(super) async fn forget_reported(&self, reported: &Person, restriction: u64) -> bool {
        if timeout(READ_DEADLINE, self.restrictions.stored(restriction)).await.is_err() {
            return false;
        }
        let mut state = self.state.lock();
        let has_more =
            state.person(&reported.id).is_some_and(|now| now.has_changes_beyond(&reported.marks()));
        has_more || self.put(&mut state, Person::new(reported.id.clone())).is_ok()
    }
}
