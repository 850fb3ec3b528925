//! Welcomes and leaves that are not what they claim to be.

use concordat_proto::{
    gateway::v1::{SubmitRequest, UploadBranchEntriesRequest},
    log::v1::{Application, BranchEntry, Commit, Content, content},
};
use mls_client::{Change, EventKind, GroupId, GroupKind, NewGroup, Store, Transport};

use crate::{
    branches::story::{at_three_sites, story},
    support::{Member, QUIET, assert_agreement, gather, id, impatient, simulate, until},
};

/// `forger` and `inviter` both add zoe with one KeyPackage, and only the commit of `inviter` is submitted. Zoe gets the Welcome of `forger`
/// in the envelope of that commit.
async fn invite_with_wrong_welcome(
    group: &GroupId,
    [inviter, forger, zoe]: [&Member; 3],
    before_commit: impl AsyncFnOnce(),
) {
    zoe.publish_key_packages().await.unwrap();
    let key_package = inviter.claim_key_package(&id("zoe")).await.unwrap();
    let invitation = || Change::new().invite_with(id("zoe"), key_package.clone());
    forger.transport.faults().lose_submissions = true;
    forger.commit(group, invitation()).await.unwrap_err();
    before_commit().await;
    inviter.commit(group, invitation()).await.unwrap();
    let welcome = forger.transport.faults().last_submission.welcome.clone();
    assert!(!welcome.is_empty() && welcome != inviter.transport.faults().last_submission.welcome);
    zoe.transport.faults().wrong_welcome = Some(welcome);
}

#[test]
fn a_client_joins_the_accepted_state_instead_of_the_one_in_a_wrong_welcome() {
    for kind in [GroupKind::Mls, GroupKind::Demls] {
        simulate(async |service| {
            let members = ["ann", "mal"].map(|name| service.open(name, 0, impatient()));
            let group = gather(&members, NewGroup { kind, ..NewGroup::default() }).await;
            let ([ann, mal], zoe) = (&members, service.client("zoe"));
            invite_with_wrong_welcome(&group, [ann, mal, &zoe], async || {}).await;
            assert_eq!(zoe.join_waiting(QUIET).await.unwrap(), std::slice::from_ref(&group));
            assert_agreement(&[ann, &zoe], &group).await;
            assert_eq!(zoe.inviter(&group).unwrap().unwrap(), b"ann");
            assert!(!zoe.is_confirmed(&group).unwrap());
        });
    }
}

#[test]
fn a_wrong_welcome_to_a_branch_is_reported_and_not_used() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["mal", "bob", "cy"]).await;
        let ([mal, _, cy], zoe) = (&members[..], service.open("zoe", 2, impatient())) else { unreachable!() };
        service.history.lock().early_welcomes = Some(Default::default());
        let split = async || service.split(&[0, 0, 1], Some(0)).await;
        invite_with_wrong_welcome(&group, [cy, mal, &zoe], split).await;
        let mut events = zoe.events();
        assert_eq!(zoe.join_waiting(QUIET).await.unwrap_or_default(), []);
        let mut events = std::iter::from_fn(|| events.try_recv().ok());
        assert!(events.any(|event| matches!(event.kind, EventKind::WelcomeUnusable { .. })));
        assert!(zoe.group(&group).is_err());
    });
}

#[test]
fn a_leaf_that_was_added_without_the_directory_cannot_act_through_an_upload() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "mal"]).await;
        let (mal, made_up) = (&members[2], service.open("ann;device=x", 2, impatient()));
        // The KeyPackage never reaches the directory, as if mal had made it.
        made_up.transport.faults().lose_uploads = true;
        made_up.publish_key_packages().await.unwrap_err();
        let key_package = made_up.transport.faults().last_key_packages[0].to_vec();
        service.history.lock().early_welcomes = Some(Default::default());
        service.split(&[0, 0, 1], Some(0)).await;
        mal.commit(&group, Change::new().invite_with(made_up.id().clone(), key_package)).await.unwrap();
        assert!(made_up.join_waiting(QUIET).await.err().is_none_or(|error| error.is_temporary()));
        made_up.transport.faults().lose_submissions = true;
        made_up.remove(&group, &[id("bob")]).await.unwrap_err();

        let SubmitRequest { message, group_info, parent_state_id, .. } =
            made_up.transport.faults().last_submission.clone();
        let commit = content::Content::Commit(Commit { message, group_info, ..Commit::default() });
        let (author, content) = (made_up.id().to_bytes(), Some(Content { content: Some(commit) }));
        let entries = vec![BranchEntry { parent_state_id, author, content, facts: None }];
        let upload = UploadBranchEntriesRequest { group_id: group.to_bytes(), entries };
        let refusal = mal.transport.upload_branch_entries(upload).await.unwrap_err();
        assert!(refusal.message.contains("only its author can upload it"), "{refusal}");
    });
}

