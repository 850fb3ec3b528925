//! What OpenMLS works on during one operation: a crypto provider, and one namespace of the state file held in memory.

use std::{
    collections::HashMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use openmls::prelude::KeyPackageBundle;
use openmls_memory_storage::MemoryStorage;
use openmls_rust_crypto::RustCrypto;
use openmls_traits::OpenMlsProvider;
use zeroize::Zeroize;

use crate::{
    crypto::Crypto,
    store::epoch_secrets::{self, EpochSecrets},
};

/// OpenMLS's key-value pairs. They are zeroized on drop.
#[derive(Default, Clone, PartialEq, Eq)]
pub struct Values(HashMap<Vec<u8>, Vec<u8>>);

impl Values {
    /// Inserts a key-value pair.
    pub fn insert(&mut self, key: Vec<u8>, value: Vec<u8>) {
        if let Some(mut old) = self.0.insert(key, value) {
            old.zeroize();
        }
    }

    /// Returns the value of a key.
    pub fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.0.get(key).map(Vec::as_slice)
    }

    /// Iterates over all key-value pairs in arbitrary order.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.0.iter().map(|(k, v)| (k.as_slice(), v.as_slice()))
    }

    /// Returns whether there are no values.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the writes and deletions that turn `old` into `self`.
    pub fn changes_since<'a>(&'a self, old: &'a Values) -> Changes<'a> {
        Changes {
            put: self.iter().filter(|(k, v)| old.get(k) != Some(v)).collect(),
            delete: old.iter().map(|(k, _)| k).filter(|k| self.get(k).is_none()).collect(),
        }
    }
}

impl Drop for Values {
    fn drop(&mut self) {
        self.0.values_mut().for_each(Zeroize::zeroize);
    }
}

impl fmt::Debug for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Values({} keys)", self.0.len())
    }
}

/// The difference between two sets of values.
pub struct Changes<'a> {
    /// Keys that are new or have a changed value.
    pub put: Vec<(&'a [u8], &'a [u8])>,
    /// Keys that were deleted.
    pub delete: Vec<&'a [u8]>,
}

/// The OpenMLS provider of one operation.
pub(crate) struct Provider {
    crypto: Crypto,
    storage: MemoryStorage,
    /// The values may differ from what is stored.
    is_touched: AtomicBool,
}

impl Provider {
    /// Works on `values`, a namespace that was loaded from the state file.
    pub(crate) fn new(crypto: Arc<RustCrypto>, mut values: Values) -> Self {
        let values = std::mem::take(&mut values.0);
        Provider {
            crypto: Crypto(crypto),
            storage: MemoryStorage { values: values.into() },
            is_touched: true.into(),
        }
    }

    /// This provider's crypto over other values.
    pub(crate) fn replace(&self, values: Values) -> Self {
        Provider::new(Arc::clone(&self.crypto.0), values)
    }

    /// A copy of what OpenMLS has stored.
    pub(crate) fn values(&self) -> Values {
        Values(self.storage.values.read().unwrap_or_else(|p| p.into_inner()).clone())
    }

    /// Whether the values may have changed since this was last asked. Comparing them would take as long as the group is large.
    pub(crate) fn take_touched(&self) -> bool {
        self.is_touched.swap(false, Relaxed)
    }

    /// Takes the secrets of the current epoch out of the values, if OpenMLS has written them since.
    pub(crate) fn take_epoch_secrets(&self) -> Option<EpochSecrets> {
        let mut values = self.storage.values.write().unwrap_or_else(|p| p.into_inner());
        let (_, value) = values.iter_mut().find(|(key, _)| key.starts_with(epoch_secrets::KEY))?;
        EpochSecrets::split_off(value).inspect(|_| self.is_touched.store(true, Relaxed))
    }

    /// The KeyPackages whose private parts are held.
    pub(crate) fn key_packages(&self) -> Vec<KeyPackageBundle> {
        // OpenMLS finds them by reference only.
        let values = self.storage.values.read().unwrap_or_else(|p| p.into_inner());
        let held = values.iter().filter(|(key, _)| key.starts_with(b"KeyPackage"));
        held.filter_map(|(_, value)| serde_json::from_slice(value).ok()).collect()
    }

    /// Everything that OpenMLS has stored is forgotten.
    pub(crate) fn clear(&self) {
        let mut values = self.storage.values.write().unwrap_or_else(|p| p.into_inner());
        values.values_mut().for_each(Zeroize::zeroize);
        values.clear();
        self.is_touched.store(true, Relaxed);
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        self.clear();
    }
}

impl fmt::Debug for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Provider")
    }
}

impl OpenMlsProvider for Provider {
    type CryptoProvider = Crypto;
    type RandProvider = RustCrypto;
    type StorageProvider = MemoryStorage;

    fn storage(&self) -> &MemoryStorage {
        self.is_touched.store(true, Relaxed);
        &self.storage
    }

    fn crypto(&self) -> &Crypto {
        &self.crypto
    }

    fn rand(&self) -> &RustCrypto {
        &self.crypto.0
    }
}
