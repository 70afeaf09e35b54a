//! Reads Avro's binary encoding.
//!
//! A payload can describe more than it holds: an array of nulls has any length in a few bytes, and
//! each byte can stand for a long name in the JSON. Both are counted against its budget.

use std::collections::BTreeMap;

use super::{AvroSchema, Kind, Logical, Node, NodeId};
use crate::branches::SOLE;
use crate::decimal;
use crate::flow::NOT_FINITE;
use crate::limits::{Budget, MAX_DEPTH, MAX_JSON_BYTES};
use crate::temporal::Temporal;
use crate::varint::unzigzag;
use crate::versions::{FieldName, VisitField};
use crate::{Branches, DataError, Value, print};

type Decoded<T = ()> = Result<T, DataError>;

/// A value that is not null.
struct Visited<'v, 's> {
    /// It is empty unless places were asked for, because they need memory.
    place: &'v str,
    /// The innermost field.
    field: FieldName<'s>,
    /// The type that the schema has there, which may be a union.
    declared: &'s Node,
    own: &'s Node,
    /// The payload from this value on.
    rest: &'v [u8],
}

impl AvroSchema {
    pub(crate) fn check(&self, payload: &[u8]) -> Decoded {
        let mut decoder = Decoder::new(self, payload, 0);
        decoder.skip(self.root, 0)?;
        decoder.finish()
    }

    pub(crate) fn to_json(&self, payload: &[u8], out: &mut Vec<u8>) -> Decoded {
        self.node_to_json(self.root, payload, out)
    }

    pub(super) fn node_to_json(&self, node: NodeId, payload: &[u8], out: &mut Vec<u8>) -> Decoded {
        let mut decoder = Decoder::new(self, payload, out.len());
        decoder.json(node, 0, out)?;
        decoder.finish()
    }

    pub(crate) fn branches(&self, payload: &[u8]) -> Decoded<BTreeMap<String, String>> {
        let mut all = BTreeMap::new();
        let is_listed = |node: &Node| matches!(node.kind, Kind::Union(_)) || node.is_base64();
        if self.nodes.iter().any(is_listed) {
            self.each_type(
                self.root,
                payload,
                true,
                &mut |Visited { place, declared, own, .. }| {
                    if is_listed(declared) {
                        all.insert(place.to_owned(), own.full_name().to_owned());
                    }
                },
            )?;
        }
        Ok(all)
    }

    /// See [`Schema::types_for`](crate::Schema::types_for).
    pub(crate) fn types_for(
        &self,
        payload: &[u8],
        target: Option<&Self>,
    ) -> Decoded<BTreeMap<String, String>> {
        let needs_all = target.is_some_and(|it| it.has_unions);
        if !(self.has_unions || needs_all) {
            return Ok(BTreeMap::new());
        }
        self.node_types(self.root, payload, needs_all)
    }

    /// The branches in a value of `node`, and with `needs_all` also its sole types.
    pub(super) fn node_types(
        &self,
        node: NodeId,
        payload: &[u8],
        needs_all: bool,
    ) -> Decoded<BTreeMap<String, String>> {
        let mut all = BTreeMap::new();
        self.each_type(node, payload, true, &mut |Visited { place, declared, own, .. }| {
            if declared.has_several_branches(&self.nodes) {
                all.insert(place.to_owned(), own.full_name().to_owned());
            } else if needs_all {
                all.insert(place.to_owned(), [SOLE, own.full_name()].concat());
            }
        })?;
        Ok(all)
    }

    pub(crate) fn type_at(&self, payload: &[u8], wanted: &str) -> Decoded<Option<&str>> {
        let mut found = None;
        self.each_type(self.root, payload, true, &mut |Visited { place, own, .. }| {
            if place == wanted {
                found = Some(own.full_name());
            }
        })?;
        Ok(found)
    }

