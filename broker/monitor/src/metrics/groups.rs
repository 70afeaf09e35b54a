//! Metrics of the groups that this node coordinates, gathered at each scrape.
//!
//! The first `group.metrics.max` groups, by name, have their own lines. All others share one line, without
//! the lag in time, which requires reading the log of each partition.

use std::fmt;
use std::sync::{Arc, Weak};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use vltava_coordinator::group::counters::Counters;
use vltava_coordinator::group::ids::GroupId;
use vltava_coordinator::group::{Group, GroupShard};
use vltava_node::Node;

use crate::collect::progress;
use crate::collect::progress::{GroupProgress, measure};

/// Registers the metrics of groups.
pub(super) fn register(node: &Arc<Node>) {
    // Weak, because the node owns its metrics.
    node.metrics.gather(GroupMetrics { node: Arc::downgrade(node) });
}

#[derive(Debug)]
struct GroupMetrics {
    node: Weak<Node>,
}

/// All values of one scrape.
#[derive(Debug, Default)]
struct Page {
    /// The number of groups in each state.
    states: Vec<(&'static str, u64)>,
    counters: Counters,
    lines: Vec<Line>,
}

/// One group, or all others.
#[derive(Debug)]
struct Line {
    /// `None` for all others.
    group: Option<GroupId>,
    members: usize,
    lag_records: i64,
    lag_ms: Option<i64>,
}

impl Line {
    /// A group can have any name, so the line for the others has a different label.
    fn labels(&self) -> [(&'static str, &str); 1] {
        self.group.as_deref().map_or([("others", "true")], |group| [("group", group)])
    }
}

impl Page {
    fn of(node: &Node) -> Self {
        let mut counters = Counters::default();
        for context in node.groups.contexts() {
            add(&mut counters, context.read(GroupShard::counters).unwrap_or_default());
        }
        let mut groups = progress::groups(node, |_| true);
        groups.sort_unstable_by(|a, b| a.id.cmp(&b.id));
        let mut names: Vec<_> = Group::state_names().collect();
        names.sort_unstable();
        names.dedup();
        let count = |state| (state, groups.iter().filter(|it| it.state == state).count() as u64);
        let states = names.into_iter().map(count).collect();
        let groups_max = usize::try_from(node.config.group_metrics_max).unwrap_or(0);
        let mut others = groups.split_off(groups.len().min(groups_max));
        measure(node, groups.iter_mut().flat_map(|group| &mut group.partitions), true);
        measure(node, others.iter_mut().flat_map(|group| &mut group.partitions), false);
        let mut lines: Vec<_> = groups
            .into_iter()
            .map(|group| Line {
                members: group.members,
                lag_records: group.lag_records(),
                lag_ms: group.lag_ms(),
                group: Some(group.id),
            })
            .collect();
        if !others.is_empty() {
            lines.push(Line {
                group: None,
                members: others.iter().map(|group| group.members).sum(),
                lag_records: others.iter().map(GroupProgress::lag_records).sum(),
                lag_ms: None,
            });
        }
        Self { states, counters, lines }
    }
}

fn add(sum: &mut Counters, counters: Counters) {
    sum.offset_commits += counters.offset_commits;
    sum.offset_deletions += counters.offset_deletions;
    sum.offsets_expired += counters.offsets_expired;
    sum.rebalances += counters.rebalances;
    sum.rebalances_completed += counters.rebalances_completed;
}

/// Name, help and value of a counter.
type Count = (&'static str, &'static str, fn(&Counters) -> u64);

const COUNTS: &[Count] = &[
    ("group_offset_commits", "Offsets committed", |c| c.offset_commits),
    ("group_offset_deletions", "Offsets deleted", |c| c.offset_deletions),
    ("group_offsets_expired", "Offsets expired", |c| c.offsets_expired),
    ("group_rebalances", "Rebalances started", |c| c.rebalances),
    ("group_rebalances_completed", "Rebalances completed", |c| c.rebalances_completed),
];

impl Collector for GroupMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let Some(node) = self.node.upgrade() else { return Ok(()) };
        let page = Page::of(&node);
        let kind = MetricType::Gauge;
        let mut groups = encoder.encode_descriptor("groups", "Groups", None, kind)?;
        for (state, count) in &page.states {
            groups.encode_family(&[("state", *state)])?.encode_gauge(count)?;
        }
        for (name, help, value) in COUNTS {
            let mut counter = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            counter.encode_counter::<NoLabelSet, _, u64>(&value(&page.counters), None)?;
        }
        let mut members =
            encoder.encode_descriptor("group_members", "Members of a group", None, kind)?;
        for line in &page.lines {
            let labels = line.labels();
            members.encode_family(&labels)?.encode_gauge(&(line.members as u64))?;
        }
        let help = "Unread records";
        let mut lag = encoder.encode_descriptor("group_lag_records", help, None, kind)?;
        for line in &page.lines {
            let labels = line.labels();
            lag.encode_family(&labels)?.encode_gauge(&line.lag_records)?;
        }
        let help = "Age of the oldest unread record, 0 if there is none";
        let mut lag = encoder.encode_descriptor("group_lag_seconds", help, None, kind)?;
        for line in &page.lines {
            if let Some(ms) = line.lag_ms {
                let labels = line.labels();
                lag.encode_family(&labels)?.encode_gauge(&(ms as f64 / 1000.0))?;
            }
        }
        let help = "Time to load a coordinator after it became the leader";
        let histogram = &node.groups.metrics().load_duration;
        let kind = histogram.metric_type();
        let name = "group_coordinator_load_duration_seconds";
        histogram.encode(encoder.encode_descriptor(name, help, None, kind)?)
    }
}
