//! The outbox of a group: queueing and encrypting its items, and applying the gateway's responses.

use concordat_proto::{gateway::v1::submit_response::Outcome, log::v1::Reason};
use group_log::{ClientId, StateId, person::person_of};
use openmls::prelude::Member;
use rusqlite::Connection;

use super::{Base, Work};
use crate::{
    error::Error,
    event::EventKind,
    groups::{
        common::identity::{Identity, client_id_of},
        demls, mls,
    },
    intents::Action,
    limits::{MAX_BODY_BYTES, MAX_OUTBOX_MESSAGES},
    model::{
        CallError,
        timeline::{Kind, Unsent, direct},
    },
    store::{OutboxItem, OutboxKind, Status, messages, outbox::Special, rows::Rows, timeline, uploads},
};

impl Work<'_> {
    /// The next item of the outbox, encrypted in this client's state or the `fallback` unless it is encrypted already. `None` if there is
    /// none, or if the outbox has changed instead.
    pub(crate) fn encrypt_first_item(
        &mut self,
        fallback: Option<StateId>,
        me: &Identity,
    ) -> Result<Option<OutboxItem>, Error> {
        let Some((item, _)) = self.first_item() else { return Ok(None) };
        let id = item.id;
        if item.message.is_empty() {
            if item.is_said() && !self.has_recipient(me.client_id())? {
                self.fail_messages(|item| item.message.is_empty(), &Unsent::NoRecipient);
                return Ok(None);
            }
            match self {
                Work::Single(work) => mls::encrypt(work, id, me)?,
                Work::Branching(work) => demls::encrypt(work, id, fallback, me)?,
            }
        }
        Ok(self.outbox.iter().find(|item| item.id == id).cloned())
    }

    /// In a direct conversation a message has to reach the other person. It waits while that person's invitation does.
    fn has_recipient(&self, me: &ClientId) -> Result<bool, Error> {
        let is_other =
            |member: Member| person_of(client_id_of(&member.credential)) != person_of(me.as_bytes());
        if direct::random_part(self.group.as_bytes()).is_none()
            || self.look(|mls| mls.members().any(is_other))?
        {
            return Ok(true);
        }
        match self.intents.open().any(|intent| matches!(intent.action, Action::Invite(_))) {
            true => Err(CallError::lost("the other person is not invited yet").into()),
            false => Ok(false),
        }
    }

    /// A gateway answered what became of an item of the outbox.
    pub(crate) fn answered(
        &mut self,
        item: &OutboxItem,
        outcome: &Outcome,
        me: &ClientId,
    ) -> Result<(), Error> {
        // The stored item forgets its epoch if this client is removed while the answer is on its way.
        if let Some(stored) =
            self.outbox.iter_mut().find(|stored| stored.id == item.id && stored.message.is_empty())
        {
            stored.epoch = item.epoch;
        }
        match (self, outcome) {
            (Work::Branching(work), outcome) => demls::answered(work, item, outcome, me),
            (Work::Single(work), Outcome::Accepted(accepted)) => {
                mls::sent(work, item.id, item.entry_id(), accepted.seq, me.as_bytes());
                Ok(())
            }
            _ => Err(Error::Protocol("a response that is not valid for a message in this group".into())),
        }
    }
}

impl Base {
    /// The item to send next, and whether it goes in front of the removals that wait. Those hold back all other messages, but a deletion that
    /// was written before them has to reach the member who is removed.
    pub(crate) fn first_item(&self) -> Option<(&OutboxItem, bool)> {
        let removals = self.intents.open().filter(|intent| intent.holds_messages());
        let first_removal =
            removals.map(|intent| if intent.is_by_user() && !intent.is_repeat { intent.id } else { 0 }).min();
        let deletion = first_removal
            .and_then(|removal| self.outbox.iter().find(|item| item.id < removal && item.is_deletion()));
        let first = || self.outbox.first().map(|first| (self.deletion_of(first).unwrap_or(first), false));
        deletion.map(|item| (item, true)).or_else(first)
    }

