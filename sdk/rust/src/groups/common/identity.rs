//! Who a client is: its id, its credential and its signature key.

use std::time::Duration;

use group_log::ClientId;
use openmls::prelude::tls_codec::{Deserialize, Serialize};
use openmls::prelude::{
    BasicCredential, Capabilities, Ciphersuite, Credential, CredentialWithKey, ExtensionType, Lifetime,
    ProposalType,
};
use openmls_basic_credential::SignatureKeyPair;
use openmls_rust_crypto::RustCrypto;
use openmls_traits::{crypto::OpenMlsCrypto, types::HashType};
use zeroize::Zeroizing;

use crate::{
    error::Error,
    model::{DeviceProof, StoreError},
    store::{Store, StoredIdentity},
};

/// The default ciphersuite: MLS_128_DHKEMX25519_AES128GCM_SHA256_Ed25519 (0x0001).
pub const DEFAULT_CIPHERSUITE: Ciphersuite = Ciphersuite::MLS_128_DHKEMX25519_AES128GCM_SHA256_Ed25519;

/// A client's identity. The client id is the identity in its basic credential (RFC 9420 section 5.3).
#[derive(Debug)]
pub struct Identity {
    client_id: ClientId,
    ciphersuite: Ciphersuite,
    signer: SignatureKeyPair,
}

impl Identity {
    /// Creates and stores a new identity. Fails if the store already has one.
    pub fn create(
        store: &mut Store,
        client_id: ClientId,
        ciphersuite: Ciphersuite,
    ) -> Result<Identity, Error> {
        let signer = SignatureKeyPair::new(ciphersuite.signature_algorithm())
            .map_err(|e| Error::mls("making a signature key", e))?;
        let encoded = Zeroizing::new(
            signer.tls_serialize_detached().map_err(|e| Error::mls("encoding a signature key", e))?,
        );
        store.create_identity(&StoredIdentity {
            client_id: client_id.as_bytes().to_vec(),
            ciphersuite: ciphersuite.into(),
            signature_key: encoded,
        })?;
        Ok(Identity { client_id, ciphersuite, signer })
    }

    /// Loads the identity from a store, or returns `None` if none was created.
    pub fn load(store: &Store) -> Result<Option<Identity>, Error> {
        let Some(stored) = store.identity()? else { return Ok(None) };
        let damaged = |detail: String| StoreError::damaged("identity", detail);
        let signer = SignatureKeyPair::tls_deserialize_exact(stored.signature_key.as_slice())
            .map_err(|e| damaged(e.to_string()))?;
        let ciphersuite = Ciphersuite::try_from(stored.ciphersuite).map_err(|e| damaged(format!("{e:?}")))?;
        let client_id = ClientId::new(stored.client_id).map_err(|e| damaged(e.to_string()))?;
        Ok(Some(Identity { client_id, ciphersuite, signer }))
    }

    /// Returns the id by which gateways and other members know this client.
    pub fn client_id(&self) -> &ClientId {
        &self.client_id
    }

    /// The ciphersuite of this client's KeyPackages and of the groups that it creates.
    pub fn ciphersuite(&self) -> Ciphersuite {
        self.ciphersuite
    }

    /// The public signature key in this client's leaves.
    pub fn signature_key(&self) -> &[u8] {
        self.signer.public()
    }

    /// Returns the proof that this client sends with the user's token on each call, or `None` for a person's
    /// unnamed device.
    pub fn device_proof(&self) -> Option<DeviceProof> {
        let name = self.client_id.device()?;
        // From the private key, so that it is stored, copied and lost together with the device's identity.
        let key = Zeroizing::new(self.signer.tls_serialize_detached().ok()?);
        let secret = RustCrypto::default()
            .hkdf_extract(HashType::Sha2_256, b"concordat device secret v1", &key)
            .ok()?;
        Some(DeviceProof(format!("{name}:{}", hex::encode(secret.as_slice())).into()))
    }

    /// The key of the payloads that come through APNs and FCM. It is derived like the device's proof.
    #[cfg(unix)]
    pub(crate) fn push_key(&self) -> Result<Zeroizing<Vec<u8>>, Error> {
        let key = Zeroizing::new(
            self.signer.tls_serialize_detached().map_err(|e| Error::mls("deriving a key", e))?,
        );
        let secret = RustCrypto::default().hkdf_extract(HashType::Sha2_256, b"concordat push key v1", &key);
        Ok(secret.map_err(|e| Error::mls("deriving a key", e))?.as_slice()[..16].to_vec().into())
    }

    pub(crate) fn signer(&self) -> &SignatureKeyPair {
        &self.signer
    }

