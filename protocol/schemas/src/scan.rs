//! The scanner of JSON (RFC 8259) for SQL, for pipelines in Rust, and for the parser of schemas.
//!
//! It validates and splits a text in one pass, and leaves numbers as their digits. Nothing here recurses or
//! allocates, except [`unescaped`]. A position beyond the end of its text causes a panic.

#![allow(
    clippy::inline_always,
    reason = "a call for each token costs as much as reading the token"
)]

use std::borrow::Cow;

/// The deepest nesting of arrays and objects.
pub const DEPTH_MAX: usize = 128;

pub(crate) const INVALID_ESCAPE: &str = "a string has an invalid escape";

/// A field of an object, or an element of an array.
#[derive(Clone, Copy, Debug, Default)]
pub struct Member<'a> {
    /// The name as it is written, without its quotes. Empty for an element.
    pub written_name: &'a str,
    /// Whether the name has escapes.
    pub is_name_escaped: bool,
    /// The value's JSON.
    pub json: &'a str,
    /// Whether the value is a string with escapes.
    pub is_escaped: bool,
}

/// The text is not JSON, or is nested more than [`DEPTH_MAX`] levels deep.
#[derive(Clone, Copy, Debug)]
pub struct Invalid;

/// The members of an array or an object. The text is validated on the way, and an error is the last item.
#[derive(Clone, Debug)]
pub struct Members<'a> {
    text: &'a str,
    /// Behind the last member; 0 at the end.
    at: usize,
    is_object: bool,
}

impl<'a> Members<'a> {
    /// `text` starts with its opening bracket, and ends with the closing one.
    #[inline]
    pub fn of(text: &'a str) -> Self {
        Self { text, at: 1, is_object: text.starts_with('{') }
    }

    /// The member that follows `at`, after a comma unless it is the first.
    #[inline(always)]
    fn member(&mut self, at: usize) -> Option<Member<'a>> {
        let bytes = self.text.as_bytes();
        let mut member = Member::default();
        let mut at = skip_space(bytes, if at > 1 { behind(bytes, at, b',')? } else { at });
        if self.is_object {
            let (end, is_escaped) = name_end(bytes, at)?;
            (member.written_name, member.is_name_escaped) =
                (self.text.get(at + 1..end - 1)?, is_escaped);
            at = value_start(bytes, end)?;
        }
        self.with_value(member, at)
    }

    /// The position behind the last member.
    #[inline]
    pub fn position(&self) -> usize {
        self.at
    }

    /// The next member without its name, if exactly `lead` precedes its value. That must be the text before
    /// the value with the same index in a valid object. With `None`, nothing was taken.
    #[inline(always)]
    pub fn next_after(&mut self, lead: &[u8]) -> Option<Member<'a>> {
        self.text.as_bytes()[self.at..].strip_prefix(lead)?;
        self.with_value(Member::default(), self.at + lead.len())
    }

    #[inline(always)]
    fn with_value(&mut self, mut member: Member<'a>, at: usize) -> Option<Member<'a>> {
        let bytes = self.text.as_bytes();
        (self.at, member.is_escaped) = match bytes.get(at)? {
            b'[' | b'{' => (container_end(bytes, at)?, false),
            _ => scalar_end(bytes, at)?,
        };
        member.json = self.text.get(at..self.at)?;
        Some(member)
    }
}

impl<'a> Iterator for Members<'a> {
    type Item = Result<Member<'a>, Invalid>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        let bytes = self.text.as_bytes();
        let at = std::mem::take(&mut self.at);
        if at == 0 {
            return None;
        }
        if let Some(member) = self.member(at) {
            return Some(Ok(member));
        }
        let end = behind(bytes, at, if self.is_object { b'}' } else { b']' });
        (end != Some(bytes.len())).then_some(Err(Invalid))
    }
}

/// Whether the text is exactly one value, without white space around it.
pub fn is_valid(text: &str) -> bool {
    if text.starts_with(['[', '{']) {
        return Members::of(text).all(|member| member.is_ok());
    }
    scalar_end(text.as_bytes(), 0).is_some_and(|(end, _)| end == text.len())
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
            at = scalar_end(bytes, at)?.0;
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
            at = value_start(bytes, name_end(bytes, at)?.0)?;
        }
    }
}

