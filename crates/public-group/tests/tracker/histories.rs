//! Seeded random histories, in which the tracker has to agree with the reference model and both oracles.

use public_group::Suite;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::support::history::History;

/// `CONCORDAT_SEED` chooses the histories, and `CONCORDAT_HISTORIES` their number.
pub fn seeds() -> std::ops::Range<u64> {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first: u64 = number("CONCORDAT_SEED", 1) % (1 << 62);
    first..first + number("CONCORDAT_HISTORIES", 1)
}

fn run(suite: Suite, epochs: usize) {
    for seed in seeds() {
        println!("seed {seed}");
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        random.set_stream(suite as u64);
        let mut history = History::new(suite, |bound| random.random_range(0..bound));
        (0..epochs).for_each(|_| history.step(8));
        assert!(
            history.accepted > 0 && history.rejected > epochs,
            "{} and {}",
            history.accepted,
            history.rejected
        );
    }
}

#[test]
fn the_tracker_agrees_with_the_oracles_in_suite_1() {
    run(Suite::X25519Aes, 120);
}

#[test]
fn the_tracker_agrees_with_the_oracles_in_suite_2() {
    run(Suite::P256, 20);
}

#[test]
fn the_tracker_agrees_with_the_oracles_in_suite_3() {
    run(Suite::X25519ChaCha, 30);
}

#[test]
fn the_tracker_agrees_with_mls_rs_in_suite_7() {
    run(Suite::P384, 12);
}
