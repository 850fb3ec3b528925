//! A member is removed or leaves at a site, and is invited again there. Then the site's branch loses.
//!
//! Invariant: the member ends up in the group unless there is another removal, whoever reads the log first. Nobody is told of a conflict.

use std::time::Duration;

use mls_client::{GroupId, Notice, Options};
use tokio::time::sleep;

use crate::{
    branches::story::{finish, heal, story_with},
    support::{Member, Service, impatient, simulate_with_a_site, texts},
};

/// Ann and Cid are ashore, and the others aboard. Dee invites Bob again.
const NAMES: [&str; 5] = ["ann", "cid", "dee", "eve", "bob"];
const ANN: usize = 0;
const CID: usize = 1;
const DEE: usize = 2;
const EVE: usize = 3;
const BOB: usize = 4;

struct Story<'s> {
    service: &'s Service,
    members: Vec<Member>,
    id: GroupId,
}

impl<'s> Story<'s> {
    /// Ends with the line still cut. Bob leaves if he is the `remover` himself.
    async fn begin(service: &'s Service, remover: usize, private_handshakes: bool) -> Self {
        let (members, id) = story_with(service, &NAMES, Options { private_handshakes, ..impatient() }).await;
        members.iter().for_each(|member| member.transport.faults().lists_gone_members = true);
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

    async fn remove_bob(&self, by: usize) {
        self.members[by].remove(&self.id, &[self.members[BOB].id().clone()]).await.unwrap();
    }

    async fn invite_bob(&self, by: usize) {
        self.members[by].invite(&self.id, &[self.members[BOB].id().clone()]).await.unwrap();
    }

    fn has_bob(&self, seen_by: usize) -> bool {
        self.members[seen_by].group(&self.id).unwrap().members.contains(&b"bob".to_vec())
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

/// The remover learns that the branch has lost before the log has that branch.
async fn repeat_after_a_visit_ashore(story: &Story<'_>) {
    story.members[EVE].transport.faults().lose_uploads = true;
    story.members[EVE].move_to(ANN);
    story.finish(&[EVE]).await;
    story.members[EVE].transport.faults().lose_uploads = false;
    story.reconnect().await;
    story.assert_bob_is_back().await;
}

/// The line fails again, both sides repeat the removal, and the site's commit loses once more.
async fn repeat_the_removal_on_both_sides(story: &Story<'_>, first: usize) {
    story.service.heal().await;
    story.members[EVE].sync(&story.id).await.unwrap();
    story.cut().await;
    story.finish(&[EVE, ANN]).await;
    assert!(!story.has_bob(EVE) && !story.has_bob(ANN));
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
