//! Admins delete and ban at a site.
//!
//! Invariant: the roster says whose deletion counts, whichever branch wins and whenever a member repairs the roles.

use std::time::Duration;

use mls_client::{
    Notice, Rights, Role,
    app::{Delivery, ErrorReason, Group, GroupStatus},
};
use tokio::time::sleep;

use crate::{
    backlogs::{add_thin_line, heal_until_reported, send_ballast},
    branches::story::{heal, story_with},
    reinvitations::{ANN, BOB, CID, DEE, EVE, NAMES, SPARE, Story, shows},
    support::{SITES, Service, impatient, simulate_seeds, simulate_with_a_site},
    timeline_rules::say,
    timelines::{exchange, handles},
};

/// Ann and Dee are admins, and Cid has posted "spam". Ends with the line cut.
async fn begin(service: &Service) -> (Story<'_>, Vec<Group>, String) {
    let (members, id) = story_with(service, &NAMES, impatient()).await;
    members.iter().for_each(|member| member.transport.faults().knows_devices = true);
    members[ANN].set_member_rights(&id, Rights::ADMINS_ONLY).await.unwrap();
    members[ANN].set_role(&id, members[DEE].id(), Role::Admin).await.unwrap();
    let groups = handles(&members, &id);
    let spam = say(&groups[CID], "spam").await;
    exchange(&members, &id).await;
    // The site copies the accounts of its residents.
    sleep(Duration::from_secs(10)).await;
    add_thin_line(service);
    let story = Story { service, members, id };
    story.cut().await;
    (story, groups, spam)
}

#[test]
fn an_admin_who_was_promoted_aboard_deletes_for_good() {
    for (branch_loses, steps_down) in [(false, true), (true, false), (true, true)] {
        simulate_with_a_site(async |service| {
            let (story, groups, spam) = begin(service).await;
            groups[DEE].set_role("eve", Role::Admin).await.unwrap();
            send_ballast(&groups[BOB]).await;
            story.finish(&[EVE]).await;
            groups[EVE].delete_message(&spam).await.unwrap();
            groups[EVE].flush().await.unwrap();
            if steps_down {
                groups[EVE].set_role("eve", Role::Member).await.unwrap();
            }
            if branch_loses {
                groups[ANN].update().await.unwrap();
            }
            story.reconnect().await;
            heal(service, &story.id, &story.members).await;
            assert!(groups.iter().all(|group| !shows(group, "spam")), "{branch_loses}, {steps_down}");
        });
    }
}

#[test]
fn a_deletion_does_not_count_behind_a_demotion_that_awaits_its_repair() {
    simulate_with_a_site(async |service| {
        let (story, groups, spam) = begin(service).await;
        groups[DEE].set_role("ann", Role::Member).await.unwrap();
        groups[CID].update().await.unwrap();
        story.finish(&[ANN]).await;
        story.reconnect().await;
        // Ann has not read her demotion, and no member has run.
        groups[ANN].delete_message(&spam).await.unwrap();
        _ = groups[ANN].flush().await;
        heal(service, &story.id, &story.members).await;
        assert!(groups.iter().all(|group| shows(group, "spam")));
    });
}

#[test]
fn a_deletion_fails_if_its_author_was_demoted_on_the_other_side() {
    simulate_with_a_site(async |service| {
        let (story, groups, spam) = begin(service).await;
        let own = say(&groups[DEE], "draft").await;
        groups[DEE].delete_message(&own).await.unwrap();
        groups[DEE].delete_message(&spam).await.unwrap();
        groups[DEE].flush().await.unwrap();
        groups[ANN].set_role("dee", Role::Member).await.unwrap();
        story.reconnect().await;
        heal(service, &story.id, &story.members).await;
        assert!(groups.iter().all(|group| shows(group, "spam") && !shows(group, "draft")));
        let failure = |id| groups[DEE].item(id).unwrap().unwrap().failure.map(|failure| failure.reason);
        assert_eq!([&own, &spam].map(|id| failure(id)), [None, Some(ErrorReason::MessageRefused)]);
    });
}

