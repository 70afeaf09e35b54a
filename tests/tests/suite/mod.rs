//! The system tests, with a folder per area. A test is named by the path of its function in this module.

mod admin;
mod backup;
mod chaos;
mod cli;
mod clients;
mod cluster;
mod console;
mod databases;
mod dev_cluster;
mod docs;
mod golden;
mod groups;
mod hostile;
mod http;
mod machine;
mod orders;
mod packaging;
mod pipelines;
mod postgres;
mod quotas;
mod security;
mod share_groups;
mod sql;
mod statements;
mod tiering;
mod tools;
mod transactions;
mod validation;
mod workers;

use std::process::{Command, ExitCode};

use vltava_tests::harness::{Suite, process};

/// The binary under test.
const BINARY: &str = env!("CARGO_BIN_EXE_vltava-under-test");
/// A broker with the pipelines of [`vltava_tests::numbers`] and [`vltava_tests::fragile`].
const PIPELINES_BINARY: &str = env!("CARGO_BIN_EXE_vltava-pipelines");

/// As in the shipped binary, for the brokers that run in this process.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs the tests that the command line selects.
pub(crate) fn main() -> ExitCode {
    // Tests start this program again as a client that they can kill.
    if std::env::var_os(clients::AS_RUST_CLIENT).is_some() {
        return clients::rust_client::main();
    }
    if std::env::var_os(transactions::AS_COPIER).is_some() {
        return transactions::copier::main();
    }
    let mut suite = Suite::new(module_path!());
    admin::add(&mut suite);
    backup::add(&mut suite);
    chaos::add(&mut suite);
    cli::add(&mut suite);
    clients::add(&mut suite);
    cluster::add(&mut suite);
    console::add(&mut suite);
    databases::add(&mut suite);
    dev_cluster::add(&mut suite);
    golden::add(&mut suite);
    groups::add(&mut suite);
    hostile::add(&mut suite);
    http::add(&mut suite);
    machine::add(&mut suite);
    orders::add(&mut suite);
    packaging::add(&mut suite);
    pipelines::add(&mut suite);
    postgres::add(&mut suite);
    quotas::add(&mut suite);
    security::add(&mut suite);
    share_groups::add(&mut suite);
    sql::add(&mut suite);
    statements::add(&mut suite);
    tiering::add(&mut suite);
    tools::add(&mut suite);
    transactions::add(&mut suite);
    validation::add(&mut suite);
    workers::add(&mut suite);
    docs::add(&mut suite);
    suite.run()
}

/// The binary for a test that also has a long run. `VLTAVA_TEST_OPTIMIZED_BINARY` selects an optimized one.
fn optimized_binary() -> String {
    std::env::var("VLTAVA_TEST_OPTIMIZED_BINARY").unwrap_or_else(|_| BINARY.to_owned())
}

/// A command for the binary under test, with a clean environment.
fn vltava() -> Command {
    process::isolated(BINARY)
}
