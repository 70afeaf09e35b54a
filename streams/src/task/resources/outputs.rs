//! The outputs of a task: one batch builder for each partition that it writes to.
//!
//! A record goes to the partition of its key, by Kafka's default partitioner, like equal keys from other
//! producers. Records without a key fill one batch for one partition, then one for the next. Until the number
//! of partitions of a topic is known, its records wait in a single builder.

use std::collections::HashMap;
use std::ops::Range;

use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicName, TopicPartition};
use vltava_protocol::record::batch::BATCH_HEADER_BYTES;
use vltava_protocol::record::builder::{BatchBuilder, Mark, Unsealed};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_protocol::record::record::{Record as WireRecord, Records};

use crate::repartition::{Progress, is_repartition, is_weighted, watermark};
use crate::state::output::OutputBatch;
use crate::task::processor::FaultCause;
use crate::task::trace::Trace;

pub(crate) mod letters;
mod rejections;
pub(crate) mod traced;

/// The most topics that a task may write to. More would probably be a mistake in a topic's name.
const TOPICS_MAX: usize = 10_000;
/// A batch is closed at this size. Topics accept batches of up to about 1 MiB by default.
const BATCH_BYTES: usize = 256 << 10;
/// The most room that the slots of a task expect to need in the next step. Further slots free their buffers.
const EXPECTED_BYTES_MAX: usize = 8 << 20;
/// The most bytes of outputs and changed rows that one record may produce. They are written to the changelog
/// in one entry, which takes twice as many.
pub(crate) const RECORD_BYTES_MAX: usize = 32 << 20;
/// The most bytes of a record besides its key, value and headers.
const RECORD_HEADER_BYTES: usize = 64;

/// The index of a topic among the outputs of a task.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct OutputId(usize);

/// Collects the records that a task emits, in one batch per partition.
#[derive(Default, Debug)]
pub(crate) struct Outputs {
    topics: Vec<Topic>,
    by_name: HashMap<String, OutputId>,
    /// Batches that were filled since the last call of `close`.
    closed: Vec<OutputBatch<Unsealed>>,
    /// The slots that the current record has written to, with their state before it.
    touched: Vec<(OutputId, usize, Before)>,
    /// The number of the current record.
    pub(super) record: u64,
    /// Bytes written since batches were last returned.
    pub(super) bytes: usize,
    /// Bytes written for the current record.
    pub(crate) record_bytes: usize,
}

#[derive(Debug)]
#[allow(clippy::struct_excessive_bools)] // Independent facts.
struct Topic {
    name: TopicName,
    /// One per partition, or a single one while their number is not known.
    slots: Vec<Slot>,
    is_known: bool,
    /// The largest batch that the topic accepts.
    batch_bytes_max: usize,
    /// It is compacted.
    needs_keys: bool,
    /// The topology has its name, which therefore no record has chosen.
    is_fixed: bool,
    /// It cannot be created, so its records fail.
    is_rejected: bool,
    /// The slot for records without a key.
    sticky: usize,
    /// Each record goes to all partitions.
    is_broadcast: bool,
}

#[derive(Debug)]
struct Slot {
    builder: BatchBuilder,
    /// Timestamp of the first record in the builder.
    first_timestamp: Timestamp,
    /// The number of the last record that wrote here.
    record: u64,
    /// The number of records in its closed batches.
    closed_records: u64,
    /// How much room its next batch gets.
    expected_bytes: usize,
}

/// What is needed to roll a slot back.
#[derive(Clone, Copy, Debug)]
struct Before {
    mark: Mark,
    first_timestamp: Timestamp,
}

impl Slot {
    fn new() -> Self {
        let builder = BatchBuilder::new(Codec::None, None);
        let first_timestamp = Timestamp::NONE;
        Self { builder, first_timestamp, record: 0, closed_records: 0, expected_bytes: 0 }
    }
}

impl Outputs {
    /// The open topics.
    pub(crate) fn names(&self) -> Vec<TopicName> {
        self.topics.iter().map(|topic| topic.name.clone()).collect()
    }

    /// Opens a topic whose name was checked by the build.
    pub(crate) fn open(&mut self, topic: &str) -> OutputId {
        let id = self.topic(topic).expect("the build has checked the name");
        self.topics[id.0].is_fixed = true;
        id
    }

