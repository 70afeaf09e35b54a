//! JSON as a tree that keeps the order of keys and the digits of numbers, which
//! `serde_json::Value` does not. Canonical texts depend on the first, decimals on the second.

use std::borrow::Cow;
use std::fmt;

use crate::limits::MAX_DEPTH;
use crate::scan::{INVALID_ESCAPE, number_end, string_end, unescaped};

/// A level of a schema takes up to four levels of JSON: record, fields, field, union.
const MAX_JSON_DEPTH: usize = 4 * MAX_DEPTH;
/// The most places for values in the arrays and objects of a tree. A place takes up to 56 bytes, but its
/// value may take two in the text.
const MAX_PLACES: usize = 1 << 20;

/// A JSON value that borrows from its text.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Json<'a> {
    Null,
    Bool(bool),
    /// As it is written.
    Number(&'a str),
    String(Cow<'a, str>),
    Array(Vec<Json<'a>>),
    /// In the order of the text, with duplicates.
    Object(Vec<(Cow<'a, str>, Json<'a>)>),
}

/// Where and why a text is not JSON.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SyntaxError {
    line: usize,
    column: usize,
    reason: &'static str,
}

pub(crate) const TOO_DEEP: &str = "nested too deeply";

impl fmt::Display for SyntaxError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invalid JSON at line {}, column {}: {}", self.line, self.column, self.reason)
    }
}

impl From<SyntaxError> for crate::SchemaError {
    fn from(error: SyntaxError) -> Self {
        if error.reason == TOO_DEEP { Self::TooDeep } else { Self::Invalid(error.to_string()) }
    }
}

impl From<SyntaxError> for crate::DataError {
    fn from(error: SyntaxError) -> Self {
        Self::new(error.to_string())
    }
}

impl<'a> Json<'a> {
    /// Parses one value, as RFC 8259 defines it.
    pub(crate) fn parse(text: &'a [u8]) -> Result<Self, SyntaxError> {
        Parser::new(text)?.whole(|parser| parser.value(0))
    }

    /// Also allows `/* */` and `//` comments, as Avro's Java library does in schemas.
    pub(crate) fn parse_with_comments(text: &'a str) -> Result<Self, SyntaxError> {
        Parser { text, at: 0, comments: true, places: 0 }.whole(|parser| parser.value(0))
    }

    /// The last value of `key`, if this is an object. Takes time linear in its size.
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        let Self::Object(entries) = self else { return None };
        entries.iter().rev().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    pub(crate) fn as_str(&self) -> Option<&str> {
        if let Self::String(text) = self { Some(text) } else { None }
    }

    /// For messages: `a string`, `an object`.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "a boolean",
            Self::Number(_) => "a number",
            Self::String(_) => "a string",
            Self::Array(_) => "an array",
            Self::Object(_) => "an object",
        }
    }
}

fn syntax_error(before: &[u8], reason: &'static str) -> SyntaxError {
    let mut lines = before.rsplit(|&byte| byte == b'\n');
    let column = lines.next().map_or(0, <[u8]>::len) + 1;
    SyntaxError { line: lines.count() + 1, column, reason }
}

/// Reads the tokens of a text.
pub(crate) struct Parser<'a> {
    pub(crate) text: &'a str,
    pub(crate) at: usize,
    comments: bool,
    /// The capacity of all arrays and objects so far.
    places: usize,
}

pub(crate) type Parsed<T> = Result<T, &'static str>;

impl<'a> Parser<'a> {
    pub(crate) fn new(text: &'a [u8]) -> Result<Self, SyntaxError> {
        match str::from_utf8(text) {
            Ok(text) => Ok(Self { text, at: 0, comments: false, places: 0 }),
            Err(error) => Err(syntax_error(&text[..error.valid_up_to()], "not UTF-8")),
        }
    }

    /// Reads one value with `read`, and checks that nothing follows it.
    pub(crate) fn whole<T>(
        mut self,
        read: impl FnOnce(&mut Self) -> Parsed<T>,
    ) -> Result<T, SyntaxError> {
        let value = read(&mut self).and_then(|value| match self.peek() {
            None => Ok(value),
            Some(_) => Err("expected the end"),
        });
        value.map_err(|reason| syntax_error(&self.text.as_bytes()[..self.at], reason))
    }

