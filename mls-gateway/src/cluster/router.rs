//! Brings a command to the leader of its shard, wherever that is, and does not let go before the outcome is known or the time is up.
//!
//! Every command is idempotent by its content, so the same bytes may be submitted as often as it takes.

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
/// What became of a command: one for which [`is_final`] holds.
pub(crate) use concordat_proto::ordering::v1::outcome::Outcome as Final;
use concordat_proto::{
    log::v1::Reason,
    ordering::v1::{Command, command},
};
use futures::TryFutureExt;
use prost::Message;
use service_kit::{backoff::Backoff, rng::Randomness};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{
    modes::{Mode, Modes},
    pool::{OrderingNode, Pool},
    submit_stream::Attempt,
    uplink::Uplink,
};
use crate::{
    error::GatewayError,
    limits::{
        ATTEMPT_TIMEOUT, ATTEMPT_UNWATCHED, COMMAND_BYTES_MAX, PART_BYTES_MIN, RETRY_PAUSE_MAX,
        RETRY_PAUSE_MIN, SUBMIT_DEADLINE,
    },
    metrics,
};

/// Whether this is what became of a command, and not why nothing did. An answer of a kind that this version does not know may stand for
/// anything.
pub(crate) fn is_final(outcome: &Final) -> bool {
    !matches!(outcome, Final::NotLeader(_) | Final::Unknown(_) | Final::Overloaded(_))
}

/// A final outcome, and whether this submission caused it.
pub(crate) struct Decided {
    pub outcome: Final,
    /// The last attempt appended the entry, so the log has the attachments that it carried. False if that is not known.
    pub appended: bool,
}

/// Routes commands to leaders.
pub struct Router {
    pool: Arc<Pool>,
    modes: Arc<Modes>,
    rng: Randomness,
    ordering_time: ::metrics::Histogram,
}

/// Why an attempt has to be repeated.
enum Again {
    NoLeader,
    NotLeader,
    NotSent,
    Lost,
    Overloaded { message: String, after: Duration },
}

impl Router {
    /// Routes over `pool`, refusing at once what `modes` says is unavailable.
    pub fn new(pool: Arc<Pool>, modes: Arc<Modes>, rng: Randomness) -> Self {
        Self { pool, modes, rng, ordering_time: metrics::ordering_time() }
    }

