//! What an operator does: forms the cluster, replaces nodes, and repairs everything at the end of a run.

use std::time::Duration;

use testbed::{
    cluster::{AdminClient, AdminError},
    wait::eventually,
};
use tokio::time::{sleep, timeout};

use super::{World, node_address};

/// The number of a node that takes the place of a damaged one is so much higher.
const SPARE_NODES: u64 = 20;
/// A node that was started answers after this time.
const STARTED_WITHIN: Duration = Duration::from_secs(30);
/// An operator has a change of the cluster carried out within this time, whatever goes wrong meanwhile.
const CHANGED_WITHIN: Duration = Duration::from_secs(300);
/// An operator takes a node that has not answered within this time for dead, and asks another one.
const ASKED_AGAIN_AFTER: Duration = Duration::from_secs(4);

impl World {
    /// Waits until a node answers.
    pub async fn answers(&self, id: u64) -> anyhow::Result<()> {
        let admin = self.admin(id);
        let answers = eventually(format!("node {id} to answer"), STARTED_WITHIN, async || {
            admin.status().await.ok().map(drop)
        });
        Ok(answers.await?)
    }

    /// Forms a cluster of all nodes.
    pub async fn bootstrap(&self) -> anyhow::Result<()> {
        let ids = self.node_ids();
        for id in &ids {
            self.answers(*id).await?;
        }
        let nodes = ids.iter().map(|id| node_address(*id)).collect();
        self.admin(ids[0]).bootstrap(nodes, self.common.data_shards).await?;
        Ok(())
    }

    /// Puts a new node in the place of another one, whose process ends when it is out of the cluster.
    pub async fn replace_node(&self, old: u64, new: u64) -> anyhow::Result<()> {
        if !self.has_node(old) || self.has_node(new) {
            return Ok(());
        }
        self.start_node(new)?;
        self.add_voter_through_others(new, old).await?;
        let remove = async |admin: AdminClient| remove_once(admin, old).await;
        self.change("remove the old node", old, remove).await?;
        self.change("remove the old node again, as after a lost answer", old, remove).await?;
        self.stop_node(old).await?;
        self.nodes.lock().remove(&old);
        Ok(())
    }

    /// Adds a running node to the cluster, unless it is a voter already.
    pub async fn add_voter(&self, id: u64) -> anyhow::Result<()> {
        self.add_voter_through_others(id, id).await
    }

    async fn add_voter_through_others(&self, id: u64, except: u64) -> anyhow::Result<()> {
        let address = node_address(id);
        self.change("add the new node", except, async |admin| admin.add_learner(address.clone()).await)
            .await?;
        self.change("promote the new node", except, async |admin| admin.promote(id).await).await
    }

    /// Asks one node after another, but not `except`, until one has carried it out.
    pub(super) async fn change(
        &self,
        what: &str,
        except: u64,
        call: impl AsyncFn(AdminClient) -> Result<(), AdminError>,
    ) -> anyhow::Result<()> {
        let change = eventually(format!("an operator to {what}"), CHANGED_WITHIN, async || {
            for member in self.members().into_iter().filter(|member| member.id != except) {
                match timeout(ASKED_AGAIN_AFTER, call(member.admin)).await {
                    Ok(Ok(())) => return Some(()),
                    Ok(Err(error)) => tracing::info!("{error}"),
                    Err(error) => tracing::info!("{error}"),
                }
            }
            None
        });
        Ok(change.await?)
    }

    /// Everything goes as it should again: all ways are open, all clocks right, and all nodes and gateways run.
    pub async fn heal(&self) -> anyhow::Result<()> {
        let nodes = self.node_ids();
        let gateways: Vec<u64> = self.gateways.lock().keys().copied().collect();
        self.wire.mend_all();
        nodes.iter().filter_map(|id| self.host(*id)).for_each(|host| host.set_clock(0, 0));
        for id in nodes.iter().copied().filter(|id| !self.is_damaged(*id)) {
            self.start_again(id)?;
        }
        for number in gateways {
            if !self.is_gateway_up(number) {
                self.start_gateway(number)?;
            }
        }
        for id in nodes.into_iter().filter(|id| self.is_damaged(*id)) {
            self.replace_node(id, id + SPARE_NODES).await?;
        }
        sleep(Duration::from_millis(1)).await;
        Ok(())
    }

    fn is_damaged(&self, id: u64) -> bool {
        self.nodes.lock().get(&id).is_some_and(|process| process.damaged)
    }
}

pub(super) async fn remove_once(admin: AdminClient, id: u64) -> Result<(), AdminError> {
    match admin.remove(id).await {
        // An earlier call was carried out, and its answer was lost.
        Err(error) if error.to_string().contains("a node of this cluster") => Ok(()),
        answer => answer,
    }
}
