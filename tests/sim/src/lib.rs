//! The deterministic simulator: real replicas, logs and coordinators of several nodes in one thread, on
//! simulated disks and links. One seed is one history.
//!
//! [`plan`] turns a seed into faults, [`world`] runs them, and [`checker`] verifies the invariants.
//! [`groups`] and [`transactions`] add coordinators and their clients, and [`expiry`] gives them wrong
//! clocks. [`store`] takes backups and restores them. [`script`] runs hand-written scenarios.

pub mod checker;
pub mod cluster;
pub mod coordinators;
pub mod coverage;
pub mod expiry;
pub mod groups;
pub mod network;
pub mod plan;
#[cfg(feature = "planted-bugs")]
pub mod planted;
pub mod script;
pub mod simulate;
pub mod store;
pub mod transactions;
pub mod workload;
pub mod world;
