//! Records that fail: how a closure says so, which limits a record may exceed, and what becomes of it.
//!
//! Closures have many signatures, and some return a `bool` or a number. So a failure is no result, but is
//! noted in the thread, where a task runs one record at a time. The task checks for it before an operator
//! emits a record, and when the operator returns.

use std::cell::Cell;
use std::fmt;
use std::sync::Arc;

use crate::buffer::Buffer;
use crate::operator_kind::OperatorKind;
use crate::record::RawRecord;
use crate::state::changelog::number_in;
use crate::state::store::StoreId;
use crate::task::processor::{Fault, FaultCause, Meter, ProcessorId, TaskContext};
use crate::task::resources::Resources;
use crate::task::resources::outputs::{OutputId, RECORD_BYTES_MAX};
use crate::task::work;

/// The most bytes of a key that a reason shows.
const SHOWN_BYTES: usize = 200;

thread_local! {
    /// Whether there is a `REASON`. It has no destructor, so reading it costs one load.
    static HAS_FAILED: Cell<bool> = const { Cell::new(false) };
    static REASON: Cell<String> = const { Cell::new(String::new()) };
}

/// Fails the record for which a closure is running. Any closure of any operator may call it, on its own
/// thread, and then return anything. All effects of the input record are rolled back, it is counted as a
/// fault of that operator, and [`on_fault`](crate::Topology::on_fault) decides what happens next. Dead
/// letters have `reason` in a header. If there are several calls, the first one counts.
///
/// If a timer has emitted the record, such as the result of a window, only that result fails, and it is the
/// dead letter. The conditions and results of a [pattern](crate::Stream::pattern) roll nothing back.
///
/// ```
/// use vltava_streams::{OnFault, Topology, fail_record, int64, utf8};
///
/// let app = Topology::new("sums").on_fault(OnFault::DeadLetter("errors".to_owned()));
/// app.stream("amounts", (utf8(), int64()))
///     .aggregate("sum", int64(), |sum, amount, out| match amount.value.checked_add(sum.unwrap_or(0)) {
///         Some(sum) => out.int64(sum),
///         None => fail_record("the sum overflows"),
///     })
///     .to("sums");
/// # app.build()?;
/// # Ok::<(), vltava_streams::BuildError>(())
/// ```
pub fn fail_record(reason: impl fmt::Display) {
    if !HAS_FAILED.replace(true) {
        REASON.set(reason.to_string());
    }
}

/// Whether a closure has called [`fail_record`], and the reason has not been taken yet.
#[inline]
pub(crate) fn has_failed() -> bool {
    HAS_FAILED.get()
}

/// Takes the reason that a closure has given to [`fail_record`] since the last call.
#[inline]
pub(crate) fn take_failure() -> Option<String> {
    HAS_FAILED.replace(false).then(|| REASON.take())
}

/// [`OnFault`](crate::OnFault) with its topic resolved to an output of the task.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum Policy {
    Stop,
    #[default]
    Skip,
    DeadLetter(OutputId),
}

/// Encrypts the value of a dead letter, unless it is encrypted.
pub(crate) type Seal = Arc<dyn Fn(&[u8]) -> Option<String> + Send + Sync>;

