//! A tracked group: its current epoch, and the proposals that a commit may refer to.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    codec::{Sink, header_bytes, items},
    commit::{CommittedProposal, StagedCommit},
    epoch::Epoch,
    error::{Invalid, Malformed, ensure},
    rules::{KeyIndex, check_committable, check_new_keys, check_proposal, check_proposal_list},
    suite::{Digest, SignatureKey},
    wire::{Commit, Content, Credential, Proposal, ProposalOrRef, PublicMessage, Sender},
};

/// The memory of a stored proposal beside its encoding, in bytes.
const PROPOSAL_BYTES: usize = 320;

/// A proposal whose signature and content have been verified.
#[derive(Clone, Debug)]
pub struct VerifiedProposal {
    reference: Digest,
    sender: Sender,
    encoded: Arc<[u8]>,
}

impl VerifiedProposal {
    /// The sender.
    pub fn sender(&self) -> Sender {
        self.sender
    }

    /// The content.
    pub fn proposal(&self) -> Proposal<'_> {
        Proposal::reread(&self.encoded)
    }
}

/// The public state of a group.
///
/// The confirmation tag of a commit cannot be verified without secrets, but it goes into the transcript. If a merged commit had a wrong
/// tag, members reject it and this state rejects their later commits. The caller then has to load the state from a newer GroupInfo.
#[derive(Debug)]
pub struct PublicGroup {
    epoch: Epoch,
    keys: KeyIndex,
    /// The proposals of this epoch, by their ProposalRef.
    proposals: BTreeMap<Box<[u8]>, VerifiedProposal>,
    proposal_bytes: usize,
}

impl From<Epoch> for PublicGroup {
    fn from(epoch: Epoch) -> Self {
        Self { epoch, keys: KeyIndex::default(), proposals: BTreeMap::new(), proposal_bytes: 0 }
    }
}

impl PublicGroup {
    /// The current epoch.
    pub fn epoch(&self) -> &Epoch {
        &self.epoch
    }

