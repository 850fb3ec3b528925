//! What groups of all kinds have in common: the record, the intents, and the results of an operation.

use group_log::{ChainError, ChainVerifier, GroupId, fork::LogEntry};
use rusqlite::Connection;

use crate::{
    error::Error,
    event::{Event, EventKind},
    intents::{Action, Ended, Origin, Queue, StoredIntent},
    limits::MAX_INTENTS,
    model::{
        self, AnyGroupId, LeftReason, Place,
        timeline::{Change, Unsent},
    },
    store::{
        GroupRecord, NewMessage, Notice, OutboxItem, Position, Rank, Status, admins, changes, intents,
        messages, notices, outbox, timeline,
    },
};

/// What an operation may look at and change in a group of any kind.
pub(crate) struct Base {
    pub(crate) group: GroupId,
    pub(crate) record: GroupRecord,
    pub(crate) outbox: Vec<OutboxItem>,
    pub(crate) intents: Queue,
    stored_intents: Vec<StoredIntent>,
    /// This operation has let somebody in who has to be sent the name.
    pub(crate) owes_name: bool,
    /// Messages decrypted by this operation that are not written yet.
    pub(crate) messages: Vec<NewMessage>,
    /// This operation has changed the history other than at its end.
    pub(crate) is_reordered: bool,
    /// The numbers of the provisional messages that the log has placed in this operation.
    pub(crate) settled: Vec<u64>,
    /// What this operation has to tell, in order.
    pub(crate) events: Vec<EventKind>,
    pub(crate) notices: Vec<Notice>,
    pub(crate) new_leaves: Vec<model::MemberKey>,
    /// Entries that this operation has applied, and when they were accepted.
    pub(crate) times: Vec<(u64, u64)>,
    /// The admins' devices after some of these entries.
    pub(crate) admins: Vec<(u64, Vec<Vec<u8>>)>,
    /// New items for members and names, each with the entry that it follows.
    pub(super) changes: Vec<(u64, Change)>,
    /// Messages that this operation has taken out of the outbox unsent.
    pub(super) failed: Vec<(OutboxItem, Unsent)>,
}

/// What there is to tell after an operation.
pub(crate) struct Saved {
    pub(crate) events: Vec<Event>,
    /// Each with the last entry that was applied.
    pub(crate) notices: Vec<(u64, Notice)>,
    pub(crate) settled: Vec<u64>,
    /// It has changed something that others may wait for.
    pub(crate) changed: bool,
    /// The status that apps show has changed, and no event says so.
    pub(crate) has_new_status: bool,
    pub(crate) is_reordered: bool,
    pub(crate) ended: Vec<Ended>,
    /// It has stored failures of the user's intents.
    pub(crate) has_failures: bool,
    /// The intents as they are now stored.
    pub(super) intents: Vec<StoredIntent>,
}

impl Base {
    pub(crate) fn new(group: GroupId, record: GroupRecord, outbox: Vec<OutboxItem>) -> Self {
        Base {
            group,
            record,
            outbox,
            intents: Queue::default(),
            stored_intents: Vec::new(),
            owes_name: false,
            messages: Vec::new(),
            is_reordered: false,
            settled: Vec::new(),
            events: Vec::new(),
            notices: Vec::new(),
            new_leaves: Vec::new(),
            times: Vec::new(),
            admins: Vec::new(),
            changes: Vec::new(),
            failed: Vec::new(),
        }
    }

    pub(super) fn load_intents(&mut self, db: &Connection) -> Result<(), Error> {
        self.set_stored_intents(intents::read(db, Some(&self.group))?);
        Ok(())
    }

    pub(super) fn set_stored_intents(&mut self, stored: Vec<StoredIntent>) {
        self.intents = Queue::new(stored.clone());
        self.stored_intents = stored;
    }

    pub(crate) fn next_call(&mut self) -> u64 {
        self.record.next_item += 1;
        self.record.next_item - 1
    }

    /// Stores intents as a new call, and returns its id.
    pub(crate) fn push_intents(&mut self, origin: Origin, is_whole: bool, actions: Vec<Action>) -> u64 {
        let id = self.next_call();
        self.record.has_dropped_state &= origin != Origin::User;
        self.intents.push(id, origin, is_whole, actions);
        id
    }

    /// Queues a key update, unless one is queued already.
    pub(crate) fn renew_keys(&mut self) {
        let is_queued =
            self.intents.open().any(|intent| intent.action == Action::Update && intent.rides_along());
        if !is_queued && !self.record.leaving {
            self.push_intents(Origin::Upkeep, false, vec![Action::Update]);
        }
    }

    /// Whether the user may store so many more intents. A member that has lost its place may: it gets them done after its resync.
    pub(crate) fn check_room_for_intents(&self, count: usize) -> Result<(), Error> {
        if !matches!(self.record.status, Status::Active | Status::Stuck { .. } | Status::Joining)
            && !self.record.moves_to_new_leaf()
        {
            self.check_active()?;
        }
        match self.intents.rows().len() + count {
            got if got > MAX_INTENTS => Err(Error::IntentTooLarge { limit: MAX_INTENTS, got }),
            _ => Ok(()),
        }
    }

    /// Adds items to the timeline, behind the entry that is being applied or was applied last.
    pub(crate) fn note_changes(&mut self, changes: impl IntoIterator<Item = Change>) {
        let seq = self.record.seq.max(self.record.sent_up_to);
        self.changes.extend(changes.into_iter().map(|change| (seq, change)));
    }

