//! One Raft group of a node: openraft, and the storage that it writes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use concordat_proto::raft::v1::read_index_response::Response as ReadIndex;
use futures::{Stream, StreamExt};
use openraft::{
    RaftMetrics, ReadPolicy, ServerState,
    async_runtime::watch::WatchReceiver,
    errors::{ChangeMembershipError, ClientWriteError, LinearizableReadError, RaftError},
    metrics::{RaftDataMetrics, RaftServerMetrics},
    raft::{TransferLeaderRequest, VoteRequest, VoteResponse},
    type_config::alias::WatchReceiverOf,
};
use tokio::time::Instant;

use super::{candidacy::Candidacy, compaction::Compaction, peer::Peers, stalls::Stalls, wire};
use crate::{
    storage::{
        ShardReader, Snapshot, StateMachine,
        types::{LogId, Membership, StoredMembership, TypeConfig, Vote},
    },
    types::{NodeId, NodeInfo, ShardId},
};

/// openraft with this service's types.
pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// A change of who belongs to a shard.
pub(crate) type MemberChange = openraft::ChangeMembers<NodeId, NodeInfo>;

/// The shard's Raft ended; the process is about to end, or its storage failed.
#[derive(Debug, Clone, thiserror::Error)]
#[error("shard {shard} has stopped on this node ({message}): try another node, and check this node's log")]
pub struct Stopped {
    shard: ShardId,
    message: String,
}

pub struct Shard {
    id: ShardId,
    pub(super) raft: Raft,
    reader: ShardReader,
    candidacy: Arc<Candidacy>,
    server: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    data: WatchReceiverOf<TypeConfig, RaftDataMetrics<TypeConfig>>,
    /// The last log entry that was on disk when the node started.
    started_with: Option<u64>,
    started_at: Instant,
    is_recovered: AtomicBool,
    /// The replica takes part in Raft, but belongs to another cell.
    is_hidden: AtomicBool,
    /// The replica has left this node for good.
    pub(super) is_closed: AtomicBool,
    /// The shard is known to be at least at this level; see [`crate::feature_level`].
    pub(crate) feature_level: AtomicU32,
    /// The log holds deleted messages up to this index; 0 for none.
    erase_upto: AtomicU64,
    pub(crate) stalls: Stalls,
}

/// What a node knows about who leads a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderView {
    pub term: u64,
    /// The leader, if one is known.
    pub leader: Option<NodeId>,
    /// host:port of the leader's ordering API; empty if no leader is known.
    pub leader_address: String,
    /// Where the leader stands; empty if it has no site or no leader is known.
    pub leader_site: String,
    /// If this node leads: when a quorum last answered.
    pub led_quorum_at: Option<Instant>,
}

/// How far a node is in a shard, at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The term in which it leads, if it does.
    pub leads_in: Option<u64>,
    /// The last index of its log.
    pub last: Option<u64>,
    pub applied: Option<LogId>,
}

impl Shard {
    /// Wraps a running Raft group.
    pub(crate) fn new(id: ShardId, raft: Raft, reader: ShardReader, candidacy: Arc<Candidacy>) -> Self {
        let started_with = raft.metrics().borrow_watched().last_log_index;
        let (server, data, feature_level) = (raft.server_metrics(), raft.data_metrics(), AtomicU32::new(0));
        Self {
            id,
            server,
            data,
            raft,
            reader,
            candidacy,
            started_with,
            started_at: Instant::now(),
            is_recovered: AtomicBool::new(false),
            is_hidden: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            feature_level,
            erase_upto: AtomicU64::new(0),
            stalls: Stalls::default(),
        }
    }

    pub fn id(&self) -> ShardId {
        self.id
    }

