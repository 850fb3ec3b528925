//! The name that all members call a group by. It travels in application messages, so no server reads it.

use group_log::{
    ClientId, EntryId,
    person::person_of,
    roles::{Right, Roles},
};

use super::work::Base;
use crate::{
    limits::{MAX_PROVISIONAL_NAMES, NAME_WINDOW_EPOCHS},
    model::{
        MemberId, ProvisionalName, SharedName,
        name::LAST_TIME,
        timeline::{Change, ChangeKind},
    },
    store::{GroupRecord, Notice, OutboxItem, OutboxKind, Status, outbox::Special},
};

/// What the head of the log says about a name that was given in an earlier state, or on a branch.
pub(crate) struct Judgement {
    /// Its sender is a member there, with the right to rename the group.
    pub(crate) holds: bool,
    /// Some member there could not read it.
    pub(crate) is_missed: bool,
    /// This client has that right there.
    pub(crate) may_retell: bool,
}

/// Whether a member may rename a group with these roles.
pub(crate) fn may_name(roles: Option<&Roles>, member: &[u8]) -> bool {
    roles.is_none_or(|roles| roles.check(member, Right::SetPolicy).is_ok())
}

impl SharedName {
    pub(crate) fn of(item: &OutboxItem) -> Option<Self> {
        item.is_name().then(|| SharedName::decode(&item.body))?
    }

    /// The same text in a version that any valid name replaces.
    pub(crate) fn unverified(self) -> Self {
        SharedName { version: 0, ..self }
    }
}

impl Base {
    /// The name that the user sees: provisional ones count, and so does an own one that waits to be sent.
    pub(crate) fn shown_name(&self) -> Option<SharedName> {
        self.highest_name(|_| true)
    }

    fn highest_name(&self, counts: impl Fn(&ProvisionalName) -> bool) -> Option<SharedName> {
        let provisional = self.record.provisional_names.iter().filter(|name| counts(name)).map(|of| &of.name);
        let queued = self.outbox.iter().filter_map(SharedName::of);
        provisional.chain(&self.record.name).cloned().chain(queued).max()
    }

    /// Gives the group another name, and puts that into the outbox.
    pub(crate) fn rename(&mut self, text: &str, now_ms: u64) {
        let next = self.shown_name().map_or(0, |held| held.version.saturating_add(1));
        let name = SharedName { version: next.max(now_ms.min(LAST_TIME)), text: text.into() };
        self.queue_name(&name);
    }

    /// A newcomer is sent the name again. If its version, which is a time, is from before the client joined, it is no item of the timeline.
    fn set_name(&mut self, name: SharedName, by: &[u8]) {
        let is_repeated = name.version < self.record.joined_ms;
        if self.record.name.as_ref().map_or(!is_repeated, |held| held.text != name.text) {
            self.note_changes([Change {
                kind: ChangeKind::Renamed,
                subject: name.text.clone().into(),
                by: by.into(),
            }]);
        }
        self.record.name = Some(name);
    }

    /// Puts the name into the outbox if somebody has to be told. Provisional names of others are not passed on: they would become valid
    /// under this client's right.
    pub(crate) fn tell_name(&mut self) {
        let is_owed = std::mem::take(&mut self.owes_name) && self.record.status == Status::Active;
        if is_owed
            && !self.record.leaving
            && let Some(mut name) = self.highest_name(|name| name.sender.0.is_empty())
        {
            // A newcomer who removes this client can list only this copy. Members then reject the first one, and skip the next version.
            let is_undecided = |of: &ProvisionalName| of.name == name;
            if self.record.provisional_names.last().is_some_and(is_undecided)
                && Some(&name) > self.record.name.as_ref()
            {
                name.version = name.version.saturating_add(2);
            }
            self.queue_name(&name);
        }
    }

    /// Puts a name that some members cannot decrypt into the outbox, unless a newer one has replaced it there or in the log.
    pub(crate) fn repeat_name(&mut self, name: &SharedName) {
        if !self.record.leaving && Some(name) > self.highest_name(|_| false).as_ref() {
            self.queue_name(name);
        }
    }

