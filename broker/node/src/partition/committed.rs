//! Reads for consumers that see only committed transactions.

use std::io;

use bytes::Bytes;
use vltava_protocol::ids::{Offset, ProducerId};
use vltava_protocol::record::batch::{BATCH_HEADER_BYTES, BatchHeader, split_batches, verify_crc};
use vltava_storage::log::ReadError;
use vltava_storage::read_view::{AbortedTransaction, ReadView};
use vltava_storage::slice::LogSlice;

use super::Partition;

/// Reads batches from `from` up to the last stable offset: about `bytes_max`, but at least one if there is
/// any. Instead of each batch of an aborted transaction, the result has an empty control batch, so that the
/// reader's position moves on. Blocks on the disk.
///
/// Its readers pass records on without their batch, or decide from headers which offsets have records, so
/// nobody could detect damage later. The result ends before a damaged batch. If that is the first one, it is
/// an error, and the partition [handles it](Partition::on_damaged_records).
pub fn read_verified(
    partition: &Partition,
    view: &ReadView,
    from: Offset,
    bytes_max: usize,
) -> Result<Vec<Bytes>, ReadError> {
    let (slices, aborted) =
        read(view, from, bytes_max).inspect_err(|error| partition.on_read_error(error))?;
    Ok(without_aborted(intact(partition, from, slices)?, &aborted))
}

/// Like [`read_verified`], for the console: reads the batches that begin before `limit`, including those of
/// aborted transactions, which are returned too. Does not displace other data from the page cache.
pub fn inspect_verified(
    partition: &Partition,
    view: &ReadView,
    from: Offset,
    limit: Offset,
    bytes_max: usize,
) -> Result<(Vec<Bytes>, Vec<AbortedTransaction>), ReadError> {
    let slices = view.read(from, limit, bytes_max, true);
    let slices = slices.inspect_err(|error| partition.on_read_error(error))?;
    let bytes = slices.iter().map(LogSlice::read_once).collect::<io::Result<Vec<_>>>()?;
    Ok((intact(partition, from, bytes)?, view.aborted(from, &slices)))
}

/// The batches before the first damaged one. If there are none, reports the damage and fails.
fn intact(
    partition: &Partition,
    from: Offset,
    mut slices: Vec<Bytes>,
) -> Result<Vec<Bytes>, ReadError> {
    if truncate_at_damage(&mut slices) && slices.is_empty() {
        let damage = format!("the batch with offset {from} has a wrong checksum");
        partition.on_damaged_records(&damage);
        return Err(io::Error::new(io::ErrorKind::InvalidData, damage).into());
    }
    Ok(slices)
}

fn read(
    view: &ReadView,
    from: Offset,
    bytes_max: usize,
) -> Result<(Vec<Bytes>, Vec<AbortedTransaction>), ReadError> {
    let slices = view.read(from, view.last_stable_offset, bytes_max, true)?;
    let mut bytes = Vec::with_capacity(slices.len());
    for slice in &slices {
        if !slice.is_recent() {
            slice.prefault()?;
        }
        bytes.push(slice.bytes()?);
    }
    Ok((bytes, view.aborted(from, &slices)))
}

fn without_aborted(slices: Vec<Bytes>, aborted: &[AbortedTransaction]) -> Vec<Bytes> {
    if aborted.is_empty() {
        return slices;
    }
    let mut batches = Vec::with_capacity(slices.len());
    for slice in &slices {
        hide(slice, aborted, &mut batches);
    }
    batches
}

/// Removes the first batch that may be damaged, and all later ones. Returns whether there was one.
///
/// The checksum does not cover a batch's offset, so each must continue the one before. The log has checked
/// the first batch against its index, and so it will check a batch that is removed here, in the next read.
fn truncate_at_damage(slices: &mut Vec<Bytes>) -> bool {
    let mut end = None;
    for (at, slice) in slices.iter_mut().enumerate() {
        let intact_size = |(header, batch): (BatchHeader, Bytes)| {
            let continues = end.is_none_or(|end| end == header.base_offset);
            (continues && verify_crc(&batch)).then(|| {
                end = Some(header.end_offset());
                batch.len()
            })
        };
        let intact: usize = split_batches(slice).map_while(Result::ok).map_while(intact_size).sum();
        if intact < slice.len() {
            slice.truncate(intact);
            slices.truncate(at + usize::from(intact > 0));
            return true;
        }
    }
    false
}

/// Whether a batch belongs to an aborted transaction.
pub fn is_aborted(header: &BatchHeader, aborted: &[AbortedTransaction]) -> bool {
    header.attributes.is_transactional()
        && !header.attributes.is_control()
        && aborted.iter().any(|transaction| {
            transaction.producer == header.producer_id
                && (transaction.first_offset..transaction.marker).contains(&header.base_offset)
        })
}

