//! The results of `bench topology`: rows, the tables on stdout, and the page.

use std::fmt::Write;

use comfy_table::{CellAlignment, Table, presets::UTF8_FULL_CONDENSED};
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::{
    Configuration,
    added::CLIENTS,
    crossover::{Pair, pairs, told},
    dimls::UPDATES,
    limits::FLOOR_TOLERANCE,
    load::Loaded,
    ordered::{Contention, Faults},
    sizes::ANY,
    spec::Topology,
};
use crate::{
    page::{self, Mark, dots, escape, lines},
    report::Report,
};

/// What was measured. Nothing where it was not, or where there was nothing to measure.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Row {
    pub(crate) topology: String,
    pub(crate) design: String,
    pub(crate) group_size: usize,
    pub(crate) sites: usize,
    pub(crate) rate_per_s: f64,
    pub(crate) commits: u64,
    pub(crate) achieved_per_s: f64,
    pub(crate) floor_ms: f64,
    pub(crate) ordering_p50_ms: f64,
    pub(crate) ordering_p90_ms: f64,
    pub(crate) ordering_p99_ms: f64,
    pub(crate) ordering_p999_ms: f64,
    /// Median of each latency by the floor of its own site.
    pub(crate) ordering_p50_to_floor: f64,
    pub(crate) delivery_p50_ms: f64,
    pub(crate) delivery_p90_ms: f64,
    pub(crate) delivery_p99_ms: f64,
    pub(crate) delivery_p999_ms: f64,
    /// Groups without an order: what delivery cannot be faster than.
    pub(crate) delivery_floor_ms: Option<f64>,
    /// Median of each delivery by the floor of its own sender's site.
    pub(crate) delivery_p50_to_floor: Option<f64>,
    /// Until it had reached the last member, which may have to decrypt it still.
    pub(crate) arrival_p50_ms: Option<f64>,
    /// Members that decrypt; all others get every item and leave it at that.
    pub(crate) sessions: Option<usize>,
    pub(crate) undelivered: u64,
    pub(crate) commit_bytes: usize,
    /// What a member downloads for one: the messages of its subscription, without the framing of HTTP/2 and TLS.
    pub(crate) reader_bytes: Option<usize>,
    pub(crate) site_bytes_per_commit: f64,
    pub(crate) cpu_ms_per_commit: f64,
    pub(crate) fault_lasted_s: Option<f64>,
    pub(crate) leader_death_ms: Option<f64>,
    pub(crate) cut_others_ms: Option<f64>,
    pub(crate) cut_home_commits: Option<u64>,
    pub(crate) cut_others_commits: Option<u64>,
    pub(crate) healed_ms: Option<f64>,
    /// Groups that go on in a split: from the cut until the side without a quorum had a commit.
    pub(crate) branch_ms: Option<f64>,
    /// What a member's file grows by for each commit, in bytes ...
    pub(crate) client_bytes_per_commit: Option<f64>,
    /// ... and while states of several branches are kept.
    pub(crate) split_client_bytes_per_commit: Option<f64>,
    /// Groups without an order: one acknowledgement, in bytes.
    pub(crate) acknowledge_bytes: Option<usize>,
    /// An update with the acknowledgements of all others.
    pub(crate) update_in_all_bytes: Option<usize>,
    /// What a member stores that follows `followed` others.
    pub(crate) stored_bytes: Option<usize>,
    pub(crate) followed: Option<usize>,
    /// Time to make one update.
    pub(crate) make_update_us: Option<u64>,
    /// Time to take in one update.
    pub(crate) receive_update_us: Option<u64>,
    /// Members take turns of this length.
    pub(crate) turn_ms: Option<f64>,
    /// Contention: members at once, wasted for each commit, milliseconds until all are done; separated by `/`, levels by a blank.
    pub(crate) contention: String,
    /// The mean over the sites of each site's median.
    pub(crate) ordering_mean_ms: Option<f64>,
    pub(crate) delivery_mean_ms: Option<f64>,
    /// A commit once every member has committed, so that the tree has no blank nodes.
    pub(crate) filled_commit_bytes: Option<usize>,
    /// An application message with a body of 32 bytes.
    pub(crate) message_bytes: Option<usize>,
}

