//! The broker's metrics, in Prometheus' text format on the admin listener.
//!
//! Counting costs one atomic addition. Each set of labels is resolved once, when the broker starts. Each
//! partition has its own counters ([`Traffic`]), which are only collected at a scrape. So metrics add no
//! lock, allocation or lookup to a request.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use vltava_protocol::error_code::ErrorCode;

use self::clients::ClientMetrics;
pub use self::page::{Metric, Page};
use self::telemetry::ClientTelemetry;

pub mod clients;
mod page;
pub mod telemetry;
pub mod written;

/// The number of API keys with counters. Kafka has no higher key for clients.
const API_KEYS: usize = 128;
/// The number of error codes with counters, starting at −1.
const ERROR_CODES: usize = 160;

/// All counters of one broker.
pub struct Metrics {
    apis: Arc<Apis>,
    /// Client connections.
    pub connections: ConnectionMetrics,
    /// Requests and bytes by client id.
    pub clients: Arc<ClientMetrics>,
    /// The metrics that clients push.
    pub telemetry: Arc<ClientTelemetry>,
    /// Rounds of the disk's flusher.
    pub flush: FlushMetrics,
    /// Elections, and replicas that have failed.
    pub raft: RaftMetrics,
    pub audit: AuditMetrics,
    pub logins: LoginMetrics,
    pub store: StoreMetrics,
    registry: Mutex<Registry>,
}

/// The events of the audit log that this node has handled.
#[derive(Clone, Debug, Default)]
pub struct AuditMetrics {
    pub written: Counter,
    pub dropped: Counter,
    /// In the queue now.
    pub waiting: Gauge,
}

/// Logins on all ports. Over HTTP, each request with credentials is one.
#[derive(Clone, Debug, Default)]
pub struct LoginMetrics {
    pub succeeded: Counter,
    pub failed: Counter,
    /// Those that had to wait because of others from their address.
    pub delayed: Counter,
}

/// Requests to the object store, by their result after all retries.
#[derive(Clone, Debug, Default)]
pub struct StoreMetrics {
    pub succeeded: Counter,
    pub not_found: Counter,
    pub failed: Counter,
}

/// Client connections of the Kafka listeners and the PostgreSQL port.
#[derive(Clone, Debug, Default)]
pub struct ConnectionMetrics {
    /// Open now.
    pub open: Gauge,
    /// Accepted since the start.
    pub accepted: Counter,
    /// Rejected by a limit, at accept or after the login.
    pub rejected: Counter,
    /// Closed by the server because of what the client sent.
    pub closed_for_cause: Counter,
    /// Closed by the server because they were idle.
    pub closed_idle: Counter,
    /// Bytes of responses that clients have not read yet.
    pub unread_bytes: Gauge,
    /// The time from the arrival of a request to the start of its processing, in which it
    /// waits for earlier ones.
    pub queue_time: Histogram,
}

/// The work of the flusher. A round is one write and one sync for many items.
#[derive(Clone, Debug, Default)]
pub struct FlushMetrics {
    /// Rounds done.
    pub rounds: Counter,
    /// Items made durable by them.
    pub items: Counter,
    /// Bytes made durable by them.
    pub bytes: Counter,
    /// Time of a round.
    pub duration: Histogram,
}

/// Events of the replicas on this node.
#[derive(Clone, Debug, Default)]
pub struct RaftMetrics {
    /// How often a replica on this node became leader.
    pub elections_won: Counter,
    /// Groups fenced because of damage or a defect.
    pub groups_fenced: Counter,
    /// Damaged replicas that are refilled by others.
    pub replicas_replaced: Counter,
    /// Damaged batches that were restored from other replicas.
    pub batches_repaired: Counter,
}

