//! What is decided about, independent of any MLS library.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Leaf;
use crate::{
    ids::ClientId,
    roles::{Right, Roles},
    roster::Sender,
};

/// Something that concerns the membership of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A client without a leaf submits a handshake, which has not been verified yet.
    Request {
        /// The authenticated submitter.
        author: ClientId,
        /// The sender type of the handshake.
        sender: Sender,
    },
    /// A commit or a proposal.
    Handshake(Handshake),
    /// A group begins. The state is that of its predecessor if a ReInit has named it, and the default otherwise.
    Create(Create),
    /// A member closes or deletes the group, or changes its policy.
    Call {
        /// The authenticated caller.
        author: ClientId,
        /// What the call takes in a group with roles.
        right: Right,
    },
}

/// How a handshake has come to the one who decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Route {
    /// From its authenticated author.
    Submitted,
    /// From a member who says that the author made it on a branch.
    Uploaded,
    /// It was accepted on a branch, and cannot be refused any more. A leaf that fails its check is marked as due.
    Recorded,
    /// A member plans it, or reads it in the log. What only the service knows is not checked.
    Audited,
}

/// A commit or a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Handshake {
    /// Who has submitted it.
    pub author: ClientId,
    /// How it has come.
    pub route: Route,
    /// A proposal leads to no state yet.
    pub is_commit: bool,
    /// Its sender type.
    pub sender: Sender,
    /// What is known of its content.
    pub evidence: Evidence,
    /// Whom its Welcome goes to.
    pub recipients: Vec<Recipient>,
    /// Its GroupInfo.
    pub published: Published,
}

impl Handshake {
    /// A handshake without a Welcome and a GroupInfo.
    pub fn new(author: ClientId, route: Route, is_commit: bool, sender: Sender, evidence: Evidence) -> Self {
        let (recipients, published) = Default::default();
        Handshake { author, route, is_commit, sender, evidence, recipients, published }
    }
}

/// A recipient of a Welcome, as the committer names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recipient {
    /// Whose inbox gets it.
    pub client: ClientId,
    /// The KeyPackageRef.
    pub reference: Bytes,
}

/// What the GroupInfo of a commit or a create offers to those who resync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Published {
    /// It has the ratchet tree, or is lean.
    pub has_tree: bool,
    /// It has a usable `external_pub`.
    pub has_external_pub: bool,
}

/// How much is known about a handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// It was verified against the state that it was made in.
    Verified(Effect),
    /// It has proposals that only members understand, so its signature is not checked. Its tree differs from the one before as its
    /// readable proposals say.
    Plausible(Effect),
    /// It has proposals that only members understand, and no tree, or one that the readable proposals do not explain.
    Unexplained(Claim),
    /// It is public, and the state has no tree to hold it against.
    Unchecked {
        /// The members after it.
        claim: Claim,
        /// The most leaves that its proposals can remove.
        removes_at_most: usize,
    },
    /// It is a PrivateMessage.
    Private(Claim),
}

/// The committer's word: the clients in the tree of its GroupInfo, if that has one.
pub type Claim = Option<BTreeSet<ClientId>>;

/// What a handshake does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effect {
    /// Who has signed it.
    pub origin: Origin,
    /// Its proposals, without those that concern nobody else: Update, PreSharedKey and ExternalInit.
    pub proposals: Vec<Proposal>,
}

/// The signer of a handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The leaf with this index.
    Leaf(u32),
    /// The new leaf of an external commit, or of a request to be added.
    Newcomer(NewLeaf),
    /// An external sender.
    External,
}

/// A leaf that enters the tree.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NewLeaf {
    /// `None` if its credential names no client.
    pub client: Option<ClientId>,
    /// Its signature key.
    pub key: Bytes,
    /// Where it lands. By default at the leftmost blank leaf (RFC 9420 section 7.7).
    pub index: Option<u32>,
    /// The KeyPackageRef by which the Welcome names it, if that is known.
    pub reference: Option<Bytes>,
}

impl NewLeaf {
    /// A leaf whose index and reference are not known.
    pub fn new(client: Option<ClientId>, key: Bytes) -> Self {
        NewLeaf { client, key, index: None, reference: None }
    }
}

/// One proposal of a handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// Who needs the right to it.
    pub by: Proposer,
    /// What it does.
    pub act: Act,
}

/// Who has made a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proposer {
    /// The signer of the handshake itself.
    Signer,
    /// The leaf with this index, in an earlier entry.
    Leaf(u32),
    /// Somebody without a leaf, in an earlier entry. The committer needs the right.
    Outsider,
}

/// What a proposal does.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Act {
    /// Adds a leaf.
    Add(NewLeaf),
    /// Removes the leaf with this index.
    Remove(u32),
    /// Replaces the extensions of the GroupContext.
    SetExtensions(Extensions),
    /// Ends the group for a successor.
    ReInit,
    /// It cannot be verified, in a group that has roles or gets some.
    Unknown,
}

/// The extensions of a GroupContext.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extensions {
    /// The roles among them.
    pub roles: Option<Roles>,
    /// The extension of the roles is a required capability.
    pub requires_roles: bool,
    /// Anything else differs from the state before, other required capabilities included.
    pub changes_others: bool,
}

/// The first state of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Create {
    /// The authenticated creator.
    pub author: ClientId,
    /// Its first epoch.
    pub epoch: u64,
    /// The clients in the tree of its GroupInfo.
    pub claim: Claim,
    /// The leaves of that tree, if it could be verified.
    pub leaves: Option<BTreeMap<u32, Leaf>>,
    /// Its extensions, if the tree could be verified.
    pub extensions: Extensions,
    /// Whom its Welcome goes to.
    pub recipients: Vec<Recipient>,
    /// Its GroupInfo.
    pub published: Published,
}

impl Create {
    /// A group whose tree is not verified, without a Welcome.
    pub fn new(author: ClientId, epoch: u64, claim: Claim) -> Self {
        let (leaves, extensions, recipients, published) = Default::default();
        Create { author, epoch, claim, leaves, extensions, recipients, published }
    }
}
