//! All members end with one history and one name, whatever way the messages took.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use concordat_proto::gateway::v1::ReadEntriesRequest;
use mls_client::{
    Client, DEFAULT_CIPHERSUITE, EventKind, GroupId, GroupKind, Identity, KeyPolicy, ManualClock, MessageId,
    NewGroup, Notice, Options, Place, Policy, Rights, Role, Status, Store, SystemClock, Transport, WallClock,
};
use tokio::time::sleep;

use super::story::{at_three_sites, finish, heal_and_check, story};
use crate::support::{
    Member, QUIET, Service, assert_agreement, gather, group_of, id, simulate, texts, until,
};

/// The history as an app shows it, read in small pages.
fn history(client: &Client, group: &GroupId) -> Vec<(String, MessageId)> {
    let mut all = client.page(group, None, 3).unwrap();
    while let Some(oldest) = all.first()
        && let older @ [_, ..] = &client.page(group, Some(oldest.seq), 3).unwrap()[..]
    {
        all.splice(..0, older.to_vec());
    }
    let shown = all.into_iter().map(|m| (m.body, client.message_id(group, m.seq).unwrap().unwrap()));
    shown.map(|(body, id)| (String::from_utf8(body).unwrap(), id)).collect()
}

fn assert_one_history(members: &[Member], group: &GroupId, expected: &[impl AsRef<str>]) {
    let first = history(&members[0], group);
    let expected: Vec<_> = expected.iter().map(AsRef::as_ref).collect();
    assert_eq!(first.iter().map(|(text, _)| text).collect::<Vec<_>>(), expected);
    for member in members {
        assert_eq!(history(member, group), first, "{:?}", member.id());
    }
}

fn assert_one_name(members: &[Member], group: &GroupId, expected: &str) {
    for member in members {
        assert_eq!(member.shared_name(group).unwrap().as_deref(), Some(expected), "{:?}", member.id());
    }
}

/// Members at site 2 lose their gateway, and the others delete the state in which that site has spoken.
async fn evict_site(service: &Service, group: &GroupId, ashore: &Member) {
    service.lose(2);
    service.evict_lost().await;
    ashore.sync(group).await.unwrap();
    ashore.update(group).await.unwrap();
    service.stable(group).await;
    ashore.sync(group).await.unwrap();
}

#[test]
fn both_sides_of_a_split_end_with_the_same_ids_in_the_same_order() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy", "dan"]).await;
        let ([ann, _, cy, dan], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 0, 1], Some(0)).await;
        ann.update(group).await.unwrap();
        ann.send(group, "ashore").await.unwrap();
        cy.update(group).await.unwrap();
        let aboard = ["one", "two", "three", "four", "five", "six"];
        for (member, text) in [cy, dan].iter().cycle().zip(aboard) {
            member.sync(group).await.unwrap();
            member.send(group, text).await.unwrap();
        }
        let (before, mut moved, mut still) = (history(dan, group), dan.reorderings(), ann.reorderings());
        heal_and_check(service, group, &members).await;
        assert_one_history(&members, group, &[&["ashore"], &aboard[..]].concat());
        assert_eq!(history(dan, group)[1..], before, "ids do not change");
        assert_eq!(texts(dan, group).last().unwrap(), "ashore", "numbers stay cursors");
        assert_eq!(dan.find_message(group, &before[0].1).unwrap().unwrap().body, b"one");
        assert_eq!(moved.try_recv().unwrap().group, *group);
        assert!(moved.try_recv().is_err() && still.try_recv().is_err());
    });
}

#[test]
fn a_member_uploads_a_branch_in_the_order_in_which_it_was_said() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy"]).await;
        let (cy, group) = (&members[2], &group);
        service.split(&[0, 0, 1], Some(0)).await;
        // More than readers keep skipped keys for.
        let said: Vec<_> = (0..100).map(|n| n.to_string()).collect();
        for text in &said {
            cy.send(group, text.clone()).await.unwrap();
        }
        assert_eq!(cy.keep_messages(group, 10).unwrap(), 0, "they may have to be sent again");
        service.lose(2);
        cy.move_to(0);
        cy.sync(group).await.unwrap();
        service.evict_lost().await;
        heal_and_check(service, group, &members).await;
        assert_one_history(&members, group, &said);
        assert_eq!(cy.keep_messages(group, 10).unwrap(), 90);
    });
}

