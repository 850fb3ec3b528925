//! Makes an honest client dishonest, between it and its gateway.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::Context;
use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{self as pb, GetGroupInfoResponse, submit_response::Outcome},
    log::v1::{Accepted, Head, PendingWelcome, Reason},
};
use futures::{FutureExt, TryFutureExt, future::ready};
use mls_client::{
    DeviceProof, GrpcTransport, Transport,
    transport::{Call, CallError, CallStream},
};
use parking_lot::Mutex;

pub(super) struct Tampering {
    gateway: GrpcTransport,
    /// What the client joins by, in place of the gateway's GroupInfo.
    group_info: Option<GetGroupInfoResponse>,
    /// Submissions and KeyPackages are kept instead of sent.
    withholds: AtomicBool,
    submission: Mutex<Option<pb::SubmitRequest>>,
    key_package: Mutex<Option<Bytes>>,
    newest_winner: AtomicU64,
}

impl Tampering {
    pub(super) fn new(gateway: GrpcTransport, group_info: Option<GetGroupInfoResponse>) -> Self {
        let (withholds, submission, key_package, newest_winner) = <_>::default();
        Self { gateway, group_info, withholds, submission, key_package, newest_winner }
    }

    /// What the client would have submitted for `action`. It is told that this was refused, and stays in its state.
    pub(super) async fn submission_of(&self, action: impl Future) -> anyhow::Result<pb::SubmitRequest> {
        self.withhold(action).await;
        self.submission.lock().take().context("nothing was submitted")
    }

    /// A KeyPackage that the client would have uploaded for `action`.
    pub(super) async fn key_package_of(&self, action: impl Future) -> anyhow::Result<Bytes> {
        self.withhold(action).await;
        self.key_package.lock().take().context("no KeyPackage was made")
    }

    /// The number of the newest entry that the client was shown as the winner of a race.
    pub(super) fn newest_winner(&self) -> u64 {
        self.newest_winner.load(Ordering::Relaxed)
    }

    async fn withhold(&self, action: impl Future) {
        self.withholds.store(true, Ordering::Relaxed);
        action.await;
        self.withholds.store(false, Ordering::Relaxed);
    }
}

fn withheld<T: Send + 'static>() -> Call<'static, T> {
    let refusal = CallError { reason: Some(Reason::Malformed), ..CallError::lost("withheld") };
    ready(Err(refusal)).boxed()
}

macro_rules! passed_on {
    ($($call:ident($request:ty) -> $answer:ty;)*) => {
        $(fn $call(&self, request: $request) -> Call<'_, $answer> {
            self.gateway.$call(request)
        })*
    };
}

impl Transport for Tampering {
    fn get_head(&self, request: pb::GetHeadRequest) -> Call<'_, Head> {
        match &self.group_info {
            Some(info) => ready(Ok(info.head.clone().unwrap_or_default())).boxed(),
            None => self.gateway.get_head(request),
        }
    }

    fn get_group_info(&self, group_id: Bytes) -> Call<'_, GetGroupInfoResponse> {
        match &self.group_info {
            Some(info) => ready(Ok(info.clone())).boxed(),
            None => self.gateway.get_group_info(group_id),
        }
    }

    fn submit(&self, request: pb::SubmitRequest) -> Call<'_, Outcome> {
        if self.withholds.load(Ordering::Relaxed) {
            *self.submission.lock() = Some(request);
            return withheld();
        }
        let note = |outcome: &Outcome| {
            if let Outcome::Superseded(lost) = outcome {
                let seq = lost.winner.as_ref().map_or(0, |winner| winner.seq);
                self.newest_winner.fetch_max(seq, Ordering::Relaxed);
            }
        };
        self.gateway.submit(request).inspect_ok(note).boxed()
    }

    fn upload_key_packages(
        &self,
        mut request: pb::UploadKeyPackagesRequest,
    ) -> Call<'_, pb::UploadKeyPackagesResponse> {
        if self.withholds.load(Ordering::Relaxed) {
            *self.key_package.lock() = request.key_packages.pop();
            return withheld();
        }
        self.gateway.upload_key_packages(request)
    }

    fn key_package_status(&self) -> Call<'_, pb::GetKeyPackageStatusResponse> {
        self.gateway.key_package_status()
    }

    fn set_device(&self, proof: Option<DeviceProof>) {
        self.gateway.set_device(proof);
    }

    passed_on! {
        report_commit(pb::ReportCommitRequest) -> pb::ReportCommitResponse;
        revoke_device(pb::RevokeDeviceRequest) -> pb::RevokeDeviceResponse;
        list_gone_members(pb::ListGoneMembersRequest) -> pb::ListGoneMembersResponse;
        create_group(pb::CreateGroupRequest) -> Accepted;
        subscribe(pb::SubscribeRequest) -> CallStream<pb::SubscribeResponse>;
        read_entries(pb::ReadEntriesRequest) -> pb::ReadEntriesResponse;
        read_branch_entries(pb::ReadBranchEntriesRequest) -> pb::ReadBranchEntriesResponse;
        offer_branch_entries(pb::OfferBranchEntriesRequest) -> pb::OfferBranchEntriesResponse;
        upload_branch_entries(pb::UploadBranchEntriesRequest) -> pb::UploadBranchEntriesResponse;
        close_group(pb::CloseGroupRequest) -> Accepted;
        set_policy(pb::SetPolicyRequest) -> Accepted;
        claim_key_package(pb::ClaimKeyPackageRequest) -> pb::ClaimKeyPackageResponse;
        watch_welcomes(pb::WatchWelcomesRequest) -> CallStream<PendingWelcome>;
        ack_welcomes(pb::AckWelcomesRequest) -> u32;
    }
}
