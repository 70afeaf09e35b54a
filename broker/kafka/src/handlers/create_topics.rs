//! `CreateTopics` (key 19), versions 2-7.
//!
//! Each topic succeeds or fails on its own. The response is sent once the records are committed and the
//! partitions exist on this node. `validate_only` runs all checks without creating topics. From version 5,
//! the response includes the effective configuration, from version 7 the topic id. A timeout ends the wait,
//! not the creation; if the timeout is not positive, nothing is created. A name that occurs more than once in
//! the request gets one result, which comes after the others (`ControllerApis.createTopics`).
//!
//! Unlike in Kafka 4.3, two names in one request that are the same in metrics (`a.b`, `a_b`) are a collision,
//! and the second one is rejected, just as if the first one already existed.

use std::collections::HashSet;

use vltava_metadata::config::describe::topic_entries;
use vltava_metadata::config::layers::Layers;
use vltava_metadata::decide::{ControlError, CreatedTopic, NewTopic, total_partitions};
use vltava_metadata::security::{Operation, Resource, TopicKey};
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::{NodeId, PartitionIndex};
use vltava_protocol::messages::create_topics_request::CreatableTopic;
use vltava_protocol::messages::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult,
};
use vltava_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse, StrBytes};

use super::control::{message, within};
use super::mutations::{Mutations, existing_partitions, may_create};
use crate::connection::CloseCause;
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::CreateTopics, 2..=7);

pub async fn handle(
    cx: &RequestContext,
    request: CreateTopicsRequest,
) -> Result<CreateTopicsResponse, CloseCause> {
    let topics: Vec<NewTopic> = request.topics.iter().map(new_topic).collect();
    let cost = |topic: &NewTopic| if request.validate_only { 0 } else { partitions(cx, topic) };
    let (mutations, topics) = Mutations::admit(cx, topics, cost);
    let creation = cx.access.clone().create_topics(topics, request.validate_only);
    let late = || vec![Err(ControlError::TimedOut); request.topics.len()];
    let results = mutations.settle(within(request.timeout_ms, creation).await.unwrap_or_else(late));
    let metadata = cx.metadata();
    let layers = |name: &str| {
        let topic = Resource::Topic(TopicKey::Name(name));
        // The client has not asked for them, so this is no rejection for the log or the audit.
        if !metadata.may(Operation::DescribeConfigs, topic) {
            return Err(topic.denied());
        }
        let image = metadata.image(Operation::DescribeConfigs, topic)?;
        Ok(image.layers(cx.node_id(), &cx.config().settings))
    };
    let mut responses = Vec::with_capacity(results.len());
    let mut behind = Vec::new();
    let mut budget = cx.response_budget();
    let mut seen = HashSet::new();
    for (topic, result) in request.topics.iter().zip(results) {
        if let Err(error) = &result {
            cx.count(error.code());
        }
        let is_behind = matches!(result, Err(ControlError::Duplicate(_) | ControlError::Reserved));
        if !seen.insert(&topic.name) {
            continue;
        }
        let response = CreatableTopicResult::default().with_name(topic.name.clone());
        let response =
            budget.take(topic_response(response, result, layers(&topic.name), cx.api_version))?;
        if is_behind { behind.push(response) } else { responses.push(response) }
    }
    responses.append(&mut behind);
    Ok(CreateTopicsResponse::default().with_topics(responses))
}

/// How many partitions a topic would add to the cluster.
pub(super) fn partitions(cx: &RequestContext, topic: &NewTopic) -> usize {
    let metadata = cx.metadata();
    let name = topic.name.as_str();
    if !may_create(&metadata, name)
        || existing_partitions(&metadata, Operation::Describe, name.into()).is_some()
    {
        return 0;
    }
    total_partitions(std::slice::from_ref(topic), cx.config())
}

