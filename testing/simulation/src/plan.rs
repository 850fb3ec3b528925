//! What goes wrong in a run, drawn from its seed before it begins, so that a part of it can be left out and the rest stays as it is.

use std::{fmt, time::Duration};

use rand::{RngExt, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;
use tokio::time::{sleep, timeout};

use crate::{
    machine::{Room, Syncs},
    wire::{CLIENTS, GATEWAYS, Party, Way, site_of},
    world::{Common, End, World},
};

/// Faults of one run at most.
const FAULTS_MAX: usize = 8;
/// A node that takes the place of another has a number that is so much higher.
const NEW_NODES: u64 = 10;
/// So many moments of a run have most of what goes wrong around them, ...
const MOMENTS: usize = 2;
/// ... within this time: what is rare happens when one thing comes right after another.
const TOGETHER: Duration = Duration::from_secs(1);
/// What goes wrong is over after this time.
const LASTS_MAX: Duration = Duration::from_millis(2_500);
/// The network is apart for about so long where there are branches: twice as long as it takes until they begin.
const SPLIT_LASTS: Duration = Duration::from_secs(5);

/// Something that goes wrong, or that an operator does.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Fault {
    /// A node's process ends, and is started again at the end.
    EndNode(u64, End),
    /// A gateway's process ends, and is started again at the end.
    EndGateway(u64, End),
    /// A node is stopped in order, and started again at the end.
    RestartNode(u64),
    /// A node stands still.
    FreezeNode(u64),
    /// Nothing gets from one party to another. The other direction works.
    Cut(Party, Party),
    /// A party reaches nobody, and nobody reaches it.
    Isolate(Party),
    /// Everything takes longer from one party to another.
    Slow(Party, Party, Way),
    /// All connections between two parties break at once.
    BreakOff(Party, Party),
    /// A node's time of day is wrong by so many milliseconds, and its clock by so many parts per million.
    WrongClock(u64, i64, i32),
    /// Each sync of a node's log takes so long.
    SlowDisk(u64, Duration),
    /// The syncs of a node's log fail.
    FailingDisk(u64),
    /// A node's disk runs full.
    FullDisk(u64, Room),
    /// A node's process ends, and a block of its log or its database is another one afterwards.
    DamagedDisk(u64, u64),
    /// One sync of a node's log says that it has stored what it has not. At the end the machine is restarted, and reads what is really there.
    LyingSync(u64),
    /// The network falls apart into up to four parts. Two bits for each site say which is its own. Clients reach all.
    Split(u64),
    /// An operator moves the leadership of a shard.
    MoveLeader(u32, u64),
    /// An operator puts a new node in the place of this one.
    ReplaceNode(u64),
    /// An operator removes a node, and adds it again under its id with an empty disk. It is isolated as soon as it begins to copy.
    ReuseId(u64),
    /// A node is started from a snapshot of its disk that was taken before the clients began.
    RollBack(u64),
}

impl Fault {
    /// The node that is slow or away meanwhile, if it is one.
    fn node(&self) -> Option<u64> {
        match *self {
            Self::EndNode(node, _)
            | Self::RestartNode(node)
            | Self::FreezeNode(node)
            | Self::SlowDisk(node, _)
            | Self::FailingDisk(node)
            | Self::FullDisk(node, _) => Some(node),
            Self::Isolate(party) if party < GATEWAYS => Some(party.into()),
            _ => None,
        }
    }
}

/// A fault and its time.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Planned {
    /// After the beginning.
    pub at: Duration,
    /// Until it is mended.
    pub lasts: Duration,
    /// What happens.
    pub fault: Fault,
}

impl fmt::Display for Planned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "after {:.3} s, for {:.3} s: {:?}",
            self.at.as_secs_f64(),
            self.lasts.as_secs_f64(),
            self.fault
        )
    }
}

/// How many faults there are: the first that is drawn.
pub fn count(rng: &mut ChaCha8Rng) -> usize {
    rng.random_range(1..=FAULTS_MAX)
}

