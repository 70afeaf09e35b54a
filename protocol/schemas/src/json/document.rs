//! A JSON text with an index of its values.
//!
//! Unlike [`Json`], it finds a member in logarithmic time, owns its text, and allocates nothing when it is
//! read again.

use std::cmp::Ordering;
use std::ops::Range;

use super::number::Number;
use crate::DataError;
use crate::scan::{INVALID_ESCAPE, unescape};
use crate::tree::{Json, Parsed, Parser, SyntaxError, TOO_DEEP};

/// Bounds the memory of the index. Names count as values.
const MAX_VALUES: usize = 1 << 22;
/// Twice this fits into the positions of a token.
const MAX_TEXT_BYTES: usize = 1 << 30;
/// As in Jackson, which Confluent's registry and serializers use.
const MAX_NUMBER_BYTES: usize = 1000;

#[derive(Debug, Default)]
pub(super) struct Document {
    /// The text, followed by the strings that have escapes, without them.
    text: String,
    /// In the order in which they begin.
    tokens: Vec<Token>,
    /// Those of one array in their order; those of one object by name, each name once.
    children: Vec<Child>,
    /// The children of the arrays and objects that have not ended yet.
    open: Vec<Child>,
    /// A value whose name occurs again in its object.
    duplicate: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

#[derive(Debug)]
struct Token {
    kind: Kind,
    text: Range<u32>,
    children: Range<u32>,
}

/// Indexes of tokens. A repeated name has its first position and its last value. An item has no name.
#[derive(Debug, Clone, Copy)]
struct Child {
    name: u32,
    value: u32,
}

impl Document {
    /// Its memory without the text.
    pub(super) fn index_bytes(&self) -> usize {
        let children = self.children.capacity() + self.open.capacity();
        self.tokens.capacity() * size_of::<Token>() + children * size_of::<Child>()
    }

    /// Replaces the content. After an error there is no [`root`](Self::root).
    pub(super) fn read(&mut self, text: &[u8], max_depth: usize) -> Result<(), SyntaxError> {
        self.text.clear();
        self.tokens.clear();
        self.children.clear();
        self.open.clear();
        self.duplicate = None;
        Parser::new(text)?.whole(|parser| {
            if text.len() > MAX_TEXT_BYTES {
                return Err("too large");
            }
            self.text.push_str(parser.text);
            self.value(parser, max_depth).map(drop)
        })
    }

    pub(super) fn root(&self) -> Element<'_> {
        self.at(0)
    }

    pub(super) fn at(&self, index: u32) -> Element<'_> {
        Element { document: self, index }
    }

    pub(super) fn duplicate(&self) -> Option<Element<'_>> {
        self.duplicate.map(|index| self.at(index))
    }

    fn value(&mut self, parser: &mut Parser<'_>, levels: usize) -> Parsed<u32> {
        let first = parser.peek();
        let start = parser.at;
        let index = self.tokens.len();
        if index == MAX_VALUES {
            return Err("too many values");
        }
        self.tokens.push(Token { kind: Kind::Null, text: 0..0, children: 0..0 });
        let first_child = self.open.len();
        let kind = match first {
            Some(b'[' | b'{') if levels == 0 => return Err(TOO_DEEP),
            Some(b'[') => self.array(parser, levels - 1)?,
            Some(b'{') => self.object(parser, levels - 1)?,
            Some(b'"') => {
                let text = self.string(parser)?;
                self.tokens[index] = Token { kind: Kind::String, text, children: 0..0 };
                return Ok(index as u32);
            }
            _ => match parser.value(0)? {
                Json::Number(digits) if digits.len() > MAX_NUMBER_BYTES => {
                    return Err("a number has too many digits");
                }
                Json::Number(_) => Kind::Number,
                Json::Bool(_) => Kind::Boolean,
                _ => Kind::Null,
            },
        };
        let before = self.children.len() as u32;
        self.children.extend(self.open.drain(first_child..));
        let children = before..self.children.len() as u32;
        self.tokens[index] = Token { kind, text: start as u32..parser.at as u32, children };
        Ok(index as u32)
    }

    fn array(&mut self, parser: &mut Parser<'_>, levels: usize) -> Parsed<Kind> {
        let first = self.open.len();
        while parser.has_member(b']', self.open.len() == first)? {
            let value = self.value(parser, levels)?;
            self.open.push(Child { name: value, value });
        }
        Ok(Kind::Array)
    }

    fn object(&mut self, parser: &mut Parser<'_>, levels: usize) -> Parsed<Kind> {
        let first = self.open.len();
        while parser.has_member(b'}', self.open.len() == first)? {
            let name = self.value(parser, levels)?;
            parser.colon()?;
            let value = self.value(parser, levels)?;
            self.open.push(Child { name, value });
        }
        self.sort_members(first);
        Ok(Kind::Object)
    }

    fn sort_members(&mut self, first: usize) {
        let name = |child: Child| &self.text[widen(&self.tokens[child.name as usize].text)];
        self.open[first..].sort_unstable_by_key(|child| (name(*child), child.name));
        let mut end = first;
        for index in first..self.open.len() {
            let child = self.open[index];
            if end > first && name(self.open[end - 1]) == name(child) {
                self.open[end - 1].value = child.value;
                self.duplicate.get_or_insert(child.value);
            } else {
                self.open[end] = child;
                end += 1;
            }
        }
        self.open.truncate(end);
    }

    fn string(&mut self, parser: &mut Parser<'_>) -> Parsed<Range<u32>> {
        let (quoted, has_escapes) = parser.quoted()?;
        if !has_escapes {
            return Ok((parser.at - quoted.len() - 1) as u32..(parser.at - 1) as u32);
        }
        let start = self.text.len();
        unescape(quoted, |part| self.text.push_str(part)).ok_or(INVALID_ESCAPE)?;
        Ok(start as u32..self.text.len() as u32)
    }
}

