//! Turns the keys and values of one topic into JSON, for people and for HTTP clients.
//!
//! Any bytes can look like the id of a schema: a big-endian number begins with 0, too. So data is decoded
//! only if its schema is in a subject of the topic, and describes it to its last byte.
//!
//! The decoder does no I/O. Its caller fetches what is [missing](Decoder::missing).

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use vltava_coordinator::registry::{Listed, RegistryError, SchemaKey, names};
use vltava_schemas::{DataError, MessageId, Schema};
pub use vltava_streams::{Encoded, Side};

/// The most schemas that a decoder keeps.
const SCHEMAS_MAX: usize = 1_000;
/// After so many ids without a schema, it asks for no more. A topic of numbers may have millions.
const FAILURES_MAX: usize = 64;

/// Why data is not decoded. The sentence lacks its subject, such as "the value".
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotDecoded {
    #[error("names the schema {0}, which the registry does not have or does not show to you")]
    Unknown(SchemaKey),
    #[error("names the schema {0}, which cannot be used: {1}")]
    Unusable(SchemaKey, RegistryError),
    #[error("names the schema {0}, which was not looked up, because too many others do not exist")]
    NotFetched(SchemaKey),
    #[error("names the schema {0}, which is in no subject of this topic")]
    Foreign(SchemaKey),
    #[error("does not match its schema {0}: {1}")]
    Invalid(SchemaKey, DataError),
}

/// A schema, and the versions that have it.
pub type Fetched = (Arc<Schema>, Vec<Listed>);

/// Decodes the records of one topic.
#[derive(Debug)]
pub struct Decoder {
    topic: String,
    /// Further subjects that count as the topic's.
    subjects: Vec<String>,
    schemas: HashMap<SchemaKey, Result<Fetched, RegistryError>>,
    failures: usize,
    scratch: Vec<u8>,
}

impl Decoder {
    /// `subjects` count as those of the topic, whatever their names are.
    pub fn new(topic: &str, subjects: Vec<String>) -> Self {
        let topic = topic.to_owned();
        let schemas = HashMap::new();
        Self { topic, subjects, schemas, failures: 0, scratch: Vec::new() }
    }

    /// The schema to [insert](Self::insert) before `encoded` is decoded, and the subject to find it by.
    pub fn missing(&self, encoded: &Encoded<'_>) -> Option<(SchemaKey, String)> {
        let is_missing = self.failures < FAILURES_MAX && !self.schemas.contains_key(&encoded.key());
        is_missing.then(|| (encoded.key(), encoded.subject(&self.topic)))
    }

    /// Notes the response of the registry.
    pub fn insert(&mut self, key: SchemaKey, fetched: Result<Fetched, RegistryError>) {
        if self.schemas.len() >= SCHEMAS_MAX {
            self.forget();
        }
        self.failures += usize::from(fetched.is_err());
        self.schemas.insert(key, fetched);
    }

    /// Forgets all responses: a schema may have been registered since.
    pub fn forget(&mut self) {
        self.schemas.clear();
        self.failures = 0;
    }

    /// Appends the JSON of a key or value, and returns the version that has its schema. After an error,
    /// `out` is unchanged.
    pub fn decode(
        &mut self,
        encoded: &Encoded<'_>,
        out: &mut Vec<u8>,
    ) -> Result<&Listed, NotDecoded> {
        let side = encoded.side();
        let key = encoded.key();
        let (schema, usages) = match self.schemas.get(&key) {
            Some(Ok(fetched)) => fetched,
            Some(Err(error)) if error.is_not_found() => return Err(NotDecoded::Unknown(key)),
            Some(Err(error)) => return Err(NotDecoded::Unusable(key, error.clone())),
            None => return Err(NotDecoded::NotFetched(key)),
        };
        let payload = encoded.payload(&mut self.scratch);
        let name = schema.message_of(payload).ok().and_then(|message| schema.name(message));
        let is_own = |usage: &&Listed| {
            let mut topics = [&*self.topic, encoded.written_for(&self.topic)].into_iter();
            self.subjects.contains(&usage.subject)
                || topics.any(|topic| is_subject_of(&usage.subject, topic, side, name))
        };
        let usage = usages.iter().rev().find(is_own).ok_or(NotDecoded::Foreign(key))?;
        schema.to_json(payload, out).map_err(|error| NotDecoded::Invalid(key, error))?;
        Ok(usage)
    }

