//! Traces and metrics for a collector of OpenTelemetry, in builds with the feature `otlp`.
//!
//! It is configured with OpenTelemetry's own variables: `OTEL_EXPORTER_OTLP_ENDPOINT`,
//! `OTEL_EXPORTER_OTLP_HEADERS`, `OTEL_SERVICE_NAME` and `OTEL_METRIC_EXPORT_INTERVAL`. Without an endpoint,
//! it does nothing. The protocol is `http/protobuf`.
//!
//! The metrics are those of `/metrics`. The spans are requests of Kafka clients. If the records of a Produce
//! have a header `traceparent` (W3C Trace Context), as instrumented clients add it, then the span is part of
//! the trace that it names.
//!
//! A broker serves more requests than a collector can take, so only 50 per second are sampled, and as many
//! batches are searched for a header.

use std::collections::BTreeSet;
use std::env;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use hyper::Uri;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::metrics::v1::MetricsData;
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span, TracesData};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use prost::Message;
use rand::RngExt;
use vltava_client::http::outbound::{self, TIMEOUT};
use vltava_protocol::api::ApiKey;
use vltava_protocol::ids::{NodeId, Timestamp, TopicPartition};
use vltava_protocol::record::validate::Validated;

use super::failures::Failures;
use super::metrics::Metrics;
use crate::clock::Clock;
use crate::supervisor::Supervisor;

mod metrics;

/// Spans a second. Those of producers with a trace context have their own share.
const SPANS_MAX: u64 = 50;
/// Spans that wait for the next message.
const WAITING_MAX: usize = 4_096;
const SEND_EVERY: Duration = Duration::from_secs(5);
const METRICS_EVERY: Duration = Duration::from_mins(1);
/// The broker waits this long for the last message.
const END_WITHIN: Duration = Duration::from_secs(2);
const METRICS_EVERY_MIN: Duration = Duration::from_secs(1);
/// The name of the export among the [`Failures`].
const EXPORT: &str = "export to the OpenTelemetry collector";
/// The header with a trace context.
const TRACE_PARENT: &[u8] = b"traceparent";

/// Exports traces and metrics to an OpenTelemetry collector; does nothing without an endpoint.
#[derive(Clone, Debug, Default)]
pub struct Otlp(Option<Arc<Spans>>);

#[derive(Debug)]
struct Spans {
    clock: Arc<Clock>,
    /// `None` after the end.
    queue: Mutex<Option<SyncSender<Span>>>,
    has_ended: Mutex<Receiver<()>>,
    requests: PerSecond,
    searches: PerSecond,
}

/// A request, and how long it took.
#[derive(Clone, Copy, Debug)]
pub struct CompletedRequest<'a> {
    pub api: ApiKey,
    pub client_id: &'a str,
    pub address: IpAddr,
    pub took: Duration,
    pub parent: Option<&'a TraceParent>,
}

/// The trace of a producer, and the topic that it writes to.
#[derive(Clone, Debug)]
pub struct TraceParent {
    trace_id: [u8; 16],
    span_id: [u8; 8],
    topic: String,
}

impl Otlp {
    /// Starts a thread that sends, if an endpoint is configured.
    pub fn start(
        node: NodeId,
        metrics: &Arc<Metrics>,
        clock: &Arc<Clock>,
        failures: &Arc<Failures>,
        supervisor: &Supervisor,
    ) -> Self {
        let Some(endpoint) = endpoint(failures) else { return Self::default() };
        let (queue, spans) = sync_channel(WAITING_MAX);
        let mut exporter = Exporter::new(endpoint, node, metrics, clock, failures);
        let thread = std::thread::Builder::new().name("otlp".to_owned());
        let (ended, has_ended) = sync_channel(1);
        let watchdog = supervisor.watch(EXPORT);
        let run = move || {
            while watchdog.survive(|| exporter.run(&spans)).is_none() && !watchdog.is_stopped() {
                std::thread::sleep(SEND_EVERY);
            }
            let _ = ended.send(());
        };
        if let Err(error) = thread.spawn(run) {
            tracing::error!(%error, "cannot start the OpenTelemetry thread; export is disabled");
            failures.note_final(EXPORT);
            return Self::default();
        }
        let requests = PerSecond::default();
        let searches = PerSecond::default();
        let queue = Mutex::new(Some(queue));
        let has_ended = Mutex::new(has_ended);
        let clock = Arc::clone(clock);
        Self(Some(Arc::new(Spans { clock, queue, has_ended, requests, searches })))
    }

