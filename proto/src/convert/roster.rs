//! Conversions for the roster: a submission's sender type and membership changes, as reported by the gateway.

use std::collections::BTreeSet;

use bytes::Bytes;
use group_log::{
    ClientId,
    roster::{Denied, Handshakes, RosterChange, Sender},
};

use super::{WireError, client_id, refused};
use crate::{
    log::v1::{self as log, Reason},
    ordering::v1 as wire,
};

impl From<Handshakes> for wire::Handshakes {
    fn from(handshakes: Handshakes) -> Self {
        match handshakes {
            Handshakes::Undecided => Self::Unspecified,
            Handshakes::Verified => Self::Verified,
            Handshakes::Opaque => Self::Opaque,
        }
    }
}

impl From<wire::Handshakes> for Handshakes {
    fn from(handshakes: wire::Handshakes) -> Self {
        match handshakes {
            wire::Handshakes::Unspecified => Self::Undecided,
            wire::Handshakes::Verified => Self::Verified,
            wire::Handshakes::Opaque => Self::Opaque,
        }
    }
}

impl From<Sender> for wire::Sender {
    fn from(sender: Sender) -> Self {
        match sender {
            Sender::Member => Self::Member,
            Sender::External => Self::External,
            Sender::NewMemberProposal => Self::NewMemberProposal,
            Sender::NewMemberCommit => Self::NewMemberCommit,
        }
    }
}

impl wire::Sender {
    /// Returns `None` if the gateway did not report the sender, because it has no access control or predates
    /// rosters.
    pub fn known(self) -> Option<Sender> {
        match self {
            Self::Unspecified => None,
            Self::Member => Some(Sender::Member),
            Self::External => Some(Sender::External),
            Self::NewMemberProposal => Some(Sender::NewMemberProposal),
            Self::NewMemberCommit => Some(Sender::NewMemberCommit),
        }
    }
}

impl From<&RosterChange> for wire::RosterChange {
    fn from(change: &RosterChange) -> Self {
        let ids = |clients: &BTreeSet<ClientId>| clients.iter().map(ClientId::to_bytes).collect();
        wire::RosterChange {
            starts: change.start.is_some(),
            members: change.start.as_ref().map(ids).unwrap_or_default(),
            added: ids(&change.added),
            removed: ids(&change.removed),
            handshakes: wire::Handshakes::from(change.handshakes).into(),
            ..wire::RosterChange::default()
        }
    }
}

impl TryFrom<wire::RosterChange> for RosterChange {
    type Error = WireError;

    fn try_from(change: wire::RosterChange) -> Result<Self, WireError> {
        let handshakes = change.handshakes().into();
        let ids =
            |field, ids: Vec<Bytes>| ids.into_iter().map(|id| client_id(field, id)).collect::<Result<_, _>>();
        Ok(RosterChange {
            start: change.starts.then(|| ids("roster.members", change.members)).transpose()?,
            added: ids("roster.added", change.added)?,
            removed: ids("roster.removed", change.removed)?,
            handshakes,
        })
    }
}

impl From<Denied> for log::Refused {
    fn from(denied: Denied) -> Self {
        let reason = match denied {
            Denied::NotAMember | Denied::JoinRequests { .. } | Denied::ExternalProposals => {
                Reason::PermissionDenied
            }
            Denied::Full => Reason::TooLarge,
        };
        refused(reason, denied, [])
    }
}
