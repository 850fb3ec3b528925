//! The uniqueness of public keys (RFC 9420 sections 7.3, 12.4.2 and 12.4.3.1).

use std::{collections::BTreeSet, sync::OnceLock};

use crate::{
    error::{Invalid, ensure},
    tree::Tree,
};

/// The memory of one entry of the index, in bytes, when the B-tree is half full.
const ENTRY_BYTES: usize = 12;

/// Fingerprints of the keys in a tree, so that a commit can check its new keys without visiting every node.
///
/// The index may have stale entries, and anybody can choose a key with a given fingerprint. A match therefore proves nothing: it only
/// causes one pass over the tree. The index is built on first use, so that replaying a history does not pay for it.
#[derive(Debug, Default)]
pub(crate) struct KeyIndex(OnceLock<BTreeSet<u32>>);

fn fingerprint(key: &[u8]) -> u32 {
    key.last_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes))
}

impl KeyIndex {
    /// A tree has fewer than three keys per member. The index is rebuilt when stale entries have taken it beyond this size.
    fn capacity(tree: &Tree) -> usize {
        5 * tree.members() + 64
    }

    fn may_contain(&self, tree: &Tree, key: &[u8]) -> bool {
        let build = || {
            let keys =
                tree.keys().flat_map(|node| [Some(node.encryption_key), node.leaf.map(|(_, key)| key)]);
            keys.flatten().map(fingerprint).collect()
        };
        self.0.get_or_init(build).contains(&fingerprint(key))
    }

    /// Records the keys of a merged commit. `tree` is the tree after it.
    pub(crate) fn extend(&mut self, fingerprints: &[u32], tree: &Tree) {
        if let Some(index) = self.0.get_mut() {
            index.extend(fingerprints);
            if index.len() > Self::capacity(tree) {
                self.0.take();
            }
        }
    }

    /// The most memory that the index of this tree uses, in bytes.
    pub(crate) fn memory_bytes(tree: &Tree) -> usize {
        Self::capacity(tree) * ENTRY_BYTES
    }
}

/// The keys that a commit introduces.
#[derive(Default)]
pub(crate) struct NewKeys<'a> {
    /// Encryption keys and init keys.
    pub(crate) encryption: Vec<&'a [u8]>,
    /// Signature keys, except those that a member keeps when it updates its leaf.
    pub(crate) signature: Vec<&'a [u8]>,
}

impl NewKeys<'_> {
    pub(crate) fn fingerprints(&self) -> Vec<u32> {
        self.encryption.iter().chain(&self.signature).map(|key| fingerprint(key)).collect()
    }

    /// Checks that the keys differ from each other and from those in `before`, the tree before the commit. The keys of the leaves
    /// `removed` may be used again, which is how a member rejoins.
    pub(crate) fn check(
        mut self,
        before: &Tree,
        index: &KeyIndex,
        removed: &BTreeSet<u32>,
    ) -> Result<(), Invalid> {
        ensure(sort_distinct(&mut self.signature), Invalid::DuplicateSignatureKey)?;
        ensure(sort_distinct(&mut self.encryption), Invalid::DuplicateEncryptionKey)?;
        if !self.encryption.iter().chain(&self.signature).any(|key| index.may_contain(before, key)) {
            return Ok(());
        }
        for node in before.keys().filter(|node| node.leaf.is_none_or(|(leaf, _)| !removed.contains(&leaf))) {
            let is_new = node.leaf.is_none_or(|(_, key)| self.signature.binary_search(&key).is_err());
            ensure(is_new, Invalid::DuplicateSignatureKey)?;
            ensure(
                self.encryption.binary_search(&node.encryption_key).is_err(),
                Invalid::DuplicateEncryptionKey,
            )?;
        }
        Ok(())
    }
}

/// Checks that no two nodes of a tree have the same key.
pub(crate) fn check_distinct_keys(tree: &Tree) -> Result<(), Invalid> {
    let mut signature: Vec<&[u8]> = tree.keys().filter_map(|node| Some(node.leaf?.1)).collect();
    ensure(sort_distinct(&mut signature), Invalid::DuplicateSignatureKey)?;
    let mut encryption: Vec<&[u8]> = tree.keys().map(|node| node.encryption_key).collect();
    ensure(sort_distinct(&mut encryption), Invalid::DuplicateEncryptionKey)
}

/// Sorts the keys, and returns whether they are distinct.
fn sort_distinct(keys: &mut [&[u8]]) -> bool {
    keys.sort_unstable();
    keys.is_sorted_by(|a, b| a < b)
}
