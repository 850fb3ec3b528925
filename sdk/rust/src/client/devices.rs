//! A person's devices: each is a client of its own, and they come and go together.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

use bytes::Bytes;
use concordat_proto::gateway::v1::{
    DeleteAccountRequest, GetAccountRequest, GetAccountResponse, ListDevicesRequest,
    ListGroupsOfDeviceRequest, RevokeDeviceRequest,
};
use group_log::{
    ClientId, GroupId,
    account::MAX_DEVICES,
    person::{person_of, split},
};

use super::{Change, Client, Committed, Invited};
use crate::{
    error::Error,
    group::{Intent, Invitee, MemberId},
    limits::{LISTED_PEOPLE, MAX_INTENT_MEMBERS, OWN_GROUP_PAGES, OWN_GROUPS_INTERVAL, UPKEEP_INTERVAL},
    runtime::sleep,
    store::{LeftReason, Status, groups},
};

/// A device of this client's person.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Device {
    /// Its client id.
    pub id: ClientId,
    /// When it last published KeyPackages or changed the account, in seconds since 1970; 0 if that is not known.
    pub seen_at: u64,
}

impl Client {
    /// The devices of this client's person. One is listed once it has published KeyPackages.
    pub async fn devices(&self) -> Result<Vec<Device>, Error> {
        let devices = self.account().await?.devices.into_iter();
        devices
            .map(|device| Ok(Device { id: ClientId::new(device.client_id)?, seen_at: device.seen_at }))
            .collect()
    }

    /// Shuts another device of this person out at every gateway, and removes it from the groups that both are in. In its other groups
    /// the members do that: so [`join_own_groups`](Client::join_own_groups) first.
    pub async fn revoke_device(&self, device: &ClientId) -> Result<(), Error> {
        if device.person() != self.id().person() || device == self.id() {
            return Err(Error::Invalid(
                "only another device of one's own can be revoked: name one that `devices` lists".into(),
            ));
        }
        let request = RevokeDeviceRequest { client_id: device.to_bytes() };
        self.retry(|| self.transport().revoke_device(request.clone())).await?;
        // One group that fails keeps the device in no other.
        let mut removed = Ok(());
        for group in self.group_ids()?.iter().filter(|group| self.follows(group)) {
            removed = removed.and(self.remove_own_devices(group, |id| id == device.as_bytes()).await);
        }
        removed
    }

    /// Deletes this person's account: all its devices are revoked, the service forgets what it holds for them, and the members of their
    /// groups remove them. This client forgets its groups and messages; delete its state afterwards.
    pub async fn delete_account(&self) -> Result<(), Error> {
        let calls = AtomicU32::new(0);
        let delete = || {
            calls.fetch_add(1, Relaxed);
            self.transport().delete_account(DeleteAccountRequest {})
        };
        match self.retry(delete).await {
            // The call whose answer was lost has done it.
            Err(error) if error.is_revoked() && calls.load(Relaxed) > 1 => {}
            deleted => drop(deleted?),
        }
        let all = self.group_ids()?;
        self.transaction(|db| Ok(all.iter().try_for_each(|group| groups::delete(db, group))?))
    }

    /// Joins the groups that this person's other devices are in, by external commits: those need not be online. Returns the new ones. A
    /// running device with a name does this when it first starts, and daily.
    pub async fn join_own_groups(&self) -> Result<Vec<GroupId>, Error> {
        if !self.has_published_key_packages()? {
            self.publish_key_packages().await?;
        }
        let mut missing = BTreeSet::new();
        for device in self.devices().await?.iter().filter(|device| device.id != *self.id()).take(MAX_DEVICES)
        {
            missing.extend(self.groups_of(&device.id).await?);
        }
        if !missing.is_empty() {
            // For those a Welcome waits.
            missing = &missing - &self.groups_of(self.id()).await?;
        }
        let (mut joined, mut later) = (Vec::new(), Ok(()));
        for group in missing {
            if self.record(&group).is_ok_and(|record| record.status != Status::Left(LeftReason::NeverJoined))
            {
                continue;
            }
            match self.rejoin(&group).await {
                Ok(()) => joined.push(group),
                Err(error) if error.is_temporary() || error.is_storage() => later = Err(error),
                Err(error) => tracing::warn!(%error, "a group of another own device cannot be joined"),
            }
        }
        later?;
        self.with_store(|store| store.set_own_groups_ms(self.now_ms()))?;
        Ok(joined)
    }

