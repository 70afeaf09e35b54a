//! From the text of a `.proto` file to its syntax tree, in linear time and with bounded recursion.
//!
//! The grammar is that of proto2 and proto3. Like Confluent's registry, the parser does not interpret
//! options, so a file needs no definition of the custom options that it uses.

use super::Parsed;
use super::syntax::{
    Assignment, Constant, Enum, Extend, Extensions, Field, FieldKind, File, Label,
    MAX_FIELD_NUMBER, Message, Method, Oneof, Range, Scope, Service, Syntax, Value, group_by_key,
    integer, is_identifier,
};
use crate::SchemaError;
use crate::error::excerpt;
use crate::limits::MAX_DEPTH;

pub(super) fn file(text: &str) -> Parsed<File> {
    let mut parser = Parser::new(text.strip_prefix('\u{feff}').unwrap_or(text));
    let mut file = File::default();
    while parser.peek().is_some() {
        if !parser.eat(b';') {
            parser.file_statement(&mut file)?;
        }
    }
    file.has_extended_groups = parser.has_extended_groups;
    Ok(file)
}

/// The characters that the inside of a string literal stands for.
pub(super) fn unescape(escaped: &str) -> Parsed<String> {
    Parser::new(&format!("\"{escaped}\"")).string()
}

struct Parser<'a> {
    text: &'a str,
    /// Always at the boundary of a character.
    at: usize,
    depth: usize,
    proto3: bool,
    has_extended_groups: bool,
}

/// Where a field is declared, which decides about its label.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    Message,
    Oneof,
    Extend,
}

impl<'a> Parser<'a> {
    fn new(text: &'a str) -> Self {
        Self { text, at: 0, depth: 0, proto3: false, has_extended_groups: false }
    }

    fn file_statement(&mut self, file: &mut File) -> Parsed<()> {
        if self.scope_statement(&mut file.scope)? {
            return Ok(());
        }
        if self.keyword("syntax") {
            self.expect(b'=')?;
            let syntax = Syntax::named(&self.string()?);
            if syntax.is_none() || file.syntax.is_some() || !file.scope.is_empty() {
                return Err(self.error("the syntax is \"proto2\" or \"proto3\", and comes first"));
            }
            file.syntax = syntax;
            self.proto3 = file.is_proto3();
        } else if self.keyword("edition") {
            return Err(self.error(super::NO_EDITIONS));
        } else if self.keyword("package") {
            let package = self.type_name()?;
            if package.starts_with('.') || !file.package.is_empty() {
                return Err(self.error("a file has one package, without a leading dot"));
            }
            file.package = package;
        } else if self.keyword("import") {
            let list =
                if self.keyword("public") { &mut file.public_imports } else { &mut file.imports };
            self.keyword("weak");
            list.push(self.string()?);
        } else if self.keyword("option") {
            file.options.push(self.assignment()?);
        } else if self.keyword("service") {
            file.services.push(self.service()?);
            return Ok(());
        } else {
            return Err(self.expected("a declaration such as 'message'"));
        }
        self.expect(b';')
    }

