//! Retries, with randomized exponential backoff so that clients that failed together do not return together.

use std::time::Duration;

use service_kit::backoff::Backoff;
use tokio::sync::watch;

use super::{Context, counters::Tally};
use crate::{
    error::Error,
    limits::{BRIEF_PATIENCE, LOSS_PAUSE_MAX, STEPS_PER_ATTEMPT},
    model::CallError,
    runtime::{Instant, yield_now},
    transport::Call,
};

/// Whether a call to the gateway is repeated after a temporary failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retries {
    /// Until [`Options::patience`](super::Options::patience) is over.
    Patient,
    /// For [`BRIEF_PATIENCE`] at most, in a call that other groups wait for.
    Brief,
    /// The caller retries by itself, as a loop with a [`Budget`] does.
    Never,
}

/// The allowance of one run of a loop until it next finishes an intent or a message: time for calls that
/// fail, and attempts for commits that lose and submissions that are rejected.
pub(super) struct Budget<'a> {
    context: Context<'a>,
    deadline: Instant,
    attempts: u32,
    losses: u32,
    /// Steps since the last pause. Bounds the loop even if a gateway's answers lead it in a circle.
    steps: u32,
    backoff: Backoff,
    /// Stays short, because a client that has lost has fewer rivals each time.
    after_loss: Backoff,
    decisions: watch::Receiver<u64>,
}

impl<'a> Budget<'a> {
    pub(super) fn new(context: Context<'a>) -> Self {
        let options = context.options();
        Budget {
            context,
            deadline: Instant::now() + context.patience(),
            attempts: 0,
            losses: 0,
            steps: 0,
            backoff: context.backoff(),
            after_loss: Backoff::new(options.first_pause, options.longest_pause.min(LOSS_PAUSE_MAX)),
            decisions: context.decisions(),
        }
    }

    pub(super) fn renew(&mut self) {
        *self = Budget::new(self.context);
    }

    fn contention(&self) -> Error {
        Error::Contention { attempts: self.context.options().max_commit_attempts }
    }

    pub(super) fn spend_step(&mut self) -> Result<(), Error> {
        self.decisions.borrow_and_update();
        self.steps += 1;
        let most = self
            .context
            .options()
            .max_commit_attempts
            .max(STEPS_PER_ATTEMPT)
            .saturating_mul(STEPS_PER_ATTEMPT);
        if self.steps > most { Err(self.contention()) } else { Ok(()) }
    }

    /// The step only found that another run is at work.
    pub(super) fn refund_step(&mut self) {
        self.steps -= 1;
    }

    fn spend_attempt(&mut self) -> Result<(), Error> {
        (self.attempts, self.steps) = (self.attempts + 1, 0);
        // The gateway responds, so the patience starts again.
        self.deadline = Instant::now() + self.context.patience();
        if self.attempts >= self.context.options().max_commit_attempts {
            Err(self.contention())
        } else {
            Ok(())
        }
    }

    pub(super) async fn pause_after_setback(&mut self, hint: Option<Duration>) -> Result<(), Error> {
        self.spend_attempt()?;
        self.context.pause(&mut self.backoff, hint).await;
        Ok(())
    }

    /// Returns how often this run has lost in a row.
    pub(super) async fn pause_after_loss(&mut self) -> Result<u32, Error> {
        self.spend_attempt()?;
        self.losses += 1;
        self.context.pause(&mut self.after_loss, None).await;
        Ok(self.losses)
    }

    /// Returns `error` if the patience is over.
    pub(super) async fn pause_after_failure(&mut self, error: CallError) -> Result<(), Error> {
        let hint = error.retry_after;
        self.wait_until(Duration::ZERO, error)?;
        self.context.pause_unless_decided(&mut self.backoff, hint, &mut self.decisions).await;
        Ok(())
    }

    /// Returns the end of a wait of this length, within the patience. Returns `error` if the patience is
    /// over, or at a disconnected site, where it could take weeks.
    pub(super) fn wait_until(&mut self, wait: Duration, error: CallError) -> Result<Instant, Error> {
        if Instant::now() >= self.deadline || error.is_cut_off() || self.context.client.is_paused() {
            return Err(error.into());
        }
        Tally::count(&self.context.tally().retried);
        self.steps = 0;
        Ok((Instant::now() + wait).min(self.deadline))
    }
}

