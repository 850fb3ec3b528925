//! The step that prepares invitations: it finds each invitee's devices, and gets a valid KeyPackage for each
//! that needs a leaf.

use std::collections::BTreeSet;

use concordat_proto::{
    gateway::v1::{ListDevicesRequest, ReadEntriesRequest},
    log::v1::Reason,
};
use group_log::{account::MAX_DEVICES, person::person_of};
use openmls::prelude::{Ciphersuite, ExtensionType, KeyPackage, MlsGroup};
use tonic::Code;

use super::{
    GroupDriver,
    drive::{Flow, Run},
};
use crate::{
    client::key_packages::{Claimed, no_key_package},
    error::Error,
    groups::common::{
        self, Requirements, Seat,
        identity::{is_stale, is_too_old},
        work::Work,
    },
    intents::{Action, Invite, Key, Log, NewLeaf, RevokedMembers, Target},
    limits::LISTED_PEOPLE,
    model::{CallError, Invitee, MemberId},
    store::Status,
};

/// A private-use extension type. A client that lists it in its capabilities takes part in groups of the kind
/// `mls` only.
const MLS_ONLY: ExtensionType = ExtensionType::Unknown(0xf0c1);

pub(super) fn joins_demls(key_package: &KeyPackage) -> bool {
    !key_package.leaf_node().capabilities().extensions().contains(&MLS_ONLY)
}

/// An invitation that is being prepared.
struct Guest {
    key: Key,
    invite: Invite,
    is_whole: bool,
    /// A commit was built for it before, so an existing member was added by that commit or an equivalent one.
    was_tried: bool,
    /// Some leaf of the target stays in the group.
    is_present: bool,
    /// The devices to claim for, each with the leaves that it has.
    devices: Vec<(MemberId, Vec<Seat>)>,
}

impl Guest {
    /// `members` includes all members that the target covers.
    fn look_at(&mut self, seats_of: impl Fn(&[u8]) -> Vec<Seat>, members: &BTreeSet<Vec<u8>>) {
        let is_there = |id: &&Vec<u8>| self.invite.target.covers(id);
        let seats = members.iter().filter(is_there).flat_map(|id| seats_of(id));
        self.is_present = !self.invite.replaces && seats.into_iter().any(|seat| !seat.leaving);
        for (id, seats) in self.devices.iter_mut().filter(|(id, _)| members.contains(&id.0)) {
            *seats = seats_of(&id.0);
        }
    }
}

