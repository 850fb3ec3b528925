//! One followed group: its recent entries, verified once for everybody.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Weak, atomic::AtomicUsize},
};

use concordat_proto::{log::v1 as pb, ordering::v1::Roster};
use group_log::{ChainHash, ChainVerifier, CursorError, GroupId, StateId};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::watch;

use crate::{
    cluster::GroupSink,
    error::GatewayError,
    limits::{
        PULL_BYTES_MAX, PULL_ENTRIES_MAX, RING_ATTACHMENT_BYTES_MAX, RING_BYTES_PER_GROUP_MAX,
        RING_ENTRY_OVERHEAD,
    },
    metrics,
    wire::{advance_head, payload_bytes, verify},
};

/// What a subscriber finds at its cursor.
#[derive(Debug)]
pub(crate) enum Pull {
    Entries(Vec<Arc<pb::Entry>>),
    /// The next entry has left the ring: read it from the cluster.
    Behind,
    /// Nothing newer is known; the head there, once everything up to it is known to be here.
    AtTip(Option<pb::Head>),
    /// The cursor is beyond what is known here.
    Ahead,
    /// The subscriber has seen another log.
    Mismatch(CursorError),
    /// The group cannot be followed.
    Failed(GatewayError),
}

pub(crate) struct Feed {
    group_id: GroupId,
    budget: Arc<Budget>,
    this: Weak<Feed>,
    pub(super) subscribers: AtomicUsize,
    inner: Mutex<Inner>,
    /// Changes whenever a pull can find something else.
    changed: watch::Sender<()>,
}

struct Inner {
    ring: VecDeque<Kept>,
    ring_bytes: usize,
    /// Chain hash of the entry before the ring's first.
    before_ring: ChainHash,
    head: pb::Head,
    verifier: ChainVerifier,
    /// The upstream has said that everything up to some head was delivered.
    live: bool,
    failed: Option<GatewayError>,
    /// The newest roster that came with a commit. It has no members.
    roster: Option<Roster>,
}

struct Kept {
    /// As subscribers get it.
    entry: Arc<pb::Entry>,
    /// For validation.
    attachments: Attachments,
    bytes: usize,
    stamp: u64,
}

enum Attachments {
    Kept(Option<Box<pb::Attachments>>),
    /// A large ratchet tree would displace what subscribers have yet to read.
    TooLarge,
}

impl Feed {
    /// A feed that goes on from `head`.
    pub(super) fn new(
        group_id: GroupId,
        head: pb::Head,
        budget: Arc<Budget>,
    ) -> Result<Arc<Self>, GatewayError> {
        // Its marks can only be followed by the rules, which need a copy of the log.
        if head.kind() == pb::GroupKind::Demls {
            return Err(GatewayError::NoStorage);
        }
        let chain =
            ChainHash::from_slice(&head.chain_hash).map_err(|_| GatewayError::Protocol("a chain hash"))?;
        let state = StateId::from_slice(&head.state_id).map_err(|_| GatewayError::Protocol("a state id"))?;
        let verifier = ChainVerifier::after(head.seq, chain, Some((head.epoch, state)));
        let inner = Inner {
            ring: VecDeque::new(),
            ring_bytes: 0,
            before_ring: chain,
            head,
            verifier,
            live: false,
            failed: None,
            roster: None,
        };
        Ok(Arc::new_cyclic(|this| Self {
            group_id,
            budget,
            this: this.clone(),
            subscribers: AtomicUsize::new(0),
            inner: Mutex::new(inner),
            changed: watch::Sender::new(()),
        }))
    }

