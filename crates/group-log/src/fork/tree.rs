//! A gateway's branches of one group: a tree of entries rooted in the canonical chain. No entry is
//! overwritten, or dropped before the log has it, because every entry that this or another gateway may have
//! confirmed to a client must reach the log.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    content::GroupKind,
    fork::{
        facts::{GatewayId, LeafId, validate_branch_content},
        obligations::covers,
        part::ReportPart,
        report::Report,
        state::{BranchEntry, Dead, Recorded},
        view::ForkView,
    },
    ids::{EntryId, StateId},
    limits::{MAX_BRANCH_ENTRIES, MAX_REPORT_BYTES},
    refusal::Refusal,
    view::ReadError,
};

/// The branch entries that a gateway has accepted or received, whether or not the log records them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BranchTree {
    entries: BTreeMap<EntryId, BranchEntry>,
    /// Commits by the state they were made in.
    commits: BTreeMap<StateId, BTreeSet<EntryId>>,
    /// The entries in the order in which they were inserted, which is causal.
    arrivals: Vec<EntryId>,
}

/// Why this gateway currently rejects an entry on a branch. A client must not drop a pending commit because
/// of it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BranchRefusal {
    /// This kind of group does not support branches.
    #[error("a group of kind {got:?} is unavailable without a quorum: try again later")]
    WrongKind {
        /// The group's kind.
        got: GroupKind,
    },
    /// The group was closed.
    #[error("the group was closed by entry {closed_seq}: create a new group")]
    GroupClosed {
        /// Sequence number of the entry that closed it.
        closed_seq: u64,
    },
    /// The entry is invalid on any branch.
    #[error(transparent)]
    Impossible(#[from] Refusal),
    /// This gateway does not know the entry's parent state.
    #[error("state {parent} is not known here: upload the entries that lead to it first")]
    UnknownParent {
        /// The state.
        parent: StateId,
    },
    /// The branch forks before the position that this gateway promised.
    #[error(
        "the branch forks at epoch {got}, but this gateway accepts no branch before epoch {promised}: \
         continue from the log"
    )]
    BelowPromise {
        /// Epoch after the position that was promised.
        promised: u64,
        /// Epoch of the nearest canonical ancestor.
        got: u64,
    },
    /// The entry builds on a branch that has already lost.
    #[error("entry {seq} records that the branch lost: continue from the log")]
    DeadBranch {
        /// Sequence number of the mark that records the loss.
        seq: u64,
    },
    /// Another commit follows the same state.
    #[error(
        "commit {child} has the same parent state: process it, but keep this commit until the log decides"
    )]
    NotALeaf {
        /// The other commit.
        child: EntryId,
    },
    /// Removals are owed.
    #[error("{} members must be removed first: create a commit that removes them", owed.len())]
    RemoveFirst {
        /// The members that the next commit must remove.
        owed: Vec<LeafId>,
    },
    /// The store is full.
    #[error("the branch store has reached its limit of {limit} {what}: try again when the quorum is back")]
    Full {
        /// What is being counted: entries or bytes.
        what: &'static str,
        /// The limit.
        limit: u64,
    },
}

/// What a gateway can say about a state it knows.
struct Ancestry {
    /// Epoch of the nearest canonical ancestor.
    anchor_epoch: u64,
    /// The state itself is canonical.
    is_canonical: bool,
    /// An entry that puts it, or an ancestor, aside.
    dead: Option<u64>,
}

impl BranchTree {
    /// Creates an empty tree.
    pub fn new() -> Self {
        BranchTree::default()
    }

    /// An entry of the tree.
    pub fn get(&self, id: &EntryId) -> Option<&BranchEntry> {
        self.entries.get(id)
    }

    /// Entries, by id.
    pub fn iter(&self) -> impl Iterator<Item = (&EntryId, &BranchEntry)> {
        self.entries.iter()
    }

    /// The entries that are commits.
    pub fn commits(&self) -> impl Iterator<Item = (&EntryId, &BranchEntry)> {
        self.commits.values().flatten().filter_map(|id| self.entries.get_key_value(id))
    }

