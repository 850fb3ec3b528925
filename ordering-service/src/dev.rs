//! A whole cluster in one process, on loopback: the embedded default, and the ground for tests.

use std::{
    cell::RefCell,
    fs, io,
    path::{Path, PathBuf},
};

use concordat_proto::ordering::v1::{BootstrapRequest, NodeAddress};
use tempfile::TempDir;
use tokio::net::TcpSocket;

use crate::{
    cluster::bootstrap::{bootstrap, is_complete},
    config::Config,
    error::ApiError,
    server::{Addresses, Running, Seams, ServeError, Server},
    types::NodeId,
};

/// Why the cluster could not be started.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    #[error("node {node_id}: {source}")]
    Node { node_id: NodeId, source: ServeError },
    #[error("the cluster could not be formed: {0}")]
    Bootstrap(#[from] ApiError),
    #[error("{path}: {source}")]
    Ports { path: PathBuf, source: io::Error },
}

pub struct DevCluster {
    nodes: Vec<Running>,
}

impl DevCluster {
    /// Starts `nodes` nodes with their data below `dir`, and forms a cluster with `data_shards` data shards (0 for the default) out
    /// of them unless they are one already.
    ///
    /// # Errors
    /// A node that can not be started. Nodes that were started before it are dropped.
    pub async fn start(dir: &Path, nodes: u64, data_shards: u32) -> Result<Self, DevError> {
        Self::start_with(dir, nodes, data_shards, Seams::system(), |_| {}).await
    }

    /// Starts a cluster with other seams, and with configurations adjusted by `adjust`.
    pub async fn start_with(
        dir: &Path,
        nodes: u64,
        data_shards: u32,
        seams: Seams,
        adjust: impl Fn(&mut Config),
    ) -> Result<Self, DevError> {
        Self::start_each(dir, nodes, data_shards, |_| seams.clone(), adjust).await
    }

    /// Starts a cluster with seams of its own for each node.
    pub async fn start_each(
        dir: &Path,
        nodes: u64,
        data_shards: u32,
        seams: impl Fn(NodeId) -> Seams,
        adjust: impl Fn(&mut Config),
    ) -> Result<Self, DevError> {
        let mut cluster = Self { nodes: Vec::new() };
        for node_id in 1..=nodes.max(1) {
            let mut config = local_config(dir, node_id)?;
            adjust(&mut config);
            cluster.nodes.push(start_node(dir, config, seams(node_id)).await?);
        }
        let first = cluster.nodes[0].node();
        if !is_complete(first).await? {
            let nodes = cluster
                .nodes
                .iter()
                .map(|n| node_address(n.node().identity.node_id, n.addresses()))
                .collect();
            bootstrap(first, BootstrapRequest { nodes, data_shards }).await?;
        }
        for node in &cluster.nodes {
            node.readiness().ready().await;
        }
        Ok(cluster)
    }

    pub fn nodes(&self) -> &[Running] {
        &self.nodes
    }

    /// host:port of every node's ordering API.
    pub fn api_addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|n| n.addresses().api.to_string()).collect()
    }

    pub async fn stop(self) {
        for node in self.nodes {
            node.stop().await;
        }
    }

    /// Takes the nodes out, for whoever wants to stop and start them one by one.
    pub fn into_nodes(self) -> Vec<Running> {
        self.nodes
    }
}

thread_local! {
    static SCRATCH: RefCell<Vec<TempDir>> = const { RefCell::new(Vec::new()) };
    static RESERVED: RefCell<Vec<TcpSocket>> = const { RefCell::new(Vec::new()) };
}

/// A folder for a test whose cluster is dropped, not stopped. It goes with the thread that asked for it, so after the test's runtime, which
/// closes the databases: they write what they have in memory then, and RocksDB waits for seconds if it can not.
pub fn scratch() -> io::Result<PathBuf> {
    let folder = TempDir::new()?;
    let path = folder.path().to_owned();
    SCRATCH.with_borrow_mut(|kept| kept.push(folder));
    Ok(path)
}

/// An address that the kernel gives to nobody else while this thread lives, so that a stopped node can start again. Only Linux lets a node
/// listen beside the socket that holds it.
fn reserve_address() -> io::Result<String> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(([127, 0, 0, 1], 0).into())?;
    let address = socket.local_addr()?.to_string();
    RESERVED.with_borrow_mut(|reserved| reserved.push(socket));
    Ok(address)
}

/// The configuration of a node below `dir`: on the ports that it had before, or on free ones.
pub fn local_config(dir: &Path, node_id: NodeId) -> Result<Config, DevError> {
    let mut config = Config::local(node_id, dir.join(format!("node-{node_id}")));
    let path = ports_file(dir, node_id);
    match fs::read_to_string(&path) {
        Ok(text) => {
            let mut ports = text.split_whitespace();
            if let (Some(api), Some(peers)) = (ports.next(), ports.next()) {
                config.listen = format!("127.0.0.1:{api}");
                config.peer_listen = format!("127.0.0.1:{peers}");
            }
            Ok(config)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if cfg!(target_os = "linux") {
                let reserve =
                    || reserve_address().map_err(|source| DevError::Ports { path: path.clone(), source });
                (config.listen, config.peer_listen) = (reserve()?, reserve()?);
            }
            Ok(config)
        }
        Err(source) => Err(DevError::Ports { path, source }),
    }
}

/// Starts one node, and remembers its ports: the cluster's membership names them.
pub async fn start_node(dir: &Path, config: Config, seams: Seams) -> Result<Running, DevError> {
    let node_id = config.node_id.unwrap_or_default();
    let node = Server::start(config, seams).await.map_err(|source| DevError::Node { node_id, source })?;
    let path = ports_file(dir, node_id);
    let ports = format!("{} {}\n", node.addresses().api.port(), node.addresses().peers.port());
    fs::write(&path, ports).map_err(|source| DevError::Ports { path, source })?;
    Ok(node)
}

/// How a node's addresses are told to the cluster.
pub fn node_address(node_id: NodeId, addresses: Addresses) -> NodeAddress {
    NodeAddress {
        node_id,
        peer_address: addresses.peers.to_string(),
        address: addresses.api.to_string(),
        site: String::new(),
    }
}

fn ports_file(dir: &Path, node_id: NodeId) -> PathBuf {
    dir.join(format!("node-{node_id}.ports"))
}
