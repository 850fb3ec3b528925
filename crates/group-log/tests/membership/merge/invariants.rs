//! What must hold of the log's roster.

use std::collections::BTreeSet;

use bytes::Bytes;
use group_log::{
    merge::{Act, Author, Notice, Person, Register},
    roles::{Right, Role, check_state},
};

use super::world::{Made, PEOPLE, World, entry, has, person, registers};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// The registers differ from those of the reference.
    Values,
    /// An act counted that the log did not permit, or the reverse.
    Authority,
    /// No MLS group could have these members and roles.
    ImpossibleGroup,
    /// An act neither holds, nor was replaced by somebody who knew it, nor was reported.
    SilentLoss,
    /// An act was reported as overridden although nothing concurrent is against it.
    FalseNotice,
    /// An act was lost although nothing concurrent touches what it depends on.
    UncontestedLoss,
    /// Without concurrent decisions, the result is not what the last author saw.
    LosingIsVisible,
}

type Checked = Result<(), Violation>;

fn require(holds: bool, otherwise: Violation) -> Checked {
    if holds { Ok(()) } else { Err(otherwise) }
}

pub fn check(world: &World) -> Checked {
    if world.is_healed() {
        losing_is_invisible(world)?;
        nothing_uncontested_is_lost(world)?;
    }
    the_group_can_exist(world)?;
    the_fold_equals_the_reference(world)?;
    every_loss_is_reported(world)
}

fn losing_is_invisible(world: &World) -> Checked {
    let is_sequential = world.made.iter().enumerate().all(|(at, made)| made.knew == (1 << at) - 1);
    let Some(last) = world.made.last().filter(|_| is_sequential) else { return Ok(()) };
    let (seen, logged) = (last.after.roster(), &world.log.roster);
    let is_same = registers().iter().all(|register| seen.allows(register) == logged.allows(register));
    require(is_same && seen.roles() == logged.roles(), Violation::LosingIsVisible)
}

fn of_everybody(register: fn(Person) -> Register) -> impl Iterator<Item = Register> {
    PEOPLE.map(person).into_iter().map(register)
}

/// Whether the decision can make somebody an heir, or be refused for want of another admin.
fn depends_on_everybody(made: &Made) -> bool {
    let Some(roles) = made.before.roster().roles() else { return made.after.roster().roles().is_some() };
    made.decision.acts.iter().any(|act| match (act, &made.decision.author) {
        (Act::Remove(who) | Act::Ban(who) | Act::Demote(who), Author::Device(own) | Author::Founder(own))
            if who == own.person() =>
        {
            true
        }
        (Act::Remove(_), Author::Directory) => true,
        (Act::Remove(who) | Act::Ban(who) | Act::Demote(who), _) => {
            roles.member_rights.has(Right::GiveRoles) && roles.role(who.as_bytes()) == Role::Admin
        }
        (Act::Invite(_), Author::Joiner(_)) => true,
        _ => false,
    })
}

fn reads(made: &Made) -> BTreeSet<Register> {
    let mut reads = BTreeSet::new();
    if let Author::Device(own) | Author::Founder(own) | Author::Joiner(own) = &made.decision.author {
        let person = own.person();
        reads.extend([
            Register::Member(person.clone()),
            Register::Admin(person.clone()),
            Register::Device(own.clone()),
        ]);
        reads.extend(Right::ALL.map(Register::Right));
    }
    reads.extend(made.decision.acts.iter().filter_map(|act| match act.clone() {
        Act::Invite(person) => Some(Register::Eligible(person)),
        Act::Promote(person) => Some(Register::Member(person)),
        Act::Remove(person) => Some(Register::Admin(person)),
        Act::Exclude(device) => Some(Register::Admin(device.person().clone())),
        _ => None,
    }));
    if depends_on_everybody(made) {
        reads.extend(of_everybody(Register::Admin).chain(of_everybody(Register::Member)));
    }
    reads
}

fn writes(made: &Made) -> Vec<(Register, bool)> {
    let of = |act: &Act| {
        let allows = act.allows();
        act.registers().into_iter().map(move |register| (register, allows))
    };
    made.decision.acts.iter().flat_map(of).collect()
}

/// The writes, and the promotions of an heir that the decision may cause.
fn effects(made: &Made) -> Vec<(Register, bool)> {
    let heirs = of_everybody(Register::Admin).filter(|_| depends_on_everybody(made));
    heirs.map(|register| (register, true)).chain(writes(made)).collect()
}

