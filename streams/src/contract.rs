//! The contract with a worker: how a call is written, and how its response is checked and read.
//!
//! ```text
//! call      {"v":1,"pipeline":"shop","step":"spent","items":[
//!             {"key":"c-17","state":70,"wake_at":null,"events":[
//!               {"id":"…","time":1797760380000,"value":{"total":5},"headers":{}}]}]}
//! response  {"items":[{"state":75,"wake_at":1797760440000,"results":[[{"value":75}]]}]}
//! ```
//!
//! JSON in keys, values and states is passed as text in both directions, so numbers stay exact.

use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use vltava_protocol::format::stable_hash;
use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::record::Headers;

use crate::format::json::Json;
use crate::format::{Format, Malformed, int32, int64, utf8};
use crate::log_access::calls::CallRequest;

mod response;

pub use response::{EventResult, InvalidAnswer, ItemAnswer, Output, Update, read_answer};

/// The most events in a call.
pub const CALL_EVENTS_MAX: usize = 500;
/// The most bytes of a call, unless it has a single event.
pub const CALL_BYTES_MAX: usize = 1 << 20;
/// The most bytes of a key's state.
pub const STATE_BYTES_MAX: usize = 1 << 20;
/// The most bytes of a response.
pub const ANSWER_BYTES_MAX: usize = 16 << 20;
/// The most outputs in a response. Each of their headers counts as one more.
pub const ANSWER_OUTPUTS_MAX: usize = 100_000;

/// How a key or a value is written in JSON. A null is `null` in all of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Encoding {
    /// JSON, unchanged.
    Json,
    /// UTF-8, as a string.
    Text,
    /// A big-endian 32-bit integer, as a number.
    Int32,
    /// A big-endian 64-bit integer, as a number.
    Int64,
    /// Any bytes, as a string in base64 with padding.
    Base64,
}

/// The encodings of keys and of values.
pub type Encodings = (Encoding, Encoding);

impl Encoding {
    /// The encoding of a format.
    pub fn of(format: impl Format) -> Self {
        Self::of_shape(&format.shape())
    }

    fn of_shape(shape: &str) -> Self {
        match shape.split('{').next() {
            Some("json") => Self::Json,
            Some("utf8") => Self::Text,
            Some("int32") => Self::Int32,
            Some("int64") => Self::Int64,
            _ => Self::Base64,
        }
    }

    /// The name of the format with this encoding.
    pub fn name(self) -> &'static str {
        match self {
            Self::Json => "json",
            Self::Text => "utf8",
            Self::Int32 => "int32",
            Self::Int64 => "int64",
            Self::Base64 => "bytes",
        }
    }

    /// Checks that a key or a value can be written in this encoding.
    pub fn check(self, bytes: Option<&[u8]>) -> Result<(), Malformed> {
        let Some(present) = bytes else { return Ok(()) };
        match self {
            Self::Json => Json::checked(present).map(drop),
            Self::Text => utf8().view(bytes).map(drop),
            Self::Int32 => int32().view(bytes).map(drop),
            Self::Int64 => int64().view(bytes).map(drop),
            Self::Base64 => Ok(()),
        }
    }

    /// The number in bytes of an integer encoding.
    fn number(self, bytes: &[u8]) -> Option<i64> {
        match self {
            Self::Int32 => int32().view(Some(bytes)).ok().map(i64::from),
            Self::Int64 => int64().view(Some(bytes)).ok(),
            Self::Json | Self::Text | Self::Base64 => None,
        }
    }

    /// Adds bytes that have passed [`Self::check`].
    fn write(self, bytes: Option<&[u8]>, out: &mut Vec<u8>) {
        match (self, bytes) {
            (_, None) => out.extend(b"null"),
            (Self::Json, Some(bytes)) => out.extend(bytes),
            (Self::Text, Some(bytes)) => write_text(&String::from_utf8_lossy(bytes), out),
            (Self::Int32 | Self::Int64, Some(bytes)) => write_number(self.number(bytes), out),
            (Self::Base64, Some(bytes)) => write_text(&STANDARD.encode(bytes), out),
        }
    }

    /// The bytes outside of JSON: unchanged, except that an integer is in decimal.
    fn plain(self, bytes: &[u8]) -> Vec<u8> {
        self.number(bytes).map_or_else(|| bytes.to_vec(), |number| number.to_string().into())
    }
}

/// A record or a timer, as a worker gets it.
#[derive(Clone, Copy, Debug)]
pub struct CallEvent<'a> {
    /// The same in each call that has this event, and different for all others.
    pub id: &'a str,
    /// The record's timestamp, or the time for which the timer was set.
    pub time: Timestamp,
    /// The value, which has passed [`Encoding::check`]. A timer has none.
    pub value: Option<&'a [u8]>,
    /// The record's headers.
    pub headers: Headers<'a>,
    /// Whether it is the timer of its key.
    pub is_timer: bool,
}

/// The key of an item, and what the pipeline keeps for it.
#[derive(Clone, Copy, Default, Debug)]
pub struct CallItem<'a> {
    /// The key, which has passed [`Encoding::check`].
    pub key: Option<&'a [u8]>,
    /// The state, as JSON.
    pub state: Option<&'a [u8]>,
    /// The time of its timer.
    pub wake_at: Option<Timestamp>,
}

/// Writes the body of a call.
#[derive(Debug)]
pub struct CallWriter {
    /// It ends after the last event.
    body: Vec<u8>,
    encodings: Encodings,
    /// The number of events in each item.
    counts: Vec<usize>,
    events: usize,
    first_id: String,
}

