//! Immutable subtrees with cached hashes (RFC 9420 section 7.8).

use std::sync::{Arc, OnceLock};

use crate::{
    codec::{Reader, Sink},
    suite::{Digest, Suite},
    wire::{LeafNode, ParentNode},
};

/// The position of a subtree: it covers 2^`height` leaves, starting with the leaf `first`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) first: u32,
    pub(super) height: u32,
}

impl Span {
    pub(super) fn width(self) -> u32 {
        1 << self.height
    }

    pub(super) fn is_leaf(self) -> bool {
        self.height == 0
    }

    pub(super) fn halves(self) -> [Self; 2] {
        let height = self.height - 1;
        [Self { first: self.first, height }, Self { first: self.first + (1 << height), height }]
    }

    /// 0 if `leaf` is in the left half, 1 if it is in the right half.
    pub(super) fn side_of(self, leaf: u32) -> usize {
        usize::from(leaf >= self.halves()[1].first)
    }

    /// The index of the subtree's root in the array representation.
    pub(super) fn node_index(self) -> usize {
        2 * self.first as usize + self.width() as usize - 1
    }

    /// The part of `sorted` whose leaf indices are in this span.
    pub(super) fn select<T>(self, sorted: &[T], leaf: impl Fn(&T) -> u32) -> &[T] {
        let before = |bound| sorted.partition_point(|item| leaf(item) < bound);
        &sorted[before(self.first)..before(self.first + self.width())]
    }
}

/// A node and everything below it. The states of successive epochs share all nodes that a commit did not change.
///
/// A node does not store its position. It keeps that position for life, so that its cached hash stays valid.
#[derive(Debug, Default)]
pub(super) struct Node {
    /// The encoded LeafNode or ParentNode. Empty if the node is blank.
    pub(super) data: Box<[u8]>,
    /// `None` for a leaf, and for a subtree that is entirely blank. Blank regions therefore use no memory.
    pub(super) children: Option<[Arc<Node>; 2]>,
    /// Non-blank leaves in the subtree.
    pub(super) members: u32,
    /// The length of the node's resolution (RFC 9420 section 4.1.1).
    pub(super) resolution: u32,
    /// The encoded size of the subtree's non-blank nodes, including their type octets.
    pub(super) bytes: u32,
    hash: OnceLock<[u8; 48]>,
}

fn encoded_bytes(data: &[u8]) -> u32 {
    if data.is_empty() { 0 } else { u32::try_from(data.len() + 1).unwrap_or(u32::MAX) }
}

impl Node {
    pub(super) fn leaf(data: &[u8]) -> Arc<Self> {
        let members = u32::from(!data.is_empty());
        Arc::new(Self {
            data: data.into(),
            members,
            resolution: members,
            bytes: encoded_bytes(data),
            ..Self::default()
        })
    }

    pub(super) fn parent(node: Option<ParentNode<'_>>, children: [Arc<Self>; 2]) -> Arc<Self> {
        let ([left, right], data) = (&children, node.map(|node| node.encode()).unwrap_or_default());
        let bytes = encoded_bytes(&data).saturating_add(left.bytes).saturating_add(right.bytes);
        Arc::new(Self {
            members: left.members + right.members,
            resolution: node
                .map_or(left.resolution + right.resolution, |node| 1 + node.unmerged_leaves.len() as u32),
            children: (bytes > 0).then_some(children),
            data,
            bytes,
            hash: OnceLock::new(),
        })
    }

    /// The children of a node that is not a leaf.
    pub(super) fn split(&self) -> [Arc<Self>; 2] {
        self.children.clone().unwrap_or_default()
    }

    /// The content of a node at height 0.
    pub(super) fn as_leaf(&self) -> Option<LeafNode<'_>> {
        LeafNode::read(&mut Reader(&self.data)).ok()
    }

    /// The content of a node above height 0.
    pub(super) fn as_parent(&self) -> Option<ParentNode<'_>> {
        ParentNode::read(&mut Reader(&self.data)).ok()
    }

    pub(super) fn hash(&self, suite: Suite, span: Span) -> Digest {
        let compute = || match &self.children {
            _ if span.is_leaf() => leaf_hash(suite, span.first, &self.data),
            Some(children) => inner_hash(
                suite,
                &self.data,
                [0, 1].map(|side| children[side].hash(suite, span.halves()[side])),
            ),
            None => blank_hash(suite, span),
        };
        Digest { padded: *self.hash.get_or_init(|| compute().padded), suite }
    }
}

fn put_optional(out: &mut impl Sink, data: &[u8]) {
    out.put(&[u8::from(!data.is_empty())]);
    out.put(data);
}

/// The tree hash of a leaf.
pub(super) fn leaf_hash(suite: Suite, index: u32, data: &[u8]) -> Digest {
    suite.hash(|input| {
        input.put(&[1]);
        input.put(&index.to_be_bytes());
        put_optional(input, data);
    })
}

/// The tree hash of a parent.
pub(super) fn inner_hash(suite: Suite, data: &[u8], children: [Digest; 2]) -> Digest {
    suite.hash(|input| {
        input.put(&[2]);
        put_optional(input, data);
        children.iter().for_each(|child| input.put_vector(child));
    })
}

fn blank_hash(suite: Suite, span: Span) -> Digest {
    match span.is_leaf() {
        true => leaf_hash(suite, span.first, &[]),
        false => inner_hash(suite, &[], span.halves().map(|half| blank_hash(suite, half))),
    }
}
