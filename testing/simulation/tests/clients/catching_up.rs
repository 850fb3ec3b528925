//! `App::sync` reads only the groups that have changed, and still applies everything from before the call.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use concordat_proto::gateway::v1::{GetLogEndsRequest, ReadEntriesRequest, SubmitRequest};
use group_log::{Content, Cursor, Entry, GroupKind};
use mls_client::{GroupId, NewGroup, Status, Transport};

use crate::{
    branches::story::{at_three_sites, story},
    events::app,
    support::{Member, Service, gather, group_of, id, simulate, texts},
};

/// Ann and Bob in three groups of each kind.
async fn six_groups(service: &Service) -> ([Member; 2], Vec<GroupId>) {
    let (members, mut groups) = (["ann", "bob"].map(|name| service.client(name)), Vec::new());
    for kind in [GroupKind::Mls, GroupKind::Demls].repeat(3) {
        let group = gather(&members, NewGroup { kind, ..NewGroup::default() }).await;
        if kind == GroupKind::Demls {
            service.stable(&group).await;
        }
        groups.push(group);
    }
    sync(&members[1]).await;
    (members, groups)
}

/// Returns the number of `ReadEntries` calls.
async fn sync(member: &Member) -> usize {
    let before = member.transport.reads.load(Relaxed);
    app(member).sync().await.unwrap();
    member.transport.reads.load(Relaxed) - before
}

#[test]
fn a_sync_reads_the_groups_that_have_changed_on_one_stream() {
    simulate(async |service| {
        let ([ann, bob], groups) = six_groups(service).await;
        assert_eq!(sync(&bob).await, 0);
        for group in &groups[..4] {
            ann.send(group, "news").await.unwrap();
        }
        let streams = bob.transport.listens.load(Relaxed);
        assert_eq!((sync(&bob).await, bob.transport.listens.load(Relaxed)), (0, streams + 1));
        assert!(groups[..4].iter().all(|group| texts(&bob, group).len() == 1));
    });
}

#[test]
fn a_sync_reads_every_group_at_an_older_gateway() {
    simulate(async |service| {
        let ([ann, bob], groups) = six_groups(service).await;
        bob.transport.faults().old_gateway = true;
        ann.send(&groups[0], "news").await.unwrap();
        assert_eq!(sync(&bob).await, groups.len());
        assert_eq!(texts(&bob, &groups[0]).len(), 1);
    });
}

#[test]
fn a_sync_leaves_the_backlog_to_the_stream_unless_that_stalls() {
    simulate(async |service| {
        let ([ann, bob], groups) = six_groups(service).await;
        for (round, (pause_ms, reads)) in [(600, 0), (3_600_000, 2)].into_iter().enumerate() {
            for group in groups[..2].iter().cycle().take(10) {
                ann.send(group, "news").await.unwrap();
            }
            bob.transport.faults().entry_pause = Duration::from_millis(pause_ms);
            let running = bob.start();
            assert_eq!(sync(&bob).await, reads);
            assert!(groups[..2].iter().all(|group| texts(&bob, group).len() == 5 * (round + 1)));
            running.stop().await;
        }
    });
}

#[test]
fn only_members_get_the_end_of_a_log_and_a_removed_one_learns_of_its_removal() {
    simulate(async |service| {
        let ([ann, bob], groups) = six_groups(service).await;
        for group in &groups[..2] {
            ann.remove(group, &[id("bob")]).await.unwrap();
        }
        let group_ids =
            groups[..3].iter().map(GroupId::to_bytes).chain(["unknown".into(), "".into()]).collect();
        let request = GetLogEndsRequest { group_ids };
        for (name, expected) in [("ann", vec![0, 1, 2]), ("bob", vec![2]), ("eve", vec![])] {
            let ends = service.transport(name, 0).get_log_ends(request.clone()).await.unwrap().ends;
            assert_eq!(Vec::from_iter((0..5).filter(|n| ends[*n] != Default::default())), expected, "{name}");
        }
        sync(&bob).await;
        assert!(groups[..2].iter().all(|group| matches!(bob.group(group).unwrap().status, Status::Left(_))));
    });
}

#[test]
fn a_restored_log_of_the_same_length_is_not_taken_for_the_known_one() {
    simulate(async |service| {
        let (members, group) = group_of(service, &["ann", "bob"]).await;
        service.back_up().await;
        members[1].send(&group, "lost").await.unwrap();
        sync(&members[1]).await;
        let length = service.log(&group).len();
        service.restore().await;
        members[0].send(&group, "in its place").await.unwrap();
        assert_eq!(service.log(&group).len(), length);
        assert!(sync(&members[1]).await > 0);
    });
}

#[test]
fn a_sync_brings_the_messages_of_a_branch() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy"]).await;
        service.split(&[0, 1, 1], Some(0)).await;
        members[2].move_to(1);
        members[1].send(&group, "on a branch").await.unwrap();
        sync(&members[2]).await;
        assert!(texts(&members[2], &group).last().unwrap().contains("on a branch"));
    });
}

#[test]
fn a_batch_that_ends_with_an_unreadable_message_loses_nothing() {
    simulate(async |service| {
        let (members, group) = group_of(service, &["ann", "bob"]).await;
        let [ann, bob] = &members[..] else { unreachable!() };
        ann.send(&group, "one").await.unwrap();
        let seq = ann.send(&group, "two").await.unwrap().seq - 1;
        let cursor = Some(Cursor::Canonical { seq, chain: None }.into());
        let read =
            ReadEntriesRequest { group_id: group.to_bytes(), cursor, max_entries: 1, linearizable: true };
        let entry =
            Entry::try_from(ann.transport.read_entries(read).await.unwrap().entries.remove(0)).unwrap();
        let Content::Application { message } = entry.content else { panic!("no message") };
        let mut garbled = message.to_vec();
        *garbled.last_mut().unwrap() ^= 1;
        ann.transport.submit(SubmitRequest { message: garbled.into(), ..Default::default() }).await.unwrap();
        assert_eq!(bob.sync(&group).await.unwrap().seq, seq + 2);
        assert_eq!(texts(bob, &group), ["one", "two"]);
    });
}

#[test]
fn a_sync_returns_while_a_stranger_keeps_inviting() {
    for is_running in [false, true] {
        simulate(async |service| {
            let (members, _) = group_of(service, &["ann", "bob"]).await;
            let (bob, eve) = (app(&members[1]), service.client("eve"));
            if is_running {
                bob.run();
            }
            let invite = async {
                for _ in 0..40 {
                    let group = eve.create_group(NewGroup::default()).await.unwrap();
                    eve.invite(&group, &[id("bob")]).await.unwrap();
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            };
            tokio::select! {
                biased;
                () = invite => panic!("the sync has outlasted the invitations"),
                synced = bob.sync() => synced.unwrap(),
            }
        });
    }
}
