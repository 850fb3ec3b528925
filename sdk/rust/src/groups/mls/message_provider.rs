//! The OpenMLS provider for an application message of the current epoch.
//!
//! Such a message changes a few secrets of that epoch. OpenMLS stores them in one value with all past epochs and their lists of members,
//! which grows with the group. This provider serializes the current epoch alone.

use std::cell::RefCell;

use openmls_rust_crypto::RustCrypto;
use openmls_traits::{
    OpenMlsProvider,
    storage::{CURRENT_VERSION, StorageProvider, traits},
};
use serde::{
    Serialize, Serializer,
    ser::{Error as _, Impossible, SerializeStruct},
};
use serde_json::Error;

use crate::store::epoch_secrets::{EpochSecrets, FIELD};

pub(super) struct MessageProvider<'a> {
    crypto: &'a RustCrypto,
    /// About as many bytes as will be written, so that no growing buffer leaves copies of secrets behind. `None` if nothing is
    /// serialized, because the next message does that.
    capacity: Option<usize>,
    written: RefCell<Option<EpochSecrets>>,
}

impl<'a> MessageProvider<'a> {
    pub(super) fn new(crypto: &'a RustCrypto, before: &EpochSecrets, defers: bool) -> Self {
        MessageProvider {
            crypto,
            capacity: (!defers).then(|| before.len() + (16 << 10)),
            written: RefCell::default(),
        }
    }

    /// The secrets after the message, if it has changed them.
    pub(super) fn into_written(self) -> Option<EpochSecrets> {
        self.written.into_inner()
    }
}

impl OpenMlsProvider for MessageProvider<'_> {
    type CryptoProvider = RustCrypto;
    type RandProvider = RustCrypto;
    type StorageProvider = Self;

    fn storage(&self) -> &Self {
        self
    }

    fn crypto(&self) -> &RustCrypto {
        self.crypto
    }

    fn rand(&self) -> &RustCrypto {
        self.crypto
    }
}

fn unexpected<T>(what: &str) -> Result<T, Error> {
    Err(Error::custom(format_args!("OpenMLS does not store an application message as expected: {what}")))
}

/// Methods of a trait that are not called for an application message.
macro_rules! refuse {
    (storage $($name:ident<$($ty:ident),*>($($arg:ty),*) -> $result:ty;)*) => {$(
        fn $name<$($ty: traits::$ty<CURRENT_VERSION>),*>(&self, $(_: $arg),*) -> Result<$result, Error> {
            unexpected(stringify!($name))
        }
    )*};
    (serializer $($name:ident$(<$ty:ident>)?($($arg:ty),*) -> $result:ty;)*) => {$(
        fn $name$(<$ty: ?Sized + Serialize>)?(self, $(_: $arg),*) -> Result<$result, Error> {
            unexpected(stringify!($name))
        }
    )*};
}

