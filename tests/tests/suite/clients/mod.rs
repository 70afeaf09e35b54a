//! Unmodified standard clients: librdkafka from Rust and Python, kafka-python, aiokafka, Apache Kafka's Java
//! client, franz-go, sarama and kafkajs.
//!
//! Most tests have a case for each library. `exchange::NAME` runs one program of `tests/clients/` (or the
//! Rust client here) against one broker. It creates topics, produces keyed records with every codec and acks
//! setting that the library supports, idempotent if possible, with headers and timestamps, and reads them
//! back. It checks the exact content, the order, that offsets have no gaps, seeks, and lookups by time.
//! `exchange_after_login::MECHANISM_NAME` does the same over TLS after a login. `group::lifecycle::NAME`
//! tests a consumer group in that library, including its administration; `old_NAME` does the same with old
//! versions of the protocol, and `consumer_protocol_NAME` with KIP-848. `transactions::NAME` commits and
//! aborts transactions.
//! Two tests run a node of Apache Kafka, too, and move clients and topics between both.

mod avro;
mod fixtures;
mod group;

pub(super) mod library;
pub(super) mod member;
mod migration;
pub(super) mod rust_client;
mod schemas;

use group::GroupOptions;
use library::{LIBRARIES, Library};
use vltava_client::security::ClientSecurity;
use vltava_tests::harness::{Broker, BrokerOptions, Need, Shared, Suite, Tested};

use crate::suite::BINARY;

/// Makes the test program run [`rust_client`].
pub(super) const AS_RUST_CLIENT: &str = "VLTAVA_TEST_AS_RUST_CLIENT";

fn start_broker() -> Tested<Broker> {
    // Members that are killed are removed sooner than by default.
    let options = BrokerOptions::new(BINARY)
        .set("group.consumer.min.session.timeout.ms", "6000")
        .set("group.consumer.session.timeout.ms", "10000");
    Broker::start(options.secured())
}

pub(super) fn add(suite: &mut Suite) {
    fixtures::add(suite);
    let broker = Shared::new(8, start_broker);
    for library in LIBRARIES {
        add_library(suite, &broker, library);
    }
    for (case, members) in [
        ("jvm_go_c", ["java_kafka_clients", "go_franz_go", "rust_rdkafka"]),
        ("python_go", ["python_kafka_python", "python_aiokafka", "go_sarama"]),
    ] {
        let test = group::members_of_different_libraries_form_one_group;
        suite
            .add_case_with(&broker, test, case, move |test, broker| test(broker, &members))
            .needs(&Library::needs_of(&members))
            .portable()
            .takes(25, 20);
    }
    suite
        .add_with(&broker, migration::three_libraries_move_from_apache_kafka_and_back)
        .needs(&Library::needs_of(&migration::LIBRARIES))
        .extended()
        .takes(50, 80);
    suite
        .add_with(&broker, migration::mirror_maker_copies_both_ways)
        .needs(&[Need::JAVA, Need::Maven("connect")])
        .extended()
        .takes(40, 100);
    suite.add(avro::avro_equals_java).needs(&[Need::Maven("avro")]).takes(8, 100);
    suite
        .add(schemas::serializers_read_each_other_on_three_secured_nodes)
        .needs(&[Need::Python, Need::Node, Need::Go, Need::JAVA, Need::Program("curl", "curl")])
        .extended()
        .takes(15, 120);
}

fn add_library(suite: &mut Suite, broker: &Shared<Broker>, library: Library) {
    let Library { name, needs, .. } = library;
    suite
        .add_case_with(broker, exchange, name, move |test, broker| test(broker, library))
        .needs(needs)
        .portable()
        .takes(5, 50);
    if library.transactions > 0 {
        suite
            .add_case_with(broker, transactions, name, move |test, broker| test(broker, library))
            .needs(needs)
            .portable()
            .takes(5, 50);
    }
    for login in library.logins {
        let case = format!("{}_{name}", login.to_lowercase().replace('-', "_"));
        suite
            .add_case_with(broker, exchange_after_login, &case, move |test, broker| {
                test(broker, library, login)
            })
            .needs(needs)
            .extended_if(name != "python_confluent_kafka")
            .takes(5, 50);
    }
    for (prefix, is_supported, strategy, versions) in [
        ("", true, "default", "new"),
        ("old_", library.old_versions, "range", "old"),
        ("consumer_protocol_", library.consumer_protocol, "consumer", "new"),
    ] {
        if is_supported {
            let case = format!("{prefix}{name}");
            let options = GroupOptions { strategy, versions };
            // Most of the time, it waits for the session timeout of a killed member.
            suite
                .add_case_with(broker, group::lifecycle, &case, move |test, broker| {
                    test(broker, library, options)
                })
                .needs(needs)
                .portable()
                .extended_if(!prefix.is_empty() && name != "rust_rdkafka")
                .takes(25, 15);
        }
    }
}

/// Produces and reads records in every way that the library supports.
fn exchange(broker: &Broker, library: Library) -> Tested {
    library::run(&(library.command)()?, &["exchange", broker.bootstrap()], library.runs)
}

/// Commits and aborts transactions, and checks what consumers see of them.
fn transactions(broker: &Broker, library: Library) -> Tested {
    let arguments = ["transactions", broker.bootstrap()];
    library::run(&(library.command)()?, &arguments, library.transactions)
}

/// Runs [`exchange`] over TLS, after a login.
fn exchange_after_login(broker: &Broker, library: Library, mechanism: &str) -> Tested {
    let mut program = (library.command)()?;
    let settings = std::fs::read_to_string(broker.client_settings())?;
    let security = ClientSecurity::from_properties(&settings)?;
    let (user, password) = security.user().ok_or("the first user has a login")?;
    let authority = broker.client_settings().with_file_name("ca.pem");
    let login = [mechanism, user, password, &authority.display().to_string()].join(" ");
    program.env("CLIENT_LOGIN", login);
    library::run(&program, &["exchange", broker.listener("SASL_SSL")?], library.runs)?;
    Ok(())
}
