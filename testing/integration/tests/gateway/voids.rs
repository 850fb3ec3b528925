//! A commit that no member can process is voided, and the group goes on in the state before it.

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{
        GetGroupInfoRequest, GetHeadRequest, ReportCommitRequest, ReportCommitResponse, SubmitRequest,
    },
    log::v1::{Head, content::Content},
};
use tonic::{Code, Status};

use crate::support::{
    Client, Events, RealCluster, accepted, assert_refused, client, create_request, gateway,
    member::{Member, tampered},
    outcome, submit,
};

const GROUP: &[u8] = b"group";

async fn report(calls: &mut Client, commit_seq: u64) -> Result<ReportCommitResponse, Status> {
    let request = ReportCommitRequest { group_id: Bytes::from_static(GROUP), commit_seq };
    calls.report_commit(request).await.map(tonic::Response::into_inner)
}

fn counted(reported: u32, needed: u32) -> ReportCommitResponse {
    ReportCommitResponse { void_seq: 0, reported, needed }
}

async fn head(calls: &mut Client) -> Head {
    let request = GetHeadRequest { group_id: Bytes::from_static(GROUP), linearizable: true };
    calls.get_head(request).await.unwrap().into_inner().head.unwrap()
}

/// Alice's group with Bob and Cat.
async fn three(calls: &mut Client) -> [Member; 3] {
    let [mut alice, mut bob, mut cat] = ["alice", "bob", "cat"].map(Member::new);
    calls.create_group(create_request(alice.create(GROUP))).await.unwrap();
    let add = alice.commit(&[("bob", bob.key_package(false)), ("cat", cat.key_package(false))], &[]);
    let welcome = add.welcome.clone();
    accepted(submit(calls, add).await);
    alice.merge();
    bob.join(&welcome);
    cat.join(&welcome);
    [alice, bob, cat]
}

/// A commit whose tag is wrong, which only members see.
fn unusable(commit: SubmitRequest) -> SubmitRequest {
    let mut message = commit.message.to_vec();
    // PublicMessage ends with confirmation_tag<V> and membership_tag<V>, 33 bytes each.
    let at = message.len() - 40;
    message[at] ^= 1;
    SubmitRequest { message: message.into(), group_info: Bytes::new(), ..commit }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_goes_on_before_a_commit_that_nobody_can_process_and_its_author_comes_back() {
    let cluster = RealCluster::start().await;
    let (east, west) = (gateway(&cluster.addresses()).await, gateway(&cluster.addresses()).await);
    let [mut alices, mut bobs, mut dans] = ["alice", "bob", "dan"].map(|name| client(&east, name.as_bytes()));
    let mut cats = client(&west, b"cat");
    let [mut alice, mut bob, mut cat] = three(&mut alices).await;
    let before = head(&mut alices).await;
    let mut listening = Events::open(&mut cats, GROUP, None).await;

    let dan = Member::new("dan");
    let bad = unusable(alice.commit(&[("dan", dan.key_package(false))], &[]));
    let seq = accepted(submit(&mut alices, bad.clone()).await).seq;
    alice.merge();
    accepted(submit(&mut alices, alice.say("does anybody hear me?")).await);
    assert!(bob.is_stuck_at(&bad.message) && cat.is_stuck_at(&bad.message));

    // Whoever made it, and whoever came in by it, has no say.
    for calls in [&mut alices, &mut dans] {
        let denied = report(calls, seq).await.unwrap_err();
        assert_refused(&denied, Code::PermissionDenied, "PERMISSION_DENIED");
    }
    assert_eq!(report(&mut bobs, seq).await.unwrap(), counted(1, 2));
    assert_eq!(report(&mut bobs, seq).await.unwrap(), counted(1, 2));
    let void_seq = report(&mut cats, seq).await.unwrap().void_seq;
    assert_eq!(void_seq, seq + 2);
    assert_eq!(report(&mut bobs, seq).await.unwrap().void_seq, void_seq, "also to those who come late");

    // Everybody is told, and the group is in the state before.
    let entry = listening.entries(void_seq as usize).await.pop().unwrap();
    let Some(Content::Voided(voided)) = entry.content.unwrap().content else { panic!("the commit is void") };
    assert_eq!((voided.commit_seq, &voided.reported_by[..]), (seq, &["bob".into(), "cat".into()][..]));
    for calls in [&mut alices, &mut cats] {
        let now = head(calls).await;
        assert_eq!((now.epoch, &now.state_id, now.void_seq), (before.epoch, &before.state_id, void_seq));
    }

    // It does not come back by itself, and commits say that their authors know of it.
    let again = outcome(alices.submit(bad).await).unwrap_err();
    assert_refused(&again, Code::FailedPrecondition, "WENT_BACK");
    let update = bob.update();
    let refused = outcome(bobs.submit(update.clone()).await).unwrap_err();
    let facts = assert_refused(&refused, Code::FailedPrecondition, "WENT_BACK");
    assert_eq!(facts.metadata["after_void"], void_seq.to_string());
    // Gateways have gone back, too.
    let spoilt =
        SubmitRequest { message: tampered(&update.message), after_void: void_seq, ..Default::default() };
    for calls in [&mut bobs, &mut client(&west, b"bob")] {
        let refused = outcome(calls.submit(spoilt.clone()).await).unwrap_err();
        assert_refused(&refused, Code::InvalidArgument, "INVALID_COMMIT");
    }
    accepted(submit(&mut bobs, SubmitRequest { after_void: void_seq, ..update.clone() }).await);
    bob.merge();
    cat.process_message(&update.message);

    let request = GetGroupInfoRequest { group_id: Bytes::from_static(GROUP), for_substitute: false };
    let info = alices.get_group_info(request).await.unwrap().into_inner().group_info;
    let joining = alice.join_external(&info);
    accepted(submit(&mut alices, joining.clone()).await);
    alice.merge_if_pending();
    bob.process_message(&joining.message);
    cat.process_message(&joining.message);
    let hello = cat.say("welcome back");
    accepted(submit(&mut cats, hello.clone()).await);
    for member in [&mut alice, &mut bob] {
        assert_eq!(member.process_message(&hello.message).as_deref(), Some("welcome back"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_somebody_uses_stays_whatever_others_say() {
    let cluster = RealCluster::start().await;
    let gateway = gateway(&cluster.addresses()).await;
    let [mut alices, mut bobs, mut cats] =
        ["alice", "bob", "cat"].map(|name| client(&gateway, name.as_bytes()));
    let [mut alice, _, mut cat] = three(&mut alices).await;
    let update = alice.update();
    let seq = accepted(submit(&mut alices, update.clone()).await).seq;
    assert_eq!(report(&mut bobs, seq).await.unwrap(), counted(1, 2));
    cat.process_message(&update.message);
    accepted(submit(&mut cats, cat.say("it works")).await);
    for calls in [&mut bobs, &mut cats] {
        let refused = report(calls, seq).await.unwrap_err();
        assert_refused(&refused, Code::FailedPrecondition, "NOT_VOIDABLE");
    }
    for wrong in [0, 1, seq + 1, seq + 9] {
        let refused = report(&mut bobs, wrong).await.unwrap_err();
        assert_refused(&refused, Code::InvalidArgument, "MALFORMED");
    }
}
