//! The time that replicated decisions go by: no single clock's.
//!
//! Turns and retention compare times that different leaders wrote down. One clock that is an hour ahead would make a turn last an hour, or
//! an entry that is seconds old look old enough to be given up. So a node asks the others for the time with its pings, and goes by the clock
//! in the middle, its own among them. Of an even number it takes the earlier one of the two in the middle: nothing is given up too soon.
//!
//! What the others said runs on with the monotonic clock, so it holds from the first moment when this node's own time of day jumps.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use parking_lot::Mutex;
use service_kit::clock::SharedClock;
use tokio::time::Instant;

use crate::types::{NodeId, NodeInfo};

/// This node's clock, put right by those of the others. Before any of them has told its time it is this node's own.
pub struct Clocks {
    own: SharedClock,
    begun: Instant,
    others: Mutex<Others>,
}

/// What the clocks of the other nodes showed at `begun`, by what they last said, in milliseconds. That of a node that is away still counts.
#[derive(Default)]
struct Others {
    by_node: HashMap<NodeId, i64>,
    sorted: Vec<i64>,
}

impl Clocks {
    /// Only this node's clock is known.
    pub(crate) fn new(own: SharedClock) -> Self {
        Self { own, begun: Instant::now(), others: Mutex::default() }
    }

    /// The time that the cluster goes by, in milliseconds since 1970. May jump in either direction.
    pub(crate) fn now_ms(&self) -> u64 {
        let own = self.own_ms();
        own.saturating_add_signed(self.correction(own))
    }

    /// This node's own clock, as it is.
    pub(crate) fn own_ms(&self) -> u64 {
        self.own.now_ms()
    }

    /// How far this node's clock is ahead of the time that it goes by, in milliseconds.
    pub(crate) fn own_ahead_ms(&self) -> i64 {
        self.correction(self.own_ms()).saturating_neg()
    }

    /// A node answered a question that took so long with its time.
    pub(crate) fn told(&self, node: NodeId, now_ms: u64, took: Duration) {
        // It looked at its clock about half-way.
        let at_begin = self.at_begin(now_ms).saturating_add(signed(took.as_millis() / 2));
        self.others.lock().change(|by_node| _ = by_node.insert(node, at_begin));
    }

    /// Only the clocks of these nodes count.
    pub(crate) fn keep(&self, nodes: &BTreeMap<NodeId, NodeInfo>) {
        self.others.lock().change(|by_node| by_node.retain(|node, _| nodes.contains_key(node)));
    }

    /// How far the clock in the middle is ahead of this one, which shows `own_ms`.
    fn correction(&self, own_ms: u64) -> i64 {
        let own = self.at_begin(own_ms);
        self.others.lock().middle_with(own).saturating_sub(own)
    }

    fn at_begin(&self, now_ms: u64) -> i64 {
        signed(now_ms.into()) - signed(self.begun.elapsed().as_millis())
    }
}

impl Others {
    fn change(&mut self, change: impl FnOnce(&mut HashMap<NodeId, i64>)) {
        change(&mut self.by_node);
        self.sorted = self.by_node.values().copied().collect();
        self.sorted.sort_unstable();
    }

    /// The middle one of these and one more.
    fn middle_with(&self, own: i64) -> i64 {
        let (earlier, later) = self.sorted.split_at(self.sorted.len() / 2);
        own.clamp(*earlier.last().unwrap_or(&i64::MIN), *later.first().unwrap_or(&i64::MAX))
    }
}

fn signed(ms: u128) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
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

    #[tokio::test(start_paused = true)]
    async fn one_wrong_clock_of_three_changes_nothing_whoever_has_it() {
        for wrong in [NOW + HOUR, NOW - HOUR, 0] {
            assert_eq!(clocks(wrong, &[NOW, NOW]).now_ms(), NOW);
            assert_eq!(clocks(NOW, &[wrong, NOW]).now_ms(), NOW);
        }
        assert_eq!(clocks(NOW + HOUR, &[NOW, NOW]).own_ahead_ms(), HOUR as i64);
    }

    #[tokio::test(start_paused = true)]
    async fn of_two_clocks_the_earlier_one_counts_and_one_alone_is_believed() {
        assert_eq!(clocks(NOW + HOUR, &[NOW]).now_ms(), NOW);
        assert_eq!(clocks(NOW, &[NOW + HOUR]).now_ms(), NOW);
        assert_eq!(clocks(NOW, &[]).now_ms(), NOW);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_answer_is_taken_for_the_time_half_way() {
        let clocks = clocks(NOW, &[]);
        clocks.told(2, NOW - 100, Duration::from_millis(200));
        clocks.told(3, NOW - 100, Duration::from_millis(200));
        assert_eq!(clocks.now_ms(), NOW);
    }

    #[tokio::test(start_paused = true)]
    async fn the_clock_of_a_node_that_was_removed_counts_no_more() {
        let clocks = clocks(NOW, &[NOW + HOUR, NOW + HOUR]);
        assert_eq!(clocks.now_ms(), NOW + HOUR);
        clocks.keep(&BTreeMap::from([(2, NodeInfo::default())]));
        assert_eq!(clocks.now_ms(), NOW);
    }

    #[tokio::test(start_paused = true)]
    async fn a_jump_of_the_own_clock_changes_nothing_even_before_the_others_speak_again() {
        let own = ManualClock::at_ms(NOW);
        let clocks = Clocks::new(Arc::new(own.clone()));
        (2..=3).for_each(|node| clocks.told(node, NOW, Duration::ZERO));
        tokio::time::advance(Duration::from_millis(30)).await;
        own.advance_ms(HOUR);
        assert_eq!(clocks.now_ms(), NOW + 30);
    }
}
