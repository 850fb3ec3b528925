//! A group that is reinitialized (RFC 9420 section 11.2) ends, and one other follows it. With members on mls-rs, which can do that, and one
//! on OpenMLS, which can only see it.

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{
        BeginGroupRequest, GetGroupInfoRequest, GetHeadRequest, SubmitRequest, WatchWelcomesRequest,
    },
    log::v1::{Application, PendingWelcome, WelcomeRecipient},
};
use mls_rs::{
    CipherSuite, CipherSuiteProvider, Client as MlsClient, CryptoProvider, ExtensionList, Group, MlsMessage,
    ProtocolVersion,
    client_builder::MlsConfig,
    group::{CommitEffect, ReceivedMessage},
    identity::{
        SigningIdentity,
        basic::{BasicCredential, BasicIdentityProvider},
    },
};
use mls_rs_crypto_rustcrypto::RustCryptoProvider;
use tonic::Code;

use crate::support::{
    Client, Events, RealCluster, accepted, assert_refused, client, create_request, gateway, member::Member,
    outcome, soon, submit, superseded,
};

const GROUP: &[u8] = b"the first";
const NEXT: &[u8] = b"the next";
const SUITE: CipherSuite = CipherSuite::CURVE25519_AES128;

fn person(name: &str) -> MlsClient<impl MlsConfig> {
    let crypto = RustCryptoProvider::default();
    let (secret, public) = crypto.cipher_suite_provider(SUITE).unwrap().signature_key_generate().unwrap();
    let credential = BasicCredential::new(name.as_bytes().to_vec()).into_credential();
    MlsClient::builder()
        .identity_provider(BasicIdentityProvider)
        .crypto_provider(crypto)
        .signing_identity(SigningIdentity::new(credential, public), secret, SUITE)
        .build()
}

fn bytes(message: &MlsMessage) -> Bytes {
    message.to_bytes().unwrap().into()
}

fn reference(key_package: &MlsMessage) -> Bytes {
    let crypto = RustCryptoProvider::default();
    let suite = crypto.cipher_suite_provider(SUITE).unwrap();
    key_package.key_package_reference(&suite).unwrap().unwrap().to_vec().into()
}

fn recipient(name: &'static str, key_package: &MlsMessage) -> WelcomeRecipient {
    WelcomeRecipient { client_id: name.into(), key_package_ref: reference(key_package) }
}

fn info<C: MlsConfig>(group: &Group<C>) -> Bytes {
    bytes(&group.group_info_message_allowing_ext_commit(true).unwrap())
}

/// A commit that ends the group for the one named `next`.
fn last_commit<C: MlsConfig>(group: &mut Group<C>, next: &[u8]) -> SubmitRequest {
    let (version, none) = (ProtocolVersion::MLS_10, ExtensionList::new());
    let commit = group.commit_builder().reinit(Some(next.to_vec()), version, SUITE, none).unwrap();
    SubmitRequest { message: bytes(&commit.build().unwrap().commit_message), ..SubmitRequest::default() }
}

