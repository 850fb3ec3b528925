//! The roster's fold, against a reference that knows the whole causal history.

mod absences;
mod invariants;
mod late;
mod limits;
mod reference;
mod repairs;
mod replicas;
mod search;
mod stories;
mod succession;
mod world;
