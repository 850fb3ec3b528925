//! Which cluster this gateway belongs to.
//!
//! A restore makes a new cluster, often at the addresses of the old one, and nodes of the old one may come back at any time. A gateway that
//! used both would split its groups. So it binds to one cluster for the life of the process, and ignores the nodes of any other.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use concordat_proto::{catalogue::CATALOGUE_KEY, ordering::v1::QuorumState};
use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};
use tonic::{Request, Status, metadata::AsciiMetadataValue, service::Interceptor};

use super::QuorumBoard;
use crate::limits::NODES_MAX;

/// The metadata key that names the cluster a call is meant for. Nodes of any other refuse the call.
const CLUSTER_KEY: &str = "concordat-cluster";

/// The cluster of this gateway, and the cluster that each node has named.
pub struct Binding {
    own: watch::Sender<Option<String>>,
    header: OnceLock<AsciiMetadataValue>,
    configured: BTreeSet<String>,
    /// A node's report counts for so long.
    ttl: Duration,
    nodes: Mutex<Nodes>,
}

#[derive(Default)]
struct Nodes {
    /// The last report of each node, by address.
    heard: BTreeMap<String, Heard>,
    /// Configured nodes that have neither answered nor failed to.
    untried: BTreeSet<String>,
}

struct Heard {
    /// Empty if the node belongs to none yet.
    cluster: String,
    has_quorum: bool,
    fresh_until: Instant,
}

/// What an operator should know about the nodes that answer.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Survey {
    /// Nodes that answer and belong to another cluster.
    pub foreign_nodes: usize,
    /// Why the gateway cannot serve, if other clusters are the reason.
    pub problem: Option<String>,
}

impl Binding {
    /// Binds to `cluster_id`, or without one to the cluster that the `configured` nodes turn out to belong to.
    pub(super) fn with_ttl(cluster_id: Option<String>, configured: &[String], ttl: Duration) -> Arc<Self> {
        let configured: BTreeSet<String> = configured.iter().cloned().collect();
        let nodes = Mutex::new(Nodes { untried: configured.clone(), ..Nodes::default() });
        let binding = Self { own: watch::Sender::new(None), header: OnceLock::new(), configured, ttl, nodes };
        if let Some(id) = cluster_id {
            binding.bind(id);
        }
        Arc::new(binding)
    }

    /// The id of the cluster, once it is known. It never changes afterwards.
    pub fn cluster_id(&self) -> watch::Receiver<Option<String>> {
        self.own.subscribe()
    }

    /// Takes in a node's report. Returns whether the node may be used.
    pub(super) fn report(&self, address: &str, state: &QuorumState, now: Instant) -> bool {
        let has_quorum = state.shards.iter().any(|shard| shard.has_quorum);
        let mut nodes = self.nodes.lock();
        nodes.untried.remove(address);
        if nodes.heard.len() > 2 * NODES_MAX {
            nodes.heard.retain(|_, heard| heard.is_fresh(now));
        }
        let heard = Heard { cluster: state.cluster_id.clone(), has_quorum, fresh_until: now + self.ttl };
        let before = nodes.heard.insert(address.to_owned(), heard);
        let is_unbound = self.own.borrow().is_none();
        if is_unbound && let Some(id) = self.choose(&nodes, now) {
            tracing::info!(cluster = id, "this gateway is now bound to this cluster");
            self.bind(id.to_owned());
            nodes.heard.iter().for_each(|(address, heard)| self.warn_if_foreign(address, heard));
        } else if before.is_none_or(|before| before.cluster != state.cluster_id) {
            self.warn_if_foreign(address, &nodes.heard[address]);
        }
        self.allows(&nodes, address)
    }

    /// The node does not answer. If it was foreign it stays so until it says otherwise.
    pub(super) fn unreachable(&self, address: &str) {
        self.nodes.lock().untried.remove(address);
    }

    /// Whether calls may go to the node: the gateway is bound, and the node has not named another cluster.
    pub(super) fn is_usable(&self, address: &str) -> bool {
        self.allows(&self.nodes.lock(), address)
    }

    /// Whether the gateway is bound and the node has named another cluster.
    pub(super) fn is_foreign(&self, address: &str) -> bool {
        self.nodes.lock().heard.get(address).is_some_and(|heard| self.is_other(heard))
    }

    pub(crate) fn survey(&self, now: Instant) -> Survey {
        let nodes = self.nodes.lock();
        let foreign_nodes = nodes.fresh(now).filter(|heard| self.is_other(heard)).count();
        let serving = nodes.clusters_with_quorum(now);
        let names = || serving.iter().copied().collect::<Vec<_>>().join(", ");
        let problem = match self.own.borrow().as_deref() {
            None if serving.len() > 1 => Some(format!(
                "the nodes belong to several clusters that each have a quorum ({}); choose one with --cluster-id",
                names()
            )),
            // A quorum of the old cluster, seen while the own one is merely unreachable, looks the same; so nothing moves by itself.
            Some(own) if !serving.is_empty() && nodes.fresh(now).all(|heard| heard.cluster != own) => {
                Some(format!(
                    "this gateway belongs to cluster {own}, but only nodes of {} answer; if that is the restored cluster, restart with \
                     --cluster-id",
                    names()
                ))
            }
            _ => None,
        };
        Survey { foreign_nodes, problem }
    }

