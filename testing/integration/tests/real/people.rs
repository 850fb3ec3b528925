//! People with devices, roles, consent and what a chat needs, through the library, with TLS and tokens.

use std::time::Duration;

use concordat_proto::log::v1::Reason;
use mls_client::{
    Change, Client, Committed, Error, GroupId, GroupKind, NewGroup, Notice, Rights, Role, Status,
    SystemClock, WaitingState,
};
use tokio::time::timeout;

use crate::{
    DEADLINE,
    company::{Company, are_all},
    id,
    service::{KINDS, group_of, join, read},
    until,
};

#[track_caller]
fn assert_denied<T: std::fmt::Debug>(done: &Result<T, Error>) {
    assert!(
        matches!(done, Err(Error::Call(error)) if error.reason == Some(Reason::PermissionDenied)),
        "{done:?}"
    );
}

fn admins(client: &Client, group: &GroupId) -> Vec<String> {
    let roles = client.roles(group).unwrap().unwrap();
    roles.holders(Role::Admin).map(|person| String::from_utf8(person.to_vec()).unwrap()).collect()
}

async fn members(client: &Client, group: &GroupId) -> Vec<String> {
    client.sync(group).await.unwrap().members.into_iter().map(|id| String::from_utf8(id).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_person_comes_and_goes_with_all_devices_and_a_new_one_needs_no_help() {
    let company = Company::start(1).await;
    for (kind, person) in KINDS.into_iter().zip(["bob", "cy"]) {
        let [ann, phone] = company.phones([&format!("ann-{person}"), person]).await;
        let laptop = company.device(person, "laptop", 0).await;
        let group = ann.create_group(NewGroup { kind, ..NewGroup::default() }).await.unwrap();
        ann.set_member_rights(&group, Rights::ADMINS_ONLY).await.unwrap();
        ann.invite(&group, &[id(person)]).await.unwrap();
        join(&phone, &group).await;
        join(&laptop, &group).await;

        let tablet = company.device(person, "tablet", 0).await;
        assert_eq!(tablet.devices().await.unwrap().len(), 3);
        assert_eq!(tablet.join_own_groups().await.unwrap(), std::slice::from_ref(&group));
        assert_eq!(members(&ann, &group).await.len(), 4);
        assert_eq!(
            ann.notices(&group).unwrap(),
            [Notice::NewDevice { member: tablet.id().as_bytes().to_vec() }]
        );

        ann.remove(&group, &[id(person)]).await.unwrap();
        assert_eq!(members(&ann, &group).await.len(), 1);
        let watch = company.device(person, "watch", 0).await;
        assert_eq!(watch.join_own_groups().await.unwrap(), []);
        assert_denied(&watch.rejoin(&group).await);
    }
    company.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_encrypted_for_a_stolen_device_even_by_a_member_without_rights() {
    let company = Company::start(1).await;
    for (kind, person) in KINDS.into_iter().zip(["ann", "amy"]) {
        let [stolen, bob] = company.phones([person, &format!("bob-{person}")]).await;
        let group = group_of(kind, &stolen, &[&bob]).await;
        stolen.set_member_rights(&group, Rights::ADMINS_ONLY).await.unwrap();
        // It is in no group, so it removes nobody itself.
        let laptop = company.device(person, "laptop", 0).await;
        laptop.revoke_device(stolen.id()).await.unwrap();
        assert!(matches!(stolen.devices().await, Err(Error::Call(error)) if error.is_revoked()));

        let before = bob.sync(&group).await.unwrap().epoch;
        assert_eq!(bob.send(&group, "a secret").await.unwrap().epoch, before + 1);
        // In a `demls` group, the removal of a person's last leaf adds their current devices.
        let (members, admin) = match kind {
            GroupKind::Demls => (vec![laptop.id().as_bytes(), bob.id().as_bytes()], person.to_owned()),
            _ => (vec![bob.id().as_bytes()], format!("bob-{person}")),
        };
        assert_eq!(bob.group(&group).unwrap().members, members);
        assert_eq!(admins(&bob, &group), [admin]);
    }
    company.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_device_is_told_that_it_is_revoked() {
    let company = Company::start(1).await;
    let ([phone], laptop) = (company.phones(["ann"]).await, company.device("ann", "laptop", 0).await);
    let running = [&phone, &laptop].map(Client::start);
    let mut revocation = phone.revocation();
    laptop.revoke_device(phone.id()).await.unwrap();
    timeout(DEADLINE, revocation.changed()).await.unwrap().unwrap();
    assert!(revocation.borrow().as_ref().unwrap().is_revoked());
    assert!(laptop.revocation().borrow().is_none());
    for running in running {
        running.stop().await;
    }
    company.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_told_of_a_removal_that_only_a_revocation_explains() {
    let company = Company::start(1).await;
    for (kind, person) in KINDS.into_iter().zip(["dan", "dee"]) {
        let [ann, bob, stolen] =
            company.phones([&format!("ann-{person}"), &format!("bob-{person}"), person]).await;
        let group = group_of(kind, &ann, &[&bob, &stolen]).await;
        ann.set_member_rights(&group, Rights::ADMINS_ONLY).await.unwrap();
        company.device(person, "laptop", 0).await.revoke_device(stolen.id()).await.unwrap();
        bob.sync(&group).await.unwrap();
        bob.send(&group, "a secret").await.unwrap();
        ann.sync(&group).await.unwrap();
        let [by, member] = [&bob, &stolen].map(|client| client.id().as_bytes().to_vec());
        assert!(ann.notices(&group).unwrap().contains(&Notice::RemovedAsGone { by, member }));
    }
    company.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_do_what_their_role_allows_and_a_group_keeps_an_admin() {
    let company = Company::start(1).await;
    let [ann, bob, cy, dan] = company.phones(["ann", "bob", "cy", "dan"]).await;
    for kind in KINDS {
        let group = group_of(kind, &ann, &[&bob, &cy]).await;
        assert_denied(&bob.set_member_rights(&group, Rights::ADMINS_ONLY).await);
        ann.set_member_rights(&group, Rights::ADMINS_ONLY).await.unwrap();
        // Bob has not read that yet, and builds his commit again in the state that has roles.
        assert_denied(&bob.remove(&group, &[id("ann")]).await);
        assert_denied(&bob.invite(&group, &[id("dan")]).await);
        assert_denied(&bob.set_role(&group, &id("bob"), Role::Admin).await);
        assert_denied(&bob.rename(&group, "mine").await);
        assert_denied(&bob.close_group(&group).await);
        assert_denied(&ann.set_role(&group, &id("ann"), Role::Member).await);
        bob.update(&group).await.unwrap();

        ann.set_member_rights(&group, Rights::EVERYBODY).await.unwrap();
        ann.set_role(&group, &id("cy"), Role::Banned).await.unwrap();
        assert_eq!(members(&bob, &group).await.len(), 2);
        assert_denied(&bob.invite(&group, &[id("cy")]).await);
        assert_denied(&bob.remove(&group, &[id("ann")]).await);
        bob.invite(&group, &[id("dan")]).await.unwrap();
        join(&dan, &group).await;

        ann.leave(&group).await.unwrap();
        dan.sync(&group).await.unwrap();
        dan.commit(&group, Change::new()).await.unwrap();
        assert_eq!(members(&bob, &group).await.len(), 2);
        assert_eq!(admins(&bob, &group), ["bob"]);
        assert!(bob.notices(&group).unwrap().iter().all(|notice| *notice == Notice::RolesChanged));
    }
    company.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invitation_names_its_inviter_and_waits_and_a_blocked_person_sends_none() {
    let company = Company::start(1).await;
    let [ann, bob] = company.phones(["ann", "bob"]).await;
    for kind in KINDS {
        let (wanted, unwanted) = (group_of(kind, &ann, &[&bob]).await, group_of(kind, &ann, &[&bob]).await);
        let waiting = bob.invitations().unwrap();
        assert!(
            waiting.len() == 2 && waiting.iter().all(|invitation| invitation.inviter == ann.id().as_bytes())
        );
        bob.confirm_group(&wanted).unwrap();
        bob.decline(&unwanted).await.unwrap();
        assert_eq!(bob.invitations().unwrap(), []);
        ann.sync(&unwanted).await.unwrap();
        ann.commit(&unwanted, Change::new()).await.unwrap();
        assert_eq!(members(&ann, &unwanted).await.len(), 1);

        bob.block(ann.id()).await.unwrap();
        assert_eq!(bob.blocked().await.unwrap(), [id("ann")]);
        let blocked = ann.invite(&unwanted, &[id("bob")]).await.unwrap_err().to_string();
        let unknown = ann.invite(&unwanted, &[id("zed")]).await.unwrap_err().to_string();
        assert_eq!(blocked.replace("bob", "zed"), unknown);
        assert!(ann.claim_key_package(bob.id()).await.is_err());
        bob.unblock(&id("ann")).await.unwrap();
    }
    company.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_chat_has_a_name_times_pages_waiting_messages_and_typing() {
    let company = Company::start(1).await;
    let [ann, bob] = company.phones(["ann", "bob"]).await;
    for kind in KINDS {
        let group = ann.create_group(NewGroup { kind, ..NewGroup::default() }).await.unwrap();
        ann.rename(&group, "Harbour").await.unwrap();
        ann.invite(&group, &[id("bob")]).await.unwrap();
        join(&bob, &group).await;
        assert_eq!(read(&bob, &group).await, [""; 0], "a name is no message");
        assert_eq!(bob.shared_name(&group).unwrap().as_deref(), Some("Harbour"));
        bob.rename(&group, "Port").await.unwrap();

        let begun = SystemClock::shared().now_ms();
        let ids = ["1", "never", "2", "3"].map(|text| ann.queue(&group, text.into(), text == "2").unwrap());
        assert!(ann.cancel(&group, ids[1]).unwrap());
        let waiting: Vec<_> =
            ann.waiting(&group).unwrap().iter().map(|message| (message.id, message.state)).collect();
        assert_eq!(waiting, [ids[0], ids[2], ids[3]].map(|id| (id, WaitingState::Queued)));
        ann.flush(&group).await.unwrap();
        assert!(!ann.cancel(&group, ids[0]).unwrap());
        for client in [&ann, &bob] {
            client.sync(&group).await.unwrap();
            assert_eq!(client.shared_name(&group).unwrap().as_deref(), Some("Port"));
            let newest = client.page(&group, None, 2).unwrap();
            let older = client.page(&group, Some(newest[0].seq), 2).unwrap();
            let all: Vec<_> = older.iter().chain(&newest).collect();
            assert_eq!(all.iter().map(|message| &message.body[..]).collect::<Vec<_>>(), [b"1", b"2", b"3"]);
            for message in all {
                let at = client.accepted_ms(&group, message.seq).unwrap().unwrap();
                assert!(at.abs_diff(begun) < DEADLINE.as_millis() as u64, "{at} and {begun}");
            }
        }

        let (running, mut transients, seq) = (bob.start(), bob.transients(), ann.group(&group).unwrap().seq);
        // They are lost until Bob listens.
        let typing = async {
            loop {
                ann.send_transient(&group, b"typing").await.unwrap();
                if let Ok(heard) = timeout(Duration::from_millis(200), transients.recv()).await {
                    return heard.unwrap();
                }
            }
        };
        let heard = timeout(DEADLINE, typing).await.unwrap();
        assert_eq!(
            (&heard.group, &heard.sender[..], &heard.body[..]),
            (&group, ann.id().as_bytes(), &b"typing"[..])
        );
        assert_eq!(read(&bob, &group).await.len(), 3, "it is not stored");
        // The log of a DeMLS group gets `Stable` entries at any time.
        assert!(kind == GroupKind::Demls || ann.sync(&group).await.unwrap().seq == seq);
        running.stop().await;
    }
    company.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_admins_who_remove_one_another_in_a_partition_the_one_in_the_log_stays() {
    let company = Company::start(2).await;
    let [ann, cy] = company.phones(["ann", "cy"]).await;
    let bob = company.device("bob", "phone", 1).await;
    let running = [&ann, &bob, &cy].map(Client::start);
    let group = ann.create_group(NewGroup { kind: GroupKind::Demls, ..NewGroup::default() }).await.unwrap();
    ann.invite(&group, &[id("bob"), id("cy")]).await.unwrap();
    ann.set_member_rights(&group, Rights::ADMINS_ONLY).await.unwrap();
    ann.set_role(&group, &id("bob"), Role::Admin).await.unwrap();
    are_all(&[&ann, &bob, &cy], &group).await;

    company.cut();
    assert!(matches!(bob.remove(&group, &[id("ann")]).await.unwrap(), Committed::Provisional { .. }));
    assert!(matches!(ann.remove(&group, &[id("bob")]).await.unwrap(), Committed::Accepted { .. }));
    company.heal();
    until("bob learns it", || matches!(bob.group(&group).unwrap().status, Status::Left(_))).await;
    ann.send(&group, "still here").await.unwrap();
    are_all(&[&ann, &cy], &group).await;
    assert_eq!(admins(&cy, &group), ["ann"]);
    for running in running {
        running.stop().await;
    }
    company.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_rights_makes_the_removal_that_an_admin_made_on_a_lost_branch() {
    let company = Company::start(2).await;
    let [stalker, cy] = company.phones(["stalker", "cy"]).await;
    let ann = company.device("ann", "phone", 1).await;
    let group = group_of(GroupKind::Demls, &ann, &[&stalker, &cy]).await;
    ann.set_member_rights(&group, Rights::ADMINS_ONLY).await.unwrap();
    let running = cy.start();

    company.cut();
    ann.set_role(&group, &id("stalker"), Role::Banned).await.unwrap();
    // It wins the epoch, with a device that the removal on the branch does not name.
    let second = company.device("stalker", "second", 0).await;
    assert_eq!(second.join_own_groups().await.unwrap().len(), 1);
    company.heal();
    until("cy has removed it", || {
        !cy.group(&group).unwrap().members.contains(&stalker.id().as_bytes().to_vec())
    })
    .await;
    let ann_is_back = ann.start();
    are_all(&[&ann, &cy], &group).await;
    assert_eq!(cy.roles(&group).unwrap().unwrap().role(b"stalker"), Role::Banned);
    running.stop().await;
    ann_is_back.stop().await;
    company.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_branch_is_read_and_its_removal_holds_although_members_have_new_leaves() {
    let company = Company::start(2).await;
    let [stalker, cy] = company.phones(["stalker", "cy"]).await;
    let ann = company.device("ann", "phone", 1).await;
    let group = group_of(GroupKind::Demls, &ann, &[&stalker, &cy]).await;

    company.cut();
    ann.remove(&group, &[id("stalker")]).await.unwrap();
    ann.send(&group, "from the ship").await.unwrap();
    stalker.rejoin(&group).await.unwrap();
    cy.rejoin(&group).await.unwrap();
    let running = cy.start();
    company.heal();
    until("cy has read the branch", || {
        cy.page(&group, None, 9).unwrap().iter().any(|of| of.body == b"from the ship")
    })
    .await;
    cy.send(&group, "only for ann").await.unwrap();
    assert!(matches!(stalker.sync(&group).await.unwrap().status, mls_client::Status::Left(_)));
    assert!(stalker.page(&group, None, 9).unwrap().iter().all(|of| of.body != b"only for ann"));
    running.stop().await;
    company.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_year_with_a_stolen_phone_an_admin_who_leaves_and_a_deleted_account_across_a_partition() {
    let company = Company::start(2).await;
    let [ann, stolen, dan] = company.phones(["ann", "bob", "dan"]).await;
    let (bob, cy, eve) = tokio::join!(
        company.device("bob", "laptop", 0),
        company.device("cy", "phone", 1),
        company.device("eve", "phone", 1)
    );
    let running = [&ann, &stolen, &bob, &cy, &dan, &eve].map(Client::start);
    let mut groups = Vec::new();
    for kind in KINDS {
        let group = ann.create_group(NewGroup { kind, ..NewGroup::default() }).await.unwrap();
        ann.invite(&group, &["bob", "cy", "dan", "eve"].map(id)).await.unwrap();
        ann.set_member_rights(&group, Rights::ADMINS_ONLY).await.unwrap();
        ann.set_role(&group, &id("cy"), Role::Admin).await.unwrap();
        are_all(&[&ann, &stolen, &bob, &cy, &dan, &eve], &group).await;
        groups.push(group);
    }

    company.cut();
    let forking = &groups[1];
    assert_denied(&eve.remove(forking, &[id("cy")]).await);
    cy.set_role(forking, &id("eve"), Role::Admin).await.unwrap();
    cy.send(forking, "from the ship").await.unwrap();
    bob.revoke_device(stolen.id()).await.unwrap();
    dan.delete_account().await.unwrap();
    assert_eq!(dan.group_ids().unwrap(), []);
    for group in &groups {
        ann.leave(group).await.unwrap();
        until("ann has left", || matches!(ann.group(group).unwrap().status, Status::Left(_))).await;
    }
    company.heal();

    until("the role from the branch is given again", || admins(&bob, forking) == ["cy", "eve"]).await;
    for group in &groups {
        are_all(&[&bob, &cy, &eve], group).await;
        cy.send(group, "after the year").await.unwrap();
        assert_eq!(read(&bob, group).await.last().unwrap(), "cy;device=phone: after the year");
        assert!(stolen.messages(group, 0, 100).unwrap().is_empty());
        assert!(
            !bob.notices(group).unwrap().iter().any(|notice| matches!(notice, Notice::Overstepped { .. }))
        );
    }
    assert_eq!(admins(&bob, &groups[0]), ["cy"]);
    assert_eq!(read(&bob, forking).await[0], "cy;device=phone: from the ship");
    for running in running {
        running.stop().await;
    }
    company.stop().await;
}
