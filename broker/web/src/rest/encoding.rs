//! Turns the JSON of keys and values into their bytes, with a schema of the registry or without one.
//!
//! ```text
//! Choice: what the request says ─> Encoding: a format, or a parsed schema ─> encode
//! ```

use std::sync::Arc;

use axum::http::StatusCode;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use vltava_access::schema_decoder::Side;
use vltava_access::schemas::{
    Definition, Deleted, NewSchema, RegistryError, SchemaKey, Schemas, SubjectVersion,
};
use vltava_schemas::{Branches, MessageId, Schema, wire};

use super::Api;
use super::body::BODY_BYTES_MAX;
use super::error::RestError;
use super::json::Format;
use super::produce::Draft;
use super::strict::Number;

/// A schema's defaults can make a record much larger than its JSON. Records that are encoded together may
/// grow by this factor, and by these bytes.
const GROWTH_MAX: usize = 8;
const GROWTH_BYTES_MAX: usize = 1 << 20;

/// What a request says about the encoding of its keys, or of its values.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Choice {
    pub(super) side: Side,
    pub(super) format: Option<Format>,
    /// The format if the request says nothing, and the topic has no schema.
    pub(super) default: Format,
    pub(super) subject: Option<String>,
    /// How to name the subject, if the request does not.
    pub(super) strategy: Strategy,
    /// By default, the latest version of the subject.
    pub(super) source: Option<Source>,
    /// The full name of a Protobuf message; by default, the first one.
    pub(super) message: Option<String>,
    /// Whether Avro's bytes have one character each, as in Avro's own JSON, or are base64.
    pub(super) is_standard: bool,
}

/// How a request names a schema.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Source {
    Id(Number),
    Version(Number),
    /// It is registered if it is new.
    Text(String),
}

/// Confluent's subject name strategies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize)]
pub(super) enum Strategy {
    #[default]
    #[serde(rename = "TOPIC_NAME")]
    Topic,
    #[serde(rename = "RECORD_NAME")]
    Record,
    #[serde(rename = "TOPIC_RECORD_NAME")]
    TopicRecord,
}

#[derive(Clone, Debug)]
pub(super) enum Encoding {
    Plain(Format),
    Schema {
        version: Arc<SubjectVersion>,
        schema: Arc<Schema>,
        message: MessageId,
        is_standard: bool,
    },
}

/// A record whose key and value are still JSON.
#[derive(Debug)]
pub(super) struct Unencoded {
    pub(super) draft: Draft,
    pub(super) data: [Option<Bytes>; 2],
    /// The branches of their unions, as a read shows them.
    pub(super) branches: [Option<Bytes>; 2],
}

/// The part of `body` that `data` was parsed from. Serde has turned a null into `None`.
pub(super) fn slice(body: &Bytes, data: Option<&RawValue>) -> Option<Bytes> {
    data.map(|data| body.slice_ref(data.get().as_bytes()))
}

impl Choice {
    /// A choice that names no schema.
    pub(super) fn new(side: Side, format: Option<Format>, default: Format) -> Self {
        let strategy = Strategy::default();
        let (subject, source, message) = (None, None, None);
        Self { side, format, default, subject, strategy, source, message, is_standard: true }
    }

    fn names_schema(&self) -> bool {
        let has_name = self.subject.is_some() || self.message.is_some();
        has_name || self.strategy != Strategy::Topic || self.source.is_some()
    }

    fn message(&self, schema: &Schema) -> Result<MessageId, RestError> {
        let Some(name) = &self.message else { return Ok(MessageId::FIRST) };
        let unknown = || RestError::invalid_schema(format!("the schema has no message {name}"));
        schema.find_message(name).ok_or_else(unknown)
    }

