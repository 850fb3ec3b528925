//! What happens on a voyage. It is drawn from the seed before the voyage begins, so that incidents can be left out one by one.

use std::{fmt, time::Duration};

use rand::{RngExt, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;
use testbed::seed;

use crate::{wire::Quality, world::End};

/// How long members talk. Days that pass at once do not count.
pub(super) const AT_SEA: Duration = Duration::from_secs(90);
/// The gateway ashore.
pub(super) const SHORE: u64 = 1;
pub(super) const LEASE_DAYS: u64 = 45;
/// A gateway without a lease is evicted after so long.
pub(super) const EVICT_HOURS: u64 = 4;
/// The bounds that the kinds `lease`, `epochs` and `backlog` reach.
pub(super) const SHORT_LEASE_DAYS: u64 = 1;
pub(super) const EVICT_EPOCHS: u64 = 8;
pub(super) const BRANCH_COMMITS: usize = 2;
pub(super) const BACKLOG_BYTES: usize = 40_000;
/// The backlog of the kind `drain`. It outweighs the fixed amounts in the budget of the line.
pub(super) const BULK_MESSAGES: usize = 200;
pub(super) const BULK_BYTES: usize = 2_000;

/// Members by their index. The first three begin ashore.
pub(super) const NAMES: [&str; 8] = ["ann", "rex", "fay", "cy", "dan", "eve", "sue", "gus"];
pub(super) const ANN: usize = 0;
/// May be removed by a member aboard.
pub(super) const REX: usize = 1;
pub(super) const CY: usize = 3;
/// At the second gateway of the first site, if there is one.
pub(super) const DAN: usize = 4;
/// At the second site, if there is one.
pub(super) const EVE: usize = 5;
/// May be removed by a member ashore.
pub(super) const SUE: usize = 6;
/// Their clients are closed from the departure until all others have agreed.
pub(super) const SLEEPERS: [usize; 2] = [2, 7];
/// They talk, and are never removed.
const REGULARS: [usize; 4] = [ANN, CY, DAN, EVE];

/// What a voyage puts to the test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Kind {
    /// One of the next six, as the seed says.
    Any,
    /// Sites stay within their lease and all bounds.
    Ordinary,
    /// Before the lines are cut, no client aboard has run for days.
    Quiet,
    /// A message of the largest size crosses a line that is never up for long enough to carry it at once.
    Largest,
    /// The lease runs out, and the sites are evicted.
    Lease,
    /// The group makes too many commits ashore, and the sites are evicted.
    Epochs,
    /// The backlog of a site reaches its bound.
    Backlog,
    /// Two gateways drain a large backlog over a line that stays up. Nothing else goes wrong, so bytes and work have narrow bounds.
    Drain,
    /// Drill: the two gateways of a site lose one another, and meet again in the middle of a burst.
    Neighbours,
    /// Drill: a member that has not read that a removal is owed sends a message.
    Owed,
    /// Drill: a member claims to resend a message of another one that is still at sea.
    Forged,
    /// Drill: the line fails while a member aboard submits an external commit.
    Rejoin,
    /// Drill: the group makes more commits ashore than a client keeps states, and the site is not evicted.
    States,
    /// Drill: a site that is cut off invites, takes a new device and creates groups. The seed says what happens ashore meanwhile.
    Newcomers,
}

impl Kind {
    pub(super) fn evicts(self) -> bool {
        matches!(self, Self::Lease | Self::Epochs)
    }

    /// Members do only what a script says. The seed draws no incidents.
    pub(super) fn is_drill(self) -> bool {
        matches!(
            self,
            Self::Neighbours | Self::Owed | Self::Forged | Self::Rejoin | Self::States | Self::Newcomers
        )
    }
}

/// How a line fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outage {
    /// Nothing gets through. Connections go on afterwards, unless an end has given up.
    Silent,
    /// Both ends learn at once that their connections are gone.
    Reset,
    /// Silent, and a router forgets the connections: the ends learn that when the line is back.
    Forgotten,
}

impl Outage {
    pub(super) fn draw(rng: &mut ChaCha8Rng) -> Self {
        [Self::Silent, Self::Reset, Self::Forgotten][rng.random_range(0..3)]
    }
}

