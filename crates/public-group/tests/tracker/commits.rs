//! One test for each check of a commit, named after its section of RFC 9420. An oracle has to confirm each result.

use public_group::{Invalid, Invalid::*, Suite, wire::Sender};

use crate::support::{
    draft::{Commit, Leaf, Proposal, SUPPORTED, Source, UNSUPPORTED, external_sender, required},
    judges::Verdict,
    model::Node,
    primitives::vector,
    world::World,
};

fn verdict(draft: fn(&mut World) -> Commit) -> Verdict {
    let mut world = World::sample(Suite::X25519Aes);
    let commit = draft(&mut world);
    world.try_commit(&commit)
}

macro_rules! cases {
    ($check:ident: $($name:ident: $draft:expr => $expected:expr;)*) => {
        $(#[test]
        fn $name() {
            $check(&verdict($draft), $expected);
        })*
    };
}

fn oracles_agree(verdict: &Verdict, expected: Result<(), Invalid>) {
    assert_eq!(verdict.tracker, expected, "{verdict:?}");
    verdict.assert_consistent();
}

fn root_key(world: &World) -> Vec<u8> {
    let Node::Parent { key, .. } = &world.state.tree.nodes[7] else { panic!("the root is blank") };
    key.clone()
}

fn proposed_update(world: &mut World, member: u32, edit: impl FnOnce(&World, &mut Leaf)) -> Vec<u8> {
    let mut leaf = world.renewed(member, Source::Update);
    edit(world, &mut leaf);
    world.propose(world.by(member), Proposal::Update(leaf))
}

/// Gives a member another leaf.
fn change_leaf(world: &mut World, member: u32, edit: impl FnOnce(&mut Leaf)) {
    world.advance(&world.update(member).edit_leaf(edit));
}

