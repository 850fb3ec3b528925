//! The GroupContext, GroupInfo and Welcome (RFC 9420 sections 8.1 and 12.4.3).

use super::Extensions;
use crate::{
    codec::{Reader, Sink, count, items, parts_limit},
    error::Malformed,
};

/// A GroupContext.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "these are the fields of the RFC")]
pub struct GroupContext<'a> {
    pub version: u16,
    pub cipher_suite: u16,
    pub group_id: &'a [u8],
    pub epoch: u64,
    pub tree_hash: &'a [u8],
    pub confirmed_transcript_hash: &'a [u8],
    pub extensions: Extensions<'a>,
}

impl<'a> GroupContext<'a> {
    pub(crate) fn read(rest: &mut Reader<'a>) -> Result<Self, Malformed> {
        Ok(Self {
            version: rest.u16()?,
            cipher_suite: rest.u16()?,
            group_id: rest.vector()?,
            epoch: rest.u64()?,
            tree_hash: rest.vector()?,
            confirmed_transcript_hash: rest.vector()?,
            extensions: Extensions::read(rest)?,
        })
    }

    /// The encoded structure.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(128 + self.group_id.len() + self.extensions.0.len());
        out.put(&self.version.to_be_bytes());
        out.put(&self.cipher_suite.to_be_bytes());
        out.put_vector(self.group_id);
        out.put(&self.epoch.to_be_bytes());
        for vector in [self.tree_hash, self.confirmed_transcript_hash, self.extensions.0] {
            out.put_vector(vector);
        }
        out
    }
}

/// A GroupInfo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "these are the fields of the RFC")]
pub struct GroupInfo<'a> {
    pub context: GroupContext<'a>,
    pub extensions: Extensions<'a>,
    pub confirmation_tag: &'a [u8],
    pub signer: u32,
    /// Everything before the signature.
    pub(crate) signed: &'a [u8],
    pub(crate) signature: &'a [u8],
}

impl<'a> GroupInfo<'a> {
    pub(crate) fn read(rest: &mut Reader<'a>) -> Result<Self, Malformed> {
        let start = *rest;
        Ok(Self {
            context: GroupContext::read(rest)?,
            extensions: Extensions::read(rest)?,
            confirmation_tag: rest.vector()?,
            signer: rest.u32()?,
            signed: rest.since(start),
            signature: rest.vector()?,
        })
    }
}

/// A Welcome. Only the list of its recipients is not encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Welcome<'a> {
    secrets: &'a [u8],
}

/// Reads an EncryptedGroupSecrets, and returns its KeyPackageRef.
fn new_member<'a>(rest: &mut Reader<'a>) -> Result<&'a [u8], Malformed> {
    let reference = rest.vector()?;
    rest.skip(2).map(|()| reference)
}

impl<'a> Welcome<'a> {
    pub(crate) fn read(rest: &mut Reader<'a>) -> Result<Self, Malformed> {
        let (_cipher_suite, secrets) = (rest.u16()?, rest.vector()?);
        count(secrets, (parts_limit(secrets.len()), "secrets in a Welcome of this length"), new_member)?;
        rest.vector().map(|_encrypted_group_info| Self { secrets })
    }

    /// The KeyPackageRef of each recipient.
    pub fn new_members(self) -> impl Iterator<Item = &'a [u8]> {
        items(self.secrets, new_member).flatten()
    }
}
