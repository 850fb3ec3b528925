//! Tries every short sequence of calls and mishaps on the queue and the order of work, against a model of a group without cryptography.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use group_log::{StateId, roles::Role};

use super::*;
use crate::model::Committed;

const MAL: &[u8] = b"mal";
const ZOE: &[u8] = b"zoe";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    Remove(&'static [u8]),
    Ban(&'static [u8]),
    Invite(&'static [u8]),
    Send,
    /// The client works until it has submitted one commit, which has this fate.
    Work(Fate),
    BranchWins,
    BranchLoses,
    Void,
    Resync,
    Restart,
    DirectoryFails,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Accepted,
    Provisional,
    Lost,
    NoAnswer,
}

const EVENTS: [Event; 16] = [
    Event::Remove(MAL),
    Event::Ban(MAL),
    Event::Invite(MAL),
    Event::Invite(ZOE),
    Event::Remove(ZOE),
    Event::Send,
    Event::Work(Fate::Accepted),
    Event::Work(Fate::Provisional),
    Event::Work(Fate::Lost),
    Event::Work(Fate::NoAnswer),
    Event::BranchWins,
    Event::BranchLoses,
    Event::Void,
    Event::Resync,
    Event::Restart,
    Event::DirectoryFails,
];

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Group {
    members: BTreeSet<&'static [u8]>,
    banned: BTreeSet<&'static [u8]>,
}

#[derive(Debug, Clone)]
struct World {
    queue: Queue,
    next_id: u64,
    epoch: u8,
    /// The state that the client acts in.
    current: Group,
    pending: Option<(StateId, Group)>,
    /// The head of the log and the states of the branch, if the client stands on one.
    branch: Option<(Group, Vec<StateId>)>,
    /// The state before the commits that can still be voided.
    before_voidable: Option<Group>,
    outbox: Vec<u64>,
    is_directory_down: bool,
    /// What the user has asked for last: whether each person is to be a member.
    wishes: BTreeMap<&'static [u8], bool>,
    bans: BTreeSet<&'static [u8]>,
    /// A planted fault: a resync forgets what was done on a branch.
    is_forgetful: bool,
}

fn person(name: &[u8]) -> Target {
    Target::Person(MemberId(name.into()))
}

fn name_of(target: &Target) -> &'static [u8] {
    if target.covers(MAL) { MAL } else { ZOE }
}

impl World {
    fn new(is_forgetful: bool) -> Self {
        World {
            queue: Queue::default(),
            next_id: 1,
            epoch: 0,
            current: Group { members: [MAL].into(), banned: BTreeSet::new() },
            pending: None,
            branch: None,
            before_voidable: None,
            outbox: Vec::new(),
            is_directory_down: false,
            wishes: BTreeMap::new(),
            bans: BTreeSet::new(),
            is_forgetful,
        }
    }

    fn call(&mut self, action: Action, name: &'static [u8], is_member: bool) {
        self.queue.push(self.next_id, Origin::User, true, vec![action]);
        self.queue.attend([self.next_id]);
        self.wishes.insert(name, is_member);
        self.next_id += 1;
    }

    fn situation(&self) -> Situation {
        let first = |id: &u64| FirstItem {
            id: *id,
            is_encrypted: false,
            is_proposal: false,
            is_repeated_name: false,
            precedes_removals: false,
        };
        Situation {
            standing: Standing::Member,
            log: Log::Fresh,
            gateway: super::GatewayState::Current,
            has_pending: self.pending.is_some(),
            is_submitting: false,
            owed: Removals::None,
            excluded: Removals::None,
            is_incomplete: false,
            is_repair_decided: false,
            revoked: RevokedMembers::Absent,
            first_item: self.outbox.first().map(first),
            has_proposals: false,
            commits_proposals: true,
            is_leaving: false,
            is_deserted: false,
            is_empty: false,
            is_directory_down: self.is_directory_down,
            has_waited: true,
        }
    }

    fn depart(&mut self, next: &Group, cause: Cause, is_final: bool) {
        if let Some(departed) = Departed::between(&self.current.members, &next.members) {
            self.queue.depart(&departed, cause, is_final);
        }
    }

    fn resync(&mut self, into: Group) {
        if self.is_forgetful {
            self.queue.complete(
                &self.queue.keys(|row| row.provisional_in().is_some()),
                &Committed::NothingToDo,
                None,
            );
        }
        self.queue.resync();
        self.depart(&into, Cause::Resync, true);
        (self.current, self.pending, self.branch) = (into, None, None);
    }

    fn build(&mut self, keys: &[Key]) {
        let mut next = self.current.clone();
        for row in self.queue.queued(keys).cloned().collect::<Vec<_>>() {
            match (&row.action, row.action.removes()) {
                (Action::Invite(invite), _) if next.banned.contains(name_of(&invite.target)) => {
                    return self.queue.fail(&[row.key()], crate::Error::Invalid("banned".into()));
                }
                (Action::Invite(invite), _) => _ = next.members.insert(name_of(&invite.target)),
                (action, Some(target)) => {
                    next.members.remove(name_of(&target));
                    next.banned.extend(matches!(action, Action::Roles(_)).then(|| name_of(&target)));
                }
                _ => {}
            }
        }
        if next == self.current {
            let tip = self.branch.as_ref().and_then(|(_, states)| states.last());
            let kept_as = tip.map(|state| State::Provisional(state.0));
            let kept_as =
                kept_as.or(self.before_voidable.is_some().then_some(State::Voidable(self.epoch.into())));
            return self.queue.complete(keys, &Committed::NothingToDo, kept_as);
        }
        self.epoch += 1;
        self.queue.set_state(keys, State::InCommit([self.epoch; 32]));
        self.pending = Some((StateId([self.epoch; 32]), next));
    }

    fn submit(&mut self, fate: Fate) {
        let Some((state, next)) = self.pending.take_if(|_| fate != Fate::NoAnswer) else { return };
        if fate == Fate::Lost {
            return self.queue.lose_commit(state, false);
        }
        let is_final = fate == Fate::Accepted && self.branch.is_none();
        self.depart(&next, Cause::Commit, is_final);
        let before = std::mem::replace(&mut self.current, next);
        let kept_as = if is_final {
            self.before_voidable.get_or_insert(before);
            State::Voidable(self.epoch.into())
        } else {
            // A group has branches or voids, never both.
            self.queue.confirm_epoch(u64::MAX, b"bob");
            self.before_voidable = None;
            self.branch.get_or_insert((before, Vec::new())).1.push(state);
            State::Provisional(state.0)
        };
        self.queue.complete(&self.queue.in_commit(state), &Committed::NothingToDo, Some(kept_as));
    }

    /// Returns whether the client has nothing left to do.
    fn work(&mut self, fate: Fate) -> Result<bool, String> {
        for _ in 0..32 {
            let step = next_step(&self.situation(), &self.queue, Goal::Everything);
            let submitting = Situation { is_submitting: true, ..self.situation() };
            let meanwhile = next_step(&submitting, &self.queue, Goal::Everything);
            if meanwhile != if step == Step::Send { Step::Send } else { Step::AwaitResponse } {
                return Err(format!("{step:?} becomes {meanwhile:?} while another run submits a commit"));
            }
            match step {
                Step::Done => return Ok(true),
                Step::Prepare(_) if self.is_directory_down => return Ok(false),
                Step::Prepare(keys) => {
                    for key in keys {
                        let Some(Action::Invite(invite)) = self.queue.action_mut(key) else { unreachable!() };
                        let invitee = Invitee { client_id: invite.target.id().clone(), key_package: vec![1] };
                        invite.leaves.push(NewLeaf { invitee, replaces: false });
                    }
                }
                Step::Commit(keys) => self.build(&keys),
                Step::Submit => {
                    self.submit(fate);
                    return Ok(false);
                }
                Step::Send => {
                    self.outbox.remove(0);
                    let is_unwanted =
                        |name: &&[u8]| self.wishes.get(name) == Some(&false) || self.bans.contains(name);
                    if self.current.members.iter().any(is_unwanted) {
                        return Err("a message has overtaken a removal".into());
                    }
                }
                other => return Err(format!("unexpected step {other:?}")),
            }
        }
        Err("the loop does not end".into())
    }

    fn apply(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Remove(name) => self.call(Action::Remove(person(name)), name, false),
            Event::Ban(name) => {
                self.bans.insert(name);
                self.call(
                    Action::Roles(RoleChange::Assign(MemberId(name.into()), Role::Banned as u8)),
                    name,
                    false,
                );
            }
            Event::Invite(name) => self.call(Action::invite(person(name), false), name, true),
            Event::Send => {
                self.outbox.push(self.next_id);
                self.next_id += 1;
            }
            Event::Work(fate) => _ = self.work(fate)?,
            Event::BranchWins => self
                .branch
                .take()
                .into_iter()
                .flat_map(|(_, states)| states)
                .for_each(|state| self.queue.confirm_branch(state)),
            Event::BranchLoses => {
                let Some((head, _)) = self.branch.take() else { return Ok(()) };
                self.submit(Fate::Lost);
                self.queue.repeat(|row| row.provisional_in().is_some());
                self.current = head;
            }
            Event::Void => {
                let Some(before) = self.before_voidable.take() else { return Ok(()) };
                self.queue.repeat(|row| matches!(row.state, State::Voidable(_)));
                self.resync(before);
            }
            Event::Resync => {
                self.resync(self.branch.as_ref().map_or(&self.current, |(head, _)| head).clone())
            }
            Event::Restart => {
                let stored = serde_json::to_vec(self.queue.rows()).unwrap();
                self.queue = Queue::new(serde_json::from_slice(&stored).unwrap());
            }
            Event::DirectoryFails => self.is_directory_down = true,
        }
        self.queue.take_ended();
        Ok(())
    }

    /// The network heals, and the client works until it is done.
    fn check_end(mut self) -> Result<(), String> {
        self.is_directory_down = false;
        self.apply(Event::BranchWins)?;
        if !(0..16).try_fold(false, |_, _| self.work(Fate::Accepted))? || self.queue.open().next().is_some() {
            return Err("work is left".into());
        }
        let is_granted = |(name, is_member): (&&[u8], &bool)| {
            self.current.members.contains(name) == (*is_member && !self.bans.contains(name))
        };
        match self.wishes.iter().all(is_granted) && self.current.banned == self.bans && self.outbox.is_empty()
        {
            true => Ok(()),
            false => Err(format!("the group has ended as {:?}", self.current)),
        }
    }
}

/// Returns how many different states there are, or the first sequence that breaks a promise.
fn search(start: World, depth: usize) -> Result<usize, String> {
    let (mut seen, mut level) = (HashSet::new(), vec![(start, Vec::new())]);
    for _ in 0..depth {
        let mut next = Vec::new();
        for (world, path) in &level {
            for event in EVENTS {
                let (mut world, path) = (world.clone(), [&path[..], &[event]].concat());
                let broken = |why| format!("{why} after {path:?}");
                world.apply(event).map_err(broken)?;
                // More calls only repeat what three show.
                if world.next_id <= 4 && seen.insert(format!("{world:?}")) {
                    world.clone().check_end().map_err(broken)?;
                    next.push((world, path));
                }
            }
        }
        level = next;
    }
    Ok(seen.len())
}

#[test]
fn every_change_is_done_and_no_message_overtakes_a_removal_in_any_short_sequence() {
    let states = search(World::new(false), 6).unwrap();
    assert!(states > 5000, "{states}");
}

#[test]
fn the_search_finds_a_resync_that_forgets() {
    let found = search(World::new(true), 3).unwrap_err();
    assert!(found.ends_with("Work(Provisional), Resync]"), "{found}");
}
