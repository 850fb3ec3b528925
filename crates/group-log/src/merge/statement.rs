//! What the author of a commit has decided, in the commit's `authenticated_data`.
//!
//! The tree does not show every decision: an invitee who waits for a repair has no leaf to remove. A statement also has a signature of its
//! own, so a member can verify it after deleting the state in which its commit was made.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Act, Seen, codec::Stored};
use crate::{
    codec::{DecodeError, Reader, Writer},
    content::Content,
    flags,
    ids::{ClientId, GroupId, StateId},
};

/// The `authenticated_data` is this text and a protobuf message. Older clients read their backlog lists from its field 1.
const PREFIX: &[u8] = b"backlog v1";
/// Field 2, with a length. It has to come first.
const STATEMENT_TAG: u8 = 0x12;
const VERSION: u8 = 1;
const SIGNATURE_LABEL: &[u8] = b"concordat decision v1";
/// Enough for the largest commit of the client libraries, with the longest ids.
const MAX_BYTES: usize = 256 * 1024;
const MAX_SIGNATURE_BYTES: usize = 8192;

/// A decision as its author states it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Statement {
    /// What the author wants.
    pub acts: BTreeSet<Act>,
    /// What the author had read.
    pub seen: Seen,
}

/// A statement as a commit carries it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedStatement {
    /// The statement.
    pub statement: Statement,
    /// The signature of [`Statement::to_be_signed`] by the author's leaf.
    pub signature: Bytes,
}

impl Statement {
    /// Returns the bytes that `author` signs for a commit in the state `parent`.
    pub fn to_be_signed(&self, group: &GroupId, parent: &StateId, author: &ClientId) -> Vec<u8> {
        let writer = Writer::behind(SIGNATURE_LABEL.to_vec(), VERSION);
        self.write(writer.bytes(group.as_bytes()).fixed(&parent.0).bytes(author.as_bytes())).finish()
    }
}

impl SignedStatement {
    /// Reads the statement of a commit. A malformed one counts as missing.
    pub fn of(message: &[u8]) -> Option<Self> {
        Self::decode(split_authenticated_data(flags::authenticated_data(message)?)?.0).ok()
    }

    /// Reads the statement of a commit or a proposal.
    pub fn of_handshake(content: &Content) -> Option<Self> {
        match content {
            Content::Commit(commit) => Self::of(&commit.message),
            Content::Proposal { message } => Self::of(message),
            _ => None,
        }
    }

    /// Returns whether a commit or a proposal states the removal or the invitation of a client. The signature is not verified.
    pub fn concerns(content: &Content, client: &ClientId) -> bool {
        Self::of_handshake(content)
            .is_some_and(|signed| signed.statement.acts.iter().any(|act| act.concerns(client)))
    }

    /// Returns the `authenticated_data` with this statement, followed by the other fields of the protobuf message.
    pub fn authenticated_data(&self, other_fields: &[u8]) -> Vec<u8> {
        let encoded = self.statement.write(Writer::new(VERSION)).bytes(&self.signature).finish();
        [&Writer::behind(PREFIX.to_vec(), STATEMENT_TAG).bytes(&encoded).finish(), other_fields].concat()
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("statement", VERSION, bytes)?;
        let (statement, signature) =
            (Statement::read(&mut reader)?, reader.bytes("signature", MAX_SIGNATURE_BYTES)?);
        reader.finish("statement").map(|()| SignedStatement { statement, signature })
    }
}

/// Returns the `authenticated_data` that has only these other fields of the protobuf message.
pub fn authenticated_data_without_statement(other_fields: &[u8]) -> Vec<u8> {
    [PREFIX, other_fields].concat()
}

/// Splits `authenticated_data` into its statement, which may be empty, and the other fields. `None` if it has another form.
pub fn split_authenticated_data(data: &[u8]) -> Option<(&[u8], &[u8])> {
    let fields = data.strip_prefix(PREFIX)?;
    let Ok(mut reader) = Reader::new("statement", STATEMENT_TAG, fields) else { return Some((&[], fields)) };
    let length = reader.int_to("statement", MAX_BYTES as u64, "a length within its limit").ok()?;
    reader.rest().split_at_checked(length as usize)
}
