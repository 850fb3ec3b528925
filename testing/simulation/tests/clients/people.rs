//! What happens to people: phones are lost, restored from backups, and away for long; somebody has no KeyPackage; everybody leaves.

use std::{collections::BTreeSet, fs, sync::Arc, time::Duration};

use concordat_proto::log::v1::Reason;
use mls_client::{
    Change, Client, Committed, DEFAULT_CIPHERSUITE, Error, EventKind, GroupId, GroupKind, Identity,
    KeyPolicy, LeftReason, ManualClock, NewGroup, Options, Policy, Status, Store, SystemClock, WallClock,
};
use openmls::prelude::Ciphersuite;
use tokio::time::sleep;

use crate::support::{QUIET, Service, assert_agreement, gather, group_of, id, simulate, texts};

/// The KeyPackages of a client that can be claimed: those for one use, or all.
fn published(service: &Service, name: &str, one_time: bool) -> BTreeSet<bytes::Bytes> {
    let all = service.shard(0).key_packages(name.as_bytes(), SystemClock.now_ms() / 1000).unwrap();
    all.into_iter().filter(|info| !(one_time && info.last_resort)).map(|info| info.key_package_ref).collect()
}

#[test]
fn a_new_phone_under_the_old_name_gets_the_invitations() {
    simulate(async |service| {
        let (ann, lost) = (service.client("ann"), service.client("bob"));
        lost.publish_key_packages().await.unwrap();
        let bob = service.client("bob");
        bob.publish_key_packages().await.unwrap();
        let group = ann.create_group(NewGroup::default()).await.unwrap();
        ann.invite(&group, &[id("bob")]).await.unwrap();
        assert_eq!(bob.join_waiting(QUIET).await.unwrap(), std::slice::from_ref(&group));
        assert_agreement(&[&ann, &bob], &group).await;
    });
}

#[test]
fn an_invitation_for_a_lost_phone_lets_the_new_one_in_and_the_lost_one_out() {
    simulate(async |service| {
        let (ann, lost) = (service.client("ann"), service.client("bob"));
        lost.publish_key_packages().await.unwrap();
        let group = ann.create_group(NewGroup::default()).await.unwrap();
        ann.invite(&group, &[id("bob")]).await.unwrap();
        let welcome = service.welcome("bob");
        let bob = service.client("bob");
        assert_eq!(bob.join_waiting(QUIET).await.unwrap(), std::slice::from_ref(&group));
        assert_eq!(assert_agreement(&[&ann, &bob], &group).await.members.len(), 2);
        // Whoever finds the phone finds the invitation, and nothing else.
        lost.transport.faults().welcomes.push(welcome);
        lost.join_waiting(QUIET).await.unwrap();
        ann.sync(&group).await.unwrap();
        ann.send(&group, "for the new phone").await.unwrap();
        assert!(matches!(lost.sync(&group).await.unwrap().status, Status::Left(_)));
        assert_eq!(texts(&lost, &group), Vec::<String>::new());
    });
}

#[test]
fn a_member_with_a_new_phone_is_invited_again_in_place_of_the_lost_one() {
    simulate(async |service| {
        let (clients, group) = group_of(service, &["ann", "bob", "cy"]).await;
        let [ann, lost, cy] = &clients[..] else { unreachable!() };
        lost.update(&group).await.unwrap();
        assert_eq!(ann.invite(&group, &[id("cy")]).await.unwrap(), Committed::NothingToDo);
        let bob = service.client("bob");
        bob.publish_key_packages().await.unwrap();
        ann.invite(&group, &[id("bob")]).await.unwrap();
        bob.join_waiting(QUIET).await.unwrap();
        ann.send(&group, "for the new phone").await.unwrap();
        assert_eq!(assert_agreement(&[ann, &bob, cy], &group).await.members.len(), 3);
        assert_eq!(texts(&bob, &group), ["for the new phone"]);
        let removed = LeftReason::Removed { by: b"ann".to_vec() };
        assert_eq!(lost.sync(&group).await.unwrap().status, Status::Left(removed));
    });
}