impl GroupDriver<'_> {
    pub(super) async fn prepare(&self, keys: &[Key], run: &mut Run) -> Result<Flow, Error> {
        let state = self.state();
        let _claiming = state.claiming.lock().await;
        // A group that is still to be created has no MLS state, and no other member.
        let is_new = self.record()?.status == Status::Joining;
        if !is_new
            && let Some(built) = self.with(|work| work.check_invitations(keys, &self.committer(run)))?
        {
            return Ok(self.after_building(built, run));
        }
        let mut guests = self.with(|work| Ok(guests(work, keys)))?;
        let mut suite = self.me().ciphersuite();
        if !is_new {
            let members = self.look(|mls| members_among(mls, &guests))?;
            let is_member = |guest: &Guest| {
                members.iter().any(|id| id != self.client_id().as_bytes() && guest.invite.target.covers(id))
            };
            // An invitee may have left, or asked to, since this client last read the log.
            if run.log != Log::Fresh && guests.iter().any(|guest| !guest.invite.replaces && is_member(guest))
            {
                run.log = Log::Stale;
                return Ok(Flow::Next);
            }
            // Or its leaves are due for removal.
            let stays = |mls: &MlsGroup| {
                let named = members.iter().filter(|id| *id != self.client_id().as_bytes());
                let mut named = named.filter(|id| {
                    guests.iter().any(|guest| !guest.invite.replaces && guest.invite.target.covers(id))
                });
                named.any(|id| common::seats(mls, id).iter().any(|seat| !seat.leaving))
            };
            if !run.has_asked_for_invitees && self.look(stays)? {
                let _guard = state.lock_between_commits().await;
                let flow = self.remove_revoked(run).await?;
                run.has_asked_for_invitees =
                    run.is_revocation_unanswered || self.revoked_members() != RevokedMembers::Present;
                return Ok(flow);
            }
        }
        self.find_devices(&mut guests).await?;
        if !is_new {
            let excludes = self.with(|work| work.branching().ok().map(|work| work.excluder()).transpose())?;
            suite = self.look(|mls| {
                // A leaf that the roster excludes goes with the next repair.
                let seats_of = |id: &[u8]| {
                    let is_out = |seat: &Seat| {
                        excludes.as_ref().is_some_and(|of| of(&MemberId(id.into()), &seat.signature_key))
                    };
                    let seats = common::seats(mls, id).into_iter();
                    seats.map(|seat| Seat { leaving: seat.leaving || is_out(&seat), ..seat }).collect()
                };
                let members = members_among(mls, &guests);
                let is_known = |guest: &&mut Guest| members.iter().any(|id| guest.invite.target.covers(id));
                guests.iter_mut().filter(is_known).for_each(|guest| guest.look_at(seats_of, &members));
                mls.ciphersuite()
            })?;
        }
        for guest in &mut guests {
            guest.is_present |= guest.invite.target.covers(self.client_id().as_bytes());
            let is_done = guest.was_tried && !guest.invite.replaces;
            guest
                .devices
                .retain(|(id, seats)| id.0 != self.client_id().as_bytes() && (seats.is_empty() || !is_done));
        }
        let claim_id = *run.claim_id.get_or_insert_with(|| self.rng().bytes());
        let claimed = self.claim_for(&guests, suite, claim_id).await?;
        let has_untouched =
            |(_, seats): &(_, Vec<Seat>)| !seats.is_empty() && seats.iter().all(|seat| seat.untouched);
        let are_welcomes_gone =
            guests.iter().flat_map(|guest| &guest.devices).any(has_untouched) && self.is_pruned().await?;
        self.with(|work| {
            let requirements = match work.record.status {
                Status::Joining => Ok(None),
                _ => work.look(Requirements::of).map(Some),
            };
            for guest in &guests {
                let leaves = self.new_leaves(work, &requirements, guest, &claimed, are_welcomes_gone);
                // It may have been cancelled meanwhile.
                if work.intents.queued(&[guest.key]).next().is_none() {
                    continue;
                }
                match (leaves, work.intents.action_mut(guest.key)) {
                    (Ok(leaves), Some(Action::Invite(invite))) if !leaves.is_empty() => {
                        invite.leaves = leaves
                    }
                    (Ok(_), _) => work.complete_without_commit(&[guest.key]),
                    (Err(error), _) => work.intents.fail(&[guest.key], error),
                }
            }
            Ok(())
        })?;
        run.claim_id = None;
        Ok(Flow::Next)
    }

    async fn find_devices(&self, guests: &mut [Guest]) -> Result<(), Error> {
        let mut people: Vec<_> =
            guests.iter_mut().filter(|guest| matches!(guest.invite.target, Target::Person(_))).collect();
        for part in people.chunks_mut(LISTED_PEOPLE) {
            let people = part.iter().map(|guest| guest.invite.target.id().0.clone().into()).collect();
            // A device that is too new for the list joins by itself, like one that signs in a moment later.
            let request = ListDevicesRequest { people, allow_stale: true };
            let listed = match self.transport().list_devices(request).await {
                Ok(listed) => listed.client_ids,
                Err(error) if error.is_temporary() || error.code == Code::Unauthenticated => {
                    return Err(error.into());
                }
                // The service does not support devices.
                Err(_) => Vec::new(),
            };
            for guest in part {
                // The gateway must not be able to add anybody who was not invited.
                let devices = listed.iter().filter(|id| guest.invite.target.covers(id)).take(MAX_DEVICES + 1);
                let devices: BTreeSet<_> = devices.map(|id| MemberId(id.to_vec())).collect();
                if !devices.is_empty() {
                    guest.devices = devices.into_iter().map(|id| (id, Vec::new())).collect();
                }
            }
        }
        Ok(())
    }

    /// An all-or-nothing call claims for its required invitees first, so that a failure uses up nobody else's
    /// KeyPackage.
    async fn claim_for(
        &self,
        guests: &[Guest],
        suite: Ciphersuite,
        claim_id: [u8; 16],
    ) -> Result<Claimed, Error> {
        let (mut needed, mut others) = (BTreeSet::new(), BTreeSet::new());
        for guest in guests.iter().filter(|guest| guest.invite.key_package.is_empty()) {
            let is_needed = guest.is_whole && !guest.is_present && guest.devices.len() == 1;
            let list = if is_needed { &mut needed } else { &mut others };
            list.extend(guest.devices.iter().map(|(id, _)| id.clone()));
        }
        let others: Vec<_> = others.difference(&needed).cloned().collect();
        let mut claimed =
            self.key_packages().claim(&needed.into_iter().collect::<Vec<_>>(), suite, claim_id, true).await?;
        claimed.extend(self.key_packages().claim(&others, suite, claim_id, false).await?);
        Ok(claimed)
    }

    /// The leaves to add for one invitation. A device without a KeyPackage does not keep its person out, and
    /// joins when it next runs.
    fn new_leaves(
        &self,
        work: &Work<'_>,
        requirements: &Result<Option<Requirements>, Error>,
        guest: &Guest,
        claimed: &Claimed,
        are_welcomes_gone: bool,
    ) -> Result<Vec<NewLeaf>, Error> {
        let (mut leaves, mut stale, mut refusal) = (Vec::new(), Vec::new(), None);
        for (id, seats) in &guest.devices {
            let at_hand = Some(&guest.invite.key_package).filter(|bytes| !bytes.is_empty());
            let invitee = at_hand.or(claimed.key_packages.get(id)).ok_or_else(|| claimed.why_none(id));
            let invitee = invitee.and_then(|key_package| {
                let invitee = Invitee { client_id: id.clone(), key_package: key_package.clone() };
                Ok((
                    self.signature_key_of(
                        work,
                        requirements.as_ref().map_err(Error::duplicate)?.as_ref(),
                        &invitee,
                    )?,
                    invitee,
                ))
            });
            match invitee {
                Ok(((key, is_stale), invitee)) => {
                    // The member has a new key, is about to be removed, or never joined and lost its Welcome
                    // to retention.
                    let is_needed = guest.invite.replaces
                        || seats.iter().all(|seat| seat.leaving || seat.signature_key != key)
                        || (are_welcomes_gone && seats.iter().all(|seat| seat.untouched));
                    let replaces = guest.invite.replaces || !seats.is_empty();
                    let list = if is_stale && at_hand.is_none() { &mut stale } else { &mut leaves };
                    list.extend(is_needed.then_some(NewLeaf { invitee, replaces }));
                }
                Err(error) => refusal = refusal.or(Some(named(id, error))),
            }
        }
        // Next to a device in use, a stale one is probably abandoned. If all are stale, an outage of a site
        // may be the reason.
        if leaves.is_empty() && !guest.is_present {
            leaves = stale;
        }
        refusal.filter(|_| leaves.is_empty() && !guest.is_present).map_or(Ok(leaves), Err)
    }

    /// Validates an invitee's KeyPackage, and returns its signature key and whether it is stale. A group that
    /// is still to be created has no `requirements`.
    fn signature_key_of(
        &self,
        work: &Work<'_>,
        requirements: Option<&Requirements>,
        invitee: &Invitee,
    ) -> Result<(Vec<u8>, bool), Error> {
        let crypto = self.crypto().as_ref();
        let key_package = match requirements {
            None => common::read_key_package(crypto, invitee)?,
            Some(requirements) => requirements.validate(crypto, invitee)?.0,
        };
        let leaf = key_package.leaf_node();
        if work.record.may_branch() && !joins_demls(&key_package) {
            return Err(Error::mls("using a KeyPackage", "its client cannot join DeMLS groups"));
        }
        if is_too_old(key_package.life_time(), self.now_ms()) {
            return Err(no_key_package());
        }
        Ok((leaf.signature_key().as_slice().to_vec(), is_stale(key_package.life_time(), self.now_ms())))
    }

    /// Whether retention has deleted entries of the log, and so their Welcomes.
    async fn is_pruned(&self) -> Result<bool, Error> {
        let request =
            ReadEntriesRequest { group_id: self.group.to_bytes(), max_entries: 1, ..Default::default() };
        match self.transport().read_entries(request).await {
            Ok(_) => Ok(false),
            Err(error) if error.reason == Some(Reason::Pruned) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }
}

