//! One party's copy of the roster, with what it takes to fold handshakes and to plan repairs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{
    Act, Author, Decision, Device, Handshake, Notice, Person, Provisional, Purpose, Refusal, Register,
    Roster, Seen, Statement, Tree, absence::Absences, register::Write, repetition::Repetition,
};
use crate::{
    ids::{ClientId, EntryId, StateId},
    limits::MAX_ROSTER_MEMBERS,
    roles::Roles,
};

/// How many handshakes a replica remembers. A decision may not find an ancestor beyond them, and then counts as concurrent with it.
pub(super) const MAX_KNOWN_HANDSHAKES: usize = 1024;

/// The roster at the head of the log, or after a queue of undecided handshakes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replica {
    pub(super) fold: Provisional,
    /// The state at the head of the log.
    pub(super) tree: Tree,
    /// The admitted devices that get a new leaf if they have none.
    pub(super) awaited: BTreeSet<Device>,
    /// The newest decisions, and the newest commits outside the canonical history.
    pub(super) known: VecDeque<Known>,
    /// The devices that have lost their leaves without a decision, each with the sequence number of that commit: a member's last ones in
    /// the log, and an admin's on a branch.
    pub(super) gone: BTreeMap<Device, u64>,
    /// The newest handshakes that have repeated a decision.
    pub(super) repetitions: VecDeque<Repetition>,
    pub(super) absences: Absences,
    /// The registers that a decision from before this replica began may have set to no, with the sequence number of the newest.
    pub(super) unjudged: BTreeMap<Register, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Known {
    pub(super) entry: EntryId,
    pub(super) parent: StateId,
    /// `None` if it decides nothing.
    pub(super) author: Option<Person>,
    pub(super) is_commit: bool,
    pub(super) is_canonical: bool,
}

/// How the log has recorded a handshake.
#[derive(Clone, Copy, Debug)]
pub enum Outcome<'a> {
    /// As a canonical commit, which leads to this state.
    Won(&'a Tree),
    /// As a canonical proposal.
    Proposed,
    /// In a `Side` or `Late` mark.
    Lost(AuthorDevice),
}

/// What the gateway that reported an entry says about its author's device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AuthorDevice {
    /// Nothing. The commit counts if the device has a leaf or awaits one.
    #[default]
    Unknown = 0,
    /// The device was signed out or revoked at that gateway's site, after the site had accepted the commit. Or it has
    /// [listed](crate::account_records::SIGNED_OUT_KEY) the entry when it signed out elsewhere.
    RetiredAfterwards = 1,
    /// The device was revoked elsewhere, so the commit does not count.
    Retired = 2,
    /// The directory has confirmed the device's key, so the handshake counts even if the log has removed its leaf without a decision. That
    /// happens if a member takes the leaf, or its removal, to another gateway before the site has reported.
    Current = 3,
}

impl AuthorDevice {
    /// Returns the value with this number. An unknown number says nothing.
    pub fn from_index(index: i32) -> Self {
        [Self::RetiredAfterwards, Self::Retired, Self::Current]
            .into_iter()
            .find(|of| *of as i32 == index)
            .unwrap_or_default()
    }
}

impl Replica {
    /// Starts from the state at the sequence number `seq`. It has no opinion on decisions that were made without knowing that state.
    pub fn new(seq: u64, tree: Tree) -> Self {
        let fold = Provisional::new(Roster::new(seq, tree.people(), tree.roles.as_ref()), seq);
        let (awaited, known, gone, repetitions, absences, unjudged) = Default::default();
        Replica { fold, tree, awaited, known, gone, repetitions, absences, unjudged }
    }

    /// Returns the roster.
    pub fn roster(&self) -> &Roster {
        &self.fold.roster
    }