#[test]
fn the_changes_of_an_heir_count_if_the_last_admin_has_signed_out_at_an_evicted_site() {
    simulate_with_a_site(async |service| {
        let (members, id) = story_with(service, &NAMES, impatient()).await;
        members.iter().for_each(|member| member.transport.faults().knows_devices = true);
        let [admin, heir, ashore, banned] = [ANN, CID, DEE, EVE];
        members[admin].set_member_rights(&id, Rights::ADMINS_ONLY).await.unwrap();
        [(admin, SITES - 1), (heir, SITES - 1), (ashore, 0)]
            .into_iter()
            .for_each(|(of, to)| members[of].move_to(to));
        exchange(&members, &id).await;
        // The site copies the accounts of its residents.
        sleep(Duration::from_secs(10)).await;
        let story = Story { service, members, id };
        let (id, members) = (&story.id, &story.members);
        story.cut().await;
        members[admin].transport.faults().has_accounts = true;
        members[admin].sign_out().await.unwrap();
        story.finish(&[heir]).await;
        members[heir].set_role(id, members[banned].id(), Role::Banned).await.unwrap();
        members[heir].rename(id, "aboard").await.unwrap();
        members[ashore].update(id).await.unwrap();
        service.evict(SITES - 1).await;
        service.stable(id).await;
        story.finish(&[ashore]).await;
        story.reconnect().await;
        story.run(heir).await;
        story.finish(&[ashore]).await;
        let roles = members[ashore].roles(id).unwrap().unwrap();
        assert_eq!(
            [heir, banned].map(|of| roles.role(members[of].id().as_bytes())),
            [Role::Admin, Role::Banned]
        );
        assert_eq!(members[ashore].shared_name(id).unwrap().as_deref(), Some("aboard"));
    });
}

#[test]
fn the_deletion_and_the_edit_of_an_admin_who_signs_out_count() {
    simulate_with_a_site(async |service| {
        let (story, groups, spam) = begin(service).await;
        groups[EVE].update().await.unwrap();
        send_ballast(&groups[BOB]).await;
        let post = say(&groups[DEE], "draft").await;
        groups[DEE].edit(&post, "final").await.unwrap();
        groups[DEE].delete_message(&spam).await.unwrap();
        groups[DEE].flush().await.unwrap();
        story.members[DEE].transport.faults().has_accounts = true;
        story.members[DEE].sign_out().await.unwrap();
        groups[ANN].update().await.unwrap();
        heal_until_reported(service, &story.id).await;
        sleep(Duration::from_secs(5)).await;
        story.members[CID].remove_gone(&story.id).await.unwrap();
        assert!(!story.has(CID, DEE) && !shows(&groups[CID], "draft"));
        service.stable(&story.id).await;
        for reader in [ANN, CID, EVE] {
            story.finish(&[reader]).await;
            assert!(shows(&groups[reader], "final") && !shows(&groups[reader], "spam"), "{reader}");
        }
    });
}

#[test]
fn admins_are_told_of_a_ban_that_does_not_count() {
    simulate_with_a_site(async |service| {
        let (story, groups, _) = begin(service).await;
        groups[DEE].set_role("bob", Role::Banned).await.unwrap();
        groups[ANN].set_role("dee", Role::Member).await.unwrap();
        story.reconnect().await;
        story.finish(&[ANN, CID]).await;
        let refusal = Notice::ChangeRefused { by: b"dee".into(), member: b"bob".into() };
        let is_told = |member: usize| story.members[member].notices(&story.id).unwrap().contains(&refusal);
        assert_eq!([ANN, CID].map(is_told), [true, false]);
    });
}