/// The members that some guest may name. Usually there are none, and no guest has to be compared with the
/// whole group.
fn members_among(mls: &MlsGroup, guests: &[Guest]) -> BTreeSet<Vec<u8>> {
    let people: BTreeSet<_> = guests.iter().map(|guest| person_of(&guest.invite.target.id().0)).collect();
    common::members(mls).into_iter().map(|(_, id)| id).filter(|id| people.contains(person_of(id))).collect()
}

/// The invitations among `keys` that no other run has prepared meanwhile.
fn guests(work: &Work<'_>, keys: &[Key]) -> Vec<Guest> {
    let unprepared = work.intents.queued(keys).filter(|intent| intent.action.is_unprepared());
    unprepared
        .filter_map(|intent| {
            let Action::Invite(invite) = &intent.action else { return None };
            Some(Guest {
                key: intent.key(),
                invite: invite.clone(),
                is_whole: intent.is_whole && work.intents.is_attended(intent),
                was_tried: intent.attempts > 0,
                is_present: false,
                devices: vec![(invite.target.id().clone(), Vec::new())],
            })
        })
        .collect()
}

/// Adds the invitee's name to an error.
pub(crate) fn named(client: &MemberId, error: Error) -> Error {
    let name = crate::text::name(&client.0);
    match error {
        Error::Call(error) => Error::Call(CallError {
            message: format!("{name} cannot be invited: {}", error.message),
            ..error
        }),
        Error::Mls { what, reason } => Error::Mls { what, reason: format!("{reason}, in that of {name}") },
        other => other,
    }
}
