//! DiMLS: a gateway without a cluster at every site, and the sessions of one DGroup at work over the links between them.

mod load;
mod members;

use std::{
    net::SocketAddr,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Context;
use hdrhistogram::Histogram;
use links::Links;
use service_kit::tls::Role;
use testbed::{Cluster, ClusterOptions, Ports, cluster::Clients, wait::eventually};
use tokio::net::TcpStream;

use self::{
    load::{Isolated, Load, Sent, Trace, What},
    members::Members,
};
use super::{
    Plan,
    limits::{ITEMS_CORE, ITEMS_RATE, LATENCY_MAX},
    load::mean_over_sites,
    results::Row,
    spec::Topology,
    world::{keep_changing, within},
};
use crate::{limits::START_DEADLINE, process::Process, progress::Progress};

/// Design of the rows for UPDATEs.
pub(crate) const UPDATES: &str = "dimls";
/// Design of the rows for application messages.
pub(crate) const MESSAGES: &str = "dimls message";

/// Rows for a topology: UPDATEs and messages for each size of a group. `taken_in` is what taking in an UPDATE of such a group costs;
/// `sync` the median of a sync on the disk.
pub(crate) async fn run(
    plan: &Plan,
    topology: &Topology,
    taken_in: impl Fn(usize) -> Duration,
    sync: Duration,
    progress: &Progress,
) -> anyhow::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (nth, count) in plan.sizes.iter().enumerate() {
        // It concerns the design on the topology, whatever the size of the group.
        let cut_off = nth == 0 && topology.sites.len() > 1;
        let loads = &[What::Update, What::Message];
        let of =
            Measurement { plan, topology, count: *count, taken_in: taken_in(*count), sync, loads, cut_off };
        rows.extend(within(&plan.data, "dimls-", async |dir| of.run(dir, progress).await).await?);
    }
    Ok(rows)
}

/// Only the row for UPDATEs in a group of `count`, without a fault.
pub(super) async fn updates(
    plan: &Plan,
    topology: &Topology,
    count: usize,
    (taken_in, sync): (Duration, Duration),
    progress: &Progress,
) -> anyhow::Result<Option<Row>> {
    let of = Measurement { plan, topology, count, taken_in, sync, loads: &[What::Update], cut_off: false };
    Ok(within(&plan.data, "dimls-", async |dir| of.run(dir, progress).await).await?.pop())
}

/// What is measured of one DGroup.
struct Measurement<'a> {
    plan: &'a Plan,
    topology: &'a Topology,
    /// Members.
    count: usize,
    /// What taking in one of its UPDATEs costs.
    taken_in: Duration,
    /// Median of a sync on the disk.
    sync: Duration,
    /// They share the plan's time.
    loads: &'a [What],
    /// Also what becomes of it while the home site is cut off.
    cut_off: bool,
}

impl Measurement<'_> {
    async fn run(&self, dir: &Path, progress: &Progress) -> anyhow::Result<Vec<Row>> {
        let Self { plan, topology, count, .. } = *self;
        let label = format!("dimls on {}, groups of {count}", topology.name);
        progress.now(format!("{label}: its members come together"));
        // A mesh of its own, so that nothing of another group is in its gateways.
        let gateways = Gateways::start(topology, dir, plan).await?;
        let mut members = Members::start(topology, &gateways, count, dir, plan.seed)
            .await
            .with_context(|| format!("{label}: its members do not come together"))?;
        let changing = keep_changing(&gateways.links, topology);
        let used = self.taken_in.as_secs_f64() * members.sessions() as f64;
        let rate = (plan.rate * ITEMS_RATE).min(ITEMS_CORE / used.max(f64::EPSILON));
        let mut rows = Vec::new();
        for what in self.loads.iter().copied() {
            progress.now(format!("{label}: {rate:.1} a second of kind {what:?}"));
            let load = Load { what, rate, time: plan.time / self.loads.len() as u32, seed: plan.seed };
            let sent = load::run(&mut members, &gateways, load).await?;
            rows.push(row(topology, count, members.sessions(), load, &sent, self.sync)?);
        }
        drop(changing);
        gateways.links.heal_all();
        if self.cut_off {
            progress.now(format!("{label}: the home site is cut off"));
            let load = Load { what: What::Update, rate, time: plan.fault, seed: plan.seed };
            let isolated = load::isolate(&mut members, &gateways, topology, load).await?;
            if let Some(row) = rows.iter_mut().find(|row| row.design == UPDATES) {
                row.add_isolated(&isolated);
            }
        }
        progress.done(&label);
        Ok(rows)
    }
}

