//! Telling what a new state of a group changes for its user: who has come and gone, which keys are new, and what was missed.

use std::collections::BTreeSet;

use group_log::{ClientId, GroupKind, Policy, person::person_of};
use rusqlite::Connection;

use super::work::{Base, Work};
use crate::{
    error::Error,
    event::EventKind,
    intents::{Action, Cause, Departed, Origin},
    limits::MAX_FORMER_MEMBERS,
    model::{
        LeftReason, MemberId, Roster,
        timeline::{Change, ChangeKind, changes_of_people},
    },
    store::{
        Bookmark, FormerMember, Notice, Resync,
        known_keys::{self, Seen},
    },
};

impl Base {
    /// Stores a notice with this operation.
    pub(crate) fn notify(&mut self, notice: Notice) {
        self.notices.push(notice);
    }

    /// Tells the difference between the members of two states.
    pub(crate) fn tell_members(&mut self, before: &Roster, after: &Roster) {
        let (old, new) = (before.ids(), after.ids());
        self.events.extend(new.difference(&old).map(|id| EventKind::MemberAdded { member: id.to_vec() }));
        self.events.extend(old.difference(&new).map(|id| EventKind::MemberRemoved { member: id.to_vec() }));
        let people: BTreeSet<_> = old.iter().map(|id| person_of(id)).collect();
        let devices = new.difference(&old).filter(|id| people.contains(person_of(id)));
        self.notices.extend(devices.map(|id| Notice::NewDevice { member: id.to_vec() }));
        self.tell_new_keys(before, after);
        self.new_leaves.extend(after.since(before).cloned());
        let former = &mut self.record.former_members;
        former.retain(|former| !new.contains(former.key.member.as_slice()));
        let removed = before.keys().filter(|key| !new.contains(key.member.as_slice()));
        former.extend(removed.map(|key| FormerMember { key: key.clone(), removed_at: None }));
        former.drain(..former.len().saturating_sub(MAX_FORMER_MEMBERS));
    }

    /// Tells which known names have other keys in `after`. A removed member learns this much: its own name may be among them.
    pub(crate) fn tell_new_keys(&mut self, before: &Roster, after: &Roster) {
        let former: Vec<_> = self.record.former_members.iter().map(|former| former.key.clone()).collect();
        for key in after.new_keys(before, &former) {
            let (member, signature_key) = (key.member.clone(), key.signature_key.clone());
            let rekeyed = &mut self.record.rekeyed;
            rekeyed.retain(|id| id.0 != member);
            rekeyed.push(MemberId(member.clone()));
            rekeyed.drain(..rekeyed.len().saturating_sub(MAX_FORMER_MEMBERS));
            self.notify(Notice::KeyChanged { member, signature_key });
        }
    }

    /// This client is in the group by entry `seq`. If that ends a resync, tells what has happened since its last state.
    pub(crate) fn finish_resync(&mut self, seq: u64, members: &Roster) {
        let Some(Resync { seq: read, members: known, .. }) = self.record.resync.take() else { return };
        self.tell_members(&known, members);
        self.note_changes(changes_of_people(&known, members, &[], &[]));
        if let Some(departed) = Departed::between(&known.ids(), &members.ids()) {
            self.intents.depart(&departed, Cause::Resync, true);
        }
        if read + 1 < seq {
            self.tell_missed(read + 1, seq - 1);
        }
    }

    pub(crate) fn tell_missed(&mut self, first: u64, last: u64) {
        // A mark can list many messages.
        if self.notices.last() != Some(&Notice::EntriesMissed { first, last }) {
            self.events.push(EventKind::EntriesMissed { first, last });
            self.notify(Notice::EntriesMissed { first, last });
        }
    }

    /// This client has joined by an external commit. A lost phone may still read with another leaf under its name.
    pub(crate) fn remove_former_leaves(&mut self, members: &Roster, me: &ClientId) {
        if members.keys().filter(|key| key.member == me.as_bytes()).count() > 1 {
            self.push_intents(Origin::Resync, false, vec![Action::RemoveFormerLeaves]);
        }
    }

    /// A member has sent or committed in `epoch`. The devices of one person prove nothing for one another.
    pub(crate) fn confirm_epoch(&mut self, epoch: u64, by: &[u8], me: &ClientId) {
        if person_of(by) != person_of(me.as_bytes()) {
            self.intents.confirm_epoch(epoch, by);
        }
    }