    pub(crate) fn set_hidden(&self, is_hidden: bool) {
        self.is_hidden.store(is_hidden, Ordering::Relaxed);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Whether this node answers gateways for the shard. A voter does even if its catalogue is behind, because it may be elected.
    pub(crate) fn is_served(&self) -> bool {
        let votes = || self.candidacy.is_voter(self.server.borrow_watched().membership_config.membership());
        !self.is_closed() && (!self.is_hidden.load(Ordering::Relaxed) || votes())
    }

    /// What was applied, for reading.
    pub fn reader(&self) -> &ShardReader {
        &self.reader
    }

    /// Who leads.
    pub fn view(&self) -> LeaderView {
        let server = self.server.borrow_watched();
        let leads = server.state == ServerState::Leader;
        let leader = server.current_leader.filter(|leader| leads || *leader != server.id);
        let info = leader.and_then(|leader| server.membership_config.get_node(&leader));
        let led_quorum_at = leads.then(|| self.led_quorum_at(&server.membership_config)).flatten();
        LeaderView {
            term: server.vote.leader_id.term,
            leader,
            leader_address: info.map(|node| node.address.clone()).unwrap_or_default(),
            leader_site: info.map(|node| node.site.clone()).unwrap_or_default(),
            led_quorum_at,
        }
    }

    /// The leader that this node follows, or this node if it leads or has led last.
    pub(crate) fn leader_id(&self) -> Option<NodeId> {
        self.server.borrow_watched().current_leader
    }

    /// Why the shard's Raft has stopped, if it has.
    pub(crate) fn failure(&self) -> Option<String> {
        self.raft.metrics().borrow_watched().running_state.as_ref().err().map(ToString::to_string)
    }

    fn led_quorum_at(&self, membership: &StoredMembership) -> Option<Instant> {
        if membership.voter_ids().count() == 1 {
            return Some(Instant::now());
        }
        let acked = self.data.borrow_watched().last_quorum_acked?;
        Instant::now().checked_sub(openraft::Instant::elapsed(&acked.into_inner()))
    }

    /// The leader, if one is known, with its addresses.
    pub fn leader(&self) -> Option<(NodeId, NodeInfo)> {
        let leader = self.view().leader?;
        let server = self.server.borrow_watched();
        server.membership_config.get_node(&leader).map(|info| (leader, info.clone()))
    }

    /// The newest membership that this node knows.
    pub fn membership(&self) -> Membership {
        self.server.borrow_watched().membership_config.membership().clone()
    }

    /// What the membership says about a node.
    pub fn node(&self, node_id: NodeId) -> Option<NodeInfo> {
        self.server.borrow_watched().membership_config.get_node(&node_id).cloned()
    }

    /// Adds the shard's nodes to `all`.
    pub(crate) fn collect_nodes(&self, all: &mut BTreeMap<NodeId, NodeInfo>) {
        for (id, info) in self.server.borrow_watched().membership_config.nodes() {
            all.entry(*id).or_insert_with(|| info.clone());
        }
    }

    pub fn progress(&self) -> Progress {
        let metrics = self.raft.metrics();
        let raft = metrics.borrow_watched();
        let leads_in = (raft.state == ServerState::Leader && raft.current_leader == Some(raft.id))
            .then_some(raft.vote.leader_id.term);
        Progress { leads_in, last: raft.last_log_index, applied: raft.last_applied }
    }

    /// The last log index that this node knows to be committed.
    pub(crate) fn committed_index(&self) -> u64 {
        self.data.borrow_watched().cluster_committed.map_or(0, |id| id.index)
    }

    /// The last log index that this node has applied.
    pub(crate) fn applied_index(&self) -> u64 {
        self.data.borrow_watched().last_applied.map_or(0, |id| id.index)
    }

    pub fn metrics(&self) -> RaftMetrics<TypeConfig> {
        self.raft.metrics().borrow_watched().clone()
    }

    /// Whether the state machine has caught up with what it held before the node started, so that reads do not go back in time.
    pub(crate) fn has_recovered(&self) -> bool {
        self.is_recovered.load(Ordering::Relaxed) || {
            let has_caught_up = self.has_caught_up();
            self.is_recovered.fetch_or(has_caught_up, Ordering::Relaxed);
            has_caught_up
        }
    }

    /// Whether the shard started with an empty log less than `limit` ago.
    pub(crate) fn is_newer_than(&self, limit: Duration) -> bool {
        self.started_with.is_none() && self.started_at.elapsed() < limit
    }

    fn has_caught_up(&self) -> bool {
        let data = self.data.borrow_watched();
        let applied = data.last_applied.map(|id| id.index);
        let committed = data.cluster_committed.map(|id| id.index);
        if self.started_with.is_none() || applied >= self.started_with {
            return committed.is_some();
        }
        // What was not committed before may have been replaced by a shorter log.
        committed.is_some() && committed >= data.last_log.map(|id| id.index) && applied >= committed
    }

    /// Waits until the log is applied up to `index`. False if that takes longer than `limit`.
    pub async fn applied(&self, index: u64, limit: Duration) -> bool {
        let mut data = self.data.clone();
        let wait = async {
            loop {
                if data.borrow_watched().last_applied.is_some_and(|id| id.index >= index) {
                    return true;
                }
                if data.changed().await.is_err() {
                    return false;
                }
            }
        };
        tokio::time::timeout(limit, wait).await.unwrap_or(false)
    }
}

/// What the shard's Raft group is asked to do.
impl Shard {
    pub(crate) fn stopped(&self, why: impl ToString) -> Stopped {
        Stopped { shard: self.id, message: why.to_string() }
    }

