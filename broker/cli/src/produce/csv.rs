//! Reads CSV (RFC 4180), and converts its rows to JSON objects.
//!
//! `csv_core` accepts any input, so one stray quote would merge rows unnoticed. Here a cell that begins with
//! a quote must end with one, and the quotes inside it must be doubled.

use std::io::Read;

use csv_core::{ReadRecordResult, Reader, ReaderBuilder};
use serde::de::IgnoredAny;
use vltava_findings::text::{excerpt, plain_list, plural};
use vltava_schemas::Type;

use super::lines::{Lines, content};
use super::rows::{FormatArgs, RowError};

/// The most columns of a file.
const COLUMNS_MAX: usize = 100_000;

/// Splits rows into cells.
pub(super) struct Parser {
    reader: Reader,
    /// The cells of the last row without their quotes, one after the other.
    cells: Vec<u8>,
    /// Where each of them ends.
    ends: Vec<usize>,
}

impl Parser {
    pub(super) fn new(delimiter: u8) -> Self {
        let reader = ReaderBuilder::new().delimiter(delimiter).build();
        Self { reader, cells: Vec::new(), ends: vec![0; COLUMNS_MAX] }
    }

    /// Returns the cells of the row whose first line is `raw`. Appends its further lines, if a quoted cell
    /// has line breaks.
    pub(super) fn parse(
        &mut self,
        raw: &mut Vec<u8>,
        lines: &mut Lines<impl Read>,
    ) -> Result<Vec<&str>, RowError> {
        let line = lines.number;
        let (mut read, mut written, mut count) = (0, 0, 0);
        self.reader.reset();
        loop {
            if !raw.ends_with(b"\n") {
                raw.push(b'\n');
            }
            self.cells.resize(raw.len(), 0);
            let cells = &mut self.cells[written..];
            let ends = &mut self.ends[count..];
            let (result, input, output, ended) = self.reader.read_record(&raw[read..], cells, ends);
            (read, written, count) = (read + input, written + output, count + ended);
            match result {
                ReadRecordResult::Record => break,
                ReadRecordResult::InputEmpty => {}
                _ => return Err(RowError::fatal(line, format!("more than {COLUMNS_MAX} cells"))),
            }
            let unclosed = "a quoted cell has no closing quote";
            match lines.append_to(raw) {
                Ok(true) => {}
                Ok(false) => return Err(RowError::fatal(line, unclosed)),
                Err(error) => return Err(RowError::fatal(line, format!("{unclosed}: {error}"))),
            }
        }
        let ends = &self.ends[..count];
        let starts = std::iter::once(&0).chain(ends);
        let cells = starts.zip(ends).map(|(start, end)| &self.cells[*start..*end]);
        if let Err(reason) = check_syntax(content(raw), cells.clone()) {
            // Several lines may be several rows, which must not be skipped as one.
            return Err(RowError { line, reason, is_skippable: lines.number == line });
        }
        let text = |(index, cell): (usize, _)| {
            let reason = |_| format!("cell {} is not UTF-8", index + 1);
            std::str::from_utf8(cell).map_err(|error| RowError::bad(line, reason(error)))
        };
        cells.enumerate().map(text).collect()
    }
}

/// Checks that `raw` consists of exactly these cells.
fn check_syntax<'a>(raw: &[u8], cells: impl Iterator<Item = &'a [u8]>) -> Result<(), String> {
    let mut start = 0;
    for (index, cell) in cells.enumerate() {
        let mut end = start + cell.len();
        if raw.get(start) == Some(&b'"') {
            let escaped = cell
                .iter()
                .flat_map(|byte| std::iter::repeat_n(byte, if *byte == b'"' { 2 } else { 1 }));
            end = start + 1;
            for byte in escaped.chain(b"\"") {
                if raw.get(end) != Some(byte) {
                    return Err(format!("cell {} continues after its closing quote", index + 1));
                }
                end += 1;
            }
        }
        start = end + 1;
    }
    if start <= raw.len() {
        return Err("a carriage return outside of quotes is not followed by a line feed".to_owned());
    }
    Ok(())
}

/// The columns that the header names, and how their cells are converted.
pub(super) struct Columns {
    all: Vec<Column>,
    nulls: Vec<String>,
    /// The indexes of `--key-field` and `--timestamp-field`.
    pub(super) key: Option<usize>,
    pub(super) timestamp: Option<usize>,
}

struct Column {
    /// `"name":`
    label: String,
    kind: Kind,
}

