//! Finds fields that a statement names and no record has, and times that it compares as texts.
//!
//! Once every field has been seen, records are no longer examined. After the first thousand, only those are
//! parsed that may have a field which is still missing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use memchr::memchr;
use memchr::memmem::Finder;
use vltava_protocol::ids::Offset;
use vltava_protocol::record::memory::BatchMemory;

use super::describe::each_record;
use super::error::RunError;
use crate::catalog::Sample;
use crate::compile::Plan;
use crate::debezium::{Events, row_after};
use crate::error::closest;
use crate::plan::tree::{FieldUse, NamedFields};
use crate::value::time::Written;
use crate::value::{Arena, Failure, Value, with_arena};

/// The most names of each topic that are kept as suggestions.
const OTHERS_MAX: usize = 1000;
/// The longest name or value that is kept.
const TEXT_BYTES_MAX: usize = 100;
const WARNINGS_MAX: usize = 10;
/// The number of objects of each topic that are parsed whatever their names are.
const PARSED_MIN: u64 = 1000;
/// The times of 1970, in milliseconds, that are probably seconds: as such, they are after 1990.
pub const SECONDS_AS_MILLIS: std::ops::Range<i64> = 631_152_000..31_536_000_000;

/// Compares the fields that a statement names with records. It does not know those of an `UNNEST`'s elements.
#[derive(Debug)]
pub struct FieldCheck {
    /// The memory for the large batches that it examines.
    pub memory: BatchMemory,
    named: NamedFields,
    of_plan: Vec<String>,
    /// The declared columns of each topic.
    declared: BTreeSet<(String, String)>,
    topics: BTreeMap<String, Topic>,
}

/// What is known of the records of a topic.
#[derive(Debug, Default)]
pub(super) struct Topic {
    /// The number of objects that were examined.
    records: u64,
    /// The number of names in all [`Seen::others`].
    others: usize,
    root: Seen,
    /// With an envelope.
    events: Option<Events>,
}

/// What is known of an object or a field.
#[derive(Clone, Debug, Default)]
struct Seen {
    exists: bool,
    /// Whether it is used as a time or compared with one, and has only been null so far.
    needs_example: bool,
    /// Its first value, if that was needed and is a text.
    example: Option<String>,
    /// The same, if it is a number.
    number: Option<i64>,
    /// Its fields that the statement names.
    named: BTreeMap<String, Seen>,
    others: BTreeSet<String>,
}

impl FieldCheck {
    /// A check that has seen no record.
    pub fn new(plan: &Plan) -> Self {
        let named = plan.named_fields().clone();
        let mut all = BTreeMap::<String, Topic>::new();
        for ((topics, path), field) in &named {
            for topic in topics {
                let root = &mut all.entry(topic.clone()).or_default().root;
                let seen =
                    path.iter().fold(root, |it, name| it.named.entry(name.clone()).or_default());
                seen.needs_example |= field.is_event_time || !field.times.is_empty();
            }
        }
        let is_table = |topic: &str| plan.reads.iter().any(|it| it.is_table && it.topic == topic);
        for table in plan.tables().values().filter(|it| it.has_envelope() && is_table(&it.topic)) {
            all.entry(table.topic.clone()).or_default().events = Some(Events::default());
        }
        let mut declared = BTreeSet::new();
        for table in plan.tables().values() {
            declared.extend(table.columns.iter().map(|it| (table.topic.clone(), it.0.clone())));
        }
        let (memory, of_plan) = (BatchMemory::default(), plan.warnings());
        Self { memory, named, of_plan, declared, topics: all }
    }

    /// Whether more records of a topic can change the warnings.
    pub fn needs(&self, topic: &str) -> bool {
        self.topics.get(topic).is_some_and(|it| !it.root.is_complete())
    }

    /// Examines whole batches of a topic, as they are in the log, without the records before `from`.
    pub fn push(&mut self, topic: &str, from: Offset, batches: &Bytes) -> Result<(), RunError> {
        self.topics.get_mut(topic).map_or(Ok(()), |topic| topic.push(&self.memory, from, batches))
    }

    /// What a job needs to examine records of a topic, unless they cannot change the warnings.
    pub(super) fn lend(&self, topic: &str) -> Option<Topic> {
        let Topic { records, others, root, events } =
            self.topics.get(topic).filter(|it| !it.root.is_complete())?;
        let events = events.as_ref().map(|_| Events::default());
        Some(Topic { records: *records, others: *others, root: root.clone(), events })
    }

    /// Adds what that job has found.
    pub(super) fn take_back(&mut self, topic: &str, lent: Topic) {
        if let Some(Topic { records, others, root, .. }) = self.topics.get_mut(topic) {
            *records = lent.records.max(*records);
            root.merge(lent.root, others);
        }
    }

