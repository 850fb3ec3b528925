//! Detects a disk that was rolled back, for example to a snapshot of its volume.
//!
//! Invariant: no Raft message passes between two nodes if one of them has seen the other's disk hold more than it does now.
//!
//! The votes and entries of all shards are written to one log of numbered blocks, so the number of synced blocks never decreases. A node
//! reports that number in its answer to every ping, and the peer keeps the last report as a receipt. Every request then carries the
//! receiver's receipt and the position from which the sender has started, and the receiver checks both.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use concordat_proto::raft::v1::{DiskPosition, Hello};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::identity::Stranger;
use crate::{storage::receipts::StoredReceipts, types::NodeId};

/// The key under which a refusal's metadata names the node whose disk was rolled back.
pub(crate) const ROLLED_BACK_KEY: &str = "rolled_back_node_id";

/// The position of this node's disk, and the receipts of other disks.
#[derive(Debug, Default)]
pub(crate) struct Receipts {
    started_at: DiskPosition,
    synced_blocks: Arc<AtomicU64>,
    by_disk: Mutex<BTreeMap<[u8; 16], DiskPosition>>,
    /// The peer that has proved the rollback of this node's disk.
    witness: OnceLock<NodeId>,
    rolled_back: CancellationToken,
    /// Completes when peers have had the time to present their receipts, after the start of the process.
    pub(crate) grace: CancellationToken,
}

impl Receipts {
    /// `run` must differ for every start of a process.
    pub(crate) fn new(run: u64, synced_blocks: Arc<AtomicU64>, stored: StoredReceipts) -> Self {
        let started_at = DiskPosition { run, blocks: synced_blocks.load(Ordering::Acquire) };
        let receipts =
            Self { started_at, synced_blocks, by_disk: Mutex::new(stored.by_disk), ..Self::default() };
        if let Some(witness) = stored.witness {
            receipts.set_rolled_back(witness);
        }
        receipts
    }

    pub(crate) fn started_at(&self) -> DiskPosition {
        self.started_at
    }

    pub(crate) fn position(&self) -> DiskPosition {
        DiskPosition { blocks: self.synced_blocks.load(Ordering::Acquire), ..self.started_at }
    }

    pub(crate) fn of(&self, disk_id: &[u8]) -> Option<DiskPosition> {
        self.by_disk.lock().get(disk_id).copied()
    }

    /// A peer reports a position only after it has checked the previous receipt, so the newest one can replace it.
    pub(crate) fn keep(&self, disk_id: [u8; 16], position: DiskPosition) {
        self.by_disk.lock().insert(disk_id, position);
    }

    /// Drops receipts for which `is_needed` is false, until at most `limit` are left.
    pub(crate) fn trim(&self, limit: usize, is_needed: impl Fn(&[u8; 16]) -> bool) {
        let mut by_disk = self.by_disk.lock();
        let mut excess = by_disk.len().saturating_sub(limit);
        by_disk.retain(|disk_id, _| {
            let is_dropped = excess > 0 && !is_needed(disk_id);
            excess -= usize::from(is_dropped);
            !is_dropped
        });
    }

    /// Checks a request that is known to be meant for this disk.
    pub(crate) fn check(&self, hello: &Hello) -> Result<(), Stranger> {
        if hello
            .receipt
            .is_some_and(|own| proves_rollback(own, self.started_at) || own.blocks > self.position().blocks)
        {
            self.set_rolled_back(hello.node_id);
        }
        self.require_sound(hello.to_node_id)?;
        // This may also be a delayed request from before a restart, so it is only refused. The sender gets its receipt with the next ping.
        match self.of(&hello.disk_id).zip(hello.started_at) {
            Some((receipt, started_at)) if proves_rollback(receipt, started_at) => {
                Err(Stranger::RolledBack { node_id: hello.node_id, witness: hello.to_node_id })
            }
            _ => Ok(()),
        }
    }

