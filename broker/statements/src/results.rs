//! Keeps the declaration of a pipeline's table equal to its result, unless a user has written that
//! declaration.
//!
//! A missing table is created with it. That of a materialized view changes together with its statement.

use std::sync::Arc;

use vltava_access::Node;
use vltava_base::tasks::spawn_blocking;
use vltava_metadata::MetadataImage;
use vltava_metadata::config::topic::TABLE;
use vltava_metadata::decide::{ControlError, NewTopic};
use vltava_metadata::records::MetadataRecord;
use vltava_metadata::statements::{Fence, Phase, Statement, Uses, base_name};
use vltava_sql::{Declaration, Plan, SECOND_DIALECT};

use super::binding::bind_stored;
use super::catalog::SqlCatalog;
use super::system;

/// A new output of a pipeline, with the declaration of its result if it is the table.
pub(super) fn declared(mut topic: NewTopic, plan: &Plan) -> NewTopic {
    let table = plan.declaration().filter(|it| it.topic == topic.name && !plan.writes.is_view);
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

/// What has become of the rows that a table had before its statement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OldRows {
    Kept,
    Replaced,
}

/// Declares the table of the pipeline with these `uses`, unless the statement of the fence has changed.
pub(super) async fn redeclare(
    node: &Node,
    fence: &Fence,
    (uses, new): (&Uses, Option<&Declaration>),
    rows: OldRows,
) -> Result<(), ControlError> {
    let record = |image: &MetadataImage| {
        fence.statement(&image.statements)?;
        let topic = image.topic(uses.table.as_ref().filter(|_| !uses.is_view)?)?;
        let old = topic.config.get(TABLE).map(|text| Declaration::parse(text)).transpose().ok()?;
        let new = new.cloned();
        let is_shared = image.statements.iter().any(|(name, other)| {
            base_name(name) != fence.name
                && other.phase != Phase::Dropping
                && other.uses.writes_to(&topic.name)
        });
        let new = match (old, rows) {
            (Some(old), _) if !old.is_derived() => return None,
            (_, OldRows::Replaced) => new,
            (None, OldRows::Kept) => return None,
            // The declaration of one pipeline would hide or misread the columns of the other.
            (Some(old), _) if is_shared => new.filter(|it| it.to_string() == old.to_string()),
            (Some(old), _) => new.map(|it| it.after(&old)),
        };
        let mut config = topic.config.clone();
        match new {
            Some(table) => config.insert(TABLE.to_owned(), table.to_string()),
            None => config.remove(TABLE),
        };
        (config != topic.config).then_some(MetadataRecord::TopicConfig { id: topic.id, config })
    };
    if record(&node.metadata.image()).is_none() {
        return Ok(());
    }
    node.controller.change_statement(&|image| Ok((record(image), fence.clone()))).await.map(drop)
}
