//! A Kafka-compatible broker inside your program: start a [`Broker`] with a [`Config`], connect Kafka clients
//! to it, and run pipelines of `vltava-streams` in it.
//!
//! This crate assembles a node from the crates in its folder. `ARCHITECTURE.md` describes them.

#![warn(missing_docs)]

// For the binary `vltava`, whose test clusters consist of these nodes.
#[doc(hidden)]
pub mod dev_node;
mod embedded;
mod faults;
mod peer_handlers;
// For the binary `vltava`, which reads its configuration from flags and files.
#[doc(hidden)]
pub mod process;
#[doc(hidden)]
pub mod start;

pub use embedded::{Broker, BrokerError, Config};
pub use vltava_web::rest::SEALED_BODY;
