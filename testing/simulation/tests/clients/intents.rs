//! Every call that changes something is stored first, and is then done or reported as failed, whatever comes in between.

use std::{sync::Arc, time::Duration};

use concordat_proto::gateway::v1::GetHeadRequest;
use mls_client::{
    Change, ChangeKind, Client, DEFAULT_CIPHERSUITE, Error, GroupId, GroupKind, GroupSetup, Identity,
    KeyPolicy, NewGroup, Options, Rights, Role, Status, Store, SystemClock, Transport, WaitingState,
};
use tokio::time::sleep;

use crate::{
    deferred::members,
    support::{Member, QUIET, gather, id, impatient, simulate, texts, until},
};

const KINDS: [GroupKind; 2] = [GroupKind::Mls, GroupKind::Demls];

fn waiting(member: &Member) -> Vec<String> {
    member.waiting_changes().unwrap().iter().map(ToString::to_string).collect()
}

/// No call of the member has any effect while it tries this.
async fn offline<T>(member: &Member, change: impl Future<Output = Result<T, Error>>) {
    member.transport.faults().is_offline = true;
    assert!(change.await.is_err_and(|error| error.is_temporary()));
    member.transport.faults().is_offline = false;
}

#[derive(Debug, Clone, Copy)]
enum Mishap {
    Restart,
    LostCommit,
    Resync,
}

#[test]
fn changes_made_offline_outlast_every_pair_of_mishaps() {
    const MISHAPS: [Mishap; 3] = [Mishap::Restart, Mishap::LostCommit, Mishap::Resync];
    simulate(async |service| {
        let options = || Options { one_time_key_packages: 2, ..impatient() };
        let mut all = Vec::from(["ann", "bob", "mal"].map(|name| service.open(name, 0, options())));
        service.open("zoe", 0, options()).publish_key_packages().await.unwrap();
        let pairs = MISHAPS.into_iter().flat_map(|first| MISHAPS.map(|second| [first, second]));
        for (mishaps, kind) in pairs.zip(KINDS.into_iter().cycle()) {
            println!("{mishaps:?} in a group of the kind {kind:?}");
            let group = &gather(&all, NewGroup { kind, ..NewGroup::default() }).await;
            let ann = &all[0];
            offline(ann, ann.invite(group, &[id("zoe")])).await;
            offline(ann, ann.set_role(group, &id("mal"), Role::Banned)).await;
            offline(ann, ann.rename(group, "Harbour")).await;
            ann.queue(group, "now that mal is out".into(), false).unwrap();
            offline(ann, ann.leave(group)).await;
            assert_eq!(waiting(ann), ["invite zoe", "ban mal", "rename Harbour", "leave"]);
            for mishap in mishaps {
                match mishap {
                    Mishap::Restart => {
                        all.remove(0);
                        all.insert(0, service.open("ann", 0, options()));
                    }
                    Mishap::LostCommit => {
                        all[0].transport.faults().lose_submissions = true;
                        all[0].resume(group).await.unwrap_err();
                        all[0].transport.faults().lose_submissions = false;
                        all[2].sync(group).await.unwrap();
                        all[2].update(group).await.unwrap();
                    }
                    // The member is told that the log is another one, and comes back by itself.
                    Mishap::Resync => {
                        all[0].transport.faults().mismatches = 2;
                        all[0].sync(group).await.unwrap();
                    }
                }
            }
            let [ann, bob, mal] = &all[..] else { unreachable!() };
            ann.resume(group).await.unwrap();
            ann.flush(group).await.unwrap();
            bob.sync(group).await.unwrap();
            bob.commit(group, Change::new()).await.unwrap();
            assert_eq!(members(bob, group).await, ["bob", "zoe"]);
            assert_eq!(bob.roles(group).unwrap().unwrap().role(b"mal"), Role::Banned);
            assert_eq!(bob.shared_name(group).unwrap().as_deref(), Some("Harbour"));
            assert_eq!(texts(bob, group), ["now that mal is out"]);
            assert!(matches!(mal.sync(group).await.unwrap().status, Status::Left(_)));
            assert!(texts(mal, group).is_empty());
            assert_eq!((waiting(ann), ann.take_failed_changes().unwrap()), (vec![], vec![]));
        }
    });
}

