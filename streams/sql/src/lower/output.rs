//! Writes rows as the records of the result.

use std::sync::Arc;
use std::time::Duration;

use vltava_protocol::ids::{Offset, PartitionIndex, TopicName, TopicPartition};
use vltava_protocol::record::record::Headers;
use vltava_schemas::wire::split_prefix;
use vltava_schemas::{Branches, SchemaType, Type};
use vltava_streams::{Apart, Buffer, Combiner, Emitter, Event, Partial, RawRecord, Timestamp, raw};

use super::bytes::{
    NULL_GROUP, gather, read_pair, read_result, topic_key, write_pair, write_result,
};
use super::keyed::NULL_KEY;
use super::keys::encode_key;
use super::originals::{
    NEGATIVE_ZERO, PRESENT_NULL, branches_of, check_messages, has_other_message, without_absent,
};
use super::reader::{Layout, Reader};
use super::top::write_order;
use super::{Branch, Lowering, Records, Row, Write, checked, millis_of, prune};
use crate::plan::options::show;
use crate::plan::tree::{Key, KeyForm, Member, Output, Slot, Slots, SortKey, Tree};
use crate::value::topic_key::{NULL_TEXT, binary};
use crate::value::{self, Arena, Cutoff, Failure, RowWriter, Value, read_key, with_arena};

/// The header of each row of a query with `ORDER BY`. The rows are in order if these bytes ascend.
pub const SORT_HEADER: &str = "vltava.sort";
/// The most topics that `_topic` names in one task. The records for further ones go to the target.
const TOPICS_MAX: usize = 100;

pub(super) struct Writer {
    pub(super) output: Output,
    row: RowWriter,
    fields: Vec<Slot>,
    /// How far `_time` may be after the timestamp of its record.
    ahead: Duration,
    /// Whether different rows of a table can have one key in its topic. Then the values that it writes also
    /// have the typed key.
    can_collide: bool,
}

/// Drops the rows that cannot be among the first of `ORDER BY … LIMIT`, before they are rendered.
#[derive(Clone)]
pub(super) struct Sieve {
    order: Vec<SortKey>,
    cutoff: Cutoff,
}

impl Sieve {
    /// There is none for a table, because its first rows can still be replaced.
    fn of(output: &Output) -> Option<Self> {
        let cutoff = output.cutoff.clone().filter(|_| output.table.is_none())?;
        Some(Self { order: output.order.clone(), cutoff })
    }

    pub(super) fn excludes(&mut self, slots: &[Value<'_>], time: Timestamp, arena: &Arena) -> bool {
        let mut key = arena.buffer();
        write_order(&self.order, slots, &mut key);
        Cutoff::push_time(time, &mut key);
        self.cutoff.refresh().excludes(&key)
    }
}

impl Lowering<'_> {
    /// Lowers the whole statement.
    pub(super) fn output(&mut self, target: &str) {
        let tree = self.tree;
        let writer = Arc::new(Writer::new(tree));
        if let Some(key) = tree.output.table.as_ref().filter(|_| tree.root.is_weighted()) {
            let records = self.weighted_results(key, writer, target);
            match &tree.uses.push {
                Some((worker, store)) => self.push(records, worker, store),
                None => _ = records.to(target),
            }
            return;
        }
        for branch in self.node(&tree.root, writer.needed()) {
            let records = self.results(branch, writer.clone());
            if let Some((worker, store)) = &tree.uses.push {
                self.push(records, worker, store);
                continue;
            }
            if tree.output.topic.is_none() {
                records.to(target);
                continue;
            }
            let rest = target.to_owned();
            records.to_each_as(TOPICS_MAX, target, move |record, name| {
                let [topic, key] = read_pair(record.key).unwrap_or_default();
                name.push_str(topic.and_then(|topic| str::from_utf8(topic).ok()).unwrap_or(&rest));
                RawRecord { key, ..record.raw() }
            });
        }
    }

