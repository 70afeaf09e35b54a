//! Confluent's REST v3: the cluster, and streams of records.
//!
//! ```text
//! POST /v3/clusters/{cluster}/topics/{topic}/records
//!   {"key": {"type": "JSON", "data": …}, "value": {…}, "headers": [{"name": …, "value": base64}]}{…}{…}
//! 200
//!   {"error_code": 200, "partition_id": 0, "offset": 17, …}
//!   {"error_code": 422, "message": …}
//! ```
//!
//! A request is a stream of objects that may never end. Each object gets a line in the response, in order,
//! while the client is still sending. Objects that arrive during a write are written together in the next
//! one. A client that does not read its response is not read from either.
//!
//! The types `AVRO`, `JSONSCHEMA` and `PROTOBUF` use `schema`, `schema_id` or `schema_version`, else the
//! latest schema of the subject. So does data without a type, but it is `BINARY` if there is no schema.
//!
//! A stream of unknown length always starts with status 200. If the length is known, the response starts
//! once a record was written, or once all have failed: then its status is that of the error.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::Json;
use axum::body::{Body, HttpBody};
use axum::extract::Path;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use hyper::body::Frame;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::time::Instant;
use vltava_access::schema_decoder::Side;
use vltava_metadata::security::Operation;
use vltava_metadata::time;
use vltava_protocol::ids::Timestamp;

use super::body::{BODY_BYTES_MAX, BODY_TIME_MAX, Incoming};
use super::encoding::{Choice, Encoding, Source, Strategy, Unencoded, encode, slice};
use super::error::RestError;
use super::idempotency::IdempotencyKey;
use super::json::Format;
use super::objects::{Objects, StreamItem};
use super::produce::{Draft, Outcome, produce};
use super::strict::{AtMost, Number, Object};
use super::{Api, content_type};

/// The most objects that are written together.
const GROUP_MAX: usize = 1000;
/// The most headers of a record.
const HEADERS_MAX: usize = 10_000;
/// A stream ends after this time without data.
const IDLE_MAX: Duration = Duration::from_mins(10);
/// More than the response needs for each object.
const LINE_BYTES: usize = 1280;
/// A request of known length ends after so many bytes of errors, if nothing was written.
const REJECTED_BYTES_MAX: usize = 1 << 20;

/// `GET /v3/clusters`: a list with this cluster.
pub(super) async fn clusters(api: Api) -> Json<Value> {
    let path = "/v3/clusters";
    let cluster = json!({
        "kind": "KafkaCluster",
        "metadata": { "self": format!("{path}/{}", api.cluster_id) },
        "cluster_id": &*api.cluster_id,
    });
    Json(json!({
        "kind": "KafkaClusterList",
        "metadata": { "self": path, "next": null },
        "data": [cluster],
    }))
}

/// `POST /v3/clusters/{cluster}/topics/{topic}/records`.
pub(super) async fn records(
    api: Api,
    Path((cluster, topic)): Path<(String, String)>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, RestError> {
    if content_type(&headers) != "application/json" {
        return Err(RestError::unsupported_type());
    }
    if cluster != *api.cluster_id {
        return Err(RestError::cluster_not_found());
    }
    api.topic(Operation::Write, &topic)?;
    let key = IdempotencyKey::of(&headers, &api.access.caller().principal)?;
    api.admit(&headers).await?;
    let is_whole = body.size_hint().exact().is_some();
    let incoming = api.incoming(body);
    let mut stream = Stream {
        api,
        topic,
        key,
        incoming,
        objects: Objects::new(BODY_BYTES_MAX),
        number: 0,
        is_finished: false,
        has_written: false,
        rejected: None,
    };
    let mut ready_lines = VecDeque::new();
    let mut bytes = 0;
    while is_whole && !stream.has_written && bytes < REJECTED_BYTES_MAX {
        let Some(lines) = stream.next().await else { break };
        bytes += lines.len();
        ready_lines.push_back(lines);
    }
    let rejected = stream.rejected.take().filter(|_| is_whole && !stream.has_written);
    let next = rejected.is_none().then(|| stream.into_next());
    let body = Body::new(ResponseBody { ready_lines, next });
    let mut response = ([(header::CONTENT_TYPE, "application/json")], body).into_response();
    if let Some(rejected) = rejected {
        rejected.mark(&mut response);
    }
    Ok(response)
}

/// The body of a response.
struct ResponseBody {
    /// Lines that are complete.
    ready_lines: VecDeque<Bytes>,
    next: Option<Next>,
}

/// The next lines, and the rest of the stream.
type Next = Pin<Box<dyn Future<Output = Option<(Bytes, Stream)>> + Send>>;

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Some(lines) = self.ready_lines.pop_front() {
            return Poll::Ready(Some(Ok(Frame::data(lines))));
        }
        let Some(next) = &mut self.next else { return Poll::Ready(None) };
        let next = ready!(next.as_mut().poll(cx));
        let (lines, stream) = next.unzip();
        self.next = stream.map(Stream::into_next);
        Poll::Ready(lines.map(|lines| Ok(Frame::data(lines))))
    }
}