#[test]
fn a_new_phone_that_comes_by_itself_takes_the_lost_ones_leaf_out() {
    simulate(async |service| {
        let (clients, group) = group_of(service, &["ann", "bob"]).await;
        let [ann, lost] = &clients[..] else { unreachable!() };
        let bob = service.client("bob");
        bob.rejoin(&group).await.unwrap();
        assert_eq!(assert_agreement(&[ann, &bob], &group).await.members, [b"ann".to_vec(), b"bob".to_vec()]);
        ann.send(&group, "for the new phone").await.unwrap();
        bob.sync(&group).await.unwrap();
        assert_eq!(texts(&bob, &group), ["for the new phone"]);
        lost.sync(&group).await.unwrap();
        assert_eq!(texts(lost, &group), Vec::<String>::new());
    });
}

#[test]
fn a_restored_copy_of_a_state_file_sends_only_what_others_can_read() {
    simulate(async |service| {
        let ann = service.client("ann");
        let bob = service.open("bob", 0, Options::default());
        bob.publish_key_packages().await.unwrap();
        let group = ann.create_group(NewGroup::default()).await.unwrap();
        ann.invite(&group, &[id("bob")]).await.unwrap();
        bob.join_waiting(QUIET).await.unwrap();
        bob.send(&group, "one").await.unwrap();
        drop(bob);
        fs::copy("bob", "copy").unwrap();

        // Whoever only goes on from where it was is not taken for a copy.
        let bob = service.open("bob", 0, Options::default());
        let before = bob.sync(&group).await.unwrap().epoch;
        bob.send(&group, "two").await.unwrap();
        ann.sync(&group).await.unwrap();
        ann.send(&group, "meanwhile").await.unwrap();
        bob.send(&group, "three").await.unwrap();
        assert_eq!(bob.sync(&group).await.unwrap().epoch, before);
        drop(bob);

        fs::copy("copy", "bob").unwrap();
        let bob = service.open("bob", 0, Options::default());
        bob.send(&group, "after the restore").await.unwrap();
        assert_agreement(&[&ann, &bob], &group).await;
        assert_eq!(texts(&ann, &group), ["one", "two", "meanwhile", "three", "after the restore"]);
        assert_eq!(texts(&bob, &group), ["one", "meanwhile", "after the restore"]);
    });
}

#[test]
fn a_copy_of_a_state_file_that_has_missed_its_own_commit_comes_back() {
    simulate(async |service| {
        let ann = service.client("ann");
        let bob = service.open("bob", 0, Options::default());
        bob.publish_key_packages().await.unwrap();
        let group = ann.create_group(NewGroup::default()).await.unwrap();
        ann.invite(&group, &[id("bob")]).await.unwrap();
        bob.join_waiting(QUIET).await.unwrap();
        drop(bob);
        fs::copy("bob", "copy").unwrap();
        let bob = service.open("bob", 0, Options::default());
        bob.update(&group).await.unwrap();
        drop(bob);
        fs::copy("copy", "bob").unwrap();
        let bob = service.open("bob", 0, Options::default());
        bob.update(&group).await.unwrap();
        bob.send(&group, "back").await.unwrap();
        assert_agreement(&[&ann, &bob], &group).await;
        assert_eq!(texts(&ann, &group), ["back"]);
    });
}

