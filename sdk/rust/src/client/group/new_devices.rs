//! Adding the devices of other members of a DeMLS group. A device cannot join by itself on a branch, and a
//! person whose last leaf is removed would lose the group, so the commit that removes a revoked device also
//! adds its successor.

use std::{collections::BTreeSet, time::Duration};

use group_log::person::person_of;
use openmls::prelude::MlsGroup;

use super::{GroupDriver, prepare::joins_demls};
use crate::{
    error::Error,
    groups::common::{self, Draft, work::Work},
    limits::MAX_INTENT_MEMBERS,
    model::{Invitee, MemberId},
    runtime::timeout,
};

/// One commit adds so many devices, and may replace as many leaves.
pub(super) const MAX_NEW_DEVICES: usize = MAX_INTENT_MEMBERS / 4;

impl GroupDriver<'_> {
    /// Leaves out the devices that this client must not add.
    pub(super) fn retain_addable(&self, devices: &mut Vec<MemberId>) -> Result<(), Error> {
        // A device that its own person has added treats the group as accepted.
        let is_unconfirmed = self.record()?.unconfirmed;
        let is_own = |id: &MemberId| person_of(&id.0) == person_of(self.client_id().as_bytes());
        devices.retain(|id| id.0 != self.client_id().as_bytes() && !(is_unconfirmed && is_own(id)));
        devices.sort_unstable();
        devices.dedup();
        devices.truncate(MAX_NEW_DEVICES);
        Ok(())
    }

    /// Claims KeyPackages for the devices that have one. `None` if there is no answer in time: a removal proceeds without them.
    pub(super) async fn claim_new_devices(
        &self,
        mut devices: Vec<MemberId>,
        wait: Duration,
    ) -> Result<Option<Vec<Invitee>>, Error> {
        self.retain_addable(&mut devices)?;
        if devices.is_empty() {
            return Ok(Some(Vec::new()));
        }
        let key_packages = self.key_packages();
        let claim =
            key_packages.claim(&devices, self.look(MlsGroup::ciphersuite)?, self.rng().bytes(), false);
        let Ok(Ok(claimed)) = timeout(wait, claim).await else { return Ok(None) };
        let asked = claimed.key_packages.into_iter().filter(|(id, _)| devices.contains(id));
        Ok(Some(asked.map(|(client_id, key_package)| Invitee { client_id, key_package }).collect()))
    }

    /// Adds to a draft the devices that the roster awaits, or whose person is in the group. Each replaces the leaves under its name.
    pub(super) fn with_devices(
        &self,
        work: &Work<'_>,
        mut draft: Draft,
        devices: Vec<Invitee>,
    ) -> Result<Draft, Error> {
        let Work::Branching(work) = work else { return Ok(draft) };
        if devices.is_empty() || draft.intent.len() > MAX_INTENT_MEMBERS / 2 {
            return Ok(draft);
        }
        let is_excluded = work.excluder()?;
        work.look(|mls| {
            let (members, requirements) = (common::members(mls), common::Requirements::of(mls));
            let people: BTreeSet<_> = members.iter().map(|(_, id)| person_of(id)).collect();
            for device in devices {
                let id = &device.client_id;
                let Ok((key_package, _)) = requirements.validate(self.crypto().as_ref(), &device) else {
                    continue;
                };
                let key = key_package.leaf_node().signature_key().as_slice();
                let leaves: Vec<_> =
                    members.iter().filter(|(_, member)| *member == id.0).map(|(leaf, _)| *leaf).collect();
                let has_leaf = common::seats(mls, &id.0).iter().any(|seat| seat.signature_key == key);
                let is_awaited = draft.repairs.is_some()
                    && work.fork.repairs.add.iter().any(|of| person_of(&of.0) == person_of(&id.0))
                    && (!has_leaf || draft.intent.remove.contains(id));
                let is_new = people.contains(person_of(&id.0)) && !has_leaf;
                if !(is_awaited || is_new) || !joins_demls(&key_package) || is_excluded(id, key) {
                    continue;
                }
                draft
                    .intent
                    .remove
                    .extend((!leaves.is_empty() && !draft.intent.remove.contains(id)).then(|| id.clone()));
                draft.due.extend(leaves);
                draft.intent.add.push(device);
            }
            draft
        })
    }
}
