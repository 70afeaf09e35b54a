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
use vltava_metadata::security::Operation;
use vltava_metadata::time;
use vltava_protocol::ids::Timestamp;

use super::body::{BODY_BYTES_MAX, BODY_TIME_MAX, Incoming};
use super::error::RestError;
use super::idempotency::IdempotencyKey;
use super::json::Format;
use super::objects::{Objects, StreamItem};
use super::produce::{Draft, Outcome, produce};
use super::strict::{AtMost, Object};
use super::{Api, content_type};

/// The most objects that are written together.
const GROUP_MAX: usize = 1000;
/// The most headers of a record.
const HEADERS_MAX: usize = 10_000;
/// A stream ends after this time without data.
const IDLE_MAX: Duration = Duration::from_mins(10);
/// More than the response needs for each object.
const LINE_BYTES: usize = 640;
/// A request of known length ends after so many bytes of errors, if nothing was written.
const REFUSED_BYTES_MAX: usize = 1 << 20;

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
    api.admit(&headers)?;
    let is_whole = body.size_hint().exact().is_some();
    let incoming = Incoming::new(body, &api.memory);
    let mut stream = Stream {
        api,
        topic,
        key,
        incoming,
        objects: Objects::new(BODY_BYTES_MAX),
        number: 0,
        is_finished: false,
        has_written: false,
        refused: None,
    };
    let (mut ready_lines, mut bytes) = (VecDeque::new(), 0);
    while is_whole && !stream.has_written && bytes < REFUSED_BYTES_MAX {
        let Some(lines) = stream.next().await else { break };
        bytes += lines.len();
        ready_lines.push_back(lines);
    }
    let refused = stream.refused.take().filter(|_| is_whole && !stream.has_written);
    let next = refused.is_none().then(|| stream.into_next());
    let body = Body::new(ResponseBody { ready_lines, next });
    let mut response = ([(header::CONTENT_TYPE, "application/json")], body).into_response();
    if let Some(refused) = refused {
        refused.mark(&mut response);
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
    refused: Option<RestError>,
}

