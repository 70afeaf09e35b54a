//! Keeps the declaration of a pipeline's table equal to its result, unless a user has written that
//! declaration.
//!
//! A missing table is created with it. Changing it later needs `ALTER_CONFIGS` on the topic, which is checked
//! when the statement is stored. That of a materialized view changes together with its statement.
//!
//! A declaration and the rows of its table cannot change at the same moment, and each stored reader has a
//! copy. So the casts of a derived declaration fail a row instead of changing its values.

use std::collections::BTreeSet;
use std::sync::Arc;

use vltava_access::Node;
use vltava_access::freshness::BoundInput;
use vltava_access::statements::MissingPermission;
use vltava_base::tasks::spawn_blocking;
use vltava_metadata::MetadataImage;
use vltava_metadata::config::topic::TABLE;
use vltava_metadata::decide::views::ViewRejection;
use vltava_metadata::decide::{ControlError, NewTopic};
use vltava_metadata::image::TopicImage;
use vltava_metadata::records::MetadataRecord;
use vltava_metadata::security::acl::ResourceType;
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::statements::{Fence, Phase, Statement, Uses, base_name};
use vltava_metadata::views::Dependent;
use vltava_sql::ast::CreatePipeline;
use vltava_sql::{Declaration, Plan, SECOND_DIALECT};

use super::binding::bind_stored;
use super::catalog::SqlCatalog;
use super::rejections::StatementError;
use super::{SqlAccess, system};

/// What becomes of the rows that a table had before its statement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OldRows {
    Kept,
    Replaced,
}

/// What a pipeline does to the declaration of its existing table.
struct Redeclaration<'i> {
    image: &'i MetadataImage,
    topic: &'i TopicImage,
    old: Option<Declaration>,
    new: Option<Declaration>,
}

impl<'i> Redeclaration<'i> {
    /// `result` is the declaration that the pipeline derives. Returns `None` if the table is missing, or if a
    /// user has declared it. A text that cannot be parsed is a user's too, and each reader reports it.
    fn new(
        image: &'i MetadataImage,
        pipeline: &str,
        (uses, result): (&Uses, Option<&Declaration>),
        rows: OldRows,
    ) -> Option<Self> {
        let topic = image.topic(uses.table.as_ref().filter(|_| !uses.is_view)?)?;
        let old = match topic.config.get(TABLE) {
            Some(text) => Some(Declaration::parse(text).ok().filter(Declaration::is_derived)?),
            None => None,
        };
        let is_shared = image.statements.iter().any(|(name, other)| {
            base_name(name) != pipeline
                && other.phase != Phase::Dropping
                && other.uses.writes_to(&topic.name)
        });
        let new = match rows {
            OldRows::Replaced if !is_shared => result.cloned(),
            _ => result.zip(old.as_ref()).map(|(result, old)| result.clone().after(old)),
        };
        // The declaration of one pipeline would hide or misread the columns of the other.
        let new = new.filter(|it| !is_shared || topic.config.get(TABLE) == Some(&it.to_string()));
        Some(Self { image, topic, old, new })
    }

    /// The record that makes the change, if there is one.
    fn record(&self) -> Option<MetadataRecord> {
        let mut config = self.topic.config.clone();
        match &self.new {
            Some(table) => config.insert(TABLE.to_owned(), table.to_string()),
            None => config.remove(TABLE),
        };
        let id = self.topic.id;
        (config != self.topic.config).then_some(MetadataRecord::TopicConfig { id, config })
    }

    /// The statements that read the table, with their names.
    fn readers(&self) -> impl Iterator<Item = (&str, &Statement)> {
        let all = self.image.statements.iter().map(|(name, it)| (name.as_str(), &**it));
        all.filter(|(_, it)| {
            it.phase != Phase::Dropping && it.uses.reads.contains_key(self.topic.name.as_str())
        })
    }

    /// How a reader was bound to the table.
    fn input_of(&self, reader: &Statement) -> BoundInput<'_> {
        BoundInput::new(&reader.uses, self.topic.name.as_str())
    }

    /// A materialized view that would no longer equal its query.
    fn broken_view(&self) -> Option<Dependent> {
        self.record()?;
        let is_broken = |view: &Statement| !self.input_of(view).accepts(self.new.as_ref());
        let (name, view) = self.readers().find(|(_, it)| it.uses.is_view && is_broken(it))?;
        Some(Dependent::of_statement(name, view))
    }

    /// Lists the columns that get another type than they have in one of these declarations.
    fn retyped(&self, earlier: impl Iterator<Item = Declaration>) -> Option<String> {
        let new = self.new.clone().unwrap_or_default();
        let changed =
            earlier.filter(Declaration::is_derived).flat_map(|it| new.changed_columns(&it));
        let all: BTreeSet<_> = changed.filter_map(|(name, ty)| ty.map(|_| name)).collect();
        (!all.is_empty()).then(|| all.into_iter().collect::<Vec<_>>().join(", "))
    }
}

