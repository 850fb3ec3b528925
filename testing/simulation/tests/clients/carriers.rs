//! Dee reads a site's branch and goes ashore, where the gateway does not take it: it has a device that only the site knows.
//!
//! Invariant: nothing that she writes reaches somebody whose removal she has read, unless she was told that it does not count. She removes
//! nobody on the word of another device. Each of her posts arrives or fails once the site has returned or is evicted.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use mls_client::{
    Rights, Role,
    app::{App, Delivery, Group, GroupKind, GroupStatus, Invitations, NewGroup, Page},
};
use tokio::time::{sleep, timeout};

use crate::{
    support::{FaultyTransport, Service, simulate_with_a_site, until},
    timeline_rules::new_app,
};

pub(crate) const SHORE: usize = 0;
pub(crate) const SHIP: usize = 2;
/// A site gives up on its line, copies accounts or reconnects within this time.
pub(crate) const A_WHILE: Duration = Duration::from_secs(30);

/// What happens aboard, after Cid has signed in on a pad.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Aboard {
    Nothing,
    PhoneRemovesEve,
    PadRemovesEve,
    /// Dee bans Eve with a role that she has got from the pad.
    DeeBansEve,
    /// Cid's laptop is ashore.
    PadRevokesLaptop,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    ShipReturns,
    ShipIsEvicted,
    DeeRejoins,
    /// Nobody has committed ashore, so Dee is still on the branch.
    DeeRejoinsFromBranch,
}

pub(crate) type Device = (App, Arc<FaultyTransport>);

pub(crate) async fn sign_in(service: &Service, name: &str, place: usize) -> Device {
    let transport = service.transport(name, place);
    transport.faults().knows_devices = true;
    transport.faults().has_accounts = true;
    let app = new_app(service, name, Invitations::Accept, transport.clone(), 0);
    app.start().await.unwrap();
    app.run();
    (app, transport)
}

pub(crate) fn shows(group: &Group, text: &str) -> bool {
    group.timeline(&Page::default()).unwrap().items.iter().any(|item| item.text == text)
}

/// Ann, Eve and Cid's laptop are ashore. Cid's phone, Dee and Cid's new pad are on the ship, which is cut off.
pub(crate) async fn set_sail(
    service: &Service,
    is_admin: bool,
    branch_loses: bool,
) -> (Vec<Device>, [Group; 6]) {
    let mut apps = Vec::new();
    for (name, place) in [("ann", SHORE), ("eve", SHORE), ("cid", SHORE), ("cid", SHIP), ("dee", SHIP)] {
        apps.push(sign_in(service, &format!("{name};device=d{}", apps.len()), place).await);
    }
    let members = ["eve", "cid", "dee"].map(String::from).into();
    let new =
        NewGroup { kind: GroupKind::Demls, members, rights: Some(Rights::ADMINS_ONLY), ..Default::default() };
    let ann = apps[0].0.create(new).await.unwrap();
    for admin in ["cid"].into_iter().chain(is_admin.then_some("dee")) {
        ann.set_role(admin, Role::Admin).await.unwrap();
    }
    sleep(A_WHILE).await;
    service.split(&[0, 0, 1], Some(0)).await;
    sleep(A_WHILE).await;
    if branch_loses {
        ann.update().await.unwrap();
    }
    apps.push(sign_in(service, "cid;device=pad", SHIP).await);
    let groups: [_; 6] = std::array::from_fn(|index| apps[index].0.handle(ann.id().clone()));
    // The phone asks for new devices before its first message after a start.
    restart_at(&apps[3], SHIP).await;
    groups[3].post("hello").await.unwrap();
    sleep(A_WHILE).await;
    assert_eq!(groups[5].state().unwrap().members.len(), 6);
    (apps, groups)
}

pub(crate) async fn restart_at((app, transport): &Device, place: usize) {
    app.stop().await;
    *transport.site.lock() = place;
    app.start().await.unwrap();
    app.run();
}

