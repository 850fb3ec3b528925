//! Members write while the network splits, and while they move between its parts.
//!
//! Invariant: in the end all members show one order, in which every message follows all that its sender had read or written.
//! `CONCORDAT_SEED` is the first seed, and `CONCORDAT_SEEDS` how many.

use std::{collections::BTreeMap, time::Duration};

use mls_client::{GroupId, Options, Role, app::App};
use tokio::time::sleep;

use crate::{
    branches::story::{at_three_sites, heal_and_check, is_fair, story, story_with},
    support::{
        DATA_SHARD, Member, QUIET, SITES, Service, impatient, seed, simulate_seeds,
        simulate_seeds_with_a_site, texts, until,
    },
    timelines::{self, handles, running},
};

const SEEDS: u64 = 8;
/// Messages during each split.
const STEPS: usize = 8;
const NEWCOMER: &str = "eve";

fn name(member: &Member) -> String {
    String::from_utf8(member.id().as_bytes().to_vec()).unwrap()
}

fn shown(member: &Member, group: &GroupId) -> Vec<String> {
    let page = member.page(group, None, usize::MAX).unwrap();
    page.into_iter().map(|message| String::from_utf8(message.body).unwrap()).collect()
}

struct Written {
    sender: String,
    /// What the sender had read or written before.
    predecessors: Vec<String>,
    /// A gateway may have accepted a copy without the sender's knowledge.
    has_failed: bool,
}

/// All messages, by their texts.
#[derive(Default)]
struct Conversation(BTreeMap<String, Written>);

impl Conversation {
    async fn send(&mut self, member: &Member, group: &GroupId) {
        let (text, sender) = (self.0.len().to_string(), name(member));
        let waiting = member.waiting(group).unwrap().into_iter();
        let waiting = waiting.map(|message| String::from_utf8(message.body).unwrap());
        let predecessors = texts(member, group).into_iter().chain(waiting).collect();
        let sent = member.send(group, text.clone()).await;
        println!("{sender} sends {text}: {:?}", sent.as_ref().map_err(ToString::to_string));
        assert!(sent.as_ref().err().is_none_or(is_fair), "{sent:?}");
        self.0.insert(text, Written { sender, predecessors, has_failed: sent.is_err() });
    }

    fn check(&self, members: &[Member], group: &GroupId, options: &Options) {
        let order = shown(&members[0], group);
        let places: BTreeMap<_, _> = order.iter().zip(0..).collect();
        assert!(places.keys().copied().eq(self.0.keys()) && order.len() == places.len(), "{order:?}");
        for (text, Written { sender, predecessors, .. }) in &self.0 {
            // With private handshakes, a member can upload only its own messages.
            let counts =
                |earlier: &&String| !options.private_handshakes || self.0[*earlier].sender == *sender;
            let overtaken = predecessors.iter().filter(counts).find(|earlier| places[earlier] > places[text]);
            assert_eq!(overtaken, None, "{text} comes first in {order:?}");
        }
        for member in members {
            let (mut own, mut expected) = (shown(member, group), order.clone());
            if name(member) == NEWCOMER {
                // She may have been unable to read the first copy.
                own.retain(|text| !self.0[text].has_failed);
                expected.retain(|text| own.contains(text));
            }
            assert_eq!(own, expected, "{}", name(member));
        }
    }
}

/// The parts that the gateways are in, and the part that has the quorum.
type Split = ([u8; SITES], Option<u8>);

/// Gateways leave one by one, so that their logs differ in length, and return one by one. In between, those that are away may meet.
fn splits(draw: impl Fn(usize) -> usize) -> Vec<Split> {
    let one_away = || ([[0, 1, 0], [0, 0, 2]][draw(2)], Some(0));
    let quorum = (draw(3) > 0).then_some(0);
    let mut splits = vec![one_away(), ([0, 1, 2], quorum), ([0, 1, 2], quorum)];
    splits.extend((draw(2) == 0).then_some(([0, 1, 1], quorum)));
    splits.push(one_away());
    splits
}

