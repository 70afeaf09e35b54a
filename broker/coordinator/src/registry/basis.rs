//! The slow part of a registration, a lookup or a check: parsing and comparing.
//!
//! A [`Basis`] is a copy of all that the result depends on, so this work needs no lock. A registration is
//! only decided if the registry still gives the same basis.

use std::sync::Arc;

use vltava_schemas::limits::MAX_SCHEMA_BYTES;
use vltava_schemas::{Import, Schema, SchemaError, SchemaType};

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
    source: Source,
    /// Whether the client has sent metadata, and rules. If not, any match.
    is_sent: (bool, bool),
    pub(super) id: Option<u32>,
    pub(super) version: Option<i32>,
    normalize: bool,
    config: Config,
    pub(super) mode: Mode,
    /// The versions that may have this schema, the latest first. One that another registry has written has a
    /// source, because its text need not be our canonical one.
    candidates: Vec<(SubjectVersion, Option<Source>)>,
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
        let (config, mode) = (self.config(Some(subject)), self.mode(Some(subject)));
        let deleted = if let Purpose::Lookup(deleted) = purpose {
            self.select(subject, Version::Latest, deleted)?;
            deleted
        } else {
            Deleted::Exclude
        };
        let is_import = purpose == Purpose::Register && new.id.is_some();
        let may_refer_to = if is_import || purpose == Purpose::Lookup(deleted) {
            Deleted::Include
        } else {
            Deleted::Exclude
        };
        let latest = self.versions(subject, Deleted::Exclude).next_back().filter(|_| !is_import);
        let definition = self.complete(subject, &new.definition, latest, may_refer_to)?;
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
        let candidates = self.versions(subject, deleted).rev().filter(|it| {
            purpose != Purpose::Register
                || new.id.is_none_or(|id| id == it.id)
                    && new.version.is_none_or(|version| version == it.version)
        });
        let foreign = |it: &SubjectVersion| it.timestamp.is_none().then(|| self.source(it));
        let holder = new.id.and_then(|id| self.holder(id, names::context(subject)));
        Ok(Basis {
            subject: subject.to_owned(),
            source: Source { definition: Arc::new(definition), imports },
            is_sent: (
                is_import || new.definition.metadata.is_some(),
                is_import || new.definition.rule_set.is_some(),
            ),
            id: new.id,
            version: new.version,
            normalize: new.normalize || config.normalize == Some(true),
            config,
            mode,
            candidates: candidates.map(|it| (it.clone(), foreign(it))).collect(),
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
            None => return Err(RegistryError::InvalidSchema("Empty schema".to_owned())),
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
    /// The latest version that has this schema.
    pub fn lookup(&self, parse: Parse<'_>) -> Result<Option<SubjectVersion>, RegistryError> {
        let sent = &*self.source.definition;
        let find = |is_it: &dyn Fn(&SubjectVersion, Option<&Source>) -> bool| {
            let mut candidates = self.candidates.iter();
            let found = candidates.find(|(it, source)| is_it(it, source.as_ref()));
            found.map(|(version, _)| version.clone())
        };
        // Every start of a producer sends a text that is stored already.
        if let Some(found) =
            find(&|it, _| self.matches(sent, &it.definition, &it.definition.schema))
        {
            return Ok(Some(found));
        }
        let canonical = self.canonical(&*parse(&self.source)?);
        Ok(find(&|it, source| {
            self.matches(&canonical, &it.definition, &it.definition.schema)
                || source.is_some_and(|source| self.is_equivalent(&canonical, source, parse))
        }))
    }

    /// Compares the schema with the earlier versions, until one is incompatible. With `is_strict`, a changed
    /// unit or scale is a problem.
    pub fn check(&self, parse: Parse<'_>, is_strict: bool) -> Result<Compatibility, RegistryError> {
        let new = parse(&self.source)?;
        // Older registries have accepted more, and an import keeps that.
        if self.id.is_none() {
            new.validate_new()?;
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
                let verdict = parse(source).and_then(|old| {
                    Ok(if is_backward { new.can_read(&old) } else { old.can_read(&new) }?)
                });
                let verdict = verdict.unwrap_or_else(|error| {
                    let remedy = "set the compatibility level to NONE to register it unchecked";
                    result.problems.push(format!("cannot compare {roles}: {error}; {remedy}"));
                    vltava_schemas::Verdict::default()
                });
                let sentence = |it: &vltava_schemas::Difference| {
                    format!("{} under {}, between {roles}: {it}", it.kind, level.name())
                };
                result.problems.extend(verdict.problems.iter().map(sentence));
                let is_strict = is_strict && self.has_logical_types();
                let warnings = if is_strict { &mut result.problems } else { &mut result.warnings };
                warnings.extend(verdict.warnings.iter().map(sentence));
                result.warnings.truncate(SENTENCES_MAX);
            }
            if !result.problems.is_empty() {
                break;
            }
        }
        result.problems.truncate(SENTENCES_MAX);
        Ok(result)
    }

    /// Does all that needs parsed schemas, to register one that [`lookup`](Self::lookup) has not found.
    pub fn prepare(&self, parse: Parse<'_>, is_strict: bool) -> Result<Prepared, RegistryError> {
        let refusal = match (self.mode, self.id) {
            (Mode::ReadWrite, None) | (Mode::Import, Some(_)) => None,
            (Mode::ReadOnly | Mode::ReadOnlyOverride, _) => Some("in read-only mode"),
            (Mode::ReadWrite, Some(_)) => Some("not in import mode"),
            (Mode::Import, None) => Some("not in read-write mode"),
        };
        if let Some(refusal) = refusal {
            let text = format!("Subject {} is {refusal}", self.subject);
            return Err(RegistryError::NotPermitted(text));
        }
        let Compatibility { problems, warnings } = self.check(parse, is_strict)?;
        if !problems.is_empty() {
            return Err(RegistryError::Incompatible { subject: self.subject.clone(), problems });
        }
        let canonical = self.canonical(&*parse(&self.source)?);
        let sent = &self.source.definition;
        let is_base64 = sent.schema_type == SchemaType::Protobuf
            && !sent.schema.contains([' ', ';', '\n', '{']);
        let definition = match &self.holder {
            Some(holder) if self.is_equivalent(&canonical, holder, parse) => {
                holder.definition.clone()
            }
            // An imported text stays as it is, and so keeps the GUID that records may have.
            _ if self.id.is_some() && !is_base64 && !self.normalize => sent.clone(),
            _ if canonical.schema.len() > MAX_SCHEMA_BYTES => Err(SchemaError::TooLarge)?,
            _ => Arc::new(canonical),
        };
        let warning = warnings.into_iter().next().filter(|_| self.has_logical_types());
        Ok(Prepared { definition, warning })
    }

    /// Whether warnings are about a changed meaning. Those of JSON Schema are about documents that
    /// may become invalid, and only a check shows them.
    fn has_logical_types(&self) -> bool {
        self.source.definition.schema_type != SchemaType::Json
    }

    fn canonical(&self, parsed: &Schema) -> Definition {
        let mut definition = Definition::clone(&self.source.definition);
        if self.normalize {
            definition.schema = parsed.normalized();
            definition.references.sort_unstable();
            definition.references.dedup();
        } else {
            parsed.text().clone_into(&mut definition.schema);
        }
        definition
    }

    /// Whether a stored definition, with this text, is the wanted one.
    fn matches(&self, wanted: &Definition, stored: &Definition, text: &str) -> bool {
        let (has_metadata, has_rules) = self.is_sent;
        wanted.schema == text
            && wanted.schema_type == stored.schema_type
            && wanted.references == stored.references
            && (!has_metadata || wanted.metadata == stored.metadata)
            && (!has_rules || wanted.rule_set == stored.rule_set)
    }

    fn is_equivalent(&self, canonical: &Definition, stored: &Source, parse: Parse<'_>) -> bool {
        parse(stored).is_ok_and(|it| self.matches(canonical, &stored.definition, it.text()))
    }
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
