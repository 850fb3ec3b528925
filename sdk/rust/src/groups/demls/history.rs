//! Messages in the history: each once, however often it was sent, and in the place that the log gives it.

use group_log::{ClientId, Content, EntryId, flags};

use super::{process::Made, work::BranchWork};
use crate::{
    error::Error,
    event::EventKind,
    model::{MessageId, Place},
    store::{
        NewMessage, Rank, Status, StoredMessage, history,
        late::{self, LateMessage},
        messages,
    },
};

/// What the log says about an entry beyond its place.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Recorded {
    pub(super) is_late: bool,
    /// 0 if that is not known.
    pub(super) accepted_ms: u64,
}

impl Made<'_> {
    /// The entry that this message was first encrypted as.
    pub(super) fn first_entry(&self) -> EntryId {
        match self.content {
            Content::Application { message } => flags::first_entry(message).unwrap_or(self.id),
            _ => self.id,
        }
    }

    /// Needs no key, so it is known for a message that cannot be decrypted, too.
    pub(super) fn message_id(&self) -> MessageId {
        MessageId::new(self.author.map_or(&[], ClientId::as_bytes), &self.first_entry())
    }
}

impl BranchWork<'_> {
    fn rank(&self, made: &Made<'_>) -> Rank {
        match (made.place, made.index) {
            (Place::Branch { .. }, _) => Rank::UNDECIDED,
            (Place::Canonical { seq }, _) => Rank::at(self.record.message_number(seq), 0),
            (Place::Side { seq, .. }, Some(index)) => Rank::at(self.record.message_number(seq), index),
            (Place::Side { seq, .. }, None) => Rank::after(self.record.message_number(seq)),
        }
    }

    pub(super) fn has_message(&self, made: &Made<'_>) -> Result<bool, Error> {
        Ok(history::find(self.db, &self.group, &made.message_id())?.is_some())
    }

    /// Adds a message of the entry's author to the history and emits its event, unless a copy of it was shown before. `item` is the number
    /// that an own message had in the outbox.
    pub(super) fn keep_message(
        &mut self,
        made: &Made<'_>,
        body: Vec<u8>,
        item: Option<u64>,
    ) -> Result<(), Error> {
        let id = made.message_id();
        let original = late::read(self.db, &self.group, &id)?;
        if item.is_none() && original.as_ref().is_some_and(|late| late.is_read) || self.has_message(made)? {
            return Ok(());
        }
        let (place, rank, accepted_ms) = match original {
            Some(LateMessage { entry, seq, rank, accepted_ms, .. }) => {
                (Place::Side { entry, seq }, rank, accepted_ms)
            }
            None => (made.place, self.rank(made), None),
        };
        let (seq, epoch) = (self.fork.next_message, made.epoch);
        self.fork.next_message += 1;
        self.is_reordered |= history::next(self.db, &self.group, (rank, seq))?.is_some();
        let sender = made.author.map(|author| author.as_bytes().to_vec()).unwrap_or_default();
        let message = StoredMessage { seq, place, epoch, sender, item, body };
        let flags = if let Content::Application { message } = made.content {
            flags::Flags::of(message)
        } else {
            Default::default()
        };
        let new = NewMessage {
            message,
            id,
            rank,
            flags,
            first_entry: item.map(|_| made.first_entry()),
            accepted_ms,
        };
        messages::write(self.db, &self.group, std::slice::from_ref(&new))?;
        let StoredMessage { sender, body, .. } = new.message;
        self.events.push(match item {
            Some(_) => EventKind::MessageSent { seq, place, epoch, body },
            None => EventKind::MessageReceived { seq, place, epoch, sender, body },
        });
        Ok(())
    }

    /// The log has recorded a message, which this client has read or not.
    pub(super) fn settle_message(
        &mut self,
        made: &Made<'_>,
        recorded: Recorded,
        is_read: bool,
    ) -> Result<(), Error> {
        let (id, rank) = (made.message_id(), self.rank(made));
        let is_original = made.first_entry() == made.id;
        if let Some((Rank::UNDECIDED, number)) = history::find(self.db, &self.group, &id)?
            && rank != Rank::UNDECIDED
        {
            self.base.settled.push(number);
        }
        self.is_reordered |= history::settle(self.db, &self.group, &id, made.place, rank, is_original)?;
        if let Place::Side { entry, seq } = made.place
            && recorded.is_late
        {
            let accepted_ms = Some(recorded.accepted_ms).filter(|ms| *ms > 0);
            late::remember(
                self.db,
                &self.group,
                &id,
                &LateMessage { entry, seq, rank, accepted_ms, is_read },
            )?;
            messages::mark_for_resend(self.db, &self.group, &id)?;
        }
        Ok(())
    }

    /// Moves the next message that has to be sent again into the outbox. One at a time, because every operation loads the whole outbox.
    pub(super) fn queue_resend(&mut self) -> Result<(), Error> {
        let is_busy = self.outbox.iter().any(|item| item.is_resend() || !item.message.is_empty());
        if self.record.status == Status::Active
            && !self.record.leaving
            && !is_busy
            && let Some(item) = messages::take_resend(self.db, &self.group)?
        {
            self.outbox.insert(0, item);
        }
        Ok(())
    }
}
