//! Runs a plan in memory, over records that the caller reads: queries, dry runs, and `DESCRIBE`.
//!
//! A [`Run`] executes the topology that a pipeline would have. It is a state machine:
//!
//! ```text
//! step ─Read─> the caller reads that partition ─> push, or end ─> step
//!      ─Schema─> the caller asks the registry ─> provide_schema ─> step
//!      ─Busy─> the caller yields ─> step
//!      ─Idle─> finish; or, to follow the topics: wait ─> push or advance ─> step
//!      ─Done─> finish
//! ```
//!
//! Between these, the caller makes the [calls to workers](Run::take_call). A caller with [threads](Threads)
//! uses the two halves of a step: [`Run::poll`], which is cheap and starts jobs, and [`Run::compute`].
//!
//! **Invariant:** a result is complete, or says what it lacks. Memory is bounded by the disk or an error,
//! never by dropping records.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use vltava_protocol::ids::{Offset, PartitionIndex, Timestamp, TopicName};
use vltava_protocol::record::{BatchBuilder, BatchFields, Codec};
use vltava_schemas::wire::SchemaKey;
use vltava_streams::in_memory::{OwnedRecord, Spill, Stepper};
use vltava_streams::log_access::schemas::{NoSchema, Registered};
use vltava_streams::weighted::is_weighted;
use vltava_streams::{Meter, OperatorKind};

use crate::catalog::Catalog;
use crate::compile::{Fallback, Plan, QUERY_RESULT};
use crate::pg_catalog::Relation;
use crate::plan::one_row::{ONE_ROW, is_computed_topic};

mod calls;
mod describe;
mod error;
mod fields;
mod inputs;
mod joins;
mod lookup;
mod memory;
mod order;
mod partitions;
mod results;
mod scan;
mod scanner;
mod threads;

use calls::Calls;
pub use describe::{Describer, Description, Field, each_placed};
pub use error::RunError;
pub use fields::{FieldCheck, SECONDS_AS_MILLIS, Sampler};
use inputs::{Inputs, Next};
use joins::JoinKeys;
pub use lookup::Lookup;
use memory::Memory;
use order::Order;
use results::Results;
pub use results::{Answer, Rejected, Row};
use scan::{Delivered, Scan};
use threads::Inline;
pub use threads::{Interleaving, Job, Polled, Threads};

/// Later than every record, and far enough from the end of `i64` to add the length of a window.
const END_OF_TIME: Timestamp = Timestamp(i64::MAX / 2);

/// The inputs of weighted operators that can wait together within the memory of a query.
const POSTPONED_INPUTS: usize = 128;

/// The [work](Stepper::work) at which [`Run::compute`] and [`Run::close`] return: a few milliseconds.
const CALL_WORK_MAX: usize = 1 << 20;

const EXPIRED: &str = "to close the last windows, time has advanced so far that all rows of the tables with \
    keep have expired; leave keep out to see them in the last results";

const IN_1970: &str = "all event times are in 1970; a number counts milliseconds, so for seconds, write \
    to_timestamp(seconds)";

/// What a run is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// A `SELECT` without `EMIT CHANGES`: the rows come from [`Run::take_rows`] and [`Run::finish`].
    Answer,
    /// `EMIT CHANGES`: the rows come from [`Run::take_rows`], as they are made.
    Changes,
    /// A dry run of a pipeline or a query: like `Answer`, with [`Answer::columns`].
    Try,
}

/// The bounds of a run.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The most rows of an answer. Of a stream without `ORDER BY` or `LIMIT`, the newest are kept.
    pub rows_max: usize,
    /// The most bytes of state, rows and unprocessed batches together, unless it [borrows](Run::set_lender).
    pub bytes_max: usize,
}

/// A topic to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// Its name.
    pub topic: String,
    /// The number of its partitions.
    pub partitions: i32,
    /// Whether it must be read from its beginning.
    pub is_table: bool,
}

/// What the caller does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Read the next batches of this partition and [push](Run::push) them; if it has no more, call
    /// [`Run::end`].
    Read {
        /// The index in [`Run::sources`].
        source: usize,
        /// The partition.
        partition: i32,
    },
    /// A record names this schema: call [`Run::provide_schema`].
    Schema(SchemaKey),
    /// A bounded amount of work was done: yield, and step again.
    Busy,
    /// All partitions have ended, and all records are processed. Any partition may still get more.
    Idle,
    /// `LIMIT` is reached, so no record can change the answer.
    Done,
}

