//! No client brings an invalid public key into a group, and a group that has one is still validated.

use bytes::Bytes;
use concordat_proto::gateway::v1::{SubmitRequest, UploadKeyPackagesRequest};
use group_log::{ClientId, Commit, Content, Decision, GroupId, Submission};
use testbed::key_package::ForgedKeyPackage;
use tonic::{Code, Status};

use crate::support::{
    accepted, assert_refused, client, create_request,
    fake::FakeCluster,
    gateway,
    member::{Member, forged},
    pair, submit,
};

const GROUP: &[u8] = b"group";

/// A KeyPackage whose leaf has a key of small order.
pub fn with_invalid_key(client: &str) -> Bytes {
    ForgedKeyPackage { encryption_key: vec![0; 32], ..ForgedKeyPackage::new(client) }.encode()
}

#[track_caller]
pub fn assert_names_the_key(error: &Status, reason: &str) {
    assert_refused(error, Code::InvalidArgument, reason);
    assert!(error.message().contains("valid public key"), "{error}");
}

#[tokio::test]
async fn an_invalid_key_is_refused_in_every_request() {
    let cluster = FakeCluster::start(1).await;
    let gateway = gateway(&cluster.addresses()).await;
    let (mut calls, package) = (client(&gateway, b"alice"), with_invalid_key("mal"));
    let upload = UploadKeyPackagesRequest { key_packages: vec![package.clone()], replace: false };
    assert_names_the_key(
        &client(&gateway, b"mal").upload_key_packages(upload).await.unwrap_err(),
        "MALFORMED",
    );

    let (mut alice, mut bob) = pair(&mut calls, GROUP).await;
    assert_names_the_key(&calls.submit(alice.propose_add(&package)).await.unwrap_err(), "MALFORMED");
    let add = [("mal", package)];
    assert_names_the_key(&calls.submit(alice.commit(&add, &[])).await.unwrap_err(), "INVALID_COMMIT");
    alice.abandon();

    // A commit that refers to a SelfRemove cannot be verified.
    let leave = bob.leave();
    alice.process_message(&leave.message);
    accepted(submit(&mut client(&gateway, b"bob"), leave).await);
    assert_names_the_key(&calls.submit(alice.commit(&add, &[])).await.unwrap_err(), "INVALID_COMMIT");
    alice.abandon();

    let honest = alice.update();
    let mut info = honest.group_info.to_vec();
    let key = info.windows(4).rposition(|header| header == [0, 4, 33, 32]).unwrap() + 4;
    info[key..key + 32].fill(0);
    let without_external_pub = SubmitRequest { group_info: info.into(), ..honest.clone() };
    assert_names_the_key(&calls.submit(without_external_pub).await.unwrap_err(), "MALFORMED");
    accepted(submit(&mut calls, honest).await);

    let mut creator = Member::new("alice");
    creator.create(b"another");
    creator.commit(&add, &[]);
    creator.merge();
    let create = create_request(creator.group_info(true));
    assert_names_the_key(&calls.create_group(create).await.unwrap_err(), "MALFORMED");
}

#[tokio::test]
async fn a_group_whose_log_has_an_invalid_key_is_still_validated_and_can_remove_it() {
    for has_group_info in [true, false] {
        let cluster = FakeCluster::start(1).await;
        let gateway = gateway(&cluster.addresses()).await;
        let mut calls = client(&gateway, b"alice");
        let (mut alice, _) = pair(&mut calls, GROUP).await;
        let add = alice.commit(&[("mal", with_invalid_key("mal"))], &[]);
        alice.merge();
        let group_info = if has_group_info { add.group_info } else { Bytes::new() };
        let commit =
            Commit { message: add.message, welcome: Bytes::new(), group_info, recipients: Vec::new() };
        let submission = Submission {
            group_id: GroupId::new(GROUP).unwrap(),
            author: ClientId::new("alice").unwrap(),
            epoch: 1,
            parent_state_id: None,
            content: Content::Commit(commit),
        };
        cluster.set(|state| {
            assert!(matches!(state.logs.get_mut(GROUP).unwrap().apply(&submission), Decision::Accepted(_)));
        });

        let (removal, restarted) =
            (alice.commit(&[], &[2]), crate::support::gateway(&cluster.addresses()).await);
        for at in [&gateway, &restarted] {
            let unsigned = SubmitRequest { message: forged(&removal.message), ..SubmitRequest::default() };
            let error = client(at, b"alice").submit(unsigned).await.unwrap_err();
            assert_refused(&error, Code::InvalidArgument, "INVALID_COMMIT");
        }
        accepted(submit(&mut calls, removal).await);
    }
}
