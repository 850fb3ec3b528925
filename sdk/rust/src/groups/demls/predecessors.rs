//! Keeps a message behind those that its sender had read, when the log may record them later.
//!
//! The sender first commits a list of its undecided messages. Where the log records that commit, readers reserve their positions.
//! Invariant: with each message, the lists on the way to a state have all undecided ones that precede it, in their order.

use std::collections::{BTreeMap, BTreeSet};

use group_log::{
    Content, EntryId, StateId,
    fork::{BranchEntry, LogEntry},
};

use super::work::BranchWork;
use crate::{
    error::Error,
    model::predecessors::{self, ShortId, short},
    store::{
        branch_entries::{self, Undecided},
        reservations,
    },
};

/// An undecided entry, with the messages that a new list has to name for it.
pub(crate) struct Unlisted {
    pub(crate) entry: Undecided,
    ids: Vec<ShortId>,
}

impl BranchWork<'_> {
    /// The undecided entries that no list on the way to `state` covers, in their order of arrival.
    pub(crate) fn unlisted(&self, state: &StateId) -> Result<Vec<Unlisted>, Error> {
        let line: BTreeSet<_> = self.line(state).map(EntryId::from).collect();
        let (mut covered, mut unlisted) = (BTreeSet::new(), Vec::new());
        for entry in branch_entries::undecided(self.db, &self.group, 0, u32::MAX as usize)? {
            // The messages that follow another branch's list also follow what it names.
            let ids = if entry.is_commit { self.kept_list(&entry.id)? } else { vec![short(&entry.id)] };
            match line.contains(&entry.id) {
                true => covered.extend(ids),
                false => unlisted.push(Unlisted { entry, ids }),
            }
        }
        for Unlisted { ids, .. } in &mut unlisted {
            for id in std::mem::take(ids) {
                if covered.insert(id) && reservations::find(self.db, &self.group, &id)?.is_none() {
                    ids.push(id);
                }
            }
        }
        unlisted.retain(|unlisted| !unlisted.ids.is_empty());
        Ok(unlisted)
    }

    /// The `authenticated_data` of a commit in `state` that has nothing else to say. It is empty unless a message waits for a list.
    pub(super) fn list_predecessors(&self, state: &StateId) -> Result<Vec<u8>, Error> {
        let Some(last) = self.fork.list_up_to else { return Ok(Vec::new()) };
        let due = self.unlisted(state)?.into_iter().take_while(|unlisted| unlisted.entry.arrival <= last);
        Ok(predecessors::encode(due.flat_map(|unlisted| unlisted.ids)))
    }

    /// The log's entry `seq` records the commits with these lists. Must be called before its messages are read, because a site reports
    /// commits first, and they may be listed.
    pub(super) fn reserve_positions(&self, seq: u64, listed: &[ShortId]) -> Result<(), Error> {
        Ok(reservations::reserve(self.db, &self.group, self.record.message_number(seq), listed)?)
    }

    /// The same for the lost commits among the `ids` of a mark.
    pub(super) fn reserve_positions_of_mark(&self, mark: &LogEntry, ids: &[EntryId]) -> Result<(), Error> {
        let commits = mark.bodies.iter().filter(|body| body.is_commit());
        let (commits, mut listed): (BTreeMap<_, _>, _) =
            (commits.map(|body| (body.id(), body)).collect(), Vec::new());
        for id in ids {
            match commits.get(id) {
                Some(body) => listed.extend(list_in(body)),
                None if self.nodes.contains_key(&id.as_state()) => listed.extend(self.kept_list(id)?),
                None => {}
            }
        }
        self.reserve_positions(mark.seq, &listed)
    }

    /// The list of a commit that was read on a branch.
    fn kept_list(&self, commit: &EntryId) -> Result<Vec<ShortId>, Error> {
        let body = branch_entries::body(self.db, &self.group, commit)?;
        Ok(body.map(BranchEntry::try_from).transpose()?.as_ref().map(list_in).unwrap_or_default())
    }
}

fn list_in(entry: &BranchEntry) -> Vec<ShortId> {
    match &entry.content {
        Content::Commit(commit) => predecessors::of(&commit.message),
        _ => Vec::new(),
    }
}
