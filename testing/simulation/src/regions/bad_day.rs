//! Cells that are neither up nor down: cut off in one direction, stalled, full, or on a wrong clock. And one that never comes back.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, ensure};
use concordat_proto::{gateway::v1::GetHeadRequest, log::v1::Reason};
use futures::future::try_join_all;
use service_kit::clock::SystemClock;
use testbed::wait::{eventually, until};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    Region, SETTLED_WITHIN, Story,
    accounts::{Devices, is_shut_out},
    calls::{PAUSE, by, call, granted, is_refused},
    cut::SERVED_WITHIN,
    load::AUTHOR,
};
use crate::{
    machine::{Host, Room},
    wire::CLIENTS,
    world::{End, gateway_party},
};

/// A gateway enforces a revocation within this time if it reaches any current copy of the directory.
const ENFORCED_WITHIN: Duration = Duration::from_secs(6);
/// After this time without an answer, a node no longer counts another as alive.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(10);
/// Longer than the other regions need for everything that they promise meanwhile.
const STALL: Duration = Duration::from_secs(9);
/// Wrong clocks are ahead by so much.
const AHEAD_MS: i64 = 3_600_000;
/// Every node has pinged every other within this time.
const PINGED_WITHIN: Duration = Duration::from_millis(1_500);

impl Story {
    pub(super) async fn have_a_bad_day(&self, devices: &Devices) -> anyhow::Result<()> {
        let region = self.plan.added[self.draw(2) as usize];
        self.act(&format!("main cannot dial {region}"));
        // The wrong clocks fill the time until the silence counts.
        let meanwhile = async {
            self.cut_one_way(region, devices).await.context("in a one-way cut")?;
            self.act("the clocks of two regions are wrong");
            self.with_wrong_clocks().await.context("with wrong clocks")
        };
        tokio::try_join!(meanwhile, self.is_not_given_up(region))?;
        self.mend();

        self.act("the disks of main are full");
        self.with_full_directory(region, devices).await.context("while the directory is full")?;
        self.act(&format!("{region} stalls, and its gateway restarts"));
        self.stall(region).await.context("while a cell is stalled")?;
        self.settle().await.context("after a bad day")
    }

    /// The region's nodes still ping the directory's leader, but get no entries from it.
    pub(super) fn cut_entries_to(&self, region: Region) {
        for from in self.world.nodes_in(Region::MAIN.name()) {
            self.world.nodes_in(region.name()).into_iter().for_each(|to| self.world.cut_dials(from, to));
        }
    }

    async fn cut_one_way(&self, region: Region, devices: &Devices) -> anyhow::Result<()> {
        self.cut_entries_to(region);
        let (device, group) = (&devices.doomed[4], self.first_group(region));
        self.revoke(devices, device).await?;
        let enforced = async {
            while !is_shut_out(self.gateway(region), device, &group).await? {
                sleep(PAUSE).await;
            }
            Ok(())
        };
        by(Instant::now() + ENFORCED_WITHIN, "enforcing a revocation", enforced).await?;
        let newest = self.directory_indexes(Region::MAIN).into_iter().max();
        let is_behind = self.directory_indexes(region).into_iter().max() < newest;
        ensure!(is_behind, "the cut has not kept the revocation from the nodes of {region}");
        Ok(())
    }

    /// No node of `main` hears the cell any more, but those of the third region do.
    async fn is_not_given_up(&self, region: Region) -> anyhow::Result<()> {
        sleep(FORGOTTEN_AFTER).await;
        let refusal = self.try_to_give_up(region, Region::MAIN.node(0)).await.err();
        let refusal = refusal.with_context(|| format!("{region} is given up while it is alive"))?;
        ensure!(refusal.message().contains("still responds"), "giving up a live cell fails with {refusal}");
        Ok(())
    }

    /// Retention goes by the time at which an entry was made. The smallest cell keeps its own, although most clocks of the cluster differ.
    async fn with_wrong_clocks(&self) -> anyhow::Result<()> {
        let right = self.plan.added.into_iter().min_by_key(|region| self.plan.nodes(*region));
        let right = right.context("no region")?;
        let wrong: Vec<Host> = right.others().flat_map(|region| self.hosts(region)).collect();
        wrong.iter().for_each(|host| host.set_clock(AHEAD_MS, 0));
        sleep(PINGED_WITHIN).await;
        let group = self.begin_group(right, right, self.new_id(right, right).await?).await?;
        let now_ms = SystemClock::shared().now_ms();
        wrong.iter().for_each(|host| host.set_clock(0, 0));
        let is_misdated = self.replicas_where(|reader| {
            let made_at = reader.made_at_ms(group.as_bytes(), 1).ok().flatten();
            made_at.is_some_and(|made_at| made_at.abs_diff(now_ms) > AHEAD_MS.unsigned_abs() / 2)
        });
        ensure!(
            is_misdated.is_empty(),
            "{right} dates its entries by other regions' clocks: {is_misdated:?}"
        );
        Ok(())
    }

