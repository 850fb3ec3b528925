//! `bench topology`: what an order of commits costs as sites move apart, for each way of making one.
//!
//! Real processes at emulated sites ([`links`]), real MLS commits, an open loop: latencies count from the moment that a commit was due.

mod added;
mod crossover;
mod dimls;
mod limits;
mod load;
mod matrix;
mod ordered;
mod peers;
mod regions;
mod results;
mod sizes;
mod spec;
mod split;
mod spread;
mod world;

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use anyhow::{Context, ensure};
use clap::{
    Args, ValueEnum,
    builder::{PossibleValuesParser, TypedValueParser},
};
use serde::Serialize;

use self::{
    limits::TURN_MEMBERS_MAX,
    load::Load,
    ordered::Ordered,
    world::{Design, slowest_of},
};
use crate::{
    args::{self, Common},
    limits::MEMBERS,
    machine::Machine,
    mls::{Chains, Kind, Path},
    progress::Progress,
    report::{self, Report},
};

pub(crate) use crossover::{OVERLAP_HIGH, overlap, told as crossover};
pub(crate) use dimls::{MESSAGES, UPDATES};
pub(crate) use results::Row;
pub(crate) use sizes::ANY;
pub(crate) use spec::Topology;
pub(crate) use world::{delivery_floor_of, floor_of, turn_of};

/// What is not measured, and why.
pub(crate) const MISSING: &[(&str, &str)] = &[
    (
        "turns",
        "only in groups of at most 16 members: in a larger one a round of turns takes longer than the load lasts",
    ),
    (
        "dimls",
        "every member gets every item over a subscription of its own, but only two at each site (one in groups of more than 16) are sessions \
         that decrypt, for all of them share this machine; acknowledgements are counted in bytes and not sent under load",
    ),
];

/// Measures and reports.
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let (plan, regions) = (options.plan()?, options.regions()?);
    if options.spread {
        return spread::run(&plan, &args::results(options.common.out.as_deref())?).await;
    }
    if !plan.topologies.is_empty() {
        compare_designs(&options, plan).await?;
    }
    match regions {
        Some(plan) => regions::run(&plan, &args::results(options.common.out.as_deref())?).await,
        None => Ok(()),
    }
}

async fn compare_designs(options: &Options, plan: Plan) -> anyhow::Result<()> {
    let machine = Machine::look(&plan.data)?;
    let started_at = report::now();
    let progress = Progress::new(plan.runs());
    let (chains, sync) = (Chains::new(plan.path, &progress), machine.disk.append_p50());
    let mut rows = Vec::new();
    for members in &plan.sizes {
        progress.now(format!("what an update costs in a group of {members}"));
        let (members, path) = (*members, plan.path);
        rows.extend(tokio::task::spawn_blocking(move || sizes::run(members, path)).await??);
        progress.done(&format!("what an update costs in a group of {members}"));
    }
    for topology in &plan.topologies {
        for design in [Design::Consensus, Design::Lead] {
            let of = Ordered { plan: &plan, sync, topology, design, chains: &chains, progress: &progress };
            let measured = world::within(&plan.data, "topology-", async |dir| of.measure(dir).await).await;
            rows.extend(measured.with_context(|| of.label())?);
        }
        let taken_in = |members| sizes::taken_in(&rows, members);
        let measured = dimls::run(&plan, topology, taken_in, sync, &progress).await;
        let measured = measured.with_context(|| format!("dimls on {}", topology.name))?;
        rows.extend(measured);
    }
    progress.finish();
    println!("{}", results::latencies(&rows));
    println!("{}", results::added(&rows));
    println!("{}", results::costs(&rows));
    println!("{}", results::splits(&rows));
    println!("{}", results::sizes(&rows));
    println!("{}", results::crossover(&rows));
    crossover(&rows).iter().for_each(|line| println!("{line}"));
    results::below_floor(&rows).for_each(|line| println!("{line}"));
    for (design, why) in MISSING {
        println!("not measured: {design}: {why}");
    }
    let report = Report {
        benchmark: "topology".into(),
        started_at,
        seed: plan.seed,
        machine,
        versions: BTreeMap::from([("concordat".into(), env!("CARGO_PKG_VERSION").into())]),
        configuration: plan.configuration(),
        results: rows,
    };
    let out = args::results(options.common.out.as_deref())?;
    let [page, json, csv] = report.write(&out, &results::page(&report)?)?;
    println!("seed {}; written to {}, {} and {}", plan.seed, page.display(), json.display(), csv.display());
    Ok(())
}

