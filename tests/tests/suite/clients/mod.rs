//! Unmodified standard clients: librdkafka from Rust and Python, kafka-python, aiokafka, Apache Kafka's Java
//! client, franz-go, sarama and kafkajs.
//!
//! `NAME_exchange` runs one program of `tests/clients/` (or the Rust client here) against one broker. It
//! creates topics, produces keyed records with every codec and acks setting that the library supports,
//! idempotent if possible, with headers and timestamps, and reads them back. It checks the exact content,
//! the order, that offsets have no gaps, seeks, and lookups by time. `NAME_exchange_MECHANISM` does the
//! same over TLS after a login. `NAME_group` tests the life of a consumer group in that library, including
//! its administration; `_old` does the same with old versions of the protocol, `_by_consumer_protocol` with
//! KIP-848. `http_…` tests the same records over HTTP. `NAME_transactions` commits and aborts transactions.
//! Two rows run a node of Apache Kafka, too, and move clients and topics between both.

mod faults;
mod group;
mod http;
mod library;
mod member;
mod moving;
mod rust_client;

use std::process::ExitCode;

use libtest_mimic::Completion;
use vltava_client::security::ClientSecurity;
use vltava_tests::harness::{Broker, BrokerOptions, Missing, Rows, Tested};

use group::Cast;
use library::{LIBRARIES, Library};

/// The number of parallel tests, which mostly wait for group timeouts.
const THREADS: usize = 6;

fn main() -> ExitCode {
    if std::env::var_os(library::AS_RUST_CLIENT).is_some() {
        return rust_client::main();
    }
    let mut rows = Rows::default();
    for library in LIBRARIES {
        let name = library.name;
        rows.add(format!("{name}_exchange"), move |broker| exchange(broker, library));
        if library.transactions > 0 {
            let row = format!("{name}_transactions");
            rows.add(row, move |broker| transactions(broker, library));
        }
        let cast = Cast { strategy: "default", versions: "new" };
        for login in library.logins {
            let row = format!("{name}_exchange_{}", login.to_lowercase().replace('-', "_"));
            rows.add(row, move |broker| logged_in(broker, library, login));
        }
        rows.add(format!("{name}_group"), move |broker| group::life(broker, library, cast));
        if library.old_versions {
            let old = Cast { strategy: "range", versions: "old" };
            rows.add(format!("{name}_group_old"), move |broker| group::life(broker, library, old));
        }
    }
    for library in LIBRARIES.into_iter().filter(|library| library.consumer_protocol) {
        let cast = Cast { strategy: "consumer", versions: "new" };
        let name = format!("{}_group_by_consumer_protocol", library.name);
        rows.add(name, move |broker| group::life(broker, library, cast));
    }
    for (name, members) in [
        ("mixed_group_jvm_go_c", ["java_kafka_clients", "go_franz_go", "rust_rdkafka"]),
        ("mixed_group_python_go", ["python_kafka_python", "python_aiokafka", "go_sarama"]),
    ] {
        rows.add(name, move |broker| group::mixed(broker, &members));
    }
    rows.add("three_libraries_move_from_apache_kafka_and_back", moving::there_and_back);
    rows.add("mirror_maker_copies_both_ways", moving::mirror_maker);
    rows.add("faults_of_clients_are_told", faults::are_told);
    http::add(&mut rows);
    // Members that are killed are missed sooner than by default.
    let options = BrokerOptions::new(env!("CARGO_BIN_EXE_vltava-under-test"))
        .set("group.consumer.min.session.timeout.ms", "6000")
        .set("group.consumer.session.timeout.ms", "10000")
        .secured();
    rows.run(http::listening(options), THREADS)
}

/// Produces and reads records in every way that the library supports.
fn exchange(broker: &Broker, library: Library) -> Tested<Completion> {
    match (library.command)()? {
        Ok(program) => {
            library::play(&program, &["exchange", broker.bootstrap()], library.runs)?;
            Ok(Completion::Completed)
        }
        Err(missing) => missing.into_completion(),
    }
}

/// Commits and aborts transactions, and checks what consumers see of them.
fn transactions(broker: &Broker, library: Library) -> Tested<Completion> {
    match (library.command)()? {
        Ok(program) => {
            let scene = ["transactions", broker.bootstrap()];
            library::play(&program, &scene, library.transactions)?;
            Ok(Completion::Completed)
        }
        Err(missing) => missing.into_completion(),
    }
}

/// The same over TLS, after a login.
fn logged_in(broker: &Broker, library: Library, mechanism: &str) -> Tested<Completion> {
    if broker.is_external() {
        return Missing("the users of this broker are unknown".into()).into_completion();
    }
    let mut program = match (library.command)()? {
        Ok(program) => program,
        Err(missing) => return missing.into_completion(),
    };
    let settings = std::fs::read_to_string(broker.client_settings())?;
    let security = ClientSecurity::from_properties(&settings)?;
    let (user, password) = security.user().ok_or("the first user has a login")?;
    let authority = broker.client_settings().with_file_name("ca.pem");
    let login = [mechanism, user, password, &authority.display().to_string()].join(" ");
    program.env("CLIENT_LOGIN", login);
    library::play(&program, &["exchange", broker.listener("SASL_SSL")?], library.runs)?;
    Ok(Completion::Completed)
}
