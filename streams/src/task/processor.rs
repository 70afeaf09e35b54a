//! How a record moves through a task: depth first, from processor to processor, in plain calls.
//!
//! A chain of operators is one type, so the compiler can inline all of it. There is one virtual call per
//! batch, where it enters a chain, and one per record only where a stream branches.
//!
//! **Invariant:** the outputs of a record appear completely or not at all. If it fails on the way, everything
//! that was written for it is rolled back.

use std::fmt;
use std::panic::Location;
use std::time::Instant;

use vltava_protocol::format::STATE_LIMIT_REASON;
use vltava_protocol::ids::{Offset, Timestamp, TopicPartition};
use vltava_protocol::record::batch::BatchHeader;
use vltava_protocol::record::record::{Record as WireRecord, RecordError, Records};

use crate::crash_notes::{STOP_REASON, TaskNotes};
use crate::format::{Format, Malformed};
use crate::operator_kind::OperatorKind;
use crate::record::{RawRecord, Record};
use crate::repartition::{is_newer, is_weighted, read_watermark, store_watermark};
use crate::schemas::decoder::{DecodedParts, Decoder};
use crate::state::timers::Timer;
use crate::task::fields::{InputField, TypeCounts};
use crate::task::joins::JoinCounts;
use crate::task::resources::Resources;
use crate::task::time::InputTime;

/// The index of a node in [`Program::nodes`](crate::Program::nodes).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ProcessorId(pub usize);

/// Where a node was defined.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Site {
    /// In the user's Rust source.
    Rust(&'static Location<'static>),
    /// In the text from which the topology was made: see [`Topology::at`](crate::Topology::at).
    Text {
        /// The line, from 1.
        line: u32,
        /// The column, from 1.
        column: u32,
    },
}

impl Site {
    /// The place of the outermost call in the user's source.
    #[track_caller]
    pub(crate) fn caller() -> Self {
        Self::Rust(Location::caller())
    }

    /// The Rust file, if it is in one.
    pub fn file(self) -> Option<&'static str> {
        match self {
            Self::Rust(location) => Some(location.file()),
            Self::Text { .. } => None,
        }
    }

    /// The line and the column, both from 1.
    pub fn position(self) -> (u32, u32) {
        match self {
            Self::Rust(location) => (location.line(), location.column()),
            Self::Text { line, column } => (line, column),
        }
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rust(location) => location.fmt(f),
            Self::Text { line, column } => write!(f, "line {line}, column {column}"),
        }
    }
}

/// The formats of a node that emits weighted rows.
pub(crate) const WEIGHTED: (&str, &str) = ("raw", "weighted rows");

/// One operator of a topology.
#[derive(Clone, Debug)]
pub struct ProcessorNode {
    /// Unique in the topology: set by the user, or made from the operator and a number.
    pub name: String,
    /// What it does.
    pub operator: OperatorKind,
    /// Where it was defined.
    pub site: Site,
    /// The previous node; `None` for a source, and for the node that stands for [`OnFault::DeadLetter`].
    pub input: Option<ProcessorId>,
    /// Another node whose records it also reads, or whose table it looks up.
    pub with: Option<ProcessorId>,
    /// The topic that it reads or writes, if there is exactly one.
    pub topic: Option<String>,
    /// The names of the output formats for keys and values, if it has an output.
    pub formats: Option<(&'static str, &'static str)>,
    /// The pattern that it matches.
    pub pattern: Option<String>,
    /// The worker that it calls.
    pub worker: Option<String>,
    /// The fields whose types it counts.
    pub fields: Vec<InputField>,
}

impl ProcessorNode {
    pub(crate) fn new(
        operator: OperatorKind,
        topic: Option<&str>,
        formats: Option<(&'static str, &'static str)>,
        site: Site,
    ) -> Self {
        let topic = topic.map(ToOwned::to_owned);
        let name = String::new();
        let input = None;
        let with = None;
        let pattern = None;
        Self {
            name,
            operator,
            site,
            input,
            with,
            topic,
            formats,
            pattern,
            worker: None,
            fields: Vec::new(),
        }
    }
}