cases! { oracles_agree:
    section_6_the_group_id_must_match: |w| w.update(0).edit(|c| c.frame.group_id.push(0)) => Err(GroupId);
    section_6_an_external_sender_cannot_commit:
        |w| w.update(0).edit(|c| c.frame = w.frame(Sender::External(0), w.service())) => Err(SenderType);
    section_6_a_new_member_proposal_cannot_be_a_commit:
        |w| w.join().edit(|c| c.frame.sender = Sender::NewMemberProposal) => Err(SenderType);
    section_6_1_the_sender_must_have_signed: |w| w.update(0).edit(|c| c.frame.signer = w.key()) => Err(MessageSignature);
    section_6_1_the_sender_must_not_be_blank: |w| w.update(0).edit(|c| c.frame.sender = Sender::Member(5)) => Err(UnknownSender);
    section_6_1_the_sender_must_be_in_the_tree:
        |w| w.update(0).edit(|c| c.frame.sender = Sender::Member(1 << 20)) => Err(UnknownSender);
    section_6_1_a_joiner_signs_with_the_key_of_its_leaf: |w| w.join().edit(|c| c.frame.signer = w.key()) => Err(MessageSignature);
    section_6_1_a_tag_has_the_length_of_a_hash: |w| w.update(0).edit(|c| c.frame.tag_bytes = 31) => Err(TagLength);

    section_5_3_1_a_committer_stays_the_same_client: |w| w.update(0).edit_leaf(|l| l.credential.1.push(0)) => Err(OtherClient);
    section_5_3_1_an_update_stays_with_the_same_client: |w| {
        let update = proposed_update(w, 1, |_, l| l.credential.1.push(0));
        w.update(0).referring_to(update)
    } => Err(OtherClient);
    section_5_3_1_a_member_may_change_its_signature_key: |w| w.update(0).edit_leaf(|l| l.signer = w.key()) => Ok(());

    section_7_2_a_leaf_lists_the_version: |w| w.update(0).edit_leaf(|l| l.versions = vec![2]) => Err(SuiteNotListed);
    section_7_2_a_leaf_lists_the_cipher_suite: |w| w.update(0).edit_leaf(|l| l.suites = vec![3]) => Err(SuiteNotListed);
    section_7_2_a_leaf_lists_its_own_credential_type:
        |w| w.update(0).edit_leaf(|l| l.credential_types = vec![SUPPORTED]) => Err(CredentialType);
    section_7_2_a_default_extension_need_not_be_listed: |w| w.update(0).edit_leaf(|l| l.extensions.push((1, vector(b"id")))) => Ok(());
    section_7_3_a_leaf_is_signed_by_its_key: |w| w.update(0).edit_leaf(|l| l.signed_by = Some(w.key())) => Err(LeafSignature);
    section_7_3_a_leaf_with_a_new_key_is_not_signed_by_the_old_key:
        |w| w.update(0).edit_leaf(|l| (l.signed_by, l.signer) = (Some(l.signer), w.key())) => Err(LeafSignature);
    section_7_3_a_leaf_is_signed_for_its_index: |w| w.update(0).edit_leaf(|l| l.signed_index = Some(1)) => Err(LeafSignature);
    section_7_3_the_leaf_of_a_path_has_the_source_commit: |w| w.update(0).edit_leaf(|l| l.source = Source::Update) => Err(LeafSource);
    section_7_3_a_leaf_lists_its_extensions:
        |w| w.update(0).edit_leaf(|l| l.extensions.push((UNSUPPORTED, vec![]))) => Err(ExtensionNotListed(UNSUPPORTED));
    section_7_3_a_new_leaf_has_the_required_capabilities: |w| {
        w.advance(&w.update(0).with(Proposal::Extensions(vec![required(&[], &[SUPPORTED], &[])])));
        w.update(0).with(w.add_with(|p| p.leaf.proposal_types.clear()))
    } => Err(RequiredCapability);
    section_7_3_all_members_support_a_new_credential_type: |w| w.update(0).with(w.add_with(|p| {
        p.leaf.credential.0 = UNSUPPORTED;
        p.leaf.credential_types.push(UNSUPPORTED);
    })) => Err(CredentialType);
    section_7_3_a_new_leaf_supports_the_credential_types_in_use: |w| {
        change_leaf(w, 1, |l| l.credential.0 = SUPPORTED);
        w.update(0).with(w.add_with(|p| p.leaf.credential_types = vec![1]))
    } => Err(CredentialType);
    section_7_3_a_credential_type_that_is_no_longer_in_use_need_not_be_supported: |w| {
        change_leaf(w, 1, |l| l.credential.0 = SUPPORTED);
        w.advance(&w.update(0).with(Proposal::Remove(1)));
        change_leaf(w, 2, |l| l.credential_types = vec![1]);
        w.update(0).with(w.add_with(|p| p.leaf.credential_types = vec![1]))
    } => Ok(());
    section_7_3_a_credential_type_cannot_return_after_a_member_dropped_it: |w| {
        change_leaf(w, 1, |l| l.credential.0 = SUPPORTED);
        w.advance(&w.update(0).with(Proposal::Remove(1)));
        change_leaf(w, 2, |l| l.credential_types = vec![1]);
        w.update(0).edit_leaf(|l| l.credential.0 = SUPPORTED)
    } => Err(CredentialType);
    section_7_3_an_added_signature_key_is_unique:
        |w| w.update(0).with(w.add_with(|p| p.leaf.signer = w.state.members[&6].signer)) => Err(DuplicateSignatureKey);
    section_7_3_a_committer_cannot_take_another_signature_key:
        |w| w.update(0).edit_leaf(|l| l.signer = w.state.members[&3].signer) => Err(DuplicateSignatureKey);
    section_7_3_an_added_encryption_key_is_unique: |w| {
        w.update(0).with(w.add_with(|p| p.leaf.encryption_key = w.state.members[&4].encryption_key.clone()))
    } => Err(DuplicateEncryptionKey);
    section_7_3_an_update_has_a_new_encryption_key: |w| {
        let update = proposed_update(w, 1, |w, l| l.encryption_key = w.state.members[&1].encryption_key.clone());
        w.update(0).referring_to(update)
    } => Err(DuplicateEncryptionKey);
    section_7_3_a_key_that_only_resembles_an_existing_one_is_new: |w| w.update(0).edit_leaf(|l| {
        l.encryption_key = w.state.members[&4].encryption_key.clone();
        l.encryption_key[0] ^= 1;
    }) => Ok(());
    section_7_3_a_lifetime_is_not_checked: |w| w.update(0).with(w.add_with(|p| p.leaf.not_after = 1)) => Ok(());

    section_7_6_a_path_is_not_too_short: |w| w.update(0).edit_path(|p| p.extra_nodes = -1) => Err(PathLength);
    section_7_6_a_path_is_not_too_long: |w| w.update(0).edit_path(|p| p.extra_nodes = 1) => Err(PathLength);
    section_7_6_no_ciphertext_is_missing: |w| w.update(0).edit_path(|p| p.extra_ciphertexts = -1) => Err(CiphertextCount);
    section_7_6_no_ciphertext_is_in_excess: |w| w.update(0).edit_path(|p| p.extra_ciphertexts = 1) => Err(CiphertextCount);
    section_7_9_2_a_path_has_a_valid_parent_hash: |w| w.update(0).edit_leaf(|l| l.parent_hash = Some(vec![0; 32])) => Err(ParentHash);

    section_10_a_key_package_lists_its_extensions:
        |w| w.update(0).with(w.add_with(|p| p.extensions.push((UNSUPPORTED, vec![])))) => Err(ExtensionNotListed(UNSUPPORTED));
    section_10_an_init_key_is_a_public_key: |w| w.update(0).with(w.add_with(|p| p.init_key.push(0))) => Err(InitKey);
    section_10_1_a_key_package_has_the_version_of_the_group: |w| w.update(0).with(w.add_with(|p| p.version = 2)) => Err(Version);
    section_10_1_a_key_package_has_the_suite_of_the_group: |w| w.update(0).with(w.add_with(|p| p.suite = 3)) => Err(KeyPackageSuite);
    section_10_1_a_key_package_is_signed_by_its_leaf:
        |w| w.update(0).with(w.add_with(|p| p.signed_by = Some(w.key()))) => Err(KeyPackageSignature);
    section_10_1_the_leaf_of_a_key_package_is_signed:
        |w| w.update(0).with(w.add_with(|p| p.leaf.signed_by = Some(w.key()))) => Err(LeafSignature);
    section_10_1_the_leaf_of_a_key_package_has_that_source:
        |w| w.update(0).with(w.add_with(|p| p.leaf.source = Source::Update)) => Err(LeafSource);
    section_10_1_the_init_key_differs_from_the_encryption_key:
        |w| w.update(0).with(w.add_with(|p| p.init_key = p.leaf.encryption_key.clone())) => Err(DuplicateEncryptionKey);
    section_10_1_init_keys_are_unique: |w| {
        let key = w.key().public();
        (0..2).fold(w.update(0), |commit, _| commit.with(w.add_with(|p| p.init_key = key.clone())))
    } => Err(DuplicateEncryptionKey);

    section_12_1_3_a_removed_leaf_is_not_blank: |w| w.update(0).with(Proposal::Remove(5)) => Err(BlankLeaf);
    section_12_1_3_a_removed_leaf_is_in_the_tree: |w| w.update(0).with(Proposal::Remove(u32::MAX)) => Err(BlankLeaf);
    section_12_1_4_a_psk_nonce_has_the_length_of_a_hash:
        |w| w.update(0).with(Proposal::Psk { usage: None, nonce: vec![1; 31] }) => Err(PreSharedKey);
    section_12_1_4_a_resumption_psk_is_not_for_reinit: |w| w.update(0).with(w.psk(Some(2))) => Err(PreSharedKey);
    section_12_1_4_a_resumption_psk_is_not_for_branching: |w| w.update(0).with(w.psk(Some(3))) => Err(PreSharedKey);
    section_12_1_5_reinit_does_not_lower_the_version: |w| w.update(0).with(Proposal::ReInit { version: 0 }) => Err(ReInitVersion);
    section_12_1_5_reinit_needs_no_path: |w| w.update(0).with(Proposal::ReInit { version: 1 }).without_path() => Ok(());
    section_12_1_7_all_members_support_newly_required_extensions:
        |w| w.update(0).with(Proposal::Extensions(vec![required(&[UNSUPPORTED], &[], &[])])) => Err(RequiredCapability);
    section_12_1_7_members_that_do_not_commit_support_them_too: |w| {
        change_leaf(w, 6, |l| l.credential_types = vec![1]);
        w.update(0).with(Proposal::Extensions(vec![required(&[], &[], &[SUPPORTED])]))
    } => Err(RequiredCapability);

    section_12_2_a_committer_does_not_remove_itself: |w| w.update(0).with(Proposal::Remove(0)) => Err(ChangesCommitter);
    section_12_2_a_committer_does_not_commit_its_own_removal: |w| {
        let removal = w.propose(w.by(1), Proposal::Remove(0));
        w.update(0).referring_to(removal)
    } => Err(ChangesCommitter);
    section_12_2_a_committer_has_no_update_by_value:
        |w| w.update(0).with(Proposal::Update(w.renewed(0, Source::Update))) => Err(ChangesCommitter);
    section_12_2_a_committer_has_no_own_update_by_reference: |w| {
        let update = proposed_update(w, 0, |_, _| {});
        w.update(0).referring_to(update)
    } => Err(ChangesCommitter);
    section_12_2_a_leaf_is_removed_once: |w| w.update(0).with(Proposal::Remove(1)).with(Proposal::Remove(1)) => Err(LeafChangedTwice);
    section_12_2_a_leaf_is_updated_once: |w| {
        let updates = [(); 2].map(|()| proposed_update(w, 1, |_, _| {}));
        w.update(0).edit(|c| c.references = updates.to_vec())
    } => Err(LeafChangedTwice);
    section_12_2_a_leaf_is_not_both_updated_and_removed: |w| {
        let update = proposed_update(w, 1, |_, _| {});
        w.update(0).referring_to(update).with(Proposal::Remove(1))
    } => Err(LeafChangedTwice);
    section_12_2_a_proposal_is_referenced_once: |w| {
        let add = w.propose(w.by(1), w.add());
        w.update(0).referring_to(add.clone()).referring_to(add)
    } => Err(DuplicateReference);
    section_12_2_a_client_is_added_once: |w| {
        let key = w.key();
        (0..2).fold(w.update(0), |commit, _| commit.with(w.add_with(|p| p.leaf.signer = key)))
    } => Err(DuplicateSignatureKey);
    section_12_2_a_removed_client_may_be_added_again:
        |w| w.update(0).with(Proposal::Remove(6)).with(w.add_with(|p| p.leaf = w.state.members[&6].clone())) => Ok(());
    section_12_2_a_psk_id_appears_once: |w| {
        let psk = w.psk(None);
        w.update(0).with(psk.clone()).with(psk)
    } => Err(DuplicatePreSharedKey);
    section_12_2_extensions_change_once:
        |w| w.update(0).with(Proposal::Extensions(vec![])).with(Proposal::Extensions(vec![])) => Err(ExtensionsChangedTwice);
    section_12_2_reinit_stands_alone: |w| w.update(0).with(Proposal::ReInit { version: 1 }).with(w.add()) => Err(ReInitNotAlone);
    section_12_2_a_member_has_no_external_init: |w| w.update(0).with(w.external_init()) => Err(ExternalInitByMember);
    section_12_2_a_joiner_has_an_external_init: |w| w.join().edit(|c| c.proposals.clear()) => Err(ExternalProposals);
    section_12_2_a_joiner_has_one_external_init: |w| w.join().with(w.external_init()) => Err(ExternalProposals);
    section_12_2_a_joiner_removes_at_most_one_leaf: |w| w.rejoin(1).with(Proposal::Remove(2)) => Err(ExternalProposals);
    section_12_2_a_joiner_removes_only_itself: |w| w.join().with(Proposal::Remove(2)) => Err(OtherClient);
    section_12_2_a_joiner_adds_nobody: |w| w.join().with(w.add()) => Err(ExternalProposals);
    section_12_2_a_joiner_changes_no_extensions: |w| w.join().with(Proposal::Extensions(vec![])) => Err(ExternalProposals);

    section_12_4_an_empty_commit_has_a_path: |w| w.update(0).without_path() => Err(MissingPath);
    section_12_4_a_removal_has_a_path: |w| w.update(0).with(Proposal::Remove(1)).without_path() => Err(MissingPath);
    section_12_4_new_extensions_have_a_path: |w| w.update(0).with(Proposal::Extensions(vec![])).without_path() => Err(MissingPath);
    section_12_4_an_update_has_a_path: |w| {
        let update = proposed_update(w, 1, |_, _| {});
        w.update(0).referring_to(update).without_path()
    } => Err(MissingPath);
    section_12_4_2_the_epoch_must_match: |w| w.update(0).edit(|c| c.frame.epoch -= 1) => Err(Epoch);
    section_12_4_2_a_reference_names_a_proposal_of_this_epoch: |w| {
        let add = w.propose(w.by(1), w.add());
        w.advance(&w.update(1));
        w.update(0).referring_to(add)
    } => Err(UnknownProposal);
    section_12_4_2_the_committer_has_a_new_encryption_key:
        |w| w.update(0).edit_leaf(|l| l.encryption_key = w.state.members[&0].encryption_key.clone()) => Err(DuplicateEncryptionKey);
    section_12_4_2_a_path_has_no_key_of_a_leaf:
        |w| w.update(0).edit_path(|p| p.root_key = Some(w.state.members[&6].encryption_key.clone())) => Err(DuplicateEncryptionKey);
    section_12_4_2_a_path_has_no_key_twice:
        |w| w.update(0).edit_path(|p| p.root_key = Some(p.leaf.encryption_key.clone())) => Err(DuplicateEncryptionKey);
    section_12_4_3_2_a_joiner_has_a_path: |w| w.join().without_path() => Err(MissingPath);
    section_12_4_3_2_a_joiner_takes_the_leftmost_blank_leaf: |w| w.join().edit_leaf(|l| l.signed_index = Some(7)) => Err(LeafSignature);
    section_12_4_3_2_a_joiner_refers_to_no_proposal: |w| {
        let psk = w.propose(w.by(1), w.psk(None));
        w.join().referring_to(psk)
    } => Err(ExternalProposals);
    section_12_4_3_2_a_joiner_does_not_duplicate_its_old_leaf:
        |w| w.rejoin(1).edit(|c| _ = c.proposals.pop()) => Err(DuplicateSignatureKey);

    section_13_an_extension_type_appears_once: |w| w.update(0).edit_leaf(|l| l.extensions = vec![(SUPPORTED, vec![]); 2])
        => Err(public_group::Malformed::Field("two extensions of the same type").into());
    section_13_4_all_members_support_the_extensions_of_the_group:
        |w| w.update(0).with(Proposal::Extensions(vec![(UNSUPPORTED, vec![])])) => Err(RequiredCapability);
    section_17_3_a_leaf_has_no_extension_of_a_group_info:
        |w| w.update(0).edit_leaf(|l| l.extensions.push((4, vector(&[9; 32])))) => Err(MisplacedExtension(4));
    section_17_3_a_key_package_has_no_extension_of_a_leaf:
        |w| w.update(0).with(w.add_with(|p| p.extensions.push((1, vector(b"id"))))) => Err(MisplacedExtension(1));
    section_17_3_a_group_has_no_extension_of_a_leaf:
        |w| w.update(0).with(Proposal::Extensions(vec![(1, vector(b"id"))])) => Err(MisplacedExtension(1));
    section_17_3_required_capabilities_are_well_formed:
        |w| w.update(0).with(Proposal::Extensions(vec![(3, vec![0, 0])])) => Err(ExtensionContent(3));
    section_17_3_external_senders_are_well_formed:
        |w| w.update(0).with(Proposal::Extensions(vec![(5, vec![1, 0])])) => Err(ExtensionContent(5));
}

