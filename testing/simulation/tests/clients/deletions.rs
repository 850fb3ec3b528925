//! A deletion reaches every member who has any copy of its target, on whichever side of a partition they have joined.

use mls_client::{
    AnyGroupId, Client, GroupId, Role,
    app::{App, ErrorReason, GroupKind},
};

use crate::{
    branches::story::{at_three_sites, finish, heal, story},
    support::{Member, Service, impatient, until},
    timeline_rules::say,
    timelines::{exchange, handles, items, running, texts},
};

const SECRET: &str = "the code is 4711";

fn has_secret(member: &Client, group: &GroupId) -> bool {
    let messages = member.messages(group, 0, 100).unwrap();
    messages.iter().any(|message| String::from_utf8_lossy(&message.body).contains(SECRET))
}

/// The site accepts what is queued, and the sender does not learn that.
async fn lose_answer(member: &Member, group: &GroupId) {
    member.transport.faults().lose_outcome = true;
    member.flush(group).await.unwrap_err();
}

/// An admin at a site deletes a post, after so many commits there. Its author goes ashore, and encrypts it again for a newcomer.
async fn delete_at_a_site(service: &Service, commits: usize) {
    let (mut members, id) = story(service, &["ann", "bob", "admin", "author"]).await;
    members.push(service.open("newcomer", 0, impatient()));
    let ([ann, _, admin, author, newcomer], groups) = (&members[..], handles(&members, &id)) else {
        panic!()
    };
    newcomer.publish_key_packages().await.unwrap();
    groups[0].set_role("admin", Role::Admin).await.unwrap();
    exchange(&members[..4], &id).await;

    service.split(&[0, 0, 1], Some(0)).await;
    let post = groups[3].post(SECRET).await.unwrap();
    lose_answer(author, &id).await;
    admin.sync(&id).await.unwrap();
    for _ in 0..commits {
        admin.update(&id).await.unwrap();
    }
    groups[2].delete_message(&post).await.unwrap();
    finish(admin, &id).await;

    groups[0].remove(&["bob"]).await.unwrap();
    groups[0].invite(&["newcomer"]).await.unwrap();
    for _ in 0..10 {
        ann.update(&id).await.unwrap();
    }
    author.move_to(0);
    for member in [author, newcomer, newcomer] {
        finish(member, &id).await;
    }
    assert!(has_secret(newcomer, &id));

    heal(service, &id, &members).await;
    assert_eq!([ann, admin, author, newcomer].map(|member| has_secret(member, &id)), [false; 4]);
}

#[test]
fn a_deletion_at_a_site_reaches_a_member_who_has_joined_ashore() {
    at_three_sites(async |service| delete_at_a_site(service, 0).await);
}

#[test]
fn a_deletion_on_a_branch_that_is_longer_than_the_log_reaches_a_member_who_has_joined_ashore() {
    at_three_sites(async |service| delete_at_a_site(service, 15).await);
}

/// What the author does about a message that has failed.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Ending {
    Delete,
    DeleteWhileRetryIsQueued,
    DeleteAfterRetryIsSent,
    /// The deletion has failed together with the message.
    RetryDeletion,
    /// And retry after the invitation.
    DeleteWhileRemoved,
    /// And retry after another removal has made the deletion fail.
    DeleteBeforeRemoval,
    DeleteAfterRetryHasFailed,
}

/// A site delivers a message while its author is removed ashore. After a new invitation, no way of deleting it leaves a copy.
async fn delete_after_a_failure(service: &Service, is_plain: bool, is_answered: bool) {
    use Ending::*;

    let (members, id) = story(service, &["ann", "bob", "reader", "author"]).await;
    let ([_, _, reader, author], [ann, .., own]) = (&members[..], &handles(&members, &id)[..]) else {
        panic!()
    };
    // A plain message cannot be deleted before it is answered.
    let last = (is_answered || !is_plain).then_some(RetryDeletion);
    let last = last
        .into_iter()
        .chain([DeleteWhileRemoved, DeleteAfterRetryHasFailed].into_iter().filter(|_| is_answered));
    for ending in [Delete, DeleteWhileRetryIsQueued, DeleteAfterRetryIsSent, DeleteBeforeRemoval]
        .into_iter()
        .chain(last)
    {
        author.move_to(2);
        exchange(&members, &id).await;
        service.split(&[0, 0, 1], Some(0)).await;
        if is_plain { own.queue(SECRET.into(), false).map(drop) } else { own.post(SECRET).await.map(drop) }
            .unwrap();
        if is_answered {
            finish(author, &id).await
        } else {
            lose_answer(author, &id).await
        }
        finish(reader, &id).await;
        if ending == RetryDeletion {
            own.delete_message(&items(own).pop().unwrap().id).await.unwrap();
        }
        // A post that the site has confirmed fails only by a ban.
        if is_answered { ann.set_role("author", Role::Banned).await } else { ann.remove(&["author"]).await }
            .unwrap();
        author.move_to(0);
        author.sync(&id).await.unwrap();
        heal(service, &id, &members).await;
        if is_answered {
            ann.set_role("author", Role::Member).await.unwrap();
        }
        if ending == DeleteWhileRemoved {
            own.delete_message(&items(own).pop().unwrap().id).await.unwrap();
        }
        ann.invite(&["author"]).await.unwrap();
        heal(service, &id, &members).await;
        if matches!(ending, DeleteBeforeRemoval | DeleteAfterRetryHasFailed) {
            let failed = items(own).pop().unwrap().id;
            if ending == DeleteBeforeRemoval {
                own.delete_message(&failed).await
            } else {
                own.retry(&failed).await
            }
            .unwrap();
            ann.remove(&["author"]).await.unwrap();
            author.sync(&id).await.unwrap();
            ann.invite(&["author"]).await.unwrap();
            heal(service, &id, &members).await;
        }

        let failed = items(own).pop().unwrap();
        assert!(failed.failure.is_some() && has_secret(reader, &id), "{ending:?}");
        assert_eq!(failed.is_deleted, matches!(ending, DeleteWhileRemoved | DeleteBeforeRemoval));
        if !matches!(ending, Delete | DeleteAfterRetryHasFailed) {
            own.retry(&failed.id).await.unwrap();
        }
        if ending == DeleteAfterRetryIsSent {
            exchange(&members, &id).await;
            assert_eq!([ann, own].map(|group| items(group).pop().unwrap().text), [SECRET; 2]);
        }
        if ending != RetryDeletion && !failed.is_deleted {
            own.delete_message(&failed.id).await.unwrap();
        }
        exchange(&members, &id).await;
        assert!(!members.iter().any(|member| has_secret(member, &id)), "{ending:?}");
        assert!(items(own).iter().all(|item| item.is_deleted && item.failure.is_none()), "{ending:?}");
    }
}

