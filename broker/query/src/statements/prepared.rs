//! Prepares and executes single statements whose results have a header.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use vltava_access::freshness::Tolerance;
use vltava_protocol::ids::TopicId;
use vltava_sql::ast::{self, Name, Statement};
use vltava_sql::response::{Confirmation, Line, Request, Summary};
use vltava_sql::{Argument, Catalog, Column, ColumnType, Plan, Shape, Signature, Span, SqlState};

use super::{DESCRIBED_RECORDS, Runner, row};
use crate::lookup::Reusable;
use crate::query::Delivery;
use crate::sample_cache::SampleKey;
use crate::session::{Session, Stop};

/// The column of `EXPLAIN`.
const PLAN: &str = "QUERY PLAN";
/// If a statement samples more topics, it divides the records of this many samples among them.
const FULL_SAMPLES_MAX: usize = 50;
/// The fewest records that it then reads from each topic.
const SAMPLED_RECORDS_MIN: u64 = 10;

/// A statement with the types of its parameters and columns. They never change.
pub struct Prepared {
    pub statement: Statement,
    pub parameters: Vec<ColumnType>,
    /// `None` if it returns no rows.
    pub columns: Option<Vec<Column>>,
    /// Of its query, if it has one.
    pub signature: Signature,
    /// The dialect in which its query was described, if it has one.
    pub(crate) dialect: Option<u16>,
    /// Set by an execution that has needed no run.
    pub(crate) lookup: Mutex<Option<Arc<Reusable>>>,
}

/// How a prepared statement is executed.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// How stale its topics may be, and whether a failing row causes a warning instead of an error.
    pub tolerance: Tolerance,
    /// The topics that its transaction has written.
    pub uncommitted: Vec<TopicId>,
    /// The settings of the connection, by their names in lower case.
    pub settings: Arc<BTreeMap<String, String>>,
    /// The consent to what an earlier execution has described with [`Line::Confirm`].
    pub confirmed: Option<Confirmation>,
    /// Whether its client reads the rows in parts, and may pause for a long time.
    pub is_cursor: bool,
}

impl Prepared {
    /// A statement that is not bound.
    pub(crate) fn new(statement: Statement, types: &[Option<ColumnType>]) -> Self {
        let parameters = types.iter().map(|ty| ty.unwrap_or(ColumnType::Text)).collect();
        let columns = fixed_columns(&statement);
        Self {
            statement,
            parameters,
            columns,
            signature: Signature::default(),
            dialect: None,
            lookup: Mutex::default(),
        }
    }
}

/// The columns of a statement that is not a query.
fn fixed_columns(statement: &Statement) -> Option<Vec<Column>> {
    use ColumnType::{BigInt, Integer, Text};
    let columns: &[(&str, ColumnType)] = match statement {
        Statement::Explain(_) => &[(PLAN, Text)],
        Statement::Describe(_) => {
            &[("field", Text), ("types", Text), ("nulls", BigInt), ("example", Text)]
        }
        Statement::ShowCreate(..) => &[("statement", Text)],
        Statement::ShowTopics => {
            &[("topic", Text), ("partitions", Integer), ("kind", Text), ("declared_as", Text)]
        }
        Statement::ShowPipelines => &[
            ("pipeline", Text),
            ("state", Text),
            ("lag", BigInt),
            ("owner", Text),
            ("reason", Text),
        ],
        _ => return None,
    };
    Some(columns.iter().map(|(name, ty)| Column::new(name, *ty)).collect())
}

/// The query that a statement runs or explains, and whether it has `EMIT CHANGES`.
fn query_of(statement: &Statement) -> Option<(&ast::Query, bool)> {
    match statement {
        Statement::Select { query, emit_changes } => Some((query, *emit_changes)),
        Statement::Explain(explained) => query_of(explained),
        _ => None,
    }
}

pub(crate) fn prepare(
    session: &mut Session,
    statement: Statement,
    types: &[Option<ColumnType>],
) -> Result<Prepared, Stop> {
    let request = Request::default();
    let now = session.access().clock().now();
    let mut runner = Runner { tolerance: session.tolerance, ..Runner::new(session, &request) };
    let mut prepared = Prepared::new(statement, types);
    if let Some((query, emit_changes)) = query_of(&prepared.statement) {
        runner.select_dialect(&prepared.statement)?;
        prepared.dialect = Some(runner.topics.dialect);
        let mut signature =
            runner.bind(&|topics| Signature::of_query(query, emit_changes, now, topics, types))?;
        if emit_changes && signature.is_table {
            signature.add_column("_key", ColumnType::Text);
            signature.add_column("_deleted", ColumnType::Boolean);
        }
        prepared.parameters.clone_from(&signature.parameters);
        prepared.columns.get_or_insert_with(|| signature.columns.clone());
        prepared.signature = signature;
    }
    if prepared.statement.written_table().is_some() {
        let write = runner.bind_write(&prepared.statement)?;
        prepared.parameters = if write.reads() {
            runner.bind(&|topics| write.parameters_of_query(types, now, topics))?
        } else {
            write.parameters(types)
        };
    }
    Ok(prepared)
}

/// Describes a query again if its dialect has changed. Fails if its client would then need other types.
fn in_present_dialect(
    session: &mut Session,
    prepared: &Prepared,
) -> Result<Option<Prepared>, Stop> {
    let dialect = session.sql().dialect_of(&prepared.statement, session.dialect)?;
    if prepared.dialect.is_none_or(|it| it == dialect) {
        return Ok(None);
    }
    let types: Vec<_> = prepared.parameters.iter().copied().map(Some).collect();
    let again = prepare(session, prepared.statement.clone(), &types)?;
    if again.columns != prepared.columns {
        let message =
            format!("the statement has other columns in dialect {dialect}, which now applies");
        return Err(Stop::failed_with(SqlState::StaleStatement, message, "prepare it again"));
    }
    Ok(Some(again))
}