/// Draws what goes wrong within `time` in a cluster with so many nodes and these parties.
pub fn draw(
    rng: &mut ChaCha8Rng,
    time: Duration,
    nodes: u64,
    common: &Common,
    parties: &[Party],
) -> Vec<Planned> {
    let count = count(rng);
    let moments: [Duration; MOMENTS] = std::array::from_fn(|_| time.mul_f64(rng.random_range(0.0..0.8)));
    let mut plan: Vec<Planned> = (0..count)
        .map(|_| Planned {
            at: moments[rng.random_range(0..MOMENTS)] + short(rng, TOGETHER),
            lasts: if rng.random() { LASTS_MAX.mul_f64(rng.random()) } else { short(rng, LASTS_MAX) },
            fault: fault(rng, nodes, common, parties),
        })
        .collect();
    // Groups with branches have some only after a while without a quorum.
    if common.gateways > 1 {
        plan[0].fault = split(rng);
        plan[0].lasts = SPLIT_LASTS.mul_f64(rng.random_range(0.5..1.5));
        // Another split may come before everybody has heard how the first one ended.
        if count > 2 && rng.random_ratio(1, 3) {
            let at = plan[0].at + plan[0].lasts + short(rng, TOGETHER);
            plan[2] = Planned { at, fault: split(rng), ..plan[0] };
        }
    } else if rng.random_ratio(1, 4) {
        let takes = Duration::from_millis(rng.random_range(100..1_000));
        plan[0].fault = Fault::SlowDisk(rng.random_range(1..=nodes), takes);
    }
    // What is only in memory is most when branches are open or a disk is slow: power fails just then.
    if let [first, second, ..] = &mut plan[..] {
        let failure = match first.fault {
            Fault::Split(_) => Some(Fault::EndGateway(rng.random_range(1..=common.gateways), End::PowerLost)),
            Fault::SlowDisk(node, _) => Some(Fault::EndNode(node, End::PowerLost)),
            _ => None,
        };
        if let Some(fault) = failure.filter(|_| rng.random()) {
            second.fault = fault;
            second.at = first.at + first.lasts.mul_f64(rng.random_range(0.4..1.2));
        }
    }
    // Whoever has just come back goes away again, before all is as it was.
    let (last, before) = plan.split_last_mut().expect("there is a fault");
    let returning = before.iter().rev().find_map(|earlier| Some((earlier, earlier.fault.node()?)));
    if let Some((earlier, node)) = returning.filter(|_| rng.random()) {
        last.fault = Fault::EndNode(node, if rng.random() { End::Killed } else { End::PowerLost });
        last.at = earlier.at + earlier.lasts + short(rng, TOGETHER);
    }
    // What only a damaged disk has must be on the others.
    let mut damaged = false;
    for planned in &mut plan {
        if let Fault::DamagedDisk(node, _) | Fault::LyingSync(node) = planned.fault
            && std::mem::replace(&mut damaged, true)
        {
            planned.fault = Fault::EndNode(node, End::Killed);
        }
    }
    // A disk that loses what it has confirmed, and every trace of it, is more than Raft bears.
    for liar in 1..=nodes {
        if plan.iter().any(|planned| planned.fault == Fault::LyingSync(liar)) {
            for planned in plan.iter_mut().filter(|planned| planned.fault.node() == Some(liar)) {
                planned.fault = Fault::FreezeNode(liar);
            }
        }
    }
    plan.sort_by_key(|planned| planned.at);
    plan
}

/// In one plan of three, puts a reused id or a rollback in the place of the last fault. It has a generator of its own, so that the rest of a
/// seed stays the same.
pub fn misuse_a_disk(rng: &mut ChaCha8Rng, plan: &mut [Planned], nodes: u64) {
    // Only the first node can have been the only voter.
    let node = if rng.random() { 1 } else { rng.random_range(1..=nodes) };
    let fault = match rng.random_range(0..6) {
        0 => Fault::ReuseId(node),
        1 => Fault::RollBack(node),
        _ => return,
    };
    let Some((last, others)) = plan.split_last_mut() else { return };
    *last = Planned { fault, lasts: LASTS_MAX.mul_f64(rng.random_range(0.5..1.5)), ..*last };
    // What only this disk has must be on the others.
    for planned in others {
        if let Fault::DamagedDisk(other, _) | Fault::LyingSync(other) | Fault::ReplaceNode(other) =
            planned.fault
        {
            planned.fault = Fault::FreezeNode(other);
        }
    }
}

