//! Creates and deletes topics, and adds partitions.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use serde::Deserialize;
use vltava_findings::text::{bytes, count, list, name, plural, sentence};
use vltava_metadata::decide::{ControlError, CreatedTopic, MorePartitions, NewTopic, TopicRef};
use vltava_metadata::image::{TopicImage, TopicKind};
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::shell::option;

use super::page::Report;
use crate::console::change::{Change, Effect, Preview};
use crate::console::context::RequestContext;
use crate::console::error::ApiError;

/// `create-topic`. The broker's defaults apply to what is omitted.
#[derive(Debug, Deserialize)]
pub(super) struct CreateTopic {
    name: String,
    partitions: Option<i32>,
    replication_factor: Option<i32>,
    #[serde(default)]
    settings: BTreeMap<String, String>,
}

/// `add-partitions`.
#[derive(Debug, Deserialize)]
pub(super) struct AddPartitions {
    topic: String,
    /// The new total.
    partitions: i32,
}

/// `delete-topic`.
#[derive(Debug, Deserialize)]
pub(super) struct DeleteTopic {
    topic: String,
}

impl CreateTopic {
    async fn run(
        &self,
        cx: &RequestContext,
        validate_only: bool,
    ) -> Result<CreatedTopic, ApiError> {
        let configs = self.settings.iter().map(|(key, value)| (key.clone(), Some(value.clone())));
        let topic = NewTopic {
            name: self.name.clone(),
            partitions: self.partitions.unwrap_or(-1),
            replication_factor: self.replication_factor.unwrap_or(-1),
            assignments: Vec::new(),
            configs: configs.collect(),
        };
        only(cx.access().clone().create_topics(vec![topic], validate_only).await)
    }
}

impl Change for CreateTopic {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        let numbers =
            [("partitions", self.partitions), ("replication_factor", self.replication_factor)];
        if let Some((field, _)) = numbers.iter().find(|(_, it)| it.is_some_and(|it| it < 1)) {
            return Err(ApiError::field(*field, "This must be at least 1."));
        }
        let CreatedTopic { partitions, replication_factor, config, .. } =
            self.run(cx, true).await?;
        let layout = format!(
            "{}, {} of each",
            plural(partitions, "partition"),
            plural(replication_factor, "replica")
        );
        let mut effects = vec![Effect::added(format!("Topic {}", name(&self.name)), layout)];
        let mut command = format!(
            "topic create --partitions {partitions} --replication-factor {replication_factor}"
        );
        for (key, value) in &config {
            effects.push(Effect::added(name(key), value));
            write!(command, " {}", option("config", &format!("{key}={value}")))
                .expect("a string takes everything");
        }
        let warning = match replication_factor {
            1 if cx.access().metadata().brokers().len() > 1 => {
                Some("With one replica, the topic's records are lost if one disk fails.")
            }
            2 => Some("With two replicas, the topic rejects writes while either is down."),
            _ => None,
        };
        Ok(Preview {
            effects,
            warnings: warning.map(str::to_owned).into_iter().collect(),
            command: cx.commands().about(&command, &self.name),
            confirm_name: None,
        })
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        cx.admit_mutation(self.run(cx, true).await?.partitions as usize).await?;
        self.run(cx, false).await.map(drop)
    }
}

impl AddPartitions {
    async fn run(&self, cx: &RequestContext, validate_only: bool) -> Result<(), ApiError> {
        let topic = self.topic.clone();
        let count = self.partitions;
        let more = MorePartitions { topic, count, ..MorePartitions::default() };
        only(cx.access().clone().create_partitions(vec![more], validate_only).await)
    }
}

impl Change for AddPartitions {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        let current = changeable(cx, Operation::Alter, &self.topic)?.partitions.len();
        self.run(cx, true).await?;
        let subject = format!("Partitions of topic {}", name(&self.topic));
        let mut warnings = vec![
            "Partitions cannot be removed again.".to_owned(),
            "Keys move to other partitions, so new records can overtake unprocessed ones with the same key."
                .to_owned(),
        ];
        let mut pipelines = cx.cluster().await.0.pipelines();
        pipelines.retain(|pipeline| pipeline.reads.contains(&self.topic));
        if !pipelines.is_empty() {
            let names = list(&pipelines.iter().map(|it| &it.name).collect::<Vec<_>>());
            warnings.push(format!(
                "Pipelines that keep state by key may stop. The topic is read by {names}."
            ));
        }
        let command = format!("topic alter --partitions {}", self.partitions);
        Ok(Preview {
            effects: vec![Effect::changed(
                subject,
                current.to_string(),
                self.partitions.to_string(),
            )],
            warnings,
            command: cx.commands().about(&command, &self.topic),
            confirm_name: Some(self.topic.clone()),
        })
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        let current = changeable(cx, Operation::Alter, &self.topic)?.partitions.len();
        cx.admit_mutation((self.partitions as usize).saturating_sub(current)).await?;
        self.run(cx, false).await
    }

    fn topics(&self) -> Vec<&str> {
        vec![self.topic.as_str()]
    }
}

