//! Detects clients that write records that are not JSON to a topic whose other records are. Consumers fail
//! at such records. Values that name a schema do not count: consumers ask the registry what they are.
//!
//! Each sample classifies a few of the newest records of each client. The request path only records their
//! positions (`vltava_base::telemetry::metrics::written`).

use std::collections::HashMap;

use serde::de::IgnoredAny;
use vltava_access::Node;
use vltava_access::schema_decoder::{Encoded, Side};
use vltava_base::telemetry::metrics::clients::ClientProfile;
use vltava_base::telemetry::metrics::written::WrittenTopic;
use vltava_findings::stats::{NonJsonRecords, RecordPosition, rounded};
use vltava_node::partition::PartitionReader;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicName};
use vltava_protocol::record::record::Record;
use vltava_storage::scan::Inflater;

/// Batches that are classified in one sample, records of each, and the largest value.
const BATCHES_MAX: usize = 50;
const RECORDS_MAX: usize = 20;
const VALUE_BYTES_MAX: usize = 64 << 10;
/// The format of a topic is known after so many records.
const RECORDS_MIN: u32 = 100;
/// After so many records of a client, its counts are halved, so that older records count less.
const HALVING_RECORDS: u32 = 1_000;
/// The factor by which the counts of a topic shrink with each sample.
const DECAY: f64 = 0.98;
/// Reported for this long after the last one.
const EXPIRY_MS: i64 = 5 * 60_000;

/// The format of each topic, and how well the records of each client match it.
#[derive(Default)]
pub(super) struct Formats {
    topics: HashMap<TopicName, TopicFormat>,
    clients: HashMap<(String, TopicName), ClientFormat>,
}

/// Classified records.
#[derive(Clone, Copy, Default)]
struct Counts {
    json: u32,
    other: u32,
}

/// Records by format, extrapolated from those that were classified. Older ones count less.
#[derive(Default)]
struct TopicFormat {
    json: f64,
    other: f64,
    classified: u32,
    is_json: bool,
}

#[derive(Default)]
struct ClientFormat {
    counts: Counts,
    /// The newest batch that was classified, by the steady clock.
    classified: Timestamp,
    /// The number of records that it had written then.
    records: u64,
    non_json: Option<NonJson>,
}

/// Records that are not JSON.
struct NonJson {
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
        if self.all() > HALVING_RECORDS {
            *self = Self { json: self.json / 2, other: self.other / 2 };
        }
    }

    fn all(self) -> u32 {
        self.json + self.other
    }
}

impl TopicFormat {
    /// Adds classified records, each of which stands for `weight`.
    fn add(&mut self, is_json: bool, weight: f64) {
        *(if is_json { &mut self.json } else { &mut self.other }) += weight;
        self.classified += 1;
        // A client that begins to write something else does not change what the topic was made for.
        if self.classified >= RECORDS_MIN && self.json >= 9.0 * self.other {
            self.is_json = true;
        } else if self.other > 4.0 * self.json {
            self.is_json = false;
        }
    }

    fn decayed(self) -> Self {
        Self { json: self.json * DECAY, other: self.other * DECAY, ..self }
    }
}

