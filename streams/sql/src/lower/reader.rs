//! Reads a record into slots, and runs the steps without state that follow.

use std::sync::Arc;

use vltava_schemas::{Flow, MessageId, Schema, Type};
use vltava_streams::{InputField, JsonType, RawRecord, Timestamp, TypeCounts};

use super::aggregate::Groups;
use super::bytes::{RowFormat, damaged, gather, read_list, read_pair, topic_key};
use super::originals::has_nanos;
use crate::declaration::Decoding;
use crate::expr::{Program, SEARCHED_MAX};
use crate::plan::tree::{Column, KeyTarget, Member, Op, Slot, Slots, Tree};
use crate::value::topic_key::value_of;
use crate::value::{Arena, Failure, Fields, RowWriter, Value};

/// The work of one row of an `UNNEST` or a join, in the unit of [`Arena::charge`].
const ROW_WORK: usize = 64;
/// The most fields of `_headers`. Each takes many times the memory of its header.
/// Pipelines of dialect 1 have no such limit, because they must process the same records as in release 1.0.
const HEADER_NAMES_MAX: usize = 100_000;

/// What one operator does with a record before it writes.
#[derive(Clone)]
pub(super) struct Reader {
    pub(super) layout: Layout,
    /// Each with the fields that are needed of an `UNNEST`'s element.
    pub(super) ops: Vec<(Op, Option<Fields>)>,
    pub(super) slot_count: usize,
}

/// What the value of a record is.
#[derive(Clone)]
pub(super) enum Layout {
    Nothing,
    /// A user's record. With `skips_nulls`, one without a value is no row.
    Json {
        parts: Parts,
        skips_nulls: bool,
    },
    Row(RowFormat),
    Groups(Groups),
    /// A row and its place in a ranking.
    Ranked(RowFormat, Slot),
    Joined(Pairs),
    /// A row and a worker's result for it. With `has_dropped`, a condition before the call has dropped rows.
    Called {
        row: RowFormat,
        result: Slot,
        has_dropped: bool,
    },
}

/// The parts of a user's record that are needed.
#[derive(Clone)]
pub(super) struct Parts {
    /// `None` for the results of a worker, whose fields are not counted.
    pub(super) topic: Option<String>,
    /// Earlier records give no row, and are not parsed.
    pub(super) since: Option<Timestamp>,
    /// The slot of the whole object and its fields, if any of them is needed.
    pub(super) object: Option<(Slot, Fields)>,
    /// See [`Column::decoding`].
    pub(super) decoding: Option<Arc<Decoding>>,
    /// See [`Column::schema`].
    pub(super) schema: Option<Arc<Schema>>,
    /// See [`Column::target`].
    pub(super) target: Option<Arc<Schema>>,
    pub(super) target_message: MessageId,
    /// See [`Column::message`].
    pub(super) message: Option<MessageId>,
    /// Whether the whole object is needed.
    pub(super) is_whole: bool,
    /// The fields that are dates (`true`) or instants by the topic's schema. JSON has them as texts.
    times: Vec<(Slot, bool)>,
    /// The name and the slot of each field whose time would reach a schema without its nanoseconds.
    pub(super) cut_fields: Vec<(String, Slot)>,
    /// The name and the slot of each field that has a [`Member::Exact`], and the slot of that.
    pub(super) exact: Vec<(String, Slot, Slot)>,
    /// The same for values inside a field or `_value`, with the names that lead from there to the value.
    pub(super) nested_exact: Vec<(Vec<String>, Slot, Slot)>,
    /// Its [`Member::ExactKey`], unless an operator before the step holds records back or makes its own.
    pub(super) exact_key: Option<(KeyTarget, Slot)>,
    /// See [`Column::lost`].
    pub(super) lost: Vec<(Flow, Arc<Schema>)>,
    /// See [`Column::loses_branches`].
    pub(super) loses_branches: bool,
    pub(super) others: Vec<(Member, Slot)>,
    header_names_max: usize,
}

