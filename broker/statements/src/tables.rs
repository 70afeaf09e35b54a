//! `CREATE TABLE`.
//!
//! A declaration is a setting of its topic, so this command has the permissions and the audit events of
//! creating or configuring that topic. Two commands at once can give one name to two topics. New statements
//! then reject that name.

use vltava_access::statements::MissingPermission;
use vltava_metadata::ClusterVersion;
use vltava_metadata::config::topic::{ROWS, ROWS_TABLE, TABLE};
use vltava_metadata::decide::views::ViewRejection;
use vltava_metadata::decide::{ControlError, NewTopic};
use vltava_metadata::security::Operation;
use vltava_metadata::security::acl::ResourceType;
use vltava_metadata::views::Dependent;
use vltava_sql::ast::CreateTable;
use vltava_sql::{Declaration, SECOND_DIALECT, Span, SqlError, SqlState};

use super::SqlAccess;
use super::rejections::{StatementError, view_error};

impl SqlAccess<'_> {
    /// Declares a table, and creates its topic if that is missing. Returns sentences for the user, or `None`
    /// if `IF NOT EXISTS` has found the table.
    pub async fn create_table(
        self,
        create: &CreateTable,
    ) -> Result<Option<Vec<String>>, StatementError> {
        let table = Declaration::in_dialect(create, &self.sql_catalog())
            .map_err(StatementError::Invalid)?;
        let (Declaration { name, topic, .. }, span) = (&table, create.name.span);
        let invalid = |message: String, help: &str| {
            Err(StatementError::Invalid(SqlError::new(span, message, help)))
        };
        let image = self.newest_image().await?;
        if image.version < ClusterVersion::V6 {
            let help = "upgrade all nodes, and run `vltava cluster finalize`";
            return invalid("CREATE TABLE needs cluster version 6".to_owned(), help);
        }
        if topic.starts_with("__")
            || self.metadata().visible_topic(topic).is_some_and(|it| it.kind().is_internal())
        {
            return invalid(
                format!("{topic} is the name of an internal topic"),
                "choose another topic",
            );
        }
        if let Some(view) = [name, topic].into_iter().find(|it| self.kind_of_view(it).is_some()) {
            let is_skipped = create.if_not_exists && view == name;
            let taken = view_error(&ViewRejection::ViewName(view.clone()), span);
            return if is_skipped { Ok(None) } else { Err(taken) };
        }
        let called = self.topics_called(name);
        if create.if_not_exists && called.iter().any(|it| it.config.contains_key(TABLE)) {
            return Ok(None);
        }
        for (name, all) in [(name, called), (topic, self.topics_called(topic))] {
            if let Some(other) = all.iter().find(|it| it.name.as_str() != topic) {
                let message = format!("{name} already means the topic {}", other.name);
                return invalid(message, "choose another name");
            }
        }
        if self.check_table_name(topic, &table.to_string()).is_err() {
            let permission =
                MissingPermission::new(Operation::AlterConfigs, ResourceType::Topic, name);
            return Err(self.denied(&permission, span));
        }
        let Some(existing) = self.topics_called(topic).pop() else {
            self.create_topic_of(&table, span).await?;
            return Ok(Some(vec![format!(
                "Created the topic {topic}, with cleanup.policy=compact."
            )]));
        };
        if existing.config.contains_key(TABLE) && !create.or_replace {
            let message = format!("the topic {topic} has a declaration already");
            let error = SqlError::new(span, message, "write CREATE OR REPLACE TABLE");
            return Err(StatementError::Invalid(error.with_state(SqlState::DuplicateTable)));
        }
        self.change_declaration(topic, Some(&table), span).await?;
        let mut notes = Vec::new();
        if existing.config.get("cleanup.policy").is_none_or(|it| it != "compact")
            && existing.config.get("retention.ms").is_none_or(|it| it != "-1")
        {
            notes.push(format!(
                "Retention may delete the rows that have not changed: give the topic {topic} the setting \
                 cleanup.policy=compact."
            ));
        }
        let is_reader = |name: &String| {
            self.metadata()
                .visible_statement(name)
                .is_some_and(|it| !it.uses.is_view && it.uses.reads.contains_key(topic))
        };
        if image.statements.keys().any(is_reader) {
            notes.push(
                "Existing pipelines read the topic as before, until they are replaced.".to_owned(),
            );
        }
        Ok(Some(notes))
    }

    async fn create_topic_of(self, table: &Declaration, span: Span) -> Result<(), StatementError> {
        let text = table.to_string();
        let configs = [("cleanup.policy", "compact"), (ROWS, ROWS_TABLE), (TABLE, &text)];
        let topic = NewTopic {
            name: table.topic.clone(),
            partitions: -1,
            replication_factor: -1,
            assignments: Vec::new(),
            configs: configs.map(|(key, value)| (key.to_owned(), Some(value.to_owned()))).into(),
        };
        let created = if self.dialect() > SECOND_DIALECT {
            self.create_table_topic(topic).await
        } else {
            self.0.clone().create_topics(vec![topic], false).await.remove(0).map(drop)
        };
        created.map_err(|it| self.topic_error(&it, Operation::Create, &table.topic, span))
    }

    /// Sets or removes the declaration of a topic.
    pub(super) async fn change_declaration(
        self,
        topic: &str,
        table: Option<&Declaration>,
        span: Span,
    ) -> Result<(), StatementError> {
        let help = |_: &Dependent| "drop that view first; until then, columns can only be added at the end";
        self.0.declare_table(topic, table).await.map_err(|error| match error {
            ControlError::View(_) => self.rejected_for_dependent(error, span, help),
            _ => self.topic_error(&error, Operation::AlterConfigs, topic, span),
        })
    }

    fn topic_error(
        self,
        error: &ControlError,
        needs: Operation,
        topic: &str,
        span: Span,
    ) -> StatementError {
        match error {
            ControlError::Denied(_) => {
                self.denied(&MissingPermission::new(needs, ResourceType::Topic, topic), span)
            }
            ControlError::View(rejection) => view_error(rejection, span),
            ControlError::Log(_) | ControlError::Follow(_) => {
                StatementError::Failed(error.to_string())
            }
            _ => StatementError::Invalid(SqlError::new(
                span,
                format!(
                    "cannot declare the topic {topic}: {}",
                    error.to_string().trim_end_matches('.')
                ),
                "name another one in the option topic",
            )),
        }
    }
}
