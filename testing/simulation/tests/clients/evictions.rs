//! What a partition or an eviction takes away is reported, and nobody gains by it.

use mls_client::{
    Notice, Rights, Role,
    app::{Group, GroupKind, GroupStatus, NewGroup},
};
use tokio::time::sleep;

use crate::{
    carriers::{A_WHILE, Device, SHIP, SHORE, cut_off, restart_at, shows, sign_in},
    support::{Service, simulate_seeds_with_a_site, simulate_with_a_site},
    timeline_rules::say,
};

async fn evict(service: &Service, ashore: &Group) {
    service.evict(SHIP).await;
    ashore.update().await.unwrap();
    sleep(A_WHILE).await;
}

async fn reconnect(service: &Service) {
    service.world.wire().mend_all();
    sleep(4 * A_WHILE).await;
}

fn notices((app, _): &Device) -> Vec<Notice> {
    app.client().notices(&app.client().group_ids().unwrap()[0]).unwrap()
}

/// The first device creates a group with admins only, and everybody else joins it.
async fn gather<const N: usize>(service: &Service, devices: [(&str, usize); N]) -> (Vec<Device>, [Group; N]) {
    let mut apps = Vec::new();
    for (name, place) in devices {
        apps.push(sign_in(service, &format!("{name};device=phone"), place).await);
    }
    let members = devices[1..].iter().map(|(name, _)| name.to_string()).collect();
    let new =
        NewGroup { kind: GroupKind::Demls, members, rights: Some(Rights::ADMINS_ONLY), ..Default::default() };
    let id = apps[0].0.create(new).await.unwrap().id().clone();
    sleep(A_WHILE).await;
    let groups = std::array::from_fn(|index| apps[index].0.handle(id.clone()));
    (apps, groups)
}

async fn cut(service: &Service) {
    sleep(A_WHILE).await;
    service.split(&[0, 0, 1], Some(0)).await;
    sleep(A_WHILE).await;
}

#[test]
fn a_late_post_reaches_nobody_who_was_known_to_be_out_when_it_was_written() {
    for (is_ban, author_joins_later, is_back) in
        [(false, false, true), (true, true, true), (false, false, false)]
    {
        simulate_with_a_site(async |service| {
            let (_apps, [ann, eve, dee]) =
                gather(service, [("ann", SHORE), ("eve", SHORE), ("dee", SHIP)]).await;
            match is_ban {
                true => ann.set_role("eve", Role::Banned).await.unwrap(),
                false => ann.remove(&["eve"]).await.unwrap(),
            }
            let (fay, _) = sign_in(service, "fay;device=phone", SHIP).await;
            ann.invite(&["fay"]).await.unwrap();
            cut(service).await;
            let author = if author_joins_later { fay.handle(ann.id().clone()) } else { dee };
            let id = say(&author, "without Eve").await;
            evict(service, &ann).await;
            if is_ban {
                ann.set_role("eve", Role::Member).await.unwrap();
            }
            if is_back {
                ann.invite(&["eve"]).await.unwrap();
            }
            reconnect(service).await;
            assert!(!shows(&eve, "without Eve"), "is a ban: {is_ban}");
            let has_failed = author.item(&id).unwrap().unwrap().failure.is_some();
            assert_eq!([has_failed, shows(&ann, "without Eve")], [is_back, !is_back]);
        });
    }
}

#[test]
fn an_admins_late_deletion_reaches_everybody_or_fails() {
    for (demoter, is_closed) in [(None, false), (Some(0), false), (Some(2), false), (Some(0), true)] {
        simulate_with_a_site(async |service| {
            let (apps, groups) = gather(service, [("dee", SHIP), ("ann", SHORE), ("eve", SHIP)]).await;
            let [dee, ann, _] = &groups;
            let spam = say(ann, "spam").await;
            cut(service).await;
            dee.set_role("eve", Role::Admin).await.unwrap();
            dee.delete_message(&spam).await.unwrap();
            dee.flush().await.unwrap();
            sleep(A_WHILE).await;
            if let Some(demoter) = demoter {
                groups[demoter].set_role("dee", Role::Member).await.unwrap();
            }
            evict(service, ann).await;
            if is_closed {
                apps[0].0.stop().await;
                reconnect(service).await;
                restart_at(&apps[0], SHIP).await;
            }
            reconnect(service).await;
            let has_failed = dee.item(&spam).unwrap().unwrap().failure.is_some();
            assert_eq!(shows(ann, "spam"), has_failed, "{demoter:?}");
            assert!(demoter.is_some() || !has_failed);
        });
    }
}

