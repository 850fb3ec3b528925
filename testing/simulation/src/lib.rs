//! Whole clusters in one process: the shipping nodes, gateways and clients on simulated machines, where every event follows from a seed.
//!
//! [`machine`] gives them threads that take turns, clocks and disks, [`wire`] a network. [`world`] starts and ends them, [`plan`] draws what
//! goes wrong, [`cases`] has trouble that is written out, and [`rules`] watches what must always hold. [`people`] talk over real clients,
//! [`dishonest`] cheats, [`policies`] takes turns, and [`story`] is a run from its beginning to the check of everything that clients were told. A [`voyage`] is a run
//! with sites on thin lines, [`merges`] one in which members and roles change across partitions, and [`regions`] one with several cells.
//! Nothing in a node, a gateway or a client knows that it is simulated.

// The future that starts a node is nested too deeply for the default.
#![recursion_limit = "256"]
#![cfg(target_os = "linux")]

pub mod cases;
pub mod dishonest;
pub mod machine;
pub mod merges;
pub mod people;
pub mod plan;
pub mod policies;
pub mod regions;
pub mod rules;
pub mod slow_links;
pub mod slow_voters;
pub mod story;
pub mod unordered;
pub mod voyage;
pub mod wire;
pub mod world;
