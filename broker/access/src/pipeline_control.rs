//! Pauses and resumes pipelines, and executes the commands that need their program on a node that has it.
//!
//! Each command needs a permission on the group with the pipeline's name. A command that deletes state is
//! audited by the node that has received it. A pause is a change of settings, and is audited as that.

use serde::{Deserialize, Serialize};
use serde_json::json;
use vltava_base::tasks::spawn_blocking;
use vltava_metadata::audit::Outcome;
use vltava_metadata::config::resource::{PAUSED, ResourceKind};
use vltava_metadata::decide::configs::{ConfigChange, ConfigOperation, ConfigTarget};
use vltava_metadata::decide::{ControlError, TopicRef};
use vltava_metadata::security::acl::ResourceType;
use vltava_metadata::security::rejections::shortened;
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::statements::{base_name, namespace_of};
use vltava_node::peers::messages::ResumePipeline;
use vltava_protocol::ids::Timestamp;
use vltava_streams::{FinishError, Pipeline, PipelineStatus};

pub use self::error::{ErrorKind, PipelineError};
pub use self::forward::{PipelineRequest, PipelineResponse};
pub use self::stores::StoreQuery;
use self::stores::query_store;
use self::waits::{
    CHANGE_WAIT, await_start, describe_elsewhere, wait_for_pause, wait_for_reset, wait_for_resume,
};
use super::statements::MissingPermission;
use super::visible::{hide_in_status, sees_pipeline_topic};
use super::{Access, Action};
use crate::Node;

mod error;
mod forward;
mod stores;
mod waits;

/// What a caller asks of a pipeline.
#[derive(Debug, Serialize, Deserialize)]
pub enum Command {
    /// Draws its topology.
    Explain(Format),
    /// Reads one key of a state store, or a range of keys.
    Query { store: String, key: Option<String>, query: StoreQuery },
    /// Deletes the store of this name: see [`Pipeline::forget`].
    Forget(String),
    /// Fails the event with this id: see [`Pipeline::skip`].
    Skip(String),
    /// Pauses it on all nodes.
    Pause,
    /// Resumes it on all nodes.
    Resume,
    /// Deletes its state. If no node has the pipeline, this deletes its internal topics.
    Reset { start: Option<Timestamp> },
    /// Ends a backfill: see [`Pipeline::finish`].
    Finish { until: Option<Timestamp> },
}

/// How a topology is drawn.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    #[default]
    Text,
    Mermaid,
    Json,
}

/// The result of a successful command, as far as the caller may see it.
#[derive(Debug)]
pub enum Reply {
    /// The status on one node after a change.
    Changed(Box<PipelineStatus>),
    /// The status on one node while tasks still work on [`Command::Finish`], which should be repeated.
    Unfinished(Box<PipelineStatus>),
    /// The topology in the requested format.
    Explanation(String),
    /// A page of a state store, as JSON text.
    Rows(String),
    /// The names of the deleted internal topics.
    Deleted(Vec<String>),
}

pub type PipelineResult = Result<Reply, PipelineError>;

