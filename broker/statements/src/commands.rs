//! `CREATE [OR REPLACE] PIPELINE` and `DROP PIPELINE`.
//!
//! | to | the caller needs, on the group with the pipeline's name | and |
//! | --- | --- | --- |
//! | create | `ALTER_CONFIGS` | the permissions of an owner; `CREATE` on each output that is missing |
//! | replace | also `DELETE` | to continue with the old state, the permissions on the old secrets |
//! | drop | `DELETE` | |
//!
//! Whoever creates or replaces a statement becomes its owner. A schema that it defines needs `WRITE` on its
//! subject.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use vltava_access::schemas::Deleted;
use vltava_access::statements::MissingPermission;
use vltava_access::{Access, Action, Change};
use vltava_base::tasks::spawn_blocking;
use vltava_metadata::decide::statements::{
    Mode, NewStatement, StatementRejection, begin_drop, define_limited,
};
use vltava_metadata::decide::{ControlError, NewTopic};
use vltava_metadata::security::acl::{ResourceType, SUBJECT_PREFIX};
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::statements::{Fence, Statement, Uses, base_name};
use vltava_metadata::{ClusterVersion, MetadataImage};
use vltava_node::controller::Controller;
use vltava_node::peers::messages::StatementRequest;
use vltava_sql::ast::{CreatePipeline, Name, Target};
use vltava_sql::{FIRST_DIALECT, Plan, Span, SqlError};
use vltava_streams::log_access::schemas::{NoSchema, SchemaRequest};

use super::SqlAccess;
use super::binding::{bind_stored, uses_in};
use super::catalog::{Samples, SqlCatalog, is_table};
use super::compare::compare;
use super::outputs::{creation_notes, exposure_warnings};
use super::preview::{Effect, Preview};
use super::rejections::{StatementError, finish, rejected};
use super::requests::{ask, ask_coordinator};
use super::results::{declare_stored, declared};
use super::views::{check_not_view, check_statement_name, view_result};
use super::{WAIT, system};
use crate::stream_port::statement::output_topic;

const PAUSE: Duration = Duration::from_millis(10);

/// The result of `CREATE [OR REPLACE] PIPELINE`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Created {
    /// The statement is stored, and the nodes that are up have started it, unless a note says otherwise.
    Done {
        /// Sentences for the user.
        notes: Vec<String>,
        /// Whether it replaces another statement.
        replaces: bool,
        /// The state that was stored. That of a rebuild has its name.
        fence: Fence,
    },
    /// Nothing was changed, because `IF NOT EXISTS` has found a relation.
    Exists,
    /// Nothing was changed, because the statement would replace another one.
    Preview(Preview),
}

