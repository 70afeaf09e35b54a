//! Decisions on the life of a [statement](crate::statements).
//!
//! A change of a statement is a single record, and the first of its request. So an image that has applied
//! more than a statement's revision has that record.

use std::collections::BTreeSet;

use super::limits::Limited;
use super::{ControlError, Decision, views};
use crate::config::resource::{PAUSED, ResourceKind};
use crate::image::TopicKind;
use crate::limits::Limit;
use crate::records::MetadataRecord;
use crate::security::acl::USER;
use crate::statements::{
    Fence, Phase, REBUILD_INFIX, Statement, Uses, base_name, namespace_of, rebuild_name, rebuild_of,
};
use crate::{ClusterVersion, MetadataImage};

/// The most statements of a cluster.
pub const STATEMENTS_MAX: usize = 2_000;
/// The most bytes of one text.
pub const TEXT_BYTES_MAX: usize = 64 << 10;
/// The most bytes of the declarations and samples that one statement stores.
const COPIED_BYTES_MAX: usize = 256 << 10;
/// The most bytes of all texts and those copies. Every node has them in memory, and every snapshot repeats
/// them.
pub const TEXTS_BYTES_MAX: usize = 8 << 20;
/// The longest name. The names of internal topics contain it twice.
pub const NAME_BYTES_MAX: usize = 64;

/// Why a statement is not created, changed or dropped.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StatementRejection {
    #[error("this is not a valid name of a pipeline")]
    Name,
    #[error("pipeline {0} already exists")]
    Exists(String),
    #[error("pipeline {0} does not exist")]
    Missing(String),
    #[error("pipeline {0} has been changed meanwhile")]
    Changed(String),
    #[error("pipeline {0} is being dropped")]
    Dropping(String),
    #[error("pipeline {0} is switching to its rebuild")]
    Switching(String),
    #[error("pipeline {0} is being rebuilt as {1}")]
    Rebuilding(String, String),
    #[error("another pipeline with the name {0} has left its state")]
    Leftovers(String),
    #[error("{0} may be an internal topic")]
    Internal(String),
    #[error("its results would return to its input {0}")]
    Cycle(String),
    #[error("another pipeline writes to {0}, too, and a rebuild would delete its rows")]
    SharedTable(String),
    #[error(
        "a cluster has at most {STATEMENTS_MAX} statements, of {TEXT_BYTES_MAX} bytes each, with \
         {COPIED_BYTES_MAX} bytes of declarations each, and of {TEXTS_BYTES_MAX} together"
    )]
    Limit,
}

/// What a user asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewStatement {
    pub name: String,
    pub text: String,
    pub dialect: u16,
    pub owner: String,
    pub uses: Uses,
    pub mode: Mode,
}

/// How a new statement relates to an existing one with its name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Mode {
    /// There must be none.
    Create,
    /// It continues with the state of this one.
    Replace(Fence),
    /// It runs beside this one, until it has caught up.
    Rebuild(Fence),
}

/// Creates or replaces a statement, or starts its rebuild. The result is the state that was stored.
pub fn define(image: &MetadataImage, new: &NewStatement) -> Decision<Fence> {
    check_name(&new.name)?;
    views::check_statement(image, new)?;
    let (name, namespace) = match &new.mode {
        Mode::Create => {
            check_free(image, &new.name)?;
            (new.name.clone(), new.name.clone())
        }
        Mode::Replace(old) => (new.name.clone(), replaceable(image, old)?.namespace.clone()),
        Mode::Rebuild(old) => {
            replaceable(image, old)?;
            check_own_table(image, new)?;
            let name = unused_rebuild_name(image, &new.name);
            (name.clone(), name)
        }
    };
    let others = image.statements.iter().filter(|(other, _)| **other != name);
    let sizes: Vec<_> = others.clone().map(|(_, other)| other.bytes()).collect();
    let copied = new.uses.copied_bytes();
    if sizes.len() >= STATEMENTS_MAX
        || new.text.len() > TEXT_BYTES_MAX
        || copied > COPIED_BYTES_MAX
        || sizes.iter().sum::<usize>() + new.text.len() + copied > TEXTS_BYTES_MAX
    {
        return Err(StatementRejection::Limit.into());
    }
    check_topics(&new.uses)?;
    let others = others.filter(|(_, other)| other.phase != Phase::Dropping);
    check_cycles(&new.uses, others.map(|(_, other)| &other.uses).collect())?;
    let statement = Statement {
        revision: image.applied,
        phase: Phase::Running,
        text: new.text.clone(),
        dialect: new.dialect,
        owner: new.owner.clone(),
        uses: new.uses.clone(),
        namespace,
        is_charged: image.version >= ClusterVersion::V6,
    };
    Ok(store(name, statement))
}