#[test]
fn somebody_who_is_invited_aboard_after_a_ban_shows_member() {
    simulate_with_a_site(async |service| {
        let (story, groups, _) = begin(service).await;
        let running = story.members[BOB].start();
        groups[DEE].set_role("bob", Role::Banned).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        groups[DEE].set_role("bob", Role::Member).await.unwrap();
        groups[DEE].invite(&["bob"]).await.unwrap();
        sleep(Duration::from_secs(20)).await;
        assert_eq!(groups[BOB].state().unwrap().status, GroupStatus::Member);
        running.stop().await;
    });
}

#[test]
fn an_heir_at_an_evicted_site_tells_everybody_its_name_for_the_group() {
    simulate_with_a_site(async |service| {
        let (members, id) = story_with(service, &NAMES, impatient()).await;
        members[ANN].set_member_rights(&id, Rights::ADMINS_ONLY).await.unwrap();
        members[ANN].set_role(&id, members[DEE].id(), Role::Admin).await.unwrap();
        members[ANN].set_role(&id, members[ANN].id(), Role::Member).await.unwrap();
        exchange(&members, &id).await;
        let story = Story { service, members, id };
        let (id, members) = (&story.id, &story.members);
        story.cut().await;
        members[DEE].set_role(id, members[EVE].id(), Role::Admin).await.unwrap();
        members[DEE].leave(id).await.unwrap();
        story.finish(&[EVE]).await;
        members[EVE].rename(id, "aboard").await.unwrap();
        members[ANN].update(id).await.unwrap();
        service.evict(SITES - 1).await;
        service.stable(id).await;
        story.finish(&[ANN, CID]).await;
        story.reconnect().await;
        story.run(EVE).await;
        story.finish(&[ANN]).await;
        assert_eq!(members[ANN].shared_name(id).unwrap().as_deref(), Some("aboard"));
    });
}

#[test]
fn the_name_of_a_temporary_admin_holds_for_everybody() {
    for leaves in [false, true] {
        simulate_seeds(SITES as u64, 1, 1, async |service| {
            let (members, id) = story_with(service, &NAMES, impatient()).await;
            members[ANN].set_member_rights(&id, Rights::ADMINS_ONLY).await.unwrap();
            members[ANN].set_role(&id, members[DEE].id(), Role::Admin).await.unwrap();
            exchange(&members, &id).await;
            let story = Story { service, members, id };
            let (id, members) = (&story.id, &story.members);
            story.cut().await;
            members[DEE].set_role(id, members[EVE].id(), Role::Admin).await.unwrap();
            story.finish(&[EVE]).await;
            members[EVE].rename(id, "aboard").await.unwrap();
            story.finish(&[DEE]).await;
            match leaves {
                true => members[EVE].leave(id).await.unwrap(),
                false => members[DEE].set_role(id, members[EVE].id(), Role::Member).await.unwrap(),
            }
            story.finish(&[DEE, BOB]).await;
            members[ANN].update(id).await.unwrap();
            story.reconnect().await;
            story.finish(&[DEE, BOB, ANN, CID]).await;
            for reader in [ANN, CID, DEE, BOB] {
                assert_eq!(
                    members[reader].shared_name(id).unwrap().as_deref(),
                    Some("aboard"),
                    "{reader}, {leaves}"
                );
            }
        });
    }
}

#[test]
fn a_post_that_a_ban_has_voided_is_not_sent_after_a_new_invitation() {
    for is_running in [false, true] {
        simulate_with_a_site(async |service| {
            let (story, groups, _) = begin(service).await;
            let post = say(&groups[BOB], "aboard").await;
            let running = is_running.then(|| story.members[BOB].start());
            groups[ANN].remove(&["bob"]).await.unwrap();
            groups[ANN].invite(&["bob"]).await.unwrap();
            groups[ANN].set_role("bob", Role::Banned).await.unwrap();
            groups[ANN].set_role("bob", Role::Member).await.unwrap();
            groups[ANN].invite(&["bob"]).await.unwrap();
            story.reconnect().await;
            story.run(ANN).await;
            match running {
                Some(running) => running.stop().await,
                None => story.run(BOB).await,
            }
            assert_eq!(groups[BOB].state().unwrap().status, GroupStatus::Member);
            assert!(!shows(&groups[ANN], "aboard"));
            assert_ne!(groups[BOB].item(&post).unwrap().unwrap().delivery, Delivery::Sent, "{is_running}");
        });
    }
}

