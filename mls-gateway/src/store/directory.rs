//! A site's copy of the directory.

use concordat_proto::{ordering::v1::CopiedWelcome, relay::v1::SitePerson};
use group_log::account::{Digest, digest};
use prost::Message;
use rocksdb::WriteBatch;

use super::{Store, StoreError};

/// Alone: the copy has been complete once, and the directory takes reports.
pub(super) const DIRECTORY: u8 = b'u';
/// By the digest of the person.
const PERSON: [u8; 2] = [DIRECTORY, b'p'];
/// By its id.
const WELCOME: [u8; 2] = [DIRECTORY, b'w'];
/// Something was deleted from the copy since its files were last rewritten.
pub(super) const UNSCRUBBED: &[u8] = b"\0unscrubbed directory";

impl Store {
    /// Blocks.
    pub(crate) fn site_people(&self) -> Result<Vec<SitePerson>, StoreError> {
        self.decoded(&PERSON)
    }

    /// Blocks.
    pub(crate) fn copied_welcomes(&self) -> Result<Vec<CopiedWelcome>, StoreError> {
        self.decoded(&WELCOME)
    }

    fn decoded<M: Message + Default>(&self, kind: &[u8]) -> Result<Vec<M>, StoreError> {
        let decode = |row: &[u8]| M::decode(row).map_err(|error| StoreError::damaged("the directory", error));
        self.scan(kind, kind).map(|row| decode(&row?.1)).collect()
    }

    /// Puts or deletes a person. With `erases`, what was there before leaves the files with the next [`Store::scrub`].
    pub(crate) fn put_site_person(
        &self,
        id: &Digest,
        person: Option<&SitePerson>,
        erases: bool,
    ) -> Result<(), StoreError> {
        self.put_copied([&PERSON[..], id].concat(), person.map(Message::encode_to_vec), erases)
    }

    /// Puts the residents and the people with pending changes again, without their positions in the former cluster's directory. A revocation that was made
    /// while that was lost must reach the restored one.
    pub(super) fn keep_own_people(&self, batch: &mut WriteBatch) -> Result<(), StoreError> {
        let is_kept = |person: &SitePerson| person.resident_until_ms > 0 || !person.changes.is_empty();
        for mut person in self.site_people()?.into_iter().filter(is_kept) {
            person.index = 0;
            person.entry.take_if(|_| person.changes.is_empty());
            person.entry.iter_mut().for_each(|entry| entry.restriction = 0);
            batch.put([&PERSON[..], &digest(&person.person)].concat(), person.encode_to_vec());
        }
        Ok(())
    }

    /// Puts or deletes a Welcome.
    pub(crate) fn put_copied_welcome(
        &self,
        id: &Digest,
        welcome: Option<&CopiedWelcome>,
    ) -> Result<(), StoreError> {
        self.put_copied([&WELCOME[..], id].concat(), welcome.map(Message::encode_to_vec), welcome.is_none())
    }

    fn put_copied(&self, key: Vec<u8>, row: Option<Vec<u8>>, erases: bool) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        match row {
            Some(row) => batch.put(key, row),
            None => batch.delete(key),
        }
        if erases {
            batch.put(UNSCRUBBED, self.db.latest_sequence_number().to_be_bytes());
        }
        self.write(batch)
    }

    pub(crate) fn is_directory_usable(&self) -> Result<bool, StoreError> {
        Ok(self.get(&[DIRECTORY])?.is_some())
    }

    pub(crate) fn set_directory_usable(&self) -> Result<(), StoreError> {
        self.put(&[DIRECTORY], &[])
    }
}
