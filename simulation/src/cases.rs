//! Trouble that is known to be hard, written out. A seed that found a bug tells another story as soon as the code changes; a case stays what it
//! is, and the seed draws only its timing. All clients of a case go through one gateway.

use std::time::Duration;

use anyhow::Context;
use testbed::{load::Load, wait::until};
use tokio::time::sleep;

use crate::{
    machine,
    wire::{GATEWAYS, LOCAL, Party, Way},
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
    /// A new node reads its snapshot over a slow link, while the log goes on.
    SlowSnapshot,
    /// A node next to the leader is down, and its machine refuses connections.
    NeighbourDown,
    /// All machines stand still for a night.
    Night,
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
            Self::SlowSnapshot => {
                let new = others[0] + 10;
                let slow = Way { delay: Duration::from_millis(60), jitter: Duration::ZERO };
                wire.set_way(party, Party::try_from(new)?, Some(slow));
                world.replace_node(others[0], new).await?;
            }
            Self::NeighbourDown => {
                let neighbour = Party::try_from(others[0])?;
                wire.set_way(party, neighbour, Some(LOCAL));
                wire.set_way(neighbour, party, Some(LOCAL));
                world.end_node(others[0], End::Killed)?;
                sleep(Duration::from_secs(1)).await;
            }
            Self::Night => machine::stand_still(Duration::from_secs(8 * 3600)),
        }
        Ok(load.progress(ANSWERS, SERVED_WITHIN).await?)
    }
}
