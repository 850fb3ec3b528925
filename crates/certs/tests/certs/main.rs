//! Certificates: their files, connections with them, and what is said if they do not fit.
#![allow(clippy::unwrap_used, reason = "a panic is the report")]

mod chains;
mod explained;
mod files;
mod handshakes;
mod tls;