/// What a member does, beside talking.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Act {
    /// Sends so many messages without a pause.
    Burst(usize),
    /// The same with [`BULK_MESSAGES`] of [`BULK_BYTES`].
    SendBulk,
    SendLargest,
    /// Makes so many commits.
    Update(u64),
    Remove(usize),
    Rename,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Incident {
    /// The line of a site is down for so long.
    Outage(usize, Outage, Duration),
    /// A gateway ends, and is started again after so long.
    EndGateway(u64, End, Duration),
    /// A node is killed, and started again after so long.
    KillNode(u64, Duration),
    /// A member's client is killed, and started again after so long: at this gateway, or where it was.
    Restart(usize, Duration, Option<u64>),
    Act(usize, Act),
    /// So many days pass, of which so many hours count against absent gateways.
    Days(u64, u64),
    /// A gateway's time of day is so many days ahead, until it is restarted.
    WrongClock(u64, i64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Planned {
    /// After the departure.
    pub at: Duration,
    pub incident: Incident,
}

impl fmt::Display for Planned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "after {:.1} s: ", self.at.as_secs_f64())?;
        match self.incident {
            Incident::Act(member, act) => write!(f, "{}: {act:?}", NAMES[member]),
            Incident::Restart(member, after, at) => {
                write!(f, "{}: Restart({after:?}, {at:?})", NAMES[member])
            }
            other => write!(f, "{other:?}"),
        }
    }
}

#[derive(Debug)]
pub(super) struct Site {
    pub gateways: Vec<u64>,
    pub line: Quality,
}

#[derive(Debug)]
pub(super) struct Plan {
    /// Never [`Kind::Any`].
    pub kind: Kind,
    pub nodes: u64,
    pub sites: Vec<Site>,
    /// The gateway at which each member begins.
    pub berths: [u64; NAMES.len()],
    /// All clients aboard are closed when the talk ends, and their messages have to arrive without them.
    pub authors_leave: bool,
    /// What makes the voyage one of its kind. It is never left out.
    pub frame: Vec<Planned>,
    pub incidents: Vec<Planned>,
}

impl Plan {
    pub(super) fn draw(seed: u64, kind: Kind) -> Self {
        let rng = &mut seed::rng(seed, 4);
        let rare = [Kind::Quiet, Kind::Largest, Kind::Lease, Kind::Epochs, Kind::Backlog];
        let drawn = rare.get(rng.random_range(0..2 * rare.len())).copied().unwrap_or(Kind::Ordinary);
        let kind = if kind == Kind::Any { drawn } else { kind };
        if kind == Kind::Drain || kind.is_drill() {
            return Self::directed(seed, kind);
        }

        let first = if rng.random() { vec![2] } else { vec![2, 3] };
        let (dan, second) =
            (first[first.len() - 1], rng.random_ratio(1, 3).then_some(first.len() as u64 + 2));
        let sites = [first].into_iter().chain(second.map(|gateway| vec![gateway]));
        let mut plan = Self {
            kind,
            nodes: if kind != Kind::Largest && rng.random_ratio(1, 5) { 3 } else { 1 },
            sites: sites.map(|gateways| Site { gateways, line: line(rng, kind) }).collect(),
            berths: [SHORE, SHORE, SHORE, 2, dan, second.unwrap_or(SHORE), 2, dan],
            authors_leave: !kind.evicts() && rng.random_ratio(1, 3),
            frame: Vec::new(),
            incidents: Vec::new(),
        };
        plan.draw_frame(rng);
        plan.draw_incidents(rng);
        plan
    }

    /// A plan without drawn incidents.
    fn directed(seed: u64, kind: Kind) -> Self {
        let (gateways, dan, eve) = match kind {
            Kind::Drain | Kind::Neighbours => (vec![vec![2, 3]], 3, SHORE),
            Kind::Newcomers if seed / 4 % 2 == 1 => (vec![vec![2, 3]], 3, SHORE),
            Kind::Owed => (vec![vec![2], vec![3]], 2, 3),
            _ => (vec![vec![2]], 2, SHORE),
        };
        let kbits = if kind == Kind::States { 2048 } else { 128 };
        let line = Quality { round_trip: Duration::from_millis(600), kbits };
        let mut frame = Vec::new();
        if kind == Kind::Drain {
            let mut add = |at, incident| frame.push(Planned { at: Duration::from_secs(at), incident });
            add(1, Incident::Outage(0, Outage::Reset, Duration::from_secs(40)));
            add(8, Incident::Act(CY, Act::SendBulk));
            // With this commit the log names the backlog in marks. Without it, each message is an entry of the log.
            if seed.is_multiple_of(2) {
                add(20, Incident::Act(ANN, Act::Update(1)));
            }
        }
        Self {
            kind,
            nodes: 1,
            sites: gateways.into_iter().map(|gateways| Site { gateways, line }).collect(),
            berths: [SHORE, SHORE, SHORE, 2, dan, eve, 2, dan],
            authors_leave: false,
            frame,
            incidents: Vec::new(),
        }
    }

    pub(super) fn gateways(&self) -> u64 {
        1 + self.sites.iter().map(|site| site.gateways.len() as u64).sum::<u64>()
    }

