//! Runs the statements of a request, one after the other.

mod confirmation;
pub(super) mod copy;
pub(super) mod fresh;
mod index;
mod lists;
pub(super) mod prepared;
mod reading;
mod views;
pub(super) mod write;

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::value::to_raw_value;
use vltava_access::freshness::Tolerance;
use vltava_access::visible::is_protected;
use vltava_findings::text::{self, plural};
use vltava_metadata::security::{Operation, Resource};
use vltava_protocol::ids::Offset;
use vltava_sql::ast::{self, CreatePipeline, CreateTable, Name, RenameView, Statement, TableName};
use vltava_sql::response::{Line, ROWS_DEFAULT, ROWS_MAX, Request, Summary};
use vltava_sql::run::{Describer, FieldCheck, Mode, Row, Sampler};
use vltava_sql::{Catalog, Declaration, FIRST_DIALECT, Input, Plan, Span, SqlError, SqlState};
use vltava_statements::{Created, StatementError};
use vltava_streams::{PipelineReport, PipelineStatus};

use self::fresh::settings_of_request;
use self::prepared::Execution;
use super::cursor::Cursor;
use super::dry_run::Topics;
use super::lookup::{FoundTables, search};
use super::query::Query;
use super::session::{Session, Stop};

/// The newest records that `CREATE PIPELINE` checks, and that `DESCRIBE` reads by default.
const DESCRIBED_RECORDS: u64 = 1_000;

struct Runner<'a> {
    session: &'a mut Session,
    request: &'a Request,
    topics: Topics,
    /// `None` unless it executes a prepared statement.
    execution: Option<Execution<'a>>,
    tolerance: Tolerance,
}

/// Returns the last line of the response. No statement runs unless all can be parsed.
pub(super) fn run(session: &mut Session, request: &Request) -> Result<Line, Stop> {
    let statements = session.prepare(|| vltava_sql::parse(&request.sql))??;
    statements.iter().try_for_each(copy::reject_without_connection)?;
    let is_session = |it: &Statement| matches!(it, Statement::Session(_));
    // A setting lasts only for its request, so it would have no effect as the last statement.
    if statements.iter().any(|it| is_session(it) && settings_of_request(it).is_none())
        || statements.last().is_some_and(is_session)
    {
        return Err(needs_connection());
    }
    confirmation::check_loss_is_accepted(request)?;
    let first = request.confirmed.as_ref().map_or(0, |confirmed| confirmed.statement);
    if first > 0 && first >= statements.len() {
        return Err(Stop::failed(
            "the confirmed statement is not in the text",
            "send the same text again",
        ));
    }
    let mut runner = Runner::new(session, request);
    for (index, statement) in statements.iter().enumerate() {
        if let Some(values) = settings_of_request(statement) {
            runner.set(values)?;
        } else if index >= first
            && let Some(last) = runner.run(index, statement)?
        {
            return Ok(last);
        }
        runner.session.flush()?;
    }
    Ok(Line::End {})
}

impl<'a> Runner<'a> {
    fn new(session: &'a mut Session, request: &'a Request) -> Self {
        let topics = Topics::new(session.sql().sql_catalog(), session.access().clone());
        Self { topics, session, request, execution: None, tolerance: Tolerance::default() }
    }