fn voyage(aboard: Aboard, is_admin: bool, end: End) {
    simulate_with_a_site(async |service| {
        println!("{aboard:?}, Dee is an admin: {is_admin}, {end:?}");
        let (apps, [ann, eve, laptop, phone, dee, pad]) =
            set_sail(service, is_admin, end != End::DeeRejoinsFromBranch).await;
        match aboard {
            Aboard::Nothing => {}
            Aboard::PhoneRemovesEve => phone.remove(&["eve"]).await.unwrap(),
            Aboard::PadRemovesEve => pad.remove(&["eve"]).await.unwrap(),
            Aboard::DeeBansEve => {
                pad.set_role("dee", Role::Admin).await.unwrap();
                dee.set_role("eve", Role::Banned).await.unwrap();
            }
            Aboard::PadRevokesLaptop => apps[5].0.revoke_client("cid;device=d2").await.unwrap(),
        }
        if is_admin {
            dee.set_role("ann", Role::Member).await.unwrap();
            dee.rename("named aboard").await.unwrap();
        }
        sleep(A_WHILE).await;
        let mut posts = vec![("aboard", dee.post("aboard").await.unwrap())];
        dee.flush().await.unwrap();

        restart_at(&apps[4], SHORE).await;
        posts.push(("ashore", dee.post("ashore").await.unwrap()));
        sleep(A_WHILE).await;
        let may_remove = is_admin && aboard == Aboard::PadRevokesLaptop;
        let can_send = aboard == Aboard::Nothing || (may_remove && end != End::DeeRejoinsFromBranch);
        assert_eq!(shows(&ann, "ashore"), can_send);
        assert_eq!(
            ann.state().unwrap().members.len(),
            5 - usize::from(can_send && aboard != Aboard::Nothing)
        );

        match end {
            End::ShipReturns => service.heal().await,
            End::ShipIsEvicted => service.evict(SHIP).await,
            End::DeeRejoins | End::DeeRejoinsFromBranch => dee.rejoin(false).await.unwrap(),
        }
        sleep(A_WHILE).await;
        let out = if aboard == Aboard::PadRevokesLaptop { &laptop } else { &eve };
        let arrives = can_send || may_remove || end == End::ShipReturns;
        for (text, id) in posts {
            let item = dee.item(&id).unwrap().unwrap();
            assert_eq!(shows(&ann, text), arrives, "{text}");
            assert_eq!(
                (item.delivery == Delivery::Sent, item.failure.is_none()),
                (arrives, arrives),
                "{text}"
            );
            assert_eq!(shows(out, text), aboard == Aboard::Nothing, "{text}");
        }
        if is_admin {
            assert_eq!(ann.state().unwrap().name.as_deref(), Some("named aboard"));
            let was_told = !apps[4].0.client().take_failed_changes().unwrap().is_empty();
            assert_ne!(was_told, ann.state().unwrap().roles.unwrap().admins.len() == 2);
        }
        dee.post("afterwards").await.unwrap();
        dee.flush().await.unwrap();

        service.heal().await;
        sleep(A_WHILE).await;
        assert!(shows(&ann, "afterwards"));
        ann.post("at the end").await.unwrap();
        ann.flush().await.unwrap();
        assert_eq!(ann.state().unwrap().members.len(), 6 - usize::from(aboard != Aboard::Nothing));
    });
}

fn voyages(end: End) {
    use Aboard::*;
    for aboard in [Nothing, PhoneRemovesEve, PadRemovesEve, DeeBansEve, PadRevokesLaptop] {
        voyage(aboard, false, end);
    }
    for aboard in [PhoneRemovesEve, PadRemovesEve, PadRevokesLaptop] {
        voyage(aboard, true, end);
    }
}

#[test]
fn a_carriers_posts_wait_for_the_removals_that_it_cannot_make() {
    voyages(End::ShipReturns);
}

#[test]
fn a_carriers_posts_are_sent_again_or_fail_when_the_site_is_evicted() {
    voyages(End::ShipIsEvicted);
}

#[test]
fn a_carriers_posts_are_sent_again_or_fail_when_it_resyncs() {
    voyages(End::DeeRejoins);
}

#[test]
fn a_carrier_who_is_still_on_the_branch_can_send_after_a_resync() {
    voyages(End::DeeRejoinsFromBranch);
}