/// The result of a join operator: a left row and what it has matched.
#[derive(Clone)]
pub(super) struct Pairs {
    pub(super) left: RowFormat,
    pub(super) right: Matched,
    pub(super) right_slots: Slots,
    pub(super) conditions: Vec<Program>,
    pub(super) keeps_left: bool,
}

#[derive(Clone)]
#[allow(clippy::large_enum_variant, reason = "each join has only one")]
pub(super) enum Matched {
    Json(Parts),
    Row(RowFormat),
    List(RowFormat),
}

/// Gets each row that a record has become.
pub(super) type Each<'e> = dyn FnMut(&[Value<'_>]) -> Result<(), Failure> + 'e;

impl Reader {
    /// Adds a step and a slot for each subexpression that can be computed only once.
    pub(super) fn with_common_steps(mut self) -> Self {
        for left in (1..=self.ops.len()).rev() {
            let at = self.ops.len() - left;
            let programs = self.ops[at..].iter_mut().map_while(|(op, _)| match op {
                Op::Let(_, program) | Op::Filter(program) => Some(program),
                _ => None,
            });
            let mut programs: Vec<_> = programs.take(SEARCHED_MAX).collect();
            if let Some(common) = Program::extract_common(&mut programs, self.slot_count) {
                self.ops.insert(at, (Op::Let(self.slot_count, common), None));
                self.slot_count += 1;
            }
        }
        self
    }

    /// The fields that it reads of a user's records.
    pub(super) fn fields(&self) -> Vec<InputField> {
        let (Layout::Json { parts, .. }
        | Layout::Joined(Pairs { right: Matched::Json(parts), .. })) = &self.layout
        else {
            return Vec::new();
        };
        let Some(topic) = &parts.topic else { return Vec::new() };
        let names = parts.object.iter().flat_map(|(_, fields)| fields.iter());
        names.map(|(name, _)| InputField { topic: topic.clone(), name: name.to_owned() }).collect()
    }