    /// Joins the groups of this person's other devices whenever that is due. Never returns.
    pub(super) async fn keep_up_with_own_devices(&self) {
        let mut backoff = self.backoff();
        loop {
            let last = self.with_store(|store| store.own_groups_ms()).ok().flatten();
            let is_recent = last
                .is_some_and(|last| self.now_ms().abs_diff(last) < OWN_GROUPS_INTERVAL.as_millis() as u64);
            if self.id().device().is_some()
                && !is_recent
                && let Err(error) = self.join_own_groups().await
            {
                tracing::debug!(%error, "the groups of other own devices are not joined now; trying again");
                if error.is_temporary() {
                    self.pause(&mut backoff, None).await;
                    continue;
                }
            }
            sleep(UPKEEP_INTERVAL).await;
        }
    }

    pub(super) async fn account(&self) -> Result<GetAccountResponse, Error> {
        Ok(self.retry(|| self.transport().get_account(GetAccountRequest {})).await?)
    }

    async fn groups_of(&self, device: &ClientId) -> Result<BTreeSet<GroupId>, Error> {
        let mut request =
            ListGroupsOfDeviceRequest { client_id: device.to_bytes(), page_token: Bytes::new() };
        let mut all = BTreeSet::new();
        for _ in 0..OWN_GROUP_PAGES {
            let page = self.retry(|| self.transport().list_groups_of_device(request.clone())).await?;
            all.extend(page.groups.into_iter().filter_map(|listed| GroupId::new(listed.group_id).ok()));
            if page.next_page_token.is_empty() {
                break;
            }
            request.page_token = page.next_page_token;
        }
        Ok(all)
    }

    /// Removes those of this person's other devices from a group for which `goes` holds.
    pub(super) async fn remove_own_devices(
        &self,
        group: &GroupId,
        goes: impl Fn(&[u8]) -> bool,
    ) -> Result<(), Error> {
        let me = self.id().as_bytes();
        let view = self.sync(group).await?;
        let own =
            view.members.into_iter().filter(|id| person_of(id) == person_of(me) && id != me && goes(id));
        let remove: Vec<_> = own.map(MemberId).collect();
        if !remove.is_empty() && !view.leaving {
            self.commit_exactly(group, Intent { remove, ..Change::new().0 }).await?;
        }
        Ok(())
    }

    /// [`commit_locked`](Client::commit_locked) where a person's id stands for all its devices, which may take several commits.
    pub(super) async fn commit_for_people(
        &self,
        group: &GroupId,
        intent: Intent,
        whole: bool,
    ) -> Result<Invited, Error> {
        let named: BTreeSet<_> = intent.add.iter().map(|add| add.client_id.clone()).collect();
        let mut intent = intent.with_all_devices();
        intent.check(&self.record(group)?, self.id())?;
        let mut add = self.with_devices(std::mem::take(&mut intent.add)).await?;
        if add.iter().all(|add| named.contains(&add.client_id)) {
            return Box::pin(self.commit_locked(group, Intent { add, ..intent }, whole)).await;
        }
        let mut all = Invited { committed: Committed::NothingToDo, missing: Vec::new() };
        while !add.is_empty() {
            let room = MAX_INTENT_MEMBERS.saturating_sub(intent.len()).min(add.len());
            let part = Intent { add: add.drain(..room).collect(), ..std::mem::take(&mut intent) };
            all.extend(Box::pin(self.commit_locked(group, part, false)).await?);
        }
        // A phone in a drawer does not keep its person out. It joins by itself when it is used again.
        let members = self.group(group)?.members;
        let there: BTreeSet<_> = members.iter().map(|id| person_of(id)).collect();
        all.missing.retain(|missing| !there.contains(person_of(missing.client.as_bytes())));
        if whole && !all.missing.is_empty() {
            return Err(all.missing.swap_remove(0).reason);
        }
        Ok(all)
    }

    /// The invitees, with each person's devices in its place.
    async fn with_devices(&self, add: Vec<Invitee>) -> Result<Vec<Invitee>, Error> {
        let is_person = |add: &Invitee| add.key_package.is_empty() && split(&add.client_id.0).1.is_none();
        let (people, mut all): (Vec<_>, Vec<_>) = add.into_iter().partition(is_person);
        for part in people.chunks(LISTED_PEOPLE) {
            let request = ListDevicesRequest {
                people: part.iter().map(|add| add.client_id.0.clone().into()).collect(),
            };
            let listed = match self.retry(|| self.transport().list_devices(request.clone())).await {
                Ok(listed) => listed.client_ids,
                Err(error) if error.is_temporary() => return Err(error.into()),
                // A service that knows no devices.
                Err(_) => Vec::new(),
            };
            for person in part {
                // The gateway cannot slip in anybody who was not asked for.
                let devices =
                    listed.iter().filter(|id| person_of(id) == person.client_id.0).take(MAX_DEVICES + 1);
                let before = all.len();
                all.extend(
                    devices.map(|id| Invitee { client_id: MemberId(id.to_vec()), key_package: Vec::new() }),
                );
                if all.len() == before {
                    all.push(person.clone());
                }
            }
        }
        Ok(all)
    }
}
