//! What a search looks for in keys, values and headers: a text in any case, or a regular expression.

use std::fmt::Write as _;

use regex::bytes::{Regex, RegexBuilder};

/// The largest compiled expression, in bytes.
const COMPILED_BYTES_MAX: usize = 1 << 20;

/// See the module.
pub(in crate::console) struct Pattern {
    regex: Regex,
    is_expression: bool,
}

impl Pattern {
    /// A text between slashes is a regular expression, and case matters in it. If it is not valid, the error
    /// says why.
    pub(in crate::console) fn new(text: &str) -> Result<Self, String> {
        let inner = text.strip_prefix('/').and_then(|rest| rest.strip_suffix('/'));
        let expression = inner.filter(|inner| !inner.is_empty());
        let pattern = expression.map_or_else(|| literal(text), str::to_owned);
        let regex = RegexBuilder::new(&pattern)
            .case_insensitive(expression.is_none())
            .size_limit(COMPILED_BYTES_MAX)
            .build()
            .map_err(|error| reason(&error))?;
        Ok(Self { regex, is_expression: expression.is_some() })
    }

    /// Where the first match begins.
    pub(super) fn find(&self, field: &[u8]) -> Option<usize> {
        self.regex.find(field).map(|found| found.start())
    }

    /// Whether a record in this payload may match. An expression can depend on where a field begins and ends.
    pub(super) fn may_match(&self, payload: &[u8]) -> bool {
        self.is_expression || self.regex.is_match(payload)
    }
}

/// The last line says it; those before it show the place.
fn reason(error: &regex::Error) -> String {
    let text = error.to_string();
    let last = text.lines().last().unwrap_or_default();
    last.strip_prefix("error: ").unwrap_or(last).to_owned()
}

fn literal(text: &str) -> String {
    let mut pattern = regex::escape(text);
    if !text.is_ascii() {
        for text in [text.to_lowercase(), text.to_uppercase()] {
            pattern = format!("{pattern}|{}", regex::escape(&in_ascii_json(&text)));
        }
    }
    pattern
}

/// The text as many programs write it to JSON, with `\u0159` instead of other characters than ASCII.
fn in_ascii_json(text: &str) -> String {
    let mut escaped = String::new();
    for c in text.chars() {
        if c.is_ascii() {
            escaped.push(c);
        } else {
            let mut units = [0; 2];
            for unit in c.encode_utf16(&mut units) {
                write!(escaped, "\\u{unit:04x}").expect("a string takes everything");
            }
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_found_in_any_case_and_as_json_writes_them() {
        let finds = |text: &str, field: &str| Pattern::new(text).unwrap().find(field.as_bytes());
        assert_eq!(finds("ORDER-3007", "an order-3007"), Some(3));
        assert_eq!(finds("a.c", "abc"), None);
        assert_eq!(finds("Řeka 🌊", "ŘEKA 🌊"), Some(0));
        assert_eq!(finds("Řeka 🌊", r#"{"a":"\u0159eka \uD83C\uDF0A"}"#), Some(6));
        assert_eq!(finds("/", "a/b"), Some(1));
        assert_eq!(finds("//", "http://"), Some(5));
    }

    #[test]
    fn expressions_stand_between_slashes() {
        let pattern = Pattern::new("/^order-[0-9]{4}$/").unwrap();
        assert_eq!(pattern.find(b"order-3007"), Some(0));
        assert_eq!(pattern.find(b"ORDER-3007"), None);
        assert!(pattern.may_match(b"\x14order-3007\x02"), "it begins within the payload");
        assert_eq!(Pattern::new("/(/").err().as_deref(), Some("unclosed group"));
        assert!(Pattern::new("/a{9999}{9999}/").is_err(), "too large");
    }
}
