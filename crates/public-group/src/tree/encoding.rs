//! Converts a tree from and to the content of a `ratchet_tree` extension (RFC 9420 section 12.4.3.3).

use std::sync::Arc;

use super::{HEIGHT_MAX, Node, Tree};
use crate::{
    codec::{Sink, header_bytes},
    error::{Malformed, ensure},
    suite::Suite,
    wire::{TreeNode, tree_nodes},
};

/// Builds subtrees from the array representation, which is an in-order traversal.
struct Builder<'a, I: Iterator> {
    nodes: std::iter::Peekable<I>,
    last: TreeNode<'a>,
}

impl<'a, I: Iterator<Item = Result<TreeNode<'a>, Malformed>>> Builder<'a, I> {
    fn next(&mut self) -> Result<TreeNode<'a>, Malformed> {
        let Some(node) = self.nodes.next() else { return Ok(TreeNode::Blank) };
        self.last = node?;
        Ok(self.last)
    }

    fn subtree(&mut self, height: u32) -> Result<Arc<Node>, Malformed> {
        if self.nodes.peek().is_none() {
            return Ok(Arc::default());
        }
        if height > 0 {
            let left = self.subtree(height - 1)?;
            return self.parent_of(left, height - 1);
        }
        Ok(if let TreeNode::Leaf(leaf) = self.next()? { Node::leaf(leaf.encoded) } else { Arc::default() })
    }

    /// Reads the parent and the sibling of `left`, a subtree of this height.
    fn parent_of(&mut self, left: Arc<Node>, height: u32) -> Result<Arc<Node>, Malformed> {
        let parent = if let TreeNode::Parent(parent) = self.next()? { Some(parent) } else { None };
        Ok(Node::parent(parent, [left, self.subtree(height)?]))
    }
}

impl Tree {
    /// Decodes a tree without verifying it. The time is linear in the input, and blank nodes use no memory.
    ///
    /// # Errors
    /// Fails if the input is not a well-formed tree whose last node is non-blank.
    pub fn decode(suite: Suite, extension: &[u8]) -> Result<Self, Malformed> {
        let mut builder = Builder { nodes: tree_nodes(extension, false)?.peekable(), last: TreeNode::Blank };
        let (mut root, mut height) = (builder.subtree(0)?, 0);
        while builder.nodes.peek().is_some() {
            ensure(
                height < HEIGHT_MAX,
                Malformed::TooMany { parts: "leaves in a tree", limit: 1 << HEIGHT_MAX },
            )?;
            (root, height) = (builder.parent_of(root, height)?, height + 1);
        }
        let ends_blank = matches!(builder.last, TreeNode::Blank);
        ensure(!ends_blank, Malformed::Field("a ratchet tree that is empty or ends with a blank node"))?;
        Ok(Self { suite, root, height })
    }

    /// The encoded tree.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.encoded_len());
        out.put_length(self.content_len());
        let mut next = 0;
        for (node, span) in self.nodes() {
            out.resize(out.len() + span.node_index() - next, 0);
            out.put(&[1, if span.is_leaf() { 1 } else { 2 }]);
            out.put(&node.data);
            next = span.node_index() + 1;
        }
        out
    }

    /// The length of [`Tree::encode`], without encoding the tree.
    pub fn encoded_len(&self) -> usize {
        let content = self.content_len();
        header_bytes(content) + content
    }

    /// Each node has a presence octet.
    fn content_len(&self) -> usize {
        self.node_count() + self.root.bytes as usize
    }

    /// The number of nodes up to the last non-blank one.
    pub(super) fn node_count(&self) -> usize {
        let (mut node, mut span) = (&self.root, self.span());
        while let Some(children) = &node.children {
            let side = usize::from(children[1].bytes > 0);
            if side == 0 && !node.data.is_empty() {
                break;
            }
            (node, span) = (&children[side], span.halves()[side]);
        }
        if node.data.is_empty() { 0 } else { span.node_index() + 1 }
    }
}
