//! What a gateway answers to others.

use std::{collections::BTreeMap, io, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use concordat_proto::{
    convert,
    files::v1::{StoreRequest, StoreResponse},
    log::v1 as log,
    ordering::v1::{CheckSignatureKeysRequest, CheckSignatureKeysResponse, Command, Outcome, command},
    relay::v1::{
        self as pb, link_message,
        relay_server::{Relay as RelayService, RelayServer},
        sequence_response,
    },
};
use futures::{Stream, StreamExt, stream};
use group_log::{
    GroupId,
    fork::{BranchEntry, GatewayId},
};
use prost::Message;
use service_kit::{
    clock::ticker,
    net::Incoming,
    shutdown::Drain,
    tls::{Gatekeeper, RoleKind},
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout_at},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, service::interceptor::InterceptedService};

use crate::{
    demls::{Digest, Group, GroupError, Registry, branch_entries, known, read_log},
    dimls::Exchange,
    directory::SiteDirectory,
    error::GatewayError,
    files::{Files, LaterFiles},
    grpc,
    limits::{
        BRANCH_PAGE_BYTES, DIRECTORY_SHARD, KEY_REQUEST_BYTES_MAX, LOG_BATCH_ENTRIES, RELAY_DIGEST_PAUSE,
        RELAY_DIGESTS_MAX, RELAY_HEARTBEAT, RELAY_HOPS_MAX, RELAY_MESSAGE_BYTES_MAX,
    },
    metrics,
    relay::Relay,
};

/// Messages that wait for a listener; one that does not read is cut off.
const LINK_MESSAGES_MAX: usize = 64;

#[derive(Clone)]
pub(crate) struct RelayApi {
    relay: Arc<Relay>,
    registry: Arc<Registry>,
    site: Option<Arc<SiteDirectory>>,
    files: LaterFiles,
    /// host:port that others reach this gateway at.
    address: String,
    /// A link that is older is ended, so that its listener opens it anew over a new connection.
    link_age: Duration,
    /// Links end with it. Otherwise a gateway that has stopped would still be heard, and keep its storage open.
    drain: Drain,
}

impl RelayApi {
    /// What `relay` and `registry` know, at a gateway that others reach at `address` (host:port).
    pub(crate) fn new(
        relay: Arc<Relay>,
        registry: Arc<Registry>,
        site: Option<Arc<SiteDirectory>>,
        files: LaterFiles,
        address: String,
        drain: Drain,
    ) -> Self {
        Self { relay, registry, site, files, address, link_age: Duration::MAX, drain }
    }
}

