//! People who were removed or banned when this client wrote on a branch. They can be members when it has to encrypt such a message again.
//!
//! Invariant: no copy of a message is encrypted for somebody whose removal this client had read before the first copy. The message fails instead.

use std::collections::BTreeSet;

use group_log::{
    ClientId, StateId,
    merge::{Act, Person},
    person::person_of,
    roles::Role,
};

use super::{process::Made, work::BranchWork};
use crate::{
    error::Error,
    limits::MAX_LEFT_OUT_RUNS,
    model::{
        MemberId, MessageId, Place,
        timeline::{Kind, Unsent},
    },
    store::{LeftOut, OutboxItem, OutboxKind, history, messages, timeline},
};

const WHY: &str = "the message was written without somebody who is a member now, and has not reached everybody: retry it if they may read it";

impl BranchWork<'_> {
    fn people_in(&self, state: &StateId) -> Result<Option<BTreeSet<MemberId>>, Error> {
        let person = |id: &[u8]| MemberId(person_of(id).to_vec());
        Ok(self.roster(Some(*state))?.map(|members| members.ids().into_iter().map(person).collect()))
    }

    /// The people whom this client knows to have been removed or banned by `state`. Some may have returned.
    fn former_people(&self, state: &StateId) -> Result<BTreeSet<MemberId>, Error> {
        let branch = BTreeSet::from_iter(self.line(state).take_while(|at| !self.is_in_log(at)));
        let removals = self.fork.removals.iter().filter(|of| branch.contains(&StateId(of.commit)));
        let roles = self.roles_in(state)?;
        let former = (removals.map(|of| &of.member.0[..]))
            .chain(self.record.former_members.iter().map(|of| &of.key.member[..]))
            .chain(roles.iter().flat_map(|roles| roles.holders(Role::Banned)));
        Ok(former.map(|id| MemberId(person_of(id).to_vec())).collect())
    }

    /// A gateway has accepted the own message with this number.
    pub(super) fn note_left_out(&mut self, number: u64, made: &Made<'_>) -> Result<(), Error> {
        let state = &made.parent;
        let mut people = match made.place {
            Place::Canonical { .. } => BTreeSet::new(),
            _ => self.former_people(state)?,
        };
        if !people.is_empty() {
            let readers = self.people_in(state)?.unwrap_or_default();
            // Losing a device removes nobody.
            let outlook = self.outlook()?;
            let stays = |id: &MemberId| {
                Person::named(&id.0)
                    .zip(outlook.as_ref())
                    .is_some_and(|(person, roster)| roster.holds(&Act::Invite(person)))
            };
            people.retain(|id| !readers.contains(id) && !stays(id));
        }
        let runs = &mut self.fork.left_out;
        match runs.last_mut() {
            Some(run) if run.end.is_none() && run.people == people => return Ok(()),
            Some(run) => _ = run.end.get_or_insert(number),
            None => {}
        }
        runs.extend((!people.is_empty()).then_some(LeftOut { first: number, end: None, people }));
        if runs.len() > MAX_LEFT_OUT_RUNS {
            let oldest = runs.remove(0);
            runs[0].first = oldest.first;
            runs[0].people.extend(oldest.people);
        }
        Ok(())
    }

    /// Fails a resend if `state` has somebody whom its first copy has left out. Returns whether it has failed.
    pub(super) fn withhold_resend(
        &mut self,
        item: &OutboxItem,
        state: &StateId,
        me: &ClientId,
    ) -> Result<bool, Error> {
        let Some(first) = item.first_entry().filter(|_| !self.fork.left_out.is_empty()) else {
            return Ok(false);
        };
        let readers = self.people_in(state)?.unwrap_or_default();
        let mut runs =
            self.fork.left_out.iter().filter(|run| run.people.iter().any(|id| readers.contains(id)));
        let stored = history::find(self.db, &self.group, &MessageId::new(me.as_bytes(), &first))?;
        // A message that was trimmed meanwhile may be of any run.
        if !runs.any(|run| stored.is_none_or(|(_, number)| run.numbers().contains(&number))) {
            return Ok(false);
        }
        if let Some((_, number)) = stored {
            let kind = messages::kind(self.db, &self.group, number)?;
            // A deletion reveals nothing.
            if kind == Kind::Deletion {
                return Ok(false);
            }
            let failed = messages::item_of(self.db, &self.group, number)?.map(|id| {
                let mut failed = OutboxItem::new(id, OutboxKind::Message, item.body.clone());
                failed.special = item.special;
                failed
            });
            self.note_failed(Vec::from_iter(failed), &Unsent::Refused(WHY.into()));
            // The text that an edit has replaced is erased already.
            timeline::decided(self.db, &(&self.group).into(), timeline::clamp(number), kind != Kind::Edit)?;
        }
        self.take_item(item.id);
        Ok(true)
    }

    /// Forgets the runs in which no message can be sent again any more.
    pub(super) fn forget_left_out(&mut self) -> Result<(), Error> {
        let mut kept = Vec::new();
        for run in &self.fork.left_out {
            kept.extend(
                messages::may_resend_any(self.db, &self.group, run.numbers(), self.record.seq)?
                    .then(|| run.clone()),
            );
        }
        self.fork.left_out = kept;
        Ok(())
    }
}
