//! A cluster spread over sites: every process is told by which link it reaches those of other sites.

use std::{collections::BTreeSet, sync::Arc};

use links::Cut;

use super::{Cluster, ClusterError, ClusterOptions, Gateway, Node};
use crate::process::Service;

impl ClusterOptions {
    pub(super) fn site_of_node(&self, id: u64) -> Result<String, ClusterError> {
        let Some(placement) = &self.placement else { return Ok(String::new()) };
        let site = usize::try_from(id - 1).ok().and_then(|index| placement.nodes.get(index));
        site.cloned().ok_or_else(|| ClusterError::NoSite(format!("node {id}")))
    }

    pub(super) fn site_of_gateway(&self, number: u64) -> Result<String, ClusterError> {
        let Some(placement) = &self.placement else { return Ok(String::new()) };
        let site = usize::try_from(number - 1).ok().and_then(|index| placement.gateways.get(index));
        site.cloned().ok_or_else(|| ClusterError::NoSite(format!("gateway {number}")))
    }
}

impl Cluster {
    /// Tells each of these gateways where the others are.
    pub(super) fn lay_out_relays(&self, gateways: &[Arc<Gateway>]) {
        let is_remote = |gateway: &Gateway| self.options.remote_site.as_deref() == Some(gateway.site());
        for gateway in gateways.iter().filter(|gateway| !gateway.site().is_empty()) {
            let near = gateways.iter().filter(|other| is_remote(other) == is_remote(gateway));
            for other in near.filter(|other| other.address() != gateway.address()) {
                gateway.service().add_args(["--relay".to_owned(), other.relay().to_owned()]);
            }
        }
    }

    /// Tells these processes, which were just laid out, how they reach all those of other sites, and tells the others how they reach these.
    /// A process that runs already knows it from its next start on.
    pub(super) fn lay_out_routes(
        &self,
        nodes: &[Arc<Node>],
        gateways: &[Arc<Gateway>],
    ) -> Result<(), ClusterError> {
        let (all_nodes, all_gateways) = self.laid_out();
        let (all, new) = (targets(&all_nodes, &all_gateways), targets(nodes, gateways));
        for node in &all_nodes {
            let is_new = nodes.iter().any(|new| Arc::ptr_eq(new, node));
            self.route(node.service(), node.site(), if is_new { &all } else { &new })?;
        }
        for gateway in &all_gateways {
            let is_new = gateways.iter().any(|new| Arc::ptr_eq(new, gateway));
            self.route(gateway.service(), gateway.site(), if is_new { &all } else { &new })?;
        }
        Ok(())
    }

    /// Tells a node that has taken over the addresses of another one how it reaches those of other sites.
    pub(super) fn lay_out_routes_from(&self, node: &Node) -> Result<(), ClusterError> {
        let (nodes, gateways) = self.laid_out();
        self.route(node.service(), node.site(), &targets(&nodes, &gateways))
    }

    /// Cuts all links between the sites of a region's nodes and the other sites. [`heal`](Self::heal) ends it.
    pub fn cut_off(&self, region: &str, cut: Cut) -> Result<(), ClusterError> {
        let no_site = || ClusterError::NoOwnSite(region.to_owned());
        let links = &self.options.placement.as_ref().ok_or_else(no_site)?.links;
        let nodes = self.nodes();
        let (own, others): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| node.region() == region);
        let is_inside = |site: &str| own.iter().any(|node| node.site() == site);
        if own.is_empty() || others.iter().any(|node| is_inside(node.site())) {
            return Err(no_site());
        }
        let (inside, outside): (Vec<_>, Vec<_>) = links.sites().iter().partition(|site| is_inside(site));
        for site in inside {
            outside.iter().try_for_each(|other| links.cut_both(site, other, cut))?;
        }
        Ok(())
    }

    /// Opens all links between the sites.
    pub fn heal(&self) {
        if let Some(placement) = &self.options.placement {
            placement.links.heal_all();
        }
    }

    fn route(&self, service: &Service, from: &str, targets: &[(&str, &str)]) -> Result<(), ClusterError> {
        let Some(placement) = &self.options.placement else { return Ok(()) };
        for (site, address) in targets.iter().filter(|(site, _)| *site != from) {
            let instead = placement.links.open(from, site, address)?;
            service.add_args(["--resolve".to_owned(), format!("{address}={instead}")]);
        }
        Ok(())
    }
}

/// The site and address of everything that other processes connect to.
fn targets<'a>(nodes: &'a [Arc<Node>], gateways: &'a [Arc<Gateway>]) -> Vec<(&'a str, &'a str)> {
    let of_nodes =
        nodes.iter().flat_map(|node| [(node.site(), node.peer_address()), (node.site(), node.address())]);
    let of_gateways = gateways.iter().map(|gateway| (gateway.site(), gateway.relay()));
    // A node and its successor have the same addresses.
    of_nodes.chain(of_gateways).collect::<BTreeSet<_>>().into_iter().collect()
}
