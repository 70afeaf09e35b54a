//! The requests that only read, and need no parsed schema.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::Timestamp;

use super::{
    Compatibility, Config, Deleted, Imported, Level, Listed, Mode, Reference, Registry,
    RegistryError, SchemaKey, Stored, SubjectVersion, Version, names,
};

/// The most bytes of schemas in one response.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The most schemas that one schema may need, and the longest chain of references.
pub(super) const IMPORTS_MAX: usize = 1000;
const IMPORT_DEPTH_MAX: usize = 64;
/// A subject is busy with this many versions in this time.
const BUSY_VERSIONS: usize = 10;
const BUSY_MS: i64 = 3_600_000;
/// The warning of a version is reported for this long: the change may be intended.
const WARNING_MS: i64 = 86_400_000;

/// A request that changes nothing. Names have the spelling of [`names`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Query {
    /// A schema by id or GUID. The subject selects the context, and may be empty.
    Find {
        key: SchemaKey,
        subject: String,
    },
    /// All that a schema of this subject needs for these references, dependencies first.
    Imports {
        subject: String,
        references: Vec<Reference>,
    },
    List {
        prefix: String,
        deleted: Deleted,
        is_latest_only: bool,
    },
    Versions {
        subject: String,
        deleted: Deleted,
    },
    /// Those of these versions that exist.
    Fetch(Vec<(String, i32)>),
    Version {
        subject: String,
        version: Version,
        deleted: Deleted,
    },
    /// The latest version whose metadata has these properties.
    WithProperties {
        subject: String,
        properties: Vec<(String, String)>,
        deleted: Deleted,
    },
    /// The versions that refer to this one, also soft deleted ones.
    ReferencedBy {
        subject: String,
        version: Version,
    },
    Config {
        scope: Option<String>,
        is_inherited: bool,
    },
    Mode {
        scope: Option<String>,
        is_inherited: bool,
    },
    Contexts,
}

/// The result of a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Response {
    Found(Stored),
    Imports(Vec<Imported>),
    Listed(Vec<Listed>),
    Version(SubjectVersion),
    Versions(Vec<SubjectVersion>),
    Checked(Compatibility),
    Deleted(Vec<i32>),
    Config(Config),
    Mode(Mode),
    Contexts(Vec<String>),
    Done,
}

/// What the findings and the metrics need.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Summary {
    /// The number of subjects and versions, without soft deleted ones.
    pub subjects: usize,
    pub versions: usize,
    /// The number of records that were skipped, and the reason for the last one.
    pub skipped: Option<(u64, String)>,
    /// The subjects with at least 10 versions from the last hour, with that number.
    pub busy_subjects: Vec<(String, usize)>,
    /// The subjects whose latest version has changed a unit or a scale: subject, version, sentence.
    pub warnings: Vec<(String, i32, String)>,
}

/// The imports of a schema so far.
#[derive(Default)]
struct Collected<'a> {
    names: HashSet<&'a str>,
    /// Of whole definitions, once for each name: other nodes get them in that form.
    bytes: usize,
    imports: Vec<Imported>,
}