    /// One sentence for each likely mistake, up to a limit.
    pub fn warnings(&self) -> Vec<String> {
        let all = self.named.iter().filter_map(|((topics, path), field)| {
            self.missing(topics, path, field)
                .or_else(|| self.compared(topics, path, field))
                .or_else(|| self.in_seconds(topics, path, field))
        });
        all.take(WARNINGS_MAX).chain(self.of_plan.iter().cloned()).collect()
    }

    /// What the topics have at a path of named fields.
    fn seen(&self, topics: &BTreeSet<String>, path: &[String]) -> Vec<&Seen> {
        let of = |topic| path.iter().fold(&self.topics[topic].root, |it, name| &it.named[name]);
        topics.iter().map(of).collect()
    }

    fn missing(
        &self,
        topics: &BTreeSet<String>,
        path: &[String],
        field: &FieldUse,
    ) -> Option<String> {
        let has_records = topics.iter().all(|topic| self.topics[topic].records > 0);
        let is_missing = |at: &usize| self.seen(topics, &path[..=*at]).iter().all(|it| !it.exists);
        let at = (0..path.len()).find(is_missing).filter(|_| has_records)?;
        let name = &path[at];
        let objects = self.seen(topics, &path[..at]);
        let existing = objects.iter().flat_map(|object| {
            let named = object.named.iter().filter(|(_, it)| it.exists).map(|(name, _)| name);
            named.chain(&object.others).map(String::as_str)
        });
        let is_declared = |name: &str| {
            at == 0
                && topics.iter().any(|it| self.declared.contains(&(it.clone(), name.to_owned())))
        };
        // An `INSERT` may omit a declared column. Only a similar field that is not declared shows a mistake.
        let may_be_omitted = is_declared(name);
        let help = match closest(name, existing.filter(|it| !(may_be_omitted && is_declared(it)))) {
            Some(near) => format!("the closest name is {near}"),
            None if may_be_omitted => return None,
            None if field.is_quoted => format!("write '{}' for a text", name.replace('\'', "''")),
            None => "DESCRIBE lists the fields".to_owned(),
        };
        let topics = topics.iter().map(String::as_str).collect::<Vec<_>>().join(" or ");
        let path = path.join(".");
        Some(format!("no record read from {topics} has the field {path}, so it is NULL; {help}"))
    }

    fn in_seconds(
        &self,
        topics: &BTreeSet<String>,
        path: &[String],
        field: &FieldUse,
    ) -> Option<String> {
        let mut numbers = self.seen(topics, path).into_iter().filter_map(|it| it.number);
        let number = numbers.find(|it| field.is_event_time && SECONDS_AS_MILLIS.contains(it))?;
        let path = path.join(".");
        Some(format!(
            "{path} is a number such as {number}, which in milliseconds is a time in 1970; for seconds, \
             write to_timestamp({path})"
        ))
    }

    /// Whether a warning names a field whose times are in 1970.
    pub(super) fn has_seconds(&self) -> bool {
        self.named.iter().any(|((topics, path), it)| self.in_seconds(topics, path, it).is_some())
    }

    fn compared(
        &self,
        topics: &BTreeSet<String>,
        path: &[String],
        field: &FieldUse,
    ) -> Option<String> {
        let example = self.seen(topics, path).into_iter().find_map(|it| it.example.as_ref())?;
        let offset = Written::parse(example)?.offset;
        let format = |text: &str| text.replace(|it: char| it.is_ascii_digit(), "0");
        // The start of a time is before all times that start with it, so `>=` and `<` are right for it.
        let is_alike = |(text, is_start): &&(String, bool)| {
            (format(text) == format(example)
                || *is_start && format(example).starts_with(&format(text)))
                && Written::parse(text).is_some_and(|it| it.offset.is_none() || it.offset == offset)
        };
        let (text, _) = field.times.iter().find(|it| !is_alike(it))?;
        let path = path.join(".");
        let kind =
            if offset.is_some() { "timestamptz and a time with an offset" } else { "timestamp" };
        Some(format!(
            "{path} is a text such as '{example}', so it is compared with '{text}' as a text, not as a \
             time; write {path}::date, or {path}::{kind}"
        ))
    }
}

impl Topic {
    /// See [`FieldCheck::push`].
    pub(super) fn push(
        &mut self,
        memory: &BatchMemory,
        from: Offset,
        batches: &Bytes,
    ) -> Result<(), RunError> {
        let Self { records, others, root, events } = self;
        let mut missing = Vec::new();
        root.list_missing(&mut missing);
        if missing.is_empty() {
            return Ok(());
        }
        let mut is_complete = false;
        each_record(memory, from, batches, &mut |record| {
            let value = record.value.unwrap_or_default();
            // An escape sequence can spell any name.
            let may_have_missing = || {
                missing.iter().any(|name| name.find(value).is_some())
                    || memchr(b'\\', value).is_some()
            };
            if is_complete || *records >= PARSED_MIN && !may_have_missing() {
                return;
            }
            with_arena(|arena| {
                let row = row_of(record.value, events.as_mut(), arena);
                *records += u64::from(row.is_some_and(|row| root.add(row, others, arena).is_ok()));
            });
            is_complete = root.is_complete();
        })
    }
}

