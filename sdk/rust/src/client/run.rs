//! A running client: follows its groups, takes in Welcomes, and goes on with what is unfinished, until it is stopped.

use std::time::Duration;

use concordat_proto::{
    gateway::v1::{Mode, WatchInboxRequest, watch_inbox_response::Event as InboxEvent},
    log::v1::PendingWelcome,
};
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, future::ready};
use group_log::{ChainError, GroupId};
use service_kit::backoff::Backoff;
use tokio::sync::watch;
use tonic::Code;

use super::{Client, counters::Tally, listen::ListenHandle, welcome_queues::WelcomeQueues};
use crate::{
    error::Error,
    event::EventKind,
    intents::Goal,
    limits::{LOST_BRANCH_WAIT, PROPOSAL_COMMIT_DELAY},
    model::CallError,
    runtime::{Instant, sleep, timeout_at},
    transport::CallStream,
};

impl Client {
    /// Changes once, to the gateway's refusal, when a running client learns that this device was revoked or its account deleted. Nothing
    /// arrives after that: tell the user, and stop.
    pub fn revocation(&self) -> watch::Receiver<Option<CallError>> {
        self.inner.publisher.revocation.subscribe()
    }

    pub(super) fn follows(&self, group: &GroupId) -> bool {
        self.record(group).is_ok_and(|record| record.takes_part() && !record.has_lost_its_place())
    }

    /// Watching the inbox, publishing KeyPackages and reading and changing the account fail independently of each other.
    pub(super) async fn run_inbox(&self) {
        tokio::join!(
            self.watch_inbox(),
            self.keep_key_packages(),
            self.run_account(),
            self.follow_account(),
            self.keep_device_fresh(),
            self.keep_erasing_expired()
        );
    }

    /// Publishes KeyPackages at the start, when they are old, and whenever some may have been used. Never returns.
    async fn keep_key_packages(&self) {
        let mut backoff = self.backoff();
        loop {
            let published = async {
                self.publish_key_packages().await?;
                tokio::select! {
                    () = self.inner.key_packages_used.notified() => Ok(()),
                    old = self.key_packages_are_old() => old,
                }
            };
            match published.await {
                Ok(()) => backoff.reset(),
                Err(error) => {
                    self.note_failure(error, "KeyPackages are not published now");
                    self.pause(&mut backoff, None).await;
                }
            }
        }
    }

    /// Never returns.
    async fn watch_inbox(&self) {
        let mut backoff = self.backoff();
        loop {
            if let Err(error) = self.receive(&mut backoff).await {
                self.note_failure(error, "the inbox is not watched now");
            }
            Tally::count(&self.tally().reconnects);
            self.pause(&mut backoff, None).await;
            // The service may have been restored, or set up anew.
            self.inner.key_packages_used.notify_one();
        }
    }

    pub(super) fn note_failure(&self, error: Error, what: &str) {
        match error {
            Error::Call(error) if error.is_revoked() => {
                self.note_signed_out();
                if self.inner.publisher.revocation.borrow().is_none() {
                    self.publish(super::Update::of(None, super::UpdateEvent::Revoked(error)));
                }
            }
            error => tracing::debug!(%error, "{what}; trying again"),
        }
    }

    async fn receive(&self, backoff: &mut Backoff) -> Result<(), Error> {
        let watch = async {
            let request = WatchInboxRequest { cursor: None, with_account: true, with_reach: true };
            let open = || {
                self.transport()
                    .watch_inbox(request.clone())
                    .inspect_err(|error| self.note_failed_attempt(error))
                    .boxed()
            };
            let (inbox, client, mut has_answered) = (self.retry(open).await?, self.clone(), false);
            let inbox = inbox.inspect(move |item| match item {
                Ok(item) => {
                    has_answered = true;
                    client.note_inbox_item(item);
                    if item.account_version != 0 {
                        client.inner.account_version.send_replace(Some(item.account_version));
                    }
                }
                Err(error) if !has_answered => client.note_failed_attempt(error),
                Err(_) => {}
            });
            let events = inbox.try_filter_map(|item| ready(Ok(item.event)));
            self.take_from(events.boxed(), backoff).await
        };
        match watch.await {
            // A gateway that has only Welcomes to tell.
            Err(Error::Call(error)) if error.code == Code::Unimplemented => {
                self.take_from(self.watch_welcomes().await?.map_ok(InboxEvent::Welcome).boxed(), backoff)
                    .await
            }
            ended => ended,
        }
    }

    async fn take_from(&self, inbox: CallStream<InboxEvent>, backoff: &mut Backoff) -> Result<(), Error> {
        self.doubt_revoked(None);
        let welcomes = inbox.try_filter_map(|heard| ready(Ok(self.hear_in_inbox(heard))));
        let mut queues = WelcomeQueues::new(|welcome| self.keep_taking_in(welcome).map_ok(|()| None).boxed());
        let read = queues.read(welcomes, WelcomeQueues::needs_new_stream).await;
        // What is left comes again on the next stream.
        queues.drain_unless_stalled().await;
        if queues.has_taken {
            backoff.reset();
        }
        queues.failure.map_or(Ok(read?), Err)
    }

