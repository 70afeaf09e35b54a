//! `vltava worker try`: calls a URL from this machine with real records, and writes nothing.
//!
//! Calls are written, sent, signed and checked by the same code as those of a pipeline.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use serde_json::json;
use serde_json::value::RawValue;
use vltava_access::schema_decoder::Side;
use vltava_client::ConsumedRecord;
use vltava_findings::text::{duration, plural};
use vltava_pipelines::workers::DirectWorker;
use vltava_protocol::ids::Timestamp;
use vltava_protocol::record::record::{Header, Headers};
use vltava_streams::contract::{
    CALL_EVENTS_MAX, CallEvent, CallItem, CallWriter, Encoding, Encodings, InvalidAnswer,
    push_request, read_answer,
};
use vltava_streams::log_access::calls::CallRequest;

use super::{newest, timeout_ms};
use crate::output::{self, Data};
use crate::schema::decode::RecordDecoder;
use crate::{ClientArgs, CommandError};

/// The names of the pipeline and of the step in a call.
const SENDER: (&str, &str) = ("try", "try");
const ENCODINGS: [Encoding; 5] =
    [Encoding::Json, Encoding::Text, Encoding::Int32, Encoding::Int64, Encoding::Base64];

/// `vltava worker try`.
#[derive(Debug, Args)]
pub struct TryArgs {
    /// URL to which calls are posted.
    url: String,
    /// Topic to read the records from.
    #[arg(long)]
    topic: String,
    /// Number of the topic's newest records to send.
    #[arg(long, value_name = "N", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=10_000))]
    last: u16,
    /// Call the worker as a keyed operator, with a state and a timer for each key. By default, it is called
    /// as a function.
    #[arg(long)]
    keyed: bool,
    /// Like --keyed, with this field of the JSON value as the key.
    #[arg(long, value_name = "NAME")]
    key_field: Option<String>,
    /// Post each value separately, as a push does. The receiver may act on them.
    #[arg(long, conflicts_with_all = ["keyed", "key_field", "batch", "output_formats"])]
    push: bool,
    /// Maximum number of records in a call. A pipeline sends up to 500.
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=CALL_EVENTS_MAX as i64))]
    batch: u16,
    /// The formats of the topic's keys and values: json, utf8, int32, int64 or bytes.
    #[arg(long, value_name = "KEY,VALUE", default_value = "utf8,json", value_parser = encodings)]
    formats: Encodings,
    /// The formats of the outputs.
    #[arg(long, value_name = "KEY,VALUE", default_value = "utf8,json", value_parser = encodings)]
    output_formats: Encodings,
    /// Sign the calls with the secrets in this file, which is like one in `workers.secrets.dir`.
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Trust the certificates in this PEM file, as with `workers.truststore.location`.
    #[arg(long, value_name = "FILE")]
    truststore: Option<PathBuf>,
    /// Timeout of a call.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = timeout_ms)]
    timeout: u32,
    #[command(flatten)]
    client: ClientArgs,
}

fn encodings(text: &str) -> Result<Encodings, &'static str> {
    let named = |name| ENCODINGS.into_iter().find(|it| it.name() == name);
    let both = text.split_once(',').and_then(|(key, value)| named(key).zip(named(value)));
    both.ok_or("expected two of json, utf8, int32, int64 and bytes, such as utf8,json")
}

/// A record or a timer.
#[derive(Default)]
struct Event {
    time: Timestamp,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    is_timer: bool,
}

/// What a pipeline would keep for a key.
#[derive(Default)]
struct KeyState {
    state: Option<Vec<u8>>,
    wake_at: Option<Timestamp>,
}

/// A call whose response is not applied yet.
struct Call {
    request: CallRequest,
    /// The key of each item, and the number of its events.
    keys: Vec<Option<Vec<u8>>>,
    counts: Vec<usize>,
}

