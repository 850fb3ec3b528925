//! Direct conversations that one person leaves, and perhaps starts again.

use std::time::Duration;

use mls_client::app::{App, ErrorReason, Group, GroupKind, GroupStatus, Invitations};
use tokio::time::sleep;

use crate::{
    branches::story::at_three_sites,
    support::{Service, simulate, until},
    timeline_rules::{KINDS, idle, new_app, say},
    timelines::{items, texts},
};

/// Ann asks for consent. Returns both people and their handles, after one message of each.
async fn talking(service: &Service, kind: GroupKind) -> ([App; 2], [Group; 2]) {
    let ann = idle(service, &format!("ann{kind:?};device=desk"), Invitations::Ask).await;
    let bob = idle(service, &format!("bob{kind:?}"), Invitations::Accept).await;
    ann.start().await.unwrap();
    bob.start().await.unwrap();
    let hers = ann.direct(&bob.person(), kind).await.unwrap();
    say(&hers, "one").await;
    bob.sync().await.unwrap();
    let his = bob.handle(hers.id().clone());
    say(&his, "two").await;
    ([ann, bob], [hers, his])
}

async fn leave(bob: &App, [hers, his]: &[Group; 2]) {
    his.leave().await.unwrap();
    until("Bob is out", || !hers.state().unwrap().members.contains(&bob.person())).await;
    bob.sync().await.unwrap();
}

/// Returns Bob's new group, and Ann's invitation to it.
async fn start_again([ann, bob]: &[App; 2], kind: GroupKind) -> (Group, Group) {
    let again = bob.direct(&ann.person(), kind).await.unwrap();
    say(&again, "again").await;
    ann.sync().await.unwrap();
    (again, ann.invitations().unwrap().pop().unwrap())
}

async fn new_phone(service: &Service, ann: &App, site: usize) -> App {
    let name = format!("{};device=phone", ann.person());
    let transport = std::sync::Arc::new(service.transport(&name, site).gateway().clone());
    let phone = new_app(service, &name, Invitations::Ask, transport, 0);
    phone.start().await.unwrap();
    phone.join_own_groups().await.unwrap();
    phone
}

#[test]
fn declining_a_conversation_that_was_started_again_keeps_its_history() {
    simulate(async |service| {
        for kind in KINDS {
            let (people, old) = talking(service, kind).await;
            leave(&people[1], &old).await;
            start_again(&people, kind).await.1.decline().await.unwrap();
            assert_eq!(texts(&old[0]), ["one", "two"]);
        }
    });
}

#[test]
fn an_archive_joins_the_parts_of_a_conversation_on_a_new_device() {
    simulate(async |service| {
        for kind in KINDS {
            let (people, old) = talking(service, kind).await;
            leave(&people[1], &old).await;
            let ((again, invitation), ann) = (start_again(&people, kind).await, &people[0]);
            invitation.accept().unwrap();
            let before = items(&old[0]);
            old[0].edit(&before[0].id, "edited").await.unwrap();
            old[0].flush().await.unwrap();

            let phone = new_phone(service, ann, 0).await;
            phone.import_history(&ann.export_history(&[7; 32], None).unwrap(), &[7; 32]).unwrap();
            people[1].sync().await.unwrap();
            again.delete_message(&before[1].id).await.unwrap();
            again.flush().await.unwrap();
            phone.sync().await.unwrap();
            assert_eq!(texts(&phone.handle(old[0].id().clone())), ["edited", "(deleted)", "again"]);
        }
    });
}

#[test]
fn a_message_that_the_log_places_behind_the_other_persons_departure_fails() {
    at_three_sites(async |service| {
        let (people, old) = talking(service, GroupKind::Demls).await;
        let phone = new_phone(service, &people[0], 1).await;
        let aboard = phone.handle(old[0].id().clone());
        say(&aboard, "in port").await;
        service.split(&[0, 1, 0], Some(0)).await;
        leave(&people[1], &old).await;
        let late = say(&aboard, "at sea").await;
        service.heal().await;
        let failure = || aboard.item(&late).unwrap().unwrap().failure.map(|failure| failure.reason);
        until("the message has failed", || failure() == Some(ErrorReason::NotAMember)).await;
        old[0].sync().await.unwrap();
        assert_eq!(texts(&old[0]), ["one", "two", "in port"]);

        // The list shows a failed message only until there is a newer one.
        let last = || phone.conversations().unwrap().remove(0).last_message.map(|item| item.text);
        assert_eq!(last().unwrap(), "at sea");
        sleep(Duration::from_secs(1)).await;
        start_again(&people, GroupKind::Demls).await.1.accept().unwrap();
        until("the list has the newer message", || last().is_some_and(|text| text == "again")).await;
    });
}

#[test]
fn a_conversation_is_deleted_and_forgotten_as_a_whole() {
    simulate(async |service| {
        for kind in KINDS {
            let (people, old) = talking(service, kind).await;
            leave(&people[1], &old).await;
            let (again, invitation) = start_again(&people, kind).await;
            invitation.accept().unwrap();
            assert_eq!(old[1].forget().await.unwrap_err().reason, ErrorReason::Member);
            assert_eq!(texts(&again), ["one", "two", "again"]);

            // Bob ends the new group, or Ann the old one.
            if kind == GroupKind::Mls { &again } else { &old[0] }.delete().await.unwrap();
            until("Ann is out", || invitation.state().unwrap().status != GroupStatus::Member).await;
            invitation.forget().await.unwrap();
            assert!(people[0].conversations().unwrap().is_empty());
        }
    });
}
