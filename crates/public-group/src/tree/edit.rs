//! The changes that a commit makes to the tree (RFC 9420 sections 7.5, 7.7 and 12.3).

use std::sync::Arc;

use super::{HEIGHT_MAX, Node, Span, Tree};
use crate::{
    codec::Sink,
    error::{Invalid, ensure},
    suite::{Digest, Suite},
    wire::{LeafNode, LeafSource, ParentNode, PathNode, UpdatePath},
};

/// A leaf index and the leaf's new encoding, which is empty for a removal.
type Change<'a> = (u32, &'a [u8]);

/// What a changed leaf does to the parents on its direct path.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Parents {
    Blank,
    ListAsUnmerged,
}

impl Tree {
    /// The tree after Remove proposals for these leaves.
    ///
    /// # Errors
    /// Fails if a leaf is blank, or is named twice.
    pub fn without_leaves(mut self, leaves: &[u32]) -> Result<Self, Invalid> {
        self.replace_leaves(&Vec::from_iter(leaves.iter().map(|index| (*index, None))))?;
        Ok(self)
    }

    /// Applies Update (`Some`) and Remove (`None`) proposals for distinct leaves, and then truncates the tree.
    pub(crate) fn replace_leaves(&mut self, leaves: &[(u32, Option<LeafNode<'_>>)]) -> Result<(), Invalid> {
        let mut changes: Vec<Change<'_>> =
            leaves.iter().map(|(index, leaf)| (*index, leaf.map_or(&[][..], |leaf| leaf.encoded))).collect();
        changes.sort_unstable_by_key(|(index, _)| *index);
        ensure(changes.is_sorted_by(|a, b| a.0 < b.0), Invalid::LeafChangedTwice)?;
        ensure(changes.iter().all(|(index, _)| self.leaf(*index).is_some()), Invalid::BlankLeaf)?;
        self.root = change(&self.root, self.span(), &changes, Parents::Blank);
        while self.height > 0
            && let [left, right] = self.root.split()
            && right.members == 0
        {
            (self.root, self.height) = (left, self.height - 1);
        }
        Ok(())
    }

    /// Adds leaves at the leftmost blank positions, and returns their indices in ascending order.
    pub(crate) fn add_leaves(&mut self, leaves: &[LeafNode<'_>]) -> Result<Vec<u32>, Invalid> {
        while self.members() + leaves.len() > self.span().width() as usize {
            ensure(self.height < HEIGHT_MAX, Invalid::Full)?;
            self.root = Node::parent(None, [Arc::clone(&self.root), Arc::default()]);
            self.height += 1;
        }
        let mut indices = Vec::with_capacity(leaves.len());
        find_blank_leaves(&self.root, self.span(), leaves.len(), &mut indices);
        let changes: Vec<Change<'_>> =
            indices.iter().zip(leaves).map(|(index, leaf)| (*index, leaf.encoded)).collect();
        self.root = change(&self.root, self.span(), &changes, Parents::ListAsUnmerged);
        Ok(indices)
    }

    /// Merges an UpdatePath of the non-blank leaf `sender`, and checks its length and its parent hash.
    pub(crate) fn merge_path(&mut self, sender: u32, path: &UpdatePath<'_>) -> Result<(), Invalid> {
        let mut merge =
            Merge { suite: self.suite, sender, leaf: &path.leaf_node, nodes: path.nodes().collect() };
        self.root = merge.descend(&self.root, self.span(), &[])?;
        Ok(())
    }

    /// The number of ciphertexts that each node of an UpdatePath of `sender` needs, from the leaf to the root. The sorted leaves `added`
    /// receive the path secret in the Welcome instead.
    pub(crate) fn ciphertext_counts(&self, sender: u32, added: &[u32]) -> Vec<usize> {
        let (mut node, mut span, mut counts) = (&self.root, self.span(), Vec::new());
        while let Some(children) = &node.children {
            let (side, halves) = (span.side_of(sender), span.halves());
            let resolution = children[1 - side].resolution as usize;
            if resolution > 0 {
                counts.push(resolution.saturating_sub(halves[1 - side].select(added, |leaf| *leaf).len()));
            }
            (node, span) = (&children[side], halves[side]);
        }
        counts.reverse();
        counts
    }
}

/// The subtree with `changes`, which are sorted and lie within `span`.
fn change(node: &Arc<Node>, span: Span, changes: &[Change<'_>], parents: Parents) -> Arc<Node> {
    let Some((_, data)) = changes.first() else { return Arc::clone(node) };
    if span.is_leaf() {
        return Node::leaf(data);
    }
    let (children, halves) = (node.split(), span.halves());
    let children = [0, 1].map(|side| {
        change(&children[side], halves[side], halves[side].select(changes, |(index, _)| *index), parents)
    });
    let Some(parent) = node.as_parent().filter(|_| parents == Parents::ListAsUnmerged) else {
        return Node::parent(None, children);
    };
    let mut unmerged = parent.unmerged_leaves.to_vec();
    unmerged.extend(changes.iter().map(|(index, _)| index.to_be_bytes()));
    unmerged.sort();
    Node::parent(Some(ParentNode { unmerged_leaves: &unmerged, ..parent }), children)
}

/// Appends the leftmost blank leaves of a subtree to `found`, until that has `wanted` entries.
fn find_blank_leaves(node: &Node, span: Span, wanted: usize, found: &mut Vec<u32>) {
    if found.len() == wanted || node.members == span.width() {
        return;
    }
    match &node.children {
        Some(children) => {
            children
                .iter()
                .zip(span.halves())
                .for_each(|(child, half)| find_blank_leaves(child, half, wanted, found));
        }
        None => found.extend((span.first..span.first + span.width()).take(wanted - found.len())),
    }
}

/// The parent hash of `parent` whose copath child has the original tree hash `sibling` (RFC 9420 section 7.9).
pub(super) fn parent_hash(suite: Suite, parent: &ParentNode<'_>, sibling: &[u8]) -> Digest {
    suite.hash(|input| {
        [parent.encryption_key, parent.parent_hash, sibling].iter().for_each(|part| input.put_vector(part))
    })
}

/// Parent hashes chain from the root down to the leaf, so an UpdatePath is merged in that direction.
struct Merge<'a> {
    suite: Suite,
    sender: u32,
    leaf: &'a LeafNode<'a>,
    /// The path nodes that are not merged yet. The one nearest to the root is last.
    nodes: Vec<PathNode<'a>>,
}

impl Merge<'_> {
    /// `above` is the parent hash of the nearest merged node above, or empty if there is none.
    fn descend(&mut self, node: &Node, span: Span, above: &[u8]) -> Result<Arc<Node>, Invalid> {
        if span.is_leaf() {
            ensure(self.nodes.is_empty(), Invalid::PathLength)?;
            let LeafSource::Commit { parent_hash } = self.leaf.source else {
                return Err(Invalid::LeafSource);
            };
            return ensure(parent_hash == above, Invalid::ParentHash).map(|()| Node::leaf(self.leaf.encoded));
        }
        let (mut children, side, halves) = (node.split(), span.side_of(self.sender), span.halves());
        // The filtered direct path omits a node whose copath child has an empty resolution.
        if children[1 - side].resolution == 0 {
            children[side] = self.descend(&children[side], halves[side], above)?;
            return Ok(Node::parent(None, children));
        }
        let encryption_key = self.nodes.pop().ok_or(Invalid::PathLength)?.encryption_key;
        let parent = ParentNode { encryption_key, parent_hash: above, unmerged_leaves: &[] };
        let hash = parent_hash(self.suite, &parent, &children[1 - side].hash(self.suite, halves[1 - side]));
        children[side] = self.descend(&children[side], halves[side], &hash)?;
        Ok(Node::parent(Some(parent), children))
    }
}
