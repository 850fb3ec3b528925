//! OpenMLS's in-memory storage, with reads that fail on a damaged value.
//!
//! `MemoryStorage` panics on some values that it cannot decode, which would end an app because of one group. Its keys and values are the
//! stored format, so it still does all writing.

use std::sync::PoisonError;

use openmls_memory_storage::{MemoryStorage, MemoryStorageError as Error};
use openmls_traits::storage::{CURRENT_VERSION, StorageProvider, traits};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{from_slice, to_vec};

pub(crate) struct Storage(pub(super) MemoryStorage);

impl Storage {
    fn read<V: DeserializeOwned>(&self, label: &str, key: &[u8]) -> Result<Option<V>, Error> {
        let key = [label.as_bytes(), key, &CURRENT_VERSION.to_be_bytes()].concat();
        let values = self.0.values.read().unwrap_or_else(PoisonError::into_inner);
        Ok(values.get(&key).map(|value| from_slice(value)).transpose()?)
    }

    /// The items of a list are encoded one by one.
    fn list<V: DeserializeOwned>(&self, label: &str, key: &impl Serialize) -> Result<Vec<V>, Error> {
        let items: Vec<Vec<u8>> = self.read(label, &to_vec(key)?)?.unwrap_or_default();
        items.iter().map(|item| Ok(from_slice(item)?)).collect()
    }
}

macro_rules! methods {
    (read $($name:ident<$($ty:ident),*>($key:ident) -> $value:ident = $label:literal;)*) => {$(
        fn $name<$($ty: traits::$ty<CURRENT_VERSION>),*>(&self, key: &$key) -> Result<Option<$value>, Error> {
            self.read($label, &to_vec(key)?)
        }
    )*};
    (forward $($name:ident<$($ty:ident),*>($($arg:ident: $of:ty),*);)*) => {$(
        fn $name<$($ty: traits::$ty<CURRENT_VERSION>),*>(&self, $($arg: $of),*) -> Result<(), Error> {
            self.0.$name::<$($ty),*>($($arg),*)
        }
    )*};
}

impl StorageProvider<CURRENT_VERSION> for Storage {
    type Error = Error;

    methods! { read
        mls_group_join_config<GroupId, MlsGroupJoinConfig>(GroupId) -> MlsGroupJoinConfig = "MlsGroupJoinConfig";
        tree<GroupId, TreeSync>(GroupId) -> TreeSync = "Tree";
        group_context<GroupId, GroupContext>(GroupId) -> GroupContext = "GroupContext";
        interim_transcript_hash<GroupId, InterimTranscriptHash>(GroupId) -> InterimTranscriptHash = "InterimTranscriptHash";
        confirmation_tag<GroupId, ConfirmationTag>(GroupId) -> ConfirmationTag = "ConfirmationTag";
        group_state<GroupState, GroupId>(GroupId) -> GroupState = "GroupState";
        message_secrets<GroupId, MessageSecrets>(GroupId) -> MessageSecrets = "MessageSecrets";
        resumption_psk_store<GroupId, ResumptionPskStore>(GroupId) -> ResumptionPskStore = "ResumptionPsk";
        own_leaf_index<GroupId, LeafNodeIndex>(GroupId) -> LeafNodeIndex = "OwnLeafNodeIndex";
        group_epoch_secrets<GroupId, GroupEpochSecrets>(GroupId) -> GroupEpochSecrets = "EpochSecrets";
        signature_key_pair<SignaturePublicKey, SignatureKeyPair>(SignaturePublicKey) -> SignatureKeyPair = "SignatureKeyPair";
        encryption_key_pair<HpkeKeyPair, EncryptionKey>(EncryptionKey) -> HpkeKeyPair = "EncryptionKeyPair";
        key_package<HashReference, KeyPackage>(HashReference) -> KeyPackage = "KeyPackage";
        psk<PskBundle, PskId>(PskId) -> PskBundle = "Psk";
    }

    fn own_leaf_nodes<G: traits::GroupId<CURRENT_VERSION>, L: traits::LeafNode<CURRENT_VERSION>>(
        &self,
        group: &G,
    ) -> Result<Vec<L>, Error> {
        self.list("OwnLeafNodes", group)
    }

    fn queued_proposal_refs<G: traits::GroupId<CURRENT_VERSION>, R: traits::ProposalRef<CURRENT_VERSION>>(
        &self,
        group: &G,
    ) -> Result<Vec<R>, Error> {
        self.list("ProposalQueueRefs", group)
    }

    fn queued_proposals<
        G: traits::GroupId<CURRENT_VERSION>,
        R: traits::ProposalRef<CURRENT_VERSION>,
        Q: traits::QueuedProposal<CURRENT_VERSION>,
    >(
        &self,
        group: &G,
    ) -> Result<Vec<(R, Q)>, Error> {
        let with_proposal = |reference: R| {
            let proposal = self.read("QueuedProposal", &to_vec(&(group, &reference))?)?;
            Ok((reference, proposal.ok_or(Error::SerializationError)?))
        };
        self.queued_proposal_refs(group)?.into_iter().map(with_proposal).collect()
    }

    fn clear_proposal_queue<G: traits::GroupId<CURRENT_VERSION>, R: traits::ProposalRef<CURRENT_VERSION>>(
        &self,
        group: &G,
    ) -> Result<(), Error> {
        // It reads the list, too.
        self.queued_proposal_refs::<G, R>(group)?;
        self.0.clear_proposal_queue::<G, R>(group)
    }

