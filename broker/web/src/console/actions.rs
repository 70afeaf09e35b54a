//! The changes that a user can apply from the page: what findings recommend, and little else.
//!
//! The page first shows what an action will change, and then sends it again, confirmed. An action needs the
//! rights that the same change needs from a Kafka client, and is logged.

use axum::Json;
use serde::Deserialize;
use serde_json::{Value, json};
use vltava_findings::action::Action;
use vltava_findings::text::{bytes, count, duration, name, plural};
use vltava_metadata::decide::ControlError;
use vltava_metadata::decide::configs::{ConfigChange, ConfigOperation, ConfigTarget};
use vltava_metadata::security::{Operation, Resource, TopicKey};
use vltava_node::access::Access;
use vltava_node::access::set_offset::SetOffset;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{NodeId, Offset, PartitionIndex};

use super::context::RequestContext;
use super::error::ApiError;
use crate::collect::queries;
use crate::collect::topics::deleted_immediately;

/// The setting that lists the nodes that hold no partitions.
const DRAINED: &str = "cluster.drain.nodes";

/// The body of `POST /console/api/act`.
#[derive(Debug, Deserialize)]
pub(super) struct ActionRequest {
    action: Action,
    /// The preview that the user has confirmed; none to get the preview.
    confirmed: Option<Vec<String>>,
}

/// Responds with what an action changes, one sentence each. Applies it if the user has confirmed it.
pub(super) async fn act(
    cx: RequestContext,
    Json(ActionRequest { action, confirmed }): Json<ActionRequest>,
) -> Result<Json<Value>, ApiError> {
    cx.check_action(&action)?;
    let changes = preview(&cx, &action).await?;
    if let Some(confirmed) = &confirmed {
        // A group keeps consuming while its operator reads the preview.
        if matches!(action, Action::SetOffset { .. }) && *confirmed != changes {
            let error = "The group's offset has changed since the preview, so nothing was applied. Try again.";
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
    let (metadata, config) = (access.metadata(), access.config());
    let Ok(image) = metadata.image(Operation::AlterConfigs, Resource::Cluster) else {
        return Vec::new();
    };
    let effective = config.effective(&image.layers(access.node_id(), &config.settings));
    effective.map(|config| config.drained_nodes().into_iter().collect()).unwrap_or_default()
}

/// What an action will change.
async fn preview(cx: &RequestContext, action: &Action) -> Result<Vec<String>, ApiError> {
    match action {
        Action::SetOffset { group, topic, partition, offset } => {
            preview_offset(cx, group, (topic, *partition), *offset).await
        }
        Action::SetRetention { topic, retention_ms } => {
            preview_retention(cx, topic, *retention_ms).await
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
            Ok(vec![format!("{} {effect}.", name(pipeline))])
        }
        Action::DrainNode { node } => preview_drain(cx.access(), NodeId(*node)),
        Action::UndrainNode { node } => Ok(vec![format!("Node {node} gets partitions again.")]),
    }
}

async fn preview_offset(
    cx: &RequestContext,
    group: &str,
    (topic, partition): (&str, i32),
    offset: i64,
) -> Result<Vec<String>, ApiError> {
    let target = format!("partition {partition} of {}", name(topic));
    let known = cx.access().topic(Operation::Read, topic).and_then(|topic| topic.image());
    if !known.is_ok_and(|known| known.partition(PartitionIndex(partition)).is_some()) {
        return Err(ApiError::NotFound(format!("There is no {target}.")));
    }
    let report = cx.collector.group_report(group).await;
    let report = report.map_err(|code| ApiError::of_group(group, code))?;
    let committed = report.offsets.iter().find(|it| it.topic == topic && it.partition == partition);
    let end = committed.and_then(|it| it.end_offset);
    if offset < 0 || end.is_some_and(|end| offset > end) {
        return Err(ApiError::NotFound(format!("There is no offset {offset} in {target}.")));
    }
    let before = committed.map(|it| it.offset);
    let from = before.map_or(String::new(), |it| format!(" instead of {}", count(it)));
    let mut changes =
        vec![format!("{} continues at offset {} of {target}{from}.", name(group), count(offset))];
    let moved = before.map_or(0, |before| offset.saturating_sub(before));
    if moved > 0 {
        changes.push(format!("It skips {}.", plural(moved, "record")));
    } else if moved < 0 {
        changes.push(format!("It reads {} again.", plural(-moved, "record")));
    }
    if !report.members.is_empty() {
        let members = plural(report.members.len() as i64, "member");
        changes.push(format!("Its {members} will rebalance once."));
    }
    Ok(changes)
}

async fn preview_retention(
    cx: &RequestContext,
    topic: &str,
    retention_ms: i64,
) -> Result<Vec<String>, ApiError> {
    let config = cx.access().topic(Operation::AlterConfigs, topic).and_then(|topic| topic.config());
    let current_ms = config.map_err(|_| ApiError::missing("topic", topic))?.retention_ms;
    let how_long =
        |ms: i64| if ms < 0 { "forever".to_owned() } else { format!("for {}", duration(ms)) };
    let mut changes = vec![format!(
        "{} keeps records {}. Now, it keeps them {}.",
        name(topic),
        how_long(retention_ms),
        how_long(current_ms)
    )];
    if retention_ms < 0 {
        return Ok(changes);
    }
    let query = queries::Topic { name: topic.to_owned(), retention_ms: Some(retention_ms) };
    let responses = cx.collector.query_all(query).await;
    let deleted = deleted_immediately(&responses.parts, cx.access().clock().now().0);
    if deleted.records > 0 {
        let (records, size) = (plural(deleted.records, "record"), bytes(deleted.bytes));
        changes.push(format!("Retention deletes {records} ({size}) at once."));
    }
    let may_describe =
        cx.access().metadata().may(Operation::Describe, Resource::Topic(TopicKey::Name(topic)));
    if !responses.unresponsive.is_empty() || !may_describe {
        changes.push("It may delete more, which cannot be seen from here.".to_owned());
    }
    for (group, records) in &deleted.unread {
        changes.push(format!("{} has not read {} of them.", name(group), count(*records)));
    }
    Ok(changes)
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

/// Why an action was not applied.
#[derive(Debug, thiserror::Error)]
enum ApplyError {
    #[error(transparent)]
    Metadata(#[from] ControlError),
    #[error("the group belongs to a running pipeline, which must be paused first")]
    PipelineRunning,
    #[error("the coordinator of the group did not confirm the offset ({0})")]
    Coordinator(ErrorCode),
}

async fn apply(access: &Access, action: &Action) -> Result<(), ApplyError> {
    let (target, key, operation) = match action {
        Action::SetOffset { group, topic, partition, offset } => {
            let (partition, offset) = (PartitionIndex(*partition), Offset(*offset));
            let request =
                SetOffset { group: group.clone(), topic: topic.clone(), partition, offset };
            return access.set_offset(request).await.map_err(|code| match code {
                ErrorCode::UnknownMemberId => ApplyError::PipelineRunning,
                code => ApplyError::Coordinator(code),
            });
        }
        Action::PausePipeline { pipeline } => return Ok(access.pause_pipeline(pipeline).await?),
        Action::ResumePipeline { pipeline } => return Ok(access.resume_pipeline(pipeline).await?),
        Action::SetRetention { topic, retention_ms } => {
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
    Ok(results.into_iter().collect::<Result<(), _>>()?)
}
