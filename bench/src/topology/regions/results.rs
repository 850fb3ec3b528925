//! The ratios of the topology `regions`, its tables and its plot.

use std::fmt;

use super::{
    cut::During,
    latency::{Home, Metro},
    map::Map,
    moving::Moved,
    setup::Setup,
    sharing::Shared,
    sheet::Sheet,
    usage::Usage,
};
use crate::{
    page::{Line, timeline},
    topology::limits::MOVED_GROUPS,
};

/// What was measured on the cluster with regions. Lists have an item for each region.
#[derive(Debug, Default)]
pub(super) struct WithRegions {
    pub(super) homes: Vec<Home>,
    pub(super) cpu: Shared,
    pub(super) disk: Shared,
    pub(super) setups: Vec<Setup>,
    pub(super) create_with_own_id_ms: Vec<f64>,
    pub(super) cut: Vec<During>,
    /// In the region that is cut off.
    pub(super) setup_in_cut: Setup,
    /// Out of the first region.
    pub(super) moved: Moved,
}

/// One run.
pub(super) struct Results<'a> {
    pub(super) map: &'a Map<'a>,
    /// Before and after the cluster with regions.
    pub(super) metro: [Metro; 2],
    pub(super) without: Vec<Home>,
    pub(super) with: WithRegions,
}

