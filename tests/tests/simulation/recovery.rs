//! Simulates disasters and their recoveries with fixed seeds. `simulate --of recovery` runs more of them.

use std::ops::Range;

use vltava_sim::coverage::Coverage;
use vltava_sim::recovery;
use vltava_tests::harness::Suite;

/// The seeds of every test run.
const SEEDS: Range<u64> = 0..60;
/// Seeds with which `simulate` has found a bug.
const REGRESSION_SEEDS: &[u64] = &[
    // A bit flips in an abandoned segment that is a hard link to one in use.
    138_411_543_538_410,
    // Before cluster version 6, a damaged log has a billion offsets after its intact part.
    138_411_543_536_838,
    // The source of a replacement has restarted, and is damaged after the commit that it knows.
    37_740_911_286_950,
    // The metadata forgets that one of two replicas was replaced, and its volume returns. Then the other one
    // has an empty directory, or, in the last seed, is damaged.
    86_495_667_794_101,
    86_495_667_795_637,
    86_495_667_795_853,
];

/// What must have happened at least once across all seeds.
const MUST_HAPPEN: &[&str] = &[
    "fault: lost disk",
    "fault: empty volume",
    "fault: lost metadata",
    "fault: bit in a segment",
    "fault: bit in a write-ahead file",
    "fault: bit in an index or another side file",
    "volume returns",
    "producer id retired",
    "offsets near a multiple of a billion",
    "empty directory waits",
    "empty directory admitted",
    "batches repaired",
    "damaged replica replaced",
    "replica moved aside",
    "removed learner has the last intact copy",
    "stale plan rejected",
    "plan waits for a node",
    "plan continues from a replica in service",
    "plan continues from a damaged log",
    "plan restarts the partition empty",
];

pub(super) fn add(suite: &mut Suite) {
    suite.add(recoveries_violate_no_invariant).takes(20, 100);
}

fn recoveries_violate_no_invariant() {
    let mut coverage = Coverage::default();
    for seed in SEEDS.chain(REGRESSION_SEEDS.iter().copied()) {
        let outcome = recovery::run(seed);
        assert_eq!(outcome.violation, None, "simulate --of recovery --seeds 1 --seed {seed}");
        coverage.add(&outcome.coverage);
    }
    assert_eq!(coverage.missing(MUST_HAPPEN), Vec::<&str>::new());
}
