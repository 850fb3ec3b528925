//! Forges correctly signed groups and handshake messages without any MLS secrets, and submits them to the tracker and to two oracles.
//!
//! A real library refuses to create most invalid messages, and a mutated real message fails at its signature. The forge signs after the
//! fault is in place, so the message reaches the rule under test. The fuzz targets in `testing/fuzz/tracker` include this module.

pub mod bytes;
pub mod draft;
pub mod history;
pub mod judges;
pub mod model;
pub mod primitives;
pub mod world;
