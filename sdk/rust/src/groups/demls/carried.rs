//! Undecided entries that a member has read elsewhere, and that its gateway lacks and does not take.
//!
//! Invariants:
//! - No repair carries out such a decision, whose device may be revoked or a thief's. Others would take that over without a verdict, or undo
//!   it. The member decides its own removals again. With private handshakes no gateway would ever judge it, so a leaf in the log is enough.
//! - The member takes back no such restriction, which would still prevail when it reaches the log.
//! - Its messages wait for every removal that it has read.
//! - Nothing waits for an evicted gateway. If the member cannot make a removal, the messages that waited for it fail. Otherwise it sends
//!   again what only that gateway has.

use std::{collections::BTreeSet, sync::Arc};

use group_log::{
    ClientId, Content, EntryId, StateId, flags,
    fork::BranchEntry,
    merge::{Act, AuthorDevice, Device, Handshake, Person, Purpose, Replica, SignedStatement},
    person::person_of,
};

use super::{roster::tree_of, statement::role_acts, work::BranchWork};
use crate::{
    error::Error,
    groups::common::roles,
    intents::{Action, Key},
    limits::BRANCH_IDS,
    model::{Intent, MemberId, MessageId, SharedName, timeline::Unsent},
    store::{Notice, OutboxItem, Rank, Status, branch_entries, history, messages, timeline},
};

/// What a member may do about the leaves in its state that undecided handshakes remove.
pub(super) struct Carried {
    /// The roster to repair towards.
    pub(super) target: Arc<Replica>,
    /// The leaves that it may remove, if the roles permit that.
    pub(super) confirmed: BTreeSet<Device>,
    /// The leaves that hold back its messages.
    pub(super) waiting: BTreeSet<Device>,
}

