//! A cluster in memory that keeps the real rules and misbehaves on order: it loses replies, denies that it leads, forges entries, lags.
//! It stands behind the real wire, so that everything above it is real.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use concordat_proto::{
    convert::{GroupCommand, refused},
    log::v1 as log,
    ordering::v1::{
        self as pb, command,
        ordering_server::{Ordering, OrderingServer},
        outcome, subscribe_request, subscribe_response,
    },
};
use futures::Stream;
use group_log::{ClientId, Cursor, Decision, MemoryLog, Submission};
use prost::Message;
use service_kit::{net::tcp_network, status::StatusBuilder};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Request, Response, Status, Streaming, transport::Server};

use super::{forks::Forks, rosters::GroupRoster};

pub const DATA_SHARD: u32 = 1;

#[derive(Default)]
pub struct State {
    pub logs: BTreeMap<Bytes, MemoryLog>,
    pub rosters: BTreeMap<Bytes, GroupRoster>,
    /// As before feature level 5: gateways read the members from the logs.
    pub keeps_no_rosters: bool,
    /// Everybody has an account, and has uploaded none of the keys that are asked about.
    pub knows_no_key: bool,
    /// DeMLS groups.
    pub forks: Forks,
    /// The node that leads every shard, from 0.
    pub leader: usize,
    pub no_quorum: bool,
    /// So many commands are applied, but their answers are lost with the stream.
    pub lose_replies: usize,
    /// So many commands are answered with a leader that does not lead.
    pub deny_leading: usize,
    /// Commands for these groups are never answered, nor applied.
    pub stalled: BTreeSet<Bytes>,
    /// Commands that were not answered.
    pub unanswered: usize,
    /// This node shows entries with another author.
    pub forger: Option<usize>,
    /// This node never shows more than so many entries of a group.
    pub laggard: Option<(usize, u64)>,
    /// The logs as the nodes have applied them, if they lag: for lists of groups and GroupInfos.
    pub stale: Option<BTreeMap<Bytes, MemoryLog>>,
    /// Commands that reached the rules.
    pub applied: usize,
    /// Group follows that each node has begun.
    pub follows: HashMap<usize, usize>,
    /// Entries that were read in pages.
    pub read_entries: usize,
    /// Calls of GetHead, and of Locate for a group that exists. Gateways also call Locate in the background, to measure a node's distance.
    pub lookups: usize,
    /// Clients that listen nowhere, and where they can be woken.
    pub sleepers: BTreeMap<Bytes, log::PushSubscription>,
}

impl State {
    fn submit(&mut self, mut wire: pb::GroupSubmission) -> outcome::Outcome {
        let (sender, change) = (wire.sender().known().filter(|_| !self.keeps_no_rosters), wire.roster.take());
        let submission = Submission::try_from(wire).unwrap();
        let group_id = submission.group_id.to_bytes();
        let log = self.logs.entry(group_id.clone()).or_default();
        let (decision, entry) = group_log::apply(&*log, &submission, group_log::Offer::default()).unwrap();
        if let Some((sender, entry)) = sender.zip(entry) {
            let (roster, claim) = (
                self.rosters.entry(group_id).or_default(),
                (&submission, sender, change.map(|change| *change)),
            );
            if let Err(refused) = roster.admit(claim, log.current(), &entry.head) {
                return outcome::Outcome::Refused(refused);
            }
        }
        log.apply(&submission);
        match decision {
            Decision::Accepted(accepted) => outcome::Outcome::Accepted(accepted.into()),
            Decision::Superseded { winner_seq } => {
                outcome::Outcome::Superseded(log::Superseded::by(log.entry(winner_seq).unwrap()).unwrap())
            }
            Decision::Refused(refusal) => outcome::Outcome::Refused((&refusal).into()),
        }
    }

    fn seen(&self, linearizable: bool) -> Result<&BTreeMap<Bytes, MemoryLog>, Status> {
        match &self.stale {
            Some(_) if linearizable && self.no_quorum => {
                Err(StatusBuilder::new(Code::Unavailable, "NO_QUORUM", "no quorum").build())
            }
            Some(stale) if !linearizable => Ok(stale),
            _ => Ok(&self.logs),
        }
    }
}

pub struct FakeCluster {
    shared: Arc<Shared>,
    _servers: Vec<AbortOnDropHandle<()>>,
}

struct Shared {
    state: Mutex<State>,
    changed: watch::Sender<()>,
    addresses: Vec<String>,
}

