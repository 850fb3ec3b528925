//! `concordat.files.v1.FileExchange`: passes requests for attachments from one gateway to another. Nothing is stored or replicated.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use concordat_proto::{
    catalogue::is_region_name,
    files::v1::{
        FileState, ForwardRequest, ForwardResponse, ServeRequest, ServeResponse, StoreRequest, StoreResponse,
        file_exchange_server::{FileExchange, FileExchangeServer},
    },
};
use futures::{
    StreamExt,
    stream::{self, BoxStream, FuturesUnordered},
};
use group_log::account::digest;
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use crate::{
    client_scope::{ClientScope, ScopeRule},
    raft::clocks::Clocks,
};

/// A part of 512 KiB and its description.
const MESSAGE_BYTES: usize = 513 * 1024;
const STORES_MAX: usize = 1024;
/// Requests that wait to be sent to one store, and those that wait for its answer.
const QUEUED_MAX: usize = 16;
const UNANSWERED_MAX: usize = 1024;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The last part of an upload waits until the whole file is in a bucket.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);
/// For this long after a store has disconnected, a search does not conclude that a file does not exist.
const MISSED_FOR: Duration = Duration::from_secs(600);

type Question = (StoreRequest, oneshot::Sender<StoreResponse>);

struct Store {
    region: String,
    scope: ClientScope,
    questions: mpsc::Sender<Question>,
    /// When it was first found disconnected.
    missed_since: Option<Instant>,
}

#[derive(Default)]
struct Stores(BTreeMap<Bytes, Store>);

impl Stores {
    fn forget_departed(&mut self) {
        self.0.retain(|_, store| {
            !store.questions.is_closed()
                || store.missed_since.get_or_insert_with(Instant::now).elapsed() < MISSED_FOR
        });
    }

    fn targets(&self, caller: &ClientScope, request: &ForwardRequest) -> Vec<mpsc::Sender<Question>> {
        let stores = self.0.iter();
        let chosen = if !request.store.is_empty() {
            Vec::from_iter(self.0.get_key_value(&request.store))
        } else if request.region.is_empty() {
            stores.filter(|(id, _)| **id != request.caller).collect()
        } else {
            // Rendezvous hashing, so that all nodes choose alike. Another operator's store is the last resort.
            let rank = |(id, store): &(&Bytes, &Store)| {
                (
                    store.scope.includes(caller),
                    !store.questions.is_closed(),
                    digest(&[&id[..], &request.caller].concat()),
                )
            };
            Vec::from_iter(stores.filter(|(_, store)| store.region == request.region).max_by_key(rank))
        };
        chosen.into_iter().map(|(_, store)| store.questions.clone()).collect()
    }
}

pub(crate) struct FilesApi {
    stores: Mutex<Stores>,
    rules: Vec<ScopeRule>,
    clocks: Arc<Clocks>,
    stop: CancellationToken,
}

/// Serves until `stop`.
pub(crate) fn service(
    rules: Vec<ScopeRule>,
    clocks: Arc<Clocks>,
    stop: CancellationToken,
) -> FileExchangeServer<FilesApi> {
    FileExchangeServer::new(FilesApi { stores: Mutex::default(), rules, clocks, stop })
        .max_decoding_message_size(MESSAGE_BYTES)
}

/// The stream of one store.
struct Link {
    questions: mpsc::Receiver<Question>,
    answers: Streaming<ServeRequest>,
    unanswered: BTreeMap<u64, oneshot::Sender<StoreResponse>>,
    number: u64,
}

impl Link {
    /// Delivers answers until there is a request to send. `None` when the store has disconnected.
    async fn next_request(&mut self) -> Option<ServeResponse> {
        loop {
            tokio::select! {
                answer = self.answers.message() => {
                    let ServeRequest { number, response, .. } = answer.ok()??;
                    if let Some((caller, response)) = self.unanswered.remove(&number).zip(response) {
                        _ = caller.send(response);
                    }
                }
                question = self.questions.recv() => {
                    let (request, caller) = question?;
                    if self.unanswered.len() == UNANSWERED_MAX {
                        self.unanswered.pop_first();
                    }
                    self.number += 1;
                    self.unanswered.insert(self.number, caller);
                    return Some(ServeResponse { number: self.number, request: Some(request) });
                }
            }
        }
    }
}

