//! What a member finds out before it gets a new leaf: how a restored cluster differs, and what the entries that it skips say about the
//! messages of a DeMLS group.

use std::collections::BTreeSet;

use concordat_proto::gateway::v1::ReadEntriesRequest;
use group_log::{ChainHash, Content, Cursor, StateId, fork::Item};

use super::{GroupDriver, unseen_removal::Log};
use crate::{
    error::Error,
    groups::demls::{BranchWork, Followed},
    intents::{Action, Target},
    limits::READ_PAGE_ENTRIES,
    model::MemberId,
    store::{GroupRecord, Status, branch_entries},
};

/// How a restored log differs from the one that this client has read.
pub(super) struct Replaced {
    /// The former members whose removals the log may have lost, oldest first.
    pub(super) removed: Vec<MemberId>,
    /// It may also have lost earlier removals, which the record no longer lists.
    may_lack_earlier: bool,
    /// This client holds a state of that log, so a site may still deliver a branch of it.
    pub(super) shares_state: bool,
}

impl Replaced {
    pub(super) fn with_all_removals(record: &GroupRecord) -> Self {
        let removed =
            record.former_members.iter().map(|former| MemberId(former.key.member.clone())).collect();
        Replaced { removed, may_lack_earlier: !record.former_members.is_empty(), shares_state: false }
    }

    /// Whether `action` is a removal that the log has not lost. Repeating it would undo a later invitation.
    pub(super) fn has_removal(&self, action: &Action) -> bool {
        let Action::Remove(target) = action else { return false };
        !self.may_lack_earlier && !self.removed.iter().any(|id| target.covers(&id.0))
    }

    /// The intents that remove those of them who are among the `members` again.
    pub(super) fn removals(&self, members: &BTreeSet<&[u8]>) -> Vec<Action> {
        let back = members.iter().map(|id| MemberId(id.to_vec())).filter(|id| self.removed.contains(id));
        back.map(|id| Action::Remove(Target::Device(id))).collect()
    }
}

impl GroupDriver<'_> {
    /// `None` unless this member's log was replaced. Reads what the held states of a DeMLS group can decrypt, up to the entry `last`.
    pub(super) async fn read_replaced_log(&self, last: u64) -> Result<Option<Replaced>, Error> {
        let is_member = |record: &GroupRecord| matches!(record.status, Status::Active | Status::Stuck { .. });
        let Some(record) = self.record().ok().filter(is_member) else { return Ok(None) };
        if self.compare_log(&record).await? != Log::Replaced {
            self.place_undecided(&record, last).await?;
            return Ok(None);
        }
        let mut replaced = Replaced::with_all_removals(&record);
        let mut compared = None;
        for (index, former) in record.former_members.iter().enumerate().rev() {
            let Some(at) = former.removed_at.filter(|at| compared != Some(*at)) else { continue };
            compared = Some(at);
            let cursor = Cursor::Canonical { seq: at.seq, chain: Some(ChainHash(at.chain)) };
            if self.compare_at(cursor.into()).await? != Log::Replaced {
                replaced.removed.drain(..=index);
                replaced.may_lack_earlier = false;
                break;
            }
        }
        replaced.shares_state = record.may_branch() && self.read_in_held_states(last).await?;
        Ok(Some(replaced))
    }

    /// Gives the undecided messages the positions that they have for all other members.
    async fn place_undecided(&self, record: &GroupRecord, last: u64) -> Result<(), Error> {
        let undecided = self.with_store(|store| branch_entries::newest_message(store.db(), self.group))?;
        // A member of only a branch continues from its position, or may not read the log.
        if undecided.is_none() || record.only_way_in().is_some() {
            return Ok(());
        }
        self.read_without_following(record.seq, last, &mut |work, followed| work.place_skipped(followed))
            .await
    }

    /// Returns whether any state of that log is held.
    async fn read_in_held_states(&self, last: u64) -> Result<bool, Error> {
        let Some(oldest) = self.with_branches(|work| Ok(work.oldest_readable_seq()))? else {
            return Ok(false);
        };
        let (mut shares_state, mut head) = (false, None::<StateId>);
        self.read_without_following(oldest.saturating_sub(1), last, &mut |work, followed| {
            let state = followed.entry.state_id;
            shares_state |= work.read_replaced(followed, *head.get_or_insert(state), self.client_id())?;
            if matches!(followed.entry.item, Item::Content(Content::Commit(_))) {
                head = Some(state);
            }
            Ok(())
        })
        .await?;
        Ok(shares_state)
    }

    /// Passes the entries after `seq` and up to `last` to `read`, as far as the gateway has and shows them.
    async fn read_without_following(
        &self,
        mut seq: u64,
        last: u64,
        read: &mut (dyn FnMut(&mut BranchWork<'_>, &Followed) -> Result<(), Error> + Send),
    ) -> Result<(), Error> {
        while seq < last {
            let request = ReadEntriesRequest {
                group_id: self.group.to_bytes(),
                cursor: Some(Cursor::Canonical { seq, chain: None }.into()),
                max_entries: (last - seq).min(READ_PAGE_ENTRIES.into()) as u32,
                linearizable: true,
            };
            let entries = match self.retry(|| self.transport().read_entries(request.clone())).await {
                Ok(page) => page.entries,
                Err(error) if error.is_temporary() => return Err(error.into()),
                Err(error) => match error.pruned_up_to().filter(|pruned| *pruned > seq) {
                    Some(pruned) => {
                        seq = pruned;
                        continue;
                    }
                    None => break,
                },
            };
            if entries.is_empty() {
                break;
            }
            seq += entries.len() as u64;
            for entry in entries {
                let followed = self.with_bodies(entry).await?;
                self.with_branches(|work| read(work, &followed))?;
            }
        }
        Ok(())
    }
}
