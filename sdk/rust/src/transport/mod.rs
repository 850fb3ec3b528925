//! The way to a gateway.

mod error;
mod grpc;
#[cfg_attr(target_family = "wasm", path = "hosted_line.rs")]
pub(crate) mod line;

use bytes::Bytes;
pub use concordat_proto::gateway::v1::Mode;
use concordat_proto::{
    gateway::v1::{
        AckWelcomesRequest, AnswerGroupRequest, AnswerGroupResponse, ChangeListenRequest,
        ChangeListenResponse, ClaimKeyPackageRequest, ClaimKeyPackageResponse, ClaimKeyPackagesRequest,
        ClaimKeyPackagesResponse, CloseGroupRequest, CreateGroupRequest, DeleteAccountRequest,
        DeleteAccountResponse, DeleteGroupRequest, DeleteGroupResponse, ForgetWakeupRequest,
        ForgetWakeupResponse, GetAccountRequest, GetAccountResponse, GetGroupInfoResponse, GetHeadRequest,
        GetKeyPackageStatusResponse, GetRatchetTreeRequest, GetRatchetTreeResponse, ListDevicesRequest,
        ListDevicesResponse, ListGoneMembersRequest, ListGoneMembersResponse, ListGroupsOfDeviceRequest,
        ListGroupsOfDeviceResponse, ListOwnGroupsRequest, ListOwnGroupsResponse, ListWakeupsResponse,
        ListenRequest, ListenResponse, OfferBranchEntriesRequest, OfferBranchEntriesResponse,
        ReadBranchEntriesRequest, ReadBranchEntriesResponse, ReadEntriesRequest, ReadEntriesResponse,
        ReadRecordsRequest, ReadRecordsResponse, RegisterWakeupRequest, RegisterWakeupResponse,
        RenewDeviceRequest, RenewDeviceResponse, ReportCommitRequest, ReportCommitResponse,
        RevokeDeviceRequest, RevokeDeviceResponse, SendTransientRequest, SendTransientResponse,
        SetBlockedRequest, SetBlockedResponse, SetPolicyRequest, SubmitRequest, SubscribeRequest,
        SubscribeResponse, UploadBranchEntriesRequest, UploadBranchEntriesResponse, UploadKeyPackagesRequest,
        UploadKeyPackagesResponse, WatchInboxRequest, WatchInboxResponse, WatchWelcomesRequest,
        WriteRecordRequest, WriteRecordResponse, submit_response,
    },
    log::v1::{Accepted, Head, PendingWelcome},
};
use futures::{
    FutureExt,
    future::{BoxFuture, ready},
    stream::BoxStream,
};
use tonic::Status;

#[cfg(target_family = "wasm")]
pub use self::line::Host;
#[cfg(not(target_family = "wasm"))]
pub use self::line::Security;
pub use self::{error::CallError, grpc::GrpcTransport};
use crate::identity::DeviceProof;

/// The answer of a call that is under way.
pub type Call<'a, T> = BoxFuture<'a, Result<T, CallError>>;

/// A stream of answers. It ends with an error, or because the gateway ended it.
pub type CallStream<T> = BoxStream<'static, Result<T, CallError>>;

