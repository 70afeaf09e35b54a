//! What the registry stores and returns. Fields are serialized with the names of Confluent's API.

use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use vltava_schemas::SchemaType;
use vltava_schemas::wire::{self, Guid};

use super::RegistryError;

/// The content of a schema. Equal definitions have the same GUID, and in one context the same id.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Definition {
    #[serde(default, skip_serializing_if = "is_avro")]
    pub schema_type: SchemaType,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<Reference>,
    /// Stored and returned, like the rules. No rule is run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<Value>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule_set: Option<Value>,
    /// The text. That of a registered schema is canonical.
    #[serde(default)]
    pub schema: String,
}

impl Definition {
    /// A definition without references, metadata and rules.
    pub fn new(schema_type: SchemaType, schema: impl Into<String>) -> Self {
        Self { schema_type, schema: schema.into(), ..Self::default() }
    }

    pub fn guid(&self) -> Guid {
        let references = self.references.iter().map(|it| (&*it.name, &*it.subject, it.version));
        let references: Vec<_> = references.collect();
        wire::guid(&self.schema, &references, self.metadata.as_ref(), self.rule_set.as_ref())
    }

    /// A property of the metadata.
    pub(super) fn property(&self, name: &str) -> Option<&str> {
        self.metadata.as_ref()?.get("properties")?.get(name)?.as_str()
    }
}

// Serde passes a reference.
#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_avro(schema_type: &SchemaType) -> bool {
    *schema_type == SchemaType::Avro
}

/// A version of a subject that a schema imports under `name`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Reference {
    pub name: String,
    /// Without a context, it is in that of the schema which refers to it.
    pub subject: String,
    /// In a request, -1 stands for the latest version.
    pub version: i32,
}

/// A version of a subject.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SubjectVersion {
    /// With its context in front, unless that is the default one: `:.eu:orders-value`.
    pub subject: String,
    pub version: i32,
    pub id: u32,
    #[serde(with = "wire::guid_text")]
    pub guid: Guid,
    /// Whether it is soft deleted.
    pub is_deleted: bool,
    /// When it was registered, in milliseconds since 1970, if its record says so.
    pub timestamp: Option<i64>,
    #[serde(with = "shared")]
    pub definition: Arc<Definition>,
}

impl SubjectVersion {
    pub fn listed(&self) -> Listed {
        let Self { version, id, is_deleted, timestamp, .. } = *self;
        let subject = self.subject.clone();
        let schema_type = self.definition.schema_type;
        Listed { subject, version, id, schema_type, is_deleted, timestamp }
    }
}

/// A schema that another one needs, under the name of the reference.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Imported {
    pub name: String,
    #[serde(with = "shared")]
    pub definition: Arc<Definition>,
}

/// A version of a subject, without its definition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Listed {
    pub subject: String,
    pub version: i32,
    pub id: u32,
    pub schema_type: SchemaType,
    pub is_deleted: bool,
    pub timestamp: Option<i64>,
}

/// A schema that was found by its id or its GUID.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stored {
    /// One of the versions that have it.
    pub version: SubjectVersion,
    /// All versions that have it, also soft deleted ones, by subject and version.
    pub usages: Vec<Listed>,
}

/// Selects a version of a subject.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Version {
    Latest,
    Number(i32),
}

/// Accepts 1 to 2³¹−1, `latest` and `-1`.
impl FromStr for Version {
    type Err = RegistryError;

    fn from_str(text: &str) -> Result<Self, RegistryError> {
        match text.trim().parse() {
            Ok(-1) => Ok(Self::Latest),
            Ok(number @ 1..) => Ok(Self::Number(number)),
            _ if text.trim().eq_ignore_ascii_case("latest") => Ok(Self::Latest),
            _ => Err(RegistryError::InvalidVersion(text.to_owned())),
        }
    }
}

/// Whether a query sees what is soft deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Deleted {
    #[default]
    Exclude,
    Include,
    Only,
}

impl Deleted {
    pub fn admits(self, is_deleted: bool) -> bool {
        self == Self::Include || is_deleted == (self == Self::Only)
    }
}

/// A schema to register, to look up or to check.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NewSchema {
    /// As the client has sent it. With an empty text, a registration reuses that of the latest version.
    pub definition: Definition,
    /// The id to give it. Only in the mode `IMPORT`.
    pub id: Option<u32>,
    /// The version to give it. Outside the mode `IMPORT`, it must be the next one, and it is added to the
    /// metadata as the property `confluent:version`.
    pub version: Option<i32>,
    /// Whether to store the normalized text. The subject's configuration can ask for that too.
    pub normalize: bool,
}

impl NewSchema {
    /// As a `version`, it asks for the next one, unless the latest one has this schema. Cluster version 6.
    pub const NEXT_VERSION: i32 = -1;
}

impl From<Definition> for NewSchema {
    fn from(definition: Definition) -> Self {
        Self { definition, ..Self::default() }
    }
}

/// The result of a compatibility check. Each sentence names the version, the field and a remedy.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Compatibility {
    /// Empty if the schema is compatible. The leader appends [details](Self::is_detail) to the sentences.
    pub problems: Vec<String>,
    /// Changes that are accepted, but alter the meaning of values: another unit or scale.
    pub warnings: Vec<String>,
}

impl Compatibility {
    const OLD_VERSION: &str = "{oldSchemaVersion: ";

