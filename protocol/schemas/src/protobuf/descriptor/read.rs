//! From a descriptor to the syntax tree that Confluent's registry makes of it: maps stay spelled out.

use std::collections::HashSet;

use super::{
    CONSTANT_OPTIONS, ENUM_OPTIONS, FIELD_OPTIONS, FILE_OPTIONS, MESSAGE_OPTIONS, METHOD_OPTIONS,
    OptionType, Options, SERVICE_OPTIONS,
};
use crate::SchemaError;
use crate::error::excerpt;
use crate::limits::MAX_DEPTH;
use crate::protobuf::scalar::Scalar;
use crate::protobuf::syntax::{
    Assignment, Constant, Enum, Extend, Extensions, Field, FieldKind, File, Label, Message, Method,
    Oneof, Range, Scope, Service, Syntax, Value, group_by_key, is_identifier,
};
use crate::protobuf::wire::{Item, Reader, WireType};
use crate::protobuf::{NO_EDITIONS, Parsed, parse};

pub(in crate::protobuf) fn read(bytes: &[u8]) -> Parsed<File> {
    let raw = Raw::new(bytes)?;
    let syntax = match raw.text(12)? {
        None | Some("") => None,
        Some(name) => Some(Syntax::named(name).ok_or_else(|| SchemaError::invalid(NO_EDITIONS))?),
    };
    let mut file = File { syntax, options: raw.options(8, FILE_OPTIONS)?, ..File::default() };
    if raw.text(2)?.is_some_and(|package| !package.is_empty()) {
        file.package = raw.name(2)?;
    }
    let public: HashSet<_> = raw.integers(10)?.into_iter().collect();
    for (index, name) in (0..).zip(raw.texts(3)?) {
        let list =
            if public.contains(&index) { &mut file.public_imports } else { &mut file.imports };
        list.push(name.to_owned());
    }
    file.scope = scope(&raw, [4, 5, 7], file.is_proto3(), 0)?;
    file.services = raw.each(6, service)?;
    Ok(file)
}

fn scope(raw: &Raw<'_>, numbers: [u32; 3], proto3: bool, depth: usize) -> Parsed<Scope> {
    if depth > MAX_DEPTH {
        return Err(SchemaError::TooDeep);
    }
    let [messages, enums, extensions] = numbers;
    let extensions = raw.each(extensions, |raw| Ok((raw.name(2)?, field(raw, proto3)?)))?;
    let extends = group_by_key(extensions).into_iter();
    Ok(Scope {
        messages: raw.each(messages, |raw| message(raw, proto3, depth + 1))?,
        enums: raw.each(enums, enumeration)?,
        extends: extends.map(|(message, fields)| Extend { message, fields }).collect(),
    })
}

fn message(raw: &Raw<'_>, proto3: bool, depth: usize) -> Parsed<Message> {
    let mut oneofs = raw.each(8, |raw| Ok(Oneof { name: raw.name(1)?, ..Oneof::default() }))?;
    let mut fields = Vec::new();
    // An optional field of proto3 has a oneof of its own, which a text does not show.
    let oneof_of = |raw: &Raw<'_>| raw.integer(9).filter(|_| !raw.flag(17));
    for (field, oneof) in raw.each(2, |raw| Ok((field(raw, proto3)?, oneof_of(raw))))? {
        match oneof.map(|index| oneofs.get_mut(index as usize)) {
            None => fields.push(field),
            Some(Some(oneof)) => oneof.fields.push(Field { label: None, ..field }),
            Some(None) => return Err(broken("a field is in an unknown oneof")),
        }
    }
    oneofs.retain(|oneof| !oneof.fields.is_empty());
    let extensions = |raw: &Raw<'_>| Ok(Extensions { ranges: range(raw, 1), options: Vec::new() });
    Ok(Message {
        name: raw.name(1)?,
        reserved: reserved(raw, [9, 10], 1)?,
        options: raw.options(7, MESSAGE_OPTIONS)?,
        fields,
        oneofs,
        extensions: raw.each(5, extensions)?,
        scope: scope(raw, [3, 4, 6], proto3, depth)?,
        implied: false,
    })
}

