//! Confluent's REST v2: topics, and batches of records.
//!
//! ```text
//! POST /topics/{topic}                {"records": [{"key": …, "value": …, "partition": 0}, …]}
//! POST /topics/{topic}/partitions/0   the same, without partitions
//! 200  {"offsets": [{"partition": 0, "offset": 17, "error_code": null, "error": null}, …],
//!       "key_schema_id": null, "value_schema_id": null}
//! ```
//!
//! 200 means that at least one record was written; each of the others has its error in `offsets`. If none
//! was, the status is that of the error.
//!
//! The type of the body, `application/vnd.kafka.FORMAT.v2+json`, says what keys and values are: `json`,
//! `binary` (base64), `avro`, `protobuf` or `jsonschema`. The last three use `value_schema` or
//! `value_schema_id`, else the topic's latest schema; keys likewise. So does `application/json`, but it is
//! stored as JSON if there is no schema.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::Path;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use vltava_access::schema_decoder::Side;
use vltava_metadata::config::topic::TOPIC_KEYS;
use vltava_metadata::image::TopicImage;
use vltava_metadata::security::{Operation, Resource, TopicKey};
use vltava_protocol::ids::PartitionIndex;

use super::encoding::{Choice, Encoding, Source, Unencoded, encode, slice};
use super::error::RestError;
use super::idempotency::IdempotencyKey;
use super::json::Format;
use super::produce::{Draft, Outcome, produce};
use super::strict::{AtMost, Number, Object};
use super::{Api, content_type};
use crate::http::ResponseReservation;

/// The content type of responses to clients that use v2's types.
const V2_TYPE: &str = "application/vnd.kafka.v2+json";
/// Records of one request.
const RECORDS_MAX: usize = 100_000;
/// More than the response needs for each record.
const OFFSET_BYTES: usize = 256;

/// Unknown fields are rejected: a misspelled `value` would otherwise be a record without one.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ProduceRequest<'a> {
    #[serde(borrow)]
    records: AtMost<Object<ProduceRecord<'a>>, RECORDS_MAX>,
    key_schema: Option<String>,
    key_schema_id: Option<Number>,
    key_schema_message: Option<String>,
    value_schema: Option<String>,
    value_schema_id: Option<Number>,
    value_schema_message: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ProduceRecord<'a> {
    #[serde(borrow, default)]
    key: Option<&'a RawValue>,
    #[serde(borrow, default)]
    value: Option<&'a RawValue>,
    #[serde(borrow, default)]
    key_schema_branches: Option<&'a RawValue>,
    #[serde(borrow, default)]
    value_schema_branches: Option<&'a RawValue>,
    #[serde(default)]
    partition: Option<i32>,
}

/// `GET /topics`: the names.
pub(super) async fn topics(api: Api, headers: HeaderMap) -> Result<Response, RestError> {
    let metadata = api.access.metadata();
    let topics = metadata.topics(Operation::Describe).filter(|topic| !topic.kind().is_internal());
    let mut names: Vec<_> = topics.map(|topic| topic.name.as_str()).collect();
    names.sort_unstable();
    let names = to_json(&names);
    Ok(respond(&headers, api.reserve(names.len()).await?, names))
}

/// `GET /topics/{topic}`: its configuration and its partitions.
pub(super) async fn topic(
    api: Api,
    Path(name): Path<String>,
    headers: HeaderMap,
) -> Result<Response, RestError> {
    let topic = api.topic(Operation::Describe, &name)?;
    let metadata = api.access.metadata();
    let resource = Resource::Topic(TopicKey::Name(&name));
    let image = metadata.image(Operation::DescribeConfigs, resource);
    // The configuration is omitted if the caller may not see it.
    let layers =
        image.ok().map(|it| it.layers(api.access.node_id(), &api.access.config().settings));
    let keys = TOPIC_KEYS.iter().filter(|key| !key.internal);
    let value = |key| Some((key, layers.as_ref()?.topic_value(key, &topic.config)?));
    let configs: BTreeMap<_, _> =
        keys.filter_map(value).map(|(key, value)| (key.name, value)).collect();
    let partitions: Vec<_> =
        (0..).zip(&topic.partitions).map(|(index, _)| partition(&api, &topic, index)).collect();
    let described = json!({ "name": name, "configs": configs, "partitions": partitions });
    let described = to_json(&described);
    Ok(respond(&headers, api.reserve(described.len()).await?, described))
}

fn partition(api: &Api, topic: &TopicImage, index: i32) -> Value {
    let (leadership, in_sync) = api.access.replication(topic, PartitionIndex(index));
    let image = topic.partition(PartitionIndex(index));
    let homes = image.into_iter().flat_map(|image| &image.replicas);
    let replica = |node| {
        let is_leader = leadership.leader == Some(node);
        let is_in_sync = in_sync.as_ref().map_or(is_leader, |in_sync| in_sync.contains(&node));
        json!({ "broker": node.0, "leader": is_leader, "in_sync": is_in_sync })
    };
    let replicas: Vec<_> = homes.map(|(_, node)| replica(*node)).collect();
    let leader = leadership.leader.map_or(-1, |leader| leader.0);
    json!({ "partition": index, "leader": leader, "replicas": replicas })
}

