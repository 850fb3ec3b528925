//! What happens to people and their phones happens in groups that may fork, too; see `tests/people.rs`.

use std::{fs, sync::atomic::Ordering::SeqCst};

use mls_client::{Options, Status};

use super::story::{Member, Story, story};
use crate::support::{assert_agreement, impatient, texts};

fn phone(story: &Story, folder: &std::path::Path, name: &str) -> Member {
    // Somebody who has nothing to go by but the cluster's word has to wait for it.
    Member::with(&story.net, folder, name, 0, Options { max_commit_attempts: 8, ..impatient() })
}

#[tokio::test]
async fn a_new_phone_takes_the_lost_ones_leaf_out() {
    let story = story(&["ann", "bob"]).await;
    let [ann, lost] = &story.members[..] else { unreachable!() };
    let folder = tempfile::tempdir().unwrap();
    let bob = phone(&story, folder.path(), "bob");
    bob.rejoin(&story.group).await.unwrap();
    story.net.pass(8);
    let view = assert_agreement(&[&ann.client, &bob.client], &story.group).await;
    assert_eq!(view.members, [b"ann".to_vec(), b"bob".to_vec()]);
    ann.send(&story.group, "for the new phone").await.unwrap();
    story.net.pass(8);
    assert!(matches!(lost.sync(&story.group).await.unwrap().status, Status::Left(_)));
    assert_eq!(texts(&lost.client, &story.group), Vec::<String>::new());
}

#[tokio::test]
async fn an_external_commit_outlives_a_stable_entry_in_front_of_it() {
    let story = story(&["ann", "bob"]).await;
    let (ann, folder) = (&story.members[0], tempfile::tempdir().unwrap());
    ann.update(&story.group).await.unwrap();
    let bob = Member::open(&story.net, folder.path(), "bob", 0);
    bob.transport.lose_submissions.store(true, SeqCst);
    bob.rejoin(&story.group).await.unwrap_err();
    story.net.pass(8);
    bob.transport.lose_submissions.store(false, SeqCst);
    bob.resume(&story.group).await.unwrap();
    assert_eq!(bob.group(&story.group).unwrap().status, Status::Active);
}

#[tokio::test]
async fn a_restored_copy_of_a_state_file_sends_only_what_others_can_read() {
    let mut story = story(&["ann", "bob"]).await;
    let group = story.group.clone();
    story.members[1].send(&group, "one").await.unwrap();
    story.members.truncate(1);
    let (file, copy) = (story.folder.path().join("bob"), story.folder.path().join("copy"));
    fs::copy(&file, &copy).unwrap();
    let bob = phone(&story, story.folder.path(), "bob");
    bob.send(&group, "two").await.unwrap();
    bob.send(&group, "three").await.unwrap();
    story.net.pass(8);
    drop(bob);
    fs::copy(&copy, &file).unwrap();
    let bob = phone(&story, story.folder.path(), "bob");
    bob.send(&group, "after the restore").await.unwrap();
    story.net.pass(8);
    let ann = &story.members[0];
    assert_agreement(&[&ann.client, &bob.client], &group).await;
    assert_eq!(texts(&ann.client, &group), ["one", "two", "three", "after the restore"]);
}
