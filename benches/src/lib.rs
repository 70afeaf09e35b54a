//! The shared parts of the benchmarks: batches like those of producers, requests with them, and a clock that
//! excludes preparations.
//!
//! Used by the files in `benches/` and by the command in `main.rs`. Nothing here is part of the broker, and
//! nothing here is measured itself.

pub mod fixtures;
pub mod jobs;
pub mod logs;
pub mod nexmark;
pub mod runs;
pub mod tasks;
pub mod twins;