    /// An upper estimate of the memory that the group uses, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.epoch.memory_bytes() + KeyIndex::memory_bytes(&self.epoch.tree) + self.proposal_bytes
    }

    /// Verifies a proposal. A commit can refer to it only after [`PublicGroup::add_proposal`].
    ///
    /// # Errors
    /// Returns the first violation.
    pub fn verify_proposal(&self, message: &PublicMessage<'_>) -> Result<VerifiedProposal, Invalid> {
        let Content::Proposal(proposal) = &message.content else { return Err(Invalid::UnsupportedContent) };
        self.authenticate(message)?;
        check_proposal(&self.epoch, message.sender, proposal)?;
        // RFC 9420 section 5.2, over the AuthenticatedContent.
        let reference = self.epoch.suite.hash(|input| {
            input.put_vector(b"MLS 1.0 Proposal Reference");
            input.put_length(
                message.framed().len() + header_bytes(message.signature.len()) + message.signature.len(),
            );
            input.put(message.framed());
            input.put_vector(message.signature);
        });
        Ok(VerifiedProposal { reference, sender: message.sender, encoded: message.body.into() })
    }

    /// Stores a proposal that was verified in the current epoch. Storing it again has no effect.
    pub fn add_proposal(&mut self, proposal: VerifiedProposal) {
        let bytes = PROPOSAL_BYTES + proposal.encoded.len();
        if self.proposals.insert(proposal.reference[..].into(), proposal).is_none() {
            self.proposal_bytes += bytes;
        }
    }

    /// Verifies a commit and computes the next epoch, without changing this one.
    ///
    /// `is_same_client` decides whether the second credential may replace the first (RFC 9420 section 5.3.1). It is called only for
    /// credentials that differ.
    ///
    /// # Errors
    /// Returns the first violation. [`Invalid::UnknownProposal`] implies that the commit's signature is valid.
    pub fn verify_commit(
        &self,
        message: &PublicMessage<'_>,
        is_same_client: impl Fn(Credential<'_>, Credential<'_>) -> bool,
    ) -> Result<StagedCommit, Invalid> {
        let Content::Commit(commit) = &message.content else { return Err(Invalid::UnsupportedContent) };
        let sender_key = self.authenticate(message)?;
        let proposals = self.resolve(message.sender, commit)?;
        check_proposal_list(&self.epoch, message.sender, &proposals, commit.path.is_some())?;
        for by_value in proposals.iter().filter(|proposal| !proposal.is_by_reference) {
            check_proposal(&self.epoch, message.sender, &by_value.proposal())?;
        }
        let staged = StagedCommit::apply(&self.epoch, message, commit, proposals)?;
        staged.check_new_nodes(&self.epoch, &self.keys, commit, &sender_key, is_same_client)?;
        Ok(staged)
    }

    /// Makes the checks that apply only to a handshake that is not in a log yet. Members follow a message that fails them, so a tracker
    /// has to follow it as well once it has been accepted.
    ///
    /// The message need not be verifiable: the checks cover its path and its [readable proposals](Self::readable_proposals).
    ///
    /// # Errors
    /// Returns the first violation.
    pub fn check_submission(&self, message: &PublicMessage<'_>) -> Result<(), Invalid> {
        if let Content::Proposal(proposal) = &message.content {
            check_committable(&self.epoch, message.sender, proposal)?;
        }
        check_new_keys(&self.epoch, self.readable_proposals(message), message.path())
    }

    /// The proposals of a message, up to the first one of an unknown type. References that are unknown or repeated are skipped.
    pub fn readable_proposals<'a>(
        &'a self,
        message: &PublicMessage<'a>,
    ) -> impl Iterator<Item = Proposal<'a>> + use<'a> {
        let (alone, list) = match message.content {
            Content::Proposal(proposal) => (Some(proposal), &[][..]),
            Content::Commit(commit) => (None, commit.proposals),
            Content::Application => (None, &[][..]),
        };
        let mut references = BTreeSet::new();
        let listed = items(list, ProposalOrRef::read).map_while(move |entry| match entry.ok()? {
            ProposalOrRef::Proposal(encoded) => Some(Some(Proposal::reread(encoded))),
            ProposalOrRef::Reference(reference) => {
                let known = self.proposals.get(reference).filter(|_| references.insert(reference));
                Some(known.map(VerifiedProposal::proposal))
            }
            ProposalOrRef::Other(_) => None,
        });
        alone.into_iter().chain(listed.flatten())
    }

    /// Computes the next epoch from a commit that has been verified before. This skips the signatures and the rules.
    ///
    /// # Errors
    /// Fails if the commit does not fit this state.
    pub fn replay_commit(&self, message: &PublicMessage<'_>) -> Result<StagedCommit, Invalid> {
        let Content::Commit(commit) = &message.content else { return Err(Invalid::UnsupportedContent) };
        self.check_header(message)?;
        StagedCommit::apply(&self.epoch, message, commit, self.resolve(message.sender, commit)?)
    }

    /// Advances to the epoch after a commit that was staged on the current epoch.
    pub fn merge(&mut self, staged: StagedCommit) {
        self.keys.extend(&staged.fingerprints, &staged.next.tree);
        self.epoch = staged.next;
        self.proposals.clear();
        self.proposal_bytes = 0;
    }

    fn check_header(&self, message: &PublicMessage<'_>) -> Result<(), Invalid> {
        let context = self.epoch.context();
        ensure(message.is_standard_handshake(), Invalid::UnsupportedContent)?;
        ensure(message.header.group_id == context.group_id, Invalid::GroupId)?;
        ensure(message.header.epoch == context.epoch, Invalid::Epoch)
    }

    /// Verifies the signature of a message (RFC 9420 section 6.1), and returns the sender's key.
    fn authenticate(&self, message: &PublicMessage<'_>) -> Result<SignatureKey, Invalid> {
        self.check_header(message)?;
        let Epoch { suite, tree, context, .. } = &self.epoch;
        let (key, signed_context) = match (message.sender, &message.content) {
            (Sender::Member(index), _) => {
                (tree.leaf(index).ok_or(Invalid::UnknownSender)?.signature_key, &context[..])
            }
            (Sender::NewMemberCommit, Content::Commit(commit)) => {
                (commit.path.ok_or(Invalid::MissingPath)?.leaf_node.signature_key, &context[..])
            }
            (Sender::External(index), Content::Proposal(_)) => {
                let sender = self.epoch.context().extensions.external_senders().flatten().nth(index as usize);
                (sender.ok_or(Invalid::UnknownSender)?.0, &[][..])
            }
            (Sender::NewMemberProposal, Content::Proposal(Proposal::Add(package))) => {
                (package.leaf_node.signature_key, &[][..])
            }
            _ => return Err(Invalid::SenderType),
        };
        let key = suite.signature_key(key);
        let is_signed =
            key.verifies("FramedContentTBS", &[message.signed, signed_context], message.signature);
        ensure(is_signed, Invalid::MessageSignature)?;
        let mut tags = [message.confirmation_tag, message.membership_tag].into_iter().flatten();
        ensure(tags.all(|tag| tag.len() == suite.hash_bytes()), Invalid::TagLength).map(|()| key)
    }

    /// The proposals of a commit, with references replaced by the proposals that they name.
    fn resolve(&self, committer: Sender, commit: &Commit<'_>) -> Result<Vec<CommittedProposal>, Invalid> {
        let mut references = BTreeSet::new();
        let resolve = |entry: Result<_, Malformed>| match entry? {
            ProposalOrRef::Proposal(encoded) => {
                Ok(CommittedProposal::new(committer, false, Arc::from(encoded)))
            }
            ProposalOrRef::Reference(reference) => {
                ensure(references.insert(reference), Invalid::DuplicateReference)?;
                let VerifiedProposal { sender, encoded, .. } =
                    self.proposals.get(reference).ok_or(Invalid::UnknownProposal)?;
                Ok(CommittedProposal::new(*sender, true, Arc::clone(encoded)))
            }
            ProposalOrRef::Other(_) => Err(Invalid::UnsupportedContent),
        };
        items(commit.proposals, ProposalOrRef::read).map(resolve).collect()
    }
}
