//! Requests to the stores of other gateways, and the answers to theirs. They go through a node, or within a site over the relay.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use concordat_proto::{
    files::v1::{
        ForwardRequest, ForwardResponse, ReadPart, ServeRequest, StoreRequest, StoreResponse, WritePart,
        store_request::Request,
    },
    relay::v1::ForwardFileRequest,
};
use futures::{StreamExt, future::ready, stream};
use group_log::fork::GatewayId;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status};

use super::{
    Files, PART_BYTES_MAX,
    record::{Record, wire_hash},
    refusal::Refusal,
    store::Store,
    time::NO_STORE,
};
use crate::{cluster::FilesClient, limits::FILE_FORWARD_TIMEOUT};

const NODES_TRIED: usize = 3;
const OFFER_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a node has turned out to be too old.
const OLD_NODE_PAUSE: Duration = Duration::from_secs(10);
/// Requests of one node that are worked on at once.
const ANSWERS_MAX: usize = 64;
/// Parts on their way to or from one store. They share connections with messages, which must not queue behind more.
pub(super) const PARTS_MAX: usize = 4;

/// Another store.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Peer {
    Store(Bytes),
    /// The store that the nodes choose for this gateway.
    InRegion(String),
    /// Another gateway of this site.
    Neighbour(GatewayId),
}

pub(super) fn silent() -> Refusal {
    Refusal::unavailable("another gateway, which stores files, does not respond")
}

impl Files {
    pub(super) async fn forward(
        &self,
        store: Bytes,
        region: String,
        request: Request,
    ) -> Result<ForwardResponse, Refusal> {
        let request = Some(StoreRequest { request: Some(request) });
        let forward = ForwardRequest { caller: self.id.clone(), store, region, request };
        let Some(site) = self.site.as_ref().filter(|site| site.uses_neighbours_uplink()) else {
            return self.forward_to_node(forward).await;
        };
        let mut failure = silent();
        for neighbour in site.relay().with_uplink() {
            let request = ForwardFileRequest { request: Some(forward.clone()) };
            let status = match site.relay().forward_file(neighbour, request).await {
                Ok(answer) => return answer.response.ok_or_else(silent),
                Err(status) => status,
            };
            let cause = if status.code() == Code::Unimplemented { "upgrade it" } else { status.message() };
            failure = Refusal::unavailable(format_args!(
                "the gateway with the uplink has not passed the request on: {cause}"
            ));
        }
        Err(failure)
    }

    /// A neighbour's parts wait for this gateway's messages, as its own do.
    pub(crate) async fn forward_for_neighbour(
        &self,
        forward: ForwardRequest,
    ) -> Result<ForwardResponse, Status> {
        let has_data = match forward.request.as_ref().and_then(|request| request.request.as_ref()) {
            Some(Request::Write(part)) => !part.data.is_empty(),
            other => matches!(other, Some(Request::Read(_))),
        };
        if let Some(site) = self.site.as_ref().filter(|_| has_data) {
            let turn = timeout(FILE_FORWARD_TIMEOUT, site.neighbours_turn()).await;
            turn.map_err(|_| Status::unavailable("messages occupy the uplink"))?;
        }
        self.forward_to_node(forward).await.map_err(|_| Status::unavailable("no node has answered"))
    }

    async fn forward_to_node(&self, forward: ForwardRequest) -> Result<ForwardResponse, Refusal> {
        let is_for_one =
            !(forward.store.is_empty() && forward.region.is_empty()) && forward.store != NO_STORE;
        let trying = async {
            let mut last = Err(Refusal::unavailable("no node is reachable"));
            for (_, mut node) in self.delivery.cluster.file_exchanges().into_iter().take(NODES_TRIED) {
                match node.forward(forward.clone()).await.map(tonic::Response::into_inner) {
                    // A node that has just started may not know the store yet.
                    Ok(answer) if answer.responses.is_empty() && is_for_one => last = Ok(answer),
                    Ok(answer) => return Ok(answer),
                    Err(status) if status.code() == Code::Unimplemented => {
                        last = last.or(Err(Refusal::unavailable("the nodes have to be upgraded first")));
                    }
                    Err(status) => {
                        tracing::debug!(%status, "a node has not passed on a request for an attachment")
                    }
                }
            }
            last
        };
        timeout(FILE_FORWARD_TIMEOUT, trying).await.map_err(|_| silent())?
    }

