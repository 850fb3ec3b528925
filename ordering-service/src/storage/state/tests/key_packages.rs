use std::collections::{BTreeMap, BTreeSet, VecDeque};

use concordat_proto::{
    log::v1::KeyPackage,
    ordering::v1::{ClaimKeyPackage, ClaimKeyPackages, KeyPackagesClaimed, UploadKeyPackages, UseRules},
};
use proptest::prelude::*;

use super::*;
use crate::{
    storage::{
        limits::{CLAIMS_REMEMBERED_PER_CLIENT, KEY_PACKAGES_PER_CLIENT, LAST_RESORTS_PER_CLIENT},
        state::rows::{decode_key_packages, encode_key_packages},
    },
    types::DIRECTORY,
};

fn package(number: u64, last_resort: bool) -> KeyPackage {
    KeyPackage {
        key_package_ref: Bytes::from(format!("ref {number} {last_resort}")),
        key_package: Bytes::from(format!("package {number}")),
        last_resort,
    }
}

/// How many of bob's are left: one-time ones, and of last resort.
fn left(machine: &Machine) -> (usize, usize) {
    let left = machine.reader.key_packages(b"bob", machine.at_ms / 1000).unwrap();
    let one_time = left.iter().filter(|package| !package.last_resort).count();
    (one_time, left.len() - one_time)
}

fn upload(packages: impl IntoIterator<Item = KeyPackage>, replace: bool) -> Bytes {
    let client_id = Bytes::from_static(b"bob");
    let key_packages = packages.into_iter().collect();
    encode(Cmd::UploadKeyPackages(UploadKeyPackages { client_id, key_packages, replace }))
}

fn claim(claimer: &str, id: u64) -> Bytes {
    encode(Cmd::ClaimKeyPackage(ClaimKeyPackage {
        client_id: Bytes::from_static(b"bob"),
        claim_id: Bytes::copy_from_slice(&id.to_be_bytes()),
        claimer: Bytes::copy_from_slice(claimer.as_bytes()),
    }))
}

fn claimed(answer: &Answer) -> KeyPackage {
    match answer {
        Answer::KeyPackageClaimed(claimed) => claimed.key_package.clone().unwrap(),
        other => panic!("not claimed: {other:?}"),
    }
}

#[test]
fn key_packages_are_handed_out_once_then_the_last_resort_again_and_again() {
    let mut machine = Machine::new(DIRECTORY);
    assert_eq!(reason(&machine.apply_one(claim("alice", 1))), Some(Reason::KeyPackagesExhausted));
    machine.apply_one(upload([package(1, false), package(9, true), package(2, false)], false));
    assert_eq!(left(&machine), (2, 1));
    let answers = machine.apply([claim("alice", 1), claim("alice", 1), claim("carol", 1), claim("alice", 2)]);
    let packages: Vec<_> = answers.iter().map(claimed).collect();
    assert_eq!(packages, [package(1, false), package(1, false), package(2, false), package(9, true)]);

    // Uploading what was handed out does not make it claimable again.
    let mut machine = machine.restart();
    machine.apply_one(upload([package(1, false), package(2, false)], false));
    assert_eq!(claimed(&machine.apply_one(claim("dave", 7))), package(9, true));
    assert_eq!(claimed(&machine.apply_one(claim("alice", 1))), package(1, false));

    // Nor does replacing all that is stored.
    let all = [package(1, false), package(3, false), package(8, true)];
    machine.apply_one(upload(all.clone(), true));
    machine.apply_one(upload(all, true));
    assert_eq!(claimed(&machine.apply_one(claim("erin", 1))), package(3, false));
    assert_eq!(claimed(&machine.apply_one(claim("erin", 2))), package(8, true));
}

#[test]
fn an_upload_over_the_quota_or_of_impossible_packages_changes_nothing() {
    let mut machine = Machine::new(DIRECTORY);
    for begin in (0..KEY_PACKAGES_PER_CLIENT).step_by(100) {
        machine.apply_one(upload((begin..begin + 100).map(|number| package(number, false)), false));
    }
    assert_eq!(left(&machine).0 as u64, KEY_PACKAGES_PER_CLIENT);
    let over = upload([package(5, false), package(5000, false)], false);
    assert_eq!(reason(&machine.apply_one(over)), Some(Reason::KeyPackageQuota));
    // What is stored already takes no room.
    assert_eq!(reason(&machine.apply_one(upload([package(5, false), package(9, true)], false))), None);
    let bad = [
        (upload((0..101).map(|number| package(number, false)), false), Reason::TooLarge),
        (upload([KeyPackage { key_package: Bytes::new(), ..package(1, false) }], false), Reason::Malformed),
        (
            upload([KeyPackage { key_package_ref: Bytes::new(), ..package(1, false) }], false),
            Reason::Malformed,
        ),
        (
            upload([KeyPackage { key_package_ref: vec![1; 65].into(), ..package(1, false) }], false),
            Reason::TooLarge,
        ),
        (claim("", 1), Reason::Malformed),
    ];
    for (command, expected) in bad {
        assert_eq!(reason(&machine.apply_one(command)), Some(expected));
    }
    assert_eq!(left(&machine).0 as u64, KEY_PACKAGES_PER_CLIENT);
}

