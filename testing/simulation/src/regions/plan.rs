//! What a seed decides about a story with regions.

use std::{fmt, time::Duration};

use mls_client::GroupKind;
use rand::{RngExt, seq::SliceRandom};
use testbed::seed;

/// The regions' names, in the order of their sites.
pub(super) const NAMES: [&str; 3] = ["main", "eu", "ap"];

/// A region with one cell and one gateway. Its number is that of its site and its gateway, and the last digit of its nodes' addresses.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Region(pub u64);

impl Region {
    pub(super) const MAIN: Self = Self(1);
    pub(super) const ALL: [Self; 3] = [Self(1), Self(2), Self(3)];

    pub(super) fn index(self) -> usize {
        self.0 as usize - 1
    }

    pub(super) fn name(self) -> &'static str {
        NAMES[self.index()]
    }

    pub(super) fn cell(self) -> String {
        format!("{self}/1")
    }

    /// The id of the node that is the first at this place of the cell, counted from 0.
    pub(super) fn node(self, place: u64) -> u64 {
        self.0 + 10 * place
    }

    pub(super) fn others(self) -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(move |other| *other != self)
    }
}

impl fmt::Display for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl fmt::Debug for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[derive(Debug)]
pub(super) struct Plan {
    /// The size of each cell.
    nodes: [u64; 3],
    /// Which of the two sequences of acts follows the growth.
    pub has_bad_day: bool,
    /// Data shards at the bootstrap.
    pub first_shards: u32,
    /// The order in which regions are added.
    pub added: [Region; 2],
    /// A region with three nodes, of which one is down while shards are added.
    pub large: Region,
    /// The region with three nodes of which one loses its disk.
    pub repaired: Region,
    /// The region that is cut off.
    pub cut: Region,
    /// The other two regions are cut off from each other as well.
    pub cuts_all: bool,
    /// It also loses its power at the moment of the cut, before later writes sync what it has just applied.
    pub fails_at_once: bool,
    /// The region whose cell is lost.
    pub lost: Region,
    /// The kind of group that real clients use, ...
    pub kind: GroupKind,
    /// ... and the region of the one that spans the cut.
    pub talk: Region,
    pub sync_takes: Duration,
}

impl Plan {
    pub(super) fn draw(seed: u64) -> Self {
        let mut rng = seed::rng(seed, 1);
        let mut added = [Region(2), Region(3)];
        added.shuffle(&mut rng);
        let [large, cut, lost] = [(); 3].map(|()| added[rng.random_range(0..2)]);
        // Every node pings every other, so nine take three times as long as five.
        let nodes = Region::ALL.map(|region| if region == large || rng.random_ratio(1, 4) { 3 } else { 1 });
        Self {
            nodes,
            has_bad_day: !seed.is_multiple_of(2),
            first_shards: rng.random_range(1..=2),
            added,
            large,
            repaired: if nodes[0] == 3 && rng.random() { Region::MAIN } else { large },
            cut,
            cuts_all: rng.random_ratio(1, 4),
            fails_at_once: !seed.is_multiple_of(4),
            lost,
            kind: if rng.random() { GroupKind::Mls } else { GroupKind::Demls },
            talk: Region::ALL[rng.random_range(0..3)],
            sync_takes: Duration::from_micros(rng.random_range(50..5_000)),
        }
    }

    pub(super) fn nodes(&self, region: Region) -> u64 {
        self.nodes[region.index()]
    }
}
