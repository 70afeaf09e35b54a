//! Records that operators keep until the end of a step, and the flush that ends it.
//!
//! **Invariant:** an operator emits its deferred records into the entry that has the positions after them,
//! and before the watermarks of that entry. So they are not state, and they are never late because of this.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::record::Headers;

use crate::bugs::{Bug, planted};
use crate::record::RawRecord;
use crate::repartition::Progress;
use crate::task::processor::{FaultCause, Stop, TaskContext};
use crate::task::resources::Resources;
use crate::task::resources::failures::take_failure;
use crate::task::resources::outputs::RECORD_BYTES_MAX;
use crate::task::{StreamTask, panic_reason};
use vltava_port::bugs;

/// The deferred records of all operators of a task.
#[derive(Default, Debug)]
pub(crate) struct Deferred {
    queues: Vec<Queue>,
    /// The bytes of the deferred records. They count toward the size of the step.
    pub(super) bytes: usize,
    /// Whether the current flush is that of [`StreamTask::flush_records`].
    pub(crate) keeps_states: bool,
}

/// The deferred records of one operator, in their order.
#[derive(Default, Debug)]
pub(crate) struct Queue {
    bytes: Vec<u8>,
    records: Vec<Queued>,
}

#[derive(Debug)]
struct Queued {
    /// The number of the task's record that it was made from.
    origin: u64,
    timestamp: Timestamp,
    key: Range<usize>,
    value_end: usize,
}

impl Deferred {
    /// Adds a queue, and returns its index.
    pub(crate) fn open(&mut self) -> usize {
        self.queues.push(Queue::default());
        self.queues.len() - 1
    }

    pub(crate) fn take(&mut self, queue: usize) -> Queue {
        let queue = std::mem::take(&mut self.queues[queue]);
        self.bytes = self.bytes.saturating_sub(queue.size());
        queue
    }

    /// Passes each record of a queue to its operator, and empties the queue.
    #[inline]
    pub(crate) fn drain(&mut self, queue: usize, mut each: impl FnMut((Timestamp, &[u8], &[u8]))) {
        let queue = &mut self.queues[queue];
        (0..queue.count()).for_each(|at| each(queue.get(at)));
        self.bytes = self.bytes.saturating_sub(queue.size());
        queue.bytes.clear();
        queue.records.clear();
    }

    /// Notes that the size has changed of what an operator keeps outside its queue until the flush.
    pub(crate) fn resize(&mut self, before: usize, after: usize) {
        self.bytes = (self.bytes + after).saturating_sub(before);
    }

    pub(super) fn has(&self, queue: usize) -> bool {
        self.queues[queue].count() > 0
    }

    /// Removes what a failed record has added.
    pub(super) fn roll_back(&mut self, origin: u64) {
        for queue in &mut self.queues {
            while let Some(record) = queue.records.pop_if(|it| it.origin == origin) {
                queue.bytes.truncate(record.key.start);
            }
        }
    }
}

impl Queue {
    pub(crate) fn count(&self) -> usize {
        self.records.len()
    }

    fn size(&self) -> usize {
        self.bytes.len() + size_of_val(&self.records[..])
    }

    /// The timestamp, the key and the value of a record.
    #[inline]
    pub(crate) fn get(&self, at: usize) -> (Timestamp, &[u8], &[u8]) {
        let Queued { timestamp, key, value_end, .. } = &self.records[at];
        (*timestamp, &self.bytes[key.clone()], &self.bytes[key.end..*value_end])
    }
}

impl Resources {
    /// The number of records in a queue, or 0 if the current record has added one of them. It could still be
    /// rolled back.
    #[inline]
    pub(crate) fn settled(&self, queue: usize) -> usize {
        let records = &self.deferred.queues[queue].records;
        let is_current = |it: &Queued| it.origin == self.outputs.record;
        let is_open = records.last().is_some_and(is_current);
        if is_open && !bugs::planted("a rolled-back record stays in its partial") {
            return 0;
        }
        records.len()
    }

    /// Keeps a record without its headers until the flush, unless the current record is rolled back. A null
    /// value becomes an empty one.
    #[inline]
    pub(crate) fn defer(&mut self, queue: usize, record: &RawRecord<'_>) -> Result<(), FaultCause> {
        let (key, value) = (record.key.ok_or(FaultCause::NoKey)?, record.value.unwrap_or_default());
        let size = key.len() + value.len() + size_of::<Queued>();
        self.outputs.record_bytes += size;
        if self.outputs.record_bytes > RECORD_BYTES_MAX {
            return Err(FaultCause::TooMuch);
        }
        self.deferred.bytes += size;
        let Queue { bytes, records } = &mut self.deferred.queues[queue];
        let start = bytes.len();
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(value);
        records.push(Queued {
            origin: self.outputs.record,
            timestamp: record.timestamp,
            key: start..start + key.len(),
            value_end: bytes.len(),
        });
        Ok(())
    }
}

impl StreamTask {
    /// Like [`Self::flush`], but the step stays open, and combined records stay in their operators.
    pub(crate) fn flush_records(&mut self) -> Result<bool, Stop> {
        self.resources.deferred.keeps_states = true;
        let flushed = self.flush();
        self.resources.deferred.keeps_states = false;
        flushed
    }

    /// Lets the operators emit their deferred records, and returns whether there were any. After an error,
    /// the positions are ahead of the outputs, so the step must not be committed.
    pub(crate) fn flush(&mut self) -> Result<bool, Stop> {
        let Resources { paged, deferred, .. } = &mut self.resources;
        if !std::mem::take(&mut paged.is_woken) && deferred.bytes == 0 && paged.halt.is_none() {
            return Ok(false);
        }
        paged.flushed_at = paged.now;
        self.resources.begin_record();
        if planted(Bug::WatermarkBeforeFlush) {
            self.write_watermarks(true, &Progress { idle: None, ..self.progress() });
        }
        let Self { inputs, resources, .. } = self;
        resources.is_rejected = false;
        take_failure();
        let flushed = inputs.iter_mut().try_for_each(|input| {
            let source = &input.source;
            let offset = input.position;
            let timestamp = resources.time.now;
            let headers = Headers::default();
            let origin = RawRecord { source, offset, timestamp, key: None, value: None, headers };
            let mut cx = TaskContext { origin, task: resources };
            let flushed = input.stages.iter_mut().try_for_each(|stage| {
                catch_unwind(AssertUnwindSafe(|| stage.flush(&mut cx))).unwrap_or_else(|panic| {
                    Err(cx.task.failures.of_closure(stage.node(), panic_reason(panic.as_ref())))
                })
            });
            flushed.map_err(|fault| Stop::Timer(resources.failures.reason_of(fault.cause, &origin)))
        });
        if !resources.deferred.keeps_states {
            resources.deferred.bytes = 0;
        }
        if let Some(reason) = &resources.paged.halt {
            return Err(Stop::Table(reason.clone()));
        }
        self.note_settled();
        flushed.map(|()| true)
    }
}
