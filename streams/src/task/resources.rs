//! What the operators of a task share, and the boundaries between records.
//!
//! **Invariant:** a record changes the state, the clocks and the outputs, or none of them. Therefore only
//! this module begins a record or rolls it back, in all three at once.

use std::sync::Arc;

use vltava_protocol::ids::{Timestamp, TopicName};
use vltava_protocol::record::builder::Unsealed;
use vltava_protocol::record::record::Record as WireRecord;
use vltava_protocol::version::ClusterVersion;

use crate::log_access::quota::Usage;
use crate::record::RawRecord;
use crate::repartition::Progress;
use crate::schemas::Schemas;
use crate::state::output::OutputBatch;
use crate::state::store::StateStore;
use crate::task::clocks::ClockId;
use crate::task::inbox::Inboxes;
use crate::task::placement::Placement;
use crate::task::processor::{FaultCause, Meter, ProcessorNode};
use crate::task::resources::deferred::Deferred;
use crate::task::resources::failures::Failures;
use crate::task::resources::outputs::{OutputId, Outputs};
use crate::task::resources::paged::Paged;
use crate::task::resources::sending::Sending;
use crate::task::slice::Slice;
use crate::task::time::TaskTime;
use crate::task::trace::Trace;
use crate::task::work;

pub(crate) mod deferred;
pub(crate) mod failures;
mod joins;
pub(crate) mod outputs;
pub(crate) mod paged;
pub(crate) mod sending;

/// The parts of a task that its operators use.
#[derive(Debug)]
pub struct Resources {
    pub(crate) state: StateStore,
    pub(crate) outputs: Outputs,
    pub(crate) deferred: Deferred,
    pub(crate) paged: Paged,
    pub(crate) time: TaskTime,
    pub(crate) failures: Failures,
    pub(crate) placement: Placement,
    /// What has happened to the newest input records.
    pub(crate) trace: Trace,
    /// The index of the rows that wait for workers.
    pub(crate) inboxes: Inboxes,
    pub(crate) schemas: Schemas,
    pub(crate) sending: Sending,
    /// Determines the formats that the operators may write.
    pub(crate) version: ClusterVersion,
    /// For the headers of dead letters.
    pub(crate) nodes: Arc<[ProcessorNode]>,
    /// Whether the topology is that of a statement with a join.
    has_sql_join: bool,
    /// The counters of the records that are set aside, indexed by node.
    outlets: Vec<Meter>,
    /// The [work] for the records of this step, without the current one.
    work: usize,
    /// The work at which the task of a query is full.
    pub(crate) work_max: usize,
    /// What is left of the task's turn on a stream thread.
    pub(crate) slice: Slice,
    /// The bytes that the task has read and written since they were last charged.
    pub(crate) usage: Usage,
    /// Records read, without watermarks and without tables that are only looked up.
    pub(crate) records: u64,
    /// The number of those at which the task is full.
    pub(crate) records_max: u64,
    /// Whether long searches run on their own threads. Not in virtual time.
    pub(crate) has_search_threads: bool,
    /// Processes have crashed at the current timer: the records that it emits fail, and its state is removed.
    pub(crate) is_rejected: bool,
}

impl Resources {
    pub(crate) fn new(nodes: Arc<[ProcessorNode]>) -> Self {
        Self {
            state: StateStore::default(),
            outputs: Outputs::default(),
            deferred: Deferred::default(),
            paged: Paged::default(),
            time: TaskTime::new(),
            failures: Failures::default(),
            placement: Placement::default(),
            trace: Trace::default(),
            inboxes: Inboxes::default(),
            schemas: Schemas::default(),
            sending: Sending::default(),
            version: ClusterVersion::newest(),
            outlets: vec![Meter::default(); nodes.len()],
            has_sql_join: nodes.iter().any(|it| it.site.file().is_none() && it.operator.is_join()),
            nodes,
            work: 0,
            work_max: usize::MAX,
            slice: Slice::default(),
            usage: Usage::default(),
            records: 0,
            records_max: u64::MAX,
            has_search_threads: false,
            is_rejected: false,
        }
    }

    /// Whether the topology is that of a SQL statement.
    #[cold]
    pub(crate) fn is_sql(&self) -> bool {
        self.nodes.iter().any(|node| node.site.file().is_none())
    }

