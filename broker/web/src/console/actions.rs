//! What a visitor can do from the page: what findings recommend, and little else.
//!
//! The page first shows what an action will change, and then sends it again, confirmed. An action needs the
//! rights that the same change needs from a Kafka client, and is logged.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::json;
use tokio::runtime::Handle;
use vltava_coordinator::group::request::{ByTopic, OffsetCommitRequest, OffsetToCommit};
use vltava_coordinator::group::{GroupRequest, GroupResponse};
use vltava_findings::action::Action;
use vltava_findings::rules;
use vltava_findings::text::{bytes, count, duration, name, plural};
use vltava_metadata::decide::configs::{ConfigChange, ConfigOperation, ConfigTarget};
use vltava_metadata::security::{Operation, Resource, TopicKey};
use vltava_node::access::Metadata;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicName};

use super::Console;
use super::api::{explain, is_guarded};
use super::queries::{self, ConsoleQuery, SetOffset};
use super::topics::gone_at_once;
use super::visitor::Visitor;
use crate::admin::pipelines::set_paused;

/// The key with the nodes that hold no partitions.
const DRAINED: &str = "cluster.drain.nodes";

/// Whether the caller has the rights that an action needs.
pub(super) fn is_allowed(action: &Action, metadata: &Metadata<'_>) -> bool {
    let may_alter = |resource| metadata.may(Operation::AlterConfigs, resource);
    match action {
        Action::SetOffset { group, topic, .. } => {
            metadata.may(Operation::Read, Resource::Group(group))
                && metadata.may(Operation::Read, Resource::Topic(TopicKey::Name(topic)))
        }
        Action::SetRetention { topic, .. } => may_alter(Resource::Topic(TopicKey::Name(topic))),
        Action::PausePipeline { pipeline } | Action::ResumePipeline { pipeline } => {
            may_alter(Resource::Group(pipeline))
        }
        Action::DrainNode { .. } | Action::UndrainNode { .. } => may_alter(Resource::Cluster),
    }
}

impl Console {
    /// Removes the actions that the caller may not do.
    pub(super) fn allow_actions(&self, steps: &mut [rules::Step]) {
        let is_open = is_guarded(self);
        let metadata = self.access.metadata();
        for step in steps {
            step.action =
                step.action.take().filter(|action| is_open && is_allowed(action, &metadata));
        }
    }
}

/// `POST /console/api/act`.
#[derive(Debug, Deserialize)]
pub(super) struct Asked {
    action: Action,
    /// What the visitor has seen and confirmed.
    confirmed: Option<Vec<String>>,
}

/// Responds with what changes, one sentence each. Does it if the visitor has confirmed just that.
pub(super) async fn act(
    Visitor(console): Visitor,
    Json(Asked { action, confirmed }): Json<Asked>,
) -> Response {
    let refused =
        |status: StatusCode, error: &str| (status, Json(json!({ "error": error }))).into_response();
    if !is_guarded(&console) {
        return refused(StatusCode::FORBIDDEN, "Changes need a login, or a listener on 127.0.0.1.");
    }
    if !is_allowed(&action, &console.access.metadata()) {
        return refused(StatusCode::FORBIDDEN, "You do not have the right to do this.");
    }
    let changes = match preview(&console, &action).await {
        Ok(changes) => changes,
        Err(error) => return refused(StatusCode::NOT_FOUND, &error),
    };
    let is_done = confirmed.is_some();
    if let Some(seen) = confirmed {
        // A group goes on while its operator reads.
        if matches!(action, Action::SetOffset { .. }) && seen != changes {
            let error = "The group has moved meanwhile, so nothing was changed. Look again.";
            return refused(StatusCode::CONFLICT, error);
        }
        let by = &console.access.caller().principal;
        if let Err(error) = carry_out(&console, &action).await {
            tracing::warn!(%by, ?action, error, "an action from the console failed");
            return refused(StatusCode::CONFLICT, &error);
        }
        tracing::info!(%by, changes = changes.join(" "), "changed from the console");
    }
    Json(json!({ "changes": changes, "done": is_done })).into_response()
}

