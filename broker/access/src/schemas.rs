//! The schema registry, as one caller may use it. Any node takes any request.
//!
//! | operation | needs |
//! | --- | --- |
//! | read or list a subject's schemas, configuration and mode; look up; check | `READ` on the subject |
//! | read a schema by id or GUID | `READ` on one of its subjects |
//! | register | `WRITE` on the subject, and `READ` on those that it refers to |
//! | delete | `DELETE` on the subject |
//! | change a subject's configuration or mode | `ALTER_CONFIGS` on the subject |
//! | change those of a context or of the registry; choose an id | `ALTER_CONFIGS` on the cluster |
//!
//! Who may read or write the topic `T` may also read the subjects `T-key` and `T-value`.
//!
//! A *scope* is a subject, a context (`:.eu:`), or with `None` the whole registry. Every async function can
//! fail with `Forbidden`, `InvalidSubject` and `Unavailable`.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use vltava_base::supervisor::Watchdog;
pub use vltava_coordinator::registry::{
    Compatibility, Config, Definition, Deleted, Level, Listed, Mode, NewSchema, Reference,
    RegistryError, SchemaKey, Stored, SubjectVersion, Version, names,
};
use vltava_coordinator::registry::{Imported, Purpose, Query, Response, Source};
use vltava_metadata::image::SCHEMAS_TOPIC;
use vltava_metadata::security::acl::{ResourceType, SUBJECT_PREFIX, command};
use vltava_metadata::security::{Operation, Resource};
use vltava_node::peers::request::THIS_NODE;
use vltava_schemas::Schema;

use super::Access;
use crate::registry::RegistryRequest as Request;
pub use crate::registry::{RegistryStatus, Resolved};
use crate::schema_decoder::Decoder;

mod changes;
mod http;
mod requests;
mod route;

type Result<T> = std::result::Result<T, RegistryError>;

/// The registry with the permissions of one caller. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Schemas {
    access: Access,
}

/// Sends a request, and takes the value out of the kind of response that it has.
macro_rules! ask {
    ($schemas:expr, $request:expr => $kind:ident) => {
        match $schemas.send($request).await? {
            Response::$kind(value) => value,
            _ => return Err(unexpected()),
        }
    };
}

impl Access {
    /// The registry, with this caller's permissions.
    pub fn schemas(&self) -> Schemas {
        Schemas { access: self.clone() }
    }
}

impl Schemas {
    /// The same registry with all permissions, for checks that the broker makes itself.
    #[must_use]
    pub fn as_system(&self) -> Self {
        self.access.acting_as(THIS_NODE).schemas()
    }

    /// Whether the registry has ever been written to. If not, no record has a schema. Does not wait.
    pub fn exists(&self) -> bool {
        self.access.node.metadata.image().topic(SCHEMAS_TOPIC).is_some()
    }

    /// Like [`resolve`](Self::resolve), if this node has the response ready. It does not wait, but
    /// takes a lock: call it once per batch and id.
    pub fn cached(&self, key: SchemaKey, subject: &str) -> Option<Arc<Resolved>> {
        let (resolved, is_fresh) = self.access.node.registry.cache.get(key, subject)?;
        (is_fresh && self.may_read_any(&resolved.stored)).then_some(resolved)
    }

    /// The parsed schema of a record. `subject` selects the context, and may be empty. `IdNotFound` is the
    /// response of the leader; without one, the error is `Unavailable`. A schema that the caller may not
    /// read is `Forbidden`, so that no pipeline takes it for a missing one.
    pub async fn resolve(&self, key: SchemaKey, subject: &str) -> Result<Arc<Resolved>> {
        match self.cached(key, subject) {
            Some(resolved) => Ok(resolved),
            None => self.refresh(key, subject, false).await,
        }
    }

    /// Gives `decoder` a schema that is [missing](Decoder::missing). Fails only if a retry may succeed.
    pub async fn supply(&self, decoder: &mut Decoder, missing: (SchemaKey, String)) -> Result<()> {
        let (key, subject) = missing;
        let resolved = self.resolve_in(key, &subject).await;
        match resolved.and_then(|it| Ok((it.schema.clone()?, it.stored.usages.clone()))) {
            Err(error) if error.is_retriable() => return Err(error),
            fetched => decoder.insert(key, fetched),
        }
        Ok(())
    }

    /// Like [`resolve`](Self::resolve), but asks the leader before it returns a schema that is not
    /// [in](Resolved::version_in) `subject`. So both results of `version_in` can be relied on.
    pub async fn resolve_in(&self, key: SchemaKey, subject: &str) -> Result<Arc<Resolved>> {
        match self.cached(key, subject).filter(|it| it.version_in(subject).is_some()) {
            Some(resolved) => Ok(resolved),
            None => self.refresh(key, subject, true).await,
        }
    }

