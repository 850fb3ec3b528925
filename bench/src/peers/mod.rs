//! `bench peers`: what one would use instead, doing the same work with the same clients on the same machine.
//!
//! A round starts each system with empty disks, in an order drawn from the seed, loads it at every level, and ends it before the next
//! begins. Ratios are taken within a round, so that what the machine does meanwhile weighs on both sides, and their spread over the
//! rounds is shown.

mod supply;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use anyhow::ensure;
use bytes::Bytes;
use clap::Args;
use comfy_table::{CellAlignment, Table, presets::ASCII_MARKDOWN};
use rand::{RngCore, SeedableRng, seq::SliceRandom};
use rand_chacha::ChaCha8Rng;
use serde::Serialize;

use self::supply::Supply;
use crate::{
    args::{self, Common},
    limits::{MEMBERS, SIZES_IN_FLIGHT},
    machine::Machine,
    measure::{Measured, Window, closed_loop},
    mls::{Chain, Signatures},
    page::{self, Line, Mark, bars, figure, lines},
    process::version,
    progress::Progress,
    report::{self, Report, Spread},
    systems::{Concordat, Running, Setup, System, Work},
};

/// Runs the comparison.
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let plan = options.plan()?;
    let machine = Machine::look(&plan.data)?;
    let started_at = report::now();
    let versions = plan.versions()?;
    let results = rounds(&plan).await?;
    println!(
        "{}{}\n",
        machine.says(),
        if plan.without_sha { "; Concordat without those for SHA-256" } else { "" }
    );
    println!("{}", levels(&results));
    println!("{}", ratios(&results));
    println!("{}", alone(&results, &machine));
    if !plan.sizes.is_empty() {
        println!("{}", validation(&results));
    }
    if plan.systems.iter().any(|system| system.work().is_some()) {
        println!("{UNLIKE}");
    }
    let report = Report {
        benchmark: "peers".into(),
        started_at,
        seed: plan.seed,
        machine,
        versions,
        configuration: plan.configuration(),
        results,
    };
    let out = args::results(options.common.out.as_deref())?;
    let [page, json, csv] = report.write(&out, &page(&report)?)?;
    let (title, levels) = ("Durable appends a second, three replicas on one machine", "in flight");
    report.write_plot(&out, "throughput", &figure(title, levels, &throughput(&report.results), true)?)?;
    report.write_plot(&out, "gateway", &figure(VALIDATION, "members", &by_size(&report.results), true)?)?;
    println!("seed {}; written to {}, {} and {}", plan.seed, page.display(), json.display(), csv.display());
    Ok(())
}

const UNLIKE: &str = "etcd, JetStream and the bare rows of Concordat run without TLS or tokens, and check nothing of what they store.";
const VALIDATION: &str = "Processor time for one commit, us";

pub(crate) const HELP: &str = "\
The work: each client appends to a group (a key, a subject) of its own, three replicas on this machine, acknowledged after fsync on a \
majority. `concordat-commits` and `concordat-messages` are what clients send to a deployment: real MLS, TLS, tokens, validation and \
access control. They are prepared before the first round. etcd, JetStream and the bare rows `concordat` and `concordat-gateway` take \
opaque bytes in plaintext and check nothing. `jetstream-default` acknowledges before it syncs. `floor` is no service: what passing an \
append on, syncing and answering takes without agreeing on anything.

  bench/peers/fetch.sh                          fetch etcd and the NATS server
  bench peers --quick                           a first look
  bench peers                                   five rounds at three levels: about ten minutes
  bench peers --levels 256 --systems concordat-commits,etcd --rounds 9
  bench peers --systems concordat-commits --levels 1 --sizes 4,16,128
  bench peers --without-sha                     as on a processor without instructions for SHA-256

Use an idle machine. On a busy one the ratios hold better than the figures, but their spread grows.";