/// Makes the calls from the records, and applies their responses.
struct Trial {
    is_keyed: bool,
    is_push: bool,
    batch: usize,
    formats: Encodings,
    output_formats: Encodings,
    /// The start of all ids. Later runs have greater ones, so a receiver does not drop them as repeated.
    run: String,
    /// Not sent yet, in order.
    events: VecDeque<Event>,
    keys: BTreeMap<Vec<u8>, KeyState>,
    /// Timers are sent once between two calls with records, so one that is set again cannot loop.
    has_sent_timers: bool,
    sent: u64,
    timers: u64,
    outputs: usize,
    failed: u64,
}

pub(super) async fn run(args: TryArgs) -> Result<(), CommandError> {
    let (secrets, truststore) = (args.secret_file.as_deref(), args.truststore.as_deref());
    let timeout = Duration::from_millis(args.timeout.into());
    let worker = DirectWorker::new(&args.url, secrets, truststore, timeout);
    let worker = worker.map_err(CommandError::Failed)?;
    let mut client = args.client.connect().await?;
    let mut records = newest::records(&mut client, &args.topic, args.last.into()).await?;
    if records.is_empty() {
        return Err(CommandError::Failed(format!("{} has no records", args.topic)));
    }
    let mut decoder = RecordDecoder::new(&args.topic, Vec::new());
    for (side, format) in [(Side::Key, args.formats.0), (Side::Value, args.formats.1)] {
        for record in records.iter_mut().filter(|_| format == Encoding::Json) {
            decoder.decode(&mut client, record, side).await?;
        }
    }
    let mut trial = Trial::new(&args, records).map_err(CommandError::Failed)?;
    let mut calls = 0;
    let mut slowest = Duration::ZERO;
    while let Some(call) = trial.next_call() {
        let request = &call.request;
        if !args.client.json {
            let headers = request.headers.iter().filter(|(name, _)| name.starts_with("vltava-"));
            for (name, value) in headers {
                output::line(&format!("> {name}: {value}"))?;
            }
            print('>', &request.body)?;
        }
        let begun = Instant::now();
        let response = worker.call(request.clone()).await;
        let response =
            response.map_err(|error| CommandError::Failed(format!("{}: {error}", args.url)))?;
        calls += 1;
        slowest = slowest.max(begun.elapsed());
        if args.client.json {
            output::json_line(
                &json!({ "call": Data::of(&request.body), "answer": Data::of(&response) }),
            )?;
        } else {
            print('<', &response)?;
        }
        trial.apply(call, &response).map_err(CommandError::failed)?;
    }
    if args.client.json {
        return Ok(());
    }
    let slowest = duration(slowest.as_millis() as i64);
    output::line(&format!(
        "{} in {}, the slowest {slowest}; nothing was written",
        trial.summary(),
        plural(calls, "call")
    ))
}

/// Prints a body on one line.
fn print(direction: char, body: &[u8]) -> Result<(), CommandError> {
    let text = String::from_utf8_lossy(body).replace(['\n', '\r', '\t'], " ");
    let text = if body.is_empty() { "(empty)" } else { text.trim() };
    output::line(&format!("{direction} {text}"))
}

impl Trial {
    /// Fails at a record that a pipeline would not send.
    fn new(args: &TryArgs, records: Vec<ConsumedRecord>) -> Result<Self, String> {
        let is_keyed = args.keyed || args.key_field.is_some();
        let key_format = if args.key_field.is_some() { Encoding::Text } else { args.formats.0 };
        let formats = (key_format, args.formats.1);
        let event = |record: ConsumedRecord| {
            let ConsumedRecord { partition, offset, timestamp, mut key, value, headers } = record;
            let invalid =
                |problem: String| format!("{}/{partition}/{offset} {problem}", args.topic);
            if let Some(name) = &args.key_field {
                let found = value.as_deref().and_then(|value| field(value, name));
                key = Some(found.ok_or_else(|| invalid(format!("has no field {name}")))?);
            } else if is_keyed && key.is_none() {
                return Err(invalid("has no key; --key-field takes one from the value".to_owned()));
            }
            for (part, format, bytes) in [("key", formats.0, &key), ("value", formats.1, &value)] {
                format.check(bytes.as_deref()).map_err(|error| {
                    let name = format.name();
                    invalid(format!("has a {part} that is not {name} (see --formats): {error}"))
                })?;
            }
            Ok(Event { time: timestamp, key, value, headers, is_timer: false })
        };
        let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        Ok(Self {
            is_keyed,
            is_push: args.push,
            batch: args.batch.into(),
            formats,
            output_formats: args.output_formats,
            run: format!("try-{:x}", now.as_millis()),
            events: records.into_iter().map(event).collect::<Result<_, _>>()?,
            keys: BTreeMap::new(),
            has_sent_timers: false,
            sent: 0,
            timers: 0,
            outputs: 0,
            failed: 0,
        })
    }

