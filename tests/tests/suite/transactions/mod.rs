//! Transactions with real clients on three nodes, while clients and nodes are killed.
//!
//! `VLTAVA_TEST_SEED` repeats the choice of the victims, `VLTAVA_TRANSACTION_ROUNDS` sets the number of
//! faults.

mod copier;
mod exactly_once;
mod streams_smoke;

use std::collections::BTreeMap;
use std::process::{Command, ExitCode};
use std::time::Instant;

use kafka_protocol::messages::{DeleteTopicsRequest, InitProducerIdRequest, TransactionalId};
use kafka_protocol::protocol::StrBytes;
use libtest_mimic::{Completion, Trial};
use rdkafka::config::ClientConfig;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use vltava_tests::harness::toolchain::{self, Toolchain};
use vltava_tests::harness::{
    self, BrokerOptions, Cluster, RawClient, Tested, Volume, paths, requests,
};

use exactly_once::{DEADLINE, Faults, PARTITIONS, Scenario, Source, read_committed};

const BINARY: &str = env!("CARGO_BIN_EXE_vltava-under-test");
/// Makes this test's own executable run a [`copier`].
const AS_COPIER: &str = "VLTAVA_TEST_AS_COPIER";
const NODES: usize = 3;
/// The code of `COORDINATOR_NOT_AVAILABLE`.
const COORDINATOR_NOT_AVAILABLE: i16 = 15;

fn main() -> ExitCode {
    if std::env::var_os(AS_COPIER).is_some() {
        return copier::main();
    }
    let trials = scenarios().into_iter().map(|(name, scenario)| {
        Trial::ignorable_test(name, move || {
            if scenario.faults == Faults::PowerCuts
                && let Some(skipped) = Volume::unavailable()
            {
                return skipped;
            }
            match (scenario.program)()? {
                Ok(command) => {
                    scenario.run(&command)?;
                    Ok(Completion::Completed)
                }
                Err(missing) => missing.into_completion(),
            }
        })
    });
    let mut trials: Vec<_> = trials.collect();
    trials.push(Trial::ignorable_test("kafka_streams_passes_its_own_smoke_test", || {
        match toolchain::maven("streams-smoke")? {
            Ok(java) => streams_smoke::run(&java).map(|()| Completion::Completed),
            Err(missing) => missing.into_completion(),
        }
    }));
    trials.push(Trial::test("a_hanging_transaction_is_aborted", a_hanging_transaction_is_aborted));
    harness::run(trials, 1)
}

fn scenarios() -> Vec<(&'static str, Scenario)> {
    let copier = Scenario {
        program: itself,
        instances: 2,
        source: Source::Topic,
        group: Some("copiers"),
        result: |number| number.to_string(),
        faults: Faults::Kills,
        leaves: |_| Ok(()),
    };
    vec![
        ("librdkafka_copies_exactly_once", copier),
        (
            "librdkafka_copies_exactly_once_through_power_cuts",
            Scenario { faults: Faults::PowerCuts, ..copier },
        ),
        ("java_copies_exactly_once", Scenario { program: || java("java", "Copier"), ..copier }),
        ("franz_go_copies_exactly_once", Scenario { program: || go("franz"), ..copier }),
        (
            "confluent_kafka_go_copies_exactly_once",
            Scenario { program: || go("confluent"), ..copier },
        ),
        ("confluent_kafka_python_copies_exactly_once", Scenario { program: python, ..copier }),
        (
            "kafka_streams_counts_exactly_once",
            Scenario {
                program: || java("java", "StreamsCounter"),
                group: Some("counter"),
                // How often the record's key has occurred.
                result: |number| {
                    let (key, before) = exactly_once::key_of(number);
                    format!("{key}={}", before + 1)
                },
                leaves: a_short_changelog,
                ..copier
            },
        ),
        (
            "kafka_connect_copies_a_file_exactly_once",
            Scenario {
                program: || java("connect", "ConnectCopier"),
                source: Source::File,
                group: None,
                ..copier
            },
        ),
        (
            "flink_copies_exactly_once",
            Scenario {
                program: || java("flink", "FlinkCopier"),
                instances: 1,
                // Its position is in its checkpoints.
                group: None,
                ..copier
            },
        ),
    ]
}

/// Each instance has restored its state from this topic, which had a record for each result.
fn a_short_changelog(cluster: &Cluster) -> Tested {
    let end = Instant::now() + DEADLINE;
    loop {
        let records = read_committed(&cluster.bootstrap(), "counter-counts-changelog")?;
        let count: usize = records.values().sum();
        if count < exactly_once::RECORDS / 2 {
            return Ok(());
        }
        assert!(Instant::now() < end, "the changelog still has {count} records");
    }
}

fn itself() -> Toolchain<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.env(AS_COPIER, "1");
    Ok(Ok(command))
}

fn java(project: &str, class: &str) -> Toolchain<Command> {
    Ok(toolchain::maven(project)?.map(|java| java.command(class)))
}

fn go(library: &str) -> Toolchain<Command> {
    Ok(toolchain::go()?.map(|program| {
        let mut command = Command::new(program);
        command.args([library, "copy"]);
        command
    }))
}

fn python() -> Toolchain<Command> {
    Ok(toolchain::python()?.map(|interpreter| {
        let mut command = Command::new(interpreter);
        command.arg("-B").arg(paths::tests_crate().join("clients/python/copier.py"));
        command
    }))
}

/// The coordinators' topic is deleted while a transaction is open, so nobody knows it any more.
fn a_hanging_transaction_is_aborted() -> Tested {
    let cluster = Cluster::start(BINARY, NODES)?;
    let mut client = RawClient::connect(&cluster.bootstrap())?;
    let topic = requests::create_topic(&mut client, "hanging", PARTITIONS, &[])?;
    let producer: ThreadedProducer<DefaultProducerContext> = ClientConfig::new()
        .set("bootstrap.servers", cluster.bootstrap())
        .set("transactional.id", "hanging")
        .set("transaction.timeout.ms", "600000")
        .create()?;
    producer.init_transactions(DEADLINE)?;
    producer.begin_transaction()?;
    let open = BaseRecord::<str, str>::to(&topic).partition(0).payload("open");
    producer.send(open).map_err(|(error, _)| error)?;
    producer.flush(DEADLINE)?;
    let others: ThreadedProducer<DefaultProducerContext> =
        ClientConfig::new().set("bootstrap.servers", cluster.bootstrap()).create()?;
    let later = BaseRecord::<str, str>::to(&topic).partition(0).payload("later");
    others.send(later).map_err(|(error, _)| error)?;
    others.flush(DEADLINE)?;
    assert!(read_committed(&cluster.bootstrap(), &topic)?.is_empty(), "readers wait");

    let names = vec![requests::topic_name("__transaction_state")];
    let request = DeleteTopicsRequest::default().with_topic_names(names).with_timeout_ms(30_000);
    assert_eq!(client.call(5, &request)?.responses[0].error_code, 0);
    let end = Instant::now() + DEADLINE;
    let later = BTreeMap::from([("later".to_owned(), 1)]);
    while read_committed(&cluster.bootstrap(), &topic)? != later {
        assert!(Instant::now() < end, "readers still wait\n{}", cluster.stderr_tails());
    }
    Ok(())
}