    /// The only cluster with a quorum; without any quorum, the cluster that all configured nodes name. A single node without a quorum may be
    /// a leftover, and so may the first quorum that answers: every configured node is asked first.
    fn choose<'a>(&self, nodes: &'a Nodes, now: Instant) -> Option<&'a str> {
        if !nodes.untried.is_empty() {
            return None;
        }
        let mut candidates = nodes.clusters_with_quorum(now);
        if candidates.is_empty() {
            for address in &self.configured {
                candidates.insert(&nodes.heard.get(address).filter(|heard| heard.is_fresh(now))?.cluster);
            }
        }
        candidates.first().copied().filter(|id| candidates.len() == 1 && !id.is_empty())
    }

    fn bind(&self, id: String) {
        if let Ok(header) = id.parse() {
            let _ = self.header.set(header);
        }
        self.own.send_replace(Some(id));
    }

    fn allows(&self, nodes: &Nodes, address: &str) -> bool {
        let is_bound = self.own.borrow().is_some();
        is_bound && !nodes.heard.get(address).is_some_and(|heard| self.is_other(heard))
    }

    fn is_other(&self, heard: &Heard) -> bool {
        !heard.cluster.is_empty() && self.own.borrow().as_ref().is_some_and(|own| *own != heard.cluster)
    }

    fn warn_if_foreign(&self, address: &str, heard: &Heard) {
        if self.is_other(heard) {
            tracing::warn!(
                node = address,
                its_cluster = heard.cluster,
                own_cluster = self.own.borrow().as_deref(),
                "a node of another cluster is ignored; stop it, or move this gateway to its cluster with --cluster-id"
            );
        }
    }
}

impl Nodes {
    fn fresh(&self, now: Instant) -> impl Iterator<Item = &Heard> {
        self.heard.values().filter(move |heard| heard.is_fresh(now))
    }

    fn clusters_with_quorum(&self, now: Instant) -> BTreeSet<&str> {
        self.fresh(now).filter(|heard| heard.has_quorum).map(|heard| heard.cluster.as_str()).collect()
    }
}

impl Heard {
    fn is_fresh(&self, now: Instant) -> bool {
        now <= self.fresh_until
    }
}

/// Names the cluster in every call, and the catalogue that this process started with. Another node may take over an address between two reports, and only the node can notice that in time.
#[derive(Clone)]
pub struct NameCluster(pub(super) Arc<Binding>, pub(super) Arc<QuorumBoard>);

impl Interceptor for NameCluster {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(header) = self.0.header.get() {
            request.metadata_mut().insert(CLUSTER_KEY, header.clone());
        }
        let version =
            self.1.cells.first().map_or(AsciiMetadataValue::from_static("0"), |first| first.version.into());
        if !request.metadata().contains_key(CATALOGUE_KEY) {
            request.metadata_mut().insert(CATALOGUE_KEY, version);
        }
        Ok(request)
    }
}

/// A request that depends on no copy of a data shard, and so is not refused after a cell's restore.
pub(crate) fn despite_restores<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(CATALOGUE_KEY, u64::MAX.into());
    request
}

#[cfg(test)]
mod tests {
    use concordat_proto::ordering::v1::ShardQuorum;

    use super::*;
    use crate::limits::QUORUM_REPORT_TTL;

    fn state(cluster: &str, has_quorum: bool) -> QuorumState {
        let shards = vec![ShardQuorum { shard: 0, has_quorum, ..ShardQuorum::default() }];
        QuorumState { cluster_id: cluster.into(), shards, ..QuorumState::default() }
    }

    fn binding(cluster_id: Option<&str>) -> Arc<Binding> {
        Binding::with_ttl(
            cluster_id.map(Into::into),
            &["a".into(), "b".into(), "c".into()],
            QUORUM_REPORT_TTL,
        )
    }

    fn bound(binding: &Binding) -> Option<String> {
        binding.cluster_id().borrow().clone()
    }

    #[test]
    fn a_leftover_node_without_a_quorum_does_not_bind_a_new_gateway() {
        let (binding, now) = (binding(None), Instant::now());
        binding.unreachable("a");
        binding.unreachable("b");
        assert!(!binding.report("c", &state("old", false), now));
        assert_eq!(bound(&binding), None);
        assert!(binding.report("a", &state("new", true), now));
        assert!(!binding.is_usable("c") && binding.is_usable("b"));
        assert_eq!(binding.survey(now), Survey { foreign_nodes: 1, problem: None });
    }

    #[test]
    fn a_new_gateway_does_not_choose_between_two_quorums_whichever_answers_first() {
        let (binding, now) = (binding(None), Instant::now());
        for (node, cluster) in [("b", "old"), ("c", "old"), ("a", "new")] {
            assert!(!binding.report(node, &state(cluster, true), now));
        }
        assert!(binding.survey(now).problem.unwrap().contains("new, old"));
        assert!(binding.report("a", &state("new", true), now + QUORUM_REPORT_TTL * 2), "the old one is gone");
    }

    #[test]
    fn nodes_that_all_name_one_cluster_bind_a_gateway_without_a_quorum() {
        let (binding, now) = (binding(None), Instant::now());
        for node in ["a", "b", "c"] {
            binding.report(node, &state("", false), now);
        }
        assert_eq!(bound(&binding), None, "no cluster is formed yet");
        for node in ["a", "b", "c"] {
            binding.report(node, &state("one", false), now);
        }
        assert_eq!(bound(&binding).as_deref(), Some("one"));
    }

    #[test]
    fn a_bound_gateway_stays_with_its_cluster_when_only_another_has_a_quorum() {
        let (binding, now) = (binding(Some("own")), Instant::now());
        assert!(!binding.report("a", &state("other", true), now));
        binding.unreachable("a");
        assert!(binding.is_foreign("a") && !binding.is_usable("a"));
        assert!(binding.survey(now).problem.unwrap().contains("--cluster-id"));
        assert!(binding.report("b", &state("own", false), now));
        assert_eq!(binding.survey(now).problem, None);
        assert!(binding.report("a", &state("own", true), now), "the node was wiped and has joined");
    }
}
