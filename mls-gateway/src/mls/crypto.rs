//! The cryptography of mls-rs, with signatures verified as members verify them.
//!
//! mls-rs accepts an Ed25519 signature whose key or whose R has a small order, and OpenMLS refuses it. A commit with such a signature would
//! get into the log and stop every member.

use ed25519_dalek::{Signature, VerifyingKey};
use mls_rs_core::crypto::{
    CipherSuite, CipherSuiteProvider, CryptoProvider, HpkeCiphertext, HpkePsk, HpkePublicKey, HpkeSecretKey,
    SignaturePublicKey, SignatureSecretKey,
};
use mls_rs_crypto_rustcrypto::{RustCryptoProvider, ec_signer::EcSignerError};
use zeroize::Zeroizing;

type Inner = <RustCryptoProvider as CryptoProvider>::CipherSuiteProvider;

#[derive(Clone, Default)]
pub(super) struct StrictCrypto(RustCryptoProvider);

#[derive(Clone)]
pub(super) struct StrictSuite(Inner);

impl CryptoProvider for StrictCrypto {
    type CipherSuiteProvider = StrictSuite;

    fn supported_cipher_suites(&self) -> Vec<CipherSuite> {
        self.0.supported_cipher_suites()
    }

    fn cipher_suite_provider(&self, suite: CipherSuite) -> Option<StrictSuite> {
        self.0.cipher_suite_provider(suite).map(StrictSuite)
    }
}

macro_rules! forward {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $returns:ty;)*) => {
        $(fn $name(&self, $($argument: $type),*) -> $returns {
            self.0.$name($($argument),*)
        })*
    };
}

type Done<T> = Result<T, <Inner as CipherSuiteProvider>::Error>;
type Secret = Zeroizing<Vec<u8>>;

impl CipherSuiteProvider for StrictSuite {
    type Error = <Inner as CipherSuiteProvider>::Error;
    type HpkeContextS = <Inner as CipherSuiteProvider>::HpkeContextS;
    type HpkeContextR = <Inner as CipherSuiteProvider>::HpkeContextR;

    fn verify(&self, key: &SignaturePublicKey, signature: &[u8], data: &[u8]) -> Done<()> {
        if ![CipherSuite::CURVE25519_AES128, CipherSuite::CURVE25519_CHACHA].contains(&self.cipher_suite()) {
            return self.0.verify(key, signature, data);
        }
        let verified = VerifyingKey::try_from(&key[..])
            .and_then(|key| key.verify_strict(data, &Signature::from_slice(signature)?));
        verified.map_err(|_| EcSignerError::InvalidSignature.into())
    }