impl Change for DeleteTopic {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        let topic = changeable(cx, Operation::Delete, &self.topic)?;
        if !cx.access().config().delete_topic_enable {
            return Err(ControlError::DeletionDisabled.into());
        }
        // With its id, a confirmation does not apply to a new topic of this name.
        let before = format!("{}, id {}", plural(topic.partitions.len(), "partition"), topic.id);
        Ok(Preview {
            effects: vec![Effect::removed(format!("Topic {}", name(&self.topic)), before)],
            warnings: losses(cx, &topic).await,
            command: cx.commands().about("topic delete", &self.topic),
            confirm_name: Some(self.topic.clone()),
        })
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        let topic = changeable(cx, Operation::Delete, &self.topic)?;
        cx.admit_mutation(topic.partitions.len()).await?;
        only(cx.access().clone().delete_topics(vec![TopicRef::Id(topic.id)]).await).map(drop)
    }
}

/// What is lost with a topic, and who uses it, as far as the user may see them.
async fn losses(cx: &RequestContext, topic: &TopicImage) -> Vec<String> {
    let (report, (cluster, _)) = tokio::join!(Report::collect(cx, &topic.name), cx.cluster());
    let is_complete = report.totals.led == topic.partitions.len();
    let mut warnings = vec![format!(
        "{}{} ({}) will be deleted. This cannot be undone.",
        if is_complete { "" } else { "At least " },
        plural(report.totals.records, "record"),
        bytes(report.totals.bytes)
    )];
    if let size @ 1.. = report.remote_bytes() {
        warnings.push(format!("Its {} in the object store will be deleted too.", bytes(size)));
    }
    if !is_complete || !report.unanswered.is_empty() {
        warnings.push(
            "Some nodes did not respond, so the topic may have more records, readers and writers."
                .to_owned(),
        );
    }
    if let Some(most) = report.readers.iter().max_by_key(|reader| reader.lag_records)
        && most.lag_records > 0
    {
        let group = name(&most.group);
        let unread = count(most.lag_records);
        warnings.push(format!("Group {group} has not read {unread} of them."));
    }
    let is_topic = |name: &String| **name == *topic.name;
    let mut pipelines = cluster.pipelines();
    pipelines.retain(|it| it.reads.iter().chain(&it.writes).any(is_topic));
    let writers = cluster.clients().into_iter().filter(|it| it.writes.iter().any(is_topic));
    let users: [(&str, Vec<String>); 3] = [
        ("Groups that read it", report.readers.into_iter().map(|it| it.group).collect()),
        ("Pipelines that use it", pipelines.into_iter().map(|it| it.name).collect()),
        ("Clients that write to it", writers.map(|it| it.client_id).collect()),
    ];
    let users = users.iter().filter(|(_, names)| !names.is_empty());
    warnings.extend(users.map(|(kind, names)| format!("{kind}: {}.", list(names))));
    if report.more_readers > 0 {
        warnings.push(format!("It also has {}.", plural(report.more_readers, "further reader")));
    }
    warnings
}

/// A topic that the user may change in this way.
fn changeable(
    cx: &RequestContext,
    operation: Operation,
    topic: &str,
) -> Result<Arc<TopicImage>, ApiError> {
    cx.require(operation, Resource::Topic(topic.into()))?;
    let image = cx.access().metadata().visible_topic(topic).cloned();
    let image = image.ok_or_else(|| ApiError::missing("topic", topic))?;
    if image.kind() != TopicKind::Data {
        return Err(ApiError::Conflict(format!("Topic {} is internal.", name(topic))));
    }
    Ok(image)
}

/// The result for the only topic of a request. An error names the field that has caused it.
fn only<T>(mut results: Vec<Result<T, ControlError>>) -> Result<T, ApiError> {
    use ControlError as E;
    results.pop().expect("each topic has a result").map_err(|error| {
        let field = match error {
            E::Name(..) | E::Collides { .. } | E::Exists(_) | E::Reserved => "name",
            E::Partitions(_)
            | E::TooManyPartitions(_)
            | E::TooManyAdded
            | E::HasPartitions(_)
            | E::Fewer { .. }
            | E::RegistryPartitions => "partitions",
            E::ReplicationFactor(_) | E::TooFewBrokers { .. } => "replication_factor",
            E::Config(_) | E::ConfigTooLarge(_) => "settings",
            _ => return error.into(),
        };
        ApiError::field(field, sentence(&error.to_string()))
    })
}