/// Like [`define`], but also applies the limits of the new owner. These apply from cluster version 6 on,
/// because they cannot be raised earlier.
///
/// Only growth is rejected. A rebuild is checked like a replacement, so it is possible at the limit.
pub fn define_limited(
    image: &MetadataImage,
    by: Option<Limited<'_>>,
    new: &NewStatement,
) -> Decision<Fence> {
    let decided = define(image, new)?;
    let Some(Limited { user, limits }) = by.filter(|_| image.version >= ClusterVersion::V6) else {
        return Ok(decided);
    };
    let new_bytes = new.text.len() + new.uses.copied_bytes();
    let mut count = 1;
    let mut bytes = new_bytes + views::bytes_of_views(image, user);
    let mut replaced_bytes = None;
    let statements = image.statements.iter();
    for (name, own) in statements.filter(|(_, it)| it.owner_name().strip_prefix(USER) == Some(user))
    {
        if *name == new.name {
            replaced_bytes = Some(own.bytes());
        } else {
            count += 1;
            bytes += own.bytes();
        }
    }
    if replaced_bytes.is_none() {
        limits.check(Limit::Pipelines, user, count)?;
    }
    if new_bytes > replaced_bytes.unwrap_or(0) {
        limits.check(Limit::PipelineBytes, user, bytes)?;
    }
    Ok(decided)
}

/// The names of restored statements and of their state have the offsets of another cluster's log.
fn unused_rebuild_name(image: &MetadataImage, pipeline: &str) -> String {
    let mut number = image.applied;
    loop {
        let name = rebuild_name(pipeline, number);
        if image.statements.values().all(|statement| statement.namespace != name) {
            return name;
        }
        number = number.next();
    }
}

fn store(name: String, statement: Statement) -> (Option<MetadataRecord>, Fence) {
    let fence = statement.fence(&name);
    (Some(MetadataRecord::Statement { name, state: Some(Box::new(statement)) }), fence)
}

/// Checks a name that a user has chosen.
pub fn check_name(name: &str) -> Result<(), StatementRejection> {
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"_-".contains(&it))
        // Also not together with the infix of its own rebuild.
        && !format!("{name}-").contains(REBUILD_INFIX);
    if is_valid { Ok(()) } else { Err(StatementRejection::Name) }
}

/// A new statement must not inherit state, which may have records that its owner may not read.
fn check_free(image: &MetadataImage, name: &str) -> Result<(), StatementRejection> {
    match image.statements.get(name).map(|known| known.phase) {
        Some(Phase::Dropping) => Err(StatementRejection::Dropping(name.to_owned())),
        Some(_) => Err(StatementRejection::Exists(name.to_owned())),
        None if image.topics().any(|topic| namespace_of(&topic.name) == Some(name)) => {
            Err(StatementRejection::Leftovers(name.to_owned()))
        }
        None => Ok(()),
    }
}

/// The statement, if it is still in this state.
pub fn fenced<'i>(
    image: &'i MetadataImage,
    fence: &Fence,
) -> Result<&'i Statement, StatementRejection> {
    let statement = fence.statement(&image.statements);
    statement.map(|it| &**it).ok_or_else(|| StatementRejection::Changed(fence.name.clone()))
}

fn replaceable<'i>(
    image: &'i MetadataImage,
    fence: &Fence,
) -> Result<&'i Statement, StatementRejection> {
    let statement = fenced(image, fence)?;
    let name = fence.name.clone();
    match (statement.phase, rebuild_of(&image.statements, &name)) {
        (Phase::Dropping, _) => Err(StatementRejection::Dropping(name)),
        (Phase::Switching, _) => Err(StatementRejection::Switching(name)),
        (Phase::Running, Some((rebuild, _))) => {
            Err(StatementRejection::Rebuilding(name, rebuild.clone()))
        }
        (Phase::Running, None) => Ok(statement),
    }
}

fn check_own_table(image: &MetadataImage, new: &NewStatement) -> Result<(), StatementRejection> {
    let Some(table) = &new.uses.table else { return Ok(()) };
    let mut others = image.statements.iter().filter(|(name, _)| base_name(name) != new.name);
    if others.any(|(_, other)| other.phase != Phase::Dropping && other.uses.writes_to(table)) {
        return Err(StatementRejection::SharedTable(table.clone()));
    }
    Ok(())
}

/// Tasks may write to internal topics, and a rule for all topics covers their names. So no statement may name
/// one.
fn check_topics(uses: &Uses) -> Result<(), StatementRejection> {
    let mut topics = uses.reads.keys().chain(&uses.writes);
    let named = topics.find(|topic| TopicKind::of(topic).is_internal());
    // The names of all internal topics start like this.
    let prefix = uses.prefix.as_ref().filter(|it| it.starts_with("__") || "__".starts_with(&**it));
    named.or(prefix).map_or(Ok(()), |topic| Err(StatementRejection::Internal(topic.clone())))
}

/// Follows the outputs of a statement through the others, each of which is visited once.
fn check_cycles<'u>(new: &'u Uses, mut unvisited: Vec<&'u Uses>) -> Result<(), StatementRejection> {
    let mut reached = vec![new];
    while let Some(writer) = reached.pop() {
        if let Some(input) = new.reads.keys().find(|input| writer.writes_to(input)) {
            return Err(StatementRejection::Cycle(input.clone()));
        }
        let reads_it = |other: &mut &Uses| other.reads.keys().any(|input| writer.writes_to(input));
        reached.extend(unvisited.extract_if(.., reads_it));
    }
    Ok(())
}

