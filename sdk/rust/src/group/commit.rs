//! Building a commit. It is pending from the moment it is built, and stored before it is sent.

use group_log::{StateId, hash};
use openmls::prelude::tls_codec::Deserialize;
use openmls::prelude::{
    CommitBuilder, Complete, Extension, ExtensionType, KeyPackage, KeyPackageIn, LeafNode, MlsGroup,
    MlsMessageBodyIn, MlsMessageIn, MlsMessageOut, Proposal, ProtocolVersion, StagedCommit,
};
use openmls::treesync::LeafNodeSource;
use openmls_traits::{OpenMlsProvider, crypto::OpenMlsCrypto};

use super::{
    intent::Invitee,
    leaves::is_large,
    plan::{Draft, Plan, Refs, Waiting, is_taken},
    work::GroupWork,
};
use crate::{
    error::Error,
    identity::{Identity, client_id_of},
    provider::Provider,
    store::{Pending, PendingKind, Recipient},
    work::{lost, mls_group_id},
};

/// Builds a commit that does what is left of `draft` in the current epoch. Returns the state that it leads to, or nothing if there
/// is nothing left to do.
pub(crate) fn build(work: &mut GroupWork, draft: &Draft, me: &Identity) -> Result<Option<StateId>, Error> {
    work.check_active()?;
    let parent = work.record.state_id();
    let (provider, record) = (&work.provider, &mut work.base.record);
    let mls = work.mls.as_mut().ok_or_else(lost)?;
    let Some(plan) = Plan::make(provider.crypto(), mls, record, draft, me)? else { return Ok(None) };
    drop_unknown_psks(mls, provider)?;
    let waiting = Waiting::in_group(mls, record);
    let left_out = waiting.leave_out(|left_out| staged(mls, provider, &plan, me, left_out).is_ok());
    if !plan.stands_alone() && mls.pending_proposals().all(|queued| !is_taken(queued, &left_out)) {
        return Ok(None);
    }
    let recipients = plan.recipients(provider.crypto(), mls, &left_out)?;
    let epoch = mls.epoch().as_u64();
    let failed = |e: &dyn std::fmt::Display| Error::mls("building a commit", e);
    let bundle =
        staged(mls, provider, &plan, me, &left_out)?.stage_commit(provider).map_err(|e| failed(&e))?;
    let (commit, welcome, group_info) = bundle.into_messages();
    let members_only = mls.pending_commit().is_some_and(changes_members_only);

    let message = encode(&commit)?;
    let state = hash::commit_state_id(&parent, &message);
    let mut pending = Pending::new(PendingKind::Commit, plan.rest, epoch, parent, state);
    pending.message = message;
    pending.welcome = welcome.as_ref().map(encode).transpose()?.unwrap_or_default();
    pending.group_info = match group_info {
        Some(group_info) => encode(&group_info)?,
        None => group_info_after_pending(work, me)?,
    };
    pending.recipients = recipients;
    pending.members_only = members_only;
    work.record.pending = Some(pending);
    Ok(Some(state))
}

/// OpenMLS leaves the tree out of the Welcome and the GroupInfo together, and whoever resyncs needs it there.
fn group_info_after_pending(work: &mut GroupWork, me: &Identity) -> Result<Vec<u8>, Error> {
    let failed = |e: &dyn std::fmt::Display| Error::mls("making a GroupInfo", e);
    let copy = work.copy_of_provider();
    let next = MlsGroup::load(copy.storage(), &mls_group_id(&work.group)).map_err(|e| failed(&e))?;
    let mut next = next.ok_or_else(lost)?;
    next.merge_pending_commit(&copy).map_err(|e| failed(&e))?;
    encode(&next.export_group_info(copy.crypto(), me.signer(), true).map_err(|e| failed(&e))?)
}

/// The commit, made and not yet kept.
fn staged<'a>(
    mls: &'a mut MlsGroup,
    provider: &'a Provider,
    plan: &Plan,
    me: &Identity,
    left_out: &Refs,
) -> Result<CommitBuilder<'a, Complete>, Error> {
    let failed = |e: &dyn std::fmt::Display| Error::mls("building a commit", e);
    // A commit that only adds needs no path (RFC 9420 section 12.4), and in a large group the path is most of it. A leaf from a KeyPackage
    // is renewed all the same: it is not signed for this group.
    let has_committed = mls
        .own_leaf_node()
        .is_some_and(|leaf| !matches!(leaf.leaf_node_source(), LeafNodeSource::KeyPackage(_)));
    let saves_path = !plan.rest.update && has_committed && is_large(mls);
    let has_tree = !plan.has_tree_apart(mls);
    let extensions = plan.judge(mls, left_out)?;
    mls.set_aad(plan.authenticated_data(mls));
    plan.propose(mls.commit_builder(), extensions)
        .map_err(|e| failed(&e))?
        .force_self_update(!saves_path)
        .load_psks(provider.storage())
        .map_err(|e| failed(&e))?
        .create_group_info(has_tree)
        .use_ratchet_tree_extension(has_tree)
        .build(provider.rand(), provider.crypto(), me.signer(), |queued| is_taken(queued, left_out))
        .map_err(|e| failed(&e))
}