    /// Whether it has members.
    pub(crate) async fn is_formed(&self) -> Result<bool, Stopped> {
        self.raft.is_initialized().await.map_err(|why| self.stopped(why))
    }

    /// Begins with these members, all of them voters.
    pub async fn form(&self, members: BTreeMap<NodeId, NodeInfo>) -> Result<(), Stopped> {
        self.raft.initialize(members).await.map_err(|why| self.stopped(why))
    }

    /// Changes who belongs to the shard. False if this node does not lead it, or not yet; the inner error says why it is not possible now.
    pub async fn change_members(&self, change: MemberChange) -> Result<Result<bool, String>, Stopped> {
        // The old voters of a shard that moves go on serving it, as learners, until gateways have turned to the new ones.
        let keeps_voters_as_learners = matches!(change, MemberChange::ReplaceAllVoters(_));
        match self.raft.change_membership(change, keeps_voters_as_learners).await {
            Ok(_) => Ok(Ok(true)),
            Err(RaftError::APIError(
                ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_)
                // A new leader cannot change the membership before it has committed an entry, so the caller tries again.
                | ClientWriteError::ChangeMembershipError(ChangeMembershipError::UncommittedLeaderLog(_)),
            )) => Ok(Ok(false)),
            Err(RaftError::APIError(other)) => Ok(Err(other.to_string())),
            Err(RaftError::Fatal(why)) => Err(self.stopped(why)),
        }
    }

    /// Has this leader make room for another one. Who leads then is seen by [`Shard::view`].
    pub async fn hand_over(&self, to: NodeId) -> Result<(), Stopped> {
        self.raft.trigger().transfer_leader(to).await.map_err(|why| self.stopped(why))
    }

    /// Another leader makes room for this node. Says why it does not take over, if so.
    pub(crate) async fn take_over(
        self: &Arc<Self>,
        leaving: TransferLeaderRequest<TypeConfig>,
    ) -> Result<Option<String>, Stopped> {
        // It waits for entries that are under way. Where round trips are long the leader gives up before that, and must be replaced all the
        // same: so it goes on without it.
        let shard = self.clone();
        let taken = tokio::spawn(async move { shard.raft.handle_transfer_leader(leaving).await }).await;
        let taken = taken.map_err(|why| self.stopped(why))?.map_err(|why| self.stopped(why))?;
        Ok(taken.err().map(|error| error.to_string()))
    }

