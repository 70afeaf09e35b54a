//! The records of `_schemas`, in the format of Confluent's registry: key and value are JSON.
//!
//! | key | value |
//! | --- | --- |
//! | `SCHEMA`, subject, version | the id, the definition, and whether it is soft deleted |
//! | `CONFIG` or `MODE`, scope | the configuration or the mode |
//! | `CONTEXT`, name | nothing more |
//! | `DELETE_SUBJECT`, subject | a version: all up to it that are *earlier in the log* are soft deleted |
//! | `CLEAR_SUBJECT`, scope | nothing more: the soft deleted versions earlier in the log are gone |
//!
//! Keys are written byte for byte as that registry writes them today, and read in any order of their fields.
//! It ignores the fields that we add to a value, `warning` and `vltavaOwner`.

use std::sync::Arc;

use bytes::Bytes;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use vltava_schemas::scan;

use super::{Config, Definition, Entry, Mode, SubjectVersion};

const TENANT: &str = "default";
/// The field of a value with the user to whom the record is charged. Since cluster version 6.
const OWNER: &str = "vltavaOwner";

/// A key, and a value or a tombstone.
pub(super) type Record = (Bytes, Option<Bytes>);

/// What a key means, whatever its bytes are.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Key {
    Schema(String, i32),
    Config(Option<String>),
    Mode(Option<String>),
    Context(String),
    DeleteSubject(String),
    ClearSubject(Option<String>),
}

/// What a record with a value means.
pub(super) enum Content {
    Schema(Entry),
    Config(Option<String>, Config),
    Mode(Option<String>, Mode),
    Context(String),
    DeleteSubject(String, i32),
    ClearSubject(Option<String>),
}

#[derive(Deserialize)]
struct KeyFields {
    keytype: String,
    subject: Option<String>,
    version: Option<i32>,
    context: Option<String>,
}

/// The fields of all values, except for a definition and a configuration.
#[derive(Deserialize)]
struct ValueFields {
    id: Option<u32>,
    version: Option<i32>,
    deleted: Option<bool>,
    ts: Option<i64>,
    warning: Option<String>,
    mode: Option<Mode>,
}

impl Key {
    /// `None` for `NOOP`, which means nothing.
    pub(super) fn decode(bytes: &[u8]) -> Result<Option<Self>, String> {
        let KeyFields { keytype, subject, version, context } = parse(bytes, "key")?;
        let subject = subject.filter(|subject| !subject.is_empty());
        let key = match keytype.as_str() {
            "SCHEMA" => version.map(|version| Self::Schema(subject.unwrap_or_default(), version)),
            "CONFIG" => Some(Self::Config(subject)),
            "MODE" => Some(Self::Mode(subject)),
            "CONTEXT" => context.map(Self::Context),
            "DELETE_SUBJECT" => Some(Self::DeleteSubject(subject.unwrap_or_default())),
            "CLEAR_SUBJECT" => Some(Self::ClearSubject(subject)),
            "NOOP" => return Ok(None),
            _ => {
                return Err(format!(
                    "a record of type {keytype} was written by a newer version, or by another registry"
                ));
            }
        };
        key.map(Some).ok_or_else(|| format!("a key of type {keytype} lacks a field"))
    }

