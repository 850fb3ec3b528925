//! The roster of a gateway that has decisions which are not in the log yet.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Act, Decision, MAX_CONCURRENT_WRITES, Notice, Register, Roster, Seen, register::Write};
use crate::ids::EntryId;

/// The fold over a gateway's replica of the log, and then over its queue. When a decision reaches the
/// replica, the gateway starts a new one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Provisional {
    pub(super) roster: Roster,
    pub(super) position: u64,
    /// The newest entries of the queue that write each register.
    writers: BTreeMap<Register, VecDeque<EntryId>>,
}

impl Provisional {
    /// Starts from the roster of the log up to the sequence number `position`.
    pub fn new(roster: Roster, position: u64) -> Self {
        Provisional { roster, position, writers: BTreeMap::new() }
    }

    /// Returns the roster that authorizes the gateway's clients.
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// Returns what a decision with these acts has seen, if the gateway accepts it now.
    pub fn seen(&self, acts: &BTreeSet<Act>) -> Seen {
        let writers = acts.iter().flat_map(Act::registers).filter_map(|register| self.writers.get(&register));
        Seen { position: self.position, queued: writers.flatten().copied().collect() }
    }

    /// Returns whether the queue has a decision about the register.
    pub fn is_queued(&self, register: &Register) -> bool {
        self.writers.contains_key(register)
    }

    /// Folds the next decision of the queue. The notices are provisional.
    pub fn push(&mut self, decision: &Decision) -> Vec<Notice> {
        // Also if it is refused here, because it may count when it reaches the log.
        for register in decision.acts.iter().flat_map(Act::registers) {
            let writers = self.writers.entry(register).or_default();
            writers.push_back(decision.entry);
            if writers.len() > MAX_CONCURRENT_WRITES {
                writers.pop_front();
            }
        }
        self.roster.merge(Write::QUEUED, decision)
    }
}
