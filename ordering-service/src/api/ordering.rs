//! The gateways' API.
//!
//! The quorum watch: the state at once, on every change that matters, and at least at the interval that the watcher asks for.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use concordat_proto::{
    convert::gateway_id,
    log::v1::Refused,
    ordering::v1::{
        Catalogue, CheckSignatureKeysRequest, CheckSignatureKeysResponse, FindSleepersRequest,
        FindSleepersResponse, GetHeadRequest, GetHeadResponse, GetKeyPackageStatusRequest,
        GetKeyPackageStatusResponse, GetWakeupsRequest, GetWakeupsResponse, ListGroupsRequest,
        ListGroupsResponse, ListOwnGroupsRequest, ListOwnGroupsResponse, LocateRequest, LocateResponse,
        QuorumState, ReadAccountsRequest, ReadAccountsResponse, ReadBranchEntriesRequest,
        ReadBranchEntriesResponse, ReadEntriesRequest, ReadEntriesResponse, ReadInboxRequest,
        ReadInboxResponse, ReadPieceRequest, ReadPieceResponse, ReadPrunedEntriesRequest,
        ReadPrunedEntriesResponse, ReadRecordsRequest, ReadRecordsResponse, ReadRestrictionsRequest,
        ReadRestrictionsResponse, SendSignalRequest, SendSignalResponse, StagePieceRequest,
        StagePieceResponse, SubmitRequest, SubscribeRequest, SubscribeResponse, WatchDirectoryRequest,
        WatchDirectoryResponse, WatchQuorumRequest, ordering_server::Ordering,
    },
};
use futures::{StreamExt, stream, stream::BoxStream};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};
use tonic::{Request, Response, Status, Streaming};

use super::{
    accounts, callers, find, read, site_copy, submit,
    submit::{Admission, Answers, Caller, PASS_ON_KEY},
    subscribe, wakeups,
};
use crate::{
    cells,
    client_scope::ClientScope,
    error::ApiError,
    limits,
    node::{Node, blocking},
    watchers::Watching,
};

/// The metadata key of `WatchQuorum` that names a gateway's process: the caller in a request, the previous caller in a response.
const PROCESS_KEY: &str = "concordat-gateway-process";

/// `concordat.ordering.v1.Ordering`.
pub(crate) struct OrderingApi {
    node: Arc<Node>,
    admission: Arc<Admission>,
}

impl OrderingApi {
    pub(crate) fn new(admission: Arc<Admission>) -> Self {
        Self { node: admission.node().clone(), admission }
    }

    /// The clients that the caller speaks for.
    fn scope<T>(&self, request: &Request<T>) -> ClientScope {
        ClientScope::of(&self.node.config.gateway_clients, request.extensions())
    }

    /// The answer to a read of a group, which may have been deleted before or during the read.
    async fn of_group<T>(&self, group_id: Bytes, read: Result<T, ApiError>) -> Result<Response<T>, Status> {
        match read {
            Ok(answer) => Ok(Response::new(answer)),
            Err(error) => {
                let node = self.node.clone();
                Err(blocking(move || Ok(find::explain(&node, &group_id, error))).await?.into())
            }
        }
    }
}

#[tonic::async_trait]
impl Ordering for OrderingApi {
    type SubmitStream = Answers;

    async fn submit(&self, request: Request<Streaming<SubmitRequest>>) -> Result<Response<Answers>, Status> {
        let is_cut_off = request.metadata().contains_key(PASS_ON_KEY);
        let caller = Caller { scope: self.scope(&request), is_cut_off };
        Ok(Response::new(submit::serve(self.admission.clone(), caller, request.into_inner())))
    }

    type SubscribeStream = BoxStream<'static, Result<SubscribeResponse, Status>>;

    async fn subscribe(
        &self,
        request: Request<Streaming<SubscribeRequest>>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        let scope = self.scope(&request);
        Ok(Response::new(subscribe::serve(self.node.clone(), scope, request.into_inner())?.boxed()))
    }

    async fn read_entries(
        &self,
        request: Request<ReadEntriesRequest>,
    ) -> Result<Response<ReadEntriesResponse>, Status> {
        let group_id = request.get_ref().group_id.clone();
        self.of_group(group_id, read::entries(&self.node, request.into_inner()).await).await
    }

    async fn get_head(&self, request: Request<GetHeadRequest>) -> Result<Response<GetHeadResponse>, Status> {
        let group_id = request.get_ref().group_id.clone();
        self.of_group(group_id, read::head(&self.node, request.into_inner()).await).await
    }

    async fn locate(&self, request: Request<LocateRequest>) -> Result<Response<LocateResponse>, Status> {
        Ok(Response::new(read::locate(&self.node, request.into_inner()).await?))
    }

