//! Runs a session against a gateway: sends the outbox, processes incoming items and applies the policy.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use concordat_proto::log::v1::Reason;
use futures::{StreamExt, stream::BoxStream};
use service_kit::{backoff::Backoff, clock::SharedClock, rng::Randomness};
use tokio::sync::{Notify, mpsc, watch};
use tonic::Code;

use super::{
    error::DimlsError,
    records::Records,
    remote::{Delivery, Remote},
    session::{Event, Session},
};
use crate::{
    limits::{BACKOFF_MAX, BACKOFF_MIN},
    model::CallError,
    runtime::{Instant, sleep, sleep_until, timeout, timeout_at},
    store::outbox::Special,
};

/// How long a message waits for its first reader.
pub(crate) const READERS_TIMEOUT: Duration = Duration::from_secs(5);

/// A session shared between tasks.
pub struct Shared<R> {
    session: Mutex<Session<R>>,
    /// There is something to send.
    changed: Notify,
    /// The oldest queued message waits for the upload of a file.
    pub(crate) needs_upload: Notify,
    /// Sent again after every item that was received or confirmed.
    link: watch::Sender<Link>,
}

/// The state of the subscription.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Link {
    CatchingUp,
    /// It has received everything that the gateway has.
    Live,
    Down,
}

impl<R: Records> Shared<R> {
    /// Wraps a session for sharing.
    pub fn new(session: Session<R>) -> Arc<Self> {
        Arc::new(Shared {
            session: Mutex::new(session),
            changed: Notify::new(),
            needs_upload: Notify::new(),
            link: watch::Sender::new(Link::CatchingUp),
        })
    }

    /// Runs `work` on the session. Anything that it adds to the outbox is sent.
    pub fn with<T>(&self, work: impl FnOnce(&mut Session<R>) -> T) -> T {
        let result = work(&mut self.lock());
        // A read must not wake `follow`, which would wake the reader again.
        if self.lock().outbox().next().is_some() {
            self.changed.notify_one();
        }
        result
    }

    /// Waits up to `wait` until [`follow`] has received everything that the gateway has, or has failed to
    /// reach it.
    pub async fn caught_up(&self, wait: Duration) {
        // After the timeout the caller continues with what has arrived.
        let _ = timeout(wait, self.link.subscribe().wait_for(|link| *link != Link::CatchingUp)).await;
    }

    /// Waits until a gateway has confirmed everything in the outbox.
    pub async fn flushed(&self) {
        let mut link = self.link.subscribe();
        let is_waiting = || {
            let mut session = self.lock();
            session.outbox().next().is_some() || !matches!(session.first_queued(), Ok(None))
        };
        while is_waiting() && link.changed().await.is_ok() {}
    }

    /// Adds a message to the outbox and returns its sequence number in this client's stream.
    ///
    /// Members who have joined are first added to this client's Send Group so that they can read the message.
    /// Waits up to `wait` until [`follow`] has caught up and at least one member has joined.
    pub async fn send(&self, body: &[u8], clock: &SharedClock, wait: Duration) -> Result<u64, DimlsError> {
        self.send_with(clock, wait, |session| session.protect(body)).await
    }

    /// Like [`send`](Self::send), with another way to encrypt. While the gateway is reachable, earlier queued
    /// messages go first.
    pub(crate) async fn send_with(
        &self,
        clock: &SharedClock,
        wait: Duration,
        encrypt: impl FnOnce(&mut Session<R>) -> Result<u64, DimlsError>,
    ) -> Result<u64, DimlsError> {
        let (mut deadline, mut link) = (Instant::now() + wait, self.link.subscribe());
        let last_queued = self.lock().last_queued();
        self.caught_up(wait).await;
        loop {
            let is_live = *link.borrow_and_update() == Link::Live;
            let (has_readers, is_behind) = self.with(|session| {
                let is_behind = session.first_queued()?.is_some_and(|first| first.id <= last_queued);
                Ok::<_, DimlsError>((prepare(session, clock)?, is_behind))
            })?;
            if is_behind {
                deadline = Instant::now() + wait;
            }
            let is_ready = has_readers && !is_behind;
            if is_ready || !is_live || !matches!(timeout_at(deadline, link.changed()).await, Ok(Ok(()))) {
                // A removal may have arrived since.
                return self.with(|session| prepare(session, clock).and_then(|_| encrypt(session)));
            }
        }
    }

