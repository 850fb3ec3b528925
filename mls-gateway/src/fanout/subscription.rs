//! One subscriber: a cursor, and where its next entries come from.

use std::sync::Arc;

use bytes::Bytes;
use concordat_proto::{
    convert::chain_hash,
    gateway::v1::Mode as WireMode,
    log::v1::{self as pb, Reason},
};
use group_log::{ChainHash, ChainVerifier, CursorError, GroupId};
use tokio::sync::watch;

use super::{Fanout, FeedHandle, Pull};
use crate::{
    cluster::{Cluster, LogReader, modes::Mode},
    error::GatewayError,
    limits::BEHIND_PAGE,
    metrics,
    wire::verify,
};

/// What a subscriber is told.
#[derive(Debug)]
pub(crate) enum Event {
    Entries(Vec<Arc<pb::Entry>>),
    /// Everything up to this head was delivered; what follows is live.
    CaughtUp(pb::Head),
    /// The mode of the group has changed.
    Mode(WireMode),
    /// What comes next was given up. The last event.
    Pruned(pb::Pruned),
}

/// Follows one group for one subscriber.
pub(crate) struct Subscription {
    group_id: GroupId,
    shard: u32,
    cluster: Arc<Cluster>,
    feed: FeedHandle,
    seq: u64,
    chain: Option<ChainHash>,
    /// The cursor was compared with the log.
    placed: bool,
    caught_up: bool,
    changes: watch::Receiver<()>,
    modes: watch::Receiver<Mode>,
    told_mode: WireMode,
    /// It was told that what comes next was given up.
    told_pruned: Option<Box<GatewayError>>,
}

impl Subscription {
    /// Begins after the entry `seq` with this chain hash, if the subscriber knows it.
    pub(crate) async fn open(
        fanout: &Arc<Fanout>,
        group_id: GroupId,
        seq: u64,
        chain: Option<ChainHash>,
    ) -> Result<Self, GatewayError> {
        let cluster = Arc::clone(&fanout.cluster);
        let shard = cluster.locator.shard(&group_id).await?;
        let feed = fanout.feed(&group_id).await?;
        let (changes, modes) = (feed.feed.changes(), cluster.modes.watch(shard));
        // Before the first entry every log has the same hash.
        let chain = if seq == 0 { Some(chain.unwrap_or(ChainHash::START)) } else { chain };
        let told_mode = WireMode::Ordered;
        Ok(Self {
            group_id,
            shard,
            cluster,
            feed,
            seq,
            chain,
            placed: false,
            caught_up: false,
            changes,
            modes,
            told_mode,
            told_pruned: None,
        })
    }

    /// The last entry that was told, and its chain hash if it is known.
    pub(crate) fn cursor(&self) -> (u64, Option<ChainHash>) {
        (self.seq, self.chain)
    }

    /// The next thing to tell; nothing if there is none now: then [`Subscription::changed`] says when to look again. An error ends the
    /// subscription.
    pub(crate) async fn next(&mut self) -> Result<Option<Event>, GatewayError> {
        if let Some(error) = self.told_pruned.take() {
            return Err(*error);
        }
        match self.find_next().await {
            Err(error) => match error.oldest_kept() {
                Some(oldest) => self.tell_pruned(oldest, error).await.map(Some),
                None => Err(error),
            },
            next => next,
        }
    }

    /// Completes when there may be something to tell that there was not when [`Subscription::next`] was asked last.
    pub(crate) async fn changed(&mut self) -> Result<(), GatewayError> {
        let gone = tokio::select! {
            changed = self.changes.changed() => changed.is_err(),
            changed = self.modes.changed() => changed.is_err(),
        };
        if gone { Err(GatewayError::Stopping) } else { Ok(()) }
    }

    /// Where the log begins, and the GroupInfo that leads back into the group; then the error itself.
    async fn tell_pruned(&mut self, oldest_seq: u64, error: GatewayError) -> Result<Event, GatewayError> {
        let answer = self.cluster.reader.head(&self.group_id, true, true).await?;
        let leads_back = answer.group_info_epoch == answer.head.epoch;
        let pruned = pb::Pruned {
            oldest_seq,
            head: Some(answer.head),
            group_info: if leads_back { answer.group_info } else { Bytes::new() },
        };
        self.told_pruned = Some(Box::new(error));
        Ok(Event::Pruned(pruned))
    }

