//! A short seeded run of the fuzz targets (`testing/fuzz`) on spoilt valid input, under a cap on memory.

#[path = "../../../fuzz/src/lib.rs"]
mod targets;

use std::{fs, path::PathBuf};

use bytes::Bytes;
use concordat_proto::{
    gateway::v1 as pb,
    log::v1::{self as log, content::Content},
};
use group_log::{ClientId, dimls::Setup};
use mls_gateway::admission::calls::Call;
use prost::Message;
use service_kit::rng::Randomness;

use crate::{ALONE, Gauge, KIB, hostile, support::member::Member};

const ROUNDS: usize = 4000;

/// Each target by its name, with valid input to begin from.
fn targets() -> [(&'static str, targets::Target, Vec<Bytes>); 3] {
    let (mut ann, bob) = (Member::new("ann"), Member::new("bob"));
    let info = ann.create(b"group");
    let (said, proposal) = (ann.say("hi").message, ann.propose_update().message);
    let commit = ann.commit(&[("bob", bob.key_package(false))], &[]);
    let pb::SubmitRequest { message, welcome, group_info, recipients, .. } = commit.clone();
    let content = Some(Content::Commit(log::Commit { message, welcome, group_info, recipients }));
    let content = Some(log::Content { content });
    let hash = Bytes::from_static(&[7; 32]);

    let request = |method: &str, message: Vec<u8>| {
        let number = Call::all().iter().position(|call| call.path.ends_with(method)).unwrap();
        Bytes::from([vec![number as u8], message].concat())
    };
    let group = pb::ListenGroup {
        number: 1,
        group_id: "g".into(),
        cursor: None,
        known_branch_entries: vec![hash.clone(); 3],
        ..Default::default()
    };
    let entries = vec![log::BranchEntry {
        parent_state_id: hash.clone(),
        author: "ann".into(),
        content: content.clone(),
        facts: None,
    }];
    let requests = vec![
        request(
            "/SubmitStream",
            pb::SubmitStreamRequest { id: 1, request: Some(commit.clone()) }.encode_to_vec(),
        ),
        request(
            "/Listen",
            pb::ListenRequest { groups: vec![group; 2], ..Default::default() }.encode_to_vec(),
        ),
        request(
            "/UploadBranchEntries",
            pb::UploadBranchEntriesRequest { group_id: "g".into(), entries: entries.clone() }.encode_to_vec(),
        ),
        request(
            "/ClaimKeyPackages",
            pb::ClaimKeyPackagesRequest { cipher_suites: vec![1, 300], ..Default::default() }.encode_to_vec(),
        ),
    ];

    let setup =
        Setup::new([1; 16], ["ann", "bob"].map(|name| ClientId::new(name).unwrap()), [1, 3], 32).unwrap();
    let entry = log::Entry {
        seq: 2,
        chain_hash: hash.clone(),
        state_id: hash,
        author: "ann".into(),
        content,
        ..Default::default()
    };
    let records =
        [setup.encode(), entry.encode_to_vec(), entries[0].encode_to_vec()].map(Bytes::from).to_vec();

    let mut messages =
        vec![info, said, proposal, commit.message, commit.welcome, commit.group_info, bob.key_package(true)];
    messages.extend([hostile::sparse_tree(31), hostile::removals(5)]);
    [
        ("mls", targets::mls, messages),
        ("request", targets::request, requests),
        ("records", targets::records, records),
    ]
}

fn spoil(valid: &[Bytes], rng: &Randomness) -> Vec<u8> {
    let below = |bound: usize| rng.below(bound as u64) as usize;
    let mut bytes = valid[below(valid.len())].to_vec();
    for _ in 0..=below(4) {
        let at = below(bytes.len());
        let end = bytes.len().min(at + 1 + below(40));
        match below(5) {
            0 => bytes[at] = below(256) as u8,
            1 => bytes[at] = [0, 1, 2, 0x3f, 0x40, 0x7f, 0x80, 0xbf, 0xff][below(9)],
            2 => _ = bytes.splice(at..at, bytes[at..end].repeat(below(50))),
            3 => _ = bytes.drain(at.max(1)..end),
            _ => bytes.truncate(end),
        }
    }
    bytes
}

#[test]
fn spoilt_input_makes_no_parser_panic_or_take_much_memory() {
    let _alone = ALONE.blocking_lock();
    let seed = std::env::var("CONCORDAT_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
    println!("CONCORDAT_SEED={seed}");
    let rng = Randomness::from_seed(seed);
    for (name, target, valid) in targets() {
        assert!(valid.iter().all(|input| target(input)), "{name} accepts what is valid");
        for _ in 0..ROUNDS {
            let input = spoil(&valid, &rng);
            // The keys in it are drawn anew in each run, so the seed alone does not make it again.
            let gauge = Gauge::start();
            let is_whole = std::panic::catch_unwind(|| target(&input)).is_ok();
            let peak = gauge.peak();
            assert!(is_whole && peak <= 512 * KIB + 10 * input.len(), "{name}, {peak} bytes: {input:02x?}");
        }
    }
}

#[test]
#[ignore = "for testing/fuzz/run"]
fn write_the_corpus() {
    let corpus = PathBuf::from(std::env::var_os("CONCORDAT_FUZZ_CORPUS").expect("a folder to write to"));
    for (name, _, valid) in targets() {
        fs::create_dir_all(corpus.join(name)).unwrap();
        for (number, input) in valid.iter().enumerate() {
            fs::write(corpus.join(name).join(format!("valid-{number}")), input).unwrap();
        }
    }
}
