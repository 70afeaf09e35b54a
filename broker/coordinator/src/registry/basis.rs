//! The slow part of a registration, a lookup or a check: parsing and comparing.
//!
//! A [`Basis`] is a copy of all that the result depends on, so this work needs no lock. A registration is
//! only decided if the registry still gives the same basis.

use std::sync::Arc;

use vltava_schemas::limits::MAX_SCHEMA_BYTES;
use vltava_schemas::{Import, Schema, SchemaError, SchemaType};

use super::lookup::{VERSION_PROPERTY, metadata};
use super::query::{IMPORTS_MAX, missing};
use super::{
    Compatibility, Config, Definition, Deleted, Imported, Mode, NewSchema, Registry, RegistryError,
    SubjectVersion, Version, names, tree_bytes,
};

/// The most problems and warnings in a result.
const SENTENCES_MAX: usize = 50;
/// The deepest nesting of metadata, rules and configurations. Records and requests between nodes wrap them,
/// and must still be readable: `serde_json` stops at 128 levels.
const JSON_DEPTH_MAX: usize = 32;

/// Why a schema is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub enum Purpose {
    Register,
    Lookup(Deleted),
    /// To compare it with this version, or with those that a registration is compared with.
    Check(Option<Version>),
}

/// All that is needed to parse a schema.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Source {
    pub definition: Arc<Definition>,
    pub imports: Vec<Imported>,
}

/// [`Source::parse`], or a cache of it.
pub type Parse<'a> = &'a dyn Fn(&Source) -> Result<Arc<Schema>, RegistryError>;

/// A schema that a client has sent, and the part of the registry that concerns it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Basis {
    pub(super) subject: String,
    /// With the versions of its references, and what it inherits from the latest version.
    pub(super) source: Source,
    /// What a lookup searches for, in this order: the definition as it was sent, and with what it inherits.
    pub(super) wanted: Vec<Definition>,
    pub(super) id: Option<u32>,
    pub(super) version: Option<i32>,
    /// Whether the request has [`NewSchema::NEXT_VERSION`] in place of a number.
    pub(super) wants_next: bool,
    pub(super) normalize: bool,
    config: Config,
    pub(super) mode: Mode,
    /// The versions that may have this schema, the latest first.
    pub(super) candidates: Vec<(SubjectVersion, Source)>,
    /// The schema that has the requested id.
    holder: Option<Source>,
    /// The versions to compare with, the latest first.
    earlier: Vec<(i32, Source)>,
}

/// What a registration stores.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Prepared {
    pub(super) definition: Arc<Definition>,
    pub(super) warning: Option<String>,
}

impl Definition {
    /// Checks what a client has sent. Errors: `TooLarge`, `InvalidSchema`.
    pub fn check_limits(&self) -> Result<(), RegistryError> {
        if !self.extras().all(|it| it.is_object() && is_shallow(it)) {
            return Err(RegistryError::InvalidSchema(format!(
                "metadata and ruleSet must be objects, at most {JSON_DEPTH_MAX} levels deep"
            )));
        }
        if self.bytes() > MAX_SCHEMA_BYTES || self.references.len() > IMPORTS_MAX {
            return Err(SchemaError::TooLarge.into());
        }
        Ok(())
    }

    /// The memory for its text, its references, its metadata and its rules.
    pub fn bytes(&self) -> usize {
        let names = self.references.iter().map(|it| it.name.len() + it.subject.len());
        let extras = self.extras().map(ToString::to_string);
        let extras = extras.map(|it| it.len() + tree_bytes(it.as_bytes()));
        let others: usize = extras.chain(names).sum();
        self.schema.len() + others
    }

    fn extras(&self) -> impl Iterator<Item = &serde_json::Value> {
        self.metadata.iter().chain(&self.rule_set)
    }
}

impl Source {
    /// Errors: `InvalidSchema`, `TooLarge`.
    pub fn parse(&self) -> Result<Arc<Schema>, RegistryError> {
        let imports = self.imports.iter();
        let imports = imports.map(|it| Import { name: &it.name, text: &it.definition.schema });
        let Definition { schema_type, schema, .. } = &*self.definition;
        Ok(Arc::new(Schema::parse(*schema_type, schema, &imports.collect::<Vec<_>>())?))
    }