/// What the cells of a column become in JSON, unless they are null.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Numbers if they look like numbers, and otherwise strings.
    Unknown,
    Text,
    /// Strings, also the empty cells: the schema allows no null.
    RequiredText,
    /// The cells themselves if they are JSON, and otherwise strings.
    Json,
}

impl Kind {
    fn of(field: &vltava_schemas::Column) -> Self {
        match field.ty {
            Type::Text | Type::Bytes if field.nullable => Self::Text,
            Type::Text | Type::Bytes => Self::RequiredText,
            Type::Any => Self::Unknown,
            _ => Self::Json,
        }
    }
}

impl Columns {
    /// `fields` are those of the topic's schema. Fails if a name occurs twice, or if an option names a column
    /// that is not there.
    pub(super) fn new(
        header: &[&str],
        args: &FormatArgs,
        fields: &[vltava_schemas::Column],
    ) -> Result<Self, String> {
        let mut sorted = header.to_vec();
        sorted.sort_unstable();
        if let Some(pair) = sorted.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(format!("the header has the column {} twice", excerpt(pair[0])));
        }
        if let [only] = header
            && args.delimiter.is_none()
            && only.contains([',', ';', '\t', '|'])
        {
            return Err(format!(
                "the header has only the column {}: set --delimiter",
                excerpt(only)
            ));
        }
        let index = |wanted: &String| {
            header.iter().position(|column| column == wanted).ok_or_else(|| {
                format!("the header has no column {}, only {}", excerpt(wanted), plain_list(header))
            })
        };
        let texts = args.texts.iter().map(index).collect::<Result<Vec<_>, _>>()?;
        let column = |(index, name): (usize, &&str)| Column {
            label: format!("{}:", serde_json::Value::from(*name)),
            kind: match fields.iter().find(|field| field.name == *name).map(Kind::of) {
                Some(Kind::RequiredText) => Kind::RequiredText,
                _ if texts.contains(&index) => Kind::Text,
                kind => kind.unwrap_or(Kind::Unknown),
            },
        };
        Ok(Self {
            all: header.iter().enumerate().map(column).collect(),
            nulls: args.nulls.clone(),
            key: args.key_field.as_ref().map(index).transpose()?,
            timestamp: args.timestamp_field.as_ref().map(index).transpose()?,
        })
    }

    pub(super) fn is_null(&self, cell: &str) -> bool {
        cell.is_empty() || self.nulls.iter().any(|null| null == cell)
    }

    /// A row as a JSON object, with the fields in the order of the columns.
    pub(super) fn to_json(&self, cells: &[&str]) -> Result<Vec<u8>, String> {
        if cells.len() != self.all.len() {
            let cells = plural(cells.len(), "cell");
            let columns = self.all.len();
            return Err(format!("the row has {cells}, but the header has {columns}"));
        }
        let mut json = Vec::new();
        for (column, cell) in self.all.iter().zip(cells) {
            json.push(if json.is_empty() { b'{' } else { b',' });
            json.extend_from_slice(column.label.as_bytes());
            let is_json = || match column.kind {
                Kind::Unknown => is_number(cell),
                Kind::Json => serde_json::from_str::<IgnoredAny>(cell).is_ok(),
                Kind::Text | Kind::RequiredText => false,
            };
            if self.is_null(cell) && !(cell.is_empty() && column.kind == Kind::RequiredText) {
                json.extend_from_slice(b"null");
            } else if is_json() {
                json.extend_from_slice(cell.as_bytes());
            } else {
                serde_json::to_writer(&mut json, cell).expect("writing to memory cannot fail");
            }
        }
        json.push(b'}');
        Ok(json)
    }
}

/// Whether a cell is a JSON number, and unlikely to be an identifier that a reader of numbers would damage:
/// `007`, `12E4` and integers beyond 64 bits are not.
fn is_number(cell: &str) -> bool {
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit());
    let unsigned = cell.strip_prefix('-').unwrap_or(cell);
    let (whole, rest) = unsigned.split_at(unsigned.bytes().take_while(u8::is_ascii_digit).count());
    if whole.is_empty() || (whole.len() > 1 && whole.starts_with('0')) {
        return false;
    }
    if rest.is_empty() {
        return cell.parse::<i64>().is_ok();
    }
    let is_decimal = match rest.split_once(['e', 'E']) {
        Some(("", exponent)) => exponent.starts_with(['+', '-']),
        Some((fraction, _)) => fraction.strip_prefix('.').is_some_and(is_digits),
        None => rest.strip_prefix('.').is_some_and(is_digits),
    };
    is_decimal && cell.parse().is_ok_and(f64::is_finite)
}
