//! Outputs of a task on their way to other partitions, numbered by the task's producer.

use bytes::Bytes;
use vltava_protocol::ids::{
    LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence, Timestamp, TopicId,
    TopicPartition,
};
use vltava_protocol::record::builder::Unsealed;

use super::changelog::{MetadataRow, number};
use super::store::{StateStore, StoreId};

/// Sequences on the wire wrap around here.
const SEQUENCES: i64 = 1 << 31;
/// The number of sequences per epoch of a task's producer. Within the task, sequences of a later epoch are
/// greater; on the wire, each epoch starts at 0.
pub(crate) const EPOCH_SEQUENCES: i64 = 1 << 48;
const _: () = assert!(EPOCH_SEQUENCES % SEQUENCES == 0);
/// A partition that lost all or most of its replicas continues at least this many leader epochs later.
const EPOCHS_PER_LOSS: i32 = 1000;
/// How many bits of a producer id contain the partition.
pub(crate) const PARTITION_BITS: u32 = 16;

/// A batch that a task has written, in the form in which a producer would send it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OutputBatch<B = Bytes> {
    /// The destination.
    pub tp: TopicPartition,
    /// The batch.
    pub bytes: B,
    /// The number of its records.
    pub records: u32,
    /// The timestamp of its first record.
    pub first_timestamp: Timestamp,
}

impl OutputBatch<Unsealed> {
    /// Writes the header and the checksum.
    pub(crate) fn seal(self) -> OutputBatch {
        let Self { tp, bytes: (mut header, mut bytes), records, first_timestamp } = self;
        header.seal(&mut bytes);
        OutputBatch { tp, bytes: bytes.freeze(), records, first_timestamp }
    }
}

/// A batch on its way to a partition, with its final sequences.
#[derive(Clone, Debug)]
pub(crate) struct Output {
    pub(crate) tp: TopicPartition,
    /// The sequence of its first record.
    pub(crate) first: i64,
    pub(crate) records: u32,
    pub(crate) bytes: Bytes,
    pub(crate) first_timestamp: Timestamp,
    /// The offset of the changelog entry that contains it.
    pub(crate) entry: Offset,
    /// It was read from the changelog, and not written by this task.
    pub(crate) is_replayed: bool,
}

impl Output {
    /// Gives a batch the next sequences for its partition.
    pub(crate) fn number(
        mut batch: OutputBatch<Unsealed>,
        rows: &mut StateStore,
        (producer, epoch): (ProducerId, ProducerEpoch),
    ) -> Self {
        let key = MetadataRow::Sequence.key(&batch.tp);
        let first = number(rows, StoreId::TASK, &key).max(i64::from(epoch.0) * EPOCH_SEQUENCES);
        rows.put(StoreId::TASK, &key, Some(&(first + i64::from(batch.records)).to_be_bytes()));
        let (header, _) = &mut batch.bytes;
        header.producer_id = producer;
        header.producer_epoch = epoch;
        header.base_sequence = Sequence((first % SEQUENCES) as i32);
        let OutputBatch { tp, bytes, records, first_timestamp } = batch.seal();
        Self { tp, first, records, bytes, first_timestamp, entry: rows.entry(), is_replayed: false }
    }

    /// The key of the row with the delivered sequence of its partition.
    pub(crate) fn delivered(&self) -> Vec<u8> {
        MetadataRow::Delivered.key(&self.tp)
    }

    /// The epoch of the task's producer when the batch was numbered.
    pub(crate) fn producer_epoch(&self) -> ProducerEpoch {
        ProducerEpoch((self.first / EPOCH_SEQUENCES) as i16)
    }

    /// The sequence after its last record.
    pub(crate) fn end(&self) -> i64 {
        self.first + i64::from(self.records)
    }

    /// The full number of a sequence from the wire, which must be close to this batch.
    pub(crate) fn near(&self, sequence: Sequence) -> i64 {
        let before = self.first - 1;
        let ahead = (i64::from(sequence.0) - before).rem_euclid(SEQUENCES);
        before + if ahead < SEQUENCES / 2 { ahead } else { ahead - SEQUENCES }
    }
}