#[test]
fn a_member_who_is_removed_and_invited_again_ashore_is_told_of_the_posts_aboard() {
    for (place, posts) in [(SHORE, true), (SHORE, false), (SHIP, true)] {
        simulate_with_a_site(async |service| {
            let (apps, [ann, eve, dee]) =
                gather(service, [("ann", SHORE), ("eve", place), ("dee", SHIP)]).await;
            cut(service).await;
            if posts {
                say(&dee, "aboard").await;
            }
            ann.remove(&["eve"]).await.unwrap();
            sleep(A_WHILE).await;
            ann.invite(&["eve"]).await.unwrap();
            sleep(A_WHILE).await;
            reconnect(service).await;
            assert_eq!(eve.state().unwrap().status, GroupStatus::Member);
            assert_eq!(has_missed(&apps[1]), posts && !shows(&eve, "aboard"), "at {place}");
        });
    }
}

#[test]
fn an_invitee_of_a_branch_shows_joining_at_a_gateway_that_does_not_know_it() {
    for is_evicted in [false, true] {
        simulate_with_a_site(async |service| {
            let (apps, [ann, dee, _, fay]) = cut_off(service).await;
            dee.invite(&["fay"]).await.unwrap();
            sleep(A_WHILE).await;
            if is_evicted {
                evict(service, &ann).await;
            }
            for (place, status) in
                [(SHORE, GroupStatus::Joining), (SHIP, GroupStatus::Member), (SHORE, GroupStatus::Joining)]
            {
                restart_at(&apps[3], place).await;
                sleep(A_WHILE).await;
                assert_eq!(fay.state().unwrap().status, status, "is evicted: {is_evicted}");
            }
            reconnect(service).await;
            assert_eq!(fay.state().unwrap().status, GroupStatus::Member);
            say(&fay, "hello").await;
            sleep(A_WHILE).await;
            assert!(shows(&ann, "hello"));
        });
    }
}

#[test]
fn a_handover_aboard_outlasts_a_sign_out_ashore_or_is_reported_after_an_eviction() {
    for (is_evicted, steps_down) in [(false, true), (false, false), (true, true)] {
        simulate_with_a_site(async |service| {
            let devices = [("ann", SHIP), ("bob", SHORE), ("dee", SHIP)];
            let (apps, [ann, bob, dee]) = gather(service, devices).await;
            cut(service).await;
            bob.update().await.unwrap();
            // No other gateway takes a branch with this device.
            let _pad = sign_in(service, "dee;device=pad", SHIP).await;
            restart_at(&apps[2], SHIP).await;
            say(&dee, "hello").await;
            sleep(A_WHILE).await;
            ann.set_role("dee", Role::Admin).await.unwrap();
            if steps_down {
                ann.set_role("ann", Role::Member).await.unwrap();
            }
            restart_at(&apps[0], SHORE).await;
            sleep(A_WHILE).await;
            apps[0].0.sign_out().await.unwrap();
            sleep(A_WHILE).await;
            say(&bob, "without Ann").await;
            if is_evicted {
                evict(service, &bob).await;
            }
            reconnect(service).await;
            for state in [&bob, &dee].map(|group| group.state().unwrap()) {
                assert_eq!(state.roles.unwrap().admins, [if is_evicted { "bob" } else { "dee" }]);
            }
            let refusal = Notice::ChangeRefused { by: b"ann".into(), member: b"dee".into() };
            assert_eq!(notices(&apps[2]).contains(&refusal), is_evicted);
        });
    }
}

