//! After a branch has lost: removals first, then what was done there, once more.

use mls_client::{Change, GroupId, Options, Rights, Role, Status};

use super::story::{at_three_sites, finish, heal_and_check, is_provisional, story, story_with};
use crate::support::{Member, QUIET, Service, id, impatient, texts, until};

#[test]
fn a_removal_on_a_branch_that_loses_is_made_again_before_anything_else() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy", "mallory"]).await;
        let ([ann, bob, cy, mallory], group) = (&members[..], &group) else { unreachable!() };
        mallory.move_to(0);
        service.split(&[0, 0, 1], Some(0)).await;
        assert!(is_provisional(&cy.remove(group, &[id("mallory")]).await.unwrap()));
        // Mallory provokes a commit on the other side.
        mallory.update(group).await.unwrap();
        service.heal().await;
        // Whatever bob wants, the removal comes first.
        bob.sync(group).await.unwrap();
        assert!(bob.group(group).unwrap().repairing);
        bob.send(group, "without mallory").await.unwrap();
        assert!(!bob.group(group).unwrap().members.contains(&b"mallory".to_vec()));
        heal_and_check(service, group, &members).await;
        assert!(matches!(mallory.group(group).unwrap().status, Status::Left(_)));
        assert!(texts(mallory, group).is_empty());
        assert_eq!(texts(ann, group), ["without mallory"]);
    });
}

#[test]
fn a_removed_member_reads_past_a_branch_that_it_is_not_shown_up_to_its_removal() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy"]).await;
        let ([ann, bob, cy], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 0, 1], Some(0)).await;
        assert!(is_provisional(&cy.update(group).await.unwrap()));
        ann.update(group).await.unwrap();
        service.heal().await;
        service.stable(group).await;
        ann.sync(group).await.unwrap();
        assert!(service.marks(group).0 > 0, "the log names cy's commit before the removal");
        ann.send(group, "goodbye").await.unwrap();
        ann.remove(group, &[id("bob")]).await.unwrap();
        service.stable(group).await;
        assert!(matches!(bob.sync(group).await.unwrap().status, Status::Left(_)));
        assert_eq!(texts(bob, group), ["goodbye"]);
    });
}

#[test]
fn with_private_handshakes_whoever_removed_somebody_does_it_again() {
    at_three_sites(async |service| {
        let options = Options { private_handshakes: true, ..impatient() };
        let (members, group) = story_with(service, &["ann", "bob", "cy"], options).await;
        let ([ann, bob, cy], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 0, 1], Some(0)).await;
        assert!(is_provisional(&cy.remove(group, &[id("bob")]).await.unwrap()));
        ann.update(group).await.unwrap();
        heal_and_check(service, group, &members).await;
        assert!(matches!(bob.group(group).unwrap().status, Status::Left(_)));
        let (a, c) = (ann.group(group).unwrap(), cy.group(group).unwrap());
        assert_eq!((a.epoch_authenticator, a.members), (c.epoch_authenticator, c.members));
    });
}

#[test]
fn a_gateway_cannot_have_somebody_removed_whom_no_branch_removed() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy"]).await;
        let ([ann, bob, cy], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 0, 1], Some(0)).await;
        cy.update(group).await.unwrap();
        ann.update(group).await.unwrap();
        members.iter().for_each(|member| member.transport.faults().claim_owed = Some(1));
        service.heal().await;
        ann.sync(group).await.unwrap();
        ann.resume(group).await.unwrap();
        assert!(ann.group(group).unwrap().members.contains(&b"bob".to_vec()));
        heal_and_check(service, group, &members).await;
        assert_eq!(bob.group(group).unwrap().members.len(), 3);
    });
}

#[test]
fn whoever_added_somebody_on_a_branch_that_lost_adds_it_again() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy"]).await;
        let ([ann, _, cy], group) = (&members[..], &group) else { unreachable!() };
        let zoe = service.open("zoe", 2, impatient());
        zoe.publish_key_packages().await.unwrap();
        let invitation =
            Change::new().invite_with(id("zoe"), ann.claim_key_package(&id("zoe")).await.unwrap());
        service.history.lock().early_welcomes = Some(Default::default());
        service.split(&[0, 0, 1], Some(0)).await;
        cy.commit(group, invitation).await.unwrap();
        // She joins, and cannot replace her KeyPackage without a quorum.
        assert!(zoe.join_waiting(QUIET).await.unwrap_err().is_temporary());
        cy.send(group, "welcome, zoe").await.unwrap();
        zoe.sync(group).await.unwrap();
        assert_eq!(texts(&zoe, group), ["welcome, zoe"]);
        ann.update(group).await.unwrap();
        service.heal().await;
        // Gateways let her read again once cy has added her again. She finds that Welcome by herself.
        finish(cy, group).await;
        let view = zoe.sync(group).await.unwrap();
        assert_eq!((view.status, view.provisional), (Status::Active, false));
        let mut members = members;
        members.push(zoe);
        heal_and_check(service, group, &members).await;
        assert_eq!(members[3].group(group).unwrap().members.len(), 4);
    });
}