    /// Entries in the tree.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns `true` if the tree has no entries.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Inserts an entry that this gateway accepted, or received from another gateway or a client, regardless
    /// of its outcome. Returns `true` if it is new. Its ancestors must be known back to the log, because an
    /// entry that can never be reported would block all of this gateway's acknowledgements.
    pub fn insert<V: ForkView>(
        &mut self,
        view: &V,
        entry: BranchEntry,
    ) -> Result<Result<bool, BranchRefusal>, ReadError<V::Error>> {
        let id = entry.id();
        if self.entries.contains_key(&id) || view.recorded(&id)?.is_some() {
            return Ok(Ok(false));
        }
        if let Err(refusal) = self.check(view, &entry)? {
            return Ok(Err(refusal));
        }
        if entry.is_commit() {
            self.commits.entry(entry.parent).or_default().insert(id);
        }
        self.entries.insert(id, entry);
        self.arrivals.push(id);
        Ok(Ok(true))
    }

    /// Checks whether [`insert`](Self::insert) would accept a new entry. For a gateway that stores
    /// application messages elsewhere.
    pub fn check<V: ForkView>(
        &self,
        view: &V,
        entry: &BranchEntry,
    ) -> Result<Result<(), BranchRefusal>, ReadError<V::Error>> {
        if let Err(refusal) = validate_branch_content(&entry.content, &entry.facts) {
            return Ok(Err(refusal.into()));
        }
        // Whatever is in the tree came in this way: so the parent alone tells.
        let in_tree = self.entries.get(&entry.parent.into()).is_some_and(BranchEntry::is_commit);
        if !in_tree && !leads_to_state(view.recorded(&entry.parent.into())?) {
            return Ok(Err(BranchRefusal::UnknownParent { parent: entry.parent }));
        }
        if self.entries.len() >= MAX_BRANCH_ENTRIES {
            return Ok(Err(BranchRefusal::Full { what: "entries", limit: MAX_BRANCH_ENTRIES as u64 }));
        }
        Ok(Ok(()))
    }

    /// Drops and returns the entries that the log records at or below its stable position. Every gateway and
    /// client gets those from the log.
    pub fn prune<V: ForkView>(&mut self, view: &V) -> Result<Vec<EntryId>, ReadError<V::Error>> {
        let stable = view.fork()?.stable;
        let mut settled = Vec::new();
        for id in self.entries.keys() {
            match view.recorded(id)? {
                Some(Recorded::Canonical { seq, .. } | Recorded::Dead(Dead { seq, .. })) if seq <= stable => {
                    settled.push(*id);
                }
                _ => {}
            }
        }
        for id in &settled {
            let Some(entry) = self.entries.remove(id) else { continue };
            if let Some(siblings) = self.commits.get_mut(&entry.parent) {
                siblings.remove(id);
                if siblings.is_empty() {
                    self.commits.remove(&entry.parent);
                }
            }
        }
        self.arrivals.retain(|id| self.entries.contains_key(id));
        Ok(settled)
    }

    /// Checks whether this gateway may accept an entry on a branch. `view` is its replica of the canonical
    /// log, and `promised` is the position below which it promised not to fork. A previously accepted entry
    /// is accepted again. After `Ok`, the caller must insert the entry and make it durable before responding.
    pub fn admit<V: ForkView>(
        &self,
        view: &V,
        promised: u64,
        entry: &BranchEntry,
    ) -> Result<Result<(), BranchRefusal>, ReadError<V::Error>> {
        let missing = ReadError::Missing { what: "the head of a group with branches" };
        let head = view.head()?.ok_or(missing)?;
        if head.kind != GroupKind::Demls {
            return Ok(Err(BranchRefusal::WrongKind { got: head.kind }));
        }
        if let Some(closed_seq) = head.closed {
            return Ok(Err(BranchRefusal::GroupClosed { closed_seq }));
        }
        if let Err(refusal) = validate_branch_content(&entry.content, &entry.facts) {
            return Ok(Err(refusal.into()));
        }
        let id = entry.id();
        let Some(Ancestry { anchor_epoch, is_canonical, dead }) = self.ancestry(view, &entry.parent)? else {
            return Ok(Err(BranchRefusal::UnknownParent { parent: entry.parent }));
        };
        let dead = dead.or(self.dead_at(view, &id)?);
        if let Some(seq) = dead {
            return Ok(Err(BranchRefusal::DeadBranch { seq }));
        }
        if self.entries.contains_key(&id) || view.recorded(&id)?.is_some() {
            return Ok(Ok(()));
        }
        let promised_epoch = match promised {
            0 => head.first_epoch,
            seq => crate::rules::record(view, seq)?.epoch_after,
        };
        if anchor_epoch < promised_epoch {
            let refusal = BranchRefusal::BelowPromise { promised: promised_epoch, got: anchor_epoch };
            return Ok(Err(refusal));
        }
        if entry.is_commit()
            && let Some(child) = self.known_child(view, &entry.parent, anchor_epoch, is_canonical)?
        {
            return Ok(Err(BranchRefusal::NotALeaf { child }));
        }
        let fork = view.fork()?;
        // A message has no facts, so it covers nothing that is owed.
        if is_canonical && !covers(&fork, &entry.facts) {
            return Ok(Err(BranchRefusal::RemoveFirst { owed: fork.owed.into_iter().collect() }));
        }
        Ok(Ok(()))
    }

