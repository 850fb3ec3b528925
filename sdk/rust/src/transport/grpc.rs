//! A gateway over gRPC.

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{
        AckWelcomesRequest, AnswerGroupRequest, AnswerGroupResponse, ChangeListenRequest,
        ChangeListenResponse, ClaimKeyPackageRequest, ClaimKeyPackageResponse, ClaimKeyPackagesRequest,
        ClaimKeyPackagesResponse, CloseGroupRequest, CreateGroupRequest, DeleteAccountRequest,
        DeleteAccountResponse, DeleteGroupRequest, DeleteGroupResponse, ForgetWakeupRequest,
        ForgetWakeupResponse, GetAccountRequest, GetAccountResponse, GetCipherSuitesRequest,
        GetCipherSuitesResponse, GetGroupInfoRequest, GetGroupInfoResponse, GetHeadRequest,
        GetKeyPackageStatusRequest, GetKeyPackageStatusResponse, GetLogEndsRequest, GetLogEndsResponse,
        GetRatchetTreeRequest, GetRatchetTreeResponse, GetTimeRequest, GetTimeResponse, ListDevicesRequest,
        ListDevicesResponse, ListGoneMembersRequest, ListGoneMembersResponse, ListGroupsOfDeviceRequest,
        ListGroupsOfDeviceResponse, ListOwnGroupsRequest, ListOwnGroupsResponse, ListWakeupsRequest,
        ListWakeupsResponse, ListenRequest, ListenResponse, NewGroupIdRequest, NewGroupIdResponse,
        OfferBranchEntriesRequest, OfferBranchEntriesResponse, ReadBranchEntriesRequest,
        ReadBranchEntriesResponse, ReadEntriesRequest, ReadEntriesResponse, ReadRecordsRequest,
        ReadRecordsResponse, RegisterWakeupRequest, RegisterWakeupResponse, RenewDeviceRequest,
        RenewDeviceResponse, ReportCommitRequest, ReportCommitResponse, RevokeDeviceRequest,
        RevokeDeviceResponse, SendTransientRequest, SendTransientResponse, SetBlockedRequest,
        SetBlockedResponse, SetPolicyRequest, SubmitRequest, SubscribeRequest, SubscribeResponse,
        UploadBranchEntriesRequest, UploadBranchEntriesResponse, UploadKeyPackagesRequest,
        UploadKeyPackagesResponse, WatchInboxRequest, WatchInboxResponse, WatchWelcomesRequest,
        WriteRecordRequest, WriteRecordResponse, gateway_client::GatewayClient, people_client::PeopleClient,
        submit_response,
    },
    log::v1::{Accepted, Head, PendingWelcome},
};
use futures::{FutureExt, StreamExt, future::ready};
use group_log::group_info::without_tree;
use tonic::{Code, Status};

#[cfg(not(target_family = "wasm"))]
use {
    super::Security,
    crate::error::Error,
    group_log::ClientId,
    service_kit::net::{SharedNetwork, tcp_network},
};

use super::{
    Call, CallStream, Transport,
    line::{Channel, Line},
};
use crate::{
    limits::MAX_ANSWER_BYTES,
    model::{CallError, DeviceProof},
};

/// A connection to a gateway. It connects on demand and reconnects after a failure.
#[derive(Debug, Clone)]
pub struct GrpcTransport {
    gateway: GatewayClient<Channel>,
    people: PeopleClient<Channel>,
    line: Line,
}

#[cfg(not(target_family = "wasm"))]
impl GrpcTransport {
    /// Creates a TCP transport for `client` to the gateway at `url`, without connecting yet.
    ///
    /// `http://host:port` (or `host:port`) uses plaintext, for gateways that run with `--insecure-dev` and
    /// trust the client's claimed id. `https://host:port` uses TLS with the system's trust store. For other
    /// configurations, see [`GrpcTransport::secured`].
    pub fn new(url: &str, client: &ClientId) -> Result<Self, Error> {
        Self::over(tcp_network(), url, client, &Security::default())
    }

    /// Like [`new`](Self::new), but with a custom CA, a client certificate or a token. Requires a tokio
    /// runtime.
    pub fn secured(url: &str, client: &ClientId, security: &Security) -> Result<Self, Error> {
        Self::over(tcp_network(), url, client, security)
    }

