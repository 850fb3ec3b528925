//! Voyages: sites whose thin lines are cut for days and flap when they return, while real clients talk on both sides.
//!
//! [`plan`] draws what happens, [`crew`] plays the members, [`drills`] has the scripted voyages, and [`check`] and [`costs`] hold
//! the invariants.

mod calendar;
mod check;
mod costs;
mod crew;
mod drills;
mod newcomers;
mod plan;

use std::{collections::BTreeSet, fmt, path::PathBuf, sync::Arc, time::Duration};

use futures::future::{join_all, try_join_all};
use mls_client::GroupId;
use mls_gateway::demls::RetentionConfig;
use ordering_service::config::{Profile, Waits};
use parking_lot::Mutex;
use testbed::seed;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

pub use self::plan::Kind;
use self::{
    calendar::Calendar,
    check::Record,
    crew::Member,
    plan::{AT_SEA, Incident, NAMES, Outage, Plan, Planned, SLEEPERS, seconds},
};
use crate::{
    machine::{self, Syncs},
    rules::{Rules, watch},
    wire::{LOCAL, LineId, Traffic, Wire},
    world::{Common, End, Sites, World, gateway_party},
};

const GROUP: &str = "voyage";
const DAY: Duration = Duration::from_secs(86_400);
/// Clients have connected to their gateway again within this time, after it was restarted or days have passed.
const RECONNECTED_WITHIN: Duration = Duration::from_secs(5);

/// What a voyage came to.
#[derive(Debug)]
pub struct Outcome {
    kind: Kind,
    incidents: usize,
    messages: usize,
    epoch: u64,
    traffic: Vec<Traffic>,
    took: Duration,
    trace: u64,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, incidents, messages, epoch, traffic, took, trace } = self;
        write!(f, "{kind:?}, {incidents} incidents, {messages} messages, {epoch} commits, ")?;
        for Traffic { outbound, inbound } in traffic {
            write!(f, "{} kB out and {} kB in, ", outbound / 1000, inbound / 1000)?;
        }
        write!(f, "{:.1} s, trace {trace:016x}", took.as_secs_f64())
    }
}

struct Voyage {
    seed: u64,
    plan: Plan,
    world: Arc<World>,
    group: GroupId,
    calendar: Calendar,
    lines: Vec<Line>,
    members: Vec<Member>,
    record: Mutex<Record>,
}

/// The line of one site.
struct Line {
    id: LineId,
    /// Outages that are going on. They may overlap.
    outages: Mutex<u32>,
}

/// How many incidents of a voyage can be left out.
pub fn faults(seed: u64, kind: Kind) -> usize {
    Plan::draw(seed, kind).incidents.len()
}

/// Runs a voyage without the incidents that have these numbers. The simulation has begun.
pub async fn run(seed: u64, kind: Kind, without: &BTreeSet<usize>) -> anyhow::Result<Outcome> {
    let plan = Plan::draw(seed, kind);
    // Shown only if something is wrong.
    println!(
        "  {:?}, {} nodes, {:?}, authors leave: {}",
        plan.kind, plan.nodes, plan.sites, plan.authors_leave
    );
    plan.frame.iter().for_each(|planned| println!("  {planned}"));
    let mut incidents = plan.frame.clone();
    for (number, planned) in plan.incidents.iter().enumerate().filter(|(number, _)| !without.contains(number))
    {
        println!("  {number}: {planned}");
        incidents.push(*planned);
    }

    let voyage = Arc::new(Voyage::prepare(seed, plan).await?);
    let world = Arc::clone(&voyage.world);
    let _watching = AbortOnDropHandle::new(tokio::spawn(async move { watch(&world).await }));
    voyage.gather().await?;
    let resting = voyage.depart().await;
    if voyage.plan.kind.is_drill() {
        voyage.drill().await?;
    } else {
        voyage.sail(resting, &incidents).await?;
    }
    let _flapping = (voyage.plan.kind == Kind::Largest)
        .then(|| AbortOnDropHandle::new(tokio::spawn(Arc::clone(&voyage).flap())));
    // Each further member would take as long to read a thousand commits as all the rest of the run.
    if voyage.plan.kind != Kind::States {
        voyage.arrive().await?;
    }

    let (messages, epoch) = voyage.check()?;
    let (kind, traffic, took) = (voyage.plan.kind, voyage.traffic(), voyage.calendar.now());
    Ok(Outcome { kind, incidents: incidents.len(), messages, epoch, traffic, took, trace: machine::seen() })
}