/// The RFC requires a check that both oracles omit. `docs/internals/validation.md` lists these cases.
fn oracles_are_too_lenient(verdict: &Verdict, expected: Invalid) {
    assert_eq!((verdict.tracker, &verdict.openmls, &verdict.mls_rs), (Err(expected), &Some(Ok(())), &Ok(())));
}

cases! { oracles_are_too_lenient:
    section_10_an_init_key_has_no_small_order: |w| w.update(0).with(w.add_with(|p| p.init_key = vec![0; 32])) => InitKey;
    section_12_4_2_a_path_has_no_key_of_a_parent: |w| w.update(0).edit_path(|p| p.root_key = Some(root_key(w))) => DuplicateEncryptionKey;
}

/// The RFC and mls-rs allow a commit that OpenMLS rejects. Groups of other libraries may depend on it.
fn openmls_is_too_strict(verdict: &Verdict, error: &str) {
    assert_eq!((verdict.tracker, &verdict.mls_rs), (Ok(()), &Ok(())));
    assert!(matches!(&verdict.openmls, Some(Err(text)) if text.contains(error)), "{verdict:?}");
}

cases! { openmls_is_too_strict:
    section_12_1_7_a_group_extension_need_not_be_a_required_capability:
        |w| w.update(0).with(Proposal::Extensions(vec![(SUPPORTED, vec![])])) => "ExtensionNotInRequiredCapabilities";
    section_12_1_7_a_member_that_is_removed_need_not_support_new_requirements: |w| {
        change_leaf(w, 1, |l| l.extension_types.clear());
        w.update(0).with(Proposal::Remove(1)).with(Proposal::Extensions(vec![required(&[SUPPORTED], &[], &[])]))
    } => "RequiredExtensionNotSupportedByAllMembers";
    section_7_3_a_credential_type_that_the_commit_removes_need_not_be_supported: |w| {
        change_leaf(w, 1, |l| l.credential.0 = SUPPORTED);
        w.update(0).with(Proposal::Remove(1)).edit_leaf(|l| l.credential_types = vec![1])
    } => "UnsupportedCredentials";
    section_13_5_a_key_package_may_have_an_unlisted_grease_extension:
        |w| w.update(0).with(w.add_with(|p| p.extensions.push((0x1a1a, vec![])))) => "UnsupportedExtension";
    // Once these two fail, OpenMLS is fixed, and the gateway and the client can stop rejecting GREASE extensions.
    section_13_5_a_key_package_may_have_a_listed_grease_extension: |w| w.update(0).with(w.add_with(|p| {
        p.extensions.push((0x1a1a, vec![]));
        p.leaf.extension_types.push(0x1a1a);
    })) => "UnsupportedExtension";
    section_13_5_a_leaf_may_have_a_listed_grease_extension: |w| w.update(0).edit_leaf(|l| {
        l.extensions.push((0x1a1a, vec![]));
        l.extension_types.push(0x1a1a);
    }) => "UnsupportedExtension";
}