/// `bench peers`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Which systems, separated by commas. By default all.
    #[arg(long, value_enum, value_delimiter = ',')]
    systems: Vec<System>,
    /// Appends in flight, separated by commas. By default 1,16,256; quick: 1,256.
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=8192))]
    levels: Vec<u32>,
    /// Interleaved rounds. By default 5; quick: 2.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: Option<u32>,
    /// Seconds measured at each level, after half a second of warming up; fewer if what was prepared runs out. By default 2; quick: 1.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: Option<u64>,
    /// Members of each group on the real path.
    #[arg(long, default_value_t = MEMBERS as u32, value_parser = clap::value_parser!(u32).range(2..=2000))]
    members: u32,
    /// Members of groups for which `concordat-commits` compares the gateway's processor time with that of the signatures, separated by
    /// commas. By default 4,16,128, and none with --quick or --systems.
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u32).range(2..=2000))]
    sizes: Vec<u32>,
    /// Commits or messages that are prepared for one level at most; a client gets at least 8. By default what the seconds need.
    #[arg(long, value_name = "NUMBER")]
    prepared: Option<usize>,
    /// Bytes of an append, and of an application message before it is encrypted. Real commits are as long as their groups make them.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=65536))]
    bytes: u32,
    /// Data shards of Concordat.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=64))]
    data_shards: u32,
    /// Let Concordat's processes hash as on a processor that has no instructions for SHA-256.
    #[arg(long)]
    without_sha: bool,
    /// etcd's binary. By default the one that bench/peers/fetch.sh brought, or the one in PATH.
    #[arg(long, value_name = "FILE")]
    etcd: Option<PathBuf>,
    /// The NATS server's binary. By default the one that bench/peers/fetch.sh brought, or the one in PATH.
    #[arg(long, value_name = "FILE")]
    nats_server: Option<PathBuf>,
}

/// A comparison that can be carried out.
pub(super) struct Plan {
    pub(super) systems: Vec<System>,
    pub(super) levels: Vec<usize>,
    pub(super) rounds: u32,
    pub(super) window: Window,
    pub(super) members: usize,
    pub(super) sizes: Vec<usize>,
    pub(super) prepared: Option<usize>,
    pub(super) bytes: usize,
    pub(super) data_shards: u32,
    pub(super) without_sha: bool,
    pub(super) seed: u64,
    pub(super) data: PathBuf,
    pub(super) etcd: Option<PathBuf>,
    pub(super) nats_server: Option<PathBuf>,
}

/// What of a plan belongs into a report.
#[derive(Debug, Serialize)]
pub(crate) struct Configuration {
    systems: Vec<System>,
    levels: Vec<usize>,
    rounds: u32,
    seconds: u64,
    members: usize,
    sizes: Vec<usize>,
    bytes: usize,
    data_shards: u32,
    /// Concordat's processes hashed as on a processor that has no instructions for SHA-256.
    without_sha: bool,
}

impl Options {
    /// Fills in what was not given, and finds the binaries.
    pub(super) fn plan(&self) -> anyhow::Result<Plan> {
        let quick = self.common.quick;
        let all = || clap::ValueEnum::value_variants().to_vec();
        let systems: Vec<System> = if self.systems.is_empty() { all() } else { self.systems.clone() };
        let defaults: &[u32] = if quick { &[1, 256] } else { &[1, 16, 256] };
        let levels = if self.levels.is_empty() { defaults } else { &self.levels };
        let needed = |system: &[System]| systems.iter().any(|s| system.contains(s));
        ensure!(!levels.is_empty() && !systems.is_empty(), "nothing to measure");
        let etcd = needed(&[System::Etcd]).then(|| args::peer("etcd", self.etcd.as_deref()));
        let nats = needed(&[System::Jetstream, System::JetstreamDefault])
            .then(|| args::peer("nats-server", self.nats_server.as_deref()));
        let is_whole = self.systems.is_empty() && !quick;
        let sizes: &[u32] = if self.sizes.is_empty() && is_whole { &[4, 16, 128] } else { &self.sizes };
        ensure!(
            sizes.is_empty() || needed(&[System::ConcordatCommits]),
            "--sizes is measured with concordat-commits: add it to --systems"
        );
        // Each has its own groups, which can be created only once.
        let distinct = |all: &[u32]| BTreeSet::from_iter(all).into_iter().map(|n| *n as usize).collect();
        Ok(Plan {
            levels: distinct(levels),
            members: self.members as usize,
            sizes: distinct(sizes),
            prepared: self.prepared,
            rounds: self.rounds.unwrap_or(if quick { 2 } else { 5 }),
            window: Window {
                warm_up: Duration::from_millis(500),
                measured: Duration::from_secs(self.seconds.unwrap_or(if quick { 1 } else { 2 })),
            },
            bytes: self.bytes as usize,
            data_shards: self.data_shards,
            without_sha: self.without_sha,
            seed: self.common.seed.unwrap_or_else(rand::random),
            data: args::data(self.common.data_dir.as_deref())?,
            etcd: etcd.transpose()?,
            nats_server: nats.transpose()?,
            systems,
        })
    }
}

