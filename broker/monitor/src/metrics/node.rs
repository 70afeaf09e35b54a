//! Metrics of partitions, gathered at each scrape.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::Ordering;

use vltava_access::Node;
use vltava_base::telemetry::metrics::{Metric, Page};
use vltava_node::partitions::{Partitions, Unopened};

/// Sums over the partitions of one topic.
#[derive(Default)]
struct TopicMetrics {
    partitions: u64,
    leaders: u64,
    rejecting: u64,
    size_bytes: u64,
    term_max: u64,
    bytes_in: u64,
    records_in: u64,
    bytes_out: u64,
    schema_rejections: u64,
    schema_deferrals: u64,
}

/// The sums of each topic, by name.
fn by_topic(partitions: &Partitions) -> Vec<(String, TopicMetrics)> {
    let mut topics: HashMap<String, TopicMetrics> = HashMap::new();
    for partition in partitions.readers() {
        let topic = topics.entry(partition.tp().topic.to_string()).or_default();
        let status = partition.status();
        let traffic = partition.traffic();
        topic.partitions += 1;
        topic.leaders += u64::from(partition.leadership().is_leader);
        topic.rejecting += u64::from(partition.rejects_records());
        topic.size_bytes += partition.view().size_bytes();
        topic.term_max = topic.term_max.max(status.term);
        topic.bytes_in += traffic.bytes_in.load(Ordering::Relaxed);
        topic.records_in += traffic.records_in.load(Ordering::Relaxed);
        topic.bytes_out += traffic.bytes_out.load(Ordering::Relaxed);
        topic.schema_rejections += traffic.schema_rejections.load(Ordering::Relaxed);
        topic.schema_deferrals += traffic.schema_deferrals.load(Ordering::Relaxed);
    }
    for Unopened { tp, .. } in partitions.unopened() {
        let topic = topics.entry(tp.topic.to_string()).or_default();
        topic.partitions += 1;
        topic.rejecting += 1;
    }
    let mut topics: Vec<_> = topics.into_iter().collect();
    topics.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
    topics
}

const GAUGES: &[Metric<TopicMetrics>] = &[
    ("topic_partitions", "Replicas on this node", |t| t.partitions),
    ("topic_leaders", "Partitions led by this node", |t| t.leaders),
    ("topic_partitions_refusing", "Partitions that reject records", |t| t.rejecting),
    ("topic_size_bytes", "Bytes of batches on disk", |t| t.size_bytes),
    ("topic_raft_term_max", "Highest term of a partition", |t| t.term_max),
];

const COUNTERS: &[Metric<TopicMetrics>] = &[
    ("topic_bytes_in", "Batch bytes appended by clients", |t| t.bytes_in),
    ("topic_records_in", "Records appended by clients", |t| t.records_in),
    ("topic_bytes_out", "Batch bytes sent to clients", |t| t.bytes_out),
    ("topic_schema_refusals", "Batches rejected by schema validation", |t| t.schema_rejections),
    ("topic_schema_deferrals", "Batches whose schemas could not be checked", |t| {
        t.schema_deferrals
    }),
];

pub(super) fn write(node: &Node, page: &mut Page<'_>) -> fmt::Result {
    let topics = by_topic(&node.partitions);
    let rows = || topics.iter().map(|(topic, sums)| ([("topic", topic.as_str())], sums));
    for (name, help, value) in GAUGES {
        page.gauges(name, help, rows().map(|(labels, sums)| (labels, value(sums))))?;
    }
    for (name, help, value) in COUNTERS {
        page.counters(name, help, rows().map(|(labels, sums)| (labels, value(sums))))?;
    }
    Ok(())
}
