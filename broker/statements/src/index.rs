//! `CREATE INDEX` and `DROP INDEX`, which change the settings of the table's topic.

use vltava_access::statements::MissingPermission;
use vltava_base::tasks::spawn_blocking;
use vltava_metadata::config::topic::{INDEX, INDEX_COLUMNS, INDEX_KEY};
use vltava_metadata::decide::configs::{ConfigChange, ConfigOperation, ConfigTarget};
use vltava_metadata::security::acl::ResourceType;
use vltava_metadata::security::{Operation, Resource};
use vltava_sql::{Plan, Span};

use super::SqlAccess;
use super::binding::bind_stored;
use super::catalog::SqlCatalog;
use super::rejections::{StatementError, rejected};
use super::system;

impl SqlAccess<'_> {
    /// Waits until this node knows all declarations and indexes that exist now.
    pub async fn await_declarations(self) -> Result<(), StatementError> {
        self.newest_image().await.map(drop)
    }

    /// Fails unless the caller may create and drop the index of a topic.
    pub fn check_index_change(self, topic: &str, span: Span) -> Result<(), StatementError> {
        if self.metadata().check(Operation::AlterConfigs, Resource::Topic(topic.into())).is_ok() {
            return Ok(());
        }
        Err(self.denied(
            &MissingPermission::new(Operation::AlterConfigs, ResourceType::Topic, topic),
            span,
        ))
    }

    /// Inspects the plan of the pipeline that writes a topic, if the caller may see its statement.
    pub async fn inspect_writer<T: Send + 'static>(
        self,
        topic: &str,
        inspect: fn(&Plan) -> Option<T>,
    ) -> Option<T> {
        let image = self.node().metadata.image();
        let writers: Vec<_> =
            image.statements.values().filter(|it| it.uses.writes.contains(topic)).collect();
        // Several pipelines can write different columns to one stream.
        let is_only = writers.len() == 1;
        let writer =
            writers.into_iter().find(|it| is_only || it.uses.table.as_deref() == Some(topic));
        let writer = writer.filter(|it| self.metadata().sees_text(it))?.clone();
        let catalog = SqlCatalog::of_stored(system(self.node()), &writer).await.ok()?;
        let target = Some(topic.to_owned());
        let inspected = spawn_blocking(move || {
            inspect(&bind_stored(&catalog, &writer).ok().filter(|it| it.writes.topic == target)?)
        });
        inspected.await.ok()?
    }

    /// Gives a topic an index. `columns` make up its keys, if they are known.
    pub async fn create_index(
        self,
        topic: &str,
        columns: &[String],
        span: Span,
    ) -> Result<(), StatementError> {
        let operations = vec![
            (INDEX.to_owned(), ConfigOperation::Set(INDEX_KEY.to_owned())),
            (INDEX_COLUMNS.to_owned(), ConfigOperation::Set(columns.join(","))),
        ];
        self.change_index(topic, operations, span).await
    }

    /// Removes the index of a topic.
    pub async fn drop_index(self, topic: &str, span: Span) -> Result<(), StatementError> {
        let operations =
            [INDEX, INDEX_COLUMNS].map(|name| (name.to_owned(), ConfigOperation::Delete));
        self.change_index(topic, operations.into(), span).await
    }

    async fn change_index(
        self,
        topic: &str,
        operations: Vec<(String, ConfigOperation)>,
        span: Span,
    ) -> Result<(), StatementError> {
        self.check_index_change(topic, span)?;
        let change = ConfigChange {
            target: ConfigTarget::Topic(topic.to_owned()),
            replaces: false,
            operations,
        };
        let changed = self.0.clone().alter_configs(vec![change], false).await.remove(0);
        changed.map_err(|error| rejected(error, span))
    }
}
