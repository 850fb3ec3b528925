//! The gateways' API.
//!
//! The quorum watch: the state at once, on every change that matters, and at least at the interval that the watcher asks for.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use concordat_proto::{
    convert::gateway_id,
    log::v1::Refused,
    ordering::v1::{
        CheckSignatureKeysRequest, CheckSignatureKeysResponse, FindSleepersRequest, FindSleepersResponse,
        GetHeadRequest, GetHeadResponse, GetKeyPackageStatusRequest, GetKeyPackageStatusResponse,
        GetWakeupsRequest, GetWakeupsResponse, ListGroupsRequest, ListGroupsResponse, ListOwnGroupsRequest,
        ListOwnGroupsResponse, LocateRequest, LocateResponse, QuorumState, ReadAccountsRequest,
        ReadAccountsResponse, ReadBranchEntriesRequest, ReadBranchEntriesResponse, ReadEntriesRequest,
        ReadEntriesResponse, ReadInboxRequest, ReadInboxResponse, ReadPieceRequest, ReadPieceResponse,
        ReadPrunedEntriesRequest, ReadPrunedEntriesResponse, ReadRecordsRequest, ReadRecordsResponse,
        ReadRestrictionsRequest, ReadRestrictionsResponse, SendSignalRequest, SendSignalResponse,
        StagePieceRequest, StagePieceResponse, SubmitRequest, SubscribeRequest, SubscribeResponse,
        WatchDirectoryRequest, WatchDirectoryResponse, WatchQuorumRequest, ordering_server::Ordering,
    },
};
use futures::{Stream, StreamExt, stream, stream::BoxStream};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use tonic::{Request, Response, Status, Streaming};

use super::{
    accounts, find, read, site_copy, submit,
    submit::{Admission, Answers, Caller, PASS_ON_KEY},
    subscribe, wakeups,
};
use crate::{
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
        let mut response = Response::new(serve(self.node.clone(), watching, interval).boxed());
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

/// Serves one watch until the node stops. A gateway that may hold branches counts as connected as long as it watches.
pub(crate) fn serve(
    node: Arc<Node>,
    watching: Option<Watching>,
    interval: Duration,
) -> impl Stream<Item = Result<QuorumState, Status>> + Send {
    let changes = node.quorum.changes();
    // What this gateway was told of the members.
    let told = None;
    stream::unfold((node, changes, watching, told), move |(node, mut changes, watching, told)| async move {
        if told.is_some() {
            tokio::select! {
                () = node.stop.cancelled() => return None,
                () = wait(&mut changes, interval) => {}
            }
        }
        let mut state =
            QuorumState { max_away_hours: node.config.waits.max_away_hours(), ..node.quorum.latest() };
        let members = std::mem::take(&mut state.members);
        if told.as_ref() != Some(&members) {
            state.members.clone_from(&members);
        }
        Some((Ok(state), (node, changes, watching, Some(members))))
    })
}

async fn wait(changes: &mut watch::Receiver<u64>, interval: Duration) {
    // A change and the end of the interval are the same to a reader: it gets the newest state.
    let _ = timeout(interval, changes.changed()).await;
}