    /// A commit that follows the state: in the canonical chain, or on a branch that has not lost. One that has lost is in nobody's way.
    fn known_child<V: ForkView>(
        &self,
        view: &V,
        parent: &StateId,
        epoch: u64,
        is_canonical: bool,
    ) -> Result<Option<EntryId>, ReadError<V::Error>> {
        if is_canonical && let Some(commit) = view.commit_ending(epoch)? {
            return Ok(Some(commit.state_id.into()));
        }
        for child in self.commits.get(parent).into_iter().flatten() {
            if self.dead_at(view, child)?.is_none() {
                return Ok(Some(*child));
            }
        }
        Ok(None)
    }

    /// Follows a state to the canonical chain, or gives nothing if the way there is not known.
    fn ancestry<V: ForkView>(
        &self,
        view: &V,
        state: &StateId,
    ) -> Result<Option<Ancestry>, ReadError<V::Error>> {
        let mut at = *state;
        let mut is_canonical = true;
        // Ids are hashes of their parents, so there is no way round in a circle.
        loop {
            match view.recorded(&at.into())? {
                Some(Recorded::Canonical { epoch, is_state: true, .. }) => {
                    return Ok(Some(Ancestry { anchor_epoch: epoch, is_canonical, dead: None }));
                }
                Some(Recorded::Dead(Dead { seq, anchor_epoch, is_state: true, .. })) => {
                    return Ok(Some(Ancestry { anchor_epoch, is_canonical: false, dead: Some(seq) }));
                }
                Some(_) => return Ok(None),
                None => {}
            }
            match self.entries.get(&at.into()) {
                Some(entry) if entry.is_commit() => at = entry.parent,
                _ => return Ok(None),
            }
            is_canonical = false;
        }
    }

    fn dead_at<V: ForkView>(&self, view: &V, id: &EntryId) -> Result<Option<u64>, ReadError<V::Error>> {
        Ok(match view.recorded(id)? {
            Some(Recorded::Dead(dead)) => Some(dead.seq),
            _ => None,
        })
    }

    /// Returns the entries that the log does not record. While there are any, the gateway acknowledges
    /// nothing.
    pub fn unrecorded<V: ForkView>(&self, view: &V) -> Result<Vec<EntryId>, ReadError<V::Error>> {
        let mut unrecorded = Vec::new();
        for id in self.entries.keys() {
            if view.recorded(id)?.is_none() {
                unrecorded.push(*id);
            }
        }
        Ok(unrecorded)
    }

    /// Returns the reports to send: every entry that the log does not record, in arrival order, split by
    /// [`ReportPart`]. If there are no such entries, returns one empty report so that the cluster does not
    /// wait for this gateway.
    pub fn reports<V: ForkView>(
        &self,
        view: &V,
        gateway: GatewayId,
    ) -> Result<Vec<Report>, ReadError<V::Error>> {
        let (mut reports, mut part) = (Vec::new(), ReportPart::new(MAX_REPORT_BYTES));
        for (id, entry) in self.arrivals.iter().filter_map(|id| self.entries.get_key_value(id)) {
            while view.recorded(id)?.is_none() && !part.push(view, entry)? {
                let full = std::mem::replace(&mut part, ReportPart::new(MAX_REPORT_BYTES));
                reports.push(Report { gateway, entries: full.into_entries(), complete: false });
            }
        }
        reports.push(Report { gateway, entries: part.into_entries(), complete: true });
        Ok(reports)
    }
}

fn leads_to_state(recorded: Option<Recorded>) -> bool {
    match recorded {
        Some(Recorded::Canonical { is_state, .. } | Recorded::Dead(Dead { is_state, .. })) => is_state,
        None => false,
    }
}