    /// `is_used` is whether any record has this side.
    pub(super) async fn encoding(
        &self,
        api: &Api,
        topic: &str,
        is_used: bool,
    ) -> Result<Encoding, RestError> {
        let is_plain = self.format.is_some_and(|format| format.schema_type().is_none());
        let is_required = self.names_schema() || (self.format.is_some() && !is_plain);
        let is_sealed = self.side == Side::Value && api.sealed.contains_key(topic);
        let schemas = api.access.schemas();
        let side = self.side.name();
        if is_required && is_plain {
            return Err(RestError::invalid_schema("this format cannot have a schema"));
        }
        if is_required && is_sealed {
            let reason = "the values of this topic are encrypted, and cannot have a schema";
            return Err(RestError::invalid_schema(reason));
        }
        let plain = Encoding::Plain(self.format.unwrap_or(self.default));
        if !is_used || is_plain || is_sealed || !(is_required || schemas.exists()) {
            return Ok(plain);
        }
        let subject = self.subject(api, topic).await?;
        let found = self.find(&schemas, &subject).await.map_err(RestError::of_schema)?;
        let Some((version, schema)) = found else {
            let message = format!(
                "Request includes {side}s but does not include {side} schema, and the subject \
                 '{subject}' has none"
            );
            let code = if self.side == Side::Key { 42_201 } else { 42_202 };
            let missing = RestError { code, ..RestError::unprocessable(message) };
            return if is_required { Err(missing) } else { Ok(plain) };
        };
        let actual = schema.schema_type();
        if let Some(wanted) = self.format.and_then(Format::schema_type).filter(|it| *it != actual) {
            let reason = format!("the schema with the id {} is {actual}, not {wanted}", version.id);
            return Err(RestError::invalid_schema(reason));
        }
        let message = self.message(&schema)?;
        let is_standard = self.is_standard;
        Ok(Encoding::Schema { version: version.into(), schema, message, is_standard })
    }

    fn definition(&self, text: &str) -> Definition {
        Definition::new(self.format.and_then(Format::schema_type).unwrap_or_default(), text)
    }

    async fn subject(&self, api: &Api, topic: &str) -> Result<String, RestError> {
        let schema = match (&self.subject, self.strategy, &self.source) {
            (Some(subject), ..) => return Ok(subject.clone()),
            (None, Strategy::Topic, _) => return Ok(self.side.subject(topic)),
            (None, _, Some(Source::Text(text))) => {
                let Definition { schema_type, schema, .. } = self.definition(text);
                let parsed = api.compute(move || Schema::parse(schema_type, &schema, &[])).await;
                Arc::new(parsed.map_err(RestError::invalid_schema)?)
            }
            (None, _, Some(Source::Id(id))) => {
                by_id(&api.access.schemas(), *id, "").await.map_err(RestError::of_schema)?.1
            }
            (None, ..) => {
                let reason = "this subject name strategy needs a schema or its id";
                return Err(RestError::invalid_schema(reason));
            }
        };
        let name = schema.name(self.message(&schema)?);
        let name = name.ok_or_else(|| RestError::invalid_schema("the schema has no name"))?;
        Ok(if self.strategy == Strategy::Record { name.into() } else { format!("{topic}-{name}") })
    }

    /// `None` if the request names no schema, and the subject has none.
    async fn find(&self, schemas: &Schemas, subject: &str) -> Result<Option<Found>, RegistryError> {
        let version = match &self.source {
            None => return schemas.latest(subject).await,
            Some(Source::Id(id)) => return by_id(schemas, *id, subject).await.map(Some),
            Some(Source::Version(Number(number))) => {
                schemas.version(subject, number.to_string().parse()?, Deleted::Exclude).await?
            }
            Some(Source::Text(text)) => {
                let schema = NewSchema::from(self.definition(text));
                // A client may use a known schema without the permission to register.
                match schemas.lookup(subject, schema.clone(), Deleted::Exclude).await {
                    Err(error) if error.is_not_found() => schemas.register(subject, schema).await?,
                    found => found?,
                }
            }
        };
        let schema = schemas.parse(&version).await?;
        Ok(Some((version, schema)))
    }
}

type Found = (SubjectVersion, Arc<Schema>);

