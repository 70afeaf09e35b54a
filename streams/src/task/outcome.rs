//! What a task has done with an input record: the answer to "why did it give no output?".

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::Sequence;
use vltava_protocol::record::batch::BatchHeader;

/// What a pipeline has done with a record. It is what the task has noted, never an inference.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The task has not read it yet.
    NotRead,
    /// The task does not remember it: it remembers only its newest records, since it started on its node.
    Unknown,
    /// What happened to it and to the records that were made from it, in the order of the nodes.
    Processed(Vec<Effect>),
}

/// One thing that an operator has done with a record, or with one that was made from it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Effect {
    /// The name of the operator's node.
    pub node: String,
    /// What it has done.
    pub kind: EffectKind,
    /// Why the record was rejected or has failed, if that is still known. It may quote records.
    pub reason: Option<String>,
    /// Where the record was written, for [`EffectKind::Written`] and [`EffectKind::Passed`].
    pub output: Option<OutputRecord>,
}

/// What an operator can do with a record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EffectKind {
    /// It has changed the operator's state: a window, an aggregate, a table, or records that wait. What a
    /// timer emits from that state later is not an effect of the record.
    Stored,
    /// The operator has emitted nothing and stored nothing, like a filter.
    Dropped,
    /// A join has found no row for it.
    NoMatch,
    /// It came too late.
    Late,
    /// The operator has rejected it.
    Rejected,
    /// It has failed, and all its other effects were rolled back.
    Failed,
    /// It was written to a topic.
    Written,
    /// It was passed to another task, through an internal topic.
    Passed,
    /// It was combined with any similar records of its step, so its trace ends. Since cluster version 6.
    Combined,
    /// It has more effects than a task notes for one record. This is the first of the others.
    More,
}

/// A record that a task has written.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OutputRecord {
    /// Its topic.
    pub topic: String,
    /// Its partition.
    pub partition: i32,
    /// `None` if the task works at least once, or has not finished the record's batch.
    pub id: Option<RecordId>,
}

/// Identifies a record of an idempotent producer within a partition, before it has an offset.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RecordId {
    /// The producer id of its batch.
    pub producer: i64,
    /// The producer epoch of its batch.
    pub epoch: i16,
    /// Its sequence number.
    pub sequence: i32,
}

/// A record in an input partition of a task.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum InputRecord {
    /// The record at this offset.
    At(i64),
    /// A record that another task has [passed](EffectKind::Passed) to this one.
    Passed(RecordId),
}

impl Effect {
    /// The record that another task has received, if it can be identified.
    pub fn passed(&self) -> Option<(&OutputRecord, RecordId)> {
        let output = self.output.as_ref().filter(|_| self.kind == EffectKind::Passed)?;
        Some((output, output.id?))
    }
}

impl RecordId {
    /// The id of the first record in a batch.
    pub(crate) fn first_in(batch: &BatchHeader) -> Self {
        let (producer, epoch) = (batch.producer_id.0, batch.producer_epoch.0);
        Self { producer, epoch, sequence: batch.base_sequence.0 }
    }

    /// The id of the record that the producer wrote this many records earlier.
    pub(crate) fn before(self, records: i32) -> Self {
        Self { sequence: self.sequence.wrapping_sub(records) & i32::MAX, ..self }
    }

    /// Its index among `count` records that start with `first`, if it is one of them.
    pub(crate) fn index_from(self, first: Self, count: i32) -> Option<i32> {
        let has_producer = (self.producer, self.epoch) == (first.producer, first.epoch)
            && first.sequence != Sequence::NONE.0;
        Some(self.before(first.sequence).sequence).filter(|index| has_producer && *index < count)
    }

    /// Its offset, if it is in this batch of the log.
    pub fn offset_in(self, batch: &BatchHeader) -> Option<i64> {
        let index =
            self.index_from(Self::first_in(batch), batch.last_offset_delta.checked_add(1)?)?;
        Some(batch.offset_of(index).0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_found_among_records_whose_sequences_wrap_around() {
        let id = |producer, epoch, sequence| RecordId { producer, epoch, sequence };
        let first = id(7, 1, i32::MAX - 1);
        assert_eq!(id(7, 1, 1).before(3), first);
        for (wanted, index) in [
            (first, Some(0)),
            (id(7, 1, 0), Some(2)),
            (id(7, 1, 1), None),
            (first.before(1), None),
            (id(7, 2, 0), None),
            (id(8, 1, 0), None),
        ] {
            assert_eq!(wanted.index_from(first, 3), index, "{wanted:?}");
        }
    }
}