    /// The records of the result.
    fn results(&mut self, mut branch: Branch, writer: Arc<Writer>) -> Records {
        let is_updated = matches!(branch.reader.layout, Layout::Groups(_) | Layout::Ranked(..));
        if self.tree.options.emits_latest() && branch.is_table && is_updated {
            branch.records = branch.records.combine(Latest).boxed();
        }
        // The rows that a sieve drops would not count toward the limit on the output of their record.
        branch.sieve = Sieve::of(&self.tree.output).filter(|_| !branch.reader.can_multiply());
        let can_collide = writer.can_collide;
        let can_drop = branch.reader.can_drop();
        let write: Write = Arc::new(move |row, out| writer.write(row, out));
        let Some(key) = self.tree.output.table.as_ref().filter(|_| can_collide || can_drop) else {
            return self.step(branch, write);
        };
        if can_collide {
            let records = self.step(branch, write);
            return self.first_of_each_key(records, key);
        }
        // A row that no longer passes a condition is deleted, and one that never did is not.
        let store = self.own_store("written", "keys of the result".to_owned());
        let records = self.step(branch, write);
        let written = records.changes(&store.name, (raw(), raw()), |change, out| {
            out.emit(change.key, change.after.flatten());
        });
        written.version(self.keep(&store, &key.slots)).boxed()
    }

    /// Brings together the rows that have one key in the topic, such as those of 1 and "1". The first keeps
    /// that key until it is deleted, and the others fail. A row that is not in the topic is not deleted.
    fn first_of_each_key(&mut self, records: Records, key: &Key) -> Records {
        self.needs_order = true;
        let store = self.own_store("written-keys", "typed keys of the result".to_owned());
        let records = self.repartition(records, &format!("{}.by-key", store.name));
        let first = records.process(&store.name, (raw(), raw()), raw(), |event, owner, work| {
            let Event::Record(record) = event else { return };
            checked(|_| {
                let (own, row) = read_result(record.value)?;
                match (owner.flatten(), row) {
                    (None, None) => return Ok(()),
                    (Some(owner), None) if owner != own => return Ok(()),
                    (Some(owner), Some(_)) if owner != own => return Err(collision(own, owner)?),
                    (None, Some(_)) => work.state().bytes(own),
                    (Some(_), None) => work.state().null(),
                    (Some(_), Some(_)) => {}
                }
                work.emit(record.key, row);
                Ok(())
            });
        });
        first.version(self.keep(&store, &key.slots)).boxed()
    }
}

/// Keeps the last state that a step has given to a group, or to a place of a ranking. Over a stream, neither
/// is ever deleted, and dialect 2 computes all other tables with weighted rows.
#[derive(Clone)]
struct Latest;

impl Combiner for Latest {
    fn class(&self, _: Timestamp, _: &[u8], _: &mut Vec<u8>) -> bool {
        true
    }

    fn add(&self, value: &[u8], state: &mut Partial<'_>) -> bool {
        state.replace(0..state.len(), value);
        true
    }

    fn write(&mut self, _: &[u8], state: &[u8], out: &mut Buffer) {
        out.bytes(state);
    }

    fn apart(&self) -> Apart {
        Apart::None
    }
}

/// Why a row fails, from its typed key and that of the row in the topic.
fn collision(own: &[u8], other: &[u8]) -> Result<Failure, Failure> {
    let mut values = [Value::Null; 2];
    read_key(own, &mut values[..1])?;
    read_key(other, &mut values[1..])?;
    let [own, other] = values.map(Value::type_name);
    Ok(Failure::new(format!(
        "its key is {own}, and one that is {other} has the same key in the topic: cast the value in GROUP \
         BY or PARTITION BY, as in id::text"
    )))
}

/// The rows of a query without `FROM`, as JSON.
pub(crate) fn constant_rows(tree: &Tree) -> Result<Vec<Vec<u8>>, Failure> {
    let writer = Writer::new(tree);
    let ops = prune(tree, &tree.root.ops, &mut writer.needed());
    writer.without_record(&Reader { layout: Layout::Nothing, ops, slot_count: tree.columns.len() })
}

impl Writer {
    pub(super) fn new(tree: &Tree) -> Self {
        let output = tree.output.clone();
        let row = RowWriter::new(output.fields.iter().map(|(name, _)| name.as_deref()));
        let fields = output.fields.iter().map(|(_, slot)| *slot).collect();
        let is_record_key = |slot: Slot| {
            tree.columns.iter().any(|column| column.members.contains(&(Member::Key, slot)))
        };
        let can_collide = output.table.as_ref().filter(|_| !output.is_query).is_some_and(|key| {
            key.form == KeyForm::Typed && matches!(key.slots[..], [slot] if !is_record_key(slot))
        });
        Self { output, row, fields, ahead: tree.options.ahead, can_collide }
    }

