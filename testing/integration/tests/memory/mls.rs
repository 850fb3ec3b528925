//! MLS messages are refused before they are built, and what is built is counted as what it holds.

use bytes::Bytes;
use concordat_proto::log::v1::Reason;
use mls_gateway::mls::{self, MessageKind, PublicState};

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
fn a_message_of_many_empty_parts_within_the_limits_takes_little_memory() {
    let _alone = ALONE.blocking_lock();
    for (name, bytes) in hostile::within_limits() {
        let gauge = Gauge::start();
        PublicState::build(&mls::group_info(&bytes).expect(name)).err().expect(name);
        assert!(gauge.peak() <= 10 * bytes.len(), "{name}: {} bytes for {}", gauge.peak(), bytes.len());
    }
}

#[test]
fn a_state_takes_at_most_its_estimate_and_three_times_its_group_info() {
    let _alone = ALONE.blocking_lock();
    let check = |name: &str, ann: &mut Member, bytes: &Bytes| {
        let update = ann.commit(&[], &[]).message;
        ann.merge();
        let mut measured = [(); 5].map(|()| {
            let state = Box::new(PublicState::build(&mls::group_info(bytes).unwrap()).unwrap().unwrap());
            // This builds the index of keys.
            state.check(MessageKind::Commit, &update).map(drop).unwrap();
            (state.estimated_bytes(), Gauge::freed_by(state))
        });
        // The allocator also counts OpenMLS's worker threads, which allocate once when they start. The median ignores that.
        measured.sort_unstable();
        let (estimate, held) = measured[2];
        println!("{name}: {} bytes take {held}, estimated as {estimate}", bytes.len());
        assert!(held <= estimate && estimate <= 2 * held + 4 * KIB, "{name}");
        assert!(held <= 3 * bytes.len() + 4 * KIB, "{name}");
    };
    let mut ann = Member::new("ann");
    let created = ann.create(b"group");
    check("one member", &mut ann, &created);
    let others: Vec<_> = (1..300).map(|_| ("bob", Member::new("bob").key_package(false))).collect();
    for (name, adds, removes) in
        [("300 members", &others[..], 0..0), ("the outermost two of them", &[], 1..299)]
    {
        let group_info = ann.commit(adds, &removes.collect::<Vec<_>>()).group_info;
        ann.merge();
        check(name, &mut ann, &group_info);
    }
}
