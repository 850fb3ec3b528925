//! Proposals and commits (RFC 9420 sections 12.1 and 12.4).

use super::{Extensions, KeyPackage, LeafNode};
use crate::{
    codec::{Reader, at_most, count, items, parts_limit},
    error::Malformed,
};

/// The proposal type SelfRemove of draft-ietf-mls-extensions, which has no content.
pub const SELF_REMOVE: u16 = 10;
/// Leaf indices have 32 bits, so no tree is higher.
const PATH_NODES_MAX: usize = 32;

/// A proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "these are the types and fields of the RFC")]
pub enum Proposal<'a> {
    Add(KeyPackage<'a>),
    Update(LeafNode<'a>),
    Remove(u32),
    PreSharedKey {
        /// The encoded PreSharedKeyID.
        id: &'a [u8],
        /// The usage, if it is a resumption PSK.
        usage: Option<u8>,
        nonce: &'a [u8],
    },
    ReInit {
        group_id: &'a [u8],
        version: u16,
        extensions: Extensions<'a>,
    },
    ExternalInit {
        kem_output: &'a [u8],
    },
    GroupContextExtensions(Extensions<'a>),
    /// A type that RFC 9420 does not define. Its length is unknown, so decoding stops after the type.
    Other(u16),
}

impl<'a> Proposal<'a> {
    pub(crate) fn read(rest: &mut Reader<'a>) -> Result<Self, Malformed> {
        Ok(match rest.u16()? {
            1 => Self::Add(KeyPackage::read(rest)?),
            2 => Self::Update(LeafNode::read(rest)?),
            3 => Self::Remove(rest.u32()?),
            4 => Self::pre_shared_key(rest)?,
            5 => {
                let (group_id, version, _cipher_suite) = (rest.vector()?, rest.u16()?, rest.u16()?);
                Self::ReInit { group_id, version, extensions: Extensions::read(rest)? }
            }
            6 => Self::ExternalInit { kem_output: rest.vector()? },
            7 => Self::GroupContextExtensions(Extensions::read(rest)?),
            other => Self::Other(other),
        })
    }

    fn pre_shared_key(rest: &mut Reader<'a>) -> Result<Self, Malformed> {
        let start = *rest;
        let usage = match rest.u8()? {
            1 => rest.vector().map(|_psk_id| None)?,
            2 => match (rest.u8()?, rest.vector()?, rest.u64()?) {
                (usage @ 1..=3, _group_id, _epoch) => Some(usage),
                _ => return Err(Malformed::Field("a resumption PSK of an unknown usage")),
            },
            _ => return Err(Malformed::Field("a PSK of an unknown type")),
        };
        let nonce = rest.vector()?;
        Ok(Self::PreSharedKey { id: rest.since(start), usage, nonce })
    }

    /// Decodes an encoding that has been decoded before.
    pub(crate) fn reread(encoded: &'a [u8]) -> Self {
        Self::read(&mut Reader(encoded)).expect("the proposal was decoded before it was stored")
    }

    /// Whether every client supports the proposal type, so that capabilities omit it (RFC 9420 section 7.2).
    pub(crate) fn is_default_type(kind: u16) -> bool {
        (1..=7).contains(&kind)
    }
}

/// An entry of a commit's list of proposals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalOrRef<'a> {
    /// An encoded proposal.
    Proposal(&'a [u8]),
    /// A ProposalRef.
    Reference(&'a [u8]),
    /// A proposal of a type that RFC 9420 does not define. Decoding stops after the type.
    Other(u16),
}

impl<'a> ProposalOrRef<'a> {
    pub(crate) fn read(rest: &mut Reader<'a>) -> Result<Self, Malformed> {
        match rest.u8()? {
            1 => {
                let start = *rest;
                Ok(match Proposal::read(rest)? {
                    Proposal::Other(kind) => Self::Other(kind),
                    _ => Self::Proposal(rest.since(start)),
                })
            }
            2 => rest.vector().map(Self::Reference),
            _ => Err(Malformed::Field("neither a proposal nor a reference")),
        }
    }
}

/// A commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Commit<'a> {
    pub(crate) proposals: &'a [u8],
    /// False if it includes, by value, a proposal of a type that RFC 9420 does not define.
    pub is_standard: bool,
    /// The committer's new keys.
    pub path: Option<UpdatePath<'a>>,
}

impl<'a> Commit<'a> {
    pub(crate) fn read(rest: &mut Reader<'a>) -> Result<Self, Malformed> {
        let limit = parts_limit(rest.0.len());
        let (proposals, mut is_standard) = (rest.vector()?, true);
        for (index, entry) in items(proposals, ProposalOrRef::read).enumerate() {
            at_most(index + 1, limit, "proposals in a commit of this length")?;
            if let ProposalOrRef::Other(_) = entry? {
                is_standard = false;
                break;
            }
        }
        let path = rest.is_present()?.then(|| UpdatePath::read(rest)).transpose()?;
        Ok(Self { proposals, is_standard, path })
    }
}

/// An UpdatePath (RFC 9420 section 7.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UpdatePath<'a> {
    /// The committer's new leaf.
    pub leaf_node: LeafNode<'a>,
    nodes: &'a [u8],
}

impl<'a> UpdatePath<'a> {
    fn read(rest: &mut Reader<'a>) -> Result<Self, Malformed> {
        let (leaf_node, nodes) = (LeafNode::read(rest)?, rest.vector()?);
        count(nodes, (PATH_NODES_MAX, "nodes in an UpdatePath"), PathNode::read)?;
        Ok(Self { leaf_node, nodes })
    }

    /// The nodes, from the leaf to the root.
    pub fn nodes(&self) -> impl Iterator<Item = PathNode<'a>> + use<'a> {
        items(self.nodes, PathNode::read).flatten()
    }
}

/// An UpdatePathNode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PathNode<'a> {
    /// The node's new public key.
    pub encryption_key: &'a [u8],
    /// The number of encrypted path secrets.
    pub ciphertexts: usize,
}

impl<'a> PathNode<'a> {
    fn read(rest: &mut Reader<'a>) -> Result<Self, Malformed> {
        let (encryption_key, list) = (rest.vector()?, rest.vector()?);
        let limit = (parts_limit(list.len()), "ciphertexts in a list of this length");
        Ok(Self { encryption_key, ciphertexts: count(list, limit, |ciphertext| ciphertext.skip(2))? })
    }
}