    /// Returns a line if the response ends with it.
    fn run(&mut self, index: usize, statement: &Statement) -> Result<Option<Line>, Stop> {
        self.topics.shapes.clear();
        self.topics.shape_memory.clear();
        self.select_dialect(statement)?;
        match statement {
            Statement::Select { query, emit_changes } => self.select(query, *emit_changes),
            Statement::Explain(statement) => self.explain(statement),
            Statement::Describe(topic) => self.describe(topic),
            Statement::Session(_) => Err(needs_connection()),
            Statement::Flush(names) => self.flush(names),
            Statement::Refresh(name) => self.refresh(name),
            Statement::ShowTopics => self.show_topics(),
            Statement::ShowCreate(kind, name) => self.show_create(*kind, name),
            Statement::ShowPipelines => self.show_pipelines(),
            Statement::CreatePipeline(create) if self.request.dry_run => self.try_pipeline(create),
            Statement::CreateTable(create) if self.request.dry_run => {
                let mut create = CreateTable::clone(create);
                create.name = vltava_sql::without_schema(&create.name, &self.topics)?.into();
                self.topics.declare(Declaration::in_dialect(&create, &self.topics)?);
                self.say(format!(
                    "{} is declared for this dry run",
                    text::excerpt(&create.name.text)
                ))
            }
            Statement::DropPipeline { name: Name { text, .. }, .. }
            | Statement::RenameView(RenameView { name: TableName { text, .. }, .. })
            | Statement::CreateIndex { table: TableName { text, .. }, .. }
            | Statement::DropIndex { table: TableName { text, .. }, .. }
            | Statement::PausePipeline(Name { text, .. })
            | Statement::ResumePipeline(Name { text, .. })
                if self.request.dry_run =>
            {
                self.say(format!("{} is not changed in a dry run", text::excerpt(text)))
            }
            Statement::Drop(drop) if self.request.dry_run => {
                drop.names.iter().try_for_each(|name| {
                    self.say(format!("{} is not changed in a dry run", text::excerpt(&name.text)))
                })
            }
            Statement::CreateView(create) if self.request.dry_run => self.try_view(create),
            _ if statement.is_write() && self.request.dry_run => {
                statement.writes().iter().try_for_each(|it| self.try_write(it))
            }
            _ if !is_protected(self.session.access()) => Err(unprotected()),
            Statement::Insert(_)
            | Statement::InsertQuery(_)
            | Statement::Update(_)
            | Statement::Delete(_)
            | Statement::Truncate(_) => self.write(statement),
            Statement::CreatePipeline(create) => return self.create(index, create),
            Statement::DropPipeline { name, if_exists } => {
                if let Some(question) = self.confirm_drop(index, &[&name.text])? {
                    return Ok(Some(question));
                }
                self.drop_pipeline(name, *if_exists)
            }
            Statement::CreateTable(create) => self.create_table(create),
            Statement::CreateView(create) => self.create_view(create),
            Statement::RenameView(rename) => self.rename_view(rename),
            Statement::Drop(drop) => return self.drop_relations(index, drop),
            Statement::CreateIndex { table, columns } => self.create_index(table, columns),
            Statement::DropIndex { table, if_exists } => self.drop_index(table, *if_exists),
            Statement::PausePipeline(name) => self.set_paused(name, true),
            Statement::ResumePipeline(name) => self.set_paused(name, false),
        }?;
        Ok(None)
    }

    /// Chooses the dialect in which a statement is bound.
    fn select_dialect(&mut self, statement: &Statement) -> Result<(), Stop> {
        self.topics.dialect = self.session.sql().dialect_of(statement, self.session.dialect)?;
        Ok(())
    }

    fn say(&mut self, message: String) -> Result<(), Stop> {
        self.session.send(&Line::Message(message))
    }

    fn rows_max(&self, default: usize) -> usize {
        if self.execution.is_some() || self.request.max_rows == Some(0) {
            return usize::MAX;
        }
        self.request.max_rows.unwrap_or(default).min(ROWS_MAX)
    }

    /// Binds with the latest schemas and samples. They are fetched between attempts, because computing must
    /// not wait.
    fn try_bind<T>(&mut self, bind: &dyn Fn(&Topics) -> T) -> Result<T, Stop> {
        self.topics.cluster.forget_schemas();
        let mut sampled = BTreeSet::new();
        self.topics.samples.clear();
        loop {
            let bound = self.session.prepare(|| bind(&self.topics))?;
            let wanted = &self.topics.wanted.take() - &sampled;
            let wanted_shapes = self.topics.wanted_shapes.take();
            if self.session.wait(self.topics.cluster.fetch_schemas())? {
                continue;
            }
            if wanted.is_empty() && wanted_shapes.is_empty() {
                return Ok(bound);
            }
            drop(bound);
            self.sample_all(&wanted, &wanted_shapes)?;
            sampled.extend(wanted);
        }
    }

