//! What OpenMLS works on during one operation: a crypto provider, and one namespace of the state file held in memory.

use std::{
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

use super::{crypto::Crypto, storage::Storage};
use crate::{
    model::Values,
    store::epoch_secrets::{self, EpochSecrets},
};

/// The OpenMLS provider of one operation.
pub(crate) struct Provider {
    crypto: Crypto,
    storage: Storage,
    /// The values may differ from what is stored.
    is_touched: AtomicBool,
}

impl Provider {
    /// Works on `values`, a namespace that was loaded from the state file.
    pub(crate) fn new(crypto: Arc<RustCrypto>, mut values: Values) -> Self {
        let values = std::mem::take(&mut values.0);
        Provider {
            crypto: Crypto(crypto),
            storage: Storage(MemoryStorage { values: values.into() }),
            is_touched: true.into(),
        }
    }

    /// This provider's crypto over other values.
    pub(crate) fn replace(&self, values: Values) -> Self {
        Provider::new(Arc::clone(&self.crypto.0), values)
    }

    /// A copy of what OpenMLS has stored.
    pub(crate) fn values(&self) -> Values {
        Values(self.storage.0.values.read().unwrap_or_else(|p| p.into_inner()).clone())
    }

    /// Whether the values may have changed since this was last asked. Comparing them would take as long as the group is large.
    pub(crate) fn take_touched(&self) -> bool {
        self.is_touched.swap(false, Relaxed)
    }

    /// Takes the secrets of the current epoch out of the values, if OpenMLS has written them since.
    pub(crate) fn take_epoch_secrets(&self) -> Option<EpochSecrets> {
        let mut values = self.storage.0.values.write().unwrap_or_else(|p| p.into_inner());
        let (_, value) = values.iter_mut().find(|(key, _)| key.starts_with(epoch_secrets::KEY))?;
        EpochSecrets::split_off(value).inspect(|_| self.is_touched.store(true, Relaxed))
    }

    /// The KeyPackages whose private parts are held.
    pub(crate) fn key_packages(&self) -> Vec<KeyPackageBundle> {
        // OpenMLS finds them by reference only.
        let values = self.storage.0.values.read().unwrap_or_else(|p| p.into_inner());
        let held = values.iter().filter(|(key, _)| key.starts_with(b"KeyPackage"));
        held.filter_map(|(_, value)| serde_json::from_slice(value).ok()).collect()
    }

    /// Everything that OpenMLS has stored is forgotten.
    pub(crate) fn clear(&self) {
        let mut values = self.storage.0.values.write().unwrap_or_else(|p| p.into_inner());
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
    type StorageProvider = Storage;

    fn storage(&self) -> &Storage {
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
