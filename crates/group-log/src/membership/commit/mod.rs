//! Decides a handshake whose effect on the tree is known: authenticates each act, checks its proposer's
//! permission, then checks the resulting state.

mod delta;
mod rights;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{
    Act, Delta, Denial, Due, Effect, Handshake, KeyCheck, Life, Missing, NewLeaf, Origin, Proof, Proposer,
    Refusal, Route, judge::Judge, unverified,
};
use crate::{
    ids::ClientId,
    roster::{Handshakes, Sender},
};

/// A device may keep its old leaf until the commit after its external commit.
const LEAVES_PER_DEVICE: usize = 2;

pub(super) struct Commit<'a> {
    judge: &'a Judge<'a>,
    handshake: &'a Handshake,
    effect: &'a Effect,
    /// The leaves that it removes, each with its proposer.
    removed: BTreeMap<u32, Proposer>,
    /// The leaves that it adds, an external joiner last.
    added: Vec<Added<'a>>,
}

struct Added<'a> {
    leaf: &'a NewLeaf,
    index: u32,
    /// `None` for the signer of an external commit or of a request to be added.
    by: Option<Proposer>,
}

/// Whether a new leaf belongs to the device that it names.
enum Ownership {
    /// It does, or nothing says otherwise. In the second case there is no generation.
    Accepted(Option<u64>),
    Refuted,
    /// An upload depends on the directory, which is not reached.
    Unknown,
}

impl<'a> Commit<'a> {
    pub(super) fn new(judge: &'a Judge<'a>, handshake: &'a Handshake, effect: &'a Effect) -> Self {
        let (mut removed, mut new) = (BTreeMap::new(), Vec::new());
        let newcomer = if let Origin::Newcomer(leaf) = &effect.origin { Some(leaf) } else { None };
        for proposal in &effect.proposals {
            match &proposal.act {
                Act::Remove(index) if judge.leaves().contains_key(index) => {
                    removed.insert(*index, proposal.by);
                }
                // A request to be added is its signer's own leaf.
                Act::Add(leaf) if newcomer.is_none() || handshake.is_commit => {
                    new.push((leaf, Some(proposal.by)))
                }
                _ => {}
            }
        }
        new.extend(newcomer.map(|leaf| (leaf, None)));
        let mut blank =
            (0..).filter(|index| !judge.leaves().contains_key(index) || removed.contains_key(index));
        let place = |(leaf, by): (&'a NewLeaf, _)| Added {
            leaf,
            index: leaf.index.or(blank.next()).unwrap_or(u32::MAX),
            by,
        };
        let added = new.into_iter().map(place).collect();
        Commit { judge, handshake, effect, removed, added }
    }

    pub(super) fn decide(&self) -> Result<Delta, Refusal> {
        if self.handshake.route != Route::Recorded {
            self.check_signer()?;
            self.check_rights()?;
            self.check_adds()?;
        }
        if matches!(self.handshake.route, Route::Submitted | Route::Uploaded) {
            self.check_keys()?;
            self.check_recipients()?;
            self.check_published()?;
        }
        let mut delta = self.delta();
        if self.judge.state.handshakes == Handshakes::Opaque {
            unverified::note_blocks(self.judge, self.handshake, &mut delta.change);
        }
        Ok(delta)
    }

    /// The client that needs the right to a proposal.
    fn actor(&self, by: Proposer) -> Option<&ClientId> {
        match by {
            Proposer::Leaf(index) => self.judge.client(index),
            Proposer::Signer | Proposer::Outsider => Some(&self.handshake.author),
        }
    }

