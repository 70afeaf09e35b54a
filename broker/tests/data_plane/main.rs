//! The data plane of a whole node, tested over raw sockets with Kafka's own messages.
//!
//! Each test starts a node of its own on free ports, with a directory of its own.

// Clippy's exception for tests covers only `#[test]` functions, not their helpers.
#![allow(clippy::unwrap_used)]

mod admission;
mod batches;
mod controller;
mod coordinator_runtime;
mod fetch;
mod groups;
mod node;
mod offsets;
mod panics;
mod produce;

/// As in the binary: the generated decoders reserve what a request claims to hold.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
