//! Whether a site's line answers promptly. A line that falls silent counts as up for most of a minute, and a call that the site can
//! answer by itself must not wait for that. Probes cost nothing while calls are fast, or while there are none.

use std::{sync::Arc, time::Duration};

use group_log::GroupId;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{Locator, pool::Pool};
use crate::{
    error::GatewayError,
    limits::{SITE_COMMIT_TIMEOUT, SITE_PROBE_AFTER, SITE_PROBE_PATIENCE, SITE_PROBE_PATIENCE_MAX},
};

pub(crate) struct Probe {
    pool: Arc<Pool>,
    locator: Arc<Locator>,
    state: watch::Sender<State>,
}

#[derive(Clone, Copy, Default)]
struct State {
    /// When the probe that is under way makes the line late.
    deadline: Option<Instant>,
    round_trip: Duration,
}

impl Probe {
    pub(super) fn new(pool: Arc<Pool>, locator: Arc<Locator>) -> Self {
        Self { pool, locator, state: watch::Sender::default() }
    }

    /// Makes a call that needs the cluster. At a site it returns `None` if the line is down, late or too slow for it. The call may
    /// have had its effect all the same.
    pub(crate) async fn unless_late<T>(
        &self,
        call: impl Future<Output = Result<T, GatewayError>>,
    ) -> Option<Result<T, GatewayError>> {
        if self.pool.uplink.is_none() {
            return Some(call.await);
        }
        let answer = tokio::select! {
            biased;
            () = self.until_late() => return None,
            answer = timeout(SITE_COMMIT_TIMEOUT, call) => answer.ok()?,
        };
        let is_lost =
            |error: &GatewayError| error.is_unreached() || matches!(error, GatewayError::OutcomeUnknown);
        (!answer.as_ref().is_err_and(is_lost)).then_some(answer)
    }

    async fn until_late(&self) {
        let mut states = self.state.subscribe();
        while !self.pool.by_preference().is_empty() {
            let deadline = states.borrow_and_update().deadline;
            let Some(deadline) = deadline else {
                sleep(SITE_PROBE_AFTER).await;
                self.send();
                continue;
            };
            if Instant::now() >= deadline || timeout_at(deadline, states.changed()).await.is_err() {
                return;
            }
        }
    }

    /// Measures the round trip, unless a probe is under way.
    pub(crate) fn send(&self) {
        let is_new = self.state.send_if_modified(|state| {
            let patience = (SITE_PROBE_PATIENCE + 3 * state.round_trip).min(SITE_PROBE_PATIENCE_MAX);
            let is_new = state.deadline.is_none();
            state.deadline.get_or_insert(Instant::now() + patience);
            is_new
        });
        let (true, Ok(any)) = (is_new, GroupId::new(&b"probe"[..])) else { return };
        let (pool, locator, state) = (Arc::clone(&self.pool), Arc::clone(&self.locator), self.state.clone());
        tokio::spawn(async move {
            let sent = Instant::now();
            // The line stays late until it answers, or until its connection is given up.
            let is_answered = loop {
                match locator.ask(&any, false).await {
                    Err(error) if error.is_unreached() && pool.by_preference().is_empty() => break false,
                    Err(error) if error.is_unreached() => {}
                    _ => break true,
                }
            };
            let measured = Some(sent.elapsed()).filter(|took| is_answered && *took < SITE_PROBE_PATIENCE_MAX);
            state.send_modify(|state| {
                *state = State { deadline: None, round_trip: measured.unwrap_or(state.round_trip) }
            });
        });
    }
}
