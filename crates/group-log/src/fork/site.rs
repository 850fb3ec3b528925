//! Additional rules for a site: a gateway that accepts messages provisionally, possibly for weeks, whether or
//! not it can reach the cluster.

use std::collections::BTreeSet;

use crate::{
    fork::{
        facts::LeafId,
        state::{BranchEntry, Recorded},
        tree::{BranchRefusal, BranchTree},
        view::ForkView,
    },
    ids::{EntryId, StateId},
    view::ReadError,
};

/// Why a site does not accept an entry now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SiteRefusal {
    /// The sender must first catch up with the log or the branch, or commit a removal.
    #[error(transparent)]
    Branch(#[from] BranchRefusal),
    /// A member that could read the message was removed on another branch, which the cluster has not decided
    /// yet.
    #[error(
        "a member was removed on another branch: remove that member here too, or wait until the site has reported that branch"
    )]
    RemovalPending {
        /// The commit that made the removal.
        commit: EntryId,
    },
    /// The branch has too many commits. Clients store a limited number of states, and each commit on a branch
    /// adds one.
    #[error(
        "the branch has reached its limit of {limit} commits: only removals are accepted until the site has \
         reported it"
    )]
    TooManyCommits {
        /// The limit.
        limit: usize,
    },
}

/// The inputs of a site's decision, in addition to the group's log and branches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SiteRules {
    /// No canonical commit that produces a later epoch has removed a member.
    pub last_removal_epoch: u64,
    /// A branch with this many commits accepts only removals.
    pub max_commits: usize,
}

impl SiteRules {
    /// Creates the rules from their two fields.
    pub fn new(last_removal_epoch: u64, max_commits: usize) -> Self {
        Self { last_removal_epoch, max_commits }
    }

    /// Applies [`BranchTree::admit`], and also rejects any message readable by a member whose removal this
    /// site knows of.
    pub fn admit<V: ForkView>(
        &self,
        tree: &BranchTree,
        view: &V,
        promised: u64,
        entry: &BranchEntry,
    ) -> Result<Result<(), SiteRefusal>, ReadError<V::Error>> {
        self.admit_except(tree, view, promised, entry, &BTreeSet::new())
    }

    /// Like [`SiteRules::admit`], but no message waits for the removals of the `undone` commits, whose own
    /// branch has added those devices again.
    pub fn admit_except<V: ForkView>(
        &self,
        tree: &BranchTree,
        view: &V,
        promised: u64,
        entry: &BranchEntry,
        undone: &BTreeSet<EntryId>,
    ) -> Result<Result<(), SiteRefusal>, ReadError<V::Error>> {
        if let Err(refusal) = tree.admit(view, promised, entry)? {
            return Ok(Err(refusal.into()));
        }
        let id = entry.id();
        if tree.get(&id).is_some() || view.recorded(&id)?.is_some() {
            return Ok(Ok(()));
        }
        let branch = Branch::to(tree, view, &entry.parent)?
            .ok_or(ReadError::Missing { what: "a commit of a branch" })?;
        if entry.is_commit() {
            let is_refused = branch.commits.len() >= self.max_commits && entry.facts.removes.is_empty();
            return Ok(if is_refused {
                Err(SiteRefusal::TooManyCommits { limit: self.max_commits })
            } else {
                Ok(())
            });
        }
        if branch.anchor_epoch < self.last_removal_epoch {
            let refusal =
                BranchRefusal::BelowPromise { promised: self.last_removal_epoch, got: branch.anchor_epoch };
            return Ok(Err(refusal.into()));
        }
        let owed = view.fork()?.owed;
        if !owed.is_subset(&branch.removed) {
            return Ok(Err(BranchRefusal::RemoveFirst { owed: owed.into_iter().collect() }.into()));
        }
        for (commit, removal) in branch.missed_removals(tree, view, &entry.parent)? {
            match removal {
                Missed::Ahead => return Ok(Err(BranchRefusal::NotALeaf { child: commit }.into())),
                Missed::Elsewhere(leaves) if !leaves.is_empty() && !undone.contains(&commit) => {
                    return Ok(Err(SiteRefusal::RemovalPending { commit }));
                }
                Missed::Elsewhere(_) => {}
            }
        }
        Ok(Ok(()))
    }

