//! A process holds one simulation. So each test starts its own program again, once for each seed, and runs there.

use std::{cell::Cell, env, panic, process::Command, thread, time::Duration};

use mls_gateway::demls::RetentionConfig;
use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};
use simulation::{machine, world::Sites};
use tokio::runtime::Builder;

use super::{SITES, Service};

/// Set in the process that runs one seed.
const RUN: &str = "SIMULATED_SEED";
/// Which of the test's simulations that process runs, from 0.
const VARIANT: &str = "SIMULATED_VARIANT";
/// Its exit status if the test passed. Not 0, which a program that ran no test has as well.
const PASSED: i32 = 42;

thread_local! {
    /// How many simulations this test has begun.
    static BEGUN: Cell<u64> = const { Cell::new(0) };
}

fn number(variable: &str) -> Option<u64> {
    env::var(variable).ok().map(|text| text.parse().expect("a number"))
}

/// Runs a scripted test behind one gateway. The seed draws only its timing and keys.
pub(crate) fn simulate(test: impl AsyncFnOnce(&Service)) {
    simulate_seeds(1, 1, 1, test);
}

/// The same with so many data shards.
pub(crate) fn simulate_shards(data_shards: u32, test: impl AsyncFnOnce(&Service)) {
    simulate_cluster(1, data_shards, Sites::default(), 1, 1, test);
}

/// The same behind three gateways, of which the last has a lease: it queues all messages, and reports handshakes ahead of them.
pub(crate) fn simulate_with_a_site(test: impl AsyncFnOnce(&Service)) {
    simulate_seeds_with_a_site(1, 1, test);
}

pub(crate) fn simulate_seeds_with_a_site(first: u64, seeds: u64, test: impl AsyncFnOnce(&Service)) {
    let (away, keeping) = (Duration::from_secs(30 * 24 * 3600), RetentionConfig::for_site());
    let sites = Sites { gateways: vec![vec![SITES as u64]], away, keeping, ..Sites::default() };
    simulate_cluster(SITES as u64, 1, sites, first, seeds, test);
}

/// The first seed of a randomized test.
pub(crate) fn seed() -> u64 {
    number("CONCORDAT_SEED").unwrap_or(1)
}

/// Runs a test behind so many gateways with `seeds` seeds from `first` on, or as many as `CONCORDAT_SEEDS` says. Returns what the runs printed.
pub(crate) fn simulate_seeds(
    gateways: u64,
    first: u64,
    seeds: u64,
    test: impl AsyncFnOnce(&Service),
) -> String {
    simulate_cluster(gateways, 1, Sites::default(), first, seeds, test)
}

fn simulate_cluster(
    gateways: u64,
    data_shards: u32,
    sites: Sites,
    first: u64,
    seeds: u64,
    test: impl AsyncFnOnce(&Service),
) -> String {
    let variant = BEGUN.replace(BEGUN.get() + 1);
    if let Some(seed) = number(RUN) {
        if variant < number(VARIANT).unwrap_or(0) {
            return String::new();
        }
        run_here(seed, gateways, data_shards, sites, test);
    }
    machine::fix_addresses();
    let name = thread::current().name().expect("a test's thread has its name").to_owned();
    let mut printed = String::new();
    for seed in first..first + number("CONCORDAT_SEEDS").unwrap_or(seeds) {
        let disks = tempfile::tempdir().unwrap();
        let output = Command::new("/proc/self/exe")
            .args(["--exact", &name, "--nocapture"])
            .current_dir(disks.path())
            .env_clear()
            .envs(env::vars_os().filter(|(name, _)| name == "CONCORDAT_LOG" || name == "CONCORDAT_BUG"))
            .env(RUN, seed.to_string())
            .env(VARIANT, variant.to_string())
            .output()
            .unwrap();
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        assert_eq!(
            output.status.code(),
            Some(PASSED),
            "seed {seed} fails in variant {variant}:\n{stderr}{stdout}"
        );
        printed += &stdout;
    }
    printed
}

fn run_here(seed: u64, gateways: u64, data_shards: u32, sites: Sites, test: impl AsyncFnOnce(&Service)) -> ! {
    // One thread runs at a time, and waking the next one on another processor is slow. Where this is refused, runs only take longer.
    let mut processor = CpuSet::new();
    processor.set(sched_getcpu());
    let _ = sched_setaffinity(None, &processor);
    // A thread draws the keys of its hash maps once, and this one must draw them from the seed.
    thread::spawn(|| service_kit::telemetry::init(false, "warn").unwrap()).join().unwrap();
    // Also a panic in a gateway or the node fails the test.
    panic::set_hook(Box::new(|panicked| {
        println!("after {:.3} s {panicked}", machine::now().as_secs_f64());
        machine::exit(101);
    }));
    // It calibrates the processor's clock against the system's, which has to be the real one for that.
    thread::spawn(service_kit::metrics::recorder).join().unwrap().unwrap();
    machine::begin(seed);
    Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        Box::pin(test(&Service::start(seed, gateways, data_shards, sites).await)).await;
        machine::exit(PASSED)
    })
}