    fn bind<T>(&mut self, bind: &dyn Fn(&Topics) -> Result<T, SqlError>) -> Result<T, Stop> {
        Ok(self.try_bind(bind)??)
    }

    /// Reads the names in the newest records of a topic, if the caller may see them.
    fn sample(&mut self, topic: &str, records: u64) -> Result<(), Stop> {
        let table = self.topics.declaration(topic).ok().flatten();
        let mut sampler = Sampler::new(table.is_some_and(|it| it.has_envelope()));
        sampler.memory = self.session.access().batch_memory();
        let _place = self.session.admit_sample()?;
        if let Some(batch) = self.topics.records(topic)? {
            self.session.work_long(|| sampler.push(Offset::ZERO, &batch))??;
        } else {
            match self.session.begin_reading(topic, Span::default()) {
                Err(Stop::Failed(SqlError { message, .. })) => {
                    let warning = format!("the fields of {topic} are not known: {message}");
                    return self.session.send(&Line::Warning(warning));
                }
                begun => begun?,
            }
            let mut cursor = Cursor::open(self.session, topic, Some(records))?;
            for partition in 0..cursor.partitions() {
                while let Some(batches) = cursor.next(self.session, partition)? {
                    self.session.work_long(|| sampler.push(batches.from, &batches.bytes))??;
                }
            }
        }
        self.topics.samples.extend(sampler.finish().map(|sample| (topic.to_owned(), sample)));
        Ok(())
    }

    fn bind_query(&mut self, query: &ast::Query, emit_changes: bool) -> Result<Plan, Stop> {
        let now = self.session.access().clock().now();
        let prepared = self.execution.map(|it| (it.signature, it.arguments));
        self.bind(&|topics| match prepared {
            Some(prepared) => Plan::of_prepared(query, emit_changes, now, topics, prepared),
            None => Plan::of_query(query, emit_changes, now, topics),
        })
    }

    /// Returns the plan that the pipeline would run. Before finalizing, that is the plan of release 1.0. If
    /// there is none, it warns, and returns the plan after finalizing.
    fn bind_pipeline(&mut self, create: &CreatePipeline) -> Result<Plan, Stop> {
        let plan = self.try_bind(&|topics| Plan::of_pipeline(create, topics))?;
        if self.topics.cluster.origin().is_finalized {
            return Ok(plan?);
        }
        // The first dialect would accept these, but release 1.0 has neither.
        let is_new = |plan: &Plan| plan.names_types().is_some() || !plan.tables().is_empty();
        if !plan.as_ref().is_ok_and(is_new) {
            let selected = std::mem::replace(&mut self.topics.dialect, FIRST_DIALECT);
            let first = self.try_bind(&|topics| Plan::of_pipeline(create, topics));
            self.topics.dialect = selected;
            if let Ok(first) = first?
                && !is_new(&first)
            {
                return Ok(first);
            }
        }
        let plan = plan?;
        let warning = "this pipeline can be created only after `vltava cluster finalize`";
        self.session.send(&Line::Warning(warning.to_owned()))?;
        Ok(plan)
    }

    /// A call may cost money or change something, so a run in memory makes none unless it is asked to.
    fn check_calls(&self, plan: &Plan) -> Result<(), SqlError> {
        let access = self.session.access();
        for Name { text: name, span } in &plan.calls {
            let (message, help) = if !self.request.call_workers {
                let help = "to allow that, run it with `vltava sql --call-workers`";
                (format!("this would call the worker {name}"), help)
            } else if !is_protected(access) {
                let reason = "calls need a login, or a listener on 127.0.0.1 without console.url";
                (reason.to_owned(), "")
            } else if let Err(cause) = access.metadata().check_call(name) {
                (cause, "`vltava worker list` shows the workers")
            } else {
                continue;
            };
            return Err(
                SqlError::new(*span, message, help).with_state(SqlState::InsufficientPrivilege)
            );
        }
        Ok(())
    }

