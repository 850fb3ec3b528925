//! A member is removed or leaves at a site, and is invited again there. Then the site's branch loses.
//!
//! Invariant: the member ends up in the group unless there is another removal, whoever reads the log first. Nobody is told of a conflict.

use std::{sync::Arc, time::Duration};

use mls_client::{
    GroupId, LeftReason, Notice, Options, Status,
    app::{Group, Invitations},
};
use tokio::time::sleep;

use crate::{
    backlogs::{add_thin_line, heal_until_reported, send_ballast},
    branches::story::{finish, heal, story_with},
    support::{Member, QUIET, Service, impatient, simulate_with_a_site, texts, until},
    timeline_rules::new_app,
    timeline_rules::say,
    timelines::{handles, items},
};

/// Ann and Cid are ashore, and the others aboard. Dee invites Bob again.
const NAMES: [&str; 5] = ["ann", "cid", "dee", "eve", "bob"];
const ANN: usize = 0;
const CID: usize = 1;
const DEE: usize = 2;
const EVE: usize = 3;
const BOB: usize = 4;
const SPARE: usize = 5;

struct Story<'s> {
    service: &'s Service,
    members: Vec<Member>,
    id: GroupId,
}

impl<'s> Story<'s> {
    /// Ends with the line still cut. Bob leaves if he is the `remover` himself.
    async fn begin(service: &'s Service, remover: usize, private_handshakes: bool) -> Self {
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
    async fn with_two_devices(service: &'s Service, is_new: bool) -> Self {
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

    async fn cut(&self) {
        self.service.split(&[0, 0, 1], Some(0)).await;
        // A site takes longer to give up on its line.
        sleep(Duration::from_secs(60)).await;
    }

    async fn reconnect(&self) {
        self.service.heal().await;
        self.service.stable(&self.id).await;
    }

    async fn finish(&self, members: &[usize]) {
        for member in members {
            finish(&self.members[*member], &self.id).await;
        }
    }

    /// Only a running client repeats the invitations of others.
    async fn run(&self, member: usize) {
        let running = self.members[member].start();
        sleep(Duration::from_secs(20)).await;
        running.stop().await;
    }

    /// The member learns that the branch has lost before the log has that branch.
    async fn visit_ashore(&self, member: usize) {
        self.members[member].transport.faults().lose_uploads = true;
        self.members[member].move_to(ANN);
        self.finish(&[member]).await;
        self.members[member].transport.faults().lose_uploads = false;
    }

    /// A device joins the groups that its person has joined since it has left them. Ann reads the result.
    async fn look_for_own_groups(&self, device: usize) {
        self.members[device].transport.faults().has_accounts = true;
        _ = self.members[device].join_own_groups().await;
        self.finish(&[ANN]).await;
    }

    async fn install_ashore(&self, name: &str) {
        let transport = Arc::new(self.service.transport(name, ANN).gateway().clone());
        let app = new_app(self.service, name, Invitations::Accept, transport, 0);
        app.start().await.unwrap();
        app.join_own_groups().await.unwrap();
    }

    async fn remove_bob(&self, by: usize) {
        self.remove(by, BOB).await;
    }

    async fn remove(&self, by: usize, device: usize) {
        self.members[by].remove(&self.id, &[self.members[device].id().clone()]).await.unwrap();
    }

    async fn invite_bob(&self, by: usize) {
        self.members[by].invite(&self.id, &[self.members[BOB].id().clone()]).await.unwrap();
    }

    fn has_bob(&self, seen_by: usize) -> bool {
        self.has(seen_by, BOB)
    }

    fn has(&self, seen_by: usize, device: usize) -> bool {
        self.members[seen_by]
            .group(&self.id)
            .unwrap()
            .members
            .contains(&self.members[device].id().as_bytes().to_vec())
    }

    /// Everybody catches up, runs and writes, which would also make any removal that is still due.
    async fn settle(&self) {
        heal(self.service, &self.id, &self.members).await;
        for member in [DEE, EVE, CID] {
            self.run(member).await;
            self.members[member].send(&self.id, "after").await.unwrap();
        }
        heal(self.service, &self.id, &self.members).await;
    }

    async fn assert_bob_is_back(&self) {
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

    async fn assert_bob_stays_out(&self) {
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

/// The line fails again, both sides repeat the removal, and the site's commit loses once more.
async fn repeat_the_removal_on_both_sides(story: &Story<'_>, first: usize) {
    story.service.heal().await;
    story.members[EVE].sync(&story.id).await.unwrap();
    story.cut().await;
    story.finish(&[EVE, ANN]).await;
    story.reconnect().await;
    story.run(first).await;
    assert!(story.has_bob(first));
    story.assert_bob_is_back().await;
}

async fn remove_ashore_during_the_cut(story: &Story<'_>) {
    story.remove_bob(ANN).await;
    story.reconnect().await;
    story.assert_bob_stays_out().await;
    let notices = story.members[DEE].notices(&story.id).unwrap();
    assert!(notices.contains(&Notice::InvitationWithdrawn { member: b"bob".to_vec() }));
}

/// The inviter reads all of it at once.
async fn remove_after_the_repetition(story: &Story<'_>) {
    story.reconnect().await;
    story.run(CID).await;
    assert!(story.has_bob(CID));
    story.remove_bob(CID).await;
    story.assert_bob_stays_out().await;
}

/// The site repeats the removal and the invitation on a second branch, and then removes Bob from the same leaf.
async fn remove_on_a_second_branch(story: &Story<'_>) {
    story.service.heal().await;
    for member in [DEE, EVE] {
        story.members[member].sync(&story.id).await.unwrap();
    }
    story.cut().await;
    story.finish(&[DEE, EVE, ANN]).await;
    assert!(story.has_bob(EVE));
    story.remove_bob(EVE).await;
    story.reconnect().await;
    story.run(CID).await;
    story.assert_bob_stays_out().await;
}

/// Bob has two devices, and is new to the group or was removed aboard. Dee invites him, and Eve then removes the second device.
async fn remove_one_device(service: &Service, is_new: bool, visitors: &[usize], first: usize) {
    let story = Story::with_two_devices(service, is_new).await;
    let (members, id) = (&story.members, &story.id);
    let [ann, cid, dee, _, phone, spare] = &handles(members, id)[..] else { panic!() };
    if !is_new {
        dee.remove(&["bob"]).await.unwrap();
        story.finish(&[BOB]).await;
    }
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
fn the_inviter_does_not_bring_back_a_device_that_was_removed_after_a_second_invitation() {
    simulate_with_a_site(async |service| remove_one_device(service, false, &[], DEE).await);
}

#[test]
fn nobody_else_brings_back_a_device_that_was_removed_after_a_second_invitation() {
    simulate_with_a_site(async |service| remove_one_device(service, false, &[DEE, EVE], CID).await);
}

#[test]
fn the_inviter_does_not_bring_back_a_device_that_was_removed_after_a_first_invitation() {
    simulate_with_a_site(async |service| remove_one_device(service, true, &[], DEE).await);
}

fn shows(group: &Group, text: &str) -> bool {
    items(group).iter().any(|item| item.text == text)
}

#[test]
fn posts_count_if_a_persons_devices_were_removed_one_by_one_and_invited_again() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, false).await;
        let [ann, cid, dee, _, phone, spare] = &handles(&story.members, &story.id)[..] else { panic!() };
        story.remove(EVE, SPARE).await;
        story.finish(&[BOB]).await;
        say(phone, "before").await;
        story.finish(&[EVE]).await;
        story.remove_bob(EVE).await;
        story.finish(&[BOB, SPARE, DEE]).await;
        dee.invite(&["bob"]).await.unwrap();
        story.finish(&[BOB, SPARE]).await;
        say(phone, "phone").await;
        say(spare, "spare").await;
        ann.update().await.unwrap();
        heal_until_reported(service, &story.id).await;
        story.run(CID).await;
        story.reconnect().await;
        story.settle().await;
        assert_eq!(["before", "phone", "spare"].map(|text| shows(cid, text)), [true; 3]);
        assert!(shows(phone, "after") && shows(spare, "after"));
    });
}

#[test]
fn a_member_who_has_left_and_returns_does_not_remove_their_other_device_again() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, false).await;
        let [ann, _, dee, _, phone, spare] = &handles(&story.members, &story.id)[..] else { panic!() };
        phone.leave().await.unwrap();
        story.finish(&[DEE]).await;
        dee.update().await.unwrap();
        story.finish(&[BOB, SPARE]).await;
        dee.invite(&["bob"]).await.unwrap();
        story.finish(&[BOB, SPARE]).await;
        say(phone, "back").await;
        assert!(story.has(BOB, SPARE));
        ann.update().await.unwrap();
        story.reconnect().await;
        story.settle().await;
        assert!(shows(phone, "after") && shows(spare, "after"));
    });
}