    /// Returns the state at the head of the log.
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Folds a handshake that the log records at `seq`. `anchor` is the sequence number of its newest canonical ancestor, or 0 if unknown.
    pub fn record(
        &mut self,
        seq: u64,
        anchor: u64,
        handshake: &Handshake,
        outcome: Outcome<'_>,
    ) -> Vec<Notice> {
        let position = match &handshake.purpose {
            Purpose::Decision { statement, .. } => statement.seen.position.min(seq.saturating_sub(1)),
            Purpose::Repair { position } => (*position).min(seq.saturating_sub(1)),
            Purpose::Join => seq,
        };
        let Outcome::Won(after) = outcome else { return self.decide(seq, anchor, handshake, outcome) };
        // One whose devices are gone, and who gets a leaf by a decision that this replica lacks does not get the old role back.
        let entering: BTreeSet<_> = handshake.added.iter().map(Device::person).collect();
        let departed = self.owners_of_gone();
        self.drop_absent_members(false, |person, decided| match departed.contains(person) {
            true => decided == 0 && entering.contains(person),
            false => position > 0 && decided <= position,
        });
        let mut notices = self.decide(seq, anchor, handshake, outcome);
        let mut before = std::mem::replace(&mut self.tree, after.clone());
        // A member who awaits a new leaf does not go with the old one.
        let staying: BTreeSet<_> = after.devices.iter().map(Device::person).collect();
        let leaving = Vec::from_iter(before.people().into_iter().filter(|person| !staying.contains(person)));
        // Gateways list a leaf as due once it has proposed to leave, even if a lost branch has invited its owner again. One that is behind
        // also lists the target of a removal that the log has refused.
        let kept = BTreeSet::from_iter(&after.devices);
        let is_wanted =
            |of: &Device| self.has_returned_on_branch(of.person()) || self.has_outlasted_refusal(of);
        let removed = before.devices.iter().filter(|of| position == 0 && !kept.contains(of));
        let returned: Vec<_> = removed.filter(|of| is_wanted(of)).cloned().collect();
        self.awaited.extend(returned);
        let waiting: BTreeSet<_> = self.awaited.iter().map(Device::person).collect();
        before.devices.retain(|of| staying.contains(of.person()) || !waiting.contains(of.person()));
        if handshake.repair_position() == Some(0) {
            self.note_departures(seq, &mut before);
        }
        notices.extend(self.fold.roster.follow(position, &before, after));
        notices.extend(leaving.into_iter().flat_map(|person| self.fold.roster.report_lost_role(person)));

        // A leaf that is about to be replaced is still there after a resync, or a repair at position 0.
        let is_complete = position > 0 && handshake.purpose != Purpose::Join;
        let present: BTreeSet<_> = after.devices.iter().filter(|_| is_complete).collect();
        let added: BTreeSet<_> = handshake.added.iter().map(Device::client).collect();
        let admitted = handshake.acts().filter_map(|act| match act {
            Act::Admit(device) => after.device_of(device.client()).map(Device::client),
            _ => None,
        });
        let added: BTreeSet<_> = admitted.chain(added).collect();
        let roster = &self.fold.roster;
        self.awaited.retain(|of| roster.admits(of) && !present.contains(of) && !added.contains(of.client()));
        notices
    }

    /// Returns the replica after the undecided handshakes of a party that has the log up to `position`, each with its anchor.
    ///
    /// `end` is the state of a branch that continues the log. What it has changed without a decision that is known here is taken over.
    #[must_use]
    pub fn with_queue<'a>(
        &self,
        position: u64,
        queue: impl IntoIterator<Item = (&'a Handshake, u64)>,
        end: Option<&Tree>,
    ) -> Self {
        let queue = queue.into_iter().map(|(handshake, anchor)| (handshake, anchor, AuthorDevice::Unknown));
        self.with_reports(position, queue, end)
    }

    /// Like [`with_queue`](Replica::with_queue), with what the report of each handshake is expected to say about its author.
    #[must_use]
    pub fn with_reports<'a>(
        &self,
        position: u64,
        queue: impl IntoIterator<Item = (&'a Handshake, u64, AuthorDevice)>,
        end: Option<&Tree>,
    ) -> Self {
        let mut next = self.clone();
        next.fold.position = position;
        for (handshake, anchor, author) in queue {
            next.decide(Write::QUEUED, anchor, handshake, Outcome::Lost(author));
        }
        if let Some(end) = end {
            next.fold.roster.follow(0, &self.tree, end);
        }
        next
    }

