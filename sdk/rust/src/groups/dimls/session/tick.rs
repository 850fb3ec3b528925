//! What the passing of time asks of an owner.

use std::collections::BTreeSet;

use group_log::key_package::KeyPackage;
use openmls::prelude::Lifetime;

use super::{Event, Member, Records, Session, commit::Plan};
use crate::groups::dimls::{
    error::DimlsError,
    limits::OUTBOX_ITEMS,
    policy::{Facts, Policy, Step},
    removal::own_absence,
};

impl<R: Records> Session<R> {
    /// Performs the actions that the policy requires now: adds newly joined members, acknowledges, replaces
    /// and removes. The resulting items are added to the outbox. Call this periodically; calling it rarely
    /// loses nothing.
    pub fn tick(&mut self, now_ms: u64) -> Result<Vec<Event>, DimlsError> {
        if self.record.removals.by(self.me).is_some() {
            return Ok(Vec::new());
        }
        self.look_at(now_ms);
        let owed = self.owed(now_ms);
        let additions = self.additions();
        let facts = Facts {
            now: now_ms,
            replaced_at: self.record.replaced_at,
            unacknowledged_since: self.record.unacknowledged_since,
            removals: !owed.is_empty(),
            additions: !additions.is_empty(),
            lost: self.has_to_ask(now_ms),
            alone: self.own_members().union(&additions).count() <= 1,
        };
        let step = self.record.policy.next(&facts);
        // A full outbox is emptied first.
        if step == Step::Nothing || self.outbox.len() >= OUTBOX_ITEMS {
            // What waited for too long is given up here, too.
            let blocked = self.waiting.iter().any(|waiting| !waiting.is_empty());
            return if blocked {
                self.operate_with_events(|session| session.drain(now_ms))
            } else {
                Ok(Vec::new())
            };
        }
        self.operate_with_events(|session| {
            let mut events = Vec::new();
            owed.iter().for_each(|member| session.removed(*member, session.me, &mut events));
            let plan = match step {
                Step::Replace => Plan { add: session.replaceable(), remove: owed, update: true },
                Step::Ask => Plan { add: additions, update: true, ..Plan::default() },
                Step::Remove => Plan { add: additions, remove: owed, update: true },
                Step::Acknowledge | Step::Nothing => Plan { add: additions, ..Plan::default() },
            };
            session.commit(plan, now_ms)?;
            if step == Step::Replace {
                session.record.replaced_at = now_ms;
            }
            session.drop_dead_groups();
            session.drop_spent_generations()?;
            events.extend(session.drain(now_ms)?);
            Ok(events)
        })
    }

    /// Adds those to the own Send Group who have come or asked for it, so that they can read the next message,
    /// and takes out those that other owners have removed, so that they cannot. Returns whether anybody can.
    pub(in crate::groups::dimls) fn add_readers(&mut self, now_ms: u64) -> Result<bool, DimlsError> {
        self.check_sending()?;
        let add = self.additions();
        let mut remove = self.own_members();
        remove.retain(|member| self.record.removals.by(*member).is_some());
        if !add.is_empty() || !remove.is_empty() {
            self.operate(|session| {
                session.commit(Plan { add, update: !remove.is_empty(), remove }, now_ms)?;
                session.drop_dead_groups();
                Ok(())
            })?;
        }
        Ok(self.own_members().len() > 1)
    }

    /// Replaces the policy.
    pub fn set_policy(&mut self, policy: Policy) -> Result<(), DimlsError> {
        policy.check()?;
        self.operate(|session| {
            session.record.policy = policy;
            Ok(())
        })
    }

    /// Whoever was away itself has not heard of anybody, and must not take them all for gone when it is back.
    fn look_at(&mut self, now_ms: u64) {
        let away = own_absence(self.record.looked_at, now_ms, self.record.policy.replace_every_ms);
        self.record.looked_at = now_ms;
        if away > 0 {
            for (number, peer) in self.peers.iter_mut().enumerate() {
                peer.heard = (peer.heard + away).min(now_ms);
                self.touched.insert(number as Member);
            }
        }
    }

    /// Whom this owner has to remove.
    pub(super) fn owed(&self, now_ms: u64) -> BTreeSet<Member> {
        let heard: Vec<u64> = self.peers.iter().map(|peer| peer.heard).collect();
        let offline_after = self.record.policy.offline_after_ms;
        self.record.removals.owed(self.me, &self.own_members(), &heard, now_ms, offline_after)
    }

    /// Who has come and is not in the own Send Group yet, or has lost it.
    fn additions(&self) -> BTreeSet<Member> {
        let members = self.own_members();
        let mut additions = self.record.removals.remaining(self.peers.len());
        additions.retain(|member| {
            let peer = &self.peers[usize::from(*member)];
            let new = !members.contains(member) && peer.package.is_some() && peer.used.is_none();
            *member != self.me && (new || self.asks_for_me(*member)) && self.can_be_added(*member)
        });
        additions
    }

    /// Whether the newest KeyPackage of a member can be used now.
    fn can_be_added(&self, member: Member) -> bool {
        let package = self.peers[usize::from(member)].package.as_ref();
        let package = package.filter(|(_, message)| crate::groups::common::check_addable(&message.0).is_ok());
        let about = package.and_then(|(_, message)| KeyPackage::read(&message.0).ok());
        about.is_some_and(|about| Lifetime::init(about.not_before, about.not_after).validate().is_ok())
    }

    /// Who has published a newer KeyPackage than the one in the own Send Group.
    pub(super) fn replaceable(&self) -> BTreeSet<Member> {
        let mut members = self.record.removals.remaining(self.peers.len());
        members.retain(|member| {
            let peer = &self.peers[usize::from(*member)];
            let newest = peer.package.as_ref().map(|(generation, _)| *generation);
            *member != self.me && newest.is_some() && newest > peer.used && self.can_be_added(*member)
        });
        members
    }

    /// Notes since when there has been something to acknowledge.
    pub(super) fn note_unacknowledged(&mut self, now_ms: u64) {
        let due = !self.importable(&self.own_members()).is_empty();
        self.record.unacknowledged_since = due.then(|| self.record.unacknowledged_since.unwrap_or(now_ms));
    }
}
