//! Requests and bytes by client id. Clients choose their ids, so the number of ids with their
//! own counters is limited.
//!
//! At most [`CLIENTS_MAX`] ids have their own counters. A new id replaces the one with the least traffic
//! that has no connection any more, whose counts are added to `other`. If all ids have connections, the new
//! one counts as `other`, as do all connections before their login. So the sum of all counters is always that
//! of all clients. A connection looks up its counters once; after that, counting is an addition.
//!
//! In addition to its counters, each id has what no Kafka request returns about a producer: its software,
//! its address and the topics that it writes to.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::Timestamp;

use super::written::{EVERY_MS, WrittenBatch, WrittenTopic};
use super::{Metric, Page};

/// The maximum number of client ids with their own counters.
pub const CLIENTS_MAX: usize = 100;
/// The maximum length of an id in a label.
const ID_CHARS_MAX: usize = 100;
/// The maximum number of topics that are stored for an id.
const TOPICS_MAX: usize = 32;
/// The label of all others. No id can be the same, because brackets in ids are replaced.
const OTHER: &str = "[other]";

/// The counters of one client id, for all its connections.
#[derive(Debug, Default)]
pub struct ClientTraffic {
    connections: AtomicU64,
    /// Records that it has written.
    records: AtomicU64,
    requests: AtomicU64,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
    /// A fingerprint of the topic and the time interval of the last write that was recorded in the profile.
    /// Further writes with the same fingerprint skip the profile and its lock.
    last_fingerprint: AtomicU64,
    profile: Mutex<ClientProfile>,
}

/// The totals of a client's traffic.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientCounts {
    pub connections: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

/// Further information about a client.
#[derive(Clone, Debug, Default)]
pub struct ClientProfile {
    /// The user of the latest connection.
    pub user: String,
    /// Name and version of the software that connected last (KIP-511).
    pub software: String,
    /// The address of that connection, without the port.
    pub address: String,
    /// The topics that it writes to.
    pub writes: Vec<WrittenTopic>,
    /// The number of records that are counted in `writes`.
    records: u64,
    pub rejected: Option<RejectedRecords>,
    /// Records of a user who may not write them. Anybody can use this id, so these are kept apart from
    /// `rejected`, which they would otherwise displace.
    pub denied: Option<RejectedRecords>,
}

/// Records of a client that were rejected, for a reason that a retry does not change.
#[derive(Clone, Debug)]
pub struct RejectedRecords {
    /// The user who sent them.
    pub user: String,
    pub topic: String,
    pub code: ErrorCode,
    /// What was wrong with the last batch, for `INVALID_RECORD`. It may quote a record.
    pub reason: Option<String>,
    /// The number of batches in a row with this user, topic and error.
    pub batches: u64,
    /// When the last one arrived, by the steady clock.
    pub last: Timestamp,
    /// How far the newest timestamp of that one was ahead.
    pub ahead_ms: i64,
}

/// The counters of all clients.
#[derive(Debug, Default)]
pub struct ClientMetrics {
    known: Mutex<HashMap<Box<str>, Arc<ClientTraffic>>>,
    other: Arc<ClientTraffic>,
}

