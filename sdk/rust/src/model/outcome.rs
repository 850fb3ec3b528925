//! How a change, a join or a membership ends.

use serde::{Deserialize, Serialize};

use super::hexed;

/// The outcome of a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Committed {
    /// This client's commit is in the log.
    Accepted {
        /// The sequence number of the commit's entry.
        seq: u64,
        /// The epoch after the commit.
        epoch: u64,
        /// How many times the commit was built.
        attempts: u32,
    },
    /// A gateway without a quorum accepted this client's commit. The log decides its final outcome later.
    /// DeMLS groups only.
    Provisional {
        /// The epoch after the commit.
        epoch: u64,
        /// How many times the commit was built.
        attempts: u32,
    },
    /// Other members had already made the whole change.
    NothingToDo,
}

impl Committed {
    /// Takes in the outcome of a later commit of the same call.
    pub(crate) fn advance(&mut self, next: Committed) {
        if next != Committed::NothingToDo {
            *self = next;
        }
    }
}

/// How membership ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeftReason {
    /// The client left voluntarily.
    Left,
    /// Another member removed the client.
    Removed {
        /// The committer of the removal, as authenticated by the gateway.
        #[serde(with = "hexed")]
        by: Vec<u8>,
    },
    /// The client was removed while offline, and the log no longer contains that commit.
    RemovedUnseen,
    /// The attempt to create or join the group was rejected.
    NeverJoined,
}

/// Why a client joins by an external commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ExternalJoinReason {
    /// As one who was told of the group, or wants back into it.
    Requested,
    /// On request, into a state that no known member need have signed.
    Unvouched,
    /// As a member that cannot follow the log: whoever was removed meanwhile stays out.
    Resync,
    /// As one who was added, but cannot use the Welcome: whoever has no leaf any more stays out.
    Invited,
    /// As a device of a person who is in the group.
    OwnGroup,
}
