//! Which calls of gateways are meant for this node.

use std::sync::Arc;

use tonic::{Request, Status};

use crate::raft::identity::Identity;

/// The metadata key in which a gateway names the cluster that it belongs to.
const CLUSTER_KEY: &str = "concordat-cluster";

/// Lets in what `admit` lets in, unless it names another cluster: after a restore the old and the new one share addresses and certificates.
pub(crate) fn of_own_cluster(
    identity: Arc<Identity>,
    admit: impl Fn(Request<()>) -> Result<Request<()>, Status> + Clone,
) -> impl Fn(Request<()>) -> Result<Request<()>, Status> + Clone {
    move |request| {
        let request = admit(request)?;
        match request.metadata().get(CLUSTER_KEY).zip(identity.cluster()) {
            Some((named, own)) if *named != own.id => Err(Status::failed_precondition(format!(
                "this node belongs to cluster {}, and the call is meant for another",
                own.id
            ))),
            _ => Ok(request),
        }
    }
}