#[test]
fn a_rejected_name_does_not_return_with_its_author() {
    for returns_first in [false, true] {
        simulate_with_a_site(async |service| {
            let (story, groups, _) = begin(service).await;
            groups[ANN].rename("ashore").await.unwrap();
            groups[ANN].remove(&["dee"]).await.unwrap();
            groups[ANN].set_rights(Rights::EVERYBODY).await.unwrap();
            groups[DEE].rename("aboard").await.unwrap();
            if returns_first {
                groups[ANN].invite(&["dee"]).await.unwrap();
            }
            story.reconnect().await;
            story.finish(&[ANN, DEE]).await;
            if !returns_first {
                groups[ANN].invite(&["dee"]).await.unwrap();
            }
            story.run(DEE).await;
            story.finish(&[ANN, CID]).await;
            let names = [ANN, CID, DEE].map(|of| groups[of].state().unwrap().name.unwrap());
            assert_eq!(names, ["ashore"; 3], "{returns_first}");
        });
    }
}

#[test]
fn an_invitee_of_a_lost_branch_undoes_the_posts_and_deletions_of_an_admin_who_was_banned_ashore() {
    simulate_with_a_site(async |service| {
        let (mut story, groups, _) = begin(service).await;
        story.reconnect().await;
        story.members.push(service.open("fay", DEE, impatient()));
        story.members[SPARE].publish_key_packages().await.unwrap();
        sleep(Duration::from_secs(10)).await;
        story.cut().await;
        groups[ANN].set_rights(Rights::EVERYBODY).await.unwrap();
        groups[ANN].set_role("dee", Role::Banned).await.unwrap();
        groups[DEE].invite(&["fay"]).await.unwrap();
        story.finish(&[SPARE, BOB]).await;
        let (fay, post) = (&handles(&story.members, &story.id)[SPARE], say(&groups[BOB], "fair").await);
        story.finish(&[DEE]).await;
        groups[DEE].delete_message(&post).await.unwrap();
        say(&groups[DEE], "abuse").await;
        story.finish(&[SPARE]).await;
        assert!(shows(fay, "abuse"));
        story.reconnect().await;
        story.finish(&[ANN]).await;
        groups[ANN].invite(&["fay"]).await.unwrap();
        story.finish(&[SPARE]).await;
        assert!(!shows(fay, "abuse") && shows(fay, "fair"));
    });
}

/// Dee has invited Fay aboard, after a commit ashore. Ends with the line cut.
async fn with_an_invitee_aboard(service: &Service) -> (Story<'_>, Vec<Group>) {
    let (mut story, groups, _) = begin(service).await;
    groups[ANN].set_rights(Rights::EVERYBODY).await.unwrap();
    story.reconnect().await;
    story.members.push(service.open("fay", DEE, impatient()));
    story.members[SPARE].publish_key_packages().await.unwrap();
    story.finish(&[BOB, DEE, EVE]).await;
    sleep(Duration::from_secs(10)).await;
    story.cut().await;
    groups[ANN].update().await.unwrap();
    groups[DEE].invite(&["fay"]).await.unwrap();
    story.finish(&[SPARE, BOB, EVE]).await;
    let groups = handles(&story.members, &story.id);
    (story, groups)
}

