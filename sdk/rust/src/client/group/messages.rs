//! The outbox: sending messages.

use concordat_proto::{gateway::v1::submit_response::Outcome, log::v1::Reason};
use group_log::GroupId;

use super::{
    GroupDriver,
    commits::{is_state_mismatch, wants_public_handshakes},
    drive::{Flow, Run},
    gaps::is_gap,
    revoked::is_for_due_leaf,
};
use crate::{
    client::{Client, counters::Tally},
    error::Error,
    groups::demls,
    intents::{Goal, Log},
    limits::GAP_ATTEMPTS,
    store::{Durability, OutboxItem, Store, outbox::Special},
};

/// A sent message. It is in the log or, in a DeMLS group without a quorum, on a branch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sent {
    /// The message's local sequence number in the group. In a group that cannot fork, this is the sequence
    /// number of its entry.
    pub seq: u64,
    /// The epoch in which the message was sent.
    pub epoch: u64,
}

/// An outgoing message that is not in the log yet.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaitingMessage {
    /// An id that is never reused in this group. Once the message is sent, this is its
    /// [`item`](crate::StoredMessage::item).
    pub id: u64,
    /// The message content.
    pub body: Vec<u8>,
    /// The delivery state.
    pub state: WaitingState,
}

// Message content must not end up in a log.
impl std::fmt::Debug for WaitingMessage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "WaitingMessage({}, {:?})", self.id, self.state)
    }
}

/// The delivery state of a pending message or change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum WaitingState {
    /// Not sent yet, so it can still be cancelled.
    Queued,
    /// Sent, so a gateway may have received it.
    Submitted,
}

impl Client {
    /// Sends an application message after any that are already in the outbox. Returns once the message is in
    /// the log.
    ///
    /// If the gateway does not respond in time, the message stays in the outbox, and [`Client::flush`] or a
    /// running client retries it. A message whose epoch has become too old is re-encrypted in the current
    /// epoch.
    pub async fn send(&self, group: &GroupId, body: impl Into<Vec<u8>>) -> Result<Sent, Error> {
        self.driver(group).send_as(body.into(), None).await
    }

    /// Like [`send`](Client::send), but triggers no push notification. Use it for receipts and reactions.
    pub async fn send_quietly(&self, group: &GroupId, body: impl Into<Vec<u8>>) -> Result<Sent, Error> {
        self.driver(group).send_as(body.into(), Some(Special::Quiet)).await
    }

    /// Adds a message to the outbox and returns its id immediately. A running client or
    /// [`flush`](Client::flush) sends it.
    pub fn queue(&self, group: &GroupId, body: Vec<u8>, is_quiet: bool) -> Result<u64, Error> {
        self.driver(group).enqueue(body, is_quiet.then_some(Special::Quiet))
    }

    /// Returns the messages that are not in the log yet, in sending order.
    pub fn waiting(&self, group: &GroupId) -> Result<Vec<WaitingMessage>, Error> {
        self.driver(group).waiting()
    }

    /// Cancels a message that is still [queued](WaitingState::Queued). Returns whether it was cancelled.
    pub fn cancel(&self, group: &GroupId, id: u64) -> Result<bool, Error> {
        self.driver(group).cancel(id)
    }

    /// Sends everything in a group's outbox.
    pub async fn flush(&self, group: &GroupId) -> Result<(), Error> {
        self.driver(group).flush().await
    }
}