    /// Returns the leaves for which a message in `state` gets [`SiteRefusal::RemovalPending`]. The site has to let
    /// any member remove them, or those without the permission could not send.
    pub fn pending_removals<V: ForkView>(
        tree: &BranchTree,
        view: &V,
        state: &StateId,
    ) -> Result<BTreeSet<LeafId>, ReadError<V::Error>> {
        let Some(branch) = Branch::to(tree, view, state)? else { return Ok(BTreeSet::new()) };
        let missed = branch.missed_removals(tree, view, state)?.into_iter();
        Ok(missed
            .flat_map(|(_, removal)| match removal {
                Missed::Ahead => BTreeSet::new(),
                Missed::Elsewhere(leaves) => leaves,
            })
            .collect())
    }
}

/// An undecided commit that removes leaves, and that a state does not build on.
enum Missed {
    /// It follows the state, so a sender only has to read on.
    Ahead,
    /// It is on another branch. If it loses, the group owes the removal of these leaves of the state.
    Elsewhere(BTreeSet<LeafId>),
}

/// The leaves whose removal the group will owe if this commit loses, other than the `removed` ones.
fn would_be_owed<V: ForkView>(
    view: &V,
    commit: &BranchEntry,
    removed: &BTreeSet<LeafId>,
) -> Result<BTreeSet<LeafId>, V::Error> {
    let mut owed = BTreeSet::new();
    if commit.facts.author.map_or(Ok(false), |author| view.is_member(&author))? {
        for leaf in commit.facts.removes.iter().filter(|leaf| !removed.contains(leaf)) {
            owed.extend(view.is_member(leaf)?.then_some(*leaf));
        }
    }
    Ok(owed)
}

/// The way from the log to a state.
struct Branch {
    /// The last state on it that the log records.
    anchor: StateId,
    /// Epoch of the last canonical state on it.
    anchor_epoch: u64,
    /// The commits after the anchor, and whom they remove.
    commits: BTreeSet<EntryId>,
    removed: BTreeSet<LeafId>,
}

impl Branch {
    /// `None` if the state follows an entry that the replica of the log has lost in a crash, and has not read again.
    fn to<V: ForkView>(
        tree: &BranchTree,
        view: &V,
        state: &StateId,
    ) -> Result<Option<Self>, ReadError<V::Error>> {
        let (mut anchor, mut commits, mut removed) = (*state, BTreeSet::new(), BTreeSet::new());
        loop {
            let anchor_epoch = match view.recorded(&anchor.into())? {
                Some(Recorded::Canonical { epoch, .. }) => epoch,
                Some(Recorded::Dead(dead)) => dead.anchor_epoch,
                None => {
                    let Some(commit) = tree.get(&anchor.into()) else { return Ok(None) };
                    commits.insert(anchor.into());
                    removed.extend(&commit.facts.removes);
                    anchor = commit.parent;
                    continue;
                }
            };
            return Ok(Some(Self { anchor, anchor_epoch, commits, removed }));
        }
    }

    /// `state` is the one that this branch leads to.
    fn missed_removals<V: ForkView>(
        &self,
        tree: &BranchTree,
        view: &V,
        state: &StateId,
    ) -> Result<Vec<(EntryId, Missed)>, ReadError<V::Error>> {
        let mut missed = Vec::new();
        for (commit, removal) in tree.commits() {
            let is_missed = !removal.facts.removes.is_empty() && !self.commits.contains(commit);
            if !is_missed || view.recorded(commit)?.is_some() {
                continue;
            }
            // Unless the log has left that branch behind.
            if let Some(before) = Branch::to(tree, view, &removal.parent)?
                && (before.anchor == *state || before.commits.contains(&(*state).into()))
                && view.commit_ending(before.anchor_epoch)?.is_none()
            {
                missed.push((*commit, Missed::Ahead));
            } else {
                missed.push((*commit, Missed::Elsewhere(would_be_owed(view, removal, &self.removed)?)));
            }
        }
        Ok(missed)
    }
}