#[test]
fn claims_are_forgotten_after_their_window_and_rows_do_not_pile_up() {
    let mut machine = Machine::new(DIRECTORY);
    machine.apply_one(upload([package(0, true)], false));
    let mut next = 0;
    for round in 0..=CLAIMS_REMEMBERED_PER_CLIENT / 100 {
        machine.apply_one(upload((0..100).map(|number| package(1 + round * 100 + number, false)), false));
        machine.apply((0..100).map(|_| {
            next += 1;
            claim("alice", next)
        }));
    }
    let remembered =
        |machine: &Machine, tag: u8| machine.dump().iter().filter(|(key, _)| key[0] == tag).count() as u64;
    assert_eq!(remembered(&machine, 0x43), CLAIMS_REMEMBERED_PER_CLIENT);
    assert_eq!(remembered(&machine, 0x44), CLAIMS_REMEMBERED_PER_CLIENT);
    assert_eq!(remembered(&machine, 0x42), CLAIMS_REMEMBERED_PER_CLIENT + 1);
    assert_eq!(claimed(&machine.apply_one(claim("alice", next))), package(next, false));
}

#[derive(Clone, Debug)]
enum Step {
    Upload(Vec<(u64, bool)>, bool),
    Claim(u8, u64),
    Restart,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        9 => (proptest::collection::vec((0u64..30, proptest::bool::weighted(0.1)), 0..5), proptest::bool::weighted(0.15))
            .prop_map(|(packages, replace)| Step::Upload(packages, replace)),
        18 => (0u8..3, 0u64..12).prop_map(|(claimer, id)| Step::Claim(claimer, id)),
        1 => Just(Step::Restart),
    ];
    proptest::collection::vec(step, 1..60)
}

/// The store of KeyPackages, written naively.
#[derive(Default)]
struct Model {
    one_time: VecDeque<u64>,
    last_resort: Option<u64>,
    handed_out: BTreeSet<u64>,
    claims: BTreeMap<(u8, u64), KeyPackage>,
}

impl Model {
    fn upload(&mut self, packages: &[(u64, bool)], replace: bool) {
        if replace {
            self.one_time.clear();
            self.last_resort = None;
        }
        for &(number, last_resort) in packages {
            if last_resort {
                self.last_resort = Some(number);
            } else if !self.one_time.contains(&number) && !self.handed_out.contains(&number) {
                self.one_time.push_back(number);
            }
        }
    }

    fn claim(&mut self, claimer: u8, id: u64) -> Option<KeyPackage> {
        if let Some(known) = self.claims.get(&(claimer, id)) {
            return Some(known.clone());
        }
        let found = match self.one_time.pop_front() {
            Some(number) => {
                assert!(self.handed_out.insert(number), "handed out twice");
                package(number, false)
            }
            None => package(self.last_resort?, true),
        };
        self.claims.insert((claimer, id), found.clone());
        Some(found)
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, ..ProptestConfig::default() })]

    #[test]
    fn no_one_time_package_is_handed_out_twice(steps in steps()) {
        let mut machine = Machine::new(DIRECTORY);
        let mut model = Model::default();
        for step in steps {
            match step {
                Step::Restart => machine = machine.restart(),
                Step::Upload(packages, replace) => {
                    model.upload(&packages, replace);
                    let packages = packages.iter().map(|(number, last)| package(*number, *last));
                    machine.apply_one(upload(packages, replace));
                }
                Step::Claim(claimer, id) => {
                    let answer = machine.apply_one(claim(&format!("claimer {claimer}"), id));
                    match model.claim(claimer, id) {
                        Some(expected) => prop_assert_eq!(claimed(&answer), expected),
                        None => prop_assert_eq!(reason(&answer), Some(Reason::KeyPackagesExhausted)),
                    }
                }
            }
            let last_resorts = usize::from(model.last_resort.is_some());
            prop_assert_eq!(left(&machine), (model.one_time.len(), last_resorts));
        }
    }
}

const CLASSIC: u32 = 1;
const NEWER: u32 = 0x4d;