impl SqlAccess<'_> {
    /// Checks what a new statement would do to the declaration of its table, and returns the notes on that.
    pub(super) fn check_declaration(
        self,
        image: &MetadataImage,
        create: &CreatePipeline,
        (uses, plan): (&Uses, &Plan),
    ) -> Result<Vec<String>, StatementError> {
        let rows = if create.rebuild { OldRows::Replaced } else { OldRows::Kept };
        let result = plan.declaration();
        let Some(change) = Redeclaration::new(image, &create.name.text, (uses, result), rows)
        else {
            return Ok(Vec::new());
        };
        let (table, span) = (change.topic.name.as_str(), create.name.span);
        let mut notes = Vec::new();
        if result.is_some_and(|it| it.columns().next().is_some()) && change.new.is_none() {
            notes.push(format!(
                "Warning: {table} has existed before or has another writer, so it does not get the types of \
                 this result. Its readers take its times for texts, unless you declare it with CREATE TABLE."
            ));
        }
        if change.record().is_none() {
            return Ok(notes);
        }
        let alter = Operation::AlterConfigs;
        if self.metadata().check(alter, Resource::Topic(table.into())).is_err() {
            return Err(
                self.denied(&MissingPermission::new(alter, ResourceType::Topic, table), span)
            );
        }
        if let Some(by) = change.broken_view() {
            let needed = ViewRejection::Needed { relation: table.to_owned(), by };
            let help = |_: &Dependent| "only add columns, or drop that view first";
            return Err(self.rejected_for_dependent(needed.into(), span, help));
        }
        let copies = change.readers().filter_map(|(_, reader)| change.input_of(reader).copy);
        if let Some(columns) = change.retyped(copies) {
            notes.push(format!(
                "The readers of {table} keep the old types of these columns until they are rebuilt, and \
                 fail the rows that do not fit: {columns}."
            ));
        }
        if rows == OldRows::Kept
            && change.new.is_some()
            && let Some(columns) = change.retyped(change.old.iter().cloned())
        {
            notes.push(format!(
                "The old rows of {table} stay until REBUILD, and cannot be read if they do not fit the new \
                 types of these columns: {columns}."
            ));
        }
        Ok(notes)
    }
}

/// A new output of a pipeline, with the declaration of its `result` if it is the table.
pub(super) fn declared(mut topic: NewTopic, uses: &Uses, result: Option<&Declaration>) -> NewTopic {
    let table = result.filter(|it| it.topic == topic.name && !uses.is_view);
    topic.configs.extend(table.map(|it| (TABLE.to_owned(), Some(it.to_string()))));
    topic
}

/// The declaration that a stored pipeline derives for its table.
pub(super) async fn declaration_of(
    node: &Arc<Node>,
    statement: &Arc<Statement>,
) -> Result<Option<Declaration>, String> {
    if statement.dialect <= SECOND_DIALECT || statement.uses.is_view {
        return Ok(None);
    }
    let catalog =
        SqlCatalog::of_stored(system(node), statement).await.map_err(|it| it.to_string())?;
    let statement = statement.clone();
    let bind = move || bind_stored(&catalog, &statement).map(|plan| plan.declaration().cloned());
    spawn_blocking(bind).await.map_err(|_| "an internal task has failed".to_owned())?
}

/// Fails if a materialized view that was created during a rebuild needs the old columns of its table.
pub(super) async fn check_new_views(
    node: &Arc<Node>,
    name: &str,
    rebuild: &Arc<Statement>,
) -> Result<(), String> {
    let result = declaration_of(node, rebuild).await?;
    let image = node.metadata.image();
    let pipeline = (&rebuild.uses, result.as_ref());
    let change = Redeclaration::new(&image, base_name(name), pipeline, OldRows::Replaced);
    if change.is_some_and(|it| it.broken_view().is_some()) {
        let reason = "it has caught up, but a new materialized view needs the old columns of its table: \
            drop that view or this rebuild";
        return Err(reason.to_owned());
    }
    Ok(())
}

/// Declares the existing table of a pipeline that was just stored. Returns a note if that fails. A rebuild
/// does it when it switches.
pub(super) async fn declare_stored(
    node: &Node,
    fence: &Fence,
    uses: &Uses,
    plan: &Plan,
) -> Option<String> {
    uses.table.as_ref().filter(|_| base_name(&fence.name) == fence.name)?;
    let error = redeclare(node, fence, (uses, plan.declaration()), OldRows::Kept).await.err()?;
    Some(format!(
        "Warning: its table may still have an earlier declaration ({error}). Run the statement again, with OR REPLACE."
    ))
}

/// Declares the table of the pipeline with these uses and this result, unless the statement of the fence has
/// changed.
pub(super) async fn redeclare(
    node: &Node,
    fence: &Fence,
    pipeline: (&Uses, Option<&Declaration>),
    rows: OldRows,
) -> Result<(), ControlError> {
    let record = |image: &MetadataImage| {
        fence.statement(&image.statements)?;
        Redeclaration::new(image, &fence.name, pipeline, rows)?.record()
    };
    if record(&node.metadata.image()).is_none() {
        return Ok(());
    }
    node.controller.change_statement(&|image| Ok((record(image), fence.clone()))).await.map(drop)
}
