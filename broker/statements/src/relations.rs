//! What a name means in a command for tables or views, and the errors of those commands.

use std::sync::Arc;

use vltava_access::statements::MissingPermission;
use vltava_metadata::MetadataImage;
use vltava_metadata::config::topic::TABLE;
use vltava_metadata::decide::ControlError;
use vltava_metadata::decide::views::ViewRejection;
use vltava_metadata::image::TopicImage;
use vltava_metadata::security::acl::ResourceType;
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::statements::Statement;
use vltava_metadata::views::{Dependent, RelationId, View};
use vltava_sql::ast::{Name, ObjectKind};
use vltava_sql::{Span, SqlError, SqlState, ViewDefinition, view_statement};

use super::SqlAccess;
use super::rejections::{StatementError, invalid, rejected};

/// A relation that the caller may see.
pub(super) enum Relation {
    View(RelationId, Arc<View>),
    Materialized(RelationId, Arc<Statement>),
    /// It need not be declared.
    Table(Arc<TopicImage>),
}

impl Relation {
    pub(super) fn kind(&self) -> ObjectKind {
        match self {
            Self::View(..) => ObjectKind::View,
            Self::Materialized(..) => ObjectKind::MaterializedView,
            Self::Table(_) => ObjectKind::Table,
        }
    }
}