    fn select(&mut self, query: &ast::Query, emit_changes: bool) -> Result<(), Stop> {
        let plan = self.bind_query(query, emit_changes)?;
        self.check_calls(&plan)?;
        self.await_fresh(&plan)?;
        let (mode, last) = match self.request.last {
            last if self.request.dry_run => (Mode::Try, last),
            last if emit_changes => (Mode::Changes, last.or(Some(0))),
            last => (Mode::Answer, last),
        };
        let rows_max = self.rows_max(if plan.limit.is_some() { ROWS_MAX } else { ROWS_DEFAULT });
        let found = search(self.session, &plan)?;
        if mode == Mode::Answer && self.send_directly((query, &plan), &found, rows_max)? {
            return Ok(());
        }
        let mut found = Some(found);
        let finished = Query::complete(self.session, plan, |session, plan| {
            let found = found.take().map_or_else(|| search(session, plan), Ok)?;
            let mut query = Query::start(session, &self.topics, plan, mode, rows_max, last, found)?;
            query.delivery = self.execution.map(Execution::delivery);
            Ok(query)
        });
        finished?.send(self.session, None, rows_max)
    }

    fn try_pipeline(&mut self, create: &CreatePipeline) -> Result<(), Stop> {
        let plan = self.bind_pipeline(create)?;
        let rows_max = self.rows_max(ROWS_DEFAULT);
        self.check_calls(&plan)?;
        self.await_fresh(&plan)?;
        let query = Query::start(
            self.session,
            &self.topics,
            &plan,
            Mode::Try,
            ROWS_MAX,
            self.request.last,
            FoundTables::new(),
        )?;
        let finished = query.finish(self.session)?;
        self.session.work(|| self.topics.add(&plan, &finished.answer))?;
        finished.send(self.session, Some(&create.name.text), rows_max)
    }

    fn explain(&mut self, statement: &Statement) -> Result<(), Stop> {
        let plan = match statement {
            Statement::CreatePipeline(create) => self.bind_pipeline(create)?,
            Statement::Select { query, emit_changes } => self.bind_query(query, *emit_changes)?,
            _ => {
                return Err(Stop::failed(
                    "this statement has no plan",
                    "explain a SELECT or a CREATE PIPELINE",
                ));
            }
        };
        let text = self.session.prepare(|| plan.explain())?;
        self.send_plan(text)
    }

