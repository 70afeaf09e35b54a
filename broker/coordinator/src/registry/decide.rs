//! The requests that write: from the state and a request to records and a response.

use serde::{Deserialize, Serialize};
use vltava_protocol::ids::Timestamp;

use super::basis::is_shallow;
use super::records::{Content, Key, Record};
use super::{
    Basis, Config, Definition, Deleted, Entry, Mode, Prepared, Registry, RegistryError, Response,
    SubjectVersion, Version, names,
};

/// Clients read an id as a signed number.
const ID_MAX: u32 = i32::MAX.unsigned_abs();
/// The size of all live records beyond which nothing is added. Every replica has them in memory.
const REGISTRY_BYTES_MAX: usize = 512 << 20;
const CONFIG_BYTES_MAX: usize = 64 << 10;

/// A change other than a registration. Names have the spelling of [`names`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Change {
    /// Deletes one version, or all.
    Delete {
        subject: String,
        version: Option<Version>,
        is_permanent: bool,
    },
    SetConfig {
        scope: Option<String>,
        config: Config,
    },
    DeleteConfig(Option<String>),
    /// Removes the compatibility level of a scope, and keeps the rest of its configuration.
    UnsetLevel(Option<String>),
    SetMode {
        scope: Option<String>,
        mode: Mode,
        is_forced: bool,
    },
    DeleteMode(Option<String>),
    DeleteContext(String),
    /// Like `SetConfig`, but also removes the fields with the JSON names in `unset`, and responds with the
    /// resulting configuration. Cluster version 6.
    UpdateConfig {
        scope: Option<String>,
        config: Config,
        unset: Vec<String>,
    },
}

/// What to append, and the response once that is committed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Decision {
    /// Keys and values. They may be split into batches: the state after each record is valid.
    pub records: Vec<Record>,
    pub response: Response,
}

impl Change {
    /// Whether it can remove the last record with an id. The highest id must be stored elsewhere first.
    pub fn removes_ids(&self) -> bool {
        matches!(self, Self::Delete { is_permanent: true, .. })
    }
}

impl Registry {
    pub fn decide(&self, change: &Change) -> Result<Decision, RegistryError> {
        let not_found = |scope: &Option<String>, has_own: bool| match scope {
            Some(name) if !has_own => Err(RegistryError::SubjectNotFound(name.clone())),
            _ => Ok(()),
        };
        let (records, response) = match change {
            Change::Delete { subject, version, is_permanent } => {
                self.check_writable(Some(subject))?;
                self.delete(subject, *version, *is_permanent)?
            }
            Change::SetConfig { scope, config } => {
                (self.configure(scope.as_deref(), config, &[])?.0, Response::Done)
            }
            Change::UpdateConfig { scope, config, unset } => {
                let (records, config) = self.configure(scope.as_deref(), config, unset)?;
                (records, Response::Config(config))
            }
            Change::DeleteConfig(scope) => {
                self.check_writable(scope.as_deref())?;
                let own = self.configs.get(scope).cloned();
                not_found(scope, own.is_some())?;
                let deleted = own.unwrap_or_else(|| self.config(None));
                (self.tombstones([Key::Config(scope.clone())]), Response::Config(deleted))
            }
            Change::UnsetLevel(scope) => {
                self.check_writable(scope.as_deref())?;
                let own = self.configs.get(scope).cloned().unwrap_or_default();
                let rest = Config { compatibility_level: None, ..own };
                if rest == Config::default() {
                    (self.tombstones([Key::Config(scope.clone())]), Response::Done)
                } else {
                    (vec![Content::Config(scope.clone(), rest).encode()], Response::Done)
                }
            }
            Change::SetMode { scope, mode, is_forced } => {
                // A full registry must be able to leave the read-only mode, or nothing could be deleted.
                if !self.modes.contains_key(scope) {
                    self.check_room()?;
                }
                if *mode == Mode::Import
                    && !is_forced
                    && self.mode(scope.as_deref()) != Mode::Import
                    && self.in_scope(scope.as_deref()).any(|it| !it.is_deleted)
                {
                    let text = "Cannot import since found existing subjects";
                    return Err(RegistryError::NotPermitted(text.to_owned()));
                }
                (vec![Content::Mode(scope.clone(), *mode).encode()], Response::Done)
            }
            Change::DeleteMode(scope) => {
                let own = self.modes.get(scope).copied();
                not_found(scope, own.is_some())?;
                (
                    self.tombstones([Key::Mode(scope.clone())]),
                    Response::Mode(own.unwrap_or_default()),
                )
            }
            Change::DeleteContext(name) => {
                if self.in_scope(names::scope_of(name).as_deref()).next().is_some() {
                    return Err(RegistryError::ContextNotEmpty(name.clone()));
                }
                (self.tombstones([Key::Context(name.clone())]), Response::Done)
            }
        };
        Ok(self.decision(records, response))
    }