/// Converts a topic of the request for the controller. Everything is copied out of the frame.
fn new_topic(topic: &CreatableTopic) -> NewTopic {
    let assignments = topic.assignments.iter().map(|assignment| {
        let nodes = assignment.broker_ids.iter().map(|id| NodeId(id.0)).collect();
        (PartitionIndex(assignment.partition_index), nodes)
    });
    let configs = topic
        .configs
        .iter()
        .map(|config| (config.name.to_string(), config.value.as_ref().map(ToString::to_string)));
    NewTopic {
        name: topic.name.to_string(),
        partitions: topic.num_partitions,
        replication_factor: topic.replication_factor.into(),
        assignments: assignments.collect(),
        configs: configs.collect(),
    }
}

fn topic_response(
    response: CreatableTopicResult,
    result: Result<CreatedTopic, ControlError>,
    layers: Result<Layers<'_>, ErrorCode>,
    version: i16,
) -> CreatableTopicResult {
    let response = response.with_error_message(None);
    let created = match result {
        Ok(created) => created,
        Err(error) => {
            return response
                .with_error_code(error.code().code())
                .with_error_message(message(&error));
        }
    };
    if version < 5 {
        return response;
    }
    let response = response
        .with_topic_id(created.id.0)
        .with_num_partitions(created.partitions)
        .with_replication_factor(created.replication_factor);
    let layers = match layers {
        Ok(layers) => layers,
        Err(code) => return response.with_configs(None).with_topic_config_error_code(code.code()),
    };
    let configs = topic_entries(&created.config, &layers).map(|entry| {
        CreatableTopicConfigs::default()
            .with_name(StrBytes::from_static_str(entry.key.name))
            .with_value(entry.value.map(StrBytes::from_string))
            .with_read_only(false)
            .with_config_source(entry.source.code())
            .with_is_sensitive(false)
    });
    response.with_configs(Some(configs.collect()))
}

#[cfg(test)]
mod tests {
    use vltava_metadata::config::settings::Settings;
    use vltava_protocol::ids::TopicId;
    use vltava_protocol::messages::create_topics_request::CreatableReplicaAssignment;
    use vltava_protocol::messages::encode_response;

    use super::*;

    #[test]
    fn request_is_converted_for_the_controller() {
        let assignment = CreatableReplicaAssignment::default()
            .with_partition_index(0)
            .with_broker_ids(vec![1.into(), 2.into()]);
        let topic = CreatableTopic::default()
            .with_name(StrBytes::from_static_str("t").into())
            .with_num_partitions(-1)
            .with_replication_factor(-1)
            .with_assignments(vec![assignment]);
        let new = new_topic(&topic);
        assert_eq!(new.assignments, [(PartitionIndex(0), vec![NodeId(1), NodeId(2)])]);
        assert_eq!((new.partitions, new.replication_factor), (-1, -1));
    }

    #[test]
    fn response_encodes_in_every_version() {
        let settings = Settings::default();
        let layers = || Ok(Layers::of_start(&settings));
        let created = CreatedTopic {
            id: TopicId(uuid::Uuid::from_u128(7)),
            partitions: 3,
            replication_factor: 1,
            config: [("retention.ms".to_owned(), "5".to_owned())].into(),
        };
        for version in 2..=7 {
            let fresh = CreatableTopicResult::default;
            let result = topic_response(fresh(), Ok(created.clone()), layers(), version);
            let configs = result.configs.clone().unwrap_or_default();
            let retention = configs.iter().find(|config| &*config.name == "retention.ms");
            assert_eq!(retention.is_some(), version >= 5);
            if let Some(retention) = retention {
                assert_eq!((retention.value.as_deref(), retention.config_source), (Some("5"), 1));
            }
            let rejected =
                topic_response(fresh(), Err(ControlError::Exists("t".into())), layers(), version);
            assert_eq!(rejected.error_code, 36);
            let response = CreateTopicsResponse::default().with_topics(vec![result, rejected]);
            encode_response(1, ApiKey::CreateTopics, version, &response).unwrap();
        }
    }
}
