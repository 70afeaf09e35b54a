//! Decisions on [views](crate::views) and on the tables that SQL has created.
//!
//! The records of each change are [one batch](MetadataRecord::continues), so a crash never separates a view
//! from its topics.

use std::collections::BTreeSet;

use vltava_protocol::ids::{METADATA_TOPIC, TopicId, TopicName};

use super::limits::Limited;
use super::statements::{Mode, NewStatement, TEXTS_BYTES_MAX, define_limited};
use super::{ControlError, Decision, NewTopic, create_topics, fresh};
use crate::config::BrokerConfig;
use crate::config::layers::Overrides;
use crate::config::topic::TABLE;
use crate::image::{MetadataImage, TopicImage, TopicKind};
use crate::limits::Limit;
use crate::records::MetadataRecord;
use crate::security::acl::USER;
use crate::statements::{Fence, Phase, Statement, base_name, rebuild_of};
use crate::views::{Dependent, DroppedViews, ERRORS_SUFFIX, RelationId, View, declared_name};

/// The most plain views of a cluster.
pub const VIEWS_MAX: usize = 2_000;

/// Why a view or a table is not created, changed or dropped.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ViewRejection {
    #[error("this is not a valid name of a view")]
    Name,
    #[error("a view, a table or a topic with the name {0} already exists")]
    Taken(String),
    #[error("{0} is the name of a view")]
    ViewName(String),
    #[error("the topic {topic} belongs to the materialized view {view}, which alone can change it")]
    Owned { topic: String, view: String },
    #[error("a pipeline can write to the topic {0}")]
    Written(String),
    #[error("a view or a table that it needs has been changed meanwhile")]
    Changed,
    #[error("the view {0} would read itself")]
    Cycle(String),
    /// The replacement of a view has other columns, or another key.
    #[error(
        "{0} must keep its columns, their types and its key, and can only add columns at the end"
    )]
    Columns(String),
    /// A relation cannot be dropped or replaced. The message names nothing that the caller may not see.
    #[error("another view or a pipeline depends on it")]
    Needed { relation: String, by: Dependent },
    #[error("a cluster has at most {VIEWS_MAX} views, of {TEXTS_BYTES_MAX} bytes together")]
    Limit,
}

impl From<ViewRejection> for ControlError {
    fn from(rejection: ViewRejection) -> Self {
        Self::View(rejection)
    }
}

/// Creates a plain view, or replaces the one with the id `replaced`.
pub fn define(
    image: &MetadataImage,
    by: Option<Limited<'_>>,
    (replaced, view): (Option<RelationId>, &View),
    new_id: &mut dyn FnMut() -> TopicId,
) -> Decision<()> {
    if view.inputs.values().any(|input| image.relation_name(*input).is_none()) {
        return Err(ViewRejection::Changed.into());
    }
    view.inputs
        .values()
        .filter_map(|it| image.relation_name(*it))
        .try_for_each(|input| check_readable(image, input))?;
    match replaced {
        Some(id) => check_replacement(image, id, view)?,
        None => check_free(image, &view.name)?,
    }
    let others = image.views.all().filter(|(id, _)| Some(*id) != replaced);
    let sizes: Vec<_> = others.map(|(_, other)| other.bytes()).collect();
    if sizes.len() >= VIEWS_MAX || sizes.iter().sum::<usize>() + view.bytes() > TEXTS_BYTES_MAX {
        return Err(ViewRejection::Limit.into());
    }
    if let Some(Limited { user, limits }) = by {
        let old = replaced.and_then(|id| image.views.get(id)).filter(|it| it.owner == view.owner);
        if let Some(added @ 1..) = view.bytes().checked_sub(old.map_or(0, |it| it.bytes())) {
            let statements = image.statements.values();
            let own = statements.filter(|it| it.owner_name().strip_prefix(USER) == Some(user));
            let used = own.map(|it| it.bytes()).sum::<usize>() + bytes_of_views(image, user);
            limits.check(Limit::PipelineBytes, user, used + added)?;
        }
    }
    let id = replaced.unwrap_or_else(|| fresh(image, new_id));
    Ok((Some(MetadataRecord::View { id, state: Box::new(view.clone()) }), ()))
}

