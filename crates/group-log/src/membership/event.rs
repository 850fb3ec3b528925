//! The events that the membership rules decide, independent of any MLS library.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Leaf;
use crate::{
    ids::ClientId,
    roles::{Right, Roles},
    roster::Sender,
};

/// An event that affects a group's membership.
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
    /// A group is created. The state is its predecessor's if a ReInit named the group, and the default
    /// otherwise.
    Create(Create),
    /// A member closes or deletes the group, or changes its policy.
    Call {
        /// The authenticated caller.
        author: ClientId,
        /// The permission that the call requires in a group with roles.
        right: Right,
    },
}

/// How a handshake reached the party that decides it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Route {
    /// From its authenticated author.
    Submitted,
    /// From a member that claims that the author created it on a branch.
    Uploaded,
    /// The handshake was accepted on a branch and can no longer be rejected. A leaf that fails its check is
    /// marked as due.
    Recorded,
    /// A member is planning the handshake or reading it from the log. Checks that need the service's data are
    /// skipped.
    Audited,
}

/// A commit or a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Handshake {
    /// The submitter.
    pub author: ClientId,
    /// How the handshake arrived.
    pub route: Route,
    /// False for a standalone proposal, which produces no new state.
    pub is_commit: bool,
    /// Its sender type.
    pub sender: Sender,
    /// What is known of its content.
    pub evidence: Evidence,
    /// The recipients of its Welcome.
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
    /// The client whose inbox receives the Welcome.
    pub client: ClientId,
    /// The KeyPackageRef.
    pub reference: Bytes,
}

/// What the GroupInfo of a commit or a create provides for a resync.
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
    /// The handshake was verified against the state in which it was created.
    Verified(Effect),
    /// The handshake has proposals that only members understand, so its signature is not checked. Its
    /// readable proposals explain the changes to the tree.
    Plausible(Effect),
    /// The handshake has proposals that only members understand, and its tree is missing or not explained by
    /// the readable proposals.
    Unexplained(Claim),
    /// The handshake is public, but the state has no tree to verify it against.
    Unchecked {
        /// The members after it.
        claim: Claim,
        /// The maximum number of leaves that its proposals can remove.
        removes_at_most: usize,
    },
    /// It is a PrivateMessage.
    Private(Claim),
}

/// The committer's unverified claim: the clients in the tree of its GroupInfo, if there is one.
pub type Claim = Option<BTreeSet<ClientId>>;

/// The effect of a handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effect {
    /// The signer.
    pub origin: Origin,
    /// The proposals, except those that affect no other member: Update, PreSharedKey and ExternalInit.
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
    /// The leaf index. The default is the leftmost blank leaf (RFC 9420 section 7.7).
    pub index: Option<u32>,
    /// The KeyPackageRef by which the Welcome names it, if that is known.
    pub reference: Option<Bytes>,
    /// A commit adds it at its own client's request, whose sender a gateway has authenticated.
    pub is_requested: bool,
}

impl NewLeaf {
    /// A leaf whose index and reference are not known.
    pub fn new(client: Option<ClientId>, key: Bytes) -> Self {
        NewLeaf { client, key, index: None, reference: None, is_requested: false }
    }
}

/// One proposal of a handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The proposer, who needs the permission.
    pub by: Proposer,
    /// The proposal's effect.
    pub act: Act,
}

/// The author of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proposer {
    /// The signer of the handshake itself.
    Signer,
    /// The leaf with this index, in an earlier entry.
    Leaf(u32),
    /// A non-member, in an earlier entry. The committer needs the permission.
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
    /// Ends the group in favor of a successor.
    ReInit,
    /// A proposal that cannot be verified, in a group that has or is getting roles.
    Unknown,
}

/// The extensions of a GroupContext.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extensions {
    /// The roles in these extensions.
    pub roles: Option<Roles>,
    /// The extension of the roles is a required capability.
    pub requires_roles: bool,
    /// True if anything else differs from the previous state, including other required capabilities.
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
    /// The recipients of its Welcome.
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
