//! Trouble that is known to be hard, written out. A seed that found a bug tells another story as soon as the code changes; a case stays what it
//! is, and the seed draws only its timing. All clients of a case go through one gateway.

use std::time::Duration;

use anyhow::Context;
use concordat_proto::ordering::v1::LocateRequest;
use mls_client::{GroupId, GroupKind};
use testbed::{load::Load, ordering::OrderingClient, wait::until};
use tokio::time::{sleep, timeout};

use crate::{
    dishonest,
    machine::{self, Syncs},
    plan::{Fault, Planned, isolate},
    wire::{GATEWAYS, LOCAL, Party},
    world::{End, World},
};

const GATEWAY: Party = GATEWAYS + 1;
/// Clients get on within this time: three election timeouts.
const SERVED_WITHIN: Duration = Duration::from_secs(3);
/// More answers than can be on their way when the trouble begins.
const ANSWERS: u64 = 6;
const DAY_MS: i64 = 86_400_000;

/// What happens in the place of faults that are drawn.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Case {
    /// The leader's clock jumps a day ahead while another node is away, turns are taken and logs are shortened.
    ClockAhead,
    /// The gateway reaches every node but the leader.
    LeaderOutOfReach,
    /// Nothing gets from the leader to the gateway. The other direction works.
    LeaderNotHeard,
    /// Nothing gets from the gateway to the leader. The other direction works.
    GatewayNotHeard,
    /// All nodes that the gateway was given are replaced, the leader last and unheard.
    AllNodesReplaced,
    /// A new node stores its snapshot on a slow disk, while the log goes on. Then it loses its power.
    SlowSnapshot,
    /// A move, a large entry and a backup cross a link of 1 to 10 Mbit/s.
    SlowLinks,
    /// A link of 1 Mbit/s divides three or five voters, with any timing, and each shard gets a large message.
    SlowVoters,
    /// A node next to the leader is down, and its machine refuses connections.
    NeighbourDown,
    /// A leader is cut off and deposed. While it is asked for a linearizable read, old answers of its followers arrive.
    DelayedAnswers,
    /// The disks of both followers hang, while their networks work.
    HungDisks,
    /// All machines stand still for a night.
    Night,
    /// Under access control, a member of an mls group poses as others, is removed, and tries to come back.
    DishonestMember,
    /// A member of a demls group poses as others, and is removed on a branch.
    DishonestDemlsMember,
    /// The first node of a cluster that has grown returns with an empty disk, and is cut off while it copies the log.
    ReusedId,
    /// A disk loses entries that only the leader has as well. The leader fails, and the third node does not have them.
    RolledBackVoter,
    /// The disk of the first node is rolled back to when it was the only voter.
    RolledBackToOneNode,
}

impl Case {
    /// Lets it happen, and fails unless clients get on before anything is mended.
    pub async fn happen(self, world: &World, load: &Load) -> anyhow::Result<()> {
        load.progress(4 * ANSWERS, 10 * SERVED_WITHIN).await?;
        let leader = until("a leader", SERVED_WITHIN, || world.leader(1)).await?;
        let (party, wire) = (Party::try_from(leader)?, world.wire());
        let others = [leader % 3 + 1, (leader + 1) % 3 + 1];
        match self {
            Self::ClockAhead => {
                world.end_node(others[0], End::Killed)?;
                world.host(leader).context("the leader has ended")?.set_clock(DAY_MS, 0);
                sleep(SERVED_WITHIN).await;
            }
            Self::LeaderOutOfReach => {
                wire.cut(party, GATEWAY);
                wire.cut(GATEWAY, party);
            }
            Self::LeaderNotHeard => wire.cut(party, GATEWAY),
            Self::GatewayNotHeard => wire.cut(GATEWAY, party),
            Self::AllNodesReplaced => {
                for node in others {
                    world.replace_node(node, node + 10).await?;
                }
                wire.cut(party, GATEWAY);
                world.replace_node(leader, leader + 10).await?;
            }
            Self::SlowSnapshot => slow_snapshot(world, leader, others[0]).await?,
            Self::SlowLinks | Self::SlowVoters => anyhow::bail!("this case has a cluster of its own"),
            Self::NeighbourDown => {
                let neighbour = Party::try_from(others[0])?;
                wire.set_way(party, neighbour, Some(LOCAL));
                wire.set_way(neighbour, party, Some(LOCAL));
                world.end_node(others[0], End::Killed)?;
                sleep(Duration::from_secs(1)).await;
            }
            Self::DelayedAnswers => delayed_answers(world).await?,
            Self::HungDisks => hung_disks(world, leader, others).await?,
            Self::DishonestMember => dishonest::play(world, GroupKind::Mls).await?,
            Self::DishonestDemlsMember => dishonest::play(world, GroupKind::Demls).await?,
            Self::ReusedId => {
                let reuse = Planned { at: Duration::ZERO, lasts: SERVED_WITHIN, fault: Fault::ReuseId(1) };
                reuse.happen(world).await?;
            }
            Self::RolledBackVoter => rolled_back_voter(world, load).await?,
            Self::RolledBackToOneNode => {
                world.roll_back(1)?;
                world.names_its_rollback(1).await?;
                // The rules fail the run if it leads meanwhile.
                sleep(SERVED_WITHIN).await;
            }
            Self::Night => machine::stand_still(Duration::from_secs(8 * 3600)),
        }
        Ok(load.progress(ANSWERS, SERVED_WITHIN).await?)
    }
}

