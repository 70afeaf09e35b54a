//! The changes that a user can apply from the page: what findings recommend, and little else.
//!
//! The page first shows what an action will change, and then sends it again, confirmed. An action needs the
//! rights that the same change needs from a Kafka client, and is logged.

use axum::Json;
use serde::Deserialize;
use serde_json::{Value, json};
use vltava_findings::action::Action;
use vltava_findings::text::{duration, excerpt, plural};
use vltava_metadata::decide::ControlError;
use vltava_metadata::decide::configs::{ConfigChange, ConfigOperation, ConfigTarget};
use vltava_metadata::security::{Operation, Resource};
use vltava_node::access::Access;
use vltava_protocol::ids::NodeId;

use super::context::{RequestContext, resource_of};
use super::error::ApiError;
use crate::collect::queries;

/// The setting that lists the nodes that hold no partitions.
const DRAINED: &str = "cluster.drain.nodes";

/// The body of `POST /console/api/act`.
#[derive(Debug, Deserialize)]
pub(super) struct ActionRequest {
    action: Action,
    /// The preview that the user has confirmed; none to get the preview.
    confirmed: Option<Vec<String>>,
}

/// Responds with what an action changes, one sentence each. Applies it if the user has confirmed these.
pub(super) async fn act(
    cx: RequestContext,
    Json(ActionRequest { action, confirmed }): Json<ActionRequest>,
) -> Result<Json<Value>, ApiError> {
    // Only a check is logged and audited. The next line refuses.
    let _ = cx.access().metadata().check(Operation::AlterConfigs, resource_of(&action));
    cx.check_action(&action)?;
    let changes = preview(&cx, &action).await?;
    if let Some(confirmed) = &confirmed {
        if *confirmed != changes {
            let error =
                "The cluster has changed since this preview. Nothing was applied: open it again.";
            return Err(ApiError::Conflict(error.to_owned()));
        }
        let by = &cx.access().caller().principal;
        if let Err(error) = apply(cx.access(), &action).await {
            tracing::warn!(%by, ?action, %error, "cannot apply a change from the console");
            return Err(ApiError::Conflict(format!("The change failed: {error}.")));
        }
        tracing::info!(%by, changes = changes.join(" "), "applied a change from the console");
    }
    Ok(Json(json!({ "changes": changes, "done": confirmed.is_some() })))
}

/// The action that drains a node, or ends that if it is drained; none if the user may not apply it.
pub(super) fn drain_action(cx: &RequestContext, node: i32) -> Option<Action> {
    cx.check_action(&Action::DrainNode { node }).ok()?;
    let is_drained = drained_nodes(cx.access()).contains(&NodeId(node));
    Some(if is_drained { Action::UndrainNode { node } } else { Action::DrainNode { node } })
}

/// The nodes whose partitions move away. Needs the right to drain nodes.
fn drained_nodes(access: &Access) -> Vec<NodeId> {
    if access.cluster(Operation::AlterConfigs).is_err() {
        return Vec::new();
    }
    access.live_config().drained_nodes().into_iter().collect()
}

/// What an action will change.
async fn preview(cx: &RequestContext, action: &Action) -> Result<Vec<String>, ApiError> {
    match action {
        Action::ExtendRetention { topic, retention_ms } => {
            preview_retention(cx, topic, *retention_ms)
        }
        Action::PausePipeline { pipeline } | Action::ResumePipeline { pipeline } => {
            let parts = cx.collector.query_all(queries::Stats).await.parts;
            if parts.iter().flat_map(|part| &part.pipelines).all(|it| it.name != *pipeline) {
                return Err(ApiError::missing("pipeline", pipeline));
            }
            let effect = if matches!(action, Action::PausePipeline { .. }) {
                "commits what it has processed, and pauses on all nodes"
            } else {
                "continues where it stopped, on all nodes"
            };
            Ok(vec![format!("{} {effect}.", excerpt(pipeline))])
        }
        Action::DrainNode { node } => preview_drain(cx.access(), NodeId(*node)),
        Action::UndrainNode { node } => Ok(vec![format!("Node {node} gets partitions again.")]),
    }
}

/// Refuses a shorter time: somebody may have raised it since the finding was shown.
fn preview_retention(
    cx: &RequestContext,
    topic: &str,
    retention_ms: i64,
) -> Result<Vec<String>, ApiError> {
    let config = cx.access().topic(Operation::AlterConfigs, topic).and_then(|topic| topic.config());
    let current_ms = config.map_err(|_| ApiError::missing("topic", topic))?.retention_ms;
    let current =
        if current_ms < 0 { "forever".to_owned() } else { format!("for {}", duration(current_ms)) };
    let shown = excerpt(topic);
    if current_ms < 0 || retention_ms < current_ms {
        let error =
            format!("{shown} keeps records {current} already. A shorter time would delete some.");
        return Err(ApiError::Conflict(error));
    }
    Ok(vec![format!(
        "{shown} keeps records for {}. Now, it keeps them {current}.",
        duration(retention_ms)
    )])
}

/// Makes the same checks as `vltava cluster drain`.
fn preview_drain(access: &Access, node: NodeId) -> Result<Vec<String>, ApiError> {
    let metadata = access.metadata();
    let image = metadata.image(Operation::AlterConfigs, Resource::Cluster).ok();
    let Some(image) = image.filter(|image| image.brokers.contains_key(&node)) else {
        return Err(ApiError::NotFound(format!("There is no node {node}.")));
    };
    let drained = drained_nodes(access);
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
    let mut changes = vec![format!(
        "Node {node} moves {} to other nodes, and gets no new ones. It stays in the cluster.",
        plural(here.len() as i64, "replica")
    )];
    if shrinking > 0 {
        changes.push(format!(
            "Only {} can hold partitions, so {} will have one replica fewer.",
            plural(others as i64, "other node"),
            plural(shrinking as i64, "partition")
        ));
    }
    Ok(changes)
}

async fn apply(access: &Access, action: &Action) -> Result<(), ControlError> {
    let (target, key, operation) = match action {
        Action::PausePipeline { pipeline } => return access.pause_pipeline(pipeline).await,
        Action::ResumePipeline { pipeline } => return access.resume_pipeline(pipeline).await,
        Action::ExtendRetention { topic, retention_ms } => {
            let operation = ConfigOperation::Set(retention_ms.to_string());
            (ConfigTarget::Topic(topic.clone()), "retention.ms", operation)
        }
        Action::DrainNode { node } => {
            (ConfigTarget::Broker(None), DRAINED, ConfigOperation::Append(node.to_string()))
        }
        Action::UndrainNode { node } => {
            (ConfigTarget::Broker(None), DRAINED, ConfigOperation::Subtract(node.to_string()))
        }
    };
    let change =
        ConfigChange { target, replaces: false, operations: vec![(key.to_owned(), operation)] };
    let results = access.clone().alter_configs(vec![change], false).await;
    results.into_iter().collect()
}
