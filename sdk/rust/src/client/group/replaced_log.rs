//! Before a member of a DeMLS group resyncs with a restored cluster, it reads the messages that the cluster has accepted since the restore.

use concordat_proto::gateway::v1::ReadEntriesRequest;
use group_log::{Content, Cursor, StateId, fork::Item};

use super::{GroupDriver, unseen_removal::Log};
use crate::{error::Error, limits::READ_PAGE_ENTRIES, store::Status};

impl GroupDriver<'_> {
    /// Returns whether this member's log was replaced. In a DeMLS group, it then reads what the held states can decrypt, up to the entry `last`.
    pub(super) async fn read_replaced_log(&self, last: u64) -> Result<bool, Error> {
        let Some(record) = self.record().ok().filter(|record| record.status == Status::Active) else {
            return Ok(false);
        };
        let is_replaced = self.compare_log(&record).await? == Log::Replaced;
        if is_replaced && record.may_branch() {
            self.read_in_held_states(last).await?;
        }
        Ok(is_replaced)
    }

    async fn read_in_held_states(&self, last: u64) -> Result<(), Error> {
        let Some(oldest) = self.with_branches(|work| Ok(work.oldest_readable_seq()))? else { return Ok(()) };
        let (mut seq, mut head) = (oldest.saturating_sub(1), None::<StateId>);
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
                let state = followed.entry.state_id;
                let before = *head.get_or_insert(state);
                self.with_branches(|work| work.read_replaced(&followed, before, self.client_id()))?;
                if matches!(followed.entry.item, Item::Content(Content::Commit(_))) {
                    head = Some(state);
                }
            }
        }
        Ok(())
    }
}