impl Plan {
    /// What the binaries say about themselves.
    pub(super) fn versions(&self) -> anyhow::Result<BTreeMap<String, String>> {
        let mut versions = BTreeMap::new();
        if self.systems.iter().any(|system| system.is_ours()) {
            let binary = testbed::find_binary("ordering-service")?;
            versions.insert("concordat".into(), version(&binary, &["--version"])?);
        }
        if let Some(binary) = &self.etcd {
            versions.insert("etcd".into(), version(binary, &["--version"])?);
        }
        if let Some(binary) = &self.nats_server {
            versions.insert("nats-server".into(), version(binary, &["--version"])?);
        }
        Ok(versions)
    }

    pub(super) fn configuration(&self) -> Configuration {
        Configuration {
            systems: self.systems.clone(),
            levels: self.levels.clone(),
            rounds: self.rounds,
            seconds: self.window.measured.as_secs(),
            members: self.members,
            sizes: self.sizes.clone(),
            bytes: self.bytes,
            data_shards: self.data_shards,
            without_sha: self.without_sha,
        }
    }
}

/// One system at one level in one round.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Row {
    pub(crate) system: System,
    pub(crate) durable: bool,
    pub(crate) in_flight: usize,
    pub(crate) round: u32,
    pub(crate) accepted: u64,
    pub(crate) per_second: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p90_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) p999_ms: f64,
    pub(crate) max_ms: f64,
    /// Correct appends that were refused and tried again.
    pub(crate) refused: u64,
    /// Processor time of all servers for one append.
    pub(crate) server_cpu_us: f64,
    /// Processor time of this process for one append.
    pub(crate) client_cpu_us: f64,
    /// Length of the window.
    pub(crate) seconds: f64,
    /// The gateway's part of `server_cpu_us`.
    pub(crate) gateway_cpu_us: Option<f64>,
    /// The real path: members of each group.
    pub(crate) members: Option<usize>,
    /// Length of the MLS message, or of the opaque bytes.
    pub(crate) bytes: usize,
    /// Only in the rows of `--sizes`: time to check the signatures of one commit.
    pub(crate) signatures_us: Option<f64>,
}

impl Row {
    fn new(system: System, in_flight: usize, round: u32, bytes: usize, measured: &Measured) -> Self {
        let each = |time| measured.each_us(time);
        let has_gateway = system.is_ours() && system != System::Concordat;
        Self {
            system,
            durable: system.is_durable(),
            in_flight,
            round,
            accepted: measured.accepted,
            per_second: measured.per_second(),
            p50_ms: measured.quantile_ms(0.5),
            p90_ms: measured.quantile_ms(0.9),
            p99_ms: measured.quantile_ms(0.99),
            p999_ms: measured.quantile_ms(0.999),
            max_ms: measured.quantile_ms(1.0),
            refused: measured.refused,
            server_cpu_us: each(measured.server_cpu),
            client_cpu_us: each(measured.client_cpu),
            seconds: measured.elapsed.as_secs_f64(),
            gateway_cpu_us: has_gateway.then(|| each(measured.last_server_cpu)),
            members: None,
            bytes,
            signatures_us: None,
        }
    }
}

/// Carries out all rounds.
async fn rounds(plan: &Plan) -> anyhow::Result<Vec<Row>> {
    let mut rng = ChaCha8Rng::seed_from_u64(plan.seed);
    let mut payload = vec![0; plan.bytes];
    rng.fill_bytes(&mut payload);
    let payload = Bytes::from(payload);
    let progress =
        Progress::new(1 + plan.rounds as usize * (plan.systems.len() * plan.levels.len() + plan.sizes.len()));
    let supply = Supply::prepare(plan, &progress).await?;
    progress.done("commits and messages are prepared");
    let mut rows = Vec::new();
    for round in 1..=plan.rounds {
        let mut order = plan.systems.clone();
        order.shuffle(&mut rng);
        for system in order {
            progress.now(format!("round {round}: starting {system}"));
            let dir = tempfile::Builder::new().prefix("peers-").tempdir_in(&plan.data)?;
            let setup = Setup {
                data: dir.path().to_owned(),
                etcd: plan.etcd.clone(),
                nats_server: plan.nats_server.clone(),
                data_shards: plan.data_shards,
                without_sha: plan.without_sha,
            };
            let running = Running::start(system, &setup).await?;
            let run = Run { plan, supply: &supply, payload: &payload, system, running: &running, round };
            rows.extend(run.levels(&progress).await?);
        }
    }
    progress.finish();
    Ok(rows)
}

/// One system in one round.
struct Run<'a> {
    plan: &'a Plan,
    supply: &'a Supply,
    payload: &'a Bytes,
    system: System,
    running: &'a Running,
    round: u32,
}

