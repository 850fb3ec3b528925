//! What the acknowledged calls of a history allow a group to be. It never sees the log, and it does not know in which order sites report.
//!
//! Each question is therefore answered with the set of values that some order could give. Where nothing is contested, that is one value.

use std::collections::BTreeSet;

use group_log::roles::Role;

use super::cast::{ANN, Cast, DeviceId, Person, Place};

/// A set of decisions, one bit for each. Bit 0 is the creation of the group.
type Set = u128;

/// The most decisions that a history can have.
pub(super) const MAX_DECISIONS: usize = Set::BITS as usize;

/// What a call asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Invite(Person),
    Remove(Person),
    Leave,
    SetRole(Person, Role),
    /// Whether members may invite, remove and rename.
    SetRights(bool),
    Rename(usize),
    SignIn,
    SignOut,
    Revoke(DeviceId),
}

/// Something that a decision sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Register {
    Presence(Person),
    Role(Person),
    Device(DeviceId),
    Rights,
    Name,
}

/// The values of each register are listed from the most restrictive one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Value {
    Out,
    In,
    Banned,
    Member,
    Admin,
    NotYet,
    Revoked,
    SignedOut,
    Allowed,
    AdminsOnly,
    Everybody,
    Named(usize),
}

/// The decisions that a gateway has. After a contact that has ended early, the test cannot tell which have crossed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Knowledge {
    sure: Set,
    /// Includes `sure`.
    maybe: Set,
}

impl Knowledge {
    pub(super) const AT_START: Self = Self { sure: 1, maybe: 1 };
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Decision {
    pub(super) author: DeviceId,
    pub(super) change: Change,
    /// The first of them is the point of the call.
    pub(super) writes: Vec<(Register, Value)>,
    knew: Knowledge,
    /// It was acknowledged, and the group was not yet as it asked. Other calls may or may not have an effect.
    is_made: bool,
    /// A gateway with a quorum has accepted it.
    is_final: bool,
    /// What the log had for certain, when this decision could first reach it from a place that was cut off.
    behind: Set,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Ledger {
    owners: Vec<Person>,
    decisions: Vec<Decision>,
    /// What the cluster knows, and with it every gateway that is connected.
    cluster: Knowledge,
    /// By place, for those that are cut off.
    cut_off: [Option<Knowledge>; Place::ALL.len()],
    /// Calls without an answer. Their clients go on trying, so they can take effect anywhere at any time.
    unanswered: Set,
}

/// The group as it can be for somebody who has all of `knows.sure`, and any part of `knows.maybe`.
pub(super) struct View<'l> {
    ledger: &'l Ledger,
    knows: Knowledge,
    /// Decisions that count in every order.
    certain: Set,
    /// Decisions that count in no order.
    refused: Set,
}

fn bit(index: usize) -> Set {
    1 << index
}

fn has(set: Set, index: usize) -> bool {
    set & bit(index) != 0
}

impl Decision {
    fn value(&self, register: Register) -> Option<Value> {
        self.writes.iter().find(|(written, _)| *written == register).map(|(_, value)| *value)
    }
}

impl Ledger {
    pub(super) fn new(cast: &Cast) -> Self {
        let rights =
            if cast.members_have_rights == Some(false) { Value::AdminsOnly } else { Value::Everybody };
        let mut writes = vec![(Register::Name, Value::Named(0)), (Register::Rights, rights)];
        for person in Person::all() {
            let presence = if cast.members.contains(&person) { Value::In } else { Value::Out };
            let role = if cast.admins.contains(&person) { Value::Admin } else { Value::Member };
            writes.extend([(Register::Presence(person), presence), (Register::Role(person), role)]);
        }
        for device in cast.devices() {
            let value = if cast.home(device).is_some() { Value::Allowed } else { Value::NotYet };
            writes.push((Register::Device(device), value));
        }
        let knew = Knowledge { sure: 0, maybe: 0 };
        let creation = Decision {
            author: ANN,
            change: Change::Rename(0),
            writes,
            knew,
            is_made: true,
            is_final: true,
            behind: 0,
        };
        Self {
            owners: cast.devices().map(|device| cast.owner(device)).collect(),
            decisions: vec![creation],
            cluster: Knowledge::AT_START,
            cut_off: Default::default(),
            unanswered: 0,
        }
    }

    pub(super) fn is_cut_off(&self, place: Place) -> bool {
        self.cut_off[place as usize].is_some()
    }

    pub(super) fn knowledge(&self, place: Place) -> Knowledge {
        let Knowledge { sure, maybe } = self.cut_off[place as usize].unwrap_or(self.cluster);
        Knowledge { sure, maybe: maybe | self.unanswered }
    }

    fn knowledge_mut(&mut self, place: Place) -> &mut Knowledge {
        self.cut_off[place as usize].as_mut().unwrap_or(&mut self.cluster)
    }