#[test]
fn a_carriers_own_changes_start_no_series_of_repairs_and_hold_when_they_are_made_again() {
    simulate_with_a_site(async |service| {
        let (apps, [ann, eve, .., dee, _]) = set_sail(service, true, true).await;
        dee.set_role("ann", Role::Member).await.unwrap();
        dee.set_role("eve", Role::Banned).await.unwrap();
        restart_at(&apps[4], SHORE).await;
        let epoch = ann.state().unwrap().epoch;
        for text in ["first", "second", "third"] {
            dee.post(text).await.unwrap();
            sleep(A_WHILE / 3).await;
            assert!(shows(&ann, text) && !shows(&eve, text), "{text}");
        }
        let state = ann.state().unwrap();
        assert_eq!(state.roles.unwrap().banned, ["eve"]);
        assert!(state.epoch <= epoch + 3, "{epoch} to {}", state.epoch);

        dee.set_role("ann", Role::Member).await.unwrap();
        sleep(A_WHILE).await;
        assert_eq!(ann.state().unwrap().roles.unwrap().admins, ["cid", "dee"]);
    });
}

#[test]
fn a_carrier_cannot_take_back_a_restriction_before_the_site_has_reported_it() {
    for is_ban in [false, true] {
        simulate_with_a_site(async |service| {
            let (apps, [ann, .., dee, _]) = set_sail(service, true, true).await;
            let take_back = async || match is_ban {
                true => dee.set_role("eve", Role::Member).await,
                false => dee.invite(&["eve"]).await,
            };
            match is_ban {
                true => dee.set_role("eve", Role::Banned).await.unwrap(),
                false => dee.remove(&["eve"]).await.unwrap(),
            }
            restart_at(&apps[4], SHORE).await;
            dee.post("without Eve").await.unwrap();
            sleep(A_WHILE).await;
            let refusal = take_back().await.unwrap_err();
            assert!(refusal.message.contains("only a disconnected site has"), "{refusal}");

            service.heal().await;
            sleep(A_WHILE).await;
            take_back().await.unwrap();
            sleep(A_WHILE).await;
            let state = ann.state().unwrap();
            assert_eq!(
                (state.members.len(), state.roles.unwrap().banned.len()),
                (6 - usize::from(is_ban), 0)
            );
        });
    }
}

#[test]
fn a_carriers_invitation_after_an_eviction_outlasts_its_own_removal_at_the_site() {
    for is_ban in [false, true] {
        simulate_with_a_site(async |service| {
            let (apps, [ann, eve, .., dee, pad]) = set_sail(service, true, true).await;
            match is_ban {
                true => dee.set_role("eve", Role::Banned).await.unwrap(),
                false => dee.remove(&["eve"]).await.unwrap(),
            }
            restart_at(&apps[4], SHORE).await;
            dee.post("without Eve").await.unwrap();
            sleep(A_WHILE).await;
            service.evict(SHIP).await;
            ann.update().await.unwrap();
            sleep(A_WHILE).await;
            if is_ban {
                dee.set_role("eve", Role::Member).await.unwrap();
            }
            dee.invite(&["eve"]).await.unwrap();

            // The log then adds the pad to the same tree as its branch did, and it has read neither the repetition nor the invitation.
            // Its Welcome arrives before it has read that commit.
            let others = || apps.iter().take(5).map(|(app, _)| app);
            join_all(others().map(App::stop)).await;
            service.heal().await;
            until("the pad's branch has lost", || pad.state().unwrap().status == GroupStatus::Joining).await;
            apps[5].1.faults().entry_pause = Duration::from_secs(1);
            for app in others() {
                app.start().await.unwrap();
                app.run();
            }
            sleep(2 * A_WHILE).await;
            ann.post("at the end").await.unwrap();
            sleep(A_WHILE).await;
            assert!(shows(&eve, "at the end") && !shows(&eve, "without Eve"), "is a ban: {is_ban}");
        });
    }
}

#[test]
fn a_new_device_that_has_left_an_evicted_site_sends_its_post_again() {
    simulate_with_a_site(async |service| {
        let (apps, [ann, .., pad]) = set_sail(service, false, true).await;
        let id = pad.post("aboard").await.unwrap();
        pad.flush().await.unwrap();
        restart_at(&apps[5], SHORE).await;
        sleep(A_WHILE).await;
        service.evict(SHIP).await;
        ann.update().await.unwrap();
        sleep(A_WHILE).await;
        restart_at(&apps[3], SHORE).await;
        sleep(A_WHILE).await;

        service.heal().await;
        sleep(2 * A_WHILE).await;
        assert!(shows(&ann, "aboard"));
        assert_eq!(pad.item(&id).unwrap().unwrap().delivery, Delivery::Sent);
    });
}

