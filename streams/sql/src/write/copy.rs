//! Reads the data of `COPY FROM` by PostgreSQL's rules, as the rows of an `INSERT` of texts and NULLs.
//!
//! A library for CSV would not do: it does not report the quotes that distinguish a text from NULL.

use super::{Execution, MEMORY_MAX, Record, Staging, Write};
use crate::ast::{CopyFormat, CopyHeader, CopyInput, CopyOptions, Expr, ExprKind};
use crate::error::{Span, SqlError, SqlState};
use crate::value::with_arena;

/// The most columns, as in PostgreSQL.
const COLUMNS_MAX: usize = 1600;
/// The line that may end the data.
const END_MARKER: &[u8] = b"\\.";
const COUNT_HELP: &str = "check the format, the delimiter and the list of columns";

impl Write<'_> {
    /// The number of values in each of its rows.
    pub fn column_count(&self) -> usize {
        self.columns.len()
    }

    pub(super) fn copied_records(
        &self,
        input: &CopyInput,
        staging: &mut Staging,
    ) -> Result<Vec<Record>, SqlError> {
        if !(1..=COLUMNS_MAX).contains(&self.columns.len()) {
            let message = format!("COPY needs 1 to {COLUMNS_MAX} columns");
            let help = "list them, as in COPY t (a, b) FROM STDIN";
            return Err(SqlError::new(self.span, message, help).with_state(SqlState::SyntaxError));
        }
        let names: Vec<_> = self.columns.iter().map(|column| column.name.as_str()).collect();
        let mut reader = Reader {
            options: &input.options,
            are_not_null: input.options.force_not_null.select(&names)?,
            are_null: input.options.force_null.select(&names)?,
            names,
            rest: input.data.as_deref().unwrap_or_default(),
            line_end: None,
            line: 0,
        };
        let mut records = Vec::new();
        let mut read = || -> Result<(), SqlError> {
            if input.data.is_some() {
                reader.read_header()?;
            }
            while let Some(row) = reader.next_row()? {
                // The work for a row is proportional to its text, so only each row needs a limit.
                records.push(with_arena(|arena| {
                    let staging = &mut *staging;
                    Execution { write: self, arguments: &[], slots: Vec::new(), staging, arena }
                        .insert(&row)
                })?);
            }
            Ok(())
        };
        match read() {
            Ok(()) => Ok(records),
            Err(mut error) => {
                if staging.memory > MEMORY_MAX {
                    error.help = format!(
                        "only the first {} rows fit, so divide the data into smaller parts, for \
                         example with `split -l`, and copy each part in its own transaction",
                        records.len()
                    );
                }
                let message = format!("line {} of the data: {}", reader.line, error.message);
                Err(SqlError { span: Span::default(), message, ..error })
            }
        }
    }
}

struct Reader<'a> {
    options: &'a CopyOptions,
    names: Vec<&'a str>,
    /// Whether each column has `FORCE_NOT_NULL`, and whether it has `FORCE_NULL`.
    are_not_null: Vec<bool>,
    are_null: Vec<bool>,
    rest: &'a [u8],
    /// All lines must end like the first one.
    line_end: Option<&'static [u8]>,
    /// The number of the last line that was read. Line breaks in values count too.
    line: usize,
}

impl<'a> Reader<'a> {
    fn read_header(&mut self) -> Result<(), SqlError> {
        if self.options.header == CopyHeader::Absent {
            return Ok(());
        }
        let line = self.next_line()?.unwrap_or_default();
        if self.options.header == CopyHeader::Matching {
            let fields = self.split(line)?;
            let names = self.names.iter().map(|name| Some(*name));
            if !fields.iter().map(Option::as_deref).eq(names) {
                let help = format!("it must have the names {}", self.names.join(", "));
                return Err(malformed("the header does not match the columns", &help));
            }
        }
        Ok(())
    }

    fn next_row(&mut self) -> Result<Option<Vec<Expr>>, SqlError> {
        let Some(line) = self.next_line()? else { return Ok(None) };
        let fields = self.split(line)?;
        if let Some(name) = self.names.get(fields.len()) {
            return Err(malformed(&format!("the value of {name} is missing"), COUNT_HELP));
        }
        let null = &self.options.null;
        let mut row = Vec::with_capacity(fields.len());
        for (index, field) in fields.into_iter().enumerate() {
            let kind = match field {
                None if self.are_not_null[index] => ExprKind::Text(null.clone()),
                Some(text) if !self.are_null[index] || text != *null => ExprKind::Text(text),
                _ => ExprKind::Null,
            };
            row.push(Expr { kind, span: Span::default() });
        }
        Ok(Some(row))
    }

