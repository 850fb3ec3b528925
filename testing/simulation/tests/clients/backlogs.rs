//! A site reports a removal ahead of its backlog. What the remover has read counts. Of the rest only posts do, and nothing after a ban.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use group_log::{Content, fork::Item};
use mls_client::{
    GroupId, Options, Rights, Role, Status,
    app::{Delivery, Group, GroupKind, Invitations, TimelineQuery},
};
use simulation::wire::{GATEWAYS, Party, Quality};
use testbed::wait::eventually;
use tokio::time::sleep;

use crate::{
    branches::story::{finish, heal, story_with},
    reinvitations::{ANN, BOB, EVE, Story, shows},
    support::{Member, QUIET, SITES, Service, impatient, simulate_with_a_site, until},
    timeline_rules::{new_app, say},
    timelines::{exchange, handles, items},
};

const SHIP: usize = SITES - 1;
const WRITTEN_ABOARD: [&str; 4] = ["(deleted)", "(deleted)", "edited", "bye"];
const UNDONE: [&str; 2] = ["old", "spam"];
const ONLY_POSTS: [&str; 4] = ["old", "spam", "first", "bye"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Exit {
    /// Another member aboard commits the proposal.
    LeaveAboard,
    /// A member ashore does, who has read none of the backlog.
    LeaveAshore,
    Remove,
}

pub(crate) fn add_thin_line(service: &Service) {
    let quality = Quality { round_trip: Duration::from_millis(600), kbits: 64 };
    service.world.wire().add_line([GATEWAYS + SITES as Party].into(), quality);
}

async fn cut(service: &Service, component: &[u8; SITES]) {
    service.split(component, Some(0)).await;
    // A site takes longer to give up on its line.
    sleep(Duration::from_secs(60)).await;
}

/// Delays what follows it by 20 seconds on the line.
pub(crate) async fn send_ballast(group: &Group) {
    (0..5).for_each(|_| _ = group.queue(vec![0; 32_000], true).unwrap());
    group.flush().await.unwrap();
}

/// Without the ballast.
fn texts(group: &Group) -> Vec<String> {
    crate::timelines::texts(group).into_iter().filter(|text| !text.starts_with('\0')).collect()
}

/// Ann and Cid are ashore, and the admins Dee and Bob aboard. Bob writes [`WRITTEN_ABOARD`] in two epochs while the line is cut.
async fn write_aboard(service: &Service, private_handshakes: bool) -> (Vec<Member>, GroupId) {
    let options = Options { private_handshakes, ..impatient() };
    let (members, id) = story_with(service, &["ann", "cid", "dee", "bob"], options).await;
    let [ann, cid, dee, bob] = &handles(&members, &id)[..] else { panic!() };
    // A group with private handshakes has no roles, so Bob can delete only his own posts there.
    for admin in ["dee", "bob"].into_iter().filter(|_| !private_handshakes) {
        ann.set_role(admin, Role::Admin).await.unwrap();
    }
    let old = say(bob, "old").await;
    sleep(Duration::from_secs(1)).await;
    let spam = say(if private_handshakes { bob } else { cid }, "spam").await;
    service.stable(&id).await;
    exchange(&members, &id).await;

    add_thin_line(service);
    cut(service, &[0, 0, 1]).await;
    send_ballast(dee).await;
    let first = say(bob, "first").await;
    dee.update().await.unwrap();
    bob.sync().await.unwrap();
    bob.delete_message(&old).await.unwrap();
    bob.delete_message(&spam).await.unwrap();
    bob.edit(&first, "edited").await.unwrap();
    say(bob, "bye").await;
    dee.sync().await.unwrap();
    assert_eq!(texts(dee), WRITTEN_ABOARD);
    (members, id)
}

/// The line returns, and the log gets the site's handshakes.
pub(crate) async fn heal_until_reported(service: &Service, id: &GroupId) {
    let before = service.log(id).len();
    service.world.wire().mend_all();
    let is_handshake =
        |item: &Item| matches!(item, Item::Content(Content::Commit(_) | Content::Proposal { .. }));
    let is_reported = || {
        let (sides, ..) = service.marks(id);
        sides > 0 || service.log(id)[before..].iter().any(|entry| is_handshake(&entry.item))
    };
    until("the handshakes have crossed", is_reported).await;
}

/// Members take turns until the backlog has crossed.
async fn drain(service: &Service, members: &[Member], id: &GroupId) {
    for member in members {
        finish(member, id).await;
    }
    service.stable(id).await;
    exchange(members, id).await;
    assert!(matches!(members[3].group(id).unwrap().status, Status::Left(_)));
}

async fn exit_with_a_backlog(service: &Service, exit: Exit, branch_loses: bool, private_handshakes: bool) {
    let (members, id) = write_aboard(service, private_handshakes).await;
    let groups = handles(&members, &id);
    let [ann, _, dee, bob] = &groups[..] else { panic!() };
    bob.rename("last words").await.unwrap();
    dee.sync().await.unwrap();
    match exit {
        Exit::Remove => {
            dee.remove(&["bob"]).await.unwrap();
            bob.sync().await.unwrap();
        }
        Exit::LeaveAboard | Exit::LeaveAshore => bob.leave().await.unwrap(),
    }
    if exit == Exit::LeaveAboard {
        dee.sync().await.unwrap();
        dee.update().await.unwrap();
    }
    if branch_loses {
        ann.update().await.unwrap();
    }
    heal_until_reported(service, &id).await;
    // Its author repeats a lost proposal, and a lost removal that the cluster cannot see.
    if exit == Exit::Remove && private_handshakes {
        let is_removed = async || {
            finish(&members[2], &id).await;
            ann.sync().await.unwrap();
            (members[0].group(&id).unwrap().members.len() == 3).then_some(())
        };
        eventually("the removal has crossed", Duration::from_secs(60), is_removed).await.unwrap();
    } else if exit == Exit::LeaveAshore || private_handshakes {
        let is_proposed = async || {
            finish(&members[3], &id).await;
            service
                .log(&id)
                .iter()
                .any(|entry| matches!(entry.item, Item::Content(Content::Proposal { .. })))
                .then_some(())
        };
        eventually("the proposal has crossed", Duration::from_secs(60), is_proposed).await.unwrap();
    }
    ann.sync().await.unwrap();
    ann.update().await.unwrap();
    drain(service, &members, &id).await;

    for group in &groups {
        assert_eq!(texts(group), WRITTEN_ABOARD);
        assert!(items(group).iter().all(|item| item.failure.is_none()));
    }
    for member in &members[..3] {
        assert_eq!(member.shared_name(&id).unwrap().as_deref(), Some("last words"));
    }
    let mut query = TimelineQuery::default();
    query.with_changes = true;
    let all = ann.load(&query).unwrap().items;
    let removal =
        all.iter().rposition(|item| item.change.as_ref().is_some_and(|change| change.subject == "bob"));
    assert!(
        removal < all.iter().position(|item| item.text == "edited"),
        "the removal has overtaken the backlog"
    );
}

macro_rules! exits {
    ($($name:ident: $exit:ident, $branch_loses:literal, $private:literal;)*) => {$(
        #[test]
        fn $name() {
            simulate_with_a_site(async |service| exit_with_a_backlog(service, Exit::$exit, $branch_loses, $private).await);
        }
    )*};
}

exits! {
    a_member_who_leaves_aboard_keeps_the_backlog: LeaveAboard, false, false;
    a_member_who_leaves_on_a_losing_branch_keeps_the_backlog: LeaveAboard, true, false;
    a_member_whose_leave_is_committed_ashore_keeps_the_backlog: LeaveAshore, false, false;
    a_member_who_proposes_again_after_the_branch_has_lost_keeps_the_backlog: LeaveAshore, true, false;
    a_member_who_is_removed_aboard_keeps_the_backlog: Remove, false, false;
    a_member_who_is_removed_on_a_losing_branch_keeps_the_backlog: Remove, true, false;
    a_member_who_leaves_with_private_handshakes_keeps_the_backlog: LeaveAboard, true, true;
    a_member_who_is_removed_with_private_handshakes_keeps_the_backlog: Remove, true, true;
}

#[test]
fn a_post_at_another_gateway_counts_although_the_remover_has_not_read_it() {
    simulate_with_a_site(async |service| {
        let (members, id) = write_aboard(service, false).await;
        let [ann, cid, dee, bob] = &handles(&members, &id)[..] else { panic!() };
        cut(service, &[0, 1, 2]).await;
        members[3].move_to(1);
        say(bob, "unseen").await;
        dee.remove(&["bob"]).await.unwrap();
        service.split(&[0, 1, 0], Some(0)).await;
        until("the removal has crossed", || {
            service.log(&id).iter().filter(|entry| entry.author.as_ref() == Some(members[2].id())).count()
                >= 2
        })
        .await;
        service.heal().await;
        drain(service, &members, &id).await;
        for group in [ann, cid, dee, bob] {
            assert_eq!(
                BTreeSet::from_iter(texts(group)),
                WRITTEN_ABOARD.into_iter().chain(["unseen"]).map(String::from).collect()
            );
        }
        assert!(items(bob).iter().all(|item| item.failure.is_none()));
    });
}

#[test]
fn a_removal_ashore_spares_the_posts_aboard_but_no_edit_or_deletion() {
    simulate_with_a_site(async |service| {
        let (members, id) = write_aboard(service, false).await;
        let groups = handles(&members, &id);
        groups[3].rename("too late").await.unwrap();
        groups[0].remove(&["bob"]).await.unwrap();
        service.heal().await;
        drain(service, &members, &id).await;
        for group in &groups {
            assert_eq!(texts(group), ONLY_POSTS);
        }
        assert!(members[..3].iter().all(|member| member.shared_name(&id).unwrap().is_none()));
        // Bob reads the log only up to his removal, so he cannot know whether a ban has followed.
        let last = items(&groups[3]).pop().unwrap();
        assert_eq!((last.delivery, last.failure), (Delivery::Provisional, None));
    });
}

#[derive(Clone, Copy, PartialEq)]
enum Retirement {
    SignOut,
    RevokedAboard,
    /// What a thief can do.
    SignOutAfterRevocationAshore,
}

/// Bob's tablet posts aboard, and is retired before the line returns.
async fn retire_a_device_aboard(service: &Service, how: Retirement) -> Vec<String> {
    let names = ["ann", "cid", "bob;device=phone", "bob;device=tablet"];
    let (members, id) = story_with(service, &names, impatient()).await;
    members.iter().for_each(|member| member.transport.faults().knows_devices = true);
    let [ann, _, phone, tablet] = &handles(&members, &id)[..] else { panic!() };
    // With roles, the removal of a revoked device lists nothing.
    ann.set_role("bob", Role::Admin).await.unwrap();
    exchange(&members, &id).await;
    // The site copies the accounts of its residents.
    sleep(Duration::from_secs(10)).await;
    add_thin_line(service);
    cut(service, &[0, 0, 1]).await;
    send_ballast(phone).await;
    say(tablet, "report").await;
    tablet.rename("renamed").await.unwrap();
    members[2..].iter().for_each(|member| member.transport.faults().has_accounts = true);
    if how == Retirement::SignOutAfterRevocationAshore {
        members[2].move_to(0);
        members[2].revoke_device(members[3].id()).await.unwrap();
    }
    match how {
        Retirement::RevokedAboard => members[2].revoke_device(members[3].id()).await.unwrap(),
        _ => members[3].sign_out().await.unwrap(),
    }
    if how == Retirement::SignOutAfterRevocationAshore {
        // The backlog reaches the log while the tablet has its leaf.
        service.heal().await;
        service.stable(&id).await;
    }
    members[2].remove_gone(&id).await.unwrap();
    if how != Retirement::SignOutAfterRevocationAshore {
        heal_until_reported(service, &id).await;
    }
    service.stable(&id).await;
    exchange(&members[..3], &id).await;
    assert_eq!((texts(phone), members[0].group(&id).unwrap().members.len()), (texts(ann), 3));
    let is_named = |member: &Member| member.shared_name(&id).unwrap().is_some();
    assert!(members[..3].iter().all(|member| is_named(member) == (how == Retirement::SignOut)));
    texts(ann)
}

#[test]
fn the_posts_of_a_device_that_signs_out_aboard_count() {
    simulate_with_a_site(async |service| {
        assert_eq!(retire_a_device_aboard(service, Retirement::SignOut).await, ["report"])
    });
}

#[test]
fn the_posts_of_a_device_that_another_one_revokes_aboard_do_not_count() {
    simulate_with_a_site(async |service| {
        assert_eq!(retire_a_device_aboard(service, Retirement::RevokedAboard).await, [""; 0])
    });
}

#[test]
fn a_sign_out_aboard_does_not_undo_a_revocation_ashore() {
    let how = Retirement::SignOutAfterRevocationAshore;
    simulate_with_a_site(async |service| assert_eq!(retire_a_device_aboard(service, how).await, [""; 0]));
}

#[test]
fn what_a_device_has_done_aboard_counts_if_it_signs_out_ashore() {
    for loses in [false, true] {
        simulate_with_a_site(async |service| {
            let names = ["ann", "cid", "bob;device=phone", "bob;device=tablet", "eve"];
            let (members, id) = story_with(service, &names, impatient()).await;
            members.iter().for_each(|member| member.transport.faults().knows_devices = true);
            let [ann, _, phone, tablet, _] = &handles(&members, &id)[..] else { panic!() };
            sleep(Duration::from_secs(10)).await;
            cut(service, &[0, 0, 1]).await;
            say(tablet, "report").await;
            tablet.remove(&["eve"]).await.unwrap();
            tablet.rename("renamed").await.unwrap();
            if loses {
                ann.update().await.unwrap();
            }
            members[3].move_to(0);
            members[3].transport.faults().has_accounts = true;
            members[3].sign_out().await.unwrap();
            members[0].remove_gone(&id).await.unwrap();
            heal(service, &id, &members[..3]).await;
            assert_eq!([texts(ann), texts(phone)], [["report"]; 2]);
            assert_eq!(members[0].group(&id).unwrap().members.len(), 3);
            assert!(members[..3].iter().all(|member| member.shared_name(&id).unwrap().is_some()));
        });
    }
}

#[test]
fn what_an_invitee_has_done_aboard_counts_if_it_signs_out_ashore() {
    for loses in [false, true] {
        simulate_with_a_site(async |service| {
            let story = Story::with_two_devices(service, true).await;
            let [ann, _, dee, _, phone, _] = &handles(&story.members, &story.id)[..] else { panic!() };
            dee.invite(&["bob"]).await.unwrap();
            story.finish(&[BOB]).await;
            say(phone, "report").await;
            phone.remove(&["eve"]).await.unwrap();
            if loses {
                ann.update().await.unwrap();
            }
            // That gateway does not know the device as a member, and takes no upload from it.
            story.members[BOB].move_to(ANN);
            story.members[BOB].transport.faults().has_accounts = true;
            story.members[BOB].sign_out().await.unwrap();
            story.reconnect().await;
            heal(service, &story.id, &story.members[..BOB]).await;
            story.run(ANN).await;
            assert_eq!(
                [shows(ann, "report"), shows(dee, "report"), story.has(ANN, EVE)],
                [true, true, false]
            );
        });
    }
}

#[test]
fn a_sign_out_at_a_disconnected_site_waits_for_what_the_device_has_written_elsewhere() {
    sign_out_at_a_second_site(false);
}

#[test]
fn a_sign_out_at_a_disconnected_site_also_waits_if_another_member_has_brought_the_messages() {
    sign_out_at_a_second_site(true);
}

fn sign_out_at_a_second_site(is_brought: bool) {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, false).await;
        let ([ann, .., phone, _], device) = (&handles(&story.members, &story.id)[..], &story.members[BOB])
        else {
            panic!()
        };
        device.transport.faults().has_accounts = true;
        device.move_to(SHIP - 1);
        story.finish(&[BOB]).await;
        cut(service, &[0, 1, 2]).await;
        say(phone, "report").await;
        if is_brought {
            story.finish(&[BOB]).await;
            for gateway in [SHIP - 1, SHIP] {
                story.members[EVE].move_to(gateway);
                story.run(EVE).await;
            }
            assert!(shows(&handles(&story.members, &story.id)[EVE], "report"));
        }
        device.move_to(SHIP);
        device.transport.faults().lose_uploads = true;
        let refusal = device.sign_out().await.unwrap_err();
        assert!(refusal.is_temporary() && refusal.to_string().contains("waits for a quorum"), "{refusal}");
        cut(service, &[0, 1, 0]).await;
        device.resume_account().await.unwrap();
        assert!(device.group(&story.id).is_err());
        story.members[ANN].remove_gone(&story.id).await.unwrap();
        heal(service, &story.id, &story.members[..BOB]).await;
        assert_eq!((shows(ann, "report"), story.has_bob(ANN)), (true, false));
    });
}

