//! Merges the partitions of a run by timestamp, as a pipeline's watermarks would.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, VecDeque};

use bytes::Bytes;
use vltava_protocol::ids::{Offset, Timestamp};
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader, split_batches};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields};
use vltava_protocol::record::compression::{
    Codec, CompressionError, INFLATED_BYTES_MAX, decompress,
};
use vltava_protocol::record::record::Records;

use super::error::RunError;
use crate::plan::Input;

/// The most records that are fed at once. They take several steps if they need much work.
const STEP_RECORDS_MAX: i32 = 256;

/// What a run can process next.
pub(super) enum Next {
    /// Nothing, until the next record of this partition is known.
    Read {
        source: usize,
        partition: i32,
    },
    Batch {
        source: usize,
        partition: i32,
        batch: Bytes,
    },
    /// The tables that are read first have ended, and the other topics follow.
    TablesRead,
    Nothing,
}

/// The records that were pushed, and are not processed yet.
#[derive(Debug)]
pub(super) struct Inputs {
    /// Those that are read first come first, then the other tables.
    partitions: Vec<Partition>,
    /// For each source, the index of its first partition.
    firsts: Vec<usize>,
    /// The partitions that are not in `ready`, and may have more records.
    unknown: BTreeSet<usize>,
    /// The other partitions with records: whether it waits for those that are read first, the timestamp of
    /// its next record, and its index.
    ready: BinaryHeap<Reverse<(bool, Timestamp, usize)>>,
    /// Whether the order of single records matters. Otherwise, the merge is by steps, which is faster.
    is_ordered: bool,
    /// Whether [`Next::TablesRead`] has yet to be returned.
    reads_tables: bool,
    /// The bytes of all batches.
    pub(super) bytes: usize,
    /// The sum of [`Partition::inflated_bytes`].
    inflated_bytes: usize,
    /// The number of records that were returned.
    pub(super) records: u64,
}

#[derive(Debug, Default)]
struct Partition {
    source: usize,
    index: i32,
    is_read_first: bool,
    has_ended: bool,
    is_ready: bool,
    /// The records before this offset are skipped.
    from: i64,
    /// The rest of the current batch: its header with the number of records left, and their bytes.
    current: Option<(BatchHeader, Bytes)>,
    /// The whole size of the current batch, if it was decompressed. Its rest keeps all of it in memory.
    inflated_bytes: usize,
    batches: VecDeque<(BatchHeader, Offset, Bytes)>,
}

impl Inputs {
    /// The inputs for these topics, which have these numbers of partitions.
    pub(super) fn new(
        reads: &[Input],
        counts: impl Iterator<Item = i32>,
        is_ordered: bool,
    ) -> Self {
        let counts: Vec<_> = counts.collect();
        let mut partitions = Vec::new();
        let mut firsts = vec![0; reads.len()];
        for rank in 0..3 {
            let rank_of =
                |it: &Input| if it.is_read_first { 0 } else { 1 + u8::from(!it.is_table) };
            for (source, input) in reads.iter().enumerate().filter(|it| rank_of(it.1) == rank) {
                firsts[source] = partitions.len();
                let is_read_first = input.is_read_first;
                let partition =
                    |index| Partition { source, index, is_read_first, ..Partition::default() };
                partitions.extend((0..counts[source]).map(partition));
            }
        }
        let unknown = (0..partitions.len()).collect();
        let ready = BinaryHeap::new();
        let reads_tables = reads.iter().any(|it| it.is_read_first);
        Self {
            partitions,
            firsts,
            unknown,
            ready,
            is_ordered,
            reads_tables,
            bytes: 0,
            inflated_bytes: 0,
            records: 0,
        }
    }

    pub(super) fn push(
        &mut self,
        source: usize,
        index: i32,
        from: Offset,
        batches: &Bytes,
    ) -> Result<(), RunError> {
        let at = self.firsts[source] + index as usize;
        let partition = &mut self.partitions[at];
        assert_eq!(partition.source, source, "the source has the partition");
        for batch in split_batches(batches) {
            let (header, bytes) = batch.map_err(RunError::batch)?;
            if !header.attributes.is_control() {
                self.bytes += bytes.len();
                partition.batches.push_back((header, from, bytes));
            }
        }
        if !partition.is_ready {
            self.unknown.insert(at);
        }
        Ok(())
    }

    pub(super) fn end(&mut self, source: usize, index: i32) {
        self.partitions[self.firsts[source] + index as usize].has_ended = true;
    }

