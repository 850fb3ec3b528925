//! Reads MLSMessages (RFC 9420 section 6) and says exactly what is wrong with those that cannot be read.
//!
//! Who is in a ratchet tree (RFC 9420 section 12.4.3.3), as it stands there: read without cryptography, so of every cipher suite and at
//! any time. What it says is its author's word; `public_state.rs` holds it against signatures and hashes where those are known.

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::log::v1::{Reason, WelcomeRecipient};
use group_log::{
    ClientId, GroupId,
    key_package::LeafNode,
    limits::{
        MAX_CLIENT_ID_BYTES, MAX_COMMIT_BYTES, MAX_KEY_PACKAGE_REF_BYTES, MAX_MESSAGE_BYTES,
        MAX_WELCOME_RECIPIENTS,
    },
    roster::Sender,
};
use mls_rs::{
    MlsMessage, MlsMessageDescription,
    extension::ExtensionType,
    group::{ContentType, Sender as MlsSender},
    mls_rs_codec,
    mls_rs_codec::MlsDecode,
};
use tls_codec::{Deserialize, Error, VLBytes};

use super::{
    credential::client_of,
    footprint::{Footprint, Unfit},
    unknown,
};
use crate::limits::DMLS_EPOCH_BYTES;

/// MLS 1.0 on the wire.
const MLS10: u16 = 1;
const SHA_256_BYTES: usize = 32;
/// How an MLSMessage with a PublicMessage begins.
pub(super) const PUBLIC_MESSAGE: [u8; 4] = [0, 1, 0, 1];
/// How an MLSMessage with a TargetedMessage begins.
const TARGETED_MESSAGE: [u8; 4] = [0, 1, 0, 6];
/// Names of the wire formats (RFC 9420 section 17.2, and draft-ietf-mls-targeted-messages), by number.
const WIRE_FORMATS: [&str; 7] = [
    "none",
    "mls_public_message",
    "mls_private_message",
    "mls_welcome",
    "mls_group_info",
    "mls_key_package",
    "mls_targeted_message",
];

/// An MLSMessage is not what it has to be.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what}: {problem}")]
pub struct ParseError {
    /// Which message, as the API names it.
    pub what: &'static str,
    /// What is wrong with it.
    pub problem: Problem,
}

/// What is wrong with an MLSMessage.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// Nothing was sent.
    #[error("expected an MLSMessage, got nothing")]
    Missing,
    /// Something was sent where nothing belongs.
    #[error("{0}")]
    Unexpected(&'static str),
    /// Too long.
    #[error("expected at most {limit} bytes, got {got}")]
    TooLarge {
        /// Longest length allowed, in bytes.
        limit: usize,
        /// Length that came, in bytes.
        got: usize,
    },
    /// It would take much more memory than its length suggests.
    #[error("expected at most {limit} {parts}, got more")]
    TooMany {
        /// What was counted.
        parts: &'static str,
        /// Highest count allowed.
        limit: usize,
    },
    /// Another version than MLS 1.0.
    #[error("expected MLS version {MLS10}, got {got}")]
    Version {
        /// The version that came.
        got: u16,
    },
    /// Another type of message.
    #[error("expected {expected}, got {got}")]
    Type {
        /// What belongs here.
        expected: &'static str,
        /// What came.
        got: String,
    },
    /// The bytes do not decode.
    #[error("expected an MLSMessage, got bytes that cannot be decoded ({detail})")]
    Undecodable {
        /// Where decoding failed.
        detail: String,
    },
    /// Bytes follow the message.
    #[error("expected the message to end after {expected} bytes, got {got}")]
    TrailingBytes {
        /// Length of the message, in bytes.
        expected: usize,
        /// Length that came, in bytes.
        got: usize,
    },
    /// A part does not fit the rest.
    #[error("expected {fact} {expected}, got {got}")]
    Mismatch {
        fact: &'static str,
        /// What it has to be.
        expected: String,
        /// What came.
        got: String,
    },
    /// It decodes, but fails a check of its own (a signature, a lifetime).
    #[error("it is not valid: {detail}")]
    Invalid {
        /// Which check.
        detail: String,
    },
}

impl ParseError {
    pub(crate) fn new(what: &'static str, problem: Problem) -> Self {
        Self { what, problem }
    }

    pub(crate) fn mismatch(
        what: &'static str,
        fact: &'static str,
        expected: impl ToString,
        got: impl ToString,
    ) -> Self {
        Self::new(what, Problem::Mismatch { fact, expected: expected.to_string(), got: got.to_string() })
    }