    /// Returns the statement of these acts, for a commit that is made now.
    pub fn statement(&self, acts: BTreeSet<Act>) -> Statement {
        Statement { seen: self.fold.seen(&acts), acts }
    }

    /// Returns whether the roster is as the act wants it.
    pub fn holds(&self, act: &Act) -> bool {
        self.roster().allows(&act.main_register()) == act.allows()
    }

    /// Returns whether an undecided handshake has a say in whether the act [holds](Replica::holds).
    pub fn is_undecided(&self, act: &Act) -> bool {
        self.fold.is_queued(&act.main_register())
    }

    /// Returns whether a decision from before this replica began may have a say in it. The replica of a group's creator has them all.
    pub fn may_lack_decision_on(&self, act: &Act) -> bool {
        self.roster().horizon != 1 && self.roster().value(&act.main_register()).decided == 0
    }

    /// Takes over the changes of roles that this replica may have missed, as far as two sources agree on them. Returns whether there were any.
    pub fn inherit_roles(&mut self, sources: [Roles; 2]) -> bool {
        let [one, other] =
            sources.map(|roles| self.tree.acts_to(&Tree { roles: Some(roles), ..self.tree.clone() }));
        let mut has_changed = false;
        for act in one.intersection(&other) {
            if self.may_lack_decision_on(act) && !self.holds(act) && self.roster().check_target(act).is_ok() {
                self.fold.roster.start_roles();
                self.inherit(act);
                has_changed = true;
            }
        }
        has_changed
    }

    /// Returns whether a device's leaf has to be removed. The replica says that of nobody who is unknown to it.
    pub fn excludes(&self, device: &Device) -> bool {
        !self.roster().admits(device) && self.knows(device.person())
    }

    /// Returns whether a device with this id has a leaf that stays, or awaits one.
    pub fn includes(&self, client: &ClientId) -> bool {
        self.awaits(client) || self.tree.device_of(client).is_some_and(|device| !self.excludes(device))
    }

    /// Returns whether only excluded leaves are left to add the devices that are awaited.
    pub fn is_stranded(&self) -> bool {
        !self.awaited.is_empty() && self.tree.devices.iter().all(|device| self.excludes(device))
    }

    /// Returns whether the person has been a member, or the subject of a decision.
    pub fn knows(&self, person: &Person) -> bool {
        self.roster().registers.contains_key(&Register::Member(person.clone()))
    }

    /// Returns who has made the person a member, if that was a recent decision.
    pub fn inviter_of(&self, person: &Person) -> Option<&Person> {
        let value = self.roster().value(&Register::Member(person.clone()));
        value.writes.iter().rev().filter(|_| value.allows).find_map(|write| self.author_of(&write.entry?))
    }

    /// Returns the decisions that make the person an admin.
    pub fn promotions_of(&self, person: &Person) -> Vec<EntryId> {
        let value = self.roster().value(&Register::Admin(person.clone()));
        value.writes.iter().filter(|_| value.allows).filter_map(|write| write.entry).collect()
    }

    /// Returns whether the person is out by their own decision, and by nobody else's.
    pub fn has_left(&self, person: &Person) -> bool {
        let value = self.roster().value(&Register::Member(person.clone()));
        let is_own = |write: &Write| write.entry.and_then(|entry| self.author_of(&entry)) == Some(person);
        !value.allows && value.writes.iter().all(is_own)
    }

    /// Returns the author of a recent decision.
    pub fn author_of(&self, entry: &EntryId) -> Option<&Person> {
        self.known.iter().rfind(|known| known.entry == *entry)?.author.as_ref()
    }

    /// Returns the devices that get a new leaf if they have none.
    pub fn awaited(&self) -> &BTreeSet<Device> {
        &self.awaited
    }

    /// Returns whether a device with this id is awaited.
    pub fn awaits(&self, client: &ClientId) -> bool {
        let first = self.awaited.range(Device::new(client.clone(), 0)..).next();
        first.is_some_and(|device| device.client() == client)
    }

