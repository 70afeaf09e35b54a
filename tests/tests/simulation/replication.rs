//! Runs the simulator of replicated logs. Each seed is a history of thousands of steps with faults.

use std::ops::Range;

use vltava_sim::coverage::Coverage;
use vltava_sim::plan::Plan;
use vltava_sim::simulate::run;
use vltava_tests::harness::Suite;

/// The seeds of every test run.
const SEEDS: Range<u64> = 0..100;
/// Seeds with which `simulate` has found a bug.
const REGRESSION_SEEDS: &[u64] = &[];

/// What must have happened at least once across all seeds.
const MUST_HAPPEN: &[&str] = &[
    "batch acknowledged",
    "acknowledged batch sent again",
    "duplicate recognized",
    "read",
    "old slice checked",
    "cold entries sent",
    "cold read no longer needed",
    "cold read outdated",
    "log start proposed",
    "log compacted",
    "tombstones removed",
    "table read from changing replicas",
    "membership changed",
    "replica dropped",
    "leadership transfer",
    "durability changed",
    "loss announced",
    "lost tail refilled or given up",
    "page-cache replica abstains",
    "segment synced behind a page-cache log",
    "frame lost",
    "frame doubled",
    "frame on a cut link",
    "torn tail recovered",
    "disk poisoned by a failed sync",
    "flush round failed",
    "power cut between two disk operations",
    "fault: process crash",
    "fault: power cut",
    "fault: power cut of all",
    "fault: orderly stop, then power cut",
    "fault: disk wiped",
    "fault: latent damage",
    "fault: disk full",
    "fault: disk error",
    "fault: slow disk",
    "fault: clock skew",
    "fault: cut",
    "fault: asymmetric cut",
    "fault: isolation",
    "fault: bad network",
    "all disks but one lost at the end",
    "metadata cut",
    "was quiescent without a node",
];

pub(super) fn add(suite: &mut Suite) {
    suite.add(no_invariant_is_violated).takes(30, 100);
}

fn no_invariant_is_violated() {
    let mut coverage = Coverage::default();
    let mut steps = 0;
    for seed in SEEDS.chain(REGRESSION_SEEDS.iter().copied()) {
        let outcome = run(&Plan::of_seed(seed), false);
        assert_eq!(outcome.violation, None, "simulate --seeds 1 --seed {seed}");
        steps += outcome.steps;
        coverage.add(&outcome.coverage);
    }
    assert!(steps >= 2000 * SEEDS.end, "{steps} steps");
    assert_eq!(coverage.missing(MUST_HAPPEN), Vec::<&str>::new());
}