    pub(super) async fn ask(&self, peer: &Peer, request: Request) -> Result<StoreResponse, Refusal> {
        let lane = self.lanes.of(peer);
        let _turn = timeout(FILE_FORWARD_TIMEOUT, lane.acquire()).await.map_err(|_| silent())?;
        let answer = match peer {
            Peer::Store(id) => self.forward(id.clone(), String::new(), request).await?.responses.pop(),
            Peer::InRegion(region) => match self.forward(Bytes::new(), region.clone(), request).await? {
                all if all.responses.is_empty() && !all.is_incomplete => {
                    return Err(Refusal::unavailable(format_args!(
                        "no gateway of region {region} with --data-dir, --attachment-dir or --attachment-s3-bucket is connected"
                    )));
                }
                mut all => all.responses.pop(),
            },
            Peer::Neighbour(id) => {
                let relay = self.site.as_ref().ok_or_else(silent)?.relay();
                relay.ask_store(*id, StoreRequest { request: Some(request) }).await.ok()
            }
        };
        let mut answer = answer.ok_or_else(silent)?;
        answer.refusal.take().map_or(Ok(answer), |refusal| Err(Refusal(refusal)))
    }

    /// Returns `length` bytes, or the rest of the file.
    pub(super) async fn read_from(
        &self,
        peer: &Peer,
        record: &Record,
        offset: u64,
        length: usize,
    ) -> Result<Bytes, Refusal> {
        let part = ReadPart { hash: record.hash.to_vec().into(), offset, length: length as u32 };
        let data = self.ask(peer, Request::Read(part)).await?.data;
        let is_whole = data.len() == length.min((record.size - offset) as usize);
        if is_whole {
            Ok(data)
        } else {
            Err(Refusal::unavailable("another gateway has sent a part of the wrong length"))
        }
    }

    pub(super) async fn write_to(
        &self,
        peer: &Peer,
        record: &Record,
        offset: u64,
        data: Bytes,
    ) -> Result<StoreResponse, Refusal> {
        let site_now_ms = self.site.as_ref().map(|_| self.now_ms());
        let part = WritePart { file: Some(record.to_wire()), offset, data, site_now_ms };
        self.ask(peer, Request::Write(part)).await
    }

    /// Answers another gateway.
    pub(crate) async fn answer(&self, request: StoreRequest) -> StoreResponse {
        let answer = match self.store.as_ref().zip(request.request) {
            Some((store, request)) => self.perform(store, request).await,
            None => Err(Refusal::malformed("this gateway does not know that request; upgrade it")),
        };
        let answer =
            answer.unwrap_or_else(|refusal| StoreResponse { refusal: Some(refusal.0), ..Default::default() });
        StoreResponse { store: self.id.clone(), ..answer }
    }

    async fn perform(&self, store: &Store, request: Request) -> Result<StoreResponse, Refusal> {
        let mut answer = StoreResponse::default();
        match request {
            Request::Find(find) => return self.answer_find(store, find).await,
            Request::Read(ReadPart { hash, offset, length }) => {
                let record = store.state(&wire_hash(&hash)?).await?.stored()?;
                if offset == 0 {
                    store.check_before_serving(&record.hash).await?;
                }
                answer.data = store.read_part(&record, offset, PART_BYTES_MAX.min(length as usize)).await?;
            }
            _ if self.site.is_some() => {
                return Err(Refusal::malformed("a site stores no files for other gateways"));
            }
            Request::Write(part) => return self.receive(store, part).await,
            Request::Announce(announce) => return self.note_announced(store, announce).await,
        }
        Ok(answer)
    }

    /// Keeps a stream open to every node. Never returns.
    pub(super) async fn offer_store(self: &Arc<Self>) {
        let mut streams = BTreeMap::<String, AbortOnDropHandle<()>>::new();
        // Erased people's files must not be served before the erasures are known.
        self.delivery.restrictions.loaded.cancelled().await;
        while !self.delivery.restrictions.is_complete() {
            sleep(crate::limits::RETRY_PAUSE_MAX).await;
        }
        loop {
            streams.retain(|_, stream| !stream.is_finished());
            for (address, node) in self.delivery.cluster.file_exchanges() {
                let files = Arc::clone(self);
                let serving = async move {
                    if files.serve_node(node).await.is_err_and(|status| status.code() == Code::Unimplemented)
                    {
                        sleep(OLD_NODE_PAUSE).await;
                    }
                };
                streams.entry(address).or_insert_with(|| AbortOnDropHandle::new(tokio::spawn(serving)));
            }
            sleep(OFFER_INTERVAL).await;
        }
    }

    async fn serve_node(self: Arc<Self>, mut node: FilesClient) -> Result<(), Status> {
        let first = ServeRequest {
            store: self.id.clone(),
            region: self.delivery.cluster.region.clone(),
            ..Default::default()
        };
        let (answers, outgoing) = mpsc::channel(ANSWERS_MAX);
        let mut requests =
            node.serve(stream::once(ready(first)).chain(ReceiverStream::new(outgoing))).await?.into_inner();
        while let Some(asked) = requests.message().await? {
            let (Ok(place), files) = (answers.clone().reserve_owned().await, Arc::clone(&self)) else {
                break;
            };
            // A write is finished even if the stream breaks.
            tokio::spawn(async move {
                let response = Some(files.answer(asked.request.unwrap_or_default()).await);
                place.send(ServeRequest { number: asked.number, response, ..Default::default() });
            });
        }
        Ok(())
    }
}
