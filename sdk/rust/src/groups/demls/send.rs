//! Application messages and proposals: what waits to be in the log.

use concordat_proto::{
    gateway::v1::submit_response::Outcome,
    log::v1::{Accepted, OnSide},
};
use group_log::{ClientId, StateId};

use super::{branch::on_branch, follow::conclude, history::Recorded, process::Made, work::BranchWork};
use crate::{
    error::Error,
    groups::common::{identity::Identity, name::may_name, roles},
    model::{Place, SharedName},
    store::{OutboxItem, OutboxKind, Verdict, branch_entries::KnownEntry},
};

/// Encrypts the outbox item `id` in this client's state, or in a [`fallback`](super::fallback) state.
pub(crate) fn encrypt(
    work: &mut BranchWork<'_>,
    id: u64,
    fallback: Option<StateId>,
    me: &Identity,
) -> Result<(), Error> {
    let current = fallback.unwrap_or(work.active()?);
    let mut opened = work.open(&current)?;
    let epoch = opened.mls().epoch().as_u64();
    let Some(index) = work.outbox.iter().position(|item| item.id == id) else { return Ok(()) };
    if work.outbox[index].is_resend()
        && work.withhold_resend(&work.outbox[index].clone(), &current, me.client_id())?
    {
        return Ok(());
    }
    opened.set_authenticated_data(match work.outbox[index].kind {
        OutboxKind::Message => work.outbox[index].authenticated_data(),
        OutboxKind::Leave => work.authenticated_data_to_leave(current, me)?,
    })?;
    let item = &mut work.base.outbox[index];
    let message = match item.kind {
        OutboxKind::Message => opened.send(work.crypto, me.signer(), &item.body)?,
        OutboxKind::Leave => opened.propose_leave(work.crypto, me.signer())?,
    };
    item.set_message(message, epoch, current);
    item.note_first_entry();
    if item.kind == OutboxKind::Leave {
        work.fork.note_proposal_to_leave(item.entry_id());
    }
    work.store_again(current, opened)
}

/// The outbox item `id` is an entry of the log or of a branch.
pub(super) fn sent(work: &mut BranchWork<'_>, id: u64, made: &Made<'_>, me: &ClientId) -> Result<(), Error> {
    let before = work.shown_name();
    let Some(item) = work.take_item(id) else { return Ok(()) };
    if item.is_message() {
        work.fork.note_sent(made.parent, made.id);
    }
    if item.is_said() {
        work.note_left_out(work.fork.next_message, made)?;
        work.keep_message(made, item.body.clone(), Some(id))?;
    } else if let Some(name) = SharedName::decode(&item.body).filter(|_| item.is_name()) {
        // A name that was only passed on to a new member decides nothing.
        let is_held = work.states.contains(&made.parent);
        if !is_held || may_name(work.look_at(&made.parent, roles::of)?.as_ref(), me.as_bytes()) {
            work.keep_provisional_name(made.id, &[], name);
        }
        work.notify_reverted(before, me.as_bytes());
    }
    Ok(())
}

/// A gateway answered what became of an outbox item.
pub(crate) fn answered(
    work: &mut BranchWork<'_>,
    item: &OutboxItem,
    outcome: &Outcome,
    me: &ClientId,
) -> Result<(), Error> {
    let (id, content, parent) = (item.entry_id(), item.content(), item.state_id());
    let (place, verdict, is_late) = match *outcome {
        Outcome::Accepted(Accepted { seq, .. }) => {
            (Place::Canonical { seq }, Some(Verdict { seq, dead: false }), false)
        }
        Outcome::AcceptedProvisional(_) => (Place::Branch { entry: id }, None, false),
        Outcome::OnSide(OnSide { seq, late, .. }) => {
            (Place::Side { entry: id, seq }, Some(Verdict { seq, dead: true }), late)
        }
        Outcome::Superseded(_) | Outcome::RemoveFirst(_) => {
            return Err(Error::Protocol("a response that is only valid for a commit".into()));
        }
    };
    // The task that follows the group may have seen the entry first, and queued the next resend under the same number.
    let is_queued =
        work.outbox.iter().any(|own| own.id == item.id && own.first_entry() == item.first_entry());
    let is_known = work.node(&id)?.is_some_and(|node| node.processed);
    if is_known && !is_queued {
        return Ok(());
    }
    let made = Made {
        id,
        parent,
        author: Some(me),
        content: &content,
        epoch: item.epoch,
        place,
        index: None,
        has_signed_out: false,
        standing: Default::default(),
    };
    let before = work.shown_name();
    if is_queued {
        sent(work, item.id, &made, me)?;
    }
    let is_read = verdict.is_some_and(|verdict| verdict.seq <= work.record.seq);
    if !is_known {
        work.put_node(KnownEntry { processed: true, verdict, ..made.node(me) })?;
        // A mark only names its entries.
        if !is_read && !matches!(place, Place::Canonical { .. }) {
            work.keep_body(&id, &on_branch(parent, content.clone(), me))?;
        }
    }
    if let Some(verdict) = verdict {
        work.record.sent_up_to = work.record.sent_up_to.max(verdict.seq);
        work.fork.note_recorded(parent, verdict.seq);
    }
    if is_read {
        // The log will not tell again what was read already.
        conclude(work, &made, Recorded { is_late, ..Recorded::default() }, true, before, me)?;
    }
    Ok(())
}
