//! The operators' API.

use std::sync::Arc;

use concordat_proto::{
    convert::gateway_id,
    log::v1::Refused,
    ordering::v1::{
        AddLearnerRequest, AddLearnerResponse, BootstrapRequest, BootstrapResponse, DeleteGroupRequest,
        DeleteGroupResponse, DrainRequest, DrainResponse, ErasePersonRequest, ErasePersonResponse,
        EvictGatewayRequest, EvictGatewayResponse, ExamineRequest, ExamineResponse, GetStatusRequest,
        GetStatusResponse, ListDevicesRequest, ListDevicesResponse, ListGatewaysRequest,
        ListGatewaysResponse, PromoteRequest, PromoteResponse, ReadAccountsRequest, RecordBackupRequest,
        RecordBackupResponse, RemoveRequest, RemoveResponse, RevokeDeviceRequest, RevokeDeviceResponse,
        SetLogFilterRequest, SetLogFilterResponse, TransferLeaderRequest, TransferLeaderResponse,
        admin_server::Admin,
    },
    raft::v1::{Voters, administer_request::Change},
};
use service_kit::telemetry::{self, TelemetryError};
use tonic::{Request, Response, Status};

use super::find;
use crate::{
    backup, branches,
    cluster::{admit, bootstrap, change::administer, in_every_shard, leaders::hand_over_all},
    consensus::linearize,
    error::ApiError,
    limits,
    node::{Node, blocking},
    status,
};

/// `concordat.ordering.v1.Admin`.
pub(crate) struct AdminApi {
    node: Arc<Node>,
    recording: tokio::sync::Mutex<()>,
}

