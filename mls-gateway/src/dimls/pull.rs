//! What one gateway takes from another: which items it lacks, and when it goes on without those that are gone there. Knows the storage,
//! but neither network nor clock: times are since any moment, the same for all calls.

use std::{
    collections::{HashMap, hash_map::Entry},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use concordat_proto::gateway::v1::DimlsItem;
use group_log::{
    ClientId,
    dimls::{DgroupId, Setup},
};

use super::{
    api::{Item, check},
    dgroups::Dgroup,
    store::{DimlsStore, StoreError, Stored},
    stream::Stream,
};
use crate::{
    error::GatewayError,
    metrics,
    mls::{ParseError, Problem},
};

/// What another gateway tells.
#[derive(Debug, Default)]
pub(crate) struct Told {
    /// Which storage tells it.
    pub storage_id: Bytes,
    /// Everything up to this mark of it was told.
    pub mark: u64,
    /// DGroups that are new there, or have changed.
    pub dgroups: Vec<Dgroup>,
    /// Streams as they are there now.
    pub streams: Vec<(DgroupId, ClientId, Stream)>,
    /// Items that came with the news.
    pub items: Vec<(DgroupId, DimlsItem)>,
}

/// Items to be fetched: from .. to, both included.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub dgroup: DgroupId,
    pub owner: ClientId,
    pub from: u64,
    pub to: u64,
}