    /// The records that change a scope's own configuration, and the result.
    fn configure(
        &self,
        scope: Option<&str>,
        config: &Config,
        unset: &[String],
    ) -> Result<(Vec<Record>, Config), RegistryError> {
        self.check_writable(scope)?;
        self.check_room()?;
        let scope = scope.map(str::to_owned);
        let mut own = self.configs.get(&scope).cloned().unwrap_or_default();
        for name in unset {
            own.unset(name);
        }
        let merged = config.clone().over(&own);
        let record = Content::Config(scope, merged.clone()).encode();
        if !config.other.values().all(is_shallow)
            || record.1.as_ref().is_some_and(|value| value.len() > CONFIG_BYTES_MAX)
        {
            let text = "a configuration may have 64 KiB and 32 levels";
            return Err(RegistryError::TooLarge(text.to_owned()));
        }
        Ok((vec![record], merged))
    }

    /// Decides on a registration that was prepared on `basis`, which must be the present one. `highest_id` is
    /// the highest id that was stored elsewhere.
    pub fn register(
        &self,
        basis: &Basis,
        Prepared { definition, warning }: Prepared,
        highest_id: u32,
        now: Timestamp,
    ) -> Result<Decision, RegistryError> {
        self.check_room()?;
        let subject = basis.subject.clone();
        let context = names::context(&basis.subject);
        let is_import = basis.mode == Mode::Import;
        let id = self.choose_id(basis, &definition, highest_id)?;
        let version = self.choose_version(basis, id)?;
        let mut records = Vec::new();
        if context != names::DEFAULT_CONTEXT && !self.contexts.contains(context) {
            records.push(Content::Context(context.to_owned()).encode());
        }
        // The time of an import is not that of the registration.
        let (guid, timestamp) = (definition.guid(), (!is_import).then_some(now.0));
        let new =
            SubjectVersion { subject, version, id, guid, is_deleted: false, timestamp, definition };
        records.push(Content::Schema(Entry { version: new.clone(), warning }).encode());
        // As in Confluent's registry, a soft deleted schema moves to its new version.
        let moved = self
            .versions(&new.subject, Deleted::Only)
            .filter(|old| !is_import && old.id == id && self.referrers(old).next().is_none());
        records.extend(self.tombstones(moved.map(key_of)));
        Ok(self.decision(records, Response::Version(new)))
    }

    fn choose_id(
        &self,
        basis: &Basis,
        definition: &Definition,
        highest_id: u32,
    ) -> Result<u32, RegistryError> {
        let context = names::context(&basis.subject);
        let id = if let Some(id) = basis.id {
            if self.holder(id, context).is_some_and(|it| *it.definition != *definition) {
                let text = format!("Overwrite new schema with id {id} is not permitted.");
                return Err(RegistryError::NotPermitted(text));
            }
            id
        } else {
            let same = self.indexed(&self.by_guid, &definition.guid());
            let same = same.filter(|it| names::context(&it.subject) == context);
            let id = same.filter(|it| *it.definition == *definition).map(|it| it.id).min();
            id.unwrap_or(self.highest_id.max(highest_id).saturating_add(1))
        };
        if id > ID_MAX {
            return Err(RegistryError::NotPermitted(format!("The highest id is {ID_MAX}")));
        }
        Ok(id)
    }

    /// The number after those of all versions of a subject, including soft deleted ones.
    pub(super) fn next_version(&self, subject: &str) -> i64 {
        let last = self.versions(subject, Deleted::Include).next_back();
        last.map_or(0, |last| i64::from(last.version).max(0)) + 1
    }

