//! What a gateway keeps in memory of a group's queue: counts and positions, so that its size does not grow with the messages.

use std::collections::BTreeMap;

use group_log::{EntryId, EntryKind};

use crate::store::{Dequeued, GroupRows, Queued, StoreError};

/// The entries that the log does not record yet. Positions are arrival numbers.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    pub entries: u64,
    /// The sum of their sizes.
    pub bytes: u64,
    /// The XOR of their ids.
    pub xor: [u8; 32],
    /// The commits and proposals among them.
    pub handshakes: BTreeMap<u64, EntryId>,
    /// The oldest one; `next` if there is none.
    pub front: u64,
    /// When that arrived, in milliseconds since 1970.
    pub front_ms: Option<u64>,
    /// The position of the next entry.
    pub next: u64,
    /// The cluster has answered for every entry below this, ...
    pub sent: u64,
    /// ... and for every handshake below this.
    pub handshakes_sent: u64,
    /// Every entry that has left the queue is in the log by the entry with this number.
    pub recorded_by: u64,
}

impl Backlog {
    /// An empty one, for a log that ends at `log_seq`.
    pub(super) fn new(sent: u64, log_seq: u64) -> Self {
        let next = sent.max(1);
        Self { front: next, next, sent, recorded_by: log_seq, ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries == 0
    }

    /// Where reporting goes on, if anything is left to report.
    pub(super) fn unsent(&self) -> Option<u64> {
        Some(self.sent.max(self.front)).filter(|from| *from < self.next)
    }

    /// The handshakes that are left to report.
    pub(super) fn unsent_handshakes(&self) -> impl Iterator<Item = (u64, EntryId)> + '_ {
        self.handshakes.range(self.sent.max(self.handshakes_sent)..).map(|(arrival, id)| (*arrival, *id))
    }

    /// Counts an entry that arrived after all others.
    pub(super) fn push(&mut self, queued: &Queued) {
        if self.is_empty() {
            (self.front, self.front_ms) = (queued.arrival, Some(queued.at_ms));
        }
        self.entries += 1;
        self.bytes += queued.entry.size() as u64;
        self.toggle(&queued.id);
        self.next = self.next.max(queued.arrival + 1);
        if queued.entry.content.kind() != EntryKind::Application {
            self.handshakes.insert(queued.arrival, queued.id);
        }
    }

    /// The log has recorded these in the entry `seq`.
    pub(super) fn remove(
        &mut self,
        rows: &GroupRows,
        dequeued: &[Dequeued],
        seq: u64,
    ) -> Result<(), StoreError> {
        for Dequeued { arrival, id, size } in dequeued {
            self.entries = self.entries.saturating_sub(1);
            self.bytes = self.bytes.saturating_sub(*size);
            self.toggle(id);
            self.handshakes.remove(arrival);
            self.recorded_by = seq;
        }
        if dequeued.iter().any(|dequeued| dequeued.arrival == self.front) {
            let first = rows.queue(self.front + 1).next().transpose()?;
            (self.front, self.front_ms) =
                first.map_or((self.next, None), |first| (first.arrival, Some(first.at_ms)));
        }
        Ok(())
    }

    fn toggle(&mut self, id: &EntryId) {
        self.xor.iter_mut().zip(id.as_bytes()).for_each(|(xor, byte)| *xor ^= byte);
    }
}
