//! The fields that records have: for `DESCRIBE`, and for the columns of a dry run.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use vltava_protocol::ids::{Offset, Timestamp};
use vltava_protocol::record::batch::split_batches;
use vltava_protocol::record::memory::BatchMemory;
use vltava_protocol::record::record::{Record, Records};
use vltava_schemas::wire::SchemaKey;
use vltava_schemas::{Column, MessageId, Schema, Type};
use vltava_streams::{Encoded, Side};

use super::error::RunError;
use crate::column::{ColumnType, Shape};
use crate::debezium::{Events, Logicals, row_after};
use crate::declaration::Declaration;
use crate::plan::types::type_name;
use crate::value::{Arena, Failure, Value, with_arena};

/// The most fields that are described, and the longest name of one, in bytes.
const FIELDS_MAX: usize = 500;
const NAME_BYTES_MAX: usize = 256;
/// How many levels of objects and arrays are described.
const DEPTH_MAX: usize = 5;
/// How many elements of each array are examined.
const ELEMENTS_MAX: usize = 16;
const EXAMPLE_CHARS_MAX: usize = 60;
/// Records with further schemas count as no objects.
const SCHEMAS_MAX: usize = 100;

/// A field, and the values that it had.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Field {
    /// Its path, such as `address.city` or `items[].sku`.
    pub name: String,
    /// The types of its values with their counts, the most frequent first.
    pub types: Vec<(String, u64)>,
    /// How often it was null or missing in the object that contains it.
    pub nulls: u64,
    /// The start of its first value that is neither null, an object nor an array, as JSON.
    pub example: Option<String>,
}

/// What the records of a topic contain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// The records that were examined.
    pub records: u64,
    /// Those without a value.
    pub tombstones: u64,
    /// Those whose value is not a JSON object. A statement rejects them.
    pub not_objects: u64,
    /// Those without a key.
    pub keyless: u64,
    /// The fields, in the order in which they first appeared.
    pub fields: Vec<Field>,
    /// Whether there are more fields than these.
    pub is_cut_off: bool,
}

impl Description {
    /// Replaces the fields with the columns that a statement can name in a topic with this schema, and gives
    /// them their declared types. Nulls and examples remain those of the records.
    pub fn declare(&mut self, schema: &Schema) {
        let Some(columns) = schema.columns(MessageId::FIRST).filter(|all| !all.is_empty()) else {
            return;
        };
        let seen = std::mem::take(&mut self.fields);
        let objects = self.records - self.tombstones - self.not_objects;
        let mut left: Vec<_> = named("", &columns).map(|it| (it, objects)).collect();
        self.is_cut_off = false;
        while let Some(((name, ty), missing)) = left.pop() {
            if self.fields.len() == FIELDS_MAX {
                self.is_cut_off = true;
                break;
            }
            match ty {
                Type::Record(columns) => {
                    left.extend(named(&format!("{name}."), columns).map(|it| (it, 0)));
                }
                Type::Array(item) => left.push(((format!("{name}[]"), item), 0)),
                _ => {}
            }
            let seen = seen.iter().find(|field| field.name == name);
            let count = seen.iter().flat_map(|it| &it.types).map(|(_, count)| count).sum();
            let (nulls, example) =
                seen.map_or((missing, None), |it| (it.nulls, it.example.clone()));
            self.fields.push(Field { name, types: vec![(type_name(ty), count)], nulls, example });
        }
    }
}

/// The paths and the types of some columns, the last one first.
fn named<'c>(prefix: &str, columns: &'c [Column]) -> impl Iterator<Item = (String, &'c Type)> {
    columns.iter().rev().map(move |column| (format!("{prefix}{}", column.name), &column.ty))
}

/// The schema that the value of a record names, and its payload.
fn split_value<'a>(record: &Record<'a>, scratch: &'a mut Vec<u8>) -> Option<(SchemaKey, &'a [u8])> {
    let encoded = Encoded::in_batch(Side::Value, record.value?, record.headers)?;
    Some((encoded.key(), encoded.payload(scratch)))
}

/// Collects a [`Description`] from records.
#[derive(Debug, Default)]
pub struct Describer {
    /// The memory for the large batches that it examines.
    pub memory: BatchMemory,
    description: Description,
    indexes: HashMap<String, usize>,
    /// For each field: the index of the field that contains it, and how often it was an object.
    nesting: Vec<(Option<usize>, u64)>,
    /// The objects of which fields were left out. `None` is the record.
    cut_off: BTreeSet<Option<usize>>,
    /// The fields with a text that is not a [written instant](Value::is_written_instant).
    plain_texts: BTreeSet<usize>,
    /// `None` for those that do not exist.
    schemas: BTreeMap<SchemaKey, Option<Arc<Schema>>>,
    /// Of a table with an envelope: the declared types, and the reader of its events.
    envelope: Option<(Logicals, Events)>,
}

