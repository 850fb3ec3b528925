//! Following the log and the branches, whatever becomes of them.

use mls_client::{Committed, EventKind, Options, Status};

use super::story::{at_three_sites, heal_and_check, is_provisional, story, story_with};
use crate::support::{QUIET, SITES, id, impatient, simulate_seeds, texts};

#[test]
fn without_a_split_a_group_behaves_like_any() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy"]).await;
        let ([ann, bob, cy], group) = (&members[..], &group) else { unreachable!() };
        ann.send(group, "hello").await.unwrap();
        bob.sync(group).await.unwrap();
        bob.send(group, "hi").await.unwrap();
        // Nobody has heard of the other's commit.
        ann.update(group).await.unwrap();
        let again = bob.update(group).await.unwrap();
        assert!(matches!(again, Committed::Accepted { attempts: 2, .. }), "{again:?}");
        cy.sync(group).await.unwrap();
        cy.remove(group, &[id("bob")]).await.unwrap();
        cy.send(group, "just us").await.unwrap();
        assert!(matches!(bob.sync(group).await.unwrap().status, Status::Left(_)));
        cy.invite(group, &[id("bob")]).await.unwrap();
        bob.join_waiting(QUIET).await.unwrap();
        ann.sync(group).await.unwrap();
        assert!(ann.group(group).unwrap().retained_states > 1, "kept until the log says `Stable`");
        heal_and_check(service, group, &members).await;
        assert_eq!(texts(ann, group), ["hello", "hi", "just us"]);
        assert_eq!(texts(bob, group), ["hello", "hi"]);
    });
}

#[test]
fn a_member_that_lost_its_place_rejoins_by_an_external_commit() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy"]).await;
        let ([ann, bob, _], group) = (&members[..], &group) else { unreachable!() };
        ann.send(group, "before").await.unwrap();
        bob.sync(group).await.unwrap();
        bob.rejoin(group).await.unwrap();
        bob.send(group, "back").await.unwrap();
        heal_and_check(service, group, &members).await;
        assert_eq!(texts(ann, group), ["before", "back"]);
    });
}

#[test]
fn a_branch_that_has_no_rival_becomes_canonical_whole() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy"]).await;
        let ([ann, bob, cy], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 1, 2], None).await;
        let mut events = cy.events();
        assert!(is_provisional(&cy.update(group).await.unwrap()));
        cy.send(group, "anybody there?").await.unwrap();
        assert!(is_provisional(&cy.update(group).await.unwrap()));
        let view = cy.sync(group).await.unwrap();
        assert!(view.provisional && view.retained_states > 1);
        let advanced = std::iter::from_fn(|| events.try_recv().ok());
        assert_eq!(advanced.filter(|e| matches!(e.kind, EventKind::BranchAdvanced { .. })).count(), 2);
        heal_and_check(service, group, &members).await;
        for member in [ann, bob, cy] {
            assert_eq!(texts(member, group), ["anybody there?"]);
        }
        assert_eq!(service.marks(group).0, 0, "nothing lost");
    });
}

#[test]
fn a_branch_that_loses_is_read_by_all_and_left_by_those_on_it() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy", "dan"]).await;
        let ([ann, bob, cy, dan], group) = (&members[..], &group) else { unreachable!() };
        ann.send(group, "together").await.unwrap();
        for member in &members {
            member.sync(group).await.unwrap();
        }
        service.split(&[0, 0, 1], Some(0)).await;
        ann.update(group).await.unwrap();
        ann.send(group, "with a quorum").await.unwrap();
        assert!(is_provisional(&cy.update(group).await.unwrap()));
        dan.sync(group).await.unwrap();
        dan.send(group, "without one").await.unwrap();
        cy.sync(group).await.unwrap();
        assert_eq!(texts(cy, group), ["together", "without one"]);
        let mut events = dan.events();
        heal_and_check(service, group, &members).await;
        let kinds: Vec<_> = std::iter::from_fn(|| events.try_recv().ok()).map(|event| event.kind).collect();
        assert!(kinds.iter().any(|kind| matches!(kind, EventKind::PutAside { entries: 2, late: false, .. })));
        assert!(kinds.iter().any(|kind| matches!(kind, EventKind::WentBack { to: Some(_), .. })));
        assert!(kinds.iter().any(|kind| matches!(kind, EventKind::StatesDeleted { .. })));
        for member in [ann, bob] {
            assert_eq!(texts(member, group), ["together", "with a quorum", "without one"]);
        }
    });
}

#[test]
fn whoever_was_away_through_it_all_learns_the_same() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy", "eve"]).await;
        let ([ann, bob, cy, eve], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 0, 1], Some(0)).await;
        ann.update(group).await.unwrap();
        ann.send(group, "one").await.unwrap();
        cy.update(group).await.unwrap();
        cy.send(group, "two").await.unwrap();
        service.heal().await;
        for member in [ann, bob, cy] {
            member.sync(group).await.unwrap();
            member.resume(group).await.unwrap();
        }
        service.split(&[0, 1, 2], None).await;
        bob.sync(group).await.unwrap();
        bob.update(group).await.unwrap();
        bob.send(group, "three").await.unwrap();
        service.heal().await;
        // Eve has not even heard of the first split.
        eve.sync(group).await.unwrap();
        assert_eq!(texts(eve, group).len(), 3, "{:?}", texts(eve, group));
        heal_and_check(service, group, &members).await;
    });
}