    /// Sends what is left, and waits for it. Blocks.
    pub fn stop(&self) {
        let Some(spans) = &self.0 else { return };
        drop(spans.queue.lock().take());
        if spans.has_ended.lock().recv_timeout(END_WITHIN).is_err() {
            tracing::warn!("cannot export the final traces and metrics: the collector timed out");
        }
    }

    /// The trace context of a batch that was written, if it is to be searched and has one.
    pub fn trace_parent(&self, tp: &TopicPartition, written: &Validated) -> Option<TraceParent> {
        let spans = self.0.as_ref()?;
        if !spans.searches.takes(SPANS_MAX, spans.clock.steady()) {
            return None;
        }
        let (trace_id, span_id) = trace_context(written)?;
        Some(TraceParent { trace_id, span_id, topic: tp.topic.to_string() })
    }

    /// Notes a request that gets its response now.
    pub fn on_response(&self, request: &CompletedRequest<'_>) {
        let Some(spans) = &self.0 else { return };
        let CompletedRequest { api, client_id, address, took, parent } = *request;
        if parent.is_none() && !spans.requests.takes(SPANS_MAX, spans.clock.steady()) {
            return;
        }
        let end = nanos(spans.clock.now());
        let took = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let api = format!("{api:?}");
        let mut random = rand::rng();
        let mut attributes = vec![
            text("messaging.system", "kafka"),
            text("messaging.client.id", client_id),
            text("client.address", &address.to_string()),
        ];
        attributes.extend(parent.map(|it| text("messaging.destination.name", &it.topic)));
        let span = Span {
            trace_id: parent.map_or_else(|| random.random(), |it| it.trace_id).to_vec(),
            span_id: random.random::<[u8; 8]>().to_vec(),
            parent_span_id: parent.map_or_else(Vec::new, |it| it.span_id.to_vec()),
            name: parent.map_or_else(|| api.clone(), |it| format!("{api} {}", it.topic)),
            kind: SpanKind::Server.into(),
            start_time_unix_nano: end.saturating_sub(took),
            end_time_unix_nano: end,
            attributes,
            ..Span::default()
        };
        if let Some(queue) = &*spans.queue.lock() {
            // If the collector is slow, some are missing.
            let _ = queue.try_send(span);
        }
    }
}

/// The configured address, if it is one.
fn endpoint(failures: &Failures) -> Option<String> {
    let endpoint = env::var("OTEL_EXPORTER_OTLP_ENDPOINT").ok().filter(|it| !it.is_empty())?;
    let is_url = ["http://", "https://"].iter().any(|scheme| endpoint.starts_with(scheme));
    if !is_url || endpoint.parse::<Uri>().is_err() {
        // It may have a password.
        tracing::error!(
            "OTEL_EXPORTER_OTLP_ENDPOINT must be a URL like http://127.0.0.1:4318; export is \
             disabled"
        );
        failures.note_final(EXPORT);
        return None;
    }
    Some(endpoint.trim_end_matches('/').to_owned())
}

/// The time between two messages with metrics.
fn metrics_every() -> Duration {
    let Ok(interval) = env::var("OTEL_METRIC_EXPORT_INTERVAL") else { return METRICS_EVERY };
    let Ok(ms) = interval.parse() else {
        tracing::error!(%interval, "OTEL_METRIC_EXPORT_INTERVAL must be a number of milliseconds");
        return METRICS_EVERY;
    };
    Duration::from_millis(ms).max(METRICS_EVERY_MIN)
}

