//! The operators' API.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use concordat_proto::{
    convert::{self, gateway_id},
    log::v1::Refused,
    ordering::v1::{
        AddLearnerRequest, AddLearnerResponse, AddShardsRequest, AddShardsResponse, BootstrapRequest,
        BootstrapResponse, DeleteGroupRequest, DeleteGroupResponse, DescribeGroupRequest,
        DescribeGroupResponse, DigestLogsRequest, DigestLogsResponse, DrainRequest, DrainResponse,
        ErasePersonRequest, ErasePersonResponse, EvictGatewayRequest, EvictGatewayResponse, ExamineRequest,
        ExamineResponse, GetStatusRequest, GetStatusResponse, GiveUpCellRequest, GiveUpCellResponse,
        ListDevicesRequest, ListDevicesResponse, ListGatewaysRequest, ListGatewaysResponse, MoveShardRequest,
        MoveShardResponse, PromoteRequest, PromoteResponse, ReadAccountsRequest, RecordBackupRequest,
        RecordBackupResponse, RemoveRequest, RemoveResponse, RetireCellRequest, RetireCellResponse,
        RevokeDeviceRequest, RevokeDeviceResponse, SetLogFilterRequest, SetLogFilterResponse,
        TransferLeaderRequest, TransferLeaderResponse, admin_server::Admin,
    },
    raft::v1::{Voters, administer_request::Change},
};
use group_log::account::Account;
use service_kit::telemetry::{self, TelemetryError};
use tonic::{Request, Response, Status};