    /// `types` counts the values of [`Self::fields`], unless it is empty.
    pub(super) fn rows<'a>(
        &'a self,
        record: &RawRecord<'a>,
        types: &mut [TypeCounts],
        arena: &'a Arena,
        each: &mut Each<'_>,
    ) -> Result<(), Failure> {
        self.rows_in(arena.slots(self.slot_count), record, types, arena, each)
    }

    /// Like [`Self::rows`], with slots that may already have values.
    #[inline]
    pub(super) fn rows_in<'a>(
        &'a self,
        slots: &mut [Value<'a>],
        record: &RawRecord<'a>,
        types: &mut [TypeCounts],
        arena: &'a Arena,
        each: &mut Each<'_>,
    ) -> Result<(), Failure> {
        match &self.layout {
            Layout::Nothing => {}
            Layout::Json { skips_nulls: true, .. } if record.value.is_none() => return Ok(()),
            Layout::Json { parts, .. } => {
                let cut = parts.read(record, types, slots, arena)?;
                return self.run(cut, 0, record.timestamp, slots, arena, each);
            }
            Layout::Row(format) => format.read(record.value.unwrap_or_default(), slots)?,
            Layout::Groups(groups) => groups.read(record, slots, arena)?,
            Layout::Ranked(format, place) => {
                let [Some(row), Some(&[high, low])] = read_pair(record.value)? else {
                    return Err(damaged());
                };
                format.read(row, slots)?;
                slots[*place] = Value::integer(u16::from_be_bytes([high, low]).into());
            }
            Layout::Called { row, result, .. } => {
                let [Some(bytes), Some(json)] = read_pair(record.value)? else {
                    return Err(damaged());
                };
                row.read(bytes, slots)?;
                slots[*result] = Value::parse_json(json, arena)?;
            }
            Layout::Joined(pairs) => return self.joined(pairs, record, types, slots, arena, each),
        }
        self.run(None, 0, record.timestamp, slots, arena, each)
    }

    fn joined<'a>(
        &'a self,
        pairs: &'a Pairs,
        record: &RawRecord<'a>,
        types: &mut [TypeCounts],
        slots: &mut [Value<'a>],
        arena: &'a Arena,
        each: &mut Each<'_>,
    ) -> Result<(), Failure> {
        let [left, right] = read_pair(record.value)?;
        if let Some(left) = left {
            pairs.left.read(left, slots)?;
        }
        let (single, list) =
            if matches!(pairs.right, Matched::List(_)) { (None, right) } else { (right, None) };
        let mut has_match = false;
        'rows: for row in single.into_iter().chain(read_list(list.unwrap_or_default())) {
            arena.charge(ROW_WORK)?;
            let mut cut = None;
            match &pairs.right {
                Matched::Json(parts) => {
                    let row = RawRecord { value: Some(row), ..*record };
                    cut = parts.read(&row, types, slots, arena)?;
                }
                Matched::Row(format) | Matched::List(format) => format.read(row, slots)?,
            }
            for condition in &pairs.conditions {
                if !condition.is_true(slots, arena)? {
                    continue 'rows;
                }
            }
            has_match = true;
            self.run(cut, 0, record.timestamp, slots, arena, each)?;
        }
        if has_match || !pairs.keeps_left {
            return Ok(());
        }
        for slot in &pairs.right_slots {
            slots[*slot] = Value::Null;
        }
        self.run(None, 0, record.timestamp, slots, arena, each)
    }

    /// Runs the steps from an index on. It calls itself once for each `UNNEST`. If the field `cut` has lost
    /// nanoseconds, a row that passes the conditions fails.
    pub(super) fn run<'a>(
        &'a self,
        cut: Option<&str>,
        from: usize,
        time: Timestamp,
        slots: &mut [Value<'a>],
        arena: &'a Arena,
        each: &mut Each<'_>,
    ) -> Result<(), Failure> {
        for (at, (op, fields)) in self.ops.iter().enumerate().skip(from) {
            match op {
                Op::Let(slot, program) => program.assign(*slot, slots, arena)?,
                Op::Time(slot) => slots[*slot] = Value::from_millis(time.0),
                Op::Key(slot, values) => {
                    slots[*slot] = value_of(topic_key(gather(values, slots, arena), arena)?, arena);
                }
                Op::Filter(condition) if condition.is_true(slots, arena)? => {}
                Op::Filter(_) => return Ok(()),
                Op::Unnest { element, array, keeps_empty, number } => {
                    let mut elements = array.eval(slots, arena)?.elements(arena)?.peekable();
                    let null =
                        (*keeps_empty && elements.peek().is_none()).then_some(Ok(Value::Null));
                    for (count, value) in (1..).zip(elements.chain(null)) {
                        arena.charge(ROW_WORK)?;
                        slots[*element] = value?;
                        if let Some(number) = number {
                            slots[*number] = Value::integer(count);
                        }
                        if let Some(fields) = fields {
                            read_element(fields, slots[*element], slots, arena)?;
                        }
                        self.run(cut, at + 1, time, slots, arena, each)?;
                    }
                    return Ok(());
                }
            }
        }
        let Some(name) = cut else { return each(slots) };
        Err(Failure::new(format_args!(
            "the field {name} would lose its nanoseconds; select it as it is, or cast it to \
             timestamptz (a time of day to text)"
        )))
    }

    /// Whether it can turn a record into several rows.
    pub(super) fn can_multiply(&self) -> bool {
        self.ops.iter().any(|(op, _)| matches!(op, Op::Unnest { .. }))
            || matches!(self.layout, Layout::Joined(Pairs { right: Matched::List(_), .. }))
    }

    /// Whether it can turn a row into none.
    pub(super) fn can_drop(&self) -> bool {
        self.ops.iter().any(|(op, _)| matches!(op, Op::Filter(_)))
            || matches!(&self.layout, Layout::Json { parts, .. } if parts.message.is_some())
            || matches!(&self.layout, Layout::Json { parts, .. } if parts.decoding.is_some())
            || matches!(self.layout, Layout::Called { has_dropped: true, .. })
            || matches!(&self.layout, Layout::Joined(it) if !it.keeps_left && !it.conditions.is_empty())
    }
}

