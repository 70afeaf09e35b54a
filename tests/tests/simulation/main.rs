//! The simulators with fixed seeds, the scenarios, and the fuzzer of the request decoders. The program
//! `simulate` tries new seeds.

mod coordinators;
mod fuzz_frames;
mod nodes;
mod replication;
mod scenarios;
mod store;

use std::process::ExitCode;

use vltava_tests::harness::Suite;

/// As in the shipped binary. The fuzzer's limit for memory depends on it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let mut suite = Suite::new(module_path!());
    coordinators::add(&mut suite);
    fuzz_frames::add(&mut suite);
    nodes::add(&mut suite);
    replication::add(&mut suite);
    scenarios::add(&mut suite);
    store::add(&mut suite);
    suite.run()
}