    forward! {
        fn cipher_suite() -> CipherSuite;
        fn hash(data: &[u8]) -> Done<Vec<u8>>;
        fn mac(key: &[u8], data: &[u8]) -> Done<Vec<u8>>;
        fn aead_seal(key: &[u8], data: &[u8], aad: Option<&[u8]>, nonce: &[u8]) -> Done<Vec<u8>>;
        fn aead_open(key: &[u8], sealed: &[u8], aad: Option<&[u8]>, nonce: &[u8]) -> Done<Secret>;
        fn aead_key_size() -> usize;
        fn aead_nonce_size() -> usize;
        fn kdf_extract(salt: &[u8], ikm: &[u8]) -> Done<Secret>;
        fn kdf_expand(prk: &[u8], info: &[u8], length: usize) -> Done<Secret>;
        fn kdf_extract_size() -> usize;
        fn hpke_seal(to: &HpkePublicKey, info: &[u8], aad: Option<&[u8]>, plain: &[u8]) -> Done<HpkeCiphertext>;
        fn hpke_seal_psk(to: &HpkePublicKey, info: &[u8], aad: Option<&[u8]>, plain: &[u8], psk: HpkePsk<'_>) -> Done<HpkeCiphertext>;
        fn hpke_open(sealed: &HpkeCiphertext, secret: &HpkeSecretKey, public: &HpkePublicKey, info: &[u8], aad: Option<&[u8]>) -> Done<Secret>;
        fn hpke_open_psk(
            sealed: &HpkeCiphertext, secret: &HpkeSecretKey, public: &HpkePublicKey, info: &[u8], aad: Option<&[u8]>, psk: HpkePsk<'_>
        ) -> Done<Secret>;
        fn hpke_setup_s(to: &HpkePublicKey, info: &[u8]) -> Done<(Vec<u8>, Self::HpkeContextS)>;
        fn hpke_setup_r(kem_output: &[u8], secret: &HpkeSecretKey, public: &HpkePublicKey, info: &[u8]) -> Done<Self::HpkeContextR>;
        fn kem_derive(ikm: &[u8]) -> Done<(HpkeSecretKey, HpkePublicKey)>;
        fn kem_generate() -> Done<(HpkeSecretKey, HpkePublicKey)>;
        fn kem_public_key_validate(key: &HpkePublicKey) -> Done<()>;
        fn random_bytes(out: &mut [u8]) -> Done<()>;
        fn signature_key_generate() -> Done<(SignatureSecretKey, SignaturePublicKey)>;
        fn signature_key_derive_public(secret: &SignatureSecretKey) -> Done<SignaturePublicKey>;
        fn sign(secret: &SignatureSecretKey, data: &[u8]) -> Done<Vec<u8>>;
    }
}

#[cfg(test)]
mod tests {
    use openmls::prelude::{
        BasicCredential, Ciphersuite, CredentialWithKey, KeyPackage, MlsMessageOut, SignatureScheme,
    };
    use openmls_rust_crypto::OpenMlsRustCrypto;
    use openmls_traits::{
        OpenMlsProvider,
        crypto::OpenMlsCrypto,
        signatures::{Signer, SignerError},
    };

    use super::*;
    use crate::mls::public_state::observer;

    /// With the neutral element as the key and as R, and 0 as S, the equation of Ed25519 holds for every message.
    struct Weak;

    fn neutral() -> Vec<u8> {
        [&[1][..], &[0; 31]].concat()
    }

    impl Signer for Weak {
        fn sign(&self, _: &[u8]) -> Result<Vec<u8>, SignerError> {
            Ok([neutral(), vec![0; 32]].concat())
        }

        fn signature_scheme(&self) -> SignatureScheme {
            SignatureScheme::ED25519
        }
    }

    #[test]
    fn a_signature_that_members_refuse_is_refused_although_mls_rs_accepts_it() {
        let (key, signature, member) =
            (neutral(), Weak.sign(b"commit").unwrap(), OpenMlsRustCrypto::default());
        assert!(
            member.crypto().verify_signature(SignatureScheme::ED25519, b"commit", &key, &signature).is_err()
        );
        for suite in [CipherSuite::CURVE25519_AES128, CipherSuite::CURVE25519_CHACHA] {
            let strict = StrictCrypto::default().cipher_suite_provider(suite).unwrap();
            assert!(strict.0.verify(&key.clone().into(), &signature, b"commit").is_ok());
            assert!(strict.verify(&key.clone().into(), &signature, b"commit").is_err());
        }
    }

    #[test]
    fn the_gateway_verifies_mls_messages_in_that_way() {
        let owner = CredentialWithKey {
            credential: BasicCredential::new(b"zed".to_vec()).into(),
            signature_key: neutral().into(),
        };
        let suite = Ciphersuite::MLS_128_DHKEMX25519_AES128GCM_SHA256_Ed25519;
        let made = KeyPackage::builder().build(suite, &OpenMlsRustCrypto::default(), &Weak, owner).unwrap();
        let bytes = MlsMessageOut::from(made.into_key_package()).to_bytes().unwrap();
        let refused = observer().validate_key_package(mls_rs::MlsMessage::from_bytes(&bytes).unwrap(), None);
        assert!(matches!(refused, Err(mls_rs::error::MlsError::InvalidSignature)), "{refused:?}");
    }
}