    /// The queued deletion that is sent in place of a message which would have to be encrypted again.
    fn deletion_of(&self, item: &OutboxItem) -> Option<&OutboxItem> {
        let quiet = self.outbox.iter().filter(|other| other.special == Some(Special::QuietContent));
        let mut deletions = quiet.filter(|other| other.is_deletion()).peekable();
        let id = deletions.peek().and_then(|_| item.deletable_as())?;
        deletions.find(|deletion| deletion.decoded().is_some_and(|deletion| deletion.replaces == Some(id)))
    }

    /// Moves the user's messages that match from the outbox to the failed ones.
    pub(crate) fn fail_messages(&mut self, matches: impl Fn(&OutboxItem) -> bool, why: &Unsent) {
        let failed = self.outbox.extract_if(.., |item| item.is_said() && matches(item));
        self.failed.extend(failed.map(|item| (item, why.clone())));
    }

    /// Adds own messages that have left the outbox to the failed ones.
    pub(crate) fn note_failed(&mut self, items: Vec<OutboxItem>, why: &Unsent) {
        self.failed.extend(items.into_iter().map(|item| (item, why.clone())));
    }

    /// A message that was deleted after its submission is not encrypted again, and neither is its edit. The deletion can overtake it, so a
    /// member who joins between the two would keep it. It stays until the deletion is sent, whose failure the user would otherwise not see.
    pub(super) fn drop_if_deleted(&mut self, db: &Connection) -> Result<(), Error> {
        // No other can have been submitted.
        let first = self.outbox.iter().find(|item| item.is_said());
        let Some((item, id)) = first.and_then(|item| Some((item, item.deletable_as()?))) else {
            return Ok(());
        };
        let group = (&self.group).into();
        if self.deletion_of(item).is_some() {
            return Ok(uploads::unlink(db, &group, item.id)?);
        }
        let (me, sent) = (timeline::own_id(db)?, Rows::of(db, &group)?.about(&id, Kind::Deletion)?);
        if sent.iter().any(|deletion| deletion.sender == me && !deletion.is_void)
            || self.messages.iter().any(|new| {
                new.header.kind == Kind::Deletion
                    && new.header.target_id() == Some(id)
                    && new.message.item.is_some()
            })
        {
            self.take_item(item.id);
        }
        Ok(())
    }

    /// Moves the next message that has to be sent again into the outbox. One at a time, because every operation loads the whole outbox.
    pub(super) fn queue_resend(&mut self, db: &Connection) -> Result<(), Error> {
        let is_busy = self.outbox.iter().any(|item| item.is_resend() || !item.message.is_empty());
        if self.record.status == Status::Active
            && !self.record.leaving
            && !is_busy
            && let Some(item) = messages::take_resend(db, &self.group)?
        {
            self.outbox.insert(0, item);
        }
        Ok(())
    }

    /// Adds a message to the outbox. It is encrypted when its turn comes, in the state of that moment. Returns its number.
    pub(crate) fn enqueue(&mut self, body: Vec<u8>, special: Option<Special>) -> Result<u64, Error> {
        self.check_room()?;
        if body.len() > MAX_BODY_BYTES {
            return Err(Error::TooLong { limit: MAX_BODY_BYTES, got: body.len() });
        }
        self.record.unconfirmed = false;
        Ok(self.push_item(OutboxKind::Message, body, special))
    }

    /// Whether the outbox takes one more message.
    pub(crate) fn check_room(&self) -> Result<(), Error> {
        // A client that is about to be added again, or to join by an external commit, keeps its messages until then.
        let is_rejoining = self.record.status == Status::Joining && self.record.join_reason.is_some();
        if self.record.status != Status::Waiting && !is_rejoining && !self.record.moves_to_new_leaf() {
            self.check_active()?;
        }
        if self.is_leaving() {
            return Err(Error::Leaving);
        }
        if self.outbox.len() >= MAX_OUTBOX_MESSAGES {
            return Err(Error::OutboxFull { limit: MAX_OUTBOX_MESSAGES, got: self.outbox.len() });
        }
        Ok(())
    }