    fn next_call(&mut self) -> Option<Call> {
        self.queue_due_timers();
        let is_timer = self.events.front()?.is_timer;
        self.has_sent_timers = is_timer;
        let count =
            self.events.iter().take(self.batch).take_while(|it| it.is_timer == is_timer).count();
        // A key occurs once in a call, so its events are neighbors. They keep their order.
        self.events.make_contiguous()[..count].sort_by(|a, b| a.key.cmp(&b.key));
        let mut writer = CallWriter::new(SENDER.0, SENDER.1, self.formats);
        let mut keys = Vec::new();
        for _ in 0..count {
            let event = self.events.front()?;
            let id = format!("{}-{:016x}", self.run, self.sent);
            let mut buffer = Vec::new();
            let headers =
                event.headers.iter().map(|(key, value)| Header { key, value: value.as_deref() });
            let headers = Headers::write(&headers.collect::<Vec<_>>(), &mut buffer);
            let (key, value) = (event.key.as_deref(), event.value.as_deref());
            let sent = CallEvent { id: &id, time: event.time, value, headers, is_timer };
            if self.is_push {
                let request = push_request(SENDER, self.formats, key, &sent);
                self.pop();
                return Some(Call { request, keys, counts: Vec::new() });
            }
            let kept = key.and_then(|key| self.keys.get(key));
            let state = kept.and_then(|it| it.state.as_deref());
            let item = CallItem { key, state, wake_at: kept.and_then(|it| it.wake_at) };
            let is_new = key.is_none() || keys.last() != Some(&event.key);
            if !writer.add(is_new.then_some(&item), &sent) {
                break;
            }
            keys.extend(is_new.then(|| event.key.clone()));
            self.pop();
        }
        writer.finish().map(|(request, counts)| Call { request, keys, counts })
    }

    fn pop(&mut self) {
        self.timers += u64::from(self.events.pop_front().is_some_and(|event| event.is_timer));
        self.sent += 1;
    }

    /// Puts the timers first whose time the next record has reached; after the last record, all.
    fn queue_due_timers(&mut self) {
        if self.has_sent_timers {
            return;
        }
        let now = self.events.front().map(|event| event.time);
        let mut due = Vec::new();
        for (key, kept) in &mut self.keys {
            if let Some(time) = kept.wake_at.take_if(|at| now.is_none_or(|now| *at <= now)) {
                due.push(Event {
                    time,
                    key: Some(key.clone()),
                    is_timer: true,
                    ..Event::default()
                });
            }
        }
        due.sort_by_key(|timer| timer.time);
        due.into_iter().rev().for_each(|timer| self.events.push_front(timer));
    }

    fn apply(&mut self, call: Call, response: &Bytes) -> Result<(), InvalidAnswer> {
        if self.is_push {
            return Ok(());
        }
        let items = read_answer(response, &call.counts, self.output_formats, self.is_keyed)?;
        for (key, item) in call.keys.into_iter().zip(items) {
            self.outputs += item.results.iter().flatten().map(Vec::len).sum::<usize>();
            self.failed += item.results.iter().filter(|result| result.is_err()).count() as u64;
            if let Some(key) = key.filter(|_| self.is_keyed) {
                let kept = self.keys.entry(key).or_default();
                kept.state = item.state.apply(kept.state.take());
                kept.wake_at = item.wake_at.apply(kept.wake_at);
            }
        }
        Ok(())
    }

