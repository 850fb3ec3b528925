//! The user's messages on their way out, in a client's state. A message is first queued as plaintext, where
//! it can be cancelled. It is then encrypted into the session's own outbox, and enters the timeline when a
//! gateway has confirmed it.

use group_log::ClientId;

use openmls::prelude::ContentType;

use super::{Item, Records, Session, commit::Plan};
use crate::{
    groups::dimls::{DimlsError, group::protocol_message, limits::OUTBOX_ITEMS},
    store::{OutboxItem, OutboxKind, dimls_outbox::OutboxChange, outbox::Special},
};

/// Whether an item is an application message.
pub(super) fn is_message(item: &Item) -> bool {
    protocol_message(&item.message).is_ok_and(|sent| sent.content_type() == ContentType::Application)
}

/// The change to the client's outbox when a gateway has this item.
pub(super) fn confirmation(item: &Item) -> Option<OutboxChange> {
    is_message(item).then(|| OutboxChange::Confirmed { message: item.message.clone(), seq: item.seq })
}

impl<R: Records> Session<R> {
    /// Stores a message as plaintext, and returns its id in the client's outbox.
    pub(crate) fn queue(&mut self, body: Vec<u8>, special: Option<Special>) -> Result<u64, DimlsError> {
        self.check_room(&body)?;
        self.operate(|session| {
            let item = session.new_item(body, special);
            let id = item.id;
            session.outbox_changes.push(OutboxChange::Added(item));
            session.may_have_queued = true;
            Ok(id)
        })
    }

    /// Encrypts a plain message at once, and returns its sequence number in this client's stream.
    pub(crate) fn queue_encrypted(&mut self, body: &[u8]) -> Result<u64, DimlsError> {
        self.check_room(body)?;
        self.operate(|session| {
            let mut item = session.new_item(body.into(), None);
            let seq = session.encrypt_item(&mut item)?;
            session.outbox_changes.push(OutboxChange::Added(item));
            Ok(seq)
        })
    }

    /// The number of commits and messages that no gateway has confirmed, including the queued ones.
    pub(crate) fn count_unsent(&self) -> Result<usize, DimlsError> {
        let messages = self.outbox.values().filter(|item| is_message(item)).count();
        // The messages of `protect` have no row in the client's outbox.
        Ok(self.outbox.len() - messages + messages.max(self.records.count_waiting(&self.id)?))
    }

    /// The oldest message that waits for its encryption.
    pub(in crate::groups::dimls) fn first_queued(&mut self) -> Result<Option<OutboxItem>, DimlsError> {
        if !self.may_have_queued {
            return Ok(None);
        }
        let first = self.records.queued(&self.id, 1)?.pop();
        // A message that seems to have expired comes back if the clock is corrected.
        self.may_have_queued = first.is_some() || self.records.count_waiting(&self.id)? > 0;
        Ok(first)
    }

    pub(in crate::groups::dimls) fn waits_for_upload(&self, item: u64) -> Result<bool, DimlsError> {
        Ok(self.records.waits_for_upload(&self.id, item)?)
    }

    /// The client's outbox was changed from outside.
    pub(in crate::groups::dimls) fn reread_queue(&mut self) {
        self.may_have_queued = true;
    }

    /// The id of the newest message that was queued, or 0.
    pub(in crate::groups::dimls) fn last_queued(&self) -> u64 {
        self.record.last_queued
    }

    /// Encrypts a queued message.
    pub(in crate::groups::dimls) fn encrypt_queued(
        &mut self,
        mut item: OutboxItem,
    ) -> Result<(), DimlsError> {
        self.operate(|session| {
            session.encrypt_item(&mut item)?;
            session.outbox_changes.push(OutboxChange::Encrypted(item));
            Ok(())
        })
    }

    /// Marks the waiting messages as failed, because this device can never send them.
    pub(in crate::groups::dimls) fn fail_outbox(&mut self) -> Result<(), DimlsError> {
        self.operate(|session| {
            let change =
                if session.is_outdated() { OutboxChange::OtherDevice } else { OutboxChange::Removed };
            session.outbox_changes.push(change);
            Ok(())
        })
    }

    /// Removes the members for which `is_named` holds, without a gateway. Returns the commit's sequence
    /// number, if there were any.
    ///
    /// Queued deletions are encrypted first: they hide nothing, and the removed members should apply them.
    /// All other queued messages are encrypted later, with keys that those members do not have.
    pub(crate) fn remove(
        &mut self,
        is_named: impl Fn(&ClientId) -> bool,
        now_ms: u64,
    ) -> Result<Option<u64>, DimlsError> {
        let mut remove = self.record.removals.remaining(self.peers.len());
        remove.retain(|member| *member != self.me && is_named(self.client(*member)));
        // Also fails if this client was removed. Members who are added now see the removal.
        self.add_readers(now_ms)?;
        if remove.is_empty() {
            return Ok(None);
        }
        let mut deletions = self.records.queued(&self.id, usize::MAX)?;
        deletions.retain(OutboxItem::is_deletion);
        self.operate_with_events(|session| {
            for mut item in deletions {
                session.encrypt_item(&mut item)?;
                session.outbox_changes.push(OutboxChange::Encrypted(item));
            }
            let mut events = Vec::new();
            remove.iter().for_each(|member| session.removed(*member, session.me, &mut events));
            session.commit(Plan { remove, update: true, ..Plan::default() }, now_ms)?;
            session.drop_dead_groups();
            session.drop_spent_generations()?;
            Ok(events)
        })?;
        Ok(Some(self.made()))
    }

    fn check_room(&self, body: &[u8]) -> Result<(), DimlsError> {
        self.check_message(body)?;
        match self.records.count_waiting(&self.id)? {
            got if got >= OUTBOX_ITEMS => Err(DimlsError::OutboxFull { limit: OUTBOX_ITEMS, got }),
            _ => Ok(()),
        }
    }

    fn new_item(&mut self, body: Vec<u8>, special: Option<Special>) -> OutboxItem {
        self.record.last_queued += 1;
        let mut item = OutboxItem::new(self.record.last_queued, OutboxKind::Message, body);
        item.special = special;
        item
    }

    fn encrypt_item(&mut self, item: &mut OutboxItem) -> Result<u64, DimlsError> {
        let (seq, epoch) = self.encrypt(&item.body, item.flags())?;
        item.message = self.outbox.get(&seq).map(|own| own.message.to_vec()).unwrap_or_default();
        item.epoch = epoch;
        Ok(seq)
    }
}