impl Access {
    /// Executes a command here, or on the first other node that has the pipeline. [`ErrorKind`] lists the
    /// errors. If the future is dropped, the command may still take effect, or only a part of it.
    pub async fn control_pipeline(&self, name: &str, command: Command) -> PipelineResult {
        let (action, details) = match &command {
            Command::Forget(store) => ("pipeline.forget", json!({ "store": store })),
            Command::Skip(id) => ("pipeline.skip", json!({ "event": id })),
            Command::Reset { start } => ("pipeline.reset", json!({ "start": start })),
            Command::Finish { until } => ("pipeline.finish", json!({ "until": until })),
            Command::Explain(_) | Command::Query { .. } | Command::Pause | Command::Resume => {
                authorize(self, name, &command)?;
                return route(self, name, command).await;
            }
        };
        let change = self.begin(|| Action::new(action, "pipeline", name).with(details));
        let checked = authorize(&change, name, &command);
        let result = match checked.and_then(|()| check_not_view(self, name, &command)) {
            Ok(()) => route(self, name, command).await,
            Err(error) => Err(error),
        };
        let kind = result.as_ref().err().map(|error| error.kind);
        let outcome = match kind {
            None => Outcome::Ok,
            Some(ErrorKind::Denied) => Outcome::Denied,
            Some(ErrorKind::Unavailable) => Outcome::Unknown,
            Some(_) => Outcome::Failed,
        };
        change.finish_as(outcome, kind.map(|kind| (kind as u16).to_string()).as_deref());
        result
    }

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
    /// permission to skip its events.
    pub async fn restart_pipeline(&self, name: &str) -> Result<(), ControlError> {
        self.check(Operation::Delete, Resource::Group(name)).map_err(ControlError::Denied)?;
        self.restart_tasks(name).await;
        Ok(())
    }