fn read_element<'a>(
    fields: &Fields,
    element: Value<'a>,
    slots: &mut [Value<'a>],
    arena: &'a Arena,
) -> Result<(), Failure> {
    match element {
        Value::Null => fields.iter().for_each(|(_, slot)| slots[slot] = Value::Null),
        Value::Json(object) if object.starts_with('{') => {
            fields.read(object.as_bytes(), slots, arena)?;
        }
        other => {
            let kind = other.type_name();
            return Err(Failure::new(format!(
                "an element of UNNEST is {kind} here, and has no fields"
            )));
        }
    }
    Ok(())
}

/// The fields of an object that are needed, if there are any.
pub(super) fn needed_fields(object: &Column, needed: &Slots) -> Option<Fields> {
    let mut fields = None::<Fields>;
    for (member, slot) in object.members.iter().filter(|(_, slot)| needed.contains(slot)) {
        if let Member::Field(name) = member {
            fields.get_or_insert_default().add(name, *slot);
        }
    }
    fields
}

impl Parts {
    pub(super) fn new(topic: Option<&str>, record: Slot, tree: &Tree, needed: &Slots) -> Self {
        let columns = &tree.columns;
        let fields = needed_fields(&columns[record], needed);
        let fields = fields.or_else(|| needed.contains(&record).then(Fields::default));
        let is_other = |(member, slot): &&(Member, Slot)| {
            needed.contains(slot) && !matches!(member, Member::Field(_))
        };
        let others: Vec<(Member, Slot)> =
            columns[record].members.iter().filter(is_other).cloned().collect();
        let time = |(_, slot): (&str, Slot)| match columns[slot].ty.as_deref()? {
            Type::Date => Some((slot, true)),
            Type::Timestamp => Some((slot, false)),
            _ => None,
        };
        let value = others.iter().find(|it| it.0 == Member::Value).map(|(_, slot)| *slot);
        let mut exact = Vec::new();
        let mut nested_exact = Vec::new();
        for (member, slot) in &others {
            let Member::Exact(place) = member else { continue };
            let path: Vec<_> = place.split('/').map(str::to_owned).collect();
            match fields.as_ref().and_then(|it| it.slot(&path[0])) {
                Some(field) if path.len() == 1 => exact.push((place.clone(), field, *slot)),
                Some(field) => nested_exact.push((path[1..].to_vec(), field, *slot)),
                None => nested_exact.extend(value.map(|value| (path, value, *slot))),
            }
        }
        let key_slot = others.iter().find(|it| it.0 == Member::ExactKey).map(|(_, slot)| *slot);
        let key_slot = key_slot.filter(|_| columns[record].key_schema.is_some());
        let flows = columns[record].lost.iter().chain(&columns[record].copied);
        let is_cut = |(name, _): &(&str, Slot)| flows.clone().any(|it| it.0.cuts(name));
        let cut_fields = fields.iter().flat_map(Fields::iter).filter(is_cut);
        let cut_fields = cut_fields.map(|(name, slot)| (name.to_owned(), slot)).collect();
        Self {
            topic: topic.map(str::to_owned),
            since: topic.and_then(|topic| tree.uses.since.get(topic)).copied(),
            decoding: columns[record].decoding.clone(),
            schema: columns[record].schema.clone(),
            target: columns[record].target.clone(),
            target_message: columns[record].target_message,
            message: columns[record].message,
            is_whole: needed.contains(&record),
            times: fields.iter().flat_map(Fields::iter).filter_map(time).collect(),
            object: fields.map(|fields| (record, fields)),
            cut_fields,
            exact,
            nested_exact,
            exact_key: columns[record].key_target.clone().zip(key_slot),
            lost: columns[record].lost.clone(),
            loses_branches: columns[record].loses_branches,
            others,
            header_names_max: if tree.is_limited() { HEADER_NAMES_MAX } else { usize::MAX },
        }
    }

