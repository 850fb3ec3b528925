//! Clients at work in the background: they join, follow, reconnect, and do what they owe, by themselves.

use futures::future::join_all;
use mls_client::{Client, EventKind, GroupId, LeftReason, NewGroup, Status};

use crate::support::{id, impatient, seed, simulate, simulate_seeds, texts, until};

fn in_group(client: &Client, group: &GroupId) -> bool {
    client.group(group).is_ok_and(|view| view.status == Status::Active)
}

#[test]
fn everybody_commits_and_talks_at_once_over_a_bad_network() {
    simulate_seeds(1, seed(), 2, async |service| {
        let names = ["ann", "bob", "cy", "dan", "eve", "fay"];
        let clients = names.map(|name| service.client(name));
        // Half of them follow the group with `Subscribe`, the others with `Listen`.
        clients.iter().step_by(2).for_each(|client| client.transport.faults().old_gateway = true);
        let running: Vec<_> = clients.iter().map(|client| client.start()).collect();
        join_all(clients.iter().map(|client| client.publish_key_packages())).await;
        clients.iter().for_each(|client| client.transport.faults().percent = 15);

        let group = clients[0].create_group(NewGroup::default()).await.unwrap();
        // Ann invites some, and those who have come invite the others, while everybody talks and renews keys.
        clients[0].invite(&group, &[id("bob"), id("cy")]).await.unwrap();
        until("bob and cy are in", || clients[..3].iter().all(|client| in_group(client, &group))).await;
        let work = clients[..3].iter().zip(&names[3..]).map(|(client, friend)| {
            let group = group.clone();
            async move {
                client.invite(&group, &[id(friend)]).await.unwrap();
                for n in 0..3 {
                    client.update(&group).await.unwrap();
                    client.send(&group, format!("{n} from {:?}", client.id().to_bytes())).await.unwrap();
                }
            }
        });
        join_all(work).await;
        until("all are in", || clients.iter().all(|client| in_group(client, &group))).await;
        clients[5].send(&group, "the end").await.unwrap();

        let head = service.log(&group).last().unwrap().seq;
        let views = || clients.iter().map(|client| client.group(&group).unwrap()).collect::<Vec<_>>();
        until("all have the whole log", || views().iter().all(|view| view.seq >= head)).await;
        let views = views();
        for view in &views {
            assert_eq!(view.epoch_authenticator, views[0].epoch_authenticator);
            assert_eq!(view.members, names.map(|name| name.as_bytes().to_vec()));
        }
        for client in &clients[..3] {
            assert_eq!(texts(client, &group).len(), 10, "{:?}", client.id().to_bytes());
            assert_eq!(client.counters().messages_unreadable, 0);
            assert_eq!(client.counters().messages_sent, 3);
        }
        assert!(clients.iter().any(|client| client.counters().calls_retried > 0));
        assert!(clients.iter().all(|client| client.counters().ordering_latency.len() < 64));
        for running in running {
            running.stop().await;
        }
    });
}

#[test]
fn a_running_member_commits_that_another_wants_to_leave() {
    simulate(async |service| {
        let (ann, bob) = (service.client("ann"), service.client("bob"));
        let _running = [ann.start(), bob.start()];
        bob.publish_key_packages().await.unwrap();
        let mut events = bob.events();
        let group = ann.create_group(NewGroup::default()).await.unwrap();
        ann.invite(&group, &[id("bob")]).await.unwrap();
        until("bob is in", || in_group(&bob, &group)).await;
        bob.leave(&group).await.unwrap();
        let left = async {
            loop {
                if let EventKind::Left { reason } = events.recv().await.unwrap().kind {
                    return reason;
                }
            }
        };
        assert_eq!(left.await, LeftReason::Left);
        until("ann is alone", || ann.group(&group).unwrap().members == [b"ann".to_vec()]).await;
    });
}

#[test]
fn what_was_begun_without_a_gateway_is_finished_when_it_is_back() {
    simulate(async |service| {
        let ann = service.open("ann", 0, impatient());
        let group = ann.create_group(NewGroup::default()).await.unwrap();
        ann.transport.faults().percent = 100;
        assert!(ann.update(&group).await.unwrap_err().is_temporary());
        assert!(ann.send(&group, "later").await.unwrap_err().is_temporary());
        assert!(ann.group(&group).unwrap().commit_pending);
        ann.transport.faults().percent = 0;
        let _running = ann.start();
        until("all is done", || {
            let view = ann.group(&group).unwrap();
            !view.commit_pending && view.outbox == 0 && view.epoch == 1
        })
        .await;
        assert_eq!(texts(&ann, &group), ["later"]);
    });
}

#[test]
fn an_expired_token_costs_no_message_and_no_commit() {
    // What the first answer would have been is drawn: the commit is in the log, or never arrived.
    simulate_seeds(1, 1, 8, async |service| {
        let ann = service.open("ann", 0, impatient());
        let group = ann.create_group(NewGroup::default()).await.unwrap();
        ann.transport.faults().percent = 100;
        ann.update(&group).await.unwrap_err();
        ann.transport.faults().percent = 0;

        ann.transport.faults().expired = true;
        ann.resume(&group).await.unwrap_err();
        ann.send(&group, "hello").await.unwrap_err();
        ann.flush(&group).await.unwrap_err();
        ann.transport.faults().expired = false;

        ann.resume(&group).await.unwrap();
        ann.flush(&group).await.unwrap();
        assert_eq!(texts(&ann, &group), ["hello"]);
        let view = ann.group(&group).unwrap();
        assert_eq!((&view.status, view.epoch), (&Status::Active, 1));
    });
}
