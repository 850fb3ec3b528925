//! What the gateway understands of MLS: it reads what is on the wire, and holds public handshakes against the public state of a group. It
//! holds no secrets, and reads no log: `validation` does.

mod credential;
mod evidence;
pub mod footprint;
mod key_package;
mod outline;
mod parse;
mod public_state;
mod roles;
mod unknown;

pub use credential::client_of;
pub use evidence::{Add, Claim, Effect, Evidence, Leaf};
pub use group_log::roster::Sender;
pub use key_package::{ParsedKeyPackage, key_package};
pub(crate) use outline::Outline;
pub use parse::{
    GroupInfoIn, MessageIn, MessageKind, ParseError, Problem, check_recipients, group_info, message, welcome,
};
pub use public_state::{Checked, CommitInvalid, GroupInfos, Membership, PublicState};
pub use unknown::is_self_remove;