/// Cy adds Zoe on a branch that loses. She is removed `on_the_branch`, or `afterwards` before Cy has added her again.
fn stays_out(
    on_the_branch: impl AsyncFn(&[Member], &GroupId),
    afterwards: impl AsyncFn(&[Member], &GroupId),
) {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy", "dan"]).await;
        let ([ann, _, cy, _], group) = (&members[..], &group) else { unreachable!() };
        service.open("zoe", 2, impatient()).publish_key_packages().await.unwrap();
        let key_package = ann.claim_key_package(&id("zoe")).await.unwrap();
        service.split(&[0, 0, 1], Some(0)).await;
        cy.commit(group, Change::new().invite_with(id("zoe"), key_package)).await.unwrap();
        on_the_branch(&members, group).await;
        ann.update(group).await.unwrap();
        service.heal().await;
        service.stable(group).await;
        // Dan is first, and finds nobody to remove.
        finish(&members[3], group).await;
        cy.sync(group).await.unwrap();
        afterwards(&members, group).await;
        finish(cy, group).await;
        assert_eq!(cy.group(group).unwrap().members.len(), 4, "zoe is back");
        heal_and_check(service, group, &members).await;
    });
}

async fn remove_zoe(member: &Member, group: &GroupId) {
    member.sync(group).await.unwrap();
    member.remove(group, &[id("zoe")]).await.unwrap();
}

#[test]
fn whom_a_client_added_and_removed_on_a_branch_that_lost_stays_out() {
    stays_out(async |members, group| remove_zoe(&members[2], group).await, async |_, _| {});
}

#[test]
fn whom_another_member_removed_on_the_branch_is_not_added_again() {
    stays_out(async |members, group| remove_zoe(&members[3], group).await, async |_, _| {});
}

#[test]
fn a_removal_takes_back_an_addition_that_was_to_be_made_again() {
    stays_out(async |_, _| {}, async |members, group| remove_zoe(&members[2], group).await);
}

#[test]
fn whom_the_log_has_added_and_removed_meanwhile_is_not_added_again() {
    stays_out(
        async |members, group| {
            members[0].invite(group, &[id("zoe")]).await.unwrap();
            remove_zoe(&members[0], group).await;
        },
        async |_, _| {},
    );
}

/// Cy gives Bob a new leaf on a branch that loses, because of what Ann does `meanwhile`. Returns how many members there are in the end.
async fn replace_bobs_leaf(service: &Service, meanwhile: Change) -> usize {
    let (members, group) = story(service, &["ann", "bob", "cy"]).await;
    let ([ann, _, cy], group) = (&members[..], &group) else { unreachable!() };
    let key_package = cy.claim_key_package(&id("bob")).await.unwrap();
    service.split(&[0, 0, 1], Some(0)).await;
    cy.commit(group, Change::new().remove(id("bob")).invite_with(id("bob"), key_package)).await.unwrap();
    ann.commit(group, meanwhile).await.unwrap();
    service.heal().await;
    service.stable(group).await;
    finish(ann, group).await;
    finish(cy, group).await;
    ann.sync(group).await.unwrap().members.len()
}

#[test]
fn whom_a_lost_branch_removed_and_then_added_is_added_again() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy", "dan"]).await;
        let ([ann, _, cy, dan], group) = (&members[..], &group) else { unreachable!() };
        let key_package = cy.claim_key_package(&id("bob")).await.unwrap();
        service.split(&[0, 0, 1], Some(0)).await;
        dan.remove(group, &[id("bob")]).await.unwrap();
        cy.sync(group).await.unwrap();
        cy.commit(group, Change::new().invite_with(id("bob"), key_package)).await.unwrap();
        ann.update(group).await.unwrap();
        service.heal().await;
        service.stable(group).await;
        finish(ann, group).await;
        assert_eq!(ann.group(group).unwrap().members.len(), 4);
        heal_and_check(service, group, &members).await;
        assert_eq!(members[1].group(group).unwrap().status, Status::Active);
    });
}

#[test]
fn a_new_leaf_from_a_lost_branch_is_given_again() {
    at_three_sites(async |service| assert_eq!(replace_bobs_leaf(service, Change::new().update()).await, 3));
}

#[test]
fn a_new_leaf_from_a_lost_branch_does_not_undo_a_removal_in_the_log() {
    at_three_sites(async |service| {
        assert_eq!(replace_bobs_leaf(service, Change::new().remove(id("bob"))).await, 2);
    });
}

