//! Runs a plan in memory over the records of the cluster: a query, or the dry run of a pipeline.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::value::RawValue;
use vltava_base::resources::Use;
use vltava_findings::text::plural;
use vltava_protocol::ids::Offset;
use vltava_sql::response::{Line, Summary};
use vltava_sql::run::{Answer, Limits, Mode, Rejected, Row, Run, RunError, Step};
use vltava_sql::write::{MEMORY_MAX, too_much};
use vltava_sql::{Plan, Span, SqlError, SqlState};

use super::cursor::{Batches, Cursor};
use super::dry_run::Topics;
use super::loan::Loan;
use super::lookup::{FoundTables, feed};
use super::place::QueryPlace;
use super::session::{Session, Stop};
use super::threads::ThreadedRun;
use super::write_memory::WriteMemory;

/// `EMIT CHANGES` polls, because a read that waits would hold one of the few connections to another node. It
/// pauses this many times as long as a poll without records takes, within these bounds.
const POLL_PAUSE_FACTOR: u32 = 10;
const POLL_PAUSE_MIN: Duration = Duration::from_millis(100);
const POLL_PAUSE_MAX: Duration = Duration::from_secs(2);

/// An estimate of what the allocations of a row take besides its texts.
const ALLOCATIONS_BYTES: usize = 64;

const SKIP_HELP: &str =
    "to leave out such rows, put `SET vltava.on_error = 'skip';` before the query";

/// A query in progress.
pub(super) struct Query {
    /// It is dropped first, so that its jobs end before its memory is returned.
    run: ThreadedRun,
    /// One for each source of `run`.
    inputs: Vec<Input>,
    is_stream: bool,
    /// The time between two polls.
    pause: Duration,
    /// The rejected records that `EMIT CHANGES` has reported.
    rejected: u64,
    /// The rows that it has sent.
    changes: u64,
    /// `None` if it reads no topic.
    place: Option<Arc<QueryPlace>>,
    loan: Loan,
    pub(super) delivery: Option<Delivery>,
    /// For the query of a write, which sends no rows.
    pub(super) kept: Option<KeptRows>,
}

/// The rows so far of a query whose answer must have all of them.
pub(super) struct KeptRows {
    rows: Vec<Row>,
    bytes: usize,
    /// The run no longer counts the rows that were taken from it.
    memory: WriteMemory,
}

impl KeptRows {
    pub(super) fn new(memory: WriteMemory) -> Self {
        Self { rows: Vec::new(), bytes: 0, memory }
    }

    fn add(&mut self, rows: Vec<Row>) -> Result<(), Stop> {
        for row in rows {
            let bytes = size_of::<Row>() + row.value.as_ref().map_or(0, |it| it.get().len());
            self.bytes += bytes;
            if self.bytes > MEMORY_MAX {
                return Err(too_much(Span::default()).into());
            }
            self.memory.charge(bytes)?;
            self.rows.push(Row { key: None, ..row });
        }
        Ok(())
    }
}

/// How a prepared query sends its rows. Their number is not limited.
pub(super) struct Delivery {
    /// Otherwise, a row that fails or is late fails the query.
    pub(super) skips_errors: bool,
    /// For the changes of a table: the fields for the key, and for whether the row is deleted.
    pub(super) change_fields: Option<[String; 2]>,
}

enum Input {
    Topic(Cursor),
    /// Those of an earlier pipeline of a dry run. Empty once they are read.
    Results(Bytes),
}

/// The answer of a query that has ended.
pub(super) struct Finished {
    pub(super) answer: Answer,
    is_sample: bool,
    /// The rows that were sent before.
    changes: u64,
    /// The answer is a part of the query's memory.
    memory: (Option<Arc<QueryPlace>>, Loan),
    /// Whether it may be idle while its client does not read.
    may_pause: bool,
}

