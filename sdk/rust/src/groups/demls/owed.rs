//! The removals of a lost branch that the cluster enforces: it accepts no other commit until they are made.

use std::collections::BTreeSet;

use group_log::{ClientId, StateId, person::person_of};
use openmls::prelude::LeafNodeIndex;

use super::work::BranchWork;
use crate::{
    demls::DemlsGroup,
    error::Error,
    groups::common::{devices, identity::client_id_of},
    intents::Removals,
    model::MemberId,
    store::{OwedRemoval, Status},
};

/// The removals that are owed in the state that this client acts in, and whom they name. A client that is owed a removal itself, or is
/// leaving, can only wait.
pub(crate) fn owed_removals(work: &BranchWork<'_>, me: &ClientId) -> (Removals, Vec<MemberId>) {
    let owed: Vec<_> = work.fork.owed.iter().map(|owed| owed.member.clone()).collect();
    let is_at_head =
        work.record.status == Status::Active && work.fork.current() == Some(work.record.state_id());
    let removals = if !is_at_head || owed.is_empty() {
        Removals::None
    } else if (work.record.leaving && work.fork.repairs.add.is_empty())
        || owed.iter().any(|member| member.0 == me.as_bytes())
    {
        Removals::Wait
    } else {
        Removals::Make
    };
    (removals, owed)
}

/// A gateway has answered a submission in `state`: these leaves have to be removed first.
pub(crate) fn owe(work: &mut BranchWork<'_>, state: StateId, leaves: &[u32]) -> Result<(), Error> {
    let head = work.record.state_id();
    // A commit since then may have made the removals, and given the same leaves to devices that stay.
    if head != state {
        return Ok(());
    }
    work.owe(leaves)?;
    if !work.states.contains(&head) {
        return Ok(());
    }
    let opened = work.open(&head)?;
    let refused = owed_at(&opened, leaves).into_iter().find(|owed| !work.fork.owed.contains(owed));
    refused.map_or(Ok(()), |owed| Err(Error::UnfoundedRemoval { member: hex::encode(owed.member.0) }))
}

impl BranchWork<'_> {
    /// What is owed at the head, as a gateway says. A removal is believed if a commit on the side made it, as far as those were read.
    pub(super) fn owe(&mut self, leaves: &[u32]) -> Result<(), Error> {
        let head = self.record.state_id();
        if !self.states.contains(&head) {
            self.fork.owed.clear();
            return Ok(());
        }
        let opened = self.open(&head)?;
        let dead = self.nodes.values().filter(|node| node.verdict.is_some_and(|verdict| verdict.dead));
        let (read, unread): (Vec<_>, Vec<_>) = dead.partition(|node| node.processed || node.is_own);
        let read: BTreeSet<_> = read.into_iter().map(|node| node.id).collect();
        let all_read = unread.is_empty() && !self.fork.may_owe_unseen;
        let before = &self.fork.owed;
        let founded = |owed: &OwedRemoval| {
            !all_read
                || before.contains(owed)
                || self.fork.has_removal(&read, |member| member == owed.member.0)
        };
        let (owed, unfounded): (Vec<_>, Vec<_>) =
            owed_at(&opened, leaves).into_iter().partition(|owed| founded(owed));
        if !unfounded.is_empty() {
            tracing::warn!("a gateway demands a removal that no branch made; it is not carried out");
        }
        self.fork.owed = owed;
        Ok(())
    }

    /// Whether this client awaits a new leaf in place of an owed one, and no member is left who could give it one.
    pub(super) fn has_to_replace_own_leaf(&self) -> Result<bool, Error> {
        let head = self.record.state_id();
        let is_at_head = self.record.status == Status::Active && self.fork.current() == Some(head);
        let Some(log) = self.decided_roster().filter(|_| is_at_head && !self.fork.owed.is_empty()) else {
            return Ok(false);
        };
        let is_owed = |leaf: LeafNodeIndex| self.fork.owed.iter().any(|owed| owed.leaf == leaf.u32());
        self.look_at(&head, |mls| {
            devices(mls).all(|(leaf, device)| match leaf == mls.own_leaf_index() {
                true => is_owed(leaf) && !self.record.leaving && log.awaited().contains(&device),
                false => is_owed(leaf) || log.excludes(&device),
            })
        })
    }

    /// The other devices of the people who are owed a removal.
    pub(crate) fn siblings_of_owed(&self) -> Result<BTreeSet<Vec<u8>>, Error> {
        let owed: BTreeSet<_> = self.fork.owed.iter().map(|owed| &owed.member.0[..]).collect();
        let people: BTreeSet<_> = owed.iter().map(|id| person_of(id)).collect();
        let head = self.roster(Some(self.record.state_id()))?.unwrap_or_default();
        Ok(head
            .ids()
            .difference(&owed)
            .filter(|id| people.contains(person_of(id)))
            .map(|id| id.to_vec())
            .collect())
    }

    /// Keeps owing what the new head does not carry out.
    pub(super) fn keep_owing(&mut self, head: &DemlsGroup, state: StateId) {
        let mut owed = std::mem::take(&mut self.fork.owed);
        owed.retain(|owed| {
            let there = head.mls().member_at(LeafNodeIndex::new(owed.leaf));
            // A successor under the same name may have taken the leaf.
            there.is_some_and(|member| client_id_of(&member.credential) == owed.member.0)
                && !self.fork.has_removal(&BTreeSet::from([state.into()]), |member| member == owed.member.0)
        });
        self.fork.owed = owed;
    }

    /// The people who are owed a removal that this client has not read itself.
    pub(crate) fn owed_unread(&self) -> BTreeSet<Vec<u8>> {
        let people = self.fork.owed.iter().map(|owed| person_of(&owed.member.0));
        people
            .filter(|person| self.fork.removals.iter().all(|of| person_of(&of.member.0) != *person))
            .map(<[u8]>::to_vec)
            .collect()
    }
}

fn owed_at(head: &DemlsGroup, leaves: &[u32]) -> Vec<OwedRemoval> {
    let named = |leaf: &u32| {
        let member = head.mls().member_at(LeafNodeIndex::new(*leaf))?;
        let member = MemberId(client_id_of(&member.credential).to_vec());
        Some(OwedRemoval { leaf: *leaf, member })
    };
    leaves.iter().filter_map(named).collect()
}
