//! Diagnoses a cluster: what is wrong, what causes it, and which command helps.
//!
//! ```text
//! stats of each node ──rules──> findings ──overview──> console, `doctor`, `cluster status`, alerts, metrics
//! ```
//!
//! **Invariant:** a finding is a pure function of the nodes' statistics, so everything that shows findings
//! reports the same. `vltava-monitor` collects the statistics.

pub mod action;
pub mod alerting;
pub mod alerts;
pub mod audit;
pub mod group_report;
pub mod health;
pub mod limits;
pub mod mirror;
pub mod mutes;
pub mod overview;
pub mod quotas;
pub mod rules;
pub mod schemas;
pub mod stats;
pub mod text;
pub mod tracker;
pub mod verdict;
pub mod worker_report;
pub mod workers;
