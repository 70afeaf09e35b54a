//! The work of one job of a [scan](super::scan): a task of the first stage processes its batches.
//!
//! It processes them in the *parts* in which a serial run would feed them, and gives each output the time by
//! which that run would have chosen its part. The parts depend only on their batch, never on the jobs.

use std::collections::VecDeque;

use bytes::{Buf, Bytes};
use vltava_protocol::ids::{Offset, Timestamp};
use vltava_protocol::record::batch::split_batches;
use vltava_protocol::record::compression::INFLATED_BYTES_MAX;
use vltava_protocol::record::memory::BatchMemory;
use vltava_streams::in_memory::{LentOutput, LentTask};

use super::error::RunError;
use super::fields::Topic;
use super::inputs::{STEP_RECORDS_MAX, inflate};

/// The [work](vltava_streams::count_work) at which a job ends.
const JOB_WORK_MAX: usize = 8 << 20;
/// The work that is counted for a part, besides that for its records.
const PART_WORK: usize = 512;

/// A batch that passes a multiple of this many offsets is followed by an [`Output`] without a batch.
pub(super) const MARKED_OFFSETS: i64 = 4096;

/// Earlier than every record.
pub(super) const EARLIEST: Timestamp = Timestamp(i64::MIN);
/// No record is later.
pub(super) const LATEST: Timestamp = Timestamp(i64::MAX);

/// Whole batches of a partition. The records before `from` are skipped.
#[derive(Debug)]
pub(super) struct Batches {
    pub(super) from: Offset,
    pub(super) bytes: Bytes,
    pub(super) has_compressed: bool,
}

/// A batch that the first stage has written.
#[derive(Debug)]
pub(super) struct Output {
    /// The latest time at which one of the parts so far begins.
    pub(super) time: Timestamp,
    /// `None` only marks progress, so that the few outputs of a long scan do not all wait for its end.
    pub(super) batch: Option<LentOutput>,
    /// Whether it is the last output of its part.
    pub(super) ends_part: bool,
}

/// The memory that a job may use, in bytes, and how far it may go.
#[derive(Clone, Copy, Debug)]
pub(super) struct JobLimits {
    /// The job ends when it has written this much.
    pub(super) outputs: usize,
    /// The records of one compressed batch.
    pub(super) inflated: usize,
    /// The step of the task ends when it is larger.
    pub(super) step: usize,
    /// The job ends before a part with a later [time](Output::time).
    pub(super) until: Timestamp,
}

/// A task, the batches that it has yet to process, and the outputs that have yet to be merged.
#[derive(Debug)]
pub(super) struct Scanner {
    pub(super) task: LentTask,
    /// Whether each record that advances the time begins a part.
    is_ordered: bool,
    pub(super) input: VecDeque<Batches>,
    current: Option<Current>,
    /// Whether a mark must follow the current batch.
    is_marked: bool,
    /// Whether the next job ends the step, because no batches follow.
    pub(super) must_flush: bool,
    pub(super) outputs: Vec<Output>,
    pub(super) output_bytes: usize,
    /// See [`Output::time`].
    pub(super) time: Timestamp,
    /// The check of fields, for one job.
    pub(super) fields: Option<Topic>,
    /// The limit that the next batch has exceeded in the last job, if it has.
    pub(super) too_small: Option<usize>,
    pub(super) error: Option<RunError>,
}

/// The uncompressed batch that is being processed, and the end of its current part.
#[derive(Debug)]
struct Current {
    batch: Bytes,
    from: Offset,
    until: Timestamp,
    records_max: u64,
}

impl Output {
    pub(super) fn bytes(&self) -> usize {
        self.batch.as_ref().map_or(size_of::<Self>(), LentOutput::bytes)
    }
}

impl Scanner {
    pub(super) fn new(task: LentTask, is_ordered: bool) -> Self {
        Self {
            task,
            is_ordered,
            input: VecDeque::new(),
            current: None,
            is_marked: false,
            must_flush: false,
            outputs: Vec::new(),
            output_bytes: 0,
            time: EARLIEST,
            fields: None,
            too_small: None,
            error: None,
        }
    }

    /// Whether all outputs of its batches are in `outputs`.
    pub(super) fn is_done(&self) -> bool {
        self.input.is_empty() && self.current.is_none() && !self.must_flush && self.error.is_none()
    }