/// The invitee of a lost branch cannot read the log's commits, and the log never has a leaf for it that a removal could take.
#[test]
fn all_members_of_a_lost_branch_undo_the_edits_deletions_and_names_of_a_removed_author_unless_they_are_listed()
 {
    for (author, remover) in [(EVE, ANN), (EVE, DEE), (SPARE, DEE)] {
        simulate_with_a_site(async |service| {
            let (story, groups) = with_an_invitee_aboard(service).await;
            let (edited, deleted) = (say(&groups[author], "draft").await, say(&groups[author], "slip").await);
            send_ballast(&groups[BOB]).await;
            groups[author].edit(&edited, "final").await.unwrap();
            groups[author].delete_message(&deleted).await.unwrap();
            groups[author].rename("aboard").await.unwrap();
            story.finish(&[BOB, DEE, EVE, SPARE]).await;
            groups[remover].remove(&[if author == EVE { "eve" } else { "fay" }]).await.unwrap();
            story.reconnect().await;
            let readers = [ANN, BOB, DEE, EVE + SPARE - author];
            story.finish(&readers).await;
            story.finish(&readers).await;
            let is_listed = remover == DEE;
            for reader in readers {
                let shown = ["final", "draft", "slip"].map(|text| shows(&groups[reader], text));
                let is_renamed = groups[reader].state().unwrap().name.as_deref() == Some("aboard");
                assert_eq!(
                    (shown, is_renamed),
                    ([is_listed, !is_listed, !is_listed], is_listed),
                    "reader {reader}, author {author}, remover {remover}"
                );
            }
        });
    }
}

#[test]
fn the_invitee_of_a_lost_branch_undoes_a_name_while_no_admin_runs() {
    simulate_with_a_site(async |service| {
        let (story, groups) = with_an_invitee_aboard(service).await;
        groups[EVE].rename("aboard").await.unwrap();
        story.finish(&[SPARE]).await;
        assert_eq!(groups[SPARE].state().unwrap().name.as_deref(), Some("aboard"));
        groups[ANN].set_rights(Rights::ADMINS_ONLY).await.unwrap();
        story.reconnect().await;
        story.finish(&[BOB, SPARE]).await;
        assert_eq!(groups[SPARE].state().unwrap().name, groups[ANN].state().unwrap().name);
    });
}

#[test]
fn a_late_name_that_nobody_can_send_again_holds_for_nobody() {
    simulate_with_a_site(async |service| {
        let (story, groups, _) = begin(service).await;
        groups[DEE].rename("aboard").await.unwrap();
        story.finish(&[BOB]).await;
        groups[ANN].update().await.unwrap();
        service.evict(SITES - 1).await;
        service.stable(&story.id).await;
        story.finish(&[ANN]).await;
        story.reconnect().await;
        story.finish(&[BOB, ANN]).await;
        assert_eq!(groups[BOB].state().unwrap().name, groups[ANN].state().unwrap().name);
        story.finish(&[DEE, BOB, ANN]).await;
        assert!(
            [ANN, BOB, DEE].iter().all(|of| groups[*of].state().unwrap().name.as_deref() == Some("aboard"))
        );
    });
}

#[test]
fn the_deletion_of_an_invitee_who_was_an_admin_on_a_lost_branch_counts_on_her_own_device() {
    simulate_with_a_site(async |service| {
        let (story, groups) = with_an_invitee_aboard(service).await;
        groups[DEE].set_role("fay", Role::Admin).await.unwrap();
        let post = say(&groups[BOB], "abuse").await;
        story.finish(&[SPARE]).await;
        groups[SPARE].delete_message(&post).await.unwrap();
        groups[SPARE].flush().await.unwrap();
        story.finish(&[DEE]).await;
        groups[DEE].set_role("fay", Role::Member).await.unwrap();
        story.reconnect().await;
        story.finish(&[ANN, DEE, SPARE, ANN, SPARE]).await;
        assert!([ANN, DEE, SPARE].iter().all(|of| !shows(&groups[*of], "abuse")));
    });
}

