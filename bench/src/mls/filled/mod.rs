//! Groups in which every member has committed, written without an MLS library.
//!
//! Filling a tree of 10 000 with OpenMLS takes 10 000 commits that each cost time linear in the group. Here only what a gateway can verify
//! is computed: signatures, parent hashes, tree hashes and the transcript. Encryption keys, ciphertexts and tags are random bytes of the
//! right lengths, so a gateway does the same work as for a real group, but no member could follow it.

mod tree;

use std::{fmt, sync::Arc};

use anyhow::{Context, anyhow};
use bytes::{BufMut, Bytes};
use clap::ValueEnum;
use concordat_proto::{gateway::v1::SubmitRequest, log::v1::GroupKind};
use group_log::{
    GroupId, StateId,
    group_info::without_tree,
    hash::{commit_state_id, create_state_id},
    roles,
};
use mls_client::demls::limits::EPOCH_EXTENSION;
use openmls_basic_credential::SignatureKeyPair;
use openmls_traits::signatures::Signer;
use serde::Serialize;
use testbed::mls_bytes::{ContentType, header, private_message};

use self::tree::{Tree, put_vector, random_key, vectors};
use super::{Made, SUITE, client_capabilities, credential, name, people};

const PUBLIC_MESSAGE: u16 = 1;
const GROUP_INFO: u16 = 4;
const RATCHET_TREE: u16 = 2;
const REQUIRED_CAPABILITIES: u16 = 3;
const EXTERNAL_PUB: u16 = 4;

/// The groups that a gateway treats differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    /// An `mls` group without roles.
    Mls,
    /// An `mls` group whose creator is its admin.
    MlsRoles,
    /// An `mls` group in a cluster with retention.
    MlsRetention,
    /// An `mls` group with roles in a cluster with retention.
    MlsRolesRetention,
    /// A `demls` group without roles.
    Demls,
}

impl Kind {
    pub(crate) fn on_wire(self) -> GroupKind {
        if self == Self::Demls { GroupKind::Demls } else { GroupKind::Mls }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().as_ref().map_or("?", |value| value.get_name()))
    }
}

/// A group with a filled tree, in cipher suite 1.
pub(crate) struct Filled {
    pub(crate) id: String,
    pub(crate) kind: Kind,
    /// Of the first state, with the tree.
    pub(crate) group_info: Bytes,
    /// Length of the serialized tree.
    pub(crate) tree_bytes: usize,
    signers: Vec<Arc<SignatureKeyPair>>,
    capabilities: Vec<u8>,
    tree: Tree,
    epoch: u64,
    confirmed_transcript_hash: Vec<u8>,
    confirmation_tag: [u8; 32],
    dmls_epoch: [u8; 32],
    state_id: StateId,
}

impl Filled {
    /// The state after each member has committed once.
    pub(crate) fn new(id: &str, kind: Kind, members: usize) -> anyhow::Result<Self> {
        use openmls::prelude::tls_codec::Serialize;
        let mut signers = vec![Arc::new(credential(&name(id, 0))?.0)];
        signers.extend(people(members)?.iter().map(|person| Arc::clone(&person.signer)));
        let mut group = Self {
            id: id.to_owned(),
            kind,
            group_info: Bytes::new(),
            tree_bytes: 0,
            signers,
            capabilities: client_capabilities().tls_serialize_detached()?,
            tree: Tree::blank(members)?,
            epoch: members as u64,
            confirmed_transcript_hash: rand::random::<[u8; 32]>().into(),
            confirmation_tag: rand::random(),
            dmls_epoch: rand::random(),
            state_id: StateId([0; 32]),
        };
        for leaf in 0..members {
            group.update_path(leaf)?;
        }
        group.tree_bytes = group.tree.encode().len();
        group.group_info = group.sign_group_info(0)?.into();
        group.state_id = create_state_id(&GroupId::new(group.id.clone())?, group.epoch, &group.group_info);
        Ok(group)
    }