    fn queue_name(&mut self, name: &SharedName) {
        self.outbox.retain(|item| !item.is_name() || !item.message.is_empty());
        self.push_item(OutboxKind::Message, name.encode(), Some(Special::Name));
    }

    /// Another member has told everybody in this client's state a name, so this client need not tell the same.
    pub(crate) fn drop_retelling(&mut self, told: &SharedName) {
        self.owes_name &= self.highest_name(|name| name.sender.0.is_empty()).as_ref() != Some(told);
        self.outbox.retain(|item| !item.message.is_empty() || SharedName::of(item).as_ref() != Some(told));
    }

    /// A member without the right has repeated the name in `epoch`. That counts only for a device that has just come in, and only until a
    /// member with the right speaks. `may_retell`: this client is such a member.
    pub(crate) fn hear_passed_name(
        &mut self,
        sender: &[u8],
        name: SharedName,
        epoch: u64,
        may_retell: bool,
        me: &ClientId,
    ) {
        if !may_retell {
            self.drop_retelling(&name);
        }
        self.owes_name |= may_retell && self.shown_name().is_some_and(|shown| shown.text != name.text);
        let record = &self.record;
        let has_brought = record.inviter.as_ref().is_some_and(|inviter| inviter.0 == sender)
            || person_of(sender) == person_of(me.as_bytes());
        let has_resynced =
            record.awaits_name && epoch < record.joined_epoch.saturating_add(NAME_WINDOW_EPOCHS);
        let counts = match &record.name {
            None => has_brought || has_resynced,
            Some(held) => has_resynced && name.version > held.version && name.text != held.text,
        };
        if counts {
            self.record.awaits_name = false;
            let before = self.shown_name();
            self.record.name = Some(name.unverified());
            self.notify_name(before, sender);
        }
    }

    /// Keeps a name until the log records its entry. `sender` is empty for this client.
    pub(crate) fn keep_provisional_name(&mut self, entry: EntryId, sender: &[u8], name: SharedName) {
        if name.is_in_reach(self.record.name.as_ref()) {
            let names = &mut self.record.provisional_names;
            names.push(ProvisionalName { name, entry: entry.0, sender: MemberId(sender.to_vec()) });
            names.sort();
            names.dedup();
            names.drain(..names.len().saturating_sub(MAX_PROVISIONAL_NAMES));
        }
    }

    /// Removes the provisional name in an entry. Returns it with its sender, which is empty for this client.
    pub(crate) fn take_provisional_name(&mut self, entry: &EntryId) -> Option<(MemberId, SharedName)> {
        let index = self.record.provisional_names.iter().position(|name| name.entry == entry.0)?;
        let ProvisionalName { sender, name, .. } = self.record.provisional_names.remove(index);
        Some((sender, name))
    }

    /// A resync skips the entries that may decide about the provisional names. Those of others are dropped, and an own one is told again.
    pub(crate) fn abandon_provisional_names(&mut self) {
        let own = self
            .highest_name(|name| name.sender.0.is_empty())
            .filter(|own| Some(own) > self.record.name.as_ref());
        self.record.provisional_names.clear();
        if let Some(own) = own {
            self.queue_name(&own);
        }
    }

