//! Short rounds of [`vltava_tests::chaos`]. The program `chaos` runs long ones.

use vltava_tests::chaos::schedule::{Command, Fault, Layout, Schedule, Step};
use vltava_tests::chaos::{self, Binaries};
use vltava_tests::harness::{Need, Release, Suite, Tested};

use crate::suite::{BINARY, PIPELINES_BINARY};

mod disasters;

/// The workloads with many internal topics, which have a round of their own.
const HEAVY: [&str; 3] = ["pipeline", "tables", "views"];

pub(super) fn add(suite: &mut Suite) {
    // They check for progress, which nodes cannot make on saturated CPUs. Without optimization, all
    // workloads together saturate two slow cores.
    suite.add(clients_and_sql_survive_faults_and_an_operator).exclusive();
    suite.add(rust_pipelines_and_tables_survive_faults_and_an_operator).exclusive();
    suite
        .add(tiered_topics_survive_an_outage_and_a_restore_on_fewer_nodes)
        .needs(Need::s3())
        .exclusive();
    suite.add(disasters::advice_after_disasters_loses_only_what_a_plan_names).takes(40, 50);
}

fn clients_and_sql_survive_faults_and_an_operator() -> Tested {
    short_round(None, &|name| !HEAVY.contains(&name))
}

fn rust_pipelines_and_tables_survive_faults_and_an_operator() -> Tested {
    short_round(Some(PIPELINES_BINARY), &|name| HEAVY.contains(&name))
}

fn tiered_topics_survive_an_outage_and_a_restore_on_fewer_nodes() -> Tested {
    let binaries = Binaries { vltava: BINARY, pipelines: None };
    let steps =
        vec![Step::StoreOutage { fault: None }, Step::Restore { nodes: 2, choice: 0, fault: None }];
    // These workloads need the least time to continue in all partitions.
    let selects = |name: &str| {
        ["transactional", "sql", "called", "audited", "trimmed", "streams", "views"].contains(&name)
    };
    let layout = Layout::Fixed(3);
    let release = Release::Current;
    let schedule = Schedule { seed: 0, layout, release, steps, is_tiered: true };
    chaos::run(binaries, &schedule, &selects)
}

fn short_round(pipelines: Option<&str>, selects: &dyn Fn(&str) -> bool) -> Tested {
    let binaries = Binaries { vltava: BINARY, pipelines };
    let steps = vec![
        Step::Command(Command::BalanceLeaders, None),
        Step::Command(Command::AddPartitions, None),
        Step::Command(Command::RecreateTopics, Some(Fault::Kill { node: 2, ms: 2730 })),
        Step::Command(
            Command::Move { choice: 51448 },
            Some(Fault::Terminate { node: 1, ms: 2590 }),
        ),
    ];
    let layout = Layout::FromThree;
    let release = Release::Current;
    let schedule = Schedule { seed: 0, layout, release, steps, is_tiered: false };
    chaos::run(binaries, &schedule, selects)
}
