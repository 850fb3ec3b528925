//! Substitute GroupInfos, with which a resync depends on nothing that the author of an invalid commit has published.
//!
//! An external commit needs the group's public state, an `external_pub` and the signature of a member. A member can supply the last two
//! itself. Nobody has the private key of its `external_pub`, so the others cannot process the commit. They resync from the GroupInfo that
//! comes with it, as they would after any invalid commit.

use std::collections::BTreeSet;

use concordat_proto::gateway::v1::GetGroupInfoResponse;
use group_log::{GroupKind, group_info};
use openmls::prelude::{
    MlsGroup,
    tls_codec::{Deserialize, Serialize, VLByteSlice, VLBytes},
};
use openmls_rust_crypto::RustCrypto;
use openmls_traits::{crypto::OpenMlsCrypto, random::OpenMlsRand, signatures::Signer};
use public_group::{
    Suite, Tree,
    wire::{
        GroupContext, GroupInfo, LeafNode, Message, TreeNode,
        extension_type::{EXTERNAL_PUB, RATCHET_TREE},
        tree_nodes,
    },
};

use super::{External, identity::Identity};
use crate::{demls::limits::EPOCH_EXTENSION, store::Resync};

/// The public part of a state, as an unsigned GroupInfo.
pub(crate) fn public_state(mls: &MlsGroup) -> Option<Vec<u8>> {
    let context = mls.public_group().group_context().tls_serialize_detached().ok()?;
    let tag = mls.confirmation_tag().tls_serialize_detached().ok()?;
    let tag = VLBytes::tls_deserialize_exact(tag).ok()?;
    group_info::unsigned(
        (&context, tag.as_slice()),
        &mls.export_ratchet_tree().tls_serialize_detached().ok()?,
    )
}

/// Whether the creator of the group is still a member, and uses another library. Such a program may publish no GroupInfos on purpose, and
/// may be unable to resync. A creator gains nothing by pretending this, because it may delete the group anyway.
pub(crate) fn is_run_by_another_program(held: &Resync, creator: &[u8]) -> bool {
    let Some(state) = State::read(&held.public_state) else { return false };
    let mut leaves = state.leaves().filter(|(_, leaf)| leaf.credential.content == creator).peekable();
    leaves.peek().is_some() && leaves.all(|(_, leaf)| !leaf.capabilities.is_of_client_library())
}

/// What ties the state that a gateway offers to this client's group, if no known member has signed a leaf of it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Link {
    None,
    /// The client is stuck at a commit in its own log, and the state must have its leaf. The commit may have replaced every signed leaf.
    /// Only a gateway can forge both, and it could as well copy a signed leaf from the real tree.
    OwnLeaf,
    /// The app trusts the gateway.
    Trusted,
}

/// The substitutes to try for the head `at`, best first: for the state that the gateway has `offered`, and for the one that this client
/// `held`.
pub(crate) fn substitutes(
    crypto: &RustCrypto,
    me: &Identity,
    (at, offered): (&External, &GetGroupInfoResponse),
    held: &Resync,
    link: Link,
) -> Vec<External> {
    let required: BTreeSet<&[u8]> = offered.required_members.iter().map(|id| &id[..]).collect();
    let substitute = |state: State<'_>| {
        let is_removed =
            |leaf: &LeafNode<'_>| !required.is_empty() && !required.contains(leaf.credential.content);
        let removed =
            Vec::from_iter(state.leaves().filter(|(_, leaf)| is_removed(leaf)).map(|(index, _)| index));
        let group_info = state.sign(crypto, me, at, &removed)?;
        Some(External { group_info, self_removes: Vec::new(), ..at.clone() })
    };
    let own = State::read(&held.public_state);
    // An older state may have members whose removal this client has seen.
    let oldest = own.map_or(0, |own| own.info.context.epoch);
    let newer = State::read(&offered.group_info).filter(|state| state.info.context.epoch >= oldest);
    let own_leaf = |state: Option<State<'_>>| {
        state?.leaf_of(me).map(|(index, leaf)| (index, leaf.encryption_key.to_vec()))
    };
    let is_linked = link == Link::Trusted
        || (link == Link::OwnLeaf && own_leaf(own).is_some_and(|leaf| Some(leaf) == own_leaf(newer)));
    // This client's own signature on the substitute proves nothing.
    let is_vouched = |external: &External| {
        is_linked || external.read().is_ok_and(|published| held.members.vouches_for_tree(crypto, &published))
    };
    let own = own.filter(|_| offered.accepts_any_state);
    newer.and_then(substitute).filter(is_vouched).into_iter().chain(own.and_then(substitute)).collect()
}

/// The public state in a GroupInfo. Nothing is verified: the external commit does that.
#[derive(Clone, Copy)]
struct State<'a> {
    info: GroupInfo<'a>,
    tree: &'a [u8],
}

impl<'a> State<'a> {
    /// OpenMLS would reject the whole GroupInfo for one malformed extension.
    fn read(bytes: &'a [u8]) -> Option<Self> {
        let (Message::GroupInfo(info), _) = Message::read(bytes).ok()? else { return None };
        Some(State { info, tree: group_info::tree(bytes)? })
    }

    fn leaves(self) -> impl Iterator<Item = (u32, LeafNode<'a>)> {
        let nodes = tree_nodes(self.tree, false).into_iter().flatten();
        (0..).zip(nodes.step_by(2)).filter_map(|(index, node)| match node {
            Ok(TreeNode::Leaf(leaf)) => Some((index, leaf)),
            _ => None,
        })
    }

    fn leaf_of(self, me: &Identity) -> Option<(u32, LeafNode<'a>)> {
        self.leaves().find(|(_, leaf)| leaf.signature_key == me.signature_key())
    }

    /// A GroupInfo that puts this state, without the `removed` leaves, into the epoch of `at`. `None` if this client has no leaf in it.
    fn sign(self, crypto: &RustCrypto, me: &Identity, at: &External, removed: &[u32]) -> Option<Vec<u8>> {
        let (signer, _) = self.leaf_of(me).filter(|(index, _)| !removed.contains(index))?;
        let tree = Tree::decode(Suite::try_from(self.info.context.cipher_suite).ok()?, self.tree).ok()?;
        let tree = tree.without_leaves(removed).ok()?;
        let (tree_hash, tree) = (tree.hash(), tree.encode());
        let suite = me.ciphersuite();
        let seed = zeroize::Zeroizing::new(crypto.random_vec(suite.hash_length()).ok()?);
        let key = crypto.derive_hpke_keypair(suite.hpke_config(), &seed).ok()?.public;
        let key = VLByteSlice(&key).tls_serialize_detached().ok()?;
        let dmls_epoch = vec![0; suite.hash_length()];
        let mut extensions = vec![(RATCHET_TREE, &tree[..]), (EXTERNAL_PUB, &key[..])];
        extensions.extend((at.kind == GroupKind::Demls).then_some((EPOCH_EXTENSION, &dmls_epoch[..])));
        let context = GroupContext { epoch: at.epoch, tree_hash: &tree_hash, ..self.info.context }.encode();
        let sign = |content: &[u8]| me.signer().sign(content).ok();
        group_info::encode((&context, self.info.confirmation_tag), &extensions, signer, sign)
    }
}
