//! Apache Kafka's command line tools from the published artifacts. Their output must be the same as with
//! Apache Kafka 4.4.0.

mod admin_client;
mod flow;
mod groups;
mod topics;
mod transactions;

use vltava_tests::harness::{Broker, BrokerOptions, Need, Shared, Suite, Tested};

use crate::suite::BINARY;

pub(super) fn add(suite: &mut Suite) {
    let broker = Shared::new(3, || Broker::start(BrokerOptions::new(BINARY)));
    suite
        .add_with(&broker, admin_client::admin_client_matches_the_transcript)
        .needs(&[Need::JAVA])
        .portable()
        .takes(8, 60);
    suite
        .add_with(&broker, admin_client::streams_group_matches_the_transcript)
        .needs(&[Need::JAVA])
        .portable()
        .takes(25, 50);
    add_tool_test(suite, &broker, groups::kafka_consumer_groups_manages_an_empty_group);
    add_tool_test(suite, &broker, groups::kafka_consumer_groups_describes_a_live_group);
    add_tool_test(suite, &broker, flow::console_consumer_reads_what_console_producer_writes);
    add_tool_test(suite, &broker, flow::perf_tests_count_only_existing_records);
    add_tool_test(suite, &broker, flow::verifiable_consumer_reads_all_acknowledged_records);
    add_tool_test(suite, &broker, flow::clients_push_subscribed_metrics);
    add_tool_test(suite, &broker, topics::kafka_topics_manages_topics);
    add_tool_test(suite, &broker, topics::kafka_configs_manages_topics_and_brokers);
    add_tool_test(suite, &broker, topics::offset_tools_agree_on_the_content_of_a_topic);
    add_tool_test(suite, &broker, topics::cluster_tools_describe_the_broker);
    add_tool_test(suite, &broker, transactions::kafka_transactions_shows_an_open_transaction);
}

fn add_tool_test(
    suite: &mut Suite,
    broker: &Shared<Broker>,
    test: impl FnOnce(&Broker) -> Tested + Send + 'static,
) {
    suite.add_with(broker, test).needs(&[Need::JAVA]).portable().extended().takes(8, 60);
}