/// The JSON object in a value, or in the event that it is.
fn row_of<'a>(
    value: Option<&'a [u8]>,
    events: Option<&mut Events>,
    arena: &'a Arena,
) -> Option<Value<'a>> {
    let text = match events {
        Some(events) => row_after(events.open(value?, None, arena).ok()?.0, arena).ok()??,
        None => str::from_utf8(value?).ok()?.trim_ascii(),
    };
    Some(Value::Json(text)).filter(|it| it.is_object())
}

/// Collects a [`Sample`] from records.
#[derive(Debug)]
pub struct Sampler {
    /// The memory for the large batches that it examines.
    pub memory: BatchMemory,
    sample: Sample,
    /// With an envelope, the readers of keys and of values.
    events: Option<[Events; 2]>,
    /// Whether names were left out, so that the sample could not show that a field is missing.
    is_cut_off: bool,
}

impl Sampler {
    /// With `has_envelope`, the records are Debezium's events.
    pub fn new(has_envelope: bool) -> Self {
        let events = has_envelope.then(Default::default);
        Self {
            memory: BatchMemory::default(),
            sample: Sample::default(),
            events,
            is_cut_off: false,
        }
    }

    /// Examines whole batches, as they are in the log, without the records before `from`.
    pub fn push(&mut self, from: Offset, batches: &Bytes) -> Result<(), RunError> {
        let memory = self.memory.clone();
        each_record(&memory, from, batches, &mut |record| {
            with_arena(|arena| self.add(record.key, record.value, arena));
        })
    }

    /// `None` if there is nothing more to learn from the record.
    fn add(&mut self, key: Option<&[u8]>, value: Option<&[u8]>, arena: &Arena) -> Option<()> {
        let row = row_of(value, self.events.as_mut().map(|[_, values]| values), arena)?;
        let fields = &mut self.sample.fields;
        for member in row.members('{', arena).ok()? {
            let name = member.ok()?.name(arena).ok()?;
            if !fields.contains(name) {
                self.is_cut_off |= fields.len() == OTHERS_MAX || name.len() > TEXT_BYTES_MAX;
                fields.extend((!self.is_cut_off).then(|| name.to_owned()));
            }
        }
        let (key, _) = self.events.as_mut()?[0].open(key?, None, arena).ok()?;
        let names = key.entries(arena).ok()?.map(|entry| fields.get(entry.ok()?.0).cloned());
        self.sample.key = names.take(OTHERS_MAX).collect::<Option<_>>()?;
        Some(())
    }

    /// `None` if the records have no fields, or too many.
    pub fn finish(self) -> Option<Arc<Sample>> {
        (!self.is_cut_off && !self.sample.fields.is_empty()).then(|| Arc::new(self.sample))
    }
}

impl Seen {
    fn is_complete(&self) -> bool {
        self.named.values().all(|it| it.exists && !it.needs_example && it.is_complete())
    }

    /// Adds the quoted names of the outermost fields that keep it from being complete.
    fn list_missing(&self, names: &mut Vec<Finder<'static>>) {
        for (name, field) in &self.named {
            if field.exists && !field.needs_example {
                field.list_missing(names);
            } else {
                names.push(Finder::new(&format!("\"{name}\"")).into_owned());
            }
        }
    }

    /// Adds what a copy of it has seen.
    fn merge(&mut self, copy: Self, others: &mut usize) {
        self.exists |= copy.exists;
        if self.needs_example && !copy.needs_example {
            self.needs_example = false;
            self.example = copy.example;
            self.number = copy.number;
        }
        for name in copy.others {
            *others += usize::from(*others < OTHERS_MAX && self.others.insert(name));
        }
        for (field, copy) in self.named.values_mut().zip(copy.named.into_values()) {
            field.merge(copy, others);
        }
    }

    /// Examines the fields of an object.
    fn add<'a>(
        &mut self,
        object: Value<'a>,
        others: &mut usize,
        arena: &'a Arena,
    ) -> Result<(), Failure> {
        for member in object.members('{', arena)? {
            let member = member?;
            let name = member.name(arena)?;
            let Some(field) = self.named.get_mut(name) else {
                if *others < OTHERS_MAX
                    && name.len() <= TEXT_BYTES_MAX
                    && !self.others.contains(name)
                {
                    self.others.insert(name.to_owned());
                    *others += 1;
                }
                continue;
            };
            field.exists = true;
            if field.needs_example && member.json != "null" {
                field.needs_example = false;
                if let Ok(Value::Text(text)) = member.value(arena) {
                    field.example = (text.len() <= TEXT_BYTES_MAX).then(|| text.to_owned());
                } else if let Ok(number @ Value::Number(_)) = member.value(arena) {
                    field.number = number.to_millis().ok();
                }
            }
            if !field.named.is_empty() && member.json.starts_with('{') {
                field.add(Value::Json(member.json), others, arena)?;
            }
        }
        Ok(())
    }
}