/// The size of a user's plain views.
pub(super) fn bytes_of_views(image: &MetadataImage, user: &str) -> usize {
    let own = image.views.all().filter(|(_, it)| it.owner.strip_prefix(USER) == Some(user));
    own.map(|(_, view)| view.bytes()).sum()
}

fn check_replacement(
    image: &MetadataImage,
    id: RelationId,
    new: &View,
) -> Result<(), ViewRejection> {
    let old = image.views.get(id).filter(|it| it.name == new.name).ok_or(ViewRejection::Changed)?;
    if !new.definition.columns.starts_with(&old.definition.columns) {
        return Err(ViewRejection::Columns(new.name.clone()));
    }
    let mut reached = BTreeSet::new();
    let mut unvisited: Vec<_> = new.inputs.values().collect();
    while let Some(input) = unvisited.pop() {
        if *input == id {
            return Err(ViewRejection::Cycle(new.name.clone()));
        }
        let view = image.views.get(*input).filter(|_| reached.insert(*input));
        unvisited.extend(view.into_iter().flat_map(|it| it.inputs.values()));
    }
    let is_same = (&new.definition, &new.inputs) == (&old.definition, &old.inputs);
    let has_copy = |it: &Dependent| !is_same && !matches!(it, Dependent::View(_));
    match image.dependents(id).into_iter().find(has_copy) {
        Some(by) => Err(ViewRejection::Needed { relation: new.name.clone(), by }),
        None => Ok(()),
    }
}

/// Gives the plain view with this id and this name another name.
pub fn rename(image: &MetadataImage, (id, from): (RelationId, &str), to: &str) -> Decision<()> {
    let view = image.views.get(id).filter(|it| it.name == from).ok_or(ViewRejection::Changed)?;
    check_free(image, to)?;
    let state = Box::new(View { name: to.to_owned(), ..View::clone(view) });
    Ok((Some(MetadataRecord::View { id, state }), ()))
}

/// Checks the name of a new view. It is authorized like that of a topic, so it follows the same rules.
pub fn check_free(image: &MetadataImage, name: &str) -> Result<(), ViewRejection> {
    if TopicName::validate(name).is_err()
        || name.starts_with("__")
        || name == METADATA_TOPIC
        || TopicKind::of(name) != TopicKind::Data
    {
        return Err(ViewRejection::Name);
    }
    if image.views.named(name).is_some()
        || image.topics().any(|it| *it.name == *name || declared_name(&it.config) == Some(name))
    {
        return Err(ViewRejection::Taken(name.to_owned()));
    }
    // It would create its output again.
    let mut statements = image.statements.values().filter(|it| it.phase != Phase::Dropping);
    if statements.any(|it| it.uses.writes_to(name)) {
        return Err(ViewRejection::Written(name.to_owned()));
    }
    Ok(())
}

/// Stores a statement, and creates the `topics` of a new materialized view. Either all decisions succeed, or
/// there is only an error. Each result is the fence of the statement.
pub fn define_with_topics(
    image: &MetadataImage,
    by: Option<Limited<'_>>,
    (new, topics): (&NewStatement, &[NewTopic]),
    config: &BrokerConfig,
    new_id: &mut dyn FnMut() -> TopicId,
) -> Vec<Decision<Fence>> {
    let (statement, fence) = match define_limited(image, by, new) {
        Ok(decided) => decided,
        Err(error) => return vec![Err(error)],
    };
    let topics = create_topics(image, topics, config, new_id).into_iter();
    let topics = topics.map(|decision| decision.map(|(record, _)| (record, fence.clone())));
    all_or_nothing([Ok((statement, fence.clone()))].into_iter().chain(topics).collect())
}

/// Creates the topic of a table that `DROP TABLE` will delete. Each result is the id of the topic.
pub fn create_table(
    image: &MetadataImage,
    topic: &NewTopic,
    config: &BrokerConfig,
    new_id: &mut dyn FnMut() -> TopicId,
) -> Vec<Decision<TopicId>> {
    match create_topics(image, std::slice::from_ref(topic), config, new_id).remove(0) {
        Ok((record, created)) => {
            let id = created.id;
            vec![Ok((record, id)), Ok((Some(MetadataRecord::TableCreated { id }), id))]
        }
        Err(error) => vec![Err(error)],
    }
}

