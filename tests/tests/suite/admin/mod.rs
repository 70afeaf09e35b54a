//! The administration APIs over raw sockets, response by response, and the console.
//!
//! The expected codes, messages and values are those of Apache Kafka 4.4.0 on one node without an authorizer.
//! The same tests pass against it:
//!
//! ```text
//! kafka run DIR log.retention.check.interval.ms=200 log.initial.task.delay.ms=100
//! VLTAVA_TEST_BOOTSTRAP=127.0.0.1:19092 cargo test --workspace --test system admin::
//! ```
//!
//! [`Broker::is_external`] marks the few deliberate differences.

mod alerts;
mod calls;
mod client_findings;
mod configs;
pub(super) mod console;
mod create;
mod delivery;
mod describe;
mod drill;
mod effects;
pub(super) mod log_dirs;
mod loggers;
mod partitions;
mod records;
mod resources;
mod restart;
mod versions;

use vltava_tests::harness::{Broker, BrokerOptions, Need, Shared, Suite};

use crate::suite::BINARY;
use crate::suite::hostile::check_health;

/// The broker under test, which checks retention frequently.
fn options() -> BrokerOptions {
    BrokerOptions::new(BINARY).set("log.retention.check.interval.ms", "200")
}

pub(super) fn add(suite: &mut Suite) {
    // Each module has its own broker. One test uses it at a time, because some change cluster-wide settings.
    let broker = || Shared::new(1, || Broker::start(options()));
    suite.add_portable(|suite| {
        create::add(suite, &broker().check_after_each_test(check_health));
        partitions::add(suite, &broker());
        records::add(suite, &broker());
        configs::add(suite, &broker());
        resources::add(suite, &broker());
        loggers::add(suite, &broker());
        describe::add(suite, &broker());
        suite.add_with(&broker(), log_dirs::only_the_own_directory_is_accepted);
        versions::add(suite, &broker());
        effects::add(suite, &broker());
    });
    console::add(suite, &broker());
    suite.add(versions::drained_node_is_cordoned);
    suite.add(versions::contradictory_setting_leaves_a_node_drained);
    suite.add(log_dirs::replica_on_another_node_is_not_available).takes(3, 30);
    suite.add(restart::changes_survive_sigterm);
    suite.add(restart::changes_survive_sigkill);
    suite.add(console::uneven_partitions_are_reported).takes(20, 80);
    suite.add(console::missing_resources_are_named);
    suite.add(console::each_node_responds_for_all).takes(5, 30);
    suite.add(client_findings::faulty_clients_are_reported).takes(60, 10);
    console::add_tour(suite);
    suite.add(alerts::finding_reaches_webhook_log_and_metrics).takes(20, 5);
    suite
        .add(drill::drill_gets_one_alert_for_each_incident)
        .needs(&[Need::Python])
        .extended()
        .takes(60, 50);
    suite.add(delivery::alert_is_repeated_until_the_webhook_accepts_it).takes(3, 20);
    suite.add(delivery::muted_alert_is_withdrawn_until_unmute).takes(3, 20);
    suite.add(delivery::crashes_neither_repeat_nor_resolve_an_alert).takes(25, 40);
    suite.add(delivery::orderly_restart_sends_no_alert).takes(20, 20);
    suite.add(alerts::rules_and_dashboard_name_real_metrics);
    suite.add(alerts::promtool_accepts_the_rules).needs(&[Need::Program("promtool", "prometheus")]);
    suite.add(alerts::collector_gets_traces_and_metrics).takes(5, 10);
}
