//! Verified marks for all of a person's devices. They are stored in account records, sealed under a key from
//! the app, so the service can neither read nor forge them. It can withhold records or serve older ones. Of
//! two marks for one key, a device keeps the later.

use std::collections::BTreeMap;

use concordat_proto::gateway::v1::{ReadRecordsRequest, WriteRecordRequest};
use group_log::{ClientId, person::person_of};
use openmls_rust_crypto::RustCrypto;
use openmls_traits::{
    crypto::OpenMlsCrypto,
    types::{AeadType, HashType},
};
use sha2::{Digest, Sha256};
use tonic::Code;
use zeroize::Zeroizing;

use super::Account;
use crate::{
    client::{Client, lock},
    error::Error,
    intents::Action,
    limits::{MARK_RECORDS, MARKS_PER_RECORD},
    model::CallError,
    store::known_keys::{self, Mark},
};

const PREFIX: &str = "concordat/verified/";
/// The first byte of a record. A nonce and the encrypted JSON follow.
const FORMAT: u8 = 1;
const NONCE_BYTES: usize = 12;

/// Derived from the app's key, for one person.
#[derive(Clone)]
pub(super) struct SealingKey(Zeroizing<Vec<u8>>);

impl SealingKey {
    fn new(key: &[u8; 32], person: &ClientId) -> Result<Self, Error> {
        let salt = [b"concordat account records v1", person.as_bytes()].concat();
        let derived = RustCrypto::default().hkdf_extract(HashType::Sha2_256, &salt, key);
        Ok(SealingKey(Zeroizing::new(
            derived.map_err(|e| Error::mls("deriving a key", e))?.as_slice().to_vec(),
        )))
    }

    /// Keyed, so that the service does not learn whom a record is about.
    fn record_of(&self, mark: &Mark) -> String {
        let hash = Sha256::new_with_prefix(b"record")
            .chain_update(&*self.0)
            .chain_update(person_of(&mark.member))
            .finalize();
        format!("{PREFIX}{}", hash[0] % MARK_RECORDS)
    }

    fn seal(&self, record: &str, marks: &[Mark], nonce: [u8; NONCE_BYTES]) -> Result<Vec<u8>, Error> {
        self.seal_bytes(
            record,
            &serde_json::to_vec(marks).map_err(|e| Error::mls("sealing a record", e))?,
            nonce,
        )
    }

    pub(super) fn seal_bytes(
        &self,
        record: &str,
        plain: &[u8],
        nonce: [u8; NONCE_BYTES],
    ) -> Result<Vec<u8>, Error> {
        let sealed = RustCrypto::default().aead_encrypt(
            AeadType::Aes256Gcm,
            &self.0,
            plain,
            &nonce,
            record.as_bytes(),
        );
        Ok([&[FORMAT][..], &nonce[..], &sealed.map_err(|e| Error::mls("sealing a record", e))?].concat())
    }

    fn open(&self, record: &str, value: &[u8]) -> Option<Vec<Mark>> {
        serde_json::from_slice(&self.open_bytes(record, value)?).ok()
    }

    /// `None` unless it was sealed with this key, under this name.
    pub(super) fn open_bytes(&self, record: &str, value: &[u8]) -> Option<Vec<u8>> {
        let (nonce, sealed) = value.strip_prefix(&[FORMAT])?.split_at_checked(NONCE_BYTES)?;
        RustCrypto::default()
            .aead_decrypt(AeadType::Aes256Gcm, &self.0, sealed, nonce, record.as_bytes())
            .ok()
    }
}

impl Client {
    /// Sets the key that syncs [verified marks](Client::set_verified) among this user's devices. Every device
    /// that is given the same 32 secret bytes, now or later, shares the marks. Without a key, marks stay on
    /// this device.
    ///
    /// Derive the key from something that outlasts every device, such as a recovery phrase, and change it if
    /// a device is stolen. The key is not stored, so call this at every start.
    ///
    /// A running client or [`resume_account`](Client::resume_account) performs the sync.
    pub fn set_account_key(&self, key: &[u8; 32]) -> Result<(), Error> {
        self.account().set_account_key(key)
    }
}