    /// Submits a command and returns its final outcome. Fails after [`SUBMIT_DEADLINE`] at the latest, and at once if the shard is
    /// unavailable. At a site an attempt lasts as long as its connection. What is returned keeps only the command's bytes.
    pub fn submit<'a>(
        &'a self,
        shard: u32,
        command: &Command,
    ) -> impl Future<Output = Result<Final, GatewayError>> + use<'a> {
        self.decide(shard, command).map_ok(|decided| decided.outcome)
    }

    /// Like [`submit`](Self::submit), and also tells whether the command appended an entry.
    pub(crate) fn decide<'a>(
        &'a self,
        shard: u32,
        command: &Command,
    ) -> impl Future<Output = Result<Decided, GatewayError>> + use<'a> {
        let (lane, command) = (lane(command), Bytes::from(command.encode_to_vec()));
        async move {
            if command.len() > COMMAND_BYTES_MAX {
                let expected = format!("at most {COMMAND_BYTES_MAX} bytes in all");
                return Err(GatewayError::bad_field("request", expected, command.len()));
            }
            let started = Instant::now();
            let result = self.route(shard, &lane, &command, started + SUBMIT_DEADLINE).await;
            self.ordering_time.record(started.elapsed());
            result
        }
    }

    /// At a site: uploads a large command in pieces that take turns with other parts. [`submit`](Self::submit) then finds it there.
    pub(crate) async fn stage(&self, shard: u32, command: &Command) -> Result<(), GatewayError> {
        let (Some(uplink), Some(node)) = (&self.pool.uplink, self.pool.best_for(shard)) else {
            return Err(GatewayError::NoQuorum);
        };
        uplink
            .stage(&node, &command.encode_to_vec().into(), true)
            .await
            .map(drop)
            .ok_or(GatewayError::NoQuorum)
    }

    async fn route(
        &self,
        shard: u32,
        lane: &Bytes,
        command: &Bytes,
        deadline: Instant,
    ) -> Result<Decided, GatewayError> {
        let mut backoff = Backoff::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        // An attempt was lost: the command may be applied although nobody said so.
        let mut in_doubt = false;
        loop {
            self.pool.board().cells.check_not_lost(shard)?;
            if self.modes.of(shard) == Mode::Unavailable {
                let unreached = || self.pool.cut_off_or(GatewayError::NoQuorum);
                return Err(if in_doubt { GatewayError::OutcomeUnknown } else { unreached() });
            }
            let mut changes = self.pool.board().changes();
            let again = match self.attempt(shard, lane, command, deadline).await {
                // This attempt was not stored, but an earlier one may have been.
                Ok(Decided { outcome: Final::Refused(refused), .. })
                    if in_doubt && refused.reason() == Reason::OutcomeUnknown =>
                {
                    return Err(GatewayError::OutcomeUnknown);
                }
                Ok(outcome) => return Ok(outcome),
                Err(again) => again,
            };
            metrics::retry(again.cause());
            in_doubt |= matches!(again, Again::Lost);
            let wait = match &again {
                Again::Overloaded { after, .. } => backoff.next_delay_at_least(*after, &self.rng),
                _ => backoff.next_delay(&self.rng),
            };
            if Instant::now() + wait >= deadline {
                return Err(match again {
                    _ if in_doubt => GatewayError::OutcomeUnknown,
                    Again::Overloaded { message, after } => GatewayError::Overloaded {
                        what: "an ordering node",
                        limit: message,
                        retry_after: after,
                    },
                    _ => GatewayError::NoQuorum,
                });
            }
            // News about leaders end the pause; an overloaded node is left alone for as long as it asked.
            let news = async {
                match again {
                    Again::NoLeader | Again::NotLeader | Again::NotSent | Again::Lost => {
                        changes.changed().await.is_ok()
                    }
                    Again::Overloaded { .. } => std::future::pending().await,
                }
            };
            let _ = Box::pin(timeout_at(Instant::now() + wait, news)).await;
        }
    }

    async fn attempt(
        &self,
        shard: u32,
        lane: &Bytes,
        command: &Bytes,
        deadline: Instant,
    ) -> Result<Decided, Again> {
        let (node, attempt) = match &self.pool.uplink {
            // On the heap, so that submissions of other gateways take no room for it.
            Some(uplink) => Box::pin(self.attempt_over_line(uplink, shard, lane, command)).await?,
            None => {
                let (node, through) = match self.way(shard).ok_or(Again::NoLeader)? {
                    Way::To(node) => (node, None),
                    Way::Through(node, leader) => (node, Some(leader)),
                };
                let attempt = {
                    let given_up = pin!(async {
                        let begun = Instant::now();
                        sleep_until(deadline.min(begun + ATTEMPT_UNWATCHED)).await;
                        // Whoever was asked hangs or is cut off: there is another leader, who knows or will learn what becomes of it, or another way.
                        let left =
                            self.is_left(shard, through.as_ref().unwrap_or(&node.address), through.is_none());
                        let _ = Box::pin(timeout_at(deadline.min(begun + ATTEMPT_TIMEOUT), left)).await;
                    });
                    let queue = if through.is_some() { &node.passed_on } else { &node.submissions };
                    queue.submit(lane, shard, command, false, given_up).await
                };
                (node, attempt)
            }
        };
        let outcome = match attempt {
            Attempt::Answered(outcome) => outcome,
            Attempt::Lost => return Err(Again::Lost),
            Attempt::NotSent => return Err(Again::NotSent),
        };
        let appended = outcome.appended;
        match outcome.outcome {
            Some(Final::NotLeader(hint)) => {
                self.pool.board().not_leader(shard, &node.address, &hint);
                Err(Again::NotLeader)
            }
            Some(Final::Overloaded(overloaded)) => Err(Again::Overloaded {
                message: overloaded.message,
                after: Duration::from_millis(overloaded.retry_after_ms.into()),
            }),
            outcome => {
                outcome.filter(is_final).map(|outcome| Decided { outcome, appended }).ok_or(Again::Lost)
            }
        }
    }

    /// Never given up: to send again what a slow line is still carrying would only make it slower.
    async fn attempt_over_line(
        &self,
        uplink: &Uplink,
        shard: u32,
        lane: &Bytes,
        command: &Bytes,
    ) -> Result<(Arc<OrderingNode>, Attempt), Again> {
        let node = self.pool.best_for(shard).ok_or(Again::NoLeader)?;
        let digest = match command.len() > uplink.outbound.window() + PART_BYTES_MIN {
            true => Some(uplink.stage(&node, command, false).await.ok_or(Again::NotSent)?),
            false => None,
        };
        let sent = digest.as_ref().unwrap_or(command);
        let attempt =
            node.passed_on.submit(lane, shard, sent, digest.is_some(), std::future::pending()).await;
        Ok((node, attempt))
    }

    /// Completes when another node than `leader` is found to lead, or, if it was asked directly, when it is not heard any more and there is
    /// a way around.
    async fn is_left(&self, shard: u32, leader: &str, directly: bool) {
        let board = self.pool.board();
        let mut changes = board.changes();
        loop {
            changes.borrow_and_update();
            let is_cut_off =
                directly && board.is_silent(leader) && self.pool.in_touch(shard, leader).is_some();
            if is_cut_off || board.leader(shard).is_some_and(|now| now != leader) {
                return;
            }
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// The way to the node believed to lead: through another one if it is not heard. If nobody is believed to lead, any node, which will
    /// name one or refuse without harm.
    fn way(&self, shard: u32) -> Option<Way> {
        let board = self.pool.board();
        let leader = board.leader(shard).and_then(|address| self.pool.node(&address));
        if let Some(leader) = leader.filter(|leader| self.pool.is_usable(leader)) {
            let around = board.is_silent(&leader.address).then(|| self.pool.in_touch(shard, &leader.address));
            return Some(match around.flatten() {
                Some(other) => Way::Through(other, leader.address.clone()),
                None => Way::To(leader),
            });
        }
        let nodes = self.pool.for_shard(shard);
        let any = self.rng.below(nodes.len() as u64) as usize;
        nodes.into_iter().nth(any).map(Way::To)
    }
}

/// How a submission gets to the leader of its shard.
enum Way {
    /// Straight to it.
    To(Arc<OrderingNode>),
    /// Through a node that reaches the one at the address.
    Through(Arc<OrderingNode>, String),
}

/// What waits its turn together: the submissions of a group, and everything else.
fn lane(command: &Command) -> Bytes {
    match &command.command {
        Some(command::Command::Group(submission)) => submission.group_id.clone(),
        _ => Bytes::new(),
    }
}

impl Again {
    fn cause(&self) -> &'static str {
        match self {
            Self::NoLeader => "no_leader",
            Self::NotLeader => "not_leader",
            Self::NotSent => "not_sent",
            Self::Lost => "lost",
            Self::Overloaded { .. } => "overloaded",
        }
    }
}