    /// The size of all definitions.
    pub fn bytes(&self) -> usize {
        let imported: usize = self.imports.iter().map(|it| it.definition.bytes()).sum();
        self.definition.bytes() + imported
    }
}

impl Registry {
    pub fn basis(
        &self,
        subject: &str,
        new: &NewSchema,
        purpose: Purpose,
    ) -> Result<Basis, RegistryError> {
        let config = self.config(Some(subject));
        let mode = self.mode(Some(subject));
        let deleted = if let Purpose::Lookup(deleted) = purpose {
            self.select(subject, Version::Latest, deleted)?;
            deleted
        } else {
            Deleted::Exclude
        };
        if new.definition.schema.trim().is_empty() {
            match purpose {
                Purpose::Lookup(_) => return Err(RegistryError::SchemaNotFound),
                Purpose::Check(_) => return Err(empty_schema()),
                Purpose::Register => {}
            }
        }
        let (id, version) =
            if purpose == Purpose::Register { (new.id, new.version) } else { (None, None) };
        let is_import = id.is_some();
        let may_refer_to = if is_import
            || purpose == Purpose::Lookup(deleted)
            || !config.validates_new_schemas()
        {
            Deleted::Include
        } else {
            Deleted::Exclude
        };
        let latest = self.versions(subject, Deleted::Exclude).next_back().filter(|_| !is_import);
        let mut definition = self.complete(subject, &new.definition, latest, may_refer_to)?;
        let wanted = match (purpose, version) {
            (Purpose::Check(_), _) => Vec::new(),
            // A registration with a number always adds a version.
            (_, Some(0..)) if !is_import => Vec::new(),
            _ => to_look_up(new, &definition, version.is_none()),
        };
        if !is_import {
            let is_numbered = version.is_some() || definition.property(VERSION_PROPERTY).is_some();
            let number = is_numbered.then(|| self.next_version(subject).to_string());
            definition.metadata = metadata(&definition, number.as_deref());
        }
        let imports = self.imports(subject, &definition.references)?;
        let earlier = match purpose {
            Purpose::Check(Some(Version::Number(number))) => {
                let version = self.select(subject, Version::Number(number), Deleted::Exclude);
                vec![version.map_err(|_| RegistryError::VersionNotFound(number))?]
            }
            Purpose::Check(Some(Version::Latest)) => latest.into_iter().collect(),
            Purpose::Lookup(_) => Vec::new(),
            _ if is_import => Vec::new(),
            _ => self.earlier(subject, &definition, &config),
        };
        let wants_next = version == Some(NewSchema::NEXT_VERSION);
        let count = if wants_next { 1 } else { usize::MAX };
        let version = version.filter(|it| *it != NewSchema::NEXT_VERSION);
        let candidates = self.versions(subject, deleted).rev().take(count).filter(|it| {
            !wanted.is_empty()
                && id.is_none_or(|id| id == it.id)
                && version.is_none_or(|version| version == it.version)
        });
        let candidates = candidates.map(|it| (it.clone(), self.source(it))).collect();
        let holder = id.and_then(|id| self.holder(id, names::context(subject)));
        Ok(Basis {
            subject: subject.to_owned(),
            source: Source { definition: Arc::new(definition), imports },
            wanted,
            id,
            version,
            wants_next,
            normalize: new.normalize || config.normalize == Some(true),
            config,
            mode,
            candidates,
            holder: holder.map(|it| self.source(it)),
            earlier: earlier.into_iter().map(|it| (it.version, self.source(it))).collect(),
        })
    }

