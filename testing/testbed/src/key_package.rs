//! Correctly signed KeyPackages of cipher suite 1, with content that no MLS library produces on request.

use bytes::{BufMut, Bytes};
use ring::{
    digest::{SHA256, digest},
    signature::{Ed25519KeyPair, KeyPair},
};

use crate::mls_bytes::{header, put_vector};

const LAST_RESORT: u16 = 10;

/// A last-resort KeyPackage. Nobody has the private parts of its HPKE keys.
#[derive(Debug, Clone)]
pub struct ForgedKeyPackage {
    /// The identity in its basic credential.
    pub client: Vec<u8>,
    /// The certificate (DER) of an X.509 credential, which takes the place of the basic one.
    pub certificate: Option<Vec<u8>>,
    /// The key to which a Welcome is encrypted.
    pub init_key: Vec<u8>,
    /// The key of its leaf.
    pub encryption_key: Vec<u8>,
    /// The types of the leaf's extensions, which are empty and listed in its capabilities.
    pub leaf_extensions: Vec<u16>,
    /// The same for the extensions of the KeyPackage.
    pub extensions: Vec<u16>,
}

impl ForgedKeyPackage {
    /// A valid one.
    pub fn new(client: impl AsRef<[u8]>) -> Self {
        let client = client.as_ref().to_vec();
        let [init_key, encryption_key] = [b"init", b"leaf"].map(|purpose| derive(&client, purpose));
        let (certificate, leaf_extensions) = Default::default();
        Self { client, certificate, init_key, encryption_key, leaf_extensions, extensions: vec![LAST_RESORT] }
    }

    /// The MLSMessage.
    pub fn encode(&self) -> Bytes {
        let signer = Ed25519KeyPair::from_seed_unchecked(&derive(&self.client, b"sign"))
            .expect("a SHA-256 hash has the length of a seed");
        let sign = |label: &str, content: &mut Vec<u8>| {
            let mut signed = Vec::new();
            put_vector(&mut signed, format!("MLS 1.0 {label}").as_bytes());
            put_vector(&mut signed, content);
            put_vector(content, signer.sign(&signed).as_ref());
        };
        let mut leaf = Vec::new();
        put_vector(&mut leaf, &self.encryption_key);
        put_vector(&mut leaf, signer.public_key().as_ref());
        let (credential_type, credential) = match &self.certificate {
            None => (1, self.client.clone()),
            Some(certificate) => {
                let mut chain = Vec::new();
                put_vector(&mut chain, certificate);
                (2, chain)
            }
        };
        leaf.put_u16(credential_type);
        put_vector(&mut leaf, &credential);
        let listed = [&self.leaf_extensions[..], &self.extensions].concat();
        // The versions, cipher suites, extensions, proposals and credentials.
        for types in [&[1][..], &[1], &listed, &[], &[credential_type]] {
            put_vector(&mut leaf, &types.iter().flat_map(|kind| kind.to_be_bytes()).collect::<Vec<_>>());
        }
        // The source `key_package`, and a lifetime that does not end.
        leaf.put_u8(1);
        leaf.put_u64(0);
        leaf.put_u64(1 << 40);
        put_extensions(&mut leaf, &self.leaf_extensions);
        sign("LeafNodeTBS", &mut leaf);

        // The version and the cipher suite.
        let mut package = vec![0, 1, 0, 1];
        put_vector(&mut package, &self.init_key);
        package.extend(leaf);
        put_extensions(&mut package, &self.extensions);
        sign("KeyPackageTBS", &mut package);
        [header(5), package].concat().into()
    }
}

fn derive(client: &[u8], purpose: &[u8]) -> Vec<u8> {
    digest(&SHA256, &[purpose, client].concat()).as_ref().to_vec()
}

fn put_extensions(out: &mut Vec<u8>, types: &[u16]) {
    let empty = |kind: &u16| kind.to_be_bytes().into_iter().chain([0]);
    put_vector(out, &types.iter().flat_map(empty).collect::<Vec<_>>());
}
