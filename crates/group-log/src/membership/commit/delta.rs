//! What an allowed handshake changes.

use std::collections::{BTreeMap, BTreeSet};

use super::{Added, Commit, Ownership};
use crate::{
    ids::ClientId,
    membership::{Change, Delta, Departure, Due, Mark, Origin, Route, Stamp, Stamped, Stay},
    roles::{Role, Roles},
    roster::RosterChange,
};

impl Commit<'_> {
    pub(super) fn delta(&self) -> Delta {
        let mut change = Change { has_stamps: true, ..Change::default() };
        if !self.handshake.is_commit {
            self.leave(&mut change);
            return Delta { roster: RosterChange::default(), change };
        }
        self.enter(&mut change);
        self.remove(&mut change);
        self.note_bans(&mut change);
        Delta { roster: self.roster_change(), change }
    }

    /// Proposing its own removal makes a leaf due at once, so the wish outlives the proposal's epoch.
    fn leave(&self, change: &mut Change) {
        let (judge, person) = (self.judge, self.handshake.author.person());
        let Origin::Leaf(own) = self.effect.origin else { return };
        if !self.removed.contains_key(&own) || !judge.is_live(own) {
            return;
        }
        let is_last = !self.kept(&person).any(|index| judge.is_live(index));
        for index in judge.leaves_of(&person).filter(|index| is_last || *index == own) {
            change.marked.extend(judge.marked(index, Some(Mark::Left)).map(|marked| (index, marked)));
        }
        if is_last {
            change.departed.insert(person, Departure::Left);
        }
    }

    fn enter(&self, change: &mut Change) {
        let judge = self.judge;
        let mut stays: BTreeMap<ClientId, Stay> = BTreeMap::new();
        let mut newest: BTreeMap<&ClientId, u32> = BTreeMap::new();
        for added @ Added { leaf, index, .. } in &self.added {
            let Some(client) = &leaf.client else { continue };
            let person = client.person();
            let first = Stay { epoch: judge.state.epoch.saturating_add(1), order: *index };
            let stay = *stays.entry(person.clone()).or_insert_with(|| judge.stay(&person).unwrap_or(first));
            let (generation, mark) = match self.ownership(added) {
                Ownership::Accepted(generation) => (generation, None),
                _ if self.handshake.route == Route::Audited => (None, None),
                Ownership::Refuted | Ownership::Unknown => (None, Some(Mark::Unproven)),
            };
            if mark.is_none() {
                let is_older =
                    |old: &u32| !self.removed.contains_key(old) && judge.stamp(*old).mark.is_none();
                for old in judge.leaves_of_client(client).filter(is_older) {
                    change
                        .marked
                        .extend(judge.marked(old, Some(Mark::Superseded)).map(|marked| (old, marked)));
                }
                if let Some(twin) =
                    newest.insert(client, *index).and_then(|twin| change.entered.get_mut(&twin))
                {
                    twin.stamp.mark = Some(Mark::Superseded);
                }
            }
            change
                .entered
                .insert(*index, Stamped { client: client.clone(), stamp: Stamp { generation, stay, mark } });
        }
    }

    fn remove(&self, change: &mut Change) {
        let judge = self.judge;
        let entered = change.entered.values().filter(|entered| entered.stamp.mark.is_none());
        let entered: BTreeSet<ClientId> = entered.map(|entered| entered.client.clone()).collect();
        let entering: BTreeSet<ClientId> = entered.iter().map(ClientId::person).collect();
        for person in self.affected() {
            let Some(departure) = self.departure(&person).filter(|_| !entering.contains(&person)) else {
                continue;
            };
            for index in self.kept(&person) {
                change.marked.extend(judge.marked(index, Some(Mark::Removed)).map(|marked| (index, marked)));
            }
            change.departed.insert(person, departure);
        }
        for index in self.removed.keys().copied() {
            // The mark matters if the commit is voided: then the leaf comes back, and is due unless it was only replaced.
            let stays_due = judge.client(index).is_some_and(|client| {
                change.departed.contains_key(&client.person())
                    || (judge.is_live(index) && !entered.contains(client))
            });
            change.removed.insert(index, judge.marked(index, stays_due.then_some(Mark::Removed)));
        }
    }

    /// Why a person who loses leaves is no participant afterwards; `None` if it still is.
    fn departure(&self, person: &ClientId) -> Option<Departure> {
        let judge = self.judge;
        if self.kept(person).any(|index| judge.is_live(index)) {
            return None;
        }
        let removed =
            || judge.leaves_of(person).filter_map(|index| Some((index, *self.removed.get(&index)?)));
        let is_own = |by| self.actor(by).is_some_and(|actor| actor.person() == *person);
        let has = |wanted: &[Due]| {
            removed().filter_map(|(index, _)| judge.due(index)).any(|due| wanted.contains(&due))
        };
        if self.next_roles().is_some_and(|roles| roles.role(person.as_bytes()) == Role::Banned)
            || removed().any(|(index, by)| judge.is_live(index) && !is_own(by))
        {
            Some(Departure::Removed)
        } else if removed().any(|(index, _)| judge.is_live(index)) {
            Some(Departure::Left)
        } else if self.kept(person).any(|index| judge.holds_place(index)) {
            None
        } else if has(&[Due::Left]) {
            Some(Departure::Left)
        } else if has(&[Due::Retired, Due::Superseded])
            || removed().any(|(index, _)| judge.holds_place(index))
        {
            Some(Departure::Lost)
        } else {
            Some(Departure::Removed)
        }
    }

    fn note_bans(&self, change: &mut Change) {
        let state = self.judge.state;
        let Some(next) = self.next_roles().filter(|_| self.sets_roles()) else { return };
        let was_banned = |person: &[u8]| {
            state.roles.as_ref().is_some_and(|roles: &Roles| roles.role(person) == Role::Banned)
        };
        let new = next.holders(Role::Banned).filter(|person| !was_banned(person));
        change.banned = new.filter_map(|person| ClientId::new(person.to_vec()).ok()).collect();
        change.banned.extend(state.held_bans.iter().cloned());
        change.sets_roles = true;
    }

    fn roster_change(&self) -> RosterChange {
        if self.removed.is_empty() && self.added.is_empty() {
            return RosterChange::default();
        }
        let kept = self.judge.leaves().iter().filter(|(index, _)| !self.removed.contains_key(index));
        let clients =
            kept.map(|(_, leaf)| &leaf.client).chain(self.added.iter().map(|added| &added.leaf.client));
        RosterChange::between(&self.judge.state.members, &clients.flatten().cloned().collect())
    }
}
