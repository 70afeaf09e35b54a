//! `DROP TABLE`, `DROP VIEW` and `DROP MATERIALIZED VIEW`.
//!
//! | for each | the caller needs |
//! | --- | --- |
//! | plain view | `DELETE` on its name |
//! | materialized view | `DELETE` on its topic, and on the group with its name |
//! | table whose topic is deleted | `DELETE` on that topic |
//! | other table | `ALTER_CONFIGS` on its topic |
//!
//! **Invariant:** nothing is dropped unless all of these permissions are there.

use tokio::time::timeout;
use vltava_access::{Access, Action, Change};
use vltava_metadata::MetadataImage;
use vltava_metadata::config::topic::TABLE;
use vltava_metadata::decide::statements::{begin_drop, fenced};
use vltava_metadata::decide::views::{self, DropPlan, DropRequest, plan_drop};
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::statements::{Fence, Phase, base_name};
use vltava_metadata::views::Dependent;
use vltava_sql::ast::{DropRelations, Name, ObjectKind};
use vltava_sql::{Span, SqlError};

use super::preview::Preview;
use super::rejections::{StatementError, finish, rejected};
use super::relations::{Relation, wrong_kind};
use super::{SqlAccess, WAIT};

/// The result of a `DROP`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Dropped {
    /// A sentence for each relation.
    Done(Vec<String>),
    /// Nothing was changed, because history would be lost.
    Preview(Preview),
}

