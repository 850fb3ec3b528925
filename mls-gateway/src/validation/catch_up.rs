//! How the state that a group's handshakes are held against comes about: built from a GroupInfo, and brought along the log.

use std::collections::VecDeque;

use bytes::Bytes;
use concordat_proto::log::v1::{self as pb, content::Content};
use group_log::{
    GroupId,
    group_info::{lacks_tree, tree},
};

use super::{Known, Position, Validator, load};
use crate::{
    attachments::Basis,
    error::GatewayError,
    limits::{CATCH_UP_ENTRIES_MAX, CATCH_UP_PAGE, LOOK_BACK_BYTES_MAX, LOOK_BACK_ENTRIES_MAX},
    mls::{PublicState, Step, is_self_remove},
    wire::{content, group_info, payload_bytes},
};

impl Validator {
    /// Follows the log to its end, or starts over if that is cheaper.
    pub(super) async fn catch_up(
        &self,
        known: &mut Known,
        group_id: &GroupId,
        linearizable: bool,
    ) -> Result<(), GatewayError> {
        let Some(from) = known.position.as_ref().map(|p| p.seq) else {
            return self.rebuild(known, group_id, linearizable).await;
        };
        let head = self.log.head(group_id, linearizable, false).await?.head;
        if head.seq.saturating_sub(from) > CATCH_UP_ENTRIES_MAX {
            return self.rebuild(known, group_id, true).await;
        }
        let mut published = None;
        let mut after = from;
        while after < head.seq {
            let page = match self.log.entries(group_id, after, CATCH_UP_PAGE, linearizable).await {
                Err(error) if error.oldest_kept().is_some() => {
                    return self.rebuild(known, group_id, true).await;
                }
                page => page?,
            };
            let Some(last) = page.last().map(|e| e.seq) else { break };
            if page.iter().any(is_void) {
                // The state to go back to is not kept, and its GroupInfo is the newest again.
                return self.rebuild(known, group_id, true).await;
            }
            page.iter().for_each(|entry| take_in(known, entry));
            published = page.into_iter().rfind(|entry| group_info(entry).is_some()).or(published);
            after = last;
        }
        // A state that could not follow starts over at the newest GroupInfo.
        let lost = known.position.as_mut().filter(|position| position.state.is_none());
        let Some((position, commit)) = lost.zip(published) else { return Ok(()) };
        let info = group_info(&commit).cloned().unwrap_or_default();
        if lacks_tree(&info) {
            return self.rebuild(known, group_id, true).await;
        }
        if commit.epoch + 1 == position.epoch {
            position.state = load(info, commit.attachments.is_some()).await?;
            position.fresh = true;
            known.generation += 1;
        }
        Ok(())
    }

    /// Applies what the gateway has received for its subscribers. A group that is followed then needs no read before a submission.
    pub(super) fn take_in_recent(&self, known: &mut Known, group_id: &GroupId) {
        if let Some(position) = known.position.as_ref().filter(|position| position.state.is_some()) {
            let page = (self.recent)(group_id, position.seq);
            take_in_page(known, &page);
        }
    }

    /// Applies the next page of the log to a cached state, if `is_behind` holds for its last entry and its epoch. The group's next
    /// handshake then needs no read.
    ///
    /// This is only an optimization, so it gives up on errors and voids. It neither waits for the group's lock nor holds it during the read,
    /// because that would delay submissions.
    pub(crate) async fn read_ahead(&self, group_id: &GroupId, is_behind: impl Fn(u64, u64) -> bool) {
        let Some(slot) = self.cache.peek(group_id) else { return };
        let last_entry = |known: &Known| {
            let position = known.position.as_ref().filter(|position| position.state.is_some())?;
            is_behind(position.seq, position.epoch).then_some(position.seq)
        };
        let Some(after) = slot.try_lock().ok().and_then(|known| last_entry(&known)) else { return };
        let Ok(page) = self.log.entries(group_id, after, CATCH_UP_PAGE, false).await else { return };
        let Ok(mut known) = slot.try_lock() else { return };
        if last_entry(&known) != Some(after) {
            return;
        }
        take_in_page(&mut known, &page);
        self.settle(group_id, &known);
    }