/// Pairs such as `Authorization=Basic%20dXNlcg`, separated by commas.
fn headers(text: &str) -> Vec<(String, String)> {
    let header = |pair: &str| {
        let (name, value) = pair.split_once('=')?;
        let value = percent_decode_str(value.trim()).decode_utf8().ok()?;
        Some((name.trim().to_owned(), value.into_owned()))
    };
    text.split(',').filter_map(header).collect()
}

/// The trace context of the first record.
fn trace_context(Validated { header, batch, .. }: &Validated) -> Option<([u8; 16], [u8; 8])> {
    let mut inflated = Vec::new();
    let record = header.records(batch, &mut inflated).ok()?.next()?.ok()?;
    let context = record.headers.into_iter().find(|header| header.key == TRACE_PARENT)?;
    parse(context.value?)
}

/// Ids of the trace and of the span, if the trace is recorded: `00-TRACE-SPAN-01`.
fn parse(context: &[u8]) -> Option<([u8; 16], [u8; 8])> {
    let parts: Vec<&str> = std::str::from_utf8(context).ok()?.split('-').collect();
    let [version, trace, span, flags, ..] = parts[..] else { return None };
    // The parser of numbers takes signs, too.
    let is_hex = parts.iter().all(|part| part.bytes().all(|byte| byte.is_ascii_hexdigit()));
    if !is_hex || version == "ff" {
        return None;
    }
    let is_recorded = u8::from_str_radix(flags, 16).ok()? & 1 == 1;
    let trace = u128::from_str_radix(trace, 16).ok().filter(|_| trace.len() == 32)?;
    let span = u64::from_str_radix(span, 16).ok().filter(|_| span.len() == 16)?;
    (is_recorded && trace > 0 && span > 0).then(|| (trace.to_be_bytes(), span.to_be_bytes()))
}

/// Counts the samples of the current second.
#[derive(Debug, Default)]
struct PerSecond(AtomicU64);

impl PerSecond {
    fn takes(&self, most: u64, now: Timestamp) -> bool {
        let second = now.0.unsigned_abs() / 1_000;
        // Twelve bits are the count. A race takes one too many at worst.
        let taken = self.0.load(Ordering::Relaxed);
        let count = if taken >> 12 == second { taken & 0xfff } else { 0 };
        if count < most {
            self.0.store(second << 12 | (count + 1), Ordering::Relaxed);
        }
        count < most
    }
}

fn nanos(time: Timestamp) -> u64 {
    time.0.unsigned_abs() * 1_000_000
}

fn text(key: &str, value: &str) -> KeyValue {
    let value = Some(AnyValue { value: Some(Value::StringValue(value.to_owned())) });
    KeyValue { key: key.to_owned(), value, ..KeyValue::default() }
}

/// Exports the collected data.
struct Exporter {
    metrics: Arc<Metrics>,
    clock: Arc<Clock>,
    endpoint: String,
    headers: Vec<(String, String)>,
    resource: Resource,
    metrics_every: Duration,
    /// The kinds of data whose last export failed.
    failed: BTreeSet<&'static str>,
    failures: Arc<Failures>,
}

impl Exporter {
    fn new(
        endpoint: String,
        node: NodeId,
        metrics: &Arc<Metrics>,
        clock: &Arc<Clock>,
        failures: &Arc<Failures>,
    ) -> Self {
        let service = env::var("OTEL_SERVICE_NAME").unwrap_or_else(|_| "vltava".to_owned());
        let attributes = vec![
            text("service.name", &service),
            text("service.version", env!("CARGO_PKG_VERSION")),
            text("service.instance.id", &node.to_string()),
        ];
        Self {
            metrics: Arc::clone(metrics),
            clock: Arc::clone(clock),
            endpoint,
            headers: headers(&env::var("OTEL_EXPORTER_OTLP_HEADERS").unwrap_or_default()),
            resource: Resource { attributes, ..Resource::default() },
            metrics_every: metrics_every(),
            failed: BTreeSet::new(),
            failures: Arc::clone(failures),
        }
    }

