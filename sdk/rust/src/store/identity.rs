//! Who this client is.

use rusqlite::{OptionalExtension, params};

use super::{
    IDENTITY, Store, namespace,
    uint::{Uint, signed},
};
use crate::model::{StoreError, Values};
use zeroize::Zeroizing;

/// The stored form of an identity.
pub struct StoredIdentity {
    /// The id by which gateways know the client, which is also the identity in its credential.
    pub client_id: Vec<u8>,
    /// MLS ciphersuite (RFC 9420 section 17.1).
    pub ciphersuite: u16,
    /// The signature key pair, encoded.
    pub signature_key: Zeroizing<Vec<u8>>,
}

impl Store {
    /// Returns the identity, or `None` if none was created.
    pub fn identity(&self) -> Result<Option<StoredIdentity>, StoreError> {
        let row =
            self.db().query_row("SELECT client_id, ciphersuite, signature_key FROM identity", [], |row| {
                Ok(StoredIdentity {
                    client_id: row.get(0)?,
                    ciphersuite: row.get(1)?,
                    signature_key: Zeroizing::new(row.get(2)?),
                })
            });
        Ok(row.optional()?)
    }

    /// Stores a new identity. Fails if there is one.
    pub(crate) fn create_identity(&mut self, identity: &StoredIdentity) -> Result<(), StoreError> {
        if self.identity()?.is_some() {
            return Err(StoreError::IdentityExists);
        }
        self.transaction(|tx| {
            tx.execute(
                "INSERT INTO identity (one, client_id, ciphersuite, signature_key) VALUES (1, ?1, ?2, ?3)",
                params![identity.client_id, identity.ciphersuite, *identity.signature_key],
            )?;
            Ok(())
        })
    }

    /// Whether the identity has made neither a KeyPackage nor a group, so that nobody can know its key.
    pub(crate) fn is_identity_unused(&self) -> Result<bool, StoreError> {
        Ok(self.key_packages_ms()?.is_none()
            && self.group_ids()?.is_empty()
            && self.values(IDENTITY)?.0.is_empty())
    }

    pub(crate) fn delete_identity(&mut self) -> Result<(), StoreError> {
        self.transaction(|tx| Ok(tx.execute("DELETE FROM identity", []).map(drop)?))
    }

    /// Writes what changed in the identity's namespace.
    pub(crate) fn save_identity_values(&mut self, old: &Values, new: &Values) -> Result<(), StoreError> {
        self.transaction(|tx| namespace::write(tx, IDENTITY, old, new))
    }

    /// When the KeyPackages that the gateway holds were published anew, in milliseconds since 1970; nothing if that is not known.
    pub(crate) fn key_packages_ms(&self) -> Result<Option<u64>, StoreError> {
        let mut query = self.db().prepare_cached("SELECT key_packages_ms FROM identity")?;
        Ok(query.query_row([], |row| row.get::<_, Option<Uint>>(0)).optional()?.flatten().map(u64::from))
    }

    /// Notes it. With 0 or nothing they are to be replaced.
    pub(crate) fn set_key_packages_ms(&mut self, at_ms: Option<u64>) -> Result<(), StoreError> {
        self.transaction(|tx| {
            tx.execute("UPDATE identity SET key_packages_ms = ?1", [at_ms.map(signed).transpose()?])?;
            Ok(())
        })
    }

    /// When this device last looked for the groups of its person's other devices, in milliseconds since 1970.
    pub(crate) fn own_groups_ms(&self) -> Result<Option<u64>, StoreError> {
        let mut query = self.db().prepare_cached("SELECT own_groups_ms FROM identity")?;
        Ok(query.query_row([], |row| row.get::<_, Option<Uint>>(0)).optional()?.flatten().map(u64::from))
    }

    pub(crate) fn set_own_groups_ms(&mut self, at_ms: u64) -> Result<(), StoreError> {
        self.transaction(|tx| {
            tx.execute("UPDATE identity SET own_groups_ms = ?1", [signed(at_ms)?])?;
            Ok(())
        })
    }
}
