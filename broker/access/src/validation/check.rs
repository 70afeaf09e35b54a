//! Checks the keys and values of one batch against their schemas. It never waits: what the node's cache does
//! not confirm becomes a [`Question`], and the caller repeats the pass with the [`Responses`].
//!
//! Each schema is looked up once per batch. After that, a record with the same prefix as the one before it
//! costs one comparison, unless its payload is decoded.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::{Duration, Instant};

use vltava_metadata::config::value::{SchemaValidation, SubjectNameStrategy};
use vltava_node::partition::admission::SchemaRules;
use vltava_protocol::error_code::ErrorCode;
use vltava_protocol::record::record::Record;
use vltava_protocol::record::validate::{RECORD_ERRORS_MAX, Rejected};
use vltava_schemas::wire::{self, PREFIX_LEN, SchemaKey, WireError};
use vltava_schemas::{MessageId, Schema};

use crate::schema_decoder::Side;
use crate::schemas::Resolved;

/// The most schemas and message types that the keys of a batch may name, and its values.
const SCHEMAS_MAX: usize = 1000;
/// The most bytes of a sentence about a record. It may contain names from a schema or a payload.
const SENTENCE_BYTES_MAX: usize = 500;
/// If payloads are decoded, the clock is read every so many records, and before each large one.
const CLOCK_INTERVAL: i32 = 256;
const LARGE_BYTES: usize = 4 << 10;

/// Does the registry have this schema, and under this subject, if there is one?
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Question {
    pub(super) key: SchemaKey,
    pub(super) subject: Option<String>,
}

impl Question {
    /// A soft deleted version counts: its records can be read, and running producers still use it.
    pub(super) fn is_satisfied_by(&self, schema: &Resolved) -> bool {
        self.subject.as_ref().is_none_or(|subject| schema.version_in(subject).is_some())
    }
}

/// The registry's responses since the batch arrived: the schema, or `None` for no.
pub(super) type Responses = BTreeMap<Question, Option<Arc<Resolved>>>;

/// The schemas that this node knows, by key and subject.
type Cache<'a> = &'a dyn Fn(SchemaKey, &str) -> Option<Arc<Resolved>>;

/// Why a batch cannot be appended.
#[derive(Debug)]
pub(super) enum Objection {
    Invalid(Rejected),
    /// No record is known to be invalid, but these need a response. Never empty.
    Unresolved(Vec<Question>),
    /// The time for decoding is over.
    TooSlow,
}

/// The state of one pass over a batch.
pub(super) struct SchemaCheck<'a> {
    lookups: Lookups<'a>,
    key: Part,
    value: Part,
    errors: Vec<(i32, Option<Cow<'static, str>>)>,
    /// When decoding must end, if there is any.
    deadline: Option<Instant>,
    is_too_slow: bool,
}

struct Lookups<'a> {
    topic: &'a str,
    cache: Cache<'a>,
    responses: &'a Responses,
    unresolved: Vec<Question>,
}

/// The keys or the values of the batch.
struct Part {
    side: Side,
    validation: SchemaValidation,
    strategy: SubjectNameStrategy,
    /// The last prefix that was accepted, if the prefix alone decides.
    accepted: Option<[u8; PREFIX_LEN]>,
    /// The verdict on each schema. If the subject depends on the message type, also on each of those.
    verdicts: BTreeMap<(SchemaKey, Option<MessageId>), CheckResult>,
    /// For a Protobuf payload whose message indexes are in the header.
    scratch: Vec<u8>,
}

type CheckResult = Result<Arc<Resolved>, Fault>;

#[derive(Clone, Debug)]
enum Fault {
    Unresolved,
    /// Continues a sentence that begins with "the key" or "the value".
    Invalid(String),
}