impl SqlAccess<'_> {
    /// Creates a pipeline, and its outputs that are missing. A replacement takes two calls: the first returns
    /// a [`Preview`], and the second has its token as `confirmed`. The caller reads the `samples`.
    pub async fn create_statement(
        self,
        create: &CreatePipeline,
        samples: &Samples,
        confirmed: Option<&str>,
    ) -> Result<Created, StatementError> {
        self.wait_for_audit_quota().await;
        let mut change = self.begin(|| {
            let action = match create.view {
                Some(_) => Action::new("view.create", "view", &create.name.text),
                None => Action::new("pipeline.create", "pipeline", &create.name.text),
            };
            action.and("statement", create.text.as_str())
        });
        let created =
            SqlAccess(&Access::clone(&change)).store(&mut change, create, samples, confirmed).await;
        finish(change, created.as_ref().err());
        created
    }

    async fn store(
        self,
        change: &mut Change,
        create: &CreatePipeline,
        samples: &Samples,
        confirmed: Option<&str>,
    ) -> Result<Created, StatementError> {
        let name = &create.name;
        let node = self.node();
        check_statement_name(create)?;
        self.require(Operation::AlterConfigs, name)?;
        let owner = self.owner_setting();
        self.await_dropped(&name.text).await;
        let image = node.controller.newest_image().await.map_err(|it| rejected(it, name.span))?;
        let selected =
            self.dialect_for(create, image.statements.get(&name.text).map(|it| it.dialect));
        let bound = self.bind_new(create, samples, selected, image.version).await;
        let Some(plan) = self.with_free_name(&image, create, bound)? else {
            return Ok(Created::Exists);
        };
        let dialect = if image.version < ClusterVersion::V6 { FIRST_DIALECT } else { selected };
        let old = image.statements.get(&name.text).filter(|_| create.or_replace);
        let kept = self.in_old_dialect(create, old.filter(|it| it.dialect < dialect), &plan).await;
        let keeps_dialect = kept.is_some();
        let (dialect, plan) = kept.unwrap_or((dialect, plan));
        let mut new = NewStatement {
            name: name.text.clone(),
            text: create.text.clone(),
            dialect,
            owner,
            uses: uses_in(&image, &plan),
            mode: Mode::Create,
        };
        new.uses.result = view_result(create, &plan, &new.uses)?;
        let missing = self.metadata().missing_to_run(&name.text, &new.uses);
        if let Some(permission) = missing {
            return Err(self.denied(&permission, span_of(&permission.name, create, &plan)));
        }
        let mut outputs = missing_outputs(&image, &new.uses, create, &plan)?;
        let mut notes = self.check_declaration(&image, create, (&new.uses, &plan))?;
        let mut preview = None;
        if let Some(old) = old {
            self.require(Operation::Delete, name)?;
            let fence = old.fence(&name.text);
            new.mode = if create.rebuild { Mode::Rebuild(fence) } else { Mode::Replace(fence) };
            let preview = preview.insert(self.preview(create, old, &plan, new.dialect).await?);
            let note =
                "To keep its state, it keeps the plan and the rules for schemas of release 1.0.";
            preview.notes.append(&mut notes);
            preview.notes.extend(keeps_dialect.then(|| note.to_owned()));
            preview.notes.extend(self.dialect_notes(create, samples, old, (dialect, &plan)).await);
        }
        let rejection = |error| match &error {
            ControlError::Statement(
                StatementRejection::Cycle(topic) | StatementRejection::Internal(topic),
            ) => rejected(error.clone(), span_of(topic, create, &plan)),
            _ => rejected(error, name.span),
        };
        define_limited(&image, self.limited(), &new).map_err(rejection)?;
        self.create_outputs(outputs.clone(), true, create, &plan).await?;
        match preview {
            // A view equals its query, so only a loss of history needs consent.
            Some(preview) if create.view.is_some() && !preview.loses_history() => {}
            Some(preview) if confirmed != Some(&preview.token) => {
                return Ok(Created::Preview(preview));
            }
            Some(_) => {}
            None => self.check_unused(&image, name).await?,
        }
        notes.extend([creation_notes(&outputs), plan.notes()].concat());
        let (author, bound) = (self.0.clone(), plan.clone());
        notes.extend(blocking(move || exposure_warnings(&author, &bound)).await?);
        new.uses.schemas.extend(self.register_schema(create, &plan).await?);
        if create.view.is_none() {
            self.create_outputs(std::mem::take(&mut outputs), false, create, &plan).await?;
        }
        let continued = old.filter(|_| !create.rebuild).map(|it| &it.uses);
        self.note_beginning(&mut new, continued, &plan).await.map_err(rejection)?;
        let define =
            async |it: Controller| it.define(self.limited(), (&new, &image), &outputs).await;
        let fence = change.commit(define).await.map_err(rejection)?;
        tracing::info!(pipeline = fence.name, owner = %self.caller().principal, "stored a statement");
        let notes = notes
            .into_iter()
            .chain(self.worker_notes(&new.uses))
            .chain(self.other_writer(&image, &new));
        let notes = notes.chain(declare_stored(node, &fence, &new.uses, &plan).await);
        let notes = notes.chain(self.ignored_schemas(&plan).await);
        let notes = notes.chain(self.await_start(&fence).await).collect();
        Ok(Created::Done { notes, replaces: old.is_some(), fence })
    }

    /// Records the layout of a statement's table and the starts of its inputs. If it continues with the state
    /// of another statement, it keeps those of that one.
    async fn note_beginning(
        self,
        new: &mut NewStatement,
        continued: Option<&Uses>,
        plan: &Plan,
    ) -> Result<(), ControlError> {
        if new.dialect > FIRST_DIALECT && plan.reads.iter().all(|it| it.is_table) {
            let newest = self.node().controller.newest_image().await?;
            let table = new.uses.table.as_ref().and_then(|table| newest.topic(table));
            let layout = table.map(|it| (it.id, it.partitions.len()));
            new.uses.table_layout = continued.map_or(layout, |it| it.table_layout);
        }
        new.uses.starts = match continued {
            Some(continued) => continued.starts.clone(),
            None => self.input_starts(plan).await,
        };
        Ok(())
    }

    /// The notes for the workers that a statement cannot call. They may come later, and so may permissions.
    fn worker_notes(self, uses: &Uses) -> Vec<String> {
        let unusable = uses.workers.iter().filter_map(|it| self.metadata().check_worker(it).err());
        unusable.map(|cause| format!("Its records will wait: {cause}.")).collect()
    }

    /// The note for a statement whose table is also written by another one.
    fn other_writer(self, image: &MetadataImage, new: &NewStatement) -> Option<String> {
        let table = new.uses.table.as_ref()?;
        let writers = image.statements.iter().filter(|(_, it)| it.uses.writes.contains(table));
        let other = writers.map(|(name, _)| base_name(name)).find(|name| *name != new.name)?;
        let is_visible = self.metadata().may(Operation::Describe, Resource::Group(other))
            && !self.metadata().hides_statement(other);
        let other = if is_visible { other } else { "another pipeline" };
        Some(format!(
            "The table {table} is also written by {other}, so each can replace or delete the rows of the \
             other. REBUILD works only after one of them is dropped."
        ))
    }

    /// The note for a statement with `_topic`, if topics that it can write have schemas.
    async fn ignored_schemas(self, plan: &Plan) -> Option<String> {
        let schemas = self.schemas();
        let prefix = plan.writes.prefix.as_ref().filter(|_| schemas.exists())?;
        let ignored = match schemas.subjects(prefix, Deleted::Exclude).await {
            Ok(all) => {
                let subjects = all.into_iter().map(|it| it.subject);
                let of_topics =
                    subjects.filter(|it| it.ends_with("-value") || it.ends_with("-key"));
                of_topics.collect::<Vec<_>>().join(", ")
            }
            Err(error) => format!("its topics, which cannot be listed ({error})"),
        };
        (!ignored.is_empty()).then(|| {
            format!(
                "Warning: with _topic, it writes plain JSON and ignores the schemas of {ignored}. \
                 Consumers that expect a schema cannot read those records. Use one pipeline for each such topic."
            )
        })
    }

    /// Drops a pipeline with its state and its offsets, or cancels a rebuild. Its outputs stay. Returns
    /// whether it existed.
    pub async fn drop_statement(
        self,
        name: &Name,
        if_exists: bool,
    ) -> Result<bool, StatementError> {
        self.wait_for_audit_quota().await;
        let mut change = self.begin(|| Action::new("pipeline.drop", "pipeline", &name.text));
        let checked = SqlAccess(&change).require(Operation::Delete, name);
        let image = self.node().metadata.image();
        if let Err(denied) = checked.and_then(|()| check_not_view(&image, name, "DROP")) {
            finish(change, Some(&denied));
            return Err(denied);
        }
        let node = self.node();
        let decide = |image: &MetadataImage| begin_drop(image, &name.text);
        let fence = match change.commit(async |it| it.change_statement(&decide).await).await {
            Err(ControlError::Statement(StatementRejection::Missing(_))) if if_exists => {
                return Ok(false);
            }
            begun => begun.map_err(|error| rejected(error, name.span))?,
        };
        tracing::info!(pipeline = fence.name, by = %self.caller().principal, "dropping a statement");
        let is_gone = || fence.statement(&node.metadata.image().statements).is_none();
        timeout(WAIT, node.metadata.until(is_gone)).await.map_err(|_| {
            let name = &name.text;
            StatementError::Failed(format!(
                "pipeline {name} has stopped, but its state is not deleted yet: the cluster completes that \
                 by itself; see `vltava pipeline describe {name}`"
            ))
        })?;
        Ok(true)
    }

    /// Binds a statement that is to be stored in a cluster of this version.
    async fn bind_new(
        self,
        create: &CreatePipeline,
        samples: &Samples,
        dialect: u16,
        version: ClusterVersion,
    ) -> Result<Plan, StatementError> {
        let catalog = |at| self.sql_catalog().in_dialect(dialect).for_new(samples.clone(), at);
        let bind = |at| Self::bind_in(catalog(at), create);
        let plan = match bind(version).await {
            // The rules of release 1.0 reject it with their own advice, which does not mention the upgrade.
            Err(StatementError::Invalid(mut error))
                if version < ClusterVersion::V6 && bind(ClusterVersion::V6).await.is_ok() =>
            {
                error.help += "; this statement is valid after `vltava cluster finalize`";
                return Err(StatementError::Invalid(error));
            }
            bound => bound?,
        };
        if let Some(span) = plan.names_types().filter(|_| version < ClusterVersion::V6) {
            let message =
                "a pipeline needs cluster version 6 for this, because release 1.0 cannot run it";
            let help = "upgrade all nodes, and run `vltava cluster finalize`";
            return Err(StatementError::Invalid(SqlError::new(span, message, help)));
        }
        Ok(plan)
    }

    /// The dialect of a replaced statement and the new plan in it, if only that plan can continue its stores.
    /// That dialect would ignore declarations.
    async fn in_old_dialect(
        self,
        create: &CreatePipeline,
        old: Option<&Arc<Statement>>,
        plan: &Plan,
    ) -> Option<(u16, Plan)> {
        let dialect = old.filter(|_| !create.rebuild && plan.tables().is_empty())?.dialect;
        let kept = self.bind(create, dialect).await.ok()?;
        (!kept.has_stores_of(plan)).then_some((dialect, kept))
    }

    async fn bind(self, create: &CreatePipeline, dialect: u16) -> Result<Plan, StatementError> {
        Self::bind_in(self.sql_catalog().in_dialect(dialect), create).await
    }

    pub(super) async fn bind_in(
        catalog: SqlCatalog,
        create: &CreatePipeline,
    ) -> Result<Plan, StatementError> {
        let catalog = catalog.continuing(create);
        loop {
            let shared = catalog.clone();
            let tree = create.clone();
            let plan = blocking(move || Plan::of_pipeline(&tree, &shared)).await?;
            if !catalog.fetch_schemas().await {
                return plan.map_err(StatementError::Invalid);
            }
        }
    }

    /// Registers the schema that a statement defines, if it does. Returns its subject and its id.
    async fn register_schema(
        self,
        create: &CreatePipeline,
        plan: &Plan,
    ) -> Result<Option<(String, u32)>, StatementError> {
        let Some((subject, schema)) = &plan.new_schema else { return Ok(None) };
        let span = span_of(plan.writes.topic.as_deref().unwrap_or_default(), create, plan);
        if self.metadata().check(Operation::Write, Resource::Subject(subject)).is_err() {
            let name = format!("{SUBJECT_PREFIX}{subject}");
            let permission = MissingPermission::new(Operation::Write, ResourceType::Topic, &name);
            return Err(self.denied(&permission, span));
        }
        let schema_type = schema.schema_type();
        let text = schema.text().to_owned();
        let request = SchemaRequest::Register { subject: subject.clone(), schema_type, text };
        match self.request_schema(&request).await {
            Ok(registered) => Ok(Some((subject.clone(), registered.id))),
            Err(NoSchema::Unavailable(reason)) => Err(StatementError::Failed(reason)),
            Err(error) => Err(StatementError::Invalid(SqlError::new(
                span,
                format!("cannot register the schema of the result: {error}"),
                "remove the option format to use the topic's schema, or write to another topic",
            ))),
        }
    }

    pub(super) fn require(self, operation: Operation, name: &Name) -> Result<(), StatementError> {
        let group = base_name(&name.text);
        let permission = MissingPermission::new(operation, ResourceType::Group, group);
        let checked = self.metadata().check(operation, Resource::Group(group));
        checked.map_err(|_| self.denied(&permission, name.span))
    }

    pub(super) fn denied(self, permission: &MissingPermission, span: Span) -> StatementError {
        let help = format!(
            "an administrator can grant it with `{}`",
            permission.grant(&self.caller().principal)
        );
        StatementError::Denied(SqlError::new(
            span,
            format!("not authorized: this needs the permission {permission}"),
            help,
        ))
    }

    async fn preview(
        self,
        create: &CreatePipeline,
        old: &Arc<Statement>,
        plan: &Plan,
        dialect: u16,
    ) -> Result<Preview, StatementError> {
        let (effect, mut notes) = if create.rebuild {
            (Effect::Rebuilds, rebuild_notes(create, old, plan)?)
        } else {
            self.continuation(create, old, plan, dialect).await?
        };
        let owner = old.owner_name();
        let caller = self.caller().principal.to_string();
        if owner != caller {
            let owner = if self.metadata().sees_text(old) { owner } else { "another user" };
            notes.push(format!("Its owner changes from {owner} to {caller}."));
        }
        Ok(self.preview_replacement(create, old, plan, effect, notes).await)
    }

    /// How a new statement continues with the state of the old one. It is an error if it cannot.
    async fn continuation(
        self,
        create: &CreatePipeline,
        old: &Arc<Statement>,
        plan: &Plan,
        dialect: u16,
    ) -> Result<(Effect, Vec<String>), StatementError> {
        let Name { text: name, span } = &create.name;
        let missing = self.metadata().missing_secret_in(old);
        if let Some(permission) = missing {
            return Err(self.denied(&permission, *span));
        }
        let catalog = match SqlCatalog::of_stored(system(self.node()), old).await {
            Err(NoSchema::Unavailable(reason)) => return Err(StatementError::Failed(reason)),
            catalog => catalog.ok(),
        };
        // The stores depend on the dialect in which the new statement will run.
        let new =
            if dialect > FIRST_DIALECT { plan.clone() } else { self.bind(create, dialect).await? };
        let stored = old.clone();
        let compared = blocking(move || {
            // The cause may name a topic that the caller may not see.
            let old = catalog.and_then(|catalog| bind_stored(&catalog, &stored).ok());
            compare(&old.ok_or("the old statement is no longer valid")?, &new)
        });
        let mut compared = compared.await?;
        // The differences quote the old statement.
        if !self.metadata().sees_text(old) {
            compared = match compared {
                Ok(notes) if notes.is_empty() => Ok(notes),
                Ok(_) => {
                    Ok(vec!["You may not see the old statement or its differences.".to_owned()])
                }
                Err(_) => Err("it differs from the old one, which you may not see".to_owned()),
            };
        }
        match compared {
            Ok(notes) if notes.is_empty() => {
                let note = format!("{name} continues where it is, with all of its state.");
                Ok((Effect::Continues, vec![note]))
            }
            Ok(mut notes) => {
                notes.insert(0, format!("{name} continues where it is, with a part of its state."));
                Ok((Effect::ContinuesInPart, notes))
            }
            Err(cause) => {
                let help = if rebuild_notes(create, old, plan).is_ok() {
                    format!(
                        "write `CREATE OR REPLACE PIPELINE {name} REBUILD` to compute it again beside the old one"
                    )
                } else {
                    start_over(name)
                };
                let message =
                    format!("this statement cannot continue with the state of {name}: {cause}");
                Err(StatementError::Invalid(SqlError::new(*span, message, help)))
            }
        }
    }

    /// Checks that the name is not that of a program's pipeline or of a consumer group, whose offsets the
    /// statement would take, and later delete.
    async fn check_unused(self, image: &MetadataImage, name: &Name) -> Result<(), StatementError> {
        let node = self.node();
        let text = &name.text;
        let invalid =
            |message, help| Err(StatementError::Invalid(SqlError::new(name.span, message, help)));
        for &other in image.brokers.keys().filter(|other| node.peers.is_alive(**other)) {
            // Of a node that does not respond, the changelogs or the offsets show it.
            if ask(node, other, StatementRequest::HasPipeline(text.clone())).await == Ok(true) {
                let message =
                    format!("the program of node {other} has a pipeline with the name {text}");
                return invalid(message, "choose another name".to_owned());
            }
        }
        let asked = async {
            let mut attempts = node.router.read_attempts(Instant::now() + WAIT);
            loop {
                let request = StatementRequest::IsGroupUsed(text.clone());
                let is_used = ask_coordinator(node, text, request).await;
                if is_used.is_ok() || !attempts.retry_read().await {
                    return is_used;
                }
            }
        };
        match timeout(WAIT, asked).await {
            Ok(Ok(false)) => Ok(()),
            Ok(Ok(true)) => invalid(
                format!(
                    "the consumer group {text} has members or offsets, and a pipeline uses the group with its name"
                ),
                "choose another name".to_owned(),
            ),
            _ => Err(StatementError::Failed(format!(
                "the coordinator of the group {text} is not available"
            ))),
        }
    }

    async fn create_outputs(
        self,
        topics: Vec<NewTopic>,
        validate_only: bool,
        create: &CreatePipeline,
        plan: &Plan,
    ) -> Result<(), StatementError> {
        if topics.is_empty() {
            return Ok(());
        }
        let results = self.0.clone().create_topics(topics.clone(), validate_only).await;
        let image = self.node().metadata.image();
        for (NewTopic { name, .. }, result) in topics.iter().zip(results) {
            let span = span_of(name, create, plan);
            match result {
                Ok(_) | Err(ControlError::Exists(_)) => {}
                // The outcome is unknown, but it does not matter who has created the topic.
                Err(ControlError::Log(_)) if image.topic(name).is_some() => {}
                Err(ControlError::Denied(_)) => {
                    let permission =
                        MissingPermission::new(Operation::Create, ResourceType::Topic, name);
                    return Err(self.denied(&permission, span));
                }
                Err(
                    error
                    @ (ControlError::Log(_) | ControlError::Follow(_) | ControlError::View(_)),
                ) => {
                    return Err(rejected(error, span));
                }
                Err(error) => {
                    let message = format!(
                        "cannot create topic {name}: {}",
                        error.to_string().trim_end_matches('.')
                    );
                    let help = match error {
                        _ if create.view.is_none() => {
                            "choose another name, or create the topic first"
                        }
                        ControlError::Limit(_) => return Err(rejected(error, span)),
                        _ => "choose another name",
                    };
                    return Err(StatementError::Invalid(SqlError::new(span, message, help)));
                }
            }
        }
        Ok(())
    }

    /// Waits until the nodes that are up have started a statement, so that `start = 'latest'` includes every
    /// record that is written after the command. Returns what the user should know.
    async fn await_start(self, fence: &Fence) -> Vec<String> {
        let node = self.node();
        let name = &fence.name;
        let nodes: Vec<_> = node.metadata.image().brokers.keys().copied().collect();
        let settled = async {
            for other in nodes {
                while node.peers.is_alive(other)
                    && ask(node, other, StatementRequest::HasSettled(fence.clone())).await
                        != Ok(true)
                {
                    sleep(PAUSE).await;
                }
            }
        };
        let mut notes = Vec::new();
        if timeout(WAIT, settled).await.is_err() {
            notes.push(format!(
                "Not all nodes have started it yet: see `vltava pipeline describe {name}`."
            ));
        }
        for status in node.pipelines.statuses(Some(name)) {
            notes.extend(
                status.reason.map(|reason| format!("It is stored, but has stopped: {reason}.")),
            );
            notes.extend((status.state == "paused").then(|| "It is paused.".to_owned()));
        }
        if base_name(name) != name
            && node.metadata.image().materialized_view(base_name(name)).is_none()
        {
            notes.push(format!(
                "The rebuild runs as {name}. To cancel it: DROP PIPELINE \"{name}\"."
            ));
        }
        notes
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, StatementError> {
    let failed = |_| StatementError::Failed("an internal task has failed".to_owned());
    spawn_blocking(work).await.map_err(failed)
}

/// The outputs that must be created. It is an error if a table would go to a topic that is none: retention
/// would delete its rows, and other statements would read each of its changes as an event.
fn missing_outputs(
    image: &MetadataImage,
    uses: &Uses,
    create: &CreatePipeline,
    plan: &Plan,
) -> Result<Vec<NewTopic>, StatementError> {
    let existing = uses.table.as_ref().and_then(|table| image.topic(table));
    if let Some(name) = existing.filter(|topic| !is_table(topic)).map(|topic| &topic.name) {
        return Err(StatementError::Invalid(SqlError::new(
            span_of(name, create, plan),
            format!("the result is a table, and topic {name} is not marked as one"),
            "choose a new topic, or give this one the settings cleanup.policy=compact and vltava.rows=table",
        )));
    }
    let topic = |name: &String| {
        let topic = declared(output_topic(uses, name), uses, plan.declaration());
        // Rejected records are few.
        if *name == plan.writes.errors { NewTopic { partitions: 1, ..topic } } else { topic }
    };
    Ok(uses.writes.iter().filter(|name| image.topic(name).is_none()).map(topic).collect())
}

/// What a rebuild does. Only a table can be rebuilt: a stream would get its records twice.
fn rebuild_notes(
    create: &CreatePipeline,
    old: &Statement,
    plan: &Plan,
) -> Result<Vec<String>, StatementError> {
    let Name { text: name, span } = &create.name;
    let writes = &plan.writes;
    let is_same = writes.is_table && writes.prefix.is_none() && writes.topic == old.uses.table;
    let Some(table) = writes.topic.as_ref().filter(|_| is_same) else {
        let message = "REBUILD needs two statements that write the same table to a topic";
        return Err(StatementError::Invalid(SqlError::new(*span, message, start_over(name))));
    };
    let mut notes = vec![
        format!(
            "{name} is computed again beside the old statement, from the records that its inputs still have."
        ),
        format!(
            "When it has caught up, {table} gets the rows that differ, and loses all rows that the new statement has not made."
        ),
        format!("Records that fail are written to {} again.", writes.errors),
    ];
    notes.extend(plan.workers().map(|it| format!("The worker {it} gets all these records again.")));
    Ok(notes)
}

fn start_over(name: &str) -> String {
    format!(
        "create it under another name, or after `DROP PIPELINE {name}`; it then processes its inputs again, \
         unless the option `start` says otherwise"
    )
}

/// Where a statement names a topic; otherwise, where it has its own name.
fn span_of(topic: &str, create: &CreatePipeline, plan: &Plan) -> Span {
    match (plan.reads.iter().find(|input| input.topic == topic), &create.target) {
        (Some(input), _) => input.span,
        (None, Target::Topic(target)) if target.text == topic => target.span,
        _ => create.name.span,
    }
}