impl Query {
    /// Checks the permissions, and finds the ends of all partitions. With `last`, it reads only so many of
    /// the newest records of each topic that is not a table. It does not read the tables in `found`.
    pub(super) fn start(
        session: &mut Session,
        topics: &Topics,
        plan: &Plan,
        mode: Mode,
        rows_max: usize,
        last: Option<u64>,
        mut found: FoundTables,
    ) -> Result<Self, Stop> {
        session.secrets.clone_from(&plan.secrets);
        let is_stream = matches!(mode, Mode::Changes);
        let lookups = found.values_mut().filter_map(|it| it.memory.take()).collect();
        let place = match session.kept_place.take() {
            None if !plan.reads.is_empty() => {
                Some(Arc::new(QueryPlace::new(session, plan, is_stream, lookups)?))
            }
            kept => kept,
        };
        session.place = place.as_ref().map_or_default(Arc::downgrade);
        let bytes_max = place.as_ref().map_or_else(|| session.query_bytes(), |place| place.bytes);
        let limits = Limits { rows_max, bytes_max };
        let mut run = session.prepare(|| Run::new(plan, topics, mode, limits))??;
        // Unsealed values must not reach the disk.
        run.set_spill(session.access().query_spill().filter(|_| plan.secrets.is_empty()));
        let loan = Loan::new(session.access().memory(Use::Queries), limits.bytes_max);
        // `EMIT CHANGES` might never return it.
        if !is_stream && place.is_some() {
            let loan = loan.clone();
            run.set_lender(move || loan.grow());
        }
        run.set_clock(session.access().clock().now());
        let mut inputs = Vec::new();
        let sources = run.sources().to_vec();
        for (index, source) in sources.iter().enumerate() {
            if let Some(found) = found.remove(&source.topic) {
                session.work(|| feed(&mut run, index, &found))??;
                inputs.push(Input::Results(Bytes::new()));
                continue;
            }
            if let Some(records) = topics.records(&source.topic)? {
                inputs.push(Input::Results(records));
                continue;
            }
            let named = plan.reads.iter().find(|input| input.topic == source.topic);
            session.begin_reading(&source.topic, named.map_or_default(|input| input.span))?;
            let mut cursor = match (plan.since(&source.topic), last) {
                (Some(time), None) => Cursor::open_since(session, &source.topic, time),
                _ => Cursor::open(session, &source.topic, last.filter(|_| !source.is_table)),
            }?;
            cursor.check_partitions(session, source.partitions)?;
            cursor.needs_all_rows = source.is_table && !is_stream;
            inputs.push(Input::Topic(cursor));
        }
        Ok(Self {
            run: ThreadedRun::new(run, session),
            inputs,
            is_stream,
            pause: POLL_PAUSE_MIN,
            rejected: 0,
            changes: 0,
            place,
            loan,
            delivery: None,
            kept: None,
        })
    }

    /// Starts a query and [finishes](Self::finish) it, and does so again in a slower way if it must.
    pub(super) fn complete(
        session: &mut Session,
        mut plan: Plan,
        mut start: impl FnMut(&mut Session, &Plan) -> Result<Self, Stop>,
    ) -> Result<Finished, Stop> {
        loop {
            let started = start(session, &plan);
            // A start can fail before it takes the place.
            let kept = session.kept_place.take();
            let place = started.as_ref().map_or(kept, |query| query.place.clone());
            let finished = started.and_then(|query| query.finish(session));
            let Err(Stop::Repeat(fallback)) = finished else { return finished };
            plan = plan.fall_back(fallback);
            session.kept_place = place;
        }
    }

    /// Processes all records up to the ends. `EMIT CHANGES` continues, and ends only at its `LIMIT`.
    pub(super) fn finish(mut self, session: &mut Session) -> Result<Finished, Stop> {
        if self.is_stream {
            session.send(&Line::Following {})?;
        }
        loop {
            let step = self.run.step(session)?;
            self.call_worker(session)?;
            if self.is_stream {
                if step == Step::Idle && self.delivery.as_ref().is_some_and(|it| !it.skips_errors) {
                    self.run.reject_failing();
                }
                self.send_changes(session)?;
            }
            self.send_early(session)?;
            match step {
                Step::Read { source, partition } => self.read(session, source, partition)?,
                Step::Schema(key) => {
                    let found = session.schema(key, self.run.wanted_subject())?;
                    self.run.provide_schema(key, &found);
                }
                Step::Busy => {}
                Step::Idle if self.is_stream && !self.inputs.is_empty() => self.poll(session)?,
                Step::Idle | Step::Done => break,
            }
        }
        let is_sample = self.inputs.iter().any(|it| matches!(it, Input::Topic(it) if it.is_sample));
        while self.run.work(session, Run::close)?? {
            self.call_worker(session)?;
            self.send_early(session)?;
        }
        let mut answer = self.run.finish(session)?;
        if let Some(delivery) = &self.delivery {
            if let Some(omission) = answer.omission.as_ref().filter(|_| !delivery.skips_errors) {
                let error = SqlError::new(Span::default(), omission, SKIP_HELP);
                return Err(error.with_state(SqlState::ProgramLimitExceeded).into());
            }
            let rejected = std::mem::take(&mut answer.rejected);
            answer
                .warnings
                .extend(delivery.report(&rejected, answer.rejected_count - self.rejected)?);
        }
        // A write has waited for the transactions that were open when it began.
        let warns_of_held = !self.is_stream && self.kept.is_none();
        if let Some(mut kept) = self.kept.take() {
            kept.add(answer.rows)?;
            answer.rows = kept.rows;
        }
        for input in self.inputs.iter().filter(|_| warns_of_held) {
            if let Input::Topic(cursor) = input {
                answer.warnings.extend(cursor.warning());
            }
        }
        let may_pause = self.may_pause();
        let memory = (self.place, self.loan);
        Ok(Finished { answer, is_sample, changes: self.changes, memory, may_pause })
    }