    /// The latest version of a subject and its parsed schema. `None` if it has no version.
    pub async fn latest(&self, subject: &str) -> Result<Option<(SubjectVersion, Arc<Schema>)>> {
        let version = match self.version(subject, Version::Latest, Deleted::Exclude).await {
            Err(error) if error.is_not_found() => return Ok(None),
            result => result?,
        };
        let schema = self.parse(&version).await?;
        Ok(Some((version, schema)))
    }

    /// Parses a version that this registry has returned, with its references.
    pub async fn parse(&self, version: &SubjectVersion) -> Result<Arc<Schema>> {
        self.access
            .node
            .registry
            .parse(self.source(&version.subject, &version.definition).await?)
            .await
    }

    /// The names and texts of all schemas that such a version needs, dependencies first.
    pub async fn imports(&self, version: &SubjectVersion) -> Result<Vec<(String, String)>> {
        let imports = self.source(&version.subject, &version.definition).await?.imports.into_iter();
        Ok(imports.map(|Imported { name, definition }| (name, definition.schema.clone())).collect())
    }

    /// A schema by id or GUID, also a soft deleted one, with the usages that the caller may read. `subject`
    /// selects the context, and may be empty. Errors: `IdNotFound`, also if the caller may read none.
    pub async fn schema(&self, key: SchemaKey, subject: &str) -> Result<Stored> {
        let subject = names::scope(Some(subject))?.unwrap_or_default();
        let mut stored = ask!(self, Request::Query(Query::Find { key, subject }) => Found);
        stored.usages = self.readable(stored.usages);
        let version = &mut stored.version;
        let usage = stored
            .usages
            .iter()
            .rfind(|it| it.subject == version.subject)
            .or(stored.usages.first());
        let usage = usage.ok_or_else(|| RegistryError::IdNotFound(key.to_string()))?.clone();
        Listed {
            subject: version.subject,
            version: version.version,
            id: version.id,
            is_deleted: version.is_deleted,
            timestamp: version.timestamp,
            ..
        } = usage;
        Ok(stored)
    }

    /// The subjects that begin with `prefix`, sorted, each with its latest version. The prefix selects the
    /// context, and `:*:` stands for all.
    pub async fn subjects(&self, prefix: &str, deleted: Deleted) -> Result<Vec<Listed>> {
        self.list(prefix, deleted, true).await
    }

    /// The versions of a subject, ascending. Errors: `SubjectNotFound`.
    pub async fn versions(&self, subject: &str, deleted: Deleted) -> Result<Vec<Listed>> {
        let subject = self.subject(Operation::Read, subject)?;
        Ok(ask!(self, Request::Query(Query::Versions { subject, deleted }) => Listed))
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
        let listed = self.list(prefix, deleted, is_latest_only).await?.into_iter();
        let places = listed.skip(offset).take(limit).map(|it| (it.subject, it.version)).collect();
        Ok(ask!(self, Request::Query(Query::Fetch(places)) => Versions))
    }

    /// Errors: `SubjectNotFound`, `VersionNotFound`.
    pub async fn version(
        &self,
        subject: &str,
        version: Version,
        deleted: Deleted,
    ) -> Result<SubjectVersion> {
        let subject = self.subject(Operation::Read, subject)?;
        Ok(ask!(self, Request::Query(Query::Version { subject, version, deleted }) => Version))
    }

    /// The latest version whose metadata has these properties. Errors: `SubjectNotFound`, `SchemaNotFound`.
    pub async fn version_with(
        &self,
        subject: &str,
        properties: Vec<(String, String)>,
        deleted: Deleted,
    ) -> Result<SubjectVersion> {
        let subject = self.subject(Operation::Read, subject)?;
        Ok(
            ask!(self, Request::Query(Query::WithProperties { subject, properties, deleted }) => Version),
        )
    }

    /// The versions that refer to this one. Before cluster version 6, it has no soft deleted ones. Errors:
    /// `SubjectNotFound`, `VersionNotFound`.
    pub async fn referenced_by(
        &self,
        subject: &str,
        version: Version,
        deleted: Deleted,
    ) -> Result<Vec<Listed>> {
        let subject = self.subject(Operation::Read, subject)?;
        let mut referrers =
            ask!(self, Request::Query(Query::ReferencedBy { subject, version }) => Listed);
        referrers.retain(|it| deleted.admits(it.is_deleted));
        Ok(self.readable(referrers))
    }

