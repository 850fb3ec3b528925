//! A ratchet tree that never changes, and its signed GroupInfo for any epoch. Under access control the members of a DeMLS group are the
//! leaves of a tree that verifies. Behind private commits gateways believe that tree, so the load needs no key schedule.

use bytes::{BufMut, Bytes};
use group_log::GroupId;
use ring::{
    digest::{Digest, SHA256, digest},
    signature::{Ed25519KeyPair, KeyPair},
};

use crate::mls_bytes::{header, put_vector};

/// MLS 1.0 and MLS_128_DHKEMX25519_AES128GCM_SHA256_Ed25519.
const VERSION_AND_SUITE: [u8; 4] = [0, 1, 0, 1];
const RATCHET_TREE_EXTENSION: u16 = 2;

/// The tree of a group with one member.
pub(super) struct Tree {
    group: GroupId,
    signer: Ed25519KeyPair,
    hash: Digest,
    extensions: Vec<u8>,
}

impl Tree {
    pub(super) fn new(group: GroupId, member: &str) -> Self {
        let signer = Ed25519KeyPair::from_seed_unchecked(&[1; 32]).expect("32 bytes are a seed");
        let leaf = leaf(member, &signer);
        // RFC 9420 section 12.4.3.3: a node that is present, and is a leaf.
        let (mut tree, mut extensions) = (Vec::new(), RATCHET_TREE_EXTENSION.to_be_bytes().to_vec());
        put_vector(&mut tree, &[&[1, 1], &leaf[..]].concat());
        put_vector(&mut extensions, &tree);
        // RFC 9420 section 7.8: a leaf, its index, and that it is present.
        let hash = digest(&SHA256, &[&[1, 0, 0, 0, 0, 1], &leaf[..]].concat());
        Self { group, signer, hash, extensions }
    }

    /// RFC 9420 section 12.4.3. The transcript hash and the confirmation tag are made up: only members could check them.
    pub(super) fn group_info(&self, epoch: u64) -> Bytes {
        let mut info = VERSION_AND_SUITE.to_vec();
        put_vector(&mut info, self.group.as_bytes());
        info.put_u64(epoch);
        put_vector(&mut info, self.hash.as_ref());
        put_vector(&mut info, &[2; 32]);
        put_vector(&mut info, b"");
        put_vector(&mut info, &self.extensions);
        put_vector(&mut info, &[3; 32]);
        info.put_u32(0);
        [header(4), signed(&self.signer, "GroupInfoTBS", info)].concat().into()
    }
}

/// A LeafNode from a KeyPackage, with a basic credential (RFC 9420 section 7.2).
fn leaf(member: &str, key: &Ed25519KeyPair) -> Vec<u8> {
    let mut leaf = Vec::new();
    put_vector(&mut leaf, &[9; 32]);
    put_vector(&mut leaf, key.public_key().as_ref());
    leaf.put_u16(1);
    put_vector(&mut leaf, member.as_bytes());
    // Versions, cipher suites, extensions, proposals, credentials.
    for capabilities in [&[0, 1][..], &[0, 1], &[], &[], &[0, 1]] {
        put_vector(&mut leaf, capabilities);
    }
    leaf.put_u8(1);
    leaf.put_u64(0);
    leaf.put_u64(u64::MAX);
    put_vector(&mut leaf, b"");
    signed(key, "LeafNodeTBS", leaf)
}

/// `content`, followed by its SignWithLabel (RFC 9420 section 5.1.2).
fn signed(key: &Ed25519KeyPair, label: &str, mut content: Vec<u8>) -> Vec<u8> {
    let mut labelled = Vec::new();
    put_vector(&mut labelled, format!("MLS 1.0 {label}").as_bytes());
    put_vector(&mut labelled, &content);
    put_vector(&mut content, key.sign(&labelled).as_ref());
    content
}
