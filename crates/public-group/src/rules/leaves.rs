//! The validation of leaf nodes and KeyPackages (RFC 9420 sections 7.3 and 10.1).
//!
//! Lifetimes are not checked. That needs a clock, and a commit that was accepted once must stay valid.

use std::{collections::BTreeSet, sync::Arc};

use super::{Place, check_extensions};
use crate::{
    codec::Sink,
    error::{Invalid, ensure},
    suite::{SignatureKey, Suite},
    tree::Tree,
    wire::{KeyPackage, LeafNode, LeafSource, MLS10, extension_type},
};

/// Verifies the signature of a leaf. Unless the leaf comes from a KeyPackage, the signature covers its group and its index.
pub(crate) fn verify_leaf(
    leaf: &LeafNode<'_>,
    key: &SignatureKey,
    group_id: &[u8],
    index: u32,
) -> Result<(), Invalid> {
    let mut position = Vec::new();
    if leaf.source != LeafSource::KeyPackage {
        position.reserve(group_id.len() + 8);
        position.put_vector(group_id);
        position.put(&index.to_be_bytes());
    }
    ensure(key.verifies("LeafNodeTBS", &[leaf.signed, &position], leaf.signature), Invalid::LeafSignature)
}

/// Checks that a leaf's capabilities cover the cipher suite and everything that the leaf itself uses.
pub(crate) fn check_leaf(leaf: &LeafNode<'_>, suite: Suite) -> Result<(), Invalid> {
    let listed = &leaf.capabilities;
    // Section 7.3 omits this check, but OpenMLS members make it. Some implementations of suite 7 fail it, so gateways
    // make it there only in groups of the client libraries.
    let lists_suite = suite == Suite::P384 || listed.cipher_suites.contains(suite as u16);
    ensure(listed.versions.contains(MLS10) && lists_suite, Invalid::SuiteNotListed)?;
    ensure(listed.credentials.contains(leaf.credential.kind), Invalid::CredentialType)?;
    check_extensions(leaf.extensions, Place::LeafNode)?;
    check_listed(leaf, leaf.extensions.iter().map(|(kind, _)| kind))
}

fn check_listed(leaf: &LeafNode<'_>, used: impl Iterator<Item = u16>) -> Result<(), Invalid> {
    let missing =
        leaf.capabilities.extensions.first_missing(used.filter(|kind| !extension_type::is_default(*kind)));
    missing.map_or(Ok(()), |kind| Err(Invalid::ExtensionNotListed(kind)))
}

/// Makes the checks of a KeyPackage that do not depend on a group or on the time.
///
/// # Errors
/// Returns the first violation, or [`Invalid::UnsupportedSuite`] if the KeyPackage cannot be verified.
pub fn verify_key_package(package: &KeyPackage<'_>) -> Result<(), Invalid> {
    check_key_package(package)?;
    package.check_keys()
}

/// The checks of a KeyPackage that members make when they process its Add proposal.
pub(crate) fn check_key_package(package: &KeyPackage<'_>) -> Result<(), Invalid> {
    let (suite, leaf) = (Suite::try_from(package.cipher_suite)?, &package.leaf_node);
    ensure(package.version == MLS10, Invalid::Version)?;
    ensure(leaf.source == LeafSource::KeyPackage, Invalid::LeafSource)?;
    let key = suite.signature_key(leaf.signature_key);
    verify_leaf(leaf, &key, &[], 0)?;
    ensure(
        key.verifies("KeyPackageTBS", &[package.signed], package.signature),
        Invalid::KeyPackageSignature,
    )?;
    ensure(package.init_key != leaf.encryption_key, Invalid::DuplicateEncryptionKey)?;
    check_leaf(leaf, suite)?;
    check_extensions(package.extensions, Place::KeyPackage)?;
    // Section 13.5 requires GREASE values to be listed only for the extensions of the leaf, and mls-rs relies on that.
    check_listed(
        leaf,
        package.extensions.iter().map(|(kind, _)| kind).filter(|kind| !extension_type::is_grease(*kind)),
    )
}

/// A set of credential types that includes all types in use, and that every member of a valid tree supports.
///
/// The set may still contain the types of removed members. It lets a commit check its new leaves without visiting the others.
#[derive(Clone, Debug)]
pub(crate) struct CredentialTypes(Arc<BTreeSet<u16>>);

impl CredentialTypes {
    pub(crate) fn in_use(tree: &Tree) -> Self {
        let mut kinds = BTreeSet::new();
        kinds.extend(tree.leaves().map(|(_, leaf)| leaf.credential.kind));
        Self(Arc::new(kinds))
    }

    /// Whether the set remains correct when `leaf` joins the tree.
    pub(crate) fn admits(&self, leaf: &LeafNode<'_>) -> bool {
        self.0.contains(&leaf.credential.kind)
            && leaf.capabilities.credentials.first_missing(self.0.iter().copied()).is_none()
    }

    /// Checks that every member supports every type.
    pub(crate) fn check(&self, tree: &Tree) -> Result<(), Invalid> {
        ensure(tree.leaves().all(|(_, leaf)| self.admits(&leaf)), Invalid::CredentialType)
    }
}
