//! Read positions for all of a person's devices. They lie in account records, sealed if the app has given an account key.
//!
//! Applying a position only clears unread marks, so an old or repeated record does no harm.

use std::collections::BTreeMap;

use concordat_proto::{
    gateway::v1::{ReadRecordsRequest, WriteRecordRequest},
    log::v1::AccountRecord,
};
use prost::Message;
use tokio::sync::watch;
use tonic::Code;

use super::{Account, marks::SealingKey};
use crate::{
    client::{Retries, Scope, lock},
    error::Error,
    limits::{CHECK_IN_WAIT, READ_POSITION_PAUSE, READ_POSITION_WAIT, READ_POSITIONS_PER_RECORD},
    model::{CallError, ConnectionState, StoreError},
    runtime::{sleep, timeout},
    store::{
        account, conversations, mutes,
        unread::{self, Position},
    },
};

const PREFIX: &str = "concordat/read/";
const RECORDS: u8 = 16;
/// The first byte of a record that is not sealed.
const UNSEALED: u8 = 0;

#[derive(Clone, PartialEq, prost::Message)]
struct Positions {
    /// The one that was changed longest ago comes first.
    #[prost(message, repeated, tag = 1)]
    all: Vec<Position>,
}

/// Account records that share a prefix, by name, each with its version. Their entries are spread over them by key.
pub(super) struct Records<T> {
    prefix: &'static str,
    key: Option<SealingKey>,
    /// As the service has sent them.
    raw: Vec<AccountRecord>,
    pub(super) all: BTreeMap<String, (u64, T)>,
    changed: std::collections::BTreeSet<String>,
}

impl<T: Message + Default> Records<T> {
    /// A record that cannot be decoded counts as empty. `None` if the service has no accounts.
    pub(super) async fn read(account: &Account<'_>, prefix: &'static str) -> Result<Option<Self>, Error> {
        let key = lock(&account.state.sealing_key).clone();
        let records =
            match account.transport().read_records(ReadRecordsRequest { key_prefix: prefix.into() }).await {
                Err(error) if error.code == Code::Unimplemented => return Ok(None),
                read => read?.records,
            };
        let decode = |name: &str, value: &[u8]| match &key {
            Some(key) => T::decode(&key.open_bytes(name, value)?[..]).ok(),
            None => T::decode(value.strip_prefix(&[UNSEALED])?).ok(),
        };
        let mut all = BTreeMap::new();
        for record in &records {
            let name = String::from_utf8_lossy(&record.key).into_owned();
            all.insert(name.clone(), (record.version, decode(&name, &record.value).unwrap_or_default()));
        }
        Ok(Some(Records { prefix, key, raw: records, all, changed: Default::default() }))
    }

    /// Calls `change` with the record for an entry's key. It returns whether it has changed the record.
    pub(super) fn change(
        &mut self,
        key: u64,
        change: impl FnOnce(&mut T) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let name = format!("{}{}", self.prefix, key % u64::from(RECORDS));
        if change(&mut self.all.entry(name.clone()).or_default().1)? {
            self.changed.insert(name);
        }
        Ok(())
    }

    /// Writes the changed records, unless another device has written them since they were read.
    pub(super) async fn write(self, account: &Account<'_>) -> Result<(), Error> {
        for (name, (expected_version, record)) in
            self.all.into_iter().filter(|(name, _)| self.changed.contains(name))
        {
            let plain = record.encode_to_vec();
            let value = match &self.key {
                Some(key) => key.seal_bytes(&name, &plain, account.rng().bytes())?,
                None => [&[UNSEALED], &plain[..]].concat(),
            };
            account.write_record(name, value, expected_version).await?;
        }
        Ok(())
    }
}