impl<'a> SchemaCheck<'a> {
    pub(super) fn new(
        topic: &'a str,
        rules: SchemaRules,
        (cache, responses): (Cache<'a>, &'a Responses),
        decoding_max: Duration,
    ) -> Self {
        Self {
            lookups: Lookups { topic, cache, responses, unresolved: Vec::new() },
            key: Part::new(Side::Key, rules.key),
            value: Part::new(Side::Value, rules.value),
            errors: Vec::new(),
            deadline: rules.is_full().then(|| Instant::now() + decoding_max),
            is_too_slow: false,
        }
    }

    /// Checks the next record.
    #[inline]
    pub(super) fn visit(&mut self, record: &Record<'_>) {
        if !(self.key.is_known_good(record.key, record)
            && self.value.is_known_good(record.value, record))
        {
            self.check(record);
        }
    }

    #[inline(never)]
    fn check(&mut self, record: &Record<'_>) {
        let index = record.offset_delta;
        if self.is_too_slow || self.errors.len() >= RECORD_ERRORS_MAX {
            return;
        }
        let is_large = [record.key, record.value].iter().flatten().any(|it| it.len() > LARGE_BYTES);
        if is_large || index % CLOCK_INTERVAL == CLOCK_INTERVAL - 1 {
            self.is_too_slow = self.deadline.is_some_and(|deadline| Instant::now() >= deadline);
        }
        for (part, data) in [(&mut self.key, record.key), (&mut self.value, record.value)] {
            let Some(data) = data.filter(|_| !part.is_known_good(data, record)) else { continue };
            if let Err(Fault::Invalid(fault)) = part.check(data, record, &mut self.lookups) {
                let topic = self.lookups.topic;
                let name = part.side.name();
                let mut sentence =
                    format!("record {index} of a batch for {topic}: the {name} {fault}");
                sentence.truncate(sentence.floor_char_boundary(SENTENCE_BYTES_MAX));
                self.errors.push((index, Some(sentence.into())));
                return;
            }
        }
    }

    /// The result for all records that were visited.
    pub(super) fn finish(self) -> Result<(), Objection> {
        if let Some((_, Some(first))) = self.errors.first() {
            let (code, message) = (ErrorCode::InvalidRecord, first.clone());
            Err(Objection::Invalid(Rejected { code, message, record_errors: self.errors }))
        } else if self.is_too_slow {
            Err(Objection::TooSlow)
        } else if self.lookups.unresolved.is_empty() {
            Ok(())
        } else {
            Err(Objection::Unresolved(self.lookups.unresolved))
        }
    }
}

impl Part {
    fn new(side: Side, (validation, strategy): (SchemaValidation, SubjectNameStrategy)) -> Self {
        let verdicts = BTreeMap::new();
        let scratch = Vec::new();
        Self { side, validation, strategy, accepted: None, verdicts, scratch }
    }

    /// Whether a key or value needs no further check.
    #[inline]
    fn is_known_good(&self, data: Option<&[u8]>, record: &Record<'_>) -> bool {
        let Some(data) = data.filter(|_| self.validation != SchemaValidation::Off) else {
            return true;
        };
        self.accepted.is_some_and(|prefix| data.first_chunk() == Some(&prefix))
            && (record.headers.is_empty() || self.header_of(record).is_none())
    }