    async fn find_next(&mut self) -> Result<Option<Event>, GatewayError> {
        // Marked as seen first, so that nothing which happens from here on is missed.
        self.changes.borrow_and_update();
        let mode = self.modes.borrow_and_update().to_wire();
        if mode != self.told_mode {
            self.told_mode = mode;
            return Ok(Some(Event::Mode(mode)));
        }
        match self.feed.feed.pull(self.seq, self.chain) {
            Pull::Entries(entries) => {
                self.placed = true;
                if let Some(last) = entries.last() {
                    self.seq = last.seq;
                    self.chain = ChainHash::from_slice(&last.chain_hash).ok();
                }
                metrics::delivered("ring", entries.len());
                Ok(Some(Event::Entries(entries)))
            }
            Pull::Behind => self.read_page().await.map(Some),
            Pull::AtTip(Some(head)) if !self.caught_up => {
                (self.placed, self.caught_up) = (true, true);
                Ok(Some(Event::CaughtUp(head)))
            }
            Pull::AtTip(_) => self.wait(),
            Pull::Ahead => self.place().await.and_then(|()| self.wait()),
            Pull::Mismatch(error) => Err(cursor_error(&error)),
            Pull::Failed(error) => Err(error),
        }
    }

    /// A group of a cell that is cut off cannot catch up, and must not keep its client waiting for `AllCaughtUp`.
    fn wait(&self) -> Result<Option<Event>, GatewayError> {
        if self.caught_up { Ok(None) } else { self.cluster.check_cell(self.shard).map(|()| None) }
    }

    /// The subscriber is further than this gateway: is that so, or has it seen another log?
    async fn place(&mut self) -> Result<(), GatewayError> {
        if !self.placed {
            let head = self.cluster.reader.head(&self.group_id, true, false).await?.head;
            if self.seq > head.seq {
                return Err(cursor_error(&CursorError::Ahead { head_seq: head.seq, got: self.seq }));
            }
            self.placed = true;
            self.feed.fanout.expect(&self.group_id, self.seq);
        }
        Ok(())
    }

    /// Reads what has left the ring, and checks it like everything else.
    async fn read_page(&mut self) -> Result<Event, GatewayError> {
        let cursor = || pb::CanonicalCursor::new(self.seq, self.chain);
        let mut page = self.cluster.reader.page(&self.group_id, cursor(), BEHIND_PAGE, false).await;
        // A node that lags may not have what another has delivered already.
        let lacking = match &page {
            Ok(page) => page.entries.is_empty(),
            Err(error) => error.reason() == Reason::CursorAhead,
        };
        if lacking {
            page = self.cluster.reader.page(&self.group_id, cursor(), BEHIND_PAGE, true).await;
        }
        let entries = page?.entries;
        let Some(chain) = verify_page(self.seq, self.chain, &entries)? else {
            return Err(GatewayError::LogMismatch(format!("entries after {} are missing", self.seq)));
        };
        self.placed = true;
        self.seq += entries.len() as u64;
        self.chain = Some(chain);
        metrics::delivered("log", entries.len());
        Ok(Event::Entries(entries.into_iter().map(Arc::new).collect()))
    }
}

/// Checks that a page follows from the entry `seq` with this chain hash; without one, from its own first entry on. Returns the chain
/// hash of its last entry, or nothing for an empty page.
pub(crate) fn verify_page(
    seq: u64,
    chain: Option<ChainHash>,
    entries: &[pb::Entry],
) -> Result<Option<ChainHash>, GatewayError> {
    let mismatch = |detail: String| {
        metrics::log_mismatch();
        GatewayError::LogMismatch(detail)
    };
    let mut verifier = chain.map(|chain| ChainVerifier::after(seq, chain, None));
    for (entry, expected) in entries.iter().zip(seq.saturating_add(1)..) {
        match &mut verifier {
            Some(verifier) => verify(verifier, entry).map_err(mismatch)?,
            None if entry.seq != expected => {
                return Err(mismatch(format!("expected entry {expected}, got {}", entry.seq)));
            }
            None => {
                let chain = chain_hash("entry.chain_hash", &entry.chain_hash);
                let chain = chain.map_err(|error| mismatch(error.to_string()))?;
                verifier = Some(ChainVerifier::after(entry.seq, chain, None));
            }
        }
    }
    Ok(verifier.filter(|_| !entries.is_empty()).map(|v| v.chain()))
}

/// Reading cannot go on from a cursor.
pub(crate) fn cursor_error(error: &CursorError) -> GatewayError {
    GatewayError::Refused(error.into())
}