    /// Fails if the disk of this node, `node_id`, was rolled back.
    pub(crate) fn require_sound(&self, node_id: NodeId) -> Result<(), Stranger> {
        self.witness.get().map_or(Ok(()), |witness| Err(Stranger::RolledBack { node_id, witness: *witness }))
    }

    pub(crate) fn set_rolled_back(&self, witness: NodeId) {
        self.witness.get_or_init(|| witness);
        self.rolled_back.cancel();
    }

    pub(crate) fn is_rolled_back(&self) -> bool {
        self.witness.get().is_some()
    }

    /// Completes when this node's disk is known to be rolled back.
    pub(crate) async fn rolled_back(&self) {
        self.rolled_back.cancelled().await;
    }

    pub(crate) fn to_stored(&self) -> StoredReceipts {
        StoredReceipts { witness: self.witness.get().copied(), by_disk: self.by_disk.lock().clone() }
    }
}

/// A process starts with all that earlier ones have synced. What it has written since then does not make up for a loss.
fn proves_rollback(receipt: DiskPosition, started_at: DiskPosition) -> bool {
    receipt.run != started_at.run && receipt.blocks > started_at.blocks
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(run: u64, blocks: u64) -> Receipts {
        Receipts::new(run, Arc::new(blocks.into()), StoredReceipts::default())
    }

    /// Node `n` has the disk `[n; 16]`.
    fn hello(from: &Receipts, [node_id, to_node_id]: [u8; 2]) -> Hello {
        Hello {
            node_id: node_id.into(),
            disk_id: vec![node_id; 16].into(),
            to_node_id: to_node_id.into(),
            started_at: Some(from.started_at()),
            receipt: from.of(&[to_node_id; 16]),
            ..Hello::default()
        }
    }

    #[test]
    fn messages_pass_in_neither_direction_exactly_if_the_disk_restarted_with_less_than_its_receipt() {
        for (reported, restarted_with, written_since) in (0..64).map(|n| (n % 4, n / 4 % 4, n / 16)) {
            let (witness, restarted) = (start(7, 0), start(2, restarted_with));
            witness.keep([2; 16], DiskPosition { run: 1, blocks: reported });
            restarted.synced_blocks.fetch_add(written_since, Ordering::Release);
            let expected = match restarted_with < reported {
                true => Err(Stranger::RolledBack { node_id: 2, witness: 1 }),
                false => Ok(()),
            };
            assert_eq!(witness.check(&hello(&restarted, [2, 1])), expected);
            assert_eq!(restarted.check(&hello(&witness, [1, 2])), expected);
            assert_eq!(
                restarted.check(&hello(&start(9, 0), [3, 2])),
                expected,
                "to a node without a receipt"
            );
            assert!(!witness.is_rolled_back());

            let again = Receipts::new(3, Arc::new(9.into()), restarted.to_stored());
            assert_eq!(again.require_sound(2), expected, "after another restart");
        }
    }

    #[test]
    fn a_machine_that_is_reverted_with_its_memory_is_detected() {
        let (witness, machine) = (start(7, 0), start(1, 3));
        machine.synced_blocks.store(8, Ordering::Release);
        witness.keep([2; 16], machine.position());
        assert_eq!(machine.check(&hello(&witness, [1, 2])), Ok(()));
        machine.synced_blocks.store(5, Ordering::Release);
        assert!(machine.check(&hello(&witness, [1, 2])).is_err() && machine.is_rolled_back());
    }

    #[test]
    fn only_receipts_beyond_the_limit_are_dropped_and_never_those_of_members() {
        let receipts = start(1, 0);
        (0..6).for_each(|disk| receipts.keep([disk; 16], DiskPosition::default()));
        receipts.trim(4, |disk_id| disk_id[0] < 2);
        assert_eq!(Vec::from_iter(receipts.to_stored().by_disk.keys().map(|disk| disk[0])), [0, 1, 4, 5]);
    }
}
