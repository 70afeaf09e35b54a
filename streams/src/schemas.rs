//! Records with a schema: decoded where a topology reads them, and encoded where it writes them.
//!
//! **Invariant:** state and internal topics contain no schema ids, unless a closure puts them there. So only
//! a source ever waits for the registry, and it does so before the record has had any effect.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use vltava_protocol::ids::{Offset, TopicPartition};
use vltava_protocol::record::record::{Header, Headers};
use vltava_schemas::wire::SchemaKey;
use vltava_schemas::{MessageId, Schema};

use crate::log_access::schemas::{NoSchema, Registered};
use encoded::{Encoded, Side};

pub(crate) mod decoder;
pub(crate) mod encoded;
pub(crate) mod encoder;

/// The most schemas that a task keeps. With one more, it asks for all of them again.
const KNOWN_MAX: usize = 1000;
/// The [weight](Schema::weight) of the schemas that any task may keep between its turns.
const UNRESERVED_WEIGHT_MAX: usize = 64 << 10;

/// The schemas of the records that a task has read.
#[derive(Default, Debug)]
pub struct Schemas {
    /// By the topic for which their records were written.
    known: BTreeMap<String, BTreeMap<(Side, SchemaKey), Known>>,
    /// What cannot be had, as far as the records of one batch are concerned. An import may add it later.
    missing: BTreeMap<Lookup, NoSchema>,
    /// That batch, by its partition and its first offset.
    batch: Option<(TopicPartition, Offset)>,
    /// The schema that the next record of that batch needs.
    wanted: Option<Lookup>,
    /// The weight of all that was added to `known`.
    weight: usize,
    released: Vec<Released>,
    /// The schemas that were fetched since the task last advanced. They are never freed, because a record can
    /// need two, which arrive in different turns.
    pinned: Vec<Arc<Schema>>,
}

/// A known schema between two turns. It exists as long as the node's cache or another task has it.
#[derive(Debug)]
struct Released {
    lookup: Lookup,
    id: u32,
    schema: Weak<Schema>,
    only_field: Option<String>,
}

/// What identifies a schema in the registry.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Lookup {
    pub(crate) key: SchemaKey,
    side: Side,
    topic: String,
}

impl Lookup {
    fn of(encoded: &Encoded<'_>, topic: &str) -> Self {
        Self {
            key: encoded.key(),
            side: encoded.side(),
            topic: encoded.written_for(topic).to_owned(),
        }
    }

    pub(crate) fn subject(&self) -> String {
        self.side.subject(&self.topic)
    }
}

#[derive(Clone, Debug)]
struct Known {
    registered: Registered,
    /// The name of its field, if it is a record with exactly one.
    only_field: Option<String>,
}

impl Schemas {
    /// The schema of a key or value of the record that the task is processing, which it has read from
    /// `topic`. The error says why the record fails.
    pub fn get(&self, encoded: &Encoded<'_>, topic: &str) -> Result<&Registered, String> {
        self.known_or_reason(encoded, topic).map(|known| &known.registered)
    }

    /// Adds the schema that a key or value of `topic` names, for a reader outside of a task.
    pub fn add(&mut self, encoded: &Encoded<'_>, topic: &str, registered: Registered) {
        self.wanted = Some(Lookup::of(encoded, topic));
        self.on_response(Ok(registered));
    }

    fn find(&self, encoded: &Encoded<'_>, topic: &str) -> Option<&Known> {
        self.known.get(encoded.written_for(topic))?.get(&(encoded.side(), encoded.key()))
    }

    fn known_or_reason(&self, encoded: &Encoded<'_>, topic: &str) -> Result<&Known, String> {
        let part = encoded.side().name();
        let key = encoded.key();
        self.find(encoded, topic).ok_or_else(|| {
            match self.missing.get(&Lookup::of(encoded, topic)) {
                Some(NoSchema::Missing) | None => {
                    format!("its {part} names the schema {key}, which does not exist")
                }
                Some(reason) => format!("cannot get the schema {key} of its {part}: {reason}"),
            }
        })
    }

    /// The schema for which the task waits, and the input whose record has named it.
    pub(crate) fn wanted(&self) -> Option<(&Lookup, &TopicPartition)> {
        self.wanted.as_ref().zip(self.batch.as_ref().map(|(source, _)| source))
    }

