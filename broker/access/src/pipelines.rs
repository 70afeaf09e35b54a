//! Pauses and resumes pipelines on all nodes. Both need the right to alter the configuration of the group
//! with the pipeline's name.

use vltava_metadata::config::resource::{PAUSED, ResourceKind};
use vltava_metadata::decide::ControlError;
use vltava_metadata::decide::configs::{ConfigChange, ConfigOperation, ConfigTarget};
use vltava_metadata::security::{Operation, Resource};
use vltava_node::peers::messages::ResumePipeline;

use super::Access;

impl Access {
    /// Pauses a pipeline, also after restarts. Does not wait until its tasks have paused.
    pub async fn pause_pipeline(&self, name: &str) -> Result<(), ControlError> {
        self.alter_paused(name, ConfigOperation::Set("true".to_owned())).await
    }

    /// Resumes a paused pipeline, and restarts its stopped tasks on all nodes that are up.
    pub async fn resume_pipeline(&self, name: &str) -> Result<(), ControlError> {
        self.alter_paused(name, ConfigOperation::Delete).await?;
        self.restart_tasks(name).await;
        Ok(())
    }

    /// Restarts the stopped tasks of a pipeline on all nodes that are up, unless it is paused. Needs the
    /// right to skip its events.
    pub async fn restart_pipeline(&self, name: &str) -> Result<(), ControlError> {
        self.check(Operation::Delete, Resource::Group(name)).map_err(ControlError::Denied)?;
        self.restart_tasks(name).await;
        Ok(())
    }

    async fn restart_tasks(&self, name: &str) {
        let node = &*self.node;
        node.pipelines.resume(name);
        let (image, request) =
            (node.controller.image(), ResumePipeline { pipeline: name.to_owned() });
        for &other in image.brokers.keys() {
            if other != node.node_id && node.peers.is_alive(other) {
                // If the request is lost, the tasks there stay stopped, and are reported as such.
                let _ = node.peers.ask(other, &request).await;
            }
        }
    }

    async fn alter_paused(
        &self,
        name: &str,
        operation: ConfigOperation,
    ) -> Result<(), ControlError> {
        let change = ConfigChange {
            target: ConfigTarget::Resource(ResourceKind::Group, name.to_owned()),
            replaces: false,
            operations: vec![(PAUSED.to_owned(), operation)],
        };
        self.clone().alter_configs(vec![change], false).await.into_iter().collect()
    }
}