impl Row {
    pub(crate) fn new(
        topology: &Topology,
        design: &str,
        group_size: usize,
        rate: f64,
        loaded: &Loaded,
    ) -> Self {
        let at = |histogram: &Histogram<u64>, quantile| histogram.value_at_quantile(quantile) as f64 / 1e3;
        let commits = loaded.commits.max(1) as f64;
        Self {
            topology: topology.name.clone(),
            design: design.into(),
            group_size,
            sites: topology.sites.len(),
            rate_per_s: rate,
            commits: loaded.commits,
            achieved_per_s: loaded.commits as f64 / loaded.elapsed.as_secs_f64(),
            floor_ms: loaded.floor_ms,
            ordering_p50_ms: at(&loaded.ordering, 0.5),
            ordering_p90_ms: at(&loaded.ordering, 0.9),
            ordering_p99_ms: at(&loaded.ordering, 0.99),
            ordering_p999_ms: at(&loaded.ordering, 0.999),
            ordering_p50_to_floor: at(&loaded.to_floor, 0.5),
            delivery_p50_ms: at(&loaded.delivery, 0.5),
            delivery_p90_ms: at(&loaded.delivery, 0.9),
            delivery_p99_ms: at(&loaded.delivery, 0.99),
            delivery_p999_ms: at(&loaded.delivery, 0.999),
            ordering_mean_ms: loaded.ordering_mean_ms,
            delivery_mean_ms: loaded.delivery_mean_ms,
            undelivered: loaded.undelivered,
            commit_bytes: loaded.commit_bytes,
            site_bytes_per_commit: loaded.site_bytes as f64 / commits,
            cpu_ms_per_commit: loaded.server_cpu.as_secs_f64() * 1e3 / commits,
            ..Self::default()
        }
    }

    pub(crate) fn add_faults(&mut self, faults: &Faults) {
        self.fault_lasted_s = Some(faults.lasted_s);
        self.leader_death_ms = faults.leader_death_ms;
        self.cut_others_ms = faults.cut_others_ms;
        self.cut_home_commits = Some(faults.cut_home_commits);
        self.cut_others_commits = Some(faults.cut_others_commits);
        self.healed_ms = faults.healed_ms;
    }

    pub(crate) fn add_contention(&mut self, contention: &[Contention]) {
        let levels = contention
            .iter()
            .map(|c| format!("{}/{:.2}/{:.0}", c.members, c.wasted_per_commit, c.all_done_ms));
        self.contention = levels.collect::<Vec<_>>().join(" ");
    }
}

/// A line for each row that is faster than the network allows, which shows a fault of the benchmark.
pub(crate) fn below_floor(rows: &[Row]) -> impl Iterator<Item = String> {
    rows.iter().filter_map(|row| {
        let accepted = (row.commits > 0).then_some(row.ordering_p50_to_floor);
        let delivered =
            row.delivery_p50_to_floor.or(row.delivery_floor_ms.map(|floor| row.delivery_p50_ms / floor));
        let ratio = accepted.into_iter().chain(delivered).find(|ratio| *ratio < FLOOR_TOLERANCE)?;
        Some(format!(
            "warning: {} is at {ratio:.2} of its floor, so the floor or the measurement is wrong",
            label(row)
        ))
    })
}

/// Ordering and delivery.
pub(crate) fn latencies(rows: &[Row]) -> Table {
    let mut table = table([
        "topology",
        "design",
        "members",
        "floor ms",
        "p50 ms",
        "p90",
        "p99",
        "p99.9",
        "p50/floor",
        "delivery floor",
        "p50",
        "p90",
        "p99",
        "p50/floor",
    ]);
    for row in rows.iter().filter(|row| row.commits > 0) {
        table.add_row([
            row.topology.clone(),
            row.design.clone(),
            row.group_size.to_string(),
            ms(row.floor_ms),
            ms(row.ordering_p50_ms),
            ms(row.ordering_p90_ms),
            ms(row.ordering_p99_ms),
            ms(row.ordering_p999_ms),
            format!("{:.2}", row.ordering_p50_to_floor),
            row.delivery_floor_ms.map_or("-".into(), ms),
            ms(row.delivery_p50_ms),
            ms(row.delivery_p90_ms),
            ms(row.delivery_p99_ms),
            row.delivery_p50_to_floor.map_or("-".into(), |ratio| format!("{ratio:.2}")),
        ]);
    }
    table
}