    /// Like [`secured`](Self::secured), but over the given network.
    pub fn over(
        network: SharedNetwork,
        url: &str,
        client: &ClientId,
        security: &Security,
    ) -> Result<Self, Error> {
        Line::to(network, url, client, security).map(Self::on)
    }
}

impl GrpcTransport {
    /// Creates a transport that makes its calls through the host program.
    #[cfg(target_family = "wasm")]
    pub fn hosted(host: std::sync::Arc<dyn super::Host>) -> Self {
        Self::on(Line::through(host))
    }

    pub(crate) fn on(line: Line) -> Self {
        let gateway = GatewayClient::new(line.channel.clone())
            .max_decoding_message_size(MAX_ANSWER_BYTES)
            .max_encoding_message_size(MAX_ANSWER_BYTES);
        let people = PeopleClient::new(line.channel.clone()).max_decoding_message_size(MAX_ANSWER_BYTES);
        GrpcTransport { gateway, people, line }
    }
}

/// The commit without the ratchet tree in its GroupInfo, if it is public: the gateway has the tree then.
fn lean(request: &SubmitRequest) -> Option<SubmitRequest> {
    const PUBLIC_MESSAGE: [u8; 4] = [0, 1, 0, 1];
    request.message.strip_prefix(&PUBLIC_MESSAGE)?;
    Some(SubmitRequest { group_info: without_tree(&request.group_info)?.into(), ..request.clone() })
}

fn missing(what: &str) -> CallError {
    CallError::from(Status::new(
        Code::DataLoss,
        format!("the response lacks `{what}`; check that the gateway's version is compatible"),
    ))
}

/// A call whose answer is one field that must be there.
macro_rules! call {
    ($self:ident.$service:ident, $method:ident, $request:expr) => {{
        let (mut service, request) = ($self.$service.clone(), $self.line.timed($request));
        async move { Ok(service.$method(request?).await?.into_inner()) }.boxed()
    }};
    ($self:ident, $method:ident, $request:expr) => {
        call!($self.gateway, $method, $request)
    };
    ($self:ident, $method:ident, $request:expr, $field:ident) => {{
        let (mut gateway, request) = ($self.gateway.clone(), $self.line.timed($request));
        async move {
            gateway.$method(request?).await?.into_inner().$field.ok_or_else(|| missing(stringify!($field)))
        }
        .boxed()
    }};
}

