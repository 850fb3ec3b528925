//! A member crosses a partition with a state that the gateway on the other side lacks, and cannot get.
//!
//! Invariant: the member's messages reach the people there at once, and nobody whose removal the member knows. They wait only for a removal
//! that the member may not make, or that is not decided. Travelling changes nobody's membership. `CONCORDAT_SEED` is the first seed, and `CONCORDAT_SEEDS` how many.

use std::{
    collections::BTreeSet,
    fmt::Debug,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use mls_client::{Change, Error, GroupId, GroupKind, NewGroup, Options, Rights, Role, app::Invitations};
use tokio::time::sleep;

use crate::{
    branches::story::{finish, heal, heal_and_check, story_with},
    reinvitations::shows,
    support::{
        Member, Service, gather, id, impatient, seed, simulate_seeds_with_a_site, simulate_with_a_site,
        texts, until,
    },
    timeline_rules::{new_app, say},
    timelines::handles,
};

const SEEDS: u64 = 12;
const SHORE: usize = 0;
const OFFICE: usize = 1;
const SHIP: usize = 2;
/// More than a reader keeps keys for when it skips them.
const MANY_MESSAGES: usize = 70;

/// Tom travels from Ann's side to that of Bob, Cid and Dee. Eve and Fay are not members at first.
const NAMES: [&str; 7] = ["ann", "tom", "bob", "cid", "dee", "eve", "fay"];
const FOUNDERS: usize = 5;

async fn cut_off(service: &Service, place: usize) {
    service.split(&[0, u8::from(place == OFFICE), u8::from(place == SHIP)], Some(0)).await;
    // A site takes longer to give up on its line.
    sleep(Duration::from_secs(60)).await;
}

fn count(member: &Member, group: &GroupId, text: &str) -> usize {
    texts(member, group).iter().filter(|read| *read == text).count()
}

fn names(member: &Member, group: &GroupId) -> BTreeSet<String> {
    member.group(group).unwrap().members.into_iter().map(|id| String::from_utf8(id).unwrap()).collect()
}

#[track_caller]
fn assert_waits<T: Debug>(result: Result<T, Error>, cause: &str) {
    let error = result.unwrap_err();
    assert!(error.is_temporary() && error.to_string().contains(cause), "{error}");
}

#[test]
fn a_traveller_is_read_on_arrival_but_by_nobody_who_was_removed() {
    simulate_seeds_with_a_site(seed(), SEEDS, async |service| {
        let draw = |what: &str, one_in: u64| {
            let is_drawn = service.rng.below(one_in) == 0;
            println!("{what}: {is_drawn}");
            is_drawn
        };
        let remote = if draw("the cut-off gateway is a site", 2) { SHIP } else { OFFICE };
        // With private handshakes, the gateway ashore denies the upload of another member's commit.
        let goes_ashore = draw("Tom goes ashore", 3);
        let (from, to) = if goes_ashore { (remote, SHORE) } else { (SHORE, remote) };
        let options = Options { private_handshakes: goes_ashore, ..impatient() };
        let open = |name: &str, place| service.open(name, place, options.clone());
        let places = [from, from, to, to, to, SHORE, SHORE];
        let mut members: Vec<_> = NAMES.iter().zip(places).map(|(name, place)| open(name, place)).collect();
        let new = NewGroup { kind: GroupKind::Demls, ..Default::default() };
        let group = &gather(&members[..FOUNDERS], new).await;
        let [ann, tom, bob, cid, dee, eve, fay] = &members[..] else { unreachable!() };
        let mut may_remove = true;
        if !goes_ashore && draw("only admins remove", 2) {
            ann.set_member_rights(group, Rights::ADMINS_ONLY).await.unwrap();
            may_remove = draw("Tom is an admin", 2);
            for admin in [bob].into_iter().chain(may_remove.then_some(tom)) {
                ann.set_role(group, admin.id(), Role::Admin).await.unwrap();
            }
        }
        let mut invitations = Vec::new();
        for guest in [eve, fay] {
            guest.publish_key_packages().await.unwrap();
            let key_package = ann.claim_key_package(guest.id()).await.unwrap();
            invitations.push(Change::new().invite_with(guest.id().clone(), key_package));
        }
        for member in &members[..FOUNDERS] {
            member.sync(group).await.unwrap();
        }
        service.stable(group).await;
        sleep(Duration::from_secs(10)).await;
        cut_off(service, remote).await;
        let mut expected: BTreeSet<_> = NAMES[..FOUNDERS].iter().map(|name| (*name).to_owned()).collect();

        let earlier = if draw("Tom has written a lot", 3) { MANY_MESSAGES } else { 1 };
        for _ in 0..earlier {
            tom.send(group, "earlier").await.unwrap();
        }
        ann.update(group).await.unwrap();
        if draw("Ann invites Eve", 2) {
            ann.commit(group, invitations[0].clone()).await.unwrap();
            expected.insert("eve".into());
        }
        let is_cid_removed = draw("Ann removes Cid", 2);
        if is_cid_removed {
            ann.remove(group, &[cid.id().clone()]).await.unwrap();
            expected.remove("cid");
        }
        if !goes_ashore && draw("Bob invites Fay", 3) {
            bob.commit(group, invitations[1].clone()).await.unwrap();
            expected.insert("fay".into());
        }
        if !goes_ashore && draw("Bob removes Dee", 3) {
            bob.remove(group, &[dee.id().clone()]).await.unwrap();
            expected.remove("dee");
        }
        let known = tom.sync(group).await.unwrap().members;
        tom.move_to(to);

        let waits = is_cid_removed && (goes_ashore || !may_remove);
        let sent = tom.send(group, "first").await;
        match waits {
            true => assert_waits(sent, if goes_ashore { "not decided" } else { "has to remove cid" }),
            false => _ = sent.unwrap(),
        }
        if !goes_ashore {
            assert_eq!(tom.group(group).unwrap().members, known, "Tom's app shows what he knows");
        }
        if waits {
            bob.remove(group, &[cid.id().clone()]).await.unwrap();
        } else if !goes_ashore && draw("Bob rotates his keys", 2) {
            bob.update(group).await.unwrap();
        }
        if draw("Tom's app restarts", 2) {
            drop(members.remove(1));
            members.insert(1, open("tom", to));
        }
        let [ann, tom, bob, cid, dee, ..] = &members[..] else { unreachable!() };
        tom.sync(group).await.unwrap();
        tom.send(group, "second").await.unwrap();
        let assert_readers = |readers: &[&Member]| {
            for (reader, text) in readers.iter().flat_map(|reader| [(reader, "first"), (reader, "second")]) {
                assert_eq!(count(reader, group, text), 1, "{:?} has read {text}", reader.id());
            }
        };
        finish(bob, group).await;
        assert_readers(&[tom, bob]);
        finish(cid, group).await;
        assert_eq!(
            count(cid, group, "first") + count(cid, group, "second"),
            if is_cid_removed { 0 } else { 2 }
        );

        if is_cid_removed && !goes_ashore && !waits && draw("Ann invites Cid again", 2) {
            ann.invite(group, &[cid.id().clone()]).await.unwrap();
            expected.insert("cid".into());
        }
        heal(service, group, &members).await;
        // A removal that a client still owed would precede this.
        for member in [ann, tom, bob] {
            member.send(group, "after").await.unwrap();
        }
        heal_and_check(service, group, &members).await;
        assert_eq!(names(ann, group), expected);
        assert_readers(&[ann, tom, bob]);
        assert_eq!(count(bob, group, "earlier"), earlier);
        assert_eq!(count(cid, group, "first") == 0, is_cid_removed);
        assert_eq!(count(dee, group, "first") == 1, expected.contains("dee"));
    });
}

#[test]
fn a_member_sends_ashore_although_a_device_has_signed_in_on_its_branch() {
    simulate_with_a_site(async |service| {
        let (members, group) = story_with(service, &["ann", "bob", "tom"], impatient()).await;
        let ([ann, _, tom], group) = (&members[..], &group) else { unreachable!() };
        let sign_in = async |name| {
            let transport = Arc::new(service.transport(name, SHIP).gateway().clone());
            let app = new_app(service, name, Invitations::Accept, transport, 0);
            app.start().await.unwrap();
            app.run();
            app
        };
        let _phone = sign_in("cid;device=phone").await;
        ann.invite(group, &[id("cid;device=phone")]).await.unwrap();
        // The site copies the accounts of its residents.
        sleep(Duration::from_secs(60)).await;
        cut_off(service, SHIP).await;
        let _pad = sign_in("cid;device=pad").await;
        tom.transport.faults().knows_devices = true;
        tom.sync(group).await.unwrap();
        // This also adds the new devices that the gateway names.
        tom.remove_gone(group).await.unwrap();
        assert_eq!(tom.sync(group).await.unwrap().members.len(), 5);

        tom.move_to(SHORE);
        tom.send(group, "ashore").await.unwrap();
        assert_eq!(ann.sync(group).await.unwrap().members.len(), 4, "the upload was denied");
        assert_eq!(texts(ann, group), ["ashore"]);
        heal(service, group, &members).await;
        assert_eq!(names(ann, group).len(), 5);
        assert_eq!(service.marks(group).0, 0, "the branch has won");
    });
}

#[test]
fn a_travellers_change_waits_and_holds_back_only_the_messages_that_depend_on_it() {
    simulate_with_a_site(async |service| {
        let (members, group) = story_with(service, &["ann", "tom", "bob", "cid"], impatient()).await;
        let ([ann, tom, bob, cid], group) = (&members[..], &group) else { unreachable!() };
        cut_off(service, SHIP).await;
        tom.update(group).await.unwrap();
        tom.move_to(SHIP);

        assert_waits(tom.update(group).await, "a change of the group");
        let states = tom.group(group).unwrap().retained_states;
        for _ in 0..3 {
            tom.send(group, "for all").await.unwrap();
            assert_waits(tom.resume(group).await, "a change of the group");
        }
        assert_eq!(tom.group(group).unwrap().retained_states, states, "attempts leave no states behind");
        assert_waits(tom.remove(group, &[id("cid")]).await, "a change of the group");
        assert_waits(tom.send(group, "not for Cid").await, "a change of the group");
        finish(cid, group).await;

        heal_and_check(service, group, &members).await;
        assert_eq!(texts(cid, group), ["for all"; 3]);
        for member in [ann, bob] {
            assert_eq!(texts(member, group), ["for all", "for all", "for all", "not for Cid"]);
        }
    });
}

#[test]
fn a_running_traveller_sends_what_is_queued_and_returns_to_its_own_state() {
    simulate_with_a_site(async |service| {
        let (members, group) = story_with(service, &["ann", "tom", "bob", "cid"], impatient()).await;
        let ([ann, tom, bob, _], group) = (&members[..], &group) else { unreachable!() };
        cut_off(service, SHIP).await;
        ann.remove(group, &[id("cid")]).await.unwrap();
        tom.sync(group).await.unwrap();
        tom.move_to(SHIP);
        let running = [tom.start(), bob.start()];
        tom.queue(group, b"question".into(), false).unwrap();
        until("Bob has the question", || count(bob, group, "question") == 1).await;
        bob.queue(group, b"answer".into(), false).unwrap();
        until("Tom has the answer", || count(tom, group, "answer") == 1).await;

        tom.move_to(SHORE);
        let epoch = ann.update(group).await.map(|_| ann.group(group).unwrap().epoch).unwrap();
        assert!(tom.send(group, "back").await.unwrap().epoch >= epoch - 1);
        for running in running {
            running.stop().await;
        }
        heal_and_check(service, group, &members).await;
        assert_eq!(texts(&members[3], group), [""; 0]);
        assert_eq!(["question", "answer", "back"].map(|text| count(ann, group, text)), [1; 3]);
    });
}

#[test]
fn a_message_ashore_does_not_withdraw_an_invitation_that_follows_a_removal_aboard() {
    simulate_with_a_site(async |service| {
        let options = Options { private_handshakes: true, ..impatient() };
        let (members, group) = story_with(service, &["ann", "eve", "bob", "cid", "tom"], options).await;
        let ([ann, _, bob, cid, tom], group) = (&members[..], &group) else { unreachable!() };
        let key_package = ann.claim_key_package(cid.id()).await.unwrap();
        cut_off(service, SHIP).await;
        bob.remove(group, &[id("cid")]).await.unwrap();
        tom.sync(group).await.unwrap();
        tom.move_to(SHORE);
        bob.commit(group, Change::new().invite_with(id("cid"), key_package)).await.unwrap();
        assert_waits(tom.send(group, "ashore").await, "not decided");
        heal_and_check(service, group, &members).await;
        assert!(names(ann, group).contains("cid"));
        assert_eq!(texts(ann, group), ["ashore"]);
    });
}

#[test]
fn a_removal_that_a_traveller_has_read_holds_wherever_they_go_next() {
    simulate_seeds_with_a_site(1, 4, async |service| {
        let (next, has_sent_behind_it) = ([SHORE, SHIP][service.seed as usize % 2], service.seed <= 2);
        let options = Options { private_handshakes: true, ..impatient() };
        let (mut members, group) = story_with(service, &["tom", "bob", "cid", "dee"], options.clone()).await;
        let ([tom, bob, cid, _], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 1, 2], Some(0)).await;
        sleep(Duration::from_secs(60)).await;
        tom.update(group).await.unwrap();
        for _ in 0..2 {
            cid.update(group).await.unwrap();
        }
        tom.move_to(OFFICE);
        tom.send(group, "for all").await.unwrap();
        bob.remove(group, &[id("dee")]).await.unwrap();
        tom.sync(group).await.unwrap();
        if has_sent_behind_it {
            tom.send(group, "secret").await.unwrap();
        }

        drop(members.remove(0));
        members.insert(0, service.open("tom", next, options));
        let [tom, _, cid, dee] = &members[..] else { unreachable!() };
        match tom.send(group, "secret").await {
            sent if next == SHIP => assert_waits(sent, "not decided"),
            sent => _ = sent.unwrap(),
        }
        dee.move_to(next);
        finish(dee, group).await;
        heal(service, group, &members).await;
        assert_eq!(count(dee, group, "secret"), 0);
        assert!(count(cid, group, "secret") > 0);
    });
}