/// The open transactions of a partition: their producers, and the offsets of their first records.
pub fn open_transactions(partition: &Partition, view: &ReadView) -> Vec<(ProducerId, Offset)> {
    if view.last_stable_offset == view.high_watermark {
        return Vec::new();
    }
    let producers = partition.producers().into_iter();
    producers.filter_map(|state| Some((state.producer, state.transaction?))).collect()
}

/// Why consumers that see only committed transactions do not get a batch: its transaction is `aborted`, or
/// `undecided`.
pub fn hidden(
    header: &BatchHeader,
    aborted: &[AbortedTransaction],
    open: &[(ProducerId, Offset)],
) -> Option<&'static str> {
    let is_open = |(producer, first_offset): &(ProducerId, Offset)| {
        *producer == header.producer_id && *first_offset <= header.base_offset
    };
    if is_aborted(header, aborted) {
        Some("aborted")
    } else if header.attributes.is_transactional() && open.iter().any(is_open) {
        Some("undecided")
    } else {
        None
    }
}

fn hide(bytes: &Bytes, aborted: &[AbortedTransaction], batches: &mut Vec<Bytes>) {
    for batch in split_batches(bytes) {
        // The reader reports a damaged batch.
        let Ok((mut header, batch)) = batch else { return batches.push(bytes.clone()) };
        if !is_aborted(&header, aborted) {
            batches.push(batch);
            continue;
        }
        let mut empty = vec![0; BATCH_HEADER_BYTES];
        header.attributes = header.attributes.with_control();
        header.record_count = 0;
        header.seal(&mut empty);
        batches.push(empty.into());
    }
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::Timestamp;
    use vltava_protocol::record::{Attributes, BatchBuilder, BatchFields, Codec};

    use super::*;

    #[test]
    fn read_ends_before_the_batch_with_any_flipped_bit() {
        /// The checksum covers neither of these. A wrong epoch changes no record.
        const OFFSET: std::ops::Range<usize> = 0..8;
        const EPOCH: std::ops::Range<usize> = 12..16;
        let batch = |offset| {
            let mut builder = BatchBuilder::new(Codec::None, None);
            builder.append(Timestamp(0), None, Some(b"value"), &[]);
            let fields = BatchFields { base_offset: Offset(offset), ..BatchFields::default() };
            builder.build(&fields).unwrap()
        };
        let (size, log) = (batch(0).len(), [0, 1, 2, 3].map(batch).concat());
        let slices =
            |log: &[u8]| log.chunks(2 * size).map(Bytes::copy_from_slice).collect::<Vec<_>>();
        assert!(!truncate_at_damage(&mut slices(&log)));
        // The log checks the offset of the first batch.
        for bit in (8 * OFFSET.end..8 * log.len()).filter(|bit| !EPOCH.contains(&(bit / 8 % size)))
        {
            let mut damaged = log.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let mut read = slices(&damaged);
            assert!(truncate_at_damage(&mut read), "bit {bit}");
            assert_eq!(read, slices(&log[..bit / 8 / size * size]), "bit {bit}");
        }
    }

    #[test]
    fn aborted_batches_become_empty() {
        let batch = |offset, producer, is_transactional| {
            let mut builder = BatchBuilder::new(Codec::None, None);
            builder.append(Timestamp(0), None, Some(b"a"), &[]);
            builder.append(Timestamp(0), None, Some(b"b"), &[]);
            let attributes = Attributes::default();
            let fields = BatchFields {
                base_offset: Offset(offset),
                producer_id: ProducerId(producer),
                attributes: if is_transactional {
                    attributes.with_transactional()
                } else {
                    attributes
                },
                ..BatchFields::default()
            };
            builder.build(&fields).unwrap()
        };
        let log = [(0, 7, true), (2, 8, true), (4, 7, true), (7, 7, true), (9, 7, false)];
        let log: Vec<_> = log.map(|(offset, producer, it)| batch(offset, producer, it)).into();
        let (producer, first_offset, marker) = (ProducerId(7), Offset(0), Offset(6));
        let mut seen = Vec::new();
        hide(
            &log.concat().into(),
            &[AbortedTransaction { producer, first_offset, marker }],
            &mut seen,
        );
        let seen = seen.iter().map(|batch| BatchHeader::parse(batch).unwrap());
        let seen: Vec<_> =
            seen.map(|it| (it.base_offset.0, it.end_offset().0, it.record_count)).collect();
        assert_eq!(seen, [(0, 2, 0), (2, 4, 2), (4, 6, 0), (7, 9, 2), (9, 11, 2)]);
    }
}
