//! Runs the state machines of `vltava-coordinator` on this node's partitions, and carries out their effects.

pub mod context;
pub mod hanging;
pub mod markers;
pub mod runtime;
pub mod settle;