pub(crate) const HELP: &str = "\
  bench topology --spread                       latency against spread for every design, etcd and JetStream: under ten minutes
  bench topology --quick                        metro and continent, in under three minutes
  bench topology --seconds 10                   all presets, shorter loads: some three quarters of an hour
  bench topology                                all presets: about an hour and a half
  bench topology --topology regions             a cell on each of three continents, beside clusters without regions: under eight minutes

The load is public lean commits through gateways with TLS, tokens, validation and access control, unless --bare is given.

Presets: one-rack, metro, region, continent, planet, planet-5, planet-7, mesh. Any TOML file of the same kind works as well; they are in \
bench/topologies. So does a CSV file with a matrix of round trips in milliseconds, whose first site is the home site:

  ,Oslo,Rome,Lima
  Oslo,0,38,210
  Rome,38,0,190
  Lima,210,190,0

`regions` is built from planet and metro, and has a report of its own; it takes the first of --members, and ignores --sizes \
and --contention. Writes an HTML page that opens without a network, CSV and JSON.";

/// `bench topology`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) common: Common,
    /// A preset, `regions`, a TOML file or a CSV file. Repeat it for several. By default all presets and `regions`; two presets with --quick.
    #[arg(long = "topology", value_name = "PRESET|FILE")]
    topologies: Vec<String>,
    /// Only draw the latency of a commit against the distance between the sites, for every design and for etcd and JetStream. By default on
    /// the presets with three sites, and with groups of 16.
    #[arg(long, conflicts_with_all = ["sizes", "contention", "fault_seconds"])]
    spread: bool,
    /// Load `consensus` and `lead` with generated groups of this kind, as `bench costs` has them.
    #[arg(long, value_parser = PossibleValuesParser::new(["mls", "mls-roles", "demls"]).try_map(|name| Kind::from_str(&name, false)), conflicts_with = "bare")]
    kind: Option<Kind>,
    /// Commits a second, all groups together.
    #[arg(long)]
    rate: Option<f64>,
    /// Seconds that each load lasts.
    #[arg(long)]
    seconds: Option<f64>,
    /// Members of a group; several sizes are measured one after another.
    #[arg(long, value_delimiter = ',')]
    members: Vec<usize>,
    /// Members of a group with which MLS and DiMLS are compared: an update by itself, and over the links. At most 256.
    #[arg(long, value_delimiter = ',')]
    sizes: Vec<usize>,
    /// Members of one group that commit at the same moment; several levels are measured one after another.
    #[arg(long, value_delimiter = ',')]
    contention: Vec<usize>,
    /// Seconds that a leader is dead and that a site is cut off.
    #[arg(long)]
    fault_seconds: Option<f64>,
    /// For comparison: private commits without a GroupInfo, and no TLS, tokens or access control.
    #[arg(long)]
    bare: bool,
}

/// What is to be measured.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) topologies: Vec<Topology>,
    pub(crate) path: Path,
    pub(crate) kind: Option<Kind>,
    pub(crate) seed: u64,
    pub(crate) data: PathBuf,
    pub(crate) rate: f64,
    pub(crate) time: Duration,
    pub(crate) members: Vec<usize>,
    pub(crate) contention: Vec<usize>,
    pub(crate) fault: Duration,
    /// Group sizes at which MLS and DiMLS are compared.
    pub(crate) sizes: Vec<usize>,
}

