//! Applies a commit to an epoch, and checks the nodes that it introduces (RFC 9420 sections 12.3 and 12.4.2).

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    codec::VECTOR_BYTES_MAX,
    epoch::Epoch,
    error::{Invalid, ensure},
    rules::{CredentialTypes, KeyIndex, NewKeys, Requirements, check_leaf, verify_leaf},
    suite::SignatureKey,
    tree::Tree,
    wire::{Commit, Credential, GroupContext, LeafNode, Proposal, PublicMessage, Sender},
};

/// A proposal that a commit includes.
#[derive(Clone, Debug)]
pub struct CommittedProposal {
    /// The proposer. For a proposal by value, that is the committer.
    pub sender: Sender,
    /// Whether the commit includes it by reference.
    pub is_by_reference: bool,
    /// The leaf that an Add proposal fills.
    pub added_leaf: Option<u32>,
    encoded: Arc<[u8]>,
}

impl CommittedProposal {
    pub(crate) fn new(sender: Sender, is_by_reference: bool, encoded: Arc<[u8]>) -> Self {
        Self { sender, is_by_reference, added_leaf: None, encoded }
    }

    /// The content.
    pub fn proposal(&self) -> Proposal<'_> {
        Proposal::reread(&self.encoded)
    }
}

/// A commit with the epoch that it leads to.
#[derive(Clone, Debug)]
pub struct StagedCommit {
    /// The epoch after the commit.
    pub next: Epoch,
    /// The committer's leaf in the next epoch.
    pub committer: u32,
    /// Whether the committer joins by this commit.
    pub is_external: bool,
    /// The proposals, in the commit's order.
    pub proposals: Vec<CommittedProposal>,
    /// The fingerprints of the new keys, for the group's index.
    pub(crate) fingerprints: Vec<u32>,
}

/// A leaf that a commit puts into the tree.
struct NewLeaf<'a> {
    leaf: LeafNode<'a>,
    /// The index of the leaf that it replaces in an update.
    replaces: Option<u32>,
    init_key: Option<&'a [u8]>,
}

impl StagedCommit {
    /// Computes the next epoch. This checks only what the computation itself depends on.
    pub(crate) fn apply(
        before: &Epoch,
        message: &PublicMessage<'_>,
        commit: &Commit<'_>,
        mut proposals: Vec<CommittedProposal>,
    ) -> Result<Self, Invalid> {
        let (mut tree, old) = (before.tree.clone(), before.context());
        let mut added = apply_proposals(&mut tree, &proposals)?.into_iter();
        for committed in &mut proposals {
            if matches!(committed.proposal(), Proposal::Add(_)) {
                committed.added_leaf = added.next();
            }
        }
        let committer = match (message.sender, &commit.path) {
            (Sender::Member(index), _) => tree.leaf(index).map(|_| index).ok_or(Invalid::UnknownSender)?,
            (Sender::NewMemberCommit, Some(path)) => tree.add_leaves(&[path.leaf_node])?[0],
            _ => return Err(Invalid::SenderType),
        };
        if let Some(path) = &commit.path {
            tree.merge_path(committer, path)?;
        }
        ensure(tree.encoded_len() <= VECTOR_BYTES_MAX, Invalid::Full)?;

        let new_extensions = proposals.iter().find_map(|committed| match committed.proposal() {
            Proposal::GroupContextExtensions(extensions) => Some(extensions),
            _ => None,
        });
        let context = GroupContext {
            epoch: old.epoch.checked_add(1).ok_or(Invalid::Full)?,
            tree_hash: &tree.hash(),
            confirmed_transcript_hash: &before
                .suite
                .confirmed_transcript_hash(&before.interim_transcript_hash(), message),
            extensions: new_extensions.unwrap_or(old.extensions),
            ..old
        };
        let next = Epoch {
            suite: before.suite,
            context: context.encode().into(),
            confirmation_tag: message.confirmation_tag.unwrap_or_default().into(),
            requirements: new_extensions
                .map_or_else(|| Arc::clone(&before.requirements), |new| Arc::new(Requirements::of(new))),
            credential_types: before.credential_types.clone(),
            tree,
        };
        let is_external = message.sender == Sender::NewMemberCommit;
        let mut staged = Self { next, committer, is_external, proposals, fingerprints: Vec::new() };
        staged.fingerprints = staged.new_keys(before, commit).fingerprints();
        if !staged.keeps_credential_types(before, commit) {
            staged.next.credential_types = CredentialTypes::in_use(&staged.next.tree);
        }
        Ok(staged)
    }

