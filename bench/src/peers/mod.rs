//! `bench peers`: what one would use instead, doing the same work with the same clients on the same machine.
//!
//! A round starts each system with empty disks, in an order drawn from the seed, loads it at every level, and ends it before the next
//! begins. Ratios are taken within a round, so that what the machine does meanwhile weighs on both sides, and their spread over the
//! rounds is shown.

mod results;
mod supply;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use anyhow::ensure;
use bytes::Bytes;
use clap::Args;
use rand::{Rng, SeedableRng, seq::SliceRandom};
use rand_chacha::ChaCha8Rng;
use serde::Serialize;

use self::{
    results::{UNLIKE, VALIDATION, alone, by_size, levels, page, ratios, throughput, validation},
    supply::Supply,
};
use crate::{
    args::{self, Common},
    limits::{LISTENERS, MEMBERS},
    machine::Machine,
    measure::{Measured, Window, closed_loop},
    mls::{Chain, Signatures},
    page::figure,
    process::version,
    progress::Progress,
    report::{self, Report},
    systems::{Concordat, Running, Setup, System, Work},
};

/// Runs the comparison.
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let plan = options.plan()?;
    let machine = Machine::look(&plan.data)?;
    let started_at = report::now();
    let versions = plan.versions()?;
    let results = rounds(&plan).await?;
    println!("{}\n", machine.says());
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
    report.write_plot(
        &out,
        "throughput",
        &figure(title, levels, &throughput(&report.results, false), true)?,
    )?;
    let title = format!("Durable appends a second, each delivered to {LISTENERS} listeners");
    report.write_plot(
        &out,
        "listeners",
        &figure(&title, levels, &throughput(&report.results, true), true)?,
    )?;
    report.write_plot(&out, "gateway", &figure(VALIDATION, "members", &by_size(&report.results), true)?)?;
    println!("seed {}; written to {}, {} and {}", plan.seed, page.display(), json.display(), csv.display());
    Ok(())
}

pub(crate) const HELP: &str = "\
The work: each client appends to a group (a key, a subject) of its own, three replicas on this machine, acknowledged after fsync on a \
majority. `concordat-commits` and `concordat-messages` are what clients send to a deployment: real MLS, TLS, tokens, validation and \
access control. They are prepared before the first round. etcd, JetStream and the bare rows `concordat` and `concordat-gateway` take \
opaque bytes in plaintext and check nothing. `jetstream-default` acknowledges before it syncs. `floor` is no service: what passing an \
append on, syncing and answering takes without agreeing on anything. In the rows `*-listeners` each group has 4 listeners \
(members that call Listen, etcd watches, JetStream consumers), and an append ends when the last of them has it. The rows `*-messenger` add roles and \
retention to that.

  bench/peers/fetch.sh                          fetch etcd and the NATS server
  bench peers --quick                           a first look
  bench peers                                   five rounds at three levels: about fifteen minutes
  bench peers --levels 256 --systems concordat-commits,etcd --rounds 9
  bench peers --systems concordat-commits --levels 1 --sizes 4,16,128
  bench peers --systems concordat-messages-listeners,jetstream-listeners,etcd-listeners
  CONCORDAT_BIN_DIR=DIR bench peers             the programs in DIR, such as those of another version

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
        let etcd =
            needed(&[System::Etcd, System::EtcdListeners]).then(|| args::peer("etcd", self.etcd.as_deref()));
        let nats = needed(&[System::Jetstream, System::JetstreamListeners, System::JetstreamDefault])
            .then(|| args::peer("nats-server", self.nats_server.as_deref()));
        let is_whole = self.systems.is_empty() && !quick;
        let sizes: &[u32] = if self.sizes.is_empty() && is_whole { &[4, 16, 128] } else { &self.sizes };
        ensure!(
            sizes.is_empty() || needed(&[System::ConcordatCommits]),
            "--sizes is measured with concordat-commits: add it to --systems"
        );
        ensure!(
            self.members as usize > LISTENERS || !systems.iter().any(|s| s.is_ours() && s.has_listeners()),
            "the rows with listeners need more than {LISTENERS} members: raise --members, or leave them out with --systems"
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
        }
    }
}

/// One system at one level in one round.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Row {
    pub(crate) system: System,
    pub(crate) durable: bool,
    /// Of each group. With listeners, an append ends when the last of them has it.
    pub(crate) listeners: usize,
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
            listeners: if system.has_listeners() { LISTENERS } else { 0 },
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
                    self.real(concordat, work, self.supply.of(system, level)?, plan.members).await?
                }
                None => self.opaque(level).await?,
            };
            progress.done(&format!(
                "round {round}: {system}, {level} in flight: {:.0}/s, p50 {:.2} ms, p99 {:.2} ms",
                row.per_second, row.p50_ms, row.p99_ms
            ));
            rows.push(row);
        }
        let (Some((concordat, _)), System::ConcordatCommits) = (real, system) else { return Ok(rows) };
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
        let slots = concordat.prepared_slots(chains, work, self.system.has_listeners()).await?;
        let measured = closed_loop(slots, self.payload, self.plan.window, &concordat.processes()).await?;
        let bytes = chains[0].messages.first().map_or(chains[0].commit_bytes(), |first| first.message.len());
        Ok(Row {
            members: Some(members),
            ..Row::new(self.system, chains.len(), self.round, bytes, &measured)
        })
    }

    async fn opaque(&self, level: usize) -> anyhow::Result<Row> {
        let mut slots = self.running.slots(level, self.system.has_listeners()).await?;
        let mut payload = self.payload.clone();
        if let (System::FloorCommits, Some((signatures, bytes))) = (self.system, &self.supply.floor) {
            slots = slots.into_iter().map(|slot| slot.checking(signatures)).collect();
            payload = payload.iter().copied().cycle().take(*bytes).collect();
        }
        let measured = closed_loop(slots, &payload, self.plan.window, &self.running.processes()).await?;
        Ok(Row::new(self.system, level, self.round, payload.len(), &measured))
    }
}
