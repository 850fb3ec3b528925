//! Keeps a person's devices in step. Each reads the account whenever it changes, joins the person's groups,
//! and applies their answers to invitations.

use std::collections::{BTreeMap, BTreeSet};

use concordat_proto::{
    gateway::v1::{AnswerGroupRequest, ListGroupsOfDeviceRequest, ListOwnGroupsRequest, RenewDeviceRequest},
    log::v1::{OwnGroup, Participation},
};
use futures::{FutureExt, TryStreamExt};
use group_log::{ClientId, GroupId, account::MAX_DEVICES};
use tokio::sync::watch;
use tonic::Code;

use super::Account;
use crate::{
    client::{Client, Retries},
    error::Error,
    intents::Goal,
    limits::{CREATOR_HEAD_START, OWN_GROUP_PAGES, OWN_GROUPS_INTERVAL, UPKEEP_INTERVAL},
    model::{AnyGroupId, MemberId},
    runtime::{sleep, timeout},
    store::{GroupRecord, Status, account, conversations},
};

/// The groups of a person, as far as the service has listed them.
#[derive(Default)]
struct Listed {
    groups: BTreeMap<GroupId, OwnGroup>,
    /// The cells whose groups are not included.
    missing_cells: BTreeSet<String>,
}

/// Whether a list may omit the cells that are unavailable.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cells {
    All,
    Reachable,
}

impl Client {
    /// Joins the groups that this user is in, and returns the newly joined ones. It uses external commits, so
    /// no other device has to be online or even exist. A group that the user has not accepted is an
    /// [invitation](Client::invitations) on this device too.
    ///
    /// This also syncs what the user has accepted, declined, blocked and verified on other devices. A running
    /// client does all of this automatically.
    ///
    /// If a region is unavailable, this joins the groups of the others first, and then waits for it or fails.
    pub async fn join_own_groups(&self) -> Result<Vec<GroupId>, Error> {
        let (mut joined, missing_cells) = self.join_reachable_groups().await?;
        if !missing_cells.is_empty() {
            joined.extend(self.account().join_own_groups(Cells::All).await?.0);
        }
        Ok(joined)
    }

    /// Like [`join_own_groups`](Client::join_own_groups), but does not wait for an unavailable region. Returns the newly joined groups,
    /// and the cells that it has skipped, such as `eu/1`. A running client joins their groups when they are back.
    pub async fn join_reachable_groups(&self) -> Result<(Vec<GroupId>, Vec<String>), Error> {
        let (joined, missing_cells) = self.account().join_own_groups(Cells::Reachable).await?;
        Ok((joined, missing_cells.into_iter().collect()))
    }

    /// Returns the groups that this user has lost: their last device in the group was revoked and removed
    /// before another one joined. They need a new invitation to return. The list is empty if the service is
    /// too old to track this.
    pub async fn lost_groups(&self) -> Result<Vec<GroupId>, Error> {
        self.account().lost_groups().await
    }

    /// Removes a group from the list of [lost](Client::lost_groups) groups, on all devices.
    pub async fn dismiss_lost_group(&self, group: &GroupId) -> Result<(), Error> {
        let request = AnswerGroupRequest { group_id: group.to_bytes(), accept_seq: 0, dismiss: true };
        self.context(Retries::Patient)
            .retry(|| self.context(Retries::Patient).transport().answer_group(request.clone()))
            .await?;
        Ok(())
    }
}

