//! The cluster grows under load: regions join, cells get shards while their nodes come and go, and a disk is replaced.

use anyhow::{Context, ensure};
use concordat_proto::{gateway::v1::NewGroupIdRequest, log::v1::Reason};
use testbed::{mls_bytes::group_info, wait::until};

use super::{
    Region, SETTLED_WITHIN, Story,
    accounts::Devices,
    calls::{call, is_refused},
    load::AUTHOR,
};
use crate::world::{End, successor_of};

impl Story {
    /// Forms a cluster without a catalogue, with a group and accounts in it.
    pub(super) async fn found(&self) -> anyhow::Result<Devices> {
        let main = Region::MAIN;
        (0..self.plan.nodes(main)).try_for_each(|place| self.world.start_node(main.node(place)))?;
        self.world.bootstrap().await?;
        self.world.start_gateway(main.0)?;
        let devices = Devices::register(self.gateway(main)).await?;
        self.begin_group(main, main, self.new_id(main, main).await?).await?;
        Ok(devices)
    }

    /// Of three nodes, the second joins while the first shard is added, and the third afterwards.
    pub(super) async fn add_region(&self, region: Region) -> anyhow::Result<()> {
        self.act(&format!("{region} joins"));
        self.world.start_node(region.node(0))?;
        self.world.start_gateway(region.0)?;
        let is_known = || self.catalogue().ok()?.cell(&region.cell()).map(drop);
        until("the cell to be in the catalogue", SETTLED_WITHIN, is_known).await?;
        self.has_no_room(region).await?;

        let is_large = self.plan.nodes(region) > 1;
        let joining = async {
            self.dawdle(1_000).await;
            if is_large {
                self.world.start_node(region.node(1))?;
            }
            Ok(())
        };
        let adding = async {
            self.dawdle(1_000).await;
            self.add_shard(region, &Region::ALL).await
        };
        tokio::try_join!(joining, adding)?;
        let tagged = self.begin_group(region, region, self.new_id(region, region).await?).await?;
        if is_large {
            self.world.start_node(region.node(2))?;
        }
        self.is_not_denied(&tagged).await?;
        let own = self.begin_group(region, region, self.own_id()).await?;
        self.is_not_denied(&own).await?;
        self.voters_are_the_cells().await
    }

    /// A gateway whose region has no shards creates no group, here or elsewhere.
    async fn has_no_room(&self, region: Region) -> anyhow::Result<()> {
        // Before the gateway has heard of any shard, it could not go wrong.
        self.welcomes_arrive(&[region], &self.groups(), SETTLED_WITHIN).await?;
        let drawn = call!(self.gateway(region), AUTHOR, new_group_id, NewGroupIdRequest::default()).await;
        let shard = drawn.ok().and_then(|drawn| self.catalogue().ok()?.shard_by_tag(&drawn.group_id));
        ensure!(shard.is_none(), "{region} has no shards, and draws an id of shard {shard:?}");
        let id = self.own_id();
        let created = self.create(region, AUTHOR, group_info(id.as_bytes(), 0)).await;
        let shards = self.shards_with(&id);
        ensure!(
            is_refused(&created, Reason::NoQuorum) && shards.is_empty(),
            "{region} has no shards, and a group created there is in the shards {shards:?}: {created:?}"
        );
        Ok(())
    }

    pub(super) async fn add_shards_while_a_node_is_down(&self) -> anyhow::Result<()> {
        let region = self.plan.large;
        let node = region.node(self.draw(3));
        self.act(&format!("{region} gets a shard while node {node} is down"));
        self.world.end_node(node, if self.draw(2) == 0 { End::Killed } else { End::PowerLost })?;
        self.dawdle(2_000).await;
        self.add_used_shard(region).await?;
        self.world.start_again(node)?;
        self.settle().await
    }

    /// A node comes back with an empty disk, and so with another id, while its cell gets a shard.
    pub(super) async fn replace_a_disk(&self) -> anyhow::Result<()> {
        let region = self.plan.repaired;
        let node = region.node(self.draw(3));
        self.act(&format!("node {node} loses its disk while {region} gets a shard"));
        self.world.lose_node(node)?;
        let replacing = async {
            self.dawdle(3_000).await;
            Ok(self.world.start_node(successor_of(node))?)
        };
        let adding = async {
            self.dawdle(3_000).await;
            self.add_used_shard(region).await
        };
        tokio::try_join!(replacing, adding)?;
        self.settle().await
    }

    /// Adds a shard, and at once creates a group in it through another region's gateway.
    async fn add_used_shard(&self, region: Region) -> anyhow::Result<()> {
        let shard = self.add_shard(region, &Region::ALL).await?;
        let at = region.others().nth(self.draw(2) as usize).context("no other region")?;
        let group = self.begin_group(at, region, self.id_in(shard)?).await?;
        self.is_not_denied(&group).await
    }
}
