//! A real cluster of three nodes in this process, on real sockets and a real disk.

use std::path::PathBuf;

use ordering_service::{
    dev::{DevCluster, scratch},
    server::Running,
};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Clusters that run at the same time: more would only make each other's elections slow.
static ROOM: Semaphore = Semaphore::const_new(2);

pub struct RealCluster {
    pub cluster: DevCluster,
    /// Where the nodes keep their data.
    pub disk: PathBuf,
    permit: SemaphorePermit<'static>,
}

impl RealCluster {
    pub async fn start() -> Self {
        let permit = ROOM.acquire().await.unwrap();
        let disk = scratch().unwrap();
        let cluster = super::started("the cluster", DevCluster::start(&disk, 3, 2)).await.unwrap();
        Self { cluster, disk, permit }
    }

    pub fn addresses(&self) -> Vec<String> {
        self.cluster.api_addresses()
    }

    /// The nodes one by one, and their place among the clusters.
    pub fn into_nodes(self) -> (Vec<Running>, SemaphorePermit<'static>) {
        (self.cluster.into_nodes(), self.permit)
    }
}