/// A record that failed in a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fault {
    pub node: ProcessorId,
    pub cause: FaultCause,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FaultCause {
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("its output topic has an invalid name")]
    TopicName,
    #[error(
        "its output topic cannot be created: the name differs from that of another topic only in `.` and `_`"
    )]
    TopicRejected,
    #[error("it has no key, but its output topic is compacted")]
    NoKeyToCompact,
    #[error("it takes too much work, with the records that are made from it")]
    TooMuchWork,
    #[error("its task writes to too many topics already")]
    TopicCount,
    #[error("it is too large for its output topic")]
    TooLarge,
    #[error(
        "its outputs for one partition do not fit into one batch together: raise max.message.bytes of their \
         topic"
    )]
    TooLargeTogether,
    #[error("its outputs exceed 32 MiB, with the state that it changes")]
    TooMuch,
    #[error("it matches more than {0} records of the other stream")]
    TooManyMatches(u32),
    #[error("{STATE_LIMIT_REASON}, which has reached the limit of {0} bytes")]
    StateLimit(usize),
    #[error("its time is before 1970, which a timestamp cannot be")]
    Timestamp,
    #[error("it has no key, but the operator has state by key")]
    NoKey,
    #[error(
        "its key is in another partition than Kafka's default partitioner puts it in, and would not meet \
         those that `group_by` has placed: have its producer use `partitioner=murmur2_random`, or put \
         `repartition` after its stream"
    )]
    Elsewhere,
    #[error("it is too large to be kept by a pattern: use `keep` to store only the needed part")]
    TooLargeToKeep,
    #[error("the process has crashed twice while processing it")]
    Crashed,
    /// It has panicked, or called [`fail_record`](crate::fail_record). The task has the reason.
    #[error("a closure has failed")]
    Closure,
}

/// The counters of a node.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Meter {
    /// Input records.
    pub records: u64,
    /// Bytes of their keys and values.
    pub bytes: u64,
    /// Records that the user's code rejected.
    pub rejects: u64,
    /// Those of the rejects that came too late.
    pub late: u64,
    /// Records that failed: malformed, beyond a limit, or failed by the user's code.
    pub faults: u64,
    /// Records for which a join has emitted nothing, because they found no match. Also those of the rejects
    /// for which there was no room: partial matches of a pattern, and records above a rate limit.
    pub dropped: u64,
    /// Records that `pattern` or `in_order` has processed after a newer one of their key; at least so many.
    pub out_of_order: u64,
    /// For a join: whether it has found a match.
    pub join: JoinCounts,
    /// Records whose processing time was measured. The time includes all later nodes.
    pub timed: u64,
    /// The sum of the measured times, in nanoseconds.
    pub spent_ns: u64,
    /// Keys by which something is stored or looked up, but which are not in the partition chosen by Kafka's
    /// default partitioner.
    pub not_kafkas: u64,
    /// The same for librdkafka's default partitioner.
    pub not_librdkafkas: u64,
    /// The types of each of [`ProcessorNode::fields`]. Empty before the first record.
    pub fields: Vec<TypeCounts>,
}

/// One in this many records is measured. A power of two.
const TIMED_EVERY: u64 = 64;

impl Meter {
    /// The start time of the next record, if it is measured.
    #[inline]
    pub(crate) fn begin(&self) -> Option<Instant> {
        self.records.is_multiple_of(TIMED_EVERY).then(Instant::now)
    }

    /// Ends the measurement of a record.
    #[inline]
    pub(crate) fn end(&mut self, begun: Option<Instant>) {
        if let Some(begun) = begun {
            self.timed += 1;
            self.spent_ns += begun.elapsed().as_nanos() as u64;
        }
    }

    /// An estimate of the time for all records, in nanoseconds, including all later nodes.
    pub(crate) fn spent(&self) -> f64 {
        self.spent_ns as f64 / self.timed.max(1) as f64 * self.records as f64
    }

    #[inline]
    pub(crate) fn count(&mut self, record: &RawRecord<'_>) {
        self.records += 1;
        self.bytes +=
            (record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len)) as u64;
    }

    /// Moves these counts to `sum`.
    pub(crate) fn drain_to(&mut self, sum: &mut Self) {
        let Self {
            records,
            bytes,
            rejects,
            late,
            faults,
            dropped,
            out_of_order,
            join,
            timed,
            spent_ns,
            not_kafkas,
            not_librdkafkas,
            mut fields,
        } = std::mem::take(self);
        sum.records += records;
        sum.bytes += bytes;
        sum.rejects += rejects;
        sum.late += late;
        sum.faults += faults;
        sum.dropped += dropped;
        sum.out_of_order += out_of_order;
        sum.join.add(join);
        sum.timed += timed;
        sum.spent_ns += spent_ns;
        sum.not_kafkas += not_kafkas;
        sum.not_librdkafkas += not_librdkafkas;
        sum.fields.resize(sum.fields.len().max(fields.len()), TypeCounts::default());
        fields.iter_mut().zip(&mut sum.fields).for_each(|(counts, sum)| counts.drain_to(sum));
        self.fields = fields;
    }
}

