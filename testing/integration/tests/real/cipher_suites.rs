//! Every cipher suite in every kind of group, and the operator's list.

use std::time::Duration;

use mls_client::app::{App, Connect, Error, Group, GroupKind, NewGroup, Page, decrypt_attachment};
use tokio::time::{sleep, timeout};

use crate::{DEADLINE, service::Service};

const KINDS: [GroupKind; 3] = [GroupKind::Mls, GroupKind::Demls, GroupKind::Dimls];

fn options(service: &Service, name: &str, suite: Option<&str>) -> Connect {
    let mut options =
        Connect::new(name.split('/').next().unwrap(), service.folder.join(name.replace('/', "-")));
    options.device = name.split_once('/').map(|(_, device)| device.into());
    (options.gateway, options.cipher_suite) = (service.url(), suite.map(Into::into));
    options
}

async fn connect(service: &Service, name: &str, suite: Option<&str>) -> Result<App, Error> {
    Ok(App::connect(options(service, name, suite)).await?.0)
}

async fn create(app: &App, kind: GroupKind, member: &str) -> Result<Group, Error> {
    app.create(NewGroup { kind, members: vec![member.into()], ..NewGroup::default() }).await
}

/// Waits until the app is in the group and shows the post.
async fn reads(app: &App, group: &Group, post: &str) -> Group {
    let read = async {
        loop {
            app.join_dimls().await.unwrap();
            if let Ok(own) = app.group(&group.id().to_string())
                && own.timeline(&Page::default()).unwrap().items.iter().any(|item| item.id == post)
            {
                return own;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(DEADLINE, read)
        .await
        .unwrap_or_else(|_| panic!("the post does not arrive: {:?}", group.item(post)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_talk_and_rotate_keys_in_every_suite_and_kind_of_group() {
    let service = Service::start().await;
    for (suite, key_bytes) in [("p256", 16), ("x25519-chacha", 16), ("p384", 32)] {
        let [ann, bob] = ["ann", "bob"].map(|name| format!("{name}-{suite}"));
        let ann = connect(&service, &ann, Some(suite)).await.unwrap();
        let bob = connect(&service, &bob, Some(suite)).await.unwrap();
        for kind in KINDS {
            let group = create(&ann, kind, &bob.id()).await.unwrap();
            bob.join_dimls().await.unwrap();
            let bobs = reads(&bob, &group, &group.post("hello").await.unwrap()).await;
            bobs.update().await.unwrap();
            reads(&ann, &group, &bobs.post("hello back").await.unwrap()).await;
            assert_eq!(bobs.state().unwrap().cipher_suite, suite);
        }
        let file = ann.encrypt_attachment(b"picture", "a.png", "image/png").unwrap();
        assert_eq!(file.attachment.key.len(), key_bytes);
        assert_eq!(decrypt_attachment(&file.attachment, &file.ciphertext).unwrap(), b"picture");
        tokio::join!(ann.stop(), bob.stop());
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_device_joins_its_owners_p384_groups_by_itself_or_is_told_of_its_other_suite() {
    let service = Service::start().await;
    let ann = connect(&service, "ann", Some("p384")).await.unwrap();
    let bob = connect(&service, "bob/phone", Some("p384")).await.unwrap();
    let mut groups = Vec::new();
    for kind in [GroupKind::Mls, GroupKind::Demls] {
        let group = create(&ann, kind, "bob").await.unwrap();
        reads(&bob, &group, &group.post("hello").await.unwrap()).await;
        groups.push(group);
    }
    let laptop = connect(&service, "bob/laptop", Some("p384")).await.unwrap();
    laptop.join_own_groups().await.unwrap();
    for group in groups {
        let post = laptop.group(&group.id().to_string()).unwrap().post("from the laptop").await.unwrap();
        reads(&ann, &group, &post).await;
    }

    let (tablet, mut events) = App::connect(options(&service, "bob/tablet", None)).await.unwrap();
    assert!(tablet.join_own_groups().await.unwrap().is_empty());
    let told = async {
        while !format!("{:?}", events.next().await.unwrap())
            .contains("suite p384, and this device has x25519")
        {}
    };
    timeout(DEADLINE, told).await.unwrap();
    tokio::join!(ann.stop(), bob.stop(), laptop.stop(), tablet.stop());
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invitee_with_another_suite_causes_an_error_that_names_both() {
    let service = Service::start().await;
    let ann = connect(&service, "ann", Some("p384")).await.unwrap();
    for device in ["bob", "cid/phone", "cid/laptop"] {
        connect(&service, device, None).await.unwrap().stop().await;
    }
    for (kind, invitee) in
        [GroupKind::Mls, GroupKind::Demls].into_iter().flat_map(|kind| [(kind, "bob"), (kind, "cid")])
    {
        let group = ann.create(NewGroup { kind, ..NewGroup::default() }).await.unwrap();
        for error in [
            create(&ann, kind, invitee).await.unwrap_err(),
            group.invite(&[invitee]).await.unwrap_err(),
            group.invite_available(&[invitee]).await.unwrap_err(),
        ] {
            assert!(error.message.contains("suite p384, and the invitee has x25519"), "{invitee}: {error}");
        }
    }
    ann.stop().await;
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_keeps_its_suite() {
    let service = Service::start().await;
    connect(&service, "ann", Some("p256")).await.unwrap().stop().await;
    for (suite, problem) in
        [("p384", "has the cipher suite p256, not p384"), ("p521", "use one of x25519, p256")]
    {
        let error = connect(&service, "ann", Some(suite)).await.err().unwrap();
        assert!(error.message.contains(problem), "{error}");
    }
    let service = service.allow("p384").await;
    let ann = connect(&service, "ann", None).await.unwrap();
    assert_eq!(ann.cipher_suite(), "p256");
    ann.stop().await;
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_operators_list_decides_for_new_devices_and_groups_and_lets_old_groups_continue() {
    let service = Service::start().await;
    let (ann, bob) =
        (connect(&service, "ann", None).await.unwrap(), connect(&service, "bob", None).await.unwrap());
    let mut old = Vec::new();
    for kind in [GroupKind::Mls, GroupKind::Demls] {
        let group = create(&ann, kind, "bob").await.unwrap();
        reads(&bob, &group, &group.post("before").await.unwrap()).await;
        old.push(group.id().to_string());
    }
    tokio::join!(ann.stop(), bob.stop());
    drop((ann, bob));

    let service = service.allow("p384,p256").await;
    let cid = connect(&service, "cid/phone", None).await.unwrap();
    assert_eq!(cid.cipher_suite(), "p384");
    let is_refusal =
        |error: Error| error.message.contains("is x25519, but this service allows only p384, p256");
    assert!(is_refusal(connect(&service, "dee", Some("x25519")).await.err().unwrap()));
    let dee = connect(&service, "dee", None).await.unwrap();
    assert_eq!(dee.cipher_suite(), "p384", "a refused state can still follow the list");
    dee.stop().await;
    let mut reinstalled = Connect::new("ann", service.folder.join("ann-again"));
    (reinstalled.gateway, reinstalled.cipher_suite) = (service.url(), Some("x25519".into()));
    assert!(is_refusal(App::connect(reinstalled).await.err().unwrap()));

    let (ann, bob) =
        (connect(&service, "ann", None).await.unwrap(), connect(&service, "bob", None).await.unwrap());
    ann.client().renew_last_resort().await.unwrap();
    for id in old {
        let group = ann.group(&id).unwrap();
        group.update().await.unwrap();
        reads(&bob, &group, &group.post("after").await.unwrap()).await;
    }
    for kind in [GroupKind::Mls, GroupKind::Demls] {
        assert!(is_refusal(create(&ann, kind, "bob").await.err().unwrap()), "{kind:?}");
    }
    tokio::join!(ann.stop(), bob.stop(), cid.stop());
    service.stop().await;
}
