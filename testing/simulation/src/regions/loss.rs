//! A cell is lost with all its disks, and is restored from a backup while the other regions go on.

use std::{path::Path, time::Duration};

use anyhow::{Context, ensure};
use concordat_proto::gateway::v1::ReadEntriesRequest;
use futures::future::try_join_all;
use group_log::GroupId;
use mls_client::{GroupKind, NewGroup};
use testbed::wait::until;
use tokio::time::sleep;

use super::{
    Region, SETTLED_WITHIN, Story,
    accounts::Devices,
    calls::{call, granted},
    load::Logs,
};
use crate::world::{End, successor_of};

const BACKUP: &str = "backup";
/// The directory deletes a departure within this time after the last shard has processed it.
const DEPARTURE_DROPPED_WITHIN: Duration = Duration::from_millis(1_500);
/// The only member of a DeMLS group, of which gateways keep copies.
const DIARIST: &str = "dan";

impl Story {
    pub(super) async fn lose_and_restore(&self, devices: &Devices) -> anyhow::Result<()> {
        let region = self.plan.lost;
        self.act(&format!("{region} is backed up"));
        let (diary, saved) = self.back_up_and_go_on(region).await.context("before the loss of a cell")?;
        // The backup has this device's rows, and the directory no longer has its departure when the cell is lost.
        self.revoke(devices, &devices.doomed[2]).await?;
        self.is_forgotten(&devices.doomed[2]).await?;
        sleep(DEPARTURE_DROPPED_WITHIN).await;
        let last = self.check_history(region).await?;

        self.act(&format!("{region} is lost"));
        let nodes = self.world.nodes_in(region.name());
        nodes.iter().try_for_each(|node| self.world.lose_node(*node))?;
        let others_go_on = async {
            self.revoke(devices, &devices.doomed[3]).await?;
            for other in region.others() {
                self.begin_group(other, other, self.own_id()).await?;
            }
            self.lists_are_whole_or_fail().await
        };
        tokio::try_join!(self.give_up(region, false), others_go_on).context("while a cell is lost")?;

        self.act(&format!("{region} is restored"));
        let restored = async {
            self.restore(region, &nodes).await?;
            let logs = self.restored_logs(region, &saved, &last)?;
            self.restart_gateways().await?;
            self.loads[region.index()].resume(&logs, self.draw(u64::MAX));
            self.copies_follow_the_log(region, &diary).await?;
            self.begin_group(region, region, self.new_id(region, region).await?).await?;
            try_join_all(devices.doomed[2..4].iter().map(|device| self.is_forgotten(device))).await.map(drop)
        };
        restored.await.context("after the restore of a cell")
    }

    /// Makes the backup, and then entries that it lacks. Returns a DeMLS group that every gateway has a copy of, and the logs before the backup.
    async fn back_up_and_go_on(&self, region: Region) -> anyhow::Result<(GroupId, Logs)> {
        let at = Region::ALL[self.draw(3) as usize];
        let (diarist, id) = (self.gateway(at).client(DIARIST, 1)?, self.new_id(at, region).await?);
        diarist.publish_key_packages().await?;
        let diary = NewGroup { id: Some(id), kind: GroupKind::Demls, ..NewGroup::default() };
        let diary = diarist.create_group(diary).await?;
        diarist.send(&diary, "before the backup").await?;

        let longest = |(group, copies): (_, std::collections::BTreeMap<_, _>)| {
            Some((group, copies.into_values().max_by_key(Vec::len)?))
        };
        let saved = self.logs(region)?.into_iter().filter_map(longest).collect();
        self.back_up(region, Path::new(BACKUP)).await?;

        diarist.update(&diary).await?;
        for number in 0..3 {
            diarist.send(&diary, format!("{number} after the backup")).await?;
        }
        // The cursors of inboxes pass the end of the backup, in every shard.
        for shard in self.shards_of(region)? {
            self.begin_group(region, region, self.id_in(shard)?).await?;
        }
        self.welcomes_arrive(&Region::ALL, &self.groups(), SETTLED_WITHIN).await?;
        try_join_all(Region::ALL.map(|at| self.read_diary(at, &diary))).await?;
        Ok((diary, saved))
    }

