//! The changes that findings recommend, and those of pipelines and nodes: see [`Action`].

use axum::Router;
use vltava_findings::action::Action;
use vltava_findings::text::{duration, name, plural};
use vltava_metadata::decide::configs::{ConfigChange, ConfigOperation, ConfigTarget};
use vltava_metadata::security::{Operation, Resource};
use vltava_monitor::collect::queries;
use vltava_protocol::ids::NodeId;

use super::change::{self, Change, Effect, Preview};
use super::context::{ConsoleState, RequestContext, resource_of};
use super::error::ApiError;

/// The setting that lists the nodes that hold no partitions.
const DRAINED: &str = "cluster.drain.nodes";

pub(super) fn routes() -> Router<ConsoleState> {
    Router::new().route("/changes/action", change::route::<Action>())
}

impl Change for Action {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        cx.require(Operation::AlterConfigs, resource_of(self))?;
        match self {
            Self::ExtendRetention { topic, retention_ms } => {
                preview_retention(cx, topic, *retention_ms)
            }
            Self::PausePipeline { pipeline } => {
                let after = "paused on all nodes, after a commit";
                preview_pipeline(cx, pipeline, "pipeline pause", after).await
            }
            Self::ResumePipeline { pipeline } => {
                let after = "running on all nodes, from where it stopped";
                preview_pipeline(cx, pipeline, "pipeline resume", after).await
            }
            Self::DrainNode { node } => preview_drain(cx, NodeId(*node)),
            Self::UndrainNode { node } if !is_drained(cx, NodeId(*node)) => {
                Err(ApiError::Conflict(format!("Node {node} is not drained.")))
            }
            Self::UndrainNode { node } => Ok(Preview {
                effects: vec![Effect::changed(
                    format!("Node {node}"),
                    "drained",
                    "holds partitions",
                )],
                command: cx.commands().plain(&format!("cluster undrain {node}")),
                ..Preview::default()
            }),
        }
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        let access = cx.access();
        let (target, key, operation) = match self {
            Self::PausePipeline { pipeline } => return Ok(access.pause_pipeline(pipeline).await?),
            Self::ResumePipeline { pipeline } => {
                return Ok(access.resume_pipeline(pipeline).await?);
            }
            Self::ExtendRetention { topic, retention_ms } => {
                let operation = ConfigOperation::Set(retention_ms.to_string());
                (ConfigTarget::Topic(topic.clone()), "retention.ms", operation)
            }
            Self::DrainNode { node } => {
                (ConfigTarget::Broker(None), DRAINED, ConfigOperation::Append(node.to_string()))
            }
            Self::UndrainNode { node } => {
                (ConfigTarget::Broker(None), DRAINED, ConfigOperation::Subtract(node.to_string()))
            }
        };
        let change =
            ConfigChange { target, replaces: false, operations: vec![(key.to_owned(), operation)] };
        let results = access.clone().alter_configs(vec![change], false).await;
        Ok(results.into_iter().collect::<Result<(), _>>()?)
    }

    fn topics(&self) -> Vec<&str> {
        if let Self::ExtendRetention { topic, .. } = self {
            vec![topic.as_str()]
        } else {
            Vec::new()
        }
    }
}

/// The action that drains a node, or ends that if it is drained; none if the user may not apply it.
pub(super) fn drain_action(cx: &RequestContext, node: i32) -> Option<Action> {
    if !cx.may_apply(&Action::DrainNode { node }) {
        return None;
    }
    let is_drained = is_drained(cx, NodeId(node));
    Some(if is_drained { Action::UndrainNode { node } } else { Action::DrainNode { node } })
}

fn is_drained(cx: &RequestContext, node: NodeId) -> bool {
    cx.access().live_config().drained_nodes().contains(&node)
}

async fn preview_pipeline(
    cx: &RequestContext,
    pipeline: &str,
    command: &str,
    after: &str,
) -> Result<Preview, ApiError> {
    let parts = cx.collector.query_all(queries::Stats).await.parts;
    if parts.iter().flat_map(|part| &part.pipelines).all(|it| it.name != pipeline) {
        cx.access().metadata().report_if_denied(Operation::Describe, Resource::Group(pipeline));
        return Err(ApiError::missing("pipeline", pipeline));
    }
    Ok(Preview {
        effects: vec![Effect::added(format!("Pipeline {}", name(pipeline)), after)],
        command: cx.commands().about(command, pipeline),
        ..Preview::default()
    })
}

/// Rejects a shorter time: somebody may have raised it since the finding was shown.
fn preview_retention(
    cx: &RequestContext,
    topic: &str,
    retention_ms: i64,
) -> Result<Preview, ApiError> {
    let config = cx.access().topic(Operation::AlterConfigs, topic).and_then(|topic| topic.config());
    let current_ms = config.map_err(|_| ApiError::missing("topic", topic))?.retention_ms;
    let current =
        if current_ms < 0 { "forever".to_owned() } else { format!("for {}", duration(current_ms)) };
    let shown = name(topic);
    if current_ms < 0 || retention_ms < current_ms {
        let error =
            format!("{shown} keeps records {current} already. A shorter time would delete some.");
        return Err(ApiError::Conflict(error));
    }
    let subject = format!("Retention of topic {shown}");
    let command = format!("topic alter --config retention.ms={retention_ms}");
    Ok(Preview {
        effects: vec![Effect::changed(subject, duration(current_ms), duration(retention_ms))],
        command: cx.commands().about(&command, topic),
        ..Preview::default()
    })
}

/// Makes the same checks as `vltava cluster drain`.
fn preview_drain(cx: &RequestContext, node: NodeId) -> Result<Preview, ApiError> {
    let access = cx.access();
    let metadata = access.metadata();
    let image = metadata.image(Operation::AlterConfigs, Resource::Cluster).ok();
    let Some(image) = image.filter(|image| image.brokers.contains_key(&node)) else {
        return Err(ApiError::NotFound(format!("There is no node {node}.")));
    };
    let drained = access.live_config().drained_nodes();
    let others = image.brokers.keys().filter(|it| **it != node && !drained.contains(it)).count();
    if others == 0 {
        return Err(ApiError::NotFound(format!(
            "No other node can hold the partitions of node {node}."
        )));
    }
    let partitions = image.topics().flat_map(|topic| topic.partitions.iter());
    let here: Vec<_> =
        partitions.filter(|it| it.replicas.iter().any(|(_, host)| *host == node)).collect();
    let shrinking = here.iter().filter(|it| it.target.len() > others).count();
    let mut effects = vec![Effect::changed(
        format!("Node {node}"),
        format!("holds {}", plural(here.len(), "replica")),
        "drained: holds none, and stays in the cluster",
    )];
    let mut warnings = Vec::new();
    if shrinking > 0 {
        let subject = format!("Replicas of {}", plural(shrinking, "partition"));
        effects.push(Effect::added(subject, "one fewer"));
        warnings.push(format!("Only {} can hold partitions.", plural(others, "other node")));
    }
    let command = cx.commands().plain(&format!("cluster drain {node}"));
    Ok(Preview { effects, warnings, command, confirm_name: None })
}