    /// What comes after the entry `seq` with this chain hash (if the subscriber knows it).
    pub(crate) fn pull(&self, seq: u64, chain: Option<ChainHash>) -> Pull {
        let inner = self.inner.lock();
        if let Some(error) = &inner.failed {
            return Pull::Failed(error.clone());
        }
        if seq > inner.tip() {
            return Pull::Ahead;
        }
        if let (Some(got), Some(expected)) = (chain, inner.chain_at(seq))
            && got != expected
        {
            return Pull::Mismatch(CursorError::Mismatch { seq, expected, got });
        }
        if seq == inner.tip() {
            return Pull::AtTip(inner.live.then(|| inner.head.clone()));
        }
        let first = inner.first_in_ring();
        let Some(skip) = (seq + 1).checked_sub(first) else { return Pull::Behind };
        let mut bytes = 0;
        let next = inner.ring.iter().skip(skip as usize).take(PULL_ENTRIES_MAX).take_while(|kept| {
            // The first one always.
            let fits = bytes < PULL_BYTES_MAX;
            bytes += kept.bytes;
            fits
        });
        Pull::Entries(next.map(|kept| Arc::clone(&kept.entry)).collect())
    }

    /// Completes when a pull may find something else than before.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Epoch, newest void and last entry, while the group is followed and everything up to some head was delivered.
    pub(super) fn live_position(&self) -> Option<(u64, u64, u64)> {
        let inner = self.inner.lock();
        (inner.live && inner.failed.is_none()).then_some((
            inner.head.epoch,
            inner.head.void_seq,
            inner.head.seq,
        ))
    }

    /// At most `max` entries after the entry `seq`, with their attachments, as far as the ring has them.
    pub(super) fn whole_entries(&self, seq: u64, max: usize) -> Vec<pb::Entry> {
        let inner = self.inner.lock();
        let skip =
            seq.saturating_add(1).checked_sub(inner.first_in_ring()).filter(|_| inner.failed.is_none());
        let whole = |kept: &Kept| match &kept.attachments {
            Attachments::Kept(attachments) => {
                Some(pb::Entry { attachments: attachments.clone(), ..pb::Entry::clone(&kept.entry) })
            }
            Attachments::TooLarge => None,
        };
        let skip = skip.and_then(|skip| usize::try_from(skip).ok()).unwrap_or(usize::MAX);
        inner.ring.iter().skip(skip).take(max).map_while(whole).collect()
    }

    pub(super) fn roster(&self) -> Option<Roster> {
        let inner = self.inner.lock();
        inner.roster.clone().filter(|_| inner.failed.is_none())
    }

    /// Why the group cannot be followed, if it cannot.
    pub(super) fn failure(&self) -> Option<GatewayError> {
        self.inner.lock().failed.clone()
    }

    fn take_in(&self, inner: &mut Inner, mut entry: pb::Entry) -> Result<(), String> {
        let attached = entry.attachments.take();
        if entry.seq <= inner.tip() {
            return Ok(());
        }
        verify(&mut inner.verifier, &entry)?;
        advance_head(&mut inner.head, &entry);
        let (attachments, attached_bytes) = match attached.as_deref().map_or(0, Message::encoded_len) {
            bytes @ ..=RING_ATTACHMENT_BYTES_MAX => (Attachments::Kept(attached), bytes),
            _ => (Attachments::TooLarge, 0),
        };
        let bytes = payload_bytes(&entry) + attached_bytes + RING_ENTRY_OVERHEAD;
        let stamp = self.budget.charge(bytes, inner.ring.is_empty().then_some(&self.this));
        inner.ring_bytes += bytes;
        inner.ring.push_back(Kept { entry: Arc::new(entry), attachments, bytes, stamp });
        while inner.ring_bytes > RING_BYTES_PER_GROUP_MAX && self.drop_oldest(inner) {}
        Ok(())
    }

    fn drop_oldest(&self, inner: &mut Inner) -> bool {
        let Some(oldest) = inner.ring.pop_front() else { return false };
        inner.ring_bytes -= oldest.bytes;
        inner.before_ring = chain_of(&oldest.entry).unwrap_or(inner.before_ring);
        self.budget.release(oldest.stamp, oldest.bytes, inner.ring.front().map(|kept| kept.stamp));
        true
    }
}

impl Inner {
    fn tip(&self) -> u64 {
        self.verifier.seq()
    }

    fn first_in_ring(&self) -> u64 {
        self.tip() + 1 - self.ring.len() as u64
    }

