//! The canonical text of a file. It aims to equal the text that Confluent's registry stores, because ids and
//! GUIDs depend on it. It has no comments, a fixed order of sections, and two spaces for each level.

use super::Parsed;
use super::syntax::{
    Assignment, Enum, Extend, Field, FieldKind, File, MAX_FIELD_NUMBER, Message, Oneof, Range,
    Scope, Service, Value,
};
use crate::SchemaError;
use crate::limits::MAX_SCHEMA_BYTES;

/// The characters that a string literal escapes, each with the letter after its backslash.
pub(super) const ESCAPES: [(char, char); 10] = [
    ('\x07', 'a'),
    ('\x08', 'b'),
    ('\x0c', 'f'),
    ('\n', 'n'),
    ('\r', 'r'),
    ('\t', 't'),
    ('\x0b', 'v'),
    ('\\', '\\'),
    ('\'', '\''),
    ('"', '"'),
];

/// Fails if the text is too large to be parsed again.
pub(super) fn file(file: &File) -> Parsed<String> {
    let mut printer = Printer::default();
    printer.file(file);
    if printer.text.len() > MAX_SCHEMA_BYTES {
        return Err(SchemaError::TooLarge);
    }
    Ok(printer.text)
}

#[derive(Default)]
struct Printer {
    text: String,
    level: usize,
}

impl Printer {
    fn file(&mut self, file: &File) {
        if let Some(syntax) = file.syntax {
            self.put(&["syntax = \"", syntax.name(), "\";\n"]);
        }
        if !file.package.is_empty() {
            self.put(&["package ", &file.package, ";\n"]);
        }
        self.section(file.all_imports().count());
        for (start, names) in [("import ", &file.imports), ("import public ", &file.public_imports)]
        {
            for name in names {
                self.put(&[start, &literal(name), ";\n"]);
            }
        }
        self.section(file.options.len());
        self.option_statements(&file.options);
        self.types(&file.scope);
        self.extends(&file.scope.extends);
        self.section(file.services.len());
        file.services.iter().for_each(|service| self.service(service));
    }

    fn types(&mut self, scope: &Scope) {
        self.section(scope.messages.len() + scope.enums.len());
        scope.messages.iter().for_each(|message| self.message(message));
        scope.enums.iter().for_each(|enumeration| self.enumeration(enumeration));
    }

    fn message(&mut self, message: &Message) {
        self.put(&["message ", &message.name]);
        self.body(message);
    }

    fn body(&mut self, message: &Message) {
        self.open(&[" {"]);
        self.section(message.reserved.len());
        self.reserved(&message.reserved);
        self.section(message.options.len());
        self.option_statements(&message.options);
        self.fields(&message.fields, false);
        self.section(message.oneofs.len());
        message.oneofs.iter().for_each(|oneof| self.oneof(oneof));
        self.fields(&message.fields, true);
        self.section(message.extensions.len());
        for extensions in &message.extensions {
            self.ranges("extensions ", &extensions.ranges);
            self.end_with_options(&extensions.options);
        }
        self.extends(&message.scope.extends);
        self.types(&message.scope);
        self.close("}\n");
    }

    fn oneof(&mut self, oneof: &Oneof) {
        self.open(&["oneof ", &oneof.name, " {"]);
        self.section(oneof.options.len());
        self.option_statements(&oneof.options);
        self.fields(&oneof.fields, false);
        self.fields(&oneof.fields, true);
        self.close("}\n");
    }

    fn extends(&mut self, extends: &[Extend]) {
        self.section(extends.len());
        for extend in extends {
            self.open(&["extend ", &extend.message, " {"]);
            self.fields(&extend.fields, false);
            self.fields(&extend.fields, true);
            self.close("}\n");
        }
    }

    /// A section with either the groups or the other fields.
    fn fields(&mut self, fields: &[Field], groups: bool) {
        let chosen = fields.iter().filter(|f| matches!(f.kind, FieldKind::Group(_)) == groups);
        self.section(chosen.clone().count());
        for field in chosen {
            if let Some(label) = field.label {
                self.put(&[label.name(), " "]);
            }
            match &field.kind {
                FieldKind::Named(name) | FieldKind::ExpandedGroup(name) => self.put(&[name]),
                FieldKind::Map { key, value } => self.put(&["map<", key, ", ", value, ">"]),
                FieldKind::Group(_) => self.put(&["group"]),
            }
            self.put(&[" ", &field.name, " = ", &field.number.to_string()]);
            if let FieldKind::Group(body) = &field.kind {
                self.body(body);
            } else {
                self.end_with_options(&field.options);
            }
        }
    }

