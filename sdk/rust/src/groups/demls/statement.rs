//! What an own handshake says about itself in its `authenticated_data`: its decisions, or that it is a repair.

use std::collections::BTreeSet;

use group_log::{
    ClientId, EntryId, StateId,
    flags::Flags,
    merge::{Act, Author, Device, Person, Purpose, Replica, Seen, SignedStatement, Statement, Tree},
    roles::{Right, Rights, Role},
};
use openmls::prelude::MlsGroup;
use openmls_traits::signatures::Signer;
use prost::Message;

use super::{roster::tree_of, work::BranchWork};
use crate::{
    error::Error,
    groups::common::{Draft, Plan, devices, identity::Identity, roles},
    model::{MemberId, RoleChange, backlog::Backlogs},
};

/// The acts of a removal, among the `known` devices. A person goes with their last device.
fn removals(remove: &[&MemberId], known: &BTreeSet<&Device>) -> Vec<Act> {
    let clients: BTreeSet<_> = remove.iter().map(|id| &id.0[..]).collect();
    let (gone, kept): (Vec<&Device>, Vec<_>) =
        known.iter().partition(|of| clients.contains(of.client().as_bytes()));
    let staying: BTreeSet<_> = kept.into_iter().map(Device::person).collect();
    let of_devices = gone.into_iter().map(|device| match staying.contains(device.person()) {
        true => Act::Exclude(device.clone()),
        false => Act::Remove(device.person().clone()),
    });
    of_devices.chain(remove.iter().filter_map(|id| Person::named(id.person()?)).map(Act::Remove)).collect()
}

pub(super) fn role_acts(change: &RoleChange) -> Vec<Act> {
    match change {
        RoleChange::MemberRights(bits) => Right::ALL
            .map(|right| if Rights(*bits).has(right) { Act::Grant(right) } else { Act::Withhold(right) })
            .into(),
        RoleChange::Assign(person, role) => match (Person::named(&person.0), Role::from_index(*role)) {
            (None, _) => Vec::new(),
            (Some(person), Some(Role::Banned)) => vec![Act::Ban(person)],
            (Some(person), Some(Role::Admin)) => vec![Act::Unban(person.clone()), Act::Promote(person)],
            (Some(person), _) => vec![Act::Unban(person.clone()), Act::Demote(person)],
        },
    }
}

fn author(tree: &Tree, me: &ClientId) -> Author {
    Author::Founder(tree.device_of(me).cloned().unwrap_or_else(|| Device::new(me.clone(), 0)))
}

