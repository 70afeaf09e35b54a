//! Why the registry rejects a request. The texts that clients search for are those of Confluent's registry.

use serde::{Deserialize, Serialize};
use vltava_schemas::SchemaError;

/// A rejection of the registry. `Display` gives the message of Confluent's API, and [`code`](Self::code) its
/// `error_code`.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum RegistryError {
    /// The caller lacks a permission, which the text names.
    #[error("{0}")]
    Forbidden(String),
    #[error("Subject '{0}' not found.")]
    SubjectNotFound(String),
    #[error("Version {0} not found.")]
    VersionNotFound(i32),
    /// No schema has this id or GUID.
    #[error("Schema {0} not found")]
    IdNotFound(String),
    /// No version of the subject has this schema.
    #[error("Schema not found")]
    SchemaNotFound,
    #[error("Subject '{0}' was soft deleted.Set permanent=true to delete permanently")]
    SubjectSoftDeleted(String),
    #[error("Subject '{0}' was not deleted first before being permanently deleted")]
    SubjectNotSoftDeleted(String),
    #[error("Subject '{0}' Version {1} was soft deleted.Set permanent=true to delete permanently")]
    VersionSoftDeleted(String, i32),
    #[error("Subject '{0}' Version {1} was not deleted first before being permanently deleted")]
    VersionNotSoftDeleted(String, i32),
    #[error("Subject '{0}' does not have subject-level compatibility configured")]
    NoConfig(String),
    #[error("Subject '{0}' does not have subject-level mode configured")]
    NoMode(String),
    /// Each problem names the version, the field and a remedy.
    #[error(
        "Schema being registered is incompatible with an earlier schema for subject \"{subject}\", \
         details: [{}]",
        problems.join("; ")
    )]
    Incompatible { subject: String, problems: Vec<String> },
    #[error("Invalid schema: {0}")]
    InvalidSchema(String),
    #[error(
        "The specified version '{0}' is not a valid version id. Allowed values are between \
         [1, 2^31-1] and the string \"latest\""
    )]
    InvalidVersion(String),
    #[error(
        "Invalid compatibility level. Valid values are none, backward, forward, full, \
         backward_transitive, forward_transitive, and full_transitive"
    )]
    InvalidLevel,
    #[error("Invalid mode. Valid values are READWRITE, READONLY, READONLY_OVERRIDE, and IMPORT.")]
    InvalidMode,
    /// The mode forbids it, the registry follows another one, or the id belongs to another schema.
    #[error("{0}")]
    NotPermitted(String),
    #[error(
        "One or more references exist to the schema {{magic=1,keytype=SCHEMA,subject={subject},\
         version={version}}}: the schema with the id {by} refers to it."
    )]
    Referenced { subject: String, version: i32, by: u32 },
    #[error("The specified subject '{0}' is not valid.")]
    InvalidSubject(String),
    #[error("Register operation failed because schema is too large: {0}")]
    TooLarge(String),
    #[error("The specified context '{0}' is not empty.")]
    ContextNotEmpty(String),
    /// The registry has no leader, is loading, or cannot write. Nothing is known about the request: a change
    /// may still take effect. Every request can be repeated.
    #[error("The schema registry is not available: {0}")]
    Unavailable(String),
}

impl RegistryError {
    /// The `error_code` of Confluent's API. Its first three digits are the HTTP status.
    pub fn code(&self) -> u32 {
        match self {
            Self::Forbidden(_) => 40301,
            Self::SubjectNotFound(_) => 40401,
            Self::VersionNotFound(_) => 40402,
            Self::IdNotFound(_) | Self::SchemaNotFound => 40403,
            Self::SubjectSoftDeleted(_) => 40404,
            Self::SubjectNotSoftDeleted(_) => 40405,
            Self::VersionSoftDeleted(..) => 40406,
            Self::VersionNotSoftDeleted(..) => 40407,
            Self::NoConfig(_) => 40408,
            Self::NoMode(_) => 40409,
            Self::Incompatible { .. } => 40901,
            Self::InvalidSchema(_) => 42201,
            Self::InvalidVersion(_) => 42202,
            Self::InvalidLevel => 42203,
            Self::InvalidMode => 42204,
            Self::NotPermitted(_) => 42205,
            Self::Referenced { .. } => 42206,
            Self::InvalidSubject(_) => 42208,
            Self::TooLarge(_) => 42209,
            Self::ContextNotEmpty(_) => 42211,
            Self::Unavailable(_) => 50004,
        }
    }

    /// Whether the registry has said that the subject, the version or the schema does not exist.
    pub fn is_not_found(&self) -> bool {
        (40401..=40403).contains(&self.code())
    }

    /// Whether the same request may succeed later, without a change by anybody.
    pub fn is_retriable(&self) -> bool {
        matches!(self, Self::Unavailable(_))
    }
}

impl From<SchemaError> for RegistryError {
    fn from(error: SchemaError) -> Self {
        match error {
            SchemaError::TooLarge => Self::TooLarge(error.to_string()),
            _ => Self::InvalidSchema(error.to_string()),
        }
    }
}