/// What a processor gets besides its record.
pub struct TaskContext<'a> {
    /// The input record from which the current one was made.
    pub origin: RawRecord<'a>,
    pub(crate) task: &'a mut Resources,
}

/// One step of a chain, including all the steps after it.
pub trait Processor<K: Format, V: Format>: Send {
    fn process(&mut self, record: Record<'_, K, V>, cx: &mut TaskContext<'_>) -> Result<(), Fault>;

    /// Runs a timer. Returns false if it belongs to none of these operators.
    fn on_timer(&mut self, timer: Timer<'_>, cx: &mut TaskContext<'_>) -> Result<bool, Fault>;

    /// Emits the records that its operators have deferred until the end of the step.
    fn flush(&mut self, cx: &mut TaskContext<'_>) -> Result<(), Fault>;

    /// Frees the buffers that a record has made large. A task of a SQL pipeline calls it after each turn.
    fn free_buffers(&mut self);

    /// Moves the counters of this node and of all later ones to `meters`, indexed by node.
    fn report(&mut self, meters: &mut [Meter]);

    /// Processes a batch. Provided here so that the loop is compiled into the chain.
    fn process_batch(
        &mut self,
        entry: Entry<K, V>,
        decoder: &mut Decoder,
        batch: &InputBatch<'_>,
        run: &mut Run<'_>,
    ) {
        let mut records = Records::new(batch.payload, batch.header.record_count);
        loop {
            let rest = records.rest();
            let raw = match records.next() {
                Some(Ok(record)) => batch.raw(&record),
                Some(Err(error)) => {
                    run.stop = Some(Stop::Batch(error));
                    return;
                }
                None => return,
            };
            if raw.offset < run.from {
                continue;
            }
            if run.is_first {
                let moves_time = run.time == InputTime::Timestamps && !run.has_watermarks;
                let now = run.task.time.with(moves_time.then_some(raw.timestamp));
                // A record that is not processed yet must not advance time.
                let is_early = raw.timestamp > run.until || !run.has_schemas(&raw, batch.header);
                let is_due = !is_early && run.task.state.next_due.is_some_and(|due| due <= now);
                let is_full = run.task.is_full(run.bytes_max);
                if is_early || is_due || is_full || !run.task.admit_record() {
                    if is_due {
                        run.task.time.now = now;
                    }
                    let next = raw.timestamp;
                    let offset = raw.offset;
                    let bytes = rest.0.len();
                    let records = rest.1;
                    run.rest = Some(Rest { next, offset, bytes, records, is_due });
                    return;
                }
                run.task.time.now = now;
                run.task.begin_record();
                if !run.has_watermarks {
                    run.task.placement.observe(raw.key);
                }
            }
            run.current = raw.offset;
            if let Some(progress) = read_watermark(&raw).filter(|_| run.has_watermarks) {
                if is_newer(progress) {
                    run.stop = Some(Stop::NewerWatermark(raw.offset));
                    return;
                }
                if run.is_first {
                    let from = batch.header.producer_id;
                    store_watermark(
                        &mut run.task.state,
                        batch.source,
                        from,
                        raw.timestamp,
                        progress,
                    );
                    run.task.time.apply_watermarks(&run.task.state);
                }
                continue;
            }
            if run.is_first {
                run.task.begin_trace(run.input, raw.offset);
            }
            run.taken.count(&raw);
            run.task.records += u64::from(run.is_first && run.time != InputTime::LookedUp);
            let is_admitted = run.notes.as_mut().is_none_or(|notes| notes.admit(raw.offset));
            let record = match (is_admitted, decoder.applies_to(&raw)) {
                (false, _) if run.task.is_sql() => {
                    run.stop_at_crash(&raw, entry.node);
                    return;
                }
                (false, _) => Err(FaultCause::Crashed),
                (true, false) => Ok(raw),
                (true, true) => decoder
                    .decode(raw, &run.task.schemas)
                    .map_err(|reason| run.task.failures.of_closure(entry.node, reason).cause),
            };
            let record = record.and_then(|it| Ok(Record::new(entry.key, entry.value, it)?));
            let done = match record {
                Ok(record) => {
                    self.process(record, &mut TaskContext { origin: raw, task: run.task })
                }
                Err(cause) => Err(Fault { node: entry.node, cause }),
            };
            if let Err(fault) = done {
                let reason = run.task.failures.reason_of(fault.cause, &raw);
                run.fail(&raw, fault.node, &reason);
                if run.stop.is_some() {
                    return;
                }
            }
        }
    }
}

impl<K: Format, V: Format, P: Processor<K, V> + ?Sized> Processor<K, V> for Box<P> {
    fn process(&mut self, record: Record<'_, K, V>, cx: &mut TaskContext<'_>) -> Result<(), Fault> {
        (**self).process(record, cx)
    }