/// A KeyPackage as clients make them, as far as the directory reads it: the number stands for its keys.
fn dated(number: u8, cipher_suite: u32, not_after: u64, last_resort: bool) -> KeyPackage {
    let mut bytes = vec![0, 1, 0, 5, 0, 1];
    bytes.extend((cipher_suite as u16).to_be_bytes());
    // Three keys, a basic credential, five empty lists of capabilities.
    bytes.extend([1, number, 1, number, 1, number, 0, 1, 3, b'b', b'o', b'b', 0, 0, 0, 0, 0, 1]);
    bytes.extend([1u64.to_be_bytes(), not_after.to_be_bytes()].concat());
    // No extensions of the leaf, its signature, the extensions, the signature.
    bytes.extend([0, 0]);
    bytes.extend(if last_resort { &[3, 0, 10, 0, 0][..] } else { &[0, 0] });
    KeyPackage { key_package: bytes.into(), ..package(number.into(), last_resort) }
}

fn use_rules(rules: u32) -> Bytes {
    encode(Cmd::UseRules(UseRules { rules }))
}

fn wanted(clients: &[&'static [u8]], id: u8, cipher_suites: &[u32]) -> ClaimKeyPackages {
    ClaimKeyPackages {
        client_ids: clients.iter().map(|client| Bytes::from_static(client)).collect(),
        claim_id: vec![id].into(),
        claimer: Bytes::from_static(b"alice"),
        cipher_suites: cipher_suites.to_vec(),
        ..ClaimKeyPackages::default()
    }
}

/// What a claim got, and who has none.
fn claim_of(machine: &mut Machine, claim: ClaimKeyPackages) -> (Vec<KeyPackage>, Vec<Bytes>) {
    match machine.apply_one(encode(Cmd::ClaimKeyPackages(claim))) {
        Answer::KeyPackagesClaimed(KeyPackagesClaimed { claimed, without }) => {
            (claimed.into_iter().map(|of| of.key_package.unwrap()).collect(), without)
        }
        other => panic!("not claimed: {other:?}"),
    }
}

/// At second 100, by the rules that look at lifetimes.
fn by_age() -> Machine {
    let mut machine = Machine::new(DIRECTORY);
    machine.at_ms = 100_000;
    machine.apply_one(use_rules(1));
    machine
}

#[test]
fn until_every_node_knows_the_newer_rules_all_decide_as_the_first_version_did() {
    let mut machine = Machine::new(DIRECTORY);
    machine.at_ms = 100_000;
    let claim_several = encode(Cmd::ClaimKeyPackages(wanted(&[b"bob"], 1, &[])));
    assert_eq!(reason(&machine.apply_one(claim_several)), Some(Reason::UnknownCommand));
    let expired = dated(1, CLASSIC, 50, false);
    machine
        .apply_one(upload([expired.clone(), dated(2, CLASSIC, 50, true), dated(3, NEWER, 500, true)], false));
    assert_eq!(claimed(&machine.apply_one(claim("alice", 1))), expired);
    assert_eq!(claimed(&machine.apply_one(claim("alice", 2))), dated(3, NEWER, 500, true));
    machine.apply_one(use_rules(1));
    assert!(matches!(machine.apply_one(use_rules(0)), Answer::RulesUsed(used) if used.rules == 1));
    let mut machine = machine.restart();
    machine.at_ms = 100_000;
    machine.apply_one(upload([dated(4, CLASSIC, 50, false)], false));
    assert_eq!(claimed(&machine.apply_one(claim("alice", 3))), dated(3, NEWER, 500, true));
}

#[test]
fn expired_key_packages_are_never_handed_out_and_take_no_room() {
    let mut machine = by_age();
    let packages = (0..100).map(|n| dated(n, CLASSIC, 200 + u64::from(n % 2) * 100, false));
    machine.apply_one(upload(packages, false));
    machine.apply_one(upload([dated(200, CLASSIC, 250, true)], false));
    assert_eq!(left(&machine), (100, 1));
    machine.at_ms = 201_000;
    assert_eq!(left(&machine), (50, 1));
    for claimed_so_far in 1..=50 {
        let package = claimed(&machine.apply_one(claim("alice", claimed_so_far)));
        assert_eq!(package.key_package, dated(package.key_package[8 + 1], CLASSIC, 300, false).key_package);
    }
    assert_eq!(claimed(&machine.apply_one(claim("alice", 60))), dated(200, CLASSIC, 250, true));
    machine.at_ms = 251_000;
    assert_eq!(reason(&machine.apply_one(claim("alice", 61))), Some(Reason::KeyPackagesExhausted));
    assert_eq!(left(&machine), (0, 0));
    let full = (0..KEY_PACKAGES_PER_CLIENT).map(|n| KeyPackage {
        key_package_ref: n.to_be_bytes().to_vec().into(),
        ..dated(1, CLASSIC, 260, false)
    });
    for part in full.collect::<Vec<_>>().chunks(100) {
        assert_eq!(reason(&machine.apply_one(upload(part.to_vec(), false))), None);
    }
    assert_eq!(
        reason(&machine.apply_one(upload([dated(150, CLASSIC, 400, false)], false))),
        Some(Reason::KeyPackageQuota)
    );
    machine.at_ms = 261_000;
    assert_eq!(reason(&machine.apply_one(upload([dated(150, CLASSIC, 400, false)], false))), None);
    assert_eq!(left(&machine), (1, 0));
}

#[test]
fn a_claim_gets_what_the_group_can_use_and_names_who_has_none() {
    let mut machine = by_age();
    let bobs = [
        dated(1, NEWER, 500, false),
        dated(2, CLASSIC, 500, false),
        dated(3, NEWER, 500, false),
        dated(4, CLASSIC, 500, true),
        dated(5, NEWER, 500, true),
    ];
    machine.apply_one(upload(bobs.clone(), false));
    let classic = |id| wanted(&[b"ghost", b"bob"], id, &[CLASSIC, 3]);
    let ghost = vec![Bytes::from_static(b"ghost")];
    let strict = ClaimKeyPackages { all_or_none: true, ..classic(1) };
    assert_eq!(claim_of(&mut machine, strict), (vec![], ghost.clone()));
    assert_eq!(left(&machine), (3, 2), "it cost nobody anything");
    assert_eq!(claim_of(&mut machine, classic(1)), (vec![bobs[1].clone()], ghost.clone()));
    assert_eq!(claim_of(&mut machine, classic(1)), (vec![bobs[1].clone()], ghost.clone()), "the same again");
    assert_eq!(claim_of(&mut machine, classic(2)), (vec![bobs[3].clone()], ghost), "of last resort");
    let strict = ClaimKeyPackages { all_or_none: true, ..wanted(&[b"bob"], 3, &[]) };
    assert_eq!(claim_of(&mut machine, strict), (vec![bobs[0].clone()], vec![]), "any will do");
    let other_version = ClaimKeyPackages { version: 2, ..wanted(&[b"bob"], 4, &[]) };
    assert_eq!(claim_of(&mut machine, other_version), (vec![], vec![Bytes::from_static(b"bob")]));
    assert_eq!(claim_of(&mut machine, wanted(&[b"bob"], 5, &[NEWER])), (vec![bobs[2].clone()], vec![]));
    assert_eq!(claim_of(&mut machine, wanted(&[b"bob"], 6, &[NEWER])), (vec![bobs[4].clone()], vec![]));
    for impossible in [
        wanted(&[], 7, &[]),
        wanted(&[b"bob", b"bob"], 7, &[]),
        wanted(&[b""], 7, &[]),
        wanted(&[b"bob"], 7, &[1; 33]),
    ] {
        assert!(reason(&machine.apply_one(encode(Cmd::ClaimKeyPackages(impossible)))).is_some());
    }
}

#[test]
fn one_of_last_resort_is_kept_for_each_cipher_suite_up_to_a_bound() {
    let mut machine = by_age();
    for suite in 0..20 {
        for version in 0..2 {
            machine.apply_one(upload([dated(suite * 2 + version, suite.into(), 500, true)], false));
        }
    }
    assert_eq!(left(&machine), (0, LAST_RESORTS_PER_CLIENT));
    let mut machine = machine.restart();
    machine.at_ms = 100_000;
    assert_eq!(claim_of(&mut machine, wanted(&[b"bob"], 1, &[7])).0, [dated(15, 7, 500, true)]);
    assert!(claim_of(&mut machine, wanted(&[b"bob"], 2, &[3])).0.is_empty(), "the oldest made room");
    machine.apply_one(upload([dated(99, 7, 500, false)], true));
    assert_eq!(left(&machine), (1, 0));
    let stored = machine.dump().iter().filter(|(key, _)| key[0] == 0x42).count();
    assert_eq!(stored, 1, "no reference is left of those that are gone");
}

#[test]
fn rows_of_last_resorts_are_read_as_they_were_written() {
    let package = |reference: &'static [u8], bytes: &'static [u8]| KeyPackage {
        key_package_ref: reference.into(),
        key_package: bytes.into(),
        last_resort: true,
    };
    // What the first version wrote, and what is written since there can be several.
    let samples = [
        (b"\0\0\0\x01a\x01one".to_vec(), vec![package(b"a", b"one")]),
        (
            b"\0\0\0\x01a\x02\0\0\0\x03one\0\0\0\x01b\x01two".to_vec(),
            vec![package(b"a", b"one"), package(b"b", b"two")],
        ),
    ];
    for (bytes, packages) in samples {
        assert_eq!(encode_key_packages(&packages), bytes);
        assert_eq!(decode_key_packages(bytes.into()).unwrap(), packages);
    }
}
