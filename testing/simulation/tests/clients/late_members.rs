//! A device enters the log after a branch has lost, and acts before any member who can verify that branch has run.

use std::time::Duration;

use mls_client::{ClientId, Notice, Rights, Role, Status};
use tokio::time::sleep;

use crate::{
    branches::story::{heal, story_with},
    reinvitations::{ANN, BOB, DEE, EVE, NAMES, Story},
    support::{Service, impatient, simulate_with_a_site, texts},
    timelines::handles,
};

const LAST: usize = BOB + 1;

/// Ann and Dee are admins. `others` are outside the group, each at a gateway. Ends with the line cut.
async fn begin<'s>(service: &'s Service, names: &[&str], others: &[(&str, usize)]) -> Story<'s> {
    let (mut members, id) = story_with(service, names, impatient()).await;
    members[ANN].set_member_rights(&id, Rights::ADMINS_ONLY).await.unwrap();
    members[ANN].set_role(&id, members[DEE].id(), Role::Admin).await.unwrap();
    for (name, gateway) in others {
        members.push(service.open(name, *gateway, impatient()));
        members.last().unwrap().publish_key_packages().await.unwrap();
    }
    members.iter().for_each(|member| member.transport.faults().knows_devices = true);
    let story = Story { service, members, id };
    story.finish(&Vec::from_iter(0..names.len())).await;
    // The site copies the accounts of its residents.
    sleep(Duration::from_secs(10)).await;
    story.cut().await;
    story
}

fn role(story: &Story<'_>, reader: usize, person: &ClientId) -> Role {
    story.members[reader].roles(&story.id).unwrap().unwrap().role(person.as_bytes())
}

#[test]
fn a_new_admin_undoes_changes_that_await_their_repair() {
    simulate_with_a_site(async |service| {
        let story = begin(service, &NAMES[..BOB], &[("bob", DEE), ("fay", ANN)]).await;
        let (id, [ann, _, dee, eve, bob, fay]) = (&story.id, &story.members[..]) else { panic!() };
        story.invite_bob(DEE).await;
        dee.set_role(id, eve.id(), Role::Admin).await.unwrap();
        ann.invite(id, &[fay.id().clone()]).await.unwrap();
        ann.set_role(id, fay.id(), Role::Admin).await.unwrap();
        story.reconnect().await;
        story.finish(&[LAST]).await;
        assert_eq!((role(&story, LAST, eve.id()), story.has_bob(LAST)), (Role::Member, false));
        fay.set_role(id, eve.id(), Role::Member).await.unwrap();
        fay.remove(id, &[bob.id().clone()]).await.unwrap();
        heal(service, id, &story.members).await;
        story.run(DEE).await;
        assert_eq!((role(&story, DEE, eve.id()), story.has_bob(DEE)), (Role::Member, false));
    });
}

#[test]
fn an_invitee_who_leaves_while_it_awaits_a_leaf_stays_out() {
    for has_read_the_loss in [true, false] {
        simulate_with_a_site(async |service| {
            let story = begin(service, &NAMES[..BOB], &[("bob", DEE)]).await;
            let (id, bob) = (&story.id, &story.members[BOB]);
            story.invite_bob(DEE).await;
            story.finish(&[BOB]).await;
            story.members[ANN].update(id).await.unwrap();
            if has_read_the_loss {
                let running = bob.start();
                sleep(Duration::from_secs(5)).await;
                story.reconnect().await;
                running.stop().await;
                assert_eq!(bob.group(id).unwrap().status, Status::Waiting);
            } else {
                story.reconnect().await;
            }
            bob.leave(id).await.unwrap();
            for member in [DEE, BOB, DEE, BOB] {
                story.run(member).await;
            }
            assert!(!story.has_bob(DEE));
            assert!(matches!(bob.group(id).unwrap().status, Status::Left(_)));
        });
    }
}

#[test]
fn a_device_from_a_lost_branch_sets_its_roles_only_if_the_log_has_accepted_them() {
    for is_refused in [false, true] {
        simulate_with_a_site(async |service| {
            let names = ["ann", "cid", "dee", "eve", "bob;device=phone"];
            let story = begin(service, &names, &[("bob;device=spare", DEE)]).await;
            let (id, [ann, _, dee, eve, phone, spare]) = (&story.id, &story.members[..]) else { panic!() };
            dee.set_role(id, eve.id(), Role::Admin).await.unwrap();
            story.finish(&[BOB]).await;
            phone.invite(id, &[spare.id().clone()]).await.unwrap();
            story.finish(&[LAST]).await;
            assert_eq!(role(&story, LAST, story.members[EVE].id()), Role::Admin);
            match is_refused {
                true => ann.set_role(id, dee.id(), Role::Member).await.unwrap(),
                false => _ = ann.update(id).await.unwrap(),
            }
            story.reconnect().await;
            spare.transport.faults().has_accounts = true;
            story.finish(&[LAST]).await;
            story.run(LAST).await;
            assert!(!spare.group(id).unwrap().provisional);
            assert_eq!(role(&story, LAST, eve.id()), if is_refused { Role::Member } else { Role::Admin });
        });
    }
}

