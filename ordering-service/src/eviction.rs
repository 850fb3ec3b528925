//! A leader stops waiting for gateways that are away for too long, or that hold back too many epochs.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use concordat_proto::{convert::GroupCommand, ordering::v1::outcome::Outcome};
use futures::{StreamExt, stream};
use group_log::{
    GroupId,
    fork::{Command as ForkCommand, GatewayId},
};
use tokio::time::Instant;

use crate::{
    config::Waits,
    consensus::propose,
    error::ApiError,
    limits, metrics,
    node::{Node, blocking},
    raft::shard::Shard,
    storage::KnownGateway,
    types::ShardId,
};

/// What a leader remembers of one shard between two looks.
#[derive(Default)]
pub(crate) struct Evictions {
    /// Unstable groups are looked at a page at a time: the last one so far.
    after: Option<Bytes>,
    /// Most epochs held in the pages so far, and in the last whole round.
    held: u64,
    held_before: u64,
    warned: Option<Instant>,
}

impl Evictions {
    /// Evicts those of the `known` gateways that are due.
    pub(crate) async fn look(
        &mut self,
        node: &Node,
        shard: &Shard,
        known: &[KnownGateway],
        live: &BTreeSet<GatewayId>,
    ) -> Result<(), ApiError> {
        let (reader, ids) = (shard.reader().clone(), known.iter().map(|known| known.id).collect::<Vec<_>>());
        let leases = blocking(move || {
            let hours = |id| Ok(reader.lease(&id)?.map(|lease| (id, lease.away_hours)));
            ids.into_iter().filter_map(|id| hours(id).transpose()).collect::<Result<BTreeMap<_, _>, _>>()
        });
        let (leases, waits, mut least) = (leases.await?, &node.config.waits, None::<Duration>);
        for &KnownGateway { id, seen_at_ms } in known.iter().filter(|known| !live.contains(&known.id)) {
            let Some(allowed) = time_allowed(waits, leases.get(&id).copied()) else { continue };
            let away = Duration::from_millis(node.clock.now_ms().saturating_sub(seen_at_ms));
            let Some(left) = allowed.checked_sub(away) else {
                let groups = evict(node, shard, id).await?;
                tracing::warn!(shard = shard.id(), groups, gateway = ?id, "evicted a gateway that was absent for too long");
                continue;
            };
            if left < allowed / 4 && self.may_warn() {
                tracing::warn!(gateway = ?id, hours = left.as_secs() / 3600, "an absent gateway will be evicted soon");
            }
            least = Some(least.map_or(left, |least| least.min(left)));
        }
        // A connected gateway on a good line catches up by itself, however fast the commits come.
        let at_risk =
            known.iter().map(|known| known.id).filter(|id| leases.contains_key(id) || !live.contains(id));
        self.look_at_epochs(node, shard, at_risk.collect()).await?;
        record(node, shard.id(), self.held.max(self.held_before), least);
        Ok(())
    }

    async fn look_at_epochs(
        &mut self,
        node: &Node,
        shard: &Shard,
        at_risk: BTreeSet<GatewayId>,
    ) -> Result<(), ApiError> {
        if at_risk.is_empty() {
            (self.after, self.held, self.held_before) = (None, 0, 0);
            return Ok(());
        }
        let (reader, after) = (shard.reader().clone(), self.after.take());
        let page = blocking(move || {
            let groups = reader.unstable_groups(after.as_deref(), limits::UNSTABLE_GROUPS_COUNTED)?;
            groups
                .into_iter()
                .map(|group| Ok((reader.epochs_held(&group)?, group)))
                .collect::<Result<Vec<_>, _>>()
        });
        let (page, limit) = (page.await?, node.config.waits.evict_epochs);
        for (held, group) in &page {
            for &(gateway, epochs) in held.iter().filter(|(gateway, _)| at_risk.contains(gateway)) {
                self.held = self.held.max(epochs);
                if epochs >= limit && evict_from(node, shard, gateway, group.clone()).await.is_some() {
                    tracing::warn!(
                        ?gateway,
                        epochs,
                        "a gateway held back too many epochs of a group and was evicted from it"
                    );
                } else if epochs >= limit - limit / 4 && self.may_warn() {
                    tracing::warn!(
                        ?gateway,
                        epochs,
                        limit,
                        "a group will soon evict a gateway that holds back its epochs"
                    );
                }
            }
        }
        match page.last() {
            Some((_, last)) if page.len() == limits::UNSTABLE_GROUPS_COUNTED => {
                self.after = Some(last.clone())
            }
            _ => self.held_before = std::mem::take(&mut self.held),
        }
        Ok(())
    }

