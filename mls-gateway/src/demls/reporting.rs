//! What a gateway owes the cluster for a group, whenever a quorum is reached: to be registered before it may fork, and to acknowledge how
//! far it has read with nothing unreported. Branch entries are reported by `drain`.

use std::sync::Arc;

use concordat_proto::{
    convert::{DEPARTURES, GroupCommand},
    log::v1::{Reason, Refused},
    ordering::v1::{self as wire, command},
};
use group_log::{
    View,
    fork::{Command, ForkView, Mode, Recorded},
};
use tokio::time::{Instant, sleep_until};

use super::{
    decisions::{Duty, Registration},
    group::{Group, GroupError},
    leaving,
    status::Status,
    times::Times,
};
use crate::{
    cluster::Final,
    error::GatewayError,
    limits::{DUTY_PAUSE, NO_QUORUM_RETRY_AFTER, SETTLING},
    paths::Paths,
    store::{Seat, StoreError},
};

/// Runs for as long as the group is held.
pub(super) async fn attend(group: Arc<Group>, paths: Arc<Paths>, status: Arc<Status>, times: Times) {
    let (mut direct, mut reach, mut modes) = (paths.direct_changes(), paths.relay.changes(), group.modes());
    let mut live = group.live.subscribe();
    let mut pace = Pace::default();
    loop {
        let wake = group.wake.notified();
        tokio::pin!(wake);
        wake.as_mut().enable();
        direct.borrow_and_update();
        reach.borrow_and_update();
        let mode = *modes.borrow_and_update();
        live.borrow_and_update();
        if mode != Mode::Ordered {
            pace.settle();
        }
        let mut reporter = Reporter { group: &group, paths: &paths, status: &status };
        let again = if mode != Mode::Forked && paths.reaches_quorum(group.shard) {
            match reporter.attend(mode, &mut pace, &times).await {
                Ok(again) => again,
                Err(error) => {
                    tracing::debug!(%error, "a duty for a group is not done yet");
                    Some(Instant::now() + DUTY_PAUSE)
                }
            }
        } else {
            None
        };
        tokio::select! {
            () = wake => {}
            changed = direct.changed() => if changed.is_err() { return },
            changed = reach.changed() => if changed.is_err() { return },
            _ = modes.changed() => {}
            _ = live.changed() => {}
            () = sleep_until(again.unwrap_or_else(Instant::now)), if again.is_some() => {}
        }
    }
}

/// When a gateway may acknowledge again.
#[derive(Default)]
struct Pace {
    last_ack: Option<Instant>,
    settling_until: Option<Instant>,
}

impl Pace {
    /// There was a sign of a branch just now.
    fn settle(&mut self) {
        self.settling_until = Some(Instant::now() + SETTLING);
    }

    fn next(&self, times: &Times) -> Option<Instant> {
        let is_settling = self.settling_until.is_some_and(|until| Instant::now() < until);
        let pause = if is_settling { times.ack_pause_settling } else { times.ack_pause };
        self.last_ack.map(|last| last + pause)
    }
}

struct Reporter<'g> {
    group: &'g Arc<Group>,
    paths: &'g Arc<Paths>,
    status: &'g Status,
}