    /// The leaves of a person that stay in the tree.
    fn kept(&self, person: &ClientId) -> impl Iterator<Item = u32> + use<'_> {
        self.judge.leaves_of(person).filter(|index| !self.removed.contains_key(index))
    }

    /// The people who lose a leaf.
    fn affected(&self) -> BTreeSet<ClientId> {
        self.removed.keys().filter_map(|index| self.judge.client(*index)).map(ClientId::person).collect()
    }

    fn check_signer(&self) -> Result<(), Denial> {
        let (judge, author) = (self.judge, &self.handshake.author);
        match &self.effect.origin {
            Origin::External => Ok(()),
            Origin::Leaf(index) if judge.client(*index) != Some(author) => Err(Denial::NotOwn),
            Origin::Leaf(index) => match judge.due(*index) {
                // The fork rules answer a member whose removal is owed.
                None | Some(Due::Owed) => Ok(()),
                // Proposals expire with their epoch, so a member who leaves repeats its own.
                Some(_) if !self.handshake.is_commit && self.removed.contains_key(index) => Ok(()),
                Some(due) => Err(Denial::Due(due)),
            },
            Origin::Newcomer(leaf) if leaf.client.as_ref() != Some(author) => Err(Denial::NotOwn),
            Origin::Newcomer(_) if !self.handshake.is_commit => {
                judge.admit_stranger(author, Sender::NewMemberProposal)
            }
            Origin::Newcomer(_) if self.handshake.route != Route::Uploaded && self.is_awaited_join() => {
                Ok(())
            }
            Origin::Newcomer(leaf) if self.is_stranded_out(leaf) => Err(Denial::Stranger),
            // Or a resync would escape the removal.
            Origin::Newcomer(_)
                if judge.leaves_of_client(author).any(|own| judge.due(own) == Some(Due::Owed)) =>
            {
                Err(Denial::Stranger)
            }
            Origin::Newcomer(_) if judge.is_participant(&author.person()) => Ok(()),
            Origin::Newcomer(_) if self.handshake.route == Route::Uploaded => Err(Denial::Stranger),
            Origin::Newcomer(_) => judge.admit_stranger(author, Sender::NewMemberCommit),
        }
    }

    fn check_adds(&self) -> Result<(), Denial> {
        let judge = self.judge;
        let has_no_live_leaf_left = |person: &ClientId| !self.kept(person).any(|index| judge.is_live(index));
        let emptied: BTreeSet<ClientId> = self.affected().into_iter().filter(has_no_live_leaf_left).collect();
        let mut new_leaves: BTreeMap<&ClientId, usize> = BTreeMap::new();
        for Added { leaf, by, .. } in &self.added {
            let proposer = if let Some(Proposer::Leaf(index)) = by { judge.client(*index) } else { None };
            if proposer.is_some_and(|proposer| emptied.contains(&proposer.person())) {
                return Err(Denial::AddsRemoved);
            }
            let Some(client) = &leaf.client else { continue };
            let person = client.person();
            // Only the committer or the remover can mean to replace a person's leaves.
            let is_remover = |by| judge.leaves_of(&person).any(|index| self.removed.get(&index) == Some(&by));
            if emptied.contains(&person) && by.is_some_and(|by| by != Proposer::Signer && !is_remover(by)) {
                return Err(Denial::AddsRemoved);
            }
            let is_erased = |index| judge.due(index) == Some(Due::Erased);
            // A role ends with the commit that removes the last leaf of its holder.
            let keeps_role = self.is_admin(client) && judge.leaves_of(&person).any(is_erased);
            if keeps_role || self.kept(&person).any(is_erased) {
                return Err(Denial::FormerAccount);
            }
            let old: Vec<u32> =
                self.kept(&person).filter(|index| judge.client(*index) == Some(client)).collect();
            let new = new_leaves.entry(client).or_default();
            *new += 1;
            // Two proposals may name one client, and an honest committer includes both.
            let is_first_hand = *by == Some(Proposer::Signer) || !self.handshake.is_commit;
            let is_doubled = *new > 1 || old.iter().any(|index| judge.is_live(*index));
            if (is_first_hand && is_doubled) || old.len() + *new > LEAVES_PER_DEVICE {
                return Err(Denial::SecondLeaf);
            }
        }
        Ok(())
    }

    fn check_keys(&self) -> Result<(), Refusal> {
        // Not ended at the first failure, so that all questions to the directory are collected.
        let owners: Vec<Ownership> = self.added.iter().map(|added| self.ownership(added)).collect();
        if owners.iter().any(|owner| matches!(owner, Ownership::Refuted)) {
            return Err(Denial::KeyNotShown.into());
        }
        if owners.iter().any(|owner| matches!(owner, Ownership::Unknown)) {
            return Err(Refusal::Unknown(Missing::Directory));
        }
        Ok(())
    }

    fn ownership(&self, Added { leaf, by, .. }: &Added<'_>) -> Ownership {
        let (judge, author) = (self.judge, &self.handshake.author);
        let Some(client) = &leaf.client else { return Ownership::Accepted(None) };
        let (is_signer, is_uploaded) = (by.is_none(), self.handshake.route == Route::Uploaded);
        if is_signer && !self.handshake.is_commit {
            return Ownership::Accepted(None);
        }
        let is_same_device = |index: &u32| {
            judge.leaves()[index].key == leaf.key && matches!(judge.due(*index), None | Some(Due::Superseded))
        };
        // A resync signs with the key of a leaf that is known to be the device's.
        if is_signer && let Some(old) = judge.leaves_of_client(client).find(is_same_device) {
            return Ownership::Accepted(judge.stamp(old).generation);
        }
        let adder = by.and_then(|by| self.actor(by)).unwrap_or(author);
        let check = judge.ask(client, &leaf.key, adder);
        // The Welcome names the committer as the inviter.
        let is_invitation = adder != author && !judge.is_participant(&client.person());
        if is_invitation && judge.ask(client, &Bytes::new(), author) == KeyCheck::Blocked {
            return Ownership::Refuted;
        }
        let is_authenticated = client == author && !is_uploaded;
        // A new device of a person must be one that the person sees in its list, and can revoke.
        let is_known_device = || {
            judge.leaves_of_client(client).any(|index| judge.is_live(index))
                || (client.device().is_none() && !judge.is_participant(&client.person()))
        };
        match check {
            KeyCheck::Answered { proof: Proof::Uploaded, generation } => {
                Ownership::Accepted(Some(generation))
            }
            KeyCheck::Answered { proof: Proof::NoAccount, generation } if !(is_signer && is_uploaded) => {
                // Any key passes for a name without an account, so the leaf is proven only if its own client has added it.
                Ownership::Accepted(is_authenticated.then_some(generation))
            }
            KeyCheck::Answered { generation, .. } if is_authenticated && is_known_device() => {
                Ownership::Accepted(Some(generation))
            }
            // A request to be added was authenticated when it was made. That holds unless the name has changed hands since.
            KeyCheck::Answered { generation: 0, .. }
                if leaf.is_requested && judge.accounts.life(client, 0) == Life::Current =>
            {
                Ownership::Accepted(Some(0))
            }
            KeyCheck::Answered { .. } | KeyCheck::Blocked => Ownership::Refuted,
            _ if is_signer && is_uploaded => Ownership::Unknown,
            // Only the site at which the device has signed in may know the key. If this gateway reported the leaf first, it would be unproven.
            _ if is_uploaded => Ownership::Refuted,
            // In a partition members go on adding with the KeyPackages that they have. The leaf is checked when it is reported.
            _ => Ownership::Accepted(None),
        }
    }

    fn check_recipients(&self) -> Result<(), Denial> {
        let adds = || self.added.iter().filter(|added| added.by.is_some()).map(|added| added.leaf);
        let by_reference: BTreeMap<&Bytes, &NewLeaf> =
            adds().filter_map(|leaf| Some((leaf.reference.as_ref()?, leaf))).collect();
        let clients: BTreeSet<Option<&ClientId>> = adds().map(|leaf| leaf.client.as_ref()).collect();
        for to in &self.handshake.recipients {
            let is_added = |named: Option<&ClientId>| match by_reference.get(&to.reference) {
                Some(leaf) => leaf.client.as_ref() == named,
                None => by_reference.is_empty() && clients.contains(&named),
            };
            if is_added(Some(&to.client)) {
                continue;
            }
            // Whom a credential of an unknown type stands for is the committer's word, which does not count against a member.
            if !is_added(None) || self.judge.state.members.contains(&to.client) {
                return Err(Denial::Recipient);
            }
            if self.judge.ask(&to.client, &Bytes::new(), &self.handshake.author) == KeyCheck::Blocked {
                return Err(Denial::KeyNotShown);
            }
        }
        Ok(())
    }
}
