//! The tables, the plots and the page of `bench peers`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
};

use comfy_table::{CellAlignment, Table, presets::ASCII_MARKDOWN};

use super::{Configuration, Row};
use crate::{
    limits::{LISTENERS, SIZES_IN_FLIGHT},
    machine::Machine,
    page::{self, Line, Mark, bars, lines},
    report::{Report, Spread},
    systems::System,
};

pub(super) const UNLIKE: &str = "etcd, JetStream and the bare rows of Concordat run without TLS or tokens, and check nothing of what they store.";
pub(super) const VALIDATION: &str = "Processor time for one commit, us";

/// Every system at every level: medians over the rounds, with their extremes.
pub(super) fn levels(rows: &[Row]) -> Table {
    let mut table = new_table(&[
        "in flight",
        "system",
        "appends/s",
        "p50 ms",
        "p99 ms",
        "server CPU us",
        "gateway",
        "clients",
        "refused",
    ]);
    for (level, system) in cells(rows) {
        let of = |value: fn(&Row) -> f64, digits| spread(rows, system, level, value, digits);
        let refused: u64 = select(rows, system, level).map(|row| row.refused).sum();
        table.add_row([
            level.to_string(),
            label(system),
            of(|row| row.per_second, 0),
            of(|row| row.p50_ms, 2),
            of(|row| row.p99_ms, 2),
            of(|row| row.server_cpu_us, 0),
            show(Spread::of(select(rows, system, level).filter_map(|row| row.gateway_cpu_us)), 0),
            of(|row| row.client_cpu_us, 0),
            refused.to_string(),
        ]);
    }
    table
}

/// What we build against everything else, within each round.
pub(super) fn ratios(rows: &[Row]) -> Table {
    let mut table = new_table(&["in flight", "of", "to", "throughput", "p50", "p99"]);
    let all = cells(rows);
    for (level, ours) in all.iter().filter(|(_, system)| system.is_ours()) {
        for (_, other) in all.iter().filter(|(l, other)| l == level && is_baseline(*other, *ours)) {
            let of = |value: fn(&Row) -> f64| ratio(rows, *ours, *other, *level, value);
            table.add_row([
                level.to_string(),
                label(*ours),
                other.to_string(),
                of(|row| row.per_second),
                of(|row| row.p50_ms),
                of(|row| row.p99_ms),
            ]);
        }
    }
    table
}

/// Whether the table of ratios compares `ours` with `other`.
fn is_baseline(other: System, ours: System) -> bool {
    match other {
        // Only commits have signatures that a gateway can check, and a message shows what the rest of the path costs.
        System::FloorCommits | System::ConcordatMessages => ours == System::ConcordatCommits,
        // What roles and retention cost.
        System::ConcordatCommitsListeners | System::ConcordatMessagesListeners => {
            ours.is_messenger() && ours.work() == other.work()
        }
        _ => !other.is_ours() && other.has_listeners() == ours.has_listeners(),
    }
}

/// The latency of one append alone, against the disk's own. Beside it what it takes to wake another core, which hops do.
pub(super) fn alone(rows: &[Row], machine: &Machine) -> Table {
    let mut table = new_table(&[
        "system",
        "p50 ms alone",
        "times fdatasync",
        "fdatasync ms (appending)",
        "waking another core us",
    ]);
    for (level, system) in cells(rows).into_iter().filter(|(level, _)| *level == 1) {
        let Some(p50) = Spread::of(select(rows, system, level).map(|row| row.p50_ms)) else { continue };
        let sync = machine.disk.append_p50_us / 1e3;
        table.add_row([
            system.to_string(),
            format!("{:.2}", p50.median),
            format!("{:.1}", p50.median / sync),
            format!("{sync:.3}"),
            machine.wake_p50_us.map_or_else(String::new, |us| format!("{us:.0}")),
        ]);
    }
    table
}

