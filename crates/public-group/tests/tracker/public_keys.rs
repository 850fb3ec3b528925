//! Every place where a public key enters a group, with every kind of invalid key, in every cipher suite.

use p256::elliptic_curve::sec1::ToSec1Point;
use public_group::{
    Epoch, Invalid, PublicGroup, Suite,
    wire::{Message, PublicMessage},
};

use crate::support::{
    draft::{Commit, Leaf, Proposal, SUPPORTED, Source},
    judges::{load_epoch, track},
    primitives::{Key, extensions, vector},
    world::World,
};

const SUITES: [Suite; 4] = [Suite::X25519Aes, Suite::P256, Suite::X25519ChaCha, Suite::P384];

fn invalid_keys(suite: Suite) -> Vec<Vec<u8>> {
    let valid = Key(suite, 1000).public();
    let mut keys = vec![Vec::new(), valid[1..].to_vec(), [&valid[..], &[0]].concat(), vec![0; valid.len()]];
    let compressed = match suite {
        Suite::P256 => p256::PublicKey::from_sec1_bytes(&valid).unwrap().to_sec1_point(true).to_bytes(),
        Suite::P384 => p384::PublicKey::from_sec1_bytes(&valid).unwrap().to_sec1_point(true).to_bytes(),
        _ => return keys,
    };
    let mut off_the_curve = valid;
    off_the_curve[1] ^= 1;
    keys.extend([compressed.into(), off_the_curve]);
    keys
}

fn public(message: &[u8]) -> PublicMessage<'_> {
    let Ok((Message::Public(message), _)) = Message::read(message) else { panic!("not a PublicMessage") };
    message
}

fn sender_with(key: &[u8]) -> (u16, Vec<u8>) {
    (5, vector(&[vector(key), vec![0, 1], vector(b"service")].concat()))
}

/// Merges a commit without the checks of a submission.
fn follow(world: &mut World, commit: &Commit) {
    let (message, next) = world.encode(commit);
    let tracker = &mut world.judges.tracker;
    tracker.merge(tracker.verify_commit(&public(&message), |_, _| false).unwrap());
    world.state = next;
}

/// The result of the tracker alone. The oracles check few of these keys.
fn submit(world: &mut World, commit: &Commit) -> Result<(), Invalid> {
    let (message, _) = world.encode(commit);
    track(&mut world.judges.tracker, &message, false)
}

#[test]
fn section_5_1_1_no_commit_brings_an_invalid_hpke_key() {
    type Draft = fn(&World, Vec<u8>) -> Commit;
    let places: [(Draft, Invalid); 6] = [
        (|w, key| w.update(0).with(w.add_with(|p| p.init_key = key)), Invalid::InitKey),
        (|w, key| w.update(0).with(w.add_with(|p| p.leaf.encryption_key = key)), Invalid::LeafKey),
        (|w, key| w.update(0).edit_leaf(|l| l.encryption_key = key), Invalid::LeafKey),
        (|w, key| w.join().edit_leaf(|l| l.encryption_key = key), Invalid::LeafKey),
        (|w, key| w.update(0).edit_path(|p| p.root_key = Some(key)), Invalid::ParentKey),
        (|w, key| w.join().edit(|c| c.proposals = vec![Proposal::ExternalInit(key)]), Invalid::KemOutput),
    ];
    for suite in SUITES {
        let mut world = World::new(suite);
        world.advance(&world.update(0).with(world.add()));
        for (draft, error) in places {
            let control = draft(&world, world.key().public());
            assert_eq!(submit(&mut world, &control), Ok(()), "{suite:?}");
            for key in invalid_keys(suite) {
                let commit = draft(&world, key.clone());
                assert_eq!(submit(&mut world, &commit), Err(error), "{suite:?}, {key:?}");
            }
        }
    }
}

