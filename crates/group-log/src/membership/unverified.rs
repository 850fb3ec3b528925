//! Events whose effect cannot be verified against an earlier tree: a group's creation, and commits known only
//! from the committer's claim.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{
    Change, Create, Delta, Denial, Departure, Evidence, Handshake, KeyCheck, Missing, Proof, Recipient,
    Refusal, Route, Stamp, Stamped, Stay, Tree, judge::Judge,
};
use crate::{
    ids::ClientId,
    person::devices_in,
    roles::{Denied, Right, Role, Roles, check_state},
    roster::{Handshakes, RosterChange},
};

pub(super) fn handshake(
    judge: &Judge<'_>,
    handshake: &Handshake,
    must_verify: bool,
) -> Result<Delta, Refusal> {
    let is_checked = handshake.route != Route::Recorded;
    let (claim, removes_at_most) = match &handshake.evidence {
        Evidence::Private(_) if must_verify && is_checked => return Err(Denial::Private.into()),
        Evidence::Unexplained(_) if must_verify && is_checked => return Err(Denial::Unexplained.into()),
        Evidence::Private(claim) | Evidence::Unexplained(claim) => (claim, None),
        Evidence::Unchecked { claim, removes_at_most } => (claim, Some(*removes_at_most)),
        Evidence::Verified(_) | Evidence::Plausible(_) => (&None, None),
    };
    if !handshake.is_commit {
        return Ok(Delta::default());
    }
    let (members, recipients) = (&judge.state.members, clients(&handshake.recipients));
    let roster = match claim {
        Some(tree) => RosterChange::between(members, tree),
        // Without a tree nobody is seen to be removed.
        None => RosterChange { added: &recipients - members, ..RosterChange::default() },
    };
    if is_checked {
        if claim.as_ref().is_some_and(|tree| !recipients.is_subset(tree)) {
            return Err(Denial::Recipient.into());
        }
        let hides_removals = |most| if claim.is_some() { roster.removed.len() > most } else { most > 0 };
        if must_verify && removes_at_most.is_some_and(hides_removals) {
            return Err(Denial::Unexplained.into());
        }
        check_blocks(judge, &handshake.author, &recipients)?;
    }
    let is_out =
        |person: &ClientId| claim.as_ref().is_some_and(|tree| devices_in(tree, person).next().is_none());
    let departed = roster.removed.iter().map(ClientId::person).filter(is_out).map(|person| {
        let has_lost_all = judge.leaves_of(&person).all(|index| !judge.is_live(index));
        (person, if has_lost_all { Departure::Lost } else { Departure::Removed })
    });
    let mut change = Change { departed: departed.collect(), ..Change::default() };
    note_blocks(judge, handshake, &mut change);
    Ok(Delta { roster, change })
}

pub(super) fn create(judge: &Judge<'_>, create: &Create) -> Result<Delta, Refusal> {
    let Create { author, epoch, .. } = create;
    let recipients = clients(&create.recipients);
    let members = match &create.claim {
        Some(members) if !members.contains(author) => return Err(Denial::CreatorOutside.into()),
        Some(members) => members.clone(),
        None => recipients.iter().chain([author]).cloned().collect(),
    };
    let leaves = create.leaves.iter().flatten();
    let leaves: Vec<_> =
        leaves.filter_map(|(index, leaf)| Some((*index, leaf.client.as_ref()?, &leaf.key))).collect();
    if leaves.len() > members.len() {
        return Err(Denial::SecondLeaf.into());
    }
    let mut roster = RosterChange { start: Some(BTreeSet::new()), ..RosterChange::default() };
    if let Some(roles) = &create.extensions.roles {
        check_state(roles, &members.iter().map(ClientId::to_bytes).collect::<Vec<_>>())?;
        if !create.extensions.requires_roles {
            return Err(Denial::RolesNotRequired.into());
        }
        create.published.check()?;
        roster.handshakes = Handshakes::Verified;
    }
    if !judge.state.members.is_empty() {
        check_successor(judge, create, &members)?;
        // Nobody has checked the leaves of a successor without a tree.
        if judge.state.handshakes == Handshakes::Verified && create.leaves.is_some() {
            roster.handshakes = Handshakes::Verified;
        }
    }
    let (mut change, mut is_refuted) =
        (Change { has_stamps: create.leaves.is_some(), ..Change::default() }, false);
    let mut stays = BTreeMap::from([(author.person(), Stay { epoch: *epoch, order: 0 })]);
    for (index, client, key) in &leaves {
        let generation = match judge.ask(client, key, author) {
            KeyCheck::Answered { proof, generation } => {
                is_refuted |= proof == Proof::Absent && *client != author;
                (proof == Proof::Uploaded || *client == author).then_some(generation)
            }
            check => {
                is_refuted |= check == KeyCheck::Blocked;
                None
            }
        };
        let stay =
            *stays.entry(client.person()).or_insert(Stay { epoch: *epoch, order: index.saturating_add(1) });
        let stamp = Stamp { generation, stay, mark: None };
        change.entered.insert(*index, Stamped { client: (*client).clone(), stamp });
    }
    if create.leaves.is_none() {
        check_blocks(judge, author, &recipients)?;
    }
    if is_refuted {
        return Err(Denial::KeyNotShown.into());
    }
    Ok(Delta { roster: RosterChange { added: members, ..roster }, change })
}

