//! What a device that is removed and invited again can read and write, and what its inviter is told.

use std::time::Duration;

use mls_client::{LeftReason, Notice, Status};
use tokio::time::sleep;

use crate::{
    backlogs::heal_until_reported,
    branches::story::{heal, story_with},
    reinvitations::{ANN, BOB, CID, DEE, EVE, NAMES, SPARE, Story, invited_again, make_short_contact, shows},
    support::{QUIET, Service, impatient, simulate_with_a_site, until},
    timeline_rules::say,
    timelines::{handles, items},
};

#[test]
fn posts_count_if_a_persons_devices_were_removed_one_by_one_and_invited_again() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, false).await;
        let [ann, cid, dee, _, phone, spare] = &handles(&story.members, &story.id)[..] else { panic!() };
        story.remove(EVE, SPARE).await;
        story.finish(&[BOB]).await;
        say(phone, "before").await;
        story.finish(&[EVE]).await;
        story.remove_bob(EVE).await;
        story.finish(&[BOB, SPARE, DEE]).await;
        dee.invite(&["bob"]).await.unwrap();
        story.finish(&[BOB, SPARE]).await;
        say(phone, "phone").await;
        say(spare, "spare").await;
        ann.update().await.unwrap();
        heal_until_reported(service, &story.id).await;
        story.run(CID).await;
        story.reconnect().await;
        story.settle().await;
        assert_eq!(["before", "phone", "spare"].map(|text| shows(cid, text)), [true; 3]);
        assert!(shows(phone, "after") && shows(spare, "after"));
    });
}

#[test]
fn a_running_member_returns_on_the_branch_despite_commits_that_it_was_not_shown() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, false).await;
        let [ann, cid, dee, _, phone, _] = &handles(&story.members, &story.id)[..] else { panic!() };
        let running = story.members[BOB].start();
        let pause = || sleep(Duration::from_secs(10));
        pause().await;
        dee.remove(&["bob"]).await.unwrap();
        for _ in 0..2 {
            dee.update().await.unwrap();
            say(dee, "between").await;
        }
        pause().await;
        dee.invite(&["bob"]).await.unwrap();
        say(dee, "welcome").await;
        pause().await;
        assert_eq!(["between", "welcome"].map(|text| shows(phone, text)), [false, true]);
        say(phone, "back").await;
        running.stop().await;
        ann.update().await.unwrap();
        story.reconnect().await;
        story.settle().await;
        assert!(shows(cid, "back") && shows(phone, "after"));
    });
}

/// Bob is invited aboard after entries that he may not read, and posts. Then `removed` is removed. That happens twice, and the branch wins.
async fn remove_on_a_winning_branch(service: &Service, is_new: bool, removed: &str) {
    let story = Story::with_two_devices(service, is_new).await;
    let [_, _, dee, _, phone, _] = &handles(&story.members, &story.id)[..] else { panic!() };
    if !is_new {
        dee.remove(&["bob"]).await.unwrap();
    }
    for _ in 0..2 {
        dee.update().await.unwrap();
        dee.invite(&["bob"]).await.unwrap();
        dee.update().await.unwrap();
        story.finish(&[BOB]).await;
        say(phone, "aboard").await;
        story.finish(&[DEE]).await;
        dee.remove(&[removed]).await.unwrap();
    }
    story.reconnect().await;
    let running = story.members[BOB].start();
    let status = || story.members[BOB].group(&story.id).unwrap().status;
    until("Bob learns of the removal", || status() != Status::Active).await;
    running.stop().await;
    assert_eq!(status(), Status::Left(LeftReason::Removed { by: b"dee".to_vec() }));
    assert_eq!(items(phone).iter().filter(|item| item.text == "aboard" && item.failure.is_none()).count(), 2);
}

#[test]
fn a_returning_member_learns_of_a_second_removal_on_a_winning_branch() {
    simulate_with_a_site(async |service| remove_on_a_winning_branch(service, false, "bob").await);
}

#[test]
fn a_new_members_device_learns_of_its_removal_on_a_winning_branch() {
    simulate_with_a_site(async |service| remove_on_a_winning_branch(service, true, "bob;device=phone").await);
}