#[test]
fn a_returning_member_does_not_bring_back_an_invitee_who_was_removed_meanwhile() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, true).await;
        let [ann, _, dee, eve, ..] = &handles(&story.members, &story.id)[..] else { panic!() };
        eve.invite(&["bob"]).await.unwrap();
        story.finish(&[DEE]).await;
        dee.remove(&["eve"]).await.unwrap();
        dee.remove(&["bob"]).await.unwrap();
        dee.invite(&["eve"]).await.unwrap();
        story.finish(&[EVE]).await;
        say(eve, "back").await;
        assert!(!story.has_bob(EVE));
        ann.update().await.unwrap();
        story.reconnect().await;
        story.settle().await;
        assert!(!story.has_bob(ANN));
    });
}

#[test]
fn an_inviter_who_was_away_does_not_bring_back_a_device_that_the_log_has_removed() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, true).await;
        let [ann, _, dee, ..] = &handles(&story.members, &story.id)[..] else { panic!() };
        dee.invite(&["bob"]).await.unwrap();
        ann.update().await.unwrap();
        story.reconnect().await;
        story.run(CID).await;
        assert!(story.has(CID, SPARE));
        story.remove(CID, SPARE).await;
        story.settle().await;
        assert_eq!((story.has(ANN, BOB), story.has(ANN, SPARE)), (true, false));
    });
}

