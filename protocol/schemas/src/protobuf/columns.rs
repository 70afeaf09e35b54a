//! A message as the columns of a row, and a message for given columns.

use std::collections::{BTreeSet, HashMap, HashSet};

use super::model::{Field, Kind, Model, Shape};
use super::scalar::Scalar;
use super::syntax::{
    self, Assignment, FieldKind, File, Label, Syntax, Value, camel_case, capitalize, is_identifier,
};
use super::well_known::{Logical, WellKnown};
use super::{Parsed, ProtobufSchema, print};
use crate::error::excerpt;
use crate::limits::MAX_DEPTH;
use crate::versions::{Change, FieldChange, FieldName};
use crate::{Column, MessageId, Resolution, SchemaError, Type};

/// The bytes of nested columns that are spelled out. A message can use another one many times, at every
/// level.
const MAX_NESTED_BYTES: usize = 1 << 20;

/// Protobuf keeps the field numbers from 19,000 on for itself.
const MAX_DEFINED_FIELDS: usize = 18_999;

/// `None` for a message that is not an object in JSON.
pub(super) fn columns(model: &Model, message: usize) -> Option<Vec<Column>> {
    let mut expander = Expander { model, path: Vec::new(), bytes_left: MAX_NESTED_BYTES };
    model.messages[message].well_known.is_none().then(|| expander.columns(message))
}

impl ProtobufSchema {
    fn fields(&self, message: MessageId) -> &[Field] {
        self.index_of(message).map_or(&[], |index| &self.model.messages[index].fields)
    }

    fn field_names(&self, message: MessageId) -> BTreeSet<String> {
        self.fields(message).iter().map(|it| it.name.clone()).collect()
    }

    pub(crate) fn other_messages(&self) -> Vec<(String, BTreeSet<String>)> {
        let others = self.model.roots.iter().skip(1).map(|index| MessageId(*index));
        others.filter_map(|it| Some((self.name(it)?.to_owned(), self.field_names(it)))).collect()
    }

    pub(crate) fn twin(&self) -> Option<String> {
        let own = self.field_names(MessageId::FIRST);
        self.other_messages().into_iter().find(|(_, fields)| *fields == own).map(|(name, _)| name)
    }

    pub(crate) fn required(&self, message: MessageId) -> Vec<String> {
        let required = self.fields(message).iter().filter(|it| it.required.is_some());
        required.map(|it| it.name.clone()).collect()
    }

    pub(crate) fn resolve(&self, writer: &Self, message: MessageId) -> Option<Resolution> {
        let same = self.find_message(writer.name(message)?)?;
        let both = [self.fields(same), writer.fields(message)];
        let [own, other] = both.map(|all| all.iter().map(|it| &it.name).collect::<HashSet<_>>());
        let lacking = both[0].iter().filter(|it| !other.contains(&it.name));
        let lacking: HashMap<_, _> = lacking.map(|it| (it.number, &it.name)).collect();
        let spare = both[1].iter().filter(|it| !own.contains(&it.name));
        let renamed =
            spare.filter_map(|it| Some((it.name.clone(), (*lacking.get(&it.number)?).clone())));
        Some(Resolution { renamed: renamed.collect(), ..Resolution::default() })
    }