    fn each_type<'s>(
        &'s self,
        node: NodeId,
        payload: &[u8],
        has_places: bool,
        visit: &mut dyn FnMut(Visited<'_, 's>),
    ) -> Decoded {
        let mut decoder = Decoder::new(self, payload, 0);
        decoder.types(
            &self.nodes,
            (node, ("", ""), 0),
            &mut has_places.then(String::new),
            visit,
        )?;
        decoder.finish()
    }

    pub(crate) fn each_field(&self, payload: &[u8], visit: &mut VisitField<'_>) -> Decoded {
        self.each_type(self.root, payload, false, &mut |Visited { field, own, rest, .. }| {
            let float = match own.kind {
                Kind::Float => rest.first_chunk().map(|it| f64::from(f32::from_le_bytes(*it))),
                Kind::Double => rest.first_chunk().map(|it| f64::from_le_bytes(*it)),
                _ => None,
            };
            if float.is_some_and(|it| !it.is_finite()) {
                visit(field, Some(NOT_FINITE));
            }
            visit(field, Some(own.full_name()));
        })
    }

    pub(crate) fn read_fields(
        &self,
        payload: &[u8],
        wanted: &[bool],
        scratch: &mut Vec<u8>,
        visit: &mut dyn FnMut(usize, Value<'_>),
    ) -> Decoded {
        let Kind::Record(record) = &self.nodes[self.root].kind else { return self.check(payload) };
        let mut decoder = Decoder::new(self, payload, 0);
        for (index, field) in record.fields.iter().enumerate() {
            let read = if wanted.get(index) == Some(&true) {
                decoder.value(field.node, scratch).map(|value| visit(index, value))
            } else {
                decoder.skip(field.node, 1)
            };
            read.map_err(|error| error.in_field(&field.name))?;
        }
        decoder.finish()
    }
}

struct Decoder<'a> {
    nodes: &'a [Node],
    /// What is not read yet.
    rest: &'a [u8],
    budget: Budget,
    /// How long the buffer for JSON may get.
    out_limit: usize,
}

/// The position in an array or a map, which is a series of blocks.
#[derive(Default)]
struct Blocks {
    /// The items that remain in this block.
    left: u64,
    /// The bytes of the payload that follow this block, if it has declared its size.
    end: Option<usize>,
}

impl<'a> Decoder<'a> {
    fn new(schema: &'a AvroSchema, payload: &'a [u8], out_len: usize) -> Self {
        let budget = Budget::for_payload(payload.len());
        Self { nodes: &schema.nodes, rest: payload, budget, out_limit: out_len + MAX_JSON_BYTES }
    }

    fn finish(&self) -> Decoded {
        match self.rest.len() {
            0 => Ok(()),
            1 => Err(DataError::new("1 byte follows the end of the value")),
            len => Err(DataError::new(format!("{len} bytes follow the end of the value"))),
        }
    }

    /// Checks a value. Scalars need no call.
    #[inline]
    fn skip(&mut self, id: NodeId, depth: usize) -> Decoded {
        let node = self.branch(id)?;
        match node.kind {
            Kind::Null => Ok(()),
            Kind::Boolean => self.boolean().map(drop),
            Kind::Int => self.int().map(drop),
            Kind::Long => self.long().map(drop),
            Kind::Float => self.take(4).map(drop),
            Kind::Double => self.take(8).map(drop),
            Kind::String => {
                let bytes = self.bytes()?;
                if bytes.is_ascii() { Ok(()) } else { utf8(bytes).map(drop) }
            }
            Kind::Bytes | Kind::Fixed(_) => self.binary(node).map(drop),
            Kind::Enum(ref values) => self.pick(&values.symbols, "enum").map(drop),
            _ => self.skip_members(node, depth),
        }
    }

    #[inline(never)]
    fn skip_members(&mut self, node: &Node, depth: usize) -> Decoded {
        let depth = deeper(depth)?;
        let mut blocks = Blocks::default();
        let mut index = 0;
        match &node.kind {
            Kind::Record(record) => {
                self.budget.spend(record.fields.len())?;
                for field in &record.fields {
                    self.skip(field.node, depth).map_err(|error| error.in_field(&field.name))?;
                }
            }
            Kind::Array(item) => {
                while self.has_item(&mut blocks)? {
                    self.skip(*item, depth).map_err(|error| error.in_item(index))?;
                    index += 1;
                }
            }
            Kind::Map(value) => {
                while self.has_item(&mut blocks)? {
                    let key = self.string()?;
                    self.skip(*value, depth).map_err(|error| error.in_field(key))?;
                }
            }
            _ => unreachable!("the caller reads scalars and unions"),
        }
        Ok(())
    }