/// What the service adds to a key update: a member's download beyond the MLS commit, and the time until the last member has taken it in beyond
/// what MLS alone and the network take.
pub(crate) fn added(rows: &[Row]) -> Table {
    let mut table = table([
        "topology",
        "kind",
        "members",
        "MLS B",
        "added B a member",
        "to the last member ms",
        "MLS alone ms",
        "network and sync ms",
        "added ms",
    ]);
    for row in rows {
        let Some(Added { kind, bytes, mls_ms, floor_ms, ms: added }) = Added::of(row, rows) else { continue };
        table.add_row([
            row.topology.clone(),
            kind.to_owned(),
            row.group_size.to_string(),
            row.commit_bytes.to_string(),
            bytes.to_string(),
            ms(row.delivery_p50_ms),
            ms(mls_ms),
            ms(floor_ms),
            ms(added),
        ]);
    }
    table
}

struct Added<'a> {
    kind: &'a str,
    bytes: usize,
    /// Making the commit and taking it in once, in memory.
    mls_ms: f64,
    floor_ms: f64,
    ms: f64,
}

impl<'a> Added<'a> {
    /// Nothing unless `row` is of key updates that real clients made and took in.
    fn of(row: &'a Row, rows: &[Row]) -> Option<Self> {
        let kind = row.design.strip_suffix(CLIENTS).unwrap_or(&row.design);
        let alone = rows
            .iter()
            .find(|of| of.topology == ANY && of.design == kind && of.group_size == row.group_size)?;
        let mls_ms = (alone.make_update_us? + alone.receive_update_us?) as f64 / 1e3;
        let (bytes, floor_ms) = (row.reader_bytes?.saturating_sub(row.commit_bytes), row.delivery_floor_ms?);
        Some(Self { kind, bytes, mls_ms, floor_ms, ms: row.delivery_p50_ms - mls_ms - floor_ms })
    }
}

/// MLS beside DiMLS for every size that was measured both ways.
pub(crate) fn crossover(rows: &[Row]) -> Table {
    let mut table = table([
        "topology",
        "members",
        "MLS delivery p50",
        "DiMLS",
        "sooner",
        "MLS commit B",
        "DiMLS with all acknowledgements B",
        "smaller",
        "MLS superseded above /s",
        "sessions",
        "DiMLS undelivered",
    ]);
    for pair in pairs(rows) {
        let winner = |dimls: bool| if dimls { "DiMLS" } else { "MLS" }.to_owned();
        let or = |value: Option<usize>| value.map_or("-".to_owned(), |value| value.to_string());
        table.add_row([
            pair.dimls.topology.clone(),
            pair.dimls.group_size.to_string(),
            ms(pair.mls.delivery_p50_ms),
            ms(pair.dimls.delivery_p50_ms),
            winner(pair.dimls_is_sooner()),
            or(pair.commit_bytes),
            or(pair.update_bytes),
            pair.dimls_is_smaller().map_or("-".into(), winner),
            format!("{:.1}", pair.mls_rate()),
            or(pair.dimls.sessions),
            pair.dimls.undelivered.to_string(),
        ]);
    }
    table
}

