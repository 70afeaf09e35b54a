//! Writes one partition to a sink, transaction by transaction. Every call may block, so it has its own
//! thread.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use vltava_protocol::format::stable_hash;
use vltava_protocol::ids::{Offset, TopicName};

use super::chunk::Chunk;
use super::dead_letter::identified;
use super::narrowing::Narrowing;
use super::{Sink, SinkConnection, SinkError, SinkNode, SinkSource};
use crate::log_access::quota::Usage;
use crate::log_access::truncation::Continuity;
use crate::log_access::{Position, Role, Watch};
use crate::operator_kind::OperatorKind;
use crate::permits::Permits;
use crate::record::RawRecord;
use crate::runtime::blocking::{Signal, wait};
use crate::runtime::shared::Shared;
use crate::runtime::sink_status::SinkStatus;
use crate::runtime::throttle::QuotaGate;
use crate::runtime::waits::{Cause, WaitReason};
use crate::task::panic_message;
use crate::task::processor::{OnFault, ProcessorId};
use crate::task::resources::Resources;

/// How many bytes of the log are read at once.
const READ_BYTES: usize = 1 << 20;
/// How often the sink's position is read when there are no new records, because a backup may have been
/// restored. This also keeps the connection from being closed as idle.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum age of a connection, because the table definitions that it has cached may have changed.
const CONNECTION_AGE_MAX: Duration = Duration::from_mins(1);
/// The pause after the first error. It doubles with each further one.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// The pause before a stopped task checks whether the problem is solved.
const RETRY_STOPPED: Duration = Duration::from_secs(30);
/// How long it waits until a dead letter is committed.
const DEAD_LETTER_WAIT: Duration = Duration::from_secs(30);
/// The most bytes of a reason that are encrypted, so that the result fits the header of a dead letter.
const SEALED_REASON_BYTES_MAX: usize = 1000;
/// The most rejected keys that a task remembers.
const REJECTED_MAX: usize = 100_000;
/// What is shown for a record that is retried, if dead letters are encrypted.
const SEALED_REJECTION: &str = "it rejects a record, for a reason that may quote sealed values";

/// Writes one partition to a sink, on its own thread.
pub(super) struct SinkTask {
    pipeline: Arc<Shared>,
    status: Arc<SinkStatus>,
    node: ProcessorId,
    sink: Arc<dyn Sink>,
    /// The name under which the sink stores the position.
    key: String,
    connection: Option<(Box<dyn SinkConnection>, Instant)>,
    chunk: Chunk,
    /// The offset whose records it awaits from the object store.
    download: Option<Offset>,
    narrowing: Narrowing,
    /// The offsets of the records in the last transaction.
    given: Vec<Offset>,
    /// The hashes of the keys whose newest record the sink has rejected. They count as failing rows.
    rejected: BTreeSet<u64>,
    /// When the position was last read.
    polled_at: Option<Instant>,
    /// Errors since the last success or stop.
    errors: u32,
    /// The first and the last conflict of a series.
    conflicts: Option<(Instant, Instant)>,
    quota: QuotaGate,
    /// The bytes that it has read and written in this turn.
    usage: Usage,
}

impl SinkNode {
    pub(super) fn name(&self, pipeline: &Shared) -> String {
        pipeline.program().nodes()[self.node.0].name.clone()
    }
}

impl SinkTask {
    pub(super) fn new(pipeline: &Arc<Shared>, sink: &SinkNode, status: &Arc<SinkStatus>) -> Self {
        Self {
            pipeline: pipeline.clone(),
            status: status.clone(),
            node: sink.node,
            sink: sink.sink.clone(),
            key: format!("{}/{}", pipeline.name(), status.sink),
            connection: None,
            chunk: Chunk::empty(),
            download: None,
            narrowing: Narrowing::new(Offset::NONE),
            given: Vec::new(),
            rejected: BTreeSet::new(),
            polled_at: None,
            errors: 0,
            conflicts: None,
            quota: QuotaGate::new(pipeline.access().quota()),
            usage: Usage::default(),
        }
    }

