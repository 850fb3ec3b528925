//! The state that the fork rules read in addition to [`View`], and the changes that they produce.

use std::collections::BTreeMap;

use crate::{
    content::Content,
    fork::{
        facts::LeafId,
        marks::Mark,
        state::{Candidate, ForkState, Recorded},
    },
    ids::{EntryId, StateId},
    membership::LostRemovals,
    roles::Roles,
    rules::Change,
    view::View,
};

/// The stored state of one DeMLS group. Every call but `candidates` is one lookup.
pub trait ForkView: View {
    /// The group's fork state; the default if nothing was stored.
    fn fork(&self) -> Result<ForkState, Self::Error>;

    /// Returns the log's record of an entry, or of the state of the create.
    fn recorded(&self, id: &EntryId) -> Result<Option<Recorded>, Self::Error>;

    /// An entry that waits for the close.
    fn candidate(&self, id: &EntryId) -> Result<Option<Candidate>, Self::Error>;

    /// All entries that wait for the close, by ordinal. Read once in a close.
    fn candidates(&self) -> Result<Vec<Candidate>, Self::Error>;

    /// The payload of an entry that waits for the close.
    fn candidate_content(&self, id: &EntryId) -> Result<Option<Content>, Self::Error>;

    /// Returns `true` if the leaf is a member at the head.
    fn is_member(&self, leaf: &LeafId) -> Result<bool, Self::Error>;

    /// The roles in the head's state, or in the state after a candidate. With `None`, the default, no commit is
    /// [overruled](super::Applied::overruled). A replica that only follows a log keeps the default.
    fn roles(&self, _state: &StateId) -> Result<Option<Roles>, Self::Error> {
        Ok(None)
    }

    /// Whether a member may resync while removals are owed. The default is `false`, as before feature level 13.
    fn admits_resyncs(&self) -> Result<bool, Self::Error> {
        Ok(false)
    }

    /// Whether any external commit may precede the owed removals. The default is `false`, as before feature level 15.
    fn admits_joins(&self) -> Result<bool, Self::Error> {
        Ok(false)
    }

    /// The removals of a commit that is a candidate, or is in the report that is being applied. Called only if
    /// there are [`roles`](Self::roles). With `None`, the commit is overruled.
    fn lost_removals(&self, _commit: &EntryId) -> Result<Option<LostRemovals>, Self::Error> {
        Ok(None)
    }
}

/// The changes made by one command. Store them atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForkChange {
    /// New entries of the canonical log, in order.
    pub appended: Vec<Appended>,
    /// The new fork state, if it changed.
    pub fork: Option<ForkState>,
    /// For [`ForkView::recorded`]. Never deleted, never overwritten.
    pub recorded: BTreeMap<EntryId, Recorded>,
    /// True if all candidates are dropped before new ones are added. Their payloads stay, because the log
    /// refers to them.
    pub candidates_cleared: bool,
    /// New candidates.
    pub candidates: Vec<Candidate>,
    /// The previously unknown entries of the report, whose payloads must be stored, each with its index in
    /// the report.
    pub kept: BTreeMap<EntryId, usize>,
    /// For [`ForkView::is_member`]: leaves that are members now (true) or no longer (false).
    pub members: BTreeMap<LeafId, bool>,
}

/// A new entry of the canonical log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Appended {
    /// What to store for it.
    pub change: Change,
    /// Where its payload is.
    pub payload: Payload,
}

/// Where the payload of a new entry is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// In the submission that is being applied.
    Submission,
    /// In the current or an earlier report, under this entry id.
    Reported(EntryId),
    /// The mark itself is the payload.
    Mark(Mark),
}
