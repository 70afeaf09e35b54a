//! The position and the state of a task, shared with its pipeline.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicId, TopicName, TopicPartition};

use crate::log_access::{LogAccess, PartitionAccess, Position, TopicIdPartition};
use crate::runtime::mailbox::Mailbox;
use crate::runtime::reader::Response;
use crate::runtime::store_request::PendingRequest;
use crate::runtime::waits::Waits;
use crate::runtime::worker_status::InboxStatus;
use crate::task::joins::JoinCounts;
use crate::task::processor::Stop;

/// The most requests that wait for a task. It takes none while a closure blocks.
const REQUESTS_MAX: usize = 1024;

/// What a task shares with its pipeline. One input partition.
pub(crate) struct TaskStatus {
    pub(crate) tp: TopicPartition,
    access: Arc<dyn PartitionAccess>,
    position: AtomicI64,
    committable: Mutex<Position>,
    /// The last committed position, or [`Position::NONE`] if it must be committed again.
    committed: Mutex<Position>,
    /// The position to which an operator has reset the task.
    moved_to: Mutex<Option<Position>>,
    /// An operator may have set offsets that no task has applied yet.
    may_be_reset: AtomicBool,
    /// It has taken a move, and is not active again yet.
    is_restarting: AtomicBool,
    /// A job runs the task, or follows its changelog.
    has_executor: AtomicBool,
    /// Why the task cannot run with the topics as they are. Unlike a stop, it ends when its cause does.
    obstacle: Mutex<Option<String>>,
    stop: Mutex<Option<String>>,
    /// A restart would stop it for the same reason.
    needs_decision: AtomicBool,
    /// The record of this input at which it has stopped.
    failed_offset: Mutex<Option<Offset>>,
    /// The start of its work on the last read, while it is working.
    works_since: Mutex<Option<Instant>>,
    /// Its topic was deleted.
    is_retired: AtomicBool,
    /// Another node leads the partition and runs the task.
    is_standby: AtomicBool,
    /// Where the task reads this input.
    location: Mutex<Location>,
    pub(crate) waits: Waits,
    /// Like `waits`, for a task that no node runs.
    pub(crate) vacancy: Waits,
    /// The size of its state store.
    kept_bytes: AtomicU64,
    failing_rows: AtomicU64,
    /// The counts of its joins, by the names of their nodes.
    pub(crate) joins: Mutex<BTreeMap<String, JoinCounts>>,
    pub(crate) stores: Mutex<Vec<StoreSize>>,
    restoring: Mutex<Option<Restoring>>,
    checkpoint: Mutex<CheckpointStatus>,
    /// The event time of the input, while windows wait for it.
    event_time: Mutex<Option<Timestamp>>,
    /// The inboxes of its task, each with the time at which its oldest event was added.
    inboxes: Mutex<Vec<(InboxStatus, Option<Timestamp>)>>,
    events: AtomicI64,
    /// Requests about its stores that the task has not taken yet.
    requests: Mutex<Vec<PendingRequest>>,
    pub(crate) targets: Mailbox,
    /// The changelog topic of its task, if it has one.
    log: OnceLock<(TopicName, TopicId)>,
    pub(crate) deleted_unread: MissingRecords,
    pub(crate) lost_after_reading: MissingRecords,
    /// When its task has found that it had read an earlier topic with this name.
    recreated: OnceLock<Instant>,
}

/// Where a task reads an input.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Location {
    /// From the replica on this node.
    Local,
    /// From the leader on another node. `None` if that does not respond.
    Remote(Option<Response>),
}

impl TaskStatus {
    /// The task for a partition, starting at the committed offset, or else at the start of the log. `None` if
    /// this node cannot access the partition.
    pub(crate) fn open(
        logs: &dyn LogAccess,
        partition: &TopicIdPartition,
        committed: Option<Position>,
    ) -> Option<Arc<Self>> {
        let access = logs.open(&partition.tp)?;
        if access.topic_id() != partition.topic_id {
            return None;
        }
        let begin = committed.unwrap_or_else(|| Position::at(access.view().log_start_offset));
        Some(Arc::new(Self {
            tp: partition.tp.clone(),
            access,
            position: AtomicI64::new(begin.offset.0),
            committable: Mutex::new(begin),
            committed: Mutex::new(Position::NONE),
            moved_to: Mutex::default(),
            may_be_reset: AtomicBool::new(false),
            is_restarting: AtomicBool::new(false),
            has_executor: AtomicBool::new(false),
            obstacle: Mutex::new(None),
            stop: Mutex::new(None),
            needs_decision: AtomicBool::new(false),
            failed_offset: Mutex::new(None),
            works_since: Mutex::new(None),
            is_retired: AtomicBool::new(false),
            is_standby: AtomicBool::new(false),
            location: Mutex::new(Location::Local),
            waits: Waits::default(),
            vacancy: Waits::default(),
            kept_bytes: AtomicU64::new(0),
            failing_rows: AtomicU64::new(0),
            joins: Mutex::default(),
            stores: Mutex::default(),
            restoring: Mutex::default(),
            checkpoint: Mutex::default(),
            event_time: Mutex::default(),
            inboxes: Mutex::default(),
            events: AtomicI64::new(0),
            requests: Mutex::default(),
            targets: Mailbox::default(),
            log: OnceLock::new(),
            deleted_unread: MissingRecords::default(),
            lost_after_reading: MissingRecords::default(),
            recreated: OnceLock::new(),
        }))
    }

