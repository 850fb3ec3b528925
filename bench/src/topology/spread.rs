//! `bench topology --spread`: the latency of a commit against the distance between the sites, for every design and for etcd and JetStream.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context;
use comfy_table::Table;

use super::{
    Plan, dimls,
    load::{self, Load},
    ordered::Ordered,
    peers,
    results::{self, Row},
    sizes,
    spec::Topology,
    world::{Design, World, within},
};
use crate::{
    args,
    machine::Machine,
    mls::Chains,
    page::{self, Line},
    process::version,
    progress::Progress,
    report::{self, Report},
    systems::Peer,
};

/// Design of the rows for commits on a branch.
const BRANCH: &str = "demls branch";

/// The designs in the order of the legend, and their labels.
const DESIGNS: [(&str, &str); 7] = [
    ("consensus", "consensus: Raft across the sites"),
    ("etcd", "etcd"),
    ("jetstream", "NATS JetStream"),
    ("lead", "lead: one server"),
    ("turns", "turns: Raft, and no races"),
    (BRANCH, "demls on a branch: provisional"),
    (dimls::UPDATES, "dimls: no order"),
];

const TITLE: &str = "Milliseconds until a commit is accepted, mean over the sites";

/// Loads on each topology, apart from those of the peers.
const STEPS: usize = 5;

pub(super) async fn run(plan: &Plan, out: &Path) -> anyhow::Result<()> {
    let (machine, started_at) = (Machine::look(&plan.data)?, report::now());
    let mut versions = BTreeMap::from([("concordat".to_owned(), env!("CARGO_PKG_VERSION").to_owned())]);
    let mut peers = Vec::new();
    for peer in Peer::ALL {
        match args::peer(peer.program(), None) {
            Ok(binary) => {
                versions.insert(peer.program().into(), version(&binary, &["--version"])?);
                peers.push((peer, binary));
            }
            Err(_) => eprintln!("{} is left out: run bench/peers/fetch.sh to get it", peer.name()),
        }
    }
    let progress = Progress::new(plan.topologies.len() * (STEPS + peers.len()));
    let (members, path) = (plan.members[0], plan.path);
    let costs = tokio::task::spawn_blocking(move || sizes::run(members, path)).await??;
    let run = Run {
        plan,
        sync: machine.disk.append_p50(),
        taken_in: sizes::taken_in(&costs, members),
        chains: &Chains::new(plan.path, &progress),
        progress: &progress,
        peers: &peers,
    };
    let mut rows = Vec::new();
    for topology in &plan.topologies {
        rows.extend(run.measure(topology).await.with_context(|| format!("on {}", topology.name))?);
    }
    let lines = lines(&plan.topologies, &rows, run.sync);
    progress.finish();
    println!("{}\n{}", results::latencies(&rows), table(&rows));
    results::below_floor(&rows).for_each(|line| println!("{line}"));

    let configuration = plan.configuration();
    let report = Report {
        benchmark: "spread".into(),
        started_at,
        seed: plan.seed,
        machine,
        versions,
        configuration,
        results: rows,
    };
    let section = format!(
        "<h2>{TITLE}</h2><p>By the mean round trip between the sites, in milliseconds.</p>{}",
        page::lines(&lines)?
    );
    let [page, ..] = report.write(
        out,
        &page::page(&report, "The latency of a commit against the spread of the sites", &section)?,
    )?;
    let axis = "mean round trip between the sites, ms";
    report.write_plot(out, "latency", &page::figure(TITLE, axis, &lines, false)?)?;
    println!("seed {}; written to {}, and beside it as JSON, CSV and SVG", plan.seed, page.display());
    Ok(())
}

struct Run<'a> {
    plan: &'a Plan,
    /// Median of a sync on the disk.
    sync: Duration,
    /// What taking in a DiMLS update costs.
    taken_in: Duration,
    chains: &'a Chains<'a>,
    progress: &'a Progress,
    peers: &'a [(Peer, PathBuf)],
}