#[test]
fn a_member_uploads_the_questions_with_its_answers_from_every_state_of_an_evicted_site() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy", "dan"]).await;
        let ([ann, _, cy, dan], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 0, 1], Some(0)).await;
        let mut said = Vec::new();
        for committer in [cy, dan, cy] {
            for member in [cy, dan] {
                said.push(said.len().to_string());
                member.sync(group).await.unwrap();
                member.send(group, said.last().unwrap().clone()).await.unwrap();
            }
            committer.sync(group).await.unwrap();
            committer.update(group).await.unwrap();
        }
        evict_site(service, group, ann).await;
        dan.move_to(0);
        finish(dan, group).await;
        until("the messages are late", || service.marks(group).1 > 0).await;
        cy.move_to(0);
        for _ in 0..2 {
            for member in &members {
                finish(member, group).await;
            }
        }
        assert_one_history(&members, group, &said);
    });
}

#[test]
fn late_messages_are_shown_once_and_where_the_log_has_recorded_them() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy", "dan", "eve"]).await;
        let ([ann, _, cy, dan, eve], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 0, 1], Some(0)).await;
        for (member, text) in [(cy, "question"), (dan, "answer"), (cy, "thanks")] {
            member.sync(group).await.unwrap();
            member.send(group, text).await.unwrap();
        }
        dan.sync(group).await.unwrap();
        eve.sync(group).await.unwrap();
        eve.forget_messages(group, u64::MAX).unwrap();
        evict_site(service, group, ann).await;
        let mut events = dan.events();
        members[2..].iter().for_each(|member| member.move_to(0));
        cy.sync(group).await.unwrap();
        until("the messages are late", || service.marks(group).1 > 0).await;
        ann.send(group, "meanwhile").await.unwrap();
        for _ in 0..2 {
            for member in &members {
                finish(member, group).await;
            }
        }
        assert_one_history(&members[..4], group, &["question", "answer", "thanks", "meanwhile"]);
        assert_eq!(texts(eve, group), ["meanwhile"], "deleted messages do not come back");
        let kinds = std::iter::from_fn(|| events.try_recv().ok()).map(|event| event.kind);
        let said =
            kinds.filter(|k| matches!(k, EventKind::MessageReceived { .. } | EventKind::MessageSent { .. }));
        assert_eq!(said.count(), 1);
    });
}

#[test]
fn late_messages_are_not_sent_again_to_a_member_who_was_removed_before_they_were_written() {
    for has_roles in [false, true] {
        at_three_sites(async |service| {
            let (members, group) = story(service, &["ann", "rex", "cy", "dan"]).await;
            let ([ann, rex, cy, dan], group) = (&members[..], &group) else { unreachable!() };
            if has_roles {
                ann.set_role(group, cy.id(), Role::Admin).await.unwrap();
                heal_and_check(service, group, &members).await;
            }
            service.split(&[0, 0, 1], Some(0)).await;
            cy.remove(group, &[rex.id().clone()]).await.unwrap();
            dan.sync(group).await.unwrap();
            dan.send(group, "behind his back").await.unwrap();
            evict_site(service, group, ann).await;

            // Dan repairs the group without Cy's client, and needs no permission for that.
            dan.move_to(0);
            dan.sync(group).await.unwrap();
            until("the branch is late", || service.marks(group).1 > 0).await;
            dan.sync(group).await.unwrap();
            dan.flush(group).await.unwrap();

            cy.move_to(0);
            for member in [cy, dan, ann] {
                finish(member, group).await;
            }
            let _ = rex.sync(group).await;
            assert_eq!(texts(ann, group), ["behind his back"]);
            assert_eq!(texts(rex, group), [""; 0]);
        });
    }
}

#[test]
fn a_message_that_is_encrypted_again_after_a_lost_answer_is_shown_once() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy", "dan"]).await;
        let ([_, _, cy, dan], group) = (&members[..], &group) else { unreachable!() };
        cy.send(group, "first").await.unwrap();
        service.split(&[0, 0, 1], Some(0)).await;
        cy.sync(group).await.unwrap();
        cy.send(group, "second").await.unwrap();
        cy.transport.faults().lose_answer = true;
        assert!(cy.send(group, "unanswered").await.unwrap_err().is_temporary());
        dan.sync(group).await.unwrap();
        assert_eq!(texts(dan, group), ["first", "second", "unanswered"]);
        cy.move_to(0);
        cy.sync(group).await.unwrap();
        cy.rejoin(group).await.unwrap();
        cy.flush(group).await.unwrap();
        heal_and_check(service, group, &members).await;
        assert_one_history(&members, group, &["first", "second", "unanswered"]);
    });
}