impl Reporter<'_> {
    /// Does what is due. Returns when to look again if nothing happens.
    async fn attend(
        &mut self,
        mode: Mode,
        pace: &mut Pace,
        times: &Times,
    ) -> Result<Option<Instant>, GatewayError> {
        let (promise, acknowledged, is_covered, is_evicted) = {
            let core = self.group.core.lock().await;
            // At a site messages in the queue are no sign of a partition.
            if !core.tree.is_empty() || (!core.backlog.is_empty() && !self.group.is_site()) {
                pace.settle();
            }
            (core.promise, core.acknowledged, core.backlog.front >= core.promised_at, core.is_evicted)
        };
        if !*self.group.live.borrow() {
            return Ok(None);
        }
        let is_site = self.group.is_site();
        // `Stable` never passes a gateway that is registered.
        let was_passed = is_evicted || (is_site && self.group.rows.fork()?.stable > promise.position);
        let (seat, is_wanted) = (promise.seat, self.group.usage.is_wanted());
        let registration =
            match (Registration { seat, mode, is_site, is_wanted, was_passed, is_covered }).duty() {
                Duty::None => return Ok(None),
                Duty::Register => return self.register(times).await.map(|()| None),
                Duty::Acknowledge(registration) => registration,
            };
        // A promise that had to wait for the queue is acknowledged before the next is made, or a busy site would never get to it.
        let is_due = acknowledged < promise.position;
        if is_due || self.has_something_to_promise(promise.position)? {
            if !self.group.rows.fork()?.pending_marks.is_empty() {
                pace.settle();
            }
            if let Some(next) = pace.next(times).filter(|next| Instant::now() < *next) {
                return Ok(Some(next));
            }
            // Somebody who is a member only on that branch has to write there until the log has it.
            if !is_due && self.group.has_losing_branch().await? {
                return Ok(None);
            }
            let is_idle = self.group.core.lock().await.backlog.is_empty();
            if (is_idle || !is_due) && self.group.promise().await?.is_none() {
                return Ok(None);
            }
            let Some(position) = self.group.covered_promise().await else { return Ok(None) };
            pace.last_ack = Some(Instant::now());
            self.acknowledge(registration, position).await?;
            // The log may have gone on since the promise.
            self.group.wake.notify_waiters();
        }
        if let Seat::Leaving(registration) = promise.seat
            && !leaving::release(self.group, self.paths, registration).await?
        {
            return Ok(Some(Instant::now() + DUTY_PAUSE));
        }
        Ok(None)
    }

    /// A commit, a Side or a Late has been read since: only then can anything become stable.
    fn has_something_to_promise(&self, promised: u64) -> Result<bool, StoreError> {
        let rows = &self.group.rows;
        let (Some(head), fork) = (rows.head()?, rows.fork()?) else { return Ok(false) };
        let marks = fork.pending_marks.range(promised + 1..).next().is_some();
        let epoch = rows.record(promised)?.map(|record| record.epoch_after);
        Ok(marks || epoch.is_some_and(|epoch| epoch < head.epoch))
    }

    async fn register(&self, times: &Times) -> Result<(), GatewayError> {
        let Some(promise) = self.group.promise().await? else { return Ok(()) };
        let (gateway, position) = (self.group.rows.store().gateway_id(), promise.position);
        // It is told how many registrations have ended if that is not so.
        let mut departures = 0;
        loop {
            match self.submit(Command::Register { gateway, position, departures }).await? {
                Final::GatewayNoted(noted) => {
                    self.group.core.lock().await.gateways = noted.gateways;
                    return Ok(self.group.set_seat(Seat::In(noted.registration)).await?);
                }
                Final::Refused(refused) => match departures_in(&refused).filter(|now| *now > departures) {
                    Some(now) => departures = now,
                    None => {
                        self.group.usage.give_up(times.idle);
                        return Err(GatewayError::Refused(refused));
                    }
                },
                other => return unexpected(other),
            }
        }
    }

    async fn acknowledge(&self, registration: u64, position: u64) -> Result<(), GatewayError> {
        let gateway = self.group.rows.store().gateway_id();
        match self.submit(Command::Ack { gateway, registration, position }).await {
            Ok(Final::GatewayNoted(noted)) => {
                let mut core = self.group.core.lock().await;
                (core.acknowledged, core.gateways) = (position, noted.gateways);
                Ok(())
            }
            Ok(Final::Refused(refused)) if refused.reason() == Reason::NotRegistered => {
                tracing::warn!(
                    "this gateway was evicted from a group; it will register again when the group is next used"
                );
                let mut core = self.group.core.lock().await;
                // It can still fork if the connection ends before the new registration.
                if (self.group.is_site() || self.group.usage.is_wanted())
                    && matches!(core.promise.seat, Seat::In(_))
                {
                    core.is_evicted = true;
                    return Ok(());
                }
                drop(core);
                Ok(self.group.set_seat(Seat::Out).await?)
            }
            Ok(other) => unexpected(other),
            Err(error) => Err(error),
        }
    }

    async fn submit(&self, command: Command) -> Result<Final, GatewayError> {
        let mut command = wire::Command::from(GroupCommand { group_id: self.group.id.clone(), command });
        if let Some(command::Command::RegisterGateway(register)) = &mut command.command {
            register.site = self.status.for_cluster();
        }
        self.paths.submit(self.group.shard, &command).await
    }
}

