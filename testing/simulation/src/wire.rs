//! The network between simulated hosts: connections that bring bytes in order, after a while, or not at all.
//!
//! A thread of its own, the postman, sleeps until something is due and hands it over. A way that is cut loses nothing: what is on it comes
//! when it is mended, as TCP would send it again. Each direction has its own way. A connection to a host that has lost its power is silent
//! until that host is back, which knows nothing of it.

mod line;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, Waker},
    thread::{self, Thread},
    time::Duration,
};

use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use service_kit::{
    limits::CONNECT_TIMEOUT,
    net::{Incoming, Io, Network, SharedNetwork},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::{mpsc, oneshot},
    time::timeout,
};

use self::line::{Direction, Line, SEGMENT_BYTES};
pub use self::line::{LineId, Quality, Traffic};
use crate::machine;

/// Bytes of one direction of a connection whose receipt the sender does not know of.
const WINDOW_BYTES: usize = 256 * 1024;
/// Bytes that travel together.
const PACKET_BYTES: usize = 64 * 1024;
/// Between two attempts to reach somebody who is silent.
const KNOCK_AGAIN: Duration = Duration::from_secs(1);
/// A server that dials another one more often within a second does so without a pause.
const KNOCKS_MAX: u32 = 500;
/// What waited at a cut comes within this time after it was mended.
const SENT_AGAIN: Duration = Duration::from_secs(1);

/// Somebody with an address. Stays the same when hosts are started again.
pub type Party = u32;

/// Clients and operators.
pub const CLIENTS: Party = 0;
/// Gateways have greater numbers, nodes smaller ones.
pub const GATEWAYS: Party = 256;

/// Where a party stands: clients at site 0, the first node and the first gateway at site 1, and so on. A node that takes the place of another
/// has the same last digit.
pub fn site_of(party: Party) -> u32 {
    party % GATEWAYS % 10
}

/// Within a site.
pub const LOCAL: Way = Way { delay: Duration::from_micros(100), jitter: Duration::from_micros(300) };

/// How bytes get from one party to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Way {
    /// At least so long.
    pub delay: Duration,
    /// So much longer at most.
    pub jitter: Duration,
}

/// The whole network. Clones are the same.
#[derive(Clone)]
pub struct Wire(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    postman: OnceLock<Thread>,
}

struct State {
    rng: ChaCha8Rng,
    /// What is due, by when and in which order.
    events: BTreeMap<(Duration, u64), Event>,
    counted: u64,
    ways: BTreeMap<(Party, Party), Way>,
    /// The links between sites, drawn when they are first used.
    links: BTreeMap<(u32, u32), Way>,
    usual: Way,
    cut: BTreeSet<(Party, Party)>,
    /// The connections that the first party dials to the second carry nothing.
    cut_dials: BTreeSet<(Party, Party)>,
    lines: Vec<Line>,
    /// In which second one party dialed another one last, and how often.
    knocks: BTreeMap<(Party, Party), (u64, u32)>,
    standing: BTreeMap<Party, Standing>,
    listeners: BTreeMap<String, Listener>,
    /// The two directions of a connection have numbers that differ in the last bit, which is 0 from the dialer.
    pipes: BTreeMap<u64, Pipe>,
    /// Connections that nobody took. Dropped without the lock, because they say good-bye.
    unwanted: Vec<Io>,
}

/// Whether a party is there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standing {
    /// Its process runs, for the so-manieth time.
    Runs(u64),
    /// There is no process, and the system says so.
    Ended,
    /// Nobody answers.
    Silent,
}

struct Listener {
    party: Party,
    accepted: mpsc::UnboundedSender<Io>,
}

