//! `bench scale`: what more of something costs. Each curve prints its points beside the growth that is expected.

mod clients;
mod curves;
mod real;

use std::{fmt::Write, path::PathBuf, time::Duration};

use anyhow::Context;
use clap::{Args, ValueEnum};
use comfy_table::{CellAlignment, Table, presets::ASCII_MARKDOWN};
use serde::Serialize;
use tempfile::TempDir;
use testbed::ClusterOptions;

use crate::{
    args::{self, Common},
    devices::KINDS,
    machine::Machine,
    measure::Window,
    mls::{Chains, Path},
    page::{self, escape, figure, lines},
    process::version,
    progress::Progress,
    report::{self, Report},
};

/// Runs the curves that were asked for.
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let plan = options.plan()?;
    let machine = Machine::look(&plan.data)?;
    let started_at = report::now();
    let binary = testbed::find_binary("ordering-service")?;
    let versions = [("concordat".to_owned(), version(&binary, &["--version"])?)].into();
    let progress = Progress::new(plan.steps());
    let (mut points, chains) = (Vec::new(), Chains::new(plan.path, &progress));
    for curve in &plan.curves {
        let measured = match (curve, plan.path) {
            (Curve::Groups, Path::Real) => real::groups(&plan, &chains, &progress).await,
            (Curve::Groups, Path::Bare) => curves::groups(&plan, &progress).await,
            (Curve::LogLength, Path::Real) => real::log_length(&plan, &chains, &progress).await,
            (Curve::LogLength, Path::Bare) => curves::log_length(&plan, &progress).await,
            (Curve::Members, _) => curves::members(&plan, &chains, &progress).await,
            (Curve::Subscribers, _) => curves::subscribers(&plan, &progress).await,
            (Curve::Shards, _) => curves::shards(&plan, &chains, &progress).await,
            (Curve::Client, _) => clients::client(&plan, &progress).await,
            (Curve::Devices, _) => clients::devices(&plan, &chains, &progress).await,
        };
        points.extend(measured.with_context(|| format!("the curve {curve:?}"))?);
    }
    progress.finish();
    println!("{}\n", machine.says());
    println!("{}", Point::table(&points));
    let report = Report {
        benchmark: "scale".into(),
        started_at,
        seed: plan.seed,
        machine,
        versions,
        configuration: plan.configuration(),
        results: points,
    };
    let out = args::results(options.common.out.as_deref())?;
    let [page, json, csv] = report.write(&out, &page(&report)?)?;
    for (name, title, unit) in [
        ("client", "What a message costs mls-client, ms", "ms to "),
        ("download", "What a member downloads, bytes", "bytes a reader downloads "),
    ] {
        let svg = figure(title, "members", &of_clients(&report.results, unit), true)?;
        report.write_plot(&out, name, &svg)?;
    }
    println!("seed {}; written to {}, {} and {}", plan.seed, page.display(), json.display(), csv.display());
    Ok(())
}

pub(crate) const HELP: &str = "\
  bench scale --quick                           small sizes, a minute
  bench scale                                   about five minutes
  bench scale --curves client                   what a message and a commit cost mls-client, by the size of the group
  bench scale --bare --curves groups            a million groups

Curves: groups (memory, disk, restart and commit latency of one node), log-length (a commit to a long log), members (of one group), subscribers (of one \
group at one gateway), shards (throughput with 256 in flight), client (mls-client in groups of each kind), devices (idle ones at one gateway).

The load is real MLS in groups of 16, through a gateway with TLS, tokens, validation and access control, unless --bare is given.";

/// `bench scale`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Which curves, separated by commas. By default all.
    #[arg(long, value_enum, value_delimiter = ',')]
    curves: Vec<Curve>,
    /// The most groups of one node. By default 1000; with --bare a million, quick: 10000.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1000..=10_000_000))]
    max_groups: Option<u64>,
    /// For comparison: without TLS, tokens and access control. Commits are private, or opaque bytes that go straight to the nodes.
    #[arg(long)]
    bare: bool,
    /// The cipher suite of the curve `client`.
    #[arg(long, default_value = "x25519", value_parser = ["x25519", "p256", "x25519-chacha", "p384"])]
    cipher_suite: String,
}