use super::find;
use crate::{
    backup, branches, cells,
    cluster::{
        admit, bad, bootstrap, change::administer, in_every_shard, leaders::hand_over_all, regions, remove,
    },
    consensus::linearize,
    error::ApiError,
    limits,
    node::{Node, backup_age, blocking},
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

    async fn find_group(&self, id: Bytes) -> Result<DescribeGroupResponse, ApiError> {
        find::check_group_id(&id)?;
        find::catch_up(&self.node, vec![id.clone()]).await?.into_iter().collect::<Result<(), _>>()?;
        cells::require_member(&self.node)?;
        let node = self.node.clone();
        blocking(move || {
            // The leader of another cell's shard checks that the group exists.
            if let Some(shard) = find::shard_of(&node, &id)?.filter(|shard| node.shard(*shard).is_err()) {
                return Ok(DescribeGroupResponse { shard, head: None });
            }
            let (shard, head) = match find::group(&node, &id)? {
                Some((shard, head)) => (shard.id(), Some(shard.reader().log_head(&id, &head)?)),
                None => (find::tombstone(node.shards()?, &id)?.ok_or_else(find::not_found)?.id(), None),
            };
            Ok(DescribeGroupResponse { shard, head })
        })
        .await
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
        let _one_at_a_time = self.node.changing.lock().await;
        // The learners of one cell are promoted together.
        let mut by_cell = BTreeMap::new();
        for (id, member) in self.node.nodes().into_iter().filter(|(id, _)| node_ids.contains(id)) {
            by_cell.entry(cells::cell_of(&self.node, &member)).or_insert((member, Vec::new())).1.push(id);
        }
        for (member, node_ids) in by_cell.into_values() {
            in_every_shard(&self.node, &member, Change::Promote(Voters { node_ids })).await?;
        }
        Ok(Response::new(PromoteResponse {}))
    }

    async fn remove(&self, request: Request<RemoveRequest>) -> Result<Response<RemoveResponse>, Status> {
        let node_id = request.into_inner().node_id;
        self.check_members(&[node_id])?;
        let _one_at_a_time = self.node.changing.lock().await;
        remove(&self.node, node_id).await?;
        Ok(Response::new(RemoveResponse {}))
    }

    async fn add_shards(
        &self,
        request: Request<AddShardsRequest>,
    ) -> Result<Response<AddShardsResponse>, Status> {
        let _one_at_a_time = self.node.changing.lock().await;
        Ok(Response::new(AddShardsResponse {
            shards: regions::change::add_shards(&self.node, request.into_inner()).await?,
        }))
    }

    async fn give_up_cell(
        &self,
        request: Request<GiveUpCellRequest>,
    ) -> Result<Response<GiveUpCellResponse>, Status> {
        // Without the lock for changes, which an admission to the lost cell may hold for minutes.
        regions::change::give_up(&self.node, request.into_inner()).await?;
        Ok(Response::new(GiveUpCellResponse {}))
    }

    async fn move_shard(
        &self,
        request: Request<MoveShardRequest>,
    ) -> Result<Response<MoveShardResponse>, Status> {
        let catalogue_version = regions::moves::start(&self.node, request.into_inner()).await?;
        Ok(Response::new(MoveShardResponse { catalogue_version }))
    }

    async fn retire_cell(
        &self,
        request: Request<RetireCellRequest>,
    ) -> Result<Response<RetireCellResponse>, Status> {
        regions::change::retire(&self.node, request.into_inner()).await?;
        Ok(Response::new(RetireCellResponse {}))
    }

    async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> Result<Response<TransferLeaderResponse>, Status> {
        let request = request.into_inner();
        cells::require_member(&self.node)?;
        let (shard, last) = (request.shard, self.node.data_shards());
        if shard > last {
            return Err(bad("shard", format!("0 to {last}"), shard).into());
        }
        self.check_members(&[request.to_node_id])?;
        administer(&self.node, shard, Change::HandOver(request.to_node_id), limits::ADMIN_TIMEOUT).await?;
        Ok(Response::new(TransferLeaderResponse {}))
    }

    async fn list_gateways(
        &self,
        _: Request<ListGatewaysRequest>,
    ) -> Result<Response<ListGatewaysResponse>, Status> {
        cells::require_member(&self.node)?;
        Ok(Response::new(branches::list(&self.node).await?))
    }

    async fn evict_gateway(
        &self,
        request: Request<EvictGatewayRequest>,
    ) -> Result<Response<EvictGatewayResponse>, Status> {
        let id = request.into_inner().gateway_id;
        let gateway = gateway_id("gateway_id", &id).map_err(|error| ApiError::from(Refused::from(&error)))?;
        cells::require_member(&self.node)?;
        for shard in self.node.shards()?.data() {
            linearize(&self.node, shard).await?;
        }
        let groups = branches::groups(&self.node, gateway).await?;
        for shard in self.node.shards()?.data() {
            administer(&self.node, shard.id(), Change::EvictGateway(id.clone()), limits::ADMIN_TIMEOUT)
                .await?;
        }
        Ok(Response::new(EvictGatewayResponse { groups }))
    }

    async fn delete_group(
        &self,
        request: Request<DeleteGroupRequest>,
    ) -> Result<Response<DeleteGroupResponse>, Status> {
        let group_id = request.into_inner().group_id;
        let shard = self.find_group(group_id.clone()).await?.shard;
        administer(&self.node, shard, Change::DeleteGroup(group_id), limits::ADMIN_TIMEOUT).await?;
        Ok(Response::new(DeleteGroupResponse {}))
    }

    async fn describe_group(
        &self,
        request: Request<DescribeGroupRequest>,
    ) -> Result<Response<DescribeGroupResponse>, Status> {
        Ok(Response::new(self.find_group(request.into_inner().group_id).await?))
    }

    async fn list_devices(
        &self,
        request: Request<ListDevicesRequest>,
    ) -> Result<Response<ListDevicesResponse>, Status> {
        let person = request.into_inner().person;
        let request = ReadAccountsRequest {
            reader: person.clone(),
            people: vec![person.clone()],
            linearizable: true,
            with_own_account: false,
        };
        let devices = super::accounts::read(&self.node, request).await?.devices;
        let client =
            convert::client_id("person", person).map_err(|error| ApiError::from(Refused::from(&error)))?;
        let directory = self.node.shards()?.directory().reader().clone();
        let account = blocking(move || Ok(directory.account(&client.person())?)).await?;
        Ok(Response::new(ListDevicesResponse { devices, has_account: account != Account::default() }))
    }

    async fn revoke_device(
        &self,
        request: Request<RevokeDeviceRequest>,
    ) -> Result<Response<RevokeDeviceResponse>, Status> {
        let change = Change::RevokeDevice(request.into_inner().client_id);
        administer(&self.node, self.node.shards()?.directory().id(), change, limits::ADMIN_TIMEOUT).await?;
        Ok(Response::new(RevokeDeviceResponse {}))
    }

    async fn erase_person(
        &self,
        request: Request<ErasePersonRequest>,
    ) -> Result<Response<ErasePersonResponse>, Status> {
        let change = Change::ErasePerson(request.into_inner().person);
        administer(&self.node, self.node.shards()?.directory().id(), change, limits::ADMIN_TIMEOUT).await?;
        Ok(Response::new(ErasePersonResponse {}))
    }

    type BackupStream = backup::BackupStream;

    async fn backup(
        &self,
        request: Request<concordat_proto::ordering::v1::BackupRequest>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        if self.node.catalogue().is_some() && super::callers::catalogue_version(&request).is_none() {
            let message = "this program is too old to back up a cluster with regions: upgrade it";
            return Err(ApiError::Precondition(message.into()).into());
        }
        let mut response = Response::new(backup::serve(self.node.clone())?);
        let connection = request.extensions().get::<service_kit::net::PeerInfo>();
        if let Some(pacer) = connection.and_then(|connection| connection.pacer.clone()) {
            response.extensions_mut().insert(pacer);
        }
        Ok(response)
    }

    async fn record_backup(
        &self,
        request: Request<RecordBackupRequest>,
    ) -> Result<Response<RecordBackupResponse>, Status> {
        let _one_at_a_time = self.recording.lock().await;
        let node = self.node.clone();
        blocking(move || backup_age::record(&node, request.get_ref())).await?;
        Ok(Response::new(RecordBackupResponse {}))
    }

    async fn get_status(&self, _: Request<GetStatusRequest>) -> Result<Response<GetStatusResponse>, Status> {
        Ok(Response::new(status::status(&self.node)))
    }

    async fn digest_logs(
        &self,
        request: Request<DigestLogsRequest>,
    ) -> Result<Response<DigestLogsResponse>, Status> {
        let (node, ranges) = (self.node.clone(), request.into_inner().ranges);
        Ok(Response::new(blocking(move || status::digest_logs(&node, ranges)).await?))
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