/// One direction of a connection.
struct Pipe {
    from: Party,
    to: Party,
    /// The reader's process.
    life: u64,
    /// Waits for its turn on a thin line.
    unsent: VecDeque<Packet>,
    under_way: VecDeque<Packet>,
    arrived: VecDeque<Packet>,
    last_arrival: Duration,
    /// Sent, and not known to be read.
    unacknowledged: usize,
    /// Read, while nothing could be told to the sender.
    untold: usize,
    /// It is over for both.
    broken: bool,
    /// The reader wants no more.
    refused: bool,
    ends: u8,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

enum Packet {
    Data(Bytes),
    End,
}

impl Packet {
    fn len(&self) -> usize {
        match self {
            Self::Data(bytes) => bytes.len(),
            Self::End => 0,
        }
    }
}

enum Event {
    /// A thin line is free for the next segment.
    Transmitted(Direction),
    /// The next packet of a pipe.
    Arrival(u64),
    /// The reader of a pipe learns that its connection is gone.
    Reset(u64),
    /// Somebody wants a connection.
    Knock(Knock),
    /// Somebody gets an answer to that.
    Answer(oneshot::Sender<io::Result<Socket>>, io::Result<Socket>),
}

struct Knock {
    from: Party,
    life: u64,
    address: String,
    told: oneshot::Sender<io::Result<Socket>>,
}

impl Wire {
    /// A network whose sites are about as far apart as `usual` says, and its postman. The simulation has begun.
    pub fn begin(rng: ChaCha8Rng, usual: Way) -> io::Result<Self> {
        let state = State {
            rng,
            events: BTreeMap::new(),
            counted: 0,
            ways: BTreeMap::new(),
            links: BTreeMap::new(),
            usual,
            cut: BTreeSet::new(),
            cut_dials: BTreeSet::new(),
            lines: Vec::new(),
            knocks: BTreeMap::new(),
            standing: BTreeMap::new(),
            listeners: BTreeMap::new(),
            pipes: BTreeMap::new(),
            unwanted: Vec::new(),
        };
        let wire = Self(Arc::new(Shared { state: Mutex::new(state), postman: OnceLock::new() }));
        let of_postman = wire.clone();
        let postman = thread::Builder::new().name("postman".into()).spawn(move || of_postman.deliver())?;
        let _ = wire.0.postman.set(postman.thread().clone());
        Ok(wire)
    }

    /// A party's process begins. What it may do with the network.
    pub fn join(&self, party: Party) -> SharedNetwork {
        let life = self.change(|state| {
            state.counted += 1;
            let life = state.counted;
            state.standing.insert(party, Standing::Runs(life));
            state.listeners.retain(|_, listener| listener.party != party);
            state.send_again(|pipe| pipe.to == party);
            life
        });
        Arc::new(OfParty { wire: self.clone(), party, life })
    }

    /// A party's process has ended. Its system tells those that it was connected to, unless it went down as well.
    pub fn left(&self, party: Party, silently: bool) {
        self.change(|state| {
            state.standing.insert(party, if silently { Standing::Silent } else { Standing::Ended });
            state.listeners.retain(|_, listener| listener.party != party);
            let ended: Vec<u64> =
                state.pipes.iter().filter(|(_, pipe)| pipe.from == party).map(|(id, _)| *id).collect();
            for id in ended {
                if !silently {
                    state.reset(id);
                }
            }
        });
    }

    /// Nothing gets from one party to the other any more.
    pub fn cut(&self, from: Party, to: Party) {
        self.change(|state| _ = state.cut.insert((from, to)));
    }

    /// The connections that one party dials to another carry nothing any more, as after a wrong firewall rule. Those that the other dials
    /// work. [`mend_all`](Self::mend_all) ends that.
    pub fn cut_dials(&self, from: Party, to: Party) {
        self.change(|state| _ = state.cut_dials.insert((from, to)));
    }

    /// Everything gets there again.
    pub fn mend(&self, from: Party, to: Party) {
        self.change(|state| {
            state.cut.remove(&(from, to));
            state.resume(from, to);
        });
    }