impl BranchWork<'_> {
    /// The removals and roles that a draft decides. The tree may agree with them already, while the roster does not.
    pub(crate) fn decisions(&self, draft: &Draft, me: &ClientId) -> Result<BTreeSet<Act>, Error> {
        let remove: Vec<_> = draft.intent.remove.iter().filter(|id| !draft.intent.adds(id)).collect();
        if !draft.is_decision || (remove.is_empty() && draft.role_changes.is_empty()) {
            return Ok(BTreeSet::new());
        }
        let Some(outlook) = self.outlook()? else { return Ok(BTreeSet::new()) };
        let tree = self.look(tree_of)?;
        let known = tree.devices.iter().chain(outlook.awaited()).collect();
        let mut wanted = removals(&remove, &known);
        // Leaving is one decision. Otherwise its first part, the removal of the other devices, could count without the rest.
        if self.intents.removes_devices_to_leave(&remove) {
            let own = Person::of(me);
            wanted.retain(|act| !matches!(act, Act::Exclude(device) if *device.person() == own));
            wanted.push(Act::Remove(own));
        }
        wanted.extend(draft.role_changes.iter().flat_map(role_acts));
        wanted.extend(
            (tree.roles.is_none() && !draft.role_changes.is_empty()).then(|| Act::Promote(Person::of(me))),
        );

        let is_own =
            |purpose: &Purpose| matches!(purpose, Purpose::Decision { author, .. } if author.client() == me);
        let stated: BTreeSet<_> =
            self.undecided_handshakes().filter(|of| is_own(&of.purpose)).flat_map(|of| of.acts()).collect();
        let (author, in_force, mut acts) = (author(&tree, me), Replica::new(0, tree), BTreeSet::new());
        for act in wanted {
            let changes_tree = match &act {
                Act::Exclude(device) => in_force.tree().devices.contains(device),
                act => !in_force.holds(act),
            };
            // Another member's undecided act may yet be refused, and one that the roster lacks may yet count.
            let is_in_doubt = outlook.is_undecided(&act) || self.fork.seen().next().is_some();
            let is_needed = !outlook.holds(&act) || (is_in_doubt && !stated.contains(&act));
            // The group may only seem to be as the user wants it, because a decision from before this client joined awaits its repair.
            let may_be_needed = draft.is_new && outlook.may_lack_decision_on(&act);
            match outlook.roster().check_authority(&author, &act) {
                Err(refusal) if !changes_tree && is_needed => return Err(roles::refused(refusal)),
                permitted if changes_tree || ((is_needed || may_be_needed) && permitted.is_ok()) => {
                    _ = acts.insert(act)
                }
                _ => {}
            }
        }
        let heir = self.fork.heir.as_ref().and_then(|heir| Person::named(&heir.0));
        if heir.is_some_and(|heir| acts.contains(&Act::Promote(heir))) {
            acts.insert(Act::succession_of(Person::of(me)));
        }
        Ok(acts)
    }

    /// The `authenticated_data` of the commit that carries out `plan` in the state `parent`. `acts` are the draft's [decisions](Self::decisions).
    pub(super) fn authenticated_data(
        &self,
        (parent, mls): (StateId, &MlsGroup),
        (draft, plan, flags): (&Draft, &Plan, Flags),
        mut acts: BTreeSet<Act>,
        me: &Identity,
    ) -> Result<Vec<u8>, Error> {
        let added: Vec<_> = plan.added_devices().collect();
        if acts.is_empty()
            && added.is_empty()
            && plan.removed.is_empty()
            && draft.repairs.is_none()
            && !mls.has_pending_proposals()
        {
            return self.list_predecessors(&parent);
        }
        let Some(outlook) = self.outlook()? else { return Ok(flags.encode()) };
        if draft.is_decision && !added.is_empty() {
            let tree = tree_of(mls);
            let (author, members) = (author(&tree, me.client_id()), BTreeSet::from_iter(tree.people()));
            for device in &added {
                let (invite, is_own) =
                    (Act::Invite(device.person().clone()), *device.person() == Person::of(me.client_id()));
                let is_member = members.contains(device.person()) && outlook.holds(&invite);
                // Any member may bring in the current device of another, which decides nothing.
                let decides =
                    !is_own && (!is_member || outlook.roster().check_authority(&author, &invite).is_ok());
                acts.extend(decides.then_some(invite));
                acts.extend((decides || is_own).then(|| Act::Admit(device.clone())));
            }
        }
        let is_unjustified = |(leaf, device): (_, Device)| {
            plan.removed.contains_key(&leaf)
                && !outlook.excludes(&device)
                && added.iter().all(|new| new.client() != device.client())
        };
        let mut statement = outlook.statement(acts);
        // A new member cannot read earlier branches, and takes over what this client has seen of them.
        if !added.is_empty() || statement.acts.iter().any(Act::allows) {
            statement.seen.queued.extend(self.seen_restrictions());
        }
        draft.original.into_iter().for_each(|original| statement.repeat(original));
        let is_in_log = self.fork.current() == Some(parent)
            && self.undecided_handshakes().all(|of| of.acts().next().is_none());
        let is_justified = !statement.acts.is_empty() || (is_in_log && !devices(mls).any(is_unjustified));
        statement.seen.position = if is_justified { self.record.seq } else { 0 };

        let lists = self.backlog_of_commit(plan, &statement.acts, me.client_id())?;
        // Older clients do not find flags beside a list. The log has the lists of the removals that it has decided.
        let has_lists = !lists.is_empty()
            && (flags == Flags::default()
                || (draft.repairs.is_some() && !flags.has(Flags::REPEATS_REMOVALS)));
        let hands_over = flags == Flags::default() && !statement.seen.queued.is_empty();
        if statement.acts.is_empty() && !has_lists && !hands_over {
            return Ok(flags.encode_repair(statement.seen.position));
        }
        self.sign(statement, &lists, parent, me)
    }

    /// The `authenticated_data` of a proposal to leave the state `parent`.
    pub(super) fn authenticated_data_to_leave(
        &self,
        parent: StateId,
        me: &Identity,
    ) -> Result<Vec<u8>, Error> {
        let acts = [Act::Remove(Person::of(me.client_id()))].into();
        // A Welcome ends an earlier request to leave, so even a repeated proposal knows of the last one.
        let welcome = self.fork.welcome.map(|welcome| StateId(welcome.state));
        let mut queued = BTreeSet::from_iter(welcome.map(EntryId::from));
        // A promotion that it has read is replaced, and not overridden. One that follows a new invitation is not meant.
        if let Some(outlook) =
            self.outlook()?.filter(|outlook| !outlook.awaits(me.client_id()) || welcome.is_some())
        {
            queued.extend(outlook.promotions_of(&Person::of(me.client_id())));
        }
        // It names the earlier proposals of the same request, so that it overrides no invitation which has replaced those.
        queued.extend(self.fork.proposals_to_leave());
        let seen = Seen { position: self.anchor(&parent), queued };
        self.sign(Statement { acts, seen }, &self.backlog_to_leave(me.client_id())?, parent, me)
    }

    fn sign(
        &self,
        statement: Statement,
        lists: &Backlogs,
        parent: StateId,
        me: &Identity,
    ) -> Result<Vec<u8>, Error> {
        let signature = me.signer().sign(&statement.to_be_signed(&self.group, &parent, me.client_id()));
        let signature = signature.map_err(|e| Error::mls("signing a decision", format!("{e:?}")))?.into();
        Ok(SignedStatement { statement, signature }.authenticated_data(&lists.encode_to_vec()))
    }
}
