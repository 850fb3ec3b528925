//! The shared name in a group with branches: provisional when it is read, and judged by the head when the log records it.

use group_log::{
    ClientId,
    merge::{Act, AuthorDevice, Person},
    roles::Roles,
};

use super::{history::Recorded, process::Made, work::BranchWork};
use crate::{
    error::Error,
    groups::common::{
        name::{Judgement, may_name},
        roles,
    },
    model::{Place, Roster, SharedName},
    store::Notice,
};

impl BranchWork<'_> {
    /// Reads another member's name. `roles` are those of the state that it was given in.
    pub(super) fn hear_name(
        &mut self,
        made: &Made<'_>,
        sender: &[u8],
        body: &[u8],
        roles: Option<&Roles>,
        me: &ClientId,
    ) {
        let Some(name) = SharedName::decode(body) else { return };
        if !may_name(roles, sender) {
            return self.hear_passed_name(sender, name, made.epoch, may_name(roles, me.as_bytes()), me);
        }
        let before = self.shown_name();
        if self.fork.current() == Some(made.parent) {
            self.drop_retelling(&name);
        }
        self.keep_provisional_name(made.id, sender, name);
        // Anywhere else it is judged at once, and may never be shown.
        if matches!(made.place, Place::Branch { .. }) {
            self.notify_name(before, sender);
        }
    }

    /// Whether the roster lets a client name the group, although the head may not be repaired yet.
    fn awaits_right_to_name(&self, sender: &[u8]) -> Result<bool, Error> {
        let Some((outlook, client)) = self.outlook()?.zip(ClientId::new(sender.to_vec()).ok()) else {
            return Ok(false);
        };
        let is_in = outlook.awaits(&client)
            || outlook.tree().device_of(&client).is_some_and(|of| !outlook.excludes(of));
        Ok(is_in && may_name(outlook.roster().roles(), sender))
    }

    /// Whether a name counts behind the removal of its sender: the removal has [listed](super::backlog) it, or the device has only signed out.
    fn outlasts_departure(&self, made: &Made<'_>, recorded: Recorded, sender: &[u8]) -> Result<bool, Error> {
        let Some(log) = self.decided_roster().filter(|_| !self.is_banned(sender)) else { return Ok(false) };
        let is_permitted = may_name(log.roster().roles(), sender);
        let has_signed_out = recorded.author_device == AuthorDevice::RetiredAfterwards
            && Person::named(sender)
                .is_some_and(|person| log.has_left(&person) || log.holds(&Act::Invite(person)));
        Ok((has_signed_out && is_permitted)
            || self.listed(made)?.is_some_and(|was_admin| was_admin || is_permitted))
    }

    /// The log has recorded an entry that may hold a provisional name. `before` was shown until the log's entry was read.
    pub(super) fn judge_name(
        &mut self,
        made: &Made<'_>,
        recorded: Recorded,
        before: Option<SharedName>,
        me: &ClientId,
    ) -> Result<(), Error> {
        let Some((sender, name)) = self.take_provisional_name(&made.id) else { return Ok(()) };
        let sender = if sender.0.is_empty() { me.as_bytes() } else { &sender.0 };
        let head = self.record.state_id();
        let judgement = match self.roster(Some(head))? {
            Some(members) => {
                let roles = self.look_at(&head, roles::of)?;
                let has_newcomer = |readers: Roster| members.since(&readers).next().is_some();
                Judgement {
                    holds: (members.ids().contains(sender)
                        && may_name(roles.as_ref(), sender)
                        && !self.is_banned(sender))
                        || self.awaits_right_to_name(sender)?
                        || (!members.ids().contains(sender)
                            && self.outlasts_departure(made, recorded, sender)?),
                    is_missed: recorded.is_late || self.roster(Some(made.parent))?.is_none_or(has_newcomer),
                    may_retell: may_name(roles.as_ref(), me.as_bytes()),
                }
            }
            // This client is a member only on a branch.
            None => Judgement { holds: true, is_missed: false, may_retell: false },
        };
        // A member that has joined since lacks the lists, so its rejection must not displace the name for the others.
        if judgement.holds
            || self.line(&made.parent).any(|at| self.is_in_log(&at) && self.states.contains(&at))
        {
            self.decide_name(name, sender, &judgement);
        }
        if judgement.holds {
            self.notify_name(before, sender);
        } else if let Some(name) = self.changed_name(before) {
            self.notify(Notice::NameReverted { by: sender.to_vec(), name });
        }
        Ok(())
    }
}
