//! The membership rules: an exhaustive search of their invariants, and single rules that the search does not reach.

#![allow(unreachable_pub, reason = "modules of one test program")]
#![allow(clippy::unwrap_used, reason = "a panic is the report")]

mod invariants;
mod merge;
mod moves;
mod offline;
mod released;
mod rules;
mod search;
mod votes;
mod world;
