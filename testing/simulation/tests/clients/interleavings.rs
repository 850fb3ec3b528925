//! Random interleavings of several clients' operations over a network that loses requests and answers, with clients that crash in the
//! middle of a call and start again from their state file. `CONCORDAT_SEED` is the first seed, `CONCORDAT_SEEDS` how many; 1 replays one run.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use group_log::{Content, fork::Item};
use mls_client::{Client, Error, EventKind, GroupId, NewGroup, Options, Randomness, Status};
use testbed::check::conversation::{Conversation, Order};

use crate::support::{Member, QUIET, Service, assert_agreement, id, seed, simulate_seeds};

const NAMES: [&str; 5] = ["ann", "bob", "cy", "dan", "eve"];
const ROUNDS: u64 = 14;

struct Slot {
    name: &'static str,
    client: Member,
}

#[derive(Debug, Clone)]
enum Step {
    Send(String),
    Invite(&'static str),
    Remove(&'static str),
    Update,
    /// Sends this text while the commit of a key update is on its way.
    UpdateAndSend(String),
    Sync,
    Join,
    Leave,
    Rejoin,
}

fn draw(rng: &Randomness, text: String) -> Step {
    let somebody = NAMES[rng.below(NAMES.len() as u64) as usize];
    match rng.below(100) {
        0..30 => Step::Send(text),
        30..48 => Step::Invite(somebody),
        48..56 => Step::Remove(somebody),
        56..64 => Step::Update,
        64..72 => Step::UpdateAndSend(text),
        72..80 => Step::Sync,
        80..94 => Step::Join,
        94..97 => Step::Leave,
        _ => Step::Rejoin,
    }
}

async fn act(client: &Client, group: &GroupId, step: Step) -> Result<(), Error> {
    match step {
        Step::Send(text) => client.send(group, text).await.map(drop),
        Step::Invite(name) => client.invite(group, &[id(name)]).await.map(drop),
        Step::Remove(name) => client.remove(group, &[id(name)]).await.map(drop),
        Step::Update => client.update(group).await.map(drop),
        Step::UpdateAndSend(text) => {
            let (updated, sent) = tokio::join!(client.update(group), client.send(group, text));
            updated.and(sent).map(drop)
        }
        Step::Sync => client.sync(group).await.map(drop),
        Step::Join => client.join_waiting(QUIET).await.map(drop),
        Step::Leave => client.leave(group).await,
        Step::Rejoin => client.rejoin(group).await,
    }
}

/// Failures that belong to what was tried, not to how it was done.
fn is_fair(error: &Error) -> bool {
    matches!(
        error,
        Error::NotMember(_)
            | Error::UnknownGroup
            | Error::Leaving
            | Error::CannotRemoveSelf
            | Error::Contention { .. }
            | Error::Call(_)
    )
}

/// One client's step in a round. Returns whether the client has crashed.
async fn perform(slot: &Slot, group: &GroupId, step: Step) -> bool {
    let outcome = slot.client.transport.unless_crashed(act(&slot.client, group, step.clone())).await;
    if let Some(Err(error)) = &outcome {
        assert!(is_fair(error), "{} {step:?}: {error:?}", slot.name);
    }
    outcome.is_none()
}

fn open(service: &Service, name: &'static str) -> Slot {
    Slot { name, client: service.open(name, 0, Options { one_time_key_packages: 4, ..Options::default() }) }
}

fn restart(service: &Service, Slot { name, client }: Slot) -> Slot {
    drop(client);
    open(service, name)
}

async fn scenario(service: &Service) {
    let (rng, mut slots) = (&service.rng, Vec::from(NAMES.map(|name| open(service, name))));
    for slot in &slots {
        slot.client.publish_key_packages().await.unwrap();
    }
    let mut groups = Vec::new();
    for (creator, other) in [(0, 1), (1, 2)] {
        let group = slots[creator].client.create_group(NewGroup::default()).await.unwrap();
        slots[creator].client.invite(&group, &[id(NAMES[other])]).await.unwrap();
        slots[other].client.join_waiting(QUIET).await.unwrap();
        groups.push(group);
    }

    let faults = rng.below(30);
    for round in 0..ROUNDS {
        let mut acts = Vec::new();
        for slot in &slots {
            slot.client.transport.faults().percent = faults;
            slot.client.transport.faults().crash_in = (rng.below(4) == 0).then(|| rng.below(8));
            let group = &groups[rng.below(groups.len() as u64) as usize];
            let step = draw(rng, format!("{} in round {round}", slot.name));
            acts.push(perform(slot, group, step));
        }
        let crashed = join_all(acts).await;
        let all = std::mem::take(&mut slots).into_iter().zip(crashed);
        slots = all.map(|(slot, crashed)| if crashed { restart(service, slot) } else { slot }).collect();
    }

    // The network heals, everybody starts again, and finishes what was begun.
    slots = slots.into_iter().map(|slot| restart(service, slot)).collect();
    for _ in 0..2 {
        for slot in &slots {
            finish(&slot.client, &groups).await;
        }
    }
    for group in &groups {
        check(&slots, group, service).await;
    }
}

async fn finish(client: &Client, groups: &[GroupId]) {
    let mut events = client.events();
    client.join_waiting(QUIET).await.unwrap();
    for group in groups {
        for outcome in
            [client.resume(group).await, client.sync(group).await.map(drop), client.flush(group).await]
        {
            if let Err(error) = outcome {
                assert!(is_fair(&error), "{error:?}");
            }
        }
    }
    while let Ok(event) = events.try_recv() {
        let bad = matches!(
            event.kind,
            EventKind::MessageUnreadable { .. } | EventKind::Stuck { .. } | EventKind::LogRejected { .. }
        );
        assert!(!bad, "{event:?}");
    }
}

/// All members agree, they are who they should be, and everybody has read every message exactly once.
async fn check(slots: &[Slot], group: &GroupId, service: &Service) {
    let views: BTreeMap<_, _> =
        slots.iter().filter_map(|slot| Some((slot.name, slot.client.group(group).ok()?))).collect();
    let active = |slot: &&Slot| views.get(slot.name).is_some_and(|view| view.status == Status::Active);
    let members: Vec<_> = slots.iter().filter(active).collect();
    for (name, view) in &views {
        assert!(!matches!(view.status, Status::Stuck { .. } | Status::Joining), "{name} {view:?}");
        assert!(!view.commit_pending, "{name}");
    }
    if members.is_empty() {
        return;
    }
    let clients: Vec<_> = members.iter().map(|slot| &*slot.client).collect();
    let agreed = assert_agreement(&clients, group).await;
    let names: Vec<_> = members.iter().map(|slot| slot.name.as_bytes().to_vec()).collect();
    assert_eq!(agreed.members, names, "{views:?}");

    // The log says which messages there are, and any client that has one says what is in it.
    let stored = slots.iter().flat_map(|slot| slot.client.messages(group, 0, usize::MAX).unwrap_or_default());
    let stored: BTreeMap<_, _> = stored.map(|message| (message.seq, message)).collect();
    let mut conversation = Conversation::default();
    for entry in service.log(group) {
        if matches!(entry.item, Item::Content(Content::Application { .. })) {
            let entitled = members.iter().filter(|slot| entry.epoch >= views[slot.name].joined_epoch);
            let entitled: BTreeSet<_> = entitled.map(|slot| slot.name.as_bytes().to_vec()).collect();
            match stored.get(&entry.seq) {
                Some(message) => _ = conversation.say(&message.sender, message.body.clone(), entitled),
                None => assert!(entitled.is_empty(), "nobody has read entry {}", entry.seq),
            }
        }
    }
    let verdict = conversation.check_clients(clients, group, Order::Causal);
    assert!(verdict.holds(), "{verdict}");
}

#[test]
fn nothing_is_lost_and_everybody_agrees() {
    simulate_seeds(1, seed(), 16, scenario);
}