    async fn restart_tasks(&self, name: &str) {
        let node = &*self.node;
        node.pipelines.resume(name);
        let image = node.controller.image();
        let request = ResumePipeline { pipeline: name.to_owned() };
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

/// Checks the permission that a command needs on the pipeline's group.
fn authorize(access: &Access, name: &str, command: &Command) -> Result<(), PipelineError> {
    let operation = match command {
        Command::Explain(_) => Operation::Describe,
        Command::Query { .. } => Operation::Read,
        Command::Pause | Command::Resume => Operation::AlterConfigs,
        Command::Reset { .. } | Command::Finish { .. } | Command::Forget(_) | Command::Skip(_) => {
            Operation::Delete
        }
    };
    access.check(operation, Resource::Group(name)).map_err(|_| {
        ErrorKind::Denied.because(missing_permission(operation, ResourceType::Group, name))
    })
}

/// Rejects the commands after which a materialized view would differ from its query.
fn check_not_view(access: &Access, name: &str, command: &Command) -> Result<(), PipelineError> {
    let is_view =
        access.node.metadata.image().statements.get(name).is_some_and(|it| it.uses.is_view);
    if is_view
        && matches!(command, Command::Reset { .. } | Command::Finish { .. } | Command::Forget(_))
    {
        return Err(ErrorKind::Conflict.because(not_for_view(name)));
    }
    Ok(())
}

/// Why the materialized view with this name cannot be reset or finished, or forget a store.
pub fn not_for_view(name: &str) -> String {
    format!(
        "{name} is a materialized view, and would no longer equal its query: to compute it again, run its \
         statement as `CREATE OR REPLACE MATERIALIZED VIEW`"
    )
}

fn missing_permission(operation: Operation, kind: ResourceType, name: &str) -> String {
    let permission = MissingPermission::new(operation, kind, &shortened(name));
    format!("not authorized: this needs the permission {permission}")
}

/// Finds the node for an authorized command, and executes it there.
async fn route(access: &Access, name: &str, command: Command) -> PipelineResult {
    let node = &*access.node;
    await_start(node, name).await;
    if let Some(pipeline) = node.pipelines.get(name) {
        return execute(access, &pipeline, command).await;
    }
    let others = describe_elsewhere(node, name).await;
    let has_it = others.iter().find(|(_, state)| state.as_ref().is_some_and(|it| it.is_known));
    if let Some(&(other, _)) = has_it {
        return forward::send(access, other, name, command).await;
    }
    if node.metadata.image().statements.contains_key(name) {
        return execute_without_tasks(access, name, command).await;
    }
    let silent = others.iter().filter(|(_, state)| state.is_none());
    let unanswered: Vec<_> = silent.map(|(other, _)| other.0).collect();
    match command {
        Command::Reset { .. } => remove(node, name, &unanswered).await,
        _ => Err(PipelineError::missing(name, &unanswered)),
    }
}

/// Executes an authorized command for a pipeline of this node.
async fn execute(access: &Access, pipeline: &Pipeline, command: Command) -> PipelineResult {
    let handle = pipeline.clone();
    match command {
        Command::Explain(format) => return explain(pipeline, access, format),
        Command::Query { store, key, query } => {
            let access = access.clone();
            let read = move || query_store(&handle, &access, &store, key.as_deref(), &query);
            return spawn_blocking(read).await?;
        }
        Command::Forget(store) => spawn_blocking(move || handle.forget(&store)).await??,
        Command::Skip(id) => spawn_blocking(move || handle.skip(&id)).await??,
        Command::Pause => wait_for_pause(&access.node, access, pipeline).await?,
        Command::Resume => wait_for_resume(access, pipeline).await?,
        Command::Reset { start } => wait_for_reset(&access.node, pipeline, start).await?,
        Command::Finish { until } => {
            match spawn_blocking(move || handle.finish(until, CHANGE_WAIT)).await? {
                Ok(()) => {}
                Err(FinishError::TimedOut) => {
                    return Ok(Reply::Unfinished(Box::new(visible(pipeline.status(), access))));
                }
                Err(error) => return Err(ErrorKind::Conflict.because(error)),
            }
        }
    }
    Ok(Reply::Changed(Box::new(visible(pipeline.status(), access))))
}

/// Executes an authorized command for a SQL pipeline that has no tasks on any node.
async fn execute_without_tasks(access: &Access, name: &str, command: Command) -> PipelineResult {
    let status = || match access.node.pipelines.statuses(Some(name)).pop() {
        Some(status) => Ok(visible(status, access)),
        None => Err(PipelineError::missing(name, &[])),
    };
    match command {
        Command::Pause => access.pause_pipeline(name).await?,
        Command::Resume => access.resume_pipeline(name).await?,
        _ => {
            let PipelineStatus { state, reason, .. } = status()?;
            let reason = reason.map_or_default(|reason| format!(": {reason}"));
            return Err(ErrorKind::Conflict.because(format!("{name} is {state}{reason}")));
        }
    }
    await_start(&access.node, name).await;
    Ok(Reply::Changed(Box::new(status()?)))
}

fn visible(mut status: PipelineStatus, access: &Access) -> PipelineStatus {
    hide_in_status(&mut status, access);
    status
}

fn explain(pipeline: &Pipeline, access: &Access, format: Format) -> PipelineResult {
    let mut topics = pipeline.status().nodes.into_iter().filter_map(|node| node.topic);
    if !topics.all(|topic| sees_pipeline_topic(&topic, &access.metadata())) {
        let message = "this page needs permission to describe the pipeline's topics";
        return Err(ErrorKind::Denied.because(message));
    }
    let explanation = pipeline.explain();
    Ok(Reply::Explanation(match format {
        Format::Text => explanation.to_string(),
        Format::Mermaid => explanation.to_mermaid(),
        Format::Json => explanation.to_json(),
    }))
}

/// Deletes the internal topics of a pipeline that does not run on any node, because it was
/// rejected or no longer exists.
async fn remove(node: &Node, name: &str, unanswered: &[i32]) -> PipelineResult {
    let image = node.metadata.image();
    // The topics of a rebuild have outlived its name: its pipeline has taken them over.
    let is_own = |topic: &&str| namespace_of(topic) == Some(name) && base_name(name) == name;
    let topics: Vec<_> =
        image.topics().map(|topic| &*topic.name).filter(is_own).map(ToOwned::to_owned).collect();
    if topics.is_empty() {
        return Err(PipelineError::missing(name, unanswered));
    }
    let deleted = topics.iter().cloned().map(TopicRef::Name).collect();
    let deleted = node.controller.delete_topics(deleted).await;
    match deleted.into_iter().find_map(Result::err) {
        Some(error) => Err(error.into()),
        None => Ok(Reply::Deleted(topics)),
    }
}