/// A statement that runs in memory. It writes nothing.
#[derive(Debug)]
pub struct Run {
    sources: Vec<Source>,
    /// It has no partitions if there is a `scan`.
    inputs: Inputs,
    /// `None` if the run is serial.
    scan: Option<Scan>,
    /// `None` for a query without `FROM`.
    stepper: Option<Stepper>,
    /// Whether the stepper may have work left.
    is_working: bool,
    /// The schema for which it waits. Asking it would visit the task of each partition.
    wanted_schema: Option<SchemaKey>,
    /// The number of its steps.
    steps: u64,
    results: Results,
    join_keys: JoinKeys,
    /// The latest timestamp of the rows that operators over streams have got from other tasks.
    newest: Timestamp,
    calls: Calls,
    fields: FieldCheck,
    bytes_max: usize,
    memory: Memory,
    /// The largest size of the state so far.
    state_bytes: usize,
    /// Those of the answer, once it has begun to close.
    warnings: Option<Vec<String>>,
    /// After the stores, so that their files are closed before they are removed.
    spill: Option<Spill>,
}

impl Run {
    /// Prepares a run of a plan that was bound with this catalog.
    pub fn new(
        plan: &Plan,
        catalog: &dyn Catalog,
        mode: Mode,
        limits: Limits,
    ) -> Result<Self, RunError> {
        let mut sources = Vec::new();
        for input in &plan.reads {
            let topic = input.topic.clone();
            let is_table = input.is_table;
            let info = is_computed_topic(&topic)
                .then_some(Relation::TOPIC)
                .or_else(|| catalog.topic(&topic));
            let info = info.ok_or_else(|| RunError::Deleted(topic.clone()))?;
            sources.push(Source { topic, partitions: info.partitions, is_table });
        }
        let mut results = Results::new(plan, mode, limits.rows_max);
        let stepper = if let Some(rows) = &plan.constant {
            for row in rows {
                results.add(QUERY_RESULT, OwnedRecord::keyless(row));
            }
            None
        } else {
            let program = plan.dry_topology(results.cutoff.clone(), results.needs_order.clone());
            let program = program.build().map_err(RunError::cannot_run)?;
            let partitions: BTreeMap<_, _> =
                sources.iter().map(|source| (source.topic.clone(), source.partitions)).collect();
            let mut stepper =
                Stepper::new(program, &partitions, 1).map_err(RunError::cannot_run)?;
            if mode == Mode::Answer {
                stepper.keep_only_final_results(limits.bytes_max / POSTPONED_INPUTS);
            }
            Some(stepper)
        };
        let nodes = stepper.as_ref().map_or(&[][..], |stepper| stepper.program().nodes());
        let order = stepper.as_ref().map(|stepper| Order::new(plan, mode, stepper));
        let order = order.unwrap_or(Order::Serial { is_ordered: false });
        let counts = || sources.iter().map(|it| it.partitions);
        let (inputs, scan) = match order {
            Order::Serial { is_ordered } => (Inputs::new(&plan.reads, counts(), is_ordered), None),
            Order::Scan(merge) => (
                Inputs::new(&[], counts(), false),
                Some(Scan::new(&plan.reads, counts(), &merge, limits.bytes_max)),
            ),
        };
        // Tools join relations of the catalog that have no matches, which is no mistake.
        let reads_only_catalog = plan.reads.iter().all(|it| is_computed_topic(&it.topic))
            && plan.tree.uses.catalog.is_some();
        let mut run = Self {
            inputs,
            scan,
            join_keys: JoinKeys::new(if reads_only_catalog { &[] } else { nodes }),
            newest: Timestamp::NONE,
            calls: Calls::default(),
            fields: FieldCheck::new(plan),
            sources,
            stepper,
            is_working: false,
            wanted_schema: None,
            steps: 0,
            results,
            bytes_max: limits.bytes_max,
            memory: Memory::default(),
            state_bytes: 0,
            warnings: None,
            spill: None,
        };
        for (source, input) in plan.reads.iter().enumerate() {
            if input.topic == ONE_ROW {
                run.push_rows(source, std::iter::once("{}".to_owned()))?;
            }
            if let Some(relation) = Relation::of_topic(&input.topic) {
                run.push_rows(source, relation.rows(&plan.listing))?;
            }
        }
        Ok(run)
    }

