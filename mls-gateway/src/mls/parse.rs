//! Parses MLSMessages (RFC 9420 section 6), and reports exactly what is wrong with those that cannot be parsed.

use std::collections::BTreeSet;

use bytes::Bytes;
use concordat_proto::log::v1::{Reason, WelcomeRecipient};
use group_log::{
    GroupId,
    limits::{
        MAX_CLIENT_ID_BYTES, MAX_COMMIT_BYTES, MAX_KEY_PACKAGE_REF_BYTES, MAX_MESSAGE_BYTES,
        MAX_WELCOME_RECIPIENTS,
    },
    roster::Sender,
};
use public_group::{
    Malformed,
    wire::{self, Content, ContentType, MLS10, Message, Proposal, SELF_REMOVE},
};
use tls_codec::{Deserialize, VLBytes};

use crate::limits::DMLS_EPOCH_BYTES;

const SHA_256_BYTES: usize = 32;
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

/// The wire formats that a field accepts, and their description in an error.
#[derive(Clone, Copy)]
pub(super) struct WireFormat(&'static [u16], &'static str);

impl WireFormat {
    const MESSAGE: Self = Self(&[1, 2, 6], "a public or private message");
    const WELCOME: Self = Self(&[3], WIRE_FORMATS[3]);
    pub(super) const GROUP_INFO: Self = Self(&[4], WIRE_FORMATS[4]);
    pub(super) const KEY_PACKAGE: Self = Self(&[5], WIRE_FORMATS[5]);
}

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
    /// The message, if it can be verified: it is a PublicMessage, and all its proposals are of types that RFC 9420 defines.
    pub public: Option<Bytes>,
    /// It is a DMLSMessage: an MLSMessage followed by `opaque dmls_epoch<V>`. What that claims decides nothing here.
    pub dmls: bool,
}

/// Reads a proposal, a commit or an application message, as an MLSMessage or a DMLSMessage.
pub fn message(bytes: &Bytes) -> Result<MessageIn, ParseError> {
    const WHAT: &str = "message";
    let (message, rest) = decode_first(WHAT, bytes, MAX_COMMIT_BYTES, WireFormat::MESSAGE)?;
    let (header, public) = match &message {
        Message::Public(public) => (public.header, Some(public)),
        Message::Private(header) | Message::Targeted(header) => (*header, None),
        _ => return Err(wrong_type(WHAT, WireFormat::MESSAGE.1, "another")),
    };
    let dmls = is_dmls_epoch(rest);
    if !dmls {
        ends(WHAT, bytes, rest)?;
    }
    let kind = match header.content_type {
        ContentType::Proposal => MessageKind::Proposal,
        ContentType::Commit => MessageKind::Commit,
        // RFC 9420 section 6: application messages must be encrypted.
        ContentType::Application if public.is_some() => {
            return Err(wrong_type(WHAT, "an application message as mls_private_message", WIRE_FORMATS[1]));
        }
        ContentType::Application => MessageKind::Application,
    };
    if kind != MessageKind::Commit {
        check_size(WHAT, bytes.len(), MAX_MESSAGE_BYTES)?;
    }
    let sender = match public.map(|public| public.sender) {
        None | Some(wire::Sender::Member(_)) => Sender::Member,
        Some(wire::Sender::External(_)) => Sender::External,
        Some(wire::Sender::NewMemberProposal) => Sender::NewMemberProposal,
        Some(wire::Sender::NewMemberCommit) => Sender::NewMemberCommit,
    };
    let public = public.filter(|public| public.is_standard_handshake()).map(|_| bytes.clone());
    Ok(MessageIn {
        group_id: check_group_id(WHAT, header.group_id)?,
        epoch: header.epoch,
        kind,
        sender,
        public,
        dmls,
    })
}

/// Whether an MLSMessage is a public SelfRemove proposal, which an external commit may include, too.
pub fn is_self_remove(message: &[u8]) -> bool {
    let Ok((Message::Public(public), _)) = Message::read(message) else { return false };
    public.content == Content::Proposal(Proposal::Other(SELF_REMOVE))
}

/// The bytes are `opaque dmls_epoch<V>` and nothing else.
fn is_dmls_epoch(mut bytes: &[u8]) -> bool {
    let epoch = VLBytes::tls_deserialize(&mut bytes);
    bytes.is_empty() && epoch.is_ok_and(|epoch| DMLS_EPOCH_BYTES.contains(&epoch.as_slice().len()))
}

/// Reads a Welcome and returns the KeyPackageRefs that it is for (RFC 9420 section 12.4.3.1).
pub fn welcome(bytes: &Bytes) -> Result<Vec<Vec<u8>>, ParseError> {
    const WHAT: &str = "welcome";
    match decode(WHAT, bytes, MAX_COMMIT_BYTES, WireFormat::WELCOME)? {
        Message::Welcome(welcome) => Ok(welcome.new_members().map(<[u8]>::to_vec).collect()),
        _ => Err(wrong_type(WHAT, WireFormat::WELCOME.1, "another")),
    }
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

/// Decodes one MLSMessage, which must fill `bytes` exactly.
pub(super) fn decode<'b>(
    what: &'static str,
    bytes: &'b [u8],
    limit: usize,
    format: WireFormat,
) -> Result<Message<'b>, ParseError> {
    let (message, rest) = decode_first(what, bytes, limit, format)?;
    ends(what, bytes, rest).map(|()| message)
}

/// Nothing follows the message.
pub(super) fn ends(what: &'static str, bytes: &[u8], rest: &[u8]) -> Result<(), ParseError> {
    if rest.is_empty() {
        return Ok(());
    }
    let expected = bytes.len() - rest.len();
    Err(ParseError::new(what, Problem::TrailingBytes { expected, got: bytes.len() }))
}

/// Decodes the MLSMessage at the start of `bytes`, and returns it with the bytes that follow it.
pub(super) fn decode_first<'b>(
    what: &'static str,
    bytes: &'b [u8],
    limit: usize,
    WireFormat(allowed, expected): WireFormat,
) -> Result<(Message<'b>, &'b [u8]), ParseError> {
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
    Message::read(bytes).map_err(|error| malformed(what, error))
}

pub(super) fn malformed(what: &'static str, error: Malformed) -> ParseError {
    match error {
        Malformed::TooMany { parts, limit } => ParseError::new(what, Problem::TooMany { parts, limit }),
        error => undecodable(what, error),
    }
}

pub(super) fn invalid(what: &'static str, error: impl ToString) -> ParseError {
    ParseError::new(what, Problem::Invalid { detail: error.to_string() })
}

pub(super) fn undecodable(what: &'static str, detail: impl ToString) -> ParseError {
    ParseError::new(what, Problem::Undecodable { detail: detail.to_string() })
}

fn check_size(what: &'static str, got: usize, limit: usize) -> Result<(), ParseError> {
    if got > limit { Err(ParseError::new(what, Problem::TooLarge { limit, got })) } else { Ok(()) }
}

pub(super) fn check_group_id(what: &'static str, id: &[u8]) -> Result<GroupId, ParseError> {
    GroupId::new(id.to_vec()).map_err(|e| {
        ParseError::mismatch(what, "group id length", format_args!("1 to {} bytes", e.max), e.got)
    })
}

fn wrong_type(what: &'static str, expected: &'static str, got: impl Into<String>) -> ParseError {
    ParseError::new(what, Problem::Type { expected, got: got.into() })
}
