//! Runs the writes of rows. Each execution binds again, and so uses the current declaration and schemas.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use vltava_access::append::RECORD_OVERHEAD_BYTES;
use vltava_access::commit::conflicts::ReadKeys;
use vltava_access::visible::is_protected;
use vltava_client::security::random;
use vltava_findings::text::plural;
use vltava_metadata::quotas::QuotaKey;
use vltava_metadata::security::acl::{ResourceType, command};
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::ErrorCode;
use vltava_protocol::ids::{Offset, TopicId};
use vltava_sql::ast::{Statement, TableName};
use vltava_sql::response::{Line, Request};
use vltava_sql::run::Describer;
use vltava_sql::write::{Record, Staging, Write};
use vltava_sql::{Argument, Catalog, Declaration, Span, SqlError, SqlState};

use super::prepared::{Execution, Options, Prepared};
use super::reading::READ_KEY_BYTES;
use super::{Runner, unprotected};
use crate::cursor::Cursor;
use crate::locate::locate;
use crate::sample_cache::SampleKey;
use crate::session::{Session, Stop};
use crate::write_memory::WriteMemory;
use crate::writes::{Reads, Retries, Staged, Writes};

/// The newest records of a table whose keys are checked.
const CHECKED_RECORDS: u64 = 100;
const TRUNCATE_HELP: &str = "end other queries, or raise memory.bytes; otherwise, delete the rows by \
    ranges of their keys, each range in its own transaction";

/// Computes the records for each table of a statement. `buffered` is the memory of the transaction's earlier
/// statements.
pub(crate) fn stage(
    session: &mut Session,
    prepared: &Prepared,
    arguments: &[Argument],
    options: &Options,
    buffered: usize,
) -> Result<Vec<Staged>, Stop> {
    if !is_protected(session.access()) {
        return Err(unprotected());
    }
    let request = Request::default();
    let Prepared { statement, signature, lookup, .. } = prepared;
    let execution = Some(Execution { signature, lookup, arguments, options });
    let mut runner =
        Runner { execution, tolerance: options.tolerance, ..Runner::new(session, &request) };
    runner.topics.settings = Arc::clone(&options.settings);
    runner.stage_all(statement, arguments, buffered)
}

