//! A branch gives no power that the log has taken away, and loses none that the log still grants.

use mls_client::{Change, GroupId, Rights, Role, Status};

use super::story::{at_three_sites, finish, heal, heal_and_check, is_provisional, story};
use crate::support::{Member, Service, assert_agreement, id, impatient, texts};

const NAMES: [&str; 3] = ["ann", "bob", "mal"];

async fn set_roles(members: &[Member], group: &GroupId, rights: Rights, mal: Role) {
    members[0].set_member_rights(group, rights).await.unwrap();
    members[0].set_role(group, &id("mal"), mal).await.unwrap();
    for member in members {
        member.sync(group).await.unwrap();
    }
}

/// Ann and Bob have the quorum, and Mal is cut off.
async fn cut_off(service: &Service) {
    service.split(&[0, 0, 1], Some(0)).await;
}

async fn assert_everybody_stays(service: &Service, group: &GroupId, members: &[Member]) {
    let [ann, bob, mal] = members else { unreachable!() };
    heal(service, group, members).await;
    bob.send(group, "all here").await.unwrap();
    heal(service, group, members).await;
    assert_eq!(assert_agreement(&[ann, bob, mal], group).await.members.len(), 3);
    assert_eq!(texts(ann, group), ["all here"]);
    assert_eq!(ann.roles(group).unwrap().unwrap().holders(Role::Admin).collect::<Vec<_>>(), [b"ann"]);
}

#[test]
fn a_branch_from_before_the_roles_does_not_remove_the_admin() {
    for is_late in [false, true] {
        at_three_sites(async |service| {
            let (members, group) = story(service, &NAMES).await;
            let ([ann, _, mal], group) = (&members[..], &group) else { unreachable!() };
            cut_off(service).await;
            assert!(is_provisional(&mal.remove(group, &[id("ann")]).await.unwrap()));
            ann.set_member_rights(group, Rights::EVERYBODY).await.unwrap();
            if is_late {
                service.lose(2);
                service.evict_lost().await;
                service.stable(group).await;
                mal.move_to(0);
            }
            assert_everybody_stays(service, group, &members).await;
            let (side, late, _) = service.marks(group);
            assert_eq!((side > 0, late > 0), (!is_late, is_late));
        });
    }
}

#[test]
fn nothing_that_a_demoted_admin_does_on_a_branch_takes_effect() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &NAMES).await;
        let ([ann, bob, mal], group) = (&members[..], &group) else { unreachable!() };
        set_roles(&members, group, Rights::ADMINS_ONLY, Role::Admin).await;
        ann.rename(group, "ours").await.unwrap();
        mal.sync(group).await.unwrap();
        service.open("zoe", 2, impatient()).publish_key_packages().await.unwrap();
        let invitation =
            Change::new().invite_with(id("zoe"), mal.claim_key_package(&id("zoe")).await.unwrap());
        cut_off(service).await;
        mal.rename(group, "mine").await.unwrap();
        mal.commit(group, invitation).await.unwrap();
        mal.set_member_rights(group, Rights::EVERYBODY).await.unwrap();
        mal.set_role(group, &id("ann"), Role::Banned).await.unwrap();
        mal.remove(group, &[id("bob")]).await.unwrap();
        ann.set_role(group, &id("mal"), Role::Member).await.unwrap();
        assert_everybody_stays(service, group, &members).await;
        let roles = bob.roles(group).unwrap().unwrap();
        assert_eq!((roles.member_rights, roles.holders(Role::Banned).count()), (Rights::ADMINS_ONLY, 0));
        for member in &members {
            assert_eq!(member.shared_name(group).unwrap().as_deref(), Some("ours"), "{:?}", member.id());
        }
    });
}

#[test]
fn a_removal_that_the_log_still_permits_is_made_by_any_member() {
    for (rights, role) in [(Rights::ADMINS_ONLY, Role::Admin), (Rights::EVERYBODY, Role::Member)] {
        at_three_sites(async |service| {
            let (members, group) = story(service, &["ann", "bob", "mal", "dan"]).await;
            let ([ann, bob, mal, dan], group) = (&members[..], &group) else { unreachable!() };
            set_roles(&members, group, rights, role).await;
            cut_off(service).await;
            assert!(is_provisional(&mal.remove(group, &[id("dan")]).await.unwrap()));
            ann.update(group).await.unwrap();
            service.heal().await;
            finish(bob, group).await;
            assert_eq!(bob.group(group).unwrap().members.len(), 3);
            heal_and_check(service, group, &members).await;
            assert!(matches!(dan.group(group).unwrap().status, Status::Left(_)));
        });
    }
}
