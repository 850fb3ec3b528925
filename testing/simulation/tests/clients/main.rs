//! `mls-client` with real MLS against the shipping gateways and node, with access control, on simulated machines.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a panic is the report")]

mod backlogs;
mod branches;
mod broken_groups;
mod carriers;
mod catching_up;
mod conversation;
mod deferred;
mod deletions;
mod direct;
mod events;
mod evictions;
mod intents;
mod interleavings;
mod invalid_commits;
mod invitations;
mod kinds;
mod large_groups;
mod last_members;
mod late_members;
mod machines;
mod moderation;
mod new_leaves;
mod order;
mod people;
mod regions;
mod reinvitations;
mod returning_members;
mod round_trips;
mod running;
mod slow_commits;
mod splits;
mod statuses;
mod support;
mod timeline_model;
mod timeline_rules;
mod timelines;
mod travellers;
mod welcomes;
