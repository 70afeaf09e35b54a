//! Turns the input into rows: the key, value and timestamp of a record, and the line that they come from.

use std::collections::HashMap;
use std::io::Read;
use std::path::Path;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use serde_json::value::RawValue;
use vltava_findings::text::excerpt;
use vltava_metadata::time;
use vltava_protocol::ids::Timestamp;

use super::csv::{Columns, Parser};
use super::encode::Encoder;
use super::lines::{Lines, content};
use crate::CommandError;

/// The byte order mark of UTF-8, with which spreadsheets begin a file. Files may be concatenated.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// How the input is read.
#[derive(Clone, Debug, Args)]
pub(super) struct FormatArgs {
    /// Format of the input. By default, the extension of --file determines it (csv, tsv, jsonl, ndjson); any
    /// other input is read as lines.
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// Lines: text that separates key and value. By default, records have no key.
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["key_field", "timestamp_field"])]
    key_separator: Option<String>,
    /// CSV and JSON lines: the field whose text is the key. By default, records have no key.
    #[arg(long, value_name = "NAME")]
    pub(super) key_field: Option<String>,
    /// CSV and JSON lines: the field with the timestamp, as RFC 3339 or in milliseconds since 1970. By
    /// default, it is the current time.
    #[arg(long, value_name = "NAME")]
    pub(super) timestamp_field: Option<String>,
    /// CSV: the character between cells, or `tab`. By default a comma, or a tab for tsv.
    #[arg(long, value_name = "CHARACTER", value_parser = delimiter)]
    pub(super) delimiter: Option<u8>,
    /// CSV: a cell with this text is null, like an empty one. Can be repeated.
    #[arg(long = "null", value_name = "TEXT", allow_negative_numbers = true)]
    pub(super) nulls: Vec<String>,
    /// CSV: the cells of this column are strings, even if they look like numbers. Can be repeated.
    #[arg(long = "text", value_name = "COLUMN")]
    pub(super) texts: Vec<String>,
    /// Begin at this line, to continue after a bad row. The header of CSV is still read.
    #[arg(long, value_name = "N", default_value_t = 1, hide_default_value = true)]
    from_line: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Format {
    Lines,
    Csv,
    Tsv,
    #[value(alias = "ndjson")]
    Jsonl,
}

impl FormatArgs {
    /// The format of `file`, or of standard input. Fails if an option does not apply to it.
    pub(super) fn resolve(&self, file: Option<&Path>) -> Result<Format, CommandError> {
        let extension = file.and_then(Path::extension).and_then(|it| it.to_str());
        let implied = extension.filter(|_| self.key_separator.is_none());
        let implied = implied.and_then(|extension| Format::from_str(extension, true).ok());
        let format = self.format.or(implied).unwrap_or(Format::Lines);
        let is_lines = format == Format::Lines;
        let is_csv = matches!(format, Format::Csv | Format::Tsv);
        for (is_misused, option, formats) in [
            (self.key_separator.is_some() && !is_lines, "--key-separator", "lines"),
            (self.key_field.is_some() && is_lines, "--key-field", "csv or jsonl"),
            (self.timestamp_field.is_some() && is_lines, "--timestamp-field", "csv or jsonl"),
            (self.delimiter.is_some() && !is_csv, "--delimiter", "csv"),
            (!self.nulls.is_empty() && !is_csv, "--null", "csv"),
            (!self.texts.is_empty() && !is_csv, "--text", "csv"),
        ] {
            if is_misused {
                return Err(CommandError::Usage(format!("{option} needs --format {formats}")));
            }
        }
        Ok(format)
    }
}

fn delimiter(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        &[byte] if !matches!(byte, b'"' | b'\r' | b'\n') => Ok(byte),
        _ => Err("expected one ASCII character other than a quote or a line break, or tab"),
    }
}

/// The content of one record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Row {
    /// The line at which the row begins.
    pub(super) line: u64,
    pub(super) key: Option<Bytes>,
    pub(super) value: Bytes,
    pub(super) timestamp: Option<Timestamp>,
}

impl Row {
    /// The bytes of key and value.
    pub(super) fn bytes(&self) -> usize {
        self.key.as_ref().map_or(0, Bytes::len) + self.value.len()
    }
}

/// Why a row cannot become a record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct RowError {
    /// The line at which the row begins.
    pub(super) line: u64,
    pub(super) reason: String,
    /// False if the rest of the input cannot be read either, or if it is unknown where the next row begins.
    pub(super) is_skippable: bool,
}

impl RowError {
    pub(super) fn bad(line: u64, reason: impl Into<String>) -> Self {
        Self { line, reason: reason.into(), is_skippable: true }
    }

    pub(super) fn fatal(line: u64, reason: impl Into<String>) -> Self {
        Self { line, reason: reason.into(), is_skippable: false }
    }
}

/// The rows of an input. They end after an error that cannot be skipped.
pub(super) struct Rows<R> {
    pub(super) lines: Lines<R>,
    args: FormatArgs,
    decoder: Decoder,
    encoder: Encoder,
    /// The lines of the current row.
    raw: Vec<u8>,
    has_ended: bool,
}

enum Decoder {
    Lines,
    JsonLines,
    /// The columns are known once the header is read.
    Csv(Box<Parser>, Option<Columns>),
}

impl<R: Read> Rows<R> {
    pub(super) fn new(source: R, format: Format, args: FormatArgs) -> Self {
        let csv =
            |default| Decoder::Csv(Box::new(Parser::new(args.delimiter.unwrap_or(default))), None);
        let decoder = match format {
            Format::Lines => Decoder::Lines,
            Format::Jsonl => Decoder::JsonLines,
            Format::Csv => csv(b','),
            Format::Tsv => csv(b'\t'),
        };
        let lines = Lines::new(source);
        let encoder = Encoder::default();
        Self { lines, args, decoder, encoder, raw: Vec::new(), has_ended: false }
    }