    fn summary(&self) -> String {
        let records = plural(self.sent - self.timers, "record");
        if self.is_push {
            return format!("{records} accepted");
        }
        let also = |count, what| {
            if count == 0 { String::new() } else { format!(" and {}", plural(count, what)) }
        };
        let (timers, failed) = (also(self.timers, "timer"), also(self.failed, "error"));
        format!("{records}{timers} gave {}{failed}", plural(self.outputs, "output"))
    }
}

/// A field of a JSON object as text. `None` if it is missing or null.
fn field(value: &[u8], name: &str) -> Option<Vec<u8>> {
    let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(value).ok()?;
    let text = Some(fields.get(name)?.get()).filter(|text| *text != "null")?;
    Some(serde_json::from_str::<String>(text).unwrap_or_else(|_| text.to_owned()).into_bytes())
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::Value;
    use vltava_protocol::ids::{Offset, PartitionIndex};

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: TryArgs,
    }

    /// A trial of records at the times 10, 20 and so on.
    fn trial(options: &str, values: &[&str]) -> Result<Trial, String> {
        let line = Line::parse_from(format!("try url --topic t {options}").split_whitespace());
        let record = |(at, value): (i64, &&str)| ConsumedRecord {
            partition: PartitionIndex(0),
            offset: Offset(at),
            timestamp: Timestamp(10 * (at + 1)),
            key: None,
            value: Some(value.as_bytes().to_vec()),
            headers: Vec::new(),
        };
        Trial::new(&line.args, (0..).zip(values).map(record).collect())
    }

    /// Runs a worker that counts the events of each key, and always sets its timer 15 ms after the last one.
    /// Returns each item as `key state times`, with a `!` after the time of a timer.
    fn items_of(mut trial: Trial) -> Vec<String> {
        let mut seen = Vec::new();
        while let Some(call) = trial.next_call() {
            let body: Value = serde_json::from_slice(&call.request.body).unwrap();
            let response_to = |item: &Value| {
                let events = item["events"].as_array().unwrap();
                let time = |it: &Value| {
                    format!(" {}{}", it["time"], if it["timer"] == true { "!" } else { "" })
                };
                let times: String = events.iter().map(time).collect();
                seen.push(format!("{} {}{times}", item["key"].as_str().unwrap(), item["state"]));
                json!({
                    "state": item["state"].as_u64().unwrap_or(0) + events.len() as u64,
                    "wake_at": events.last().unwrap()["time"].as_i64().unwrap() + 15,
                    "results": vec![json!([]); events.len()],
                })
            };
            let items: Vec<_> = body["items"].as_array().unwrap().iter().map(response_to).collect();
            trial.apply(call, &json!({ "items": items }).to_string().into()).unwrap();
        }
        seen
    }

    #[test]
    fn states_are_carried_and_timers_are_sent_when_due_and_once_at_the_end() {
        let values = [r#"{"k":"a"}"#, r#"{"k":7}"#, r#"{"k":"a"}"#];
        let single = items_of(trial("--key-field k", &values).unwrap());
        assert_eq!(single, ["a null 10", "7 null 20", "a 1 25!", "a 2 30", "7 1 35!", "a 3 45!"]);
        let batched = items_of(trial("--key-field k --batch 9", &values).unwrap());
        assert_eq!(batched, ["7 null 20", "a null 10 30", "7 1 35!", "a 2 45!"]);
    }

    #[test]
    fn record_that_a_pipeline_would_not_send_is_named() {
        for (options, value, expected) in [
            ("--keyed", "1", "t/0/0 has no key"),
            ("--key-field k", r#"{"k":null}"#, "t/0/0 has no field k"),
            ("", "{", "t/0/0 has a value that is not json"),
        ] {
            let error = trial(options, &[value]).err().unwrap();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