#[test]
fn repeating_the_return_of_one_device_leaves_the_other_in_place() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, false).await;
        let [ann, _, dee, _, phone, spare] = &handles(&story.members, &story.id)[..] else { panic!() };
        let joined = || story.members[BOB].group(&story.id).unwrap().joined_epoch;
        let before = joined();
        story.remove(EVE, SPARE).await;
        story.finish(&[DEE]).await;
        dee.invite(&["bob"]).await.unwrap();
        ann.update().await.unwrap();
        story.reconnect().await;
        story.settle().await;
        assert!(shows(phone, "after") && shows(spare, "after"));
        assert_eq!(joined(), before);
    });
}

#[test]
fn a_running_member_returns_on_the_branch_despite_commits_that_it_was_not_shown() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, false).await;
        let [ann, cid, dee, _, phone, _] = &handles(&story.members, &story.id)[..] else { panic!() };
        let running = story.members[BOB].start();
        let pause = || sleep(Duration::from_secs(10));
        pause().await;
        dee.remove(&["bob"]).await.unwrap();
        for _ in 0..2 {
            dee.update().await.unwrap();
            say(dee, "between").await;
        }
        pause().await;
        dee.invite(&["bob"]).await.unwrap();
        say(dee, "welcome").await;
        pause().await;
        assert_eq!(["between", "welcome"].map(|text| shows(phone, text)), [false, true]);
        say(phone, "back").await;
        running.stop().await;
        ann.update().await.unwrap();
        story.reconnect().await;
        story.settle().await;
        assert!(shows(cid, "back") && shows(phone, "after"));
    });
}

