//! The systems that can do the work, behind one interface.
//!
//! The work: a slot owns a group (a key, a subject) and appends to it what only fits if nobody else has appended since: the epoch in
//! Concordat, the key's modification revision in etcd, the subject's last sequence in JetStream.

mod concordat;
mod distant;
mod etcd;
mod floor;
mod gateway;
mod jetstream;
mod listeners;
mod prepared;
mod waiting;

use std::{fmt, path::PathBuf, sync::Arc};

use bytes::Bytes;
use clap::ValueEnum;
use serde::Serialize;

pub(crate) use self::{
    concordat::{Concordat, OrderingSlot, Stream},
    distant::{Distant, Peer, Sites},
    floor::{NodeOptions as FloorNodeOptions, Speaker, listen, run_node as run_floor_node},
    gateway::Submissions,
    prepared::Work,
};
use self::{etcd::Etcd, floor::Floor, gateway::GatewaySlot, jetstream::JetStream};
use crate::mls::{Path, Signatures};

/// A system, set up in one way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum System {
    /// Concordat as it is deployed, with TLS, tokens, validation and access control: real commits, one call each.
    ConcordatCommits,
    /// Concordat as it is deployed: real application messages, one call each.
    ConcordatMessages,
    /// Concordat as it is deployed: real application messages, over a stream of submissions for each client.
    ConcordatMessagesStream,
    /// Like concordat-commits, until the last of 4 listening members has the commit.
    ConcordatCommitsListeners,
    /// Like concordat-messages, until the last of 4 listening members has the message.
    ConcordatMessagesListeners,
    /// Like concordat-commits-listeners, in groups as messengers have them: with roles and retention.
    ConcordatCommitsMessenger,
    /// Like concordat-messages-listeners, in such groups.
    ConcordatMessagesMessenger,
    /// Bare: opaque bytes in plaintext, straight to the leaders of Concordat's shards.
    Concordat,
    /// Bare: the same through one gateway, which checks only their framing.
    ConcordatGateway,
    /// etcd: one transaction an append.
    Etcd,
    /// Like etcd, until the last of 4 watches on the key has the value.
    EtcdListeners,
    /// JetStream, three replicas, synced before it acknowledges.
    Jetstream,
    /// Like jetstream, until the last of 4 ordered consumers of the subject has the message.
    JetstreamListeners,
    /// JetStream as it comes: it acknowledges what is not synced. NOT DURABLE.
    JetstreamDefault,
    /// No service: three processes that pass an append on, sync it and answer over gRPC, without agreeing on anything.
    Floor,
    /// The floor, after the three signatures of a commit were checked. That is done by the clients, on the same processors.
    FloorCommits,
}

impl System {
    /// Whether what it acknowledged survives the loss of power of all nodes.
    pub(crate) fn is_durable(self) -> bool {
        self != Self::JetstreamDefault
    }

    /// Whether it is what this repository builds.
    pub(crate) fn is_ours(self) -> bool {
        self.is_bare() || self.work().is_some()
    }

    /// Whether it is Concordat without what a deployment checks.
    pub(crate) fn is_bare(self) -> bool {
        matches!(self, Self::Concordat | Self::ConcordatGateway)
    }

    /// Whether its groups have roles and retention.
    pub(crate) fn is_messenger(self) -> bool {
        matches!(self, Self::ConcordatCommitsMessenger | Self::ConcordatMessagesMessenger)
    }

    /// Whether an append ends only when its listeners have it.
    pub(crate) fn has_listeners(self) -> bool {
        self.is_messenger()
            || matches!(
                self,
                Self::ConcordatCommitsListeners
                    | Self::ConcordatMessagesListeners
                    | Self::EtcdListeners
                    | Self::JetstreamListeners
            )
    }

    /// What its clients submit, if that is real and has to be prepared.
    pub(crate) fn work(self) -> Option<Work> {
        match self {
            Self::ConcordatCommits | Self::ConcordatCommitsListeners | Self::ConcordatCommitsMessenger => {
                Some(Work::Commits)
            }
            Self::ConcordatMessages | Self::ConcordatMessagesListeners | Self::ConcordatMessagesMessenger => {
                Some(Work::Messages)
            }
            Self::ConcordatMessagesStream => Some(Work::StreamedMessages),
            _ => None,
        }
    }
}

impl fmt::Display for System {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().as_ref().map_or("?", |value| value.get_name()))
    }
}

