//! What the gateway understands of MLS: it reads what is on the wire, and holds public handshakes against the public state of a group. It
//! holds no secrets, and reads no log: `validation` does.

mod credential;
mod crypto;
mod effect;
mod evidence;
pub mod footprint;
mod key_package;
mod outline;
mod parse;
mod public_state;
mod replay;
mod resync;
mod unknown;

pub use credential::client_of;
pub use effect::TreeView;
pub(crate) use evidence::{only_concerns, without_state};
pub use group_log::roster::Sender;
pub use key_package::{ParsedKeyPackage, key_package};
pub(crate) use outline::Outline;
pub(crate) use parse::stored_group_info;
pub use parse::{
    GroupInfoIn, MessageIn, MessageKind, ParseError, Problem, check_recipients, group_info, message, welcome,
};
pub use public_state::{Checked, CommitInvalid, GroupInfos, Membership, PublicState};
pub(crate) use replay::Step;
pub use unknown::is_self_remove;