#[test]
fn only_the_invitation_of_the_removed_device_is_reported_as_withdrawn() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, true).await;
        let [ann, _, dee, ..] = &handles(&story.members, &story.id)[..] else { panic!() };
        dee.invite(&["bob"]).await.unwrap();
        ann.invite(&["bob"]).await.unwrap();
        story.remove(ANN, SPARE).await;
        story.reconnect().await;
        story.finish(&[DEE]).await;
        let notices = story.members[DEE].notices(&story.id).unwrap();
        let is_withdrawn = |device: usize| {
            notices.contains(&Notice::InvitationWithdrawn {
                member: story.members[device].id().as_bytes().to_vec(),
            })
        };
        assert_eq!([BOB, SPARE].map(is_withdrawn), [false, true]);
    });
}

/// Bob is removed and invited again aboard, and his spare device is removed. Meanwhile a device `name` joins ashore.
/// When Eve repeats the removal, her gateway takes `delay_s` to name the due leaves.
async fn install_during_the_cut(service: &Service, name: &str, removes_old_leaf: bool, delay_s: u64) {
    let mut story = Story::with_two_devices(service, false).await;
    let [_, _, dee, eve, ..] = &handles(&story.members, &story.id)[..] else { panic!() };
    eve.remove(&["bob"]).await.unwrap();
    story.finish(&[DEE]).await;
    dee.invite(&["bob"]).await.unwrap();
    story.finish(&[BOB, EVE]).await;
    story.remove(EVE, SPARE).await;
    story.install_ashore(name).await;
    story.members.pop();
    if removes_old_leaf {
        story.finish(&[ANN]).await;
        story.members[ANN].remove_gone(&story.id).await.unwrap();
    }
    story.reconnect().await;
    story.members[EVE].transport.faults().device_delay = Duration::from_secs(delay_s);
    story.finish(&[EVE]).await;
    story.members[EVE].transport.faults().device_delay = Duration::ZERO;
    story.run(EVE).await;
    story.settle().await;
    assert!(story.has_bob(ANN));
    let failed = story.members[DEE].take_failed_changes().unwrap();
    assert!(failed.is_empty(), "{failed:?}");
}

#[test]
fn a_reinstallation_ashore_does_not_withdraw_the_new_invitation() {
    simulate_with_a_site(async |service| install_during_the_cut(service, "bob;device=spare", false, 0).await);
}

#[test]
fn a_reinstallation_whose_old_leaf_is_gone_does_not_withdraw_the_new_invitation() {
    simulate_with_a_site(async |service| install_during_the_cut(service, "bob;device=spare", true, 3).await);
}

#[test]
fn a_new_device_ashore_does_not_withdraw_the_new_invitation() {
    simulate_with_a_site(async |service| {
        install_during_the_cut(service, "bob;device=tablet", false, 60).await
    });
}

/// Returns whether Dee's message is accepted.
async fn write_after_a_short_contact(story: &Story<'_>) -> bool {
    make_short_contact(story, DEE).await;
    story.members[DEE].send(&story.id, "aboard").await.is_ok()
}

#[test]
fn a_post_of_a_returning_member_arrives_although_the_log_replaces_its_leaf_meanwhile() {
    simulate_with_a_site(async |service| {
        let story = invited_again(service).await;
        let groups = handles(&story.members, &story.id);
        // The line breaks again before the site learns that the log has its branch.
        heal_until_reported(service, &story.id).await;
        story.cut().await;
        story.run(CID).await;
        let post = groups[BOB].post("aboard").await.unwrap();
        story.run(BOB).await;
        story.reconnect().await;
        story.settle().await;

        assert!(groups[BOB].item(&post).unwrap().unwrap().failure.is_none());
        assert_eq!([ANN, CID, DEE, EVE, BOB].map(|member| shows(&groups[member], "aboard")), [true; 5]);
    });
}

#[test]
fn a_post_of_a_returning_member_arrives_although_its_site_reports_nothing_in_a_short_contact() {
    simulate_with_a_site(async |service| {
        let story = invited_again(service).await;
        let groups = handles(&story.members, &story.id);
        make_short_contact(&story, BOB).await;
        let post = groups[BOB].post("aboard").await.unwrap();
        story.run(BOB).await;
        story.reconnect().await;
        story.settle().await;
        assert!(groups[BOB].item(&post).unwrap().unwrap().failure.is_none());
        assert_eq!([ANN, CID, DEE, EVE, BOB].map(|member| shows(&groups[member], "aboard")), [true; 5]);
    });
}

#[test]
fn a_removal_that_its_branch_has_undone_holds_no_message_after_a_short_contact() {
    simulate_with_a_site(async |service| {
        let story = invited_again(service).await;
        assert!(write_after_a_short_contact(&story).await);
        story.reconnect().await;
        story.settle().await;
        assert!(story.has_bob(ANN));
    });
}