/// No validation step of the RFC rejects the commit, and OpenMLS accepts it.
fn mls_rs_is_too_strict(verdict: &Verdict, error: &str) {
    assert_eq!((verdict.tracker, &verdict.openmls), (Ok(()), &Some(Ok(()))));
    assert!(matches!(&verdict.mls_rs, Err(text) if text.contains(error)), "{verdict:?}");
}

cases! { mls_rs_is_too_strict:
    section_7_3_a_leaf_may_list_a_default_extension: |w| w.update(0).edit_leaf(|l| l.extension_types.push(2)) => "DefaultValueListed";
    section_7_3_a_leaf_may_list_a_default_proposal: |w| w.update(0).edit_leaf(|l| l.proposal_types.push(7)) => "DefaultValueListed";
    section_7_3_members_need_not_support_the_credential_of_an_external_sender:
        |w| w.update(0).with(Proposal::Extensions(vec![external_sender(w.key(), UNSUPPORTED)])) => "RequiredCredentialNotFound";
}

#[test]
fn section_12_1_4_only_the_first_commit_of_a_member_has_a_psk_for_reinit_or_branching() {
    for usage in [2, 3] {
        let mut world = World::new(Suite::X25519Aes);
        let commits = [world.update(0), world.join()].map(|commit| commit.with(world.psk(Some(usage))));
        assert_eq!(commits.map(|commit| world.try_commit(&commit).tracker), [Ok(()), Err(PreSharedKey)]);
    }
}

#[test]
fn a_key_stays_known_when_the_index_is_rebuilt() {
    let mut world = World::sample(Suite::X25519Aes);
    for _ in 0..40 {
        world.advance(&world.update(0));
        for member in [0, 6] {
            let key = world.state.members[&member].encryption_key.clone();
            let reuse = world.update(1).edit_leaf(|leaf| leaf.encryption_key = key);
            assert_eq!(world.try_commit(&reuse).tracker, Err(DuplicateEncryptionKey));
        }
    }
}

#[test]
fn section_7_2_a_leaf_of_suite_7_need_not_list_it() {
    let mut world = World::new(Suite::P384);
    world.advance(&world.update(0).edit_leaf(|leaf| leaf.suites = vec![1]));
}

#[test]
fn the_only_member_can_rejoin() {
    let mut world = World::new(Suite::X25519Aes);
    world.advance(&world.rejoin(0));
}