    fn enumeration(&mut self, enumeration: &Enum) {
        let Enum { name, reserved, options, constants } = enumeration;
        self.open(&["enum ", name, " {"]);
        self.section(reserved.len() + options.len() + constants.len());
        self.reserved(reserved);
        self.option_statements(options);
        for constant in constants {
            self.put(&[&constant.name, " = ", &constant.number.to_string()]);
            self.end_with_options(&constant.options);
        }
        self.close("}\n");
    }

    fn service(&mut self, service: &Service) {
        self.open(&["service ", &service.name, " {"]);
        self.section(service.options.len());
        self.option_statements(&service.options);
        self.section(service.methods.len());
        for method in &service.methods {
            self.put(&["rpc ", &method.name]);
            for (start, (name, is_stream)) in [" (", " returns ("].iter().zip(&method.messages) {
                self.put(&[start, if *is_stream { "stream " } else { "" }, name, ")"]);
            }
            if !method.options.is_empty() {
                self.open(&[" {\n"]);
                self.option_statements(&method.options);
                self.close("}");
            }
            self.put(&[";\n"]);
        }
        self.close("}\n");
    }

    fn reserved(&mut self, statements: &[Vec<Range>]) {
        for ranges in statements {
            self.ranges("reserved ", ranges);
            self.put(&[";\n"]);
        }
    }

    fn ranges(&mut self, keyword: &str, ranges: &[Range]) {
        for (i, range) in ranges.iter().enumerate() {
            let text = match range {
                Range::Name(name) => literal(name),
                Range::Numbers(number, None) => number.to_string(),
                Range::Numbers(first, Some(MAX_FIELD_NUMBER..)) => format!("{first} to max"),
                Range::Numbers(first, Some(last)) => format!("{first} to {last}"),
            };
            self.put(&[if i == 0 { keyword } else { ", " }, &text]);
        }
    }

    fn option_statements(&mut self, options: &[Assignment]) {
        for option in options {
            self.put(&["option "]);
            self.assignment(option);
            self.put(&[";\n"]);
        }
    }

    fn end_with_options(&mut self, options: &[Assignment]) {
        if !options.is_empty() {
            self.put(&[" "]);
            self.short_list(options, Self::assignment);
        }
        self.put(&[";\n"]);
    }

    fn assignment(&mut self, option: &Assignment) {
        let (open, close) = if option.custom { ("(", ")") } else { ("", "") };
        self.put(&[open, &option.name, close]);
        option.path.iter().for_each(|step| self.put(&[".", step]));
        self.put(&[" = "]);
        match &option.value {
            Value::List(items) => self.short_list(items, Self::value),
            other => self.value(other),
        }
    }

    fn value(&mut self, value: &Value) {
        match value {
            Value::Text(text) => self.put(&[&literal(text)]),
            Value::Word(word) => self.put(&[word]),
            Value::List(items) => self.lines(["[\n", "]"], items, Self::value),
            Value::Map(entries) => self.lines(["{\n", "}"], entries, |printer, (key, value)| {
                printer.put(&[key, ": "]);
                printer.value(value);
            }),
        }
    }

    /// A list whose only item stays on the line.
    fn short_list<T>(&mut self, items: &[T], print: fn(&mut Self, &T)) {
        let [item] = items else { return self.lines(["[\n", "]"], items, print) };
        self.put(&["["]);
        print(self, item);
        self.put(&["]"]);
    }

    fn lines<T>(&mut self, [open, close]: [&str; 2], items: &[T], print: fn(&mut Self, &T)) {
        self.open(&[open]);
        for (i, item) in items.iter().enumerate() {
            print(self, item);
            self.put(&[if i + 1 < items.len() { ",\n" } else { "\n" }]);
        }
        self.close(close);
    }

    /// Ends the line, or leaves an empty one, before a section that has items.
    fn section(&mut self, items: usize) {
        if items > 0 {
            // An empty line is indented like the first line of its block.
            let level = self.level;
            self.level = level.saturating_sub(1);
            self.put(&["\n"]);
            self.level = level;
        }
    }

    fn open(&mut self, parts: &[&str]) {
        self.put(parts);
        self.level += 1;
    }

    fn close(&mut self, end: &str) {
        self.level -= 1;
        self.put(&[end]);
    }

    fn put(&mut self, parts: &[&str]) {
        if self.text.len() > MAX_SCHEMA_BYTES {
            return;
        }
        if self.text.ends_with('\n') {
            self.text.extend(std::iter::repeat_n("  ", self.level));
        }
        self.text.extend(parts.iter().copied());
    }
}

fn literal(text: &str) -> String {
    let mut literal = String::from('"');
    for character in text.chars() {
        match ESCAPES.iter().find(|(escaped, _)| *escaped == character) {
            Some((_, letter)) => literal.extend(['\\', *letter]),
            None => literal.push(character),
        }
    }
    literal + "\""
}
