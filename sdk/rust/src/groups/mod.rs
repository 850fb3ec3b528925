//! The protocols of the three kinds of group. An operation reads and writes the store within one transaction.

pub(crate) mod common;
pub(crate) mod demls;
pub(crate) mod dimls;
pub(crate) mod mls;