    /// Acts on an event, unless it is a Welcome: that is returned.
    fn hear_in_inbox(&self, heard: InboxEvent) -> Option<PendingWelcome> {
        match heard {
            InboxEvent::Welcome(welcome) => return Some(welcome),
            InboxEvent::Transient(transient) => self.hear_transient(&transient),
            InboxEvent::MemberGone(group) => {
                GroupId::new(group).iter().for_each(|group| self.hear_of_revoked(group))
            }
        }
        None
    }

    /// Takes in a Welcome, however long its shard is unavailable.
    async fn keep_taking_in(&self, welcome: PendingWelcome) -> Result<(), Error> {
        let (mut backoff, mut may_have_joined) = (self.backoff(), false);
        let joined = loop {
            match self.take_in(welcome.clone()).await {
                Err(Error::Call(error)) if error.is_temporary() => {
                    tracing::debug!(%error, "a Welcome is not taken in now; trying again");
                    may_have_joined = true;
                    self.pause(&mut backoff, error.retry_after).await;
                }
                taken => break taken?,
            }
        };
        if joined.is_some() || may_have_joined {
            self.doubt_account()?;
        }
        self.inner.key_packages_used.notify_one();
        Ok(())
    }

    /// Follows one group until this client is no longer in it, and does what it owes beside.
    pub(super) async fn run_group(&self, group: &GroupId, handle: &ListenHandle) {
        tokio::select! {
            () = self.follow(group, handle) => {}
            () = self.keep_driving(group) => {}
            () = self.rotate_keys(group) => {}
        }
    }

    async fn follow(&self, group: &GroupId, handle: &ListenHandle) {
        let (mut backoff, mut is_storage_failing) = (self.backoff(), false);
        loop {
            let followed = match self.record(group) {
                Ok(record) if record.has_lost_its_place() => self.resync_after_jitter(group).await,
                Ok(record) if !record.takes_part() => return,
                Ok(_) => match self.follow_once(group, handle, &mut backoff).await {
                    Err(Error::Call(error)) if error.branch_lost().is_some() => {
                        self.wait_to_be_added(group).await
                    }
                    Err(error) if error.is_out_of_place() => {
                        tracing::debug!(%error, "a group can not be followed from here");
                        self.resync_after_jitter(group).await
                    }
                    Err(Error::Call(error)) if error.is_deleted() => self.find_deleted(group, &error),
                    followed => followed,
                },
                Err(error) => Err(error),
            };
            let was_failing =
                std::mem::replace(&mut is_storage_failing, followed.as_ref().is_err_and(Error::is_storage));
            let hint = match followed {
                Ok(()) => None,
                Err(Error::UnknownGroup) => return,
                Err(Error::Call(error)) => error.retry_after,
                // Read again from the cursor.
                Err(Error::Contention { .. } | Error::Log(ChainError::Seq { .. })) => None,
                Err(error) if is_storage_failing => {
                    if !was_failing {
                        tracing::warn!(%error, "nothing of a group is read until the state can be stored again");
                    }
                    None
                }
                Err(error) => {
                    tracing::warn!(%error, "a group is not followed any further");
                    return;
                }
            };
            if self.record(group).is_ok_and(|record| !record.has_lost_its_place() && !record.takes_part()) {
                return;
            }
            Tally::count(&self.tally().reconnects);
            self.pause(&mut backoff, hint).await;
        }
    }

    /// The branch that this client was added on has lost. A Welcome usually follows within moments.
    async fn wait_to_be_added(&self, group: &GroupId) -> Result<(), Error> {
        let (shared, until) = (self.shared(group), Instant::now() + LOST_BRANCH_WAIT);
        if let Err(error) = self.catch_up(group, 0).await
            && !error.is_out_of_place()
        {
            return Err(error);
        }
        loop {
            let changed = shared.changed.notified();
            if self.record(group)?.only_way_in().is_none() {
                return Ok(());
            }
            if timeout_at(until, changed).await.is_err() {
                return self.catch_up_or_resync(group).await;
            }
        }
    }

    /// Resynchronizes. What stopped this client may have stopped others, too, so each draws a pause before it commits.
    async fn resync_after_jitter(&self, group: &GroupId) -> Result<(), Error> {
        let longest = PROPOSAL_COMMIT_DELAY.min(self.options().longest_pause);
        sleep(Duration::from_millis(self.rng().below(longest.as_millis() as u64 + 1))).await;
        self.catch_up_or_resync(group).await
    }

    pub(super) fn tell_mode(&self, group: &GroupId, mode: Mode) {
        if matches!(mode, Mode::Ordered | Mode::Forked) {
            self.decided();
        }
        if mode == Mode::Ordered {
            self.doubt_revoked(Some(group));
        }
        self.report(group, EventKind::ModeChanged { mode });
    }

    /// Runs the group's loop whenever there may be something to do. Never returns.
    async fn keep_driving(&self, group: &GroupId) {
        let (mut backoff, mut decisions) = (self.backoff(), self.decisions());
        let shared = self.shared(group);
        loop {
            let changed = shared.changed.notified();
            decisions.borrow_and_update();
            match self.drive(group, Goal::Everything).await {
                Ok(()) => {
                    backoff.reset();
                    changed.await;
                }
                Err(error) => {
                    tracing::debug!(%error, "something is left to do in a group; trying again");
                    self.pause_unless_decided(&mut backoff, None, &mut decisions).await;
                }
            }
        }
    }
}