impl GroupDriver<'_> {
    /// Adds a message to the outbox, durably.
    pub(crate) fn enqueue(&self, body: Vec<u8>, special: Option<Special>) -> Result<u64, Error> {
        self.with_store(Store::start_log)?;
        self.enqueue_with(Durability::Synced, body, special)
    }

    /// Sending a message accepts the group's invitation.
    fn enqueue_with(
        &self,
        durability: Durability,
        body: Vec<u8>,
        special: Option<Special>,
    ) -> Result<u64, Error> {
        let (accepted_at, id) = self.with_durability(durability, |work| {
            Ok((work.record.unconfirmed.then_some(work.record.seq), work.enqueue(body, special)?))
        })?;
        if let Some(Err(error)) = accepted_at.map(|seq| self.share_consent(seq)) {
            tracing::debug!(%error, "other devices learn of the accepted invitation later");
        }
        Ok(id)
    }

    fn waiting(&self) -> Result<Vec<WaitingMessage>, Error> {
        let describe = |item: &OutboxItem| {
            let state = if item.is_submitted() { WaitingState::Submitted } else { WaitingState::Queued };
            WaitingMessage { id: item.id, body: item.body.clone(), state }
        };
        self.with(|work| Ok(work.outbox.iter().filter(|item| item.is_said()).map(describe).collect()))
    }

    pub(crate) fn cancel(&self, id: u64) -> Result<bool, Error> {
        self.with(|work| {
            let is_queued =
                work.outbox.iter().any(|item| item.id == id && item.is_said() && !item.is_submitted());
            Ok(is_queued && work.take_item(id).is_some())
        })
    }

    async fn send_as(&self, body: Vec<u8>, special: Option<Special>) -> Result<Sent, Error> {
        if self.record()?.needs_way_back() {
            self.catch_up_or_resync().await?;
            self.with(|work| work.check_active())?;
        }
        // The only sync of a send is that of the transaction which encrypts the message, and it covers this
        // one.
        let id = self.enqueue_with(Durability::Deferred, body, special)?;
        if let Err(error) = self.drive(Goal::Messages(Some(id))).await {
            // The caller relies on the outbox, and the message may not have been encrypted.
            self.with_store(Store::checkpoint_or_warn);
            return Err(error);
        }
        let sent = self.with_store(|store| store.sent_message(self.group, id))?;
        sent.map(|(seq, epoch)| Sent { seq, epoch }).ok_or_else(|| {
            Error::NotMember(
                "the message was cancelled, or not sent before its sender or its only recipient left".into(),
            )
        })
    }

    pub(super) async fn flush(&self) -> Result<(), Error> {
        self.drive(Goal::Messages(None)).await
    }

    /// The step that tries once to upload a file of an item.
    pub(super) async fn upload_for(&self, item: u64, run: &mut Run) -> Result<Flow, Error> {
        if self.client.missing_files(&self.group.into(), item)?.is_empty() {
            run.uploaded = Some(item);
            return Ok(Flow::Next);
        }
        let fail = |_: &str, why: &_| {
            self.with(|work| {
                // A gateway may have an earlier encryption, so the user must not be told that it is not sent.
                if work.outbox.iter().any(|own| own.id == item && own.is_submitted()) {
                    run.uploaded = Some(item);
                } else if let Some(item) = work.take_item(item) {
                    work.fail_with_actions(item, why);
                }
                Ok(())
            })
        };
        let uploaded = self.client.upload_next(&self.group.into(), item, fail).await;
        // That may have taken minutes, in which members were removed. Without a task, nobody has followed the log.
        run.log =
            if self.client.inner.supervisor.is_running() { run.log.min(Log::Unknown) } else { Log::Stale };
        uploaded.map(|()| Flow::Progress)
    }

    /// The step that submits the head of the outbox once.
    pub(super) async fn submit_item(&self, item: &OutboxItem, run: &mut Run) -> Result<Flow, Error> {
        if Box::pin(self.needs_list(item, run)).await? {
            return Ok(Flow::Next);
        }
        let error = match self.transport().submit(self.submission(item, run.gaps)?).await {
            Ok(Outcome::RemoveFirst(first)) => {
                self.catch_up(0).await?;
                self.with_branches(|work| {
                    demls::owe(work, item.state_id(), &first.owed_leaf_indices)?;
                    // The member to be removed has the keys of the state in which the message was encrypted.
                    forget_encryption(&mut work.outbox, item);
                    Ok(())
                })?;
                return Ok(Flow::Setback(None));
            }
            Ok(outcome) => {
                // After a power loss the item is back in the outbox with the same ciphertext, which the log
                // recognizes.
                self.with_durability(Durability::Deferred, |work| {
                    work.answered(item, &outcome, self.client_id())
                })?;
                return Ok(Flow::Progress);
            }
            Err(error) => error,
        };
        if is_gap(&error) && run.gaps < GAP_ATTEMPTS {
            run.gaps += 1;
            self.close_gap(item, run.gaps).await?;
            // The gateway may be only a moment behind.
            return Ok(if run.gaps == 1 { Flow::Next } else { Flow::Setback(None) });
        }
        if is_for_due_leaf(&error) {
            self.forget_encryption(item)?;
            if self.is_gateway_behind() {
                return Err(demls::gateway_is_behind("another member has to remove a revoked device there"));
            }
            self.note_revoked();
            (run.log, run.is_revocation_unanswered) = (Log::Stale, false);
            let is_again = std::mem::replace(&mut run.was_refused_for_due, true);
            return Ok(if is_again { Flow::Setback(error.retry_after) } else { Flow::Next });
        }
        if is_state_mismatch(&error) {
            self.refresh().await?;
            run.log = Log::Fresh;
            if Box::pin(self.find_gateway_behind(item.state_id(), &error)).await? {
                self.forget_encryption(item)?;
            } else if !self.with(|work| work.make_again(item, error.reason))? {
                return Ok(Flow::Setback(error.retry_after));
            }
            Tally::count(&self.tally().renewed);
            return Ok(Flow::Next);
        }
        if wants_public_handshakes(&error) && self.with(|work| work.use_public_handshakes())? {
            return Ok(Flow::Next);
        }
        if !item.is_message() && error.reason == Some(Reason::PermissionDenied) && self.record()?.may_branch()
        {
            // The removal may be the news.
            _ = self.refresh().await;
            if self.with_branches(|work| work.keeps_leaving(item.id))? {
                return Ok(Flow::Progress);
            }
        }
        if error.is_final() {
            self.with(|work| {
                work.give_up(item.id, error.clone().into());
                Ok(())
            })?;
        }
        if error.is_deleted() {
            self.find_deleted(&error)?;
        }
        Err(error.into())
    }

    fn forget_encryption(&self, item: &OutboxItem) -> Result<(), Error> {
        self.with(|work| {
            forget_encryption(&mut work.outbox, item);
            Ok(())
        })
    }
}

/// The item has to be encrypted again, unless that has happened meanwhile.
pub(super) fn forget_encryption(outbox: &mut [OutboxItem], item: &OutboxItem) {
    outbox.iter_mut().filter(|own| own.message == item.message).for_each(OutboxItem::forget_message);
}