fn fault(rng: &mut ChaCha8Rng, nodes: u64, common: &Common, parties: &[Party]) -> Fault {
    let (shards, gateways) = (common.data_shards, common.gateways);
    let node = rng.random_range(1..=nodes);
    let mut party = || parties.choose(rng).copied().unwrap_or(1);
    let (one, other) = (party(), party());
    let how = if rng.random() { End::Killed } else { End::PowerLost };
    let of_gateway = if gateways > 1 && rng.random_ratio(1, 3) { End::DiskLost } else { how };
    match rng.random_range(0..25) {
        0..=4 => Fault::EndNode(node, how),
        5 => Fault::EndGateway(rng.random_range(1..=gateways), of_gateway),
        6 => Fault::RestartNode(node),
        7 => Fault::FreezeNode(node),
        8..=9 => Fault::Cut(one, other),
        10..=11 => Fault::Isolate(one),
        12 => {
            let delay = Duration::from_millis(rng.random_range(1..400));
            Fault::Slow(one, other, Way { delay, jitter: delay })
        }
        13 => Fault::BreakOff(one, other),
        14 => {
            let ahead = [-86_400_000, -3_600_000, -500, 500, 3_600_000, 86_400_000];
            Fault::WrongClock(node, *ahead.choose(rng).unwrap_or(&0), rng.random_range(-50_000..50_000))
        }
        15..=16 => Fault::SlowDisk(node, Duration::from_millis(rng.random_range(5..1_000))),
        17 => Fault::FailingDisk(node),
        18 => Fault::ReplaceNode(node),
        19 => Fault::FullDisk(node, if rng.random() { Room::Reserve } else { Room::Nothing }),
        20..=21 => Fault::DamagedDisk(node, rng.random::<u32>().into()),
        22 => split(rng),
        23 => Fault::LyingSync(node),
        _ => Fault::MoveLeader(rng.random_range(0..=shards), node),
    }
}

/// Much less than `most`, more often than not.
fn short(rng: &mut ChaCha8Rng, most: Duration) -> Duration {
    most.mul_f64(rng.random_range(0.5..1.0)) / (1 << rng.random_range(0..12))
}

fn split(rng: &mut ChaCha8Rng) -> Fault {
    // One bit of each site alone makes two parts, of which one has a quorum. Without that there are more branches.
    let bits = if rng.random() { u64::MAX } else { 0x5555_5555_5555_5555 };
    Fault::Split(rng.random::<u64>() & bits)
}

/// Cuts all links of a party until `meanwhile` completes.
pub async fn isolate<T>(world: &World, party: Party, meanwhile: impl Future<Output = T>) -> T {
    let wire = world.wire();
    let others: Vec<Party> = world.parties().into_iter().chain([CLIENTS]).filter(|p| *p != party).collect();
    for other in &others {
        wire.cut(party, *other);
        wire.cut(*other, party);
    }
    let result = meanwhile.await;
    for other in others {
        wire.mend(party, other);
        wire.mend(other, party);
    }
    result
}