    /// Runs until the pipeline ends or the topic is deleted.
    pub(super) fn run(mut self) {
        let signal = Arc::new(Signal::default());
        let waker = Waker::from(signal.clone());
        self.pipeline.wakers.lock().push(waker.clone());
        let mut watch: Option<(u64, Watch)> = None;
        let permits = Permits::new(self.pipeline.access().capacity());
        while !self.is_over() {
            // There may be another replica here since the last change.
            let changes = self.pipeline.changes();
            if watch.as_ref().is_none_or(|(watched, _)| *watched != changes) {
                watch = Some((changes, self.status.task.access().watch(waker.clone())));
            }
            self.quota.begin(self.status.task.access().view().role == Role::Leader, &waker);
            self.quota.release();
            let pause = self.turn();
            self.quota.end(std::mem::take(&mut self.usage), pause.is_none());
            if let Some(pause) = pause {
                let memory = permits.keep(self.chunk.bytes());
                if memory.is_none() {
                    // The next transaction reads the records again.
                    self.chunk = Chunk::empty();
                }
                signal.wait(Instant::now() + pause);
            }
        }
    }

    fn is_over(&self) -> bool {
        self.pipeline.is_ending() || self.pipeline.is_killed() || self.status.task.is_retired()
    }

    /// Does one transaction, if there is anything to do. Returns how long to wait before the next one.
    fn turn(&mut self) -> Option<Duration> {
        let view = self.status.task.access().view();
        let is_leader = view.role == Role::Leader;
        // Two writers would do no harm, but one is enough.
        self.status.task.set_standby(!is_leader);
        let is_inactive = !is_leader || self.pipeline.is_paused();
        let transaction = Cause::transaction(&self.status.task.tp, &view, self.narrowing.position);
        let failure =
            (self.errors > 0).then(|| Cause::new(WaitReason::Sink, &self.status.task.tp, 0));
        let quota =
            self.quota.is_waiting().then(|| Cause::new(WaitReason::Quota, &self.status.task.tp, 0));
        let download =
            self.download.map(|at| Cause::new(WaitReason::Download, &self.status.task.tp, at.0));
        let cause = download.or(failure).or(transaction).or(quota);
        self.status.task.waits.set(cause.filter(|_| !is_inactive), Instant::now());
        if is_inactive {
            (self.connection, self.polled_at, self.download) = (None, None, None);
            if !is_leader {
                // An error on this node does not matter any more.
                self.status.succeed();
                self.rejected.clear();
                self.status.task.set_failing_rows(0);
            }
            return Some(POLL_INTERVAL);
        }
        // It waits only between transactions, so none of them times out.
        if self.quota.is_waiting() {
            return Some(POLL_INTERVAL);
        }
        let pause = self.status.not_before().map(|at| at.saturating_duration_since(Instant::now()));
        if let Some(pause) = pause.filter(|pause| !pause.is_zero()) {
            return Some(pause);
        }
        // After an error, the transaction repeats the read and reports it.
        if let Some(from) = self.download
            && matches!(self.read_chunk(from), Ok(false))
        {
            return Some(RETRY_MIN);
        }
        let since = self.polled_at.map_or(POLL_INTERVAL, |polled_at| polled_at.elapsed());
        if self.narrowing.position >= view.high_watermark && since < POLL_INTERVAL {
            return Some(POLL_INTERVAL.saturating_sub(since));
        }
        self.given.clear();
        let done = catch_unwind(AssertUnwindSafe(|| self.transact())).unwrap_or_else(|panic| {
            let reason = format!("panic: {}", panic_message(panic.as_ref()));
            Err(SinkError::Record { offset: None, reason })
        });
        match done {
            Ok(()) => {
                self.errors = 0;
                self.status.succeed();
            }
            Err(error) => self.on_error(error),
        }
        self.status.task.set_failing_rows(self.rejected.len() as u64);
        None
    }

