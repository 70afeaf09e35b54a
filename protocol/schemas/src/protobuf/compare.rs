//! Whether one schema can read another, following the rules of Confluent's registry.
//!
//! Messages are matched by their names without the package, and fields by their numbers. Each pair of
//! messages is compared once, from a queue, so neither recursive nor deep types cost stack or exponential
//! time.

use std::collections::{HashMap, HashSet, VecDeque};

use super::ProtobufSchema;
use super::model::{Field, Kind, Message, Model};
use super::scalar::Scalar;
use super::syntax::Label;
use super::wire::WireType;
use crate::error::excerpt;
use crate::limits::Budget;
use crate::{CompatibilityReport, Difference, SchemaError};

const NEW_NUMBER: &str = "keep the type, or add a field with a new number";

pub(super) fn can_read(
    reader: &ProtobufSchema,
    writer: &ProtobufSchema,
) -> Result<CompatibilityReport, SchemaError> {
    let mut comparison = Comparison {
        reader: &reader.model,
        writer: &writer.model,
        queue: VecDeque::new(),
        seen: HashSet::new(),
        report: CompatibilityReport::default(),
        budget: Budget::for_schemas(),
    };
    if reader.file.package != writer.file.package {
        let [reader, writer] = [reader, writer].map(|schema| excerpt(&schema.file.package));
        let sentence = format!("the reader's package is \"{reader}\", the writer's \"{writer}\"");
        comparison.problem("PACKAGE_CHANGED", &[], sentence, "keep the package");
    }
    comparison.declarations(&reader.model.roots, &writer.model.roots)?;
    while let Some((reader, writer)) = comparison.queue.pop_front() {
        comparison.messages(reader, writer)?;
    }
    Ok(comparison.report)
}

struct Comparison<'a> {
    reader: &'a Model,
    writer: &'a Model,
    /// Pairs of the reader's and the writer's message.
    queue: VecDeque<(usize, usize)>,
    seen: HashSet<(usize, usize)>,
    report: CompatibilityReport,
    budget: Budget,
}