    fn describe(&mut self, topic: &TableName) -> Result<(), Stop> {
        #[derive(Serialize)]
        struct Described<'a> {
            field: &'a str,
            types: String,
            nulls: u64,
            example: Option<&'a str>,
        }
        let invalid = |reason| SqlError::new(topic.span, reason, Declaration::HOW_TO_REMOVE);
        let name = vltava_sql::existing_name(topic, &self.topics)?.text;
        if let Some(view) =
            self.topics.view(&name).map_err(|it| SqlError { span: topic.span, ..it })?
        {
            return self.describe_view(&view);
        }
        let table = self.topics.declaration(&name).map_err(invalid)?;
        let text = table.as_ref().map_or(name, |table| table.topic.clone());
        let topic = &Name { text, span: topic.span };
        table.iter().try_for_each(|table| self.say(table.to_string()))?;
        if self.topics.topic(&topic.text).is_none() {
            self.topics.report_missing(&topic.text);
            return Err(missing("topic", topic, "SHOW TOPICS"));
        }
        let (describer, is_sample) = self.examine(topic, table.as_ref(), DESCRIBED_RECORDS)?;
        let subject = format!("{}-value", topic.text);
        let mut found = describer.finish();
        let failed = |reason| SqlError::new(topic.span, reason, "try again");
        if table.is_none_or(|table| !table.has_envelope())
            && let Some(declared) = self.bind(&|topics| topics.schema(&subject).map_err(failed))?
        {
            self.session.prepare(|| found.declare(&declared.schema))?;
            let format = declared.schema.schema_type();
            self.say(format!("the columns are those of {subject}: {format}, id {}", declared.id))?;
        }
        let rows = found.fields.iter().map(|field| {
            let example = field.example.as_deref();
            row(&Described {
                field: &field.name,
                types: field.types_text(),
                nulls: field.nulls,
                example,
            })
        });
        let summary =
            Summary { records_read: Some(found.records), is_sample, ..Summary::default() };
        self.send_rows(rows.collect(), summary)?;
        let warnings = [
            (found.not_objects > 0)
                .then(|| format!("not a JSON object: {}", plural(found.not_objects, "record"))),
            found.is_cut_off.then(|| "there are too many fields to list all".to_owned()),
        ];
        warnings
            .into_iter()
            .flatten()
            .try_for_each(|warning| self.session.send(&Line::Warning(warning)))
    }

    /// Examines the newest records of a topic. Also returns whether it has older ones.
    fn examine(
        &mut self,
        topic: &Name,
        table: Option<&Declaration>,
        last: u64,
    ) -> Result<(Describer, bool), Stop> {
        let _place = self.session.admit_sample()?;
        let mut describer = table.map_or_default(Describer::of_table);
        describer.memory = self.session.access().batch_memory();
        let mut is_sample = false;
        let subject = format!("{}-value", topic.text);
        if let Some(records) = self.topics.records(&topic.text)? {
            self.session.work_long(|| describer.push(Offset::ZERO, &records))??;
        } else {
            self.session.begin_reading(&topic.text, topic.span)?;
            let last = self.request.last.unwrap_or(last);
            let mut cursor = Cursor::open(self.session, &topic.text, Some(last))?;
            for partition in 0..cursor.partitions() {
                while let Some(batches) = cursor.next(self.session, partition)? {
                    let from = batches.from;
                    let bytes = &batches.bytes;
                    for key in
                        self.session.work_long(|| describer.wanted_schemas(from, bytes))??
                    {
                        let found = self.session.schema(key, subject.clone())?;
                        describer.provide_schema(key, found.ok().map(|it| it.schema));
                    }
                    self.session.work_long(|| describer.push(from, bytes))??;
                }
            }
            is_sample = cursor.is_sample;
        }
        Ok((describer, is_sample))
    }

    /// The pipelines that the caller may describe. Warns of nodes that do not respond.
    fn reports(&mut self, name: Option<String>) -> Result<Vec<PipelineReport>, Stop> {
        let (reports, unanswered) = self.session.reports(name)?;
        for node in unanswered {
            self.session.send(&Line::Warning(format!(
                "node {node} did not respond, so this may be incomplete"
            )))?;
        }
        Ok(reports)
    }

    fn send_rows(&mut self, rows: Vec<Row>, summary: Summary) -> Result<(), Stop> {
        let shown = rows.len().min(self.rows_max(ROWS_MAX));
        let summary =
            Summary { rows: shown as u64, rows_omitted: (rows.len() - shown) as u64, ..summary };
        let mut lines = rows.into_iter().take(shown).map(Line::Row).chain([Line::Summary(summary)]);
        lines.try_for_each(|line| self.session.send(&line))
    }

    fn create(&mut self, index: usize, create: &CreatePipeline) -> Result<Option<Line>, Stop> {
        let token = self.token(index);
        // This reads the samples. The node reports and audits an error in the statement.
        let plan = self.try_bind(&|topics| Plan::of_pipeline(create, topics))?;
        let earlier_rows = plan.as_ref().ok().and_then(|plan| self.earlier_rows(create, plan));
        let command = self.session.sql().create_statement(create, &self.topics.samples, token);
        let created = self.session.complete(command)??;
        let stored = match &created {
            Created::Done { fence, .. } if create.view.is_some() => Some(fence.clone()),
            _ => None,
        };
        let reported = self.report_creation(index, create, plan, earlier_rows, created);
        match (reported, stored) {
            (Err(stop), Some(fence)) => Err(self.abandon_view(create, &fence, stop)),
            (reported, _) => reported,
        }
    }

    fn report_creation(
        &mut self,
        index: usize,
        create: &CreatePipeline,
        plan: Result<Plan, SqlError>,
        earlier_rows: Option<String>,
        created: Created,
    ) -> Result<Option<Line>, Stop> {
        // A replacement has had its warnings with its preview. The check is only advice, and may fail.
        if let Ok(plan) = plan
            && !matches!(created, Created::Done { replaces: true, .. } | Created::Exists)
        {
            let warnings = match self.check_fields(&plan) {
                Err(Stop::Failed(SqlError { message, .. })) => {
                    vec![format!("the fields were not checked: {message}")]
                }
                checked => checked?,
            };
            for warning in warnings {
                self.session.send(&Line::Warning(warning))?;
            }
            self.session.flush()?;
        }
        match created {
            Created::Preview(preview) => Ok(Some(confirmation::ask(index, preview))),
            Created::Exists => {
                self.say(format!("{} exists already", create.name.text)).map(|()| None)
            }
            Created::Done { notes, fence, .. } if create.view.is_some() => {
                self.fill_view(create, &fence, notes).map(|()| None)
            }
            Created::Done { notes, replaces, .. } => {
                let done = match (replaces, create.rebuild) {
                    (true, true) => "is being rebuilt",
                    (true, false) => "replaced",
                    (false, _) => "created",
                };
                self.say(format!("pipeline {} {done}", create.name.text))?;
                if let Some(warning) = earlier_rows.filter(|_| !replaces) {
                    self.session.send(&Line::Warning(warning))?;
                }
                notes.into_iter().try_for_each(|note| self.say(note))?;
                Ok(None)
            }
        }
    }

    /// The warning for a new pipeline whose table exists, unless that is known to be empty.
    fn earlier_rows(&self, create: &CreatePipeline, plan: &Plan) -> Option<String> {
        let table = plan.writes.topic.as_deref().filter(|_| plan.writes.is_table)?;
        self.topics.topic(table)?;
        let may_read =
            self.session.access().metadata().may(Operation::Read, Resource::Topic(table.into()));
        let has = match may_read
            .then(|| Cursor::open_for_advice(self.session, table, DESCRIBED_RECORDS))
        {
            Some(Ok(cursor)) if cursor.is_empty() => return None,
            Some(Ok(_)) => "has",
            _ => "may have",
        };
        Some(format!(
            "{table} {has} rows that this pipeline has not written, and they stay; to remove them, run the \
             statement again as `CREATE OR REPLACE PIPELINE {} REBUILD`",
            create.name.text
        ))
    }

    /// The warnings about the fields of a pipeline, by the newest records. Fails if it cannot read them.
    fn check_fields(&mut self, plan: &Plan) -> Result<Vec<String>, Stop> {
        let mut check = self.session.prepare(|| FieldCheck::new(plan))?;
        check.memory = self.session.access().batch_memory();
        for Input { topic, span, .. } in &plan.reads {
            if !check.needs(topic) {
                continue;
            }
            let _place = self.session.admit_check()?;
            self.session.begin_reading(topic, *span)?;
            let mut cursor = Cursor::open_for_advice(self.session, topic, DESCRIBED_RECORDS)?;
            for partition in 0..cursor.partitions() {
                while check.needs(topic)
                    && let Some(batches) = cursor.next(self.session, partition)?
                {
                    self.session
                        .work_long(|| check.push(topic, batches.from, &batches.bytes))??;
                }
            }
        }
        self.session.prepare(|| check.warnings())
    }

    fn create_table(&mut self, create: &CreateTable) -> Result<(), Stop> {
        let create = &CreateTable { name: self.table_name(&create.name)?.into(), ..create.clone() };
        let checks_keys = Declaration::new(create).is_ok_and(|it| {
            !it.primary_key.is_empty()
                && !it.has_envelope()
                && self.topics.topic(&it.topic).is_some()
        });
        let notes = self.session.complete(self.session.sql().create_table(create))??;
        let done = if notes.is_some() { "declared" } else { "exists already" };
        self.say(format!("table {} {done}", text::excerpt(&create.name.text)))?;
        if checks_keys && notes.is_some() {
            self.warn_of_other_keys(&create.name)?;
        }
        notes.into_iter().flatten().try_for_each(|note| self.say(note))
    }

    fn drop_pipeline(&mut self, name: &Name, if_exists: bool) -> Result<(), Stop> {
        let discarded = self.events_to_discard(&name.text)?;
        let readers = self.session.sql().warning_of_drop(&name.text);
        let existed =
            self.session.complete(self.session.sql().drop_statement(name, if_exists))??;
        self.say(format!(
            "pipeline {} {}",
            name.text,
            if existed { "dropped" } else { "does not exist" }
        ))?;
        let warnings = readers.into_iter().chain(discarded.map(|it| format!("discarded {it}")));
        warnings.filter(|_| existed).try_for_each(|it| self.session.send(&Line::Warning(it)))
    }

    /// The events that wait for the workers of a statement, as a text. `None` if there are none.
    fn events_to_discard(&self, name: &str) -> Result<Option<String>, Stop> {
        let metadata = self.session.access().metadata();
        if metadata.visible_statement(name).is_none_or(|it| it.uses.workers.is_empty()) {
            return Ok(None);
        }
        let (reports, _) = self.session.reports(Some(name.to_owned()))?;
        let status = reports.first().map(|report| &report.status);
        let events = match status.map_or((0, true), |it| (it.events(), it.is_lag_unknown())) {
            (0, false) => return Ok(None),
            (0, true) => "an unknown number of events".to_owned(),
            (events, false) => plural(events, "event"),
            (events, true) => format!("at least {}", plural(events, "event")),
        };
        let others = match status.map_or(0, PipelineStatus::unread_in_repartitions) {
            0 => String::new(),
            unread => {
                format!(", and about {} in its repartition topics", plural(unread, "unread record"))
            }
        };
        Ok(Some(format!("{events} that waited for a worker{others}")))
    }

    fn set_paused(&mut self, name: &Name, is_paused: bool) -> Result<(), Stop> {
        if self.reports(Some(name.text.clone()))?.is_empty() {
            let group = Resource::Group(&name.text);
            self.session.access().metadata().report_if_denied(Operation::AlterConfigs, group);
            return Err(missing("pipeline", name, "SHOW PIPELINES"));
        }
        let session = &*self.session;
        let access = self.session.access();
        let (changed, done) = if is_paused {
            (
                session.complete(access.pause_pipeline(&name.text)),
                "pauses once the records in progress are done",
            )
        } else {
            (session.complete(access.resume_pipeline(&name.text)), "resumes")
        };
        changed?.map_err(|error| Stop::failed(error, ""))?;
        self.say(format!("pipeline {} {done}", name.text))
    }
}