    /// Starts over from the newest GroupInfo.
    pub(super) async fn rebuild(
        &self,
        known: &mut Known,
        group_id: &GroupId,
        linearizable: bool,
    ) -> Result<(), GatewayError> {
        let answer = self.log.head(group_id, linearizable, true).await?;
        known.generation += 1;
        known.position = None;
        let (seq, epoch) = (answer.head.seq, answer.head.epoch);
        let mut basis = answer.basis();
        let has_tree = answer.group_info_epoch == epoch
            && (answer.attachments.is_some() || tree(&answer.group_info).is_some());
        let mut state = match &basis {
            _ if answer.group_info_epoch == epoch && is_whole(&answer.group_info) => {
                basis = (answer.group_info_seq > 0).then(|| Basis::checkpoint(answer.group_info_seq));
                load(answer.group_info, answer.is_checkpoint).await?
            }
            Some(basis) => self.state_from(group_id, basis, answer.basis_entries).await?,
            None => None,
        };
        let fresh = state.is_some();
        if !fresh {
            (state, basis) = (self.replay(group_id, seq, linearizable).await?, None);
        }
        known.position = Some(Position { seq, epoch, state, has_tree, fresh, basis, unread_commit: None });
        Ok(())
    }

    /// The last committers published no tree: goes on from the newest one, through their commits, up to the entry `last`.
    async fn replay(
        &self,
        group_id: &GroupId,
        last: u64,
        linearizable: bool,
    ) -> Result<Option<PublicState>, GatewayError> {
        // Retention may have removed the checkpoint of a lean commit from the log, so the search ends at that commit.
        let has_tree = |entry: &pb::Entry| whole_group_info(entry).is_some() || Basis::after(entry).is_some();
        let found = self.look_back(group_id, last, LOOK_BACK_ENTRIES_MAX, linearizable, has_tree).await?;
        let Some((first, handshakes)) = found else { return Ok(None) };
        let state = match (whole_group_info(&first), Basis::after(&first)) {
            (Some(info), _) => load(info.clone(), first.attachments.is_some()).await?,
            (None, Some(basis)) => self.state_from(group_id, &basis, Vec::new()).await?,
            (None, None) => None,
        };
        Ok(state.and_then(|state| state.replay(handshakes.iter().filter_map(Step::of))))
    }

    /// Adds the proposals of the current epoch that were accepted before the state was built.
    pub(super) async fn complete_proposals(
        &self,
        known: &mut Known,
        group_id: &GroupId,
    ) -> Result<(), GatewayError> {
        let Some(position) = known.position.as_mut() else { return Ok(()) };
        if position.state.as_ref().is_none_or(|state| state.has_all_proposals) {
            return Ok(());
        }
        let found = self.look_back(group_id, position.seq, LOOK_BACK_ENTRIES_MAX, true, is_commit).await?;
        let steps =
            found.map_or(vec![Step::Unread], |(_, later)| later.iter().filter_map(Step::of).collect());
        position.state = position.state.take().and_then(|state| state.replay(steps));
        Ok(())
    }

    /// The proposals of members to remove themselves which wait in the epoch of `head`, if they are among the newest entries.
    pub(crate) async fn self_removes(
        &self,
        group_id: &GroupId,
        head: &pb::Head,
    ) -> Result<Vec<Bytes>, GatewayError> {
        let mut proposals = Vec::new();
        let (mut end, mut step) = (head.seq, 4);
        // One short page after the other, back to the commit that began the epoch.
        while end > 0 && head.seq - end < CATCH_UP_PAGE.into() {
            let start = end.saturating_sub(step);
            let page = self.log.short_proposals(group_id, start, (end - start) as u32).await?;
            for entry in page.iter().rev().filter(|entry| entry.seq <= end) {
                match content(entry) {
                    Some(Content::Proposal(of))
                        if entry.epoch == head.epoch && is_self_remove(&of.message) =>
                    {
                        proposals.insert(0, of.message.clone());
                    }
                    Some(Content::Create(_) | Content::Commit(_) | Content::Voided(_)) => {
                        return Ok(proposals);
                    }
                    _ => {}
                }
            }
            (end, step) = (start, step * 4);
        }
        Ok(proposals)
    }

