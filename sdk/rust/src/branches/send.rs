//! Application messages and proposals: what waits to be in the log.

use concordat_proto::{
    gateway::v1::submit_response::Outcome,
    log::v1::{Accepted, OnSide},
};
use group_log::{ClientId, Content, EntryId, hash::entry_id};

use super::{branch::on_branch, work::BranchWork};
use crate::{
    error::Error,
    event::EventKind,
    identity::Identity,
    store::{
        OutboxItem, OutboxKind, Place, StoredMessage, Verdict,
        branch_entries::{self, KnownEntry},
        messages,
    },
};

/// Makes the message of the outbox item `id`, or makes it again in the state that this client stands in.
pub(crate) fn encrypt(work: &mut BranchWork<'_>, id: u64, me: &Identity) -> Result<(), Error> {
    let current = work.active()?;
    let mut opened = work.open(&current)?;
    let epoch = opened.mls().epoch().as_u64();
    let Some(item) = work.base.outbox.iter_mut().find(|item| item.id == id) else { return Ok(()) };
    opened.set_authenticated_data(item.authenticated_data())?;
    let message = match item.kind {
        OutboxKind::Message => opened.send(work.crypto, me.signer(), &item.body)?,
        OutboxKind::Leave => opened.propose_leave(work.crypto, me.signer())?,
    };
    item.set_message(message, epoch, current);
    work.store_again(current, opened)
}

/// The outbox item `id` is an entry of the log or of a branch.
pub(super) fn sent(work: &mut BranchWork<'_>, id: u64, place: Place, me: &ClientId) {
    if let Some(item) = work.take_item(id).filter(OutboxItem::is_said) {
        let (epoch, body) = (item.epoch, item.body.clone());
        let seq = work.keep_message(|seq| StoredMessage {
            seq,
            place,
            epoch,
            sender: me.as_bytes().to_vec(),
            item: Some(id),
            body: body.clone(),
        });
        work.events.push(EventKind::MessageSent { seq, place, epoch, body });
    }
}

/// What an outbox item is, once it is accepted.
fn content_of(item: &OutboxItem) -> Content {
    let message = item.message.clone().into();
    match item.kind {
        OutboxKind::Message => Content::Application { message },
        OutboxKind::Leave => Content::Proposal { message },
    }
}

/// A gateway answered what became of an outbox item.
pub(crate) fn answered(
    work: &mut BranchWork<'_>,
    item: &OutboxItem,
    outcome: &Outcome,
    me: &ClientId,
) -> Result<(), Error> {
    let (content, parent) = (content_of(item), item.state_id());
    let id = entry_id(&parent, &content);
    let (place, verdict) = match *outcome {
        Outcome::Accepted(Accepted { seq, .. }) => {
            (Place::Canonical { seq }, Some(Verdict { seq, dead: false }))
        }
        Outcome::AcceptedProvisional(_) => (Place::Branch { entry: id }, None),
        Outcome::OnSide(OnSide { seq, .. }) => {
            (Place::Side { entry: id, seq }, Some(Verdict { seq, dead: true }))
        }
        Outcome::Superseded(_) | Outcome::RemoveFirst(_) => {
            return Err(Error::Protocol("an answer that only commits get".into()));
        }
    };
    sent(work, item.id, place, me);
    if work.node(&id)?.is_none_or(|node| !node.processed) {
        work.put_node(KnownEntry {
            id,
            parent,
            epoch: item.epoch,
            is_commit: false,
            is_own: true,
            processed: true,
            verdict,
            intent: Vec::new(),
        })?;
        let encoded = verdict.is_none().then(|| on_branch(parent, content, me));
        branch_entries::set_body(work.db, &work.group, &id, encoded.as_deref())?;
    }
    // The log will not tell again what was read already.
    if let Outcome::OnSide(OnSide { late: true, seq, .. }) = *outcome
        && seq <= work.record.seq
        && item.is_message()
    {
        work.enqueue(item.body.clone(), item.special)?;
    }
    Ok(())
}

impl BranchWork<'_> {
    /// An own message came late, so that perhaps nobody could read it.
    pub(super) fn send_again(&mut self, id: &EntryId) -> Result<(), Error> {
        if let Some(body) = messages::own_body(self.db, &self.group, id)? {
            self.push_item(OutboxKind::Message, body, None);
        }
        Ok(())
    }
}