impl Formats {
    /// Classifies the newest records of these clients. Reads files.
    pub(super) fn update<'a>(
        &mut self,
        node: &Node,
        clients: impl Iterator<Item = (&'a str, &'a ClientProfile)>,
    ) {
        let mut before = std::mem::take(self);
        let mut budget = BATCHES_MAX;
        for (client, profile) in clients {
            for written in &profile.writes {
                let key = (client.to_owned(), written.topic.clone());
                let mut format = before.clients.remove(&key).unwrap_or_default();
                let new = written.records.saturating_sub(format.records);
                format.records = written.records;
                let classified = format.classify_new(node, written, &mut budget);
                let weight = new.max(1) as f64 / classified.len().max(1) as f64;
                let topic = self.topics.entry(written.topic.clone()).or_insert_with(|| {
                    before.topics.remove(&written.topic).unwrap_or_default().decayed()
                });
                for is_json in classified {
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
    /// Classifies the batches that are new, up to `budget`. Returns which of their records are JSON.
    fn classify_new(
        &mut self,
        node: &Node,
        written: &WrittenTopic,
        budget: &mut usize,
    ) -> Vec<bool> {
        let mut all = Vec::new();
        let since = self.classified;
        let new = written.places.iter().filter(|(at, ..)| *at > since);
        for &(at, index, offset) in new.take(*budget) {
            *budget -= 1;
            let partition = node.partitions.reader(&written.topic, index);
            let classified = partition.map(|partition| classify(&partition, offset));
            for (offset, is_json) in classified.into_iter().flatten() {
                self.add(is_json, at, (index, offset));
                all.push(is_json);
            }
            self.classified = at;
        }
        all
    }

    fn add(&mut self, is_json: bool, at: Timestamp, (partition, offset): (PartitionIndex, Offset)) {
        self.counts.add(is_json);
        if !is_json {
            let before = self.non_json.take().filter(|it| at.0 - it.last.0 < EXPIRY_MS);
            let first = before.map_or(at, |it| it.first);
            self.non_json = Some(NonJson { first, last: at, partition, offset });
        }
    }
}

/// The key or the value of a record, if it seems to name a schema.
pub(super) fn encoded<'a>(record: &Record<'a>, side: Side) -> Option<Encoded<'a>> {
    let data = if side == Side::Key { record.key } else { record.value };
    Encoded::of(side, data?, record.headers.iter().map(|header| (header.key, header.value)))
}

/// Classifies the first records of the batch at `offset`, where that is possible.
fn classify(partition: &PartitionReader, offset: Offset) -> Vec<(Offset, bool)> {
    let mut classified = Vec::new();
    partition.sample(offset..offset.next(), &mut Inflater::default(), &mut |header, records| {
        for record in records.flatten().take(RECORDS_MAX) {
            if let Some(is_json) = plain_value(&record).and_then(is_json) {
                classified.push((header.offset_of(record.offset_delta), is_json));
            }
        }
    });
    classified
}

/// The value of a record, unless it is null or names a schema.
fn plain_value<'a>(record: &Record<'a>) -> Option<&'a [u8]> {
    record.value.filter(|_| encoded(record, Side::Value).is_none())
}

/// `None` for an ambiguous value, such as a number: it could be text, too.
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
    use vltava_protocol::record::record::{Header, Headers};
    use vltava_schemas::wire::VALUE_HEADER;

    use super::*;

    #[test]
    fn values_with_a_schema_are_not_classified() {
        let guid = [Header { key: VALUE_HEADER.as_bytes(), value: Some(&[1; 17]) }];
        for (value, headers, is_plain) in [
            (&b"\0\0\0\0\x07\x02a"[..], &[][..], false),
            (b"\x02a", &guid, false),
            (b"\x02a", &[], true),
        ] {
            let mut buffer = Vec::new();
            let record = Record {
                attributes: 0,
                timestamp_delta: 0,
                offset_delta: 0,
                key: None,
                value: Some(value),
                headers: Headers::write(headers, &mut buffer),
            };
            assert_eq!(plain_value(&record).is_some(), is_plain, "{value:?}");
        }
    }

    #[test]
    fn only_objects_and_arrays_count_as_json() {
        for (value, classified) in [
            (r#"{"id": 7}"#, Some(true)),
            (" [1]\n", Some(true)),
            (r#"{"id": 7"#, Some(false)),
            ("7", None),
            ("id=7", Some(false)),
            ("", None),
        ] {
            assert_eq!(is_json(value.as_bytes()), classified, "{value}");
        }
    }

    #[test]
    fn json_topic_stays_json_if_one_client_writes_another_format() {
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