    /// The machine-readable reason.
    pub fn reason(&self) -> Reason {
        match self.problem {
            Problem::TooLarge { .. } | Problem::TooMany { .. } => Reason::TooLarge,
            Problem::Type { .. } => Reason::WrongMessageType,
            _ => Reason::Malformed,
        }
    }

    /// The machine-readable facts.
    pub fn facts(&self) -> Vec<(String, String)> {
        let mut facts = vec![("field".to_owned(), self.what.to_owned())];
        let mut fact = |key: &str, value: String| facts.push((key.to_owned(), value));
        match &self.problem {
            Problem::Missing => fact("got", "0".into()),
            Problem::Unexpected(_) => {}
            Problem::TooLarge { limit, got } => {
                fact("limit", limit.to_string());
                fact("got", got.to_string());
            }
            Problem::TooMany { parts, limit } => {
                fact("of", (*parts).to_owned());
                fact("limit", limit.to_string());
            }
            Problem::Version { got } => {
                fact("expected", MLS10.to_string());
                fact("got", got.to_string());
            }
            Problem::Type { expected, got } => {
                fact("expected", (*expected).to_owned());
                fact("got", got.clone());
            }
            Problem::Undecodable { detail } | Problem::Invalid { detail } => fact("detail", detail.clone()),
            Problem::TrailingBytes { expected, got } => {
                fact("expected", expected.to_string());
                fact("got", got.to_string());
            }
            Problem::Mismatch { fact: of, expected, got } => {
                fact("of", (*of).to_owned());
                fact("expected", expected.clone());
                fact("got", got.clone());
            }
        }
        facts
    }
}

/// What a submitted message carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageKind {
    Proposal,
    Commit,
    /// An application message.
    Application,
}

impl MessageKind {
    /// The name for messages and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Proposal => "proposal",
            Self::Commit => "commit",
            Self::Application => "application",
        }
    }
}

/// What is visible of a submitted message.
#[derive(Debug, Clone)]
pub struct MessageIn {
    /// The group that it is for.
    pub group_id: GroupId,
    /// The epoch that it was made in.
    pub epoch: u64,
    /// What it carries.
    pub kind: MessageKind,
    /// Who says to have made it.
    pub sender: Sender,
    /// The message itself, if it is a PublicMessage; a PrivateMessage stays closed, and so does one with proposals that are not known here.
    pub public: Option<Box<MlsMessage>>,
    /// It is a DMLSMessage: an MLSMessage followed by `opaque dmls_epoch<V>`. What that claims decides nothing here.
    pub dmls: bool,
    /// Memory that `public` holds, in bytes: what a cached proposal counts for.
    pub memory_bytes: usize,
}

/// Reads a proposal, a commit or an application message, as an MLSMessage or a DMLSMessage.
pub fn message(bytes: &Bytes) -> Result<MessageIn, ParseError> {
    const WHAT: &str = "message";
    let unknown = match bytes.get(..TARGETED_MESSAGE.len()) {
        Some(header) if header == PUBLIC_MESSAGE && bytes.len() <= MAX_COMMIT_BYTES => {
            unknown::read(bytes).ok().flatten()
        }
        Some(header) if header == TARGETED_MESSAGE => {
            check_size(WHAT, bytes.len(), MAX_MESSAGE_BYTES)?;
            Some(unknown::targeted(bytes).map_err(|error| undecodable(WHAT, error))?)
        }
        _ => None,
    };
    let mut memory_bytes = 0;
    let (group_id, epoch, kind, sender, public, rest) = match unknown {
        Some(of) => (of.group_id, of.epoch, of.kind, of.sender, None, of.rest),
        None => {
            let (body, footprint, rest) =
                decode_first(WHAT, bytes, MAX_COMMIT_BYTES, &[1, 2], "a public or private message")?;
            let (group_id, epoch, content_type, sender) = match body.description() {
                MlsMessageDescription::PublicProtocolMessage {
                    group_id,
                    epoch_id,
                    content_type,
                    sender,
                    ..
                } => (group_id.to_vec(), epoch_id, content_type, Some(sender)),
                MlsMessageDescription::PrivateProtocolMessage { group_id, epoch_id, content_type } => {
                    (group_id.to_vec(), epoch_id, content_type, None)
                }
                _ => return Err(wrong_type(WHAT, "a public or private message", "another")),
            };
            let public = sender.is_some().then(|| Box::new(body));
            memory_bytes = public.as_ref().map_or(0, |_| size_of::<MlsMessage>() + footprint.memory_bytes());
            (group_id, epoch, kind_of(content_type), sender_of(sender), public, rest)
        }
    };
    let dmls = is_dmls_epoch(rest);
    if !dmls {
        ends(WHAT, bytes, rest)?;
    }
    if kind == MessageKind::Application && public.is_some() {
        // RFC 9420 section 6: application messages must be encrypted.
        return Err(wrong_type(WHAT, "an application message as mls_private_message", WIRE_FORMATS[1]));
    }
    if kind != MessageKind::Commit {
        check_size(WHAT, bytes.len(), MAX_MESSAGE_BYTES)?;
    }
    Ok(MessageIn {
        group_id: check_group_id(WHAT, group_id)?,
        epoch,
        kind,
        sender,
        public,
        dmls,
        memory_bytes,
    })
}

