//! Sending messages, and leaving: what goes through the outbox.

use concordat_proto::{gateway::v1::submit_response::Outcome, log::v1::Reason};
use group_log::GroupId;

use super::{
    Change, Client,
    commits::{is_elsewhere, is_full, wants_public_handshakes},
    counters::Tally,
    gaps::is_gap,
    gone::Gone,
};
use crate::{
    branches,
    error::Error,
    group,
    limits::GAP_ATTEMPTS,
    store::{OutboxItem, Status, outbox::Special},
    transport::CallError,
    work::Next,
};

/// A message that is in the log or, in a DeMLS group without a quorum, on a branch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sent {
    /// Its number among this client's messages of the group; where nothing forks, that of its entry.
    pub seq: u64,
    /// The epoch it was sent in.
    pub epoch: u64,
}

/// A message of this client that is not in the log yet.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaitingMessage {
    /// Never used again in this group. It is the [`item`](crate::StoredMessage::item) of the message once that is sent.
    pub id: u64,
    /// What it says.
    pub body: Vec<u8>,
    /// How far it has come.
    pub state: WaitingState,
}

// What was said must not end up in a log by accident.
impl std::fmt::Debug for WaitingMessage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "WaitingMessage({}, {:?})", self.id, self.state)
    }
}

/// How far a waiting message has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum WaitingState {
    /// It has not left this client, and can be cancelled.
    Queued,
    /// A gateway may have it.
    Submitted,
}

impl Client {
    /// Sends an application message, after those that wait already. Returns when it is in the log.
    ///
    /// If the gateway cannot answer in time it stays in the outbox, and [`Client::flush`] or a running client goes on with it. A
    /// message whose epoch has become too old is encrypted again in the current one.
    pub async fn send(&self, group: &GroupId, body: impl Into<Vec<u8>>) -> Result<Sent, Error> {
        self.send_as(group, body.into(), None).await
    }

    /// [`send`](Client::send) that wakes nobody's phone: for receipts and reactions.
    pub async fn send_quietly(&self, group: &GroupId, body: impl Into<Vec<u8>>) -> Result<Sent, Error> {
        self.send_as(group, body.into(), Some(Special::Quiet)).await
    }

    /// Stores a message for a running client or [`flush`](Client::flush) to send, and returns its id at once.
    pub fn queue(&self, group: &GroupId, body: Vec<u8>, is_quiet: bool) -> Result<u64, Error> {
        self.with(group, |work| work.enqueue(body, is_quiet.then_some(Special::Quiet)))
    }

    /// The messages that are not in the log yet, in the order in which they are sent.
    pub fn waiting(&self, group: &GroupId) -> Result<Vec<WaitingMessage>, Error> {
        let describe = |item: &OutboxItem| {
            let state = if item.message.is_empty() { WaitingState::Queued } else { WaitingState::Submitted };
            WaitingMessage { id: item.id, body: item.body.clone(), state }
        };
        self.with(group, |work| Ok(work.outbox.iter().filter(|item| item.is_said()).map(describe).collect()))
    }

    /// Takes back a message that is still [queued](WaitingState::Queued). Returns whether it was.
    pub fn cancel(&self, group: &GroupId, id: u64) -> Result<bool, Error> {
        self.with(group, |work| {
            let is_queued =
                work.outbox.iter().any(|item| item.id == id && item.is_said() && item.message.is_empty());
            Ok(is_queued && work.take_item(id).is_some())
        })
    }

    async fn send_as(&self, group: &GroupId, body: Vec<u8>, special: Option<Special>) -> Result<Sent, Error> {
        if self.record(group)?.has_lost_its_place() {
            self.catch_up_or_resync(group).await?;
        }
        let id = self.with(group, |work| work.enqueue(body, special))?;
        self.drain(group, Some(id)).await?;
        let sent = self.with_store(|store| store.sent_message(group, id))?;
        sent.map(|(seq, epoch)| Sent { seq, epoch }).ok_or_else(|| {
            Error::NotMember("the message was cancelled, or not sent before membership ended".into())
        })
    }

    /// Sends everything that waits in the outbox of a group.
    pub async fn flush(&self, group: &GroupId) -> Result<(), Error> {
        self.drain(group, None).await
    }

    /// Asks the other members to remove this client (a member cannot commit its own removal), and returns when that is in the log. A
    /// running client asks again in each new epoch until it is gone. Whoever is alone in a group closes it, and so does the last one of
    /// several who all want to leave. The person's other devices are removed first.
    pub async fn leave(&self, group: &GroupId) -> Result<(), Error> {
        let was_member = self.record(group)?.takes_part();
        let asked = self.ask_to_leave(group).await;
        if was_member { self.unless_removed(group, asked).await } else { asked }
    }

    async fn ask_to_leave(&self, group: &GroupId) -> Result<(), Error> {
        self.remove_own_devices(group, |_| true).await?;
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
            // The admin, who leaves as well, closes it.
            Err(Error::Call(error)) if error.reason == Some(Reason::PermissionDenied) => Ok(()),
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
        let (mut attempts, mut gaps, mut caught_up, mut can_ask) = (0, 0, false, true);
        if self.record(group)?.leaving {
            self.finish_pending_commit(group).await?;
        }
        loop {
            Box::pin(self.remove_before_sending(group)).await?;
            // Nothing is encrypted for a stolen device.
            if can_ask
                && self.gone(group) != Some(Gone::None)
                && self.with_store(|store| store.outbox_len(group))? > 0
            {
                can_ask = Box::pin(self.remove_gone_locked(group)).await?;
            }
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
            let request = self.submission(group, &item, gaps)?;
            let gives_up = |error: &CallError| is_ahead(error) || is_gap(error) || is_full(error);
            match self.retry_unless(|| self.transport().submit(request.clone()), gives_up).await {
                Ok(Outcome::RemoveFirst(_)) if attempts >= most => return Err(Error::RemovalsFirst),
                Ok(Outcome::RemoveFirst(first)) => {
                    attempts += 1;
                    self.catch_up(group, 0).await?;
                    self.with_branches(group, |work| branches::owe(work, &first.owed_leaf_indices))?;
                    self.repair(group).await?;
                    if self.record(group)?.stands_in() != Some(item.state_id()) {
                        // The member that was removed has the keys of the state that it was made in.
                        self.with(group, |work| work.make_again(&item, None))?;
                    }
                }
                Ok(outcome) => {
                    self.with(group, |work| work.answered(&item, &outcome, self.id()))?;
                    (attempts, gaps) = (0, 0);
                }
                Err(error) if is_gap(&error) && gaps < GAP_ATTEMPTS => {
                    gaps += 1;
                    if gaps > 1 {
                        // The gateway may be only a moment behind.
                        self.pause(&mut backoff, None).await;
                    }
                    Box::pin(self.close_gap(group, &item, gaps)).await?;
                }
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