    fn choose_version(&self, basis: &Basis, id: u32) -> Result<i32, RegistryError> {
        let subject = &basis.subject;
        let next = self.next_version(subject);
        let wanted = basis.version.map_or(next, i64::from);
        let version = i32::try_from(wanted).ok().filter(|version| *version > 0);
        let version = version.ok_or_else(|| RegistryError::InvalidVersion(wanted.to_string()))?;
        if wanted != next && basis.mode != Mode::Import {
            let text = "Version is not one more than previous version";
            return Err(RegistryError::InvalidSchema(text.to_owned()));
        }
        match self.entry(subject, version).map(|entry| entry.version.id) {
            Some(other) if other != id => Err(RegistryError::NotPermitted(format!(
                "Version {version} of subject {subject} exists already, with the id {other}"
            ))),
            _ => Ok(version),
        }
    }

    fn delete(
        &self,
        subject: &str,
        version: Option<Version>,
        is_permanent: bool,
    ) -> Result<(Vec<Record>, Response), RegistryError> {
        let last = self.select(subject, Version::Latest, Deleted::Include)?;
        // Those that are affected, and those that still need their references afterwards.
        let visible = if is_permanent { Deleted::Include } else { Deleted::Exclude };
        let chosen = match version {
            None => self.versions(subject, visible).collect(),
            // It never means a soft deleted version, which a permanent deletion would destroy.
            Some(Version::Latest) => {
                let live = self.versions(subject, Deleted::Exclude).next_back();
                vec![live.ok_or(RegistryError::VersionNotFound(-1))?]
            }
            Some(number) => vec![self.select(subject, number, Deleted::Include)?],
        };
        let name = subject.to_owned();
        if chosen.is_empty() {
            return Err(RegistryError::SubjectSoftDeleted(name));
        }
        for target in &chosen {
            let at = target.version;
            if target.is_deleted && !is_permanent {
                return Err(RegistryError::VersionSoftDeleted(name, at));
            }
            let mut referrers = self.referrers(target).filter(|it| visible.admits(it.is_deleted));
            if let Some(by) = referrers.find(|it| version.is_some() || it.subject != subject) {
                return Err(RegistryError::Referenced { subject: name, version: at, by: by.id });
            }
            if is_permanent && !target.is_deleted {
                return Err(match version {
                    Some(_) => RegistryError::VersionNotSoftDeleted(name, at),
                    None => RegistryError::SubjectNotSoftDeleted(name),
                });
            }
        }
        let records = if is_permanent {
            let mut keys: Vec<_> = chosen.iter().rev().copied().map(key_of).collect();
            if chosen.len() == self.subjects[subject].len() {
                let scope = Some(name.clone());
                keys.extend([
                    Key::DeleteSubject(name),
                    Key::Config(scope.clone()),
                    Key::Mode(scope),
                ]);
            }
            self.tombstones(keys)
        } else if version.is_none() {
            // Up to the last of all versions, because compaction keeps only the newest such record.
            vec![Content::DeleteSubject(name, last.version).encode()]
        } else {
            let version = SubjectVersion { is_deleted: true, ..chosen[0].clone() };
            vec![Content::Schema(Entry { version, warning: None }).encode()]
        };
        Ok((records, Response::Deleted(chosen.iter().map(|it| it.version).collect())))
    }

    /// A tombstone for each form of each key.
    fn tombstones(&self, keys: impl IntoIterator<Item = Key>) -> Vec<Record> {
        let forms = keys.into_iter().filter_map(|key| self.forms.get(&key)).flatten();
        forms.map(|form| (form.key.clone(), None)).collect()
    }

    /// Also completes the deletions that another registry has begun.
    fn decision(&self, records: Vec<Record>, response: Response) -> Decision {
        Decision { records: [self.tombstones(self.orphans.clone()), records].concat(), response }
    }

    fn check_writable(&self, scope: Option<&str>) -> Result<(), RegistryError> {
        if matches!(self.mode(scope), Mode::ReadOnly | Mode::ReadOnlyOverride) {
            let what = scope.map_or("The registry".to_owned(), |name| format!("Subject {name}"));
            return Err(RegistryError::NotPermitted(format!("{what} is in read-only mode")));
        }
        Ok(())
    }

    fn check_room(&self) -> Result<(), RegistryError> {
        if self.bytes > REGISTRY_BYTES_MAX {
            let mebibytes = REGISTRY_BYTES_MAX >> 20;
            let text = format!("The registry is full: it has more than {mebibytes} MiB of schemas");
            return Err(RegistryError::NotPermitted(text));
        }
        Ok(())
    }
}

fn key_of(version: &SubjectVersion) -> Key {
    Key::Schema(version.subject.clone(), version.version)
}