fn row(
    topology: &Topology,
    count: usize,
    sessions: usize,
    load: Load,
    sent: &Sent,
    sync: Duration,
) -> anyhow::Result<Row> {
    let mut accepted = histogram()?;
    let (mut arrived, mut taken, mut to_floor) = (histogram()?, histogram()?, histogram()?);
    let (mut floor_ms, mut undelivered, mut bytes, mut downloaded) = (0.0, 0, 0, 0);
    for trace in &sent.traces {
        let floor = topology.longest_way(&topology.sites[trace.site].name, count, trace.bytes) + sync;
        floor_ms += millis(floor) / sent.traces.len() as f64;
        bytes += trace.bytes;
        downloaded += trace.reader_bytes;
        if let Some(at) = trace.accepted {
            accepted.saturating_record(micros(at - trace.due));
        }
        if trace.arrived.0 + 1 == count {
            arrived.saturating_record(micros(trace.arrived.1 - trace.due));
        }
        if trace.taken.0 + 1 == count {
            let latency = trace.taken.1 - trace.due;
            taken.saturating_record(micros(latency));
            to_floor.saturating_record((latency.as_secs_f64() / floor.as_secs_f64() * 1e3) as u64);
        } else {
            undelivered += 1;
        }
    }
    let at = |histogram: &Histogram<u64>, quantile| histogram.value_at_quantile(quantile) as f64 / 1e3;
    let mean = |of: fn(&Trace) -> Option<Instant>| {
        let delivered = sent.traces.iter().filter(|trace| trace.taken.0 + 1 == count);
        mean_over_sites(delivered.filter_map(|trace| Some((trace.site, of(trace)? - trace.due))))
    };
    let items = sent.traces.len().max(1) as f64;
    Ok(Row {
        topology: topology.name.clone(),
        design: match load.what {
            What::Update => UPDATES.into(),
            What::Message => MESSAGES.into(),
        },
        group_size: count,
        sites: topology.sites.len(),
        rate_per_s: load.rate,
        commits: sent.traces.len() as u64,
        achieved_per_s: sent.traces.len() as f64 / sent.elapsed.as_secs_f64(),
        // Its own gateway is all that a sender waits for.
        floor_ms: millis(sync),
        ordering_p50_ms: at(&accepted, 0.5),
        ordering_p90_ms: at(&accepted, 0.9),
        ordering_p99_ms: at(&accepted, 0.99),
        ordering_p999_ms: at(&accepted, 0.999),
        ordering_p50_to_floor: at(&accepted, 0.5) / millis(sync).max(f64::EPSILON),
        delivery_p50_ms: at(&taken, 0.5),
        delivery_p90_ms: at(&taken, 0.9),
        delivery_p99_ms: at(&taken, 0.99),
        delivery_p999_ms: at(&taken, 0.999),
        delivery_floor_ms: Some(floor_ms),
        delivery_p50_to_floor: Some(at(&to_floor, 0.5)),
        ordering_mean_ms: mean(|trace| trace.accepted),
        delivery_mean_ms: mean(|trace| Some(trace.taken.1)),
        arrival_p50_ms: Some(at(&arrived, 0.5)),
        undelivered,
        sessions: Some(sessions),
        commit_bytes: bytes / sent.traces.len().max(1),
        reader_bytes: Some(downloaded / sent.traces.len().max(1)),
        site_bytes_per_commit: sent.site_bytes as f64 / items,
        cpu_ms_per_commit: millis(sent.server_cpu) / items,
        ..Row::default()
    })
}