    pub(super) fn cut(&mut self, place: Place) {
        self.cut_off[place as usize].get_or_insert(self.cluster);
    }

    pub(super) fn heal(&mut self, place: Place) {
        if let Some(Knowledge { sure, maybe }) = self.cut_off[place as usize].take() {
            self.may_report(maybe);
            self.cluster.sure |= sure;
        }
    }

    fn may_report(&mut self, set: Set) {
        let new = set & !self.cluster.maybe & !self.unanswered;
        for (_, decision) in self.decisions.iter_mut().enumerate().filter(|(index, _)| has(new, *index)) {
            decision.behind = self.cluster.sure;
        }
        self.cluster.maybe |= set;
    }

    /// A name is a message, and is reported behind all changes. It is lost with a revoked device or a ban. After an eviction only its author can
    /// deliver it, and needs the permission for that.
    pub(super) fn doubt_names(
        &mut self,
        place: Place,
        was_evicted: bool,
        is_running: impl Fn(DeviceId) -> bool,
    ) {
        let unreported = self.knowledge(place).maybe & !self.cluster.sure;
        let is_lost = |(_, Decision { author, change, knew, .. }): &(usize, &Decision)| {
            let since = self.ever_since(*knew);
            let can_resend = since.permits(*author, *change) == Some(true) && is_running(*author);
            matches!(change, Change::Rename(_))
                && ((was_evicted && !can_resend)
                    || since.is(Register::Device(*author), Value::Revoked) != Some(false)
                    || since.is(Register::Role(self.owners[author.0]), Value::Banned) != Some(false))
        };
        let lost: Vec<_> = self.among(unreported).filter(is_lost).map(|(index, _)| index).collect();
        lost.into_iter().for_each(|index| self.decisions[index].is_made = false);
    }

    pub(super) fn has_name_in_doubt(&self) -> bool {
        self.decisions.iter().any(|of| matches!(of.change, Change::Rename(_)) && !of.is_made)
    }

    /// Any part of what one place knows may have reached the other.
    pub(super) fn leak(&mut self, from: Place, to: Place) {
        let set = self.knowledge(from).maybe;
        match &mut self.cut_off[to as usize] {
            Some(knowledge) => knowledge.maybe |= set,
            None => self.may_report(set),
        }
    }

    /// A device has gone from an evicted gateway to another one. It repeats its request to leave there, ahead of its earlier decisions.
    pub(super) fn repeat_leave(&mut self, device: DeviceId) {
        let unreported = self
            .among(!self.cluster.sure)
            .filter(|(_, of)| (of.author, of.change) == (device, Change::Leave));
        let leaves = unreported.fold(0, |leaves, (index, _)| leaves | bit(index));
        self.unanswered |= leaves;
    }

    /// Notes a call that was not refused.
    pub(super) fn record(&mut self, author: DeviceId, place: Place, change: Change, is_acknowledged: bool) {
        let (index, writes, mut knew) =
            (self.decisions.len(), self.writes(author, change), self.knowledge(place));
        let (register, value) = writes[0];
        let is_made = is_acknowledged && !self.at(place).values(register).contains(&value);
        if is_acknowledged {
            let here = self.knowledge_mut(place);
            here.sure |= bit(index);
            here.maybe |= bit(index);
        } else {
            self.unanswered |= bit(index);
            knew.maybe = !bit(index);
        }
        self.decisions.push(Decision {
            author,
            change,
            writes,
            knew,
            is_made,
            is_final: !self.is_cut_off(place),
            behind: 0,
        });
    }

    pub(super) fn writes(&self, author: DeviceId, change: Change) -> Vec<(Register, Value)> {
        let out =
            |person| vec![(Register::Presence(person), Value::Out), (Register::Role(person), Value::Member)];
        match change {
            Change::Invite(person) => vec![(Register::Presence(person), Value::In)],
            Change::Remove(person) => out(person),
            Change::Leave => out(self.owners[author.0]),
            Change::SetRole(person, Role::Banned) => {
                vec![(Register::Role(person), Value::Banned), (Register::Presence(person), Value::Out)]
            }
            Change::SetRole(person, Role::Admin) => vec![(Register::Role(person), Value::Admin)],
            Change::SetRole(person, _) => vec![(Register::Role(person), Value::Member)],
            Change::SetRights(true) => vec![(Register::Rights, Value::Everybody)],
            Change::SetRights(false) => vec![(Register::Rights, Value::AdminsOnly)],
            Change::Rename(number) => vec![(Register::Name, Value::Named(number))],
            Change::SignIn => vec![(Register::Device(author), Value::Allowed)],
            Change::SignOut => vec![(Register::Device(author), Value::SignedOut)],
            Change::Revoke(device) => vec![(Register::Device(device), Value::Revoked)],
        }
    }

