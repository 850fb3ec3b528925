//! The time that replicated decisions go by: no single clock's.
//!
//! Turns and retention compare times that different leaders wrote down. One clock that is an hour ahead would make a turn last an hour, or
//! an entry that is seconds old look old enough to be given up. So a node asks the others for the time with its pings, and goes by the clock
//! in the middle, its own among them. Of an even number it takes the earlier one of the two in the middle: nothing is given up too soon.
//!
//! Only the clocks of the node's own cell count, so that a wrong time source in one region cannot delete the entries of another. The
//! other cells' clocks serve to find out which clocks are wrong.
//!
//! What the others said runs on with the monotonic clock, so it holds from the first moment when this node's own time of day jumps.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use concordat_proto::{catalogue::MAIN_CELL, ordering::v1::Catalogue};
use parking_lot::Mutex;
use service_kit::clock::SharedClock;
use tokio::time::Instant;

use crate::{
    catalogue::{CellName, rules::cell_of},
    types::{NodeId, NodeInfo},
};

/// This node's clock, put right by those of the others. Before any of them has told its time it is this node's own.
pub struct Clocks {
    own: SharedClock,
    begun: Instant,
    others: Mutex<Others>,
}

/// What the clocks of the other nodes showed at `begun`, by what they last said, in milliseconds. That of a node that is away still counts.
#[derive(Default)]
struct Others {
    own_cell: CellName,
    catalogue: Option<Arc<Catalogue>>,
    disks: BTreeMap<NodeId, [u8; 16]>,
    by_node: HashMap<NodeId, i64>,
    /// Those of this node's cell.
    sorted: Vec<i64>,
}

impl Clocks {
    /// Only this node's clock is known.
    pub(crate) fn new(own: SharedClock, own_cell: CellName) -> Self {
        Self { own, begun: Instant::now(), others: Mutex::new(Others { own_cell, ..Others::default() }) }
    }

    /// The time that this node's cell goes by, in milliseconds since 1970. May jump in either direction.
    pub(crate) fn now_ms(&self) -> u64 {
        let own = self.own_ms();
        own.saturating_add_signed(self.correction(own))
    }

    /// The time since this node started.
    pub(crate) fn uptime(&self) -> Duration {
        self.begun.elapsed()
    }

    /// This node's own clock, as it is.
    pub(crate) fn own_ms(&self) -> u64 {
        self.own.now_ms()
    }

    /// How far this node's clock is ahead of the time of most cells, in milliseconds.
    pub(crate) fn own_ahead_ms(&self) -> i64 {
        let own = self.at_begin(self.own_ms());
        own.saturating_sub(self.others.lock().cluster_time(own))
    }

    /// How far the time of `cell` is ahead of that of `other`, in milliseconds, if both are known.
    pub(crate) fn cell_ahead_ms(&self, cell: &str, other: &str) -> Option<i64> {
        let (own, others) = (self.at_begin(self.own_ms()), self.others.lock());
        let times = others.cell_times(own);
        Some(times.get(cell)?.saturating_sub(*times.get(other)?))
    }

    /// Converts a time that the directory has recorded to the time of this node's cell.
    pub(crate) fn of_directory_ms(&self, at_ms: u64) -> u64 {
        let (own, others) = (self.at_begin(self.own_ms()), self.others.lock());
        let main = others.cell_times(own).get(MAIN_CELL).copied();
        at_ms.saturating_add_signed(main.map_or(0, |main| others.middle_with(own).saturating_sub(main)))
    }

    /// A node answered a question that took so long with its time.
    pub(crate) fn told(&self, node: NodeId, now_ms: u64, took: Duration) {
        // It looked at its clock about half-way.
        let at_begin = self.at_begin(now_ms).saturating_add(signed(took.as_millis() / 2));
        self.others.lock().change(|others| _ = others.by_node.insert(node, at_begin));
    }

    /// Only the clocks of these nodes count.
    pub(crate) fn keep(&self, nodes: &BTreeMap<NodeId, NodeInfo>) {
        self.others.lock().change(|others| {
            others.by_node.retain(|node, _| nodes.contains_key(node));
            others.disks = nodes.iter().map(|(node, info)| (*node, info.disk_id)).collect();
        });
    }