/// The gateway's processor time for a commit against that of its signatures, by the size of the group.
pub(super) fn validation(rows: &[Row]) -> Table {
    let mut table = new_table(&[
        "members",
        "commit bytes",
        &format!("commits/s, {SIZES_IN_FLIGHT} in flight"),
        "gateway CPU us",
        "signatures us",
        "gateway to signatures",
    ]);
    for (members, rows) in sizes(rows) {
        let of = |value: fn(&Row) -> Option<f64>, digits| {
            show(Spread::of(rows.iter().copied().filter_map(value)), digits)
        };
        table.add_row([
            members.to_string(),
            rows[0].bytes.to_string(),
            of(|row| Some(row.per_second), 0),
            of(|row| row.gateway_cpu_us, 0),
            of(|row| row.signatures_us, 0),
            of(|row| Some(row.gateway_cpu_us? / row.signatures_us?), 2),
        ]);
    }
    table
}

/// The rows of `--sizes`, by members.
fn sizes(rows: &[Row]) -> BTreeMap<usize, Vec<&Row>> {
    let mut sizes = BTreeMap::<_, Vec<_>>::new();
    for row in rows.iter().filter(|row| row.signatures_us.is_some()) {
        sizes.entry(row.members.unwrap_or_default()).or_default().push(row);
    }
    sizes
}

pub(super) fn by_size(rows: &[Row]) -> Vec<Line> {
    let line = |name: &str, value: fn(&Row) -> Option<f64>| {
        let point = |(members, rows): (usize, Vec<&Row>)| {
            Some((members as f64, Spread::of(rows.into_iter().filter_map(value))?.median))
        };
        (name.to_owned(), sizes(rows).into_iter().filter_map(point).collect())
    };
    vec![
        line("the gateway", |row| row.gateway_cpu_us),
        line("its three signatures alone", |row| row.signatures_us),
    ]
}

/// The real path and the durable systems that one would use instead, with or without listeners.
pub(super) fn throughput(rows: &[Row], has_listeners: bool) -> Vec<Line> {
    let line = |(system, name): (System, &str)| {
        let point = |(level, _)| {
            Some((level as f64, Spread::of(select(rows, system, level).map(|row| row.per_second))?.median))
        };
        let points: Vec<_> =
            cells(rows).into_iter().filter(|(_, of)| *of == system).filter_map(point).collect();
        (!points.is_empty()).then(|| (name.to_owned(), points))
    };
    let shown = [
        (
            [System::ConcordatMessages, System::ConcordatMessagesListeners],
            "Concordat: messages (TLS, tokens, access)",
        ),
        ([System::Jetstream, System::JetstreamListeners], "NATS JetStream (checks nothing)"),
        (
            [System::ConcordatCommits, System::ConcordatCommitsListeners],
            "Concordat: commits (the same, validated)",
        ),
        ([System::Etcd, System::EtcdListeners], "etcd (checks nothing)"),
    ];
    shown
        .into_iter()
        .filter_map(|(systems, name)| line((systems[usize::from(has_listeners)], name)))
        .collect()
}

fn label(system: System) -> String {
    let remark = if system.is_bare() {
        " (bare)"
    } else if system.is_durable() {
        ""
    } else {
        " (not durable)"
    };
    format!("{system}{remark}")
}

fn new_table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN).set_header(header);
    for column in table.column_iter_mut().skip(2) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

fn cells(rows: &[Row]) -> BTreeSet<(usize, System)> {
    rows.iter().filter(|row| row.signatures_us.is_none()).map(|row| (row.in_flight, row.system)).collect()
}

fn select(rows: &[Row], system: System, level: usize) -> impl Iterator<Item = &Row> {
    rows.iter()
        .filter(move |row| row.system == system && row.in_flight == level && row.signatures_us.is_none())
}

fn spread(rows: &[Row], system: System, level: usize, value: fn(&Row) -> f64, digits: usize) -> String {
    show(Spread::of(select(rows, system, level).map(value)), digits)
}

fn ratio(rows: &[Row], ours: System, other: System, level: usize, value: fn(&Row) -> f64) -> String {
    let pairs = select(rows, ours, level).filter_map(|our| {
        let their = select(rows, other, level).find(|row| row.round == our.round)?;
        Some(value(our) / value(their))
    });
    show(Spread::of(pairs), 2)
}

