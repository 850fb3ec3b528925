//! What the nodes themselves hold: which shards, with which voters, and which groups.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use anyhow::{Context, bail, ensure};
use concordat_proto::{log::v1 as log, ordering::v1::Catalogue};
use group_log::{Entry, GroupId};
use ordering_service::storage::ShardReader;
use testbed::{check::FinalLogs, wait::until};

use super::{Region, SETTLED_WITHIN, Story};

impl Story {
    /// The newest catalogue that a node has, or had before it crashed.
    pub(super) fn catalogue(&self) -> anyhow::Result<Arc<Catalogue>> {
        let catalogues = self.world.node_ids().into_iter().filter_map(|id| self.world.node(id)?.catalogue());
        let running: Vec<_> = catalogues.collect();
        let mut newest = self.catalogue.lock();
        *newest = running.into_iter().chain(newest.take()).max_by_key(|catalogue| catalogue.version);
        newest.clone().context("no node has a catalogue")
    }

    pub(super) fn shards_of(&self, region: Region) -> anyhow::Result<Vec<u32>> {
        Ok(self.catalogue()?.shards_of(&region.cell()).collect())
    }

    /// The running nodes, and their data shards, whose state satisfies `holds`.
    pub(super) fn replicas_where(&self, holds: impl Fn(&ShardReader) -> bool) -> Vec<(u64, u32)> {
        let mut found = Vec::new();
        for id in self.world.node_ids() {
            let Some(node) = self.world.node(id) else { continue };
            for shard in node.shards.get().into_iter().flat_map(|shards| shards.iter()) {
                if shard.id() != 0 && holds(shard.reader()) {
                    found.push((id, shard.id()));
                }
            }
        }
        found
    }

    /// The shards in which some running node has this group.
    pub(super) fn shards_with(&self, group: &GroupId) -> BTreeSet<u32> {
        let has_it = |reader: &ShardReader| reader.head(group.as_bytes()).is_ok_and(|head| head.is_some());
        self.replicas_where(has_it).into_iter().map(|(_, shard)| shard).collect()
    }

    /// A group's log as one node has it. Empty if the node has none.
    pub(super) fn log_at(&self, node: u64, group: &GroupId) -> anyhow::Result<Vec<log::Entry>> {
        let (node, mut log) = (self.world.node(node).context("a node does not run")?, Vec::new());
        for shard in node.shards.get().context("a node has no shards")?.iter().filter(|shard| shard.id() != 0)
        {
            loop {
                let page = shard.reader().entries(group.as_bytes(), log.len() as u64, usize::MAX, 1 << 20)?;
                if page.is_empty() {
                    break;
                }
                log.extend(page);
            }
        }
        Ok(log)
    }

    /// The logs of a region's load, as each node of their present cell has them.
    pub(super) fn logs(&self, region: Region) -> anyhow::Result<FinalLogs> {
        let mut logs = FinalLogs::new();
        for group in self.loads[region.index()].groups() {
            let mut copies = BTreeMap::new();
            let home = self.shards_with(&group).first().and_then(|shard| self.new_home(*shard));
            for node in self.world.nodes_in(home.unwrap_or(region).name()) {
                let log = self.log_at(node, &group)?.into_iter().map(Entry::try_from);
                copies.insert(format!("node-{node}"), log.collect::<Result<_, _>>()?);
            }
            logs.insert(group, copies);
        }
        Ok(logs)
    }

    /// No disk has a shard of another cell, and each group is in one shard of its region.
    pub(super) fn check_placement(&self) -> anyhow::Result<()> {
        for region in Region::ALL {
            let own = self.shards_of(region)?;
            for id in self.world.nodes_in(region.name()) {
                let storage = self.world.node(id).context("a node does not run")?.storage.clone();
                let mut stored = storage.shards();
                // A new node of `main/1` has the cluster's first shards even if they have moved, but they stay empty.
                stored.retain(|shard| {
                    self.new_home(*shard).is_none()
                        || !storage.kept_rows(*shard).is_ok_and(|rows| rows.is_empty())
                });
                let is_own = stored.iter().all(|shard| *shard == 0 || own.contains(shard));
                ensure!(is_own, "node {id} stores the shards {stored:?}, and its cell has {own:?}");
            }
            for group in self.loads[region.index()].groups() {
                let shards = Vec::from_iter(self.shards_with(&group));
                let is_at_home = matches!(shards[..], [shard] if own.contains(&shard) || self.moved.lock().get(&shard) == Some(&region));
                ensure!(is_at_home, "a group of {region} is in the shards {shards:?}, not in one of {own:?}");
            }
        }
        Ok(())
    }

    /// Waits until every node sees its cell's nodes as the voters of its shards, and all nodes as members of the directory.
    pub(super) async fn voters_are_the_cells(&self) -> anyhow::Result<()> {
        if until("", SETTLED_WITHIN, || self.check_voters().ok()).await.is_err() {
            self.check_voters()?;
        }
        Ok(())
    }

    fn check_voters(&self) -> anyhow::Result<()> {
        let all = self.world.node_ids();
        for region in Region::ALL {
            let cell = self.world.nodes_in(region.name());
            let data = self.shards_of(region)?.into_iter().map(|shard| (shard, cell.clone(), cell.clone()));
            for (shard, voters, members) in data.chain([(0, self.world.nodes_in("main"), all.clone())]) {
                for id in &cell {
                    let found = (|| Some(self.world.node(*id)?.shards.get()?.get(shard)?.membership()))();
                    let Some(found) = found else { bail!("node {id} does not run shard {shard}") };
                    let is_right = *found.get_joint_config() == [BTreeSet::from_iter(voters.clone())]
                        && found.nodes().map(|(id, _)| id).eq(&members);
                    ensure!(
                        is_right,
                        "node {id} has {found} in shard {shard}, not {voters:?} of {members:?}"
                    );
                }
            }
        }
        Ok(())
    }

    /// How far each running node of a region has applied the directory.
    pub(super) fn directory_indexes(&self, region: Region) -> Vec<Option<u64>> {
        let index = |id| Some(self.world.node(id)?.shards.get()?.get(0)?.reader().last_applied()?.index);
        self.world.nodes_in(region.name()).into_iter().map(index).collect()
    }
}
