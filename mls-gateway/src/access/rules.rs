//! Who may do what in a group. Pure: the standing and the act are given, and the answer follows.

use std::collections::BTreeSet;

use group_log::{ClientId, person::devices_in, roster::Sender};

use crate::{error::GatewayError, metrics};

/// What a client is to a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    Member,
    /// It was in the group.
    Former(Tenure),
    /// Nothing shows that it ever was in the group.
    Stranger,
}

/// The entries by which a former member came in and was removed. The default if they are not known.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Tenure {
    pub since: u64,
    pub until: u64,
}

impl Tenure {
    /// Whether the entry after the one with this number is among them or between them.
    pub(crate) fn covers_next(self, seq: u64) -> bool {
        (self.since..=self.until).contains(&seq.saturating_add(1))
    }
}

/// What a client submits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Act {
    Commit {
        sender: Sender,
        /// Its epoch is over, so that it cannot be accepted any more.
        is_past: bool,
    },
    Propose(Sender),
    Send,
}

/// What a group lets those do who are no members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Doors {
    /// Only members were shown the GroupInfo of its epoch. Not so after a removal: it is part of the commit that removes.
    pub group_info_is_secret: bool,
    /// Its members take requests to be added.
    pub takes_join_requests: bool,
    /// Another device of the caller's person is a member.
    pub has_its_person: bool,
}

/// Whether a device of this client's person is among the members.
pub(crate) fn has_person(members: &BTreeSet<ClientId>, client: &ClientId) -> bool {
    devices_in(members, &client.person()).next().is_some()
}

/// On which condition a submission goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Permission {
    Full,
    /// The handshake has to be verified against the group's tree.
    IfVerified,
    /// Nothing can come of it any more, and what became of it is told if the client may read that.
    IfReadable,
}

/// Why a client is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Denial {
    #[error("this client is not a member of the group: a member has to add it")]
    Stranger,
    #[error(
        "this client was removed from the group; it may read the log up to entry {0}, and come back by being added"
    )]
    Removed(u64),
    #[error(
        "the last commit removed a member, who has seen this GroupInfo too, so it lets nobody in: ask a member to add this client, or for \
         the GroupInfo after its next commit"
    )]
    GroupInfoWasSeen,
    #[error(
        "this group takes no requests to join: ask a member to add this client, or to allow them (SetJoinRequests)"
    )]
    NoJoinRequests,
}

impl Standing {
    /// What a client of this standing is told where only members may go on.
    pub(crate) fn denial(self) -> Denial {
        match self {
            Self::Former(Tenure { until, .. }) if until > 0 => Denial::Removed(until),
            _ => Denial::Stranger,
        }
    }
}

impl From<Denial> for GatewayError {
    fn from(denial: Denial) -> Self {
        metrics::refusal("not_a_member");
        GatewayError::denied(denial.to_string())
    }
}

/// Whether a client of this standing may submit this.
pub(crate) fn authorize(act: Act, standing: Standing, doors: Doors) -> Result<Permission, Denial> {
    match (standing, act) {
        (Standing::Member, _) => Ok(Permission::Full),
        // After a lost reply: what became of the commit, which may have lost to the one that removed its author.
        (_, Act::Commit { is_past: true, .. }) => Ok(Permission::IfReadable),
        // The group's context names the key of an external sender, whichever client submits for it (RFC 9420 section 12.1.8).
        (_, Act::Propose(Sender::External)) => Ok(Permission::IfVerified),
        (_, Act::Commit { sender: Sender::NewMemberCommit, .. }) if doors.has_its_person => {
            Ok(Permission::IfVerified)
        }
        // Whoever has a GroupInfo that only members were shown was given it by one of them (RFC 9420 section 12.4.3.2).
        (Standing::Stranger, Act::Commit { sender: Sender::NewMemberCommit, .. }) => {
            doors.group_info_is_secret.then_some(Permission::IfVerified).ok_or(Denial::GroupInfoWasSeen)
        }
        (Standing::Stranger, Act::Propose(Sender::NewMemberProposal)) => {
            doors.takes_join_requests.then_some(Permission::IfVerified).ok_or(Denial::NoJoinRequests)
        }
        (Standing::Former(_) | Standing::Stranger, _) => Err(standing.denial()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOIN: Act = Act::Commit { sender: Sender::NewMemberCommit, is_past: false };
    const ASK: Act = Act::Propose(Sender::NewMemberProposal);
    const EXTERNAL: Act = Act::Propose(Sender::External);

    /// Everything that a client of this standing can bring into the log.
    fn writes(standing: Standing, group_info_is_secret: bool, takes_join_requests: bool) -> Vec<Act> {
        let senders = [Sender::Member, Sender::NewMemberCommit, Sender::NewMemberProposal, Sender::External];
        let handshakes = senders.into_iter().flat_map(|sender| {
            [
                Act::Commit { sender, is_past: true },
                Act::Commit { sender, is_past: false },
                Act::Propose(sender),
            ]
        });
        let doors = Doors { group_info_is_secret, takes_join_requests, has_its_person: false };
        let writes = |act: &Act| match authorize(*act, standing, doors) {
            Ok(Permission::Full) => panic!("{standing:?} may {act:?} without a condition"),
            permission => permission == Ok(Permission::IfVerified),
        };
        handshakes.chain([Act::Send]).filter(writes).collect()
    }

    #[test]
    fn a_stranger_comes_in_only_where_the_group_has_opened_a_door() {
        assert_eq!(writes(Standing::Stranger, false, false), [EXTERNAL]);
        assert_eq!(writes(Standing::Stranger, true, false), [JOIN, EXTERNAL]);
        assert_eq!(writes(Standing::Stranger, false, true), [ASK, EXTERNAL]);
    }

    #[test]
    fn no_door_is_open_for_who_was_removed() {
        for until in [0, 9] {
            assert_eq!(writes(Standing::Former(Tenure { since: 0, until }), true, true), [EXTERNAL]);
        }
    }
}
