//! The errors and warnings of a reader. A materialized view fails where the output of a pipeline warns.
//!
//! **Invariant:** a text names only what the reader may see. A view is a way to share a part of a table, so
//! its reader may know nothing of the statements and topics before it.

use std::sync::Arc;

use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::statements::Statement;
use vltava_sql::{Span, SqlError, SqlState};

use super::Entry;
use super::graph::{Cause, Halt};
use super::round::{Failing, Lag, Outcome};
use crate::Access;
use crate::visible::shows_records;

const READ_ANYWAY: &str = "to read what is there, run SET vltava.max_staleness = 'any'";
const OWN_COMMIT: &str = "an open transaction or a missing leader holds back your last write";

type Verdict = Result<Vec<String>, SqlError>;

/// Describes the state of a topic to a reader.
pub(super) struct Report<'a> {
    pub(super) access: &'a Access,
    pub(super) entry: &'a Entry,
}

impl Report<'_> {
    /// What a wait has found.
    pub(super) fn verdict(&self, outcome: &Outcome, skips_errors: bool) -> Verdict {
        let all = match outcome {
            Ok(all) => all,
            Err(halt) => return self.halted(halt),
        };
        let is_strict = self.entry.graph.is_view && !skips_errors;
        let Some(failing) = all.iter().find(|it| is_strict && !it.is_skipped) else {
            return Ok(all.iter().map(|it| self.incomplete(it)).collect());
        };
        let help = "to leave out such rows, run SET vltava.on_error = 'skip'";
        Err(error(SqlState::DataException, self.incomplete(failing), help))
    }

    pub(super) fn halted(&self, halt: &Halt) -> Verdict {
        let name = self.name(halt.statement);
        let help = match halt.cause {
            _ if self.visible(halt.statement).is_none() => "ask its owner".to_owned(),
            Cause::Paused => format!("run RESUME PIPELINE \"{name}\""),
            Cause::Restoring => "see `vltava restore status`".to_owned(),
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
            Some(Lag::OwnCommit) => OWN_COMMIT.to_owned(),
            Some(Lag::NoLeader(at)) => format!("an input of {} is unavailable", self.subject(at)),
            Some(Lag::Starting(at)) => format!("a task of {} is not running", self.subject(at)),
            Some(Lag::Behind(at, records, cause)) => {
                let lag = match records {
                    0 => "has read its input, but has not finished it".to_owned(),
                    records => format!("is {} behind", plural(records, "record")),
                };
                let cause = cause.filter(|_| self.visible(at).is_some());
                let cause = cause.map(|it| format!(", because {it}")).unwrap_or_default();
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
            Cause::Stopped(reason) if visible.is_some_and(|it| self.sees_records_of(&it)) => {
                format!("{subject} has stopped: {reason}")
            }
            Cause::Stopped(_) => format!("{subject} has stopped"),
        }
    }

    fn incomplete(&self, Failing { statement, rows, .. }: &Failing) -> String {
        let subject = self.subject(*statement);
        let errors = self.visible(*statement).and_then(|statement| {
            let uses = &statement.uses;
            let mut others = uses.writes.iter().filter(|it| uses.table.as_ref() != Some(*it));
            let only = others.next().filter(|_| others.next().is_none())?;
            Some(format!("; the topic {only} has the reasons"))
        });
        let rows = plural(*rows, "failing row");
        let errors = errors.unwrap_or_default();
        format!("{} is incomplete: {subject} has {rows}{errors}", self.entry.topic)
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
    error(SqlState::FeatureNotSupported, "FLUSH needs cluster version 7".to_owned(), help)
}

fn plural(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn error(state: SqlState, message: String, help: &str) -> SqlError {
    SqlError::new(Span::default(), message, help).with_state(state)
}