    /// Whether a job would make progress.
    pub(super) fn can_run(&self) -> bool {
        !self.is_done()
            && self.error.is_none()
            && self.task.wanted_schema().is_none()
            && self.too_small != Some(INFLATED_BYTES_MAX)
    }

    /// The bytes of its batches and its outputs.
    pub(super) fn bytes(&self) -> usize {
        let input: usize = self.input.iter().map(|it| it.bytes.len()).sum();
        input + self.current.as_ref().map_or(0, |it| it.batch.len()) + self.output_bytes
    }

    /// Does the work of one job.
    pub(super) fn run(&mut self, limits: JobLimits) {
        self.error = self.try_run(limits).err();
        // Each of thousands of tasks would keep the memory of its last outputs.
        self.task.free_buffers();
    }

    fn try_run(&mut self, limits: JobLimits) -> Result<(), RunError> {
        let output_bytes_max = self.output_bytes + limits.outputs;
        let mut work = 0;
        self.too_small = None;
        while work < JOB_WORK_MAX
            && self.output_bytes <= output_bytes_max
            && self.time <= limits.until
        {
            let Some(mut current) = self.current.take() else {
                if self.input.is_empty() || self.too_small.is_some() {
                    break;
                }
                work += self.open_batch(limits.inflated)?;
                continue;
            };
            let Current { batch, from, until, records_max } = &current;
            let next = self.task.process(batch, *from, *until, *records_max);
            let next = next.map_err(RunError::cannot_run)?;
            if self.task.wanted_schema().is_some() {
                self.current = Some(current);
                break;
            }
            work += PART_WORK + self.take_outputs(limits.step)?;
            let Some(next) = next else {
                if std::mem::take(&mut self.is_marked) {
                    let mark = Output { time: self.time, batch: None, ends_part: true };
                    self.output_bytes += mark.bytes();
                    self.outputs.push(mark);
                }
                continue;
            };
            if next > current.until || self.task.records() >= current.records_max {
                current.until =
                    if self.is_ordered { current.until.max(next) } else { current.until };
                current.records_max = self.task.records() + STEP_RECORDS_MAX as u64;
                self.time = self.time.max(next);
            }
            self.current = Some(current);
        }
        if std::mem::take(&mut self.must_flush) {
            self.take_outputs(0)?;
        }
        Ok(())
    }

    /// Takes the next batch of the input, unless it is too large. Returns the work for that.
    fn open_batch(&mut self, room: usize) -> Result<usize, RunError> {
        let Some(Batches { from, bytes, .. }) = self.input.front_mut() else { return Ok(0) };
        let Some(next) = split_batches(bytes).next() else {
            self.input.pop_front();
            return Ok(0);
        };
        let (header, batch) = next.map_err(RunError::batch)?;
        let mut work = PART_WORK;
        if !header.attributes.is_control() && header.end_offset() > *from {
            let Some(batch) = inflate(&header, batch, room)? else {
                self.too_small = Some(room);
                return Ok(0);
            };
            if let Some(fields) = &mut self.fields {
                fields.push(&BatchMemory::default(), *from, &batch)?;
            }
            self.is_marked =
                header.base_offset.0 / MARKED_OFFSETS != header.end_offset().0 / MARKED_OFFSETS;
            work += batch.len();
            // The first part is empty, and only finds the timestamp of the first record.
            let records_max = self.task.records();
            let until = if self.is_ordered { EARLIEST } else { LATEST };
            self.current = Some(Current { batch, from: *from, until, records_max });
        }
        bytes.advance(header.size());
        if bytes.is_empty() {
            self.input.pop_front();
        }
        Ok(work)
    }

    /// Returns the work of the task since the last call.
    fn take_outputs(&mut self, step_bytes_max: usize) -> Result<usize, RunError> {
        let Self { task, outputs, output_bytes, time, .. } = self;
        let work = task.take_outputs(step_bytes_max, |batch| {
            let output = Output { time: *time, batch: Some(batch), ends_part: false };
            *output_bytes += output.bytes();
            outputs.push(output);
        });
        if let Some(last) = outputs.last_mut() {
            last.ends_part = true;
        }
        work.map_err(RunError::cannot_run)
    }
}