    /// Visits a value and all values in it. `nodes` are the decoder's own, which outlive the payload.
    fn types<'s>(
        &mut self,
        nodes: &'s [Node],
        (mut id, field, depth): (NodeId, FieldName<'s>, usize),
        place: &mut Option<String>,
        visit: &mut dyn FnMut(Visited<'_, 's>),
    ) -> Decoded {
        let declared = &nodes[id];
        if let Kind::Union(branches) = &declared.kind {
            id = *self.pick(branches, "union")?;
        }
        let node = &nodes[id];
        let length = place.as_ref().map(String::len);
        self.budget.spend(1 + length.map_or(0, |it| it + node.full_name().len()) / 8)?;
        if !matches!(node.kind, Kind::Null) {
            let place = place.as_deref().unwrap_or_default();
            visit(Visited { place, field, declared, own: node, rest: self.rest });
        }
        let mut member = |decoder: &mut Self, step: &str, id: NodeId, field| -> Decoded {
            if let Some(place) = place.as_mut() {
                Branches::descend(place, step);
            }
            let visited = decoder.types(nodes, (id, field, deeper(depth)?), place, visit);
            if let Some((place, length)) = place.as_mut().zip(length) {
                place.truncate(length);
            }
            visited
        };
        let mut blocks = Blocks::default();
        let mut index = 0_usize;
        match &node.kind {
            Kind::Record(record) => {
                for field in &record.fields {
                    member(self, &field.name, field.node, (node.full_name(), field.name.as_str()))?;
                }
            }
            Kind::Array(item) => {
                while self.has_item(&mut blocks)? {
                    member(self, itoa::Buffer::new().format(index), *item, field)?;
                    index += 1;
                }
            }
            Kind::Map(value) => {
                while self.has_item(&mut blocks)? {
                    let key = self.string()?;
                    member(self, key, *value, field)?;
                }
            }
            _ => self.skip(id, depth)?,
        }
        Ok(())
    }

    fn json(&mut self, id: NodeId, depth: usize, out: &mut Vec<u8>) -> Decoded {
        let node = self.branch(id)?;
        self.node_json(node, depth, out)
    }

    fn node_json(&mut self, node: &Node, depth: usize, out: &mut Vec<u8>) -> Decoded {
        match (&node.kind, node.logical) {
            (Kind::Null, _) => out.extend_from_slice(b"null"),
            (Kind::Boolean, _) => print::boolean(self.boolean()?, out),
            (_, Some(Logical::Temporal(temporal))) => temporal.print(self.integer(node)?, out),
            (Kind::Int | Kind::Long, _) => print::integer(self.integer(node)?, out),
            (Kind::Float, _) => print::float(f32::from_le_bytes(self.array()?), out),
            (Kind::Double, _) => print::double(f64::from_le_bytes(self.array()?), out),
            (Kind::String, _) => print::string(self.string()?, out),
            (_, Some(Logical::Decimal { scale, .. })) => {
                self.budget.spend(scale as usize / 8)?;
                decimal::print(self.binary(node)?, scale, out);
            }
            (_, Some(Logical::Uuid)) => print::quoted(&uuid::Uuid::from_bytes(self.array()?), out),
            (Kind::Bytes | Kind::Fixed(_), _) => print::bytes(self.binary(node)?, out),
            (Kind::Enum(values), _) => {
                let symbol = self.pick(&values.symbols, "enum")?;
                self.budget.spend(symbol.len() / 8)?;
                print::string(symbol, out);
            }
            _ => self.members_json(node, deeper(depth)?, out)?,
        }
        if out.len() > self.out_limit { Err(DataError::too_large()) } else { Ok(()) }
    }

