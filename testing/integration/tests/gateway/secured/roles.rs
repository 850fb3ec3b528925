//! Members of a group with roles that use the API without a library that would stop them.

use group_log::roles::{Rights, Role, Roles};

use super::{
    dishonest::{denied, leaf},
    room::{KINDS, Room},
    world::World,
};
use crate::support::member::Member;

pub fn admins_only(admins: &[&str]) -> Roles {
    let mut roles = Roles::default();
    roles.member_rights = Rights::ADMINS_ONLY;
    admins.iter().for_each(|admin| roles.assign(admin.as_bytes(), Role::Admin));
    roles
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handshake_that_the_roles_forbid_is_refused() {
    let world = World::start().await;
    for kind in KINDS {
        let (mut room, [mut ann, mut bob, cat]) = Room::of(&world, kind, ["ann", "bob", "cat"]).await;
        denied(room.submit("bob", &bob.give_roles(&admins_only(&["bob"]))).await, "longest-standing member");
        bob.abandon();
        let mut roles = admins_only(&["ann"]);
        let first = ann.give_roles(&roles);
        room.commit(&mut ann, &first, &mut [&mut bob]).await;

        let eve = || [("eve", Member::new("eve").key_package(false))];
        for (add, remove, roles, right) in [
            (&eve()[..], &[][..], None, "`add`"),
            (&[], &[leaf(&cat)], None, "`remove`"),
            (&[], &[leaf(&ann)], Some(admins_only(&["bob"])), "`roles`"),
            (&[], &[], Some(admins_only(&["ann", "bob"])), "`roles`"),
        ] {
            denied(room.submit("bob", &bob.commit_with(add, remove, roles.as_ref())).await, right);
            bob.abandon();
        }
        denied(room.submit("bob", &bob.propose_add(&eve()[0].1)).await, "`add`");
        let leaked = room.group_info("bob").await.unwrap();
        denied(room.submit("eve", &Member::new("eve").join_external(&leaked)).await, "`add`");
        let update = bob.update();
        room.commit(&mut bob, &update, &mut [&mut ann]).await;

        denied(room.submit("ann", &ann.give_roles(&admins_only(&[]))).await, "at least one admin");
        ann.abandon();
        roles.assign(b"cat", Role::Banned);
        let ban = ann.commit_with(&[], &[leaf(&cat)], Some(&roles));
        room.commit(&mut ann, &ban, &mut []).await;
        denied(room.submit("ann", &ann.commit(&[("cat", cat.key_package(false))], &[])).await, "banned");
        ann.abandon();
        let add = ann.commit(&eve(), &[]);
        room.commit(&mut ann, &add, &mut []).await;
    }
    world.stop().await;
}