/// What an action will change. Errors: a sentence about what does not exist.
async fn preview(console: &Arc<Console>, action: &Action) -> Result<Vec<String>, String> {
    match action {
        Action::SetOffset { group, topic, partition, offset } => {
            preview_offset(console, group, (topic, *partition), *offset).await
        }
        Action::SetRetention { topic, retention_ms } => {
            preview_retention(console, topic, *retention_ms).await
        }
        Action::PausePipeline { pipeline } | Action::ResumePipeline { pipeline } => {
            let parts = console.ask(queries::Figures).await.parts;
            let shown = name(pipeline);
            if parts.iter().flat_map(|part| &part.pipelines).all(|it| it.name != *pipeline) {
                return Err(format!("The pipeline {shown} does not exist."));
            }
            let is_pause = matches!(action, Action::PausePipeline { .. });
            let does = if is_pause {
                "commits what it has processed, and pauses on all nodes"
            } else {
                "continues where it stopped, on all nodes"
            };
            Ok(vec![format!("{shown} {does}.")])
        }
        Action::DrainNode { node } => preview_drain(console, NodeId(*node)),
        Action::UndrainNode { node } => Ok(vec![format!("Node {node} gets partitions again.")]),
    }
}

async fn preview_offset(
    console: &Arc<Console>,
    group: &str,
    (topic, partition): (&str, i32),
    offset: i64,
) -> Result<Vec<String>, String> {
    let place = format!("partition {partition} of {}", name(topic));
    let known = console.access.metadata().topic(Operation::Read, topic).map(Arc::clone);
    if !known.is_ok_and(|known| known.partition(PartitionIndex(partition)).is_some()) {
        return Err(format!("There is no {place}."));
    }
    let report = explain(console, group).await;
    let report = report.map_err(|code| format!("{}: {code}", name(group)))?;
    let mut committed = report.offsets.iter();
    let committed = committed.find(|it| it.topic == topic && it.partition == partition);
    let end = committed.and_then(|it| it.end_offset);
    if offset < 0 || end.is_some_and(|end| offset > end) {
        return Err(format!("There is no offset {offset} in {place}."));
    }
    let before = committed.map(|it| it.offset);
    let from = before.map_or(String::new(), |it| format!(" instead of {}", count(it)));
    let mut changes =
        vec![format!("{} continues at offset {} of {place}{from}.", name(group), count(offset))];
    let moved = before.map_or(0, |before| offset.saturating_sub(before));
    if moved > 0 {
        changes.push(format!("It skips {}.", plural(moved, "record")));
    } else if moved < 0 {
        changes.push(format!("It reads {} again.", plural(-moved, "record")));
    }
    if !report.members.is_empty() {
        let members = plural(report.members.len() as i64, "member");
        changes.push(format!("Its {members} rebalance once."));
    }
    Ok(changes)
}

async fn preview_retention(
    console: &Arc<Console>,
    topic: &str,
    retention_ms: i64,
) -> Result<Vec<String>, String> {
    let (image, shown) = (console.node.follower.image(), name(topic));
    let known = image.topic(topic).ok_or_else(|| format!("{shown} does not exist."))?;
    let now_ms = console.node.partitions.effective(&image, known).retention_ms;
    let long =
        |ms: i64| if ms < 0 { "for ever".to_owned() } else { format!("for {}", duration(ms)) };
    let mut changes = vec![format!(
        "{shown} keeps records {}. Now, it keeps them {}.",
        long(retention_ms),
        long(now_ms)
    )];
    if retention_ms < 0 {
        return Ok(changes);
    }
    let query = queries::Topic { name: topic.to_owned(), retention_ms: Some(retention_ms) };
    let answers = console.ask(query).await;
    let gone = gone_at_once(&answers.parts, console.node.clock.now().0);
    if gone.records > 0 {
        let (records, size) = (plural(gone.records, "record"), bytes(gone.bytes));
        changes.push(format!("Retention deletes {records} ({size}) at once."));
    }
    let metadata = console.access.metadata();
    if !answers.unresponsive.is_empty()
        || !metadata.may(Operation::Describe, Resource::Topic(TopicKey::Name(topic)))
    {
        changes.push("It may delete more, which cannot be seen from here.".to_owned());
    }
    let may_see = |group: &str| metadata.may(Operation::Describe, Resource::Group(group));
    changes.extend(unread(&gone.unread, may_see));
    Ok(changes)
}

/// The same checks as in `vltava cluster drain`.
fn preview_drain(console: &Console, node: NodeId) -> Result<Vec<String>, String> {
    let image = console.node.follower.image();
    if !image.brokers.contains_key(&node) {
        return Err(format!("There is no node {node}."));
    }
    let others = image.brokers.keys().filter(|it| **it != node && !console.is_drained(**it));
    let others = others.count();
    if others == 0 {
        return Err(format!("No other node can hold the partitions of node {node}."));
    }
    let partitions = image.topics().flat_map(|topic| topic.partitions.iter());
    let here: Vec<_> =
        partitions.filter(|it| it.replicas.iter().any(|(_, host)| *host == node)).collect();
    let fewer = here.iter().filter(|it| it.target.len() > others).count();
    let mut changes = vec![format!(
        "Node {node} gives up {}, and gets no new ones. It stays in the cluster.",
        plural(here.len() as i64, "replica")
    )];
    if fewer > 0 {
        changes.push(format!(
            "Only {} can hold partitions, so {} will have a replica less.",
            plural(others as i64, "other node"),
            plural(fewer as i64, "partition")
        ));
    }
    Ok(changes)
}

