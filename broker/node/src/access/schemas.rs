//! The schema registry, as one caller may use it. Any node takes any request.
//!
//! | operation | needs |
//! | --- | --- |
//! | read or list a subject's schemas, configuration and mode; look up; check | `READ` on the subject |
//! | read a schema by id or GUID | `READ` on one of its subjects; otherwise it is not found |
//! | register | `WRITE` on the subject, and `READ` on those that it refers to |
//! | delete | `DELETE` on the subject |
//! | change a subject's configuration or mode | `ALTER_CONFIGS` on the subject |
//! | change those of a context or of the registry; choose an id | `ALTER_CONFIGS` on the cluster |
//!
//! Who may read or write the topic `T` may also read the subjects `T-key` and `T-value`.
//!
//! A *scope* is a subject, a context (`:.eu:`), or with `None` the whole registry. Every async function can
//! fail with `Forbidden`, `InvalidSubject` and `Unavailable`.

use std::sync::Arc;

pub use vltava_coordinator::registry::{
    Compatibility, Config, Definition, Deleted, Level, Listed, Mode, NewSchema, Reference,
    RegistryError, SchemaKey, Stored, SubjectVersion, Version,
};
use vltava_schemas::Schema;

use super::Access;

type Result<T> = std::result::Result<T, RegistryError>;

/// The registry with the rights of one caller. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Schemas {
    access: Access,
}

/// A schema for reading or checking records, from this node's cache.
#[derive(Debug)]
pub struct Resolved {
    /// Its usages are not filtered by the caller's rights, and may be a few seconds old.
    pub stored: Stored,
    /// `InvalidSchema` if another registry has written a text that cannot be parsed here.
    pub schema: Result<Arc<Schema>>,
}

impl Resolved {
    /// The version of `subject` that has this schema. It may be soft deleted.
    pub fn version_in(&self, subject: &str) -> Option<&Listed> {
        todo!()
    }
}

/// The state of the registry, for the findings and the metrics.
#[derive(Clone, Debug, Default)]
pub struct RegistryStatus {
    /// Whether this node leads `_schemas`.
    pub is_leader: bool,
    /// Why this node cannot load its replica.
    pub failure: Option<String>,
    pub subjects: usize,
    pub versions: usize,
    /// The number of records of `_schemas` that were skipped, because they are invalid or give an id to a
    /// second schema, and the reason for the last one.
    pub skipped: Option<(u64, String)>,
    /// The subjects with at least 10 versions from the last hour, with that number.
    pub busy_subjects: Vec<(String, usize)>,
    /// The subjects whose latest version has changed a unit or a scale: subject, version, sentence.
    pub warnings: Vec<(String, i32, String)>,
}

impl Access {
    /// The registry, with this caller's rights.
    pub fn schemas(&self) -> Schemas {
        todo!()
    }
}

impl Schemas {
    /// The same registry with all rights, for checks that the broker makes itself.
    #[must_use]
    pub fn as_system(&self) -> Self {
        todo!()
    }

    /// Whether the registry has ever been written to. If not, no record has a schema. Does not wait.
    pub fn exists(&self) -> bool {
        todo!()
    }

    /// Like [`resolve`](Self::resolve), if this node has the answer ready. Neither waits nor allocates, but
    /// takes a lock: call it once per batch and id.
    pub fn cached(&self, key: SchemaKey, subject: &str) -> Option<Arc<Resolved>> {
        todo!()
    }

    /// The parsed schema of a record. `subject` selects the context, and may be empty. `IdNotFound` is the
    /// answer of the leader; without one, the error is `Unavailable`.
    pub async fn resolve(&self, key: SchemaKey, subject: &str) -> Result<Arc<Resolved>> {
        todo!()
    }

    /// Like [`resolve`](Self::resolve), but asks the leader before it returns a schema that is not
    /// [in](Resolved::version_in) `subject`. So both answers of `version_in` can be relied on.
    pub async fn resolve_in(&self, key: SchemaKey, subject: &str) -> Result<Arc<Resolved>> {
        todo!()
    }

    /// The latest version of a subject and its parsed schema. `None` if it has no version.
    pub async fn latest(&self, subject: &str) -> Result<Option<(SubjectVersion, Arc<Schema>)>> {
        todo!()
    }

    /// Parses a version that this registry has returned, with its references.
    pub async fn parse(&self, version: &SubjectVersion) -> Result<Arc<Schema>> {
        todo!()
    }

    /// A schema by id or GUID, also a soft deleted one, with the usages that the caller may read. `subject`
    /// selects the context, and may be empty. Errors: `IdNotFound`.
    pub async fn schema(&self, key: SchemaKey, subject: &str) -> Result<Stored> {
        todo!()
    }

