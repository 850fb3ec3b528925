//! Adding the devices of other members of a DeMLS group. A device cannot join by itself on a branch, and a
//! person whose last leaf is removed would lose the group, so the commit that removes a revoked device also
//! adds its successor.

use std::{collections::BTreeSet, time::Duration};

use group_log::person::person_of;
use openmls::prelude::MlsGroup;

use super::{
    GroupDriver,
    drive::{Flow, Run},
    prepare::joins_demls,
    revoked::Listed,
};
use crate::{
    error::Error,
    groups::{
        common::{self, Draft, work::Work},
        demls,
    },
    intents::{Goal, Removals},
    limits::{LISTED_LOST_ADDITIONS, MAX_INTENT_MEMBERS, OWED_DEVICES_WAIT},
    model::{Invitee, MemberId},
    runtime::timeout,
};

impl GroupDriver<'_> {
    /// The step that builds the removals which a lost branch has left owed.
    pub(super) async fn remove_owed(&self, run: &mut Run) -> Result<Flow, Error> {
        let (asked, mut successors, unread, mut siblings) = self.with_branches(|work| {
            Ok((work.fork.owed.clone(), work.lost_successors(), work.owed_unread(), work.siblings_of_owed()?))
        })?;
        successors.truncate(if self.adds_new_devices() { LISTED_LOST_ADDITIONS } else { 0 });
        siblings.remove(self.client_id().as_bytes());
        let Listed { revoked, new_devices, repeatable } =
            if successors.is_empty() && unread.is_empty() && siblings.is_empty() {
                Listed::default()
            } else {
                self.list_revoked(run, &successors, OWED_DEVICES_WAIT).await?.unwrap_or_default()
            };
        // Such a leaf holds its person's place until the new device is added.
        siblings.retain(|id| new_devices.iter().all(|new| person_of(&new.0) != person_of(id)));
        successors.retain(|id| repeatable.contains(id));
        // A member that joined after the fork trusts the gateway about the removal, and so about the successor.
        successors.extend(new_devices.into_iter().filter(|id| unread.contains(person_of(&id.0))));
        let devices = self.claim_new_devices(successors, OWED_DEVICES_WAIT).await?;
        self.with(|work| {
            let Work::Branching(branching) = work else { return Ok(()) };
            // The log may have advanced meanwhile.
            if let (Removals::Make, owed) = demls::owed_removals(branching, self.client_id())
                && branching.fork.owed == asked
                && branching.record.pending.is_none()
            {
                let draft = work.look(|mls| {
                    // Devices that have joined since the fork go too. A later removal of the last one could look like another removal of
                    // the person, and withdraw an invitation that has followed on the lost branch.
                    let due = common::due_leaves(
                        mls,
                        revoked.iter().filter(|leaf| siblings.contains(&leaf.client)),
                    );
                    self.with_devices(mls, Draft { due, ..Draft::removing(owed) }, devices)
                })?;
                work.commit_draft(&draft, &self.committer(run))?;
            }
            Ok(())
        })?;
        Ok(Flow::Next)
    }

    /// The lost additions that a running client asks its gateway about.
    pub(super) fn lost_invitees(&self, run: &Run) -> Result<Vec<MemberId>, Error> {
        if run.goal != Goal::Everything {
            return Ok(Vec::new());
        }
        self.with(|work| {
            let lost = match &*work {
                _ if work.is_unanswered(&self.committer(run)) => &[],
                Work::Branching(work) if work.has_lost_additions() => &work.fork.lost_additions[..],
                _ => &[],
            };
            Ok(lost
                .iter()
                .take(LISTED_LOST_ADDITIONS)
                .map(|of| MemberId(of.invitee.member.clone()))
                .collect())
        })
    }

    /// Claims KeyPackages for the devices that have one available now. A removal proceeds without the others.
    pub(super) async fn claim_new_devices(
        &self,
        mut devices: Vec<MemberId>,
        wait: Duration,
    ) -> Result<Vec<Invitee>, Error> {
        // A device that its own person has added treats the group as accepted.
        let is_unconfirmed = self.record()?.unconfirmed;
        let is_own = |id: &MemberId| person_of(&id.0) == person_of(self.client_id().as_bytes());
        devices.retain(|id| id.0 != self.client_id().as_bytes() && !(is_unconfirmed && is_own(id)));
        devices.sort_unstable();
        devices.dedup();
        devices.truncate(MAX_INTENT_MEMBERS / 4);
        if devices.is_empty() {
            return Ok(Vec::new());
        }
        let key_packages = self.key_packages();
        let claim =
            key_packages.claim(&devices, self.look(MlsGroup::ciphersuite)?, self.rng().bytes(), false);
        let claimed = timeout(wait, claim).await.ok().and_then(Result::ok).unwrap_or_default();
        let asked = claimed.into_iter().filter(|(id, _)| devices.contains(id));
        Ok(asked.map(|(client_id, key_package)| Invitee { client_id, key_package }).collect())
    }

    /// Adds to a draft the devices whose person is in the group. Each replaces the leaves under its name.
    pub(super) fn with_devices(&self, mls: &MlsGroup, mut draft: Draft, devices: Vec<Invitee>) -> Draft {
        if devices.is_empty() || draft.intent.len() > MAX_INTENT_MEMBERS / 2 {
            return draft;
        }
        let (members, requirements) = (common::members(mls), common::Requirements::of(mls));
        let people: BTreeSet<_> = members.iter().map(|(_, id)| person_of(id)).collect();
        for device in devices.into_iter().filter(|device| people.contains(person_of(&device.client_id.0))) {
            let id = &device.client_id;
            let Ok((key_package, _)) = requirements.validate(self.crypto().as_ref(), &device) else {
                continue;
            };
            let (key, seats) = (key_package.leaf_node().signature_key(), common::seats(mls, &id.0));
            if !joins_demls(&key_package) || seats.iter().any(|seat| seat.signature_key == key.as_slice()) {
                continue;
            }
            draft.due.extend(members.iter().filter(|(_, member)| *member == id.0).map(|(leaf, _)| *leaf));
            draft
                .intent
                .remove
                .extend((!seats.is_empty() && !draft.intent.remove.contains(id)).then(|| id.clone()));
            draft.intent.add.push(device);
        }
        draft
    }
}