async fn ask(store: mpsc::Sender<Question>, request: StoreRequest) -> Option<StoreResponse> {
    let (caller, answer) = oneshot::channel();
    store.send((request, caller)).await.ok()?;
    answer.await.ok()
}

#[tonic::async_trait]
impl FileExchange for FilesApi {
    type ServeStream = BoxStream<'static, Result<ServeResponse, Status>>;

    async fn serve(
        &self,
        request: Request<Streaming<ServeRequest>>,
    ) -> Result<Response<Self::ServeStream>, Status> {
        let scope = ClientScope::of(&self.rules, request.extensions());
        let mut answers = request.into_inner();
        let first = timeout(SEARCH_TIMEOUT, answers.message()).await.unwrap_or(Ok(None))?;
        let ServeRequest { store, region, .. } =
            first.filter(|first| first.store.len() == 16 && is_region_name(&first.region)).ok_or_else(
                || Status::invalid_argument("the first message must name a store (16 bytes) and its region"),
            )?;
        let ((sender, questions), mut stores) = (mpsc::channel(QUEUED_MAX), self.stores.lock());
        stores.forget_departed();
        if stores.0.len() >= STORES_MAX && !stores.0.contains_key(&store) {
            return Err(Status::resource_exhausted(format!(
                "a node serves at most {STORES_MAX} attachment stores"
            )));
        }
        if stores.0.get(&store).is_some_and(|known| !scope.includes(&known.scope)) {
            return Err(Status::permission_denied(
                "a store of another operator has this id (gateway_clients)",
            ));
        }
        stores
            .0
            .insert(store.to_vec().into(), Store { region, scope, questions: sender, missed_since: None });
        let link = Link { questions, answers, unanswered: BTreeMap::new(), number: 0 };
        let requests =
            stream::unfold(link, |mut link| async { Some((Ok(link.next_request().await?), link)) });
        Ok(Response::new(requests.take_until(self.stop.clone().cancelled_owned()).boxed()))
    }

    async fn forward(&self, request: Request<ForwardRequest>) -> Result<Response<ForwardResponse>, Status> {
        let scope = ClientScope::of(&self.rules, request.extensions());
        let forward = request.into_inner();
        let Some(request) = forward.request.as_ref().filter(|_| forward.caller.len() == 16) else {
            return Err(Status::invalid_argument("expected a request, and a caller of 16 bytes"));
        };
        let targets = {
            let mut stores = self.stores.lock();
            stores.forget_departed();
            stores.targets(&scope, &forward)
        };
        let is_search = forward.store.is_empty() && forward.region.is_empty();
        let limit = if is_search { SEARCH_TIMEOUT } else { TRANSFER_TIMEOUT };
        let mut answers: FuturesUnordered<_> =
            targets.into_iter().map(|store| timeout(limit, ask(store, request.clone()))).collect();
        let mut all = ForwardResponse::default();
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(Some(response)) if response.state() == FileState::Stored => {
                    all.responses = vec![response];
                    break;
                }
                Ok(Some(response)) => all.responses.push(response),
                _ => all.is_incomplete = true,
            }
        }
        Ok(Response::new(ForwardResponse { now_ms: self.clocks.now_ms(), ..all }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_writes_to_a_store_that_speaks_for_its_clients() {
        let [(west, _open), (east, _also_open)] = [(); 2].map(|()| mpsc::channel(1));
        let stores = [("west=*@west", &west), ("east=*@east", &east)].map(|(rule, questions)| {
            let (scope, questions) = (ClientScope::with_rule(rule), questions.clone());
            (rule.into(), Store { region: "main".into(), scope, questions, missed_since: None })
        });
        let stores = Stores(stores.into());
        for caller in 0..20 {
            let request =
                ForwardRequest { caller: vec![caller].into(), region: "main".into(), ..Default::default() };
            let chosen = |rule| stores.targets(&ClientScope::with_rule(rule), &request);
            for (rule, own) in [("a=*@west", &west), ("b=crew-*@west", &west), ("c=ann@east", &east)] {
                assert!(chosen(rule)[0].same_channel(own), "{rule}");
            }
            assert_eq!(chosen("d=*@north").len(), 1);
        }
    }
}
