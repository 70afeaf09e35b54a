//! `CREATE [OR REPLACE] VIEW` and `ALTER VIEW`, and what distinguishes a materialized view from a pipeline.
//!
//! The name of a plain view is authorized like that of a topic.
//!
//! | to | the caller needs |
//! | --- | --- |
//! | read it | `READ` on its name, and on everything that it reads |
//! | create it | `CREATE` on its name, and to see its inputs |
//! | replace it | also `DELETE` |
//! | rename it | `DELETE` on the old name, and `CREATE` on the new one |

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::timeout;
use vltava_access::{Access, Action, Change};
use vltava_metadata::MetadataImage;
use vltava_metadata::decide::statements::check_name;
use vltava_metadata::decide::views::{self, ViewRejection};
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::statements::{Fence, Phase, Statement, Uses, base_name};
use vltava_metadata::views::{Definition, Dependent, ERRORS_SUFFIX, View, ViewCopy, ViewResult};
use vltava_sql::ast::{CreatePipeline, CreateView, Name, ObjectKind, RenameView};
use vltava_sql::{Plan, Span, SqlError, SqlState, view_statement};

use super::rejections::{StatementError, finish, invalid, rejected, view_error};
use super::relations::{Relation, wrong_kind};
use super::{SqlAccess, WAIT};

