//! Sinks keep tables in step with topics, on real servers that fail in every way that they can. The log is in
//! memory. Each test runs against MariaDB and against PostgreSQL.

#![allow(clippy::unwrap_used)]
#![allow(clippy::disallowed_methods, reason = "tests of real processes use real files")]

mod faults;
mod histories;
#[allow(dead_code)] // Shared with the tests of the stream runtime, which use all of it.
#[path = "../../../../streams/tests/streams/runtime/memory_log.rs"]
mod memory_log;
pub(super) mod server;

use histories::Case;
use server::{Kind, Server};
use vltava_tests::harness::{Shared, Suite, Tested};

type Test = (&'static str, fn(&Case<'_>) -> Tested);

const TESTS: &[Test] = &[
    ("rows_follow_their_records", histories::rows_follow_their_records),
    ("three_writers_and_lost_connections", histories::three_writers_and_lost_connections),
    ("bad_records_become_dead_letters", histories::bad_records_become_dead_letters),
    ("unique_violation_becomes_a_dead_letter", histories::unique_violation_becomes_a_dead_letter),
    ("foreign_key_violation_is_retried", histories::foreign_key_violation_is_retried),
    ("missing_columns_are_named", histories::missing_columns_are_named),
    ("values_are_stored_unchanged_or_refused", histories::values_are_stored_unchanged_or_refused),
    (
        "sink_continues_after_the_log_lost_its_end",
        histories::sink_continues_after_the_log_lost_its_end,
    ),
    ("new_generation_fences_the_old_one", histories::new_generation_fences_the_old_one),
    ("silent_server_blocks_no_other_task", histories::silent_server_blocks_no_other_task),
    ("tls_verifies_the_server", histories::tls_verifies_the_server),
];

pub(super) fn add(suite: &mut Suite) {
    for (area, kind) in [("mariadb", Kind::MariaDb), ("postgres", Kind::Postgres)] {
        let server = Shared::new(2, move || Server::start(kind));
        suite.add_area(area, |suite| {
            for &(name, test) in TESTS {
                let test = move |server: &Server| test(&Case::new(server, name));
                suite.add_with(&server, name, test).needs(&[kind.need()]).takes(3, 40);
            }
            let test = move || histories::table_catches_up_after_sigkill_and_restore(kind);
            suite
                .add("table_catches_up_after_sigkill_and_restore", test)
                .needs(&[kind.need()])
                .takes(15, 60);
        });
    }
}