    /// Adds all rows of a relation of the catalog. Their numbers are their keys.
    fn push_rows(
        &mut self,
        source: usize,
        rows: impl Iterator<Item = String>,
    ) -> Result<(), RunError> {
        const BATCH_ROWS: usize = 256;
        let mut rows = (0_i64..).zip(rows).peekable();
        while let Some(&(first, _)) = rows.peek() {
            let mut batch = BatchBuilder::new(Codec::None, None);
            for (number, row) in rows.by_ref().take(BATCH_ROWS) {
                let key = format!("{number:09}");
                batch.append(Timestamp(0), Some(key.as_bytes()), Some(row.as_bytes()), &[]);
            }
            let fields = BatchFields { base_offset: Offset(first), ..BatchFields::default() };
            self.push(
                source,
                0,
                Offset::ZERO,
                &batch.build(&fields).expect("nothing is compressed"),
            )?;
        }
        self.end(source, 0);
        Ok(())
    }

    /// The topics to read.
    pub fn sources(&self) -> &[Source] {
        &self.sources
    }

    /// Does a bounded amount of work in this thread, or says what it needs. After an error, the run is
    /// useless.
    pub fn step(&mut self) -> Result<Step, RunError> {
        match self.poll(&mut Inline)? {
            Polled::Step(step) => Ok(step),
            Polled::Compute => self.compute(),
            Polled::Wait => Ok(Step::Busy),
        }
    }

    /// Takes the results of the jobs that have ended, and starts at most one. It processes no records itself.
    pub fn poll(&mut self, threads: &mut dyn Threads) -> Result<Polled, RunError> {
        if let Some(step) = self.interruption() {
            return Ok(Polled::Step(step));
        }
        if let (Some(scan), Some(stepper)) = (&mut self.scan, &mut self.stepper) {
            scan.collect(stepper, &mut self.fields);
            self.check_size()?;
        }
        if self.must_spill() {
            return Ok(Polled::Compute);
        }
        let (Some(scan), Some(stepper)) = (&mut self.scan, &mut self.stepper) else {
            let wanted = self.inputs.wanted().filter(|_| !self.is_working);
            let read = wanted.map(|(source, partition)| Step::Read { source, partition });
            return Ok(read.map_or(Polled::Compute, Polled::Step));
        };
        match scan.schedule(self.is_working, stepper, &self.fields, threads) {
            // A compressed batch needs more room.
            Err(RunError::Memory { .. }) if self.borrow() => Ok(Polled::Step(Step::Busy)),
            Err(RunError::Memory { .. }) if !self.results.has_returned_rows() => {
                Err(RunError::Repeat(Fallback::Serial))
            }
            polled => polled,
        }
    }

    /// The rest of a step, after [`Polled::Compute`]. It may run in any thread.
    pub fn compute(&mut self) -> Result<Step, RunError> {
        self.spill()?;
        let start = self.work_done();
        loop {
            if !self.is_working
                && let Some(step) = self.feed()?
            {
                return Ok(step);
            }
            self.work()?;
            if self.must_return(start) {
                return Ok(Step::Busy);
            }
        }
    }

    /// Gives the stepper its next records. Returns a step if there are none.
    fn feed(&mut self) -> Result<Option<Step>, RunError> {
        let has_ended = if let (Some(scan), Some(stepper)) = (&mut self.scan, &mut self.stepper) {
            match scan.deliver(stepper) {
                Delivered::Outputs => return Ok(None),
                Delivered::Nothing => return Ok(Some(Step::Busy)),
                Delivered::TablesRead => false,
                Delivered::End => true,
            }
        } else {
            match (self.inputs.next(self.bytes_max)?, &mut self.stepper) {
                (Next::Read { source, partition }, _) => {
                    return Ok(Some(Step::Read { source, partition }));
                }
                (Next::Batch { source, partition, batch }, Some(stepper)) => {
                    let topic = TopicName::new(&self.sources[source].topic);
                    self.fields.push(topic.as_str(), Offset::ZERO, &batch)?;
                    stepper.feed(&topic, PartitionIndex(partition), batch);
                    return Ok(None);
                }
                (Next::TablesRead, _) => false,
                _ => true,
            }
        };
        Ok((!self.end_input() && has_ended).then_some(Step::Idle))
    }

