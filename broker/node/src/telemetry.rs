//! What a node reports about itself: log lines, metrics and traces.

pub mod logging;
pub mod metrics;
#[cfg(feature = "otlp")]
pub mod otlp;