fn nothing_uncontested_is_lost(world: &World) -> Checked {
    let is_lost = |at| {
        world.notices.iter().any(|notice| {
            matches!(notice, Notice::Refused { entry: of, .. } | Notice::Overridden { entry: Some(of), .. } if *of == entry(at))
        })
    };
    let Some(last_lost) = (0..world.made.len()).rfind(|at| is_lost(*at)) else { return Ok(()) };
    let mut is_contested = Vec::new();
    for (at, made) in world.made[..=last_lost].iter().enumerate() {
        let (reads, own) = (reads(made), writes(made));
        let contests = |(other_at, other): (usize, &std::rc::Rc<Made>)| {
            effects(other).into_iter().any(|(register, allows)| {
                if has(made.knew, other_at) {
                    is_contested[other_at] && reads.contains(&register)
                } else {
                    let changes_a_read =
                        reads.contains(&register) && made.before.roster().allows(&register) != allows;
                    other_at != at
                        && !has(other.knew, at)
                        && (changes_a_read || own.contains(&(register, !allows)))
                }
            })
        };
        let contradicts_itself =
            own.iter().any(|(register, allows)| own.contains(&(register.clone(), !allows)));
        let contested = contradicts_itself || world.made.iter().enumerate().any(contests);
        require(contested || !is_lost(at), Violation::UncontestedLoss)?;
        is_contested.push(contested);
    }
    Ok(())
}

fn the_group_can_exist(world: &World) -> Checked {
    let roster = &world.log.roster;
    let members: Vec<_> = roster.people().map(|person| Bytes::copy_from_slice(person.as_bytes())).collect();
    let agrees = PEOPLE.map(person).into_iter().all(|person| {
        let role = roster.roles().map_or(Role::Member, |roles| roles.role(person.as_bytes()));
        roster.allows(&Register::Member(person.clone())) == roster.people().any(|member| *member == person)
            && roster.allows(&Register::Admin(person.clone())) == (role == Role::Admin)
            && roster.allows(&Register::Eligible(person)) == (role != Role::Banned)
    });
    let has_valid_roles = roster.roles().is_none_or(|roles| {
        Right::ALL
            .into_iter()
            .all(|right| roster.allows(&Register::Right(right)) == roles.member_rights.has(right))
            && (members.is_empty() || check_state(roles, &members).is_ok())
    });
    require(agrees && has_valid_roles, Violation::ImpossibleGroup)
}

fn the_fold_equals_the_reference(world: &World) -> Checked {
    let refused = world.notices.iter().filter_map(|notice| match notice {
        Notice::Refused { entry, act, .. } => Some((entry, act)),
        _ => None,
    });
    let expected = world.refused.iter().map(|(entry, act)| (entry, act));
    require(refused.collect::<BTreeSet<_>>() == expected.collect(), Violation::Authority)?;
    let (roster, reference) = (&world.log.roster, &world.reference);
    let is_same = registers().iter().all(|register| roster.allows(register) == reference.allows(register));
    require(is_same && roster.roles().is_some() == reference.has_roles, Violation::Values)
}

fn every_loss_is_reported(world: &World) -> Checked {
    let reference = &world.reference;
    for write in &reference.writes {
        let Some(at) = write.decision else {
            let names_heir = |notice: &Notice| matches!(notice, Notice::Heir(heir) if write.register == Register::Admin(heir.clone()));
            require(world.notices.iter().any(names_heir), Violation::SilentLoss)?;
            continue;
        };
        let is_reported = world.notices.iter().any(|notice| {
            matches!(notice, Notice::Overridden { entry: Some(of), act }
                if *of == entry(at) && write.allows && act.registers() == [write.register.clone()])
        });
        let holds = world.log.roster.allows(&write.register) == write.allows;
        require(holds || is_reported || reference.is_replaced(write), Violation::SilentLoss)?;
        let is_opposed = reference.writes.iter().any(|other| {
            let is_concurrent =
                !has(other.knew, at) && other.decision.is_some_and(|other| !has(write.knew, other));
            other.register == write.register && !other.allows && is_concurrent
        });
        require(is_opposed || !is_reported, Violation::FalseNotice)?;
    }
    Ok(())
}