    pub(crate) fn access(&self) -> &Arc<dyn PartitionAccess> {
        &self.access
    }

    /// The changelog topic of its task. A later topic with that name belongs to another task.
    pub(crate) fn log(&self) -> Option<&(TopicName, TopicId)> {
        self.log.get()
    }

    /// The partition whose leader runs the task.
    pub(crate) fn led(&self) -> TopicPartition {
        let topic = self.log().map_or(&self.tp.topic, |(log, _)| log);
        TopicPartition::new(topic.clone(), self.tp.partition)
    }

    /// Called once, when the task starts.
    pub(crate) fn set_log(&self, name: &TopicName, id: TopicId) {
        self.log.get_or_init(|| (name.clone(), id));
    }

    pub(crate) fn partition(&self) -> TopicIdPartition {
        TopicIdPartition { topic_id: self.access.topic_id(), tp: self.tp.clone() }
    }

    /// The key of its crash notes.
    pub(crate) fn notes_key(&self) -> (TopicId, PartitionIndex) {
        (self.access.topic_id(), self.tp.partition)
    }

    /// Records the start of its work on a read, or that it is done.
    pub(crate) fn set_works_since(&self, since: Option<Instant>) {
        *self.works_since.lock() = since;
    }

    /// Whether it is processing records. Its position does not include them yet.
    pub(crate) fn is_working(&self) -> bool {
        self.works_since.lock().is_some()
    }

