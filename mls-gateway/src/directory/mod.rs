//! The directory of accounts and KeyPackages. The rest of the gateway reads and changes it only through [`Directory`].
//!
//! The cluster answers whenever it does so promptly. Otherwise a site answers from its copy (`site`), and reports the changes later. In a
//! cluster with regions, a node's copy answers reads while the directory has no quorum. A directory whose disks are full counts
//! as unavailable, too.

mod site;
mod verdicts;

use std::{
    collections::BTreeSet,
    pin::pin,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use concordat_proto::{
    convert,
    gateway::v1::GetAccountResponse,
    log::v1::{AccountRecord, Device},
    ordering::v1::{
        ChangeAccount, Command, GetKeyPackageStatusResponse, KeyPackagesUploaded, ReadAccountsResponse,
        UploadKeyPackages, change_account::Change, command,
    },
};
use group_log::{ClientId, account::Presented, account_records::SIGNED_OUT_KEY, person::person_of};
use service_kit::clock::SharedClock;
use tokio::time::{Instant, timeout};

use self::site::Request;
pub(crate) use self::{site::SiteDirectory, verdicts::Reach};
use crate::{
    cluster::{Cluster, Final},
    error::GatewayError,
    identity::Restrictions,
    limits::{DIRECTORY_COPY_AFTER, DIRECTORY_SHARD, READ_DEADLINE, SITE_READ_DEADLINE},
    paths::Paths,
};

const UNEXPECTED: GatewayError = GatewayError::Protocol("an outcome that does not match the command");

pub(crate) struct Directory {
    pub restrictions: Arc<Restrictions>,
    pub cluster: Arc<Cluster>,
    /// Set in a gateway that serves DeMLS groups, which may reach the directory only through another one.
    pub paths: OnceLock<Arc<Paths>>,
    pub site: Option<Arc<SiteDirectory>>,
    /// The changes that this gateway has accepted without the directory: `site`, or elsewhere an operator's revocations.
    pub local: Option<Arc<SiteDirectory>>,
    pub clock: SharedClock,
}

impl Directory {
    /// The site's copy, once it can stand in for the directory.
    pub(crate) fn copy(&self) -> Option<&SiteDirectory> {
        self.site.as_deref().filter(|site| site.is_usable())
    }

    fn detour(&self) -> Option<&Paths> {
        self.paths.get().map(|paths| &**paths).filter(|paths| paths.detour(DIRECTORY_SHARD).is_some())
    }

    fn check_mode(&self) -> Result<(), GatewayError> {
        self.cluster.check_mode(DIRECTORY_SHARD).or_else(|error| self.detour().map(drop).ok_or(error))
    }

    /// Waits until the directory has what this site has accepted for these people: its answers would contradict that.
    pub(crate) async fn until_reported(&self, people: &[ClientId]) -> Result<(), GatewayError> {
        let Some(site) = self.copy().filter(|site| site.has_unsent(people)) else { return Ok(()) };
        self.check_mode()?;
        if self.cluster.board.is_full(DIRECTORY_SHARD) {
            return Err(GatewayError::Unreachable("the disks of the directory's nodes are full".into()));
        }
        timeout(SITE_READ_DEADLINE, site.until_sent(people)).await.map_err(|_| self.cluster.no_quorum())
    }

    /// Brings a command to the directory. A refusal is an error.
    pub(crate) async fn submit(&self, command: command::Command) -> Result<Final, GatewayError> {
        let command = Command { command: Some(command) };
        let outcome = match self.detour() {
            Some(paths) => paths.submit(DIRECTORY_SHARD, &command).await?,
            None => self.cluster.router.submit(DIRECTORY_SHARD, &command).await?,
        };
        if let Final::Refused(refused) = outcome { Err(GatewayError::Refused(refused)) } else { Ok(outcome) }
    }

    /// The result of `newest`. In a cluster with a catalogue, that of `copied` if the directory has no quorum or is full.
    pub(crate) async fn or_node_copy<T>(
        &self,
        newest: impl Future<Output = Result<T, GatewayError>>,
        copied: impl Future<Output = Result<T, GatewayError>>,
    ) -> Result<T, GatewayError> {
        self.cluster.until_cells_are_known().await;
        if !self.cluster.board.cells.exist() {
            return newest.await;
        }
        let mut newest = pin!(newest);
        let is_full = tokio::select! {
            biased;
            answer = &mut newest => match answer {
                Err(error) if error.is_unreached() => false,
                answer => return answer,
            },
            () = self.cluster.modes.until_without_quorum(DIRECTORY_SHARD, DIRECTORY_COPY_AFTER) => false,
            () = self.cluster.board.until_full(DIRECTORY_SHARD) => true,
        };
        match Box::pin(copied).await {
            // The directory's own refusal names the cause.
            Err(error) if is_full && error.is_unreached() => newest.await,
            answer => answer,
        }
    }

    /// Makes a call for which a site has a substitute. `None` if the line is down or late, or the directory is full.
    async fn unless_late<T>(
        &self,
        call: impl Future<Output = Result<T, GatewayError>>,
    ) -> Option<Result<T, GatewayError>> {
        tokio::select! {
            biased;
            () = self.cluster.board.until_full(DIRECTORY_SHARD) => None,
            answer = self.cluster.probe.unless_late(call) => answer,
        }
    }

    /// The cluster's answer about these people; or the site's, if its copy has one and the line is down or late; or that of a node's copy.
    pub(crate) async fn read<T>(
        &self,
        people: &[ClientId],
        ask: impl Future<Output = Result<T, GatewayError>>,
        copied: impl FnOnce(&SiteDirectory) -> Option<T>,
        of_node: impl Future<Output = Result<T, GatewayError>>,
    ) -> Result<T, GatewayError> {
        let ask = async {
            self.check_mode()?;
            self.until_reported(people).await?;
            ask.await
        };
        match self.copy().and_then(copied) {
            Some(copied) => self.unless_late(ask).await.unwrap_or(Ok(copied)),
            None => self.or_node_copy(ask, of_node).await,
        }
    }

    /// The devices of people, as `reader` may know them.
    pub(crate) async fn accounts(
        &self,
        reader: &ClientId,
        people: &[ClientId],
    ) -> Result<ReadAccountsResponse, GatewayError> {
        let ask = |linearizable| {
            self.cluster.reader.accounts(
                reader,
                people.iter().map(ClientId::to_bytes).collect(),
                linearizable,
            )
        };
        let mut accounts =
            self.read(people, ask(true), |site| site.accounts(reader, people), ask(false)).await?;
        accounts.devices.retain(|device| !self.restrictions.is_revoked_here(&device.client_id));
        Ok(accounts)
    }

    /// The same from the nearest current copy, in a cluster with regions. `None` unless that copy has a device of each person, so that
    /// someone who has just signed up is never taken for unknown.
    pub(crate) async fn nearby_devices(&self, reader: &ClientId, people: &[ClientId]) -> Option<Vec<Device>> {
        let board = &self.cluster.board;
        if self.site.is_some() || !board.cells.exist() || !board.has_quorum(DIRECTORY_SHARD, Instant::now()) {
            return None;
        }
        let ask =
            self.cluster.reader.accounts(reader, people.iter().map(ClientId::to_bytes).collect(), false);
        let mut devices = timeout(DIRECTORY_COPY_AFTER, ask).await.ok()?.ok()?.devices;
        devices.retain(|device| !self.restrictions.is_revoked_here(&device.client_id));
        let known: BTreeSet<&[u8]> = devices.iter().map(|device| person_of(&device.client_id)).collect();
        people.iter().all(|person| known.contains(person.as_bytes())).then_some(devices)
    }

    /// The devices of a client's person, and the people whom it has blocked.
    pub(crate) async fn own_account(&self, client: &ClientId) -> Result<GetAccountResponse, GatewayError> {
        let ask = |linearizable| async move {
            let ReadAccountsResponse { mut devices, blocked, .. } =
                self.cluster.reader.accounts(client, vec![client.person().to_bytes()], linearizable).await?;
            devices.retain(|device| !self.restrictions.is_revoked_here(&device.client_id));
            Ok(GetAccountResponse { devices, blocked, blocked_is_partial: false })
        };
        self.read(&[client.person()], ask(true), |site| site.own_account(client), ask(false)).await
    }

    /// Which KeyPackages of a client are left, as `reader` may know that.
    pub(crate) async fn key_package_status(
        &self,
        owner: &ClientId,
        reader: &ClientId,
    ) -> Result<GetKeyPackageStatusResponse, GatewayError> {
        let ask = |linearizable| self.cluster.reader.key_package_status(owner, reader, linearizable);
        self.read(
            &[owner.person()],
            ask(true),
            |site| (owner == reader).then(|| site.own_key_packages(owner)),
            ask(false),
        )
        .await
    }

    /// The account records of a client's person. A site has no copy of them.
    pub(crate) async fn records(
        &self,
        client: &ClientId,
        prefix: Bytes,
    ) -> Result<Vec<AccountRecord>, GatewayError> {
        self.check_mode()?;
        Ok(self.cluster.reader.records(client, prefix).await?.records)
    }

    /// The value of the record [`SIGNED_OUT_KEY`] of a client's person. Empty if the directory has no quorum, so that no report waits for it.
    pub(crate) async fn signed_out_entries(&self, client: &ClientId) -> Result<Bytes, GatewayError> {
        match self.records(client, SIGNED_OUT_KEY.into()).await {
            Ok(records) => {
                Ok(records.into_iter().find(|of| of.key == SIGNED_OUT_KEY).unwrap_or_default().value)
            }
            Err(error)
                if error.is_unreached()
                    && self.cluster.check_mode(DIRECTORY_SHARD).is_ok()
                    && self.detour().is_none() =>
            {
                Err(error)
            }
            Err(_) => Ok(Bytes::new()),
        }
    }

    /// Registers a device, and makes a change in its name. Returns when that holds at this gateway, too.
    pub(crate) async fn change_account(
        &self,
        device: &Presented,
        change: Option<Change>,
    ) -> Result<(), GatewayError> {
        let id = |id: &Bytes| convert::client_id("change", id.clone()).map_err(GatewayError::bad_wire);
        let request = match &change {
            None => Request::Register,
            Some(Change::Revoke(device)) => Request::Revoke(id(device)?),
            Some(Change::Block(person)) => Request::Block { person: id(person)?.person(), is_blocked: true },
            Some(Change::Unblock(person)) => {
                Request::Block { person: id(person)?.person(), is_blocked: false }
            }
            Some(Change::Erase(_)) => return self.change_in_cluster(device, change).await,
        };
        let Some(site) = self.copy() else { return self.change_in_cluster(device, change).await };
        let (person, is_known) = (device.client.person(), change.is_none() && site.lists(device));
        let direct = async {
            self.change_in_cluster(device, change.clone()).await?;
            Ok(is_known || site.refresh(&person).await)
        };
        match self.unless_late(direct).await.transpose()? {
            Some(true) => Ok(()),
            // It is done. The copy must have it all the same, and to report it again changes nothing.
            Some(false) => site.accept(&person, Some(device), request).await.map(drop).or(Ok(())),
            None if site.accept(&person, Some(device), request).await? => Ok(()),
            None => self.change_in_cluster(device, change).await,
        }
    }

    /// [`change_account`](Self::change_account) for what a site cannot do by itself.
    pub(crate) async fn change_in_cluster(
        &self,
        device: &Presented,
        change: Option<Change>,
    ) -> Result<(), GatewayError> {
        self.until_reported(&[device.client.person()]).await?;
        let command = command::Command::ChangeAccount(presented(device, change));
        let Final::AccountChanged(changed) = self.submit(command).await? else { return Err(UNEXPECTED) };
        // It is done, also if this gateway reaches the cluster through another one and does not hear of it.
        if self.detour().is_none() {
            let _ = timeout(READ_DEADLINE, self.restrictions.reached(changed.number)).await;
        }
        Ok(())
    }

    /// Stores the KeyPackages of a registered device. A site that is cut off keeps only those of last resort.
    pub(crate) async fn upload(
        &self,
        device: &Presented,
        upload: UploadKeyPackages,
    ) -> Result<KeyPackagesUploaded, GatewayError> {
        let person = device.client.person();
        let direct = || self.upload_to_cluster(&person, upload.clone());
        let Some(site) = self.copy() else { return direct().await };
        let copied = async {
            let uploaded = direct().await?;
            site.refresh(&person).await;
            Ok(uploaded)
        };
        match self.unless_late(copied).await {
            Some(uploaded) => uploaded,
            None if site.accept(&person, Some(device), Request::Upload(upload.clone())).await? => {
                let GetKeyPackageStatusResponse { one_time_left, has_last_resort, .. } =
                    site.own_key_packages(&device.client);
                Ok(KeyPackagesUploaded { one_time_left, has_last_resort })
            }
            None => direct().await,
        }
    }

    async fn upload_to_cluster(
        &self,
        person: &ClientId,
        upload: UploadKeyPackages,
    ) -> Result<KeyPackagesUploaded, GatewayError> {
        self.until_reported(std::slice::from_ref(person)).await?;
        match self.submit(command::Command::UploadKeyPackages(upload)).await? {
            Final::KeyPackagesUploaded(uploaded) => Ok(uploaded),
            _ => Err(UNEXPECTED),
        }
    }
}

/// What the directory is shown of a calling device.
pub(crate) fn presented(device: &Presented, change: Option<Change>) -> ChangeAccount {
    let (client_id, device_key) = (device.client.to_bytes(), Bytes::copy_from_slice(&device.key));
    ChangeAccount { client_id, device_key, signed_in_at: device.signed_in_at, change }
}