impl FakeCluster {
    pub async fn start(nodes: usize) -> Self {
        let mut listeners = Vec::new();
        for _ in 0..nodes {
            listeners.push(tcp_network().listen("127.0.0.1:0".into()).await.unwrap());
        }
        let addresses = listeners.iter().map(|l| l.local_addr().to_string()).collect();
        let shared = Arc::new(Shared { state: Mutex::default(), changed: watch::Sender::new(()), addresses });
        let serve = |(index, listener)| {
            let node = FakeNode { index, shared: Arc::clone(&shared) };
            let server =
                Server::builder().add_service(OrderingServer::new(node)).serve_with_incoming(listener);
            AbortOnDropHandle::new(tokio::spawn(async move { server.await.unwrap() }))
        };
        let servers = listeners.into_iter().enumerate().map(serve).collect();
        Self { shared, _servers: servers }
    }

    pub fn addresses(&self) -> Vec<String> {
        self.shared.addresses.clone()
    }

    /// Changes how the cluster behaves.
    pub fn set(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.shared.state());
        self.shared.changed.send_replace(());
    }

    pub fn get<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.shared.state())
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

struct FakeNode {
    index: usize,
    shared: Arc<Shared>,
}

impl Shared {
    /// A command for a group that nothing is answered for.
    fn is_stalled(&self, command: &[u8]) -> bool {
        let mut state = self.state();
        let command = pb::Command::decode(command).unwrap().command;
        let is_stalled = matches!(command, Some(command::Command::Group(submission)) if state.stalled.contains(&submission.group_id));
        state.unanswered += usize::from(is_stalled);
        is_stalled
    }

    /// Carries a command out. Nothing: it is carried out, but the reply is lost.
    fn decide(&self, node: usize, command: &[u8]) -> Option<outcome::Outcome> {
        let mut state = self.state();
        let not_leader = |leader: usize| {
            let leader_address = self.addresses[leader].clone();
            Some(outcome::Outcome::NotLeader(pb::NotLeader { leader_node_id: 1, leader_address }))
        };
        if state.deny_leading > 0 {
            state.deny_leading -= 1;
            return not_leader((node + 1) % self.addresses.len());
        }
        if node != state.leader {
            return not_leader(state.leader);
        }
        if state.no_quorum {
            return Some(outcome::Outcome::Unknown(pb::Unknown::default()));
        }
        state.applied += 1;
        let command = pb::Command::decode(command).unwrap().command.unwrap();
        let for_group = GroupCommand::try_from(command.clone()).ok();
        let outcome = match command {
            _ if for_group.as_ref().is_some_and(|command| state.forks.concerns(command)) => {
                state.forks.apply(for_group.unwrap())
            }
            command::Command::AssignGroup(_) => {
                outcome::Outcome::GroupAssigned(pb::GroupAssigned { shard: DATA_SHARD, ..Default::default() })
            }
            command::Command::Group(submission) => state.submit(submission),
            _ => outcome::Outcome::Refused(refused(log::Reason::UnknownCommand, "not faked", [])),
        };
        drop(state);
        self.changed.send_replace(());
        let mut state = self.state();
        if state.lose_replies > 0 {
            state.lose_replies -= 1;
            return None;
        }
        Some(outcome)
    }

    /// What this node shows after `seq`.
    fn entries(&self, node: usize, group_id: &Bytes, seq: u64, max: usize) -> Vec<log::Entry> {
        let state = self.state();
        let shown = state.laggard.filter(|(index, _)| *index == node).map_or(u64::MAX, |(_, shown)| shown);
        if let Some(group) = state.forks.groups.get(group_id) {
            return group.entries(seq, max).into_iter().filter(|entry| entry.seq <= shown).collect();
        }
        let Some(group) = state.logs.get(group_id) else { return Vec::new() };
        let mut entries: Vec<log::Entry> =
            group.entries(seq + 1, max).filter(|e| e.seq <= shown).map(Into::into).collect();
        if state.forger == Some(node) {
            entries.iter_mut().for_each(|e| e.author = Bytes::from_static(b"mallory"));
        }
        entries
    }