/// What grows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Curve {
    /// Groups of one node.
    Groups,
    /// Entries of one group.
    LogLength,
    /// Members of one group.
    Members,
    /// Subscribers of one group at one gateway.
    Subscribers,
    /// Data shards of a cluster.
    Shards,
    /// Members of the group that `mls-client` sends to and reads.
    Client,
    /// Idle devices at one gateway.
    Devices,
}

/// Curves that can be measured.
pub(super) struct Plan {
    pub(super) curves: Vec<Curve>,
    pub(super) groups: Vec<u64>,
    pub(super) log_lengths: Vec<u64>,
    pub(super) members: Vec<u64>,
    pub(super) subscribers: Vec<u64>,
    pub(super) shards: Vec<u32>,
    pub(super) client_members: Vec<u64>,
    pub(super) cipher_suite: String,
    pub(super) devices: Vec<u64>,
    pub(super) path: Path,
    pub(super) window: Window,
    pub(super) seed: u64,
    pub(super) data: PathBuf,
}

/// What of a plan belongs into a report.
#[derive(Debug, Serialize)]
pub(crate) struct Configuration {
    curves: Vec<Curve>,
    groups: Vec<u64>,
    log_lengths: Vec<u64>,
    members: Vec<u64>,
    subscribers: Vec<u64>,
    shards: Vec<u32>,
    client_members: Vec<u64>,
    cipher_suite: String,
    devices: Vec<u64>,
    path: Path,
    seconds: u64,
}

impl Options {
    /// Fills in what was not given.
    pub(super) fn plan(&self) -> anyhow::Result<Plan> {
        let quick = self.common.quick;
        // Real groups and messages take long to make.
        let (groups, entries) = match (self.bare, quick) {
            (false, true) => (1_000, 1_000),
            (false, false) => (1_000, 100_000),
            (true, true) => (10_000, 10_000),
            (true, false) => (1_000_000, 1_000_000),
        };
        let max_groups = self.max_groups.unwrap_or(groups);
        let up_to = |max: u64, sizes: &[u64]| sizes.iter().copied().filter(|size| *size <= max).collect();
        let mut groups: Vec<u64> = up_to(max_groups, &[1_000, 10_000, 100_000, 1_000_000]);
        if groups.last() != Some(&max_groups) {
            groups.push(max_groups);
        }
        Ok(Plan {
            cipher_suite: self.cipher_suite.clone(),
            curves: if self.curves.is_empty() {
                Curve::value_variants().to_vec()
            } else {
                self.curves.clone()
            },
            groups,
            log_lengths: up_to(entries, &[1, 1_000, 10_000, 100_000, 1_000_000]),
            members: up_to(if quick { 128 } else { 1_000 }, &[2, 16, 128, 1_000]),
            subscribers: up_to(if quick { 100 } else { 2_000 }, &[1, 10, 100, 1_000, 2_000]),
            shards: if quick { vec![1, 4] } else { vec![1, 2, 4, 8, 16] },
            client_members: if quick { vec![4, 64] } else { vec![4, 100, 1_000] },
            // Fewer than the 1024 files that a process may open by default.
            devices: if quick { vec![150] } else { vec![300, 900] },
            path: Path::of(self.bare),
            window: Window {
                warm_up: Duration::from_millis(500),
                measured: Duration::from_secs(if quick { 1 } else { 2 }),
            },
            seed: self.common.seed.unwrap_or_else(rand::random),
            data: args::data(self.common.data_dir.as_deref())?,
        })
    }
}

impl Plan {
    /// Steps of the progress bar.
    pub(super) fn steps(&self) -> usize {
        let steps = |curve: &Curve| match curve {
            Curve::Groups => self.groups.len(),
            Curve::LogLength => self.log_lengths.len(),
            Curve::Members => self.members.len(),
            Curve::Subscribers => self.subscribers.len(),
            Curve::Shards => self.shards.len(),
            Curve::Client => 2 * self.client_members.len(),
            Curve::Devices => self.devices.len(),
        };
        self.curves.iter().map(steps).sum()
    }

    pub(super) fn configuration(&self) -> Configuration {
        Configuration {
            curves: self.curves.clone(),
            groups: self.groups.clone(),
            log_lengths: self.log_lengths.clone(),
            members: self.members.clone(),
            subscribers: self.subscribers.clone(),
            shards: self.shards.clone(),
            client_members: self.client_members.clone(),
            cipher_suite: self.cipher_suite.clone(),
            devices: self.devices.clone(),
            path: self.path,
            seconds: self.window.measured.as_secs(),
        }
    }

