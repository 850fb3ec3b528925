//! Which calls of gateways this node accepts.

use std::sync::Arc;

use concordat_proto::catalogue::CATALOGUE_KEY;
use service_kit::{net::PeerInfo, tls::Role};
use tonic::{Request, Status};

use crate::node::Node;

/// The metadata key in which a gateway names the cluster that it belongs to.
const CLUSTER_KEY: &str = "concordat-cluster";

/// Accepts what `admit` accepts, unless the caller and this node disagree about which data is current.
pub(crate) fn of_own_cluster(
    node: Arc<Node>,
    admit: impl Fn(Request<()>) -> Result<Request<()>, Status> + Clone,
) -> impl Fn(Request<()>) -> Result<Request<()>, Status> + Clone {
    move |request| {
        let request = admit(request)?;
        check(&node, &request).map(|()| request).map_err(Status::failed_precondition)
    }
}

fn check(node: &Node, request: &Request<()>) -> Result<(), String> {
    // After a restore, the old and the new cluster share addresses and certificates.
    if let Some((named, own)) = request.metadata().get(CLUSTER_KEY).zip(node.identity.cluster())
        && *named != own.id
    {
        return Err(format!("this node belongs to cluster {}, and the call is meant for another", own.id));
    }
    node.require_sound_disk().map_err(|error| error.to_string())?;
    let cell = &node.config.cell;
    if !node.cells.is_in_service() {
        return Err(format!("this node is not in service in cell {cell}: use another node"));
    }
    let Some(catalogue) = node.catalogue() else { return Ok(()) };
    match catalogue_version(request) {
        Some(version) if version >= catalogue.valid_since(cell.as_str()) => Ok(()),
        Some(_) => Err(format!("cell {cell} was restored after this gateway started: restart the gateway")),
        None => {
            let name = gateway_name(request);
            if node.watchers.note_refusal(&name) {
                tracing::warn!(gateway = name, "refused a gateway that is too old for regions: upgrade it");
            }
            Err(too_old(&name))
        }
    }
}

/// The catalogue version as of which the caller's copies are valid. `None` for a caller that does not support catalogues.
pub(crate) fn catalogue_version<T>(request: &Request<T>) -> Option<u64> {
    request.metadata().get(CATALOGUE_KEY)?.to_str().ok()?.parse().ok()
}

/// The name in the caller's certificate, or else its IP address.
pub(crate) fn gateway_name<T>(request: &Request<T>) -> String {
    let info = request.extensions().get::<PeerInfo>();
    match info.and_then(|info| info.identity.as_deref()).map(|identity| &identity.role) {
        Some(Role::Gateway(name)) => name.to_string(),
        _ => {
            info.and_then(|info| info.address).map_or_else(|| "unknown".to_owned(), |at| at.ip().to_string())
        }
    }
}

pub(crate) fn too_old(gateway: &str) -> String {
    format!("gateway {gateway} is too old for a cluster with regions: upgrade it")
}