impl Comparison<'_> {
    fn declarations(&mut self, readers: &[usize], writers: &[usize]) -> Result<(), SchemaError> {
        let mut by_name = HashMap::new();
        for &index in readers {
            let name = self.reader.messages[index].local_name();
            self.spend_on(name)?;
            by_name.insert(name, index);
        }
        for &index in writers {
            let message = &self.writer.messages[index];
            self.spend_on(message.local_name())?;
            if let Some(&reader) = by_name.get(message.local_name()) {
                self.enqueue(reader, index);
            } else if !message.is_entry {
                let sentence = "the reader does not have this message of the writer".to_owned();
                let remedy = "keep the message and its name, even if it is no longer used";
                self.problem("MESSAGE_REMOVED", &[message.local_name()], sentence, remedy);
            }
        }
        Ok(())
    }

    fn enqueue(&mut self, reader: usize, writer: usize) {
        if self.seen.insert((reader, writer)) {
            self.queue.push_back((reader, writer));
        }
    }

    fn messages(&mut self, reader: usize, writer: usize) -> Result<(), SchemaError> {
        let (reader, writer) = (&self.reader.messages[reader], &self.writer.messages[writer]);
        let size = |message: &Message| message.fields.len() + message.oneofs.len();
        self.budget.spend(1 + size(reader) + size(writer))?;
        for field in &reader.fields {
            let path = [reader.local_name(), &field.name];
            if let Some(written) = counterpart(writer, field) {
                self.fields(&path, field, written)?;
            } else if field.required.is_some() {
                let sentence = "the reader requires this field, and the writer does not have it";
                self.problem("REQUIRED_FIELD_ADDED", &path, sentence.into(), "make it optional");
            }
        }
        for field in &writer.fields {
            if field.required.is_some() && counterpart(reader, field).is_none() {
                let path = [writer.local_name(), &field.name];
                let sentence = "the writer requires this field, and the reader does not have it";
                self.problem("REQUIRED_FIELD_REMOVED", &path, sentence.into(), "keep the field");
            }
        }
        self.joined_oneofs(reader, writer);
        self.narrowed_oneofs(reader, writer)?;
        self.declarations(&reader.nested, &writer.nested)
    }

    /// A `oneof` of the reader would keep only one of several fields that the writer can set together.
    fn joined_oneofs(&mut self, reader: &Message, writer: &Message) {
        let mut members = vec![Vec::new(); reader.oneofs.len()];
        for field in &reader.fields {
            if let (Some(oneof), Some(written)) = (field.oneof, counterpart(writer, field)) {
                members[oneof].push(written);
            }
        }
        for (name, members) in reader.oneofs.iter().zip(members) {
            let Some(other) = members.iter().find(|field| field.slot != members[0].slot) else {
                continue;
            };
            let kind = match members.iter().filter(|field| field.oneof.is_none()).count() {
                0 | 1 => "FIELD_MOVED_TO_EXISTING_ONEOF",
                _ => "MULTIPLE_FIELDS_MOVED_TO_ONEOF",
            };
            let sentence = format!(
                "the writer can set both {} and {}, and this oneof of the reader keeps only one",
                excerpt(&members[0].name),
                excerpt(&other.name)
            );
            let remedy = "move at most one existing field into a new oneof, and add only new ones";
            self.problem(kind, &[reader.local_name(), name], sentence, remedy);
        }
    }

    /// A `oneof` may be removed as a whole, but one that keeps its name must keep its fields.
    fn narrowed_oneofs(&mut self, reader: &Message, writer: &Message) -> Result<(), SchemaError> {
        reader.oneofs.iter().chain(&writer.oneofs).try_for_each(|name| self.spend_on(name))?;
        let by_name: HashMap<_, usize> = reader.oneofs.iter().zip(0..).collect();
        let namesakes: Vec<_> = writer.oneofs.iter().map(|it| by_name.get(it).copied()).collect();
        for field in &writer.fields {
            if let Some(oneof) = field.oneof
                && let Some(namesake) = namesakes[oneof]
                && counterpart(reader, field).is_none_or(|read| read.oneof != Some(namesake))
            {
                let path = [writer.local_name(), &field.name];
                let sentence = format!(
                    "the reader does not have this field in the oneof {}, and would see it as not set",
                    excerpt(&writer.oneofs[oneof])
                );
                self.problem("ONEOF_FIELD_REMOVED", &path, sentence, "keep the field in its oneof");
            }
        }
        Ok(())
    }

    fn fields(&mut self, path: &[&str], read: &Field, written: &Field) -> Result<(), SchemaError> {
        let (reader, writer) = (Class::of(self.reader, read), Class::of(self.writer, written));
        let change = match (reader, writer) {
            (Class::Map(reader), Class::Map(writer)) => {
                let (reader, writer) = (self.reader.entry(reader), self.writer.entry(writer));
                let keys = self.types(reader.0.kind, writer.0.kind)?;
                keys.or(self.types(reader.1.kind, writer.1.kind)?)
            }
            (Class::Map(_), _) | (_, Class::Map(_)) => Some("FIELD_KIND_CHANGED"),
            _ => self.types(read.kind, written.kind)?,
        };
        if let Some(kind) = change {
            let sentence = format!(
                "field number {} is {} in the reader, and {} in the writer",
                read.number,
                describe(self.reader, read),
                describe(self.writer, written)
            );
            self.problem(kind, path, sentence, NEW_NUMBER);
        } else if let (Class::Number, Some(reader), Some(writer)) =
            (reader, read.label, written.label)
            && reader != writer
        {
            let [reader, writer] = [reader, writer].map(Label::name);
            let sentence =
                format!("this number is {reader} in the reader, and {writer} in the writer");
            let remedy = "keep the label, or add a field with a new number";
            self.problem("FIELD_NUMERIC_LABEL_CHANGED", path, sentence, remedy);
        }
        Ok(())
    }

    /// The kind of the difference, if the types do not fit. Messages that do are compared later.
    fn types(&mut self, reader: Kind, writer: Kind) -> Result<Option<&'static str>, SchemaError> {
        Ok(match (reader, writer) {
            (Kind::Message(reader), Kind::Message(writer)) => {
                let name = self.reader.messages[reader].local_name();
                self.spend_on(name)?;
                if name == self.writer.messages[writer].local_name() {
                    self.enqueue(reader, writer);
                    return Ok(None);
                }
                Some("FIELD_NAMED_TYPE_CHANGED")
            }
            (Kind::Message(_), _) | (_, Kind::Message(_)) => Some("FIELD_KIND_CHANGED"),
            _ => (family(reader) != family(writer)).then_some("FIELD_SCALAR_KIND_CHANGED"),
        })
    }

    fn spend_on(&mut self, name: &str) -> Result<(), SchemaError> {
        Ok(self.budget.spend(1 + name.len() / 32)?)
    }

    fn problem(&mut self, kind: &'static str, path: &[&str], sentence: String, remedy: &str) {
        let path = path.iter().map(|step| excerpt(step)).collect::<Vec<_>>().join(".");
        self.report.add_problem(Difference { kind, path, sentence, remedy: remedy.to_owned() });
    }
}

#[derive(Clone, Copy)]
enum Class {
    Map(usize),
    Number,
    Other,
}

impl Class {
    fn of(model: &Model, field: &Field) -> Self {
        match field.kind {
            Kind::Message(entry) if model.messages[entry].is_entry => Self::Map(entry),
            _ if matches!(field.wire_type, WireType::Bytes | WireType::Group) => Self::Other,
            _ => Self::Number,
        }
    }
}

/// One scalar for all types that have the same encoding.
fn family(kind: Kind) -> Scalar {
    match kind {
        Kind::Scalar(Scalar::Sint32 | Scalar::Sint64) => Scalar::Sint64,
        Kind::Scalar(Scalar::String | Scalar::Bytes) | Kind::Message(_) => Scalar::Bytes,
        Kind::Scalar(Scalar::Fixed32 | Scalar::Sfixed32) => Scalar::Fixed32,
        Kind::Scalar(Scalar::Fixed64 | Scalar::Sfixed64) => Scalar::Fixed64,
        Kind::Scalar(float @ (Scalar::Float | Scalar::Double)) => float,
        Kind::Scalar(_) | Kind::Enum(_) => Scalar::Int64,
    }
}

fn counterpart<'a>(message: &'a Message, field: &Field) -> Option<&'a Field> {
    message.position(field.number).map(|index| &message.fields[index])
}

fn describe(model: &Model, field: &Field) -> String {
    let name = |field: &Field| excerpt(model.type_name(field.kind));
    match Class::of(model, field) {
        Class::Map(entry) => {
            let (key, value) = model.entry(entry);
            format!("map<{}, {}>", name(key), name(value))
        }
        Class::Number | Class::Other => name(field),
    }
}
