//! What a request to the registry says: in its path, its query and its body.

use axum::extract::Query;
use axum::http::StatusCode;
use axum::http::request::Parts;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::value::RawValue;
use vltava_access::schemas::{
    Definition, Deleted, NewSchema, Reference, RegistryError, Schemas, Version,
};
use vltava_schemas::SchemaType;

use crate::rest::Api;
use crate::rest::error::RestError;
use crate::rest::strict::{AtMost, Number, Object};

/// The most bytes of a configuration, of metadata and of rules. Parsed JSON is many times larger.
const OBJECT_BYTES_MAX: usize = 64 << 10;
/// The most references of one schema.
const REFERENCES_MAX: usize = 1000;

/// A request of a caller.
#[derive(Debug)]
pub(in crate::rest) struct Call {
    pub(super) api: Api,
    pub(super) schemas: Schemas,
    /// Whether the client accepts fields that it does not know. Old ones fail on them, and all of
    /// Confluent's newer ones send a header that begins with `Confluent-`.
    pub(super) is_lenient: bool,
    /// The context of the path, as the prefix of a subject: `:.eu:`.
    context: Option<String>,
    segments: Vec<(&'static str, String)>,
    query: Vec<(String, String)>,
    body: Bytes,
}

/// The body that registers, looks up or checks a schema.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SchemaBody<'a> {
    schema: Option<String>,
    schema_type: Option<String>,
    references: Option<AtMost<Object<Reference>, REFERENCES_MAX>>,
    #[serde(borrow)]
    metadata: Option<&'a RawValue>,
    #[serde(borrow)]
    rule_set: Option<&'a RawValue>,
    id: Option<Number>,
    version: Option<Number>,
    schema_tags_to_add: Option<Vec<IgnoredAny>>,
    schema_tags_to_remove: Option<Vec<IgnoredAny>>,
}

