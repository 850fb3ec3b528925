//! The Welcomes of commits on branches. No inbox of the cluster has them, so a gateway takes them from the commits themselves.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use concordat_proto::log::v1::{self as pb, InboxCursor, PendingWelcome};
use group_log::{
    ClientId, Content, EntryId, GroupId, View, WelcomeRecipient,
    fork::{BranchEntry, ForkView, Recorded},
};
use tokio::sync::watch;

use super::{
    branch::PlacedEntry,
    group::{Core, Group},
};
use crate::store::StoreError;

/// For each group, whom its undecided commits add and by which commit.
#[derive(Default)]
pub(crate) struct Invitees(watch::Sender<BTreeMap<GroupId, BTreeSet<(ClientId, EntryId)>>>);

impl Invitees {
    pub(super) fn set(&self, id: &GroupId, invitees: BTreeSet<(ClientId, EntryId)>) {
        self.0.send_if_modified(|all| match invitees.is_empty() {
            true => all.remove(id).is_some(),
            false => all.insert(id.clone(), invitees.clone()) != Some(invitees),
        });
    }

    /// The groups to which a client is added on a branch.
    pub(crate) fn groups_of(&self, client: &ClientId) -> Vec<GroupId> {
        let own = (client.clone(), EntryId([0; 32]))..=(client.clone(), EntryId([u8::MAX; 32]));
        let all = self.0.borrow();
        all.iter()
            .filter(|(_, invitees)| invitees.range(own.clone()).next().is_some())
            .map(|(id, _)| id.clone())
            .collect()
    }

    pub(crate) fn changes(&self) -> watch::Receiver<BTreeMap<GroupId, BTreeSet<(ClientId, EntryId)>>> {
        self.0.subscribe()
    }
}

fn recipients(entry: &BranchEntry) -> &[WelcomeRecipient] {
    if let Content::Commit(commit) = &entry.content { &commit.recipients } else { &[] }
}

impl Core {
    pub(super) fn invitees(&self) -> BTreeSet<(ClientId, EntryId)> {
        let commits = self.unrecorded_commits();
        commits
            .flat_map(|(id, entry)| recipients(entry).iter().map(move |to| (to.client_id.clone(), id)))
            .collect()
    }
}

impl Group {
    /// The last undecided commit that adds a client.
    pub(crate) async fn adding(&self, client: &ClientId) -> Option<BranchEntry> {
        let core = self.core.lock().await;
        let adds = |entry: &&BranchEntry| recipients(entry).iter().any(|to| to.client_id == *client);
        core.unrecorded_commits().map(|(_, entry)| entry).filter(adds).last().cloned()
    }

    /// Whether an undecided commit that arrived at this time or later adds a client.
    pub(crate) async fn was_added_since(&self, client: &ClientId, since_ms: u64) -> Result<bool, StoreError> {
        let Some(entry) = self.adding(client).await else { return Ok(false) };
        let Some(arrival) = self.rows.arrival(&entry.id())? else { return Ok(true) };
        Ok(self.rows.queue(arrival).next().transpose()?.is_none_or(|queued| queued.at_ms >= since_ms))
    }

    /// The undecided commit that has added a client, unless the branch has removed it since.
    pub(crate) async fn branch_invitation(
        self: &Arc<Self>,
        client: &ClientId,
    ) -> Result<Option<PlacedEntry>, StoreError> {
        let Some(entry) = self.adding(client).await else { return Ok(None) };
        if !self.is_member_after(client, &entry.id().as_state()).await? {
            return Ok(None);
        }
        Ok(self.place([entry]).await?.pop())
    }

    /// The commit that has added a client on a branch that has lost, as long as this copy has it.
    pub(crate) async fn lost_invitation(&self, client: &ClientId) -> Result<Option<PlacedEntry>, StoreError> {
        match self.rows.lost(client)?.filter(|lost| !lost.is_withdrawn) {
            Some(lost) => self.find(&lost.commit, &mut BTreeMap::new()).await,
            None => Ok(None),
        }
    }

    /// The Welcome that a commit of a branch has for a client.
    pub(crate) fn welcome(
        &self,
        placed: &PlacedEntry,
        client: &ClientId,
    ) -> Result<Option<PendingWelcome>, StoreError> {
        let (Content::Commit(commit), id) = (&placed.entry.content, placed.entry.id()) else {
            return Ok(None);
        };
        let own = commit.recipients.iter().filter(|to| to.client_id == *client);
        Ok(self.fork_point(placed)?.map(|fork_point| PendingWelcome {
            cursor: Some(InboxCursor::default()),
            group_id: self.id.to_bytes(),
            state_id: id.to_bytes(),
            epoch: placed.epoch + 1,
            kind: pb::GroupKind::Demls.into(),
            welcome: commit.welcome.clone(),
            key_package_refs: own.map(|to| to.key_package_ref.to_bytes()).collect(),
            fork_point: Some(fork_point),
            ..PendingWelcome::default()
        }))
    }

    /// The last entry of the log in the state that a branch departs from, and before anything is said about that branch.
    fn fork_point(&self, placed: &PlacedEntry) -> Result<Option<pb::Accepted>, StoreError> {
        let Some(Recorded::Canonical { epoch, .. }) = self.rows.recorded(&placed.fork.into())? else {
            return Ok(None);
        };
        // In this order, because the log may go on at any time.
        let mut seq = self.log_seq()?;
        if let Some(ending) = self.rows.commit_ending(epoch)? {
            seq = seq.min(ending.seq - 1);
        }
        if let Some(Recorded::Dead(dead)) = self.rows.recorded(&placed.entry.id())? {
            seq = seq.min(dead.oldest - 1);
        }
        Ok(self.rows.record(seq)?.map(|record| group_log::Accepted::from_record(seq, &record).into()))
    }
}
