//! etcd and JetStream with a server at each of several sites, for `bench topology`.

use std::{path::Path, time::Duration};

use anyhow::ensure;
use async_nats::jetstream::Context;
use bytes::Bytes;
use links::Links;
use tonic::transport::{Channel, Endpoint};

use super::{etcd, jetstream, listeners::Positions};
use crate::process::Process;

/// A system that Concordat is compared with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Peer {
    Etcd,
    JetStream,
}

impl Peer {
    pub(crate) const ALL: [Self; 2] = [Self::Etcd, Self::JetStream];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::JetStream => "jetstream",
        }
    }

    pub(crate) fn program(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::JetStream => "nats-server",
        }
    }

    /// Whether it can have so many voters. A stream has at most five replicas, and a cluster of one has no Raft.
    pub(crate) fn takes(self, voters: usize) -> bool {
        self == Self::Etcd || (3..=5).contains(&voters)
    }
}

/// Where the servers stand.
pub(crate) struct Sites<'a> {
    pub(crate) links: &'a Links,
    /// The first one leads.
    pub(crate) voters: &'a [String],
    /// The longest round trip between them.
    pub(crate) round_trip: Duration,
}

/// Running servers. They end when this is dropped.
pub(crate) struct Distant {
    peer: Peer,
    servers: Vec<Process>,
    /// host:port of each voter, for clients.
    addresses: Vec<String>,
}

impl Distant {
    /// Returns when the first voter leads.
    pub(crate) async fn start(
        peer: Peer,
        binary: &Path,
        data: &Path,
        sites: &Sites<'_>,
    ) -> anyhow::Result<Self> {
        ensure!(peer.takes(sites.voters.len()), "{} cannot have {} voters", peer.name(), sites.voters.len());
        let (servers, addresses) = match peer {
            Peer::Etcd => etcd::start_at(binary, data, sites).await?,
            Peer::JetStream => jetstream::start_at(binary, data, sites).await?,
        };
        Ok(Self { peer, servers, addresses })
    }

    /// Connects to the site's own server, or to the leader if the site has none.
    pub(crate) async fn connect(&self, sites: &Sites<'_>, site: &str) -> anyhow::Result<Connection> {
        let address = match sites.voters.iter().position(|voter| voter == site) {
            Some(voter) => self.addresses[voter].clone(),
            None => sites.links.open(site, &sites.voters[0], &self.addresses[0])?,
        };
        Ok(match self.peer {
            Peer::Etcd => {
                Connection::Etcd(Endpoint::from_shared(format!("http://{address}"))?.connect().await?)
            }
            Peer::JetStream => {
                Connection::JetStream(async_nats::jetstream::new(async_nats::connect(address).await?))
            }
        })
    }

    pub(crate) fn processes(&self) -> Vec<u32> {
        self.servers.iter().map(Process::id).collect()
    }
}

/// The clients of one site.
#[derive(Clone)]
pub(crate) enum Connection {
    Etcd(Channel),
    JetStream(Context),
}

impl Connection {
    /// Appends to a key or subject whose last position is `after`, and returns the new position.
    pub(crate) async fn append(&self, name: &str, after: u64, payload: &Bytes) -> anyhow::Result<u64> {
        match self {
            Self::Etcd(channel) => etcd::append_after(channel, name, after, payload).await,
            Self::JetStream(context) => jetstream::append_after(context, name, after, payload).await,
        }
    }

    /// The positions of what is appended from now on. `None` for JetStream, which chooses the server that a consumer reads from.
    pub(crate) async fn follow(&self, name: &str) -> anyhow::Result<Option<Positions>> {
        match self {
            Self::Etcd(channel) => etcd::watch(channel, &Bytes::from(name.to_owned())).await.map(Some),
            Self::JetStream(_) => Ok(None),
        }
    }
}