/// The decisions, or only the first error among them.
pub fn all_or_nothing<T>(decisions: Vec<Decision<T>>) -> Vec<Decision<T>> {
    match decisions.iter().find_map(|decision| decision.as_ref().err()) {
        Some(error) => vec![Err(error.clone())],
        None => decisions,
    }
}

/// Checks what a new statement, or a new text of one, has to do with views.
pub(super) fn check_statement(
    image: &MetadataImage,
    new: &NewStatement,
) -> Result<(), ViewRejection> {
    let uses = &new.uses;
    let is_current =
        |copy| image.copy_of_view(uses.views[copy].id).as_ref() == uses.views.get(copy);
    let has_inputs = !uses.is_view || uses.reads.keys().all(|input| image.topic(input).is_some());
    if !has_inputs || !uses.views.keys().all(is_current) {
        return Err(ViewRejection::Changed);
    }
    uses.reads.keys().try_for_each(|input| check_readable(image, input))?;
    if let Some((_, view)) = image.views.all().find(|(_, view)| uses.writes_to(&view.name)) {
        return Err(ViewRejection::ViewName(view.name.clone()));
    }
    let others = image.statements.iter().filter(|(name, _)| base_name(name) != new.name);
    for (name, other) in others.filter(|(_, it)| it.uses.is_view && it.phase != Phase::Dropping) {
        if let Some(topic) = other.uses.writes.iter().find(|topic| uses.writes_to(topic)) {
            let view = base_name(name).to_owned();
            return Err(ViewRejection::Owned { topic: topic.clone(), view });
        }
    }
    match (&new.mode, image.materialized_view(&new.name)) {
        (Mode::Create, _) if uses.is_view => {
            uses.writes.iter().try_for_each(|topic| check_free(image, topic))
        }
        (Mode::Create, _) => Ok(()),
        (Mode::Rebuild(_), Some(old)) if uses.is_view => {
            let topic = image.topic(&new.name).ok_or(ViewRejection::Changed)?;
            let keeps_result = uses.result.as_ref().zip(old.uses.result.as_ref());
            let keeps_result = keeps_result.is_some_and(|(new, old)| new.extends(old));
            if keeps_result || image.dependents(topic.id).is_empty() {
                return Ok(());
            }
            Err(ViewRejection::Columns(new.name.clone()))
        }
        (_, None) if !uses.is_view => Ok(()),
        _ => Err(ViewRejection::Taken(new.name.clone())),
    }
}

/// Rejects a statement of dialect 3 if one of its inputs was replaced or declared anew since the image
/// `bound`. Its plan has the types and the keys of that time.
pub fn check_inputs(
    image: &MetadataImage,
    bound: &MetadataImage,
    new: &NewStatement,
) -> Result<(), ViewRejection> {
    let mut inputs = new.uses.reads.keys().filter_map(|input| bound.topic(input));
    let is_unchanged = inputs.all(|then| keeps_declaration(image, then));
    if is_unchanged || new.dialect < 3 { Ok(()) } else { Err(ViewRejection::Changed) }
}

/// Like [`check_inputs`], for a plain view.
pub fn check_view_inputs(
    image: &MetadataImage,
    bound: &MetadataImage,
    view: &View,
) -> Result<(), ViewRejection> {
    let mut inputs = view.inputs.values().filter_map(|input| bound.topic_by_id(*input));
    let is_unchanged = inputs.all(|then| keeps_declaration(image, then));
    if is_unchanged { Ok(()) } else { Err(ViewRejection::Changed) }
}

/// Whether a topic of an older image still exists, with the same declaration.
fn keeps_declaration(image: &MetadataImage, then: &TopicImage) -> bool {
    image.topic_by_id(then.id).is_some_and(|now| now.config.get(TABLE) == then.config.get(TABLE))
}

