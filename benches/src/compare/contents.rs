//! Reads a topic back and checks that it contains exactly what was produced.
//!
//! Our producer counts the acknowledged records and adds up the checksums of their batches, which a broker
//! must not change. A reader verifies each checksum and does the same. If counts and sums are equal and the
//! offsets have no gap, nothing was lost, duplicated or damaged.
//!
//! A pipeline may batch its output in any way. So for pipelines, the sum is over a hash of each record's key
//! and value, and depends neither on batches nor on the order of the records.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::messages::FetchResponse;
use vltava_benches::fixtures;
use vltava_kit::requests::topic_name;
use vltava_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use vltava_protocol::messages::{ApiKey, BrokerId, FetchRequest};
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader, split_batches, verify_crc};
use vltava_protocol::record::record::{Record, Records};

use super::wire::{Wire, wait};
use crate::client::{Client, check, decode};
use crate::error::BenchError;

/// The version of a reader's requests: the last one that identifies topics by name.
pub(crate) const FETCH_VERSION: i16 = 12;
/// A consumer's defaults: `fetch.max.bytes`, `max.partition.fetch.bytes`, `fetch.max.wait.ms`.
const FETCH_BYTES_MAX: i32 = 50 << 20;
const PARTITION_BYTES_MAX: i32 = 1 << 20;
const FETCH_WAIT_MS: i32 = 500;
/// The timeout of a reader that receives nothing new.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The position of a batch's checksum.
const CRC_AT: usize = 17;

/// The number of records, and the sum of the checksums of their batches or of the hashes of the records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Contents {
    /// The number of records.
    pub(crate) records: u64,
    /// The sum of the checksums.
    pub(crate) digest: u64,
}

impl Contents {
    /// Adds one batch, `times` times.
    pub(crate) fn add(&mut self, batch: &[u8], records: u64, times: u64) {
        let crc = batch[CRC_AT..].first_chunk().map_or(0, |crc| u32::from_be_bytes(*crc));
        self.records += records * times;
        self.digest = self.digest.wrapping_add(u64::from(crc).wrapping_mul(times));
    }

    pub(crate) fn add_record(&mut self, key: &[u8], value: &[u8]) {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        value.hash(&mut hasher);
        self.records += 1;
        self.digest = self.digest.wrapping_add(hasher.finish());
    }

    /// The contents repeated `times` times.
    pub(crate) fn times(self, times: u64) -> Self {
        let records = self.records * times;
        let digest = self.digest.wrapping_mul(times);
        Self { records, digest }
    }

    /// Returns an error unless `self`, which was consumed, equals what was produced.
    pub(crate) fn must_equal(self, produced: Self) -> Result<(), BenchError> {
        if self == produced {
            return Ok(());
        }
        let [produced, consumed] = [produced, self].map(|it| format!("{it:?}"));
        Err(BenchError::Mismatch { produced, consumed })
    }
}

/// A Fetch request for some partitions, each from its own offset and with at most this many bytes.
pub(crate) fn fetch_frame(
    topic: &str,
    offsets: impl Iterator<Item = (i32, i64)>,
    partition_bytes_max: i32,
    correlation_id: i32,
) -> Bytes {
    let partition = |(partition, offset)| {
        FetchPartition::default()
            .with_partition(partition)
            .with_current_leader_epoch(-1)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(partition_bytes_max)
    };
    let partitions = offsets.map(partition).collect();
    let topic = FetchTopic::default().with_topic(topic_name(topic)).with_partitions(partitions);
    let request = FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_max_wait_ms(FETCH_WAIT_MS)
        .with_min_bytes(1)
        .with_max_bytes(FETCH_BYTES_MAX)
        .with_session_id(0)
        .with_session_epoch(-1)
        .with_topics(vec![topic]);
    fixtures::request_frame(ApiKey::Fetch, FETCH_VERSION, correlation_id, &request)
}

/// Reads consecutive partitions of a topic from the start, one request at a time.
#[derive(Debug)]
pub(crate) struct Reader {
    topic: String,
    /// The first of the partitions.
    first: i32,
    /// The next offset of each partition.
    next: Vec<i64>,
    correlation_id: i32,
    contents: Contents,
}