impl StorageProvider<CURRENT_VERSION> for MessageProvider<'_> {
    type Error = Error;

    fn write_message_secrets<
        K: traits::GroupId<CURRENT_VERSION>,
        V: traits::MessageSecrets<CURRENT_VERSION>,
    >(
        &self,
        _: &K,
        all_epochs: &V,
    ) -> Result<(), Error> {
        let Some(capacity) = self.capacity else { return Ok(()) };
        let text = all_epochs.serialize(LastField(Vec::with_capacity(capacity)))?;
        self.written.replace(Some(EpochSecrets::new(text)));
        Ok(())
    }

    refuse! { storage
        write_mls_join_config<GroupId, MlsGroupJoinConfig>(&GroupId, &MlsGroupJoinConfig) -> ();
        append_own_leaf_node<GroupId, LeafNode>(&GroupId, &LeafNode) -> ();
        queue_proposal<GroupId, ProposalRef, QueuedProposal>(&GroupId, &ProposalRef, &QueuedProposal) -> ();
        write_tree<GroupId, TreeSync>(&GroupId, &TreeSync) -> ();
        write_interim_transcript_hash<GroupId, InterimTranscriptHash>(&GroupId, &InterimTranscriptHash) -> ();
        write_context<GroupId, GroupContext>(&GroupId, &GroupContext) -> ();
        write_confirmation_tag<GroupId, ConfirmationTag>(&GroupId, &ConfirmationTag) -> ();
        write_group_state<GroupState, GroupId>(&GroupId, &GroupState) -> ();
        write_resumption_psk_store<GroupId, ResumptionPskStore>(&GroupId, &ResumptionPskStore) -> ();
        write_own_leaf_index<GroupId, LeafNodeIndex>(&GroupId, &LeafNodeIndex) -> ();
        write_group_epoch_secrets<GroupId, GroupEpochSecrets>(&GroupId, &GroupEpochSecrets) -> ();
        write_signature_key_pair<SignaturePublicKey, SignatureKeyPair>(&SignaturePublicKey, &SignatureKeyPair) -> ();
        write_encryption_key_pair<EncryptionKey, HpkeKeyPair>(&EncryptionKey, &HpkeKeyPair) -> ();
        write_encryption_epoch_key_pairs<GroupId, EpochKey, HpkeKeyPair>(&GroupId, &EpochKey, u32, &[HpkeKeyPair]) -> ();
        write_key_package<HashReference, KeyPackage>(&HashReference, &KeyPackage) -> ();
        write_psk<PskId, PskBundle>(&PskId, &PskBundle) -> ();
        mls_group_join_config<GroupId, MlsGroupJoinConfig>(&GroupId) -> Option<MlsGroupJoinConfig>;
        own_leaf_nodes<GroupId, LeafNode>(&GroupId) -> Vec<LeafNode>;
        queued_proposal_refs<GroupId, ProposalRef>(&GroupId) -> Vec<ProposalRef>;
        queued_proposals<GroupId, ProposalRef, QueuedProposal>(&GroupId) -> Vec<(ProposalRef, QueuedProposal)>;
        tree<GroupId, TreeSync>(&GroupId) -> Option<TreeSync>;
        group_context<GroupId, GroupContext>(&GroupId) -> Option<GroupContext>;
        interim_transcript_hash<GroupId, InterimTranscriptHash>(&GroupId) -> Option<InterimTranscriptHash>;
        confirmation_tag<GroupId, ConfirmationTag>(&GroupId) -> Option<ConfirmationTag>;
        group_state<GroupState, GroupId>(&GroupId) -> Option<GroupState>;
        message_secrets<GroupId, MessageSecrets>(&GroupId) -> Option<MessageSecrets>;
        resumption_psk_store<GroupId, ResumptionPskStore>(&GroupId) -> Option<ResumptionPskStore>;
        own_leaf_index<GroupId, LeafNodeIndex>(&GroupId) -> Option<LeafNodeIndex>;
        group_epoch_secrets<GroupId, GroupEpochSecrets>(&GroupId) -> Option<GroupEpochSecrets>;
        signature_key_pair<SignaturePublicKey, SignatureKeyPair>(&SignaturePublicKey) -> Option<SignatureKeyPair>;
        encryption_key_pair<HpkeKeyPair, EncryptionKey>(&EncryptionKey) -> Option<HpkeKeyPair>;
        encryption_epoch_key_pairs<GroupId, EpochKey, HpkeKeyPair>(&GroupId, &EpochKey, u32) -> Vec<HpkeKeyPair>;
        key_package<HashReference, KeyPackage>(&HashReference) -> Option<KeyPackage>;
        psk<PskBundle, PskId>(&PskId) -> Option<PskBundle>;
        remove_proposal<GroupId, ProposalRef>(&GroupId, &ProposalRef) -> ();
        delete_own_leaf_nodes<GroupId>(&GroupId) -> ();
        delete_group_config<GroupId>(&GroupId) -> ();
        delete_tree<GroupId>(&GroupId) -> ();
        delete_confirmation_tag<GroupId>(&GroupId) -> ();
        delete_group_state<GroupId>(&GroupId) -> ();
        delete_context<GroupId>(&GroupId) -> ();
        delete_interim_transcript_hash<GroupId>(&GroupId) -> ();
        delete_message_secrets<GroupId>(&GroupId) -> ();
        delete_all_resumption_psk_secrets<GroupId>(&GroupId) -> ();
        delete_own_leaf_index<GroupId>(&GroupId) -> ();
        delete_group_epoch_secrets<GroupId>(&GroupId) -> ();
        clear_proposal_queue<GroupId, ProposalRef>(&GroupId) -> ();
        delete_signature_key_pair<SignaturePublicKey>(&SignaturePublicKey) -> ();
        delete_encryption_key_pair<EncryptionKey>(&EncryptionKey) -> ();
        delete_encryption_epoch_key_pairs<GroupId, EpochKey>(&GroupId, &EpochKey, u32) -> ();
        delete_key_package<HashReference>(&HashReference) -> ();
        delete_psk<PskId>(&PskId) -> ();
    }
}

