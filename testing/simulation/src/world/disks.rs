//! What operators do with disks although the manual warns against it: reusing a node id, and rolling a disk back.

use std::time::Duration;

use anyhow::Context;
use mls_client::GroupId;
use testbed::{cluster::AdminClient, wait::until};
use tokio::time::{Instant, sleep};

use super::{End, World, node_address, operator::remove_once};
use crate::machine::copy_disk;

/// After this time, the nodes have stored the receipts of one another's disks.
const RECEIPTS_STORED_AFTER: Duration = Duration::from_secs(7);
/// A node that has just been started gets its first entries, or learns of its rollback, within this time.
const CONTACTED_WITHIN: Duration = Duration::from_secs(30);

impl World {
    /// Forms a cluster of node 1 alone, and then adds all others. If `has_snapshot`, takes a snapshot of node 1 in between.
    pub async fn grow(&self, has_snapshot: bool) -> anyhow::Result<()> {
        self.answers(1).await?;
        self.admin(1).bootstrap(vec![node_address(1)], self.common.data_shards).await?;
        if has_snapshot {
            self.take_snapshot(1)?;
        }
        for id in self.node_ids().into_iter().skip(1) {
            self.add_voter(id).await?;
        }
        Ok(())
    }

    /// Removes a node, and starts it under the same id with an empty disk. It belongs to no cluster then.
    pub async fn empty_node(&self, id: u64) -> anyhow::Result<()> {
        let remove = async |admin: AdminClient| remove_once(admin, id).await;
        self.change("remove the node", id, remove).await?;
        self.replace_disk(id, "emptied")?;
        Ok(self.start_again(id)?)
    }

    /// Returns as soon as a node has copied the beginning of a log, or after a while.
    pub async fn begins_to_copy(&self, id: u64) {
        let has_entries =
            || Some(self.node(id)?.shards.get()?.iter().any(|shard| shard.progress().last.is_some()));
        let deadline = Instant::now() + CONTACTED_WITHIN;
        // More often than `until` looks, because the next entries follow within a round trip.
        while has_entries() != Some(true) && Instant::now() < deadline {
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Copies the disk of a running node, as a snapshot of its volume does.
    pub fn take_snapshot(&self, id: u64) -> anyhow::Result<()> {
        let disk = self.disk(id).context("no such node")?;
        Ok(copy_disk(&disk, &self.dir.join(format!("node-{id}-snapshot")), false)?)
    }

    /// Makes every node store something, and waits until the others could prove that even after their own restart.
    pub async fn outdate_snapshots(&self) -> anyhow::Result<()> {
        self.client.assign(&GroupId::new("after the snapshot")?, 1, CONTACTED_WITHIN).await?;
        sleep(RECEIPTS_STORED_AFTER).await;
        Ok(())
    }

    /// Ends a node, and starts it from its snapshot. An operator has to put another one in its place.
    pub fn roll_back(&self, id: u64) -> anyhow::Result<()> {
        self.replace_disk(id, "snapshot")?;
        self.nodes.lock().get_mut(&id).context("no such node")?.damaged = true;
        Ok(self.start_again(id)?)
    }

    /// Fails unless the node reports its rollback, and the remedy.
    pub async fn names_its_rollback(&self, id: u64) -> anyhow::Result<()> {
        self.start_again(id)?;
        let named = || {
            Some(ordering_service::status::status(&*self.node(id)?)).filter(|status| status.is_rolled_back)
        };
        let status = until(format!("node {id} to notice its rollback"), CONTACTED_WITHIN, named).await?;
        anyhow::ensure!(status.not_ready.contains("Replace the disk"), "no remedy in {:?}", status.not_ready);
        Ok(())
    }

    fn replace_disk(&self, id: u64, name: &str) -> anyhow::Result<()> {
        self.end_node(id, End::Killed)?;
        self.nodes.lock().get_mut(&id).context("no such node")?.dir =
            self.dir.join(format!("node-{id}-{name}"));
        Ok(())
    }
}
