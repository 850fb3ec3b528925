//! Who was added on a branch that has lost, and what has happened since that could withdraw the addition.

use std::collections::{BTreeMap, BTreeSet};

use concordat_proto::log::v1 as pb;
use group_log::{
    ClientId, Content, EntryId, EntryKind,
    account::digest,
    flags::Flags,
    fork::{ForkChange, ForkView, Item, LogEntry, Recorded},
    membership::{Change, Mark},
    merge::SignedStatement,
};
use rocksdb::WriteBatch;

use super::{DEPARTED, GroupRows, LOST, StoreError, prefix, stamps::change_of};

const WITHDRAWN: u8 = 1;
const NEW_DEVICE: u8 = 2;
const UNPROVEN: u8 = 4;

/// The last addition of a client on a branch that has lost, other than a repair that repeats it.
pub(crate) struct Lost {
    pub commit: EntryId,
    pub inviter: ClientId,
    /// The epoch of the log at which the branch begins.
    pub anchor_epoch: u64,
    /// The client was removed again, or its owner has departed since the fork.
    pub is_withdrawn: bool,
    /// The directory did not have its key when the branch was reported.
    pub is_unproven: bool,
}

/// The epoch after a person's latest departure, or 0.
pub(super) struct Departed {
    /// Also by a proposal to leave.
    at_all: u64,
    by_commit: u64,
}

impl Departed {
    /// A branch that adds the person anew has itself ended the membership that they proposed to end where it forks.
    pub(super) fn withdraws(&self, anchor_epoch: u64, is_new_device: bool) -> bool {
        self.by_commit > anchor_epoch || self.at_all > anchor_epoch.saturating_add(u64::from(!is_new_device))
    }
}

fn repeats_removals(content: &Content) -> bool {
    matches!(content, Content::Commit(commit) if Flags::of(&commit.message).has(Flags::REPEATS_REMOVALS))
}

impl GroupRows {
    pub(super) fn key_of(&self, kind: u8, client: &ClientId) -> Vec<u8> {
        [&prefix(kind, &self.group)[..], &digest(client.as_bytes())].concat()
    }

    pub(super) fn departed(&self, person: &ClientId) -> Result<Departed, StoreError> {
        let row = self.store.get(&self.key_of(DEPARTED, person))?.unwrap_or_default();
        let epoch = |bytes: Option<&[u8; 8]>| bytes.copied().map_or(0, u64::from_be_bytes);
        // Older gateways wrote one number, which then stands for both.
        Ok(Departed { at_all: epoch(row.first_chunk()), by_commit: epoch(row.last_chunk()) })
    }

    pub(crate) fn lost(&self, client: &ClientId) -> Result<Option<Lost>, StoreError> {
        let Some(row) = self.store.get(&self.key_of(LOST, client))? else { return Ok(None) };
        let damaged = || StoreError::damaged("the lost additions", "it is truncated");
        let (flags, rest) = row.split_first().ok_or_else(damaged)?;
        let (commit, inviter) = rest.split_first_chunk().ok_or_else(damaged)?;
        let Some(Recorded::Dead(dead)) = self.recorded(&EntryId(*commit))? else { return Err(damaged()) };
        let (departed, is_new_device) = (self.departed(&client.person())?, flags & NEW_DEVICE != 0);
        Ok(Some(Lost {
            commit: EntryId(*commit),
            inviter: ClientId::new(inviter.to_vec()).map_err(|_| damaged())?,
            anchor_epoch: dead.anchor_epoch,
            is_withdrawn: flags & WITHDRAWN != 0
                || departed.withdraws(dead.anchor_epoch, is_new_device)
                || self.removal(client)?.is_some_and(|of| of.is_concurrent_with(dead.anchor_epoch)),
            is_unproven: flags & UNPROVEN != 0,
        }))
    }

