//! A person's devices. Each is a client of its own, and they join and leave groups together.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use concordat_proto::{
    gateway::v1::{DeleteAccountRequest, GetAccountRequest, GetAccountResponse, ReadRecordsRequest},
    log::v1::Reason,
};
use futures::FutureExt;
use group_log::{
    ClientId, GroupId,
    account_records::{MAX_SIGNED_OUT_ENTRIES, SIGNED_OUT_KEY, with_entries},
};
use tonic::Code;

use super::Account;
use crate::{
    AnyGroupId,
    client::{Client, Retries, Scope},
    error::Error,
    groups::dimls::Records,
    intents::{Action, Goal},
    limits::SIGN_OUT_WAIT,
    model::{CallError, StoreError},
    runtime::timeout,
    store::{account, branch_entries, groups, intents},
};

/// The number of groups that a revoked device is removed from concurrently.
const REMOVALS_AT_ONCE: usize = 8;

/// One of this user's devices.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Device {
    /// The device's client id.
    pub id: ClientId,
    /// When the device last ran, published KeyPackages or changed the account, in seconds since the Unix
    /// epoch. 0 if unknown.
    pub seen_at: u64,
}

impl Client {
    /// Returns this user's devices. A device is listed once it has published KeyPackages.
    pub async fn devices(&self) -> Result<Vec<Device>, Error> {
        self.account().devices().await
    }

    /// Revokes another of this user's devices at every gateway, and removes it from the groups that it shares
    /// with this client. In its other groups, removal is left to the members, so call
    /// [`join_own_groups`](Client::join_own_groups) first. A group that has no quorum or refuses the commit
    /// removes it before this client's next message.
    pub async fn revoke_device(&self, device: &ClientId) -> Result<(), Error> {
        self.account().revoke_device(device).await
    }

    /// Signs this device out. The device is revoked, the members of its groups remove it, and all local
    /// groups and messages are deleted. Delete the state file afterwards. If the gateway is unreachable, the
    /// request stays stored and nothing is deleted yet. What this device has written at a disconnected
    /// gateway still counts. For that, the request waits at a second disconnected gateway until it has a quorum.
    ///
    /// The user stays in their groups through their other devices. If they have none, they
    /// [lose](Client::lost_groups) each group whose members remove this device before a new one joins.
    pub async fn sign_out(&self) -> Result<(), Error> {
        self.account().call(Action::Revoke(self.id().into())).await?;
        self.tasks().finish_all().await
    }

    /// Deletes this user's account. All their devices are revoked, the service deletes the data that it
    /// stores for them, and the members of their groups remove them. This client deletes its local groups of
    /// all kinds, with their messages. Delete the state file afterwards.
    pub async fn delete_account(&self) -> Result<(), Error> {
        self.account().delete_account().await?;
        self.tasks().finish_all().await
    }
}

