//! Runs a session against a gateway: sends the outbox, processes incoming items and applies the policy.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use concordat_proto::log::v1::Reason;
use futures::{StreamExt, stream::BoxStream};
use group_log::flags::Flags;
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
};

/// A session shared between tasks.
pub struct Shared<R> {
    session: Mutex<Session<R>>,
    /// There is something to send.
    changed: Notify,
    /// Sent again after every item that was received or confirmed.
    link: watch::Sender<Link>,
    /// Of the own Send Group: no event tells of own commits.
    pub(crate) own_epoch: watch::Sender<u64>,
}

/// How much the task knows.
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
            own_epoch: watch::Sender::new(session.own_epoch()),
            session: Mutex::new(session),
            changed: Notify::new(),
            link: watch::Sender::new(Link::CatchingUp),
        })
    }

    /// Runs `work` on the session. Anything that it adds to the outbox is sent.
    pub fn with<T>(&self, work: impl FnOnce(&mut Session<R>) -> T) -> T {
        let result = work(&mut self.lock());
        self.note_own_epoch();
        // Not for a mere look: `follow` would tell whoever waits for it, who would look again, and neither would ever rest.
        if self.lock().outbox().next().is_some() {
            self.changed.notify_one();
        }
        result
    }

    /// Waits up to `wait` until [`follow`] has received everything that the gateway has, or has failed to
    /// reach it.
    pub async fn caught_up(&self, wait: Duration) {
        // Whoever cannot wait any longer goes on with what is known.
        let _ = timeout(wait, self.link.subscribe().wait_for(|link| *link != Link::CatchingUp)).await;
    }

    /// Waits until a gateway has confirmed everything in the outbox.
    pub async fn flushed(&self) {
        let mut link = self.link.subscribe();
        // This keeps the sender.
        while self.lock().outbox().next().is_some() && link.changed().await.is_ok() {}
    }

    /// Adds a message to the outbox and returns its sequence number in this client's stream.
    ///
    /// Members who have joined are first added to this client's Send Group so that they can read the message.
    /// Waits up to `wait` until [`follow`] has caught up and at least one member has joined.
    pub async fn send(&self, body: &[u8], clock: &SharedClock, wait: Duration) -> Result<u64, DimlsError> {
        self.send_with(body, Flags::default(), clock, wait).await
    }

    pub(crate) async fn send_with(
        &self,
        body: &[u8],
        flags: Flags,
        clock: &SharedClock,
        wait: Duration,
    ) -> Result<u64, DimlsError> {
        let (deadline, mut link) = (Instant::now() + wait, self.link.subscribe());
        self.caught_up(wait).await;
        loop {
            let is_live = *link.borrow_and_update() == Link::Live;
            let has_readers = self.with(|session| match session.is_outdated() {
                true => Err(DimlsError::other_device()),
                false => session.add_readers(clock.now_ms()),
            })?;
            if has_readers || !is_live || !matches!(timeout_at(deadline, link.changed()).await, Ok(Ok(()))) {
                return self.with(|session| session.protect_with(body, flags));
            }
        }
    }

    /// Unwraps the session.
    pub fn into_session(self) -> Session<R> {
        self.session.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    fn note_own_epoch(&self) {
        let session = self.lock();
        let epoch = session.own_epoch();
        self.own_epoch.send_if_modified(|known| std::mem::replace(known, epoch) != epoch);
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

/// The reason why [`follow`] stopped.
#[derive(Debug, thiserror::Error)]
pub enum FollowError {
    /// The session is no longer usable.
    #[error(transparent)]
    Session(#[from] DimlsError),
    /// The gateway rejected this client, and a retry would fail too.
    #[error("the gateway rejected this client: {0}")]
    Refused(CallError),
}

/// Whether asking again cannot help. Items that are missing at a gateway are on their way to it.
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
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    // Members only have to draw different pauses, and a simulation the same ones in each run.
    let seed = shared
        .lock()
        .client_id()
        .as_bytes()
        .iter()
        .fold(0_u64, |seed, byte| seed.rotate_left(8) ^ u64::from(*byte));
    let rng = Randomness::from_seed(seed);
    let mut past = Past::default();
    loop {
        let ended = round(&shared, &remote, &clock, pulse, &events, &mut past).await;
        shared.link.send_replace(Link::Down);
        match ended {
            Ok(()) => backoff.reset(),
            Err(End::Session(error @ (DimlsError::Records(_) | DimlsError::Poisoned))) => {
                if !std::mem::replace(&mut past.storage_failed, true) {
                    tracing::warn!(%error, "nothing of a group is read until the state can be stored again");
                }
            }
            Err(End::Session(error)) => return Err(error.into()),
            // A token that was good and has expired is renewed sooner or later.
            Err(End::Call(error))
                if is_final(&error) && !(past.was_let_in && error.code == Code::Unauthenticated) =>
            {
                return Err(FollowError::Refused(error));
            }
            Err(End::Call(error)) => tracing::debug!(%error, "the gateway is away"),
        }
        sleep(backoff.next_delay(&rng)).await;
    }
}

/// What has happened in earlier rounds.
#[derive(Default)]
struct Past {
    was_let_in: bool,
    storage_failed: bool,
    /// If it is needed again, another copy of the state is in use: the two would take turns for ever.
    resynced: bool,
}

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

/// As long as one subscription holds.
async fn round<R: Records>(
    shared: &Shared<R>,
    remote: &Remote,
    clock: &SharedClock,
    pulse: Duration,
    events: &mpsc::Sender<Event>,
    past: &mut Past,
) -> Result<(), End> {
    let (setup, id, cursor) = {
        let session = shared.lock();
        // What a gateway has confirmed is not needed again. What comes after that shows whether this state is an old copy.
        let confirmed = session.outbox().next().map_or(session.made(), |item| item.seq - 1);
        let own = (session.client_id().clone(), confirmed);
        let cursor = session.cursor().into_iter().chain([own]).collect::<Vec<_>>();
        (session.setup().clone(), session.id(), cursor)
    };
    remote.create(&setup).await?;
    past.was_let_in = true;
    let mut told: BoxStream<'static, _> = remote.subscribe(&id, &cursor).await?;
    let mut next_tick = Instant::now();
    // Whoever was away first learns what happened, and then asks what is to be done about it.
    let mut caught_up = false;
    loop {
        if caught_up {
            if shared.lock().is_outdated() {
                if past.resynced {
                    return Err(DimlsError::other_device().into());
                }
                tell(events, shared.lock().resync(clock.now_ms())?);
                past.resynced = true;
            }
            shared.link.send_replace(Link::Live);
            send(shared, remote).await?;
        }
        let news = tokio::select! {
            delivery = told.next() => match delivery {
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
                next_tick = Instant::now() + pulse;
                shared.lock().tick(clock.now_ms())?
            }
            () = shared.changed.notified() => Vec::new(),
        };
        shared.note_own_epoch();
        tell(events, news);
    }
}

fn tell(events: &mpsc::Sender<Event>, news: Vec<Event>) {
    for event in news {
        // Whoever listens no more does not hold anything up.
        let _ = events.try_send(event);
    }
}

/// Sends the outbox, in order.
async fn send<R: Records>(shared: &Shared<R>, remote: &Remote) -> Result<(), End> {
    loop {
        let next = {
            let session = shared.lock();
            session.outbox().next().cloned().map(|item| (session.id(), item))
        };
        let Some((id, item)) = next else { return Ok(()) };
        remote.submit(&id, &item).await?;
        shared.lock().confirmed(item.seq)?;
        shared.link.send_replace(Link::Live);
    }
}
