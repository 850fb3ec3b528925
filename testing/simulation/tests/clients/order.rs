//! Members write while the network splits, and while they move between its parts.
//!
//! Invariant: in the end all members show one order, in which every message follows all that its sender had read or written.
//! `CONCORDAT_SEED` is the first seed, and `CONCORDAT_SEEDS` how many.

use std::{borrow::Cow, collections::BTreeMap, time::Duration};

use mls_client::GroupId;
use tokio::time::sleep;

use crate::{
    branches::story::{heal_and_check, is_fair, story},
    support::{Member, SITES, Service, seed, simulate_seeds, simulate_seeds_with_a_site, texts},
};

const SEEDS: u64 = 8;
/// Messages during each split.
const STEPS: usize = 8;

fn name(member: &Member) -> Cow<'_, str> {
    String::from_utf8_lossy(member.id().as_bytes())
}

fn shown(member: &Member, group: &GroupId) -> Vec<String> {
    let page = member.page(group, None, usize::MAX).unwrap();
    page.into_iter().map(|message| String::from_utf8(message.body).unwrap()).collect()
}

/// What the sender of each message had read or written before it.
#[derive(Default)]
struct Predecessors(BTreeMap<String, Vec<String>>);

impl Predecessors {
    async fn send(&mut self, member: &Member, group: &GroupId) {
        let text = self.0.len().to_string();
        let waiting = member.waiting(group).unwrap().into_iter();
        let waiting = waiting.map(|message| String::from_utf8(message.body).unwrap());
        self.0.insert(text.clone(), texts(member, group).into_iter().chain(waiting).collect());
        let sent = member.send(group, text.clone()).await;
        println!("{} sends {text}: {sent:?}", name(member));
        assert!(sent.as_ref().err().is_none_or(is_fair), "{sent:?}");
    }

    fn check(&self, members: &[Member], group: &GroupId) {
        let order = shown(&members[0], group);
        let places: BTreeMap<_, _> = order.iter().zip(0..).collect();
        assert!(places.keys().copied().eq(self.0.keys()) && order.len() == places.len(), "{order:?}");
        for (text, earlier) in &self.0 {
            let overtaken = earlier.iter().find(|earlier| places[earlier] > places[text]);
            assert_eq!(overtaken, None, "{text} comes first in {order:?}");
        }
        for member in members {
            assert_eq!(shown(member, group), order, "{}", name(member));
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
    let (members, group) = story(service, &["ann", "bob", "cy", "dan"]).await;
    let (group, mut predecessors) = (&group, Predecessors::default());
    let draw = |choices: usize| service.rng.below(choices as u64) as usize;
    for member in &members {
        member.sync(group).await.unwrap();
    }
    let mut is_site_connected = has_site;
    for (parts, quorum) in splits(draw) {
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
                println!("{} rotates keys: {:?}", name(member), member.update(group).await);
            }
            predecessors.send(member, group).await;
        }
    }
    heal_and_check(service, group, &members).await;
    predecessors.check(&members, group);
}

#[test]
fn no_message_overtakes_what_its_sender_had_read_between_ordinary_gateways() {
    simulate_seeds(SITES as u64, seed(), SEEDS, async |service| wander(service, false).await);
}

#[test]
fn no_message_overtakes_what_its_sender_had_read_with_a_site() {
    simulate_seeds_with_a_site(seed(), SEEDS, async |service| wander(service, true).await);
}
