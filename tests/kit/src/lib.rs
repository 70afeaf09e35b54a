//! What tests and benchmarks have in common: a broker as a child process, a cluster of such brokers, a raw
//! Kafka client, record batches that are built byte by byte, a share consumer, and an S3 server.
//!
//! Invariant: nothing here depends on the broker's internals. A broker is a binary, a ready line, a socket
//! and a process id. Requests and batches are encoded without the broker's codec, so that they can verify it.
#![allow(clippy::disallowed_methods, reason = "real processes use real files and clocks")]

pub mod batch;
pub mod broker;
mod child;
mod cluster;
mod memory;
pub mod network;
pub mod paths;
mod peer_proxy;
pub mod process;
pub mod raw;
pub mod report;
pub mod requests;
pub mod s3;
pub mod share;
mod wait;

pub use batch::{RawBatch, RawRecord};
pub use broker::{Broker, BrokerOptions};
pub use child::Process;
pub use cluster::Cluster;
pub use libtest_mimic::Failed;
pub use memory::MemoryPeak;
pub use network::Network;
pub use peer_proxy::PeerProxy;
pub use raw::RawClient;
pub use wait::{eventually, until, within};

/// The result of a test step. `?` converts every displayable error into a failure.
pub type Tested<T = ()> = Result<T, Failed>;