/// What it costs, and what faults do.
pub(crate) fn costs(rows: &[Row]) -> Table {
    let mut table = table([
        "topology",
        "design",
        "members",
        "B between sites",
        "cpu ms",
        "leader dies ms",
        "home cut: others ms",
        "commits home",
        "commits others",
        "healed ms",
        "at once/wasted/ms",
    ]);
    for row in rows.iter().filter(|row| row.commits > 0) {
        let fault = |value: Option<f64>| match (value, row.fault_lasted_s) {
            (Some(value), _) => format!("{value:.0}"),
            (None, Some(lasted)) => format!("all {lasted:.0} s"),
            (None, None) => "-".into(),
        };
        let count = |value: Option<u64>| value.map_or("-".into(), |value| value.to_string());
        table.add_row([
            row.topology.clone(),
            row.design.clone(),
            row.group_size.to_string(),
            format!("{:.0}", row.site_bytes_per_commit),
            format!("{:.2}", row.cpu_ms_per_commit),
            fault(row.leader_death_ms),
            fault(row.cut_others_ms),
            count(row.cut_home_commits),
            count(row.cut_others_commits),
            fault(row.healed_ms),
            row.contention.clone(),
        ]);
    }
    table
}

/// DeMLS groups while the home site was cut off.
pub(crate) fn splits(rows: &[Row]) -> Table {
    let mut table = table([
        "topology",
        "design",
        "members",
        "first on a branch ms",
        "commits home",
        "commits others",
        "converged ms",
        "client B/commit",
        "B/commit in the split",
    ]);
    for row in rows.iter().filter(|row| row.design == "demls" && row.topology != super::sizes::ANY) {
        let or =
            |value: Option<f64>, none: &str| value.map_or(none.to_owned(), |value| format!("{value:.0}"));
        table.add_row([
            row.topology.clone(),
            row.design.clone(),
            row.group_size.to_string(),
            or(row.branch_ms, "never"),
            row.cut_home_commits.unwrap_or(0).to_string(),
            row.cut_others_commits.unwrap_or(0).to_string(),
            or(row.healed_ms, "not in time"),
            or(row.client_bytes_per_commit, "-"),
            or(row.split_client_bytes_per_commit, "-"),
        ]);
    }
    table
}

/// Updates by the size of the group.
pub(crate) fn sizes(rows: &[Row]) -> Table {
    let mut table = table([
        "design",
        "members",
        "update B",
        "in a filled tree B",
        "acknowledgement B",
        "with all acknowledgements B",
        "stored B",
        "kept B/commit",
        "others followed",
        "taken in us",
        "message B",
    ]);
    for row in rows.iter().filter(|row| row.topology == super::sizes::ANY) {
        let or = |value: Option<usize>| value.map_or("-".to_owned(), |value| value.to_string());
        table.add_row([
            row.design.clone(),
            row.group_size.to_string(),
            row.commit_bytes.to_string(),
            or(row.filled_commit_bytes),
            or(row.acknowledge_bytes),
            or(row.update_in_all_bytes),
            or(row.stored_bytes),
            or(row.client_bytes_per_commit.map(|bytes| bytes as usize)),
            or(row.followed),
            or(row.receive_update_us.map(|us| us as usize)),
            or(row.message_bytes),
        ]);
    }
    table
}

fn ms(value: f64) -> String {
    format!("{value:.1}")
}

pub(super) fn table<const N: usize>(header: [&str; N]) -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_header(header);
    for column in table.column_iter_mut().skip(2) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

/// A value, its whisker and its line.
type Lengths = (f64, Option<f64>, Option<f64>);

