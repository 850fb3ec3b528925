//! Roles that a losing branch has given, for a device that was added there and cannot verify their decisions.
//!
//! Invariant: it takes over a change only if a member's state on that branch had it, and the gateway's roster has it too. The member could
//! not tell whether the log would accept the change, and a gateway's word alone grants nothing.

use std::sync::Arc;

use group_log::{merge::Seen, roles::Roles};

use super::work::BranchWork;
use crate::{error::Error, groups::common::roles};

impl BranchWork<'_> {
    /// Keeps the roles of the current state while this client is a member on a branch only, and forgets them once the log has them.
    pub(super) fn note_branch_roles(&mut self) -> Result<(), Error> {
        let is_on_branch = self.fork.only_way_in().is_some();
        let is_wanted = is_on_branch || !self.fork.branch_roles.is_empty();
        let Some(current) = self.fork.current().filter(|_| is_wanted) else { return Ok(()) };
        let held =
            self.look_if_held(&current, roles::of)?.flatten().map(|roles| roles.encode()).unwrap_or_default();
        if is_on_branch {
            self.fork.branch_roles = held;
        } else if held == self.fork.branch_roles {
            self.fork.branch_roles.clear();
        }
        Ok(())
    }

    /// The gateway's roster has these roles. Returns whether that calls for a repair.
    pub(crate) fn confirm_branch_roles(&mut self, listed: &[u8]) -> Result<bool, Error> {
        // A winning branch may have them further on. They must not count before the log has reached them.
        self.note_branch_roles()?;
        let log = self.decided_roster().filter(|_| !self.fork.branch_roles.is_empty());
        let Some(mut log) = log.cloned() else { return Ok(false) };
        let has_changed =
            !listed.is_empty() && log.inherit_roles([&self.fork.branch_roles[..], listed].map(Roles::read));
        // Every gateway has reported its branches by then.
        if !log.roster().is_too_old(&Seen { position: self.fork.stable, ..Seen::default() }) {
            self.fork.branch_roles.clear();
        }
        if has_changed && let Some(merged) = self.edit_roster() {
            merged.log = Arc::new(log);
        }
        Ok(has_changed)
    }
}
