//! A region's shards move away under load, while nodes crash, disks are replaced and regions are cut off. Then its cell is retired.

use std::time::Duration;

use anyhow::{Context, ensure};
use concordat_proto::{
    catalogue::region_of,
    gateway::v1::{SubmitRequest, submit_response::Outcome},
    ordering::v1::MoveStage,
};
use testbed::{
    mls_bytes::{ContentType, group_info, private_message},
    wait::until,
};
use tokio::time::{Instant, sleep};

use super::{
    Region, SETTLED_WITHIN, Story,
    calls::{PAUSE, granted},
    load::{AUTHOR, submit},
};
use crate::world::{End, successor_of};

/// No commit takes longer during a move without faults, although all regions are far from each other.
const COMMIT_WITHIN: Duration = Duration::from_secs(2);
/// How often the stage of a move is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(20);
const STAGES: [MoveStage; 3] = [MoveStage::Copying, MoveStage::Switching, MoveStage::Leaving];

impl Story {
    pub(super) async fn move_and_retire(&self) -> anyhow::Result<()> {
        let from = self.plan.added[self.draw(2) as usize];
        let mut others: Vec<Region> = from.others().collect();
        others.rotate_left(self.draw(2) as usize);
        let (to, third) = (others[0], others[1]);

        let calm = self.shards_of(third)?[0];
        self.act(&format!("shard {calm} moves from {third} to {to}"));
        self.move_without_faults(calm, third, to).await.context("moving a shard without faults")?;

        let shards = self.shards_of(from)?;
        self.act(&format!("shard {} starts to move to {third}, and is turned back", shards[0]));
        self.turn_back(shards[0], from, third).await.context("turning a move back")?;

        for shard in self.shards_of(from)? {
            self.act(&format!("shard {shard} moves from {from} to {to}, with faults"));
            self.move_with_faults(shard, from, to).await.with_context(|| format!("moving shard {shard}"))?;
        }

        self.act(&format!("{from} is retired"));
        self.retire(from, Vec::new()).await?;
        self.world.nodes_in(from.name()).into_iter().try_for_each(|node| self.world.lose_node(node))?;
        self.begin_group(from, to, self.new_id(from, to).await?).await.map(drop)
    }

    /// Commits through every gateway succeed at the first attempt.
    async fn move_without_faults(&self, shard: u32, from: Region, to: Region) -> anyhow::Result<()> {
        self.settle().await?;
        let id = self.id_in(shard)?;
        granted("a create", || self.create(from, AUTHOR, group_info(id.as_bytes(), 0))).await?;
        self.begin_move(shard, from, to).await?;
        let committing = async {
            for (epoch, at) in (0..).zip(Region::ALL.into_iter().cycle()) {
                let (stage, begun) = (self.stage(shard), Instant::now());
                let message =
                    private_message(id.as_bytes(), epoch, ContentType::Commit, &epoch.to_be_bytes());
                let answer = submit(self.gateway(at), SubmitRequest { message, ..Default::default() }).await;
                let took = begun.elapsed();
                ensure!(
                    matches!(answer, Ok(Outcome::Accepted(_))) && took < COMMIT_WITHIN,
                    "a commit in {at} at the stage {stage:?} is answered after {took:?} with {answer:?}"
                );
                if stage.is_none() {
                    break;
                }
                sleep(PAUSE).await;
            }
            Ok(())
        };
        tokio::try_join!(self.until_moved(shard, from), committing, self.invite_meanwhile(shard, from))?;
        self.is_erased(shard, from).await
    }

    /// The move usually stays in its first stage, because a node of the new cell goes down at once.
    async fn turn_back(&self, shard: u32, from: Region, to: Region) -> anyhow::Result<()> {
        let node = self.any_node_in(to);
        if to == Region::MAIN && self.plan.nodes(to) == 1 {
            // The directory would have no quorum to take the turn.
            return Ok(());
        }
        self.begin_move(shard, from, to).await?;
        self.world.end_node(node, End::PowerLost)?;
        self.dawdle(2_000).await;
        let left = if self.try_to_turn_back(shard, from).await? { to } else { from };
        self.world.start_again(node)?;
        self.until_moved(shard, left).await?;
        self.has_left(shard, left).await
    }

    async fn move_with_faults(&self, shard: u32, from: Region, to: Region) -> anyhow::Result<()> {
        self.begin_move(shard, from, to).await?;
        let faults = async {
            let mut may_lose_a_disk = true;
            for stage in STAGES {
                while self.stage(shard).is_some_and(|now| now < stage) {
                    sleep(LOOK_EVERY).await;
                }
                self.dawdle(600).await;
                self.fault(shard, [from, to][self.draw(2) as usize], &mut may_lose_a_disk).await?;
            }
            Ok(())
        };
        tokio::try_join!(self.until_moved(shard, from), faults, self.invite_meanwhile(shard, from))?;
        // While it erases, or just afterwards.
        self.dawdle(1_500).await;
        let id = self.any_node_in(from);
        let has_erased = || {
            self.world
                .node(id)
                .map(|node| node.storage.is_erased(shard) && !node.storage.shards().contains(&shard))
        };
        let had_erased = has_erased() == Some(true);
        self.crash(&[id]).await?;
        let is_still_erased = until("a node to start again", SETTLED_WITHIN, has_erased).await?;
        ensure!(is_still_erased || !had_erased, "node {id} has forgotten that it has erased shard {shard}");
        self.has_left(shard, from).await
    }

