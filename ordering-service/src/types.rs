//! The words that all parts of a node share.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use concordat_proto::ordering::v1::{Command, command::Command as Kind};
use parking_lot::Mutex;
use prost::{DecodeError, Message};

/// A node's number in the cluster, at least 1. After its removal another disk may use it, so only the disk id identifies a replica.
pub type NodeId = u64;

/// A shard's number. Shard 0 is the directory.
pub type ShardId = u32;

/// The directory shard: group id -> shard, and KeyPackages.
pub(crate) const DIRECTORY: ShardId = 0;

/// The newest rules for what is replicated that this version knows.
pub const NEWEST_RULES: u32 = 15;

/// What the membership of a shard says about a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeInfo {
    /// host:port for other nodes.
    pub peer_address: String,
    /// host:port for gateways and operators.
    pub address: String,
    /// The place with its own network that the node stands in.
    pub site: String,
    /// Drawn when the node's storage was created. A node that comes back with another one has lost its disk and is refused.
    pub disk_id: [u8; 16],
}

impl fmt::Display for NodeInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.peer_address)
    }
}

/// What the log holds for one submission.
#[derive(Clone)]
pub struct Proposed {
    /// The leader's wall clock when it proposed the command, in milliseconds since 1970. Rules may only use it as data.
    pub at_ms: u64,
    /// An encoded `ordering.v1.Command`, as it came from the gateway.
    pub command: Bytes,
    /// What the command says, on the node that has read it to propose it. It is taken out when the command is applied.
    read: Option<Arc<Mutex<Option<Box<Kind>>>>>,
}

impl Proposed {
    /// A command that was not read here.
    pub fn new(at_ms: u64, command: Bytes) -> Self {
        Self { at_ms, command, read: None }
    }

    /// A command that says `read`.
    pub(crate) fn known(at_ms: u64, command: Bytes, read: Box<Kind>) -> Self {
        Self { read: Some(Arc::new(Mutex::new(Some(read)))), ..Self::new(at_ms, command) }
    }

    /// What the command says; nothing if it is of a kind that this version does not know.
    pub(crate) fn read(&self) -> Result<Option<Kind>, DecodeError> {
        match self.read.as_ref().and_then(|read| read.lock().take()) {
            Some(read) => Ok(Some(*read)),
            None => Ok(Command::decode(self.command.clone())?.command),
        }
    }
}

impl PartialEq for Proposed {
    fn eq(&self, other: &Self) -> bool {
        (self.at_ms, &self.command) == (other.at_ms, &other.command)
    }
}

impl fmt::Debug for Proposed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Message bytes are never printed.
        write!(f, "Proposed({} bytes at {})", self.command.len(), self.at_ms)
    }
}

impl fmt::Display for Proposed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