/// Bob is invited aboard after entries that he may not read, and posts. Then `removed` is removed. That happens twice, and the branch wins.
async fn remove_on_a_winning_branch(service: &Service, is_new: bool, removed: &str) {
    let story = Story::with_two_devices(service, is_new).await;
    let [_, _, dee, _, phone, _] = &handles(&story.members, &story.id)[..] else { panic!() };
    if !is_new {
        dee.remove(&["bob"]).await.unwrap();
    }
    for _ in 0..2 {
        dee.update().await.unwrap();
        dee.invite(&["bob"]).await.unwrap();
        dee.update().await.unwrap();
        story.finish(&[BOB]).await;
        say(phone, "aboard").await;
        story.finish(&[DEE]).await;
        dee.remove(&[removed]).await.unwrap();
    }
    story.reconnect().await;
    let running = story.members[BOB].start();
    let status = || story.members[BOB].group(&story.id).unwrap().status;
    until("Bob learns of the removal", || status() != Status::Active).await;
    running.stop().await;
    assert_eq!(status(), Status::Left(LeftReason::Removed { by: b"dee".to_vec() }));
    assert_eq!(items(phone).iter().filter(|item| item.text == "aboard" && item.failure.is_none()).count(), 2);
}

#[test]
fn a_returning_member_learns_of_a_second_removal_on_a_winning_branch() {
    simulate_with_a_site(async |service| remove_on_a_winning_branch(service, false, "bob").await);
}

#[test]
fn a_new_members_device_learns_of_its_removal_on_a_winning_branch() {
    simulate_with_a_site(async |service| remove_on_a_winning_branch(service, true, "bob;device=phone").await);
}

#[test]
fn only_the_invitation_of_the_removed_device_is_reported_as_withdrawn() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, true).await;
        let [ann, _, dee, ..] = &handles(&story.members, &story.id)[..] else { panic!() };
        dee.invite(&["bob"]).await.unwrap();
        ann.invite(&["bob"]).await.unwrap();
        story.remove(ANN, SPARE).await;
        story.reconnect().await;
        story.finish(&[DEE]).await;
        let notices = story.members[DEE].notices(&story.id).unwrap();
        let is_withdrawn = |device: usize| {
            notices.contains(&Notice::InvitationWithdrawn {
                member: story.members[device].id().as_bytes().to_vec(),
            })
        };
        assert_eq!([BOB, SPARE].map(is_withdrawn), [false, true]);
    });
}

/// Bob is removed and invited again aboard, and his spare device is removed. Meanwhile a device `name` joins ashore.
/// When Eve repeats the removal, her gateway takes `delay_s` to name the due leaves.
async fn install_during_the_cut(service: &Service, name: &str, removes_old_leaf: bool, delay_s: u64) {
    let mut story = Story::with_two_devices(service, false).await;
    let [_, _, dee, eve, ..] = &handles(&story.members, &story.id)[..] else { panic!() };
    eve.remove(&["bob"]).await.unwrap();
    story.finish(&[DEE]).await;
    dee.invite(&["bob"]).await.unwrap();
    story.finish(&[BOB, EVE]).await;
    story.remove(EVE, SPARE).await;
    story.install_ashore(name).await;
    story.members.pop();
    if removes_old_leaf {
        story.finish(&[ANN]).await;
        story.members[ANN].remove_gone(&story.id).await.unwrap();
    }
    story.reconnect().await;
    story.members[EVE].transport.faults().device_delay = Duration::from_secs(delay_s);
    story.finish(&[EVE]).await;
    story.members[EVE].transport.faults().device_delay = Duration::ZERO;
    story.run(EVE).await;
    story.settle().await;
    assert!(story.has_bob(ANN));
    let failed = story.members[DEE].take_failed_changes().unwrap();
    assert!(failed.is_empty(), "{failed:?}");
}

#[test]
fn a_reinstallation_ashore_does_not_withdraw_the_new_invitation() {
    simulate_with_a_site(async |service| install_during_the_cut(service, "bob;device=spare", false, 0).await);
}

#[test]
fn a_reinstallation_whose_old_leaf_is_gone_does_not_withdraw_the_new_invitation() {
    simulate_with_a_site(async |service| install_during_the_cut(service, "bob;device=spare", true, 3).await);
}

#[test]
fn a_new_device_ashore_does_not_withdraw_the_new_invitation() {
    simulate_with_a_site(async |service| {
        install_during_the_cut(service, "bob;device=tablet", false, 60).await
    });
}

