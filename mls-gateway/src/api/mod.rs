//! The public API (`concordat.gateway.v1`): it authenticates, decodes, and calls `delivery`. What streams need has a file of its own.

mod key_packages;
mod listen;
mod people;
mod submit;
mod subscribe;
mod wakeups;
mod welcomes;

use std::{ops::Deref, pin::Pin, sync::Arc};

use concordat_proto::gateway::v1::{self as pb, gateway_server::Gateway};
use futures::{Stream, StreamExt};
use group_log::ClientId;
pub(crate) use listen::Listeners;
use tonic::{Request, Response, Status, Streaming};

use crate::{
    delivery::{Delivery, Submission},
    error::GatewayError,
    identity::{Principal, while_proven},
};

/// The gateway's service. Clones share everything.
#[derive(Clone)]
pub(crate) struct Api {
    pub(crate) delivery: Arc<Delivery>,
    pub(crate) listeners: Arc<Listeners>,
}

pub(crate) type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl Api {
    /// Which client calls.
    fn client<T>(&self, request: &Request<T>) -> Result<ClientId, GatewayError> {
        Ok(self.principal(request)?.client)
    }

    /// Which client calls, and until when that is proven.
    fn principal<T>(&self, request: &Request<T>) -> Result<Principal, GatewayError> {
        let who = crate::admission::principal(request)?;
        self.saw(&who.client);
        Ok(who.clone())
    }

    /// Which client calls, which is about to get a leaf in a new group: its person has to see it among its devices.
    async fn registered<T: Sync>(&self, request: &Request<T>) -> Result<ClientId, GatewayError> {
        let who = self.principal(request)?;
        self.require_registered(&who).await.map(|()| who.client)
    }

    /// A stream that keeps `held` alive until it is dropped.
    fn holding<T: Send + 'static>(answers: Answers<T>, held: impl Send + 'static) -> Answers<T> {
        Box::pin(answers.inspect(move |_| {
            let _ = &held;
        }))
    }
}

impl Deref for Api {
    type Target = Delivery;

    fn deref(&self) -> &Delivery {
        &self.delivery
    }
}

#[tonic::async_trait]
impl Gateway for Api {
    async fn new_group_id(
        &self,
        request: Request<pb::NewGroupIdRequest>,
    ) -> Result<Response<pb::NewGroupIdResponse>, Status> {
        let group_id = self.delivery.new_group_id(&self.client(&request)?, &request.get_ref().region).await?;
        Ok(Response::new(pb::NewGroupIdResponse { group_id }))
    }

    async fn get_cipher_suites(
        &self,
        request: Request<pb::GetCipherSuitesRequest>,
    ) -> Result<Response<pb::GetCipherSuitesResponse>, Status> {
        self.client(&request)?;
        let cipher_suites = self.cipher_suites.ids().iter().copied().map(u32::from).collect();
        Ok(Response::new(pb::GetCipherSuitesResponse { cipher_suites }))
    }

    async fn get_time(
        &self,
        request: Request<pb::GetTimeRequest>,
    ) -> Result<Response<pb::GetTimeResponse>, Status> {
        self.client(&request)?;
        Ok(Response::new(pb::GetTimeResponse { now_ms: self.clock.now_ms() }))
    }

    async fn create_group(
        &self,
        request: Request<pb::CreateGroupRequest>,
    ) -> Result<Response<pb::CreateGroupResponse>, Status> {
        let author = self.registered(&request).await?;
        Ok(Response::new(self.delivery.create_group(author, request.into_inner()).await?))
    }

    async fn begin_group(
        &self,
        request: Request<pb::BeginGroupRequest>,
    ) -> Result<Response<pb::BeginGroupResponse>, Status> {
        let author = self.registered(&request).await?;
        Ok(Response::new(self.delivery.begin_group(author, request.into_inner()).await?))
    }

    async fn submit(
        &self,
        request: Request<pb::SubmitRequest>,
    ) -> Result<Response<pb::SubmitResponse>, Status> {
        let author = self.client(&request)?;
        let submission = Submission::parse(author, request.into_inner())?;
        #[warn(clippy::large_futures)]
        Ok(Response::new(self.delivery.submit(submission, None).await?))
    }

    type SubmitStreamStream = Answers<pb::SubmitStreamResponse>;

    async fn submit_stream(
        &self,
        request: Request<Streaming<pb::SubmitStreamRequest>>,
    ) -> Result<Response<Self::SubmitStreamStream>, Status> {
        let who = self.principal(&request)?;
        let held = self.meter.client_streams.hold(&who.client)?;
        let answers = self.submit_many(who.client.clone(), request.into_inner());
        Ok(Response::new(while_proven(&who, Self::holding(answers, held))))
    }

    type SubscribeStream = Answers<pb::SubscribeResponse>;

