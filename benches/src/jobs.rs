//! The jobs of the pipelines in the benchmarks. Each exists as a topology, and as a plain function that
//! returns the expected output.
//!
//! `peers/kafka-streams/Pipelines.java` has the same jobs with the same names for Kafka Streams.

use std::collections::HashMap;
use std::time::Duration;

use vltava_streams::{Json, JsonFormat, Raw, Record, Topology, bytes, json, raw, tumbling, within};

/// The prefix that is added to values.
const MARK: &[u8] = b"seen:";
/// Documents with at least this level are kept: about half of them.
const LEVEL_CM_MIN: i64 = 450;
/// The window for counting records, and the largest time difference between joined records.
const WINDOW: Duration = Duration::from_mins(1);
const CLOSE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Job {
    /// Adds a prefix to each value.
    Mark,
    /// Adds a prefix to the values of records with an even key, which are half of them, and drops the others.
    FilterMark,
    /// Parses a JSON document, keeps high levels, and replaces the document by one of its fields.
    Pick,
    /// Emits a record for each word, with the key of the text.
    Split,
    /// Counts the records of each key.
    Count,
    /// Counts the records of each key per minute.
    CountMinutes,
    /// Joins each value with the table's value for the key.
    JoinTable,
    /// Joins each value with the value of the same time in another stream.
    JoinStream,
}

/// The state of a job: the number of records for each key.
#[derive(Clone, Debug, Default)]
pub struct Kept(HashMap<Vec<u8>, i64>);

impl Job {
    /// All jobs.
    pub const ALL: [Self; 8] = [
        Self::Mark,
        Self::FilterMark,
        Self::Pick,
        Self::Split,
        Self::Count,
        Self::CountMinutes,
        Self::JoinTable,
        Self::JoinStream,
    ];

    /// The name of the job.
    pub fn name(self) -> &'static str {
        match self {
            Self::Mark => "mark",
            Self::FilterMark => "filter-mark",
            Self::Pick => "pick",
            Self::Split => "split",
            Self::Count => "count",
            Self::CountMinutes => "count-minutes",
            Self::JoinTable => "join-table",
            Self::JoinStream => "join-stream",
        }
    }

    /// The topic with the other side of a join.
    pub fn other_side(self, source: &str) -> Option<String> {
        let is_join = matches!(self, Self::JoinTable | Self::JoinStream);
        is_join.then(|| format!("{source}-{}", self.name()))
    }

    /// Returns the job with this name.
    pub fn by_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|job| job.name() == name)
    }

    /// The job as a topology that reads one topic and writes another. Joins read [`Self::other_side`] too.
    pub fn topology(self, application: &str, source: &str, sink: &str) -> Topology {
        let topology = Topology::new(application);
        let other = self.other_side(source).unwrap_or_default();
        match self {
            Self::Mark => {
                let stream = topology.stream(source, (raw(), bytes()));
                stream
                    .map_values(bytes(), |record, out| {
                        out.bytes(MARK);
                        out.bytes(record.value);
                    })
                    .to(sink);
            }
            Self::FilterMark => {
                let stream = topology.stream(source, (bytes(), bytes()));
                stream
                    .filter(|record| is_even(record.key))
                    .map_values(bytes(), |record, out| {
                        out.bytes(MARK);
                        out.bytes(record.value);
                    })
                    .to(sink);
            }
            Self::Pick => {
                let stream = topology.stream(source, (raw(), json()));
                stream.filter(is_high).project(raw(), station).to(sink);
            }
            Self::Split => {
                let stream = topology.stream(source, (raw(), bytes()));
                stream
                    .flat_map((raw(), bytes()), |record, out| {
                        for word in words(record.value) {
                            out.emit(record.key, Some(word));
                        }
                    })
                    .to(sink);
            }
            Self::Count => {
                topology.stream(source, (raw(), raw())).count("counts").to(sink);
            }
            Self::CountMinutes => {
                let stream = topology.stream(source, (raw(), raw()));
                stream.window(tumbling(WINDOW)).emit_updates().count("counts").to(sink);
            }
            Self::JoinTable => {
                let table = topology.table(&other, (bytes(), bytes()));
                let stream = topology.stream(source, (bytes(), bytes()));
                stream
                    .join(&table, bytes(), |record, row, out| {
                        out.bytes(record.value);
                        out.bytes(row);
                    })
                    .to(sink);
            }
            Self::JoinStream => {
                let other = topology.stream(&other, (bytes(), bytes()));
                let stream = topology.stream(source, (bytes(), bytes()));
                stream
                    .join_within("pairs", other, within(CLOSE), bytes(), |_, left, right, out| {
                        out.bytes(left);
                        out.bytes(right);
                    })
                    .to(sink);
            }
        }
        topology
    }

    /// Returns the expected output for a record, as keys and values. `kept` must contain the earlier records
    /// of its partition. The other side of a join has the same records.
    ///
    /// # Panics
    /// If this job does not accept the record.
    pub fn outputs(
        self,
        kept: &mut Kept,
        key: &[u8],
        value: &[u8],
        mut each: impl FnMut(&[u8], &[u8]),
    ) {
        match self {
            Self::FilterMark if !is_even(key) => {}
            Self::Mark | Self::FilterMark => each(key, &[MARK, value].concat()),
            Self::Pick => {
                let document: serde_json::Value =
                    serde_json::from_slice(value).expect("the job takes JSON documents");
                if document["level_cm"].as_i64() >= Some(LEVEL_CM_MIN) {
                    let station = document["station"].as_str().expect("a document has a station");
                    each(key, station.as_bytes());
                }
            }
            Self::Split => words(value).for_each(|word| each(key, word)),
            Self::Count | Self::CountMinutes => {
                let count = kept.0.entry(key.to_vec()).or_default();
                *count += 1;
                each(key, &count.to_be_bytes());
            }
            Self::JoinTable | Self::JoinStream => each(key, &[value, value].concat()),
        }
    }
}