#[test]
fn a_demotion_or_removal_on_another_losing_branch_stops_a_name_before_its_repair() {
    for is_removal in [false, true] {
        simulate_with_a_site(async |service| {
            let (members, id) = story_with(service, &["ann", "cid", "bob"], impatient()).await;
            let [ann, cid, bob] = &handles(&members, &id)[..] else { panic!() };
            for admin in ["cid", "bob"] {
                ann.set_role(admin, Role::Admin).await.unwrap();
            }
            ann.set_rights(Rights::ADMINS_ONLY).await.unwrap();
            exchange(&members, &id).await;
            members[1].move_to(SHIP - 1);
            cut(service, &[0, 1, 2]).await;
            ann.update().await.unwrap();
            match is_removal {
                true => cid.remove(&["bob"]).await.unwrap(),
                false => cid.set_role("bob", Role::Member).await.unwrap(),
            }
            bob.rename("taken over").await.unwrap();
            cut(service, &[0, 0, 1]).await;
            service.heal().await;
            service.stable(&id).await;
            exchange(&members[..2], &id).await;
            assert!(members[..2].iter().all(|member| member.shared_name(&id).unwrap().is_none()));
        });
    }
}

#[test]
fn a_ban_on_a_losing_branch_stops_posts_and_names_before_anybody_has_carried_it_out() {
    simulate_with_a_site(async |service| {
        let (members, id) = write_aboard(service, false).await;
        let [ann, cid, dee, bob] = &handles(&members, &id)[..] else { panic!() };
        bob.rename("taken over").await.unwrap();
        dee.set_role("bob", Role::Banned).await.unwrap();
        ann.update().await.unwrap();
        service.heal().await;
        service.stable(&id).await;
        for (member, group) in members.iter().zip([ann, cid]) {
            assert_eq!(member.sync(&id).await.unwrap().members.len(), 4);
            assert_eq!(
                (texts(group), member.shared_name(&id).unwrap()),
                (UNDONE.map(String::from).into(), None)
            );
        }
    });
}