    /// Waits up to `wait` until a gateway has confirmed the item `seq`, unless no gateway is reachable.
    pub(crate) async fn confirmed(&self, seq: u64, wait: Duration) {
        let (deadline, mut link) = (Instant::now() + wait, self.link.subscribe());
        while *link.borrow_and_update() == Link::Live
            && self.lock().outbox().next().is_some_and(|item| item.seq <= seq)
            && timeout_at(deadline, link.changed()).await.is_ok()
        {}
    }

    /// Stores a message as plaintext, and returns its id in the client's outbox. `has_ended` is called with
    /// the session locked, and returns whether the follower has given up.
    pub(crate) fn queue(
        &self,
        body: Vec<u8>,
        special: Option<Special>,
        has_ended: impl FnOnce() -> bool,
    ) -> Result<u64, DimlsError> {
        let mut session = self.lock();
        // While the follower runs, an outdated session may be a restored copy that is about to resync.
        if session.is_outdated() && has_ended() {
            return Err(DimlsError::other_device());
        }
        session.queue(body, special).inspect(|_| self.changed.notify_one())
    }

    /// Runs `work`, which changes the client's outbox, while no message is being encrypted.
    pub(crate) fn with_outbox<T>(&self, work: impl FnOnce() -> T) -> T {
        let mut session = self.lock();
        let result = work();
        session.reread_queue();
        self.changed.notify_one();
        self.link.send_modify(|_| ());
        result
    }

    /// Keeps the session from being used until the guard is dropped. It is then read from its records again.
    #[cfg(not(target_family = "wasm"))]
    pub(crate) fn lock_for_reload(&self) -> MutexGuard<'_, Session<R>> {
        let mut session = self.lock();
        session.poison();
        session
    }

    /// Unwraps the session.
    pub fn into_session(self) -> Session<R> {
        self.session.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, Session<R>> {
        // A panic in the middle of an operation leaves the session poisoned by its own mark.
        let mut session = self.session.lock().unwrap_or_else(PoisonError::into_inner);
        if let Err(error) = session.reload_if_poisoned() {
            tracing::debug!(%error, "a session cannot be read back yet");
        }
        session
    }
}

/// Brings the readers of this client's Send Group up to date for a message. Returns whether there are any.
fn prepare<R: Records>(session: &mut Session<R>, clock: &SharedClock) -> Result<bool, DimlsError> {
    if session.is_outdated() { Err(DimlsError::other_device()) } else { session.add_readers(clock.now_ms()) }
}

