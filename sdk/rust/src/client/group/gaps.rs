//! A message must not overtake the messages that its sender has read or sent, even at a gateway that lacks
//! some of them.

use std::sync::atomic::Ordering::Relaxed;

use concordat_proto::{gateway::v1::SubmitRequest, log::v1::Reason};
use group_log::{EntryId, StateId};

use super::{GroupDriver, drive::Run, messages::forget_encryption};
use crate::{
    error::Error,
    groups::common::wire,
    intents::{Action, Origin},
    limits::GAP_ATTEMPTS,
    model::CallError,
    store::{OutboxItem, branch_entries},
};

/// The gateway lacks an entry that a message names as its predecessor.
pub(super) fn is_gap(error: &CallError) -> bool {
    error.reason == Some(Reason::BranchGap) && error.facts.contains_key("lacks")
}

impl GroupDriver<'_> {
    /// The submission of an item that was refused `gaps` times for a gap. The last attempt names no
    /// predecessor, because a commit has listed those that the gateway cannot get.
    pub(super) fn submission(&self, item: &OutboxItem, gaps: u32) -> Result<SubmitRequest, Error> {
        let mut request = wire::submit_item(item);
        if item.is_message()
            && gaps < GAP_ATTEMPTS
            && let Some(fork) = self.record()?.fork
        {
            let newest = self.with_store(|store| branch_entries::newest_message(store.db(), self.group))?;
            request.after_entry_id = newest.map(|id| id.to_bytes()).unwrap_or_default();
            request.after_seq = fork.last_sent_in(&item.state_id()).map_or(0, |last| last.seq);
        }
        Ok(request)
    }

    /// Whether a commit has to list undecided messages before `item`, because the log may record them later. If so, this asks for that
    /// commit, and the item is encrypted again after it.
    pub(super) async fn needs_list(&self, item: &OutboxItem, run: &mut Run) -> Result<bool, Error> {
        let may_lack = &self.state().may_lack_messages;
        if !item.is_message() || !may_lack.swap(false, Relaxed) {
            return Ok(false);
        }
        let lacked = self.unlisted_gaps(item.state_id()).await;
        may_lack.fetch_or(lacked.as_ref().map_or(true, |(arrivals, _)| !arrivals.is_empty()), Relaxed);
        // A gateway that lacks the state refuses the message, which is then encrypted in another one.
        let (arrivals, true) = lacked? else { return Ok(false) };
        self.with(|work| {
            let fork = &mut work.branching()?.fork;
            // What arrives later does not precede the message, and must not put it off again and again.
            let known =
                run.known_arrivals.filter(|(id, _)| *id == item.id).map_or(fork.arrivals, |(_, known)| known);
            run.known_arrivals = Some((item.id, known));
            fork.list_up_to = arrivals.into_iter().rfind(|arrival| *arrival <= known);
            if fork.list_up_to.is_none() {
                return Ok(false);
            }
            // A fallback state gets its commit without an intent.
            if !self.is_gateway_behind() && work.record.stands_in() == Some(item.state_id()) {
                work.push_intents(Origin::Upkeep, false, vec![Action::NewRatchets]);
            }
            forget_encryption(&mut work.outbox, item);
            Ok(true)
        })
    }

    /// The arrival numbers of the entries that the gateway lacks and that no list on the way to `state` covers, and whether it has that state.
    async fn unlisted_gaps(&self, state: StateId) -> Result<(Vec<u64>, bool), Error> {
        let unlisted = self.with_branches(|work| work.unlisted(&state))?;
        let entries = unlisted.iter().map(|unlisted| unlisted.entry);
        let ids = Vec::from_iter(entries.clone().map(|entry| entry.id).chain([state.into()]));
        let (held, _) = self.held_by_gateway(&ids).await?;
        let lacked = entries.filter(|entry| !held.contains(&entry.id)).map(|entry| entry.arrival);
        Ok((lacked.collect(), held.contains(&state.into())))
    }

    /// Reacts to the `gaps`th refusal of an item for a gap.
    pub(super) async fn close_gap(&self, item: &OutboxItem, gaps: u32) -> Result<(), Error> {
        if gaps < GAP_ATTEMPTS {
            return self.upload_undecided().await;
        }
        let last = self.record()?.fork.and_then(|fork| fork.last_sent_in(&item.state_id()));
        let Some(last) = last else { return Ok(()) };
        if self.offer([EntryId(last.entry)]).await?.missing.is_empty() {
            return Ok(());
        }
        // Readers here would skip the keys of this client's earlier messages, and keep only a few of them. A
        // new epoch has new ratchets.
        self.with(|work| {
            if work.record.stands_in() == Some(item.state_id()) {
                work.push_intents(Origin::Upkeep, false, vec![Action::NewRatchets]);
                work.outbox.iter_mut().filter(|own| own.id == item.id).for_each(OutboxItem::forget_message);
                return Ok(());
            }
            work.make_again(item, None).map(drop)
        })
    }
}
