//! The schema registry: the state that the records of `_schemas` add up to, and the decisions that change it.
//!
//! ```text
//! committed records ──apply──▶ Registry ──▶ respond(Query)
//!                                  ├──────▶ decide(Change) ─────────────────────────────▶ Decision
//!                                  └──────▶ basis ──▶ prepare (slow, no lock) ──▶ register ──▶ Decision
//! ```
//!
//! Unlike a [shard](crate::shard), it has only committed state, also on the leader. Other registries write to
//! the same topic, and their records depend on their order, so the log is compacted like any other one. The
//! node appends a [`Decision`] only if the log still ends where it was made.
//!
//! **Invariant:** within a context, an id has one definition.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use vltava_schemas::wire::Guid;
pub use vltava_schemas::wire::SchemaKey;

pub use self::basis::{Basis, Parse, Prepared, Purpose, Source};
pub use self::decide::{Change, Decision};
pub use self::error::RegistryError;
pub use self::model::{
    Compatibility, Config, Definition, Deleted, Imported, Level, Listed, Mode, NewSchema,
    Reference, Stored, SubjectVersion, Version,
};
pub use self::query::{Query, Response, Summary};
pub use self::records::tree_bytes;
use self::records::{Content, Key};

mod basis;
mod decide;
mod error;
mod limits;
mod lookup;
mod model;
pub mod names;
mod query;
mod records;

/// A subject and one of its versions.
type Place = (String, i32);

/// The subjects, their configurations and modes, and the contexts.
#[derive(Debug, Default)]
pub struct Registry {
    /// No subject is empty.
    subjects: BTreeMap<String, BTreeMap<i32, Entry>>,
    by_id: Index<u32>,
    by_guid: Index<Guid>,
    /// The versions that refer to a version.
    by_reference: Index<Place>,
    configs: BTreeMap<Option<String>, Config>,
    modes: BTreeMap<Option<String>, Mode>,
    contexts: BTreeSet<String>,
    /// The byte forms of each key that have a value in the log, with their sizes in memory. Other
    /// registries have ordered the fields of a key differently, and compaction compares bytes.
    forms: BTreeMap<Key, Vec<Form>>,
    /// The deleted keys that still have a form. They would return when their tombstones are compacted away.
    orphans: BTreeSet<Key>,
    /// The sum of the sizes in `forms`.
    bytes: usize,
    /// The same sum for each owner.
    bytes_by_owner: BTreeMap<String, usize>,
    highest_id: u32,
    skipped: Option<(u64, String)>,
}

#[derive(Debug)]
struct Entry {
    version: SubjectVersion,
    /// What its registration has changed in the meaning of values.
    warning: Option<String>,
}

/// A key in the log, with the size and the owner of its record.
#[derive(Debug)]
struct Form {
    key: Bytes,
    bytes: usize,
    owner: Option<String>,
}

/// The versions that have some value.
#[derive(Debug)]
struct Index<K>(BTreeMap<K, BTreeSet<Place>>);

impl Registry {
    /// Applies the next committed record. One that is invalid is skipped, and counted in the [`Summary`].
    pub fn apply(&mut self, key: Option<&[u8]>, value: Option<&[u8]>) {
        if let Err(reason) = self.try_apply(key.unwrap_or_default(), value) {
            let count = self.skipped.as_ref().map_or(0, |(count, _)| *count);
            self.skipped = Some((count + 1, reason.chars().take(300).collect()));
        }
    }

    /// The highest id in the records that were applied. The log may have had higher ones.
    pub fn highest_id(&self) -> u32 {
        self.highest_id
    }

    fn try_apply(&mut self, form: &[u8], value: Option<&[u8]>) -> Result<(), String> {
        let Some(key) = Key::decode(form)? else { return Ok(()) };
        self.note_form(&key, form, value);
        let Some(value) = value else {
            self.remove(key);
            return Ok(());
        };
        // Also if it is skipped: records may have that id.
        self.highest_id = self.highest_id.max(records::id_in(&key, value));
        match Content::decode(&key, value)? {
            Content::Schema(entry) => self.insert(entry)?,
            Content::Config(scope, config) => drop(self.configs.insert(scope, config)),
            Content::Mode(scope, mode) => _ = self.modes.insert(scope, mode),
            Content::Context(name) => _ = self.contexts.insert(name),
            Content::DeleteSubject(subject, until) => {
                let versions = self.subjects.get_mut(&subject).into_iter();
                for (_, entry) in versions.flat_map(|it| it.range_mut(..=until)) {
                    entry.version.is_deleted = true;
                }
            }
            Content::ClearSubject(scope) => {
                let deleted = self.in_scope(scope.as_deref()).filter(|it| it.is_deleted);
                let keys = deleted.map(|it| Key::Schema(it.subject.clone(), it.version));
                for key in keys.collect::<Vec<_>>() {
                    self.remove(key);
                }
            }
        }
        self.orphans.remove(&key);
        Ok(())
    }

