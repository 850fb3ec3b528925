//! Own commits. A commit and the state after it are stored before it is sent, and kept until the log says `Stable`, whatever a branch
//! says about it.

use std::collections::BTreeSet;

use group_log::{
    ClientId, EntryId, StateId,
    flags::Flags,
    fork::{BranchEntry, CommitFacts},
    hash,
};
use openmls::prelude::QueuedProposal;

use super::{
    branch::{advance, on_branch},
    work::BranchWork,
};
use crate::{
    demls::{DemlsGroup, states::StateChange},
    error::Error,
    groups::common::{
        Draft, Plan, Refs, Waiting, encode,
        identity::{Identity, client_id_of},
        is_removal, is_taken, keeps_a_leaf, leaver,
        wire::commit_content,
    },
    model::{MemberKey, Roster},
    store::{Pending, PendingKind, Resolution, branch_entries::KnownEntry},
};

/// Builds a commit that does what is left of `draft` in the state `current`. Returns the state that it leads to, or nothing if there is
/// nothing left to do.
pub(crate) fn build_commit(
    work: &mut BranchWork<'_>,
    current: StateId,
    draft: &Draft,
    me: &Identity,
) -> Result<Option<StateId>, Error> {
    let acts = work.decisions(draft, me.client_id())?;
    let mut opened = work.open(&current)?;
    let mut plan = Plan::make(work.crypto, opened.mls(), &work.record, draft, me)?;
    if plan.as_ref().is_none_or(|plan| !plan.stands_alone()) && !acts.is_empty() {
        // The commit only carries the decision.
        let mut draft = draft.clone();
        draft.intent.update = true;
        plan = Plan::make(work.crypto, opened.mls(), &work.record, &draft, me)?;
    }
    let Some(plan) = plan else { return Ok(None) };
    let epoch = opened.mls().epoch().as_u64();
    let repeats = !plan.removed.is_empty() && plan.removed.keys().all(|leaf| draft.repeated.contains(leaf));
    let flags =
        plan.flags(opened.mls()).with(if repeats { Flags::REPEATS_REMOVALS } else { Flags::default() });
    let data = work.authenticated_data((current, opened.mls()), (draft, &plan, flags), acts, me)?;
    let make = |group: &mut DemlsGroup, left_out: &Refs| {
        let takes = |queued: &QueuedProposal| is_taken(queued, left_out);
        let extensions = plan.judge(group.mls(), left_out)?;
        group.set_authenticated_data(data.clone())?;
        let made = group
            .try_commit_those(work.crypto, me.signer(), takes, |builder| plan.propose(builder, extensions));
        made.map_err(Error::from)
    };
    // A commit that was made moves its state on, so each trial begins with the one that is kept.
    let works =
        |left_out: &Refs| work.open(&current).is_ok_and(|mut trial| make(&mut trial, left_out).is_ok());
    let left_out = Waiting::in_group(opened.mls(), &work.record, draft).leave_out(works);
    if !plan.stands_alone() && opened.mls().pending_proposals().all(|queued| !is_taken(queued, &left_out)) {
        return Ok(None);
    }
    let recipients = plan.recipients(work.crypto, opened.mls(), &left_out)?;
    if plan.has_tree_apart(opened.mls()) {
        opened.leave_tree_out_of_welcomes();
    }
    let mut own = make(&mut opened, &left_out)?;
    let group_info = own.next.group_info(work.crypto, me.signer(), true)?;
    let state = hash::commit_state_id(&current, &own.message);
    let mut pending = Pending::new(PendingKind::Commit, plan.rest, epoch, current, state);
    pending.welcome = own.welcome.as_ref().map(encode).transpose()?.unwrap_or_default();
    pending.group_info = encode(&group_info)?;
    pending.recipients = recipients;
    let removes = !plan.removed.is_empty() || opened.mls().pending_proposals().any(is_removal);
    let mut leaves: BTreeSet<_> = plan.removed.keys().copied().collect();
    let taken = opened.mls().pending_proposals().filter(|queued| is_taken(queued, &left_out));
    let leavers: Vec<_> = taken.filter_map(leaver).filter(|leaf| leaves.insert(*leaf)).collect();
    for member in leavers.into_iter().filter_map(|leaf| opened.mls().member_at(leaf)) {
        let member = client_id_of(&member.credential);
        if !keeps_a_leaf(opened.mls(), member, &leaves) {
            work.fork.note_removal(state.into(), me.client_id().as_bytes(), member.into(), true);
        }
    }
    for member in plan.removed.into_values().filter(|member| !keeps_a_leaf(opened.mls(), member, &leaves)) {
        work.fork.note_removal(state.into(), me.client_id().as_bytes(), member, false);
    }
    if removes {
        work.cancel_invitations(&Roster::of(opened.mls()), own.next.mls(), &own.message);
    }
    if let Some(by) = opened.mls().own_leaf_node().filter(|_| !pending.recipients.is_empty()) {
        work.note_additions(state, &MemberKey::of(by), &Roster::of(opened.mls()), own.next.mls());
    }
    keep(work, pending, own.message, opened, own.next)?;
    Ok(Some(state))
}

/// Stores a commit that was made: the state after it beside the one before it.
fn keep(
    work: &mut BranchWork<'_>,
    mut pending: Pending,
    message: Vec<u8>,
    mut parent: DemlsGroup,
    mut next: DemlsGroup,
) -> Result<(), Error> {
    let (from, state) = (pending.parent(), pending.state_id());
    work.put_node(KnownEntry {
        id: state.into(),
        parent: from,
        epoch: pending.epoch + 1,
        is_commit: true,
        is_own: true,
        processed: false,
        verdict: None,
    })?;
    work.make_room(&from)?;
    let change = StateChange::new().put(from, None, parent.state()?).put(state, Some(from), next.state()?);
    work.store(change)?;
    pending.message = message;
    work.record.pending = Some(pending);
    Ok(())
}

/// A gateway without a quorum accepted the pending commit that leads to `state`.
pub(crate) fn answered_provisionally(
    work: &mut BranchWork<'_>,
    state: StateId,
    me: &ClientId,
) -> Result<(), Error> {
    let (id, pending) = (EntryId::from(state), work.record.pending_to(state));
    // Whoever follows the branch has seen it already.
    let Some(content) = pending.map(commit_content).transpose()? else { return Ok(()) };
    let Some(node) = work.node(&id)? else { return Ok(()) };
    let (parent, epoch) = (node.parent, node.epoch);
    if work.states.is_pending(&state) {
        let (mut before, mut next) = (work.read(&parent)?, work.read(&state)?);
        before.settle_provisionally(work.crypto, &mut next)?;
        work.store(StateChange::new().put(parent, None, &before).put(state, None, &next))?;
    }
    if node.verdict.is_none() {
        work.keep_body(&id, &on_branch(parent, content.clone(), me))?;
        work.note_accepted_commit(
            id,
            &BranchEntry { parent, author: me.clone(), content, facts: CommitFacts::default() },
        )?;
    }
    work.put_node(KnownEntry { processed: true, ..node })?;
    work.resolve(Resolution::Provisional { epoch });
    advance(work, state, &parent, me.as_bytes())
}