#[test]
fn a_ban_aboard_undoes_the_backlog() {
    simulate_with_a_site(async |service| {
        let (members, id) = write_aboard(service, false).await;
        let [ann, cid, dee, bob] = &handles(&members, &id)[..] else { panic!() };
        dee.set_role("bob", Role::Banned).await.unwrap();
        heal_until_reported(service, &id).await;
        drain(service, &members, &id).await;
        assert_eq!([texts(ann), texts(cid), texts(dee)], [UNDONE; 3]);
        assert!(items(bob).pop().unwrap().failure.is_some());
    });
}

/// Nobody ashore has seen what Bob's proposal lists, and he could release it at any time.
async fn act_against_a_leaver(service: &Service, is_ban: bool) {
    let (members, id) = write_aboard(service, false).await;
    let [ann, cid, dee, bob] = &handles(&members, &id)[..] else { panic!() };
    bob.leave().await.unwrap();
    heal_until_reported(service, &id).await;
    ann.sync().await.unwrap();
    if is_ban {
        ann.update().await.unwrap();
        ann.set_role("bob", Role::Banned).await.unwrap();
    } else {
        ann.remove(&["bob"]).await.unwrap();
    }
    drain(service, &members, &id).await;
    assert_eq!([texts(ann), texts(cid), texts(dee)], [if is_ban { &UNDONE[..] } else { &ONLY_POSTS }; 3]);
}