    /// Ends with the broker.
    fn run(&mut self, queue: &Receiver<Span>) {
        let start = nanos(self.clock.now());
        let mut spans = Vec::new();
        let mut is_over = false;
        let mut metrics_at = Instant::now() + self.metrics_every.min(SEND_EVERY);
        while !is_over {
            let send_at = Instant::now() + SEND_EVERY.min(self.metrics_every);
            while spans.len() < WAITING_MAX && !is_over {
                match queue.recv_timeout(send_at.saturating_duration_since(Instant::now())) {
                    Ok(span) => spans.push(span),
                    Err(RecvTimeoutError::Timeout) => break,
                    Err(RecvTimeoutError::Disconnected) => is_over = true,
                }
            }
            if !spans.is_empty() {
                let spans = std::mem::take(&mut spans);
                let scope_spans =
                    vec![ScopeSpans { scope: Some(scope()), spans, ..ScopeSpans::default() }];
                let resource = Some(self.resource.clone());
                let spans = ResourceSpans { resource, scope_spans, ..ResourceSpans::default() };
                self.send("traces", &TracesData { resource_spans: vec![spans] });
            }
            if is_over || Instant::now() >= metrics_at {
                metrics_at = Instant::now() + self.metrics_every;
                let time = (start, nanos(self.clock.now()));
                let metrics = metrics::resource_metrics(&self.metrics, &self.resource, time);
                self.send("metrics", &MetricsData { resource_metrics: vec![metrics] });
            }
        }
    }

    /// Sends `traces` or `metrics`.
    fn send(&mut self, what: &'static str, message: &impl Message) {
        let url = format!("{}/v1/{what}", self.endpoint);
        let mut headers = vec![("content-type", "application/x-protobuf")];
        headers.extend(self.headers.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        let sent = match outbound::post(&url, &headers, message.encode_to_vec()) {
            Ok(status) if status.is_success() => Ok(()),
            Ok(status) => Err(format!("HTTP status {status}")),
            Err(error) => Err(error.to_string()),
        };
        if sent.is_err() {
            // The metrics may be sent one round late, after traces that have timed out.
            let interval = self.metrics_every + SEND_EVERY + TIMEOUT;
            self.failures.note(EXPORT, interval, Instant::now());
        }
        match sent {
            Err(error) if self.failed.insert(what) => {
                tracing::warn!(%error, "cannot export {what} to the OpenTelemetry collector");
            }
            Ok(()) if self.failed.remove(what) => {
                tracing::info!("exporting {what} to the OpenTelemetry collector again");
            }
            _ => {}
        }
    }
}

fn scope() -> InstrumentationScope {
    InstrumentationScope { name: "vltava".to_owned(), ..InstrumentationScope::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trace_context_is_read() {
        let context = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let (trace, span) = parse(context.as_bytes()).unwrap();
        assert_eq!((trace[0], trace[15], span[1]), (0x4b, 0x36, 0xf0));
        for wrong in [
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00",
            "00-4bf92f35-00f067aa0ba902b7-01",
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf9",
            "00-+bf92f3577b34da6a3ce929d0e0e4736-+0f067aa0ba902b7-+1",
            "ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "",
        ] {
            assert_eq!(parse(wrong.as_bytes()), None, "{wrong}");
        }
    }

    #[test]
    fn headers_are_decoded() {
        let read = headers("Authorization=Basic%20dXNlcjpwdw%3D%3D, x-a=1,");
        let expected = [("Authorization", "Basic dXNlcjpwdw=="), ("x-a", "1")];
        assert_eq!(read, expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }

    #[test]
    fn spans_per_second_are_limited() {
        let budget = PerSecond::default();
        let taken = |ms| (0..100).filter(|_| budget.takes(7, Timestamp(ms))).count();
        assert_eq!([5_000, 5_999, 6_000].map(taken), [7, 0, 7]);
    }
}
