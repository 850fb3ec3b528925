//! Links between gateways (`concordat.relay.v1`): whom a gateway reaches, and what it asks of others while a quorum is out of reach.
//!
//! A gateway listens to each peer that it is configured with; a peer that it hears is a neighbour. So peers must name one another.

mod reach;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use concordat_proto::{
    files::v1::{StoreRequest, StoreResponse},
    log::v1 as log,
    ordering::v1::{
        CheckSignatureKeysRequest, CheckSignatureKeysResponse, KeyVerdict, Outcome, SignatureKey,
    },
    relay::v1::{self as pb, relay_client::RelayClient, sequence_response},
};
use futures::TryFutureExt;
use group_log::{GroupId, account::Restriction, fork::GatewayId};
use parking_lot::Mutex;
use prost::Message;
pub use reach::Reach;
use service_kit::channel::Channel;
use tokio::{sync::watch, time::timeout};
use tonic::{
    Request, Response, Status,
    metadata::{AsciiMetadataValue, MetadataMap, MetadataValue},
};

use crate::{
    cluster::{Final, is_final},
    error::GatewayError,
    limits::{
        DIRECTORY_SHARD, FILE_FORWARD_TIMEOUT, RELAY_FORWARD_TIMEOUT, RELAY_HOPS_MAX, RELAY_REQUEST_TIMEOUT,
        RELAYED_RESTRICTIONS_BYTES_MAX,
    },
    metrics,
};

/// The metadata key in which a gateway names itself to another: its 16 bytes.
pub const GATEWAY_KEY: &str = "concordat-gateway-bin";
/// The metadata key in which a gateway names its cluster to another.
pub const CLUSTER_KEY: &str = "concordat-cluster";

pub(crate) type Neighbour = RelayClient<Channel>;

/// The neighbours, and what can be asked of them.
pub struct Relay {
    pub(crate) own: GatewayId,
    pub(crate) is_site: bool,
    pub(crate) cluster: watch::Receiver<Option<String>>,
    state: Mutex<State>,
    changed: watch::Sender<()>,
}

struct State {
    reach: Reach,
    neighbours: BTreeMap<GatewayId, Neighbour>,
    /// Those of them that are sites.
    sites: BTreeSet<GatewayId>,
    /// Those of the sites that have the name of this one.
    same_site: BTreeSet<GatewayId>,
}

impl Relay {
    /// No neighbour yet. `cluster` names the cluster once it is known; without it nobody is listened to.
    pub fn new(own: GatewayId, is_site: bool, cluster: watch::Receiver<Option<String>>) -> Arc<Self> {
        let (neighbours, sites, same_site) = Default::default();
        let state = State { reach: Reach::new(own), neighbours, sites, same_site };
        Arc::new(Self { own, is_site, cluster, state: Mutex::new(state), changed: watch::Sender::new(()) })
    }

    /// Completes when somebody is reached or not reached any more, or reaches a quorum or none any more.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Makes a peer that is heard a neighbour.
    pub(crate) fn connect(&self, id: GatewayId, client: Neighbour, is_site: bool, has_own_name: bool) {
        let mut state = self.state.lock();
        if is_site {
            state.sites.insert(id);
            if self.is_site && has_own_name {
                state.same_site.insert(id);
            }
        }
        state.neighbours.insert(id, client);
        metrics::relay_links(state.neighbours.len());
    }

    /// Forgets a neighbour. `forget` deletes what others know of it, before anybody is told of the change.
    pub(crate) fn disconnect(&self, id: &GatewayId, forget: impl FnOnce()) {
        let mut state = self.state.lock();
        state.neighbours.remove(id);
        state.sites.remove(id);
        state.same_site.remove(id);
        state.reach.cut(id);
        metrics::relay_links(state.neighbours.len());
        drop(state);
        forget();
        self.changed.send_replace(());
    }