    /// Fills in what the client may omit.
    fn complete(
        &self,
        subject: &str,
        sent: &Definition,
        latest: Option<&SubjectVersion>,
        may_refer_to: Deleted,
    ) -> Result<Definition, RegistryError> {
        let latest = latest.map(|latest| &*latest.definition);
        let mut definition = match latest {
            _ if !sent.schema.trim().is_empty() => sent.clone(),
            Some(latest) => latest.clone(),
            None => return Err(empty_schema()),
        };
        definition.metadata = sent.metadata.clone().or_else(|| latest?.metadata.clone());
        definition.rule_set = sent.rule_set.clone().or_else(|| latest?.rule_set.clone());
        for reference in &mut definition.references {
            let target = names::subject(&names::referenced(subject, &reference.subject))?;
            let found = match reference.version {
                -1 => self.select(&target, Version::Latest, Deleted::Exclude),
                number => self.select(&target, Version::Number(number), may_refer_to),
            };
            reference.version = found.map_err(|_| missing(&target, reference.version))?.version;
        }
        Ok(definition)
    }

    /// The versions that a new one is compared with, the latest first.
    fn earlier(&self, subject: &str, new: &Definition, config: &Config) -> Vec<&SubjectVersion> {
        let group = config.compatibility_group.as_deref();
        let versions = self.versions(subject, Deleted::Exclude).rev().filter(|it| {
            group.is_none_or(|name| it.definition.property(name) == new.property(name))
        });
        let is_transitive = config.compatibility_level.unwrap_or_default().is_transitive();
        versions.take(if is_transitive { usize::MAX } else { 1 }).collect()
    }

    /// If another registry has left a reference dangling, the parser reports what is missing.
    fn source(&self, version: &SubjectVersion) -> Source {
        let imports = self.imports(&version.subject, &version.definition.references);
        Source { definition: version.definition.clone(), imports: imports.unwrap_or_default() }
    }
}

impl Basis {
    /// Compares the schema with the earlier versions, until one is incompatible. With `is_strict`, a changed
    /// unit or scale is a problem.
    pub fn check(&self, parse: Parse<'_>, is_strict: bool) -> Result<Compatibility, RegistryError> {
        let new = parse(&self.source)?;
        // This bounds memory, so neither the mode nor the configuration of a subject turns it off.
        let imported = self.source.imports.iter().map(|it| it.definition.schema.len());
        new.check_name_bytes(imported.sum())?;
        // Older registries have accepted more, and an import keeps that.
        if self.id.is_none() && self.config.validates_new_schemas() {
            new.validate_new().map_err(|error| self.invalid(error, parse))?;
        }
        let level = self.config.compatibility_level.unwrap_or_default();
        let mut result = Compatibility::default();
        for (version, source) in &self.earlier {
            for is_backward in [true, false] {
                if !(if is_backward { level.is_backward() } else { level.is_forward() }) {
                    continue;
                }
                let roles = if is_backward {
                    format!("the new schema (reader) and version {version} (writer)")
                } else {
                    format!("version {version} (reader) and the new schema (writer)")
                };
                let report = parse(source).and_then(|old| {
                    Ok(if is_backward { new.can_read(&old) } else { old.can_read(&new) }?)
                });
                let report = report.unwrap_or_else(|error| {
                    let remedy = "set the compatibility level to NONE to register it unchecked";
                    result.problems.push(format!("cannot compare {roles}: {error}; {remedy}"));
                    vltava_schemas::CompatibilityReport::default()
                });
                let sentence = |it: &vltava_schemas::Difference| {
                    format!("{} under {}, between {roles}: {it}", it.kind, level.name())
                };
                result.problems.extend(report.problems.iter().map(sentence));
                let is_strict = is_strict && self.has_logical_types();
                let warnings = if is_strict { &mut result.problems } else { &mut result.warnings };
                warnings.extend(report.warnings.iter().map(sentence));
                result.warnings.truncate(SENTENCES_MAX);
            }
            if !result.problems.is_empty() {
                let has_format = source.definition.schema_type == new.schema_type();
                result.problems.truncate(SENTENCES_MAX);
                result.add_details(has_format.then_some(*version), level);
                break;
            }
        }
        Ok(result)
    }

