//! Restrictions that their author states again, because the gateway that has the first commit is out of reach.
//!
//! Invariant: each act of a decision counts once, at the place where the log first has any copy of it. Whoever has seen one copy has seen all.

use std::collections::{BTreeMap, BTreeSet};

use super::{Act, Decision, Handshake, Person, Purpose, Replica, Statement};
use crate::ids::EntryId;

/// How many repetitions a replica remembers, and how many acts they may have together. Any other counts as a new decision, which is the restrictive
/// choice.
const MAX_REPETITIONS: usize = 64;
const MAX_REPEATED_ACTS: usize = 512;

/// A handshake that has repeated some or all acts of an earlier one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Repetition {
    pub(super) original: EntryId,
    pub(super) copy: EntryId,
    pub(super) author: Person,
    pub(super) acts: BTreeSet<Act>,
}

/// An id that no entry has, so that older parties ignore it among the entries that a statement has seen.
pub(super) fn marker(mut original: EntryId) -> EntryId {
    original.0[31] = original.0[31].wrapping_add(1);
    original
}

impl Statement {
    /// Says that the statement only repeats removals and bans of an earlier commit by the same person.
    pub fn repeat(&mut self, original: EntryId) {
        if self.only_restricts() {
            self.seen.queued.extend([original, marker(original)]);
        }
    }

    fn original(&self) -> Option<EntryId> {
        let queued = &self.seen.queued;
        queued.iter().find(|id| queued.contains(&marker(**id))).copied().filter(|_| self.only_restricts())
    }

    fn only_restricts(&self) -> bool {
        (1..=MAX_REPEATED_ACTS).contains(&self.acts.len()) && !self.acts.iter().any(Act::allows)
    }
}

impl Replica {
    /// Drops the acts of a decision that another copy of it has made, and adds the copies of what it has seen.
    pub(super) fn count_once(&mut self, handshake: &Handshake, decision: &mut Decision) {
        let Purpose::Decision { author, statement, .. } = &handshake.purpose else { return };
        let (author, original) = (author.person(), statement.original());
        // If this copy is refused, another may still count.
        let counts = |act: &Act| {
            let roster = self.roster();
            roster.check_authority(&decision.author, act).and_then(|()| roster.check_target(act)).is_ok()
        };
        let repetition = original
            .filter(|_| !self.roster().is_too_old(&decision.seen) && decision.acts.iter().all(counts))
            .map(|original| Repetition {
                original,
                copy: handshake.entry,
                author: author.clone(),
                acts: decision.acts.clone(),
            });

        if original.is_some_and(|original| self.author_of(&original) == Some(author)) {
            decision.acts.clear();
        }
        let first = original.unwrap_or(handshake.entry);
        for earlier in self.repetitions.iter().filter(|of| of.original == first && of.author == *author) {
            decision.acts.retain(|act| !earlier.acts.contains(act));
        }
        let copies = self.copies_of_seen(decision);
        decision.seen.queued.extend(copies);

        self.repetitions.extend(repetition);
        while self.repetitions.len() > MAX_REPETITIONS
            || self.repetitions.iter().map(|of| of.acts.len()).sum::<usize>() > MAX_REPEATED_ACTS
        {
            // One member must not displace the repetitions of the others.
            let mut weights = BTreeMap::<&Person, usize>::new();
            for of in &self.repetitions {
                *weights.entry(&of.author).or_default() +=
                    of.acts.len() + MAX_REPEATED_ACTS / MAX_REPETITIONS;
            }
            let heaviest = weights.values().max();
            let Some(oldest) = self.repetitions.iter().position(|of| weights.get(&of.author) == heaviest)
            else {
                break;
            };
            self.repetitions.remove(oldest);
        }
    }

    /// Anybody can claim to repeat any entry, so a copy stands for its original only if both have the same author.
    fn copies_of_seen(&self, Decision { acts, seen, .. }: &Decision) -> Vec<EntryId> {
        if self.repetitions.is_empty() {
            return Vec::new();
        }
        let written = BTreeSet::from_iter(acts.iter().flat_map(Act::registers));
        let is_seen = |of: &&Repetition| {
            (seen.queued.contains(&of.original) || seen.queued.contains(&of.copy))
                && of.acts.iter().flat_map(Act::registers).any(|register| written.contains(&register))
        };
        let decisions =
            BTreeSet::from_iter(self.repetitions.iter().filter(is_seen).map(|of| (of.original, &of.author)));
        let copies = self.repetitions.iter().filter(|of| decisions.contains(&(of.original, &of.author)));
        let originals =
            decisions.iter().filter(|(original, author)| self.author_of(original) == Some(*author));
        copies.map(|of| of.copy).chain(originals.map(|(original, _)| *original)).collect()
    }
}
