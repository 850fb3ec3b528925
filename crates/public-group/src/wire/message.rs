//! Message framing (RFC 9420 section 6).

use super::{Commit, GroupInfo, KeyPackage, MLS10, Proposal, SELF_REMOVE, UpdatePath, Welcome};
use crate::{
    codec::Reader,
    error::{Malformed, ensure},
};

/// An MLSMessage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "these are the wire formats of the RFC")]
pub enum Message<'a> {
    Public(PublicMessage<'a>),
    Private(Header<'a>),
    Welcome(Welcome<'a>),
    GroupInfo(GroupInfo<'a>),
    KeyPackage(KeyPackage<'a>),
    /// An application message for one member (draft-ietf-mls-targeted-messages).
    Targeted(Header<'a>),
}

impl<'a> Message<'a> {
    /// Decodes the MLSMessage at the start of `bytes`, and returns it with the bytes that follow it.
    ///
    /// # Errors
    /// Fails if `bytes` do not start with a well-formed message of MLS 1.0.
    pub fn read(bytes: &'a [u8]) -> Result<(Self, &'a [u8]), Malformed> {
        let rest = &mut Reader(bytes);
        let start = *rest;
        ensure(rest.u16()? == MLS10, Malformed::Field("another version than MLS 1.0"))?;
        let message = match rest.u16()? {
            1 => Self::Public(PublicMessage::read(rest, start)?),
            2 => {
                let (group_id, epoch, content_type) = (rest.vector()?, rest.u64()?, ContentType::read(rest)?);
                // The authenticated data, the encrypted sender data and the ciphertext.
                rest.skip(3)?;
                Self::Private(Header { group_id, epoch, content_type })
            }
            3 => Self::Welcome(Welcome::read(rest)?),
            4 => Self::GroupInfo(GroupInfo::read(rest)?),
            5 => Self::KeyPackage(KeyPackage::read(rest)?),
            6 => {
                let (group_id, epoch, _recipient) = (rest.vector()?, rest.u64()?, rest.u32()?);
                // The authenticated data, the sender's authentication data and the ciphertext.
                rest.skip(3)?;
                Self::Targeted(Header { group_id, epoch, content_type: ContentType::Application })
            }
            _ => return Err(Malformed::Field("an unknown wire format")),
        };
        Ok((message, rest.0))
    }
}

/// The fields that public and private messages have in the clear.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "these are the fields of the RFC")]
pub struct Header<'a> {
    pub group_id: &'a [u8],
    pub epoch: u64,
    pub content_type: ContentType,
}

/// What a message carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "these are the values of the RFC")]
pub enum ContentType {
    Application,
    Proposal,
    Commit,
}

impl ContentType {
    fn read(rest: &mut Reader<'_>) -> Result<Self, Malformed> {
        match rest.u8()? {
            1 => Ok(Self::Application),
            2 => Ok(Self::Proposal),
            3 => Ok(Self::Commit),
            _ => Err(Malformed::Field("an unknown content type")),
        }
    }
}

/// The sender of a PublicMessage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    /// The member at this leaf index.
    Member(u32),
    /// This entry of the `external_senders` extension.
    External(u32),
    /// A client that proposes to add itself.
    NewMemberProposal,
    /// A client that joins by an external commit.
    NewMemberCommit,
}

impl Sender {
    fn read(rest: &mut Reader<'_>) -> Result<Self, Malformed> {
        match rest.u8()? {
            1 => rest.u32().map(Self::Member),
            2 => rest.u32().map(Self::External),
            3 => Ok(Self::NewMemberProposal),
            4 => Ok(Self::NewMemberCommit),
            _ => Err(Malformed::Field("an unknown sender type")),
        }
    }

    /// The leaf index, if the sender is a member.
    pub fn leaf(self) -> Option<u32> {
        if let Self::Member(index) = self { Some(index) } else { None }
    }
}

/// The content of a PublicMessage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "these are the content types of the RFC")]
pub enum Content<'a> {
    Application,
    Proposal(Proposal<'a>),
    Commit(Commit<'a>),
}

/// A PublicMessage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "these are the fields of the RFC")]
pub struct PublicMessage<'a> {
    pub header: Header<'a>,
    pub sender: Sender,
    pub content: Content<'a>,
    /// The encoding of `content`.
    pub(crate) body: &'a [u8],
    /// The version, the wire format and the FramedContent.
    pub(crate) signed: &'a [u8],
    pub(crate) signature: &'a [u8],
    pub(crate) confirmation_tag: Option<&'a [u8]>,
    pub(crate) membership_tag: Option<&'a [u8]>,
}

impl<'a> PublicMessage<'a> {
    /// Reads a FramedContent up to its proposal, commit or application data.
    pub(super) fn read_framing(rest: &mut Reader<'a>) -> Result<(Header<'a>, Sender), Malformed> {
        let (group_id, epoch, sender) = (rest.vector()?, rest.u64()?, Sender::read(rest)?);
        let (_authenticated_data, content_type) = (rest.vector()?, ContentType::read(rest)?);
        Ok((Header { group_id, epoch, content_type }, sender))
    }

    fn read(rest: &mut Reader<'a>, start: Reader<'a>) -> Result<Self, Malformed> {
        let (header, sender) = Self::read_framing(rest)?;
        let body_start = *rest;
        let content = match header.content_type {
            ContentType::Application => rest.vector().map(|_| Content::Application)?,
            ContentType::Proposal => Content::Proposal(Proposal::read(rest)?),
            ContentType::Commit => Content::Commit(Commit::read(rest)?),
        };
        let (body, signed) = (rest.since(body_start), rest.since(start));
        let mut message = Self {
            header,
            sender,
            content,
            body,
            signed,
            signature: &[],
            confirmation_tag: None,
            membership_tag: None,
        };
        if matches!(content, Content::Proposal(Proposal::Other(kind)) if kind != SELF_REMOVE) {
            // Only members know where such a proposal ends, so the rest of the input counts as part of it.
            *rest = Reader(&[]);
            return Ok(message);
        }
        message.signature = rest.vector()?;
        message.confirmation_tag =
            matches!(content, Content::Commit(_)).then(|| rest.vector()).transpose()?;
        message.membership_tag = sender.leaf().map(|_| rest.vector()).transpose()?;
        Ok(message)
    }

    /// Whether this is a handshake message that has only proposals of the types that RFC 9420 defines.
    pub fn is_standard_handshake(&self) -> bool {
        match &self.content {
            Content::Application | Content::Proposal(Proposal::Other(_)) => false,
            Content::Proposal(_) => true,
            Content::Commit(commit) => commit.is_standard,
        }
    }

    /// The UpdatePath, if this is a commit that has one.
    pub fn path(&self) -> Option<UpdatePath<'a>> {
        if let Content::Commit(commit) = self.content { commit.path } else { None }
    }

    /// The wire format and the FramedContent, which start an AuthenticatedContent and a ConfirmedTranscriptHashInput.
    pub(crate) fn framed(&self) -> &'a [u8] {
        &self.signed[size_of_val(&MLS10)..]
    }
}
