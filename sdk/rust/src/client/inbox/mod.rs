//! [`Inbox`] receives what is addressed to this client rather than to a group, above all Welcomes.

mod check_in;
mod connection;
mod revocation;
mod watch;
mod welcome_queues;

use std::{
    ops::Deref,
    sync::{Arc, Mutex, atomic::AtomicBool},
    time::Duration,
};

use concordat_proto::{
    gateway::v1::{AckWelcomesRequest, ListenRequest, ListenResponse, WatchWelcomesRequest, listen_response},
    log::v1::{InboxCursor, PendingWelcome},
};
use futures::{
    FutureExt, StreamExt, TryFutureExt, TryStreamExt,
    future::ready,
    stream::{self, BoxStream},
};
use group_log::GroupId;
use tonic::Code;

use self::{check_in::CheckIn, connection::Connection, welcome_queues::WelcomeQueues};
use super::{Client, Context, Retries};
use crate::{
    error::Error,
    limits::{
        CALL_TIMEOUT, INBOX_READS, WELCOME_BACKLOG_WAIT, WELCOME_BURST_WAIT, WELCOME_GAP, WELCOME_LINGER,
        WELCOME_STALL, WELCOME_WAIT,
    },
    model::CallError,
    runtime::{Instant, sleep, timeout},
    store::{Store, account},
    transport::CallStream,
};

/// Ends the stream when nothing has arrived for `quiet`.
fn until_silent<T: Send + 'static>(
    items: CallStream<T>,
    quiet: impl Fn() -> Duration + Copy + Send + 'static,
) -> CallStream<T> {
    let next = move |mut items: CallStream<T>| async move {
        let item = timeout(quiet(), items.next()).await.ok()??;
        Some((item, items))
    };
    stream::unfold(items, next).boxed()
}

/// Processes a client's inbox, and tracks the state of its connection.
pub(crate) struct Inbox<'a> {
    context: Context<'a>,
    state: &'a InboxState,
}

#[derive(Default)]
pub(super) struct InboxState {
    connection: Mutex<Connection>,
    check_in: tokio::sync::watch::Sender<CheckIn>,
    /// Changes when the inbox stream begins or ends a Welcome. Each has a clone of `processing` meanwhile.
    activity: tokio::sync::watch::Sender<()>,
    processing: Arc<()>,
    is_revoked: AtomicBool,
}

impl InboxState {
    pub(super) fn new(store: &Store) -> Result<Self, Error> {
        Ok(InboxState { is_revoked: account::is_revoked(store.db())?.into(), ..Self::default() })
    }
}

impl<'a> Inbox<'a> {
    pub(super) fn new(context: Context<'a>, state: &'a InboxState) -> Self {
        Inbox { context, state }
    }
}

impl<'a> Deref for Inbox<'a> {
    type Target = Context<'a>;

    fn deref(&self) -> &Context<'a> {
        &self.context
    }
}

impl Client {
    /// Processes pending Welcomes, and new ones until none has arrived for `quiet`. Returns the groups that
    /// were joined.
    ///
    /// Welcomes from a region that the gateway cannot reach stay in the inbox for a later call.
    pub async fn join_waiting(&self, quiet: Duration) -> Result<Vec<GroupId>, Error> {
        let inbox = self.inbox();
        inbox.join_waiting(until_silent(inbox.watch_welcomes().await?, move || quiet), false).await
    }
}