#[test]
fn deleting_a_failed_post_deletes_the_copies_that_a_site_has_delivered() {
    at_three_sites(async |service| delete_after_a_failure(service, false, true).await);
}

#[test]
fn deleting_a_failed_post_deletes_its_copies_although_the_answer_was_lost() {
    at_three_sites(async |service| delete_after_a_failure(service, false, false).await);
}

#[test]
fn deleting_a_failed_plain_message_deletes_the_copies_that_a_site_has_delivered() {
    at_three_sites(async |service| delete_after_a_failure(service, true, true).await);
}

#[test]
fn deleting_a_failed_plain_message_deletes_its_copies_although_the_answer_was_lost() {
    at_three_sites(async |service| delete_after_a_failure(service, true, false).await);
}

/// Ann's post from a site has failed, because Bob had left their conversation. Returns her two devices, his, the group and the post's id.
async fn fail_in_direct_conversation(service: &Service) -> ([App; 3], GroupId, String) {
    let ann = running(service, "ann;device=1", 2).await;
    let (laptop, bob) = (running(service, "ann;device=2", 0).await, running(service, "bob", 0).await);
    let group = ann.direct("bob", GroupKind::Demls).await.unwrap();
    let AnyGroupId::Logged(id) = group.id() else { panic!() };
    let size = |app: &App| app.client().group(id).map_or(0, |view| view.members.len());
    until("all devices", || [&ann, &laptop, &bob].map(size) == [3; 3]).await;
    service.stable(id).await;
    service.split(&[0, 0, 1], Some(0)).await;
    let post = say(&group, SECRET).await;
    bob.handle(id.into()).leave().await.unwrap();
    until("Bob's removal", || size(&laptop) == 2).await;
    service.heal().await;
    until("the void copies", || items(&group)[0].failure.is_some() && has_secret(laptop.client(), id)).await;
    ([ann, laptop, bob], id.clone(), post)
}

#[test]
fn a_post_that_is_retried_in_the_next_group_of_a_direct_conversation_leaves_no_copy_in_the_first() {
    at_three_sites(async |service| {
        let ([ann, laptop, _bob], id, post) = &fail_in_direct_conversation(service).await;
        let group = ann.direct("bob", GroupKind::Demls).await.unwrap();
        group.retry(post).await.unwrap();
        until("their deletion", || !has_secret(ann.client(), id) && !has_secret(laptop.client(), id)).await;
        assert_eq!([texts(&group), texts(&laptop.handle(id.into()))], [[SECRET]; 2]);
    });
}

#[test]
fn a_failed_deletion_of_void_copies_does_not_delete_the_post_at_its_next_retry() {
    at_three_sites(async |service| {
        let ([ann, laptop, bob], id, post) = &fail_in_direct_conversation(service).await;
        let second = ann.direct("bob", GroupKind::Demls).await.unwrap();
        bob.sync().await.unwrap();
        ann.stop().await;
        second.retry(post).await.unwrap();
        bob.handle(second.id().clone()).leave().await.unwrap();
        ann.start().await.unwrap();
        until("the second failure", || items(&second)[0].failure.is_some()).await;

        let third = ann.direct("bob", GroupKind::Demls).await.unwrap();
        third.retry(post).await.unwrap();
        third.flush().await.unwrap();
        assert_eq!(texts(&third), [SECRET]);
        until("the copies' deletion", || !has_secret(laptop.client(), id)).await;
    });
}