#[test]
fn after_a_resync_that_skips_the_marks_own_undecided_messages_are_sent_again() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy"]).await;
        let ([ann, _, cy], group) = (&members[..], &group) else { unreachable!() };
        cy.update(group).await.unwrap();
        service.stable(group).await;
        service.split(&[0, 0, 1], Some(0)).await;
        cy.send(group, "at sea").await.unwrap();
        let (read, before) = (cy.sync(group).await.unwrap().seq, history(cy, group));
        evict_site(service, group, ann).await;
        ann.set_policy(group, Policy { retain_entries: 1, ..Policy::default() }).await.unwrap();
        ann.update(group).await.unwrap();
        let cursor = Some(group_log::Cursor::Canonical { seq: read, chain: None }.into());
        let next = ReadEntriesRequest { group_id: group.to_bytes(), cursor, ..Default::default() };
        let is_pruned = async || ann.transport.read_entries(next.clone()).await.err();
        testbed::wait::eventually("pruning", Duration::from_secs(600), is_pruned).await.unwrap();
        ann.set_policy(group, Policy::default()).await.unwrap();
        cy.transport.faults().lose_uploads = true;
        cy.move_to(0);
        cy.sync(group).await.unwrap();
        cy.send(group, "back").await.unwrap();
        ann.sync(group).await.unwrap();
        assert!(
            cy.notices(group).unwrap().iter().any(|notice| matches!(notice, Notice::EntriesMissed { .. }))
        );
        assert_eq!(history(ann, group), history(cy, group));
        assert_eq!(history(cy, group)[0], before[0]);
        assert!(cy.page(group, None, 9).unwrap().iter().all(|m| !matches!(m.place, Place::Branch { .. })));
    });
}

#[test]
fn ids_agree_in_an_mls_group_also_for_a_message_of_a_past_epoch() {
    simulate(async |service| {
        let (members, group) = group_of(service, &["ann", "bob"]).await;
        let ([ann, bob], group) = (&members[..], &group) else { unreachable!() };
        bob.send(group, "same").await.unwrap();
        let epoch = ann.update(group).await.map(|_| ann.group(group).unwrap().epoch).unwrap();
        assert!(bob.send(group, "same").await.unwrap().epoch < epoch);
        assert_agreement(&[ann, bob], group).await;
        assert_one_history(&members, group, &["same", "same"]);
        assert_ne!(history(ann, group)[0], history(ann, group)[1]);
    });
}

#[test]
fn a_name_from_a_branch_reaches_a_member_who_was_added_meanwhile() {
    at_three_sites(async |service| {
        let (mut members, group) = story(service, &["ann", "bob", "cy"]).await;
        members.push(service.open("dan", 0, Options::default()));
        let ([ann, _, cy, dan], group) = (&members[..], &group) else { unreachable!() };
        dan.publish_key_packages().await.unwrap();
        ann.rename(group, "Harbour").await.unwrap();
        service.split(&[0, 0, 1], Some(0)).await;
        cy.rename(group, "Lighthouse").await.unwrap();
        ann.invite(group, &[id("dan")]).await.unwrap();
        heal_and_check(service, group, &members).await;
        assert_one_name(&members, group, "Lighthouse");
        let told = service.log(group).len();
        heal_and_check(service, group, &members).await;
        assert_eq!(service.log(group).len(), told, "retelling ends");
    });
}