    /// The log has recorded a name. Retelling ends, because a name that is told at the head by a member with the right causes no other.
    pub(crate) fn decide_name(&mut self, mut name: SharedName, sender: &[u8], judgement: &Judgement) {
        self.record.awaits_name &= !judgement.holds;
        let GroupRecord { name: valid, skipped_versions: skipped, .. } = &mut self.record;
        if let Some(valid) = valid.as_ref().filter(|valid| judgement.holds && valid.text != name.text) {
            match skipped {
                // It takes the valid name's place, and has to outrank the rejected one as well.
                Some(versions) if versions.contains(&name.version) => {
                    (versions.start, name.version) = (name.version + 1, valid.version.saturating_add(1));
                    self.owes_name |= judgement.may_retell;
                }
                Some(_) if name.replaces(Some(valid)) => *skipped = None,
                _ => {}
            }
        }
        if judgement.holds && name.replaces(self.record.name.as_ref()) {
            self.set_name(name.clone(), sender);
        }
        let GroupRecord { name: valid, skipped_versions: skipped, .. } = &mut self.record;
        let retells = if judgement.holds {
            // A new member may have received this older name, and be unable to decrypt the current one.
            let is_outdated = valid.as_ref().is_some_and(|valid| name < *valid && name.text != valid.text);
            is_outdated || (judgement.is_missed && *valid == Some(name))
        } else if let Some(valid) = valid
            .as_mut()
            .filter(|valid| valid.version > 0 && name >= **valid && name.is_in_reach(Some(valid)))
        {
            // Older clients have taken the rejected name, and give it up only for a higher version. An unverified name gets none, because
            // every earlier name would then count as skipped, and outrank the later ones.
            if name > *valid {
                let first =
                    skipped.as_ref().map_or(valid.version.saturating_add(1), |versions| versions.start);
                *skipped = Some(first..name.version.saturating_add(1));
                valid.version = name.version.saturating_add(1);
            }
            true
        } else {
            false
        };
        self.owes_name |= retells && judgement.may_retell;
    }

    /// The text that is shown now, if it differs from that of `before`.
    pub(crate) fn changed_name(&self, before: Option<SharedName>) -> Option<Option<String>> {
        let now = self.shown_name().map(|name| name.text);
        (now != before.map(|name| name.text)).then_some(now)
    }

    /// Stores a notice if a message of `sender` has changed the name.
    pub(crate) fn notify_name(&mut self, before: Option<SharedName>, sender: &[u8]) {
        if let Some(Some(name)) = self.changed_name(before) {
            self.notify(Notice::Renamed { by: sender.to_vec(), name });
        }
    }
}

#[cfg(test)]
mod tests {
    use group_log::{ChainHash, GroupId, GroupKind, Policy, StateId};

    use super::*;
    use crate::store::Position;

    fn base_with(name: &SharedName) -> Base {
        let at = Position { seq: 1, chain: ChainHash::START, epoch: 0, state: StateId([0; 32]) };
        let mut record = GroupRecord::new(Status::Active, GroupKind::Demls, Policy::default(), at);
        record.name = Some(name.clone());
        Base::new(GroupId::new("group").unwrap(), record, Vec::new())
    }

    #[test]
    fn a_rejected_name_gives_no_rank_to_an_unverified_name_or_an_earlier_one() {
        let name = |version: u64| SharedName { version, text: version.to_string() };
        let mut base = base_with(&name(20).unverified());
        for (version, holds) in [(30, false), (10, true)] {
            base.decide_name(name(version), b"ann", &Judgement { holds, is_missed: false, may_retell: true });
            assert!(base.shown_name() < Some(name(20)));
        }
    }

    /// The log records four names in every order, and rejects any of them. An older client takes the highest version that it reads.
    #[test]
    fn the_latest_valid_name_holds_for_all_clients_whatever_is_rejected() {
        // Version 0 marks an unverified name.
        let name = |number: usize| SharedName { version: 10 + 10 * number as u64, text: number.to_string() };
        let orders = (0..256).map(|code| [0, 2, 4, 6].map(|shift| 1 + (code >> shift & 3)));
        for order in orders.filter(|order| (1..=4).all(|number| order.contains(&number))) {
            for rejected in 0..16 {
                let is_valid = |number: &usize| rejected >> (number - 1) & 1 == 0;
                let (mut base, mut older) = (base_with(&name(0)), name(0));
                for number in order {
                    let mut next = Some((name(number), is_valid(&number)));
                    while let Some((told, holds)) = next {
                        older = older.max(told.clone());
                        base.decide_name(
                            told,
                            b"ann",
                            &Judgement { holds, is_missed: false, may_retell: true },
                        );
                        next =
                            std::mem::take(&mut base.owes_name).then(|| (base.shown_name().unwrap(), true));
                    }
                }
                let latest = name(order.into_iter().filter(is_valid).max().unwrap_or(0)).text;
                let shown = [base.shown_name().unwrap().text, older.text];
                assert_eq!(shown, [latest.clone(), latest], "{order:?}, rejected: {rejected:04b}");
            }
        }
    }
}
