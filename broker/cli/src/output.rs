//! Prints text, tables and JSON.
//!
//! Clients choose many of the names that are printed. So text and tables pass through [`printable`], which
//! replaces what could control a terminal. JSON is for programs: it keeps its values, and escapes such
//! characters.

use std::io::Write;

use comfy_table::{ContentArrangement, Table, presets};
use serde::Serialize;
use serde_json::Value;
pub use vltava_findings::text::escape_hidden;
use vltava_findings::text::printable;

use super::CommandError;

/// Prints a plain table.
pub fn table(header: &[&str], rows: Vec<Vec<String>>) -> Result<(), CommandError> {
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_content_arrangement(ContentArrangement::Disabled)
        .set_header(header);
    table.add_rows(rows.into_iter().map(|row| row.into_iter().map(|cell| printable(&cell))));
    // Each cell is padded on both sides; the outer ones would only shift the table.
    let trim = |line: String| line.strip_prefix(' ').unwrap_or(&line).trim_end().to_owned();
    let text: Vec<String> = table.lines().map(trim).collect();
    verbatim(&text.join("\n"))
}

/// Prints one line.
pub fn line(text: &str) -> Result<(), CommandError> {
    verbatim(&printable(text))
}

/// Prints a text that may have several lines.
pub fn lines(text: &str) -> Result<(), CommandError> {
    text.split('\n').try_for_each(line)
}

/// Prints a trusted text unchanged, followed by a newline.
pub fn verbatim(text: &str) -> Result<(), CommandError> {
    writeln!(std::io::stdout().lock(), "{text}").map_err(CommandError::output)
}

/// Prints one line on standard error, after the name of the program.
pub fn warn(text: &str) {
    eprintln!("vltava: {}", printable(text));
}

/// Prints indented JSON.
pub fn json(value: &impl Serialize) -> Result<(), CommandError> {
    verbatim(&escape_hidden(format!("{:#}", to_json(value))))
}

/// Prints JSON on one line.
pub fn json_line(value: &impl Serialize) -> Result<(), CommandError> {
    verbatim(&json_text(value))
}

/// JSON on one line, which is safe to print.
pub fn json_text(value: &impl Serialize) -> String {
    escape_hidden(to_json(value).to_string())
}

/// Converts to JSON. The keys of objects are sorted, and of two fields with the same name the later one wins.
pub fn to_json(value: &impl Serialize) -> Value {
    serde_json::to_value(value).expect("the keys of all maps are strings")
}

/// Joins ids with commas; `-` if there are none.
pub fn list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    if items.is_empty() { "-".to_owned() } else { items.join(",") }
}

/// `node 1`, `nodes 1, 3`.
pub fn nodes<T: ToString>(ids: impl IntoIterator<Item = T>) -> String {
    let ids: Vec<String> = ids.into_iter().map(|id| id.to_string()).collect();
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, ids.join(", "))
}

/// The key, the value or a header of a record in JSON: a string if it is UTF-8, else `{"base16": "..."}`.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum Data<'a> {
    Text(&'a str),
    Binary { base16: String },
}

impl<'a> Data<'a> {
    pub fn of(bytes: &'a [u8]) -> Self {
        std::str::from_utf8(bytes).map_or_else(
            |_| {
                let digits: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
                Self::Binary { base16: digits.concat() }
            },
            Self::Text,
        )
    }
}

/// Wraps text at words. Only a single long word may exceed `columns`.
pub fn wrapped(text: &str, columns: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= columns => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

/// Prints a description, indented and wrapped.
pub fn description(text: &str) -> Result<(), CommandError> {
    const COLUMNS: usize = 92;
    wrapped(text, COLUMNS).iter().try_for_each(|text| line(&format!("    {text}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_a_string_only_if_they_are_utf8() {
        assert_eq!(to_json(&Data::of("řeka".as_bytes())).to_string(), r#""řeka""#);
        assert_eq!(to_json(&Data::of(&[0xff, 0x01])).to_string(), r#"{"base16":"ff01"}"#);
        assert_eq!(to_json(&None::<Data<'_>>), Value::Null);
    }

    #[test]
    fn json_escapes_hidden_characters_and_keeps_its_values() {
        let text = "ř\u{1b}\u{7f}\u{9b}\u{202e}";
        assert_eq!(json_text(&text), r#""ř\u001b\u007f\u009b\u202e""#);
        assert_eq!(serde_json::from_str::<String>(&json_text(&text)).unwrap(), text);
    }

    #[test]
    fn text_is_wrapped_at_words() {
        assert_eq!(wrapped("", 6), Vec::<String>::new());
        assert_eq!(wrapped("a  b\nc", 6), ["a b c"]);
        assert_eq!(wrapped("a xxxxxxx b", 6), ["a", "xxxxxxx", "b"]);
        assert_eq!(wrapped("yyy yyy", 6), ["yyy", "yyy"]);
    }

    #[test]
    fn empty_list_is_a_dash() {
        assert_eq!(list([1, 2]), "1,2");
        assert_eq!(list::<i32>([]), "-");
    }
}