impl Run<'_> {
    async fn measure(&self, topology: &Topology) -> anyhow::Result<Vec<Row>> {
        let Self { plan, sync, chains, progress, .. } = *self;
        let (members, mut rows) = (plan.members[0], Vec::new());
        let load = plan.load(members, sync);
        for design in [Design::Consensus, Design::Lead] {
            let of = Ordered { plan, sync, topology, design, chains, progress };
            let measure = async |dir: &Path| {
                progress.now(format!("{}: starting the processes", of.label()));
                let world = World::start(design, topology, dir, plan).await?;
                let mut rows = of.loads(&world).await?;
                if design == Design::Consensus {
                    rows.push(self.branch(&world, load).await?);
                }
                Ok(rows)
            };
            rows.extend(within(&plan.data, "spread-", measure).await.with_context(|| of.label())?);
        }
        rows.extend(dimls::updates(plan, topology, members, (self.taken_in, sync), progress).await?);
        let bytes = rows.first().map_or(0, |row| row.commit_bytes);
        for (peer, binary) in self.peers {
            let label = format!("{} on {}", peer.name(), topology.name);
            progress.now(label.clone());
            if peer.takes(topology.voters().len()) {
                let measure =
                    async |dir: &Path| peers::run((*peer, binary), topology, load, bytes, dir).await;
                let loaded = within(&plan.data, "peer-", measure).await.context(label.clone())?;
                rows.push(Row::new(topology, peer.name(), members, load.rate, &loaded));
            }
            progress.done(&label);
        }
        Ok(rows)
    }

    async fn branch(&self, world: &World, load: Load) -> anyhow::Result<Row> {
        let label = format!("{BRANCH} on {}", world.topology.name);
        self.progress.now(format!("{label}: every site is cut off"));
        let loaded = load::on_branches(world, self.chains, load).await?;
        self.progress.done(&label);
        Ok(Row::new(&world.topology, BRANCH, load.members, load.rate, &loaded))
    }
}

fn find<'a>(rows: &'a [Row], topology: &str, design: &str) -> Option<&'a Row> {
    rows.iter().find(|row| row.topology == topology && row.design == design)
}

fn lines(topologies: &[Topology], rows: &[Row], sync: Duration) -> Vec<Line> {
    let mut topologies = Vec::from_iter(topologies);
    topologies.sort_by_key(|topology| topology.mean_round_trip());
    let ms = |time: Duration| time.as_secs_f64() * 1e3;
    let line = |label: &str, of: &dyn Fn(&Topology) -> Option<f64>| {
        let points =
            topologies.iter().filter_map(|topology| Some((ms(topology.mean_round_trip()), of(topology)?)));
        (label.to_owned(), Vec::from_iter(points))
    };
    let designs = DESIGNS
        .map(|(design, label)| line(label, &|topology| find(rows, &topology.name, design)?.ordering_mean_ms));
    let floor = line("floor: to the nearest majority and back", &|topology| {
        Some(ms(topology.nearest_majority() + sync))
    });
    designs.into_iter().chain([floor]).filter(|(_, points)| !points.is_empty()).collect()
}

/// The means over the sites, and their ratios to etcd's on the same topology.
fn table(rows: &[Row]) -> Table {
    let mut table =
        results::table(["topology", "design", "accepted ms", "to etcd", "delivered ms", "to etcd"]);
    for row in rows {
        let etcd = find(rows, &row.topology, Peer::Etcd.name());
        let cells = |of: fn(&Row) -> Option<f64>| {
            let ratio = of(row).zip(etcd.and_then(of)).map(|(own, etcd)| format!("{:.2}", own / etcd));
            [of(row).map(|ms| format!("{ms:.1}")), ratio].map(|cell| cell.unwrap_or_else(|| "-".into()))
        };
        let names = [row.topology.clone(), row.design.clone()];
        table.add_row([names, cells(|row| row.ordering_mean_ms), cells(|row| row.delivery_mean_ms)].concat());
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_measured_design_is_a_line_from_near_to_far_and_the_floor_is_the_last() {
        let topologies = ["planet", "metro"].map(|name| Topology::find(name).unwrap());
        let row = |topology: &str, ms| Row {
            topology: topology.into(),
            design: "etcd".into(),
            ordering_mean_ms: Some(ms),
            ..Row::default()
        };
        let lines = lines(&topologies, &[row("planet", 160.0), row("metro", 5.0)], Duration::ZERO);
        let values = |line: usize| Vec::from_iter(lines[line].1.iter().map(|(_, ms)| ms.round()));
        assert_eq!((lines.len(), values(0)), (2, vec![5.0, 160.0]));
        // Virginia and Ireland are each other's nearest, and Tokyo's is Virginia.
        assert_eq!(values(1)[1], ((81.55 + 81.55 + 146.3) / 3.0_f64).round());
    }
}
