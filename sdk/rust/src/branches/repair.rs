//! After a branch has lost: first the removals that are owed, then what this client itself did there, then new keys.

use std::collections::BTreeSet;

use group_log::ClientId;
use openmls::prelude::{LeafNodeIndex, MlsGroup};
use serde::{Deserialize, Serialize};

use super::work::BranchWork;
use crate::{
    demls::DemlsGroup,
    error::Error,
    group::{Intent, MemberId, RoleChange, Roster, members, wire_format},
    identity::client_id_of,
    store::{
        Again, Departed, OwedRemoval, Pending, Resolution, Status, StoreError, branch_entries::KnownEntry,
    },
};

/// What a client has to do before it does anything else.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Duty {
    /// Nothing.
    None,
    /// Others have to act: this client is to be removed itself.
    Wait,
    /// Remove these members, and nothing else.
    Remove(Vec<MemberId>),
    /// Do again what was done on a branch that lost.
    Again(Again),
}

/// What is kept of an own commit, to do it again if it loses.
#[derive(Serialize, Deserialize)]
pub(super) struct Meant {
    #[serde(flatten)]
    pub(super) intent: Intent,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) role_changes: Vec<RoleChange>,
}

impl Meant {
    pub(super) fn encode(&self) -> Result<Vec<u8>, Error> {
        serde_json::to_vec(self).map_err(|e| Error::Invalid(format!("an intent cannot be stored: {e}")))
    }

    fn decode(stored: &[u8]) -> Result<Self, Error> {
        serde_json::from_slice(stored).map_err(|e| StoreError::damaged("intent of a commit", e).into())
    }
}

/// What comes next for this client. Forgets what others have done for it.
pub(crate) fn duty(work: &mut BranchWork<'_>, me: &ClientId) -> Result<Duty, Error> {
    if work.record.status != Status::Active {
        return Ok(Duty::None);
    }
    let current = work.active()?;
    if current == work.record.state_id() && !work.fork.owed.is_empty() {
        let owed: Vec<_> = work.fork.owed.iter().map(|owed| owed.member.clone()).collect();
        let is_owed = owed.iter().any(|member| member.0 == me.as_bytes());
        return Ok(if is_owed { Duty::Wait } else { Duty::Remove(owed) });
    }
    if work.record.leaving || work.fork.again.is_empty() {
        return Ok(Duty::None);
    }
    let opened = work.open(&current)?;
    let there: BTreeSet<_> = members(opened.mls()).into_iter().map(|(_, id)| id).collect();
    let again = &work.fork.again;
    let others = again.remove.iter().filter(|member| member.0 != me.as_bytes()).cloned().collect();
    let rest = Again {
        // Whoever is named by both gets a new leaf.
        add: again
            .add
            .iter()
            .filter(|member| !there.contains(&member.0) || again.remove.contains(member))
            .cloned()
            .collect(),
        remove: Intent { remove: others, ..Intent::default() }.rest(&there).remove,
        update: again.update,
    };
    work.fork.again = rest.clone();
    Ok(if rest.is_empty() { Duty::None } else { Duty::Again(rest) })
}

/// A gateway answered that these leaves have to be removed first.
pub(crate) fn owe(work: &mut BranchWork<'_>, leaves: &[u32]) -> Result<(), Error> {
    work.owe(leaves)?;
    let head = work.record.state_id();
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
        let all_read = unread.is_empty();
        let before = &self.fork.owed;
        let founded = |owed: &OwedRemoval| {
            !all_read || before.contains(owed) || self.fork.has_removal(&read, &owed.member)
        };
        let (owed, unfounded): (Vec<_>, Vec<_>) =
            owed_at(&opened, leaves).into_iter().partition(|owed| founded(owed));
        if !unfounded.is_empty() {
            tracing::warn!("a gateway demands a removal that no branch made; it is not carried out");
        }
        self.fork.owed = owed;
        Ok(())
    }

    /// Keeps owing what the new head does not carry out.
    pub(super) fn keep_owing(&mut self, head: &DemlsGroup) {
        self.fork.owed.retain(|owed| {
            let there = head.mls().member_at(LeafNodeIndex::new(owed.leaf));
            there.is_some_and(|member| client_id_of(&member.credential) == owed.member.0)
        });
    }

    /// An own commit has lost.
    pub(super) fn do_again(&mut self, lost: &KnownEntry) -> Result<(), Error> {
        let Meant { mut intent, role_changes } = Meant::decode(&lost.intent)?;
        // Whom the branch had removed before gets a new leaf, whether or not that removal is made again first.
        let branch: BTreeSet<_> =
            self.line(&lost.parent).filter(|at| self.is_dead(at)).map(Into::into).collect();
        let back =
            intent.add.iter().map(|add| &add.client_id).filter(|id| self.fork.has_removal(&branch, id));
        intent.remove.extend(back.cloned());
        self.record.role_changes.extend(role_changes);
        self.fork.again.take(&intent);
        Ok(())
    }

    /// A commit leads from `before` to `next`, on whichever branch. Whom it removes, no earlier commit of this client adds again.
    ///
    /// The exception is a commit `for_the_log` that makes an owed removal. It only repeats what a lost branch did, which may have added the
    /// member again, as it does to give it a new leaf. Only public handshakes leave removals owed.
    pub(super) fn add_no_more(
        &mut self,
        before: &Roster,
        next: &MlsGroup,
        for_the_log: bool,
    ) -> Result<(), Error> {
        let after = Roster::of(next);
        let (before, mut after) = (before.ids(), after.ids());
        let repeated = self.fork.again.remove.clone();
        if for_the_log && next.configuration().wire_format_policy() == wire_format(false) {
            after.extend(repeated.iter().map(|member| &member.0[..]));
        }
        let Some(departed) = Departed::between(&before, &after) else { return Ok(()) };
        self.record.withdraw_invitations(&departed);
        self.fork.again.add.retain(|member| !departed.includes(member));
        let own: Vec<_> = self.nodes.values().filter(|node| !node.intent.is_empty()).cloned().collect();
        for node in own {
            let mut meant = Meant::decode(&node.intent)?;
            let added = meant.intent.add.len();
            meant.intent.add.retain(|add| !departed.includes(&add.client_id));
            if meant.intent.add.len() < added {
                self.put_node(KnownEntry { intent: meant.encode()?, ..node })?;
            }
        }
        Ok(())
    }

    /// The pending commit was accepted, by the quorum or on a branch. Only what it did need not be done again: another commit of this client
    /// may have lost while it was on its way.
    pub(super) fn accept_pending(&mut self, resolution: Resolution) {
        let Some(Pending { intent, .. }) = self.record.resolve(resolution) else { return };
        // Changes of roles go with a key update.
        let is_updated = intent.update && self.record.role_changes.is_empty();
        let again = &mut self.fork.again;
        again.add.retain(|member| !intent.adds(member));
        again.remove.retain(|member| !intent.remove.contains(member));
        again.update &= !is_updated;
    }

    /// Of what was `due` to be done again, only the `possible` will be.
    pub(crate) fn give_up(&mut self, due: &Again, possible: &Intent) {
        let again = &mut self.fork.again;
        again.add.retain(|member| !due.add.contains(member) || possible.adds(member));
        again.remove.retain(|member| !due.remove.contains(member) || possible.remove.contains(member));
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
