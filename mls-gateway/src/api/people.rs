//! The service `People`.

use concordat_proto::{
    convert,
    gateway::v1::{self as pb, people_server::People, watch_inbox_response::Event},
    ordering::v1::{EraseAccount, change_account::Change},
};
use futures::{StreamExt, TryStreamExt, stream};
use group_log::ClientId;
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use super::{Answers, Api};
use crate::{
    error::GatewayError,
    identity::{Principal, while_proven},
};

/// A device of the same person.
fn own_device(caller: &ClientId, id: bytes::Bytes) -> Result<ClientId, GatewayError> {
    let device = convert::client_id("client_id", id).map_err(GatewayError::bad_wire)?;
    let foreign =
        || GatewayError::denied("that device belongs to another person: use one that GetAccount lists");
    Some(device).filter(|device| device.person() == caller.person()).ok_or_else(foreign)
}

#[tonic::async_trait]
impl People for Api {
    async fn get_account(
        &self,
        request: Request<pb::GetAccountRequest>,
    ) -> Result<Response<pb::GetAccountResponse>, Status> {
        Ok(Response::new(self.account(&self.client(&request)?).await?))
    }

    async fn list_devices(
        &self,
        request: Request<pb::ListDevicesRequest>,
    ) -> Result<Response<pb::ListDevicesResponse>, Status> {
        let reader = self.client(&request)?;
        let pb::ListDevicesRequest { people, allow_stale } = request.into_inner();
        Ok(Response::new(pb::ListDevicesResponse {
            client_ids: self.devices(&reader, people, allow_stale).await?,
        }))
    }

    async fn list_groups_of_device(
        &self,
        request: Request<pb::ListGroupsOfDeviceRequest>,
    ) -> Result<Response<pb::ListGroupsOfDeviceResponse>, Status> {
        let (caller, pb::ListGroupsOfDeviceRequest { client_id, page_token, allow_partial }) =
            (self.client(&request)?, request.into_inner());
        self.meter.read(&caller)?;
        let page = pb::ListGroupsRequest { page_token, max_groups: 0, allow_partial };
        let pb::ListGroupsResponse { groups, next_page_token, missing_cells } =
            self.delivery.list_groups(&own_device(&caller, client_id)?, page).await?;
        Ok(Response::new(pb::ListGroupsOfDeviceResponse { groups, next_page_token, missing_cells }))
    }

    async fn revoke_device(
        &self,
        request: Request<pb::RevokeDeviceRequest>,
    ) -> Result<Response<pb::RevokeDeviceResponse>, Status> {
        let who = self.principal(&request)?;
        let device = own_device(&who.client, request.into_inner().client_id)?;
        self.change_account(&who, Some(Change::Revoke(device.to_bytes()))).await?;
        Ok(Response::new(pb::RevokeDeviceResponse {}))
    }

    async fn set_blocked(
        &self,
        request: Request<pb::SetBlockedRequest>,
    ) -> Result<Response<pb::SetBlockedResponse>, Status> {
        let (who, pb::SetBlockedRequest { person, is_blocked }) =
            (self.principal(&request)?, request.into_inner());
        self.change_account(
            &who,
            Some(if is_blocked { Change::Block(person) } else { Change::Unblock(person) }),
        )
        .await?;
        Ok(Response::new(pb::SetBlockedResponse {}))
    }

    async fn delete_account(
        &self,
        request: Request<pb::DeleteAccountRequest>,
    ) -> Result<Response<pb::DeleteAccountResponse>, Status> {
        self.change_account(&self.principal(&request)?, Some(Change::Erase(EraseAccount {}))).await?;
        Ok(Response::new(pb::DeleteAccountResponse {}))
    }

    async fn list_gone_members(
        &self,
        request: Request<pb::ListGoneMembersRequest>,
    ) -> Result<Response<pb::ListGoneMembersResponse>, Status> {
        Ok(Response::new(self.gone_members(&self.client(&request)?, request.into_inner()).await?))
    }

    async fn list_own_groups(
        &self,
        request: Request<pb::ListOwnGroupsRequest>,
    ) -> Result<Response<pb::ListOwnGroupsResponse>, Status> {
        Ok(Response::new(self.own_groups(&self.client(&request)?, request.into_inner()).await?))
    }