impl Transport for GrpcTransport {
    #[cfg(not(target_family = "wasm"))]
    fn disconnect(&self, may_reconnect: bool) -> futures::future::BoxFuture<'_, ()> {
        self.line.disconnect(may_reconnect)
    }

    fn put_file(&self, hash: &str, group: Option<&group_log::GroupId>, ciphertext: Bytes) -> CallStream<u64> {
        self.line.put_file(hash, group, ciphertext)
    }

    fn renew_file(&self, hash: &str, group: Option<&group_log::GroupId>) -> Call<'_, ()> {
        Box::pin(futures::TryStreamExt::try_for_each(self.line.put_file(hash, group, Bytes::new()), |_| {
            std::future::ready(Ok(()))
        }))
    }

    #[cfg(not(target_family = "wasm"))]
    fn get_file(&self, hash: &str) -> CallStream<Bytes> {
        self.line.get_file(hash)
    }

    fn get_cipher_suites(&self, request: GetCipherSuitesRequest) -> Call<'_, GetCipherSuitesResponse> {
        call!(self, get_cipher_suites, request)
    }

    fn get_time(&self, request: GetTimeRequest) -> Call<'_, GetTimeResponse> {
        call!(self, get_time, request)
    }

    fn new_group_id(&self, request: NewGroupIdRequest) -> Call<'_, NewGroupIdResponse> {
        call!(self, new_group_id, request)
    }

    fn create_group(&self, request: CreateGroupRequest) -> Call<'_, Accepted> {
        call!(self, create_group, request, accepted)
    }

    fn submit(&self, request: SubmitRequest) -> Call<'_, submit_response::Outcome> {
        call!(self, submit, request, outcome)
    }

    fn submit_commit(&self, request: SubmitRequest) -> Call<'_, submit_response::Outcome> {
        let Some(lean) = lean(&request) else { return self.submit(request) };
        async move {
            match self.submit(lean).await {
                // The gateway is older, or cannot follow the group.
                Err(error) if error.facts.get("field").is_some_and(|field| field == "group_info") => {
                    self.submit(request).await
                }
                answer => answer,
            }
        }
        .boxed()
    }

    fn subscribe(&self, request: SubscribeRequest) -> Call<'_, CallStream<SubscribeResponse>> {
        let (mut gateway, request) = (self.gateway.clone(), self.line.request(request));
        async move {
            let stream = gateway.subscribe(request?).await?.into_inner();
            Ok(stream.map(|item| item.map_err(CallError::from)).boxed())
        }
        .boxed()
    }

    fn listen(&self, request: ListenRequest) -> Call<'_, CallStream<ListenResponse>> {
        #[cfg(not(target_family = "wasm"))]
        let request = ListenRequest {
            preview: request.preview.or(self.line.channel.is_preview.then(Default::default)),
            ..request
        };
        let (mut gateway, request) = (self.gateway.clone(), self.line.request(request));
        async move {
            let stream = gateway.listen(request?).await?.into_inner();
            Ok(stream.map(|item| item.map_err(CallError::from)).boxed())
        }
        .boxed()
    }

    fn change_listen(&self, request: ChangeListenRequest) -> Call<'_, ChangeListenResponse> {
        call!(self, change_listen, request)
    }

    fn read_entries(&self, request: ReadEntriesRequest) -> Call<'_, ReadEntriesResponse> {
        call!(self, read_entries, request)
    }

    fn read_branch_entries(&self, request: ReadBranchEntriesRequest) -> Call<'_, ReadBranchEntriesResponse> {
        call!(self, read_branch_entries, request)
    }

    fn offer_branch_entries(
        &self,
        request: OfferBranchEntriesRequest,
    ) -> Call<'_, OfferBranchEntriesResponse> {
        call!(self, offer_branch_entries, request)
    }

    fn upload_branch_entries(
        &self,
        request: UploadBranchEntriesRequest,
    ) -> Call<'_, UploadBranchEntriesResponse> {
        call!(self, upload_branch_entries, request)
    }

    fn get_log_ends(&self, request: GetLogEndsRequest) -> Call<'_, GetLogEndsResponse> {
        call!(self, get_log_ends, request)
    }

    fn get_head(&self, request: GetHeadRequest) -> Call<'_, Head> {
        call!(self, get_head, request, head)
    }

    fn fetches_trees(&self) -> bool {
        true
    }

    fn get_ratchet_tree(&self, request: GetRatchetTreeRequest) -> Call<'_, GetRatchetTreeResponse> {
        call!(self, get_ratchet_tree, request)
    }

    fn get_group_info(&self, group_id: Bytes) -> Call<'_, GetGroupInfoResponse> {
        call!(self, get_group_info, GetGroupInfoRequest { group_id, for_substitute: false })
    }

    fn get_public_state(&self, group_id: Bytes) -> Call<'_, GetGroupInfoResponse> {
        call!(self, get_group_info, GetGroupInfoRequest { group_id, for_substitute: true })
    }

    fn report_commit(&self, request: ReportCommitRequest) -> Call<'_, ReportCommitResponse> {
        call!(self, report_commit, request)
    }

    fn close_group(&self, request: CloseGroupRequest) -> Call<'_, Accepted> {
        call!(self, close_group, request, accepted)
    }

    fn delete_group(&self, request: DeleteGroupRequest) -> Call<'_, DeleteGroupResponse> {
        call!(self, delete_group, request)
    }

    fn set_policy(&self, request: SetPolicyRequest) -> Call<'_, Accepted> {
        call!(self, set_policy, request, accepted)
    }

    fn upload_key_packages(&self, request: UploadKeyPackagesRequest) -> Call<'_, UploadKeyPackagesResponse> {
        call!(self, upload_key_packages, request)
    }

    fn claim_key_package(&self, request: ClaimKeyPackageRequest) -> Call<'_, ClaimKeyPackageResponse> {
        call!(self, claim_key_package, request)
    }

    fn claim_key_packages(&self, request: ClaimKeyPackagesRequest) -> Call<'_, ClaimKeyPackagesResponse> {
        call!(self, claim_key_packages, request)
    }

    fn key_package_status(&self) -> Call<'_, GetKeyPackageStatusResponse> {
        call!(self, get_key_package_status, GetKeyPackageStatusRequest {})
    }

    fn register_wakeup(&self, request: RegisterWakeupRequest) -> Call<'_, RegisterWakeupResponse> {
        call!(self, register_wakeup, request)
    }

    fn list_wakeups(&self) -> Call<'_, ListWakeupsResponse> {
        call!(self, list_wakeups, ListWakeupsRequest {})
    }

    fn forget_wakeup(&self, request: ForgetWakeupRequest) -> Call<'_, ForgetWakeupResponse> {
        call!(self, forget_wakeup, request)
    }

    fn watch_welcomes(&self, request: WatchWelcomesRequest) -> Call<'_, CallStream<PendingWelcome>> {
        let (mut gateway, request) = (self.gateway.clone(), self.line.request(request));
        async move {
            let stream = gateway.watch_welcomes(request?).await?.into_inner();
            Ok(stream
                .filter_map(|item| ready(item.map(|i| i.welcome).map_err(CallError::from).transpose()))
                .boxed())
        }
        .boxed()
    }

    fn ack_welcomes(&self, request: AckWelcomesRequest) -> Call<'_, u32> {
        let (mut gateway, request) = (self.gateway.clone(), self.line.timed(request));
        async move { Ok(gateway.ack_welcomes(request?).await?.into_inner().left) }.boxed()
    }

    fn set_device(&self, proof: Option<DeviceProof>) {
        self.line.set_device(proof);
    }

    fn get_account(&self, request: GetAccountRequest) -> Call<'_, GetAccountResponse> {
        call!(self.people, get_account, request)
    }

    fn list_devices(&self, request: ListDevicesRequest) -> Call<'_, ListDevicesResponse> {
        call!(self.people, list_devices, request)
    }

    fn list_groups_of_device(
        &self,
        request: ListGroupsOfDeviceRequest,
    ) -> Call<'_, ListGroupsOfDeviceResponse> {
        call!(self.people, list_groups_of_device, request)
    }

    fn revoke_device(&self, request: RevokeDeviceRequest) -> Call<'_, RevokeDeviceResponse> {
        call!(self.people, revoke_device, request)
    }

    fn set_blocked(&self, request: SetBlockedRequest) -> Call<'_, SetBlockedResponse> {
        call!(self.people, set_blocked, request)
    }

    fn delete_account(&self, request: DeleteAccountRequest) -> Call<'_, DeleteAccountResponse> {
        call!(self.people, delete_account, request)
    }

    fn list_own_groups(&self, request: ListOwnGroupsRequest) -> Call<'_, ListOwnGroupsResponse> {
        call!(self.people, list_own_groups, request)
    }

    fn answer_group(&self, request: AnswerGroupRequest) -> Call<'_, AnswerGroupResponse> {
        call!(self.people, answer_group, request)
    }

    fn read_records(&self, request: ReadRecordsRequest) -> Call<'_, ReadRecordsResponse> {
        call!(self.people, read_records, request)
    }

    fn write_record(&self, request: WriteRecordRequest) -> Call<'_, WriteRecordResponse> {
        call!(self.people, write_record, request)
    }

    fn renew_device(&self, request: RenewDeviceRequest) -> Call<'_, RenewDeviceResponse> {
        call!(self.people, renew_device, request)
    }

    fn list_gone_members(&self, request: ListGoneMembersRequest) -> Call<'_, ListGoneMembersResponse> {
        call!(self.people, list_gone_members, request)
    }

    fn send_transient(&self, request: SendTransientRequest) -> Call<'_, SendTransientResponse> {
        call!(self.people, send_transient, request)
    }

    fn watch_inbox(&self, request: WatchInboxRequest) -> Call<'_, CallStream<WatchInboxResponse>> {
        let (mut people, request) = (self.people.clone(), self.line.request(request));
        async move {
            let stream = people.watch_inbox(request?).await?.into_inner();
            Ok(stream.map(|item| item.map_err(CallError::from)).boxed())
        }
        .boxed()
    }
}
