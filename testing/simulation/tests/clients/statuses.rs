//! What a device shows while the roster has it out, and no commit of the log has removed its leaf.

use mls_client::{
    Notice, Options,
    app::{EventKind, Group, GroupStatus, NewGroup},
};

use crate::{
    branches::story::heal,
    reinvitations::{ANN, BOB, CID, DEE, EVE, SPARE, Story},
    support::{simulate, simulate_with_a_site, until},
    timelines::{self, app, handles, running},
};

fn status(group: &Group) -> (GroupStatus, bool) {
    let state = group.state().unwrap();
    (state.status, state.is_provisional)
}

#[test]
fn a_device_that_a_branch_has_removed_is_a_member_again_only_if_the_removal_is_refused() {
    for is_refused in [false, true] {
        simulate_with_a_site(async |service| {
            let story = Story::with_two_devices(service, false).await;
            let [ann, _, dee, _, phone, _] = &handles(&story.members, &story.id)[..] else { panic!() };
            dee.remove(&["bob"]).await.unwrap();
            story.finish(&[BOB]).await;
            assert_eq!(status(phone), (GroupStatus::Removed, true));
            match is_refused {
                true => ann.remove(&["dee"]).await.unwrap(),
                false => ann.update().await.unwrap(),
            }
            story.reconnect().await;
            for member in [BOB, ANN, BOB] {
                story.run(member).await;
            }
            let expected = if is_refused { GroupStatus::Member } else { GroupStatus::Removed };
            assert_eq!(status(phone), (expected, false));
            let notices = story.members[BOB].notices(&story.id).unwrap();
            let missed = notices.iter().filter(|notice| matches!(notice, Notice::EntriesMissed { .. }));
            assert_eq!(missed.count(), usize::from(is_refused), "it cannot read the rest of the branch");
        });
    }
}

#[test]
fn a_device_that_only_reads_the_log_is_out_before_any_member_has_repaired_the_group() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, false).await;
        let [ann, cid, dee, ..] = &handles(&story.members, &story.id)[..] else { panic!() };
        dee.remove(&["cid"]).await.unwrap();
        ann.update().await.unwrap();
        story.reconnect().await;
        story.finish(&[CID]).await;
        assert_eq!(status(cid), (GroupStatus::Removed, true));
        story.finish(&[DEE, CID]).await;
        assert_eq!(status(cid), (GroupStatus::Removed, false));
    });
}

#[test]
fn a_revoked_device_is_out_after_a_start_without_a_gateway() {
    for is_running in [true, false] {
        simulate(async |service| {
            let [phone, laptop] = ["ann;device=phone", "ann;device=laptop"];
            let (app, other) = (running(service, phone, 0).await, running(service, laptop, 0).await);
            let group = app.create(NewGroup::default()).await.unwrap();
            if !is_running {
                app.stop().await;
            }
            other.client().revoke_device(app.client().id()).await.unwrap();
            if is_running {
                until("the phone knows", || status(&group).0 == GroupStatus::Removed).await;
                app.stop().await;
            } else {
                app.client().sync(&app.client().group_ids().unwrap()[0]).await.unwrap_err();
            }
            drop((group, app));

            let app = timelines::app(service.open(phone, 0, Options::default()).client);
            assert_eq!(status(&app.groups().unwrap()[0]).0, GroupStatus::Removed, "{is_running}");
            assert_eq!(app.conversations().unwrap()[0].status, GroupStatus::Removed);
        });
    }
}

#[test]
fn a_device_has_left_with_its_owner_and_returns_with_an_invitation() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, false).await;
        let [ann, _, dee, _, phone, spare] = &handles(&story.members, &story.id)[..] else { panic!() };
        ann.update().await.unwrap();
        phone.leave().await.unwrap();
        story.finish(&[SPARE]).await;
        assert_eq!(status(spare), (GroupStatus::Left, true));
        dee.invite(&["bob"]).await.unwrap();
        story.finish(&[BOB, SPARE]).await;
        assert_eq!([status(phone).0, status(spare).0], [GroupStatus::Member; 2]);
        story.reconnect().await;
        story.settle().await;
        assert_eq!([status(phone), status(spare)], [(GroupStatus::Member, false); 2]);
    });
}

#[test]
fn an_app_is_told_when_a_branch_removes_its_device() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, false).await;
        let dee = &handles(&story.members, &story.id)[DEE];
        story.finish(&[BOB]).await;
        dee.remove(&["bob"]).await.unwrap();
        let phone = app(story.members[BOB].client.clone());
        let mut events = phone.events();
        story.members[BOB].sync(&story.id).await.unwrap();
        let mut kinds = std::iter::from_fn(|| events.try_next()).map(|event| event.kind);
        assert!(kinds.any(|kind| kind == EventKind::Changed { has_new_state: true }));
    });
}

#[test]
fn a_member_who_leaves_after_a_removal_on_a_branch_is_out_although_that_is_refused() {
    for has_queued_post in [false, true] {
        simulate_with_a_site(async |service| {
            let story = Story::with_two_devices(service, false).await;
            let [ann, _, dee, eve, ..] = &handles(&story.members, &story.id)[..] else { panic!() };
            dee.remove(&["eve"]).await.unwrap();
            story.finish(&[EVE]).await;
            if has_queued_post {
                eve.post("too late").await.unwrap();
            }
            eve.leave().await.unwrap();
            assert_eq!(status(eve), (GroupStatus::Removed, true));
            ann.remove(&["dee"]).await.unwrap();
            story.reconnect().await;
            for member in [EVE, ANN, EVE, ANN, EVE] {
                story.run(member).await;
            }
            assert!(!ann.state().unwrap().members.contains(&"eve".to_owned()));
            assert_eq!(status(eve), (GroupStatus::Left, false));
        });
    }
}

#[test]
fn an_invitee_whose_removal_on_its_branch_is_refused_is_told_that_it_has_missed_the_rest() {
    for reads_removal in [false, true] {
        simulate_with_a_site(async |service| {
            let story = Story::with_two_devices(service, true).await;
            let [ann, _, dee, eve, phone, _] = &handles(&story.members, &story.id)[..] else { panic!() };
            ann.remove(&["dee"]).await.unwrap();
            eve.invite(&["bob"]).await.unwrap();
            story.finish(&[BOB, DEE]).await;
            dee.remove(&["bob"]).await.unwrap();
            if reads_removal {
                story.finish(&[BOB]).await;
            }
            story.reconnect().await;
            heal(service, &story.id, &story.members).await;
            assert_eq!(status(phone), (GroupStatus::Member, false));
            let notices = story.members[BOB].notices(&story.id).unwrap();
            assert!(notices.iter().any(|of| matches!(of, Notice::EntriesMissed { .. })), "{notices:?}");
        });
    }
}
