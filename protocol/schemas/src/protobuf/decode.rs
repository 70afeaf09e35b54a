//! From a payload to JSON, or to the values of its top-level fields.
//!
//! Fields may come in any order and more than once: lists continue, the last scalar wins, and messages merge.
//! So the items of a message are first gathered and sorted, on a stack that each thread keeps between
//! payloads.

use std::cell::Cell;
use std::ops::Range;

use super::check::{self, text};
use super::model::{Field, Kind, Message, Model, Shape};
use super::scalar::Scalar;
use super::well_known::{Decoded, Logical, WellKnown};
use super::wire::Item;
use crate::limits::{Budget, MAX_JSON_BYTES};
use crate::versions::VisitField;
use crate::{DataError, Value, print};

/// A thread keeps a stack of at most this many entries.
const MAX_KEPT_ENTRIES: usize = 1 << 16;

/// Bounds the memory of the stack: an entry takes 32 bytes, and its item may take 2.
pub(super) const MAX_ENTRIES: usize = 1 << 20;

/// Names and absent fields are output that the payload does not pay for. This many bytes are one step.
const OUTPUT_BYTES_PER_STEP: usize = 32;

thread_local! {
    static STACK: Cell<Vec<Entry>> = const { Cell::new(Vec::new()) };
}

type Done = Result<(), DataError>;

/// Positions in the stack.
type Run = Range<usize>;

pub(super) fn to_json(model: &Model, payload: &[u8], out: &mut Vec<u8>) -> Done {
    decode(model, payload, |decoder, message| {
        decoder.out_limit += out.len();
        decoder.message(message, 0..1, out)
    })
}

pub(super) fn each_field(model: &Model, payload: &[u8], visit: &mut VisitField<'_>) -> Done {
    decode(model, payload, |decoder, message| decoder.visit(message, 0, visit))
}

pub(super) fn read_fields(
    model: &Model,
    payload: &[u8],
    wanted: &[bool],
    scratch: &mut Vec<u8>,
    visit: &mut dyn FnMut(usize, Value<'_>),
) -> Done {
    decode(model, payload, |decoder, message| {
        let mut fields = Fields::new(message, decoder.gather(message, 0..1)?);
        while let Some((index, run)) = fields.next(&decoder.stack) {
            if wanted.get(index) == Some(&true) {
                let field = &message.fields[index];
                scratch.clear();
                let value = decoder.column(field, run, scratch);
                visit(index, value.map_err(|error| error.in_field(&field.name))?);
            }
        }
        Ok(())
    })
}

/// Calls `read` with the body of the checked payload as the only entry of the stack.
fn decode<'a>(
    model: &'a Model,
    payload: &'a [u8],
    read: impl FnOnce(&mut Decoder<'a>, &'a Message) -> Done,
) -> Done {
    let (message, item) = check::payload(model, payload)?;
    let budget = Budget::for_payload(payload.len());
    let mut decoder =
        Decoder { model, payload, stack: STACK.take(), budget, out_limit: MAX_JSON_BYTES };
    decoder.stack.clear();
    decoder.stack.push(Entry { slot: 0, index: 0, item });
    let result = read(&mut decoder, &model.messages[message]);
    if decoder.stack.capacity() <= MAX_KEPT_ENTRIES {
        STACK.set(decoder.stack);
    }
    result
}

/// An item of a declared field.
#[derive(Clone, Copy)]
struct Entry {
    slot: u32,
    index: u32,
    item: Item,
}

/// Iterates over the fields of a message that have a value, each with its entries.
struct Fields<'a> {
    entries: Run,
    defaulted: &'a [usize],
}

impl<'a> Fields<'a> {
    fn new(message: &'a Message, entries: Run) -> Self {
        Self { entries, defaulted: &message.defaulted }
    }

