//! People whom a branch had removed when this client wrote there. They can be members when it has to encrypt such a message again.
//!
//! Invariant: no copy of a message is encrypted for somebody whose removal its first copy has followed. The message fails instead.

use std::collections::BTreeSet;

use group_log::{ClientId, StateId, person::person_of};

use super::work::BranchWork;
use crate::{
    error::Error,
    limits::MAX_LEFT_OUT_RUNS,
    model::{
        MemberId, MessageId,
        timeline::{Kind, Unsent},
    },
    store::{LeftOut, OutboxItem, history, messages, timeline},
};

const WHY: &str = "the message was written without somebody who is a member now, and has not reached everybody: retry it if they may read it";

impl BranchWork<'_> {
    fn people_in(&self, state: &StateId) -> Result<Option<BTreeSet<MemberId>>, Error> {
        let person = |id: &[u8]| MemberId(person_of(id).to_vec());
        Ok(self.roster(Some(*state))?.map(|members| members.ids().into_iter().map(person).collect()))
    }

    /// The own message with this number was encrypted in `state`.
    pub(super) fn note_left_out(&mut self, number: u64, state: &StateId) -> Result<(), Error> {
        if self.fork.removals.is_empty() && self.fork.left_out.is_empty() {
            return Ok(());
        }
        let branch = BTreeSet::from_iter(self.line(state).take_while(|at| !self.is_in_log(at)));
        let removals = self.fork.removals.iter().filter(|of| branch.contains(&StateId(of.commit)));
        let mut people = BTreeSet::from_iter(removals.map(|of| MemberId(person_of(&of.member.0).to_vec())));
        if !people.is_empty() {
            people = &people - &self.people_in(state)?.unwrap_or_default();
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
        let Some((rank, number)) =
            history::find(self.db, &self.group, &MessageId::new(me.as_bytes(), &first))?
        else {
            return Ok(false);
        };
        let readers = self.people_in(state)?.unwrap_or_default();
        let is_leak = |run: &LeftOut| run.numbers().contains(&number) && !run.people.is_disjoint(&readers);
        // A deletion reveals nothing.
        if !self.fork.left_out.iter().any(is_leak)
            || messages::kind(self.db, &self.group, number)? == Kind::Deletion
        {
            return Ok(false);
        }
        self.take_item(item.id);
        let own = messages::own_at(self.db, &self.group, (rank, number))?;
        self.note_failed(own, &Unsent::Refused(WHY.into()));
        timeline::decided(self.db, &(&self.group).into(), timeline::clamp(number), true)?;
        Ok(true)
    }

    /// Forgets the runs in which no message can be sent again any more.
    pub(super) fn forget_left_out(&mut self) -> Result<(), Error> {
        let mut kept = Vec::new();
        for run in &self.fork.left_out {
            kept.extend(messages::may_resend_any(self.db, &self.group, run.numbers())?.then(|| run.clone()));
        }
        self.fork.left_out = kept;
        Ok(())
    }
}
