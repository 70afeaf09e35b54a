//! JSON as values of SQL. The text is read in place by [`scan`].

use std::ops::Deref;

use vltava_schemas::scan::{self, DEPTH_MAX, next_special};

use super::arena::{Arena, Writer};
use super::decimal::Decimal;
use super::{Failure, Value};

/// A field of an object, or an element of an array.
#[derive(Clone, Copy, Default)]
pub(crate) struct Member<'a>(pub(super) scan::Member<'a>);

impl<'a> Deref for Member<'a> {
    type Target = scan::Member<'a>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<'a> Member<'a> {
    #[inline]
    pub(crate) fn name(self, arena: &'a Arena) -> Result<&'a str, Failure> {
        if self.is_name_escaped {
            unescape(self.written_name, arena)
        } else {
            Ok(self.written_name)
        }
    }

    #[inline]
    pub(crate) fn value(self, arena: &'a Arena) -> Result<Value<'a>, Failure> {
        read(self.json, self.is_escaped, arena)
    }

    /// Writes a comma if one is due, and `"name":`.
    pub(crate) fn write_name(self, out: &mut Writer<'_>) {
        out.separate();
        out.push('"');
        out.push_str(self.written_name);
        out.push_str("\":");
    }
}

/// The members of an array or an object. The text is validated on the way.
#[derive(Clone)]
pub(crate) struct Members<'a>(scan::Members<'a>);

impl<'a> Members<'a> {
    /// `text` starts with its opening bracket.
    pub(crate) fn of(text: &'a str) -> Self {
        Self(scan::Members::of(text))
    }
}

impl<'a> Iterator for Members<'a> {
    type Item = Result<Member<'a>, Failure>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.0.next()?.map(Member).map_err(|_| malformed()))
    }
}

#[cold]
pub(super) fn malformed() -> Failure {
    Failure::new(format_args!(
        "the value is not JSON, or is nested more than {DEPTH_MAX} levels deep"
    ))
}

/// Without the white space that JSON allows around a value.
pub(super) fn trimmed(bytes: &[u8]) -> Result<&str, Failure> {
    let text =
        simdutf8::basic::from_utf8(bytes).map_err(|_| Failure::new("the value is not UTF-8"))?;
    Ok(text.trim_matches([' ', '\n', '\r', '\t']))
}

/// Validates a text, and reads it.
pub(super) fn parse<'a>(text: &'a str, arena: &'a Arena) -> Result<Value<'a>, Failure> {
    if scan::is_valid(text) { value(text, arena) } else { Err(malformed()) }
}

/// Reads valid JSON.
pub(crate) fn value<'a>(json: &'a str, arena: &'a Arena) -> Result<Value<'a>, Failure> {
    read(json, json.starts_with('"') && json.contains('\\'), arena)
}

#[inline]
fn read<'a>(json: &'a str, is_escaped: bool, arena: &'a Arena) -> Result<Value<'a>, Failure> {
    Ok(match json.as_bytes()[0] {
        b'"' if is_escaped => Value::Text(unescape(&json[1..json.len() - 1], arena)?),
        b'"' => Value::Text(&json[1..json.len() - 1]),
        b'[' | b'{' => Value::Json(json),
        b't' => Value::Bool(true),
        b'f' => Value::Bool(false),
        b'n' => Value::Null,
        _ => match json.parse() {
            Ok(integer) => Value::integer(integer),
            Err(_) => Value::Number(Decimal::parse(json).ok_or_else(Failure::overflow)?),
        },
    })
}

/// The text between the quotes of a valid string.
fn unescape<'a>(text: &str, arena: &'a Arena) -> Result<&'a str, Failure> {
    let mut out = arena.row_writer();
    scan::unescape(text, |part| out.push_str(part))
        .ok_or_else(|| Failure::new("a text has half of a surrogate pair"))?;
    out.finish()
}

/// Writes a text as a JSON string.
pub(crate) fn write_string(mut text: &str, out: &mut Writer<'_>) {
    out.push('"');
    loop {
        let (plain, rest) = text.split_at(next_special(text.as_bytes(), 0));
        out.push_str(plain);
        match rest.as_bytes().first() {
            None => break,
            Some(b'"') => out.push_str("\\\""),
            Some(b'\\') => out.push_str("\\\\"),
            Some(0x08) => out.push_str("\\b"),
            Some(0x0c) => out.push_str("\\f"),
            Some(b'\n') => out.push_str("\\n"),
            Some(b'\r') => out.push_str("\\r"),
            Some(b'\t') => out.push_str("\\t"),
            Some(control) => write!(out, "\\u{control:04x}"),
        }
        text = &rest[1..];
    }
    out.push('"');
}