    /// Whether key and value are all that is needed. The branches of such a table are not known.
    pub(super) fn are_in_table(&self) -> bool {
        let is_stored = |(member, _): &(Member, Slot)| {
            matches!(member, Member::Key | Member::Value) || member.is_optional()
        };
        self.message.is_none() && self.decoding.is_none() && self.others.iter().all(is_stored)
    }

    /// Reads a record of JSON. See [`Self::finish`] for the result.
    pub(super) fn read<'a>(
        &self,
        record: &RawRecord<'a>,
        types: &mut [TypeCounts],
        slots: &mut [Value<'a>],
        arena: &'a Arena,
    ) -> Result<Option<&str>, Failure> {
        if let (Some((slot, fields)), Some(value)) = (&self.object, record.value) {
            let object = fields.read(value, slots, arena)?;
            slots[*slot] = object;
            self.read_exact(object, slots, arena);
        }
        self.finish(record, types, slots, arena)
    }

    /// Does the rest, once the fields are in their slots. Returns a [cut field](Self::cut_field) whose text
    /// had nanoseconds.
    pub(super) fn finish<'a>(
        &self,
        record: &RawRecord<'a>,
        types: &mut [TypeCounts],
        slots: &mut [Value<'a>],
        arena: &'a Arena,
    ) -> Result<Option<&str>, Failure> {
        if let (Some((_, fields)), Some(_)) = (&self.object, record.value) {
            for ((_, slot), counts) in fields.iter().zip(types) {
                counts.count(json_type(slots[slot]));
            }
        }
        let mut cut = None;
        for &(slot, is_date) in &self.times {
            slots[slot] = match (slots[slot].to_time(), is_date) {
                (Some(date @ Value::Date(_)), true) => date,
                (Some(Value::Instant(micros) | Value::Local(micros)), false) => {
                    if let (Some(name), Value::Text(text)) = (self.cut_field(slot), slots[slot])
                        && has_nanos(text)
                    {
                        cut = Some(name);
                    }
                    Value::Instant(micros)
                }
                _ => slots[slot],
            };
        }
        for (member, slot) in &self.others {
            slots[*slot] = match (member, record.value) {
                (Member::Key, _) => value_of(record.key, arena),
                (Member::Value, Some(value)) => Value::parse_json(value, arena)?,
                (Member::Headers, _) => headers(record, self.header_names_max, arena)?,
                (Member::Topic, _) => Value::Text(record.source.topic.as_str()),
                (Member::Partition, _) => Value::integer(record.source.partition.0.into()),
                (Member::Offset, _) => Value::integer(record.offset.0),
                (Member::Value | Member::Field(_), _) => Value::Null,
                (
                    Member::TypeAt(_)
                    | Member::Branches
                    | Member::Exact(_)
                    | Member::NewUnions
                    | Member::ExactKey,
                    _,
                ) => continue,
            };
        }
        self.read_nested_exact(slots, arena);
        Ok(cut)
    }
}

/// The type of a value that was read from JSON.
#[inline]
fn json_type(value: Value<'_>) -> JsonType {
    match value {
        Value::Null => JsonType::Null,
        Value::Bool(_) => JsonType::Boolean,
        Value::Number(_) => JsonType::Number,
        Value::Json(_) if value.is_array() => JsonType::Array,
        Value::Json(_) => JsonType::Object,
        _ => JsonType::Text,
    }
}

/// The headers as an object. Of several with one name, it has the last.
fn headers<'a>(
    record: &RawRecord<'a>,
    names_max: usize,
    arena: &'a Arena,
) -> Result<Value<'a>, Failure> {
    let mut all = std::collections::BTreeMap::new();
    for header in record.headers {
        all.insert(String::from_utf8_lossy(header.key), header.value);
        if all.len() > names_max {
            let reason = format!("its headers have more than {names_max} different names");
            return Err(Failure::new(reason));
        }
    }
    let values: Vec<_> = all.values().map(|value| value_of(*value, arena)).collect();
    RowWriter::new(all.keys().map(|name| Some(&**name))).write(&values, arena).map(Value::Json)
}
