//! Changes that an outage has kept from the log are made later: no removal is lost, overtaken by a message, or undone.

use mls_client::{GroupId, GroupKind, NewGroup, Role, Status};

use crate::support::{Member, QUIET, gather, id, impatient, simulate, texts, until};

/// Runs a test in a group of each kind, with Ann, Bob and Mal. Zoe can be invited.
fn in_each_kind(test: impl AsyncFn([&Member; 3], &GroupId)) {
    simulate(async |service| {
        let members = ["ann", "bob", "mal"].map(|name| service.open(name, 0, impatient()));
        service.client("zoe").publish_key_packages().await.unwrap();
        for kind in [GroupKind::Mls, GroupKind::Demls] {
            println!("in a group of the kind {kind:?}");
            let group = gather(&members, NewGroup { kind, ..NewGroup::default() }).await;
            test(members.each_ref(), &group).await;
        }
    });
}

/// The member's submissions are lost while it tries this.
async fn in_an_outage<T>(member: &Member, change: impl Future<Output = Result<T, mls_client::Error>>) {
    member.transport.faults().lose_submissions = true;
    assert!(change.await.is_err_and(|error| error.is_temporary()));
    member.transport.faults().lose_submissions = false;
}

/// No call of the member gets through while it tries this.
async fn offline<T>(member: &Member, change: impl Future<Output = Result<T, mls_client::Error>>) {
    member.transport.faults().percent = 100;
    assert!(change.await.is_err_and(|error| error.is_temporary()));
    member.transport.faults().percent = 0;
}

pub(crate) async fn members(member: &Member, group: &GroupId) -> Vec<String> {
    let names = member.sync(group).await.unwrap().members;
    names.into_iter().map(|name| String::from_utf8(name).unwrap()).collect()
}

async fn assert_out_and_has_read_nothing(member: &Member, group: &GroupId) {
    assert!(matches!(member.sync(group).await.unwrap().status, Status::Left(_)));
    assert_eq!(texts(member, group), Vec::<String>::new());
}

async fn invite_and_remove_zoe(member: &Member, group: &GroupId) {
    // Whoever loses twice skips to the end of the log.
    for _ in 0..2 {
        member.update(group).await.unwrap();
    }
    member.invite(group, &[id("zoe")]).await.unwrap();
    member.remove(group, &[id("zoe")]).await.unwrap();
}

#[test]
fn a_stored_removal_is_made_although_its_target_has_committed_first() {
    in_each_kind(async |[ann, bob, mal], group| {
        in_an_outage(ann, ann.remove(group, &[id("mal")])).await;
        mal.update(group).await.unwrap();
        assert!(!ann.sync(group).await.unwrap().commit_pending);
        ann.resume(group).await.unwrap();
        assert_eq!(members(bob, group).await, ["ann", "bob"]);
    });
}

#[test]
fn a_stored_removal_outlasts_a_restart_and_a_running_client_makes_it() {
    simulate(async |service| {
        let members = ["ann", "mal"].map(|name| service.open(name, 0, impatient()));
        let group = &gather(&members, NewGroup::default()).await;
        let [ann, mal] = members;
        in_an_outage(&ann, ann.remove(group, &[id("mal")])).await;
        mal.update(group).await.unwrap();
        ann.sync(group).await.unwrap();
        drop(ann);
        let ann = service.open("ann", 0, impatient());
        let _running = ann.start();
        until("mal is out", || ann.group(group).unwrap().members.len() == 1).await;
    });
}

#[test]
fn no_message_overtakes_a_stored_removal() {
    in_each_kind(async |[ann, _, mal], group| {
        in_an_outage(ann, ann.remove(group, &[id("mal")])).await;
        ann.send(group, "my new address").await.unwrap();
        assert_out_and_has_read_nothing(mal, group).await;
    });
}

#[test]
fn what_was_written_in_the_outage_after_a_removal_is_not_for_the_removed() {
    in_each_kind(async |[ann, bob, mal], group| {
        in_an_outage(ann, ann.remove(group, &[id("mal")])).await;
        in_an_outage(ann, ann.send(group, "my new address")).await;
        mal.update(group).await.unwrap();
        ann.sync(group).await.unwrap();
        ann.flush(group).await.unwrap();
        assert_out_and_has_read_nothing(mal, group).await;
        bob.sync(group).await.unwrap();
        assert_eq!(texts(bob, group), ["my new address"]);
    });
}

#[test]
fn no_transient_message_overtakes_a_stored_removal() {
    in_each_kind(async |[ann, _, _], group| {
        let calls_the_gateway = async || {
            ann.transport.faults().percent = 100;
            let sent = ann.send_transient(group, b"typing").await;
            ann.transport.faults().percent = 0;
            sent.is_err()
        };
        in_an_outage(ann, ann.remove(group, &[id("mal")])).await;
        assert!(!calls_the_gateway().await);
        ann.resume(group).await.unwrap();
        assert!(calls_the_gateway().await);
    });
}