/// Serves other gateways, which `gatekeeper` tells from others, until the process stops: the relay, and the streams of DiMLS groups.
pub(crate) async fn serve_relay(
    incoming: Incoming,
    api: RelayApi,
    mesh: Option<Exchange>,
    gatekeeper: Gatekeeper,
) -> io::Result<()> {
    let stop = api.drain.begun();
    // By then the connection's end was announced, so the next link goes over another one.
    let link_age = incoming.connection_age();
    let service = RelayServer::new(RelayApi { link_age, ..api })
        .max_decoding_message_size(RELAY_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(RELAY_MESSAGE_BYTES_MAX);
    let only_gateways = move |request: Request<()>| {
        gatekeeper.admit(request.extensions(), &[RoleKind::Gateway]).map(|_| request)
    };
    let mesh = mesh.map(|mesh| InterceptedService::new(mesh.into_service(link_age), only_gateways.clone()));
    let served = grpc::server(&incoming)
        .add_service(InterceptedService::new(service, only_gateways))
        .add_optional_service(mesh);
    served.serve_with_incoming_shutdown(incoming, stop).await.map_err(io::Error::other)
}

impl RelayApi {
    fn held(&self, id: Bytes) -> Result<Arc<Group>, GatewayError> {
        let id = convert::group_id("group_id", id).map_err(GatewayError::bad_wire)?;
        self.registry.get(&id).ok_or(GatewayError::GroupNotFound)
    }

    fn check<T>(&self, request: &Request<T>) -> Result<GatewayId, Status> {
        self.relay.check(request.metadata())
    }

    /// This gateway's site, if the caller belongs to it.
    fn common_site<T>(&self, request: &Request<T>) -> Result<&SiteDirectory, Status> {
        let from = self.check(request).inspect_err(refused)?;
        let site = self.site.as_deref().filter(|_| self.relay.same_site().contains(&from));
        Ok(site.ok_or(GatewayError::NotYours("only a linked gateway of the same site can ask this"))?)
    }

    fn files_for<T>(&self, request: &Request<T>) -> Result<Arc<Files>, Status> {
        self.common_site(request)?;
        Ok(self.files.get().ok_or(GatewayError::NotYours("attachments are disabled at this gateway"))?)
    }

    async fn sequence_here(
        &self,
        request: pb::SequenceRequest,
    ) -> Result<sequence_response::Outcome, GatewayError> {
        let entry = request.entry.ok_or_else(|| GatewayError::bad_field("entry", "an entry", "nothing"))?;
        let not_here =
            |holds_group| Ok(sequence_response::Outcome::NotSequencer(pb::NotSequencer { holds_group }));
        let Ok(group) = self.held(request.group_id) else { return not_here(false) };
        if !group.accepts().await {
            return not_here(group.may_fork().await);
        }
        let entry = BranchEntry::try_from(entry).map_err(GatewayError::bad_wire)?;
        let (entry, looked) = group.look(entry).await?;
        match group.accept(entry, &looked).await {
            Ok(id) => {
                let accepted = pb::SequencedEntry { entry_id: id.to_bytes(), copies: 1 };
                Ok(sequence_response::Outcome::Accepted(accepted))
            }
            Err(GroupError::NotForked) => not_here(true),
            Err(GroupError::Branch(refusal)) => Ok((&refusal).into()),
            Err(error) => Err(error.into()),
        }
    }

    /// Each gateway registers, reports and acknowledges for itself. Whoever does so in this one's name lies.
    fn check_speaker(&self, command: &Bytes) -> Result<(), GatewayError> {
        use command::Command::{AckPosition, RegisterGateway, ReleaseGateway, ReportBranches};
        let command = Command::decode(command.clone())
            .map_err(|error| GatewayError::bad_field("command", "an encoded Command", error))?;
        let speaker = match &command.command {
            Some(ReportBranches(report)) => &report.gateway_id,
            Some(AckPosition(ack)) => &ack.gateway_id,
            Some(RegisterGateway(register)) => &register.gateway_id,
            Some(ReleaseGateway(release)) => &release.gateway_id,
            _ => return Ok(()),
        };
        if speaker[..] == self.relay.own.0 {
            tracing::warn!("rejected a command that another gateway sent in this gateway's name");
            return Err(GatewayError::NotYours(
                "the command is in the name of the gateway that received it: a gateway can report and acknowledge only for itself",
            ));
        }
        Ok(())
    }

    async fn forward_here(&self, request: &pb::ForwardRequest) -> Result<Outcome, Status> {
        let command = Command::decode(request.command.clone())
            .map_err(|error| GatewayError::bad_field("command", "an encoded Command", error))?;
        // Nodes decide about these; no gateway has a reason to ask for them.
        if matches!(
            command.command,
            None | Some(command::Command::CloseCollection(_) | command::Command::EvictGateway(_))
        ) {
            return Err(GatewayError::bad_field(
                "command",
                "something that a gateway may ask for",
                "another",
            )
            .into());
        }
        let outcome = self.registry.paths().submit_directly(request.shard, &command).await?;
        Ok(outcome.into())
    }
}

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl RelayService for RelayApi {
    type LinkStream = Answers<pb::LinkMessage>;
    type FetchRestrictionsStream = Answers<pb::FetchRestrictionsResponse>;

    async fn link(&self, request: Request<pb::LinkRequest>) -> Result<Response<Self::LinkStream>, Status> {
        let hello = request.into_inner().hello.unwrap_or_default();
        let listener = self.relay.check_peer(&hello.gateway_id, &hello.cluster_id).inspect_err(refused)?;
        let (messages, told) = mpsc::channel(LINK_MESSAGES_MAX);
        tokio::spawn(self.drain.token().run_until_cancelled_owned(tell(self.clone(), listener, messages)));
        Ok(Response::new(Box::pin(ReceiverStream::new(told).take_until(sleep(self.link_age)))))
    }

    async fn sequence(
        &self,
        request: Request<pb::SequenceRequest>,
    ) -> Result<Response<pb::SequenceResponse>, Status> {
        self.check(&request).inspect_err(refused)?;
        let mut request = request.into_inner();
        let to = convert::gateway_id("sequencer", &request.sequencer).map_err(GatewayError::bad_wire)?;
        let outcome = if to == self.relay.own {
            self.sequence_here(request).await.map_err(Status::from).inspect_err(refused)?
        } else {
            request.hops_left = hops(request.hops_left)?;
            self.relay.sequence(request, &to).await?
        };
        Ok(Response::new(pb::SequenceResponse { outcome: Some(outcome) }))
    }

    async fn store(&self, request: Request<pb::StoreRequest>) -> Result<Response<pb::StoreResponse>, Status> {
        self.check(&request).inspect_err(refused)?;
        let pb::StoreRequest { group_id, entries, after_seq } = request.into_inner();
        let group = self.held(group_id)?;
        if group.log_seq().map_err(GatewayError::from)? < after_seq {
            let message = "this gateway's copy of the log is missing earlier entries";
            return Err(GatewayError::Refused(convert::refused(log::Reason::BranchGap, message, [])).into());
        }
        let new = async { Ok::<_, GatewayError>(group.take_in(branch_entries(entries)?).await?) };
        let new = new.await.map_err(Status::from).inspect_err(refused)?;
        Ok(Response::new(pb::StoreResponse { new_entries: new }))
    }

    async fn fetch_branch(
        &self,
        request: Request<pb::FetchBranchRequest>,
    ) -> Result<Response<pb::FetchBranchResponse>, Status> {
        let asker = self.check(&request).inspect_err(refused)?;
        let pb::FetchBranchRequest { group_id, have, from_arrival } = request.into_inner();
        let group = self.held(group_id)?;
        // Only for a neighbour, whose state is dropped with its link.
        if self.relay.neighbours().contains(&asker) {
            group.peer(&asker, |peer| peer.has = peer.has.max(from_arrival));
        }
        Ok(Response::new(group.lacking(from_arrival, &known(&have)?).await.map_err(GatewayError::from)?))
    }

    async fn fetch_log(
        &self,
        request: Request<pb::FetchLogRequest>,
    ) -> Result<Response<pb::FetchLogResponse>, Status> {
        self.check(&request).inspect_err(refused)?;
        let pb::FetchLogRequest { group_id, after_seq } = request.into_inner();
        let id = convert::group_id("group_id", group_id).map_err(GatewayError::bad_wire)?;
        // Asked by a gateway that reaches the quorum through this one only: followed for it from now on.
        let group = self.registry.open(&id).await?;
        let paths = self.registry.paths();
        let stored = read_log(&group, paths, after_seq, LOG_BATCH_ENTRIES, BRANCH_PAGE_BYTES).await?;
        let newest = group.log_seq().map_err(GatewayError::from)?;
        let more = stored.last().is_some_and(|last| last.entry.seq < newest);
        let mut page = pb::FetchLogResponse { entries: Vec::new(), bodies: Vec::new(), more };
        for stored in stored {
            page.entries.push(stored.entry);
            page.bodies.extend(stored.bodies);
        }
        Ok(Response::new(page))
    }

    async fn forward(
        &self,
        request: Request<pb::ForwardRequest>,
    ) -> Result<Response<pb::ForwardResponse>, Status> {
        self.check(&request).inspect_err(refused)?;
        let mut request = request.into_inner();
        self.check_speaker(&request.command).map_err(Status::from).inspect_err(refused)?;
        let outcome = if self.registry.paths().is_direct(request.shard) {
            self.forward_here(&request).await.inspect_err(refused)?
        } else {
            request.hops_left = hops(request.hops_left)?;
            self.relay.pass_on(request).await?
        };
        Ok(Response::new(pb::ForwardResponse { outcome: outcome.encode_to_vec().into() }))
    }

    async fn check_keys(
        &self,
        request: Request<pb::CheckKeysRequest>,
    ) -> Result<Response<pb::CheckKeysResponse>, Status> {
        self.check(&request).inspect_err(refused)?;
        let (mut request, paths) = (request.into_inner(), self.registry.paths());
        if !paths.is_direct(DIRECTORY_SHARD) {
            request.hops_left = hops(request.hops_left)?;
            return self.relay.pass_keys_on(request).await.map(Response::new);
        }
        let bad =
            |got: String| GatewayError::bad_field("request", "an encoded request for few enough keys", got);
        if request.request.len() > KEY_REQUEST_BYTES_MAX {
            return Err(bad(format!("{} bytes", request.request.len())).into());
        }
        let keys =
            CheckSignatureKeysRequest::decode(request.request).map_err(|error| bad(error.to_string()))?.keys;
        let verdicts = paths.cluster.reader.key_verdicts(keys).await?;
        let response = CheckSignatureKeysResponse { verdicts, ..Default::default() }.encode_to_vec().into();
        Ok(Response::new(pb::CheckKeysResponse { response }))
    }

    async fn ask_store(&self, request: Request<StoreRequest>) -> Result<Response<StoreResponse>, Status> {
        let files = self.files_for(&request)?;
        // A renewal is finished even if the caller stops waiting.
        let answer = tokio::spawn(async move { files.answer(request.into_inner()).await }).await;
        answer.map(Response::new).map_err(|error| Status::internal(error.to_string()))
    }

    async fn forward_file(
        &self,
        request: Request<pb::ForwardFileRequest>,
    ) -> Result<Response<pb::ForwardFileResponse>, Status> {
        let files = self.files_for(&request)?;
        let response = files.forward_for_neighbour(request.into_inner().request.unwrap_or_default()).await?;
        Ok(Response::new(pb::ForwardFileResponse { response: Some(response) }))
    }

    async fn fetch_restrictions(
        &self,
        request: Request<pb::FetchRestrictionsRequest>,
    ) -> Result<Response<Self::FetchRestrictionsStream>, Status> {
        const PER_MESSAGE: usize = 32;
        // Nodes give the same list to every gateway.
        self.check(&request).inspect_err(refused)?;
        let pb::FetchRestrictionsRequest { after, with_relayed } = request.into_inner();
        let known = self.site.as_ref().and_then(|site| site.restrictions.since(after, with_relayed));
        let (newer, last) = known.ok_or(GatewayError::RevocationsUnknown)?;
        let part = |restrictions| pb::FetchRestrictionsResponse { restrictions, ..Default::default() };
        let end = pb::FetchRestrictionsResponse { restrictions: Vec::new(), last, is_complete: true };
        let parts = stream::iter(newer).chunks(PER_MESSAGE).map(part).chain(stream::iter([end]));
        Ok(Response::new(parts.map(Ok).boxed()))
    }

    async fn share_residents(
        &self,
        request: Request<pb::ShareResidentsRequest>,
    ) -> Result<Response<pb::ShareResidentsResponse>, Status> {
        let from = self.check(&request).inspect_err(refused)?;
        let site = self.site.as_ref().filter(|_| self.relay.sharing().contains(&from));
        let site = site.ok_or(GatewayError::NotYours(
            "only linked gateways of the same site, or two that are no sites, can share changes of accounts",
        ))?;
        site.merge(request.into_inner().people).await?;
        Ok(Response::new(pb::ShareResidentsResponse {}))
    }
}

/// How often a request may still be passed on after this time.
fn hops(left: u32) -> Result<u32, GatewayError> {
    match left {
        1..=RELAY_HOPS_MAX => Ok(left - 1),
        0 => Err(GatewayError::Unreachable("the requested gateway is too many hops away".into())),
        got => Err(GatewayError::bad_field("hops_left", format!("at most {RELAY_HOPS_MAX}"), got)),
    }
}

fn refused(status: &Status) {
    let reason = service_kit::status::StatusFacts::of(status).reason;
    let reason = reason.and_then(|name| log::Reason::from_str_name(&format!("REASON_{name}")));
    metrics::relay_refused(reason.map_or("OTHER", crate::error::reason_name));
}

/// Tells a listener whom this gateway reaches and what it has, until it is gone.
async fn tell(api: RelayApi, listener: GatewayId, messages: mpsc::Sender<Result<pb::LinkMessage, Status>>) {
    let own = api.relay.own.0.to_vec().into();
    let cluster_id = api.relay.cluster.borrow().clone().unwrap_or_default();
    let (address, site) = (api.address.clone(), api.registry.paths().cluster.site.clone());
    let hello = pb::Hello { gateway_id: own, cluster_id, address, is_site: api.relay.is_site, site };
    if send(&messages, link_message::Message::Hello(hello)).await.is_err() {
        return;
    }
    let (mut reach, mut groups) = (api.relay.changes(), api.registry.digests_changed());
    let mut heartbeat = ticker(RELAY_HEARTBEAT);
    let mut told: BTreeMap<GroupId, Digest> = BTreeMap::new();
    groups.mark_changed();
    loop {
        let digests = tokio::select! {
            _ = heartbeat.tick() => false,
            changed = reach.changed() => {
                if changed.is_err() {
                    return;
                }
                false
            }
            changed = groups.changed() => {
                if changed.is_err() {
                    return;
                }
                // More may change at the same moment; but a heartbeat is never late for it.
                sleep(RELAY_DIGEST_PAUSE).await;
                groups.borrow_and_update();
                true
            }
            () = messages.closed() => return,
        };
        reach.borrow_and_update();
        let announcement = api.relay.announcement(&listener);
        if send(&messages, link_message::Message::Reach(announcement)).await.is_err() {
            return;
        }
        if digests {
            let news = news(&api.registry, &mut told).await;
            for part in news.chunks(RELAY_DIGESTS_MAX) {
                let digests = pb::Digests { groups: part.to_vec() };
                if send(&messages, link_message::Message::Digests(digests)).await.is_err() {
                    return;
                }
            }
        }
    }
}

async fn send(
    messages: &mpsc::Sender<Result<pb::LinkMessage, Status>>,
    message: link_message::Message,
) -> Result<(), ()> {
    let message = Ok(pb::LinkMessage { message: Some(message) });
    let deadline = Instant::now() + RELAY_HEARTBEAT * 10;
    timeout_at(deadline, messages.send(message)).await.map_err(drop)?.map_err(drop)
}

/// Digests that the listener has not been told. A group that is simply ordered again is told of once more, and then no longer.
async fn news(registry: &Registry, told: &mut BTreeMap<GroupId, Digest>) -> Vec<pb::GroupDigest> {
    let unsettled = registry.unsettled();
    let settled: Vec<GroupId> = told.keys().filter(|id| !unsettled.contains_key(*id)).cloned().collect();
    let mut news = Vec::new();
    let groups =
        unsettled.into_iter().chain(settled.iter().filter_map(|id| Some((id.clone(), registry.get(id)?))));
    for (id, group) in groups {
        let Ok(digest) = group.digest().await else { continue };
        if told.insert(id.clone(), digest) != Some(digest) {
            news.push(pb::GroupDigest {
                group_id: id.to_bytes(),
                log_seq: digest.log_seq,
                tree_entries: digest.entries,
                tree_digest: Bytes::copy_from_slice(&digest.xor),
                next_arrival: digest.next_arrival,
                provisional_shard: if registry.provisional.borrow().contains(&id) { group.shard } else { 0 },
            });
        }
    }
    for id in settled {
        told.remove(&id);
    }
    news
}