    /// Does one transaction, starting at the position that the sink returns. The connection is kept only
    /// after a success.
    fn transact(&mut self) -> Result<(), SinkError> {
        let begun = Instant::now();
        let task = self.status.task.clone();
        let known = self.connection.take().filter(|(_, at)| at.elapsed() < CONNECTION_AGE_MAX);
        let (mut connection, opened) = match known {
            Some(known) => known,
            None => (self.connect()?, begun),
        };
        let known = connection.begin()?;
        let Some(position) = self.follow_log(known)? else {
            // Closing the connection ends the transaction, so that it holds no locks during the download.
            self.polled_at = None;
            return Ok(());
        };
        self.polled_at = Some(begun);
        task.set_position(position.offset);
        task.set_committable(position);
        let (count, next) = match self.narrowing.arrive(position.offset) {
            Some(_) => {
                let (skipped, behind) = self.chunk.records(&task.tp, position, 1)?;
                if self.rejected.len() < REJECTED_MAX {
                    self.rejected.extend(skipped.iter().filter_map(key_hash));
                }
                connection.commit(&[], behind)?;
                (0, behind)
            }
            None => self.bring(connection.as_mut(), position)?,
        };
        if position != known {
            task.on_lost_end(self.pipeline.name(), position.offset, known.offset);
        }
        self.narrowing.on_committed(next.offset);
        task.set_position(next.offset);
        task.set_committable(next);
        if !self.chunk.holds(next.offset, task.access().view().leader_epoch) {
            self.chunk = Chunk::empty();
        }
        self.connection = Some((connection, opened));
        tracing::trace!(sink = self.key, source = %task.tp, count, next = %next.offset, "committed");
        Ok(())
    }

    /// Reads the records after the sink's position. If the log has lost its end since, continues at the last
    /// record that both still have. Returns the position to continue at, or `None` if it needs a download.
    fn follow_log(&mut self, position: Position) -> Result<Option<Position>, SinkError> {
        let log = self.status.task.access().clone();
        let view = log.view();
        let from = position.offset;
        let unreachable = SinkError::Stop(format!(
            "the sink has all records before offset {from}, but the log extends from {} to {}: \
             empty what it has written, delete the position of {:?} there, and it starts from \
             the beginning",
            view.log_start_offset, view.high_watermark, self.key
        ));
        if from < view.log_start_offset {
            return Err(unreachable);
        }
        if from >= view.high_watermark {
            self.chunk = Chunk::empty();
        } else if !self.chunk.holds(from, view.leader_epoch) && !self.read_chunk(from)? {
            return Ok(None);
        }
        match position.continuity(log.as_ref(), self.chunk.epoch_at(from)) {
            Continuity::Whole => Ok(Some(position)),
            Continuity::LostFrom(offset) => self.follow_log(Position { offset, ..position }),
            Continuity::Behind => {
                Err(SinkError::Transient(format!("this replica has not reached offset {from} yet")))
            }
            Continuity::Beyond => Err(unreachable),
        }
    }

    /// Replaces the chunk. Returns false if its records are being downloaded.
    fn read_chunk(&mut self, from: Offset) -> Result<bool, SinkError> {
        self.download = None;
        let log = self.status.task.access();
        let memory = self.pipeline.access().batch_memory();
        let Some(chunk) = Chunk::read(log.as_ref(), from, READ_BYTES, &memory)? else {
            self.download = Some(from);
            return Ok(false);
        };
        if let Some(end) = chunk.end_of_lost() {
            self.status.task.on_deleted_unread(self.pipeline.name(), from, end);
        }
        self.usage.read_bytes += chunk.log_bytes();
        self.chunk = chunk;
        Ok(true)
    }

    fn connect(&self) -> Result<Box<dyn SinkConnection>, SinkError> {
        let access = self.status.task.access();
        self.sink.connect(&SinkSource {
            sink: &self.key,
            topic_id: access.topic_id(),
            partition: self.status.task.tp.partition,
            first: access.view().log_start_offset,
        })
    }

