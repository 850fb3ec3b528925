//! Invariants that hold for arbitrary bytes. Replaying a commit and decoding a tree need no signature, so a mutated input gets far.

use std::sync::LazyLock;

use public_group::{
    PublicGroup, Suite, Tree, verify_key_package,
    wire::{Message, Outline},
};

use super::{draft::Proposal, judges::load_epoch, world::World};

const SUITE: Suite = Suite::X25519Aes;

static GROUP: LazyLock<PublicGroup> =
    LazyLock::new(|| load_epoch(&World::sample(SUITE).state.group_info()).unwrap().into());

/// Valid inputs to start from.
pub fn samples() -> Vec<Vec<u8>> {
    let world = World::sample(SUITE);
    let commits = [
        world.update(6),
        world.rejoin(4),
        world.update(0).with(Proposal::Remove(6)).with(Proposal::Remove(4)).with(world.psk(Some(1))),
        world.update(0).with(world.add()).with(world.add()).with(world.add()).without_path(),
        world.update(2).with(Proposal::Extensions(world.state.extensions.clone())),
    ];
    let others = [world.state.group_info(), [vec![0, 1, 0, 5], world.package().encode()].concat()];
    commits.iter().map(|commit| world.encode(commit).0).chain(others).collect()
}

/// Panics if an invariant is violated. Returns whether the input has led to a tree or is a valid KeyPackage.
pub fn check(input: &[u8]) -> bool {
    Outline::of(input);
    match Message::read(input) {
        Ok((Message::Public(message), _)) => {
            _ = GROUP.verify_proposal(&message);
            let (verified, replayed) =
                (GROUP.verify_commit(&message, |_, _| false), GROUP.replay_commit(&message));
            if let Ok(verified) = verified {
                assert_eq!(verified.next.context(), replayed.as_ref().unwrap().next.context());
            }
            let Ok(staged) = replayed else { return false };
            let (tree, encoded) = (staged.next.tree(), staged.next.tree().encode());
            assert_eq!(
                (Tree::decode(SUITE, &encoded).unwrap().hash(), encoded.len()),
                (tree.hash(), tree.encoded_len())
            );
            tree.verify_parents().expect("a commit keeps the parent hashes valid");
            true
        }
        Ok((Message::GroupInfo(info), _)) => {
            let encoded = info.extensions.get(2).unwrap_or_default();
            let Ok(tree) = Tree::decode(SUITE, encoded) else { return false };
            assert_eq!((&tree.encode()[..], tree.encoded_len()), (encoded, encoded.len()));
            assert_eq!(
                tree.leaves().filter(|(index, leaf)| tree.leaf(*index) == Some(*leaf)).count(),
                tree.members()
            );
            _ = (tree.verify_parents(), load_epoch(input));
            true
        }
        Ok((Message::KeyPackage(package), _)) => verify_key_package(&package).is_ok(),
        _ => false,
    }
}