    pub(super) fn needed(&self) -> Slots {
        let Output { table, key, time, headers, topic, order, .. } = &self.output;
        let key = table.is_none().then_some(*key);
        let parts =
            [key, self.output.key_types.exact, *time, *headers, *topic].into_iter().flatten();
        let originals = self.output.originals.iter();
        let originals =
            originals.flat_map(|it| [it.branches.as_ref().map(|(slot, _)| *slot), it.exact]);
        self.fields
            .iter()
            .copied()
            .chain(parts)
            .chain(originals.flatten())
            .chain(self.output.new_unions.iter().copied())
            .chain(order.iter().map(|key| key.slot))
            .collect()
    }

    fn without_record(&self, reader: &Reader) -> Result<Vec<Vec<u8>>, Failure> {
        let source = &TopicPartition::new(TopicName::new("none"), PartitionIndex(0));
        let offset = Offset::ZERO;
        let timestamp = Timestamp(0);
        let headers = Headers::default();
        let record = RawRecord { source, offset, timestamp, key: None, value: None, headers };
        let mut rows = Vec::new();
        with_arena(|arena| {
            reader.rows(&record, &mut [], arena, &mut |slots| {
                rows.push(
                    self.row.write(gather(&self.fields, slots, arena), arena)?.as_bytes().to_vec(),
                );
                Ok(())
            })
        })?;
        Ok(rows)
    }

    fn write(
        &self,
        Row { slots, record, exact_key, arena }: Row<'_>,
        out: &mut Emitter,
    ) -> Result<(), Failure> {
        let output = &self.output;
        let Some(slots) = slots else {
            // A row whose key cannot be written has never been there.
            if let Ok(key) = self
                .table_key(record, arena)
                .and_then(|key| encode_key(output, key, exact_key, arena))
            {
                self.emit(key, None, record, out);
            }
            return Ok(());
        };
        let key = match output.table {
            Some(_) => self.table_key(record, arena)?,
            None => topic_key(&slots[output.key..=output.key], arena)?,
        };
        let exact_key = match output.key_types.exact.map(|slot| slots[slot]) {
            Some(Value::Text(exact)) => Some(exact),
            _ => None,
        };
        let key = encode_key(output, key, exact_key, arena)?;
        let value = self.value(slots, record.value, arena)?;
        let time = output.time.map(|slot| self.time(slots[slot], record)).transpose()?;
        let headers = output.headers.map(|slot| headers(slots[slot], arena)).transpose()?;
        match output.topic.map(|slot| topic(slots[slot])).transpose()? {
            // The name of the topic travels in the key, up to the operator that writes the record.
            Some(topic) => out.emit_with(|pair, own| {
                write_pair(topic.map(str::as_bytes), key, pair);
                own.bytes(value);
            }),
            None => self.emit(key, Some(value), record, out),
        }
        if let Some(time) = time {
            out.set_timestamp(time);
        }
        if let Some(headers) = headers {
            out.clear_headers();
            for (name, value) in headers {
                out.set_header(name, value);
            }
        }
        if !output.order.is_empty() {
            let mut rank = arena.buffer();
            write_order(&output.order, slots, &mut rank);
            out.set_header(SORT_HEADER, Some(&rank));
        }
        Ok(())
    }