impl Stream {
    fn into_next(mut self) -> Next {
        Box::pin(async move { Some((self.next().await?, self)) })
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
                    return Some(self.refuse(&error).into());
                }
                continue;
            }
            let reservation = match self.api.reserve((objects.len() + 1) * LINE_BYTES).await {
                Ok(reservation) => reservation,
                Err(busy) => {
                    self.is_finished = true;
                    return Some(self.refuse(&busy).into());
                }
            };
            let mut lines = self.write(objects).await;
            lines.extend(end.iter().flat_map(|error| self.refuse(error)));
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
        let (mut drafts, mut shapes, mut identities) = (Vec::new(), Vec::new(), Vec::new());
        for object in objects {
            let draft = match &object {
                StreamItem::Object(object) => draft(object),
                StreamItem::TooLarge => Err(RestError::too_large(BODY_BYTES_MAX)),
            };
            let body = if let StreamItem::Object(object) = &object { &object[..] } else { &[] };
            let key = self.key.map(|key| key.of_object(self.number));
            identities.push(key.map(|key| key.with_body("application/json", body)));
            self.number += 1;
            let (draft, shape) = draft.map_or_else(
                |error| (Err(error), Shape::default()),
                |(draft, shape)| (Ok(draft), shape),
            );
            drafts.push(draft);
            shapes.push(shape);
        }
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
    fn refuse(&mut self, error: &RestError) -> Vec<u8> {
        self.refused = Some(RestError::or_temporary(self.refused.take(), error));
        line(&error.to_json())
    }

    fn result_line(&mut self, outcome: &Outcome, shape: &Shape) -> Vec<u8> {
        let stored = match outcome {
            Ok(stored) => stored,
            Err(error) => return self.refuse(error),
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
        let sized = |(format, size): (Format, usize)| json!({ "type": format, "size": size });
        let more = [
            ("timestamp", timestamp),
            ("key", shape.key.map(sized)),
            ("value", shape.value.map(sized)),
        ];
        for (name, value) in more {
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
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Shape {
    timestamp: Option<Timestamp>,
    key: Option<(Format, usize)>,
    value: Option<(Format, usize)>,
}

/// One object. Fields for schemas are refused, because there is no schema registry.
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

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ProduceData<'a> {
    #[serde(rename = "type", default)]
    format: Option<Format>,
    #[serde(borrow, default)]
    data: Option<&'a RawValue>,
}

impl ProduceData<'_> {
    fn read(&self) -> Result<(Format, Option<Vec<u8>>), RestError> {
        let format = self.format.unwrap_or(Format::Binary);
        Ok((format, format.read(self.data)?))
    }
}

fn draft(object: &[u8]) -> Result<(Draft, Shape), RestError> {
    let request: ProduceRequest<'_> =
        serde_json::from_slice(object).map_err(RestError::malformed)?;
    let timestamp = request.timestamp.as_deref().map(time::datetime).transpose();
    let timestamp =
        timestamp.map_err(|reason| RestError::conversion(format!("timestamp: {reason}")))?;
    let header = |Object(header): Object<ProduceHeader>| {
        Ok((header.name, Format::Binary.read(header.value.as_deref())?))
    };
    let headers: Result<Vec<_>, RestError> =
        request.headers.into_iter().flat_map(|AtMost(all)| all).map(header).collect();
    let data = |data: Option<Object<ProduceData<'_>>>| data.map(|data| data.0.read()).transpose();
    let (key, value) = (data(request.key)?, data(request.value)?);
    let sized = |data: &Option<(Format, Option<Vec<u8>>)>| {
        data.as_ref().map(|(format, bytes)| (*format, bytes.as_ref().map_or(0, Vec::len)))
    };
    let shape = Shape { timestamp, key: sized(&key), value: sized(&value) };
    let bytes = |data: Option<(Format, Option<Vec<u8>>)>| data.and_then(|(_, bytes)| bytes);
    let (partition, headers) = (request.partition_id, headers?);
    Ok((Draft { partition, key: bytes(key), value: bytes(value), headers, timestamp }, shape))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_objects_become_records_and_invalid_ones_are_refused() {
        let object = br#"{"partition_id":1,"timestamp":"2026-01-02T03:04:05Z",
            "headers":[{"name":"h","value":"aGk="},{"name":"none"}],
            "key":{"type":"STRING","data":"k"},"value":{"data":"dmx0YXZh"}}"#;
        let (record, shape) = draft(object).unwrap();
        let headers = vec![("h".to_owned(), Some(b"hi".to_vec())), ("none".to_owned(), None)];
        assert_eq!((record.partition, record.headers), (Some(1), headers));
        assert_eq!((record.key, record.value), (Some(b"k".to_vec()), Some(b"vltava".to_vec())));
        assert_eq!(record.timestamp, Some(Timestamp(1_767_323_045_000)));
        assert_eq!(shape.key, Some((Format::String, 1)));
        assert_eq!(shape.value, Some((Format::Binary, 6)));
        assert_eq!(draft(b"{}").unwrap(), (Draft::default(), Shape::default()));
        for (object, code) in [
            (r#"{"value":{"type":"JSON","data":1},}"#, 400),
            (r#"{"value":{"type":"AVRO","data":1}}"#, 400),
            (r#"{"value":{"schema_id":1,"data":1}}"#, 400),
            (r#"{"value":["JSON",1]}"#, 400),
            (r#"{"headers":[["h","aGk="]]}"#, 400),
            (r#"{"value":{"data":"?"}}"#, 42_203),
            (r#"{"headers":[{"name":"h","value":"?"}]}"#, 42_203),
            (r#"{"timestamp":"yesterday"}"#, 42_203),
        ] {
            assert_eq!(draft(object.as_bytes()).unwrap_err().code, code, "{object}");
        }
    }
}
