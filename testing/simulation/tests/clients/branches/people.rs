//! What happens to people and their phones happens in groups that may fork, too; see `../people.rs`.

use std::fs;

use mls_client::{Options, Status, Store};

use super::story::{at_three_sites, story};
use crate::support::{assert_agreement, impatient, texts};

#[test]
fn a_new_phone_takes_the_lost_ones_leaf_out() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob"]).await;
        let [ann, lost] = &members[..] else { unreachable!() };
        let bob = service.client("bob");
        bob.rejoin(&group).await.unwrap();
        service.stable(&group).await;
        let view = assert_agreement(&[ann, &bob], &group).await;
        assert_eq!(view.members, [b"ann".to_vec(), b"bob".to_vec()]);
        ann.send(&group, "for the new phone").await.unwrap();
        service.stable(&group).await;
        assert!(matches!(lost.sync(&group).await.unwrap().status, Status::Left(_)));
        assert_eq!(texts(lost, &group), Vec::<String>::new());
    });
}

#[test]
fn an_external_commit_outlives_a_stable_entry_in_front_of_it() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob"]).await;
        let ann = &members[0];
        ann.update(&group).await.unwrap();
        let bob = service.member(Store::in_memory().unwrap(), "bob", 0, impatient());
        bob.transport.faults().lose_submissions = true;
        bob.rejoin(&group).await.unwrap_err();
        service.stable(&group).await;
        bob.transport.faults().lose_submissions = false;
        bob.resume(&group).await.unwrap();
        assert_eq!(bob.group(&group).unwrap().status, Status::Active);
    });
}

#[test]
fn a_restored_copy_of_a_state_file_sends_only_what_others_can_read() {
    at_three_sites(async |service| {
        let (mut members, group) = story(service, &["ann", "bob"]).await;
        members[1].send(&group, "one").await.unwrap();
        members.truncate(1);
        fs::copy("bob", "copy").unwrap();
        let bob = service.open("bob", 0, Options::default());
        bob.send(&group, "two").await.unwrap();
        bob.send(&group, "three").await.unwrap();
        service.stable(&group).await;
        drop(bob);
        fs::copy("copy", "bob").unwrap();
        let bob = service.open("bob", 0, Options::default());
        bob.send(&group, "after the restore").await.unwrap();
        service.stable(&group).await;
        let ann = &members[0];
        assert_agreement(&[ann, &bob], &group).await;
        assert_eq!(texts(ann, &group), ["one", "two", "three", "after the restore"]);
    });
}