    /// A full directory has a quorum, and takes no claim. The other regions invite from their copies.
    async fn with_full_directory(&self, region: Region, devices: &Devices) -> anyhow::Result<()> {
        let hosts = self.hosts(Region::MAIN);
        hosts.iter().for_each(|host| host.set_room(Room::Reserve));
        let is_full = || {
            let state = self.world.node(self.world.leader(0)?)?.quorum.latest();
            state.shards.iter().any(|shard| shard.shard == 0 && shard.is_full).then_some(())
        };
        until("the directory to be full", SETTLED_WITHIN, is_full).await?;
        let deadline = Instant::now() + SERVED_WITHIN;
        let is_one_time = by(deadline, "a claim", self.claim(devices, region)).await?;
        ensure!(!is_one_time, "a full directory hands out a one-time KeyPackage");
        by(deadline, "a new group", self.invites(region)).await?;
        hosts.iter().for_each(|host| host.set_room(Room::Enough));
        Ok(())
    }

    /// Connections to a stalled cell stay open, and nothing answers.
    async fn stall(&self, region: Region) -> anyhow::Result<()> {
        let end = Instant::now() + STALL;
        self.hosts(region).into_iter().for_each(|host| host.freeze(STALL));
        // It is configured only with the stalled nodes.
        self.world.end_gateway(region.0, End::Killed)?;
        self.world.start_gateway(region.0)?;
        self.world.wire().break_off(CLIENTS, gateway_party(region.0));
        let head = GetHeadRequest { group_id: self.first_group(Region::MAIN).to_bytes(), linearizable: true };
        let reading = granted("GetHead", || call!(self.gateway(region), AUTHOR, get_head, head.clone()));
        let other = region.others().last().context("no other region")?;
        tokio::try_join!(
            by(end, "a read of another region's group at the restarted gateway", reading),
            by(end, "a new group in another region", self.invites(other)),
            by(end, "a partial list", self.lists_all_but(Region::MAIN, region)),
        )?;
        sleep_until(end).await;
        Ok(())
    }

    /// Loses the last cell beside `main/1` without a backup, and retires it. Nothing waits for it afterwards.
    pub(super) async fn lose_for_good(&self) -> anyhow::Result<()> {
        let has_nodes = |region: &Region| !self.world.nodes_in(region.name()).is_empty();
        let region = self.plan.added.into_iter().find(has_nodes).context("no cell is left")?;
        self.act(&format!("{region} is lost for good"));
        let shards = BTreeSet::from_iter(self.shards_of(region)?);
        let (lost, kept): (Vec<_>, Vec<_>) =
            self.groups().into_iter().partition(|group| self.shards_with(group).is_subset(&shards));
        self.world.nodes_in(region.name()).into_iter().try_for_each(|node| self.world.lose_node(node))?;
        self.give_up(region, true).await?;
        self.retire(region, shards.into_iter().collect()).await?;

        let (lost, kept) = (&lost, &kept);
        let is_over = async |at: Region| {
            self.lists(at, kept).await?;
            let Some(group) = lost.first() else { return Ok(()) };
            let request = GetHeadRequest { group_id: group.to_bytes(), linearizable: false };
            let is_deleted = async || {
                let answer = call!(self.gateway(at), AUTHOR, get_head, request.clone()).await;
                is_refused(&answer, Reason::GroupClosed).then_some(())
            };
            anyhow::Ok(eventually("a lost group to count as deleted", SERVED_WITHIN, is_deleted).await?)
        };
        try_join_all(Region::ALL.map(is_over)).await.map(drop)
    }

    /// Creates a group in a region, whose Welcome arrives there.
    async fn invites(&self, region: Region) -> anyhow::Result<()> {
        let group = self.begin_group(region, region, self.new_id(region, region).await?).await?;
        self.welcomes_arrive(&[region], &[group], SERVED_WITHIN).await
    }

    fn hosts(&self, region: Region) -> Vec<Host> {
        self.world.nodes_in(region.name()).into_iter().filter_map(|node| self.world.host(node)).collect()
    }
}
