//! Decoding of messages that are cut off or altered, or that RFC 9420 does not define.

use public_group::{
    Suite,
    wire::{ContentType, Header, Message},
};

use crate::support::{bytes, draft::Proposal, primitives::Noise, world::World};

/// From leaf 3, for epoch 9 of the group `g`.
fn framed(content: &[u8]) -> Vec<u8> {
    [&[0, 1, 0, 1, 1, b'g'][..], &9u64.to_be_bytes(), &[1, 0, 0, 0, 3, 0], content].concat()
}

#[test]
fn no_prefix_of_a_message_is_a_message() {
    let world = World::sample(Suite::X25519Aes);
    let commit = world.update(0).with(world.add()).with(world.psk(Some(1))).with(Proposal::Remove(1));
    for message in [
        world.encode(&commit).0,
        world.state.group_info(),
        [vec![0, 1, 0, 5], world.package().encode()].concat(),
    ] {
        assert_eq!(Message::read(&message).unwrap().1, [0; 0]);
        assert!((0..message.len()).all(|length| Message::read(&message[..length]).is_err()));
    }
}

#[test]
fn a_handshake_with_other_proposal_types_has_a_header_and_an_end() {
    let commit = [3, 8, 2, 1, 5, 1, 0, 8, 0, 9, 0, 1, 1, 1, 2, 1, 3, 1, 4];
    for (content, content_type, following) in [
        // Only members know where a custom proposal ends.
        (&[2, 0xf0, 0x42, 7, 7, 7, 7][..], ContentType::Proposal, &[][..]),
        // SelfRemove, a signature, a membership tag, and two more bytes.
        (&[2, 0, 10, 1, 1, 1, 2, 1, 3], ContentType::Proposal, &[1, 3]),
        // A reference and an AppDataUpdate, without a path.
        (&commit, ContentType::Commit, &[1, 4]),
    ] {
        let bytes = framed(content);
        let Ok((Message::Public(message), rest)) = Message::read(&bytes) else { panic!("{content:?}") };
        assert_eq!((message.header, rest), (Header { group_id: b"g", epoch: 9, content_type }, following));
        assert!(!message.is_standard_handshake());
    }
}

#[test]
fn a_targeted_message_has_a_header_and_an_end() {
    let bytes = [0, 1, 0, 6, 1, b'g', 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 2, 1, 7, 2, 7, 7, 3, 7, 7, 7, 1, 3];
    let header = Header { group_id: b"g", epoch: 9, content_type: ContentType::Application };
    assert_eq!(Message::read(&bytes), Ok((Message::Targeted(header), &[1, 3][..])));
}

#[test]
fn no_changed_byte_violates_an_invariant() {
    for sample in bytes::samples() {
        assert!(bytes::check(&sample));
        for position in 0..sample.len() {
            bytes::check(&Noise { position, mask: 1 << (position % 3) }.apply(sample.clone()));
        }
    }
}

#[test]
#[ignore = "for testing/fuzz/run"]
fn write_the_corpus() {
    let folder =
        format!("{}/tracker-bytes", std::env::var("CONCORDAT_FUZZ_CORPUS").expect("a folder to write to"));
    std::fs::create_dir_all(&folder).unwrap();
    for (number, sample) in bytes::samples().iter().enumerate() {
        std::fs::write(format!("{folder}/valid-{number}"), sample).unwrap();
    }
}