impl Reader {
    /// A reader at the start of a topic.
    pub(crate) fn new(topic: &str, partitions: i32) -> Self {
        let next = vec![0; partitions.unsigned_abs() as usize];
        Self {
            topic: topic.to_owned(),
            first: 0,
            next,
            correlation_id: 0,
            contents: Contents::default(),
        }
    }

    /// What was read so far.
    pub(crate) fn contents(&self) -> Contents {
        self.contents
    }

    /// The next request. Each request starts with another partition: a partition that did not fit into one
    /// response must come first in a later one.
    pub(crate) fn request(&mut self) -> Bytes {
        self.correlation_id += 1;
        let count = self.next.len();
        let first = self.correlation_id.unsigned_abs() as usize % count;
        let at = (first..first + count).map(|at| at % count);
        let offsets = at.map(|at| (self.first + at as i32, self.next[at]));
        fetch_frame(&self.topic, offsets, PARTITION_BYTES_MAX, self.correlation_id)
    }

    /// Processes a response and calls `each` with each new batch.
    pub(crate) fn take(
        &mut self,
        frame: Bytes,
        mut each: impl FnMut(&BatchHeader, &Bytes),
    ) -> Result<(), BenchError> {
        let response: FetchResponse = decode(frame, self.correlation_id, FETCH_VERSION, "Fetch")?;
        check("Fetch", Some(response.error_code))?;
        for data in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            check("Fetch", Some(data.error_code))?;
            let index = usize::try_from(data.partition_index - self.first).ok();
            let next = index.and_then(|index| self.next.get_mut(index));
            let next = next.ok_or(BenchError::Malformed("Fetch"))?;
            for batch in split_batches(&data.records.unwrap_or_default()) {
                // The last batch may be truncated by the size limit of the response.
                let Ok((header, batch)) = batch else { break };
                if header.base_offset.0 != *next || !verify_crc(&batch) {
                    let produced = format!("a batch at offset {next}");
                    let consumed = format!("a damaged one, or offset {}", header.base_offset.0);
                    return Err(BenchError::Mismatch { produced, consumed });
                }
                *next = header.end_offset().0;
                if header.attributes.is_control() {
                    continue;
                }
                self.contents.add(&batch, u64::from(header.record_count.unsigned_abs()), 1);
                each(&header, &batch);
            }
        }
        Ok(())
    }
}

/// The records of an uncompressed batch.
pub(crate) fn records_of<'a>(
    header: &BatchHeader,
    batch: &'a Bytes,
) -> impl Iterator<Item = Record<'a>> {
    Records::new(&batch[BATCH_HEADER_BYTES..], header.record_count).map_while(Result::ok)
}

/// Reads a topic with several consumers at once. Each of them reads all of it, until it has as many records
/// as `produced`. What they read must equal `produced`.
pub(crate) fn read_back(
    address: SocketAddr,
    place: (&str, i32),
    consumers: usize,
    produced: Contents,
) -> Result<(), BenchError> {
    let readers = read(address, place, consumers, produced.records, |_, _| {})?;
    readers.iter().try_for_each(|reader| reader.contents().must_equal(produced))
}

/// Reads a topic that a pipeline has written. Its records must be `expected`, in any order.
pub(crate) fn read_records(
    address: SocketAddr,
    place: (&str, i32),
    expected: Contents,
) -> Result<(), BenchError> {
    let mut contents = Contents::default();
    read(address, place, 1, expected.records, |header, batch| {
        for record in records_of(header, batch) {
            let (key, value) = (record.key.unwrap_or_default(), record.value.unwrap_or_default());
            contents.add_record(key, value);
        }
    })?;
    contents.must_equal(expected)
}

/// Reads a topic with one partition up to its end. The keys of its records do not count.
pub(crate) fn read_values(address: SocketAddr, topic: &str) -> Result<Contents, BenchError> {
    let ends = Client::connect(address)?.end_offsets(topic, 1)?;
    Values::of(address, topic)?.read_to(ends[0])
}

/// Follows a topic with one partition. The keys of its records do not count.
pub(crate) struct Values {
    reader: Reader,
    wires: [Wire; 1],
    contents: Contents,
}

impl Values {
    pub(crate) fn of(address: SocketAddr, topic: &str) -> Result<Self, BenchError> {
        let reader = Reader::new(topic, 1);
        let wires = [Wire::connect(address)?];
        Ok(Self { reader, wires, contents: Contents::default() })
    }