#[test]
fn a_stored_invitation_brings_back_nobody_who_has_come_and_gone_in_skipped_entries() {
    simulate(async |service| {
        let all = ["ann", "bob"].map(|name| service.open(name, 0, impatient()));
        all[0].transport.faults().knows_devices = true;
        for guest in ["mal;device=phone", "zoe"] {
            service.client(guest).publish_key_packages().await.unwrap();
        }
        for kind in KINDS {
            let (group, [ann, bob]) = (&gather(&all, NewGroup { kind, ..NewGroup::default() }).await, &all);
            offline(ann, ann.invite(group, &[id("mal;device=phone"), id("zoe")])).await;
            bob.invite(group, &[id("mal;device=phone")]).await.unwrap();
            bob.remove(group, &[id("mal;device=phone")]).await.unwrap();
            ann.transport.faults().mismatches = 2;
            ann.sync(group).await.unwrap();
            ann.resume(group).await.unwrap();
            assert_eq!(members(bob, group).await, ["ann", "bob", "zoe"], "{kind:?}");
            let failed = ann.take_failed_changes().unwrap();
            assert!(
                matches!(&failed[..], [of] if of.change.to_string().starts_with("invite mal")),
                "{failed:?}"
            );
        }
    });
}

#[test]
fn a_removal_whose_commit_is_voided_is_made_again_before_the_next_message() {
    simulate(async |service| {
        let all = ["ann", "bob", "cy", "mal"].map(|name| service.client(name));
        let (group, [ann, bob, cy, mal]) = (&gather(&all, NewGroup::default()).await, &all);
        let (mut store, mut keys) = (Store::in_memory().unwrap(), KeyPolicy::default());
        Identity::create(&mut store, id("zoe"), DEFAULT_CIPHERSUITE).unwrap();
        keys.key_package_lifetime = Duration::from_secs(5);
        let (transport, rng) = (service.transport("zoe", 0), service.rng.fork());
        let zoe =
            Client::with_key_policy(store, transport, Options::default(), rng, keys, Arc::new(SystemClock));
        zoe.unwrap().publish_key_packages().await.unwrap();
        ann.commit(group, Change::new().remove(id("mal")).invite(id("zoe"))).await.unwrap();
        // Nobody can process the commit once its KeyPackage has expired.
        sleep(Duration::from_secs(7)).await;
        let (of_bob, of_cy) = tokio::join!(bob.sync(group), cy.sync(group));
        assert!([of_bob, of_cy].into_iter().all(|view| view.unwrap().members.contains(&b"mal".to_vec())));

        ann.sync(group).await.unwrap();
        ann.send(group, "without mal").await.unwrap();
        assert_eq!(members(bob, group).await, ["ann", "bob", "cy"]);
        assert_eq!(texts(bob, group), ["without mal"]);
        _ = mal.sync(group).await;
        assert!(texts(mal, group).is_empty());
        let failed = ann.take_failed_changes().unwrap();
        assert!(matches!(&failed[..], [of] if of.change.to_string() == "invite zoe"), "{failed:?}");
    });
}

#[test]
fn a_stored_change_that_fails_is_reported_once_also_after_a_restart() {
    simulate(async |service| {
        let all = ["ann", "bob"].map(|name| service.open(name, 0, impatient()));
        let group = &gather(&all, NewGroup::default()).await;
        let [ann, bob] = all;
        offline(&bob, bob.rename(group, "Mine")).await;
        offline(&bob, bob.invite(group, &[id("ghost")])).await;
        ann.set_member_rights(group, Rights::ADMINS_ONLY).await.unwrap();
        bob.resume(group).await.unwrap();
        // A caller that gets the error is not told twice.
        bob.remove(group, &[id("ann")]).await.unwrap_err();
        drop(bob);
        let bob = service.open("bob", 0, impatient());
        let failed = bob.take_failed_changes().unwrap();
        let kinds: Vec<_> = failed.iter().map(|failed| failed.change.kind).collect();
        assert_eq!(kinds, [ChangeKind::Rename, ChangeKind::Invite]);
        assert!(failed[0].reason.contains("`policy`"), "{}", failed[0]);
        assert_eq!((bob.take_failed_changes().unwrap(), waiting(&bob)), (vec![], vec![]));
    });
}