    fn members_json(&mut self, node: &Node, depth: usize, out: &mut Vec<u8>) -> Decoded {
        let mut blocks = Blocks::default();
        let mut index = 0;
        match &node.kind {
            Kind::Record(record) => {
                out.push(b'{');
                for field in &record.fields {
                    self.budget.spend(1 + field.key.len() / 8)?;
                    out.extend_from_slice(&field.key);
                    self.json(field.node, depth, out)
                        .map_err(|error| error.in_field(&field.name))?;
                    out.push(b',');
                }
                print::close(b'}', out);
            }
            Kind::Array(item) => {
                out.push(b'[');
                while self.has_item(&mut blocks)? {
                    self.json(*item, depth, out).map_err(|error| error.in_item(index))?;
                    out.push(b',');
                    index += 1;
                }
                print::close(b']', out);
            }
            Kind::Map(value) => {
                out.push(b'{');
                while self.has_item(&mut blocks)? {
                    let key = self.string()?;
                    print::string(key, out);
                    out.push(b':');
                    self.json(*value, depth, out).map_err(|error| error.in_field(key))?;
                    out.push(b',');
                }
                print::close(b'}', out);
            }
            _ => unreachable!("the caller reads scalars and unions"),
        }
        Ok(())
    }

    /// Reads a top-level field.
    fn value<'v>(&mut self, id: NodeId, scratch: &'v mut Vec<u8>) -> Decoded<Value<'v>>
    where
        'a: 'v,
    {
        let node = self.branch(id)?;
        scratch.clear();
        Ok(match (&node.kind, node.logical) {
            (Kind::Null, _) => Value::Null,
            (Kind::Boolean, _) => Value::Boolean(self.boolean()?),
            (_, Some(Logical::Temporal(temporal))) => match (temporal, self.integer(node)?) {
                (_, count) if !temporal.contains(count) => Value::Integer(count),
                (Temporal::Date, days) => Value::Date(days as i32),
                (Temporal::Time(_), count) => Value::Time(temporal.nanos(count) as i64),
                (_, count) => Value::Timestamp(temporal.nanos(count)),
            },
            (Kind::Int | Kind::Long, _) => Value::Integer(self.integer(node)?),
            (Kind::Float, _) => {
                Value::Float(print::widen(f32::from_le_bytes(self.array()?), scratch))
            }
            (Kind::Double, _) => Value::Float(f64::from_le_bytes(self.array()?)),
            (Kind::String, _) => Value::Text(self.string()?),
            (_, Some(Logical::Decimal { scale, .. })) => {
                let bytes = self.binary(node)?;
                if let Some(unscaled) = decimal::to_i128(bytes) {
                    Value::Decimal { unscaled, scale }
                } else {
                    decimal::print(bytes, scale, scratch);
                    Value::Json(scratch)
                }
            }
            (_, Some(Logical::Uuid)) => {
                scratch.resize(uuid::fmt::Hyphenated::LENGTH, 0);
                Value::Text(
                    uuid::Uuid::from_bytes(self.array()?).hyphenated().encode_lower(scratch),
                )
            }
            (Kind::Bytes | Kind::Fixed(_), _) => Value::Bytes(self.binary(node)?),
            (Kind::Enum(values), _) => Value::Text(self.pick(&values.symbols, "enum")?),
            _ => {
                self.node_json(node, 1, scratch)?;
                Value::Json(scratch)
            }
        })
    }

    /// The type of the next value: `id`, or the branch of it that the payload chooses.
    #[inline]
    fn branch(&mut self, id: NodeId) -> Decoded<&'a Node> {
        let node = &self.nodes[id];
        match &node.kind {
            Kind::Union(branches) => Ok(&self.nodes[*self.pick(branches, "union")?]),
            _ => Ok(node),
        }
    }

    #[inline]
    fn pick<'c, T>(&mut self, choices: &'c [T], kind: &str) -> Decoded<&'c T> {
        let index = self.long()?;
        let choice = usize::try_from(index).ok().and_then(|index| choices.get(index));
        choice.ok_or_else(|| {
            DataError::new(format!(
                "the {kind} has no index {index}: its size is {}",
                choices.len()
            ))
        })
    }

    #[inline]
    fn has_item(&mut self, blocks: &mut Blocks) -> Decoded<bool> {
        if blocks.left == 0 {
            // Readers that skip a block trust its size, so they would see another value.
            if blocks.end.take().is_some_and(|end| end != self.rest.len()) {
                return Err(DataError::new("a block does not have the size that it declares"));
            }
            let count = self.long()?;
            if count == 0 {
                return Ok(false);
            }
            if count < 0 {
                let len = self.length()?;
                blocks.end = Some(self.rest.len() - len);
            }
            blocks.left = count.unsigned_abs();
        }
        blocks.left -= 1;
        self.budget.spend(1)?;
        Ok(true)
    }

    #[inline]
    fn long(&mut self) -> Decoded<i64> {
        let mut bits = 0;
        for (index, &byte) in self.rest.iter().enumerate() {
            if index == 9 && byte > 1 {
                return Err(DataError::new("an integer has more than 64 bits"));
            }
            bits |= u64::from(byte & 0x7f) << (7 * index);
            if byte < 0x80 {
                self.rest = &self.rest[index + 1..];
                return Ok(unzigzag(bits));
            }
        }
        Err(truncated())
    }

    #[inline]
    fn int(&mut self) -> Decoded<i64> {
        let before = self.rest.len();
        let value = self.long()?;
        if i32::try_from(value).is_err() || before - self.rest.len() > 5 {
            return Err(DataError::new("an int has more than 32 bits"));
        }
        Ok(value)
    }

    #[inline]
    fn integer(&mut self, node: &Node) -> Decoded<i64> {
        if let Kind::Int = node.kind { self.int() } else { self.long() }
    }

    #[inline]
    fn boolean(&mut self) -> Decoded<bool> {
        match self.array()? {
            [0] => Ok(false),
            [1] => Ok(true),
            [other] => Err(DataError::new(format!("a boolean is 0 or 1, not {other}"))),
        }
    }

    #[inline]
    fn take(&mut self, len: usize) -> Decoded<&'a [u8]> {
        self.rest.split_off(..len).ok_or_else(truncated)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Decoded<[u8; N]> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or_else(truncated)?;
        self.rest = rest;
        Ok(*bytes)
    }

    /// A number of bytes that the rest of the payload has.
    #[inline]
    fn length(&mut self) -> Decoded<usize> {
        let len = self.long()?;
        let left = self.rest.len();
        let fitting = usize::try_from(len).ok().filter(|len| *len <= left);
        fitting.ok_or_else(|| {
            DataError::new(format!("a length is {len}, and the payload has {left} left"))
        })
    }

    #[inline]
    fn bytes(&mut self) -> Decoded<&'a [u8]> {
        let len = self.length()?;
        self.take(len)
    }

    #[inline]
    fn string(&mut self) -> Decoded<&'a str> {
        utf8(self.bytes()?)
    }

    /// A value of `bytes` or `fixed`. Of a decimal, only the significant bytes.
    fn binary(&mut self, node: &Node) -> Decoded<&'a [u8]> {
        let bytes =
            if let Kind::Fixed(size) = node.kind { self.take(size)? } else { self.bytes()? };
        if let Some(Logical::Decimal { .. }) = node.logical {
            decimal::significant(bytes)
        } else {
            Ok(bytes)
        }
    }
}

#[inline]
fn utf8(bytes: &[u8]) -> Decoded<&str> {
    str::from_utf8(bytes).map_err(|_| DataError::new("a string is not UTF-8"))
}

#[inline]
pub(super) fn deeper(depth: usize) -> Decoded<usize> {
    if depth < MAX_DEPTH { Ok(depth + 1) } else { Err(DataError::too_deep()) }
}

#[cold]
fn truncated() -> DataError {
    DataError::new("the payload ends too early")
}
