//! Members download the commit alone. Whoever joins gets the Welcome, or the GroupInfo with the ratchet tree that its committer signed.

use concordat_proto::{
    gateway::v1::{ReadEntriesRequest, SubmitRequest, submit_response::Outcome},
    log::v1::{Commit, Reason, content::Content},
};
use group_log::group_info::without_tree;
use mls_client::{GroupId, GroupKind, Options, Transport};
use mls_rs::{
    ExtensionList, MlsMessage, external_client::ExternalClient, identity::basic::BasicIdentityProvider,
};
use mls_rs_crypto_rustcrypto::RustCryptoProvider;

use crate::{
    id,
    service::{KINDS, Service, group_of, read},
    successor::{bytes, create, person},
};

async fn commits(calls: &dyn Transport, group: &GroupId) -> Vec<Commit> {
    let request = ReadEntriesRequest { group_id: group.to_bytes(), linearizable: true, ..Default::default() };
    let entries = calls.read_entries(request).await.unwrap().entries;
    assert!(entries.iter().all(|entry| entry.attachments.is_none()));
    let commit = |content| if let Content::Commit(commit) = content { Some(commit) } else { None };
    entries.into_iter().filter_map(|entry| commit(entry.content?.content?)).collect()
}

/// How many members another library finds in the GroupInfo, once it has verified signature and tree.
async fn members_in_group_info(calls: &dyn Transport, group: &GroupId) -> usize {
    let info = calls.get_group_info(group.to_bytes()).await.unwrap().group_info;
    let observer = ExternalClient::builder()
        .crypto_provider(RustCryptoProvider::default())
        .identity_provider(BasicIdentityProvider)
        .build();
    observer
        .observe_group(MlsMessage::from_bytes(&info).unwrap(), None, None)
        .unwrap()
        .roster()
        .members()
        .len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_get_the_commit_alone_and_joiners_the_whole_tree_also_at_a_new_gateway() {
    for kind in KINDS {
        let mut service = Service::start().await;
        let mut others = Vec::new();
        for name in ["bob", "cy", "dan", "eve", "fay", "gus", "hal"] {
            others.push(service.client(name).await);
        }
        let group = group_of(kind, &service.client("ann").await, &others.iter().collect::<Vec<_>>()).await;
        drop(others);
        let open =
            |service: &Service, name| service.open(service.store(name, name), name, Options::default());
        // Several checkpoints, and each place between two of them.
        for round in 0..10 {
            open(&service, ["ann", "bob"][round % 2]).update(&group).await.unwrap();
            assert_eq!(members_in_group_info(&*service.transport("cy"), &group).await, 8, "{kind:?}");
            service = service.replace_gateway(&format!("gateway-{round}")).await;
            assert_eq!(members_in_group_info(&*service.transport("cy"), &group).await, 8, "{kind:?}");
        }
        let (ann, cy) = (open(&service, "ann"), service.device("new phone", "cy").await);
        ann.remove(&group, &[id("hal")]).await.unwrap();
        cy.rejoin(&group).await.unwrap();
        cy.send(&group, "back").await.unwrap();
        assert_eq!(read(&ann, &group).await, ["cy: back"]);
        let commits = commits(&*service.transport("ann"), &group).await;
        assert_eq!(commits.len(), 14);
        for commit in commits {
            assert_eq!(commit, Commit { message: commit.message.clone(), ..Commit::default() }, "{kind:?}");
        }
        service.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_library_commits_lean_or_whole_and_a_forged_group_info_is_refused() {
    let service = Service::start().await;
    let (calls, none) = (service.transport("mal"), ExtensionList::new);
    let group = GroupId::new(&b"mal's"[..]).unwrap();
    let mut mls = person("mal").create_group_with_id(b"mal's".to_vec(), none(), none(), None).unwrap();
    calls.create_group(create(&mls)).await.unwrap();
    for is_lean in [true, false, true] {
        let message = bytes(&mls.commit(Vec::new()).unwrap().commit_message);
        mls.apply_pending_commit().unwrap();
        let whole = create(&mls).group_info;
        let mut lean = without_tree(&whole).unwrap();
        let submit = |group_info| {
            calls.submit(SubmitRequest { message: message.clone(), group_info, ..Default::default() })
        };
        let group_info = if is_lean { lean.clone().into() } else { whole.clone() };
        *lean.last_mut().unwrap() ^= 1;
        let refusal = submit(lean.into()).await.unwrap_err();
        assert_eq!((refusal.reason, &refusal.facts["field"][..]), (Some(Reason::Malformed), "group_info"));
        assert!(matches!(submit(group_info).await.unwrap(), Outcome::Accepted(_)));
        assert_eq!(calls.get_group_info(group.to_bytes()).await.unwrap().group_info, whole);
        assert_eq!(commits(&*calls, &group).await.last().unwrap().group_info.is_empty(), is_lean);
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retention_that_a_group_chooses_is_not_held_up_by_its_last_checkpoint() {
    let service = Service::start().await;
    let mut others = Vec::new();
    for name in ["bob", "cy", "dan", "eve", "fay", "gus", "hal"] {
        others.push(service.client(name).await);
    }
    let (ann, calls) = (service.client("ann").await, service.transport("ann"));
    let group = group_of(GroupKind::Mls, &ann, &others.iter().collect::<Vec<_>>()).await;
    ann.set_policy(&group, mls_client::Policy { retain_entries: 1, ..Default::default() }).await.unwrap();
    for _ in 0..3 {
        ann.send(&group, "to be forgotten").await.unwrap();
        let message = ann.sync(&group).await.unwrap().seq;
        ann.update(&group).await.unwrap();
        let cursor = Some(group_log::Cursor::Canonical { seq: message - 1, chain: None }.into());
        let request = ReadEntriesRequest { group_id: group.to_bytes(), cursor, ..Default::default() };
        let deleted = async {
            while calls.read_entries(request.clone()).await.err().and_then(|error| error.reason)
                != Some(Reason::Pruned)
            {
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(crate::DEADLINE, deleted).await.expect("the message is deleted");
    }
    others[0].send(&group, "back").await.unwrap();
    assert_eq!(read(&ann, &group).await.last().unwrap(), "bob: back");
    service.stop().await;
}
