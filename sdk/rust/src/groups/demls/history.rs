//! Messages in the history: each once, however often it was sent, and in the place that the log gives it.

use group_log::{
    ClientId, Content, EntryId, StateId, flags,
    merge::{AuthorDevice, Standing},
    person::person_of,
};

use super::{process::Made, standing::includes, work::BranchWork};
use crate::{
    error::Error,
    event::EventKind,
    model::{
        AnyGroupId, MessageId, Place, Roster,
        predecessors::short,
        timeline::{Kind, Unsent, direct},
    },
    store::{
        NewMessage, OutboxItem, OutboxKind, Rank, StoredMessage,
        branch_entries::KnownEntry,
        changes, deletions, history,
        late::{self, LateMessage},
        messages,
        outbox::Special,
        reservations, rows, timeline,
    },
};

/// What the log says about an entry beyond its place.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Recorded {
    pub(super) is_late: bool,
    /// 0 if that is not known.
    pub(super) accepted_ms: u64,
    pub(super) author_device: AuthorDevice,
    /// By the gateway's roster.
    pub(super) standing: Standing,
}

impl Made<'_> {
    /// The entry that this message was first encrypted as.
    pub(super) fn first_entry(&self) -> EntryId {
        match self.content {
            Content::Application { message } => flags::first_entry(message).unwrap_or(self.id),
            _ => self.id,
        }
    }

    /// The id that it would have if it claimed no earlier entry.
    fn own_id(&self) -> MessageId {
        MessageId::new(self.author.map_or(&[], ClientId::as_bytes), &self.id)
    }

    /// Needs no key, so it is known for a message that cannot be decrypted, too.
    pub(super) fn message_id(&self) -> MessageId {
        MessageId::new(self.author.map_or(&[], ClientId::as_bytes), &self.first_entry())
    }
}

