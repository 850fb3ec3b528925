//! One test for each check of a proposal that is sent by itself, named after its section of RFC 9420.

use public_group::{Invalid, Suite, wire::Sender};

use crate::support::{
    draft::{Frame, Leaf, Proposal, Source},
    world::World,
};

#[track_caller]
fn assert_rejected(expected: Invalid, draft: fn(&World) -> (Frame, Proposal)) {
    let mut world = World::sample(Suite::X25519Aes);
    let (frame, proposal) = draft(&world);
    let verdict = world.try_proposal(&frame, &proposal);
    assert_eq!(verdict.tracker, Err(expected));
    verdict.assert_consistent();
}

#[test]
fn section_6_a_new_member_proposes_only_its_own_addition() {
    assert_rejected(Invalid::SenderType, |w| {
        (w.frame(Sender::NewMemberProposal, w.key()), Proposal::Remove(1))
    });
    assert_rejected(Invalid::MessageSignature, |w| (w.frame(Sender::NewMemberProposal, w.key()), w.add()));
}

#[test]
fn section_6_a_new_member_commit_cannot_be_a_proposal() {
    assert_rejected(Invalid::SenderType, |w| (w.frame(Sender::NewMemberCommit, w.key()), w.add()));
}

#[test]
fn section_6_1_a_proposal_is_signed_by_its_sender() {
    assert_rejected(Invalid::MessageSignature, |w| (w.frame(Sender::Member(0), w.key()), w.add()));
    assert_rejected(Invalid::MessageSignature, |w| (w.frame(Sender::External(0), w.key()), w.add()));
}

#[test]
fn section_12_1_1_an_add_has_a_valid_key_package() {
    assert_rejected(Invalid::KeyPackageSignature, |w| (w.by(0), w.add_with(|p| p.signed_by = Some(w.key()))));
}

#[test]
fn section_12_1_2_an_update_has_a_valid_leaf() {
    assert_rejected(Invalid::LeafSource, |w| (w.by(1), Proposal::Update(w.renewed(1, Source::Commit))));
    assert_rejected(Invalid::LeafSignature, |w| {
        (w.by(1), Proposal::Update(Leaf { signed_index: Some(2), ..w.renewed(1, Source::Update) }))
    });
}

/// The oracles reject these only in a commit.
#[test]
fn section_12_1_a_proposal_that_no_commit_could_include_is_rejected() {
    let mut world = World::sample(Suite::X25519Aes);
    for (proposal, expected) in [
        (Proposal::Remove(6), Ok(())),
        (Proposal::Remove(5), Err(Invalid::BlankLeaf)),
        (Proposal::Remove(u32::MAX), Err(Invalid::BlankLeaf)),
        (world.psk(Some(1)), Ok(())),
        (world.psk(Some(3)), Err(Invalid::PreSharedKey)),
        (Proposal::Psk { usage: None, nonce: vec![1; 31] }, Err(Invalid::PreSharedKey)),
        (Proposal::ReInit { version: 0 }, Err(Invalid::ReInitVersion)),
        (world.external_init(), Err(Invalid::ExternalInitByMember)),
    ] {
        assert_eq!(world.try_proposal(&world.by(1), &proposal).tracker, expected, "{proposal:?}");
    }
}

#[test]
fn section_12_1_8_an_external_sender_is_listed_in_the_group() {
    assert_rejected(Invalid::UnknownSender, |w| (w.frame(Sender::External(1), w.service()), w.add()));
}

#[test]
fn section_12_1_8_an_external_sender_proposes_no_update_and_no_external_init() {
    assert_rejected(Invalid::SenderType, |w| (w.frame(Sender::External(0), w.service()), w.external_init()));
    assert_rejected(Invalid::SenderType, |w| {
        (w.frame(Sender::External(0), w.service()), Proposal::Update(w.renewed(0, Source::Update)))
    });
}

/// OpenMLS does not implement these two.
#[test]
fn section_12_1_8_an_external_sender_may_propose_a_psk_and_reinit() {
    let mut world = World::sample(Suite::X25519Aes);
    for proposal in [world.psk(None), Proposal::ReInit { version: 1 }] {
        let verdict = world.try_proposal(&world.frame(Sender::External(0), world.service()), &proposal);
        assert_eq!((verdict.tracker, verdict.mls_rs), (Ok(()), Ok(())));
    }
}
