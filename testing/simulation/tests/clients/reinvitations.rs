//! A member is removed or leaves at a site, and is invited again there. Then the site's branch loses.
//!
//! Invariant: the member ends up in the group unless there is another removal, whoever reads the log first. Nobody is told of a conflict.
//! The table in `group-log/tests/membership/merge/replicas.rs` has more orders of events, without cryptography.

use std::{sync::Arc, time::Duration};

use mls_client::{
    GroupId, Notice, Options,
    app::{Group, Invitations},
};
use tokio::time::sleep;

use crate::{
    backlogs::{add_thin_line, heal_until_reported, send_ballast},
    branches::story::{finish, heal, story_with},
    support::{Member, Service, impatient, simulate_with_a_site, texts, until},
    timeline_rules::new_app,
    timeline_rules::say,
    timelines::{handles, items},
};

/// Ann and Cid are ashore, and the others aboard. Dee invites Bob again.
pub(crate) const NAMES: [&str; 5] = ["ann", "cid", "dee", "eve", "bob"];
pub(crate) const ANN: usize = 0;
pub(crate) const CID: usize = 1;
pub(crate) const DEE: usize = 2;
pub(crate) const EVE: usize = 3;
pub(crate) const BOB: usize = 4;
pub(crate) const SPARE: usize = 5;

pub(crate) struct Story<'s> {
    pub(crate) service: &'s Service,
    pub(crate) members: Vec<Member>,
    pub(crate) id: GroupId,
}

impl<'s> Story<'s> {
    /// Ends with the line still cut. Bob leaves if he is the `remover` himself.
    pub(crate) async fn begin(service: &'s Service, remover: usize, private_handshakes: bool) -> Self {
        let (members, id) = story_with(service, &NAMES, Options { private_handshakes, ..impatient() }).await;
        members.iter().for_each(|member| member.transport.faults().knows_devices = true);
        let story = Story { service, members, id };
        story.cut().await;
        if remover == BOB {
            story.members[BOB].leave(&story.id).await.unwrap();
            story.finish(&[EVE]).await;
            story.members[EVE].update(&story.id).await.unwrap();
        } else {
            story.remove_bob(remover).await;
        }
        story.finish(&[BOB, DEE]).await;
        story.invite_bob(DEE).await;
        story.finish(&[BOB, EVE]).await;
        story.members[ANN].update(&story.id).await.unwrap();
        story
    }

    /// Bob has two devices, which are members unless he `is_new`. Ends with a thin line that is cut.
    pub(crate) async fn with_two_devices(service: &'s Service, is_new: bool) -> Self {
        let names = ["ann", "cid", "dee", "eve", "bob;device=phone", "bob;device=spare"];
        let (mut members, id) =
            story_with(service, &names[..if is_new { BOB } else { names.len() }], impatient()).await;
        for name in &names[members.len()..] {
            members.push(service.open(name, DEE, impatient()));
            members.last().unwrap().publish_key_packages().await.unwrap();
        }
        members.iter().for_each(|member| member.transport.faults().knows_devices = true);
        let story = Story { service, members, id };
        // The site copies the accounts of its residents.
        sleep(Duration::from_secs(10)).await;
        add_thin_line(service);
        story.cut().await;
        send_ballast(&handles(&story.members, &story.id)[DEE]).await;
        story
    }

    pub(crate) async fn cut(&self) {
        self.service.split(&[0, 0, 1], Some(0)).await;
        // A site takes longer to give up on its line.
        sleep(Duration::from_secs(60)).await;
    }

    pub(crate) async fn reconnect(&self) {
        self.service.heal().await;
        self.service.stable(&self.id).await;
    }

    pub(crate) async fn finish(&self, members: &[usize]) {
        for member in members {
            finish(&self.members[*member], &self.id).await;
        }
    }

    /// Only a running client repeats the invitations of others.
    pub(crate) async fn run(&self, member: usize) {
        let running = self.members[member].start();
        sleep(Duration::from_secs(20)).await;
        running.stop().await;
    }

    /// The member learns that the branch has lost before the log has that branch.
    pub(crate) async fn visit_ashore(&self, member: usize) {
        self.members[member].transport.faults().lose_uploads = true;
        self.members[member].move_to(ANN);
        self.finish(&[member]).await;
        self.members[member].transport.faults().lose_uploads = false;
    }

    /// A device joins the groups that its person has joined since it has left them. Ann reads the result.
    pub(crate) async fn look_for_own_groups(&self, device: usize) {
        self.members[device].transport.faults().has_accounts = true;
        _ = self.members[device].join_own_groups().await;
        self.finish(&[ANN]).await;
    }

    pub(crate) async fn install_ashore(&self, name: &str) {
        let transport = Arc::new(self.service.transport(name, ANN).gateway().clone());
        let app = new_app(self.service, name, Invitations::Accept, transport, 0);
        app.start().await.unwrap();
        app.join_own_groups().await.unwrap();
    }

