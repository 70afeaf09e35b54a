//! The input of a query: Nexmark's events in batches, for topics with one partition.

use std::collections::BTreeMap;

use bytes::Bytes;
use vltava_benches::nexmark::{Event, Query, events, side};
use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::{BatchBuilder, BatchFields, Codec};

use crate::client::Client;
use crate::error::BenchError;

/// A thousand events a second, so that many windows close even in a short input.
const PERIOD_MS: u64 = 1;
/// The bytes after which each topic gets a batch. They are large, so that receiving them costs little.
const ROUND_BYTES: usize = 512 << 10;

pub(super) struct Input {
    topics: Vec<&'static str>,
    /// The table `side`, if it is read, and the first events.
    pub(super) warm_up: Part,
    pub(super) measured: Part,
}

/// Batches with their topics, in the order of their times.
pub(super) struct Part(Vec<(&'static str, Bytes)>);

impl Input {
    /// The first events of the topics that a query reads.
    pub(super) fn new(query: &Query, warm_up: u32, measured: u32) -> Self {
        let topics = query.topics();
        let mut events = events(&topics, PERIOD_MS);
        let table = side().filter(|row| topics.contains(&row.topic));
        let warm_up = Part::new(table.chain(events.by_ref().take(warm_up as usize)));
        let measured = Part::new(events.take(measured as usize));
        Self { topics, warm_up, measured }
    }

    /// Creates its topics, each with a prefix.
    pub(super) fn create_topics(
        &self,
        client: &mut Client,
        prefix: &str,
    ) -> Result<(), BenchError> {
        self.topics(prefix).try_for_each(|topic| client.create_lasting_topic(&topic, 1))
    }

    pub(super) fn topics(&self, prefix: &str) -> impl Iterator<Item = String> {
        self.topics.iter().map(move |topic| format!("{prefix}{topic}"))
    }
}

impl Part {
    fn new(events: impl Iterator<Item = Event>) -> Self {
        let (mut batches, mut events) = (Vec::new(), events.peekable());
        while events.peek().is_some() {
            let (mut builders, mut bytes) = (BTreeMap::new(), 0);
            while let Some(Event { topic, key, value, time }) =
                events.next_if(|_| bytes < ROUND_BYTES)
            {
                let builder =
                    builders.entry(topic).or_insert_with(|| BatchBuilder::new(Codec::None, None));
                let key = key.as_ref().map(String::as_bytes);
                builder.append(Timestamp(time), key, Some(value.as_bytes()), &[]);
                bytes += value.len();
            }
            for (topic, mut builder) in builders {
                batches
                    .push((topic, builder.build(&BatchFields::default()).expect("it has records")));
            }
        }
        Self(batches)
    }

    pub(super) fn write(&self, client: &mut Client, prefix: &str) -> Result<(), BenchError> {
        self.0
            .iter()
            .try_for_each(|(topic, batch)| client.produce(&format!("{prefix}{topic}"), batch))
    }
}