#[test]
fn who_has_no_key_package_is_named_and_keeps_nobody_else_out() {
    simulate(async |service| {
        let (ann, bob) = (service.client("ann"), service.client("bob"));
        bob.publish_key_packages().await.unwrap();
        let group = ann.create_group(NewGroup::default()).await.unwrap();
        let invited = ann.invite_available(&group, &[id("bob"), id("ghost"), id("wraith")]).await.unwrap();
        assert!(matches!(invited.committed, Committed::Accepted { .. }));
        assert_eq!(
            invited.missing.iter().map(|m| m.client.clone()).collect::<Vec<_>>(),
            [id("ghost"), id("wraith")]
        );
        match ann.invite(&group, &[id("bob"), id("ghost")]).await {
            Err(Error::Call(error)) => {
                assert_eq!(error.reason, Some(Reason::KeyPackagesExhausted));
                assert!(error.message.contains("ghost"), "{error}");
            }
            other => panic!("{other:?}"),
        }
        bob.join_waiting(QUIET).await.unwrap();
        assert_agreement(&[&ann, &bob], &group).await;
    });
}

#[test]
fn who_finds_the_invitation_gone_with_the_old_log_is_invited_again() {
    simulate(async |service| {
        let (ann, bob) = (service.client("ann"), service.client("bob"));
        bob.publish_key_packages().await.unwrap();
        let group = ann.create_group(NewGroup::default()).await.unwrap();
        ann.invite(&group, &[id("bob")]).await.unwrap();
        assert_eq!(ann.invite(&group, &[id("bob")]).await.unwrap(), Committed::NothingToDo);
        for _ in 0..3 {
            ann.update(&group).await.unwrap();
        }
        ann.set_policy(&group, Policy { retain_entries: 4, ..Policy::default() }).await.unwrap();
        service.pruned(&group, 2).await;
        assert_eq!(bob.join_waiting(QUIET).await.unwrap(), []);
        assert!(matches!(ann.invite(&group, &[id("bob")]).await.unwrap(), Committed::Accepted { .. }));
        assert_eq!(bob.join_waiting(QUIET).await.unwrap(), std::slice::from_ref(&group));
        assert_eq!(assert_agreement(&[&ann, &bob], &group).await.members.len(), 2);
    });
}

#[test]
fn when_everybody_leaves_at_once_the_group_ends() {
    simulate(async |service| {
        let (clients, group) = group_of(service, &["ann", "bob", "cy"]).await;
        let [ann, bob, cy] = &clients[..] else { unreachable!() };
        let (a, b, c) = tokio::join!(ann.leave(&group), bob.leave(&group), cy.leave(&group));
        for left in [a, b, c] {
            left.unwrap();
        }
        for client in &clients {
            // Whoever was let go before the end is out as well.
            assert!(matches!(client.sync(&group).await.unwrap().status, Status::Closed | Status::Left(_)));
        }
    });
}

#[test]
fn who_has_asked_to_leave_cannot_rejoin_and_stays_a_member_until_it_is_removed() {
    simulate(async |service| {
        let members = [service.client("ann"), service.client("bob")];
        let [ann, bob] = &members;
        for kind in [GroupKind::Mls, GroupKind::Demls] {
            let group = gather(&members, NewGroup { kind, ..NewGroup::default() }).await;
            bob.leave(&group).await.unwrap();
            for refused in [bob.rejoin(&group).await, bob.rejoin_unvouched(&group).await] {
                assert!(matches!(refused, Err(Error::Leaving)), "{refused:?}");
            }
            assert_eq!(assert_agreement(&[ann, bob], &group).await.members.len(), 2);
            ann.commit(&group, Change::new()).await.unwrap();
            assert_eq!(bob.sync(&group).await.unwrap().status, Status::Left(LeftReason::Left));
        }
    });
}