    /// Starts a turn.
    pub(crate) fn begin_turn(&mut self) {
        // What this thread has counted so far may be the work of another task.
        work::take();
        self.work = 0;
        self.schemas.reclaim();
    }

    /// Returns whether the turn has time for another record or timer. Call it only if one is next.
    #[inline]
    pub(super) fn admit_record(&mut self) -> bool {
        self.slice.admit(self.work.saturating_add(work::of_record()))
    }

    /// Starts a record. The previous one can no longer be rolled back.
    #[inline]
    pub(crate) fn begin_record(&mut self) {
        self.work = self.work.saturating_add(work::take());
        self.state.begin_record();
        self.trace.end();
        self.outputs.begin_record();
    }

    /// Undoes what the current record has done.
    pub(crate) fn roll_back(&mut self) {
        self.state.roll_back();
        self.time.clocks.roll_back(self.outputs.record);
        self.deferred.roll_back(self.outputs.record);
        self.outputs.roll_back();
    }

    /// Adds a record to the batch of its partition. Fails if the topic would not accept it.
    #[inline]
    pub(crate) fn write(&mut self, id: OutputId, record: &RawRecord<'_>) -> Result<(), FaultCause> {
        let RawRecord { key, value, headers, .. } = *record;
        let wire =
            WireRecord { attributes: 0, timestamp_delta: 0, offset_delta: 0, key, value, headers };
        self.outputs.append(id, record.timestamp, &wire, &mut self.trace)
    }

    /// Notes an event time of the current record.
    #[inline]
    pub(crate) fn observe(&mut self, clock: ClockId, time: Timestamp) {
        self.time.clocks.observe(clock, time, self.outputs.record);
    }

    /// The approximate size of a changelog entry with everything since the last one.
    pub(crate) fn step_bytes(&self) -> usize {
        let row_bytes = self.state.changed_bytes() - self.state.reused_bytes();
        self.outputs.bytes + self.deferred.bytes + row_bytes
    }

    /// Whether the next record must wait until the batches are returned, or until a worker responds.
    #[inline]
    pub(crate) fn is_full(&self, bytes_max: usize) -> bool {
        self.is_step_full(bytes_max) || self.inboxes.is_full || self.records >= self.records_max
    }

    /// Whether all work must wait until the batches are returned.
    #[inline]
    pub(crate) fn is_step_full(&self, bytes_max: usize) -> bool {
        self.step_bytes() > bytes_max || self.work.saturating_add(work::of_record()) > self.work_max
    }

    /// Ends the current record. Returns the work and the bytes since the batches were last returned.
    pub(crate) fn end_turn(&mut self) -> usize {
        self.begin_record();
        self.work.saturating_add(self.step_bytes() + self.state.reused_bytes())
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
            let bytes = self.outputs.record_bytes + self.state.touched_bytes();
            self.begin_record();
            self.outputs.record_bytes = bytes;
        }
    }

    /// Writes the time up to which the task has emitted everything: see [`Outputs::write_watermarks`].
    pub(crate) fn write_watermarks(&mut self, to_all: bool, progress: &Progress) -> bool {
        // If many timers are due at the same time, some may still have to run.
        let due = self.state.next_due.map_or(i64::MAX, |due| due.0.saturating_sub(1));
        let time = self.time.now.min(Timestamp(due));
        let time = self.hold().map_or(time, |hold| hold.min(time)).max(Timestamp::NONE);
        self.outputs.write_watermarks(time, to_all, progress)
    }

    /// Ends the current record, and calls [`Outputs::set_topic`].
    pub(crate) fn set_topic(
        &mut self,
        name: &TopicName,
        partitions: i32,
        batch_bytes_max: usize,
    ) -> bool {
        self.begin_record();
        self.outputs.set_topic(name, partitions, batch_bytes_max, &mut self.trace)
    }

    /// Ends the current record, and calls [`Outputs::close`].
    pub(crate) fn close(&mut self) -> impl Iterator<Item = OutputBatch<Unsealed>> {
        assert_eq!(self.deferred.bytes, 0, "a step ends without its deferred records");
        self.close_outputs()
    }

    /// Like [`Self::close`], but the deferred records stay. Only for a task that commits no positions.
    pub(crate) fn close_outputs(&mut self) -> impl Iterator<Item = OutputBatch<Unsealed>> {
        self.begin_record();
        self.work = 0;
        self.outputs.close()
    }
}