    pub(crate) fn changes(
        &self,
        writer: &Self,
        message: MessageId,
        is_read: &dyn Fn(&str) -> bool,
    ) -> Option<BTreeSet<FieldChange>> {
        let same = self.find_message(writer.name(message)?)?;
        // The reader's message, the writer's message, and the writer's name of their field.
        let mut left: Vec<(usize, usize, FieldName<'_>)> = vec![(same.0, message.0, ("", ""))];
        let mut found = BTreeSet::new();
        let mut seen = HashSet::new();
        while let Some((own, other, outer)) = left.pop() {
            let (own, other) = (&self.model.messages[own], &writer.model.messages[other]);
            let is_top = outer.1.is_empty();
            let find = |field: &Field| {
                let by_number = own.fields.binary_search_by_key(&field.number, |it| it.number).ok();
                own.by_name.get(&field.name).copied().or(by_number).map(|at| &own.fields[at])
            };
            let known = other.fields.iter().filter(|it| find(it).is_some());
            let known: HashSet<usize> = known.map(|it| it.slot).collect();
            for field in &other.fields {
                let ours = find(field);
                if is_top && !is_read(&ours.unwrap_or(field).name) {
                    continue;
                }
                // The JSON of a map does not name the fields of its entries.
                let name = if other.is_entry { outer } else { (&*other.name, &*field.name) };
                let Some(ours) = ours else {
                    let oneof = field.oneof.and_then(|at| other.oneofs.get(at));
                    if known.contains(&field.slot)
                        || oneof.is_some_and(|it| own.oneofs.contains(it))
                    {
                        found.insert(FieldChange::new(Change::Unmatched, name, ""));
                    }
                    continue;
                };
                if ours.name != field.name {
                    let change = if is_top { Change::Renamed } else { Change::Unmatched };
                    found.insert(FieldChange::new(change, name, ""));
                }
                if let Some(change) = self.type_change(ours.kind, writer, field.kind) {
                    found.insert(FieldChange::new(change, name, writer.kind_name(field.kind)));
                }
                if let (Kind::Message(inner), Kind::Message(theirs)) = (ours.kind, field.kind)
                    && seen.insert(theirs)
                {
                    left.push((inner, theirs, name));
                }
            }
        }
        Some(found)
    }

    /// Any other difference between two types keeps a value, or fails when that value is encoded.
    fn type_change(&self, own: Kind, writer: &Self, other: Kind) -> Option<Change> {
        let bytes = Kind::Scalar(Scalar::Bytes);
        let is_changed = match (own, other) {
            (Kind::Scalar(Scalar::Float), Kind::Scalar(Scalar::Double)) => {
                return Some(Change::Precision);
            }
            (Kind::Message(_), Kind::Message(index)) => {
                let names = [self.kind_name(own), writer.kind_name(other)];
                let [ours, theirs] = names.map(|name| name.rsplit('.').next());
                ours != theirs && !writer.model.messages[index].is_entry
            }
            _ => (own == bytes) != (other == bytes),
        };
        is_changed.then_some(Change::Type)
    }

    fn kind_name(&self, kind: Kind) -> &str {
        match kind {
            Kind::Scalar(scalar) => scalar.name(),
            Kind::Enum(index) => &self.model.enums[index].name,
            Kind::Message(index) => &self.model.messages[index].name,
        }
    }

    pub(crate) fn has_floats(&self) -> bool {
        let mut fields = self.model.messages.iter().flat_map(|it| &it.fields);
        fields.any(|it| it.kind == Kind::Scalar(Scalar::Float))
    }
}

struct Expander<'a> {
    model: &'a Model,
    path: Vec<usize>,
    bytes_left: usize,
}

impl Expander<'_> {
    fn columns(&mut self, message: usize) -> Vec<Column> {
        self.path.push(message);
        let columns = self.model.messages[message].fields.iter().map(|field| Column {
            name: field.name.clone(),
            ty: self.field(field),
            nullable: field.shape == Shape::Optional && field.required.is_none(),
        });
        let columns = columns.collect();
        self.path.pop();
        columns
    }

    fn field(&mut self, field: &Field) -> Type {
        match field.shape {
            Shape::Implicit | Shape::Optional => self.single(field),
            Shape::List { .. } => Type::Array(self.single(field).into()),
            Shape::Map(entry) => Type::Map(self.single(self.model.entry(entry).1).into()),
        }
    }

    fn single(&mut self, field: &Field) -> Type {
        let index = match field.kind {
            Kind::Scalar(scalar) => return scalar_type(scalar),
            Kind::Enum(_) => return Type::Text,
            Kind::Message(index) => index,
        };
        let message = &self.model.messages[index];
        match message.well_known {
            Some(WellKnown::Scalar(Logical::Timestamp)) => Type::Timestamp,
            Some(WellKnown::Scalar(Logical::Duration)) => Type::Text,
            Some(WellKnown::Scalar(Logical::Date)) => Type::Date,
            Some(WellKnown::Scalar(Logical::Time)) => Type::Time,
            Some(WellKnown::Scalar(Logical::Decimal)) => field
                .decimal
                .map_or(Type::Any, |(precision, scale)| Type::Decimal { precision, scale }),
            Some(WellKnown::Wrapper) => match (message.fields[0].shape, message.fields[0].kind) {
                (Shape::Implicit, Kind::Scalar(scalar)) => scalar_type(scalar),
                (Shape::List { .. }, _) => Type::Array(Type::Any.into()),
                (Shape::Map(_), _) => Type::Map(Type::Any.into()),
                _ => Type::Any,
            },
            Some(WellKnown::Value) => Type::Any,
            None if self.bytes_left == 0 || self.path.len() >= MAX_DEPTH / 2 => Type::Any,
            None if self.path.contains(&index) => Type::Any,
            None => {
                let sizes =
                    message.fields.iter().map(|field| size_of::<Column>() + field.name.len());
                self.bytes_left = self.bytes_left.saturating_sub(sizes.sum());
                Type::Record(self.columns(index))
            }
        }
    }
}

fn scalar_type(scalar: Scalar) -> Type {
    match scalar {
        Scalar::Double => Type::Double,
        Scalar::Float => Type::Float,
        Scalar::Int32 | Scalar::Sint32 | Scalar::Sfixed32 => Type::Int,
        Scalar::Int64 | Scalar::Sint64 | Scalar::Sfixed64 | Scalar::Uint32 | Scalar::Fixed32 => {
            Type::Long
        }
        Scalar::Uint64 | Scalar::Fixed64 => Type::Decimal { precision: 20, scale: 0 },
        Scalar::Bool => Type::Boolean,
        Scalar::String => Type::Text,
        Scalar::Bytes => Type::Bytes,
    }
}