fn kind_of(content: ContentType) -> MessageKind {
    match content {
        ContentType::Proposal => MessageKind::Proposal,
        ContentType::Commit => MessageKind::Commit,
        ContentType::Application => MessageKind::Application,
    }
}

fn sender_of(sender: Option<MlsSender>) -> Sender {
    match sender {
        None | Some(MlsSender::Member(_)) => Sender::Member,
        Some(MlsSender::NewMemberCommit) => Sender::NewMemberCommit,
        Some(MlsSender::NewMemberProposal) => Sender::NewMemberProposal,
        Some(_) => Sender::External,
    }
}

/// The bytes are `opaque dmls_epoch<V>` and nothing else.
fn is_dmls_epoch(mut bytes: &[u8]) -> bool {
    let epoch = VLBytes::tls_deserialize(&mut bytes);
    bytes.is_empty() && epoch.is_ok_and(|epoch| DMLS_EPOCH_BYTES.contains(&epoch.as_slice().len()))
}

/// Memory that the public state of a new group may hold, in bytes: this much, and a multiple of its GroupInfo's length. A tree without
/// blank leaves takes less than 20 times its length.
const FIRST_STATE_BYTES_FREE: usize = 2 * 1024 * 1024;
const FIRST_STATE_BYTES_PER_BYTE: usize = 32;

/// A GroupInfo and what is visible of it.
#[derive(Debug, Clone)]
pub struct GroupInfoIn {
    /// The group that it describes.
    pub group_id: GroupId,
    /// The epoch that it describes.
    pub epoch: u64,
    /// Who is in its ratchet tree, if it carries one (RFC 9420 section 12.4.3.3). Not verified yet.
    pub members: Option<BTreeSet<ClientId>>,
    /// Its bytes, if its ratchet tree was left out ([`group_log::group_info`]).
    pub without_tree: Option<Bytes>,
    /// The ratchet tree that followed it, if it was signed without one.
    pub tree_apart: Option<Bytes>,
    /// The GroupInfo itself, its signature not verified yet.
    pub message: MlsMessage,
    /// Length on the wire, in bytes.
    pub bytes: usize,
    /// Memory that the public state holds which is built from it, in bytes.
    pub memory_bytes: usize,
    /// Memory that is taken beside that while the state is built, in bytes.
    pub build_bytes: usize,
}

impl GroupInfoIn {
    /// Bounds the GroupInfo that creates a group. Anybody can send one and has a public state built from it, and a new group has not lost
    /// members yet: its tree need not be as blank as a commit may leave one.
    pub fn check_first(&self) -> Result<(), ParseError> {
        let limit = FIRST_STATE_BYTES_FREE + FIRST_STATE_BYTES_PER_BYTE * self.bytes;
        if self.memory_bytes <= limit {
            return Ok(());
        }
        let parts = "bytes of memory for the mostly blank ratchet tree of a new group";
        Err(ParseError::new("group_info", Problem::TooMany { parts, limit }))
    }

    /// Refuses one whose ratchet tree was left out, where that cannot be put back.
    pub(crate) fn require_whole(&self) -> Result<(), ParseError> {
        let problem = Problem::Unexpected(
            "its ratchet tree is omitted, which is allowed only with a commit that the gateway can verify: submit the whole GroupInfo",
        );
        self.without_tree.as_ref().map_or(Ok(()), |_| Err(ParseError::new("group_info", problem)))
    }
}

/// Reads a GroupInfo.
pub fn group_info(bytes: &Bytes) -> Result<GroupInfoIn, ParseError> {
    let (message, footprint, rest) =
        decode_first("group_info", bytes, MAX_COMMIT_BYTES, &[4], WIRE_FORMATS[4])?;
    read_group_info(bytes, message, &footprint, rest)
}