/// A request in progress.
struct Stream {
    api: Api,
    topic: String,
    key: Option<IdempotencyKey>,
    incoming: Incoming,
    objects: Objects,
    /// The number of the next object.
    number: u64,
    is_finished: bool,
    has_written: bool,
    /// Why nothing was written.
    rejected: Option<RestError>,
}

impl Stream {
    fn into_next(mut self) -> Next {
        Box::pin(async move {
            let usage = self.api.usage.clone();
            Some((usage.metered(self.next()).await?, self))
        })
    }

    /// The lines for the next objects; none at the end.
    async fn next(&mut self) -> Option<Bytes> {
        // Nothing may follow the last line: it would be taken for the next object's.
        while !self.is_finished {
            let (objects, end) = self.arrived();
            self.is_finished = end.is_some();
            if objects.is_empty() && end.is_none() {
                if let Err(error) = self.read().await {
                    self.is_finished = true;
                    return Some(self.reject(&error).into());
                }
                continue;
            }
            if self.has_written {
                tokio::select! {
                    () = self.api.usage.pace(&self.api.access) => {}
                    () = self.api.shutdown.requested() => {}
                }
            }
            let reservation = match self.api.reserve((objects.len() + 1) * LINE_BYTES).await {
                Ok(reservation) => reservation,
                Err(busy) => {
                    self.is_finished = true;
                    return Some(self.reject(&busy).into());
                }
            };
            let mut lines = self.write(objects).await;
            lines.extend(end.iter().flat_map(|error| self.reject(error)));
            return Some(reservation.bytes(lines));
        }
        None
    }

    /// The objects that have arrived, and an error if the data after them is invalid.
    fn arrived(&mut self) -> (Vec<StreamItem>, Option<RestError>) {
        let mut objects = Vec::new();
        while objects.len() < GROUP_MAX {
            match self.objects.next() {
                Ok(Some(object)) => objects.push(object),
                Ok(None) => break,
                Err(error) => return (objects, Some(RestError::malformed(error))),
            }
        }
        (objects, None)
    }

    /// Receives more data.
    async fn read(&mut self) -> Result<(), RestError> {
        self.incoming.keep(self.objects.bytes());
        let timeout = if self.objects.is_open() { BODY_TIME_MAX } else { IDLE_MAX };
        let deadline = Instant::now() + timeout;
        let arrived = tokio::select! {
            arrived = self.incoming.next(deadline) => arrived?,
            () = self.api.shutdown.requested() => None,
        };
        match arrived {
            Some(bytes) => self.objects.push(&bytes),
            None if self.objects.is_open() => {
                return Err(RestError::malformed("the last object is incomplete"));
            }
            None => self.is_finished = true,
        }
        Ok(())
    }

    /// Writes objects, and returns a line for each.
    async fn write(&mut self, objects: Vec<StreamItem>) -> Vec<u8> {
        let mut parsed = Vec::new();
        let mut identities = Vec::new();
        for object in objects {
            parsed.push(match &object {
                StreamItem::Object(object) => parse(object),
                StreamItem::TooLarge => Err(RestError::too_large(BODY_BYTES_MAX)),
            });
            let body = if let StreamItem::Object(object) = &object { &object[..] } else { &[] };
            let key = self.key.map(|key| key.of_object(self.number));
            identities.push(key.map(|key| key.with_body("application/json", body)));
            self.number += 1;
        }
        // No schema is registered for a client that has lost its permission.
        let (drafts, shapes): (Vec<_>, Vec<_>) = match self.api.topic(Operation::Write, &self.topic)
        {
            Ok(_) => drafts(&self.api, &self.topic, parsed).await.into_iter().unzip(),
            Err(error) => vec![(Err(error), Shape::default()); parsed.len()].into_iter().unzip(),
        };
        let outcomes = match self.api.topic(Operation::Write, &self.topic) {
            Err(error) => vec![Err(error); drafts.len()],
            Ok(topic) if self.key.is_none() => produce(&self.api, &topic, drafts, None).await,
            Ok(topic) => {
                let mut outcomes = Vec::new();
                // Retries may group them differently, so each has its own identity.
                for (draft, identity) in drafts.into_iter().zip(identities) {
                    outcomes.extend(produce(&self.api, &topic, vec![draft], identity).await);
                }
                outcomes
            }
        };
        let results = outcomes.iter().zip(&shapes);
        results.flat_map(|(outcome, shape)| self.result_line(outcome, shape)).collect()
    }

