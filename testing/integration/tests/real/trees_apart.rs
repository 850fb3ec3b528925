//! Ratchet trees that come apart from their Welcome, or from their GroupInfo.

use concordat_proto::{
    gateway::v1::{CreateGroupRequest, GetRatchetTreeRequest, SubmitRequest, WatchWelcomesRequest},
    log::v1::{PendingWelcome, Reason},
};
use futures::StreamExt;
use mls_client::{GroupId, Options, Transport};
use mls_rs::{ExtensionList, Group, client_builder::MlsConfig};

use crate::{
    id,
    service::{KINDS, Service, group_of, join, read},
    successor::{bytes, create, key_package, person},
};

async fn welcome_for(service: &Service, name: &str) -> PendingWelcome {
    let mut inbox = service.transport(name).watch_welcomes(WatchWelcomesRequest::default()).await.unwrap();
    inbox.next().await.unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_fetches_the_tree_of_its_welcome_and_a_removed_one_gets_no_later_tree() {
    for kind in KINDS {
        let mut service = Service::start().await;
        let mut others = Vec::new();
        for name in ["bob", "cy", "dan", "eve", "fay", "gus", "hal"] {
            others.push(service.client(name).await);
        }
        let ann = service.client("ann").await;
        let group = group_of(kind, &ann, &others.iter().collect::<Vec<_>>()).await;
        // Some of these commits are checkpoints, and the trees of the others have to be rebuilt.
        let late = ["ida", "jo", "kim"];
        for name in late {
            service.client(name).await;
            ann.invite(&group, &[id(name)]).await.unwrap();
        }
        ann.remove(&group, &[id("hal")]).await.unwrap();
        let removal = ann.sync(&group).await.unwrap().seq;
        ann.send(&group, "hello").await.unwrap();
        drop((ann, others));

        service = service.replace_gateway("another").await;
        let tree = async |name, seq| {
            let request = GetRatchetTreeRequest { group_id: group.to_bytes(), seq, omit_tree: false };
            service.transport(name).get_ratchet_tree(request).await.map(|answer| answer.ratchet_tree)
        };
        for name in late {
            let welcome = welcome_for(&service, name).await;
            let client = service.open(service.store(name, name), name, Options::default());
            join(&client, &group).await;
            assert_eq!(client.group(&group).unwrap().joined_epoch, welcome.epoch, "by no external commit");
            assert_eq!(read(&client, &group).await, ["ann: hello"], "{kind:?}");
            assert!(
                welcome.welcome.len() < 512 && tree(name, welcome.seq).await.unwrap().len() > 1024,
                "{kind:?}"
            );
        }
        for outsider in ["hal", "mal"] {
            assert_eq!(
                tree(outsider, removal).await.unwrap_err().reason,
                Some(Reason::PermissionDenied),
                "{kind:?}"
            );
        }
        service.stop().await;
    }
}

/// A GroupInfo that is signed without the tree, followed by `tree`.
fn followed_by<C: MlsConfig>(group: &Group<C>, tree: &[u8]) -> bytes::Bytes {
    [&bytes(&group.group_info_message_allowing_ext_commit(false).unwrap())[..], tree].concat().into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tree_that_follows_its_group_info_is_verified_and_lets_members_resync() {
    let mut service = Service::start().await;
    let (calls, none) = (service.transport("mal"), ExtensionList::new);
    let group = GroupId::new(&b"mal's"[..]).unwrap();
    let mut mls = person("mal").create_group_with_id(b"mal's".to_vec(), none(), none(), None).unwrap();
    let other = person("mal").create_group_with_id(b"mal's".to_vec(), none(), none(), None).unwrap();
    let [first, foreign] = [mls.export_tree().to_bytes().unwrap(), other.export_tree().to_bytes().unwrap()];
    let request = |tree| CreateGroupRequest { group_info: followed_by(&mls, tree), ..create(&mls) };
    assert_eq!(calls.create_group(request(&foreign)).await.unwrap_err().reason, Some(Reason::Malformed));
    calls.create_group(request(&first)).await.unwrap();

    service.client("bob").await;
    service = service.replace_gateway("second").await;
    let calls = service.transport("mal");
    let (package, recipient) = key_package(&*calls, &id("bob")).await;
    let commit = mls.commit_builder().add_member(package).unwrap().build().unwrap();
    mls.apply_pending_commit().unwrap();
    let submit = |tree| {
        calls.submit(SubmitRequest {
            message: bytes(&commit.commit_message),
            welcome: bytes(&commit.welcome_messages[0]),
            group_info: followed_by(&mls, tree),
            recipients: vec![recipient.clone()],
            ..Default::default()
        })
    };
    assert_eq!(submit(&first).await.unwrap_err().reason, Some(Reason::Malformed));
    let second = mls.export_tree().to_bytes().unwrap();
    submit(&second).await.unwrap();

    service = service.replace_gateway("third").await;
    let bob = service.device("new phone", "bob").await;
    bob.rejoin(&group).await.unwrap();
    assert_eq!(bob.group(&group).unwrap().members, [b"bob", b"mal"]);
    service.stop().await;
}