    /// Waits for the records before the offset `end`. Returns all that it has read so far.
    pub(crate) fn read_to(&mut self, end: i64) -> Result<Contents, BenchError> {
        let Self { reader, wires, contents } = self;
        read_until(reader, wires, &[end], |record| {
            contents.add_record(&[], record.value.unwrap_or_default());
        })?;
        Ok(*contents)
    }
}

/// Reads all partitions of a topic up to their ends, and calls `each` with every record.
pub(crate) fn read_each(
    address: SocketAddr,
    (topic, partitions): (&str, i32),
    each: impl FnMut(Record<'_>),
) -> Result<(), BenchError> {
    let ends = Client::connect(address)?.end_offsets(topic, partitions)?;
    read_until(&mut Reader::new(topic, partitions), &mut [Wire::connect(address)?], &ends, each)
}

/// Reads one partition up to its end, and calls `each` with every record. The offsets must have no gap.
pub(crate) fn read_partition(
    leader: SocketAddr,
    (topic, partition): (&str, i32),
    each: impl FnMut(Record<'_>),
) -> Result<(), BenchError> {
    let end = Client::connect(leader)?.end_offset(topic, partition)?;
    let mut reader = Reader { first: partition, ..Reader::new(topic, 1) };
    read_until(&mut reader, &mut [Wire::connect(leader)?], &[end], each)
}

/// Reads until each partition has reached its offset in `ends`.
fn read_until(
    reader: &mut Reader,
    wires: &mut [Wire; 1],
    ends: &[i64],
    mut each: impl FnMut(Record<'_>),
) -> Result<(), BenchError> {
    let mut received = Instant::now();
    while reader.next.iter().zip(ends).any(|(next, end)| next < end) {
        wires[0].send(&reader.request())?;
        let frame = loop {
            wait(wires, TIMEOUT)?;
            if received.elapsed() > TIMEOUT {
                return Err(BenchError::TooLong("a fetch"));
            }
            if let Some(frame) = wires[0].next()? {
                break frame;
            }
        };
        reader.take(frame, |header, batch| {
            records_of(header, batch).for_each(&mut each);
            received = Instant::now();
        })?;
    }
    Ok(())
}

/// Reads a topic with several consumers at once, until each has this many records, or until no more records
/// arrive.
fn read(
    address: SocketAddr,
    (topic, partitions): (&str, i32),
    consumers: usize,
    records: u64,
    mut each: impl FnMut(&BatchHeader, &Bytes),
) -> Result<Vec<Reader>, BenchError> {
    let mut readers: Vec<Reader> = (0..consumers).map(|_| Reader::new(topic, partitions)).collect();
    let mut wires = Vec::with_capacity(consumers);
    for reader in &mut readers {
        let mut wire = Wire::connect(address)?;
        wire.send(&reader.request())?;
        wires.push(wire);
    }
    let mut reading = consumers;
    let mut quiet_since = Instant::now();
    while reading > 0 && quiet_since.elapsed() < TIMEOUT {
        wait(&mut wires, TIMEOUT)?;
        for (reader, wire) in readers.iter_mut().zip(&mut wires) {
            let Some(frame) = wire.next()? else { continue };
            let before = reader.contents().records;
            reader.take(frame, &mut each)?;
            if reader.contents().records > before {
                quiet_since = Instant::now();
            }
            if reader.contents().records >= records {
                reading -= 1;
            } else {
                wire.send(&reader.request())?;
            }
        }
    }
    Ok(readers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparison_ignores_only_record_order() {
        let of = |records: &[(&str, &str)]| {
            let mut contents = Contents::default();
            for (key, value) in records {
                contents.add_record(key.as_bytes(), value.as_bytes());
            }
            contents
        };
        let two = of(&[("a", "1"), ("b", "2")]);
        assert_eq!(two, of(&[("b", "2"), ("a", "1")]));
        for other in
            [&[("a", "2"), ("b", "1")], &[("a", "1"), ("a", "1")], &[("a1", ""), ("b", "2")]]
        {
            assert!(of(other).must_equal(two).is_err());
        }
        assert_eq!(two.times(2), of(&[("a", "1"), ("b", "2"), ("a", "1"), ("b", "2")]));
    }
}