    /// A lean commit that renews the keys of the member at `leaf`. The group moves to the next epoch.
    pub(crate) fn update(&mut self, leaf: usize) -> anyhow::Result<Made> {
        let context = self.context();
        let mut content = vectors(&[self.id.as_bytes()]);
        content.put_u64(self.epoch);
        content.put_u8(1); // The sender is a member.
        content.put_u32(u32::try_from(leaf)?);
        put_vector(&mut content, &[]); // Authenticated data.
        content.put_u8(ContentType::Commit as u8);
        put_vector(&mut content, &[]); // Proposals.
        content.put_u8(1); // There is a path.
        content.extend(self.update_path(leaf)?);
        let mut message = [header(PUBLIC_MESSAGE), content].concat();
        let signature = sign(&self.signers[leaf], "FramedContentTBS", &[&message[..], &context].concat())?;
        put_vector(&mut message, &signature);

        let tag = vectors(&[&self.confirmation_tag]);
        let interim = self.tree.hash(&[&self.confirmed_transcript_hash[..], &tag].concat())?;
        // The transcript covers the message from its wire format to its signature.
        self.confirmed_transcript_hash = self.tree.hash(&[&interim[..], &message[2..]].concat())?;
        self.confirmation_tag = rand::random();
        put_vector(&mut message, &self.confirmation_tag);
        put_vector(&mut message, &rand::random::<[u8; 32]>()); // The membership tag.

        let mut request = self.request(message);
        self.state_id = commit_state_id(&self.state_id, &request.message);
        (self.epoch, self.dmls_epoch) = (self.epoch + 1, rand::random());
        let whole = self.sign_group_info(leaf)?;
        let lean = without_tree(&whole).context("a GroupInfo without a tree")?;
        request.group_info = Bytes::copy_from_slice(&lean);
        Ok(Made { leaf, request, group_info_bytes: whole.len() })
    }

    /// An application message in the current epoch, with `bytes` of ciphertext.
    pub(crate) fn message(&self, bytes: usize) -> SubmitRequest {
        let ciphertext: Vec<u8> = rand::random_iter().take(bytes).collect();
        let message = private_message(self.id.as_bytes(), self.epoch, ContentType::Application, &ciphertext);
        self.request(message.into())
    }

    fn request(&self, mut message: Vec<u8>) -> SubmitRequest {
        if self.kind == Kind::Demls {
            put_vector(&mut message, &self.dmls_epoch);
        }
        let parent_state_id = Bytes::copy_from_slice(&self.state_id.0);
        SubmitRequest { message: message.into(), parent_state_id, ..SubmitRequest::default() }
    }

    fn update_path(&mut self, leaf: usize) -> anyhow::Result<Vec<u8>> {
        let signer = &self.signers[leaf];
        self.tree.update(leaf, |parent_hash| {
            let mut node = vectors(&[&random_key(), signer.public()]);
            node.put_u16(1); // A basic credential.
            put_vector(&mut node, name(&self.id, leaf).as_bytes());
            node.put_slice(&self.capabilities);
            node.put_u8(3); // The source is a commit.
            put_vector(&mut node, parent_hash);
            put_vector(&mut node, &[]); // Extensions.
            let mut signed = node.clone();
            put_vector(&mut signed, self.id.as_bytes());
            signed.put_u32(u32::try_from(leaf)?);
            put_vector(&mut node, &sign(signer, "LeafNodeTBS", &signed)?);
            Ok(node)
        })
    }

    fn context(&self) -> Vec<u8> {
        let mut extensions = Vec::new();
        if matches!(self.kind, Kind::MlsRoles | Kind::MlsRolesRetention) {
            let roles = super::group::founder_roles(&self.id);
            let required = vectors(&[&roles::EXTENSION.to_be_bytes(), &[], &[]]);
            put_extension(&mut extensions, REQUIRED_CAPABILITIES, &required);
            put_extension(&mut extensions, roles::EXTENSION, &roles.encode());
        }
        let mut context = Vec::new();
        context.put_u16(1); // MLS 1.0.
        context.put_u16(SUITE.into());
        put_vector(&mut context, self.id.as_bytes());
        context.put_u64(self.epoch);
        context.extend(vectors(&[self.tree.root_hash(), &self.confirmed_transcript_hash, &extensions]));
        context
    }