impl Context<'_> {
    pub(super) fn backoff(&self) -> Backoff {
        Backoff::new(self.options().first_pause, self.options().longest_pause)
    }

    /// For how long a call that fails is repeated.
    pub(crate) fn patience(&self) -> Duration {
        match self.retries {
            Retries::Patient => self.options().patience,
            Retries::Brief => self.options().patience.min(BRIEF_PATIENCE),
            Retries::Never => Duration::ZERO,
        }
    }

    /// Subscribe before making a call, and pass the receiver to
    /// [`pause_unless_decided`](Self::pause_unless_decided) after it.
    pub(super) fn decisions(&self) -> watch::Receiver<u64> {
        self.resources().decisions.subscribe()
    }

    /// A gateway has announced whether a group has a quorum, which ends the current pauses.
    pub(super) fn decided(&self) {
        self.resources().decisions.send_modify(|decisions| *decisions += 1);
    }

    /// Waits for the next pause of `backoff`. A decision that `decisions` has not seen resets the backoff, so
    /// work that waited for a quorum continues as soon as there is one.
    pub(super) async fn pause_unless_decided(
        &self,
        backoff: &mut Backoff,
        hint: Option<Duration>,
        decisions: &mut watch::Receiver<u64>,
    ) {
        tokio::select! {
            () = self.pause(backoff, hint) => {}
            // The client itself keeps the sender.
            _ = decisions.changed() => {
                backoff.reset();
                self.pause(backoff, None).await;
            }
        }
    }

    /// Waits for the next pause of `backoff`, and at least for a gateway's hint, up to the longest pause.
    pub(super) async fn pause(&self, backoff: &mut Backoff, hint: Option<Duration>) {
        let pause = match hint {
            Some(hint) => backoff.next_delay_at_least(hint.min(self.options().longest_pause), self.rng()),
            None => backoff.next_delay(self.rng()),
        };
        if pause.is_zero() {
            yield_now().await;
        } else if self.client.sleep_before_retry(pause).await {
            backoff.reset();
        }
    }

    /// Repeats an idempotent call until it has a response, for as long as the retry policy allows.
    pub(super) async fn retry<'c, T>(&'c self, call: impl Fn() -> Call<'c, T>) -> Result<T, CallError> {
        self.retry_unless(call, |_| false).await
    }

    /// Like [`retry`](Self::retry), but returns an error at once if `gives_up` holds for it.
    pub(super) async fn retry_unless<'c, T>(
        &'c self,
        call: impl Fn() -> Call<'c, T>,
        gives_up: impl Fn(&CallError) -> bool,
    ) -> Result<T, CallError> {
        let (mut backoff, deadline) = (self.backoff(), Instant::now() + self.patience());
        let mut decisions = self.decisions();
        loop {
            decisions.borrow_and_update();
            match call().await {
                Err(error)
                    if error.is_temporary()
                        && !error.is_cut_off()
                        && !gives_up(&error)
                        && !self.client.is_paused()
                        && Instant::now() < deadline =>
                {
                    Tally::count(&self.tally().retried);
                    self.pause_unless_decided(&mut backoff, error.retry_after, &mut decisions).await;
                }
                answer => return answer.inspect_err(|error| self.inbox().note_refusal(error)),
            }
        }
    }

    pub(super) fn note_failure(&self, error: Error, what: &str) {
        match error {
            Error::Call(error) if error.is_revoked() => self.inbox().note_revocation(error),
            error => tracing::debug!(%error, "{what}; trying again"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use group_log::ClientId;
    use service_kit::rng::Randomness;
    use tokio::time::timeout;

    use super::*;
    use crate::{
        client::{Client, Options},
        groups::common::identity::{DEFAULT_CIPHERSUITE, Identity},
        store::Store,
        transport::GrpcTransport,
    };

    #[tokio::test]
    async fn a_decision_of_the_gateway_ends_a_long_pause() {
        const HOUR: Duration = Duration::from_secs(3600);
        let (id, mut store) = (ClientId::new(&b"ann"[..]).unwrap(), Store::in_memory().unwrap());
        Identity::create(&mut store, id.clone(), DEFAULT_CIPHERSUITE).unwrap();
        let nobody = GrpcTransport::new("http://127.0.0.1:1", &id).unwrap();
        let options = Options { longest_pause: HOUR, ..Options::default() };
        let client = Client::new(store, Arc::new(nobody), options, Randomness::from_seed(1)).unwrap();
        let client = client.context(Retries::Patient);
        let (mut backoff, mut decisions) = (client.backoff(), client.decisions());
        let soon = Duration::from_secs(30);
        {
            let pause = client.pause_unless_decided(&mut backoff, Some(HOUR), &mut decisions);
            tokio::pin!(pause);
            assert!(futures::poll!(&mut pause).is_pending());
            client.decided();
            timeout(soon, pause).await.expect("the pause has ended");
        }
        // A decision between a call and its pause is not missed.
        client.decided();
        let pause = client.pause_unless_decided(&mut backoff, Some(HOUR), &mut decisions);
        timeout(soon, pause).await.expect("there is none");
    }
}