    fn on_timer(&mut self, timer: Timer<'_>, cx: &mut TaskContext<'_>) -> Result<bool, Fault> {
        (**self).on_timer(timer, cx)
    }

    fn flush(&mut self, cx: &mut TaskContext<'_>) -> Result<(), Fault> {
        (**self).flush(cx)
    }

    fn report(&mut self, meters: &mut [Meter]) {
        (**self).report(meters);
    }

    fn free_buffers(&mut self) {
        (**self).free_buffers();
    }
}

/// The end of a chain, after an operator without an output.
impl<K: Format, V: Format> Processor<K, V> for () {
    fn process(&mut self, _: Record<'_, K, V>, _: &mut TaskContext<'_>) -> Result<(), Fault> {
        Ok(())
    }

    fn on_timer(&mut self, _: Timer<'_>, _: &mut TaskContext<'_>) -> Result<bool, Fault> {
        Ok(false)
    }

    fn flush(&mut self, _: &mut TaskContext<'_>) -> Result<(), Fault> {
        Ok(())
    }

    fn report(&mut self, _: &mut [Meter]) {}

    fn free_buffers(&mut self) {}
}

/// The source at the start of a chain, and the formats in which it reads records.
#[derive(Clone, Copy, Debug)]
pub struct Entry<K, V> {
    pub node: ProcessorId,
    pub key: K,
    pub value: V,
}

/// A source in a running task, with its formats erased: one virtual call per batch.
pub(crate) trait Stage: Send {
    /// Processes the records of a batch, starting at `run.from`.
    fn run(&mut self, batch: &InputBatch<'_>, run: &mut Run<'_>);

    /// Runs a timer. Returns false if it belongs to none of its operators.
    fn on_timer(&mut self, timer: Timer<'_>, cx: &mut TaskContext<'_>) -> Result<bool, Fault>;

    /// Emits the records that its operators have deferred until the end of the step.
    fn flush(&mut self, cx: &mut TaskContext<'_>) -> Result<(), Fault>;

    /// Processes a record as if it had no value. Returns whether that has succeeded.
    fn delete(&mut self, record: RawRecord<'_>, task: &mut Resources) -> bool;

    fn node(&self) -> ProcessorId;

    /// See [`Processor::free_buffers`].
    fn free_buffers(&mut self);

    /// Moves the counters since the last report to `meters`, indexed by node.
    fn report(&mut self, meters: &mut [Meter]);
}

/// A batch of the log, decompressed.
#[derive(Clone, Copy, Debug)]
pub struct InputBatch<'a> {
    /// The partition that it was read from.
    pub source: &'a TopicPartition,
    /// Its header.
    pub header: &'a BatchHeader,
    /// The decompressed records.
    pub payload: &'a [u8],
}

impl<'a> InputBatch<'a> {
    /// The records, in order.
    pub fn records(&self) -> impl Iterator<Item = Result<RawRecord<'a>, RecordError>> + use<'a> {
        let batch = *self;
        let records = Records::new(batch.payload, batch.header.record_count);
        records.map(move |record| Ok(batch.raw(&record?)))
    }

