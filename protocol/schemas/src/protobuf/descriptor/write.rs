//! From a qualified and expanded syntax tree to its descriptor.

use std::collections::HashSet;

use super::{
    CONSTANT_OPTIONS, ENUM_OPTIONS, FIELD_OPTIONS, FILE_OPTIONS, MESSAGE_OPTIONS, METHOD_OPTIONS,
    OptionType, Options, SERVICE_OPTIONS, TYPE_ENUM, TYPE_GROUP, TYPE_MESSAGE,
};
use crate::protobuf::model::{Kind, Model};
use crate::protobuf::normalize::decimal;
use crate::protobuf::syntax::{
    Assignment, Enum, Field, FieldKind, File, Label, MAX_FIELD_NUMBER, Message, Range, Scope,
    Service, Value, option,
};
use crate::protobuf::wire::{WireType, insert_length, put_bytes, put_tag};
use crate::varint::put_varint;

/// The name that Confluent's registry gives every file. Clients replace it in imports.
const FILE_NAME: &str = "default";

pub(in crate::protobuf) fn write(file: &File, model: &Model) -> Vec<u8> {
    let mut writer = Writer { model, proto3: file.is_proto3(), out: Vec::new() };
    writer.text(1, FILE_NAME);
    if !file.package.is_empty() {
        writer.text(2, &file.package);
    }
    let mut seen = HashSet::new();
    let public: HashSet<_> = file.public_imports.iter().collect();
    let imports: Vec<_> = file.all_imports().filter(|name| seen.insert(*name)).collect();
    for name in &imports {
        writer.text(3, name);
    }
    writer.scope(&file.scope, [4, 5, 7]);
    file.services.iter().for_each(|service| writer.nested(6, &|w| w.service(service)));
    writer.options(8, FILE_OPTIONS, &file.options);
    for (index, _) in (0..).zip(imports).filter(|(_, name)| public.contains(name)) {
        writer.integer(10, index);
    }
    if let Some(syntax) = file.syntax {
        writer.text(12, syntax.name());
    }
    writer.out
}

struct Writer<'a> {
    model: &'a Model,
    proto3: bool,
    out: Vec<u8>,
}