/// The reason why [`follow`] stopped.
#[derive(Debug, thiserror::Error)]
pub enum FollowError {
    /// The session is no longer usable.
    #[error(transparent)]
    Session(#[from] DimlsError),
    /// The gateway rejected this client, and a retry would fail too.
    #[error("this client was refused: {0}")]
    Refused(CallError),
}

/// Whether a retry cannot succeed. Items that a gateway lacks are on their way to it.
fn is_final(error: &CallError) -> bool {
    let refused = matches!(
        error.code,
        Code::PermissionDenied
            | Code::Unauthenticated
            | Code::InvalidArgument
            | Code::FailedPrecondition
            | Code::Unimplemented
    );
    let is_over_quota = error.reason == Some(Reason::Quota) && error.retry_after.is_none();
    is_over_quota || (refused && error.reason != Some(Reason::EpochAhead))
}

/// Follows the DGroup until the session becomes unusable, the gateway rejects this client, or the future is
/// dropped.
///
/// If the gateway is unreachable or the disk is full, it retries indefinitely. A state that was restored from
/// a backup is resynchronized.
///
/// `pulse` is the interval at which the policy is evaluated. Events are sent to `events`. Reading them is
/// optional, because the session also stores what they report.
pub async fn follow<R: Records>(
    shared: Arc<Shared<R>>,
    remote: Remote,
    clock: SharedClock,
    pulse: Duration,
    events: mpsc::Sender<Event>,
) -> Result<(), FollowError> {
    // Members only have to draw different pauses, and a simulation the same ones in each run.
    let seed = shared
        .lock()
        .client_id()
        .as_bytes()
        .iter()
        .fold(0_u64, |seed, byte| seed.rotate_left(8) ^ u64::from(*byte));
    let (rng, backoff) = (Randomness::from_seed(seed), Backoff::new(BACKOFF_MIN, BACKOFF_MAX));
    let mut follower =
        Follower { events: Some(events), ..Follower::new(shared, remote, clock, rng, backoff, pulse) };
    loop {
        sleep(follower.connect().await?).await;
    }
}

/// Follows one DGroup over successive subscriptions.
pub(crate) struct Follower<R> {
    shared: Arc<Shared<R>>,
    remote: Remote,
    clock: SharedClock,
    rng: Randomness,
    backoff: Backoff,
    pulse: Duration,
    /// For the caller of [`follow`]. A client publishes the events with the transactions that store them.
    events: Option<mpsc::Sender<Event>>,
    /// Until when the queued messages wait for a first reader.
    readers_deadline: Option<Instant>,
    was_admitted: bool,
    has_storage_failed: bool,
    /// A second resync means that another copy of the state is in use. The two copies would take turns
    /// forever.
    has_resynced: bool,
}

/// Why a subscription has ended.
enum End {
    Session(DimlsError),
    Call(CallError),
}

impl From<DimlsError> for End {
    fn from(error: DimlsError) -> Self {
        End::Session(error)
    }
}

impl From<CallError> for End {
    fn from(error: CallError) -> Self {
        End::Call(error)
    }
}

impl<R: Records> Follower<R> {
    pub(crate) fn new(
        shared: Arc<Shared<R>>,
        remote: Remote,
        clock: SharedClock,
        rng: Randomness,
        backoff: Backoff,
        pulse: Duration,
    ) -> Self {
        let (events, readers_deadline, was_admitted, has_storage_failed, has_resynced) = Default::default();
        Follower {
            shared,
            remote,
            clock,
            rng,
            backoff,
            pulse,
            events,
            readers_deadline,
            was_admitted,
            has_storage_failed,
            has_resynced,
        }
    }

    /// Follows the group until the subscription ends. Returns the pause before the next one.
    pub(crate) async fn connect(&mut self) -> Result<Duration, FollowError> {
        let ended = self.subscribe().await;
        self.shared.link.send_replace(Link::Down);
        self.readers_deadline = None;
        match ended {
            Ok(()) => self.backoff.reset(),
            Err(End::Session(error @ (DimlsError::Records(_) | DimlsError::Poisoned))) => {
                if !std::mem::replace(&mut self.has_storage_failed, true) {
                    tracing::warn!(%error, "nothing of a group is read until the state can be stored again");
                }
            }
            Err(End::Session(error)) => return Err(error.into()),
            // A token that has expired is renewed sooner or later.
            Err(End::Call(error))
                if is_final(&error) && !(self.was_admitted && error.code == Code::Unauthenticated) =>
            {
                return Err(FollowError::Refused(error));
            }
            Err(End::Call(error)) => tracing::debug!(%error, "the gateway is away"),
        }
        Ok(self.backoff.next_delay(&self.rng))
    }

