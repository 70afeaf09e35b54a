//! The outputs of a task: one batch builder for each partition that it writes to.
//!
//! A record goes to the partition of its key, by Kafka's default partitioner, like equal keys from other
//! producers. Records without a key fill one batch for one partition, then one for the next. Until the number
//! of partitions of a topic is known, its records wait in a single builder.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use vltava_protocol::ids::{PartitionIndex, Timestamp, TopicName, TopicPartition};
use vltava_protocol::record::builder::{BatchBuilder, BatchFields, Mark};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::record::partitioner::partition_of_key;
use vltava_protocol::record::record::{Header, Record as WireRecord, Records};

use crate::buffer::Buffer;
use crate::record::RawRecord;
use crate::repartition::{InputWatermark, Progress, RepartitionInput, is_repartition, watermark};
use crate::schemas::Schemas;
use crate::schemas::encoded::ORIGIN_HEADER;
use crate::state::output::OutputBatch;
use crate::state::store::StateStore;
use crate::task::clocks::{ClockId, Clocks, NEVER};
use crate::task::inbox::Inboxes;
use crate::task::placement::Placement;
use crate::task::processor::{DEAD_LETTERS, FaultCause, Meter, ProcessorId, ProcessorNode};
use crate::task::time::InputTime;
use crate::task::trace::Trace;

pub(crate) mod failures;
mod refusals;
pub(crate) mod traced;
pub(crate) mod work;

use failures::Failures;

/// The most topics that a task may write to. More would probably be a mistake in a topic's name.
const TOPICS_MAX: usize = 10_000;
/// A batch is closed at this size. Topics accept batches of up to about 1 MiB by default.
const BATCH_BYTES: usize = 256 << 10;
/// The most bytes of outputs and changed rows that one record may produce. They are written to the changelog
/// in one entry, which takes twice as many.
pub(crate) const RECORD_BYTES_MAX: usize = 32 << 20;
/// The most bytes of a record besides its key, value and headers.
const RECORD_HEADER_BYTES: usize = 64;
/// The most bytes of the reason in a dead letter. A reason may quote a record of any size.
const REASON_BYTES_MAX: usize = 2000;

/// The header of a dead letter or a rejected record that contains the reason.
pub const REASON_HEADER: &str = "vltava.reason";
/// The header that names the node where the record failed or was rejected.
pub const NODE_HEADER: &str = "vltava.node";

/// The index of a topic among the outputs of a task.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct OutputId(usize);

/// A node that sets a record aside, and the operator that stands for such records, such as `late`.
pub(crate) type Outlet = (ProcessorId, &'static str);

/// Collects the records that a task emits, in one batch per partition.
#[derive(Debug)]
pub struct Outputs {
    topics: Vec<Topic>,
    by_name: HashMap<String, OutputId>,
    /// For the headers of dead letters.
    nodes: Arc<[ProcessorNode]>,
    /// The counters of [outlets](Outlet), indexed by node.
    outlets: Vec<Meter>,
    /// Batches that were filled since the last call of `close`.
    closed: Vec<OutputBatch>,
    /// The slots that the current record has written to, with their state before it.
    touched: Vec<(OutputId, usize, Before)>,
    /// The number of the current record.
    record: u64,
    /// The task's state. A record changes it and writes outputs, or does neither.
    pub(crate) state: StateStore,
    /// The task's time: the timestamp of the newest record read, or later if its inputs are silent.
    pub(crate) time: Timestamp,
    /// The event times that it has read.
    pub(crate) clocks: Clocks,
    /// The upper limit of the task's time: writers to its inputs may still emit records that are this old.
    pub(crate) time_max: Timestamp,
    /// The newest time of the writers, and how much they had read by then.
    pub(crate) upstream: (Timestamp, i64),
    /// The inputs that are repartition topics.
    pub(crate) repartition_inputs: Vec<RepartitionInput>,
    /// The inputs that are only looked up.
    pub(crate) looked_up: Vec<TopicPartition>,
    /// What advances the time of its other inputs.
    pub(crate) stream_time: InputTime,
    /// Bytes written since batches were last returned.
    bytes: usize,
    /// The [work] for the records since then, without the current one.
    work: usize,
    /// The work at which the task is full.
    pub(crate) work_max: usize,
    /// Records read, without watermarks and without tables that are only looked up.
    pub(crate) records: u64,
    /// Bytes written for the current record.
    pub(super) record_bytes: usize,
    pub(crate) failures: Failures,
    /// Whether long searches run on their own threads. Not in virtual time.
    pub(crate) has_search_threads: bool,
    /// Processes have crashed at the current timer: the records that it emits fail, and its state is removed.
    pub(crate) is_refused: bool,
    pub(crate) placement: Placement,
    /// What has happened to the newest input records.
    pub(crate) trace: Trace,
    /// The index of the rows that wait for workers.
    pub(crate) inboxes: Inboxes,
    pub(crate) schemas: Schemas,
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
    is_refused: bool,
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
        Self { builder, first_timestamp: Timestamp::NONE, record: 0, closed_records: 0 }
    }
}