/// Rejects a change of a topic's declaration if a view reads the topic, unless the new declaration `extends`
/// the old one. A materialized view keeps its copy of the old one, so it would no longer equal its query.
/// Kafka's requests may have changed the old one, so the new one may also extend all those copies instead.
pub fn check_declaration(
    image: &MetadataImage,
    topic: &str,
    extends: &dyn Fn(&str) -> bool,
) -> Result<(), ViewRejection> {
    let Some(old) = image.topic(topic) else { return Ok(()) };
    let readers = image.statements.values().filter(|it| {
        it.uses.is_view && it.phase != Phase::Dropping && it.uses.reads.contains_key(topic)
    });
    let is_allowed = || {
        let mut readers = readers.clone().peekable();
        old.config.get(TABLE).is_some_and(|text| extends(text))
            || readers.peek().is_some()
                && readers.all(|it| it.uses.tables.values().any(|copy| extends(copy)))
    };
    let is_view = |it: &Dependent| !matches!(it, Dependent::Pipeline(_));
    match image.dependents(old.id).into_iter().find(is_view) {
        Some(by) if !is_allowed() => Err(ViewRejection::Needed { relation: topic.to_owned(), by }),
        _ => Ok(()),
    }
}

/// Rejects a new reader of a materialized view whose columns or key are about to change.
fn check_readable(image: &MetadataImage, input: &str) -> Result<(), ViewRejection> {
    let result = |statement: &Statement| statement.uses.result.clone();
    let old = image.materialized_view(input).and_then(|it| result(it));
    let new = rebuild_of(&image.statements, input).and_then(|(_, it)| result(it));
    let breaks = old.zip(new).is_some_and(|(old, new)| !new.extends(&old));
    if breaks { Err(ViewRejection::Changed) } else { Ok(()) }
}

/// The record that gives a materialized view the declaration and the index of its rebuild.
pub(super) fn settings_of_rebuild(
    image: &MetadataImage,
    rebuild: &Statement,
) -> Option<MetadataRecord> {
    let topic = image.topic(rebuild.uses.table.as_ref()?)?;
    let mut config = topic.config.clone();
    let settings = rebuild.uses.result.as_ref()?.settings();
    config.extend(settings.map(|(key, value)| (key.to_owned(), value)));
    Some(MetadataRecord::TopicConfig { id: topic.id, config })
}

/// Rejects a change of a topic that only its materialized view can make.
pub(super) fn check_unowned(image: &MetadataImage, topic: &str) -> Result<(), ViewRejection> {
    match image.view_owning(topic) {
        Some(view) => Err(ViewRejection::Owned { topic: topic.to_owned(), view: view.to_owned() }),
        None => Ok(()),
    }
}

/// Checks the settings of a new or an existing topic.
pub(super) fn check_topic(
    image: &MetadataImage,
    name: &str,
    config: &Overrides,
) -> Result<(), ViewRejection> {
    let mut names = [name].into_iter().chain(declared_name(config));
    if let Some(taken) = names.find(|name| image.views.named(name).is_some()) {
        return Err(ViewRejection::ViewName(taken.to_owned()));
    }
    if let Some(view) = declared_name(config).filter(|it| *it != name)
        && image.materialized_view(view).is_some()
    {
        return Err(ViewRejection::ViewName(view.to_owned()));
    }
    let Some(topic) = image.topic(name) else { return Ok(()) };
    let owner = image.view_owning(name).and_then(|view| image.materialized_view(view));
    let Some(result) = owner.and_then(|it| it.uses.result.as_ref()) else { return Ok(()) };
    // A topic that validates schemas would reject the rows of the view. One that is restored empty would
    // lack rows that the state of the view has.
    let others =
        ["confluent.key.schema.validation", "confluent.value.schema.validation", "backup.enable"];
    let mut fixed = result.settings().map(|(key, _)| key).into_iter().chain(others);
    if fixed.all(|key| config.get(key) == topic.config.get(key)) {
        return Ok(());
    }
    check_unowned(image, name)
}

/// What a `DROP` names.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DropRequest {
    /// Plain views, and the topics of materialized views and of declared tables.
    pub ids: BTreeSet<RelationId>,
    /// Whether the views that depend on them are dropped too.
    pub cascades: bool,
    /// Whether the topics of [created tables](MetadataImage::is_created_table) are deleted.
    pub deletes_tables: bool,
}

/// What a `DROP` does.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DropPlan {
    /// The names of the views of both kinds.
    pub views: BTreeSet<Dependent>,
    /// The topics of the tables that are deleted.
    pub deleted: BTreeSet<String>,
    /// The topics of the tables that only lose their declarations. The caller removes those afterward.
    pub undeclared: BTreeSet<String>,
    /// The plain views and all topics that cease to exist.
    ids: BTreeSet<RelationId>,
}