    /// Writes the next records to the sink. Returns how many there were, and the position after them.
    fn bring(
        &mut self,
        connection: &mut dyn SinkConnection,
        position: Position,
    ) -> Result<(usize, Position), SinkError> {
        let begun = Instant::now();
        let task = &self.status.task;
        let (records, next) = self.chunk.records(&task.tp, position, self.narrowing.records_max)?;
        self.given.extend(records.iter().map(|record| record.offset));
        let mut changes = BTreeMap::new();
        for record in &records {
            let no_key = || SinkError::Record {
                offset: Some(record.offset),
                reason: "it has no key".to_owned(),
            };
            changes.insert(record.key.ok_or_else(no_key)?, *record);
        }
        let changes: Vec<RawRecord<'_>> = changes.into_values().collect();
        connection.commit(&changes, next)?;
        for hash in changes.iter().filter_map(key_hash) {
            self.rejected.remove(&hash);
        }
        if let Some(first) = records.first() {
            self.pipeline.observe(first.timestamp, begun.elapsed(), records.len() as u32);
        }
        let mut state = self.pipeline.state.lock();
        for record in &records {
            state.meters[self.node.0].count(record);
        }
        state.busy += begun.elapsed();
        Ok((records.len(), next))
    }

    /// Handles an error, after the connection was closed. Sets when to retry.
    fn on_error(&mut self, error: SinkError) {
        let culprit = match &error {
            SinkError::Record { offset, .. } => self.narrowing.reject(&self.given, *offset),
            SinkError::Conflict(_) => self.narrowing.reject(&self.given, None),
            SinkError::Transient(_) => {
                // If the transaction took too long, a smaller one may succeed.
                let _ = self.narrowing.reject(&self.given, None);
                None
            }
            SinkError::Stop(_) => None,
        };
        let is_rejected = matches!(error, SinkError::Record { .. } | SinkError::Conflict(_));
        if is_rejected && culprit.is_none() && !self.given.is_empty() {
            // Try the first half at once.
            return;
        }
        let error = match culprit {
            Some(culprit) if !self.may_pass(&error) => {
                match self.handle_rejected(culprit, &error) {
                    Ok(()) => return,
                    Err(error) => error,
                }
            }
            _ => error,
        };
        let pipeline = self.pipeline.name();
        let source = &self.status.task.tp;
        let is_stop = matches!(error, SinkError::Stop(_));
        self.errors = if is_stop { 0 } else { self.errors + 1 };
        let pause = if is_stop {
            RETRY_STOPPED
        } else {
            RETRY_MIN.saturating_mul(1 << self.errors.min(16)).min(RETRY_MAX)
        };
        let error = match error {
            SinkError::Record { .. } | SinkError::Conflict(_)
                if self.pipeline.program().seal.is_some() =>
            {
                SEALED_REJECTION.to_owned()
            }
            error => error.to_string(),
        };
        let is_new = self.status.fail(&error, is_stop, Instant::now() + pause);
        let sink = &self.status.sink;
        match (is_stop, is_new) {
            (true, true) => tracing::error!(pipeline, sink, %source, error, "the task stops"),
            (false, true) => {
                tracing::warn!(pipeline, sink, %source, error, "the sink failed; retrying");
            }
            (_, false) => {
                tracing::debug!(pipeline, sink, %source, error, "the sink failed with the same error");
            }
        }
    }

    /// Whether a record of another partition may still resolve a conflict. After one record has waited in
    /// vain, those that follow it closely wait less. Otherwise a thousand records would wait a thousand times
    /// as long.
    fn may_pass(&mut self, error: &SinkError) -> bool {
        if !matches!(error, SinkError::Conflict(_)) {
            return false;
        }
        let now = Instant::now();
        let wait = self.sink.conflict_wait();
        let known = self.conflicts.filter(|(_, last)| now - *last < wait.max(RETRY_MAX * 2));
        let (first, _) = known.unwrap_or((now, now));
        self.conflicts = Some((first, now));
        now - first < wait
    }