    /// Notes whom a neighbour reaches.
    pub(crate) fn announced(&self, by: GatewayId, reach: &pb::Reach) {
        if self.state.lock().reach.announced(by, reach) {
            self.changed.send_replace(());
        }
    }

    /// Whom this gateway reaches, as it tells one listener.
    pub(crate) fn announcement(&self, to: &GatewayId) -> pb::Reach {
        self.state.lock().reach.announcement(to)
    }

    pub(crate) fn clients(&self) -> BTreeMap<GatewayId, Neighbour> {
        self.state.lock().neighbours.clone()
    }

    /// The other gateway of this site that should report a group, if there is one. That is the first by rendezvous hashing of those whose
    /// line is up.
    pub(crate) fn reporter(&self, group: &GroupId, shard: u32, is_direct: bool) -> Option<GatewayId> {
        let state = self.state.lock();
        if !self.is_site || state.sites.is_empty() {
            return None;
        }
        let routes = state.reach.routes();
        let is_up = |id: &GatewayId| match routes.get(id) {
            Some(route) => state.sites.contains(id) && route.quorum.contains(&shard),
            None => is_direct,
        };
        state.reach.sequencers(group).into_iter().find(is_up).filter(|id| *id != self.own)
    }

    /// The shards whose quorum this gateway reaches by itself.
    pub(crate) fn set_quorum(&self, shards: BTreeSet<u32>) {
        if self.state.lock().reach.set_quorum(shards) {
            self.changed.send_replace(());
        }
    }

    /// Another gateway reaches the quorum of a shard.
    pub fn reaches_quorum(&self, shard: u32) -> bool {
        self.state.lock().reach.to_quorum(shard).is_some()
    }

    /// The shards whose quorum other gateways reach.
    pub(crate) fn quorums_of_others(&self) -> BTreeSet<u32> {
        self.state.lock().reach.quorums_of_others()
    }

    /// Gateways in the order in which they are asked to sequence a group, this one among them.
    pub fn sequencers(&self, group: &GroupId) -> Vec<GatewayId> {
        self.state.lock().reach.sequencers(group)
    }

    pub fn links(&self) -> usize {
        self.state.lock().neighbours.len()
    }

    pub(crate) fn neighbours(&self) -> Vec<GatewayId> {
        self.state.lock().neighbours.keys().copied().collect()
    }

    /// The neighbours that are gateways of this same site.
    pub(crate) fn same_site(&self) -> BTreeSet<GatewayId> {
        self.state.lock().same_site.clone()
    }

    /// The neighbours with which pending changes of accounts are shared: at a site its other gateways, and elsewhere all that are no sites.
    pub(crate) fn sharing(&self) -> BTreeSet<GatewayId> {
        let state = self.state.lock();
        if self.is_site {
            return state.same_site.clone();
        }
        state.neighbours.keys().filter(|id| !state.sites.contains(id)).copied().collect()
    }

    /// Hands what this site knows of some residents to another of its gateways.
    pub(crate) async fn share_residents(
        &self,
        with: GatewayId,
        people: Vec<pb::SitePerson>,
    ) -> Result<(), Status> {
        let (mut client, request) =
            (self.neighbour(Some(with))?, self.signed(pb::ShareResidentsRequest { people }));
        within(RELAY_REQUEST_TIMEOUT, client.share_residents(request)).await.map(drop)
    }

    /// Finds or reads an attachment at another gateway of this site.
    pub(crate) async fn ask_store(
        &self,
        of: GatewayId,
        request: StoreRequest,
    ) -> Result<StoreResponse, Status> {
        within(RELAY_FORWARD_TIMEOUT, self.neighbour(Some(of))?.ask_store(self.signed(request))).await
    }

    /// The other gateways of this site whose own uplinks are up.
    pub(crate) fn with_uplink(&self) -> Vec<GatewayId> {
        let state = self.state.lock();
        let routes = state.reach.routes();
        let has_uplink = |id: &GatewayId| routes.get(id).is_some_and(|route| !route.quorum.is_empty());
        state.same_site.iter().copied().filter(has_uplink).collect()
    }

