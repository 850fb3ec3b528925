//! Groups that need no order.
#![allow(clippy::unwrap_used, reason = "a panic is the report")]

mod attacker;
mod links;
mod session;
mod world;