    /// The step that must come before any further work, if there is one.
    fn interruption(&self) -> Option<Step> {
        if self.results.is_full() {
            return Some(Step::Done);
        }
        self.wanted_schema.map(Step::Schema)
    }

    fn work_done(&self) -> usize {
        self.stepper.as_ref().map_or(0, Stepper::work)
    }

    /// Whether a call that began at this [count of work](Self::work_done) must give control to the caller.
    fn must_return(&self, start: usize) -> bool {
        // Only the caller can take the rows that this work has made.
        self.work_done().wrapping_sub(start) >= CALL_WORK_MAX.min(self.bytes_max / 16)
            // Each part is sorted alone, so its end must not depend on when the call began.
            || self.results.has_part(self.progress())
            || self.calls.is_open()
            || self.must_spill()
            || self.interruption().is_some()
    }

    /// About how many records the results so far come from.
    fn progress(&self) -> u64 {
        self.scan.as_ref().map_or(self.inputs.records, Scan::progress)
    }

    fn records_read(&self) -> u64 {
        self.scan.as_ref().map_or(self.inputs.records, Scan::records)
    }

    /// Lets the next steps finish the tables. Returns whether that is new.
    fn end_input(&mut self) -> bool {
        let is_new = self.stepper.as_mut().is_some_and(Stepper::end_input);
        self.is_working |= is_new;
        is_new
    }

    /// Lets the state continue on the disk when it exceeds the memory. Call it before the first step.
    pub fn set_spill(&mut self, spill: Option<Spill>) {
        self.spill = spill;
    }

    /// Sets the wall clock, by which the rows of tables expire.
    pub fn set_clock(&mut self, now: Timestamp) {
        if let Some(stepper) = &mut self.stepper {
            stepper.set_clock(now);
        }
    }

    /// Adds whole batches of a partition, as they are in the log but without aborted ones. Records before
    /// `from`, and those that were pushed before, are skipped.
    pub fn push(
        &mut self,
        source: usize,
        partition: i32,
        from: Offset,
        batches: &Bytes,
    ) -> Result<(), RunError> {
        match &mut self.scan {
            Some(scan) => scan.push(source, partition, from, batches)?,
            None => self.inputs.push(source, partition, from, batches)?,
        }
        self.check_size()
    }

    /// Takes the response of the registry. After an error, the record fails with it.
    pub fn provide_schema(&mut self, key: SchemaKey, found: &Result<Registered, NoSchema>) {
        if let Some(scan) = &mut self.scan {
            scan.provide_schema(key, found);
        }
        if let Some(stepper) = &mut self.stepper {
            stepper.provide_schema(key, found);
            self.wanted_schema = stepper.wanted_schema();
        }
    }

    /// The subject with which to look up the schema of a [`Step::Schema`].
    pub fn wanted_subject(&self) -> String {
        let subject = self.stepper.as_ref().and_then(Stepper::wanted_subject);
        subject.or_else(|| self.scan.as_ref()?.wanted_subject()).unwrap_or_default()
    }

    /// Declares that a partition has no more records for now, so the others need not wait for it.
    pub fn end(&mut self, source: usize, partition: i32) {
        match &mut self.scan {
            Some(scan) => scan.end(source, partition),
            None => self.inputs.end(source, partition),
        }
    }

    /// Declares that this much time has passed without records. The next steps may close windows.
    pub fn advance(&mut self, time: Duration) -> Result<(), RunError> {
        if let Some(stepper) = &mut self.stepper {
            stepper.advance(time);
        }
        self.work()
    }

    /// The rows that can be sent now, and that the answer then lacks. With [`Mode::Changes`], these are all
    /// new rows. With [`Mode::Answer`], rows that no later one can displace are returned in larger parts.
    pub fn take_rows(&mut self) -> Vec<Row> {
        self.results.take_ready(self.progress())
    }

    /// Counts the rows of tables that fail at present as rejected.
    pub fn reject_failing(&mut self) {
        if self.stepper.as_ref().is_some_and(|it| it.failing_rows() > 0) {
            self.results.reject_failing();
        }
    }

    /// The records that have failed or were late since the last call, up to a limit.
    pub fn take_rejected(&mut self) -> Vec<Rejected> {
        self.results.take_rejected()
    }

