//! The public state of a group in one epoch.

use std::sync::Arc;

use crate::{
    codec::{Reader, Sink},
    error::{Invalid, ensure},
    rules::{
        CredentialTypes, Place, Requirements, check_distinct_keys, check_extensions, check_leaf, verify_leaf,
    },
    suite::{Digest, Suite},
    tree::Tree,
    wire::{GroupContext, GroupInfo, LeafNode, MLS10, PublicMessage},
};

/// The memory of one required type, in bytes, when its B-tree is half full.
const REQUIREMENT_BYTES: usize = 8;

/// The ratchet tree, the GroupContext and the transcript of one epoch. It is immutable, and cloning it takes constant time.
#[derive(Clone, Debug)]
pub struct Epoch {
    pub(crate) suite: Suite,
    pub(crate) tree: Tree,
    /// The encoded GroupContext.
    pub(crate) context: Arc<[u8]>,
    pub(crate) confirmation_tag: Arc<[u8]>,
    pub(crate) requirements: Arc<Requirements>,
    pub(crate) credential_types: CredentialTypes,
}

impl Epoch {
    /// Loads the epoch that a GroupInfo and its encoded ratchet tree describe. Only the tree hash is checked, so unless the GroupInfo has
    /// been verified before, call [`Epoch::authenticate`] and [`Epoch::check_conformance`].
    ///
    /// # Errors
    /// Fails if the cipher suite is not supported, or if the tree is malformed or does not match the GroupContext.
    pub fn load(info: &GroupInfo<'_>, tree: &[u8]) -> Result<Self, Invalid> {
        let suite = Suite::try_from(info.context.cipher_suite)?;
        ensure(info.context.version == MLS10, Invalid::Version)?;
        let tree = Tree::decode(suite, tree)?;
        ensure(*tree.hash() == *info.context.tree_hash, Invalid::TreeHash)?;
        Ok(Self {
            suite,
            context: info.context.encode().into(),
            confirmation_tag: info.confirmation_tag.into(),
            requirements: Arc::new(Requirements::of(info.context.extensions)),
            credential_types: CredentialTypes::in_use(&tree),
            tree,
        })
    }

    /// Checks that the members have produced this state: the signatures of the GroupInfo and of all leaves, the parent hashes, and the
    /// uniqueness of keys (RFC 9420 section 12.4.3.1).
    ///
    /// # Errors
    /// Returns the first violation.
    pub fn authenticate(&self, info: &GroupInfo<'_>) -> Result<(), Invalid> {
        self.verify_group_info_signature(info)?;
        check_distinct_keys(&self.tree)?;
        self.tree.verify_parents()?;
        let group_id = self.context().group_id;
        let mut leaves = self.tree.leaves();
        leaves.try_for_each(|(index, leaf)| {
            verify_leaf(&leaf, &self.suite.signature_key(leaf.signature_key), group_id, index)
        })
    }

    /// Checks the group's extensions and the capabilities of all leaves (RFC 9420 section 7.3). A state that fails only this check can
    /// still be tracked.
    ///
    /// # Errors
    /// Returns the first violation.
    pub fn check_conformance(&self) -> Result<(), Invalid> {
        check_extensions(self.context().extensions, Place::GroupContext)?;
        for (_, leaf) in self.tree.leaves() {
            check_leaf(&leaf, self.suite)?;
            self.requirements.check(&leaf.capabilities)?;
        }
        self.credential_types.check(&self.tree)
    }

    /// The GroupContext.
    pub fn context(&self) -> GroupContext<'_> {
        GroupContext::read(&mut Reader(&self.context)).expect("the context was encoded by this crate")
    }

    /// The confirmation tag of the commit that began the epoch.
    pub fn confirmation_tag(&self) -> &[u8] {
        &self.confirmation_tag
    }

    /// The ratchet tree.
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Checks that a GroupInfo has this epoch's GroupContext and confirmation tag. Its signature and its tree are not checked.
    ///
    /// # Errors
    /// Fails if it describes another state.
    pub fn check_group_info(&self, info: &GroupInfo<'_>) -> Result<(), Invalid> {
        ensure(
            info.context == self.context() && *info.confirmation_tag == *self.confirmation_tag,
            Invalid::GroupInfoMismatch,
        )
    }

    /// Verifies that the member whom a GroupInfo names as its signer has signed it.
    ///
    /// # Errors
    /// Fails if the signer's leaf is blank or the signature is invalid.
    pub fn verify_group_info_signature(&self, info: &GroupInfo<'_>) -> Result<(), Invalid> {
        info.verify_signature(&self.tree.leaf(info.signer).ok_or(Invalid::UnknownSender)?)
    }

    /// The interim transcript hash (RFC 9420 section 8.2).
    pub(crate) fn interim_transcript_hash(&self) -> Digest {
        self.suite.interim_transcript_hash(self.context().confirmed_transcript_hash, &self.confirmation_tag)
    }

    /// An upper estimate of the memory that the epoch uses, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.tree.memory_bytes()
            + self.context.len()
            + self.confirmation_tag.len()
            + self.requirements.len() * REQUIREMENT_BYTES
    }
}

impl GroupInfo<'_> {
    /// Verifies the signature with the key of `signer`, which must be the leaf that the GroupInfo names.
    ///
    /// # Errors
    /// Fails if the cipher suite is not supported or the signature is invalid.
    pub fn verify_signature(&self, signer: &LeafNode<'_>) -> Result<(), Invalid> {
        let key = Suite::try_from(self.context.cipher_suite)?.signature_key(signer.signature_key);
        ensure(key.verifies("GroupInfoTBS", &[self.signed], self.signature), Invalid::GroupInfoSignature)
    }
}

/// The transcript hashes of RFC 9420 section 8.2.
impl Suite {
    /// The confirmed transcript hash after `commit`, which follows the interim transcript hash `interim`.
    pub(crate) fn confirmed_transcript_hash(self, interim: &[u8], commit: &PublicMessage<'_>) -> Digest {
        self.hash(|input| {
            input.put(interim);
            input.put(commit.framed());
            input.put_vector(commit.signature);
        })
    }

    /// The interim transcript hash of an epoch.
    pub(crate) fn interim_transcript_hash(self, confirmed: &[u8], confirmation_tag: &[u8]) -> Digest {
        self.hash(|input| {
            input.put(confirmed);
            input.put_vector(confirmation_tag);
        })
    }
}
