//! Read positions for all of a person's devices. They lie in account records, sealed if the app has given an account key.
//!
//! A position names the last message in front of a group's first unread one. Applying it only clears unread marks, so an old or repeated
//! record does no harm.

use std::collections::BTreeMap;

use concordat_proto::gateway::v1::{ReadRecordsRequest, WriteRecordRequest};
use prost::Message as _;
use sha2::{Digest, Sha256};
use tonic::Code;

use super::{Client, Scope, lock, marks::SealingKey};
use crate::{
    error::Error,
    limits::{READ_POSITION_PAUSE, READ_POSITIONS_PER_RECORD},
    model::{AnyGroupId, CallError, MessageId, StoreError},
    runtime::{sleep, timeout},
    store::{conversations, timeline},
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

#[derive(Clone, PartialEq, prost::Message)]
struct Position {
    /// See [`key_of`].
    #[prost(fixed64, tag = 1)]
    group: u64,
    #[prost(bytes, tag = 2)]
    id: Vec<u8>,
    /// Tells which of two positions is ahead, on a device that has only one of the messages.
    #[prost(int64, tag = 3)]
    rank: i64,
}

fn key_of(group: &AnyGroupId) -> u64 {
    let hash = Sha256::digest(crate::content::room_uri(group));
    hash[..8].iter().fold(0, |key, byte| key << 8 | u64::from(*byte))
}

fn record_of(group: u64) -> String {
    format!("{PREFIX}{}", group % u64::from(RECORDS))
}

fn decode(key: Option<&SealingKey>, name: &str, value: &[u8]) -> Option<Positions> {
    match key {
        Some(key) => Positions::decode(&key.open_bytes(name, value)?[..]).ok(),
        None => Positions::decode(value.strip_prefix(&[UNSEALED])?).ok(),
    }
}

impl Client {
    /// Applies the read positions of this person's other devices, and shares those of this one. Returns whether all were shared for good.
    pub(crate) async fn exchange_read_positions(&self) -> Result<bool, Error> {
        let key = lock(&self.inner.sealing_key).clone();
        let request = ReadRecordsRequest { key_prefix: PREFIX.into() };
        let records = match self.transport().read_records(request).await {
            Err(error) if error.code == Code::Unimplemented => return Ok(true),
            read => read?.records,
        };
        let mut stored = BTreeMap::new();
        for record in records {
            let name = String::from_utf8_lossy(&record.key).into_owned();
            let positions = decode(key.as_ref(), &name, &record.value).unwrap_or_default();
            stored.insert(name, (record.version, positions));
        }
        self.apply_read_positions(stored.values().flat_map(|(_, positions)| &positions.all))?;
        let unshared = self.with_store(|store| conversations::unshared(store.db()))?;
        // The only device has nobody to share with, and the service need not learn what it has read.
        let is_alone = !unshared.is_empty() && self.without_retries().devices().await?.len() <= 1;
        let (mut changed, mut shared) = (BTreeMap::new(), Vec::new());
        for group in unshared {
            let (position, may_move) =
                self.with_store(|store| conversations::read_position(store.db(), &group))?;
            if let Some((id, rank)) = position.filter(|_| !is_alone) {
                let (own, name) =
                    (Position { group: key_of(&group), id: id.0.into(), rank }, record_of(key_of(&group)));
                let (version, positions) = stored.entry(name.clone()).or_default();
                let known = positions.all.iter().find(|known| known.group == own.group);
                if known.map_or(Ok(true), |known| self.is_ahead(&group, &own, known))? {
                    positions.all.retain(|known| known.group != own.group);
                    positions.all.push(own);
                    positions.all.drain(..positions.all.len().saturating_sub(READ_POSITIONS_PER_RECORD));
                    changed.insert(name, (*version, positions.encode_to_vec()));
                }
            }
            shared.push((group, position, may_move && !is_alone));
        }
        for (name, (expected_version, plain)) in changed {
            let value = match &key {
                Some(key) => key.seal_bytes(&name, &plain, self.rng().bytes())?,
                None => [&[UNSEALED], &plain[..]].concat(),
            };
            match self
                .transport()
                .write_record(WriteRecordRequest { key: name.into(), value: value.into(), expected_version })
                .await
            {
                Err(error) if error.facts.contains_key("version") => {
                    return Err(CallError::lost("another device has written the same record").into());
                }
                written => _ = written?,
            }
        }
        Ok(self.write_timeline(|db| {
            for (group, position, may_move) in &shared {
                // The user may have read on meanwhile.
                if !may_move && conversations::read_position(db, group)?.0 == *position {
                    conversations::set_shared(db, group)?;
                }
            }
            Ok::<_, StoreError>(conversations::unshared(db)?.is_empty())
        })?)
    }

    fn is_ahead(&self, group: &AnyGroupId, own: &Position, known: &Position) -> Result<bool, Error> {
        let Ok(id) = known.id[..].try_into() else { return Ok(true) };
        let held = self.with_store(|store| timeline::find(store.db(), group, &MessageId(id)))?;
        Ok(own.id != known.id && own.rank >= held.first().map_or(known.rank, |message| message.order.0))
    }

    fn apply_read_positions<'a>(&self, positions: impl Iterator<Item = &'a Position>) -> Result<(), Error> {
        let ids: BTreeMap<_, _> =
            positions.filter_map(|of| Some((of.group, MessageId(of.id[..].try_into().ok()?)))).collect();
        if ids.is_empty() {
            return Ok(());
        }
        let changed = self.write_timeline(|db| {
            let mut changed = Vec::new();
            for group in conversations::all(db)? {
                if let Some(id) = ids.get(&key_of(&group))
                    && conversations::read_elsewhere(db, &group, id)?
                {
                    changed.push(group);
                }
            }
            Ok::<_, StoreError>(changed)
        })?;
        changed.into_iter().for_each(|group| self.announce(group, Scope::Timeline));
        Ok(())
    }

    pub(crate) fn note_read(&self) {
        self.inner.has_read.notify_one();
    }

    /// Exchanges read positions whenever the account has changed or the user has read something. Never returns.
    pub(crate) async fn keep_sharing_read_positions(&self) {
        let (mut versions, mut pause) = (self.inner.account_version.subscribe(), READ_POSITION_PAUSE);
        loop {
            versions.borrow_and_update();
            let exchanged = self.exchange_read_positions().await;
            let is_done = exchanged
                .inspect_err(|error| tracing::debug!(%error, "read positions are not shared now"))
                .unwrap_or(false);
            // Each write makes all devices read their account.
            sleep(READ_POSITION_PAUSE).await;
            let is_due = async {
                tokio::select! {
                    _ = versions.changed() => {}
                    () = self.inner.has_read.notified() => {}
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