fn sites(plan: &Plan) -> Sites {
    let mut sites = Sites {
        gateways: plan.sites.iter().map(|site| site.gateways.clone()).collect(),
        away: DAY * if plan.kind == Kind::Lease { plan::SHORT_LEASE_DAYS } else { plan::LEASE_DAYS } as u32,
        waits: Waits { evict_after: Some(Duration::from_secs(3600 * plan::EVICT_HOURS)), ..Waits::default() },
        keeping: RetentionConfig::for_site(),
    };
    match plan.kind {
        Kind::Epochs => {
            sites.waits.evict_epochs = plan::EVICT_EPOCHS;
            sites.keeping.branch_commits = plan::BRANCH_COMMITS;
        }
        Kind::Backlog => sites.keeping.branch_bytes = plan::BACKLOG_BYTES,
        Kind::States => sites.waits.evict_epochs = 2 * drills::TOO_MANY_COMMITS as u64,
        _ => {}
    }
    sites
}

impl Voyage {
    /// Starts the servers. The lines are thin from the beginning.
    async fn prepare(seed: u64, plan: Plan) -> anyhow::Result<Self> {
        let common = Common {
            seed,
            // Idle nodes take the least processor time with it.
            timing: Profile::Wan,
            data_shards: 1,
            gateways: plan.gateways(),
            sync_takes: Duration::from_millis(1),
            syncs: Syncs::Sound,
            shortens_logs: false,
            has_older_nodes: false,
            sites: sites(&plan),
        };
        let wire = Wire::begin(seed::rng(seed, 2), LOCAL)?;
        let line = |site: &plan::Site| Line {
            id: wire.add_line(site.gateways.iter().copied().map(gateway_party).collect(), site.line),
            outages: Mutex::default(),
        };
        let (lines, rules) = (plan.sites.iter().map(line).collect(), Rules::default());
        let world = World::new(wire, PathBuf::new(), common, Arc::new(move |node| rules.after_step(node)));
        (1..=plan.nodes).try_for_each(|id| world.start_node(id))?;
        world.bootstrap().await?;
        (1..=plan.gateways()).try_for_each(|number| world.start_gateway(number))?;
        Ok(Self {
            seed,
            members: (0..NAMES.len()).map(|index| Member::new(seed, index, plan.berths[index])).collect(),
            plan,
            world: Arc::new(world),
            group: GroupId::new(GROUP)?,
            calendar: Calendar::default(),
            lines,
            record: Mutex::default(),
        })
    }

    /// Time and traffic count from here. Returns the members whose clients have to be started again.
    async fn depart(&self) -> Vec<usize> {
        join_all(SLEEPERS.map(|member| self.close(member))).await;
        let resting = if self.plan.kind == Kind::Quiet { self.rest_in_port().await } else { Vec::new() };
        self.calendar.begin();
        self.record.lock().in_port =
            self.lines.iter().map(|line| self.world.wire().traffic(line.id)).collect();
        tracing::info!("the voyage begins");
        resting
    }

    /// Members talk while the incidents happen. At the end all lines are up and all servers run.
    async fn sail(self: &Arc<Self>, resting: Vec<usize>, incidents: &[Planned]) -> anyhow::Result<()> {
        let talk = async {
            // After the cuts that are planned for the departure.
            self.calendar.sleep(Duration::from_millis(1)).await;
            for member in resting {
                self.open(member).await?;
            }
            self.calendar.sleep_until(AT_SEA).await;
            if self.plan.authors_leave {
                let aboard = (0..NAMES.len()).filter(|member| self.site_of(*member).is_some());
                join_all(aboard.map(|member| self.close(member))).await;
            }
            if self.plan.kind.evicts() {
                self.check_eviction()?;
            }
            Ok(())
        };
        tokio::try_join!(talk, try_join_all(incidents.iter().map(|planned| self.happen(*planned))))?;
        Ok(())
    }

    /// Ends all clients aboard, and lets more time pass than a gateway without a lease keeps an unused group. Returns whose they were.
    async fn rest_in_port(&self) -> Vec<usize> {
        let is_running_aboard =
            |member: &usize| self.site_of(*member).is_some() && !SLEEPERS.contains(member);
        let resting: Vec<_> = (0..NAMES.len()).filter(is_running_aboard).collect();
        join_all(resting.iter().map(|member| self.kill(*member))).await;
        sleep(RECONNECTED_WITHIN).await;
        machine::stand_still(3 * DAY);
        sleep(4 * RECONNECTED_WITHIN).await;
        resting
    }