impl Inbox<'_> {
    /// Processes the pending Welcomes. A running client leaves them to its inbox stream, and only asks whether any are left.
    ///
    /// Anybody can send Welcomes, so after [`WELCOME_LINGER`] this waits only for those that have already arrived. One that cannot be
    /// processed now stays in the inbox, and is reported as the problem of its group.
    pub(crate) async fn sync(&self) -> Result<(), Error> {
        let deadline = Instant::now() + WELCOME_LINGER;
        let quiet = move || if Instant::now() < deadline { WELCOME_WAIT } else { Duration::ZERO };
        let coming = if self.client.inner.supervisor.is_running() {
            _ = timeout(WELCOME_BACKLOG_WAIT, self.until_quiet(quiet)).await;
            stream::empty().boxed()
        } else {
            until_silent(self.watch_welcomes().await?, quiet).take_until(sleep(WELCOME_BACKLOG_WAIT)).boxed()
        };
        self.join_waiting(coming, true).await.map(drop)
    }

    /// Returns when the inbox stream has had no Welcome for `quiet`, or has stalled.
    async fn until_quiet(&self, quiet: impl Fn() -> Duration) {
        let mut activity = self.state.activity.subscribe();
        let wait = || if self.is_processing() { WELCOME_STALL } else { quiet() };
        while timeout(wait(), activity.changed()).await.is_ok() {}
    }

    pub(super) async fn until_burst_ends(&self) {
        _ = timeout(WELCOME_BURST_WAIT, self.until_quiet(|| WELCOME_GAP)).await;
    }

    /// A Welcome that waits behind a group's backlog has not stalled.
    pub(super) fn note_backlog(&self) {
        self.state.activity.send_if_modified(|()| self.is_processing());
    }

    fn is_processing(&self) -> bool {
        Arc::strong_count(&self.state.processing) > 1
    }

    async fn join_waiting(
        &self,
        coming: CallStream<PendingWelcome>,
        is_sync: bool,
    ) -> Result<Vec<GroupId>, Error> {
        let joined = self.process_waiting(coming, is_sync).await?;
        if !joined.is_empty() {
            self.key_packages().replenish_key_packages().await?;
        }
        Ok(joined)
    }

    async fn process_in_sync(&self, welcome: PendingWelcome) -> Result<Option<GroupId>, Error> {
        let group = GroupId::new(welcome.group_id.clone());
        let brief = self.client.context(Retries::Brief).inbox();
        let processing = brief.process_welcome(welcome).boxed();
        let processed = if self.client.inner.supervisor.is_running() {
            // The inbox stream goes on with it, and holds the group's lock for as long as it retries.
            let unfinished =
                |_| Err(CallError::lost("the invitation is still being processed in the background").into());
            timeout(2 * WELCOME_STALL, processing).await.unwrap_or_else(unfinished)
        } else {
            processing.await
        };
        if let (Ok(group), Err(error)) = (group, &processed)
            && !error.concerns_all_groups()
        {
            self.client.report_problem(&group, error.duplicate());
        }
        processed
    }

    async fn process_waiting(
        &self,
        coming: CallStream<PendingWelcome>,
        is_sync: bool,
    ) -> Result<Vec<GroupId>, Error> {
        let mut queues = WelcomeQueues::new(|welcome| match is_sync {
            true => self.process_in_sync(welcome).boxed(),
            false => self.process_welcome(welcome).boxed(),
        });
        let mut read = queues.read(coming, |_| false).await;
        queues.drain_unless_stalled().await;
        for _ in 0..INBOX_READS {
            // A quiet stream may only be slow, so ask the gateway for the remaining Welcomes.
            if read.is_ok() {
                queues.reopen();
                read = queues.read(self.unacknowledged_welcomes().try_flatten_stream(), |_| false).await;
            }
            // Once one shard has finished, return the joined groups instead of waiting for a stalled shard to
            // time out.
            while !queues.drain_unless_stalled().await && !queues.has_finished_a_shard() {}
            if read.is_err() || queues.failure.is_some() || !queues.needs_new_stream() {
                break;
            }
        }
        match queues.failure {
            Some(Error::Call(error)) if error.lacks_quorum() && !queues.joined.is_empty() => {}
            Some(error) if is_sync && !error.concerns_all_groups() => {
                self.client.context(Retries::Never).reach().await?
            }
            Some(error) => return Err(error),
            None => {}
        }
        read?;
        Ok(queues.joined.into_iter().map(|(_, group)| group).collect())
    }

    /// Streams Welcomes until none has arrived for `quiet`. A slow link is silent too, so the gateway is then
    /// asked for the rest.
    pub(crate) async fn waiting_welcomes(
        &self,
        quiet: Duration,
    ) -> Result<BoxStream<'_, Result<PendingWelcome, CallError>>, Error> {
        let coming = until_silent(self.watch_welcomes().await?, move || quiet);
        Ok(coming.chain(self.unacknowledged_welcomes().try_flatten_stream()).boxed())
    }

    /// Streams the Welcomes in the inbox. The stream ends early if the gateway is too old to report the end
    /// of the inbox, or reaches no node. It omits the Welcomes of cells that the gateway cannot reach, so
    /// callers must not conclude that a missing Welcome does not exist.
    pub(crate) async fn unacknowledged_welcomes(&self) -> Result<CallStream<PendingWelcome>, CallError> {
        let welcomes = Some(InboxCursor::default());
        let request = ListenRequest { welcomes, until_caught_up: true, ..ListenRequest::default() };
        let events = match self.retry(|| self.transport().listen(request.clone())).await {
            Err(error) if error.code == Code::Unimplemented => return Ok(stream::empty().boxed()),
            events => until_silent(events?, || CALL_TIMEOUT),
        };
        let welcome = |response: ListenResponse| match response.event {
            Some(listen_response::Event::Welcome(welcome)) => ready(Ok(Some(welcome))),
            _ => ready(Ok(None)),
        };
        Ok(events.try_filter_map(welcome).boxed())
    }

    async fn watch_welcomes(&self) -> Result<CallStream<PendingWelcome>, Error> {
        let request = WatchWelcomesRequest { cursor: None };
        Ok(self.retry(|| self.transport().watch_welcomes(request.clone())).await?)
    }

    /// Processes one Welcome, and acknowledges it once the group is stored. Returns the group if it was
    /// joined.
    ///
    /// Anybody can send a Welcome, and acknowledgements are cumulative, so an unusable one is reported and
    /// acknowledged too. Only a failure that would affect every Welcome (the network, the token, the disk) is
    /// an error, and leaves it in the inbox.
    async fn process_welcome(&self, welcome: PendingWelcome) -> Result<Option<GroupId>, Error> {
        let request = AckWelcomesRequest { cursor: welcome.cursor.clone() };
        let mut joined = None;
        if let Ok(group) = GroupId::new(welcome.group_id.clone()) {
            match self.driver(&group).join_invited(welcome).await {
                Ok(is_new) => joined = is_new.then_some(group),
                Err(Error::Call(error)) if !error.is_final() => return Err(error.into()),
                Err(error) if error.is_storage() => return Err(error),
                Err(error) => self.driver(&group).report_unusable_welcome(error.to_string()),
            }
        }
        self.retry(|| self.transport().ack_welcomes(request.clone())).await?;
        Ok(joined)
    }
}
