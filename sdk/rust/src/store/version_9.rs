//! The migration to version 9: unfinished changes move from a group's record and branch entries into the table of intents.

use group_log::{GroupId, StateId};
use rusqlite::Connection;
use serde::Deserialize;

use super::{Again, PendingKind, groups, intents};
use crate::{
    intents::{Action, Origin, Queue, State, Target},
    model::{Intent, MemberId, RoleChange, StoreError},
};

/// The fields of a record of version 8 that held unfinished changes.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Lists {
    awaited: Vec<MemberId>,
    deferred_invitations: Vec<MemberId>,
    deferred_removals: Vec<MemberId>,
    role_changes: Vec<RoleChange>,
    replaces_leaves: bool,
    fork: Fork,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Fork {
    again: Again,
}

/// What version 8 kept of an own commit on a branch.
#[derive(Deserialize)]
struct BranchIntent {
    #[serde(flatten)]
    intent: Intent,
    #[serde(default)]
    role_changes: Vec<RoleChange>,
}

pub(super) fn move_intents(db: &Connection) -> Result<(), StoreError> {
    let mut query = db.prepare("SELECT group_id, record FROM groups")?;
    let rows = query.query_map([], |row| Ok((row.get::<_, Vec<u8>>(0)?, row.get::<_, Vec<u8>>(1)?)))?;
    for (group, record) in rows.collect::<Result<Vec<_>, _>>()? {
        // A damaged record is reported when its group is used, and does not lock the user out of the others.
        if let (Ok(group), Ok(lists)) = (GroupId::new(group), serde_json::from_slice(&record))
            && groups::read_record(db, &group).is_ok()
        {
            move_group(db, &group, lists)?;
        }
    }
    Ok(db.execute_batch("ALTER TABLE branch_entries DROP COLUMN intent")?)
}

fn move_group(db: &Connection, group: &GroupId, lists: Lists) -> Result<(), StoreError> {
    let Some(mut record) = groups::read_record(db, group)? else { return Ok(()) };
    let mut queue = Queue::default();
    let mut push = |origin, state, actions: Vec<Action>| {
        if !actions.is_empty() {
            let id = record.next_item;
            record.next_item += 1;
            queue.push(id, origin, false, actions);
            queue.set_state(&queue.keys(|row| row.id == id), state);
        }
    };
    let roles = |changes: Vec<RoleChange>| changes.into_iter().map(Action::Roles).collect::<Vec<_>>();
    for (state, BranchIntent { intent, role_changes }) in provisional(db, group)? {
        let add = intent.add.into_iter().map(|add| add.client_id).collect();
        push(
            Origin::User,
            State::Provisional(state.0),
            [actions(add, intent.remove), roles(role_changes)].concat(),
        );
    }
    let Again { add, remove, update } = lists.fork.again;
    push(Origin::User, State::Queued, actions(add, remove));
    push(Origin::Upkeep, State::Queued, update.then_some(Action::Update).into_iter().collect());
    if let Some(pending) = &record.pending {
        let (intent, state) = (&pending.intent, State::InCommit(pending.state_id().0));
        let add = intent.add.iter().map(|add| add.client_id.clone()).collect();
        let mut all = actions(add, intent.remove.clone());
        all.extend(intent.update.then_some(Action::Update));
        match pending.kind {
            PendingKind::Create => push(Origin::Create, state, vec![Action::Create]),
            PendingKind::Commit => push(Origin::User, state, all),
            PendingKind::ExternalCommit => {}
        }
    }
    push(Origin::User, State::Queued, actions(Vec::new(), lists.deferred_removals));
    push(Origin::User, State::Queued, roles(lists.role_changes));
    push(Origin::User, State::Queued, actions(lists.deferred_invitations, Vec::new()));
    push(Origin::User, State::Awaiting, actions(lists.awaited, Vec::new()));
    if lists.replaces_leaves && matches!(record.status, super::Status::Active | super::Status::Joining) {
        push(Origin::Resync, State::Queued, vec![Action::RemoveFormerLeaves]);
    }
    if record.leaving {
        push(Origin::User, State::Proposed, vec![Action::Leave]);
    }
    intents::write(db, Some(group), &[], queue.rows())?;
    groups::write_record(db, group, &record)
}

/// Own commits that a gateway has accepted on a branch and the log has not decided, oldest first.
fn provisional(db: &Connection, group: &GroupId) -> Result<Vec<(StateId, BranchIntent)>, StoreError> {
    let mut query = db.prepare(
        "SELECT id, intent FROM branch_entries
         WHERE group_id = ?1 AND is_own AND processed AND seq IS NULL AND length(intent) > 0 ORDER BY epoch",
    )?;
    let rows =
        query.query_map([group.as_bytes()], |row| Ok((StateId(row.get(0)?), row.get::<_, Vec<u8>>(1)?)))?;
    rows.map(|row| {
        let (state, intent) = row?;
        Ok((
            state,
            serde_json::from_slice(&intent).map_err(|e| StoreError::damaged("intent of a commit", e))?,
        ))
    })
    .collect()
}

/// Version 8 named a person by its id and a wildcard, and a client that gets a new leaf in both lists.
fn actions(add: Vec<MemberId>, remove: Vec<MemberId>) -> Vec<Action> {
    let removal = |id: &MemberId| match id.person() {
        Some(person) => Some(Target::Person(MemberId(person.to_vec()))),
        None if add.contains(id) || remove.contains(&MemberId::all_devices(&id.0)) => None,
        None => Some(Target::Device(id.clone())),
    };
    let invitations = add.iter().map(|id| Action::invite(Target::named(id.clone()), remove.contains(id)));
    remove.iter().filter_map(removal).map(Action::Remove).chain(invitations).collect()
}