    /// Restores the first node, and starts it and the empty others in a drawn order.
    async fn restore(&self, region: Region, lost: &[u64]) -> anyhow::Result<()> {
        self.rules.forget(&self.shards_of(region)?);
        let first = lost[self.draw(lost.len() as u64) as usize];
        self.world.restore_node(successor_of(first), Path::new(BACKUP)).await?;
        let start = async |node: &u64| {
            self.dawdle(1_500).await;
            self.world.start_node(successor_of(*node))
        };
        try_join_all(lost.iter().map(start)).await?;
        self.voters_are_the_cells().await?;
        // A node can be a voter before it has applied all that the others have.
        let is_level = || {
            let logs = self.logs(region).ok()?;
            logs.values()
                .all(|copies| copies.values().all(|log| Some(log) == copies.values().next()))
                .then_some(())
        };
        Ok(until("the restored nodes to have the same logs", SETTLED_WITHIN, is_level).await?)
    }

    /// Each log has what it had before the backup, and is a beginning of what it was last.
    fn restored_logs(&self, region: Region, saved: &Logs, last: &Logs) -> anyhow::Result<Logs> {
        let mut logs = Logs::new();
        for (group, copies) in self.logs(region)? {
            let log = copies.into_values().next().context("no node")?;
            let (before, last) = (saved.get(&group).map_or(&[][..], Vec::as_slice), &last[&group]);
            ensure!(
                log.starts_with(before) && last.starts_with(&log),
                "a log had {} entries before the backup and {} in the end, and is restored with other {}",
                before.len(),
                last.len(),
                log.len()
            );
            if !log.is_empty() {
                logs.insert(group, log);
            }
        }
        ensure!(logs.len() == saved.len(), "{} groups were saved, and {} restored", saved.len(), logs.len());
        Ok(logs)
    }

    async fn restart_gateways(&self) -> anyhow::Result<()> {
        let restart = async |at: Region| {
            self.dawdle(1_000).await;
            self.world.end_gateway(at.0, End::Killed)?;
            self.world.start_gateway(at.0)
        };
        try_join_all(Region::ALL.map(restart)).await?;
        Ok(())
    }

    /// No gateway serves entries that the restore has lost, and the group can be used again.
    async fn copies_follow_the_log(&self, region: Region, diary: &GroupId) -> anyhow::Result<()> {
        let follows = async |at: Region| {
            let served = self.read_diary(at, diary).await?;
            let logs = self.world.nodes_in(region.name()).into_iter().map(|node| self.log_at(node, diary));
            let logs = logs.collect::<Result<Vec<_>, _>>()?;
            let log = logs.into_iter().max_by_key(Vec::len).unwrap_or_default();
            ensure!(
                served.len() <= log.len() && served.iter().zip(&log).all(|(hash, of)| *hash == of.chain_hash),
                "{at} serves {} entries of a DeMLS group that are not the first of its {}",
                served.len(),
                log.len()
            );
            Ok(())
        };
        try_join_all(Region::ALL.map(follows)).await?;
        let diarist = self.gateway(Region::ALL[self.draw(3) as usize]).client(DIARIST, 1)?;
        diarist.rejoin(diary).await.context("rejoining a restored DeMLS group")?;
        diarist.send(diary, "after the restore").await?;
        try_join_all(Region::ALL.map(follows)).await.map(drop)
    }

    /// The chain hashes of the entries that a gateway serves.
    async fn read_diary(&self, at: Region, diary: &GroupId) -> anyhow::Result<Vec<bytes::Bytes>> {
        let request = ReadEntriesRequest { group_id: diary.to_bytes(), ..Default::default() };
        let read = || call!(self.gateway(at), DIARIST, read_entries, request.clone());
        let page = granted(&format!("a read of a DeMLS group in {at}"), read).await?;
        Ok(page.entries.into_iter().map(|entry| entry.chain_hash).collect())
    }
}