/// Reads a GroupInfo from a log. Lean commits can grow a tree beyond what one request may hold, and a gateway has held that tree in
/// memory when it accepted them. If the limits of a request applied here, a member could make every gateway lose the group's state.
pub(crate) fn stored_group_info(bytes: &Bytes) -> Result<GroupInfoIn, ParseError> {
    let mut rest: &[u8] = bytes;
    let message = MlsMessage::mls_decode(&mut rest).map_err(|error| undecodable("group_info", error))?;
    read_group_info(bytes, message, &Footprint::new(bytes.len()), rest)
}

fn read_group_info(
    bytes: &Bytes,
    message: MlsMessage,
    footprint: &Footprint,
    rest: &[u8],
) -> Result<GroupInfoIn, ParseError> {
    const WHAT: &str = "group_info";
    let tree_apart = group_log::group_info::split(bytes).1;
    if tree_apart != Some(rest) {
        ends(WHAT, bytes, rest)?;
    }
    let Some(info) = message.as_group_info() else {
        return Err(wrong_type(WHAT, WIRE_FORMATS[4], "another"));
    };
    let context = info.group_context();
    let tree = info.extensions().get(ExtensionType::RATCHET_TREE);
    let lacks_tree = tree.as_ref().is_some_and(|tree| tree.extension_data.is_empty());
    let members = tree
        .as_ref()
        .filter(|_| !lacks_tree)
        .map(|tree| &tree.extension_data[..])
        .or(tree_apart)
        .map(members)
        .transpose();
    Ok(GroupInfoIn {
        group_id: check_group_id(WHAT, context.group_id.clone())?,
        epoch: context.epoch,
        members: members.map_err(|error| undecodable(WHAT, error))?,
        without_tree: lacks_tree.then(|| bytes.clone()),
        tree_apart: tree_apart.map(|tree| bytes.slice_ref(tree)),
        message,
        bytes: bytes.len(),
        memory_bytes: footprint.memory_bytes(),
        build_bytes: footprint.memory_bytes() + footprint.rehash_bytes(),
    })
}

/// Reads a Welcome and returns the KeyPackageRefs that it is for (RFC 9420 section 12.4.3.1).
pub fn welcome(bytes: &Bytes) -> Result<Vec<Vec<u8>>, ParseError> {
    const WHAT: &str = "welcome";
    let message = decode(WHAT, bytes, MAX_COMMIT_BYTES, &[3], WIRE_FORMATS[3])?;
    Ok(message.welcome_key_package_references().into_iter().map(|of| of.to_vec()).collect())
}

/// Checks that a Welcome is for exactly these recipients: everybody it names gets it, and nobody is sent one that they cannot open.
pub fn check_recipients(welcome_refs: &[Vec<u8>], recipients: &[WelcomeRecipient]) -> Result<(), ParseError> {
    const WHAT: &str = "recipients";
    let count = |limit, got| ParseError::new(WHAT, Problem::TooLarge { limit, got });
    if recipients.len() > MAX_WELCOME_RECIPIENTS {
        return Err(count(MAX_WELCOME_RECIPIENTS, recipients.len()));
    }
    for recipient in recipients {
        let sizes = [
            ("client_id", &recipient.client_id, MAX_CLIENT_ID_BYTES),
            ("key_package_ref", &recipient.key_package_ref, MAX_KEY_PACKAGE_REF_BYTES),
        ];
        for (fact, bytes, limit) in sizes {
            if bytes.is_empty() || bytes.len() > limit {
                return Err(ParseError::mismatch(
                    WHAT,
                    fact,
                    format_args!("1 to {limit} bytes"),
                    bytes.len(),
                ));
            }
        }
    }
    let stated: BTreeSet<&[u8]> = recipients.iter().map(|r| r.key_package_ref.as_ref()).collect();
    let named: BTreeSet<&[u8]> = welcome_refs.iter().map(Vec::as_slice).collect();
    if stated.len() != recipients.len() {
        return Err(ParseError::mismatch(WHAT, "distinct KeyPackageRefs", recipients.len(), stated.len()));
    }
    if stated == named && named.len() == welcome_refs.len() {
        return Ok(());
    }
    // A claim of a cipher suite whose hash is not known here gives a reference by SHA-256, where the Welcome has a longer one.
    let is_by_another_hash = stated.iter().all(|reference| reference.len() == SHA_256_BYTES)
        && named.iter().all(|reference| reference.len() > SHA_256_BYTES);
    if is_by_another_hash && stated.len() == welcome_refs.len() && named.len() == welcome_refs.len() {
        return Ok(());
    }
    let both = stated.intersection(&named).count();
    Err(ParseError::mismatch(
        WHAT,
        "the KeyPackageRefs of the Welcome:",
        format_args!("{} refs", welcome_refs.len()),
        format_args!("{} refs, {both} of them in the Welcome", recipients.len()),
    ))
}