#[test]
fn a_site_reports_its_branch_after_a_sign_out_aboard_and_the_deletion_of_that_account_ashore() {
    simulate_seeds_with_a_site(1, 4, async |service| {
        let (apps, [ann, dee, eve]) = gather(service, [("ann", SHORE), ("dee", SHIP), ("eve", SHIP)]).await;
        let (laptop, _) = sign_in(service, "dee;device=laptop", SHORE).await;
        cut(service).await;
        ann.update().await.unwrap();
        say(&dee, "goodbye").await;
        apps[1].0.sign_out().await.unwrap();
        laptop.delete_account().await.unwrap();
        say(&eve, "aboard").await;
        reconnect(service).await;
        assert!(shows(&ann, "aboard"));
        say(&ann, "at the end").await;
        sleep(A_WHILE).await;
        assert_eq!([&ann, &eve].map(|group| group.state().unwrap().members.len()), [2, 2]);
    });
}

#[test]
fn a_new_device_keeps_a_name_although_the_device_that_gave_it_is_revoked() {
    simulate_with_a_site(async |service| {
        let (apps, [ann, bob, dee]) = gather(service, [("ann", SHIP), ("bob", SHORE), ("dee", SHIP)]).await;
        ann.rename("Harbour").await.unwrap();
        cut(service).await;
        bob.update().await.unwrap();
        ann.rename("At sea").await.unwrap();
        let (pad, _) = sign_in(service, "ann;device=pad", SHIP).await;
        restart_at(&apps[0], SHIP).await;
        say(&ann, "hello").await;
        sleep(A_WHILE).await;
        pad.revoke_client("ann;device=phone").await.unwrap();
        reconnect(service).await;
        let names = [&bob, &dee, &pad.handle(bob.id().clone())].map(|group| group.state().unwrap().name);
        assert!(names[0].is_some() && names.iter().all(|name| *name == names[0]), "{names:?}");
    });
}

fn has_missed(device: &Device) -> bool {
    notices(device).iter().any(|of| matches!(of, Notice::EntriesMissed { .. }))
}

#[test]
fn a_post_to_somebody_who_has_changed_phones_across_a_cut_arrives_or_is_reported() {
    for (place, is_reinstalled, branch_loses) in
        [(SHORE, false, false), (SHORE, true, false), (SHIP, false, false), (SHIP, false, true)]
    {
        simulate_with_a_site(async |service| {
            let (apps, [ann, cid]) = gather(service, [("ann", place), ("cid", SHIP - place)]).await;
            cut(service).await;
            if branch_loses {
                cid.update().await.unwrap();
            }
            if is_reinstalled {
                apps[0].0.stop().await;
            }
            let new =
                sign_in(service, if is_reinstalled { "ann;device=phone" } else { "ann;device=new" }, place)
                    .await;
            if place == SHORE {
                new.0.join_own_groups().await.unwrap();
            } else {
                // At a site the old phone adds the new one, before its first message after a start.
                restart_at(&apps[0], SHIP).await;
                say(&ann, "hello").await;
            }
            sleep(A_WHILE).await;
            if !is_reinstalled {
                apps[0].0.sign_out().await.unwrap();
            }
            // The old phone's leaf goes before this message.
            let ann = new.0.handle(ann.id().clone());
            restart_at(&new, place).await;
            say(&ann, "my new phone").await;
            say(&cid, "letter").await;
            reconnect(service).await;
            // Ashore, the log has the letter before the old phone has gone, so its author cannot tell.
            let is_right = if place == SHORE { shows(&ann, "letter") } else { has_missed(&new) };
            assert!(
                is_right,
                "at {place}, is reinstalled: {is_reinstalled}, the branch loses: {branch_loses}"
            );
        });
    }
}

#[test]
fn a_late_post_is_reported_if_its_device_gets_a_new_state_under_the_same_name() {
    for is_after_return in [false, true] {
        simulate_with_a_site(async |service| {
            let (apps, [ann, cid, _]) = gather(service, [("ann", SHORE), ("cid", SHIP), ("dee", SHIP)]).await;
            cut(service).await;
            say(&cid, "report").await;
            apps[1].0.stop().await;
            evict(service, &ann).await;
            if is_after_return {
                reconnect(service).await;
                assert!(!has_missed(&apps[0]), "the old state could still send it");
            }
            let (new, _) = sign_in(service, "cid;device=phone", SHORE).await;
            new.join_own_groups().await.unwrap();
            reconnect(service).await;
            assert!(has_missed(&apps[0]) && !shows(&ann, "report"), "after the return: {is_after_return}");
        });
    }
}
