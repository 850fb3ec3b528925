//! Events in a client's groups.

use std::fmt;

use concordat_proto::gateway::v1::Mode;
use group_log::{GroupId, StateId};

use super::{LeftReason, Place};

/// An event in a group. It is emitted after its effects are stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The group.
    pub group: GroupId,
    /// The kind of event, with its details.
    pub kind: EventKind,
}

/// The history of a DeMLS group changed before its end: messages moved, or new messages were inserted before
/// known ones. Reload the visible [pages](crate::Client::page).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reordered {
    /// The group.
    pub group: GroupId,
}

/// The kinds of events.
#[derive(Clone, PartialEq, Eq)]
pub enum EventKind {
    /// This client became a member: it created the group, processed a Welcome, or its external commit was
    /// accepted.
    Joined {
        /// The first epoch in which this client is a member.
        epoch: u64,
    },
    /// An application message from another member was decrypted.
    MessageReceived {
        /// The message's local sequence number in the group. In a group that cannot fork, this is the
        /// sequence number of its entry.
        seq: u64,
        /// Whether the message is in the canonical log, on an undecided branch, or on a branch that lost.
        place: Place,
        /// The epoch in which the message was sent.
        epoch: u64,
        /// The identity in the sender's credential, which is also the entry's authenticated author.
        sender: Vec<u8>,
        /// The message content.
        body: Vec<u8>,
    },
    /// A message from this client is in the log.
    MessageSent {
        /// The message's local sequence number in the group. In a group that cannot fork, this is the
        /// sequence number of its entry.
        seq: u64,
        /// Whether the message is in the canonical log, on an undecided branch, or on a branch that lost.
        place: Place,
        /// The epoch in which the message was sent.
        epoch: u64,
        /// The message content.
        body: Vec<u8>,
    },
    /// A message from this client was rejected permanently and will not be retried.
    MessageRefused {
        /// The message content.
        body: Vec<u8>,
        /// The cause and the remedy.
        reason: String,
    },
    /// A message in the log could not be decrypted, or its leaf identifies a different client than the one
    /// that submitted it.
    MessageUnreadable {
        /// The sequence number of the message's entry.
        seq: u64,
        /// The epoch in which the message was sent.
        epoch: u64,
        /// The submitter, as authenticated by the gateway.
        author: Vec<u8>,
        /// Why the message is unreadable.
        reason: String,
    },
    /// A member was added to the group.
    MemberAdded {
        /// The identity in the member's credential.
        member: Vec<u8>,
    },
    /// A member is no longer in the group.
    MemberRemoved {
        /// The identity in the member's credential.
        member: Vec<u8>,
    },
    /// A commit was accepted.
    EpochChanged {
        /// The sequence number of the commit's entry.
        seq: u64,
        /// The new epoch.
        epoch: u64,
        /// The id of the new state.
        state_id: StateId,
        /// The new epoch's authenticator (RFC 9420 section 8.7). It is equal for all members in the same
        /// state.
        authenticator: Vec<u8>,
        /// The committer, as authenticated by the gateway.
        by: Vec<u8>,
    },
    /// This client's commit lost its epoch to another commit.
    Superseded {
        /// The sequence number of the winning commit's entry.
        seq: u64,
        /// The author of the winning commit, as authenticated by the gateway.
        by: Vec<u8>,
    },
    /// A gateway without a quorum accepted a commit. This client has provisionally moved to the resulting
    /// state.
    BranchAdvanced {
        /// The new epoch.
        epoch: u64,
        /// The id of the new state.
        state_id: StateId,
        /// The new epoch's authenticator.
        authenticator: Vec<u8>,
        /// The committer, as authenticated by their gateway.
        by: Vec<u8>,
    },
    /// Branch entries lost or were reported too late. The members who were entitled to them have read them.
    PutAside {
        /// The sequence number of the log entry that records this.
        seq: u64,
        /// The number of affected entries.
        entries: usize,
        /// Whether the entries were reported so late that the states needed to decrypt them may have been
        /// deleted.
        late: bool,
    },
    /// The branch that this client was on lost, and the client rolled back.
    WentBack {
        /// The state before the rollback.
        from: StateId,
        /// The canonical head, or `None` if this client is not a member there and is waiting to be added
        /// again.
        to: Option<StateId>,
    },
    /// States that are no longer needed were deleted, because the log is stable up to a position.
    StatesDeleted {
        /// The sequence number of that position.
        position: u64,
        /// The number of deleted states.
        deleted: usize,
    },
    /// A proposal is waiting to be committed.
    Proposed {
        /// The sequence number of the proposal's entry.
        seq: u64,
    },
    /// The group's policy changed.
    PolicyChanged {
        /// Application messages are accepted for this many epochs before the current one.
        past_epochs: u32,
        /// The maximum length of a turn in milliseconds if members take turns to commit, or `None` if any
        /// member can commit at any time.
        turn_ms: Option<u32>,
    },
    /// The mode in which the gateway serves the group changed.
    ModeChanged {
        /// The new mode.
        mode: Mode,
    },
    /// This client was offline for longer than the log is retained, and rejoined by an external commit. It
    /// will never receive these entries.
    EntriesMissed {
        /// The sequence number of the first missed entry.
        first: u64,
        /// The sequence number of the last missed entry.
        last: u64,
    },
    /// This client is no longer a member. Its secrets for the group were deleted.
    Left {
        /// How the membership ended.
        reason: LeftReason,
    },
    /// The group was closed permanently.
    Closed,
    /// A commit could not be processed. This client cannot follow the group until it rejoins.
    Stuck {
        /// The sequence number of the commit's entry.
        seq: u64,
        /// Why the commit could not be processed.
        reason: String,
    },
    /// A Welcome for this client could not be used. The sender has to invite the client again.
    WelcomeUnusable {
        /// Why the Welcome is unusable.
        reason: String,
    },
    /// The log failed verification, or differs from the log that this client saw before, for example after a
    /// restore. In the second case the client resyncs if it can. Otherwise it stops following the group.
    LogRejected {
        /// The inconsistency that was found.
        reason: String,
    },
}