    fn rest(&self) -> &'a [u8] {
        &self.text.as_bytes()[self.at..]
    }

    /// The next byte that is neither white space nor in a comment.
    pub(crate) fn peek(&mut self) -> Option<u8> {
        loop {
            self.at += match self.rest() {
                [b' ' | b'\t' | b'\n' | b'\r', ..] => 1,
                [b'/', b'/', rest @ ..] if self.comments => {
                    2 + rest.iter().take_while(|&&byte| byte != b'\n').count()
                }
                [b'/', b'*', rest @ ..] if self.comments => {
                    match rest.windows(2).position(|pair| pair == b"*/") {
                        Some(len) => len + 4,
                        None => return Some(b'/'),
                    }
                }
                rest => return rest.first().copied(),
            };
        }
    }

    pub(crate) fn take(&mut self, byte: u8) -> bool {
        let found = self.peek() == Some(byte);
        self.at += usize::from(found);
        found
    }

    pub(crate) fn value(&mut self, depth: usize) -> Parsed<Json<'a>> {
        match self.peek() {
            Some(b'[' | b'{') if depth == MAX_JSON_DEPTH => Err(TOO_DEEP),
            Some(b'[') => self.array(depth + 1),
            Some(b'{') => self.object(depth + 1),
            Some(b'"') => self.string().map(Json::String),
            Some(b'-' | b'0'..=b'9') => self.number(),
            Some(b't') => self.word("true", Json::Bool(true)),
            Some(b'f') => self.word("false", Json::Bool(false)),
            _ => self.word("null", Json::Null),
        }
    }

    fn word(&mut self, word: &str, value: Json<'a>) -> Parsed<Json<'a>> {
        if !self.rest().starts_with(word.as_bytes()) {
            return Err("expected a value");
        }
        self.at += word.len();
        Ok(value)
    }

    /// Reads the opening bracket or the comma before a member, or else the `closing` bracket.
    pub(crate) fn has_member(&mut self, closing: u8, is_first: bool) -> Parsed<bool> {
        self.at += usize::from(is_first);
        if self.take(closing) {
            Ok(false)
        } else if !is_first && !self.take(b',') {
            Err(if closing == b'}' { "expected , or }" } else { "expected , or ]" })
        } else if closing == b'}' && self.peek() != Some(b'"') {
            Err("expected a key in double quotes")
        } else {
            Ok(true)
        }
    }

    pub(crate) fn colon(&mut self) -> Parsed<()> {
        if self.take(b':') { Ok(()) } else { Err("expected :") }
    }

    fn array(&mut self, depth: usize) -> Parsed<Json<'a>> {
        let mut items = Vec::new();
        while self.has_member(b']', items.is_empty())? {
            self.reserve(&mut items)?;
            items.push(self.value(depth)?);
        }
        Ok(Json::Array(items))
    }

    fn object(&mut self, depth: usize) -> Parsed<Json<'a>> {
        let mut entries = Vec::new();
        while self.has_member(b'}', entries.is_empty())? {
            let key = self.string()?;
            self.colon()?;
            self.reserve(&mut entries)?;
            entries.push((key, self.value(depth)?));
        }
        Ok(Json::Object(entries))
    }

    /// Makes room for one more value in an array or an object.
    fn reserve<T>(&mut self, values: &mut Vec<T>) -> Parsed<()> {
        if values.len() == values.capacity() {
            let more = values.len().max(4);
            self.places += more;
            if self.places > MAX_PLACES {
                return Err("too many values");
            }
            values.reserve_exact(more);
        }
        Ok(())
    }

    /// The text between the quotes of the next string, and whether it has escapes.
    pub(crate) fn quoted(&mut self) -> Parsed<(&'a str, bool)> {
        let (end, is_escaped) = string_end(self.text.as_bytes(), self.at)?;
        let start = std::mem::replace(&mut self.at, end);
        Ok((&self.text[start + 1..end - 1], is_escaped))
    }

    fn string(&mut self) -> Parsed<Cow<'a, str>> {
        let (written, is_escaped) = self.quoted()?;
        if is_escaped { unescaped(written).ok_or(INVALID_ESCAPE) } else { Ok(written.into()) }
    }

    fn number(&mut self) -> Parsed<Json<'a>> {
        let (start, end) = (self.at, number_end(self.text.as_bytes(), self.at));
        self.at = end.unwrap_or_else(|missing| missing);
        end.map(|end| Json::Number(&self.text[start..end])).map_err(|_| "expected a digit")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tree_with_too_many_values_is_rejected() {
        let parse = |item: &str, count: usize| {
            let text = format!("[{}0]", format!("{item},").repeat(count - 1));
            Json::parse(text.as_bytes()).map(drop).map_err(|error| error.reason)
        };
        assert_eq!(parse("0", MAX_PLACES), Ok(()));
        assert_eq!(parse("0", MAX_PLACES + 1), Err("too many values"));
        assert_eq!(parse(r#"{"a":0}"#, 150_000), Ok(()));
        assert_eq!(parse(r#"[[{"a":0}]]"#, 150_000), Err("too many values"));
    }
}
