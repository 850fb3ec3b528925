//! Trouble that is known to be hard, written out. A seed that found a bug tells another story as soon as the code changes; a case stays what it
//! is, and the seed draws only its timing. All clients of a case go through one gateway.

use std::time::Duration;

use anyhow::Context;
use mls_client::GroupKind;
use testbed::{load::Load, wait::until};
use tokio::time::sleep;

use crate::{
    dishonest,
    machine::{self, Syncs},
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
    /// A node next to the leader is down, and its machine refuses connections.
    NeighbourDown,
    /// All machines stand still for a night.
    Night,
    /// Under access control, a member of an mls group poses as others, is removed, and tries to come back.
    DishonestMember,
    /// A member of a demls group poses as others, and is removed on a branch.
    DishonestDemlsMember,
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
            Self::NeighbourDown => {
                let neighbour = Party::try_from(others[0])?;
                wire.set_way(party, neighbour, Some(LOCAL));
                wire.set_way(neighbour, party, Some(LOCAL));
                world.end_node(others[0], End::Killed)?;
                sleep(Duration::from_secs(1)).await;
            }
            Self::DishonestMember => dishonest::play(world, GroupKind::Mls).await?,
            Self::DishonestDemlsMember => dishonest::play(world, GroupKind::Demls).await?,
            Self::Night => machine::stand_still(Duration::from_secs(8 * 3600)),
        }
        Ok(load.progress(ANSWERS, SERVED_WITHIN).await?)
    }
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
