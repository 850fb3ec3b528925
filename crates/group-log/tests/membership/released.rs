//! The rules of feature level 7, which count names and devices. They show that the search finds what it looks for.

use std::collections::BTreeSet;

use group_log::{
    ClientId,
    membership::{
        Act, Decision, Denial, Effect, Event, Evidence, Handshake, Origin, Proposer, Route, State, Tree,
    },
    roles::{Right, Role, check_state},
};

use crate::world::{World, additions};

/// A leaf may go if no device is listed under its name, or its removal is owed.
pub fn due(world: &World) -> BTreeSet<u32> {
    let is_gone =
        |client: &ClientId| world.restriction(client).is_some_and(|of| of.is_gone(client.as_bytes()));
    let tree = world.group.tree.iter();
    tree.filter(|(_, leaf)| is_gone(&leaf.client) || world.owed.contains(&leaf.serial))
        .map(|(at, _)| *at)
        .collect()
}

pub fn decide(world: &World, state: &State, event: &Event, is_reached: bool) -> Decision {
    let is_allowed = match event {
        Event::Call { author, right } => state.tree == Tree::Lost || world.has_right(author, *right),
        Event::Handshake(handshake) => match &handshake.evidence {
            Evidence::Verified(effect) => {
                handshake.route == Route::Recorded
                    || (admits(state, handshake, effect)
                        && keeps_roles(world, handshake, effect)
                        && has_genuine_leaves(world, handshake, effect, is_reached))
            }
            Evidence::Unchecked { .. } => state.members.contains(&handshake.author),
            _ => false,
        },
        _ => true,
    };
    if is_allowed { Decision::Allow(Box::default()) } else { Decision::Deny(Denial::Stranger) }
}

fn has_person(state: &State, client: &ClientId) -> bool {
    state.members.iter().any(|member| member.person() == client.person())
}

fn admits(state: &State, handshake: &Handshake, effect: &Effect) -> bool {
    matches!(effect.origin, Origin::Leaf(_))
        || has_person(state, &handshake.author)
        || !state.doors.was_member
}

fn has_genuine_leaves(world: &World, handshake: &Handshake, effect: &Effect, is_reached: bool) -> bool {
    let after = world.members_after(effect);
    additions(effect).into_iter().filter(|(by, _)| *by == Proposer::Signer).all(|(_, leaf)| {
        let client = leaf.client.as_ref().unwrap();
        let is_member = world.group.tree.values().any(|of| of.client == *client);
        let is_own = *client == handshake.author && is_member;
        let is_shown = world.in_use(client) == Some(leaf.key[0]) && !world.blocks(client, &handshake.author);
        let is_external = matches!(effect.origin, Origin::Newcomer(_));
        let has_one_leaf = is_external || after.iter().filter(|id| **id == client.as_bytes()).count() == 1;
        has_one_leaf && (is_own || is_shown || !is_reached)
    })
}

fn keeps_roles(world: &World, handshake: &Handshake, effect: &Effect) -> bool {
    let (tree, due, after) = (&world.group.tree, due(world), world.members_after(effect));
    let set = effect.proposals.iter().find_map(|of| match &of.act {
        Act::SetExtensions(new) => Some((world.actor(handshake, of.by), new.roles.as_ref())),
        _ => None,
    });
    let Some(roles) = &world.group.roles else {
        let Some((by, Some(first))) = set else { return true };
        let is_leftmost = tree.values().next().is_some_and(|leaf| leaf.client.person() == by.person());
        return is_leftmost && check_state(first, &after).is_ok();
    };
    let is_added = |client| additions(effect).iter().any(|(_, leaf)| leaf.client.as_ref() == Some(client));
    let has_rights = effect.proposals.iter().all(|of| {
        let actor = world.actor(handshake, of.by);
        let right = match &of.act {
            Act::Add(leaf) if leaf.client.as_ref().unwrap().person() == actor.person() => return true,
            Act::Remove(index) if tree[index].client.person() == actor.person() => return true,
            Act::Remove(index) if is_added(&tree[index].client) => Right::Add,
            Act::Remove(index) if due.contains(index) => return true,
            Act::Remove(index) if world.is_admin(&tree[index].client) => Right::GiveRoles,
            Act::Remove(_) => Right::Remove,
            Act::Add(_) => Right::Add,
            Act::ReInit => Right::Close,
            _ => return true,
        };
        world.has_right(actor, right)
    });
    let author = &handshake.author;
    let may_join = tree.values().any(|leaf| leaf.client.person() == author.person())
        || (roles.role(author.as_bytes()) != Role::Banned && world.has_right(author, Right::Add));
    let next = match set {
        Some((_, None)) => return false,
        Some((by, Some(next))) if *next != roles.among(&after) && !world.is_admin(by) => return false,
        Some((_, Some(next))) => next,
        None => roles,
    };
    let is_sound =
        !handshake.is_commit || (handshake.published.has_tree && check_state(next, &after).is_ok());
    has_rights && may_join && is_sound
}