#[test]
fn a_second_removal_precedes_messages_after_a_short_contact() {
    simulate_with_a_site(async |service| {
        let story = invited_again(service).await;
        story.remove_bob(EVE).await;
        assert!(write_after_a_short_contact(&story).await && !story.has_bob(DEE));
    });
}

/// After the heal, Bob's `removed` device does not take the repeated invitation for a new one. A new device under its name joins.
async fn assert_only_the_other_device_returns(story: &Story<'_>, removed: usize) {
    story.reconnect().await;
    story.settle().await;
    let (device, other) = (&story.members[removed], BOB + SPARE - removed);
    story.look_for_own_groups(removed).await;
    assert_eq!((story.has(ANN, other), story.has(ANN, removed)), (true, false));

    story.install_ashore(str::from_utf8(device.id().as_bytes()).unwrap()).await;
    story.finish(&[ANN]).await;
    assert!(story.has(ANN, removed));
}

#[test]
fn a_device_that_only_a_branch_has_had_stays_out_and_its_name_can_be_used_again() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, true).await;
        let [ann, _, dee, ..] = &handles(&story.members, &story.id)[..] else { panic!() };
        dee.invite(&["bob"]).await.unwrap();
        story.remove(DEE, SPARE).await;
        ann.update().await.unwrap();
        assert_only_the_other_device_returns(&story, SPARE).await;
    });
}

#[test]
fn a_removed_device_can_rejoin_on_request_if_its_person_has_stayed() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, false).await;
        story.remove(DEE, SPARE).await;
        story.members[ANN].update(&story.id).await.unwrap();
        story.reconnect().await;
        story.settle().await;
        assert!(!story.has(ANN, SPARE));
        story.members[SPARE].rejoin(&story.id).await.unwrap();
    });
}

#[test]
fn a_welcome_is_kept_until_the_member_can_read_the_removal_before_it() {
    simulate_with_a_site(async |service| {
        let (members, id) = story_with(service, &NAMES, impatient()).await;
        let story = Story { service, members, id };
        let bob = &story.members[BOB];
        story.remove_bob(ANN).await;
        story.invite_bob(ANN).await;
        service.stable(&story.id).await;
        bob.transport.faults().far.logs.push(story.id.to_bytes());
        _ = bob.join_waiting(QUIET).await;
        bob.transport.faults().far.logs.clear();
        story.assert_bob_is_back().await;
    });
}

#[test]
fn a_long_chain_of_invitations_outlasts_its_branch_without_any_inviter() {
    simulate_with_a_site(async |service| {
        let (mut members, id) = story_with(service, &["ann", "cid", "dee"], impatient()).await;
        for number in 0..12 {
            members.push(service.open(&format!("guest{number}"), DEE, impatient()));
            members.last().unwrap().publish_key_packages().await.unwrap();
        }
        let story = Story { service, members, id };
        // The site copies the accounts of its residents.
        sleep(Duration::from_secs(10)).await;
        story.cut().await;
        for guest in DEE + 1..story.members.len() {
            story.members[guest - 1].invite(&story.id, &[story.members[guest].id().clone()]).await.unwrap();
            story.finish(&[guest]).await;
        }
        story.members[ANN].update(&story.id).await.unwrap();
        story.reconnect().await;
        story.run(CID).await;
        assert!((0..story.members.len()).all(|member| story.has(CID, member)));
    });
}

/// Bob has not fetched his Welcome of the log when a newcomer aboard removes him and invites him again. The cluster does not owe a newcomer's
/// removal, so Bob keeps his first leaf, and no member adds him once more.
async fn invite_twice_while_absent(service: &Service) -> Story<'_> {
    let (mut members, id) = story_with(service, &NAMES[..BOB], impatient()).await;
    for name in ["bob", "fay"] {
        members.push(service.open(name, DEE, impatient()));
        members.last().unwrap().publish_key_packages().await.unwrap();
    }
    members.iter().for_each(|member| member.transport.faults().knows_devices = true);
    let (story, fay) = (Story { service, members, id }, BOB + 1);
    story.invite_bob(ANN).await;
    // The site copies the accounts of its residents.
    sleep(Duration::from_secs(10)).await;
    story.finish(&[DEE]).await;
    story.cut().await;
    story.members[DEE].invite(&story.id, &[story.members[fay].id().clone()]).await.unwrap();
    story.finish(&[fay]).await;
    story.remove_bob(fay).await;
    story.invite_bob(fay).await;
    story.members[ANN].update(&story.id).await.unwrap();
    story
}