    /// When the log accepted the entry that is being applied, if a message has its place there.
    pub(crate) fn accepted_ms(&self, place: Place) -> Option<u64> {
        let (Place::Canonical { seq } | Place::Side { seq, .. }) = place else { return None };
        self.times.last().filter(|(of, _)| *of == seq).map(|(_, ms)| *ms)
    }

    /// The record and the outbox, without the intents.
    pub(crate) fn read(db: &Connection, group: &GroupId) -> Result<Option<Self>, model::StoreError> {
        let Some(record) = crate::store::groups::read_record(db, group)? else { return Ok(None) };
        Ok(Some(Base::new(group.clone(), record, outbox::read(db, &group.into())?)))
    }

    /// Whether the user has asked to leave.
    pub(crate) fn is_leaving(&self) -> bool {
        self.intents.has(&Action::Leave)
    }

    /// Membership is over.
    pub(crate) fn end(&mut self, status: Status) {
        self.record.status = status;
        self.record.pending = None;
        self.record.leaving = false;
        self.record.resync = None;
        self.close_intents();
        self.keep_messages();
        if self.record.has_ended() {
            self.fail_messages(|_| true, &Unsent::NotMember);
            self.outbox.clear();
        }
    }

    /// Ends the intents of a client that is out of the group. One that only moves to a new leaf keeps them.
    pub(crate) fn close_intents(&mut self) {
        if self.record.moves_to_new_leaf() {
            self.intents.restart();
        } else if let Err(error) = self.check_active() {
            self.intents.close(error);
        }
    }

    /// A typed error for everybody but an active member.
    pub(crate) fn check_active(&self) -> Result<(), Error> {
        if let Some(lost) = self.record.place_lost() {
            return Err(lost);
        }
        let why = match &self.record.status {
            Status::Active => return Ok(()),
            Status::Stuck { reason, .. } => reason,
            Status::Waiting => "it was added on a branch that lost; wait for a member to add it again",
            Status::Joining if self.record.is_dormant() => {
                "it has not accepted the invitation; accept it first"
            }
            Status::Joining => "joining is not finished; synchronize first",
            Status::Left(LeftReason::Removed { .. } | LeftReason::RemovedUnseen) => {
                "it was removed; ask a member to invite it again"
            }
            Status::Left(_) => "it has left; ask a member to invite it again",
            Status::Closed => "the group was closed; create a new one",
        };
        Err(Error::NotMember(why.into()))
    }

    /// Checks that an entry follows from what was applied before. Returns the position after it.
    pub(crate) fn verify(&self, entry: &LogEntry) -> Result<Position, ChainError> {
        let record = &self.record;
        let before = (record.seq > 0).then(|| (record.epoch, record.state_id()));
        let mut verifier = ChainVerifier::after(record.seq, record.chain(), before);
        verifier.push_item(entry)?;
        let (epoch, state) = verifier.position().unwrap_or((entry.epoch, entry.state_id));
        Ok(Position { seq: entry.seq, chain: entry.chain, epoch, state })
    }

    /// Stores the intents, the notices and the times of messages, which are written by now, and returns what there is to tell.
    pub(crate) fn into_saved(mut self, db: &Connection, mut changed: bool) -> Result<Saved, Error> {
        changed |= intents::write(db, Some(&self.group), &self.stored_intents, self.intents.rows())?;
        let ended = self.intents.take_ended();
        let has_failures = intents::keep_failures(db, Some(&self.group), &ended)?;
        for (seq, accepted_ms) in &self.times {
            messages::date(db, &self.group, *seq, *accepted_ms)?;
        }
        for notice in &self.notices {
            notices::write(db, &self.group, notice, self.record.seq)?;
        }
        let group = AnyGroupId::from(&self.group);
        self.failed.iter().try_for_each(|(item, why)| outbox::fail(db, &group, item, why))?;
        if self.record.is_forgotten {
            self.changes.clear();
        }
        for same_entry in self.changes.chunk_by(|one, next| one.0 == next.0) {
            let seq = same_entry[0].0;
            let time_ms = self
                .times
                .iter()
                .find(|(of, _)| *of == seq)
                .map_or_else(timeline::now_ms, |(_, ms)| timeline::clamp(*ms));
            changes::write(
                db,
                &group,
                Rank::after(self.record.message_number(seq)),
                time_ms,
                same_entry.iter().map(|(_, change)| change),
            )?;
        }
        if !self.record.is_forgotten && (changed || !self.events.is_empty() || !self.admins.is_empty()) {
            // A dormant invitation would miss the edits and deletions of its messages.
            if (self.record.is_declined && self.record.unconfirmed) || self.record.is_dormant() {
                timeline::forget_stay(db, &group)?;
            }
            self.admins.into_iter().try_for_each(|(seq, devices)| admins::write(db, &group, seq, devices))?;
            timeline::catch_up(db, &group, self.record.seq)?;
        }
        if self.record.is_forgotten {
            self.events.clear();
            self.notices.clear();
        }
        let group = self.group;
        let events = self.events.into_iter().map(|kind| Event { group: group.clone(), kind }).collect();
        let intents = self.intents.into_rows();
        let notices = self.notices.into_iter().map(|notice| (self.record.seq, notice)).collect();
        Ok(Saved {
            events,
            notices,
            settled: self.settled,
            changed,
            has_new_status: false,
            is_reordered: self.is_reordered,
            ended,
            has_failures,
            intents,
        })
    }
}