impl DropPlan {
    /// Whether it differs from an `earlier` plan at most in that some dependent views are gone.
    fn is_rest_of(&self, earlier: &Self) -> bool {
        self.views.is_subset(&earlier.views)
            && self.ids.is_subset(&earlier.ids)
            && (&self.deleted, &self.undeclared) == (&earlier.deleted, &earlier.undeclared)
    }
}

/// Finds what a `DROP` removes. It fails if something else needs one of these relations.
pub fn plan_drop(image: &MetadataImage, request: &DropRequest) -> Result<DropPlan, ViewRejection> {
    let mut plan = DropPlan::default();
    let mut reached = request.ids.clone();
    let mut unvisited: Vec<_> = reached.iter().copied().collect();
    while let Some(id) = unvisited.pop() {
        let name = image.relation_name(id).ok_or(ViewRejection::Changed)?;
        let mut dependents = image.dependents(id);
        let mut is_removed = true;
        if image.views.get(id).is_some() {
            plan.views.insert(Dependent::View(name.to_owned()));
        } else if image.materialized_view(name).is_some() {
            plan.views.insert(Dependent::Materialized(name.to_owned()));
            let errors = image.topic(&format!("{name}{ERRORS_SUFFIX}")).map(|topic| topic.id);
            plan.ids.extend(errors);
            dependents.extend(errors.into_iter().flat_map(|id| image.dependents(id)));
        } else if request.deletes_tables && image.is_created_table(id) {
            plan.deleted.insert(name.to_owned());
            // A writer would create the topic again, without its declaration.
            let writers = image.statements.iter().filter(|(_, it)| it.uses.writes.contains(name));
            let writers = writers.filter(|(_, it)| it.phase != Phase::Dropping);
            dependents.extend(writers.map(|(name, it)| Dependent::of_statement(name, it)));
        } else {
            plan.undeclared.insert(name.to_owned());
            is_removed = false;
        }
        plan.ids.extend(is_removed.then_some(id));
        for by in dependents {
            let dependent = match &by {
                // It has a copy of the declaration.
                Dependent::Pipeline(_) if !is_removed => continue,
                Dependent::Pipeline(_) => None,
                Dependent::View(name) => image.views.named(name).map(|(id, _)| id),
                Dependent::Materialized(name) => image.topic(name).map(|topic| topic.id),
            };
            let Some(id) = dependent.filter(|it| request.cascades || reached.contains(it)) else {
                return Err(ViewRejection::Needed { relation: name.to_owned(), by });
            };
            unvisited.extend(reached.insert(id).then_some(id));
        }
    }
    Ok(plan)
}

/// Drops what the `authorized` plan lists, unless the request would now drop anything else. Another `CASCADE`
/// may have dropped some of the dependents meanwhile. The keeper then deletes the state of the materialized
/// views.
pub fn drop(
    image: &MetadataImage,
    (request, authorized): (&DropRequest, &DropPlan),
    config: &BrokerConfig,
) -> Vec<Decision<()>> {
    let plan = match plan_drop(image, request) {
        Ok(plan) if !plan.is_rest_of(authorized) => {
            return vec![Err(ViewRejection::Changed.into())];
        }
        Ok(plan) if !plan.deleted.is_empty() && !config.delete_topic_enable => {
            return vec![Err(ControlError::DeletionDisabled)];
        }
        Ok(plan) => plan,
        Err(rejection) => return vec![Err(rejection.into())],
    };
    let (plain, topics): (BTreeSet<_>, BTreeSet<_>) =
        plan.ids.iter().partition(|id| image.views.get(**id).is_some());
    let materialized = plan.views.iter().filter(|it| matches!(it, Dependent::Materialized(_)));
    let materialized = materialized.map(|it| it.name().to_owned()).collect();
    let dropped = DroppedViews { plain, materialized, revision: image.applied };
    let deleted = topics.into_iter().map(|id| MetadataRecord::TopicDeleted { id });
    let records = [MetadataRecord::ViewsDropped(dropped)].into_iter().chain(deleted);
    records.map(|record| Ok((Some(record), ()))).collect()
}

#[cfg(test)]
mod tests;
