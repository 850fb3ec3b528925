//! Verifies the parent nodes of a tree that was received whole (RFC 9420 sections 7.9.2 and 12.4.3.1).
//!
//! The work for one parent is bounded by the size of its subtree, so the total is the size of the tree times its height.

use super::{
    Node, Span, Tree,
    edit::parent_hash,
    node::{inner_hash, leaf_hash},
};
use crate::{
    error::{Invalid, ensure},
    suite::{Digest, Suite},
    wire::{LeafSource, ParentNode},
};

/// Sorted, encoded leaf indices.
type Unmerged<'a> = &'a [[u8; 4]];

fn within(span: Span, leaves: Unmerged<'_>) -> Unmerged<'_> {
    span.select(leaves, |leaf| u32::from_be_bytes(*leaf))
}

impl Tree {
    /// Checks the unmerged leaves and the parent hash of every non-blank parent.
    ///
    /// # Errors
    /// Returns the first violation.
    pub fn verify_parents(&self) -> Result<(), Invalid> {
        // Parent hashes are defined only for consistent lists of unmerged leaves.
        check_unmerged(&self.root, self.span(), &[])?;
        for (node, span) in self.nodes().filter(|(_, span)| !span.is_leaf()) {
            let (Some(parent), Some(children)) = (node.as_parent(), &node.children) else { continue };
            let halves = span.halves();
            let is_valid_through = |side: usize| {
                let (child, sibling) = (&children[side], &children[1 - side]);
                let excluded = within(halves[side], parent.unmerged_leaves);
                // No UpdatePath sets a node that has members on one side only (RFC 9420 section 4.1.2).
                sibling.members > 0
                    && child.resolution as usize == excluded.len() + 1
                    && claimed_hash(child, halves[side], excluded).is_some_and(|claimed| {
                        let original =
                            original_hash(self.suite, sibling, halves[1 - side], parent.unmerged_leaves);
                        *claimed == *parent_hash(self.suite, &parent, &original)
                    })
            };
            ensure(is_valid_through(0) != is_valid_through(1), Invalid::ParentHash)?;
        }
        Ok(())
    }
}

/// `inherited` are the leaves of this subtree that the nearest non-blank ancestor lists as unmerged. They must be non-blank, and every
/// non-blank node on the way to them must list them, too.
fn check_unmerged(node: &Node, span: Span, inherited: Unmerged<'_>) -> Result<(), Invalid> {
    let Some(children) = &node.children else {
        return ensure(inherited.is_empty() || node.members > 0, Invalid::UnmergedLeaves);
    };
    let mut listed = inherited;
    if let Some(ParentNode { unmerged_leaves: own, .. }) = node.as_parent() {
        let is_consistent = own.is_sorted_by(|a, b| a < b)
            && within(span, own).len() == own.len()
            && inherited.iter().all(|leaf| own.binary_search(leaf).is_ok());
        ensure(is_consistent, Invalid::UnmergedLeaves)?;
        listed = own;
    }
    children
        .iter()
        .zip(span.halves())
        .try_for_each(|(child, half)| check_unmerged(child, half, within(half, listed)))
}

/// The `parent_hash` field of the one node in the subtree's resolution that is not among the leaves `excluded`.
fn claimed_hash<'a>(node: &'a Node, span: Span, excluded: Unmerged<'_>) -> Option<&'a [u8]> {
    if span.is_leaf() {
        let leaf = node.as_leaf().filter(|_| within(span, excluded).is_empty())?;
        return if let LeafSource::Commit { parent_hash } = leaf.source { Some(parent_hash) } else { None };
    }
    match node.as_parent() {
        Some(parent) => Some(parent.parent_hash),
        None => node
            .children
            .iter()
            .flatten()
            .zip(span.halves())
            .find_map(|(child, half)| claimed_hash(child, half, excluded)),
    }
}

/// The tree hash that a subtree had before the leaves `excluded` were added.
fn original_hash(suite: Suite, node: &Node, span: Span, excluded: Unmerged<'_>) -> Digest {
    let excluded = within(span, excluded);
    if excluded.is_empty() {
        return node.hash(suite, span);
    }
    let Some(children) = &node.children else { return leaf_hash(suite, span.first, &[]) };
    let data = node.as_parent().map(|parent| {
        let others = parent.unmerged_leaves.iter().filter(|leaf| excluded.binary_search(leaf).is_err());
        ParentNode { unmerged_leaves: &others.copied().collect::<Vec<_>>(), ..parent }.encode()
    });
    let hashes = [0, 1].map(|side| original_hash(suite, &children[side], span.halves()[side], excluded));
    inner_hash(suite, &data.unwrap_or_default(), hashes)
}
