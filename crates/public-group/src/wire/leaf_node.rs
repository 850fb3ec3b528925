//! Leaf nodes (RFC 9420 section 7.2).

use super::Extensions;
use crate::{
    codec::{Reader, at_most},
    error::Malformed,
};

const X509: u16 = 2;
/// The certificates of one X.509 credential, in bytes. Callers parse them to identify the client.
const CERTIFICATES_BYTES_MAX: usize = 128 * 1024;

/// A credential (RFC 9420 section 5.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Credential<'a> {
    /// 1 is `basic`, 2 is `x509`.
    pub kind: u16,
    /// The identity of a basic credential, or the certificates of an X.509 credential.
    pub content: &'a [u8],
}

impl<'a> Credential<'a> {
    pub(crate) fn read(rest: &mut Reader<'a>) -> Result<Self, Malformed> {
        let (kind, content) = (rest.u16()?, rest.vector()?);
        if kind == X509 {
            at_most(content.len(), CERTIFICATES_BYTES_MAX, "bytes of certificates in a credential")?;
        }
        Ok(Self { kind, content })
    }
}

/// A list of versions, cipher suites, or types of extensions, proposals or credentials.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TypeList<'a>(&'a [[u8; 2]]);

impl<'a> TypeList<'a> {
    pub(crate) fn read(rest: &mut Reader<'a>) -> Result<Self, Malformed> {
        rest.numbers().map(Self)
    }

    /// The values, in their order on the wire.
    pub fn iter(self) -> impl Iterator<Item = u16> {
        self.0.iter().copied().map(u16::from_be_bytes)
    }

    /// Whether the list has this value.
    pub fn contains(self, value: u16) -> bool {
        self.0.contains(&value.to_be_bytes())
    }

    /// The first of the distinct values `wanted` that the list lacks. The time depends on the length of this list only, because both
    /// lists are untrusted.
    pub(crate) fn first_missing(self, wanted: impl IntoIterator<Item = u16>) -> Option<u16> {
        let mut wanted = wanted.into_iter().peekable();
        wanted.peek()?;
        let mut sorted: Vec<u16> = self.iter().collect();
        sorted.sort_unstable();
        wanted.find(|value| sorted.binary_search(value).is_err())
    }
}

/// What a client supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "these are the fields of the RFC")]
pub struct Capabilities<'a> {
    pub versions: TypeList<'a>,
    pub cipher_suites: TypeList<'a>,
    pub extensions: TypeList<'a>,
    pub proposals: TypeList<'a>,
    pub credentials: TypeList<'a>,
}

impl Capabilities<'_> {
    /// Whether these look like the capabilities of Concordat's client libraries, which list two types that no MLS library lists by
    /// default. This is the leaf's own claim, so it must grant nothing.
    pub fn is_of_client_library(&self) -> bool {
        // The ts-mls client lists this private-use type, and the others list SelfRemove.
        const MLS_ONLY: u16 = 0xf0c1;
        self.extensions.contains(super::extension_type::LAST_RESORT)
            && (self.proposals.contains(super::SELF_REMOVE) || self.extensions.contains(MLS_ONLY))
    }
}

/// How a leaf node got into the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeafSource<'a> {
    /// By an Add proposal, or as the creator's leaf.
    KeyPackage,
    /// By an Update proposal.
    Update,
    /// By the UpdatePath of a commit.
    Commit {
        /// The hash of the first node on the filtered direct path.
        parent_hash: &'a [u8],
    },
}

/// A leaf node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "these are the fields of the RFC")]
pub struct LeafNode<'a> {
    pub encryption_key: &'a [u8],
    pub signature_key: &'a [u8],
    pub credential: Credential<'a>,
    pub capabilities: Capabilities<'a>,
    pub source: LeafSource<'a>,
    pub extensions: Extensions<'a>,
    /// Everything before the signature.
    pub(crate) signed: &'a [u8],
    pub(crate) signature: &'a [u8],
    pub(crate) encoded: &'a [u8],
}

impl<'a> LeafNode<'a> {
    pub(crate) fn read(rest: &mut Reader<'a>) -> Result<Self, Malformed> {
        let start = *rest;
        let (encryption_key, signature_key, credential) =
            (rest.vector()?, rest.vector()?, Credential::read(rest)?);
        let capabilities = Capabilities {
            versions: TypeList::read(rest)?,
            cipher_suites: TypeList::read(rest)?,
            extensions: TypeList::read(rest)?,
            proposals: TypeList::read(rest)?,
            credentials: TypeList::read(rest)?,
        };
        let source = match rest.u8()? {
            1 => {
                let _lifetime = (rest.u64()?, rest.u64()?);
                LeafSource::KeyPackage
            }
            2 => LeafSource::Update,
            3 => LeafSource::Commit { parent_hash: rest.vector()? },
            _ => return Err(Malformed::Field("a leaf of an unknown source")),
        };
        let (extensions, signed, signature) = (Extensions::read(rest)?, rest.since(start), rest.vector()?);
        let encoded = rest.since(start);
        Ok(Self {
            encryption_key,
            signature_key,
            credential,
            capabilities,
            source,
            extensions,
            signed,
            signature,
            encoded,
        })
    }
}