impl Outputs {
    pub(crate) fn new(nodes: Arc<[ProcessorNode]>) -> Self {
        Self {
            topics: Vec::new(),
            by_name: HashMap::new(),
            outlets: vec![Meter::default(); nodes.len()],
            nodes,
            closed: Vec::new(),
            touched: Vec::new(),
            record: 0,
            state: StateStore::default(),
            time: NEVER,
            clocks: Clocks::default(),
            time_max: Timestamp(i64::MAX),
            upstream: (Timestamp::NONE, 0),
            repartition_inputs: Vec::new(),
            looked_up: Vec::new(),
            stream_time: InputTime::Timestamps,
            bytes: 0,
            work: 0,
            work_max: usize::MAX,
            records: 0,
            record_bytes: 0,
            failures: Failures::default(),
            has_search_threads: false,
            is_refused: false,
            placement: Placement::default(),
            trace: Trace::default(),
            inboxes: Inboxes::default(),
            schemas: Schemas::default(),
        }
    }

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
        let (name_of_topic, batch_bytes_max) = (TopicName::new(name), usize::MAX);
        self.topics.push(Topic {
            name: name_of_topic,
            slots,
            is_known: false,
            batch_bytes_max,
            needs_keys: false,
            is_fixed: false,
            is_refused: false,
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
    pub(crate) fn write_watermarks(&mut self, to_all: bool, progress: &Progress) -> bool {
        // If many timers are due at the same time, some may still have to run.
        let due = self.state.next_due.map_or(i64::MAX, |due| due.0.saturating_sub(1));
        let time = self.time.min(Timestamp(due));
        let time = self.inboxes.hold().map_or(time, |hold| hold.min(time)).max(Timestamp::NONE);
        let (progress, mut has_written) = (progress.encode(), false);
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
        self.topics.iter().filter(|it| it.is_known && !it.is_refused).map(|topic| &topic.name)
    }

    pub(crate) fn partitions_of(&self, name: &TopicName) -> Option<i32> {
        let topic = &self.topics[self.by_name.get(name.as_str())?.0];
        topic.is_known.then_some(topic.slots.len() as i32)
    }

    /// Sets the number of partitions of a topic, and distributes the records that waited for it. If the topic
    /// has grown, keys go to their new partitions from now on, as with other producers. Returns whether the
    /// topic accepts all of them: if one is too large, this is noticed only now, after its input was
    /// processed.
    pub(crate) fn set_topic(
        &mut self,
        name: &TopicName,
        partitions: i32,
        batch_bytes_max: usize,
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
        let (mut takes_all, mut places) = (true, Vec::new());
        let batch = waiting.builder.build(&BatchFields::default());
        let batch = batch.expect("nothing is compressed");
        let (header, payload) = crate::record::split(&batch).expect("it was just built");
        for record in Records::new(payload, header.record_count) {
            let record = record.expect("it was just built");
            self.begin_record();
            let timestamp = header.timestamp_of(record.timestamp_delta);
            takes_all &= self.append(id, timestamp, &record).is_ok();
            places.extend(self.touched.first().map(|(_, at, _)| self.newest(id, *at)));
        }
        if takes_all {
            self.trace.place(id.0 as u16, &places);
        }
        self.begin_record();
        takes_all
    }

    /// Starts a record: the previous one can no longer be rolled back, and the batches that it filled are
    /// closed.
    #[inline]
    pub(crate) fn begin_record(&mut self) {
        self.record += 1;
        self.record_bytes = 0;
        self.work = self.work.saturating_add(work::take());
        self.state.begin_record();
        self.trace.end();
        while let Some((id, at, _)) = self.touched.pop() {
            let topic = &mut self.topics[id.0];
            if topic.is_known && topic.slots[at].builder.bytes() >= BATCH_BYTES {
                self.closed.push(topic.close(at));
            }
        }
    }

    /// The task's time when a record is read, given its timestamp if that advances time.
    #[inline]
    pub(crate) fn time_with(&self, record: Option<Timestamp>) -> Timestamp {
        self.time.max(self.certain(self.clocks.newest().max(record.unwrap_or(NEVER))))
    }

    /// Advances time as far as the clocks allow.
    pub(crate) fn apply_clocks(&mut self) {
        self.time = self.time_with(None);
    }

    /// Notes an event time of the current record.
    #[inline]
    pub(crate) fn observe(&mut self, clock: ClockId, time: Timestamp) {
        self.clocks.observe(clock, time, self.record);
    }

    /// How far time may advance, by the watermarks of the inputs and by the clocks.
    #[inline]
    pub(crate) fn time_limit(&self) -> Timestamp {
        self.time_max.min(self.clocks.limit())
    }

    /// Whether time stays behind the records, because older ones may follow.
    pub(crate) fn is_behind_records(&self) -> bool {
        self.stream_time == InputTime::Events
            || self.streamed_inputs().any(|input| input.writers > 0)
    }

    /// The inputs that are repartition topics, except those that are only looked up.
    pub(crate) fn streamed_inputs(&self) -> impl Iterator<Item = &RepartitionInput> {
        self.repartition_inputs.iter().filter(|input| !self.looked_up.contains(&input.source))
    }

    /// The time that is certain after a record or watermark with this timestamp.
    fn certain(&self, time: Timestamp) -> Timestamp {
        time.min(self.time_limit())
    }

    /// The task's time, or the record's if there is none yet.
    pub(crate) fn time_at(&self, record: Timestamp) -> Timestamp {
        if self.time <= Timestamp::NONE { record } else { self.time }
    }

    /// Advances time as far as the stored watermarks allow.
    pub(crate) fn apply_watermarks(&mut self) {
        let all = self.streamed_inputs().map(|input| input.watermark(&self.state));
        let Some(all) = all.collect::<Option<Vec<InputWatermark>>>() else {
            self.time_max = self.time;
            return;
        };
        let newest = all.iter().map(|input| input.newest).max();
        let limit = all.iter().map(|input| input.limit).min();
        self.time_max = limit.unwrap_or(Timestamp(i64::MAX));
        if let Some(newest) = newest {
            let read = all.iter().map(|input| input.read).fold(0, i64::wrapping_add);
            self.upstream = (newest, read);
            self.time = self.time.max(self.certain(newest));
        }
    }

    /// The approximate size of a changelog entry with everything since the last one.
    pub(crate) fn step_bytes(&self) -> usize {
        self.bytes + self.state.changed_bytes()
    }

    /// Whether the next record must wait until the batches are returned, or until a worker answers.
    #[inline]
    pub(crate) fn is_full(&self, bytes_max: usize) -> bool {
        self.is_step_full(bytes_max) || self.inboxes.is_full
    }

    /// Whether all work must wait until the batches are returned.
    #[inline]
    pub(crate) fn is_step_full(&self, bytes_max: usize) -> bool {
        self.step_bytes() > bytes_max || self.work.saturating_add(work::of_record()) > self.work_max
    }

    /// Ends the current record. Returns the work and the bytes since the batches were last returned.
    pub(crate) fn end_turn(&mut self) -> usize {
        self.begin_record();
        self.work.saturating_add(self.step_bytes())
    }

    /// Keeps what the current timer has done so far, even if the records that it emits fail. If the task
    /// stops at faults, does nothing, because the timer will run again.
    pub(crate) fn savepoint(&mut self) {
        if !self.stops_on_fault() {
            self.begin_record();
        }
    }

    /// Like [`Self::savepoint`], between the events of a worker's item. They must fit into one entry, so they
    /// share the limit for the size of a record.
    pub(crate) fn continue_item(&mut self) {
        if !self.stops_on_fault() {
            let bytes = self.record_bytes + self.state.touched_bytes();
            self.begin_record();
            self.record_bytes = bytes;
        }
    }

    /// Removes what the current record has written.
    pub(crate) fn roll_back(&mut self) {
        self.state.roll_back();
        self.clocks.roll_back(self.record);
        for (id, at, before) in self.touched.drain(..) {
            let slot = &mut self.topics[id.0].slots[at];
            slot.builder.truncate(before.mark);
            slot.first_timestamp = before.first_timestamp;
            slot.record = 0;
        }
    }

    /// Adds a record to the batch of its partition. Fails if the topic would not accept it.
    #[inline]
    pub(crate) fn write(&mut self, id: OutputId, record: &RawRecord<'_>) -> Result<(), FaultCause> {
        let RawRecord { key, value, headers, .. } = *record;
        let wire =
            WireRecord { attributes: 0, timestamp_delta: 0, offset_delta: 0, key, value, headers };
        self.append(id, record.timestamp, &wire)
    }

    #[inline]
    fn append(
        &mut self,
        id: OutputId,
        timestamp: Timestamp,
        record: &WireRecord<'_>,
    ) -> Result<(), FaultCause> {
        let Topic { batch_bytes_max: most, needs_keys, is_refused, .. } = self.topics[id.0];
        if is_refused {
            return Err(FaultCause::TopicRefused);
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
            builder.append_record(builder.record_count(), timestamp, record);
            if builder.bytes() > most {
                // The batch has other records only if an earlier output of this record is one of them.
                let is_alone = builder.record_count() == 1 || content > most;
                return Err(if is_alone {
                    FaultCause::TooLarge
                } else {
                    FaultCause::TooLargeTogether
                });
            }
            self.trace.note_written(self.newest(id, at));
        }
        Ok(())
    }

    /// Adds a failed or rejected record: its bytes unchanged, plus headers with the reason.
    pub(crate) fn write_dead_letter(
        &mut self,
        id: OutputId,
        record: &RawRecord<'_>,
        outlet: Outlet,
        reason: &str,
    ) {
        let at = self.write_untraced_letter(id, record, outlet, reason);
        self.trace.note_written(self.newest(id, at));
    }

    /// Like [`Self::write_dead_letter`], for something that was made from earlier records. Returns its slot.
    pub(crate) fn write_untraced_letter(
        &mut self,
        id: OutputId,
        record: &RawRecord<'_>,
        outlet: Outlet,
        reason: &str,
    ) -> usize {
        self.count_at(outlet, record);
        let (mut key, mut value) = (Buffer::default(), Buffer::default());
        if let Some(rewrite) = &self.failures.rewrite {
            rewrite(record, &mut key, &mut value);
        }
        let record = record.with(key.get().or(record.key), value.get().or(record.value));
        let seal = self.failures.seal.as_ref();
        let sealed = seal.zip(record.value).and_then(|(seal, value)| seal(value));
        let record = record.with(record.key, sealed.as_deref().map(str::as_bytes).or(record.value));
        let (nodes, source) = (self.nodes.clone(), record.source);
        let origin = format!("{}/{}/{}", source.topic, source.partition, record.offset);
        // A compacted topic takes no record without a key.
        let spare_key = self.topics[id.0].needs_keys.then_some(origin.as_bytes());
        let record = record.with(record.key.or(spare_key), record.value);
        let added = [
            (REASON_HEADER, &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)]),
            (NODE_HEADER, nodes[outlet.0.0].name.as_str()),
            (ORIGIN_HEADER, origin.as_str()),
        ];
        let added =
            added.map(|(key, value)| Header { key: key.as_bytes(), value: Some(value.as_bytes()) });
        let headers: Vec<_> = record.headers.iter().chain(added).collect();
        let most = self.topics[id.0].batch_bytes_max;
        let lengths = added.map(|header| header.key.len() + header.value.map_or(0, <[u8]>::len));
        let content = record.key.map_or(0, <[u8]>::len)
            + record.value.map_or(0, <[u8]>::len)
            + record.headers.bytes()
            + lengths.iter().sum::<usize>()
            + RECORD_HEADER_BYTES;
        self.bytes += content;
        let at = self.topics[id.0].slots_of(record.key).start;
        let builder = self.builder(id, at, record.timestamp, content);
        let before = builder.mark();
        builder.append(record.timestamp, record.key, record.value, &headers);
        if builder.bytes() > most {
            // The topic would reject it every time. Write only the headers, which name its origin.
            builder.truncate(before);
            builder.append(record.timestamp, spare_key, None, &added);
        }
        at
    }