/// The schema with an id, as a version of `subject` if that has it. Whether a topic accepts the schemas of
/// other subjects depends on its validation.
async fn by_id(
    schemas: &Schemas,
    Number(id): Number,
    subject: &str,
) -> Result<Found, RegistryError> {
    let id = u32::try_from(id).map_err(|_| RegistryError::IdNotFound(id.to_string()))?;
    let stored = schemas.schema(SchemaKey::Id(id), subject).await?;
    let schema = schemas.parse(&stored.version).await?;
    Ok((stored.version, schema))
}

impl Encoding {
    /// The encodings of the keys and the values of `records`.
    pub(super) async fn choose(
        api: &Api,
        topic: &str,
        [key, value]: &[Choice; 2],
        records: &[Unencoded],
    ) -> Result<[Self; 2], RestError> {
        let is_used = |side: usize| records.iter().any(|record| record.data[side].is_some());
        let key = key.encoding(api, topic, is_used(0)).await?;
        Ok([key, value.encoding(api, topic, is_used(1)).await?])
    }

    pub(super) fn schema_id(&self) -> Option<u32> {
        match self {
            Self::Plain(_) => None,
            Self::Schema { version, .. } => Some(version.id),
        }
    }

    /// What v3 reports about a key or a value of `size` bytes.
    pub(super) fn describe(&self, size: usize) -> Value {
        match self {
            Self::Plain(format) => json!({ "type": format, "size": size }),
            Self::Schema { version, schema, .. } => json!({
                "type": Format::from(schema.schema_type()),
                "subject": version.subject,
                "schema_id": version.id,
                "schema_version": version.version,
                "size": size,
            }),
        }
    }

    /// `branches` is the JSON of [`Branches::names`].
    pub(super) fn bytes(&self, json: &[u8], branches: Option<&[u8]>) -> Result<Vec<u8>, RestError> {
        match self {
            Self::Plain(format) => format.read(str::from_utf8(json).map_err(RestError::malformed)?),
            Self::Schema { version, schema, message, is_standard } => {
                let mut known = Branches::default();
                if let Some(branches) = branches {
                    known.names = serde_json::from_slice(branches)
                        .map_err(|error| RestError::conversion(format!("its branches: {error}")))?;
                }
                // Confluent's API has no branches, so this value comes from a read, with bytes in base64.
                let is_standard = *is_standard && known.names.is_empty();
                let encode =
                    if is_standard { Schema::encode_standard } else { Schema::encode_typed };
                let mut bytes = wire::prefix(version.id).to_vec();
                encode(schema, *message, json, &known, &mut bytes).map_err(|error| {
                    let SubjectVersion { subject, version, .. } = &**version;
                    RestError::conversion(format!("{error} (version {version} of {subject})"))
                })?;
                Ok(bytes)
            }
        }
    }
}

/// Encodes records. An invalid one does not affect the others.
pub(super) async fn encode(
    api: &Api,
    encodings: [Encoding; 2],
    records: Vec<Unencoded>,
) -> Vec<Result<Draft, RestError>> {
    if encodings.iter().all(|encoding| encoding.schema_id().is_none()) {
        return encode_all(&encodings, records);
    }
    api.compute(move || encode_all(&encodings, records)).await
}

fn encode_all(encodings: &[Encoding; 2], records: Vec<Unencoded>) -> Vec<Result<Draft, RestError>> {
    let given: usize = records.iter().flat_map(|it| it.data.iter().flatten()).map(Bytes::len).sum();
    let bytes_max = (given * GROWTH_MAX + GROWTH_BYTES_MAX).min(2 * BODY_BYTES_MAX);
    let mut bytes = 0;
    let encode = |Unencoded { draft, data, branches }| {
        if bytes > bytes_max {
            let message = format!("the encoded records exceed {bytes_max} bytes: send fewer");
            return Err(RestError::new(StatusCode::PAYLOAD_TOO_LARGE, message));
        }
        let [key, value] = [0, 1].map(|side| {
            let known = branches[side].as_deref();
            let encoded = data[side].as_ref().map(|json| encodings[side].bytes(json, known));
            encoded.transpose().inspect(|encoded| bytes += encoded.as_ref().map_or(0, Vec::len))
        });
        Ok(Draft { key: key?, value: value?, ..draft })
    };
    records.into_iter().map(encode).collect()
}

