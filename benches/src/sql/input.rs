//! The input of a query: Nexmark's events in batches.

use std::collections::BTreeMap;

use bytes::Bytes;
use vltava_benches::nexmark::{Event, Query, events_apart, side};
use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::batch::split_batches;
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_protocol::record::{BatchBuilder, BatchFields, Codec};

use crate::client::Client;
use crate::compare::contents::records_of;
use crate::error::BenchError;

/// The bytes per partition after which all batches end. They are large, so that receiving them costs little.
const ROUND_BYTES: usize = 512 << 10;

/// The events of the topics that a query reads, in parts with equal numbers of records.
pub(super) struct Input {
    topics: Vec<&'static str>,
    partitions: i32,
    part_records: usize,
    events: Box<dyn Iterator<Item = Event>>,
    parts: Vec<Part>,
}

/// Batches with their topics and partitions, in the order of their times.
pub(crate) struct Part {
    batches: Vec<((&'static str, i32), Bytes)>,
    /// The time of the last event, in milliseconds since 1970.
    pub(super) end_time: i64,
}

impl Input {
    pub(super) fn new(query: &Query, partitions: i32, period_us: u64, part_records: u32) -> Self {
        let topics = query.topics();
        let events = Box::new(events_apart(query.topics(), period_us));
        Self { topics, partitions, part_records: part_records as usize, events, parts: Vec::new() }
    }

    /// Whether it has exactly the topics that a query reads.
    pub(super) fn is_for(&self, query: &Query) -> bool {
        self.topics == query.topics()
    }

    /// Creates its topics, each with a prefix, and fills the table `side` if the query reads it.
    pub(super) fn create_topics(
        &self,
        client: &mut Client,
        prefix: &str,
    ) -> Result<(), BenchError> {
        self.topics(prefix)
            .try_for_each(|topic| client.create_lasting_topic(&topic, self.partitions))?;
        let table = side().take_while(|row| self.topics.contains(&row.topic));
        Part::new(table, self.partitions).write(client, prefix)
    }

    pub(super) fn topics(&self, prefix: &str) -> impl Iterator<Item = String> {
        self.topics.iter().map(move |topic| format!("{prefix}{topic}"))
    }

    /// Returns a part. The first call generates it, and all parts before it.
    pub(super) fn part(&mut self, index: usize) -> &Part {
        while self.parts.len() <= index {
            self.parts
                .push(Part::new(self.events.by_ref().take(self.part_records), self.partitions));
        }
        &self.parts[index]
    }

    /// Calls `each` with the value of every event that has been generated.
    pub(super) fn for_each_value(&self, mut each: impl FnMut(&[u8])) {
        for (_, bytes) in self.parts.iter().flat_map(|part| &part.batches) {
            for (header, batch) in split_batches(bytes).flatten() {
                records_of(&header, &batch).filter_map(|record| record.value).for_each(&mut each);
            }
        }
    }
}

impl Part {
    /// Events with a key are placed by Kafka's default partitioner, and the others round-robin. An empty
    /// value becomes a tombstone.
    pub(crate) fn new(events: impl Iterator<Item = Event>, partitions: i32) -> Self {
        let mut part = Self { batches: Vec::new(), end_time: 0 };
        let mut events = events.zip((0..partitions).cycle()).peekable();
        while events.peek().is_some() {
            let mut builders = BTreeMap::new();
            let mut bytes = 0;
            while let Some((Event { topic, key, value, time }, turn)) =
                events.next_if(|_| bytes < ROUND_BYTES * partitions as usize)
            {
                let key = key.as_ref().map(String::as_bytes);
                let partition = key.map_or(turn, |key| partition_of_key(key, partitions).0);
                builders
                    .entry((topic, partition))
                    .or_insert_with(|| BatchBuilder::new(Codec::None, None))
                    .append(
                        Timestamp(time),
                        key,
                        (!value.is_empty()).then_some(value.as_bytes()),
                        &[],
                    );
                bytes += value.len();
                part.end_time = time;
            }
            for (tp, mut builder) in builders {
                let batch = builder.build(&BatchFields::default()).expect("it has records");
                part.batches.push((tp, batch));
            }
        }
        part
    }

    pub(crate) fn write(&self, client: &mut Client, prefix: &str) -> Result<(), BenchError> {
        self.batches.iter().try_for_each(|((topic, partition), batch)| {
            client.produce_to((&format!("{prefix}{topic}"), *partition), batch)
        })
    }
}
