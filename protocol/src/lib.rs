//! The Kafka wire protocol: identifiers, error codes, frames, record batches and messages.
//!
//! **Architecture invariant:** this crate does no I/O, never waits, and reads neither a clock nor random
//! numbers: its functions depend only on their arguments, and on the newest cluster version of the process.
//! Bytes from the network never cause a panic; parsers return an error.

#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod api;
pub mod error_code;
pub mod format;
pub mod frame;
pub mod ids;
pub mod messages;
pub mod no_effect;
pub mod properties;
pub mod record;
pub mod scram;
pub mod version;

pub use error_code::ErrorCode;

/// The system allocator may deny the memory that hostile array counts reserve: see [`messages`].
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