async fn welcome(calls: &mut Client) -> PendingWelcome {
    let mut inbox = calls.watch_welcomes(WatchWelcomesRequest { cursor: None }).await.unwrap().into_inner();
    soon("a Welcome", inbox.message()).await.unwrap().unwrap().welcome.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_ends_with_a_reinit_and_one_other_follows_it() {
    let cluster = RealCluster::start().await;
    let gateway = gateway(&cluster.addresses()).await;
    let [mut alices, mut bobs, mut cats] =
        ["alice", "bob", "cat"].map(|name| client(&gateway, name.as_bytes()));
    let ((alice, bob), mut cat) = ((person("alice"), person("bob")), Member::new("cat"));
    let none = ExtensionList::new;

    let mut alices_group = alice.create_group_with_id(GROUP.to_vec(), none(), none(), None).unwrap();
    alices.create_group(create_request(info(&alices_group))).await.unwrap();
    let bobs_package = bob.generate_key_package_message(none(), none(), None).unwrap();
    let cats_package = MlsMessage::from_bytes(&cat.key_package(false)).unwrap();
    let add = alices_group.commit_builder().add_member(bobs_package.clone()).unwrap();
    let add = add.add_member(cats_package.clone()).unwrap().build().unwrap();
    alices_group.apply_pending_commit().unwrap();
    let request = SubmitRequest {
        message: bytes(&add.commit_message),
        welcome: bytes(&add.welcome_messages[0]),
        group_info: info(&alices_group),
        recipients: vec![recipient("bob", &bobs_package), recipient("cat", &cats_package)],
        ..SubmitRequest::default()
    };
    accepted(submit(&mut alices, request).await);
    let (mut bobs_group, _) = bob.join_group(None, &add.welcome_messages[0], None).unwrap();
    cat.join(&bytes(&add.welcome_messages[0]));

    // Another group has that name: too late to find out when this one has ended.
    let taken = last_commit(&mut alices_group, GROUP);
    let refused = outcome(alices.submit(taken).await).unwrap_err();
    assert_refused(&refused, Code::AlreadyExists, "GROUP_EXISTS");
    alices_group.clear_pending_commit();

    let (bobs_own, cats_update) = (last_commit(&mut bobs_group, b"bob's idea"), cat.update());
    cat.abandon();
    bobs_group.clear_pending_commit();
    let last = last_commit(&mut alices_group, NEXT);
    let seq = accepted(submit(&mut alices, last.clone()).await).seq;
    let entries = Events::open(&mut bobs, GROUP, None).await.entries(seq as usize).await;
    let head = GetHeadRequest { group_id: Bytes::from_static(GROUP), linearizable: true };
    let head = bobs.get_head(head).await.unwrap().into_inner().head.unwrap();
    assert_eq!((head.seq, entries.last().unwrap().ends_group, head.closed), (seq, true, true));

    // Whoever was slower learns the winner, and nobody goes on.
    assert_eq!(superseded(submit(&mut bobs, bobs_own).await).winner.unwrap().seq, seq);
    assert_eq!(superseded(submit(&mut cats, cats_update).await).winner.unwrap().seq, seq);
    let hello = cat.say("is anybody there?");
    cat.process_message(&last.message);
    for late in [hello, cat.say("is anybody here?"), cat.update()] {
        let refused = outcome(cats.submit(late).await).unwrap_err();
        assert_refused(&refused, Code::FailedPrecondition, "GROUP_CLOSED");
    }
    assert_eq!(accepted(submit(&mut alices, last.clone()).await).seq, seq, "the same answer again");

    alices_group.apply_pending_commit().unwrap();
    let last = MlsMessage::from_bytes(&last.message).unwrap();
    let ReceivedMessage::Commit(commit) = bobs_group.process_incoming_message(last).unwrap() else {
        panic!("expected a commit")
    };
    assert!(matches!(commit.effect, CommitEffect::ReInit(_)));

    // Its id is not for whoever hears of it first.
    let squat = create_request(Member::new("mallory").create(NEXT));
    let refused = client(&gateway, b"mallory").create_group(squat).await.unwrap_err();
    assert_refused(&refused, Code::AlreadyExists, "GROUP_EXISTS");

    // Both are ready to begin the next group. One of them does.
    let (alices_next, bobs_next) = (
        alices_group.get_reinit_client(None, None).unwrap(),
        bobs_group.clone().get_reinit_client(None, None).unwrap(),
    );
    let (alices_package, bobs_package) =
        (alices_next.generate_key_package(None).unwrap(), bobs_next.generate_key_package(None).unwrap());
    let cats_package = MlsMessage::from_bytes(&cat.key_package(false)).unwrap();
    let begin = |name, package: &MlsMessage, (group, welcomes): (Group<_>, Vec<MlsMessage>)| {
        let request = BeginGroupRequest {
            create: Some(create_request(info(&group))),
            welcome: bytes(&welcomes[0]),
            recipients: vec![recipient(name, package), recipient("cat", &cats_package)],
        };
        (group, request)
    };
    let packages = vec![bobs_package.clone(), cats_package.clone()];
    let (alices_group, first) =
        begin("bob", &bobs_package, alices_next.commit(packages, none(), None).unwrap());
    let strangers = vec![recipient("dan", &bobs_package), recipient("cat", &cats_package)];
    let wrong = BeginGroupRequest { recipients: strangers, ..first.clone() };
    assert_refused(&alices.begin_group(wrong).await.unwrap_err(), Code::InvalidArgument, "MALFORMED");
    for _ in 0..2 {
        let begun = alices.begin_group(first.clone()).await.unwrap().into_inner().accepted.unwrap();
        assert_eq!((begun.seq, begun.epoch), (1, 1));
    }
    let packages = vec![alices_package.clone(), cats_package.clone()];
    let bobs_next_again = bobs_group.get_reinit_client(None, None).unwrap();
    let (_, second) =
        begin("alice", &alices_package, bobs_next_again.commit(packages, none(), None).unwrap());
    let refused = bobs.begin_group(second).await.unwrap_err();
    assert_refused(&refused, Code::AlreadyExists, "GROUP_EXISTS");

    let invitation = welcome(&mut bobs).await;
    assert_eq!((&invitation.group_id[..], invitation.seq, invitation.epoch), (NEXT, 1, 1));
    let invitation = MlsMessage::from_bytes(&invitation.welcome).unwrap();
    let (mut bobs_group, _) = bobs_next.join(&invitation, None, None).unwrap();
    assert_eq!(
        bobs_group.epoch_authenticator().unwrap().as_bytes(),
        alices_group.epoch_authenticator().unwrap().as_bytes()
    );

    // OpenMLS cannot join by a Welcome that builds on another group, so it comes in by a commit of its own.
    let request = GetGroupInfoRequest { group_id: NEXT.into(), for_substitute: false };
    let joining = cat.join_external(&cats.get_group_info(request).await.unwrap().into_inner().group_info);
    accepted(submit(&mut cats, joining.clone()).await);
    cat.merge_if_pending();
    bobs_group.process_incoming_message(MlsMessage::from_bytes(&joining.message).unwrap()).unwrap();
    let hello = bytes(&bobs_group.encrypt_application_message(b"here we are", Vec::new()).unwrap());
    accepted(submit(&mut bobs, SubmitRequest { message: hello.clone(), ..SubmitRequest::default() }).await);
    assert_eq!(cat.process_message(&hello).as_deref(), Some("here we are"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_for_one_member_alone_is_ordered_like_any_other() {
    let cluster = RealCluster::start().await;
    let gateway = gateway(&cluster.addresses()).await;
    let (mut alice, mut calls) = (Member::new("alice"), client(&gateway, b"alice"));
    calls.create_group(create_request(alice.create(GROUP))).await.unwrap();
    // draft-ietf-mls-targeted-messages: group, epoch, recipient, authenticated data, data of the sender, ciphertext.
    let targeted = |epoch: u8| {
        let mut message = vec![0, 1, 0, 6, GROUP.len() as u8];
        message.extend(GROUP);
        message.extend([0, 0, 0, 0, 0, 0, 0, epoch, 0, 0, 0, 0, 0, 2, 7, 7, 3, 7, 7, 7]);
        Bytes::from(message)
    };
    let request = |message| SubmitRequest { message, ..SubmitRequest::default() };
    let seq = accepted(submit(&mut calls, request(targeted(0))).await).seq;
    let entries = Events::open(&mut calls, GROUP, None).await.entries(seq as usize).await;
    let carried = entries[seq as usize - 1].content.clone().unwrap().content.unwrap();
    let expected = Application { message: targeted(0) };
    assert_eq!(carried, concordat_proto::log::v1::content::Content::Application(expected));
    let refused = outcome(calls.submit(request(targeted(1))).await).unwrap_err();
    assert_refused(&refused, Code::FailedPrecondition, "EPOCH_AHEAD");
}