#[test]
fn section_5_1_1_a_proposal_with_an_invalid_key_is_neither_accepted_nor_committed() {
    for suite in SUITES {
        let mut world = World::new(suite);
        world.advance(&world.update(0).with(world.add()));
        for key in invalid_keys(suite) {
            let update = Leaf { encryption_key: key.clone(), ..world.renewed(1, Source::Update) };
            for proposal in [Proposal::Update(update), world.add_with(|p| p.leaf.encryption_key = key)] {
                let (message, reference) = world.encode_proposal(world.by(1), proposal);
                assert_eq!(track(&mut world.judges.tracker, &message, false), Err(Invalid::LeafKey));
                // It is in the log all the same.
                let tracker = &mut world.judges.tracker;
                tracker.add_proposal(tracker.verify_proposal(&public(&message)).unwrap());
                let commit = world.update(0).referring_to(reference);
                assert_eq!(submit(&mut world, &commit), Err(Invalid::LeafKey), "{suite:?}");
            }
        }
    }
}

#[test]
fn section_5_1_1_the_path_of_a_commit_that_cannot_be_verified_is_checked() {
    let world = World::sample(Suite::X25519Aes);
    let commit = world.update(0).referring_to(vec![7; 32]);
    let check = |commit| world.judges.tracker.check_submission(&public(&world.encode(commit).0));
    assert_eq!(check(&commit), Ok(()));
    assert_eq!(check(&commit.clone().edit_leaf(|l| l.encryption_key = vec![0; 32])), Err(Invalid::LeafKey));
}

#[test]
fn section_12_4_3_1_a_tree_with_an_invalid_key_starts_no_group_but_is_tracked_and_repaired() {
    type Draft = fn(Commit) -> Commit;
    let places: [(Draft, Invalid); 2] = [
        (|commit| commit.edit_leaf(|l| l.encryption_key = vec![9; 31]), Invalid::LeafKey),
        (|commit| commit.edit_path(|p| p.root_key = Some(vec![9; 31])), Invalid::ParentKey),
    ];
    for (suite, (spoil, error)) in SUITES.into_iter().flat_map(|suite| places.map(|place| (suite, place))) {
        let mut world = World::new(suite);
        world.advance(&world.update(0).with(world.add()));
        let commit = spoil(world.update(1));
        follow(&mut world, &commit);
        let stored = world.state.group_info();
        assert_eq!(load_epoch(&stored).err(), Some(error));

        let Ok((Message::GroupInfo(info), _)) = Message::read(&stored) else { panic!("not a GroupInfo") };
        let epoch = Epoch::load(&info, info.extensions.get(2).unwrap()).unwrap();
        assert_eq!((epoch.authenticate(&info), epoch.check_conformance()), (Ok(()), Ok(())));
        let (removal, next) = world.encode(&world.update(0).with(Proposal::Remove(1)));
        assert_eq!(track(&mut PublicGroup::from(epoch), &removal, true), Ok(()));
        assert!(load_epoch(&next.group_info()).is_ok());
    }
}

#[test]
fn section_12_1_8_1_only_a_new_external_sender_needs_a_valid_key() {
    for suite in SUITES {
        let mut world = World::new(suite);
        let commit = world.update(0).with(Proposal::Extensions(vec![sender_with(&[9; 31])]));
        assert_eq!(submit(&mut world, &commit), Err(Invalid::ExternalSenderKey));
        follow(&mut world, &commit);
        assert_eq!(load_epoch(&world.state.group_info()).err(), Some(Invalid::ExternalSenderKey));
        let kept = vec![sender_with(&[9; 31]), (SUPPORTED, Vec::new())];
        let commit = world.update(0).with(Proposal::Extensions(kept));
        assert_eq!(submit(&mut world, &commit), Ok(()));
    }
}

#[test]
fn section_12_4_3_2_external_pub_is_a_valid_key_with_or_without_its_length() {
    for suite in SUITES {
        let context = World::new(suite).state.context();
        let check = |content: Vec<u8>| {
            let bytes = [vec![0, 1, 0, 4], context.clone(), extensions(&[(4, content)]), vec![0; 6]].concat();
            let Ok((Message::GroupInfo(info), _)) = Message::read(&bytes) else { panic!("not a GroupInfo") };
            info.check_external_pub()
        };
        let valid = Key(suite, 1000).public();
        assert_eq!([check(vector(&valid)), check(valid)], [Ok(()); 2]);
        // With its length, a key of 31 bytes cannot be told from an X25519 key without one.
        for key in invalid_keys(suite).into_iter().filter(|key| key.len() != 31) {
            assert_eq!(check(vector(&key)), Err(Invalid::ExternalPub), "{suite:?}, {key:?}");
        }
    }
}
