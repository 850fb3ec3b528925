//! Gateways with `--away-days` in front of a real cluster, and the order in which any gateway hands on its branch entries.

use std::time::Duration;

use bytes::Bytes;
use concordat_proto::{
    gateway::v1::{SubmitRequest, UploadBranchEntriesRequest, submit_response::Outcome},
    log::v1::{self as log, content::Content},
};
use group_log::{
    StateId,
    fork::{ForkView, Mode},
    hash,
    roles::{Role, Roles},
};
use tonic::Code;

use super::site::{GROUP, Site, add, after, branch_entry, create, in_front_of, made_in, provisional, times};
use crate::support::{
    Client, Events, RealCluster, accepted, assert_refused, device::Device, http_get, member::Member, outcome,
    submit, until,
};

const LEASE: Duration = Duration::from_secs(45 * 86_400);

/// Alice is aboard, Bob ashore. The two gateways are not linked.
struct Voyage {
    shore: Site,
    ship: Site,
    alice: Member,
    bob: Member,
    state: StateId,
    _cluster: RealCluster,
}

impl Voyage {
    async fn begin(away: Option<Duration>) -> Self {
        let cluster = RealCluster::start().await;
        let mut sites = in_front_of(cluster.addresses(), 2, |_, _| false, times()).await;
        let (mut ship, shore) = (sites.pop().unwrap(), sites.pop().unwrap());
        ship.away = away;
        ship.kill().await;
        ship.restart().await;
        let (mut alice, mut bob) = (Member::new("alice"), Member::new("bob"));
        // Only a key that the directory knows lets Alice upload Bob's entries.
        Device::new("bob").upload(shore.gateway(), vec![bob.key_package(true)]).await.unwrap();
        let first = create(&mut shore.client(b"alice"), &mut alice).await;
        let state = add(&mut shore.client(b"alice"), &mut alice, &mut bob, &first).await;
        let voyage = Self { shore, ship, alice, bob, state, _cluster: cluster };
        Events::open(&mut voyage.aboard(), GROUP, None).await.caught_up().await;
        voyage.ship.is_counted_on().await;
        voyage
    }

    fn aboard(&self) -> Client {
        self.ship.client(b"alice")
    }

    async fn cut(&self) {
        self.ship.cut_off();
        self.ship.in_mode(Mode::Forked).await;
    }

    fn say(&mut self, text: &str) -> SubmitRequest {
        made_in(&self.state, self.alice.say(text))
    }

    /// Alice's commit goes from the ship into the log.
    async fn commit(&mut self, commit: SubmitRequest) {
        let commit = made_in(&self.state, commit);
        self.state = after(&self.state, &commit);
        submit(&mut self.aboard(), commit).await;
        self.alice.merge();
        until("the log has the commit", async || {
            self.ship.group().head().unwrap().unwrap().state_id == self.state
        })
        .await;
    }

    /// Alice brings an entry of Bob's to the ship.
    async fn upload(&self, parent: &StateId, content: Content) {
        let content = Some(log::Content { content: Some(content) });
        let entry = log::BranchEntry {
            parent_state_id: parent.to_bytes(),
            author: "bob".into(),
            content,
            facts: None,
        };
        let request = UploadBranchEntriesRequest { group_id: GROUP.into(), entries: vec![entry] };
        assert_eq!(self.aboard().upload_branch_entries(request).await.unwrap().into_inner().new_entries, 1);
    }

    async fn until_reported(&self) {
        until("the log has everything", async || self.ship.group().unrecorded().await.is_empty()).await;
    }

    fn id_of(&self, message: &Bytes) -> Bytes {
        hash::entry_id(&self.state, &group_log::Content::Application { message: message.clone() }).to_bytes()
    }

    /// Alice sends so many messages aboard.
    async fn talk(&mut self, count: usize) -> Vec<Bytes> {
        let (mut calls, mut sent) = (self.aboard(), Vec::new());
        for n in 0..count {
            let request = self.say(&format!("message {n}"));
            sent.push(request.message.clone());
            provisional(submit(&mut calls, request).await);
        }
        sent
    }

