//! `kafka-configs` for quotas. The expected lines are those of Apache Kafka, and the test passes against it.

use vltava_tests::harness::Tested;
use vltava_tests::harness::tools::{NOTHING, Tools};

/// The options for an entity, a quota, and how the tool names them in a change and in a description.
const ENTITIES: &[(&str, &str, &str, &str)] = &[
    (
        "--entity-type users --entity-name ada",
        "producer_byte_rate=1048576",
        "config for user ada",
        "user-principal 'ada' are producer_byte_rate=1048576.0",
    ),
    (
        "--entity-type users --entity-default",
        "request_percentage=512.5",
        "default config for users in the cluster",
        "the default user-principal are request_percentage=512.5",
    ),
    (
        "--entity-type clients --entity-name etl",
        "consumer_byte_rate=2000",
        "config for client etl",
        "client-id 'etl' are consumer_byte_rate=2000.0",
    ),
    (
        "--entity-type clients --entity-default",
        "controller_mutation_rate=0.5",
        "default config for clients in the cluster",
        "the default client-id are controller_mutation_rate=0.5",
    ),
    (
        "--entity-type users --entity-name CN=bob,O=* --entity-type clients --entity-name etl",
        "producer_byte_rate=1",
        "config for user CN=bob,O=*",
        "user-principal 'CN=bob,O=*', client-id 'etl' are producer_byte_rate=1.0",
    ),
    (
        "--entity-type users --entity-name ada --entity-type clients --entity-default",
        "producer_byte_rate=3",
        "config for user ada",
        "user-principal 'ada', the default client-id are producer_byte_rate=3.0",
    ),
    (
        "--entity-type ips --entity-name 10.0.0.7",
        "connection_creation_rate=5",
        "config for ip 10.0.0.7",
        "ip '10.0.0.7' are connection_creation_rate=5.0",
    ),
    (
        "--entity-type ips --entity-default",
        "connection_creation_rate=1000",
        "default config for ips in the cluster",
        "the default ip are connection_creation_rate=1000.0",
    ),
];

pub(super) fn kafka_configs_prints_what_it_does_with_kafka() -> Tested {
    let broker = super::broker()?;
    let mut tools = Tools::open(&broker, "quotas")?;
    let line = |at: usize| format!("Quota configs for {}", ENTITIES[at].3);
    for (at, (entity, quota, changed, _)) in ENTITIES.iter().enumerate() {
        let add = format!("configs {entity} --alter --add-config {quota}");
        tools.check(&add, &[format!("Completed updating {changed}.")])?;
        tools.await_lines(&format!("configs {entity} --describe"), &[&line(at)])?;
    }
    for (types, rows) in [
        ("users", [1, 0]),
        ("clients", [3, 2]),
        ("users --entity-type clients", [4, 5]),
        ("ips", [7, 6]),
    ] {
        let mut expected = rows.map(line);
        expected.sort_unstable();
        tools
            .check_in_any_order(&format!("configs --describe --entity-type {types}"), &expected)?;
    }
    let (user, address) = (ENTITIES[0].0, ENTITIES[6].0);
    for (entity, quota, error) in [
        (user, "producer_byte_rate=0", "Quota producer_byte_rate must be greater than 0"),
        (user, "producer_byte_rate=1.5", "producer_byte_rate cannot be a fractional value."),
        (user, "consumer_byte_rate=1e19", "consumer_byte_rate is too large for a LONG."),
        (
            address,
            "connection_creation_rate=3e9",
            "connection_creation_rate is too large for an INT.",
        ),
    ] {
        tools.reject(&format!("configs {entity} --alter --add-config {quota}"), error)?;
    }
    for (entity, quota, changed, _) in ENTITIES {
        let key = quota.split('=').next().unwrap_or_default();
        let delete = format!("configs {entity} --alter --delete-config {key}");
        tools.check(&delete, &[format!("Completed updating {changed}.")])?;
    }
    for types in ["users", "clients", "ips"] {
        tools.await_lines(&format!("configs --describe --entity-type {types}"), &NOTHING)?;
    }
    Ok(())
}
