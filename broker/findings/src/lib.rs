//! Diagnoses a cluster: what is wrong, what causes it, and which command helps.
//!
//! ```text
//! figures of each node ──rules──> findings ──answers──> console, `vltava doctor`, alerts, metrics
//! ```
//!
//! **Invariant:** a finding is a pure function of the nodes' figures, so everything that shows findings
//! says the same. `vltava-web` collects the figures.

pub mod action;
pub mod answers;
pub mod figures;
pub mod group_report;
pub mod health;
pub mod mirror;
pub mod rules;
pub mod words;
