//! The statements for views, and `DROP TABLE`.

use std::pin::pin;
use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, timeout};
use vltava_findings::text::{excerpt, printable};
use vltava_metadata::statements::Fence;
use vltava_sql::ast::{
    CreatePipeline, CreateView, DropRelations, ObjectKind, RenameView, TableName,
};
use vltava_sql::response::{Line, Summary};
use vltava_sql::{SqlError, SqlState, View, without_schema};
use vltava_statements::Dropped;
use vltava_streams::PipelineReport;

use super::fresh::SILENT_WAIT_MAX;
use super::{Runner, confirmation, row};
use crate::session::Stop;

/// How often `CREATE OR REPLACE MATERIALIZED VIEW` checks that its rebuild still runs.
const REBUILD_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Runner<'_> {
    pub(super) fn create_view(&mut self, create: &CreateView) -> Result<(), Stop> {
        let image = self.session.wait(self.session.sql().newest_image())??;
        let bound = self.bind_view(create)?;
        let replaces =
            self.session.complete(self.session.sql().create_view(create, bound, &image))??;
        self.say(format!(
            "view {} {}",
            create.name.text,
            if replaces { "replaced" } else { "created" }
        ))
    }

    pub(super) fn try_view(&mut self, create: &CreateView) -> Result<(), Stop> {
        let view = self.bind_view(create)??;
        self.topics.views.insert(create.name.text.clone(), view);
        self.say(format!("{} is defined for this dry run", excerpt(&create.name.text)))
    }

    fn bind_view(&mut self, create: &CreateView) -> Result<Result<View, SqlError>, Stop> {
        let now = self.session.access().clock().now();
        self.topics.has_shapes = false;
        let bound = self.try_bind(&|topics| View::new(create, now, topics));
        self.topics.has_shapes = true;
        bound
    }

    /// Waits until a materialized view that was just stored has its rows, and reports that.
    pub(super) fn fill_view(
        &mut self,
        create: &CreatePipeline,
        fence: &Fence,
        notes: Vec<String>,
    ) -> Result<(), Stop> {
        let name = &create.name.text;
        let replaces = fence.name != *name;
        let waits = create.view.as_ref().is_some_and(|view| !view.with_no_data);
        if waits && replaces {
            self.await_switch(fence)?;
        }
        if waits {
            match self.await_filled(name) {
                // The switch cannot be undone. The cause is a pause, or a statement before the view.
                Err(Stop::Failed(error)) if replaces => {
                    self.session.send(&Line::Warning(error.message))?;
                }
                flushed => flushed?,
            }
        }
        let done = match (replaces, waits) {
            (true, true) => "replaced",
            (true, false) => "is being rebuilt",
            (false, _) => "created",
        };
        self.say(format!("materialized view {name} {done}"))?;
        notes.into_iter().try_for_each(|note| self.say(note))?;
        // After this, nothing can fail or be canceled.
        self.session.flush()
    }

    /// Waits until a rebuild has replaced its view. Fails if it will not do that by itself.
    fn await_switch(&self, rebuild: &Fence) -> Result<(), Stop> {
        let failed = |state, reason: &str, help: &str| {
            Err(Stop::failed_with(
                state,
                format!("the replacement cannot be filled: {reason}"),
                help,
            ))
        };
        let mut switch = pin!(async {
            tokio::select! {
                biased;
                has_switched = self.session.sql().await_switch(rebuild) => Ok(has_switched),
                Err(error) = self.session.access().catch_up_rebuild(rebuild) => Err(error),
            }
        });
        let mut warn_at = Some(Instant::now() + SILENT_WAIT_MAX);
        let reason = loop {
            match self.session.wait(async { timeout(REBUILD_CHECK_INTERVAL, &mut switch).await })? {
                Ok(Ok(true)) => return Ok(()),
                Ok(Ok(false)) => break "it was dropped".to_owned(),
                Ok(Err(error)) => {
                    let help = "correct the query or the rows, or give the view the option on_error = 'skip'";
                    return failed(error.state, &error.message, help);
                }
                Err(_) => {}
            }
            let (reports, _) = self.session.reports(Some(rebuild.name.clone()))?;
            let halted = reports.into_iter().find_map(|PipelineReport { status, .. }| {
                let paused = (status.state == "paused").then(|| "it is paused".to_owned());
                let stopped = status.tasks.into_iter().find_map(|task| task.stopped);
                status.reason.or(stopped).or(paused)
            });
            if let Some(reason) = halted {
                break reason;
            }
            if warn_at.take_if(|it| Instant::now() >= *it).is_some() {
                self.warn_of_long_wait()?;
            }
        };
        failed(SqlState::ObjectNotInPrerequisiteState, &reason, "remove the cause, and try again")
    }

    /// Undoes a `CREATE [OR REPLACE] MATERIALIZED VIEW` that has failed or was canceled. Returns why the
    /// statement ends, and says so if it has an effect nevertheless.
    pub(super) fn abandon_view(&self, create: &CreatePipeline, fence: &Fence, stop: Stop) -> Stop {
        let span = create.name.span;
        if !matches!(
            self.session.complete(self.session.sql().abandon_view(fence, span)),
            Ok(Err(_))
        ) {
            return stop;
        }
        let mut error = match stop {
            Stop::Failed(error) => error,
            _ => {
                SqlError::new(span, "the wait was canceled", "").with_state(SqlState::QueryCanceled)
            }
        };
        let name = &create.name.text;
        error.message = format!("{}; the statement could not be undone", error.message);
        error.help = format!("SHOW CREATE MATERIALIZED VIEW \"{name}\" has the current definition");
        error.into()
    }

    pub(super) fn rename_view(&mut self, rename: &RenameView) -> Result<(), Stop> {
        let name = &self.table_name(&rename.name)?;
        if self.session.complete(self.session.sql().rename_view(rename, name))?? {
            self.say(format!("view {} renamed to {}", name.text, rename.to.text))
        } else {
            self.say(format!("view {} does not exist", excerpt(&name.text)))
        }
    }

    /// Returns a line if the response ends with it.
    pub(super) fn drop_relations(
        &mut self,
        index: usize,
        drop: &DropRelations,
    ) -> Result<Option<Line>, Stop> {
        self.session.wait(self.session.sql().await_declarations())??;
        let names = drop.names.iter().map(|name| without_schema(name, &self.topics));
        let names = names.collect::<Result<Vec<_>, _>>()?;
        match self.session.complete(self.session.sql().drop_relations(
            (drop, self.topics.dialect),
            &names,
            self.token(index),
        ))?? {
            Dropped::Preview(preview) => Ok(Some(confirmation::ask(index, preview))),
            Dropped::Done(notes) => {
                notes.iter().try_for_each(|note| self.say(printable(note)))?;
                Ok(None)
            }
        }
    }

    pub(super) fn show_create(&mut self, kind: ObjectKind, name: &TableName) -> Result<(), Stop> {
        #[derive(Serialize)]
        struct Shown {
            statement: String,
        }
        let name = without_schema(name, &self.topics)?;
        let statement = self.session.wait(self.session.sql().show_create(kind, &name))??;
        if self.execution.is_none() {
            return self.say(statement);
        }
        self.send_rows(vec![row(&Shown { statement })], Summary::default())
    }

    /// Lists the columns of a plain view. It reads no records, so it knows no NULLs and no examples.
    pub(super) fn describe_view(&mut self, view: &View) -> Result<(), Stop> {
        #[derive(Serialize)]
        struct Described<'a> {
            field: &'a str,
            types: &'a str,
        }
        let rows = view.columns.iter().map(|(field, types)| row(&Described { field, types }));
        self.send_rows(rows.collect(), Summary::default())
    }

    /// Rejects a statement that would write to a view.
    pub(super) fn check_not_view(&self, written: &TableName) -> Result<(), Stop> {
        let Ok(name) = without_schema(written, &self.topics) else { return Ok(()) };
        let Some(kind) = self.session.sql().kind_of_view(&name.text) else { return Ok(()) };
        let message = format!("{} is a {}, which only its query changes", name.text, kind.words());
        let error = SqlError::new(name.span, message, "change the tables that it reads");
        Err(error.with_state(SqlState::WrongObjectType).into())
    }
}
