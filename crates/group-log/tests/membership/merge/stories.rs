//! Histories with their expected results spelled out. The searches compare with a reference, which could share a mistake.

use group_log::{
    merge::{Act, Author, Notice},
    roles::{Rights, Role},
};

use super::{
    invariants,
    world::{Move, PEOPLE, World, device, person},
};

/// Ann and Bob are admins, Cid is a member without permissions, and Dee is outside. At the end the ship reports, and then the camp.
///
/// The result lists the members, with `*` for an admin, then the bans and the notices.
const STORIES: &[(&str, &str)] = &[
    ("ship bob promotes cid; ship bob removes bob; ship cid invites dee", "ann* cid* dee"),
    ("ship bob promotes cid; ship ann demotes cid", "ann* bob* cid"),
    ("ship bob removes cid; ship bob invites cid", "ann* bob* cid"),
    ("ship bob removes cid; ship reports; ship fetches; ship bob invites cid", "ann* bob* cid"),
    ("ship bob removes cid; ship reports; ship bob invites cid; ship bob removes cid", "ann* bob*"),
    ("ship bob bans cid; ship bob unbans cid; ship bob invites cid", "ann* bob* cid"),
    ("ship bob bans cid; ship ann removes cid", "ann* bob* -cid"),
    ("ship bob removes cid; shore ann removes cid; shore ann invites cid", "ann* bob* overridden"),
    (
        "ship bob removes cid; ship bob invites cid; camp ann removes cid; camp ann invites cid",
        "ann* bob* cid overridden",
    ),
    ("ship bob invites dee; shore ann bans dee", "ann* bob* cid -dee refused"),
    ("ship bob promotes cid; shore ann removes cid; shore ann invites cid", "ann* bob* cid overridden"),
    ("shore ann demotes bob; ship bob removes ann", "ann* bob cid refused"),
    ("ship bob demotes ann; camp ann demotes bob", "ann bob* cid refused"),
    ("ship bob demotes bob; camp ann demotes ann", "ann* bob cid refused"),
    ("ship bob removes bob; camp ann removes ann", "cid* heir"),
    ("shore ann excludes bob; ship bob removes cid", "ann* bob* cid refused"),
    ("ship bob removes cid; ship directory removes bob", "ann*"),
    (
        "shore ann demotes bob; ship bob invites dee; ship ann promotes dee; ship dee removes cid",
        "ann* bob cid refused refused refused",
    ),
];

fn parse(step: &'static str) -> Move {
    let words: Vec<_> = step.split(' ').collect();
    let site = ["ship", "camp"].iter().position(|site| *site == words[0]);
    let (author, verb, target) = match words[1..] {
        ["reports"] => return Move::Report(site.unwrap()),
        ["fetches"] => return Move::Fetch(site.unwrap()),
        ["directory", verb, target] => (Author::Directory, verb, target),
        [author, verb, target] => (Author::Device(device(author)), verb, target),
        _ => panic!("{step}"),
    };
    let act = match verb {
        "invites" => Act::Invite(person(target)),
        "removes" => Act::Remove(person(target)),
        "promotes" => Act::Promote(person(target)),
        "demotes" => Act::Demote(person(target)),
        "bans" => Act::Ban(person(target)),
        "unbans" => Act::Unban(person(target)),
        "excludes" => Act::Exclude(device(target)),
        _ => panic!("{step}"),
    };
    Move::Decide(site, author, vec![act])
}

fn describe(world: &World) -> String {
    let roster = &world.log.roster;
    let people = PEOPLE.into_iter().filter_map(|name| match roster.roles().unwrap().role(name.as_bytes()) {
        Role::Admin => Some(format!("{name}*")),
        Role::Banned => Some(format!("-{name}")),
        _ => roster.people().any(|member| *member == person(name)).then(|| name.to_owned()),
    });
    let notices = world.notices.iter().map(|notice| match notice {
        Notice::Refused { .. } => "refused".to_owned(),
        Notice::Overridden { .. } => "overridden".to_owned(),
        Notice::Heir(_) => "heir".to_owned(),
    });
    people.chain(notices).collect::<Vec<_>>().join(" ")
}

#[test]
fn each_story_ends_as_expected() {
    for (story, expected) in STORIES {
        let start = World::new(Some(Rights::ADMINS_ONLY));
        let mut world = story.split("; ").fold(start, |world, step| world.after(&parse(step)).expect(step));
        for site in 0..2 {
            while let Some(after) = world.after(&Move::Report(site)) {
                world = after;
            }
        }
        assert_eq!(invariants::check(&world), Ok(()), "{story}");
        assert_eq!(describe(&world), *expected, "{story}");
    }
}