/// How many registrations of the group have ended, if a registration was refused because of that.
pub(super) fn departures_in(refused: &Refused) -> Option<u64> {
    refused.metadata.get(DEPARTURES)?.parse().ok()
}

pub(super) fn unexpected<T>(outcome: Final) -> Result<T, GatewayError> {
    match outcome {
        Final::Refused(refused) => Err(GatewayError::Refused(refused)),
        _ => Err(GatewayError::Protocol("an outcome that does not match the command")),
    }
}

impl Group {
    /// Whether the queue has a commit whose parent the log has left behind.
    async fn has_losing_branch(&self) -> Result<bool, StoreError> {
        let (core, head) = (self.core.lock().await, self.head()?.map(|head| head.state_id));
        for (_, commit) in core.unrecorded_commits().filter(|(_, commit)| Some(commit.parent) != head) {
            if matches!(self.rows.recorded(&commit.parent.into())?, Some(Recorded::Canonical { .. })) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The promised position, once the log has every entry that was accepted before the promise.
    async fn covered_promise(&self) -> Option<u64> {
        let core = self.core.lock().await;
        (core.backlog.front >= core.promised_at).then_some(core.promise.position)
    }

    /// Branches are being brought together, and the cluster may wait for this gateway: it says again that it has nothing to tell.
    pub(crate) async fn report_again(&self) {
        self.core.lock().await.reported = false;
        self.wake.notify_waiters();
    }
}

impl From<GroupError> for GatewayError {
    fn from(error: GroupError) -> Self {
        use concordat_proto::relay::v1::sequence_response::Outcome;
        match error {
            GroupError::Branch(refusal) => match Outcome::from(&refusal) {
                Outcome::Refused(refused) => GatewayError::Refused(refused),
                _ => GatewayError::Protocol("a removal that is owed is no refusal"),
            },
            GroupError::Site(refusal) => {
                let is_pending = matches!(refusal, group_log::fork::SiteRefusal::RemovalPending { .. });
                let retry_after = ("retry_after_ms", NO_QUORUM_RETRY_AFTER.as_millis().to_string());
                let reason = if is_pending { Reason::Reconciling } else { Reason::Quota };
                GatewayError::Refused(concordat_proto::convert::refused(reason, refusal, [retry_after]))
            }
            GroupError::Full { ref limit, .. } => GatewayError::Refused(concordat_proto::convert::refused(
                Reason::Quota,
                &error,
                [("limit", limit.clone())],
            )),
            GroupError::Look(error) => error.into(),
            GroupError::NotForked => GatewayError::NoQuorum,
            GroupError::Gone => GatewayError::Unreachable("the group was released concurrently".into()),
            GroupError::Store(error) => error.into(),
        }
    }
}

impl From<super::states::LookError> for GatewayError {
    fn from(error: super::states::LookError) -> Self {
        use super::states::LookError;
        match error {
            LookError::Invalid(error) => error.into(),
            LookError::Parse(error) => error.into(),
            LookError::Store(error) => error.into(),
        }
    }
}

impl From<StoreError> for GatewayError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Follow(error) => GatewayError::LogMismatch(error.to_string()),
            error @ StoreError::Malformed(_) => GatewayError::LogMismatch(error.to_string()),
            error => GatewayError::Storage(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn acknowledgements_are_rare_but_for_half_a_minute_after_a_branch() {
        let (times, mut pace) = (Times::default(), Pace::default());
        assert_eq!(pace.next(&times), None, "the first may come at once");
        let began = Instant::now();
        pace.last_ack = Some(began);
        assert_eq!(pace.next(&times), Some(began + times.ack_pause));
        pace.settle();
        assert_eq!(pace.next(&times), Some(began + times.ack_pause_settling));
        assert!(times.ack_pause_settling < times.ack_pause);
        tokio::time::advance(SETTLING).await;
        assert_eq!(pace.next(&times), Some(began + times.ack_pause));
    }
}
