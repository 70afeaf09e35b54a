//! Simulates whole nodes with fixed seeds. `simulate_nodes` runs more of them.

use std::process::Command;

use vltava_tests::harness::Suite;

pub(super) fn add(suite: &mut Suite) {
    suite.add(leader_crashes_and_returns).takes(3, 100);
    suite.add(cluster_without_faults_is_quiet).takes(2, 100);
    suite.add(faults_violate_no_invariant).takes(12, 100);
    suite.add(loss_of_acknowledged_records_is_detected).takes(1, 100);
}

/// The seed runs twice, like each multiple of ten, and must have the same history.
fn leader_crashes_and_returns() {
    simulate("failover", 10, 1);
}

fn cluster_without_faults_is_quiet() {
    simulate("quiet", 1, 1);
}

fn faults_violate_no_invariant() {
    simulate("faults", 10, 7);
}

fn loss_of_acknowledged_records_is_detected() {
    let (has_passed, output) = run("lying-disks", 1, 1);
    assert!(!has_passed && output.contains("has two records"), "{output}");
}

fn simulate(scenario: &str, first: u64, seeds: u64) {
    let (has_passed, output) = run(scenario, first, seeds);
    assert!(has_passed, "{output}");
}

/// Returns whether all seeds pass, and the output.
fn run(scenario: &str, first: u64, seeds: u64) -> (bool, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate_nodes"));
    command.args(["--scenario", scenario]);
    command.args(["--seed", &first.to_string(), "--seeds", &seeds.to_string()]);
    let output = command.output().expect("the program was built for this test");
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    (output.status.success(), format!("{stdout}{stderr}"))
}
