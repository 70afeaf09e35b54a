//! Tests of the wire format against other implementations, and against damaged input.

#![allow(clippy::unwrap_used)] // The configured exception covers only `#[test]` functions.

mod kafka_batches;
mod mutations;

// A hostile array count reserves more memory than the system's allocator may grant.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