/// Returns the last line of the response.
pub(crate) fn execute(
    session: &mut Session,
    prepared: &Prepared,
    arguments: &[Argument],
    options: &Options,
) -> Result<Line, Stop> {
    let again = in_present_dialect(session, prepared)?;
    let prepared = again.as_ref().unwrap_or(prepared);
    let request = Request { confirmed: options.confirmed.clone(), ..Request::default() };
    let execution = Some(Execution {
        signature: &prepared.signature,
        lookup: &prepared.lookup,
        arguments,
        options,
    });
    let mut runner =
        Runner { execution, tolerance: options.tolerance, ..Runner::new(session, &request) };
    runner.topics.settings = Arc::clone(&options.settings);
    let last = runner.run(0, &prepared.statement)?;
    runner.session.flush()?;
    Ok(last.unwrap_or(Line::End {}))
}

/// What a prepared statement runs with.
#[derive(Clone, Copy)]
pub(super) struct Execution<'a> {
    pub(super) signature: &'a Signature,
    pub(super) lookup: &'a Mutex<Option<Arc<Reusable>>>,
    pub(super) arguments: &'a [Argument],
    pub(super) options: &'a Options,
}

impl Execution<'_> {
    pub(super) fn delivery(self) -> Delivery {
        let change_fields = match &self.signature.columns[..] {
            [.., key, deleted] if self.signature.is_table => {
                Some([key.field.clone(), deleted.field.clone()])
            }
            _ => None,
        };
        Delivery { skips_errors: self.options.tolerance.skips_errors, change_fields }
    }
}

impl Runner<'_> {
    /// Sends the text of `EXPLAIN`.
    pub(super) fn send_plan(&mut self, text: String) -> Result<(), Stop> {
        if self.execution.is_none() {
            return self.say(text);
        }
        let rows = text.lines().map(|line| row(&BTreeMap::from([(PLAN, line)])));
        self.send_rows(rows.collect(), Summary::default())
    }

    /// Samples the names of the fields in some topics, and their types in others. A listing of all columns
    /// can need thousands of samples, so those are smaller, and their memory is reserved.
    pub(super) fn sample_all(
        &mut self,
        names: &BTreeSet<String>,
        shapes: &BTreeSet<String>,
    ) -> Result<(), Stop> {
        let count = names.len().max(shapes.len());
        if count <= FULL_SAMPLES_MAX {
            shapes.iter().try_for_each(|topic| self.sample_shape(topic, DESCRIBED_RECORDS))?;
            return names.iter().try_for_each(|topic| self.sample(topic, DESCRIBED_RECORDS));
        }
        let records =
            (DESCRIBED_RECORDS * FULL_SAMPLES_MAX as u64 / count as u64).max(SAMPLED_RECORDS_MIN);
        self.session.send(&Line::Warning(format!(
            "the columns of {count} topics come from about {records} of their newest records, so rare \
             fields may be missing; select fewer tables, or declare their columns"
        )))?;
        // Each wait checks the permissions of all topics in this list, which would take quadratic time.
        let watched = self.session.topics.len();
        for topic in shapes {
            self.sample_shape(topic, records)?;
            self.session.topics.truncate(watched);
            let memory = self.topics.reserve(self.topics.shapes[topic].bytes())?;
            self.topics.shape_memory.push(memory);
        }
        for topic in names {
            self.sample(topic, records)?;
            self.session.topics.truncate(watched);
        }
        Ok(())
    }

    /// Finds the types in the newest records of a topic. Fails if the caller may not read it.
    fn sample_shape(&mut self, topic: &str, records: u64) -> Result<(), Stop> {
        self.session.begin_reading(topic, Span::default())?;
        let table = self.topics.declaration(topic).ok().flatten();
        let access = self.session.access();
        let id = access.metadata().visible_topic(topic).map(|image| image.id);
        let key = id.map(|topic| SampleKey {
            topic,
            user: access.caller().principal.name().to_owned(),
            declaration: table.as_ref().map(ToString::to_string),
        });
        let cache = self.session.capacity.shapes.clone();
        let shape = if let Some(shape) = key.as_ref().and_then(|key| cache.get(key)) {
            shape
        } else {
            let name = Name { text: topic.to_owned(), span: Span::default() };
            let examine = |runner: &mut Self| -> Result<(Shape, bool), Stop> {
                let (describer, is_sample) = runner.examine(&name, table.as_ref(), records)?;
                Ok((runner.session.prepare(|| describer.shape())?, is_sample))
            };
            let is_empty =
                |it: &Shape| matches!(it, Shape::Object { fields, .. } if fields.is_empty());
            let (mut shape, mut is_sample) = examine(self)?;
            if is_empty(&shape)
                && self.session.access().metadata().view_owning(topic) == Some(topic)
            {
                // The view may still be filling. If the wait fails, the execution reports that.
                let topics = [topic];
                let wait = self.session.access().await_fresh(&topics, self.tolerance, &[]);
                if self.session.wait(wait)?.is_ok() {
                    (shape, is_sample) = examine(self)?;
                }
            }
            // A statement keeps its columns, also if it is prepared before a pipeline's first result.
            if is_empty(&shape) {
                shape = self.inspect_writer(topic, Plan::written_shape)?.unwrap_or(shape);
            }
            // A small topic is quickly read again, and may have just received its first records.
            if let Some(key) = key.filter(|_| is_sample && records == DESCRIBED_RECORDS) {
                cache.insert(key, shape.clone());
            }
            shape
        };
        self.topics.shapes.insert(topic.to_owned(), shape);
        Ok(())
    }
}
