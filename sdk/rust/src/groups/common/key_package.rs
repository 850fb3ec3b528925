//! Validating the KeyPackages of invitees.

use openmls::prelude::{
    Ciphersuite, CredentialType, Extension, ExtensionType, KeyPackage, KeyPackageIn, MlsGroup,
    MlsMessageBodyIn, MlsMessageIn, ProtocolVersion, tls_codec::Deserialize,
};
use openmls_traits::crypto::OpenMlsCrypto;
use public_group::wire::Message;

use super::identity::client_id_of;
use crate::{error::Error, model::Invitee, store::Recipient};

/// Checks a KeyPackage that a gateway handed out: whole, valid, and of the client that was asked for.
pub(crate) fn read_key_package(crypto: &impl OpenMlsCrypto, invitee: &Invitee) -> Result<KeyPackage, Error> {
    let bad = |e: &dyn std::fmt::Display| Error::mls("reading a KeyPackage", e);
    check_addable(&invitee.key_package).map_err(|e| bad(&e))?;
    let message = MlsMessageIn::tls_deserialize_exact(&invitee.key_package).map_err(|e| bad(&e))?;
    let MlsMessageBodyIn::KeyPackage(key_package) = message.extract() else {
        return Err(bad(&"it has the wrong message type"));
    };
    let key_package: KeyPackageIn = key_package;
    let key_package = key_package.validate(crypto, ProtocolVersion::Mls10).map_err(|e| bad(&e))?;
    let credential = key_package.leaf_node().credential();
    if credential.credential_type() != CredentialType::Basic {
        return Err(Error::Invalid(format!(
            "this library adds only basic credentials, and not the X.509 or other one of {}",
            crate::text::name(&invitee.client_id.0)
        )));
    }
    if client_id_of(credential) != invitee.client_id.0 {
        return Err(Error::ForeignKeyPackage);
    }
    Ok(key_package)
}

/// Makes the checks of an encoded KeyPackage that OpenMLS omits, or whose failure it does not explain.
pub(crate) fn check_addable(message: &[u8]) -> Result<(), String> {
    let (Message::KeyPackage(package), _) = Message::read(message).map_err(|e| e.to_string())? else {
        return Err("it has the wrong message type".into());
    };
    package.check_keys().map_err(|e| e.to_string())?;
    // OpenMLS 0.9.2 decodes such an extension and its entry in the capabilities as different types, so it never finds it listed.
    package.grease().map_or(Ok(()), |kind| {
        Err(format!("OpenMLS rejects the GREASE extension {kind:#06x}, so its client has to turn off GREASE extensions"))
    })
}

/// What a group requires of a new leaf. Collecting it takes a pass over all members, which all invitees of a commit share.
pub(crate) struct Requirements {
    suite: Ciphersuite,
    /// The types of the members' credentials.
    used: Vec<CredentialType>,
    /// The credential types that all members support.
    supported: Vec<CredentialType>,
    extensions: Vec<ExtensionType>,
}

impl Requirements {
    pub(crate) fn of(mls: &MlsGroup) -> Self {
        let (mut used, mut supported) = (Vec::new(), None);
        for (_, leaf) in mls.treesync().full_leaves() {
            let (own, listed) = (leaf.credential().credential_type(), leaf.capabilities().credentials());
            if !used.contains(&own) {
                used.push(own);
            }
            supported.get_or_insert_with(|| listed.to_vec()).retain(|kind| listed.contains(kind));
        }
        let required = mls.extensions().required_capabilities().map_or(&[][..], |all| all.extension_types());
        let extensions =
            mls.extensions().iter().map(Extension::extension_type).chain(required.iter().copied());
        Requirements {
            suite: mls.ciphersuite(),
            used,
            supported: supported.unwrap_or_default(),
            extensions: extensions.filter(|kind| matches!(kind, ExtensionType::Unknown(_))).collect(),
        }
    }

    /// [`read_key_package`] for one that the group can use.
    pub(crate) fn validate(
        &self,
        crypto: &impl OpenMlsCrypto,
        invitee: &Invitee,
    ) -> Result<(KeyPackage, Recipient), Error> {
        let key_package = read_key_package(crypto, invitee)?;
        if let Some(why) = self.unmet_by(&key_package) {
            return Err(Error::mls("using a KeyPackage", why));
        }
        let reference = key_package.hash_ref(crypto).map_err(|e| Error::mls("reading a KeyPackage", e))?;
        let key_package_ref = reference.as_slice().to_vec();
        Ok((key_package, Recipient { client_id: invitee.client_id.0.clone(), key_package_ref }))
    }

    /// Why the group cannot use a KeyPackage, if so. OpenMLS would refuse the whole commit without naming the invitee.
    fn unmet_by(&self, key_package: &KeyPackage) -> Option<&'static str> {
        let leaf = key_package.leaf_node();
        if key_package.ciphersuite() != self.suite {
            return Some("the group uses a different cipher suite");
        }
        if !self.supported.contains(&leaf.credential().credential_type())
            || !self.used.iter().all(|kind| leaf.capabilities().credentials().contains(kind))
        {
            return Some("not all members support its credential type, or it does not support theirs");
        }
        let lacks = |kind| !leaf.capabilities().extensions().contains(kind);
        self.extensions.iter().any(lacks).then_some("the group uses an extension that it does not support")
    }
}
