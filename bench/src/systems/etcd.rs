//! etcd: a transaction that puts a key if its modification revision is the one that the client saw last.

use std::{
    path::Path,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use testbed::Ports;
use tokio::time::{Instant, sleep};
use tonic::transport::{Channel, Endpoint};

use super::{
    Append, Setup, Sites, Slot,
    listeners::{Listeners, Positions},
};
use crate::{
    limits::{CONNECTIONS, POLL_INTERVAL, SET_UP_AT_ONCE, START_DEADLINE},
    process::Process,
};

#[allow(missing_docs, unreachable_pub, clippy::all)]
mod pb {
    tonic::include_proto!("etcdserverpb");
}

use pb::{
    Compare, MoveLeaderRequest, PutRequest, RangeRequest, RequestOp, StatusRequest, TxnRequest,
    WatchCreateRequest, WatchRequest, WatchResponse, compare, kv_client::KvClient,
    maintenance_client::MaintenanceClient, request_op::Request, response_op::Response,
    watch_client::WatchClient,
};

/// etcd's default.
const HEARTBEAT: Duration = Duration::from_millis(100);

/// A running cluster of three.
pub(crate) struct Etcd {
    nodes: Vec<Process>,
    /// Clients connect to the leader, so that no follower has to forward.
    leader: Endpoint,
    next_key: AtomicU64,
}

impl Etcd {
    pub(super) async fn start(setup: &Setup) -> anyhow::Result<Self> {
        let binary = setup.etcd.as_deref().context("no etcd binary is set up")?;
        let mut ports = Ports::new();
        let mut urls = Vec::new();
        for _ in 0..3 {
            urls.push((format!("http://{}", ports.take()?), format!("http://{}", ports.take()?)));
        }
        let members: Vec<_> = urls.iter().enumerate().map(|(n, (_, peer))| format!("n{n}={peer}")).collect();
        let members = members.join(",");
        std::fs::create_dir_all(&setup.data)?;
        let mut nodes = Vec::new();
        for (n, (client, peer)) in urls.iter().enumerate() {
            nodes.push(start_node(binary, &setup.data, n, [client, peer, peer], &members, HEARTBEAT)?);
        }
        let leader = Endpoint::from_shared(find_leader(&urls, &nodes).await?)?;
        Ok(Self { nodes, leader, next_key: AtomicU64::new(0) })
    }

    pub(super) fn processes(&self) -> Vec<u32> {
        self.nodes.iter().map(Process::id).collect()
    }

    pub(super) async fn slots(&self, count: usize, has_listeners: bool) -> anyhow::Result<Vec<Slot>> {
        let connect = |count| (0..count).map(|_| self.leader.connect_lazy()).collect::<Vec<_>>();
        let (writers, watchers) = (connect(CONNECTIONS), connect(Listeners::connections(count)));
        let slot = async |n: usize| {
            let key = Bytes::from(format!("bench/{:012}", self.next_key.fetch_add(1, Ordering::Relaxed)));
            let listeners = match has_listeners {
                true => Listeners::open(n, &watchers, async |_, channel| watch(channel, &key).await).await?,
                false => Listeners::default(),
            };
            let client = KvClient::new(writers[n % writers.len()].clone());
            anyhow::Ok(Slot::Etcd(EtcdSlot { client, key, revision: 0, listeners }))
        };
        stream::iter(0..count).map(slot).buffered(SET_UP_AT_ONCE).try_collect().await
    }
}

/// Starts a member at each site, with the timeouts of etcd's tuning guide, and lets the first one lead. Returns their addresses, too.
pub(super) async fn start_at(
    binary: &Path,
    data: &Path,
    sites: &Sites<'_>,
) -> anyhow::Result<(Vec<Process>, Vec<String>)> {
    let mut ports = Ports::new();
    let mut ends = Vec::new();
    for _ in sites.voters {
        ends.push([ports.take()?, ports.take()?, ports.take()?]);
    }
    let members = Vec::from_iter(
        ends.iter().enumerate().map(|(n, [.., advertised])| format!("n{n}=http://{advertised}")),
    );
    let (mut nodes, mut urls) = (Vec::new(), Vec::new());
    for (n, [_, peer, advertised]) in ends.iter().enumerate() {
        // A member has one address for all others, so only a header shows which link a connection takes.
        let others = sites.voters.iter().zip(&ends).filter(|(site, _)| **site != sites.voters[n]);
        let callers = others
            .map(|(site, [.., advertised])| (site.as_str(), format!("X-Peerurls: http://{advertised}\r\n")));
        sites.links.open_shared(
            *advertised,
            &Vec::from_iter(callers),
            &sites.voters[n],
            &peer.to_string(),
        )?;
        let [client, peer, advertised] = ends[n].map(|address| format!("http://{address}"));
        let heartbeat = sites.round_trip.max(HEARTBEAT);
        nodes.push(start_node(
            binary,
            data,
            n,
            [&client, &peer, &advertised],
            &members.join(","),
            heartbeat,
        )?);
        urls.push((client, peer));
    }
    let leader = find_leader(&urls, &nodes).await?;
    let first = MaintenanceClient::connect(urls[0].0.clone()).await?.status(StatusRequest {}).await?;
    let target_id = first.into_inner().header.context("an answer of etcd without a header")?.member_id;
    MaintenanceClient::connect(leader).await?.move_leader(MoveLeaderRequest { target_id }).await?;
    Ok((nodes, ends.iter().map(|[client, ..]| client.to_string()).collect()))
}

/// Puts a key whose modification revision is `revision`, and returns the new one.
pub(super) async fn append_after(
    channel: &Channel,
    key: &str,
    revision: u64,
    payload: &Bytes,
) -> anyhow::Result<u64> {
    let (client, key) = (KvClient::new(channel.clone()), Bytes::from(key.to_owned()));
    let mut slot =
        EtcdSlot { client, key, revision: revision.cast_signed(), listeners: Listeners::default() };
    ensure!(slot.append(payload).await? == Append::Done, "etcd refused a transaction without a rival");
    Ok(slot.revision.cast_unsigned())
}

/// Watches a key on a stream of its own, and returns when the watch is active.
pub(super) async fn watch(channel: &Channel, key: &Bytes) -> anyhow::Result<Positions> {
    let request = WatchRequest { create_request: Some(WatchCreateRequest { key: key.clone() }) };
    let requests = stream::iter([request]).chain(stream::pending());
    let mut responses = WatchClient::new(channel.clone()).watch(requests).await?.into_inner();
    let first = responses.message().await?.context("etcd ended a watch")?;
    ensure!(first.created && !first.canceled, "etcd refused a watch: {}", first.cancel_reason);
    let revisions = |response: WatchResponse| {
        let changed = response.events.into_iter().filter_map(|event| event.kv);
        stream::iter(changed.map(|kv| anyhow::Ok(kv.mod_revision.cast_unsigned())))
    };
    Ok(responses.err_into::<anyhow::Error>().map_ok(revisions).try_flatten().boxed())
}

fn start_node(
    binary: &Path,
    data: &Path,
    n: usize,
    [client, peer, advertised]: [&str; 3],
    members: &str,
    heartbeat: Duration,
) -> anyhow::Result<Process> {
    let dir = data.join(format!("etcd-{n}"));
    let args = [
        ("--name", format!("n{n}")),
        ("--data-dir", dir.to_string_lossy().into_owned()),
        ("--listen-client-urls", client.to_owned()),
        ("--advertise-client-urls", client.to_owned()),
        ("--listen-peer-urls", peer.to_owned()),
        ("--initial-advertise-peer-urls", advertised.to_owned()),
        ("--heartbeat-interval", heartbeat.as_millis().to_string()),
        ("--election-timeout", (10 * heartbeat.as_millis()).to_string()),
        ("--initial-cluster", members.to_owned()),
        ("--initial-cluster-state", "new".to_owned()),
        // The default of 2 GiB would stop a long run.
        ("--quota-backend-bytes", (8_u64 << 30).to_string()),
        ("--logger", "zap".to_owned()),
        ("--log-level", "error".to_owned()),
    ];
    let args: Vec<String> = args.into_iter().flat_map(|(name, value)| [name.to_owned(), value]).collect();
    Process::start(binary, &args, data.join(format!("etcd-{n}.log")))
}

async fn find_leader(urls: &[(String, String)], nodes: &[Process]) -> anyhow::Result<String> {
    let deadline = Instant::now() + START_DEADLINE;
    let mut ids = std::collections::HashMap::new();
    while Instant::now() < deadline {
        for (url, _) in urls {
            let Ok(mut client) = MaintenanceClient::connect(url.clone()).await else { continue };
            let Ok(status) = client.status(StatusRequest {}).await else { continue };
            let status = status.into_inner();
            ids.insert(status.header.map_or(0, |header| header.member_id), url.clone());
            if ids.len() == urls.len()
                && let Some(leader) = ids.get(&status.leader)
            {
                return Ok(leader.clone());
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    let log = nodes.first().map(Process::log_tail).unwrap_or_default();
    bail!("etcd has no leader after {START_DEADLINE:?}; the end of a node's log:\n{log}")
}

/// A client of one key.
pub(crate) struct EtcdSlot {
    client: KvClient<Channel>,
    key: Bytes,
    /// 0 while the key does not exist.
    revision: i64,
    listeners: Listeners,
}

impl EtcdSlot {
    /// One attempt to put the key over the revision that this client saw last.
    pub(super) async fn append(&mut self, payload: &Bytes) -> anyhow::Result<Append> {
        let put = PutRequest { key: self.key.clone(), value: payload.clone() };
        let get = RangeRequest { key: self.key.clone() };
        let transaction = TxnRequest {
            compare: vec![Compare {
                result: compare::CompareResult::Equal.into(),
                target: compare::CompareTarget::Mod.into(),
                key: self.key.clone(),
                target_union: Some(compare::TargetUnion::ModRevision(self.revision)),
            }],
            success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
            failure: vec![RequestOp { request: Some(Request::RequestRange(get)) }],
        };
        let answer = match self.client.txn(transaction).await {
            Ok(answer) => answer.into_inner(),
            Err(status) if status.code() == tonic::Code::ResourceExhausted => return Ok(Append::Refused),
            Err(status) => return Err(status.into()),
        };
        if answer.succeeded {
            self.revision = answer.header.context("an answer of etcd without a header")?.revision;
            self.listeners.receive(self.revision.cast_unsigned()).await?;
            return Ok(Append::Done);
        }
        if let Some(Response::ResponseRange(found)) = answer.responses.into_iter().find_map(|r| r.response) {
            self.revision = found.kvs.first().map_or(0, |kv| kv.mod_revision);
        }
        Ok(Append::Refused)
    }
}