/// What a system needs to start.
#[derive(Debug, Clone)]
pub(crate) struct Setup {
    /// Data and logs go below here; removed when the system ends.
    pub(crate) data: PathBuf,
    /// etcd's binary, if it is needed.
    pub(crate) etcd: Option<PathBuf>,
    /// The NATS server's binary, if it is needed.
    pub(crate) nats_server: Option<PathBuf>,
    /// Data shards of Concordat.
    pub(crate) data_shards: u32,
}

/// A running system of three nodes. It ends when this is dropped.
pub(crate) enum Running {
    Concordat(Box<Concordat>),
    Etcd(Box<Etcd>),
    JetStream(JetStream),
    Floor(Floor),
}

impl Running {
    /// Starts three nodes with empty disks, and returns when they have a leader.
    pub(crate) async fn start(system: System, setup: &Setup) -> anyhow::Result<Self> {
        Ok(match system {
            System::ConcordatCommits
            | System::ConcordatMessages
            | System::ConcordatMessagesStream
            | System::ConcordatCommitsListeners
            | System::ConcordatMessagesListeners => {
                Self::Concordat(Box::new(Concordat::start(setup, Path::Real, true).await?))
            }
            System::ConcordatCommitsMessenger | System::ConcordatMessagesMessenger => {
                Self::Concordat(Box::new(Concordat::start_with_retention(setup).await?))
            }
            System::Concordat | System::ConcordatGateway => {
                let gateway = system == System::ConcordatGateway;
                Self::Concordat(Box::new(Concordat::start(setup, Path::Bare, gateway).await?))
            }
            System::Etcd | System::EtcdListeners => Self::Etcd(Box::new(Etcd::start(setup).await?)),
            System::Jetstream | System::JetstreamListeners => {
                Self::JetStream(JetStream::start(setup, true).await?)
            }
            System::JetstreamDefault => Self::JetStream(JetStream::start(setup, false).await?),
            System::Floor | System::FloorCommits => Self::Floor(Floor::start(setup).await?),
        })
    }

    /// Clients, each with a group of its own that nobody has used. Only etcd and JetStream can have listeners here.
    pub(crate) async fn slots(&self, count: usize, has_listeners: bool) -> anyhow::Result<Vec<Slot>> {
        match self {
            Self::Concordat(it) => it.slots(count).await,
            Self::Etcd(it) => it.slots(count, has_listeners).await,
            Self::JetStream(it) => it.slots(count, has_listeners).await,
            Self::Floor(it) => it.slots(count).await,
        }
    }

    /// The servers' processes.
    pub(crate) fn processes(&self) -> Vec<u32> {
        match self {
            Self::Concordat(it) => it.processes(),
            Self::Etcd(it) => it.processes(),
            Self::JetStream(it) => it.processes(),
            Self::Floor(it) => it.processes(),
        }
    }
}

/// One client with a group of its own.
pub(crate) enum Slot {
    Ordering(OrderingSlot),
    Gateway(GatewaySlot),
    Etcd(etcd::EtcdSlot),
    JetStream(jetstream::JetStreamSlot),
    Floor(floor::Stream),
    Prepared(Box<prepared::PreparedSlot>),
    /// Checks signatures before each append.
    Checking(floor::Stream, Arc<Signatures>),
}

/// What became of one attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Append {
    /// It is in the log.
    Done,
    /// It was correct, and refused nevertheless: to be tried again.
    Refused,
}

impl Slot {
    /// How many appends it can still make, if they were prepared.
    pub(crate) fn left(&self) -> Option<usize> {
        if let Self::Prepared(slot) = self { Some(slot.left()) } else { None }
    }

    /// A client of the floor that checks these signatures before each append. Any other stays as it is.
    pub(crate) fn checking(self, signatures: &Arc<Signatures>) -> Self {
        if let Self::Floor(stream) = self { Self::Checking(stream, Arc::clone(signatures)) } else { self }
    }

    /// One attempt to append `payload`, or the next of what was prepared.
    pub(crate) async fn append(&mut self, payload: &Bytes) -> anyhow::Result<Append> {
        match self {
            Self::Ordering(slot) => slot.append(payload).await,
            Self::Gateway(slot) => slot.append(payload).await,
            Self::Etcd(slot) => slot.append(payload).await,
            Self::JetStream(slot) => slot.append(payload).await,
            Self::Floor(slot) => slot.append(payload).await,
            Self::Prepared(slot) => slot.append().await,
            Self::Checking(slot, signatures) => {
                signatures.check()?;
                slot.append(payload).await
            }
        }
    }
}
