//! Rules about evidence, names and recipients, which the search does not vary.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use group_log::{
    ClientId,
    membership::{
        Accounts, Act, Create, Decision, Delta, Denial, Effect, Event, Evidence, Handshake, KeyCheck,
        KeyQuery, Leaf, Life, Missing, NewLeaf, NoAccounts, Origin, Proof, Proposal, Proposer, Recipient,
        Route, State, Tree, decide,
    },
    roles::Right,
    roster::{Handshakes, Sender},
};

use crate::world::{Rules, World, id};

/// Each letter is a client. `?` is a credential that names none.
fn client(letter: char) -> Option<ClientId> {
    (letter != '?').then(|| id(&letter.to_string()))
}

fn clients(letters: &str) -> BTreeSet<ClientId> {
    letters.chars().filter_map(client).collect()
}

fn verified_group() -> State {
    let leaves = (0..).zip("abc?".chars().map(|letter| Leaf::new(client(letter), Bytes::new())));
    let mut state = State::with_leaves(1, leaves.collect(), None);
    state.handshakes = Handshakes::Verified;
    state
}

fn treeless_group(handshakes: Handshakes) -> State {
    let mut state = State::with_members(1, Arc::new(clients("abc")));
    state.handshakes = handshakes;
    state
}

/// A commit of the leaf `signer`. The KeyPackageRef of its n-th Add is `[n]`.
fn verified(signer: u32, removes: &[u32], adds: &str) -> Evidence {
    let add = |(n, letter)| {
        let mut leaf = NewLeaf::new(client(letter), Bytes::new());
        leaf.reference = Some(vec![n].into());
        Act::Add(leaf)
    };
    let acts = removes.iter().map(|index| Act::Remove(*index)).chain((0u8..).zip(adds.chars()).map(add));
    let proposals = acts.map(|act| Proposal { by: Proposer::Signer, act }).collect();
    Evidence::Verified(Effect { origin: Origin::Leaf(signer), proposals })
}

/// Whom a commit that `a` submits, with a Welcome to `to`, adds to the roster and removes from it.
fn commit(state: &State, evidence: Evidence, to: &str) -> Result<[BTreeSet<ClientId>; 2], Denial> {
    let mut handshake = Handshake::new(id("a"), Route::Submitted, true, Sender::Member, evidence);
    let recipient = |(n, letter)| Recipient { client: client(letter).unwrap(), reference: vec![n].into() };
    handshake.recipients = (0u8..).zip(to.chars()).map(recipient).collect();
    match decide(state, &NoAccounts, &Event::Handshake(handshake)) {
        Decision::Allow(delta) => Ok([delta.roster.added, delta.roster.removed]),
        Decision::Deny(denial) => Err(denial),
        Decision::Unknown(missing) => panic!("{missing:?} is missing"),
    }
}

#[test]
fn a_verified_commit_changes_the_roster_as_it_changes_the_tree() {
    let judge = |evidence, to| commit(&verified_group(), evidence, to);
    assert_eq!(judge(verified(0, &[1], "d"), "d"), Ok(["d", "b"].map(clients)));
    assert_eq!(
        judge(verified(0, &[1], "b"), "b"),
        Ok(["", ""].map(clients)),
        "a new leaf of the same client"
    );
    assert_eq!(judge(verified(0, &[], "?"), "d"), Ok(["", ""].map(clients)));
}

#[test]
fn nobody_gets_a_leaf_or_a_welcome_in_another_name() {
    let judge = |evidence, to| commit(&verified_group(), evidence, to);
    assert_eq!(judge(verified(1, &[], ""), ""), Err(Denial::NotOwn));
    assert_eq!(judge(verified(3, &[], ""), ""), Err(Denial::NotOwn));
    assert_eq!(judge(verified(0, &[], "b"), "b"), Err(Denial::SecondLeaf));
    assert_eq!(judge(verified(0, &[], "dd"), "dd"), Err(Denial::SecondLeaf));
    assert_eq!(judge(verified(0, &[], "de"), "ed"), Err(Denial::Recipient));
    assert_eq!(judge(verified(0, &[], "?"), "b"), Err(Denial::Recipient));
}

