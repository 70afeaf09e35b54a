//! The time series for the console's charts: throughput, lag and latency of the last day.
//!
//! ```text
//! every node, every 10 s:  recorder ──Measure──> the Meter of each node     what has happened there since
//!                             └─ merge ──> a Point ──> Store ──> files      the last request
//! a page:                  Collector ──Series──> the Store of each node     others fill the gaps of this one
//! ```
//!
//! Each node records the whole cluster, so charts keep their past while a node is down. A node reports its
//! traffic since the recorder's last request, timed by its own clock. So the parts cover the same interval
//! even if clocks differ, and traffic that moves between nodes is counted once.
//!
//! **Invariant:** a value is complete or unknown, never the sum of some of its parts.

use std::collections::HashSet;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use vltava_base::supervisor::{Supervisor, Watchdog, blocking};
use vltava_metadata::image::OFFSETS_TOPIC;
use vltava_node::peer_request;

use self::files::Files;
use self::merge::{Merger, Round};
use self::meter::Meter;
pub use self::point::{Key, Kind, Metric, Sample};
use self::reading::Reading;
pub use self::store::Span;
use self::store::{STEP_MS, Store};
use super::{Cancellation, ClusterQuery, Collector, QUERY_TIMEOUT, Responses};

mod files;
mod groups;
mod merge;
mod meter;
mod point;
mod reading;
mod store;

/// Rates are not measured over a shorter time, such as that from the start of the node to the next step.
const INTERVAL_MS_MIN: i64 = 2_000;

/// What a node has measured. It is not filtered by permissions: only recorders send it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Measure {
    /// Node ids, each with the [`Reading::mark_ms`] of its previous response.
    marks: Vec<(i32, i64)>,
}

/// The points of one series. The node that started the query has checked the permissions of its caller.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Series {
    key: Key,
    span: Span,
}

peer_request!(46, Measure -> Reading, QUERY_TIMEOUT);
peer_request!(38, Series -> Vec<Sample>, QUERY_TIMEOUT);

/// What the collectors of a node share.
#[derive(Default)]
pub(super) struct SeriesState {
    meter: Mutex<Meter>,
    store: Mutex<Store>,
}

impl ClusterQuery for Measure {
    fn run(&self, collector: &Collector, _: &Cancellation) -> Reading {
        let node = &collector.shared.node;
        let mark = self.marks.iter().find(|(id, _)| *id == node.node_id.0);
        collector.shared.series.meter.lock().read(node, mark.map(|(_, mark_ms)| *mark_ms))
    }
}

impl ClusterQuery for Series {
    fn run(&self, collector: &Collector, _: &Cancellation) -> Vec<Sample> {
        collector.shared.series.store.lock().read(self.key, self.span)
    }
}

impl Collector {
    /// One sample for each point of the span, from the node that knows most about it, and the nodes that
    /// did not respond. Does not check permissions.
    pub async fn series(&self, key: Key, span: Span) -> (Vec<Sample>, Vec<i32>) {
        let responses = self.query_all(Series { key, span }).await;
        let best = |at: usize| {
            let samples = responses.parts.iter().filter_map(|part| part.get(at).copied());
            // The last maximum wins, and that is this node's.
            samples.rev().max_by_key(Sample::knowledge).unwrap_or(Sample::UNKNOWN)
        };
        ((0..span.points).map(best).collect(), responses.missing())
    }
}

/// Starts the service that records the series.
pub fn start(supervisor: &Supervisor, collector: &Collector) {
    supervisor.run("record the charts", collector, record);
}

async fn record(collector: Collector, watchdog: Watchdog) {
    let mut recording = Box::new(Recording {
        files: Files::new(&collector.shared.node.config.flags.data_dir),
        collector: collector.clone(),
        merger: Merger::default(),
        is_loaded: false,
    });
    let now_ms = || collector.access.clock().now().0;
    loop {
        let pass = watchdog.pass();
        // The end of the interval. The timer may be a little early or late.
        let end_ms = (now_ms() + STEP_MS / 2).div_euclid(STEP_MS) * STEP_MS;
        let responses = collector.query_all(Measure { marks: recording.merger.marks() }).await;
        recording = blocking(move || {
            recording.add(end_ms - STEP_MS, responses);
            recording
        })
        .await;
        drop(pass);
        let wait_ms = STEP_MS - (now_ms() + INTERVAL_MS_MIN).rem_euclid(STEP_MS) + INTERVAL_MS_MIN;
        tokio::time::sleep(Duration::from_millis(wait_ms.unsigned_abs())).await;
    }
}

/// The state of the recorder.
struct Recording {
    collector: Collector,
    merger: Merger,
    files: Files,
    is_loaded: bool,
}

impl Recording {
    /// Adds the point that starts at `at_ms`. The first responses only start the first interval. Blocks.
    fn add(&mut self, at_ms: i64, responses: Responses<Reading>) {
        let point = self.merger.merge(&self.round(responses));
        let store = &self.collector.shared.series.store;
        if !std::mem::replace(&mut self.is_loaded, true) {
            *store.lock() = Store::restore(self.files.load());
            return;
        }
        let added = store.lock().push(at_ms, point);
        self.files.save(&added);
        if self.files.is_failing {
            let interval = Duration::from_millis(STEP_MS.unsigned_abs());
            let log_dir = self.collector.shared.node.partitions.log_dir();
            log_dir.note_failure("save the charts", interval);
        }
    }

    fn round(&self, responses: Responses<Reading>) -> Round {
        let node = &self.collector.shared.node;
        let image = node.metadata.image();
        let missing = responses.missing();
        let mut readings = responses.parts;
        if readings.first().is_none_or(|own| own.node != node.node_id.0) {
            // The query has failed here, so this node's traffic is unknown.
            readings.push(Reading { node: node.node_id.0, ..Reading::default() });
        }
        let mut unled = HashSet::new();
        if !missing.is_empty() {
            for topic in image.topics().filter(|it| self.collector.leaderless(it, &missing) > 0) {
                unled.insert(Key::topic(topic.id));
                unled.extend((!topic.kind().is_internal()).then(Key::cluster));
            }
        }
        let shards = image.topic(OFFSETS_TOPIC).map_or(0, |topic| topic.partitions.len());
        Round { readings, missing, unled, shards }
    }
}
