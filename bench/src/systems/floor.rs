//! The floor: three processes that do what every replicated log over gRPC has to do, and nothing else. The first passes an append on
//! to the two others, each writes and syncs it, and the client is answered when two have. No order is agreed on, nothing is checked,
//! and nothing would find the appends again.

use std::{
    collections::VecDeque,
    env,
    fs::{File, OpenOptions},
    io,
    net::SocketAddr,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use anyhow::{Context, bail};
use bytes::Bytes;
use futures::{Stream as Flow, StreamExt, future::ready, stream::BoxStream};
use testbed::Ports;
use tokio::{
    net::TcpStream,
    sync::{Notify, broadcast, mpsc, oneshot},
    time::{Instant, sleep},
};
use tokio_stream::wrappers::{BroadcastStream, ReceiverStream};
use tonic::{
    Request, Response, Status, Streaming,
    transport::{Channel, Endpoint, Server},
};

use self::pb::{Appends, Heard, Listening, Safe, floor_client::FloorClient, floor_server};
use super::{Append, Setup, Slot};
use crate::{
    limits::{
        BATCH, FLOOR_HEARD, FLOOR_MESSAGE_MAX, FLOOR_SPACE, FLOOR_WINDOW, FLOOR_WRITE_MAX, POLL_INTERVAL,
        START_DEADLINE, STREAM_QUEUE,
    },
    process::Process,
};

#[allow(missing_docs, unreachable_pub, clippy::all)]
mod pb {
    tonic::include_proto!("concordat.bench.floor.v1");
}

/// Three running processes.
pub(crate) struct Floor {
    nodes: Vec<Process>,
    /// Of the node that passes on.
    first: SocketAddr,
    /// As many as Concordat has, which has one to each shard's leader.
    streams: u32,
}

impl Floor {
    pub(super) async fn start(setup: &Setup) -> anyhow::Result<Self> {
        std::fs::create_dir_all(&setup.data)?;
        let mut ports = Ports::new();
        let (first, others) = (ports.take()?, [ports.take()?, ports.take()?]);
        let mut nodes = Vec::new();
        for (n, address) in others.into_iter().chain([first]).enumerate() {
            let pass_on: &[SocketAddr] = if address == first { &others } else { &[] };
            let node = start_node(&setup.data, n, address, pass_on)?;
            wait_for(address, &node).await?;
            nodes.push(node);
        }
        Ok(Self { nodes, first, streams: setup.data_shards })
    }

    pub(super) fn processes(&self) -> Vec<u32> {
        self.nodes.iter().map(Process::id).collect()
    }

    pub(super) async fn slots(&self, count: usize) -> anyhow::Result<Vec<Slot>> {
        let mut streams = Vec::new();
        for _ in 0..self.streams {
            streams.push(Stream::open(self.first).await?);
        }
        Ok((0..count).map(|n| Slot::Floor(streams[n % streams.len()].clone())).collect())
    }
}

/// One process that passes appends on to nobody but those who listen.
pub(crate) struct Speaker {
    node: Process,
    address: SocketAddr,
}

impl Speaker {
    /// Starts it.
    pub(crate) async fn start(data: &Path) -> anyhow::Result<Self> {
        let address = Ports::new().take()?;
        let node = start_node(data, 0, address, &[])?;
        wait_for(address, &node).await?;
        Ok(Self { node, address })
    }

    pub(crate) fn process(&self) -> u32 {
        self.node.id()
    }

    pub(crate) async fn publisher(&self) -> anyhow::Result<Stream> {
        Stream::open(self.address).await
    }

    pub(crate) async fn connect(&self) -> anyhow::Result<Channel> {
        Ok(endpoint(self.address)?.connect().await?)
    }
}

/// One message for each append from now on.
pub(crate) async fn listen(channel: &Channel) -> anyhow::Result<impl Flow<Item = ()> + Unpin + Send + use<>> {
    let heard = client(channel.clone()).listen(Listening {}).await?.into_inner();
    Ok(heard.take_while(|heard| ready(heard.is_ok())).map(drop))
}

fn start_node(data: &Path, n: usize, listen: SocketAddr, pass_on: &[SocketAddr]) -> anyhow::Result<Process> {
    let this: PathBuf = env::current_exe().context("finding this binary")?;
    let file = data.join(format!("floor-{n}"));
    let mut args =
        vec!["floor-node".to_owned(), format!("--listen={listen}"), format!("--file={}", file.display())];
    args.extend(pass_on.iter().map(|other| format!("--pass-on={other}")));
    Process::start(&this, &args, data.join(format!("floor-{n}.log")))
}

/// Until somebody listens.
async fn wait_for(address: SocketAddr, node: &Process) -> anyhow::Result<()> {
    let deadline = Instant::now() + START_DEADLINE;
    while Instant::now() < deadline {
        if TcpStream::connect(address).await.is_ok() {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
    let log = node.log_tail();
    bail!("nobody listens on {address} after {START_DEADLINE:?}; the end of the process's log:\n{log}")
}

/// A stream to the first node. Clones share it, and each is a client of its own.
#[derive(Debug, Clone)]
pub(crate) struct Stream(mpsc::Sender<Item>);

#[derive(Debug)]
struct Item {
    payload: Bytes,
    safe: oneshot::Sender<()>,
}

impl Stream {
    async fn open(address: SocketAddr) -> anyhow::Result<Self> {
        let channel = endpoint(address)?.connect().await;
        let channel = channel.with_context(|| format!("connecting to {address}"))?;
        let (items, queue) = mpsc::channel(STREAM_QUEUE);
        tokio::spawn(run(channel, queue));
        Ok(Self(items))
    }

    /// Appends `payload`.
    pub(crate) async fn append(&self, payload: &Bytes) -> anyhow::Result<Append> {
        let (safe, answered) = oneshot::channel();
        self.0.send(Item { payload: payload.clone(), safe }).await.ok().context("the stream has ended")?;
        answered.await.context("the stream ended before the answer")?;
        Ok(Append::Done)
    }
}

/// Sends whatever is waiting as one message, and tells in order who is safe.
async fn run(channel: Channel, mut queue: mpsc::Receiver<Item>) {
    let (requests, outgoing) = mpsc::channel(STREAM_QUEUE);
    let Ok(answers) = client(channel).append(ReceiverStream::new(outgoing)).await else { return };
    let mut answers = answers.into_inner();
    let (mut waiting, mut told, mut batch) = (VecDeque::new(), 0, Vec::new());
    loop {
        tokio::select! {
            taken = queue.recv_many(&mut batch, BATCH) => {
                if taken == 0 {
                    return;
                }
                let appends = batch.drain(..).map(|Item { payload, safe }| {
                    waiting.push_back(safe);
                    payload
                });
                if requests.send(pb::Appends { appends: appends.collect() }).await.is_err() {
                    return;
                }
            }
            answer = answers.message() => {
                // Dropping what waits tells everybody that the stream has ended.
                let Ok(Some(pb::Safe { count })) = answer else { return };
                while told < count && let Some(safe) = waiting.pop_front() {
                    told += 1;
                    // Whoever gave up need not be told.
                    let _ = safe.send(());
                }
            }
        }
    }
}

/// `bench floor-node`, which `bench peers` starts for itself.
#[derive(Debug, clap::Args)]
pub(crate) struct NodeOptions {
    /// Where to listen.
    #[arg(long)]
    pub(super) listen: SocketAddr,
    /// What is written, over and over.
    #[arg(long)]
    pub(super) file: PathBuf,
    /// Nodes that are to store each append too. Without any, this node's own sync is enough for an answer.
    #[arg(long)]
    pub(super) pass_on: Vec<SocketAddr>,
}

/// Serves until it is killed.
pub(crate) async fn run_node(options: NodeOptions) -> anyhow::Result<()> {
    let others = options.pass_on.iter().map(|other| Ok(endpoint(*other)?.connect_lazy()));
    let others = others.collect::<anyhow::Result<_>>()?;
    let (writer, jobs) = Writer::prepare(&options.file)?;
    let writing = tokio::task::spawn_blocking(move || writer.run());
    let service =
        floor_server::FloorServer::new(Replica { jobs, others, heard: broadcast::Sender::new(FLOOR_HEARD) });
    let service = service.max_decoding_message_size(FLOOR_MESSAGE_MAX);
    let server = Server::builder()
        .tcp_nodelay(true)
        .initial_stream_window_size(FLOOR_WINDOW)
        .initial_connection_window_size(FLOOR_WINDOW)
        .add_service(service)
        .serve(options.listen);
    tokio::select! {
        served = server => served.with_context(|| format!("serving on {}", options.listen)),
        written = writing => written?.with_context(|| format!("writing {}", options.file.display())),
    }
}

/// How to reach a node.
pub(super) fn endpoint(address: SocketAddr) -> anyhow::Result<Endpoint> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
    Ok(endpoint
        .tcp_nodelay(true)
        .initial_stream_window_size(FLOOR_WINDOW)
        .initial_connection_window_size(FLOOR_WINDOW))
}

/// A client of a node.
pub(super) fn client(channel: Channel) -> FloorClient<Channel> {
    FloorClient::new(channel).max_decoding_message_size(FLOOR_MESSAGE_MAX)
}

struct Replica {
    jobs: mpsc::Sender<Job>,
    others: Vec<Channel>,
    heard: broadcast::Sender<Bytes>,
}

#[tonic::async_trait]
impl floor_server::Floor for Replica {
    type AppendStream = ReceiverStream<Result<Safe, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<Appends>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let (answers, outgoing) = mpsc::channel(STREAM_QUEUE);
        let progress = Arc::new(Progress::new(1 + self.others.len()));
        let mut passed_on = Vec::new();
        for (n, other) in self.others.iter().enumerate() {
            let (appends, sent) = mpsc::channel(STREAM_QUEUE);
            let synced = client(other.clone()).append(ReceiverStream::new(sent)).await?.into_inner();
            tokio::spawn(follow(synced, n + 1, progress.clone()));
            passed_on.push(appends);
        }
        let to = (passed_on, self.heard.clone());
        tokio::spawn(serve(request.into_inner(), to, self.jobs.clone(), progress, answers));
        Ok(Response::new(ReceiverStream::new(outgoing)))
    }

    type ListenStream = BoxStream<'static, Result<Heard, Status>>;

    async fn listen(&self, _: Request<Listening>) -> Result<Response<Self::ListenStream>, Status> {
        let heard = BroadcastStream::new(self.heard.subscribe()).map(|append| match append {
            Ok(append) => Ok(Heard { append }),
            Err(behind) => Err(Status::data_loss(behind.to_string())),
        });
        Ok(Response::new(heard.boxed()))
    }
}

/// Notes what another node has synced, until its stream ends.
async fn follow(mut synced: Streaming<Safe>, node: usize, progress: Arc<Progress>) {
    while let Ok(Some(Safe { count })) = synced.message().await {
        progress.reach(node, count);
    }
}

/// One stream of appends, until an end of it is gone.
async fn serve(
    mut appends: Streaming<Appends>,
    (passed_on, heard): (Vec<mpsc::Sender<Appends>>, broadcast::Sender<Bytes>),
    jobs: mpsc::Sender<Job>,
    progress: Arc<Progress>,
    answers: mpsc::Sender<Result<Safe, Status>>,
) {
    let (mut taken, mut told) = (0, 0);
    loop {
        tokio::select! {
            message = appends.message() => {
                let Ok(Some(message)) = message else { return };
                taken += message.appends.len() as u64;
                for other in &passed_on {
                    if other.send(message.clone()).await.is_err() {
                        return;
                    }
                }
                for append in &message.appends {
                    // Nobody may listen.
                    let _ = heard.send(append.clone());
                }
                let job = Job { appends: message.appends, count: taken, progress: progress.clone() };
                if jobs.send(job).await.is_err() {
                    return;
                }
            }
            count = progress.safe_beyond(told) => {
                told = count;
                if answers.send(Ok(Safe { count })).await.is_err() {
                    return;
                }
            }
        }
    }
}

/// Appends of one stream that each node has synced, counted from the stream's beginning.
#[derive(Debug)]
pub(super) struct Progress {
    synced: Vec<AtomicU64>,
    changed: Notify,
}

impl Progress {
    /// None has synced anything.
    pub(super) fn new(nodes: usize) -> Self {
        Self { synced: (0..nodes).map(|_| AtomicU64::new(0)).collect(), changed: Notify::new() }
    }

    /// `node` has synced `count` appends.
    pub(super) fn reach(&self, node: usize, count: u64) {
        self.synced[node].store(count, Ordering::Release);
        self.changed.notify_one();
    }

    /// What a majority has synced, as soon as that is more than `told`. For one waiter; may be dropped and asked again.
    pub(super) async fn safe_beyond(&self, told: u64) -> u64 {
        loop {
            let safe = self.safe();
            if safe > told {
                return safe;
            }
            self.changed.notified().await;
        }
    }

    fn safe(&self) -> u64 {
        let mut synced: Vec<_> = self.synced.iter().map(|count| count.load(Ordering::Acquire)).collect();
        synced.sort_unstable_by(|a, b| b.cmp(a));
        synced[synced.len() / 2]
    }
}

// The last message that is taken into a write may go beyond its bound.
const _: () = assert!(FLOOR_WRITE_MAX + FLOOR_MESSAGE_MAX <= FLOOR_SPACE);

/// Appends to store.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) appends: Vec<Bytes>,
    /// What this node has of the stream when they are stored.
    pub(super) count: u64,
    pub(super) progress: Arc<Progress>,
}

