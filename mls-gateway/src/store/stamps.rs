//! The stamps at the head of a group's copied log.

use concordat_proto::{convert::change_in, log::v1 as pb};
use group_log::{
    ClientId, EntryKind, View,
    fork::LogEntry,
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

    /// Applies what the next entry changes. `facts` are its own as they came.
    pub(super) fn put_stamps(
        &self,
        batch: &mut WriteBatch,
        entry: &LogEntry,
        facts: Option<&pb::CommitFacts>,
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
}
