//! Clients that write something else than JSON to a topic of JSON. Their consumers fail at such records.
//!
//! Each look judges a few of the newest records of each client. The request path only notes where they are
//! (`metrics/written.rs`).

use std::collections::HashMap;

use serde::de::IgnoredAny;
use vltava_coordinator::replay::payload;
use vltava_findings::stats::{NonJsonRecords, RecordPosition, rounded};
use vltava_node::Node;
use vltava_node::partition::Partition;
use vltava_node::telemetry::metrics::clients::ClientProfile;
use vltava_node::telemetry::metrics::written::WrittenTopic;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicName};
use vltava_protocol::record::batch::split_batches;
use vltava_protocol::record::record::Records;

/// Batches that are judged in a look, records of each, and the largest value.
const BATCHES_MAX: usize = 50;
const RECORDS_MAX: usize = 20;
const VALUE_BYTES_MAX: usize = 64 << 10;
/// The format of a topic is known after so many records.
const RECORDS_MIN: u32 = 100;
/// Older records of a client count half.
const MEMORY: u32 = 1_000;
/// How much older records of a topic count with each look.
const FADING: f64 = 0.98;
/// Reported for this long after the last one.
const EXPIRY_MS: i64 = 5 * 60_000;

/// See the module.
#[derive(Default)]
pub(super) struct Formats {
    topics: HashMap<TopicName, TopicFormat>,
    clients: HashMap<(String, TopicName), ClientFormat>,
}

/// Judged records.
#[derive(Clone, Copy, Default)]
struct Counts {
    json: u32,
    other: u32,
}

/// Records by format, extrapolated from those that were judged. Older ones count less.
#[derive(Default)]
struct TopicFormat {
    json: f64,
    other: f64,
    judged: u32,
    is_json: bool,
}

#[derive(Default)]
struct ClientFormat {
    counts: Counts,
    /// The newest batch that was judged, by the steady clock.
    judged: Timestamp,
    /// The number of records that it had written then.
    records: u64,
    non_json: Option<Foreign>,
}

/// Records that are no JSON.
struct Foreign {
    first: Timestamp,
    last: Timestamp,
    /// The last one.
    partition: PartitionIndex,
    offset: Offset,
}

impl Counts {
    fn add(&mut self, is_json: bool) {
        let count = if is_json { &mut self.json } else { &mut self.other };
        *count += 1;
        if self.all() > MEMORY {
            *self = Self { json: self.json / 2, other: self.other / 2 };
        }
    }

    fn all(self) -> u32 {
        self.json + self.other
    }
}

impl TopicFormat {
    /// Adds judged records, each of which stands for `weight`.
    fn add(&mut self, is_json: bool, weight: f64) {
        *(if is_json { &mut self.json } else { &mut self.other }) += weight;
        self.judged += 1;
        // A client that begins to write something else does not change what the topic was made for.
        if self.judged >= RECORDS_MIN && self.json >= 9.0 * self.other {
            self.is_json = true;
        } else if self.other > 4.0 * self.json {
            self.is_json = false;
        }
    }

    fn faded(self) -> Self {
        Self { json: self.json * FADING, other: self.other * FADING, ..self }
    }
}

impl Formats {
    /// Judges the newest records of these clients. Reads files.
    pub(super) fn update<'a>(
        &mut self,
        node: &Node,
        clients: impl Iterator<Item = (&'a str, &'a ClientProfile)>,
    ) {
        let mut before = std::mem::take(self);
        let mut left = BATCHES_MAX;
        for (client, profile) in clients {
            for written in &profile.writes {
                let key = (client.to_owned(), written.topic.clone());
                let mut format = before.clients.remove(&key).unwrap_or_default();
                let new = written.records.saturating_sub(format.records);
                format.records = written.records;
                let judged = format.judge_new(node, written, &mut left);
                let weight = new.max(1) as f64 / judged.len().max(1) as f64;
                let topic = self.topics.entry(written.topic.clone()).or_insert_with(|| {
                    before.topics.remove(&written.topic).unwrap_or_default().faded()
                });
                for is_json in judged {
                    topic.add(is_json, weight);
                }
                self.clients.insert(key, format);
            }
        }
    }

    /// The records of a client that do not fit their topic.
    pub(super) fn non_json(
        &self,
        client: &str,
        profile: &ClientProfile,
        now: Timestamp,
    ) -> Option<NonJsonRecords> {
        profile.writes.iter().find_map(|written| {
            let topic = &written.topic;
            let format = self.clients.get(&(client.to_owned(), topic.clone()))?;
            let non_json = format.non_json.as_ref()?;
            let is_reported =
                self.topics.get(topic)?.is_json && now.0 - non_json.last.0 < EXPIRY_MS;
            is_reported.then(|| NonJsonRecords {
                share: rounded(
                    f64::from(format.counts.other) / f64::from(format.counts.all().max(1)),
                ),
                since_ms: now.0 - non_json.first.0,
                example: RecordPosition {
                    topic: topic.to_string(),
                    partition: non_json.partition.0,
                    offset: non_json.offset.0,
                },
            })
        })
    }
}

