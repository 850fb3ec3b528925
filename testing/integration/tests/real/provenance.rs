//! What a stranger can put into a Welcome, a ratchet tree or an upload decides nothing about inviters, consent or direct conversations.

use std::time::Duration;

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{
        CreateGroupRequest, GetHeadRequest, ReadEntriesRequest, SubmitRequest, UploadBranchEntriesRequest,
    },
    log::v1::{BranchEntry, Reason, content::Content},
};
use group_log::group_info::without_tree;
use mls_client::{
    Client, GroupId, GroupKind, NewGroup, Notice, Options, Security, Transport,
    app::{self, App, Settings},
    dimls::remote::Remote,
};
use mls_rs::{
    ExtensionList, Group, MlsMessage, client_builder::MlsConfig, extension::built_in::ExternalSendersExt,
};
use sha2::{Digest, Sha256};

use crate::{
    id,
    service::{KINDS, Service, group_of, join},
    successor::{bytes, create, key_package, person},
};

/// An id of the direct conversation of ann and bob, as `docs/reference/message-format.md` defines it.
fn direct_id(random: u8) -> GroupId {
    let mut hash = Sha256::new_with_prefix("concordat direct v1").chain_update([random; 14]);
    for person in ["ann", "bob"] {
        hash.update(3_u64.to_be_bytes());
        hash.update(person);
    }
    GroupId::new([&[random; 14][..], &hash.finalize()[..16], b"dm"].concat()).unwrap()
}

fn app(service: &Service, client: &Client) -> App {
    let remote = Remote::new(&service.url(), client.id(), &Security::default()).unwrap();
    App::new(client.clone(), remote, Settings::default()).unwrap()
}

fn peer(service: &Service, client: &Client, group: &GroupId) -> Option<String> {
    let app = app(service, client);
    app.conversations_of(&[app.handle(group.into())]).unwrap().pop()?.peer
}

/// A group on another library, whose only leaf has this name.
fn alone(name: &str, group: &GroupId) -> Group<impl MlsConfig> {
    let none = ExtensionList::new;
    person(name).create_group_with_id(group.as_bytes().to_vec(), none(), none(), None).unwrap()
}

