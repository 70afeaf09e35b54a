//! Simulates consumer groups, transactions and expiry with a few seeds. `simulate --of` runs more of them.

use std::ops::Range;

use vltava_sim::coordinators::Outcome;
use vltava_sim::coverage::Coverage;
use vltava_sim::{expiry, groups, transactions};
use vltava_tests::harness::Suite;

/// The seeds of every test run.
const SEEDS: Range<u64> = 0..12;
/// Seeds with which `simulate` has found a bug.
const REGRESSION_SEEDS: &[u64] = &[];

/// What must have happened at least once across all seeds, with groups and with transactions.
const MUST_HAPPEN: &[&str] = &[
    "coordinator deposed",
    "coordinator left with its replica",
    "coordinator's log swept",
    "request lost",
    "answer lost",
    "request timed out",
    "fault: process crash",
    "fault: power cut",
    "fault: power cut of all",
    "fault: isolation",
    "fault: bad network",
    "leadership transfer",
];
const WITH_GROUPS: &[&str] = &[
    "commit acknowledged",
    "member resumes from the committed offset",
    "member informed of a rebalance",
    "member was removed",
    "member left",
    "member looks for another coordinator",
    "coordinator compared with its log",
    "consumer fenced",
    "consumer left",
    "partition given up",
    "stale epoch rejected",
    "worker fenced",
    "worker left",
    "records accepted",
    "record delivered again",
    "share session ended",
    "late acknowledgement rejected",
    "batch released",
    "compacted record acquired",
    "partition added to the queue",
    "partition of a worker revoked",
    "offset committed in a transaction",
    "offset aborted",
];
const WITH_STREAMS: &[&str] = &[
    "commit of a closed task rejected",
    "thread informed of a shutdown",
    "thread migrated to the classic protocol",
];
const WITH_TRANSACTIONS: &[&str] = &[
    "transaction committed",
    "transaction aborted",
    "committed record read",
    "marker written again",
    "producer died in a transaction",
    "transactional producer fenced",
    "transactional batch rejected",
    "request came late",
    "batch came late",
    "producers expired",
    "epochs ran out",
];
const WITH_EXPIRY: &[&str] = &[
    "node started with a wrong clock",
    "clock set while its node runs",
    "coordinator adopted another time",
    "coordinator deposed",
    "offset expired",
    "transactional id expired",
];

pub(super) fn add(suite: &mut Suite) {
    suite.add(groups_violate_no_invariant).takes(20, 100);
    suite.add(streams_groups_violate_no_invariant).takes(20, 100);
    suite.add(transactions_violate_no_invariant).takes(20, 100);
    suite.add(wrong_clock_lets_nothing_expire_early).takes(20, 100);
}

fn try_seeds(run: fn(u64) -> Outcome, subject: &str, must_happen: &[&str]) {
    let mut coverage = Coverage::default();
    for seed in SEEDS.chain(REGRESSION_SEEDS.iter().copied()) {
        let outcome = run(seed);
        assert_eq!(outcome.violation, None, "simulate --of {subject} --seeds 1 --seed {seed}");
        coverage.add(&outcome.coverage);
    }
    assert_eq!(coverage.missing(must_happen), Vec::<&str>::new());
}

fn groups_violate_no_invariant() {
    try_seeds(groups::run, "groups", &[MUST_HAPPEN, WITH_GROUPS].concat());
}

fn streams_groups_violate_no_invariant() {
    try_seeds(groups::run_streams, "streams-groups", &[MUST_HAPPEN, WITH_STREAMS].concat());
}

fn transactions_violate_no_invariant() {
    try_seeds(transactions::run, "transactions", &[MUST_HAPPEN, WITH_TRANSACTIONS].concat());
}

fn wrong_clock_lets_nothing_expire_early() {
    try_seeds(expiry::run, "expiry", WITH_EXPIRY);
}
