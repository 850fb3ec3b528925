//! What a store knows about a file, and the names and formats under which it keeps that.

use std::io;

use bytes::Buf;
use concordat_proto::files::v1::FileInfo;
use group_log::account::Digest;

use super::{FILE_BYTES_MAX, Hash, refusal::Refusal};

/// Each file, behind a header.
pub(super) const FILES: &str = "files";
/// An empty object for each file, whose name is its record. One listing finds a person's files.
pub(super) const OWNERS: &str = "owners";
/// An empty object for each upload that the header of its file may not name.
pub(super) const SHARED: &str = "shared";
/// For each file that was deleted the time at which it was stored, so that nobody uploads it again.
pub(super) const DELETED: &str = "deleted";
/// An empty object for each upload that has expired, so that its owner can repeat it.
pub(super) const EXPIRED: &str = "expired";
/// An empty object for each upload that a site has announced and not yet sent.
pub(super) const ANNOUNCED: &str = "announced";
/// An empty object for each file that an older site has announced, without its owner.
pub(super) const EXPECTED: &str = "expected";

/// Ends with the format's version.
const MAGIC: &[u8; 8] = b"CCDTFIL1";
pub(super) const HEADER_BYTES: u64 = 48;
/// What the smallest file counts as, which bounds the number of files.
pub(super) const COST_MIN: u64 = 16 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub hash: Hash,
    pub size: u64,
    pub owner: Digest,
    /// Of the owner's account. Erasing the account raises it.
    pub incarnation: u64,
    pub stored_ms: u64,
}

pub(super) fn key(prefix: &str, hash: &[u8]) -> String {
    format!("{prefix}/{}", hex::encode(hash))
}

/// Accepts only lowercase digits, so that a file has one name.
pub(super) fn parse_hash<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut hash = [0; N];
    (hex::decode_to_slice(text, &mut hash).is_ok() && hex::encode(hash) == text).then_some(hash)
}

pub(super) fn wire_hash<const N: usize>(bytes: &[u8]) -> Result<[u8; N], Refusal> {
    bytes.try_into().map_err(|_| Refusal::malformed(format_args!("expected a hash of {N} bytes")))
}

impl Record {
    pub(super) fn cost(&self) -> u64 {
        self.size.max(COST_MIN)
    }

    pub(super) fn header(&self) -> Vec<u8> {
        let numbers = [self.size, self.incarnation, self.stored_ms].map(u64::to_be_bytes);
        [&MAGIC[..], &self.owner, numbers.as_flattened()].concat()
    }

    pub(super) fn from_header(hash: Hash, header: &[u8]) -> io::Result<Self> {
        let fields = header.strip_prefix(MAGIC).filter(|_| header.len() as u64 == HEADER_BYTES);
        let record = fields.and_then(<[u8]>::split_first_chunk).map(|(owner, mut rest)| Self {
            hash,
            owner: *owner,
            size: rest.get_u64(),
            incarnation: rest.get_u64(),
            stored_ms: rest.get_u64(),
        });
        record.filter(|record| record.size <= FILE_BYTES_MAX).ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("{} is damaged, or has a newer format", key(FILES, &hash)),
            )
        })
    }

    pub(super) fn owner_key(&self) -> String {
        let Self { hash, size, owner, incarnation, stored_ms } = self;
        format!("{}/{}.{size}.{incarnation}.{stored_ms}", key(OWNERS, owner), hex::encode(hash))
    }

    pub(super) fn from_owner_key(key: &str) -> Option<Self> {
        let [OWNERS, owner, hash, size, incarnation, stored_ms] = Vec::from_iter(key.split(['/', '.']))[..]
        else {
            return None;
        };
        Some(Self {
            hash: parse_hash(hash)?,
            size: size.parse().ok().filter(|size| *size <= FILE_BYTES_MAX)?,
            owner: parse_hash(owner)?,
            incarnation: incarnation.parse().ok()?,
            stored_ms: stored_ms.parse().ok()?,
        })
    }

    pub(super) fn has_owner_of(&self, other: &Self) -> bool {
        (self.owner, self.incarnation) == (other.owner, other.incarnation)
    }

    /// The same for all of one account's uploads of a file.
    pub(super) fn expired_key(&self) -> String {
        Self { size: 0, stored_ms: 0, ..*self }.key_in(EXPIRED)
    }

    /// A name that is listed by the file's hash.
    pub(super) fn key_in(&self, prefix: &str) -> String {
        format!("{}/{}", key(prefix, &self.hash), self.owner_key().replace('/', "."))
    }

    pub(super) fn from_key_in(key: &str) -> Option<Self> {
        Self::from_owner_key(key.rsplit('/').next()?)
    }

    pub(super) fn to_wire(self) -> FileInfo {
        let Self { hash, size, owner, incarnation, stored_ms } = self;
        FileInfo { hash: hash.to_vec().into(), size, owner: owner.to_vec().into(), incarnation, stored_ms }
    }

    pub(super) fn from_wire(file: Option<FileInfo>) -> Result<Self, Refusal> {
        let FileInfo { hash, size, owner, incarnation, stored_ms } = file.unwrap_or_default();
        if size > FILE_BYTES_MAX {
            return Err(Refusal::too_large());
        }
        Ok(Self { hash: wire_hash(&hash)?, size, owner: wire_hash(&owner)?, incarnation, stored_ms })
    }
}