    /// The value of the record for a row.
    pub(super) fn value<'a>(
        &self,
        slots: &[Value<'a>],
        from: Option<&'a [u8]>,
        arena: &'a Arena,
    ) -> Result<&'a [u8], Failure> {
        let Output { originals, copied_id, is_dry, untyped, .. } = &self.output;
        untyped.iter().try_for_each(|(name, slot)| check_untyped(name, slots[*slot]))?;
        let row = self.row.write(gather(&self.fields, slots, arena), arena)?;
        // This also keeps what no schema describes, such as the unknown fields of Protobuf.
        let is_copied =
            |value: &&[u8]| split_prefix(value).is_ok_and(|(id, _)| Some(id) == *copied_id);
        if let Some(value) = from.filter(is_copied) {
            return Ok(if *is_dry { row.as_bytes() } else { value });
        }
        if self.output.value_encoder.is_none() {
            return Ok(row.as_bytes());
        }
        let known = branches_of(&self.output, slots, arena)?;
        let differs =
            |slot: &Slot| !matches!(slots[*slot], Value::Null | Value::Text(PRESENT_NULL));
        let exact = originals.iter().map(|it| it.exact.filter(differs));
        if exact.clone().any(|slot| slot.is_some()) {
            let has_nanos =
                exact.clone().flatten().any(|it| !matches!(slots[it], Value::Text(NEGATIVE_ZERO)));
            let values = arena.slots(self.fields.len());
            for (value, (exact, own)) in values.iter_mut().zip(exact.zip(&self.fields)) {
                *value = match exact.map(|slot| slots[slot]) {
                    Some(Value::Text(NEGATIVE_ZERO)) => Value::Json(NEGATIVE_ZERO),
                    exact => exact.unwrap_or(slots[*own]),
                };
            }
            let exact = self.row.write(values, arena)?;
            if let Ok(value) = self.encode_value(exact, &known, slots, arena) {
                return Ok(value);
            }
            // An older statement writes the microseconds.
            if has_nanos && !self.output.takes_first_branch {
                self.encode_value(row, &known, slots, arena)?;
                return Err(Failure::new(
                    "the target cannot hold the nanoseconds of a time; to cut them off, \
                     cast it to timestamptz",
                ));
            }
        }
        self.encode_value(row, &known, slots, arena)
    }

    fn encode_value<'a>(
        &self,
        row: &'a str,
        known: &Branches,
        slots: &[Value<'_>],
        arena: &'a Arena,
    ) -> Result<&'a [u8], Failure> {
        let Some(encoder) = &self.output.value_encoder else { return Ok(row.as_bytes()) };
        // A dry run shows all columns.
        let row = if encoder.registered().schema.schema_type() == SchemaType::Protobuf
            && !self.output.is_dry
        {
            without_absent(row, &self.output, slots, arena)?
        } else {
            row
        };
        let mut out = arena.buffer();
        let (mut row, mut encoded) = (row, encoder.typed_json(row.as_bytes(), known, &mut out));
        let any_row = Type::Record(Vec::new());
        // The fields of another type are not those of another version, so none of them is left out.
        let is_other = encoded.is_err()
            && (known.names.contains_key("") || has_other_message(&self.output, slots, arena));
        let ty = self.output.row_type.as_deref().filter(|_| !is_other).unwrap_or(&any_row);
        if encoded.is_err() {
            row = declared(row, ty, false, arena)?;
            encoded = encoder.typed_json(row.as_bytes(), known, &mut out);
        }
        // In JSON Schema, an optional field that is missing may match where a null does not.
        if encoded.is_err() && encoder.registered().schema.schema_type() == SchemaType::Json {
            encoded =
                encoder.json(declared(row, ty, true, arena)?.as_bytes(), &mut out).or(encoded);
        }
        encoded.map_err(|error| {
            Failure::new(format_args!("the row does not match the schema of its topic: {error}"))
        })?;
        // An older statement may be right, because its table may have only the first message.
        if !self.output.takes_first_branch {
            check_messages(&self.output, slots, arena)?;
        }
        Ok(if self.output.is_dry { row.as_bytes() } else { out.finish() })
    }

    fn emit(
        &self,
        key: Option<&[u8]>,
        row: Option<&[u8]>,
        from: &RawRecord<'_>,
        out: &mut Emitter,
    ) {
        if !self.can_collide {
            return out.emit(key, row);
        }
        out.emit_with(|own, value| {
            own.bytes(key.unwrap_or_default());
            write_result(from.key.unwrap_or_default(), row, value);
        });
    }

    /// The key of a table's row in its topic. A query keeps the typed one, which tells 1 from '1'.
    fn table_key<'a>(
        &self,
        record: &RawRecord<'a>,
        arena: &'a Arena,
    ) -> Result<Option<&'a [u8]>, Failure> {
        let key = self.output.table.as_ref().filter(|_| !self.output.is_query);
        let (Some(key), Some(bytes)) = (key, record.key) else { return Ok(record.key) };
        match key.form {
            KeyForm::Written if bytes == NULL_GROUP => return self.key_text(None).map(Some),
            KeyForm::Written if bytes == NULL_TEXT && self.output.has_null_key => {
                return Err(Failure::new("its key is [null], which is that of the NULL group"));
            }
            KeyForm::Topic | KeyForm::Written => return Ok(record.key),
            KeyForm::Typed => {}
        }
        let values = arena.slots(key.slots.len());
        read_key(bytes, values)?;
        // A FULL JOIN has marked it, because a row of the other side can have the same values.
        if values.iter().any(|it| it.is_null()) && value::key(values, arena)? != bytes {
            return Err(Failure::new(NULL_KEY));
        }
        self.key_text(topic_key(values, arena)?).map(Some)
    }

    fn time(&self, value: Value<'_>, record: &RawRecord<'_>) -> Result<Timestamp, Failure> {
        let time = timestamp(value)?;
        check_ahead(time, record.timestamp, self.ahead).map(|()| time)
    }

    /// The key of a table's row in its topic, from the text of its values. A single NULL has none.
    pub(super) fn key_text<'a>(&self, text: Option<&'a [u8]>) -> Result<&'a [u8], Failure> {
        text.or(self.output.has_null_key.then_some(NULL_TEXT)).ok_or_else(|| Failure::new(NULL_KEY))
    }
}

