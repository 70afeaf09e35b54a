//! Metrics of the state that all Kafka connections share, collected at each scrape.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use vltava_node::limits::request_memory::RequestMemory;
use vltava_node::telemetry::logging;

use super::Shared;

/// Collects the gauges of request memory, fetch sessions and dropped log lines.
pub struct SharedMetrics {
    pub memory: RequestMemory,
    pub shared: Arc<Shared>,
}

impl fmt::Debug for SharedMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedMetrics").field("memory", &self.memory).finish_non_exhaustive()
    }
}

impl Collector for SharedMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let sessions = &self.shared.fetch_sessions;
        let gauges = [
            ("request_memory_bytes", "Memory held by large requests", self.memory.held_bytes()),
            ("fetch_sessions", "Open Fetch sessions", sessions.len()),
            ("fetch_session_partitions", "Partitions in Fetch sessions", sessions.partitions()),
            (
                "log_lines_dropped",
                "Log lines dropped because the output was blocked",
                usize::try_from(logging::dropped_lines()).unwrap_or(usize::MAX),
            ),
        ];
        for (name, help, value) in gauges {
            let gauge = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            ConstGauge::new(value as u64).encode(gauge)?;
        }
        Ok(())
    }
}