/// Commits an Add, and returns the commit and its Welcome.
fn add(group: &mut Group<impl MlsConfig>, package: &MlsMessage) -> (Bytes, Bytes) {
    let added = group.commit_builder().add_member(package.clone()).unwrap().build().unwrap();
    group.apply_pending_commit().unwrap();
    (bytes(&added.commit_message), bytes(&added.welcome_messages[0]))
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Published {
    Whole,
    Lean,
    Nothing,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Forged {
    Nothing,
    /// The signer's leaf has this name.
    Tree(&'static str),
    /// The GroupContext has an extension that the commit does not add.
    Extensions,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_welcome_is_used_only_if_it_leads_to_the_accepted_state() {
    let service = Service::start().await;
    let (ann, calls) = (service.client("ann").await, service.transport("eve"));
    let forgeries = [
        Forged::Nothing,
        Forged::Tree("bob;device=tablet"),
        Forged::Tree("ann;device=x"),
        Forged::Extensions,
    ];
    let cases = [Published::Whole, Published::Lean, Published::Nothing]
        .into_iter()
        .flat_map(|published| forgeries.map(|forged| (published, forged)));
    for (n, case @ (published, forged)) in cases.enumerate() {
        let group = direct_id(n as u8);
        let mut real = alone("eve", &group);
        calls.create_group(create(&real)).await.unwrap();
        let (package, recipient) = key_package(&*calls, &id("ann")).await;
        let forged_welcome = match forged {
            Forged::Nothing => None,
            Forged::Tree(name) => Some(add(&mut alone(name, &group), &package).1),
            Forged::Extensions => {
                let mut extensions = ExtensionList::new();
                extensions.set_from(ExternalSendersExt::new(Vec::new())).unwrap();
                let mut twin = real.clone();
                let commit = twin.commit_builder().add_member(package.clone()).unwrap();
                Some(bytes(
                    &commit.set_group_context_ext(extensions).unwrap().build().unwrap().welcome_messages[0],
                ))
            }
        };
        let (message, welcome) = add(&mut real, &package);
        let group_info = match published {
            Published::Whole => create(&real).group_info,
            Published::Lean => without_tree(&create(&real).group_info).unwrap().into(),
            Published::Nothing => Bytes::new(),
        };
        let (welcome, recipients) = (forged_welcome.unwrap_or(welcome), vec![recipient]);
        let request = SubmitRequest { message, welcome, group_info, recipients, ..Default::default() };
        calls.submit(request).await.unwrap();

        let joined = ann.join_waiting(Duration::from_millis(50)).await.unwrap();
        // After a forged Welcome the client joins by an external commit, which needs a GroupInfo.
        if forged != Forged::Nothing && published == Published::Nothing {
            assert!(joined.is_empty() && ann.group(&group).is_err(), "{case:?}");
            continue;
        }
        let view = ann.group(&group).unwrap();
        assert_eq!(view.members, [b"ann", b"eve"], "{case:?}");
        assert_eq!(view.joined_epoch == 1, forged == Forged::Nothing, "{case:?}");
        assert_eq!(ann.inviter(&group).unwrap().unwrap(), b"eve", "{case:?}");
        assert!(!ann.is_confirmed(&group).unwrap(), "{case:?}");
        assert_eq!(peer(&service, &ann, &group), None, "{case:?}");
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_opaque_group_is_never_accepted_by_its_leaves_or_merged_and_withdraws_no_verification() {
    let service = Service::start().await;
    let (ann, bob) = (service.client("ann").await, service.client("bob").await);
    let shared = group_of(GroupKind::Mls, &ann, &[&bob]).await;
    ann.verify_with(&shared, async |_| true).await.unwrap();
    let cases = [("eve", "bob"), ("eve", "ann;device=x"), ("bob", "bob")];
    for (n, case @ (author, leaf)) in cases.into_iter().enumerate() {
        let (calls, group) = (service.transport(author), direct_id(n as u8));
        let mut mls = alone(leaf, &group);
        // Without a first tree, no commit can be verified.
        let group_info = bytes(&mls.group_info_message_allowing_ext_commit(false).unwrap());
        calls.create_group(CreateGroupRequest { group_info, ..create(&mls) }).await.unwrap();
        let (package, recipient) = key_package(&*calls, &id("ann")).await;
        let (message, welcome) = add(&mut mls, &package);
        let (group_info, recipients) = (create(&mls).group_info, vec![recipient]);
        calls
            .submit(SubmitRequest { message, welcome, group_info, recipients, ..Default::default() })
            .await
            .unwrap();
        join(&ann, &group).await;
        assert_eq!(ann.inviter(&group).unwrap().unwrap(), author.as_bytes(), "{case:?}");
        assert!(!ann.is_confirmed(&group).unwrap(), "{case:?}");
        ann.confirm_group(&group).unwrap();
        assert_eq!(peer(&service, &ann, &group), None, "{case:?}");
        assert!(ann.is_person_verified(&shared, b"bob").unwrap(), "{case:?}");
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_made_up_leaf_withdraws_no_verification_in_a_withdrawn_invitation_or_after_an_external_commit() {
    let service = Service::start().await;
    let (ann, bob) = (service.client("ann").await, service.client("bob").await);
    let shared = group_of(GroupKind::Mls, &ann, &[&bob]).await;
    ann.verify_with(&shared, async |_| true).await.unwrap();
    let calls = service.transport("eve");
    for is_withdrawn in [false, true] {
        let group = direct_id(is_withdrawn.into());
        let made_up = alone("bob", &group);
        let group_info = bytes(&made_up.group_info_message_allowing_ext_commit(false).unwrap());
        calls.create_group(CreateGroupRequest { group_info, ..create(&made_up) }).await.unwrap();
        let provenance = async || {
            let request = GetHeadRequest { group_id: group.to_bytes(), linearizable: true };
            let provenance = calls.get_head(request).await.unwrap().provenance.unwrap();
            (provenance.creator, provenance.has_verified_leaves)
        };
        assert_eq!(provenance().await, ("eve".into(), false), "before the first commit");

        let with_tree = made_up.group_info_message_allowing_ext_commit(true).unwrap();
        let (mut mls, joining) = person("eve").commit_external(with_tree).unwrap();
        let request = |mls: &Group<_>, message| SubmitRequest {
            message,
            group_info: create(mls).group_info,
            ..Default::default()
        };
        calls.submit(request(&mls, bytes(&joining))).await.unwrap();
        let (package, recipient) = key_package(&*calls, &id("ann")).await;
        let (message, welcome) = add(&mut mls, &package);
        calls
            .submit(SubmitRequest { welcome, recipients: vec![recipient], ..request(&mls, message) })
            .await
            .unwrap();
        assert_eq!(provenance().await, ("eve".into(), false));
        if is_withdrawn {
            let removal = mls.commit_builder().remove_member(2).unwrap().build().unwrap();
            mls.apply_pending_commit().unwrap();
            calls.submit(request(&mls, bytes(&removal.commit_message))).await.unwrap();
        }
        ann.join_waiting(Duration::from_millis(50)).await.unwrap();
        assert_eq!(ann.inviter(&group).unwrap().unwrap(), b"eve");
        assert!(ann.is_person_verified(&shared, b"bob").unwrap(), "{is_withdrawn}");
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_key_withdraws_a_verification_even_if_an_opaque_group_has_shown_it_first() {
    let service = Service::start().await;
    let (ann, bob) = (service.client("ann").await, service.client("bob").await);
    let shared = group_of(GroupKind::Mls, &ann, &[&bob]).await;
    ann.verify_with(&shared, async |_| true).await.unwrap();
    let private = Options { private_handshakes: true, ..Options::default() };
    let thief = service.open(service.store("thief", "bob"), "bob", private);
    thief.publish_key_packages().await.unwrap();
    group_of(GroupKind::Mls, &thief, &[&ann]).await;
    assert!(ann.is_person_verified(&shared, b"bob").unwrap());

    let verified = group_of(GroupKind::Mls, &ann, &[&thief]).await;
    assert!(!ann.is_person_verified(&shared, b"bob").unwrap());
    assert!(matches!(ann.notices(&verified).unwrap()[..], [Notice::KeyChanged { .. }]));
    service.stop().await;
}

/// A group of ann and bob with the id of their direct conversation, which eve has created and left.
async fn left_by_its_creator(service: &Service, kind: GroupKind, [ann, bob]: [&Client; 2]) -> GroupId {
    let (eve, group) = (service.client("eve").await, direct_id(0));
    eve.create_group(NewGroup { id: Some(group.clone()), kind, ..NewGroup::default() }).await.unwrap();
    eve.invite(&group, &[id("bob")]).await.unwrap();
    join(bob, &group).await;
    bob.remove(&group, &[id("eve")]).await.unwrap();
    bob.invite(&group, &[id("ann")]).await.unwrap();
    join(ann, &group).await;
    group
}

async fn direct(service: &Service, kind: GroupKind, by: &Client, with: &Client) -> GroupId {
    let kind = if kind == GroupKind::Mls { app::GroupKind::Mls } else { app::GroupKind::Demls };
    let known = by.group_ids().unwrap();
    app(service, by).direct(str::from_utf8(with.id().as_bytes()).unwrap(), kind).await.unwrap();
    let group = by.group_ids().unwrap().into_iter().find(|group| !known.contains(group)).unwrap();
    join(with, &group).await;
    group
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_device_takes_only_a_group_that_one_of_the_pair_created_for_their_conversation() {
    for kind in KINDS {
        let service = Service::start().await;
        let ann = service.client("ann").await;
        // This option must not make a direct conversation opaque.
        let private = Options { private_handshakes: true, ..Options::default() };
        let bob = service.open(service.store("bob", "bob"), "bob", private);
        bob.publish_key_packages().await.unwrap();
        let foreign = left_by_its_creator(&service, kind, [&ann, &bob]).await;
        let real = direct(&service, kind, &bob, &ann).await;
        for group in [&foreign, &real] {
            ann.confirm_group(group).unwrap();
        }
        ann.resume_account().await.unwrap();
        let phone = service.client("ann;device=phone").await;
        assert_eq!(phone.join_own_groups().await.unwrap().len(), 2, "{kind:?}");
        for device in [&ann, &phone] {
            assert_eq!(peer(&service, device, &foreign), None, "{kind:?}");
            assert_eq!(peer(&service, device, &real).as_deref(), Some("bob"), "{kind:?}");
        }
        service.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conversation_that_an_older_version_merged_with_a_strangers_group_is_separated_again() {
    for kind in KINDS {
        let service = Service::start().await;
        let (ann, bob) = (service.client("ann").await, service.client("bob").await);
        let foreign = left_by_its_creator(&service, kind, [&ann, &bob]).await;
        let real = direct(&service, kind, &bob, &ann).await;
        drop(ann);
        let as_stored_before =
            "UPDATE groups SET record = CAST(json_remove(CAST(record AS TEXT), '$.provenance') AS BLOB);
            UPDATE conversations SET peer = CAST('bob' AS BLOB), pair = 1";
        rusqlite::Connection::open(service.folder.join("ann"))
            .unwrap()
            .execute_batch(as_stored_before)
            .unwrap();

        let ann = service.client("ann").await;
        assert_eq!(peer(&service, &ann, &foreign).as_deref(), Some("bob"), "{kind:?}");
        for group in [&foreign, &real] {
            ann.sync(group).await.unwrap();
        }
        assert_eq!(peer(&service, &ann, &foreign), None, "{kind:?}");
        assert_eq!(peer(&service, &ann, &real).as_deref(), Some("bob"), "{kind:?}");
        service.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_an_opaque_demls_group_only_its_author_can_upload_an_entry() {
    let service = Service::start().await;
    let ann = service.client("ann").await;
    for private_handshakes in [false, true] {
        let eve = service.open(
            service.store("eve", "eve"),
            "eve",
            Options { private_handshakes, ..Options::default() },
        );
        let group = group_of(GroupKind::Demls, &eve, &[&ann]).await;
        ann.send(&group, "hello").await.unwrap();
        // A gateway acknowledges a message before its own copy of the log has it.
        let request =
            ReadEntriesRequest { group_id: group.to_bytes(), linearizable: true, ..Default::default() };
        let entries = service.transport("eve").read_entries(request).await.unwrap().entries;
        let sent = entries.into_iter().rfind(|entry| entry.author == "ann").unwrap();
        // No gateway can tell another ciphertext from a message of ann's.
        let upload = async |uploader: &str, change: u8| {
            let mut content = sent.content.clone();
            let Some(Content::Application(said)) = content.as_mut().and_then(|of| of.content.as_mut()) else {
                panic!("not a message")
            };
            let mut message = said.message.to_vec();
            *message.iter_mut().nth_back(40).unwrap() ^= change;
            said.message = message.into();
            let (parent_state_id, author) = (sent.state_id.clone(), sent.author.clone());
            let entries = vec![BranchEntry { parent_state_id, author, content, facts: None }];
            let request = UploadBranchEntriesRequest { group_id: group.to_bytes(), entries };
            service.transport(uploader).upload_branch_entries(request).await.map(|answer| answer.new_entries)
        };
        let expected = if private_handshakes { Err(Some(Reason::PermissionDenied)) } else { Ok(1) };
        assert_eq!(upload("eve", 1).await.map_err(|error| error.reason), expected);
        assert_eq!(upload("ann", 2).await.unwrap(), 1);
    }
    service.stop().await;
}
