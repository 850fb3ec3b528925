//! The validation of proposals and of a commit's list of proposals (RFC 9420 sections 12.1 and 12.2).

use std::collections::BTreeSet;

use super::{Place, check_extensions, check_key_package, check_leaf, verify_leaf};
use crate::{
    commit::CommittedProposal,
    epoch::Epoch,
    error::{Invalid, ensure},
    wire::{LeafSource, MLS10, Proposal, Sender},
};

/// The usage of a resumption PSK that is for neither reinitialization nor branching.
const APPLICATION: u8 = 1;

/// Makes the checks that a member makes when it receives a proposal. The others depend on the commit that includes it.
pub(crate) fn check_proposal(epoch: &Epoch, sender: Sender, proposal: &Proposal<'_>) -> Result<(), Invalid> {
    match proposal {
        Proposal::Add(package) => {
            ensure(package.cipher_suite == epoch.suite as u16, Invalid::KeyPackageSuite)?;
            check_key_package(package)
        }
        Proposal::Update(leaf) => {
            let index = sender.leaf().ok_or(Invalid::SenderType)?;
            ensure(leaf.source == LeafSource::Update, Invalid::LeafSource)?;
            verify_leaf(
                leaf,
                &epoch.suite.signature_key(leaf.signature_key),
                epoch.context().group_id,
                index,
            )?;
            check_leaf(leaf, epoch.suite)
        }
        Proposal::ExternalInit { .. } => ensure(!matches!(sender, Sender::External(_)), Invalid::SenderType),
        Proposal::GroupContextExtensions(extensions) | Proposal::ReInit { extensions, .. } => {
            check_extensions(*extensions, Place::GroupContext)
        }
        Proposal::Remove(_) | Proposal::PreSharedKey { .. } => Ok(()),
        Proposal::Other(_) => Err(Invalid::UnsupportedContent),
    }
}

/// Rejects a proposal that no commit could include. Members store it, and make these checks only when a commit refers to it.
pub(crate) fn check_committable(
    epoch: &Epoch,
    sender: Sender,
    proposal: &Proposal<'_>,
) -> Result<(), Invalid> {
    match *proposal {
        Proposal::Remove(leaf) => ensure(epoch.tree.leaf(leaf).is_some(), Invalid::BlankLeaf),
        Proposal::PreSharedKey { usage, nonce, .. } => check_pre_shared_key(epoch, sender, usage, nonce),
        Proposal::ReInit { version, .. } => ensure(version >= MLS10, Invalid::ReInitVersion),
        Proposal::ExternalInit { .. } => Err(Invalid::ExternalInitByMember),
        Proposal::Add(_) | Proposal::Update(_) | Proposal::GroupContextExtensions(_) | Proposal::Other(_) => {
            Ok(())
        }
    }
}

fn check_pre_shared_key(
    epoch: &Epoch,
    sender: Sender,
    usage: Option<u8>,
    nonce: &[u8],
) -> Result<(), Invalid> {
    // The creator's first commit links a reinitialized or branched group to its predecessor (RFC 9420 sections 11.2 and 11.3).
    let starts_group = epoch.context().epoch == 0 && sender.leaf().is_some();
    let is_allowed = starts_group || usage.is_none_or(|usage| usage == APPLICATION);
    ensure(is_allowed && nonce.len() == epoch.suite.hash_bytes(), Invalid::PreSharedKey)
}

/// Checks which proposals a commit combines. The tree rejects changes to blank leaves and repeated changes to one leaf.
pub(crate) fn check_proposal_list(
    epoch: &Epoch,
    committer: Sender,
    list: &[CommittedProposal],
    has_path: bool,
) -> Result<(), Invalid> {
    let is_external = committer == Sender::NewMemberCommit;
    let (mut removes, mut external_inits, mut extension_changes) = (0, 0, 0);
    let (mut psks, mut needs_path) = (BTreeSet::new(), list.is_empty());
    for committed in list {
        let proposal = committed.proposal();
        let suits_external = matches!(
            proposal,
            Proposal::ExternalInit { .. } | Proposal::Remove(_) | Proposal::PreSharedKey { .. }
        );
        ensure(!is_external || (suits_external && !committed.is_by_reference), Invalid::ExternalProposals)?;
        needs_path |=
            !matches!(proposal, Proposal::Add(_) | Proposal::PreSharedKey { .. } | Proposal::ReInit { .. });
        match proposal {
            Proposal::Update(_) => ensure(committed.sender != committer, Invalid::ChangesCommitter)?,
            Proposal::Remove(leaf) => {
                ensure(Sender::Member(leaf) != committer, Invalid::ChangesCommitter)?;
                removes += 1;
            }
            Proposal::PreSharedKey { id, usage, nonce } => {
                check_pre_shared_key(epoch, committed.sender, usage, nonce)?;
                ensure(psks.insert(id), Invalid::DuplicatePreSharedKey)?;
            }
            Proposal::ReInit { version, .. } => {
                ensure(list.len() == 1, Invalid::ReInitNotAlone)?;
                ensure(version >= MLS10, Invalid::ReInitVersion)?;
            }
            Proposal::ExternalInit { .. } => external_inits += 1,
            Proposal::GroupContextExtensions(_) => extension_changes += 1,
            Proposal::Add(_) | Proposal::Other(_) => {}
        }
    }
    ensure(extension_changes <= 1, Invalid::ExtensionsChangedTwice)?;
    match is_external {
        true => ensure(external_inits == 1 && removes <= 1, Invalid::ExternalProposals)?,
        false => ensure(external_inits == 0, Invalid::ExternalInitByMember)?,
    }
    ensure(has_path || !needs_path, Invalid::MissingPath)
}
