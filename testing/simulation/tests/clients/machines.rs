//! The simulated machines themselves.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use simulation::machine::Host;

use crate::support::{simulate, simulate_seeds};

/// Starts a process as the world starts a node: on a new thread, which enters its host in its first turn. Returns whether it has run.
fn start_on(host: Host) -> Arc<AtomicBool> {
    let has_run = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&has_run);
    thread::spawn(move || {
        host.enter();
        flag.store(true, Ordering::SeqCst);
    });
    has_run
}

#[test]
fn a_node_that_is_killed_as_it_starts_does_not_live_on() {
    simulate(async |_| {
        let (spared, killed) = (Host::boot(false), Host::boot(false));
        let [spared_has_run, killed_has_run] = [spared, killed].map(start_on);
        // This thread has not waited since, so the new ones have had no turn.
        killed.halt();
        assert!(!killed_has_run.load(Ordering::SeqCst), "the kill came too late to test anything");

        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(spared_has_run.load(Ordering::SeqCst), "a new thread got no turn");
        assert!(!killed_has_run.load(Ordering::SeqCst), "the process ran after it was killed");
    });
}

#[test]
fn a_seed_repeats_the_order_of_hash_maps() {
    let run = || simulate_seeds(1, 1, 1, async |_| println!("{:?}", HashSet::<u8>::from_iter(0..32)));
    assert_eq!(run(), run());
}