#[test]
fn an_invitee_whose_first_leaf_stays_gets_in_whichever_welcome_it_reads_first() {
    for (joins_branch, runs) in [(false, false), (true, false), (true, true)] {
        simulate_with_a_site(async |service| {
            let story = invite_twice_while_absent(service).await;
            if joins_branch {
                story.finish(&[BOB]).await;
            }
            story.reconnect().await;
            story.run(CID).await;
            if runs {
                let running = story.members[BOB].start();
                sleep(Duration::from_secs(60)).await;
                running.stop().await;
            } else {
                story.finish(&[BOB, BOB]).await;
            }
            let view = story.members[BOB].group(&story.id).unwrap();
            assert_eq!((view.status, view.provisional), (Status::Active, false), "{joins_branch}, {runs}");
            story.assert_bob_is_back().await;
        });
    }
}

/// Eve is out and back on the first branch, the latter while Bob is out. The site reads his removal ashore in a short contact, and invites
/// him on a second branch.
#[test]
fn a_member_whom_a_later_branch_invites_again_removes_nobody_who_has_returned_on_the_first() {
    for reads_before_contact in [false, true] {
        simulate_with_a_site(async |service| {
            let story = Story::with_two_devices(service, false).await;
            let [ann, _, dee, eve, phone, _] = &handles(&story.members, &story.id)[..] else { panic!() };
            dee.remove(&["eve"]).await.unwrap();
            dee.remove(&["bob"]).await.unwrap();
            dee.invite(&["eve"]).await.unwrap();
            if reads_before_contact {
                story.finish(&[BOB]).await;
            }
            ann.remove(&["bob"]).await.unwrap();
            make_short_contact(&story, DEE).await;
            dee.invite(&["bob"]).await.unwrap();
            story.finish(&[BOB, EVE, BOB]).await;
            say(phone, "back").await;
            assert!(story.has(BOB, EVE));
            story.reconnect().await;
            story.run(BOB).await;
            heal(service, &story.id, &story.members).await;
            assert!(story.has_bob(ANN) && story.has(ANN, EVE) && shows(eve, "back"));
        });
    }
}

/// The log has the first two removals, and repairs them. The site has invited Eve again by then, and reports nothing in its next contact.
#[test]
fn a_member_whose_removal_is_all_that_the_log_has_removes_nobody_who_has_returned_meanwhile() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, false).await;
        let [ann, _, dee, eve, phone, _] = &handles(&story.members, &story.id)[..] else { panic!() };
        dee.remove(&["eve"]).await.unwrap();
        dee.remove(&["bob"]).await.unwrap();
        story.finish(&[BOB]).await;
        ann.update().await.unwrap();
        heal_until_reported(service, &story.id).await;
        story.cut().await;
        dee.invite(&["eve"]).await.unwrap();
        story.run(ANN).await;
        let (running, seq) = (story.members[DEE].start(), service.log(&story.id).len() as u64);
        service.world.wire().mend_all();
        until("the repair has crossed", || story.members[DEE].group(&story.id).unwrap().seq >= seq).await;
        story.cut().await;
        running.stop().await;
        dee.invite(&["bob"]).await.unwrap();
        story.finish(&[BOB, EVE, BOB]).await;
        say(phone, "back").await;
        story.reconnect().await;
        story.run(BOB).await;
        heal(service, &story.id, &story.members).await;
        assert!(story.has_bob(ANN) && story.has(ANN, EVE) && shows(eve, "back"));
    });
}

#[test]
fn a_stored_invitation_brings_back_nobody_who_has_come_and_gone_on_a_branch_that_a_resync_skips() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, true).await;
        let [ann, cid, dee, ..] = &handles(&story.members, &story.id)[..] else { panic!() };
        story.members[CID].transport.faults().is_offline = true;
        assert!(cid.invite(&["bob"]).await.is_err());
        dee.invite(&["bob"]).await.unwrap();
        dee.remove(&["bob"]).await.unwrap();
        ann.update().await.unwrap();
        story.reconnect().await;
        story.members[CID].transport.faults().is_offline = false;
        story.members[CID].transport.faults().mismatches = 2;
        story.members[CID].sync(&story.id).await.unwrap();
        story.finish(&[CID, ANN]).await;
        assert!(!story.has_bob(ANN));
        assert_eq!(story.members[CID].take_failed_changes().unwrap().len(), 1);
    });
}
