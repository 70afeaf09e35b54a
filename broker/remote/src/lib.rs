//! Backup and restore. A *restore point* is what a cluster had committed at one instant, in all partitions
//! and in the metadata.
//!
//! ```text
//! coordinator ── requests ──> agent, on each node ── packs ──> ┌───────┐ ── packs ──────> load
//!      └────────────────── manifests, tokens, deletions ─────> └ store ┘ ── manifests ──> catalog
//! ```
//!
//! A *generation* begins with a base of each partition, and its later points add the Raft entries since
//! their predecessors. Generations share no objects, and expire as a whole.
//!
//! **Invariant:** different bytes never get the same name. So a request to the store may be repeated or take
//! effect late, and nothing needs a conditional write.
//!
//! The procedures are async functions, but they reach the store, the time, random numbers and other nodes
//! only through traits. So the simulator polls the same futures as a node does.

pub mod agent;
pub mod cache;
pub mod catalog;
pub mod cluster;
pub mod coordinator;
pub mod cut;
pub mod download;
pub mod encryption;
mod expiry;
pub mod keeper;
pub mod key_choice;
pub mod lineage;
pub mod load;
pub mod manifest;
pub mod names;
mod owner;
pub mod pack;
pub mod runtime;
pub mod store;
pub mod upkeep;
pub mod upload;
