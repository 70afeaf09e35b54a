//! Records with a schema: decoded where a topology reads them, and encoded where it writes them.
//!
//! **Invariant:** state and internal topics contain no schema ids, unless a closure puts them there. So only
//! a source ever waits for the registry, and it does so before the record has had any effect.

use std::collections::BTreeMap;

use vltava_protocol::ids::{Offset, TopicPartition};
use vltava_protocol::record::record::{Header, Headers};
use vltava_schemas::wire::SchemaKey;
use vltava_schemas::{MessageId, Schema};

use crate::log_access::schemas::{NoSchema, Registered};

pub(crate) mod decoder;
pub(crate) mod encoder;

/// The most schemas that a task keeps. With one more, it asks for all of them again.
const KNOWN_MAX: usize = 1000;

/// The schemas of the records that a task has read.
#[derive(Default, Debug)]
pub struct Schemas {
    known: BTreeMap<SchemaKey, Known>,
    /// What cannot be had, as far as the records of one batch are concerned. An import may add it later.
    missing: BTreeMap<SchemaKey, NoSchema>,
    /// That batch, by its partition and its first offset.
    batch: Option<(TopicPartition, Offset)>,
    /// The schema that the next record of that batch needs.
    wanted: Option<SchemaKey>,
}

#[derive(Clone, Debug)]
struct Known {
    registered: Registered,
    /// The name of its field, if it is a record with exactly one.
    only_field: Option<String>,
}

impl Schemas {
    /// The schema with this id. The task has that of the record that it is processing, if it exists.
    pub fn get(&self, id: u32) -> Option<&Schema> {
        self.known.get(&SchemaKey::Id(id)).map(|known| &*known.registered.schema)
    }

    /// Why a record fails whose `part`, the key or the value, names a schema that the task does not have.
    pub fn absence(&self, part: &str, key: SchemaKey) -> String {
        match self.missing.get(&key) {
            Some(NoSchema::Missing) | None => {
                format!("its {part} names the schema {key}, which does not exist")
            }
            Some(reason) => format!("cannot get the schema {key} of its {part}: {reason}"),
        }
    }

    /// The schema for which the task waits, and the input whose record has named it.
    pub(crate) fn wanted(&self) -> Option<(SchemaKey, &TopicPartition)> {
        self.wanted.zip(self.batch.as_ref().map(|(source, _)| source))
    }

    /// Ends the wait, because the task has moved to another record.
    pub(crate) fn cancel(&mut self) {
        self.wanted = None;
    }

    /// Ends the wait with the answer of the registry. After an error, the record fails.
    pub(crate) fn answer(&mut self, found: Result<Registered, NoSchema>) {
        let Some(key) = self.wanted.take() else { return };
        if self.known.len() + self.missing.len() >= KNOWN_MAX {
            self.known.clear();
            self.missing.clear();
        }
        let registered = match found {
            Ok(registered) => registered,
            Err(reason) => return self.missing.extend([(key, reason)]),
        };
        let columns = registered.schema.columns(MessageId::FIRST).filter(|all| all.len() == 1);
        let only_field = columns.map(|mut all| all.remove(0).name);
        let known = Known { registered, only_field };
        self.known.insert(SchemaKey::Id(known.registered.id), known.clone());
        self.known.insert(key, known);
    }

    /// Whether the registry has answered for a record of this batch. If not, the task waits from now on.
    fn require(&mut self, key: SchemaKey, source: &TopicPartition, batch: Offset) -> bool {
        if self.known.contains_key(&key) {
            return true;
        }
        if self.batch.as_ref().is_none_or(|it| (&it.0, it.1) != (source, batch)) {
            self.batch = Some((source.clone(), batch));
            self.missing.clear();
        }
        self.wanted = Some(key).filter(|key| !self.missing.contains_key(key));
        self.wanted.is_none()
    }
}

/// The value of the last header with this name.
#[inline]
fn header<'a>(headers: Headers<'a>, name: &str) -> Option<&'a [u8]> {
    headers.iter().filter(|header| header.key == name.as_bytes()).last()?.value
}

/// The headers without those of these names, which described the bytes that were replaced.
fn without<'a>(
    headers: Headers<'a>,
    names: [Option<&str>; 2],
    out: &'a mut Vec<u8>,
) -> Headers<'a> {
    let is_kept = |it: &Header<'_>| names.iter().flatten().all(|name| it.key != name.as_bytes());
    if headers.iter().all(|header| is_kept(&header)) {
        return headers;
    }
    let kept: smallvec::SmallVec<[_; 8]> = headers.iter().filter(is_kept).collect();
    Headers::write(&kept, out)
}
