//! Requests to the stores of other gateways, and the answers to theirs. They go through a node, or within a site over the relay.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use concordat_proto::files::v1::{
    Announce, FileState, Find, ForwardRequest, ForwardResponse, ReadPart, ServeRequest, StoreRequest,
    StoreResponse, WritePart, store_request::Request,
};
use futures::{
    StreamExt,
    future::{join_all, ready, try_join_all},
    stream,
};
use group_log::fork::GatewayId;
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, mpsc},
    time::{sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status};

use super::{
    Files, Hash, PART_BYTES_MAX,
    record::{EXPECTED, Record, key, wire_hash},
    refusal::Refusal,
    site::Site,
    store::{State, Store},
};
use crate::cluster::FilesClient;

pub(super) const ANNOUNCED_MAX: usize = 64;
/// Longer than a node waits for a store.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(70);
const NODES_TRIED: usize = 3;
const OFFER_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a node has turned out to be too old.
const OLD_NODE_PAUSE: Duration = Duration::from_secs(10);
/// Requests of one node that are worked on at once.
const ANSWERS_MAX: usize = 64;
/// Parts on their way to or from one store. They share connections with messages, which must not queue behind more.
const PARTS_MAX: usize = 4;

/// Another store.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Peer {
    Store(Bytes),
    /// The store that the nodes choose for this gateway.
    InRegion(String),
    /// Another gateway of this site.
    Neighbour(GatewayId),
}

/// One semaphore for each peer, so that a stalled region holds up no other.
#[derive(Default)]
pub(super) struct Lanes(Mutex<HashMap<Peer, Weak<Semaphore>>>);

impl Lanes {
    fn to(&self, peer: &Peer) -> Arc<Semaphore> {
        let mut lanes = self.0.lock();
        lanes.retain(|_, lane| lane.strong_count() > 0);
        let lane =
            lanes.get(peer).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(Semaphore::new(PARTS_MAX)));
        lanes.insert(peer.clone(), Arc::downgrade(&lane));
        lane
    }
}

fn silent() -> Refusal {
    Refusal::unavailable("another gateway, which stores files, does not respond")
}

/// The most definite of several answers to `Find`.
fn best(
    hash: &Hash,
    answers: impl Iterator<Item = (Peer, StoreResponse)>,
) -> Result<State<(Peer, Record)>, Refusal> {
    let Some((peer, answer)) = answers.max_by_key(|(_, answer)| answer.state()) else {
        return Ok(State::Unknown);
    };
    Ok(match answer.state() {
        FileState::Unspecified => State::Unknown,
        FileState::Pending => State::Pending,
        FileState::Deleted => State::Deleted,
        FileState::Stored => State::Stored((peer, Record { hash: *hash, ..Record::from_wire(answer.file)? })),
    })
}