    /// Opens a topic of which every partition gets all records.
    pub(crate) fn open_broadcast(&mut self, topic: &str) -> OutputId {
        let id = self.open(topic);
        self.topics[id.0].is_broadcast = true;
        id
    }

    /// Opens a topic. Fails if the name is not valid or there are too many topics.
    pub(crate) fn topic(&mut self, name: &str) -> Result<OutputId, FaultCause> {
        if let Some(&id) = self.by_name.get(name) {
            return Ok(id);
        }
        if self.topics.len() >= TOPICS_MAX {
            return Err(FaultCause::TopicCount);
        }
        TopicName::validate(name).map_err(|_| FaultCause::TopicName)?;
        let id = OutputId(self.topics.len());
        let slots = vec![Slot::new()];
        let name_of_topic = TopicName::new(name);
        let batch_bytes_max = usize::MAX;
        self.topics.push(Topic {
            name: name_of_topic,
            slots,
            is_known: false,
            batch_bytes_max,
            needs_keys: false,
            is_fixed: false,
            is_rejected: false,
            sticky: 0,
            is_broadcast: false,
        });
        self.by_name.insert(name.to_owned(), id);
        Ok(id)
    }

    /// The number of repartition partitions that this task writes to.
    pub(crate) fn repartitions(&self) -> usize {
        let topics = self.topics.iter().filter(|topic| is_repartition(&topic.name));
        topics.map(|topic| topic.slots.len()).sum()
    }

    /// Writes watermarks to the pipeline's repartition topics: to all partitions, or only to those that have
    /// new records. Returns whether it wrote any. Must not be called while a record is processed.
    pub(super) fn write_watermarks(
        &mut self,
        time: Timestamp,
        to_all: bool,
        progress: &Progress,
    ) -> bool {
        let progress = progress.encode();
        let mut has_written = false;
        for topic in self.topics.iter_mut().filter(|it| it.is_known && is_repartition(&it.name)) {
            for slot in &mut topic.slots {
                if slot.builder.is_empty() {
                    if !to_all {
                        continue;
                    }
                    slot.first_timestamp = time;
                }
                slot.builder.append(time, None, None, &[watermark(&progress)]);
                has_written = true;
            }
        }
        has_written
    }

    pub(crate) fn unknown(&self) -> impl Iterator<Item = &TopicName> {
        self.topics.iter().filter(|topic| !topic.is_known).map(|topic| &topic.name)
    }

    pub(crate) fn known(&self) -> impl Iterator<Item = &TopicName> {
        self.topics.iter().filter(|it| it.is_known && !it.is_rejected).map(|topic| &topic.name)
    }

    /// Whether a batch of a topic has room for a record with this much content.
    pub(crate) fn fits(&self, name: &str, content: usize) -> bool {
        let bytes = BATCH_HEADER_BYTES + RECORD_HEADER_BYTES + content;
        self.by_name.get(name).is_none_or(|id| bytes <= self.topics[id.0].batch_bytes_max)
    }

    pub(crate) fn partitions_of(&self, name: &TopicName) -> Option<i32> {
        let topic = &self.topics[self.by_name.get(name.as_str())?.0];
        topic.is_known.then_some(topic.slots.len() as i32)
    }

    /// Sets the number of partitions of a topic, and distributes the records that waited for it. If the topic
    /// has grown, keys go to their new partitions from now on, as with other producers. Returns whether the
    /// topic accepts all of them: if one is too large, this is noticed only now, after its input was
    /// processed.
    pub(super) fn set_topic(
        &mut self,
        name: &TopicName,
        partitions: i32,
        batch_bytes_max: usize,
        trace: &mut Trace,
    ) -> bool {
        let Some(&id) = self.by_name.get(name.as_str()) else { return true };
        let Ok(count @ 1..) = usize::try_from(partitions) else { return true };
        let topic = &mut self.topics[id.0];
        topic.batch_bytes_max = batch_bytes_max;
        if topic.is_known {
            // A topic that was created again may have fewer partitions.
            let used = topic.slots.iter().rposition(|slot| !slot.builder.is_empty());
            topic.slots.resize_with(count.max(used.map_or(0, |last| last + 1)), Slot::new);
            topic.sticky %= topic.slots.len();
            return true;
        }
        topic.is_known = true;
        let slots = (0..count).map(|_| Slot::new()).collect();
        let mut waiting = std::mem::replace(&mut topic.slots, slots).remove(0);
        if waiting.builder.is_empty() {
            return true;
        }
        let mut takes_all = true;
        let mut places = Vec::new();
        let (header, batch) = waiting.builder.build_unsealed();
        for record in Records::new(&batch[BATCH_HEADER_BYTES..], header.record_count) {
            let record = record.expect("it was just built");
            self.begin_record();
            let timestamp = header.timestamp_of(record.timestamp_delta);
            takes_all &= self.append(id, timestamp, &record, trace).is_ok();
            places.extend(self.touched.first().map(|(_, at, _)| self.newest(id, *at)));
        }
        if takes_all {
            trace.place(id.0 as u16, &places);
        }
        self.begin_record();
        takes_all
    }