    async fn read_inbox(
        &self,
        request: Request<ReadInboxRequest>,
    ) -> Result<Response<ReadInboxResponse>, Status> {
        self.scope(&request).check(&request.get_ref().client_id).map_err(ApiError::from)?;
        Ok(Response::new(read::inbox(&self.node, request.into_inner()).await?))
    }

    async fn list_groups(
        &self,
        request: Request<ListGroupsRequest>,
    ) -> Result<Response<ListGroupsResponse>, Status> {
        self.scope(&request).check(&request.get_ref().client_id).map_err(ApiError::from)?;
        Ok(Response::new(read::groups(&self.node, request.into_inner()).await?))
    }

    async fn list_own_groups(
        &self,
        request: Request<ListOwnGroupsRequest>,
    ) -> Result<Response<ListOwnGroupsResponse>, Status> {
        self.scope(&request).check(&request.get_ref().client_id).map_err(ApiError::from)?;
        Ok(Response::new(read::own_groups(&self.node, request.into_inner()).await?))
    }

    async fn read_records(
        &self,
        request: Request<ReadRecordsRequest>,
    ) -> Result<Response<ReadRecordsResponse>, Status> {
        self.scope(&request).check(&request.get_ref().client_id).map_err(ApiError::from)?;
        Ok(Response::new(accounts::records(&self.node, request.into_inner()).await?))
    }

    async fn get_key_package_status(
        &self,
        request: Request<GetKeyPackageStatusRequest>,
    ) -> Result<Response<GetKeyPackageStatusResponse>, Status> {
        self.scope(&request).check(&request.get_ref().client_id).map_err(ApiError::from)?;
        Ok(Response::new(read::key_package_status(&self.node, request.into_inner()).await?))
    }

    async fn check_signature_keys(
        &self,
        request: Request<CheckSignatureKeysRequest>,
    ) -> Result<Response<CheckSignatureKeysResponse>, Status> {
        Ok(Response::new(read::signature_keys(&self.node, request.into_inner()).await?))
    }

    async fn read_accounts(
        &self,
        request: Request<ReadAccountsRequest>,
    ) -> Result<Response<ReadAccountsResponse>, Status> {
        self.scope(&request).check(&request.get_ref().reader).map_err(ApiError::from)?;
        Ok(Response::new(accounts::read(&self.node, request.into_inner()).await?))
    }

    async fn read_restrictions(
        &self,
        request: Request<ReadRestrictionsRequest>,
    ) -> Result<Response<ReadRestrictionsResponse>, Status> {
        Ok(Response::new(accounts::restrictions(&self.node, request.into_inner()).await?))
    }

    type WatchDirectoryStream = BoxStream<'static, Result<WatchDirectoryResponse, Status>>;

    async fn watch_directory(
        &self,
        request: Request<Streaming<WatchDirectoryRequest>>,
    ) -> Result<Response<Self::WatchDirectoryStream>, Status> {
        let scope = self.scope(&request);
        Ok(Response::new(site_copy::serve(self.node.clone(), scope, request.into_inner())?.boxed()))
    }

    async fn send_signal(
        &self,
        request: Request<SendSignalRequest>,
    ) -> Result<Response<SendSignalResponse>, Status> {
        let (scope, signal) = (self.scope(&request), request.into_inner().signal.unwrap_or_default());
        find::check_client_id(&signal.author)
            .and_then(|()| scope.check(&signal.author))
            .map_err(ApiError::from)?;
        accounts::pass_on(&self.node, signal)?;
        Ok(Response::new(SendSignalResponse {}))
    }

    async fn get_wakeups(
        &self,
        request: Request<GetWakeupsRequest>,
    ) -> Result<Response<GetWakeupsResponse>, Status> {
        self.scope(&request).check(&request.get_ref().client_id).map_err(ApiError::from)?;
        Ok(Response::new(wakeups::of_client(&self.node, request.into_inner()).await?))
    }

    async fn find_sleepers(
        &self,
        request: Request<FindSleepersRequest>,
    ) -> Result<Response<FindSleepersResponse>, Status> {
        let scope = self.scope(&request);
        Ok(Response::new(wakeups::sleepers(&self.node, &scope, request.into_inner()).await?))
    }

    async fn read_branch_entries(
        &self,
        request: Request<ReadBranchEntriesRequest>,
    ) -> Result<Response<ReadBranchEntriesResponse>, Status> {
        let group_id = request.get_ref().group_id.clone();
        self.of_group(group_id, read::branch_entries(&self.node, request.into_inner()).await).await
    }

    async fn read_pruned_entries(
        &self,
        request: Request<ReadPrunedEntriesRequest>,
    ) -> Result<Response<ReadPrunedEntriesResponse>, Status> {
        let group_id = request.get_ref().group_id.clone();
        self.of_group(group_id, read::pruned_entries(&self.node, request.into_inner()).await).await
    }

