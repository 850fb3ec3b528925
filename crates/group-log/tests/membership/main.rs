//! The membership rules: an exhaustive search of ten invariants, and single rules that the search does not reach.

#![allow(clippy::unwrap_used)]

mod invariants;
mod moves;
mod released;
mod rules;
mod search;
mod votes;
mod world;
