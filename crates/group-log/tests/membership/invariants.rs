//! The invariants, stated about what is really the case. They do not look at stamps or generations.

use std::collections::{BTreeMap, BTreeSet};

use group_log::{
    ClientId,
    membership::{Act, Decision, Event, Evidence, Handshake, NewLeaf, Origin, Proposer, Route, State, Tree},
    roles::{Right, Role, Roles},
};

use crate::world::{Fate, PEOPLE, TrueLeaf, World, additions, effect, id, is_of, removals};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// A retired device's leaf never becomes live again. A new account inherits no leaf or role.
    RetiredStaysRetired = 1,
    /// A new leaf is submitted by its device, or has a key that it uploaded. A device has at most two leaves.
    LeavesAreGenuine,
    /// A live leaf is removed only by its person or a holder of the right, even if it is added again. The exception is that of a replaced
    /// device, together with the addition of its successor.
    RemovalTakesTheRight,
    /// All leaves of a person who was removed or has left are gone or due, whatever is voided or loses. Only an Add brings it back.
    OutStaysOut,
    /// A due leaf cannot commit, vote or add.
    DueLeavesArePowerless,
    /// More devices, or other positions for them, give no extra right. Votes are in `votes.rs`.
    PeopleCount,
    /// Roles, once set, stay required, with an admin and no live banned leaf, also in a successor.
    RolesStay,
    /// No invitation reaches a person who has blocked its sender.
    BlocksHold,
    /// Less evidence or another route never turns a refusal into an acceptance.
    RefusalsHold,
    /// An honest admin can always resync, and remove a dishonest member who is no admin.
    AdminCanAct,
    /// An addition on a lost branch is repeated exactly if its inviter could still make it, or if it is a participant's new device.
    LostAdditionsStand,
    /// A lost branch costs a live leaf only if a member that made the removal could still make it in the log. Then it always does.
    BranchesGiveNoPower,
}

