//! Metrics of partitions, gathered at each scrape.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use vltava_node::Node;
use vltava_node::partitions::{Partitions, Unopened};

/// Registers the metrics of partitions.
pub(super) fn register(node: &Node) {
    node.metrics.gather(PartitionMetrics(Arc::clone(&node.partitions)));
}

#[derive(Debug)]
struct PartitionMetrics(Arc<Partitions>);

/// Sums over the partitions of one topic.
#[derive(Default)]
struct TopicMetrics {
    partitions: u64,
    leaders: u64,
    refusing: u64,
    size_bytes: u64,
    term_max: u64,
    bytes_in: u64,
    records_in: u64,
    bytes_out: u64,
    schema_refusals: u64,
    schema_deferrals: u64,
}

impl PartitionMetrics {
    /// The sums of each topic, by name.
    fn by_topic(&self) -> Vec<(String, TopicMetrics)> {
        let mut topics: HashMap<String, TopicMetrics> = HashMap::new();
        for partition in self.0.all() {
            let topic = topics.entry(partition.tp().topic.to_string()).or_default();
            let (status, traffic) = (partition.status(), partition.traffic());
            topic.partitions += 1;
            topic.leaders += u64::from(partition.leadership().is_leader);
            topic.refusing += u64::from(status.is_refusing);
            topic.size_bytes += status.size_bytes;
            topic.term_max = topic.term_max.max(status.term);
            topic.bytes_in += traffic.bytes_in.load(Ordering::Relaxed);
            topic.records_in += traffic.records_in.load(Ordering::Relaxed);
            topic.bytes_out += traffic.bytes_out.load(Ordering::Relaxed);
            topic.schema_refusals += traffic.schema_refusals.load(Ordering::Relaxed);
            topic.schema_deferrals += traffic.schema_deferrals.load(Ordering::Relaxed);
        }
        for Unopened { tp, .. } in self.0.unopened() {
            let topic = topics.entry(tp.topic.to_string()).or_default();
            topic.partitions += 1;
            topic.refusing += 1;
        }
        let mut topics: Vec<_> = topics.into_iter().collect();
        topics.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        topics
    }
}

/// Name, help, type and value of a metric.
type Metric = (&'static str, &'static str, MetricType, fn(&TopicMetrics) -> u64);

const METRICS: &[Metric] = &[
    ("topic_partitions", "Replicas on this node", MetricType::Gauge, |t| t.partitions),
    ("topic_leaders", "Partitions led by this node", MetricType::Gauge, |t| t.leaders),
    ("topic_partitions_refusing", "Partitions that reject records", MetricType::Gauge, |t| {
        t.refusing
    }),
    ("topic_size_bytes", "Bytes of batches on disk", MetricType::Gauge, |t| t.size_bytes),
    ("topic_raft_term_max", "Highest term of a partition", MetricType::Gauge, |t| t.term_max),
    ("topic_bytes_in", "Batch bytes appended by clients", MetricType::Counter, |t| t.bytes_in),
    ("topic_records_in", "Records appended by clients", MetricType::Counter, |t| t.records_in),
    ("topic_bytes_out", "Batch bytes sent to clients", MetricType::Counter, |t| t.bytes_out),
    ("topic_schema_refusals", "Batches rejected by schema validation", MetricType::Counter, |t| {
        t.schema_refusals
    }),
    (
        "topic_schema_deferrals",
        "Batches whose schemas could not be checked",
        MetricType::Counter,
        |t| t.schema_deferrals,
    ),
];

impl Collector for PartitionMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let topics = self.by_topic();
        for (name, help, kind, value) in METRICS {
            let mut family = encoder.encode_descriptor(name, help, None, *kind)?;
            for (topic, stats) in &topics {
                let labels = [("topic", topic.as_str())];
                let mut metric = family.encode_family(&labels)?;
                let value = value(stats);
                match kind {
                    MetricType::Counter => {
                        metric.encode_counter::<NoLabelSet, _, u64>(&value, None)?;
                    }
                    _ => metric.encode_gauge(&value)?,
                }
            }
        }
        Ok(())
    }
}
