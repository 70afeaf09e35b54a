//! Runs the query of a write that reads, and turns its rows into records.
//!
//! **Invariant:** the statement sees each record that was committed before it began. Its commit searches the
//! log for those that it may not have seen.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vltava_access::commit::DeletedKeys;
use vltava_access::commit::conflicts::{KeyHashes, ReadKeys};
use vltava_protocol::ids::TopicId;
use vltava_schemas::MessageId;
use vltava_sql::run::{Mode, Row};
use vltava_sql::write::{Encoders, Position, Record, Selection, Staging, Write};
use vltava_sql::{Argument, Input, Plan, Span, SqlState};
use vltava_streams::Encoder;

use super::Runner;
use crate::cursor::Cursor;
use crate::existing::{has_row, keys_of_rows, read_records};
use crate::lookup::find_tables;
use crate::query::{Delivery, Finished, KeptRows, Query};
use crate::session::Stop;
use crate::write_memory::WriteMemory;
use crate::writes::Reads;

/// How long a statement waits for open transactions, and for the statements that write its topics.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// The rows that become records at a time. The statement can be canceled in between.
const ROWS_PER_STEP: usize = 512;
/// The most schemas of the records that a statement updates.
const SCHEMAS_MAX: usize = 100;
/// An estimate of the memory for a key that a statement has read, without its bytes.
pub(super) const READ_KEY_BYTES: usize = 96;
/// After its query, a statement keeps one part in this many of the query's memory for reading records.
const READS_PART: usize = 4;

/// What an execution works with.
#[derive(Clone, Copy)]
struct Bound<'b> {
    write: &'b Write<'b>,
    selection: &'b Selection<'b>,
    arguments: &'b [Argument],
    memory: &'b WriteMemory,
}

/// The records of a statement, and the keys that it has read.
#[derive(Default)]
struct Changes {
    records: Vec<Record>,
    keys: BTreeMap<Vec<u8>, Option<Position>>,
}