#[test]
fn a_removal_holds_for_a_traveller_who_has_only_read_its_repetition() {
    simulate_with_a_site(async |service| {
        let names = ["ann", "bob", "cid", "tom", "uma"];
        let (members, group) = story_with(service, &names, impatient()).await;
        let ([ann, bob, _, tom, uma], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 1, 2], Some(0)).await;
        sleep(Duration::from_secs(60)).await;
        for _ in 0..2 {
            bob.update(group).await.unwrap();
        }
        uma.move_to(SHORE);
        uma.update(group).await.unwrap();
        ann.remove(group, &[id("cid")]).await.unwrap();
        tom.move_to(SHORE);
        tom.sync(group).await.unwrap();
        for traveller in [tom, uma] {
            traveller.move_to(SHIP);
            traveller.send(group, "aboard").await.unwrap();
        }
        uma.move_to(OFFICE);
        assert_waits(uma.send(group, "secret").await, "not decided");
        heal_and_check(service, group, &members).await;
        assert_eq!(texts(&members[2], group), [""; 0]);
    });
}

#[test]
fn readers_at_a_second_gateway_keep_the_keys_for_a_travellers_messages_at_the_first() {
    simulate_with_a_site(async |service| {
        let (members, group) = story_with(service, &["tom", "bob", "cid"], impatient()).await;
        let ([tom, _, cid], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 1, 2], Some(0)).await;
        sleep(Duration::from_secs(60)).await;
        for _ in 0..2 {
            tom.send(group, "ashore").await.unwrap();
            tom.update(group).await.unwrap();
        }
        tom.move_to(OFFICE);
        for _ in 0..MANY_MESSAGES {
            tom.send(group, "at the office").await.unwrap();
        }
        tom.move_to(SHIP);
        tom.sync(group).await.unwrap();
        tom.send(group, "aboard").await.unwrap();
        finish(cid, group).await;
        assert_eq!(texts(cid, group), ["aboard"]);
        heal_and_check(service, group, &members).await;
        assert_eq!(count(cid, group, "at the office"), MANY_MESSAGES);
    });
}

