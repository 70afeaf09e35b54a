//! Keeps the text of clients from forging or flooding log lines, wherever a line is written.
//!
//! Every value is cut to a maximum length. Line breaks, terminal escapes and other hidden characters in it
//! are written as escape sequences.

use std::fmt::{self, Write};

use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing_subscriber::field::{RecordFields, VisitOutput};
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultVisitor, Writer};
use vltava_metadata::shell::is_hidden;

/// The longest value of a field, including the message.
const VALUE_BYTES_MAX: usize = 4 << 10;
/// Ends a value that was cut.
const CUT: char = '…';

/// Formats the fields of text lines.
pub(super) struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut visitor = EscapingVisitor(DefaultVisitor::new(writer, true));
        fields.record(&mut visitor);
        visitor.0.finish()
    }
}

struct EscapingVisitor<'writer>(DefaultVisitor<'writer>);

impl Visit for EscapingVisitor<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let mut escaped = EscapedValue(String::new());
        if write!(escaped, "{value:?}").is_err() {
            escaped.0.push(CUT);
        }
        self.0.record_debug(field, &format_args!("{}", escaped.0));
    }
}

/// Writing fails once it is full.
struct EscapedValue(String);

impl Write for EscapedValue {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for c in text.chars() {
            if self.0.len() >= VALUE_BYTES_MAX {
                return Err(fmt::Error);
            }
            if is_hidden(c) {
                self.0.extend(c.escape_default());
            } else {
                self.0.push(c);
            }
        }
        Ok(())
    }
}

/// Writes a line of the JSON format, which writes fields itself, and escapes only what JSON requires.
pub(super) fn write_json(mut line: String, mut writer: Writer<'_>) -> fmt::Result {
    if line.len() > VALUE_BYTES_MAX {
        line = with_values_cut(&line).map_err(|_| fmt::Error)?;
    }
    for c in line.trim_end().chars() {
        if is_hidden(c) {
            write!(writer, "\\u{:04x}", u32::from(c))?;
        } else {
            writer.write_char(c)?;
        }
    }
    writeln!(writer)
}

fn with_values_cut(line: &str) -> serde_json::Result<String> {
    let mut fields: Map<String, Value> = serde_json::from_str(line)?;
    for value in fields.values_mut() {
        if let Value::String(text) = value
            && text.len() > VALUE_BYTES_MAX
        {
            text.truncate(text.floor_char_boundary(VALUE_BYTES_MAX));
            text.push(CUT);
        }
    }
    serde_json::to_string(&fields)
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::super::format::LineFormat;
    use super::super::repeats::tests::Lines;
    use super::*;

    const HOSTILE: &str = "a\nb\u{1b}[2J\u{9b}\u{202e}";

    fn log_hostile_lines() {
        tracing::info!(name = %HOSTILE, count = 7, "{HOSTILE}");
        tracing::info!(name = "ř".repeat(30_000), count = 7, "long");
    }

    #[test]
    fn text_line_has_escaped_and_bounded_values() {
        let lines = Lines::default();
        let writer = lines.clone();
        let layer = tracing_subscriber::fmt::layer().with_writer(move || writer.clone());
        let layer = layer.with_ansi(false).fmt_fields(EscapedFields);
        let subscriber = tracing_subscriber::registry().with(layer);
        tracing::subscriber::with_default(subscriber, log_hostile_lines);
        let text = lines.text();
        let [hostile, long] = text.lines().collect::<Vec<_>>()[..] else { panic!("{text}") };
        let escaped = r"a\nb\u{1b}[2J\u{9b}\u{202e}";
        assert!(hostile.ends_with(&format!("{escaped} name={escaped} count=7")), "{hostile}");
        assert!(long.len() < VALUE_BYTES_MAX + 200 && long.ends_with("ř… count=7"), "{long}");
    }

    #[test]
    fn json_line_has_escaped_and_bounded_values() {
        let lines = Lines::default();
        let writer = lines.clone();
        let layer = tracing_subscriber::fmt::layer().with_writer(move || writer.clone());
        let layer = layer.json().flatten_event(true).map_event_format(LineFormat::json);
        let subscriber = tracing_subscriber::registry().with(layer);
        tracing::subscriber::with_default(subscriber, log_hostile_lines);
        let text = lines.text();
        let [hostile, long] = text.lines().collect::<Vec<_>>()[..] else { panic!("{text}") };
        assert!(!hostile.contains(is_hidden), "{hostile}");
        assert_eq!(serde_json::from_str::<Value>(hostile).unwrap()["name"], HOSTILE);
        let long: Value = serde_json::from_str(long).unwrap();
        assert_eq!(long["name"], "ř".repeat(VALUE_BYTES_MAX / 2) + "…");
        assert_eq!(long["count"], 7);
    }
}
