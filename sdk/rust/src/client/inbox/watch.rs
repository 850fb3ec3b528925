//! The inbox stream of a running client: Welcomes, transient messages, and news of revoked members and of the
//! account.

use std::sync::Arc;

use concordat_proto::{
    gateway::v1::{WatchInboxRequest, watch_inbox_response::Event as InboxEvent},
    log::v1::PendingWelcome,
};
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, future::ready};
use group_log::GroupId;
use service_kit::backoff::Backoff;
use tokio::sync::watch;
use tonic::Code;

use super::{Inbox, welcome_queues::WelcomeQueues};
use crate::{
    client::{Client, counters::Tally},
    error::Error,
    limits::TIME_WAIT,
    model::CallError,
    runtime::Instant,
    transport::CallStream,
};

impl Client {
    /// Changes once, to the gateway's refusal, when a running client learns that this device was revoked or
    /// its account deleted. Nothing arrives after that: tell the user, and stop.
    pub fn revocation(&self) -> watch::Receiver<Option<CallError>> {
        self.inner.publisher.revocation.subscribe()
    }
}

impl Inbox<'_> {
    /// Never returns.
    pub(crate) async fn watch_inbox(&self) {
        let mut backoff = self.backoff();
        loop {
            let begun = Instant::now();
            if let Err(error) = self.receive(&mut backoff).await {
                self.note_failure(error, "the inbox is not watched now");
            }
            if begun.elapsed() > self.options().longest_pause {
                backoff.reset();
            }
            Tally::count(&self.tally().reconnects);
            self.pause(&mut backoff, None).await;
            // The service may have been restored or reinstalled.
            self.key_packages().note_used();
        }
    }

    async fn receive(&self, backoff: &mut Backoff) -> Result<(), Error> {
        let watch = async {
            let asked = (Instant::now(), self.now_ms());
            let open = || {
                let check_in = self.is_checking_in();
                let request =
                    WatchInboxRequest { cursor: None, with_account: true, with_reach: true, check_in };
                self.transport()
                    .watch_inbox(request)
                    .inspect_err(|error| self.note_failed_attempt(error))
                    .boxed()
            };
            let (inbox, client, mut has_answered) = (self.retry(open).await?, self.client.clone(), false);
            let inbox = inbox.inspect(move |item| match item {
                Ok(item) => {
                    has_answered = true;
                    if item.now_ms != 0 && asked.0.elapsed() < TIME_WAIT {
                        // The offset holds in memory even if it cannot be stored.
                        _ = client.timelines().note_time(asked, Some(item.now_ms), false);
                    }
                    client.inbox().note_inbox_item(item);
                    if item.account_version != 0 {
                        client.account().note_version(item.account_version);
                    }
                }
                Err(error) if !has_answered => client.inbox().note_failed_attempt(error),
                Err(_) => {}
            });
            let events = inbox.try_filter_map(|item| ready(Ok(item.event)));
            self.read_events(events.boxed(), backoff).await
        };
        match watch.await {
            // An older gateway streams only Welcomes.
            Err(Error::Call(error)) if error.code == Code::Unimplemented => {
                self.read_events(self.watch_welcomes().await?.map_ok(InboxEvent::Welcome).boxed(), backoff)
                    .await
            }
            ended => ended,
        }
    }

    async fn read_events(&self, inbox: CallStream<InboxEvent>, backoff: &mut Backoff) -> Result<(), Error> {
        self.groups().doubt_revoked();
        let welcomes = inbox.try_filter_map(|heard| ready(Ok(self.handle_event(heard))));
        let mut queues =
            WelcomeQueues::new(|welcome| self.keep_processing(welcome).map_ok(|()| None).boxed());
        let read = queues.read(welcomes, WelcomeQueues::needs_new_stream).await;
        // The remaining Welcomes arrive again on the next stream.
        queues.drain_unless_stalled().await;
        if queues.has_taken {
            backoff.reset();
        }
        queues.failure.map_or(Ok(read?), Err)
    }

    /// Handles an event, or returns it if it is a Welcome.
    fn handle_event(&self, heard: InboxEvent) -> Option<PendingWelcome> {
        match heard {
            InboxEvent::Welcome(welcome) => return Some(welcome),
            InboxEvent::Transient(transient) => self.receive_transient(&transient),
            InboxEvent::MemberGone(group) => {
                GroupId::new(group).iter().for_each(|group| self.driver(group).note_revoked())
            }
        }
        None
    }

    /// Processes a Welcome, however long its shard is unavailable.
    async fn keep_processing(&self, welcome: PendingWelcome) -> Result<(), Error> {
        let (mut backoff, mut processing) = (self.backoff(), Some(Arc::clone(&self.state.processing)));
        self.state.activity.send_replace(());
        loop {
            let taken = self.process_welcome(welcome.clone()).await;
            // Nobody waits for the retries.
            if processing.take().is_some() {
                self.state.activity.send_replace(());
            }
            match taken {
                Err(Error::Call(error)) if error.is_temporary() => {
                    tracing::debug!(%error, "a Welcome is not taken in now; trying again");
                    self.pause(&mut backoff, error.retry_after).await;
                }
                taken => break taken.map(drop)?,
            }
        }
        self.key_packages().note_used();
        Ok(())
    }
}
