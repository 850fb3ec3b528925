//! A little fuzzing of what turns bytes from outside into the types of the rules: never a panic, and what is accepted survives a round
//! trip.

use bytes::Bytes;
use concordat_proto::{gateway::v1 as gateway, log::v1 as log, ordering::v1 as ordering, raft::v1 as raft};
use group_log::{Content, Entry, Submission};
use proptest::prelude::*;
use prost::Message;
use testbed::{junk, seed};

/// The types that some bytes were accepted as.
#[derive(Debug, Default)]
struct Decoded {
    /// Protobuf messages, which need only be well formed.
    messages: Vec<&'static str>,
    /// Types of the rules, whose fields are checked.
    values: Vec<&'static str>,
}

/// Decodes the bytes as everything that comes in over the wire.
fn decode_as_everything(bytes: &Bytes) -> Decoded {
    let mut decoded = Decoded::default();
    macro_rules! decode {
        ($($kind:ty),* $(,)?) => { $(
            decoded.messages.extend(<$kind>::decode(bytes.clone()).ok().map(|_| stringify!($kind)));
        )* };
    }
    decode!(
        ordering::SubmitRequest,
        ordering::SubscribeRequest,
        ordering::ReadEntriesRequest,
        ordering::ReadInboxRequest,
        ordering::BootstrapRequest,
        ordering::AddLearnerRequest,
        ordering::Outcome,
        ordering::QuorumState,
        gateway::SubmitRequest,
        gateway::SubmitStreamRequest,
        gateway::SubscribeRequest,
        gateway::CreateGroupRequest,
        gateway::UploadKeyPackagesRequest,
        gateway::SubscribeResponse,
        raft::IdentifyResponse,
        log::Entry,
        log::Content,
        log::Accepted,
        log::Cursor,
        ordering::Command,
    );
    let _ = service_kit::status::decode(bytes);

    let submission = match ordering::Command::decode(bytes.clone()).map(|command| command.command) {
        Ok(Some(ordering::command::Command::Group(submission))) => Submission::try_from(submission).ok(),
        _ => None,
    };
    if let Some(submission) = &submission {
        let wire = ordering::GroupSubmission::from(submission.clone());
        assert_eq!(Submission::try_from(wire).as_ref(), Ok(submission));
    }
    let values = [
        ("Submission", submission.is_some()),
        ("Entry", converts::<log::Entry, Entry>(bytes)),
        ("Content", converts::<log::Content, Content>(bytes)),
        ("Accepted", converts::<log::Accepted, group_log::Accepted>(bytes)),
        ("Cursor", converts::<log::Cursor, group_log::Cursor>(bytes)),
        ("Head", group_log::Head::decode(bytes).is_ok()),
        ("Record", group_log::Record::decode(bytes).is_ok()),
        ("CommitRef", group_log::CommitRef::decode(bytes).is_ok()),
    ];
    decoded.values.extend(values.into_iter().filter_map(|(name, is_accepted)| is_accepted.then_some(name)));
    decoded
}

fn converts<Wire: Message + Default, Value: TryFrom<Wire>>(bytes: &Bytes) -> bool {
    Wire::decode(bytes.clone()).is_ok_and(|wire| Value::try_from(wire).is_ok())
}

fn good_submission() -> Vec<u8> {
    let content = log::Content {
        content: Some(log::content::Content::Commit(log::Commit {
            message: Bytes::from_static(b"commit"),
            welcome: Bytes::from_static(b"welcome"),
            group_info: Bytes::from_static(b"group info"),
            recipients: vec![log::WelcomeRecipient {
                client_id: Bytes::from_static(b"client"),
                key_package_ref: Bytes::from_static(b"reference"),
            }],
        })),
    };
    let submission = ordering::GroupSubmission {
        group_id: Bytes::from_static(b"group"),
        author: Bytes::from_static(b"author"),
        epoch: 3,
        parent_state_id: Bytes::from(vec![1; 32]),
        facts: None,
        content: Some(content),
        ..ordering::GroupSubmission::default()
    };
    ordering::Command { command: Some(ordering::command::Command::Group(submission)) }.encode_to_vec()
}

#[test]
fn the_classics_of_bad_input_decode_to_errors() {
    let good = decode_as_everything(&good_submission().into());
    assert!(good.messages.contains(&"ordering::Command") && good.values.contains(&"Submission"), "{good:?}");

    let mut malformed = 0;
    for (number, bytes) in junk::classics().iter().enumerate() {
        let decoded = decode_as_everything(bytes);
        // An empty first field happens to be the position before a log's first entry.
        let valid_as: &[&str] = if bytes[..] == [0x0a, 0x00] { &["Cursor"] } else { &[] };
        assert_eq!(decoded.values, valid_as, "classic {number}");
        // A message without fields accepts exactly what is well formed. Such input can only fail in the conversions above.
        if <()>::decode(bytes.clone()).is_err() {
            assert_eq!(decoded.messages, [""; 0], "classic {number}");
            malformed += 1;
        }
    }
    assert_eq!(malformed, 9);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        decode_as_everything(&bytes.into());
    }

    #[test]
    fn plausible_messages_never_panic(draw: u64) {
        decode_as_everything(&junk::plausible(&mut seed::rng(draw, 0), 4));
    }

    #[test]
    fn spoiled_messages_never_panic(draw: u64) {
        let mut rng = seed::rng(draw, 0);
        let mut message: Bytes = good_submission().into();
        for _ in 0..3 {
            message = junk::spoiled(&message, &mut rng);
            decode_as_everything(&message);
        }
    }
}