    #[inline]
    fn next(&mut self, stack: &[Entry]) -> Option<(usize, Run)> {
        let rest = &stack[self.entries.clone()];
        let slot = rest.first().map(|entry| entry.slot as usize);
        if let Some((&index, later)) = self.defaulted.split_first()
            && slot.is_none_or(|slot| index <= slot)
        {
            self.defaulted = later;
            if slot != Some(index) {
                return Some((index, 0..0));
            }
        }
        let slot = slot? as u32;
        let rest = &rest[..rest.iter().take_while(|entry| entry.slot == slot).count()];
        self.entries.start += rest.len();
        // A field of a `oneof` replaces all that came before it for the others.
        let index = rest.last()?.index;
        let count = rest.iter().rev().take_while(|entry| entry.index == index).count();
        Some((index as usize, self.entries.start - count..self.entries.start))
    }
}

struct Decoder<'a> {
    model: &'a Model,
    payload: &'a [u8],
    stack: Vec<Entry>,
    budget: Budget,
    /// The length that the output may reach.
    out_limit: usize,
}

impl<'a> Decoder<'a> {
    /// Pushes the entries of the message that the items in `parts` add up to.
    fn gather(&mut self, message: &Message, parts: Run) -> Result<Run, DataError> {
        let start = self.stack.len();
        for part in parts {
            let mut reader = self.stack[part].item.reader(self.payload);
            while !reader.is_done() {
                let item = reader.item()?;
                if let Some(index) = message.position(item.number) {
                    if self.stack.len() >= MAX_ENTRIES {
                        return Err(DataError::new(format!("has more than {MAX_ENTRIES} fields")));
                    }
                    let slot = message.fields[index].slot as u32;
                    self.stack.push(Entry { slot, index: index as u32, item });
                }
            }
        }
        self.stack[start..].sort_unstable_by_key(|entry| (entry.slot, entry.item.start));
        Ok(start..self.stack.len())
    }

    /// Visits the fields of the message at `position` of the stack, and those of all messages in it.
    fn visit(&mut self, message: &Message, position: usize, visit: &mut VisitField<'_>) -> Done {
        let entries = self.gather(message, position..position + 1)?;
        let mut fields = Fields::new(message, entries.clone());
        while let Some((index, mut run)) = fields.next(&self.stack) {
            let field = &message.fields[index];
            self.budget.spend(1)?;
            // An empty list or map has no value that could change.
            if !run.is_empty() || !field.is_repeated() {
                visit((&message.name, &field.name), None);
            }
            if let Kind::Message(inner) = field.kind {
                run.try_for_each(|at| self.visit(&self.model.messages[inner], at, visit))?;
            }
        }
        self.stack.truncate(entries.start);
        Ok(())
    }

    fn last(&self, run: Run) -> Item {
        self.stack[run].last().map_or(Item::ABSENT, |entry| entry.item)
    }

    fn message(&mut self, message: &Message, parts: Run, out: &mut Vec<u8>) -> Done {
        let entries = self.gather(message, parts)?;
        let mut fields = Fields::new(message, entries.clone());
        match message.well_known {
            None => self.object(message, fields, out)?,
            Some(WellKnown::Scalar(logical)) => match self.logical(logical, entries.clone()) {
                Some(decoded) => decoded.print(out),
                None => self.object(message, fields, out)?,
            },
            Some(kind) => match fields.next(&self.stack) {
                Some((index, run)) if kind == WellKnown::Wrapper || index > 0 => {
                    self.field(&message.fields[index], run, out)?;
                }
                _ => out.extend_from_slice(b"null"),
            },
        }
        self.stack.truncate(entries.start);
        Ok(())
    }