#[test]
fn no_message_overtakes_a_stored_ban() {
    in_each_kind(async |[ann, _, mal], group| {
        ann.set_role(group, &id("bob"), Role::Admin).await.unwrap();
        in_an_outage(ann, ann.set_role(group, &id("mal"), Role::Banned)).await;
        mal.update(group).await.unwrap();
        ann.sync(group).await.unwrap();
        ann.send(group, "my new address").await.unwrap();
        assert_out_and_has_read_nothing(mal, group).await;
    });
}

#[test]
fn a_removal_is_stored_behind_a_commit_that_is_pending() {
    in_each_kind(async |[ann, bob, _], group| {
        in_an_outage(ann, ann.update(group)).await;
        in_an_outage(ann, ann.remove(group, &[id("mal")])).await;
        ann.resume(group).await.unwrap();
        assert_eq!(members(bob, group).await, ["ann", "bob"]);
    });
}

#[test]
fn a_stored_removal_that_the_roles_forbid_holds_up_neither_others_nor_messages() {
    in_each_kind(async |[ann, bob, mal], group| {
        ann.set_role(group, &id("bob"), Role::Member).await.unwrap();
        bob.sync(group).await.unwrap();
        in_an_outage(bob, bob.update(group)).await;
        in_an_outage(bob, bob.remove(group, &[id("ann")])).await;
        in_an_outage(bob, bob.remove(group, &[id("mal")])).await;
        bob.send(group, "my new address").await.unwrap();
        assert_eq!(members(ann, group).await, ["ann", "bob"]);
        assert_out_and_has_read_nothing(mal, group).await;
    });
}

#[test]
fn a_stored_removal_that_another_member_has_made_is_not_made_again() {
    in_each_kind(async |[ann, bob, mal], group| {
        in_an_outage(ann, ann.remove(group, &[id("mal")])).await;
        bob.remove(group, &[id("mal")]).await.unwrap();
        bob.invite(group, &[id("mal")]).await.unwrap();
        mal.join_waiting(QUIET).await.unwrap();
        ann.sync(group).await.unwrap();
        ann.resume(group).await.unwrap();
        assert_eq!(members(bob, group).await, ["ann", "bob", "mal"]);
    });
}

#[test]
fn a_stored_invitation_is_made_although_another_commit_was_first() {
    in_each_kind(async |[ann, bob, _], group| {
        in_an_outage(ann, ann.invite(group, &[id("zoe")])).await;
        bob.update(group).await.unwrap();
        ann.sync(group).await.unwrap();
        ann.resume(group).await.unwrap();
        assert_eq!(members(bob, group).await, ["ann", "bob", "mal", "zoe"]);
    });
}

#[test]
fn a_pending_commit_does_not_bring_back_whom_the_group_has_removed_since() {
    in_each_kind(async |[ann, bob, _], group| {
        in_an_outage(ann, ann.invite(group, &[id("zoe")])).await;
        invite_and_remove_zoe(bob, group).await;
        ann.resume(group).await.unwrap();
        assert_eq!(members(bob, group).await, ["ann", "bob", "mal"]);
    });
}

#[test]
fn a_deferred_invitation_does_not_bring_back_whom_the_group_has_removed_since() {
    in_each_kind(async |[ann, bob, _], group| {
        offline(ann, ann.invite(group, &[id("zoe")])).await;
        invite_and_remove_zoe(bob, group).await;
        ann.resume(group).await.unwrap();
        assert_eq!(members(bob, group).await, ["ann", "bob", "mal"]);
    });
}

#[test]
fn whom_the_group_has_removed_is_awaited_no_more() {
    in_each_kind(async |[ann, bob, _], group| {
        ann.await_clients(group, &[id("zoe")]).unwrap();
        invite_and_remove_zoe(bob, group).await;
        ann.invite_awaited(group).await.unwrap();
        assert_eq!(members(bob, group).await, ["ann", "bob", "mal"]);
    });
}

#[test]
fn an_invitation_after_a_removal_is_stored_and_made() {
    in_each_kind(async |[ann, bob, mal], group| {
        ann.remove(group, &[id("mal")]).await.unwrap();
        offline(ann, ann.invite(group, &[id("mal")])).await;
        ann.resume(group).await.unwrap();
        mal.join_waiting(QUIET).await.unwrap();
        assert_eq!(members(bob, group).await, ["ann", "bob", "mal"]);
    });
}

#[test]
fn a_removal_takes_back_an_invitation_that_is_pending() {
    in_each_kind(async |[ann, bob, _], group| {
        in_an_outage(ann, ann.invite(group, &[id("zoe")])).await;
        in_an_outage(ann, ann.remove(group, &[id("zoe")])).await;
        ann.resume(group).await.unwrap();
        assert_eq!(members(bob, group).await, ["ann", "bob", "mal"]);
    });
}
