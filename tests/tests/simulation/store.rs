//! Simulates backups, restores and tiering with fixed seeds. `simulate --of store` and `--of tiering` run
//! more of them.

use std::ops::Range;

use vltava_sim::coordinators::Outcome;
use vltava_sim::coverage::Coverage;
use vltava_sim::store;
use vltava_tests::harness::Suite;

/// The seeds of every test run.
const SEEDS: Range<u64> = 0..50;
/// Seeds with which `simulate` has found a bug.
const REGRESSION_SEEDS: &[u64] = &[
    47_289_375_136_625,
    67_909_179_736_296,
    270_482_887_475_444,
    270_482_887_476_014,
    280_437_281_063_527,
];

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
    "point expired after a change of the settings",
    "point expired early",
    "foreign token in a full store",
    "store: full",
    "object removed from the current chain",
    "both copies stopped",
    "pack corrupted",
    "point rejected",
    "crash while loading",
    "loading continued",
    "older point restored",
    "partition restored empty",
    "restore ended open transactions",
    "producers continued",
    "groups continued",
    "key rotated",
    "first key added",
    "attack withstood",
    "forged point rejected",
    "forgery accepted without a key",
];

/// The same for the histories with a tiered topic.
const MUST_HAPPEN_IF_TIERED: &[&str] = &[
    "segment uploaded",
    "segment proposed twice",
    "upload failed",
    "local segment deleted",
    "remote read",
    "read across the tiers",
    "download failed",
    "missing object reported",
    "corrupt object reported",
    "records of a bad object kept",
    "object uploaded again",
    "loss accepted",
    "loss not accepted",
    "expired object deleted",
    "unused object deleted",
    "object of a deleted topic deleted",
    "all objects deleted",
    "store: full",
    "transaction committed",
    "transaction aborted",
    "retention by size",
    "log start proposed",
    "log start moved back",
    "snapshot sent",
    "fault: power cut",
    "fault: disk full",
    "topic recreated",
    "wrong wall clock",
    "batch repaired before its upload",
    "both copies stopped",
    "objects copied after a restore",
    "key rotated",
    "first key added",
    "attack withstood",
    "forgery accepted without a key",
];

pub(super) fn add(suite: &mut Suite) {
    suite.add(backups_and_restores_violate_no_invariant).takes(25, 100);
    suite.add(tiered_topics_violate_no_invariant).takes(10, 100);
}

fn backups_and_restores_violate_no_invariant() {
    check_seeds("store", store::run, MUST_HAPPEN);
}

fn tiered_topics_violate_no_invariant() {
    check_seeds("tiering", store::tiered::run, MUST_HAPPEN_IF_TIERED);
}

fn check_seeds(subject: &str, run: fn(u64) -> Outcome, must_happen: &[&str]) {
    let mut coverage = Coverage::default();
    for seed in SEEDS.chain(REGRESSION_SEEDS.iter().copied()) {
        let outcome = run(seed);
        assert_eq!(outcome.violation, None, "simulate --of {subject} --seeds 1 --seed {seed}");
        coverage.add(&outcome.coverage);
    }
    assert_eq!(coverage.missing(must_happen), Vec::<&str>::new());
}
