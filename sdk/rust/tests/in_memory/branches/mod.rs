//! DeMLS groups through forks, each rule of a client as a story: real MLS, the shipping fork rules, a network that is cut by hand.

mod deletion;
mod following;
mod people;
mod repairs;
mod running;
mod story;
