//! The statistics of a node about the schema registry, and about records with schemas.

use serde::{Deserialize, Serialize};

use crate::stats::RecordPosition;

/// What one node knows about schemas.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SchemaStats {
    /// Why this node cannot load the registry.
    pub failure: Option<String>,
    /// Only the registry's leader has this, and the next three fields.
    pub size: Option<RegistrySize>,
    /// The number of records of `_schemas` that the registry cannot use, and what is wrong with the last one.
    pub skipped: Option<(u64, String)>,
    /// Subjects with many new versions, and the number of those from the last hour.
    pub busy_subjects: Vec<(String, u64)>,
    pub changed_meanings: Vec<ChangedMeaning>,
    pub deferred: Vec<DeferredWrites>,
    /// For some partitions that are led here, one record whose schema does not exist.
    pub missing: Vec<MissingSchema>,
    /// SQL pipelines that read such a partition, and were created before its keys had a schema.
    pub undecoded_keys: Vec<String>,
}

/// How much the registry holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RegistrySize {
    pub subjects: u64,
    pub versions: u64,
}

/// The latest version of a subject, which has changed a unit or a scale.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ChangedMeaning {
    pub subject: String,
    pub version: i32,
    /// Names the field and the change.
    pub sentence: String,
}

/// Batches for a topic whose schemas could not be checked.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DeferredWrites {
    pub topic: String,
    pub reason: String,
    /// The time from the first one to the last one.
    pub ms: i64,
}

/// A record that names a schema which the registry does not have.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MissingSchema {
    pub record: RecordPosition,
    /// The id or the GUID.
    pub schema: String,
}