/// What follows the last event of a call.
const END: &[u8] = b"]}]}";

impl CallWriter {
    /// A call without events.
    pub fn new(pipeline: &str, step: &str, encodings: Encodings) -> Self {
        let mut body = br#"{"v":1,"pipeline":"#.to_vec();
        write_text(pipeline, &mut body);
        body.extend(br#","step":"#);
        write_text(step, &mut body);
        body.extend(br#","items":["#);
        Self { body, encodings, counts: Vec::new(), events: 0, first_id: String::new() }
    }

    /// Adds an event to the last item, or as the first one of a new `item`. Returns false, and adds nothing,
    /// if the call would exceed a limit. The first event always fits.
    ///
    /// # Panics
    /// If the first event has no item.
    pub fn add(&mut self, item: Option<&CallItem<'_>>, event: &CallEvent<'_>) -> bool {
        let before = self.body.len();
        let is_first = self.events == 0;
        let out = &mut self.body;
        if let Some(CallItem { key, state, wake_at }) = item {
            out.extend(if is_first { &br#"{"key":"#[..] } else { br#"]},{"key":"# });
            self.encodings.0.write(*key, out);
            out.extend(br#","state":"#);
            Encoding::Json.write(*state, out);
            out.extend(br#","wake_at":"#);
            write_number(wake_at.map(|at| at.0), out);
            out.extend(br#","events":["#);
        } else {
            out.push(b',');
        }
        out.extend(br#"{"id":"#);
        write_text(event.id, out);
        out.extend(br#","time":"#);
        write_number(Some(event.time.0), out);
        if event.is_timer {
            out.extend(br#","timer":true"#);
        }
        out.extend(br#","value":"#);
        self.encodings.1.write(event.value, out);
        out.extend(br#","headers":{"#);
        write_headers(event.headers, out);
        out.extend(b"}}");
        if !is_first && (out.len() + END.len() > CALL_BYTES_MAX || self.events == CALL_EVENTS_MAX) {
            out.truncate(before);
            return false;
        }
        if is_first {
            event.id.clone_into(&mut self.first_id);
        }
        self.counts.extend(item.map(|_| 0));
        *self.counts.last_mut().expect("the first event has an item") += 1;
        self.events += 1;
        true
    }

    /// The request, and the number of events in each of its items, for [`read_answer`]. `None` if there are
    /// no events. Two calls have the same id only if they have the same body.
    pub fn finish(mut self) -> Option<(CallRequest, Vec<usize>)> {
        self.counts.first()?;
        self.body.extend(END);
        let id = format!("{}-{:016x}", self.first_id, stable_hash(&[&self.body]));
        let headers = vec![("content-type", "application/json".to_owned())];
        Some((CallRequest { id, headers, body: self.body.into(), is_repeated: false }, self.counts))
    }
}

/// The request that pushes one record: its value is the body, and integers are in decimal.
///
/// | header | |
/// | --- | --- |
/// | `vltava-pipeline`, `vltava-step` | the sender, percent-encoded |
/// | `vltava-time` | the record's timestamp, in milliseconds since 1970 |
/// | `vltava-key` | the key, percent-encoded, unless it is null |
/// | `vltava-tombstone` | `true` if the value is null; then the body is empty |
pub fn push_request(
    (pipeline, step): (&str, &str),
    encodings: Encodings,
    key: Option<&[u8]>,
    event: &CallEvent<'_>,
) -> CallRequest {
    let content_type = match encodings.1 {
        Encoding::Json | Encoding::Int32 | Encoding::Int64 => "application/json",
        Encoding::Text => "text/plain; charset=utf-8",
        Encoding::Base64 => "application/octet-stream",
    };
    let mut headers = vec![
        ("content-type", content_type.to_owned()),
        ("vltava-pipeline", percent_encoded(pipeline.as_bytes())),
        ("vltava-step", percent_encoded(step.as_bytes())),
        ("vltava-time", event.time.0.to_string()),
    ];
    headers.extend(key.map(|key| ("vltava-key", percent_encoded(&encodings.0.plain(key)))));
    headers.extend(event.value.is_none().then(|| ("vltava-tombstone", "true".to_owned())));
    let body = encodings.1.plain(event.value.unwrap_or_default()).into();
    CallRequest { id: event.id.to_owned(), headers, body, is_repeated: false }
}

/// Escapes all but the unreserved characters of RFC 3986.
fn percent_encoded(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for byte in bytes {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(byte) {
            text.push(char::from(*byte));
        } else {
            write!(text, "%{byte:02X}").expect("a string takes any text");
        }
    }
    text
}

fn write_text(text: &str, out: &mut Vec<u8>) {
    serde_json::to_writer(out, text).expect("a text is JSON");
}

fn write_number(number: Option<i64>, out: &mut Vec<u8>) {
    let mut digits = itoa::Buffer::new();
    out.extend(number.map_or("null", |number| digits.format(number)).as_bytes());
}

/// Writes the fields of an object. Of several headers with one name, the last one counts.
fn write_headers(headers: Headers<'_>, out: &mut Vec<u8>) {
    // `collect` would first make a list of all headers.
    let mut named = std::collections::BTreeMap::new();
    named.extend(headers.iter().map(|header| (String::from_utf8_lossy(header.key), header.value)));
    for (at, (name, value)) in named.into_iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        write_text(&name, out);
        out.push(b':');
        if Encoding::Text.check(value).is_ok() {
            Encoding::Text.write(value, out);
        } else {
            out.extend(br#"{"base64":"#);
            Encoding::Base64.write(value, out);
            out.push(b'}');
        }
    }
}

#[cfg(test)]
mod tests;
