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
        // Enough commits to reach the next checkpoint, so that the head is at every distance from one.
        for round in 0..24 {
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
        assert_eq!(commits.len(), 28);
        for commit in commits {
            assert_eq!(commit, Commit { message: commit.message.clone(), ..Commit::default() }, "{kind:?}");
        }
        service.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_library_commits_lean_or_whole_and_a_forged_group_info_is_never_served() {
    let service = Service::start().await;
    let (calls, none) = (service.transport("mal"), ExtensionList::new);
    let group = GroupId::new(&b"mal's"[..]).unwrap();
    let mut mls = person("mal").create_group_with_id(b"mal's".to_vec(), none(), none(), None).unwrap();
    calls.create_group(create(&mls)).await.unwrap();
    let mut commit = || {
        let message = bytes(&mls.commit(Vec::new()).unwrap().commit_message);
        mls.apply_pending_commit().unwrap();
        let whole = create(&mls).group_info;
        let (lean, mut forged) = (without_tree(&whole).unwrap(), without_tree(&whole).unwrap());
        *forged.last_mut().unwrap() ^= 1;
        [whole, lean.into(), forged.into()].map(|group_info| SubmitRequest {
            message: message.clone(),
            group_info,
            ..Default::default()
        })
    };
    let served = async || {
        calls
            .get_group_info(group.to_bytes())
            .await
            .map(|answer| answer.group_info)
            .map_err(|error| error.reason)
    };
    let assert_refused = |refusal: mls_client::CallError| {
        assert_eq!((refusal.reason, &refusal.facts["field"][..]), (Some(Reason::Malformed), "group_info"));
    };

    // A member's first commit is checked at once.
    let [whole, lean, forged] = commit();
    assert_refused(calls.submit(forged).await.unwrap_err());
    assert!(matches!(calls.submit(lean).await.unwrap(), Outcome::Accepted(_)));
    assert_eq!(served().await, Ok(whole.group_info));
    assert!(commits(&*calls, &group).await.last().unwrap().group_info.is_empty());

    let [whole, ..] = commit();
    assert!(matches!(calls.submit(whole.clone()).await.unwrap(), Outcome::Accepted(_)));
    assert_eq!(served().await, Ok(whole.group_info.clone()));
    assert_eq!(commits(&*calls, &group).await.last().unwrap().group_info, whole.group_info);

    // Later key updates are checked when their GroupInfo is requested, or when one of them has to become a checkpoint.
    for deferred in 0.. {
        let [whole, lean, forged] = commit();
        if let Err(refusal) = calls.submit(forged).await {
            assert_refused(refusal);
            assert!(matches!(calls.submit(lean).await.unwrap(), Outcome::Accepted(_)));
            assert_eq!(served().await, Ok(whole.group_info));
            assert!(deferred > 0);
            break;
        }
        assert_eq!(served().await, Err(Some(Reason::GroupInfoBehind)));
        assert!(deferred <= 128, "no commit became a checkpoint");
    }
    service.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retention_that_a_group_chooses_is_not_held_up_by_its_last_checkpoint() {
    delete_messages_before_commits(GroupKind::Mls, 1).await;
    // So many that some commits need no tree.
    delete_messages_before_commits(GroupKind::Demls, 6).await;
}

async fn delete_messages_before_commits(kind: GroupKind, retain_entries: u64) {
    let service = Service::start().await;
    let mut others = Vec::new();
    for name in ["bob", "cy", "dan", "eve", "fay", "gus", "hal"] {
        others.push(service.client(name).await);
    }
    let (ann, calls) = (service.client("ann").await, service.transport("ann"));
    let group = group_of(kind, &ann, &others.iter().collect::<Vec<_>>()).await;
    ann.set_policy(&group, mls_client::Policy { retain_entries, ..Default::default() }).await.unwrap();
    for _ in 0..3 {
        ann.send(&group, "to be forgotten").await.unwrap();
        let message = ann.sync(&group).await.unwrap().seq;
        for _ in 0..retain_entries {
            ann.update(&group).await.unwrap();
        }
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

    // The commits that rebuild the tree are gone for clients, but not for a gateway that has never seen the group.
    let first = ReadEntriesRequest { group_id: group.to_bytes(), max_entries: 1, ..Default::default() };
    assert_eq!(calls.read_entries(first).await.unwrap_err().reason, Some(Reason::Pruned));
    let service = service.replace_gateway("later").await;
    assert_eq!(members_in_group_info(&*service.transport("cy"), &group).await, 8);
    service.stop().await;
}