#[test]
fn with_private_handshakes_no_message_overtakes_a_removal_that_is_to_be_made_again() {
    at_three_sites(async |service| {
        let options = Options { private_handshakes: true, ..impatient() };
        let (members, group) = story_with(service, &["ann", "bob", "cy"], options).await;
        let ([ann, bob, cy], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 0, 1], Some(0)).await;
        cy.remove(group, &[id("bob")]).await.unwrap();
        ann.update(group).await.unwrap();
        service.heal().await;
        cy.sync(group).await.unwrap();
        cy.send(group, "without bob").await.unwrap();
        heal_and_check(service, group, &members).await;
        assert!(texts(bob, group).is_empty());
        assert_eq!(texts(ann, group), ["without bob"]);
    });
}

#[test]
fn a_role_from_a_lost_branch_is_given_again_also_if_the_log_says_so_during_the_key_update() {
    at_three_sites(async |service| {
        let (members, group) = story_with(service, &["ann", "bob", "cy"], Options::default()).await;
        let ([ann, _, cy], group) = (&members[..], &group) else { unreachable!() };
        ann.set_member_rights(group, Rights::ADMINS_ONLY).await.unwrap();
        ann.set_role(group, &id("cy"), Role::Admin).await.unwrap();
        cy.sync(group).await.unwrap();
        service.split(&[0, 0, 1], Some(0)).await;
        cy.set_role(group, &id("bob"), Role::Admin).await.unwrap();
        ann.update(group).await.unwrap();

        // Ann's commit makes cy renew its keys. Only the `Side` entry after it says that cy's own commit has lost.
        cy.transport.faults().lose_submissions = true;
        cy.move_to(0);
        let running = cy.client.start();
        until("cy renews its keys", || cy.group(group).unwrap().commit_pending).await;
        assert_eq!(service.marks(group).0, 0);
        service.heal().await;
        until("cy has read the Side entry", || {
            service.marks(group).0 > 0 && cy.group(group).unwrap().seq == service.log(group).len() as u64
        })
        .await;
        assert!(cy.group(group).unwrap().commit_pending);
        cy.transport.faults().lose_submissions = false;
        until("cy has nothing left to do", || !cy.group(group).unwrap().repairing).await;
        running.stop().await;
        heal_and_check(service, group, &members).await;
        assert_eq!(ann.roles(group).unwrap().unwrap().role(b"bob"), Role::Admin);
    });
}

#[test]
fn a_resync_forgets_no_ban_of_a_branch_that_has_lost() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy"]).await;
        let ([ann, bob, cy], group) = (&members[..], &group) else { unreachable!() };
        ann.set_role(group, &id("cy"), Role::Admin).await.unwrap();
        cy.sync(group).await.unwrap();
        service.split(&[0, 0, 1], Some(0)).await;
        cy.set_role(group, &id("bob"), Role::Banned).await.unwrap();
        ann.update(group).await.unwrap();
        // The log never hears of the branch.
        service.lose(2);
        service.evict_lost().await;
        cy.move_to(0);
        cy.rejoin(group).await.unwrap();
        cy.send(group, "without bob").await.unwrap();
        assert_eq!(cy.roles(group).unwrap().unwrap().role(b"bob"), Role::Banned);
        assert!(matches!(bob.sync(group).await.unwrap().status, Status::Left(_)));
        assert!(texts(bob, group).is_empty());
    });
}

#[test]
fn what_a_removed_member_added_is_not_added_again() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "mallory"]).await;
        let ([ann, _, mallory], group) = (&members[..], &group) else { unreachable!() };
        let zoe = service.open("zoe", 2, impatient());
        zoe.publish_key_packages().await.unwrap();
        let invitation =
            Change::new().invite_with(id("zoe"), ann.claim_key_package(&id("zoe")).await.unwrap());
        service.split(&[0, 0, 1], Some(0)).await;
        mallory.commit(group, invitation).await.unwrap();
        ann.remove(group, &[id("mallory")]).await.unwrap();
        let mut members = members;
        members.push(zoe);
        heal_and_check(service, group, &members).await;
        assert_eq!(members[0].group(group).unwrap().members, [b"ann".to_vec(), b"bob".to_vec()]);
    });
}

#[test]
fn a_message_that_comes_too_late_is_sent_again_by_its_author() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy"]).await;
        let ([ann, bob, cy], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 0, 1], Some(0)).await;
        cy.send(group, "better late").await.unwrap();
        // Its gateway does not come back, and is not waited for: the others delete what the message could be read with.
        service.lose(2);
        service.evict_lost().await;
        for member in [ann, bob] {
            member.sync(group).await.unwrap();
            member.update(group).await.unwrap();
            service.stable(group).await;
        }
        for member in [ann, bob] {
            member.sync(group).await.unwrap();
        }
        let (_, late, stable) = service.marks(group);
        assert!(late == 0 && stable > 0, "{late} {stable}");
        cy.move_to(0);
        heal_and_check(service, group, &members).await;
        assert!(service.marks(group).1 > 0, "what cy brought is late, and in the log");
        for member in [ann, bob] {
            assert_eq!(texts(member, group), ["better late"]);
        }
    });
}