    /// How long it has worked on its last read; zero if it is done.
    pub(crate) fn working_time(&self) -> Duration {
        self.works_since.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// The offset of the next record that it reads.
    pub(crate) fn position(&self) -> Offset {
        Offset(self.position.load(Ordering::Acquire))
    }

    pub(crate) fn set_position(&self, position: Offset) {
        self.position.store(position.0, Ordering::Release);
    }

    /// The outputs of all records before this are committed.
    pub(crate) fn committable(&self) -> Position {
        *self.committable.lock()
    }

    pub(crate) fn committable_offset(&self) -> Offset {
        self.committable().offset
    }

    pub(crate) fn set_committable(&self, position: Position) {
        *self.committable.lock() = position;
    }

    pub(crate) fn committed(&self) -> Position {
        *self.committed.lock()
    }

    pub(crate) fn set_committed(&self, position: Position) {
        *self.committed.lock() = position;
    }

    /// Whether the outputs of everything it has read are committed, and its offset too.
    pub(crate) fn is_fully_committed(&self) -> bool {
        let committable = self.committable();
        self.position() == committable.offset && self.committed() == committable
    }

    /// Makes the task continue at `position`, which is committed.
    pub(crate) fn move_to(&self, position: Position) {
        self.set_committed(position);
        *self.moved_to.lock() = Some(position);
    }

    /// Whether it has not moved there yet.
    pub(crate) fn is_moving(&self) -> bool {
        self.moved_to.lock().is_some()
    }

    /// Takes the position to continue at, and clears the reason why the task has stopped.
    pub(crate) fn take_move(&self) -> Option<Position> {
        if !self.is_moving() {
            return None;
        }
        // First, so that a caller who waits for the move does not see the old reason.
        self.begin_again();
        self.moved_to.lock().take()
    }

    /// Makes the task ask for an operator's offsets before it runs on this node.
    pub(crate) fn expect_reset(&self) {
        self.may_be_reset.store(true, Ordering::Release);
    }

    /// Whether [`Self::expect_reset`] was called since the last call.
    pub(crate) fn take_expected_reset(&self) -> bool {
        self.may_be_reset.swap(false, Ordering::AcqRel)
    }

    pub(crate) fn set_restarting(&self, is_restarting: bool) {
        self.is_restarting.store(is_restarting, Ordering::Release);
    }

    /// Whether a `resume` has moved the task, and it does not run at the new position yet.
    pub(crate) fn is_resuming(&self) -> bool {
        self.is_moving() && !self.is_standby() || self.is_restarting.load(Ordering::Acquire)
    }

    pub(crate) fn has_executor(&self) -> bool {
        self.has_executor.load(Ordering::Acquire)
    }

    pub(crate) fn set_has_executor(&self, has_executor: bool) {
        self.has_executor.store(has_executor, Ordering::Release);
    }

    /// Sets why the task cannot run, or that it can. Returns whether that is a change.
    pub(crate) fn set_obstacle(&self, obstacle: Option<&str>) -> bool {
        let mut known = self.obstacle.lock();
        let is_new = known.as_deref() != obstacle;
        *known = obstacle.map(ToOwned::to_owned);
        is_new
    }

    pub(crate) fn has_obstacle(&self) -> bool {
        self.obstacle.lock().is_some()
    }

    /// Records that unread records were deleted.
    pub(crate) fn on_deleted_unread(&self, pipeline: &str, from: Offset, to: Offset) {
        let source = &self.tp;
        tracing::warn!(pipeline, %source, %from, %to, "records were deleted unread");
        self.deleted_unread.add(from, to);
    }

    /// Records that the log has lost records between these offsets which the task had read.
    pub(crate) fn on_lost_end(&self, pipeline: &str, from: Offset, to: Offset) {
        let source = &self.tp;
        tracing::error!(
            pipeline, %source, %from, %to,
            "the log has lost records that were read: the task continues at the new end"
        );
        self.lost_after_reading.add(from, to);
    }

    /// Records that the task continues with its state from an earlier topic with this name.
    pub(crate) fn on_recreated(&self, pipeline: &str) {
        if self.recreated.set(Instant::now()).is_ok() {
            tracing::warn!(
                pipeline, source = %self.tp,
                "the topic was created again: the task keeps its state, and unread records are lost"
            );
        }
    }

    /// How long ago that was.
    pub(crate) fn recreated_ago(&self) -> Option<Duration> {
        self.recreated.get().map(Instant::elapsed)
    }

    /// Sets whether another node runs the task.
    pub(crate) fn set_standby(&self, is_standby: bool) {
        self.is_standby.store(is_standby, Ordering::Release);
    }

    pub(crate) fn is_standby(&self) -> bool {
        self.is_standby.load(Ordering::Acquire)
    }

    pub(crate) fn location(&self) -> Location {
        *self.location.lock()
    }

    pub(crate) fn set_location(&self, location: Location) {
        *self.location.lock() = location;
    }

    pub(crate) fn kept_bytes(&self) -> u64 {
        self.kept_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn failing_rows(&self) -> u64 {
        self.failing_rows.load(Ordering::Relaxed)
    }

    pub(crate) fn set_failing_rows(&self, rows: u64) {
        self.failing_rows.store(rows, Ordering::Relaxed);
    }

    pub(crate) fn set_kept_bytes(&self, bytes: usize) {
        self.kept_bytes.store(bytes as u64, Ordering::Relaxed);
    }

    /// How far it has replayed its changelog, unless it is up to date.
    pub(crate) fn restoring(&self) -> Option<Restoring> {
        *self.restoring.lock()
    }

    pub(crate) fn set_restoring(&self, restoring: Option<Restoring>) {
        *self.restoring.lock() = restoring;
    }

    pub(crate) fn checkpoint(&self) -> CheckpointStatus {
        self.checkpoint.lock().clone()
    }

    pub(crate) fn set_checkpoint(&self, checkpoint: CheckpointStatus) {
        *self.checkpoint.lock() = checkpoint;
    }

    pub(crate) fn event_time(&self) -> Option<Timestamp> {
        *self.event_time.lock()
    }

    pub(crate) fn set_event_time(&self, time: Option<Timestamp>) {
        *self.event_time.lock() = time;
    }

    /// The inboxes of its task at this time of the wall clock.
    pub(crate) fn inboxes(&self, now: Timestamp) -> Vec<InboxStatus> {
        let aged = |(inbox, oldest): &(InboxStatus, Option<Timestamp>)| {
            let age = oldest.map_or(0, |oldest| now.0.saturating_sub(oldest.0));
            InboxStatus { oldest_ms: age.try_into().unwrap_or(0), ..inbox.clone() }
        };
        self.inboxes.lock().iter().map(aged).collect()
    }

    pub(crate) fn set_inboxes(&self, inboxes: Vec<(InboxStatus, Option<Timestamp>)>) {
        *self.inboxes.lock() = inboxes;
    }

    /// The number of events in them. Unlike the rest, it is published before an offset becomes committable.
    pub(crate) fn events(&self) -> i64 {
        self.events.load(Ordering::Acquire)
    }

    pub(crate) fn set_events(&self, events: usize) {
        self.events.store(events as i64, Ordering::Release);
    }

    /// Queues a request. If too many wait, it is dropped, and its sender gets no reply.
    pub(crate) fn ask(&self, request: PendingRequest) {
        let mut requests = self.requests.lock();
        if requests.len() < REQUESTS_MAX {
            requests.push(request);
        }
    }

    pub(crate) fn take_requests(&self) -> Vec<PendingRequest> {
        std::mem::take(&mut *self.requests.lock())
    }

    pub(crate) fn has_requests(&self) -> bool {
        !self.requests.lock().is_empty()
    }

    /// Records why the task has stopped. Returns whether it was running before.
    pub(crate) fn stop(&self, reason: &str) -> bool {
        let mut stop = self.stop.lock();
        let is_new = stop.is_none();
        stop.get_or_insert_with(|| reason.to_owned());
        is_new
    }

    /// Records that a restart would not help the stopped task: an operator has to discard its state or its
    /// position, as the reason says.
    pub(crate) fn require_decision(&self) {
        self.needs_decision.store(self.is_stopped(), Ordering::Release);
    }

    /// Notes the record at which the task has stopped, if it is one of this input.
    pub(crate) fn note_failed_record(&self, stop: &Stop) {
        if let Stop::Record { partition, offset, .. } = stop
            && *partition == self.tp
            && self.is_stopped()
        {
            *self.failed_offset.lock() = Some(*offset);
        }
    }

    pub(crate) fn failed_offset(&self) -> Option<Offset> {
        let offset = *self.failed_offset.lock();
        offset.filter(|_| !self.is_retired() && !self.needs_decision())
    }

    pub(crate) fn needs_decision(&self) -> bool {
        self.has_obstacle() || self.needs_decision.load(Ordering::Acquire)
    }

    pub(crate) fn stop_reason(&self) -> Option<String> {
        let obstacle = self.obstacle.lock().clone();
        obstacle.or_else(|| self.stop.lock().clone())
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.has_obstacle() || self.stop.lock().is_some()
    }

    /// Clears the reason why the task has stopped, because it returns to its committable offset. If the
    /// problem persists, it will stop again.
    pub(crate) fn begin_again(&self) {
        if !self.is_retired() {
            *self.stop.lock() = None;
            *self.failed_offset.lock() = None;
            self.needs_decision.store(false, Ordering::Release);
        }
    }

    /// Ends the task because its topic or changelog was deleted. Returns whether that was not known before.
    pub(crate) fn retire(&self) -> bool {
        let is_new = !self.is_retired.swap(true, Ordering::AcqRel);
        // Earlier reasons for a stop no longer matter.
        *self.stop.lock() = Some(format!("topic {} was deleted", self.tp.topic));
        is_new
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }
}

/// The size of a state store in one task.
#[derive(Clone, Default, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct StoreSize {
    /// The store's name.
    pub name: String,
    /// The number of its rows.
    pub rows: u64,
    /// The bytes of its rows and timers, and of what its operator keeps beside them.
    pub bytes: u64,
    /// The task has rows that are only on the disk. They are not counted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
}

/// The state of a task's checkpoint.
#[derive(Clone, Default)]
pub(crate) struct CheckpointStatus {
    /// The committed records of the changelog after it, if there is one.
    pub(crate) rest: Option<i64>,
    /// Why it does not advance, if it should.
    pub(crate) error: Option<Arc<str>>,
    /// Whether that error needs an operator.
    pub(crate) is_blocked: bool,
}

/// How far a task has restored its state, in records of its changelog. Those that its checkpoint contains do
/// not count.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct Restoring {
    /// The id of the node that restores it, in a report on several nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<i32>,
    /// The records that it has replayed.
    pub replayed: i64,
    /// These and the remaining ones. `None` until the replay has started.
    pub total: Option<i64>,
}

/// Counts the records that are missing in a task's source.
#[derive(Default)]
pub(crate) struct MissingRecords(Mutex<Option<(u64, Instant)>>);

impl MissingRecords {
    /// How many are missing, and when that was last noticed.
    pub(crate) fn get(&self) -> Option<(u64, Instant)> {
        *self.0.lock()
    }

    /// Counts the offsets between these two as missing records.
    pub(crate) fn add(&self, from: Offset, to: Offset) {
        let missing = &mut *self.0.lock();
        let records = missing.map_or(0, |(records, _)| records) + from.0.abs_diff(to.0);
        *missing = Some((records, Instant::now()));
    }
}