/// See [`Topology::rewrite_dead_letters`](crate::Topology::rewrite_dead_letters).
pub(crate) type Rewrite = Arc<dyn Fn(&RawRecord<'_>, &mut Buffer, &mut Buffer) + Send + Sync>;

/// What a task needs for the records that fail.
#[derive(Default)]
pub(crate) struct Failures {
    pub(crate) policy: Policy,
    pub(crate) rewrite: Option<Rewrite>,
    pub(crate) seal: Option<Seal>,
    /// See [`Limits::task_state_bytes`](crate::Limits::task_state_bytes).
    pub(crate) state_bytes_max: Option<usize>,
    /// In a materialized view, the store with the count of failing rows, which includes failed records.
    pub(crate) counted_in: Option<StoreId>,
    /// In a query, the bytes of memory that are left for the rows that are made from the current record.
    pub(crate) emitter_memory_max: Option<usize>,
    /// In a query, the bytes of memory that the state may reach in this turn.
    state_memory_max: Option<usize>,
    /// The reason for the last [`FaultCause::Closure`].
    reason: String,
    /// Key and value of the record that a timer has emitted, if that has failed.
    pub(crate) emitted: Option<(Vec<u8>, Option<Vec<u8>>)>,
    /// The failed records since the last report, indexed by node.
    counts: Vec<u64>,
}

impl Failures {
    /// A fault of a closure in this node.
    pub(crate) fn of_closure(&mut self, node: ProcessorId, reason: String) -> Fault {
        self.reason = reason;
        Fault { node, cause: FaultCause::Closure }
    }

    /// Why a record has failed. If it has produced too much, the cause may be the other records of its key,
    /// so the reason includes the key.
    pub(crate) fn reason_of(&mut self, cause: FaultCause, record: &RawRecord<'_>) -> String {
        match (cause, record.key) {
            (FaultCause::Closure, _) => std::mem::take(&mut self.reason),
            (FaultCause::TooMuch | FaultCause::TooManyMatches(_), Some(key)) => {
                let key = String::from_utf8_lossy(&key[..key.len().min(SHOWN_BYTES)]);
                format!("{cause}; its key is {key:?}")
            }
            _ => cause.to_string(),
        }
    }

    /// The record that a timer has failed to emit, and why.
    pub(crate) fn with_emitted<T>(
        task: &mut Resources,
        (origin, cause): (RawRecord<'_>, FaultCause),
        handle: impl FnOnce(&mut Resources, &RawRecord<'_>, &str) -> T,
    ) -> T {
        let emitted = task.failures.emitted.take();
        let (key, value) =
            emitted.as_ref().map(|(key, value)| (&key[..], value.as_deref())).unzip();
        let record = origin.with(key, value.flatten());
        let reason = task.failures.reason_of(cause, &record);
        handle(task, &record, &reason)
    }

    /// Moves the counts to `meters`, indexed by node.
    pub(crate) fn report(&mut self, meters: &mut [Meter]) {
        for (count, meter) in self.counts.drain(..).zip(meters) {
            meter.faults += count;
        }
    }

    fn count(&mut self, node: ProcessorId) {
        self.counts.resize(self.counts.len().max(node.0 + 1), 0);
        self.counts[node.0] += 1;
    }
}

impl Resources {
    /// Starts a turn of a query, whose total memory is checked only between turns. Small rows take several
    /// times their size, so the limit for one record also applies to their memory.
    pub(crate) fn limit_turn_memory(&mut self) {
        self.failures.emitter_memory_max = Some(RECORD_BYTES_MAX);
        self.failures.state_memory_max = Some(self.state.memory_bytes() + RECORD_BYTES_MAX);
    }

    /// Whether the task stops when a record fails.
    pub(crate) fn stops_on_fault(&self) -> bool {
        self.failures.policy == Policy::Stop
    }

    /// The result of an operator's work so far: a fault if one of its closures has failed the record, or if
    /// the record has exceeded a limit.
    #[inline]
    pub(crate) fn checked(
        &mut self,
        node: ProcessorId,
        done: Result<(), Fault>,
    ) -> Result<(), Fault> {
        let is_suspect = has_failed()
            || work::is_exceeded()
            || self.state.touched_bytes() > 0
                && (self.is_record_too_large() || self.exceeded_state_limit().is_some());
        if is_suspect { self.check(node, done) } else { done }
    }

    #[cold]
    fn check(&mut self, node: ProcessorId, done: Result<(), Fault>) -> Result<(), Fault> {
        if let Some(reason) = take_failure() {
            // Another fault is only an effect: the closure has written nothing, for example.
            return Err(self.failures.of_closure(node, reason));
        }
        done?;
        if work::is_exceeded() {
            return Err(Fault { node, cause: FaultCause::TooMuchWork });
        }
        if self.is_record_too_large() {
            return Err(Fault { node, cause: FaultCause::TooMuch });
        }
        let Some(limit) = self.exceeded_state_limit() else { return Ok(()) };
        // Only time makes room, by closing windows. So it must advance with this record, too.
        self.time.clocks.keep();
        Err(Fault { node, cause: FaultCause::StateLimit(limit) })
    }

    #[inline]
    fn is_record_too_large(&self) -> bool {
        let is_exceeded = |max: usize| self.state.has_grown() && self.state.memory_bytes() > max;
        self.outputs.record_bytes + self.state.touched_bytes() > RECORD_BYTES_MAX
            || self.failures.state_memory_max.is_some_and(is_exceeded)
    }

    /// The limit of the state, if the current record has increased the state beyond it.
    #[inline]
    fn exceeded_state_limit(&self) -> Option<usize> {
        self.failures
            .state_bytes_max
            .filter(|limit| self.state.has_grown() && self.state.bytes() > *limit)
    }

    /// Rolls back what was written for a record, counts it, and writes its dead letter.
    pub(crate) fn fail(&mut self, record: &RawRecord<'_>, node: ProcessorId, reason: &str) {
        self.roll_back();
        self.count_failed_record(1);
        self.trace.note_failed(node.0, reason);
        self.failures.count(node);
        if let Policy::DeadLetter(output) = self.failures.policy {
            self.write_dead_letter(output, record, (node, OperatorKind::DeadLetters), reason);
        }
    }

    /// Adds to the count of failing rows in this store.
    pub(crate) fn add_failing(&mut self, store: StoreId, weight: i64) {
        let row = self.state.row_mut(store, b"");
        // It wraps, so that the retractions always bring it back to 0.
        let count = row.get().map_or(0, number_in).wrapping_add(weight);
        row.set((count != 0).then_some(&count.to_be_bytes()[..]));
    }

    /// In a materialized view, counts a record as a failing row. No rollback undoes that.
    pub(crate) fn count_failed_record(&mut self, weight: i64) {
        if let Some(store) = self.failures.counted_in {
            self.add_failing(store, weight);
            self.state.begin_record();
        }
    }

    /// Like [`Self::fail`], for an operator that keeps its changes. Returns the fault if the task must stop.
    pub(crate) fn fail_part(
        &mut self,
        record: &RawRecord<'_>,
        node: ProcessorId,
        reason: String,
    ) -> Result<(), Fault> {
        match self.failures.policy {
            Policy::Stop => return Err(self.failures.of_closure(node, reason)),
            Policy::Skip => {}
            Policy::DeadLetter(output) => {
                _ = self.write_untraced_letter(
                    output,
                    record,
                    (node, OperatorKind::DeadLetters),
                    &reason,
                );
            }
        }
        self.trace.note_rejected(&reason);
        self.failures.count(node);
        Ok(())
    }
}

impl TaskContext<'_> {
    /// Handles the result of one of several records that a timer emits, each after a
    /// [savepoint](Resources::savepoint). If it has failed, the others stay, because they could not be
    /// computed again. Returns the fault if the task must stop.
    pub(crate) fn settle(&mut self, done: Result<(), Fault>) -> Result<(), Fault> {
        let Err(fault) = done else { return Ok(()) };
        if self.task.stops_on_fault() {
            return done;
        }
        Failures::with_emitted(self.task, (self.origin, fault.cause), |task, record, reason| {
            task.fail(record, fault.node, reason);
        });
        self.task.savepoint();
        Ok(())
    }
}

impl fmt::Debug for Failures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Failures").field("policy", &self.policy).finish_non_exhaustive()
    }
}