    /// The version of a subject that has this schema. Errors: `SubjectNotFound`, `SchemaNotFound`,
    /// `InvalidSchema`.
    pub async fn lookup(
        &self,
        subject: &str,
        schema: NewSchema,
        deleted: Deleted,
    ) -> Result<SubjectVersion> {
        Ok(ask!(self, self.with_schema(subject, schema, Purpose::Lookup(deleted))? => Version))
    }

    /// Compares a schema with one version, or with those that a registration would be compared with. Errors:
    /// `InvalidSchema`, `VersionNotFound`.
    pub async fn check(
        &self,
        subject: &str,
        schema: NewSchema,
        with: Option<Version>,
    ) -> Result<Compatibility> {
        let mut checked = self.compare(subject, schema, with).await?;
        checked.problems.retain(|it| !Compatibility::is_detail(it));
        Ok(checked)
    }

    async fn compare(
        &self,
        subject: &str,
        schema: NewSchema,
        with: Option<Version>,
    ) -> Result<Compatibility> {
        Ok(ask!(self, self.with_schema(subject, schema, Purpose::Check(with))? => Checked))
    }

    /// The scope's own configuration (or `NoConfig`), or with `is_inherited` the effective one. That of the
    /// registry always has a level.
    pub async fn config(&self, scope: Option<&str>, is_inherited: bool) -> Result<Config> {
        let scope = self.scope(Operation::Read, scope)?;
        Ok(ask!(self, Request::Query(Query::Config { scope, is_inherited }) => Config))
    }

    /// The scope's own mode (or `NoMode`), or with `is_inherited` the effective one.
    pub async fn mode(&self, scope: Option<&str>, is_inherited: bool) -> Result<Mode> {
        let scope = self.scope(Operation::Read, scope)?;
        Ok(ask!(self, Request::Query(Query::Mode { scope, is_inherited }) => Mode))
    }

    /// The names of the contexts, sorted: `.`, `.eu`.
    pub async fn contexts(&self) -> Result<Vec<String>> {
        let mut contexts = ask!(self, Request::Query(Query::Contexts) => Contexts);
        if !self.access.metadata().may(Operation::Describe, Resource::Cluster) {
            let subjects = self.list(":*:", Deleted::Include, true).await?;
            let seen: HashSet<_> = subjects.iter().map(|it| names::context(&it.subject)).collect();
            contexts.retain(|it| it == names::DEFAULT_CONTEXT || seen.contains(it.as_str()));
        }
        Ok(contexts)
    }

    /// The state of this node's replica; `None` if it has none. Requires `DESCRIBE` on the cluster.
    pub fn status(&self) -> Option<RegistryStatus> {
        let may = self.access.metadata().may(Operation::Describe, Resource::Cluster);
        self.access.node.registry.copy.status(self.access.clock().now()).filter(|_| may)
    }

    /// Renews the cached responses that are in use, so that no record waits for that. Never returns.
    pub(crate) async fn renew_cache(&self, watchdog: &Watchdog) {
        loop {
            for (key, subject) in self.access.node.registry.cache.take_due().await {
                let _pass = watchdog.pass();
                // A response that cannot be renewed expires, and its next user gets the error.
                let _ = self.refresh(key, &subject, false).await;
            }
        }
    }

    /// Asks for a schema, and caches the response. With `is_in_subject`, a response that lacks the subject
    /// must come from the leader.
    async fn refresh(
        &self,
        key: SchemaKey,
        hint: &str,
        is_in_subject: bool,
    ) -> Result<Arc<Resolved>> {
        let subject = names::scope(Some(hint))?.unwrap_or_default();
        let registry = &self.access.node.registry;
        let known = registry.cache.get(key, hint).map(|(known, _)| known);
        let usable = known.clone().filter(|it| !is_in_subject || it.version_in(hint).is_some());
        let wait = if usable.is_some() { Duration::ZERO } else { route::LEADER_WAIT };
        let request = Request::Query(Query::Find { key, subject });
        let resolved = match (self.send_within(wait, is_in_subject, request).await, usable) {
            (Ok(Response::Found(stored)), _) => Arc::new(self.resolved(stored, known).await?),
            (Ok(_), _) => return Err(unexpected()),
            // Records keep flowing while the registry has no leader.
            (Err(error), Some(usable)) if error.is_retriable() => usable,
            (Err(error), _) => {
                if error.is_not_found() {
                    registry.cache.set(key, hint, None);
                }
                return Err(error);
            }
        };
        registry.cache.set(key, hint, Some(resolved.clone()));
        if !self.may_read_any(&resolved.stored) {
            return Err(forbidden(Operation::Read, Resource::Subject(hint)));
        }
        Ok(resolved)
    }