    pub(super) fn encode(&self) -> Bytes {
        let field = |subject: &String| format!(r#","subject":{}"#, json!(subject));
        let scoped = |scope: &Option<String>| scope.as_ref().map_or_default(field);
        let (keytype, fields) = match self {
            Self::Schema(subject, version) => {
                ("SCHEMA", format!(r#"{},"version":{version}"#, field(subject)))
            }
            Self::Config(scope) => ("CONFIG", scoped(scope)),
            Self::Mode(scope) => ("MODE", scoped(scope)),
            Self::Context(name) => {
                ("CONTEXT", format!(r#","tenant":"{TENANT}","context":{}"#, json!(name)))
            }
            Self::DeleteSubject(subject) => ("DELETE_SUBJECT", field(subject)),
            Self::ClearSubject(scope) => ("CLEAR_SUBJECT", scoped(scope)),
        };
        let magic = u8::from(matches!(self, Self::Schema(..)));
        format!(r#"{{"keytype":"{keytype}"{fields},"magic":{magic}}}"#).into()
    }
}

impl Content {
    pub(super) fn decode(key: &Key, bytes: &[u8]) -> Result<Self, String> {
        let missing = |field: &str| format!("the value of {key:?} has no {field}");
        let fields = || parse::<ValueFields>(bytes, "value");
        Ok(match key.clone() {
            Key::Schema(subject, version) => {
                let ValueFields { id, deleted, ts: timestamp, warning, .. } = fields()?;
                let definition = Arc::new(parse::<Definition>(bytes, "schema")?);
                let id = id.ok_or_else(|| missing("id"))?;
                let guid = definition.guid();
                let is_deleted = deleted.unwrap_or_default();
                let version = SubjectVersion {
                    subject,
                    version,
                    id,
                    guid,
                    is_deleted,
                    timestamp,
                    definition,
                };
                Self::Schema(Entry { version, warning })
            }
            Key::Config(scope) => {
                let mut config: Config = parse(bytes, "configuration")?;
                config
                    .other
                    .retain(|name, _| !matches!(&**name, "subject" | "offset" | "ts" | OWNER));
                Self::Config(scope, config)
            }
            Key::Mode(scope) => Self::Mode(scope, fields()?.mode.ok_or_else(|| missing("mode"))?),
            Key::Context(name) => Self::Context(name),
            Key::DeleteSubject(subject) => {
                Self::DeleteSubject(subject, fields()?.version.ok_or_else(|| missing("version"))?)
            }
            Key::ClearSubject(scope) => Self::ClearSubject(scope),
        })
    }

    pub(super) fn encode(self) -> Record {
        let (key, subject, mut value) = match self {
            Self::Schema(Entry { version: it, warning }) => {
                let mut value = json!(*it.definition);
                value["version"] = it.version.into();
                value["id"] = it.id.into();
                value["deleted"] = it.is_deleted.into();
                value["ts"] = it.timestamp.into();
                value["warning"] = warning.into();
                (Key::Schema(it.subject.clone(), it.version), Some(it.subject), value)
            }
            Self::Config(scope, config) => (Key::Config(scope.clone()), scope, json!(config)),
            Self::Mode(scope, mode) => (Key::Mode(scope.clone()), scope, json!({ "mode": mode })),
            Self::Context(name) => {
                (Key::Context(name.clone()), None, json!({ "tenant": TENANT, "context": name }))
            }
            Self::DeleteSubject(subject, version) => {
                (Key::DeleteSubject(subject.clone()), Some(subject), json!({ "version": version }))
            }
            Self::ClearSubject(scope) => (Key::ClearSubject(scope.clone()), scope, json!({})),
        };
        value["subject"] = subject.into();
        if let Value::Object(fields) = &mut value {
            fields.retain(|_, value| !value.is_null());
        }
        (key.encode(), Some(value.to_string().into()))
    }
}

/// The id in the value of a version, or 0. The rest of the value may be invalid.
pub(super) fn id_in(key: &Key, value: &[u8]) -> u32 {
    let fields = matches!(key, Key::Schema(..)).then(|| parse::<ValueFields>(value, "value").ok());
    fields.flatten().and_then(|fields| fields.id).unwrap_or(0)
}

/// The user to whom a value is charged.
pub(super) fn owner_in(value: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Owned {
        vltava_owner: Option<String>,
    }
    parse::<Owned>(value, "value").ok()?.vltava_owner
}

/// Adds the owner to a value from [`Content::encode`], which is a JSON object without one.
pub(super) fn with_owner(value: &[u8], user: &str) -> Bytes {
    let separator = if value == b"{}" { "" } else { "," };
    let start = format!(r#"{{"{OWNER}":{}{separator}"#, json!(user));
    [start.as_bytes(), &value[1..]].concat().into()
}

/// About how much memory a record takes once it is applied.
pub(super) fn memory_bytes(key: &[u8], value: &[u8]) -> usize {
    key.len() + value.len() + tree_bytes(value)
}

/// About how much memory a JSON text takes as a [`Value`], in addition to its strings. That can be a hundred
/// times its length.
pub fn tree_bytes(json: &[u8]) -> usize {
    let cost = |piece: &[u8]| match piece[0] {
        b'{' => 640,
        b'[' => 128,
        b',' => 32,
        _ => 0,
    };
    scan::pieces(json).map(cost).sum()
}

fn parse<T: DeserializeOwned>(bytes: &[u8], what: &str) -> Result<T, String> {
    serde_json::from_slice(bytes).map_err(|error| format!("invalid {what}: {error}"))
}