    /// Three nodes and a gateway with their data in `dir`.
    pub(super) fn cluster(&self, dir: &TempDir) -> ClusterOptions {
        ClusterOptions { gateways: 1, dir: Some(dir.path().to_owned()), ..self.path.cluster() }
    }

    /// A folder for the servers' data, which goes when this is dropped.
    pub(super) fn scratch(&self) -> anyhow::Result<TempDir> {
        Ok(tempfile::Builder::new().prefix("scale-").tempdir_in(&self.data)?)
    }
}

/// What was measured at one size.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Point {
    /// What grows: groups, entries, subscribers, shards.
    pub(crate) of: &'static str,
    /// How many of them.
    pub(crate) size: u64,
    /// What was measured, with its unit.
    pub(crate) measure: &'static str,
    pub(crate) value: f64,
    /// How it should grow with the size.
    pub(crate) expected: &'static str,
}

impl Point {
    /// All points, curve by curve.
    pub(super) fn table(points: &[Self]) -> Table {
        let mut table = Table::new();
        table.load_style(ASCII_MARKDOWN).set_header(["of", "size", "measure", "value", "expected growth"]);
        let mut curves: Vec<(&str, &str)> = Vec::new();
        for point in points {
            if !curves.contains(&(point.of, point.measure)) {
                curves.push((point.of, point.measure));
            }
        }
        for (of, measure) in curves {
            for point in points.iter().filter(|p| p.of == of && p.measure == measure) {
                let digits = if point.value.abs() < 100.0 { 2 } else { 0 };
                table.add_row([
                    point.of.to_owned(),
                    point.size.to_string(),
                    point.measure.to_owned(),
                    format!("{:.digits$}", point.value),
                    point.expected.to_owned(),
                ]);
            }
        }
        for column in [1, 3] {
            if let Some(column) = table.column_mut(column) {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        table
    }
}

/// The whole page: for each thing that grows a plot of everything that was measured.
pub(super) fn page(report: &Report<Configuration, Point>) -> anyhow::Result<String> {
    let mut text = String::from(
        "<p>Sizes are on logarithmic axes. What stands in brackets is the growth that is expected.</p>",
    );
    for (of, measures) in curves(&report.results) {
        write!(text, "<h2>More {}</h2><div class=\"plots\">", escape(of))?;
        for (measure, expected, points) in measures {
            let title = format!("{measure} ({expected})");
            write!(text, "<div><h3>{}</h3>{}</div>", escape(&title), lines(&[(title.clone(), points)])?)?;
        }
        text.push_str("</div>");
    }
    page::page(report, "What more of something costs", &text)
}

/// The curves of `mls-client` whose measure begins with `unit`, for each kind of group.
fn of_clients(points: &[Point], unit: &str) -> Vec<page::Line> {
    let mut lines = Vec::new();
    for (of, measures) in curves(points) {
        let Some((_, kind)) = KINDS.iter().find(|(_, kind)| of.split(' ').any(|word| word == *kind)) else {
            continue;
        };
        for (measure, _, points) in measures {
            lines.extend(measure.strip_prefix(unit).map(|what| (format!("{kind}: {what}"), points)));
        }
    }
    lines
}

/// What was measured, its expected growth, and its points.
type Line<'a> = (&'a str, &'a str, Vec<(f64, f64)>);

/// The curves of each thing that grows, in the order in which they were measured.
fn curves(points: &[Point]) -> Vec<(&str, Vec<Line<'_>>)> {
    let mut all: Vec<(&str, Vec<Line<'_>>)> = Vec::new();
    for point in points {
        let at = (point.size as f64, point.value);
        let place = all.iter().position(|(of, _)| *of == point.of).unwrap_or_else(|| {
            all.push((point.of, Vec::new()));
            all.len() - 1
        });
        let curves = &mut all[place].1;
        match curves.iter_mut().find(|(measure, _, _)| *measure == point.measure) {
            Some((_, _, curve)) => curve.push(at),
            None => curves.push((point.measure, point.expected, vec![at])),
        }
    }
    all
}