#[test]
fn a_commit_of_unknown_outcome_is_kept_whatever_a_branch_says_and_then_adopted() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob"]).await;
        let ([ann, bob], group) = (&members[..], &group) else { unreachable!() };
        // The quorum has it, the answer is lost, and ann moves to where nobody has heard of it.
        service.split(&[0, 1, 1], Some(0)).await;
        ann.transport.faults().lose_answer = true;
        assert!(ann.update(group).await.unwrap_err().is_temporary());
        ann.move_to(1);
        bob.sync(group).await.unwrap();
        assert!(is_provisional(&bob.update(group).await.unwrap()));
        bob.send(group, "on the branch").await.unwrap();
        ann.resume(group).await.unwrap();
        assert_eq!(texts(ann, group), ["on the branch"]);
        assert!(ann.group(group).unwrap().provisional, "ann goes on where the branch is");
        heal_and_check(service, group, &members).await;
        let (sides, ..) = service.marks(group);
        assert!(sides > 0, "the log has decided for ann's first commit, and the branch has lost");
        assert_eq!(texts(ann, group), ["on the branch"]);
    });
}

#[test]
fn a_branch_survives_its_gateway_because_members_bring_it_elsewhere() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy", "dan"]).await;
        let ([ann, bob, cy, dan], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 1, 2], None).await;
        cy.update(group).await.unwrap();
        cy.send(group, "hold on to this").await.unwrap();
        dan.sync(group).await.unwrap();
        dan.update(group).await.unwrap();
        service.lose(2);
        // Cy is away for good; dan has what cy did.
        dan.move_to(1);
        dan.sync(group).await.unwrap();
        service.evict_lost().await;
        cy.move_to(0);
        service.heal().await;
        dan.sync(group).await.unwrap();
        heal_and_check(service, group, &members).await;
        for member in [ann, bob, cy, dan] {
            assert_eq!(texts(member, group), ["hold on to this"]);
        }
    });
}

#[test]
fn two_branches_without_a_quorum_anywhere_end_in_one() {
    at_three_sites(async |service| {
        let (members, group) = story(service, &["ann", "bob", "cy", "dan"]).await;
        let ([ann, bob, cy, dan], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 1, 2], None).await;
        for (member, said) in [(ann, "a"), (bob, "b"), (cy, "c")] {
            member.update(group).await.unwrap();
            member.send(group, said).await.unwrap();
        }
        // The two smaller parts meet, and still have no quorum.
        service.split(&[0, 1, 1], None).await;
        dan.sync(group).await.unwrap();
        assert_eq!(texts(dan, group).len(), 2, "dan reads both branches");
        dan.update(group).await.unwrap();
        dan.send(group, "d").await.unwrap();
        heal_and_check(service, group, &members).await;
        for member in [ann, bob, cy, dan] {
            let mut all = texts(member, group);
            all.sort();
            assert_eq!(all, ["a", "b", "c", "d"]);
        }
    });
}

#[test]
fn a_crash_anywhere_while_branches_are_brought_together_changes_nothing() {
    simulate_seeds(SITES as u64, 1, 8, async |service| {
        let (mut members, group) = story(service, &["ann", "bob", "cy"]).await;
        service.split(&[0, 0, 1], Some(0)).await;
        members[0].update(&group).await.unwrap();
        members[2].update(&group).await.unwrap();
        members[2].send(&group, "said before the crash").await.unwrap();
        service.heal().await;
        let cy = members.pop().unwrap();
        cy.transport.faults().crash_in = Some(service.seed % 8);
        let work = async {
            cy.sync(&group).await?;
            cy.resume(&group).await
        };
        cy.transport.unless_crashed(work).await.transpose().unwrap();
        drop(cy);
        members.push(service.open("cy", 2, impatient()));
        heal_and_check(service, &group, &members).await;
        assert_eq!(texts(&members[0], &group), ["said before the crash"]);
    });
}

#[test]
fn a_member_whose_branch_the_gateway_denies_sends_in_the_log_and_commits_later() {
    at_three_sites(async |service| {
        // With private handshakes, only its author can upload a commit.
        let options = Options { private_handshakes: true, ..impatient() };
        let (members, group) = story_with(service, &["ann", "bob", "cy", "dan"], options).await;
        let ([ann, _, cy, dan], group) = (&members[..], &group) else { unreachable!() };
        service.split(&[0, 0, 1], Some(0)).await;
        assert!(is_provisional(&cy.update(group).await.unwrap()));
        assert!(dan.sync(group).await.unwrap().provisional);
        dan.move_to(0);
        dan.send(group, "ashore").await.unwrap();
        let error = dan.update(group).await.unwrap_err();
        assert!(error.to_string().contains("use another gateway"), "{error}");
        ann.sync(group).await.unwrap();
        assert_eq!(texts(ann, group), ["ashore"]);
        heal_and_check(service, group, &members).await;
    });
}
