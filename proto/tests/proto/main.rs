//! From the wire to the types of the rules, and back.
#![allow(clippy::unwrap_used, reason = "a panic is the report")]

mod branches;
mod convert;
