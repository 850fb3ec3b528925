//! The MIMI content format (draft-ietf-mimi-content-08): its types, their CBOR encoding, and message ids.
//!
//! Apps rarely need this module: [`Group::post`](crate::app::Group::post) writes the format, and the
//! [timeline](crate::app::Group::timeline) reads it.

mod cbor;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, fmt};

use group_log::person::person_of;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use sha2::{Digest, Sha256};

pub use self::cbor::ContentError;
use super::{AnyGroupId, MessageId};

/// The media type of the text that this library sends.
pub const TEXT: &str = "text/plain;charset=utf-8";
/// The number of SHA-256 in IANA's registry of named information hash algorithms.
pub const SHA_256: u8 = 1;
/// The number of AES-128-GCM in IANA's registry of AEAD algorithms.
pub const AES_128_GCM: u16 = 1;
/// The number of AES-256-GCM among the AEAD algorithms.
pub const AES_256_GCM: u16 = 2;

/// Ids are unique only within one service, whose name a client does not know. RFC 2606 reserves `.invalid` for such names.
const AUTHORITY: &str = "mimi://concordat.invalid";
/// All but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// One message.
#[derive(Clone, PartialEq, Eq)]
pub struct Content {
    /// Random bytes that make the id unique.
    pub salt: [u8; 16],
    /// The message that this one edits, or deletes if its body is [`Body::Null`].
    pub replaces: Option<MessageId>,
    /// The thread, or empty.
    pub topic: Vec<u8>,
    /// When receivers should delete the message.
    pub expires: Option<Expiration>,
    /// The message that this one replies or reacts to.
    pub in_reply_to: Option<MessageId>,
    /// Extension 1: the sender, as the message itself claims.
    pub sender_uri: Option<String>,
    /// Extension 2: the room, as the message itself claims.
    pub room_uri: Option<String>,
    /// All other extensions. Keys and values are encoded CBOR.
    pub extensions: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The top-level part.
    pub part: Part,
}

/// When a message expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiration {
    /// At this time, in seconds since 1970.
    At(u32),
    /// This many seconds after the receiver has read it.
    AfterReading(u32),
}

/// A part of a message.
#[derive(Clone, PartialEq, Eq)]
pub struct Part {
    /// How to present it: one of the constants of [`Part`], or another number from the draft's registry.
    pub disposition: u8,
    /// Language tags, separated by commas, or empty.
    pub language: String,
    /// What it carries.
    pub body: Body,
}

/// What a part carries.
#[derive(Clone, PartialEq, Eq)]
pub enum Body {
    /// Nothing: the body of a deletion.
    Null,
    /// Inline data.
    Single {
        /// The media type.
        content_type: String,
        /// The data.
        content: Vec<u8>,
    },
    /// Data that is stored elsewhere.
    External(Box<External>),
    /// Two or more parts.
    Multi {
        /// How they relate.
        semantics: Semantics,
        /// The parts, in the sender's order.
        parts: Vec<Part>,
    },
}

/// How the parts of a [`Body::Multi`] relate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Semantics {
    /// They are alternatives.
    ChooseOne = 0,
    /// They form one whole.
    SingleUnit = 1,
    /// Each stands by itself.
    ProcessAll = 2,
}

/// A reference to data that is stored elsewhere.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct External {
    /// The media type of the plaintext.
    pub content_type: String,
    /// Where the sender has put it.
    pub url: String,
    /// When the URL expires, in seconds since 1970, or 0.
    pub expires: u32,
    /// In bytes, or 0 if unknown.
    pub size: u64,
    /// [`AES_128_GCM`], another AEAD algorithm, or 0 if the data is not encrypted.
    pub aead: u16,
    /// The AEAD key.
    pub key: Vec<u8>,
    /// The AEAD nonce.
    pub nonce: Vec<u8>,
    /// The AEAD's additional data.
    pub aad: Vec<u8>,
    /// [`SHA_256`], another hash algorithm, or 0 if there is no hash.
    pub hash_algorithm: u8,
    /// The hash of the data at the URL.
    pub hash: Vec<u8>,
    /// Text for the reader, or empty.
    pub description: String,
    /// A suggested file name, or empty.
    pub filename: String,
}

impl Part {
    /// The disposition of ordinary content.
    pub const RENDER: u8 = 1;
    /// The disposition of a reaction.
    pub const REACTION: u8 = 2;
    /// The disposition of a file.
    pub const ATTACHMENT: u8 = 6;

    /// A part without a language.
    pub fn new(disposition: u8, body: Body) -> Self {
        Part { disposition, language: String::new(), body }
    }

    /// Plain text.
    pub fn text(disposition: u8, text: &str) -> Self {
        Part::new(disposition, Body::Single { content_type: TEXT.into(), content: text.into() })
    }
}

impl Content {
    /// A message of `sender` in `group` that refers to no other message.
    pub fn new(salt: [u8; 16], sender: &[u8], group: &AnyGroupId, part: Part) -> Self {
        Content {
            salt,
            replaces: None,
            topic: Vec::new(),
            expires: None,
            in_reply_to: None,
            sender_uri: Some(sender_uri(sender)),
            room_uri: Some(room_uri(group)),
            extensions: BTreeMap::new(),
            part,
        }
    }
}

// Plaintext must not end up in a log by accident.
impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Content").field("replaces", &self.replaces).finish_non_exhaustive()
    }
}

/// The URI of the person whose device has this client id.
pub fn sender_uri(client: &[u8]) -> String {
    format!("{AUTHORITY}/u/{}", percent_encode(person_of(client), ESCAPED))
}

/// The URI of a group.
pub fn room_uri(group: &AnyGroupId) -> String {
    match group {
        AnyGroupId::Logged(_) => format!("{AUTHORITY}/r/{group}"),
        AnyGroupId::Dimls(_) => format!("{AUTHORITY}/r/dimls-{group}"),
    }
}

/// The id of an encoded message with this salt. The URIs are shorter than 64 KiB.
pub fn message_id(sender_uri: &str, room_uri: &str, encoded: &[u8], salt: &[u8; 16]) -> MessageId {
    let mut hash = Sha256::new();
    for uri in [sender_uri, room_uri] {
        hash.update((uri.len() as u16).to_be_bytes());
        hash.update(uri);
    }
    let mut id = [SHA_256; 32];
    id[1..].copy_from_slice(&hash.chain_update(encoded).chain_update(salt).finalize()[..31]);
    MessageId(id)
}
