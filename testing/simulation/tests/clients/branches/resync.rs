//! A member makes a change on a branch, and stays away until retention has deleted its verdict.

use std::time::Duration;

use concordat_proto::gateway::v1::ReadEntriesRequest;
use mls_client::{Change, GroupId, Notice, Policy, Role, Transport};

use super::story::{at_three_sites, finish, heal, story};
use crate::support::{Member, id, impatient};

#[derive(Debug, Clone, Copy)]
enum Act {
    Invite(&'static str),
    Remove(&'static str),
    Assign(&'static str, Role),
}

async fn act(author: &Member, group: &GroupId, acts: &[Act], helper: &Member) {
    for act in acts {
        match *act {
            Act::Invite(name) => {
                let key_package = helper.claim_key_package(&id(name)).await.unwrap();
                author.commit(group, Change::new().invite_with(id(name), key_package)).await.map(drop)
            }
            Act::Remove(name) => author.remove(group, &[id(name)]).await.map(drop),
            Act::Assign(name, role) => author.set_role(group, &id(name), role).await,
        }
        .unwrap();
    }
}

async fn prune(group: &GroupId, admin: &Member) {
    let end = admin.sync(group).await.unwrap().seq;
    admin.set_policy(group, Policy { retain_entries: 1, ..Policy::default() }).await.unwrap();
    admin.update(group).await.unwrap();
    let cursor = Some(group_log::Cursor::Canonical { seq: end, chain: None }.into());
    let next = ReadEntriesRequest { group_id: group.to_bytes(), cursor, ..Default::default() };
    let is_pruned = async || admin.transport.read_entries(next.clone()).await.err();
    testbed::wait::eventually("pruning", Duration::from_secs(600), is_pruned).await.unwrap();
    admin.set_policy(group, Policy::default()).await.unwrap();
}

/// Cy and Dan are aboard and go away after `by_cy`. Ann makes the changes `since` before retention runs, and `last` afterwards.
fn changes_nothing(by_cy: &[Act], since: &[Act], last: &[Act], failures: usize) {
    at_three_sites(async |service| {
        let (mut members, group) = story(service, &["ann", "bob", "cy", "dan"]).await;
        members.insert(2, service.open("zoe", 0, impatient()));
        let ([ann, _, zoe, cy, dan], group) = (&members[..], &group) else { unreachable!() };
        zoe.publish_key_packages().await.unwrap();
        for admin in ["cy", "dan"] {
            ann.set_role(group, &id(admin), Role::Admin).await.unwrap();
        }
        cy.sync(group).await.unwrap();
        dan.sync(group).await.unwrap();
        service.split(&[0, 0, 1], Some(0)).await;
        act(cy, group, by_cy, ann).await;
        dan.sync(group).await.unwrap();
        ann.update(group).await.unwrap();
        heal(service, group, &members[..3]).await;
        act(ann, group, since, ann).await;
        heal(service, group, &members[..3]).await;
        prune(group, ann).await;
        act(ann, group, last, ann).await;

        let shown = || (ann.group(group).unwrap().members, ann.roles(group).unwrap().unwrap());
        let sorted = |(mut members, roles): (Vec<_>, _)| {
            members.sort();
            (members, roles)
        };
        let before = sorted(shown());
        for member in [cy, dan] {
            member.move_to(0);
            member.transport.faults().knows_devices = true;
            finish(member, group).await;
            member.send(group, "back").await.unwrap();
        }
        assert!(cy.notices(group).unwrap().iter().any(|of| matches!(of, Notice::EntriesMissed { .. })));
        ann.sync(group).await.unwrap();
        assert_eq!(sorted(shown()), before, "{by_cy:?}, then {since:?}");
        assert_eq!(cy.take_failed_changes().unwrap().len(), failures, "{by_cy:?}, then {since:?}");
    });
}

const UNDONE: [(&[Act], &[Act]); 5] = [
    (&[Act::Invite("zoe")], &[Act::Remove("zoe")]),
    (&[Act::Remove("bob")], &[Act::Invite("bob")]),
    (&[Act::Assign("bob", Role::Admin)], &[Act::Assign("bob", Role::Member)]),
    (&[Act::Assign("dan", Role::Member)], &[Act::Assign("dan", Role::Admin)]),
    (&[Act::Assign("bob", Role::Banned)], &[Act::Assign("bob", Role::Member), Act::Invite("bob")]),
];

#[test]
fn a_resync_reports_a_change_that_was_undone_and_does_not_repeat_it() {
    UNDONE.iter().for_each(|(change, undoing)| changes_nothing(change, undoing, &[], 1));
}

#[test]
fn a_resync_reports_no_change_that_holds_or_that_its_author_took_back() {
    for (change, undoing) in UNDONE {
        changes_nothing(change, &[], &[], 0);
        changes_nothing(&[change, undoing].concat(), &[], &[], 0);
    }
}

#[test]
fn a_member_that_returns_by_a_welcome_does_not_repeat_a_change_that_was_undone() {
    for (change, undoing) in UNDONE {
        let again = [Act::Remove("cy"), Act::Invite("cy"), Act::Assign("cy", Role::Admin)];
        changes_nothing(change, undoing, &again, 1);
    }
}
