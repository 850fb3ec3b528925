//! The payload of a push message, encrypted for one device and always of the same length. For Web Push it is a constant (RFC 8291, with
//! the coding of RFC 8188), and for APNs and FCM the topic.

use aes_gcm::{
    Aes128Gcm, KeyInit, Nonce,
    aead::{Aead, Payload},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use concordat_proto::push::{PAYLOAD_FORMAT, TOPIC_BYTES};
use hkdf::Hkdf;
use p256::{PublicKey, SecretKey, ecdh::diffie_hellman, elliptic_curve::sec1::ToSec1Point};
use service_kit::rng::Randomness;
use sha2::Sha256;

/// What a woken device reads.
pub const WAKE_UP: &[u8] = br#"{"concordat":"wake-up"}"#;

/// Bytes of a record at most, as the header says. There is one, and it is shorter.
const RECORD_BYTES: u32 = 4096;
/// Stands behind the payload of the last record.
const LAST: u8 = 2;

/// These are no keys of a subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an uncompressed point on P-256 (65 bytes)")]
pub struct NoKey;

/// The public key of a subscription.
///
/// # Errors
/// The bytes are not an uncompressed P-256 point.
pub(crate) fn public_key(bytes: &[u8]) -> Result<PublicKey, NoKey> {
    match bytes.len() {
        65 => PublicKey::from_sec1_bytes(bytes).map_err(|_| NoKey),
        _ => Err(NoKey),
    }
}

/// Encrypts `payload` for a device.
///
/// # Errors
/// The device's key is not a valid P-256 point.
pub(super) fn seal(payload: &[u8], device: &[u8], auth: &[u8], rng: &Randomness) -> Result<Vec<u8>, NoKey> {
    // Not every number is a key, but nearly every one.
    let ours = std::iter::repeat_with(|| SecretKey::from_slice(&rng.bytes::<32>())).flatten().next();
    let ours = ours.ok_or(NoKey)?;
    seal_with(payload, &public_key(device)?, auth, &ours, rng.bytes())
}

/// Encrypts a topic under a device's key. An unknown topic is all zeros.
pub(super) fn seal_topic(topic: &[u8], key: &[u8], nonce: [u8; 12]) -> Option<String> {
    let topic: [u8; TOPIC_BYTES] = topic.try_into().unwrap_or_default();
    let payload = Payload { msg: &topic, aad: &[PAYLOAD_FORMAT] };
    let sealed = Aes128Gcm::new_from_slice(key).ok()?.encrypt(&Nonce::from(nonce), payload).ok()?;
    Some(URL_SAFE_NO_PAD.encode([&[PAYLOAD_FORMAT][..], &nonce, &sealed].concat()))
}

fn seal_with(
    payload: &[u8],
    device: &PublicKey,
    auth: &[u8],
    ours: &SecretKey,
    salt: [u8; 16],
) -> Result<Vec<u8>, NoKey> {
    let ours_public = ours.public_key().to_sec1_point(false);
    let shared = diffie_hellman(ours.to_nonzero_scalar(), device.as_affine());
    let info = [b"WebPush: info\0", device.to_sec1_point(false).as_bytes(), ours_public.as_bytes()].concat();
    let secret: [u8; 32] = expand(auth, shared.raw_secret_bytes(), &info)?;
    let key: [u8; 16] = expand(&salt, &secret, b"Content-Encoding: aes128gcm\0")?;
    let nonce: [u8; 12] = expand(&salt, &secret, b"Content-Encoding: nonce\0")?;
    let record = [payload, &[LAST]].concat();
    let sealed = Aes128Gcm::new(&key.into()).encrypt(&Nonce::from(nonce), &record[..]).map_err(|_| NoKey)?;
    let mut message = Vec::with_capacity(21 + 65 + sealed.len());
    message.extend_from_slice(&salt);
    message.extend_from_slice(&RECORD_BYTES.to_be_bytes());
    message.push(65);
    message.extend_from_slice(ours_public.as_bytes());
    message.extend_from_slice(&sealed);
    Ok(message)
}

fn expand<const N: usize>(salt: &[u8], secret: &[u8], info: &[u8]) -> Result<[u8; N], NoKey> {
    let mut key = [0; N];
    Hkdf::<Sha256>::new(Some(salt), secret).expand(info, &mut key).map_err(|_| NoKey)?;
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &str) -> Vec<u8> {
        URL_SAFE_NO_PAD.decode(text).expect("base64")
    }

    #[test]
    fn a_message_is_what_the_example_of_rfc_8291_says() {
        let ours =
            SecretKey::from_slice(&bytes("yfWPiYE-n46HLnH0KqZOF1fJJU3MYrct3AELtAQ-oRw")).expect("a key");
        let device =
            "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4";
        let device = public_key(&bytes(device)).expect("a key");
        let (auth, salt) = (bytes("BTBZMqHH6r4Tts7J_aSIgg"), bytes("DGv6ra1nlYgDCS1FRnbzlw"));
        let payload = b"When I grow up, I want to be a watermelon";
        let sealed = seal_with(payload, &device, &auth, &ours, salt.try_into().expect("16 bytes"));
        let expected = "DGv6ra1nlYgDCS1FRnbzlwAAEABBBP4z9KsN6nGRTbVYI_c7VJSPQTBtkgcy27mlmlMoZIIgDll6e3vCYLocInmYWAmS6TlzAC8wEqKK6PBru3jl7A_yl95bQpu6cVPTpK4Mqgkf1CXztLVBSt2Ks3oZwbuwXPXLWyouBWLVWGNWQexSgSxsj_Qulcy4a-fN";
        assert_eq!(URL_SAFE_NO_PAD.encode(sealed.expect("sealed")), expected);
    }

    #[test]
    fn two_messages_differ_and_are_equally_long() {
        let rng = Randomness::from_seed(7);
        let device = SecretKey::from_slice(&[3; 32]).expect("a key").public_key().to_sec1_point(false);
        let seal = || seal(WAKE_UP, device.as_bytes(), &[5; 16], &rng).expect("sealed");
        let (one, other) = (seal(), seal());
        assert_eq!(one.len(), other.len());
        assert!(one[..16] != other[..16] && one[21..86] != other[21..86], "another salt and another key");
        for wrong in [&[4; 65][..], &[], &device.as_bytes()[..64]] {
            assert_eq!(public_key(wrong), Err(NoKey));
        }
    }
}