    /// The chain hash of an entry that is known here.
    fn chain_at(&self, seq: u64) -> Option<ChainHash> {
        let first = self.first_in_ring();
        if seq == self.tip() {
            return Some(self.verifier.chain());
        }
        match seq.saturating_add(1).checked_sub(first)? {
            0 => Some(self.before_ring),
            at => self.ring.get(at as usize - 1).and_then(|kept| chain_of(&kept.entry)),
        }
    }
}

fn chain_of(entry: &pb::Entry) -> Option<ChainHash> {
    ChainHash::from_slice(&entry.chain_hash).ok()
}

impl GroupSink for Feed {
    fn group_id(&self) -> &GroupId {
        &self.group_id
    }

    fn cursor(&self) -> pb::CanonicalCursor {
        let inner = self.inner.lock();
        pb::CanonicalCursor::new(inner.tip(), Some(inner.verifier.chain()))
    }

    fn takes_roster(&self) -> bool {
        true
    }

    fn entries(&self, entries: Vec<pb::Entry>, roster: Option<Roster>) -> Result<bool, String> {
        let mut inner = self.inner.lock();
        for entry in entries {
            self.take_in(&mut inner, entry)?;
        }
        inner.roster = roster.or(inner.roster.take());
        drop(inner);
        self.changed.send_replace(());
        while let Some(victim) = self.budget.victim() {
            let mut inner = victim.inner.lock();
            victim.drop_oldest(&mut inner);
        }
        Ok(true)
    }

    fn caught_up(&self, head: pb::Head) -> Result<(), String> {
        let mut inner = self.inner.lock();
        if inner.chain_at(head.seq).is_some_and(|chain| chain.as_bytes()[..] != head.chain_hash[..]) {
            return Err(format!("the head at entry {} has a different chain hash", head.seq));
        }
        inner.live = true;
        drop(inner);
        self.changed.send_replace(());
        Ok(())
    }

    fn failed(&self, error: GatewayError) {
        self.inner.lock().failed = Some(error);
        self.changed.send_replace(());
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        let inner = self.inner.get_mut();
        for kept in inner.ring.drain(..) {
            self.budget.release(kept.stamp, kept.bytes, None);
        }
    }
}

/// How many bytes the rings hold together, and whose oldest entry is the oldest.
pub(super) struct Budget {
    state: Mutex<State>,
    limit: usize,
}

#[derive(Default)]
struct State {
    bytes: usize,
    next_stamp: u64,
    /// By the stamp of its oldest entry: every feed whose ring is not empty.
    oldest: BTreeMap<u64, Weak<Feed>>,
}

impl Budget {
    pub(super) fn with_limit(limit: usize) -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), limit })
    }

    /// Counts one more entry and stamps it. `first_of` is the feed, if its ring was empty.
    pub(super) fn charge(&self, bytes: usize, first_of: Option<&Weak<Feed>>) -> u64 {
        let mut state = self.state.lock();
        let stamp = state.next_stamp;
        state.next_stamp += 1;
        state.bytes += bytes;
        if let Some(feed) = first_of {
            state.oldest.insert(stamp, feed.clone());
        }
        metrics::ring_bytes(state.bytes);
        stamp
    }

    /// The entry with this stamp has left its ring; `next` is the one that is the oldest there now.
    pub(super) fn release(&self, stamp: u64, bytes: usize, next: Option<u64>) {
        let mut state = self.state.lock();
        state.bytes = state.bytes.saturating_sub(bytes);
        if let (Some(feed), Some(next)) = (state.oldest.remove(&stamp), next) {
            state.oldest.insert(next, feed);
        }
        metrics::ring_bytes(state.bytes);
    }

    /// The feed that has to give up its oldest entry, as long as there is too much.
    pub(super) fn victim(&self) -> Option<Arc<Feed>> {
        let mut state = self.state.lock();
        while state.bytes > self.limit {
            let (&stamp, feed) = state.oldest.first_key_value()?;
            match feed.upgrade() {
                Some(feed) => return Some(feed),
                // It is being dropped, and releases its bytes itself.
                None => state.oldest.remove(&stamp),
            };
        }
        None
    }

    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }
}

#[cfg(test)]
#[path = "feed_tests.rs"]
mod tests;
