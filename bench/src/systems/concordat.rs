//! Three ordering nodes on loopback, with or without a gateway.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Poll, ready},
};

use anyhow::{Context, bail};
use bytes::Bytes;
use concordat_proto::{
    log::v1::{Commit, Content, Create, GroupKind, content::Content as Kind},
    ordering::v1::{
        Command, GroupSubmission, Submission, SubmissionOutcome, SubmitRequest, SubmitResponse,
        command::Command as Wrapped, ordering_client::OrderingClient, outcome::Outcome,
    },
};
use futures::stream::poll_fn;
use prost::Message;
use testbed::{Cluster, ClusterOptions, cluster::Gateway, mls_bytes::group_info};
use tokio::sync::mpsc;
use tonic::Streaming;

use super::{
    Append, Setup, Slot,
    gateway::{GatewaySlot, Submissions},
    waiting::Waiting,
};
use crate::{
    client::Client,
    limits::{BATCH, CONNECTIONS, RETENTION_ARGS, STREAM_QUEUE},
    mls::Path,
};

/// The load comes from few clients. Their rate limits are counted as ever, and are more than any machine can do.
const QUOTAS: [(&str, &str); 7] = [
    ("--quota-client-entries", "1000000000"),
    ("--quota-client-bytes", "1000000000000"),
    ("--quota-client-streams", "1000000"),
    ("--quota-client-reads", "1000000000"),
    ("--quota-client-claims", "1000000"),
    ("--quota-group-entries", "1000000000"),
    ("--quota-group-bytes", "1000000000000"),
];

/// A running cluster.
pub(crate) struct Concordat {
    pub(crate) cluster: Cluster,
    next_group: AtomicU64,
}

impl Concordat {
    /// Starts three nodes, and a gateway if the work goes through one.
    pub(crate) async fn start(setup: &Setup, path: Path, gateway: bool) -> anyhow::Result<Self> {
        Self::start_as(Self::options(setup, path, gateway)).await
    }

    /// The real path, with retention for all groups.
    pub(crate) async fn start_with_retention(setup: &Setup) -> anyhow::Result<Self> {
        let mut options = Self::options(setup, Path::Real, true);
        options.node_args.extend(RETENTION_ARGS.map(String::from));
        Self::start_as(options).await
    }

    fn options(setup: &Setup, path: Path, gateway: bool) -> ClusterOptions {
        ClusterOptions {
            data_shards: setup.data_shards,
            gateways: u64::from(gateway),
            dir: Some(setup.data.clone()),
            ..path.cluster()
        }
    }

    pub(crate) async fn start_as(mut options: ClusterOptions) -> anyhow::Result<Self> {
        options.gateway_args.extend(QUOTAS.into_iter().flat_map(|(flag, limit)| [flag.into(), limit.into()]));
        let cluster = Cluster::start(options).await.context("starting a cluster")?;
        Ok(Self { cluster, next_group: AtomicU64::new(0) })
    }

    /// A group id that was not given before.
    pub(crate) fn group_id(&self) -> String {
        format!("bench-group-{:012}", self.next_group.fetch_add(1, Ordering::Relaxed))
    }

    /// The first gateway.
    pub(crate) fn gateway(&self) -> anyhow::Result<Arc<Gateway>> {
        self.cluster.gateways().into_iter().next().context("the cluster has no gateway")
    }

    /// A connection to it.
    pub(crate) fn client(&self) -> anyhow::Result<Client> {
        Ok(Client::new("here", self.gateway()?.address(), self.cluster.client_dialer()?))
    }

    /// A connection to it with a stream of submissions, on the bare path.
    pub(crate) async fn submissions(&self) -> anyhow::Result<Submissions> {
        let dialer = self.cluster.client_dialer()?;
        Submissions::open(dialer.channel(self.gateway()?.address()), dialer.metadata(b"bench")).await
    }

    /// Processes of nodes, and then of gateways.
    pub(crate) fn processes(&self) -> Vec<u32> {
        let nodes = self.cluster.nodes().into_iter().filter_map(|node| node.service().id());
        let gateways = self.cluster.gateways().into_iter().filter_map(|gateway| gateway.service().id());
        nodes.chain(gateways).collect()
    }

    /// A stream to the leader of every data shard.
    pub(crate) async fn streams(&self) -> anyhow::Result<Vec<(u32, Stream)>> {
        let status = self.cluster.node(1).admin().status().await?;
        let mut streams = Vec::new();
        for shard in status.shards.iter().map(|shard| shard.shard).filter(|shard| *shard > 0) {
            let leader = self.cluster.leader(shard).await?;
            streams.push((shard, Stream::open(leader.address()).await?));
        }
        Ok(streams)
    }

