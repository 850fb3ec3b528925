//! DeMLS groups through forks, each rule of a client as a story: the network is cut by hand.

mod deadlines;
mod deletion;
mod following;
mod history;
mod idle;
mod people;
mod repairs;
mod resync;
mod roles;
mod running;
pub(crate) mod story;