#[test]
fn a_former_admin_completes_a_handover_that_no_running_device_has_read() {
    simulate_with_a_site(async |service| {
        let story = begin(service, &NAMES[..BOB], &[("dee;device=new", ANN)]).await;
        let (id, [ann, cid, dee, eve, new]) = (&story.id, &story.members[..]) else { panic!() };
        dee.set_role(id, eve.id(), Role::Admin).await.unwrap();
        dee.set_role(id, dee.id(), Role::Member).await.unwrap();
        ann.invite(id, &[new.id().clone()]).await.unwrap();
        story.reconnect().await;
        story.finish(&[BOB]).await;
        assert_eq!([eve, dee].map(|of| role(&story, BOB, of.id())), [Role::Member, Role::Admin]);

        let refusal = new.set_role(id, cid.id(), Role::Admin).await.unwrap_err().to_string();
        assert!(refusal.contains("set the roles that it has given once more"), "{refusal}");
        new.set_role(id, eve.id(), Role::Admin).await.unwrap();
        new.set_role(id, dee.id(), Role::Member).await.unwrap();
        let expected = [Role::Admin, Role::Member, Role::Member];
        assert_eq!([eve, dee, cid].map(|of| role(&story, BOB, of.id())), expected);
        heal(service, id, &story.members).await;
        assert_eq!([eve, dee, cid].map(|of| role(&story, ANN, of.id())), expected);
    });
}

#[test]
fn an_invitee_is_told_a_name_that_its_absent_inviter_has_never_read() {
    for is_lost in [false, true] {
        simulate_with_a_site(async |service| {
            let story = begin(service, &NAMES[..BOB], &[("bob", DEE)]).await;
            story.members[ANN].rename(&story.id, "Harbour").await.unwrap();
            if is_lost {
                story.members[ANN].update(&story.id).await.unwrap();
            }
            story.invite_bob(DEE).await;
            story.reconnect().await;
            for member in [ANN, BOB] {
                story.run(member).await;
            }
            let name = handles(&story.members, &story.id)[BOB].state().unwrap().name;
            assert_eq!(name.as_deref(), Some("Harbour"), "{is_lost}");
        });
    }
}

#[test]
fn a_late_post_arrives_or_is_reported_as_missed_once_it_no_longer_can() {
    #[derive(Debug, PartialEq)]
    enum Then {
        AuthorWasRemoved,
        AuthorReturns,
        AuthorIsRemoved,
        ReaderRejoinsAndAuthorIsRemoved,
        GroupIsClosed,
    }
    use Then::*;
    for then in
        [AuthorWasRemoved, AuthorReturns, AuthorIsRemoved, ReaderRejoinsAndAuthorIsRemoved, GroupIsClosed]
    {
        simulate_with_a_site(async |service| {
            let story = begin(service, &NAMES[..BOB], &[]).await;
            let (id, ann) = (&story.id, &story.members[ANN]);
            let reports = || {
                let notices = ann.notices(id).unwrap();
                notices.iter().filter(|of| matches!(of, Notice::EntriesMissed { .. })).count()
            };
            story.members[EVE].send(id, "late").await.unwrap();
            match then {
                AuthorWasRemoved => story.remove(ANN, EVE).await,
                _ => _ = ann.update(id).await.unwrap(),
            }
            service.evict(DEE).await;
            service.stable(id).await;
            story.finish(&[ANN]).await;
            story.reconnect().await;
            sleep(Duration::from_secs(20)).await;
            story.finish(&[ANN]).await;
            assert_eq!(reports(), usize::from(then == AuthorWasRemoved), "{then:?}");
            match then {
                AuthorReturns => story.finish(&[EVE, ANN]).await,
                ReaderRejoinsAndAuthorIsRemoved => ann.rejoin(id).await.unwrap(),
                _ => {}
            }
            match then {
                AuthorWasRemoved => {}
                GroupIsClosed => ann.close_group(id).await.unwrap(),
                _ => story.remove(ANN, EVE).await,
            }
            _ = ann.sync(id).await;
            let has_post = texts(ann, id).iter().any(|text| text.contains("late"));
            assert_eq!(
                (has_post, reports()),
                (then == AuthorReturns, usize::from(then != AuthorReturns)),
                "{then:?}"
            );
        });
    }
}

#[test]
fn a_device_that_was_replaced_ashore_cannot_rename_the_group_at_a_site() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, false).await;
        let [ann, _, dee, _, _, spare] = &handles(&story.members, &story.id)[..] else { panic!() };
        ann.rename("Harbour").await.unwrap();
        story.install_ashore("bob;device=spare").await;
        story.finish(&[ANN]).await;
        spare.rename("Stolen").await.unwrap();
        story.finish(&[DEE]).await;
        assert_eq!(dee.state().unwrap().name.as_deref(), Some("Stolen"));
        story.reconnect().await;
        for member in [ANN, DEE, ANN] {
            story.run(member).await;
        }
        assert_eq!([ann, dee].map(|group| group.state().unwrap().name.unwrap()), ["Harbour", "Harbour"]);
    });
}
