//! A sample of each simulator, for `cargo test --workspace`. Each seed runs twice, because a failure can only
//! be reproduced if a seed always gives the same history.
//!
//! The system test `simulation` runs more seeds, and checks that they reach every kind of fault.
//!
//! These are not unit tests, because the compiler would then optimize all simulators a second time.

use vltava_sim::coordinators::Outcome;
use vltava_sim::plan::Plan;
use vltava_sim::{expiry, groups, simulate, store, transactions};

const FIRST_SEED: u64 = 1000;

#[test]
fn replicated_logs_keep_their_invariants_and_repeat_their_history() {
    let mut previous_hash = None;
    for seed in FIRST_SEED..FIRST_SEED + 8 {
        let plan = Plan::of_seed(seed);
        let (first, second) = (simulate::run(&plan, false), simulate::run(&plan, false));
        assert_eq!(first.violation, None, "simulate --seeds 1 --seed {seed}");
        assert_eq!(second.violation, None, "seed {seed}");
        assert_eq!(first.hash, second.hash, "seed {seed}");
        assert_eq!(first.steps, second.steps, "seed {seed}");
        assert_eq!(first.coverage, second.coverage, "seed {seed}");
        assert_ne!(previous_hash.replace(first.hash), Some(first.hash), "seed {seed}");
    }
}

#[test]
fn groups_keep_their_invariants_and_repeat_their_history() {
    check_coordinators("groups", groups::run);
    check_coordinators("streams-groups", groups::run_streams);
}

#[test]
fn transactions_keep_their_invariants_and_repeat_their_history() {
    check_coordinators("transactions", transactions::run);
}

#[test]
fn expiry_keeps_its_invariant_and_repeats_its_history() {
    check_coordinators("expiry", expiry::run);
}

#[test]
fn backups_keep_their_invariants_and_repeat_their_history() {
    check_coordinators("store", store::run);
}

#[test]
fn tiered_topics_keep_their_invariants_and_repeat_their_history() {
    check_coordinators("tiering", store::tiered::run);
}

fn check_coordinators(subject: &str, run: fn(u64) -> Outcome) {
    let (first, second) = (run(FIRST_SEED), run(FIRST_SEED));
    assert_eq!(first.violation, None, "simulate --of {subject} --seeds 1 --seed {FIRST_SEED}");
    assert_eq!(first.steps, second.steps);
    assert_eq!(first.coverage, second.coverage);
}
