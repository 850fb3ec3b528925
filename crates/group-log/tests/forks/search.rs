//! The fork rules in worlds of three gateways and four members: every world within a number of steps, and random walks beyond it.
//!
//! `CONCORDAT_SEED` replays a walk, `CONCORDAT_WALKS` makes more of them, `CONCORDAT_WORLDS` searches further.
use crate::sim::{
    explore::{search, walk},
    world::{Budget, Rules},
};

fn from_env(name: &str, default: usize) -> usize {
    std::env::var(name).ok().map_or(default, |value| value.parse().expect("a number"))
}

/// Breadth first, so every world that `steps` steps lead to is checked before any that takes more.
fn search_at_least(steps: usize, budget: Budget) {
    let found = search(Rules::ALL, budget, from_env("CONCORDAT_WORLDS", 120_000));
    println!("{} worlds, all within {} steps, exhausted: {}", found.worlds, found.depth, found.exhausted);
    found.expect_none();
    assert!(
        found.exhausted || found.depth >= steps,
        "only the worlds within {} steps were all checked",
        found.depth
    );
}

#[test]
fn every_world_within_few_steps_of_one_commit_and_a_partition_keeps_every_promise() {
    search_at_least(4, Budget { commits: 1, nets: 2, ..Budget::default() });
}

#[test]
fn every_world_within_few_steps_of_two_commits_and_a_partition_keeps_every_promise() {
    search_at_least(4, Budget { commits: 2, nets: 1, ..Budget::default() });
}

#[test]
fn every_world_within_few_steps_of_a_commit_a_partition_and_a_release_keeps_every_promise() {
    search_at_least(4, Budget { commits: 1, nets: 1, releases: 1, ..Budget::default() });
}

/// From `CONCORDAT_SEED`, or from the clock.
fn seed() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    from_env("CONCORDAT_SEED", now.expect("the clock is past 1970").subsec_nanos() as usize) as u64
}

fn walks(name: &str, rules: Rules, budget: Budget) {
    let seed = seed();
    println!("replay with CONCORDAT_SEED={seed}");
    let walks = from_env("CONCORDAT_WALKS", 250) as u64;
    let found = walk(rules, budget, seed, walks, 120);
    println!("{name}: {} walks, {} steps, {:?}", found.worlds, found.steps, found.seen);
    found.expect_none();
}

#[test]
fn random_walks_through_splits_keep_every_promise() {
    walks("splits", Rules::ALL, Budget { commits: 4, apps: 2, nets: 6, ..Budget::default() });
}

#[test]
fn random_walks_through_crashes_and_moves_keep_every_promise() {
    let budget = Budget { commits: 3, apps: 1, nets: 4, crashes: 2, moves: 3, ..Budget::default() };
    walks("crashes", Rules::ALL, budget);
}

#[test]
fn random_walks_through_losses_and_evictions_keep_every_promise() {
    let budget = Budget {
        commits: 3,
        apps: 1,
        nets: 4,
        crashes: 1,
        losses: 1,
        evictions: 2,
        moves: 2,
        ..Budget::default()
    };
    walks("losses", Rules::ALL, budget);
}

#[test]
fn random_walks_with_gateways_that_let_go_and_come_back_keep_every_promise() {
    let budget =
        Budget { commits: 3, apps: 1, nets: 4, crashes: 1, moves: 2, releases: 3, ..Budget::default() };
    walks("releases", Rules::ALL, budget);
}

#[test]
fn random_walks_with_releases_losses_and_evictions_keep_every_promise() {
    let budget =
        Budget { commits: 3, apps: 1, nets: 3, crashes: 1, losses: 1, evictions: 1, moves: 2, releases: 2 };
    walks("releases and losses", Rules::ALL, budget);
}

#[test]
fn random_walks_with_a_lying_gateway_keep_every_promise() {
    let budget = Budget { commits: 3, apps: 1, nets: 4, evictions: 1, releases: 1, ..Budget::default() };
    walks("lies", Rules { evil: true, ..Rules::ALL }, budget);
}

/// All gateways are sites, so the order of messages is checked, too.
const SITES: Rules = Rules { sites: 0b111, ..Rules::ALL };

#[test]
fn every_world_within_few_steps_of_a_commit_and_two_messages_at_sites_keeps_every_promise() {
    let budget = Budget { commits: 1, apps: 2, nets: 1, ..Budget::default() };
    let found = search(SITES, budget, from_env("CONCORDAT_WORLDS", 60_000));
    found.expect_none();
    assert!(found.depth >= 4, "only the worlds within {} steps were all checked", found.depth);
}

#[test]
fn random_walks_with_sites_keep_every_promise_and_the_order_of_messages() {
    let budget = Budget { commits: 3, apps: 5, nets: 4, crashes: 1, moves: 3, ..Budget::default() };
    walks("sites", SITES, budget);
}

/// In one of these walks, a site has a removal on a branch whose parent its replica of the log has lost in a crash.
#[test]
fn a_site_whose_log_is_behind_its_branches_still_decides() {
    let budget = Budget { commits: 3, apps: 5, nets: 4, crashes: 1, moves: 3, ..Budget::default() };
    walk(SITES, budget, 332_082_210, 1000, 120).expect_none();
}

#[test]
fn random_walks_with_sites_that_are_evicted_keep_every_promise_and_the_order_of_messages() {
    let budget = Budget { commits: 3, apps: 4, nets: 3, evictions: 1, moves: 1, ..Budget::default() };
    walks("evicted sites", SITES, budget);
}

#[test]
fn random_walks_with_sites_beside_an_ordinary_gateway_keep_every_promise() {
    let budget = Budget { commits: 3, apps: 3, nets: 4, crashes: 1, moves: 3, ..Budget::default() };
    walks("sites and a shore", Rules { sites: 0b110, ..Rules::ALL }, budget);
}