    /// Delivers what waits at a cut, but only in the connections that `to` has dialed. The way stays cut.
    pub fn deliver_answers(&self, from: Party, to: Party) {
        self.change(|state| {
            let answers = |id: u64, pipe: &Pipe| id % 2 == 1 && (pipe.from, pipe.to) == (from, to);
            for (_, pipe) in state.pipes.iter_mut().filter(|(id, pipe)| answers(**id, pipe)) {
                pipe.arrived.append(&mut pipe.under_way);
                pipe.reader.take().into_iter().for_each(Waker::wake);
            }
        });
    }

    /// Everything gets everywhere again, as usual.
    pub fn mend_all(&self) {
        let cut = self.change(|state| {
            state.ways.clear();
            for (from, to) in std::mem::take(&mut state.cut_dials) {
                state.resume(from, to);
                state.resume(to, from);
            }
            state.cut.clone()
        });
        cut.into_iter().for_each(|(from, to)| self.mend(from, to));
    }

    /// Breaks all connections between two parties; new ones can be made.
    pub fn break_off(&self, a: Party, b: Party) {
        self.change(|state| {
            let between = |pipe: &Pipe| (pipe.from, pipe.to) == (a, b) || (pipe.from, pipe.to) == (b, a);
            let ids: Vec<u64> =
                state.pipes.iter().filter(|(_, pipe)| between(pipe)).map(|(id, _)| *id).collect();
            ids.into_iter().for_each(|id| state.break_pipe(id));
        });
    }

    /// From now on it takes so long from one party to another. Nothing stands for the usual.
    pub fn set_way(&self, from: Party, to: Party, way: Option<Way>) {
        self.change(|state| match way {
            Some(way) => _ = state.ways.insert((from, to), way),
            None => _ = state.ways.remove(&(from, to)),
        });
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let (result, is_first) = {
            let mut state = self.0.state.lock();
            let before = state.events.first_key_value().map(|(due, _)| *due);
            let result = change(&mut state);
            (result, state.events.first_key_value().map(|(due, _)| *due) != before)
        };
        if let (true, Some(postman)) = (is_first, self.0.postman.get()) {
            postman.unpark();
        }
        result
    }

    fn deliver(&self) {
        loop {
            let (next, unwanted) = {
                let mut state = self.0.state.lock();
                while let Some(due) = state.events.first_entry().filter(|due| due.key().0 <= machine::now()) {
                    let event = due.remove();
                    state.happen(self, event);
                }
                let next = state.events.first_key_value().map(|((due, _), _)| *due);
                (next, std::mem::take(&mut state.unwanted))
            };
            if !unwanted.is_empty() {
                drop(unwanted);
                continue;
            }
            match next {
                Some(due) => thread::park_timeout(due.saturating_sub(machine::now())),
                None => thread::park(),
            }
        }
    }
}

impl State {
    fn schedule(&mut self, due: Duration, event: Event) {
        self.counted += 1;
        self.events.insert((due, self.counted), event);
    }

    /// When something arrives that is sent now.
    fn arrival(&mut self, from: Party, to: Party) -> Duration {
        let way = self.ways.get(&(from, to)).copied().or_else(|| Some(self.way_of(self.line(from, to)?)));
        let way = way.unwrap_or_else(|| self.link(site_of(from), site_of(to)));
        machine::now() + way.delay + way.jitter.mul_f64(self.rng.random())
    }

    fn link(&mut self, from: u32, to: u32) -> Way {
        if from == to {
            return LOCAL;
        }
        let drawn = || Way { delay: self.usual.delay.mul_f64(self.rng.random_range(0.2..1.5)), ..self.usual };
        *self.links.entry((from.min(to), from.max(to))).or_insert_with(drawn)
    }

    fn gets_there(&self, from: Party, to: Party) -> bool {
        !self.cut.contains(&(from, to))
            && self.standing.get(&to) != Some(&Standing::Silent)
            && self.line(from, to).is_none_or(|line| self.is_up(line))
    }