    /// Starts a record: the previous one can no longer be rolled back, and the batches that it filled are
    /// closed.
    #[inline]
    pub(super) fn begin_record(&mut self) {
        self.record += 1;
        self.record_bytes = 0;
        while let Some((id, at, _)) = self.touched.pop() {
            let topic = &mut self.topics[id.0];
            if topic.is_known && topic.slots[at].builder.bytes() >= BATCH_BYTES {
                self.closed.push(topic.close(at));
            }
        }
    }

    /// Removes what the current record has written.
    pub(super) fn roll_back(&mut self) {
        for (id, at, before) in self.touched.drain(..) {
            let slot = &mut self.topics[id.0].slots[at];
            slot.builder.truncate(before.mark);
            slot.first_timestamp = before.first_timestamp;
            slot.record = 0;
        }
    }

    /// Adds a record to the batch of its partition. Fails if the topic would not accept it.
    #[inline]
    pub(super) fn append(
        &mut self,
        id: OutputId,
        timestamp: Timestamp,
        record: &WireRecord<'_>,
        trace: &mut Trace,
    ) -> Result<(), FaultCause> {
        let Topic { batch_bytes_max: most, needs_keys, is_rejected, .. } = self.topics[id.0];
        if is_rejected {
            return Err(FaultCause::TopicRejected);
        }
        if needs_keys && record.key.is_none() {
            return Err(FaultCause::NoKeyToCompact);
        }
        let content = record.key.map_or(0, <[u8]>::len)
            + record.value.map_or(0, <[u8]>::len)
            + record.headers.bytes();
        for at in self.topics[id.0].slots_of(record.key) {
            self.bytes += content + RECORD_HEADER_BYTES;
            self.record_bytes += content + RECORD_HEADER_BYTES;
            if self.record_bytes > RECORD_BYTES_MAX {
                return Err(FaultCause::TooMuch);
            }
            let builder = self.builder(id, at, timestamp, content);
            if content > most {
                // The builder would keep the memory of a copy after the rollback.
                return Err(FaultCause::TooLarge);
            }
            builder.append_record(builder.record_count(), timestamp, record);
            if builder.bytes() > most {
                // The batch has other records only if an earlier output of this record is one of them.
                let is_alone = builder.record_count() == 1;
                return Err(if is_alone {
                    FaultCause::TooLarge
                } else {
                    FaultCause::TooLargeTogether
                });
            }
            trace.note_written(self.newest(id, at));
        }
        Ok(())
    }

    /// The builder of a slot for a record. The slot's previous state is remembered for a rollback. The
    /// builder has room for `content` bytes, if the topic's batches can be that large.
    #[inline]
    fn builder(
        &mut self,
        id: OutputId,
        at: usize,
        timestamp: Timestamp,
        content: usize,
    ) -> &mut BatchBuilder {
        let topic = &mut self.topics[id.0];
        let slot = &topic.slots[at];
        let is_full = slot.builder.bytes() + content + RECORD_HEADER_BYTES > topic.batch_bytes_max;
        if is_full && slot.record != self.record && !slot.builder.is_empty() {
            // The records before this one are complete.
            self.closed.push(topic.close(at));
        }
        let slot = &mut topic.slots[at];
        if slot.record != self.record {
            slot.record = self.record;
            let first_timestamp = slot.first_timestamp;
            self.touched.push((id, at, Before { mark: slot.builder.mark(), first_timestamp }));
        }
        if slot.builder.is_empty() {
            slot.first_timestamp = timestamp;
            slot.builder.reserve(slot.expected_bytes.min(2 * BATCH_BYTES));
        }
        &mut slot.builder
    }

