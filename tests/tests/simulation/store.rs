//! Simulates backups and restores with fixed seeds. `simulate --of store` runs more of them.

use std::ops::Range;

use vltava_sim::coverage::Coverage;
use vltava_sim::store;
use vltava_tests::harness::Suite;

/// The seeds of every test run.
const SEEDS: Range<u64> = 0..50;
/// Seeds with which `simulate` has found a bug.
const REGRESSION_SEEDS: &[u64] = &[];

/// What must have happened at least once across all seeds.
const MUST_HAPPEN: &[&str] = &[
    "store: down",
    "store: response lost",
    "store: change failed",
    "store: change repeated",
    "store: change took effect late",
    "store: stale listing",
    "backup message lost",
    "backup message delayed",
    "fault: power cut",
    "fault: isolation",
    "target changed",
    "log compacted",
    "unclean election",
    "topic recreated",
    "wrong wall clock",
    "coordinator of backups deposed",
    "commit deferred by a freeze",
    "incomplete point",
    "chain continued with another token",
    "new base after a loss",
    "new base without a loss",
    "log continued without a base",
    "all old generations expired",
    "object removed from the current chain",
    "both copies stopped",
    "pack corrupted",
    "point passed over",
    "crash while loading",
    "loading continued",
    "older point restored",
    "partition restored empty",
    "restore ended open transactions",
    "producers continued",
    "groups continued",
];

pub(super) fn add(suite: &mut Suite) {
    suite.add(backups_and_restores_violate_no_invariant).takes(25, 100);
}

fn backups_and_restores_violate_no_invariant() {
    let mut coverage = Coverage::default();
    for seed in SEEDS.chain(REGRESSION_SEEDS.iter().copied()) {
        let outcome = store::run(seed);
        assert_eq!(outcome.violation, None, "simulate --of store --seeds 1 --seed {seed}");
        coverage.add(&outcome.coverage);
    }
    assert_eq!(coverage.missing(MUST_HAPPEN), Vec::<&str>::new());
}
