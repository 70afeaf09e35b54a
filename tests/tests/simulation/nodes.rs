//! Simulates whole nodes with fixed seeds. `simulate_nodes` runs more of them.

use std::process::Command;

use vltava_tests::harness::Suite;

mod operations;

pub(super) fn add(suite: &mut Suite) {
    operations::add(suite);
    suite.add(leader_crashes_and_returns).takes(10, 100);
    suite.add(cluster_without_faults_is_quiet).takes(5, 100);
    suite.add(faults_violate_no_invariant).takes(20, 100);
    suite.add(loss_of_acknowledged_records_is_detected).takes(1, 100);
    suite.add(stall_without_a_finding_is_detected).takes(4, 100);
    suite.add(forgotten_unknown_outcome_is_detected).takes(2, 100);
    suite.add(stalled_leader_that_stays_is_detected).takes(3, 100);
    suite.add(catch_up_without_a_reservation_is_detected).takes(3, 100);
    suite.add(canceled_pass_is_detected).takes(8, 100);
    suite.add(service_that_is_not_restarted_is_detected).takes(3, 100);
    suite.add(drain_that_a_setting_ends_is_detected).takes(3, 100);
}

/// The seed runs twice, like each multiple of ten, and must have the same history.
fn leader_crashes_and_returns() {
    simulate("failover", 10, 1);
}

fn cluster_without_faults_is_quiet() {
    simulate("quiet", 1, 1);
}

fn faults_violate_no_invariant() {
    simulate("faults", 10, 3);
}

fn loss_of_acknowledged_records_is_detected() {
    assert_fails(&["--scenario", "lying-disks"], "has two records");
}

fn stall_without_a_finding_is_detected() {
    assert_fails(&["--scenario", "hidden-stall"], "but the verdict has no problem");
}

fn forgotten_unknown_outcome_is_detected() {
    assert_detects("lost-responses", "unknown-outcome-forgotten", "was rejected, but is at");
}

fn stalled_leader_that_stays_is_detected() {
    assert_detects("stalled-leader", "stalled-leader-kept", "a stalled flusher leads partition");
}

fn catch_up_without_a_reservation_is_detected() {
    assert_detects("backlog", "catch-up-not-reserved", "bytes, but has reserved");
}

fn canceled_pass_is_detected() {
    assert_detects("slow-repair", "pass-canceled", "damaged replicas are not replaced");
}

fn service_that_is_not_restarted_is_detected() {
    assert_detects("panics", "service-not-restarted", "has not restarted the service");
}

fn drain_that_a_setting_ends_is_detected() {
    assert_detects("contradiction", "invalid-setting-undrains", "the drained node 1 has a replica");
}

/// The scenario must pass, and must fail with this violation if the bug is planted.
fn assert_detects(scenario: &str, bug: &str, violation: &str) {
    simulate(scenario, 1, 1);
    assert_fails(&["--scenario", scenario, "--bug", bug], violation);
}

fn assert_fails(options: &[&str], violation: &str) {
    let (has_passed, output) = run(options, 1, 1);
    assert!(!has_passed && output.contains(violation), "{output}");
}

fn simulate(scenario: &str, first: u64, seeds: u64) {
    let (has_passed, output) = run(&["--scenario", scenario], first, seeds);
    assert!(has_passed, "{output}");
}

/// Returns whether all seeds pass, and the output.
fn run(options: &[&str], first: u64, seeds: u64) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate_nodes"));
    command.args(options);
    command.args(["--seed", &first.to_string(), "--seeds", &seeds.to_string()]);
    let output = command.output().expect("the program was built for this test");
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    (output.status.success(), format!("{stdout}{stderr}"))
}