impl Account<'_> {
    async fn join_own_groups(&self, cells: Cells) -> Result<(Vec<GroupId>, BTreeSet<String>), Error> {
        let (joined, missing_cells) = self.read_account(true, true, cells).await?;
        if missing_cells.is_empty() {
            self.with_store(|store| store.set_own_groups_ms(self.now_ms()))?;
        }
        Ok((joined, missing_cells))
    }

    /// Applies the answers that the person has given to these invitations on other devices.
    #[cfg(unix)]
    pub(crate) async fn follow_answers(&self, groups: &[GroupId]) -> Result<(), Error> {
        let listed = self.own_groups(Cells::Reachable).await?.groups;
        for (group, own) in groups.iter().filter_map(|group| listed.get_key_value(group)) {
            self.driver(group).follow_answer(own, Some(&self.client.record(group)?)).await?;
        }
        Ok(())
    }

    async fn lost_groups(&self) -> Result<Vec<GroupId>, Error> {
        let listed = self.own_groups(Cells::All).await?.groups.into_iter();
        Ok(listed
            .filter(|(_, own)| own.participation() == Participation::Lost)
            .map(|(group, _)| group)
            .collect())
    }

    /// Reads the account whenever the gateway announces another version, and daily. Never returns.
    pub(crate) async fn follow_account(&self) {
        let (mut backoff, mut versions) = (self.backoff(), self.state.version.subscribe());
        loop {
            let version = *versions.borrow_and_update();
            // Without retries, so that a group that cannot be joined now delays no other.
            match self.client.context(Retries::Never).account().read_account_if_due(version, &versions).await
            {
                Err(error) if error.may_succeed_later() && !is_unimplemented(&error) => {
                    self.note_failure(error, "the account is not read now");
                    self.pause(&mut backoff, None).await;
                    continue;
                }
                Err(error) => tracing::debug!(%error, "the account cannot be read"),
                Ok(true) => backoff.reset(),
                Ok(false) => {
                    self.pause(&mut backoff, None).await;
                    tokio::select! {
                        biased;
                        _ = versions.changed() => {}
                        () = self.until_all_cells_answer() => {}
                    }
                    continue;
                }
            }
            _ = timeout(UPKEEP_INTERVAL, versions.changed()).await;
            self.inbox().until_burst_ends().await;
        }
    }

    /// Polls with one call, which the gateway refuses without asking a node while a cell is unavailable.
    async fn until_all_cells_answer(&self) {
        let mut backoff = self.backoff();
        while let Err(error) = self.transport().list_own_groups(ListOwnGroupsRequest::default()).await
            && error.is_temporary()
        {
            self.pause(&mut backoff, error.retry_after).await;
        }
    }

    /// The gateway has announced a version of the account.
    pub(crate) fn note_version(&self, version: u64) {
        self.state.version.send_replace(Some(version));
    }

    /// This device has joined a group, or was removed from one. The person's part in it may have changed before
    /// this device read the account.
    pub(crate) fn doubt_account(&self) -> Result<(), Error> {
        self.state.version.send_modify(|_| ());
        Ok(self.with_store(|store| account::forget_versions(store.db()))?)
    }

    /// Reports daily that this device is in use, so that the service evicts another one first. Never returns.
    pub(crate) async fn keep_device_fresh(&self) {
        if self.inbox().checked_in().await.is_some() {
            sleep(OWN_GROUPS_INTERVAL).await;
        }
        loop {
            let renewed = self.retry(|| self.transport().renew_device(RenewDeviceRequest {})).await;
            sleep(if renewed.is_err_and(|error| error.is_temporary()) {
                UPKEEP_INTERVAL
            } else {
                OWN_GROUPS_INTERVAL
            })
            .await;
        }
    }

    /// Returns false if a cell was skipped. The read then stays due.
    async fn read_account_if_due(
        &self,
        version: Option<u64>,
        versions: &watch::Receiver<Option<u64>>,
    ) -> Result<bool, Error> {
        let (last_ms, stored) =
            self.with_store(|store| Ok::<_, Error>((store.own_groups_ms()?, account::version(store.db())?)))?;
        let is_recent =
            last_ms.is_some_and(|last| self.now_ms().abs_diff(last) < OWN_GROUPS_INTERVAL.as_millis() as u64);
        let (_, missing_cells) = if self.client_id().device().is_some() && !is_recent {
            self.join_own_groups(Cells::Reachable).await?
        } else if version.is_some() && version != stored {
            self.read_account(false, false, Cells::Reachable).await?
        } else {
            Default::default()
        };
        if !missing_cells.is_empty() {
            return Ok(false);
        }
        if let Some(version) =
            version.filter(|version| Some(*version) != stored && versions.has_changed().is_ok_and(|is| !is))
        {
            self.with_store(|store| account::set_version(store.db(), version))?;
        }
        Ok(true)
    }

    /// `asks_devices`: also looks for groups that are older than the service's list. `is_requested`: joins
    /// even as the person's only, unnamed device. Such a device has no secret, so it could be a second client
    /// under one name, and would replace the first. Returns the joined groups and the skipped cells.
    async fn read_account(
        &self,
        asks_devices: bool,
        is_requested: bool,
        cells: Cells,
    ) -> Result<(Vec<GroupId>, BTreeSet<String>), Error> {
        if !self.key_packages().has_published_key_packages()? {
            self.key_packages().publish_key_packages().await?;
        }
        let devices = self.devices().await?;
        let is_alone = !is_requested && self.client_id().device().is_none() && devices.len() <= 1;
        let unanswered = self.unanswered()?;
        if is_alone && !unanswered.values().any(GroupRecord::is_dormant) {
            return self.exchange_marks(false).await.map(|()| Default::default());
        }
        let mut listed = self.own_groups(cells).await?;
        // The list leaves out deleted groups.
        let dormant = unanswered.iter().filter(|(_, of)| of.is_dormant()).map(|(group, _)| group);
        let groups = Vec::from_iter(BTreeSet::from_iter(listed.groups.keys().chain(dormant).cloned()));
        let follow = |group, retries| self.follow_listing(group, &listed, &unanswered, retries).boxed();
        let followed = self.change_each(&groups, 1, follow).await.map(drop);
        for device in devices.iter().take(MAX_DEVICES + 1).filter(|_| asks_devices) {
            self.add_groups_of(&device.id, cells, &mut listed).await?;
        }
        let joined = if is_alone { Ok(Vec::new()) } else { self.join_missing(listed.groups).await };
        if listed.missing_cells.is_empty() {
            self.exchange_marks(false).await?;
        } else if let Err(error) = self.client.context(Retries::Never).account().exchange_marks(false).await
            // The skipped cell may be the one with the directory. The complete read repeats this.
            && !error.is_temporary()
        {
            return Err(error);
        }
        Ok((followed.and(joined)?, listed.missing_cells))
    }

    async fn follow_listing(
        &self,
        group: &GroupId,
        listed: &Listed,
        unanswered: &BTreeMap<GroupId, GroupRecord>,
        retries: Retries,
    ) -> Result<(), Error> {
        let driver = self.client.context(retries).driver(group);
        match listed.groups.get(group) {
            Some(own) => driver.follow_answer(own, unanswered.get(group)).await,
            None => driver.check_dormant().await,
        }
    }

    /// The records of the groups whose invitations this device knows no answer to.
    fn unanswered(&self) -> Result<BTreeMap<GroupId, GroupRecord>, Error> {
        let groups = self.with_store(|store| conversations::invitations(store.db()))?.into_iter();
        let with_record = |group| match group {
            AnyGroupId::Logged(id) => self.client.record(&id).ok().map(|record| (id, record)),
            AnyGroupId::Dimls(_) => None,
        };
        Ok(groups.filter_map(with_record).collect())
    }

    /// What the service says about the person in one group, and whether all cells have answered.
    pub(crate) async fn own_group(&self, group: &GroupId) -> Result<(Option<OwnGroup>, bool), Error> {
        let mut listed = self.own_groups(Cells::Reachable).await?;
        Ok((listed.groups.remove(group), listed.missing_cells.is_empty()))
    }

    async fn join_missing(&self, mut listed: BTreeMap<GroupId, OwnGroup>) -> Result<Vec<GroupId>, Error> {
        listed.retain(|group, own| self.driver(group).is_missing(own));
        if listed.is_empty() {
            return Ok(Vec::new());
        }
        if listed.values().any(|own| own.since_seq == 1) {
            // Another device of this person may have just created the group, and be about to add this one.
            sleep(CREATOR_HEAD_START).await;
        }
        // A Welcome is cheaper for the group, and lets this device read the messages since.
        let mut welcomes = self.inbox().unacknowledged_welcomes().await?;
        while let Some(welcome) = welcomes.try_next().await? {
            GroupId::new(welcome.group_id).iter().for_each(|group| _ = listed.remove(group));
        }
        let groups = Vec::from_iter(listed.keys().cloned());
        let join = |group, retries| self.join_listed(group, &listed, retries).boxed();
        let joined = self.change_each(&groups, 1, join).await?;
        if joined.len() < groups.len() {
            // A gateway that has lost the quorum meanwhile refuses an external commit like a stranger's. The groups are then tried again.
            self.own_groups(Cells::Reachable).await?;
        }
        Ok(joined.into_iter().filter(|(_, is_new)| *is_new).map(|(group, _)| group.clone()).collect())
    }

    /// Returns false if this device has joined meanwhile.
    async fn join_listed(
        &self,
        group: &GroupId,
        listed: &BTreeMap<GroupId, OwnGroup>,
        retries: Retries,
    ) -> Result<bool, Error> {
        let driver = self.client.context(retries).driver(group);
        // The first attempt has stored its external commit.
        if retries != Retries::Never && self.client.record(group).is_ok_and(|of| of.status == Status::Joining)
        {
            return driver.drive(Goal::Member).await.map(|()| true);
        }
        let inviter = listed.get(group).map(|own| MemberId(own.unanswered_inviter.to_vec()));
        driver.join_own_group(inviter.filter(|inviter| !inviter.0.is_empty())).await
    }

    async fn own_groups(&self, cells: Cells) -> Result<Listed, Error> {
        let mut request =
            ListOwnGroupsRequest { allow_partial: cells == Cells::Reachable, ..Default::default() };
        let mut all = Listed::default();
        for _ in 0..OWN_GROUP_PAGES {
            let page = match self.retry(|| self.transport().list_own_groups(request.clone())).await {
                Err(error) if error.code == Code::Unimplemented => break,
                page => page?,
            };
            all.missing_cells.extend(page.missing_cells);
            all.groups.extend(
                page.groups
                    .into_iter()
                    .filter_map(|own| Some((GroupId::new(own.group_id.clone()).ok()?, own))),
            );
            if page.next_page_token.is_empty() {
                break;
            }
            request.page_token = page.next_page_token;
        }
        Ok(all)
    }

    async fn add_groups_of(&self, device: &ClientId, cells: Cells, all: &mut Listed) -> Result<(), Error> {
        let (client_id, allow_partial) = (device.to_bytes(), cells == Cells::Reachable);
        let mut request = ListGroupsOfDeviceRequest { client_id, allow_partial, ..Default::default() };
        let older = OwnGroup { participation: Participation::Member.into(), ..OwnGroup::default() };
        for _ in 0..OWN_GROUP_PAGES {
            let page = self.retry(|| self.transport().list_groups_of_device(request.clone())).await?;
            all.missing_cells.extend(page.missing_cells);
            for group in page.groups.into_iter().filter_map(|listed| GroupId::new(listed.group_id).ok()) {
                all.groups.entry(group).or_insert_with(|| older.clone());
            }
            if page.next_page_token.is_empty() {
                break;
            }
            request.page_token = page.next_page_token;
        }
        Ok(())
    }
}

fn is_unimplemented(error: &Error) -> bool {
    matches!(error, Error::Call(call) if call.code == Code::Unimplemented)
}