    /// Counts a record that is set aside.
    pub(crate) fn count_at(&mut self, (from, operator): Outlet, record: &RawRecord<'_>) {
        let input = (operator != DEAD_LETTERS).then_some(from);
        let at = self.nodes.iter().position(|it| it.input == input && it.operator == operator);
        #[cfg(test)]
        assert!(at.is_some(), "{} has no outlet {operator}", self.nodes[from.0].name);
        if let Some(at) = at {
            self.outlets[at].count(record);
        }
    }

    /// Moves the counters of the outlets to `meters`, indexed by node.
    pub(crate) fn report_outlets(&mut self, meters: &mut [Meter]) {
        self.outlets.iter_mut().zip(meters).for_each(|(meter, sum)| meter.drain_to(sum));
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
        }
        &mut slot.builder
    }

    /// Closes all batches and moves them to `batches`, except those of topics whose number of partitions is
    /// not known. Must not be called while a record is processed.
    pub(crate) fn close(&mut self, batches: &mut impl Extend<OutputBatch>) {
        self.begin_record();
        (self.bytes, self.work) = (0, 0);
        batches.extend(self.closed.drain(..));
        for topic in self.topics.iter_mut().filter(|topic| topic.is_known) {
            for at in 0..topic.slots.len() {
                if !topic.slots[at].builder.is_empty() {
                    batches.extend([topic.close(at)]);
                }
            }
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
            None => self.sticky,
        };
        at..at + 1
    }

    fn close(&mut self, at: usize) -> OutputBatch {
        let slot = &mut self.slots[at];
        let records = slot.builder.record_count() as u32;
        slot.closed_records += u64::from(records);
        let bytes = slot.builder.build(&BatchFields::default()).expect("nothing is compressed");
        let first_timestamp = std::mem::replace(&mut slot.first_timestamp, Timestamp::NONE);
        if at == self.sticky {
            self.sticky = (at + 1) % self.slots.len();
        }
        let tp = TopicPartition::new(self.name.clone(), PartitionIndex(at as i32));
        OutputBatch { tp, bytes, records, first_timestamp }
    }
}