/// This client holds no pre-shared keys, and could not follow a commit that needs one either.
fn drop_unknown_psks(mls: &mut MlsGroup, provider: &Provider) -> Result<(), Error> {
    let unknown: Vec<_> = mls
        .pending_proposals()
        .filter(|queued| matches!(queued.proposal(), Proposal::PreSharedKey(_)))
        .map(|queued| queued.proposal_reference_ref().clone())
        .collect();
    for reference in unknown {
        mls.remove_pending_proposal(provider.storage(), &reference)
            .map_err(|e| Error::mls("dropping a proposal", e))?;
    }
    Ok(())
}

/// The commit adds or removes members, and does nothing else that would have to wait for a turn.
fn changes_members_only(commit: &StagedCommit) -> bool {
    let mut proposals = commit.queued_proposals().peekable();
    proposals.peek().is_some()
        && proposals.all(|queued| {
            matches!(queued.proposal(), Proposal::Add(_) | Proposal::Remove(_) | Proposal::SelfRemove)
        })
}

/// Checks a KeyPackage that a gateway handed out: whole, valid, and of the client that was asked for.
pub(crate) fn read_key_package(crypto: &impl OpenMlsCrypto, invitee: &Invitee) -> Result<KeyPackage, Error> {
    let bad = |e: &dyn std::fmt::Display| Error::mls("reading a KeyPackage", e);
    let message = MlsMessageIn::tls_deserialize_exact(&invitee.key_package).map_err(|e| bad(&e))?;
    let MlsMessageBodyIn::KeyPackage(key_package) = message.extract() else {
        return Err(bad(&"it has the wrong message type"));
    };
    let key_package: KeyPackageIn = key_package;
    let key_package = key_package.validate(crypto, ProtocolVersion::Mls10).map_err(|e| bad(&e))?;
    if client_id_of(key_package.leaf_node().credential()) != invitee.client_id.0 {
        return Err(Error::ForeignKeyPackage);
    }
    Ok(key_package)
}

/// [`read_key_package`] for one that this group can use.
pub(crate) fn validate(
    crypto: &impl OpenMlsCrypto,
    mls: &MlsGroup,
    invitee: &Invitee,
) -> Result<(KeyPackage, Recipient), Error> {
    let key_package = read_key_package(crypto, invitee)?;
    if let Some(why) = misfit(mls, &key_package) {
        return Err(Error::mls("using a KeyPackage", why));
    }
    let reference = key_package.hash_ref(crypto).map_err(|e| Error::mls("reading a KeyPackage", e))?;
    let key_package_ref = reference.as_slice().to_vec();
    Ok((key_package, Recipient { client_id: invitee.client_id.0.clone(), key_package_ref }))
}

/// Why a group cannot use a KeyPackage, if so. OpenMLS would refuse the whole commit, and not say because of whom.
fn misfit(mls: &MlsGroup, key_package: &KeyPackage) -> Option<&'static str> {
    let leaf = key_package.leaf_node();
    let takes = |by: &LeafNode, of: &LeafNode| {
        by.capabilities().credentials().contains(&of.credential().credential_type())
    };
    if key_package.ciphersuite() != mls.ciphersuite() {
        return Some("the group uses a different cipher suite");
    }
    if !mls.treesync().full_leaves().all(|(_, member)| takes(member, leaf) && takes(leaf, member)) {
        return Some("not all members support its credential type, or it does not support theirs");
    }
    let required = mls.extensions().required_capabilities().map_or(&[][..], |all| all.extension_types());
    let mut used = mls.extensions().iter().map(Extension::extension_type).chain(required.iter().copied());
    let knows = |wanted| leaf.capabilities().extensions().contains(&wanted);
    used.any(|wanted| matches!(wanted, ExtensionType::Unknown(_)) && !knows(wanted))
        .then_some("the group uses an extension that it does not support")
}

pub(crate) fn encode(message: &MlsMessageOut) -> Result<Vec<u8>, Error> {
    message.to_bytes().map_err(|e| Error::mls("encoding a message", e))
}