    async fn answer_group(
        &self,
        request: Request<pb::AnswerGroupRequest>,
    ) -> Result<Response<pb::AnswerGroupResponse>, Status> {
        self.delivery.answer_group(&self.client(&request)?, request.into_inner()).await?;
        Ok(Response::new(pb::AnswerGroupResponse {}))
    }

    async fn read_records(
        &self,
        request: Request<pb::ReadRecordsRequest>,
    ) -> Result<Response<pb::ReadRecordsResponse>, Status> {
        let records = self.records(&self.client(&request)?, request.into_inner().key_prefix).await?;
        Ok(Response::new(pb::ReadRecordsResponse { records }))
    }

    async fn write_record(
        &self,
        request: Request<pb::WriteRecordRequest>,
    ) -> Result<Response<pb::WriteRecordResponse>, Status> {
        let version = self.delivery.write_record(&self.principal(&request)?, request.into_inner()).await?;
        Ok(Response::new(pb::WriteRecordResponse { version }))
    }

    async fn renew_device(
        &self,
        request: Request<pb::RenewDeviceRequest>,
    ) -> Result<Response<pb::RenewDeviceResponse>, Status> {
        self.delivery.renew_device(&self.principal(&request)?).await?;
        Ok(Response::new(pb::RenewDeviceResponse {}))
    }

    async fn send_transient(
        &self,
        request: Request<pb::SendTransientRequest>,
    ) -> Result<Response<pb::SendTransientResponse>, Status> {
        self.delivery.send_transient(self.client(&request)?, request.into_inner()).await?;
        Ok(Response::new(pb::SendTransientResponse {}))
    }

    type WatchInboxStream = Answers<pb::WatchInboxResponse>;

    async fn watch_inbox(
        &self,
        request: Request<pb::WatchInboxRequest>,
    ) -> Result<Response<Self::WatchInboxStream>, Status> {
        let who = self.principal(&request)?;
        let held = self.meter.client_streams.hold(&who.client)?;
        let heard = super::wakeups::heard(request.extensions());
        let pb::WatchInboxRequest { cursor, with_account, with_reach, check_in } = request.into_inner();
        let (account, versions) = with_account.then(|| watch::channel(0)).unzip();
        let response = |event| pb::WatchInboxResponse { event, ..Default::default() };
        let welcomes = self
            .watch(who.client.clone(), heard, cursor, account)?
            .map_ok(move |found| response(found.welcome.map(Event::Welcome)));
        let signals =
            self.delivery.signals_for(who.client.clone()).map(move |event| Ok(response(Some(event))));
        let versions = stream::unfold(versions, |versions| async move {
            let mut versions = versions?;
            versions.changed().await.ok()?;
            let account_version = *versions.borrow_and_update();
            Some((Ok(pb::WatchInboxResponse { account_version, ..Default::default() }), Some(versions)))
        });
        let reach = stream::iter(with_reach.then(|| self.cluster.reach())).flatten();
        let mut clock = check_in.then(|| self.clock.clone());
        let reach = reach.map(move |reach| {
            let now_ms = clock.take().map_or(0, |clock| clock.now_ms());
            Ok(pb::WatchInboxResponse { reach: reach.into(), now_ms, ..Default::default() })
        });
        let checked_in = stream::iter(check_in.then(|| (self.clone(), who.clone())))
            .filter_map(|(api, who)| Box::pin(async move { api.check_in(&who).await.ok().map(Ok) }));
        let reach = stream::select(reach, checked_in);
        // Welcomes end with an error, and the call with that.
        let events = stream::select(welcomes, stream::select(signals, stream::select(versions, reach)));
        Ok(Response::new(while_proven(&who, Self::holding(Box::pin(events), held))))
    }
}

impl Api {
    async fn check_in(&self, who: &Principal) -> Result<pb::WatchInboxResponse, GatewayError> {
        let ((), left) = tokio::try_join!(self.delivery.renew_device(who), self.key_packages(&who.client))?;
        let (one_time_left, has_last_resort) = (left.one_time_left, left.has_last_resort);
        let key_packages = Some(pb::GetKeyPackageStatusResponse { one_time_left, has_last_resort });
        Ok(pb::WatchInboxResponse { key_packages, ..Default::default() })
    }
}
