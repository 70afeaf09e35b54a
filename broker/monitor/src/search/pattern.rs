//! Matches the keys, values and headers of records against the text of a search.

use std::cell::RefCell;
use std::fmt::Write as _;

use regex_syntax::escape;
use vltava_access::Access;
use vltava_coordinator::patterns::{self, Matcher, PatternError};

/// A text that matches in any case, or a regular expression.
pub struct Pattern {
    /// `None` once it has become too costly. Then nothing matches.
    matcher: RefCell<Option<Matcher>>,
    is_expression: bool,
}

impl Pattern {
    /// A text between slashes is a regular expression, and case matters in it. Must run on a thread that may
    /// block.
    pub(super) fn new(text: &str) -> Result<Self, PatternError> {
        patterns::check_length(text)?;
        let inner = text.strip_prefix('/').and_then(|rest| rest.strip_suffix('/'));
        let expression = inner.filter(|inner| !inner.is_empty());
        let matcher =
            patterns::for_search(&expression.map_or_else(|| literal(text), str::to_owned))?;
        Ok(Self { matcher: RefCell::new(Some(matcher)), is_expression: expression.is_some() })
    }

    /// Checks that a text is a valid pattern, when it is the caller's turn at a core.
    pub async fn check(access: &Access, text: String) -> Result<(), PatternError> {
        access.compute(move || Self::new(&text).map(drop)).await
    }

    /// Where the first match begins.
    pub(super) fn find(&self, field: &[u8]) -> Option<usize> {
        self.run(|matcher| matcher.find(field))?
    }

    pub(super) fn is_match(&self, field: &[u8]) -> bool {
        self.run(|matcher| matcher.is_match(field)) == Some(true)
    }

    /// Whether matching has failed, so that the search must end.
    pub(super) fn is_too_costly(&self) -> bool {
        self.matcher.borrow().is_none()
    }

    fn run<T>(&self, search: impl FnOnce(&mut Matcher) -> Result<T, PatternError>) -> Option<T> {
        let mut matcher = self.matcher.borrow_mut();
        let found = search(matcher.as_mut()?).ok();
        if found.is_none() {
            *matcher = None;
        }
        found
    }

    /// Whether a record in this payload may match. An expression can depend on where a field begins and ends.
    pub(super) fn may_match(&self, payload: &[u8]) -> bool {
        self.is_expression || self.is_match(payload)
    }
}

fn literal(text: &str) -> String {
    let mut pattern = format!("(?i){}", escape(text));
    if !text.is_ascii() {
        for text in [text.to_lowercase(), text.to_uppercase()] {
            pattern = format!("{pattern}|{}", escape(&in_ascii_json(&text)));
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
                write!(escaped, "\\u{unit:04x}").expect("writing to a string cannot fail");
            }
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_matches_in_any_case_and_in_json_escapes() {
        let finds = |text: &str, field: &str| Pattern::new(text).unwrap().find(field.as_bytes());
        assert_eq!(finds("ORDER-3007", "an order-3007"), Some(3));
        assert_eq!(finds("a.c", "abc"), None);
        assert_eq!(finds("Řeka 🌊", "ŘEKA 🌊"), Some(0));
        assert_eq!(finds("Řeka 🌊", r#"{"a":"\u0159eka \uD83C\uDF0A"}"#), Some(6));
        assert_eq!(finds("/", "a/b"), Some(1));
        assert_eq!(finds("//", "http://"), Some(5));
    }

    #[test]
    fn text_between_slashes_is_a_regular_expression() {
        let pattern = Pattern::new("/^order-[0-9]{4}$/").unwrap();
        assert_eq!(pattern.find(b"order-3007"), Some(0));
        assert_eq!(pattern.find(b"ORDER-3007"), None);
        assert!(pattern.may_match(b"\x14order-3007\x02"), "it begins within the payload");
        assert_eq!(Pattern::new("/(/").err().unwrap().to_string(), "unclosed group");
        assert!(Pattern::new("/a{9999}{9999}/").is_err(), "too large");
    }

    #[test]
    fn costly_text_is_rejected_before_it_is_compiled() {
        let check = |text: &str| Pattern::new(text).map(drop);
        let folded = format!("/(?i){}/", r"[\s\S]".repeat(100));
        assert_eq!(check(&folded), Err(PatternError::TooManyClasses));
        assert_eq!(check(&"x".repeat(5_000)), Err(PatternError::TooLong(5_000)));
        assert_eq!(check(&"[ř]".repeat(100)), Ok(()), "a text has no classes");
    }
}