impl Writer<'_> {
    fn scope(&mut self, scope: &Scope, [messages, enums, extensions]: [u32; 3]) {
        scope.messages.iter().for_each(|message| self.nested(messages, &|w| w.message(message)));
        scope.enums.iter().for_each(|each| self.nested(enums, &|w| w.enumeration(each)));
        for extend in &scope.extends {
            for field in &extend.fields {
                self.nested(extensions, &|writer| {
                    writer.field(field, None);
                    writer.text(2, &extend.message);
                });
            }
        }
    }

    fn message(&mut self, message: &Message) {
        self.text(1, &message.name);
        let mut oneofs: Vec<_> = message.oneofs.iter().map(|oneof| oneof.name.clone()).collect();
        for (field, mut oneof) in message.all_fields() {
            if self.is_proto3_optional(field) {
                oneof = Some(oneofs.len());
                oneofs.push(format!("_{}", field.name));
            }
            self.nested(2, &|writer| writer.field(field, oneof));
        }
        self.scope(&message.scope, [3, 4, 6]);
        for range in message.extensions.iter().flat_map(|extensions| &extensions.ranges) {
            self.range(range, [5, 0], false);
        }
        self.options(7, MESSAGE_OPTIONS, &message.options);
        for name in &oneofs {
            self.nested(8, &|writer| writer.text(1, name));
        }
        message.reserved.iter().flatten().for_each(|range| self.range(range, [9, 10], false));
    }

    fn is_proto3_optional(&self, field: &Field) -> bool {
        self.proto3 && field.label == Some(Label::Optional)
    }

    fn field(&mut self, field: &Field, oneof: Option<usize>) {
        let kind = self.model.kind_of(field).expect("the model has the type of each field");
        self.text(1, &field.name);
        self.integer(3, field.number.into());
        self.integer(4, field.label.unwrap_or(Label::Optional) as i64);
        let type_number = match kind {
            Kind::Scalar(scalar) => scalar as i64,
            Kind::Enum(_) => TYPE_ENUM,
            Kind::Message(_) if matches!(field.kind, FieldKind::ExpandedGroup(_)) => TYPE_GROUP,
            Kind::Message(_) => TYPE_MESSAGE,
        };
        self.integer(5, type_number);
        let type_name = self.model.type_name(kind);
        if !matches!(kind, Kind::Scalar(_)) {
            self.text(6, &format!(".{type_name}"));
        }
        match (option(&field.options, "default").filter(|_| !self.proto3), type_name) {
            (None, _) => {}
            (Some(default), "string") => self.text(7, default),
            (Some(default), "bytes") => self.text(7, &escape_bytes(default)),
            (Some(default), _) => self.text(7, &decimal(default)),
        }
        self.options(8, FIELD_OPTIONS, &field.options);
        if let Some(index) = oneof {
            self.integer(9, index as i64);
        }
        if let Some(name) = option(&field.options, "json_name") {
            self.text(10, name);
        }
        if self.is_proto3_optional(field) {
            self.integer(17, 1);
        }
    }

    fn enumeration(&mut self, enumeration: &Enum) {
        self.text(1, &enumeration.name);
        for constant in &enumeration.constants {
            self.nested(2, &|writer| {
                writer.text(1, &constant.name);
                writer.integer(2, constant.number.into());
                writer.options(3, CONSTANT_OPTIONS, &constant.options);
            });
        }
        self.options(3, ENUM_OPTIONS, &enumeration.options);
        enumeration.reserved.iter().flatten().for_each(|range| self.range(range, [4, 5], true));
    }

    /// The end of a range is its last number in an enum, and the next one in a message.
    fn range(&mut self, range: &Range, [numbers, names]: [u32; 2], in_enum: bool) {
        match *range {
            Range::Name(ref name) => self.text(names, name),
            Range::Numbers(first, last) => self.nested(numbers, &|writer| {
                let end = match last {
                    Some(MAX_FIELD_NUMBER..) if in_enum => i32::MAX,
                    _ => last.unwrap_or(first).saturating_add((!in_enum).into()),
                };
                writer.integer(1, first.into());
                writer.integer(2, end.into());
            }),
        }
    }

    fn service(&mut self, service: &Service) {
        self.text(1, &service.name);
        for method in &service.methods {
            self.nested(2, &|writer| {
                writer.text(1, &method.name);
                for ((name, is_stream), number) in method.messages.iter().zip([2, 3]) {
                    writer.text(number, name);
                    if *is_stream {
                        writer.integer(number + 3, 1);
                    }
                }
                writer.options(4, METHOD_OPTIONS, &method.options);
            });
        }
        self.options(3, SERVICE_OPTIONS, &service.options);
    }

    fn options(&mut self, number: u32, table: Options, options: &[Assignment]) {
        let mut inner = Writer { out: Vec::new(), ..*self };
        for &(name, number, option_type) in table {
            let is_it =
                |option: &&Assignment| option.name == name && option.custom == name.contains('.');
            let values: Vec<_> =
                options.iter().filter(is_it).map(Assignment::nested_value).collect();
            inner.values(number, option_type, &values.iter().collect::<Vec<_>>());
        }
        if !inner.out.is_empty() {
            put_tag(number, WireType::Bytes, &mut self.out);
            put_bytes(&inner.out, &mut self.out);
        }
    }

    /// All that one field is set to. A value of another type is left out.
    fn values(&mut self, number: u32, option_type: OptionType, values: &[&Value]) {
        let Some(last) = values.last() else { return };
        match (option_type, last.as_str()) {
            (OptionType::Repeated(item_type), _) => {
                for item in values.iter().flat_map(|value| value.items()) {
                    self.values(number, *item_type, &[item]);
                }
            }
            (OptionType::Message(table), _) => self.nested(number, &|writer| {
                for &(name, number, option_type) in table {
                    let parts: Vec<_> = values.iter().filter_map(|value| value.get(name)).collect();
                    writer.values(number, option_type, &parts);
                }
            }),
            (OptionType::Text, Some(text)) => self.text(number, text),
            (OptionType::Flag, Some(word)) => self.integer(number, (word == "true").into()),
            (OptionType::Constant(names), Some(word)) => {
                if let Some(position) = names.iter().position(|name| *name == word) {
                    self.integer(number, position as i64);
                }
            }
            (_, None) => {}
        }
    }

    fn nested(&mut self, number: u32, write: &dyn Fn(&mut Self)) {
        put_tag(number, WireType::Bytes, &mut self.out);
        let start = self.out.len();
        write(self);
        insert_length(start, &mut self.out);
    }

    fn text(&mut self, number: u32, text: &str) {
        put_tag(number, WireType::Bytes, &mut self.out);
        put_bytes(text.as_bytes(), &mut self.out);
    }

    fn integer(&mut self, number: u32, value: i64) {
        put_tag(number, WireType::Varint, &mut self.out);
        put_varint(value as u64, &mut self.out);
    }
}

/// With the escapes of C. Each character stands for the byte with its number.
fn escape_bytes(text: &str) -> String {
    let escape = |character: char| match character {
        ' '..='~' if !"\\\"'".contains(character) => character.to_string(),
        _ => format!("\\{:03o}", character as u8),
    };
    text.chars().map(escape).collect()
}
