//! Letting go of groups that nobody uses here: first the cluster is told not to wait for this gateway, then the group is forgotten. Whoever
//! asks for it again has it followed and registered anew.
//!
//! A gateway can fork only the groups that it is registered for, so it releases an idle group only when it needs the room.

use std::{
    cmp::Reverse,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use concordat_proto::{convert::GroupCommand, log::v1::Reason};
use group_log::{
    View,
    fork::{Command, ForkView, Mode},
};
use parking_lot::Mutex;
use service_kit::clock::ticker;
use tokio::time::Instant;

use super::{
    group::{Core, Group},
    registry::Registry,
    times::Times,
};
use crate::{
    cluster::Final,
    error::GatewayError,
    limits::{
        DEMLS_GATEWAYS_KEPT, DEMLS_GROUPS_CROWDED, DEMLS_IDLE_CROWDED, DEMLS_SWEEP_MAX, DEMLS_SWEEP_MIN,
    },
    metrics,
    paths::Paths,
    store::{Seat, StoreError},
};

/// Looks for groups that nobody uses, for as long as there is a registry.
pub(super) async fn sweep(registry: Weak<Registry>, times: Times) {
    let mut ticks = ticker((times.idle / 4).clamp(DEMLS_SWEEP_MIN, DEMLS_SWEEP_MAX));
    loop {
        ticks.tick().await;
        let Some(registry) = registry.upgrade() else { return };
        let mut groups = registry.all();
        groups.sort_by_cached_key(|group| Reverse(group.usage.last_used()));
        let is_crowded = groups.len() >= DEMLS_GROUPS_CROWDED;
        let idle = if is_crowded { times.idle.min(DEMLS_IDLE_CROWDED) } else { times.idle };
        for (rank, group) in groups.iter().enumerate() {
            // A site holds the groups that its clients have used for as long as its lease, and others only briefly.
            let idle = match group.away {
                Some(_) if !group.usage.is_wanted() => idle.min(DEMLS_IDLE_CROWDED),
                Some(away) if !is_crowded => away.max(idle),
                _ => idle,
            };
            let has_room = group.away.is_none() && rank < times.kept_groups;
            if group.usage.is_idle(idle)
                && let Err(error) = let_go(&registry, group, idle, has_room).await
            {
                tracing::debug!(%error, "a group that nobody uses is kept for now");
            }
        }
    }
}

/// A step towards letting go: the seat is given up, or, once the cluster has confirmed that, the group is forgotten.
async fn let_go(
    registry: &Registry,
    group: &Arc<Group>,
    idle: Duration,
    has_room: bool,
) -> Result<(), StoreError> {
    if group.refusal().is_some() {
        return registry.deleted(&group.id).await;
    }
    let mut core = group.core.lock().await;
    if !group.has_nothing_left(&core)? {
        return Ok(());
    }
    match core.promise.seat {
        // Its registration is under way, and may hold already.
        Seat::Out if group.usage.is_wanted() => Ok(()),
        Seat::Out => {
            drop(core);
            registry.forget(group, idle)
        }
        Seat::In(_) if has_room && group.is_worth_keeping(&core)? => {
            drop(core);
            registry.return_slot(&group.id);
            Ok(())
        }
        Seat::In(number) if group.usage.give_up(idle) => {
            core.promise.seat = Seat::Leaving(number);
            group.rows.set_promise(&core.promise)?;
            // Held meanwhile: the group does not fork from here on, and the cluster hears of it only after that is durable.
            group.sync().await?;
            drop(core);
            group.wake.notify_waiters();
            Ok(())
        }
        // In use again; or its duties see to it.
        Seat::In(_) | Seat::Leaving(_) => Ok(()),
    }
}

impl Group {
    /// Nobody writes to a closed group, and other gateways may need the registration in one that has many.
    fn is_worth_keeping(&self, core: &Core) -> Result<bool, StoreError> {
        let is_open = self.rows.head()?.is_some_and(|head| head.closed.is_none());
        Ok(is_open && core.gateways as usize <= DEMLS_GATEWAYS_KEPT)
    }

    /// Neither this gateway nor a client of it has anything to do with the group: it is ordered, there is no branch, everything is
    /// acknowledged, no removal is owed.
    pub(super) fn has_nothing_left(&self, core: &Core) -> Result<bool, StoreError> {
        let is_quiet = self.mode() == Mode::Ordered
            && *self.live.borrow()
            && self.in_doubt.load(Ordering::Relaxed) == 0
            && core.tree.is_empty()
            && core.backlog.is_empty()
            && self.provisional.is_none()
            && !core.gone;
        Ok(is_quiet && self.rows.fork()?.owed.is_empty())
    }
}

/// Tells the cluster that a registration ends. True once it has confirmed that; false if it is to be asked again.
pub(super) async fn release(group: &Group, paths: &Paths, registration: u64) -> Result<bool, GatewayError> {
    let gateway = group.rows.store().gateway_id();
    let command = Command::Release { gateway, registration };
    let command = GroupCommand { group_id: group.id.clone(), command };
    match paths.submit(group.shard, &command.into()).await? {
        Final::GatewayNoted(_) => {
            group.set_seat(Seat::Out).await?;
            metrics::group_released();
            Ok(true)
        }
        // Somebody else has gone on: that is acknowledged first, or brought together.
        Final::Reconciling(_) => Ok(false),
        Final::Refused(refused) if refused.reason() == Reason::NotRegistered => Ok(false),
        Final::Refused(refused) => Err(GatewayError::Refused(refused)),
        _ => Err(GatewayError::Protocol("an outcome that does not match the command")),
    }
}

/// The use of one group.
pub(super) struct Usage(Mutex<Inner>);

struct Inner {
    /// A client has asked for it since the start, or since the gateway began to let go of it: the cluster is to count on this gateway.
    wanted: bool,
    /// Subscriptions, and submissions under way.
    watchers: usize,
    last: Instant,
}

impl Inner {
    fn is_idle(&self, idle: Duration) -> bool {
        self.watchers == 0 && self.last.elapsed() >= idle
    }
}

impl Usage {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Inner { wanted: false, watchers: 0, last: Instant::now() }))
    }

    /// Somebody asks for the group.
    pub(super) fn touch(&self) {
        self.0.lock().last = Instant::now();
    }

    /// A client asks for the group. True if it was not wanted before.
    pub(super) fn want(&self) -> bool {
        let mut inner = self.0.lock();
        inner.last = Instant::now();
        !std::mem::replace(&mut inner.wanted, true)
    }

    fn last_used(&self) -> Instant {
        self.0.lock().last
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.0.lock().wanted
    }

    /// Nobody has asked for it for so long, and nobody is subscribed.
    pub(super) fn is_idle(&self, idle: Duration) -> bool {
        self.0.lock().is_idle(idle)
    }

    /// It is not wanted any more, if it is idle. True if so; whoever asks from here on is heard.
    pub(super) fn give_up(&self, idle: Duration) -> bool {
        let mut inner = self.0.lock();
        let is_idle = inner.is_idle(idle);
        inner.wanted &= !is_idle;
        is_idle
    }
}

/// Somebody is subscribed to the group, or waits for an answer about it, for as long as this lives.
pub(crate) struct Watching(Arc<Group>);

impl Watching {
    pub(crate) fn begin(group: &Arc<Group>) -> Self {
        group.usage.0.lock().watchers += 1;
        Self(Arc::clone(group))
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        let mut inner = self.0.usage.0.lock();
        inner.watchers = inner.watchers.saturating_sub(1);
        inner.last = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_nobody_asks_for_is_given_up_and_can_be_wanted_again() {
        let idle = Duration::from_secs(10);
        let usage = Usage::new();
        assert!(usage.want() && !usage.want());
        tokio::time::advance(idle / 2).await;
        usage.touch();
        tokio::time::advance(idle / 2).await;
        assert!(!usage.is_idle(idle) && !usage.give_up(idle) && usage.is_wanted());
        tokio::time::advance(idle).await;
        assert!(usage.is_idle(idle) && usage.give_up(idle) && !usage.is_wanted());
        assert!(usage.want(), "whoever asks after that is heard");
        assert!(!usage.is_idle(idle));
    }
}