impl Describer {
    /// Describes the rows of a declared table.
    pub fn of_table(table: &Declaration) -> Self {
        let envelope = table.decoding().and_then(|it| Some((it.envelope?, Events::default())));
        Self { envelope, ..Self::default() }
    }

    /// Examines whole batches, as they are in the log, without the records before `from`.
    pub fn push(&mut self, from: Offset, batches: &Bytes) -> Result<(), RunError> {
        let mut scratch = Vec::new();
        let mut json = Vec::new();
        let memory = self.memory.clone();
        each_record(&memory, from, batches, &mut |record| {
            self.description.keyless += u64::from(record.key.is_none());
            let schema = self.decode(record, &mut scratch, &mut json);
            let value = if schema.is_some() { Some(&json[..]) } else { record.value };
            with_arena(|arena| {
                let row = self.envelope.as_mut().and_then(|(declared, events)| {
                    let (event, logicals) = events.open(value?, schema.as_ref(), arena).ok()?;
                    let whole = |row| logicals.unwrap_or(declared).whole(row, arena).unwrap_or(row);
                    Some(row_after(event, arena).ok()?.map(whole).map(str::as_bytes))
                });
                self.add(row.unwrap_or(value));
            });
        })
    }

    /// Passes on the key and the JSON value of each record that has a key.
    pub fn each_keyed(
        &self,
        from: Offset,
        batches: &Bytes,
        mut each: impl FnMut(&[u8], Option<&[u8]>),
    ) -> Result<(), RunError> {
        let mut scratch = Vec::new();
        let mut json = Vec::new();
        each_record(&self.memory, from, batches, &mut |record| {
            let Some(key) = record.key else { return };
            let has_schema = self.decode(record, &mut scratch, &mut json).is_some();
            each(key, if has_schema { Some(&json[..]) } else { record.value });
        })
    }

    /// If the value of a record has a known schema, returns that and replaces `json` with the value.
    fn decode(
        &self,
        record: &Record<'_>,
        scratch: &mut Vec<u8>,
        json: &mut Vec<u8>,
    ) -> Option<Arc<Schema>> {
        json.clear();
        let (key, payload) = split_value(record, scratch)?;
        self.schemas.get(&key)?.clone().filter(|it| it.to_json(payload, json).is_ok())
    }

    /// The schemas to [provide](Self::provide_schema) before these batches are pushed.
    pub fn wanted_schemas(
        &self,
        from: Offset,
        batches: &Bytes,
    ) -> Result<BTreeSet<SchemaKey>, RunError> {
        let mut wanted = BTreeSet::new();
        let mut scratch = Vec::new();
        each_record(&self.memory, from, batches, &mut |record| {
            let key = split_value(record, &mut scratch).map(|(key, _)| key);
            let has_room = self.schemas.len() + wanted.len() < SCHEMAS_MAX;
            wanted.extend(key.filter(|key| has_room && !self.schemas.contains_key(key)));
        })?;
        Ok(wanted)
    }

    /// Takes the response of the registry. `None` says that the schema does not exist.
    pub fn provide_schema(&mut self, key: SchemaKey, schema: Option<Arc<Schema>>) {
        self.schemas.insert(key, schema);
    }

    /// The description of all records so far.
    pub fn finish(self) -> Description {
        let Self { mut description, nesting, .. } = self;
        let objects = description.records - description.tombstones - description.not_objects;
        for (field, (parent, _)) in description.fields.iter_mut().zip(&nesting) {
            field.types.sort_unstable_by(|a, b| (b.1, &a.0).cmp(&(a.1, &b.0)));
            if !field.name.ends_with("[]") {
                let present = field.types.iter().map(|(_, count)| count).sum();
                field.nulls = parent.map_or(objects, |it| nesting[it].1).saturating_sub(present);
            }
        }
        description
    }

    /// The types in all records so far.
    pub fn shape(&self) -> Shape {
        self.shape_of_object(None)
    }

    fn shape_of_object(&self, object: Option<usize>) -> Shape {
        let all = &self.description.fields;
        let prefix = object.map_or_default(|at| format!("{}.", all[at].name));
        let fields: Arc<[_]> = (0..all.len())
            .filter(|at| self.nesting[*at].0 == object)
            .filter_map(|at| {
                Some((all[at].name.strip_prefix(&prefix)?.to_owned(), self.shape_of(at)))
            })
            .collect();
        Shape::Object { is_complete: !fields.is_empty() && !self.cut_off.contains(&object), fields }
    }

