//! What a client does not believe: strangers' Welcomes, names in leaves, and states or unsigned entries from a gateway.

use std::{sync::Arc, time::Duration};

use concordat_proto::gateway::v1::{SubmitRequest, UploadKeyPackagesRequest, submit_response::Outcome};
use mls_client::{
    Client, EventKind, GroupId, GroupKind, GrpcTransport, NewGroup, Notice, Options, Policy, Randomness,
    Status, Transport,
};
use mls_rs::ExtensionList;
use testbed::key_package::ForgedKeyPackage;

use crate::{
    id,
    service::{KINDS, Service, group_of, join, read},
    successor::{bytes, create, key_package, person},
    until,
};

fn new_keys(client: &Client, group: &GroupId) -> Vec<(Vec<u8>, Vec<u8>)> {
    let new_key = |notice| match notice {
        Notice::KeyChanged { member, signature_key } => Some((member, signature_key)),
        _ => None,
    };
    client.notices(group).unwrap().into_iter().filter_map(new_key).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invitations_that_cannot_be_used_block_none_behind_them() {
    let service = Service::start().await;
    let (ann, bob) = (service.client("ann").await, service.client("bob").await);
    let taken_back = ann.create_group(NewGroup::default()).await.unwrap();
    ann.invite(&taken_back, &[id("bob")]).await.unwrap();
    ann.send(&taken_back, "wrong number").await.unwrap();
    ann.remove(&taken_back, &[id("bob")]).await.unwrap();

    // A Welcome that does not decrypt, and no GroupInfo to join by instead.
    let (calls, none) = (service.transport("mal"), ExtensionList::new);
    let mut mals = person("mal").create_group_with_id(b"mal's".to_vec(), none(), none(), None).unwrap();
    calls.create_group(create(&mals)).await.unwrap();
    let (package, recipient) = key_package(&*calls, &id("bob")).await;
    let add = mals.commit_builder().add_member(package).unwrap().build().unwrap();
    let mut welcome = bytes(&add.welcome_messages[0]).to_vec();
    *welcome.last_mut().unwrap() ^= 1;
    let (message, recipients) = (bytes(&add.commit_message), vec![recipient]);
    let request = SubmitRequest { message, welcome: welcome.into(), recipients, ..SubmitRequest::default() };
    assert!(matches!(calls.submit(request).await.unwrap(), Outcome::Accepted(_)));

    let mut events = bob.events();
    group_of(GroupKind::Mls, &ann, &[&bob]).await;
    let unusable: Vec<_> = std::iter::from_fn(|| events.try_recv().ok())
        .filter(|event| matches!(event.kind, EventKind::WelcomeUnusable { .. }))
        .map(|event| event.group)
        .collect();
    assert_eq!(unusable, [GroupId::new("mal's").unwrap()]);
    assert!(matches!(bob.group(&taken_back).unwrap().status, Status::Left(_)));
    assert_eq!(read(&bob, &taken_back).await, ["ann: wrong number"]);
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_invitation_of_a_client_with_a_grease_extension_fails_with_its_name_and_the_reason() {
    let service = Service::start().await;
    let (ann, mut in_leaf, mut in_package) =
        (service.client("ann").await, ForgedKeyPackage::new("bob"), ForgedKeyPackage::new("cy"));
    in_leaf.leaf_extensions.push(0x3a3a);
    in_package.extensions.push(0x3a3a);
    for (name, package) in [("bob", in_leaf), ("cy", in_package)] {
        let upload = UploadKeyPackagesRequest { key_packages: vec![package.encode()], replace: false };
        service.transport(name).upload_key_packages(upload).await.unwrap();
        for kind in KINDS {
            let group = ann.create_group(NewGroup { kind, ..NewGroup::default() }).await.unwrap();
            let error = ann.invite(&group, &[id(name)]).await.unwrap_err().to_string();
            assert!(error.contains("GREASE extension 0x3a3a") && error.ends_with(name), "{error}");
        }
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_invitation_of_a_client_with_an_x509_credential_fails_for_that_reason() {
    let service = Service::start().await;
    let (ann, mut subject) = (service.client("ann").await, rcgen::CertificateParams::default());
    subject.distinguished_name.push(rcgen::DnType::CommonName, "bob");
    let certificate = Some(subject.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().der().to_vec());
    let package = ForgedKeyPackage { certificate, ..ForgedKeyPackage::new("bob") };
    let upload = UploadKeyPackagesRequest { key_packages: vec![package.encode()], replace: false };
    service.transport("bob").upload_key_packages(upload).await.unwrap();
    for kind in KINDS {
        let group = ann.create_group(NewGroup { kind, ..NewGroup::default() }).await.unwrap();
        let error = ann.invite(&group, &[id("bob")]).await.unwrap_err().to_string();
        assert!(error.contains("X.509") && error.ends_with("bob"), "{error}");
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn words_are_shown_under_a_name_only_if_that_client_submitted_them() {
    let service = Service::start().await;
    let (bob, mal) = (service.client("bob").await, service.client("mal").await);
    for kind in KINDS {
        let ann = service.client("ann").await;
        let group = group_of(kind, &ann, &[&bob, &mal]).await;
        ann.send(&group, "good morning").await.unwrap();
        drop(ann);
        // Whoever has the keys of a leaf called ann, and a token of its own.
        let twin = service.open(service.store("ann", "ann"), "mal", Options::default());
        twin.send(&group, "pay the bill").await.unwrap();
        let mut events = bob.events();
        assert_eq!(read(&bob, &group).await, ["ann: good morning"], "{kind:?}");
        let mut told = std::iter::from_fn(|| events.try_recv().ok());
        assert!(
            told.any(|e| matches!(e.kind, EventKind::MessageUnreadable { author, .. } if author == b"mal"))
        );
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_key_under_a_known_name_is_told_to_all_and_kept() {
    let service = Service::start().await;
    for (n, (kind, is_invited)) in
        KINDS.into_iter().flat_map(|kind| [(kind, true), (kind, false)]).enumerate()
    {
        let ann = service.device(&format!("ann-{n}"), "ann").await;
        let old = service.device(&format!("old-{n}"), "bob").await;
        let group = group_of(kind, &ann, &[&old]).await;
        old.update(&group).await.unwrap();
        ann.sync(&group).await.unwrap();
        assert_eq!(ann.notices(&group).unwrap(), [], "an update keeps the signature key");
        let new = service.device(&format!("new-{n}"), "bob").await;
        if is_invited {
            ann.invite(&group, &[id("bob")]).await.unwrap();
            join(&new, &group).await;
        } else {
            new.rejoin(&group).await.unwrap();
        }
        let expected = [(b"bob".to_vec(), new.identity().unwrap().signature_key().to_vec())];
        for member in [&ann, &old] {
            member.sync(&group).await.unwrap();
            assert_eq!(new_keys(member, &group), expected, "{kind:?}, {is_invited}, {member:?}");
            assert_eq!(member.take_new_notices().unwrap().len(), 1);
            assert_eq!(member.take_new_notices().unwrap(), []);
        }
        drop(old);
        let old = service.open(service.store(&format!("old-{n}"), "bob"), "bob", Options::default());
        assert_eq!(new_keys(&old, &group), expected);
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_does_not_resync_into_a_group_that_was_made_up_under_the_same_id() {
    let (real, forger) = (Service::start().await, Service::start().await);
    let (ann, false_ann) = (real.client("ann").await, forger.client("ann").await);
    for kind in KINDS {
        let bob = real.client("bob").await;
        let group = group_of(kind, &ann, &[&bob]).await;
        let held = bob.sync(&group).await.unwrap();
        drop(bob);
        let bob = forger.open(real.store("bob", "bob"), "bob", Options::default());
        bob.publish_key_packages().await.unwrap();
        false_ann
            .create_group(NewGroup { id: Some(group.clone()), kind, ..NewGroup::default() })
            .await
            .unwrap();
        false_ann.invite(&group, &[id("bob")]).await.unwrap();
        false_ann.update(&group).await.unwrap();
        // By the Welcome that waits, then by the GroupInfo.
        assert!(bob.send(&group, "a secret").await.is_err_and(|error| error.is_foreign_state()), "{kind:?}");
        assert!(bob.rejoin(&group).await.is_err_and(|error| error.is_foreign_state()));
        assert_eq!(bob.join_waiting(Duration::from_millis(500)).await.unwrap(), []);
        assert_eq!(bob.group(&group).unwrap().epoch_authenticator, held.epoch_authenticator);
        assert_eq!(read(&false_ann, &group).await, [""; 0]);
        drop(bob);
        real.client("bob").await.flush(&group).await.unwrap();
        assert_eq!(read(&ann, &group).await, ["bob: a secret"]);
    }
    real.stop().await;
    forger.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_unsigned_entries_do_to_keys_is_told() {
    let service = Service::start().await;
    let (ann, bob, cy) =
        (service.client("ann").await, service.client("bob").await, service.client("cy").await);
    let group = group_of(GroupKind::Mls, &ann, &[&bob]).await;
    for past_epochs in [2, 60] {
        ann.set_policy(&group, Policy { past_epochs, ..Policy::default() }).await.unwrap();
    }
    ann.invite(&group, &[id("cy")]).await.unwrap();
    join(&cy, &group).await;
    ann.close_group(&group).await.unwrap();
    for member in [&bob, &cy] {
        member.sync(&group).await.unwrap();
        let expected = [Notice::KeysKeptLonger { past_epochs: 60 }, Notice::Closed { by: b"ann".to_vec() }];
        assert_eq!(member.notices(&group).unwrap(), expected);
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_has_asked_to_leave_and_is_invited_is_a_member_again() {
    let service = Service::start().await;
    let (ann, bob) = (service.client("ann").await, service.client("bob").await);
    for kind in KINDS {
        let group = group_of(kind, &ann, &[&bob]).await;
        bob.leave(&group).await.unwrap();
        ann.invite(&group, &[id("bob")]).await.unwrap();
        // The commit comes first, and the Welcome after it.
        assert!(matches!(bob.sync(&group).await.unwrap().status, Status::Left(_)));
        join(&bob, &group).await;
        bob.send(&group, "by mistake").await.unwrap();
        assert_eq!(read(&ann, &group).await, ["bob: by mistake"]);
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invitation_that_failed_in_an_outage_is_made_later_unless_it_was_withdrawn() {
    let service = Service::start().await;
    let (ann, bob) = (service.client("ann").await, service.client("bob").await);
    let _cy = service.client("cy").await;
    let group = ann.create_group(NewGroup::default()).await.unwrap();
    drop(ann);
    let closed = testbed::Ports::new().take().unwrap();
    let nowhere = Arc::new(GrpcTransport::new(&format!("http://{closed}"), &id("ann")).unwrap());
    let options = Options { patience: Duration::ZERO, ..Options::default() };
    let ann = Client::new(service.store("ann", "ann"), nowhere, options, Randomness::from_os()).unwrap();
    assert!(ann.invite(&group, &[id("bob"), id("cy")]).await.unwrap_err().is_temporary());
    assert!(ann.remove(&group, &[id("cy")]).await.unwrap_err().is_temporary());
    drop(ann);
    let ann = service.client("ann").await;
    let running = ann.start();
    join(&bob, &group).await;
    until("ann has read her commit", || ann.group(&group).unwrap().members.len() > 1).await;
    assert_eq!(ann.group(&group).unwrap().members, [b"ann".to_vec(), b"bob".to_vec()]);
    running.stop().await;
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_was_removed_in_an_outage_is_out_before_the_next_message() {
    let service = Service::start().await;
    let (bob, mal) = (service.client("bob").await, service.client("mal").await);
    for kind in KINDS {
        let group = group_of(kind, &service.client("ann").await, &[&bob, &mal]).await;
        let closed = testbed::Ports::new().take().unwrap();
        let nowhere = Arc::new(GrpcTransport::new(&format!("http://{closed}"), &id("ann")).unwrap());
        let options = Options { patience: Duration::ZERO, ..Options::default() };
        let ann = Client::new(service.store("ann", "ann"), nowhere, options, Randomness::from_os()).unwrap();
        assert!(ann.remove(&group, &[id("mal")]).await.unwrap_err().is_temporary());
        drop(ann);
        mal.update(&group).await.unwrap();
        service.client("ann").await.send(&group, "my new address").await.unwrap();
        assert_eq!(read(&bob, &group).await, ["ann: my new address"]);
        assert_eq!(read(&mal, &group).await, Vec::<String>::new());
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_with_private_handshakes_uses_public_ones_where_the_group_does() {
    let service = Service::start().await;
    let ann = service.client("ann").await;
    let private = Options { private_handshakes: true, ..Options::default() };
    let [bob, cy] = ["bob", "cy"].map(|name| service.open(service.store(name, name), name, private.clone()));
    for kind in KINDS {
        for member in [&bob, &cy] {
            member.publish_key_packages().await.unwrap();
        }
        let group = group_of(kind, &ann, &[&bob, &cy]).await;
        cy.leave(&group).await.unwrap();
        bob.sync(&group).await.unwrap();
        bob.send(&group, "cy has gone").await.unwrap();
        assert_eq!(read(&ann, &group).await, ["bob: cy has gone"]);
        assert_eq!(ann.group(&group).unwrap().members.len(), 2);
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proposal_of_a_second_leaf_is_refused_and_keeps_nobody_from_sending() {
    let service = Service::start().await;
    let ann = service.client("ann").await;
    let (calls, none, group) = (service.transport("mal"), ExtensionList::new, GroupId::new("mal's").unwrap());
    let mut mals = person("mal").create_group_with_id(b"mal's".to_vec(), none(), none(), None).unwrap();
    calls.create_group(create(&mals)).await.unwrap();
    let (package, recipient) = key_package(&*calls, &id("ann")).await;
    let add = mals.commit_builder().add_member(package).unwrap().build().unwrap();
    mals.apply_pending_commit().unwrap();
    let (message, welcome) = (bytes(&add.commit_message), bytes(&add.welcome_messages[0]));
    let (group_info, recipients) = (create(&mals).group_info, vec![recipient]);
    calls
        .submit(SubmitRequest { message, welcome, group_info, recipients, ..Default::default() })
        .await
        .unwrap();
    join(&ann, &group).await;

    let twin = person("ann").generate_key_package_message(none(), none(), None).unwrap();
    let message = bytes(&mals.propose_add(twin, Vec::new()).unwrap());
    let refused = calls.submit(SubmitRequest { message, ..SubmitRequest::default() }).await.unwrap_err();
    assert!(refused.message.contains("a client has one leaf"), "{refused}");
    assert!(!ann.sync(&group).await.unwrap().proposals_pending);
    ann.send(&group, "still here").await.unwrap();
    assert_eq!(ann.group(&group).unwrap().members, [b"ann".to_vec(), b"mal".to_vec()]);
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_verified_key_counts_in_all_groups_until_a_new_one_appears_in_any() {
    for kind in KINDS {
        let service = Service::start().await;
        let (ann, bob) = (service.client("ann").await, service.client("bob").await);
        let (first, second) = (group_of(kind, &ann, &[&bob]).await, group_of(kind, &bob, &[&ann]).await);
        let only = |client: &Client, group| client.member_keys(group).unwrap().remove(0);
        assert_eq!(only(&ann, &first).safety_number, only(&bob, &first).safety_number);
        assert_eq!(ann.verify_with(&first, async |_| false).await.unwrap(), [only(&ann, &first)]);
        assert!(!only(&ann, &second).is_verified);
        let real = bob.identity().unwrap();
        assert_eq!(
            ann.verify_with(&first, async |key| key.signature_key == real.signature_key()).await.unwrap(),
            []
        );
        bob.update(&second).await.unwrap();
        ann.sync(&second).await.unwrap();
        assert!(only(&ann, &second).is_verified, "{kind:?}");

        // Somebody who can sign in as bob begins a group in which that name never had another key.
        let other = service.device("another device", "bob").await;
        let third = group_of(kind, &other, &[&ann]).await;
        assert_eq!(
            new_keys(&ann, &third),
            [(b"bob".to_vec(), other.identity().unwrap().signature_key().to_vec())]
        );
        assert!(!only(&ann, &first).is_verified && !only(&ann, &third).is_verified);
        assert_ne!(only(&ann, &third).safety_number, only(&bob, &first).safety_number);
        service.stop().await;
    }
}