#[test]
fn a_name_does_not_hold_if_its_author_was_banned_before_the_log_recorded_it() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy", "eve"]).await;
        let ([ann, bob, cy, eve], group) = (&members[..], &group) else { unreachable!() };
        ann.set_member_rights(group, Rights::EVERYBODY).await.unwrap();
        ann.rename(group, "Harbour").await.unwrap();
        service.split(&[0, 0, 1], Some(0)).await;
        ann.set_role(group, eve.id(), Role::Banned).await.unwrap();
        eve.rename(group, "Eve was here").await.unwrap();
        cy.sync(group).await.unwrap();
        assert_one_name(&members[2..], group, "Eve was here");
        heal_and_check(service, group, &members).await;
        assert_one_name(&members[..3], group, "Harbour");
        let reverted = Notice::NameReverted { by: b"eve".to_vec(), name: Some("Harbour".into()) };
        assert_eq!(cy.notices(group).unwrap().last(), Some(&reverted));
        assert!(!bob.notices(group).unwrap().iter().any(|notice| notice.to_string().contains("Eve was")));
        bob.rename(group, "Quay").await.unwrap();
        heal_and_check(service, group, &members).await;
        assert_one_name(&members[..3], group, "Quay");
    });
}

#[test]
fn a_name_that_came_late_is_told_again() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy"]).await;
        let ([ann, _, cy], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 0, 1], Some(0)).await;
        cy.rename(group, "Lighthouse").await.unwrap();
        evict_site(service, group, ann).await;
        cy.move_to(0);
        heal_and_check(service, group, &members).await;
        assert!(service.marks(group).1 > 0);
        assert_one_name(&members, group, "Lighthouse");
        assert_eq!(texts(ann, group), [""; 0]);
    });
}

#[test]
fn a_name_in_a_past_epoch_of_an_mls_group_reaches_the_newest_member() {
    simulate(async |service| {
        let (mut members, group) = group_of(service, &["ann", "bob"]).await;
        members.push(service.client("cy"));
        let ([ann, bob, cy], group) = (&members[..], &group) else { unreachable!() };
        cy.publish_key_packages().await.unwrap();
        let invite = async {
            until("the name is encrypted", || bob.shared_name(group).unwrap().is_some()).await;
            sleep(Duration::from_secs(1)).await;
            ann.invite(group, &[id("cy")]).await.unwrap();
            bob.transport.faults().lose_submissions = false;
        };
        bob.transport.faults().lose_submissions = true;
        tokio::join!(bob.rename(group, "Harbour"), invite).0.unwrap();
        cy.join_waiting(QUIET).await.unwrap();
        cy.sync(group).await.unwrap();
        assert_eq!(cy.shared_name(group).unwrap(), None);
        for member in &members {
            member.sync(group).await.unwrap();
            member.flush(group).await.unwrap();
        }
        assert_one_name(&members, group, "Harbour");
    });
}

fn with_keys(service: &Service, name: &str, site: usize, change: impl FnOnce(&mut KeyPolicy)) -> Member {
    let (mut store, mut keys) = (Store::in_memory().unwrap(), KeyPolicy::default());
    Identity::create(&mut store, id(name), DEFAULT_CIPHERSUITE).unwrap();
    change(&mut keys);
    let (transport, rng) = (service.transport(name, site), service.rng.fork());
    let client = Client::with_key_policy(
        store,
        transport.clone(),
        Options::default(),
        rng,
        keys,
        SystemClock::shared(),
    );
    Member { client: client.unwrap(), transport }
}

#[test]
fn routine_key_renewals_wait_for_the_quorum() {
    at_three_sites(async |service| {
        let cy = with_keys(service, "cy", 2, |keys| keys.renew_after = Duration::from_secs(1));
        let members = [service.client("ann"), cy];
        let group = &gather(&members, NewGroup { kind: GroupKind::Demls, ..NewGroup::default() }).await;
        let cy = &members[1];
        let epoch = cy.sync(group).await.unwrap().epoch;
        service.split(&[0, 0, 1], Some(0)).await;
        cy.renew_old_keys(group).await.unwrap();
        assert_eq!(cy.group(group).unwrap().epoch, epoch);
        service.heal().await;
        cy.renew_old_keys(group).await.unwrap();
        assert_eq!(cy.group(group).unwrap().epoch, epoch + 1);
    });
}

/// A client whose keys are due for rotation after an hour on `clock`.
fn rotating_hourly(service: &Service, name: &str, clock: &ManualClock) -> Member {
    let (mut store, mut keys) = (Store::in_memory().unwrap(), KeyPolicy::default());
    Identity::create(&mut store, id(name), DEFAULT_CIPHERSUITE).unwrap();
    keys.renew_after = Duration::from_secs(3600);
    let (transport, rng, clock) = (service.transport(name, 0), service.rng.fork(), Arc::new(clock.clone()));
    let client = Client::with_key_policy(store, transport.clone(), Options::default(), rng, keys, clock);
    Member { client: client.unwrap(), transport }
}

