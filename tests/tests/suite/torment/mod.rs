//! A short round of [`vltava_tests::torment`]. The program `torment_cluster` runs long ones.

use vltava_tests::harness::{Suite, Tested};
use vltava_tests::torment::schedule::Schedule;
use vltava_tests::torment::{self, Binaries};

use crate::suite::{BINARY, PIPELINES_BINARY};

/// Balances leaders, recreates a topic during a SIGKILL, and moves partitions during a SIGTERM.
const SEED: u64 = 4;
const STEPS: usize = 3;

pub(super) fn add(suite: &mut Suite) {
    // It checks for progress, which nodes cannot make while other tests take the processor.
    suite.add("all_workloads_survive_faults_and_an_operator", short_round).system().exclusive();
}

fn short_round() -> Tested {
    let binaries = Binaries { vltava: BINARY, pipelines: PIPELINES_BINARY };
    torment::run(binaries, &Schedule::new(SEED, STEPS))
}