    /// Ends the wait, because the task has moved to another record.
    pub(crate) fn cancel(&mut self) {
        self.wanted = None;
    }

    /// Ends the wait with the response of the registry. After an error, the record fails.
    pub(crate) fn on_response(&mut self, found: Result<Registered, NoSchema>) {
        let Some(lookup) = self.wanted.take() else { return };
        if self.known.values().map(BTreeMap::len).sum::<usize>() + self.missing.len() >= KNOWN_MAX {
            self.known.clear();
            self.pinned.clear();
            self.weight = 0;
            self.missing.clear();
        }
        let registered = match found {
            Ok(registered) => registered,
            Err(reason) => return self.missing.extend([(lookup, reason)]),
        };
        let columns = registered.schema.columns(MessageId::FIRST).filter(|all| all.len() == 1);
        let only_field = columns.map(|mut all| all.remove(0).name);
        self.pinned.push(Arc::clone(&registered.schema));
        self.insert(lookup, Known { registered, only_field });
    }

    /// The memory that the task must reserve to keep its schemas between two turns, in bytes.
    pub(crate) fn bytes_to_reserve(&self) -> usize {
        if self.weight > UNRESERVED_WEIGHT_MAX { self.weight } else { 0 }
    }

    /// Notes that the task has advanced in its input.
    pub(crate) fn unpin(&mut self) {
        self.pinned.clear();
    }

    /// Stops keeping the known schemas in memory, until [`Self::reclaim`].
    pub(crate) fn release(&mut self) {
        self.weight = 0;
        for (topic, of_topic) in std::mem::take(&mut self.known) {
            for ((side, key), Known { registered, only_field }) in of_topic {
                let lookup = Lookup { key, side, topic: topic.clone() };
                let schema = Arc::downgrade(&registered.schema);
                self.released.push(Released { lookup, id: registered.id, schema, only_field });
            }
        }
    }

    /// Takes back the released schemas that still exist. The others are fetched when a record names them.
    pub(crate) fn reclaim(&mut self) {
        for Released { lookup, id, schema, only_field } in std::mem::take(&mut self.released) {
            if let Some(schema) = schema.upgrade() {
                self.insert(lookup, Known { registered: Registered { id, schema }, only_field });
            }
        }
    }

    fn insert(&mut self, lookup: Lookup, known: Known) {
        self.weight += known.registered.schema.weight();
        let of_topic = self.known.entry(lookup.topic).or_default();
        of_topic.insert((lookup.side, SchemaKey::Id(known.registered.id)), known.clone());
        of_topic.insert((lookup.side, lookup.key), known);
    }

    /// Whether the registry has responded for a record of this batch. If not, the task waits from now on.
    fn require(&mut self, encoded: &Encoded<'_>, source: &TopicPartition, batch: Offset) -> bool {
        if self.find(encoded, source.topic.as_str()).is_some() {
            return true;
        }
        if self.batch.as_ref().is_none_or(|it| (&it.0, it.1) != (source, batch)) {
            self.batch = Some((source.clone(), batch));
            self.missing.clear();
        }
        self.wanted = Some(Lookup::of(encoded, source.topic.as_str()))
            .filter(|it| !self.missing.contains_key(it));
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
    Headers::write_all(headers.iter().filter(is_kept), out)
}

#[cfg(test)]
mod tests {
    use vltava_schemas::SchemaType;

    use super::*;

    #[test]
    fn released_schema_survives_only_if_it_is_cached_or_not_used_yet() {
        let mut schemas = Schemas::default();
        let [_cached, dropped, unused] = [1_u32, 2, 3].map(|id| {
            let schema = Arc::new(Schema::parse(SchemaType::Avro, "\"int\"", &[]).unwrap());
            schemas.unpin();
            schemas.wanted =
                Some(Lookup { key: SchemaKey::Id(id), side: Side::Value, topic: "t".to_owned() });
            schemas.on_response(Ok(Registered { id, schema: Arc::clone(&schema) }));
            schema
        });
        drop((dropped, unused));
        schemas.release();
        schemas.reclaim();
        let ids: Vec<u32> = schemas.known["t"].values().map(|it| it.registered.id).collect();
        assert_eq!(ids, [1, 3]);
    }
}