fn field(raw: &Raw<'_>, proto3: bool) -> Parsed<Field> {
    let scalar = Scalar::ALL.iter().find(|(scalar, _)| Some(*scalar as i32) == raw.integer(5));
    let type_name = match scalar {
        Some((_, name)) => (*name).to_owned(),
        None => raw.name(6)?,
    };
    let label = Label::ALL.into_iter().find(|label| Some(*label as i32) == raw.integer(4));
    let label = label.unwrap_or(Label::Optional);
    let mut options = raw.options(8, FIELD_OPTIONS)?;
    if let Some(default) = raw.text(7)?.filter(|_| !proto3) {
        let is_word = |byte: u8| byte.is_ascii_alphanumeric() || b"_.+-".contains(&byte);
        let value = match type_name.as_str() {
            "string" => Value::Text(default.to_owned()),
            "bytes" => Value::Text(parse::unescape(default)?),
            _ if default.bytes().all(is_word) => Value::Word(default.to_owned()),
            _ => return Err(broken("a default is not a value")),
        };
        options.push(Assignment::standard("default", value));
    }
    if let Some(name) = raw.text(10)? {
        options.push(Assignment::standard("json_name", Value::Text(name.to_owned())));
    }
    Ok(Field {
        label: (!proto3 || label == Label::Repeated || raw.flag(17)).then_some(label),
        kind: FieldKind::Named(type_name),
        name: raw.name(1)?,
        number: raw.integer(3).unwrap_or(0),
        options,
    })
}

fn enumeration(raw: &Raw<'_>) -> Parsed<Enum> {
    let constants = raw.each(2, |raw| {
        let number = raw.integer(2).unwrap_or(0);
        let options = raw.options(3, CONSTANT_OPTIONS)?;
        Ok(Constant { name: raw.name(1)?, number, options })
    })?;
    let reserved = reserved(raw, [4, 5], 0)?;
    let options = raw.options(3, ENUM_OPTIONS)?;
    Ok(Enum { name: raw.name(1)?, reserved, options, constants })
}

fn service(raw: &Raw<'_>) -> Parsed<Service> {
    let methods = raw.each(2, |raw| {
        let messages = [(raw.name(2)?, raw.flag(5)), (raw.name(3)?, raw.flag(6))];
        Ok(Method { name: raw.name(1)?, messages, options: raw.options(4, METHOD_OPTIONS)? })
    })?;
    Ok(Service { name: raw.name(1)?, options: raw.options(3, SERVICE_OPTIONS)?, methods })
}

fn reserved(raw: &Raw<'_>, [ranges, names]: [u32; 2], excess: i32) -> Parsed<Vec<Vec<Range>>> {
    let mut statements = raw.each(ranges, |raw| Ok(range(raw, excess)))?;
    statements.extend(raw.texts(names)?.into_iter().map(|name| vec![Range::Name(name.into())]));
    Ok(statements)
}

/// `excess` is how far the end lies behind the last number: 1 in messages, 0 in enums.
fn range(raw: &Raw<'_>, excess: i32) -> Vec<Range> {
    let first = raw.integer(1).unwrap_or(0);
    let last = raw.integer(2).unwrap_or(0).saturating_sub(excess);
    vec![Range::Numbers(first, (last != first).then_some(last))]
}

fn broken(reason: &str) -> SchemaError {
    SchemaError::invalid(format!("neither a .proto file nor a descriptor in base64: {reason}"))
}

/// The items of one message of a descriptor.
struct Raw<'a> {
    data: &'a [u8],
    items: Vec<Item>,
}

impl<'a> Raw<'a> {
    fn new(data: &'a [u8]) -> Parsed<Self> {
        let mut reader = Reader::new(data);
        let mut items = Vec::new();
        while !reader.is_done() {
            items.push(reader.item().map_err(|error| broken(error.reason()))?);
        }
        Ok(Self { data, items })
    }

