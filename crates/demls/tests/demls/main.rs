//! DeMLS groups with real MLS. The search through memory needs a process of its own.
#![allow(clippy::unwrap_used, reason = "a panic is the report")]

mod common;
mod forward_secrecy;
mod groups;
mod public_keys;
mod states;
mod traps;
mod vectors;
