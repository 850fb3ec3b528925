//! Who may delete a group, and how many groups a client may have.
//!
//! Deleting takes away entries that other members may not have read. So it is the right of the creator, who may also shorten the group's
//! retention. Other members get it once the group has been closed for so long that everybody could read it to its end.

use crate::{ClientId, Head, StateId};

/// Days after the close of a group from which every member may delete it.
pub const CLOSED_DAYS: u64 = 30;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Why a group is not deleted, not created, or not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Denied {
    /// The answer to everything that concerns a deleted group.
    #[error("the group was deleted with its log: create another one")]
    Deleted,
    /// A create names the id of a deleted group. Its former members would take the new group for theirs.
    #[error("a group with this id was deleted, and its id is not given out again: choose another id")]
    IdWasUsed,
    /// The author of a create has too many groups.
    #[error(
        "this client has created {limit} groups that still exist, which is its quota: delete some (DeleteGroup), or ask the operator to \
         raise --quota-client-groups"
    )]
    Quota {
        /// Groups that it may have.
        limit: u32,
    },
    /// Others may not have read the log.
    #[error(
        "only its creator may delete a group, unless it has been closed for {CLOSED_DAYS} days: ask the creator or the operator, or close \
         the group and call again then"
    )]
    NotCreator,
    /// The client may have been removed since its gateway looked.
    #[error("the group has gone on meanwhile, and nothing was deleted: call again")]
    StateChanged,
    /// The client may have been removed on a branch.
    #[error(
        "the group has branches to bring together or removals to repeat, and nothing was deleted: sync, commit, and call again"
    )]
    RemovalsUndecided,
}

/// What is known of a group beside its head.
#[derive(Clone, Copy, Debug, Default)]
pub struct Facts<'a> {
    /// The author of its first entry.
    pub creator: Option<&'a ClientId>,
    /// When it was closed, in milliseconds since 1970.
    pub closed_at_ms: Option<u64>,
    /// A DeMLS group collects branches, or owes removals.
    pub has_undecided_removals: bool,
}

/// Whether a client that is a member in `state` may delete the group at `now_ms`.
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

/// Whether a client of whose groups `existing` exist may create another. A `limit` of 0 is none.
pub fn may_create(existing: u64, limit: u32) -> Result<(), Denied> {
    if limit > 0 && existing >= limit.into() { Err(Denied::Quota { limit }) } else { Ok(()) }
}
