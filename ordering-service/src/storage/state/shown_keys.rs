//! Which signature keys a client has shown: those of the KeyPackages that it has uploaded, as far as they are stored or were claimed lately.

use bytes::Bytes;
use group_log::{key_package::signature_key, person::person_of};

use super::{
    accounts,
    keys::RowKey,
    reader::{ShardReader, get_as},
    roster::LAST_CLIENT,
    rows::{KeyPackagesRow, decode_key_package, decode_key_packages},
};
use crate::storage::error::StorageError;

impl ShardReader {
    /// Whether a leaf under a client's name may have this key. Of a person without an account who never uploaded a KeyPackage nothing is
    /// known, and any will do. For the directory shard.
    pub(crate) fn has_shown_key(
        &self,
        client: &[u8],
        key: &[u8],
        adder: &[u8],
    ) -> Result<bool, StorageError> {
        let has_key = |package: &Bytes| signature_key(package).is_ok_and(|shown| shown == key);
        self.read(|rows| {
            let account = accounts::stored(rows, client)?;
            if account.as_ref().is_some_and(|account| account.blocks(adder)) {
                return Ok(false);
            }
            let Some(row) = get_as(rows, &RowKey::KeyPackages { client }, KeyPackagesRow::decode)? else {
                return Ok(account.is_none() && person_of(client) == client);
            };
            let last_resorts = get_as(rows, &RowKey::LastResort { client }, decode_key_packages)?;
            let mut found = last_resorts.iter().flatten().any(|package| has_key(&package.key_package));
            // In this order, a KeyPackage that is claimed meanwhile is not missed.
            let stored = [row.first, row.next].map(|number| RowKey::KeyPackage { client, number });
            let claimed =
                [&[][..], &LAST_CLIENT].map(|claimer| RowKey::Claim { client, claimer, claim: &[] });
            for [first, end] in [stored, claimed] {
                if found {
                    break;
                }
                rows.scan(&first.encode(), end.encode(), usize::MAX, |_, value| {
                    let package = decode_key_package(Bytes::copy_from_slice(value));
                    found =
                        has_key(&package.map_err(|error| rows.bad_row("a key package", error))?.key_package);
                    Ok(!found)
                })?;
            }
            Ok(found)
        })
    }
}
