//! After a branch has lost: what is owed, and what has to be done again.

use group_log::GroupId;

use super::Client;
use crate::{
    branches::{self, Duty},
    error::Error,
    group::{Intent, Invitee, roles},
};

impl Client {
    /// Does what a client owes after a branch has lost: removals first, then its own changes there once more, then new keys.
    pub(super) async fn repair(&self, group: &GroupId) -> Result<(), Error> {
        if self.duty(group)? == Duty::None {
            return Ok(());
        }
        let locks = self.locks(group);
        let _guard = locks.commit.lock().await;
        self.repair_locked(group).await
    }

    pub(super) async fn repair_locked(&self, group: &GroupId) -> Result<(), Error> {
        for _ in 0..self.options().max_commit_attempts {
            match self.duty(group)? {
                Duty::None | Duty::Wait => return Ok(()),
                Duty::Remove(remove) => {
                    self.pursue(group, Intent { remove, ..Intent::default() }).await?;
                }
                Duty::Again(due) => {
                    let add = |client_id| Invitee { client_id, key_package: Vec::new() };
                    let add = due.add.iter().cloned().map(add).collect();
                    let intent =
                        Intent { add, remove: due.remove.clone(), update: due.update, proposals: false };
                    let intent = self.permitted(group, intent)?;
                    // Who cannot be added now is not: it must not be in the way of everything else.
                    let (intent, missing) = self.prepare(group, intent, false).await?;
                    for missing in missing {
                        tracing::warn!(error = %missing.reason, "somebody whom a lost branch added is not added again");
                    }
                    self.with_branches(group, |work| {
                        work.give_up(&due, &intent);
                        Ok(())
                    })?;
                    self.pursue(group, intent).await?;
                }
            }
        }
        Err(Error::Contention { attempts: self.options().max_commit_attempts })
    }

    /// Removals that are owed come before anything else of this client's, `intent` among it.
    pub(super) async fn pay_what_is_owed(&self, group: &GroupId, intent: &Intent) -> Result<(), Error> {
        match self.duty(group)? {
            Duty::Remove(remove) => {
                let owed = Intent { remove, ..Intent::default() };
                if owed != *intent {
                    self.pursue(group, owed).await?;
                }
                Ok(())
            }
            Duty::Wait => Err(Error::RemovalsFirst),
            Duty::None | Duty::Again(_) => Ok(()),
        }
    }

    /// As much of an intent as the group's roles let this client do.
    pub(super) fn permitted(&self, group: &GroupId, intent: Intent) -> Result<Intent, Error> {
        let record = self.record(group)?;
        self.look(group, |mls| roles::permitted(mls, &record, intent, self.id().as_bytes()))
    }

    fn duty(&self, group: &GroupId) -> Result<Duty, Error> {
        let fork = self.record(group)?.fork;
        if fork.is_none_or(|fork| fork.owed.is_empty() && fork.again.is_empty()) {
            return Ok(Duty::None);
        }
        self.with_branches(group, |work| branches::duty(work, self.id()))
    }
}