    pub(crate) fn credential(&self) -> CredentialWithKey {
        CredentialWithKey {
            credential: BasicCredential::new(self.client_id.as_bytes().to_vec()).into(),
            signature_key: self.signer.public().into(),
        }
    }
}

/// The lifetime of a KeyPackage, unless a policy says otherwise. It can be added for 90 days, and a member can read that Add after the
/// longest lease and another 90 days.
pub(crate) const KEY_PACKAGE_LIFETIME: Duration =
    Duration::from_secs(2 * READING_MARGIN.as_secs() + LONGEST_LEASE.as_secs());

/// OpenMLS checks an Add's lifetime against the clock of each member that reads it. So this much of it has to be left when the Add is made.
const READING_MARGIN: Duration = Duration::from_secs(90 * 86_400);

/// The longest that a site can be cut off. Meanwhile neither side gets new KeyPackages from the other, or reads its Adds.
const LONGEST_LEASE: Duration = Duration::from_secs(365 * 86_400);

/// For how much of its lifetime a KeyPackage is used. A short one, as older clients and other libraries make them, has no room for the margin.
fn usable_part(lifetime: Duration) -> Duration {
    if lifetime >= 2 * READING_MARGIN { lifetime - READING_MARGIN } else { lifetime }
}

/// The part of that in which a KeyPackage also outlasts every lease, if its lifetime has room for one.
pub(crate) fn fresh_part(lifetime: Duration) -> Duration {
    usable_part(lifetime) - if lifetime >= KEY_PACKAGE_LIFETIME { LONGEST_LEASE } else { Duration::ZERO }
}

fn length(lifetime: &Lifetime) -> Duration {
    Duration::from_secs(lifetime.not_after().saturating_sub(lifetime.not_before()))
}

fn is_past(part: fn(Duration) -> Duration, lifetime: &Lifetime, now_ms: u64) -> bool {
    let part = part(length(lifetime));
    part < length(lifetime) && now_ms / 1000 > lifetime.not_before().saturating_add(part.as_secs())
}

/// Whether a KeyPackage is too near its end to be added now.
pub(crate) fn is_too_old(lifetime: &Lifetime, now_ms: u64) -> bool {
    is_past(usable_part, lifetime, now_ms)
}

/// Whether a KeyPackage's device has been out of use for long, or on the other side of a site's outage.
pub(crate) fn is_stale(lifetime: &Lifetime, now_ms: u64) -> bool {
    is_past(fresh_part, lifetime, now_ms)
}

/// Until when the private keys of a KeyPackage are kept, in seconds since 1970. An invitation may wait for as long again as its
/// KeyPackage could be used, up to the reading margin.
pub(crate) fn kept_until(lifetime: &Lifetime) -> u64 {
    let usable = usable_part(length(lifetime)).as_secs();
    lifetime.not_before().saturating_add(usable).saturating_add(usable.min(READING_MARGIN.as_secs()))
}

/// How far the clocks of others may be behind.
pub(crate) const CLOCK_MARGIN: Duration = Duration::from_secs(86_400);

/// The lifetime of a KeyPackage that is made now.
pub(crate) fn lifetime(now_ms: u64, length: Duration) -> Lifetime {
    let now = now_ms / 1000;
    Lifetime::init(now.saturating_sub(CLOCK_MARGIN.as_secs()), now + length.as_secs())
}

/// What every leaf of this client says that it can do.
pub(crate) fn capabilities(ciphersuite: Ciphersuite) -> Capabilities {
    capabilities_with(ciphersuite, None)
}

/// A private-use extension type. A client that lists it in a KeyPackage fetches the ratchet tree if its Welcome has none.
pub(crate) const FETCHES_TREES: ExtensionType = ExtensionType::Unknown(0xf0c2);

/// The extension of the GroupContext that holds the roles.
pub(crate) const ROLES: ExtensionType = ExtensionType::Unknown(group_log::roles::EXTENSION);

/// This client's capabilities, with one more extension type.
pub(crate) fn capabilities_with(ciphersuite: Ciphersuite, extension: Option<ExtensionType>) -> Capabilities {
    Capabilities::builder()
        .ciphersuites(vec![ciphersuite])
        .extensions([ExtensionType::LastResort, ROLES].into_iter().chain(extension).collect())
        .proposals(vec![ProposalType::SelfRemove])
        .build()
}

/// The client id in a credential. Credentials of other types show their raw content.
pub(crate) fn client_id_of(credential: &Credential) -> &[u8] {
    credential.serialized_content()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_keys_are_kept_for_as_long_as_an_invitation_can_be_read() {
        for (days, kept_days) in [(10, 20), (180, 180), (545, 545)] {
            assert_eq!(kept_until(&Lifetime::init(0, days * 86_400)), kept_days * 86_400);
        }
    }
}
