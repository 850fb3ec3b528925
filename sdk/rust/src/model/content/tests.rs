use std::{env, fs, path::Path};

use group_log::GroupId;
use proptest::prelude::*;

use crate::content::*;

fn message(part: Part) -> Content {
    Content::new([7; 16], b"ann;device=phone", &AnyGroupId::Logged(GroupId::new(vec![0xab]).unwrap()), part)
}

fn nested(depth: usize) -> Part {
    let parts = |inner| vec![Part::text(Part::RENDER, "a"), inner];
    (1..depth).fold(Part::text(Part::RENDER, "b"), |inner, _| {
        Part::new(Part::RENDER, Body::Multi { semantics: Semantics::ProcessAll, parts: parts(inner) })
    })
}

fn with_everything() -> Content {
    let file = External {
        url: "https://files.example/1".into(),
        size: 1 << 40,
        key: vec![1; 16],
        ..External::default()
    };
    let parts = vec![nested(3), Part::new(Part::ATTACHMENT, Body::External(Box::new(file)))];
    Content {
        replaces: Some(MessageId([1; 32])),
        topic: b"topic".into(),
        expires: Some(Expiration::AfterReading(60)),
        in_reply_to: Some(MessageId([2; 32])),
        extensions: [(vec![0], vec![0xf6]), (vec![0x61, b'x'], vec![0x82, 1, 2])].into(),
        ..message(Part::new(Part::RENDER, Body::Multi { semantics: Semantics::SingleUnit, parts }))
    }
}

/// The example of docs/reference/message-format.md. Its id was computed with Python's hashlib.
#[test]
fn a_text_message_has_the_documented_bytes_and_id() {
    let content = message(Part::text(Part::RENDER, "hi"));
    let (sender, room) = ("mimi://concordat.invalid/u/ann", "mimi://concordat.invalid/r/ab");
    let expected = [
        &b"\x87\x50"[..],
        &[7; 16],
        b"\xf6\x40\xf6\xf6\xa2\x01\x78\x1e",
        sender.as_bytes(),
        b"\x02\x78\x1d",
        room.as_bytes(),
        b"\x85\x01\x60\x01\x78\x18text/plain;charset=utf-8\x42hi",
    ];
    assert_eq!(content.encode(), expected.concat());
    assert_eq!(
        message_id(sender, room, &content.encode(), &content.salt).to_string(),
        "01c6320a91f3c46817abf246f839a7aa7eb4f8eae889c76470601a83c48de341"
    );
}

#[test]
fn different_people_have_different_uris() {
    assert_eq!(sender_uri(b"a/b%2F \xff"), "mimi://concordat.invalid/u/a%2Fb%252F%20%FF");
}

#[test]
fn every_field_survives_encoding() {
    assert_eq!(Content::decode(&with_everything().encode()).unwrap(), with_everything());
}

#[test]
fn messages_beyond_the_limits_of_the_draft_are_rejected() {
    let many = |count| {
        let parts = vec![Part::new(Part::RENDER, Body::Null); count];
        message(Part::new(Part::RENDER, Body::Multi { semantics: Semantics::ProcessAll, parts }))
    };
    let topic = |length| Content { topic: vec![0; length], ..message(nested(1)) };
    for (accepted, rejected) in [
        (message(nested(4)), message(nested(5))),
        (many(1023), many(1024)),
        (many(2), many(1)),
        (topic(4096), topic(4097)),
    ] {
        assert!(Content::decode(&accepted.encode()).is_ok());
        assert!(Content::decode(&rejected.encode()).is_err());
    }
}

#[test]
fn a_second_encoding_of_the_same_message_is_rejected() {
    let bytes = message(nested(1)).encode();
    for other in [
        [&bytes[..], &[0]].concat(),
        [&[0x98, 7], &bytes[1..]].concat(),
        [&[0x9f], &bytes[1..], &[0xff]].concat(),
    ] {
        assert!(Content::decode(&other).is_err());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), cases: 2000, ..ProptestConfig::default() })]
    #[test]
    fn a_damaged_message_is_rejected_or_is_another_message(at: prop::sample::Index, byte: u8, is_cut: bool) {
        let mut bytes = with_everything().encode();
        let at = at.index(bytes.len());
        if is_cut { bytes.truncate(at) } else { bytes[at] ^= byte | 1 }
        prop_assert!(Content::decode(&bytes).ok().is_none_or(|content| !is_cut && content != with_everything()));
    }
}

/// The examples belong to the draft's author. `scripts/vectors.sh` provides them, with their ids in `ids.tsv`.
#[test]
fn the_examples_of_the_draft_encode_to_the_same_bytes_and_have_its_ids() {
    let vectors = env::var("TEST_VECTORS").unwrap_or_default();
    if vectors.is_empty() {
        return eprintln!("MIMI examples: SKIPPED, the files are missing: see scripts/vectors.sh");
    }
    let folder = Path::new(&vectors).join("mimi-content");
    let ids = fs::read_to_string(folder.join("ids.tsv")).unwrap();
    assert_eq!(ids.lines().count(), 14);
    for (name, id) in ids.lines().map(|line| line.split_once('\t').unwrap()) {
        let bytes = fs::read(folder.join(name)).unwrap();
        let content = Content::decode(&bytes).unwrap();
        assert_eq!(content.encode(), bytes, "{name}");
        let (sender, room) = (content.sender_uri.unwrap(), content.room_uri.unwrap());
        assert_eq!(message_id(&sender, &room, &bytes, &content.salt).to_string(), id, "{name}");
    }
}