#[test]
fn a_refused_branch_holds_back_no_removal_from_another_gateway() {
    const OFFICE: usize = 1;
    simulate_with_a_site(async |service| {
        let (apps, [ann, _, laptop, phone, ..]) = set_sail(service, false, true).await;
        phone.set_role("dee", Role::Admin).await.unwrap();
        restart_at(&apps[2], OFFICE).await;
        sleep(A_WHILE).await;
        service.split(&[0, 1, 2], Some(0)).await;
        sleep(A_WHILE).await;
        laptop.remove(&["eve"]).await.unwrap();
        for place in [OFFICE, SHORE] {
            restart_at(&apps[4], place).await;
            sleep(A_WHILE).await;
        }
        assert_eq!(ann.state().unwrap().members.len(), 4);
    });
}

#[test]
fn a_carrier_drops_its_unsent_repetition_when_the_site_has_reported() {
    simulate_with_a_site(async |service| {
        let (apps, [ann, _, _, phone, dee, _]) = set_sail(service, true, true).await;
        dee.remove(&["eve"]).await.unwrap();
        apps[4].1.faults().lose_submissions = true;
        restart_at(&apps[4], SHORE).await;
        dee.post("ashore").await.unwrap();
        sleep(A_WHILE).await;
        service.heal().await;
        sleep(A_WHILE).await;
        apps[4].0.stop().await;
        phone.invite(&["eve"]).await.unwrap();

        apps[4].1.faults().lose_submissions = false;
        restart_at(&apps[4], SHORE).await;
        sleep(A_WHILE).await;
        assert_eq!(ann.state().unwrap().members.len(), 6);
    });
}

#[test]
fn a_new_invitation_lets_no_revoked_device_read_a_carriers_post() {
    for is_revoked_first in [true, false] {
        simulate_with_a_site(async |service| {
            let (apps, [ann, _, laptop, _, dee, _]) = set_sail(service, true, true).await;
            for revokes in [is_revoked_first, !is_revoked_first] {
                if revokes {
                    apps[5].0.revoke_client("cid;device=d2").await.unwrap();
                } else {
                    dee.remove(&["cid"]).await.unwrap();
                    dee.invite(&["cid"]).await.unwrap();
                }
                sleep(if revokes || !is_revoked_first { A_WHILE } else { Duration::ZERO }).await;
            }
            restart_at(&apps[4], SHORE).await;
            dee.post("ashore").await.unwrap();
            sleep(A_WHILE).await;
            service.heal().await;
            sleep(A_WHILE).await;
            assert!(shows(&ann, "ashore") && !shows(&laptop, "ashore"), "{is_revoked_first}");
        });
    }
}

#[test]
fn a_late_post_fails_if_a_copy_would_reach_somebody_whom_it_was_written_without() {
    for (is_back, is_edited) in [(false, false), (true, false), (true, true)] {
        simulate_with_a_site(async |service| {
            let (_apps, [ann, eve, .., dee, _]) = set_sail(service, true, true).await;
            service.evict(SHIP).await;
            ann.update().await.unwrap();
            let first = dee.post("with Eve").await.unwrap();
            dee.flush().await.unwrap();
            dee.remove(&["eve"]).await.unwrap();
            let second = dee.post("without Eve").await.unwrap();
            dee.flush().await.unwrap();
            if is_edited {
                dee.edit(&first, "with Eve, edited").await.unwrap();
                dee.edit(&second, "without Eve, edited").await.unwrap();
                dee.flush().await.unwrap();
            }
            if is_back {
                dee.invite(&["eve"]).await.unwrap();
            }
            service.world.wire().mend_all();
            sleep(4 * A_WHILE).await;
            let items = dee.timeline(&Page::default()).unwrap().items;
            let has_failed =
                |text| items.iter().find(|item| item.text.starts_with(text)).unwrap().failure.is_some();
            assert_eq!([has_failed("with Eve"), has_failed("without Eve")], [is_edited, is_back]);
            assert_eq!([shows(&ann, "with Eve"), shows(&ann, "without Eve")], [true, !is_back]);
            assert!(
                ["without Eve", "without Eve, edited", "with Eve, edited"]
                    .iter()
                    .all(|text| !shows(&eve, text))
            );
        });
    }
}