    /// Assigns the clocks to cells by this catalogue.
    pub(crate) fn follow(&self, catalogue: Arc<Catalogue>) {
        self.others.lock().change(|others| others.catalogue = Some(catalogue));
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
    fn change(&mut self, change: impl FnOnce(&mut Self)) {
        change(self);
        let own_cell = self.in_cells().filter(|(cell, _)| *cell == self.own_cell.as_str());
        self.sorted = own_cell.map(|(_, time)| time).collect();
        self.sorted.sort_unstable();
    }

    /// Each clock with its cell. The nodes of a cell that was given up have none.
    fn in_cells(&self) -> impl Iterator<Item = (&str, i64)> {
        self.by_node.iter().filter_map(|(node, time)| match &self.catalogue {
            Some(catalogue) => Some((cell_of(catalogue, self.disks.get(node)?)?, *time)),
            None => Some((MAIN_CELL, *time)),
        })
    }

    /// The time that each cell goes by.
    fn cell_times(&self, own: i64) -> BTreeMap<&str, i64> {
        let mut cells = BTreeMap::from([(self.own_cell.as_str(), vec![own])]);
        self.in_cells().for_each(|(cell, time)| cells.entry(cell).or_default().push(time));
        let middle = |(cell, mut times): (_, Vec<i64>)| {
            times.sort_unstable();
            (cell, times[(times.len() - 1) / 2])
        };
        cells.into_iter().map(middle).collect()
    }

    /// The median of the cells' times. Between the two middle ones of an even number, `main/1` decides.
    fn cluster_time(&self, own: i64) -> i64 {
        let mut cells = self.cell_times(own);
        let main = cells.remove(MAIN_CELL).unwrap_or_else(|| self.middle_with(own));
        let mut others: Vec<i64> = cells.into_values().collect();
        others.sort_unstable();
        let (earlier, later) = (&others[..others.len() / 2], &others[others.len().div_ceil(2)..]);
        main.clamp(*earlier.last().unwrap_or(&i64::MIN), *later.first().unwrap_or(&i64::MAX))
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
    use concordat_proto::ordering::v1::CellMember;
    use service_kit::clock::ManualClock;

    use super::*;

    const HOUR: u64 = 3_600_000;
    const NOW: u64 = 500_000 * HOUR;

    fn clocks(own: u64, others: &[u64]) -> Clocks {
        let clocks = Clocks::new(Arc::new(ManualClock::at_ms(own)), CellName::default());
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

    /// The clocks as the first of these nodes sees them.
    fn in_cells(nodes: &[(&str, u64)]) -> Clocks {
        let clocks = Clocks::new(Arc::new(ManualClock::at_ms(nodes[0].1)), nodes[0].0.parse().unwrap());
        let (mut catalogue, mut infos) = (Catalogue::default(), BTreeMap::new());
        for (id, (cell, now_ms)) in (0..).zip(nodes).skip(1) {
            let member =
                CellMember { disk_id: vec![id; 16].into(), cell: (*cell).into(), ..Default::default() };
            catalogue.members.extend((*cell != MAIN_CELL).then_some(member));
            infos.insert(id.into(), NodeInfo { disk_id: [id; 16], ..NodeInfo::default() });
            clocks.told(id.into(), *now_ms, Duration::ZERO);
        }
        clocks.keep(&infos);
        clocks.follow(Arc::new(catalogue));
        clocks
    }

    #[tokio::test(start_paused = true)]
    async fn wrong_clocks_in_one_cell_change_no_other_cell_and_are_the_ones_reported() {
        for wrong in [NOW + HOUR, NOW - HOUR] {
            let (main, eu, jp) = ((MAIN_CELL, NOW), ("eu/1", wrong), ("jp/1", NOW));
            for right in [in_cells(&[main, eu, eu, eu]), in_cells(&[jp, main, eu, eu, eu])] {
                assert_eq!((right.now_ms(), right.own_ahead_ms(), right.of_directory_ms(NOW)), (NOW, 0, NOW));
            }
            let (in_eu, ahead) = (in_cells(&[eu, eu, eu, main]), wrong as i64 - NOW as i64);
            assert_eq!((in_eu.own_ahead_ms(), in_eu.of_directory_ms(NOW)), (ahead, wrong));
            let in_jp = in_cells(&[jp, jp, main, eu]);
            let apart = ["eu/1", "jp/1", "us/1"].map(|cell| in_jp.cell_ahead_ms(cell, MAIN_CELL));
            assert_eq!(apart, [Some(ahead), Some(0), None]);

            let (main, eu) = ((MAIN_CELL, wrong), ("eu/1", NOW));
            assert_eq!(in_cells(&[eu, main, main, main]).now_ms(), NOW);
            assert_eq!(in_cells(&[eu, jp, main, main, main]).own_ahead_ms(), 0);
            assert_eq!(in_cells(&[main, main, main, eu, jp]).own_ahead_ms(), ahead);
        }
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
        let clocks = Clocks::new(Arc::new(own.clone()), CellName::default());
        (2..=3).for_each(|node| clocks.told(node, NOW, Duration::ZERO));
        tokio::time::advance(Duration::from_millis(30)).await;
        own.advance_ms(HOUR);
        assert_eq!(clocks.now_ms(), NOW + 30);
    }
}
