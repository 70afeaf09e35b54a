//! Reads the batches with the records that a member has acquired.
//!
//! A response never lists an offset without a record as acquired: librdkafka would not acknowledge
//! it, so it would block its key until it has used up its attempts.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use vltava_coordinator::group::share::request::Acquired;
use vltava_coordinator::replay::ReplayError;
use vltava_node::partition::Partition;
use vltava_node::partition::committed::Isolation;
use vltava_protocol::ids::Offset;
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, split_batches};
use vltava_protocol::record::memory::BatchMemory;
use vltava_protocol::record::varint::read_varint;
use vltava_protocol::record::{BatchHeader, Codec, Records};
use vltava_storage::log::ReadError;

use super::read::{READ_BYTES, for_each_record, has_all_offsets, has_records};

/// The maximum number of gaps that one read reports. Later reads find the others.
const GAPS_MAX: usize = 1_000;
/// A smaller batch is always sent whole.
const TRIMMED_BYTES_MIN: usize = 2 << 10;
/// A batch is trimmed if it has at least this many records for each acquired one.
const TRIMMED_RECORDS_MIN: i64 = 2;

/// The first and the last offset of consecutive records.
type Offsets = (Offset, Offset);

/// The result of a read. Each acquired offset is in either `sent` or `unsent`.
#[derive(Debug, Default)]
pub(super) struct Batches {
    /// The batches that contain the sent records, in order.
    pub(super) records: BytesMut,
    pub(super) sent: Vec<Acquired>,
    /// The offsets that did not fit, or that the log does not have.
    pub(super) unsent: Vec<Offsets>,
    /// Where the log has no records, from the first such acquired offset on. They include offsets that were
    /// not acquired, so that the compacted backlog of a key does not take a request for each record.
    pub(super) gaps: Vec<Offsets>,
    /// The offset whose remote segment must be downloaded, if the read has ended for that reason.
    pub(super) remote: Option<Offset>,
    /// The acquired offsets that the read has not reached.
    pending: VecDeque<Acquired>,
}

impl Batches {
    /// Reads about `bytes_max`. Blocks on the disk.
    pub(super) fn read(
        partition: &Partition,
        isolation: Isolation,
        acquired: Vec<Acquired>,
        bytes_max: usize,
        memory: &BatchMemory,
    ) -> Result<Self, ReplayError> {
        let end = acquired.last().map_or(Offset::ZERO, |it| it.last.next());
        let view = &partition.view().keeping_from(end);
        let mut batches = Self { pending: acquired.into(), ..Self::default() };
        batches.skip_before(view.log_start_offset);
        while let Some(&Acquired { first, last, .. }) = batches.pending.front()
            && first < isolation.limit(view)
            && batches.records.len() < bytes_max
        {
            // The next acquired record may be far away.
            let bytes = if first == last { 1 } else { READ_BYTES };
            let mut position = first;
            let slices = isolation.read(partition, view, first, bytes);
            if let Err(ReadError::Remote { offset }) = slices {
                batches.remote = Some(offset);
                break;
            }
            for slice in slices? {
                for batch in split_batches(&slice) {
                    let (header, batch) = batch?;
                    if batches.pending.is_empty() || batches.records.len() >= bytes_max {
                        break;
                    }
                    batches.add(position, &header, &batch, memory)?;
                    position = position.max(header.end_offset());
                }
            }
            if position == first {
                break;
            }
        }
        Ok(batches.finish())
    }

    /// Handles the batch that follows `position`, or contains it.
    fn add(
        &mut self,
        mut position: Offset,
        header: &BatchHeader,
        batch: &Bytes,
        memory: &BatchMemory,
    ) -> Result<(), ReplayError> {
        let end = header.end_offset();
        if self.pending.front().is_none_or(|next| next.first >= end) {
            return Ok(());
        }
        let (sent_before, unsent_before) = (self.sent.len(), self.unsent.len());
        // The empty range at the end closes the last gap.
        for (first, last) in
            offsets_of(header, batch, memory)?.into_iter().chain([(end, end.previous())])
        {
            self.skip_before(first);
            if position < first && self.unsent.len() > unsent_before && self.gaps.len() < GAPS_MAX {
                self.gaps.push((position, first.previous()));
            }
            position = position.max(last.next());
            while let Some(part) = self.take_before(position) {
                self.sent.push(part);
            }
        }
        let sent = &self.sent[sent_before..];
        let start = self.records.len();
        if !sent.is_empty() && append_trimmed(header, batch, sent, &mut self.records).is_none() {
            self.records.truncate(start);
            self.records.extend_from_slice(batch);
        }
        Ok(())
    }

    /// Gives up on the pending offsets, and joins the ranges that were split between batches.
    fn finish(mut self) -> Self {
        self.skip_before(Offset(i64::MAX));
        self.sent.dedup_by(|next, before| {
            let continues =
                (before.last.next(), before.deliveries) == (next.first, next.deliveries);
            if continues {
                before.last = next.last;
            }
            continues
        });
        self
    }

    fn skip_before(&mut self, end: Offset) {
        while let Some(part) = self.take_before(end) {
            self.unsent.push((part.first, part.last));
        }
    }

    /// Removes the next pending range, as far as it is before `end`.
    fn take_before(&mut self, end: Offset) -> Option<Acquired> {
        let next = self.pending.front_mut().filter(|next| next.first < end)?;
        if next.last < end {
            return self.pending.pop_front();
        }
        Some(Acquired {
            first: std::mem::replace(&mut next.first, end),
            last: end.previous(),
            ..*next
        })
    }
}

