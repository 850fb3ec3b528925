//! One test for each check of a GroupInfo and its ratchet tree, named after its section of RFC 9420.

use public_group::{Invalid, Malformed, Suite, wire::Message};

use crate::support::{
    draft::{Leaf, UNSUPPORTED, required},
    judges::Judges,
    model::Node,
    primitives::vector,
    world::{State, World},
};

const SUITE: Suite = Suite::X25519Aes;

#[track_caller]
fn assert_rejected(expected: Invalid, group_info: &[u8]) {
    let verdict = Judges::load(SUITE, group_info).0;
    assert_eq!(verdict.tracker, Err(expected), "{verdict:?}");
    verdict.assert_consistent();
}

/// The GroupInfo of the sample group after a change. Its tree hash and its signature are correct.
fn changed(change: impl FnOnce(&World, &mut State)) -> Vec<u8> {
    let world = World::sample(SUITE);
    let mut state = world.state.clone();
    change(&world, &mut state);
    state.group_info()
}

fn with_unmerged(node: usize, leaves: &[u32]) -> Vec<u8> {
    changed(|_, state| match &mut state.tree.nodes[node] {
        Node::Parent { unmerged, .. } => *unmerged = leaves.to_vec(),
        other => panic!("{other:?}"),
    })
}

/// Changes leaf 3, which no parent hash covers because it is unmerged.
fn with_leaf(change: impl FnOnce(&World, &mut Leaf)) -> Vec<u8> {
    changed(|world, state| {
        let mut leaf = state.members[&3].clone();
        change(world, &mut leaf);
        state.tree.nodes[6] = Node::Leaf(leaf.encode(3, &[]));
    })
}

#[test]
fn the_sample_is_valid() {
    for group_info in
        [with_unmerged(7, &[3]), with_unmerged(3, &[3]), with_leaf(|_, leaf| leaf.credential.1.push(0))]
    {
        Judges::load(SUITE, &group_info).0.assert_all_accept();
    }
}

#[test]
fn section_7_1_unmerged_leaves_are_sorted_and_distinct() {
    assert_rejected(Invalid::UnmergedLeaves, &with_unmerged(3, &[3, 2]));
    assert_rejected(Invalid::UnmergedLeaves, &with_unmerged(3, &[3, 3]));
}

#[test]
fn section_7_3_the_leaves_of_a_tree_are_valid() {
    assert_rejected(Invalid::LeafSignature, &with_leaf(|w, leaf| leaf.signed_by = Some(w.key())));
    assert_rejected(Invalid::SuiteNotListed, &with_leaf(|_, leaf| leaf.suites.clear()));
    assert_rejected(
        Invalid::DuplicateSignatureKey,
        &with_leaf(|w, leaf| leaf.signer = w.state.members[&6].signer),
    );
    let other_type =
        with_leaf(|_, leaf| (leaf.credential.0, leaf.credential_types) = (UNSUPPORTED, vec![1, UNSUPPORTED]));
    assert_rejected(Invalid::CredentialType, &other_type);
    assert_rejected(
        Invalid::RequiredCapability,
        &changed(|_, state| state.extensions.push(required(&[UNSUPPORTED], &[], &[]))),
    );
}

#[test]
fn section_7_9_2_a_parent_is_covered_by_a_descendant() {
    let other_key = changed(|world, state| {
        if let Node::Parent { key, .. } = &mut state.tree.nodes[7] {
            *key = world.key().public();
        }
    });
    assert_rejected(Invalid::ParentHash, &other_key);
}

#[test]
fn section_7_9_2_a_leaf_that_was_added_later_must_be_listed_as_unmerged() {
    assert_rejected(Invalid::ParentHash, &with_unmerged(7, &[]));
    let smuggled =
        changed(|world, state| state.tree.nodes[14] = Node::Leaf(world.package().leaf.encode(7, &[])));
    assert_rejected(Invalid::ParentHash, &smuggled);
}

#[test]
fn section_12_4_3_1_an_unmerged_leaf_is_a_non_blank_descendant() {
    assert_rejected(Invalid::UnmergedLeaves, &with_unmerged(3, &[3, 4]));
    assert_rejected(Invalid::UnmergedLeaves, &with_unmerged(7, &[3, 7]));
}

#[test]
fn section_12_4_3_1_the_nodes_between_list_an_unmerged_leaf_too() {
    assert_rejected(Invalid::UnmergedLeaves, &with_unmerged(3, &[]));
}

#[test]
fn section_12_4_3_1_the_key_of_a_parent_appears_in_no_other_node() {
    let reused = with_leaf(|world, leaf| {
        if let Node::Parent { key, .. } = &world.state.tree.nodes[7] {
            leaf.encryption_key = key.clone();
        }
    });
    assert_rejected(Invalid::DuplicateEncryptionKey, &reused);
}

#[test]
fn section_12_4_3_1_the_tree_matches_the_tree_hash() {
    let World { state, .. } = World::sample(SUITE);
    let other = World::new(SUITE).state.tree.encode();
    assert_rejected(Invalid::TreeHash, &state.group_info_with(other, 0, state.members[&0].signer));
}

#[test]
fn section_12_4_3_1_a_group_info_is_signed_by_the_member_that_it_names() {
    let World { state, .. } = World::sample(SUITE);
    let naming = |signer| state.group_info_with(state.tree.encode(), signer, state.members[&0].signer);
    assert_rejected(Invalid::GroupInfoSignature, &naming(1));
    assert_rejected(Invalid::UnknownSender, &naming(5));
}

#[test]
fn section_12_4_3_3_a_tree_has_leaves_at_even_positions_and_ends_with_a_non_blank_node() {
    let World { state, .. } = World::new(SUITE);
    let leaf = [vec![1, 1], state.members[&0].encode(0, &[])].concat();
    let with_nodes =
        |nodes: &[&[u8]]| state.group_info_with(vector(&nodes.concat()), 0, state.members[&0].signer);
    Judges::load(SUITE, &with_nodes(&[&leaf])).0.assert_all_accept();
    let blank = Malformed::Field("a ratchet tree that is empty or ends with a blank node");
    assert_rejected(blank.into(), &with_nodes(&[]));
    assert_rejected(blank.into(), &with_nodes(&[&leaf, &[0, 0]]));
    let misplaced = Malformed::Field("a node whose type does not match its position in the tree");
    assert_rejected(misplaced.into(), &with_nodes(&[&leaf, &leaf]));
}

#[test]
fn section_12_4_3_a_group_info_describes_the_epoch_after_its_commit() {
    let mut world = World::sample(SUITE);
    let (_, rival) = world.encode(&world.update(1));
    world.advance(&world.update(1));
    let mut other_tag = world.state.group_info();
    // The tag is followed by the signer and the signature.
    let last_tag_byte = other_tag.len() - 66 - 4 - 1;
    other_tag[last_tag_byte] ^= 1;
    let mismatch = Err(Invalid::GroupInfoMismatch);
    for (bytes, expected) in
        [(world.state.group_info(), Ok(())), (rival.group_info(), mismatch), (other_tag, mismatch)]
    {
        let Ok((Message::GroupInfo(info), _)) = Message::read(&bytes) else { panic!() };
        assert_eq!(world.judges.tracker.epoch().check_group_info(&info), expected);
    }
}
