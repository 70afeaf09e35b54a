//! Client quotas on every port.
//!
//! A wait is either so long that only a change of the quota ends it, or is checked for its lower bound. So no
//! test depends on the speed of the machine.

mod http;
mod kafka;
mod pipelines;
mod tools;

use std::time::Duration;

use vltava_tests::harness::{Broker, BrokerOptions, Need, Suite, Tested, process};

use crate::suite::{BINARY, vltava};

pub(super) fn add(suite: &mut Suite) {
    suite.add(kafka::producer_waits_even_if_it_ignores_the_throttle_time).takes(2, 20);
    suite.add(kafka::consumers_get_one_window_and_new_connections_get_nothing).takes(2, 20);
    suite.add(kafka::processing_time_delays_every_request).takes(2, 20);
    suite.add(kafka::administrator_undoes_a_quota_at_once_and_cannot_lock_itself_out).takes(2, 20);
    suite.add(kafka::mutations_are_rejected_or_delayed_by_version).takes(2, 20);
    suite.add(kafka::connections_over_the_rate_of_an_address_wait).takes(2, 20);
    suite.add(http::user_is_throttled_on_every_port_and_named_by_doctor).takes(2, 20);
    suite.add(http::stream_of_records_is_slowed_down).takes(2, 20);
    suite.add(pipelines::expanding_batch_is_throttled_within_the_batch).takes(6, 40);
    suite.add(pipelines::reads_and_cpu_time_are_charged).takes(6, 40);
    suite.add(commands_manage_quotas_that_survive_a_restart).takes(2, 20);
    suite
        .add(tools::kafka_configs_prints_what_it_does_with_kafka)
        .needs(&[Need::JAVA])
        .portable()
        .takes(6, 60);
}

fn broker() -> Tested<Broker> {
    Broker::start(BrokerOptions::new(BINARY))
}

/// Runs `vltava` with arguments that are separated by spaces.
fn run(broker: &Broker, arguments: &str) -> Tested<process::Output> {
    let mut command = vltava();
    command.args(arguments.split(' ')).env("VLTAVA_BOOTSTRAP", broker.bootstrap());
    process::run(&mut command, b"", Duration::from_mins(1))
}

/// Runs a `vltava quota` that must succeed. Returns its lines, with one space between words.
fn quota(broker: &Broker, arguments: &str) -> Tested<Vec<String>> {
    let output = run(broker, &format!("quota {arguments}"))?;
    assert_eq!(output.stderr, "", "{arguments}");
    Ok(vltava_tests::harness::tools::lines(&output.stdout))
}

fn commands_manage_quotas_that_survive_a_restart() -> Tested {
    let mut broker = Broker::start(BrokerOptions::new(BINARY).stable_port()?)?;
    assert_eq!(
        quota(&broker, "set --user ada producer_byte_rate=10MB")?,
        ["producer_byte_rate of user=ada is 10 MB/s on each node"]
    );
    quota(&broker, "set --user ada --default-client-id producer_byte_rate=1MB")?;
    quota(&broker, "set --default-user request_percentage=12.5 consumer_byte_rate=5")?;
    quota(&broker, "set --default-ip connection_creation_rate=1000")?;
    quota(&broker, "delete --default-user consumer_byte_rate")?;
    broker.kill9()?;
    broker.restart()?;
    assert_eq!(
        quota(&broker, "explain --user ada --client-id etl --ip ::1")?,
        [
            "QUOTA PER NODE SET FOR SHARED BY",
            "producer_byte_rate 1.0 MB/s user=ada client-id=<default> the user's clients with this id",
            "producer_byte_rate 10 MB/s user=ada all clients of the user",
            "consumer_byte_rate unlimited - -",
            "request_percentage 12.5 % of a core user=<default> all clients of the user",
            "controller_mutation_rate unlimited - -",
            "connection_creation_rate 1000 connections/s ip=<default> all clients at the address",
        ]
    );
    for (arguments, error) in [
        ("delete --user bob", "user=bob has no quota"),
        ("set --user ada connection_creation_rate=1", "Invalid configuration key"),
    ] {
        let stderr = run(&broker, &format!("quota {arguments}"))?.stderr;
        assert!(stderr.contains(error), "{stderr}");
    }
    assert_eq!(quota(&broker, "list")?.len(), 1 + 4);
    Ok(())
}
