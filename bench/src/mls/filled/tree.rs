//! A ratchet tree without blank nodes or unmerged leaves (RFC 9420 section 7), with its hashes cached.

use bytes::BufMut;
use openmls::prelude::{HashType, OpenMlsCrypto};
use openmls_rust_crypto::RustCrypto;

const LEAF: u8 = 1;
const PARENT: u8 = 2;

/// Appends a variable-length vector (RFC 9420 section 2.1.2).
pub(super) fn put_vector(out: &mut Vec<u8>, bytes: &[u8]) {
    match bytes.len() {
        length @ 0..64 => out.put_u8(length as u8),
        length @ 64..16384 => out.put_u16(0x4000 | length as u16),
        length => out.put_u32(0x8000_0000 | length as u32),
    }
    out.put_slice(bytes);
}

/// Encodes each part as a variable-length vector.
pub(super) fn vectors(parts: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    parts.iter().for_each(|part| put_vector(&mut out, part));
    out
}

/// An X25519 public key whose private key nobody has.
pub(super) fn random_key() -> [u8; 32] {
    let mut key: [u8; 32] = rand::random();
    key[31] &= 0x7f;
    key
}

/// Nodes are in array order, padded with blank ones to a complete binary tree.
pub(super) struct Tree {
    crypto: RustCrypto,
    members: usize,
    /// The encoded LeafNode or ParentNode. Empty for a blank node.
    nodes: Vec<Vec<u8>>,
    hashes: Vec<Vec<u8>>,
}

impl Tree {
    /// A blank tree. It is filled once [`update`](Self::update) was called for every leaf.
    pub(super) fn blank(members: usize) -> anyhow::Result<Self> {
        let width = 2 * members.next_power_of_two() - 1;
        let empty = vec![Vec::new(); width];
        let mut tree = Self { crypto: RustCrypto::default(), members, nodes: empty.clone(), hashes: empty };
        for level in 0..=width.ilog2() {
            for node in ((1 << level) - 1..width).step_by(2 << level) {
                tree.rehash(node)?;
            }
        }
        Ok(tree)
    }

    pub(super) fn hash(&self, bytes: &[u8]) -> anyhow::Result<Vec<u8>> {
        Ok(self.crypto.hash(HashType::Sha2_256, bytes)?)
    }

    pub(super) fn root_hash(&self) -> &[u8] {
        &self.hashes[self.nodes.len() / 2]
    }

    /// The content of the `ratchet_tree` extension.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut all = Vec::new();
        for (index, node) in self.nodes[..2 * self.members - 1].iter().enumerate() {
            all.put_slice(&[1, if index % 2 == 0 { LEAF } else { PARENT }]);
            all.put_slice(node);
        }
        vectors(&[&all])
    }

    /// Gives the path of `leaf` new keys, and returns the UpdatePath. `sign` makes the LeafNode for a parent hash.
    pub(super) fn update(
        &mut self,
        leaf: usize,
        sign: impl FnOnce(&[u8]) -> anyhow::Result<Vec<u8>>,
    ) -> anyhow::Result<Vec<u8>> {
        let node_above = |leaf: usize, level: u32| ((leaf >> level) << (level + 1)) + (1 << level) - 1;
        let levels = 1..=self.nodes.len().ilog2();
        let (mut parent_hash, mut keys) = (Vec::new(), Vec::new());
        for level in levels.clone().rev() {
            let first_below_sibling = ((leaf >> (level - 1)) ^ 1) << (level - 1);
            // The filtered direct path skips a node whose other child has no members.
            if first_below_sibling >= self.members {
                continue;
            }
            let (key, sibling) = (random_key(), node_above(first_below_sibling, level - 1));
            self.nodes[node_above(leaf, level)] = vectors(&[&key, &parent_hash, &[]]);
            parent_hash = self.hash(&vectors(&[&key, &parent_hash, &self.hashes[sibling]]))?;
            keys.push(key);
        }
        self.nodes[2 * leaf] = sign(&parent_hash)?;
        self.rehash(2 * leaf)?;
        for level in levels {
            self.rehash(node_above(leaf, level))?;
        }
        // In a filled tree each path secret is encrypted to one node.
        let node = |key: &[u8; 32]| vectors(&[key, &vectors(&[&random_key(), &rand::random::<[u8; 48]>()])]);
        let mut path = self.nodes[2 * leaf].clone();
        put_vector(&mut path, &keys.iter().rev().map(node).collect::<Vec<_>>().concat());
        Ok(path)
    }

    fn rehash(&mut self, node: usize) -> anyhow::Result<()> {
        let (level, content) = (node.trailing_ones(), &self.nodes[node]);
        let mut input = vec![if level == 0 { LEAF } else { PARENT }];
        if level == 0 {
            input.put_u32(u32::try_from(node / 2)?);
        }
        input.put_u8(u8::from(!content.is_empty()));
        input.put_slice(content);
        if level > 0 {
            put_vector(&mut input, &self.hashes[node - (1 << (level - 1))]);
            put_vector(&mut input, &self.hashes[node + (1 << (level - 1))]);
        }
        self.hashes[node] = self.hash(&input)?;
        Ok(())
    }
}