#[test]
fn a_verified_group_takes_no_removal_on_the_committers_word() {
    let judge = |evidence| commit(&treeless_group(Handshakes::Verified), evidence, "");
    let unchecked = |tree: Option<&str>, removes_at_most| Evidence::Unchecked {
        claim: tree.map(clients),
        removes_at_most,
    };
    assert_eq!(judge(Evidence::Private(Some(clients("abc")))), Err(Denial::Private));
    assert_eq!(judge(Evidence::Unexplained(Some(clients("abc")))), Err(Denial::Unexplained));
    assert_eq!(judge(unchecked(Some("a"), 1)), Err(Denial::Unexplained));
    assert_eq!(judge(unchecked(None, 1)), Err(Denial::Unexplained));
    assert_eq!(judge(unchecked(Some("ab"), 1)), Ok(["", "c"].map(clients)));
}

#[test]
fn an_opaque_group_follows_the_published_tree_and_only_grows_without_one() {
    let judge = |tree: Option<&str>, to| {
        commit(&treeless_group(Handshakes::Opaque), Evidence::Private(tree.map(clients)), to)
    };
    assert_eq!(judge(Some("ad"), "d"), Ok(["d", "bc"].map(clients)));
    assert_eq!(judge(Some("ad"), "e"), Err(Denial::Recipient));
    assert_eq!(judge(None, "bd"), Ok(["d", ""].map(clients)));
}

#[test]
fn a_recorded_commit_in_an_opaque_group_invites_nobody_who_blocks_its_author() {
    let [ann, cat, zed] = ["ann", "cat", "zed"].map(id);
    let world = World::new(Rules::Current, &[ann.clone(), zed.clone(), cat.clone()], None);
    let mut state = world.state(&zed);
    state.handshakes = Handshakes::Opaque;
    for evidence in [Evidence::Private(None), verified(0, &[], "")] {
        let mut commit = Handshake::new(zed.clone(), Route::Recorded, true, Sender::Member, evidence);
        commit.recipients =
            [&ann, &cat].map(|to| Recipient { client: to.clone(), reference: to.to_bytes() }).into();
        let Decision::Allow(mut delta) = world.decide(&state, &Event::Handshake(commit), true) else {
            panic!("an accepted commit cannot be reported")
        };
        assert_eq!(delta.change.withhold_invitations([&ann, &cat]), BTreeSet::from([cat.clone()]));
        assert!(delta.change.departed.is_empty(), "a blocker who is a participant stays one");
    }
}

/// A directory in which only `d` has an account. It confirms every key of `d`.
struct OneAccount;

impl Accounts for OneAccount {
    fn life(&self, _: &ClientId, _: u64) -> Life {
        Life::Current
    }

    fn generation(&self, _: &ClientId) -> Option<u64> {
        Some(0)
    }

    fn check(&self, query: &KeyQuery) -> KeyCheck {
        let proof = if query.client == id("d") { Proof::Uploaded } else { Proof::NoAccount };
        KeyCheck::Answered { proof, generation: 0 }
    }
}

fn allowed(state: &State, event: Event) -> Delta {
    match decide(state, &OneAccount, &event) {
        Decision::Allow(delta) => *delta,
        other => panic!("{other:?}"),
    }
}

/// A new group of `a` with these members, whose tree is verified or only claimed.
fn create(members: &str, has_tree: bool) -> Event {
    let mut create = Create::new(id("a"), 1, Some(clients(members)));
    let leaves = (0..).zip(members.chars().map(|letter| Leaf::new(client(letter), Bytes::new())));
    create.leaves = has_tree.then(|| leaves.collect());
    Event::Create(create)
}

#[test]
fn a_leaf_that_another_client_adds_for_a_name_without_an_account_gets_no_generation() {
    let generations =
        |delta: Delta| Vec::from_iter(delta.change.entered.values().map(|of| of.stamp.generation));
    assert_eq!(generations(allowed(&State::default(), create("ade", true))), [Some(0), Some(0), None]);
    let commit = Handshake::new(id("a"), Route::Submitted, true, Sender::Member, verified(0, &[], "de"));
    assert_eq!(generations(allowed(&verified_group(), Event::Handshake(commit))), [Some(0), None]);
}