#[test]
fn a_ban_ends_the_list_of_a_member_who_has_left() {
    simulate_with_a_site(async |service| act_against_a_leaver(service, true).await);
}

#[test]
fn a_removal_ends_the_list_of_a_member_who_is_leaving() {
    simulate_with_a_site(async |service| act_against_a_leaver(service, false).await);
}

#[test]
fn a_ban_on_a_losing_branch_ends_the_list_before_its_author_repeats_it() {
    simulate_with_a_site(async |service| {
        let (members, id) = write_aboard(service, false).await;
        let [ann, cid, dee, bob] = &handles(&members, &id)[..] else { panic!() };
        bob.leave().await.unwrap();
        dee.sync().await.unwrap();
        dee.update().await.unwrap();
        dee.set_role("bob", Role::Banned).await.unwrap();
        ann.update().await.unwrap();
        heal_until_reported(service, &id).await;
        finish(&members[0], &id).await;
        service.stable(&id).await;
        drain(service, &members, &id).await;
        assert_eq!([texts(ann), texts(cid), texts(dee)], [UNDONE; 3]);
    });
}

#[test]
fn a_new_invitation_gives_no_effect_to_the_list_of_a_member_who_was_removed_ashore() {
    simulate_with_a_site(async |service| {
        let (members, id) = write_aboard(service, false).await;
        let [ann, cid, _, bob] = &handles(&members, &id)[..] else { panic!() };
        ann.remove(&["bob"]).await.unwrap();
        ann.invite(&["bob"]).await.unwrap();
        bob.leave().await.unwrap();
        heal_until_reported(service, &id).await;
        service.stable(&id).await;
        exchange(&members[..2], &id).await;
        assert_eq!([texts(ann), texts(cid)], [ONLY_POSTS; 2]);
    });
}