    /// An HTTP port has few threads, so there, the permits of running queries must also limit the idle ones.
    fn may_pause(&self) -> bool {
        self.is_stream || self.delivery.is_some()
    }

    /// Sends lines, and returns once the query may compute again.
    fn send(&mut self, session: &mut Session, lines: Vec<Line>) -> Result<(), Stop> {
        let rows = lines.iter().filter_map(|line| match line {
            Line::Row(row) | Line::Change(row) => Some(row),
            _ => None,
        });
        let used = self.run.idle_bytes() + rows.map(row_bytes).sum::<usize>();
        session.idle_bytes = self.may_pause().then_some(used);
        let sent = lines.into_iter().try_for_each(|line| session.send_owned(line));
        let sent = sent.and_then(|()| session.flush());
        session.idle_bytes = None;
        sent?;
        self.place.as_ref().map_or(Ok(()), |place| place.resume(session))
    }

    /// Makes the call that the run waits for, if there is one. If it fails, so does the query.
    fn call_worker(&mut self, session: &mut Session) -> Result<(), Stop> {
        let Some((worker, request)) = self.run.take_call() else { return Ok(()) };
        let response = session.wait(session.access().call_worker(&worker, request))?;
        let body =
            response.map_err(|error| RunError::Worker { worker, reason: error.to_string() })?;
        Ok(self.run.work(session, move |run| run.on_response(&body))??)
    }

    fn read(&mut self, session: &mut Session, source: usize, partition: i32) -> Result<(), Stop> {
        let batches = match &mut self.inputs[source] {
            Input::Topic(cursor) => cursor.next(session, partition)?,
            Input::Results(bytes) if bytes.is_empty() => None,
            Input::Results(bytes) => {
                Some(Batches { from: Offset::ZERO, bytes: std::mem::take(bytes) })
            }
        };
        match batches {
            Some(Batches { from, bytes }) => {
                session.work(|| self.run.push(source, partition, from, &bytes))??;
            }
            None => self.run.end(source, partition),
        }
        Ok(())
    }

    /// Waits, and reads what has arrived in each partition. If nothing has, that time may close windows.
    fn poll(&mut self, session: &mut Session) -> Result<(), Stop> {
        let paused = self.pause;
        let mut has_records = false;
        if let Some(place) = &self.place {
            let run = &mut *self.run;
            if !place.pause(session, run.idle_bytes()) && place.is_awaited() {
                session.work_long(|| run.shrink())??;
                place.pause(session, run.idle_bytes());
            }
            session.sleep(paused)?;
            place.resume(session)?;
        }
        let started = Instant::now();
        for (source, input) in self.inputs.iter_mut().enumerate() {
            let Input::Topic(cursor) = input else { continue };
            cursor.check_partitions(session, cursor.partitions())?;
            for partition in 0..cursor.partitions() {
                if let Some(Batches { from, bytes }) = cursor.poll(session, partition)? {
                    session.work(|| self.run.push(source, partition, from, &bytes))??;
                    has_records = true;
                }
            }
        }
        if !has_records {
            self.pause =
                (started.elapsed() * POLL_PAUSE_FACTOR).clamp(POLL_PAUSE_MIN, POLL_PAUSE_MAX);
            let time = paused + started.elapsed();
            self.run.work(session, move |run| run.advance(time))??;
            self.call_worker(session)?;
        }
        Ok(())
    }

    /// Sends the rows of an answer that are final already, or fails a prepared query early. It occupies no
    /// stream thread while it waits for the client.
    fn send_early(&mut self, session: &mut Session) -> Result<(), Stop> {
        if self.is_stream {
            return Ok(());
        }
        if let Some(delivery) = self.delivery.as_ref().filter(|it| !it.skips_errors) {
            delivery.report(&self.run.take_rejected(), 1)?;
        }
        let rows = self.run.take_rows();
        if let Some(kept) = &mut self.kept {
            return kept.add(rows);
        }
        if rows.is_empty() {
            return Ok(());
        }
        self.changes += rows.len() as u64;
        self.send(session, rows.into_iter().map(Line::Row).collect())
    }

