//! What a site answers from its copy.

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::GetAccountResponse,
    log::v1::{Device, InboxCursor, KeyPackage, KeyPackageInfo, PendingWelcome},
    ordering::v1::{GetKeyPackageStatusResponse, ReadAccountsResponse},
};
use group_log::{
    ClientId,
    account::{Offline, OfflineChange, Presented},
    key_package::{self, signature_key},
    membership::{KeyCheck, KeyQuery, Proof},
};
use tokio::sync::broadcast;

use super::{SiteDirectory, person::View};

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub people: usize,
    pub residents: usize,
    pub changes: usize,
}

impl SiteDirectory {
    /// A person's account with the pending changes, if the site knows of it.
    pub(crate) fn view(&self, person: &ClientId) -> Option<View> {
        self.state.lock().person(person).filter(|known| known.is_known()).map(|known| known.view())
    }

    /// The same for another person, who must not be able to tell a block from not being known.
    fn view_for(&self, reader: &ClientId, person: &ClientId) -> Option<View> {
        let view = self.view(person).or_else(|| (*person == reader.person()).then(View::default));
        view.filter(|view| !view.blocks(person, reader))
    }

    pub(in crate::directory) fn lists(&self, device: &Presented) -> bool {
        self.view(&device.client.person()).is_some_and(|view| view.account.is_current(device))
    }

    /// The devices of people, if all of them are known.
    pub(crate) fn accounts(&self, reader: &ClientId, people: &[ClientId]) -> Option<ReadAccountsResponse> {
        let mut answer = ReadAccountsResponse::default();
        for person in people {
            let account = self.view_for(reader, person)?.account;
            let device = |device: &group_log::account::Device| Device {
                client_id: device.client.to_bytes(),
                seen_at: 0,
            };
            answer.devices.extend(account.devices().iter().map(device));
            if *person == reader.person() {
                answer.blocked = account.blocked().iter().map(ClientId::to_bytes).collect();
            }
        }
        Some(answer)
    }

    /// A client's own account. The copy names all blocks only of those who were residents while the line was up.
    pub(in crate::directory) fn own_account(&self, client: &ClientId) -> Option<GetAccountResponse> {
        let person = client.person();
        let blocked_is_partial = {
            let state = self.state.lock();
            let entry = state.person(&person).and_then(|known| known.entry.as_ref());
            entry.is_none_or(|entry| !entry.hashed_blocks.is_empty())
        };
        let ReadAccountsResponse { devices, blocked, .. } = self.accounts(client, &[person])?;
        Some(GetAccountResponse { devices, blocked, blocked_is_partial })
    }

    pub(in crate::directory) fn own_key_packages(&self, owner: &ClientId) -> GetKeyPackageStatusResponse {
        let view = self.view(&owner.person()).unwrap_or_default();
        let mut own = view.key_packages.get(owner.as_bytes()).cloned().unwrap_or_default();
        let now = self.clock.now_ms() / 1000;
        own.last_resorts.retain(|package| info(package).is_some_and(|info| info.not_after >= now));
        GetKeyPackageStatusResponse {
            one_time_left: own.one_time_left,
            has_last_resort: !own.last_resorts.is_empty(),
            key_packages: own.last_resorts.iter().filter_map(info).collect(),
            last_resorts: own.last_resorts,
        }
    }

    /// For each owner, its newest KeyPackage of last resort that `fits`; `None` unless all owners are known. Members ashore read the Add
    /// when the line is back and refuse an expired KeyPackage, so it has to outlast the lease.
    pub(crate) fn last_resorts(
        &self,
        claimer: &ClientId,
        owners: &[ClientId],
        fits: impl Fn(&KeyPackageInfo) -> bool,
    ) -> Option<Vec<Option<KeyPackage>>> {
        let lease_end_ms = self.store.contact().ok().flatten().map_or(self.resident_until_ms(), |contact| {
            contact.at_ms.saturating_add(self.away.as_millis() as u64)
        });
        let needed_until = lease_end_ms.max(self.clock.now_ms()) / 1000;
        let is_usable = |package: &&KeyPackage| {
            info(package).is_some_and(|info| info.not_after >= needed_until && fits(&info))
        };
        let newest = |owner: &ClientId| {
            Some(
                self.view_for(claimer, &owner.person())?.last_resorts(owner).iter().rfind(is_usable).cloned(),
            )
        };
        owners.iter().map(newest).collect()
    }

