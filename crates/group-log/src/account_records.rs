//! Account records: a small key-value map that a person's devices share through the service, written by
//! compare-and-swap.
//!
//! Values are opaque to the service. Clients encrypt and authenticate anything that it must not read or
//! forge.

use crate::ids::EntryId;

/// Maximum length of a key, in bytes. The minimum is 1.
pub const MAX_KEY_BYTES: usize = 64;
/// Maximum length of a value, in bytes.
pub const MAX_VALUE_BYTES: usize = 64 * 1024;
/// Maximum number of records per account.
pub const MAX_RECORDS: u32 = 1024;
/// Maximum total size of an account's keys and values, in bytes.
pub const MAX_BYTES: u32 = 1024 * 1024;

/// The storage used by one account's records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Number of records.
    pub records: u32,
    /// Their keys and values, in bytes.
    pub bytes: u32,
}

/// Why a write was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Denied {
    /// The key or the value is out of bounds.
    #[error(
        "a record needs a key of 1 to {MAX_KEY_BYTES} bytes and a value of at most {MAX_VALUE_BYTES} bytes: \
         change the key or shorten the value"
    )]
    TooLarge,
    /// The account has reached its storage limit.
    #[error(
        "an account can store at most {MAX_RECORDS} records and {MAX_BYTES} bytes in total: delete some \
         records"
    )]
    Full,
    /// Another device has changed the record.
    #[error("the record has changed, and now has version {version}: read it, merge, and write again")]
    Conflict {
        /// The stored version, or 0 if the record does not exist.
        version: u64,
    },
}

/// Decides a write; an empty `value` deletes the record. `stored` is the record's current version and value.
/// Returns the new usage, or `None` if the record already has this value, as on a retry.
pub fn write(
    usage: Usage,
    key: &[u8],
    stored: Option<(u64, &[u8])>,
    expected_version: u64,
    value: &[u8],
) -> Result<Option<Usage>, Denied> {
    if !(1..=MAX_KEY_BYTES).contains(&key.len()) || value.len() > MAX_VALUE_BYTES {
        return Err(Denied::TooLarge);
    }
    let (version, old) = stored.unwrap_or_default();
    if old == value {
        return Ok(None);
    }
    if version != expected_version {
        return Err(Denied::Conflict { version });
    }
    let size = |value: &[u8]| if value.is_empty() { 0 } else { (key.len() + value.len()) as u32 };
    let after = Usage {
        records: (usage.records + u32::from(!value.is_empty())).saturating_sub(u32::from(!old.is_empty())),
        bytes: (usage.bytes + size(value)).saturating_sub(size(old)),
    };
    if after.records > MAX_RECORDS || after.bytes > MAX_BYTES { Err(Denied::Full) } else { Ok(Some(after)) }
}

/// The key of the record with the entries that devices could not get into their groups' logs before they signed out.
pub const SIGNED_OUT_KEY: &str = "concordat/signed-out";
/// That record has the beginnings of their ids, oldest first.
const LISTED_ID_BYTES: usize = 16;
/// How many entries it lists at most.
pub const MAX_SIGNED_OUT_ENTRIES: usize = MAX_VALUE_BYTES / LISTED_ID_BYTES;

/// Returns whether the value of the record [`SIGNED_OUT_KEY`] lists an entry.
pub fn lists_entry(value: &[u8], entry: &EntryId) -> bool {
    value.as_chunks::<LISTED_ID_BYTES>().0.iter().any(|listed| entry.0.starts_with(listed))
}

/// Returns that value with these entries added. The oldest ones make room.
pub fn with_entries(value: &[u8], entries: &[EntryId]) -> Vec<u8> {
    let new =
        entries.iter().filter(|entry| !lists_entry(value, entry)).map(|entry| &entry.0[..LISTED_ID_BYTES]);
    let all: Vec<_> = value.as_chunks::<LISTED_ID_BYTES>().0.iter().map(|id| &id[..]).chain(new).collect();
    all[all.len().saturating_sub(MAX_SIGNED_OUT_ENTRIES)..].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_of_signed_out_entries_keeps_the_newest_that_fit_once_each() {
        let id = |number: usize| {
            let mut id = EntryId([0; 32]);
            id.0[..8].copy_from_slice(&(number as u64).to_be_bytes());
            id
        };
        let full = with_entries(b"damaged", &Vec::from_iter((0..MAX_SIGNED_OUT_ENTRIES).map(id)));
        let value = with_entries(&full, &[id(1), id(MAX_SIGNED_OUT_ENTRIES)]);
        assert_eq!(value.len(), MAX_VALUE_BYTES);
        assert_eq!(
            [0, 1, MAX_SIGNED_OUT_ENTRIES].map(|of| lists_entry(&value, &id(of))),
            [false, true, true]
        );
    }

    #[test]
    fn a_write_needs_the_current_version_and_room_and_can_be_repeated() {
        let one = Usage { records: 1, bytes: 4 };
        assert_eq!(write(Usage::default(), b"k", None, 0, b"abc"), Ok(Some(one)));
        assert_eq!(write(one, b"k", Some((7, b"abc")), 0, b"abc"), Ok(None));
        assert_eq!(write(one, b"k", Some((7, b"abc")), 0, b"x"), Err(Denied::Conflict { version: 7 }));
        assert_eq!(write(one, b"k", Some((7, b"abc")), 7, b""), Ok(Some(Usage::default())));
        for full in [Usage { records: MAX_RECORDS, ..one }, Usage { bytes: MAX_BYTES, ..one }] {
            assert_eq!(write(full, b"new", None, 0, b"x"), Err(Denied::Full));
            assert!(write(full, b"k", Some((7, b"abc")), 7, b"x").is_ok());
        }
        assert_eq!(write(one, b"", None, 0, b"x"), Err(Denied::TooLarge));
    }
}