    async fn restart_ship(&mut self) {
        self.ship.kill().await;
        self.ship.restart().await;
    }
}

/// The first so many application messages of the log at a gateway.
async fn messages_at(site: &Site, count: usize) -> Vec<Bytes> {
    let (mut events, mut messages) = (Events::open(&mut site.client(b"bob"), GROUP, None).await, Vec::new());
    while messages.len() < count {
        if let Some(Content::Application(application)) =
            events.entry().await.content.and_then(|content| content.content)
        {
            messages.push(application.message);
        }
    }
    messages
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_reaches_the_log_in_the_order_sent_across_a_restart() {
    for away in [None, Some(LEASE)] {
        let mut voyage = Voyage::begin(away).await;
        voyage.cut().await;
        let mut sent = voyage.talk(75).await;
        voyage.restart_ship().await;
        sent.extend(voyage.talk(75).await);

        let mut aboard = Events::open(&mut voyage.aboard(), GROUP, None).await;
        for message in &sent {
            let id = voyage.id_of(message);
            assert_eq!(branch_entry(&mut aboard).await, id, "subscribers get the queue in order");
        }
        voyage.ship.mend();
        assert_eq!(messages_at(&voyage.shore, sent.len()).await, sent);
        assert_eq!(messages_at(&voyage.ship, sent.len()).await, sent, "own entries come back whole");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_answers_provisionally_with_its_line_up_and_orders_commits_ashore() {
    let mut voyage = Voyage::begin(Some(LEASE)).await;
    let (mut sent, mut has_answered_first) = (Vec::new(), false);
    for _ in 0..20 {
        let request = voyage.say("hello");
        sent.push(request.message.clone());
        // The log can take a message while the site is still syncing it. A site that waited for the log would never answer first.
        match submit(&mut voyage.aboard(), request).await {
            Outcome::AcceptedProvisional(_) => has_answered_first = true,
            other => _ = accepted(other),
        }
    }
    assert!(has_answered_first);
    assert_eq!(messages_at(&voyage.shore, sent.len()).await, sent);
    let commit = made_in(&voyage.state, voyage.alice.update());
    accepted(submit(&mut voyage.aboard(), commit).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_message_crosses_the_line_in_pieces_in_both_directions() {
    let mut voyage = Voyage::begin(Some(LEASE)).await;
    let outbound = voyage.say(&"a".repeat(900_000));
    let answer = submit(&mut voyage.aboard(), outbound.clone()).await;
    assert!(matches!(answer, Outcome::AcceptedProvisional(_) | Outcome::Accepted(_)), "{answer:?}");
    assert_eq!(messages_at(&voyage.shore, 1).await, std::slice::from_ref(&outbound.message));
    let inbound = made_in(&voyage.state, voyage.bob.say(&"b".repeat(900_000)));
    accepted(submit(&mut voyage.shore.client(b"bob"), inbound.clone()).await);
    assert_eq!(messages_at(&voyage.ship, 2).await, [outbound.message, inbound.message]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_refuses_messages_that_a_removed_member_could_read() {
    let mut voyage = Voyage::begin(Some(LEASE)).await;
    voyage.cut().await;
    let stale = voyage.say("Bob can read this");
    let removal = made_in(&voyage.state, voyage.alice.commit(&[], &[1]));
    let without_bob = after(&voyage.state, &removal);
    provisional(submit(&mut voyage.aboard(), removal).await);
    voyage.alice.merge();

    let answer = outcome(voyage.aboard().submit(stale).await);
    assert!(!matches!(answer, Ok(Outcome::Accepted(_) | Outcome::AcceptedProvisional(_))), "{answer:?}");
    voyage.state = without_bob;
    voyage.talk(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_backlog_refuses_by_name_loses_nothing_and_still_takes_a_removal() {
    let mut voyage = Voyage::begin(Some(LEASE)).await;
    voyage.cut().await;
    let sent = voyage.talk(10).await;
    voyage.ship.bound(sent.iter().map(Bytes::len).sum()).await;
    let refused = voyage.aboard().submit(voyage.say("one too many")).await.unwrap_err();
    assert_refused(&refused, Code::ResourceExhausted, "QUOTA");
    assert!(refused.message().contains("backlog"), "{refused:?}");
    let removal = made_in(&voyage.state, voyage.alice.commit(&[], &[1]));
    provisional(submit(&mut voyage.aboard(), removal).await);
    voyage.ship.mend();
    assert_eq!(messages_at(&voyage.shore, sent.len()).await, sent);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_not_accepted_ahead_of_one_that_its_sender_has_seen() {
    let mut voyage = Voyage::begin(Some(LEASE)).await;
    voyage.cut().await;
    let question = voyage.say("question");
    let id = voyage.id_of(&question.message);
    provisional(submit(&mut voyage.aboard(), question).await);

    let answer = SubmitRequest { after_entry_id: id, ..voyage.say("answer") };
    let refused = voyage.shore.client(b"alice").submit(answer.clone()).await.unwrap_err();
    assert!(assert_refused(&refused, Code::FailedPrecondition, "BRANCH_GAP").metadata["lacks"] == "entry");
    let ahead_of_the_log = SubmitRequest { after_seq: 99, ..answer.clone() };
    let refused = voyage.aboard().submit(ahead_of_the_log).await.unwrap_err();
    assert!(assert_refused(&refused, Code::FailedPrecondition, "BRANCH_GAP").metadata["lacks"] == "log");
    provisional(submit(&mut voyage.aboard(), answer).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_that_restarts_while_cut_off_is_ready_and_shows_its_backlog() {
    let mut voyage = Voyage::begin(Some(LEASE)).await;
    voyage.cut().await;
    voyage.talk(4).await;
    voyage.restart_ship().await;
    let gateway = voyage.ship.gateway();
    until("it is ready", async || {
        http_get(gateway, "/readyz?exclude=leaders").await.starts_with("HTTP/1.1 200")
    })
    .await;
    until("the backlog is shown", async || {
        let status = http_get(gateway, "/status").await;
        ["\"backlog_entries\": 4,", "\"line_up\": false", "\"lease_seconds\": 3888000"]
            .iter()
            .all(|part| status.contains(part))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_from_before_the_roles_neither_silences_a_site_nor_removes_the_admin() {
    let mut voyage = Voyage::begin(Some(LEASE)).await;
    // A registered gateway that is down keeps the old state from becoming stable.
    voyage.shore.is_counted_on().await;
    voyage.shore.kill().await;
    let (old, mut roles) = (voyage.state, Roles::default());
    let SubmitRequest { message, group_info, .. } = made_in(&old, voyage.bob.commit(&[], &[0]));
    roles.assign(b"alice", Role::Admin);
    let first_roles = voyage.alice.give_roles(&roles);
    voyage.commit(first_roles).await;

    voyage.cut().await;
    voyage.upload(&old, Content::Commit(log::Commit { message, group_info, ..Default::default() })).await;
    let said = voyage.say("still here");
    provisional(submit(&mut voyage.aboard(), said).await);
    voyage.ship.mend();
    voyage.until_reported().await;
    assert_eq!(voyage.ship.group().rows.fork().unwrap().owed, [].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_proposal_to_leave_does_not_revive_the_leaf_that_has_its_index_now() {
    let mut voyage = Voyage::begin(None).await;
    voyage.shore.is_counted_on().await;
    voyage.shore.kill().await;
    let (old, mut carol) = (voyage.state, Member::new("carol"));
    let message = made_in(&old, voyage.bob.propose_own_removal()).message;
    let swap = voyage.alice.commit(&[("carol", carol.key_package(false))], &[1]);
    carol.join(&swap.welcome);
    voyage.commit(swap).await;
    let (update, mut carols) = (made_in(&voyage.state, carol.update()), voyage.ship.client(b"carol"));
    carol.abandon();
    accepted(submit(&mut carols, made_in(&voyage.state, carol.propose_own_removal())).await);

    voyage.upload(&old, Content::Proposal(log::Proposal { message })).await;
    voyage.until_reported().await;
    assert_refused(&carols.submit(update).await.unwrap_err(), Code::PermissionDenied, "PERMISSION_DENIED");
}
