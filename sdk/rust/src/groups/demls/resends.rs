//! Messages that this client cannot decrypt.
//!
//! Invariant: a late one arrives, because its author sends it again, or is reported as missed once that author's key or this client is out
//! of the group. One that was written for this person without this leaf is reported at once. Its author sends it again if nobody can read it.

use std::collections::BTreeSet;

use group_log::{
    Content,
    flags::Flags,
    merge::{AuthorDevice, Standing},
    person::person_of,
};

use super::{history::Recorded, process::Made, standing::includes, work::BranchWork};
use crate::{
    error::Error,
    limits::MAX_AWAITED_RESENDS,
    model::{ExternalJoinReason, MemberKey, Place},
    store::{AwaitedResend, Status, changes, timeline},
};

fn counts(made: &Made<'_>, recorded: Recorded) -> bool {
    made.standing != Standing::Banned && recorded.author_device != AuthorDevice::Retired
}

impl BranchWork<'_> {
    /// The log has recorded a message, which this client has or lacks.
    pub(super) fn track_resends(&mut self, made: &Made<'_>, recorded: Recorded, has_it: bool) {
        let Some(author) = made.author else { return };
        let (entry, awaited) = (made.first_entry().0, &mut self.fork.awaited_resends);
        let is_of_author = |of: &AwaitedResend| of.author.0 == author.as_bytes();
        match made.place {
            _ if has_it => awaited.retain(|of| !is_of_author(of) || of.entry != entry),
            // A copy may be that of an earlier message.
            _ if entry != made.id.0 && awaited.iter().any(is_of_author) => {}
            // A client resends in order, so the last message stands for all.
            Place::Side { seq, .. } if recorded.is_late && counts(made, recorded) => {
                awaited.retain(|of| !is_of_author(of));
                awaited.push(AwaitedResend { author: author.into(), entry, seq });
            }
            _ => {}
        }
    }

    /// The log has recorded a message that this client lacks. If this is a member's new device, or has returned after a removal, the
    /// message was written for an old leaf, or without one, because a post does not wait for an addition.
    pub(super) fn report_if_without_leaf(
        &mut self,
        made: &Made<'_>,
        recorded: Recorded,
    ) -> Result<(), Error> {
        let (Place::Canonical { seq } | Place::Side { seq, .. }) = made.place else { return Ok(()) };
        let is_quiet =
            matches!(made.content, Content::Application { message } if Flags::of(message).has(Flags::QUIET));
        if !(recorded.is_late || is_quiet)
            && (self.record.has_yet_to_enter_log()
                || !self.follows_roster()
                || made.epoch < self.record.joined_epoch)
            && counts(made, recorded)
            && self.record.status != Status::Joining
            && !self.states.contains(&made.parent)
            && self.was_member_before()?
        {
            self.tell_missed(seq, seq);
        }
        Ok(())
    }

    /// Whether this person is known to have been in the group before this leaf.
    fn was_member_before(&self) -> Result<bool, Error> {
        let me = timeline::own_id(self.db)?;
        Ok(self.record.join_reason == Some(ExternalJoinReason::OwnGroup)
            || self.record.inviter.as_ref().is_some_and(|by| person_of(&by.0) == person_of(&me))
            || changes::departure(self.db, &self.group, &me)?.is_some())
    }

    /// Whether the log has recorded an own message behind the replacement of every other person's devices that could read it. False if
    /// somebody has joined since, because they could read a copy.
    pub(super) fn has_lost_its_readers(&self, made: &Made<'_>) -> Result<bool, Error> {
        let Some(author) = self.late_author(made) else { return Ok(false) };
        if author.as_bytes() != timeline::own_id(self.db)? {
            return Ok(false);
        }
        let (Some(readers), Some(head)) =
            (self.roster(Some(made.parent))?, self.roster(Some(self.record.state_id()))?)
        else {
            return Ok(false);
        };
        let is_other = |key: &&MemberKey| person_of(&key.member) != person_of(author.as_bytes());
        let people = BTreeSet::from_iter(readers.keys().map(|key| person_of(&key.member)));
        let is_new_device =
            |key: &MemberKey| !readers.contains(key) && people.contains(person_of(&key.member));
        Ok(head.keys().any(|key| is_other(&key)) && head.keys().filter(is_other).all(is_new_device))
    }

    /// Reports the marks with messages that can no longer arrive.
    pub(super) fn report_lost_resends(&mut self) {
        let (mut awaited, mut marks) = (std::mem::take(&mut self.fork.awaited_resends), BTreeSet::new());
        if let Some(log) = self.decided_roster().filter(|_| self.follows_roster()) {
            let is_gone = |of: &mut AwaitedResend| {
                !includes(log, &of.author.0) || self.record.rekeyed.contains(&of.author)
            };
            marks.extend(awaited.extract_if(.., is_gone).map(|of| of.seq));
        }
        let room = if self.record.has_ended() { 0 } else { MAX_AWAITED_RESENDS };
        marks.extend(awaited.drain(..awaited.len().saturating_sub(room)).map(|of| of.seq));
        self.fork.awaited_resends = awaited;
        marks.into_iter().for_each(|seq| self.tell_missed(seq, seq));
    }
}