impl ClientFormat {
    /// Judges the batches that are new, up to `left`. Returns which of their records are JSON.
    fn judge_new(&mut self, node: &Node, written: &WrittenTopic, left: &mut usize) -> Vec<bool> {
        let mut all = Vec::new();
        let since = self.judged;
        let new = written.places.iter().filter(|(at, ..)| *at > since);
        for &(at, index, offset) in new.take(*left) {
            *left -= 1;
            let partition = node.partitions.get(&written.topic, index);
            let judged = partition.and_then(|partition| judge(&partition, offset));
            for (offset, is_json) in judged.into_iter().flatten() {
                self.add(is_json, at, (index, offset));
                all.push(is_json);
            }
            self.judged = at;
        }
        all
    }

    fn add(&mut self, is_json: bool, at: Timestamp, (partition, offset): (PartitionIndex, Offset)) {
        self.counts.add(is_json);
        if !is_json {
            let before = self.non_json.take().filter(|it| at.0 - it.last.0 < EXPIRY_MS);
            let first = before.map_or(at, |it| it.first);
            self.non_json = Some(Foreign { first, last: at, partition, offset });
        }
    }
}

/// Judges the first records of the batch at `offset`, as far as they can be.
fn judge(partition: &Partition, offset: Offset) -> Option<Vec<(Offset, bool)>> {
    let view = partition.view();
    let slice = view.read(offset, view.high_watermark, 1, true).ok()?.into_iter().next()?;
    let bytes = slice.read_once().ok()?;
    let (header, batch) = split_batches(&bytes).next()?.ok()?;
    let mut inflated = Vec::new();
    let records = Records::new(payload(&header, &batch, &mut inflated).ok()?, header.record_count);
    let judged = records.flatten().take(RECORDS_MAX).filter_map(|record| {
        let is_json = is_json(record.value?)?;
        Some((header.base_offset + i64::from(record.offset_delta), is_json))
    });
    Some(judged.collect())
}

/// `None` for what says nothing, such as a number: it could be text, too.
fn is_json(value: &[u8]) -> Option<bool> {
    if value.is_empty() || value.len() > VALUE_BYTES_MAX {
        return None;
    }
    let text = std::str::from_utf8(value);
    let is_whole = text.is_ok_and(|text| serde_json::from_str::<IgnoredAny>(text).is_ok());
    let is_structure =
        value.trim_ascii_start().starts_with(b"{") || value.trim_ascii_start().starts_with(b"[");
    if is_whole && !is_structure { None } else { Some(is_whole) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_structures_are_surely_json() {
        for (value, judged) in [
            (r#"{"id": 7}"#, Some(true)),
            (" [1]\n", Some(true)),
            (r#"{"id": 7"#, Some(false)),
            ("7", None),
            ("id=7", Some(false)),
            ("", None),
        ] {
            assert_eq!(is_json(value.as_bytes()), judged, "{value}");
        }
    }

    #[test]
    fn a_topic_of_json_stays_one_when_another_client_begins() {
        let mut topic = TopicFormat::default();
        let mut add = |is_json: &[bool], times| {
            (0..times).for_each(|_| is_json.iter().for_each(|it| topic.add(*it, 1.0)));
            topic.is_json
        };
        assert!(!add(&[true], 50), "not enough");
        assert!(add(&[true], 50));
        assert!(add(&[true, false], 2_000));
        assert!(!add(&[false], 10_000));
        assert!(!add(&[true, false], 2_000));
    }
}
