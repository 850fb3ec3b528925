//! Groups that need no order.

mod attacker;
mod links;
mod session;
mod world;
