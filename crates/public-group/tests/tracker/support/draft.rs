//! Leaves, KeyPackages, proposals and commits before they are encoded and signed. A test changes a field to introduce a fault.

use public_group::wire::Sender;

use super::primitives::{ExtensionList, Key, Noise, extensions, types, vector};

pub const GROUP_ID: &[u8] = b"group";
/// An extension type that every forged client supports, and one that none does.
pub const SUPPORTED: u16 = 0xf001;
pub const UNSUPPORTED: u16 = 0xf002;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Source {
    KeyPackage = 1,
    Update = 2,
    Commit = 3,
}

#[derive(Clone, Debug)]
pub struct Leaf {
    pub encryption_key: Vec<u8>,
    pub signer: Key,
    pub credential: (u16, Vec<u8>),
    pub versions: Vec<u16>,
    pub suites: Vec<u16>,
    pub extension_types: Vec<u16>,
    pub proposal_types: Vec<u16>,
    pub credential_types: Vec<u16>,
    pub source: Source,
    pub not_after: u64,
    pub extensions: ExtensionList,
    /// These replace the correct values.
    pub signed_by: Option<Key>,
    pub signed_index: Option<u32>,
    pub parent_hash: Option<Vec<u8>>,
    pub noise: Noise,
}

impl Leaf {
    pub fn new(signer: Key, encryption_key: Vec<u8>) -> Self {
        Self {
            encryption_key,
            signer,
            credential: (1, format!("client {}", signer.1).into_bytes()),
            versions: vec![1],
            suites: vec![signer.0 as u16],
            extension_types: vec![10, SUPPORTED],
            proposal_types: vec![SUPPORTED],
            credential_types: vec![1, SUPPORTED],
            source: Source::KeyPackage,
            not_after: 1 << 40,
            extensions: Vec::new(),
            signed_by: None,
            signed_index: None,
            parent_hash: None,
            noise: Noise::default(),
        }
    }

    pub fn encode(&self, index: u32, parent_hash: &[u8]) -> Vec<u8> {
        let position = [vector(GROUP_ID), self.signed_index.unwrap_or(index).to_be_bytes().to_vec()].concat();
        let (source, position) = match self.source {
            Source::KeyPackage => ([[0; 8], self.not_after.to_be_bytes()].concat(), Vec::new()),
            Source::Update => (Vec::new(), position),
            Source::Commit => (vector(self.parent_hash.as_deref().unwrap_or(parent_hash)), position),
        };
        let lists = [
            &self.versions,
            &self.suites,
            &self.extension_types,
            &self.proposal_types,
            &self.credential_types,
        ];
        let content = self.noise.apply(
            [
                vector(&self.encryption_key),
                vector(&self.signer.public()),
                self.credential.0.to_be_bytes().to_vec(),
                vector(&self.credential.1),
                lists.map(|list| types(list)).concat(),
                vec![self.source as u8],
                source,
                extensions(&self.extensions),
            ]
            .concat(),
        );
        let signature =
            self.signed_by.unwrap_or(self.signer).sign("LeafNodeTBS", &[&content[..], &position].concat());
        [content, signature].concat()
    }
}

#[derive(Clone, Debug)]
pub struct Package {
    pub version: u16,
    pub suite: u16,
    pub init_key: Vec<u8>,
    pub leaf: Leaf,
    pub extensions: ExtensionList,
    pub signed_by: Option<Key>,
    pub noise: Noise,
}

impl Package {
    pub fn encode(&self) -> Vec<u8> {
        let header = [self.version.to_be_bytes(), self.suite.to_be_bytes()].concat();
        let content =
            [header, vector(&self.init_key), self.leaf.encode(0, &[]), extensions(&self.extensions)].concat();
        let content = self.noise.apply(content);
        let signature = self.signed_by.unwrap_or(self.leaf.signer).sign("KeyPackageTBS", &content);
        [content, signature].concat()
    }
}

#[derive(Clone, Debug)]
pub enum Proposal {
    Add(Package),
    Update(Leaf),
    Remove(u32),
    /// An external PSK, or a resumption PSK of this usage.
    Psk {
        usage: Option<u8>,
        nonce: Vec<u8>,
    },
    ReInit {
        version: u16,
    },
    /// With its `kem_output`.
    ExternalInit(Vec<u8>),
    Extensions(ExtensionList),
}

impl Proposal {
    pub fn encode(&self, sender: Sender) -> Vec<u8> {
        let (kind, content) = match self {
            Self::Add(package) => (1, package.encode()),
            Self::Update(leaf) => (2, leaf.encode(sender.leaf().unwrap_or(0), &[])),
            Self::Remove(leaf) => (3, leaf.to_be_bytes().to_vec()),
            Self::Psk { usage: None, nonce } => (4, [vec![1], vector(b"psk"), vector(nonce)].concat()),
            Self::Psk { usage: Some(usage), nonce } => {
                (4, [vec![2, *usage], vector(GROUP_ID), vec![0; 8], vector(nonce)].concat())
            }
            Self::ReInit { version } => {
                (5, [vector(b"successor"), version.to_be_bytes().to_vec(), vec![0, 1, 0]].concat())
            }
            Self::ExternalInit(kem_output) => (6, vector(kem_output)),
            Self::Extensions(list) => (7, extensions(list)),
        };
        [vec![0, kind], content].concat()
    }
}

/// The `required_capabilities` extension.
pub fn required(extensions: &[u16], proposals: &[u16], credentials: &[u16]) -> (u16, Vec<u8>) {
    (3, [extensions, proposals, credentials].map(types).concat())
}

/// The `external_senders` extension with one sender.
pub fn external_sender(key: Key, credential_type: u16) -> (u16, Vec<u8>) {
    (5, vector(&[vector(&key.public()), credential_type.to_be_bytes().to_vec(), vector(b"service")].concat()))
}

/// Who sends a message, and for which state.
#[derive(Clone, Debug)]
pub struct Frame {
    pub sender: Sender,
    pub signer: Key,
    pub group_id: Vec<u8>,
    pub epoch: u64,
    pub tag_bytes: usize,
    pub noise: Noise,
}

#[derive(Clone, Debug)]
pub struct Path {
    pub leaf: Leaf,
    /// Replaces the key of the node nearest to the root.
    pub root_key: Option<Vec<u8>>,
    /// Differences to the correct numbers.
    pub extra_nodes: isize,
    pub extra_ciphertexts: isize,
}

#[derive(Clone, Debug)]
pub struct Commit {
    pub frame: Frame,
    pub references: Vec<Vec<u8>>,
    pub proposals: Vec<Proposal>,
    pub path: Option<Path>,
}

impl Commit {
    pub fn with(mut self, proposal: Proposal) -> Self {
        self.proposals.push(proposal);
        self
    }

    pub fn referring_to(mut self, reference: Vec<u8>) -> Self {
        self.references.push(reference);
        self
    }

    pub fn edit(mut self, edit: impl FnOnce(&mut Self)) -> Self {
        edit(&mut self);
        self
    }

    pub fn edit_path(self, edit: impl FnOnce(&mut Path)) -> Self {
        self.edit(|commit| edit(commit.path.as_mut().unwrap()))
    }

    pub fn edit_leaf(self, edit: impl FnOnce(&mut Leaf)) -> Self {
        self.edit_path(|path| edit(&mut path.leaf))
    }

    pub fn without_path(self) -> Self {
        Self { path: None, ..self }
    }
}
