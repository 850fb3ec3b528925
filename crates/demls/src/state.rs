//! The stored form of one group state: the OpenMLS values and the matching epoch keys.

use openmls::prelude::{GroupId, HashType};

use super::{
    crypto::Backend, epoch_keys::EpochKeys, error::DemlsError, kdf::Kdf, key_schedule::DemlsEpoch,
    kv::KvStorage, pprf::Copath, secret::Secret,
};

/// One state of a group in stored form. Open it with [`super::DemlsGroup::open`].
#[derive(Clone)]
pub struct EpochState {
    pub(crate) group_id: GroupId,
    pub(crate) values: KvStorage,
    /// None once this member was removed.
    pub(crate) keys: Option<EpochKeys>,
}

impl EpochState {
    /// Returns the group id.
    pub fn group_id(&self) -> &GroupId {
        &self.group_id
    }

    /// Returns the epoch keys. Fails if this member was removed.
    pub fn keys(&self) -> Result<&EpochKeys, DemlsError> {
        self.keys.as_ref().ok_or(DemlsError::Removed)
    }

    /// Returns the state's `dmls_epoch`, its identifier on the wire. Fails if this member was removed.
    pub fn epoch(&self) -> Result<&DemlsEpoch, DemlsError> {
        Ok(&self.keys()?.epoch)
    }

    /// Finalizes an accepted own commit that was created in this state. This state becomes retained only, and
    /// the commit's secrets can no longer be derived from it. Afterwards, store both states atomically.
    pub fn settle<B: Backend>(&mut self, backend: &B, next: &mut EpochState) -> Result<(), DemlsError> {
        self.settle_provisionally(backend, next)?;
        self.refuse_external_commits();
        Ok(())
    }

    /// Finalizes an own commit that was accepted only on a branch. A different commit, possibly an external
    /// one, may still win.
    pub fn settle_provisionally<B: Backend>(
        &mut self,
        backend: &B,
        next: &mut EpochState,
    ) -> Result<(), DemlsError> {
        let next_keys = next.keys.as_mut().ok_or(DemlsError::Removed)?;
        let input = next_keys.parent_input.as_ref().ok_or(DemlsError::NotPending)?;
        self.puncture(backend, Some(input), None)?;
        next_keys.parent_input = None;
        Ok(())
    }

    /// Makes this state retained only by deleting its external secret. Returns `true` if the secret was
    /// present.
    pub fn refuse_external_commits(&mut self) -> bool {
        self.keys.as_mut().is_some_and(|keys| keys.external_secret.take().is_some())
    }

    /// What a merge does to the state that the commit was made in: the PPRF is punctured at the input of the commit, if it was
    /// evaluated (external commits and one's own removal do not evaluate it). `copath` saves the way there, if it is still known.
    pub(crate) fn puncture<B: Backend>(
        &mut self,
        backend: &B,
        input: Option<&Secret>,
        copath: Option<Copath>,
    ) -> Result<(), DemlsError> {
        let keys = self.keys.as_mut().ok_or(DemlsError::Removed)?;
        match (input, copath) {
            (Some(input), Some(copath)) => keys.pprf.puncture_along(input.as_slice(), copath)?,
            (Some(input), None) => {
                let hash = hash_of(keys.pprf.nh())?;
                keys.pprf.puncture(&Kdf::new(backend, hash), input.as_slice())?;
            }
            (None, _) => {}
        }
        Ok(())
    }
}

/// The hash whose output has `nh` bytes, among those of the supported ciphersuites.
fn hash_of(nh: usize) -> Result<HashType, DemlsError> {
    let known = [HashType::Sha2_256, HashType::Sha2_384, HashType::Sha2_512];
    known.into_iter().find(|hash| hash.size() == nh).ok_or(DemlsError::KeysMismatch)
}