    /// Going back from the entry `last`: the first commit that `is_wanted`, or else the create, and the handshakes after it. Nothing if
    /// that is `most` entries back or more, was deleted, or lies behind too many bytes.
    pub(super) async fn look_back(
        &self,
        group_id: &GroupId,
        last: u64,
        most: u64,
        linearizable: bool,
        is_wanted: impl Fn(&pb::Entry) -> bool,
    ) -> Result<Option<(pb::Entry, VecDeque<pb::Entry>)>, GatewayError> {
        let mut handshakes: VecDeque<pb::Entry> = VecDeque::new();
        // What is void lies between a commit and the entry that says so.
        let mut void_from = u64::MAX;
        let (mut end, mut bytes) = (last, 0);
        // What is looked for is mostly near the end.
        let mut step = 4;
        while end > 0 && last - end < most {
            let start = end.saturating_sub(step);
            step = (step * 4).min(CATCH_UP_PAGE.into());
            let mut page = Vec::new();
            let mut after = start;
            while after < end {
                let count = u32::try_from(end - after).unwrap_or(CATCH_UP_PAGE);
                let part = match self.log.entries(group_id, after, count, linearizable).await {
                    Err(error) if error.oldest_kept().is_some_and(|oldest| after + 1 < oldest) => {
                        after = error.oldest_kept().map_or(end, |oldest| oldest - 1);
                        continue;
                    }
                    part => part?,
                };
                let Some(newest) = part.last().map(|e| e.seq) else { break };
                after = newest;
                let wanted =
                    part.into_iter().filter(|e| !matches!(content(e), Some(Content::Application(_))));
                page.extend(wanted.inspect(|entry| bytes += payload_bytes(entry)));
                if bytes > LOOK_BACK_BYTES_MAX {
                    return Ok(None);
                }
            }
            for entry in page.into_iter().rev() {
                match content(&entry) {
                    _ if entry.seq >= void_from => {}
                    Some(Content::Voided(voided)) => void_from = voided.commit_seq,
                    Some(Content::Create(_)) => return Ok(Some((entry, handshakes))),
                    Some(Content::Commit(_)) if is_wanted(&entry) => return Ok(Some((entry, handshakes))),
                    Some(Content::Commit(_) | Content::Proposal(_)) => handshakes.push_front(entry),
                    _ => {}
                }
            }
            end = start;
        }
        Ok(None)
    }
}

/// Applies entries, unless one is a void, which [`Validator::catch_up`] deals with. A state that cannot follow is rebuilt on its next use.
fn take_in_page(known: &mut Known, page: &[pb::Entry]) {
    if !page.iter().any(is_void) {
        page.iter().for_each(|entry| take_in(known, entry));
        known.position.take_if(|position| position.state.is_none());
    }
}

/// Applies the next entry of the log.
fn take_in(known: &mut Known, entry: &pb::Entry) {
    let Some(position) = known.position.as_mut().filter(|position| entry.seq == position.seq + 1) else {
        return;
    };
    position.seq = entry.seq;
    if is_commit(entry) {
        known.generation += 1;
        position.epoch = entry.epoch + 1;
        position.fresh = false;
        position.has_tree = group_info(entry).is_some_and(|info| tree(info).is_some());
        (position.basis, position.unread_commit) = (Basis::after(entry), None);
    }
    if let Some(step) = Step::of(entry) {
        position.state = position.state.take().and_then(|state| state.after(step));
    }
}

/// The GroupInfo of an entry, if it includes the ratchet tree.
fn whole_group_info(entry: &pb::Entry) -> Option<&Bytes> {
    group_info(entry).filter(|info| is_whole(info))
}

fn is_whole(group_info: &[u8]) -> bool {
    tree(group_info).is_some_and(|tree| !tree.is_empty())
}

fn is_void(entry: &pb::Entry) -> bool {
    matches!(content(entry), Some(Content::Voided(_)))
}

fn is_commit(entry: &pb::Entry) -> bool {
    matches!(content(entry), Some(Content::Commit(_)))
}