    /// Validates the UpdatePath, and checks the new leaves against the rest of the group. `sender_key` has verified the message.
    pub(crate) fn check_new_nodes(
        &self,
        before: &Epoch,
        index: &KeyIndex,
        commit: &Commit<'_>,
        sender_key: &SignatureKey,
        is_same_client: impl Fn(Credential<'_>, Credential<'_>) -> bool,
    ) -> Result<(), Invalid> {
        let (next, removed) = (&self.next, self.removed_leaves());
        let check_successor = |old: u32, new: &LeafNode<'_>| {
            let old = before.tree.leaf(old).ok_or(Invalid::BlankLeaf)?.credential;
            ensure(old == new.credential || is_same_client(old, new.credential), Invalid::OtherClient)
        };
        if let Some(path) = &commit.path {
            let leaf = &path.leaf_node;
            let old_key = before.tree.leaf(self.committer).map(|old| old.signature_key);
            let is_other_key = !self.is_external && old_key != Some(leaf.signature_key);
            let other_key = is_other_key.then(|| next.suite.signature_key(leaf.signature_key));
            verify_leaf(
                leaf,
                other_key.as_ref().unwrap_or(sender_key),
                next.context().group_id,
                self.committer,
            )?;
            check_leaf(leaf, next.suite)?;
            let added: Vec<u32> =
                self.proposals.iter().filter_map(|committed| committed.added_leaf).collect();
            let needed = next.tree.ciphertext_counts(self.committer, &added);
            ensure(path.nodes().map(|node| node.ciphertexts).eq(needed), Invalid::CiphertextCount)?;
            if self.is_external {
                // An external commit may remove only the committer's own earlier leaf.
                removed.iter().try_for_each(|old| check_successor(*old, leaf))?;
            }
        }
        for new in self.new_leaves(commit) {
            new.replaces.map_or(Ok(()), |old| check_successor(old, &new.leaf))?;
            next.requirements.check(&new.leaf.capabilities)?;
        }
        if !Arc::ptr_eq(&next.requirements, &before.requirements) {
            next.tree.leaves().try_for_each(|(_, leaf)| next.requirements.check(&leaf.capabilities))?;
        }
        if !self.keeps_credential_types(before, commit) {
            next.credential_types.check(&next.tree)?;
        }
        self.new_keys(before, commit).check(&before.tree, index, &removed)
    }

    /// The leaves that the commit removes.
    pub fn removed_leaves(&self) -> BTreeSet<u32> {
        let removed = |committed: &CommittedProposal| match committed.proposal() {
            Proposal::Remove(leaf) => Some(leaf),
            _ => None,
        };
        self.proposals.iter().filter_map(removed).collect()
    }

    fn new_leaves<'a>(&'a self, commit: &Commit<'a>) -> impl Iterator<Item = NewLeaf<'a>> + use<'a> {
        let proposed = self.proposals.iter().filter_map(|committed| match committed.proposal() {
            Proposal::Add(package) => {
                Some(NewLeaf { leaf: package.leaf_node, replaces: None, init_key: Some(package.init_key) })
            }
            Proposal::Update(leaf) => {
                Some(NewLeaf { leaf, replaces: committed.sender.leaf(), init_key: None })
            }
            _ => None,
        });
        let replaces = (!self.is_external).then_some(self.committer);
        proposed.chain(commit.path.map(|path| NewLeaf { leaf: path.leaf_node, replaces, init_key: None }))
    }

    fn new_keys<'a>(&'a self, before: &Epoch, commit: &Commit<'a>) -> NewKeys<'a> {
        let mut keys = NewKeys::default();
        for NewLeaf { leaf, replaces, init_key } in self.new_leaves(commit) {
            keys.encryption.push(leaf.encryption_key);
            keys.encryption.extend(init_key);
            if replaces
                .and_then(|old| before.tree.leaf(old))
                .is_none_or(|old| old.signature_key != leaf.signature_key)
            {
                keys.signature.push(leaf.signature_key);
            }
        }
        keys.encryption
            .extend(commit.path.iter().flat_map(|path| path.nodes()).map(|node| node.encryption_key));
        keys
    }

    fn keeps_credential_types(&self, before: &Epoch, commit: &Commit<'_>) -> bool {
        self.new_leaves(commit).all(|new| before.credential_types.admits(&new.leaf))
    }
}

/// Applies the Update, Remove and Add proposals, and returns the leaves that the Add proposals fill.
fn apply_proposals(tree: &mut Tree, proposals: &[CommittedProposal]) -> Result<Vec<u32>, Invalid> {
    let (mut replaced, mut added) = (Vec::new(), Vec::new());
    for committed in proposals {
        match committed.proposal() {
            Proposal::Update(leaf) => {
                replaced.push((committed.sender.leaf().ok_or(Invalid::SenderType)?, Some(leaf)))
            }
            Proposal::Remove(index) => replaced.push((index, None)),
            Proposal::Add(package) => added.push(package.leaf_node),
            _ => {}
        }
    }
    tree.replace_leaves(&replaced)?;
    tree.add_leaves(&added)
}
