//! A short round of [`vltava_tests::torment`]. The program `torment_cluster` runs long ones.

use vltava_tests::harness::{Suite, Tested};
use vltava_tests::torment::schedule::{Command, Fault, Layout, Schedule, Step};
use vltava_tests::torment::{self, Binaries};

use crate::suite::{BINARY, PIPELINES_BINARY};

pub(super) fn add(suite: &mut Suite) {
    // It checks for progress, which nodes cannot make while other tests take the processor.
    suite.add("all_workloads_survive_faults_and_an_operator", short_round).system().exclusive();
}

fn short_round() -> Tested {
    let binaries = Binaries { vltava: BINARY, pipelines: PIPELINES_BINARY };
    let steps = vec![
        Step::Command(Command::BalanceLeaders, None),
        Step::Command(Command::AddPartitions, None),
        Step::Command(Command::RecreateTopics, Some(Fault::Kill { node: 2, ms: 2730 })),
        Step::Command(
            Command::Move { choice: 51448 },
            Some(Fault::Terminate { node: 1, ms: 2590 }),
        ),
    ];
    torment::run(binaries, &Schedule { seed: 0, layout: Layout::FromThree, steps }, None)
}
