//! Real clients with real MLS in one process, over networks in memory that lose, delay and repeat what they carry.
#![allow(clippy::unwrap_used, reason = "a panic is the report")]

mod branches;
mod dimls;
mod splits;
mod support;
