//! The array representation of a ratchet tree (RFC 9420 sections 7.1 and 12.4.3.3).

use super::{LeafNode, extensions::only_vector};
use crate::{
    codec::{Reader, Sink, at_most, header_bytes, items, parts_limit},
    error::Malformed,
};

/// A parent node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParentNode<'a> {
    pub(crate) encryption_key: &'a [u8],
    pub(crate) parent_hash: &'a [u8],
    /// Big-endian leaf indices, which sort like the numbers that they encode.
    pub(crate) unmerged_leaves: &'a [[u8; 4]],
}

impl<'a> ParentNode<'a> {
    pub(crate) fn read(rest: &mut Reader<'a>) -> Result<Self, Malformed> {
        Ok(Self {
            encryption_key: rest.vector()?,
            parent_hash: rest.vector()?,
            unmerged_leaves: rest.numbers()?,
        })
    }

    pub(crate) fn encode(&self) -> Box<[u8]> {
        let parts = [self.encryption_key, self.parent_hash, self.unmerged_leaves.as_flattened()];
        let length = parts.iter().map(|part| header_bytes(part.len()) + part.len()).sum();
        let mut out = Vec::with_capacity(length);
        parts.iter().for_each(|part| out.put_vector(part));
        out.into()
    }
}

/// An entry of the array.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "these are the node types of the RFC")]
pub enum TreeNode<'a> {
    Blank,
    Leaf(LeafNode<'a>),
    Parent(ParentNode<'a>),
}

/// Decodes the content of a `ratchet_tree` extension, node by node. The first error ends the iteration.
///
/// `is_bounded` limits the number of nodes in proportion to the input's length. A tree that was stored after many removals may exceed
/// that limit.
///
/// # Errors
/// Fails if the input is not exactly one vector.
pub fn tree_nodes(
    extension: &[u8],
    is_bounded: bool,
) -> Result<impl Iterator<Item = Result<TreeNode<'_>, Malformed>>, Malformed> {
    let limit = if is_bounded { parts_limit(extension.len()) } else { usize::MAX };
    let mut count: usize = 0;
    Ok(items(only_vector(extension)?, move |rest| {
        // The level of a node is the number of trailing ones in its index.
        let level = count.trailing_ones();
        count += 1;
        at_most(count, limit, "nodes, blank ones included, in a ratchet tree of this length")?;
        if !rest.is_present()? {
            return Ok(TreeNode::Blank);
        }
        match (rest.u8()?, level) {
            (1, 0) => LeafNode::read(rest).map(TreeNode::Leaf),
            (2, 1..) => {
                let parent = ParentNode::read(rest)?;
                at_most(
                    parent.unmerged_leaves.len(),
                    1 << level,
                    "unmerged leaves of a parent at this level",
                )?;
                Ok(TreeNode::Parent(parent))
            }
            _ => Err(Malformed::Field("a node whose type does not match its position in the tree")),
        }
    }))
}