    fn note_form(&mut self, key: &Key, form: &[u8], value: Option<&[u8]>) {
        let forms = self.forms.entry(key.clone()).or_default();
        if let Some(at) = forms.iter().position(|known| known.key == form) {
            let Form { bytes, owner, .. } = forms.swap_remove(at);
            self.bytes -= bytes;
            if let Some(used) = owner.and_then(|owner| self.bytes_by_owner.get_mut(&owner)) {
                *used -= bytes;
            }
        }
        if let Some(value) = value {
            let bytes = records::memory_bytes(form, value);
            let owner = records::owner_in(value);
            self.bytes += bytes;
            if let Some(owner) = &owner {
                *self.bytes_by_owner.entry(owner.clone()).or_default() += bytes;
            }
            forms.push(Form { key: Bytes::copy_from_slice(form), bytes, owner });
        } else if forms.is_empty() {
            self.forms.remove(key);
        }
    }

    fn insert(&mut self, mut entry: Entry) -> Result<(), String> {
        let new = &mut entry.version;
        let place = (new.subject.clone(), new.version);
        if let Some(holder) = self.holder(new.id, names::context(&new.subject)) {
            let old = &holder.definition;
            let id = new.id;
            if *old == new.definition {
                new.definition = old.clone();
            } else if old.schema != new.definition.schema {
                let (subject, version) = place;
                return Err(format!(
                    "version {version} of {subject} gives id {id} to a second schema"
                ));
            }
        }
        self.remove_version(&place);
        self.by_id.insert(new.id, &place);
        self.by_guid.insert(new.guid, &place);
        for target in targets(new) {
            self.by_reference.insert(target, &place);
        }
        self.subjects.entry(place.0).or_default().insert(place.1, entry);
        Ok(())
    }

    fn remove(&mut self, key: Key) {
        match &key {
            Key::Schema(subject, version) => self.remove_version(&(subject.clone(), *version)),
            Key::Config(scope) => drop(self.configs.remove(scope)),
            Key::Mode(scope) => _ = self.modes.remove(scope),
            Key::Context(name) => _ = self.contexts.remove(name),
            Key::DeleteSubject(_) | Key::ClearSubject(_) => {}
        }
        if self.forms.contains_key(&key) {
            self.orphans.insert(key);
        } else {
            self.orphans.remove(&key);
        }
    }

    fn remove_version(&mut self, place: &Place) {
        let Some(versions) = self.subjects.get_mut(&place.0) else { return };
        let Some(Entry { version, .. }) = versions.remove(&place.1) else { return };
        if versions.is_empty() {
            self.subjects.remove(&place.0);
        }
        self.by_id.remove(&version.id, place);
        self.by_guid.remove(&version.guid, place);
        for target in targets(&version) {
            self.by_reference.remove(&target, place);
        }
    }

    fn entry(&self, subject: &str, version: i32) -> Option<&Entry> {
        self.subjects.get(subject)?.get(&version)
    }

    /// The versions of a subject, ascending.
    fn versions<'a>(
        &'a self,
        subject: &str,
        deleted: Deleted,
    ) -> impl DoubleEndedIterator<Item = &'a SubjectVersion> + use<'a> {
        let entries = self.subjects.get(subject).into_iter().flat_map(BTreeMap::values);
        entries.map(|entry| &entry.version).filter(move |it| deleted.admits(it.is_deleted))
    }

    /// All versions of a subject, of a context, or with `None` of the default context.
    fn in_scope<'a>(&'a self, scope: Option<&'a str>) -> impl Iterator<Item = &'a SubjectVersion> {
        let subjects = self.subjects.iter().filter(move |(it, _)| names::is_in_scope(it, scope));
        subjects.flat_map(|(_, versions)| versions.values()).map(|entry| &entry.version)
    }

    /// The versions that an index has for a value.
    fn indexed<'a, K: Ord>(
        &'a self,
        index: &'a Index<K>,
        key: &K,
    ) -> impl Iterator<Item = &'a SubjectVersion> + use<'a, K> {
        index.0.get(key).into_iter().flatten().map(|(subject, version)| {
            &self.entry(subject, *version).expect("only existing versions are indexed").version
        })
    }

    /// A version that has this id in this context.
    fn holder(&self, id: u32, context: &str) -> Option<&SubjectVersion> {
        self.indexed(&self.by_id, &id).find(|it| names::context(&it.subject) == context)
    }
}

/// The versions that a version refers to.
fn targets(version: &SubjectVersion) -> impl Iterator<Item = Place> {
    let references = version.definition.references.iter();
    references.map(|it| (names::referenced(&version.subject, &it.subject), it.version))
}

impl<K> Default for Index<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> Index<K> {
    fn insert(&mut self, key: K, place: &Place) {
        self.0.entry(key).or_default().insert(place.clone());
    }

    fn remove(&mut self, key: &K, place: &Place) {
        if self.0.get_mut(key).is_some_and(|places| places.remove(place) && places.is_empty()) {
            self.0.remove(key);
        }
    }
}

#[cfg(test)]
mod tests;