    async fn subscribe(
        &self,
        request: Request<pb::SubscribeRequest>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        let who = self.principal(&request)?;
        let held = self.meter.client_streams.hold(&who.client)?;
        let events = self.subscribe_group(who.client.clone(), request.into_inner()).await?;
        Ok(Response::new(while_proven(&who, Self::holding(events, held))))
    }

    type ListenStream = Answers<pb::ListenResponse>;

    async fn listen(
        &self,
        request: Request<pb::ListenRequest>,
    ) -> Result<Response<Self::ListenStream>, Status> {
        let who = self.principal(&request)?;
        let held = self.meter.client_streams.hold(&who.client)?;
        let heard = wakeups::heard(request.extensions());
        self.acknowledge_push(&who.client, request.get_ref()).await?;
        let events = self.listen_to(who.client.clone(), heard, request.into_inner())?;
        Ok(Response::new(while_proven(&who, Self::holding(events, held))))
    }

    async fn change_listen(
        &self,
        request: Request<pb::ChangeListenRequest>,
    ) -> Result<Response<pb::ChangeListenResponse>, Status> {
        let client = self.client(&request)?;
        self.meter.read(&client)?;
        self.change_listening(client, request.into_inner())?;
        Ok(Response::new(pb::ChangeListenResponse {}))
    }

    async fn list_groups(
        &self,
        request: Request<pb::ListGroupsRequest>,
    ) -> Result<Response<pb::ListGroupsResponse>, Status> {
        let client = self.client(&request)?;
        self.meter.read(&client)?;
        Ok(Response::new(self.delivery.list_groups(&client, request.into_inner()).await?))
    }

    async fn read_entries(
        &self,
        request: Request<pb::ReadEntriesRequest>,
    ) -> Result<Response<pb::ReadEntriesResponse>, Status> {
        let reader = self.client(&request)?;
        self.meter.read(&reader)?;
        Ok(Response::new(self.delivery.read_entries(&reader, request.into_inner()).await?))
    }

    async fn read_branch_entries(
        &self,
        request: Request<pb::ReadBranchEntriesRequest>,
    ) -> Result<Response<pb::ReadBranchEntriesResponse>, Status> {
        let reader = self.client(&request)?;
        self.meter.read(&reader)?;
        Ok(Response::new(self.delivery.read_branch_entries(&reader, request.into_inner()).await?))
    }

    async fn offer_branch_entries(
        &self,
        request: Request<pb::OfferBranchEntriesRequest>,
    ) -> Result<Response<pb::OfferBranchEntriesResponse>, Status> {
        let reader = self.client(&request)?;
        self.meter.read(&reader)?;
        Ok(Response::new(self.delivery.offer_branch_entries(&reader, request.into_inner()).await?))
    }

    async fn upload_branch_entries(
        &self,
        request: Request<pb::UploadBranchEntriesRequest>,
    ) -> Result<Response<pb::UploadBranchEntriesResponse>, Status> {
        let bringer = self.client(&request)?;
        Ok(Response::new(self.delivery.upload_branch_entries(&bringer, request.into_inner()).await?))
    }

    async fn get_head(
        &self,
        request: Request<pb::GetHeadRequest>,
    ) -> Result<Response<pb::GetHeadResponse>, Status> {
        let reader = self.client(&request)?;
        self.meter.read(&reader)?;
        Ok(Response::new(self.delivery.get_head(&reader, request.into_inner()).await?))
    }

    async fn get_log_ends(
        &self,
        request: Request<pb::GetLogEndsRequest>,
    ) -> Result<Response<pb::GetLogEndsResponse>, Status> {
        let reader = self.client(&request)?;
        self.meter.read(&reader)?;
        Ok(Response::new(self.delivery.get_log_ends(&reader, request.into_inner()).await))
    }

    async fn get_group_info(
        &self,
        request: Request<pb::GetGroupInfoRequest>,
    ) -> Result<Response<pb::GetGroupInfoResponse>, Status> {
        let reader = self.client(&request)?;
        self.meter.read(&reader)?;
        Ok(Response::new(self.delivery.get_group_info(&reader, request.into_inner()).await?))
    }

    async fn get_ratchet_tree(
        &self,
        request: Request<pb::GetRatchetTreeRequest>,
    ) -> Result<Response<pb::GetRatchetTreeResponse>, Status> {
        let reader = self.client(&request)?;
        self.meter.read(&reader)?;
        Ok(Response::new(self.delivery.get_ratchet_tree(&reader, request.into_inner()).await?))
    }

    async fn report_commit(
        &self,
        request: Request<pb::ReportCommitRequest>,
    ) -> Result<Response<pb::ReportCommitResponse>, Status> {
        let member = self.client(&request)?;
        Ok(Response::new(self.delivery.report_commit(member, request.into_inner()).await?))
    }

    async fn close_group(
        &self,
        request: Request<pb::CloseGroupRequest>,
    ) -> Result<Response<pb::CloseGroupResponse>, Status> {
        let author = self.client(&request)?;
        Ok(Response::new(self.delivery.close_group(author, request.into_inner()).await?))
    }

