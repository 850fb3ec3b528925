//! Whether a deletion is an admin's, in a group with branches.
//!
//! Invariant: the roster decides, and not the MLS state, which may await its repair. A deletion that the log places behind its sender's
//! demotion or removal counts only if that has [listed](super::backlog) it.

use group_log::{
    merge::{Act, Person, Standing},
    roles::Role,
};

use super::{backlog::has_role, process::Made, work::BranchWork};
use crate::{
    error::Error,
    model::{Place, timeline::Unsent},
    store::{
        Rank, admins,
        backlogs::{self, Kept},
        deletions, late, messages, timeline,
    },
};

impl BranchWork<'_> {
    /// `None` if this client has no roster that follows the log.
    pub(crate) fn admins_of_roster(&self) -> Option<Vec<Vec<u8>>> {
        let log = self.decided_roster().filter(|_| self.follows_roster())?;
        Some(log.admin_devices().into_iter().map(Vec::from).collect())
    }

    /// Whether another device is an admin's once the changes that this client has read are carried out.
    pub(crate) fn awaits_other_admin(&self, me: &[u8]) -> Result<bool, Error> {
        Ok(self.outlook()?.is_some_and(|outlook| outlook.admin_devices().iter().any(|id| id != me)))
    }

    /// Whether the roster has a device's owner as an admin.
    pub(super) fn is_of_admin(&self, sender: &[u8]) -> bool {
        Person::named(sender).zip(self.decided_roster()).is_some_and(|(of, log)| log.holds(&Act::Promote(of)))
    }

    /// The log has placed the deletion with this rank and number. An own one that has needed the role and lacks it fails.
    pub(super) fn judge_deletion(
        &mut self,
        made: &Made<'_>,
        (rank, number): (Rank, u64),
    ) -> Result<(), Error> {
        if self.outlasts_role(made)? {
            return Ok(backlogs::note_admin(self.db, &self.group, number)?);
        }
        if let Some(author) = made.author
            && deletions::needs_own_role(self.db, &self.group, number)?
            && self.admins_of_roster().map_or(made.standing == Standing::Permitted, |admins| {
                admins.iter().all(|id| id != author.as_bytes())
            })
        {
            self.fail_deletion((rank, number))?;
        }
        Ok(())
    }

    /// The log has recorded a copy of the message with this rank and number. Members who could not decrypt a late deletion cannot verify a
    /// list either, and go by the admins after its mark.
    pub(super) fn judge_resent_deletion(
        &mut self,
        made: &Made<'_>,
        stored: (Rank, u64),
    ) -> Result<(), Error> {
        if deletions::is_own_of_other_person(self.db, &self.group, stored.1)?
            && let Some((author, late)) =
                made.author.zip(late::read(self.db, &self.group, &made.message_id())?)
            && admins::at(self.db, &(&self.group).into(), timeline::clamp(late.seq))?
                .is_some_and(|admins| admins.iter().all(|id| id != author.as_bytes()))
        {
            self.fail_deletion(stored)?;
        }
        Ok(())
    }

    fn fail_deletion(&mut self, stored: (Rank, u64)) -> Result<(), Error> {
        let why = "the deletion does not count, because its author was no admin when the log recorded it: ask an admin to delete the message";
        let own = messages::own_at(self.db, &self.group, stored)?;
        self.note_failed(own, &Unsent::Refused(why.into()));
        Ok(())
    }

    /// Whether a deletion is an admin's although the admins after its entry may lack its sender.
    fn outlasts_role(&self, made: &Made<'_>) -> Result<bool, Error> {
        let Some(sender) = made.author.map(|of| of.as_bytes()) else { return Ok(false) };
        // A later handshake in the same mark may take the role away.
        let is_admin = match made.standing {
            Standing::Admin => {
                self.is_of_admin(sender)
                    || has_role(self.roles_in(&made.parent)?.as_ref(), sender, Role::Admin)
            }
            Standing::Unknown => {
                let is_in_roster = matches!(made.place, Place::Side { .. })
                    && self.admins_of_roster().is_some_and(|admins| admins.iter().any(|id| id == sender));
                is_in_roster || (made.has_signed_out && self.is_of_admin(sender))
            }
            _ => false,
        };
        Ok(is_admin
            || self.listed(made)? == Some(true)
            || backlogs::has(self.db, &self.group, Kept::Deletions, sender, &made.id)?)
    }
}