    fn logical(&self, logical: Logical, entries: Run) -> Option<Decoded<'a>> {
        let mut items = [Item::ABSENT; 4];
        for entry in &self.stack[entries] {
            items[entry.index as usize] = entry.item;
        }
        logical.decode(&items, self.payload)
    }

    fn object(&mut self, message: &Message, mut fields: Fields<'_>, out: &mut Vec<u8>) -> Done {
        // The top-level message is there only once, so its size is that of the schema.
        let is_nested = fields.entries.start > 1;
        out.push(b'{');
        while let Some((index, run)) = fields.next(&self.stack) {
            let field = &message.fields[index];
            if is_nested {
                self.spend_on(&field.name, out)?;
            }
            out.push(b'"');
            out.extend_from_slice(field.name.as_bytes());
            out.extend_from_slice(b"\":");
            self.field(field, run, out).map_err(|error| error.in_field(&field.name))?;
            out.push(b',');
        }
        print::close(b'}', out);
        Ok(())
    }

    fn field(&mut self, field: &Field, run: Run, out: &mut Vec<u8>) -> Done {
        match field.shape {
            Shape::Implicit | Shape::Optional => self.single(field.kind, run, out),
            Shape::List { .. } => self.list(field, run, out),
            Shape::Map(entry) => self.map(entry, run, out),
        }
    }

    fn single(&mut self, kind: Kind, run: Run, out: &mut Vec<u8>) -> Done {
        match kind {
            Kind::Message(index) => self.message(&self.model.messages[index], run, out),
            _ => self.scalar(kind, self.last(run), out),
        }
    }

    fn list(&mut self, field: &Field, run: Run, out: &mut Vec<u8>) -> Done {
        out.push(b'[');
        for position in run {
            let item = self.stack[position].item;
            if item.wire_type == field.wire_type || matches!(field.kind, Kind::Message(_)) {
                self.single(field.kind, position..position + 1, out)?;
                out.push(b',');
                continue;
            }
            let mut packed = item.reader(self.payload);
            while !packed.is_done() {
                self.scalar(field.kind, packed.value(field.number, field.wire_type)?, out)?;
                out.push(b',');
            }
        }
        print::close(b']', out);
        Ok(())
    }

    /// In the order of the keys. Of several entries with one key, the last counts.
    fn map(&mut self, entry: usize, run: Run, out: &mut Vec<u8>) -> Done {
        let message = &self.model.messages[entry];
        let (key, value) = self.model.entry(entry);
        let Kind::Scalar(key) = key.kind else { unreachable!("the key of a map is a scalar") };
        let start = self.stack.len();
        // For each entry its key, with the entry's position as the index.
        for position in run {
            let members = self.gather(message, position..position + 1)?;
            let found = self.stack[members.clone()].iter().rfind(|member| member.index == 0);
            let item = found.map_or(Item::ABSENT, |member| member.item);
            self.stack.truncate(members.start);
            self.stack.push(Entry { slot: 0, index: position as u32, item });
        }
        let end = self.stack.len();
        let payload = self.payload;
        let order = |entry: &Entry| match key {
            Scalar::String => (entry.item.bytes(payload), 0),
            _ => (&[][..], key.integer(entry.item.bits)),
        };
        self.stack[start..].sort_unstable_by_key(|entry| (order(entry), entry.index));
        out.push(b'{');
        for position in start..end {
            let entry = self.stack[position];
            if position + 1 < end && order(&self.stack[position + 1]) == order(&entry) {
                continue;
            }
            match (key, order(&entry)) {
                (Scalar::String, (bytes, _)) => print::string(text(bytes)?, out),
                (Scalar::Bool, (_, integer)) => print::quoted(&(integer != 0), out),
                (_, (_, integer)) => print::quoted(&integer, out),
            }
            out.push(b':');
            let position = entry.index as usize;
            let members = self.gather(message, position..position + 1)?;
            let keys = self.stack[members.clone()].partition_point(|member| member.index == 0);
            self.single(value.kind, members.start + keys..members.end, out)?;
            self.stack.truncate(end);
            out.push(b',');
        }
        print::close(b'}', out);
        self.stack.truncate(start);
        Ok(())
    }

    fn scalar(&mut self, kind: Kind, item: Item, out: &mut Vec<u8>) -> Done {
        match kind {
            Kind::Scalar(Scalar::String) => print::string(text(item.bytes(self.payload))?, out),
            Kind::Scalar(Scalar::Bytes) => print::bytes(item.bytes(self.payload), out),
            Kind::Scalar(Scalar::Bool) => print::boolean(item.bits != 0, out),
            Kind::Scalar(Scalar::Double) => print::double(f64::from_bits(item.bits), out),
            Kind::Scalar(Scalar::Float) => print::float(f32::from_bits(item.bits as u32), out),
            Kind::Scalar(Scalar::Uint64 | Scalar::Fixed64) => print::integer(item.bits, out),
            Kind::Scalar(scalar) => print::integer(scalar.integer(item.bits) as i64, out),
            Kind::Enum(index) => match self.model.enums[index].names.get(&(item.bits as i32)) {
                Some(name) => {
                    self.spend_on(name, out)?;
                    print::string(name, out);
                }
                None => print::integer(item.bits as i32, out),
            },
            Kind::Message(_) => unreachable!("callers decode messages themselves"),
        }
        Ok(())
    }

    fn spend_on(&mut self, name: &str, out: &[u8]) -> Done {
        if out.len() > self.out_limit {
            return Err(DataError::too_large());
        }
        Ok(self.budget.spend(1 + name.len() / OUTPUT_BYTES_PER_STEP)?)
    }

    /// The value of a top-level field. `scratch` is empty.
    fn column<'v>(
        &mut self,
        field: &Field,
        run: Run,
        scratch: &'v mut Vec<u8>,
    ) -> Result<Value<'v>, DataError>
    where
        'a: 'v,
    {
        let model = self.model;
        let item = self.last(run.clone());
        let message = match field.kind {
            _ if field.is_repeated() => None,
            Kind::Message(index) => Some(&model.messages[index]),
            Kind::Scalar(scalar) => return scalar_value(scalar, item, self.payload, scratch),
            Kind::Enum(index) => {
                if let Some(name) = model.enums[index].names.get(&(item.bits as i32)) {
                    return Ok(Value::Text(name));
                }
                print::integer(item.bits as i32, scratch);
                return text(scratch).map(Value::Text);
            }
        };
        match message.and_then(|message| Some((message, message.well_known?))) {
            Some((message, WellKnown::Scalar(logical))) => {
                let entries = self.gather(message, run)?;
                return match self.logical(logical, entries) {
                    Some(decoded) => Ok(decoded.value(scratch)),
                    None => Err(DataError::new(format!("is not {}", logical.describe()))),
                };
            }
            Some((message, WellKnown::Wrapper)) => {
                let entries = self.gather(message, run)?;
                return self.column(&message.fields[0], entries, scratch);
            }
            Some((message, WellKnown::Value)) => {
                return match Fields::new(message, self.gather(message, run)?).next(&self.stack) {
                    None | Some((0, _)) => Ok(Value::Null),
                    Some((index, run)) => self.column(&message.fields[index], run, scratch),
                };
            }
            None => self.field(field, run, scratch)?,
        }
        Ok(Value::Json(scratch))
    }
}

#[inline]
fn scalar_value<'v>(
    scalar: Scalar,
    item: Item,
    payload: &'v [u8],
    scratch: &mut Vec<u8>,
) -> Result<Value<'v>, DataError> {
    Ok(match scalar {
        Scalar::String => Value::Text(text(item.bytes(payload))?),
        Scalar::Bytes => Value::Bytes(item.bytes(payload)),
        Scalar::Bool => Value::Boolean(item.bits != 0),
        Scalar::Double => Value::Float(f64::from_bits(item.bits)),
        Scalar::Float => Value::Float(print::widen(f32::from_bits(item.bits as u32), scratch)),
        Scalar::Uint64 | Scalar::Fixed64 => Value::Decimal { unscaled: item.bits.into(), scale: 0 },
        _ => Value::Integer(scalar.integer(item.bits) as i64),
    })
}
