//! What every part of a running node uses: threads and tasks, the clock, the limits, and telemetry.
//!
//! **Invariant:** nothing here knows a partition or another node.

pub mod clock;
pub mod host;
pub mod limits;
pub mod resources;
pub mod supervisor;
pub mod tasks;
pub mod telemetry;
