//! Merges the partitions of a serial run by timestamp, as a pipeline's watermarks would.
//!
//! It processes no record ahead of its turn. A [scan](super::scan) does, and gives the same order.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, VecDeque};

use bytes::Bytes;
use vltava_protocol::ids::{Offset, Timestamp};
use vltava_protocol::record::batch::{
    BATCH_HEADER_BYTES, BATCH_OVERHEAD_BYTES, BatchHeader, split_batches,
};
use vltava_protocol::record::compression::{
    Codec, CompressionError, INFLATED_BYTES_MAX, decompress,
};
use vltava_protocol::record::record::Records;

use super::error::RunError;
use crate::plan::Input;

/// The most records that are fed at once. They take several steps if they need much work.
pub(super) const STEP_RECORDS_MAX: i32 = 256;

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
    /// That batch with its header, until a record is removed from it.
    whole: Option<Bytes>,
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
        let (order, firsts) = partitions_in_order(reads, counts);
        let partition = |(source, index): (usize, i32)| {
            let is_read_first = reads[source].is_read_first;
            Partition { source, index, is_read_first, ..Partition::default() }
        };
        let partitions: Vec<_> = order.into_iter().map(partition).collect();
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

    /// The source and the partition that [`Self::next`] would ask for before it does any work.
    pub(super) fn wanted(&self) -> Option<(usize, i32)> {
        let mut unknown = self.unknown.iter().map(|at| &self.partitions[*at]);
        let is_empty = |it: &Partition| {
            it.batches.is_empty() && it.current.as_ref().is_none_or(|it| it.0.record_count == 0)
        };
        let first = unknown.find(|it| !it.has_ended || !is_empty(it)).filter(|it| is_empty(it))?;
        let must_wait = !first.is_read_first && self.ready.peek().is_some_and(|it| !it.0.0);
        (!must_wait).then_some((first.source, first.index))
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
                self.whole = None;
                self.inflated_bytes = 0;
            }
            let Some((header, from, batch)) = self.batches.pop_front() else { return Ok(None) };
            *bytes -= batch.len();
            let is_compressed = header.attributes.codec() != Some(Codec::None);
            let Some(batch) = inflate(&header, batch, room)? else { return Err(too_large) };
            let payload = batch.slice(BATCH_HEADER_BYTES..);
            self.inflated_bytes = if is_compressed { payload.len() } else { 0 };
            *bytes += payload.len();
            self.whole = Some(batch);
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
        let mut rest = records.rest();
        let attributes = header.attributes.with_codec(Codec::None);
        let mut part = BatchHeader { record_count: 0, attributes, ..*header };
        while part.record_count < STEP_RECORDS_MAX
            && let Some(record) = records.next()
        {
            let record = record.map_err(RunError::batch)?;
            if part.record_count > 0 && !is_in_turn(header.timestamp_of(record.timestamp_delta)) {
                break;
            }
            let offset = header.offset_of(record.offset_delta).0;
            if offset < self.from || record.offset_delta < 0 {
                return Err(RunError::batch("its offsets do not ascend"));
            }
            part.record_count += 1;
            part.last_offset_delta = record.offset_delta;
            self.from = offset + 1;
            rest = records.rest();
        }
        let is_whole = rest.1 == 0 && part.last_offset_delta == header.last_offset_delta;
        let batch = self.whole.take().filter(|_| is_whole).unwrap_or_else(|| {
            let taken = &payload[..payload.len() - rest.0.len()];
            with_header(part, [&[0; BATCH_HEADER_BYTES], taken].concat())
        });
        self.keep(rest.0.len(), rest.1, bytes);
        Ok((batch, part.record_count as u64))
    }

    /// Keeps the last `count` records of the current batch, which have `length` bytes.
    fn keep(&mut self, length: usize, count: i32, bytes: &mut usize) {
        self.whole = None;
        if let Some((header, payload)) = &mut self.current {
            *bytes -= payload.len() - length;
            (header.record_count, *payload) = (count, payload.slice(payload.len() - length..));
        }
    }
}

/// The source and the index of each partition, in the order that decides between equal timestamps: those that
/// are read first, the other tables, and the streams. Also the place of each source's first partition.
pub(super) fn partitions_in_order(
    reads: &[Input],
    counts: impl Iterator<Item = i32>,
) -> (Vec<(usize, i32)>, Vec<usize>) {
    let mut sources: Vec<_> = reads.iter().zip(counts).enumerate().collect();
    sources
        .sort_by_key(|(_, (it, _))| if it.is_read_first { 0 } else { 1 + u8::from(!it.is_table) });
    let mut partitions = Vec::new();
    let mut firsts = vec![0; reads.len()];
    for (source, (_, count)) in sources {
        firsts[source] = partitions.len();
        partitions.extend((0..count).map(|index| (source, index)));
    }
    (partitions, firsts)
}

/// The batch without compression. `None` if its records decompress to more than `room` bytes.
pub(super) fn inflate(
    header: &BatchHeader,
    batch: Bytes,
    room: usize,
) -> Result<Option<Bytes>, RunError> {
    let codec = header.attributes.codec().ok_or(CompressionError::UnknownCodec);
    let codec = codec.map_err(RunError::batch)?;
    if codec == Codec::None {
        return Ok(Some(batch));
    }
    let mut buffer = vec![0; BATCH_HEADER_BYTES];
    match decompress(codec, &batch[BATCH_HEADER_BYTES..], room.min(INFLATED_BYTES_MAX), &mut buffer)
    {
        Err(CompressionError::TooLarge(_)) => return Ok(None),
        other => other.map_err(RunError::batch)?,
    }
    let attributes = header.attributes.with_codec(Codec::None);
    Ok(Some(with_header(BatchHeader { attributes, ..*header }, buffer)))
}

/// Writes a header to the start of a batch. Tasks verify no checksum, so it gets none.
fn with_header(mut header: BatchHeader, mut batch: Vec<u8>) -> Bytes {
    header.batch_length = (batch.len() - BATCH_OVERHEAD_BYTES) as i32;
    header.write(&mut batch);
    batch.into()
}