    /// The pairs of parties that have a connection, among those that `which` selects.
    fn pairs(&self, which: impl Fn(Party, Party) -> bool) -> BTreeSet<(Party, Party)> {
        self.pipes.values().map(|pipe| (pipe.from, pipe.to)).filter(|(from, to)| which(*from, *to)).collect()
    }

    /// The way from one party to another is open again, for data and for acknowledgements.
    fn resume(&mut self, from: Party, to: Party) {
        self.send_again(|pipe| pipe.from == from && pipe.to == to);
        for pipe in self.pipes.values_mut().filter(|pipe| pipe.from == to && pipe.to == from) {
            pipe.unacknowledged -= std::mem::take(&mut pipe.untold);
            if let Some(writer) = pipe.writer.take() {
                writer.wake();
            }
        }
    }

    fn send(&mut self, id: u64, packet: Packet) {
        match self.pipes.get(&id).and_then(|pipe| self.line(pipe.from, pipe.to)) {
            Some(line) => self.enqueue(line, id, packet),
            None => self.launch(id, packet),
        }
    }

    fn launch(&mut self, id: u64, packet: Packet) {
        let Some(pipe) = self.pipes.get(&id) else { return };
        let (from, to, last) = (pipe.from, pipe.to, pipe.last_arrival);
        let due = self.arrival(from, to).max(last);
        self.schedule(due, Event::Arrival(id));
        if let Some(pipe) = self.pipes.get_mut(&id) {
            pipe.last_arrival = due;
            pipe.under_way.push_back(packet);
        }
    }

    fn send_again(&mut self, which: impl Fn(&Pipe) -> bool) {
        let waiting = self.pipes.iter().filter(|(_, pipe)| which(pipe) && !pipe.under_way.is_empty());
        let waiting: Vec<(u64, usize)> = waiting.map(|(id, pipe)| (*id, pipe.under_way.len())).collect();
        for (id, packets) in waiting {
            let due = machine::now() + SENT_AGAIN.mul_f64(self.rng.random());
            for _ in 0..packets {
                self.schedule(due, Event::Arrival(id));
            }
        }
    }

    /// Tells the reader of a pipe that its connection is gone.
    fn reset(&mut self, id: u64) {
        let Some(pipe) = self.pipes.get(&id) else { return };
        let (from, to, last) = (pipe.from, pipe.to, pipe.last_arrival);
        // Last words are heard before.
        let due = self.arrival(from, to).max(last);
        self.schedule(due, Event::Reset(id));
    }

    fn break_pipe(&mut self, id: u64) {
        if let Some(pipe) = self.pipes.get_mut(&id) {
            pipe.broken = true;
            pipe.unsent.clear();
            [pipe.reader.take(), pipe.writer.take()].into_iter().flatten().for_each(Waker::wake);
        }
    }

    fn happen(&mut self, wire: &Wire, event: Event) {
        match event {
            Event::Transmitted(line) => self.transmitted(line),
            Event::Arrival(id) => self.arrive(id),
            Event::Reset(id) => {
                let Some(pipe) = self.pipes.get(&id) else { return };
                if self.gets_there(pipe.from, pipe.to) {
                    self.break_pipe(id);
                    self.break_pipe(id ^ 1);
                }
            }
            Event::Knock(knock) => self.knock(wire, knock),
            Event::Answer(told, answer) => {
                // Whoever asked may have given up.
                if let Err(Ok(socket)) = told.send(answer) {
                    self.unwanted.push(Io::new(socket, None));
                }
            }
        }
    }

