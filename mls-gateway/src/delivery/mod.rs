//! The delivery service without gRPC: what `api` calls once it has authenticated a client and decoded its request.
//!
//! A group is opened once, as ordered or forkable ([`Group`]). Everything else is written against that, for both kinds.

mod deletion;
mod due;
mod forkable;
mod group;
mod lifecycle;
mod log_ends;
mod ordered;
mod people;
mod placement;
mod provisional;
mod quorum;
mod read;
mod report;
mod signals;
mod submission;
mod subscription;
mod substitute;

use std::sync::Arc;

use bytes::Bytes;
use concordat_proto::convert;
use group_log::GroupId;
use service_kit::{clock::SharedClock, rng::Randomness, shutdown::Drain};

use self::group::Group;
pub(crate) use self::{
    submission::{Queued, Submission},
    subscription::Subscription,
};
use crate::{
    access::{Access, Rosters},
    cluster::Cluster,
    demls::Registry,
    directory::Directory,
    error::GatewayError,
    fanout::Fanout,
    identity::Restrictions,
    quota::Meter,
    validation::Validator,
    wakeups::Wakeups,
};

/// The parts of a gateway that serve groups with a log.
pub(crate) struct Delivery {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) validator: Arc<Validator>,
    pub(crate) fanout: Arc<Fanout>,
    pub(crate) rosters: Rosters,
    /// DeMLS groups, if this gateway serves any.
    pub(crate) demls: Option<Arc<Registry>>,
    pub(crate) access: Access,
    pub(crate) cipher_suites: crate::mls::AllowedSuites,
    pub(crate) meter: Arc<Meter>,
    pub(crate) restrictions: Arc<Restrictions>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) due: due::DueCache,
    pub(crate) signals: signals::Signals,
    pub(crate) residents: forkable::Residents,
    /// Wakes devices, if the operator has allowed a push service.
    pub(crate) wakeups: Option<Arc<Wakeups>>,
    pub(crate) clock: SharedClock,
    pub(crate) rng: Randomness,
    pub(crate) drain: Drain,
}

/// A copy, so that a cache which keeps the id does not keep the whole request.
fn group_id(bytes: &[u8]) -> Result<GroupId, GatewayError> {
    convert::group_id("group_id", Bytes::copy_from_slice(bytes)).map_err(GatewayError::bad_wire)
}