    /// The group as a place has it now.
    pub(super) fn at(&self, place: Place) -> View<'_> {
        let knows = self.knowledge(place);
        View { ledger: self, knows, certain: self.certain(knows.maybe), refused: 0 }
    }

    /// The group after all reports, without the decisions whose authors had lost the permission in the log before them.
    pub(super) fn at_end(&self) -> View<'_> {
        let end = self.at(Place::Shore);
        let reported = self.among(Set::MAX).filter(|(_, decision)| decision.behind != 0);
        let refused = reported.fold(0, |refused, (index, decision)| {
            // A name is a message, and is reported behind the later changes too.
            let is_name = matches!(decision.change, Change::Rename(_));
            let maybe = if is_name { !bit(index) } else { self.not_after(index, Set::MAX) };
            let knows = Knowledge { sure: decision.behind, maybe };
            let permits = View { knows, refused, ..end }.permits(decision.author, decision.change);
            refused | Set::from(permits == Some(false)) << index
        });
        View { refused, ..end }
    }

    /// The group as somebody had it who knew this, without the decisions that may have been voided since.
    pub(super) fn in_hindsight(&self, knows: Knowledge) -> View<'_> {
        View { ledger: self, knows, certain: self.certain(Set::MAX), refused: 0 }
    }

    /// Everything that the group has been, anywhere, since somebody knew this.
    pub(super) fn ever_since(&self, knows: Knowledge) -> View<'_> {
        self.in_hindsight(Knowledge { maybe: Set::MAX, ..knows })
    }

    /// Whether each decision was made in full knowledge of the earlier ones.
    pub(super) fn is_sequential(&self) -> bool {
        self.unanswered == 0
            && self.among(Set::MAX).all(|(index, decision)| decision.knew.sure == bit(index) - 1)
    }

    /// Decisions that were made, and that no other has replaced knowingly. Each has to hold, or to be reported.
    pub(super) fn unreplaced(&self) -> impl Iterator<Item = &Decision> {
        let stands = |(index, decision): &(usize, &Decision)| {
            decision.is_made && !self.may_be_replaced(*index, decision.writes[0].0, Set::MAX)
        };
        self.among(!1).filter(stands).map(|(_, decision)| decision)
    }

    pub(super) fn is_demotion(&self, decision: &Decision) -> bool {
        let (register, value) = decision.writes[0];
        value == Value::Member && self.in_hindsight(decision.knew).values(register).contains(&Value::Admin)
    }

    /// Whether a device may still be trying to make a change.
    pub(super) fn has_unanswered(&self, device: DeviceId) -> bool {
        self.among(self.unanswered).any(|(_, of)| of.author == device && of.change != Change::SignIn)
    }

    /// Whether a device may know of a removal that it cannot repeat at a place that lacks its state: the log has not decided it, or the
    /// gateway would demand a permission. A connected gateway lacks only a state with a device that its site has not reported.
    pub(super) fn may_be_unable_to_remove(&self, device: DeviceId, place: Place) -> bool {
        let (Knowledge { sure, maybe }, view) = (self.knowledge(place), self.at(place));
        let removed = |write: &(Register, Value)| match *write {
            (Register::Presence(person), Value::Out) => Some(person),
            (Register::Device(gone), Value::Revoked | Value::SignedOut) => Some(self.owners[gone.0]),
            _ => None,
        };
        let here = View { knows: Knowledge { sure, maybe: sure }, ..view };
        (self.is_cut_off(place) || self.among(maybe & !sure).any(|(_, of)| of.change == Change::SignIn))
            && self.among(maybe & !sure).any(|(_, of)| {
                let is_blocked =
                    |person| !of.is_final || here.permits(device, Change::Remove(person)) != Some(true);
                of.writes.iter().filter_map(removed).any(is_blocked)
            })
    }

    /// Whether a device may have got its leaf on the other side of a partition. The gateway then has no state with it.
    pub(super) fn may_be_unknown_at(&self, device: DeviceId, place: Place) -> bool {
        let Knowledge { sure, maybe } = self.knowledge(place);
        let adds = |of: &Decision| {
            of.change == Change::Invite(self.owners[device.0])
                || (of.author, of.change) == (device, Change::SignIn)
        };
        self.among(maybe & !sure).any(|(_, of)| adds(of))
    }

    /// Whether a device's person was invited by somebody who may not have known of that device. It then has to join by itself.
    pub(super) fn was_invited_without(&self, device: DeviceId) -> bool {
        let invitation = Change::Invite(self.owners[device.0]);
        let mut sign_ins =
            self.among(Set::MAX).filter(|(_, of)| of.author == device && of.change == Change::SignIn);
        sign_ins.any(|(index, _)| {
            self.among(Set::MAX).any(|(_, of)| of.change == invitation && !has(of.knew.sure, index))
        })
    }

    pub(super) fn len(&self) -> usize {
        self.decisions.len() - 1
    }

    fn among(&self, set: Set) -> impl Iterator<Item = (usize, &Decision)> + Clone {
        self.decisions.iter().enumerate().filter(move |(index, _)| has(set, *index))
    }

    fn may_be_replaced(&self, index: usize, register: Register, by: Set) -> bool {
        self.among(by).any(|(_, other)| other.value(register).is_some() && has(other.knew.maybe, index))
    }

    /// The other decisions of `scope` that can come before this one. A call without an answer can take effect at another gateway.
    fn not_after(&self, index: usize, scope: Set) -> Set {
        let later = self.among(scope & !self.unanswered).filter(|(_, other)| has(other.knew.sure, index));
        later.fold(scope & !bit(index), |others, (later, _)| others & !bit(later))
    }

    /// The decisions whose authors have the permission in every order of `scope` that keeps what each of them knew.
    fn certain(&self, scope: Set) -> Set {
        self.among(scope).filter(|(_, decision)| decision.is_made).fold(0, |certain, (index, decision)| {
            let knows = Knowledge { sure: decision.knew.sure, maybe: self.not_after(index, scope) };
            let before = View { ledger: self, knows, certain, refused: 0 };
            let counts = decision.is_final || before.permits(decision.author, decision.change) == Some(true);
            certain | Set::from(counts) << index
        })
    }
}