#[cfg(test)]
mod tests {
    use vltava_schemas::SchemaType;

    use super::*;

    fn avro(text: &str) -> Encoding {
        let version = SubjectVersion {
            subject: "orders-value".into(),
            version: 2,
            id: 7,
            guid: wire::Guid::nil(),
            is_deleted: false,
            timestamp: None,
            definition: Arc::default(),
        };
        let schema = Arc::new(Schema::parse(SchemaType::Avro, text, &[]).unwrap());
        Encoding::Schema {
            version: version.into(),
            schema,
            message: MessageId::FIRST,
            is_standard: true,
        }
    }

    fn record(key: &'static str, value: &'static str) -> Unencoded {
        let data = [Some(key.into()), Some(value.into())];
        Unencoded { draft: Draft::default(), data, branches: [None, None] }
    }

    #[test]
    fn value_keeps_the_branch_that_a_read_has_shown() {
        let encoding = avro(r#"["int","long"]"#);
        let with = |branches: &str| encoding.bytes(b"5", Some(branches.as_bytes()));
        assert_eq!(encoding.bytes(b"5", None).unwrap(), [0, 0, 0, 0, 7, 0, 10]);
        assert_eq!(with(r#"{"":"long"}"#).unwrap(), [0, 0, 0, 0, 7, 2, 10]);
        assert_eq!(with(r#"{"":"double"}"#).unwrap_err().code, 42_203);
        assert_eq!(with("[]").unwrap_err().code, 42_203);
    }

    #[test]
    fn bytes_are_base64_only_with_the_branches_of_a_read() {
        let encoding = avro(r#""bytes""#);
        let Encoding::Schema { schema, .. } = &encoding else { unreachable!() };
        let shown = serde_json::to_string(&schema.branches(b"\x06abc").unwrap()).unwrap();
        assert_eq!(shown, r#"{"":"bytes"}"#);
        let written = |branches| encoding.bytes(br#""YWJj""#, branches).unwrap().split_off(5);
        assert_eq!(written(Some(shown.as_bytes())), b"\x06abc");
        assert_eq!(written(Some(b"{}")), written(None));
        assert_eq!(written(None), b"\x08YWJj");
    }

    #[test]
    fn invalid_record_fails_alone() {
        let encodings = [Encoding::Plain(Format::Binary), avro(r#""int""#)];
        let records = vec![record(r#""?""#, "1"), record(r#""aw==""#, "1"), record(r#""""#, "[]")];
        let [key, valid, value] = encode_all(&encodings, records).try_into().unwrap();
        let valid = valid.unwrap();
        let value = value.unwrap_err();
        assert_eq!((valid.key, valid.value), (Some(vec![b'k']), Some(vec![0, 0, 0, 0, 7, 2])));
        assert_eq!((key.unwrap_err().code, value.code), (42_203, 42_203));
        assert!(value.message.ends_with("(version 2 of orders-value)"), "{value:?}");
    }

    #[test]
    fn records_that_grow_by_their_defaults_are_rejected_at_a_limit() {
        let field = json!({ "name": "a", "type": "string", "default": "x".repeat(10_000) });
        let schema = json!({ "type": "record", "name": "R", "fields": [field] });
        let encodings = [Encoding::Plain(Format::Json), avro(&schema.to_string())];
        let encoded = encode_all(&encodings, (0..1000).map(|_| record("1", "{}")).collect());
        let accepted = encoded.iter().take_while(|draft| draft.is_ok()).count();
        assert!((100..120).contains(&accepted), "{accepted}");
        assert!(encoded[accepted..].iter().all(|draft| draft.as_ref().unwrap_err().code == 413));
    }
}