    async fn delete_group(
        &self,
        request: Request<pb::DeleteGroupRequest>,
    ) -> Result<Response<pb::DeleteGroupResponse>, Status> {
        let author = self.client(&request)?;
        Ok(Response::new(self.delivery.delete_group(author, request.into_inner()).await?))
    }

    async fn set_policy(
        &self,
        request: Request<pb::SetPolicyRequest>,
    ) -> Result<Response<pb::SetPolicyResponse>, Status> {
        let author = self.client(&request)?;
        Ok(Response::new(self.delivery.set_policy(author, request.into_inner()).await?))
    }

    async fn set_join_requests(
        &self,
        request: Request<pb::SetJoinRequestsRequest>,
    ) -> Result<Response<pb::SetJoinRequestsResponse>, Status> {
        let author = self.client(&request)?;
        Ok(Response::new(self.delivery.set_join_requests(author, request.into_inner()).await?))
    }

    async fn upload_key_packages(
        &self,
        request: Request<pb::UploadKeyPackagesRequest>,
    ) -> Result<Response<pb::UploadKeyPackagesResponse>, Status> {
        let who = self.principal(&request)?;
        self.register(&who).await?;
        Ok(Response::new(self.upload(&who.presented(), request.into_inner()).await?))
    }

    async fn claim_key_package(
        &self,
        request: Request<pb::ClaimKeyPackageRequest>,
    ) -> Result<Response<pb::ClaimKeyPackageResponse>, Status> {
        let claimer = self.client(&request)?;
        Ok(Response::new(self.claim(claimer, request.into_inner()).await?))
    }

    async fn claim_key_packages(
        &self,
        request: Request<pb::ClaimKeyPackagesRequest>,
    ) -> Result<Response<pb::ClaimKeyPackagesResponse>, Status> {
        let claimer = self.client(&request)?;
        Ok(Response::new(self.claim_several(claimer, request.into_inner()).await?))
    }

    async fn list_key_packages(
        &self,
        request: Request<pb::ListKeyPackagesRequest>,
    ) -> Result<Response<pb::ListKeyPackagesResponse>, Status> {
        let owner = self.client(&request)?;
        let key_packages = self.key_packages(&owner).await?.key_packages;
        Ok(Response::new(pb::ListKeyPackagesResponse { key_packages }))
    }

    async fn get_key_package_status(
        &self,
        request: Request<pb::GetKeyPackageStatusRequest>,
    ) -> Result<Response<pb::GetKeyPackageStatusResponse>, Status> {
        let owner = self.client(&request)?;
        let left = self.key_packages(&owner).await?;
        Ok(Response::new(pb::GetKeyPackageStatusResponse {
            one_time_left: left.one_time_left,
            has_last_resort: left.has_last_resort,
        }))
    }

    type WatchWelcomesStream = Answers<pb::WatchWelcomesResponse>;

    async fn watch_welcomes(
        &self,
        request: Request<pb::WatchWelcomesRequest>,
    ) -> Result<Response<Self::WatchWelcomesStream>, Status> {
        let who = self.principal(&request)?;
        let held = self.meter.client_streams.hold(&who.client)?;
        let welcomes = self.watch(
            who.client.clone(),
            wakeups::heard(request.extensions()),
            request.into_inner().cursor,
            None,
        )?;
        Ok(Response::new(while_proven(&who, Self::holding(welcomes, held))))
    }

    async fn ack_welcomes(
        &self,
        request: Request<pb::AckWelcomesRequest>,
    ) -> Result<Response<pb::AckWelcomesResponse>, Status> {
        let client = self.client(&request)?;
        Ok(Response::new(self.ack(client, request.into_inner()).await?))
    }

    async fn register_wakeup(
        &self,
        request: Request<pb::RegisterWakeupRequest>,
    ) -> Result<Response<pb::RegisterWakeupResponse>, Status> {
        // Or deleting the account would not find the wake-up.
        let who = self.principal(&request)?;
        let client = self.register(&who).await.map(|()| who.client)?;
        Ok(Response::new(self.register_wakeup_of(client, request.into_inner()).await?))
    }

    async fn list_wakeups(
        &self,
        request: Request<pb::ListWakeupsRequest>,
    ) -> Result<Response<pb::ListWakeupsResponse>, Status> {
        let client = self.client(&request)?;
        self.meter.read(&client)?;
        Ok(Response::new(self.wakeups_of(&client).await?))
    }

    async fn forget_wakeup(
        &self,
        request: Request<pb::ForgetWakeupRequest>,
    ) -> Result<Response<pb::ForgetWakeupResponse>, Status> {
        let client = self.client(&request)?;
        Ok(Response::new(self.forget_wakeup_of(client, request.into_inner()).await?))
    }
}