#[inline(always)]
fn skip_space(bytes: &[u8], mut at: usize) -> usize {
    while let Some(b' ' | b'\n' | b'\r' | b'\t') = bytes.get(at) {
        at += 1;
    }
    at
}

/// The position behind `expected`, if only white space precedes it.
#[inline(always)]
fn behind(bytes: &[u8], at: usize, expected: u8) -> Option<usize> {
    if *bytes.get(at)? == expected {
        return Some(at + 1);
    }
    let at = skip_space(bytes, at);
    (*bytes.get(at)? == expected).then_some(at + 1)
}

#[inline(always)]
fn name_end(bytes: &[u8], at: usize) -> Option<(usize, bool)> {
    if *bytes.get(at)? == b'"' { string_end(bytes, at).ok() } else { None }
}

#[inline(always)]
fn value_start(bytes: &[u8], name_end: usize) -> Option<usize> {
    Some(skip_space(bytes, behind(bytes, name_end, b':')?))
}

/// The end of a value other than an array or an object, and whether it is a string with escapes.
#[inline(always)]
fn scalar_end(bytes: &[u8], at: usize) -> Option<(usize, bool)> {
    let word = |word: &[u8]| bytes[at..].starts_with(word).then_some((at + word.len(), false));
    match bytes.get(at)? {
        b'"' => string_end(bytes, at).ok(),
        b't' => word(b"true"),
        b'f' => word(b"false"),
        b'n' => word(b"null"),
        // A caller that stops after this member must not take `012` for 0.
        b'0' | b'-'
            if matches!(bytes[at..], [b'0', b'0'..=b'9', ..] | [b'-', b'0', b'0'..=b'9', ..]) =>
        {
            None
        }
        _ => Some((number_end(bytes, at).ok()?, false)),
    }
}

/// The end of the string whose opening quote is at `at`, and whether it has escapes.
#[inline(always)]
pub(crate) fn string_end(bytes: &[u8], at: usize) -> Result<(usize, bool), &'static str> {
    let at = next_special(bytes, at + 1);
    if bytes.get(at) == Some(&b'"') {
        Ok((at + 1, false))
    } else {
        Ok((escaped_end(bytes, at)?, true))
    }
}

/// The end of a string, from its first backslash or control character.
fn escaped_end(bytes: &[u8], mut at: usize) -> Result<usize, &'static str> {
    loop {
        let length = match bytes[at..] {
            [b'"', ..] => return Ok(at + 1),
            [b'\\', b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => 2,
            [b'\\', b'u', _, _, _, _, ..]
                if bytes[at + 2..at + 6].iter().all(u8::is_ascii_hexdigit) =>
            {
                6
            }
            [] | [b'\\'] => return Err("a string does not end"),
            [b'\\', ..] => return Err(INVALID_ESCAPE),
            _ => return Err("a string has a control character"),
        };
        at = next_special(bytes, at + length);
    }
}

/// The position of the next quote, backslash or control character, or the length. Reads 8 bytes at a time.
#[inline(always)]
pub fn next_special(bytes: &[u8], mut at: usize) -> usize {
    const ONES: u64 = u64::MAX / 255;
    for chunk in bytes[at..].as_chunks().0 {
        let word = u64::from_le_bytes(*chunk);
        // Flipping bit 1 swaps the quote and the space, so the quote follows the control characters.
        let low = (word ^ (ONES * 2)).wrapping_sub(ONES * 0x21);
        let backslash = (word ^ (ONES * 0x5c)).wrapping_sub(ONES);
        let found = (low | backslash) & !word & (ONES << 7);
        if found != 0 {
            return at + found.trailing_zeros() as usize / 8;
        }
        at += 8;
    }
    at + bytes[at..].iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | ..0x20)).count()
}