/// Why nothing more is taken from the other for now.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PullError {
    /// This gateway's storage.
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the other gateway sent an item that does not belong in its stream: {0}")]
    Item(#[from] GatewayError),
    #[error("the other gateway sent an invalid response: {0}")]
    Nonsense(&'static str),
}

/// One gateway's side of its link to another.
pub(crate) struct Puller {
    store: Arc<DimlsStore>,
    /// The other's storage, and the mark up to which everything was taken in.
    known: (Bytes, u64),
    /// Streams of which the other has dropped what is lacking here: until when a third gateway may bring it, and what the other has.
    behind: HashMap<(DgroupId, ClientId), (Duration, Stream)>,
    /// How long that is.
    dropped_timeout: Duration,
    /// DGroups that the last news was about.
    setups: HashMap<DgroupId, Setup>,
}

impl Puller {
    /// Nothing is known of the other yet.
    pub(crate) fn new(store: Arc<DimlsStore>, dropped_timeout: Duration) -> Self {
        Self {
            store,
            known: (Bytes::new(), 0),
            behind: HashMap::new(),
            dropped_timeout,
            setups: HashMap::new(),
        }
    }

    /// The other's storage, and the mark in it from which on it is to tell what has changed.
    pub(crate) fn known(&self) -> (Bytes, u64) {
        self.known.clone()
    }

    /// When [`Puller::overdue`] has something to say; nothing if it has not.
    pub(crate) fn due(&self) -> Option<Duration> {
        self.behind.values().map(|(until, _)| *until).min()
    }

    /// Takes in what the other tells. Returns what is to be fetched; when that has come, [`Puller::taken_in`] is to be called.
    pub(crate) fn news(&mut self, told: &Told, now: Duration) -> Result<Vec<Wanted>, PullError> {
        self.setups.clear();
        let mut refused = 0;
        for dgroup in &told.dgroups {
            match self.store.merge(dgroup) {
                Err(StoreError::Full | StoreError::TooManyDgroups) => refused += 1,
                other => other?,
            }
        }
        if refused > 0 {
            tracing::warn!(
                refused,
                "not storing DiMLS groups from another gateway: they exceed their creators' quotas or this gateway's"
            );
        }
        self.keep_next(&told.items)?;
        let mut wanted = Vec::new();
        for (id, owner, theirs) in &told.streams {
            if theirs.first == 0
                || theirs.last.saturating_add(1) < theirs.first
                || theirs.last > group_log::limits::MAX_SEQ
            {
                return Err(PullError::Nonsense("a stream that ends before it begins"));
            }
            wanted.extend(self.lacking(*id, owner, *theirs, now)?);
        }
        Ok(wanted)
    }

    /// Keeps items that came with the news, as far as nothing is missing in front of them: the others are fetched in order.
    fn keep_next(&mut self, items: &[(DgroupId, DimlsItem)]) -> Result<(), PullError> {
        let mut ends: HashMap<(DgroupId, ClientId), u64> = HashMap::new();
        let mut next = Vec::new();
        for (id, item) in items {
            // Of a DGroup that there was no room for nothing is kept.
            if self.setup(*id)?.is_none() {
                continue;
            }
            let Some((_, item)) = self.check(*id, item.clone())? else { continue };
            let end = match ends.entry((*id, item.owner.clone())) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(self.store.stream(id, &item.owner)?.last),
            };
            if item.seq == *end + 1 {
                *end = item.seq;
                next.push((*id, item));
            }
        }
        self.keep(&next)
    }

    /// Goes on without what no gateway has brought in time. Returns what is to be fetched instead.
    pub(crate) fn overdue(&mut self, now: Duration) -> Result<Vec<Wanted>, PullError> {
        let over: Vec<_> = self.behind.iter().filter(|(_, (until, _))| *until <= now).collect();
        let over: Vec<_> = over.into_iter().map(|(key, (_, theirs))| (key.clone(), *theirs)).collect();
        let mut wanted = Vec::new();
        for ((id, owner), theirs) in over {
            wanted.extend(self.lacking(id, &owner, theirs, now)?);
        }
        Ok(wanted)
    }

    /// Everything that was wanted has come.
    pub(crate) fn taken_in(&mut self, told: Told) {
        self.known = (told.storage_id, told.mark);
    }

    /// Checks an item that was fetched. Nothing if it exceeds a limit that an older gateway does not have: that costs its owner's stream,
    /// and must not hold up the link.
    pub(crate) fn check(
        &mut self,
        id: DgroupId,
        item: DimlsItem,
    ) -> Result<Option<(DgroupId, Item)>, PullError> {
        let setup = self.setup(id)?.ok_or(PullError::Nonsense("items that were not requested"))?;
        match check(&id, &setup, item) {
            Err(GatewayError::Parse(ParseError { problem: Problem::TooMany { .. }, .. })) => Ok(None),
            checked => Ok(Some((id, checked?))),
        }
    }

    /// Keeps items of the other that were checked.
    pub(crate) fn keep(&self, items: &[(DgroupId, Item)]) -> Result<(), PullError> {
        if items.is_empty() {
            return Ok(());
        }
        let stored = self.store.insert(items)?;
        metrics::mesh_items("gateway", items.len());
        let conflicts = stored.iter().filter(|stored| **stored == Stored::Conflict).count();
        if conflicts > 0 {
            // An owner that numbers two items alike harms its own Send Group only: some members have the one, some the other.
            tracing::warn!(conflicts, "an owner used the same number for two items; keeping the first");
        }
        Ok(())
    }

    fn setup(&mut self, id: DgroupId) -> Result<Option<Setup>, PullError> {
        if let Entry::Vacant(entry) = self.setups.entry(id) {
            let Some(setup) = self.store.setup(&id)? else { return Ok(None) };
            entry.insert(setup);
        }
        Ok(self.setups.get(&id).cloned())
    }

    /// What the other has of a stream that is lacking here.
    fn lacking(
        &mut self,
        id: DgroupId,
        owner: &ClientId,
        theirs: Stream,
        now: Duration,
    ) -> Result<Option<Wanted>, PullError> {
        // One that there was no room for.
        let Some(setup) = self.setup(id)? else { return Ok(None) };
        if setup.number(owner).is_none() {
            return Err(PullError::Nonsense("a stream of a non-member"));
        }
        let mut ours = self.store.stream(&id, owner)?;
        let key = (id, owner.clone());
        if ours.is_behind(&theirs) {
            let (until, known) =
                self.behind.entry(key.clone()).or_insert((now + self.dropped_timeout, theirs));
            *known = theirs;
            if *until > now && ours != Stream::EMPTY {
                // Another gateway may still have it.
                return Ok(None);
            }
            // Nobody has brought it for so long, or this gateway has just begun: the stream goes on without it.
            self.store.skip_to(&id, owner, theirs.first)?;
            metrics::mesh_skipped();
            ours = self.store.stream(&id, owner)?;
        }
        self.behind.remove(&key);
        let wanted = |(from, to)| Wanted { dgroup: id, owner: owner.clone(), from, to };
        Ok(ours.lacks(&theirs).map(wanted))
    }
}

#[cfg(test)]
#[path = "pull_tests.rs"]
mod tests;