    /// What was accepted arrives, also without its authors. Then all clients run, and come to rest.
    async fn arrive(self: &Arc<Self>) -> anyhow::Result<()> {
        tracing::info!("the voyage is over");
        if self.plan.authors_leave {
            self.until("the shore to read what was accepted", || self.unread_ashore()).await?;
        }
        for member in (0..NAMES.len()).filter(|member| !SLEEPERS.contains(member)) {
            self.open(member).await?;
        }
        self.until("the running members to agree", || self.unsettled()).await?;
        for member in SLEEPERS {
            self.open(member).await?;
        }
        self.until("all members to agree", || self.unsettled().or_else(|| self.unresent())).await
    }

    async fn happen(self: &Arc<Self>, planned: Planned) -> anyhow::Result<()> {
        self.calendar.sleep_until(planned.at).await;
        tracing::info!("begins: {planned}");
        let world = &self.world;
        match planned.incident {
            Incident::Outage(site, how, lasts) => self.outage(site, how, lasts).await,
            Incident::EndGateway(number, how, lasts) if world.is_gateway_up(number) => {
                self.record.lock().disturb(number, self.calendar.now() + lasts + RECONNECTED_WITHIN);
                self.note_interruption(world.common().sites.of(number));
                world.end_gateway(number, how)?;
                self.calendar.sleep(lasts).await;
                world.start_gateway(number)?;
            }
            Incident::EndGateway(..) => {}
            Incident::KillNode(id, lasts) => {
                self.note_interruption(0..self.lines.len());
                world.end_node(id, End::Killed)?;
                self.calendar.sleep(lasts).await;
                world.start_again(id)?;
            }
            Incident::Restart(member, lasts, gateway) => self.restart(member, lasts, gateway).await?,
            Incident::Act(member, act) => self.members[member].order(act),
            Incident::Days(days, hours) => {
                let disturb = || {
                    let mut record = self.record.lock();
                    (1..=self.plan.gateways())
                        .for_each(|number| record.disturb(number, self.calendar.now() + RECONNECTED_WITHIN));
                };
                self.calendar.pass(DAY * days as u32, Duration::from_secs(3600 * hours), disturb).await;
            }
            Incident::WrongClock(number, days) => {
                if let Some(host) = world.gateway_host(number) {
                    host.set_clock(days * DAY.as_millis() as i64, 0);
                }
            }
        }
        tracing::info!("is over: {planned}");
        Ok(())
    }

    async fn outage(&self, site: usize, how: Outage, lasts: Duration) {
        self.cut(site, how);
        self.calendar.sleep(lasts).await;
        self.mend(site, how);
    }

    fn cut(&self, site: usize, how: Outage) {
        let (Line { id, outages }, wire) = (&self.lines[site], self.world.wire());
        self.note_interruption([site]);
        *outages.lock() += 1;
        wire.set_line(*id, false);
        if how == Outage::Reset {
            wire.reset_line(*id);
        }
    }

    fn mend(&self, site: usize, how: Outage) {
        let (Line { id, outages }, wire) = (&self.lines[site], self.world.wire());
        if how == Outage::Forgotten {
            wire.reset_line(*id);
        }
        let mut outages = outages.lock();
        *outages -= 1;
        wire.set_line(*id, *outages == 0);
    }

    /// Breaks every line again and again, long before the largest message could have crossed it.
    async fn flap(self: Arc<Self>) {
        let flaps = self.plan.sites.iter().enumerate().map(|(site, plan::Site { line, .. })| {
            let (voyage, mut rng) = (&self, seed::rng(self.seed, 50 + site as u64));
            async move {
                let stays_up = line.takes(mls_client::limits::MAX_BODY_BYTES) / 4 + 6 * line.round_trip;
                loop {
                    voyage.calendar.sleep(stays_up).await;
                    voyage.outage(site, Outage::Forgotten, seconds(&mut rng, 0..3)).await;
                }
            }
        });
        join_all(flaps).await;
    }

    /// The site that a member is at, unless it is ashore.
    fn site_of(&self, member: usize) -> Option<usize> {
        self.world.common().sites.of(self.members[member].gateway())
    }
}
