//! Runs the MLS working group's vectors for trees. `crate::vectors` says where the files come from.

use super::{Node, Span, Tree};
use crate::{
    codec::Reader,
    rules::verify_leaf,
    vectors::{bytes, load, supported},
    wire::Proposal,
};

/// Calls `visit` for every node, including the blank ones.
fn visit_all(node: &Node, span: Span, visit: &mut impl FnMut(&Node, Span)) {
    visit(node, span);
    if !span.is_leaf() {
        node.split().iter().zip(span.halves()).for_each(|(child, half)| visit_all(child, half, visit));
    }
}

#[test]
fn tree_math() {
    for vector in load("tree-math") {
        let (whole, mut nodes) = (Span { first: 0, height: vector["n_leaves"].as_u64().unwrap().ilog2() }, 0);
        assert_eq!(vector["root"], whole.node_index());
        visit_all(&Node::default(), whole, &mut |_, span| {
            nodes += 1;
            if !span.is_leaf() {
                let (index, [left, right]) = (span.node_index(), span.halves().map(Span::node_index));
                assert_eq!([&vector["left"][index], &vector["right"][index]], [left, right]);
                assert_eq!([&vector["parent"][left], &vector["sibling"][left]], [index, right]);
            }
        });
        assert_eq!(vector["n_nodes"], nodes);
    }
}

#[test]
fn tree_validation() {
    for (suite, vector) in supported("tree-validation") {
        let tree = Tree::decode(suite, &bytes(&vector["tree"])).unwrap();
        assert_eq!(tree.encode(), bytes(&vector["tree"]));
        visit_all(&tree.root, tree.span(), &mut |node, span| {
            assert_eq!(*node.hash(suite, span), bytes(&vector["tree_hashes"][span.node_index()]));
            assert_eq!(
                node.resolution as usize,
                vector["resolutions"][span.node_index()].as_array().unwrap().len()
            );
        });
        tree.verify_parents().unwrap();
        for (index, leaf) in tree.leaves() {
            verify_leaf(&leaf, &suite.signature_key(leaf.signature_key), &bytes(&vector["group_id"]), index)
                .unwrap();
        }
    }
}

#[test]
fn tree_operations() {
    for (suite, vector) in supported("tree-operations") {
        let mut tree = Tree::decode(suite, &bytes(&vector["tree_before"])).unwrap();
        assert_eq!(*tree.hash(), bytes(&vector["tree_hash_before"]));
        let sender = vector["proposal_sender"].as_u64().unwrap() as u32;
        match Proposal::read(&mut Reader(&bytes(&vector["proposal"]))).unwrap() {
            Proposal::Add(package) => _ = tree.add_leaves(&[package.leaf_node]).unwrap(),
            Proposal::Update(leaf) => tree.replace_leaves(&[(sender, Some(leaf))]).unwrap(),
            Proposal::Remove(leaf) => tree.replace_leaves(&[(leaf, None)]).unwrap(),
            other => panic!("{other:?}"),
        }
        assert_eq!(tree.encode(), bytes(&vector["tree_after"]));
        assert_eq!(*tree.hash(), bytes(&vector["tree_hash_after"]));
    }
}