    /// Notes what the next entry does. `facts` are its own as they came, and `bodies` the entries that it names.
    pub(super) fn put_lost(
        &self,
        batch: &mut WriteBatch,
        (entry, forks): (&LogEntry, &ForkChange),
        facts: Option<&pb::CommitFacts>,
        bodies: &[pb::BranchEntry],
    ) -> Result<(), StoreError> {
        let (mut rows, change) = (BTreeMap::new(), change_of(facts));
        // An owed removal only repeats what a branch did, and that may have added the member again.
        let is_flagged = matches!(&entry.item, Item::Content(content) if repeats_removals(content));
        if !change.is_empty() && !is_flagged && self.fork()?.owed.is_empty() {
            self.withdraw(&change, &mut rows)?;
            self.put_departures(batch, entry, &change)?;
        }
        self.put_removals(batch, &change, entry.epoch)?;
        for (body, wire) in entry.bodies.iter().zip(bodies) {
            if body.content.kind() == EntryKind::Application {
                continue;
            }
            let (id, change) = (body.id(), change_of(wire.facts.as_ref()));
            // A commit for an owed removal can lose too.
            if !repeats_removals(&body.content) {
                self.withdraw(&change, &mut rows)?;
            }
            let (Content::Commit(commit), Some(Recorded::Dead(dead))) =
                (&body.content, forks.recorded.get(&id))
            else {
                continue;
            };
            self.put_lost_removals(&mut rows, &change, dead.anchor_epoch)?;
            let stamps: BTreeMap<_, _> = change.entered.values().map(|of| (&of.client, of.stamp)).collect();
            let is_repair = SignedStatement::of(&commit.message)
                .map_or(Flags::of(&commit.message).has(Flags::REPAIR), |signed| {
                    signed.statement.acts.is_empty()
                });
            for client in commit.recipients.iter().map(|to| &to.client_id) {
                // The first Welcome opens the messages of the first branch, and leads the client to the later ones.
                let key = self.key_of(LOST, client);
                let earlier =
                    rows.get(&key).map_or_else(|| self.store.get(&key), |row| Ok(Some(row.clone())))?;
                if is_repair
                    && earlier.is_some_and(|row| row.first().is_some_and(|flags| flags & WITHDRAWN == 0))
                {
                    continue;
                }
                let flags = stamps.get(client).map_or(0, |stamp| {
                    let flag = |flag, holds: bool| flag * u8::from(holds);
                    // The directory has refuted its key, or its person has blocked the inviter.
                    flag(WITHDRAWN | UNPROVEN, stamp.mark == Some(Mark::Unproven))
                        | flag(NEW_DEVICE, stamp.stay.epoch < dead.epoch)
                });
                rows.insert(key, [&[flags][..], &id.0, body.author.as_bytes()].concat());
            }
        }
        rows.into_iter().for_each(|(key, row)| batch.put(key, row));
        Ok(())
    }

    fn put_departures(
        &self,
        batch: &mut WriteBatch,
        entry: &LogEntry,
        change: &Change,
    ) -> Result<(), StoreError> {
        let is_proposal = matches!(entry.item, Item::Content(Content::Proposal { .. }));
        let removed = change.removed.values().flatten().map(|of| of.client.person());
        for person in change.departed.keys().cloned().chain(removed).collect::<BTreeSet<_>>() {
            let before = self.departed(&person)?;
            // The commit that removes a leaver does not name them as departed again.
            if change.departed.contains_key(&person) || before.at_all > before.by_commit {
                // A reported proposal can be older than the last departure.
                let at_all = entry.epoch.saturating_add(1).max(before.at_all);
                let by_commit = if is_proposal { before.by_commit } else { at_all };
                batch.put(
                    self.key_of(DEPARTED, &person),
                    [at_all, by_commit].map(u64::to_be_bytes).as_flattened(),
                );
            }
        }
        Ok(())
    }

    /// Withdraws the additions of the clients that a change takes out. `rows` are those that the batch is going to write.
    fn withdraw(&self, change: &Change, rows: &mut BTreeMap<Vec<u8>, Vec<u8>>) -> Result<(), StoreError> {
        let marked = change.marked.values().filter(|of| of.stamp.mark != Some(Mark::Superseded));
        for of in change.removed.values().flatten().chain(marked) {
            let key = self.key_of(LOST, &of.client);
            let row = rows.remove(&key).map_or_else(|| self.store.get(&key), |row| Ok(Some(row)))?;
            if let Some(mut row) = row {
                row.iter_mut().take(1).for_each(|flags| *flags |= WITHDRAWN);
                rows.insert(key, row);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use group_log::GroupId;
    use service_kit::rng::Randomness;

    use super::{super::Store, *};

    #[test]
    fn a_departure_stored_by_an_older_gateway_still_withdraws_an_addition() {
        let dir = tempfile::TempDir::new().unwrap();
        let store = Arc::new(Store::open(dir.path(), &Randomness::from_seed(1)).unwrap());
        let rows = GroupRows::new(store, GroupId::new(vec![1]).unwrap());
        let bob = ClientId::new(&b"bob"[..]).unwrap();
        for (row, by_anchor_epoch) in [
            ("0000000000000005", [true, true, false]),
            ("00000000000000050000000000000005", [true, true, false]),
            // Only a proposal to leave.
            ("00000000000000050000000000000000", [true, false, false]),
        ] {
            rows.store.put(&rows.key_of(DEPARTED, &bob), &hex::decode(row).unwrap()).unwrap();
            let departed = rows.departed(&bob).unwrap();
            assert_eq!([3, 4, 5].map(|epoch| departed.withdraws(epoch, false)), by_anchor_epoch, "{row}");
        }
    }
}