    /// The line of an object that was not written.
    fn reject(&mut self, error: &RestError) -> Vec<u8> {
        self.rejected = Some(RestError::of_request(self.rejected.take(), error));
        line(&error.to_json())
    }

    fn result_line(&mut self, outcome: &Outcome, shape: &Shape) -> Vec<u8> {
        let stored = match outcome {
            Ok(stored) => stored,
            Err(error) => return self.reject(error),
        };
        self.has_written = true;
        let mut fields = json!({
            "error_code": 200,
            "cluster_id": &*self.api.cluster_id,
            "topic_name": self.topic,
            "partition_id": stored.partition.0,
            "offset": stored.offset.0,
        });
        let timestamp = shape.timestamp.map(|timestamp| json!(time::show(timestamp)));
        let [key, value] = shape.data.clone();
        for (name, value) in [("timestamp", timestamp), ("key", key), ("value", value)] {
            if let Some(value) = value {
                fields[name] = value;
            }
        }
        line(&fields)
    }
}

fn line(value: &Value) -> Vec<u8> {
    let mut line = value.to_string().into_bytes();
    line.push(b'\n');
    line
}

/// The fields of an object that are repeated in the response.
#[derive(Clone, Debug, Default)]
struct Shape {
    timestamp: Option<Timestamp>,
    /// The formats, schemas and sizes of the key and the value.
    data: [Option<Value>; 2],
}

/// One object.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ProduceRequest<'a> {
    #[serde(default)]
    partition_id: Option<i32>,
    #[serde(default)]
    headers: Option<AtMost<Object<ProduceHeader>, HEADERS_MAX>>,
    #[serde(borrow, default)]
    key: Option<Object<ProduceData<'a>>>,
    #[serde(borrow, default)]
    value: Option<Object<ProduceData<'a>>>,
    #[serde(default)]
    timestamp: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ProduceHeader {
    name: String,
    /// In base64.
    #[serde(default)]
    value: Option<Box<RawValue>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct ProduceData<'a> {
    #[serde(rename = "type", default)]
    format: Option<Format>,
    subject: Option<String>,
    subject_name_strategy: Option<Strategy>,
    schema_id: Option<Number>,
    schema_version: Option<Number>,
    schema: Option<String>,
    schema_message: Option<String>,
    #[serde(borrow, default)]
    schema_branches: Option<&'a RawValue>,
    #[serde(borrow, default)]
    data: Option<&'a RawValue>,
}

impl ProduceData<'_> {
    fn choice(self, side: Side) -> Result<Choice, RestError> {
        let source = match (self.schema_id, self.schema_version, self.schema) {
            (None, None, None) => None,
            (Some(id), None, None) => Some(Source::Id(id)),
            (None, Some(version), None) => Some(Source::Version(version)),
            (None, None, Some(text)) => Some(Source::Text(text)),
            _ => {
                let reason = "only one of schema_id, schema_version and schema can be set";
                return Err(RestError::malformed(reason));
            }
        };
        Ok(Choice {
            subject: self.subject,
            strategy: self.subject_name_strategy.unwrap_or_default(),
            source,
            message: self.schema_message,
            ..Choice::new(side, self.format, Format::Binary)
        })
    }
}

/// How to encode the key and the value of an object, and its record.
type Parsed = ([Choice; 2], Unencoded);

