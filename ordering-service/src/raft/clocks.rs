//! The time that replicated decisions go by: no single clock's.
//!
//! Turns and retention compare times that different leaders wrote down. One clock that is an hour ahead would make a turn last an hour, or
//! an entry that is seconds old look old enough to be given up. So a node asks the others for the time with its pings, and goes by the clock
//! in the middle, its own among them. Of an even number it takes the earlier one of the two in the middle: nothing is given up too soon.

use std::{
    collections::{BTreeMap, HashMap},
    sync::atomic::{AtomicI64, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use service_kit::clock::SharedClock;

use crate::types::{NodeId, NodeInfo};

/// This node's clock, put right by those of the others. Before any of them has told its time it is this node's own.
pub struct Clocks {
    own: SharedClock,
    /// How far each other node's clock is ahead of this one, in milliseconds, as it last said. That of a node that is away still counts.
    ahead: Mutex<HashMap<NodeId, i64>>,
    /// How far the clock in the middle is ahead of this one.
    middle: AtomicI64,
}

impl Clocks {
    /// Only this node's clock is known.
    pub fn new(own: SharedClock) -> Self {
        Self { own, ahead: Mutex::default(), middle: AtomicI64::new(0) }
    }

    /// The time that the cluster goes by, in milliseconds since 1970. May jump in either direction.
    pub fn now_ms(&self) -> u64 {
        self.own.now_ms().saturating_add_signed(self.middle.load(Ordering::Relaxed))
    }

    /// This node's own clock, as it is.
    pub(crate) fn own_ms(&self) -> u64 {
        self.own.now_ms()
    }

    /// How far this node's clock is ahead of the time that it goes by, in milliseconds.
    pub(crate) fn own_ahead_ms(&self) -> i64 {
        -self.middle.load(Ordering::Relaxed)
    }

    /// A node answered a question that took so long with its time.
    pub fn told(&self, node: NodeId, now_ms: u64, took: Duration) {
        // It looked at its clock about half-way.
        let half_ms = i64::try_from(took.as_millis() / 2).unwrap_or(0);
        let here = signed(self.own.now_ms()).saturating_sub(half_ms);
        let mut ahead = self.ahead.lock();
        ahead.insert(node, signed(now_ms).saturating_sub(here));
        self.middle.store(middle(ahead.values().copied()), Ordering::Relaxed);
    }

    /// Only the clocks of these nodes count.
    pub fn keep(&self, nodes: &BTreeMap<NodeId, NodeInfo>) {
        let mut ahead = self.ahead.lock();
        if ahead.keys().any(|node| !nodes.contains_key(node)) {
            ahead.retain(|node, _| nodes.contains_key(node));
            self.middle.store(middle(ahead.values().copied()), Ordering::Relaxed);
        }
    }
}

fn signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}

/// The middle one of the others and of this node, which is 0 ahead of itself.
fn middle(others: impl Iterator<Item = i64>) -> i64 {
    let mut all: Vec<i64> = others.chain([0]).collect();
    all.sort_unstable();
    all[(all.len() - 1) / 2]
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use service_kit::clock::ManualClock;

    use super::*;

    const HOUR: u64 = 3_600_000;
    const NOW: u64 = 500_000 * HOUR;

    fn clocks(own: u64, others: &[u64]) -> Clocks {
        let clocks = Clocks::new(Arc::new(ManualClock::at_ms(own)));
        for (node, now_ms) in (2..).zip(others) {
            clocks.told(node, *now_ms, Duration::ZERO);
        }
        clocks
    }

    #[test]
    fn one_wrong_clock_of_three_changes_nothing_whoever_has_it() {
        for wrong in [NOW + HOUR, NOW - HOUR, 0] {
            assert_eq!(clocks(wrong, &[NOW, NOW]).now_ms(), NOW);
            assert_eq!(clocks(NOW, &[wrong, NOW]).now_ms(), NOW);
        }
        assert_eq!(clocks(NOW + HOUR, &[NOW, NOW]).own_ahead_ms(), HOUR as i64);
    }

    #[test]
    fn of_two_clocks_the_earlier_one_counts_and_one_alone_is_believed() {
        assert_eq!(clocks(NOW + HOUR, &[NOW]).now_ms(), NOW);
        assert_eq!(clocks(NOW, &[NOW + HOUR]).now_ms(), NOW);
        assert_eq!(clocks(NOW, &[]).now_ms(), NOW);
    }

    #[test]
    fn a_slow_answer_is_taken_for_the_time_half_way() {
        let clocks = clocks(NOW, &[]);
        clocks.told(2, NOW - 100, Duration::from_millis(200));
        clocks.told(3, NOW - 100, Duration::from_millis(200));
        assert_eq!(clocks.now_ms(), NOW);
    }

    #[test]
    fn the_clock_of_a_node_that_was_removed_counts_no_more() {
        let clocks = clocks(NOW, &[NOW + HOUR, NOW + HOUR]);
        assert_eq!(clocks.now_ms(), NOW + HOUR);
        clocks.keep(&BTreeMap::from([(2, NodeInfo::default())]));
        assert_eq!(clocks.now_ms(), NOW);
    }
}