    pub(crate) async fn remove_bob(&self, by: usize) {
        self.remove(by, BOB).await;
    }

    pub(crate) async fn remove(&self, by: usize, device: usize) {
        self.members[by].remove(&self.id, &[self.members[device].id().clone()]).await.unwrap();
    }

    pub(crate) async fn invite_bob(&self, by: usize) {
        self.members[by].invite(&self.id, &[self.members[BOB].id().clone()]).await.unwrap();
    }

    pub(crate) fn has_bob(&self, seen_by: usize) -> bool {
        self.has(seen_by, BOB)
    }

    pub(crate) fn has(&self, seen_by: usize, device: usize) -> bool {
        self.members[seen_by]
            .group(&self.id)
            .unwrap()
            .members
            .contains(&self.members[device].id().as_bytes().to_vec())
    }

    /// Everybody catches up, runs and writes, which would also make any removal that is still due.
    pub(crate) async fn settle(&self) {
        heal(self.service, &self.id, &self.members).await;
        for member in [DEE, EVE, CID] {
            self.run(member).await;
            self.members[member].send(&self.id, "after").await.unwrap();
        }
        heal(self.service, &self.id, &self.members).await;
    }

    pub(crate) async fn assert_bob_is_back(&self) {
        self.settle().await;
        assert!(self.has_bob(ANN));
        assert_eq!(texts(&self.members[BOB], &self.id), ["after"; 3]);
        for member in &self.members {
            let notices = member.notices(&self.id).unwrap();
            let is_conflict = |notice: &Notice| {
                matches!(notice, Notice::InvitedTwice { .. } | Notice::InvitationWithdrawn { .. })
            };
            assert!(!notices.iter().any(is_conflict), "{:?}: {notices:?}", member.id());
            let failed = member.take_failed_changes().unwrap();
            assert!(failed.is_empty(), "{:?}: {failed:?}", member.id());
        }
    }

    pub(crate) async fn assert_bob_stays_out(&self) {
        self.settle().await;
        assert!(!self.has_bob(ANN));
        assert_eq!(texts(&self.members[BOB], &self.id), [""; 0]);
    }
}

async fn repeat_without_the_inviter(story: &Story<'_>) {
    story.reconnect().await;
    story.run(CID).await;
    assert!(story.has_bob(CID));
    story.assert_bob_is_back().await;
}

async fn repeat_after_a_visit_ashore(story: &Story<'_>) {
    story.visit_ashore(EVE).await;
    story.reconnect().await;
    story.assert_bob_is_back().await;
}

async fn remove_ashore_during_the_cut(story: &Story<'_>) {
    story.remove_bob(ANN).await;
    story.reconnect().await;
    story.assert_bob_stays_out().await;
    let notices = story.members[DEE].notices(&story.id).unwrap();
    assert!(notices.contains(&Notice::InvitationWithdrawn { member: b"bob".to_vec() }));
}

/// Bob has two devices, and was removed aboard. Dee invites him, and Eve then removes the second device.
async fn remove_one_device(service: &Service, visitors: &[usize], first: usize) {
    let story = Story::with_two_devices(service, false).await;
    let (members, id) = (&story.members, &story.id);
    let [ann, cid, dee, _, phone, spare] = &handles(members, id)[..] else { panic!() };
    dee.remove(&["bob"]).await.unwrap();
    story.finish(&[BOB]).await;
    dee.invite(&["bob"]).await.unwrap();
    story.finish(&[BOB]).await;
    say(phone, "aboard").await;
    story.finish(&[EVE]).await;
    members[EVE].remove(id, &[members[SPARE].id().clone()]).await.unwrap();
    ann.update().await.unwrap();

    for visitor in visitors {
        story.visit_ashore(*visitor).await;
    }
    heal_until_reported(service, id).await;
    story.run(first).await;
    story.reconnect().await;
    story.run(first).await;
    assert!(story.has_bob(first));
    story.settle().await;
    story.look_for_own_groups(SPARE).await;
    assert_eq!((story.has(ANN, BOB), story.has(ANN, SPARE)), (true, false));
    assert_eq!([shows(cid, "aboard"), shows(phone, "after"), shows(spare, "after")], [true, true, false]);

    ann.invite(&["bob"]).await.unwrap();
    story.finish(&[SPARE]).await;
    members[SPARE].send(id, "invited again").await.unwrap();
}

#[test]
fn nobody_else_brings_back_a_device_that_was_removed_after_a_second_invitation() {
    simulate_with_a_site(async |service| remove_one_device(service, &[DEE, EVE], CID).await);
}

pub(crate) fn shows(group: &Group, text: &str) -> bool {
    items(group).iter().any(|item| item.text == text)
}

