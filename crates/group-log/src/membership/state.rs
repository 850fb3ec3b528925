//! The inputs of a decision: a state of a group, and what is known about accounts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;

use crate::{ids::ClientId, merge::Replica, roles::Roles, roster::Handshakes};

/// When a participant joined the group. An earlier stay is more senior.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stay {
    /// The participant's first epoch.
    pub epoch: u64,
    /// The order among participants who joined in the same epoch.
    pub order: u32,
}

/// Why a leaf is due according to the group's own history. A mark is permanent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Mark {
    /// The leaf's device has a newer leaf, or was replaced on a branch that lost. Voiding the commit that
    /// added the newer leaf clears this mark.
    Superseded = 1,
    /// The leaf, or its owner's last live leaf, proposed its own removal.
    Left = 2,
    /// The leaf or its owner was removed by a commit that was voided or lost.
    Removed = 3,
    /// The leaf was added while the directory was unreachable, and failed the check afterwards.
    Unproven = 4,
}

impl Mark {
    /// The mark with this number.
    pub fn from_index(index: u32) -> Option<Mark> {
        [Mark::Superseded, Mark::Left, Mark::Removed, Mark::Unproven]
            .into_iter()
            .find(|mark| *mark as u32 == index)
    }
}

/// The service's record of a leaf. It survives key updates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    /// The device's generation when the leaf was added. `None` if nothing proved that the leaf is the device's,
    /// because the directory was not queried or had no such account. The leaf's key then decides.
    pub generation: Option<u64>,
    /// When the leaf's owner joined the group.
    pub stay: Stay,
    /// Set once it is due.
    pub mark: Option<Mark>,
}

impl Stamp {
    /// Adds a mark. A leaf that is out stays out for its first reason.
    pub(super) fn mark_as(&mut self, mark: Option<Mark>) {
        self.mark = self.mark.filter(|old| *old != Mark::Superseded).or(mark).or(self.mark);
    }
}

/// Why a leaf is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Due {
    /// Its device was revoked, signed out, evicted or replaced.
    Retired,
    /// Its account was deleted.
    Erased,
    /// See [`Mark::Superseded`].
    Superseded,
    /// See [`Mark::Left`].
    Left,
    /// See [`Mark::Removed`].
    Removed,
    /// See [`Mark::Unproven`].
    Unproven,
    /// A branch that lost has removed it ([`fork`](crate::fork)).
    Owed,
}

/// A leaf of the ratchet tree.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leaf {
    /// `None` if its credential names no client.
    pub client: Option<ClientId>,
    /// Its signature key.
    pub key: Bytes,
    /// `None` for a leaf that predates stamps, and always on clients.
    pub stamp: Option<Stamp>,
    /// Its removal is owed.
    pub is_owed: bool,
    /// True if the service has listed the leaf as due. For clients, which see neither stamps nor accounts.
    pub is_listed_as_due: bool,
}

impl Leaf {
    /// A leaf without a stamp.
    pub fn new(client: Option<ClientId>, key: Bytes) -> Self {
        Leaf { client, key, stamp: None, is_owed: false, is_listed_as_due: false }
    }
}

/// What is known of the ratchet tree.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Tree {
    /// Its leaves by index. For a handshake without proposals, the sender's leaf is enough.
    Known(BTreeMap<u32, Leaf>),
    /// The group does not publish its tree, so members are identified by client id.
    #[default]
    Hidden,
    /// The group publishes its tree, but the tree cannot be rebuilt now.
    Lost,
}

/// The ways in which a non-participant can join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Doors {
    /// True if only members have seen this epoch's GroupInfo. False after a removal, because the removed
    /// member receives it with the commit.
    pub group_info_is_secret: bool,
    /// True if the group accepts join requests.
    pub takes_join_requests: bool,
    /// True if the author's owner was in the group before, with any device.
    pub was_member: bool,
}

impl Default for Doors {
    fn default() -> Self {
        Doors { group_info_is_secret: true, takes_join_requests: false, was_member: false }
    }
}

/// One state of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct State {
    /// Its epoch.
    pub epoch: u64,
    /// The clients that have a leaf.
    pub members: Arc<BTreeSet<ClientId>>,
    /// Its leaves.
    pub tree: Tree,
    /// The roles in the GroupContext.
    pub roles: Option<Roles>,
    /// People banned by a commit that was voided. They stay banned until the roles are next set.
    pub held_bans: BTreeSet<ClientId>,
    /// Whether its handshakes are verified.
    pub handshakes: Handshakes,
    /// The ways in which a non-participant can join.
    pub doors: Doors,
    /// The roster of a DeMLS group. Any member may move the tree towards it, and a submission needs its permission too.
    #[doc(hidden)]
    pub merged: Option<Arc<Replica>>,
}

impl State {
    /// A state with these leaves and roles.
    pub fn with_leaves(epoch: u64, leaves: BTreeMap<u32, Leaf>, roles: Option<Roles>) -> Self {
        let members = Arc::new(leaves.values().filter_map(|leaf| leaf.client.clone()).collect());
        State { epoch, members, tree: Tree::Known(leaves), roles, ..State::default() }
    }

    /// A state whose tree is hidden.
    pub fn with_members(epoch: u64, members: Arc<BTreeSet<ClientId>>) -> Self {
        State { epoch, members, ..State::default() }
    }
}

/// The status of one generation of a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Life {
    /// It is in use, or was replaced so recently that its successor may not have joined yet.
    Current,
    /// It was revoked, signed out, evicted or replaced.
    Retired,
    /// Its account was deleted.
    Erased,
}

/// A question to the directory: may `adder` give `client` a leaf with this key?
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyQuery {
    /// The client that gets the leaf.
    pub client: ClientId,
    /// The signature key, or empty to check only for blocks.
    pub key: Bytes,
    /// The client that adds the leaf.
    pub adder: ClientId,
}

/// Whether a signature key belongs to a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// The current device has uploaded a KeyPackage with it.
    Uploaded,
    /// The person has no account and has never uploaded a KeyPackage, so nothing is known.
    NoAccount,
    /// The current device has not uploaded it.
    Absent,
}

/// The directory's answer to a [`KeyQuery`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyCheck {
    /// The caller can query the directory but has not done so yet.
    NotAsked,
    /// The caller cannot reach the directory.
    Unreachable,
    /// The client's owner has blocked the adder's owner.
    Blocked,
    /// The directory answered.
    Answered {
        /// Whether the key belongs to the device.
        proof: Proof,
        /// The generation of the current device with that name.
        generation: u64,
    },
}

/// What is known about accounts.
pub trait Accounts {
    /// Returns the status of this generation of a device.
    fn life(&self, client: &ClientId, generation: u64) -> Life;

    /// The generation of the current device under this name; `None` if there is none.
    fn generation(&self, client: &ClientId) -> Option<u64>;

    /// Returns the directory's answer to the query.
    fn check(&self, query: &KeyQuery) -> KeyCheck;
}

/// For clients, which know nothing about the accounts of others.
#[derive(Clone, Copy, Debug)]
pub struct NoAccounts;

impl Accounts for NoAccounts {
    fn life(&self, _: &ClientId, _: u64) -> Life {
        Life::Current
    }

    fn generation(&self, _: &ClientId) -> Option<u64> {
        Some(0)
    }

    fn check(&self, _: &KeyQuery) -> KeyCheck {
        KeyCheck::Unreachable
    }
}
