//! What openraft is told about time and about sizes.

use std::time::Duration;

use openraft::{SnapshotPolicy, StepDownPolicy};
pub use service_kit::timing::Profile;
pub(crate) use service_kit::timing::Timing;
use tokio::time::Instant;

use crate::limits;

/// Ticks at the multiples of a period, counted from one origin. An idle node spends most of its processor time on waking up, so its
/// frequent timers fire together.
#[derive(Debug, Clone, Copy)]
pub struct Metronome(Instant);

impl Metronome {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    /// The first tick after now.
    pub(crate) fn next(self, period: Duration) -> Instant {
        let now = Instant::now();
        let past = now.duration_since(self.0).as_nanos() % period.as_nanos().max(1);
        now + period - Duration::from_nanos(past as u64)
    }
}

/// openraft's configuration of one shard.
pub(crate) fn raft_config(
    timing: &Timing,
    snapshot_every: u64,
) -> Result<openraft::Config, openraft::ConfigError> {
    let ms = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
    openraft::Config {
        cluster_name: "concordat".into(),
        heartbeat_interval: ms(timing.heartbeat),
        // openraft lets a follower wait for the lease first, which is as long as its longest timeout, and then for a timeout.
        election_timeout_min: ms(timing.election_min.saturating_sub(timing.lease())),
        election_timeout_max: ms(timing.lease()),
        quorum_loss_probe_interval: Some(ms(timing.quorum_loss_probe)),
        enable_pre_vote: Some(true),
        // `Candidacy` turns elections on.
        enable_elect: false,
        // A leader's state machine may be behind its disk after a restart, so it has to be elected again.
        enable_leader_restore: Some(false),
        max_append_entries: Some(limits::APPEND_ENTRIES),
        api_batch_capacity: Some(limits::PROPOSAL_BATCH),
        install_snapshot_timeout: ms(limits::SNAPSHOT_PROGRESS_TIMEOUT),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(snapshot_every.max(1)),
        // It lets go of nothing by itself: `compaction` says why.
        max_in_snapshot_log_to_keep: u64::MAX,
        removed_leader_step_down: StepDownPolicy::After(ms(timing.election_min)),
        ..openraft::Config::default()
    }
    .validate()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn timers_that_are_set_at_different_times_fire_together() {
        let (metronome, origin, ms) = (Metronome::start(), Instant::now(), Duration::from_millis);
        for (wait, period, tick) in
            [(0, 100, 100), (30, 100, 100), (50, 25, 100), (20, 100, 200), (950, 100, 1100)]
        {
            tokio::time::advance(ms(wait)).await;
            assert_eq!(metronome.next(ms(period)), origin + ms(tick));
        }
    }

    #[test]
    fn openraft_takes_every_profile() {
        for profile in [Profile::Lan, Profile::Region, Profile::Wan] {
            raft_config(&Timing::of(profile), 1).expect("valid");
        }
    }
}