    /// The subjects that begin with `prefix`, sorted, each with its latest version. The prefix selects the
    /// context, and `:*:` stands for all.
    pub async fn subjects(&self, prefix: &str, deleted: Deleted) -> Result<Vec<Listed>> {
        todo!()
    }

    /// The versions of a subject, ascending. Errors: `SubjectNotFound`.
    pub async fn versions(&self, subject: &str, deleted: Deleted) -> Result<Vec<Listed>> {
        todo!()
    }

    /// The versions of all subjects that begin with `prefix`, or only their latest ones: at most `limit`,
    /// after the first `offset`. Errors: `TooLarge` if their texts have more than 64 MiB.
    pub async fn all(
        &self,
        prefix: &str,
        deleted: Deleted,
        is_latest_only: bool,
        offset: usize,
        limit: usize,
    ) -> Result<Vec<SubjectVersion>> {
        todo!()
    }

    /// Errors: `SubjectNotFound`, `VersionNotFound`.
    pub async fn version(
        &self,
        subject: &str,
        version: Version,
        deleted: Deleted,
    ) -> Result<SubjectVersion> {
        todo!()
    }

    /// The latest version whose metadata has these properties. Errors: `SubjectNotFound`, `SchemaNotFound`.
    pub async fn version_with(
        &self,
        subject: &str,
        properties: Vec<(String, String)>,
        deleted: Deleted,
    ) -> Result<SubjectVersion> {
        todo!()
    }

    /// The versions that refer to this one and are not deleted. Errors: `SubjectNotFound`, `VersionNotFound`.
    pub async fn referenced_by(&self, subject: &str, version: Version) -> Result<Vec<Listed>> {
        todo!()
    }

    /// The version of a subject that has this schema. Errors: `SubjectNotFound`, `SchemaNotFound`,
    /// `InvalidSchema`.
    pub async fn lookup(
        &self,
        subject: &str,
        schema: NewSchema,
        deleted: Deleted,
    ) -> Result<SubjectVersion> {
        todo!()
    }

    /// Compares a schema with one version, or with those that a registration would be compared with. Errors:
    /// `InvalidSchema`, `VersionNotFound`.
    pub async fn check(
        &self,
        subject: &str,
        schema: NewSchema,
        with: Option<Version>,
    ) -> Result<Compatibility> {
        todo!()
    }

    /// Registers a schema, or returns the version that has it already. Errors: `InvalidSchema`, `TooLarge`,
    /// `Incompatible`, `NotPermitted`.
    pub async fn register(&self, subject: &str, schema: NewSchema) -> Result<SubjectVersion> {
        todo!()
    }

    /// Deletes one version, or with `None` all. Returns their numbers.
    pub async fn delete(
        &self,
        subject: &str,
        version: Option<Version>,
        is_permanent: bool,
    ) -> Result<Vec<i32>> {
        todo!()
    }

    /// The scope's own configuration (or `NoConfig`), or with `is_inherited` the effective one. That of the
    /// registry always has a level.
    pub async fn config(&self, scope: Option<&str>, is_inherited: bool) -> Result<Config> {
        todo!()
    }

    /// Sets the values that `config` has, and keeps the others.
    pub async fn set_config(&self, scope: Option<&str>, config: Config) -> Result<()> {
        todo!()
    }

    /// Returns the deleted configuration. Errors: `SubjectNotFound` if a subject has none.
    pub async fn delete_config(&self, scope: Option<&str>) -> Result<Config> {
        todo!()
    }

    /// The scope's own mode (or `NoMode`), or with `is_inherited` the effective one.
    pub async fn mode(&self, scope: Option<&str>, is_inherited: bool) -> Result<Mode> {
        todo!()
    }

    /// Without `is_forced`, only a scope without subjects can change to `IMPORT`.
    pub async fn set_mode(&self, scope: Option<&str>, mode: Mode, is_forced: bool) -> Result<()> {
        todo!()
    }

    /// Returns the deleted mode. Errors: `SubjectNotFound` if a subject has none.
    pub async fn delete_mode(&self, scope: Option<&str>) -> Result<Mode> {
        todo!()
    }

    /// The names of the contexts, sorted: `.`, `.eu`.
    pub async fn contexts(&self) -> Result<Vec<String>> {
        todo!()
    }

    /// Errors: `ContextNotEmpty`.
    pub async fn delete_context(&self, context: &str) -> Result<()> {
        todo!()
    }

    /// The state of this node's replica; `None` if it has none. Requires `DESCRIBE` on the cluster.
    pub fn status(&self) -> Option<RegistryStatus> {
        todo!()
    }
}