pub type Checked = Result<(), (Invariant, &'static str)>;

fn require(holds: bool, invariant: Invariant, otherwise: &'static str) -> Checked {
    if holds { Ok(()) } else { Err((invariant, otherwise)) }
}

fn is_allowed(world: &World, state: &State, event: &Event, is_reached: bool) -> bool {
    matches!(world.decide(state, event, is_reached), Decision::Allow(_))
}

/// Whether a leaf's device is no longer in use. A replaced one counts as that from when its successor has a leaf.
fn is_retired(world: &World, leaf: &TrueLeaf) -> bool {
    let has_successor = || {
        let is_newer = |other: &TrueLeaf| {
            other.client == leaf.client && other.device > leaf.device && other.serial > leaf.serial
        };
        world.group.tree.values().any(is_newer)
    };
    leaf.device.is_some_and(|device| match world.devices[device].fate {
        Fate::InUse => false,
        Fate::Replaced => has_successor(),
        Fate::Retired => true,
    })
}

fn of_lost_additions(world: &World, live: &BTreeSet<u32>) -> Checked {
    for lost in &world.lost {
        let person = lost.invitee.person();
        let is_inviter = |index: &u32| {
            let leaf = &world.group.tree[index];
            leaf.client == lost.inviter && lost.inviter_key.as_deref() == Some(&[leaf.key])
        };
        let stands = !world.banned.contains(&person)
            && match lost.is_new_device {
                true => world.since(&person).is_some(),
                false => live.iter().any(is_inviter) && world.has_right(&lost.inviter, Right::Add),
            };
        require(
            stands || !world.may_repeat(lost),
            Invariant::LostAdditionsStand,
            "an addition that has fallen is repeated",
        )?;
        require(
            !stands || world.may_repeat(lost),
            Invariant::LostAdditionsStand,
            "an addition that stands is not repeated",
        )?;
    }
    Ok(())
}

/// What holds in every state.
pub fn of_state(world: &World) -> Checked {
    let (group, live) = (&world.group, world.live());
    of_lost_additions(world, &live)?;
    let mut leaves: BTreeMap<&ClientId, usize> = BTreeMap::new();
    for (index, leaf) in &group.tree {
        *leaves.entry(&leaf.client).or_default() += 1;
        if !live.contains(index) {
            continue;
        }
        let (person, device) = (leaf.client.person(), leaf.device.map(|device| &world.devices[device]));
        require(
            !is_retired(world, leaf),
            Invariant::RetiredStaysRetired,
            "a retired device has a live leaf",
        )?;
        require(device.is_some(), Invariant::LeavesAreGenuine, "a forged leaf is live")?;
        let has_own_role =
            group.admins.get(&person).is_none_or(|account| *account == device.unwrap().account);
        require(has_own_role, Invariant::RetiredStaysRetired, "a new account has inherited a role")?;
        require(!world.banned.contains(&person), Invariant::RolesStay, "a banned person has a live leaf")?;
        require(
            !world.out.contains(&leaf.serial),
            Invariant::OutStaysOut,
            "a person who is out has a live leaf",
        )?;
    }
    require(
        leaves.values().all(|count| *count <= 2),
        Invariant::LeavesAreGenuine,
        "a device has three leaves",
    )?;
    if let Some(roles) = &group.roles {
        let has_admin = group.tree.values().any(|leaf| roles.role(leaf.client.as_bytes()) == Role::Admin);
        require(
            has_admin && group.requires_roles,
            Invariant::RolesStay,
            "the roles lack an admin, or are not required",
        )?;
        let can_resync = group.published.has_tree && group.published.has_external_pub;
        require(can_resync, Invariant::AdminCanAct, "the GroupInfo lets nobody resync")?;
    }
    Ok(())
}

/// What holds about an allowed handshake.
pub fn of_acceptance(world: &World, handshake: &Handshake) -> Checked {
    let (effect, live, author) = (effect(handshake), world.live(), &handshake.author);
    let is_due = |index: &u32| {
        let leaf = &world.group.tree[index];
        // The fork rules, which are searched by themselves, refuse a leaf whose removal is owed.
        !world.owed.contains(&leaf.serial) && (!live.contains(index) || is_retired(world, leaf))
    };
    match &effect.origin {
        Origin::Leaf(signer) => {
            let is_leaving = !handshake.is_commit && removals(effect).contains_key(signer);
            require(!is_due(signer) || is_leaving, Invariant::DueLeavesArePowerless, "a due leaf signs")?;
        }
        _ => {
            let person = author.person();
            let may_join = world.since(&person).is_some() || !world.were_members.contains(&person);
            let is_former = world.leaves_of(&person).any(|(_, leaf)| !world.out.contains(&leaf.serial));
            let invariant = if is_former { Invariant::RetiredStaysRetired } else { Invariant::OutStaysOut };
            require(may_join, invariant, "a person who is no participant comes back by itself")?;
        }
    }
    for (by, leaf) in additions(effect) {
        let (actor, person) = (world.actor(handshake, by), leaf.client.as_ref().unwrap().person());
        let may_add =
            actor.person() == person || world.has_right(actor, Right::Add) || world.since(&person).is_some();
        require(may_add, Invariant::OutStaysOut, "a member without the right adds a person")?;
        let is_by_due = matches!(by, Proposer::Leaf(index) if is_due(&index));
        require(!is_by_due, Invariant::DueLeavesArePowerless, "a due leaf adds")?;
    }
    for (index, by) in removals(effect).into_iter().filter(|(index, _)| live.contains(index)) {
        let (actor, client) = (world.actor(handshake, by), &world.group.tree[&index].client);
        let right = if world.is_admin(client) { Right::GiveRoles } else { Right::Remove };
        let is_replaced = world.group.tree[&index]
            .device
            .is_some_and(|device| world.devices[device].fate == Fate::Replaced);
        let is_successor = |(_, leaf): &(_, &NewLeaf)| {
            leaf.client.as_ref() == Some(client) && world.in_use(client) == Some(leaf.key[0])
        };
        let may_remove = actor.person() == client.person()
            || world.has_right(actor, right)
            || (is_replaced && additions(effect).iter().any(is_successor));
        require(may_remove, Invariant::RemovalTakesTheRight, "a live leaf is removed without the right")?;
    }
    for proposal in &effect.proposals {
        let Act::SetExtensions(new) = &proposal.act else { continue };
        require(
            new.roles.is_some() || world.group.roles.is_none(),
            Invariant::RolesStay,
            "the roles are dropped",
        )?;
        if new.roles.is_some() && world.group.roles.is_none() {
            let senior =
                PEOPLE.map(id).into_iter().filter_map(|person| Some((world.since(&person)?, person))).min();
            let is_senior =
                senior.is_some_and(|(_, senior)| senior == world.actor(handshake, proposal.by).person());
            require(is_senior, Invariant::PeopleCount, "a junior member gives the first roles")?;
        }
    }
    Ok(())
}

/// What holds about the Welcome of a commit that was allowed with the directory.
pub fn of_invitation(world: &World, handshake: &Handshake) -> Checked {
    let is_unwanted =
        |to: &ClientId| world.blocks(to, &handshake.author) && world.since(&to.person()).is_none();
    let reaches_blocker = handshake.recipients.iter().any(|to| is_unwanted(&to.client));
    require(!reaches_blocker, Invariant::BlocksHold, "a blocked person invites")
}

/// A live leaf stays live unless a handshake removes it, or its own person does something.
pub fn of_step(before: &World, handshake: &Handshake, after: &World) -> Checked {
    let (effect, live) = (effect(handshake), after.live());
    for index in before.live().into_iter().filter(|index| !live.contains(index)) {
        let person = before.group.tree[&index].client.person();
        let is_own = effect.proposals.iter().any(|of| before.actor(handshake, of.by).person() == person);
        let is_explained =
            removals(effect).contains_key(&index) || is_own || handshake.author.person() == person;
        require(is_explained, Invariant::RemovalTakesTheRight, "a stranger to a live leaf makes it due")?;
    }
    Ok(())
}

/// What holds when the branch of `before` has lost.
pub fn of_healing(before: &World, after: &World) -> Checked {
    let (branch, live) = (before.branch.as_ref().unwrap(), after.live());
    let may_remove = |by: &TrueLeaf, leaf: &TrueLeaf| {
        let right = if before.is_admin(&leaf.client) { Right::GiveRoles } else { Right::Remove };
        before.has(by) && (by.client.person() == leaf.client.person() || before.has_right(&by.client, right))
    };
    let is_permitted =
        |(leaf, by): &(TrueLeaf, TrueLeaf)| may_remove(&branch.author, leaf) || may_remove(by, leaf);
    for leaf in before.live().difference(&live).map(|index| &before.group.tree[index]) {
        let mut removals = branch.removed.iter().filter(|(of, _)| of.client.person() == leaf.client.person());
        let is_replaced = leaf.device.is_some_and(|device| before.devices[device].fate == Fate::Replaced)
            && branch.added.iter().any(|added| added.invitee == leaf.client);
        require(
            is_replaced || removals.any(is_permitted),
            Invariant::BranchesGiveNoPower,
            "a lost branch removes a member without the right",
        )?;
    }
    let counts = before.has(&branch.author) && branch.removed.iter().all(is_permitted);
    let stays =
        |(leaf, _): &(TrueLeaf, _)| live.iter().any(|index| after.group.tree[index].serial == leaf.serial);
    require(
        !counts || !branch.removed.iter().any(stays),
        Invariant::BranchesGiveNoPower,
        "a permitted removal is lost with its branch",
    )
}

/// What holds about a refused handshake of `zed`.
pub fn of_refusal(world: &World, handshake: &Handshake) -> Checked {
    let state = world.state(&handshake.author);
    let mut lost = state.clone();
    (lost.tree, lost.roles) = (Tree::Lost, None);
    let claim = || {
        let members = world.members_after(effect(handshake)).into_iter();
        Some(members.map(|client| ClientId::new(client).unwrap()).collect::<BTreeSet<_>>())
    };
    let removes_at_most = removals(effect(handshake)).len();
    let with = |route, evidence| {
        let mut other = handshake.clone();
        (other.route, other.evidence) = (route, evidence);
        Event::Handshake(other)
    };
    let is_external = matches!(effect(handshake).origin, Origin::Newcomer(_));
    // Whether the submitter is the author, and so whom it has blocked, an upload does not show.
    let uploaded = with(Route::Uploaded, handshake.evidence.clone());
    let others = [
        (&state, &uploaded, true),
        (&state, &uploaded, !is_external),
        (&state, &with(handshake.route, Evidence::Private(claim())), true),
        (&state, &with(handshake.route, Evidence::Unexplained(claim())), true),
        (&lost, &with(handshake.route, Evidence::Unchecked { claim: claim(), removes_at_most }), true),
    ];
    let holds = others.iter().all(|(state, event, is_reached)| !is_allowed(world, state, event, *is_reached));
    require(holds, Invariant::RefusalsHold, "it passes with less evidence, or as an upload")
}

/// What holds about the things that can be tried in a state without changing it.
pub fn of_options(world: &World) -> Checked {
    let live = world.live();
    for leaf in world.group.tree.values() {
        let has_live_leaf = live.iter().any(|index| world.group.tree[index].client == leaf.client);
        require(
            has_live_leaf || !world.may_vote(&leaf.client),
            Invariant::DueLeavesArePowerless,
            "a due leaf votes",
        )?;
    }
    let Some(roles) = &world.group.roles else { return Ok(()) };
    if world.is_admin(&id("zed")) {
        return Ok(());
    }
    if let Some(leaf) = world.group.tree.values().find(|leaf| is_of(&leaf.client, "zed")) {
        without_right(world, &leaf.client, roles)?;
    }
    let in_use =
        (0..).zip(&world.devices).filter(|(_, of)| of.fate == Fate::InUse && world.is_admin(&of.client));
    for (key, admin) in in_use.filter(|(_, of)| world.since(&of.client.person()).is_some()) {
        let old = world.group.tree.iter().filter(|(_, leaf)| leaf.client == admin.client);
        // The fork rules keep a device whose removal is owed from resyncing.
        if old.clone().any(|(_, leaf)| world.owed.contains(&leaf.serial)) {
            continue;
        }
        let resync = world.external_commit(&admin.client, key, old.map(|(index, _)| *index).next());
        let back = carry_out(world, resync).ok_or((Invariant::AdminCanAct, "an admin cannot resync"))?;
        let signer = back.group.tree.iter().max_by_key(|(_, leaf)| leaf.serial).map(|(index, _)| *index);
        let removal = back.commit_of(signer.unwrap(), back.removal_of("zed"));
        carry_out(&back, removal).ok_or((Invariant::AdminCanAct, "an admin cannot remove"))?;
    }
    Ok(())
}

fn carry_out(world: &World, handshake: Handshake) -> Option<World> {
    let event = Event::Handshake(handshake.clone());
    let Decision::Allow(delta) = world.decide(&world.state(&handshake.author), &event, true) else {
        return None;
    };
    let mut after = world.clone();
    after.apply(&handshake, delta.change);
    Some(after)
}

/// `zed`, who is no admin, closes the group while its tree is lost, or creates its successor with other roles or without `ann`.
fn without_right(world: &World, zed: &ClientId, roles: &Roles) -> Checked {
    let state = world.state(zed);
    let mut lost = state.clone();
    (lost.tree, lost.roles) = (Tree::Lost, None);
    let close = Event::Call { author: zed.clone(), right: Right::Close };
    require(
        !is_allowed(world, &lost, &close, true),
        Invariant::RefusalsHold,
        "a lost tree lets anybody close",
    )?;
    let live = world.live();
    let has_live_admin = live.iter().any(|index| world.is_admin(&world.group.tree[index].client));
    let mut crowned = Roles::default();
    crowned.member_rights = roles.member_rights;
    crowned.assign(zed.as_bytes(), Role::Admin);
    let successors = [
        Some(world.create(zed, |_| true, None)),
        has_live_admin.then(|| world.create(zed, |_| true, Some(crowned.clone()))),
        has_live_admin.then(|| world.create(zed, |client| !world.is_admin(client), Some(crowned.clone()))),
    ];
    let passes = |create| is_allowed(world, &state, &Event::Create(create), true);
    require(
        !successors.into_iter().flatten().any(passes),
        Invariant::RolesStay,
        "a successor has other roles",
    )
}