    /// Appends the entries that programs expect from Confluent's registry.
    pub(super) fn add_details(&mut self, old_version: Option<i32>, level: Level) {
        self.problems.extend(old_version.map(|it| format!("{}{it}}}", Self::OLD_VERSION)));
        let level = level.name();
        self.problems.push(format!("{{validateFields: 'false', compatibility: '{level}'}}"));
    }

    /// Whether an entry of `problems` is meant for programs, and is not a sentence.
    pub fn is_detail(problem: &str) -> bool {
        problem.starts_with('{')
    }

    /// The incompatible version, if this entry of `problems` is the detail that names it.
    pub fn old_version(problem: &str) -> Option<i32> {
        problem.strip_prefix(Self::OLD_VERSION)?.strip_suffix('}')?.parse().ok()
    }
}

/// Which earlier versions a new one must be compatible with.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Level {
    None,
    /// The new schema reads data of the latest version.
    #[default]
    Backward,
    BackwardTransitive,
    /// The latest version reads data of the new schema.
    Forward,
    ForwardTransitive,
    Full,
    FullTransitive,
}

impl Level {
    pub const ALL: [Self; 7] = [
        Self::None,
        Self::Backward,
        Self::BackwardTransitive,
        Self::Forward,
        Self::ForwardTransitive,
        Self::Full,
        Self::FullTransitive,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::None => "NONE",
            Self::Backward => "BACKWARD",
            Self::BackwardTransitive => "BACKWARD_TRANSITIVE",
            Self::Forward => "FORWARD",
            Self::ForwardTransitive => "FORWARD_TRANSITIVE",
            Self::Full => "FULL",
            Self::FullTransitive => "FULL_TRANSITIVE",
        }
    }

    /// Whether the new schema must read old data.
    pub fn is_backward(self) -> bool {
        !matches!(self, Self::None | Self::Forward | Self::ForwardTransitive)
    }

    /// Whether old schemas must read new data.
    pub fn is_forward(self) -> bool {
        !matches!(self, Self::None | Self::Backward | Self::BackwardTransitive)
    }

    /// Whether all versions count, and not only the latest one.
    pub fn is_transitive(self) -> bool {
        matches!(self, Self::BackwardTransitive | Self::ForwardTransitive | Self::FullTransitive)
    }
}

/// Ignores the case.
impl FromStr for Level {
    type Err = RegistryError;

    fn from_str(text: &str) -> Result<Self, RegistryError> {
        let level = Self::ALL.into_iter().find(|it| it.name().eq_ignore_ascii_case(text));
        level.ok_or(RegistryError::InvalidLevel)
    }
}

/// Which changes a subject accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Mode {
    #[default]
    ReadWrite,
    ReadOnly,
    /// Of the registry or a context: read-only, whatever the modes of the subjects are.
    #[serde(rename = "READONLY_OVERRIDE")]
    ReadOnlyOverride,
    /// Registrations bring their ids and versions, and are not checked for compatibility.
    Import,
}

impl Mode {
    pub const ALL: [Self; 4] =
        [Self::ReadWrite, Self::ReadOnly, Self::ReadOnlyOverride, Self::Import];

    pub fn name(self) -> &'static str {
        match self {
            Self::ReadWrite => "READWRITE",
            Self::ReadOnly => "READONLY",
            Self::ReadOnlyOverride => "READONLY_OVERRIDE",
            Self::Import => "IMPORT",
        }
    }
}

/// Ignores the case.
impl FromStr for Mode {
    type Err = RegistryError;

    fn from_str(text: &str) -> Result<Self, RegistryError> {
        let mode = Self::ALL.into_iter().find(|it| it.name().eq_ignore_ascii_case(text));
        mode.ok_or(RegistryError::InvalidMode)
    }
}

/// The configuration of a subject, a context or the registry, as `GET /config` returns it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Config {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compatibility_level: Option<Level>,
    /// Whether all schemas are normalized.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub normalize: Option<bool>,
    /// The name of a property in the schemas' metadata. Only versions with the same value are compared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compatibility_group: Option<String>,
    /// `validateNewSchemas`, and what has no effect: `alias`, `defaultMetadata`, `defaultRuleSet` and so on.
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

impl Config {
    /// This configuration, with the values of `base` where it has none.
    #[must_use]
    pub fn over(mut self, base: &Self) -> Self {
        self.compatibility_level = self.compatibility_level.or(base.compatibility_level);
        self.normalize = self.normalize.or(base.normalize);
        self.compatibility_group = self.compatibility_group.or(base.compatibility_group.clone());
        for (name, value) in &base.other {
            self.other.entry(name).or_insert_with(|| value.clone());
        }
        self
    }

    /// Removes the field that has this name in JSON.
    pub(super) fn unset(&mut self, name: &str) {
        match name {
            "compatibilityLevel" => self.compatibility_level = None,
            "normalize" => self.normalize = None,
            "compatibilityGroup" => self.compatibility_group = None,
            _ => drop(self.other.remove(name)),
        }
    }

    /// Whether a new Avro schema needs valid names and defaults, and a reference needs a live version.
    pub(super) fn validates_new_schemas(&self) -> bool {
        self.other.get("validateNewSchemas") != Some(&Value::Bool(false))
    }
}

/// Serializes the value in an `Arc`.
mod shared {
    use std::sync::Arc;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::Definition;

    pub(super) fn serialize<S: Serializer>(
        value: &Arc<Definition>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        Definition::serialize(value, to)
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(
        from: D,
    ) -> Result<Arc<Definition>, D::Error> {
        Definition::deserialize(from).map(Arc::new)
    }
}