impl SqlAccess<'_> {
    /// Drops tables or views. `names` are those of the statement, without their schemas. If history is
    /// lost, it takes two calls, and the second has the token of the first one's [`Preview`].
    pub async fn drop_relations(
        self,
        (drop, dialect): (&DropRelations, u16),
        names: &[Name],
        confirmed: Option<&str>,
    ) -> Result<Dropped, StatementError> {
        self.wait_for_audit_quota().await;
        let mut change = self.begin(|| match drop.kind {
            ObjectKind::Table => Action::new("table.drop", "topic", &names[0].text),
            _ => Action::new("view.drop", "view", &names[0].text),
        });
        let access = Access::clone(&change);
        let dropped =
            SqlAccess(&access).remove(&mut change, (drop, dialect), names, confirmed).await;
        finish(change, dropped.as_ref().err());
        dropped
    }

    async fn remove(
        self,
        change: &mut Change,
        (drop, dialect): (&DropRelations, u16),
        names: &[Name],
        confirmed: Option<&str>,
    ) -> Result<Dropped, StatementError> {
        let span = names[0].span;
        let image = self.newest_image().await?;
        let deletes_tables = dialect > vltava_sql::SECOND_DIALECT;
        let mut request =
            DropRequest { cascades: drop.cascades, deletes_tables, ..DropRequest::default() };
        let mut notes = Vec::new();
        for name in names {
            let id = match self.find_relation(&image, name)? {
                Some(other) if other.kind() != drop.kind => {
                    return Err(wrong_kind(name, other.kind(), drop.kind, "DROP"));
                }
                Some(Relation::View(id, _) | Relation::Materialized(id, _)) => id,
                Some(Relation::Table(topic)) if topic.config.contains_key(TABLE) => topic.id,
                _ => {
                    let is_table = drop.kind == ObjectKind::Table;
                    let needs = if is_table { Operation::AlterConfigs } else { Operation::Delete };
                    let error = self.missing(needs, drop.kind, name);
                    if !drop.if_exists {
                        return Err(error);
                    }
                    notes.push(format!("{} {} does not exist", drop.kind.words(), name.text));
                    continue;
                }
            };
            request.ids.insert(id);
            // Only a caller who may drop the relation learns what depends on it.
            let deletes =
                drop.kind != ObjectKind::Table || deletes_tables && image.is_created_table(id);
            let needs = if deletes { Operation::Delete } else { Operation::AlterConfigs };
            self.require_on(needs, image.relation_name(id).unwrap_or(&name.text), name.span)?;
        }
        let help = |by: &Dependent| match by {
            Dependent::Pipeline(_) => {
                "drop or replace that pipeline first; CASCADE never drops one"
            }
            _ => "drop that view first, or add CASCADE to drop it too",
        };
        let plan = plan_drop(&image, &request);
        let plan = plan.map_err(|it| self.rejected_for_dependent(it.into(), span, help))?;
        plan.views.iter().try_for_each(|view| self.require_to_drop(view, span))?;
        let materialized = plan.views.iter().filter(|it| matches!(it, Dependent::Materialized(_)));
        let materialized: Vec<_> = materialized.map(Dependent::name).collect();
        if let Some(preview) = self.preview_drop(&materialized, confirmed).await {
            return Ok(Dropped::Preview(preview));
        }
        if !plan.views.is_empty() || !plan.deleted.is_empty() {
            self.commit_drop(change, (&request, &plan), span).await?;
        }
        let skipped = notes.len();
        notes.extend(plan.views.iter().map(|it| format!("{} {} dropped", it.kind(), it.name())));
        let table = |topic: &str| {
            let text = image.topic(topic).and_then(|it| it.config.get(TABLE));
            text.and_then(|it| vltava_sql::Declaration::name_in(it)).unwrap_or(topic).to_owned()
        };
        for topic in &plan.deleted {
            notes.push(format!("table {} dropped, and the topic {topic} deleted", table(topic)));
        }
        for topic in &plan.undeclared {
            let changed = self.change_declaration(topic, None, span).await;
            changed.map_err(|error| after_part(error, &notes[skipped..]))?;
            notes.push(format!(
                "table {} dropped; the topic {topic} and its records stay",
                table(topic)
            ));
        }
        Ok(Dropped::Done(notes))
    }

    fn require_to_drop(self, view: &Dependent, span: Span) -> Result<(), StatementError> {
        let name = view.name();
        if !self.sees(name) {
            self.metadata().report_denial(Operation::Delete, Resource::Topic(name.into()));
            let message = format!(
                "not authorized: CASCADE would drop a {} that you may not see",
                view.kind()
            );
            return Err(StatementError::Denied(SqlError::new(
                span,
                message,
                "ask an administrator",
            )));
        }
        self.require_on(Operation::Delete, name, span)?;
        if matches!(view, Dependent::Materialized(_)) {
            self.require(Operation::Delete, &Name { text: name.to_owned(), span })?;
        }
        Ok(())
    }

    /// Stores the drop, and waits a while until the state of its materialized views is deleted.
    async fn commit_drop(
        self,
        change: &mut Change,
        drop: (&DropRequest, &DropPlan),
        span: Span,
    ) -> Result<(), StatementError> {
        let (node, (_, plan)) = (self.node(), drop);
        change.add("views", || Action::list(plan.views.iter().map(Dependent::name)));
        change.add("deleted_topics", || Action::list(plan.deleted.iter().map(String::as_str)));
        let decide = |image: &MetadataImage| views::drop(image, drop, &node.config);
        let dropped = change.commit(async |it| it.change_views(&decide).await).await;
        dropped.map_err(|error| rejected(error, span))?;
        let is_cleared = || {
            let image = node.metadata.image();
            let mut statements = plan.views.iter().filter_map(|it| image.statements.get(it.name()));
            statements.all(|it| it.phase != Phase::Dropping)
        };
        // The views are gone even if this takes longer.
        _ = timeout(WAIT, node.metadata.until(is_cleared)).await;
        Ok(())
    }

    /// Undoes the caller's own `CREATE [OR REPLACE] MATERIALIZED VIEW`, which has returned this fence. That
    /// needs no permission. It fails if the view has changed since, has got a dependent, or has switched.
    pub async fn abandon_view(self, fence: &Fence, span: Span) -> Result<(), StatementError> {
        let mut change =
            self.begin(|| Action::new("view.drop", "view", &fence.name).and("canceled", true));
        let is_rebuild = base_name(&fence.name) != fence.name;
        let node = self.node();
        let decide = |image: &MetadataImage| {
            if let Err(rejection) = fenced(image, fence) {
                return vec![Err(rejection.into())];
            }
            if is_rebuild {
                return vec![begin_drop(image, &fence.name).map(|(record, _)| (record, ()))];
            }
            let ids = image.topic(&fence.name).map(|topic| topic.id).into_iter().collect();
            let request = DropRequest { ids, ..DropRequest::default() };
            match plan_drop(image, &request) {
                Ok(plan) => views::drop(image, (&request, &plan), &node.config),
                Err(rejection) => vec![Err(rejection.into())],
            }
        };
        let dropped = change.commit(async |it| it.change_views(&decide).await).await;
        dropped.map_err(|error| rejected(error, span))
    }
}

/// The error of a `DROP` that has already `done` this. Each declaration is removed by a change of its own.
fn after_part(error: StatementError, done: &[String]) -> StatementError {
    if done.is_empty() {
        return error;
    }
    let reason = match error {
        StatementError::Invalid(error) | StatementError::Denied(error) => error.message,
        StatementError::Failed(message) => message,
    };
    let done = done.join("; ");
    StatementError::Failed(format!(
        "{reason}; the statement has taken effect in part ({done}): run it again with IF EXISTS"
    ))
}