    async fn read_piece(
        &self,
        request: Request<ReadPieceRequest>,
    ) -> Result<Response<ReadPieceResponse>, Status> {
        let group_id = request.get_ref().group_id.clone();
        self.of_group(group_id, read::piece(&self.node, request.into_inner()).await).await
    }

    async fn stage_piece(
        &self,
        request: Request<StagePieceRequest>,
    ) -> Result<Response<StagePieceResponse>, Status> {
        let staged_bytes =
            self.admission.staging.append(request.get_ref(), Instant::now()).map_err(ApiError::from)?;
        Ok(Response::new(StagePieceResponse { staged_bytes }))
    }

    type WatchQuorumStream = BoxStream<'static, Result<QuorumState, Status>>;

    async fn watch_quorum(
        &self,
        request: Request<WatchQuorumRequest>,
    ) -> Result<Response<Self::WatchQuorumStream>, Status> {
        let watching = gateway(&self.node, &request.get_ref().gateway_id)?;
        let process = request.metadata().get(PROCESS_KEY).filter(|name| name.len() <= limits::NAME_BYTES);
        let before = watching.as_ref().zip(process).map(|(watching, process)| watching.swap_process(process));
        let interval = Duration::from_millis(request.get_ref().interval_ms.into())
            .clamp(limits::QUORUM_WATCH_INTERVAL, limits::QUORUM_WATCH_INTERVAL_MAX);
        let older = callers::catalogue_version(&request).is_none();
        let older = older.then(|| self.node.watchers.watch_as_older(&callers::gateway_name(&request)));
        let watch = QuorumWatch {
            changes: self.node.quorum.changes(),
            catalogues: self.node.cells.catalogue.subscribe(),
            node: self.node.clone(),
            interval,
            older,
            sent: None,
            accepts_ages: request.get_ref().accepts_ages,
            last: QuorumState::default(),
            _watching: watching,
        };
        let states = if request.get_ref().omit_states { 0 } else { usize::MAX };
        let mut response = Response::new(stream::unfold(watch, QuorumWatch::next).take(states).boxed());
        if let Some(before) = before {
            response.metadata_mut().insert(PROCESS_KEY, before);
        }
        Ok(response)
    }
}

/// The gateway that watches, if it says which: one that may hold branches does.
pub(crate) fn gateway(node: &Node, id: &[u8]) -> Result<Option<Watching>, ApiError> {
    if id.is_empty() {
        return Ok(None);
    }
    let id = gateway_id("gateway_id", id).map_err(|error| Refused::from(&error))?;
    node.watchers.watch(id).map(Some)
}

/// One watch, which is served until the node stops.
struct QuorumWatch {
    node: Arc<Node>,
    changes: watch::Receiver<u64>,
    catalogues: watch::Receiver<Option<Arc<Catalogue>>>,
    interval: Duration,
    /// The gateway's name, if it is too old for a catalogue.
    older: Option<Arc<str>>,
    /// The members and the catalogue's version that were sent last.
    sent: Option<(Vec<String>, u64)>,
    accepts_ages: bool,
    /// The previous state, without members and catalogue.
    last: QuorumState,
    /// A gateway that may hold branches counts as connected as long as it watches.
    _watching: Option<Watching>,
}

impl QuorumWatch {
    async fn next(mut self) -> Option<(Result<QuorumState, Status>, Self)> {
        let node = &self.node;
        if self.sent.is_some() {
            // A change and the end of the interval are the same to a reader: it gets the newest state.
            tokio::select! {
                () = node.stop.cancelled() => return None,
                _ = timeout_at(node.metronome.next(self.interval), self.changes.changed()) => {}
                _ = self.catalogues.changed() => {}
            }
        }
        let version = node.catalogue().map_or(0, |catalogue| catalogue.version);
        if let Some(name) = self.older.as_ref().filter(|_| version > 0) {
            return Some((Err(Status::failed_precondition(callers::too_old(name))), self));
        }
        let mut state =
            QuorumState { max_away_hours: node.config.waits.max_away_hours(), ..node.quorum.latest() };
        if version > 0 {
            (state.cell, state.generation) = (node.config.cell.to_string(), node.storage.cell().generation);
        }
        let now = (std::mem::take(&mut state.members), version);
        let last = std::mem::replace(&mut self.last, state.clone());
        if self.sent.as_ref() != Some(&now) {
            (state.members, state.catalogue) = (now.0.clone(), cells::published(node));
        } else if self.accepts_ages {
            state = state.shortened(last);
        }
        self.sent = Some(now);
        Some((Ok(state), self))
    }
}