/// Behind other messages the handover is reported first, and the new admin sends the name again.
#[test]
fn a_late_name_holds_or_is_reported_if_its_author_has_handed_over_the_role() {
    for is_overtaken in [false, true] {
        simulate_with_a_site(async |service| {
            let (story, groups, _) = begin(service).await;
            if is_overtaken {
                send_ballast(&groups[BOB]).await;
            }
            groups[DEE].rename("aboard").await.unwrap();
            groups[DEE].set_role("bob", Role::Admin).await.unwrap();
            groups[DEE].set_role("dee", Role::Member).await.unwrap();
            story.finish(&[BOB]).await;
            groups[ANN].update().await.unwrap();
            service.evict(SITES - 1).await;
            service.stable(&story.id).await;
            story.finish(&[ANN]).await;
            story.reconnect().await;
            story.run(DEE).await;
            heal(service, &story.id, &story.members).await;
            let names = [ANN, BOB, DEE].map(|of| groups[of].state().unwrap().name);
            assert!(names.iter().all(|name| *name == names[0]), "{names:?}");
            let reverted = Notice::NameReverted { by: b"dee".into(), name: None };
            let is_told = story.members[DEE].notices(&story.id).unwrap().contains(&reverted);
            assert!(names[0].is_some() || is_told);
        });
    }
}

#[test]
fn blocking_the_inviter_at_the_site_does_not_undo_the_invitation() {
    for branch_loses in [false, true] {
        simulate_with_a_site(async |service| {
            let (mut story, groups, _) = begin(service).await;
            story.reconnect().await;
            story.members.push(service.open("fay", DEE, impatient()));
            story.members[SPARE].publish_key_packages().await.unwrap();
            sleep(Duration::from_secs(10)).await;
            story.cut().await;
            groups[DEE].invite(&["fay"]).await.unwrap();
            story.finish(&[SPARE]).await;
            story.members[SPARE].transport.faults().has_accounts = true;
            story.members[SPARE].block(story.members[DEE].id()).await.unwrap();
            if branch_loses {
                groups[ANN].update().await.unwrap();
            }
            story.reconnect().await;
            story.run(ANN).await;
            story.finish(&[DEE, SPARE]).await;
            say(&groups[ANN], "ashore").await;
            story.run(SPARE).await;
            let fay = &handles(&story.members, &story.id)[SPARE];
            assert!(shows(fay, "ashore"), "{branch_loses}: {:?}", fay.state());
        });
    }
}

#[test]
fn a_demoted_admin_has_no_power_while_the_new_one_awaits_a_leaf() {
    simulate_with_a_site(async |service| {
        let (story, groups) = with_an_invitee_aboard(service).await;
        groups[DEE].set_role("fay", Role::Admin).await.unwrap();
        story.finish(&[SPARE]).await;
        for former in ["ann", "dee"] {
            groups[SPARE].set_role(former, Role::Member).await.unwrap();
        }
        story.reconnect().await;
        sleep(Duration::from_secs(20)).await;
        assert!(groups[ANN].set_role("fay", Role::Banned).await.is_err());
        heal(service, &story.id, &story.members).await;
        let roles = groups[ANN].state().unwrap().roles.unwrap();
        assert_eq!((roles.admins, roles.banned), (vec!["fay".to_owned()], vec![]));
    });
}

#[test]
fn the_heir_of_an_admin_who_signs_out_aboard_is_no_admin_if_there_is_another_ashore() {
    simulate_with_a_site(async |service| {
        let (members, id) = story_with(service, &NAMES, impatient()).await;
        members.iter().for_each(|member| member.transport.faults().knows_devices = true);
        members[ANN].set_member_rights(&id, Rights::ADMINS_ONLY).await.unwrap();
        members[CID].move_to(SITES - 1);
        exchange(&members, &id).await;
        members[ANN].move_to(SITES - 1);
        exchange(&members, &id).await;
        let laptop = service.open("ann;device=laptop", 0, impatient());
        laptop.transport.faults().has_accounts = true;
        sleep(Duration::from_secs(10)).await;
        let story = Story { service, members, id };
        let (id, members) = (&story.id, &story.members);
        story.cut().await;
        laptop.publish_key_packages().await.unwrap();
        laptop.join_own_groups().await.unwrap();
        members[ANN].transport.faults().has_accounts = true;
        members[ANN].sign_out().await.unwrap();
        story.finish(&[CID]).await;
        members[CID].set_role(id, members[ANN].id(), Role::Banned).await.unwrap();
        story.reconnect().await;
        story.run(CID).await;
        laptop.sync(id).await.unwrap();
        let roles = laptop.roles(id).unwrap().unwrap();
        assert_eq!([&b"ann"[..], b"cid"].map(|of| roles.role(of)), [Role::Admin, Role::Member]);
    });
}

