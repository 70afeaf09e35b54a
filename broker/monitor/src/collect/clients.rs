//! The clients that are connected, and the topics that they write to. Kafka's own tools cannot show
//! producers.

use vltava_access::Node;
use vltava_base::telemetry::metrics::clients::{ClientCounts, ClientProfile, RejectedRecords};
use vltava_findings::stats::{ClientStats, RejectedWrites, WrongTimestamps};
use vltava_protocol::ids::Timestamp;

use super::formats::Formats;
use super::samples::{Sample, Window};

/// A topic is listed for this long after a client has written to it.
const WRITES_MS: i64 = 10 * 60_000;
/// Rejected records are reported for this long, so that a producer that fails now and then is one finding.
const REJECTED_MS: i64 = 10 * 60_000;
/// Timestamps are wrong if they are off by more than this.
const CLOCK_ERROR_MS: i64 = 60_000;
/// New connections are counted over at least this time.
const CONNECTS_MS_MIN: i64 = 30_000;
/// Clients that are listed.
pub const CLIENTS_MAX: usize = 50;

/// The clients that are connected to this node, were in the last minute, or had records rejected: those
/// with rejections first, then the busiest.
pub(super) fn stats(node: &Node, window: &Window, formats: &mut Formats) -> Vec<ClientStats> {
    let now = node.clock.steady();
    let increase = |client_id: &str, of: fn(&ClientCounts) -> u64| {
        let count = |sample: &Sample| sample.clients.get(client_id).map(of);
        let (now, before) = (count(&window.now), count(&window.before));
        now.unwrap_or(0).saturating_sub(before.or(now).unwrap_or(0))
    };
    let is_active = |id: &str, count| count > 0 || increase(id, |it| it.connections) > 0;
    let known = node.metrics.clients.known().into_iter();
    let known = known.map(|(id, count, traffic)| (id, count, traffic.profile()));
    // A producer often exits after a rejection, before any sample has seen it.
    let is_rejected = |profile: &ClientProfile| {
        profile.rejected.as_ref().is_some_and(|it| now.0 - it.last.0 < REJECTED_MS)
    };
    let connected: Vec<_> = known
        .filter(|(id, count, profile)| is_active(id, *count) || is_rejected(profile))
        .collect();
    formats.update(node, connected.iter().map(|(id, _, profile)| (&**id, profile)));
    let stats = |(client_id, connections, profile): (String, usize, ClientProfile)| {
        let recent = profile.writes.iter().filter(|it| now.0 - it.last.0 < WRITES_MS);
        ClientStats {
            bytes_in_per_s: window.per_s(increase(&client_id, |it| it.bytes_in)),
            bytes_out_per_s: window.per_s(increase(&client_id, |it| it.bytes_out)),
            // Each client opens some at its start.
            connects_per_s: if window.ms() < CONNECTS_MS_MIN {
                0.0
            } else {
                window.per_s(increase(&client_id, |it| it.connections))
            },
            connections: connections as u64,
            writes: recent.map(|it| it.topic.to_string()).collect(),
            non_json: formats.non_json(&client_id, &profile, now),
            wrong_timestamps: wrong_timestamps(&profile, now),
            rejected: profile.rejected.and_then(|it| recent_rejection(it, now)),
            denied: profile.denied.and_then(|it| recent_rejection(it, now)),
            software: profile.software,
            address: profile.address,
            user: profile.user,
            client_id,
        }
    };
    let mut clients: Vec<_> = connected.into_iter().map(stats).collect();
    clients.sort_unstable_by(|a, b| {
        let traffic = |it: &ClientStats| it.bytes_in_per_s + it.bytes_out_per_s;
        let by_rejection = b.rejected.is_some().cmp(&a.rejected.is_some());
        by_rejection
            .then(traffic(b).total_cmp(&traffic(a)))
            .then_with(|| a.client_id.cmp(&b.client_id))
    });
    clients.truncate(CLIENTS_MAX);
    clients
}

fn recent_rejection(rejected: RejectedRecords, now: Timestamp) -> Option<RejectedWrites> {
    let RejectedRecords { user, topic, code, reason, batches, last, ahead_ms } = rejected;
    let writes = RejectedWrites { user, topic, code: code.code(), reason, batches, ahead_ms };
    (now.0 - last.0 < REJECTED_MS).then_some(writes)
}

fn wrong_timestamps(profile: &ClientProfile, now: Timestamp) -> Option<WrongTimestamps> {
    let recent = profile.writes.iter().filter(|it| now.0 - it.last.0 < REJECTED_MS);
    let wrong = recent.filter_map(|it| {
        let age_ms = it.steady_age_ms()?;
        let are_seconds = it.are_seconds;
        let is_wrong = are_seconds || age_ms.abs() > CLOCK_ERROR_MS;
        is_wrong.then(|| WrongTimestamps { topic: it.topic.to_string(), age_ms, are_seconds })
    });
    wrong.max_by_key(|it| (it.are_seconds, it.age_ms.abs()))
}
