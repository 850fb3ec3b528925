//! `bench costs`: what single operations cost a gateway and a client, each beside a baseline from the same run.

mod gateway;
mod invite;
mod send;

use std::{collections::BTreeSet, fmt, path::PathBuf};

use anyhow::Context;
use clap::{Args, ValueEnum};
use comfy_table::{CellAlignment, Table, presets::ASCII_MARKDOWN};
use group_log::limits::MAX_COMMIT_LEAVES;
use serde::Serialize;
use tempfile::TempDir;
use testbed::ClusterOptions;

pub(crate) use self::send::{SenderOptions, run_sender};
use crate::{
    args::{self, Common},
    machine::Machine,
    mls::{Kind, Path},
    page::{self, Line, figure, lines},
    process::version,
    progress::Progress,
    report::{self, Report, Spread},
};

pub(crate) const HELP: &str = "\
  bench costs --quick                           small groups, under a minute
  bench costs                                   all rows, about five minutes
  bench costs --rows commit --kinds mls --members 16,128,1000
  bench costs --rows invite --invited 2000
  CONCORDAT_BIN_DIR=DIR bench costs             the programs in DIR, such as those of another version

Every row runs three nodes and a gateway with TLS, tokens, validation and access control. `send` measures the client library that is \
linked into bench, whatever CONCORDAT_BIN_DIR says, and needs strace to count syncs.

`commit`, `uncached` and `memory` use groups in which every member has committed. They are generated directly: signatures, hashes and \
lengths are real, and what only members can decrypt is random.";

/// `bench costs`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// Which rows, separated by commas. By default all.
    #[arg(long, value_enum, value_delimiter = ',')]
    rows: Vec<Row>,
    /// Kinds of groups for `commit`, separated by commas. By default all.
    #[arg(long, value_enum, value_delimiter = ',')]
    kinds: Vec<Kind>,
    /// Group sizes for `commit`, separated by commas. The smallest is the baseline, and `demls` groups have at most 4096 members. By
    /// default 16,1000,10000; quick: 16,128.
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u32).range(16..=10_000))]
    members: Vec<u32>,
    /// Groups of each size that commit at the same time in `commit`.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=256))]
    in_flight: u32,
    /// Rounds of `commit`, `uncached` and `send`. By default 3; quick: 1.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: Option<u32>,
    /// Members of the group that `invite` makes, its creator included. By default 10000; quick: 300.
    #[arg(long, value_name = "MEMBERS", value_parser = clap::value_parser!(u32).range(2..=10_000))]
    invited: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Row {
    /// The gateway's CPU time for a lean commit, by the kind and size of the group.
    Commit,
    /// The latency of a commit in a group of 16 that the gateway has not cached, and in one that it has.
    Uncached,
    /// The gateway's memory for a cached group of 1000, and the size of its serialized tree.
    Memory,
    /// The time and the disk syncs of a client's `send`, and the time of a `Submit` call alone.
    Send,
    /// The time that the `mls-client` command takes to make a large group, with the default quotas.
    Invite,
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().as_ref().map_or("?", |value| value.get_name()))
    }
}

/// The options with their defaults filled in.
#[derive(Debug, Serialize)]
struct Plan {
    rows: Vec<Row>,
    kinds: Vec<Kind>,
    /// Ascending.
    members: Vec<usize>,
    in_flight: usize,
    rounds: usize,
    invited: usize,
    quick: bool,
    #[serde(skip)]
    data: PathBuf,
}

impl Options {
    fn plan(&self) -> anyhow::Result<Plan> {
        fn chosen<T: ValueEnum + PartialEq>(given: &[T]) -> Vec<T> {
            T::value_variants().iter().filter(|it| given.is_empty() || given.contains(it)).cloned().collect()
        }
        let quick = self.common.quick;
        let default: &[u32] = if quick { &[16, 128] } else { &[16, 1000, 10_000] };
        let members = if self.members.is_empty() { default } else { &self.members };
        let mut members: Vec<_> = members.iter().map(|members| *members as usize).collect();
        members.sort_unstable();
        members.dedup();
        Ok(Plan {
            rows: chosen(&self.rows),
            kinds: chosen(&self.kinds),
            members,
            in_flight: self.in_flight as usize,
            rounds: self.rounds.unwrap_or(if quick { 1 } else { 3 }) as usize,
            invited: self.invited.unwrap_or(if quick { 300 } else { 10_000 }) as usize,
            quick,
            data: args::data(self.common.data_dir.as_deref())?,
        })
    }
}

impl Plan {
    fn steps(&self) -> usize {
        let steps = |row: &Row| match row {
            Row::Commit => self.kinds.iter().map(|kind| self.rounds * self.sizes(*kind).len()).sum(),
            Row::Send => send::KINDS.len(),
            Row::Uncached | Row::Memory | Row::Invite => 1,
        };
        self.rows.iter().map(steps).sum()
    }

    /// The group sizes of `commit`. Its groups are created with all their members, which limits the size of a DeMLS group.
    fn sizes(&self, kind: Kind) -> BTreeSet<usize> {
        let most = if kind == Kind::Demls { MAX_COMMIT_LEAVES } else { usize::MAX };
        self.members.iter().map(|members| most.min(*members)).collect()
    }