    /// Takes over an act that an earlier replica of the same party has counted, and that is not repaired yet.
    pub fn inherit(&mut self, act: &Act) {
        let roster = &mut self.fold.roster;
        act.registers()
            .into_iter()
            .for_each(|register| roster.replace(register, roster.horizon, act.allows()));
        roster.name_heir(0);
        if let Act::Admit(device) = act {
            self.awaited.insert(device.clone());
        }
    }

    /// Stops waiting for devices that no longer exist.
    pub fn give_up(&mut self, is_gone: impl Fn(&ClientId) -> bool) {
        self.awaited.retain(|device| !is_gone(device.client()));
    }

    fn decide(&mut self, seq: u64, anchor: u64, handshake: &Handshake, outcome: Outcome<'_>) -> Vec<Notice> {
        let is_canonical = !matches!(outcome, Outcome::Lost(_));
        self.appoint_stand_in(handshake, if let Outcome::Won(after) = outcome { Some(after) } else { None });
        let mut decision = self
            .decision(seq, anchor, handshake, outcome)
            .filter(|_| is_canonical || !self.is_needless_succession(handshake));
        let (mut notices, mut returns) = (Vec::new(), Vec::new());
        if let Some(decision) = &mut decision {
            self.count_once(handshake, decision);
            // Somebody who returns does not get their old role back.
            self.drop_absent_members(!is_canonical, |person, _| {
                decision.acts.contains(&Act::Invite(person.clone()))
            });
            if let Some(heir) = handshake.succession.as_ref().and_then(|of| of.heir.clone()) {
                self.fold.roster.put_first([heir]);
            }
            self.await_old_leaves(decision);
            returns = self.returns_by(decision);
            if seq == Write::QUEUED {
                notices = self.fold.push(decision);
            } else {
                let knows_author = is_canonical || !self.doubts_author_of(handshake, anchor);
                notices = self.fold.roster.merge_if(knows_author, seq, decision);
                // The tree shows what a winning commit does.
                if !matches!(outcome, Outcome::Won(_)) {
                    self.note_unjudged((seq, anchor), decision);
                }
            }
            self.await_devices(decision, &notices);
        }
        self.note_returns(returns);
        if let Some(succession) = handshake.succession.as_ref().filter(|_| !is_canonical) {
            self.follow_succession((seq, anchor), succession);
        }
        self.gone.retain(|device, _| !handshake.added.contains(device));
        self.awaited.extend(handshake.added.iter().cloned());
        let roster = &self.fold.roster;
        self.awaited.retain(|device| roster.admits(device));
        while self.awaited.len() > MAX_ROSTER_MEMBERS as usize {
            self.awaited.pop_last();
        }
        if decision.is_some() || !is_canonical {
            let Handshake { entry, parent, is_commit, .. } = *handshake;
            let author = match &handshake.purpose {
                Purpose::Decision { author, .. } => Some(author.person().clone()),
                _ => None,
            };
            self.known.push_back(Known { entry, parent, author, is_commit, is_canonical });
            self.known.drain(..self.known.len().saturating_sub(MAX_KNOWN_HANDSHAKES));
        }
        notices
    }

    fn decision(
        &self,
        seq: u64,
        anchor: u64,
        handshake: &Handshake,
        outcome: Outcome<'_>,
    ) -> Option<Decision> {
        let Purpose::Decision { author, sets_first_roles, statement } = &handshake.purpose else {
            return None;
        };
        let last = if seq == Write::QUEUED { self.fold.position } else { seq.saturating_sub(1) };
        let mut seen =
            Seen { position: statement.seen.position.min(last), queued: statement.seen.queued.clone() };
        if statement.acts.is_empty() {
            return None;
        }
        seen.queued.extend(self.ancestors(handshake, anchor));
        if !handshake.is_commit
            && seen.position >= self.roster().horizon
            && self.has_returned(author, &seen, &statement.seen.queued)
        {
            return None;
        }
        let is_repeated = !handshake.is_commit
            && (self.repeats_leave(author.person(), &seen)
                || self.repeats_unjudged_leave(author.person(), &statement.seen));
        let acts = if is_repeated { BTreeSet::new() } else { statement.acts.clone() };
        let is_retired = match outcome {
            Outcome::Lost(AuthorDevice::Retired) => true,
            // A member who has read the leave may have carried it out before the log has it.
            Outcome::Lost(AuthorDevice::Unknown)
                if handshake.is_commit && acts.iter().eq([&Act::Remove(author.person().clone())]) =>
            {
                false
            }
            // A person who is out gets the more telling refusal.
            Outcome::Lost(AuthorDevice::Unknown) => {
                self.roster().admits(author)
                    && !self.tree.devices.contains(author)
                    && !self.awaited.contains(author)
            }
            _ => false,
        };
        let author = match (is_retired, sets_first_roles) {
            (true, _) => Author::Retired(author.clone()),
            (false, true) => Author::Founder(author.clone()),
            (false, false) => Author::Device(author.clone()),
        };
        Some(Decision { entry: handshake.entry, author, acts, seen })
    }

