//! Decides when an owner commits: cheap acknowledgements promptly, full replacements rarely. This module does
//! no I/O. docs/internals/dimls.md lists the size of each kind of commit.

use serde::{Deserialize, Serialize};

use super::error::DimlsError;

/// The intervals at which an owner commits. All times are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The longest delay before another member's UPDATE is acknowledged. A longer delay batches more UPDATEs
    /// into one commit. An acknowledgement has no path and one PSK per UPDATE: 280 bytes, plus 88 for each
    /// additional PSK, at any group size.
    pub acknowledge_after_ms: u64,
    /// The interval between full replacements. A full replacement is the owner's own UPDATE plus a fresh leaf
    /// for every member who has published a new KeyPackage. It costs about 85 bytes per group member, and
    /// about 500 per replaced member including the Welcome, so it should be rare. It also signals to the
    /// others that this member is still active.
    pub replace_every_ms: u64,
    /// How long a member may be silent before they are removed. Must be at least twice `replace_every_ms`.
    pub offline_after_ms: u64,
}

impl Default for Policy {
    /// Acknowledge after a minute, replace every six hours, remove after 30 days.
    fn default() -> Self {
        const HOUR: u64 = 60 * 60 * 1000;
        Policy {
            acknowledge_after_ms: 60 * 1000,
            replace_every_ms: 6 * HOUR,
            offline_after_ms: 30 * 24 * HOUR,
        }
    }
}

/// The inputs to an owner's next decision. All times are in milliseconds on the same clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Facts {
    /// The current time.
    pub now: u64,
    /// When the owner last made a full replacement, or started the session.
    pub replaced_at: u64,
    /// When the oldest importable UPDATE started waiting for an acknowledgement.
    pub unacknowledged_since: Option<u64>,
    /// Whether a member has to be removed.
    pub removals: bool,
    /// Whether a member can be added, because they are not in the Send Group yet or have lost track of it.
    pub additions: bool,
    /// Whether this member has lost track of Send Groups and has not notified their owners yet.
    pub lost: bool,
    /// Whether the Send Group has no other member, and none can be added.
    pub alone: bool,
}

/// The owner's next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// No action.
    Nothing,
    /// A commit without a path that adds missing members or, if there are none, imports all available PSKs.
    Acknowledge,
    /// An UPDATE that lists the lost Send Groups and carries the KeyPackage needed to rejoin them.
    Ask,
    /// A commit with a path that makes the required removals and imports all available PSKs.
    Remove,
    /// A full replacement.
    Replace,
}

impl Policy {
    /// Rejects intervals that would cause well-behaved members to be removed.
    pub fn check(&self) -> Result<(), DimlsError> {
        if self.replace_every_ms == 0 {
            return Err(DimlsError::Policy("replace_every_ms must be above 0"));
        }
        if self.offline_after_ms / 2 < self.replace_every_ms {
            return Err(DimlsError::Policy("offline_after_ms must be at least twice replace_every_ms"));
        }
        Ok(())
    }

    /// Returns the next action. A removal is never delayed. A full replacement also removes and adds members.
    pub fn next(&self, facts: &Facts) -> Step {
        let since = |then: u64| facts.now.saturating_sub(then);
        if !facts.alone && since(facts.replaced_at) >= self.replace_every_ms {
            return Step::Replace;
        }
        if facts.removals {
            return Step::Remove;
        }
        if facts.lost && !facts.alone {
            return Step::Ask;
        }
        let due = facts.unacknowledged_since.is_some_and(|then| since(then) >= self.acknowledge_after_ms);
        if facts.additions || due { Step::Acknowledge } else { Step::Nothing }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const POLICY: Policy =
        Policy { acknowledge_after_ms: 10, replace_every_ms: 1000, offline_after_ms: 4000 };

    fn facts(now: u64) -> Facts {
        Facts {
            now,
            replaced_at: 0,
            unacknowledged_since: None,
            removals: false,
            additions: false,
            lost: false,
            alone: false,
        }
    }

    #[test]
    fn each_step_at_its_time() {
        assert_eq!(POLICY.next(&facts(5)), Step::Nothing);
        let waiting = Facts { unacknowledged_since: Some(100), ..facts(109) };
        assert_eq!(POLICY.next(&waiting), Step::Nothing);
        assert_eq!(POLICY.next(&Facts { now: 110, ..waiting }), Step::Acknowledge);
        assert_eq!(POLICY.next(&Facts { removals: true, ..waiting }), Step::Remove);
        assert_eq!(POLICY.next(&Facts { additions: true, ..facts(5) }), Step::Acknowledge);
        assert_eq!(POLICY.next(&Facts { lost: true, ..facts(5) }), Step::Ask);
        assert_eq!(POLICY.next(&facts(1000)), Step::Replace);
        assert_eq!(POLICY.next(&Facts { alone: true, ..facts(1000) }), Step::Nothing);
    }

    #[test]
    fn members_are_not_removed_for_keeping_to_the_policy() {
        assert!(POLICY.check().is_ok());
        assert!(Policy { offline_after_ms: 1999, ..POLICY }.check().is_err());
        assert!(Policy { replace_every_ms: 0, ..POLICY }.check().is_err());
        assert!(Policy::default().check().is_ok());
    }

    proptest! {
        #[test]
        fn nothing_that_is_due_is_forgotten(
            now in 0u64..5000, replaced_at in 0u64..5000, since in proptest::option::of(0u64..5000),
            removals: bool, additions: bool, lost: bool, alone: bool,
        ) {
            let facts = Facts { now, replaced_at, unacknowledged_since: since, removals, additions, lost, alone };
            let step = POLICY.next(&facts);
            prop_assert!(!removals || matches!(step, Step::Remove | Step::Replace));
            prop_assert!(!lost || alone || step != Step::Nothing);
            prop_assert!(!additions || step != Step::Nothing);
            prop_assert!(since.is_none_or(|s| now < s + 10) || step != Step::Nothing);
            prop_assert!(step != Step::Replace || (!alone && now >= replaced_at + 1000));
        }
    }
}