/// Decodes one MLSMessage of one of the wire formats `allowed`, which must fill `bytes` exactly.
pub(crate) fn decode(
    what: &'static str,
    bytes: &Bytes,
    limit: usize,
    allowed: &[u16],
    expected: &'static str,
) -> Result<MlsMessage, ParseError> {
    let (body, _, rest) = decode_first(what, bytes, limit, allowed, expected)?;
    ends(what, bytes, rest)?;
    Ok(body)
}

/// Nothing follows the message.
fn ends(what: &'static str, bytes: &Bytes, rest: &[u8]) -> Result<(), ParseError> {
    if rest.is_empty() {
        return Ok(());
    }
    let expected = bytes.len() - rest.len();
    Err(ParseError::new(what, Problem::TrailingBytes { expected, got: bytes.len() }))
}

/// Decodes the MLSMessage that `bytes` begin with, once its parts are counted, and gives what follows it.
fn decode_first<'b>(
    what: &'static str,
    bytes: &'b Bytes,
    limit: usize,
    allowed: &[u16],
    expected: &'static str,
) -> Result<(MlsMessage, Footprint, &'b [u8]), ParseError> {
    if bytes.is_empty() {
        return Err(ParseError::new(what, Problem::Missing));
    }
    check_size(what, bytes.len(), limit)?;
    // The header is looked at first, so that a wrong version or type is named as such whatever follows it.
    if let [v0, v1, t0, t1, ..] = bytes[..] {
        let (version, format) = (u16::from_be_bytes([v0, v1]), u16::from_be_bytes([t0, t1]));
        if version != MLS10 {
            return Err(ParseError::new(what, Problem::Version { got: version }));
        }
        if !allowed.contains(&format) {
            let name = WIRE_FORMATS
                .get(usize::from(format))
                .map_or_else(|| format!("wire format {format}"), |n| (*n).into());
            return Err(wrong_type(what, expected, name));
        }
    }
    let footprint = Footprint::of(bytes).map_err(|unfit| match unfit {
        Unfit::TooMany { parts, limit } => ParseError::new(what, Problem::TooMany { parts, limit }),
        unfit => undecodable(what, unfit),
    })?;
    let mut rest: &[u8] = bytes;
    let message = MlsMessage::mls_decode(&mut rest).map_err(|error| match error {
        mls_rs_codec::Error::UnexpectedEOF => undecodable(what, "it ends too early"),
        error => undecodable(what, error),
    })?;
    Ok((message, footprint, rest))
}

pub(super) fn undecodable(what: &'static str, detail: impl ToString) -> ParseError {
    ParseError::new(what, Problem::Undecodable { detail: detail.to_string() })
}

fn check_size(what: &'static str, got: usize, limit: usize) -> Result<(), ParseError> {
    if got > limit { Err(ParseError::new(what, Problem::TooLarge { limit, got })) } else { Ok(()) }
}

fn check_group_id(what: &'static str, id: Vec<u8>) -> Result<GroupId, ParseError> {
    GroupId::new(id).map_err(|e| {
        ParseError::mismatch(what, "group id length", format_args!("1 to {} bytes", e.max), e.got)
    })
}

fn wrong_type(what: &'static str, expected: &'static str, got: impl Into<String>) -> ParseError {
    ParseError::new(what, Problem::Type { expected, got: got.into() })
}

const LEAF: u8 = 1;
const PARENT: u8 = 2;

/// The clients in the extension `ratchet_tree`. A leaf that names no client belongs to nobody here.
pub(super) fn members(extension: &[u8]) -> Result<BTreeSet<ClientId>, Error> {
    let mut rest = extension;
    let nodes = VLBytes::tls_deserialize(&mut rest)?;
    if !rest.is_empty() {
        return Err(Error::TrailingData);
    }
    let (mut rest, mut members) = (nodes.as_slice(), BTreeSet::new());
    while !rest.is_empty() {
        if u8::tls_deserialize(&mut rest)? == 0 {
            continue;
        }
        match u8::tls_deserialize(&mut rest)? {
            LEAF => {
                let leaf = LeafNode::read(&mut rest)?;
                members.extend(client_of(&leaf.credential).and_then(|client| ClientId::new(client).ok()));
            }
            PARENT => {
                for _part in ["encryption key", "parent hash", "unmerged leaves"] {
                    VLBytes::tls_deserialize(&mut rest)?;
                }
            }
            other => return Err(Error::DecodingError(format!("no node is of type {other}"))),
        }
    }
    Ok(members)
}
