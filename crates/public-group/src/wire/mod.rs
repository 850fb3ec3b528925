//! Borrowed views of the structures of RFC 9420. Decoding works for every cipher suite, and verifies nothing.

mod extensions;
mod group_info;
mod key_package;
mod leaf_node;
mod message;
mod outline;
mod proposal;
mod ratchet_tree;

pub use extensions::{Extensions, RequiredCapabilities, extension_type};
pub use group_info::{GroupContext, GroupInfo, Welcome};
pub use key_package::KeyPackage;
pub use leaf_node::{Capabilities, Credential, LeafNode, LeafSource, TypeList};
pub use message::{Content, ContentType, Header, Message, PublicMessage, Sender};
pub use outline::Outline;
pub use proposal::{Commit, PathNode, Proposal, ProposalOrRef, SELF_REMOVE, UpdatePath};
pub use ratchet_tree::{ParentNode, TreeNode, tree_nodes};

/// The protocol version `mls10`.
pub const MLS10: u16 = 1;
