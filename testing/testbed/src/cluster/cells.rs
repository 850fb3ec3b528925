//! Further cells of a cluster, added as an operator adds them: nodes with --region and --join, `admin add-shards`, gateways with --region.
//!
//! A cell is planned first and added later, because a process learns its routes over the links only when it starts.

use std::sync::Arc;

use concordat_proto::catalogue::region_of;

use super::{Cluster, ClusterError, Gateway, Node};
use crate::{find_binary, limits::READY_DEADLINE};

/// What a cell is made of. Its processes are always those of this build.
#[derive(Debug, Clone)]
pub struct CellOptions {
    /// REGION/NUMBER.
    pub name: String,
    pub nodes: u64,
    /// They relay only to one another.
    pub gateways: u64,
    pub data_shards: u32,
    /// A site of the cluster's [`Placement`](super::Placement), or empty if it has none.
    pub site: String,
}

impl CellOptions {
    /// The first cell of `region`, at the site of that name: three nodes, a gateway and two shards.
    pub fn of(region: &str) -> Self {
        Self { name: format!("{region}/1"), nodes: 3, gateways: 1, data_shards: 2, site: region.to_owned() }
    }
}

/// The processes of a cell, whether or not they run yet.
#[derive(Debug, Clone)]
pub struct Cell {
    pub name: String,
    pub nodes: Vec<Arc<Node>>,
    pub gateways: Vec<Arc<Gateway>>,
    pub data_shards: u32,
}

/// Processes that are laid out, and not part of the cluster yet.
#[derive(Debug, Default)]
pub(super) struct Planned {
    nodes: Vec<Arc<Node>>,
    gateways: Vec<Arc<Gateway>>,
}

impl Cluster {
    /// Lays a cell out without starting a process. A cell at another site has to be planned before [`launch`](Self::launch). Planning a
    /// name again gives further nodes for that cell.
    pub fn plan_cell(&self, options: CellOptions) -> Result<Cell, ClusterError> {
        let CellOptions { name, site, data_shards, .. } = options;
        let mut cell = Cell { name, nodes: Vec::new(), gateways: Vec::new(), data_shards };
        for _ in 0..options.nodes {
            cell.nodes.push(self.plan_node(&cell.name, &site, self.take_addresses()?)?);
        }
        for _ in 0..options.gateways {
            cell.gateways.push(self.plan_gateway(&cell, &site)?);
        }
        self.lay_out_relays(&cell.gateways);
        self.lay_out_routes(&cell.nodes, &cell.gateways)?;
        Ok(cell)
    }

    /// Lays out a node with a new id and an empty disk at the addresses of `lost`.
    pub fn plan_successor(&self, lost: &Node) -> Result<Arc<Node>, ClusterError> {
        let addresses = [lost.address().into(), lost.peer_address().into(), lost.service().admin_address()];
        let node = self.plan_node(lost.cell(), lost.site(), addresses)?;
        self.lay_out_routes_from(&node)?;
        Ok(node)
    }

    /// Adds a planned cell to the running cluster, and returns when all of it is ready.
    pub async fn add_cell(&self, cell: &Cell) -> Result<(), ClusterError> {
        self.join(&cell.nodes)?;
        self.complete_cell(cell).await
    }

    /// Starts planned nodes with --join to the nodes that run. Does not wait until they are admitted. If none runs, as for
    /// the first node of a restored cluster, there is no --join.
    pub fn join(&self, nodes: &[Arc<Node>]) -> Result<(), ClusterError> {
        let seeds: Vec<_> = self.nodes().into_iter().filter(|node| node.service().is_running()).collect();
        for node in nodes {
            let service = node.service();
            service.add_args(seeds.iter().flat_map(|seed| ["--join".into(), seed.peer_address().into()]));
            if !seeds.is_empty() && !node.site().is_empty() {
                service.add_args(["--site".into(), node.site().into()]);
            }
            self.planned.lock().nodes.retain(|planned| !Arc::ptr_eq(planned, node));
            let mut members = self.nodes.lock();
            members.push(Arc::clone(node));
            members.sort_by_key(|member| member.id());
            service.start()?;
        }
        Ok(())
    }

    /// What follows [`join`](Self::join): gives the cell its shards, starts its gateways, and returns when all of it is ready.
    pub async fn complete_cell(&self, cell: &Cell) -> Result<(), ClusterError> {
        let first = cell.nodes.first().ok_or(ClusterError::NobodyAnswers)?;
        // First, because a node that is not admitted then fails with its log.
        for node in &cell.nodes {
            node.service().wait_ready().await?;
        }
        let (total, nodes) = (cell.data_shards.to_string(), cell.nodes.len().to_string());
        let wait = READY_DEADLINE.as_secs().to_string();
        let args =
            ["add-shards", "--cell", &cell.name, "--total", &total, "--nodes", &nodes, "--wait", &wait];
        self.operate(first, &args).await?;
        for gateway in &cell.gateways {
            self.planned.lock().gateways.retain(|planned| !Arc::ptr_eq(planned, gateway));
            self.gateways.lock().push(Arc::clone(gateway));
            gateway.service().start()?;
        }
        let nodes = cell.nodes.iter().map(|node| node.service());
        for service in nodes.chain(cell.gateways.iter().map(|gateway| gateway.service())) {
            service.wait_ready().await?;
        }
        Ok(())
    }

    /// All processes, including the planned ones.
    pub(super) fn laid_out(&self) -> (Vec<Arc<Node>>, Vec<Arc<Gateway>>) {
        let (mut nodes, mut gateways) = (self.nodes(), self.gateways());
        let planned = self.planned.lock();
        nodes.extend_from_slice(&planned.nodes);
        gateways.extend_from_slice(&planned.gateways);
        (nodes, gateways)
    }

    pub(super) fn unused_node_id(&self) -> u64 {
        self.laid_out().0.iter().map(|node| node.id()).max().unwrap_or(0) + 1
    }

    fn plan_node(&self, cell: &str, site: &str, addresses: [String; 3]) -> Result<Arc<Node>, ClusterError> {
        let (binary, dir) = (find_binary("ordering-service")?, self.dir());
        let ground = self.ground(&binary, &dir);
        let node = Arc::new(Node::lay_out(self.unused_node_id(), cell, site.to_owned(), &ground, addresses)?);
        self.planned.lock().nodes.push(Arc::clone(&node));
        Ok(node)
    }

    fn plan_gateway(&self, cell: &Cell, site: &str) -> Result<Arc<Gateway>, ClusterError> {
        let (binary, dir) = (find_binary("mls-gateway")?, self.dir());
        let ordering: Vec<_> = cell.nodes.iter().map(|node| node.address().to_owned()).collect();
        let (number, ground) = (self.laid_out().1.len() as u64 + 1, self.ground(&binary, &dir));
        let gateway = Gateway::lay_out(number, site.to_owned(), &ordering, &ground, self.take_addresses()?)?;
        gateway.service().add_args(["--region".into(), region_of(&cell.name).into()]);
        let gateway = Arc::new(gateway);
        self.planned.lock().gateways.push(Arc::clone(&gateway));
        Ok(gateway)
    }
}