#[test]
fn routine_key_renewals_evict_no_gateway() {
    at_three_sites(async |service| {
        let clock = ManualClock::at_ms(SystemClock.now_ms());
        let members = [rotating_hourly(service, "ann", &clock), service.open("bob", 2, Options::default())];
        let group = &gather(&members, NewGroup { kind: GroupKind::Demls, ..NewGroup::default() }).await;
        let (ann, cy) = (&members[0], rotating_hourly(service, "cy", &clock));
        cy.publish_key_packages().await.unwrap();
        service.stable(group).await;
        let first = ann.sync(group).await.unwrap().epoch;
        let rotates_after = async |member: &Member, hours: u64| {
            let before = member.sync(group).await.unwrap().epoch;
            clock.advance_ms(hours * 3_600_000);
            member.renew_old_keys(group).await.unwrap();
            member.group(group).unwrap().epoch > before
        };

        service.split(&[0, 0, 1], Some(0)).await;
        let mut rotations = 0;
        while rotates_after(ann, 1).await {
            rotations += 1;
            assert!(rotations <= 300);
        }
        assert_eq!(rotations, 300);
        ann.update(group).await.unwrap();
        assert_eq!(ann.group(group).unwrap().epoch, first + 301, "an explicit update is not delayed");
        ann.invite(group, &[id("cy")]).await.unwrap();
        cy.join_waiting(QUIET).await.unwrap();
        assert!(!rotates_after(&cy, 2).await, "a new member has not seen the earlier commits");
        assert!(!rotates_after(ann, 364 * 24).await);
        assert!(rotates_after(ann, 24).await, "no lease lasts longer");

        service.heal().await;
        service.stable(group).await;
        assert!(rotates_after(ann, 1).await && rotates_after(&cy, 1).await);
    });
}

#[test]
fn a_client_that_cannot_publish_key_packages_still_joins_and_reads() {
    simulate(async |service| {
        let ann = service.client("ann");
        let bob = with_keys(service, "bob", 0, |keys| keys.renew_after = Duration::from_secs(5));
        bob.publish_key_packages().await.unwrap();
        sleep(Duration::from_secs(6)).await;
        bob.transport.faults().lose_uploads = true;
        let _running = bob.start();
        let group = &ann.create_group(NewGroup::default()).await.unwrap();
        ann.invite(group, &[id("bob")]).await.unwrap();
        ann.send(group, "hello").await.unwrap();
        until("bob reads", || texts(&bob, group) == ["hello"]).await;
    });
}

#[test]
fn a_member_that_changes_sides_loses_no_message_and_keeps_its_order() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy"]).await;
        let ([ann, bob, cy], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 0, 1], Some(0)).await;
        // More than readers keep skipped keys for, on each side.
        let said: Vec<_> = (0..210).map(|n| n.to_string()).collect();
        for (site, texts) in [0, 2, 0].into_iter().zip(said.chunks(70)) {
            bob.move_to(site);
            for text in texts {
                bob.send(group, text.clone()).await.unwrap();
            }
            ann.sync(group).await.unwrap();
            cy.sync(group).await.unwrap();
        }
        heal_and_check(service, group, &members).await;
        assert_one_history(&members, group, &said);
    });
}

#[test]
fn an_answer_does_not_overtake_its_question_at_another_gateway() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy", "dan"]).await;
        let ([_, _, cy, dan], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 0, 1], Some(0)).await;
        cy.send(group, "question").await.unwrap();
        dan.sync(group).await.unwrap();
        dan.move_to(0);
        dan.send(group, "answer").await.unwrap();
        heal_and_check(service, group, &members).await;
        assert_one_history(&members, group, &["question", "answer"]);
    });
}