fn is_even(key: &[u8]) -> bool {
    key.last().is_some_and(|last| last.is_multiple_of(2))
}

fn is_high(record: Record<'_, Raw, JsonFormat>) -> bool {
    record.value.get("level_cm").and_then(Json::as_i64) >= Some(LEVEL_CM_MIN)
}

fn station(record: Record<'_, Raw, JsonFormat>) -> Option<&[u8]> {
    record.value.get("station").and_then(Json::as_borrowed_str).map(str::as_bytes)
}

fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| *byte == b' ')
}

#[cfg(test)]
mod tests {
    use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader};
    use vltava_protocol::record::compression::Codec;
    use vltava_protocol::record::record::Records;
    use vltava_streams::testing::{TestDriver, TestRecord};

    use super::*;
    use crate::fixtures::{Values, batch_of};

    #[test]
    fn topology_produces_the_output_of_its_job() {
        for (job, values) in [
            (Job::Mark, Values::Noise(100)),
            (Job::FilterMark, Values::Noise(100)),
            (Job::Pick, Values::Documents),
            (Job::Split, Values::Words),
            (Job::Count, Values::FewKeys(10)),
            (Job::CountMinutes, Values::FewKeys(10)),
            (Job::JoinTable, Values::Noise(100)),
            (Job::JoinStream, Values::Noise(100)),
        ] {
            assert_eq!(Job::by_name(job.name()), Some(job));
            let batch = batch_of(values, 3, 8 << 10, Codec::None).bytes;
            let mut driver = TestDriver::new(job.topology("test", "in", "out").build().unwrap());
            let mut expected = Vec::new();
            let mut kept = Kept::default();
            let header = BatchHeader::parse(&batch).unwrap();
            for record in Records::new(&batch[BATCH_HEADER_BYTES..], header.record_count) {
                let record = record.unwrap();
                let (key, value) = (record.key.unwrap(), record.value.unwrap());
                let each = |key: &[u8], value: &[u8]| expected.push(TestRecord::new(key, value));
                job.outputs(&mut kept, key, value, each);
                let sent =
                    TestRecord::new(key, value).at(header.timestamp_of(record.timestamp_delta));
                if let Some(other) = job.other_side("in") {
                    driver.send(&other, sent.clone());
                }
                driver.send("in", sent);
            }
            let out = driver.read("out");
            let out: Vec<_> = out
                .into_iter()
                .map(|record| TestRecord::new(record.key.unwrap(), record.value.unwrap()))
                .collect();
            assert!(!out.is_empty(), "{job:?}");
            assert_eq!(out, expected, "{job:?}");
        }
    }
}
