//! Writes one record. Its audit event says where the record is, and nothing of its content.

use std::sync::Arc;

use axum::http::StatusCode;
use serde::Deserialize;
use vltava_access::Action;
use vltava_access::schema_decoder::Side;
use vltava_findings::text::{self, plural};
use vltava_metadata::audit::Outcome;
use vltava_metadata::config::topic::TopicConfig;
use vltava_metadata::image::{TopicImage, TopicKind};
use vltava_metadata::security::Operation;
use vltava_metadata::shell::{argument, option};
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::ids::PartitionIndex;
use vltava_protocol::record::batch::BATCH_HEADER_BYTES;
use vltava_protocol::record::partitioner::partition_of_key;

use crate::console::change::{Change, Effect, Preview};
use crate::console::context::RequestContext;
use crate::console::error::ApiError;
use crate::rest::{Draft, Encoded, RecordWriter, RestError, SchemaChoice};

pub(super) const INTERNAL: &str = "Only the broker writes to this topic.";
/// The most headers of a record.
const HEADERS_MAX: usize = 50;

type Headers = Vec<(String, Option<Vec<u8>>)>;

/// `produce-record`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ProduceRecord {
    topic: String,
    /// By default, the key decides, as with Java producers.
    partition: Option<i32>,
    key: Option<String>,
    /// Required, unless it is a tombstone.
    value: Option<String>,
    #[serde(default)]
    tombstone: bool,
    /// Each is `name=value`.
    #[serde(default)]
    headers: Vec<String>,
    /// Writes key and value as they are, even if the topic has schemas.
    #[serde(default)]
    raw: bool,
    /// The schema of the value. By default, the latest one of the topic.
    subject: Option<String>,
    version: Option<i32>,
    message: Option<String>,
}

/// A record that is checked and encoded.
struct Prepared {
    writer: RecordWriter,
    topic: Arc<TopicImage>,
    is_compacted: bool,
    /// `None` if any partition will do.
    partition: Option<i32>,
    key: Option<Encoded>,
    value: Option<Encoded>,
    headers: Headers,
}

impl Change for ProduceRecord {
    async fn preview(&self, cx: &RequestContext) -> Result<Preview, ApiError> {
        let record = self.prepare(cx).await?;
        let partition = record.partition.map_or("any".to_owned(), |index| index.to_string());
        let mut effects = vec![
            Effect::added(
                format!("Record in topic {}", self.topic),
                format!("partition {partition}"),
            ),
            Effect::added("Key", record.key.as_ref().map_or("none".to_owned(), describe)),
            Effect::added("Value", record.value.as_ref().map_or("tombstone".to_owned(), describe)),
        ];
        if !record.headers.is_empty() {
            effects.push(Effect::added("Headers", record.headers.len().to_string()));
        }
        let compaction = match (record.is_compacted, self.tombstone) {
            (true, true) => {
                Some("Compaction will delete all records with this key in this partition.")
            }
            (true, false) => {
                Some("Compaction will delete the earlier records with this key in this partition.")
            }
            (false, true) => {
                Some("This topic is not compacted, so a tombstone deletes nothing in it.")
            }
            (false, false) => None,
        };
        let mut warnings = Vec::from_iter(compaction);
        if record.partition != record.partition_of_key() && record.key.is_some() {
            warnings.push("Java producers send this key to another partition.");
        }
        if self.raw {
            warnings.push(
                "The record is written without a schema. A consumer that expects one will fail.",
            );
        }
        warnings.push("Consumers receive the record immediately. This cannot be undone.");
        Ok(Preview {
            effects,
            warnings: warnings.into_iter().map(str::to_owned).collect(),
            command: self.command(cx),
            confirm_name: (record.is_compacted && self.tombstone).then(|| self.topic.clone()),
        })
    }

