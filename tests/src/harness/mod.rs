//! The basis of the system tests: a scheduler, loads, foreign clients and their toolchains. Broker
//! processes and the raw client come from [`vltava_kit`].
//!
//! Invariant: nothing here depends on the broker's internals. A broker is a binary, a ready line, a socket
//! and a process id. So [portable](Test::portable) tests run against any Kafka-compatible broker: set
//! `VLTAVA_TEST_BOOTSTRAP=host:port` to use an existing one.
//!
//! The programs in `tests/tests/` use this module. Tests write their files under `target/`.
#![allow(clippy::disallowed_methods, reason = "tests of real processes use real files and clocks")]

pub mod apache_kafka;
pub mod audit;
pub mod authority;
pub mod backlog;
pub mod cluster;
mod dev_cluster;
pub mod good_client;
pub mod http;
pub mod issuer;
pub mod load;
pub mod members;
pub mod need;
pub mod reader;
mod release;
mod runner;
mod scheduler;
pub mod sql;
pub mod streams_group;
mod suite;
mod test_process;
pub mod timeline;
pub mod toolchain;
pub mod tools;
pub mod volume;
mod worker;

pub use dev_cluster::DevCluster;
pub use need::Need;
pub use release::Release;
pub use suite::{Fixture, Shared, Suite, Test, TestResult};
pub use vltava_kit::{
    Broker, BrokerOptions, Cluster, Failed, MemoryPeak, Network, PeerProxy, RawBatch, RawClient,
    RawRecord, Tested, batch, broker, eventually, network, paths, process, raw, report, requests,
    s3, until, within,
};
pub use volume::Volume;
pub use worker::{Clients, Worker};

impl Fixture for Broker {
    fn log(&self) -> String {
        self.stderr_tail()
    }
}

impl Fixture for s3::Server {
    fn log(&self) -> String {
        self.stderr_tail()
    }
}

/// The seed of a randomized test. It is fixed, unless `VLTAVA_TEST_SEED` names another one.
pub fn seed() -> u64 {
    std::env::var("VLTAVA_TEST_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(1)
}

/// The number of rounds of a randomized test: `default`, multiplied by `VLTAVA_TEST_SCALE` if that is set.
pub fn rounds(default: u32) -> u32 {
    let scale = std::env::var("VLTAVA_TEST_SCALE").ok().and_then(|text| text.parse().ok());
    default * scale.unwrap_or(1)
}

/// Milliseconds since the epoch, for record timestamps that the broker accepts.
pub fn now_ms() -> i64 {
    let since = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .expect("the clock is after 1970");
    i64::try_from(since.as_millis()).expect("the clock is before the year 292 million")
}