    fn header_of<'a>(&self, record: &Record<'a>) -> Option<&'a [u8]> {
        record.headers.iter().filter(|it| it.key == self.side.header().as_bytes()).last()?.value
    }

    fn check(
        &mut self,
        data: &[u8],
        record: &Record<'_>,
        lookups: &mut Lookups<'_>,
    ) -> Result<(), Fault> {
        let header = self.header_of(record);
        let Self { side, strategy, ref mut verdicts, ref mut scratch, .. } = *self;
        let is_full = self.validation == SchemaValidation::Full;
        let topic = lookups.topic;
        let is_by_topic = strategy == SubjectNameStrategy::Topic;
        let split = match header {
            // The payload is not read, so it need not be joined with its message indexes.
            Some(header) if is_by_topic && !is_full => wire::split_header(header),
            _ => wire::split(data, header, scratch),
        };
        let (key, payload) = split.map_err(without_schema)?;
        let mut resolved = verdict(verdicts, (key, None), || {
            lookups.find(Question { key, subject: is_by_topic.then(|| side.subject(topic)) })
        })?;
        let mismatch = |error| Fault::Invalid(format!("does not match its schema {key}: {error}"));
        if !is_by_topic {
            let message = parsed(key, resolved)?.message_of(payload).map_err(mismatch)?;
            resolved = verdict(verdicts, (key, Some(message)), || {
                let resolved = lookups.find(Question { key, subject: None })?;
                let subject = record_subject(parsed(key, &resolved)?, message, (topic, strategy));
                let unnamed = "which has no name, but the topic's subject name strategy needs one";
                let unnamed = || Fault::Invalid(format!("has the schema {key}, {unnamed}"));
                lookups.find(Question { key, subject: Some(subject.ok_or_else(unnamed)?) })
            })?;
        }
        if is_full {
            parsed(key, resolved)?.check(payload).map_err(mismatch)?;
        } else if is_by_topic && header.is_none() {
            self.accepted = data.first_chunk().copied();
        }
        Ok(())
    }
}

impl Lookups<'_> {
    fn find(&mut self, question: Question) -> CheckResult {
        let Question { key, subject } = &question;
        if let Some(response) = self.responses.get(&question) {
            return response.clone().ok_or_else(|| {
                let place = subject.as_ref().map(|it| format!(" under the subject {it}"));
                let place = place.unwrap_or_default();
                Fault::Invalid(format!("has the schema {key}, which is not registered{place}"))
            });
        }
        let cached = (self.cache)(*key, subject.as_deref().unwrap_or_default());
        cached.filter(|it| question.is_satisfied_by(it)).ok_or_else(|| {
            self.unresolved.push(question);
            Fault::Unresolved
        })
    }
}

/// The known verdict, or else that of `judge`.
fn verdict<K: Ord>(
    verdicts: &mut BTreeMap<K, CheckResult>,
    key: K,
    judge: impl FnOnce() -> CheckResult,
) -> Result<&Arc<Resolved>, Fault> {
    let is_full = verdicts.len() >= SCHEMAS_MAX;
    let verdict = match verdicts.entry(key) {
        Entry::Vacant(_) if is_full => {
            let fault = format!("exceeds the limit of {SCHEMAS_MAX} schemas in one batch");
            return Err(Fault::Invalid(fault));
        }
        entry => entry.or_insert_with(judge),
    };
    verdict.as_ref().map_err(Clone::clone)
}

fn parsed(key: SchemaKey, resolved: &Resolved) -> Result<&Schema, Fault> {
    let unreadable =
        |error| Fault::Invalid(format!("has the schema {key}, which cannot be parsed: {error}"));
    resolved.schema.as_deref().map_err(unreadable)
}

/// The subject under a strategy that uses the name of the record's type.
fn record_subject(
    schema: &Schema,
    message: MessageId,
    (topic, strategy): (&str, SubjectNameStrategy),
) -> Option<String> {
    let name = schema.name(message)?;
    Some(match strategy {
        SubjectNameStrategy::TopicRecord => [topic, "-", name].concat(),
        SubjectNameStrategy::Topic | SubjectNameStrategy::Record => name.to_owned(),
    })
}

fn without_schema(error: WireError) -> Fault {
    let hint = match error {
        WireError::Magic(b'{' | b'[') => {
            "; does the producer write JSON without a schema registry?"
        }
        WireError::Magic(_) => "; does the producer's serializer use the schema registry?",
        WireError::Short(_) | WireError::Header => "",
    };
    Fault::Invalid(format!("{error}{hint}"))
}

#[cfg(test)]
mod tests;
