//! A group ends with a ReInit (RFC 9420 section 11.2) that a member on another library commits. Clients of this one follow it into the
//! next group by themselves.

use std::time::Duration;

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{
        BeginGroupRequest, ClaimKeyPackageRequest, CreateGroupRequest, ReadEntriesRequest, SubmitRequest,
        gateway_client::GatewayClient, submit_response::Outcome,
    },
    log::v1::{GroupKind, WelcomeRecipient, content::Content},
};
use mls_client::{Client, ClientId, GroupId, GrpcTransport, Status, Transport};
use mls_rs::{
    CipherSuite, CipherSuiteProvider, CryptoProvider, ExtensionList, Group, MlsMessage, ProtocolVersion,
    client_builder::MlsConfig,
    group::ReceivedMessage,
    identity::{
        SigningIdentity,
        basic::{BasicCredential, BasicIdentityProvider},
    },
};
use mls_rs_crypto_rustcrypto::RustCryptoProvider;
use ordering_service::dev::{DevCluster, scratch};
use tokio::time::{sleep, timeout};
use tonic::{Request, metadata::MetadataValue};

use crate::{DEADLINE, client, id, start_gateway};

const SUITE: CipherSuite = CipherSuite::CURVE25519_AES128;

pub(crate) fn person(name: &str) -> mls_rs::Client<impl MlsConfig> {
    let crypto = RustCryptoProvider::default();
    let (secret, public) = crypto.cipher_suite_provider(SUITE).unwrap().signature_key_generate().unwrap();
    let credential = BasicCredential::new(name.as_bytes().to_vec()).into_credential();
    mls_rs::Client::builder()
        .identity_provider(BasicIdentityProvider)
        .crypto_provider(crypto)
        .signing_identity(SigningIdentity::new(credential, public), secret, SUITE)
        .build()
}

pub(crate) fn bytes(message: &MlsMessage) -> Bytes {
    message.to_bytes().unwrap().into()
}

pub(crate) fn create<C: MlsConfig>(group: &Group<C>) -> CreateGroupRequest {
    let info = group.group_info_message_allowing_ext_commit(true).unwrap();
    CreateGroupRequest {
        group_info: bytes(&info),
        kind: GroupKind::Mls.into(),
        policy: None,
        ..Default::default()
    }
}

/// A KeyPackage of `client`, and how a Welcome is addressed to it.
pub(crate) async fn key_package(calls: &dyn Transport, client: &ClientId) -> (MlsMessage, WelcomeRecipient) {
    let request = ClaimKeyPackageRequest { client_id: client.to_bytes(), ..Default::default() };
    let claimed = calls.claim_key_package(request).await.unwrap().key_package.unwrap();
    let package = MlsMessage::from_bytes(&claimed.key_package).unwrap();
    (package, WelcomeRecipient { client_id: client.to_bytes(), key_package_ref: claimed.key_package_ref })
}

async fn until_in(client: &Client, group: &GroupId, status: Status) {
    let wait = async {
        while client.group(group).map(|view| view.status).ok().as_ref() != Some(&status) {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(DEADLINE, wait).await.unwrap_or_else(|_| panic!("never {status:?}: {:?}", client.group(group)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_follows_its_group_into_the_one_that_a_reinit_names() {
    let folder = scratch().unwrap();
    let cluster = DevCluster::start(&folder, 3, 2).await.unwrap();
    let gateway = start_gateway(&cluster, true).await;
    let url = format!("http://{}", gateway.address());
    let [alices_id, bobs_id] = ["alice", "bob"].map(id);
    let [first, next] = ["the first", "the next"].map(|name| GroupId::new(name).unwrap());

    let bob = client("bob", &gateway);
    let running = bob.start();
    bob.publish_key_packages().await.unwrap();

    let calls = GrpcTransport::new(&url, &alices_id).unwrap();
    let (alice, none) = (person("alice"), ExtensionList::new);
    let mut group = alice.create_group_with_id(first.to_bytes().to_vec(), none(), none(), None).unwrap();
    calls.create_group(create(&group)).await.unwrap();
    let (package, recipient) = key_package(&calls, &bobs_id).await;
    let add = group.commit_builder().add_member(package).unwrap().build().unwrap();
    group.apply_pending_commit().unwrap();
    let request = SubmitRequest {
        message: bytes(&add.commit_message),
        welcome: bytes(&add.welcome_messages[0]),
        group_info: create(&group).group_info,
        recipients: vec![recipient],
        ..SubmitRequest::default()
    };
    assert!(matches!(calls.submit(request).await.unwrap(), Outcome::Accepted(_)));
    until_in(&bob, &first, Status::Active).await;

    let version = ProtocolVersion::MLS_10;
    let last = group.commit_builder().reinit(Some(next.to_bytes().to_vec()), version, SUITE, none()).unwrap();
    let message = bytes(&last.build().unwrap().commit_message);
    let request = SubmitRequest { message, ..SubmitRequest::default() };
    assert!(matches!(calls.submit(request).await.unwrap(), Outcome::Accepted(_)));
    group.apply_pending_commit().unwrap();
    until_in(&bob, &first, Status::Closed).await;

    let (package, recipient) = key_package(&calls, &bobs_id).await;
    let (mut group, welcomes) =
        group.get_reinit_client(None, None).unwrap().commit(vec![package], none(), None).unwrap();
    let mut request = Request::new(BeginGroupRequest {
        create: Some(create(&group)),
        welcome: bytes(&welcomes[0]),
        recipients: vec![recipient],
    });
    let caller = MetadataValue::from_bytes(alices_id.as_bytes());
    request.metadata_mut().insert_bin("concordat-client-bin", caller);
    GatewayClient::connect(url).await.unwrap().begin_group(request).await.unwrap();
    until_in(&bob, &next, Status::Active).await;
    bob.send(&next, "here we are").await.unwrap();

    let request = ReadEntriesRequest { group_id: next.to_bytes(), linearizable: true, ..Default::default() };
    let mut said = Vec::new();
    for entry in calls.read_entries(request).await.unwrap().entries {
        let message = match entry.content.unwrap().content.unwrap() {
            Content::Commit(commit) => commit.message,
            Content::Application(application) => application.message,
            _ => continue,
        };
        let received = group.process_incoming_message(MlsMessage::from_bytes(&message).unwrap()).unwrap();
        if let ReceivedMessage::ApplicationMessage(message) = received {
            said.push(message.data().to_vec());
        }
    }
    assert_eq!(said, [b"here we are"]);
    running.stop().await;
    gateway.stop().await;
    cluster.stop().await;
}