#[test]
fn of_the_adds_that_outsiders_propose_only_a_join_request_vouches_for_its_key() {
    struct NoKeys;
    impl Accounts for NoKeys {
        fn life(&self, _: &ClientId, _: u64) -> Life {
            Life::Current
        }
        fn generation(&self, _: &ClientId) -> Option<u64> {
            Some(0)
        }
        fn check(&self, _: &KeyQuery) -> KeyCheck {
            KeyCheck::Answered { proof: Proof::Absent, generation: 0 }
        }
    }
    for route in [Route::Submitted, Route::Uploaded, Route::Recorded] {
        let is_confirmed = |is_requested| {
            let mut leaf = NewLeaf::new(client('d'), Bytes::new());
            leaf.is_requested = is_requested;
            let proposals = vec![Proposal { by: Proposer::Outsider, act: Act::Add(leaf) }];
            let evidence = Evidence::Verified(Effect { origin: Origin::Leaf(0), proposals });
            let commit = Event::Handshake(Handshake::new(id("a"), route, true, Sender::Member, evidence));
            let Decision::Allow(delta) = decide(&verified_group(), &NoKeys, &commit) else { return false };
            delta.change.entered.values().any(|of| of.stamp.generation.is_some())
        };
        assert_eq!([true, false].map(is_confirmed), [true, false], "{route:?}");
    }
}

#[test]
fn without_the_directory_an_add_is_accepted_from_its_author_but_not_as_an_upload() {
    struct Unreachable;
    impl Accounts for Unreachable {
        fn life(&self, _: &ClientId, _: u64) -> Life {
            Life::Current
        }
        fn generation(&self, _: &ClientId) -> Option<u64> {
            Some(0)
        }
        fn check(&self, _: &KeyQuery) -> KeyCheck {
            KeyCheck::Unreachable
        }
    }
    let denial = |route, accounts: &dyn Accounts| {
        let commit = Handshake::new(id("a"), route, true, Sender::Member, verified(0, &[], "d"));
        match decide(&verified_group(), accounts, &Event::Handshake(commit)) {
            Decision::Allow(_) => None,
            Decision::Deny(denial) => Some(denial),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(denial(Route::Submitted, &Unreachable), None);
    assert_eq!(denial(Route::Uploaded, &Unreachable), Some(Denial::KeyNotShown));
    assert_eq!(denial(Route::Uploaded, &OneAccount), None);
}

#[test]
fn a_successor_is_verified_only_if_its_own_tree_is() {
    let handshakes = |has_tree| allowed(&verified_group(), create("abc", has_tree)).roster.handshakes;
    assert_eq!([true, false].map(handshakes), [Handshakes::Verified, Handshakes::Undecided]);
}

#[test]
fn a_recorded_commit_invites_nobody_by_a_leaf_that_names_no_client() {
    let mut commit = Handshake::new(id("a"), Route::Recorded, true, Sender::Member, verified(0, &[], "d?"));
    let [d, e] = ["d", "e"].map(id);
    let recipient = |(n, to): (u8, &ClientId)| Recipient { client: to.clone(), reference: vec![n].into() };
    commit.recipients = [(0, &d), (1, &e)].map(recipient).into();
    let mut change = allowed(&verified_group(), Event::Handshake(commit)).change;
    assert_eq!(change.withhold_invitations([&d, &e]), clients("e"));
}

#[test]
fn a_lost_tree_leaves_commits_and_calls_undecided() {
    let mut state = treeless_group(Handshakes::Verified);
    state.tree = Tree::Lost;
    let evidence = Evidence::Unchecked { claim: Some(clients("abc")), removes_at_most: 0 };
    let commit = Event::Handshake(Handshake::new(id("a"), Route::Submitted, true, Sender::Member, evidence));
    for event in [commit, Event::Call { author: id("a"), right: Right::Close }] {
        assert_eq!(decide(&state, &NoAccounts, &event), Decision::Unknown(Missing::Tree));
    }
}
