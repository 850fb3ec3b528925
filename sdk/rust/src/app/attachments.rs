//! Encrypting and decrypting attachments, and their addresses in a store. No IO.
//!
//! A store names each file by the hash of its ciphertext. So a reader asks its own store for that hash, and never contacts the address that
//! the sender has written into the message.

use bytes::Bytes;
use openmls_rust_crypto::RustCrypto;
use openmls_traits::{crypto::OpenMlsCrypto, types::AeadType};
use serde::Serialize;
use service_kit::rng::Randomness;
use sha2::{Digest, Sha256};

use super::{App, Attachment, Error, ErrorReason, safe};
use crate::{
    content::{AES_128_GCM, AES_256_GCM, External, SHA_256},
    limits::MAX_ATTACHMENT_BYTES,
};

/// The algorithms for files: the length of the key, which tells them apart, and the number in a message.
const AEADS: [(usize, AeadType, u16); 2] =
    [(16, AeadType::Aes128Gcm, AES_128_GCM), (32, AeadType::Aes256Gcm, AES_256_GCM)];
const NONCE_BYTES: usize = 12;
pub(super) const TAG_BYTES: usize = 16;
pub(super) const MAX_CIPHERTEXT_BYTES: usize = MAX_ATTACHMENT_BYTES + TAG_BYTES;

/// A file that is ready to be uploaded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct EncryptedFile {
    /// The reference for a post. Set its `url` after the upload.
    pub attachment: Attachment,
    /// The bytes to upload.
    pub ciphertext: Bytes,
}

/// Encrypts a file under a new AES-128 key, for an app that uploads it by itself.
pub fn encrypt_attachment(data: &[u8], filename: &str, content_type: &str) -> Result<EncryptedFile, Error> {
    encrypt(AeadType::Aes128Gcm, data, filename, content_type)
}

impl App {
    /// The name of the cipher suite of this device and its groups.
    pub fn cipher_suite(&self) -> String {
        crate::cipher_suites::name_of(self.client().cipher_suite())
    }

    /// Like [`encrypt_attachment`], with AES-256 if this device's cipher suite has that.
    pub fn encrypt_attachment(
        &self,
        data: &[u8],
        filename: &str,
        content_type: &str,
    ) -> Result<EncryptedFile, Error> {
        let aead = match self.client().cipher_suite().aead_algorithm() {
            AeadType::Aes256Gcm => AeadType::Aes256Gcm,
            _ => AeadType::Aes128Gcm,
        };
        encrypt(aead, data, filename, content_type)
    }
}

fn encrypt(aead: AeadType, data: &[u8], filename: &str, content_type: &str) -> Result<EncryptedFile, Error> {
    if data.len() > MAX_ATTACHMENT_BYTES {
        return Err(too_large());
    }
    let rng = Randomness::from_os();
    let (key, nonce) = (rng.bytes::<32>()[..aead.key_size()].to_vec(), rng.bytes::<NONCE_BYTES>().to_vec());
    let ciphertext = RustCrypto::default().aead_encrypt(aead, &key, data, &nonce, &[]);
    let ciphertext = ciphertext.map_err(|error| Error::new(ErrorReason::Internal, error))?;
    let attachment = Attachment {
        filename: filename.into(),
        content_type: content_type.into(),
        size: data.len() as u64,
        url: String::new(),
        hash: hex::encode(Sha256::digest(&ciphertext)),
        key: key.into(),
        nonce: nonce.into(),
        aad: Bytes::new(),
    };
    Ok(EncryptedFile { attachment, ciphertext: ciphertext.into() })
}

/// Verifies and decrypts a downloaded file. It returns either all of the plaintext, or none.
pub fn decrypt_attachment(attachment: &Attachment, ciphertext: &[u8]) -> Result<Vec<u8>, Error> {
    let Attachment { key, nonce, aad, hash, .. } = attachment;
    let (aead, _) = check(attachment)?;
    if ciphertext.len() > MAX_CIPHERTEXT_BYTES {
        return Err(too_large());
    }
    // Every member has the key. Only the hash keeps one of them from replacing the file in the store.
    let is_named = hex::encode(Sha256::digest(ciphertext)) == *hash;
    let plain = is_named
        .then(|| RustCrypto::default().aead_decrypt(aead, key, ciphertext, nonce, aad).ok())
        .flatten();
    plain.ok_or_else(|| {
        Error::new(
            ErrorReason::AttachmentInvalid,
            "the file is not the one that was sent; ask the sender to send it again",
        )
    })
}

