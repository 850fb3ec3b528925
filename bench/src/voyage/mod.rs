//! `bench voyage`: a site that was cut off, on a satellite line.

mod backlog;
mod crew;
mod idle;
mod leaf_node;
mod volume;

use std::{collections::BTreeMap, fmt::Write, path::PathBuf, time::Duration};

use anyhow::Context;
use clap::{Args, ValueEnum};
use comfy_table::{CellAlignment, Table, presets::ASCII_MARKDOWN};
use futures::future::join_all;
use serde::Serialize;
use tempfile::TempDir;

use crate::{
    args::{self, Common},
    machine::Machine,
    page::{self, Line, figure, timeline},
    process::version,
    progress::Progress,
    report::{self, Report},
};

pub(crate) const HELP: &str = "\
  bench voyage --quick                          small sizes
  bench voyage --rows backlog,nats              a backlog on the satellite line, beside NATS
  bench voyage --rows volume --volume 30000     30 000 messages against 3000

The satellite line has a round trip of 600 ms and 256 kbit/s each way. The rows on it mostly wait, and run side by side, each with processes \
and a line of its own. `volume` runs after them.";

/// `bench voyage`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// Which rows, separated by commas. By default all.
    #[arg(long, value_enum, value_delimiter = ',')]
    rows: Vec<Row>,
    /// Messages of a backlog on the satellite line. By default 5000; quick: 300.
    #[arg(long, value_parser = clap::value_parser!(u64).range(100..=50_000))]
    backlog: Option<u64>,
    /// Messages of the larger run of `volume`. By default 100000; quick: 2000.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1000..=100_000))]
    volume: Option<u64>,
    /// The nats-server binary. By default the one of bench/peers/fetch.sh, or of PATH.
    #[arg(long, value_name = "FILE")]
    nats_server: Option<PathBuf>,
    /// Messages that NATS may have on the line unacknowledged. With 0 the mirror makes its own consumer, as it does by default.
    #[arg(long, value_name = "MESSAGES", default_value_t = 256)]
    nats_window: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Row {
    /// Time and bytes until a backlog is read ashore.
    Backlog,
    /// The same with two gateways aboard.
    TwoGateways,
    /// The same with a NATS leaf node and a JetStream mirror.
    Nats,
    /// A message at the site while a backlog drains, and at an idle site.
    Latency,
    /// What an idle gateway sends and receives in a day.
    Idle,
    /// Processor time and memory for a backlog and for a tenth of it, on a fast link.
    Volume,
}

#[derive(Debug, Serialize)]
struct Plan {
    rows: Vec<Row>,
    /// Messages of a backlog on the satellite line.
    backlog: u64,
    volume: u64,
    idle_groups: usize,
    idle_people: usize,
    /// How long an idle line is watched. A multiple of the periods of a site's regular traffic, unless the run is quick.
    idle_window: Duration,
    seed: u64,
    data: PathBuf,
    nats_server: Option<PathBuf>,
    nats_window: u16,
}

impl Plan {
    fn scratch(&self) -> anyhow::Result<TempDir> {
        TempDir::with_prefix_in("voyage-", &self.data).context("creating a folder for the servers")
    }
}

/// One figure of the report.
#[derive(Debug, Serialize)]
struct Figure {
    row: Row,
    what: String,
    value: f64,
}

/// What one row has measured.
#[derive(Debug, Default)]
struct Measured {
    figures: Vec<(String, f64)>,
    /// Messages ashore by the seconds since the line came up, or for `volume` memory by messages.
    curves: Vec<Line>,
}

impl Measured {
    fn add(&mut self, what: impl Into<String>, value: f64) {
        self.figures.push((what.into(), value));
    }
}

