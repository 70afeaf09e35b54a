//! The errors and warnings of a reader. A materialized view fails where the output of a pipeline warns.
//!
//! **Invariant:** a text names only what the reader may see. A view is a way to share a part of a table, so
//! its reader may know nothing of the statements and topics before it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use vltava_client::StartOffset;
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::statements::Statement;
use vltava_protocol::ids::{Offset, PartitionIndex, TopicId};
use vltava_protocol::record::Codec;
use vltava_protocol::record::batch::split_batches;
use vltava_sql::{Span, SqlError, SqlState};
use vltava_streams::REASON_HEADER;

use super::Entry;
use super::graph::{Cause, Defect, Halt};
use super::round::{Failing, Lag};
use crate::Access;
use crate::visible::shows_records;

const READ_ANYWAY: &str =
    "to read what is there, put `SET vltava.max_staleness = 'any';` before the query";
const OWN_COMMIT: &str = "an open transaction or a missing leader holds back your last write";
/// How long an error waits for the reason of a failing row.
const REASON_WAIT_MAX: Duration = Duration::from_secs(2);

type Verdict = Result<Vec<String>, SqlError>;

/// Describes the state of a topic to a reader.
pub(super) struct Report<'a> {
    pub(super) access: &'a Access,
    pub(super) entry: &'a Entry,
}