    /// Whether a proposal only repeats a leave that it has seen. It must not override an invitation that has followed the first one.
    fn repeats_leave(&self, person: &Person, seen: &Seen) -> bool {
        let value = self.roster().value(&Register::Member(person.clone()));
        self.has_left(person) && value.writes.iter().all(|write| write.is_in(seen))
    }

    /// Whether a proposal names an earlier one that was too old for this replica. Older replicas have counted that one instead.
    fn repeats_unjudged_leave(&self, person: &Person, stated: &Seen) -> bool {
        let is_named = |of: &Known| {
            !of.is_commit && of.author.as_ref() == Some(person) && stated.queued.contains(&of.entry)
        };
        self.may_lack_decision_on(&Act::Remove(person.clone())) && self.known.iter().any(is_named)
    }

    /// Returns whether a person is a member by an invitation on a lost branch.
    pub fn was_invited_on_branch(&self, person: &Person) -> bool {
        let value = self.roster().value(&Register::Member(person.clone()));
        let is_lost = |entry| self.known.iter().any(|known| known.entry == entry && !known.is_canonical);
        value.allows && value.writes.iter().filter_map(|write| write.entry).any(is_lost)
    }

    /// Whether that invitation has followed a recent proposal to leave.
    fn has_returned_on_branch(&self, person: &Person) -> bool {
        self.was_invited_on_branch(person)
            && self.known.iter().any(|known| !known.is_commit && known.author.as_ref() == Some(person))
    }

    /// Whether the last decision about the device or its owner was refused, and has left them in.
    fn has_outlasted_refusal(&self, device: &Device) -> bool {
        [Register::Member(device.person().clone()), Register::Device(device.clone())].iter().any(|register| {
            let value = self.roster().value(register);
            value.allows && value.writes.iter().all(|write| write.seq < value.decided)
        })
    }

    /// Whether a proposal to leave belongs to an earlier membership. Any member can upload a copy of an old one, and a device that does not
    /// know of its new invitation repeats its own. `stated` is what it has seen apart from its ancestors.
    fn has_returned(&self, device: &Device, seen: &Seen, stated: &BTreeSet<EntryId>) -> bool {
        let value = self.roster().value(&Register::Member(device.person().clone()));
        let is_canonical = |entry| self.known.iter().all(|known| known.entry != entry || known.is_canonical);
        let has_old_leaf = self.awaited.contains(device)
            && self.tree.devices.contains(device)
            && self.has_returned_on_branch(device.person());
        // A proposal names the commit that has added its author, which may be the repair of an earlier invitation. A repeated one also
        // names the earlier proposals.
        let is_named =
            |known: &Known, is_commit| known.is_commit == is_commit && seen.queued.contains(&known.entry);
        let before_welcome = self.known.iter().rev().skip_while(|known| !is_named(known, true));
        let before_welcome = BTreeSet::from_iter(before_welcome.map(|known| known.entry));
        // A repetition has seen no more than the first proposal, whichever state it is made in.
        let since_first =
            self.known.iter().skip_while(|known| known.is_commit || !stated.contains(&known.entry));
        let since_first = BTreeSet::from_iter(since_first.map(|known| known.entry));
        let is_seen = |write: &Write| {
            let is_among = |entries: &BTreeSet<_>| write.entry.is_some_and(|of| entries.contains(&of));
            (write.is_in(seen) && !is_among(&since_first)) || is_among(&before_welcome)
        };
        let is_repeated = self.known.iter().any(|known| is_named(known, false));
        let is_later = |write: &Write| is_repeated || has_old_leaf || write.entry.is_none_or(is_canonical);
        // While an invitation that it has seen still holds, the membership is the same.
        value.allows && value.writes.iter().any(is_later) && !value.writes.iter().any(is_seen)
    }