#[test]
fn a_member_who_is_removed_and_invited_again_on_a_losing_branch_keeps_the_later_posts_too() {
    simulate_with_a_site(async |service| {
        let (members, id) = write_aboard(service, false).await;
        let groups = handles(&members, &id);
        let [ann, _, dee, bob] = &groups[..] else { panic!() };
        dee.remove(&["bob"]).await.unwrap();
        bob.sync().await.unwrap();
        dee.invite(&["bob"]).await.unwrap();
        finish(&members[3], &id).await;
        say(bob, "back").await;
        ann.update().await.unwrap();
        heal_until_reported(service, &id).await;
        finish(&members[0], &id).await;
        service.stable(&id).await;
        exchange(&members, &id).await;
        for group in &groups {
            assert_eq!(texts(group), [&WRITTEN_ABOARD[..], &["back"]].concat());
            assert!(items(group).iter().all(|item| item.failure.is_none()));
        }
        heal(service, &id, &members).await;
        assert_eq!(members[0].group(&id).unwrap().members.len(), 4);
    });
}

/// Bob is removed and invited again aboard. Then he leaves there, or else is removed ashore.
async fn end_a_second_membership(service: &Service, leaves: bool) {
    let (members, id) = write_aboard(service, false).await;
    let [ann, cid, dee, bob] = &handles(&members, &id)[..] else { panic!() };
    dee.remove(&["bob"]).await.unwrap();
    bob.sync().await.unwrap();
    dee.invite(&["bob"]).await.unwrap();
    finish(&members[3], &id).await;
    say(bob, "back").await;
    if leaves {
        bob.leave().await.unwrap();
        dee.sync().await.unwrap();
        dee.update().await.unwrap();
        ann.update().await.unwrap();
    } else {
        ann.remove(&["bob"]).await.unwrap();
    }
    heal_until_reported(service, &id).await;
    finish(&members[0], &id).await;
    service.stable(&id).await;
    heal(service, &id, &members).await;
    assert_eq!(members[0].group(&id).unwrap().members.len(), 3);
    let expected = if leaves {
        [&WRITTEN_ABOARD[..], &["back"]].concat()
    } else {
        [&ONLY_POSTS[..], &["back"]].concat()
    };
    for group in [ann, cid, dee] {
        assert_eq!(texts(group), expected);
    }
}