    fn arrive(&mut self, id: u64) {
        let Some((from, to, life)) = self.pipes.get(&id).map(|pipe| (pipe.from, pipe.to, pipe.life)) else {
            return;
        };
        let dialed = if id.is_multiple_of(2) { (from, to) } else { (to, from) };
        if !self.gets_there(from, to) || self.cut_dials.contains(&dialed) {
            return;
        }
        if self.standing.get(&to) != Some(&Standing::Runs(life)) {
            // The system there knows nothing of the connection.
            return self.reset(id ^ 1);
        }
        let Some(pipe) = self.pipes.get_mut(&id) else { return };
        let Some(packet) = pipe.under_way.pop_front() else { return };
        let sum = match &packet {
            Packet::Data(bytes) => crc32fast::hash(bytes),
            Packet::End => 0,
        };
        machine::note(id << 32 | u64::from(sum));
        if pipe.refused {
            self.reset(id ^ 1);
            return;
        }
        pipe.arrived.push_back(packet);
        if let Some(reader) = pipe.reader.take() {
            reader.wake();
        }
    }

    fn knock(&mut self, wire: &Wire, knock: Knock) {
        let Ok(to) = party_at(&knock.address) else {
            let answer = Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
            return self.schedule(machine::now(), Event::Answer(knock.told, answer));
        };
        if knock.told.is_closed() {
            return;
        }
        if !self.gets_there(knock.from, to)
            || !self.gets_there(to, knock.from)
            || self.cut_dials.contains(&(knock.from, to))
        {
            return self.schedule(machine::now() + KNOCK_AGAIN, Event::Knock(knock));
        }
        let Knock { from, life, address, told } = knock;
        let (second, knocks) = (machine::now().as_secs(), self.knocks.entry((from, to)).or_default());
        *knocks = (second, if knocks.0 == second { knocks.1 + 1 } else { 1 });
        assert!(from == CLIENTS || knocks.1 <= KNOCKS_MAX, "party {from} dials {address} without a pause");
        let back = self.arrival(to, from);
        let accepted = match (self.listeners.get(&address), self.standing.get(&to)) {
            (Some(listener), Some(Standing::Runs(there))) => Some((listener.accepted.clone(), *there)),
            _ => None,
        };
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let Some((accepted, there)) = accepted else {
            return self.schedule(back, Event::Answer(told, Err(refused())));
        };
        self.counted += 1;
        let id = self.counted * 2;
        self.pipes.insert(id, Pipe::new(from, to, there));
        self.pipes.insert(id + 1, Pipe::new(to, from, life));
        let server = Socket { wire: wire.clone(), reads: id, writes: id + 1, is_shut: false };
        let client = Socket { wire: wire.clone(), reads: id + 1, writes: id, is_shut: false };
        let peer = SocketAddr::from((ip_of(from), 40_000));
        if let Err(unwanted) = accepted.send(Io::new(server, Some(peer))) {
            self.unwanted.push(unwanted.0);
        }
        self.schedule(back, Event::Answer(told, Ok(client)));
    }