/// Stops a statement for good, and with it its rebuild. The result is the state whose end completes the drop.
pub fn begin_drop(image: &MetadataImage, name: &str) -> Decision<Fence> {
    let statement =
        image.statements.get(name).ok_or_else(|| StatementRejection::Missing(name.to_owned()))?;
    if statement.phase == Phase::Dropping {
        return Ok((None, statement.fence(name)));
    }
    views::check_unowned(image, name)?;
    let base = base_name(name);
    // The state of the old statement may be gone already.
    if base != name && image.statements.get(base).is_some_and(|it| it.phase == Phase::Switching) {
        return Err(StatementRejection::Switching(base.to_owned()).into());
    }
    let revision = image.applied;
    let phase = Phase::Dropping;
    Ok(store(name.to_owned(), Statement { revision, phase, ..Statement::clone(statement) }))
}

/// Deletes the internal topics of a statement that has stopped, unless another one has taken them over.
pub fn delete_state(image: &MetadataImage, fence: &Fence) -> Vec<Decision<()>> {
    let statement = match fenced(image, fence) {
        Ok(statement) if statement.phase != Phase::Running => statement,
        _ => return vec![Err(StatementRejection::Changed(fence.name.clone()).into())],
    };
    let others = image.statements.iter().filter(|(name, _)| **name != fence.name);
    let used: BTreeSet<_> = others.map(|(_, other)| other.namespace.as_str()).collect();
    // A rebuild that has handed its state over leaves it to its pipeline.
    if fence.name == statement.namespace && used.contains(statement.namespace.as_str()) {
        return Vec::new();
    }
    let own = image.topics().filter(|it| namespace_of(&it.name) == Some(&statement.namespace));
    own.map(|topic| Ok((Some(MetadataRecord::TopicDeleted { id: topic.id }), ()))).collect()
}

/// Completes a drop, after the offsets were deleted. The record goes last, so a crash leaves the rest to do.
pub fn finish_drop(image: &MetadataImage, fence: &Fence) -> Vec<Decision<()>> {
    if !fenced(image, fence).is_ok_and(|statement| statement.phase == Phase::Dropping) {
        return vec![Err(StatementRejection::Changed(fence.name.clone()).into())];
    }
    let mut decisions = delete_state(image, fence);
    let name = fence.name.clone();
    let kind = ResourceKind::Group;
    let mut config = image.resource_configs.get(&(kind, name.clone())).cloned().unwrap_or_default();
    if config.remove(PAUSED).is_some() {
        let name = name.clone();
        decisions.push(Ok((Some(MetadataRecord::ResourceConfig { kind, name, config }), ())));
    }
    decisions.push(Ok((Some(MetadataRecord::Statement { name, state: None }), ())));
    decisions
}

/// Stops the pipeline whose rebuild has caught up.
pub fn begin_switch(image: &MetadataImage, rebuild: &Fence) -> Decision<Fence> {
    let name = base_name(&rebuild.name);
    let is_running = fenced(image, rebuild)?.phase == Phase::Running;
    let old = image.statements.get(name).filter(|old| is_running && old.phase == Phase::Running);
    let old = old.ok_or_else(|| StatementRejection::Changed(name.to_owned()))?;
    let revision = image.applied;
    let phase = Phase::Switching;
    Ok(store(name.to_owned(), Statement { revision, phase, ..Statement::clone(old) }))
}

/// Gives a pipeline the text and the state of its rebuild, after its table has got the rebuild's rows.
fn finish_switch(image: &MetadataImage, fence: &Fence) -> Decision<Fence> {
    let is_switching = fenced(image, fence)?.phase == Phase::Switching;
    let rebuild = rebuild_of(&image.statements, &fence.name).filter(|_| is_switching);
    let (_, rebuild) = rebuild.ok_or_else(|| StatementRejection::Changed(fence.name.clone()))?;
    Ok(store(
        fence.name.clone(),
        Statement { revision: image.applied, ..Statement::clone(rebuild) },
    ))
}

/// Like `finish_switch`, but a materialized view also gets the declaration and the index of its rebuild.
pub fn complete_switch(image: &MetadataImage, fence: &Fence) -> Vec<Decision<()>> {
    let switched = finish_switch(image, fence).map(|(record, _)| (record, ()));
    let rebuild = rebuild_of(&image.statements, &fence.name).filter(|_| switched.is_ok());
    let settings = rebuild.and_then(|(_, rebuild)| views::settings_of_rebuild(image, rebuild));
    [switched].into_iter().chain(settings.map(|record| Ok((Some(record), ())))).collect()
}

impl From<StatementRejection> for ControlError {
    fn from(rejection: StatementRejection) -> Self {
        Self::Statement(rejection)
    }
}

#[cfg(test)]
mod tests;
