//! The metrics for the usual Kafka alerts, computed from the same statistics as the console.

use std::fmt;
use std::sync::{Arc, Weak};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use super::sampler::Sampler;

/// Exports leaderless partitions, replicas out of sync, disk space, missed records and the size of the
/// schema registry at each scrape.
pub(super) struct StatsMetrics(Weak<Sampler>);

impl StatsMetrics {
    pub(super) fn new(sampler: &Arc<Sampler>) -> Self {
        Self(Arc::downgrade(sampler))
    }
}

impl fmt::Debug for StatsMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FigureMetrics").finish_non_exhaustive()
    }
}

impl Collector for StatsMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let Some(sampler) = self.0.upgrade() else { return Ok(()) };
        let stats = sampler.stats();
        let gauges = [
            (
                "partitions_leaderless",
                "Partitions without a leader, as far as this node knows",
                stats.leaderless,
            ),
            ("disk_free_bytes", "Free space on the data disk", stats.disk.free_bytes),
            ("disk_size_bytes", "Size of the data disk", stats.disk.total_bytes),
        ];
        let registry = stats.schemas.size.iter().flat_map(|size| {
            [
                (
                    "schema_subjects",
                    "Subjects of the schema registry, on its leader",
                    size.subjects,
                ),
                (
                    "schema_versions",
                    "Versions of all subjects of the schema registry, on its leader",
                    size.versions,
                ),
            ]
        });
        for (name, help, value) in gauges.into_iter().chain(registry) {
            let gauge = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            ConstGauge::new(value).encode(gauge)?;
        }
        let help = "Out-of-sync replicas on a node, for the partitions that this node leads";
        let mut family =
            encoder.encode_descriptor("replicas_behind", help, None, MetricType::Gauge)?;
        for (node, replicas) in &stats.behind {
            let labels = [("node", node.to_string())];
            ConstGauge::new(*replicas).encode(family.encode_family(&labels)?)?;
        }
        let help = "Records that were deleted before a group read them";
        let mut family =
            encoder.encode_descriptor("group_records_missed", help, None, MetricType::Gauge)?;
        for group in &stats.groups {
            if let Some(lost) = &group.missed {
                let labels = [("group", group.name.as_str())];
                ConstGauge::new(lost.records).encode(family.encode_family(&labels)?)?;
            }
        }
        let help = "The version of this broker";
        let mut family = encoder.encode_descriptor("build_info", help, None, MetricType::Gauge)?;
        let labels = [("version", env!("CARGO_PKG_VERSION"))];
        ConstGauge::new(1_u64).encode(family.encode_family(&labels)?)
    }
}
