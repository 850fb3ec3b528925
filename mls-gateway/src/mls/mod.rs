//! Connects the crate `public-group` to the gateway: it parses what clients submit, and describes verified handshakes in the terms of the
//! membership rules. This module has no secrets and does not read the log; `validation` does that.

mod admission;
mod allowed_suites;
mod credential;
mod effect;
mod evidence;
mod group_info;
mod key_package;
mod parse;
mod public_state;
mod replay;
mod resync;
mod staged;
#[cfg(test)]
mod tests;

pub(crate) use admission::{admit_demls_commit, admit_dimls_item};
pub use allowed_suites::AllowedSuites;
pub use credential::client_of;
pub use effect::TreeView;
pub(crate) use evidence::{only_concerns, without_state};
pub use group_info::{GroupInfoIn, GroupInfos, group_info};
pub(crate) use group_info::{signed_with_tree, stored_group_info};
pub use group_log::roster::Sender;
pub use key_package::{ParsedKeyPackage, key_package};
pub use parse::{
    MessageIn, MessageKind, ParseError, Problem, check_recipients, is_self_remove, message, welcome,
};
pub(crate) use public_group::wire::Outline;
pub use public_state::{Checked, CommitInvalid, PublicState};
pub(crate) use replay::Step;
pub use staged::Membership;
pub(crate) use staged::SignatureCheck;