impl Runner<'_> {
    /// Returns the records of a write to the table or the topic `topic`, and what they depend on.
    pub(super) fn read_for_write(
        &mut self,
        write: &Write<'_>,
        topic: TopicId,
        arguments: &[Argument],
        staging: &mut Staging,
        memory: &WriteMemory,
    ) -> Result<(Vec<Record>, Reads), Stop> {
        let now = staging.now;
        let selection = &self.bind(&|topics| write.select(arguments, now, topics))?;
        let (plan, name) = (&selection.plan, write.topic());
        self.check_calls(plan)?;
        self.session.prepare(|| write.check_literals(selection, arguments, staging))??;
        let reads_itself = write.is_table() && plan.reads.iter().any(|it| it.topic == name);
        let mut reads = Reads::default();
        if reads_itself && self.uncommitted().contains(&topic) {
            self.check_written_keys(write, topic)?;
            reads.named =
                self.session.prepare(|| write.named_keys(selection, arguments, staging))?;
        }
        for Input { topic: input, span, .. } in &plan.reads {
            let is_named = input == name && reads.named.is_some();
            self.await_committed(input, *span, is_named.then_some(topic))?;
        }
        let starts = reads_itself.then(|| Cursor::open(self.session, name, None)).transpose()?;
        // This keeps the memory of the query until its rows are records.
        let (mut finished, found) = self.run_for_write(plan, name, memory)?;
        memory.credit(finished.reserved_bytes() - finished.reserved_bytes() / READS_PART);
        finished.answer.warnings.drain(..).try_for_each(|it| self.session.warn(it))?;
        let rows = std::mem::take(&mut finished.answer.rows);
        let bound = Bound { write, selection, arguments, memory };
        let Changes { records, keys } = if write.changes_rows() {
            self.change_rows(bound, rows, found, staging)?
        } else {
            self.insert_rows(bound, &rows, reads_itself && !write.has_new_keys(), staging)?
        };
        let count =
            if write.changes_rows() { keys.values().flatten().count() } else { records.len() };
        reads.rows = count as u64;
        if let Some(named) = &mut reads.named {
            named.extend(keys.keys().cloned());
        }
        let starts = starts.filter(|_| !keys.is_empty());
        reads.keys = starts.map(|cursor| ReadKeys { keys, ..ReadKeys::new(topic, cursor.ends()) });
        Ok((records, reads))
    }

    /// Returns the keys that a `TRUNCATE` deletes in each partition, their memory, and what they depend on.
    pub(super) fn read_for_truncate(
        &mut self,
        name: &str,
        topic: TopicId,
        memory: &WriteMemory,
    ) -> Result<(Vec<DeletedKeys>, usize, Reads), Stop> {
        // It replaces what its transaction has written to the table, so it need not see that.
        self.await_committed(name, Span::default(), Some(topic))?;
        let mut cursor = Cursor::open(self.session, name, None)?;
        let starts = cursor.ends();
        let (deleted, bytes) = keys_of_rows(self.session, name, &mut cursor, memory)?;
        let hashes = self.session.work_long(|| KeyHashes::of(&deleted))?;
        let keys = Some(ReadKeys { hashes, ..ReadKeys::new(topic, starts) });
        Ok((deleted, bytes, Reads { keys, ..Reads::default() }))
    }

    /// Waits as `FLUSH` does, because an open transaction hides the later records of all producers. Fails if
    /// the client's transaction has written the input or a topic before it, other than `allowed`.
    fn await_committed(
        &mut self,
        topic: &str,
        span: Span,
        allowed: Option<TopicId>,
    ) -> Result<(), Stop> {
        if self.topics.is_computed(topic) {
            return Ok(());
        }
        self.session.begin_reading(topic, span)?;
        let mut uncommitted = self.uncommitted().to_vec();
        uncommitted.retain(|it| Some(*it) != allowed);
        let (topics, skips_errors) = ([topic], self.tolerance.skips_errors);
        let flush = self.session.access().flush(&topics, skips_errors, &uncommitted);
        let flushed = self.session.wait(async { tokio::time::timeout(WAIT_MAX, flush).await })?;
        let flushed = flushed.map_err(|_| {
            let message = format!(
                "cannot read all rows of {topic}: a transaction stays open, a partition is \
                 unavailable, or a statement that writes it is behind"
            );
            let help = "see `vltava txn list` and `vltava doctor`; FLUSH waits without a limit";
            Stop::failed_with(SqlState::ObjectNotInPrerequisiteState, message, help)
        });
        flushed??.into_iter().try_for_each(|warning| self.session.warn(warning))
    }

    /// Also returns the records that the index of the written `table` has provided.
    fn run_for_write(
        &mut self,
        plan: &Plan,
        table: &str,
        memory: &WriteMemory,
    ) -> Result<(Finished, BTreeMap<Position, Record>), Stop> {
        let skips_errors = self.tolerance.skips_errors;
        let mut looked_up = BTreeMap::new();
        let finished = Query::complete(self.session, plan.clone(), |session, plan| {
            // The transactions that are still open began after the statement, so they need no warning.
            let found = find_tables(session, plan)?;
            for found in found.get(table).into_iter().flat_map(|it| &it.records) {
                let record = Record::of(&found.record());
                memory.charge(record.memory())?;
                looked_up.insert((found.partition, found.offset), record);
            }
            let (topics, mode) = (&self.topics, Mode::Answer);
            let mut query = Query::start(session, topics, plan, mode, usize::MAX, None, found)?;
            query.delivery = Some(Delivery { skips_errors, change_fields: None });
            query.kept = Some(KeptRows::new(memory.clone()));
            Ok(query)
        })?;
        Ok((finished, looked_up))
    }

    /// With `has_read_keys`, a row may replace the one from which it was computed.
    fn insert_rows(
        &mut self,
        Bound { write, selection, arguments, memory }: Bound<'_>,
        rows: &[Row],
        has_read_keys: bool,
        staging: &mut Staging,
    ) -> Result<Changes, Stop> {
        let mut records = Vec::new();
        for rows in rows.chunks(ROWS_PER_STEP) {
            let work = || write.inserted(selection, rows, arguments, staging);
            records.extend(self.session.work_long(work)??);
        }
        let read = if has_read_keys { records.as_slice() } else { &[] };
        let keys = copy_keys(read, memory)?.into_iter();
        let keys = keys.map(|key| (key, None)).collect();
        Ok(Changes { records, keys })
    }

    fn change_rows(
        &mut self,
        Bound { write, selection, arguments, memory }: Bound<'_>,
        rows: Vec<Row>,
        found: BTreeMap<Position, Record>,
        staging: &mut Staging,
    ) -> Result<Changes, Stop> {
        // As in PostgreSQL, a row with several matches in a join is changed by one of them.
        let rows = self.session.work_long(|| {
            let placed = rows.into_iter().map(|row| selection.position(&row).map(|it| (it, row)));
            placed.collect::<Result<BTreeMap<_, _>, _>>()
        })??;
        let positions: Vec<_> = rows.keys().copied().collect();
        let old = read_records(self.session, write, &positions, found, memory)?;
        let encoders = self.encoders_of(write, &old)?;
        let keys = copy_keys(&old, memory)?.into_iter();
        let keys = keys.zip(positions.into_iter().map(Some)).collect();
        let mut changes = Changes { records: Vec::new(), keys };
        let mut pairs = rows.into_values().zip(old).peekable();
        while pairs.peek().is_some() {
            let part: Vec<_> = pairs.by_ref().take(ROWS_PER_STEP).collect();
            let work =
                || write.changed(selection, (part.as_slice(), &encoders), arguments, staging);
            changes.records.extend(self.session.work_long(work)??);
        }
        if write.makes_keys() {
            self.move_rows(write.topic(), &mut changes, memory)?;
        }
        Ok(changes)
    }

    /// Deletes the keys that an update has left, and checks that its new keys are free.
    fn move_rows(
        &mut self,
        table: &str,
        changes: &mut Changes,
        memory: &WriteMemory,
    ) -> Result<(), Stop> {
        let Changes { records, keys } = changes;
        let new: BTreeSet<_> = copy_keys(records, memory)?.into_iter().collect();
        let added: BTreeSet<_> =
            new.iter().filter(|key| !keys.contains_key(*key)).cloned().collect();
        if new.len() < records.len() || has_row(self.session, table, &added)? {
            let message = format!("two rows of {table} would have the same key");
            let help = "choose another key, or delete the other row first";
            return Err(Stop::failed_with(SqlState::UniqueViolation, message, help));
        }
        let left = keys.keys().filter(|key| !new.contains(*key));
        records.splice(..0, left.map(|key| Record { key: Some(key.clone()), ..Record::default() }));
        keys.extend(added.into_iter().map(|key| (key, None)));
        Ok(())
    }

    fn encoders_of(&mut self, write: &Write<'_>, records: &[Record]) -> Result<Encoders, Stop> {
        let keys: BTreeSet<_> = records.iter().filter_map(Record::schema).collect();
        if keys.len() > SCHEMAS_MAX {
            let message = format!("the rows have more than {SCHEMAS_MAX} schemas");
            let state = SqlState::ProgramLimitExceeded;
            return Err(Stop::failed_with(state, message, "update fewer rows at a time"));
        }
        let mut encoders = Encoders::new();
        for key in keys {
            let found = self.session.schema(key, format!("{}-value", write.topic()))?;
            let registered = found.map_err(|reason| {
                let message = format!("a row with the schema {key} cannot be read: {reason}");
                Stop::failed_with(SqlState::DataException, message, "replace it with INSERT")
            })?;
            encoders
                .insert(key, self.session.prepare(|| Encoder::new(registered, MessageId::FIRST))?);
        }
        Ok(encoders)
    }
}

/// Copies the keys of some records for a map or a set.
fn copy_keys(records: &[Record], memory: &WriteMemory) -> Result<Vec<Vec<u8>>, Stop> {
    let keys = || records.iter().filter_map(|it| it.key.as_ref());
    memory.charge(keys().map(|key| key.len() + READ_KEY_BYTES).sum())?;
    Ok(keys().cloned().collect())
}
