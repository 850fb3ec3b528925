//! Trying again: longer and longer pauses, each drawn at random, so that clients that failed together do not come back together.

use std::time::Duration;

use service_kit::backoff::Backoff;
use tokio::sync::watch;

use super::{Client, counters::Tally};
use crate::{
    error::Error,
    limits::{LOSS_PAUSE_MAX, STEPS_PER_ATTEMPT},
    model::CallError,
    runtime::{Instant, sleep, yield_now},
    transport::Call,
};

/// All that one run of a loop may spend without finishing an intent or a message: the client's patience for calls that fail, and its
/// attempts for commits that lose and submissions that are turned away.
pub(super) struct Budget<'a> {
    client: &'a Client,
    deadline: Instant,
    attempts: u32,
    losses: u32,
    /// Steps since the last pause. Bounds the loop even if a gateway's answers lead it in a circle.
    steps: u32,
    backoff: Backoff,
    /// A group that gets on is no reason to wait ever longer: a client that has lost has fewer rivals each time.
    after_loss: Backoff,
    decisions: watch::Receiver<u64>,
}

impl<'a> Budget<'a> {
    pub(super) fn new(client: &'a Client) -> Self {
        let options = client.options();
        Budget {
            client,
            deadline: Instant::now() + client.patience(),
            attempts: 0,
            losses: 0,
            steps: 0,
            backoff: client.backoff(),
            after_loss: Backoff::new(options.first_pause, options.longest_pause.min(LOSS_PAUSE_MAX)),
            decisions: client.decisions(),
        }
    }

    pub(super) fn renew(&mut self) {
        *self = Budget::new(self.client);
    }

    fn contention(&self) -> Error {
        Error::Contention { attempts: self.client.options().max_commit_attempts }
    }

    pub(super) fn spend_step(&mut self) -> Result<(), Error> {
        self.decisions.borrow_and_update();
        self.steps += 1;
        let most = self
            .client
            .options()
            .max_commit_attempts
            .max(STEPS_PER_ATTEMPT)
            .saturating_mul(STEPS_PER_ATTEMPT);
        if self.steps > most { Err(self.contention()) } else { Ok(()) }
    }

    fn spend_attempt(&mut self) -> Result<(), Error> {
        (self.attempts, self.steps) = (self.attempts + 1, 0);
        // The gateway answers, so the patience begins anew.
        self.deadline = Instant::now() + self.client.patience();
        if self.attempts >= self.client.options().max_commit_attempts {
            Err(self.contention())
        } else {
            Ok(())
        }
    }

    pub(super) async fn pause_after_setback(&mut self, hint: Option<Duration>) -> Result<(), Error> {
        self.spend_attempt()?;
        self.client.pause(&mut self.backoff, hint).await;
        Ok(())
    }

    /// Returns how often this run has lost in a row.
    pub(super) async fn pause_after_loss(&mut self) -> Result<u32, Error> {
        self.spend_attempt()?;
        self.losses += 1;
        self.client.pause(&mut self.after_loss, None).await;
        Ok(self.losses)
    }

    /// Returns `error` if the patience is over.
    pub(super) async fn pause_after_failure(&mut self, error: CallError) -> Result<(), Error> {
        let hint = error.retry_after;
        self.wait_until(Duration::ZERO, error)?;
        self.client.pause_unless_decided(&mut self.backoff, hint, &mut self.decisions).await;
        Ok(())
    }

    /// When a wait of this length ends, within the patience. Returns `error` if that is over, or if a site is cut off, which can last for weeks.
    pub(super) fn wait_until(&mut self, wait: Duration, error: CallError) -> Result<Instant, Error> {
        if Instant::now() >= self.deadline || error.is_cut_off() {
            return Err(error.into());
        }
        Tally::count(&self.client.tally().retried);
        self.steps = 0;
        Ok((Instant::now() + wait).min(self.deadline))
    }
}

impl Client {
    pub(super) fn backoff(&self) -> Backoff {
        Backoff::new(self.options().first_pause, self.options().longest_pause)
    }

    /// A handle whose calls are tried once, for the steps of a loop that has a [`Budget`].
    pub(crate) fn without_retries(&self) -> Client {
        Client { inner: self.inner.clone(), is_stepping: true }
    }

    /// For how long this handle repeats a call that fails.
    pub(crate) fn patience(&self) -> Duration {
        if self.is_stepping { Duration::ZERO } else { self.options().patience }
    }

    /// To be had before a call is made, for [`Client::pause_unless_decided`] after it.
    pub(super) fn decisions(&self) -> watch::Receiver<u64> {
        self.inner.decisions.subscribe()
    }

    /// A gateway has said how a group is served from now on: whoever waits for that need wait no longer.
    pub(super) fn decided(&self) {
        self.inner.decisions.send_modify(|decisions| *decisions += 1);
    }

    /// Waits for the next pause of `backoff`, or only for a first one after a decision that has come since `decisions` was had. So what was
    /// begun without a quorum goes on when there is one, however long it had to wait before.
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

    /// Waits for the next pause of `backoff`. A gateway's hint is the least, up to the longest pause.
    pub(super) async fn pause(&self, backoff: &mut Backoff, hint: Option<Duration>) {
        let pause = match hint {
            Some(hint) => backoff.next_delay_at_least(hint.min(self.options().longest_pause), self.rng()),
            None => backoff.next_delay(self.rng()),
        };
        if pause.is_zero() { yield_now().await } else { sleep(pause).await }
    }

    /// Makes a call that may be made again until it has an answer, for as long as the client's patience lasts.
    pub(super) async fn retry<'a, T>(&'a self, call: impl Fn() -> Call<'a, T>) -> Result<T, CallError> {
        self.retry_unless(call, |_| false).await
    }

    /// Like [`retry`](Client::retry), but an error for which `gives_up` holds is returned at once.
    pub(super) async fn retry_unless<'a, T>(
        &'a self,
        call: impl Fn() -> Call<'a, T>,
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
                        && Instant::now() < deadline =>
                {
                    Tally::count(&self.tally().retried);
                    self.pause_unless_decided(&mut backoff, error.retry_after, &mut decisions).await;
                }
                answer => return answer,
            }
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
        client::Options,
        identity::{DEFAULT_CIPHERSUITE, Identity},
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
        let (mut backoff, mut decisions) = (client.backoff(), client.decisions());
        let soon = Duration::from_secs(30);
        {
            let pause = client.pause_unless_decided(&mut backoff, Some(HOUR), &mut decisions);
            tokio::pin!(pause);
            assert!(futures::poll!(&mut pause).is_pending());
            client.decided();
            timeout(soon, pause).await.expect("the pause has ended");
        }
        // One that comes between a call and its pause is not missed.
        client.decided();
        let pause = client.pause_unless_decided(&mut backoff, Some(HOUR), &mut decisions);
        timeout(soon, pause).await.expect("there is none");
    }
}