impl SqlAccess<'_> {
    /// Creates or replaces a plain view. `bound` is the result of [`vltava_sql::View::new`], whose error is
    /// audited too, and `before` is an image from before that call. Returns whether it has replaced one.
    pub async fn create_view(
        self,
        create: &CreateView,
        bound: Result<vltava_sql::View, SqlError>,
        before: &MetadataImage,
    ) -> Result<bool, StatementError> {
        self.wait_for_audit_quota().await;
        let mut change = self.begin(|| {
            let aliases: Vec<_> = create.query.columns.iter().map(|it| it.text.clone()).collect();
            let text = view_statement(&create.name.text, &aliases, &create.text);
            Action::new("view.create", "view", &create.name.text).and("statement", text)
        });
        let stored =
            SqlAccess(&Access::clone(&change)).store_view(&mut change, create, bound, before).await;
        finish(change, stored.as_ref().err());
        stored
    }

    async fn store_view(
        self,
        change: &mut Change,
        create: &CreateView,
        bound: Result<vltava_sql::View, SqlError>,
        before: &MetadataImage,
    ) -> Result<bool, StatementError> {
        let Name { text: name, span } = &create.name;
        self.require_on(Operation::Create, name, *span)?;
        let vltava_sql::View { text, aliases, columns, inputs, .. } =
            bound.map_err(StatementError::Invalid)?;
        let image = self.node().metadata.image();
        let replaced = match self.find_relation(&image, &create.name)?.filter(|_| create.or_replace)
        {
            Some(Relation::View(id, _)) => {
                self.require_on(Operation::Delete, name, *span).map(|()| Some(id))?
            }
            Some(other) => {
                return Err(not_replaceable(&create.name, other.kind(), ObjectKind::View));
            }
            None => None,
        };
        let id_of = |(written, name): (String, String)| {
            let view = image.views.named(&name).map(|(id, _)| id);
            Some((written, view.or_else(|| image.topic(&name).map(|topic| topic.id))?))
        };
        let inputs = inputs.into_iter().map(id_of).collect::<Option<_>>();
        let view = View {
            name: name.clone(),
            owner: self.caller().principal.to_string(),
            dialect: self.dialect(),
            definition: Definition { text, aliases, columns },
            inputs: inputs.ok_or_else(|| view_error(&ViewRejection::Changed, *span))?,
        };
        let stored = change
            .commit(async |it| it.define_view(self.limited(), replaced, (&view, before)).await)
            .await;
        let help = |_: &Dependent| {
            "it has a copy of the old query: create a view with another name, and replace the dependent \
             with a statement that reads that"
        };
        stored.map_err(|error| self.rejected_for_dependent(error, *span, help))?;
        Ok(replaced.is_some())
    }

    /// Renames the plain view `name`. Returns `false` if `IF EXISTS` has found none.
    pub async fn rename_view(
        self,
        rename: &RenameView,
        name: &Name,
    ) -> Result<bool, StatementError> {
        self.wait_for_audit_quota().await;
        let mut change = self.begin(|| {
            Action::new("view.rename", "view", &name.text).and("to", rename.to.text.as_str())
        });
        let renamed =
            SqlAccess(&Access::clone(&change)).store_name(&mut change, rename, name).await;
        finish(change, renamed.as_ref().err());
        renamed
    }

    async fn store_name(
        self,
        change: &mut Change,
        RenameView { kind, if_exists, to, .. }: &RenameView,
        name: &Name,
    ) -> Result<bool, StatementError> {
        // As in PostgreSQL, `ALTER TABLE` applies to all kinds.
        let is_meant = |found: &Relation| *kind == found.kind() || *kind == ObjectKind::Table;
        let id = match self.find_relation(&self.node().metadata.image(), name)? {
            None if *if_exists => return Ok(false),
            None => return Err(self.missing(Operation::Delete, ObjectKind::View, name)),
            Some(other) if !is_meant(&other) => {
                return Err(wrong_kind(name, other.kind(), *kind, "ALTER"));
            }
            Some(Relation::View(id, _)) => id,
            Some(other) => {
                let message =
                    format!("a {} cannot be renamed, because a topic cannot", other.kind().words());
                let help = "give it a second name with CREATE VIEW name AS SELECT * FROM …";
                return Err(invalid(SqlState::FeatureNotSupported, name.span, message, help));
            }
        };
        self.require_on(Operation::Delete, &name.text, name.span)?;
        self.require_on(Operation::Create, &to.text, to.span)?;
        let decide = |image: &MetadataImage| vec![views::rename(image, (id, &name.text), &to.text)];
        let renamed = change.commit(async |it| it.change_views(&decide).await).await;
        renamed.map(|()| true).map_err(|error| rejected(error, to.span))
    }

    /// The plain view with this name, as [`vltava_sql::Catalog::view`] returns it for the caller.
    pub(super) fn readable_view(self, name: &str) -> Result<Option<vltava_sql::View>, SqlError> {
        let image = self.node().metadata.image();
        let Some((id, view)) = image.views.named(name).filter(|_| self.sees(name)) else {
            return Ok(None);
        };
        let denied = |error: SqlError| error.with_state(SqlState::InsufficientPrivilege);
        if let Err(StatementError::Denied(error)) =
            self.require_on(Operation::Read, name, Span::default())
        {
            return Err(denied(error));
        }
        let mut inputs = view.inputs.values().filter_map(|input| image.relation_name(*input));
        if let Some(hidden) = inputs.find(|input| !self.sees(input)) {
            self.metadata().report_denial(Operation::Read, Resource::Topic(hidden.into()));
            let message =
                format!("not authorized: the view {name} reads something that you may not see");
            let help = "a view has the permissions of its reader, and a materialized view those of its owner";
            return Err(denied(SqlError::new(Span::default(), message, help)));
        }
        let copy = image.copy_of_view(id).ok_or_else(|| {
            let message = format!("a topic that the view {name} reads was deleted");
            SqlError::new(Span::default(), message, "define it again with CREATE OR REPLACE VIEW")
                .with_state(SqlState::UndefinedTable)
        })?;
        Ok(Some(view_of(copy)))
    }

    /// Waits until the state of a dropped materialized view with this name is deleted, so that a new one can
    /// have the name. If that takes too long, the new one is rejected later.
    pub(super) async fn await_dropped(self, name: &str) {
        let metadata = &self.node().metadata;
        let is_dropping = |it: &Arc<Statement>| it.uses.is_view && it.phase == Phase::Dropping;
        let is_gone = || !metadata.image().statements.get(name).is_some_and(is_dropping);
        _ = timeout(WAIT, metadata.until(is_gone)).await;
    }

    /// Waits until the rebuild with this fence has ended, and returns whether it has replaced its view.
    /// Cancel-safe.
    pub async fn await_switch(self, rebuild: &Fence) -> bool {
        let metadata = &self.node().metadata;
        metadata.until(|| rebuild.statement(&metadata.image().statements).is_none()).await;
        let image = metadata.image();
        image
            .materialized_view(base_name(&rebuild.name))
            .is_some_and(|it| it.namespace == rebuild.name)
    }

    /// Returns the plan, or `None` if `IF NOT EXISTS` has found a relation. As in PostgreSQL, an error in the
    /// query comes before one in the name, but a view that reads its own name only has a name that is taken.
    pub(super) fn with_free_name(
        self,
        image: &MetadataImage,
        create: &CreatePipeline,
        bound: Result<Plan, StatementError>,
    ) -> Result<Option<Plan>, StatementError> {
        let reads_itself = match &bound {
            Err(StatementError::Invalid(error)) => error.state == SqlState::DuplicateTable,
            _ => false,
        };
        if (bound.is_ok() || reads_itself) && !self.check_kind(image, create)? {
            return Ok(None);
        }
        bound.map(Some)
    }

    /// Rejects a statement whose name is that of another kind of object. Returns `false` if `IF NOT EXISTS`
    /// has found a relation.
    fn check_kind(
        self,
        image: &MetadataImage,
        create: &CreatePipeline,
    ) -> Result<bool, StatementError> {
        let Name { text: name, span } = &create.name;
        let Some(view) = &create.view else {
            return check_not_view(image, &create.name, "CREATE OR REPLACE").map(|()| true);
        };
        if !view.with_no_data {
            // The wait for its rows reports on them.
            self.require_on(Operation::Read, name, *span)?;
        }
        let kind = ObjectKind::MaterializedView;
        match self.find_relation(image, &create.name)? {
            Some(_) if view.if_not_exists => Ok(false),
            Some(Relation::Materialized(..)) if create.or_replace => Ok(true),
            Some(other) if create.or_replace => {
                Err(not_replaceable(&create.name, other.kind(), kind))
            }
            Some(_) => Err(view_error(&ViewRejection::Taken(name.clone()), *span)),
            None if image.statements.get(name).is_some_and(|it| !it.uses.is_view) => {
                let message =
                    format!("a pipeline has the name {name}, and a materialized view runs as one");
                Err(invalid(SqlState::DuplicateTable, *span, message, "choose another name"))
            }
            None => Ok(true),
        }
    }
}