    fn may_warn(&mut self) -> bool {
        let is_due = self.warned.is_none_or(|at| at.elapsed() >= limits::EVICTION_WARNING_INTERVAL);
        if is_due {
            self.warned = Some(Instant::now());
        }
        is_due
    }
}

/// How long a gateway with a lease of so many hours may be away; `None` for ever.
fn time_allowed(waits: &Waits, lease_hours: Option<u32>) -> Option<Duration> {
    let lease = Duration::from_secs(u64::from(lease_hours.unwrap_or(0)) * 3600).min(waits.max_away);
    // When a gateway was last seen is known only to the hour or two, and a site must get all of its lease.
    let lease = if lease.is_zero() { lease } else { lease + 2 * limits::NOTE_AFTER };
    waits.evict_after.map(|after| after.max(lease))
}

/// Sets the gauges of a shard.
pub(crate) fn record(node: &Node, shard: ShardId, epochs_held: u64, time_left: Option<Duration>) {
    node.metrics.shard(metrics::GATEWAY_EPOCHS_HELD, shard).set(epochs_held as f64);
    let seconds = time_left.map_or(f64::INFINITY, |left| left.as_secs() as f64);
    node.metrics.shard(metrics::GATEWAY_EVICTION_SECONDS, shard).set(seconds);
}

async fn evict_from(node: &Node, shard: &Shard, gateway: GatewayId, group: Bytes) -> Option<Outcome> {
    let (group_id, command) = (GroupId::new(group).ok()?, ForkCommand::Evict { gateway });
    propose(node, shard, GroupCommand { group_id, command }.into()).await
}

/// Evicts a gateway from every group of a shard that this node leads. Says from how many.
///
/// # Errors
/// This node does not lead the shard any more, or an eviction was not decided in time. What was done stays done.
pub(crate) async fn evict(node: &Node, shard: &Shard, gateway: GatewayId) -> Result<u64, ApiError> {
    let mut evicted = 0;
    loop {
        let reader = shard.reader().clone();
        let page = blocking(move || Ok(reader.groups_of(&gateway, None, limits::GROUPS_PER_PAGE)?)).await?;
        if page.is_empty() {
            return Ok(evicted);
        }
        let count = page.len() as u64;
        let one = |group| evict_from(node, shard, gateway, group);
        let answers = stream::iter(page).map(one).buffer_unordered(limits::CLOSES_AT_ONCE);
        let undecided = answers.filter(|answer| std::future::ready(answer.is_none())).count().await;
        if undecided > 0 {
            let waited = node.timing.submission;
            return Err(ApiError::NoQuorum { shard: shard.id(), waited });
        }
        evicted += count;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_extends_the_deadline_up_to_the_cap() {
        let waits = Waits::default();
        let days = |waits: &Waits, lease: Option<u32>| {
            time_allowed(waits, lease.map(|days| days * 24)).map(|allowed| allowed.as_secs() / 86_400)
        };
        assert_eq!(
            [None, Some(1), Some(45), Some(365)].map(|lease| days(&waits, lease)),
            [7, 7, 45, 90].map(Some)
        );
        assert_eq!(days(&Waits { max_away: Duration::ZERO, ..waits.clone() }, Some(45)), Some(7));
        assert_eq!(days(&Waits { evict_after: None, ..waits }, Some(45)), None);
    }
}