/// The epoch and the sequence that follow a task's last record for a partition, if there is one.
pub(crate) fn next_sequence(
    rows: &StateStore,
    tp: &TopicPartition,
) -> Option<(ProducerEpoch, Sequence)> {
    let next = Some(number(rows, StoreId::TASK, &MetadataRow::Sequence.key(tp)))
        .filter(|next| *next > 0)?;
    Some((ProducerEpoch((next / EPOCH_SEQUENCES) as i16), Sequence((next % SEQUENCES) as i32)))
}

/// The producer id of the task with this partition of a changelog. The task may send a batch again after any
/// time, so partitions must not expire the id while the changelog exists.
pub fn producer_of(log: TopicId, partition: PartitionIndex) -> ProducerId {
    let bits = 62 - PARTITION_BITS;
    let unique = (log.0.as_u128() as i64) & ((1 << bits) - 1);
    ProducerId(ProducerId::FIRST_OF_TASKS.0 | unique << PARTITION_BITS | i64::from(partition.0))
}

/// The epoch of that producer while the log has this leader epoch.
///
/// After a log has lost its end, the task would assign sequences again that partitions already have for other
/// records. They would drop the new records as duplicates. So every loss starts a new epoch.
pub(crate) fn producer_epoch(log: LeaderEpoch) -> ProducerEpoch {
    ProducerEpoch(i16::try_from(log.0 / EPOCHS_PER_LOSS).unwrap_or(i16::MAX))
}

#[cfg(test)]
pub(crate) mod tests {
    use vltava_protocol::ids::TopicName;
    use vltava_protocol::record::batch::BatchHeader;
    use vltava_protocol::record::builder::BatchBuilder;
    use vltava_protocol::record::compression::Codec;

    use super::*;

    pub(crate) fn tp(topic: &str) -> TopicPartition {
        TopicPartition::new(TopicName::new(topic), PartitionIndex(2))
    }

    pub(crate) fn output(rows: &mut StateStore, value: &[u8]) -> Output {
        output_in(0, rows, value)
    }

    fn output_in(epoch: i16, rows: &mut StateStore, value: &[u8]) -> Output {
        let mut builder = BatchBuilder::new(Codec::None, None);
        for _ in 0..3 {
            builder.append(Timestamp(7), None, Some(value), &[]);
        }
        let bytes = builder.build_unsealed();
        let batch = OutputBatch { tp: tp("out"), bytes, records: 3, first_timestamp: Timestamp(7) };
        Output::number(batch, rows, (ProducerId(9), ProducerEpoch(epoch)))
    }

    #[test]
    fn sequences_begin_again_on_the_wire() {
        let mut rows = StateStore::default();
        rows.put(
            StoreId::TASK,
            &MetadataRow::Sequence.key(&tp("out")),
            Some(&(3 * SEQUENCES + 1).to_be_bytes()),
        );
        let output = output(&mut rows, b"a");
        assert_eq!(BatchHeader::parse(&output.bytes).unwrap().base_sequence, Sequence(1));
        assert_eq!(output.near(Sequence(0)), 3 * SEQUENCES);
        assert_eq!(output.near(Sequence(i32::MAX)), 3 * SEQUENCES - 1);
        assert_eq!(output.near(Sequence(5)), 3 * SEQUENCES + 5);
    }

    #[test]
    fn sequences_begin_again_in_a_later_epoch() {
        let mut rows = StateStore::default();
        let mut last = -1;
        for (epoch, sequence) in [(0, 0), (0, 3), (2, 0), (2, 3), (3, 0)] {
            let output = output_in(epoch, &mut rows, b"a");
            let header = BatchHeader::parse(&output.bytes).unwrap();
            assert_eq!((header.producer_epoch.0, header.base_sequence.0), (epoch, sequence));
            assert_eq!(output.producer_epoch(), ProducerEpoch(epoch));
            assert!(output.first > last, "{} after {last}", output.first);
            last = output.first;
        }
    }
}