/// Writes over space that was prepared, as the log of Concordat does.
pub(super) struct Writer {
    file: File,
    jobs: mpsc::Receiver<Job>,
}

impl Writer {
    /// Prepares the space, and returns where jobs go.
    pub(super) fn prepare(path: &Path) -> anyhow::Result<(Self, mpsc::Sender<Job>)> {
        let file = OpenOptions::new().create(true).truncate(true).write(true).open(path);
        let file = file.with_context(|| format!("creating {}", path.display()))?;
        let zeros = vec![0; FLOOR_WRITE_MAX];
        for at in (0..FLOOR_SPACE).step_by(FLOOR_WRITE_MAX) {
            file.write_all_at(&zeros, at as u64).with_context(|| format!("writing {}", path.display()))?;
        }
        file.sync_all().with_context(|| format!("syncing {}", path.display()))?;
        let (sender, jobs) = mpsc::channel(STREAM_QUEUE);
        Ok((Self { file, jobs }, sender))
    }

    /// Stores what comes, until nobody can send any more.
    pub(super) fn run(mut self) -> io::Result<()> {
        let (mut at, mut block, mut stored) = (0, Vec::new(), Vec::new());
        while let Some(first) = self.jobs.blocking_recv() {
            let mut next = Some(first);
            while let Some(Job { appends, count, progress }) = next {
                appends.iter().for_each(|append| block.extend_from_slice(append));
                stored.push((progress, count));
                next = if block.len() < FLOOR_WRITE_MAX { self.jobs.try_recv().ok() } else { None };
            }
            if at + block.len() > FLOOR_SPACE {
                at = 0;
            }
            self.file.write_all_at(&block, at as u64)?;
            self.file.sync_data()?;
            at += block.len();
            block.clear();
            stored.drain(..).for_each(|(progress, count): (Arc<Progress>, u64)| progress.reach(0, count));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_is_appended_through_the_first_node_is_in_the_files_of_a_majority() {
        let dir = tempfile::tempdir().unwrap();
        let mut ports = Ports::new();
        let (first, others) = (ports.take().unwrap(), [ports.take().unwrap(), ports.take().unwrap()]);
        let mut files = Vec::new();
        for listen in others.into_iter().chain([first]) {
            let file = dir.path().join(listen.port().to_string());
            files.push(file.clone());
            let pass_on = if listen == first { others.to_vec() } else { Vec::new() };
            tokio::spawn(run_node(NodeOptions { listen, file, pass_on }));
            while TcpStream::connect(listen).await.is_err() {
                tokio::task::yield_now().await;
            }
        }
        let stream = Stream::open(first).await.unwrap();
        for n in 0..10_u8 {
            stream.append(&Bytes::from(vec![b'a' + n; 100])).await.unwrap();
        }
        let expected: Vec<u8> = (0..10).flat_map(|n| [b'a' + n; 100]).collect();
        let stored = files.iter().filter(|file| std::fs::read(file).unwrap().starts_with(&expected)).count();
        assert!(stored >= 2, "{stored} of 3 have it");
    }

    #[tokio::test]
    async fn an_append_is_safe_when_two_of_three_have_synced_it() {
        let progress = Progress::new(3);
        progress.reach(2, 7);
        assert_eq!(progress.safe(), 0);
        progress.reach(0, 5);
        assert_eq!(progress.safe_beyond(0).await, 5);
        progress.reach(1, 9);
        assert_eq!(progress.safe_beyond(5).await, 7);
    }

    #[test]
    fn a_node_that_passes_nothing_on_answers_for_itself() {
        let progress = Progress::new(1);
        progress.reach(0, 3);
        assert_eq!(progress.safe(), 3);
    }
}