impl Files {
    async fn forward(
        &self,
        store: Bytes,
        region: String,
        request: Request,
    ) -> Result<ForwardResponse, Refusal> {
        let is_for_all = store.is_empty() && region.is_empty();
        let request = Some(StoreRequest { request: Some(request) });
        let forward = ForwardRequest { caller: self.id.clone(), store, region, request };
        let trying = async {
            let mut last = Err(Refusal::unavailable("no node is reachable"));
            for (_, mut node) in self.delivery.cluster.file_exchanges().into_iter().take(NODES_TRIED) {
                match node.forward(forward.clone()).await.map(tonic::Response::into_inner) {
                    // A node that has just started may not know the store yet.
                    Ok(answer) if answer.responses.is_empty() && !is_for_all => last = Ok(answer),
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
        timeout(FORWARD_TIMEOUT, trying).await.map_err(|_| silent())?
    }

    pub(super) async fn ask(&self, peer: &Peer, request: Request) -> Result<StoreResponse, Refusal> {
        let lane = self.lanes.to(peer);
        let _turn = timeout(FORWARD_TIMEOUT, lane.acquire()).await.map_err(|_| silent())?;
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

    fn find(&self, hash: &Hash, before_ms: Option<u64>) -> Request {
        let searched = self.store.as_ref().map(|store| store.bucket_id.clone()).unwrap_or_default();
        let can_fetch = self.site.as_ref().is_some_and(Site::is_line_up);
        Request::Find(Find { hash: hash.to_vec().into(), searched, before_ms, can_fetch })
    }

    /// Asks every other store but those of sites. A file is unknown only if all have answered.
    pub(super) async fn search_cluster(
        &self,
        hash: &Hash,
        before_ms: Option<u64>,
    ) -> Result<State<(Peer, Record)>, Refusal> {
        let all = self.forward(Bytes::new(), String::new(), self.find(hash, before_ms)).await?;
        let is_incomplete = all.is_incomplete || all.responses.iter().any(|answer| answer.refusal.is_some());
        match best(hash, all.responses.into_iter().map(|answer| (Peer::Store(answer.store.clone()), answer)))?
        {
            State::Unknown if is_incomplete => Err(silent()),
            state => Ok(state),
        }
    }

    /// Asks the other stores that can be reached without a site's uplink.
    pub(super) async fn search_nearby(
        &self,
        hash: &Hash,
        before_ms: Option<u64>,
    ) -> Result<State<(Peer, Record)>, Refusal> {
        let Some(site) = &self.site else { return self.search_cluster(hash, before_ms).await };
        let answers = site.relay().same_site().into_iter().map(Peer::Neighbour).map(|peer| async move {
            self.ask(&peer, self.find(hash, before_ms)).await.ok().map(|answer| (peer, answer))
        });
        best(hash, join_all(answers).await.into_iter().flatten())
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
        let site_now_ms = self.site.as_ref().map(|_| self.delivery.clock.now_ms());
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
            Request::Find(Find { searched, .. }) if !searched.is_empty() && searched == store.bucket_id => {}
            Request::Find(Find { hash, before_ms, can_fetch, .. }) => {
                let hash = wire_hash(&hash)?;
                // Read first, so that a fetch that ends meanwhile shows in one of the two.
                let is_fetching = self.site.as_ref().is_some_and(|site| site.is_fetching(&hash, can_fetch));
                let (state, file) = match store.state_before(&hash, before_ms).await? {
                    State::Unknown if !is_fetching => (FileState::Unspecified, None),
                    State::Unknown | State::Pending => (FileState::Pending, None),
                    State::Deleted => (FileState::Deleted, None),
                    State::Stored(record) => (FileState::Stored, Some(record.to_wire())),
                };
                (answer.state, answer.file) = (state.into(), file);
            }
            Request::Read(ReadPart { hash, offset, length }) => {
                let record = store.state(&wire_hash(&hash)?).await?.stored()?;
                answer.data = store.read_part(&record, offset, PART_BYTES_MAX.min(length as usize)).await?;
            }
            _ if self.site.is_some() => {
                return Err(Refusal::malformed("a site stores no files for other gateways"));
            }
            Request::Write(part) => return self.receive(store, part).await,
            Request::Announce(Announce { hashes }) => {
                let keys =
                    hashes.iter().take(ANNOUNCED_MAX).map(|hash| Ok(key(EXPECTED, &wire_hash::<32>(hash)?)));
                let keys = keys.collect::<Result<Vec<_>, Refusal>>()?;
                try_join_all(keys.iter().map(|key| store.backend.mark(key))).await?;
            }
        }
        Ok(answer)
    }

    /// Keeps a stream open to every node. Never returns.
    pub(super) async fn offer_store(self: &Arc<Self>) {
        let mut streams = BTreeMap::<String, AbortOnDropHandle<()>>::new();
        // Erased people's files must not be served before the erasures are known.
        self.delivery.restrictions.loaded.cancelled().await;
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
