//! Which signature keys a client has shown: those of the KeyPackages that it has uploaded, as far as they are stored or were claimed lately.

use bytes::Bytes;
use concordat_proto::ordering::v1::KeyVerdict;
use group_log::{ClientId, key_package::signature_key, person::person_of};

use super::{
    accounts,
    keys::RowKey,
    reader::{ShardReader, get_as},
    roster::LAST_CLIENT,
    rows::{KeyPackagesRow, decode_key_package, decode_key_packages},
};
use crate::storage::error::StorageError;

impl ShardReader {
    /// What the directory knows about a leaf with this key under a client's name. For the directory shard.
    pub(crate) fn key_verdict(
        &self,
        client: &ClientId,
        key: &[u8],
        adder: &[u8],
    ) -> Result<KeyVerdict, StorageError> {
        let has_key = |package: &Bytes| signature_key(package).is_ok_and(|shown| shown == key);
        self.read(|rows| {
            let account = accounts::stored(rows, client.as_bytes())?;
            if account.as_ref().is_some_and(|account| account.blocks(adder)) {
                return Ok(KeyVerdict { is_blocked: true, ..KeyVerdict::default() });
            }
            let generation = account.as_ref().map_or(0, |account| account.generation(client));
            let (verdict, client) = (KeyVerdict { generation, ..KeyVerdict::default() }, client.as_bytes());
            let Some(row) = get_as(rows, &RowKey::KeyPackages { client }, KeyPackagesRow::decode)? else {
                return Ok(KeyVerdict {
                    has_no_account: account.is_none() && person_of(client) == client,
                    ..verdict
                });
            };
            if key.is_empty() {
                return Ok(verdict);
            }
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
            // A device that is replaced during this read must not lend its generation to the other one's key.
            let after = accounts::stored(rows, client)?.zip(ClientId::new(client.to_vec()).ok());
            let is_same = after.map_or(0, |(account, client)| account.generation(&client)) == generation;
            Ok(KeyVerdict { is_uploaded: found && is_same, ..verdict })
        })
    }
}