    /// Tells if the policy in the record keeps old keys longer than `before` did. DeMLS states keep no keys of past epochs.
    pub(crate) fn tell_longer_retention(&mut self, before: Policy) {
        let past_epochs = self.record.policy().past_epochs;
        if self.record.kind() == GroupKind::Mls && past_epochs > before.past_epochs {
            self.notify(Notice::KeysKeptLonger { past_epochs });
        }
    }

    /// What the person has done on another device counts here, too: a device that it has brought in is told the name, and a group that
    /// it speaks in is accepted.
    pub(crate) fn heed_own_devices(&mut self, notices: usize, events: usize, me: &ClientId) {
        let is_own = |client: &[u8]| person_of(client) == person_of(me.as_bytes());
        let is_own_device =
            |notice: &Notice| matches!(notice, Notice::NewDevice { member } if is_own(member));
        let is_own_message =
            |event: &EventKind| matches!(event, EventKind::MessageReceived { sender, .. } if is_own(sender));
        self.owes_name |= self.notices[notices..].iter().any(is_own_device);
        // The author of an uploaded message is only as certain as the name in its leaf.
        if !self.record.has_unverified_leaves() {
            self.record.unconfirmed &= !self.events[events..].iter().any(is_own_message);
        }
    }

    /// Adds the item for the end of this device's membership.
    pub(crate) fn note_own_departure(&mut self, reason: &LeftReason, me: &ClientId) {
        let (kind, by) = match reason {
            LeftReason::Removed { .. } if self.record.has_new_leaf => return,
            LeftReason::Removed { by } if person_of(by) != person_of(me.as_bytes()) => {
                (ChangeKind::Removed, by.clone())
            }
            LeftReason::Removed { by } => (ChangeKind::Left, by.clone()),
            _ => (ChangeKind::Left, me.as_bytes().into()),
        };
        self.note_changes([Change { kind, subject: me.person().as_bytes().into(), by }]);
    }

    /// Tells that a close entry has ended the group.
    pub(crate) fn tell_closed(&mut self, author: Option<&ClientId>, me: &ClientId) {
        if author != Some(me) {
            self.notify(Notice::Closed { by: author.map(|by| by.as_bytes().to_vec()).unwrap_or_default() });
        }
        self.events.push(EventKind::Closed);
    }
}

impl Work<'_> {
    /// Records, after a commit of the log, that the log has removed the former members. A removal on a branch does not count yet.
    pub(crate) fn note_removals_in_log(&mut self) {
        if matches!(self, Work::Branching(work) if work.fork.current() != Some(work.record.state_id())) {
            return;
        }
        let position = Bookmark { seq: self.record.seq, chain: self.record.chain().0 };
        for former in &mut self.record.former_members {
            former.removed_at.get_or_insert(position);
        }
    }

    /// Notes the keys that this operation has brought, and tells of those whose names have had others in other groups.
    pub(crate) fn remember_keys(&mut self, db: &Connection) -> Result<(), Error> {
        let mut keys = std::mem::take(&mut self.new_leaves);
        if !self.record.has_known_keys
            && !self.events.is_empty()
            && let Ok(roster) = self.look(Roster::of)
        {
            // First those that were there before, in a state from a version that did not remember keys.
            let new: BTreeSet<_> = keys.iter().cloned().collect();
            keys.splice(..0, roster.keys().filter(|key| !new.contains(key)).cloned());
            self.record.has_known_keys = true;
        }
        for key in keys {
            let is_claim = self.record.has_unverified_leaves();
            let seen = known_keys::remember(db, &self.group, &key.member, &key.signature_key, is_claim)?;
            let is_new_device = self.notices.contains(&Notice::NewDevice { member: key.member.clone() });
            let is_news = match seen {
                Seen::Nothing => false,
                Seen::UnderKnownName => true,
                Seen::OfVerifiedPerson => !is_new_device,
            };
            let notice = Notice::KeyChanged { member: key.member, signature_key: key.signature_key };
            if is_news && !self.notices.contains(&notice) {
                self.notify(notice);
            }
        }
        Ok(())
    }
}

/// Refuses a message whose leaf names another client than the one that the gateway authenticated. Any member can add a leaf under any
/// name; only the owner of the name can submit under it.
pub(crate) fn check_sender(sender: &[u8], author: Option<&ClientId>) -> Result<(), String> {
    match author {
        Some(author) if author.as_bytes() == sender => Ok(()),
        _ => Err(format!(
            "its leaf says {}, but it was submitted by {}",
            crate::text::name(sender),
            author.map_or_else(|| "nobody".into(), |author| crate::text::name(author.as_bytes()))
        )),
    }
}