impl Account<'_> {
    /// Fails with a temporary error if the record has another version.
    pub(super) async fn write_record(
        &self,
        name: String,
        value: Vec<u8>,
        expected_version: u64,
    ) -> Result<(), Error> {
        match self
            .transport()
            .write_record(WriteRecordRequest { key: name.into(), value: value.into(), expected_version })
            .await
        {
            Err(error) if error.facts.contains_key("version") => {
                Err(CallError::lost("another device has written the same record").into())
            }
            written => Ok(written.map(drop)?),
        }
    }

    /// Exchanges read positions, mutings and names now, unless the cluster is out of reach. What is left is exchanged in the background.
    pub(crate) async fn exchange_now(&self) {
        if matches!(self.inbox().connection_state(), ConnectionState::Connecting | ConnectionState::Online) {
            // The second attempt is for a record that another device has written at the same time.
            let exchange = async {
                self.exchange_read_positions().await.is_ok() || self.exchange_read_positions().await.is_ok()
            };
            _ = timeout(READ_POSITION_WAIT, exchange).await;
        }
    }

    /// Like [`exchange_now`](Self::exchange_now), but only if this device has something to share.
    pub(crate) async fn share_now(&self) {
        if self.has_anything_to_share() {
            self.exchange_now().await;
        }
    }

    fn has_anything_to_share(&self) -> bool {
        self.with_store(|store| conversations::unshared(store.db())).is_ok_and(|groups| !groups.is_empty())
            || self.has_names_to_share().unwrap_or(false)
            || self.with_store(|store| mutes::changes(store.db())).is_ok_and(|changes| !changes.is_empty())
    }

    /// Whether a client that has just started has nothing to exchange, because the account has not changed since it last ran.
    async fn is_exchanged(&self, versions: &mut watch::Receiver<Option<u64>>) -> bool {
        let stored = || self.with_store(|store| account::positions_version(store.db())).ok().flatten();
        if self.has_anything_to_share() || stored().is_none() {
            return false;
        }
        _ = timeout(CHECK_IN_WAIT, versions.wait_for(Option::is_some)).await;
        let announced = *versions.borrow_and_update();
        announced.is_some() && announced == stored()
    }

    /// Applies the read positions of this person's other devices, and shares those of this one. Returns whether all were shared for good.
    pub(crate) async fn exchange_read_positions(&self) -> Result<bool, Error> {
        let _exchanging = self.state.exchanging.lock().await;
        let versions = self.state.version.subscribe();
        let version = *versions.borrow();
        let Some(mut records) = Records::<Positions>::read(self, PREFIX).await? else { return Ok(true) };
        let known = Vec::from_iter(records.all.values().flat_map(|(_, positions)| &positions.all));
        if !known.is_empty() {
            self.client
                .write_timeline(|db| unread::apply(db, &known))?
                .into_iter()
                .for_each(|group| self.client.announce(group, Scope::Timeline));
        }
        self.exchange_mutes(&records.raw).await?;
        if let Some(version) = version.filter(|_| versions.has_changed().is_ok_and(|is| !is)) {
            self.with_store(|store| account::set_positions_version(store.db(), version))?;
        }
        let unshared = self.with_store(|store| conversations::unshared(store.db()))?;
        // The only device has nobody to share with, and the service need not learn what it has read.
        let is_alone =
            !unshared.is_empty() && self.client.context(Retries::Never).account().devices().await?.len() <= 1;
        let mut shared = Vec::new();
        for group in unshared {
            let (positions, may_move) = self.with_store(|store| unread::positions(store.db(), &group))?;
            for own in positions.iter().filter(|_| !is_alone) {
                records.change(own.key, |Positions { all }| {
                    let known = all.iter().find(|known| known.key == own.key);
                    let is_ahead = known.map_or(Ok(true), |known| {
                        self.with_store(|store| unread::is_ahead(store.db(), &group, own, known))
                    })?;
                    if is_ahead {
                        all.retain(|known| known.key != own.key);
                        all.push(own.clone());
                        all.drain(..all.len().saturating_sub(READ_POSITIONS_PER_RECORD));
                    }
                    Ok(is_ahead)
                })?;
            }
            shared.push((group, positions, may_move && !is_alone));
        }
        records.write(self).await?;
        let is_done = shared.is_empty()
            || self.client.write_timeline(|db| {
                for (group, positions, may_move) in &shared {
                    // The user may have read on meanwhile.
                    if !may_move && unread::positions(db, group)?.0 == *positions {
                        conversations::set_unshared(db, group, false)?;
                    }
                }
                Ok::<_, StoreError>(conversations::unshared(db)?.is_empty())
            })?;
        self.exchange_names().await.map(|()| is_done)
    }

    pub(crate) fn note_read(&self) {
        self.state.has_read.notify_one();
    }

    /// Exchanges read positions whenever the account has changed or the user has read something. Never returns.
    pub(crate) async fn keep_exchanging(&self) {
        let (mut versions, mut pause) = (self.state.version.subscribe(), READ_POSITION_PAUSE);
        let mut is_exchanged = self.is_exchanged(&mut versions).await;
        loop {
            let exchanged = if std::mem::take(&mut is_exchanged) {
                Ok(true)
            } else {
                versions.borrow_and_update();
                self.exchange_read_positions().await
            };
            let is_done = exchanged
                .inspect_err(|error| tracing::debug!(%error, "read positions are not shared now"))
                .unwrap_or(false);
            // Each write makes all devices read their account.
            sleep(READ_POSITION_PAUSE).await;
            let is_due = async {
                tokio::select! {
                    _ = versions.changed() => {}
                    () = self.state.has_read.notified() => {}
                }
            };
            if is_done {
                pause = READ_POSITION_PAUSE;
                is_due.await;
            } else {
                _ = timeout(pause, is_due).await;
                pause = (pause * 2).min(READ_POSITION_PAUSE * 30);
            }
        }
    }
}
