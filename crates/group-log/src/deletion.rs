//! Who may delete a group, and how many groups a client may create.
//!
//! Deletion removes entries that other members may not have read. Only the creator, who may also shorten the
//! group's retention, has permission for it at any time. Other members get the permission once the group has
//! been closed long enough for every member to read it to the end.

use crate::{ClientId, Head, StateId};

/// Days after a group is closed until any member may delete it.
pub const CLOSED_DAYS: u64 = 30;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Why a request to delete, create or use a group was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Denied {
    /// The group was deleted. Every request for it gets this error.
    #[error("the group was deleted with its log: create a new group")]
    Deleted,
    /// A create reuses the id of a deleted group, whose former members would mistake the new group for
    /// theirs.
    #[error("a group with this id was deleted, and the id cannot be reused: choose another id")]
    IdWasUsed,
    /// The author of a create has too many groups.
    #[error(
        "this client has reached its quota of {limit} groups: delete some (DeleteGroup), or ask the \
         operator to raise --quota-client-groups"
    )]
    Quota {
        /// The client's group quota.
        limit: u32,
    },
    /// The caller is not the creator, and other members may not have read the log yet.
    #[error(
        "only its creator may delete a group, unless it has been closed for {CLOSED_DAYS} days: ask the \
         creator or the operator, or close the group and retry after that time"
    )]
    NotCreator,
    /// The client may have been removed since its gateway checked.
    #[error("the group changed during the request and was not deleted: retry")]
    StateChanged,
    /// The client may have been removed on a branch.
    #[error(
        "the group has unreconciled branches or pending removals and was not deleted: sync, commit, and \
         retry"
    )]
    RemovalsUndecided,
}

/// The inputs of a deletion decision, in addition to the head.
#[derive(Clone, Copy, Debug, Default)]
pub struct Facts<'a> {
    /// The author of its first entry.
    pub creator: Option<&'a ClientId>,
    /// When it was closed, in milliseconds since 1970.
    pub closed_at_ms: Option<u64>,
    /// True if a DeMLS group is collecting branches or has owed removals.
    pub has_undecided_removals: bool,
}

/// Checks whether a client that is a member in `state` may delete the group at `now_ms`.
pub fn may_delete(
    head: &Head,
    facts: Facts<'_>,
    client: &ClientId,
    state: &StateId,
    now_ms: u64,
) -> Result<(), Denied> {
    let is_long_closed =
        facts.closed_at_ms.is_some_and(|at| now_ms.saturating_sub(at) >= CLOSED_DAYS * DAY_MS);
    if facts.creator != Some(client) && !is_long_closed {
        return Err(Denied::NotCreator);
    }
    if head.state_id != *state {
        return Err(Denied::StateChanged);
    }
    // In a closed group no commit can settle them any more.
    if facts.has_undecided_removals && head.closed.is_none() {
        return Err(Denied::RemovalsUndecided);
    }
    Ok(())
}

/// Checks whether a client with `existing` groups may create another. A `limit` of 0 means unlimited.
pub fn may_create(existing: u64, limit: u32) -> Result<(), Denied> {
    if limit > 0 && existing >= limit.into() { Err(Denied::Quota { limit }) } else { Ok(()) }
}
