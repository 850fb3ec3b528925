//! The real transport, with faults: it loses requests and answers, disturbs streams, and lets its client crash in a call.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{self as pb, listen_response, submit_response::Outcome, subscribe_response},
    log::v1::{Accepted, Head, InboxCursor, PendingWelcome, Reason, content::Content},
};
use futures::{
    FutureExt, StreamExt, TryFutureExt, TryStreamExt,
    channel::mpsc::{UnboundedSender, unbounded},
    future::{pending, ready},
    stream,
};
use mls_client::{
    CallError, ClientId, GrpcTransport, Randomness, Security, Transport,
    transport::{Call, CallStream},
};
use parking_lot::{Mutex, MutexGuard};
use service_kit::status::{StatusBuilder, encode};
use tokio::{sync::Notify, time::sleep};
use tonic::{Code, Status};

use super::{Service, history::History};

/// What goes wrong.
#[derive(Default)]
pub(crate) struct Faults {
    /// How many of a hundred calls fail, half of them after they had their effect. As many events of streams come twice, or are the last.
    pub(crate) percent: u64,
    /// No call reaches the gateway.
    pub(crate) is_offline: bool,
    /// Submissions and branch entries do not reach the gateway.
    pub(crate) lose_submissions: bool,
    /// Branch entries and KeyPackages do not reach the gateway.
    pub(crate) lose_uploads: bool,
    /// The answer to the next call is lost.
    pub(crate) lose_answer: bool,
    /// The answer to the next submission is lost.
    pub(crate) lose_outcome: bool,
    /// The gateway lies in each `Side` entry that it is asked for: the removal of this leaf is owed.
    pub(crate) claim_owed: Option<u32>,
    /// The client crashes after so many further calls.
    pub(crate) crash_in: Option<u64>,
    /// So many reads of the log are refused as if it were another log, which makes a member resync.
    pub(crate) mismatches: u32,
    /// The client's token has expired.
    pub(crate) expired: bool,
    /// The gateway is of a version without `Listen` and `ClaimKeyPackages`.
    pub(crate) old_gateway: bool,
    /// Without this, the gateway seems not to know `ListDevices` and `ListGoneMembers`.
    pub(crate) knows_devices: bool,
    /// How long those calls take.
    pub(crate) device_delay: Duration,
    /// How long after its call the first event of `Listen` and `WatchWelcomes` arrives.
    pub(crate) stream_delay: Duration,
    /// How long each log entry takes to arrive on `Listen`.
    pub(crate) entry_pause: Duration,
    /// Given in the place of the newest GroupInfo.
    pub(crate) group_info: Option<pb::GetGroupInfoResponse>,
    /// Delivered once, before those of the inbox.
    pub(crate) welcomes: Vec<PendingWelcome>,
    /// Delivered in the place of the Welcome in each envelope.
    pub(crate) wrong_welcome: Option<Bytes>,
    /// The last submission and the last uploaded KeyPackages, also if they were lost.
    pub(crate) last_submission: pb::SubmitRequest,
    pub(crate) last_key_packages: Vec<Bytes>,
    /// The tags with which `NewGroupId` answers, by region. The gateway's own region has the empty name.
    pub(crate) tags: BTreeMap<&'static str, [u8; 8]>,
    /// `NewGroupId` gets no answer.
    pub(crate) ignore_new_ids: bool,
    /// The directory has no quorum: KeyPackages can be counted, but not uploaded.
    pub(crate) lacks_directory: bool,
    /// `ListOwnGroups` is refused for good. Otherwise it is not implemented.
    pub(crate) refuses_own_groups: bool,
    /// The calls that list the person's groups, revoke a device and delete the account reach the gateway.
    pub(crate) has_accounts: bool,
    /// What lies in a region without a quorum.
    pub(crate) far: Far,
    /// How long `ChangeListen` takes.
    pub(crate) change_delay: Duration,
    /// How long a commit takes to reach the gateway, and its response to come back.
    pub(crate) commit_delays: (Duration, Duration),
}

