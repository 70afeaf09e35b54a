//! The simulators with fixed seeds, the scenarios, and the fuzzer of the request decoders. The program
//! `simulate` tries new seeds.

mod coordinators;
mod fuzz_frames;
mod replication;
mod scenarios;

use std::process::ExitCode;

use vltava_tests::harness::{Suite, Tier};

/// As in the shipped binary. The fuzzer's limit for memory depends on it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let mut suite = Suite::default();
    suite.add_area("coordinators", coordinators::add);
    suite.add_area("fuzz_frames", fuzz_frames::add);
    suite.add_area("replication", replication::add);
    suite.add_area("scenarios", scenarios::add);
    suite.run(Tier::Quick)
}
