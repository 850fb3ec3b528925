//! Sending messages, and leaving: what goes through the outbox.

use concordat_proto::{gateway::v1::submit_response::Outcome, log::v1::Reason};
use group_log::GroupId;

use super::{
    Change, Client,
    commits::{is_elsewhere, wants_public_handshakes},
    counters::Tally,
};
use crate::{branches, error::Error, group, store::Status, transport::CallError, wire, work::Next};

/// A message that is in the log or, in a DeMLS group without a quorum, on a branch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sent {
    /// Its number among this client's messages of the group; where nothing forks, that of its entry.
    pub seq: u64,
    /// The epoch it was sent in.
    pub epoch: u64,
}

impl Client {
    /// Sends an application message, after those that wait already. Returns when it is in the log.
    ///
    /// If the gateway cannot answer in time it stays in the outbox, and [`Client::flush`] or a running client goes on with it. A
    /// message whose epoch has become too old is encrypted again in the current one.
    pub async fn send(&self, group: &GroupId, body: impl Into<Vec<u8>>) -> Result<Sent, Error> {
        let body = body.into();
        if self.record(group)?.has_lost_its_place() {
            self.catch_up_or_resync(group).await?;
        }
        let id = self.with(group, |work| work.enqueue(body))?;
        self.drain(group, Some(id)).await?;
        let sent = self.with_store(|store| store.sent_message(group, id))?;
        sent.map(|(seq, epoch)| Sent { seq, epoch })
            .ok_or_else(|| Error::NotMember("the message was not sent before membership ended".into()))
    }

    /// Sends everything that waits in the outbox of a group.
    pub async fn flush(&self, group: &GroupId) -> Result<(), Error> {
        self.drain(group, None).await
    }

    /// Asks the other members to remove this client (a member cannot commit its own removal), and returns when that is in the log. A
    /// running client asks again in each new epoch until it is gone. Whoever is alone in a group closes it, and so does the last one of
    /// several who all want to leave.
    pub async fn leave(&self, group: &GroupId) -> Result<(), Error> {
        self.sync(group).await?;
        self.finish_pending_commit(group).await?;
        let record = self.record(group)?;
        if record.proposals_pending && !record.leaving {
            // Others who leave as well are let go first.
            self.commit(group, Change::new()).await?;
        }
        if self.group(group)?.members.len() == 1 {
            return self.close_group(group).await;
        }
        self.with(group, |work| work.enqueue_leave())?;
        self.flush(group).await?;
        self.sync(group).await?;
        self.close_if_deserted(group).await
    }

    /// No proposal can be made beside a pending commit, such as one that a crash has left.
    async fn finish_pending_commit(&self, group: &GroupId) -> Result<(), Error> {
        let locks = self.locks(group);
        let _guard = locks.commit.lock().await;
        match self.pursue_pending(group).await {
            // It has lost, and who leaves makes no other.
            Err(Error::Leaving) => Ok(()),
            pursued => pursued,
        }
    }

    /// When all members have asked to leave, nobody is left who could commit that: the group ends.
    pub(super) async fn close_if_deserted(&self, group: &GroupId) -> Result<(), Error> {
        let record = self.record(group)?;
        if record.status != Status::Active || !record.leaving || !self.look(group, group::is_deserted)? {
            return Ok(());
        }
        match self.close_group(group).await {
            Err(Error::Call(error)) if error.reason == Some(Reason::GroupClosed) => {
                self.sync(group).await.map(drop)
            }
            closed => closed,
        }
    }

    /// Submits the outbox in order, up to the item `until`, or all of it.
    async fn drain(&self, group: &GroupId, until: Option<u64>) -> Result<(), Error> {
        let locks = self.locks(group);
        let _guard = locks.send.lock().await;
        self.check_state(group).await?;
        match self.drain_from_here(group, until).await {
            Err(error) if error.is_out_of_place() => {
                self.catch_up_or_resync(group).await?;
                self.drain_from_here(group, until).await
            }
            drained => drained,
        }
    }

    async fn drain_from_here(&self, group: &GroupId, until: Option<u64>) -> Result<(), Error> {
        let (mut backoff, most) = (self.backoff(), self.options().max_commit_attempts);
        let (mut attempts, mut caught_up) = (0, false);
        if self.record(group)?.leaving {
            self.finish_pending_commit(group).await?;
        }
        loop {
            let item = match self.with(group, |work| work.next_item(until, self.me()))? {
                Next::Done => return Ok(()),
                Next::Commit => {
                    // The update makes sure that there is a commit, also if what was proposed is not to be committed.
                    self.commit(group, Change::new().update()).await?;
                    continue;
                }
                Next::Submit(item) => item,
            };
            // What waited before may be in the log already, beyond the window in which it would be recognised.
            if until != Some(item.id) && !caught_up {
                caught_up = true;
                self.catch_up_or_resync(group).await?;
                continue;
            }
            let request = wire::submit_item(&item);
            match self.retry_unless(|| self.transport().submit(request.clone()), is_ahead).await {
                Ok(Outcome::RemoveFirst(_)) if attempts >= most => return Err(Error::RemovalsFirst),
                Ok(Outcome::RemoveFirst(first)) => {
                    attempts += 1;
                    self.catch_up(group, 0).await?;
                    self.with_branches(group, |work| branches::owe(work, &first.owed_leaf_indices))?;
                    self.repair(group).await?;
                }
                Ok(outcome) => self.with(group, |work| work.answered(&item, &outcome, self.id()))?,
                Err(error) if is_elsewhere(&error) && attempts < most => {
                    attempts += 1;
                    self.catch_up_or_resync(group).await?;
                    if self.with(group, |work| work.make_again(&item, error.reason))? {
                        Tally::count(&self.tally().renewed);
                    } else {
                        self.pause(&mut backoff, error.retry_after).await;
                    }
                }
                Err(error) => {
                    if wants_public_handshakes(&error)
                        && self.with(group, |work| work.use_public_handshakes())?
                    {
                        continue;
                    }
                    if error.is_final() {
                        self.with(group, |work| {
                            work.give_up(item.id, error.to_string());
                            Ok(())
                        })?;
                    }
                    if error.is_deleted() {
                        self.find_deleted(group)?;
                    }
                    return Err(error.into());
                }
            }
        }
    }
}

/// The gateway does not know the epoch yet in which something was made.
pub(super) fn is_ahead(error: &CallError) -> bool {
    error.reason == Some(Reason::EpochAhead)
}