    pub(super) async fn slots(&self, count: usize) -> anyhow::Result<Vec<Slot>> {
        if !self.cluster.gateways().is_empty() {
            let mut connections = Vec::new();
            for _ in 0..CONNECTIONS.min(count) {
                connections.push(self.submissions().await?);
            }
            let of = |n: usize| connections[n % connections.len()].clone();
            let slots = (0..count).map(|n| GatewaySlot::create(of(n), self.group_id()));
            return Ok(futures::future::try_join_all(slots).await?.into_iter().map(Slot::Gateway).collect());
        }
        Ok(self.ordering_slots(count).await?.into_iter().map(Slot::Ordering).collect())
    }

    /// Clients straight to the leaders, spread over the shards.
    pub(crate) async fn ordering_slots(&self, count: usize) -> anyhow::Result<Vec<OrderingSlot>> {
        let streams = self.streams().await?;
        let slots = (0..count).map(|n| {
            let (shard, stream) = streams[n % streams.len()].clone();
            OrderingSlot::create(stream, shard, self.group_id())
        });
        futures::future::try_join_all(slots).await
    }
}

/// A submit stream to one node. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Stream {
    submissions: mpsc::Sender<Submission>,
    waiting: Arc<Waiting<Outcome>>,
}

impl Stream {
    /// Opens a stream to `address` (host:port).
    pub(crate) async fn open(address: &str) -> anyhow::Result<Self> {
        let client = OrderingClient::connect(format!("http://{address}")).await;
        let mut client = client.with_context(|| format!("connecting to {address}"))?;
        let (submissions, mut queue) = mpsc::channel(STREAM_QUEUE);
        // What waits goes in one request.
        let requests = poll_fn(move |context| {
            let mut request = SubmitRequest::default();
            let taken = ready!(queue.poll_recv_many(context, &mut request.submissions, BATCH));
            Poll::Ready((taken > 0).then_some(request))
        });
        let answers = client.submit(requests).await.with_context(|| format!("submitting to {address}"))?;
        let waiting = Arc::new(Waiting::new());
        tokio::spawn(tell(answers.into_inner(), waiting.clone()));
        Ok(Self { submissions, waiting })
    }

    /// Submits a command and waits for what becomes of it.
    pub(crate) async fn submit(&self, shard: u32, command: Bytes) -> anyhow::Result<Outcome> {
        let (id, answered) = self.waiting.begin()?;
        self.submissions
            .send(Submission { id, shard, command, ..Default::default() })
            .await
            .ok()
            .context("the stream has ended")?;
        answered.await.context("the stream ended before the answer")
    }
}

async fn tell(mut answers: Streaming<SubmitResponse>, waiting: Arc<Waiting<Outcome>>) {
    while let Ok(Some(response)) = answers.message().await {
        for SubmissionOutcome { id, outcome } in response.outcomes {
            waiting.answer(id, outcome.and_then(|outcome| outcome.outcome));
        }
    }
    waiting.end();
}

/// A client of one group.
pub(crate) struct OrderingSlot {
    stream: Stream,
    shard: u32,
    group: Bytes,
    epoch: u64,
}

impl OrderingSlot {
    pub(crate) async fn create(stream: Stream, shard: u32, group: String) -> anyhow::Result<Self> {
        let info = group_info(group.as_bytes(), 0);
        let mut slot = Self { stream, shard, group: group.into(), epoch: 0 };
        let create = Create { kind: GroupKind::Mls.into(), policy: None, group_info: info };
        while slot.submit(Kind::Create(create.clone())).await? == Append::Refused {
            tokio::time::sleep(crate::limits::RETRY_PAUSE).await;
        }
        Ok(slot)
    }

    /// One attempt to commit.
    pub(crate) async fn append(&mut self, payload: &Bytes) -> anyhow::Result<Append> {
        let commit = Commit { message: payload.clone(), ..Commit::default() };
        self.submit(Kind::Commit(commit)).await
    }

    /// Sends an application message, which anybody may at any time.
    pub(crate) async fn send(&mut self, payload: Bytes) -> anyhow::Result<Append> {
        self.submit(Kind::Application(concordat_proto::log::v1::Application { message: payload })).await
    }

    /// A client of a group that was created, and that nobody has committed to.
    pub(crate) fn existing(stream: Stream, shard: u32, group: String) -> Self {
        Self { stream, shard, group: group.into(), epoch: 0 }
    }

    /// Another client of the same group, at the same epoch.
    pub(crate) fn again(&self) -> Self {
        Self { stream: self.stream.clone(), shard: self.shard, group: self.group.clone(), epoch: self.epoch }
    }

    async fn submit(&mut self, content: Kind) -> anyhow::Result<Append> {
        let submission = GroupSubmission {
            group_id: self.group.clone(),
            author: Bytes::from_static(b"bench"),
            epoch: self.epoch,
            content: Some(Content { content: Some(content) }),
            ..GroupSubmission::default()
        };
        let command = Command { command: Some(Wrapped::Group(submission)) }.encode_to_vec();
        match self.stream.submit(self.shard, command.into()).await? {
            Outcome::Accepted(accepted) => {
                self.epoch = accepted.epoch;
                Ok(Append::Done)
            }
            Outcome::Overloaded(_) => Ok(Append::Refused),
            other => bail!("a correct submission was answered with {other:?}"),
        }
    }
}