    /// Has one of them pass a request about an attachment on to a node.
    pub(crate) async fn forward_file(
        &self,
        through: GatewayId,
        request: pb::ForwardFileRequest,
    ) -> Result<pb::ForwardFileResponse, Status> {
        within(FILE_FORWARD_TIMEOUT, self.neighbour(Some(through))?.forward_file(self.signed(request))).await
    }

    /// The restrictions after a number that a neighbour has, and the number up to which they complete the list. Fails if the neighbour has
    /// no complete list itself.
    pub(crate) async fn fetch_restrictions(
        &self,
        from: GatewayId,
        after: u64,
        with_relayed: bool,
    ) -> Result<(Vec<Restriction>, u64), Status> {
        let request = self.signed(pb::FetchRestrictionsRequest { after, with_relayed });
        let mut client = self.neighbour(Some(from))?;
        let mut parts = within(RELAY_REQUEST_TIMEOUT, client.fetch_restrictions(request)).await?;
        let (mut newer, mut bytes, mut end) = (Vec::new(), 0, None);
        // The timeout is for silence, because the list can be long.
        while let Some(part) = within(RELAY_FORWARD_TIMEOUT, parts.message().map_ok(Response::new)).await? {
            // Empty messages count too, so that the stream ends.
            bytes += part.encoded_len().max(1024);
            if bytes > RELAYED_RESTRICTIONS_BYTES_MAX {
                return Err(GatewayError::Protocol("too many restrictions").into());
            }
            for restriction in &part.restrictions {
                let undecodable = |_| GatewayError::Protocol("a restriction that cannot be decoded");
                newer.push(Restriction::decode(restriction).map_err(undecodable)?);
            }
            // An older gateway answers with 0 also if it knows nothing.
            end = (part.is_complete || part.last > 0).then_some(part.last);
        }
        Ok((newer, end.ok_or(GatewayError::RevocationsUnknown)?))
    }

    /// Asks a gateway, through others if need be, to sequence an entry.
    pub async fn sequence(
        &self,
        request: pb::SequenceRequest,
        to: &GatewayId,
    ) -> Result<sequence_response::Outcome, Status> {
        let next = self.state.lock().reach.routes().get(to).map(|route| route.next);
        let mut client = self.neighbour(next)?;
        let answer = within(RELAY_REQUEST_TIMEOUT, client.sequence(self.signed(request))).await?;
        answer.outcome.ok_or_else(|| Status::internal("the answer is empty"))
    }

    /// Passes a command on to a gateway that reaches the quorum of a shard, and gives its final outcome.
    pub async fn forward(&self, shard: u32, command: Bytes) -> Result<Final, GatewayError> {
        let request = pb::ForwardRequest { shard, command, hops_left: RELAY_HOPS_MAX };
        let outcome = match self.pass_on(request).await {
            Ok(outcome) => outcome,
            Err(status) => {
                return Err(crate::error::final_answer(&status).unwrap_or(GatewayError::OutcomeUnknown));
            }
        };
        outcome.outcome.filter(is_final).ok_or(GatewayError::OutcomeUnknown)
    }

    pub(crate) async fn pass_on(&self, request: pb::ForwardRequest) -> Result<Outcome, Status> {
        let next = self.state.lock().reach.to_quorum(request.shard);
        let mut client = self.neighbour(next)?;
        let answer = within(RELAY_FORWARD_TIMEOUT, client.forward(self.signed(request))).await?;
        Outcome::decode(answer.outcome).map_err(|error| Status::internal(error.to_string()))
    }

