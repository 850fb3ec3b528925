//! The gateways' API.

use std::sync::Arc;

use concordat_proto::ordering::v1::{
    FindSleepersRequest, FindSleepersResponse, GetHeadRequest, GetHeadResponse, GetKeyPackageStatusRequest,
    GetKeyPackageStatusResponse, GetWakeupsRequest, GetWakeupsResponse, ListGroupsRequest,
    ListGroupsResponse, LocateRequest, LocateResponse, QuorumState, ReadBranchEntriesRequest,
    ReadBranchEntriesResponse, ReadEntriesRequest, ReadEntriesResponse, ReadInboxRequest, ReadInboxResponse,
    SubmitRequest, SubscribeRequest, SubscribeResponse, WatchQuorumRequest, ordering_server::Ordering,
};
use futures::{StreamExt, stream::BoxStream};
use tonic::{Request, Response, Status, Streaming};

use super::{
    read,
    submit::{self, Admission, Answers, Caller, PASS_ON_KEY},
    subscribe, wakeups, watch,
};
use crate::{error::ApiError, node::Node, vouch::Vouched};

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
    fn vouched<T>(&self, request: &Request<T>) -> Vouched {
        Vouched::of(&self.node.config.gateway_clients, request.extensions())
    }
}

#[tonic::async_trait]
impl Ordering for OrderingApi {
    type SubmitStream = Answers;

    async fn submit(&self, request: Request<Streaming<SubmitRequest>>) -> Result<Response<Answers>, Status> {
        let is_cut_off = request.metadata().contains_key(PASS_ON_KEY);
        let caller = Caller { vouched: self.vouched(&request), is_cut_off };
        Ok(Response::new(submit::serve(self.admission.clone(), caller, request.into_inner())))
    }

    type SubscribeStream = BoxStream<'static, Result<SubscribeResponse, Status>>;

    async fn subscribe(
        &self,
        request: Request<Streaming<SubscribeRequest>>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        let vouched = self.vouched(&request);
        Ok(Response::new(subscribe::serve(self.node.clone(), vouched, request.into_inner())?.boxed()))
    }

    async fn read_entries(
        &self,
        request: Request<ReadEntriesRequest>,
    ) -> Result<Response<ReadEntriesResponse>, Status> {
        Ok(Response::new(read::entries(&self.node, request.into_inner()).await?))
    }

    async fn get_head(&self, request: Request<GetHeadRequest>) -> Result<Response<GetHeadResponse>, Status> {
        Ok(Response::new(read::head(&self.node, request.into_inner()).await?))
    }

    async fn locate(&self, request: Request<LocateRequest>) -> Result<Response<LocateResponse>, Status> {
        Ok(Response::new(read::locate(&self.node, request.into_inner()).await?))
    }

    async fn read_inbox(
        &self,
        request: Request<ReadInboxRequest>,
    ) -> Result<Response<ReadInboxResponse>, Status> {
        self.vouched(&request).check(&request.get_ref().client_id).map_err(ApiError::from)?;
        Ok(Response::new(read::inbox(&self.node, request.into_inner()).await?))
    }

    async fn list_groups(
        &self,
        request: Request<ListGroupsRequest>,
    ) -> Result<Response<ListGroupsResponse>, Status> {
        self.vouched(&request).check(&request.get_ref().client_id).map_err(ApiError::from)?;
        Ok(Response::new(read::groups(&self.node, request.into_inner()).await?))
    }

    async fn get_key_package_status(
        &self,
        request: Request<GetKeyPackageStatusRequest>,
    ) -> Result<Response<GetKeyPackageStatusResponse>, Status> {
        self.vouched(&request).check(&request.get_ref().client_id).map_err(ApiError::from)?;
        Ok(Response::new(read::key_package_status(&self.node, request.into_inner()).await?))
    }

    async fn get_wakeups(
        &self,
        request: Request<GetWakeupsRequest>,
    ) -> Result<Response<GetWakeupsResponse>, Status> {
        self.vouched(&request).check(&request.get_ref().client_id).map_err(ApiError::from)?;
        Ok(Response::new(wakeups::of_client(&self.node, request.into_inner()).await?))
    }

    async fn find_sleepers(
        &self,
        request: Request<FindSleepersRequest>,
    ) -> Result<Response<FindSleepersResponse>, Status> {
        let vouched = self.vouched(&request);
        Ok(Response::new(wakeups::sleepers(&self.node, &vouched, request.into_inner()).await?))
    }

    async fn read_branch_entries(
        &self,
        request: Request<ReadBranchEntriesRequest>,
    ) -> Result<Response<ReadBranchEntriesResponse>, Status> {
        Ok(Response::new(read::branch_entries(&self.node, request.into_inner()).await?))
    }

    type WatchQuorumStream = BoxStream<'static, Result<QuorumState, Status>>;

    async fn watch_quorum(
        &self,
        request: Request<WatchQuorumRequest>,
    ) -> Result<Response<Self::WatchQuorumStream>, Status> {
        let watching = watch::gateway(&self.node, &request.get_ref().gateway_id)?;
        Ok(Response::new(watch::serve(self.node.clone(), watching).boxed()))
    }
}