impl Results<'_> {
    /// The table of docs/reference/benchmarks.md.
    pub(super) fn summary(&self) -> Sheet {
        let (Self { map, without, with, .. }, mut sheet) = (self, self.by_region());
        let local = |home: usize| with.homes[home].p50_ms[home];
        let metro = |of: fn(&Metro) -> f64| f64::midpoint(of(&self.metro[0]), of(&self.metro[1]));
        sheet.add("Local commit without regions, p50 (ms)", 1, |home| without[home].p50_ms[home]);
        sheet.add("Local commit, p50 (ms)", 1, local);
        sheet.add("Local commit / `metro`", 2, |home| local(home) / metro(|of| of.p50_ms));
        sheet.add("Local commit / `metro` with all members in the leader's zone", 2, |home| {
            local(home) / metro(|of| of.one_zone_p50_ms)
        });
        sheet.add("Bytes between regions per local commit, without regions", 0, |home| {
            without[home].far_bytes
        });
        sheet.add("Bytes between regions per local commit", 0, |home| with.homes[home].far_bytes);
        sheet.add("Noise of that figure (bytes)", 0, |home| with.homes[home].far_bytes_noise);
        #[expect(clippy::needless_range_loop, reason = "it indexes another list for each home")]
        for from in 0..map.regions() {
            sheet.add(&format!("Far commit from {}, p50 (ms)", self.title(from)), 1, |home| {
                (home != from).then_some(with.homes[home].p50_ms[from])
            });
        }
        sheet.add("(Far commit - local commit) / round trip, the larger of the two", 2, |home| {
            let others = (0..map.regions()).filter(|from| *from != home);
            others.map(|from| self.round_trips(home, from)).reduce(f64::max)
        });
        let away = map.regions() - 1;
        let cut = format!("{} cut off:", self.title(away));
        sheet.add(&format!("{cut} local commits"), 0, |home| with.cut[home].commits as f64);
        sheet.add(&format!("{cut} failed attempts"), 0, |home| with.cut[home].failed as f64);
        sheet.add(&format!("{cut} slowest local commit (ms)"), 1, |home| with.cut[home].slowest_ms);
        sheet.add(&format!("{cut} create a group (ms)"), 1, |home| {
            (home == away).then_some(with.setup_in_cut.create_ms)
        });
        sheet.add(&format!("{cut} invite (ms)"), 1, |home| {
            (home == away).then_some(with.setup_in_cut.invite_ms)
        });
        for (what, digits, value) in [
            ("duration (s)", 1, with.moved.seconds),
            ("commits", 0, with.moved.commits as f64),
            ("failed attempts", 0, with.moved.failed as f64),
            ("slowest commit (ms)", 1, with.moved.slowest_ms),
        ] {
            let measure = format!("{MOVED_GROUPS} groups move to {}: {what}", self.title(1));
            sheet.add(&measure, digits, |home| (home == 0).then_some(value));
        }
        sheet.add("Create a group (ms)", 1, |home| with.setups[home].create_ms);
        sheet.add("Create a group with an id of the client's own (ms)", 1, |home| {
            with.create_with_own_id_ms[home]
        });
        sheet.add("Invite (ms)", 1, |home| with.setups[home].invite_ms);
        sheet.add("Disk on three cells / on one, worst node (%)", 0, |home| self.share(&with.disk, home));
        sheet.add("CPU above idle on three cells / on one, worst node (%)", 0, |home| {
            self.share(&with.cpu, home)
        });
        let (three, twelve) = (idle(without), idle(&with.homes));
        sheet.add("Idle CPU of a node without regions, 3 nodes (% of a core)", 1, |home| {
            three.cpu_percent(home)
        });
        sheet.add("Idle CPU of a node of `main/1`, 12 nodes (% of a core)", 1, |home| {
            twelve.cpu_percent(home)
        });
        sheet.add("Idle CPU of a cell's busiest node, 12 nodes (% of a core)", 1, |home| {
            (0..map.zones()).map(|zone| twelve.cpu_percent(map.node(home, zone))).reduce(f64::max)
        });
        sheet
    }

    /// The figures behind the ratios of the summary.
    pub(super) fn details(&self) -> [Sheet; 2] {
        let (Self { map, without, with, .. }, mut sheet) = (self, self.by_region());
        #[expect(clippy::needless_range_loop, reason = "it indexes another list for each home")]
        for from in 0..map.regions() {
            let name = self.title(from);
            sheet.add(&format!("Round trip from {name} (ms)"), 1, |home| self.round_trip_ms(home, from));
            sheet.add(&format!("Commit from {name} without regions, p50 (ms)"), 1, |home| {
                without[home].p50_ms[from]
            });
        }
        sheet.add("Local commit during the cut, p50 (ms)", 1, |home| with.cut[home].p50_ms);
        for (what, shared, unit) in
            [("Disk (kB)", &with.disk, 1e3), ("CPU above idle (µs per commit)", &with.cpu, 1.0)]
        {
            for (cells, costs) in [("one cell", &shared.one), ("three cells", &shared.all)] {
                sheet
                    .add(&format!("{what}, load on {cells}, node of `main/1`"), 0, |home| costs[home] / unit);
                for zone in 0..map.zones() {
                    let measure = format!("{what}, load on {cells}, node in zone {}", zone + 1);
                    sheet.add(&measure, 0, |home| costs[map.node(home, zone)] / unit);
                }
            }
        }
        for (what, homes) in [("without regions", without), ("with regions", &with.homes)] {
            sheet.add(&format!("Idle traffic between all regions, {what} (kB/s)"), 1, |home| {
                homes[home].idle.far_bytes / homes[home].idle.seconds / 1e3
            });
        }
        let mut metro = Sheet::new(["Before".into(), "After".into()]);
        metro.add("`metro`, p50 (ms)", 1, |run| self.metro[run].p50_ms);
        metro.add("`metro` with all members in the leader's zone, p50 (ms)", 1, |run| {
            self.metro[run].one_zone_p50_ms
        });
        [sheet, metro]
    }

    /// The latency of a commit by the spread of a group's members, as an SVG file.
    pub(super) fn plot(&self) -> Result<String, fmt::Error> {
        let title =
            "Milliseconds until a commit is accepted, with half of a group's members where it was created";
        timeline(title, "round trip between the two halves, ms", &self.lines())
    }

    /// With regions, the place of a group does not matter, so all groups are on one line.
    fn lines(&self) -> Vec<Line> {
        let regions = 0..self.map.regions();
        let sorted = |mut points: Vec<(f64, f64)>| {
            points.sort_by(|a, b| a.0.total_cmp(&b.0));
            points
        };
        let points = |homes: &[Home], home: usize| -> Vec<(f64, f64)> {
            let p50 = &homes[home].p50_ms;
            let point = |other| (self.round_trip_ms(home, other), f64::midpoint(p50[home], p50[other]));
            regions.clone().map(point).collect()
        };
        let with = regions.clone().flat_map(|home| points(&self.with.homes, home)).collect();
        let mut lines = vec![("with regions, created in any of the three".to_owned(), sorted(with))];
        lines.extend(regions.clone().map(|home| {
            (format!("without regions, created in {}", self.title(home)), sorted(points(&self.without, home)))
        }));
        lines
    }

    /// What a commit from another region takes beyond a local one, in round trips between the two.
    fn round_trips(&self, home: usize, from: usize) -> f64 {
        let p50 = &self.with.homes[home].p50_ms;
        (p50[from] - p50[home]) / self.round_trip_ms(home, from)
    }

    /// The largest cost of a node of this region, in percent of what the node in the same zone has when its cell takes the whole load. The
    /// first zone leads and serves the gateway, so its node does more than the others.
    fn share(&self, shared: &Shared, region: usize) -> Option<f64> {
        let share =
            |zone| shared.all[self.map.node(region, zone)] / shared.one[self.map.node(0, zone)] * 100.0;
        (0..self.map.zones()).map(share).reduce(f64::max)
    }

    fn round_trip_ms(&self, a: usize, b: usize) -> f64 {
        self.map.round_trip(a, b).as_secs_f64() * 1e3
    }

    fn by_region(&self) -> Sheet {
        Sheet::new((0..self.map.regions()).map(|region| self.title(region)))
    }

    fn title(&self, region: usize) -> String {
        let mut letters = self.map.region(region).chars();
        letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
    }
}