    /// Closes all batches and returns them, except those of topics whose number of partitions is
    /// not known. Must not be called while a record is processed.
    pub(super) fn close(&mut self) -> impl Iterator<Item = OutputBatch<Unsealed>> {
        assert!(self.touched.is_empty(), "no record can be rolled back once its batch is closed");
        self.bytes = 0;
        let mut room = EXPECTED_BYTES_MAX;
        for topic in self.topics.iter_mut().filter(|topic| topic.is_known) {
            for at in 0..topic.slots.len() {
                if !topic.slots[at].builder.is_empty() {
                    self.closed.push(topic.close(at));
                }
                let slot = &mut topic.slots[at];
                if slot.expected_bytes > room {
                    // A builder shares the memory of its last batch, and would keep it allocated.
                    *slot = Slot { closed_records: slot.closed_records, ..Slot::new() };
                }
                room -= slot.expected_bytes;
            }
        }
        self.closed.drain(..)
    }

    /// Frees the buffers of empty builders, so that the memory of a closed batch is freed with that batch.
    /// Each slot keeps its expected size, so its next batch is still allocated at once.
    pub(crate) fn free_buffers(&mut self) {
        let slots = self.topics.iter_mut().flat_map(|topic| &mut topic.slots);
        for slot in slots.filter(|slot| slot.builder.is_empty()) {
            slot.builder = BatchBuilder::new(Codec::None, None);
        }
    }
}

impl Topic {
    /// The slots for a record with this key.
    #[inline]
    fn slots_of(&self, key: Option<&[u8]>) -> Range<usize> {
        let count = self.slots.len();
        let at = match key {
            _ if self.is_broadcast => return 0..count,
            _ if count == 1 => 0,
            Some(key) => partition_of_key(key, count as i32).0 as usize,
            None if is_weighted(self.name.as_str()) => return 0..count,
            None => self.sticky,
        };
        at..at + 1
    }

    fn close(&mut self, at: usize) -> OutputBatch<Unsealed> {
        let slot = &mut self.slots[at];
        let records = slot.builder.record_count() as u32;
        slot.closed_records += u64::from(records);
        // The last batch of a step is shorter than the next one, so the estimate falls slowly.
        slot.expected_bytes = (slot.builder.bytes() * 9 / 8).max(slot.expected_bytes * 15 / 16);
        let bytes = slot.builder.build_unsealed();
        let first_timestamp = std::mem::replace(&mut slot.first_timestamp, Timestamp::NONE);
        if at == self.sticky {
            self.sticky = (at + 1) % self.slots.len();
        }
        let tp = TopicPartition::new(self.name.clone(), PartitionIndex(at as i32));
        OutputBatch { tp, bytes, records, first_timestamp }
    }
}

#[cfg(test)]
mod tests {
    use vltava_protocol::record::record::Headers;

    use super::*;

    #[test]
    fn kept_buffers_do_not_grow_with_the_number_of_partitions() {
        let mut outputs = Outputs::default();
        let mut trace = Trace::default();
        let id = outputs.open("out");
        outputs.set_topic(&TopicName::new("out"), 100, usize::MAX, &mut trace);
        let bytes = vec![0; BATCH_BYTES];
        let key = None;
        let value = Some(&bytes[..]);
        let headers = Headers::default();
        let record =
            WireRecord { attributes: 0, timestamp_delta: 0, offset_delta: 0, key, value, headers };
        outputs.begin_record();
        // Each partition gets two batches, and the second one has room to spare.
        for _ in 0..200 {
            assert!(outputs.append(id, Timestamp(0), &record, &mut trace).is_ok());
            outputs.begin_record();
        }
        let batches = outputs.close().map(|batch| batch.seal().bytes);
        let kept: usize = batches.filter(|it| !it.is_unique()).map(|it| it.len()).sum();
        assert!((1..=EXPECTED_BYTES_MAX).contains(&kept), "{kept} bytes");
    }
}
