//! Draws histories of people, devices, groups and faults, and compares every device's timeline with a reference after each step.
//!
//! docs/internals/testing.md describes the test, and docs/reference/message-format.md the rules.

mod actions;
mod compare;
mod device;
mod diffs;
mod dishonest;
mod episodes;
mod format;
mod healed;
mod history;
mod holdings;
mod ledger;
mod reference;
mod tap;

pub(crate) use self::device::WrongClock;
use mls_client::{SystemClock, WallClock};

use self::history::History;
use crate::support::{SITES, seed, simulate_seeds};

const PEOPLE: [&str; 6] = ["ann", "bob", "cy", "dan", DISHONEST, STRANGER];
const DISHONEST: &str = "eve";
const STRANGER: &str = "mallory";

const ROUNDS: usize = 3;
const STEPS_PER_ROUND: usize = 45;

/// The service's time.
fn now_ms() -> u64 {
    SystemClock.now_ms()
}

#[test]
fn every_device_shows_the_timeline_of_the_reference() {
    compare_histories(seed(), 2);
}

#[test]
fn a_direct_conversation_is_listed_once_while_its_second_group_is_joined() {
    compare_histories(17, 1);
}

fn compare_histories(first_seed: u64, count: u64) {
    let printed = simulate_seeds(SITES as u64, first_seed, count, async |service| {
        let mut history = History::begin(service).await;
        for _ in 0..ROUNDS {
            for _ in 0..STEPS_PER_ROUND {
                history.step().await;
            }
            history.heal().await;
        }
        println!("compared: {:?}", history.compared);
        assert!(history.compared["diffs"] > 0);
    });
    printed.lines().filter(|line| line.starts_with("compared: ")).for_each(|line| println!("{line}"));
}