#[test]
fn a_running_traveller_pauses_while_a_message_waits_and_sends_it_when_an_admin_has_acted() {
    simulate_with_a_site(async |service| {
        let (members, group) = story_with(service, &["ann", "tom", "bob", "cid"], impatient()).await;
        let ([ann, tom, bob, _], group) = (&members[..], &group) else { unreachable!() };
        ann.set_member_rights(group, Rights::ADMINS_ONLY).await.unwrap();
        ann.set_role(group, bob.id(), Role::Admin).await.unwrap();
        bob.sync(group).await.unwrap();
        cut_off(service, SHIP).await;
        ann.remove(group, &[id("cid")]).await.unwrap();
        tom.sync(group).await.unwrap();
        tom.move_to(SHIP);
        let _running = [tom.start(), bob.start()];
        tom.queue(group, b"hello".into(), false).unwrap();
        sleep(Duration::from_secs(30)).await;
        let before = tom.transport.reads.load(Relaxed);
        sleep(Duration::from_secs(30)).await;
        let reads = tom.transport.reads.load(Relaxed) - before;
        assert!(reads < 100, "{reads} reads");
        bob.remove(group, &[id("cid")]).await.unwrap();
        until("Bob has the message", || count(bob, group, "hello") == 1).await;
    });
}