impl Planned {
    /// Lets it happen when it is time, and mends it.
    pub async fn happen(self, world: &World) -> anyhow::Result<()> {
        sleep(self.at).await;
        tracing::info!("begins: {self}");
        let wire = world.wire();
        match self.fault {
            Fault::EndNode(node, how) => {
                match how {
                    End::Killed => world.end_node(node, how)?,
                    End::PowerLost | End::DiskLost => world.lose_power(node).await?,
                }
                sleep(self.lasts).await;
                world.start_again(node)?;
            }
            Fault::EndGateway(gateway, End::DiskLost) => world.lose_gateway(gateway).await?,
            Fault::EndGateway(gateway, how) => {
                world.end_gateway(gateway, how)?;
                sleep(self.lasts).await;
                if !world.is_gateway_up(gateway) {
                    world.start_gateway(gateway)?;
                }
            }
            Fault::RestartNode(node) => {
                world.stop_node(node).await?;
                sleep(self.lasts).await;
                world.start_again(node)?;
            }
            Fault::FreezeNode(node) => {
                if let Some(host) = world.host(node) {
                    host.freeze(self.lasts);
                }
            }
            Fault::Cut(from, to) => {
                wire.cut(from, to);
                sleep(self.lasts).await;
                wire.mend(from, to);
            }
            Fault::Isolate(party) => isolate(world, party, sleep(self.lasts)).await,
            Fault::Slow(from, to, way) => {
                wire.set_way(from, to, Some(way));
                sleep(self.lasts).await;
                wire.set_way(from, to, None);
            }
            Fault::BreakOff(a, b) => wire.break_off(a, b),
            Fault::WrongClock(node, ahead_ms, ppm) => {
                if let Some(host) = world.host(node) {
                    host.set_clock(ahead_ms, ppm);
                }
            }
            Fault::SlowDisk(node, takes) => {
                let Some(host) = world.host(node) else { return Ok(()) };
                host.set_disk(takes, world.common().syncs);
                sleep(self.lasts).await;
                world.mend_disk(host);
            }
            Fault::FailingDisk(node) => {
                let Some(host) = world.host(node) else { return Ok(()) };
                host.set_disk(world.common().sync_takes, Syncs::Fail);
                world.is_ailing(node, true);
                sleep(self.lasts).await;
                world.mend_disk(host);
                world.is_ailing(node, false);
            }
            Fault::FullDisk(node, room) => {
                let Some(host) = world.host(node) else { return Ok(()) };
                host.set_room(room);
                world.is_ailing(node, true);
                sleep(self.lasts).await;
                world.mend_disk(host);
                world.is_ailing(node, false);
            }
            Fault::DamagedDisk(node, luck) => {
                world.damage_node(node, luck)?;
                sleep(self.lasts).await;
                world.start_again(node)?;
            }
            Fault::LyingSync(node) => {
                let Some(host) = world.host(node) else { return Ok(()) };
                host.set_disk(world.common().sync_takes, Syncs::LieOnce);
                sleep(self.lasts).await;
                world.mend_disk(host);
                world.reboot_damaged(node).await?;
            }
            Fault::Split(sides) => {
                let parties: Vec<Party> = world.parties();
                let side = |party: &Party| sides >> (site_of(*party) * 2) & 3;
                let apart = |from: &Party, to: &Party| side(from) != side(to);
                let ways = parties.iter().flat_map(|from| parties.iter().map(move |to| (from, to)));
                let ways: Vec<_> = ways.filter(|(from, to)| apart(from, to)).collect();
                ways.iter().for_each(|(from, to)| wire.cut(**from, **to));
                sleep(self.lasts).await;
                ways.iter().for_each(|(from, to)| wire.mend(**from, **to));
            }
            // It may be refused, and for good reasons, or the node has lost its power.
            Fault::MoveLeader(shard, node) => {
                _ = timeout(LASTS_MAX, world.admin(node).transfer_leader(shard, node)).await;
            }
            Fault::ReplaceNode(node) => world.replace_node(node, node + NEW_NODES).await?,
            Fault::ReuseId(node) => {
                world.empty_node(node).await?;
                let party = Party::try_from(node)?;
                let interruption = async {
                    world.begins_to_copy(node).await;
                    isolate(world, party, sleep(self.lasts)).await;
                };
                tokio::join!(world.add_voter(node), interruption).0?;
            }
            Fault::RollBack(node) => world.roll_back(node)?,
        }
        tracing::info!("is over: {self}");
        Ok(())
    }
}
