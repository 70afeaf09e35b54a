//! Apache Kafka's command line tools from the published artifacts. Their output must be the same as with
//! Apache Kafka 4.4.0.

mod admin_client;
mod flow;
mod groups;
mod topics;
mod transactions;

use vltava_tests::harness::{Broker, BrokerOptions, Need, Shared, Suite};

use crate::suite::{BINARY, BrokerTest};

const TESTS: &[BrokerTest] = &[
    ("admin_client", admin_client::transcript),
    ("consumer_groups", groups::empty),
    ("consumer_groups_live", groups::live),
    ("console", flow::console),
    ("perf", flow::perf),
    ("verifiable", flow::verifiable),
    ("client_metrics", flow::client_metrics),
    ("topics", topics::topics),
    ("configs", topics::configs),
    ("records_and_offsets", topics::records_and_offsets),
    ("cluster", topics::cluster),
    ("transactions", transactions::open_transaction),
];

pub(super) fn add(suite: &mut Suite) {
    let broker = Shared::new(3, || Broker::start(BrokerOptions::new(BINARY)));
    for (name, test) in TESTS {
        suite.add_with(&broker, name, test).needs(&[Need::JAVA]).portable(true).takes(8, 60);
    }
}
