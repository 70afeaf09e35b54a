//! The views of an image, the topics that SQL owns, and what depends on them.

use std::collections::BTreeSet;
use std::sync::Arc;

use vltava_protocol::ids::TopicId;

use super::{Contradiction, MetadataImage};
use crate::ClusterVersion;
use crate::records::MetadataRecord;
use crate::statements::{self, Phase, Statement, base_name};
use crate::views::{Dependent, DroppedViews, ERRORS_SUFFIX, RelationId, View, ViewCopy};

impl MetadataImage {
    /// The statement of the materialized view with this name.
    pub fn materialized_view(&self, name: &str) -> Option<&Arc<Statement>> {
        self.statements.get(name).filter(|it| {
            it.uses.is_view && it.phase != Phase::Dropping && it.uses.table.as_deref() == Some(name)
        })
    }

    /// The name of the materialized view whose rows or errors are in this topic.
    pub fn view_owning<'t>(&self, topic: &'t str) -> Option<&'t str> {
        let name = topic.strip_suffix(ERRORS_SUFFIX).unwrap_or(topic);
        self.materialized_view(name).map(|_| name)
    }

    /// Whether `CREATE TABLE` of dialect 3 has created a topic, which has had a declaration ever since.
    pub fn is_created_table(&self, id: TopicId) -> bool {
        self.created_tables.contains(&id)
    }

    /// Whether a pipeline that has written this table was dropped, and the table has kept its declaration, or
    /// the lack of one, ever since. Another pipeline may write it by now. Since cluster version 7.
    pub fn is_orphaned_table(&self, id: TopicId) -> bool {
        self.orphaned_tables.contains(&id)
    }

    /// The current name of a plain view or of a topic.
    pub fn relation_name(&self, id: RelationId) -> Option<&str> {
        let view = self.views.get(id).map(|view| view.name.as_str());
        view.or_else(|| Some(self.topic_by_id(id)?.name.as_str()))
    }

    /// A plain view as a statement would store it now. `None` if it or one of its inputs does not exist.
    pub fn copy_of_view(&self, id: RelationId) -> Option<ViewCopy> {
        let view = self.views.get(id)?;
        let inputs = view.inputs.iter().map(|(written, input)| {
            Some((written.clone(), self.relation_name(*input)?.to_owned()))
        });
        let inputs = inputs.collect::<Option<_>>()?;
        Some(ViewCopy { id, definition: view.definition.clone(), inputs })
    }

    /// The views and the pipelines that name a relation, or have a copy of it.
    pub fn dependents(&self, id: RelationId) -> BTreeSet<Dependent> {
        let topic = self.topic_by_id(id).map(|topic| topic.name.as_str());
        let needs = |statement: &Statement| match topic {
            Some(topic) => statement.uses.reads.contains_key(topic),
            None => statement.uses.views.values().any(|copy| copy.id == id),
        };
        let statements =
            self.statements.iter().filter(|(_, it)| it.phase != Phase::Dropping && needs(it));
        let views = self.views.all().filter(|(_, it)| it.inputs.values().any(|input| *input == id));
        let views = views.map(|(_, view)| Dependent::View(view.name.clone()));
        views.chain(statements.map(|(name, it)| Dependent::of_statement(name, it))).collect()
    }

    /// The records of a snapshot. They must follow those of the topics.
    pub(crate) fn relation_records(&self) -> impl Iterator<Item = MetadataRecord> {
        let tables = self.created_tables.iter().map(|id| MetadataRecord::TableCreated { id: *id });
        let orphans =
            self.orphaned_tables.iter().map(|id| MetadataRecord::TableOrphaned { id: *id });
        tables.chain(orphans).chain(
            self.views
                .all()
                .map(|(id, view)| MetadataRecord::View { id, state: Box::new(View::clone(view)) }),
        )
    }

    /// Adds, changes or removes a statement. A removed pipeline leaves an orphaned table.
    pub(super) fn set_statement(&mut self, name: String, state: Option<Statement>) {
        let is_drop =
            state.is_none() && base_name(&name) == name && self.version >= ClusterVersion::V7;
        let dropped = self.statements.get(&name).filter(|it| is_drop && !it.uses.is_view);
        if let Some(id) = dropped.and_then(|it| Some(self.topic(it.uses.table.as_ref()?)?.id)) {
            Arc::make_mut(&mut self.orphaned_tables).insert(id);
        }
        statements::apply(&mut self.statements, name, state);
    }

    pub(super) fn set_orphaned_table(&mut self, id: TopicId) -> Result<(), Contradiction> {
        self.topic_by_id(id).ok_or(Contradiction::NoTopic(id))?;
        Arc::make_mut(&mut self.orphaned_tables).insert(id);
        Ok(())
    }

    pub(super) fn forget_orphaned_table(&mut self, id: TopicId) {
        if self.is_orphaned_table(id) {
            Arc::make_mut(&mut self.orphaned_tables).remove(&id);
        }
    }

    /// Adds or changes a plain view. An unchanged one keeps its `Arc`, so that it does not look changed.
    pub(super) fn set_view(&mut self, id: RelationId, view: View) -> Result<(), Contradiction> {
        if self.views.named(&view.name).is_some_and(|(other, _)| other != id) {
            return Err(Contradiction::ViewExists(view.name));
        }
        if self.views.get(id).is_none_or(|known| **known != view) {
            Arc::make_mut(&mut self.views).insert(id, view);
        }
        Ok(())
    }

    pub(super) fn drop_views(&mut self, dropped: &DroppedViews) {
        for id in &dropped.plain {
            Arc::make_mut(&mut self.views).remove(*id);
        }
        dropped.stop(&mut self.statements);
    }

    pub(super) fn set_created_table(&mut self, id: TopicId) -> Result<(), Contradiction> {
        self.topic_by_id(id).ok_or(Contradiction::NoTopic(id))?;
        Arc::make_mut(&mut self.created_tables).insert(id);
        Ok(())
    }

    /// A topic that has lost its declaration is never deleted by SQL, whoever declares it later.
    pub(super) fn forget_created_table(&mut self, id: TopicId) {
        if self.is_created_table(id) {
            Arc::make_mut(&mut self.created_tables).remove(&id);
        }
    }
}