#[test]
fn a_removal_that_is_repeated_further_along_a_new_branch_does_not_withdraw_the_invitation() {
    simulate_with_a_site(async |service| {
        let story = invited_again(service).await;
        let (remover, id) = (&story.members[EVE], &story.id);
        // Eve renews her keys when her branch has lost. The site accepts that, because the log does not owe the removal yet.
        let running = remover.start();
        heal_until_reported(service, id).await;
        let reported = service.log(id).len() as u64;
        until("Eve has read the report", || remover.group(id).unwrap().seq >= reported).await;
        running.stop().await;
        story.cut().await;
        remover.remove_gone(id).await.unwrap();
        assert!(remover.group(id).unwrap().epoch > story.members[ANN].group(id).unwrap().epoch + 1);
        story.finish(&[DEE]).await;
        story.reconnect().await;
        story.settle().await;
        assert!(story.has_bob(ANN));
    });
}

/// Eve has removed Bob aboard, Dee has invited him again, and Ann has made a commit ashore.
async fn invited_again(service: &Service) -> Story<'_> {
    let story = Story::with_two_devices(service, false).await;
    let [ann, _, dee, eve, ..] = &handles(&story.members, &story.id)[..] else { panic!() };
    eve.remove(&["bob"]).await.unwrap();
    story.finish(&[DEE]).await;
    dee.invite(&["bob"]).await.unwrap();
    story.finish(&[BOB, EVE]).await;
    ann.update().await.unwrap();
    story
}

/// The line returns briefly, and both sides repeat the removal and the invitation. Then `removed` is removed aboard, or else Bob leaves.
/// After the heal, `first` writes before anybody else has caught up.
async fn exit_during_a_second_cut(service: &Service, removed: Option<&str>, first: usize) {
    let story = invited_again(service).await;
    let groups = handles(&story.members, &story.id);
    heal_until_reported(service, &story.id).await;
    sleep(Duration::from_secs(10)).await;
    story.cut().await;
    story.finish(&[DEE, EVE, BOB, SPARE]).await;
    story.run(CID).await;
    assert!(story.has(EVE, SPARE) && story.has(CID, SPARE));
    match removed {
        Some(removed) => groups[EVE].remove(&[removed]).await.unwrap(),
        None => {
            groups[BOB].leave().await.unwrap();
            story.finish(&[DEE]).await;
            groups[DEE].update().await.unwrap();
        }
    }
    story.finish(&[DEE, EVE]).await;
    story.reconnect().await;
    story.finish(&[first]).await;
    say(&groups[first], "first").await;
    assert!(!story.has(first, SPARE));
    story.settle().await;
    assert_eq!((story.has_bob(ANN), story.has(ANN, SPARE)), (removed == Some("bob;device=spare"), false));
    assert!(!shows(&groups[SPARE], "first") && !shows(&groups[SPARE], "after"));
}

#[test]
fn a_removal_during_a_second_cut_outlasts_the_repetitions_ashore() {
    simulate_with_a_site(async |service| exit_during_a_second_cut(service, Some("bob"), EVE).await);
}

#[test]
fn leaving_during_a_second_cut_outlasts_the_repetitions_ashore() {
    simulate_with_a_site(async |service| exit_during_a_second_cut(service, None, DEE).await);
}

#[test]
fn one_devices_removal_during_a_second_cut_outlasts_the_repetitions_ashore() {
    simulate_with_a_site(async |service| {
        exit_during_a_second_cut(service, Some("bob;device=spare"), DEE).await
    });
}

#[test]
fn a_proposal_to_leave_ashore_withdraws_the_invitation() {
    simulate_with_a_site(async |service| {
        let story = invited_again(service).await;
        story.visit_ashore(SPARE).await;
        handles(&story.members, &story.id)[SPARE].leave().await.unwrap();
        story.reconnect().await;
        story.settle().await;
        assert!(!story.has_bob(ANN) && !story.has(ANN, SPARE));
    });
}

#[test]
fn a_remover_who_visits_ashore_keeps_the_invitation_although_one_device_was_removed_there() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, false).await;
        let [_, _, dee, eve, ..] = &handles(&story.members, &story.id)[..] else { panic!() };
        eve.remove(&["bob"]).await.unwrap();
        story.finish(&[DEE]).await;
        dee.invite(&["bob"]).await.unwrap();
        story.finish(&[EVE]).await;
        story.remove(ANN, SPARE).await;
        story.visit_ashore(EVE).await;
        assert_only_the_other_device_returns(&story, SPARE).await;
    });
}