    /// The error for a schema that is not valid as a new one. If the latest version is invalid too, there
    /// may be no compatible correction.
    fn invalid(&self, error: SchemaError, parse: Parse<'_>) -> RegistryError {
        let latest = self.earlier.first().and_then(|(_, source)| parse(source).ok());
        if latest.is_none_or(|it| it.validate_new().is_ok()) {
            return error.into();
        }
        RegistryError::InvalidSchema(format!(
            "{error}. The previous version is invalid too: to accept such schemas, set \
             validateNewSchemas to false in the configuration of the subject"
        ))
    }

    /// Does all that needs parsed schemas, to register one that [`lookup`](Self::lookup) has not found.
    pub fn prepare(&self, parse: Parse<'_>, is_strict: bool) -> Result<Prepared, RegistryError> {
        let rejection = match (self.mode, self.id) {
            (Mode::ReadWrite, None) | (Mode::Import, Some(_)) => None,
            (Mode::ReadOnly | Mode::ReadOnlyOverride, _) => Some("in read-only mode"),
            (Mode::ReadWrite, Some(_)) => Some("not in import mode"),
            (Mode::Import, None) => Some("not in read-write mode"),
        };
        if let Some(rejection) = rejection {
            let text = format!("Subject {} is {rejection}", self.subject);
            return Err(RegistryError::NotPermitted(text));
        }
        let Compatibility { problems, warnings } = self.check(parse, is_strict)?;
        if !problems.is_empty() {
            return Err(RegistryError::Incompatible { subject: self.subject.clone(), problems });
        }
        let (canonical, text) = self.canonical(parse)?;
        let is_equivalent = |holder: &Source| {
            let stored = &*holder.definition;
            (stored.schema_type, &stored.references, &stored.rule_set)
                == (canonical.schema_type, &canonical.references, &canonical.rule_set)
                && metadata(stored, None) == metadata(&canonical, None)
                && parse(holder).is_ok_and(|it| it.lookup_text() == text)
        };
        let sent = &self.source.definition;
        let is_base64 = sent.schema_type == SchemaType::Protobuf
            && !sent.schema.contains([' ', ';', '\n', '{']);
        let definition = match &self.holder {
            Some(holder) if is_equivalent(holder) => holder.definition.clone(),
            // An imported text stays as it is, and so keeps the GUID that records may have.
            _ if self.id.is_some() && !is_base64 && !self.normalize => sent.clone(),
            _ if canonical.schema.len() > MAX_SCHEMA_BYTES => Err(SchemaError::TooLarge)?,
            _ => Arc::new(canonical),
        };
        let warning = warnings.into_iter().next().filter(|_| self.has_logical_types());
        Ok(Prepared { definition, warning })
    }

    /// The schema that the client has sent.
    pub fn source(&self) -> &Source {
        &self.source
    }

    /// Whether warnings are about a changed meaning. Those of JSON Schema are about documents that
    /// may become invalid, and only a check shows them.
    fn has_logical_types(&self) -> bool {
        self.source.definition.schema_type != SchemaType::Json
    }
}

/// What a lookup searches for. `completed` has the metadata and the rules of the latest version, which count
/// only with `may_inherit`.
fn to_look_up(new: &NewSchema, completed: &Definition, may_inherit: bool) -> Vec<Definition> {
    let sent = (!new.definition.schema.trim().is_empty()).then(|| Definition {
        metadata: new.definition.metadata.clone(),
        rule_set: new.definition.rule_set.clone(),
        ..completed.clone()
    });
    let mut wanted: Vec<_> =
        sent.into_iter().chain(may_inherit.then(|| completed.clone())).collect();
    wanted.dedup();
    wanted
}

fn empty_schema() -> RegistryError {
    RegistryError::InvalidSchema("Empty schema".to_owned())
}

/// Whether a value is nested at most [`JSON_DEPTH_MAX`] levels deep.
pub(super) fn is_shallow(value: &serde_json::Value) -> bool {
    fn fits(value: &serde_json::Value, levels: usize) -> bool {
        let inner = |value| levels > 0 && fits(value, levels - 1);
        match value {
            serde_json::Value::Array(items) => items.iter().all(inner),
            serde_json::Value::Object(fields) => fields.values().all(inner),
            _ => true,
        }
    }
    fits(value, JSON_DEPTH_MAX)
}
