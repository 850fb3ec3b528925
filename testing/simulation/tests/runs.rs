//! A simulation is worth something only if what it finds can be repeated, and if it finds what is wrong.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used)] // A panic in a test is its report.

use std::process::{Command, Output};

fn run(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_simulate")).args(args).output().unwrap()
}

/// What a run of this seed comes to: every event is in its trace.
fn told(seed: &str) -> String {
    let output = run(&["--seed", seed]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Add a seed of `make nightly` that has found a fault to these tests.
fn keeps_every_invariant(args: &[&str]) {
    let output = run(args);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

#[test]
fn the_fixed_seeds_keep_every_invariant() {
    keeps_every_invariant(&["--seeds", "16"]);
}

#[test]
fn a_node_that_is_still_copying_the_log_makes_no_group_disappear() {
    keeps_every_invariant(&["--seed", "426698047"]);
}

#[test]
fn a_node_ends_after_any_write_that_has_failed() {
    keeps_every_invariant(&["--seed", "426698658", "--without", "0,1,2,3,5"]);
}

#[test]
fn the_fixed_seeds_with_regions_keep_every_invariant() {
    keeps_every_invariant(&["--regions", "--seeds", "2"]);
}

#[test]
fn the_fixed_histories_of_members_and_roles_keep_every_invariant() {
    let early = [
        1, 9, 11, 13, 15, 19, 41, 45, 99, 104, 127, 129, 150, 199, 206, 215, 226, 230, 246, 247, 292, 323,
        333,
    ];
    early.into_iter().for_each(merges);
}

#[test]
fn the_rare_histories_of_members_and_roles_keep_every_invariant() {
    let rare = [
        1046, 1081, 2035, 2044, 2091, 2112, 2124, 2144, 2171, 2198, 2230, 2303, 2357, 2368, 2391, 2409, 2424,
        2529, 2677, 2749, 2796, 2825, 2911, 3006, 3010, 3058, 3198, 3218, 3246, 3247, 3276, 3308, 3345, 3366,
        3396, 3209, 3315, 3494, 3707, 3746, 3850, 3904, 3933, 3942, 4037, 4090, 4209, 4218, 4220, 4249, 5021,
        5032, 5260, 5294, 5201, 5502, 5531, 5596, 5755, 5811, 5867, 5883, 5908, 5916, 6089, 6445, 6511, 6614,
        6372, 6701, 6703, 6726, 6880, 6908, 7177, 7354, 7418, 7768, 8037, 8201, 8207, 8217, 8229, 8516,
        10075, 10131, 10235, 10359, 10480, 10546, 10759, 10806, 10989, 11007, 11185, 11257, 11394, 11281,
        11628, 12078, 12170, 12303, 12355, 12587, 15014, 17406, 17759, 17834, 18509, 18534, 18589, 19093,
        19176, 19383, 19402, 19557, 20057, 20474, 20482, 20529, 20536, 20562, 20889, 21039, 21325, 21334,
    ];
    // This test ends last, and would leave the other processor idle for minutes.
    std::thread::scope(|scope| {
        for half in rare.chunks(rare.len().div_ceil(2)) {
            scope.spawn(|| half.iter().copied().for_each(merges));
        }
    });
}

#[test]
fn a_member_who_may_not_remove_sends_at_a_gateway_that_is_behind_and_has_a_removal() {
    // Step 4 evicts that gateway.
    keeps_every_invariant(&["--merges", "--seed", "10577", "--without", "4"]);
}

fn merges(seed: u64) {
    keeps_every_invariant(&["--merges", "--seed", &seed.to_string()]);
}

#[test]
fn the_same_seed_gives_the_same_run_and_another_seed_another() {
    let first = told("1");
    assert_eq!(told("1"), first);
    assert_ne!(told("6"), first);
}

#[test]
fn nodes_that_answer_before_they_have_stored_are_found() {
    let told =
        |seed: u64| String::from_utf8(run(&["--lying-disks", "--seed", &seed.to_string()]).stdout).unwrap();
    // A crash of the simulator or a refused flag is a failing exit, too, and finds nothing.
    assert!((1..=10).any(|seed| told(seed).contains(&format!("seed {seed} fails after"))));
}

#[test]
fn a_stack_overflow_ends_the_run_and_is_named() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate"));
    let disks = tempfile::tempdir().unwrap();
    let output = command
        .args(["--here", "--seed", "1"])
        .current_dir(&disks)
        .env("RUST_MIN_STACK", "65536")
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(!output.status.success() && printed.contains("has a stack overflow"), "{printed}");
}

/// A case ends well, whatever its timing. `CONCORDAT_TIMINGS` tries more of them.
fn holds(case: &str) {
    let seeds = std::env::var("CONCORDAT_TIMINGS").unwrap_or_else(|_| "1".into());
    keeps_every_invariant(&["--case", case, "--seeds", &seeds, "--first"]);
}

#[test]
fn a_clock_that_jumps_ahead_prolongs_no_turn_and_deletes_no_young_entry() {
    holds("clock-ahead");
}

#[test]
fn a_gateway_that_reaches_every_node_but_the_leader_serves_its_clients() {
    holds("leader-out-of-reach");
}

#[test]
fn a_gateway_goes_around_a_connection_that_is_dead_in_one_direction() {
    holds("leader-not-heard");
    holds("gateway-not-heard");
}

#[test]
fn a_gateway_keeps_its_cluster_when_all_nodes_are_replaced() {
    holds("all-nodes-replaced");
}

#[test]
fn a_node_that_reads_a_snapshot_slowly_catches_up() {
    holds("slow-snapshot");
}

#[test]
fn bulk_data_crosses_a_slow_link_once_and_costs_no_quorum() {
    holds("slow-links");
}

#[test]
fn voters_that_a_slow_link_divides_accept_large_messages_once_and_keep_their_leaders() {
    holds("slow-voters");
}

#[test]
fn delayed_answers_confirm_no_read_at_a_deposed_leader() {
    holds("delayed-answers");
}

#[test]
fn followers_whose_disks_hang_are_no_quorum() {
    holds("hung-disks");
}

#[test]
fn machines_that_stood_still_for_a_night_go_on_at_once() {
    holds("night");
}

#[test]
fn a_leader_pauses_before_it_dials_a_dead_node_again() {
    holds("neighbour-down");
}

#[test]
fn a_new_disk_with_a_reused_id_never_leads_by_the_membership_of_the_old_one() {
    holds("reused-id");
}

#[test]
fn a_disk_that_was_rolled_back_counts_for_no_quorum_and_names_the_remedy() {
    holds("rolled-back-voter");
    holds("rolled-back-to-one-node");
}

#[test]
fn a_dishonest_member_poses_as_nobody_and_stays_removed() {
    holds("dishonest-member");
}

#[test]
fn a_dishonest_member_that_is_removed_on_a_branch_stays_removed() {
    holds("dishonest-demls-member");
}

/// A voyage of this kind keeps every invariant. `make nightly` draws many more.
fn arrives(kind: &str, seed: &str) {
    keeps_every_invariant(&["--voyage", kind, "--from", seed, "--seeds", "1", "--first"]);
}

#[test]
fn what_a_site_accepts_on_a_voyage_is_read_once_and_in_one_order() {
    arrives("ordinary", "1");
}

#[test]
fn a_member_who_goes_ashore_uploads_the_messages_of_a_lost_branch_in_order() {
    arrives("ordinary", "2");
}

#[test]
fn a_site_accepts_a_message_at_once_while_its_sender_commits_over_a_silent_uplink() {
    arrives("ordinary", "19");
}

#[test]
fn late_messages_are_sent_again_over_a_line_with_a_long_round_trip() {
    arrives("any", "64171293");
}

#[test]
fn a_member_who_moves_between_two_offline_sites_overtakes_no_message() {
    arrives("any", "799195970");
}

#[test]
fn a_site_goes_on_with_a_group_that_was_quiet_for_days() {
    arrives("quiet", "1");
}

#[test]
fn the_largest_message_crosses_a_line_that_flaps() {
    arrives("largest", "1");
}

#[test]
fn messages_of_a_site_whose_lease_ran_out_are_sent_again_and_shown_once() {
    arrives("lease", "1");
}

#[test]
fn messages_of_a_site_that_held_back_too_many_epochs_are_sent_again_and_shown_once() {
    arrives("epochs", "2");
}

#[test]
fn a_full_backlog_refuses_messages_and_loses_none_that_it_accepted() {
    arrives("backlog", "1");
}

#[test]
fn a_backlog_crosses_the_line_once_and_takes_work_in_proportion_to_its_length() {
    arrives("drain", "1");
}

#[test]
fn no_message_overtakes_those_that_a_neighbour_has_missed() {
    arrives("neighbours", "3");
}

#[test]
fn a_site_accepts_no_message_on_a_branch_while_a_removal_is_owed() {
    arrives("owed", "1");
}

#[test]
fn a_false_claim_to_resend_suppresses_no_message() {
    arrives("forged", "1");
}

#[test]
fn an_external_commit_at_a_site_waits_for_the_line() {
    arrives("rejoin", "1");
}

#[test]
fn a_client_at_its_bound_of_states_still_reads_what_a_site_brings() {
    arrives("states", "1");
}

#[test]
fn what_a_site_did_for_its_people_becomes_true_ashore_if_its_branch_wins() {
    arrives("newcomers", "4");
}

#[test]
fn what_a_site_did_for_its_people_becomes_true_ashore_if_its_branch_loses() {
    arrives("newcomers", "1");
}

#[test]
fn of_conflicting_decisions_aboard_and_ashore_the_more_restrictive_holds() {
    arrives("newcomers", "2");
}

#[test]
fn a_phone_that_was_replaced_under_its_name_aboard_gets_its_leaf_ashore() {
    arrives("newcomers", "23");
}

#[test]
fn nobody_repeats_the_addition_of_an_inviter_who_has_lost_the_right() {
    arrives("newcomers", "3");
}