/// `POST /topics/{topic}`.
pub(super) async fn produce_to_topic(
    api: Api,
    Path(topic): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, RestError> {
    produce_all(&api, &topic, None, &headers, body).await
}

/// `POST /topics/{topic}/partitions/{partition}`.
pub(super) async fn produce_to_partition(
    api: Api,
    Path((topic, partition)): Path<(String, String)>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, RestError> {
    let partition = partition.parse().map_err(|_| RestError::partition_not_found())?;
    produce_all(&api, &topic, Some(partition), &headers, body).await
}

async fn produce_all(
    api: &Api,
    topic: &str,
    partition: Option<i32>,
    headers: &HeaderMap,
    body: Body,
) -> Result<Response, RestError> {
    let content_type = content_type(headers);
    let format = match content_type {
        "application/json" => None,
        "application/vnd.kafka.json.v2+json" => Some(Format::Json),
        "application/vnd.kafka.binary.v2+json" | V2_TYPE => Some(Format::Binary),
        "application/vnd.kafka.avro.v2+json" => Some(Format::Avro),
        "application/vnd.kafka.jsonschema.v2+json" => Some(Format::JsonSchema),
        "application/vnd.kafka.protobuf.v2+json" => Some(Format::Protobuf),
        _ => return Err(RestError::unsupported_type()),
    };
    let topic = api.topic(Operation::Write, topic)?;
    if partition.is_some_and(|index| topic.partition(PartitionIndex(index)).is_none()) {
        return Err(RestError::partition_not_found());
    }
    let key = IdempotencyKey::of(headers, &api.access.caller().principal)?;
    api.admit(headers).await?;
    let mut incoming = api.incoming(body);
    let body = incoming.whole().await?;
    let (choices, records) = parse(&body, format, partition)?;
    let identity = key.map(|key| key.with_body(content_type, &body));
    drop(body);
    let encodings = Encoding::choose(api, &topic.name, &choices, &records).await?;
    let ids = encodings.each_ref().map(Encoding::schema_id);
    let drafts = encode(api, encodings, records).await;
    let reservation = api.reserve(drafts.len() * OFFSET_BYTES).await?;
    let outcomes = produce(api, &topic, drafts, identity).await;
    Ok(produced(headers, reservation, &outcomes, ids))
}

/// The response to a request that writes records.
#[derive(Serialize)]
struct Produced<'a> {
    /// The error, if nothing was written.
    #[serde(flatten)]
    rejected: Option<RequestRejection<'a>>,
    key_schema_id: Option<u32>,
    offsets: Vec<Written<'a>>,
    value_schema_id: Option<u32>,
}

#[derive(Serialize)]
struct RequestRejection<'a> {
    error_code: u32,
    message: &'a str,
}

impl<'a> From<&'a RestError> for RequestRejection<'a> {
    fn from(error: &'a RestError) -> Self {
        Self { error_code: error.code, message: &error.message }
    }
}

#[derive(Serialize)]
struct Written<'a> {
    error: Option<&'a str>,
    error_code: Option<u32>,
    offset: Option<i64>,
    partition: Option<i32>,
}

/// The response for these outcomes. The status is an error only if nothing was written.
fn produced(
    headers: &HeaderMap,
    reservation: ResponseReservation,
    outcomes: &[Outcome],
    [key_schema_id, value_schema_id]: [Option<u32>; 2],
) -> Response {
    let errors = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
    let rejected = errors.fold(None, |first, next| Some(RestError::of_request(first, next)));
    let rejected = rejected.filter(|_| outcomes.iter().all(Result::is_err));
    let body = to_json(&Produced {
        rejected: rejected.as_ref().map(RequestRejection::from),
        key_schema_id,
        offsets: outcomes.iter().map(written).collect(),
        value_schema_id,
    });
    let mut response = respond(headers, reservation, body);
    if let Some(rejected) = rejected {
        rejected.mark(&mut response);
    }
    response
}

fn written(outcome: &Outcome) -> Written<'_> {
    match outcome {
        Ok(stored) => Written {
            error: None,
            error_code: None,
            offset: Some(stored.offset.0),
            partition: Some(stored.partition.0),
        },
        Err(RestError { code, message, .. }) => {
            Written { error: Some(message), error_code: Some(*code), offset: None, partition: None }
        }
    }
}