#[test]
fn queued_changes_can_be_cancelled_and_repeating_a_call_stores_it_once() {
    simulate(async |service| {
        let all = ["ann", "bob"].map(|name| service.open(name, 0, impatient()));
        let (group, [ann, bob]) = (&gather(&all, NewGroup::default()).await, &all);
        for _ in 0..3 {
            offline(ann, ann.set_role(group, &id("bob"), Role::Banned)).await;
            offline(ann, ann.block(&id("bob"))).await;
        }
        offline(ann, ann.block(&id("eve"))).await;
        let listed = ann.waiting_changes().unwrap();
        assert_eq!(waiting(ann), ["block bob", "block eve", "ban bob"]);
        for change in [&listed[0], &listed[2]] {
            assert_eq!(change.state, WaitingState::Queued);
            assert!(ann.cancel_change(change.group.as_ref(), change.id).unwrap());
            assert!(!ann.cancel_change(change.group.as_ref(), change.id).unwrap());
        }
        let _running = ann.start();
        until("the block is made", || waiting(ann).is_empty()).await;
        assert_eq!(ann.blocked().await.unwrap(), [id("eve")]);
        assert_eq!(members(bob, group).await, ["ann", "bob"]);
        assert_eq!(ann.take_failed_changes().unwrap(), []);
    });
}

#[test]
fn a_group_is_created_whole_or_not_at_all() {
    simulate(async |service| {
        let [ann, bob] = ["ann", "bob"].map(|name| service.open(name, 0, impatient()));
        bob.publish_key_packages().await.unwrap();
        for kind in KINDS {
            let group = GroupId::new(format!("{kind:?}")).unwrap();
            let new = || NewGroup { id: Some(group.clone()), kind, ..NewGroup::default() };
            let setup =
                || GroupSetup::new().name("Harbour").member_rights(Rights::ADMINS_ONLY).invite([id("bob")]);
            let failed = ann.create_group_with(new(), setup().invite([id("ghost")])).await.unwrap_err();
            assert!(failed.to_string().contains("ghost"), "{failed}");
            assert!(matches!(ann.group(&group), Err(Error::UnknownGroup)) && service.log(&group).is_empty());

            offline(&ann, ann.create_group_with(new(), setup().invite([id("ghost")]))).await;
            ann.resume(&group).await.unwrap();
            assert!(matches!(ann.group(&group), Err(Error::UnknownGroup)));
            let failed = ann.take_failed_changes().unwrap();
            assert!(matches!(&failed[..], [of] if of.change.kind == ChangeKind::Create), "{failed:?}");

            offline(&ann, ann.create_group_with(new(), setup())).await;
            ann.resume(&group).await.unwrap();
            ann.flush(&group).await.unwrap();
            bob.join_waiting(QUIET).await.unwrap();
            assert_eq!(members(&bob, &group).await, ["ann", "bob"]);
            assert_eq!(bob.shared_name(&group).unwrap().as_deref(), Some("Harbour"));
            assert_eq!(bob.roles(&group).unwrap().unwrap().role(b"ann"), Role::Admin);
        }
    });
}

#[test]
fn a_cancelled_create_whose_answer_was_lost_is_deleted_at_the_service() {
    simulate(async |service| {
        let (ann, group) = (service.open("ann", 0, impatient()), GroupId::new("doubtful").unwrap());
        ann.transport.faults().lose_answer = true;
        let new = NewGroup { id: Some(group.clone()), ..NewGroup::default() };
        ann.create_group_with(new, GroupSetup::new().name("Harbour")).await.unwrap_err();
        assert!(ann.cancel_change(Some(&group), ann.waiting_changes().unwrap()[0].id).unwrap());
        ann.resume(&group).await.unwrap();
        assert_eq!(ann.group_ids().unwrap(), []);
        let request = GetHeadRequest { group_id: group.to_bytes(), linearizable: true };
        assert!(ann.transport.get_head(request).await.unwrap_err().is_deleted());
    });
}

#[test]
fn a_member_that_resyncs_is_sent_the_name_even_by_one_without_the_right() {
    simulate(async |service| {
        let all = ["ann", "bob", "cy"].map(|name| service.client(name));
        let [ann, bob, cy] = &all;
        for kind in KINDS {
            let group = &gather(&all, NewGroup { kind, ..NewGroup::default() }).await;
            ann.set_member_rights(group, Rights::ADMINS_ONLY).await.unwrap();
            ann.rename(group, "Harbour").await.unwrap();
            cy.sync(group).await.unwrap();
            ann.rename(group, "Lighthouse").await.unwrap();
            cy.transport.faults().mismatches = 2;
            cy.sync(group).await.unwrap();
            assert_eq!(cy.shared_name(group).unwrap().as_deref(), Some("Harbour"));
            bob.sync(group).await.unwrap();
            bob.send(group, "welcome back").await.unwrap();
            cy.sync(group).await.unwrap();
            assert_eq!(cy.shared_name(group).unwrap().as_deref(), Some("Lighthouse"));
        }
    });
}
