//! A message must not overtake what its sender has read or said before, also when the sender has changed to a gateway that lacks some of it.

use concordat_proto::{gateway::v1::SubmitRequest, log::v1::Reason};
use group_log::{EntryId, GroupId};

use super::Client;
use crate::{
    error::Error,
    groups::common::wire,
    intents::{Action, Origin},
    limits::GAP_ATTEMPTS,
    model::CallError,
    store::{OutboxItem, branch_entries},
};

/// The gateway lacks something that a message has named as preceding it.
pub(super) fn is_gap(error: &CallError) -> bool {
    error.reason == Some(Reason::BranchGap) && error.facts.contains_key("lacks")
}

impl Client {
    /// The submission of an item that was refused `gaps` times for a gap. In the end it names nothing: talk goes before order.
    pub(super) fn submission(
        &self,
        group: &GroupId,
        item: &OutboxItem,
        gaps: u32,
    ) -> Result<SubmitRequest, Error> {
        let mut request = wire::submit_item(item);
        if item.is_message()
            && gaps < GAP_ATTEMPTS
            && let Some(fork) = self.record(group)?.fork
        {
            let newest = self.with_store(|store| branch_entries::newest_message(store.db(), group))?;
            request.after_entry_id = newest.map(|id| id.to_bytes()).unwrap_or_default();
            request.after_seq = fork.last_sent_in(&item.state_id()).map_or(0, |last| last.seq);
        }
        Ok(request)
    }

    /// Reacts to the `gaps`th refusal of an item for a gap.
    pub(super) async fn close_gap(&self, group: &GroupId, item: &OutboxItem, gaps: u32) -> Result<(), Error> {
        if gaps < GAP_ATTEMPTS {
            return self.bring_branches(group).await;
        }
        let last = self.record(group)?.fork.and_then(|fork| fork.last_sent_in(&item.state_id()));
        let Some(last) = last else { return Ok(()) };
        if self.offer(group, [EntryId(last.entry)]).await?.missing.is_empty() {
            return Ok(());
        }
        // Readers here would skip the keys of this client's earlier messages, and keep only a few of them. A new epoch has new ratchets.
        self.with(group, |work| {
            if work.record.stands_in() == Some(item.state_id()) {
                work.push_intents(Origin::Upkeep, false, vec![Action::NewRatchets]);
                work.outbox.iter_mut().filter(|own| own.id == item.id).for_each(OutboxItem::forget_message);
                return Ok(());
            }
            work.make_again(item, None).map(drop)
        })
    }
}