impl Row {
    fn add_isolated(&mut self, isolated: &Isolated) {
        self.fault_lasted_s = Some(isolated.lasted.as_secs_f64());
        self.cut_others_ms = Some(millis(isolated.longest));
        self.cut_home_commits = Some(isolated.home);
        self.cut_others_commits = Some(isolated.others);
        self.healed_ms = isolated.healed.map(millis);
    }
}

fn histogram() -> anyhow::Result<Histogram<u64>> {
    Ok(Histogram::new_with_bounds(1, micros(LATENCY_MAX), 3)?)
}

fn micros(duration: Duration) -> u64 {
    duration.as_micros().try_into().unwrap_or(u64::MAX)
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

/// Running processes, in the order of the topology's sites. They are killed when this is dropped.
pub(super) struct Gateways {
    pub(super) links: Arc<Links>,
    /// host:port where the site's members connect.
    pub(super) addresses: Vec<String>,
    pub(super) clients: Clients,
    processes: Vec<Process>,
}

impl Gateways {
    pub(super) async fn start(topology: &Topology, dir: &Path, plan: &Plan) -> anyhow::Result<Self> {
        let links = Arc::new(topology.links(plan.seed)?);
        // Only for its certificates and tokens.
        let cluster =
            Cluster::prepare(ClusterOptions { nodes: 0, dir: Some(dir.to_owned()), ..plan.path.cluster() })?;
        let binary = testbed::find_binary("mls-gateway")?;
        let mut ports = Ports::new();
        let mut ends = Vec::new();
        for _ in &topology.sites {
            ends.push([ports.take()?, ports.take()?, ports.take()?]);
        }
        let mut gateways =
            Self { links, addresses: Vec::new(), clients: cluster.clients(), processes: Vec::new() };
        for (at, [api, mesh, admin]) in ends.iter().enumerate() {
            let site = &topology.sites[at].name;
            let mut args = vec!["mesh".to_owned()];
            args.extend(match cluster.certificates() {
                Some(certificates) => {
                    certificates.arguments(Role::Gateway(at.to_string()), &api.to_string())?
                }
                None => vec!["--insecure-dev".into()],
            });
            let mut flag = |name: &str, value: String| args.extend([name.to_owned(), value]);
            flag("--data-dir", dir.join(site).display().to_string());
            flag("--listen", api.to_string());
            flag("--mesh-listen", mesh.to_string());
            flag("--admin-listen", admin.to_string());
            for (other, [_, target, _]) in ends.iter().enumerate().filter(|(other, _)| *other != at) {
                // Known by the address in its certificate, and reached over the link.
                let link = gateways.links.open(site, &topology.sites[other].name, &target.to_string())?;
                flag("--peer", target.to_string());
                flag("--resolve", format!("{target}={link}"));
            }
            gateways.processes.push(Process::start(&binary, &args, dir.join(format!("{site}.log")))?);
            gateways.addresses.push(api.to_string());
        }
        for ([api, ..], process) in ends.iter().zip(&gateways.processes) {
            listening(*api).await.with_context(|| process.log_tail())?;
        }
        Ok(gateways)
    }

    /// The ids of all processes.
    pub(super) fn processes(&self) -> Vec<u32> {
        self.processes.iter().map(Process::id).collect()
    }
}

async fn listening(api: SocketAddr) -> anyhow::Result<()> {
    let connect = async || TcpStream::connect(api).await.ok().map(drop);
    Ok(eventually(format!("a gateway to listen at {api}"), START_DEADLINE, connect).await?)
}
