//! Reads the counters that the partitions and the pipelines of this node have anyway.

use std::collections::{HashMap, HashSet};

use vltava_access::Node;
use vltava_base::telemetry::metrics::bucket_of;
use vltava_metadata::image::TopicKind;
use vltava_protocol::format::stable_hash;
use vltava_protocol::ids::TopicId;
use vltava_streams::{Pipeline, PipelineStatus, TaskInfo};

use super::groups::GroupMeter;
use super::point::Key;
use super::reading::{Counts, Reading, Slices, TaskLag};
use crate::collect::samples::TrafficCounts;
use crate::collect::visible::sources;

/// Requests within this time get the same counts. The recorders of all nodes ask at about the same time.
const CACHE_MS: i64 = 1_000;

/// The measurements of this node.
#[derive(Default)]
pub(super) struct Meter {
    /// The counters when they were last read, by series and replica. Only those that are not zero.
    totals: HashMap<(Key, u64), Counts>,
    slices: Slices,
    pipelines: Vec<(Key, Vec<TaskLag>)>,
    groups: GroupMeter,
}

impl Meter {
    /// The traffic since `mark_ms`, and the current lags. Reads files, and waits for other nodes.
    pub(super) fn read(&mut self, node: &Node, mark_ms: Option<i64>) -> Reading {
        let now_ms = node.clock.steady().0;
        if self.slices.end_ms().is_none_or(|last_ms| now_ms - last_ms >= CACHE_MS) {
            self.count(node, now_ms);
        }
        Reading {
            node: node.node_id.0,
            mark_ms: self.slices.end_ms().unwrap_or(now_ms),
            traffic: mark_ms.and_then(|mark_ms| self.slices.since(mark_ms)),
            groups: self.groups.read(node, now_ms),
            pipelines: self.pipelines.clone(),
        }
    }

    fn count(&mut self, node: &Node, now_ms: i64) {
        let before = std::mem::take(&mut self.totals);
        let mut slice = HashMap::<_, Counts>::new();
        let mut note = |id: (Key, u64), total: Counts, also: Option<Key>| {
            let increase = before.get(&id).map_or(total, |before| total.since(before));
            self.totals.insert(id, total);
            if increase != Counts::default() {
                for key in also.into_iter().chain([id.0]) {
                    slice.entry(key).or_default().add(&increase);
                }
            }
        };
        let cluster = Key::cluster();
        // Followers count, too: they have led earlier in the interval, or serve fetches.
        for partition in node.partitions.readers() {
            let TrafficCounts { records_in, bytes_in, bytes_out } = TrafficCounts::of(&partition);
            let counters = [records_in, bytes_in, bytes_out];
            if counters != [0; 3] && partition.topic_id() != TopicId::ZERO {
                let id = (Key::topic(partition.topic_id()), partition.replica_id().0);
                let is_internal = TopicKind::of(&partition.tp().topic).is_internal();
                let total = Counts(counters, partition.traffic().write_latency.counts());
                note(id, total, (!is_internal).then_some(cluster));
            }
        }
        self.pipelines.clear();
        for pipeline in node.pipelines.all() {
            let key = Key::pipeline(pipeline.name());
            let status = pipeline.status();
            note((key, 0), pipeline_counts(&pipeline, &status), None);
            self.pipelines.push((key, status.tasks.iter().map(task_lag).collect()));
        }
        self.slices.push(now_ms, slice);
    }
}

fn pipeline_counts(pipeline: &Pipeline, status: &PipelineStatus) -> Counts {
    let topics: HashSet<_> = sources(status).collect();
    let inputs = status.nodes.iter().filter(|node| {
        node.is_source() && node.topic.as_deref().is_some_and(|topic| topics.contains(topic))
    });
    let mut counts = Counts::default();
    counts.0[0] = inputs.map(|node| node.records).sum();
    for (us, records) in pipeline.turnarounds() {
        counts.1[bucket_of(us)] += records;
    }
    counts
}

fn task_lag(task: &TaskInfo) -> TaskLag {
    let sink = task.sink.as_deref().unwrap_or_default().as_bytes();
    let id = stable_hash(&[task.topic.as_bytes(), b"\0", &task.partition.to_be_bytes(), sink]);
    (id, (!task.standby && !task.is_lag_unknown).then_some((task.lag, task.lag_ms)))
}
