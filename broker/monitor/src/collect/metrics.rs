//! The metrics for the usual Kafka alerts, computed from the same statistics as the console.

use std::fmt;

use vltava_base::telemetry::metrics::Page;

use super::sampler::Sampler;

/// Exports leaderless partitions, replicas out of sync, disk space, missed records and the size of the
/// schema registry at each scrape.
pub(super) fn write(sampler: &Sampler, page: &mut Page<'_>) -> fmt::Result {
    let stats = sampler.stats();
    let help = "Partitions without a leader, as far as this node knows";
    page.gauge("partitions_leaderless", help, stats.leaderless)?;
    page.gauge("disk_free_bytes", "Free space on the data disk", stats.disk.free_bytes)?;
    page.gauge("disk_size_bytes", "Size of the data disk", stats.disk.total_bytes)?;
    if let Some(size) = &stats.schemas.size {
        let help = "Subjects of the schema registry, on its leader";
        page.gauge("schema_subjects", help, size.subjects)?;
        let help = "Versions of all subjects of the schema registry, on its leader";
        page.gauge("schema_versions", help, size.versions)?;
    }
    let behind = stats.behind.iter().map(|(node, count)| ([("node", node.to_string())], *count));
    let help = "Out-of-sync replicas on a node, for the partitions that this node leads";
    page.gauges("replicas_behind", help, behind)?;
    let missed = stats.groups.iter().filter_map(|group| {
        Some(([("group", group.name.as_str())], group.missed.as_ref()?.records))
    });
    let help = "Records that were deleted before a group read them";
    page.gauges("group_records_missed", help, missed)?;
    let labels = [("version", env!("CARGO_PKG_VERSION"))];
    page.gauges("build_info", "The version of this broker", [(labels, 1_u64)])
}