fn parse(object: &Bytes) -> Result<Parsed, RestError> {
    let request: ProduceRequest<'_> =
        serde_json::from_slice(object).map_err(RestError::malformed)?;
    let timestamp = request.timestamp.as_deref().map(time::datetime).transpose();
    let timestamp =
        timestamp.map_err(|reason| RestError::conversion(format!("timestamp: {reason}")))?;
    let header = |Object(header): Object<ProduceHeader>| {
        Ok((header.name, header.value.map(|it| Format::Binary.read(it.get())).transpose()?))
    };
    let headers: Result<Vec<_>, RestError> =
        request.headers.into_iter().flat_map(|AtMost(all)| all).map(header).collect();
    let [key, value] = [request.key, request.value].map(|it| it.map_or_default(|it| it.0));
    let data = [slice(object, key.data), slice(object, value.data)];
    let branches = [slice(object, key.schema_branches), slice(object, value.schema_branches)];
    let partition = request.partition_id;
    let draft = Draft { partition, headers: headers?, timestamp, ..Draft::default() };
    Ok(([key.choice(Side::Key)?, value.choice(Side::Value)?], Unencoded { draft, data, branches }))
}

/// Encodes the records of objects. Neighbors with the same choices share one request to the registry.
async fn drafts(
    api: &Api,
    topic: &str,
    parsed: Vec<Result<Parsed, RestError>>,
) -> Vec<(Result<Draft, RestError>, Shape)> {
    let mut parsed = parsed.into_iter().peekable();
    let mut drafts = Vec::new();
    let rejected = |error| (Err(error), Shape::default());
    while let Some(first) = parsed.next() {
        let (choices, mut records) = match first {
            Ok((choices, record)) => (choices, vec![record]),
            Err(error) => {
                drafts.push(rejected(error));
                continue;
            }
        };
        let has = |record: &Unencoded| record.data.each_ref().map(Option::is_some);
        let sides = has(&records[0]);
        while let Some(Ok((_, record))) = parsed
            .next_if(|next| matches!(next, Ok(next) if next.0 == choices && has(&next.1) == sides))
        {
            records.push(record);
        }
        match Encoding::choose(api, topic, &choices, &records).await {
            Ok(encodings) => {
                let encoded = encode(api, encodings.clone(), records).await;
                drafts.extend(encoded.into_iter().map(|draft| {
                    let shape = draft.as_ref().map(|draft| Shape::of(draft, &encodings));
                    let shape = shape.unwrap_or_default();
                    (draft, shape)
                }));
            }
            Err(error) => drafts.extend(vec![rejected(error); records.len()]),
        }
    }
    drafts
}

impl Shape {
    fn of(draft: &Draft, [key, value]: &[Encoding; 2]) -> Self {
        let data = [(key, &draft.key), (value, &draft.value)];
        let data = data.map(|(encoding, bytes)| Some(encoding.describe(bytes.as_ref()?.len())));
        Self { timestamp: draft.timestamp, data }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_objects_become_records_and_invalid_ones_are_rejected() {
        let object = r#"{"partition_id":1,"timestamp":"2026-01-02T03:04:05Z",
            "headers":[{"name":"h","value":"aGk="},{"name":"none"}],
            "key":{"type":"STRING","data":"k"},"value":{"schema_version":"2","data":null}}"#;
        let ([key, value], Unencoded { draft, data, .. }) = parse(&object.into()).unwrap();
        let headers = vec![("h".to_owned(), Some(b"hi".to_vec())), ("none".to_owned(), None)];
        assert_eq!((draft.partition, draft.headers), (Some(1), headers));
        assert_eq!(draft.timestamp, Some(Timestamp(1_767_323_045_000)));
        assert_eq!(data, [Some(r#""k""#.into()), None]);
        assert_eq!(key.format, Some(Format::String));
        assert_eq!(value.source, Some(Source::Version(Number(2))));
        assert_eq!(parse(&"{}".into()).unwrap().1.draft, Draft::default());
        for (object, code) in [
            (r#"{"value":{"type":"JSON","data":1},}"#, 400),
            (r#"{"value":{"type":"XML","data":1}}"#, 400),
            (r#"{"value":{"schema_id":1,"schema_version":1,"data":1}}"#, 400),
            (r#"{"value":["JSON",1]}"#, 400),
            (r#"{"headers":[["h","aGk="]]}"#, 400),
            (r#"{"headers":[{"name":"h","value":"?"}]}"#, 42_203),
            (r#"{"timestamp":"yesterday"}"#, 42_203),
        ] {
            assert_eq!(parse(&object.into()).unwrap_err().code, code, "{object}");
        }
    }
}