    async fn apply(&self, cx: &RequestContext) -> Result<(), ApiError> {
        let Prepared { writer, topic, partition, key, value, headers, .. } =
            self.prepare(cx).await?;
        let action = || Action::new("record.produce", "topic", &self.topic);
        let mut change = cx.access().begin(|| action().and("tombstone", self.tombstone));
        if let Err(code) = change.topic(Operation::Write, topic.id) {
            change.finish(Err(code));
            return Err(ApiError::denied());
        }
        let [key, value] = [key, value].map(|encoded| encoded.map(|(bytes, _)| bytes));
        let draft = Draft { partition, key, value, headers, timestamp: None };
        match writer.write(&topic, draft).await {
            Ok(stored) => {
                change.add("partition", || stored.partition.0);
                change.add("offset", || stored.offset.0);
                change.finish(Ok(()));
                Ok(())
            }
            Err(error) => {
                // Only an error of the request itself proves that nothing was written.
                let is_rejected = error.status.is_client_error();
                let outcome = if is_rejected { Outcome::Failed } else { Outcome::Unknown };
                change.finish_as(outcome, Some(&error.code.to_string()));
                Err(rejection("value", &error))
            }
        }
    }

    fn topics(&self) -> Vec<&str> {
        vec![self.topic.as_str()]
    }
}

impl ProduceRecord {
    async fn prepare(&self, cx: &RequestContext) -> Result<Prepared, ApiError> {
        let topic = cx.access().topic(Operation::Write, self.topic.as_str());
        let topic = topic.map_err(|_| ApiError::denied())?;
        let missing = |_: ErrorCode| ApiError::missing("topic", &self.topic);
        let config = topic.config().map_err(missing)?;
        let topic = topic.image().map_err(missing)?;
        if topic.kind() != TopicKind::Data {
            return Err(ApiError::Forbidden(INTERNAL));
        }
        self.check_fields(&topic, &config)?;
        let headers = self.headers()?;
        let writer = cx.writer.admit(cx.access()).await.map_err(|it| rejection("value", &it))?;
        if self.value.is_some() && writer.is_sealed(&self.topic) {
            let error = "The values of this topic are encrypted. Write them through the HTTP API.";
            return Err(ApiError::field("value", error));
        }
        let subject = self.subject.clone();
        let message = self.message.clone();
        let schema = SchemaChoice { subject, version: self.version, message };
        let mut record = Prepared {
            key: self.encode(&writer, Side::Key, SchemaChoice::default()).await?,
            value: self.encode(&writer, Side::Value, schema).await?,
            is_compacted: config.cleanup_policy.compact,
            partition: None,
            writer,
            topic,
            headers,
        };
        record.partition = self.partition.or(record.partition_of_key());
        let data = record.key.iter().chain(&record.value).map(|(bytes, _)| bytes.len());
        let bytes: usize = data.chain(self.headers.iter().map(String::len)).sum();
        if (bytes + BATCH_HEADER_BYTES) as i64 > config.max_message_bytes.into() {
            let error = format!("The record has {bytes} bytes, too many for max.message.bytes.");
            return Err(ApiError::field("value", error));
        }
        Ok(record)
    }

    fn check_fields(&self, topic: &TopicImage, config: &TopicConfig) -> Result<(), ApiError> {
        let invalid = |field, error: &str| Err(ApiError::field(field, error));
        if self.partition.is_some_and(|index| topic.partition(PartitionIndex(index)).is_none()) {
            let last = topic.partitions.len().saturating_sub(1);
            return invalid("partition", &format!("This topic has the partitions 0 to {last}."));
        }
        if self.key.is_none() && (self.tombstone || config.cleanup_policy.compact) {
            let what = if self.tombstone { "A tombstone" } else { "A record of a compacted topic" };
            return invalid("key", &format!("{what} needs a key."));
        }
        match (self.tombstone, &self.value) {
            (true, Some(_)) => return invalid("value", "A tombstone has no value."),
            (false, None) => return invalid("value", "Enter a value, or write a tombstone."),
            _ => {}
        }
        if self.version.is_some_and(|version| version < 1) {
            return invalid("version", "Versions begin at 1.");
        }
        if let Some(field) = self.schema_field()
            && (self.raw || self.tombstone)
        {
            return invalid(field, "Only a value that is encoded has a schema.");
        }
        let texts = [("key", &self.key), ("value", &self.value)];
        let texts = texts.into_iter().filter_map(|(field, text)| Some((field, text.as_ref()?)));
        let mut texts = texts.chain(self.headers.iter().map(|header| ("headers", header)));
        // No command could have it as an argument.
        match texts.find(|(_, text)| text.contains('\0')) {
            Some((field, _)) => invalid(field, "It must not contain the character NUL."),
            None => Ok(()),
        }
    }