    fn raw(&self, record: &WireRecord<'a>) -> RawRecord<'a> {
        RawRecord {
            source: self.source,
            offset: self.header.offset_of(record.offset_delta),
            timestamp: self.header.timestamp_of(record.timestamp_delta),
            key: record.key,
            value: record.value,
            headers: record.headers,
        }
    }
}

/// What to do with a record that fails: one that does not fit its format, or for which the user's code
/// panics or calls [`fail_record`](crate::fail_record).
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub enum OnFault {
    /// The task stops before the record and stays there.
    #[default]
    Stop,
    /// The record is counted and skipped.
    Skip,
    /// The record goes to this topic: its bytes unchanged, with the reason in its headers.
    DeadLetter(String),
}

/// Why a task has stopped.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Stop {
    /// A record failed, and [`OnFault::Stop`] applies. In SQL, two processes have ended at it.
    #[error("record at offset {offset} of {partition} failed: {reason}")]
    Record {
        /// The input that has the record.
        partition: TopicPartition,
        /// Offset of the record.
        offset: Offset,
        /// The node in which it failed.
        node: ProcessorId,
        /// What went wrong.
        reason: String,
    },
    /// What a timer has emitted failed, such as the result of a window. Skipping a record does not help.
    #[error("the output of a timer or window failed: {0}")]
    Timer(String),
    /// A table in SQL would be wrong if the task continued. Skipping a record does not help.
    #[error("the table cannot be updated: {0}")]
    Table(String),
    /// A record or a timer failed at a worker, or its results did. It stays in the inbox of its step.
    #[error("event {id} failed: {reason}")]
    Event {
        /// Its id, for [`Pipeline::skip`](crate::Pipeline::skip).
        id: String,
        /// The node in which it failed.
        node: ProcessorId,
        /// What went wrong.
        reason: String,
    },
    /// A watermark in a repartition topic has an unknown version. Without it, time would stand still.
    #[error("the watermark at offset {0} was written by a newer version of Vltava")]
    NewerWatermark(Offset),
    /// A batch of the log is corrupt.
    #[error("cannot read a batch of the log: {0}")]
    Batch(RecordError),
    /// A batch of the log cannot be decompressed.
    #[error("cannot decompress a batch of the log: {0}")]
    Compressed(String),
}

/// One pass of a batch through a chain.
pub struct Run<'r> {
    pub(crate) task: &'r mut Resources,
    /// The index of the input among those of the task.
    pub(crate) input: usize,
    /// Records before this offset are done.
    pub(crate) from: Offset,
    /// The first record later than this, and all after it, are left for another run.
    pub(crate) until: Timestamp,
    /// The rest of the batch, if the run did not finish it.
    pub(crate) rest: Option<Rest>,
    /// Only watermarks advance time, because the source is a repartition topic.
    pub(crate) has_watermarks: bool,
    /// What the records mean for the task's time.
    pub(crate) time: InputTime,
    /// What any chain decodes of the records of this input.
    pub(crate) decoded: DecodedParts,
    /// This is the first chain that processes these records.
    pub(crate) is_first: bool,
    /// If the step has more bytes than this, the next record and all after it are left for another run.
    pub(crate) bytes_max: usize,
    /// The records that have failed.
    pub(crate) failed: Vec<Offset>,
    /// Notes which records are about to be processed, in case the process crashes.
    pub(crate) notes: Option<&'r mut TaskNotes>,
    /// The record being processed, to find it after a panic.
    pub(crate) current: Offset,
    /// What the source has read.
    pub(crate) taken: Meter,
    /// Set when the task must stop.
    pub(crate) stop: Option<Stop>,
}

/// The part of a batch that a run has left.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rest {
    /// The timestamp and the offset of the next record.
    pub(crate) next: Timestamp,
    pub(crate) offset: Offset,
    /// Bytes and records at the end of the payload.
    pub(crate) bytes: usize,
    pub(crate) records: i32,
    /// A timer is due before that record.
    pub(crate) is_due: bool,
}

impl<'r> Run<'r> {
    /// A pass over all records, starting at `from`.
    pub(crate) fn new(task: &'r mut Resources, from: Offset) -> Self {
        Self {
            task,
            input: 0,
            from,
            until: Timestamp(i64::MAX),
            rest: None,
            has_watermarks: false,
            time: InputTime::Timestamps,
            decoded: DecodedParts::default(),
            is_first: true,
            bytes_max: usize::MAX,
            failed: Vec::new(),
            notes: None,
            current: from,
            taken: Meter::default(),
            stop: None,
        }
    }

    /// Whether the task has the schemas that a record of this batch names. If not, it waits for them.
    #[inline]
    fn has_schemas(&mut self, record: &RawRecord<'_>, batch: &BatchHeader) -> bool {
        !self.decoded.may_name_schema(record)
            || self.decoded.are_ready(record, batch.base_offset, &mut self.task.schemas)
    }

    /// Stops before a record at which processes have ended, whatever the policy is.
    #[cold]
    fn stop_at_crash(&mut self, record: &RawRecord<'_>, node: ProcessorId) {
        let partition = record.source.clone();
        let reason = STOP_REASON.to_owned();
        self.stop = Some(Stop::Record { partition, offset: record.offset, node, reason });
    }

    /// Rolls back what was written for the record, then applies the policy.
    pub(crate) fn fail(&mut self, record: &RawRecord<'_>, node: ProcessorId, reason: &str) {
        self.task.fail(record, node, reason);
        self.failed.push(record.offset);
        if is_weighted(record.source.topic.as_str()) {
            self.task.paged.halt.get_or_insert_with(|| format!("a change has failed: {reason}"));
        }
        if self.task.stops_on_fault() {
            let offset = record.offset;
            let reason = reason.to_owned();
            self.stop =
                Some(Stop::Record { partition: record.source.clone(), offset, node, reason });
        }
    }
}
