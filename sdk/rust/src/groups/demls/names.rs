//! The shared name in a group with branches: provisional when it is read, and judged when the log records it.
//!
//! Invariant: the verdict depends only on the log up to the name. Members have read different undecided changes, and would disagree.

use group_log::{
    ClientId, EntryId, StateId,
    merge::{Act, AuthorDevice, Handshake, Person, Purpose, Replica, Standing},
    roles::Roles,
};

use super::{history::Recorded, process::Made, standing::permits_name, work::BranchWork};
use crate::{
    error::Error,
    groups::common::{
        device_of,
        name::{Judgement, may_name},
        roles,
    },
    limits::NAME_WINDOW_EPOCHS,
    model::{ExternalJoinReason, Place, ProvisionalName, Roster, SharedName, timeline::Kind},
    store::{
        Notice, Status,
        backlogs::{self, Kept},
        branch_entries::KnownEntry,
        changes,
    },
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

    /// The log has a commit whose author had not read the last name, and may be gone before it can tell that to those whom it adds. In the
    /// opposite order the name [is missed](Judgement::is_missed).
    pub(super) fn owe_name_to_invitees(&mut self, commit: &Handshake, me: &ClientId) {
        let read_up_to = match &commit.purpose {
            Purpose::Decision { statement, .. } => statement.seen.position,
            Purpose::Repair { position } => *position,
            Purpose::Join => return,
        };
        self.owes_name |= !commit.added.is_empty()
            && read_up_to < self.fork.named_at
            && self.decided_roster().is_some_and(|log| permits_name(log, me.as_bytes()));
    }

    /// Whether both the head, which has these members and roles, and the roster let a client name the group.
    fn may_name_at_head(&self, client: &[u8], members: &Roster, roles: Option<&Roles>) -> bool {
        let ids = members.ids();
        let is_in_roster = |log: &Replica| {
            let ids: Vec<_> = ids.iter().map(|id| id.to_vec().into()).collect();
            ClientId::new(client.to_vec()).is_ok_and(|client| log.includes(&client))
                && may_name(log.roles_for(roles, &ids).as_ref(), client)
        };
        ids.contains(client) && may_name(roles, client) && self.decided_roster().is_none_or(is_in_roster)
    }

    /// Whether this client may name the group once all that it has read is repaired.
    fn awaits_right_to_name(&self, me: &ClientId) -> Result<bool, Error> {
        Ok(self.outlook()?.is_some_and(|outlook| permits_name(&outlook, me.as_bytes())))
    }

    /// Whether the log has removed one of these members after `state`.
    fn has_any_returned_since(&self, state: &StateId, members: &Roster) -> Result<bool, Error> {
        let ids = members.ids();
        for member in changes::departed(self.db, &self.group)?.iter().filter(|of| ids.contains(&of[..])) {
            if self.was_removed_since(member, state)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the sender's key is no longer in the group. A new device can have the same id.
    fn is_replaced(&self, made: &Made<'_>, sender: &[u8]) -> Result<bool, Error> {
        let (Some(log), Some(members)) = (self.judge_of(&made.parent), self.roster(Some(made.parent))?)
        else {
            return Ok(false);
        };
        let mut devices = members
            .keys()
            .filter(|key| key.member == sender)
            .filter_map(|key| device_of(sender, &key.signature_key));
        Ok(!devices.any(|device| log.tree().devices.contains(&device) || log.awaited().contains(&device)))
    }

    /// Whether a name counts although its sender has lost the permission: that change has listed it, or the device has only signed out.
    fn outlasts_permission(&self, made: &Made<'_>, sender: &[u8]) -> Result<bool, Error> {
        let Some(log) = self.decided_roster().filter(|_| !self.is_banned(sender)) else { return Ok(false) };
        Ok((made.has_signed_out && may_name(log.roster().roles(), sender))
            || backlogs::has(self.db, &self.group, Kept::Names, sender, &made.id)?)
    }

    /// Whether this client has no valid name, and cannot judge one that the gateway lets count. Everybody who could tell it the name may have
    /// left. A device that has joined by itself goes by the lists too, as it did on its branch.
    fn is_only_name_on_offer(&self, made: &Made<'_>, sender: &[u8]) -> Result<bool, Error> {
        let is_from_branch =
            self.fork.welcome.is_some() && self.record.join_reason == Some(ExternalJoinReason::OwnGroup);
        Ok(self.record.name.as_ref().is_none_or(|name| name.version == 0)
            && matches!(made.place, Place::Side { .. })
            && self.judge_of(&made.parent).is_none()
            && (made.standing.is_permitted()
                || (is_from_branch
                    && backlogs::has(self.db, &self.group, Kept::Messages, sender, &made.id)?)))
    }

    /// The log has recorded an entry that may hold a provisional name. `before` was shown until the log's entry was read.
    pub(super) fn judge_name(
        &mut self,
        made: &Made<'_>,
        recorded: Recorded,
        before: Option<SharedName>,
        me: &ClientId,
    ) -> Result<(), Error> {
        if let Place::Canonical { seq } | Place::Side { seq, .. } = made.place {
            self.fork.named_at = seq;
        }
        let Some((sender, name)) = self.take_provisional_name(&made.id) else {
            // It may have told the name to a new member, and its author may be unable to send it again.
            self.owes_name |= recorded.is_late && self.awaits_right_to_name(me)?;
            return Ok(());
        };
        let sender = if sender.0.is_empty() { me.as_bytes() } else { &sender.0 };
        let (head, is_own) = (self.record.state_id(), sender == me.as_bytes());
        let may_count = recorded.author_device != AuthorDevice::Retired && made.standing != Standing::Banned;
        let is_lapsed = made.standing == Standing::Lapsed;
        let judgement = match self.roster(Some(head))? {
            Some(members) => {
                let roles = self.look_at(&head, roles::of)?;
                // Without a valid name this client has told nothing to those whom it has added further on.
                let ahead = self.roster(self.fork.current().filter(|_| self.record.name.is_none()))?;
                let has_newcomer = |readers: Roster| {
                    ahead.iter().chain([&members]).any(|of| of.since(&readers).next().is_some())
                };
                let is_permitted = self.may_name_at_head(sender, &members, roles.as_ref());
                let has_right =
                    is_permitted || self.decided_roster().is_some_and(|log| permits_name(log, sender));
                Judgement {
                    holds: may_count
                        && ((has_right
                            && !is_lapsed
                            && !self.is_replaced(made, sender)?
                            && !self.is_void(made, Kind::Edit)?)
                            || self.outlasts_permission(made, sender)?),
                    // The tree does not show who has read a lost branch and then joined anew, past this verdict. A member who has joined
                    // since the name was given can go only by the head. So can one who was out in between.
                    is_missed: !self.is_in_log(&made.parent)
                        || self.has_any_returned_since(&made.parent, &members)?
                        || !is_permitted
                        || self.roster(Some(made.parent))?.is_none_or(has_newcomer),
                    may_retell: self.may_name_at_head(me.as_bytes(), &members, roles.as_ref()),
                }
            }
            // This client is a member only on a branch. No list saves its own late name, because the copy needs the permission.
            None => {
                let is_lapsed =
                    is_lapsed || (is_own && recorded.is_late && recorded.standing == Standing::Lapsed);
                Judgement { holds: may_count && !is_lapsed, is_missed: false, may_retell: false }
            }
        };
        let is_in_log = |at: StateId| self.is_in_log(&at) && self.states.contains(&at);
        if !judgement.holds && may_count && !recorded.is_late && self.is_only_name_on_offer(made, sender)? {
            self.record.name = Some(name.unverified());
            self.notify_name(before, sender);
            return Ok(());
        }
        if !judgement.holds {
            // A member that has joined since may lack a list, so its rejection must not displace the name for the others.
            if self.line(&made.parent).any(is_in_log) {
                self.decide_name(name, sender, &judgement);
            }
        } else if recorded.is_late {
            self.keep_provisional_name(made.id, if is_own { &[] } else { sender }, name);
        } else if is_own || self.follows_roster() {
            self.decide_name(name, sender, &judgement);
        } else if Some(&name) >= self.record.name.as_ref() {
            // The gateway's word must not make it valid for others, through this client's next telling.
            self.record.name = Some(name.unverified());
        }
        if judgement.holds {
            self.notify_name(before, sender);
        } else {
            self.notify_reverted(before, sender);
        }
        Ok(())
    }

    /// Not all members can read a late name, so only a new copy can make it valid. It stays provisional while this client's permission to
    /// send one awaits its repair.
    pub(super) fn settle_late_names(&mut self, me: &ClientId) -> Result<(), Error> {
        let is_nameless_invitee = self.record.name.is_none() && self.record.has_yet_to_enter_log();
        for ProvisionalName { entry, sender, name } in self.record.provisional_names.clone() {
            let is_recorded = |node: KnownEntry| node.verdict.is_some_and(|of| of.seq <= self.record.seq);
            let node = self.node(&EntryId(entry))?;
            if !node.clone().is_none_or(is_recorded) {
                continue;
            }
            let (before, is_own) = (self.shown_name(), sender.0.is_empty());
            if is_nameless_invitee && !is_own {
                // It may join by itself, and find nobody who could tell it the name.
                (self.record.name, self.record.awaits_name) = (Some(name.unverified()), true);
            } else if (is_own || self.follows_roster()) && self.awaits_right_to_name(me)? {
                let roles = self.fork.current().map(|current| self.roles_in(&current)).transpose()?;
                if !roles.is_some_and(|roles| may_name(roles.as_ref(), me.as_bytes())) {
                    continue;
                }
                self.repeat_name(&name);
            } else if is_own && self.may_have_missed_promotion(node, me) {
                continue;
            }
            self.take_provisional_name(&EntryId(entry));
            self.notify_reverted(before, if is_own { me.as_bytes() } else { &sender.0 });
        }
        Ok(())
    }

    /// Whether the gateway may have let an own name count by a permission that this client gets only with its new leaf, or by a repair soon after.
    fn may_have_missed_promotion(&self, name: Option<KnownEntry>, me: &ClientId) -> bool {
        let may_lack_it = |log: &Replica| log.may_lack_decision_on(&Act::Promote(Person::of(me)));
        self.record.status == Status::Waiting
            || (self.record.epoch < self.record.joined_epoch.saturating_add(NAME_WINDOW_EPOCHS)
                && name.is_none_or(|name| self.judge_of(&name.parent).is_none())
                && self.decided_roster().is_some_and(may_lack_it))
    }

    /// A member on a branch only is told the valid name when it enters the log.
    pub(super) fn notify_reverted(&mut self, before: Option<SharedName>, by: &[u8]) {
        if let Some(name) = self.changed_name(before).filter(|name| name.is_some() || self.follows_roster()) {
            self.notify(Notice::NameReverted { by: by.to_vec(), name });
        }
    }
}