/// The whole page.
pub(crate) fn page(report: &Report<Configuration, Row>) -> anyhow::Result<String> {
    let rows = &report.results;
    let configuration = &report.configuration;
    let loaded: Vec<&Row> = rows.iter().filter(|row| row.commits > 0).collect();
    let all = |of: &dyn Fn(&Row) -> Lengths| {
        let mark = |row: &&Row| {
            let (value, whisker, line) = of(row);
            Mark { label: label(row), colour: colour(&row.design), value, whisker, line }
        };
        dots(&loaded.iter().map(mark).collect::<Vec<_>>())
    };
    let mut text = format!(
        "<p>Real processes on one machine, links emulated in user space, real MLS commits, {} commits a second in an open loop for {} s each.</p>",
        configuration.rate_per_s, configuration.seconds
    );
    write!(
        text,
        "<h2>Ordering latency, ms</h2><p>From the moment that a commit was due until its sender knew that it was accepted: dot at the \
         median, whisker to p99, line at the floor (round trip to the leader + round trip to the quorum-th fastest voter + one measured \
         sync). With <i>turns</i> it contains the wait for the member's turn.</p>{}",
        all(&|row| (row.ordering_p50_ms, Some(row.ordering_p99_ms), Some(row.floor_ms)))?
    )?;
    write!(
        text,
        "<h2>Delivery latency, ms</h2><p>Until the last site had it; one subscriber at each site stands for its members. For <i>dimls</i>: until the last member had taken it \
         in; line at the floor (the longest of the shortest ways from the sender's site + one measured sync).</p>{}",
        all(&|row| (row.delivery_p50_ms, Some(row.delivery_p99_ms), row.delivery_floor_ms))?
    )?;
    let added = |of: fn(&Added<'_>) -> f64| {
        let mark = |row| {
            let value = of(&Added::of(row, rows)?);
            Some(Mark { label: label(row), colour: colour(&row.design), value, whisker: None, line: None })
        };
        dots(&rows.iter().filter_map(mark).collect::<Vec<_>>())
    };
    write!(
        text,
        "<h2>What the service adds to a key update</h2><h3>Bytes a member, beyond the MLS commit</h3>{}<h3>Milliseconds until the last \
         member has taken it in, beyond MLS alone, the network and one sync</h3>{}",
        added(|added| added.bytes as f64)?,
        added(|added| added.ms)?
    )?;
    write!(
        text,
        "<h2>Bytes between sites for each commit</h2>{}",
        all(&|row| (row.site_bytes_per_commit, None, None))?
    )?;
    write!(
        text,
        "<h2>Processor time of all servers for each commit, ms</h2>{}",
        all(&|row| (row.cpu_ms_per_commit, None, None))?
    )?;
    write!(
        text,
        "<h2>Without service, ms</h2><p>The longest that a site waited for an accepted commit while the leader was dead (dot) and while the \
         home site was cut off (line); where nothing is drawn, service did not come back. For <i>demls</i>: until the side without a quorum \
         had its first commit (dot), and from the heal to one state everywhere (line). For <i>dimls</i>: the longest that a sender waited for \
         its own gateway (dot), and from the heal until everything was everywhere (line).</p>{}",
        dots(&outages(rows))?
    )?;
    text.push_str("<h2>Where each wins</h2><ul>");
    for line in told(rows) {
        write!(text, "<li>{}</li>", escape(&line))?;
    }
    write!(
        text,
        "</ul><h2>Delivery of an update by the size of the group, ms</h2><p>The median until the last site, or for <i>dimls</i> the last \
         member, had it.</p>{}",
        lines(&deliveries(rows))?
    )?;
    let sizes = |design: &str, of: fn(&Row) -> f64| -> Vec<(f64, f64)> {
        let rows = rows.iter().filter(|row| row.topology == ANY && row.design == design);
        rows.map(|row| (row.group_size as f64, of(row))).collect()
    };
    let bytes = |row: &Row| row.commit_bytes as f64;
    let filled = |row: &Row| row.filled_commit_bytes.unwrap_or(0) as f64;
    let stored = |row: &Row| row.stored_bytes.unwrap_or(0) as f64;
    write!(
        text,
        "<h2>Bytes of an update by the size of the group</h2>{}",
        lines(&[
            ("MLS commit, once every member has committed".into(), sizes("mls", filled)),
            ("DeMLS commit, the same".into(), sizes("demls", filled)),
            ("MLS commit, if only one member ever commits".into(), sizes("mls", bytes)),
            ("DiMLS UPDATE".into(), sizes("dimls", bytes)),
            (
                "DiMLS UPDATE with all acknowledgements".into(),
                sizes("dimls", |row| row.update_in_all_bytes.unwrap_or(0) as f64)
            ),
            ("stored by an MLS member, packed".into(), sizes("mls", stored)),
            ("stored by a DeMLS member, packed".into(), sizes("demls", stored)),
            ("stored by a DiMLS member that follows three others, as JSON".into(), sizes("dimls", stored)),
        ])?
    )?;
    text.push_str("<h2>What was not measured</h2><ul>");
    for (design, why) in &configuration.missing {
        write!(text, "<li>{}: {}</li>", escape(design), escape(why))?;
    }
    text.push_str("</ul><h2>Topologies</h2><ul>");
    for topology in &configuration.topologies {
        write!(
            text,
            "<li>{}: {} sites, home {}. {}</li>",
            escape(&topology.name),
            topology.sites.len(),
            escape(&topology.home),
            escape(&topology.source)
        )?;
    }
    text.push_str(
        "</ul><p>In the table an empty cell was not measured with this size of groups, or service did not come back while the fault lasted. \
         Contention: members at once / wasted commits for each accepted one / ms until all were accepted.</p>",
    );
    page::page(report, "What an order of commits costs as sites move apart", &text)
}

