//! Messages that this client cannot decrypt.
//!
//! Invariant: a late one arrives, because its author sends it again, or is reported as missed once that author or this client is out of the
//! group. One that was written without the new leaf of a returning member is reported at once.

use std::collections::BTreeSet;

use group_log::{
    Content,
    flags::Flags,
    merge::{AuthorDevice, Standing},
};

use super::{history::Recorded, process::Made, standing::includes, work::BranchWork};
use crate::{
    error::Error,
    limits::MAX_AWAITED_RESENDS,
    model::Place,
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

    /// The log has recorded a message that this client lacks. If this member has returned after a removal, the message was written for its
    /// old leaf, whose keys are deleted, or without it, because a post does not wait for an addition.
    pub(super) fn report_if_without_leaf(
        &mut self,
        made: &Made<'_>,
        recorded: Recorded,
    ) -> Result<(), Error> {
        let (Place::Canonical { seq } | Place::Side { seq, .. }) = made.place else { return Ok(()) };
        let is_quiet =
            matches!(made.content, Content::Application { message } if Flags::of(message).has(Flags::QUIET));
        if !(recorded.is_late || is_quiet)
            && (self.record.has_yet_to_enter_log() || made.epoch < self.record.joined_epoch)
            && counts(made, recorded)
            && self.record.status != Status::Joining
            && !self.states.contains(&made.parent)
            && changes::departure(self.db, &self.group, &timeline::own_id(self.db)?)?.is_some()
        {
            self.tell_missed(seq, seq);
        }
        Ok(())
    }

    /// Reports the marks with messages that can no longer arrive.
    pub(super) fn report_lost_resends(&mut self) {
        let (mut awaited, mut marks) = (std::mem::take(&mut self.fork.awaited_resends), BTreeSet::new());
        if let Some(log) = self.decided_roster().filter(|_| self.follows_roster()) {
            marks.extend(awaited.extract_if(.., |of| !includes(log, &of.author.0)).map(|of| of.seq));
        }
        let room = if self.record.has_ended() { 0 } else { MAX_AWAITED_RESENDS };
        marks.extend(awaited.drain(..awaited.len().saturating_sub(room)).map(|of| of.seq));
        self.fork.awaited_resends = awaited;
        marks.into_iter().for_each(|seq| self.tell_missed(seq, seq));
    }
}
