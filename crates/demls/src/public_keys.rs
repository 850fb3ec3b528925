//! HPKE public keys of other members, which OpenMLS accepts unchecked.
//!
//! # Invariants
//!
//! - A member never brings an invalid key into a group, neither by value nor by committing another member's proposal.
//! - An invalid key that is in the tree harms only the members who would have to decrypt with it. All others keep committing, and can
//!   resync and remove them.
//!
//! A member follows an accepted commit that has an invalid key. Rejecting it would split the group, because other libraries accept it.

use openmls::prelude::{
    Proposal,
    group_info::VerifiableGroupInfo,
    tls_codec::{Deserialize, Serialize, VLBytes},
};
use openmls_traits::{
    crypto::OpenMlsCrypto,
    types::{Ciphersuite, CryptoError, HpkeCiphertext, HpkeConfig, HpkeKemType},
};
use public_group::{Invalid, Suite};

/// Returns whether HPKE can encrypt to `key`. Keys of other KEMs are left to the crypto provider.
fn is_valid(kem: HpkeKemType, key: &[u8]) -> bool {
    let has_kem = |suite: &Suite| {
        Ciphersuite::try_from(*suite as u16).is_ok_and(|suite| suite.hpke_kem_algorithm() == kem)
    };
    Suite::ALL.into_iter().find(has_kem).is_none_or(|suite| suite.is_hpke_key(key))
}

/// OpenMLS exposes the bytes of a node's key only through its encoding.
fn is_valid_encoded(suite: Ciphersuite, key: &impl Serialize) -> bool {
    let key = key.tls_serialize_detached().and_then(VLBytes::tls_deserialize_exact);
    key.is_ok_and(|key| is_valid(suite.hpke_kem_algorithm(), key.as_slice()))
}

/// Returns whether all HPKE keys that a proposal brings into the tree, or that its Welcome needs, are valid.
pub fn has_valid_keys(suite: Ciphersuite, proposal: &Proposal) -> bool {
    match proposal {
        Proposal::Add(add) => {
            is_valid_encoded(suite, add.key_package().hpke_init_key())
                && is_valid_encoded(suite, add.key_package().leaf_node().encryption_key())
        }
        Proposal::Update(update) => is_valid_encoded(suite, update.leaf_node().encryption_key()),
        _ => true,
    }
}

/// Checks the key to which an external commit encrypts, if the GroupInfo has one. OpenMLS reports an invalid key as an unsupported
/// cipher suite.
pub fn check_external_pub(
    group_info: &VerifiableGroupInfo,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    match group_info.extensions().external_pub() {
        Some(key) if !is_valid_encoded(group_info.ciphersuite(), key.external_pub()) => {
            Err(format!("{}; retry after a member's next commit", Invalid::ExternalPub).into())
        }
        _ => Ok(()),
    }
}

/// Like [`OpenMlsCrypto::hpke_seal`], but for an invalid key it returns a well-formed ciphertext that does not depend on the plaintext.
///
/// An UpdatePath needs one ciphertext for each node of a resolution. Nobody can decrypt with an invalid key, and no other member reads
/// that node's ciphertext, so its content does not matter.
pub fn seal(
    crypto: &impl OpenMlsCrypto,
    HpkeConfig(kem, kdf, aead): HpkeConfig,
    key: &[u8],
    info: &[u8],
    aad: &[u8],
    plaintext: &[u8],
) -> Result<HpkeCiphertext, CryptoError> {
    let config = || HpkeConfig(kem, kdf, aead);
    match crypto.hpke_seal(config(), key, info, aad, plaintext) {
        Err(_) if !is_valid(kem, key) => {
            let substitute = crypto.derive_hpke_keypair(config(), &[0; 64])?;
            crypto.hpke_seal(config(), &substitute.public, info, aad, &vec![0; plaintext.len()])
        }
        sealed => sealed,
    }
}
