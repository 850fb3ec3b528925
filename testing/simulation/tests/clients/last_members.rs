//! A losing branch leaves no member in the log who could repair the group.
//!
//! Invariant: those whom the roster keeps get a working group without any app of the others, and the others read nothing in it.

use std::time::Duration;

use mls_client::{LeftReason, Notice, Status, app::Group};
use tokio::time::sleep;

use crate::{
    branches::story::{heal, story_with},
    reinvitations::{ANN, BOB, CID, DEE, SPARE, Story, shows},
    support::{Member, Service, impatient, simulate_with_a_site},
    timeline_rules::say,
    timelines::handles,
};

/// Dee removes all others but Bob, and leaves. A commit ashore makes the branch lose.
async fn desert(story: &Story<'_>) {
    let [ann, _, dee, ..] = &handles(&story.members, &story.id)[..] else { panic!() };
    dee.remove(&["ann", "cid", "eve"]).await.unwrap();
    dee.leave().await.unwrap();
    ann.update().await.unwrap();
}

/// Only the apps of those who `stay` run after the partition.
async fn assert_group_goes_on(story: &Story<'_>, stay: &[Member], start_late: bool) {
    stay.iter().for_each(|member| member.transport.faults().has_accounts = true);
    story.service.heal().await;
    if start_late {
        story.service.stable(&story.id).await;
    }
    let running: Vec<_> = stay.iter().map(|member| member.start()).collect();
    sleep(Duration::from_secs(120)).await;
    let groups: Vec<Group> = handles(stay, &story.id);
    say(&groups[0], "after").await;
    for running in running {
        running.stop().await;
    }
    heal(story.service, &story.id, stay).await;
    let mut ids: Vec<_> = stay.iter().map(|member| member.id().as_bytes().to_vec()).collect();
    ids.sort();
    for (member, group) in stay.iter().zip(&groups) {
        let view = member.group(&story.id).unwrap();
        assert_eq!((view.status, &view.members, shows(group, "after")), (Status::Active, &ids, true));
    }
    story.finish(&[ANN, DEE]).await;
    let others = handles(&story.members[..BOB], &story.id);
    assert!(!shows(&others[ANN], "after") && !shows(&others[DEE], "after"));
}

/// An app that runs only after the report never sees its branch lose.
fn with_either_start(test: impl AsyncFn(&Service, bool)) {
    for start_late in [false, true] {
        simulate_with_a_site(async |service| test(service, start_late).await);
    }
}

#[test]
fn invitees_join_by_themselves() {
    with_either_start(async |service, start_late| {
        let mut story = Story::with_two_devices(service, true).await;
        let fay = service.open("fay", DEE, impatient());
        fay.publish_key_packages().await.unwrap();
        story.members.push(fay);
        handles(&story.members, &story.id)[DEE].invite(&["bob", "fay"]).await.unwrap();
        story.finish(&[BOB, SPARE, SPARE + 1]).await;
        desert(&story).await;
        // Their last state has no member of the log who could vouch for its GroupInfo.
        story.run(BOB).await;
        story.finish(&[SPARE, SPARE + 1]).await;
        assert_group_goes_on(&story, &story.members[BOB..], start_late).await;
    });
}

#[test]
fn an_invitee_who_joins_by_itself_does_not_repeat_a_removal_that_was_undone() {
    simulate_with_a_site(async |service| {
        let mut story = Story::with_two_devices(service, true).await;
        let fay = service.open("fay", DEE, impatient());
        fay.publish_key_packages().await.unwrap();
        story.members.push(fay);
        let groups = handles(&story.members, &story.id);
        groups[DEE].invite(&["bob", "fay"]).await.unwrap();
        story.finish(&[BOB, SPARE, SPARE + 1]).await;
        groups[BOB].remove(&["fay"]).await.unwrap();
        story.finish(&[DEE]).await;
        groups[DEE].invite(&["fay"]).await.unwrap();
        story.finish(&[SPARE + 1, SPARE + 1]).await;
        desert(&story).await;
        assert_group_goes_on(&story, &story.members[BOB..], true).await;
    });
}

#[test]
fn a_new_device_takes_the_place_of_its_owners_revoked_ones() {
    with_either_start(async |service, start_late| {
        let mut story = Story::with_two_devices(service, false).await;
        let new = service.open("bob;device=new", DEE, impatient());
        (new.transport.faults().knows_devices, new.transport.faults().has_accounts) = (true, true);
        new.publish_key_packages().await.unwrap();
        story.members.push(new);
        story.run(DEE).await;
        story.finish(&[SPARE + 1]).await;
        for old in [BOB, SPARE] {
            story.members[SPARE + 1].revoke_device(story.members[old].id()).await.unwrap();
        }
        story.finish(&[DEE]).await;
        desert(&story).await;
        assert_group_goes_on(&story, &story.members[SPARE + 1..], start_late).await;
    });
}

#[test]
fn a_member_who_was_removed_and_invited_again_replaces_their_own_leaves() {
    with_either_start(async |service, start_late| {
        let story = Story::with_two_devices(service, false).await;
        let dee = &handles(&story.members, &story.id)[DEE];
        dee.remove(&["bob"]).await.unwrap();
        dee.invite(&["bob"]).await.unwrap();
        story.finish(&[BOB, SPARE]).await;
        desert(&story).await;
        assert_group_goes_on(&story, &story.members[BOB..], start_late).await;
    });
}