    fn all(&self, number: u32, wire_type: WireType) -> impl Iterator<Item = &Item> {
        self.items.iter().filter(move |item| item.number == number && item.wire_type == wire_type)
    }

    fn each<T>(&self, number: u32, read: impl Fn(&Raw<'a>) -> Parsed<T>) -> Parsed<Vec<T>> {
        let items = self.all(number, WireType::Bytes);
        items.map(|item| read(&Raw::new(item.bytes(self.data))?)).collect()
    }

    fn integer(&self, number: u32) -> Option<i32> {
        self.all(number, WireType::Varint).last().map(|item| item.bits as i32)
    }

    /// Packed or not.
    fn integers(&self, number: u32) -> Parsed<Vec<u64>> {
        let mut integers: Vec<_> =
            self.all(number, WireType::Varint).map(|item| item.bits).collect();
        for item in self.all(number, WireType::Bytes) {
            let mut packed = item.reader(self.data);
            while !packed.is_done() {
                integers.push(packed.varint().map_err(|error| broken(error.reason()))?);
            }
        }
        Ok(integers)
    }

    fn flag(&self, number: u32) -> bool {
        self.integer(number).is_some_and(|value| value != 0)
    }

    fn texts(&self, number: u32) -> Parsed<Vec<&'a str>> {
        let texts = self.all(number, WireType::Bytes).map(|i| str::from_utf8(i.bytes(self.data)));
        texts.collect::<Result<_, _>>().map_err(|_| broken("a text is not UTF-8"))
    }

    fn text(&self, number: u32) -> Parsed<Option<&'a str>> {
        Ok(self.texts(number)?.pop())
    }

    /// Identifiers and dots, so that it stays one word in a text.
    fn name(&self, number: u32) -> Parsed<String> {
        let name = self.text(number)?.unwrap_or_default();
        if !name.strip_prefix('.').unwrap_or(name).split('.').all(is_identifier) {
            return Err(broken(&format!("\"{}\" is not a name", excerpt(name))));
        }
        Ok(name.to_owned())
    }

    fn options(&self, number: u32, table: Options) -> Parsed<Vec<Assignment>> {
        let entries = self.each(number, |raw| raw.entries(table))?.into_iter().flatten();
        let filled = entries.filter(|(_, value)| *value != Value::Map(Vec::new()));
        let assignments = filled.flat_map(|(name, value)| {
            let custom = name.contains('.');
            let assign = move |value| Assignment { custom, ..Assignment::standard(&name, value) };
            value.into_items().into_iter().map(assign)
        });
        Ok(assignments.collect())
    }

    fn entries(&self, table: Options) -> Parsed<Vec<(String, Value)>> {
        let mut entries = Vec::new();
        for &(name, number, option_type) in table {
            let mut values = self.values(number, option_type)?;
            let value = match option_type {
                OptionType::Repeated(_) if !values.is_empty() => Some(Value::List(values)),
                _ => values.pop(),
            };
            entries.extend(value.map(|value| (name.to_owned(), value)));
        }
        // Confluent's text has the value first in these two parameters.
        if let [(key, Value::Text(text)), _] = &entries[..]
            && key == "key"
            && matches!(text.as_str(), "precision" | "scale")
        {
            entries.reverse();
        }
        Ok(entries)
    }

    fn values(&self, number: u32, option_type: OptionType) -> Parsed<Vec<Value>> {
        Ok(match option_type {
            OptionType::Repeated(item) => self.values(number, *item)?,
            OptionType::Message(table) => {
                self.each(number, |raw| raw.entries(table).map(Value::Map))?
            }
            OptionType::Text => {
                self.texts(number)?.into_iter().map(|t| Value::Text(t.into())).collect()
            }
            OptionType::Flag => self
                .integers(number)?
                .into_iter()
                .map(|n| Value::Word((n != 0).to_string()))
                .collect(),
            OptionType::Constant(names) => {
                let known =
                    self.integers(number)?.into_iter().filter_map(|n| names.get(n as usize));
                known
                    .filter(|name| !name.is_empty())
                    .map(|name| Value::Word((*name).into()))
                    .collect()
            }
        })
    }
}