#[test]
fn a_lost_invitation_after_an_own_removal_does_not_undo_a_removal_ashore() {
    simulate_with_a_site(async |service| end_a_second_membership(service, false).await);
}

#[test]
fn a_lost_invitation_after_an_own_removal_does_not_bring_back_a_member_who_has_left() {
    simulate_with_a_site(async |service| end_a_second_membership(service, true).await);
}

#[test]
fn leaving_succeeds_for_a_member_of_a_branch_who_is_removed_meanwhile() {
    simulate_with_a_site(async |service| {
        let visitor = service.open("visitor", SHIP, impatient());
        visitor.publish_key_packages().await.unwrap();
        let (members, id) = story_with(service, &["ann", "cid", "dee"], impatient()).await;
        cut(service, &[0, 0, 1]).await;
        members[2].invite(&id, &[visitor.id().clone()]).await.unwrap();
        assert_eq!(visitor.join_waiting(QUIET).await.unwrap(), std::slice::from_ref(&id));
        visitor.leave(&id).await.unwrap();
        members[2].sync(&id).await.unwrap();
        members[2].update(&id).await.unwrap();
        assert_eq!(members[2].group(&id).unwrap().members.len(), 3);
        visitor.leave(&id).await.unwrap();
    });
}

#[test]
fn a_direct_conversation_aboard_keeps_both_sides_when_one_person_leaves() {
    simulate_with_a_site(async |service| {
        let [ann, bob] = ["ann", "bob"].map(|name| {
            let transport = Arc::new(service.transport(name, SHIP).gateway().clone());
            new_app(service, name, Invitations::Accept, transport, 0)
        });
        bob.client().publish_key_packages().await.unwrap();
        ann.client().publish_key_packages().await.unwrap();
        let anns = ann.direct("bob", GroupKind::Demls).await.unwrap();
        bob.sync().await.unwrap();
        let bobs = bob.handle(anns.id().clone());
        cut(service, &[0, 0, 1]).await;
        say(&anns, "read").await;
        bobs.sync().await.unwrap();
        say(&bobs, "bye").await;
        bobs.leave().await.unwrap();
        anns.sync().await.unwrap();
        anns.update().await.unwrap();
        service.heal().await;
        sleep(Duration::from_secs(60)).await;
        for group in [&anns, &bobs] {
            group.sync().await.unwrap();
            assert_eq!(texts(group), ["read", "bye"]);
            assert!(
                items(group).iter().all(|item| item.failure.is_none() && item.delivery == Delivery::Sent)
            );
        }
    });
}
