//! JSON that is read in place (RFC 8259).
//!
//! One loop validates and splits the text. It neither recurses nor allocates, which the parsers of the
//! libraries do for nested values, and it leaves numbers as their digits.

use vltava_schemas::scan::{self, next_special};

use super::arena::{Arena, Writer};
use super::decimal::Decimal;
use super::{Failure, Value};

/// The deepest nesting of arrays and objects, as for pipelines in Rust.
pub(super) const DEPTH_MAX: u32 = 128;

/// A field of an object, or an element of an array.
#[derive(Clone, Copy, Default)]
pub(crate) struct Member<'a> {
    /// As it is written, without its quotes. Empty for an element.
    written_name: &'a str,
    is_name_escaped: bool,
    /// The value's JSON.
    pub(crate) json: &'a str,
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
        value(self.json, arena)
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
pub(crate) struct Members<'a> {
    text: &'a str,
    /// Behind the last member; 0 at the end.
    at: usize,
    is_object: bool,
}

impl<'a> Members<'a> {
    /// `text` starts with its opening bracket.
    pub(crate) fn of(text: &'a str) -> Self {
        Self { text, at: 1, is_object: text.starts_with('{') }
    }

    /// The next member. At the end `self.at` is 0; otherwise `None` means that the text is not JSON.
    #[inline]
    fn advance(&mut self) -> Option<Member<'a>> {
        let bytes = self.text.as_bytes();
        let mut at = skip_space(bytes, self.at);
        if *bytes.get(at)? == if self.is_object { b'}' } else { b']' } {
            if at + 1 == bytes.len() {
                self.at = 0;
            }
            return None;
        }
        if self.at > 1 {
            at = skip_space(bytes, behind(bytes, at, b',')?);
        }
        let mut member = Member::default();
        if self.is_object {
            let (end, is_escaped) = string_end(bytes, behind(bytes, at, b'"')?)?;
            (member.written_name, member.is_name_escaped) =
                (&self.text[at + 1..end - 1], is_escaped);
            at = skip_space(bytes, behind(bytes, skip_space(bytes, end), b':')?);
        }
        self.at = match bytes.get(at)? {
            b'[' | b'{' => container_end(bytes, at)?,
            _ => scalar_end(bytes, at)?,
        };
        member.json = &self.text[at..self.at];
        Some(member)
    }
}

impl<'a> Iterator for Members<'a> {
    type Item = Result<Member<'a>, Failure>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.at == 0 {
            return None;
        }
        match self.advance() {
            Some(member) => Some(Ok(member)),
            None => (std::mem::take(&mut self.at) != 0).then(|| Err(malformed())),
        }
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
    let text = str::from_utf8(bytes).map_err(|_| Failure::new("the value is not UTF-8"))?;
    Ok(text.trim_matches([' ', '\n', '\r', '\t']))
}

/// Validates a text, and reads it.
pub(super) fn parse<'a>(text: &'a str, arena: &'a Arena) -> Result<Value<'a>, Failure> {
    if text.starts_with(['[', '{']) {
        Members::of(text).try_for_each(|member| member.map(drop))?;
    } else if scalar_end(text.as_bytes(), 0) != Some(text.len()) {
        return Err(malformed());
    }
    value(text, arena)
}

/// Reads valid JSON.
#[inline]
pub(crate) fn value<'a>(json: &'a str, arena: &'a Arena) -> Result<Value<'a>, Failure> {
    Ok(match json.as_bytes()[0] {
        b'"' => {
            let text = &json[1..json.len() - 1];
            Value::Text(if text.as_bytes().contains(&b'\\') {
                unescape(text, arena)?
            } else {
                text
            })
        }
        b'[' | b'{' => Value::Json(json),
        b't' => Value::Bool(true),
        b'f' => Value::Bool(false),
        b'n' => Value::Null,
        _ => Value::Number(Decimal::parse(json).ok_or_else(Failure::overflow)?),
    })
}

#[inline]
fn skip_space(bytes: &[u8], mut at: usize) -> usize {
    while let Some(b' ' | b'\n' | b'\r' | b'\t') = bytes.get(at) {
        at += 1;
    }
    at
}

#[inline]
fn behind(bytes: &[u8], at: usize, expected: u8) -> Option<usize> {
    (*bytes.get(at)? == expected).then_some(at + 1)
}

/// From behind the opening quote to behind the closing one, and whether there are escapes.
#[inline]
fn string_end(bytes: &[u8], mut at: usize) -> Option<(usize, bool)> {
    let mut is_escaped = false;
    loop {
        at = next_special(bytes, at);
        if *bytes.get(at)? == b'"' {
            return Some((at + 1, is_escaped));
        }
        is_escaped = true;
        at += match bytes.get(behind(bytes, at, b'\\')?)? {
            b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't' => 2,
            b'u' if bytes.get(at + 2..at + 6)?.iter().all(u8::is_ascii_hexdigit) => 6,
            _ => return None,
        };
    }
}

#[inline]
fn scalar_end(bytes: &[u8], at: usize) -> Option<usize> {
    let word = |word: &[u8]| bytes[at..].starts_with(word).then_some(at + word.len());
    match bytes.get(at)? {
        b'"' => Some(string_end(bytes, at + 1)?.0),
        b't' => word(b"true"),
        b'f' => word(b"false"),
        b'n' => word(b"null"),
        _ => scan::number_end(bytes, at).ok(),
    }
}

/// The end of an array or object that is itself a member.
fn container_end(bytes: &[u8], mut at: usize) -> Option<usize> {
    // A bit for each open bracket, set for an object.
    let (mut open, mut depth) = (0_u128, 0);
    let closing = |open: u128| if open & 1 == 1 { b'}' } else { b']' };
    loop {
        let first = *bytes.get(at)?;
        let mut is_value_next = false;
        if let b'[' | b'{' = first {
            (open, depth) = (open << 1 | u128::from(first == b'{'), depth + 1);
            if depth == DEPTH_MAX {
                return None;
            }
            at = skip_space(bytes, at + 1);
            is_value_next = *bytes.get(at)? != closing(open);
        } else {
            at = scalar_end(bytes, at)?;
        }
        while !is_value_next {
            at = skip_space(bytes, at);
            is_value_next = *bytes.get(at)? == b',';
            if is_value_next {
                at = skip_space(bytes, at + 1);
            } else {
                at = behind(bytes, at, closing(open))?;
                (open, depth) = (open >> 1, depth - 1);
                if depth == 0 {
                    return Some(at);
                }
            }
        }
        if open & 1 == 1 {
            let (end, _) = string_end(bytes, behind(bytes, at, b'"')?)?;
            at = skip_space(bytes, behind(bytes, skip_space(bytes, end), b':')?);
        }
    }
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