async fn wander(service: &Service, has_site: bool) {
    let draw = |choices: usize| service.rng.below(choices as u64) as usize;
    let options = Options { private_handshakes: draw(4) == 0, ..impatient() };
    let (mut members, group) = story_with(service, &["ann", "bob", "cy", "dan"], options.clone()).await;
    let (group, mut conversation) = (&group, Conversation::default());
    for member in &members {
        member.sync(group).await.unwrap();
    }
    let running = Vec::from_iter((draw(3) == 0).then(|| members[1].start()));
    println!("private handshakes: {}, Bob runs: {}", options.private_handshakes, !running.is_empty());
    let (mut is_site_connected, mut invitee) = (has_site, None);
    for (round, (parts, quorum)) in splits(draw).into_iter().enumerate() {
        if round == 1 && draw(2) == 0 {
            println!("Eve joins");
            let eve = service.open(NEWCOMER, 0, options.clone());
            eve.publish_key_packages().await.unwrap();
            members[0].move_to(0);
            let invited = members[0].invite(group, &[eve.id().clone()]).await;
            assert!(invited.as_ref().err().is_none_or(is_fair), "{invited:?}");
            match eve.join_waiting(QUIET).await.unwrap().is_empty() {
                true => invitee = Some(eve),
                false => members.push(eve),
            }
        }
        println!("the parts are {parts:?}, and the quorum is in {quorum:?}");
        service.split(&parts, quorum).await;
        if parts[SITES - 1] != 0 && std::mem::take(&mut is_site_connected) {
            // A site takes longer to give up on its line.
            sleep(Duration::from_secs(60)).await;
        }
        for _ in 0..STEPS {
            let member = &members[draw(members.len())];
            if draw(3) == 0 {
                let place = draw(SITES);
                println!("{} moves to {place}", name(member));
                member.move_to(place);
            }
            if draw(3) > 0 {
                println!("{} reads: {:?}", name(member), member.sync(group).await.map(|view| view.seq));
            }
            if draw(6) == 0 {
                println!("{} rotates keys: {:?}", name(member), member.update(group).await.ok());
            }
            member.transport.faults().lose_answer = draw(12) == 0;
            conversation.send(member, group).await;
            member.transport.faults().lose_answer = false;
        }
    }
    for running in running {
        running.stop().await;
    }
    members.extend(invitee);
    heal_and_check(service, group, &members).await;
    conversation.check(&members, group, &options);
}

#[test]
fn no_message_overtakes_what_its_sender_had_read_between_ordinary_gateways() {
    simulate_seeds(SITES as u64, seed(), SEEDS, async |service| wander(service, false).await);
}

#[test]
fn no_message_overtakes_what_its_sender_had_read_with_a_site() {
    simulate_seeds_with_a_site(seed(), SEEDS, async |service| wander(service, true).await);
}

#[test]
fn a_newcomer_who_moves_does_not_put_a_message_before_one_that_she_cannot_read() {
    at_three_sites(async |service| {
        let (mut members, group) = story(service, &["ann", "bob", "cy"]).await;
        let (eve, group) = (service.open(NEWCOMER, 1, impatient()), &group);
        eve.publish_key_packages().await.unwrap();
        service.split(&[0, 0, 2], Some(0)).await;
        let [ann, _, cy] = &members[..] else { unreachable!() };
        cy.send(group, "first").await.unwrap();
        ann.invite(group, &[eve.id().clone()]).await.unwrap();
        eve.join_waiting(QUIET).await.unwrap();
        service.split(&[0, 1, 2], Some(0)).await;
        cy.move_to(1);
        cy.sync(group).await.unwrap();
        cy.send(group, "second").await.unwrap();
        eve.sync(group).await.unwrap();
        eve.move_to(0);
        eve.send(group, "answer").await.unwrap();
        members.push(eve);
        heal_and_check(service, group, &members).await;
        assert_eq!(shown(&members[3], group), ["second", "answer"]);
        for member in &members[..3] {
            assert_eq!(shown(member, group), ["first", "second", "answer"], "{}", name(member));
        }
    });
}

/// Dan carries a backlog to a gateway that lacks its state, and that gateway returns first.
async fn carry_backlog(service: &Service, messages: usize) {
    let (members, group) = story(service, &["ann", "bob", "cy", "dan"]).await;
    let ([ann, bob, cy, dan], group) = (&members[..], &group) else { unreachable!() };
    service.split(&[0, 1, 0], Some(0)).await;
    cy.update(group).await.unwrap();
    service.split(&[0, 1, 2], Some(0)).await;
    let mut said = Vec::from_iter((0..messages).map(|number| number.to_string()));
    for text in &said {
        cy.send(group, text.clone()).await.unwrap();
    }
    dan.sync(group).await.unwrap();
    dan.move_to(1);
    for (member, text) in [(dan, "answer"), (dan, "more"), (bob, "thanks")] {
        member.sync(group).await.unwrap();
        member.send(group, text).await.unwrap();
        said.push(text.into());
    }
    let lists = messages.div_ceil(8192) as u64;
    assert_eq!(bob.group(group).unwrap().epoch, ann.group(group).unwrap().epoch + lists);
    service.split(&[0, 0, 2], Some(0)).await;
    ann.sync(group).await.unwrap();
    assert_eq!(shown(ann, group), said[messages..]);
    heal_and_check(service, group, &members).await;
    for member in &members {
        assert!(shown(member, group) == said, "{}", name(member));
    }
}

#[test]
fn a_backlog_takes_its_place_before_an_answer_that_reached_the_log_first() {
    at_three_sites(async |service| carry_backlog(service, 3).await);
}