/// Serializes a struct as JSON from the value of its last field, [`FIELD`], to its end. The fields before it are not looked at.
struct LastField(Vec<u8>);

impl SerializeStruct for LastField {
    type Ok = Vec<u8>;
    type Error = Error;

    fn serialize_field<T: ?Sized + Serialize>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
        match name {
            _ if !self.0.is_empty() => unexpected(name),
            FIELD => serde_json::to_writer(&mut self.0, value),
            _ => Ok(()),
        }
    }

    fn end(mut self) -> Result<Vec<u8>, Error> {
        if self.0.is_empty() {
            return unexpected(FIELD);
        }
        self.0.push(b'}');
        Ok(self.0)
    }
}

type Never = Impossible<Vec<u8>, Error>;

impl Serializer for LastField {
    type Ok = Vec<u8>;
    type Error = Error;
    type SerializeStruct = Self;
    type SerializeSeq = Never;
    type SerializeTuple = Never;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeMap = Never;
    type SerializeStructVariant = Never;

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    refuse! { serializer
        serialize_bool(bool) -> Vec<u8>;
        serialize_i8(i8) -> Vec<u8>;
        serialize_i16(i16) -> Vec<u8>;
        serialize_i32(i32) -> Vec<u8>;
        serialize_i64(i64) -> Vec<u8>;
        serialize_u8(u8) -> Vec<u8>;
        serialize_u16(u16) -> Vec<u8>;
        serialize_u32(u32) -> Vec<u8>;
        serialize_u64(u64) -> Vec<u8>;
        serialize_f32(f32) -> Vec<u8>;
        serialize_f64(f64) -> Vec<u8>;
        serialize_char(char) -> Vec<u8>;
        serialize_str(&str) -> Vec<u8>;
        serialize_bytes(&[u8]) -> Vec<u8>;
        serialize_none() -> Vec<u8>;
        serialize_some<T>(&T) -> Vec<u8>;
        serialize_unit() -> Vec<u8>;
        serialize_unit_struct(&'static str) -> Vec<u8>;
        serialize_unit_variant(&'static str, u32, &'static str) -> Vec<u8>;
        serialize_newtype_struct<T>(&'static str, &T) -> Vec<u8>;
        serialize_newtype_variant<T>(&'static str, u32, &'static str, &T) -> Vec<u8>;
        serialize_seq(Option<usize>) -> Never;
        serialize_tuple(usize) -> Never;
        serialize_tuple_struct(&'static str, usize) -> Never;
        serialize_tuple_variant(&'static str, u32, &'static str, usize) -> Never;
        serialize_map(Option<usize>) -> Never;
        serialize_struct_variant(&'static str, u32, &'static str, usize) -> Never;
    }
}
