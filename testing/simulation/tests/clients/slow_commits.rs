//! What a client does while its commit waits for a response.

use std::{sync::Arc, time::Duration};

use mls_client::{
    Change, Client, GroupKind, NewGroup, Security, Status,
    app::{App, Delivery, NewFile, Settings},
    dimls::remote::Remote,
};
use tokio::time::{Instant, sleep, timeout};

use crate::support::{QUIET, assert_agreement, gather, id, impatient, simulate, texts, until};

const KINDS: [GroupKind; 2] = [GroupKind::Mls, GroupKind::Demls];
const SLOW: Duration = Duration::from_secs(5);
const MOMENT: Duration = Duration::from_millis(500);
const DELAYS: [(Duration, Duration); 2] = [(SLOW, Duration::ZERO), (Duration::ZERO, SLOW)];

#[test]
fn a_message_does_not_wait_for_its_senders_key_update() {
    simulate(async |service| {
        let all = ["ann", "bob"].map(|name| service.client(name));
        let [ann, bob] = &all;
        for (kind, delays) in KINDS.into_iter().flat_map(|kind| DELAYS.map(|delays| (kind, delays))) {
            for is_running in [false, true] {
                println!("{kind:?}, {delays:?}, running: {is_running}");
                let group = &gather(&all, NewGroup { kind, ..NewGroup::default() }).await;
                let epoch = ann.group(group).unwrap().epoch;
                let running = is_running.then(|| ann.start());
                ann.transport.faults().commit_delays = delays;
                let (updated, ()) = tokio::join!(ann.update(group), async {
                    sleep(MOMENT).await;
                    timeout(MOMENT, ann.send(group, "sent")).await.unwrap().unwrap();
                    ann.queue(group, "queued".into(), false).unwrap();
                    if is_running {
                        sleep(MOMENT).await;
                    } else {
                        timeout(MOMENT, ann.flush(group)).await.unwrap().unwrap();
                    }
                    bob.sync(group).await.unwrap();
                    assert_eq!(texts(bob, group), ["sent", "queued"]);
                });
                updated.unwrap();
                ann.transport.faults().commit_delays = Default::default();
                assert_eq!(assert_agreement(&[ann, bob], group).await.epoch, epoch + 1);
                assert_eq!(texts(ann, group), ["sent", "queued"]);
                if let Some(running) = running {
                    running.stop().await;
                }
            }
        }
    });
}

#[test]
fn a_queued_message_does_not_wait_for_a_commit_that_the_background_task_submits() {
    simulate(async |service| {
        let all = ["ann", "bob"].map(|name| service.open(name, 0, impatient()));
        let ([ann, bob], ground) = (&all, service.world.ground());
        let network = Arc::clone(ground.caller.network());
        let remote = Remote::over(network, &ground.gateways[0], ann.id(), &Security::default()).unwrap();
        let app = App::new(Client::clone(ann), remote, Settings::default()).unwrap();
        for kind in KINDS {
            let group = &gather(&all, NewGroup { kind, ..NewGroup::default() }).await;
            let epoch = ann.group(group).unwrap().epoch;
            ann.transport.faults().lose_submissions = true;
            ann.update(group).await.unwrap_err();
            ann.transport.faults().lose_submissions = false;
            ann.transport.faults().commit_delays = DELAYS[0];
            let running = ann.start();
            sleep(MOMENT).await;
            ann.queue(group, "queued".into(), false).unwrap();
            sleep(MOMENT).await;
            assert_eq!(bob.sync(group).await.unwrap().epoch, epoch);
            assert_eq!(texts(bob, group), ["queued"]);
            let posts = app.handle(group.into());
            let with_file = posts.post_files("", vec![NewFile::new("file", "", "")]).await.unwrap();
            sleep(MOMENT).await;
            assert_eq!(posts.item(&with_file).unwrap().unwrap().delivery, Delivery::Sent);
            until("the commit is accepted", || ann.group(group).unwrap().epoch == epoch + 1).await;
            running.stop().await;
            ann.transport.faults().commit_delays = Default::default();
        }
    });
}

#[test]
fn a_message_waits_for_its_senders_removal_and_invitation() {
    simulate(async |service| {
        let all = ["ann", "mal"].map(|name| service.client(name));
        let ([ann, mal], zoe) = (&all, service.client("zoe"));
        zoe.publish_key_packages().await.unwrap();
        for kind in KINDS {
            ann.transport.faults().commit_delays = Default::default();
            let group = &gather(&all, NewGroup { kind, ..NewGroup::default() }).await;
            ann.transport.faults().commit_delays = DELAYS[0];
            for change in [Change::new().remove(id("mal")), Change::new().invite(id("zoe"))] {
                let epoch = ann.group(group).unwrap().epoch;
                let (committed, sent) = tokio::join!(ann.commit(group, change), async {
                    sleep(MOMENT).await;
                    ann.send(group, "afterwards").await
                });
                committed.unwrap();
                assert_eq!(sent.unwrap().epoch, epoch + 1);
            }
            assert!(matches!(mal.sync(group).await.unwrap().status, Status::Left(_)));
            assert!(texts(mal, group).is_empty());
        }
    });
}

#[test]
fn a_queued_message_reaches_everybody_who_was_invited_before_it() {
    simulate(async |service| {
        let ann = service.open("ann", 0, impatient());
        let invitees = ["yan", "zoe"].map(|name| service.client(name));
        for invitee in &invitees {
            invitee.publish_key_packages().await.unwrap();
        }
        for (kind, delays) in KINDS.into_iter().flat_map(|kind| DELAYS.map(|delays| (kind, delays))) {
            let group = &ann.create_group(NewGroup { kind, ..NewGroup::default() }).await.unwrap();
            ann.transport.faults().is_offline = true;
            for invitee in &invitees {
                ann.invite(group, &[invitee.id().clone()]).await.unwrap_err();
            }
            ann.queue(group, "welcome".into(), false).unwrap();
            ann.transport.faults().is_offline = false;
            ann.transport.faults().commit_delays = delays;
            let running = ann.start();
            sleep(3 * SLOW).await;
            for invitee in &invitees {
                invitee.join_waiting(QUIET).await.unwrap();
                invitee.sync(group).await.unwrap();
                assert_eq!(texts(invitee, group), ["welcome"], "{kind:?}, {delays:?}");
            }
            running.stop().await;
            ann.transport.faults().commit_delays = Default::default();
        }
    });
}

#[test]
fn a_change_that_waits_for_a_cancelled_call_goes_on() {
    simulate(async |service| {
        let all = ["ann", "bob"].map(|name| service.client(name));
        let [ann, bob] = &all;
        for kind in KINDS {
            let group = &gather(&all, NewGroup { kind, ..NewGroup::default() }).await;
            ann.transport.faults().commit_delays = DELAYS[0];
            let begun = Instant::now();
            let (cancelled, resumed) = tokio::join!(timeout(2 * MOMENT, ann.update(group)), async {
                sleep(MOMENT).await;
                ann.transport.faults().commit_delays = Default::default();
                ann.resume(group).await
            });
            assert!(cancelled.is_err());
            resumed.unwrap();
            assert!((2 * MOMENT..SLOW).contains(&begun.elapsed()), "{:?}", begun.elapsed());
            assert!(!assert_agreement(&[ann, bob], group).await.commit_pending);
        }
    });
}
