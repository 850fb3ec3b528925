//! What a cluster uses in a period, and how much of that an idle cluster would not have used.

use std::time::{Duration, Instant};

use anyhow::Context;
use tokio::time::sleep;

use super::map::region_of;
use crate::{process::cpu_time, topology::world::World};

/// One period, or the sum of several.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Usage {
    pub(super) seconds: f64,
    /// Bytes between regions, in both directions, without the headers of TCP and IP.
    pub(super) far_bytes: f64,
    /// Processor time of each node in milliseconds, in the order of their ids.
    pub(super) cpu_ms: Vec<f64>,
}

impl Usage {
    /// What is used while `work` runs.
    pub(super) async fn of<T>(
        world: &World,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<(T, Self)> {
        let (before, begun) = (Self::so_far(world)?, Instant::now());
        let result = work.await?;
        let usage = Self::so_far(world)?.plus(-1.0, &before);
        Ok((result, Self { seconds: begun.elapsed().as_secs_f64(), ..usage }))
    }

    /// What is used without a load.
    pub(super) async fn idle(world: &World, time: Duration) -> anyhow::Result<Self> {
        let wait = async {
            sleep(time).await;
            Ok(())
        };
        Ok(Self::of(world, wait).await?.1)
    }

    /// Both periods together.
    pub(super) fn and(&self, other: &Self) -> Self {
        self.plus(1.0, other)
    }

    /// What remains without what the cluster uses in as long an `idle` period. Noise can make it negative.
    pub(super) fn above(&self, idle: &Self) -> Self {
        Self { seconds: self.seconds, ..self.plus(-self.seconds / idle.seconds, idle) }
    }

    /// A node's share of one core, in percent.
    pub(super) fn cpu_percent(&self, node: usize) -> f64 {
        self.cpu_ms[node] / self.seconds / 10.0
    }

    fn plus(&self, factor: f64, other: &Self) -> Self {
        // The sum of no periods has no nodes yet.
        let own = |node: usize| self.cpu_ms.get(node).copied().unwrap_or_default();
        Self {
            seconds: self.seconds + factor * other.seconds,
            far_bytes: self.far_bytes + factor * other.far_bytes,
            cpu_ms: other.cpu_ms.iter().enumerate().map(|(node, ms)| own(node) + factor * ms).collect(),
        }
    }

    fn so_far(world: &World) -> anyhow::Result<Self> {
        let (sites, mut usage) = (world.links.sites(), Self::default());
        for from in sites {
            for to in sites.iter().filter(|to| region_of(to) != region_of(from)) {
                usage.far_bytes += world.links.bytes(from, to)? as f64;
            }
        }
        for node in world.cluster.nodes() {
            // A cell goes on without one of its nodes, which would then look very cheap.
            let process = node.service().id().filter(|_| node.service().is_running());
            let process = process.with_context(|| format!("node {} has ended", node.id()))?;
            usage.cpu_ms.push(cpu_time(&[process]).as_secs_f64() * 1e3);
        }
        Ok(usage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(seconds: f64, far_bytes: f64, cpu_ms: [f64; 2]) -> Usage {
        Usage { seconds, far_bytes, cpu_ms: cpu_ms.into() }
    }

    #[test]
    fn idle_periods_are_scaled_to_the_length_of_the_load_before_they_are_taken_off() {
        let idle =
            Usage::default().and(&usage(1.0, 90.0, [10.0, 20.0])).and(&usage(1.0, 110.0, [10.0, 20.0]));
        assert_eq!(idle, usage(2.0, 200.0, [20.0, 40.0]));
        assert_eq!(idle.cpu_percent(1), 2.0);
        assert_eq!(usage(8.0, 790.0, [500.0, 160.0]).above(&idle), usage(8.0, -10.0, [420.0, 0.0]));
    }
}