/// The traffic of one partition, which owns these counters.
#[derive(Debug, Default)]
pub struct Traffic {
    /// Batch bytes appended by clients.
    pub bytes_in: AtomicU64,
    /// Records appended by clients.
    pub records_in: AtomicU64,
    /// Batch bytes sent to clients.
    pub bytes_out: AtomicU64,
    /// Batches that were rejected because of the schema of a record.
    pub schema_rejections: AtomicU64,
    /// Batches whose schemas could not be checked, so that their writers must retry.
    pub schema_deferrals: AtomicU64,
    /// For each batch of a client, the time until it was committed, or until the wait for that ended.
    pub write_latency: Histogram,
}

impl Traffic {
    /// Counts an append.
    pub fn appended(&self, bytes: usize, records: i32) {
        self.bytes_in.fetch_add(bytes as u64, Ordering::Relaxed);
        self.records_in.fetch_add(u64::try_from(records).unwrap_or(0), Ordering::Relaxed);
    }

    /// Counts the bytes of batches in a response.
    pub fn sent(&self, bytes: usize) {
        self.bytes_out.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// Requests of one API.
pub struct ApiMetrics {
    requests: AtomicU64,
    latency: Histogram,
    errors: [AtomicU64; ERROR_CODES],
}

impl ApiMetrics {
    /// Counts a request and the time from its frame to its response.
    pub fn on_response(&self, took: Duration) {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.latency.observe(took);
    }

    /// Counts an error code of a response, once per occurrence. `ErrorCode::None` is not counted.
    pub fn error(&self, code: ErrorCode) {
        if code == ErrorCode::None {
            return;
        }
        let place = usize::try_from(i32::from(code.code()) + 1).ok();
        if let Some(count) = place.and_then(|place| self.errors.get(place)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

struct Apis(Vec<(&'static str, ApiMetrics)>);

impl Default for Metrics {
    fn default() -> Self {
        Self::new(|_| None)
    }
}

impl Metrics {
    /// Creates the counters. `name_of` returns the label of each API key that is served.
    pub fn new(name_of: impl Fn(i16) -> Option<&'static str>) -> Self {
        let apis = (0..API_KEYS).map(|key| {
            let name = name_of(key as i16).unwrap_or("");
            let errors = std::array::from_fn(|_| AtomicU64::new(0));
            (
                name,
                ApiMetrics { requests: AtomicU64::new(0), latency: Histogram::default(), errors },
            )
        });
        let metrics = Self {
            apis: Arc::new(Apis(apis.collect())),
            connections: ConnectionMetrics::default(),
            clients: Arc::default(),
            telemetry: Arc::default(),
            flush: FlushMetrics::default(),
            raft: RaftMetrics::default(),
            audit: AuditMetrics::default(),
            logins: LoginMetrics::default(),
            store: StoreMetrics::default(),
            registry: Mutex::new(Registry::with_prefix("vltava")),
        };
        metrics.register();
        metrics
    }

    /// The counters of an API.
    ///
    /// # Panics
    /// If the key is out of range. Keys come from the table of handlers.
    pub fn api(&self, key: i16) -> &ApiMetrics {
        &self.apis.0[usize::try_from(key).expect("served keys are not negative")].1
    }

    /// Calls `write` at each scrape, for as long as `source` exists.
    pub fn gather<T: Send + Sync + 'static>(
        &self,
        source: &Arc<T>,
        write: impl Fn(&T, &mut Page<'_>) -> fmt::Result + Send + Sync + 'static,
    ) {
        self.registry.lock().register_collector(page::collector(source, write));
    }

    /// Returns all metrics in Prometheus' text format.
    pub fn encode(&self) -> String {
        let mut page = String::new();
        text::encode(&mut page, &self.registry.lock()).expect("a String takes every write");
        page
    }

    fn register(&self) {
        self.gather(&self.apis, Apis::write);
        self.gather(&self.clients, clients::write);
        self.gather(&self.telemetry, telemetry::write);
        let mut registry = self.registry.lock();
        let connections = &self.connections;
        let of = registry.sub_registry_with_prefix("connections");
        of.register("open", "Client connections now open", connections.open.clone());
        of.register("accepted", "Client connections accepted", connections.accepted.clone());
        of.register(
            "refused",
            "Client connections rejected because of a limit",
            connections.rejected.clone(),
        );
        let closed = connections.closed_for_cause.clone();
        of.register("closed_for_cause", "Client connections closed by the broker", closed);
        let closed = connections.closed_idle.clone();
        of.register("closed_idle", "Client connections closed because they were idle", closed);
        let unread = connections.unread_bytes.clone();
        of.register("unread_response_bytes", "Bytes of responses not sent yet", unread);
        let queue_time = connections.queue_time.clone();
        of.register(
            "queue_duration_seconds",
            "Time that a request waited before it was processed",
            queue_time,
        );
        let audit = self.audit.clone();
        let of = registry.sub_registry_with_prefix("audit_events");
        of.register("written", "Events that this node has sent to the audit topic", audit.written);
        of.register("dropped", "Events that are missing from the audit topic", audit.dropped);
        of.register("waiting", "Events in the queue for the audit topic", audit.waiting);
        let logins = self.logins.clone();
        let of = registry.sub_registry_with_prefix("logins");
        of.register("succeeded", "Successful logins on all ports", logins.succeeded);
        of.register("failed", "Failed logins on all ports", logins.failed);
        of.register(
            "delayed",
            "Logins delayed by other logins from the same address",
            logins.delayed,
        );
        let store = self.store.clone();
        let of = registry.sub_registry_with_prefix("store_requests");
        of.register("succeeded", "Successful requests to the object store", store.succeeded);
        of.register("not_found", "Requests for objects that are not in the store", store.not_found);
        of.register("failed", "Requests to the object store that failed", store.failed);
        let flush = &self.flush;
        let of = registry.sub_registry_with_prefix("flush");
        of.register("rounds", "Flush rounds", flush.rounds.clone());
        of.register("items", "Items made durable", flush.items.clone());
        of.register("bytes", "Bytes made durable", flush.bytes.clone());
        of.register("duration_seconds", "Duration of a flush round", flush.duration.clone());
        let raft = &self.raft;
        let of = registry.sub_registry_with_prefix("raft");
        of.register("elections_won", "Times a replica became leader", raft.elections_won.clone());
        of.register("groups_fenced", "Groups fenced on this node", raft.groups_fenced.clone());
        of.register(
            "replicas_replaced",
            "Damaged replicas replaced with copies from other nodes",
            raft.replicas_replaced.clone(),
        );
        of.register(
            "batches_repaired",
            "Damaged batches restored with copies from other nodes",
            raft.batches_repaired.clone(),
        );
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Metrics").finish_non_exhaustive()
    }
}

impl Apis {
    fn write(&self, page: &mut Page<'_>) -> fmt::Result {
        let served = || {
            self.0
                .iter()
                .filter(|(name, api)| !name.is_empty() && api.requests.load(Ordering::Relaxed) > 0)
        };
        let requests =
            served().map(|(name, api)| ([("api", *name)], api.requests.load(Ordering::Relaxed)));
        page.counters("requests", "Requests completed", requests)?;
        let latencies = served().map(|(name, api)| ([("api", *name)], api.latency.clone()));
        let help = "Time from a request's frame to its response";
        page.histograms("request_duration_seconds", help, latencies)?;
        let mut errors = Vec::new();
        for (name, api) in served() {
            for (place, count) in api.errors.iter().enumerate() {
                let count = count.load(Ordering::Relaxed);
                let Some(code) = ErrorCode::from_code(place as i16 - 1) else { continue };
                if count > 0 {
                    errors.push(([("api", *name), ("error", code.name())], count));
                }
            }
        }
        page.counters("request_errors", "Error codes in responses", errors)
    }
}

/// A histogram of durations in powers of two from 64 µs to 34 s, counted with two atomic additions.
///
/// The crate's own histogram takes a lock for each observation.
#[derive(Clone, Debug, Default)]
pub struct Histogram(Arc<HistogramCells>);

/// Buckets, the last one without a bound.
pub const BUCKETS: usize = 21;
/// Upper bound of the first bucket, in microseconds.
pub const FIRST_BUCKET_US: u64 = 64;

#[derive(Debug, Default)]
struct HistogramCells {
    counts: [AtomicU64; BUCKETS],
    sum_us: AtomicU64,
}

impl Histogram {
    /// Counts one duration.
    pub fn observe(&self, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.0.counts[bucket_of(us)].fetch_add(1, Ordering::Relaxed);
        self.0.sum_us.fetch_add(us, Ordering::Relaxed);
    }

    /// The number of durations in each bucket.
    pub fn counts(&self) -> [u64; BUCKETS] {
        std::array::from_fn(|place| self.0.counts[place].load(Ordering::Relaxed))
    }
}

/// The first bucket whose bound is not below `us`.
pub fn bucket_of(us: u64) -> usize {
    let doublings = us.saturating_sub(1) / FIRST_BUCKET_US;
    (doublings.bit_width() as usize).min(BUCKETS - 1)
}

impl EncodeMetric for Histogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> Result<(), fmt::Error> {
        let mut buckets = [(f64::INFINITY, 0); BUCKETS];
        let mut total = 0;
        for (place, bucket) in buckets.iter_mut().enumerate() {
            let count = self.0.counts[place].load(Ordering::Relaxed);
            total += count;
            let bound = (FIRST_BUCKET_US << place) as f64 / 1e6;
            *bucket = (if place == BUCKETS - 1 { f64::INFINITY } else { bound }, count);
        }
        let sum = self.0.sum_us.load(Ordering::Relaxed) as f64 / 1e6;
        encoder.encode_histogram::<NoLabelSet>(sum, total, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_fall_into_the_bucket_that_bounds_them() {
        for (us, bucket) in [
            (0, 0),
            (1, 0),
            (64, 0),
            (65, 1),
            (128, 1),
            (129, 2),
            (256, 2),
            (257, 3),
            (u64::MAX, BUCKETS - 1),
        ] {
            assert_eq!(bucket_of(us), bucket, "{us}");
        }
    }

    #[test]
    fn source_is_scraped_until_it_is_dropped() {
        fn write(source: &AtomicU64, page: &mut Page<'_>) -> fmt::Result {
            let value = source.load(Ordering::Relaxed);
            page.counter("a", "A", value)?;
            page.gauge("b", "B", value)?;
            page.gauges("c", "C", [([("of", "x")], 0.5_f64)])
        }
        let metrics = Metrics::default();
        let source = Arc::new(AtomicU64::new(7));
        metrics.gather(&source, write);
        let lines = ["vltava_a_total 7\n", "vltava_b 7\n", "vltava_c{of=\"x\"} 0.5\n"];
        assert_eq!(lines.map(|line| metrics.encode().contains(line)), [true; 3]);
        drop(source);
        assert_eq!(lines.map(|line| metrics.encode().contains(line)), [false; 3]);
    }

    #[test]
    fn metrics_page_shows_the_counts() {
        let metrics = Metrics::new(|key| (key == 1).then_some("Fetch"));
        metrics.api(1).on_response(Duration::from_micros(100));
        metrics.api(1).error(ErrorCode::OffsetOutOfRange);
        metrics.api(1).error(ErrorCode::None);
        metrics.flush.duration.observe(Duration::from_millis(3));
        let page = metrics.encode();
        for line in [
            "vltava_requests_total{api=\"Fetch\"} 1",
            "vltava_request_errors_total{api=\"Fetch\",error=\"OFFSET_OUT_OF_RANGE\"} 1",
            "vltava_request_duration_seconds_bucket{le=\"0.000064\",api=\"Fetch\"} 0",
            "vltava_request_duration_seconds_bucket{le=\"+Inf\",api=\"Fetch\"} 1",
            "vltava_flush_duration_seconds_count 1",
            "vltava_connections_open 0",
        ] {
            assert!(page.contains(line), "{line} not in\n{page}");
        }
    }
}