/// Lines of MLS and DiMLS on each topology.
fn deliveries(rows: &[Row]) -> Vec<(String, Vec<(f64, f64)>)> {
    let mut lines: Vec<(String, Vec<(f64, f64)>)> = Vec::new();
    for Pair { mls, dimls, .. } in pairs(rows) {
        for row in [mls, dimls] {
            let name = format!("{} · {}", row.topology, row.design);
            let point = (row.group_size as f64, row.delivery_p50_ms);
            match lines.iter_mut().find(|(known, _)| *known == name) {
                Some((_, points)) => points.push(point),
                None => lines.push((name, vec![point])),
            }
        }
    }
    lines
}

fn label(row: &Row) -> String {
    format!("{} · {} · {}", row.topology, row.design, row.group_size)
}

fn colour(design: &str) -> usize {
    let design = design.split(' ').next().unwrap_or_default();
    ["consensus", "lead", "turns", "demls", UPDATES].iter().position(|name| *name == design).unwrap_or(5)
}

fn outages(rows: &[Row]) -> Vec<Mark> {
    let mark = |row: &Row| {
        let (value, line) = match row.branch_ms {
            Some(branch) => (branch, row.healed_ms),
            None if row.design == UPDATES => (row.cut_others_ms.unwrap_or(0.0), row.healed_ms),
            None => (row.leader_death_ms.unwrap_or(0.0), row.cut_others_ms),
        };
        Mark { label: label(row), colour: colour(&row.design), value, whisker: None, line }
    };
    rows.iter().filter(|row| row.fault_lasted_s.is_some()).map(mark).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_below_its_floor_is_reported() {
        let row = |accepted, delivered| Row {
            commits: 1,
            ordering_p50_to_floor: accepted,
            delivery_p50_to_floor: delivered,
            ..Row::default()
        };
        let rows =
            [row(1.0, None), row(0.5, None), row(1.2, Some(0.82)), row(1.2, Some(1.1)), Row::default()];
        let lines = Vec::from_iter(below_floor(&rows));
        assert!(matches!(&lines[..], [a, b] if a.contains("0.50") && b.contains("0.82")), "{lines:?}");
    }

    #[test]
    fn what_is_added_is_what_neither_mls_nor_the_network_explains() {
        let row = |topology: &str, design: &str, group_size| Row {
            topology: topology.into(),
            design: design.into(),
            group_size,
            ..Row::default()
        };
        let alone = |design, size, us| Row {
            make_update_us: Some(us),
            receive_update_us: Some(1000),
            ..row(ANY, design, size)
        };
        let rows = [alone("demls", 4, 9000), alone("mls", 16, 9000), alone("demls", 16, 2000)];
        let measured = Row {
            commit_bytes: 1700,
            reader_bytes: Some(1900),
            delivery_p50_ms: 110.0,
            delivery_floor_ms: Some(100.0),
            ..row("far", "demls clients", 16)
        };
        let added = Added::of(&measured, &rows).unwrap();
        assert_eq!((added.kind, added.bytes, added.ms), ("demls", 200, 7.0));
        assert!(Added::of(&rows[2], &rows).is_none());
    }
}