    /// A folder for data, which is removed when it is dropped.
    fn scratch(&self) -> anyhow::Result<TempDir> {
        Ok(tempfile::Builder::new().prefix("costs-").tempdir_in(&self.data)?)
    }
}

/// Three nodes and a gateway that can serve groups of this kind.
fn cluster(dir: &TempDir, kind: Kind) -> ClusterOptions {
    let mut options =
        ClusterOptions { gateways: 1, dir: Some(dir.path().to_owned()), ..Path::Real.cluster() };
    if kind == Kind::Demls {
        options.gateway_args.extend(["--data-dir".into(), dir.path().join("gateway").display().to_string()]);
    }
    if matches!(kind, Kind::MlsRetention | Kind::MlsRolesRetention) {
        options.node_args.extend(crate::limits::RETENTION_ARGS.map(String::from));
    }
    options
}

/// What a figure is about.
#[derive(Debug, Clone, Copy)]
struct Subject {
    row: Row,
    kind: Kind,
    members: usize,
}

impl Subject {
    /// The median of `values`, with their extremes. Not a number if there are none.
    fn figure(self, measure: &str, values: impl IntoIterator<Item = f64>) -> Figure {
        let Self { row, kind, members } = self;
        let none = Spread { median: f64::NAN, min: f64::NAN, max: f64::NAN };
        let Spread { median: value, min, max } = Spread::of(values).unwrap_or(none);
        Figure { row, kind, members, measure: measure.to_owned(), value, min, max }
    }
}

/// One line of the results.
#[derive(Debug, Clone, Serialize)]
struct Figure {
    row: Row,
    kind: Kind,
    members: usize,
    measure: String,
    /// The median of the rounds.
    value: f64,
    min: f64,
    max: f64,
}

/// Measures the rows that were asked for.
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let plan = options.plan()?;
    let (machine, started_at) = (Machine::look(&plan.data)?, report::now());
    let seed = options.common.seed.unwrap_or_else(rand::random);
    let binary = testbed::find_binary("mls-gateway")?;
    let versions = [("concordat".to_owned(), version(&binary, &["--version"])?)].into();
    if plan.rows.contains(&Row::Invite) {
        // Fails now, and not after the other rows.
        testbed::find_binary("mls-client")?;
    }
    let (progress, mut results, mut failure) = (Progress::new(plan.steps()), Vec::new(), None);
    for row in &plan.rows {
        let measured = match row {
            Row::Commit => gateway::commit(&plan, &progress).await,
            Row::Uncached => gateway::uncached(&plan, seed, &progress).await,
            Row::Memory => gateway::memory_per_group(&plan, &progress).await,
            Row::Send => send::run(&plan, &progress).await,
            Row::Invite => invite::run(&plan, &progress).await,
        };
        match measured.with_context(|| format!("the row `{row}`")) {
            Ok(figures) => results.extend(figures),
            Err(error) => {
                // The rows before it have taken minutes, and are still reported.
                failure = Some(error);
                break;
            }
        }
    }
    progress.finish();
    if !results.is_empty() {
        println!("{}\n\n{}", machine.says(), table(&results));
        let curves = by_size(&results);
        let benchmark = "costs".into();
        let report = Report { benchmark, started_at, seed, machine, versions, configuration: plan, results };
        let plot = format!("<h2>{BY_SIZE}, by members</h2>{}", lines(&curves)?);
        let out = args::results(options.common.out.as_deref())?;
        let [page, json, csv] =
            report.write(&out, &page::page(&report, "What one operation costs", &plot)?)?;
        report.write_plot(&out, "commit", &figure(BY_SIZE, "members", &curves, true)?)?;
        println!("seed {seed}; written to {}, {} and {}", page.display(), json.display(), csv.display());
    }
    failure.map_or(Ok(()), Err)
}

const BY_SIZE: &str = "Gateway CPU time for one lean commit, us";

fn by_size(figures: &[Figure]) -> Vec<Line> {
    let line = |kind: &Kind| {
        let of_kind = figures.iter().filter(|it| it.kind == *kind && it.measure == gateway::COMMIT_CPU);
        let points: Vec<_> = of_kind.map(|it| (it.members as f64, it.value)).collect();
        (!points.is_empty()).then(|| (kind.to_string(), points))
    };
    Kind::value_variants().iter().filter_map(line).collect()
}

fn table(figures: &[Figure]) -> Table {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN).set_header(["row", "kind", "members", "measure", "value"]);
    for Figure { row, kind, members, measure, value, min, max } in figures {
        let digits = if value.abs() < 100.0 { 2 } else { 0 };
        let spread = if min < max { format!(" ({min:.digits$} to {max:.digits$})") } else { String::new() };
        let value = format!("{value:.digits$}{spread}");
        table.add_row([row.to_string(), kind.to_string(), members.to_string(), measure.clone(), value]);
    }
    for column in table.column_iter_mut().skip(2).step_by(2) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

/// Each value divided by the baseline of the same round.
fn ratios(values: &[f64], baseline: &[f64]) -> Vec<f64> {
    values.iter().zip(baseline).map(|(value, baseline)| value / baseline).collect()
}
