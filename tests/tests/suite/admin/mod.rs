//! The administration APIs over raw sockets, response by response, and the console.
//!
//! The expected codes, messages and values are those of Apache Kafka 4.4.0 on one node without an authorizer.
//! The same tests pass against it:
//!
//! ```text
//! kafka run DIR log.retention.check.interval.ms=200 log.initial.task.delay.ms=100
//! VLTAVA_TEST_BOOTSTRAP=127.0.0.1:19092 cargo test --workspace --test processes admin::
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
mod loggers;
mod partitions;
mod records;
mod resources;
mod restart;
mod versions;

use vltava_tests::harness::{Broker, BrokerOptions, Need, Shared, Suite};

use crate::suite::BINARY;

/// The broker under test, which checks retention frequently.
fn options() -> BrokerOptions {
    BrokerOptions::new(BINARY).set("log.retention.check.interval.ms", "200")
}

pub(super) fn add(suite: &mut Suite) {
    for (area, tests, is_portable) in [
        ("create", create::TESTS, true),
        ("partitions", partitions::TESTS, true),
        ("records", records::TESTS, true),
        ("configs", configs::TESTS, true),
        ("resources", resources::TESTS, true),
        ("loggers", loggers::TESTS, true),
        ("describe", describe::TESTS, true),
        ("versions", versions::TESTS, true),
        ("effects", effects::TESTS, true),
        ("console", console::TESTS, false),
    ] {
        // One at a time, because some tests change cluster-wide settings.
        let broker = Shared::new(1, || Broker::start(options()));
        for (name, test) in tests {
            suite.add_with(&broker, &format!("{area}::{name}"), test).portable(is_portable);
        }
    }
    suite.add("versions::drained_node_is_cordoned", versions::drained_node_is_cordoned);
    suite.add("restart::changes_survive_sigterm", || restart::survives(false));
    suite.add("restart::changes_survive_sigkill", || restart::survives(true));
    suite.add_area("console", |suite| {
        suite
            .add("uneven_partitions_are_reported", console::uneven_partitions)
            .system()
            .takes(20, 80);
        suite.add("missing_resources_are_named", console::missing_resources_are_named);
        suite.add("each_node_answers_for_all", console::each_node_answers_for_all).takes(5, 30);
        suite
            .add("faulty_clients_are_reported", client_findings::are_reported)
            .system()
            .takes(60, 10);
        suite
            .add("browser_can_use_all_pages", console::in_a_browser)
            .needs(&[Need::Browser])
            .takes(200, 100);
    });
    suite.add_area("alerts", |suite| {
        suite.add("finding_reaches_webhook_log_and_metrics", alerts::finding).system().takes(20, 5);
        suite
            .add("drill_gets_one_alert_for_each_incident", drill::short)
            .needs(&[Need::Python])
            .takes(60, 50);
        suite
            .add("alert_is_repeated_until_the_webhook_accepts_it", delivery::failing_webhook)
            .takes(3, 20);
        suite.add("muted_alert_is_withdrawn_until_unmute", delivery::mute).takes(3, 20);
        suite
            .add("crashes_neither_repeat_nor_resolve_an_alert", delivery::crashes)
            .system()
            .takes(25, 40);
        suite
            .add("orderly_restart_sends_no_alert", delivery::orderly_restart)
            .system()
            .takes(20, 20);
        suite.add("rules_and_dashboard_name_real_metrics", alerts::metric_names);
        suite
            .add("promtool_accepts_the_rules", alerts::promtool)
            .needs(&[Need::Program("promtool", "prometheus")]);
        suite.add("collector_gets_traces_and_metrics", alerts::collector).takes(5, 10);
    });
}