    /// Parses a schema, unless it is the known one.
    async fn resolved(&self, stored: Stored, known: Option<Arc<Resolved>>) -> Result<Resolved> {
        let is_same =
            |it: &Arc<Resolved>| it.stored.version.definition == stored.version.definition;
        if let Some(known) = known.filter(|it| it.schema.is_ok()).filter(is_same) {
            return Ok(Resolved { stored, schema: known.schema.clone(), bytes: known.bytes });
        }
        let (bytes, schema) =
            match self.source(&stored.version.subject, &stored.version.definition).await {
                Ok(source) => (source.bytes(), self.access.node.registry.parse(source).await),
                Err(error) => (stored.version.definition.bytes(), Err(error)),
            };
        let bytes = bytes + schema.as_ref().map_or(0, |it| it.weight());
        match schema {
            Err(error) if error.is_retriable() => Err(error),
            schema => Ok(Resolved { stored, schema, bytes }),
        }
    }

    /// Whoever may read a schema may use those that it refers to.
    async fn source(&self, subject: &str, definition: &Arc<Definition>) -> Result<Source> {
        let definition = definition.clone();
        let subject = subject.to_owned();
        let references = definition.references.clone();
        let imports = if references.is_empty() {
            Vec::new()
        } else {
            ask!(self, Request::Query(Query::Imports { subject, references }) => Imports)
        };
        Ok(Source { definition, imports })
    }

    async fn list(
        &self,
        prefix: &str,
        deleted: Deleted,
        is_latest_only: bool,
    ) -> Result<Vec<Listed>> {
        let query = Query::List { prefix: prefix.to_owned(), deleted, is_latest_only };
        Ok(self.readable(ask!(self, Request::Query(query) => Listed)))
    }

    fn readable(&self, mut listed: Vec<Listed>) -> Vec<Listed> {
        let metadata = self.access.metadata();
        listed.retain(|it| metadata.may(Operation::Read, Resource::Subject(&it.subject)));
        listed
    }

    fn may_read_any(&self, stored: &Stored) -> bool {
        let metadata = self.access.metadata();
        stored.usages.iter().any(|it| metadata.may(Operation::Read, Resource::Subject(&it.subject)))
    }

    /// Checks the permissions for a request that has a schema.
    fn with_schema(
        &self,
        subject: &str,
        mut schema: NewSchema,
        purpose: Purpose,
    ) -> Result<Request> {
        let registers = purpose == Purpose::Register;
        let subject =
            self.subject(if registers { Operation::Write } else { Operation::Read }, subject)?;
        // An empty text stands for that of the latest version, which the response then has.
        if schema.definition.schema.trim().is_empty() {
            self.require(Operation::Read, Resource::Subject(&subject))?;
        }
        // An id can use up all others, or be one that records of a deleted schema have.
        if registers && schema.id.is_some() {
            self.require(Operation::AlterConfigs, Resource::Cluster)?;
        }
        // Before it is sent: the leader would close the connection for a larger request.
        schema.definition.check_limits()?;
        for reference in &schema.definition.references {
            self.subject(Operation::Read, &names::referenced(&subject, &reference.subject))?;
        }
        if !self.access.node.registry.has_version_6() {
            schema.version = schema.version.filter(|it| *it != NewSchema::NEXT_VERSION);
        }
        Ok(Request::Schema { subject, schema, purpose })
    }

    /// Checks a permission, and returns the one spelling of the subject.
    fn subject(&self, operation: Operation, name: &str) -> Result<String> {
        let subject = names::subject(name)?;
        self.require(operation, Resource::Subject(&subject))?;
        Ok(subject)
    }

    /// The same for a scope. Everybody may read the defaults of contexts: serializers need them.
    fn scope(&self, operation: Operation, name: Option<&str>) -> Result<Option<String>> {
        let scope = names::scope(name)?;
        match scope.as_deref().filter(|it| !names::unqualified(it).is_empty()) {
            Some(subject) => self.require(operation, Resource::Subject(subject))?,
            None if operation == Operation::Read => {}
            None => self.require(operation, Resource::Cluster)?,
        }
        Ok(scope)
    }

    fn require(&self, operation: Operation, resource: Resource<'_>) -> Result<()> {
        self.access.check(operation, resource).map_err(|_| forbidden(operation, resource))
    }
}

fn forbidden(operation: Operation, resource: Resource<'_>) -> RegistryError {
    let permission = match resource {
        Resource::Subject(name) => {
            command::permission(operation, ResourceType::Topic, &format!("{SUBJECT_PREFIX}{name}"))
        }
        _ => command::permission(operation, ResourceType::Cluster, ""),
    };
    RegistryError::Forbidden(format!("not authorized: this needs the permission `{permission}`"))
}

fn unexpected() -> RegistryError {
    RegistryError::Unavailable("its leader has sent an unexpected response".to_owned())
}