    fn drop_end(&mut self, id: u64) {
        if let Some(pipe) = self.pipes.get_mut(&id) {
            pipe.ends -= 1;
            if pipe.ends == 0 {
                self.pipes.remove(&id);
            }
        }
    }
}

impl Pipe {
    fn new(from: Party, to: Party, life: u64) -> Self {
        Self {
            from,
            to,
            life,
            unsent: VecDeque::new(),
            under_way: VecDeque::new(),
            arrived: VecDeque::new(),
            last_arrival: Duration::ZERO,
            unacknowledged: 0,
            untold: 0,
            broken: false,
            refused: false,
            ends: 2,
            reader: None,
            writer: None,
        }
    }
}

/// Where a party is reached.
pub fn ip_of(party: Party) -> [u8; 4] {
    let [_, _, high, low] = party.to_be_bytes();
    [10, 0, high, low]
}

fn party_at(address: &str) -> Result<Party, std::net::AddrParseError> {
    let address: SocketAddr = address.parse()?;
    let SocketAddr::V4(address) = address else { return Ok(Party::MAX) };
    let [_, _, high, low] = address.ip().octets();
    Ok(Party::from_be_bytes([0, 0, high, low]))
}

/// The network as a process of one party sees it.
struct OfParty {
    wire: Wire,
    party: Party,
    life: u64,
}

impl Network for OfParty {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        let (wire, from, life) = (self.wire.clone(), self.party, self.life);
        Box::pin(async move {
            let (told, answer) = oneshot::channel();
            let peer = address.parse().ok();
            let knock = Knock { from, life, address: address.clone(), told };
            wire.change(|state| {
                let due = party_at(&knock.address).map_or(machine::now(), |to| state.arrival(from, to));
                state.schedule(due, Event::Knock(knock));
            });
            let answer = match timeout(CONNECT_TIMEOUT, answer).await {
                Ok(Ok(answer)) => answer,
                Ok(Err(_)) | Err(_) => Err(io::ErrorKind::TimedOut.into()),
            };
            let named = |error: io::Error| {
                io::Error::new(error.kind(), format!("cannot connect to {address}: {error}"))
            };
            answer.map(|socket| Io::new(socket, peer)).map_err(named)
        })
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Incoming>> {
        let (wire, party) = (self.wire.clone(), self.party);
        Box::pin(async move {
            let local: SocketAddr =
                address.parse().map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
            let (accepted, connections) = mpsc::unbounded_channel();
            wire.change(|state| state.listeners.insert(address, Listener { party, accepted }));
            let connections = futures::stream::unfold(connections, |mut connections| async {
                connections.recv().await.map(|io| (io, connections))
            });
            Ok(Incoming::new(local, connections))
        })
    }
}

/// One end of a connection.
struct Socket {
    wire: Wire,
    reads: u64,
    writes: u64,
    is_shut: bool,
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut state = self.wire.0.state.lock();
        let Some((from, to)) = state.pipes.get(&self.reads).map(|pipe| (pipe.from, pipe.to)) else {
            return Poll::Ready(Ok(()));
        };
        let told = state.gets_there(to, from);
        let Some(pipe) = state.pipes.get_mut(&self.reads) else { return Poll::Ready(Ok(())) };
        match pipe.arrived.front_mut() {
            Some(Packet::Data(bytes)) => {
                let length = bytes.len().min(buffer.remaining());
                buffer.put_slice(&bytes[..length]);
                bytes.advance(length);
                if bytes.is_empty() {
                    pipe.arrived.pop_front();
                }
                if told {
                    pipe.unacknowledged -= length;
                    if let Some(writer) = pipe.writer.take() {
                        writer.wake();
                    }
                } else {
                    pipe.untold += length;
                }
                Poll::Ready(Ok(()))
            }
            Some(Packet::End) => Poll::Ready(Ok(())),
            None if pipe.broken => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
            None => {
                pipe.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let (wire, writes, is_shut) = (self.wire.clone(), self.writes, self.is_shut);
        wire.change(|state| {
            let is_thin =
                state.pipes.get(&writes).is_some_and(|pipe| state.line(pipe.from, pipe.to).is_some());
            let Some(pipe) = state.pipes.get_mut(&writes).filter(|pipe| !pipe.broken && !is_shut) else {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            };
            let room = WINDOW_BYTES.saturating_sub(pipe.unacknowledged);
            if room == 0 {
                pipe.writer = Some(context.waker().clone());
                return Poll::Pending;
            }
            let length = bytes.len().min(room).min(if is_thin { SEGMENT_BYTES } else { PACKET_BYTES });
            pipe.unacknowledged += length;
            state.send(writes, Packet::Data(Bytes::copy_from_slice(&bytes[..length])));
            Poll::Ready(Ok(length))
        })
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_shut {
            self.is_shut = true;
            self.wire.change(|state| state.send(self.writes, Packet::End));
        }
        Poll::Ready(Ok(()))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let (reads, writes, is_shut) = (self.reads, self.writes, self.is_shut);
        self.wire.change(|state| {
            if !is_shut {
                state.send(writes, Packet::End);
            }
            if let Some(pipe) = state.pipes.get_mut(&reads) {
                pipe.refused = true;
            }
            state.drop_end(reads);
            state.drop_end(writes);
        });
    }
}