    /// The directory's verdicts about keys, from a gateway that reaches it.
    pub(crate) async fn key_verdicts(
        &self,
        keys: Vec<SignatureKey>,
    ) -> Result<Vec<KeyVerdict>, GatewayError> {
        let count = keys.len();
        let request = CheckSignatureKeysRequest { keys, ..Default::default() }.encode_to_vec().into();
        let answer =
            self.pass_keys_on(pb::CheckKeysRequest { request, hops_left: RELAY_HOPS_MAX }).await.ok();
        let answer = answer.and_then(|answer| CheckSignatureKeysResponse::decode(answer.response).ok());
        let verdicts = answer.map(|answer| answer.verdicts).filter(|verdicts| verdicts.len() == count);
        verdicts.ok_or(GatewayError::CannotJudge("no other gateway could query the device directory"))
    }

    pub(crate) async fn pass_keys_on(
        &self,
        request: pb::CheckKeysRequest,
    ) -> Result<pb::CheckKeysResponse, Status> {
        let next = self.state.lock().reach.to_quorum(DIRECTORY_SHARD);
        let mut client = self.neighbour(next)?;
        within(RELAY_FORWARD_TIMEOUT, client.check_keys(self.signed(request))).await
    }

    /// The log of a group after an entry, from the neighbour towards the quorum of its shard.
    pub async fn fetch_log(
        &self,
        shard: u32,
        group: &GroupId,
        after_seq: u64,
    ) -> Result<pb::FetchLogResponse, Status> {
        let next = self.state.lock().reach.to_quorum(shard);
        self.fetch_log_from(self.neighbour(next)?, group, after_seq).await
    }

    pub(crate) async fn fetch_log_from(
        &self,
        mut client: Neighbour,
        group: &GroupId,
        after_seq: u64,
    ) -> Result<pb::FetchLogResponse, Status> {
        let request = self.signed(pb::FetchLogRequest { group_id: group.to_bytes(), after_seq });
        within(RELAY_REQUEST_TIMEOUT, client.fetch_log(request)).await
    }

    fn neighbour(&self, id: Option<GatewayId>) -> Result<Neighbour, Status> {
        let neighbour = id.and_then(|id| self.state.lock().neighbours.get(&id).cloned());
        neighbour
            .ok_or_else(|| GatewayError::Unreachable("the requested gateway is unreachable".into()).into())
    }

    /// A request that says who asks.
    pub(crate) fn signed<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        metadata.insert_bin(GATEWAY_KEY, MetadataValue::from_bytes(&self.own.0));
        if let Some(cluster) =
            self.cluster.borrow().as_deref().and_then(|id| AsciiMetadataValue::try_from(id).ok())
        {
            metadata.insert(CLUSTER_KEY, cluster);
        }
        request
    }

    /// Who asks, if it belongs to the same cluster.
    pub(crate) fn check(&self, metadata: &MetadataMap) -> Result<GatewayId, Status> {
        let id = metadata.get_bin(GATEWAY_KEY).and_then(|value| value.to_bytes().ok()).unwrap_or_default();
        let cluster = metadata.get(CLUSTER_KEY).and_then(|value| value.to_str().ok()).unwrap_or_default();
        self.check_peer(&id, cluster)
    }

    pub(crate) fn check_peer(&self, id: &Bytes, cluster: &str) -> Result<GatewayId, Status> {
        let id = concordat_proto::convert::gateway_id("gateway_id", id).map_err(GatewayError::bad_wire)?;
        match self.cluster.borrow().as_deref() {
            Some(own) if own == cluster => Ok(id),
            Some(own) => Err(foreign(own, cluster).into()),
            None => {
                Err(GatewayError::Unreachable("this gateway has not connected to its cluster yet".into())
                    .into())
            }
        }
    }
}

fn foreign(expected: &str, got: &str) -> GatewayError {
    let facts = [("expected", expected.to_owned()), ("got", got.to_owned())];
    GatewayError::Refused(concordat_proto::convert::refused(
        log::Reason::PermissionDenied,
        format_args!(
            "this gateway belongs to cluster {expected}, the caller to {got:?}: link gateways of one cluster only"
        ),
        facts,
    ))
}

pub(crate) async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    match timeout(limit, call).await {
        Ok(answer) => answer.map(Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded("timed out")),
    }
}
