//! Decides how long the leader holds back a new commit index for one follower.
//!
//! The index costs nothing when it is piggybacked on the next entries, but subscribers at the follower wait for it. So it is held back only
//! while entries do follow quickly, and a quiet shard sends it immediately.

use std::time::Duration;

use tokio::time::Instant;

use crate::limits::{COMMIT_NOTICE, COMMIT_NOTICE_BUSY, COMMIT_NOTICE_STREAK, PROPOSED_SINGLY};

/// The recent traffic of one replication session.
#[derive(Default)]
pub(super) struct NoticeDelay {
    /// The last request had a large round of entries.
    is_busy: bool,
    /// When the commit index first advanced after the last entries.
    committed_at: Option<Instant>,
    /// How many times in a row entries have quickly followed a new commit index.
    streak: u32,
}

impl NoticeDelay {
    /// The commit index has advanced. Returns how long its notice may wait for entries.
    pub(super) fn on_commit(&mut self, now: Instant) -> Duration {
        self.committed_at.get_or_insert(now);
        if self.is_busy {
            COMMIT_NOTICE_BUSY
        } else if self.streak >= COMMIT_NOTICE_STREAK {
            COMMIT_NOTICE
        } else {
            Duration::ZERO
        }
    }

    /// `count` entries are sent. `piggybacks` says that they replace a notice that was still waiting.
    pub(super) fn on_entries(&mut self, now: Instant, count: usize, piggybacks: bool) {
        self.is_busy = count > PROPOSED_SINGLY;
        if let Some(committed_at) = self.committed_at.take() {
            let is_quick = piggybacks || now.saturating_duration_since(committed_at) <= COMMIT_NOTICE;
            self.streak = if is_quick { self.streak.saturating_add(1) } else { 0 };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUICK: Duration = COMMIT_NOTICE;
    const SLOW: Duration = Duration::from_millis(50);

    /// The delay of each commit's notice, when a single entry follows the commit after each of these pauses.
    fn delays(pauses: impl IntoIterator<Item = Duration>) -> Vec<Duration> {
        let (mut rule, mut now) = (NoticeDelay::default(), Instant::now());
        let commit = |pause| {
            let delay = rule.on_commit(now);
            now += pause;
            rule.on_entries(now, 1, pause < delay);
            delay
        };
        pauses.into_iter().map(commit).collect()
    }

    #[test]
    fn a_notice_waits_only_after_an_unbroken_streak_of_quick_entries() {
        let streak = COMMIT_NOTICE_STREAK as usize;
        let length = streak + 3;
        for pattern in 0..1_u32 << length {
            let pauses =
                Vec::from_iter((0..length).map(|n| if pattern >> n & 1 == 1 { QUICK } else { SLOW }));
            for (n, delay) in delays(pauses.iter().copied()).into_iter().enumerate() {
                let waits = n >= streak && !pauses[n - streak..n].contains(&SLOW);
                assert_eq!(delay, if waits { COMMIT_NOTICE } else { Duration::ZERO }, "{pauses:?} at {n}");
            }
        }
    }

    #[test]
    fn entries_that_replace_a_waiting_notice_continue_the_streak_although_the_timer_was_late() {
        let (mut rule, now) =
            (NoticeDelay { streak: COMMIT_NOTICE_STREAK, ..Default::default() }, Instant::now());
        rule.on_commit(now);
        rule.on_entries(now + 2 * COMMIT_NOTICE, 1, true);
        assert_eq!(rule.on_commit(now + SLOW), COMMIT_NOTICE);
    }

    #[test]
    fn a_notice_waits_longer_after_a_large_round_and_not_after_the_next_small_one() {
        let (mut rule, now) = (NoticeDelay::default(), Instant::now());
        rule.on_entries(now, PROPOSED_SINGLY + 1, false);
        assert_eq!(rule.on_commit(now), COMMIT_NOTICE_BUSY);
        rule.on_entries(now + SLOW, PROPOSED_SINGLY, false);
        assert_eq!(rule.on_commit(now + SLOW), Duration::ZERO);
    }
}
