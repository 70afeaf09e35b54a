//! The administration APIs over raw sockets, response by response.
//!
//! The expected codes, messages and values are those of Apache Kafka 4.3.1 on one node without an authorizer.
//! The same tests pass against it:
//!
//! ```text
//! kafka run DIR log.retention.check.interval.ms=200 log.initial.task.delay.ms=100
//! VLTAVA_TEST_BOOTSTRAP=127.0.0.1:19092 cargo test -p vltava-tests --test admin
//! ```
//!
//! [`Broker::is_external`] marks the few deliberate differences.

mod ask;
mod configs;
mod console;
mod create;
mod describe;
mod effects;
mod loggers;
mod partitions;
mod records;
mod resources;
mod restart;
mod watch;

use std::process::ExitCode;
use std::sync::Arc;

use libtest_mimic::{Failed, Trial};
use vltava_tests::harness::{self, Broker, BrokerOptions, Tested};

/// A test: its name and its function.
type Row = (&'static str, fn(&Broker) -> Tested);

/// The broker under test, which checks retention frequently.
fn options() -> BrokerOptions {
    BrokerOptions::new(env!("CARGO_BIN_EXE_vltava-under-test"))
        .set("log.retention.check.interval.ms", "200")
}

fn main() -> ExitCode {
    let broker = match Broker::start(options()) {
        Ok(broker) => Arc::new(broker),
        Err(failed) => {
            let message = failed.message().unwrap_or("no message").to_owned();
            let trial = Trial::test("broker_starts", move || Err(Failed::from(message)));
            return harness::run(vec![trial], 1);
        }
    };
    let areas: [(&str, &[Row]); 11] = [
        ("create", create::ROWS),
        ("partitions", partitions::ROWS),
        ("records", records::ROWS),
        ("configs", configs::ROWS),
        ("resources", resources::ROWS),
        ("loggers", loggers::ROWS),
        ("describe", describe::ROWS),
        ("effects", effects::ROWS),
        ("console", console::ROWS),
        ("watch", watch::ROWS),
        ("restart", restart::ROWS),
    ];
    let mut trials = Vec::new();
    // Other brokers do not have this console.
    let is_ours = |area: &str| ["console", "watch"].contains(&area);
    let areas = areas.into_iter().filter(|(area, _)| !is_ours(area) || !broker.is_external());
    for (area, rows) in areas {
        for &(name, row) in rows {
            let broker = Arc::clone(&broker);
            let test = move || {
                row(&broker).map_err(|failed| {
                    let message = failed.message().unwrap_or("no message");
                    Failed::from(format!("{message}\n--- broker\n{}", broker.stderr_tail()))
                })
            };
            trials.push(harness::trial(&format!("{area}::{name}"), test));
        }
    }
    let browser = console::a_browser_finds_its_way;
    trials.push(Trial::ignorable_test("console::a_browser_finds_its_way", browser));
    // One at a time, because some tests change cluster-wide settings.
    harness::run(trials, 1)
}