    /// Up to where the log has to be applied for a read to see everything that was accepted before, if this node leads.
    pub(crate) async fn read_index(&self) -> Result<ReadIndex, Stopped> {
        match self.raft.get_read_log_id(ReadPolicy::ReadIndex).await {
            Ok((read, _)) => Ok(ReadIndex::ReadLogId(wire::log_id_out(read.log_id()))),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
                Ok(ReadIndex::LeaderNodeId(to.leader_id.unwrap_or(0)))
            }
            Err(RaftError::APIError(other)) => Ok(ReadIndex::NoQuorum(other.to_string())),
            Err(RaftError::Fatal(why)) => Err(self.stopped(why)),
        }
    }

    /// Has the log purged up to `index` however short it is, because it holds deleted messages.
    pub(crate) fn purge_soon(&self, index: u64) {
        self.erase_upto.fetch_max(index, Ordering::Relaxed);
    }

    /// Purges the beginning of the log if that is due; [`Compaction`] says when. A leader waits for followers that have answered within
    /// `away_after` or are receiving a snapshot, but it keeps no deleted messages for those whose disks are `full`: they may never take them.
    pub(crate) async fn purge(
        &self,
        compaction: &Compaction,
        away_after: Duration,
        full: &BTreeSet<NodeId>,
        peers: &Peers,
    ) -> Result<(), Stopped> {
        let erase_upto = Some(self.erase_upto.load(Ordering::Relaxed)).filter(|index| *index > 0);
        let (upto, needs_snapshot) = {
            let metrics = self.raft.metrics();
            let raft = metrics.borrow_watched();
            let answers = |node: &NodeId| {
                let heard = raft.heartbeat.as_ref().and_then(|heard| heard.get(node).copied().flatten());
                heard.is_some_and(|at| openraft::Instant::elapsed(&at.into_inner()) < away_after)
                    // A slow disk can delay the answers to heartbeats for as long as the snapshot takes.
                    || peers.known(*node).is_some_and(|peer| peer.transfers(self.id).snapshot.bytes() > 0)
            };
            let others = raft.replication.iter().flatten().filter(|(node, _)| answers(node));
            let others = others.map(|(node, matched)| (node, matched.map_or(0, |matched| matched.index)));
            let slowest = others.clone().map(|(_, index)| index).min();
            let with_room = others.filter(|(node, _)| !full.contains(node)).map(|(_, index)| index);
            let (snapshot, purged) = (raft.snapshot.map(|id| id.index), raft.purged.map(|id| id.index));
            let for_length = snapshot.and_then(|last| compaction.purge_upto(last, purged, slowest));
            let for_erasure = erase_upto.map(|index| with_room.fold(index, u64::min)).min(snapshot);
            (for_length.max(for_erasure.filter(|index| Some(*index) > purged)), snapshot < erase_upto)
        };
        if needs_snapshot {
            self.raft.trigger().snapshot().await.map_err(|why| self.stopped(why))?;
        }
        match upto {
            Some(upto) => self.raft.trigger().purge_log(upto).await.map_err(|why| self.stopped(why)),
            None => Ok(()),
        }
    }

    /// A candidate asks for this node's vote, or whether it would get it. `is_transfer` says that a leader has asked for the election.
    pub async fn vote(
        &self,
        mut request: VoteRequest<TypeConfig>,
        pre_vote: bool,
        is_transfer: bool,
    ) -> Result<VoteResponse<TypeConfig>, Stopped> {
        if is_transfer {
            // openraft waives only the lease of the leader that is named here. Waiving the current one is safe even for a delayed request,
            // because no read relies on a lease.
            let current = self.raft.with_raft_state(|state| *state.vote_ref()).await;
            request.leadership_transfer_from = Some(current.map_err(|why| self.stopped(why))?);
        }
        let answer = if pre_vote { self.raft.pre_vote(request).await } else { self.raft.vote(request).await };
        answer.map_err(|why| self.stopped(why))
    }

    /// Takes in what a leader sends, and answers in order.
    pub(crate) fn stream_append(
        &self,
        requests: impl Stream<Item = wire::AppendRequest> + Send + 'static,
    ) -> impl Stream<Item = Result<wire::AppendResult, Stopped>> {
        let candidacy = self.candidacy.clone();
        let requests = requests.inspect(move |request| candidacy.before_entries(&request.entries));
        self.raft.stream_append(requests).map(|result| result.map_err(|why| self.stopped(why)))
    }

    /// Takes in a snapshot of the leader with this vote, and gives the vote here.
    pub async fn install_snapshot(&self, vote: Vote, snapshot: Snapshot) -> Result<Vote, Stopped> {
        self.candidacy.before_membership(&snapshot.meta.last_membership);
        let installed = self.raft.install_full_snapshot(vote, snapshot).await;
        Ok(installed.map_err(|why| self.stopped(why))?.vote)
    }

    /// Answers a heartbeat, once the entries received so far are on disk. openraft would answer earlier, and a node whose disk hangs would
    /// count for a quorum that commits nothing.
    pub async fn append(&self, request: wire::AppendRequest) -> Result<wire::AppendResult, Stopped> {
        self.candidacy.before_entries(&request.entries);
        let answer = self.raft.append_entries(request).await.map_err(|why| self.stopped(why))?;
        let last = self.data.borrow_watched().last_log;
        if let Some(last) = last.filter(|_| answer.is_ok()) {
            self.reader.wait_stored(last.index).await.map_err(|why| self.stopped(why))?;
        }
        Ok(answer)
    }
}

/// Shards are shared by everything that serves them.
pub(crate) type SharedShard = Arc<Shard>;