#[test]
fn a_leave_that_a_crash_interrupts_never_lets_rejoin_discard_the_state() {
    for kind in [GroupKind::Mls, GroupKind::Demls] {
        simulate(async |service| {
            let ann = service.client("ann");
            let (mut refusals, mut calls) = (0, 0);
            loop {
                let name = format!("bob{calls}");
                let bob = service.open(&name, 0, Options::default());
                bob.publish_key_packages().await.unwrap();
                let group = ann.create_group(NewGroup { kind, ..NewGroup::default() }).await.unwrap();
                ann.invite(&group, &[id(&name)]).await.unwrap();
                bob.join_waiting(QUIET).await.unwrap();
                bob.transport.faults().crash_in = Some(calls);
                let has_crashed = bob.transport.unless_crashed(bob.leave(&group)).await.is_none();
                drop(bob);
                let bob = service.open(&name, 0, Options::default());
                match bob.rejoin(&group).await {
                    Err(Error::Leaving) => refusals += 1,
                    rejoined => rejoined.unwrap(),
                }
                assert_eq!(bob.group(&group).unwrap().status, Status::Active, "after {calls} calls");
                assert_eq!(assert_agreement(&[&ann, &bob], &group).await.members.len(), 2);
                if !has_crashed {
                    break;
                }
                calls += 1;
            }
            assert!(refusals > 1, "no crash came after the proposal");
        });
    }
}

#[test]
fn members_ahead_of_a_restored_cluster_come_back_with_what_they_want_to_say() {
    simulate(async |service| {
        let (clients, group) = group_of(service, &["ann", "bob"]).await;
        let [ann, bob] = &clients[..] else { unreachable!() };
        ann.send(&group, "before").await.unwrap();
        service.back_up().await;
        ann.send(&group, "after").await.unwrap();
        ann.update(&group).await.unwrap();
        bob.sync(&group).await.unwrap();
        let mut events = bob.events();
        service.restore().await;
        ann.send(&group, "here I am").await.unwrap();
        // The log has as many entries again as bob had read, and they are others.
        for _ in 0..3 {
            ann.update(&group).await.unwrap();
        }
        bob.send(&group, "me too").await.unwrap();
        assert_eq!(assert_agreement(&[ann, bob], &group).await.members.len(), 2);
        assert_eq!(texts(ann, &group), ["before", "after", "here I am", "me too"]);
        assert_eq!(texts(bob, &group), texts(ann, &group));
        while !matches!(events.recv().await.unwrap().kind, EventKind::LogRejected { .. }) {}
    });
}

#[test]
fn a_resync_after_a_restore_repeats_only_the_removals_that_were_lost() {
    for (kind, is_lost) in
        [GroupKind::Mls, GroupKind::Demls].into_iter().flat_map(|kind| [(kind, true), (kind, false)])
    {
        simulate(async |service| {
            let members = ["ann", "bob", "eve"].map(|name| service.client(name));
            let (group, [ann, bob, _]) =
                (gather(&members, NewGroup { kind, ..NewGroup::default() }).await, &members);
            if !is_lost {
                ann.remove(&group, &[id("eve")]).await.unwrap();
            }
            service.back_up().await;
            ann.update(&group).await.unwrap();
            if is_lost {
                // Bob is ahead, too, and resyncs first.
                bob.sync(&group).await.unwrap();
                ann.remove(&group, &[id("eve")]).await.unwrap();
            }
            service.restore().await;
            bob.send(&group, "back").await.unwrap();
            if !is_lost {
                bob.invite(&group, &[id("eve")]).await.unwrap();
            }
            ann.send(&group, "me too").await.unwrap();
            assert_eq!(ann.group(&group).unwrap().members.contains(&b"eve".to_vec()), !is_lost);
        });
    }
}

#[test]
fn a_member_invited_back_after_a_restore_stays_whatever_else_was_lost() {
    for kind in [GroupKind::Mls, GroupKind::Demls] {
        for lost in ["message", "removal", "rejoin"] {
            simulate(async |service| {
                let members = ["ann", "bob", "eve", "fay"].map(|name| service.client(name));
                let (group, [ann, bob, ..]) =
                    (gather(&members, NewGroup { kind, ..NewGroup::default() }).await, &members);
                ann.remove(&group, &[id("eve")]).await.unwrap();
                service.back_up().await;
                match lost {
                    "message" => _ = ann.send(&group, "lost").await.unwrap(),
                    "removal" => _ = ann.remove(&group, &[id("fay")]).await.unwrap(),
                    _ => ann.rejoin(&group).await.unwrap(),
                }
                service.restore().await;
                bob.send(&group, "back").await.unwrap();
                bob.invite(&group, &[id("eve")]).await.unwrap();
                ann.update(&group).await.unwrap();
                let has = |name: &str| ann.group(&group).unwrap().members.contains(&name.into());
                assert_eq!((has("eve"), has("fay")), (true, lost != "removal"), "{kind:?}, lost {lost}");
            });
        }
    }
}