/// The offsets at which a batch has records for consumers.
fn offsets_of(
    header: &BatchHeader,
    batch: &[u8],
    memory: &BatchMemory,
) -> Result<Vec<Offsets>, ReplayError> {
    let mut offsets: Vec<Offsets> = Vec::new();
    if has_records(header) && has_all_offsets(header) {
        offsets.push((header.base_offset, header.last_offset()));
    } else if has_records(header) {
        for_each_record(header, batch, memory, |offset, _| {
            match offsets.last_mut() {
                Some((_, last)) if last.next() == offset => *last = offset,
                _ => offsets.push((offset, offset)),
            }
            true
        })?;
    }
    Ok(offsets)
}

/// Appends a batch with only the sent records, if they are a small part of a large batch. A compressed batch
/// is never trimmed, because inflating it costs more than sending it.
fn append_trimmed(
    header: &BatchHeader,
    batch: &[u8],
    sent: &[Acquired],
    to: &mut BytesMut,
) -> Option<()> {
    let count: i64 = sent.iter().map(|it| it.last - it.first + 1).sum();
    if batch.len() < TRIMMED_BYTES_MIN
        || count * TRIMMED_RECORDS_MIN > header.record_count.into()
        || header.attributes.codec() != Some(Codec::None)
    {
        return None;
    }
    let start = to.len();
    to.extend_from_slice(&batch[..BATCH_HEADER_BYTES]);
    let mut rest = &batch[BATCH_HEADER_BYTES..];
    let mut offset = header.base_offset.previous();
    for range in sent {
        while offset < range.last {
            let record = split_record(&mut rest)?;
            offset = if has_all_offsets(header) {
                offset.next()
            } else {
                header.offset_of(Records::new(record, 1).next()?.ok()?.offset_delta)
            };
            if offset >= range.first {
                to.extend_from_slice(record);
            }
        }
    }
    BatchHeader { record_count: count as i32, ..*header }.seal(&mut to[start..]);
    Some(())
}

/// Splits off the first record of a payload, without parsing more than its length.
fn split_record<'a>(payload: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut body = *payload;
    let length = usize::try_from(read_varint(&mut body)?).ok()?;
    let (record, rest) = payload.split_at_checked(payload.len() - body.len() + length)?;
    *payload = rest;
    Some(record)
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::Timestamp;
    use vltava_protocol::record::batch::verify_crc;
    use vltava_protocol::record::{BatchBuilder, BatchFields, Record};

    use super::*;

    /// A batch from `base` to `last` with records of 100 bytes at these offsets.
    fn batch(base: i64, last: i64, offsets: &[i64]) -> Bytes {
        let mut builder = BatchBuilder::new(Codec::None, None);
        builder.append(Timestamp(0), None, Some(&[0; 100]), &[]);
        let single = builder.build(&BatchFields::default()).unwrap();
        let mut append = |_, record: &Record<'_>| {
            for offset in offsets {
                builder.append_record((offset - base) as i32, Timestamp(*offset), record);
            }
            true
        };
        for_each_record(
            &BatchHeader::parse(&single).unwrap(),
            &single,
            &BatchMemory::default(),
            &mut append,
        )
        .unwrap();
        let fields = BatchFields { base_offset: Offset(base), ..BatchFields::default() };
        builder.build_spanning(&fields, (last - base) as i32).unwrap()
    }

    fn read(log: &[Bytes], acquired: &[(i64, i64)]) -> Batches {
        let range =
            |&(first, last)| Acquired { first: Offset(first), last: Offset(last), deliveries: 1 };
        let mut batches =
            Batches { pending: acquired.iter().map(range).collect(), ..Batches::default() };
        let mut position = Offset(acquired[0].0);
        for batch in log {
            let header = BatchHeader::parse(batch).unwrap();
            batches.add(position, &header, batch, &BatchMemory::default()).unwrap();
            position = position.max(header.end_offset());
        }
        batches.finish()
    }

    fn numbers(offsets: impl IntoIterator<Item = Offsets>) -> Vec<(i64, i64)> {
        offsets.into_iter().map(|(first, last)| (first.0, last.0)).collect()
    }

    #[test]
    fn compacted_offsets_are_unsent_and_reported_as_gaps() {
        let log = [batch(3, 9, &[5, 6]), batch(10, 11, &[10, 11]), batch(12, 13, &[12, 13])];
        for (acquired, sent, unsent, gaps, batch_count) in [
            (&[(0, 0)][..], &[][..], &[(0, 0)][..], &[(0, 4), (7, 9)][..], 0),
            (&[(4, 12)], &[(5, 6), (10, 12)], &[(4, 4), (7, 9)], &[(4, 4), (7, 9)], 3),
            (&[(6, 6), (13, 13)], &[(6, 6), (13, 13)], &[], &[], 2),
        ] {
            let read = read(&log, acquired);
            assert_eq!(numbers(read.sent.iter().map(|it| (it.first, it.last))), sent);
            assert_eq!(numbers(read.unsent), unsent);
            assert_eq!(numbers(read.gaps), gaps);
            assert_eq!(split_batches(&read.records.freeze()).count(), batch_count);
        }
    }

    #[test]
    fn large_batch_is_trimmed_to_few_acquired_records() {
        let log = [batch(0, 999, &(0..1_000).collect::<Vec<_>>())];
        assert_eq!(read(&log, &[(0, 500)]).records, log[0]);
        let trimmed = read(&log, &[(7, 8), (500, 500)]).records;
        assert!(trimmed.len() < 500 && verify_crc(&trimmed));
        let header = BatchHeader::parse(&trimmed).unwrap();
        let mut records = Vec::new();
        for_each_record(&header, &trimmed, &BatchMemory::default(), |offset, record| {
            records.push((offset.0, header.timestamp_of(record.timestamp_delta).0));
            true
        })
        .unwrap();
        assert_eq!(records, [(7, 7), (8, 8), (500, 500)]);
    }
}
