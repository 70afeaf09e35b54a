//! Transactions with real clients on three nodes, while clients and nodes are killed.

mod basics;
pub(super) mod copier;
mod exactly_once;
mod streams_smoke;

use std::collections::BTreeMap;
use std::process::Command;

use exactly_once::{DEADLINE, Faults, PARTITIONS, Scenario, Source, read_committed};
use kafka_protocol::messages::DeleteTopicsRequest;
use rdkafka::config::ClientConfig;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use vltava_tests::harness::{
    BrokerOptions, Cluster, Need, RawClient, Suite, Tested, eventually, paths, requests, rounds,
    toolchain,
};

use crate::suite::BINARY;

/// Makes the test program run a [`copier`].
pub(super) const AS_COPIER: &str = "VLTAVA_TEST_AS_COPIER";
const NODES: usize = 3;
/// The cases of the standard tier. The library `confluent_kafka_go` has no other test.
const STANDARD_CASES: [&str; 3] =
    ["librdkafka", "librdkafka_through_power_cuts", "confluent_kafka_go"];

pub(super) fn add(suite: &mut Suite) {
    suite.add(basics::only_committed_records_are_read_after_failover).takes(8, 30);
    for (case, scenario) in scenarios() {
        let is_jvm = matches!(scenario.needs, [Need::Maven(_)]);
        suite
            .add_case(input_is_processed_exactly_once, case, move |test| test(&scenario))
            .needs(scenario.needs)
            .extended_if(!STANDARD_CASES.contains(&case))
            .takes(40, if is_jvm { 90 } else { 25 });
    }
    for protocol in std::iter::once("streams").chain(runs_both_protocols().then_some("classic")) {
        let test = streams_smoke::kafka_streams_passes_its_own_smoke_test;
        suite
            .add_case(test, protocol, move |test| test(protocol))
            .needs(&[Need::Maven("streams-smoke")])
            .extended()
            .takes(70, 100);
    }
    suite.add(hanging_transaction_is_aborted).takes(5, 30);
}

fn input_is_processed_exactly_once(scenario: &Scenario) -> Tested {
    scenario.run(&(scenario.program)()?)
}

fn scenarios() -> Vec<(&'static str, Scenario)> {
    let copier = Scenario {
        program: itself,
        needs: &[],
        instances: 2,
        source: Source::Topic,
        group: Some("copiers"),
        result: |number| number.to_string(),
        faults: Faults::Kills,
        leaves: |_| Ok(()),
    };
    let counter = Scenario {
        program: || streams_counter("classic"),
        needs: &[Need::JAVA],
        group: Some("counter"),
        // How often the record's key has occurred.
        result: |number| {
            let (key, before) = exactly_once::key_of(number);
            format!("{key}={}", before + 1)
        },
        leaves: a_short_changelog,
        ..copier
    };
    let mut scenarios = vec![
        ("librdkafka", copier),
        (
            "librdkafka_through_power_cuts",
            Scenario { faults: Faults::PowerCuts, needs: &[Need::Mounts], ..copier },
        ),
        ("java", Scenario { program: || java("java", "Copier"), needs: &[Need::JAVA], ..copier }),
        ("franz_go", Scenario { program: || go("franz"), needs: &[Need::Go], ..copier }),
        (
            "confluent_kafka_go",
            Scenario { program: || go("confluent"), needs: &[Need::Go], ..copier },
        ),
        ("confluent_kafka_python", Scenario { program: python, needs: &[Need::Python], ..copier }),
        ("kafka_streams", counter),
        (
            "kafka_connect",
            Scenario {
                program: || java("connect", "ConnectCopier"),
                needs: &[Need::Maven("connect")],
                source: Source::File,
                group: None,
                ..copier
            },
        ),
        (
            "flink",
            Scenario {
                program: || java("flink", "FlinkCopier"),
                needs: &[Need::Maven("flink")],
                instances: 1,
                // Its position is in its checkpoints.
                group: None,
                ..copier
            },
        ),
    ];
    if runs_both_protocols() {
        let scenario = Scenario { program: || streams_counter("streams"), ..counter };
        scenarios.push(("kafka_streams_in_a_streams_group", scenario));
    }
    scenarios
}

/// The two tests of Kafka Streams take a minute each, so by default each has one of the group protocols.
/// `VLTAVA_TEST_SCALE` adds the other.
fn runs_both_protocols() -> bool {
    rounds(1) > 1
}

fn streams_counter(protocol: &str) -> Tested<Command> {
    let mut command = java("java", "StreamsCounter")?;
    command.env("GROUP_PROTOCOL", protocol);
    Ok(command)
}

/// Each instance has restored its state from this topic, which had a record for each result.
fn a_short_changelog(cluster: &Cluster) -> Tested {
    eventually("the changelog is compacted", || {
        let records = read_committed(&cluster.bootstrap(), "counter-counts-changelog")?;
        // The active segments are not compacted, and hold up to 1,200 records each.
        Ok(records.values().sum::<usize>() < exactly_once::RECORDS * 2 / 3)
    })
}

fn itself() -> Tested<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.env(AS_COPIER, "1");
    Ok(command)
}

fn java(project: &str, class: &str) -> Tested<Command> {
    Ok(toolchain::maven(project)?.command(class))
}

fn go(library: &str) -> Tested<Command> {
    let mut command = Command::new(toolchain::go()?);
    command.args([library, "copy"]);
    Ok(command)
}

fn python() -> Tested<Command> {
    let mut command = Command::new(toolchain::python()?);
    command.arg("-B").arg(paths::tests_crate().join("clients/python/copier.py"));
    Ok(command)
}

/// The coordinators' topic is deleted while a transaction is open, so nobody knows it any more.
fn hanging_transaction_is_aborted() -> Tested {
    let often = |options: BrokerOptions, _| {
        options.set("transaction.abort.timed.out.transaction.cleanup.interval.ms", "500")
    };
    let cluster = Cluster::start_with(BINARY, NODES, often)?;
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
    let later = BTreeMap::from([("later".to_owned(), 1)]);
    eventually("readers get past the transaction", || {
        Ok(read_committed(&cluster.bootstrap(), &topic)? == later)
    })
}