    /// Fails instead of decompressing more than `bytes_max`, the memory that is reserved for the run.
    pub(super) fn next(&mut self, bytes_max: usize) -> Result<Next, RunError> {
        while let Some(&at) = self.unknown.first() {
            let partition = &mut self.partitions[at];
            let waits = !partition.is_read_first;
            if waits && self.ready.peek().is_some_and(|Reverse((waits, ..))| !waits) {
                break;
            }
            let others = self.inflated_bytes - partition.inflated_bytes;
            let too_large = RunError::Memory { bytes_max, records: self.records };
            let next = partition.peek(&mut self.bytes, bytes_max - others, too_large)?;
            self.inflated_bytes = others + partition.inflated_bytes;
            if let Some(timestamp) = next {
                partition.is_ready = true;
                self.ready.push(Reverse((waits, timestamp, at)));
            } else if !partition.has_ended {
                return Ok(Next::Read { source: partition.source, partition: partition.index });
            }
            self.unknown.remove(&at);
        }
        if self.ready.peek().is_some_and(|it| it.0.0) && std::mem::take(&mut self.reads_tables) {
            return Ok(Next::TablesRead);
        }
        let Some(Reverse((waits, _, at))) = self.ready.pop() else { return Ok(Next::Nothing) };
        let other = self.ready.peek().filter(|_| self.is_ordered);
        let is_in_turn = |time| other.is_none_or(|other| (waits, time, at) < other.0);
        let partition = &mut self.partitions[at];
        let (batch, count) = partition.take(is_in_turn, &mut self.bytes)?;
        partition.is_ready = false;
        self.unknown.insert(at);
        self.records += count;
        Ok(Next::Batch { source: partition.source, partition: partition.index, batch })
    }
}

impl Partition {
    /// Skips to the next record, and returns its timestamp. `bytes` counts what is held. The error is
    /// `too_large` if a batch decompresses to more than `room` bytes.
    fn peek(
        &mut self,
        bytes: &mut usize,
        room: usize,
        too_large: RunError,
    ) -> Result<Option<Timestamp>, RunError> {
        loop {
            if let Some((header, payload)) = &self.current {
                let mut records = Records::new(payload, header.record_count);
                if let Some(record) = records.next() {
                    let record = record.map_err(RunError::batch)?;
                    if header.offset_of(record.offset_delta).0 >= self.from {
                        return Ok(Some(header.timestamp_of(record.timestamp_delta)));
                    }
                    let (rest, count) = records.rest();
                    self.keep(rest.len(), count, bytes);
                    continue;
                }
                *bytes -= payload.len();
                self.current = None;
                self.inflated_bytes = 0;
            }
            let Some((header, from, batch)) = self.batches.pop_front() else { return Ok(None) };
            let codec = header.attributes.codec().ok_or(CompressionError::UnknownCodec);
            let codec = codec.map_err(RunError::batch)?;
            let mut payload = batch.slice(BATCH_HEADER_BYTES..);
            if codec != Codec::None {
                let mut buffer = Vec::new();
                match decompress(codec, &payload, room.min(INFLATED_BYTES_MAX), &mut buffer) {
                    Err(CompressionError::TooLarge(_)) => return Err(too_large),
                    other => other.map_err(RunError::batch)?,
                }
                self.inflated_bytes = buffer.len();
                payload = buffer.into();
            }
            *bytes = *bytes + payload.len() - batch.len();
            self.from = self.from.max(from.0);
            self.current = Some((header, payload));
        }
    }

    /// Takes the record that `peek` has found and the next ones of its batch, as a batch with their offsets.
    /// Also returns their number.
    fn take(
        &mut self,
        is_in_turn: impl Fn(Timestamp) -> bool,
        bytes: &mut usize,
    ) -> Result<(Bytes, u64), RunError> {
        let (header, payload) = self.current.as_ref().expect("the partition was ready");
        let mut records = Records::new(payload, header.record_count);
        let mut builder = BatchBuilder::new(Codec::None, None);
        let mut rest = records.rest();
        while builder.record_count() < STEP_RECORDS_MAX
            && let Some(record) = records.next()
        {
            let record = record.map_err(RunError::batch)?;
            let timestamp = header.timestamp_of(record.timestamp_delta);
            if !builder.is_empty() && !is_in_turn(timestamp) {
                break;
            }
            let offset = header.offset_of(record.offset_delta).0;
            if offset < self.from || record.offset_delta < 0 {
                return Err(RunError::batch("its offsets do not ascend"));
            }
            builder.append_record(record.offset_delta, timestamp, &record);
            self.from = offset + 1;
            rest = records.rest();
        }
        let count = builder.record_count() as u64;
        let fields = BatchFields { base_offset: header.base_offset, ..BatchFields::default() };
        self.keep(rest.0.len(), rest.1, bytes);
        Ok((builder.build(&fields).expect("nothing is compressed"), count))
    }

    /// Keeps the last `count` records of the current batch, which have `length` bytes.
    fn keep(&mut self, length: usize, count: i32, bytes: &mut usize) {
        if let Some((header, payload)) = &mut self.current {
            *bytes -= payload.len() - length;
            (header.record_count, *payload) = (count, payload.slice(payload.len() - length..));
        }
    }
}
