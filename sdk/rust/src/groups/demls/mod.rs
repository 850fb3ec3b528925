//! One DeMLS group and everything that may happen to it: several states side by side, the canonical log followed strictly in order,
//! branches read as they come, and the repairs after a branch has lost.
//!
//! No network: an operation works on a [`BranchWork`] inside one transaction of the state file, which holds all of it or nothing.

mod backlog;
mod branch;
mod branch_roles;
mod carried;
mod commit;
mod create;
mod departures;
mod fallback;
mod follow;
mod former;
mod history;
mod join;
mod left_out;
mod moderation;
mod names;
mod owed;
mod predecessors;
mod process;
mod readers;
mod repair;
mod resends;
mod roster;
mod send;
mod signatures;
mod skipped;
mod skipped_changes;
mod standing;
mod statement;
#[cfg(test)]
mod tests;
mod verdicts;
mod work;

pub(crate) use self::{
    branch::{Learned, learn},
    commit::{answered_provisionally, build_commit},
    create::create,
    fallback::{Fallback, gateway_is_behind},
    follow::{Followed, apply},
    join::{join_external, join_welcome},
    owed::{owe, owed_removals},
    readers::Obstacle,
    send::{answered, encrypt},
    skipped_changes::SkippedChanges,
    work::{BranchWork, OpenStates},
};