impl View<'_> {
    /// A decision replaces the values that it has seen. Of those that remain, the most restrictive holds, or any name.
    pub(super) fn values(&self, register: Register) -> BTreeSet<Value> {
        let Self { ledger, knows, certain, refused } = *self;
        let writers = |set| {
            ledger
                .among(set)
                .filter_map(move |(index, decision)| Some((index, decision, decision.value(register)?)))
        };
        let is_ruled_out = |index: usize, value: Value| {
            writers(knows.sure & certain).any(|(other, decision, other_value)| {
                let prevails = register != Register::Name && other_value < value;
                // A removal takes away a role, and lifts no ban.
                let keeps_ban = value == Value::Banned && !matches!(decision.change, Change::SetRole(..));
                has(decision.knew.sure, index) && !keeps_ban
                    || prevails && !ledger.may_be_replaced(other, register, knows.maybe)
            })
        };
        let possible =
            writers(knows.maybe & !refused).filter(|(index, _, value)| !is_ruled_out(*index, *value));
        possible.map(|(_, _, value)| value).collect()
    }

    /// Whether a register has this value, or `None` if that depends on the order.
    pub(super) fn is(&self, register: Register, value: Value) -> Option<bool> {
        let values = self.values(register);
        if values.contains(&value) { (values.len() == 1).then_some(true) } else { Some(false) }
    }

    /// Whether a device is in the group in every order.
    pub(super) fn has_stayed(&self, device: DeviceId) -> bool {
        self.is(Register::Presence(self.ledger.owners[device.0]), Value::In) == Some(true)
            && self.is(Register::Device(device), Value::Allowed) == Some(true)
    }

    /// Whether a device may make a change, or `None` if that depends on the order.
    pub(super) fn permits(&self, author: DeviceId, change: Change) -> Option<bool> {
        let person = self.ledger.owners[author.0];
        let has_role = |person, role| self.is(Register::Role(person), role);
        let is_in = |person| self.is(Register::Presence(person), Value::In);
        let (is_admin, members_may) =
            (has_role(person, Value::Admin), self.is(Register::Rights, Value::Everybody));
        let has_right = match change {
            Change::SignIn | Change::SignOut | Change::Revoke(_) => return Some(true),
            Change::Leave => Some(true),
            Change::Rename(_) => or(is_admin, members_may),
            Change::Invite(other) => and(or(is_admin, members_may), not(has_role(other, Value::Banned))),
            Change::Remove(other) => or(is_admin, and(members_may, not(has_role(other, Value::Admin)))),
            Change::SetRole(other, Role::Admin) => and(is_admin, is_in(other)),
            Change::SetRole(..) | Change::SetRights(_) => is_admin,
        };
        // A device whose sign-in got no answer may have joined all the same.
        let is_trusted =
            self.values(Register::Device(author)).is_disjoint(&[Value::Revoked, Value::SignedOut].into());
        and(and(is_in(person), is_trusted.then_some(true)), has_right)
    }
}

fn not(a: Option<bool>) -> Option<bool> {
    a.map(|a| !a)
}

fn and(a: Option<bool>, b: Option<bool>) -> Option<bool> {
    if a == Some(false) || b == Some(false) { Some(false) } else { a.and(b) }
}

fn or(a: Option<bool>, b: Option<bool>) -> Option<bool> {
    not(and(not(a), not(b)))
}
