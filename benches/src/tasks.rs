//! A task of the stream runtime without a log. It gets the same batches again and again, each time with
//! timestamps one minute later, as if the log continued.

use bytes::{Bytes, BytesMut};
use vltava_protocol::ids::{Offset, PartitionIndex, TopicName, TopicPartition};
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::compression::Codec;
use vltava_streams::{OutputBatch, StreamTask, Topology};

use crate::fixtures::{Values, batch_of};

/// The topic that is read.
pub const SOURCE: &str = "in";
/// The topic that is written; it has one partition.
pub const SINK: &str = "out";

/// The positions of a batch's first and last timestamp.
const TIMES: [usize; 2] = [27, 35];
const MINUTE_MS: i64 = 60_000;

/// Batches in the form in which a task reads them from the log.
#[derive(Clone, Debug)]
pub struct Chunk {
    /// The batches. Their offsets start at 0 and have no gap.
    pub bytes: Bytes,
    /// The number of records in them.
    pub records: u64,
    /// The start of each batch.
    starts: Vec<usize>,
}

impl Chunk {
    /// Creates this many batches of `batch_bytes` each. A task reads about a mebibyte at a time.
    ///
    /// # Panics
    /// If `batch_bytes` is too small for one record.
    pub fn new(values: Values, batch_bytes: usize, batches: u64) -> Self {
        let mut bytes = BytesMut::new();
        let mut records = 0;
        let mut starts = Vec::new();
        for variant in 0..batches {
            let batch = batch_of(values, variant, batch_bytes, Codec::None);
            starts.push(bytes.len());
            bytes.extend_from_slice(&batch.bytes);
            records += batch.records;
        }
        let chunk = Self { bytes: Bytes::new(), records, starts };
        Self { bytes: chunk.moved(bytes, 0), ..chunk }
    }

    /// Returns the batches with offsets that start at `base`, like a log assigns them. The checksum does not
    /// cover the offsets.
    fn moved(&self, mut bytes: BytesMut, mut base: i64) -> Bytes {
        for start in &self.starts {
            let batch = &mut bytes[*start..];
            batch[..8].copy_from_slice(&base.to_be_bytes());
            base = BatchHeader::parse(batch).expect("it was just built").end_offset().0;
        }
        bytes.freeze()
    }
}

/// A task and its input.
#[derive(Debug)]
pub struct Feeder {
    task: StreamTask,
    chunk: Chunk,
    outputs: Vec<OutputBatch>,
}

impl Feeder {
    /// Creates a task of a topology that reads [`SOURCE`] and writes [`SINK`].
    ///
    /// # Panics
    /// If the topology is invalid.
    pub fn new(topology: Topology, chunk: Chunk) -> Self {
        let program = topology.build().expect("a benchmark's topology has no mistake");
        let mut task = program.task(PartitionIndex(0), &[(TopicName::new(SOURCE), Offset::ZERO)]);
        task.set_topic(&TopicName::new(SINK), 1, usize::MAX);
        Self { task, chunk, outputs: Vec::new() }
    }

    /// Feeds the chunk again and takes the output. Returns the number of output bytes.
    ///
    /// # Panics
    /// If the task stops.
    pub fn round(&mut self) -> usize {
        let bytes = self.feed();
        self.advance();
        bytes
    }

    /// Feeds the chunk and takes the output, like a real task. [`Feeder::advance`] must be called between two
    /// calls.
    ///
    /// # Panics
    /// If the task stops.
    pub fn feed(&mut self) -> usize {
        self.task.feed(0, &self.chunk.bytes);
        let unknown: Vec<_> = self.task.unknown_topics().cloned().collect();
        for topic in unknown {
            self.task.set_topic(&topic, 1, usize::MAX);
        }
        assert!(self.task.stopped().is_none(), "{:?}", self.task.stopped());
        self.task.take_outputs(&mut self.outputs);
        self.outputs.drain(..).map(|batch| batch.bytes.len()).sum()
    }

    /// Moves the chunk to the offsets and timestamps after the last input.
    pub fn advance(&mut self) {
        let bytes = std::mem::take(&mut self.chunk.bytes);
        let mut bytes = bytes.try_into_mut().unwrap_or_else(|shared| BytesMut::from(&shared[..]));
        for place in self.chunk.starts.iter().flat_map(|start| TIMES.map(|time| start + time)) {
            let time = bytes[place..].first_chunk_mut::<8>().expect("a batch has its times");
            *time = (i64::from_be_bytes(*time) + MINUTE_MS).to_be_bytes();
        }
        self.chunk.bytes = self.chunk.moved(bytes, self.task.position(0).0);
    }
}

/// The partition that is read.
pub fn source() -> TopicPartition {
    TopicPartition::new(SOURCE, PartitionIndex(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::Job;

    #[test]
    fn every_round_does_the_same_work() {
        let chunk = Chunk::new(Values::Noise(100), 16 << 10, 8);
        let records = chunk.records as i64;
        let mut feeder = Feeder::new(Job::FilterMark.topology("test", SOURCE, SINK), chunk);
        let first = feeder.round();
        assert!(first > 8 * (16 << 10) / 3);
        assert_eq!(feeder.round(), first);
        assert_eq!(feeder.task.position(0), Offset(2 * records));
    }
}