    /// Handles a record that the sink will never accept, as the topology's `on_fault` says.
    fn handle_rejected(&mut self, offset: Offset, error: &SinkError) -> Result<(), SinkError> {
        let reason = error.to_string();
        // Databases quote the values that they reject.
        let start = &reason.as_bytes()[..reason.floor_char_boundary(SEALED_REASON_BYTES_MAX)];
        let sealed = self.pipeline.program().seal.as_ref().and_then(|seal| seal(start));
        let reason = sealed.unwrap_or(reason);
        match &self.pipeline.program().on_fault {
            OnFault::Stop => {
                let source = &self.status.task.tp;
                let reason = format!("record at offset {offset} of {source} failed: {reason}");
                return Err(SinkError::Stop(reason));
            }
            OnFault::Skip => {}
            OnFault::DeadLetter(topic) => {
                let bytes = self.write_dead_letter(topic, offset, &reason)?;
                self.usage.written_bytes += bytes;
            }
        }
        let sink = &self.status.sink;
        let source = &self.status.task.tp;
        tracing::warn!(pipeline = self.pipeline.name(), sink, %source, %offset, reason, "the sink has rejected a record permanently");
        self.pipeline.state.lock().meters[self.node.0].faults += 1;
        self.narrowing.skip(offset);
        Ok(())
    }

    /// Writes the record to the dead-letter topic, and waits until it is committed. The sink's position moves
    /// only afterwards, so it may be sent again, but the partition recognizes it for ten minutes.
    /// Returns the bytes that it has written.
    fn write_dead_letter(
        &self,
        topic: &str,
        offset: Offset,
        reason: &str,
    ) -> Result<usize, SinkError> {
        let lost = |what: &str| {
            SinkError::Transient(format!(
                "cannot write the dead letter for offset {offset}: {what}"
            ))
        };
        let access = self.pipeline.access();
        let name = TopicName::new(topic);
        let source = &self.status.task.tp;
        let deadline = Instant::now() + DEAD_LETTER_WAIT;
        if access.topic(&name).is_none() {
            let created = wait(access.create_topic(&name, None, None).as_mut(), deadline);
            tracing::debug!(topic, ?created, "the dead-letter topic did not exist");
        }
        let found = access.topic(&name).ok_or_else(|| lost("its topic does not exist"))?;
        let (records, _) = self.chunk.records(source, Position::at(offset), 1)?;
        let record = records.first().filter(|record| record.offset == offset);
        let record = record.ok_or_else(|| lost("the record was deleted from the log"))?;

        let mut task = Resources::new(self.pipeline.program().nodes().into());
        task.failures.seal.clone_from(&self.pipeline.program().seal);
        let output = task.outputs.open(topic);
        task.describe(&name, found);
        task.begin_record();
        task.write_dead_letter(output, record, (self.node, OperatorKind::DeadLetters), reason);
        let mut bytes = 0;
        for batch in task.close() {
            let partition =
                access.open(&batch.tp).ok_or_else(|| lost("its topic has no leader"))?;
            let rejected = |error| lost(&format!("{error}"));
            let origin = (self.status.task.partition(), offset, self.chunk.epoch_at(offset));
            let letter = identified(batch.bytes, &self.key, origin);
            let mut ticket = partition.append(None, &letter).map_err(rejected)?;
            let committed = wait(ticket.as_mut(), deadline).ok_or_else(|| lost("no response"))?;
            committed.map_err(rejected)?;
            bytes += letter.len();
        }
        task.report_outlets(&mut self.pipeline.state.lock().meters);
        Ok(bytes)
    }
}

fn key_hash(record: &RawRecord<'_>) -> Option<u64> {
    record.key.map(|key| stable_hash(&[key]))
}

impl Drop for SinkTask {
    fn drop(&mut self) {
        // Close the connection first, because a stop waits for that too.
        self.connection = None;
        self.pipeline.sinks.ended();
        self.pipeline.ended();
    }
}
