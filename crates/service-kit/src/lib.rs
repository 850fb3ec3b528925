//! What both services share: the seams to the outside world (clock, randomness, network) and the plumbing of a well-behaved
//! process (admin HTTP, statuses, tracing, shutdown).
//!
//! The services reach the outside world only through [`clock`], [`rng`] and [`net`], so that a whole cluster can be put into a
//! deterministic simulation by passing in other implementations. Monotonic time is `tokio::time`, which a simulation controls itself.
//!
//! In WebAssembly there is only what needs no sockets, files or threads.

#[cfg(feature = "server")]
pub mod admin;
pub mod backoff;
#[cfg(not(target_family = "wasm"))]
pub mod cache;
#[cfg(not(target_family = "wasm"))]
pub mod channel;
pub mod clock;
#[cfg(not(target_family = "wasm"))]
pub mod cut;
#[cfg(feature = "server")]
mod environment;
#[cfg(feature = "server")]
pub mod health;
#[cfg(not(target_family = "wasm"))]
pub mod keepalive;
#[cfg(feature = "server")]
pub mod kubernetes;
#[cfg(not(target_family = "wasm"))]
pub mod limits;
#[cfg(not(target_family = "wasm"))]
mod linger;
#[cfg(not(target_family = "wasm"))]
pub mod loopback;
#[cfg(feature = "server")]
pub mod metrics;
#[cfg(not(target_family = "wasm"))]
pub mod net;
#[cfg(not(target_family = "wasm"))]
mod open_files;
#[cfg(all(feature = "outbound", not(target_family = "wasm")))]
pub mod outbound;
#[cfg(not(target_family = "wasm"))]
pub mod pacing;
#[cfg(feature = "server")]
pub mod program;
#[cfg(not(target_family = "wasm"))]
pub mod repeats;
#[cfg(not(target_family = "wasm"))]
pub mod resolve;
pub mod rng;
#[cfg(feature = "server")]
pub mod settings;
#[cfg(not(target_family = "wasm"))]
pub mod shutdown;
pub mod status;
#[cfg(not(target_family = "wasm"))]
mod tcp;
#[cfg(feature = "server")]
pub mod telemetry;
#[cfg(not(target_family = "wasm"))]
pub mod text;
#[cfg(feature = "server")]
pub mod thin_line;
#[cfg(not(target_family = "wasm"))]
pub mod timing;
#[cfg(not(target_family = "wasm"))]
pub mod tls;
#[cfg(feature = "server")]
pub mod traces;
