//! From the bytes of a message to what the reference needs, by the specification. Only the CBOR codec and the draft's id come from the client.

use group_log::EntryId;
use mls_client::{
    AnyGroupId,
    content::{self, Body, Content, Expiration, Part},
};
use openmls::prelude::{AeadType, HashType, OpenMlsCrypto};
use openmls_rust_crypto::RustCrypto;

use super::reference::{Id, Kind, Said};

pub(super) const YEAR_MS: u64 = 365 * 24 * 3_600_000;
/// The names of the extensions, as CBOR text.
pub(super) const VERSION: &[u8] = b"\x71concordat.version";
const TARGET: &[u8] = b"\x70concordat.target";
/// Each text has one word with this mark and a number of four digits.
pub(super) const MARK: &str = "qzq";

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(super) fn id_bytes(id: &str) -> [u8; 32] {
    std::array::from_fn(|n| u8::from_str_radix(&id[2 * n..][..2], 16).unwrap())
}

fn sha256(parts: &[&[u8]]) -> Vec<u8> {
    RustCrypto::default().hash(HashType::Sha2_256, &parts.concat()).unwrap()
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u64).to_be_bytes(), bytes].concat()
}

fn id_from_entry(sender: &str, entry: &[u8]) -> Vec<u8> {
    sha256(&[&with_length(b"concordat message v1"), &with_length(sender.as_bytes()), entry])
}

pub(super) fn plain_id_in_mls(sender: &str, entry: &EntryId) -> Id {
    hex(&id_from_entry(sender, entry.as_bytes()))
}

pub(super) fn plain_id_in_demls(sender: &str, entry: &EntryId, body: &[u8]) -> Id {
    hex(&sha256(&[b"concordat plain v1", &id_from_entry(sender, entry.as_bytes()), body]))
}

pub(super) fn plain_id_in_dimls(sender: &str, number: u64) -> Id {
    hex(&id_from_entry(sender, &sha256(&[b"dimls", &number.to_be_bytes()])))
}

/// Whether this is the id of a direct conversation of two people, who are given in byte order.
pub(super) fn is_direct(group: &[u8], people: [&str; 2]) -> bool {
    let [first, second] = people.map(|person| with_length(person.as_bytes()));
    group.len() == 32
        && group.ends_with(b"dm")
        && group[14..30] == sha256(&[b"concordat direct v1", &group[..14], &first, &second])[..16]
}

pub(super) fn plain(id: Id, group: &AnyGroupId, sender: &str, body: &[u8], is_quiet: bool) -> Said {
    let text = String::from_utf8(body.into()).unwrap();
    Said {
        id,
        group: group.clone(),
        sender: sender.into(),
        kind: Kind::Plain,
        text,
        is_quiet,
        expires_ms: None,
    }
}

pub(super) fn mimi(group: &AnyGroupId, sender: &str, body: &[u8], now_ms: u64) -> Said {
    let content = Content::decode(body).unwrap();
    let (sender_uri, room_uri) = (content::sender_uri(sender.as_bytes()), content::room_uri(group));
    let extension = |name: &[u8]| content.extensions.get(name);
    let exact = extension(TARGET).map(|value| hex(&value[2..]));
    let named = exact.or(content.replaces.or(content.in_reply_to).map(|id| hex(&id.0)));
    let expires_ms = content.expires.map(|expires| match expires {
        Expiration::At(seconds) => u64::from(seconds) * 1000,
        Expiration::AfterReading(_) => unreachable!("nobody sends one"),
    });
    let is_forged = content.sender_uri.as_ref().is_some_and(|claimed| *claimed != sender_uri)
        || content.room_uri.as_ref().is_some_and(|claimed| *claimed != room_uri);
    let (is_null, is_large) = (content.part.body == Body::Null, body.len() > 4096);
    let kind = match named {
        _ if is_forged => Kind::Void,
        Some(target) if content.replaces.is_some() && is_null && !is_large => Kind::Deletion { target },
        _ if is_null || expires_ms.is_some_and(|at| at > now_ms + YEAR_MS * 369 / 365) => Kind::Void,
        Some(target) if content.replaces.is_some() => {
            Kind::Edit { target, version: extension(VERSION).map(|value| unsigned(value)) }
        }
        Some(_) if content.part.disposition == Part::REACTION && is_large => Kind::Void,
        Some(target) if content.part.disposition == Part::REACTION => Kind::Reaction { target },
        reply_to => Kind::Post { reply_to, thread: Some(hex(&content.topic)).filter(|id| !id.is_empty()) },
    };
    let text = match &content.part.body {
        Body::Single { content, .. } => String::from_utf8(content.clone()).unwrap(),
        _ => String::new(),
    };
    let id = hex(&content::message_id(&sender_uri, &room_uri, body, &content.salt).0);
    Said { id, group: group.clone(), sender: sender.into(), kind, text, is_quiet: false, expires_ms }
}

fn unsigned(cbor: &[u8]) -> u64 {
    match cbor {
        [small] => (*small).into(),
        _ => cbor[1..].iter().fold(0, |number, byte| number << 8 | u64::from(*byte)),
    }
}

pub(super) fn open_archive(archive: &[u8], key: &[u8; 32], person: &str) -> Vec<u8> {
    let (head, nonce, sealed) = (&archive[..18], &archive[18..30], &archive[30..]);
    let context = [head, person.as_bytes()].concat();
    RustCrypto::default().aead_decrypt(AeadType::Aes256Gcm, key, sealed, nonce, &context).unwrap()
}

/// The numbers of the marked words in some bytes. The outbox is JSON with bodies in hex, so that form counts too.
pub(super) fn words_in(bytes: &[u8]) -> Vec<u32> {
    let text = String::from_utf8_lossy(bytes);
    let (literal, in_hex) = (text.split(MARK).skip(1), hex(MARK.as_bytes()));
    let from_hex = |rest: &str| {
        let digits =
            rest.get(..8)?.as_bytes().chunks(2).map(|pair| (pair[0] == b'3').then_some(pair[1] as char));
        digits.collect::<Option<String>>()?.parse().ok()
    };
    let numbers = literal.filter_map(|rest| rest.get(..4)?.parse().ok());
    numbers.chain(text.split(&in_hex).skip(1).filter_map(from_hex)).collect()
}