    fn scope_statement(&mut self, scope: &mut Scope) -> Parsed<bool> {
        if self.keyword("message") {
            let name = self.identifier()?;
            scope.messages.push(self.message(name)?);
        } else if self.keyword("enum") {
            scope.enums.push(self.enumeration()?);
        } else if self.keyword("extend") {
            let message = self.type_name()?;
            scope.extends.push(Extend { message, fields: self.fields(Place::Extend)? });
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn message(&mut self, name: String) -> Parsed<Message> {
        let mut message = Message { name, ..Message::default() };
        self.open(b'{')?;
        while self.has_statement() {
            if !self.scope_statement(&mut message.scope)? {
                self.message_statement(&mut message)?;
            }
        }
        Ok(message)
    }

    fn message_statement(&mut self, message: &mut Message) -> Parsed<()> {
        if self.keyword("option") {
            message.options.push(self.assignment()?);
        } else if self.keyword("reserved") {
            message.reserved.push(self.ranges(true)?);
        } else if self.keyword("extensions") {
            let ranges = self.ranges(false)?;
            message.extensions.push(Extensions { ranges, options: self.bracketed_options()? });
        } else if self.keyword("oneof") {
            message.oneofs.push(self.oneof()?);
            return Ok(());
        } else {
            message.fields.push(self.field(Place::Message)?);
            return Ok(());
        }
        self.expect(b';')
    }

    fn oneof(&mut self) -> Parsed<Oneof> {
        let mut oneof = Oneof { name: self.identifier()?, ..Oneof::default() };
        self.open(b'{')?;
        while self.has_statement() {
            if self.keyword("option") {
                oneof.options.push(self.assignment()?);
                self.expect(b';')?;
            } else {
                oneof.fields.push(self.field(Place::Oneof)?);
            }
        }
        Ok(oneof)
    }

    fn fields(&mut self, place: Place) -> Parsed<Vec<Field>> {
        let mut fields = Vec::new();
        self.open(b'{')?;
        while self.has_statement() {
            fields.push(self.field(place)?);
        }
        Ok(fields)
    }

    fn field(&mut self, place: Place) -> Parsed<Field> {
        let label = Label::ALL.into_iter().find(|label| self.keyword(label.name()));
        let type_name = self.type_name()?;
        let is_map = type_name == "map" && self.eat(b'<');
        let mistake = match label {
            Some(_) if is_map => Some("a map has no label"),
            Some(_) if place == Place::Oneof => Some("a field of a oneof has no label"),
            Some(Label::Required) if self.proto3 => Some("proto3 has no required fields"),
            None if is_map && place != Place::Message => Some("a map cannot be declared here"),
            None if !is_map && !self.proto3 && place != Place::Oneof => Some(
                "a field of proto2 needs 'optional', 'required' or 'repeated'; is the line \
                 syntax = \"proto3\"; missing?",
            ),
            _ => None,
        };
        if let Some(mistake) = mistake {
            return Err(self.error(mistake));
        }
        let mut kind = if is_map { self.map()? } else { FieldKind::Named(type_name) };
        let name = self.identifier()?;
        self.expect(b'=')?;
        let number = self.number()?;
        if !(1..=MAX_FIELD_NUMBER).contains(&number) {
            return Err(self.error(&format!("a field's number is from 1 to {MAX_FIELD_NUMBER}")));
        }
        let mut options = self.bracketed_options()?;
        options.sort_by_key(|o| ["default", "json_name"].iter().position(|name| *name == o.name));
        if matches!(&kind, FieldKind::Named(name) if name == "group") {
            kind = self.group(name.clone())?;
        } else {
            self.expect(b';')?;
        }
        Ok(Field { label, kind, name, number, options })
    }

    fn group(&mut self, name: String) -> Parsed<FieldKind> {
        let body = self.message(name)?;
        if body.is_map_entry() {
            return Err(self.error("a group cannot be the entry of a map"));
        }
        self.has_extended_groups |= !(body.reserved.is_empty()
            && body.options.is_empty()
            && body.oneofs.is_empty()
            && body.extensions.is_empty()
            && body.scope.is_empty());
        Ok(FieldKind::Group(Box::new(body)))
    }

    fn map(&mut self) -> Parsed<FieldKind> {
        let key = self.type_name()?;
        self.expect(b',')?;
        let value = self.type_name()?;
        self.expect(b'>')?;
        Ok(FieldKind::Map { key, value })
    }

    fn ranges(&mut self, with_names: bool) -> Parsed<Vec<Range>> {
        let mut ranges = Vec::new();
        while ranges.is_empty() || self.eat(b',') {
            if with_names && matches!(self.peek(), Some(b'"' | b'\'')) {
                ranges.push(Range::Name(self.string()?));
                continue;
            }
            let first = self.number()?;
            let last = match self.keyword("to") {
                true if self.keyword("max") => Some(MAX_FIELD_NUMBER),
                true => Some(self.number()?),
                false => None,
            };
            ranges.push(Range::Numbers(first, last));
        }
        Ok(ranges)
    }

    fn enumeration(&mut self) -> Parsed<Enum> {
        let mut result = Enum { name: self.identifier()?, ..Enum::default() };
        self.open(b'{')?;
        while self.has_statement() {
            let name = self.identifier()?;
            if self.eat(b'=') {
                let number = self.number()?;
                result.constants.push(Constant {
                    name,
                    number,
                    options: self.bracketed_options()?,
                });
            } else if name == "option" {
                result.options.push(self.assignment()?);
            } else if name == "reserved" {
                result.reserved.push(self.ranges(true)?);
            } else {
                return Err(self.expected("'='"));
            }
            self.expect(b';')?;
        }
        Ok(result)
    }

    fn service(&mut self) -> Parsed<Service> {
        let mut service = Service { name: self.identifier()?, ..Service::default() };
        self.open(b'{')?;
        while self.has_statement() {
            if self.keyword("rpc") {
                service.methods.push(self.method()?);
            } else {
                service.options.push(self.option_statement()?);
            }
        }
        Ok(service)
    }

    fn method(&mut self) -> Parsed<Method> {
        let name = self.identifier()?;
        let request = self.method_message()?;
        if !self.keyword("returns") {
            return Err(self.expected("'returns'"));
        }
        let messages = [request, self.method_message()?];
        let mut options = Vec::new();
        if !self.eat(b';') {
            self.open(b'{')?;
            while self.has_statement() {
                options.push(self.option_statement()?);
            }
        }
        Ok(Method { name, messages, options })
    }

    fn method_message(&mut self) -> Parsed<(String, bool)> {
        self.expect(b'(')?;
        let is_stream = self.keyword("stream");
        let name = self.type_name()?;
        self.expect(b')')?;
        Ok((name, is_stream))
    }

    fn option_statement(&mut self) -> Parsed<Assignment> {
        if !self.keyword("option") {
            return Err(self.expected("'option'"));
        }
        let option = self.assignment()?;
        self.expect(b';')?;
        Ok(option)
    }

    fn bracketed_options(&mut self) -> Parsed<Vec<Assignment>> {
        let mut options = Vec::new();
        if self.eat(b'[') {
            while !self.eat(b']') {
                options.push(self.assignment()?);
                if self.peek() != Some(b']') {
                    self.expect(b',')?;
                }
            }
        }
        Ok(options)
    }

    fn assignment(&mut self) -> Parsed<Assignment> {
        let custom = self.eat(b'(');
        let name = self.type_name_until(custom.then_some(b')'))?;
        let mut path = Vec::new();
        while self.peek() == Some(b'.') {
            let steps = self.word();
            let before_extension = steps.ends_with('.') && self.eat(b'(');
            let steps = if before_extension { &steps[..steps.len() - 1] } else { steps };
            for step in steps.split('.').skip(1) {
                if !is_identifier(step) {
                    return Err(self.expected("the name of a field"));
                }
                path.push(step.to_owned());
            }
            if before_extension {
                path.push(format!("({})", self.type_name_until(Some(b')'))?));
            }
        }
        self.expect(b'=')?;
        // The normalized text has a map for each step of the path.
        self.depth += path.len();
        self.check_depth()?;
        let value = self.value()?;
        self.depth -= path.len();
        Ok(Assignment { name, custom, path, value })
    }

    /// A value in the text format.
    fn value(&mut self) -> Parsed<Value> {
        match self.peek() {
            Some(b'"' | b'\'') => self.string().map(Value::Text),
            Some(b'{') => self.map_value(b'{', b'}'),
            Some(b'<') => self.map_value(b'<', b'>'),
            Some(b'[') => {
                let mut items = Vec::new();
                self.open(b'[')?;
                while !self.close(b']') {
                    items.push(self.value()?);
                    self.eat(b',');
                }
                Ok(Value::List(items))
            }
            _ => match self.word() {
                "" => Err(self.expected("a value")),
                word => Ok(Value::Word(word.to_owned())),
            },
        }
    }

    fn map_value(&mut self, open: u8, close: u8) -> Parsed<Value> {
        let mut entries = Vec::new();
        self.open(open)?;
        while !self.close(close) {
            let key = if self.eat(b'[') {
                format!("[{}]", self.type_name_until(Some(b']'))?)
            } else {
                self.type_name()?
            };
            self.eat(b':');
            entries.push((key, self.value()?));
            let _ = self.eat(b',') || self.eat(b';');
        }
        let merged = group_by_key(entries).into_iter().map(|(key, mut values)| {
            if values.len() == 1 {
                return (key, values.remove(0));
            }
            (key, Value::List(values.into_iter().flat_map(Value::into_items).collect()))
        });
        Ok(Value::Map(merged.collect()))
    }

    /// One string literal, or several in a row. An escaped byte becomes the character with its number.
    fn string(&mut self) -> Parsed<String> {
        let mut result = String::new();
        if !matches!(self.peek(), Some(b'"' | b'\'')) {
            return Err(self.expected("a string"));
        }
        while let Some(quote @ (b'"' | b'\'')) = self.peek() {
            self.at += 1;
            loop {
                match self.character()? {
                    '\\' => result.push(self.escape()?),
                    end if end == char::from(quote) => break,
                    other => result.push(other),
                }
            }
        }
        Ok(result)
    }

    fn escape(&mut self) -> Parsed<char> {
        let (radix, length_max) = match self.character()? {
            'x' | 'X' => (16, 2),
            'u' => (16, 4),
            'U' => (16, 8),
            '0'..='7' => {
                self.at -= 1;
                (8, 3)
            }
            letter => {
                let known = super::print::ESCAPES.iter().find(|(_, name)| *name == letter);
                return Ok(known.map_or(letter, |(character, _)| *character));
            }
        };
        let rest = self.rest();
        let length = rest.chars().take(length_max).take_while(|c| c.is_digit(radix)).count();
        self.at += length;
        let code = u32::from_str_radix(&rest[..length], radix).ok();
        code.and_then(char::from_u32).ok_or_else(|| self.error("invalid escape in a string"))
    }

    fn character(&mut self) -> Parsed<char> {
        let next = self.rest().chars().next().ok_or_else(|| self.error("a string has no end"))?;
        self.at += next.len_utf8();
        Ok(next)
    }

    fn number(&mut self) -> Parsed<i32> {
        let start = self.at;
        integer(self.word()).and_then(|number| number.try_into().ok()).ok_or_else(|| {
            self.at = start;
            self.expected("an integer of 32 bits")
        })
    }

    fn identifier(&mut self) -> Parsed<String> {
        if !is_identifier(self.next_word()) {
            return Err(self.expected("a name"));
        }
        Ok(self.word().to_owned())
    }

    /// Names with dots between them, and perhaps one in front.
    fn type_name(&mut self) -> Parsed<String> {
        let start = self.at;
        let mut name = self.word().to_owned();
        while self.peek() == Some(b'.') || (name.ends_with('.') && !self.next_word().is_empty()) {
            name.push_str(self.word());
        }
        if !name.strip_prefix('.').unwrap_or(&name).split('.').all(is_identifier) {
            self.at = start;
            return Err(self.expected("a name"));
        }
        Ok(name)
    }

    fn type_name_until(&mut self, end: Option<u8>) -> Parsed<String> {
        let name = self.type_name()?;
        end.map_or(Ok(()), |end| self.expect(end))?;
        Ok(name)
    }

    fn keyword(&mut self, keyword: &str) -> bool {
        let found = self.next_word() == keyword;
        if found {
            self.at += keyword.len();
        }
        found
    }

    fn word(&mut self) -> &'a str {
        let word = self.next_word();
        self.at += word.len();
        word
    }

    /// The name or number that comes next, or nothing.
    fn next_word(&mut self) -> &'a str {
        self.peek();
        let rest = self.rest();
        let in_word = |byte: &u8| byte.is_ascii_alphanumeric() || b"_.-+".contains(byte);
        &rest[..rest.bytes().take_while(in_word).count()]
    }

