//! A person's devices act as one.

use mls_client::{Client, ClientId, GroupId, NewGroup, Rights, Status};

use crate::{
    company::{Company, are_all},
    id,
    service::{KINDS, group_of, join},
    until,
};

fn invitations(client: &Client) -> Vec<GroupId> {
    client.invitations().unwrap().into_iter().map(|invitation| invitation.group).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_on_one_device_holds_for_the_others_and_for_new_ones() {
    let company = Company::start(1).await;
    let ([ann, phone], laptop) =
        (company.phones(["ann", "bob"]).await, company.device("bob", "laptop", 0).await);
    let mut running = Vec::from([&ann, &phone, &laptop].map(Client::start));
    let mut groups = Vec::new();
    for kind in [KINDS[0], KINDS[1], KINDS[0]] {
        let group = ann.create_group(NewGroup { kind, ..NewGroup::default() }).await.unwrap();
        ann.invite(&group, &[id("bob")]).await.unwrap();
        groups.push(group);
    }
    let [declined, accepted, open] = &groups[..] else { unreachable!() };
    until("both are invited", || invitations(&phone).len() == 3 && invitations(&laptop).len() == 3).await;
    phone.confirm_group(accepted).unwrap();
    phone.decline(declined).await.unwrap();
    until("the laptop follows", || invitations(&laptop) == std::slice::from_ref(open)).await;
    assert!(laptop.is_confirmed(accepted).unwrap());

    let tablet = company.device("bob", "tablet", 0).await;
    running.push(tablet.start());
    for group in [accepted, open] {
        are_all(&[&ann, &phone, &laptop, &tablet], group).await;
    }
    assert_eq!(invitations(&tablet), std::slice::from_ref(open));
    assert_eq!(tablet.inviter(open).unwrap().unwrap(), ann.id().as_bytes());
    assert!(tablet.group(declined).is_err());
    for running in running {
        running.stop().await;
    }
    company.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reinstalled_device_gets_its_groups_back_and_leaves_no_old_leaf() {
    let company = Company::start(1).await;
    for (kind, person) in KINDS.into_iter().zip(["bob", "cy"]) {
        let [ann, old] = company.phones([&format!("ann-{person}"), person]).await;
        let group = group_of(kind, &ann, &[&old]).await;
        ann.set_member_rights(&group, Rights::ADMINS_ONLY).await.unwrap();
        let new = company.device(person, "phone", 0).await;
        assert_eq!(new.join_own_groups().await.unwrap(), std::slice::from_ref(&group));
        // A message of an earlier epoch is not for the new leaf.
        ann.sync(&group).await.unwrap();
        ann.send(&group, "welcome back").await.unwrap();
        new.sync(&group).await.unwrap();
        assert_eq!(ann.member_keys(&group).unwrap().len(), 1);
        assert_eq!(new.page(&group, None, 1).unwrap()[0].body, b"welcome back");

        new.abandon_group(&group).unwrap();
        assert_eq!(new.join_own_groups().await.unwrap(), []);
    }
    company.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sender_that_has_heard_nothing_encrypts_nothing_for_a_device_that_has_signed_out() {
    let company = Company::start(1).await;
    for (kind, person) in KINDS.into_iter().zip(["bob", "cy"]) {
        let [ann, phone] = company.phones([&format!("ann-{person}"), person]).await;
        let group = group_of(kind, &ann, &[&phone]).await;
        let before = ann.send(&group, "it asks before its first message").await.unwrap().epoch;
        let laptop = company.device(person, "laptop", 0).await;
        phone.sign_out().await.unwrap();
        assert_eq!(phone.group_ids().unwrap(), []);
        assert_eq!(ann.send(&group, "a secret").await.unwrap().epoch, before + 1);
        let members = ann.group(&group).unwrap().members;
        if kind == mls_client::GroupKind::Demls {
            assert_eq!(members, [ann.id().as_bytes(), laptop.id().as_bytes()]);
        } else {
            assert_eq!(members, [ann.id().as_bytes()]);
            assert_eq!(laptop.lost_groups().await.unwrap(), std::slice::from_ref(&group));
            laptop.dismiss_lost_group(&group).await.unwrap();
            assert_eq!(laptop.lost_groups().await.unwrap(), []);
            ann.invite(&group, &[id(person)]).await.unwrap();
        }
        join(&laptop, &group).await;
        assert_eq!(laptop.group(&group).unwrap().status, Status::Active);
    }
    company.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verified_marks_reach_the_devices_that_have_the_key() {
    let company = Company::start(1).await;
    let [phone, bob] = company.phones(["ann", "bob"]).await;
    let group = group_of(KINDS[0], &phone, &[&bob]).await;
    let key = phone.member_keys(&group).unwrap().remove(0);
    phone.set_account_key(&[7; 32]).unwrap();
    phone.set_verified(&key.member, &key.signature_key, true).unwrap();
    phone.resume_account().await.unwrap();

    let (laptop, other) = (company.device("ann", "laptop", 0).await, company.device("ann", "other", 0).await);
    let is_verified =
        |client: &Client, person: &ClientId| client.is_person_verified(&group, person.as_bytes()).unwrap();
    for (device, key) in [(&laptop, 7), (&other, 8)] {
        device.set_account_key(&[key; 32]).unwrap();
        device.join_own_groups().await.unwrap();
        assert_eq!(is_verified(device, &id("bob")), key == 7);
    }
    let running = [&phone, &laptop].map(Client::start);
    laptop.set_verified(&key.member, &key.signature_key, false).unwrap();
    until("the mark is withdrawn everywhere", || !is_verified(&phone, &id("bob"))).await;
    for running in running {
        running.stop().await;
    }
    company.stop().await;
}