    /// For tests: the number of steps of the later stages, and of the batches that jobs have passed to them.
    #[doc(hidden)]
    pub fn effort(&self) -> (u64, u64) {
        (self.steps, self.scan.as_ref().map_or(0, |scan| scan.delivered_batches))
    }

    /// The number of all records so far that have failed or were late.
    pub fn rejected_count(&self) -> u64 {
        self.results.rejected_count
    }

    /// Declares that no records follow, and does a bounded part of the work of closing all windows. Returns
    /// whether there is more of it.
    pub fn close(&mut self) -> Result<bool, RunError> {
        self.spill()?;
        if self.warnings.is_none() {
            self.warnings = Some(self.end_time());
        }
        if self.is_working && !self.results.is_full() {
            let start = self.work_done();
            self.work()?;
            while self.is_working && !self.must_return(start) {
                self.work()?;
            }
            return Ok(true);
        }
        // The caller can then fail before it sends a row of the table.
        self.reject_failing();
        let has_more = self.results.list_table();
        self.check_memory()?;
        Ok(has_more)
    }

    /// Lets the next steps close all windows. Returns the warnings of the answer.
    fn end_time(&mut self) -> Vec<String> {
        let mut warnings = self.fields.warnings();
        self.end_input();
        if let Some(stepper) = &mut self.stepper {
            let has = |is_wanted: fn(OperatorKind) -> bool| {
                stepper.program().nodes().iter().any(|it| is_wanted(it.operator))
            };
            if has(|it| it == OperatorKind::Timed)
                && SECONDS_AS_MILLIS.contains(&self.newest.0)
                && !self.fields.has_seconds()
            {
                warnings.push(IN_1970.to_owned());
            }
            let waits = has(OperatorKind::waits_for_time);
            let expires = has(|it| it == OperatorKind::ExpireAfter);
            if waits && expires {
                warnings.push(EXPIRED.to_owned());
            }
            if waits || !expires {
                stepper.finish(END_OF_TIME);
                self.is_working = true;
            }
        }
        warnings
    }

    /// [Closes](Self::close) all windows, keeps the last row of each key of a table, sorts, and limits.
    pub fn finish(mut self) -> Result<Answer, RunError> {
        while self.close()? {}
        let mut warnings = self.warnings.take().unwrap_or_default();
        let meters = self.stepper.as_mut().map_or_default(Stepper::meters);
        warnings.extend(self.join_keys.warnings(&meters));
        self.reject_failing();
        let omissions: Vec<_> = self.stepper.iter().flat_map(|it| dropped(it, &meters)).collect();
        let omission = omissions.first().cloned();
        warnings.extend(omissions);
        self.check_memory()?;
        Ok(Answer {
            records_read: self.records_read(),
            state_bytes: self.state_bytes as u64,
            warnings,
            omission,
            ..self.results.finish()
        })
    }

    fn work(&mut self) -> Result<(), RunError> {
        self.calls.check_no_open_call()?;
        let Self { stepper: Some(stepper), results, join_keys, newest, .. } = self else {
            return Ok(());
        };
        let stepped = stepper.step_batches(&mut |topic, is_internal, batch| {
            if is_internal {
                join_keys.add(topic, batch);
                if !is_weighted(topic) {
                    *newest = batch.max_timestamp().max(*newest);
                }
            } else {
                batch.owned_records().for_each(|record| results.add(topic, record));
            }
        });
        self.wanted_schema = stepper.wanted_schema();
        self.steps += 1;
        self.results.check_order()?;
        self.is_working = matches!(stepped, Ok(true));
        self.prepare_call();
        // A failed read from the disk can be the cause of a stop.
        self.check_memory()?;
        stepped.map(drop).map_err(RunError::cannot_run)
    }
}

/// A warning for each operator that has had no room for something. That is not among the rejected records.
fn dropped(stepper: &Stepper, meters: &[Meter]) -> Vec<String> {
    let nodes = stepper.program().nodes().iter().zip(meters);
    let warnings = nodes.filter(|(_, meter)| meter.dropped > 0).filter_map(|(node, meter)| {
        let what = match node.operator {
            OperatorKind::Pattern => "partial matches dropped, because a partition had too many",
            OperatorKind::RateLimit => "rows dropped, because too many were waiting",
            _ => return None,
        };
        Some(format!("{}: the result is incomplete; {what}: {}", node.site, meter.dropped))
    });
    warnings.collect()
}
