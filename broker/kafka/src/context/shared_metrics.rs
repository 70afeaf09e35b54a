//! Metrics of the state that all Kafka connections share, collected at each scrape.

use std::fmt;

use vltava_base::limits::request_memory::RequestMemory;
use vltava_base::telemetry::logging;
use vltava_base::telemetry::metrics::Page;

use super::Shared;

/// Writes the gauges of request memory, fetch sessions and dropped log lines.
pub fn write(shared: &Shared, memory: &RequestMemory, page: &mut Page<'_>) -> fmt::Result {
    let sessions = &shared.fetch_sessions;
    page.gauge("request_memory_bytes", "Memory held by large requests", memory.held_bytes())?;
    page.gauge("fetch_sessions", "Open Fetch sessions", sessions.len())?;
    page.gauge("fetch_session_partitions", "Partitions in Fetch sessions", sessions.partitions())?;
    let help = "Log lines dropped because the output was blocked";
    page.gauge("log_lines_dropped", help, logging::dropped_lines())
}
