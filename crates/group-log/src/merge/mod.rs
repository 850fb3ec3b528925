//! Who should be in a `demls` group, and with which role, whichever branch has won.
//!
//! The [`Roster`] is a fold over the [decisions](Decision) in the log, those on losing branches included:
//!
//! > An act counts if the roster so far permits it to its author. It replaces the values that it has seen. Of
//! > the values that remain in a [`Register`], the most restrictive holds.
//!
//! Authority follows the order of the reports, so a branch from an old state has no power that the log has
//! taken away. What a decision has [`Seen`] only settles conflicts. A gateway without a quorum continues the
//! fold over its queue, in a [`Provisional`] roster.
//!
//! Members then [repair](Roster::repair) the [`Tree`]. A repair is no decision, so the roster does not depend on
//! when members run. Only a replica that has missed a decision [follows](Roster::follow) its repair,
//! and it leaves to others the removals that it [doubts](Roster::doubts_exclusion_of).
//!
//! Gateways and clients each keep a [`Replica`], into which they fold every [`Handshake`].

mod absence;
mod codec;
mod decision;
mod doubt;
mod handshake;
mod notice;
mod provisional;
mod register;
mod repetition;
mod replica;
mod roster;
mod standing;
mod statement;
mod succession;
mod tree;
mod unjudged;

pub use self::{
    decision::{Act, Author, Decision, Device, Person, Seen},
    handshake::{Handshake, Purpose},
    notice::{Notice, Refusal},
    provisional::Provisional,
    register::{MAX_CONCURRENT_WRITES, Register},
    replica::{AuthorDevice, Outcome, Replica},
    roster::{MAX_EXCLUDED_DEVICES, MAX_OBSOLETE_REGISTERS, Roster},
    standing::Standing,
    statement::{SignedStatement, Statement, authenticated_data_without_statement, split_authenticated_data},
    succession::Succession,
    tree::Tree,
};