/// Parses a body: how to encode keys and values, and the records.
fn parse(
    body: &Bytes,
    format: Option<Format>,
    partition: Option<i32>,
) -> Result<([Choice; 2], Vec<Unencoded>), RestError> {
    let Object::<ProduceRequest<'_>>(request) =
        serde_json::from_slice(body).map_err(RestError::of_body)?;
    let AtMost(records) = request.records;
    if records.is_empty() {
        return Err(RestError::unprocessable(format!("records must be 1 to {RECORDS_MAX}")));
    }
    let choice = |side, id: Option<Number>, text: Option<String>, message| Choice {
        // Clients send both once they know the id.
        source: id.map(Source::Id).or(text.map(Source::Text)),
        message,
        is_standard: format.is_some(),
        ..Choice::new(side, format, Format::Json)
    };
    let choices = [
        choice(Side::Key, request.key_schema_id, request.key_schema, request.key_schema_message),
        choice(
            Side::Value,
            request.value_schema_id,
            request.value_schema,
            request.value_schema_message,
        ),
    ];
    let unencoded = |Object(record): Object<ProduceRecord<'_>>| Unencoded {
        draft: Draft { partition: record.partition.or(partition), ..Draft::default() },
        data: [slice(body, record.key), slice(body, record.value)],
        branches: [
            slice(body, record.key_schema_branches),
            slice(body, record.value_schema_branches),
        ],
    };
    Ok((choices, records.into_iter().map(unencoded).collect()))
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("texts and numbers are JSON")
}

/// A response in the content type that the client uses.
fn respond(headers: &HeaderMap, reservation: ResponseReservation, json: Vec<u8>) -> Response {
    let mut response = reservation.body(json).into_response();
    let types = [header::ACCEPT, header::CONTENT_TYPE].map(|name| headers.get(name));
    let is_v2_type = |value: &HeaderValue| value.to_str().is_ok_and(|it| it.contains("vnd.kafka"));
    let is_v2 = types.into_iter().flatten().any(is_v2_type);
    let content_type = HeaderValue::from_static(if is_v2 { V2_TYPE } else { "application/json" });
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn status_is_an_error_only_if_nothing_was_written() {
        use vltava_protocol::error_code::ErrorCode;
        use vltava_protocol::ids::Offset;

        use crate::http::ResponseMemory;
        use crate::rest::produce::Stored;

        let written = || Ok(Stored { partition: PartitionIndex(0), offset: Offset(7) });
        let failed = |code: ErrorCode| Err(RestError::of_batch(&code.into()));
        let timed_out = || failed(ErrorCode::RequestTimedOut);
        let invalid = || failed(ErrorCode::InvalidRecord);
        for (outcomes, status, retry_after) in [
            (vec![written(), timed_out(), invalid()], 200, None),
            (vec![timed_out()], 503, Some("1")),
            (vec![invalid(), timed_out()], 503, Some("1")),
            (vec![failed(ErrorCode::NotEnoughReplicas)], 503, Some("1")),
            (vec![invalid()], 422, None),
            (vec![failed(ErrorCode::MessageTooLarge), invalid()], 413, None),
            (vec![failed(ErrorCode::UnknownTopicOrPartition)], 404, None),
            (vec![failed(ErrorCode::OutOfOrderSequenceNumber)], 422, None),
        ] {
            let reservation = ResponseMemory::default().reserve(0).await.unwrap();
            let response = produced(&HeaderMap::new(), reservation, &outcomes, [None; 2]);
            let header_value = response.headers().get(header::RETRY_AFTER);
            assert_eq!(response.status(), status, "{outcomes:?}");
            assert_eq!(
                header_value.map(|value| value.to_str().unwrap()),
                retry_after,
                "{outcomes:?}"
            );
        }
    }

    #[test]
    fn valid_body_has_records_and_schemas_and_invalid_body_fails_whole() {
        let body = r#"{"key_schema":"x","value_schema":"y","value_schema_id":"7",
            "records":[{"key":"a","value":{"n": 1.0}},{"value":null,"partition":3}]}"#;
        let ([key, value], records) = parse(&body.into(), None, None).unwrap();
        assert_eq!(key.source, Some(Source::Text("x".into())));
        assert_eq!(value.source, Some(Source::Id(Number(7))));
        assert_eq!(records[0].data, [Some(r#""a""#.into()), Some(r#"{"n": 1.0}"#.into())]);
        assert_eq!((&records[1].data, records[1].draft.partition), (&[None, None], Some(3)));
        for (body, code) in [
            ("", 400),
            ("{", 400),
            ("[1,2]", 422),
            (r#"[[["k","v"]]]"#, 422),
            (r#"{"records":[["k","v"]]}"#, 422),
            // Rejected before the malformed end is reached.
            (&format!(r#"{{"records":[{}"#, "{},".repeat(RECORDS_MAX + 2)), 422),
            ("{}", 422),
            (r#"{"records":[{}],"value_schema_id":"seven"}"#, 422),
            (r#"{"records":[]}"#, 422),
            (r#"{"records":[{"vaule":1}]}"#, 422),
            (r#"{"records":[{"partition":"1"}]}"#, 422),
            (r#"{"records":[{}]} x"#, 400),
        ] {
            assert_eq!(
                parse(&body.to_owned().into(), None, None).unwrap_err().code,
                code,
                "{body}"
            );
        }
    }
}