/// A successor's creator needs the same rights as for a commit that turns the predecessor into it.
fn check_successor(judge: &Judge<'_>, create: &Create, members: &BTreeSet<ClientId>) -> Result<(), Refusal> {
    let (state, author) = (judge.state, &create.author);
    if state.tree == Tree::Lost {
        return Err(Refusal::Unknown(Missing::Tree));
    }
    if !judge.standing(author).may_vote {
        return Err(Denial::Stranger.into());
    }
    let Some(roles) = &state.roles else { return Ok(()) };
    let require = |right| roles.check(author.as_bytes(), right);
    let people: BTreeSet<ClientId> = members.iter().map(ClientId::person).collect();
    for person in judge.people().filter(|person| !people.contains(person)) {
        if judge.leaves_of(person).any(|index| judge.is_live(index)) {
            require(if roles.role(person.as_bytes()) == Role::Admin {
                Right::GiveRoles
            } else {
                Right::Remove
            })?;
        }
    }
    if people.iter().any(|person| state.held_bans.contains(person)) {
        require(Right::GiveRoles).map_err(|_| Denied::Banned)?;
    }
    let (participants, newcomers): (Vec<_>, Vec<_>) =
        people.iter().partition(|person| judge.is_participant(person));
    if !newcomers.is_empty() {
        require(Right::Add)?;
    }
    let in_order = judge.leaves().values().filter_map(|leaf| leaf.client.as_ref()).map(ClientId::person);
    let staying: Vec<Bytes> = in_order
        .filter(|person| participants.binary_search(&person).is_ok())
        .map(|person| person.to_bytes())
        .collect();
    let next: &Roles = create.extensions.roles.as_ref().ok_or(Denied::Admins)?;
    Ok(if *next == roles.among(&staying) { Ok(()) } else { require(Right::GiveRoles) }?)
}

fn check_blocks(judge: &Judge<'_>, author: &ClientId, recipients: &BTreeSet<ClientId>) -> Result<(), Denial> {
    // Counted and not searched, so that all questions to the directory are collected.
    let blocking = recipients.iter().filter(|to| blocks(judge, to, author));
    if blocking.count() > 0 { Err(Denial::KeyNotShown) } else { Ok(()) }
}

/// A recorded commit cannot be refused, and without stamps no leaf can be marked. So the recipients who block its author are listed as
/// lost, which [`Change::withhold_invitations`] reads. That departure marks no leaf if the commit is voided or loses.
pub(super) fn note_blocks(judge: &Judge<'_>, handshake: &Handshake, change: &mut Change) {
    if handshake.route == Route::Recorded {
        for to in handshake.recipients.iter().filter(|to| blocks(judge, &to.client, &handshake.author)) {
            change.departed.entry(to.client.person()).or_insert(Departure::Lost);
        }
    }
}

fn blocks(judge: &Judge<'_>, recipient: &ClientId, author: &ClientId) -> bool {
    judge.ask(recipient, &Bytes::new(), author) == KeyCheck::Blocked
}

fn clients(recipients: &[Recipient]) -> BTreeSet<ClientId> {
    recipients.iter().map(|to| to.client.clone()).collect()
}