    /// A state and its ancestors, up to the first that no lost commit has led to.
    pub(super) fn line(&self, state: StateId) -> BTreeSet<StateId> {
        let lost = self.known.iter().filter(|of| of.is_commit && !of.is_canonical);
        let parents: BTreeMap<_, _> = lost.map(|of| (of.entry.as_state(), of.parent)).collect();
        std::iter::successors(Some(state), |at| parents.get(at).copied()).take(MAX_KNOWN_HANDSHAKES).collect()
    }

    /// The decisions that a handshake builds on. Its author has seen their result, even if it joined after them.
    fn ancestors(&self, handshake: &Handshake, anchor: u64) -> BTreeSet<EntryId> {
        let known: BTreeMap<_, _> = self.known.iter().map(|known| (known.entry, known)).collect();
        let line = self.line(handshake.parent);
        let is_ancestor = |entry: &EntryId, seq: u64| match known.get(entry) {
            Some(of) if !of.is_commit && line.contains(&of.parent) => true,
            Some(of) if !of.is_canonical => line.contains(&entry.as_state()),
            _ => seq <= anchor,
        };
        let is_proposal = |entry: &EntryId| known.get(entry).is_some_and(|of| !of.is_commit);
        let ancestors_in = |act: &Act, register: Register| {
            let writes = self.roster().value(&register).writes.into_iter();
            let mut entries: Vec<_> = writes
                .filter_map(|write| write.entry.filter(|entry| is_ancestor(entry, write.seq)))
                .collect();
            // A state does not show its proposals. Whoever decides the same removal has not read them, and has not carried them out.
            let decides_again = !act.allows() && !handshake.is_inferred();
            if handshake.is_commit && (decides_again || !entries.iter().all(is_proposal)) {
                entries.retain(|entry| !is_proposal(entry));
            }
            entries
        };
        let written = handshake
            .acts()
            .flat_map(|act| act.registers().into_iter().flat_map(|register| ancestors_in(act, register)));
        // Only one copy of a repeated decision has written anything.
        let copies = self.repetitions.iter().flat_map(|of| [of.original, of.copy]);
        written
            .chain(copies.filter(|entry| handshake.is_commit && line.contains(&entry.as_state())))
            .collect()
    }

    /// Somebody who is invited again keeps every device that still has a leaf, although the inviter may know only some of them and the
    /// cluster may demand the removal of the others. Must be called before the decision is merged.
    fn await_old_leaves(&mut self, decision: &Decision) {
        let returning = decision.acts.iter().filter_map(|act| match act {
            Act::Invite(person) if !self.holds(act) => Some(person),
            _ => None,
        });
        let returning = BTreeSet::from_iter(returning);
        self.awaited.extend(self.tree.devices.iter().filter(|of| returning.contains(of.person())).cloned());
    }

    /// The cluster may demand the removal of a leaf whatever the roster says, and a winning branch has removed it already.
    fn await_devices(&mut self, decision: &Decision, notices: &[Notice]) {
        for notice in notices {
            if let Notice::Refused { act, reason, .. } = notice
                && !matches!(reason, Refusal::TooOld | Refusal::TooManyDevices)
            {
                self.awaited.extend(self.tree.devices.iter().filter(|device| act.removes(device)).cloned());
            }
        }
        self.awaited.extend(decision.acts.iter().filter_map(|act| match act {
            Act::Admit(device) => Some(device.clone()),
            _ => None,
        }));
    }
}