#[test]
fn a_banned_member_cannot_post_through_an_account_that_they_invite_aboard() {
    for is_banned in [true, false] {
        simulate_with_a_site(async |service| {
            let (story, groups) = with_an_invitee_aboard(service).await;
            say(&groups[SPARE], "by a guest").await;
            story.finish(&[BOB]).await;
            match is_banned {
                true => groups[ANN].set_role("dee", Role::Banned).await.unwrap(),
                false => groups[ANN].remove(&["dee"]).await.unwrap(),
            }
            story.reconnect().await;
            heal(service, &story.id, &story.members).await;
            assert!(!story.has(ANN, SPARE));
            assert_eq!(shows(&groups[BOB], "by a guest"), !is_banned);
        });
    }
}

#[test]
fn an_invitee_of_a_lost_branch_undoes_the_edit_of_an_author_who_was_removed_and_invited_again_ashore() {
    simulate_with_a_site(async |service| {
        let (story, groups) = with_an_invitee_aboard(service).await;
        let post = say(&groups[EVE], "draft").await;
        groups[EVE].edit(&post, "final").await.unwrap();
        story.finish(&[EVE, BOB, SPARE]).await;
        assert!(shows(&groups[SPARE], "final"));
        groups[ANN].remove(&["eve"]).await.unwrap();
        groups[ANN].invite(&["eve"]).await.unwrap();
        story.reconnect().await;
        heal(service, &story.id, &story.members).await;
        assert_eq!([BOB, SPARE].map(|reader| shows(&groups[reader], "draft")), [true; 2]);
    });
}

#[test]
fn the_name_of_a_new_admin_at_an_evicted_site_outlasts_the_member_who_has_promoted_them() {
    simulate_with_a_site(async |service| {
        let (story, groups, _) = begin(service).await;
        groups[DEE].set_role("bob", Role::Admin).await.unwrap();
        groups[DEE].leave().await.unwrap();
        story.finish(&[BOB]).await;
        groups[BOB].rename("aboard").await.unwrap();
        story.finish(&[DEE, EVE]).await;
        groups[ANN].update().await.unwrap();
        service.evict(SITES - 1).await;
        service.stable(&story.id).await;
        story.finish(&[ANN]).await;
        story.reconnect().await;
        story.run(ANN).await;
        story.run(BOB).await;
        heal(service, &story.id, &story.members).await;
        let names = [ANN, BOB, EVE].map(|of| groups[of].state().unwrap().name);
        assert_eq!(names.each_ref().map(Option::as_deref), [Some("aboard"); 3]);
    });
}

#[test]
fn an_edit_is_not_sent_again_for_a_member_whose_removal_is_refused() {
    for travels in [false, true] {
        simulate_with_a_site(async |service| {
            let (story, groups, spam) = begin(service).await;
            groups[ANN].set_role("dee", Role::Member).await.unwrap();
            story.finish(&[CID]).await;
            let post = if travels { say(&groups[CID], "draft").await } else { spam };
            groups[DEE].remove(&["bob"]).await.unwrap();
            story.members[CID].move_to(DEE);
            story.finish(&[CID]).await;
            groups[CID].edit(&post, "not for Bob").await.unwrap();
            story.finish(&[CID]).await;
            story.reconnect().await;
            heal(service, &story.id, &story.members).await;
            assert!(story.has_bob(ANN) && shows(&groups[ANN], "not for Bob"));
            assert!(!shows(&groups[BOB], "not for Bob"), "{travels}");
        });
    }
}