    async fn fault(&self, shard: u32, region: Region, may_lose_a_disk: &mut bool) -> anyhow::Result<()> {
        let nodes = self.world.nodes_in(region.name());
        match self.draw(5) {
            0 if nodes.len() == 3 && std::mem::take(may_lose_a_disk) => {
                let node = self.any_node_in(region);
                self.act(&format!("node {node} loses its disk"));
                self.world.lose_node(node)?;
                self.dawdle(1_000).await;
                Ok(self.world.start_node(successor_of(node))?)
            }
            1 => self.crash(&nodes).await,
            2 => {
                self.act(&format!("{region} is cut off"));
                self.cut_off(region);
                self.dawdle(4_000).await;
                self.mend();
                Ok(())
            }
            _ => self.crash(&[self.world.leader(shard).unwrap_or(nodes[0])]).await,
        }
    }

    async fn crash(&self, nodes: &[u64]) -> anyhow::Result<()> {
        self.act(&format!("the nodes {nodes:?} lose their power"));
        nodes.iter().try_for_each(|node| self.world.end_node(*node, End::PowerLost))?;
        self.dawdle(2_000).await;
        Ok(nodes.iter().try_for_each(|node| self.world.start_again(*node))?)
    }

    /// Makes a Welcome in the shard while both cells serve it.
    async fn invite_meanwhile(&self, shard: u32, from: Region) -> anyhow::Result<()> {
        while self.stage(shard) == Some(MoveStage::Copying) {
            sleep(LOOK_EVERY).await;
        }
        self.begin_group(Region::ALL[self.draw(3) as usize], from, self.id_in(shard)?).await.map(drop)
    }

    async fn begin_move(&self, shard: u32, from: Region, to: Region) -> anyhow::Result<()> {
        self.moved.lock().insert(shard, from);
        self.move_shard(shard, to).await
    }

    /// Waits for the end of the move, and checks meanwhile that no member of the shard erases it.
    async fn until_moved(&self, shard: u32, left: Region) -> anyhow::Result<()> {
        let begun = Instant::now();
        while let Some(stage) = self.stage(shard) {
            let has_erased =
                |id: &u64| self.world.node(*id).is_some_and(|node| node.storage.is_erased(shard));
            let early = self.world.nodes_in(left.name()).into_iter().find(has_erased);
            ensure!(
                early.is_none() || self.stage(shard).is_none(),
                "node {early:?} erases shard {shard} at the stage {stage:?}"
            );
            ensure!(begun.elapsed() < 2 * SETTLED_WITHIN, "shard {shard} stays at the stage {stage:?}");
            sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    async fn has_left(&self, shard: u32, left: Region) -> anyhow::Result<()> {
        self.voters_are_the_cells().await?;
        self.is_erased(shard, left).await
    }

    /// No node of `left` runs the shard, or has anything of it.
    async fn is_erased(&self, shard: u32, left: Region) -> anyhow::Result<()> {
        for id in self.world.nodes_in(left.name()) {
            let is_gone = || {
                let node = self.world.node(id)?;
                let runs = node
                    .shards
                    .get()?
                    .replicas()
                    .any(|replica| replica.id() == shard && replica.progress().last.is_some());
                let has_state = node.storage.is_erased(shard) && node.storage.shards().contains(&shard);
                let is_current = node.catalogue()?.version == self.catalogue().ok()?.version;
                (is_current && !runs && !has_state && node.storage.kept_rows(shard).ok()?.is_empty())
                    .then_some(())
            };
            until(format!("node {id} to erase shard {shard}"), SETTLED_WITHIN, is_gone).await?;
        }
        Ok(())
    }

    fn stage(&self, shard: u32) -> Option<MoveStage> {
        Some(self.catalogue().ok()?.shard(shard)?.moving()?.0)
    }

    fn any_node_in(&self, region: Region) -> u64 {
        let nodes = self.world.nodes_in(region.name());
        nodes[self.draw(nodes.len() as u64) as usize]
    }

    /// The region that has a shard now, if the shard has moved.
    pub(super) fn new_home(&self, shard: u32) -> Option<Region> {
        self.moved.lock().get(&shard)?;
        let catalogue = self.catalogue().ok()?;
        let region = region_of(&catalogue.shard(shard)?.cell);
        Region::ALL.into_iter().find(|known| known.name() == region)
    }
}
