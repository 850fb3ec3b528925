//! One DeMLS group and everything that may happen to it: several states side by side, the canonical log followed strictly in order,
//! branches read as they come, and what is owed after a branch has lost.
//!
//! No network: an operation works on a [`BranchWork`] inside one transaction of the state file, which holds all of it or nothing.

mod backlog;
mod branch;
mod commit;
mod create;
mod fallback;
mod follow;
mod former;
mod history;
mod join;
mod late_removals;
mod lost_additions;
mod names;
mod process;
mod readers;
mod repair;
mod send;
#[cfg(test)]
mod tests;
mod work;

pub(crate) use self::{
    branch::learn,
    commit::{answered_provisionally, build_commit},
    create::create,
    fallback::{Fallback, gateway_is_behind},
    follow::{Followed, apply},
    join::{join_external, join_welcome},
    late_removals::late_removals,
    readers::Obstacle,
    repair::{owe, owed_removals},
    send::{answered, encrypt},
    work::{BranchWork, OpenStates},
};
