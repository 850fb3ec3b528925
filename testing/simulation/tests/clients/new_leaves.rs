//! A commit can replace a member's leaf, as after a restore. Between that commit and its Welcome, the member can still write.

use std::time::Duration;

use mls_client::{
    Change,
    app::{ErrorReason, GroupStatus, Invitations, NewGroup},
};
use tokio::time::timeout;

use crate::{
    broken_groups::open,
    support::{id, simulate, until},
    timeline_rules::KINDS,
    timelines::texts,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Then {
    Sends,
    PostsAndFlushes,
    PostsAndStarts,
    /// The Welcome is not in the inbox.
    IsOut,
}

#[test]
fn a_member_writes_while_its_leaf_is_replaced() {
    simulate(async |service| {
        let ways = [Then::Sends, Then::PostsAndFlushes, Then::PostsAndStarts, Then::IsOut];
        let (ann, _) = open(service, "ann", Invitations::Accept).await;
        for (number, (kind, then)) in
            KINDS.into_iter().flat_map(|kind| ways.map(|then| (kind, then))).enumerate()
        {
            let (name, case) = (format!("bob{number}"), format!("{kind:?} {then:?}"));
            let (bob, transport) = open(service, &name, Invitations::Accept).await;
            let anns = ann
                .create(NewGroup { kind, members: vec![name.clone()], ..NewGroup::default() })
                .await
                .unwrap();
            bob.sync().await.unwrap();
            let (bobs, group) = (bob.handle(anns.id().clone()), bob.client().group_ids().unwrap().remove(0));
            ann.client().commit(&group, Change::new().remove(id(&name)).invite(id(&name))).await.unwrap();

            // Bob reads the commit, and his call is cancelled while it waits for the inbox.
            transport.faults().stream_delay = Duration::from_secs(3);
            assert!(timeout(Duration::from_secs(1), bobs.sync()).await.is_err(), "{case}");
            transport.faults().stream_delay = Duration::ZERO;
            transport.faults().far.hides_welcomes = then == Then::IsOut;
            // Until the Welcome is read, the new leaf may be that of another device with the same name.
            assert_eq!(bobs.state().unwrap().status, GroupStatus::Removed, "{case}");

            if then == Then::Sends {
                bobs.send("hello").await.unwrap();
            } else {
                let post = bobs.post("hello").await.unwrap();
                match then {
                    Then::PostsAndFlushes => bobs.flush().await.unwrap(),
                    _ => bob.start().await.unwrap(),
                }
                until(&case, || bobs.waiting().unwrap().is_empty()).await;
                let failure = bobs.item(&post).unwrap().unwrap().failure.map(|failure| failure.reason);
                assert_eq!(failure, (then == Then::IsOut).then_some(ErrorReason::NotAMember), "{case}");
            }
            anns.sync().await.unwrap();
            let (status, read) = (bobs.state().unwrap().status, texts(&anns));
            match then {
                Then::IsOut => assert_eq!((status, read), (GroupStatus::Removed, vec![]), "{case}"),
                _ => assert_eq!((status, read), (GroupStatus::Member, vec!["hello".to_owned()]), "{case}"),
            }
            bob.stop().await;
        }
    });
}