#[test]
fn a_removed_member_who_commits_first_after_a_restore_is_removed_by_a_trusting_rejoin() {
    for kind in [GroupKind::Mls, GroupKind::Demls] {
        simulate(async |service| {
            let members = ["ann", "bob", "eve"].map(|name| service.client(name));
            let (group, [ann, bob, eve]) =
                (gather(&members, NewGroup { kind, ..NewGroup::default() }).await, &members);
            service.back_up().await;
            ann.update(&group).await.unwrap();
            eve.sync(&group).await.unwrap();
            ann.remove(&group, &[id("eve")]).await.unwrap();
            assert!(!ann.group(&group).unwrap().provisional);
            bob.sync(&group).await.unwrap();
            service.restore().await;
            eve.send(&group, "first").await.unwrap();
            // No leaf is left that a known member has signed for this group.
            eve.remove(&group, &[id("ann")]).await.unwrap();
            eve.invite(&group, &[id("ann")]).await.unwrap();
            assert!(ann.rejoin(&group).await.unwrap_err().is_foreign_state());
            ann.rejoin_unvouched(&group).await.unwrap();
            ann.send(&group, "without eve").await.unwrap();
            assert_eq!(ann.group(&group).unwrap().members.len(), 2);
            bob.update(&group).await.unwrap();
        });
    }
}

#[test]
fn a_group_can_have_a_name_and_be_forgotten_without_its_servers() {
    simulate(async |service| {
        let ann = service.client("ann");
        let group = ann.create_group(NewGroup::default()).await.unwrap();
        ann.name_group(&group, Some("Семья")).unwrap();
        assert_eq!(ann.group_name(&group).unwrap().as_deref(), Some("Семья"));
        for refused in ["", "  ", "two\nlines", &"x".repeat(129)] {
            assert!(matches!(ann.name_group(&group, Some(refused)), Err(Error::Invalid(_))));
        }
        assert!(matches!(ann.forget_group(&group), Err(Error::Invalid(_))));
        ann.abandon_group(&group).unwrap();
        assert!(matches!(ann.group(&group), Err(Error::UnknownGroup)));
        assert_eq!(ann.group_name(&group).unwrap(), None);
    });
}

#[test]
fn nobody_pays_with_a_key_package_for_an_invitation_that_comes_to_nothing() {
    simulate(async |service| {
        let (ann, bob) = (service.client("ann"), service.client("bob"));
        bob.publish_key_packages().await.unwrap();
        let left = || published(service, "bob", true).len();
        let (group, all) = (ann.create_group(NewGroup::default()).await.unwrap(), left());
        let invited = || Change::new().invite(id("bob"));
        match ann.commit(&group, invited().invite(id("ghost"))).await {
            Err(Error::Call(error)) => assert!(error.message.contains("ghost"), "{error}"),
            other => panic!("{other:?}"),
        }
        assert!(matches!(
            ann.commit(&group, invited().remove(id("ann"))).await,
            Err(Error::CannotRemoveSelf)
        ));
        assert_eq!(left(), all);
        ann.invite(&group, &[id("bob"), id("bob")]).await.unwrap();
        assert_eq!(left(), all - 1);
    });
}