impl Runner<'_> {
    pub(super) fn bind_write<'s>(&mut self, statement: &'s Statement) -> Result<Write<'s>, Stop> {
        self.select_dialect(statement)?;
        if let Some(table) = statement.written_table() {
            self.check_not_view(table)?;
        }
        let bound = self.try_bind(&|topics| Write::new(statement, topics))?;
        if let Some(table) = statement.written_table()
            && bound.as_ref().is_err_and(|error| error.state == SqlState::UndefinedTable)
        {
            let topic = Resource::Topic(table.text.as_str().into());
            self.session.access().metadata().report_if_denied(Operation::Write, topic);
        }
        Ok(bound?)
    }

    /// Runs a statement as its own transaction.
    pub(super) fn write(&mut self, statement: &Statement) -> Result<(), Stop> {
        let written = self.write_until_committed(statement);
        if written.is_err() {
            // The warnings may explain the error.
            _ = self.session.flush();
        }
        written
    }

    fn write_until_committed(&mut self, statement: &Statement) -> Result<(), Stop> {
        let mut retries = Retries::default();
        loop {
            let parts = self.stage_all(statement, &[], 0)?;
            let counts_rows = parts.iter().any(|it| it.reads.is_some() || it.had_rows.is_some());
            let mut writes = Writes::default();
            let rows = writes.add(parts)?;
            if let Err(error) = self.session.complete(writes.commit(self.session.access()))? {
                self.session.sleep(retries.pause_after(error)?)?;
                continue;
            }
            return self.say(summary(statement, rows, counts_rows));
        }
    }

    /// Computes the records for each table of a statement. A read that compaction overtakes is repeated.
    fn stage_all(
        &mut self,
        statement: &Statement,
        arguments: &[Argument],
        mut buffered: usize,
    ) -> Result<Vec<Staged>, Stop> {
        let (mut parts, mut retries) = (Vec::new(), Retries::default());
        while let Some(part) = statement.writes().get(parts.len()) {
            let staged = if matches!(statement, Statement::Truncate(_)) {
                self.stage_truncate(part)
            } else {
                self.stage(part, arguments, buffered)
            };
            match staged {
                Ok(staged) => {
                    buffered += staged.bytes;
                    parts.push(staged);
                }
                Err(Stop::Failed(error)) => self.session.sleep(retries.pause_after(error)?)?,
                Err(stop) => return Err(stop),
            }
        }
        Ok(parts)
    }

    pub(super) fn try_write(&mut self, statement: &Statement) -> Result<(), Stop> {
        let write = self.bind_write(statement)?;
        let now = self.session.access().clock().now();
        if write.reads() {
            self.bind(&|topics| write.select(&[], now, topics))?;
            return self.say(format!("{} is not changed in a dry run", write.topic()));
        }
        let staging = &mut Staging::new(now, random(), 0);
        let records = self.session.prepare(|| write.records(&[], staging))??;
        let done = summary(statement, records.len() as u64, false);
        if self.session.prepare(|| self.topics.write(write.topic(), records, now))? {
            self.say(format!("{done} for this dry run"))
        } else {
            self.say(format!("{} is not changed in a dry run", write.topic()))
        }
    }

    /// Checks the permission to write a topic, and returns its id and its partition count.
    fn written_topic(&self, name: &str) -> Result<(TopicId, i32), SqlError> {
        let failed = |message: String, help: &str, state| {
            SqlError::new(Span::default(), message, help).with_state(state)
        };
        let topic = self.session.access().topic(Operation::Write, name).map_err(|code| {
            if code == ErrorCode::InvalidTopicException {
                let message = format!("{name} belongs to a materialized view");
                return failed(message, "write to another topic", SqlState::WrongObjectType);
            }
            let permission = command::permission(Operation::Write, ResourceType::Topic, name);
            let help = format!("this needs the permission `{permission}`");
            failed(
                format!("not authorized to write {name}"),
                &help,
                SqlState::InsufficientPrivilege,
            )
        })?;
        let deleted = |_| failed(format!("{name} was deleted"), "", SqlState::UndefinedTable);
        let image = topic.image().map_err(deleted)?;
        Ok((image.id, image.partitions.len() as i32))
    }

    fn stage(
        &mut self,
        statement: &Statement,
        arguments: &[Argument],
        buffered: usize,
    ) -> Result<Staged, Stop> {
        self.session.await_quota(QuotaKey::ProducerByteRate)?;
        let write = self.bind_write(statement)?;
        let (topic, count) = self.written_topic(write.topic())?;
        let memory = WriteMemory::new(self.session);
        let staging = &mut Staging::new(self.session.access().clock().now(), random(), buffered);
        let charged = memory.clone();
        staging.charge = Some(Arc::new(move |bytes| charged.charge(bytes)));
        if write.makes_keys() {
            self.check_written_keys(&write, topic)?;
        }
        let (mut records, mut reads) = if write.reads() {
            let (records, reads) =
                self.read_for_write(&write, topic, arguments, staging, &memory)?;
            (records, Some(Box::new(reads)))
        } else {
            (self.session.prepare(|| write.records(arguments, staging))??, None)
        };
        records.shrink_to_fit();

        let read = reads.as_ref().and_then(|it| it.keys.as_ref());
        let key_bytes = |key: &Vec<u8>| key.len() + READ_KEY_BYTES;
        let starts_bytes = count as usize * size_of::<Offset>();
        let read_bytes = if write.counts_existing_rows() {
            let keys = records.iter().filter_map(|it| it.key.as_ref());
            starts_bytes + keys.map(key_bytes).sum::<usize>()
        } else {
            read.map_or(0, |read| starts_bytes + read.keys.keys().map(key_bytes).sum::<usize>())
        };
        let bytes =
            size_of::<Staged>() + read_bytes + records.iter().map(Record::memory).sum::<usize>();
        let memory = memory.keep(self.session, bytes)?;
        let may_be_elsewhere = count > 1 && !write.has_new_keys() || write.has_key_schema();
        let mut had_rows = None;
        if write.counts_existing_rows() {
            let (found, keys) = self.locate_counted(&write, topic, count, &mut records)?;
            had_rows = Some(found);
            reads = keys.map(|keys| Box::new(Reads { keys: Some(keys), ..Reads::default() }));
        } else if write.is_table() && may_be_elsewhere {
            locate(self.session, &write, count, &mut records)?;
        }
        let written =
            |it: &Record| (it.bytes() + RECORD_OVERHEAD_BYTES) * it.partitions.len().max(1);
        self.session.charge_write(records.iter().map(written).sum());
        let partition_count = write.is_table().then_some(count);
        Ok(Staged {
            topic,
            partition_count,
            records,
            truncated: None,
            had_rows,
            bytes,
            _memory: memory,
            reads,
        })
    }

    /// Like [`locate`], for a `DELETE` by key. Also returns the keys that have rows, if there are any. Nobody
    /// else may delete those before the commit, or two statements would count the same row.
    fn locate_counted(
        &mut self,
        write: &Write<'_>,
        topic: TopicId,
        partition_count: i32,
        records: &mut [Record],
    ) -> Result<(Vec<bool>, Option<ReadKeys>), Stop> {
        self.session.begin_reading(write.topic(), Span::default())?;
        let starts = Cursor::open(self.session, write.topic(), None)?.high_watermarks();
        let had_rows = locate(self.session, write, partition_count, records)?;
        let with_rows = records.iter().zip(&had_rows).filter(|(_, had_row)| **had_row);
        let counted: BTreeSet<_> = with_rows.filter_map(|(it, _)| it.key.clone()).collect();
        let keys = ReadKeys { counted, ..ReadKeys::new(topic, starts) };
        Ok((had_rows, (!keys.counted.is_empty()).then_some(keys)))
    }

    /// Stages one table of a `TRUNCATE`. Only the memory of its user bounds the keys.
    fn stage_truncate(&mut self, statement: &Statement) -> Result<Staged, Stop> {
        self.session.await_quota(QuotaKey::ProducerByteRate)?;
        let write = self.bind_write(statement)?;
        let (topic, _) = self.written_topic(write.topic())?;
        let with_help = |stop: Stop| match stop {
            Stop::Failed(error) if error.state == SqlState::OutOfMemory => {
                Stop::Failed(SqlError { help: TRUNCATE_HELP.to_owned(), ..error })
            }
            other => other,
        };
        let memory = WriteMemory::new(self.session);
        let (keys, key_bytes, reads) =
            self.read_for_truncate(write.topic(), topic, &memory).map_err(with_help)?;
        let bytes = size_of::<Staged>() + size_of_val(keys.as_slice());
        let memory = memory.keep(self.session, bytes + key_bytes).map_err(with_help)?;
        let written = keys.iter().flatten().map(|key| key.len() + RECORD_OVERHEAD_BYTES);
        self.session.charge_write(written.sum());
        Ok(Staged {
            topic,
            partition_count: Some(keys.len() as i32),
            records: Vec::new(),
            truncated: Some(keys),
            had_rows: None,
            bytes,
            _memory: memory,
            reads: Some(Box::new(reads)),
        })
    }

    /// Checks that the rows of a table have the keys that a statement makes.
    pub(super) fn check_written_keys(
        &mut self,
        write: &Write<'_>,
        topic: TopicId,
    ) -> Result<(), Stop> {
        let name = write.topic();
        // With an index on the primary key, a row with another key already fails each scan.
        let primary_key = self.topics.declaration(name).ok().flatten().map(|it| it.primary_key);
        if write.has_primary_key() && self.topics.index(name) != primary_key {
            self.check_newest_keys(write, topic)?;
        }
        Ok(())
    }

    /// Fails if producers use other keys than the primary key, because the statement would miss their rows.
    fn check_newest_keys(&mut self, write: &Write<'_>, topic: TopicId) -> Result<(), Stop> {
        let name = write.topic();
        self.session.begin_reading(name, Span::default())?;
        let user = self.session.access().caller().principal.name().to_owned();
        let sample = SampleKey { topic, user, declaration: self.topics.declaration_text(name) };
        let checked = self.session.capacity.checked_keys.clone();
        if checked.get(&sample).is_some() {
            return Ok(());
        }
        let _place = self.session.admit_sample()?;
        // Another statement may have made the check while this one has waited.
        if checked.get(&sample).is_some() {
            return Ok(());
        }
        if self.misses_newest_rows(write)? {
            let message = format!(
                "{name} has records whose keys are not made from its primary key, so this could not \
                 replace or delete their rows"
            );
            let help =
                "declare the table without a PRIMARY KEY and use _key, or declare its key_format";
            return Err(Stop::failed_with(SqlState::ObjectNotInPrerequisiteState, message, help));
        }
        checked.insert(sample, ());
        Ok(())
    }

    /// Warns if the primary key that was just declared does not give the keys of the newest records.
    pub(super) fn warn_of_other_keys(&mut self, table: &TableName) -> Result<(), Stop> {
        let warning = match self.has_other_keys(table) {
            Ok(true) => format!(
                "{} has records whose keys are not made from its primary key. A table shows only the \
                 newest record of each _key, so queries may now miss rows; {}",
                table.text,
                Declaration::HOW_TO_REMOVE
            ),
            Err(Stop::Failed(error)) => format!("the keys were not checked: {}", error.message),
            other => return other.map(drop),
        };
        self.session.send(&Line::Warning(warning))
    }

    fn has_other_keys(&mut self, table: &TableName) -> Result<bool, Stop> {
        self.session.wait(self.session.sql().await_declarations())??;
        let write = self.bind(&|topics| Write::empty(table, topics))?;
        self.session.begin_reading(write.topic(), table.span)?;
        let _place = self.session.admit_check()?;
        self.misses_newest_rows(&write)
    }

    fn misses_newest_rows(&mut self, write: &Write<'_>) -> Result<bool, Stop> {
        let mut describer = Describer::default();
        describer.memory = self.session.access().batch_memory();
        // Keys may be large, so only their hashes are kept.
        let (hasher, mut missed) = (RandomState::new(), BTreeSet::new());
        let mut note = |key: &[u8], row: Option<&[u8]>| {
            if row.is_some_and(|row| write.misses(key, row)) {
                missed.insert(hasher.hash_one(key));
            } else {
                missed.remove(&hasher.hash_one(key));
            }
        };
        let mut cursor = Cursor::open(self.session, write.topic(), Some(CHECKED_RECORDS))?;
        for partition in 0..cursor.partitions() {
            while let Some(batches) = cursor.next(self.session, partition)? {
                let from = batches.from;
                let bytes = &batches.bytes;
                for key in self.session.work_long(|| describer.wanted_schemas(from, bytes))?? {
                    let found = self.session.schema(key, format!("{}-value", write.topic()))?;
                    describer.provide_schema(key, found.ok().map(|it| it.schema));
                }
                self.session.work_long(|| describer.each_keyed(from, bytes, &mut note))??;
            }
        }
        Ok(!missed.is_empty())
    }
}

fn summary(statement: &Statement, rows: u64, counts_rows: bool) -> String {
    match statement {
        Statement::Insert(_) | Statement::InsertQuery(_) => {
            format!("{} inserted", plural(rows, "row"))
        }
        Statement::Update(_) => format!("{} updated", plural(rows, "row")),
        Statement::Truncate(all) => format!("{} truncated", plural(all.len() as u64, "table")),
        _ => format!("{} deleted", plural(rows, if counts_rows { "row" } else { "key" })),
    }
}