/// The plan as reports show it.
#[derive(Debug, Serialize)]
pub(crate) struct Configuration {
    pub(crate) topologies: Vec<Topology>,
    pub(crate) path: Path,
    pub(crate) kind: Option<Kind>,
    pub(crate) rate_per_s: f64,
    pub(crate) seconds: f64,
    pub(crate) fault_seconds: f64,
    pub(crate) members: Vec<usize>,
    pub(crate) contention: Vec<usize>,
    pub(crate) sizes: Vec<usize>,
    /// Designs that were asked for and cannot be measured, and why.
    pub(crate) missing: Vec<(String, String)>,
}

impl Options {
    pub(crate) fn plan(&self) -> anyhow::Result<Plan> {
        let quick = self.common.quick;
        let named: Vec<String> = match (self.topologies.is_empty(), quick) {
            (false, _) => self.topologies.iter().filter(|name| *name != regions::NAME).cloned().collect(),
            (true, true) => spec::QUICK.iter().map(|name| (*name).to_owned()).collect(),
            (true, false) if self.spread => spec::SPREAD.iter().map(|name| (*name).to_owned()).collect(),
            (true, false) => spec::FULL.iter().map(|name| (*name).to_owned()).collect(),
        };
        let or = |given: &[usize], quickly: &[usize], fully: &[usize]| match (given.is_empty(), quick) {
            (false, _) => given.to_vec(),
            (true, true) => quickly.to_vec(),
            (true, false) => fully.to_vec(),
        };
        let mut plan = Plan {
            topologies: named.iter().map(|name| Topology::find(name)).collect::<anyhow::Result<_>>()?,
            path: Path::of(self.bare),
            kind: self.kind,
            seed: self.common.seed.unwrap_or_else(|| rand::random::<u32>().into()),
            data: args::data(self.common.data_dir.as_deref())?,
            rate: self.rate.unwrap_or(40.0),
            time: seconds(
                "--seconds",
                self.seconds.unwrap_or(if quick || self.spread { 4.0 } else { 30.0 }),
                600.0,
            )?,
            members: or(&self.members, &[16], &[2, 16, 128, 1000]),
            contention: or(&self.contention, &[8], &[1, 2, 5, 10, 20, 50]),
            fault: seconds(
                "--fault-seconds",
                self.fault_seconds.unwrap_or(if quick { 4.0 } else { 15.0 }),
                300.0,
            )?,
            sizes: or(&self.sizes, &[4, 16, 64], &[4, 16, 64, 256]),
        };
        if self.spread {
            (plan.members, plan.sizes, plan.contention) =
                (or(&self.members, &[MEMBERS], &[MEMBERS]), Vec::new(), Vec::new());
            ensure!(
                matches!(plan.members[..], [..=TURN_MEMBERS_MAX]),
                "--members: with --spread, expected one size of at most {TURN_MEMBERS_MAX}"
            );
            ensure!(
                !plan.topologies.is_empty(),
                "--spread does not measure `regions`: name another topology"
            );
        }
        ensure!(
            (0.1..=5000.0).contains(&plan.rate),
            "--rate: expected 0.1 to 5000 a second, got {}",
            plan.rate
        );
        for members in &plan.members {
            ensure!((2..=2000).contains(members), "--members: expected 2 to 2000, got {members}");
        }
        for members in &plan.sizes {
            ensure!((2..=256).contains(members), "--sizes: expected 2 to 256, got {members}");
        }
        for members in &plan.contention {
            ensure!((1..=200).contains(members), "--contention: expected 1 to 200, got {members}");
        }
        Ok(plan)
    }

