//! Who is in a group, by leaf and by client.

use std::collections::BTreeSet;

use group_log::{ClientId, merge::Device};
use openmls::{
    prelude::{LeafNodeIndex, MlsGroup, Proposal, QueuedProposal, RatchetTreeIn, Sender},
    treesync::LeafNodeSource,
};

use super::identity::client_id_of;
use crate::limits::LARGE_GROUP_MEMBERS;

/// Leaf and client id of every member.
pub(crate) fn members(mls: &MlsGroup) -> Vec<(LeafNodeIndex, Vec<u8>)> {
    mls.members().map(|m| (m.index, client_id_of(&m.credential).to_vec())).collect()
}

pub(crate) fn device_of(client: &[u8], signature_key: &[u8]) -> Option<Device> {
    Some(Device::with_key(ClientId::new(client.to_vec()).ok()?, signature_key))
}

/// The leaves that name a client, from left to right.
pub(crate) fn devices(mls: &MlsGroup) -> impl Iterator<Item = (LeafNodeIndex, Device)> {
    let leaves = mls.treesync().full_leaves();
    leaves.filter_map(|(index, leaf)| {
        Some((index, device_of(client_id_of(leaf.credential()), leaf.signature_key().as_slice())?))
    })
}

pub(crate) fn is_large(mls: &MlsGroup) -> bool {
    mls.treesync().full_leaves().nth(LARGE_GROUP_MEMBERS - 1).is_some()
}

/// The client ids of all members.
pub(crate) fn identities(mls: &MlsGroup) -> BTreeSet<Vec<u8>> {
    members(mls).into_iter().map(|(_, id)| id).collect()
}

/// A leaf as far as it says whether its client has to be invited again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Seat {
    pub(crate) signature_key: Vec<u8>,
    /// Nobody has seen the client act since it was added.
    pub(crate) untouched: bool,
    /// The next commit removes it: it has asked for that, or another member has.
    pub(crate) leaving: bool,
}

/// The leaves of a client.
pub(crate) fn seats(mls: &MlsGroup, client: &[u8]) -> Vec<Seat> {
    let leaving = proposed_for_removal(mls);
    let leaves = mls.treesync().full_leaves().filter(|(_, leaf)| client_id_of(leaf.credential()) == client);
    leaves
        .map(|(index, leaf)| Seat {
            signature_key: leaf.signature_key().as_slice().to_vec(),
            untouched: matches!(leaf.leaf_node_source(), LeafNodeSource::KeyPackage(_)),
            leaving: leaving.contains(&index),
        })
        .collect()
}

/// Leaves that this client has beside the one that it acts with: those of phones that are lost.
pub(crate) fn former_leaves(mls: &MlsGroup, me: &[u8]) -> Vec<LeafNodeIndex> {
    let own = mls.own_leaf_index();
    members(mls).into_iter().filter(|(leaf, id)| *leaf != own && id == me).map(|(leaf, _)| leaf).collect()
}

/// Whether `client` has a leaf beside the `removed` ones.
pub(crate) fn keeps_a_leaf(mls: &MlsGroup, client: &[u8], removed: &BTreeSet<LeafNodeIndex>) -> bool {
    mls.treesync()
        .full_leaves()
        .any(|(index, leaf)| !removed.contains(&index) && client_id_of(leaf.credential()) == client)
}

/// A leaf that the service says must go.
pub(crate) struct DueLeaf {
    pub(crate) client: Vec<u8>,
    /// Its index and signature key. `None` means all leaves of the client: the service does not see the tree, or is too old.
    pub(crate) place: Option<(u32, Vec<u8>)>,
    /// Removing it only repeats or completes an earlier commit.
    pub(crate) was_removed: bool,
}

/// Those of the `listed` leaves that this state has. The service may speak of another state, where an index means another leaf.
pub(crate) fn due_leaves<'a>(
    mls: &MlsGroup,
    listed: impl IntoIterator<Item = &'a DueLeaf>,
) -> BTreeSet<LeafNodeIndex> {
    let listed: BTreeSet<_> = listed
        .into_iter()
        .map(|due| (&due.client[..], due.place.as_ref().map(|(index, key)| (*index, &key[..]))))
        .collect();
    let leaves = mls.treesync().full_leaves().filter(|(index, leaf)| {
        let (client, place) =
            (client_id_of(leaf.credential()), (index.u32(), leaf.signature_key().as_slice()));
        listed.contains(&(client, None)) || listed.contains(&(client, Some(place)))
    });
    leaves.map(|(index, _)| index).collect()
}

/// The leaves that a waiting proposal of a member removes.
pub(crate) fn proposed_for_removal(mls: &MlsGroup) -> BTreeSet<LeafNodeIndex> {
    let mut all = leaving(mls);
    all.extend(mls.pending_proposals().filter_map(|queued| match (queued.sender(), queued.proposal()) {
        (Sender::Member(_), Proposal::Remove(remove)) => Some(remove.removed()),
        _ => None,
    }));
    all
}

/// The leaves that have asked to be removed.
fn leaving(mls: &MlsGroup) -> BTreeSet<LeafNodeIndex> {
    mls.pending_proposals().filter_map(leaver).collect()
}

/// The leaf that asks to be removed by this proposal.
pub(crate) fn leaver(queued: &QueuedProposal) -> Option<LeafNodeIndex> {
    match (queued.sender(), queued.proposal()) {
        (Sender::Member(leaf), Proposal::Remove(remove)) if remove.removed() == *leaf => Some(*leaf),
        (Sender::Member(leaf), Proposal::SelfRemove) => Some(*leaf),
        _ => None,
    }
}

/// The clients that have asked to be removed.
pub(crate) fn leaving_clients(mls: &MlsGroup) -> Vec<Vec<u8>> {
    leaving(mls)
        .into_iter()
        .filter_map(|leaf| Some(client_id_of(&mls.member_at(leaf)?.credential).to_vec()))
        .collect()
}

/// Every member has asked to leave, so that nobody is left to commit it.
pub(crate) fn is_deserted(mls: &MlsGroup) -> bool {
    let leaving = leaving(mls);
    mls.members().all(|member| leaving.contains(&member.index))
}

/// Whether a leaf in a ratchet tree belongs to a client, or to one of its keys. Nothing is verified yet: whoever joins with it does that.
pub(crate) fn has_leaf(tree: &RatchetTreeIn, is_own: impl Fn(&[u8], &[u8]) -> bool) -> bool {
    tree.leaves().any(|leaf| is_own(client_id_of(leaf.credential()), leaf.signature_key().as_slice()))
}
