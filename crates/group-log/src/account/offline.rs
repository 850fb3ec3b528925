//! Account changes that a site accepts while it is disconnected. The site applies them to its replica. The
//! directory later applies them to the account, which may have changed in the meantime. In a conflict, the
//! more restrictive decision wins.

use super::{Account, Denied, Digest, Generations, MAX_DEVICES, Presented, Restriction};
use crate::ids::ClientId;

/// One change, with what the site knew when it accepted it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offline {
    /// In milliseconds since 1970.
    pub at_ms: u64,
    /// See [`Account::incarnation`].
    pub incarnation: u64,
    /// The device that made it; `None` for the site's operator.
    pub by: Option<Presented>,
    /// What it does.
    pub change: OfflineChange,
}

/// What an [`Offline`] change does.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OfflineChange {
    /// The device registers.
    Register {
        /// The key of the device that the site knew under its name.
        replaces: Option<Digest>,
    },
    /// A device is revoked.
    Revoke {
        /// Its id.
        client: ClientId,
        /// The device's key. A later device with the same name is not revoked.
        key: Digest,
    },
    /// A person is blocked or unblocked.
    Block {
        /// The person to block or unblock.
        person: ClientId,
        /// True to block, false to unblock.
        is_blocked: bool,
        /// The [`Account::block_time`] that the site knew.
        known_ms: u64,
    },
    /// The device uploads KeyPackages.
    Upload,
}

/// Why an [`Offline`] change is skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Conflict {
    /// The account was deleted after the change was made.
    #[error("the account was deleted")]
    Erased,
    /// The directory lists another device with this name. That device stays, and the site's device is
    /// revoked.
    #[error("another device has registered under this name")]
    NameTaken,
    /// The account has too many devices. A site cannot know which one is the least recently seen, so it
    /// evicts none.
    #[error("a person can have at most {MAX_DEVICES} devices: revoke one first")]
    TooManyDevices,
    /// Only a listed device may lift a block or upload KeyPackages.
    #[error("the device is not listed")]
    NotListed,
    /// The person was blocked again elsewhere.
    #[error("the block was renewed")]
    BlockedAgain,
    /// The account rejects the change, as it would online.
    #[error(transparent)]
    Denied(#[from] Denied),
}

impl Account {
    /// Applies a change to the account of `person` at `now`, in seconds since 1970, and returns the devices
    /// that it retires. Replaying the same changes in the same order gives the same result, except that a
    /// block stays if the device that lifted it has since been retired.
    pub fn apply_offline(
        &mut self,
        person: &ClientId,
        offline: &Offline,
        now: u64,
    ) -> Result<Vec<ClientId>, Conflict> {
        if offline.incarnation != self.incarnation() {
            return Err(Conflict::Erased);
        }
        let by = offline.by.as_ref().filter(|by| by.client.person() == *person);
        match &offline.change {
            OfflineChange::Register { replaces } => {
                return self.register_offline(by.ok_or(Conflict::NotListed)?, *replaces, now);
            }
            OfflineChange::Revoke { client, key } => {
                // Sign-ins since the decision stay good, however late it is reported.
                let at = now.min(offline.at_ms / 1000);
                if self.key_of(client) == Some(*key) {
                    self.revoke(client, at);
                    return Ok(vec![client.clone()]);
                }
                self.shut_out(*key, at);
            }
            OfflineChange::Block { person: other, is_blocked: true, known_ms } => {
                let is_unseen = self.blocks(other.as_bytes()) && self.block_time(other) != *known_ms;
                self.set_blocked(person, other, true)?;
                // Otherwise the site could lift, with its own block, one that it has never seen.
                if !is_unseen {
                    self.date_block(other, offline.at_ms);
                }
            }
            OfflineChange::Block { person: other, is_blocked: false, known_ms } => {
                if !by.is_some_and(|by| self.is_current(by)) {
                    return Err(Conflict::NotListed);
                }
                if self.blocks(other.as_bytes()) && self.block_time(other) != *known_ms {
                    return Err(Conflict::BlockedAgain);
                }
                self.set_blocked(person, other, false)?;
            }
            OfflineChange::Upload => {
                if by.is_some_and(|by| by.client == *person) {
                    self.include_unnamed(person);
                }
                if !by.is_some_and(|by| self.is_current(by)) {
                    return Err(Conflict::NotListed);
                }
            }
        }
        Ok(Vec::new())
    }

    fn register_offline(
        &mut self,
        device: &Presented,
        replaces: Option<Digest>,
        now: u64,
    ) -> Result<Vec<ClientId>, Conflict> {
        match self.key_of(&device.client) {
            Some(key) if key != device.key && Some(key) != replaces => {
                self.shut_out(device.key, 0);
                Err(Conflict::NameTaken)
            }
            None if self.devices.len() >= MAX_DEVICES => Err(Conflict::TooManyDevices),
            _ => Ok(self.register(device, now)?),
        }
    }

    /// Shuts out a device that is not listed.
    fn shut_out(&mut self, key: Digest, at: u64) {
        let revocations = self.revocations.get_or_insert_default();
        revocations.at = revocations.at.max(at);
        if !revocations.keys.contains(&key) {
            revocations.add(key, at);
        }
    }

    /// Returns a counter that increases whenever the account is deleted.
    pub fn incarnation(&self) -> u64 {
        self.generations.as_ref().map_or(0, Generations::account)
    }

    /// Returns `true` if the account was deleted and has had no device since.
    pub fn is_erased(&self) -> bool {
        self.incarnation() > 0 && self.devices.is_empty()
    }

    /// The key of the device that is listed under this name.
    pub fn key_of(&self, client: &ClientId) -> Option<Digest> {
        self.devices.iter().find(|device| device.client == *client).map(|device| device.key)
    }

    /// Returns `true` if the device is listed with this key.
    pub fn is_current(&self, device: &Presented) -> bool {
        self.key_of(&device.client) == Some(device.key)
    }

    /// Returns when a person was last blocked, in milliseconds since 1970. 0 if they are not blocked or the
    /// time is unknown.
    pub fn block_time(&self, other: &ClientId) -> u64 {
        self.block_times.get(&other.person()).copied().unwrap_or_default()
    }

    /// Records when a person was blocked. Older nodes cannot decode this, so call it only after all nodes are
    /// upgraded.
    pub fn date_block(&mut self, other: &ClientId, at_ms: u64) {
        if self.blocks(other.as_bytes()) && at_ms > 0 {
            self.block_times.insert(other.person(), at_ms);
        }
    }

    /// Returns the part of the account that a site stores: the blocks of the people selected by `keeps`, and
    /// no fields that change daily.
    #[must_use]
    pub fn for_site(mut self, keeps: impl Fn(&ClientId) -> bool) -> Account {
        self.start_generations();
        self.devices.iter_mut().for_each(|device| device.seen_at = 0);
        self.devices.sort_by(|a, b| a.client.cmp(&b.client));
        self.blocked.retain(&keeps);
        self.block_times.retain(|person, _| keeps(person));
        self
    }
}

impl Restriction {
    /// See [`Account::incarnation`].
    pub fn incarnation(&self) -> u64 {
        self.generations.as_ref().map_or(0, Generations::account)
    }

    /// The whole account, if it [is erased](Account::is_erased).
    pub fn erased_account(&self) -> Option<Account> {
        let (revocations, generations) = (Some(self.revocations.clone()), self.generations.clone());
        let account = Account { revocations, generations, ..Account::default() };
        (self.devices.is_empty() && account.is_erased()).then_some(account)
    }
}