#[test]
fn key_packages_of_other_cipher_suites_keep_nobody_out() {
    simulate(async |service| {
        let (ann, cy) = (service.client("ann"), service.client("cy"));
        let mut store = Store::in_memory().unwrap();
        Identity::create(&mut store, id("bob"), Ciphersuite::MLS_128_DHKEMP256_AES128GCM_SHA256_P256)
            .unwrap();
        let other =
            service.member(store, "bob", 0, Options { one_time_key_packages: 1, ..Options::default() });
        cy.publish_key_packages().await.unwrap();
        other.publish_key_packages().await.unwrap();
        for is_old in [false, true] {
            let group = ann.create_group(NewGroup::default()).await.unwrap();
            ann.transport.faults().old_gateway = is_old;
            let invited = ann.invite_available(&group, &[id("bob"), id("cy")]).await.unwrap();
            assert!(matches!(invited.committed, Committed::Accepted { .. }));
            let [missing] = &invited.missing[..] else { panic!("{invited:?}") };
            assert!(missing.reason.to_string().contains("bob"), "{}", missing.reason);
            assert!(is_old || missing.reason.to_string().contains("p256"), "{}", missing.reason);
            // A gateway that cannot be asked for a cipher suite hands out any.
            let left = published(service, "bob", true).len();
            assert_eq!(left, usize::from(!is_old));
        }
    });
}

#[test]
fn keys_are_renewed_by_age_in_groups_and_at_the_gateway() {
    simulate(async |service| {
        const DAY_MS: u64 = 86_400_000;
        let clock = ManualClock::at_ms(SystemClock.now_ms());
        let mut store = Store::in_memory().unwrap();
        Identity::create(&mut store, id("ann"), DEFAULT_CIPHERSUITE).unwrap();
        let (transport, rng, keys) = (service.transport("ann", 0), service.rng.fork(), KeyPolicy::default());
        let ann =
            Client::with_key_policy(store, transport, Options::default(), rng, keys, Arc::new(clock.clone()))
                .unwrap();
        ann.publish_key_packages().await.unwrap();
        let group = ann.create_group(NewGroup::default()).await.unwrap();
        let published = || published(service, "ann", false);
        let first = published();
        for (days, renewed) in [(0, false), (20, false), (31, true), (20, false)] {
            clock.advance_ms(days * DAY_MS);
            let (epoch, before) = (ann.group(&group).unwrap().epoch, published());
            ann.renew_old_keys(&group).await.unwrap();
            ann.publish_key_packages().await.unwrap();
            assert_eq!(ann.group(&group).unwrap().epoch > epoch, renewed, "after {days} days more");
            assert_eq!(published().is_disjoint(&before), renewed, "after {days} days more");
        }
        assert!(published().is_disjoint(&first), "the one of last resort is replaced, too");
    });
}

/// Ann removes Bob again and again, each time at another moment of what he `does`.
fn removed_meanwhile(does: impl AsyncFn(&Client, &GroupId)) {
    simulate(async |service| {
        let members = [service.client("ann"), service.client("bob")];
        let [ann, bob] = &members;
        for kind in [GroupKind::Mls, GroupKind::Demls] {
            for delay_ms in (0..60).step_by(3) {
                let group = gather(&members, NewGroup { kind, ..NewGroup::default() }).await;
                let removal = async {
                    sleep(Duration::from_millis(delay_ms)).await;
                    ann.remove(&group, &[id("bob")]).await.unwrap();
                };
                let later = async {
                    sleep(Duration::from_millis(15)).await;
                    does(bob, &group).await;
                };
                tokio::join!(removal, later);
            }
        }
    });
}

#[test]
fn who_is_removed_while_it_syncs_learns_that_and_gets_no_refusal() {
    removed_meanwhile(async |bob, group| while bob.sync(group).await.unwrap().status == Status::Active {});
}

#[test]
fn who_is_removed_while_it_declines_has_declined() {
    removed_meanwhile(async |bob, group| bob.decline(group).await.unwrap());
}