/// Checks the name of a pipeline or of a materialized view.
pub(super) fn check_statement_name(create: &CreatePipeline) -> Result<(), StatementError> {
    let Name { text, span } = &create.name;
    check_name(text).map_err(|rejection| match rejected(rejection.into(), *span) {
        StatementError::Invalid(error) if create.view.is_some() => {
            let message = "this is not a valid name of a materialized view";
            invalid(SqlState::InvalidName, *span, message, error.help)
        }
        error => error,
    })
}

/// Rejects a `command` for pipelines that names a materialized view.
pub(super) fn check_not_view(
    image: &MetadataImage,
    Name { text, span }: &Name,
    command: &str,
) -> Result<(), StatementError> {
    if image.materialized_view(text).is_none() {
        return Ok(());
    }
    let message = format!("{text} is a materialized view, not a pipeline");
    Err(invalid(
        SqlState::WrongObjectType,
        *span,
        message,
        format!("write {command} MATERIALIZED VIEW"),
    ))
}

fn not_replaceable(name: &Name, found: ObjectKind, written: ObjectKind) -> StatementError {
    let message = format!("{} is a {}, not a {}", name.text, found.words(), written.words());
    invalid(SqlState::WrongObjectType, name.span, message, "choose another name, or drop it first")
}

/// The columns and the key of a materialized view; `None` for a pipeline. A view writes only its own topics.
pub(super) fn view_result(
    create: &CreatePipeline,
    plan: &Plan,
    uses: &Uses,
) -> Result<Option<ViewResult>, StatementError> {
    if create.view.is_none() {
        return Ok(None);
    }
    let Name { text: name, span } = &create.name;
    let own = [name.clone(), format!("{name}{ERRORS_SUFFIX}")];
    let is_own = uses.prefix.is_none() && uses.writes.iter().eq(&own);
    let Some(table) = plan.declaration().filter(|_| is_own) else {
        let message = format!(
            "a materialized view writes only the table {name}, and its errors to {}",
            own[1]
        );
        return Err(invalid(SqlState::FeatureNotSupported, *span, message, "write a pipeline"));
    };
    Ok(Some(ViewResult {
        declaration: table.to_string(),
        columns: table.columns().map(|(name, ty)| (name.to_owned(), ty)).collect(),
        key: table.primary_key.clone(),
        has_one_row: table.has_one_row(),
        has_other_columns: !table.has_all_columns(),
    }))
}

/// The copies that a statement stores of the plain views that it reads.
pub(super) fn copies_of(plan: &Plan) -> BTreeMap<String, ViewCopy> {
    let copy = |(name, vltava_sql::View { id, text, aliases, columns, inputs })| {
        (name, ViewCopy { id, definition: Definition { text, aliases, columns }, inputs })
    };
    plan.views().clone().into_iter().map(copy).collect()
}

pub(super) fn view_of(ViewCopy { id, definition, inputs }: ViewCopy) -> vltava_sql::View {
    let Definition { text, aliases, columns } = definition;
    vltava_sql::View { id, text, aliases, columns, inputs }
}
