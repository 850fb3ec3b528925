//! What is decided about people and logs in one region holds in the other.

use std::time::Duration;

use concordat_proto::{
    gateway::v1::{ListWakeupsRequest, gateway_client::GatewayClient},
    log::v1::Reason,
};
use mls_client::{
    Client, GroupKind, NewGroup, Notice, Policy, Rights, Role, app::App, dimls::remote::Remote,
};
use testbed::{check::check_access, room::Room};

use super::{
    groups_at,
    push::PushService,
    until,
    world::{Setup, World, strings, talk},
};

async fn until_removed(rooms: &[&Room], gone: &Client) {
    for room in rooms {
        room.dismiss(gone);
        let lists_it = |member: &Client| {
            member.group(&room.id).unwrap().members.iter().any(|id| id == gone.id().as_bytes())
        };
        until("the others to remove a member", async || !room.members().iter().any(lists_it)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn roles_and_bans_hold_at_the_gateways_of_another_region() {
    let world = World::start(Setup::default()).await;
    let (cid, _cid) = world.running("cid", "eu").await;
    let (ann, _ann) = world.running("ann", "main").await;
    for (kind, name) in [(GroupKind::Mls, "bob"), (GroupKind::Demls, "eve")] {
        let (guest, _guest) = world.running(name, "main").await;
        let room = Room::of(&cid, cid.create_group(NewGroup { kind, ..NewGroup::default() }).await.unwrap());
        cid.set_member_rights(&room.id, Rights::ADMINS_ONLY).await.unwrap();
        room.invite(&cid, &[&ann]).await.unwrap();
        room.wait_joined(&[&ann]).await.unwrap();
        // Only the servers check this call.
        let refused = ann.close_group(&room.id).await.unwrap_err();
        assert!(matches!(&refused, mls_client::Error::Call(call) if call.is_final()), "{refused}");
        room.invite(&ann, &[&guest]).await.unwrap_err();

        cid.set_role(&room.id, ann.id(), Role::Admin).await.unwrap();
        ann.sync(&room.id).await.unwrap();
        room.invite(&ann, &[&guest]).await.unwrap();
        room.wait_joined(&[&guest]).await.unwrap();
        talk(&[&room]).await;

        cid.set_role(&room.id, guest.id(), Role::Banned).await.unwrap();
        until_removed(&[&room], &guest).await;
        let banned = [guest.id().as_bytes()].into();
        assert_eq!(check_access(&world.cluster, &room.id, b"ann", &banned).await.unwrap(), [""; 0]);
        assert!(!guest.rejoin(&room.id).await.unwrap_err().is_temporary());
        talk(&[&room]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_and_an_erasure_reach_the_gateways_and_groups_of_both_regions() {
    let world = World::start(Setup::default()).await;
    let (main, eu) = (&world.cluster.node(1), &world.eu.nodes[0]);
    let (ann, _ann) = world.running("ann", "main").await;
    let (cid, _cid) = world.running("cid", "eu").await;
    let (phone, _phone) = world.running("gus;device=phone", "eu").await;
    let (eve, _eve) = world.running("eve", "main").await;
    let in_main = Room::found(GroupKind::Mls, &ann, &[&cid, &phone, &eve]).await.unwrap();
    let in_eu = Room::found(GroupKind::Mls, &cid, &[&ann, &phone, &eve]).await.unwrap();
    let branching = Room::found(GroupKind::Demls, &cid, &[&ann, &phone, &eve]).await.unwrap();
    let rooms = [&in_main, &in_eu, &branching];
    talk(&rooms).await;
    // No commit will take her out of this one: the shard in `eu` has to learn of the erasure from the directory.
    let setup = mls_client::GroupSetup::new().region("eu");
    let alone = eve.create_group_with(NewGroup::default(), setup).await.unwrap();
    assert!(groups_at(&world.cluster, eu, "eve").await.contains(&alone));

    for (gone, server, command) in [
        (&phone, main, &["revoke", "gus;device=phone"][..]),
        (&eve, eu, &["erase", "--person", "eve", "--yes"]),
    ] {
        world.admin(server, command).await;
        until("its stream to end", async || gone.revocation().borrow().is_some()).await;
        world.until_shut_out(gone, &in_eu.id).await;
        until_removed(&rooms, gone).await;
        talk(&rooms).await;
    }
    for node in [main, eu] {
        until("no group to be listed", async || groups_at(&world.cluster, node, "eve").await.is_empty())
            .await;
        super::assert_refused(world.cluster.operate(node, &["devices", "eve"]).await, &["no known devices"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_in_another_region_is_woken_and_is_told_what_retention_has_deleted() {
    let push = PushService::start().await;
    let ca = push.parts().ca.unwrap();
    let world = World::start(Setup {
        node_args: strings(["--retain-check-seconds", "1"]),
        gateway_args: strings(["--push-private-host", &push.host, "--push-ca", ca.to_str().unwrap()]),
        ..Setup::default()
    })
    .await;
    // Each sleeper registers in one region. Its group is in the other, and so is the gateway that has to wake it.
    for (name, site, far) in [("bob", "main", "eu"), ("dee", "eu", "main")] {
        let (sleeper, writer) =
            (world.client(name, site).await, world.client(&format!("to-{name}"), far).await);
        sleeper.register_wakeup(push.subscription(name)).await.unwrap();
        world.cluster.wait_caught_up().await.unwrap();
        let policy = Policy { retain_entries: 3, ..Policy::default() };
        let group = writer.create_group(NewGroup { policy, ..NewGroup::default() }).await.unwrap();
        writer.invite(&group, &[sleeper.id().clone()]).await.unwrap();
        let post = push.posted(name, 1).await;
        assert!(post.headers["content-encoding"] == "aes128gcm" && !post.body.is_empty());
        assert_eq!(
            sleeper.join_waiting(Duration::from_millis(200)).await.unwrap(),
            std::slice::from_ref(&group)
        );
        // A device is woken again only after it has listened.
        let running = sleeper.start();
        writer.send(&group, "read at once").await.unwrap();
        until("a message", async || !sleeper.messages(&group, 0, 1).unwrap().is_empty()).await;
        running.stop().await;
        let woken = push.posts(name).len();
        // The push service now reports the subscription as gone, and the far gateway has to delete it in both regions.
        push.answer(410);
        // Until the gateway has noticed that the stream has ended, a message wakes nobody.
        until("a wake-up for a message", async || {
            writer.send(&group, "missed").await.unwrap();
            push.posts(name).len() > woken
        })
        .await;
        let dialer = world.cluster.client_dialer().unwrap();
        let mut wire = GatewayClient::new(dialer.channel(world.gateway(site).address()));
        until("the subscription to be deleted", async || {
            let listed = wire.list_wakeups(dialer.request(name.as_bytes(), ListWakeupsRequest {})).await;
            listed.unwrap().into_inner().wakeups.is_empty()
        })
        .await;
        push.answer(201);

        for _ in 0..4 {
            writer.update(&group).await.unwrap();
        }
        let place = sleeper.group(&group).unwrap().seq;
        let is_deleted = async || world.read(site, &sleeper, &group, place).await == Some(Reason::Pruned);
        until("retention to delete the missed entries", is_deleted).await;
        sleeper.sync(&group).await.unwrap();
        let notices = sleeper.notices(&group).unwrap();
        assert!(notices.iter().any(|notice| matches!(notice, Notice::EntriesMissed { .. })), "{notices:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_was_muted_in_one_region_sends_no_push_from_the_other() {
    let push = PushService::start().await;
    let ca = push.parts().ca.unwrap();
    let gateway_args = strings(["--push-private-host", &push.host, "--push-ca", ca.to_str().unwrap()]);
    let world = World::start(Setup { gateway_args, ..Setup::default() }).await;
    for (name, witness, site, far) in [("ann", "bob", "main", "eu"), ("cid", "dee", "eu", "main")] {
        let sleepers = [world.client(name, site).await, world.client(witness, site).await];
        let writer = world.client(&format!("to-{name}"), far).await;
        let unused = Remote::new("127.0.0.1:1", sleepers[0].id(), &Default::default()).unwrap();
        let app = App::new(sleepers[0].clone(), unused, Default::default()).unwrap();
        world.cluster.wait_caught_up().await.unwrap();
        let group = writer.create_group(NewGroup::default()).await.unwrap();
        writer.invite(&group, &sleepers.each_ref().map(|of| of.id().clone())).await.unwrap();
        let muted = app.receive_invitations(Duration::from_millis(200)).await.unwrap().remove(0);
        muted.mute(None).await.unwrap();
        for (sleeper, name) in sleepers.iter().zip([name, witness]) {
            sleeper.register_wakeup(push.subscription(name)).await.unwrap();
        }
        world.cluster.wait_caught_up().await.unwrap();
        writer.send(&group, "unheard").await.unwrap();
        push.posted(witness, 1).await;
        // The witness's second notification is sent after all for the first message.
        let other = writer.create_group(NewGroup::default()).await.unwrap();
        writer.invite(&other, &[sleepers[1].id().clone()]).await.unwrap();
        push.posted(witness, 2).await;
        assert!(push.posts(name).is_empty());
        muted.unmute().await.unwrap();
        world.cluster.wait_caught_up().await.unwrap();
        writer.send(&group, "heard").await.unwrap();
        push.posted(name, 1).await;
    }
}

/// The gateway in `main` reads ahead after each commit from `eu`, and the newcomer's tree is rebuilt from what it then stores.
#[tokio::test(flavor = "multi_thread")]
async fn commits_alternate_between_regions_and_a_newcomer_gets_the_tree() {
    let world = World::start(Setup::default()).await;
    let (cid, _cid) = world.running("cid", "eu").await;
    let (ann, _ann) = world.running("ann", "main").await;
    let (bob, _bob) = world.running("bob", "main").await;
    let room = Room::found(GroupKind::Mls, &cid, &[&ann]).await.unwrap();
    for _ in 0..4 {
        ann.update(&room.id).await.unwrap();
        cid.update(&room.id).await.unwrap();
        talk(&[&room]).await;
    }
    room.invite(&ann, &[&bob]).await.unwrap();
    room.wait_joined(&[&bob]).await.unwrap();
    talk(&[&room]).await;
}
