//! Formats durations, counts and names for people. Names and records are untrusted, so they pass through
//! [`name`] or [`excerpt`] before they become part of a sentence.

use std::fmt::Write as _;

use vltava_metadata::shell::is_hidden;

const SECOND_MS: i64 = 1_000;
const MINUTE_MS: i64 = 60 * SECOND_MS;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;
/// The most characters of an untrusted text in a sentence.
const QUOTED_CHARS_MAX: usize = 80;

/// A duration: `41 s`, `6 min`, `3 h`, `12 days`.
pub fn duration(ms: i64) -> String {
    let rounded = |unit: i64| ms.saturating_add(unit / 2) / unit;
    match ms {
        ..SECOND_MS => format!("{} ms", ms.max(0)),
        SECOND_MS..MINUTE_MS => format!("{} s", ms / SECOND_MS),
        MINUTE_MS..HOUR_MS => format!("{} min", ms / MINUTE_MS),
        HOUR_MS..DAY_MS => format!("{} h", rounded(HOUR_MS)),
        _ => plural(rounded(DAY_MS), "day"),
    }
}

/// A number with thousands separators: `70,223`.
pub fn count(number: i64) -> String {
    let digits = number.unsigned_abs().to_string();
    let mut text = String::from(if number < 0 { "-" } else { "" });
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A count and its noun: `1 record`, `1,200 records`. `one` is the singular, to which an `s` is added.
pub fn plural(number: impl TryInto<i64>, one: &str) -> String {
    let number = number.try_into().unwrap_or(i64::MAX);
    format!("{} {one}{}", count(number), if number == 1 { "" } else { "s" })
}

/// Like [`plain_list`], with each item as a [`name`].
pub fn list<T: AsRef<str>>(items: &[T]) -> String {
    enumerate(&items.iter().map(|item| name(item.as_ref())).collect::<Vec<_>>())
}

/// `a`, `a and b`, `a, b and 3 more`, with each item as an [`excerpt`].
pub fn plain_list<T: AsRef<str>>(items: &[T]) -> String {
    enumerate(&items.iter().map(|item| excerpt(item.as_ref())).collect::<Vec<_>>())
}

fn enumerate(items: &[String]) -> String {
    match items {
        [] => "nothing".to_owned(),
        [only] => only.clone(),
        [first, second] => format!("{first} and {second}"),
        [first, second, third] => format!("{first}, {second} and {third}"),
        [first, second, rest @ ..] => format!("{first}, {second} and {} more", rest.len()),
    }
}

/// Bytes in decimal units, like the sizes of disks: `1.2 GB`.
pub fn bytes(bytes: u64) -> String {
    let (unit, size) = match bytes {
        ..1_000 => return format!("{bytes} B"),
        1_000..1_000_000 => ("kB", 1e3),
        1_000_000..1_000_000_000 => ("MB", 1e6),
        1_000_000_000..1_000_000_000_000 => ("GB", 1e9),
        _ => ("TB", 1e12),
    };
    let value = bytes as f64 / size;
    if value < 9.95 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

/// Turns a log line or an error message into a sentence.
pub fn sentence(line: &str) -> String {
    let mut chars = line.chars();
    let first = chars.next().map_or_default(|first| first.to_uppercase().to_string());
    format!("{first}{}.", chars.as_str().trim_end_matches('.'))
}

/// An untrusted text for a terminal or a page. Replaces control characters, including newlines, and
/// characters that have no width or change the direction of text.
pub fn printable(text: &str) -> String {
    text.replace(is_hidden, "\u{fffd}")
}

/// Escapes the hidden characters that JSON allows in strings, such as U+009B, which controls a terminal.
pub fn escape_hidden(json: String) -> String {
    // Those below the space are escaped already, except for the newlines between values.
    let is_unescaped = |c: char| c > ' ' && is_hidden(c);
    if !json.contains(is_unescaped) {
        return json;
    }
    let mut escaped = String::with_capacity(json.len());
    for c in json.chars() {
        if is_unescaped(c) {
            write!(escaped, "\\u{:04x}", u32::from(c)).expect("writing to a string cannot fail");
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// An untrusted name for a finding: an [`excerpt`] in backticks, which pages set as code. Its own backticks
/// are replaced, so that it cannot end the quotation.
pub fn name(text: &str) -> String {
    format!("`{}`", excerpt(text).replace('`', "\u{fffd}"))
}

/// An untrusted text for a sentence: [`printable`], shortened, and never empty.
pub fn excerpt(text: &str) -> String {
    if text.is_empty() {
        return "(no name)".to_owned();
    }
    let mut shown = printable(&text.chars().take(QUOTED_CHARS_MAX).collect::<String>());
    if text.chars().nth(QUOTED_CHARS_MAX).is_some() {
        shown.push('…');
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_counts_sizes_and_lists_are_formatted() {
        for (ms, expected) in [
            (-5, "0 ms"),
            (999, "999 ms"),
            (59_999, "59 s"),
            (3_599_999, "59 min"),
            (7_199_999, "2 h"),
            (86_400_000, "1 day"),
            (10 * 86_400_000 - 1, "10 days"),
            (i64::MAX, "106,751,991,167 days"),
        ] {
            assert_eq!(duration(ms), expected);
        }
        assert_eq!(
            (count(999), count(1_000), count(-1_234_567)),
            ("999".into(), "1,000".into(), "-1,234,567".into())
        );
        assert_eq!(
            (bytes(999), bytes(1_500), bytes(78_400_000_000)),
            ("999 B".into(), "1.5 kB".into(), "78 GB".into())
        );
        assert_eq!(
            (plural(1, "record"), plural(0, "record")),
            ("1 record".into(), "0 records".into())
        );
        assert_eq!(plain_list(&["a", "b", "c", "d"]), "a, b and 2 more");
        assert_eq!(list(&["a", "b`"]), "`a` and `b\u{fffd}`");
    }

    #[test]
    fn excerpt_replaces_hidden_characters_and_truncates() {
        assert_eq!(excerpt("a\u{1b}[31mb\nc\u{202e}d"), "a\u{fffd}[31mb\u{fffd}c\u{fffd}d");
        assert_eq!(excerpt(&"x".repeat(500)).chars().count(), QUOTED_CHARS_MAX + 1);
        assert_eq!(excerpt(""), "(no name)");
    }
}