    fn sign_group_info(&self, leaf: usize) -> anyhow::Result<Vec<u8>> {
        let mut extensions = Vec::new();
        put_extension(&mut extensions, RATCHET_TREE, &self.tree.encode());
        put_extension(&mut extensions, EXTERNAL_PUB, &vectors(&[&random_key()]));
        if self.kind == Kind::Demls {
            put_extension(&mut extensions, EPOCH_EXTENSION, &self.dmls_epoch);
        }
        let mut info = header(GROUP_INFO);
        let signed_from = info.len();
        info.extend(self.context());
        put_vector(&mut info, &extensions);
        put_vector(&mut info, &self.confirmation_tag);
        info.put_u32(u32::try_from(leaf)?);
        let signature = sign(&self.signers[leaf], "GroupInfoTBS", &info[signed_from..])?;
        put_vector(&mut info, &signature);
        Ok(info)
    }
}

fn put_extension(out: &mut Vec<u8>, kind: u16, data: &[u8]) {
    out.put_u16(kind);
    put_vector(out, data);
}

/// SignWithLabel (RFC 9420 section 5.1.2).
fn sign(signer: &SignatureKeyPair, label: &str, content: &[u8]) -> anyhow::Result<Vec<u8>> {
    let signed = vectors(&[format!("MLS 1.0 {label}").as_bytes(), content]);
    signer.sign(&signed).map_err(|error| anyhow!("signing a {label}: {error:?}"))
}

#[cfg(test)]
mod tests {
    use group_log::group_info::{tree, with_tree};
    use openmls::prelude::{group_info::VerifiableGroupInfo, tls_codec::Serialize as _, *};
    use openmls_rust_crypto::OpenMlsRustCrypto;

    use super::{Filled, Kind};

    /// Verifies the tree and the GroupInfo as a new member does.
    fn observe(provider: &OpenMlsRustCrypto, message: &[u8]) -> PublicGroup {
        let info = VerifiableGroupInfo::tls_deserialize_exact_bytes(&message[4..]).unwrap();
        let tree = RatchetTreeIn::tls_deserialize_exact_bytes(tree(message).unwrap()).unwrap();
        let (crypto, storage) = (provider.crypto(), provider.storage());
        PublicGroup::from_external(crypto, storage, tree, info, ProposalStore::new()).unwrap().0
    }

    #[test]
    fn openmls_accepts_the_tree_and_reaches_the_same_state_after_each_commit() {
        for (kind, members) in [(Kind::Mls, 2), (Kind::Mls, 16), (Kind::MlsRoles, 11), (Kind::Demls, 21)] {
            let provider = OpenMlsRustCrypto::default();
            let mut group = Filled::new("group", kind, members).unwrap();
            let mut public = observe(&provider, &group.group_info);
            assert_eq!(public.members().count(), members);
            for leaf in (0..members).rev() {
                let request = group.update(leaf).unwrap().request;
                let (message, dmls_epoch) = MlsMessageIn::tls_deserialize_bytes(&request.message).unwrap();
                assert_eq!(dmls_epoch.is_empty(), kind != Kind::Demls);
                let message = message.try_into_protocol_message().unwrap();
                let processed = public.process_message(provider.crypto(), message).unwrap();
                let ProcessedMessageContent::StagedCommitMessage(staged) = processed.into_content() else {
                    panic!("not a commit");
                };
                public.merge_commit(provider.storage(), *staged).unwrap();
                let tree = public.export_ratchet_tree().tls_serialize_detached().unwrap();
                let whole = with_tree(&request.group_info, &tree).unwrap();
                let published = observe(&OpenMlsRustCrypto::default(), &whole);
                assert_eq!(published.group_context(), public.group_context());
            }
        }
    }
}