/// Who would miss records that are deleted.
fn unread(unread: &BTreeMap<String, i64>, may_see: impl Fn(&str) -> bool) -> Vec<String> {
    let missed = |(group, records): (&String, &i64)| {
        format!("{} has not read {} of them.", name(group), count(*records))
    };
    unread.iter().filter(|(group, _)| may_see(group)).map(missed).collect()
}

async fn carry_out(console: &Arc<Console>, action: &Action) -> Result<(), String> {
    let configure = async |target, key: &str, operation| {
        let operations = vec![(key.to_owned(), operation)];
        let change = ConfigChange { target, replaces: false, operations };
        let done = console.access.clone().alter_configs(vec![change], false).await;
        done.into_iter().collect::<Result<(), _>>().map_err(|error| error.to_string())
    };
    match action {
        Action::SetOffset { group, topic, partition, offset } => {
            let (group, topic) = (group.clone(), topic.clone());
            let query = SetOffset { group, topic, partition: *partition, offset: *offset };
            let answers = console.ask(query).await.parts;
            let not_here = ErrorCode::NotCoordinator.code();
            let outcome =
                answers.into_iter().find(|it| *it != Err(not_here)).unwrap_or(Err(not_here));
            outcome.map_err(|code| {
                let code = ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError);
                format!("The offset was not changed: {code}")
            })
        }
        Action::SetRetention { topic, retention_ms } => {
            let value = ConfigOperation::Set(retention_ms.to_string());
            configure(ConfigTarget::Topic(topic.clone()), "retention.ms", value).await
        }
        Action::PausePipeline { pipeline } => set_paused(&console.node, pipeline, true).await,
        Action::ResumePipeline { pipeline } => set_paused(&console.node, pipeline, false).await,
        Action::DrainNode { node } => {
            let value = ConfigOperation::Append(node.to_string());
            configure(ConfigTarget::Broker(None), DRAINED, value).await
        }
        Action::UndrainNode { node } => {
            let value = ConfigOperation::Subtract(node.to_string());
            configure(ConfigTarget::Broker(None), DRAINED, value).await
        }
    }
}

impl Console {
    /// Whether partitions move away from this node.
    pub(super) fn is_drained(&self, node: NodeId) -> bool {
        let (image, config) = (self.node.follower.image(), &self.node.config);
        let layers = image.layers(config.flags.node_id, &config.settings);
        config.effective(&layers).is_ok_and(|config| config.drained_nodes().contains(&node))
    }
}

/// Only the coordinator of the group does it.
impl ConsoleQuery for SetOffset {
    fn look_up(&self, console: &Console, _: &Weak<()>) -> Result<(), i16> {
        let commit = || -> Result<(), ErrorCode> {
            let metadata = console.access.metadata();
            let topic = metadata.topic(Operation::Read, self.topic.as_str())?;
            let index = PartitionIndex(self.partition);
            topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
            let offset = OffsetToCommit {
                offset: Offset(self.offset),
                leader_epoch: LeaderEpoch::NONE,
                metadata: "".into(),
            };
            let topics = vec![ByTopic {
                name: TopicName::clone(&topic.name),
                topic_id: topic.id,
                partitions: vec![(index, offset)],
            }];
            let request = OffsetCommitRequest {
                member_id: "".into(),
                instance_id: None,
                generation: -1,
                retention_ms: None,
                knows_group_id_not_found: true,
                restarts_members: true,
                topics,
            };
            let group = console.access.group(Operation::Read, &self.group)?;
            let asked = group.submit(GroupRequest::OffsetCommit(request))?;
            match Handle::current().block_on(asked.wait())? {
                GroupResponse::OffsetCommit(topics) => {
                    let codes = topics.iter().flat_map(|topic| &topic.partitions);
                    let refused =
                        codes.map(|(_, code)| *code).find(|code| *code != ErrorCode::None);
                    refused.map_or(Ok(()), Err)
                }
                GroupResponse::Failed(code) => Err(code),
                _ => Err(ErrorCode::UnknownServerError),
            }
        };
        commit().map_err(ErrorCode::code)
    }
}