impl AdminApi {
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self { node, recording: tokio::sync::Mutex::default() }
    }

    async fn in_every_shard(&self, change: Change) -> Result<(), ApiError> {
        let _one_at_a_time = self.node.changing.lock().await;
        in_every_shard(&self.node, change).await
    }

    fn check_members(&self, node_ids: &[u64]) -> Result<(), ApiError> {
        let known = self.node.shards()?.nodes();
        let unknown = node_ids.iter().find(|id| !known.contains_key(id));
        if node_ids.is_empty() || unknown.is_some() {
            let known: Vec<String> = known.keys().map(u64::to_string).collect();
            let expected = format!("the number of a node of this cluster ({})", known.join(", "));
            let got = unknown.map_or("nothing".to_owned(), u64::to_string);
            return Err(ApiError::BadField { field: "node_id", expected, got });
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl Admin for AdminApi {
    async fn bootstrap(
        &self,
        request: Request<BootstrapRequest>,
    ) -> Result<Response<BootstrapResponse>, Status> {
        let _one_at_a_time = self.node.changing.lock().await;
        let cluster_id = bootstrap::bootstrap(&self.node, request.into_inner()).await?;
        Ok(Response::new(BootstrapResponse { cluster_id }))
    }

    async fn add_learner(
        &self,
        request: Request<AddLearnerRequest>,
    ) -> Result<Response<AddLearnerResponse>, Status> {
        let _one_at_a_time = self.node.changing.lock().await;
        admit::add_learner(&self.node, request.into_inner()).await?;
        Ok(Response::new(AddLearnerResponse {}))
    }

    async fn promote(&self, request: Request<PromoteRequest>) -> Result<Response<PromoteResponse>, Status> {
        let node_ids = request.into_inner().node_ids;
        self.check_members(&node_ids)?;
        self.in_every_shard(Change::Promote(Voters { node_ids })).await?;
        Ok(Response::new(PromoteResponse {}))
    }

    async fn remove(&self, request: Request<RemoveRequest>) -> Result<Response<RemoveResponse>, Status> {
        let node_id = request.into_inner().node_id;
        self.check_members(&[node_id])?;
        self.in_every_shard(Change::Remove(node_id)).await?;
        Ok(Response::new(RemoveResponse {}))
    }

    async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> Result<Response<TransferLeaderResponse>, Status> {
        let request = request.into_inner();
        let shard = self.node.shard(request.shard)?;
        self.check_members(&[request.to_node_id])?;
        administer(&self.node, shard, Change::HandOver(request.to_node_id), limits::ADMIN_TIMEOUT).await?;
        Ok(Response::new(TransferLeaderResponse {}))
    }

    async fn list_gateways(
        &self,
        _: Request<ListGatewaysRequest>,
    ) -> Result<Response<ListGatewaysResponse>, Status> {
        Ok(Response::new(branches::list(&self.node).await?))
    }

    async fn evict_gateway(
        &self,
        request: Request<EvictGatewayRequest>,
    ) -> Result<Response<EvictGatewayResponse>, Status> {
        let id = request.into_inner().gateway_id;
        let gateway = gateway_id("gateway_id", &id).map_err(|error| ApiError::from(Refused::from(&error)))?;
        for shard in self.node.readable()?.iter().skip(1) {
            linearize(&self.node, shard).await?;
        }
        let groups = branches::groups(&self.node, gateway).await?;
        for shard in self.node.shards()?.iter().skip(1) {
            administer(&self.node, shard, Change::EvictGateway(id.clone()), limits::ADMIN_TIMEOUT).await?;
        }
        Ok(Response::new(EvictGatewayResponse { groups }))
    }

    async fn delete_group(
        &self,
        request: Request<DeleteGroupRequest>,
    ) -> Result<Response<DeleteGroupResponse>, Status> {
        let group_id = request.into_inner().group_id;
        find::check_group_id(&group_id).map_err(ApiError::from)?;
        for shard in self.node.readable()?.iter().skip(1) {
            linearize(&self.node, shard).await?;
        }
        let (node, id) = (self.node.clone(), group_id.clone());
        let found = blocking(move || {
            let shards = node.readable()?;
            match find::group(shards, &id)? {
                Some((shard, _)) => Ok(shard),
                None => Ok(find::tombstone(shards, &id)?.ok_or_else(find::not_found)?),
            }
        });
        administer(&self.node, &found.await?, Change::DeleteGroup(group_id), limits::ADMIN_TIMEOUT).await?;
        Ok(Response::new(DeleteGroupResponse {}))
    }

    async fn list_devices(
        &self,
        request: Request<ListDevicesRequest>,
    ) -> Result<Response<ListDevicesResponse>, Status> {
        let person = request.into_inner().person;
        let request =
            ReadAccountsRequest { reader: person.clone(), people: vec![person], linearizable: true };
        Ok(Response::new(ListDevicesResponse {
            devices: super::accounts::read(&self.node, request).await?.devices,
        }))
    }

    async fn revoke_device(
        &self,
        request: Request<RevokeDeviceRequest>,
    ) -> Result<Response<RevokeDeviceResponse>, Status> {
        let change = Change::RevokeDevice(request.into_inner().client_id);
        administer(&self.node, self.node.shards()?.directory(), change, limits::ADMIN_TIMEOUT).await?;
        Ok(Response::new(RevokeDeviceResponse {}))
    }

    async fn erase_person(
        &self,
        request: Request<ErasePersonRequest>,
    ) -> Result<Response<ErasePersonResponse>, Status> {
        let change = Change::ErasePerson(request.into_inner().person);
        administer(&self.node, self.node.shards()?.directory(), change, limits::ADMIN_TIMEOUT).await?;
        Ok(Response::new(ErasePersonResponse {}))
    }

    type BackupStream = backup::BackupStream;

    async fn backup(
        &self,
        _: Request<concordat_proto::ordering::v1::BackupRequest>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        Ok(Response::new(backup::serve(self.node.clone())?))
    }

    async fn record_backup(
        &self,
        request: Request<RecordBackupRequest>,
    ) -> Result<Response<RecordBackupResponse>, Status> {
        let _one_at_a_time = self.recording.lock().await;
        let node = self.node.clone();
        blocking(move || backup::age::record(&node, request.get_ref())).await?;
        Ok(Response::new(RecordBackupResponse {}))
    }

    async fn get_status(&self, _: Request<GetStatusRequest>) -> Result<Response<GetStatusResponse>, Status> {
        Ok(Response::new(status::status(&self.node)))
    }

    async fn drain(&self, request: Request<DrainRequest>) -> Result<Response<DrainResponse>, Status> {
        let undo = request.into_inner().undo;
        self.node.set_drained(!undo);
        tracing::info!(
            "{}",
            if undo { "no longer drained" } else { "drained: this node is ready for maintenance" }
        );
        if !undo {
            hand_over_all(&self.node).await;
        }
        let led = self
            .node
            .shards()?
            .iter()
            .filter(|shard| shard.view().leader == Some(self.node.identity.node_id));
        Ok(Response::new(DrainResponse { still_led: led.map(|shard| shard.id()).collect() }))
    }

    async fn set_log_filter(
        &self,
        request: Request<SetLogFilterRequest>,
    ) -> Result<Response<SetLogFilterResponse>, Status> {
        let filter = request.into_inner().filter;
        telemetry::set_filter(&filter).map_err(|error| match error {
            TelemetryError::Filter { value, source } => ApiError::BadField {
                field: "filter",
                expected: "something like `info` or `info,ordering_service=debug`".into(),
                got: format!("{value:?} ({source})"),
            },
            other => ApiError::Precondition(other.to_string()),
        })?;
        tracing::info!(filter, "the log filter was changed");
        Ok(Response::new(SetLogFilterResponse {}))
    }

    async fn examine(&self, _: Request<ExamineRequest>) -> Result<Response<ExamineResponse>, Status> {
        Ok(Response::new(status::examine(&self.node)))
    }
}