    pub(super) fn encoded_with(self, encoder: Encoder) -> Self {
        Self { encoder, ..self }
    }

    fn read(&mut self) -> Result<Option<Row>, RowError> {
        loop {
            self.raw.clear();
            let read = self.lines.append_to(&mut self.raw);
            let line = self.lines.number;
            if !read.map_err(|error| RowError::fatal(line, error.to_string()))? {
                return Ok(None);
            }
            let has_fields = !matches!(self.decoder, Decoder::Lines);
            if has_fields && self.raw.starts_with(BYTE_ORDER_MARK) {
                self.raw.drain(..BYTE_ORDER_MARK.len());
            }
            if has_fields && content(&self.raw).is_empty() {
                continue;
            }
            let row = match &mut self.decoder {
                Decoder::Csv(parser, columns @ None) => {
                    let header = parser.parse(&mut self.raw, &mut self.lines);
                    let header = header.map_err(|error| RowError::fatal(line, error.reason))?;
                    let found = Columns::new(&header, &self.args, self.encoder.columns());
                    *columns = Some(found.map_err(|reason| RowError::fatal(line, reason))?);
                    continue;
                }
                _ if line < self.args.from_line => continue,
                Decoder::Csv(parser, Some(columns)) => {
                    let cells = parser.parse(&mut self.raw, &mut self.lines)?;
                    csv_row(line, &cells, columns, &self.args)
                }
                Decoder::JsonLines => json_row(line, content(&self.raw), &self.args),
                Decoder::Lines => Ok(text_row(line, content(&self.raw), &self.args)),
            };
            let row = row.and_then(|row| self.encoder.encode(row));
            return row.map(Some).map_err(|reason| RowError::bad(line, reason));
        }
    }
}

impl<R: Read> Iterator for Rows<R> {
    type Item = Result<Row, RowError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_ended {
            return None;
        }
        let row = self.read().transpose();
        self.has_ended = matches!(row, None | Some(Err(RowError { is_skippable: false, .. })));
        row
    }
}

/// Splits a line at the first separator. A line without it is all value.
fn text_row(line: u64, text: &[u8], args: &FormatArgs) -> Row {
    let text = Bytes::copy_from_slice(text);
    let separator = args.key_separator.as_ref().filter(|separator| !separator.is_empty());
    let split = separator.and_then(|separator| {
        let end = text.windows(separator.len()).position(|it| it == separator.as_bytes())?;
        Some((Some(text.slice(..end)), text.slice(end + separator.len()..)))
    });
    let (key, value) = split.unwrap_or((None, text));
    Row { line, key, value, timestamp: None }
}

fn csv_row(line: u64, cells: &[&str], columns: &Columns, args: &FormatArgs) -> Result<Row, String> {
    let value = columns.to_json(cells)?;
    let cell = |index: Option<usize>| {
        index.map(|index| cells[index]).filter(|cell| !columns.is_null(cell))
    };
    row_with_fields(line, value, cell(columns.key), cell(columns.timestamp), args)
}

/// The value is the line itself, so numbers keep all their digits.
fn json_row(line: u64, text: &[u8], args: &FormatArgs) -> Result<Row, String> {
    let object: HashMap<String, &RawValue> = serde_json::from_slice(text).map_err(|error| {
        // The error's own text has a line number, which is always 1, and may quote the whole input.
        format!("not a JSON object (column {})", error.column().max(1))
    })?;
    let field = |field: &Option<String>| {
        let Some((field, value)) = field.as_ref().and_then(|it| object.get_key_value(it)) else {
            return Ok(None);
        };
        let text = match value.get() {
            "null" => return Ok(None),
            number if number.starts_with(|c: char| c == '-' || c.is_ascii_digit()) => {
                Some(number.to_owned())
            }
            other => serde_json::from_str::<String>(other).ok(),
        };
        let reason = || format!("the field {} is neither a string nor a number", excerpt(field));
        text.map(Some).ok_or_else(reason)
    };
    let (key, timestamp) = (field(&args.key_field)?, field(&args.timestamp_field)?);
    row_with_fields(line, text.to_vec(), key.as_deref(), timestamp.as_deref(), args)
}

/// A row with the texts of the fields that the options name. These must not be missing or null.
fn row_with_fields(
    line: u64,
    value: Vec<u8>,
    key: Option<&str>,
    timestamp: Option<&str>,
    args: &FormatArgs,
) -> Result<Row, String> {
    for (field, text) in [(&args.key_field, key), (&args.timestamp_field, timestamp)] {
        if let (Some(field), None) = (field, text) {
            return Err(format!("the field {} has no value", excerpt(field)));
        }
    }
    let key = key.map(|key| Bytes::copy_from_slice(key.as_bytes()));
    let timestamp = timestamp.map(parse_timestamp).transpose()?;
    Ok(Row { line, key, value: value.into(), timestamp })
}

fn parse_timestamp(text: &str) -> Result<Timestamp, String> {
    match text.parse().map(Timestamp).or_else(|_| time::datetime(text)) {
        Ok(timestamp) if timestamp.0 >= 0 => Ok(timestamp),
        Ok(_) => Err(format!("the timestamp {} is before 1970", excerpt(text))),
        Err(_) => Err(format!(
            "the timestamp {} is neither like 2026-11-24T18:30:00Z nor a number of milliseconds",
            excerpt(text)
        )),
    }
}