#[test]
fn a_leaf_that_has_taken_a_members_place_at_an_evicted_site_cannot_act_through_an_upload() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "mal"]).await;
        let ([ann, _, mal], group) = (&members[..], &group) else { unreachable!() };
        let made_up = service.member(Store::in_memory().unwrap(), "bob", 2, impatient());
        made_up.transport.faults().lose_uploads = true;
        made_up.publish_key_packages().await.unwrap_err();
        let key_package = made_up.transport.faults().last_key_packages[0].to_vec();
        service.history.lock().early_welcomes = Some(Default::default());
        service.split(&[0, 0, 1], Some(0)).await;
        mal.remove(group, &[id("bob")]).await.unwrap();
        mal.commit(group, Change::new().invite_with(id("bob"), key_package)).await.unwrap();
        assert!(made_up.join_waiting(QUIET).await.err().is_none_or(|error| error.is_temporary()));
        made_up.transport.faults().lose_submissions = true;
        made_up.send(group, "forged").await.unwrap_err();

        service.evict(2).await;
        ann.update(group).await.unwrap();
        service.stable(group).await;
        service.heal().await;
        until("the branch is late", || service.marks(group).1 > 0).await;

        let SubmitRequest { message, parent_state_id, .. } =
            made_up.transport.faults().last_submission.clone();
        let content = Some(Content { content: Some(content::Content::Application(Application { message })) });
        let entries =
            vec![BranchEntry { parent_state_id, author: id("bob").to_bytes(), content, facts: None }];
        let upload = UploadBranchEntriesRequest { group_id: group.to_bytes(), entries };
        mal.move_to(0);
        let refusal = mal.transport.upload_branch_entries(upload).await.unwrap_err();
        assert!(refusal.message.contains("only its author can upload it"), "{refusal}");
    });
}

#[test]
fn a_welcome_to_a_branch_is_ignored_if_the_client_has_blocked_its_inviter() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy"]).await;
        let (cy, zoe) = (&members[2], service.open("zoe", 2, impatient()));
        zoe.publish_key_packages().await.unwrap();
        let key_package = cy.claim_key_package(&id("zoe")).await.unwrap();
        zoe.block(cy.id()).await.unwrap();
        service.history.lock().early_welcomes = Some(Default::default());
        service.split(&[0, 0, 1], Some(0)).await;
        cy.commit(&group, Change::new().invite_with(id("zoe"), key_package)).await.unwrap();
        assert_eq!(zoe.join_waiting(QUIET).await.unwrap_or_default(), []);
        assert!(service.history.lock().early_welcomes.as_ref().unwrap().is_empty(), "it was delivered");
        assert!(zoe.group(&group).is_err());
    });
}

#[test]
fn an_invitee_keeps_a_welcome_whose_commit_a_disconnected_gateway_lacks() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob"]).await;
        let zoe = service.open("zoe", 0, impatient());
        zoe.publish_key_packages().await.unwrap();
        service.split(&[0, 1, 0], Some(0)).await;
        members[0].invite(&group, &[id("zoe")]).await.unwrap();
        // The link was up for just long enough to deliver it.
        zoe.transport.faults().welcomes.push(service.welcome("zoe"));
        zoe.move_to(1);
        let mut events = zoe.events();
        assert!(zoe.transport.get_group_info(group.to_bytes()).await.unwrap_err().is_temporary());
        let error = zoe.join_waiting(QUIET).await.unwrap_err();
        assert!(error.is_temporary(), "{error}");
        assert!(zoe.transport.faults().welcomes.is_empty(), "the Welcome was tried");
        let kinds = Vec::from_iter(std::iter::from_fn(|| events.try_recv().ok()).map(|event| event.kind));
        assert!(!kinds.iter().any(|kind| matches!(kind, EventKind::WelcomeUnusable { .. })), "{kinds:?}");
        service.heal().await;
        assert_eq!(zoe.join_waiting(QUIET).await.unwrap(), [group]);
    });
}
