//! Building a commit. It is pending from the moment it is built, and stored before it is sent.

use group_log::{StateId, hash};
use openmls::{
    prelude::{CommitBuilder, Complete, MlsGroup, MlsMessageOut, Proposal, ProtocolVersion, StagedCommit},
    treesync::LeafNodeSource,
};
use openmls_traits::OpenMlsProvider;

use super::{group_info, work::GroupWork};
use crate::{
    error::Error,
    groups::common::{
        Draft, Plan, Refs, Waiting, encode, identity::Identity, is_large, is_taken, provider::Provider,
        work::lost,
    },
    store::{Pending, PendingKind},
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
    let waiting = Waiting::in_group(mls, record, draft);
    let left_out = waiting.leave_out(|left_out| staged(mls, provider, &plan, me, left_out).is_ok());
    if !plan.stands_alone() && mls.pending_proposals().all(|queued| !is_taken(queued, &left_out)) {
        return Ok(None);
    }
    let recipients = plan.recipients(provider.crypto(), mls, &left_out)?;
    let epoch = mls.epoch().as_u64();
    let failed = |e: &dyn std::fmt::Display| Error::mls("building a commit", e);
    let bundle =
        staged(mls, provider, &plan, me, &left_out)?.stage_commit(provider).map_err(|e| failed(&e))?;
    let (commit, welcome, group_info) = bundle.into_contents();
    let welcome = welcome.map(|welcome| MlsMessageOut::from_welcome(welcome, ProtocolVersion::Mls10));
    let members_only = mls.pending_commit().is_some_and(changes_members_only);

    let message = encode(&commit)?;
    let state = hash::commit_state_id(&parent, &message);
    let mut pending = Pending::new(PendingKind::Commit, plan.rest, epoch, parent, state);
    pending.message = message;
    pending.welcome = welcome.as_ref().map(encode).transpose()?.unwrap_or_default();
    let group_info = group_info.ok_or_else(|| failed(&"OpenMLS returned no GroupInfo"))?;
    pending.group_info = group_info::with_pending_tree(provider.crypto(), mls, group_info, me.signer())?;
    pending.recipients = recipients;
    pending.members_only = members_only;
    work.record.pending = Some(pending);
    Ok(Some(state))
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
    mls.set_aad(plan.flags(mls).encode());
    plan.propose(mls.commit_builder(), extensions)
        .map_err(|e| failed(&e))?
        .force_self_update(!saves_path)
        .load_psks(provider.storage())
        .map_err(|e| failed(&e))?
        .create_group_info(true)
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
