//! A person's devices: each is a client of its own, and they come and go together.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

use bytes::Bytes;
use concordat_proto::gateway::v1::{
    DeleteAccountRequest, GetAccountRequest, GetAccountResponse, ListGroupsOfDeviceRequest,
};
use group_log::{ClientId, GroupId, account::MAX_DEVICES};

use super::Client;
use crate::{
    dimls::Records,
    error::Error,
    intents::{Action, Goal},
    limits::{OWN_GROUP_PAGES, OWN_GROUPS_INTERVAL, UPKEEP_INTERVAL},
    runtime::sleep,
    store::{LeftReason, Status, StoreError, groups, intents},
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
        self.call_account(Action::Revoke(device.into())).await?;
        // One group that fails keeps the device in no other.
        let mut removed = Ok(());
        for group in self.group_ids()?.iter().filter(|group| self.follows(group)) {
            removed = removed.and(self.drive(group, Goal::NoRevoked).await);
        }
        removed
    }

    /// Deletes this person's account: all its devices are revoked, the service forgets what it holds for them, and the members of their
    /// groups remove them. This client forgets its groups of all kinds, with their messages; delete its state afterwards.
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
        self.transaction(|db| {
            all.iter().try_for_each(|group| groups::delete(db, group))?;
            Ok(intents::forget_all(db)?)
        })?;
        let dgroups = self.dgroups().map_err(|error| StoreError::damaged("DiMLS groups", error))?;
        dgroups.iter().try_for_each(|dgroup| self.forget_dgroup(dgroup))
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
}