/// Fails if the readers of a column without a type would take its value for a text.
fn check_untyped(name: &str, value: Value<'_>) -> Result<(), Failure> {
    if value.micros().is_none() && !matches!(value, Value::Interval(_)) {
        return Ok(());
    }
    Err(Failure::new(format_args!(
        "{name} is {}, but its table declares no type for it: cast the column to {}",
        value.described(),
        value.type_name()
    )))
}

/// The timestamp for a value of `_time`.
pub(crate) fn timestamp(value: Value<'_>) -> Result<Timestamp, Failure> {
    match millis_of(value)? {
        ..0 => Err(Failure::new("_time is before 1970, which a timestamp cannot be")),
        time => Ok(Timestamp(time)),
    }
}

pub(super) fn check_ahead(time: Timestamp, of: Timestamp, ahead: Duration) -> Result<(), Failure> {
    if time.0.saturating_sub(of.0) <= ahead.as_millis() as i64 {
        return Ok(());
    }
    Err(Failure::new(format!(
        "_time is more than {} after the timestamp of its record: raise the option ahead",
        show(ahead)
    )))
}

/// See [`write_declared`].
fn declared<'a>(
    row: &str,
    ty: &Type,
    skips_nulls: bool,
    arena: &'a Arena,
) -> Result<&'a str, Failure> {
    let mut out = arena.row_writer();
    write_declared(row, ty, skips_nulls, arena, &mut out)?;
    out.finish()
}

/// Writes a value without the fields that its type does not declare: those of other versions of an input.
/// With `skips_nulls`, also without its own null fields. It calls itself for each level of the type.
fn write_declared(
    json: &str,
    ty: &Type,
    skips_nulls: bool,
    arena: &Arena,
    out: &mut value::Writer<'_>,
) -> Result<(), Failure> {
    let (open, close) = match (ty, json.as_bytes().first()) {
        (Type::Record(_) | Type::Map(_), Some(b'{')) => ('{', '}'),
        (Type::Array(_), Some(b'[')) => ('[', ']'),
        _ => {
            out.push_str(json);
            return Ok(());
        }
    };
    out.push(open);
    for member in Value::Json(json).members(open, arena)? {
        let member = member?;
        let own = match ty {
            Type::Record(columns) if !columns.is_empty() => {
                let name = member.name(arena)?;
                arena.charge(columns.len())?;
                columns.iter().find(|it| it.name == name).map(|it| &it.ty)
            }
            Type::Map(item) | Type::Array(item) => Some(&**item),
            _ => Some(&Type::Any),
        };
        let Some(own) = own.filter(|_| !skips_nulls || member.json != "null") else { continue };
        if open == '{' {
            member.write_name(out);
        } else {
            out.separate();
        }
        write_declared(member.json, own, false, arena, out)?;
    }
    out.push(close);
    Ok(())
}

fn topic(value: Value<'_>) -> Result<Option<&str>, Failure> {
    match value {
        Value::Null => Ok(None),
        Value::Text(name) if TopicName::validate(name).is_ok() => Ok(Some(name)),
        _ => Err(Failure::new("_topic is not a valid name of a topic")),
    }
}

type Header<'a> = (&'a str, Option<&'a [u8]>);

pub(super) fn headers<'a>(object: Value<'a>, arena: &'a Arena) -> Result<Vec<Header<'a>>, Failure> {
    match object {
        Value::Null => return Ok(Vec::new()),
        Value::Json(text) if text.starts_with('{') => {}
        other => {
            return Err(Failure::new(format!("_headers is {}, not an object", other.type_name())));
        }
    }
    let header = |entry: Result<(&'a str, Value<'a>), Failure>| {
        let (name, value) = entry?;
        let text = value.to_text(arena)?.map(str::as_bytes);
        Ok((name, binary(value, arena).or(text)))
    };
    object.entries(arena)?.map(header).collect()
}
