//! What a node reports about itself: log lines, lasting failures, metrics and traces.

pub mod failures;
pub mod logging;
pub mod metrics;
#[cfg(feature = "otlp")]
pub mod otlp;
