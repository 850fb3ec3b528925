//! The reconciler: how the state that this client acts in differs from the roster. It remembers nothing, so any member can continue.

use std::collections::BTreeSet;

use bytes::Bytes;
use group_log::{
    ClientId, EntryId,
    merge::{Act, AuthorDevice, Device, Person, Purpose, Replica},
};
use openmls::prelude::{LeafNodeIndex, MlsGroup};

use super::work::BranchWork;
use crate::{
    error::Error,
    groups::common::{Draft, DueLeaf, devices, due_leaves, proposed_for_removal, roles},
    limits::MAX_INTENT_MEMBERS,
    model::{Intent, LeftReason, MemberId},
    store::{Repairs, Status},
};

fn needs_other_roles(mls: &MlsGroup, roster: &Replica) -> bool {
    let held = roles::of(mls);
    let members: Vec<Bytes> = devices(mls).map(|(_, device)| device.client().to_bytes()).collect();
    roster.roles_for(held.as_ref(), &members) != held
}

impl BranchWork<'_> {
    pub(super) fn find_repairs(&self) -> Result<Repairs, Error> {
        let is_member = self.record.status == Status::Active;
        let Some(current) = self.fork.current().filter(|_| is_member) else { return Ok(Repairs::default()) };
        let Some((outlook, log)) = self.outlook()?.zip(self.decided_roster()) else {
            return Ok(Repairs::default());
        };
        let owed = self.fork.owed.iter().filter(|_| current == self.record.state_id());
        let owed: BTreeSet<_> = owed.map(|owed| &owed.member.0[..]).collect();
        // A decision in a gap may have undone a removal. The gateway's list has the leaves that are still due.
        let may_remove = self.record.has_unverified_leaves() || self.has_folded_up_to(&current);
        let unread = self.removed_by_unread_decisions(|_| true);
        self.look_at(&current, |mls| {
            let is_leaving = |leaf| self.record.leaving && leaf == mls.own_leaf_index();
            // Then nobody else can add those who remain.
            let is_stranded = !log.awaited().is_empty()
                && devices(mls).all(|(leaf, device)| log.excludes(&device) || is_leaving(leaf));
            let (excluded, admitted): (Vec<_>, Vec<_>) = devices(mls)
                .partition(|(_, device)| may_remove && !is_stranded && self.must_remove(&outlook, device));
            if (self.record.leaving && !is_stranded)
                || excluded.iter().any(|(leaf, _)| *leaf == mls.own_leaf_index())
            {
                return Repairs::default();
            }
            // The commit of a proposal removes its leaf, and names an heir.
            let proposed = proposed_for_removal(mls);
            let retired = admitted.iter().filter(|(leaf, of)| {
                *leaf != mls.own_leaf_index() && self.is_retired_elsewhere(&unread, &outlook, of)
            });
            let surplus: Vec<_> = excluded
                .iter()
                .chain(retired)
                .filter(|(leaf, _)| !proposed.contains(leaf))
                .map(|(_, of)| of)
                .collect();
            // A leaf with another key belongs to an earlier device of that name.
            let is_awaited =
                |of: &Device| outlook.awaited().contains(of) && !owed.contains(of.client().as_bytes());
            let present =
                admitted.iter().filter(|(leaf, of)| *leaf == mls.own_leaf_index() || is_awaited(of));
            let present: BTreeSet<_> = present.map(|(_, device)| device.client()).collect();
            let missing: BTreeSet<_> =
                outlook.awaited().iter().map(|of| of.client()).filter(|id| !present.contains(id)).collect();
            let can_set_roles =
                proposed.is_empty() && !mls.treesync().full_leaves().any(|(_, leaf)| roles::is_old(leaf));
            let roles = can_set_roles && needs_other_roles(mls, &outlook);
            Repairs {
                is_decided: surplus.iter().any(|device| log.excludes(device))
                    || missing.iter().any(|client| log.awaits(client))
                    || (roles && needs_other_roles(mls, log)),
                add: missing.into_iter().take(MAX_INTENT_MEMBERS).map(MemberId::from).collect(),
                remove: surplus
                    .iter()
                    .take(MAX_INTENT_MEMBERS)
                    .map(|device| device.client().into())
                    .collect(),
                roles,
            }
        })
    }

    /// Why this device is out, if it is. One that asks to leave is a member until the log has removed it, as in any other kind of group.
    pub(super) fn find_exclusion(&self) -> Result<Option<LeftReason>, Error> {
        Ok(self.why_out()?.filter(|reason| *reason != LeftReason::Left || !self.is_leaving()))
    }

    /// The gateway knows of a removal that this client cannot read. Its word holds until the roster or the state changes.
    pub(crate) fn note_listed_as_removed(&mut self, me: &ClientId) -> Result<(), Error> {
        if !self.is_leaving() && self.outlook()?.is_none_or(|outlook| !outlook.awaits(me)) {
            self.fork.exclusion.get_or_insert(LeftReason::RemovedUnseen);
        }
        Ok(())
    }

    /// A gateway has denied the proposal to leave in the outbox item `id`. If that is because a branch has this device out, the request
    /// stays: the log may yet refuse that removal. Returns whether it does.
    pub(crate) fn keeps_leaving(&mut self, id: u64) -> Result<bool, Error> {
        Ok(self.why_out()?.is_some() && self.take_item(id).is_some())
    }

    fn why_out(&self) -> Result<Option<LeftReason>, Error> {
        let is_member = self.record.status == Status::Active;
        let Some(current) = self.fork.current().filter(|_| is_member) else { return Ok(None) };
        let own = |mls: &MlsGroup| devices(mls).find(|(leaf, _)| *leaf == mls.own_leaf_index());
        // A removal that this client has read stands until the log refuses it.
        let outlook = self.outlook_with(AuthorDevice::RetiredAfterwards)?;
        let Some(((_, own), outlook)) = self.look_at(&current, own)?.zip(outlook) else {
            return Ok(None);
        };
        // A gateway shows no lost commit to a device that it has removed.
        let is_owed = self.fork.owed.iter().any(|owed| owed.member.0 == own.client().as_bytes());
        // A roster that has begun late may not know the remover.
        let is_removed =
            self.nodes.values().any(|node| node.verdict.is_none() && self.removes_own_leaf(node, &current));
        let is_out = outlook.excludes(&own)
            || (is_removed && !self.record.has_new_leaf)
            || self.has_unjudged_removal(&outlook, &own)
            || (is_owed && !outlook.awaits(own.client()));
        let has_left = outlook.has_left(own.person());
        Ok(is_out.then_some(if has_left { LeftReason::Left } else { LeftReason::RemovedUnseen }))
    }

    /// Whether the newest undecided act about a device removes it, and is too old for the roster.
    fn has_unjudged_removal(&self, roster: &Replica, device: &Device) -> bool {
        let is_about = |act: &Act| act.removes(device) || *act == Act::Invite(device.person().clone());
        let newest = self.undecided_handshakes().filter(|of| of.acts().any(is_about)).last();
        newest.is_some_and(|newest| {
            matches!(&newest.purpose, Purpose::Decision { statement, .. } if roster.roster().is_too_old(&statement.seen))
                && newest.acts().any(|act| act.removes(device))
        })
    }

    /// Whether the roles let this client remove the excluded leaves. Otherwise the gateway has to list them as due.
    pub(crate) fn may_remove_excluded(&self, me: &ClientId) -> Result<bool, Error> {
        let remove = self.fork.repairs.remove.iter().filter(|id| id.0 != me.as_bytes()).cloned().collect();
        self.look(|mls| {
            roles::check(mls, &self.record, &Intent { remove, ..Intent::default() }, me.as_bytes()).is_ok()
        })
    }

    /// Whether the log has decided that everybody is out. A client's roster lacks its own proposal to leave.
    pub(crate) fn has_nobody(&self, me: &ClientId) -> bool {
        let has_left = |person: &Person| {
            self.record.leaving
                && *person == Person::of(me)
                && self.outbox.iter().all(|item| !item.is_message())
                && self.undecided_handshakes().next().is_none()
        };
        self.decided_roster().is_some_and(|log| log.roster().people().all(has_left))
    }

    /// Whether the log has decided that this device gets a leaf.
    pub(super) fn awaits(&self, id: &MemberId) -> bool {
        ClientId::try_from(id)
            .is_ok_and(|client| self.decided_roster().is_some_and(|log| log.awaits(&client)))
    }

    /// The removals and roles of a repair: the `owed` removals, and those of excluded leaves. `listed` are the leaves that the gateway calls
    /// due, and it lacks the handshakes `lacking`. Also returns whether any excluded leaf holds back messages.
    pub(crate) fn draft_repair(
        &self,
        owed: Vec<MemberId>,
        (listed, lacking): (&[DueLeaf], &BTreeSet<EntryId>),
        me: &ClientId,
    ) -> Result<(Draft, bool), Error> {
        let carried = self.carried(&self.active()?, lacking)?;
        let is_permitted = self.may_remove_excluded(me)?;
        let surplus: BTreeSet<_> = self.fork.repairs.remove.iter().map(|id| &id.0[..]).collect();
        self.look(|mls| {
            let (listed, mut due, mut repeated, mut holds_messages) =
                (due_leaves(mls, listed), BTreeSet::<LeafNodeIndex>::new(), BTreeSet::new(), false);
            for (leaf, device) in devices(mls) {
                let waiting = carried.as_ref().filter(|of| {
                    surplus.contains(device.client().as_bytes()) && of.waiting.contains(&device)
                });
                holds_messages |= waiting.is_some();
                if owed.iter().any(|id| id.0 == device.client().as_bytes()) {
                    repeated.insert(leaf);
                } else if waiting.is_some_and(|of| {
                    (is_permitted && of.confirmed.contains(&device)) || listed.contains(&leaf)
                }) {
                    due.insert(leaf);
                    repeated.extend(
                        self.decided_roster().is_some_and(|log| log.excludes(&device)).then_some(leaf),
                    );
                }
            }
            let mut draft =
                Draft { due, repeated, repairs: carried.map(|of| of.target), ..Draft::removing(owed) };
            draft.intent.update = self.fork.repairs.roles
                && draft.repairs.as_ref().is_some_and(|target| needs_other_roles(mls, target));
            (draft, holds_messages)
        })
    }

    /// Whether the roster keeps out the device with this key.
    pub(crate) fn excluder(&self) -> Result<impl Fn(&MemberId, &[u8]) -> bool + use<>, Error> {
        let outlook = self.outlook()?;
        Ok(move |id: &MemberId, key: &[u8]| {
            outlook
                .as_ref()
                .zip(crate::groups::common::device_of(&id.0, key))
                .is_some_and(|(roster, device)| roster.excludes(&device))
        })
    }
}