#[test]
fn a_backlog_that_needs_two_lists_takes_its_place_too() {
    at_three_sites(async |service| carry_backlog(service, 8200).await);
}

#[test]
fn a_backlog_that_arrives_before_a_read_answer_is_unread_until_one_device_reads_it() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy", "dan"]).await;
        let ([ann, _, cy, dan], group) = (&members[..], &group) else { unreachable!() };
        let apps = [running(service, "eve;device=1", 0).await, running(service, "eve;device=2", 0).await];
        ann.invite(group, &apps.each_ref().map(|app| app.client().id().clone())).await.unwrap();
        service.stable(group).await;
        service.split(&[0, 1, 0], Some(0)).await;
        cy.update(group).await.unwrap();
        service.split(&[0, 1, 2], Some(0)).await;
        cy.send(group, "question").await.unwrap();
        dan.sync(group).await.unwrap();
        dan.move_to(1);
        dan.send(group, "answer").await.unwrap();

        let unread = |app: &App| app.conversations().unwrap().iter().map(|of| of.unread).sum::<u32>();
        let mut to_read = "the answer";
        for parts in [[0, 0, 2], [0, 0, 0]] {
            service.split(&parts, Some(0)).await;
            // Time for the earlier position to be applied again.
            sleep(Duration::from_secs(10)).await;
            for app in &apps {
                app.sync().await.unwrap();
            }
            assert_eq!(apps.each_ref().map(unread), [1, 1], "{to_read}");
            apps[0].handle(group.into()).mark_read(None).unwrap();
            until("the other device follows", || apps.each_ref().map(unread) == [0, 0]).await;
            to_read = "the question";
        }
        assert_eq!(timelines::texts(&apps[1].handle(group.into())), ["question", "answer"]);
    });
}

#[test]
fn a_ban_does_not_overtake_a_post_at_a_gateway_with_competing_branches() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy", "dan"]).await;
        let ([ann, bob, cy, dan], group) = (&members[..], &group) else { unreachable!() };
        ann.set_role(group, dan.id(), Role::Admin).await.unwrap();
        service.stable(group).await;
        service.split(&[0, 1, 2], Some(0)).await;
        for member in [bob, cy, dan] {
            member.sync(group).await.unwrap();
            member.update(group).await.unwrap();
        }
        bob.move_to(2);
        bob.sync(group).await.unwrap();
        cy.send(group, "before the ban").await.unwrap();
        dan.sync(group).await.unwrap();
        dan.set_role(group, cy.id(), Role::Banned).await.unwrap();
        service.split(&[0, 1, 0], Some(0)).await;
        heal_and_check(service, group, &members).await;
        assert_eq!(ann.group(group).unwrap().members.len(), 3);
        assert_eq!(timelines::texts(&handles(&members, group)[0]), ["before the ban"]);
    });
}

#[test]
fn a_member_who_withholds_messages_uploads_the_proposal_that_its_commit_needs() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy", "dan", "fay"]).await;
        let ([_, bob, cy, dan, fay], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 1, 0], Some(0)).await;
        cy.send(group, "in the log").await.unwrap();
        service.split(&[0, 1, 2], Some(0)).await;
        cy.send(group, "question").await.unwrap();
        fay.leave(group).await.unwrap();
        dan.sync(group).await.unwrap();
        dan.move_to(1);
        dan.send(group, "answer").await.unwrap();
        bob.sync(group).await.unwrap();
        assert_eq!(shown(bob, group), ["answer"]);
        service.split(&[0, 0, 2], Some(0)).await;
        heal_and_check(service, group, &members).await;
        assert_eq!(shown(bob, group), ["in the log", "question", "answer"]);
    });
}

#[test]
fn competing_branches_with_many_commits_wait_for_an_idle_gateway_only_once() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy"]).await;
        let ([_, bob, cy], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 1, 2], Some(0)).await;
        let mut said = Vec::new();
        for _ in 0..10 {
            for (member, place) in [(bob, 1), (cy, 2)] {
                member.move_to(place);
                member.update(group).await.unwrap();
                // Bob carries his branch to Cy's gateway.
                member.move_to(2);
                member.sync(group).await.unwrap();
                said.push(said.len().to_string());
                member.send(group, said.last().unwrap().clone()).await.unwrap();
                member.move_to(place);
                member.sync(group).await.unwrap();
            }
        }
        service.split(&[0, 1, 0], Some(0)).await;
        // One deadline of ten seconds, and the further rounds.
        sleep(Duration::from_secs(13)).await;
        members[0].sync(group).await.unwrap();
        assert_eq!(shown(&members[0], group), said);
        assert!(service.shard(DATA_SHARD).fork_state(group.as_bytes()).unwrap().collections > 3);
    });
}
