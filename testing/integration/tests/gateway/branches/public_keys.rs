//! An invalid public key reaches a DeMLS group by no route that a client has.

use concordat_proto::{
    gateway::v1::UploadBranchEntriesRequest,
    log::v1::{BranchEntry, Commit, Content, content},
};

use super::site::{GROUP, create, made_in, provisional, sites};
use crate::{
    public_keys::{assert_names_the_key, with_invalid_key},
    support::{fake::FakeCluster, member::Member, submit},
};

#[tokio::test]
async fn an_invalid_key_is_refused_with_a_quorum_without_one_and_in_an_upload() {
    let cluster = FakeCluster::start(3).await;
    let site = sites(&cluster, 1, |_, _| false).await.remove(0);
    let (mut calls, mut alice) = (site.client(b"alice"), Member::new("alice"));
    let first = create(&mut calls, &mut alice).await;
    site.registered(&cluster).await;
    let add = made_in(&first, alice.commit(&[("mal", with_invalid_key("mal"))], &[]));
    alice.abandon();
    assert_names_the_key(&calls.submit(add.clone()).await.unwrap_err(), "INVALID_COMMIT");

    let commit =
        Commit { message: add.message.clone(), group_info: add.group_info.clone(), ..Commit::default() };
    let entry = BranchEntry {
        parent_state_id: first.to_bytes(),
        author: "alice".into(),
        content: Some(Content { content: Some(content::Content::Commit(commit)) }),
        facts: None,
    };
    let upload = UploadBranchEntriesRequest { group_id: GROUP.into(), entries: vec![entry] };
    assert_names_the_key(&calls.upload_branch_entries(upload).await.unwrap_err(), "INVALID_COMMIT");

    site.cut_off();
    assert_names_the_key(&calls.submit(add).await.unwrap_err(), "INVALID_COMMIT");
    provisional(submit(&mut calls, made_in(&first, alice.update())).await);
}
