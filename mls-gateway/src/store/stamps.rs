//! The stamps at the head of a group's copied log.

use concordat_proto::{convert::change_in, log::v1 as pb};
use group_log::{
    ClientId, EntryKind, View,
    fork::{BranchEntry, ForkChange, ForkView, LogEntry, Recorded},
    membership::{Change, Mark, Stamp, Stamped, Stamps, Stay},
};
use rocksdb::WriteBatch;

use super::{GroupRows, STAMPS, StoreError, prefix};

/// Stands in a stamp for the client of a leaf whose name was not reported. Nobody can sign in under it.
const UNREPORTED: &str = "unreported;device=a;device=b";

/// The stamp of the leaf at `index`, which names `client`.
pub(crate) fn stamp_of(stamps: &Stamps, index: u32, client: Option<&ClientId>) -> Option<Stamp> {
    let of = stamps.0.get(&index)?;
    client
        .filter(|client| of.client == **client || of.client.as_bytes() == UNREPORTED.as_bytes())
        .map(|_| of.stamp)
}

/// Nodes accept an entry whatever this field holds, so a malformed one only counts as empty.
pub(super) fn change_of(facts: Option<&pb::CommitFacts>) -> Change {
    change_in(facts.and_then(|facts| facts.membership.as_deref())).unwrap_or_default()
}

impl GroupRows {
    pub(crate) fn stamps(&self) -> Result<Stamps, StoreError> {
        let row = self.store.get(&prefix(STAMPS, &self.group))?;
        Ok(row.map(|row| Stamps::decode(&row)).transpose()?.unwrap_or_default())
    }

    /// Applies what the next entry changes. `facts` are its own as they came, and `bodies` the entries that it names.
    pub(super) fn put_stamps(
        &self,
        batch: &mut WriteBatch,
        (entry, forks): (&LogEntry, &ForkChange),
        facts: Option<&pb::CommitFacts>,
        bodies: &[pb::BranchEntry],
    ) -> Result<(), StoreError> {
        let (kind, mut change) = (entry.item.kind(), change_of(facts));
        if let Some(head) =
            self.head()?.filter(|head| kind == EntryKind::Proposal && entry.epoch < head.epoch)
        {
            // A reported proposal names the leaves of an older state, and other members may have their indices now.
            let then = self.leaves_at_epoch(entry.epoch)?.unwrap_or_default();
            let now = self.leaves_at_epoch(head.epoch)?.unwrap_or_default();
            change.marked.retain(|index, _| then.get(*index) == now.get(*index));
        }
        let stamps = match kind {
            EntryKind::Commit if change.has_stamps && change.is_empty() => self.after_unchecked(entry)?,
            EntryKind::Create | EntryKind::Commit | EntryKind::Proposal if change.has_stamps => {
                let mut stamps = self.stamps()?;
                stamps.apply(&change);
                stamps
            }
            // An older gateway has judged it, or nobody could.
            EntryKind::Commit if entry.facts.is_empty() => Stamps::default(),
            EntryKind::Commit if !entry.facts.removes.is_empty() => {
                let Some(leaves) = self.leaves_at_epoch(entry.epoch)? else {
                    batch.delete(prefix(STAMPS, &self.group));
                    return Ok(());
                };
                let mut stamps = self.stamps()?;
                leaves.indices(&entry.facts.removes).into_iter().for_each(|index| stamps.put(index, None));
                stamps
            }
            EntryKind::Side => match self.after_side(entry.epoch, forks, entry.bodies.iter().zip(bodies))? {
                Some(stamps) => stamps,
                None => return Ok(()),
            },
            _ => return Ok(()),
        };
        batch.put(prefix(STAMPS, &self.group), stamps.encode());
        Ok(())
    }

    /// The stamps after a commit that was reported without those of its leaves. They are marked, because a leaf without any stamp counts
    /// as live, and as senior to all others.
    fn after_unchecked(&self, commit: &LogEntry) -> Result<Stamps, StoreError> {
        let before = self.leaves_at_epoch(commit.epoch)?.unwrap_or_default();
        let removed = before.indices(&commit.facts.removes);
        let (Some(after), Ok(client)) =
            (before.after(&commit.facts, &commit.state_id), ClientId::new(UNREPORTED))
        else {
            return Ok(Stamps::default());
        };
        let mut stamps = self.stamps()?;
        removed.into_iter().for_each(|index| stamps.put(index, None));
        for index in after.indices(&commit.facts.adds) {
            let stay = Stay { epoch: commit.epoch.saturating_add(1), order: index };
            let stamp = Stamp { generation: None, stay, mark: Some(Mark::Unproven) };
            stamps.put(index, Some(Stamped { client: client.clone(), stamp }));
        }
        Ok(stamps)
    }

    /// The fork rules owe the leaves that a lost commit has removed. This makes the other leaves of those people due, too.
    fn after_side<'b>(
        &self,
        epoch: u64,
        forks: &ForkChange,
        bodies: impl Iterator<Item = (&'b BranchEntry, &'b pb::BranchEntry)>,
    ) -> Result<Option<Stamps>, StoreError> {
        let mut stamps = None;
        for (body, wire) in bodies.filter(|(body, _)| !body.facts.removes.is_empty()) {
            let (Some(author), Some(Recorded::Dead(dead))) =
                (body.facts.author, forks.recorded.get(&body.id()))
            else {
                continue;
            };
            let is_owed = |leaf| forks.fork.as_ref().is_some_and(|fork| fork.owed.contains(leaf));
            let mut is_left_out = false;
            for leaf in &body.facts.removes {
                is_left_out |= self.is_member(leaf)? && !is_owed(leaf);
            }
            // As in the fork rules, a removed member's branch removes nobody, and the last member stays.
            if self.is_member(&author)? && !is_left_out {
                let mut changed = stamps.take().map_or_else(|| self.stamps(), Ok)?;
                let (lost, leaves) =
                    (change_of(wire.facts.as_ref()), self.leaves_at_epoch(epoch)?.unwrap_or_default());
                changed.owe(&lost, dead.anchor_epoch);
                changed.keep_places(&lost, &leaves.indices(forks.fork.iter().flat_map(|fork| &fork.owed)));
                stamps = Some(changed);
            }
        }
        Ok(stamps)
    }
}
