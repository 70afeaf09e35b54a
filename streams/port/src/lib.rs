//! The interface between a node and the stream runtime. It is a crate so that the node's kernel, which serves
//! the reads of other nodes' tasks, needs neither the runtime nor SQL.

#![warn(missing_docs)]

pub mod bugs;
pub mod crash_notes;
pub mod log_access;
#[cfg_attr(target_os = "linux", path = "linux.rs")]
mod unix;

pub use unix::set_niceness;