fn show(spread: Option<Spread>, digits: usize) -> String {
    spread.map_or_else(String::new, |Spread { median, min, max }| {
        format!("{median:.digits$} ({min:.digits$} to {max:.digits$})")
    })
}

/// The whole page.
pub(super) fn page(report: &Report<Configuration, Row>) -> anyhow::Result<String> {
    let rows = &report.results;
    let mut text = format!(
        "<p>Each client appends to a group of its own, in a closed loop. With listeners, an append ends when the last of \
         {LISTENERS} has it. {UNLIKE} Bars are medians over the rounds, whiskers the largest round.</p><h2>{VALIDATION}, by members</h2>{}",
        lines(&by_size(rows))?
    );
    for (title, of) in [
        ("Appends a second", (|row| row.per_second) as fn(&Row) -> f64),
        ("Latency at the median, ms", |row| row.p50_ms),
        ("Latency at p99, ms", |row| row.p99_ms),
        ("Processor time of all servers for each append, us", |row| row.server_cpu_us),
    ] {
        write!(text, "<h2>{title}</h2>")?;
        // A plot for each level: between levels lie orders of magnitude, and only systems at one level compare.
        for level in cells(rows).into_iter().map(|(level, _)| level).collect::<BTreeSet<_>>() {
            write!(text, "<h3>{level} in flight</h3>{}", bars(&medians(rows, level, of))?)?;
        }
    }
    page::page(report, "The same appends on Concordat, etcd and NATS JetStream", &text)
}

fn medians(rows: &[Row], level: usize, of: fn(&Row) -> f64) -> Vec<Mark> {
    let systems: BTreeSet<System> = rows.iter().map(|row| row.system).collect();
    let mark = |(colour, system): (usize, System)| {
        let (spread, label) = (Spread::of(select(rows, system, level).map(of))?, label(system));
        Some(Mark { label, colour, value: spread.median, whisker: Some(spread.max), line: None })
    };
    systems.into_iter().enumerate().filter_map(mark).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(system: System, round: u32, per_second: f64) -> Row {
        Row {
            system,
            durable: system.is_durable(),
            listeners: 0,
            in_flight: 64,
            round,
            accepted: 1,
            per_second,
            p50_ms: 1.0,
            p90_ms: 1.0,
            p99_ms: 1.0,
            p999_ms: 1.0,
            max_ms: 1.0,
            refused: 0,
            server_cpu_us: 1.0,
            client_cpu_us: 1.0,
            seconds: 1.0,
            gateway_cpu_us: None,
            members: None,
            bytes: 1,
            signatures_us: None,
        }
    }

    #[test]
    fn rows_with_listeners_are_compared_only_with_one_another() {
        let systems = [
            System::ConcordatMessages,
            System::ConcordatMessagesListeners,
            System::Etcd,
            System::EtcdListeners,
        ];
        let table = ratios(&systems.map(|system| row(system, 1, 1.0)));
        let pair =
            |row: &comfy_table::Row| row.cell_iter().skip(1).take(2).map(|cell| cell.content()).collect();
        assert_eq!(
            table.row_iter().map(pair).collect::<Vec<Vec<_>>>(),
            [["concordat-messages", "etcd"], ["concordat-messages-listeners", "etcd-listeners"]]
        );
    }

    #[test]
    fn ratios_are_taken_within_a_round() {
        let rows = [
            row(System::Concordat, 1, 20.0),
            row(System::Etcd, 1, 10.0),
            Row { signatures_us: Some(1.0), ..row(System::Concordat, 1, 9000.0) },
            row(System::Etcd, 2, 100.0),
            row(System::Concordat, 2, 400.0),
        ];
        let shown = ratio(&rows, System::Concordat, System::Etcd, 64, |row| row.per_second);
        assert_eq!(shown, "3.00 (2.00 to 4.00)");
    }
}