// What was said must not end up in a log by accident.
impl fmt::Debug for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EventKind::Joined { epoch } => write!(f, "Joined({epoch})"),
            EventKind::MessageReceived { seq, epoch, body, .. } => {
                write!(f, "MessageReceived(seq {seq}, epoch {epoch}, {} bytes)", body.len())
            }
            EventKind::MessageSent { seq, epoch, body, .. } => {
                write!(f, "MessageSent(seq {seq}, epoch {epoch}, {} bytes)", body.len())
            }
            EventKind::MessageRefused { reason, .. } => write!(f, "MessageRefused({reason})"),
            EventKind::MessageUnreadable { seq, epoch, reason, .. } => {
                write!(f, "MessageUnreadable(seq {seq}, epoch {epoch}, {reason})")
            }
            EventKind::MemberAdded { .. } => f.write_str("MemberAdded"),
            EventKind::MemberRemoved { .. } => f.write_str("MemberRemoved"),
            EventKind::EpochChanged { seq, epoch, .. } => write!(f, "EpochChanged(seq {seq}, epoch {epoch})"),
            EventKind::Superseded { seq, .. } => write!(f, "Superseded(by entry {seq})"),
            EventKind::BranchAdvanced { epoch, .. } => write!(f, "BranchAdvanced(epoch {epoch})"),
            EventKind::PutAside { seq, entries, late } => {
                write!(f, "PutAside(seq {seq}, {entries} entries, late: {late})")
            }
            EventKind::WentBack { to, .. } => write!(f, "WentBack(to {to:?})"),
            EventKind::StatesDeleted { position, deleted } => {
                write!(f, "StatesDeleted(position {position}, {deleted} states)")
            }
            EventKind::Proposed { seq } => write!(f, "Proposed(seq {seq})"),
            EventKind::PolicyChanged { past_epochs, .. } => write!(f, "PolicyChanged({past_epochs})"),
            EventKind::ModeChanged { mode } => write!(f, "ModeChanged({mode:?})"),
            EventKind::EntriesMissed { first, last } => write!(f, "EntriesMissed({first} to {last})"),
            EventKind::Left { .. } => f.write_str("Left"),
            EventKind::Closed => f.write_str("Closed"),
            EventKind::Stuck { seq, reason } => write!(f, "Stuck(seq {seq}, {reason})"),
            EventKind::WelcomeUnusable { reason } => write!(f, "WelcomeUnusable({reason})"),
            EventKind::LogRejected { reason } => write!(f, "LogRejected({reason})"),
        }
    }
}