/// Eve has removed Bob aboard, Dee has invited him again, and Ann has made a commit ashore.
pub(crate) async fn invited_again(service: &Service) -> Story<'_> {
    let story = Story::with_two_devices(service, false).await;
    let [ann, _, dee, eve, ..] = &handles(&story.members, &story.id)[..] else { panic!() };
    eve.remove(&["bob"]).await.unwrap();
    story.finish(&[DEE]).await;
    dee.invite(&["bob"]).await.unwrap();
    story.finish(&[BOB, EVE]).await;
    ann.update().await.unwrap();
    story
}

/// The line returns briefly, and both sides repeat the removal and the invitation. Then Bob is removed aboard.
/// After the heal, `first` writes before anybody else has caught up.
async fn exit_during_a_second_cut(service: &Service, first: usize) {
    let story = invited_again(service).await;
    let groups = handles(&story.members, &story.id);
    heal_until_reported(service, &story.id).await;
    sleep(Duration::from_secs(10)).await;
    story.cut().await;
    story.finish(&[DEE, EVE, BOB, SPARE]).await;
    story.run(CID).await;
    assert!(story.has(EVE, SPARE) && story.has(CID, SPARE));
    groups[EVE].remove(&["bob"]).await.unwrap();
    story.finish(&[DEE, EVE]).await;
    story.reconnect().await;
    story.finish(&[first]).await;
    say(&groups[first], "first").await;
    assert!(!story.has(first, SPARE));
    story.settle().await;
    assert_eq!((story.has_bob(ANN), story.has(ANN, SPARE)), (false, false));
    assert!(!shows(&groups[SPARE], "first") && !shows(&groups[SPARE], "after"));
}

#[test]
fn a_removal_during_a_second_cut_outlasts_the_repetitions_ashore() {
    simulate_with_a_site(async |service| exit_during_a_second_cut(service, EVE).await);
}

/// The line breaks again when the reader has Ann's commit, and before the site has reported its branch.
pub(crate) async fn make_short_contact(story: &Story<'_>, reader: usize) {
    let reader = &story.members[reader];
    let (running, seq) = (reader.start(), story.service.log(&story.id).len() as u64);
    story.service.world.wire().mend_all();
    until("Ann's commit has crossed", || reader.group(&story.id).unwrap().seq >= seq).await;
    story.cut().await;
    running.stop().await;
    assert_eq!(story.service.marks(&story.id).0, 0);
}

#[test]
fn an_invitee_of_an_unreported_branch_can_be_removed_after_a_short_contact() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, true).await;
        let [ann, _, dee, ..] = &handles(&story.members[..BOB], &story.id)[..] else { panic!() };
        dee.invite(&["bob"]).await.unwrap();
        ann.update().await.unwrap();
        make_short_contact(&story, DEE).await;
        dee.remove(&["bob"]).await.unwrap();
        story.reconnect().await;
        story.run(CID).await;
        story.settle().await;
        assert!(!story.has_bob(ANN) && !story.has(ANN, SPARE));
    });
}

#[test]
fn members_who_are_out_add_an_invitee_who_is_the_only_one_to_remain() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, true).await;
        let [ann, _, dee, _, phone, spare] = &handles(&story.members, &story.id)[..] else { panic!() };
        dee.invite(&["bob"]).await.unwrap();
        dee.remove(&["ann", "cid", "eve"]).await.unwrap();
        dee.leave().await.unwrap();
        story.finish(&[BOB, SPARE]).await;
        ann.update().await.unwrap();
        story.reconnect().await;
        heal(service, &story.id, &story.members).await;
        say(phone, "after").await;
        heal(service, &story.id, &story.members).await;
        assert!(shows(spare, "after") && !shows(ann, "after") && !shows(dee, "after"));
        assert_eq!(story.members[BOB].group(&story.id).unwrap().members.len(), 2);
    });
}

#[test]
fn any_member_repeats_an_invitation_that_follows_a_removal() {
    simulate_with_a_site(async |service| {
        repeat_without_the_inviter(&Story::begin(service, EVE, false).await).await
    });
}

#[test]
fn any_member_repeats_the_invitation_of_a_member_who_had_left() {
    simulate_with_a_site(async |service| {
        repeat_without_the_inviter(&Story::begin(service, BOB, false).await).await
    });
}

#[test]
fn the_remover_does_not_withdraw_the_invitation_with_private_handshakes() {
    simulate_with_a_site(async |service| {
        repeat_after_a_visit_ashore(&Story::begin(service, EVE, true).await).await
    });
}

#[test]
fn a_removal_ashore_withdraws_the_invitation_with_private_handshakes() {
    simulate_with_a_site(async |service| {
        remove_ashore_during_the_cut(&Story::begin(service, EVE, true).await).await
    });
}
