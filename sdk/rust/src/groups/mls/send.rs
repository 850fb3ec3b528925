//! Application messages and proposals: what waits to be in the log.

use group_log::{EntryId, flags::Flags};
use openmls::prelude::Sender;
use openmls_traits::OpenMlsProvider;

use super::work::GroupWork;
use crate::{
    error::Error,
    event::EventKind,
    groups::common::{encode, identity::Identity, work::lost},
    model::{MessageId, Place, SharedName},
    store::{NewMessage, OutboxItem, OutboxKind, Rank, StoredMessage, timeline},
};

/// Makes the MLS message of the outbox item `id`, or makes it again in the current epoch.
pub(crate) fn encrypt(work: &mut GroupWork, id: u64, me: &Identity) -> Result<(), Error> {
    work.check_active()?;
    let (epoch, state) = (work.record.epoch, work.record.state_id());
    let Some(index) = work.outbox.iter().position(|item| item.id == id) else { return Ok(()) };
    let item = work.outbox[index].clone();
    let message = match item.kind {
        OutboxKind::Message => work
            .with_message(|mls, provider| {
                mls.set_aad(item.authenticated_data());
                mls.create_message(provider, me.signer(), &item.body)
            })
            .ok_or_else(lost)?
            .map_err(|e| Error::mls("encrypting a message", e))?,
        OutboxKind::Leave => {
            let mls = work.mls.as_mut().ok_or_else(lost)?;
            // One's own older proposal would be in the way of a new one in the same epoch.
            let own = Sender::Member(mls.own_leaf_index());
            let older: Vec<_> = mls
                .pending_proposals()
                .filter(|queued| *queued.sender() == own)
                .map(|queued| queued.proposal_reference_ref().clone())
                .collect();
            for reference in older {
                mls.remove_pending_proposal(work.provider.storage(), &reference)
                    .map_err(|e| Error::mls("dropping a proposal", e))?;
            }
            mls.set_aad(item.authenticated_data());
            mls.leave_group(&work.provider, me.signer()).map_err(|e| Error::mls("proposing to leave", e))?
        }
    };
    work.outbox[index].set_message(encode(&message)?, epoch, state);
    Ok(())
}

/// The outbox item `id` is in the log as `entry`, with the number `seq`.
pub(crate) fn sent(work: &mut GroupWork, id: u64, entry: EntryId, seq: u64, me: &[u8]) {
    work.record.sent_up_to = work.record.sent_up_to.max(seq);
    let item = work.take_item(id);
    // A new name counts at its place in the log, as it does for the other members.
    if let Some(name) =
        item.as_ref().and_then(SharedName::of).filter(|name| Some(name) != work.record.name.as_ref())
    {
        work.keep_provisional_name(entry, &[], name);
    }
    if let Some(item) = item.filter(OutboxItem::is_said) {
        let (place, epoch, body) = (Place::Canonical { seq }, item.epoch, item.body.clone());
        let seq = work.record.message_number(seq);
        let sender = me.to_vec();
        keep(
            work,
            &entry,
            item.flags(),
            StoredMessage { seq, place, epoch, sender, item: Some(id), body: body.clone() },
            false,
        );
        work.events.push(EventKind::MessageSent { seq, place, epoch, body });
    }
}

/// Adds the message in `entry` to the history.
pub(super) fn keep(
    work: &mut GroupWork,
    entry: &EntryId,
    flags: Flags,
    message: StoredMessage,
    is_void: bool,
) {
    let (id, rank) = (MessageId::new(&message.sender, entry), Rank::at(message.seq, 0));
    let header = timeline::header(&(&work.group).into(), &message.sender, &message.body, flags, id);
    let accepted_ms = work.accepted_ms(message.place);
    work.messages.push(NewMessage {
        message,
        id,
        header,
        is_void,
        rank,
        flags,
        first_entry: None,
        accepted_ms,
    });
}