/// Runs the rows that were asked for. One that fails does not discard the others' results.
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let plan = options.plan()?;
    let (machine, started_at) = (Machine::look(&plan.data)?, report::now());
    let gateway = testbed::find_binary("mls-gateway")?;
    let mut versions = BTreeMap::from([("concordat".to_owned(), version(&gateway, &["--version"])?)]);
    if let Some(nats) = &plan.nats_server {
        versions.insert("nats".into(), version(nats, &["--version"])?);
    }
    let progress = Progress::new(plan.rows.len());
    let (alone, together): (Vec<Row>, Vec<Row>) = plan.rows.iter().partition(|row| **row == Row::Volume);
    let mut outcomes = Vec::new();
    for rows in [together, alone] {
        outcomes.extend(join_all(rows.into_iter().map(|row| measure(row, &plan, &progress))).await);
    }
    progress.finish();

    let (mut results, mut arrivals, mut memory, mut failures) =
        (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for (row, outcome) in outcomes {
        match outcome {
            Ok(Measured { figures, curves }) => {
                results.extend(figures.into_iter().map(|(what, value)| Figure { row, what, value }));
                if row == Row::Volume { &mut memory } else { &mut arrivals }.extend(curves);
            }
            Err(error) => failures.push(format!("the row {row:?}: {error:#}")),
        }
    }
    println!("{}\n\n{}", machine.says(), table(&results));
    let plots = [
        (
            "backlog",
            timeline("Messages of the backlog that are ashore", "seconds since the line came up", &arrivals)?,
        ),
        (
            "memory",
            figure("Memory of the gateway aboard, MB", "messages accepted while cut off", &memory, true)?,
        ),
    ];
    let seed = plan.seed;
    let report = Report {
        benchmark: "voyage".into(),
        started_at,
        seed,
        machine,
        versions,
        configuration: plan,
        results,
    };
    let (out, mut sections) = (args::results(options.common.out.as_deref())?, String::new());
    for (name, _) in plots.iter().filter(|(_, svg)| svg.starts_with("<svg")) {
        // As an image: the styles of a figure would apply to the whole page.
        write!(sections, "<p><img src=\"voyage-{started_at}-{name}.svg\" alt=\"{name}\"></p>")?;
    }
    let [page, json, csv] = report.write(&out, &page::page(&report, "A voyage", &sections)?)?;
    plots.iter().try_for_each(|(name, svg)| report.write_plot(&out, name, svg))?;
    println!("seed {seed}; written to {}, {} and {}", page.display(), json.display(), csv.display());
    anyhow::ensure!(failures.is_empty(), failures.join("\n"));
    Ok(())
}

async fn measure(row: Row, plan: &Plan, progress: &Progress) -> (Row, anyhow::Result<Measured>) {
    let measured = match row {
        Row::Backlog => backlog::crossing(plan, 1, progress).await,
        Row::TwoGateways => backlog::crossing(plan, 2, progress).await,
        Row::Nats => leaf_node::crossing(plan, progress).await,
        Row::Latency => backlog::latency(plan, progress).await,
        Row::Idle => idle::traffic(plan).await,
        Row::Volume => volume::growth(plan, progress).await,
    };
    progress.done(&match &measured {
        Ok(_) => format!("{row:?}"),
        Err(error) => format!("{row:?} failed: {error:#}"),
    });
    (row, measured)
}

impl Options {
    fn plan(&self) -> anyhow::Result<Plan> {
        let quick = self.common.quick;
        let rows = if self.rows.is_empty() { Row::value_variants().to_vec() } else { self.rows.clone() };
        let nats = rows.contains(&Row::Nats).then(|| args::peer("nats-server", self.nats_server.as_deref()));
        Ok(Plan {
            rows,
            backlog: self.backlog.unwrap_or(if quick { 300 } else { 5000 }),
            volume: self.volume.unwrap_or(if quick { 2000 } else { 100_000 }),
            idle_groups: if quick { 10 } else { 100 },
            idle_people: if quick { 10 } else { 200 },
            idle_window: Duration::from_secs(if quick { 60 } else { 300 }),
            seed: self.common.seed.unwrap_or_else(rand::random),
            data: args::data(self.common.data_dir.as_deref())?,
            nats_server: nats.transpose()?,
            nats_window: self.nats_window,
        })
    }
}

fn table(figures: &[Figure]) -> Table {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN).set_header(["row", "what", "figure"]);
    for Figure { row, what, value } in figures {
        table.add_row([format!("{row:?}"), what.clone(), format!("{value:.2}")]);
    }
    if let Some(column) = table.column_mut(2) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}
