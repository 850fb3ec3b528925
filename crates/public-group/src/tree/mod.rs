//! The ratchet tree (RFC 9420 sections 4 and 7), as a persistent binary tree.

mod edit;
mod encoding;
mod node;
#[cfg(test)]
mod vectors;
mod verify;

use std::sync::Arc;

use self::node::{Node, Span};
use crate::{
    codec::Reader,
    suite::{Digest, Suite},
    wire::LeafNode,
};

/// A tree has at most 2^24 leaves, which is far beyond what fits into a message.
const HEIGHT_MAX: u32 = 24;
/// The memory of a node beside its content: the structure, its reference counts, and the allocator's rounding.
const NODE_BYTES: usize = size_of::<Node>() + 2 * size_of::<usize>() + 8;

/// A ratchet tree. Cloning it takes constant time, and a change copies only the paths to the changed leaves.
#[derive(Clone, Debug)]
pub struct Tree {
    suite: Suite,
    root: Arc<Node>,
    height: u32,
}

/// The public keys of a non-blank node.
pub(crate) struct NodeKeys<'a> {
    pub(crate) encryption_key: &'a [u8],
    /// The leaf index and the signature key, if the node is a leaf.
    pub(crate) leaf: Option<(u32, &'a [u8])>,
}

impl Tree {
    fn span(&self) -> Span {
        Span { first: 0, height: self.height }
    }

    /// The tree hash.
    pub fn hash(&self) -> Digest {
        self.root.hash(self.suite, self.span())
    }

    /// The number of non-blank leaves.
    pub fn members(&self) -> usize {
        self.root.members as usize
    }

    /// The leaf with this index, unless it is blank.
    pub fn leaf(&self, index: u32) -> Option<LeafNode<'_>> {
        let (mut node, mut span) = (&*self.root, self.span());
        if index >= span.width() {
            return None;
        }
        while !span.is_leaf() {
            let side = span.side_of(index);
            (node, span) = (&node.children.as_ref()?[side], span.halves()[side]);
        }
        node.as_leaf()
    }

    /// The non-blank leaves with their indices, from left to right.
    pub fn leaves(&self) -> impl Iterator<Item = (u32, LeafNode<'_>)> {
        self.nodes()
            .filter(|(_, span)| span.is_leaf())
            .filter_map(|(node, span)| Some((span.first, node.as_leaf()?)))
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = NodeKeys<'_>> {
        self.nodes().filter_map(|(node, span)| {
            // Both kinds of node start with their encryption key, and a leaf continues with its signature key.
            let mut fields = Reader(&node.data);
            let encryption_key = fields.vector().ok()?;
            Some(NodeKeys {
                encryption_key,
                leaf: span.is_leaf().then_some(span.first).zip(fields.vector().ok()),
            })
        })
    }

    /// The non-blank nodes, in the order of the array representation.
    fn nodes(&self) -> impl Iterator<Item = (&Node, Span)> {
        let mut ancestors = Vec::with_capacity(self.height as usize + 1);
        let mut next = Some((&*self.root, self.span()));
        let in_order = std::iter::from_fn(move || {
            while let Some((node, span)) = next {
                ancestors.push((node, span));
                next = node.children.as_ref().map(|[left, _]| (&**left, span.halves()[0]));
            }
            let (node, span) = ancestors.pop()?;
            next = node.children.as_ref().map(|[_, right]| (&**right, span.halves()[1]));
            Some((node, span))
        });
        in_order.filter(|(node, _)| !node.data.is_empty())
    }

    /// An upper estimate of the memory that the tree uses, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let per_path = 2 * self.height as usize + 1;
        let nodes = (self.node_count() + per_path).min(self.members() * per_path);
        nodes * NODE_BYTES + self.root.bytes as usize
    }
}
