//! Apache Kafka's command line tools from the published artifacts. Their output must be the same as with
//! Apache Kafka 4.3.1.

mod admin_client;
mod flow;
mod groups;
mod topics;
mod transactions;

use std::process::ExitCode;

use vltava_tests::harness::{BrokerOptions, Rows};

/// The number of parallel tests: each starts a Java virtual machine and then mostly waits.
const THREADS: usize = 3;

fn main() -> ExitCode {
    let mut rows = Rows::default();
    rows.add("admin_client", admin_client::transcript);
    rows.add("consumer_groups", groups::empty);
    rows.add("consumer_groups_live", groups::live);
    rows.add("console", flow::console);
    rows.add("perf", flow::perf);
    rows.add("verifiable", flow::verifiable);
    rows.add("client_metrics", flow::client_metrics);
    rows.add("topics", topics::topics);
    rows.add("configs", topics::configs);
    rows.add("records_and_offsets", topics::records_and_offsets);
    rows.add("cluster", topics::cluster);
    rows.add("transactions", transactions::open_transaction);
    rows.run(BrokerOptions::new(env!("CARGO_BIN_EXE_vltava-under-test")), THREADS)
}