    /// Whether the block continues. Steps over empty statements, and over the end of the block.
    fn has_statement(&mut self) -> bool {
        while self.eat(b';') {}
        !self.close(b'}')
    }

    fn open(&mut self, bracket: u8) -> Parsed<()> {
        self.expect(bracket)?;
        self.depth += 1;
        self.check_depth()
    }

    fn check_depth(&self) -> Parsed<()> {
        if self.depth > MAX_DEPTH { Err(SchemaError::TooDeep) } else { Ok(()) }
    }

    fn close(&mut self, bracket: u8) -> bool {
        let found = self.eat(bracket);
        self.depth -= usize::from(found);
        found
    }

    fn expect(&mut self, byte: u8) -> Parsed<()> {
        if self.eat(byte) { Ok(()) } else { Err(self.expected(&format!("'{}'", char::from(byte)))) }
    }

    fn eat(&mut self, byte: u8) -> bool {
        let found = self.peek() == Some(byte);
        self.at += usize::from(found);
        found
    }

    /// The next byte after spaces and comments. A comment without an end is left for the caller to reject.
    fn peek(&mut self) -> Option<u8> {
        loop {
            let rest = self.rest();
            self.at += match rest.as_bytes() {
                [space, ..] if space.is_ascii_whitespace() => 1,
                [b'/', b'/', ..] => rest.find('\n').unwrap_or(rest.len()),
                [b'/', b'*', ..] => match rest[2..].find("*/") {
                    Some(length) => length + 4,
                    None => return Some(b'/'),
                },
                other => return other.first().copied(),
            };
        }
    }

    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    fn expected(&mut self, what: &str) -> SchemaError {
        let found = match (self.next_word(), self.rest().chars().next()) {
            (_, None) => "the end of the text".to_owned(),
            ("", Some(character)) => format!("{character:?}"),
            (word, _) => format!("'{}'", excerpt(word)),
        };
        self.error(&format!("expected {what}, found {found}"))
    }

    fn error(&self, problem: &str) -> SchemaError {
        let before = &self.text[..self.at];
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
        SchemaError::invalid(format!("line {line}, column {column}: {problem}"))
    }
}
