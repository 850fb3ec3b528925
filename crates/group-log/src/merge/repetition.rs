//! Restrictions that their author states again, because the gateway that has the first commit is out of reach.
//!
//! Invariant: a decision counts once, at the place where the log first has any of its copies. Whoever has seen one copy has seen all.

use super::{Act, Decision, Handshake, Purpose, Replica, Statement, replica::Known};
use crate::ids::EntryId;

/// An id that no entry has. Older parties ignore it, and take the statement for a new decision.
fn marker(mut original: EntryId) -> EntryId {
    original.0[31] = original.0[31].wrapping_add(1);
    original
}

impl Statement {
    /// Says that the statement only repeats the removals and bans of an earlier commit by the same person.
    pub fn repeat(&mut self, original: EntryId) {
        if !self.acts.is_empty() && !self.acts.iter().any(Act::allows) {
            self.seen.queued.extend([original, marker(original)]);
        }
    }

    fn original(&self) -> Option<EntryId> {
        let queued = &self.seen.queued;
        let original = queued.iter().find(|id| queued.contains(&marker(**id)))?;
        (!self.acts.iter().any(Act::allows)).then_some(*original)
    }
}

impl Replica {
    /// Drops the restrictions of a decision that has been folded already. A repetition that comes first takes its original's id.
    pub(super) fn count_once(&mut self, handshake: &Handshake, decision: &mut Decision, is_canonical: bool) {
        let Purpose::Decision { author, statement, .. } = &handshake.purpose else { return };
        let entry = statement.original().unwrap_or(handshake.entry);
        if self.author_of(&entry) == Some(author.person()) {
            return decision.acts.retain(Act::allows);
        }
        // If this copy is refused, the original may still count.
        let counts = |act| self.roster().check_authority(&decision.author, act).is_ok();
        if entry != handshake.entry
            && self.known.iter().all(|known| known.entry != entry)
            && !self.roster().is_too_old(&decision.seen)
            && decision.acts.iter().all(counts)
        {
            decision.entry = entry;
            let (parent, author) = (handshake.parent, Some(author.person().clone()));
            self.known.push_back(Known { entry, parent, author, is_commit: true, is_canonical });
        }
    }
}