    /// Like [`connect`](Self::connect), and calls `on_live` once the subscription has caught up.
    pub(crate) async fn connect_with(&mut self, on_live: impl FnOnce()) -> Result<Duration, FollowError> {
        let mut link = self.shared.link.subscribe();
        let watch = async {
            if link.wait_for(|link| *link == Link::Live).await.is_ok() {
                on_live();
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            ended = self.connect() => ended,
            never = watch => never,
        }
    }

    /// The next attempt may well succeed, so calls wait for it.
    pub(crate) fn start_over(&mut self) {
        self.backoff.reset();
        self.shared.link.send_replace(Link::CatchingUp);
    }

    /// Marks the waiting messages as failed, if `error` means that this device can never send them.
    pub(crate) fn fail_outbox(&self, error: &DimlsError) {
        if (error.is_other_device() || matches!(error, DimlsError::Removed))
            && let Err(error) = self.shared.with(Session::fail_outbox)
        {
            tracing::debug!(%error, "unsendable messages are marked as failed after the next start");
        }
        self.shared.link.send_modify(|_| ());
    }

    async fn subscribe(&mut self) -> Result<(), End> {
        let shared = Arc::clone(&self.shared);
        let (setup, id, cursor) = {
            let session = shared.lock();
            // Own items after the last confirmed one show whether this state is an old copy.
            let confirmed = session.outbox().next().map_or(session.made(), |item| item.seq - 1);
            let own = (session.client_id().clone(), confirmed);
            let cursor = session.cursor().into_iter().chain([own]).collect::<Vec<_>>();
            (session.setup().clone(), session.id(), cursor)
        };
        self.remote.create(&setup).await?;
        self.was_admitted = true;
        let mut deliveries: BoxStream<'static, _> = self.remote.subscribe(&id, &cursor).await?;
        // The session acts only after it has received what it had missed.
        let (mut next_tick, mut caught_up) = (Instant::now(), false);
        loop {
            if caught_up {
                self.resync_if_outdated()?;
                shared.link.send_replace(Link::Live);
                self.send().await?;
            }
            let clock = &self.clock;
            let events = tokio::select! {
                delivery = deliveries.next() => match delivery {
                    None => return Ok(()),
                    Some(Err(error)) => return Err(error.into()),
                    Some(Ok(Delivery::Item(item))) => shared.lock().receive(item, clock.now_ms())?,
                    Some(Ok(Delivery::Dropped { owner, to })) => shared.lock().skip(&owner, to, clock.now_ms())?,
                    Some(Ok(Delivery::CaughtUp)) => {
                        caught_up = true;
                        let mut session = shared.lock();
                        if session.is_outdated() { Vec::new() } else { session.tick(clock.now_ms())? }
                    }
                },
                () = sleep_until(next_tick), if caught_up => {
                    next_tick = Instant::now() + self.pulse;
                    shared.lock().tick(clock.now_ms())?
                }
                () = shared.changed.notified() => Vec::new(),
            };
            self.emit(events);
        }
    }

    fn resync_if_outdated(&mut self) -> Result<(), DimlsError> {
        if !self.shared.lock().is_outdated() {
            return Ok(());
        }
        if self.has_resynced {
            return Err(DimlsError::other_device());
        }
        let events = self.shared.lock().resync(self.clock.now_ms())?;
        self.emit(events);
        self.has_resynced = true;
        Ok(())
    }

    fn emit(&self, events: Vec<Event>) {
        if let Some(sender) = &self.events {
            // Reading them is optional, so a full queue must not stop the session.
            events.into_iter().for_each(|event| _ = sender.try_send(event));
        }
    }

    /// Sends the session's outbox, and then one queued message. The others stay cancellable, and wait behind
    /// incoming removals.
    async fn send(&mut self) -> Result<(), End> {
        self.send_items().await?;
        if self.encrypt_next()? {
            self.shared.changed.notify_one();
        }
        self.send_items().await
    }

    /// Returns whether it has encrypted a message.
    fn encrypt_next(&mut self) -> Result<bool, DimlsError> {
        let mut session = self.shared.lock();
        let Some(item) = session.first_queued()? else {
            self.readers_deadline = None;
            return Ok(false);
        };
        if session.waits_for_upload(item.id)? {
            self.shared.needs_upload.notify_one();
            return Ok(false);
        }
        let has_readers = match prepare(&mut session, &self.clock) {
            // It was queued again after the removal.
            Err(DimlsError::Removed) => return session.fail_outbox().map(|()| false),
            // The next turn empties the session's outbox.
            Err(DimlsError::OutboxFull { .. }) => return Ok(false),
            prepared => prepared?,
        };
        let deadline = *self.readers_deadline.get_or_insert_with(|| Instant::now() + READERS_TIMEOUT);
        if !has_readers && Instant::now() < deadline {
            return Ok(false);
        }
        session.encrypt_queued(item).map(|()| true)
    }

    async fn send_items(&self) -> Result<(), End> {
        loop {
            let next = {
                let session = self.shared.lock();
                session.outbox().next().cloned().map(|item| (session.id(), item))
            };
            let Some((id, item)) = next else { return Ok(()) };
            self.remote.submit(&id, &item).await?;
            self.shared.lock().confirmed(item.seq)?;
            self.shared.link.send_replace(Link::Live);
        }
    }
}