#[test]
fn those_who_are_out_cannot_rejoin_while_nobody_else_has_a_leaf() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, true).await;
        handles(&story.members, &story.id)[DEE].invite(&["bob"]).await.unwrap();
        story.finish(&[BOB]).await;
        story.members[ANN].update(&story.id).await.unwrap();
        handles(&story.members, &story.id)[BOB].remove(&["ann", "cid", "dee", "eve"]).await.unwrap();
        story.reconnect().await;
        let entries = service.log(&story.id).len();
        assert!(story.members[ANN].rejoin(&story.id).await.is_err());
        assert_eq!(service.log(&story.id).len(), entries);
    });
}

#[test]
fn a_removed_member_whose_rejoin_is_denied_keeps_the_conversation() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, true).await;
        let groups = handles(&story.members, &story.id);
        say(&groups[CID], "before").await;
        groups[DEE].remove(&["cid"]).await.unwrap();
        groups[ANN].update().await.unwrap();
        story.reconnect().await;
        for _ in 0..2 {
            assert!(story.members[CID].rejoin(&story.id).await.is_err());
            let status = story.members[CID].group(&story.id).unwrap().status;
            assert_eq!(status, Status::Left(LeftReason::RemovedUnseen));
            assert!(shows(&groups[CID], "before"));
        }
    });
}

#[test]
fn any_device_closes_a_group_that_everybody_has_left() {
    for last in 0..3 {
        simulate_with_a_site(async |service| {
            let (members, id) =
                story_with(service, &["ann;device=pad", "bob", "ann;device=phone"], impatient()).await;
            members.iter().for_each(|member| member.transport.faults().knows_devices = true);
            let story = Story { service, members, id };
            story.cut().await;
            story.members[1].update(&story.id).await.unwrap();
            story.members[1].leave(&story.id).await.unwrap();
            story.members[2].leave(&story.id).await.unwrap();
            story.reconnect().await;
            story.run(last).await;
            story.finish(&[0, 1, 2]).await;
            for member in &story.members {
                let status = member.group(&story.id).unwrap().status;
                assert!(matches!(status, Status::Closed | Status::Left(_)), "{:?}: {status:?}", member.id());
            }
        });
    }
}

#[test]
fn a_group_closes_if_everybody_has_left_and_the_branch_loses() {
    simulate_with_a_site(async |service| {
        let (members, id) = story_with(service, &["ann", "bob", "cid"], impatient()).await;
        members.iter().for_each(|member| member.transport.faults().knows_devices = true);
        let story = Story { service, members, id };
        story.members[1].move_to(DEE);
        let running: Vec<_> = story.members.iter().map(|member| member.start()).collect();
        story.cut().await;
        story.members[0].update(&story.id).await.unwrap();
        for member in &story.members {
            member.leave(&story.id).await.unwrap();
            sleep(Duration::from_secs(5)).await;
        }
        service.heal().await;
        sleep(Duration::from_secs(60)).await;
        for (member, running) in story.members.iter().zip(running) {
            let status = member.group(&story.id).unwrap().status;
            assert!(matches!(status, Status::Closed | Status::Left(_)), "{:?}: {status:?}", member.id());
            running.stop().await;
        }
    });
}

#[test]
fn an_invitee_who_joins_by_itself_first_reads_the_rest_of_its_branch() {
    with_either_start(async |service, start_late| {
        let story = Story::with_two_devices(service, true).await;
        let groups = handles(&story.members, &story.id);
        groups[DEE].invite(&["bob"]).await.unwrap();
        story.finish(&[BOB, SPARE]).await;
        groups[DEE].rename("aboard").await.unwrap();
        say(&groups[DEE], "unread").await;
        desert(&story).await;
        assert_group_goes_on(&story, &story.members[BOB..], start_late).await;
        for device in [BOB, SPARE] {
            assert!(shows(&groups[device], "unread"));
            assert_eq!(groups[device].state().unwrap().name.as_deref(), Some("aboard"));
            let notices = story.members[device].notices(&story.id).unwrap();
            assert!(!notices.iter().any(|of| matches!(of, Notice::EntriesMissed { .. })), "{notices:?}");
        }
    });
}

#[test]
fn the_only_member_of_a_branch_leaves_although_their_app_never_runs_again() {
    simulate_with_a_site(async |service| {
        let mut story = Story::with_two_devices(service, true).await;
        story.members.truncate(BOB);
        story.members.push(service.open("fay", ANN, impatient()));
        let (groups, fay) = (handles(&story.members, &story.id), &story.members[BOB]);
        fay.transport.faults().knows_devices = true;
        fay.publish_key_packages().await.unwrap();
        groups[ANN].invite(&["fay"]).await.unwrap();
        groups[DEE].remove(&["ann", "cid", "eve"]).await.unwrap();
        groups[DEE].leave().await.unwrap();
        story.reconnect().await;
        story.run(BOB).await;
        say(&groups[BOB], "after").await;
        assert_eq!(fay.group(&story.id).unwrap().members, [b"fay"]);
    });
}

#[test]
fn an_invitee_of_an_evicted_site_who_joins_by_itself_keeps_the_name() {
    with_either_start(async |service, start_late| {
        let story = Story::with_two_devices(service, true).await;
        let groups = handles(&story.members, &story.id);
        groups[DEE].rename("aboard").await.unwrap();
        groups[DEE].invite(&["bob"]).await.unwrap();
        story.finish(&[DEE, BOB, SPARE]).await;
        desert(&story).await;
        service.evict(DEE).await;
        service.stable(&story.id).await;
        if start_late {
            story.reconnect().await;
            sleep(Duration::from_secs(60)).await;
        }
        assert_group_goes_on(&story, &story.members[BOB..], start_late).await;
        assert_eq!(groups[BOB].state().unwrap().name.as_deref(), Some("aboard"));
    });
}
