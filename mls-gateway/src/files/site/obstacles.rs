//! Which of a site's queued files have to wait after a refusal, and for how long.

use std::collections::HashMap;

use group_log::account::Digest;
use tokio::time::Instant;

use super::{retry_pause, send::Queued};
use crate::files::{Hash, refusal::Refusal};

/// What a refusal is about. Only the files with the same obstacle wait for it.
#[derive(PartialEq, Eq, Hash)]
enum Obstacle {
    Region(String),
    Quota(String, Digest),
    File(Hash),
}

struct Backoff {
    /// In a row.
    failures: u32,
    until: Instant,
    /// If room is lacking: smaller files may still fit.
    least_size: Option<u64>,
}

#[derive(Default)]
pub(super) struct Obstacles(HashMap<Obstacle, Backoff>);

impl Obstacles {
    fn of(file: &Queued) -> [Obstacle; 3] {
        [
            Obstacle::Region(file.region.clone()),
            Obstacle::Quota(file.region.clone(), file.owner),
            Obstacle::File(file.hash),
        ]
    }

    /// Without room each file is still offered once, or one that the region has deleted would stay readable here.
    pub(super) fn hold(&self, file: &Queued, lacked_room: bool) -> bool {
        let is_meant = |least_size| lacked_room && file.size >= least_size;
        Self::of(file)
            .iter()
            .filter_map(|obstacle| self.0.get(obstacle))
            .any(|backoff| Instant::now() < backoff.until && backoff.least_size.is_none_or(is_meant))
    }

    pub(super) fn note(&mut self, file: &Queued, refusal: &Refusal) {
        let [region, quota, own] = Self::of(file);
        let (obstacle, least_size) = match &refusal.0.reason[..] {
            "STORE_UNAVAILABLE" => (region, None),
            // Half, so that a long backlog costs few attempts.
            "STORE_FULL" => (region, Some(file.size / 2)),
            "QUOTA" => (quota, Some(file.size / 2)),
            _ => (own, None),
        };
        let failures = self.0.get(&obstacle).map_or(1, |backoff| backoff.failures + 1);
        self.0.insert(
            obstacle,
            Backoff { failures, until: Instant::now() + retry_pause(failures), least_size },
        );
    }

    pub(super) fn clear(&mut self, file: &Queued) {
        Self::of(file).iter().for_each(|obstacle| _ = self.0.remove(obstacle));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_file_that_does_not_fit_holds_up_no_small_or_new_one() {
        let file = |owner, size| Queued {
            at_ms: 0,
            hash: [owner; 32],
            owner: [owner; 16],
            size,
            region: "main".into(),
        };
        let held = |refusal| {
            let mut obstacles = Obstacles::default();
            obstacles.note(&file(1, 900), &refusal);
            [(1, 900, true), (2, 900, true), (1, 9, true), (1, 900, false)]
                .map(|(owner, size, lacked_room)| obstacles.hold(&file(owner, size), lacked_room))
        };
        assert_eq!(held(Refusal::quota(1)), [true, false, false, false]);
        assert_eq!(held(Refusal::disk_full()), [true, true, false, false]);
        assert_eq!(held(Refusal::unavailable("")), [true; 4]);
    }
}