/// The address of an attachment in the store with the address `store`. Nothing that the sender has chosen is in it but the hash.
pub fn store_address(store: &str, attachment: &Attachment) -> Result<String, Error> {
    let host = store.strip_prefix("https://").or(store.strip_prefix("http://")).unwrap_or_default();
    if host.is_empty() || host.starts_with('/') || host.contains(['?', '#']) {
        return Err(Error::malformed(
            "the address of an attachment store is like https://files.example/attachments, without a query",
        ));
    }
    check(attachment)?;
    Ok(format!("{}/{}", store.trim_end_matches('/'), attachment.hash))
}

/// Returns the attachment's algorithm, and its number in a message.
pub(super) fn check(
    Attachment { key, nonce, hash, size, .. }: &Attachment,
) -> Result<(AeadType, u16), Error> {
    let is_hash = hash.len() == 64 && hash.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    let known = AEADS.into_iter().find(|(key_bytes, ..)| *key_bytes == key.len());
    let Some((_, aead, number)) = known.filter(|_| nonce.len() == NONCE_BYTES && is_hash) else {
        return Err(Error::new(
            ErrorReason::AttachmentInvalid,
            "only attachments with AES-128-GCM or AES-256-GCM, and SHA-256 are supported",
        ));
    };
    if *size > MAX_CIPHERTEXT_BYTES as u64 { Err(too_large()) } else { Ok((aead, number)) }
}

pub(super) fn too_large() -> Error {
    Error::too_large("the attachment", MAX_ATTACHMENT_BYTES, "send a smaller file, or a link")
}

impl From<External> for Attachment {
    fn from(file: External) -> Self {
        let is_known =
            AEADS.iter().any(|(key_bytes, _, number)| (*key_bytes, *number) == (file.key.len(), file.aead));
        Attachment {
            filename: file.filename,
            content_type: file.content_type,
            size: safe(file.size),
            url: file.url,
            hash: if file.hash_algorithm == SHA_256 { hex::encode(file.hash) } else { String::new() },
            key: if is_known { file.key.into() } else { Bytes::new() },
            nonce: file.nonce.into(),
            aad: file.aad.into(),
        }
    }
}

impl TryFrom<Attachment> for External {
    type Error = Error;

    fn try_from(file: Attachment) -> Result<Self, Error> {
        let (_, aead) = check(&file)?;
        Ok(External {
            hash: hex::decode(&file.hash).map_err(Error::malformed)?,
            content_type: file.content_type,
            url: file.url,
            size: file.size,
            aead,
            key: file.key.into(),
            nonce: file.nonce.into(),
            aad: file.aad.into(),
            hash_algorithm: SHA_256,
            filename: file.filename,
            ..External::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_file_or_key_yields_no_plaintext() {
        let EncryptedFile { attachment, ciphertext } =
            encrypt_attachment(b"picture", "a.png", "image/png").unwrap();
        assert_eq!(decrypt_attachment(&attachment, &ciphertext).unwrap(), b"picture");
        let cut = &ciphertext[1..];
        let rehashed = Attachment { hash: hex::encode(Sha256::digest(cut)), ..attachment.clone() };
        let rekeyed = Attachment { key: vec![0; 16].into(), ..attachment.clone() };
        let unencrypted = Attachment { key: Bytes::new(), ..attachment.clone() };
        for (attachment, bytes) in
            [(&attachment, cut), (&rehashed, cut), (&rekeyed, &ciphertext), (&unencrypted, &ciphertext)]
        {
            assert_eq!(
                decrypt_attachment(attachment, bytes).unwrap_err().reason,
                ErrorReason::AttachmentInvalid
            );
        }
    }

    #[test]
    fn a_sender_cannot_choose_the_address_that_a_reader_fetches() {
        let sent = Attachment {
            url: "https://tracker.example/1".into(),
            ..encrypt_attachment(b"", "", "").unwrap().attachment
        };
        assert_eq!(
            store_address("https://files.example/a/", &sent).unwrap(),
            format!("https://files.example/a/{}", sent.hash)
        );
        for hash in ["../../admin".into(), format!("{:.<64}", "../"), String::new()] {
            assert!(store_address("https://files.example/a", &Attachment { hash, ..sent.clone() }).is_err());
        }
        for store in ["files.example", "file:///etc", "https://", "https://files.example/?a="] {
            assert_eq!(store_address(store, &sent).unwrap_err().reason, ErrorReason::Malformed);
        }
    }

    #[test]
    fn a_file_above_the_limit_is_rejected() {
        assert_eq!(
            encrypt_attachment(&vec![0; MAX_ATTACHMENT_BYTES + 1], "", "").unwrap_err().reason,
            ErrorReason::TooLarge
        );
    }
}
