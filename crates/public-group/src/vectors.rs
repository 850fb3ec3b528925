//! Runs the MLS working group's vectors for messages and transcript hashes.
//!
//! The files are not part of this repository. `scripts/vectors.sh` provides them, and `make test` names their folder in
//! `TEST_VECTORS`.

use serde_json::Value;

use crate::{
    Suite,
    codec::Reader,
    wire::{Commit, Message, Proposal, tree_nodes},
};

/// Returns no vectors, and reports the test as skipped, if no folder is named.
pub(crate) fn load(file: &str) -> Vec<Value> {
    let folder = std::env::var("TEST_VECTORS").unwrap_or_default();
    if folder.is_empty() {
        eprintln!("MLS test vectors: SKIPPED, {file}.json is missing: see scripts/vectors.sh");
        return Vec::new();
    }
    let all: Vec<Value> =
        serde_json::from_slice(&std::fs::read(format!("{folder}/data/{file}.json")).unwrap()).unwrap();
    assert!(!all.is_empty());
    all
}

/// The vectors of the supported cipher suites.
pub(crate) fn supported(file: &str) -> Vec<(Suite, Value)> {
    let suite = |vector: &Value| Suite::try_from(vector["cipher_suite"].as_u64().unwrap() as u16).ok();
    let all = load(file);
    let found: Vec<_> = all.iter().filter_map(|vector| Some((suite(vector)?, vector.clone()))).collect();
    assert_eq!(found.is_empty(), all.is_empty(), "no vector has a supported cipher suite");
    found
}

pub(crate) fn bytes(value: &Value) -> Vec<u8> {
    hex::decode(value.as_str().unwrap()).unwrap()
}

#[test]
fn messages() {
    for vector in load("messages") {
        let is_message = |name: &&String| name.starts_with("mls_") || name.contains("_message");
        for name in vector.as_object().unwrap().keys().filter(is_message) {
            assert_eq!(Message::read(&bytes(&vector[name])).unwrap().1, [0; 0], "{name}");
        }
        let names = [
            "add",
            "update",
            "remove",
            "pre_shared_key",
            "re_init",
            "external_init",
            "group_context_extensions",
        ];
        for (kind, name) in (1..).zip(names) {
            let encoded = [vec![0, kind], bytes(&vector[format!("{name}_proposal")])].concat();
            let rest = &mut Reader(&encoded);
            assert_eq!(Proposal::read(rest).and_then(|_| rest.end()), Ok(()), "{name}");
        }
        let commit = bytes(&vector["commit"]);
        let rest = &mut Reader(&commit);
        assert_eq!(Commit::read(rest).and_then(|_| rest.end()), Ok(()));
        assert!(tree_nodes(&bytes(&vector["ratchet_tree"]), true).unwrap().all(|node| node.is_ok()));
    }
}

#[test]
fn transcript_hashes() {
    for (suite, vector) in supported("transcript-hashes") {
        // An AuthenticatedContent lacks the version and the membership tag of a message.
        let message = [vec![0, 1], bytes(&vector["authenticated_content"]), vec![0]].concat();
        let Ok((Message::Public(commit), [])) = Message::read(&message) else { panic!("no commit") };
        let confirmed =
            suite.confirmed_transcript_hash(&bytes(&vector["interim_transcript_hash_before"]), &commit);
        assert_eq!(*confirmed, bytes(&vector["confirmed_transcript_hash_after"]));
        let interim = suite.interim_transcript_hash(&confirmed, commit.confirmation_tag.unwrap());
        assert_eq!(*interim, bytes(&vector["interim_transcript_hash_after"]));
    }
}
