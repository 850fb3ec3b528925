//! The validity of public keys (RFC 9420 sections 5.1.1 and 10, RFC 9180 section 7.1.4).
//!
//! Members accept any bytes as an HPKE key, and fail only when they encrypt to it. The signature key of a leaf needs no check here,
//! because it has to verify the leaf's own signature.

use std::collections::BTreeSet;

use crate::{
    epoch::Epoch,
    error::{Invalid, ensure},
    suite::{SignatureKey, Suite},
    wire::{Extensions, GroupInfo, KeyPackage, LeafNode, Proposal, UpdatePath, extension_type::EXTERNAL_PUB},
};

impl KeyPackage<'_> {
    /// Checks the init key and the encryption key, if the cipher suite is supported.
    ///
    /// # Errors
    /// Fails if HPKE cannot encrypt to one of them.
    pub fn check_keys(&self) -> Result<(), Invalid> {
        let Ok(suite) = Suite::try_from(self.cipher_suite) else { return Ok(()) };
        ensure(suite.is_hpke_key(self.init_key), Invalid::InitKey)?;
        check_leaf_key(&self.leaf_node, suite)
    }
}

impl GroupInfo<'_> {
    /// Checks the key in the `external_pub` extension, if there is one and the cipher suite is supported.
    ///
    /// # Errors
    /// Fails if HPKE cannot encrypt to it.
    pub fn check_external_pub(&self) -> Result<(), Invalid> {
        let suite = Suite::try_from(self.context.cipher_suite).ok();
        let Some((suite, content)) = suite.zip(self.extensions.get(EXTERNAL_PUB)) else { return Ok(()) };
        // ts-mls 1.6.4 omits the length of the key, and groups of such clients work.
        let mut readings = self.extensions.external_pub().into_iter().chain([content]);
        ensure(readings.any(|key| suite.is_hpke_key(key)), Invalid::ExternalPub)
    }
}

impl Epoch {
    /// Checks the keys of all nodes and external senders. A state that fails only this check can still be tracked.
    ///
    /// # Errors
    /// Returns the first violation.
    pub fn check_keys(&self) -> Result<(), Invalid> {
        for node in self.tree.keys() {
            let error = if node.leaf.is_some() { Invalid::LeafKey } else { Invalid::ParentKey };
            ensure(self.suite.is_hpke_key(node.encryption_key), error)?;
        }
        sender_keys(self.context().extensions).try_for_each(|key| check_sender_key(key, self.suite))
    }
}

/// Checks the keys that the proposals and the path of one message bring into a group.
pub(crate) fn check_new_keys<'a>(
    epoch: &Epoch,
    proposals: impl Iterator<Item = Proposal<'a>>,
    path: Option<UpdatePath<'_>>,
) -> Result<(), Invalid> {
    let (suite, mut senders) = (epoch.suite, BTreeSet::new());
    for proposal in proposals {
        match proposal {
            Proposal::Add(package) => package.check_keys()?,
            Proposal::Update(leaf) => check_leaf_key(&leaf, suite)?,
            Proposal::ExternalInit { kem_output } => {
                ensure(suite.is_hpke_key(kem_output), Invalid::KemOutput)?
            }
            Proposal::GroupContextExtensions(extensions) => senders.extend(sender_keys(extensions)),
            // The extensions of a ReInit are checked when the next group is created, with its cipher suite.
            Proposal::Remove(_)
            | Proposal::PreSharedKey { .. }
            | Proposal::ReInit { .. }
            | Proposal::Other(_) => {}
        }
    }
    if !senders.is_empty() {
        // A proposal repeats the extensions that it keeps, so a key that the group already has must not block it.
        sender_keys(epoch.context().extensions).for_each(|known| _ = senders.remove(known));
        senders.into_iter().try_for_each(|key| check_sender_key(key, suite))?;
    }
    let Some(path) = path else { return Ok(()) };
    check_leaf_key(&path.leaf_node, suite)?;
    ensure(path.nodes().all(|node| suite.is_hpke_key(node.encryption_key)), Invalid::ParentKey)
}

fn check_leaf_key(leaf: &LeafNode<'_>, suite: Suite) -> Result<(), Invalid> {
    ensure(suite.is_hpke_key(leaf.encryption_key), Invalid::LeafKey)
}

fn sender_keys(extensions: Extensions<'_>) -> impl Iterator<Item = &[u8]> {
    extensions.external_senders().flatten().map(|(key, _)| key)
}

fn check_sender_key(key: &[u8], suite: Suite) -> Result<(), Invalid> {
    ensure(!matches!(suite.signature_key(key), SignatureKey::Unusable), Invalid::ExternalSenderKey)
}
