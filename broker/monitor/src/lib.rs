//! Monitors a cluster: the statistics of its nodes, their history, alerts and metrics.
//!
//! ```text
//! front ends ──> collect <── alerts        collect: the statistics of all nodes
//!     │           ^ ^─────── metrics
//!     └──> browse, search, trace           records, read at their leaders
//! ```
//!
//! **Invariant:** this crate reads the `Node` itself, but never passes it to a front end. A front end gets a
//! [`collect::Collector`], which has the permissions of one caller.

pub mod alerts;
pub mod browse;
pub mod collect;
pub mod metrics;
pub mod search;
pub mod trace;
