//! The transport between a client and a gateway.

#[cfg(not(target_family = "wasm"))]
mod channel;
#[cfg(not(target_family = "wasm"))]
mod files;
mod grpc;
#[cfg_attr(target_family = "wasm", path = "hosted_line.rs")]
pub(crate) mod line;
#[cfg(not(target_family = "wasm"))]
mod resume;
#[cfg(not(target_family = "wasm"))]
mod switch;

use bytes::Bytes;
pub use concordat_proto::gateway::v1::Mode;
use concordat_proto::{
    gateway::v1::{
        AckWelcomesRequest, AnswerGroupRequest, AnswerGroupResponse, ChangeListenRequest,
        ChangeListenResponse, ClaimKeyPackageRequest, ClaimKeyPackageResponse, ClaimKeyPackagesRequest,
        ClaimKeyPackagesResponse, CloseGroupRequest, CreateGroupRequest, DeleteAccountRequest,
        DeleteAccountResponse, DeleteGroupRequest, DeleteGroupResponse, ForgetWakeupRequest,
        ForgetWakeupResponse, GetAccountRequest, GetAccountResponse, GetCipherSuitesRequest,
        GetCipherSuitesResponse, GetGroupInfoResponse, GetHeadRequest, GetKeyPackageStatusResponse,
        GetLogEndsRequest, GetLogEndsResponse, GetRatchetTreeRequest, GetRatchetTreeResponse, GetTimeRequest,
        GetTimeResponse, ListDevicesRequest, ListDevicesResponse, ListGoneMembersRequest,
        ListGoneMembersResponse, ListGroupsOfDeviceRequest, ListGroupsOfDeviceResponse, ListOwnGroupsRequest,
        ListOwnGroupsResponse, ListWakeupsResponse, ListenRequest, ListenResponse, NewGroupIdRequest,
        NewGroupIdResponse, OfferBranchEntriesRequest, OfferBranchEntriesResponse, ReadBranchEntriesRequest,
        ReadBranchEntriesResponse, ReadEntriesRequest, ReadEntriesResponse, ReadRecordsRequest,
        ReadRecordsResponse, RegisterWakeupRequest, RegisterWakeupResponse, RenewDeviceRequest,
        RenewDeviceResponse, ReportCommitRequest, ReportCommitResponse, RevokeDeviceRequest,
        RevokeDeviceResponse, SendTransientRequest, SendTransientResponse, SetBlockedRequest,
        SetBlockedResponse, SetPolicyRequest, SubmitRequest, SubscribeRequest, SubscribeResponse,
        UploadBranchEntriesRequest, UploadBranchEntriesResponse, UploadKeyPackagesRequest,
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

#[cfg(not(target_family = "wasm"))]
pub use self::channel::TokenSource;
pub use self::grpc::GrpcTransport;
#[cfg(target_family = "wasm")]
pub use self::line::Host;
#[cfg(not(target_family = "wasm"))]
pub use self::line::Security;
pub use crate::model::CallError;
use crate::model::DeviceProof;

/// The future response of a call.
pub type Call<'a, T> = BoxFuture<'a, Result<T, CallError>>;

/// A stream of responses. It ends with an error or when the gateway closes it.
pub type CallStream<T> = BoxStream<'static, Result<T, CallError>>;

/// The gateway calls that a client needs, with one method per call of `concordat.gateway.v1`. The transport
/// knows the calling client's id.
///
/// A transport never retries a call, because only the client knows which calls are safe to retry.
pub trait Transport: Send + Sync + 'static {
    /// Closes the connection, which fails the calls on it. Unless it `may_reconnect`, all calls fail until this is called again. A transport
    /// that wraps another should forward this method, or a paused client keeps an idle connection.
    fn disconnect(&self, _may_reconnect: bool) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }
    /// Uploads an encrypted file to the gateway's store, in the region of `group`. The stream yields the number of bytes sent so far, and
    /// ends without an error once the file is stored.
    fn put_file(
        &self,
        _hash: &str,
        _group: Option<&group_log::GroupId>,
        _ciphertext: Bytes,
    ) -> CallStream<u64> {
        no_files()
    }
    /// Restarts the retention of a file that this person has uploaded, and fails if the gateway cannot find it. A transport that wraps
    /// another should forward this method, or a post that has waited can be sent with expired files.
    fn renew_file(&self, _hash: &str, _group: Option<&group_log::GroupId>) -> Call<'_, ()> {
        ready(Ok(())).boxed()
    }
    /// Downloads an encrypted file from the gateway's store, in chunks.
    fn get_file(&self, _hash: &str) -> CallStream<Bytes> {
        no_files()
    }
    /// Returns an id that places a new group in a region. If this is not supported, the client draws its ids
    /// alone, and cannot name a region.
    fn new_group_id(&self, _: NewGroupIdRequest) -> Call<'_, NewGroupIdResponse> {
        ready(Err(Status::unimplemented("this transport does not support NewGroupId").into())).boxed()
    }
    /// Returns the gateway's time. If this is not supported, messages expire by the client's own clock.
    fn get_time(&self, _: GetTimeRequest) -> Call<'_, GetTimeResponse> {
        ready(Err(Status::unimplemented("this transport does not support GetTime").into())).boxed()
    }
    /// Returns the cipher suites that the gateway allows. If this is not supported, a new device gets the default one.
    fn get_cipher_suites(&self, _: GetCipherSuitesRequest) -> Call<'_, GetCipherSuitesResponse> {
        ready(Err(Status::unimplemented("this transport does not support GetCipherSuites").into())).boxed()
    }
    /// Creates the log of a new group.
    fn create_group(&self, request: CreateGroupRequest) -> Call<'_, Accepted>;
    /// Submits one MLS message.
    fn submit(&self, request: SubmitRequest) -> Call<'_, submit_response::Outcome>;
    /// Like [`submit`](Transport::submit), for a commit with its full GroupInfo. The transport may omit the
    /// ratchet tree, so that members download only the commit. A transport that wraps another must forward
    /// this method too.
    fn submit_commit(&self, request: SubmitRequest) -> Call<'_, submit_response::Outcome> {
        self.submit(request)
    }
    /// Subscribes to a group's log.
    fn subscribe(&self, request: SubscribeRequest) -> Call<'_, CallStream<SubscribeResponse>>;
    /// Subscribes to several groups on one stream. If this is not supported, the client opens one
    /// subscription per group.
    fn listen(&self, _request: ListenRequest) -> Call<'_, CallStream<ListenResponse>> {
        ready(Err(Status::unimplemented("this transport does not support Listen").into())).boxed()
    }
    /// Changes the groups that an open [`listen`](Transport::listen) call follows.
    fn change_listen(&self, _request: ChangeListenRequest) -> Call<'_, ChangeListenResponse> {
        ready(Err(Status::unimplemented("this transport does not support ChangeListen").into())).boxed()
    }
    /// Reads one page of a group's log.
    fn read_entries(&self, request: ReadEntriesRequest) -> Call<'_, ReadEntriesResponse>;
    /// Reads the payloads of branch entries.
    fn read_branch_entries(&self, request: ReadBranchEntriesRequest) -> Call<'_, ReadBranchEntriesResponse>;
    /// Offers branch entries, and returns those that the gateway lacks.
    fn offer_branch_entries(
        &self,
        request: OfferBranchEntriesRequest,
    ) -> Call<'_, OfferBranchEntriesResponse>;
    /// Uploads branch entries.
    fn upload_branch_entries(
        &self,
        request: UploadBranchEntriesRequest,
    ) -> Call<'_, UploadBranchEntriesResponse>;
    /// Returns the head of a group's log.
    fn get_head(&self, request: GetHeadRequest) -> Call<'_, Head>;

    /// Returns where the logs of many groups end. Without it, a sync makes a call for each group.
    fn get_log_ends(&self, _: GetLogEndsRequest) -> Call<'_, GetLogEndsResponse> {
        ready(Err(Status::unimplemented("this transport does not support GetLogEnds").into())).boxed()
    }
    /// Returns the latest GroupInfo and the head that it belongs to.
    fn get_group_info(&self, group_id: Bytes) -> Call<'_, GetGroupInfoResponse>;
    /// Calls `GetGroupInfo` with `for_substitute`. A transport that wraps another should forward this method,
    /// or the client cannot recover from an invalid commit that has no usable GroupInfo.
    fn get_public_state(&self, _group_id: Bytes) -> Call<'_, GetGroupInfoResponse> {
        ready(Err(Status::unimplemented("this transport does not support `for_substitute`").into())).boxed()
    }
    /// Returns whether [`get_ratchet_tree`](Transport::get_ratchet_tree) is implemented. If so, the client's
    /// KeyPackages advertise that Welcomes may omit the tree.
    fn fetches_trees(&self) -> bool {
        false
    }
    /// Returns the ratchet tree after a commit, for a Welcome that omits it.
    fn get_ratchet_tree(&self, _: GetRatchetTreeRequest) -> Call<'_, GetRatchetTreeResponse> {
        ready(Err(Status::unimplemented("this transport does not support GetRatchetTree").into())).boxed()
    }
    /// Reports that a commit cannot be processed. If the transport does not support this, the client recovers
    /// by an external commit.
    fn report_commit(&self, _request: ReportCommitRequest) -> Call<'_, ReportCommitResponse> {
        ready(Err(Status::unimplemented("this transport does not support ReportCommit").into())).boxed()
    }
    /// Closes a group.
    fn close_group(&self, request: CloseGroupRequest) -> Call<'_, Accepted>;
    /// Deletes a group and its log.
    fn delete_group(&self, _: DeleteGroupRequest) -> Call<'_, DeleteGroupResponse> {
        ready(Err(Status::unimplemented("this transport does not support DeleteGroup").into())).boxed()
    }
    /// Changes a group's policy.
    fn set_policy(&self, request: SetPolicyRequest) -> Call<'_, Accepted>;
    /// Uploads KeyPackages.
    fn upload_key_packages(&self, request: UploadKeyPackagesRequest) -> Call<'_, UploadKeyPackagesResponse>;
    /// Claims one KeyPackage of a client.
    fn claim_key_package(&self, request: ClaimKeyPackageRequest) -> Call<'_, ClaimKeyPackageResponse>;
    /// Claims one KeyPackage that suits a group from each of several clients. Older gateways respond that the
    /// call is unimplemented.
    fn claim_key_packages(&self, _: ClaimKeyPackagesRequest) -> Call<'_, ClaimKeyPackagesResponse> {
        ready(Err(Status::unimplemented("this transport does not support ClaimKeyPackages").into())).boxed()
    }
    /// Returns how many of this client's KeyPackages are left.
    fn key_package_status(&self) -> Call<'_, GetKeyPackageStatusResponse>;
    /// Subscribes to Welcomes.
    fn watch_welcomes(&self, request: WatchWelcomesRequest) -> Call<'_, CallStream<PendingWelcome>>;
    /// Deletes processed Welcomes from the inbox, and returns how many are left.
    fn ack_welcomes(&self, request: AckWelcomesRequest) -> Call<'_, u32>;
    /// Registers a push subscription.
    fn register_wakeup(&self, _: RegisterWakeupRequest) -> Call<'_, RegisterWakeupResponse> {
        ready(Err(Status::unimplemented("this transport does not support RegisterWakeup").into())).boxed()
    }
    /// Lists the client's push subscriptions.
    fn list_wakeups(&self) -> Call<'_, ListWakeupsResponse> {
        ready(Err(Status::unimplemented("this transport does not support ListWakeups").into())).boxed()
    }
    /// Removes a push subscription.
    fn forget_wakeup(&self, _: ForgetWakeupRequest) -> Call<'_, ForgetWakeupResponse> {
        ready(Err(Status::unimplemented("this transport does not support ForgetWakeup").into())).boxed()
    }
    /// Sets the proof that identifies this client among the user's devices, to be sent with every call. A
    /// transport that wraps another must forward this method too.
    fn set_device(&self, _: Option<DeviceProof>) {}
    /// Returns the caller's devices and the people that they have blocked.
    fn get_account(&self, _: GetAccountRequest) -> Call<'_, GetAccountResponse> {
        ready(Err(Status::unimplemented("this transport does not support GetAccount").into())).boxed()
    }
    /// Lists the devices of the given people.
    fn list_devices(&self, _: ListDevicesRequest) -> Call<'_, ListDevicesResponse> {
        ready(Err(Status::unimplemented("this transport does not support ListDevices").into())).boxed()
    }
    /// Lists the groups of one of the caller's devices.
    fn list_groups_of_device(&self, _: ListGroupsOfDeviceRequest) -> Call<'_, ListGroupsOfDeviceResponse> {
        ready(Err(Status::unimplemented("this transport does not support ListGroupsOfDevice").into())).boxed()
    }
    /// Revokes one of the caller's devices.
    fn revoke_device(&self, _: RevokeDeviceRequest) -> Call<'_, RevokeDeviceResponse> {
        ready(Err(Status::unimplemented("this transport does not support RevokeDevice").into())).boxed()
    }
    /// Blocks or unblocks a person.
    fn set_blocked(&self, _: SetBlockedRequest) -> Call<'_, SetBlockedResponse> {
        ready(Err(Status::unimplemented("this transport does not support SetBlocked").into())).boxed()
    }
    /// Deletes the caller's account.
    fn delete_account(&self, _: DeleteAccountRequest) -> Call<'_, DeleteAccountResponse> {
        ready(Err(Status::unimplemented("this transport does not support DeleteAccount").into())).boxed()
    }
    /// Lists the groups that the caller is or was in.
    fn list_own_groups(&self, _: ListOwnGroupsRequest) -> Call<'_, ListOwnGroupsResponse> {
        ready(Err(Status::unimplemented("this transport does not support ListOwnGroups").into())).boxed()
    }
    /// Accepts an invitation for all devices, or dismisses a lost group.
    fn answer_group(&self, _: AnswerGroupRequest) -> Call<'_, AnswerGroupResponse> {
        ready(Err(Status::unimplemented("this transport does not support AnswerGroup").into())).boxed()
    }
    /// Reads the records that the caller's devices share.
    fn read_records(&self, _: ReadRecordsRequest) -> Call<'_, ReadRecordsResponse> {
        ready(Err(Status::unimplemented("this transport does not support ReadRecords").into())).boxed()
    }
    /// Writes a shared record if it has the expected version.
    fn write_record(&self, _: WriteRecordRequest) -> Call<'_, WriteRecordResponse> {
        ready(Err(Status::unimplemented("this transport does not support WriteRecord").into())).boxed()
    }
    /// Reports that this device is in use.
    fn renew_device(&self, _: RenewDeviceRequest) -> Call<'_, RenewDeviceResponse> {
        ready(Err(Status::unimplemented("this transport does not support RenewDevice").into())).boxed()
    }
    /// Lists the leaves of a group that are due for removal.
    fn list_gone_members(&self, _: ListGoneMembersRequest) -> Call<'_, ListGoneMembersResponse> {
        ready(Err(Status::unimplemented("this transport does not support ListGoneMembers").into())).boxed()
    }
    /// Sends a transient message to the group members that are listening now.
    fn send_transient(&self, _: SendTransientRequest) -> Call<'_, SendTransientResponse> {
        ready(Err(Status::unimplemented("this transport does not support SendTransient").into())).boxed()
    }
    /// Subscribes to Welcomes, transient messages and notifications of members that are due for removal.
    fn watch_inbox(&self, _: WatchInboxRequest) -> Call<'_, CallStream<WatchInboxResponse>> {
        ready(Err(Status::unimplemented("this transport does not support WatchInbox").into())).boxed()
    }
}

fn no_files<T: Send + 'static>() -> CallStream<T> {
    let error = CallError::of_store(
        tonic::Code::Unimplemented,
        "NO_STORE",
        "this transport does not support attachments",
    );
    Box::pin(ready(Err(error)).into_stream())
}
