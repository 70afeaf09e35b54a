//! `DeleteTopics` (key 20), versions 1-6: deletes topics by name, and from version 6 also by id.
//!
//! Each topic succeeds or fails on its own. The response is sent once the records are committed and the local
//! replicas are gone. A timeout ends the wait, not the deletion; if the timeout is not positive, nothing is
//! deleted. A topic that occurs more than once in the request gets one result
//! (`ControllerApis.deleteTopics`).

use std::collections::HashSet;

use vltava_metadata::decide::{ControlError, TopicRef};
use vltava_metadata::security::{Operation, TopicKey};
use vltava_protocol::ErrorCode;
use vltava_protocol::api::{Api, ApiKey};
use vltava_protocol::ids::TopicId;
use vltava_protocol::messages::delete_topics_response::DeletableTopicResult;
use vltava_protocol::messages::{DeleteTopicsRequest, DeleteTopicsResponse, StrBytes};

use super::control::{message, within};
use super::mutations::{Mutations, existing_partitions};
use crate::context::RequestContext;

/// Key and versions.
pub const API: Api = Api::new(ApiKey::DeleteTopics, 1..=6);

pub async fn handle(cx: &RequestContext, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let asked = asked(&request);
    let named: Vec<TopicRef> = asked.iter().filter_map(|topic| topic.clone().ok()).collect();
    let partitions = |topic: &TopicRef| {
        let key = match topic {
            TopicRef::Name(name) => TopicKey::Name(name),
            TopicRef::Id(id) => TopicKey::Id(*id),
        };
        existing_partitions(&cx.metadata(), Operation::Delete, key).unwrap_or(0)
    };
    let (mutations, named) = Mutations::admit(cx, named, partitions);
    let count = named.len();
    let deletion = cx.access.clone().delete_topics(named);
    let late = || vec![Err(ControlError::TimedOut); count];
    let results = within(request.timeout_ms, deletion).await.unwrap_or_else(late);
    let mut results = mutations.settle(results).into_iter();
    let mut responses: Vec<DeletableTopicResult> = Vec::with_capacity(asked.len());
    let mut seen = HashSet::new();
    for topic in asked {
        let response = match topic {
            Ok(topic) => {
                let result = results.next().expect("a result for each topic");
                // The result for the topic's name covers its id as well.
                let is_reported = matches!(&topic, TopicRef::Id(_))
                    && matches!(result, Err(ControlError::NameAndId(_)));
                if is_reported || !seen.insert(topic.clone()) {
                    continue;
                }
                topic_response(
                    &topic,
                    result.map(|(name, id)| (name.to_string(), id)),
                    cx.api_version,
                )
            }
            Err(rejected) => rejected,
        };
        if let Some(code) = ErrorCode::from_code(response.error_code) {
            cx.count(code);
        }
        responses.push(response);
    }
    DeleteTopicsResponse::default().with_responses(responses)
}

/// The topics of a request. An error for a topic without name and id, or with both.
fn asked(request: &DeleteTopicsRequest) -> Vec<Result<TopicRef, DeletableTopicResult>> {
    let reject = |response: DeletableTopicResult, message| {
        Err(response
            .with_error_code(ErrorCode::InvalidRequest.code())
            .with_error_message(Some(StrBytes::from_static_str(message))))
    };
    let names = request.topic_names.iter().map(|name| Ok(TopicRef::Name(name.to_string())));
    let topics = request.topics.iter().map(|topic| {
        let response = DeletableTopicResult::default()
            .with_name(topic.name.clone())
            .with_topic_id(topic.topic_id);
        match (&topic.name, TopicId(topic.topic_id)) {
            (Some(name), TopicId::ZERO) => Ok(TopicRef::Name(name.to_string())),
            (None, TopicId::ZERO) => reject(response, "Neither topic name nor id were specified."),
            (None, id) => Ok(TopicRef::Id(id)),
            (Some(_), _) => reject(response, "You may not specify both topic name and topic id."),
        }
    });
    names.chain(topics).collect()
}

fn topic_response(
    topic: &TopicRef,
    result: Result<(String, TopicId), ControlError>,
    version: i16,
) -> DeletableTopicResult {
    let named = |name: String| Some(StrBytes::from_string(name).into());
    match result {
        Ok((name, id)) => {
            DeletableTopicResult::default().with_name(named(name)).with_topic_id(id.0)
        }
        Err(error) => {
            let code = match error.code() {
                // Versions below 3 do not support this code.
                ErrorCode::TopicDeletionDisabled if version < 3 => ErrorCode::InvalidRequest,
                code => code,
            };
            let response = DeletableTopicResult::default()
                .with_error_code(code.code())
                .with_error_message(message(&error));
            match topic {
                TopicRef::Name(name) => {
                    let id =
                        if let ControlError::NameAndId(id) = error { id } else { TopicId::ZERO };
                    response.with_name(named(name.clone())).with_topic_id(id.0)
                }
                TopicRef::Id(id) => response.with_name(None).with_topic_id(id.0),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use vltava_protocol::messages::delete_topics_request::DeleteTopicState;
    use vltava_protocol::messages::encode_response;

    use super::*;

    #[test]
    fn topic_needs_exactly_one_of_name_and_id() {
        let id = uuid::Uuid::from_u128(7);
        let name = || Some(StrBytes::from_static_str("t").into());
        let state = DeleteTopicState::default;
        let request = DeleteTopicsRequest::default().with_topics(vec![
            state().with_name(name()),
            state().with_name(None).with_topic_id(id),
            state().with_name(None),
            state().with_name(name()).with_topic_id(id),
        ]);
        let asked = asked(&request);
        assert_eq!(asked[0], Ok(TopicRef::Name("t".into())));
        assert_eq!(asked[1], Ok(TopicRef::Id(TopicId(id))));
        for rejected in &asked[2..] {
            assert_eq!(rejected.as_ref().unwrap_err().error_code, 42);
        }
        let old = DeleteTopicsRequest::default()
            .with_topic_names(vec![StrBytes::from_static_str("t").into()]);
        assert_eq!(super::asked(&old), [Ok(TopicRef::Name("t".into()))]);
    }

    #[test]
    fn response_encodes_in_every_version() {
        let by_name = TopicRef::Name("t".into());
        let id = TopicId(uuid::Uuid::from_u128(7));
        for version in 1..=6 {
            let disabled = topic_response(&by_name, Err(ControlError::DeletionDisabled), version);
            assert_eq!(disabled.error_code, if version < 3 { 42 } else { 73 });
            let mut results =
                vec![disabled, topic_response(&by_name, Ok(("t".into(), id)), version)];
            if version >= 6 {
                let unknown = Err(ControlError::UnknownId(id));
                results.push(topic_response(&TopicRef::Id(id), unknown, version));
            }
            let response = DeleteTopicsResponse::default().with_responses(results);
            encode_response(1, ApiKey::DeleteTopics, version, &response).unwrap();
        }
    }
}