    /// The copy has no one-time KeyPackages, so it refutes a key only where that decides between two devices under one name.
    pub(in crate::directory) fn check(&self, KeyQuery { client, key, adder }: &KeyQuery) -> Option<KeyCheck> {
        let view = self.view(&client.person())?;
        if view.blocks(client, adder) {
            return Some(KeyCheck::Blocked);
        }
        let last_resorts = view.last_resorts(client);
        let has_key =
            |package: &KeyPackage| signature_key(&package.key_package).is_ok_and(|shown| shown == *key);
        let proof = match last_resorts.iter().any(has_key) {
            true => Proof::Uploaded,
            false if client == adder && !last_resorts.is_empty() => Proof::Absent,
            false => return None,
        };
        Some(KeyCheck::Answered { proof, generation: view.account.generation(client) })
    }

    /// The named devices that have signed in while the site was cut off and can be added, each with the time of that.
    pub(crate) fn new_devices(&self) -> Vec<(ClientId, u64)> {
        let (state, mut found) = (self.state.lock(), Vec::new());
        for known in state.pending().filter(|known| !known.person.changed_devices().is_empty()) {
            let view = known.person.view();
            for (_, offline) in known.person.changes() {
                if let (OfflineChange::Register { .. }, Some(by)) = (&offline.change, &offline.by)
                    && by.client.device().is_some()
                    && view.account.is_current(by)
                    && !view.last_resorts(&by.client).is_empty()
                {
                    found.push((by.client.clone(), offline.at_ms));
                }
            }
        }
        found
    }

    /// The people who have a new or a revoked device that the directory does not know of.
    pub(crate) fn people_with_news(&self) -> BTreeSet<ClientId> {
        let state = self.state.lock();
        let people = state.pending().filter(|known| !known.person.changed_devices().is_empty());
        people.map(|known| known.person.id.clone()).collect()
    }

    /// Each person who becomes one of those, or gets more news.
    pub(crate) fn news(&self) -> broadcast::Receiver<ClientId> {
        self.news.subscribe()
    }

    /// The Welcomes to DeMLS groups that were waiting for a device when the line went down. They have no cursor, because an
    /// acknowledgement would also drop the Welcomes before them, which are not here.
    pub(crate) fn welcomes(&self, client: &ClientId) -> Vec<PendingWelcome> {
        let state = self.state.lock();
        // They are for the device that had this name before.
        if state.person(&client.person()).is_some_and(|person| person.changed_devices().contains(client)) {
            return Vec::new();
        }
        let own = state.welcomes.values().filter(|copied| copied.client_id == client.as_bytes());
        let mut welcomes: Vec<_> = own.filter_map(|copied| copied.welcome.clone()).collect();
        welcomes.iter_mut().for_each(|welcome| welcome.cursor = Some(InboxCursor::default()));
        welcomes.sort_by_key(|welcome| welcome.seq);
        welcomes
    }

    /// The groups that the copied Welcomes lead to, once they are others than the `known` ones.
    pub(crate) async fn next_invitations(&self, known: &BTreeSet<Bytes>) -> BTreeSet<Bytes> {
        let mut changes = self.changed.subscribe();
        loop {
            let state = || {
                self.state
                    .lock()
                    .welcomes
                    .values()
                    .filter_map(|of| Some(of.welcome.as_ref()?.group_id.clone()))
                    .collect()
            };
            let groups: BTreeSet<Bytes> = state();
            // `self` holds the sender.
            if groups != *known || changes.changed().await.is_err() {
                return groups;
            }
        }
    }

    /// All pending changes, each with its person, oldest first.
    pub(crate) fn pending(&self) -> Vec<(ClientId, Offline)> {
        let (state, mut all) = (self.state.lock(), Vec::new());
        for known in state.pending() {
            all.extend(known.person.changes().map(|(_, offline)| (known.person.id.clone(), offline.clone())));
        }
        all.sort_by_key(|(_, offline)| offline.at_ms);
        all
    }

    pub(crate) fn counts(&self) -> Counts {
        let state = self.state.lock();
        let changes = state.pending().map(|known| known.person.changes().len()).sum();
        Counts { people: state.people.len(), residents: state.residents, changes }
    }
}

fn info(package: &KeyPackage) -> Option<KeyPackageInfo> {
    let read = key_package::KeyPackage::read(&package.key_package).ok()?;
    Some(KeyPackageInfo {
        key_package_ref: package.key_package_ref.clone(),
        version: read.version.into(),
        cipher_suite: read.cipher_suite.into(),
        not_before: read.not_before,
        not_after: read.not_after,
        last_resort: package.last_resort,
    })
}
