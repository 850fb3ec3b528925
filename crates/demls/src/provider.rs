//! The provider passed to OpenMLS: the crypto decorator, the backend's randomness, and the values of one
//! state.

use openmls_traits::OpenMlsProvider;

use super::{
    crypto::{Backend, DemlsCrypto, Outcome, Role},
    epoch_keys::EpochKeys,
    kv::KvStorage,
};

/// An OpenMLS provider for one operation in one state.
pub struct DemlsProvider<'a, B: Backend> {
    crypto: DemlsCrypto<'a, B>,
    backend: &'a B,
    storage: &'a KvStorage,
}

impl<'a, B: Backend> DemlsProvider<'a, B> {
    pub(crate) fn new(
        backend: &'a B,
        role: Role,
        parent: Option<&'a EpochKeys>,
        storage: &'a KvStorage,
    ) -> Self {
        DemlsProvider { crypto: DemlsCrypto::new(backend, role, parent), backend, storage }
    }

    pub(crate) fn into_outcome(self) -> Outcome {
        self.crypto.into_outcome()
    }
}

impl<'a, B: Backend> OpenMlsProvider for DemlsProvider<'a, B> {
    type CryptoProvider = DemlsCrypto<'a, B>;
    type RandProvider = B;
    type StorageProvider = KvStorage;

    fn storage(&self) -> &KvStorage {
        self.storage
    }

    fn crypto(&self) -> &DemlsCrypto<'a, B> {
        &self.crypto
    }

    fn rand(&self) -> &B {
        self.backend
    }
}