/// The first answer commits an entry, of which the leader then wants to notify the other follower. The second answer must not count for that
/// notice. This happens in the directory, where the load adds no further entries.
async fn delayed_answers(world: &World) -> anyhow::Result<()> {
    const ROUND_TRIP: Duration = Duration::from_millis(50);
    let old = until("a leader", SERVED_WITHIN, || world.leader(0)).await?;
    let (party, wire, ground) = (Party::try_from(old)?, world.wire(), world.ground());
    let others = [party % 3 + 1, (party + 1) % 3 + 1];
    let (deposed, rest): (Vec<_>, Vec<_>) = ground.members.iter().partition(|member| member.id == old);
    let [at_old, at_others] = [&deposed, &rest].map(|members| {
        OrderingClient::through(
            ground.caller.clone(),
            members.iter().map(|member| member.address.clone()).collect(),
        )
    });
    let [warm, under_way, accepted] = ["warm", "under way", "accepted"].map(GroupId::new);
    at_old.assign(&warm?, 1, SERVED_WITHIN).await?;
    sleep(2 * ROUND_TRIP).await;

    others.iter().for_each(|other| wire.cut(*other, party));
    let _ = timeout(ROUND_TRIP, at_old.assign(&under_way?, 1, Duration::ZERO)).await;
    others.iter().for_each(|other| wire.cut(party, *other));
    let leads = |id: Party| world.node(id.into())?.shards.get()?.get(0)?.progress().leads_in;
    until("another leader", SERVED_WITHIN, || others.into_iter().find_map(leads)).await?;
    let accepted = accepted?;
    at_others.assign(&accepted, 1, SERVED_WITHIN).await?;

    let mut asked = at_old.wire(&deposed[0].address);
    let (read, ()) = tokio::join!(
        asked.locate(LocateRequest {
            group_id: accepted.to_bytes(),
            linearizable: true,
            ..Default::default()
        }),
        async {
            for other in others {
                sleep(ROUND_TRIP).await;
                wire.deliver_answers(other, party);
            }
        }
    );
    let is_stale = read.is_ok_and(|answer| !answer.get_ref().found);
    anyhow::ensure!(!is_stale, "a linearizable read misses what was accepted before it began");
    Ok(())
}

/// Nodes 1 and 3 are a majority, but must not elect a leader: only node 2 has what was accepted last.
async fn rolled_back_voter(world: &World, load: &Load) -> anyhow::Result<()> {
    world.take_snapshot(1)?;
    load.progress(4 * ANSWERS, 10 * SERVED_WITHIN).await?;
    sleep(Duration::from_millis(500)).await;
    isolate(world, 3, async {
        load.progress(4 * ANSWERS, 10 * SERVED_WITHIN).await?;
        world.end_node(2, End::Killed)?;
        world.roll_back(1)
    })
    .await?;
    sleep(2 * SERVED_WITHIN).await;
    world.names_its_rollback(1).await?;
    world.start_again(2)?;
    Ok(load.progress(ANSWERS, 10 * SERVED_WITHIN).await?)
}

/// The leader can commit nothing, so it must not report a quorum: DeMLS groups would wait instead of continuing on branches.
async fn hung_disks(world: &World, leader: u64, followers: [u64; 2]) -> anyhow::Result<()> {
    const SYNC: Duration = Duration::from_secs(5);
    let hosts = followers.into_iter().map(|id| world.host(id).context("a follower has ended"));
    let hosts = hosts.collect::<Result<Vec<_>, _>>()?;
    hosts.iter().for_each(|host| host.set_disk(SYNC, Syncs::Sound));
    let has_noticed = || {
        let shards = world.node(leader)?.quorum.latest().shards;
        shards.iter().any(|shard| shard.shard == 1 && !shard.has_quorum).then_some(())
    };
    until("the leader to miss its quorum", SERVED_WITHIN, has_noticed).await?;
    hosts.into_iter().for_each(|host| world.mend_disk(host));
    // The syncs that have begun still take their time.
    sleep(SYNC).await;
    Ok(())
}

/// One snapshot is enough for the node that replaces `old`: the log behind it is still there.
async fn slow_snapshot(world: &World, leader: u64, old: u64) -> anyhow::Result<()> {
    let (new, time_limit) = (old + 10, 20 * SERVED_WITHIN);
    let raft = |id| Some(world.node(id)?.shards.get()?.get(1)?.metrics());
    until("the leader's log to lose its beginning", time_limit, || raft(leader)?.purged).await?;
    let catches_up = async {
        until("the new node to join", time_limit, || raft(new)).await?;
        let host = world.host(new).context("the new node has ended")?;
        host.set_disk(Duration::from_millis(600), Syncs::Sound);
        let installed = until("its snapshot", time_limit, || raft(new)?.last_applied).await?;
        let purged = raft(leader).and_then(|raft| raft.purged);
        world.mend_disk(host);
        anyhow::ensure!(purged <= Some(installed), "the new node needs a second snapshot");
        Ok(())
    };
    tokio::try_join!(world.replace_node(old, new), catches_up)?;
    world.end_node(new, End::PowerLost)?;
    Ok(world.start_again(new)?)
}
