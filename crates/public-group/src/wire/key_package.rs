//! KeyPackages (RFC 9420 section 10).

use super::{Extensions, LeafNode};
use crate::{codec::Reader, error::Malformed};

/// A KeyPackage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "these are the fields of the RFC")]
pub struct KeyPackage<'a> {
    pub version: u16,
    pub cipher_suite: u16,
    pub init_key: &'a [u8],
    pub leaf_node: LeafNode<'a>,
    pub extensions: Extensions<'a>,
    /// Everything before the signature.
    pub(crate) signed: &'a [u8],
    pub(crate) signature: &'a [u8],
    /// The whole structure, which is the input of its KeyPackageRef.
    pub encoded: &'a [u8],
}

impl<'a> KeyPackage<'a> {
    /// The type of the first GREASE extension in its leaf or in its own list.
    pub fn grease(&self) -> Option<u16> {
        self.leaf_node.extensions.grease().or(self.extensions.grease())
    }

    pub(crate) fn read(rest: &mut Reader<'a>) -> Result<Self, Malformed> {
        let start = *rest;
        Ok(Self {
            version: rest.u16()?,
            cipher_suite: rest.u16()?,
            init_key: rest.vector()?,
            leaf_node: LeafNode::read(rest)?,
            extensions: Extensions::read(rest)?,
            signed: rest.since(start),
            signature: rest.vector()?,
            encoded: rest.since(start),
        })
    }
}