impl Call {
    pub(super) fn new(
        api: Api,
        parts: &Parts,
        context: Option<&str>,
        segments: Vec<(&'static str, String)>,
        body: Bytes,
    ) -> Result<Self, RestError> {
        let Query(query) = Query::try_from_uri(&parts.uri)
            .map_err(|error| RestError::new(StatusCode::BAD_REQUEST, error.body_text()))?;
        Ok(Self {
            schemas: api.access.schemas(),
            api,
            is_lenient: parts.headers.keys().any(|name| name.as_str().starts_with("confluent-")),
            context: context.map(prefix_of_context),
            segments,
            query,
            body: to_utf8(body)?,
        })
    }

    /// The segment of the path with this name in the route.
    pub(super) fn segment(&self, name: &str) -> Option<&str> {
        self.segments.iter().find(|(known, _)| *known == name).map(|(_, text)| text.as_str())
    }

    /// All values of a parameter.
    pub(super) fn parameters(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.query.iter().filter(move |(known, _)| known == name).map(|(_, text)| text.as_str())
    }

    pub(super) fn parameter(&self, name: &'static str) -> Option<&str> {
        self.parameters(name).next()
    }

    /// As in Java, everything but `true` is false. Python sends `True` and `False`.
    pub(super) fn flag(&self, name: &'static str) -> bool {
        self.parameter(name).is_some_and(|text| text.eq_ignore_ascii_case("true"))
    }

    /// A subject or a prefix in the context of the path, unless it names its own.
    pub(super) fn qualified(&self, name: &str) -> String {
        match &self.context {
            Some(context) if !name.starts_with(":.") && !name.starts_with(":*:") => {
                format!("{context}{name}")
            }
            _ => name.to_owned(),
        }
    }

    /// The subject of the path, or else that of the query, which only selects a context and may be empty.
    pub(super) fn subject(&self) -> String {
        self.qualified(self.segment("subject").or(self.parameter("subject")).unwrap_or_default())
    }

    /// The subject or the context that a configuration or a mode is for; empty for the whole registry.
    pub(super) fn scope(&self) -> String {
        self.qualified(self.segment("subject").unwrap_or_default())
    }

    /// The prefix of the subjects to list. `default` applies outside of a context.
    pub(super) fn prefix(&self, default: &str) -> String {
        let default = if self.context.is_some() { "" } else { default };
        self.qualified(self.parameter("subjectPrefix").unwrap_or(default))
    }

    /// The version of the path, if the route has one.
    pub(super) fn version(&self) -> Result<Option<Version>, RegistryError> {
        self.segment("version").map(str::parse).transpose()
    }

    pub(super) fn deleted(&self) -> Deleted {
        match (self.flag("deletedOnly"), self.flag("deleted")) {
            (true, _) => Deleted::Only,
            (false, true) => Deleted::Include,
            (false, false) => Deleted::Exclude,
        }
    }

    /// How many items of a list to skip, and how many to return. A limit below 1 means all.
    pub(super) fn range(&self) -> Result<(usize, usize), RestError> {
        let number = |name| {
            let number = self.parameter(name).map_or(Ok(0), str::parse::<i64>);
            let invalid = format!("the parameter {name} is not a number");
            let number = number.map_err(|_| RestError::new(StatusCode::BAD_REQUEST, invalid))?;
            Ok::<_, RestError>(usize::try_from(number).unwrap_or(0))
        };
        Ok((number("offset")?, Some(number("limit")?).filter(|it| *it > 0).unwrap_or(usize::MAX)))
    }

    /// The body, if it is a small object.
    pub(super) fn object(&self) -> Result<Value, RestError> {
        object(self.body()?)
    }

    /// The schema of the body.
    pub(super) fn schema(&self) -> Result<NewSchema, RestError> {
        Ok(NewSchema { normalize: self.flag("normalize"), ..schema(self.body()?)? })
    }

    fn body(&self) -> Result<&[u8], RestError> {
        let body = Some(self.body.trim_ascii()).filter(|body| !body.is_empty());
        body.ok_or_else(|| RestError::unprocessable("the request needs a body"))
    }
}

/// Turns `eu`, `.eu` and `:.eu:` into the last form.
fn prefix_of_context(name: &str) -> String {
    let name = name.trim_matches(':');
    format!(":.{}:", name.strip_prefix('.').unwrap_or(name))
}

/// JSON in UTF-16 begins with a byte order mark, or with a character that has a zero byte.
fn to_utf8(body: Bytes) -> Result<Bytes, RestError> {
    let unit: fn([u8; 2]) -> u16 = match body[..] {
        [0xfe, 0xff, ..] | [0, _, ..] => u16::from_be_bytes,
        [0xff, 0xfe, ..] | [_, 0, ..] => u16::from_le_bytes,
        _ => return Ok(body),
    };
    let units = body.as_chunks::<2>().0.iter().copied().map(unit);
    let text: Result<String, _> =
        char::decode_utf16(units.skip_while(|it| *it == 0xfeff)).collect();
    text.map(Bytes::from).map_err(RestError::malformed)
}

fn object(json: &[u8]) -> Result<Value, RestError> {
    if json.len() > OBJECT_BYTES_MAX {
        return Err(RestError::too_large(OBJECT_BYTES_MAX));
    }
    serde_json::from_slice(json).map(Value::Object).map_err(RestError::malformed)
}

fn schema(json: &[u8]) -> Result<NewSchema, RestError> {
    let Object::<SchemaBody<'_>>(body) =
        serde_json::from_slice(json).map_err(RestError::malformed)?;
    if body.schema_tags_to_add.iter().chain(&body.schema_tags_to_remove).any(|it| !it.is_empty()) {
        let reason =
            "schemaTagsToAdd and schemaTagsToRemove are not supported: edit the tags in the schema";
        return Err(RegistryError::InvalidSchema(reason.to_owned()).into());
    }
    let schema_type = body.schema_type.as_deref().filter(|name| !name.is_empty());
    let schema_type = schema_type.map_or(Ok(SchemaType::Avro), |name| {
        let unknown = format!("the type {name:.100} is not AVRO, JSON or PROTOBUF");
        SchemaType::from_name(name).ok_or(RegistryError::InvalidSchema(unknown))
    });
    let object = |json: Option<&RawValue>| json.map(|it| object(it.get().as_bytes())).transpose();
    let references = body.references.into_iter().flat_map(|AtMost(all)| all);
    let definition = Definition {
        schema_type: schema_type?,
        references: references.map(|Object(reference)| reference).collect(),
        metadata: object(body.metadata)?,
        rule_set: object(body.rule_set)?,
        schema: body.schema.unwrap_or_default(),
    };
    // Clients send 0 for none, and also -1 for no id.
    let id = body.id.map(|it| it.0).filter(|id| *id > 0).map(i32::unsigned_abs);
    let version =
        body.version.map(|it| it.0).filter(|it| *it > 0 || *it == NewSchema::NEXT_VERSION);
    Ok(NewSchema { definition, id, version, normalize: false })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_of_all_clients_are_accepted_and_invalid_ones_rejected() {
        let plain = NewSchema::from(Definition::new(SchemaType::Avro, "x"));
        for body in [
            r#"{"schema":"x"}"#,
            r#"{"schema":"x","schemaType":"","id":-1,"version":0,"references":[],"other":[1]}"#,
            r#"{"schema":"x","schemaType":null,"id":null,"references":null,"metadata":null}"#,
            r#"{"schema":"x","schemaTagsToAdd":[],"schemaTagsToRemove":null}"#,
        ] {
            assert_eq!(schema(body.as_bytes()), Ok(plain.clone()), "{body}");
        }
        let imported = schema(br#"{"schemaType":"JSON","id":"7","version":2}"#).unwrap();
        assert_eq!((imported.id, imported.version), (Some(7), Some(2)));
        let reference = r#"{"name":"a","subject":"b","version":1},"#;
        for (body, code) in [
            ("{", 400),
            (r#"["x"]"#, 400),
            (r#"{"schema":{"type":"string"}}"#, 400),
            (r#"{"schemaType":"XML"}"#, 42_201),
            (r#"{"schema":"x","schemaTagsToAdd":[{"tags":["PII"]}]}"#, 42_201),
            (r#"{"schema":"x","schemaTagsToRemove":[{"tags":["PII"]}]}"#, 42_201),
            (r#"{"metadata":[]}"#, 400),
            (&format!(r#"{{"ruleSet":{{"a":"{}"}}}}"#, "x".repeat(OBJECT_BYTES_MAX)), 413),
            (&format!(r#"{{"references":[{}]}}"#, reference.repeat(1001).trim_matches(',')), 400),
        ] {
            assert_eq!(schema(body.as_bytes()).unwrap_err().code, code, "{body:.80}");
        }
    }

    #[test]
    fn body_may_be_in_utf_16() {
        for text in ["{\"ř\":1}", "\u{feff}{\"ř\":1}"] {
            for bytes in [u16::to_be_bytes, u16::to_le_bytes] {
                let body: Vec<u8> = text.encode_utf16().flat_map(bytes).collect();
                assert_eq!(to_utf8(body.into()).unwrap(), "{\"ř\":1}");
            }
        }
    }

    #[test]
    fn names_of_contexts_become_prefixes() {
        for name in ["eu", ".eu", ":.eu:", ":.eu"] {
            assert_eq!(prefix_of_context(name), ":.eu:");
        }
        assert_eq!(prefix_of_context("."), ":.:");
    }
}