/// The calls that fail with `NO_QUORUM`.
#[derive(Default)]
pub(crate) struct Far {
    /// `GetHead` of these groups.
    pub(crate) heads: Vec<Bytes>,
    /// Reading these groups, and listening to them.
    pub(crate) logs: Vec<Bytes>,
    /// Acknowledging the Welcomes of this shard.
    pub(crate) acks: Option<u32>,
    /// `GetGroupInfo` of these groups fails with `GROUP_INFO_BEHIND` instead.
    pub(crate) group_infos: Vec<Bytes>,
    /// The inbox seems to be empty.
    pub(crate) hides_welcomes: bool,
}

pub(crate) struct FaultyTransport {
    client: ClientId,
    history: Arc<Mutex<History>>,
    gateways: Vec<GrpcTransport>,
    /// The gateway that the client is connected to.
    pub(crate) site: Mutex<usize>,
    /// How many branch entries were offered to gateways, or delivered by `Subscribe`.
    pub(crate) branch_entries: Arc<AtomicUsize>,
    /// The number of `ReadEntries` calls.
    pub(crate) reads: AtomicUsize,
    /// How many streams were opened for groups.
    pub(crate) listens: AtomicUsize,
    /// Adds events to the last of them.
    listening: Mutex<Option<UnboundedSender<pb::ListenResponse>>>,
    rng: Randomness,
    faults: Mutex<Faults>,
    crashed: Notify,
}

impl FaultyTransport {
    pub(super) fn new(service: &Service, client: ClientId, site: usize) -> Self {
        let ground = service.world.ground();
        let connect = |address: &String| {
            GrpcTransport::over(Arc::clone(ground.caller.network()), address, &client, &Security::default())
                .unwrap()
        };
        FaultyTransport {
            gateways: ground.gateways.iter().map(connect).collect(),
            client,
            history: Arc::clone(&service.history),
            site: Mutex::new(site),
            branch_entries: Arc::default(),
            reads: AtomicUsize::new(0),
            listens: AtomicUsize::new(0),
            listening: Mutex::default(),
            rng: service.rng.fork(),
            faults: Mutex::default(),
            crashed: Notify::new(),
        }
    }

    pub(crate) fn faults(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock()
    }