    /// The plan for the topology `regions`, if that is to be measured.
    fn regions(&self) -> anyhow::Result<Option<Plan>> {
        let (plan, quick) = (self.plan()?, self.common.quick);
        let is_named = self.topologies.iter().any(|name| name == regions::NAME);
        let or = |given: Option<f64>, planned, quickly, fully| match (given, quick) {
            (Some(_), _) => planned,
            (None, true) => Duration::from_secs(quickly),
            (None, false) => Duration::from_secs(fully),
        };
        let plan = Plan {
            topologies: vec![Topology::find("planet")?, Topology::find("metro")?],
            time: or(self.seconds, plan.time, 2, 8),
            fault: or(self.fault_seconds, plan.fault, 10, 60),
            members: vec![self.members.first().copied().unwrap_or(MEMBERS)],
            contention: Vec::new(),
            sizes: Vec::new(),
            ..plan
        };
        Ok((is_named || (self.topologies.is_empty() && !quick)).then_some(plan))
    }
}

fn seconds(flag: &str, value: f64, most: f64) -> anyhow::Result<Duration> {
    ensure!((1.0..=most).contains(&value), "{flag}: expected 1 to {most} seconds, got {value}");
    Ok(Duration::from_secs_f64(value))
}

impl Plan {
    /// Steps of the progress bar.
    pub(crate) fn runs(&self) -> usize {
        let ordered: usize =
            [Design::Consensus, Design::Lead].map(|design| Ordered::steps(self, design)).iter().sum();
        self.sizes.len() + self.topologies.len() * (ordered + self.sizes.len())
    }

    /// Members of the largest group.
    pub(crate) fn largest(&self) -> usize {
        self.members.iter().chain(&self.sizes).chain(&self.contention).copied().fold(2, usize::max)
    }

    /// The longest that the network makes a commit take on any of the topologies.
    pub(crate) fn slowest(&self) -> Duration {
        self.topologies.iter().map(slowest_of).max().unwrap_or_default()
    }

    /// The load without turns. It has the same number of groups for each design and topology, so that their chains serve all.
    fn load(&self, members: usize, sync: Duration) -> Load {
        let Self { rate, time, seed, kind, .. } = *self;
        Load { rate, time, members, slowest: self.slowest(), sync, turn: None, seed, filled: kind }
    }

    /// Sizes at which turns are measured.
    pub(crate) fn in_turn(&self) -> impl Iterator<Item = usize> + '_ {
        self.members.iter().copied().filter(|members| *members <= TURN_MEMBERS_MAX)
    }

    /// Sizes at which consensus is measured beside those of [`Plan::members`], for the comparison with DiMLS.
    pub(crate) fn compared(&self) -> impl Iterator<Item = usize> + '_ {
        self.sizes.iter().copied().filter(|size| !self.members.contains(size))
    }

    pub(crate) fn configuration(&self) -> Configuration {
        let missing = MISSING.iter().map(|(design, why)| ((*design).into(), (*why).into())).collect();
        Configuration {
            topologies: self.topologies.clone(),
            path: self.path,
            kind: self.kind,
            rate_per_s: self.rate,
            seconds: self.time.as_secs_f64(),
            fault_seconds: self.fault.as_secs_f64(),
            members: self.members.clone(),
            contention: self.contention.clone(),
            sizes: self.sizes.clone(),
            missing,
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Args, Command};

    fn options(line: &str) -> Options {
        match Args::parse_from(format!("bench topology {line}").split_whitespace()).command {
            Command::Topology(options) => options,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn regions_are_measured_when_they_are_named_and_in_a_full_run() {
        let planned = |line| {
            let options = options(line);
            (options.plan().unwrap().topologies.len(), options.regions().unwrap().is_some())
        };
        assert_eq!(planned("--topology regions"), (0, true));
        assert_eq!(planned("--topology regions --topology metro --quick"), (1, true));
        assert_eq!(planned("--topology region"), (1, false));
        assert_eq!(planned("--quick"), (spec::QUICK.len(), false));
        assert_eq!(planned(""), (spec::FULL.len(), true));
    }

    #[test]
    fn a_region_is_cut_off_for_a_minute_unless_a_flag_says_otherwise() {
        let cut = |line| options(line).regions().unwrap().unwrap().fault.as_secs();
        assert_eq!((cut("--topology regions"), cut("--topology regions --fault-seconds 7")), (60, 7));
    }
}
