//! NATS JetStream: a stream with three replicas, a subject for each group, and publishing with the expected last sequence of the
//! subject.

use std::{
    collections::HashMap,
    error::Error,
    fs,
    path::Path,
    sync::atomic::{AtomicU64, Ordering},
};

use anyhow::{Context as _, bail, ensure};
use async_nats::{
    HeaderMap, header,
    jetstream::{
        self, Context, ErrorCode,
        consumer::push::OrderedConfig,
        context::{PublishError, PublishErrorKind},
        stream::{Config, LastRawMessageErrorKind, StorageType},
    },
};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, future::try_join_all};
use testbed::Ports;
use tokio::time::{Instant, sleep};

use super::{
    Append, Setup, Sites, Slot,
    listeners::{Listeners, Positions},
};
use crate::{
    limits::{ATTEMPTS_BEFORE_LOOKUP, CONNECTIONS, POLL_INTERVAL, SET_UP_AT_ONCE, START_DEADLINE},
    process::Process,
};

const STREAM: &str = "commits";

/// A running cluster of three.
pub(crate) struct JetStream {
    nodes: Vec<Process>,
    /// host:port of the stream's leader, so that no other server has to forward.
    leader: String,
    next_subject: AtomicU64,
}

impl JetStream {
    /// `synced`: with `sync_interval: always`. Otherwise as it comes, which syncs every two minutes.
    pub(super) async fn start(setup: &Setup, synced: bool) -> anyhow::Result<Self> {
        let binary = setup.nats_server.as_deref().context("no nats-server binary is set up")?;
        let mut ports = Ports::new();
        let mut addresses = Vec::new();
        for _ in 0..3 {
            addresses.push((ports.take()?.to_string(), ports.take()?.to_string()));
        }
        fs::create_dir_all(&setup.data)?;
        let routes = Vec::from_iter(addresses.iter().map(|(_, route)| route.clone()));
        let mut nodes = Vec::new();
        for (n, (client, cluster)) in addresses.iter().enumerate() {
            nodes.push(start_node(binary, &setup.data, n, [client, cluster, cluster], &routes, synced)?);
        }
        let clients: HashMap<_, _> =
            addresses.into_iter().enumerate().map(|(n, (client, _))| (format!("n{n}"), client)).collect();
        let leader = create_stream(&clients, &nodes).await?;
        Ok(Self { nodes, leader, next_subject: AtomicU64::new(0) })
    }

    pub(super) fn processes(&self) -> Vec<u32> {
        self.nodes.iter().map(Process::id).collect()
    }

    pub(super) async fn slots(&self, count: usize, has_listeners: bool) -> anyhow::Result<Vec<Slot>> {
        let connect = |count| try_join_all((0..count).map(|_| async_nats::connect(&self.leader)));
        let writers = connect(CONNECTIONS.min(count)).await?;
        let writers: Vec<_> = writers.into_iter().map(jetstream::new).collect();
        let readers = connect(if has_listeners { Listeners::connections(count) } else { 0 }).await?;
        let slot = async |n: usize| {
            let subject = format!("{STREAM}.{:012}", self.next_subject.fetch_add(1, Ordering::Relaxed));
            let listeners = match has_listeners {
                true => {
                    Listeners::open(n, &readers, async |_, client| consume(client, &subject).await).await?
                }
                false => Listeners::default(),
            };
            let context = writers[n % writers.len()].clone();
            anyhow::Ok(Slot::JetStream(JetStreamSlot {
                context,
                subject,
                sequence: 0,
                refused: 0,
                listeners,
            }))
        };
        futures::stream::iter(0..count).map(slot).buffered(SET_UP_AT_ONCE).try_collect().await
    }
}