#[test]
fn a_deletion_of_void_copies_fails_visibly_while_the_other_person_is_gone() {
    at_three_sites(async |service| {
        let ([ann, laptop, _bob], id, post) = &fail_in_direct_conversation(service).await;
        let first = ann.handle(id.into());
        first.delete_message(post).await.unwrap();
        let item = first.item(post).unwrap().unwrap();
        assert!(item.is_deleted && item.failure.is_some() && !has_secret(ann.client(), id));

        let second = ann.direct("bob", GroupKind::Demls).await.unwrap();
        second.retry(post).await.unwrap();
        until("the copies' deletion", || !has_secret(laptop.client(), id)).await;
        assert!(items(&second).is_empty());
    });
}

#[test]
fn a_failed_deletion_stays_while_its_author_is_removed_or_no_longer_an_admin() {
    at_three_sites(async |service| {
        let (members, id) = story(service, &["ann", "bob"]).await;
        let [ann, bob] = &handles(&members, &id)[..] else { panic!() };
        ann.set_role("bob", Role::Admin).await.unwrap();
        let posts @ [hers, his] = &[ann.post("hers").await.unwrap(), bob.post("his").await.unwrap()];
        bob.react(his, "+").await.unwrap();
        exchange(&members, &id).await;
        bob.unreact(his, "+").await.unwrap();
        for post in posts {
            bob.delete_message(post).await.unwrap();
        }
        ann.remove(&["bob"]).await.unwrap();
        members[1].sync(&id).await.unwrap();
        let failures = || [hers, his].map(|post| bob.item(post).unwrap().unwrap().failure.is_some());
        bob.delete_message(his).await.unwrap_err();
        assert_eq!(failures(), [true; 2]);

        ann.invite(&["bob"]).await.unwrap();
        heal(service, &id, &members).await;
        assert_eq!(bob.retry(hers).await.unwrap_err().reason, ErrorReason::PermissionDenied);
        bob.delete_message(his).await.unwrap();
        assert_eq!(failures(), [true, false]);

        ann.delete_message(hers).await.unwrap();
        exchange(&members, &id).await;
        bob.delete_message(hers).await.unwrap();
        assert_eq!(failures(), [false; 2]);
    });
}

#[test]
fn a_rejected_deletion_leaves_a_queued_edit() {
    at_three_sites(async |service| {
        let (members, id) = story(service, &["ann", "bob"]).await;
        let bob = &handles(&members, &id)[1];
        let post = bob.post("draft").await.unwrap();
        exchange(&members, &id).await;
        bob.edit(&post, "final").await.unwrap();
        assert!(futures::FutureExt::now_or_never(bob.leave()).is_none());
        assert_eq!(bob.delete_message(&post).await.unwrap_err().reason, ErrorReason::Leaving);
        assert_eq!(texts(bob), ["final"]);
    });
}

#[test]
fn a_rejected_retry_leaves_a_post_whose_deletion_has_failed_too() {
    at_three_sites(async |service| {
        let (members, id) = story(service, &["ann", "bob", "author"]).await;
        let [ann, _, own] = &handles(&members, &id)[..] else { panic!() };
        service.split(&[0, 0, 1], Some(0)).await;
        let post = own.post(SECRET).await.unwrap();
        finish(&members[2], &id).await;
        own.delete_message(&post).await.unwrap();
        ann.remove(&["author"]).await.unwrap();
        members[2].move_to(0);
        members[2].sync(&id).await.unwrap();
        let before = items(own);
        assert!(before.last().unwrap().failure.is_some());
        assert_eq!(own.retry(&post).await.unwrap_err().reason, ErrorReason::NotAMember);
        assert_eq!(items(own), before);
    });
}

#[test]
fn a_newer_edit_or_reaction_ends_the_failed_one() {
    at_three_sites(async |service| {
        let (members, id) = story(service, &["ann", "bob"]).await;
        let [ann, bob] = &handles(&members, &id)[..] else { panic!() };
        let mut posts = Vec::new();
        for text in ["edited", "added", "taken back"] {
            posts.push(bob.post(text).await.unwrap());
        }
        let [edited, added, taken_back] = &posts[..] else { panic!() };
        bob.react(taken_back, "+").await.unwrap();
        exchange(&members, &id).await;
        bob.edit(edited, SECRET).await.unwrap();
        bob.react(added, "+").await.unwrap();
        bob.unreact(taken_back, "+").await.unwrap();
        ann.remove(&["bob"]).await.unwrap();
        members[1].sync(&id).await.unwrap();
        ann.invite(&["bob"]).await.unwrap();
        heal(service, &id, &members).await;

        let failures =
            || [edited, added, taken_back].map(|post| bob.item(post).unwrap().unwrap().failure.is_some());
        for post in &posts {
            bob.react(post, "another").await.unwrap();
        }
        assert_eq!(failures(), [true; 3]);
        bob.edit(edited, "newer").await.unwrap();
        bob.unreact(added, "+").await.unwrap();
        bob.react(taken_back, "+").await.unwrap();
        assert_eq!(failures(), [false; 3]);
    });
}