/// All idle periods of one cluster.
fn idle(homes: &[Home]) -> Usage {
    homes.iter().fold(Usage::default(), |sum, home| sum.and(&home.idle))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::Topology;

    /// Local commits take 10 ms with regions and 100 ms without, and far ones `round_trips` more.
    fn with_results(round_trips: f64, check: impl FnOnce(Results<'_>)) {
        let (planet, metro) = (Topology::find("planet").unwrap(), Topology::find("metro").unwrap());
        let map = Map { planet: &planet, metro: &metro };
        let homes = |local: f64| -> Vec<Home> {
            let p50 = |home, from| local + round_trips * map.round_trip(home, from).as_secs_f64() * 1e3;
            let home =
                |home| Home { p50_ms: (0..3).map(|from| p50(home, from)).collect(), ..Home::default() };
            (0..3).map(home).collect()
        };
        let with = WithRegions { homes: homes(10.0), ..WithRegions::default() };
        check(Results { map: &map, metro: Default::default(), without: homes(100.0), with });
    }

    #[test]
    fn a_far_commit_that_crosses_twice_shows_as_two_round_trips() {
        with_results(2.0, |results| assert!((results.round_trips(2, 1) - 2.0).abs() < 1e-9));
    }

    #[test]
    fn a_node_is_compared_with_the_node_in_the_same_zone_and_the_worst_one_counts() {
        let one = vec![0.0, 0.0, 0.0, 1000.0, 400.0, 400.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0];
        let all = vec![0.0, 0.0, 0.0, 250.0, 100.0, 100.0, 250.0, 100.0, 200.0, 750.0, 100.0, 100.0];
        let shared = Shared { one, all };
        with_results(1.0, |results| {
            assert_eq!([0, 1, 2].map(|region| results.share(&shared, region).unwrap()), [25.0, 50.0, 75.0]);
        });
    }

    #[test]
    fn the_plot_has_the_mean_of_both_halves_over_the_round_trip_between_them() {
        with_results(1.0, |results| {
            let lines = results.lines();
            assert_eq!(lines.iter().map(|(_, points)| points.len()).collect::<Vec<_>>(), [9, 3, 3, 3]);
            for ((name, points), local) in lines.iter().zip([10.0, 100.0, 100.0, 100.0]) {
                assert!(points.is_sorted_by_key(|(spread, _)| *spread), "{name}");
                assert!(points.iter().all(|(spread, ms)| (ms - local - spread / 2.0).abs() < 1e-9), "{name}");
            }
            assert!(results.plot().unwrap().contains("without regions, created in Tokyo"));
        });
    }
}