    /// What the JSON of a key or value does not show: its Protobuf message, unless that is the first one, and
    /// the [branches](Schema::branches) of its unions. Use them only if it can be [decoded](Self::decode).
    pub fn types(&mut self, encoded: &Encoded<'_>) -> (Option<String>, BTreeMap<String, String>) {
        let Some(Ok((schema, _))) = self.schemas.get(&encoded.key()) else {
            return (None, BTreeMap::new());
        };
        let payload = encoded.payload(&mut self.scratch);
        let message = schema.message_of(payload).ok().filter(|it| *it != MessageId::FIRST);
        let name = message.and_then(|it| schema.name(it)).map(str::to_owned);
        (name, schema.branches(payload).unwrap_or_default())
    }
}

/// Whether one of the three subject name strategies gives `subject`, in any context. `name` is that of the
/// record's type.
fn is_subject_of(subject: &str, topic: &str, side: Side, name: Option<&str>) -> bool {
    let subject = names::unqualified(subject);
    let suffix = subject.strip_prefix(topic).and_then(|rest| rest.strip_prefix('-'));
    name == Some(subject) || suffix.is_some_and(|it| it == side.name() || name == Some(it))
}

#[cfg(test)]
mod tests {
    use vltava_schemas::SchemaType;
    use vltava_schemas::wire::{self, KEY_HEADER, VALUE_HEADER};
    use vltava_streams::ORIGIN_HEADER;

    use super::*;

    /// Decodes a value of the topic `t`. The schema 1 is in `subject`.
    fn decode(subject: &str, data: &[u8], headers: &[(&str, &[u8])]) -> Option<String> {
        let text = r#"{"type":"record","name":"a.R","fields":[{"name":"n","type":"int"}]}"#;
        let schema = Arc::new(Schema::parse(SchemaType::Avro, text, &[]).unwrap());
        let usage = Listed {
            subject: subject.to_owned(),
            version: 1,
            id: 1,
            schema_type: SchemaType::Avro,
            is_deleted: false,
            timestamp: None,
        };
        let mut decoder = Decoder::new("t", vec!["named".to_owned()]);
        decoder.insert(SchemaKey::Id(1), Ok((schema, vec![usage])));
        let headers = headers.iter().map(|(name, value)| (name.as_bytes(), Some(*value)));
        let encoded = Encoded::of(Side::Value, data, headers)?;
        let mut json = Vec::new();
        decoder.decode(&encoded, &mut json).ok()?;
        Some(String::from_utf8(json).unwrap())
    }

    #[test]
    fn only_whole_values_with_a_schema_of_the_topic_are_decoded() {
        let value = b"\0\0\0\0\x01\x0e";
        let json = Some(r#"{"n":7}"#.to_owned());
        for subject in ["t-value", ":.eu:t-value", "a.R", "t-a.R", "named"] {
            assert_eq!(decode(subject, value, &[]), json, "{subject}");
        }
        for subject in ["t-key", "t", "u-value", "t-u-value", "a.S", "u-a.R"] {
            assert_eq!(decode(subject, value, &[]), None, "{subject}");
        }
        assert_eq!(decode("u-value", value, &[(ORIGIN_HEADER, b"u/0/5")]), json);
        assert_eq!(decode("t-value", b"\x0e", &[(VALUE_HEADER, b"\0\0\0\0\x01")]), json);
        assert_eq!(decode("t-value", b"\x0e", &[(KEY_HEADER, b"\0\0\0\0\x01")]), None);
        assert_eq!(decode("t-value", &0x010e_0000_u64.to_be_bytes(), &[]), None, "bytes are left");
    }

    #[test]
    fn topic_of_numbers_causes_few_lookups() {
        let mut decoder = Decoder::new("t", Vec::new());
        let mut lookups = 0;
        for id in 0..10_000 {
            let data = wire::prefix(id);
            if let Some((key, _)) = decoder.missing(&Encoded::of(Side::Key, &data, []).unwrap()) {
                decoder.insert(key, Err(RegistryError::IdNotFound(key.to_string())));
                lookups += 1;
            }
        }
        assert_eq!(lookups, FAILURES_MAX);
    }
}
