//! What both services share: the seams to the outside world (clock, randomness, network) and the plumbing of a well-behaved
//! process (admin HTTP, statuses, tracing, shutdown).
//!
//! The services reach the outside world only through [`clock`], [`rng`] and [`net`], so that a whole cluster can be put into a
//! deterministic simulation by passing in other implementations. Monotonic time is `tokio::time`, which a simulation controls itself.

#[cfg(feature = "server")]
pub mod admin;
pub mod backoff;
pub mod cache;
pub mod channel;
pub mod clock;
pub mod cut;
#[cfg(feature = "server")]
mod environment;
#[cfg(feature = "server")]
pub mod health;
#[cfg(feature = "server")]
pub mod kubernetes;
pub mod limits;
mod linger;
pub mod loopback;
#[cfg(feature = "server")]
pub mod metrics;
pub mod net;
mod open_files;
#[cfg(feature = "server")]
pub mod outbound;
#[cfg(feature = "server")]
pub mod program;
pub mod repeats;
pub mod resolve;
pub mod rng;
#[cfg(feature = "server")]
pub mod settings;
pub mod shutdown;
pub mod status;
mod tcp;
#[cfg(feature = "server")]
pub mod telemetry;
pub mod text;
pub mod timing;
pub mod tls;
#[cfg(feature = "server")]
pub mod traces;