    fn shape_of(&self, field: usize) -> Shape {
        let [(only, _)] = &self.description.fields[field].types[..] else { return Shape::Unknown };
        match only.as_str() {
            "boolean" => Shape::Scalar(ColumnType::Boolean),
            "number" => Shape::Scalar(ColumnType::Numeric),
            "text" if self.plain_texts.contains(&field) => Shape::Scalar(ColumnType::Text),
            "text" => Shape::Scalar(ColumnType::TimestampTz),
            "object" => self.shape_of_object(Some(field)),
            _ => {
                let element = self.nesting.iter().position(|it| it.0 == Some(field));
                element.map_or(Shape::Unknown, |at| self.shape_of(at)).array()
            }
        }
    }

    /// Examines the value of one record.
    pub(super) fn add(&mut self, value: Option<&[u8]>) {
        self.description.records += 1;
        let Some(value) = value else { return self.description.tombstones += 1 };
        with_arena(|arena| match Value::parse_json(value, arena) {
            Ok(object) if object.type_name() == "object" => {
                self.description.is_cut_off |= self.within(None, object, DEPTH_MAX, arena).is_err();
            }
            _ => self.description.not_objects += 1,
        });
    }

    /// Examines what a value contains.
    fn within<'a>(
        &mut self,
        parent: Option<usize>,
        value: Value<'a>,
        depth: usize,
        arena: &'a Arena,
    ) -> Result<(), Failure> {
        let path = parent.map(|at| self.description.fields[at].name.clone());
        match (value.type_name(), path) {
            ("object" | "array", _) if depth == 0 => self.description.is_cut_off = true,
            ("object", path) => {
                let prefix = path.map_or_default(|path| path + ".");
                for entry in value.entries(arena)? {
                    let (name, value) = entry?;
                    self.field(parent, format!("{prefix}{name}"), value, depth, arena)?;
                }
            }
            ("array", Some(path)) => {
                for element in value.elements(arena)?.take(ELEMENTS_MAX) {
                    self.field(parent, format!("{path}[]"), element?, depth, arena)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn field<'a>(
        &mut self,
        parent: Option<usize>,
        name: String,
        value: Value<'a>,
        depth: usize,
        arena: &'a Arena,
    ) -> Result<(), Failure> {
        let fields = &mut self.description.fields;
        let at = self.indexes.get(&name).copied().unwrap_or(fields.len());
        if at == FIELDS_MAX || name.len() > NAME_BYTES_MAX {
            self.description.is_cut_off = true;
            self.cut_off.insert(parent);
            return Ok(());
        }
        // The field "a.b" has the same path as the field b of a.
        if self.nesting.get(at).is_some_and(|known| known.0 != parent) {
            self.cut_off.insert(parent);
        }
        if at == fields.len() {
            fields.push(Field { name: name.clone(), types: Vec::new(), nulls: 0, example: None });
            self.indexes.insert(name, at);
            self.nesting.push((parent, 0));
        }
        let field = &mut fields[at];
        let kind = value.type_name();
        match field.types.iter_mut().find(|(name, _)| name == kind) {
            Some((_, count)) => *count += 1,
            None if value.is_null() => field.nulls += 1,
            None => field.types.push((kind.to_owned(), 1)),
        }
        if field.example.is_none() && !matches!(value, Value::Null | Value::Json(_)) {
            field.example = Some(value.to_json(arena)?.chars().take(EXAMPLE_CHARS_MAX).collect());
        }
        if kind == "text" && !self.plain_texts.contains(&at) && !value.is_written_instant(arena) {
            self.plain_texts.insert(at);
        }
        self.nesting[at].1 += u64::from(kind == "object");
        self.within(Some(at), value, depth - 1, arena)
    }
}

type Each<'a> = dyn FnMut(&Record<'_>) + 'a;

/// Passes on each record of whole batches, from an offset on.
pub(super) fn each_record(
    memory: &BatchMemory,
    from: Offset,
    batches: &Bytes,
    each: &mut Each<'_>,
) -> Result<(), RunError> {
    each_placed(memory, from, batches, &mut |_, _, record| each(record))
}

/// Passes on each record of whole batches with its offset and its timestamp, from an offset on.
pub fn each_placed(
    memory: &BatchMemory,
    from: Offset,
    batches: &Bytes,
    each: &mut dyn FnMut(Offset, Timestamp, &Record<'_>),
) -> Result<(), RunError> {
    let mut buffer = Vec::new();
    for batch in split_batches(batches) {
        let (header, batch) = batch.map_err(RunError::batch)?;
        if header.attributes.is_control() {
            continue;
        }
        let payload = memory.payload(&header, &batch, &mut buffer).map_err(RunError::batch)?;
        for record in Records::new(&payload, header.record_count) {
            let record = record.map_err(RunError::batch)?;
            let offset = header.offset_of(record.offset_delta);
            if offset >= from {
                each(offset, header.timestamp_of(record.timestamp_delta), &record);
            }
        }
    }
    Ok(())
}