/// The line breaks again when the reader has Ann's commit, and before the site has reported its branch.
async fn make_short_contact(story: &Story<'_>, reader: usize) {
    let reader = &story.members[reader];
    let (running, seq) = (reader.start(), story.service.log(&story.id).len() as u64);
    story.service.world.wire().mend_all();
    until("Ann's commit has crossed", || reader.group(&story.id).unwrap().seq >= seq).await;
    story.cut().await;
    running.stop().await;
    assert_eq!(story.service.marks(&story.id).0, 0);
}

/// Returns whether Dee's message is accepted.
async fn write_after_a_short_contact(story: &Story<'_>) -> bool {
    make_short_contact(story, DEE).await;
    story.members[DEE].send(&story.id, "aboard").await.is_ok()
}

#[test]
fn the_inviter_does_not_bring_back_a_device_that_it_removes_after_a_short_contact() {
    simulate_with_a_site(async |service| {
        let story = invited_again(service).await;
        make_short_contact(&story, DEE).await;
        story.remove(DEE, SPARE).await;
        assert_only_the_other_device_returns(&story, SPARE).await;
    });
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
fn a_post_of_a_returning_member_arrives_although_the_log_replaces_its_leaf_meanwhile() {
    simulate_with_a_site(async |service| {
        let story = invited_again(service).await;
        let groups = handles(&story.members, &story.id);
        // The line breaks again before the site learns that the log has its branch.
        heal_until_reported(service, &story.id).await;
        story.cut().await;
        story.run(CID).await;
        let post = groups[BOB].post("aboard").await.unwrap();
        story.run(BOB).await;
        story.reconnect().await;
        story.settle().await;

        assert!(groups[BOB].item(&post).unwrap().unwrap().failure.is_none());
        assert_eq!([ANN, CID, DEE, EVE, BOB].map(|member| shows(&groups[member], "aboard")), [true; 5]);
    });
}

#[test]
fn a_removal_that_its_branch_has_undone_holds_no_message_after_a_short_contact() {
    simulate_with_a_site(async |service| {
        let story = invited_again(service).await;
        assert!(write_after_a_short_contact(&story).await);
        story.reconnect().await;
        story.settle().await;
        assert!(story.has_bob(ANN));
    });
}

#[test]
fn a_second_removal_precedes_messages_after_a_short_contact() {
    simulate_with_a_site(async |service| {
        let story = invited_again(service).await;
        story.remove_bob(EVE).await;
        assert!(write_after_a_short_contact(&story).await && !story.has_bob(DEE));
    });
}

#[test]
fn the_inviter_does_not_bring_back_a_device_that_has_come_and_gone_ashore() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, false).await;
        let [ann, _, dee, ..] = &handles(&story.members, &story.id)[..] else { panic!() };
        let tablet = "bob;device=tablet";
        dee.remove(&["bob"]).await.unwrap();
        dee.invite(&["bob"]).await.unwrap();
        story.install_ashore(tablet).await;
        story.finish(&[ANN]).await;
        ann.remove(&[tablet]).await.unwrap();
        story.reconnect().await;
        story.settle().await;
        assert!(story.has_bob(ANN));
        assert!(!story.members[ANN].group(&story.id).unwrap().members.contains(&tablet.into()));
    });
}

/// After the heal, Bob's `removed` device does not take the repeated invitation for a new one. A new device under its name joins.
async fn assert_only_the_other_device_returns(story: &Story<'_>, removed: usize) {
    story.reconnect().await;
    story.settle().await;
    let (device, other) = (&story.members[removed], BOB + SPARE - removed);
    story.look_for_own_groups(removed).await;
    assert_eq!((story.has(ANN, other), story.has(ANN, removed)), (true, false));

    story.install_ashore(str::from_utf8(device.id().as_bytes()).unwrap()).await;
    story.finish(&[ANN]).await;
    assert!(story.has(ANN, removed));
}