impl Registry {
    pub fn respond(&self, query: &Query) -> Result<Response, RegistryError> {
        Ok(match query {
            Query::Find { key, subject } => Response::Found(self.find(*key, subject)?),
            Query::Imports { subject, references } => {
                Response::Imports(self.imports(subject, references)?)
            }
            Query::List { prefix, deleted, is_latest_only } => {
                Response::Listed(self.list(prefix, *deleted, *is_latest_only))
            }
            Query::Versions { subject, deleted } => {
                let visible = if *deleted == Deleted::Only { Deleted::Include } else { *deleted };
                self.select(subject, Version::Latest, visible)?;
                let versions = self.versions(subject, *deleted);
                Response::Listed(versions.map(SubjectVersion::listed).collect())
            }
            Query::Fetch(places) => {
                let entries = places.iter().filter_map(|(subject, at)| self.entry(subject, *at));
                let versions: Vec<_> = entries.map(|entry| entry.version.clone()).collect();
                let mut sizes = versions.iter().map(|it| it.definition.bytes());
                if sizes.try_fold(RESPONSE_BYTES_MAX, usize::checked_sub).is_none() {
                    let text = "the response would exceed 64 MiB; use offset and limit";
                    return Err(RegistryError::TooLarge(text.to_owned()));
                }
                Response::Versions(versions)
            }
            Query::Version { subject, version, deleted } => {
                Response::Version(self.select(subject, *version, *deleted)?.clone())
            }
            Query::WithProperties { subject, properties, deleted } => {
                self.select(subject, Version::Latest, *deleted)?;
                let found = self.versions(subject, *deleted).rfind(|it| {
                    let definition = &it.definition;
                    properties.iter().all(|(name, value)| definition.property(name) == Some(value))
                });
                Response::Version(found.ok_or(RegistryError::SchemaNotFound)?.clone())
            }
            Query::ReferencedBy { subject, version } => {
                let referrers = self.referrers(self.select(subject, *version, Deleted::Include)?);
                Response::Listed(referrers.map(SubjectVersion::listed).collect())
            }
            Query::Config { scope, is_inherited } => Response::Config(match scope {
                Some(name) if !is_inherited && name != names::GLOBAL => {
                    let own = self.configs.get(scope).cloned();
                    own.ok_or_else(|| RegistryError::NoConfig(name.clone()))?
                }
                _ => self.config(scope.as_deref()),
            }),
            Query::Mode { scope, is_inherited } => Response::Mode(match scope {
                Some(name) if !is_inherited && name != names::GLOBAL => {
                    *self.modes.get(scope).ok_or_else(|| RegistryError::NoMode(name.clone()))?
                }
                _ => self.mode(scope.as_deref()),
            }),
            Query::Contexts => {
                let others = self.contexts.iter().filter(|it| *it != names::DEFAULT_CONTEXT);
                let all = [names::DEFAULT_CONTEXT].into_iter().chain(others.map(String::as_str));
                Response::Contexts(all.map(str::to_owned).collect())
            }
        })
    }

    pub fn summary(&self, now: Timestamp) -> Summary {
        let mut summary = Summary { skipped: self.skipped.clone(), ..Summary::default() };
        let since = Some(now.0.saturating_sub(BUSY_MS));
        for (subject, entries) in &self.subjects {
            let live = || entries.values().filter(|entry| !entry.version.is_deleted);
            let Some(latest) = live().next_back() else { continue };
            summary.subjects += 1;
            summary.versions += live().count();
            let recent = live().filter(|entry| entry.version.timestamp >= since).count();
            if recent >= BUSY_VERSIONS {
                summary.busy_subjects.push((subject.clone(), recent));
            }
            let is_new = latest.version.timestamp >= Some(now.0.saturating_sub(WARNING_MS));
            if let Some(warning) = latest.warning.as_ref().filter(|_| is_new) {
                summary.warnings.push((subject.clone(), latest.version.version, warning.clone()));
            }
        }
        summary
    }

    /// An id is searched in the subject's context. For a subject without one, the same name in another
    /// context counts too: a deserializer knows only its topic.
    fn find(&self, key: SchemaKey, subject: &str) -> Result<Stored, RegistryError> {
        let mut usages: Vec<_> = match key {
            SchemaKey::Id(id) => self.indexed(&self.by_id, &id).collect(),
            SchemaKey::Guid(guid) => self.indexed(&self.by_guid, &guid).collect(),
        };
        let first = |is_it: &dyn Fn(&str) -> bool| usages.iter().find(|it| is_it(&it.subject));
        let found = first(&|it| it == subject)
            .or_else(|| first(&|it| names::unqualified(it) == subject))
            .or_else(|| first(&|it| names::context(it) == names::context(subject)))
            .or_else(|| first(&|_| matches!(key, SchemaKey::Guid(_))));
        let found = *found.ok_or_else(|| RegistryError::IdNotFound(key.to_string()))?;
        usages.retain(|it| match key {
            SchemaKey::Id(_) => names::context(&it.subject) == names::context(&found.subject),
            // MD5 has collisions.
            SchemaKey::Guid(_) => it.definition == found.definition,
        });
        let usages = usages.into_iter().map(SubjectVersion::listed).collect();
        Ok(Stored { version: found.clone(), usages })
    }