/// Ann is ashore, and the admin Dee and Eve are on the ship, whose branch loses. Fay is aboard too, and is no member.
pub(crate) async fn cut_off(service: &Service) -> ([Device; 4], [Group; 4]) {
    let mut apps = Vec::new();
    for (name, place) in [("ann", SHORE), ("dee", SHIP), ("eve", SHIP), ("fay", SHIP)] {
        apps.push(sign_in(service, &format!("{name};device=phone"), place).await);
    }
    let (members, rights) = (vec!["dee".into(), "eve".into()], Some(Rights::ADMINS_ONLY));
    let ann = apps[0]
        .0
        .create(NewGroup { kind: GroupKind::Demls, members, rights, ..Default::default() })
        .await
        .unwrap();
    ann.set_role("dee", Role::Admin).await.unwrap();
    sleep(A_WHILE).await;
    service.split(&[0, 0, 1], Some(0)).await;
    sleep(A_WHILE).await;
    ann.update().await.unwrap();
    let groups = std::array::from_fn(|index| apps[index].0.handle(ann.id().clone()));
    (apps.try_into().ok().unwrap(), groups)
}

#[test]
fn a_removal_holds_although_its_author_goes_ashore_and_deletes_the_account_at_once() {
    simulate_with_a_site(async |service| {
        let (apps, [ann, dee, eve, _]) = cut_off(service).await;
        dee.remove(&["eve"]).await.unwrap();
        apps[1].0.stop().await;
        *apps[1].1.site.lock() = SHORE;
        apps[1].0.delete_account().await.unwrap();
        service.world.wire().mend_all();
        sleep(2 * A_WHILE).await;
        ann.post("alone").await.unwrap();
        sleep(A_WHILE).await;
        assert_eq!((ann.state().unwrap().members.len(), shows(&eve, "alone")), (1, false));
    });
}

#[test]
fn an_account_is_not_deleted_while_that_would_lose_a_post_or_a_removal_unless_the_group_is_forgotten() {
    for (removes, forgets) in [(true, false), (false, true)] {
        simulate_with_a_site(async |service| {
            let (apps, [ann, eve, .., dee, _]) = set_sail(service, true, true).await;
            if removes {
                dee.remove(&["eve"]).await.unwrap();
            } else {
                dee.post("aboard").await.unwrap();
                dee.flush().await.unwrap();
            }
            let app = &apps[4].0;
            app.stop().await;
            *apps[4].1.site.lock() = SHORE;
            assert!(app.delete_account().await.unwrap_err().is_temporary);
            if forgets {
                // The request stays stored.
                _ = timeout(A_WHILE, dee.leave()).await;
                dee.forget().await.unwrap();
                return app.delete_account().await.unwrap();
            }
            service.world.wire().mend_all();
            sleep(2 * A_WHILE).await;
            app.delete_account().await.unwrap();
            ann.post("without Eve").await.unwrap();
            sleep(A_WHILE).await;
            assert!(!shows(&eve, "without Eve"));
            assert_eq!(eve.state().unwrap().status, GroupStatus::Removed);
        });
    }
}

#[test]
fn an_invitee_whose_branch_has_lost_while_the_app_was_closed_shows_joining_until_a_member_runs() {
    simulate_with_a_site(async |service| {
        let (apps, [ann, dee, _, fay]) = cut_off(service).await;
        dee.invite(&["fay"]).await.unwrap();
        let has = |status| fay.state().is_ok_and(|state| state.status == status);
        until("Fay joins aboard", || has(GroupStatus::Member)).await;
        join_all(apps.iter().map(|(app, _)| app.stop())).await;
        service.world.wire().mend_all();
        sleep(2 * A_WHILE).await;
        restart_at(&apps[3], SHIP).await;
        until("Fay waits", || has(GroupStatus::Joining)).await;
        restart_at(&apps[0], SHORE).await;
        until("Fay is added again", || has(GroupStatus::Member)).await;
        fay.post("hello").await.unwrap();
        until("Ann reads Fay", || shows(&ann, "hello")).await;
    });
}
