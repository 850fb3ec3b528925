//! Key rotation. A running client renews the keys of its leaves before they are too old, which also heals a
//! group after a compromise (RFC 9420 section 16.6).

use std::time::Duration;

use concordat_proto::gateway::v1::Mode;
use group_log::GroupId;

use super::GroupDriver;
use crate::{
    client::Client,
    error::Error,
    groups::common::identity::KEY_PACKAGE_LIFETIME,
    limits::{
        FIRST_UPDATE_SPREAD, LARGE_GROUP_MEMBERS, LONGEST_LEASE, MAX_UNSTABLE_EPOCHS_FOR_ROTATION,
        UPKEEP_INTERVAL,
    },
    runtime::sleep,
    store::{Status, outlines::Outline},
};

/// How often a client rotates its keys. The default suits personal devices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyPolicy {
    /// The maximum age of keys. Leaves are rotated up to a quarter of this time earlier, at a different
    /// moment for each client, to avoid a flood of commits in large groups. The client's own commits also
    /// rotate its keys, except those that only add members to a large group.
    pub renew_after: Duration,
    /// The lifetime of this client's KeyPackages. It should be much longer than `renew_after`. If it is 180
    /// days or more, the last 90 days are reserved for members who process the Add late. The default of 545
    /// days also outlasts the longest outage of a disconnected site.
    pub key_package_lifetime: Duration,
}

impl Default for KeyPolicy {
    fn default() -> Self {
        KeyPolicy {
            renew_after: Duration::from_secs(30 * 86_400),
            key_package_lifetime: KEY_PACKAGE_LIFETIME,
        }
    }
}

impl KeyPolicy {
    /// The maximum age of a leaf's keys. It is derived from the public key, so that a restart does not change
    /// it.
    fn longest_ms(&self, public: &[u8]) -> u64 {
        let longest = self.renew_after.as_millis() as u64;
        let drawn = public.iter().rev().take(2).fold(0, |drawn, byte| drawn << 8 | u64::from(*byte));
        longest - longest / 4 * drawn / 0xffff
    }

    pub(crate) fn interval(&self) -> Duration {
        UPKEEP_INTERVAL.min(self.renew_after / 8)
    }
}

impl Client {
    /// Rotates this client's keys in a group if they are old, or if it joined a large group a while ago and
    /// has not committed since. A running client does this automatically. In a DeMLS group, rotation is
    /// postponed while the gateway has no quorum, and for up to a year while another gateway is 300 epochs behind.
    pub async fn renew_old_keys(&self, group: &GroupId) -> Result<(), Error> {
        self.driver(group).renew_keys().await.map(drop)
    }
}

impl GroupDriver<'_> {
    /// Renews this client's keys in a group whenever they are old. Never returns.
    pub(super) async fn rotate_keys(&self) {
        loop {
            let first_update = self.renew_keys().await.unwrap_or_else(|error| {
                tracing::debug!(%error, "keys in a group are not renewed now; trying again later");
                None
            });
            sleep(first_update.unwrap_or(Duration::MAX).min(self.keys().interval())).await;
        }
    }

    /// Returns how long it is until the first key update, if that is still to come.
    async fn renew_keys(&self) -> Result<Option<Duration>, Error> {
        let (record, now) = (self.record()?, self.now_ms());
        let is_busy = record.leaving || record.pending.is_some() || record.has_lost_its_place();
        if record.status != Status::Active || is_busy {
            return Ok(None);
        }
        let Outline { leaf_key: public, leaf_made_ms: made_ms, members, .. } = self.outline(&record)?;
        let mut first_update = None;
        if made_ms.is_some() {
            first_update = self.until_first_update(members.len(), record.first_update_ms, now)?;
        }
        // Ignores a time from a clock that was ahead.
        let since = match record.keys_since_ms.filter(|since| *since <= now) {
            Some(since) => since,
            None => {
                let since = made_ms.map_or(now, |made| now.min(made));
                self.with_record(|record| record.keys_since_ms = Some(since))?;
                since
            }
        };
        if now - since >= self.keys().longest_ms(&public) || first_update == Some(Duration::ZERO) {
            // A commit on a branch would most likely lose, and be made again.
            if record.may_branch() && Box::pin(self.read_branches()).await? != Some(Mode::Ordered) {
                return Ok(None);
            }
            // The cluster would evict an absent site that is too many epochs behind.
            let may_wait = now - since < self.keys().longest_ms(&public) + LONGEST_LEASE.as_millis() as u64;
            if record.may_branch()
                && may_wait
                && self.with_branches(|work| Ok(work.unstable_epochs()))? >= MAX_UNSTABLE_EPOCHS_FOR_ROTATION
            {
                return Ok(None);
            }
            return Box::pin(self.update()).await.map(|_| None);
        }
        Ok(first_update)
    }

    /// Until a member has committed, the parent nodes above its leaf are blank, and every commit encrypts to
    /// it separately. `None` in a group so small that this does not matter.
    fn until_first_update(
        &self,
        members: usize,
        drawn: Option<u64>,
        now: u64,
    ) -> Result<Option<Duration>, Error> {
        if members < LARGE_GROUP_MEMBERS {
            return Ok(None);
        }
        let spread = FIRST_UPDATE_SPREAD.as_millis() as u64 * members as u64;
        // Ignores a time from a clock that was ahead.
        let due = drawn.filter(|due| *due <= now + spread).unwrap_or_else(|| now + self.rng().below(spread));
        if drawn != Some(due) {
            self.with_record(|record| record.first_update_ms = Some(due))?;
        }
        Ok(Some(Duration::from_millis(due.saturating_sub(now))))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::groups::common::identity::fresh_part;

    #[test]
    fn leaves_are_renewed_in_time_and_spread_out() {
        let policy = KeyPolicy::default();
        let month = policy.renew_after.as_millis() as u64;
        assert_eq!(policy.longest_ms(&[0, 0]), month);
        assert_eq!(policy.longest_ms(&[0xff, 0xff]), month - month / 4);
        let days: BTreeSet<_> = (0..=255).map(|n| policy.longest_ms(&[7, n]) / 86_400_000).collect();
        assert!(days.len() >= 7, "{days:?}");
        assert!(policy.renew_after * 2 < fresh_part(policy.key_package_lifetime));
    }
}