    /// The text of the next row, without its line end.
    fn next_line(&mut self) -> Result<Option<&'a [u8]>, SqlError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let (line, rest) = self.rest.split_at(self.line_length());
        let ends: [&'static [u8]; 3] = [b"\r\n", b"\n", b"\r"];
        let end = ends.into_iter().find(|end| rest.starts_with(end));
        self.rest = &rest[end.map_or(0, <[u8]>::len)..];
        self.line += line.split(|byte| *byte == b'\n').count();
        if end.is_some_and(|end| *self.line_end.get_or_insert(end) != end) {
            let help =
                "write a line break in a value as \\n or \\r, or in CSV, put the value in quotes";
            return Err(malformed("it ends differently than the first line", help));
        }
        match line {
            END_MARKER if self.rest.is_empty() => Ok(None),
            // PostgreSQL would silently drop the rest.
            END_MARKER => Err(malformed("data follows the end marker \\.", "remove that line")),
            _ => Ok(Some(line)),
        }
    }

    /// The number of bytes before the first line break that is not escaped or in quotes.
    fn line_length(&self) -> usize {
        let &CopyOptions { format, quote, escape, .. } = self.options;
        let is_csv = format == CopyFormat::Csv;
        let mut is_quoted = false;
        let mut at = 0;
        while let Some(&byte) = self.rest.get(at) {
            if !is_quoted && matches!(byte, b'\n' | b'\r') {
                return at;
            }
            let escapes = if is_csv {
                let next = self.rest.get(at + 1);
                is_quoted && byte == escape && next.is_some_and(|it| [quote, escape].contains(it))
            } else {
                byte == b'\\'
            };
            is_quoted ^= is_csv && byte == quote && !escapes;
            at += 1 + usize::from(escapes);
        }
        self.rest.len()
    }

    /// The values of a line. Fails if there are more than columns.
    fn split(&self, mut line: &[u8]) -> Result<Vec<Option<String>>, SqlError> {
        let mut fields = Vec::with_capacity(self.names.len());
        while fields.len() < self.names.len() {
            let start = line;
            let value = match self.options.format {
                CopyFormat::Csv => csv_value(&mut line, self.options)?,
                _ => text_value(&mut line, self.options.delimiter)?,
            };
            // NULL is recognized before escapes and quotes are removed.
            let is_null = start[..start.len() - line.len()] == *self.options.null.as_bytes();
            fields.push((!is_null).then(|| text(value)).transpose()?);
            if line.split_off_first().is_none() {
                return Ok(fields);
            }
        }
        Err(malformed("there are more values than columns", COUNT_HELP))
    }
}

/// Takes the bytes up to the next delimiter, and replaces their escapes.
fn text_value(line: &mut &[u8], delimiter: u8) -> Result<Vec<u8>, SqlError> {
    let mut value = Vec::new();
    while let Some((&byte, rest)) = line.split_first().filter(|it| *it.0 != delimiter) {
        *line = rest;
        if byte != b'\\' {
            value.push(byte);
        } else if let Some(code) = take_digits(line, 8, 3) {
            value.push(code);
        } else if let Some(&escaped) = line.split_off_first() {
            value.push(match escaped {
                b'x' => take_digits(line, 16, 2).unwrap_or(b'x'),
                b'b' => 0x08,
                b'f' => 0x0c,
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                b'v' => 0x0b,
                b'.' => {
                    let help = "write a backslash in a value as \\\\";
                    return Err(malformed("the end marker \\. is not alone in its line", help));
                }
                other => other,
            });
        }
    }
    Ok(value)
}

/// Takes up to `count_max` digits, if there are any, and returns the lowest byte of their number.
fn take_digits(line: &mut &[u8], radix: u32, count_max: usize) -> Option<u8> {
    let digits = line.iter().take(count_max).map_while(|byte| char::from(*byte).to_digit(radix));
    let (count, number) =
        digits.fold((0, 0), |(count, number), it| (count + 1, number * radix + it));
    *line = &line[count..];
    (count > 0).then_some(number as u8)
}

/// Takes the bytes up to the next delimiter that is not in quotes, and removes the quotes.
fn csv_value(line: &mut &[u8], options: &CopyOptions) -> Result<Vec<u8>, SqlError> {
    let &CopyOptions { delimiter, quote, escape, .. } = options;
    let mut value = Vec::new();
    let mut is_quoted = false;
    while let Some((&byte, rest)) = line.split_first().filter(|it| is_quoted || *it.0 != delimiter)
    {
        *line = rest;
        if is_quoted
            && byte == escape
            && line.first().is_some_and(|it| [quote, escape].contains(it))
        {
            value.extend(line.split_off_first());
        } else if byte == quote {
            is_quoted = !is_quoted;
        } else {
            value.push(byte);
        }
    }
    if is_quoted {
        return Err(malformed("a value in quotes does not end", "close its quotes"));
    }
    Ok(value)
}

fn text(bytes: Vec<u8>) -> Result<String, SqlError> {
    String::from_utf8(bytes).ok().filter(|text| !text.contains('\0')).ok_or_else(|| {
        let message = "a value is not valid UTF-8, or contains a zero byte";
        SqlError::new(Span::default(), message, "UTF8 is the only encoding")
            .with_state(SqlState::CharacterNotInRepertoire)
    })
}

fn malformed(message: &str, help: &str) -> SqlError {
    SqlError::new(Span::default(), message, help).with_state(SqlState::BadCopyFileFormat)
}