/// The end of the number that starts at `at`. The error is the position at which a digit is missing.
#[inline(always)]
pub(crate) fn number_end(bytes: &[u8], mut at: usize) -> Result<usize, usize> {
    let digits = |from: usize| {
        let count = bytes[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        if count > 0 { Ok(from + count) } else { Err(from) }
    };
    at += usize::from(bytes.get(at) == Some(&b'-'));
    at = if bytes.get(at) == Some(&b'0') { at + 1 } else { digits(at)? };
    if bytes.get(at) == Some(&b'.') {
        at = digits(at + 1)?;
    }
    if let Some(b'e' | b'E') = bytes.get(at) {
        at = digits(at + 1 + usize::from(matches!(bytes.get(at + 1), Some(b'+' | b'-'))))?;
    }
    Ok(at)
}

/// Passes the text between the quotes of a string to `push`, in parts and with its escapes resolved. `None`
/// if an escape is invalid, or is half of a surrogate pair.
pub fn unescape(mut rest: &str, mut push: impl FnMut(&str)) -> Option<()> {
    let unit = |text: &str| {
        let mut digits = text.strip_prefix('u')?.get(..4)?.chars();
        digits.try_fold(0, |unit, digit| Some(unit << 4 | digit.to_digit(16)? as u16))
    };
    while let Some((plain, escape)) = rest.split_once('\\') {
        push(plain);
        let character = match escape.chars().next()? {
            'b' => '\u{8}',
            'f' => '\u{c}',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            same @ ('"' | '\\' | '/') => same,
            _ => {
                let units = [Some(unit(escape)?), escape[5..].strip_prefix('\\').and_then(unit)];
                char::decode_utf16(units.into_iter().flatten()).next()?.ok()?
            }
        };
        push(character.encode_utf8(&mut [0; 4]));
        rest = &escape[if escape.starts_with('u') { character.len_utf16() * 6 - 1 } else { 1 }..];
    }
    push(rest);
    Some(())
}

/// Like [`unescape`], as one text. It is borrowed unless it has escapes.
pub fn unescaped(written: &str) -> Option<Cow<'_, str>> {
    if !written.contains('\\') {
        return Some(Cow::Borrowed(written));
    }
    let mut text = String::with_capacity(written.len());
    unescape(written, |part| text.push_str(part))?;
    Some(Cow::Owned(text))
}

/// Splits a text into its strings, with their quotes, and the single bytes between them that are not white
/// space. The text need not be valid: a string without a closing quote extends to the end.
#[inline]
pub fn pieces(mut json: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        json = json.trim_ascii_start();
        let length = if *json.first()? == b'"' { string_length(json) } else { 1 };
        json.split_off(..length)
    })
}

#[inline]
fn string_length(json: &[u8]) -> usize {
    let mut at = 1;
    while at < json.len() {
        at = next_special(json, at);
        match json.get(at) {
            Some(b'"') => return at + 1,
            Some(b'\\') => at += 2,
            _ => at += 1,
        }
    }
    json.len()
}

/// Appends valid JSON without its white space.
pub fn compact(json: &[u8], out: &mut Vec<u8>) {
    for piece in pieces(json) {
        match piece {
            [byte] => out.push(*byte),
            string => out.extend_from_slice(string),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_single_pieces_even_in_invalid_json() {
        for (json, expected) in [
            (r#" { "a long \" name\\" : 12 } "#, r#"{|"a long \" name\\"|:|1|2|}"#),
            ("\"a\n[\"\n[", "\"a\n[\"|["),
            (r#"\" [ \"#, r#"\|" [ \"#),
            (r#""" ""#, r#"""|""#),
        ] {
            let found: Vec<_> = pieces(json.as_bytes()).map(String::from_utf8_lossy).collect();
            assert_eq!(found.join("|"), expected);
        }
    }

    #[test]
    fn number_ends_or_names_the_missing_digit() {
        let ends = ["-1.50e+3,", "012", "-", "1.e3", "1E-"].map(|it| number_end(it.as_bytes(), 0));
        assert_eq!(ends, [Ok(8), Ok(1), Err(1), Err(2), Err(3)]);
    }
}