impl BranchWork<'_> {
    fn recorded_rank(&self, made: &Made<'_>) -> Rank {
        match (made.place, made.index) {
            (Place::Branch { .. }, _) => Rank::UNDECIDED,
            (Place::Canonical { seq }, _) => Rank::at(self.record.message_number(seq), 0),
            (Place::Side { seq, .. }, Some(index)) => Rank::at(self.record.message_number(seq), index),
            (Place::Side { seq, .. }, None) => Rank::after(self.record.message_number(seq)),
        }
    }

    fn rank(&self, made: &Made<'_>) -> Result<Rank, Error> {
        let recorded = self.recorded_rank(made);
        if recorded == Rank::UNDECIDED {
            return Ok(recorded);
        }
        let reserved = reservations::find(self.db, &self.group, &short(&made.id))?;
        Ok(reserved.map_or(recorded, |reserved| reserved.min(recorded)))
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
        let sender = made.author.map(|author| author.as_bytes().to_vec()).unwrap_or_default();
        let flags = if let Content::Application { message } = made.content {
            flags::Flags::of(message)
        } else {
            Default::default()
        };
        let (group, claimed) = (AnyGroupId::from(&self.group), made.message_id());
        let header = timeline::header(&group, &sender, &body, flags, claimed.with_content(&body));
        let (id, original) = match history::find(self.db, &self.group, &claimed)? {
            None => (claimed, late::read(self.db, &self.group, &claimed)?),
            Some((_, number)) if rows::has_content(self.db, &group, timeline::clamp(number), &header.id)? => {
                return Ok(deletions::repeat_for_copy(
                    self.db,
                    &group,
                    &header.id,
                    timeline::clamp(made.epoch),
                )?);
            }
            // It is no copy of the message that it claims to repeat, so it is a message of its own.
            Some(_) if history::find(self.db, &self.group, &made.own_id())?.is_none() => {
                (made.own_id(), None)
            }
            Some(_) => return Ok(()),
        };
        if item.is_none() && original.as_ref().is_some_and(|late| late.is_read) {
            return Ok(());
        }
        let (place, rank, accepted_ms) = match original {
            Some(LateMessage { entry, seq, rank, accepted_ms, .. }) => {
                (Place::Side { entry, seq }, rank, accepted_ms)
            }
            None => (made.place, self.rank(made)?, self.accepted_ms(made.place)),
        };
        let (seq, epoch) = (self.fork.next_message, made.epoch);
        self.fork.next_message += 1;
        self.is_reordered |= history::next(self.db, &self.group, (rank, seq))?.is_some();
        let refusal = self.refusal(made, header.kind)?;
        if let Some((item, refusal)) = item.zip(refusal.as_ref()) {
            let mut failed = OutboxItem::new(item, OutboxKind::Message, body.clone());
            failed.special = Special::of(flags.has(flags::Flags::CONTENT), flags.has(flags::Flags::QUIET));
            self.note_failed(Vec::from_iter(failed.is_said().then_some(failed)), refusal);
        }
        let message = StoredMessage { seq, place, epoch, sender, item, body };
        let new = NewMessage {
            message,
            id,
            is_void: refusal.is_some() || self.is_void(made, header.kind)?,
            header,
            rank,
            flags,
            first_entry: item.map(|_| made.first_entry()),
            accepted_ms,
        };
        if !self.record.is_forgotten {
            messages::write(self.db, &self.group, std::slice::from_ref(&new))?;
        }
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
        let (is_original, rank) = (made.first_entry() == made.id, self.rank(made)?);
        let is_its_own = !is_original && history::find(self.db, &self.group, &made.own_id())?.is_some();
        let id = if is_its_own { made.own_id() } else { made.message_id() };
        let stored = history::find(self.db, &self.group, &id)?.filter(|_| rank != Rank::UNDECIDED);
        let has_it = is_read || stored.is_some();
        self.track_resends(made, recorded, has_it);
        if !has_it {
            self.report_if_without_leaf(made, recorded)?;
        }
        if let Some((Rank::UNDECIDED, number)) = stored {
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
        } else if stored.is_some() && self.has_lost_its_readers(made)? {
            messages::mark_for_resend(self.db, &self.group, &id)?;
        } else if let Some((old, number)) = stored
            && !self.may_be_void_since(made, old)?
        {
            messages::confirm(self.db, &self.group, number)?;
        }
        if let Some(stored) = stored.filter(|_| !is_original && !recorded.is_late) {
            self.judge_resent_deletion(made, stored)?;
        }
        // The first copy in the log decides whether the message counts.
        if let Some((_, number)) = stored.filter(|(old, _)| *old == rank || *old >= self.recorded_rank(made))
        {
            let kind = messages::kind(self.db, &self.group, number)?;
            let refusal = self.refusal(made, kind)?;
            if let Some(refusal) = &refusal {
                let own = messages::own_at(self.db, &self.group, (rank, number))?;
                self.note_failed(own, refusal);
            }
            if kind == Kind::Deletion && refusal.is_none() {
                self.judge_deletion(made, (rank, number))?;
            }
            let is_void = refusal.is_some()
                || recorded.author_device == AuthorDevice::Retired
                || self.is_void(made, kind)?;
            timeline::decided(self.db, &(&self.group).into(), timeline::clamp(number), is_void)?;
        }
        stored.map_or(Ok(()), |(_, number)| self.repeat_for_newcomers(made, number))
    }

    /// Whether a message with this rank is from an earlier membership, and its sender's last removal has spared no posts. A device that was
    /// out in between has skipped what may have listed the message, so it calls it neither sent nor failed.
    fn may_be_void_since(&self, made: &Made<'_>, rank: Rank) -> Result<bool, Error> {
        let stay_end = self.record.last_stay_end;
        let is_earlier = stay_end > 0 && rank <= Rank::after(self.record.message_number(stay_end));
        made.author.filter(|_| is_earlier).map_or(Ok(false), |author| Ok(!self.are_posts_spared(author)?))
    }

    /// Sends an own deletion or edit again if the log has members who cannot decrypt it, and may have its target.
    fn repeat_for_newcomers(&self, made: &Made<'_>, number: u64) -> Result<(), Error> {
        if self.late_author(made).is_none() {
            return Ok(());
        }
        // Any member may get another copy of a deleted message.
        let is_deletion = deletions::is_own(self.db, &self.group, number)?;
        let may_have_target = match deletions::target_of_own_edit(self.db, &self.group, number)? {
            // A member who was removed between the original and the edit must not read the edit.
            Some((place, epoch)) => {
                self.state_of_message(place, epoch)?.filter(|of| !self.descends(&made.parent, of))
            }
            None if is_deletion => Some(self.record.state_id()),
            None => return Ok(()),
        };
        let head = self.roster(Some(self.record.state_id()))?;
        let fork = self.roster(self.line(&made.parent).find(|state| self.is_in_log(state)))?;
        let resends = match (self.roster(Some(made.parent))?, self.roster(may_have_target)?, head) {
            (Some(readers), Some(others), Some(head)) => {
                let missing = |of: &Roster| {
                    let (head, readers) = (head.ids(), readers.ids());
                    Vec::from_iter(
                        of.ids()
                            .into_iter()
                            .filter(|id| head.contains(id) && !readers.contains(id))
                            .map(<[u8]>::to_vec),
                    )
                };
                // An edit must not reach somebody whom its branch has removed, and who stays.
                let stays = |id: &Vec<u8>| self.decided_roster().is_none_or(|log| includes(log, id));
                match is_deletion {
                    true => !missing(&others).is_empty(),
                    false => {
                        missing(&others).iter().any(stays)
                            && fork.is_some_and(|fork| !missing(&fork).iter().any(stays))
                    }
                }
            }
            _ => is_deletion,
        };
        Ok(deletions::place_late(self.db, &self.group, number, self.record.epoch, resends)?)
    }

    /// The state that a stored message was encrypted in, if this client still knows it.
    fn state_of_message(&self, place: Place, epoch: u64) -> Result<Option<StateId>, Error> {
        Ok(match place {
            Place::Branch { entry } | Place::Side { entry, .. } => self.node(&entry)?.map(|node| node.parent),
            Place::Canonical { .. } => {
                let of_epoch = self.nodes.values().filter(|node| node.epoch == epoch);
                of_epoch.map(|node| node.id.as_state()).find(|state| self.is_in_log(state))
            }
        })
    }

    /// The author of a message that the log has placed, and that was not made in the state at its head. One from an earlier state of the log is
    /// recorded as an ordinary entry.
    pub(super) fn late_author<'m>(&self, made: &Made<'m>) -> Option<&'m ClientId> {
        made.author
            .filter(|_| !matches!(made.place, Place::Branch { .. }) && made.parent != self.record.state_id())
    }

    /// Why a message that the log has placed does not count, although its author may still have a leaf.
    fn refusal(&self, made: &Made<'_>, kind: Kind) -> Result<Option<Unsent>, Error> {
        let author = made.author.filter(|_| !matches!(made.place, Place::Branch { .. }));
        let is_out = match made.standing {
            Standing::Unknown => author.is_some_and(|author| self.is_banned(author.as_bytes())),
            Standing::Permitted | Standing::Admin => false,
            Standing::Lapsed => !kind.is_item() && self.listed(made)?.is_none(),
            Standing::Banned => true,
        };
        if is_out {
            return Ok(Some(Unsent::NotMember));
        }
        Ok(self.lacks_recipient(made)?.then_some(Unsent::NoRecipient))
    }

    /// Whether the log has placed a message of a direct conversation behind the other person's departure, which has not listed it.
    fn lacks_recipient(&self, made: &Made<'_>) -> Result<bool, Error> {
        let is_direct = direct::random_part(self.group.as_bytes()).is_some();
        let Some(author) = self.late_author(made).filter(|_| is_direct) else { return Ok(false) };
        let is_other = |member: &[u8]| person_of(member) != person_of(author.as_bytes());
        Ok(changes::departed(self.db, &self.group)?.iter().any(|member| is_other(member))
            && self.listed(made)?.is_none()
            && self
                .roster(Some(self.record.state_id()))?
                .is_some_and(|head| !head.ids().into_iter().any(is_other)))
    }

    /// Whether the log has placed a message behind its sender's removal, which has neither listed nor [spared](super::departures) it. Somebody
    /// who was added on the message's branch is no member of the log's state either, but was not removed.
    pub(super) fn is_void(&self, made: &Made<'_>, kind: Kind) -> Result<bool, Error> {
        let aside = made.author.filter(|_| matches!(made.place, Place::Side { .. }));
        let Some(author) = aside.or(self.late_author(made)).filter(|_| !made.has_signed_out) else {
            return Ok(false);
        };
        Ok(self.was_removed_since(author.as_bytes(), &made.parent)?
            && self.listed(made)?.is_none()
            && !self.follows_lost_removal(author, made)?
            && !self.has_outlasted_removal(author, made, kind)?
            && !(self.are_posts_spared(author)? && kind.is_item()))
    }

    /// Whether the log has removed a member after `state`, or after the state at which its branch begins.
    pub(super) fn was_removed_since(&self, member: &[u8], state: &StateId) -> Result<bool, Error> {
        let Some(removed_in) = changes::departure(self.db, &self.group, member)? else {
            return Ok(false);
        };
        let is_in_log = |node: &&KnownEntry| node.verdict.is_some_and(|verdict| !verdict.dead);
        let fork = self.line(state).find_map(|state| self.nodes.get(&state).filter(is_in_log));
        let is_out = |head: Roster| !head.ids().contains(member);
        match fork {
            // A new invitation since then changes nothing: the sender has read its removal, and shows the message as failed.
            Some(fork) => Ok(fork.epoch < removed_in),
            // It is not known where the branch of a former state begins.
            None if self.nodes.get(state).is_some_and(|node| node.epoch < removed_in) => Ok(true),
            None => Ok(self.roster(Some(self.record.state_id()))?.is_some_and(is_out)),
        }
    }
}