    /// This client wants to be removed: its proposal goes into the outbox. A proposal holds for one epoch; see
    /// [`propose_again`](Base::propose_again).
    pub(crate) fn enqueue_leave(&mut self) -> Result<(), Error> {
        self.check_active()?;
        self.record.leaving = true;
        self.propose_again();
        Ok(())
    }

    /// The state of the last proposal to leave is left behind, and this client is still a member: it goes on asking.
    pub(crate) fn propose_again(&mut self) {
        if self.record.leaving {
            self.outbox.retain(OutboxItem::is_message);
            self.push_item(OutboxKind::Leave, Vec::new(), None);
        }
    }

    /// Adds something to the outbox. Returns its number.
    pub(crate) fn push_item(&mut self, kind: OutboxKind, body: Vec<u8>, special: Option<Special>) -> u64 {
        let id = self.record.next_item;
        self.record.next_item += 1;
        let mut item = OutboxItem::new(id, kind, body);
        item.special = special;
        self.outbox.push(item);
        id
    }

    /// The item of the outbox that this message was made of.
    pub(crate) fn own_item(&self, message: &[u8]) -> Option<u64> {
        self.outbox
            .iter()
            .find(|item| !item.message.is_empty() && item.message == message)
            .map(|item| item.id)
    }

    /// Takes an item out of the outbox.
    pub(crate) fn take_item(&mut self, id: u64) -> Option<OutboxItem> {
        let index = self.outbox.iter().position(|item| item.id == id)?;
        Some(self.outbox.remove(index))
    }

    /// A gateway does not take an item as it was made, and does not have it: it is made again in the state that this client acts in now.
    /// Returns false if that is no use, because the gateway has yet to hear of a state.
    pub(crate) fn make_again(&mut self, item: &OutboxItem, reason: Option<Reason>) -> Result<bool, Error> {
        self.check_active()?;
        let stands_in = self.record.stands_in();
        let waits = match self.record.may_branch() {
            false => reason == Some(Reason::EpochAhead),
            // It was brought to the gateway, and becomes canonical, or not, soon.
            true => {
                stands_in == Some(item.state_id())
                    && stands_in != Some(self.record.state_id())
                    && reason != Some(Reason::DeadBranch)
            }
        };
        let is_same = |own: &&mut OutboxItem| own.id == item.id && own.message == item.message;
        let same = self.outbox.iter_mut().find(is_same).filter(|_| !waits);
        Ok(same.map(OutboxItem::forget_message).is_some())
    }

    /// An item of the outbox was refused for good: it must not be in the way of the next.
    pub(crate) fn give_up(&mut self, id: u64, error: Error) {
        let Some(item) = self.take_item(id) else { return };
        if item.is_said() || item.is_resend() {
            self.events
                .push(EventKind::MessageRefused { body: item.body.clone(), reason: error.to_string() });
            if item.is_said() {
                self.fail_with_actions(item, &Unsent::Refused(error.to_string()));
            }
        } else if !item.is_message() {
            self.record.leaving = false;
            let leave = self.intents.keys(|intent| intent.action == Action::Leave);
            self.intents.fail(&leave, error);
        }
    }

    /// An edit of a message that was not sent would reveal its text.
    pub(crate) fn fail_with_actions(&mut self, item: OutboxItem, why: &Unsent) {
        let id = item.message_id();
        self.note_failed(vec![item], why);
        self.fail_messages(
            |action| action.decoded().is_some_and(|action| id.is_some() && action.replaces == id),
            why,
        );
    }

    /// What waits was made for a state that is no longer held.
    pub(super) fn keep_messages(&mut self) {
        self.outbox.retain(OutboxItem::is_message);
        self.outbox.iter_mut().for_each(OutboxItem::forget_message);
    }
}