/// A proto3 file with one message, whose fields are numbered in the order of the columns.
///
/// Protobuf has no null for a list or a map, nor inside of them: the first becomes empty, the second is
/// rejected.
pub(crate) fn define(name: &str, columns: &[Column]) -> Parsed<String> {
    let mut imports = BTreeSet::new();
    let mut file = File { syntax: Some(Syntax::Proto3), ..File::default() };
    file.scope.messages.push(message(name, columns, &mut imports, 1)?);
    file.imports = imports.into_iter().map(str::to_owned).collect();
    Ok(ProtobufSchema::parse(&print::file(&file)?, &[])?.text)
}

type Imports = BTreeSet<&'static str>;

fn message(
    name: &str,
    columns: &[Column],
    imports: &mut Imports,
    depth: usize,
) -> Parsed<syntax::Message> {
    if depth > MAX_DEPTH {
        return Err(SchemaError::TooDeep);
    }
    if columns.len() > MAX_DEFINED_FIELDS {
        return Err(SchemaError::TooLarge);
    }
    let mut names = [name].into_iter().chain(columns.iter().map(|column| column.name.as_str()));
    if let Some(name) = names.find(|name| !is_identifier(name)) {
        return Err(SchemaError::invalid(format!(
            "\"{}\" cannot be a name in Protobuf; use letters, digits and underscores",
            excerpt(name)
        )));
    }
    let mut result = syntax::Message { name: name.to_owned(), ..syntax::Message::default() };
    let mut json_names = HashSet::new();
    for (number, column) in (1..).zip(columns) {
        let type_name = capitalize(&camel_case(&column.name));
        if !json_names.insert(type_name.clone()) {
            return Err(SchemaError::invalid(format!(
                "Protobuf cannot distinguish \"{}\" from an earlier name; rename one of them",
                excerpt(&column.name)
            )));
        }
        let ty = match &column.ty {
            Type::Array(item) | Type::Map(item) => item,
            other => other,
        };
        let item = if let Type::Record(columns) = ty {
            let name = format!("{}Record", type_name.trim_start_matches(char::is_numeric));
            result.scope.messages.push(message(&name, columns, imports, depth + 1)?);
            name
        } else {
            let (name, file) = predefined(ty);
            imports.extend(file);
            name.to_owned()
        };
        let mut options = Vec::new();
        if let Type::Decimal { precision, scale } = ty {
            imports.insert("confluent/meta.proto");
            options.push(decimal_option(*precision, *scale));
        }
        let is_optional = column.nullable && Scalar::named(&item).is_some();
        let (label, kind) = match column.ty {
            Type::Map(_) => (None, FieldKind::Map { key: "string".to_owned(), value: item }),
            Type::Array(_) => (Some(Label::Repeated), FieldKind::Named(item)),
            _ => (is_optional.then_some(Label::Optional), FieldKind::Named(item)),
        };
        result.fields.push(syntax::Field {
            label,
            kind,
            name: column.name.clone(),
            number,
            options,
        });
    }
    Ok(result)
}

/// The type for a single value, and the file that has it.
fn predefined(ty: &Type) -> (&'static str, Option<&'static str>) {
    match ty {
        Type::Boolean => ("bool", None),
        Type::Int => ("int32", None),
        Type::Long => ("int64", None),
        Type::Float => ("float", None),
        Type::Double => ("double", None),
        Type::Text => ("string", None),
        Type::Bytes => ("bytes", None),
        Type::Decimal { .. } => ("confluent.type.Decimal", Some("confluent/type/decimal.proto")),
        Type::Date => ("google.type.Date", Some("google/type/date.proto")),
        Type::Time => ("google.type.TimeOfDay", Some("google/type/timeofday.proto")),
        Type::Timestamp => ("google.protobuf.Timestamp", Some("google/protobuf/timestamp.proto")),
        Type::Array(_) | Type::Map(_) | Type::Record(_) | Type::Any => {
            ("google.protobuf.Value", Some("google/protobuf/struct.proto"))
        }
    }
}

/// As Kafka Connect's converter writes and reads it.
fn decimal_option(precision: u32, scale: u32) -> Assignment {
    let parameter = |key: &str, value: u32| {
        let entries = [("value", value.to_string()), ("key", key.to_owned())];
        Value::Map(entries.map(|(name, text)| (name.to_owned(), Value::Text(text))).into())
    };
    let parameters =
        Value::List(vec![parameter("precision", precision), parameter("scale", scale)]);
    let value = Value::Map(vec![("params".to_owned(), parameters)]);
    Assignment { custom: true, ..Assignment::standard("confluent.field_meta", value) }
}