    /// What `work` returns, or nothing if the client crashes in it.
    pub(crate) async fn unless_crashed<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.crashed.notified() => None,
        }
    }

    pub(crate) fn gateway(&self) -> &GrpcTransport {
        &self.gateways[*self.site.lock()]
    }

    /// Lets other calls overtake, then makes this one; or fails, before or after it.
    fn call<'a, T: Send + 'a>(&'a self, call: Call<'a, T>) -> Call<'a, T> {
        let mut faults = self.faults();
        if faults.is_offline {
            return async { Err(lost()) }.boxed();
        }
        let (delay, fails) = (self.rng.below(3), self.rng.below(100) < faults.percent);
        let (expired, crashes, after) = (faults.expired, faults.crash_in == Some(0), self.rng.below(2) == 1);
        let (fails, after) =
            if std::mem::take(&mut faults.lose_answer) { (true, true) } else { (fails, after) };
        faults.crash_in = faults.crash_in.and_then(|calls| calls.checked_sub(1));
        async move {
            if expired {
                return Err(CallError::refused(
                    Code::Unauthenticated,
                    Reason::Unauthenticated,
                    "the token expired",
                ));
            }
            sleep(Duration::from_millis(delay)).await;
            let answer = if (fails || crashes) && !after { Err(lost()) } else { call.await };
            if crashes {
                self.crashed.notify_one();
                pending::<()>().await;
            }
            match answer {
                Ok(_) if fails => {
                    Err(CallError::refused(Code::Unavailable, Reason::OutcomeUnknown, "no answer"))
                }
                Err(_) if fails => Err(lost()),
                answer => answer,
            }
        }
        .boxed()
    }

    /// A submission, which the history learns of, with its answer.
    fn submission<'a>(&'a self, request: &pb::SubmitRequest, call: Call<'a, Outcome>) -> Call<'a, Outcome> {
        self.faults().last_submission = request.clone();
        if std::mem::take(&mut self.faults().lose_outcome) {
            self.faults().lose_answer = true;
        }
        if self.faults().lose_submissions {
            return async { Err(lost()) }.boxed();
        }
        let Some(id) = self.history.lock().submit(&self.client, request) else { return self.call(call) };
        let note = move |told| move |outcome: &Outcome| self.history.lock().answer(&id, outcome, told);
        self.call(call.inspect_ok(note(false)).boxed()).inspect_ok(note(true)).boxed()
    }

    fn upload<'a, T: Send + 'a>(&'a self, call: Call<'a, T>) -> Call<'a, T> {
        if self.faults().lose_submissions { async { Err(lost()) }.boxed() } else { self.publish(call) }
    }

    fn publish<'a, T: Send + 'a>(&'a self, call: Call<'a, T>) -> Call<'a, T> {
        if self.faults().lose_uploads { async { Err(lost()) }.boxed() } else { self.call(call) }
    }

    fn unless_far<'a, T: Send + 'a>(&'a self, is_far: bool, call: Call<'a, T>) -> Call<'a, T> {
        if is_far { ready(Err(no_quorum().into())).boxed() } else { self.call(call) }
    }

    /// Takes the far groups out of a request, and ends them on the stream.
    fn end_far(&self, groups: &mut Vec<pb::ListenGroup>) {
        let (far, listening) = (self.faults().far.logs.clone(), self.listening.lock());
        for group in groups.extract_if(.., |group| far.contains(&group.group_id)) {
            let event = Some(listen_response::Event::Ended(encode(&no_quorum())));
            _ = listening
                .as_ref()
                .unwrap()
                .unbounded_send(pb::ListenResponse { number: group.number, event });
        }
    }

    /// A call that older gateways do not know.
    fn new_call<'a, T: Send + 'a>(&'a self, call: Call<'a, T>) -> Call<'a, T> {
        if self.faults().old_gateway {
            return async { Err(Status::unimplemented("an older gateway").into()) }.boxed();
        }
        self.call(call)
    }

    fn device_call<'a, T: Send + 'a>(&'a self, call: Call<'a, T>) -> Call<'a, T> {
        if !self.faults().knows_devices {
            return ready(Err(Status::unimplemented("no devices").into())).boxed();
        }
        let delay = self.faults().device_delay;
        self.call(if delay.is_zero() { call } else { sleep(delay).then(|()| call).boxed() })
    }

    fn account_call<'a, T: Send + 'a>(&'a self, call: Call<'a, T>) -> Call<'a, T> {
        let has_accounts = self.faults().has_accounts;
        if has_accounts {
            self.call(call)
        } else {
            ready(Err(Status::unimplemented("no accounts").into())).boxed()
        }
    }

    fn delayed<'a, T: Send + 'static>(&self, call: Call<'a, CallStream<T>>) -> Call<'a, CallStream<T>> {
        match self.faults().stream_delay {
            Duration::ZERO => call,
            delay => {
                call.map_ok(move |events| sleep(delay).map(|()| events).flatten_stream().boxed()).boxed()
            }
        }
    }

    /// Some entries of the stream come again later, and it ends now and then.
    fn disturbed<'a, T: Clone + Send + 'static>(
        &'a self,
        call: Call<'a, CallStream<T>>,
        is_entry: fn(&T) -> bool,
    ) -> Call<'a, CallStream<T>> {
        let (percent, rng, mut first) = (self.faults().percent, self.rng.fork(), None);
        let disturb = move |event: Result<T, CallError>| {
            let mut events = vec![event];
            if events[0].as_ref().is_ok_and(is_entry) {
                let again = first.get_or_insert_with(|| events[0].clone());
                events.extend((rng.below(100) < percent).then(|| again.clone()));
                events.extend((rng.below(100) < percent).then(|| Err(lost())));
            }
            stream::iter(events)
        };
        call.map_ok(|events| events.flat_map(disturb).boxed()).boxed()
    }
}