    fn head(&self, group_id: &Bytes) -> Result<log::Head, Status> {
        let state = self.state();
        let fork = state.forks.groups.get(group_id).and_then(|group| group.fork.current());
        let head = state.logs.get(group_id).and_then(|log| log.current()).or(fork).map(log::Head::from);
        head.ok_or_else(|| StatusBuilder::new(Code::NotFound, "GROUP_NOT_FOUND", "no such group").build())
    }
}

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Ordering for FakeNode {
    type SubmitStream = Answers<pb::SubmitResponse>;

    async fn submit(
        &self,
        request: Request<Streaming<pb::SubmitRequest>>,
    ) -> Result<Response<Self::SubmitStream>, Status> {
        let (answers, answered) = mpsc::channel(16);
        let (shared, node, mut requests) = (Arc::clone(&self.shared), self.index, request.into_inner());
        tokio::spawn(async move {
            while let Ok(Some(batch)) = requests.message().await {
                let mut outcomes = Vec::new();
                for submission in batch.submissions {
                    if shared.is_stalled(&submission.command) {
                        continue;
                    }
                    match shared.decide(node, &submission.command) {
                        Some(outcome) => outcomes
                            .push(pb::SubmissionOutcome { id: submission.id, outcome: Some(outcome.into()) }),
                        None => {
                            let _ = answers.send(Err(Status::unavailable("the connection is gone"))).await;
                            return;
                        }
                    }
                }
                if answers.send(Ok(pb::SubmitResponse { outcomes })).await.is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(answered))))
    }

    type SubscribeStream = Answers<pb::SubscribeResponse>;

    async fn subscribe(
        &self,
        request: Request<Streaming<pb::SubscribeRequest>>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        let (answers, answered) = mpsc::channel(16);
        let (shared, node, mut requests) = (Arc::clone(&self.shared), self.index, request.into_inner());
        tokio::spawn(async move {
            let mut changed = shared.changed.subscribe();
            let mut follows: BTreeMap<u64, (Bytes, u64, bool)> = BTreeMap::new();
            loop {
                for (id, (group_id, seq, caught_up)) in &mut follows {
                    let entries = shared.entries(node, group_id, *seq, 100);
                    let mut responses = Vec::new();
                    if let Some(last) = entries.last() {
                        *seq = last.seq;
                        responses.push(subscribe_response::Response::Entries(pb::Entries {
                            entries,
                            roster: None,
                        }));
                    }
                    if !*caught_up {
                        *caught_up = true;
                        let Ok(head) = shared.head(group_id) else { return };
                        responses.push(subscribe_response::Response::CaughtUp(head));
                    }
                    for response in responses {
                        let response =
                            pb::SubscribeResponse { id: *id, response: Some(response), ..Default::default() };
                        if answers.send(Ok(response)).await.is_err() {
                            return;
                        }
                    }
                }
                tokio::select! {
                    request = requests.message() => match request {
                        Ok(Some(pb::SubscribeRequest { request: Some(subscribe_request::Request::Follow(follow)) })) => {
                            *shared.state().follows.entry(node).or_default() += 1;
                            follows.insert(follow.id, (follow.group_id, follow.cursor.unwrap_or_default().seq, false));
                        }
                        Ok(Some(pb::SubscribeRequest { request: Some(subscribe_request::Request::Unfollow(end)) })) => {
                            follows.remove(&end.id);
                        }
                        Ok(Some(_)) => {}
                        Ok(None) | Err(_) => return,
                    },
                    _ = changed.changed() => {}
                    () = answers.closed() => return,
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(answered))))
    }

    async fn read_entries(
        &self,
        request: Request<pb::ReadEntriesRequest>,
    ) -> Result<Response<pb::ReadEntriesResponse>, Status> {
        let request = request.into_inner();
        let head = self.shared.head(&request.group_id)?;
        let cursor = Cursor::try_from(request.cursor.clone().unwrap_or_default()).unwrap();
        let state = self.shared.state();
        let checked = state.logs.get(&request.group_id).map(|log| log.read(&cursor, 1).map(drop));
        drop(state);
        if let Some(Err(error)) = checked {
            let refused = log::Refused::from(&error);
            let name = refused.reason().as_str_name().trim_start_matches("REASON_").to_owned();
            return Err(StatusBuilder::new(Code::FailedPrecondition, name, refused.message).build());
        }
        let max = if request.max_entries == 0 { 100 } else { request.max_entries as usize };
        let seq = request.cursor.unwrap_or_default().seq;
        let entries = self.shared.entries(self.index, &request.group_id, seq, max);
        self.shared.state().read_entries += entries.len();
        Ok(Response::new(pb::ReadEntriesResponse { entries, head: Some(head) }))
    }

    async fn read_branch_entries(
        &self,
        request: Request<pb::ReadBranchEntriesRequest>,
    ) -> Result<Response<pb::ReadBranchEntriesResponse>, Status> {
        let pb::ReadBranchEntriesRequest { group_id, ids, .. } = request.into_inner();
        let entries = self.shared.state().forks.groups[&group_id].bodies(&ids);
        Ok(Response::new(pb::ReadBranchEntriesResponse { entries, ..Default::default() }))
    }

    async fn read_piece(
        &self,
        _: Request<pb::ReadPieceRequest>,
    ) -> Result<Response<pb::ReadPieceResponse>, Status> {
        Err(Status::unimplemented("the fake cluster serves no sites"))
    }

    async fn stage_piece(
        &self,
        _: Request<pb::StagePieceRequest>,
    ) -> Result<Response<pb::StagePieceResponse>, Status> {
        Err(Status::unimplemented("the fake cluster serves no sites"))
    }

    async fn read_pruned_entries(
        &self,
        _: Request<pb::ReadPrunedEntriesRequest>,
    ) -> Result<Response<pb::ReadPrunedEntriesResponse>, Status> {
        Ok(Response::new(pb::ReadPrunedEntriesResponse::default()))
    }

    async fn get_head(
        &self,
        request: Request<pb::GetHeadRequest>,
    ) -> Result<Response<pb::GetHeadResponse>, Status> {
        self.shared.state().lookups += 1;
        let request = request.into_inner();
        let head = self.shared.head(&request.group_id)?;
        let state = self.shared.state();
        let Some(log) = state.seen(request.linearizable)?.get(&request.group_id) else {
            // DeMLS: nobody asks for the GroupInfo in these tests.
            let answer = pb::GetHeadResponse { head: Some(head), shard: DATA_SHARD, ..Default::default() };
            return Ok(Response::new(answer));
        };
        let current = log.current().unwrap();
        let (group_info, group_info_epoch) = (current.group_info_seq, current.group_info_epoch);
        let group_info = match log.entry(group_info).unwrap().content {
            group_log::Content::Create(create) => create.group_info,
            group_log::Content::Commit(commit) => commit.group_info,
            _ => Bytes::new(),
        };
        let roster = state.rosters.get(&request.group_id).filter(|_| request.roster.is_some());
        let client = request.roster.and_then(|query| ClientId::new(query.client_id).ok());
        Ok(Response::new(pb::GetHeadResponse {
            head: Some(head),
            shard: DATA_SHARD,
            roster: roster.and_then(|roster| roster.for_wire(current)),
            standing: roster.zip(client).map(|(roster, client)| roster.standing(&client)),
            group_info,
            group_info_epoch,
            ..Default::default()
        }))
    }

    async fn locate(
        &self,
        request: Request<pb::LocateRequest>,
    ) -> Result<Response<pb::LocateResponse>, Status> {
        let (mut state, group_id) = (self.shared.state(), request.into_inner().group_id);
        let found = state.logs.contains_key(&group_id) || state.forks.groups.contains_key(&group_id);
        state.lookups += usize::from(found);
        drop(state);
        Ok(Response::new(pb::LocateResponse { found, shard: DATA_SHARD, ..Default::default() }))
    }

    async fn read_inbox(
        &self,
        _: Request<pb::ReadInboxRequest>,
    ) -> Result<Response<pb::ReadInboxResponse>, Status> {
        Ok(Response::new(pb::ReadInboxResponse::default()))
    }

    async fn list_groups(
        &self,
        request: Request<pb::ListGroupsRequest>,
    ) -> Result<Response<pb::ListGroupsResponse>, Status> {
        let (state, request) = (self.shared.state(), request.into_inner());
        let after = request.after.unwrap_or_default().group_id;
        // Everybody came into every group.
        let ids = state.seen(request.linearizable)?.keys().filter(|id| **id > after).cloned();
        let groups = ids.map(|group_id| pb::ClientGroup { shard: DATA_SHARD, group_id }).collect();
        Ok(Response::new(pb::ListGroupsResponse { groups }))
    }

    async fn get_key_package_status(
        &self,
        _: Request<pb::GetKeyPackageStatusRequest>,
    ) -> Result<Response<pb::GetKeyPackageStatusResponse>, Status> {
        Ok(Response::new(pb::GetKeyPackageStatusResponse::default()))
    }

    async fn check_signature_keys(
        &self,
        request: Request<pb::CheckSignatureKeysRequest>,
    ) -> Result<Response<pb::CheckSignatureKeysResponse>, Status> {
        let verdict = pb::KeyVerdict { is_uploaded: !self.shared.state().knows_no_key, ..Default::default() };
        let verdicts = vec![verdict; request.get_ref().keys.len()];
        Ok(Response::new(pb::CheckSignatureKeysResponse { verdicts, ..Default::default() }))
    }

    async fn get_wakeups(
        &self,
        request: Request<pb::GetWakeupsRequest>,
    ) -> Result<Response<pb::GetWakeupsResponse>, Status> {
        let subscription = self.shared.state().sleepers.get(&request.get_ref().client_id).cloned();
        let wakeup = log::Wakeup { subscription, registered_at: 0 };
        Ok(Response::new(pb::GetWakeupsResponse { wakeups: vec![wakeup] }))
    }

    async fn find_sleepers(
        &self,
        request: Request<pb::FindSleepersRequest>,
    ) -> Result<Response<pb::FindSleepersResponse>, Status> {
        let (state, clients) = (self.shared.state(), request.into_inner().client_ids.into_iter());
        let sleeping = clients.filter(|client| state.sleepers.contains_key(client)).collect();
        Ok(Response::new(pb::FindSleepersResponse { sleeping, ..Default::default() }))
    }

    async fn read_accounts(
        &self,
        _: Request<pb::ReadAccountsRequest>,
    ) -> Result<Response<pb::ReadAccountsResponse>, Status> {
        Ok(Response::new(pb::ReadAccountsResponse::default()))
    }

    type WatchDirectoryStream = futures::stream::Empty<Result<pb::WatchDirectoryResponse, Status>>;

    async fn watch_directory(
        &self,
        _: Request<tonic::Streaming<pb::WatchDirectoryRequest>>,
    ) -> Result<Response<Self::WatchDirectoryStream>, Status> {
        Err(Status::unimplemented("as a node below feature level 9"))
    }

    async fn list_own_groups(
        &self,
        _: Request<pb::ListOwnGroupsRequest>,
    ) -> Result<Response<pb::ListOwnGroupsResponse>, Status> {
        Ok(Response::new(Default::default()))
    }

    async fn read_records(
        &self,
        _: Request<pb::ReadRecordsRequest>,
    ) -> Result<Response<pb::ReadRecordsResponse>, Status> {
        Ok(Response::new(Default::default()))
    }

    async fn read_restrictions(
        &self,
        request: Request<pb::ReadRestrictionsRequest>,
    ) -> Result<Response<pb::ReadRestrictionsResponse>, Status> {
        // Nobody is ever revoked here, and a gateway asks again as soon as it has an answer.
        if request.get_ref().waits {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok(Response::new(pb::ReadRestrictionsResponse::default()))
    }

    async fn send_signal(
        &self,
        _: Request<pb::SendSignalRequest>,
    ) -> Result<Response<pb::SendSignalResponse>, Status> {
        Ok(Response::new(pb::SendSignalResponse {}))
    }

    type WatchQuorumStream = Answers<pb::QuorumState>;

    async fn watch_quorum(
        &self,
        _: Request<pb::WatchQuorumRequest>,
    ) -> Result<Response<Self::WatchQuorumStream>, Status> {
        let (states, told) = mpsc::channel(4);
        let (shared, node) = (Arc::clone(&self.shared), self.index);
        tokio::spawn(async move {
            let mut changed = shared.changed.subscribe();
            loop {
                let state = shared.quorum(node);
                if states.send(Ok(state)).await.is_err() {
                    return;
                }
                let _ = tokio::time::timeout(Duration::from_millis(100), changed.changed()).await;
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(told))))
    }
}

impl Shared {
    fn quorum(&self, node: usize) -> pb::QuorumState {
        let state = self.state();
        let shard = |shard| pb::ShardQuorum {
            shard,
            term: 1,
            leader_node_id: state.leader as u64 + 1,
            leader_address: self.addresses[state.leader].clone(),
            has_quorum: !state.no_quorum,
            quorum_age_ms: if state.no_quorum { u64::MAX } else { 0 },
            ..Default::default()
        };
        let shards = vec![shard(0), shard(DATA_SHARD)];
        let members = self.addresses.clone();
        pb::QuorumState {
            node_id: node as u64 + 1,
            cluster_id: "fake".into(),
            shards,
            members,
            ..Default::default()
        }
    }
}