    fn list(&self, prefix: &str, deleted: Deleted, is_latest_only: bool) -> Vec<Listed> {
        let mut listed = Vec::new();
        for subject in self.subjects.keys().filter(|it| names::has_prefix(it, prefix)) {
            let mut versions = self.versions(subject, deleted).map(SubjectVersion::listed);
            if !is_latest_only {
                listed.extend(versions);
            } else if deleted != Deleted::Only || !self.is_live(subject) {
                listed.extend(versions.next_back());
            }
        }
        listed
    }

    /// Whether a subject has a version that is not deleted.
    pub(super) fn is_live(&self, subject: &str) -> bool {
        self.versions(subject, Deleted::Exclude).next_back().is_some()
    }

    pub(super) fn select(
        &self,
        subject: &str,
        version: Version,
        deleted: Deleted,
    ) -> Result<&SubjectVersion, RegistryError> {
        let latest = self.versions(subject, deleted).next_back();
        let latest = latest.ok_or_else(|| RegistryError::SubjectNotFound(subject.to_owned()))?;
        let Version::Number(number) = version else { return Ok(latest) };
        let found = self.entry(subject, number).map(|entry| &entry.version);
        let found = found.filter(|it| deleted.admits(it.is_deleted));
        found.ok_or(RegistryError::VersionNotFound(number))
    }

    /// The versions that refer to this one, also soft deleted ones.
    pub(super) fn referrers<'a>(
        &'a self,
        target: &SubjectVersion,
    ) -> impl Iterator<Item = &'a SubjectVersion> + use<'a> {
        self.indexed(&self.by_reference, &(target.subject.clone(), target.version))
    }

    /// The effective configuration. It has a level.
    pub(super) fn config(&self, scope: Option<&str>) -> Config {
        let scopes = names::inheritance(scope);
        let configs = scopes.iter().filter_map(|scope| self.configs.get(scope));
        let mut config = configs.fold(Config::default(), Config::over);
        config.compatibility_level.get_or_insert(Level::Backward);
        config
    }

    /// The effective mode.
    pub(super) fn mode(&self, scope: Option<&str>) -> Mode {
        let modes = names::inheritance(scope).map(|scope| self.modes.get(&scope).copied());
        if modes.contains(&Some(Mode::ReadOnlyOverride)) {
            return Mode::ReadOnlyOverride;
        }
        modes.into_iter().flatten().next().unwrap_or_default()
    }

    /// All that a schema of `subject` needs, dependencies first. Of references with equal names, the first
    /// one counts, which also ends cycles.
    pub(super) fn imports(
        &self,
        subject: &str,
        references: &[Reference],
    ) -> Result<Vec<Imported>, RegistryError> {
        let mut found = Collected::default();
        self.collect(subject, references, 0, &mut found)?;
        Ok(found.imports)
    }

    fn collect<'a>(
        &'a self,
        parent: &str,
        references: &'a [Reference],
        depth: usize,
        found: &mut Collected<'a>,
    ) -> Result<(), RegistryError> {
        for Reference { name, subject, version } in references {
            if !found.names.insert(name) {
                continue;
            }
            if found.names.len() > IMPORTS_MAX || depth >= IMPORT_DEPTH_MAX {
                return Err(RegistryError::InvalidSchema(format!(
                    "it has more than {IMPORTS_MAX} references, or more than {IMPORT_DEPTH_MAX} in a chain"
                )));
            }
            let subject = names::referenced(parent, subject);
            let target = self.entry(&subject, *version);
            let definition = &target.ok_or_else(|| missing(&subject, *version))?.version.definition;
            found.bytes += definition.bytes();
            if found.bytes > vltava_schemas::limits::MAX_IMPORTED_BYTES {
                return Err(vltava_schemas::SchemaError::TooLarge.into());
            }
            self.collect(&subject, &definition.references, depth + 1, found)?;
            found.imports.push(Imported { name: name.clone(), definition: definition.clone() });
        }
        Ok(())
    }
}

/// The error for a reference to a version that does not exist.
pub(super) fn missing(subject: &str, version: i32) -> RegistryError {
    RegistryError::InvalidSchema(format!(
        "No schema reference found for subject \"{subject}\" and version {version}"
    ))
}