impl Account<'_> {
    fn set_account_key(&self, key: &[u8; 32]) -> Result<(), Error> {
        *lock(&self.state.sealing_key) = Some(SealingKey::new(key, &self.client_id().person())?);
        self.note_read();
        self.share_marks()
    }

    pub(crate) fn share_marks(&self) -> Result<(), Error> {
        let has_key = lock(&self.state.sealing_key).is_some();
        if has_key { self.store_intent(Action::ShareMarks) } else { Ok(()) }
    }

    /// Merges the marks of other devices, and writes the records that lack marks of this one. Only an action
    /// of the user `overwrites` records under another key. Two devices with different keys would otherwise
    /// overwrite each other forever.
    pub(super) async fn exchange_marks(&self, overwrites: bool) -> Result<(), Error> {
        let Some(key) = lock(&self.state.sealing_key).clone() else { return Ok(()) };
        let request = ReadRecordsRequest { key_prefix: PREFIX.into() };
        let records = match self.retry(|| self.transport().read_records(request.clone())).await {
            Err(error) if error.code == Code::Unimplemented => return Ok(()),
            read => read?.records,
        };
        let mut stored = BTreeMap::new();
        for record in records {
            let name = String::from_utf8_lossy(&record.key).into_owned();
            stored.insert(name.clone(), (record.version, key.open(&name, &record.value)));
        }
        let marks = self.with_store(|store| {
            store.transaction(|db| {
                stored
                    .values()
                    .flat_map(|(_, marks)| marks.iter().flatten())
                    .try_for_each(|mark| known_keys::merge(db, mark))?;
                known_keys::marks(db)
            })
        })?;
        let mut wanted: BTreeMap<_, Vec<_>> = BTreeMap::new();
        marks.into_iter().for_each(|mark| wanted.entry(key.record_of(&mark)).or_default().push(mark));
        for (name, mut marks) in wanted {
            marks.truncate(MARKS_PER_RECORD);
            let (version, known) = stored.remove(&name).unwrap_or((0, Some(Vec::new())));
            let has = |known: &[Mark], mark: &Mark| known.iter().any(|of| of.is_as_new_as(mark));
            if known.map_or(!overwrites, |known| marks.iter().all(|mark| has(&known, mark))) {
                continue;
            }
            let value = key.seal(&name, &marks, self.rng().bytes())?.into();
            let request = WriteRecordRequest { key: name.into(), value, expected_version: version };
            match self.retry(|| self.transport().write_record(request.clone())).await {
                Err(error) if error.facts.contains_key("version") => {
                    return Err(CallError::lost("another device has written the same record").into());
                }
                written => _ = written?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ann has verified Bob, under the key `[7; 32]`.
    const SAMPLE: &str = "010909090909090909090909091f51df37837109a4bfc0e48364ac886eeb865dc3c39efcc962bceca80150be0efa266db660\
        9a40dc13ef6e229ef7e66ed82cc4dadd4762ed7aab327a5b92f3f533438d71b3281082e720612d04211fdbb21312e7d88263ba55a6f9fb25";

    #[test]
    fn a_record_opens_only_with_its_key_for_its_person_and_under_its_name() {
        let key = |byte, person: &'static str| {
            SealingKey::new(&[byte; 32], &ClientId::new(person).unwrap()).unwrap()
        };
        let marks =
            [Mark { member: b"bob".into(), signature_key: vec![1, 2], is_verified: true, marked_ms: 5 }];
        let (name, mut sample) = (
            "concordat/verified/1",
            key(7, "ann").seal("concordat/verified/1", &marks, [9; NONCE_BYTES]).unwrap(),
        );
        assert_eq!(hex::encode(&sample), SAMPLE);
        assert_eq!(key(7, "ann").open(name, &sample).unwrap(), marks);
        assert_eq!(key(8, "ann").open(name, &sample), None);
        assert_eq!(key(7, "eve").open(name, &sample), None);
        assert_eq!(key(7, "ann").open("concordat/verified/2", &sample), None);
        sample[20] ^= 1;
        assert_eq!(key(7, "ann").open(name, &sample), None);
    }
}