impl ClientTraffic {
    /// Counts a request frame.
    pub fn received(&self, bytes: usize) {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.bytes_in.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts a response frame.
    pub fn sent(&self, bytes: usize) {
        self.bytes_out.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Records that the client writes to a topic. Does not wait for the lock: if it is taken, a
    /// later write is recorded.
    pub fn wrote(&self, batch: WrittenBatch<'_>, now: Timestamp) {
        let new = u64::from(batch.records.unsigned_abs());
        let records = self.records.fetch_add(new, Ordering::Relaxed) + new;
        let topic = &batch.tp.topic;
        let interval = now.0 / EVERY_MS;
        // The address of the name stands for the topic, because hashing the name would cost more.
        let fingerprint = (topic.as_ptr() as u64).rotate_left(16) ^ interval.unsigned_abs();
        if self.last_fingerprint.load(Ordering::Relaxed) == fingerprint {
            return;
        }
        let Some(mut profile) = self.profile.try_lock() else { return };
        self.last_fingerprint.store(fingerprint, Ordering::Relaxed);
        // All records since the last recorded write are attributed to this topic. That estimate is good
        // enough, because most clients write to one topic, or to a few topics at similar rates.
        let since = records - std::mem::replace(&mut profile.records, records).min(records);
        let writes = &mut profile.writes;
        if let Some(known) = writes.iter_mut().find(|known| known.topic == *topic) {
            known.records += since;
            if now.0 - known.last.0 >= EVERY_MS {
                known.note(batch, now);
            }
            return;
        }
        if writes.len() >= TOPICS_MAX
            && let Some(oldest) = (0..writes.len()).min_by_key(|at| writes[*at].last)
        {
            writes.swap_remove(oldest);
        }
        writes.push(WrittenTopic::new(batch, now));
    }

    /// Records that the client's records were rejected.
    pub fn rejected(&self, mut new: RejectedRecords) {
        let mut profile = self.profile.lock();
        let is_denied = new.code == ErrorCode::TopicAuthorizationFailed;
        let last = if is_denied { &mut profile.denied } else { &mut profile.rejected };
        let is_same = |it: &RejectedRecords| {
            it.user == new.user && it.topic == new.topic && it.code == new.code
        };
        new.batches += last.take().filter(is_same).map_or(0, |it| it.batches);
        *last = Some(new);
    }

    /// Counts a new connection with this id, and records its user.
    pub fn connected(&self, user: &str) {
        self.connections.fetch_add(1, Ordering::Relaxed);
        user.clone_into(&mut self.profile.lock().user);
    }

    /// Records the software and the address of a connection.
    pub fn introduced(&self, software: String, address: String) {
        let mut profile = self.profile.lock();
        profile.software = software;
        profile.address = address;
    }

    pub fn profile(&self) -> ClientProfile {
        self.profile.lock().clone()
    }

    pub fn counts(&self) -> ClientCounts {
        ClientCounts {
            connections: self.connections.load(Ordering::Relaxed),
            bytes_in: self.bytes_in.load(Ordering::Relaxed),
            bytes_out: self.bytes_out.load(Ordering::Relaxed),
        }
    }

    fn bytes(&self) -> u64 {
        self.bytes_in.load(Ordering::Relaxed) + self.bytes_out.load(Ordering::Relaxed)
    }

    fn add(&self, gone: &Self) {
        for (sum, part) in [
            (&self.connections, &gone.connections),
            (&self.requests, &gone.requests),
            (&self.bytes_in, &gone.bytes_in),
            (&self.bytes_out, &gone.bytes_out),
        ] {
            sum.fetch_add(part.load(Ordering::Relaxed), Ordering::Relaxed);
        }
    }
}

impl ClientMetrics {
    /// Returns the known ids, each with its number of connections and its counters.
    pub fn known(&self) -> Vec<(String, usize, Arc<ClientTraffic>)> {
        let known = self.known.lock();
        // All other references to the counters are those of connections.
        let known = known.iter().map(|(id, traffic)| {
            (id.to_string(), Arc::strong_count(traffic) - 1, Arc::clone(traffic))
        });
        known.collect()
    }

    /// Returns the counters of all connections that have none of their own.
    pub fn other(&self) -> Arc<ClientTraffic> {
        Arc::clone(&self.other)
    }

    /// Returns the counters for a connection of this client.
    pub fn of(&self, client_id: &str) -> Arc<ClientTraffic> {
        let id = label(client_id);
        let mut known = self.known.lock();
        if let Some(traffic) = known.get(&id) {
            return Arc::clone(traffic);
        }
        if known.len() >= CLIENTS_MAX {
            // The counters of an id without connections have no reference except in this table.
            let idle = known.iter().filter(|(_, traffic)| Arc::strong_count(traffic) == 1);
            let least = idle.min_by_key(|(_, traffic)| traffic.bytes()).map(|(id, _)| id.clone());
            let Some(gone) = least.and_then(|id| known.remove(&id)) else {
                return Arc::clone(&self.other);
            };
            self.other.add(&gone);
        }
        let traffic = Arc::new(ClientTraffic::default());
        known.insert(id, Arc::clone(&traffic));
        assert!(known.len() <= CLIENTS_MAX, "a new client id replaced an older one");
        traffic
    }
}

/// Converts an id to a label: short, and without characters that could break the page.
fn label(client_id: &str) -> Box<str> {
    let shown = |c: char| if c.is_ascii_alphanumeric() || "-_.:/@ ".contains(c) { c } else { '_' };
    client_id.chars().take(ID_CHARS_MAX).map(shown).collect::<String>().into()
}

const COUNTERS: &[Metric<ClientTraffic>] = &[
    ("client_requests", "Requests of a client id", |it| it.requests.load(Ordering::Relaxed)),
    ("client_bytes_in", "Bytes of the requests of a client id", |it| {
        it.bytes_in.load(Ordering::Relaxed)
    }),
    ("client_bytes_out", "Bytes of the responses to a client id", |it| {
        it.bytes_out.load(Ordering::Relaxed)
    }),
];

pub(super) fn write(metrics: &ClientMetrics, page: &mut Page<'_>) -> fmt::Result {
    let known = metrics.known.lock();
    let mut clients: Vec<(&str, &ClientTraffic)> =
        known.iter().map(|(id, traffic)| (&**id, &**traffic)).collect();
    clients.sort_unstable_by_key(|(id, _)| *id);
    clients.push((OTHER, &metrics.other));
    for (name, help, value) in COUNTERS {
        let samples = clients.iter().map(|(id, traffic)| ([("client_id", *id)], value(traffic)));
        page.counters(name, help, samples)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text;
    use prometheus_client::registry::Registry;
    use vltava_protocol::ids::{Offset, PartitionIndex, TopicName, TopicPartition};

    use super::*;

    fn page(clients: &Arc<ClientMetrics>) -> String {
        let mut registry = Registry::default();
        registry.register_collector(super::super::page::collector(clients, write));
        let mut page = String::new();
        text::encode(&mut page, &registry).unwrap();
        page
    }

    #[test]
    fn connections_of_one_client_id_share_counters() {
        let clients = Arc::new(ClientMetrics::default());
        clients.of("a").received(10);
        clients.of("a").received(20);
        clients.of("a").sent(5);
        let page = page(&clients);
        assert!(page.contains("client_requests_total{client_id=\"a\"} 2\n"), "{page}");
        assert!(page.contains("client_bytes_in_total{client_id=\"a\"} 30\n"), "{page}");
        assert!(page.contains("client_bytes_out_total{client_id=\"a\"} 5\n"), "{page}");
    }

    #[test]
    fn series_are_bounded_and_totals_are_kept() {
        let clients = Arc::new(ClientMetrics::default());
        let held = clients.of("held");
        for at in 0..10 * CLIENTS_MAX {
            clients.of(&format!("client-{at}")).received(1);
        }
        held.received(1);
        let page = page(&clients);
        let rows = |name: &str| page.lines().filter(|line| line.starts_with(name)).count();
        assert_eq!(rows("client_requests_total"), CLIENTS_MAX + 1);
        assert!(page.contains("client_requests_total{client_id=\"held\"} 1\n"), "{page}");
        let others = 9 * CLIENTS_MAX + 1;
        let other = format!("client_requests_total{{client_id=\"[other]\"}} {others}\n");
        assert!(page.contains(&other), "{page}");
    }

    #[test]
    fn new_id_counts_as_other_when_the_table_is_full() {
        let clients = ClientMetrics::default();
        let held: Vec<_> = (0..CLIENTS_MAX).map(|at| clients.of(&at.to_string())).collect();
        clients.of("new").received(1);
        assert_eq!(clients.other.requests.load(Ordering::Relaxed), 1);
        drop(held);
        clients.of("new").received(1);
        assert_eq!(clients.other.requests.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn the_topics_that_a_client_writes_to_are_known_and_bounded() {
        let clients = ClientMetrics::default();
        let traffic = clients.of("shop");
        let write = |topic: &str, second: i64| {
            let (topic, partition) = (TopicName::new(topic), PartitionIndex(0));
            let tp = TopicPartition { topic, partition };
            let batch = WrittenBatch {
                tp: &tp,
                offset: Offset(second),
                records: 1,
                timestamp: None,
                now: Timestamp(0),
            };
            traffic.wrote(batch, Timestamp(second * 1_000));
        };
        let known = || {
            let writes = traffic.profile().writes.into_iter();
            writes.map(|it| (it.topic.to_string(), it.places.len())).collect::<Vec<_>>()
        };
        for second in [1, 1, 5] {
            write("first", second);
        }
        assert_eq!(known(), [("first".to_owned(), 2)]);
        for topic in 0..3 * TOPICS_MAX {
            write(&format!("t{topic}"), 2);
        }
        assert_eq!(known().len(), TOPICS_MAX);
        assert!(known().contains(&("first".to_owned(), 2)), "the newest stays");
        assert_eq!(clients.known()[0].1, 1, "one connection");
    }

    #[test]
    fn an_id_cannot_break_the_page() {
        assert_eq!(&*label("a\"} 1\n# [other]\\"), "a__ 1__ _other__");
        assert_eq!(label(&"ä".repeat(1000)).len(), ID_CHARS_MAX);
    }
}
