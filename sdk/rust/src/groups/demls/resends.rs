//! Late messages that this client cannot decrypt. Only their authors can send them again.
//!
//! Invariant: each of them arrives, or is reported as missed once its author is out of the group.

use std::collections::BTreeSet;

use group_log::merge::{AuthorDevice, Standing};

use super::{history::Recorded, process::Made, standing::includes, work::BranchWork};
use crate::{limits::MAX_AWAITED_RESENDS, model::Place, store::AwaitedResend};

impl BranchWork<'_> {
    /// The log has recorded a message, which this client has or lacks.
    pub(super) fn track_resends(&mut self, made: &Made<'_>, recorded: Recorded, has_it: bool) {
        let (Some(author), entry) = (made.author, made.first_entry()) else { return };
        let counts = made.standing != Standing::Banned && recorded.author_device != AuthorDevice::Retired;
        let awaited = &mut self.fork.awaited_resends;
        match made.place {
            Place::Side { seq, .. } if recorded.is_late && counts && !has_it => {
                awaited.retain(|of| of.author.0 != author.as_bytes());
                awaited.push(AwaitedResend { author: author.into(), entry: entry.0, seq });
            }
            // A client resends in order, and before any new message.
            _ if !recorded.is_late => {
                awaited.retain(|of| {
                    of.author.0 != author.as_bytes() || (of.entry != entry.0 && entry != made.id)
                });
            }
            _ => {}
        }
    }

    /// Reports the marks with messages whose authors can no longer send.
    pub(super) fn report_lost_resends(&mut self) {
        let (mut awaited, mut marks) = (std::mem::take(&mut self.fork.awaited_resends), BTreeSet::new());
        if let Some(log) = self.decided_roster().filter(|_| self.follows_roster()) {
            marks.extend(awaited.extract_if(.., |of| !includes(log, &of.author.0)).map(|of| of.seq));
        }
        marks.extend(awaited.drain(..awaited.len().saturating_sub(MAX_AWAITED_RESENDS)).map(|of| of.seq));
        self.fork.awaited_resends = awaited;
        marks.into_iter().for_each(|seq| self.tell_missed(seq, seq));
    }
}
