//! MLS messages are refused before they are built, and what is built is counted as what it holds.

use bytes::Bytes;
use concordat_proto::log::v1::Reason;
use mls_gateway::mls::{self, PublicState};

use crate::{ALONE, Gauge, KIB, hostile, support::member::Member};

#[test]
fn a_message_of_many_empty_parts_is_refused_before_it_is_decoded() {
    let _alone = ALONE.blocking_lock();
    for (name, bytes) in hostile::all() {
        let gauge = Gauge::start();
        let error = match bytes[3] {
            1 => mls::message(&bytes).map(drop),
            3 => mls::welcome(&bytes).map(drop),
            _ => mls::group_info(&bytes).map(drop),
        };
        let (peak, error) = (gauge.peak(), error.expect_err(name));
        assert_eq!(error.reason(), Reason::TooLarge, "{name}: {error}");
        assert!(peak <= 4 * bytes.len(), "{name}: {peak} bytes for {}", bytes.len());
    }
}

#[test]
fn a_group_of_thousands_may_lose_all_but_two_members_at_once() {
    let _alone = ALONE.blocking_lock();
    mls::message(&hostile::removals(8190)).unwrap();
    mls::group_info(&hostile::sparse_tree(2 * 8192 - 1)).unwrap();
}

#[test]
fn a_new_group_does_not_begin_with_a_large_blank_tree() {
    let _alone = ALONE.blocking_lock();
    let first = |nodes| mls::group_info(&hostile::sparse_tree(nodes)).unwrap().check_first();
    first(2 * 1024 - 1).unwrap();
    assert_eq!(first(2 * 8192 - 1).unwrap_err().reason(), Reason::TooLarge);
}

#[test]
fn the_figures_of_a_group_info_are_what_its_state_takes() {
    let _alone = ALONE.blocking_lock();
    let check = |name: &str, bytes: &Bytes| {
        let gauge = Gauge::start();
        let info = mls::group_info(bytes).unwrap();
        let (memory, build) = (info.memory_bytes, info.build_bytes);
        info.check_first().unwrap();
        let _state = Box::new(PublicState::build(info).unwrap().unwrap());
        let (held, peak) = (gauge.held(), gauge.peak());
        println!(
            "{name}: {} bytes hold {held} (figure {memory}), and take {peak} at most ({build} more)",
            bytes.len()
        );
        assert!(held <= memory && memory <= 2 * held + 16 * KIB, "{name}");
        assert!(peak <= memory + build, "{name}");
    };
    let mut ann = Member::new("ann");
    check("one member", &ann.create(b"group"));
    let others: Vec<_> = (1..300).map(|_| ("bob", Member::new("bob").key_package(false))).collect();
    check("300 members", &ann.commit(&others, &[]).group_info);
    ann.merge();
    check("the outermost two of them", &ann.commit(&[], &(1..299).collect::<Vec<_>>()).group_info);
}