/// What a client needs of a gateway: `concordat.gateway.v1`, one call each. The calling client's id is known to the transport.
///
/// A call is never repeated by the transport; the client knows which ones may be.
pub trait Transport: Send + Sync + 'static {
    /// Start the log of a new group.
    fn create_group(&self, request: CreateGroupRequest) -> Call<'_, Accepted>;
    /// Submit one MLS message.
    fn submit(&self, request: SubmitRequest) -> Call<'_, submit_response::Outcome>;
    /// [`submit`](Transport::submit) for a commit with its whole GroupInfo, which may leave the ratchet tree out on the way: then members
    /// download the commit alone. A transport that wraps another one passes this on, too.
    fn submit_commit(&self, request: SubmitRequest) -> Call<'_, submit_response::Outcome> {
        self.submit(request)
    }
    /// Follow a group.
    fn subscribe(&self, request: SubscribeRequest) -> Call<'_, CallStream<SubscribeResponse>>;
    /// Follow several groups on one stream. Where this is not known, each gets a subscription of its own.
    fn listen(&self, _request: ListenRequest) -> Call<'_, CallStream<ListenResponse>> {
        ready(Err(Status::unimplemented("this transport does not know Listen").into())).boxed()
    }
    /// Change what an open call of [`listen`](Transport::listen) follows.
    fn change_listen(&self, _request: ChangeListenRequest) -> Call<'_, ChangeListenResponse> {
        ready(Err(Status::unimplemented("this transport does not know ChangeListen").into())).boxed()
    }
    /// One page of a group's log.
    fn read_entries(&self, request: ReadEntriesRequest) -> Call<'_, ReadEntriesResponse>;
    /// Payloads of branch entries.
    fn read_branch_entries(&self, request: ReadBranchEntriesRequest) -> Call<'_, ReadBranchEntriesResponse>;
    /// Which branch entries the gateway does not have.
    fn offer_branch_entries(
        &self,
        request: OfferBranchEntriesRequest,
    ) -> Call<'_, OfferBranchEntriesResponse>;
    /// Bring branch entries.
    fn upload_branch_entries(
        &self,
        request: UploadBranchEntriesRequest,
    ) -> Call<'_, UploadBranchEntriesResponse>;
    /// A group's newest position.
    fn get_head(&self, request: GetHeadRequest) -> Call<'_, Head>;
    /// The newest GroupInfo, with the head that it belongs to.
    fn get_group_info(&self, group_id: Bytes) -> Call<'_, GetGroupInfoResponse>;
    /// Whether [`get_ratchet_tree`](Transport::get_ratchet_tree) is implemented. Then KeyPackages say that Welcomes need no tree.
    fn fetches_trees(&self) -> bool {
        false
    }
    /// The ratchet tree after a commit, for a Welcome that has none.
    fn get_ratchet_tree(&self, _: GetRatchetTreeRequest) -> Call<'_, GetRatchetTreeResponse> {
        ready(Err(Status::unimplemented("this transport does not know GetRatchetTree").into())).boxed()
    }
    /// Say that a commit cannot be processed. A transport that does not know the call leaves it to external commits to go on.
    fn report_commit(&self, _request: ReportCommitRequest) -> Call<'_, ReportCommitResponse> {
        ready(Err(Status::unimplemented("this transport does not know ReportCommit").into())).boxed()
    }
    /// End a group.
    fn close_group(&self, request: CloseGroupRequest) -> Call<'_, Accepted>;
    /// Delete a group with its log.
    fn delete_group(&self, _: DeleteGroupRequest) -> Call<'_, DeleteGroupResponse> {
        ready(Err(Status::unimplemented("this transport does not know DeleteGroup").into())).boxed()
    }
    /// Change a group's policy.
    fn set_policy(&self, request: SetPolicyRequest) -> Call<'_, Accepted>;
    /// Store KeyPackages.
    fn upload_key_packages(&self, request: UploadKeyPackagesRequest) -> Call<'_, UploadKeyPackagesResponse>;
    /// Take one KeyPackage of somebody.
    fn claim_key_package(&self, request: ClaimKeyPackageRequest) -> Call<'_, ClaimKeyPackageResponse>;
    /// Take one KeyPackage of each of several clients, as a group can use them. Older gateways answer that they do not know this call.
    fn claim_key_packages(&self, _: ClaimKeyPackagesRequest) -> Call<'_, ClaimKeyPackagesResponse> {
        ready(Err(Status::unimplemented("this transport does not know ClaimKeyPackages").into())).boxed()
    }
    /// How many KeyPackages are left.
    fn key_package_status(&self) -> Call<'_, GetKeyPackageStatusResponse>;
    /// Receive Welcomes.
    fn watch_welcomes(&self, request: WatchWelcomesRequest) -> Call<'_, CallStream<PendingWelcome>>;
    /// Drop Welcomes that were taken in. Returns how many are left.
    fn ack_welcomes(&self, request: AckWelcomesRequest) -> Call<'_, u32>;
    /// Say where the client can be woken.
    fn register_wakeup(&self, _: RegisterWakeupRequest) -> Call<'_, RegisterWakeupResponse> {
        ready(Err(Status::unimplemented("this transport does not know RegisterWakeup").into())).boxed()
    }
    /// Where the client can be woken.
    fn list_wakeups(&self) -> Call<'_, ListWakeupsResponse> {
        ready(Err(Status::unimplemented("this transport does not know ListWakeups").into())).boxed()
    }
    /// Wake the client there no more.
    fn forget_wakeup(&self, _: ForgetWakeupRequest) -> Call<'_, ForgetWakeupResponse> {
        ready(Err(Status::unimplemented("this transport does not know ForgetWakeup").into())).boxed()
    }
    /// Which of its person's devices the client is: to be shown with every call. A transport that wraps another one passes this on, too.
    fn set_device(&self, _: Option<DeviceProof>) {}
    /// The calling person's devices, and whom it has blocked.
    fn get_account(&self, _: GetAccountRequest) -> Call<'_, GetAccountResponse> {
        ready(Err(Status::unimplemented("this transport does not know GetAccount").into())).boxed()
    }
    /// The devices of people.
    fn list_devices(&self, _: ListDevicesRequest) -> Call<'_, ListDevicesResponse> {
        ready(Err(Status::unimplemented("this transport does not know ListDevices").into())).boxed()
    }
    /// The groups of a device of the calling person.
    fn list_groups_of_device(&self, _: ListGroupsOfDeviceRequest) -> Call<'_, ListGroupsOfDeviceResponse> {
        ready(Err(Status::unimplemented("this transport does not know ListGroupsOfDevice").into())).boxed()
    }
    /// Shut a device of the calling person out.
    fn revoke_device(&self, _: RevokeDeviceRequest) -> Call<'_, RevokeDeviceResponse> {
        ready(Err(Status::unimplemented("this transport does not know RevokeDevice").into())).boxed()
    }
    /// Block or unblock a person.
    fn set_blocked(&self, _: SetBlockedRequest) -> Call<'_, SetBlockedResponse> {
        ready(Err(Status::unimplemented("this transport does not know SetBlocked").into())).boxed()
    }
    /// Delete the calling person's account.
    fn delete_account(&self, _: DeleteAccountRequest) -> Call<'_, DeleteAccountResponse> {
        ready(Err(Status::unimplemented("this transport does not know DeleteAccount").into())).boxed()
    }
    /// The groups that this person is or was in.
    fn list_own_groups(&self, _: ListOwnGroupsRequest) -> Call<'_, ListOwnGroupsResponse> {
        ready(Err(Status::unimplemented("this transport does not know ListOwnGroups").into())).boxed()
    }
    /// Accept an invitation for all devices, or dismiss a lost group.
    fn answer_group(&self, _: AnswerGroupRequest) -> Call<'_, AnswerGroupResponse> {
        ready(Err(Status::unimplemented("this transport does not know AnswerGroup").into())).boxed()
    }
    /// The records that this person's devices share.
    fn read_records(&self, _: ReadRecordsRequest) -> Call<'_, ReadRecordsResponse> {
        ready(Err(Status::unimplemented("this transport does not know ReadRecords").into())).boxed()
    }
    /// Write one of them, if it has the expected version.
    fn write_record(&self, _: WriteRecordRequest) -> Call<'_, WriteRecordResponse> {
        ready(Err(Status::unimplemented("this transport does not know WriteRecord").into())).boxed()
    }
    /// Note that this device is in use.
    fn renew_device(&self, _: RenewDeviceRequest) -> Call<'_, RenewDeviceResponse> {
        ready(Err(Status::unimplemented("this transport does not know RenewDevice").into())).boxed()
    }
    /// The leaves of a group that are due for removal.
    fn list_gone_members(&self, _: ListGoneMembersRequest) -> Call<'_, ListGoneMembersResponse> {
        ready(Err(Status::unimplemented("this transport does not know ListGoneMembers").into())).boxed()
    }
    /// Reach the members of a group that listen now.
    fn send_transient(&self, _: SendTransientRequest) -> Call<'_, SendTransientResponse> {
        ready(Err(Status::unimplemented("this transport does not know SendTransient").into())).boxed()
    }
    /// Receive Welcomes, transient messages and news of gone members.
    fn watch_inbox(&self, _: WatchInboxRequest) -> Call<'_, CallStream<WatchInboxResponse>> {
        ready(Err(Status::unimplemented("this transport does not know WatchInbox").into())).boxed()
    }
}