impl From<StatementError> for Stop {
    fn from(error: StatementError) -> Self {
        match error {
            StatementError::Invalid(error) => Self::Failed(error),
            StatementError::Denied(error) => {
                Self::Failed(error.with_state(SqlState::InsufficientPrivilege))
            }
            StatementError::Failed(message) => Self::failed(message, ""),
        }
    }
}

/// The error for a statement about the state of a connection.
fn needs_connection() -> Stop {
    Stop::failed(
        "only the PostgreSQL port has transactions, settings and cursors",
        "remove statements such as BEGIN and SET: here, each statement takes effect by itself, a pipeline \
         has its options after WITH, and SHOW lists TOPICS or PIPELINES; only vltava.dialect, \
         vltava.max_staleness and vltava.on_error can be set, for the statements that follow in the same text",
    )
}

/// The error for a change through a listener that allows none.
fn unprotected() -> Stop {
    let reason = "changes need a login, or a listener on 127.0.0.1 without console.url";
    Stop::failed_with(SqlState::InsufficientPrivilege, reason, "")
}

fn row(fields: &impl Serialize) -> Row {
    let value = to_raw_value(fields).expect("a row has no maps");
    Row { topic: None, key: None, time: 0, headers: Vec::new(), value: Some(value) }
}

fn missing(kind: &str, name: &Name, list: &str) -> Stop {
    let message = format!("there is no {kind} {}", text::excerpt(&name.text));
    let state = if kind == "topic" { SqlState::UndefinedTable } else { SqlState::UndefinedObject };
    SqlError::new(name.span, message, format!("{list} lists them")).with_state(state).into()
}
