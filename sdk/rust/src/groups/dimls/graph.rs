//! The causal graph. A node is one epoch of one Send Group, and an edge is a PSK that a commit imported from
//! another Send Group. This module does no I/O.
//!
//! A commit can be processed once all of its PSKs are available. An owner imports the epochs of a Send Group
//! in increasing order, and only epochs that it has entered itself. The graph therefore has no cycles, and
//! obsolete PSKs can be distinguished from those that may still be needed.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// A member's index in the DGroup's sorted member list.
pub type Member = u16;

/// One epoch of one Send Group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Node {
    /// The owner of the Send Group.
    pub owner: Member,
    /// The epoch of that Send Group.
    pub epoch: u64,
}

/// Whether a commit that imports PSKs can be processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// All PSKs are available.
    Ready,
    /// This PSK is missing but may still become available.
    Waits(Node),
    /// This PSK can never become available, because this member is already past its epoch.
    Never(Node),
    /// An honest owner would not import this PSK: it is the owner's own, a duplicate, or older than one
    /// imported before.
    Refused(Node),
}

/// What one member knows about one Send Group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The newest epoch that this member has entered.
    entered: Option<u64>,
    /// The newest epoch that began with a new path of the owner: its last UPDATE.
    updated: u64,
    /// Who was in it in the newest epoch.
    members: BTreeSet<Member>,
    /// The newest epoch of each other Send Group that the owner has taken.
    taken: BTreeMap<Member, u64>,
    /// Nothing of it will be entered any more.
    gone: bool,
}

/// The graph as one member sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Graph {
    groups: Vec<Row>,
    /// Epochs whose PSK is held.
    held: BTreeSet<Node>,
}

impl Graph {
    /// Creates the graph for a new DGroup with `members` members.
    pub fn new(members: usize) -> Self {
        Graph { groups: vec![Row::default(); members], held: BTreeSet::new() }
    }

    /// Restores a stored graph.
    pub fn from_rows(groups: Vec<Row>, held: impl IntoIterator<Item = Node>) -> Self {
        Graph { groups, held: held.into_iter().collect() }
    }

    /// Returns the data to store for one Send Group.
    pub fn row(&self, owner: Member) -> Option<&Row> {
        self.group(owner)
    }

    fn group(&self, member: Member) -> Option<&Row> {
        self.groups.get(usize::from(member))
    }

    /// Decides whether a commit by `from` that imports `needs` can be processed.
    pub fn judge(&self, from: Member, needs: &[Node]) -> Verdict {
        let mut seen = BTreeSet::new();
        let mut waits = None;
        let Some(group) = self.group(from) else { return Verdict::Ready };
        for need in needs {
            let known = self.group(need.owner);
            let old = group.taken.get(&need.owner).is_some_and(|taken| need.epoch <= *taken);
            let (Some(known), false, true, true) = (known, old, need.owner != from, seen.insert(need.owner))
            else {
                return Verdict::Refused(*need);
            };
            if self.held.contains(need) {
                continue;
            }
            if known.entered.is_some_and(|entered| need.epoch <= entered) {
                return Verdict::Never(*need);
            }
            waits = waits.or(Some(*need));
        }
        waits.map_or(Verdict::Ready, Verdict::Waits)
    }

    /// Records that this member has entered `node` and now has its PSK. `update` is true if the commit had a
    /// path. `members` is the Send Group's new membership, and `took` lists the PSKs that the commit
    /// imported.
    pub fn enter(&mut self, node: Node, update: bool, members: BTreeSet<Member>, took: &[Node]) {
        let Some(group) = self.groups.get_mut(usize::from(node.owner)) else { return };
        group.entered = Some(node.epoch);
        if update {
            group.updated = node.epoch;
        }
        group.members = members;
        group.gone = false;
        for taken in took {
            let newest = group.taken.entry(taken.owner).or_default();
            *newest = (*newest).max(taken.epoch);
        }
        self.held.insert(node);
    }

    /// Records that this member enters no further epochs of this Send Group unless it is added again.
    pub fn leave(&mut self, owner: Member) {
        if let Some(group) = self.groups.get_mut(usize::from(owner)) {
            group.gone = true;
        }
    }

    /// Returns the epochs that `me` should import into its own Send Group, whose members will be `with`.
    ///
    /// The result has the newest epoch of each other Send Group with an UPDATE that `me` has not imported,
    /// provided that all of `with` are in that epoch and so can have its PSK.
    pub fn importable(&self, me: Member, with: &BTreeSet<Member>) -> Vec<Node> {
        let Some(own) = self.group(me) else { return Vec::new() };
        let takes = |owner: Member, group: &Row| {
            let node = Node { owner, epoch: group.entered? };
            let fresh = group.updated > own.taken.get(&owner).copied().unwrap_or(0);
            let sound = owner != me && with.contains(&owner) && with.is_subset(&group.members);
            (fresh && sound && self.held.contains(&node)).then_some(node)
        };
        (0..).zip(&self.groups).filter_map(|(owner, group)| takes(owner, group)).collect()
    }

    /// Returns the PSKs that can be deleted: those for which every other member in `active` has imported the
    /// same epoch or a newer one, and those beyond the newest `keep` of each Send Group.
    pub fn deletable(&self, active: &BTreeSet<Member>, keep: usize) -> Vec<Node> {
        let mut deletable = Vec::new();
        for (owner, group) in (0..).zip(&self.groups) {
            let all: Vec<Node> = self.held_of(owner).collect();
            let done = active
                .iter()
                .filter(|taker| **taker != owner)
                .filter_map(|taker| self.group(*taker))
                .map(|taker| taker.taken.get(&owner).copied().unwrap_or(0))
                .min();
            let surplus = all.len().saturating_sub(keep);
            deletable.extend(all.into_iter().enumerate().filter_map(|(index, node)| {
                // The newest epoch is what this member itself takes next.
                let current = group.entered == Some(node.epoch) && !group.gone;
                let unneeded = done.is_some_and(|done| node.epoch <= done) && !current;
                (unneeded || index < surplus).then_some(node)
            }));
        }
        deletable
    }

    fn held_of(&self, owner: Member) -> impl Iterator<Item = Node> {
        let from = Node { owner, epoch: 0 };
        self.held.range(from..=Node { owner, epoch: u64::MAX }).copied()
    }

    /// Records that the PSK of `node` was deleted.
    pub fn forget(&mut self, node: Node) {
        self.held.remove(&node);
    }

    /// Returns the newest epoch of `owner`'s Send Group that this member has entered.
    pub fn entered(&self, owner: Member) -> Option<u64> {
        self.group(owner)?.entered
    }

    /// Returns the epoch that `owner`'s last UPDATE started.
    pub fn updated(&self, owner: Member) -> u64 {
        self.group(owner).map_or(0, |group| group.updated)
    }

    /// Returns the newest epoch of `of`'s Send Group that `by` has imported into its own.
    pub fn taken(&self, by: Member, of: Member) -> Option<u64> {
        self.group(by)?.taken.get(&of).copied()
    }

    /// Returns the members of `owner`'s Send Group in the newest epoch that this member has entered.
    pub fn members(&self, owner: Member) -> BTreeSet<Member> {
        self.group(owner).map(|group| group.members.clone()).unwrap_or_default()
    }
}

#[cfg(test)]
#[path = "graph_tests.rs"]
mod tests;