    fn encryption_epoch_key_pairs<
        G: traits::GroupId<CURRENT_VERSION>,
        E: traits::EpochKey<CURRENT_VERSION>,
        K: traits::HpkeKeyPair<CURRENT_VERSION>,
    >(
        &self,
        group: &G,
        epoch: &E,
        leaf: u32,
    ) -> Result<Vec<K>, Error> {
        let key = [to_vec(group)?, to_vec(epoch)?, to_vec(&leaf)?].concat();
        Ok(self.read("EpochKeyPairs", &key)?.unwrap_or_default())
    }

    methods! { forward
        write_mls_join_config<GroupId, MlsGroupJoinConfig>(group: &GroupId, value: &MlsGroupJoinConfig);
        append_own_leaf_node<GroupId, LeafNode>(group: &GroupId, value: &LeafNode);
        queue_proposal<GroupId, ProposalRef, QueuedProposal>(group: &GroupId, key: &ProposalRef, value: &QueuedProposal);
        write_tree<GroupId, TreeSync>(group: &GroupId, value: &TreeSync);
        write_interim_transcript_hash<GroupId, InterimTranscriptHash>(group: &GroupId, value: &InterimTranscriptHash);
        write_context<GroupId, GroupContext>(group: &GroupId, value: &GroupContext);
        write_confirmation_tag<GroupId, ConfirmationTag>(group: &GroupId, value: &ConfirmationTag);
        write_group_state<GroupState, GroupId>(group: &GroupId, value: &GroupState);
        write_message_secrets<GroupId, MessageSecrets>(group: &GroupId, value: &MessageSecrets);
        write_resumption_psk_store<GroupId, ResumptionPskStore>(group: &GroupId, value: &ResumptionPskStore);
        write_own_leaf_index<GroupId, LeafNodeIndex>(group: &GroupId, value: &LeafNodeIndex);
        write_group_epoch_secrets<GroupId, GroupEpochSecrets>(group: &GroupId, value: &GroupEpochSecrets);
        write_signature_key_pair<SignaturePublicKey, SignatureKeyPair>(key: &SignaturePublicKey, value: &SignatureKeyPair);
        write_encryption_key_pair<EncryptionKey, HpkeKeyPair>(key: &EncryptionKey, value: &HpkeKeyPair);
        write_encryption_epoch_key_pairs<GroupId, EpochKey, HpkeKeyPair>(group: &GroupId, epoch: &EpochKey, leaf: u32, value: &[HpkeKeyPair]);
        write_key_package<HashReference, KeyPackage>(key: &HashReference, value: &KeyPackage);
        write_psk<PskId, PskBundle>(key: &PskId, value: &PskBundle);
        remove_proposal<GroupId, ProposalRef>(group: &GroupId, key: &ProposalRef);
        delete_own_leaf_nodes<GroupId>(group: &GroupId);
        delete_group_config<GroupId>(group: &GroupId);
        delete_tree<GroupId>(group: &GroupId);
        delete_confirmation_tag<GroupId>(group: &GroupId);
        delete_group_state<GroupId>(group: &GroupId);
        delete_context<GroupId>(group: &GroupId);
        delete_interim_transcript_hash<GroupId>(group: &GroupId);
        delete_message_secrets<GroupId>(group: &GroupId);
        delete_all_resumption_psk_secrets<GroupId>(group: &GroupId);
        delete_own_leaf_index<GroupId>(group: &GroupId);
        delete_group_epoch_secrets<GroupId>(group: &GroupId);
        delete_signature_key_pair<SignaturePublicKey>(key: &SignaturePublicKey);
        delete_encryption_key_pair<EncryptionKey>(key: &EncryptionKey);
        delete_encryption_epoch_key_pairs<GroupId, EpochKey>(group: &GroupId, epoch: &EpochKey, leaf: u32);
        delete_key_package<HashReference>(key: &HashReference);
        delete_psk<PskId>(key: &PskId);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use openmls::prelude::{
        BasicCredential, CredentialWithKey, LeafNodeParameters, MlsGroup, OpenMlsProvider,
    };
    use openmls_basic_credential::SignatureKeyPair;

    use crate::{DEFAULT_CIPHERSUITE, groups::common::provider::Provider, model::Values};

    #[test]
    fn a_damaged_or_missing_value_is_an_error_and_no_panic() {
        let provider = Provider::new(Arc::default(), Values::default());
        let signer = SignatureKeyPair::new(DEFAULT_CIPHERSUITE.signature_algorithm()).unwrap();
        let credential = CredentialWithKey {
            credential: BasicCredential::new(b"ann".to_vec()).into(),
            signature_key: signer.public().into(),
        };
        let builder = MlsGroup::builder().ciphersuite(DEFAULT_CIPHERSUITE);
        let mut group = builder.build(&provider, &signer, credential).unwrap();
        group.propose_self_update(&provider, &signer, LeafNodeParameters::default()).unwrap();
        let commits = |values| {
            let provider = provider.replace(values);
            let mut group = MlsGroup::load(provider.storage(), group.group_id()).ok()??;
            group.self_update(&provider, &signer, LeafNodeParameters::default()).ok()?;
            group.merge_pending_commit(&provider).ok()
        };
        assert_eq!(commits(provider.values()), Some(()));

        for key in provider.values().0.keys() {
            let name = String::from_utf8_lossy(key);
            for damage in [&b"\xff"[..], b"true", b"[true]", b"[[116]]"] {
                let mut values = provider.values();
                values.0.insert(key.clone(), damage.to_vec());
                // The key of the proposal is not needed for a commit with a path.
                assert_eq!(commits(values).is_some(), name.starts_with("EncryptionKeyPair"), "{name}");
            }
            let mut values = provider.values();
            values.0.remove(key);
            commits(values);
        }
    }
}
