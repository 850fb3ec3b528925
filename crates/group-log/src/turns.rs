//! Turns: a policy under which members commit one after another, so that their commits do not conflict.
//!
//! The log records the order of the members. The first turn starts when the policy is accepted. A commit made
//! in turn ends that turn and starts the next member's. An unused turn expires, so an absent member delays
//! the group by only one turn per round. Commits that only add or remove members are allowed at any time and
//! do not affect the turn, because membership changes must not wait.
//!
//! Each command carries a time in milliseconds since 1970, which is part of the replicated log. The proposing
//! leader uses the median clock of the cluster's nodes. A clock that goes back pauses the turn, and one that
//! jumps ahead ends turns early. Neither can cause two commits to be accepted for one epoch, because turns
//! only ever reject commits.

use crate::{
    codec::{DecodeError, Reader, Writer},
    content::{EntryKind, GroupKind},
    ids::ClientId,
    limits::{MAX_TURN_MEMBERS, MAX_TURN_MS, MIN_TURN_MS},
    refusal::Refusal,
};

/// The order in which members commit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Turns {
    /// How long a turn lasts at most, in milliseconds: [`MIN_TURN_MS`] to [`MAX_TURN_MS`].
    pub turn_ms: u32,
    /// The clients in commit order, without duplicates: 1 to [`MAX_TURN_MEMBERS`].
    pub order: Vec<ClientId>,
}

/// Whose turn it is. Part of the head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turn {
    /// [`Turns::turn_ms`]
    pub turn_ms: u32,
    /// How many clients take turns, at least 1.
    pub members: u32,
    /// Index in the order of the client whose turn started at `since_ms`.
    pub index: u32,
    /// When it began: a leader's wall clock, in milliseconds since 1970.
    pub since_ms: u64,
}

/// Context that the servers attach to a submission.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Offer {
    /// When it was proposed: the leader's wall clock, in milliseconds since 1970.
    pub at_ms: u64,
    /// True for a commit with only Add and Remove proposals, which may be submitted out of turn. The gateway
    /// determines this for public handshakes. For private ones it trusts the committer, and every member can
    /// check the claim.
    pub members_only: bool,
}

/// Highest time that counts, in milliseconds. Far beyond use, and arithmetic below it never overflows.
const LAST_MS: u64 = 1 << 62;

impl Turn {
    /// The first turn of an order.
    pub(crate) fn first(turns: &Turns, at_ms: u64) -> Turn {
        let members = turns.order.len().min(MAX_TURN_MEMBERS) as u32;
        Turn { turn_ms: turns.turn_ms, members, index: 0, since_ms: at_ms.min(LAST_MS) }
    }

    /// Returns the turn at a later time, after unused turns have expired.
    #[must_use]
    pub fn at(self, at_ms: u64) -> Turn {
        let expired = at_ms.min(LAST_MS).saturating_sub(self.since_ms) / u64::from(self.turn_ms);
        let index = (u64::from(self.index) + expired) % u64::from(self.members);
        Turn { index: index as u32, since_ms: self.since_ms + expired * u64::from(self.turn_ms), ..self }
    }

    /// Returns the time left in this turn if no member commits, in milliseconds (at least 1). Call it on the
    /// result of [`Turn::at`] for the same time.
    pub fn left_ms(self, at_ms: u64) -> u64 {
        u64::from(self.turn_ms).saturating_sub(at_ms.min(LAST_MS).saturating_sub(self.since_ms)).max(1)
    }

    /// The turn after a commit that was made in this one.
    pub(crate) fn used(self, at_ms: u64) -> Turn {
        let since_ms = at_ms.min(LAST_MS).max(self.since_ms);
        Turn { index: (self.index + 1) % self.members, since_ms, ..self }
    }

    pub(crate) fn encode(turn: Option<Turn>, writer: Writer) -> Writer {
        let Some(Turn { turn_ms, members, index, since_ms }) = turn else { return writer };
        writer.int(turn_ms.into()).int(members.into()).int(index.into()).int(since_ms)
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Turn, DecodeError> {
        let not_zero = |field, expected, value: u64| match value {
            0 => Err(DecodeError::Value { field, expected, got: 0 }),
            value => Ok(value as u32),
        };
        let (bound_ms, bound) = ("10 to 86400000", "1 to 1024");
        let turn_ms = reader.int_to("turn.turn_ms", MAX_TURN_MS.into(), bound_ms)?;
        let turn_ms = not_zero("turn.turn_ms", bound_ms, turn_ms)?;
        let members = reader.int_to("turn.members", MAX_TURN_MEMBERS as u64, bound)?;
        let members = not_zero("turn.members", bound, members)?;
        let index = reader.int_to("turn.index", u64::from(members) - 1, "below the number of members")?;
        let since_ms = reader.int_to("turn.since_ms", LAST_MS, "a time of at most 2^62 ms")?;
        Ok(Turn { turn_ms, members, index: index as u32, since_ms })
    }
}

impl Turns {
    /// Every value is within its bounds, and nobody comes twice.
    pub(crate) fn validate(&self) -> Result<(), Refusal> {
        let bounds = |field, min: u64, max: u64, got: u64| match (min..=max).contains(&got) {
            true => Ok(()),
            false => Err(Refusal::PolicyInvalid { field, min, max, got }),
        };
        bounds("policy.turns.turn_ms", MIN_TURN_MS.into(), MAX_TURN_MS.into(), self.turn_ms.into())?;
        bounds("policy.turns.order", 1, MAX_TURN_MEMBERS as u64, self.order.len() as u64)?;
        let mut sorted: Vec<&ClientId> = self.order.iter().collect();
        sorted.sort_unstable();
        match sorted.windows(2).any(|pair| pair[0] == pair[1]) {
            true => Err(Refusal::Malformed {
                kind: EntryKind::PolicyChange,
                field: "policy.turns.order",
                expected: "each client once",
                got: "one of them twice",
            }),
            false => Ok(()),
        }
    }
}

/// Only groups that a quorum orders take turns: in a split, a member whose turn it is may be on the other side.
pub(crate) fn only_mls(kind: GroupKind) -> Result<(), Refusal> {
    match kind {
        GroupKind::Mls => Ok(()),
        GroupKind::Demls | GroupKind::Dimls => Err(Refusal::Malformed {
            kind: EntryKind::PolicyChange,
            field: "policy.turns",
            expected: "absent, because the group may be split",
            got: "present",
        }),
    }
}