impl Account<'_> {
    pub(super) async fn devices(&self) -> Result<Vec<Device>, Error> {
        let devices = self.fetch().await?.devices.into_iter();
        devices
            .map(|device| Ok(Device { id: ClientId::new(device.client_id)?, seen_at: device.seen_at }))
            .collect()
    }

    async fn revoke_device(&self, device: &ClientId) -> Result<(), Error> {
        if device.person() != self.client_id().person() || device == self.client_id() {
            return Err(Error::Invalid(
                "you can only revoke another of your own devices; choose one that `devices` lists".into(),
            ));
        }
        self.call(Action::Revoke(device.into())).await?;
        let mut groups = self.client.group_ids()?;
        groups.retain(|group| self.driver(group).follows());
        groups.sort_by_cached_key(|group| !self.may_branch(group));
        let remove = |group, retries| self.remove_revoked_from(group, retries).boxed();
        self.change_each(&groups, REMOVALS_AT_ONCE, remove).await.map(drop)
    }

    fn may_branch(&self, group: &GroupId) -> bool {
        self.driver(group).record().is_ok_and(|record| record.may_branch())
    }

    /// Succeeds if the group cannot commit now, because it removes the device before its next message.
    async fn remove_revoked_from(&self, group: &GroupId, retries: Retries) -> Result<(), Error> {
        // A DeMLS group that has just lost its quorum commits on a branch within seconds.
        let tries_again = retries == Retries::Never && self.may_branch(group);
        match self.client.context(retries).driver(group).drive(Goal::NoRevoked).await {
            Err(Error::Call(error)) if (error.is_cut_off() || error.lacks_quorum()) && !tries_again => Ok(()),
            removed => removed,
        }
    }

    /// Fails if the gateway is unreachable, or cannot list entries from another one. No member can prevent a sign-out, or delay it for long.
    pub(super) async fn hand_over_undecided(&self) -> Result<(), Error> {
        let groups = self.client.group_ids()?;
        let hand_over = |group, retries| {
            async move { self.client.context(retries).driver(group).hand_over_undecided().await }.boxed()
        };
        match timeout(SIGN_OUT_WAIT, self.change_each(&groups, REMOVALS_AT_ONCE, hand_over)).await {
            Ok(Err(Error::Call(error))) if is_unanswered(&error) => Err(error.into()),
            _ => self.list_undecided(&groups).await,
        }
    }

    /// Lists the own entries that are still undecided. The gateway that reports them would otherwise take this device for a revoked one.
    async fn list_undecided(&self, groups: &[GroupId]) -> Result<(), Error> {
        let (mut entries, mut has_moved) = (Vec::new(), false);
        for group in groups {
            let room = MAX_SIGNED_OUT_ENTRIES - entries.len();
            let own = self.with_store(|store| branch_entries::own_undecided(store.db(), group, room))?;
            let moved = self.driver(group).record().ok().and_then(|record| record.fork?.moved_up_to);
            has_moved |= own.first().is_some_and(|first| Some(first.arrival) <= moved);
            entries.extend(own.iter().map(|entry| entry.id));
        }
        if entries.is_empty() {
            return Ok(());
        }
        let list = async {
            let read = self
                .transport()
                .read_records(ReadRecordsRequest { key_prefix: SIGNED_OUT_KEY.into() })
                .await?;
            let record =
                read.records.into_iter().find(|record| record.key == SIGNED_OUT_KEY).unwrap_or_default();
            self.write_record(SIGNED_OUT_KEY.into(), with_entries(&record.value, &entries), record.version)
                .await
        };
        let error = match timeout(SIGN_OUT_WAIT, list).await {
            Ok(Err(Error::Call(error))) if is_unanswered(&error) => return Err(error.into()),
            // A disconnected site needs no list for its own entries.
            _ if !has_moved => return Ok(()),
            Ok(Err(Error::Call(error))) if error.is_temporary() => error,
            Ok(_) => return Ok(()),
            Err(_) => CallError::lost("the directory does not answer"),
        };
        let message = format!(
            "the sign-out waits for a quorum, or what this device has written at another gateway would be lost: {}",
            error.message
        );
        Err(CallError { message, ..error }.into())
    }

    async fn delete_account(&self) -> Result<(), Error> {
        // A gateway that reports undecided entries later takes them for those of a revoked device.
        let groups = self.client.group_ids()?;
        let wait = |group, retries| {
            async move { self.client.context(retries).driver(group).wait_until_decided().await }.boxed()
        };
        let _ = timeout(SIGN_OUT_WAIT, Box::pin(self.change_each(&groups, REMOVALS_AT_ONCE, wait))).await;
        for group in &groups {
            if !self.with_store(|store| branch_entries::own_undecided(store.db(), group, 1))?.is_empty() {
                let why = format!(
                    "what this device has written would be lost: try again later, or leave and forget group {}",
                    AnyGroupId::from(group)
                );
                return Err(CallError::refused(Code::Unavailable, Reason::NoQuorum, why).into());
            }
        }
        let calls = AtomicU32::new(0);
        let delete = || {
            calls.fetch_add(1, Relaxed);
            self.transport().delete_account(DeleteAccountRequest {})
        };
        match self.retry(delete).await {
            // An earlier call succeeded, and its response was lost.
            Err(error) if error.is_revoked() && calls.load(Relaxed) > 1 => {}
            deleted => drop(deleted?),
        }
        self.forget_everything()
    }

    pub(super) fn forget_everything(&self) -> Result<(), Error> {
        let all = self.client.group_ids()?;
        let archived = self.with_store(|store| crate::store::conversations::archived(store.db()))?;
        self.transaction(|db| {
            all.iter().try_for_each(|group| groups::delete(db, group))?;
            account::forget_all(db)?;
            Ok(intents::forget_all(db)?)
        })?;
        all.iter()
            .map(Into::into)
            .chain(archived)
            .for_each(|group| self.client.announce(group, Scope::State));
        self.client.tasks().wake();
        self.inbox().note_signed_out();
        let dgroups = self.client.dgroups().map_err(|error| StoreError::damaged("DiMLS groups", error))?;
        dgroups.iter().try_for_each(|dgroup| self.client.begin_forgetting_dgroup(dgroup))
    }

    /// Reads the account, and stores its list of blocked people.
    pub(super) async fn fetch(&self) -> Result<GetAccountResponse, Error> {
        let mut read = self.retry(|| self.transport().get_account(GetAccountRequest {})).await?;
        if read.blocked_is_partial {
            let known = self.with_store(|store| account::blocked(store.db()))?;
            read.blocked.extend(known.into_iter().map(Into::into));
            read.blocked.sort();
            read.blocked.dedup();
        }
        let blocked = read.blocked.iter().map(|person| &person[..]);
        self.with_store(|store| store.transaction(|db| account::replace_blocked(db, blocked)))?;
        Ok(read)
    }
}

fn is_unanswered(error: &CallError) -> bool {
    error.reason.is_none() && error.is_temporary()
}