impl Run<'_> {
    async fn levels(&self, progress: &Progress) -> anyhow::Result<Vec<Row>> {
        let Self { plan, system, round, .. } = *self;
        let mut rows = Vec::new();
        let real = match (self.running, system.work()) {
            (Running::Concordat(concordat), Some(work)) => Some((&**concordat, work)),
            _ => None,
        };
        if let Some((concordat, _)) = real {
            concordat.client()?.introduce(plan.sizes.iter().copied().fold(plan.members, usize::max)).await?;
        }
        for level in plan.levels.iter().copied() {
            progress.now(format!("round {round}: {system}, {level} in flight"));
            let row = match real {
                Some((concordat, work)) => {
                    self.real(concordat, work, self.supply.of(work, level)?, plan.members).await?
                }
                None => self.opaque(level).await?,
            };
            progress.done(&format!(
                "round {round}: {system}, {level} in flight: {:.0}/s, p50 {:.2} ms, p99 {:.2} ms",
                row.per_second, row.p50_ms, row.p99_ms
            ));
            rows.push(row);
        }
        let Some((concordat, Work::Commits)) = real else { return Ok(rows) };
        for (members, chains) in &self.supply.sizes {
            progress.now(format!("round {round}: {system}, groups of {members}"));
            let row = self.real(concordat, Work::Commits, chains, *members).await?;
            let signatures_us = Signatures::like(&chains[0])?.time()?.as_secs_f64() * 1e6;
            progress.done(&format!(
                "round {round}: groups of {members}: the gateway {:.0} us a commit, its signatures {signatures_us:.0} us",
                row.gateway_cpu_us.unwrap_or_default()
            ));
            rows.push(Row { signatures_us: Some(signatures_us), ..row });
        }
        Ok(rows)
    }

    async fn real(
        &self,
        concordat: &Concordat,
        work: Work,
        chains: &[Arc<Chain>],
        members: usize,
    ) -> anyhow::Result<Row> {
        let slots = concordat.prepared_slots(chains, work).await?;
        let measured = closed_loop(slots, self.payload, self.plan.window, &concordat.processes()).await?;
        let bytes = chains[0].messages.first().map_or(chains[0].commit_bytes(), |first| first.message.len());
        Ok(Row {
            members: Some(members),
            ..Row::new(self.system, chains.len(), self.round, bytes, &measured)
        })
    }

    async fn opaque(&self, level: usize) -> anyhow::Result<Row> {
        let (mut slots, mut payload) = (self.running.slots(level).await?, self.payload.clone());
        if let (System::FloorCommits, Some((signatures, bytes))) = (self.system, &self.supply.floor) {
            slots = slots.into_iter().map(|slot| slot.checking(signatures)).collect();
            payload = payload.iter().copied().cycle().take(*bytes).collect();
        }
        let measured = closed_loop(slots, &payload, self.plan.window, &self.running.processes()).await?;
        Ok(Row::new(self.system, level, self.round, payload.len(), &measured))
    }
}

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
        // Only commits have signatures that a gateway can check.
        let is_floor_of_others = |other| other == System::FloorCommits && *ours != System::ConcordatCommits;
        for (_, other) in
            all.iter().filter(|(l, other)| l == level && !other.is_ours() && !is_floor_of_others(*other))
        {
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
fn validation(rows: &[Row]) -> Table {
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

fn by_size(rows: &[Row]) -> Vec<Line> {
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

/// The real path and the durable systems that one would use instead.
fn throughput(rows: &[Row]) -> Vec<Line> {
    let line = |(system, name): (System, &str)| {
        let point = |(level, _)| {
            Some((level as f64, Spread::of(select(rows, system, level).map(|row| row.per_second))?.median))
        };
        let points: Vec<_> =
            cells(rows).into_iter().filter(|(_, of)| *of == system).filter_map(point).collect();
        (!points.is_empty()).then(|| (name.to_owned(), points))
    };
    let shown = [
        (System::ConcordatMessages, "Concordat: messages (TLS, tokens, access)"),
        (System::Jetstream, "NATS JetStream (checks nothing)"),
        (System::ConcordatCommits, "Concordat: commits (the same, validated)"),
        (System::Etcd, "etcd (checks nothing)"),
    ];
    shown.into_iter().filter_map(line).collect()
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
    table.load_preset(ASCII_MARKDOWN).set_header(header);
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
        "<p>Each client appends to a group of its own, in a closed loop. {UNLIKE} Bars are medians over the rounds, whiskers the largest \
         round.</p><h2>{VALIDATION}, by members</h2>{}",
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