#[test]
fn an_edit_in_an_older_state_reaches_a_newcomer_only_if_they_have_read_the_original() {
    for (is_invited_first, ship_commits) in [(true, false), (true, true), (false, false)] {
        simulate_with_a_site(async |service| {
            let (mut members, group) = story_with(service, &["ann", "tom", "bob", "cid"], impatient()).await;
            members.push(service.open("eve", SHORE, impatient()));
            let ([_, tom, bob, cid, eve], groups) = (&members[..], handles(&members, &group)) else {
                unreachable!()
            };
            eve.publish_key_packages().await.unwrap();
            cut_off(service, SHIP).await;
            let invite = async || _ = tom.invite(&group, &[eve.id().clone()]).await.unwrap();
            match is_invited_first {
                true => invite().await,
                false => _ = tom.update(&group).await.unwrap(),
            }
            let post = say(&groups[1], "draft").await;
            if !is_invited_first {
                invite().await;
            }
            finish(eve, &group).await;
            if ship_commits {
                bob.remove(&group, &[cid.id().clone()]).await.unwrap();
            }
            tom.move_to(SHIP);
            groups[1].edit(&post, "final").await.unwrap();
            tom.flush(&group).await.unwrap();
            heal(service, &group, &members).await;
            assert!(groups[..3].iter().all(|group| shows(group, "final")));
            assert_eq!(shows(&groups[4], "final"), is_invited_first);
            assert_eq!(eve.messages(&group, 0, 10).unwrap().is_empty(), !is_invited_first);
        });
    }
}

#[test]
fn a_traveller_uses_up_no_key_of_its_own_state_after_a_restart() {
    simulate_with_a_site(async |service| {
        let (mut members, group) = story_with(service, &["ann", "tom", "bob"], impatient()).await;
        cut_off(service, SHIP).await;
        let tom = members.remove(1);
        tom.update(&group).await.unwrap();
        tom.move_to(SHIP);
        tom.send(&group, "first").await.unwrap();
        drop(tom);

        let tom = service.open("tom", SHIP, impatient());
        tom.transport.faults().lose_submissions = true;
        tom.send(&group, "second").await.unwrap_err();
        let first_try = tom.transport.faults().last_submission.parent_state_id.clone();
        assert_eq!(first_try, members[1].group(&group).unwrap().state_id.to_bytes());
    });
}
