//! The rules of a group's log. Those for branches have a program of their own.
#![allow(clippy::unwrap_used, reason = "a panic is the report")]

mod chain;
mod cursors;
mod exhaustive;
mod properties;
mod retention;
mod roster;
mod support;
mod turns;
mod void;