    /// The first field that selects a schema.
    fn schema_field(&self) -> Option<&'static str> {
        let fields = [
            ("subject", self.subject.is_some()),
            ("version", self.version.is_some()),
            ("message", self.message.is_some()),
        ];
        fields.into_iter().find(|(_, is_given)| *is_given).map(|(field, _)| field)
    }

    fn headers(&self) -> Result<Headers, ApiError> {
        if self.headers.len() > HEADERS_MAX {
            return Err(ApiError::field(
                "headers",
                format!("Enter at most {HEADERS_MAX} headers."),
            ));
        }
        let split = |header: &String| {
            let error = || format!("Write {} as name=value.", text::name(header));
            let (name, value) =
                header.split_once('=').ok_or_else(|| ApiError::field("headers", error()))?;
            Ok((name.to_owned(), Some(value.as_bytes().to_vec())))
        };
        self.headers.iter().map(split).collect()
    }

    async fn encode(
        &self,
        writer: &RecordWriter,
        side: Side,
        schema: SchemaChoice,
    ) -> Result<Option<Encoded>, ApiError> {
        let text = if side == Side::Key { &self.key } else { &self.value };
        let Some(text) = text.clone() else { return Ok(None) };
        if self.raw {
            return Ok(Some((text.into_bytes(), None)));
        }
        let encoded = writer.encode(&self.topic, side, text, schema).await;
        encoded.map(Some).map_err(|error| {
            let selecting = self.schema_field().filter(|_| side == Side::Value);
            match (error.mismatch(), selecting) {
                (Some(reason), _) => {
                    ApiError::field(side.name(), format!("It does not match the schema: {reason}."))
                }
                (None, field) => rejection(field.unwrap_or(side.name()), &error),
            }
        })
    }

    fn command(&self, cx: &RequestContext) -> String {
        let mut command = cx.commands().plain("produce");
        let numbers = [self.partition, self.version].map(|it| it.map(|it| it.to_string()));
        let options = [
            ("partition", &numbers[0]),
            ("key", &self.key),
            ("value", &self.value),
            ("subject", &self.subject),
            ("schema-version", &numbers[1]),
            ("message", &self.message),
        ];
        let options = options.into_iter().filter_map(|(name, text)| Some((name, text.as_ref()?)));
        for (name, text) in options.chain(self.headers.iter().map(|header| ("header", header))) {
            command.extend([" ", &option(name, text)]);
        }
        for (flag, is_set) in [(" --tombstone", self.tombstone), (" --raw", self.raw)] {
            command.extend(is_set.then_some(flag));
        }
        format!("{command} {}", argument(&self.topic))
    }
}

impl Prepared {
    fn partition_of_key(&self) -> Option<i32> {
        let (key, _) = self.key.as_ref()?;
        Some(partition_of_key(key, self.topic.partitions.len() as i32).0)
    }
}

fn describe((bytes, version): &Encoded) -> String {
    let size = plural(bytes.len(), "byte");
    version.as_ref().map_or_else(
        || format!("text, {size}"),
        |it| {
            format!("{}, {} version {}, {size}", it.definition.schema_type, it.subject, it.version)
        },
    )
}

/// An error of the HTTP API. One that the user can fix belongs to `field`.
fn rejection(field: &str, error: &RestError) -> ApiError {
    let message = text::sentence(&error.message);
    if error.status.is_client_error() && error.status != StatusCode::TOO_MANY_REQUESTS {
        ApiError::field(field, message)
    } else {
        ApiError::Unavailable(message)
    }
}