    fn send_changes(&mut self, session: &mut Session) -> Result<(), Stop> {
        let rows = self.run.take_rows().into_iter();
        self.changes += rows.len() as u64;
        let rejected = self.run.take_rejected();
        let all = self.run.rejected_count();
        let new = all - std::mem::replace(&mut self.rejected, all);
        if let Some(delivery) = &self.delivery {
            let warning = delivery.report(&rejected, new)?.map(Line::Warning);
            let rows = rows.map(|row| Line::Change(delivery.change(row)));
            let lines = rows.chain(warning).collect();
            return self.send(session, lines);
        }
        let rows = rows.map(Line::Change);
        let unlisted = new - rejected.len() as u64;
        let warning =
            (unlisted > 0).then(|| format!("not listed: {}", plural(unlisted, "rejected record")));
        let lines = rows.chain(rejected.into_iter().map(Line::Rejected));
        self.send(session, lines.chain(warning.map(Line::Warning)).collect())
    }
}

impl Delivery {
    /// The error or the warning for `count` failing rows, of which these are the first.
    pub(super) fn report(
        &self,
        rejected: &[Rejected],
        count: u64,
    ) -> Result<Option<String>, SqlError> {
        let Some(Rejected { reason, origin, .. }) = rejected.first() else { return Ok(None) };
        let row =
            origin.as_ref().map_or_else(|| "a row".to_owned(), |it| format!("the record {it}"));
        let message = format!("{row} has failed: {reason}");
        if self.skips_errors {
            return Ok(Some(format!("skipped {}; {message}", plural(count, "row"))));
        }
        Err(SqlError::new(Span::default(), message, SKIP_HELP).with_state(rejected[0].state()))
    }

    /// Adds the columns `_key` and `_deleted` to the change of a table.
    fn change(&self, row: Row) -> Row {
        let Some([key, deleted]) = &self.change_fields else { return row };
        let members = row.value.as_ref().and_then(|it| it.get().strip_prefix('{')).unwrap_or("}");
        let comma = if members == "}" { "" } else { "," };
        let text = serde_json::Value::from(row.key.as_deref());
        let is_deleted = row.value.is_none();
        let json = format!(r#"{{"{key}":{text},"{deleted}":{is_deleted}{comma}{members}"#);
        Row { value: Some(RawValue::from_string(json).expect("its parts are JSON")), ..row }
    }
}

impl Finished {
    /// The memory that it still holds for its run.
    pub(super) fn reserved_bytes(&self) -> usize {
        self.memory.0.as_ref().map_or(0, |place| place.bytes)
    }

    /// Sends the answer, of which only the last `rows_max` rows.
    pub(super) fn send(
        self,
        session: &mut Session,
        pipeline: Option<&str>,
        rows_max: usize,
    ) -> Result<(), Stop> {
        let Answer { rows, rejected, columns, warnings, .. } = self.answer;
        let skipped = rows.len().saturating_sub(rows_max);
        let summary = Summary {
            pipeline: pipeline.map(str::to_owned),
            rows: self.changes + (rows.len() - skipped) as u64,
            rows_omitted: self.answer.rows_omitted + skipped as u64,
            records_read: Some(self.answer.records_read),
            is_sample: self.is_sample,
            rejected: self.answer.rejected_count,
            state_bytes: self.answer.state_bytes,
        };
        session.idle_bytes = self.may_pause.then(|| rows.iter().map(row_bytes).sum());
        let lines = rows.into_iter().skip(skipped).map(Line::Row);
        let lines = lines.chain(rejected.into_iter().map(Line::Rejected));
        let lines = lines.chain((!columns.is_empty()).then_some(Line::Columns(columns)));
        let mut lines =
            lines.chain([Line::Summary(summary)]).chain(warnings.into_iter().map(Line::Warning));
        let sent = lines.try_for_each(|line| session.send_owned(line));
        session.idle_bytes = None;
        sent
    }
}

/// The memory of a row of a query.
fn row_bytes(row: &Row) -> usize {
    let value = row.value.as_ref().map_or(0, |value| value.get().len());
    size_of::<Line>() + ALLOCATIONS_BYTES + row.key.as_ref().map_or(0, String::len) + value
}