impl SqlAccess<'_> {
    /// The metadata with all changes that were made before this call, on any node.
    pub async fn newest_image(self) -> Result<Arc<MetadataImage>, StatementError> {
        let image = self.node().controller.newest_image().await;
        image.map_err(|error| StatementError::Failed(error.to_string()))
    }

    /// Whether the caller may know that a view or a topic with this name exists.
    pub(super) fn sees(self, name: &str) -> bool {
        self.metadata().may(Operation::Describe, Resource::Topic(name.into()))
    }

    /// The kind of the view with this name, if there is one that the caller may see.
    pub fn kind_of_view(self, name: &str) -> Option<ObjectKind> {
        self.find_view(&self.node().metadata.image(), name).map(|view| view.kind())
    }

    fn find_view(self, image: &MetadataImage, name: &str) -> Option<Relation> {
        let plain = image.views.named(name).map(|(id, view)| Relation::View(id, view.clone()));
        let materialized = image.materialized_view(name).zip(image.topic(name));
        let materialized =
            materialized.map(|(it, topic)| Relation::Materialized(topic.id, it.clone()));
        plain.or(materialized).filter(|_| self.sees(name))
    }

    /// Finds a view, or a topic by its own or its declared name. A declared topic comes before another one.
    pub(super) fn find_relation(
        self,
        image: &MetadataImage,
        Name { text, span }: &Name,
    ) -> Result<Option<Relation>, StatementError> {
        if let Some(view) = self.find_view(image, text) {
            return Ok(Some(view));
        }
        let (mut declared, mut others): (Vec<_>, Vec<_>) =
            self.topics_called(text).into_iter().partition(|it| it.config.contains_key(TABLE));
        if declared.len() > 1 {
            let message = format!("several topics are declared as {text}");
            return Err(invalid(
                SqlState::UndefinedTable,
                *span,
                message,
                "write the name of the topic",
            ));
        }
        Ok(declared.pop().or_else(|| others.pop()).map(Relation::Table))
    }

    /// The statement that defines a table or a view.
    pub async fn show_create(
        self,
        kind: ObjectKind,
        name: &Name,
    ) -> Result<String, StatementError> {
        let image = self.newest_image().await?;
        let found = self.find_relation(&image, name)?;
        let text = match found.ok_or_else(|| self.missing(Operation::Describe, kind, name))? {
            other if other.kind() != kind => {
                return Err(wrong_kind(name, other.kind(), kind, "SHOW CREATE"));
            }
            Relation::Table(topic) => {
                let text = topic.config.get(TABLE).cloned();
                return text.ok_or_else(|| self.missing(Operation::Describe, kind, name));
            }
            Relation::Materialized(_, statement) => {
                self.metadata().sees_text(&statement).then(|| statement.text.clone())
            }
            Relation::View(_, view) => self.sees_definition(&image, &view).then(|| {
                view_statement(&view.name, &view.definition.aliases, &view.definition.text)
            }),
        };
        text.ok_or_else(|| {
            let message =
                format!("not authorized: {} reads something that you may not see", name.text);
            StatementError::Denied(SqlError::new(name.span, message, "ask its owner"))
        })
    }

    /// The definition of a plain or a materialized view, if `SHOW CREATE` would show it to the caller.
    pub(super) fn definition(self, name: &str) -> Option<ViewDefinition> {
        let image = self.node().metadata.image();
        let name_of = |id: RelationId| image.relation_name(id).map(str::to_owned);
        if let Some((_, view)) = image.views.named(name) {
            return self.sees_definition(&image, view).then(|| ViewDefinition {
                text: view.definition.text.clone(),
                inputs: view.inputs.values().copied().filter_map(name_of).collect(),
            });
        }
        let metadata = self.metadata();
        let Statement { text, uses, .. } = &**metadata.visible_statement(name)?;
        // Its inputs include those of its plain views, which count only if its own text names them too.
        let is_direct = |input: &String| {
            !uses.views.values().any(|view| view.inputs.values().any(|it| it == input))
                || text
                    .split(|it: char| !it.is_alphanumeric() && !"_-".contains(it))
                    .any(|it| it == input)
        };
        let topics = uses.reads.keys().filter(|it| is_direct(it)).cloned();
        let views =
            uses.views.iter().filter(|it| is_direct(it.0)).filter_map(|it| name_of(it.1.id));
        Some(ViewDefinition { text: text.clone(), inputs: topics.chain(views).collect() })
    }

    /// Whether the caller may see the text of a plain view. The rule is that for a statement.
    fn sees_definition(self, image: &MetadataImage, view: &View) -> bool {
        view.owner == self.caller().principal.to_string()
            || self.metadata().may(Operation::Describe, Resource::Cluster)
            || view
                .inputs
                .values()
                .all(|id| image.relation_name(*id).is_some_and(|it| self.sees(it)))
    }

    /// Checks a permission on a topic, or on the name of a view.
    pub(super) fn require_on(
        self,
        operation: Operation,
        name: &str,
        span: Span,
    ) -> Result<(), StatementError> {
        let metadata = self.metadata();
        let resource = match operation {
            Operation::Create if metadata.may(operation, Resource::Cluster) => Resource::Cluster,
            _ => Resource::Topic(name.into()),
        };
        metadata.check(operation, resource).map_err(|_| {
            self.denied(&MissingPermission::new(operation, ResourceType::Topic, name), span)
        })
    }

    /// The error for a relation that does not exist, or is hidden from a caller who lacks this permission.
    pub(super) fn missing(self, needs: Operation, kind: ObjectKind, name: &Name) -> StatementError {
        let Name { text, span } = name;
        if !self.sees(text) {
            self.metadata().report_if_denied(needs, Resource::Topic(text.as_str().into()));
        }
        let (message, help) = match kind {
            ObjectKind::Table => (
                format!("no table {text} is declared"),
                "SHOW TOPICS lists the tables; `vltava topic delete` deletes any other topic",
            ),
            _ => (format!("there is no {} {text}", kind.words()), "SHOW TOPICS lists the views"),
        };
        invalid(SqlState::UndefinedTable, *span, message, help)
    }

    /// Like [`rejected`], but names a dependent that the caller may see. `help` advises on that one.
    pub(super) fn rejected_for_dependent(
        self,
        error: ControlError,
        span: Span,
        help: impl FnOnce(&Dependent) -> &'static str,
    ) -> StatementError {
        let ControlError::View(ViewRejection::Needed { relation, by }) = &error else {
            return rejected(error, span);
        };
        let is_visible = match by {
            Dependent::Pipeline(name) => {
                let metadata = self.metadata();
                metadata.may(Operation::Describe, Resource::Group(name))
                    && !metadata.hides_statement(name)
            }
            view => self.sees(view.name()),
        };
        let dependent = if is_visible {
            format!("the {} {}", by.kind(), by.name())
        } else {
            format!("a {} that you may not see", by.kind())
        };
        let relation = if self.sees(relation) { relation } else { "a view that would be dropped" };
        let message = format!("{dependent} depends on {relation}");
        invalid(SqlState::DependentObjectsStillExist, span, message, help(by))
    }
}

/// The error for a command on a relation of another kind.
pub(super) fn wrong_kind(
    name: &Name,
    found: ObjectKind,
    written: ObjectKind,
    command: &str,
) -> StatementError {
    let message = format!("{} is a {}, not a {}", name.text, found.words(), written.words());
    let help = format!("write {command} {}", found.words().to_uppercase());
    invalid(SqlState::WrongObjectType, name.span, message, help)
}