#[test]
fn an_answer_is_not_uploaded_to_a_gateway_that_cannot_take_its_question() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy", "dan"]).await;
        let ([_, bob, cy, dan], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 1, 0], Some(0)).await;
        dan.send(group, "not in the log of Bob's gateway").await.unwrap();
        dan.sync(group).await.unwrap();
        service.split(&[0, 1, 2], Some(0)).await;
        dan.send(group, "question").await.unwrap();
        cy.sync(group).await.unwrap();
        cy.send(group, "answer").await.unwrap();
        dan.sync(group).await.unwrap();
        dan.move_to(1);
        dan.sync(group).await.unwrap();
        bob.sync(group).await.unwrap();
        assert_eq!(texts(bob, group), [""; 0]);
        service.split(&[0, 0, 2], Some(0)).await;
        heal_and_check(service, group, &members).await;
        assert_one_history(&members, group, &["not in the log of Bob's gateway", "question", "answer"]);
    });
}

#[test]
fn a_gateway_is_neither_offered_nor_asked_for_what_it_has_exchanged_before() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy", "dan"]).await;
        let ([_, _, cy, dan], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 1, 2], None).await;
        for n in 0..100 {
            cy.send(group, n.to_string()).await.unwrap();
        }
        let exchanged = async || {
            let before = dan.transport.branch_entries.load(Relaxed);
            dan.sync(group).await.unwrap();
            dan.transport.branch_entries.load(Relaxed) - before
        };
        assert_eq!(exchanged().await + exchanged().await, 200, "each is delivered once, and offered once");
        assert_eq!(exchanged().await, 0);
        dan.move_to(1);
        assert!(exchanged().await >= 100);
        members[1].sync(group).await.unwrap();
        assert_eq!(texts(&members[1], group).len(), 100);
    });
}

const DAY: Duration = Duration::from_secs(86_400);

/// A client that has published KeyPackages `age` days ago, and has not run since.
async fn published(service: &Service, name: &str, age: u32, lifetime: Option<u32>) {
    let mut store = Store::in_memory().unwrap();
    Identity::create(&mut store, id(name), DEFAULT_CIPHERSUITE).unwrap();
    let mut keys = KeyPolicy::default();
    keys.key_package_lifetime = lifetime.map_or(keys.key_package_lifetime, |days| DAY * days);
    let then = ManualClock::at_ms(SystemClock.now_ms() - (DAY * age).as_millis() as u64);
    let (transport, rng) = (service.transport(name, 0), service.rng.fork());
    let guest = Client::with_key_policy(store, transport, Options::default(), rng, keys, Arc::new(then));
    guest.unwrap().publish_key_packages().await.unwrap();
}

#[test]
fn a_key_package_is_added_only_while_a_member_that_is_away_for_90_days_can_still_read_that() {
    simulate(async |service| {
        let (members, group) = group_of(service, &["ann", "bob"]).await;
        let ([ann, bob], group) = (&members[..], &group) else { unreachable!() };
        for (name, age, lifetime, is_added) in [
            ("cy", 88, Some(180), true),
            ("dan", 92, Some(180), false),
            ("old", 80, Some(83), true),
            ("wintered", 88 + 365, None, true),
            ("gone", 92 + 365, None, false),
        ] {
            published(service, name, age, lifetime).await;
            assert_eq!(ann.invite(group, &[id(name)]).await.is_ok(), is_added, "{name}");
        }
        assert_eq!(assert_agreement(&[ann, bob], group).await.members.len(), 5);
    });
}

/// OpenMLS checks the lifetime against the system's clock, with no way to name another time.
#[test]
fn a_member_that_reads_an_add_after_its_key_package_has_expired_resyncs() {
    simulate(async |service| {
        let (members, group) = group_of(service, &["ann", "bob", "dan"]).await;
        let ([ann, bob, dan], group) = (&members[..], &group) else { unreachable!() };
        let cy = with_keys(service, "cy", 0, |keys| keys.key_package_lifetime = Duration::from_secs(5));
        cy.publish_key_packages().await.unwrap();
        ann.invite(group, &[id("cy")]).await.unwrap();
        // Somebody else has used the commit, so a report does not void it.
        dan.update(group).await.unwrap();
        sleep(Duration::from_secs(7)).await;
        assert_eq!(bob.sync(group).await.unwrap().status, Status::Active);
        assert!(
            bob.notices(group).unwrap().iter().any(|notice| matches!(notice, Notice::EntriesMissed { .. }))
        );
        assert_eq!(assert_agreement(&[ann, bob], group).await.members.len(), 4);
    });
}
