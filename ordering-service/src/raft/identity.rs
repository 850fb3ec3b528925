//! Who this node is, and the check of everybody who speaks to it.

use concordat_proto::raft::v1::Hello;
use parking_lot::RwLock;

use super::receipts::Receipts;
use crate::types::{NodeId, NodeInfo};

/// The cluster that a node belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// Drawn at random when the cluster was formed.
    pub id: String,
    /// Data shards beside the directory.
    pub data_shards: u32,
}

/// What a node's storage marker says.
#[derive(Debug)]
pub struct Identity {
    pub node_id: NodeId,
    /// Drawn at random when the storage was created.
    pub disk_id: [u8; 16],
    pub(crate) receipts: Receipts,
    cluster: RwLock<Option<Cluster>>,
}

/// Why a peer is not spoken to.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Stranger {
    #[error(
        "the message does not identify its sender: both nodes must run the same version of ordering-service"
    )]
    NoHello,
    #[error(
        "node {node_id} belongs to no cluster, but node {from} expects it in cluster {cluster_id}: its disk was wiped or replaced. \
         Remove node {node_id} from the cluster, then add the machine again under a node id that was never used"
    )]
    NotInCluster { node_id: NodeId, from: NodeId, cluster_id: String },
    #[error(
        "node {node_id} belongs to cluster {expected}, but node {from} belongs to cluster {got}: check the peer addresses"
    )]
    ForeignCluster { node_id: NodeId, from: NodeId, expected: String, got: String },
    #[error("this is node {expected}, but the message is meant for node {got}: check the peer addresses")]
    WrongNode { expected: NodeId, got: NodeId },
    #[error(
        "the message is from node {expected}, but the sender's certificate is for node {got}: give each node its own certificate"
    )]
    WrongCertificate { expected: NodeId, got: NodeId },
    #[error(
        "node {node_id} runs on another disk than the one recorded in the cluster's membership: its data \
         was wiped or replaced, so its votes cannot be trusted. Remove node {node_id}, then add the machine \
         again under a node id that was never used"
    )]
    OtherDisk { node_id: NodeId },
    #[error(
        "the disk of node {node_id} was rolled back: node {witness} has seen it store votes or entries that it no longer has, so it \
         counts for no quorum. Replace the disk: run `admin remove {node_id}` at another node, and start node {node_id} with an empty \
         data directory"
    )]
    RolledBack { node_id: NodeId, witness: NodeId },
}

impl Identity {
    /// As the marker says.
    pub fn new(node_id: NodeId, disk_id: [u8; 16], cluster: Option<Cluster>) -> Self {
        Self { node_id, disk_id, receipts: Receipts::default(), cluster: RwLock::new(cluster) }
    }

    pub(crate) fn with_receipts(self, receipts: Receipts) -> Self {
        Self { receipts, ..self }
    }

    /// The cluster, once the node belongs to one.
    pub fn cluster(&self) -> Option<Cluster> {
        self.cluster.read().clone()
    }

    /// The node joined a cluster; the marker says so already.
    pub fn joined(&self, cluster: Cluster) {
        *self.cluster.write() = Some(cluster);
    }

    /// What this node says to `to`.
    pub fn hello(&self, to: NodeId, to_disk: [u8; 16]) -> Hello {
        Hello {
            cluster_id: self.cluster.read().as_ref().map(|c| c.id.clone()).unwrap_or_default(),
            node_id: self.node_id,
            disk_id: self.disk_id.to_vec().into(),
            to_node_id: to,
            to_disk_id: if to_disk == [0; 16] { Vec::new().into() } else { to_disk.to_vec().into() },
            started_at: Some(self.receipts.started_at()),
            receipt: self.receipts.of(&to_disk),
        }
    }

    /// Checks a message of a peer. `known` is what the membership says about the sender, if it says anything.
    pub fn check(&self, hello: Option<&Hello>, known: Option<&NodeInfo>) -> Result<(), Stranger> {
        let hello = hello.ok_or(Stranger::NoHello)?;
        if hello.to_node_id != self.node_id {
            return Err(Stranger::WrongNode { expected: self.node_id, got: hello.to_node_id });
        }
        let cluster = self.cluster.read();
        let Some(cluster) = cluster.as_ref() else {
            return Err(Stranger::NotInCluster {
                node_id: self.node_id,
                from: hello.node_id,
                cluster_id: hello.cluster_id.clone(),
            });
        };
        if cluster.id != hello.cluster_id {
            return Err(Stranger::ForeignCluster {
                node_id: self.node_id,
                from: hello.node_id,
                expected: cluster.id.clone(),
                got: hello.cluster_id.clone(),
            });
        }
        if !hello.to_disk_id.is_empty() && hello.to_disk_id != self.disk_id[..] {
            return Err(Stranger::OtherDisk { node_id: self.node_id });
        }
        self.receipts.check(hello)?;
        // A node that is not in the membership that this node knows may have been added since.
        if known.is_some_and(|known| hello.disk_id != known.disk_id[..]) {
            return Err(Stranger::OtherDisk { node_id: hello.node_id });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(node_id: NodeId, cluster: Option<&str>) -> Identity {
        let disk = u8::try_from(node_id).expect("small");
        Identity::new(node_id, [disk; 16], cluster.map(|id| Cluster { id: id.into(), data_shards: 2 }))
    }

    fn info(disk: u8) -> NodeInfo {
        NodeInfo { disk_id: [disk; 16], ..NodeInfo::default() }
    }

    #[test]
    fn a_known_peer_is_heard() {
        let hello = node(1, Some("c")).hello(2, [2; 16]);
        assert_eq!(node(2, Some("c")).check(Some(&hello), Some(&info(1))), Ok(()));
        assert_eq!(node(2, Some("c")).check(Some(&hello), None), Ok(()));
    }

    #[test]
    fn strangers_are_refused_with_the_reason() {
        let me = node(2, Some("c"));
        assert_eq!(me.check(None, None), Err(Stranger::NoHello));
        let foreign = node(1, Some("other")).hello(2, [2; 16]);
        assert!(matches!(me.check(Some(&foreign), None), Err(Stranger::ForeignCluster { .. })));
        let misdirected = node(1, Some("c")).hello(3, [3; 16]);
        assert_eq!(me.check(Some(&misdirected), None), Err(Stranger::WrongNode { expected: 2, got: 3 }));
        let hello = node(1, Some("c")).hello(2, [2; 16]);
        assert!(matches!(node(2, None).check(Some(&hello), None), Err(Stranger::NotInCluster { .. })));
    }

    #[test]
    fn a_wiped_disk_is_refused_from_both_ends() {
        let me = node(2, Some("c"));
        let to_the_disk_before = node(1, Some("c")).hello(2, [9; 16]);
        assert_eq!(me.check(Some(&to_the_disk_before), None), Err(Stranger::OtherDisk { node_id: 2 }));
        let hello = node(1, Some("c")).hello(2, [2; 16]);
        assert_eq!(me.check(Some(&hello), Some(&info(9))), Err(Stranger::OtherDisk { node_id: 1 }));
    }
}