fn widen(range: &Range<u32>) -> Range<usize> {
    range.start as usize..range.end as usize
}

/// A value in a [`Document`], or the name of a member.
#[derive(Debug, Clone, Copy)]
pub(super) struct Element<'a> {
    pub(super) document: &'a Document,
    /// Grows with the position in the text.
    pub(super) index: u32,
}

/// A step from an array or an object to one of its values.
#[derive(Clone, Copy)]
pub(super) enum Step<'a> {
    Item(usize),
    Member(&'a str),
}

impl<'a> Element<'a> {
    fn token(self) -> &'a Token {
        &self.document.tokens[self.index as usize]
    }

    fn children(self) -> &'a [Child] {
        &self.document.children[widen(&self.token().children)]
    }

    pub(super) fn kind(self) -> Kind {
        self.token().kind
    }

    /// The content of a string. Of other values, their JSON.
    pub(super) fn text(self) -> &'a str {
        &self.document.text[widen(&self.token().text)]
    }

    pub(super) fn as_str(self) -> Option<&'a str> {
        (self.kind() == Kind::String).then(|| self.text())
    }

    pub(super) fn as_bool(self) -> Option<bool> {
        (self.kind() == Kind::Boolean).then(|| self.text() == "true")
    }

    pub(super) fn as_number(self) -> Option<Number<'a>> {
        (self.kind() == Kind::Number).then(|| Number::new(self.text()))
    }

    /// The number of items or members.
    pub(super) fn len(self) -> usize {
        self.children().len()
    }

    /// The items of an array, or the values of an object.
    pub(super) fn items(self) -> impl Iterator<Item = Self> {
        self.children().iter().map(move |child| self.document.at(child.value))
    }

    /// The item at `position`, if this is an array.
    pub(super) fn item(self, position: usize) -> Option<Self> {
        let child = self.children().get(position).filter(|_| self.kind() == Kind::Array)?;
        Some(self.document.at(child.value))
    }

    /// The names and values of an object, ordered by name.
    pub(super) fn members(self) -> impl Iterator<Item = (Self, Self)> {
        let at = move |index| self.document.at(index);
        let members = if self.kind() == Kind::Object { self.children() } else { &[] };
        members.iter().map(move |child| (at(child.name), at(child.value)))
    }

    /// The value of a member, if this is an object.
    pub(super) fn get(self, name: &str) -> Option<Self> {
        let members = if self.kind() == Kind::Object { self.children() } else { &[] };
        let found = members.binary_search_by(|child| self.document.at(child.name).text().cmp(name));
        Some(self.document.at(members[found.ok()?].value))
    }

    /// A total order in which values are equal as JSON Schema defines it. Adds its steps to `work`.
    pub(super) fn order(self, other: Element<'_>, work: &mut usize) -> Ordering {
        *work += 1;
        let by_size = (self.kind(), self.len()).cmp(&(other.kind(), other.len()));
        if by_size.is_ne() {
            return by_size;
        }
        let (ours, theirs) = (self.text(), other.text());
        match self.kind() {
            Kind::Number => {
                *work += (ours.len() + theirs.len()) / 8;
                Number::new(ours).cmp(&Number::new(theirs))
            }
            Kind::Array | Kind::Object => {
                for (ours, theirs) in self.children().iter().zip(other.children()) {
                    let mut order = |a, b| self.document.at(a).order(other.document.at(b), work);
                    let mut found = Ordering::Equal;
                    if self.kind() == Kind::Object {
                        found = order(ours.name, theirs.name);
                    }
                    found = found.then_with(|| order(ours.value, theirs.value));
                    if found.is_ne() {
                        return found;
                    }
                }
                Ordering::Equal
            }
            Kind::Null | Kind::Boolean | Kind::String => {
                *work += ours.len().min(theirs.len()) / 64;
                ours.cmp(theirs)
            }
        }
    }

    /// The way from the root. The name of a member has the same way as its value.
    pub(super) fn path(self) -> Vec<Step<'a>> {
        let mut steps = Vec::new();
        let mut parent = self.document.root();
        while parent.index < self.index {
            let begin = |child: &Child| child.value - u32::from(parent.kind() == Kind::Object);
            let before =
                parent.children().iter().enumerate().filter(|it| begin(it.1) <= self.index);
            let Some((position, child)) = before.max_by_key(|(_, child)| child.value) else {
                break;
            };
            steps.push(match parent.kind() {
                Kind::Object => Step::Member(self.document.at(child.name).text()),
                _ => Step::Item(position),
            });
            parent = self.document.at(child.value);
        }
        steps
    }

    /// An error at this value.
    #[cold]
    pub(super) fn error(self, reason: impl Into<String>) -> DataError {
        self.path().into_iter().rfold(DataError::new(reason), |error, step| match step {
            Step::Item(index) => error.in_item(index),
            Step::Member(name) => error.in_field(name),
        })
    }

    /// For messages: `a string`, `an object`.
    pub(super) fn kind_name(self) -> &'static str {
        match self.kind() {
            Kind::Null => "null",
            Kind::Boolean => "a boolean",
            Kind::Number => "a number",
            Kind::String => "a string",
            Kind::Array => "an array",
            Kind::Object => "an object",
        }
    }
}