impl BranchWork<'_> {
    pub(crate) fn undecided_handshake_ids(&self) -> Vec<EntryId> {
        self.undecided_handshakes().map(|handshake| handshake.entry).collect()
    }

    /// Whether the handshake `id` has to reach the log behind one of the `earlier` ones: it replaces that decision, may carry it out, or takes
    /// a permission from its author.
    pub(crate) fn depends_on(&self, id: &EntryId, earlier: &BTreeSet<EntryId>) -> Result<bool, Error> {
        let body = branch_entries::body(self.db, &self.group, id)?.map(BranchEntry::try_from).transpose()?;
        // It would be overridden even if the earlier one came from an evicted gateway, whose handshakes the roster has dropped.
        if let Some(BranchEntry { content: Content::Commit(commit), .. }) = &body
            && let Some(SignedStatement { statement, .. }) = SignedStatement::of(&commit.message)
            && statement.acts.iter().any(Act::allows)
            && !statement.seen.queued.is_disjoint(earlier)
        {
            return Ok(true);
        }
        let later = self.undecided_handshakes().find(|of| of.entry == *id);
        // The roster lacks this client's own proposal to leave.
        let proposal = body.filter(|of| later.is_none() && matches!(of.content, Content::Proposal { .. }));
        let leave = proposal.map(|of| Act::Remove(Person::of(&of.author)));
        let is_repair = later.is_some_and(|of| of.repair_position() == Some(0));
        let restricts = |author: &Device| {
            later.into_iter().flat_map(Handshake::acts).chain(&leave).any(|act| match act {
                Act::Withhold(_) => true,
                Act::Demote(person) => person == author.person(),
                act => act.removes(author),
            })
        };
        let mut earlier = self.undecided_handshakes().filter(|of| earlier.contains(&of.entry));
        Ok(earlier.any(|of| match &of.purpose {
            Purpose::Decision { author, statement, .. } if !statement.acts.is_empty() => {
                (is_repair || restricts(author)) && !self.is_cut_off(&of.entry, &of.parent)
            }
            _ => false,
        }))
    }

    /// Whether the log has recorded an own decision, and gateways enforce its verdict. A repetition could then only undo later changes.
    pub(crate) fn is_enforced(&self, decision: &EntryId) -> bool {
        !self.record.has_unverified_leaves()
            && self.decided_roster().is_some_and(|log| log.author_of(decision).is_some())
    }

    /// The devices that these handshakes have removed on another branch to carry out a decision which this client may not have read,
    /// such as a revocation.
    pub(super) fn removed_by_unread_decisions(
        &self,
        is_meant: impl Fn(&Handshake) -> bool,
    ) -> BTreeSet<&[u8]> {
        let is_unread = |position: u64| position == 0 || position > self.record.seq;
        let repairs = self
            .undecided_handshakes()
            .filter(|of| is_meant(of) && of.repair_position().is_some_and(is_unread));
        let removed = repairs.flat_map(|repair| self.removals_in(repair.entry));
        removed.map(|removal| &removal.member.0[..]).collect()
    }

    /// Whether a leaf in the current state is among those `removed`, and no branch has added its device again.
    pub(super) fn is_retired_elsewhere(
        &self,
        removed: &BTreeSet<&[u8]>,
        outlook: &Replica,
        device: &Device,
    ) -> bool {
        removed.contains(device.client().as_bytes())
            && (!outlook.awaits(device.client()) || self.is_left_out_of_invitation(device))
    }

    /// Whether a branch has invited a device's owner again, but has not added that device or has removed it since. The roster then awaits it,
    /// although it may be revoked.
    pub(super) fn is_left_out_of_invitation(&self, device: &Device) -> bool {
        let (client, invitation) = (device.client(), Act::Invite(device.person().clone()));
        let adds = |of: &&Handshake| of.added.iter().any(|added| added.client() == client);
        let is_undone = |addition: &Handshake| {
            self.undecided_handshakes().any(|of| {
                self.removals_in(of.entry).any(|removal| removal.member.0 == client.as_bytes())
                    && self.descends(&of.parent, &addition.entry.as_state())
            })
        };
        self.decided_roster().is_some_and(|log| !log.awaits(client))
            && self.undecided_handshakes().flat_map(Handshake::acts).any(|act| *act == invitation)
            && self.undecided_handshakes().filter(adds).all(is_undone)
    }

    /// `lacking` are the undecided handshakes that the gateway lacks.
    pub(super) fn carried(
        &self,
        state: &StateId,
        lacking: &BTreeSet<EntryId>,
    ) -> Result<Option<Carried>, Error> {
        let Some((outlook, log)) = self.outlook()?.zip(self.decided_roster()) else { return Ok(None) };
        let (me, is_lacking) = (timeline::own_id(self.db)?, |of: &Handshake| lacking.contains(&of.entry));
        let is_unconfirmed = |of: &Handshake| match &of.purpose {
            Purpose::Decision { author, statement, .. } if is_lacking(of) && !statement.acts.is_empty() => {
                !(self.record.has_unverified_leaves() && log.tree().devices.contains(author))
            }
            _ => false,
        };
        let (mut confirmed_roster, mut target) = (None, None);
        if self.undecided_handshakes().any(is_unconfirmed) {
            confirmed_roster =
                self.outlook_of(Some(*state), AuthorDevice::Unknown, |of| !is_unconfirmed(of))?;
            // Roles are set all at once, and an unconfirmed decision may have undone a confirmed one.
            target = self.outlook_of(Some(*state), AuthorDevice::Unknown, |of| !is_lacking(of))?;
        }
        let [confirmed_roster, target] =
            [confirmed_roster, target].map(|of| of.unwrap_or_else(|| Arc::clone(&outlook)));
        let unread = self.removed_by_unread_decisions(is_lacking);
        let devices = self.look_at(state, tree_of)?.devices;
        let (waiting, staying): (BTreeSet<_>, BTreeSet<_>) = devices.into_iter().partition(|device| {
            self.must_remove(&outlook, device)
                || (self.is_retired_elsewhere(&unread, &outlook, device) && device.client().as_bytes() != me)
        });
        let people: BTreeSet<_> = staying.iter().map(Device::person).collect();
        let is_confirmed = |device: &&Device| match outlook.excludes(device) {
            true => confirmed_roster.excludes(device),
            // The removal of somebody's last leaf would count as that of the person.
            false => people.contains(device.person()),
        };
        let confirmed = waiting.iter().filter(is_confirmed).cloned().collect();
        Ok(Some(Carried { target, confirmed, waiting }))
    }

    /// Queues this client's removals and bans in the `lacking` commits again, if it has left their branch. Returns whether there were any.
    ///
    /// The log would then refuse the target's own decisions among those commits, so such a removal keeps its place until a message waits.
    pub(crate) fn repeat_own_removals(&mut self, lacking: &BTreeSet<EntryId>) -> bool {
        let is_carried = |at: StateId| lacking.contains(&at.into()) && !self.stands_after(&at);
        // A name that is only told again to a new member can wait.
        let is_urgent = self
            .outbox
            .iter()
            .any(|item| item.is_said() || item.is_resend() || SharedName::of(item) > self.record.name);
        let authors = self.undecided_handshakes().filter_map(|of| match &of.purpose {
            Purpose::Decision { author, statement, .. }
                if !is_urgent && lacking.contains(&of.entry) && !statement.acts.is_empty() =>
            {
                Some(author.client().as_bytes())
            }
            _ => None,
        });
        let authors = BTreeSet::from_iter(authors);
        let keys = self.intents.keys(|row| {
            row.action.removes().is_some_and(|target| !authors.iter().any(|author| target.covers(author)))
                && row.provisional_in().is_some_and(is_carried)
        });
        self.intents.repeat_removals(|row| keys.contains(&row.key()));
        !keys.is_empty()
    }

    /// Pairs each of these intents with the undecided handshakes on other branches whose removal, ban or demotion it would undo.
    pub(crate) fn lifted_restrictions(&self, keys: &[Key]) -> Result<Vec<(EntryId, Key)>, Error> {
        let mut lifted = Vec::new();
        let is_elsewhere = |of: &&Handshake| !self.stands_after(&of.entry.as_state());
        let elsewhere = Vec::from_iter(self.undecided_handshakes().filter(is_elsewhere));
        if elsewhere.is_empty() {
            return Ok(lifted);
        }
        let Some(outlook) = self.outlook()? else { return Ok(lifted) };
        for row in self.intents.queued(keys).filter(|row| row.is_by_user()) {
            let acts = match &row.action {
                Action::Invite(invite) => {
                    Vec::from_iter(Person::named(&invite.target.id().0).map(Act::Invite))
                }
                Action::Roles(change) => role_acts(change),
                _ => continue,
            };
            for act in acts.iter().filter(|act| act.allows() && !outlook.holds(act)) {
                let restricts = |of: &Act| !of.allows() && of.registers().contains(&act.main_register());
                lifted.extend(
                    elsewhere.iter().filter(|of| of.acts().any(restricts)).map(|of| (of.entry, row.key())),
                );
            }
        }
        Ok(lifted)
    }

    /// Whether this client has deleted all states of an entry's branch.
    pub(super) fn is_cut_off(&self, id: &EntryId, parent: &StateId) -> bool {
        !self.line(parent).chain([id.as_state()]).any(|at| self.states.contains(&at))
    }

    /// The undecided handshakes, names, own changes and own messages that are `wanted` by their ids and parent states. One that is settled
    /// is not among them, although this client still offers it to gateways.
    pub(super) fn undecided_entries(
        &self,
        wanted: impl Fn(&EntryId, &StateId) -> bool,
    ) -> Result<BTreeSet<EntryId>, Error> {
        let handshakes = self.undecided_handshakes().filter(|of| wanted(&of.entry, &of.parent));
        let mut entries = BTreeSet::from_iter(handshakes.map(|of| of.entry));
        let is_open = |id: &EntryId| {
            Ok::<_, Error>(self.node(id)?.is_some_and(|of| of.verdict.is_none() && wanted(id, &of.parent)))
        };
        let names = self.record.provisional_names.iter().map(|name| EntryId(name.entry));
        for id in
            names.chain(self.intents.rows().iter().filter_map(|row| row.provisional_in().map(EntryId::from)))
        {
            entries.extend(is_open(&id)?.then_some(id));
        }
        for own in branch_entries::own_undecided(self.db, &self.group, BRANCH_IDS)? {
            entries.extend(
                (is_open(&own.id)? && self.own_undecided_message(&own.id)?.is_some()).then_some(own.id),
            );
        }
        Ok(entries)
    }

    /// Those from before the log's stable position. Only an evicted gateway can still report them.
    pub(crate) fn stranded_entries(&self) -> Result<Vec<EntryId>, Error> {
        if self.record.status != Status::Active || !self.follows_roster() {
            return Ok(Vec::new());
        }
        Ok(Vec::from_iter(self.undecided_entries(|id, parent| self.is_cut_off(id, parent))?))
    }

    /// Stops waiting for entries that the gateway lacks: they are [stranded](Self::stranded_entries), or a resync is about to drop them.
    /// Returns the devices that they remove, and that this client will remove itself.
    pub(crate) fn settle_stranded(
        &mut self,
        lacking: &BTreeSet<EntryId>,
        me: &ClientId,
    ) -> Result<BTreeSet<MemberId>, Error> {
        let to_remove =
            if self.follows_roster() { self.give_up_removals(lacking, me)? } else { BTreeSet::new() };
        for entry in lacking {
            let before = self.shown_name();
            let Some((sender, name)) = self.take_provisional_name(entry) else { continue };
            if sender.0.is_empty() {
                self.repeat_name(&name);
            }
            self.notify_reverted(before, if sender.0.is_empty() { me.as_bytes() } else { &sender.0 });
        }
        for entry in lacking {
            if let Some((id, ..)) = self.own_undecided_message(entry)? {
                messages::mark_for_resend(self.db, &self.group, &id)?;
            }
        }
        Ok(to_remove)
    }

    /// Drops the `lacking` handshakes with removals that this client cannot make. Returns the targets of the others.
    fn give_up_removals(
        &mut self,
        lacking: &BTreeSet<EntryId>,
        me: &ClientId,
    ) -> Result<BTreeSet<MemberId>, Error> {
        // This client may still stand on the branch.
        let head = self.record.state_id();
        let Some(Carried { confirmed, mut waiting, .. }) = self.carried(&head, lacking)? else {
            return Ok(BTreeSet::new());
        };
        waiting.retain(|of| of.client() != me && self.decided_roster().is_some_and(|log| !log.excludes(of)));
        let is_permitted = |device: &Device| {
            let intent = Intent { remove: vec![MemberId::from(device.client())], ..Intent::default() };
            self.look_at(&head, |mls| roles::check(mls, &self.record, &intent, me.as_bytes()).is_ok())
        };
        let (mut to_remove, mut dropped, mut notices) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for device in &waiting {
            let mut own = self.intents.rows().iter().filter_map(|row| row.action.removes());
            let is_own = own.any(|target| target.covers(device.client().as_bytes()));
            let may_remove = (is_own || confirmed.contains(device)) && is_permitted(device)?;
            for handshake in self.undecided_handshakes().filter(|of| lacking.contains(&of.entry)) {
                let mut removals = self.removals_in(handshake.entry);
                let removal = removals.find(|of| of.member.0 == device.client().as_bytes());
                let (by, member) =
                    match (&handshake.purpose, handshake.acts().find(|act| act.removes(device)), removal) {
                        (
                            Purpose::Decision { author, .. },
                            Some(Act::Remove(person) | Act::Ban(person)),
                            _,
                        ) => (author.person().as_bytes(), person.as_bytes()),
                        (Purpose::Decision { author, .. }, Some(_), _) => {
                            (author.person().as_bytes(), device.client().as_bytes())
                        }
                        (.., Some(removal)) => (person_of(&removal.by.0), device.client().as_bytes()),
                        _ => continue,
                    };
                if may_remove {
                    to_remove.insert(MemberId::from(device.client()));
                } else {
                    dropped.insert(handshake.entry);
                    notices.insert((by.to_vec(), member.to_vec()));
                }
            }
        }
        if !dropped.is_empty() {
            self.drop_undecided(&dropped);
            self.notices.extend(notices.into_iter().map(|(by, member)| Notice::ChangeRefused { by, member }));
            self.fail_what_waited(&dropped, lacking)?;
        }
        Ok(to_remove)
    }

    /// Nothing that was written for a group without somebody may reach them now.
    fn fail_what_waited(
        &mut self,
        dropped: &BTreeSet<EntryId>,
        lacking: &BTreeSet<EntryId>,
    ) -> Result<(), Error> {
        let why = "a removal during a partition has not reached the cluster, and this device cannot make it: \
                   check the members, and then try again";
        let changes =
            self.intents.keys(|row| row.provisional_in().is_some_and(|at| dropped.contains(&at.into())));
        self.intents.fail(&changes, roles::refused(why));
        let why = Unsent::Refused(why.into());
        self.fail_messages(|_| true, &why);
        for entry in lacking {
            let Some((_, number, own)) = self.own_undecided_message(entry)? else { continue };
            self.note_failed(own, &why);
            timeline::decided(self.db, &(&self.group).into(), timeline::clamp(number), true)?;
        }
        Ok(())
    }

    /// The id, number and content of this client's message in an entry, unless it has failed or the log has another copy.
    fn own_undecided_message(
        &self,
        entry: &EntryId,
    ) -> Result<Option<(MessageId, u64, Vec<OutboxItem>)>, Error> {
        let body =
            branch_entries::body(self.db, &self.group, entry)?.map(BranchEntry::try_from).transpose()?;
        let Some(BranchEntry { author, content: Content::Application { message }, .. }) = body else {
            return Ok(None);
        };
        let id = MessageId::new(author.as_bytes(), &flags::first_entry(&message).unwrap_or(*entry));
        let Some((Rank::UNDECIDED, number)) = history::find(self.db, &self.group, &id)? else {
            return Ok(None);
        };
        let own = messages::own_at(self.db, &self.group, (Rank::UNDECIDED, number))?;
        Ok((!own.is_empty()).then_some((id, number, own)))
    }
}
