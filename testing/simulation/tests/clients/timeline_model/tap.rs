//! A transport that passes every call on, and copies submissions for the [`Ledger`](super::ledger::Ledger).

use std::sync::Arc;

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{self as pb, submit_response::Outcome},
    log::v1::{Accepted, Head, PendingWelcome},
};
use mls_client::{
    DeviceProof, GrpcTransport, Transport,
    transport::{Call, CallStream},
};
use parking_lot::Mutex;

/// Each with its author.
pub(super) type Submissions = Arc<Mutex<Vec<(String, pb::SubmitRequest)>>>;

pub(super) struct Tap {
    pub(super) client: String,
    pub(super) gateway: GrpcTransport,
    pub(super) submissions: Submissions,
}

macro_rules! pass_on {
    ($($call:ident($($request:ty)?) -> $answer:ty;)*) => {
        $(pass_on!($call $(request: $request)? => $answer);)*
    };
    ($call:ident $($name:ident: $request:ty)? => $answer:ty) => {
        fn $call(&self $(, $name: $request)?) -> Call<'_, $answer> {
            self.gateway.$call($($name)?)
        }
    };
}

impl Transport for Tap {
    pass_on! {
        new_group_id(pb::NewGroupIdRequest) -> pb::NewGroupIdResponse;
        create_group(pb::CreateGroupRequest) -> Accepted;
        subscribe(pb::SubscribeRequest) -> CallStream<pb::SubscribeResponse>;
        listen(pb::ListenRequest) -> CallStream<pb::ListenResponse>;
        change_listen(pb::ChangeListenRequest) -> pb::ChangeListenResponse;
        read_entries(pb::ReadEntriesRequest) -> pb::ReadEntriesResponse;
        read_branch_entries(pb::ReadBranchEntriesRequest) -> pb::ReadBranchEntriesResponse;
        offer_branch_entries(pb::OfferBranchEntriesRequest) -> pb::OfferBranchEntriesResponse;
        upload_branch_entries(pb::UploadBranchEntriesRequest) -> pb::UploadBranchEntriesResponse;
        get_head(pb::GetHeadRequest) -> Head;
        get_log_ends(pb::GetLogEndsRequest) -> pb::GetLogEndsResponse;
        get_group_info(Bytes) -> pb::GetGroupInfoResponse;
        get_ratchet_tree(pb::GetRatchetTreeRequest) -> pb::GetRatchetTreeResponse;
        report_commit(pb::ReportCommitRequest) -> pb::ReportCommitResponse;
        close_group(pb::CloseGroupRequest) -> Accepted;
        set_policy(pb::SetPolicyRequest) -> Accepted;
        upload_key_packages(pb::UploadKeyPackagesRequest) -> pb::UploadKeyPackagesResponse;
        claim_key_package(pb::ClaimKeyPackageRequest) -> pb::ClaimKeyPackageResponse;
        claim_key_packages(pb::ClaimKeyPackagesRequest) -> pb::ClaimKeyPackagesResponse;
        key_package_status() -> pb::GetKeyPackageStatusResponse;
        watch_welcomes(pb::WatchWelcomesRequest) -> CallStream<PendingWelcome>;
        watch_inbox(pb::WatchInboxRequest) -> CallStream<pb::WatchInboxResponse>;
        ack_welcomes(pb::AckWelcomesRequest) -> u32;
        get_account(pb::GetAccountRequest) -> pb::GetAccountResponse;
        list_devices(pb::ListDevicesRequest) -> pb::ListDevicesResponse;
        list_groups_of_device(pb::ListGroupsOfDeviceRequest) -> pb::ListGroupsOfDeviceResponse;
        list_own_groups(pb::ListOwnGroupsRequest) -> pb::ListOwnGroupsResponse;
        list_gone_members(pb::ListGoneMembersRequest) -> pb::ListGoneMembersResponse;
        revoke_device(pb::RevokeDeviceRequest) -> pb::RevokeDeviceResponse;
        renew_device(pb::RenewDeviceRequest) -> pb::RenewDeviceResponse;
        answer_group(pb::AnswerGroupRequest) -> pb::AnswerGroupResponse;
        read_records(pb::ReadRecordsRequest) -> pb::ReadRecordsResponse;
        write_record(pb::WriteRecordRequest) -> pb::WriteRecordResponse;
    }

    /// A device knows the service's time only to half a round trip, but the reference needs it exactly. So both directions take equally long.
    fn get_time(&self, request: pb::GetTimeRequest) -> Call<'_, pb::GetTimeResponse> {
        Box::pin(async move {
            let asked = super::now_ms();
            self.gateway.get_time(request).await?;
            Ok(pb::GetTimeResponse { now_ms: asked.midpoint(super::now_ms()) })
        })
    }

    fn fetches_trees(&self) -> bool {
        self.gateway.fetches_trees()
    }

    fn set_device(&self, proof: Option<DeviceProof>) {
        self.gateway.set_device(proof);
    }

    fn submit(&self, request: pb::SubmitRequest) -> Call<'_, Outcome> {
        self.submissions.lock().push((self.client.clone(), request.clone()));
        self.gateway.submit(request)
    }

    fn submit_commit(&self, request: pb::SubmitRequest) -> Call<'_, Outcome> {
        self.submissions.lock().push((self.client.clone(), request.clone()));
        self.gateway.submit_commit(request)
    }
}