/// Starts a server with synced writes at each site, and lets the first one lead the stream. Returns their addresses, too.
pub(super) async fn start_at(
    binary: &Path,
    data: &Path,
    sites: &Sites<'_>,
) -> anyhow::Result<(Vec<Process>, Vec<String>)> {
    let mut ports = Ports::new();
    let mut ends = Vec::new();
    for _ in sites.voters {
        ends.push([ports.take()?.to_string(), ports.take()?.to_string()]);
    }
    // Servers also dial the addresses that they hear of, which would bypass the links. Nothing listens at this one.
    let (advertised, mut nodes) = (ports.take()?.to_string(), Vec::new());
    for (n, (from, [client, cluster])) in sites.voters.iter().zip(&ends).enumerate() {
        let others = sites.voters.iter().zip(&ends).filter(|(to, _)| *to != from);
        let routes: Result<Vec<_>, _> =
            others.map(|(to, [_, route])| sites.links.open(from, to, route)).collect();
        nodes.push(start_node(binary, data, n, [client, cluster, &advertised], &routes?, true)?);
    }
    let addresses = Vec::from_iter(ends.into_iter().map(|[client, _]| client));
    let clients =
        HashMap::from_iter(addresses.iter().enumerate().map(|(n, client)| (format!("n{n}"), client.clone())));
    let deadline = Instant::now() + START_DEADLINE;
    while create_stream(&clients, &nodes).await? != addresses[0] {
        ensure!(
            Instant::now() < deadline,
            "the first server does not lead the stream after {START_DEADLINE:?}"
        );
        let preference = Bytes::from_static(br#"{"placement":{"preferred":"n0"}}"#);
        let first = async_nats::connect(&addresses[0]).await?;
        // Fails during an election, and the loop then asks again.
        let _ = first.request(format!("$JS.API.STREAM.LEADER.STEPDOWN.{STREAM}"), preference).await;
        sleep(POLL_INTERVAL + 4 * sites.round_trip).await;
    }
    Ok((nodes, addresses))
}

/// Publishes on a subject whose last sequence is `sequence`, and returns the new one.
pub(super) async fn append_after(
    context: &Context,
    name: &str,
    sequence: u64,
    payload: &Bytes,
) -> anyhow::Result<u64> {
    let (context, subject) = (context.clone(), format!("{STREAM}.{name}"));
    let mut slot = JetStreamSlot { context, subject, sequence, refused: 0, listeners: Listeners::default() };
    while slot.append(payload).await? == Append::Refused {
        ensure!(slot.refused <= ATTEMPTS_BEFORE_LOOKUP, "JetStream refuses a message without a rival");
    }
    Ok(slot.sequence)
}

/// Follows a subject with an ordered push consumer. That is JetStream's cheapest: it is in memory, unreplicated and unacknowledged.
async fn consume(client: &async_nats::Client, subject: &str) -> anyhow::Result<Positions> {
    let (deliver_subject, filter_subject) = (client.new_inbox(), subject.to_owned());
    let config = OrderedConfig { deliver_subject, filter_subject, ..OrderedConfig::default() };
    let consumer = jetstream::new(client.clone()).create_consumer_on_stream(config, STREAM).await?;
    let messages = consumer.messages().await?;
    client.flush().await?;
    let sequence = |message: jetstream::Message| {
        message.info().map(|info| info.stream_sequence).map_err(anyhow::Error::from_boxed)
    };
    Ok(messages.map(move |message| sequence(message?)).boxed())
}

fn start_node(
    binary: &Path,
    data: &Path,
    n: usize,
    [client, cluster, advertised]: [&str; 3],
    routes: &[String],
    synced: bool,
) -> anyhow::Result<Process> {
    let routes: Vec<_> = routes.iter().map(|address| format!("nats://{address}")).collect();
    let sync = if synced { "sync_interval: always" } else { "" };
    let store = data.join(format!("nats-{n}"));
    let config = format!(
        "server_name: n{n}\nlisten: \"{client}\"\njetstream {{ store_dir: {:?}, max_file_store: 32GB, {sync} }}\n\
         cluster {{ name: bench, listen: \"{cluster}\", advertise: \"{advertised}\", routes: [{}] }}\n",
        store.display().to_string(),
        routes.join(", ")
    );
    let path = data.join(format!("nats-{n}.conf"));
    fs::write(&path, config).with_context(|| format!("writing {}", path.display()))?;
    let args = ["-c".to_owned(), path.to_string_lossy().into_owned()];
    Process::start(binary, &args, data.join(format!("nats-{n}.log")))
}

/// Creates the stream as soon as the servers let it be created, and returns the address of the server that leads it.
async fn create_stream(clients: &HashMap<String, String>, nodes: &[Process]) -> anyhow::Result<String> {
    let deadline = Instant::now() + START_DEADLINE;
    let config = Config {
        name: STREAM.into(),
        subjects: vec![format!("{STREAM}.>")],
        num_replicas: nodes.len(),
        storage: StorageType::File,
        // Since NATS 2.15 the default is 1000, fewer than the listeners of 256 clients.
        max_consumers: i32::MAX,
        ..Config::default()
    };
    let mut last = "no server answers".to_owned();
    while Instant::now() < deadline {
        match leader_of(clients, &config).await {
            Ok(Some(leader)) => return Ok(leader),
            Ok(None) => "the stream has no leader".clone_into(&mut last),
            Err(error) => last = format!("{error:#}"),
        }
        sleep(POLL_INTERVAL).await;
    }
    let log = nodes.first().map(Process::log_tail).unwrap_or_default();
    bail!("JetStream has no stream after {START_DEADLINE:?}: {last}; the end of a node's log:\n{log}")
}

async fn leader_of(clients: &HashMap<String, String>, config: &Config) -> anyhow::Result<Option<String>> {
    let any = clients.values().next().context("no servers")?;
    let context = jetstream::new(async_nats::connect(any).await?);
    let mut stream = context.get_or_create_stream(config.clone()).await?;
    let leader = stream.info().await?.cluster.as_ref().and_then(|cluster| cluster.leader.clone());
    Ok(leader.and_then(|name| clients.get(&name).cloned()))
}

/// The server has two codes for it, of which the client library knows one.
fn is_wrong_last_sequence(error: &PublishError) -> bool {
    let answer = error.source().and_then(|source| source.downcast_ref::<jetstream::Error>());
    error.kind() == PublishErrorKind::WrongLastSequence
        || answer.is_some_and(|answer| answer.error_code() == ErrorCode::STREAM_WRONG_LAST_SEQUENCE_CONSTANT)
}

/// A client of one subject.
pub(crate) struct JetStreamSlot {
    context: Context,
    subject: String,
    /// Of the last message on the subject; 0 while there is none.
    sequence: u64,
    /// Refusals in a row.
    refused: u32,
    listeners: Listeners,
}

impl JetStreamSlot {
    /// One attempt to publish after the message that this client published last.
    pub(super) async fn append(&mut self, payload: &Bytes) -> anyhow::Result<Append> {
        let mut headers = HeaderMap::new();
        headers.insert(header::NATS_EXPECTED_LAST_SUBJECT_SEQUENCE, self.sequence.to_string());
        let sent = self.context.publish_with_headers(self.subject.clone(), headers, payload.clone()).await?;
        match sent.await {
            Ok(ack) => {
                self.sequence = ack.sequence;
                self.refused = 0;
                self.listeners.receive(ack.sequence).await?;
                Ok(Append::Done)
            }
            // Seen although nobody else publishes on the subject: the server has not yet caught up with its own answer.
            Err(error) if is_wrong_last_sequence(&error) => {
                self.refused += 1;
                if self.refused.is_multiple_of(ATTEMPTS_BEFORE_LOOKUP) {
                    self.sequence = Self::look_up(&self.context, &self.subject).await?;
                }
                Ok(Append::Refused)
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn look_up(context: &Context, subject: &str) -> anyhow::Result<u64> {
        let stream = context.get_stream(STREAM).await?;
        match stream.get_last_raw_message_by_subject(subject).await {
            Ok(message) => Ok(message.sequence),
            Err(error) if error.kind() == LastRawMessageErrorKind::NoMessageFound => Ok(0),
            Err(error) => Err(error.into()),
        }
    }
}