fn lost() -> CallError {
    CallError::lost("the connection was lost")
}

fn no_quorum() -> Status {
    StatusBuilder::new(Code::Unavailable, "NO_QUORUM", "no quorum")
        .retry_after(Duration::from_secs(1))
        .build()
}

macro_rules! pass_on {
    ($($via:ident $call:ident($request:ty) -> $answer:ty;)*) => {
        $(fn $call(&self, request: $request) -> Call<'_, $answer> {
            self.$via(self.gateway().$call(request))
        })*
    };
}

impl Transport for FaultyTransport {
    /// Simulated gateways have no store for files.
    fn put_file(&self, _: &str, _: Option<&group_log::GroupId>, _: Bytes) -> CallStream<u64> {
        futures::stream::empty().boxed()
    }

    pass_on! {
        call create_group(pb::CreateGroupRequest) -> Accepted;
        call read_branch_entries(pb::ReadBranchEntriesRequest) -> pb::ReadBranchEntriesResponse;
        upload upload_branch_entries(pb::UploadBranchEntriesRequest) -> pb::UploadBranchEntriesResponse;
        call delete_group(pb::DeleteGroupRequest) -> pb::DeleteGroupResponse;
        call set_blocked(pb::SetBlockedRequest) -> pb::SetBlockedResponse;
        call get_account(pb::GetAccountRequest) -> pb::GetAccountResponse;
        call report_commit(pb::ReportCommitRequest) -> pb::ReportCommitResponse;
        call close_group(pb::CloseGroupRequest) -> Accepted;
        call set_policy(pb::SetPolicyRequest) -> Accepted;
        call claim_key_package(pb::ClaimKeyPackageRequest) -> pb::ClaimKeyPackageResponse;
        call send_transient(pb::SendTransientRequest) -> pb::SendTransientResponse;
        device_call list_devices(pb::ListDevicesRequest) -> pb::ListDevicesResponse;
        device_call list_gone_members(pb::ListGoneMembersRequest) -> pb::ListGoneMembersResponse;
        account_call list_groups_of_device(pb::ListGroupsOfDeviceRequest) -> pb::ListGroupsOfDeviceResponse;
        account_call revoke_device(pb::RevokeDeviceRequest) -> pb::RevokeDeviceResponse;
        account_call read_records(pb::ReadRecordsRequest) -> pb::ReadRecordsResponse;
        account_call write_record(pb::WriteRecordRequest) -> pb::WriteRecordResponse;
        account_call delete_account(pb::DeleteAccountRequest) -> pb::DeleteAccountResponse;
        new_call get_time(pb::GetTimeRequest) -> pb::GetTimeResponse;
        new_call claim_key_packages(pb::ClaimKeyPackagesRequest) -> pb::ClaimKeyPackagesResponse;
    }