#[test]
fn a_device_that_was_removed_ashore_stays_out_when_its_person_returns() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, false).await;
        let dee = &handles(&story.members, &story.id)[DEE];
        dee.remove(&["bob"]).await.unwrap();
        dee.invite(&["bob"]).await.unwrap();
        story.finish(&[BOB, SPARE]).await;
        story.remove(ANN, SPARE).await;
        assert_only_the_other_device_returns(&story, SPARE).await;
    });
}

#[test]
fn a_device_that_was_removed_aboard_stays_out_when_the_other_one_returns() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, false).await;
        let [ann, _, dee, ..] = &handles(&story.members, &story.id)[..] else { panic!() };
        story.remove(DEE, SPARE).await;
        dee.invite(&["bob"]).await.unwrap();
        story.finish(&[BOB, SPARE, EVE]).await;
        story.remove(EVE, BOB).await;
        ann.update().await.unwrap();
        assert_only_the_other_device_returns(&story, BOB).await;
    });
}

#[test]
fn a_device_that_only_a_branch_has_had_stays_out_and_its_name_can_be_used_again() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, true).await;
        let [ann, _, dee, ..] = &handles(&story.members, &story.id)[..] else { panic!() };
        dee.invite(&["bob"]).await.unwrap();
        story.remove(DEE, SPARE).await;
        ann.update().await.unwrap();
        assert_only_the_other_device_returns(&story, SPARE).await;
    });
}

#[test]
fn a_removed_device_can_rejoin_on_request_if_its_person_has_stayed() {
    simulate_with_a_site(async |service| {
        let story = Story::with_two_devices(service, false).await;
        story.remove(DEE, SPARE).await;
        story.members[ANN].update(&story.id).await.unwrap();
        story.reconnect().await;
        story.settle().await;
        assert!(!story.has(ANN, SPARE));
        story.members[SPARE].rejoin(&story.id).await.unwrap();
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
fn a_welcome_is_kept_until_the_member_can_read_the_removal_before_it() {
    simulate_with_a_site(async |service| {
        let (members, id) = story_with(service, &NAMES, impatient()).await;
        let story = Story { service, members, id };
        let bob = &story.members[BOB];
        story.remove_bob(ANN).await;
        story.invite_bob(ANN).await;
        service.stable(&story.id).await;
        bob.transport.faults().far.logs.push(story.id.to_bytes());
        _ = bob.join_waiting(QUIET).await;
        bob.transport.faults().far.logs.clear();
        story.assert_bob_is_back().await;
    });
}

macro_rules! stories {
    ($($name:ident: $remover:ident, $private:literal, $rest:ident $(($argument:ident))?;)*) => {$(
        #[test]
        fn $name() {
            simulate_with_a_site(async |service| {
                $rest(&Story::begin(service, $remover, $private).await $(, $argument)?).await;
            });
        }
    )*};
}

stories! {
    any_member_repeats_an_invitation_that_follows_the_inviters_removal: DEE, false, repeat_without_the_inviter;
    any_member_repeats_an_invitation_that_follows_another_members_removal: EVE, false, repeat_without_the_inviter;
    any_member_repeats_the_invitation_of_a_member_who_had_left: BOB, false, repeat_without_the_inviter;
    the_remover_does_not_withdraw_the_invitation_before_the_log_has_it: EVE, false, repeat_after_a_visit_ashore;
    the_remover_does_not_withdraw_the_invitation_with_private_handshakes: EVE, true, repeat_after_a_visit_ashore;
    a_lost_repetition_of_the_removal_does_not_stop_the_inviter: EVE, false, repeat_the_removal_on_both_sides(DEE);
    a_lost_repetition_of_the_removal_does_not_stop_another_member: EVE, false, repeat_the_removal_on_both_sides(CID);
    a_removal_ashore_withdraws_the_invitation: EVE, false, remove_ashore_during_the_cut;
    a_removal_ashore_withdraws_the_invitation_with_private_handshakes: EVE, true, remove_ashore_during_the_cut;
    an_inviter_who_was_away_does_not_undo_a_later_removal: EVE, false, remove_after_the_repetition;
    a_removal_after_the_repetitions_on_a_second_branch_stands: DEE, false, remove_on_a_second_branch;
}
