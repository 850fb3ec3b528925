//! The outcomes of fork commands.

use crate::{
    content::GroupKind,
    fork::facts::LeafId,
    ids::{EntryId, StateId},
    refusal::Refusal,
    rules::Decision,
};

/// The outcome of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// A submission was decided, as in a group without branches.
    Decided(Decision),
    /// Branches are being reconciled; resubmit the same bytes soon. This answer is not final and is not
    /// recorded.
    Retry,
    /// The group accepts nothing else until these members are removed; create a commit that removes them.
    /// This answer is not final and is not recorded for the submitted bytes.
    RemoveFirst {
        /// The members that the next commit must remove.
        owed: Vec<LeafId>,
    },
    /// The submission is recorded in the log, but on a branch that lost. This outcome is final.
    OnSide {
        /// Sequence number of the Side or Late entry that lists it.
        seq: u64,
        /// True if it was reported too late.
        late: bool,
    },
    /// A report was processed.
    Reported {
        /// Number of previously unknown entries in the report.
        new: u64,
        /// The collection that is open now, if any.
        collecting: Option<u64>,
    },
    /// A collection was closed.
    Closed {
        /// Entries of branches that are canonical now.
        adopted: u64,
        /// Number of entries on branches that lost.
        sides: u64,
    },
    /// The collection to close is not open.
    NotOpen,
    /// The gateway is registered, by this command or an earlier one.
    Registered {
        /// The stable position now.
        stable: u64,
        /// [`Registration::number`](super::Registration::number), which acknowledgements and the release must name.
        registration: u64,
    },
    /// An acknowledgement, release or eviction was processed.
    Gateways {
        /// The stable position now.
        stable: u64,
    },
    /// The command was rejected, and nothing changed.
    Rejected(Rejection),
}

/// Why a report or a command about a gateway was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// No group has this id.
    #[error("the group does not exist: check its id")]
    GroupNotFound,
    /// This kind of group does not support branches.
    #[error("only DeMLS groups have branches, and this group is {got:?}: do not report on it")]
    WrongKind {
        /// The group's kind.
        got: GroupKind,
    },
    /// An entry's parent is unknown: the report has a gap, or the fork point never existed.
    #[error(
        "entry {entry} was created in state {parent}, which is neither in the log nor in the report: report \
         its ancestors with it"
    )]
    Gap {
        /// The entry.
        entry: EntryId,
        /// The unknown state.
        parent: StateId,
    },
    /// Too many entries in one report.
    #[error("one report has {got} entries, the limit is {limit}: report them in parts")]
    TooMany {
        /// The limit.
        limit: u64,
        /// The actual number.
        got: u64,
    },
    /// The group has reached a limit.
    #[error("{what}: {got}, the limit is {limit}: try again later")]
    Full {
        /// What is being counted.
        what: &'static str,
        /// The limit.
        limit: u64,
        /// The number that the command would reach.
        got: u64,
    },
    /// No gateway could have accepted the entry.
    #[error("entry {entry} cannot be on a branch: {refusal}")]
    Impossible {
        /// The entry.
        entry: EntryId,
        /// The reason.
        refusal: Refusal,
    },
    /// The gateway acknowledged a position beyond the end of the log.
    #[error("position {got} is beyond the last entry {head_seq}: the gateway has followed a different log")]
    PositionAhead {
        /// The last entry.
        head_seq: u64,
        /// The position received.
        got: u64,
    },
    /// The gateway is not registered.
    #[error("the gateway is not registered for the group: register it again")]
    NotRegistered,
    /// The registering gateway has missed the end of some registrations.
    #[error(
        "{departures} registrations of the group have ended, but the request states {got}: register again \
         with departures = {departures}"
    )]
    Overtaken {
        /// How many have ended.
        departures: u64,
        /// The number stated in the command.
        got: u64,
    },
    /// The gateway may not release the group yet.
    #[error(
        "the gateway has acknowledged entries up to {got}, but a commit or a branch follows: acknowledge up \
         to {head_seq} before the release"
    )]
    NotAcknowledged {
        /// The last entry.
        head_seq: u64,
        /// The acknowledged position.
        got: u64,
    },
    /// The gateway does not have enough of the log to be registered.
    #[error("the gateway has the log up to {got}, but must have it up to {stable} before it is registered")]
    NotFollowed {
        /// The stable position.
        stable: u64,
        /// The position received.
        got: u64,
    },
}