    fn new_group_id(&self, request: pb::NewGroupIdRequest) -> Call<'_, pb::NewGroupIdResponse> {
        let (tag, is_ignored) = {
            let faults = self.faults();
            (faults.tags.get(request.region.as_str()).copied(), faults.ignore_new_ids)
        };
        match tag {
            _ if is_ignored => pending().boxed(),
            Some(tag) => {
                let group_id = [&[0; 16][..], &tag].concat().into();
                self.new_call(ready(Ok(pb::NewGroupIdResponse { group_id })).boxed())
            }
            None => self.new_call(self.gateway().new_group_id(request)),
        }
    }

    fn list_own_groups(&self, request: pb::ListOwnGroupsRequest) -> Call<'_, pb::ListOwnGroupsResponse> {
        if self.faults().has_accounts {
            return self.call(self.gateway().list_own_groups(request));
        }
        let code =
            if self.faults().refuses_own_groups { Code::PermissionDenied } else { Code::Unimplemented };
        ready(Err(Status::new(code, "no list").into())).boxed()
    }

    fn get_head(&self, request: pb::GetHeadRequest) -> Call<'_, Head> {
        let is_far = self.faults().far.heads.contains(&request.group_id);
        self.unless_far(is_far, self.gateway().get_head(request))
    }

    fn get_log_ends(&self, mut request: pb::GetLogEndsRequest) -> Call<'_, pb::GetLogEndsResponse> {
        // An invalid id gets the same answer as a group without a quorum.
        request.group_ids.iter_mut().filter(|id| self.faults().far.logs.contains(id)).for_each(Bytes::clear);
        self.new_call(self.gateway().get_log_ends(request))
    }

    fn upload_key_packages(
        &self,
        request: pb::UploadKeyPackagesRequest,
    ) -> Call<'_, pb::UploadKeyPackagesResponse> {
        self.faults().last_key_packages = request.key_packages.clone();
        if self.faults().lacks_directory {
            return ready(Err(no_quorum().into())).boxed();
        }
        self.publish(self.gateway().upload_key_packages(request))
    }

    fn ack_welcomes(&self, request: pb::AckWelcomesRequest) -> Call<'_, u32> {
        let far = self.faults().far.acks;
        let is_far =
            request.cursor.iter().flat_map(|cursor| &cursor.positions).any(|at| Some(at.shard) == far);
        self.unless_far(is_far, self.gateway().ack_welcomes(request))
    }

    fn change_listen(&self, mut request: pb::ChangeListenRequest) -> Call<'_, pb::ChangeListenResponse> {
        self.end_far(&mut request.add);
        let call = self.new_call(self.gateway().change_listen(request));
        let delay = self.faults().change_delay;
        if delay.is_zero() { call } else { sleep(delay).then(|()| call).boxed() }
    }

    fn submit(&self, request: pb::SubmitRequest) -> Call<'_, Outcome> {
        self.submission(&request, self.gateway().submit(request.clone()))
    }

    fn offer_branch_entries(
        &self,
        request: pb::OfferBranchEntriesRequest,
    ) -> Call<'_, pb::OfferBranchEntriesResponse> {
        self.branch_entries.fetch_add(request.entry_ids.len(), Relaxed);
        self.call(self.gateway().offer_branch_entries(request))
    }

    fn submit_commit(&self, request: pb::SubmitRequest) -> Call<'_, Outcome> {
        let call = self.submission(&request, self.gateway().submit_commit(request.clone()));
        let (there, back) = self.faults().commit_delays;
        if (there + back).is_zero() {
            return call;
        }
        sleep(there).then(|()| call).then(move |outcome| sleep(back).map(|()| outcome)).boxed()
    }

    fn read_entries(&self, request: pb::ReadEntriesRequest) -> Call<'_, pb::ReadEntriesResponse> {
        self.reads.fetch_add(1, Relaxed);
        let left = self.faults().mismatches.checked_sub(1);
        if let Some(left) = left {
            self.faults().mismatches = left;
            let mismatch =
                CallError::refused(Code::FailedPrecondition, Reason::CursorMismatch, "another log");
            return async { Err(mismatch) }.boxed();
        }
        let lie = |mut page: pb::ReadEntriesResponse| {
            for content in
                page.entries.iter_mut().filter_map(|entry| entry.content.as_mut()?.content.as_mut())
            {
                if let Content::Side(side) = content {
                    side.owed_leaf_indices.extend(self.faults().claim_owed);
                }
            }
            page
        };
        let is_far = self.faults().far.logs.contains(&request.group_id);
        self.unless_far(is_far, self.gateway().read_entries(request)).map_ok(lie).boxed()
    }

    fn key_package_status(&self) -> Call<'_, pb::GetKeyPackageStatusResponse> {
        self.call(self.gateway().key_package_status())
    }

    fn get_group_info(&self, group: Bytes) -> Call<'_, pb::GetGroupInfoResponse> {
        if self.faults().far.group_infos.contains(&group) {
            let behind = CallError::refused(Code::FailedPrecondition, Reason::GroupInfoBehind, "withheld");
            return ready(Err(behind)).boxed();
        }
        let forged = self.faults().group_info.clone();
        forged.map_or_else(
            || self.call(self.gateway().get_group_info(group)),
            |info| async { Ok(info) }.boxed(),
        )
    }

    fn get_public_state(&self, group: Bytes) -> Call<'_, pb::GetGroupInfoResponse> {
        let is_withheld = self.faults().far.group_infos.contains(&group);
        if is_withheld || self.faults().group_info.is_some() {
            return ready(Err(Status::unimplemented("only the forged GroupInfo").into())).boxed();
        }
        self.new_call(self.gateway().get_public_state(group))
    }

    fn subscribe(&self, request: pb::SubscribeRequest) -> Call<'_, CallStream<pb::SubscribeResponse>> {
        let delivered = Arc::clone(&self.branch_entries);
        let count = move |told: &pb::SubscribeResponse| {
            delivered.fetch_add(
                matches!(told.event, Some(subscribe_response::Event::BranchEntry(_))).into(),
                Relaxed,
            );
        };
        let events = self
            .call(self.gateway().subscribe(request))
            .map_ok(|events| events.inspect_ok(count).boxed())
            .boxed();
        self.disturbed(events, |told| matches!(told.event, Some(subscribe_response::Event::Entry(_))))
    }

    fn listen(&self, mut request: pb::ListenRequest) -> Call<'_, CallStream<pb::ListenResponse>> {
        let (adding, added) = unbounded();
        if request.welcomes.is_none() {
            self.listens.fetch_add(1, Relaxed);
            *self.listening.lock() = Some(adding);
            self.end_far(&mut request.groups);
        } else if self.faults().far.hides_welcomes {
            return ready(Ok(stream::empty().boxed())).boxed();
        }
        let pause = self.faults().entry_pause;
        let slowly = move |response: pb::ListenResponse| async move {
            if !pause.is_zero() && matches!(response.event, Some(listen_response::Event::Entry(_))) {
                sleep(pause).await;
            }
            Ok(response)
        };
        // It ends with the gateway's stream.
        let with_added = move |events: CallStream<pb::ListenResponse>| {
            let events = events.and_then(slowly).map(Some).chain(stream::iter([None]));
            stream::select(events, added.map(|event| Some(Ok(event))))
                .scan((), |(), event| ready(event))
                .boxed()
        };
        let events = self.delayed(self.new_call(self.gateway().listen(request))).map_ok(with_added).boxed();
        self.disturbed(events, |told| matches!(told.event, Some(listen_response::Event::Entry(_))))
    }

    /// Without this call the client falls back to `WatchWelcomes`, which has the faults. Its failures tell the state of the connection.
    fn watch_inbox(&self, _: pb::WatchInboxRequest) -> Call<'_, CallStream<pb::WatchInboxResponse>> {
        let error =
            if self.faults().is_offline { lost() } else { Status::unimplemented("no WatchInbox").into() };
        ready(Err(error)).boxed()
    }

    fn watch_welcomes(&self, request: pb::WatchWelcomesRequest) -> Call<'_, CallStream<PendingWelcome>> {
        if self.faults().far.hides_welcomes {
            return ready(Ok(stream::pending().boxed())).boxed();
        }
        let with_extra = |inbox| {
            // With this cursor their acknowledgement drops nothing from the inbox.
            let placeless = |welcome| Ok(PendingWelcome { cursor: Some(InboxCursor::default()), ..welcome });
            let mut extra = std::mem::take(&mut self.faults().welcomes);
            if let Some(early) = &mut self.history.lock().early_welcomes {
                extra.extend(early.remove(self.client.as_bytes()).unwrap_or_default());
            }
            let wrong = self.faults().wrong_welcome.clone();
            let swap = move |of: PendingWelcome| PendingWelcome {
                welcome: wrong.clone().unwrap_or(of.welcome),
                ..of
            };
            stream::iter(extra).map(placeless).chain(inbox).map_ok(swap).boxed()
        };
        self.delayed(self.call(self.gateway().watch_welcomes(request))).map_ok(with_extra).boxed()
    }
}