    /// Every site is cut off from the first seconds on, for half of the voyage at least. Meanwhile a member aboard sends more messages than
    /// a ratchet keeps keys for.
    fn draw_frame(&mut self, rng: &mut ChaCha8Rng) {
        for site in 0..self.sites.len() {
            let back = if self.kind.evicts() || self.authors_leave { 91..96 } else { 50..70 };
            let (at, back) = (seconds(rng, 0..8), seconds(rng, back));
            let at = if self.kind == Kind::Quiet { Duration::ZERO } else { at };
            self.frame.push(Planned { at, incident: Incident::Outage(site, Outage::draw(rng), back - at) });
        }
        let mut add = |at, incident| self.frame.push(Planned { at, incident });
        add(seconds(rng, 8..30), Incident::Act(CY, Act::Burst(rng.random_range(80..150))));
        match self.kind {
            Kind::Largest => {
                add(seconds(rng, 8..45), Incident::Act(if rng.random() { CY } else { ANN }, Act::SendLargest))
            }
            // The commit ends the state in which the sites go on.
            Kind::Lease => {
                add(seconds(rng, 10..25), Incident::Act(ANN, Act::Update(1)));
                add(seconds(rng, 25..35), Incident::Days(SHORT_LEASE_DAYS + 1, 24 * SHORT_LEASE_DAYS + 7));
            }
            Kind::Epochs => add(seconds(rng, 20..50), Incident::Act(ANN, Act::Update(EVICT_EPOCHS + 4))),
            _ => {}
        }
    }

    fn draw_incidents(&mut self, rng: &mut ChaCha8Rng) {
        let mut incidents = Vec::new();
        let mut some = |most: u32, when: std::ops::Range<u64>, draw: &dyn Fn(&mut ChaCha8Rng) -> Incident| {
            for _ in 0..rng.random_range(0..=most) {
                incidents.push(Planned { at: seconds(rng, when.clone()), incident: draw(rng) });
            }
        };
        let regular = |rng: &mut ChaCha8Rng| REGULARS[rng.random_range(0..REGULARS.len())];
        let gateway = |rng: &mut ChaCha8Rng| rng.random_range(1..=self.gateways());
        let always = || 0..AT_SEA.as_secs();
        some(4, always(), &|rng| Incident::Act(regular(rng), Act::Update(1)));
        some(3, always(), &|rng| Incident::Act(regular(rng), Act::Rename));
        some(2, always(), &|rng| Incident::Act(regular(rng), Act::Burst(rng.random_range(10..80))));
        some(1, always(), &|_| Incident::Act(CY, Act::Remove(REX)));
        some(1, always(), &|_| Incident::Act(ANN, Act::Remove(SUE)));
        some(3, always(), &|rng| Incident::Restart(regular(rng), seconds(rng, 0..5), None));
        some(2, always(), &|rng| {
            Incident::Restart([DAN, EVE][rng.random_range(0..2)], seconds(rng, 0..5), Some(gateway(rng)))
        });
        some(3, always(), &|rng| {
            let how = if rng.random() { End::Killed } else { End::PowerLost };
            Incident::EndGateway(gateway(rng), how, seconds(rng, 0..5))
        });
        // A lease does not run while the cluster has no leader, so none may be missing in the days in which one has to end.
        let before_days = if self.kind == Kind::Lease { 0..15 } else { always() };
        some(1, before_days, &|rng| Incident::KillNode(rng.random_range(1..=self.nodes), seconds(rng, 0..5)));
        some(1, always(), &|rng| Incident::WrongClock(gateway(rng), rng.random_range(-3..=3)));
        if !self.kind.evicts() {
            some(2, 10..50, &|rng| Incident::Days(rng.random_range(1..LEASE_DAYS / 2), EVICT_HOURS + 1));
            some(4, 55..110, &|rng| {
                Incident::Outage(
                    rng.random_range(0..self.sites.len()),
                    Outage::draw(rng),
                    seconds(rng, 0..12),
                )
            });
        }
        incidents.sort_by_key(|planned| planned.at);
        self.incidents = incidents;
    }
}

/// On the thinnest lines the largest message takes more processor time than a run has.
fn line(rng: &mut ChaCha8Rng, kind: Kind) -> Quality {
    let rates: &[u32] = if kind == Kind::Largest { &[64, 256] } else { &[32, 64, 256, 2048] };
    let round_trip = Duration::from_millis(*[50, 600, 1200, 2500].choose(rng).unwrap_or(&0));
    Quality { round_trip, kbits: *rates.choose(rng).unwrap_or(&1) }
}

pub(super) fn seconds(rng: &mut ChaCha8Rng, range: std::ops::Range<u64>) -> Duration {
    Duration::from_millis(rng.random_range(range.start * 1000..range.end * 1000))
}