impl Report<'_> {
    /// The failing rows that make the read fail, if any of them do.
    pub(super) fn first_error<'f>(
        &self,
        all: &'f [Failing],
        skips_errors: bool,
    ) -> Option<&'f Failing> {
        all.iter().find(|it| self.entry.graph.is_view && !skips_errors && !it.is_skipped)
    }

    /// The warning for failing rows, unless the reader reads the topic that has their reasons.
    pub(super) fn skipped(&self, failing: &Failing) -> Option<String> {
        let errors = self.errors_topic(failing.statement);
        if errors.as_deref() == Some(self.entry.topic.as_str()) {
            return None;
        }
        let errors = errors.map(|it| format!("; the topic {it} has the reasons"));
        Some(self.incomplete(failing) + &errors.unwrap_or_default())
    }

    /// The error for failing rows. It has the reason and the SQLSTATE of the last failure, if the reader may
    /// read the topic for errors.
    pub(super) async fn failed(&self, failing: &Failing) -> SqlError {
        let message = self.incomplete(failing);
        let help = "to leave out such rows, put `SET vltava.on_error = 'skip';` before the query";
        let Some(errors) = self.errors_topic(failing.statement) else {
            return error(SqlState::DataException, message, help);
        };
        let help = format!("the topic {errors} has the reasons; {help}");
        let Ok(Some(reason)) = timeout(REASON_WAIT_MAX, self.last_reason(&errors)).await else {
            return error(SqlState::DataException, message, &help);
        };
        let state = SqlState::of_failure(&reason);
        error(state, format!("{message}; the last failure was: {reason}"), &help)
    }

    /// Fails if the topic depends on one to which the reader's open transaction has written.
    pub(super) fn check_committed(&self, uncommitted: &[TopicId]) -> Result<(), SqlError> {
        let Entry { topic, graph, .. } = self.entry;
        if !uncommitted.iter().any(|written| graph.topics.iter().any(|(id, _)| id == written)) {
            return Ok(());
        }
        let message = format!(
            "cannot read {topic}, because it lacks the uncommitted writes of this transaction"
        );
        let help = "run COMMIT first; the statements of one query string also share a transaction";
        Err(error(SqlState::ActiveSqlTransaction, message, help))
    }

    /// The warning if the topic, or a table before it, has a [`Defect`]. A view over such a table still
    /// equals its query, so it only warns too.
    pub(super) fn defect(&self) -> Option<String> {
        let (table, defect) = self.entry.graph.defect.as_ref()?;
        let is_visible = self.access.metadata().visible_topic(table).is_some();
        let table = if is_visible { table.as_str() } else { "a table on which it depends" };
        let cause = match defect {
            Defect::Orphaned => format!(
                "the pipeline that wrote {table} was dropped; a new declaration ends this warning"
            ),
            Defect::Recreated => {
                format!(
                    "{table} was deleted, and lacks its older rows until its pipeline is rebuilt"
                )
            }
        };
        Some(format!("{} may not be up to date: {cause}", self.entry.topic))
    }

    pub(super) fn halted(&self, halt: &Halt) -> Verdict {
        let name = self.name(halt.statement);
        let help = match &halt.cause {
            _ if self.visible(halt.statement).is_none() => "ask its owner".to_owned(),
            Cause::Paused => format!("run RESUME PIPELINE \"{name}\""),
            Cause::Restoring => "see `vltava restore status`".to_owned(),
            Cause::ChangedInput(input) => input.remedy(),
            Cause::DeletedInput(_) | Cause::Stopped(_) => {
                format!("see `vltava pipeline describe {name}`")
            }
        };
        self.stale(&self.cause(halt), &help)
    }

    /// The time is up.
    pub(super) fn behind(&self, lag: Option<Lag>) -> Verdict {
        let cause = match lag {
            None => "its tasks have not responded".to_owned(),
            Some(Lag::Queued) => "too many other reads are waiting on this node".to_owned(),
            Some(Lag::OwnCommit) => OWN_COMMIT.to_owned(),
            Some(Lag::NoLeader(at)) => format!("an input of {} is unavailable", self.subject(at)),
            Some(Lag::Starting(at)) => format!("a task of {} is not running", self.subject(at)),
            Some(Lag::Behind(at, records, cause)) => {
                let lag = match records {
                    0 => "has read its input, but has not finished it".to_owned(),
                    records => format!("is {} behind", plural(records, "record")),
                };
                let cause = cause.filter(|_| self.visible(at).is_some());
                let cause = cause.map_or_default(|it| format!(", because {it}"));
                format!("{} {lag}{cause}", self.subject(at))
            }
        };
        self.stale(&cause, "FLUSH waits without a time limit")
    }

    /// The caller's commit to the topic itself cannot be read yet.
    pub(super) fn held_back(&self) -> SqlError {
        let message = format!("cannot read {}: {OWN_COMMIT}", self.entry.topic);
        let help = format!("see `vltava txn list`; {READ_ANYWAY}");
        error(SqlState::ObjectNotInPrerequisiteState, message, &help)
    }

    /// The warning of a read that has not waited, if a statement writes its topic.
    pub(super) fn unchecked(&self) -> Vec<String> {
        let Entry { topic, graph, .. } = self.entry;
        match &graph.halt {
            _ if graph.statements.is_empty() => Vec::new(),
            Some(halt) => vec![format!("{topic} is not up to date: {}", self.cause(halt))],
            None => vec![format!("{topic} may not be up to date: vltava.max_staleness is 'any'")],
        }
    }

    fn stale(&self, cause: &str, help: &str) -> Verdict {
        let message = format!("{} is not up to date: {cause}", self.entry.topic);
        if !self.entry.graph.is_view {
            return Ok(vec![message]);
        }
        let help = format!("{help}; {READ_ANYWAY}");
        Err(error(SqlState::ObjectNotInPrerequisiteState, message, &help))
    }

    fn cause(&self, Halt { statement, cause }: &Halt) -> String {
        let subject = self.subject(*statement);
        let visible = self.visible(*statement);
        match cause {
            Cause::Paused => format!("{subject} is paused"),
            Cause::Restoring => "no pipeline runs until `vltava restore finish`".to_owned(),
            Cause::DeletedInput(topic) if visible.is_some() => {
                format!("{subject} reads {topic}, which was deleted")
            }
            Cause::DeletedInput(_) => format!("an input of {subject} was deleted"),
            Cause::ChangedInput(input) if visible.is_some() => {
                format!("{subject} {}", input.cause())
            }
            Cause::ChangedInput(_) => format!("an input of {subject} has changed"),
            Cause::Stopped(reason) if visible.is_some_and(|it| self.sees_records_of(&it)) => {
                format!("{subject} has stopped: {reason}")
            }
            Cause::Stopped(_) => format!("{subject} has stopped"),
        }
    }

    fn incomplete(&self, Failing { statement, rows, .. }: &Failing) -> String {
        let (subject, rows) = (self.subject(*statement), plural(*rows, "failing row"));
        format!("{} is incomplete: {subject} has {rows}", self.entry.topic)
    }

    /// The topic for errors of a statement, if that is its only other output, and the reader may see it.
    fn errors_topic(&self, statement: usize) -> Option<String> {
        let statement = self.visible(statement)?;
        let uses = &statement.uses;
        let mut others = uses.writes.iter().filter(|it| uses.table.as_ref() != Some(*it));
        others.next().filter(|_| others.next().is_none()).cloned()
    }

    /// The reason in the newest record of a topic for errors, which is created with one partition.
    async fn last_reason(&self, errors: &str) -> Option<String> {
        let may_read = self.access.metadata().may(Operation::Read, Resource::Topic(errors.into()));
        if !(may_read && shows_records(self.access)) {
            return None;
        }
        let (topic, index) = (self.access.topic(Operation::Read, errors).ok()?, PartitionIndex(0));
        let end = topic.find_offset(index, None).await.ok()?.offset;
        let last = StartOffset::At((end > Offset::ZERO).then(|| end.previous())?);
        let read = topic.read(index, last, REASON_WAIT_MAX).await.ok()?;
        let (header, batch) = split_batches(read.batches.first()?).next()?.ok()?;
        // Tasks do not compress, and the batch of another producer could take long to inflate.
        if header.attributes.codec() != Some(Codec::None) {
            return None;
        }
        let mut unused = Vec::new();
        let record = header.records(&batch, &mut unused).ok()?.map_while(Result::ok).last()?;
        // The headers of the failed record come first.
        let reasons = record.headers.iter().filter(|it| it.key == REASON_HEADER.as_bytes());
        Some(String::from_utf8_lossy(reasons.last()?.value?).into_owned())
    }

    fn name(&self, statement: usize) -> &str {
        &self.entry.graph.statements[statement].fence.name
    }

    /// How a sentence refers to a statement.
    fn subject(&self, statement: usize) -> String {
        let name = self.name(statement);
        match self.visible(statement) {
            _ if self.entry.graph.is_view && name == self.entry.topic.as_str() => "it".to_owned(),
            Some(it) if it.uses.is_view => format!("the materialized view {name}"),
            Some(_) => format!("the pipeline {name}"),
            None => "a statement on which it depends".to_owned(),
        }
    }

    /// The statement, if the reader may see it and the names of its topics.
    fn visible(&self, statement: usize) -> Option<Arc<Statement>> {
        let (metadata, name) = (self.access.metadata(), self.name(statement));
        let may_describe = metadata.may(Operation::Describe, Resource::Group(name));
        metadata.visible_statement(name).filter(|_| may_describe).cloned()
    }

    fn sees_records_of(&self, statement: &Statement) -> bool {
        let metadata = self.access.metadata();
        let may_read = |it: &String| metadata.may(Operation::Read, Resource::Topic((&**it).into()));
        shows_records(self.access)
            && metadata.missing_secret_in(statement).is_none()
            && statement.uses.reads.keys().all(may_read)
    }
}

pub(super) fn missing(topic: &str) -> SqlError {
    error(SqlState::UndefinedTable, format!("there is no topic {topic}"), "SHOW TOPICS lists them")
}

pub(super) fn not_finalized() -> SqlError {
    let help = "upgrade all nodes, and run `vltava cluster finalize`";
    error(
        SqlState::FeatureNotSupported,
        "FLUSH, and a write that reads, need cluster version 7".to_owned(),
        help,
    )
}

fn plural(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn error(state: SqlState, message: String, help: &str) -> SqlError {
    SqlError::new(Span::default(), message, help).with_state(state)
}
